"""The resolvers of the running servers: read their copies of an account JWT and their trusted keys, and push a JWT."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from msgspec import Struct, field

from symphony_doctor.changes.jetstream.client import JetStreamClient
from symphony_doctor.formats.nats.jwt import Jwt, is_post_quantum
from symphony_doctor.formats.nats.jwt_change import JwtChangeError, newest, trusted_jwts
from symphony_doctor.model import server_versions

UPDATE: Final = "$SYS.REQ.CLAIMS.UPDATE"
DELETE: Final = "$SYS.REQ.CLAIMS.DELETE"
_VARZ: Final = "$SYS.REQ.SERVER.PING.VARZ"
LOOKUP: Final = "$SYS.REQ.ACCOUNT.{}.CLAIMS.LOOKUP"
SUBJECTS: Final = (_VARZ, LOOKUP.format("*"), UPDATE, DELETE)
"""The subjects that a user of the system account must be allowed to publish to."""


def update_subjects(account: str) -> tuple[str, ...]:
    """Return the subjects on which resolvers accept a change of an account."""
    return UPDATE, DELETE, f"$SYS.REQ.ACCOUNT.{account}.CLAIMS.UPDATE", f"$SYS.ACCOUNT.{account}.CLAIMS.UPDATE"


class _OperatorClaims(Struct):
    signing_keys: tuple[str, ...] | None = ()
    strict_signing_key_usage: bool = False


class _Operator(Struct):
    sub: str
    nats: _OperatorClaims = field(default_factory=_OperatorClaims)


class _Varz(Struct):
    remotes: int = 0
    version: str = ""
    trusted_operators_claim: tuple[_Operator, ...] | None = ()

    @property
    def signers(self) -> frozenset[str]:
        """Return the keys that may sign an account: each operator's signing keys, and its own unless it is strict."""
        keys: set[str] = set()
        for operator in self.trusted_operators_claim or ():
            keys.update(operator.nats.signing_keys or ())
            if not operator.nats.strict_signing_key_usage:
                keys.add(operator.sub)
        return frozenset(keys)

    @property
    def is_strict(self) -> bool:
        return any(operator.nats.strict_signing_key_usage for operator in self.trusted_operators_claim or ())


class ResolverCopies(Struct, frozen=True):
    """The copies of an account's JWT on the running servers.

    ``trusted`` are the keys that every server accepts as the signer of an account. ``held`` has the response of each
    resolver, empty without a JWT. ``servers`` is the number of servers that a push would reach.
    """

    account: str
    trusted: frozenset[str]
    is_strict: bool
    held: tuple[bytes, ...]
    responded: int
    servers: int
    refuses_older: bool = False
    """every resolver refuses a JWT that was issued before the one that it stores"""

    def jwts(self, files: Iterable[bytes] = ()) -> list[Jwt]:
        """Return the trusted JWTs of the resolvers and in some files."""
        return list(trusted_jwts((*self.held, *files), self.account, self.trusted))

    def require_all(self, servers: int) -> None:
        """Raise ``JwtChangeError`` unless every server responded, because a push could overwrite a newer JWT."""
        expected = max(servers, self.servers)
        if self.responded < expected:
            raise JwtChangeError(f"only {self.responded} of {expected} servers reported their operator and their JWT")
        if not any(self.held):
            raise JwtChangeError("no resolver has it; the account may have been deleted")
        if any(map(is_post_quantum, self.held)):
            raise JwtChangeError("a resolver has it with an ML-DSA signature, which the doctor cannot verify")

    def newest(self, servers: int, files: Iterable[bytes] = ()) -> Jwt:
        """Return the JWT that a change must start from. Raises ``JwtChangeError``."""
        self.require_all(servers)
        return newest(self.jwts(files))


async def read_copies(system: JetStreamClient, account: str) -> ResolverCopies:
    """Ask the connected server and all its route peers for their JWT of an account, and for the keys that they trust.

    A key counts as trusted only if every server trusts it. A server that responds with an error trusts none.
    """
    # stop waiting when there are as many responses as the cluster has servers, according to those responses
    responses = await system.servers(_VARZ, _Varz, enough=lambda so_far: len(so_far) >= _server_count(so_far.values()))
    reports = [varz or _Varz() for varz in responses.values()]  # an error becomes an empty report
    server_count = _server_count(reports)
    # one response from each resolver, which is empty if that resolver has no JWT of the account
    stored_jwts = await look_up(system, account, server_count)
    trusted_keys = frozenset.intersection(*(varz.signers for varz in reports)) if reports else frozenset()
    return ResolverCopies(
        account=account,
        trusted=trusted_keys,
        is_strict=any(varz.is_strict for varz in reports),
        held=tuple(stored_jwts),
        responded=min(len(reports), len(stored_jwts)),
        servers=server_count,
        refuses_older=bool(reports) and all(varz.version in server_versions.REFUSES_OLDER_JWTS for varz in reports),
    )


def _server_count(reports: Iterable[_Varz | None]) -> int:
    """Return how many servers are running: the one that reports the most route peers, and those peers."""
    return 1 + max((varz.remotes for varz in reports if varz), default=0)


async def look_up(system: JetStreamClient, account: str, servers: int) -> list[bytes]:
    """Return the response of each resolver to a request for an account's JWT; it is empty without a JWT."""
    return await system.read_all(LOOKUP.format(account), None, lambda got: len(got) >= servers)


async def push(system: JetStreamClient, jwt: Jwt, servers: int) -> None:
    """Push a JWT to all resolvers, for ``account_edit``. Raises ``JwtChangeError`` unless all confirm it."""
    confirmed, refusals = await system.change_all(UPDATE, jwt.text.encode(), servers)
    if refusals or confirmed < servers:
        raise JwtChangeError(refusals[0] if refusals else f"{confirmed} of {servers} servers responded")
