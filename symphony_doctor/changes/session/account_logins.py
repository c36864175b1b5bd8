"""Logins to any account of a cluster, for the duration of a join or a repair.

In order of preference: the supplied credentials, a seed of the account in symphony.config, or, if allowed, a new
signing key. That key is added to the account's JWT with the operator's seed from symphony.config. A temporary one is
removed afterwards. A lasting one is derived from that seed, so later logins push nothing.
"""

from __future__ import annotations

import asyncio
import secrets
import time
from collections import defaultdict
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Mapping
from contextlib import asynccontextmanager
from functools import partial
from typing import Final

from symphony_doctor.changes.jetstream.account_edit import AccountEdit, EndedEdits, JwtEditFunction, editing
from symphony_doctor.changes.jetstream.client import JetStreamClient
from symphony_doctor.changes.jetstream.errors import RequestFailed
from symphony_doctor.changes.jetstream.renewing import Renew
from symphony_doctor.changes.jetstream.resolvers import ResolverCopies, read_copies
from symphony_doctor.changes.session.access import USER_LIFETIME_SECONDS, temporary_user
from symphony_doctor.formats.nats import nkey
from symphony_doctor.formats.nats.jwt import Jwt, untimely
from symphony_doctor.formats.nats.jwt_change import (
    JwtChangeError,
    claims_of,
    issued_at,
    operator_seed,
    with_lasting_key,
    with_temporary_key,
    without_temporary_keys,
)
from symphony_doctor.formats.nats.seeds import derived_seed
from symphony_doctor.model.action import Access
from symphony_doctor.sources.nats.credentials import Credentials
from symphony_doctor.sources.nats.key_owners import process_id

_API_SUBJECTS: Final = ("$JS.API.>", "$JS.SNAPSHOT.>")
"""The subjects of JetStream requests and of backup chunks."""


