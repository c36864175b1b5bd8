"""Reads the accounts of large resolvers without making the servers verify all their JWTs.

A resolver handles requests in the goroutine that reads the route, so Raft heartbeats wait for it (accounts.go,
``DirAccResolver.Start``). For CLAIMS.LIST it reads and verifies every JWT. For CLAIMS.LOOKUP it reads one file, and for
a CLAIMS.PACK with the right digest none. Their responses do not name the server, so they can only show that all
resolvers have the same accounts. If they differ, the caller must ask for the lists.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence
from hashlib import sha256
from typing import Final, TypeAlias

from msgspec import Struct

from symphony_doctor.model.identity import Flaw, Token
from symphony_doctor.model.names import is_account_key
from symphony_doctor.sources.deadline import Deadline
from symphony_doctor.sources.nats.connection import Connection
from symphony_doctor.sources.nats.resolver import LOOKUP, PACK, request_pack
from symphony_doctor.sources.reading import QueryContext

MANY_ACCOUNTS: Final = 100
"""The list of fewer accounts takes a server only milliseconds."""

_LOOKUPS_AT_ONCE: Final = 32

_PACKS_PER_SERVER: Final = 5
"""One resolver, chosen at random, responds to CLAIMS.PACK. Each has over 99 % chance to respond at least once."""


class StoredJwt(Struct, frozen=True):
    """The JWT of an account in a resolver, and the SHA-256 digest of its file."""

    digest: bytes
    token: Token | Flaw


StoredJwts: TypeAlias = dict[str, StoredJwt]
"""By the public key of the account."""


class ResolverSurvey(Struct, frozen=True):
    """Requests to the resolvers of all ``servers``, through a connection that has a route to each of the others.

    Each response may take ``seconds``.
    """

    connection: Connection
    servers: int
    reading: QueryContext
    seconds: float

    async def common_jwts(self, accounts: Collection[str], on_disk: Collection[str] = ()) -> StoredJwts | None:
        """Return the JWTs of all accounts if every resolver has each of them. Otherwise return ``None``.

        ``accounts`` are the keys that the servers have reported. ``on_disk`` are those in the directory of every
        server, if all were read and are equal. The JWTs are taken from those files, or else looked up. Their digest is
        then compared with that of the resolvers, which reveals any further accounts.
        """
        # the comparison needs the request for a resolver's pack, the list of all its JWTs
        if not self.connection.permits(PACK):
            return None
        jwts_of_files = _by_account(self.reading.known_accounts())
        have_files_all_accounts = bool(on_disk) and jwts_of_files.keys() >= set(on_disk)
        if have_files_all_accounts:
            jwts: StoredJwts | None = {account: jwts_of_files[account] for account in on_disk}
        else:
            jwts = await self._look_up({*accounts, *jwts_of_files})
        if not jwts:
            return None
        differing_accounts = await self._differing_accounts(jwts)
        if differing_accounts is None:
            return None  # a resolver does not respond, or has lost a JWT
        # a look-up returns None if a resolver does not respond, or lacks one of these accounts
        further_jwts = await self._look_up(differing_accounts)
        return None if further_jwts is None else jwts | further_jwts

    async def _look_up(self, accounts: Iterable[str]) -> StoredJwts | None:
        """Ask all resolvers for each account, and return its newest JWT. Omit an account that no resolver has.

        Return ``None`` if a resolver does not respond, only some resolvers have an account, or a key is not valid.
        """
        keys = sorted(accounts)
        if not all(map(is_account_key, keys)):
            return None
        jwts: StoredJwts = {}
        for start in range(0, len(keys), _LOOKUPS_AT_ONCE):
            batch = keys[start : start + _LOOKUPS_AT_ONCE]
            subjects = [LOOKUP.format(key) for key in batch]
            replies = await self.connection.gather_each(subjects, self.servers, Deadline.when_stalled(self.seconds))
            for key, texts in zip(batch, replies, strict=True):
                if not self._do_all_agree_on_existence(texts):
                    return None
                if any(texts):
                    versions = (StoredJwt(sha256(text).digest(), self._decode(text)) for text in sorted(set(texts)))
                    jwts[key] = max(versions, key=_issued_at)
        return jwts

    def _do_all_agree_on_existence(self, replies: Sequence[bytes]) -> bool:
        """Tell whether every resolver has replied to a lookup, and either all of them have the account, or none has.

        A resolver sends an empty reply if it has no file for the account, and no reply if it cannot read the file.
        """
        return len(replies) == self.servers and any(replies) == all(replies)

    async def _differing_accounts(self, jwts: StoredJwts) -> set[str] | None:
        """Return the accounts for which a resolver has a JWT that is not among ``jwts``; empty if all resolvers agree.

        A resolver sends its pack only if its digest differs from that of ``jwts``. Each request reaches one resolver at
        random, so it is repeated. The result includes accounts that no server has loaded and that were in no file that
        was read. Return ``None`` if a resolver does not respond, or has lost a JWT.

        A pack is the list of all JWTs of a resolver, by account.
        """
        digests = {jwt.digest for jwt in jwts.values()}
        for _ in range(_PACKS_PER_SERVER * self.servers):
            pack = await request_pack(self.connection, digests, Deadline.when_stalled(self.seconds))
            if pack is None:
                return None
            if pack:
                differing = {account for account, text in pack.items() if sha256(text).digest() not in digests}
                # a pack without any differing JWT means that the resolver's digest still counts a file that it has lost
                return differing or None
        return set()

    def _decode(self, text: bytes) -> Token | Flaw:
        return self.reading.token(text.decode("ascii", "replace"))


def _by_account(tokens: Mapping[bytes, Token | Flaw]) -> StoredJwts:
    return {token.subject: StoredJwt(digest, token) for digest, token in tokens.items() if isinstance(token, Token)}


def _issued_at(jwt: StoredJwt) -> float:
    return (jwt.token.issued_at or 0) if isinstance(jwt.token, Token) else -1