class AccountLogins:
    """Logins to accounts. The seeds from symphony.config are kept only in memory.

    In all methods, ``system`` is a client of the system account, and ``servers`` is the number of servers that must
    respond before a JWT is changed.
    """

    def __init__(
        self,
        given: Mapping[str, Credentials],
        symphony: str,
        *,
        makes_keys: bool,
        note: Callable[[str, str], None],
        files: Callable[[str], Awaitable[Iterable[bytes]]] | None = None,
        lifetime: float = USER_LIFETIME_SECONDS,
        ended_edits: EndedEdits | None = None,
    ) -> None:
        """Prepare logins from the ``given`` credentials by account, and from ``symphony``, the text of symphony.config.

        ``makes_keys`` permits new signing keys. ``note`` is called with the account and its temporary public key before
        the key is pushed, so that it can be removed after an interruption. ``files`` returns the contents of files that
        may contain a JWT of an account which no running resolver has, such as those of a node that is down.

        New users are valid for ``lifetime`` seconds. With ``ended_edits``, the wait after a push for late JWT updates
        of other programs runs in the background.
        """
        self._ended_edits = ended_edits
        self._lifetime = lifetime
        self._symphony_config = symphony.encode("ascii", "replace")
        self._read_account_files = files
        self._given_credentials = given
        self._account_seeds = _by_public_key(nkey.seeds_of(symphony, nkey.NkeyKind.ACCOUNT))
        self._operator_seeds = _by_public_key(nkey.seeds_of(symphony, nkey.NkeyKind.OPERATOR))
        self._makes_keys = makes_keys
        self._record_key = note
        self._temporary_seeds: dict[str, str] = {}
        """the seeds of the temporary signing keys that this object has added, by account"""
        self._accounts_with_lasting_key: set[str] = set()
        self._edit_locks: defaultdict[str, asyncio.Lock] = defaultdict(asyncio.Lock)
        """by account, so that its JWT has one edit at a time"""

    def __repr__(self) -> str:
        """Return a representation without secrets."""
        return "AccountLogins()"

    async def refusal(self, system: JetStreamClient, account: str) -> str:
        """Return the reason why a login to the account is impossible, or an empty string. Changes nothing.

        A login needs supplied credentials, a seed that the account's JWT accepts, or a JWT that may get a new key.
        ``system`` is a client of the system account.
        """
        if account in self._given_credentials or account in self._temporary_seeds:
            return ""
        jwt_copies = await read_copies(system, account)
        if self._existing_signer(jwt_copies) is not None:
            return ""
        if not self._makes_keys:
            return "symphony.config has no readable seed of the account"
        try:
            # a trial that expects no particular number of servers, only a response from all that are connected
            await self._editable_jwt(jwt_copies, min_servers=1)
        except JwtChangeError as error:
            return f"cannot add a temporary key to its JWT: {error}"
        return ""

    def _existing_signer(self, jwt_copies: ResolverCopies) -> str | None:
        """Return an available seed that the account's newest JWT accepts as a signer of users, or ``None``."""
        jwt = max(jwt_copies.jwts(), key=issued_at, default=None)
        if jwt is None:
            return None
        accepted_keys = set(jwt.signing_keys)
        # the account's own key signs users too, unless the operator sets strict_signing_key_usage
        if not jwt_copies.is_strict:
            accepted_keys.add(jwt.subject)
        # the user of a scoped key cannot choose its permissions
        accepted_keys.difference_update(jwt.scoped_keys)

        seeds = self._account_seeds | _by_public_key(self._seeds_of_added_keys(jwt))
        for public_key, seed in seeds.items():
            if public_key in accepted_keys:
                return seed
        return None

    def _seeds_of_added_keys(self, jwt: Jwt) -> list[str]:
        """Return the seeds of the keys that the doctor may have added to an account: lasting first, then temporary.

        A lasting key stays in the JWT after the command. Its seed derives from a seed of the operator and a salt in the
        JWT, so each of the operator's seeds gives one candidate.
        """
        seeds = []
        if jwt.key_salt:
            seeds = [derived_seed(operator, jwt.subject, jwt.key_salt) for operator in self._operator_seeds.values()]
        if temporary_seed := self._temporary_seeds.get(jwt.subject):
            seeds.append(temporary_seed)
        return seeds

    async def log_in(
        self, system: JetStreamClient, account: str, servers: int, publish: tuple[str, ...] = _API_SUBJECTS
    ) -> Credentials | None:
        """Return credentials for an account; ``None`` if none are available. Raises as ``signer`` does.

        Supplied credentials come first. Otherwise, make a user that may publish to the subjects ``publish``. If that
        needs a new signing key, the ``system`` client pushes it, and at least ``servers`` servers must respond.
        """
        if account in self._given_credentials:
            return self._given_credentials[account]
        seed = self._temporary_seeds.get(account)
        if not seed:
            seed = await self.signer(system, account, servers)
        if not seed:
            return None
        return temporary_user(Access(account, publish), seed, time.time(), self._lifetime)

    def renewal(self, system: JetStreamClient, account: str, servers: int) -> Renew | None:
        """Return a function that makes a new user after the account's JWT has lost the key that ``log_in`` used.

        Return ``None`` if the credentials were supplied, or if the doctor may not or cannot add a key.

        The function pushes a key with the ``system`` client, and at least ``servers`` servers must respond.
        """
        if account in self._given_credentials:
            return None
        # the user has permitted a lasting key before, which also covers a temporary one in its place
        may_add_key = self._makes_keys or account in self._accounts_with_lasting_key
        if not may_add_key or not self._operator_seeds:
            return None
        return partial(self.log_in_again, system, Access(account, _API_SUBJECTS), servers)

    async def signer(self, system: JetStreamClient, account: str, servers: int, *, lasts: bool = False) -> str | None:
        """Return a seed that signs users of the account. If none is available, add a signing key to the account's JWT.

        With ``lasts``, that key stays for later commands; otherwise the caller must remove it. The ``system`` client
        pushes the JWT, and at least ``servers`` servers must respond.

        Return ``None`` if a key is needed, but the permission, the operator's seed or the JWT is missing. Raises
        ``RequestFailed`` if the JWT cannot be changed safely.
        """
        async with self._editing(system, account) as edit:
            jwt_copies = await edit.read()
            # only a JWT with a lasting key has a salt; for such an account, `renewal` may add a key later
            if any(jwt.key_salt for jwt in jwt_copies.jwts()):
                self._accounts_with_lasting_key.add(account)
            if seed := self._existing_signer(jwt_copies):
                return seed
            has_server_jwt = any(jwt_copies.held)
            can_add_key = self._makes_keys and self._operator_seeds and has_server_jwt
            if not can_add_key:
                return None
            return await self._add_key(edit, jwt_copies, servers, lasts=lasts)

    async def log_in_again(
        self, system: JetStreamClient, access: Access, servers: int, *, lasts: bool = False
    ) -> Credentials:
        """Return a new user for ``access`` after the servers have rejected a login. Raises ``RequestFailed``.

        If the account's JWT accepts no available seed any more, add a signing key to it. With ``lasts``, that key stays
        for later commands; otherwise the caller must remove it. At least ``servers`` servers must return the account's
        JWT to the ``system`` client.
        """
        async with self._editing(system, access.account) as edit:
            jwt_copies = await edit.read()
            jwt_copies.require_all(servers)
            seed = self._existing_signer(jwt_copies)
            if not seed:
                seed = await self._add_key(edit, jwt_copies, servers, lasts=lasts)
        return temporary_user(access, seed, time.time(), self._lifetime)

    async def _add_key(self, edit: AccountEdit, jwt_copies: ResolverCopies, min_servers: int, *, lasts: bool) -> str:
        """Add a lasting or a temporary signing key to the account's JWT on all servers, and return its seed.

        A key that ``lasts`` stays in the JWT, and later commands derive its seed from the operator's. A temporary key
        is random, and is recorded for its removal. At least ``min_servers`` must respond.
        """
        account = jwt_copies.account
        jwt = await self._editable_jwt(jwt_copies, min_servers)
        operator = operator_seed(jwt, self._operator_seeds, jwt_copies.trusted)
        if lasts:
            salt = secrets.token_hex(8)
            add_lasting_key = partial(with_lasting_key, operator=operator, salt=salt)
            await self._push(edit, jwt, jwt_copies, min_servers, add_lasting_key)
            return derived_seed(operator, account, salt)

        # if another program's push has dropped this command's key, add the same key again
        seed = self._temporary_seeds.get(account)
        if not seed:
            seed = nkey.create_seed(nkey.NkeyKind.ACCOUNT)
        public_key = nkey.public_of_seed(seed)
        # before the push, so that the key can be removed after an interruption
        self._record_key(account, public_key)
        add_temporary_key = partial(with_temporary_key, operator=operator, public=public_key, owner=process_id())
        await self._push(edit, jwt, jwt_copies, min_servers, add_temporary_key)
        self._temporary_seeds[account] = seed
        return seed

    async def remove_lasting_key(self, system: JetStreamClient, account: str, servers: int) -> None:
        """Remove the lasting key from an account on all servers. Raises ``RequestFailed``.

        That is the signing key which the doctor has left in the JWT for later commands. The ``system`` client pushes
        the change, and at least ``servers`` servers must respond.
        """
        async with self._editing(system, account) as edit:
            jwt_copies = await edit.read()
            files = await self._read_files(account)
            jwt = jwt_copies.newest(servers, files)
            operator = operator_seed(jwt, self._operator_seeds, jwt_copies.trusted)
            # an empty salt removes the key
            remove_key = partial(with_lasting_key, operator=operator, salt="")
            await self._push(edit, jwt, jwt_copies, servers, remove_key)

    async def remove_key(self, system: JetStreamClient, account: str, public: str, servers: int) -> bool:
        """Remove a temporary signing key from an account on all servers, and keep the other current claims.

        ``public`` is its public key. The ``system`` client pushes the change. Return true if all connected servers, and
        at least ``servers``, confirm that the key is gone. Raises ``RequestFailed``.
        """
        async with self._editing(system, account) as edit:
            self._temporary_seeds.pop(account, None)
            jwt_copies = await edit.read()
            if not any(jwt_copies.held):
                # no server returned a JWT of the account, so nothing is confirmed
                return False
            files = await self._read_files(account)
            if not any(_mentions_key(jwt, public) for jwt in jwt_copies.jwts(files)):
                # a server that did not respond may still have the key
                return jwt_copies.responded >= max(servers, jwt_copies.servers)
            # push even if the newest JWT lacks the key: after an interrupted removal, older copies still have it
            jwt = jwt_copies.newest(servers, files)
            operator = operator_seed(jwt, self._operator_seeds, jwt_copies.trusted)
            change = partial(without_temporary_keys, operator=operator, keys=[public])
            await self._push(edit, jwt, jwt_copies, servers, change)
        return True

    @asynccontextmanager
    async def _editing(self, system: JetStreamClient, account: str) -> AsyncIterator[AccountEdit]:
        """Open an edit of an account's JWT, once this command's other edits of that account have ended."""
        try:
            async with self._edit_locks[account], editing(system, account, ended=self._ended_edits) as edit:
                yield edit
        except JwtChangeError as error:
            raise RequestFailed(f"cannot change the JWT of account {account}: {error}") from None

    async def _push(
        self, edit: AccountEdit, jwt: Jwt, jwt_copies: ResolverCopies, min_servers: int, change: JwtEditFunction
    ) -> None:
        """Apply a change to a JWT, and push the result. All servers must confirm it, and at least ``min_servers``."""
        expected_servers = max(min_servers, jwt_copies.servers)
        # with `change` and the seeds, the edit can redo the change on a JWT that another program pushes meanwhile
        await edit.push(change(jwt), expected_servers, change, self._operator_seeds)

    async def _read_files(self, account: str) -> tuple[bytes, ...]:
        """Return the contents of the files that may contain the account's JWT, symphony.config first."""
        if self._read_account_files is None:
            return (self._symphony_config,)
        account_files = await self._read_account_files(account)
        return (self._symphony_config, *account_files)

    async def _editable_jwt(self, jwt_copies: ResolverCopies, min_servers: int) -> Jwt:
        """Return the newest JWT, if a key added to it would allow a login. Raises ``JwtChangeError``.

        It is chosen from the servers' copies and from files. At least ``min_servers`` must have responded.
        """
        files = await self._read_files(jwt_copies.account)
        jwt = jwt_copies.newest(min_servers, files)
        operator_seed(jwt, self._operator_seeds, jwt_copies.trusted)  # raises if no seed can sign the JWT
        if untimely(jwt.expires_at, jwt.not_before, time.time()):
            raise JwtChangeError("it has expired, or is not valid yet")
        return jwt


def _by_public_key(seeds: Iterable[str]) -> dict[str, str]:
    return {nkey.public_of_seed(seed): seed for seed in seeds}


def _mentions_key(jwt: Jwt, public_key: str) -> bool:
    """Tell whether a key appears anywhere in the NATS claims of a JWT, in upper or lower case."""
    claims_text = str(claims_of(jwt)["nats"])
    return public_key.lower() in claims_text.lower()
