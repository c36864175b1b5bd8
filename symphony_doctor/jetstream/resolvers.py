"""The resolvers of the running servers: read their copies of an account JWT and their trusted keys, and push a JWT."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Final, TypeVar

import msgspec
from msgspec import Struct, field
from nats.aio.client import Client

from symphony_doctor.formats.nats.jwt import Jwt
from symphony_doctor.formats.nats.jwt_change import JwtChangeError, newest, trusted_jwts
from symphony_doctor.jetstream.connection import ask_servers
from symphony_doctor.sources.nats.monitoring import Envelope, Failure

T = TypeVar("T")

_UPDATE: Final = "$SYS.REQ.CLAIMS.UPDATE"
_VARZ: Final = "$SYS.REQ.SERVER.PING.VARZ"
_LOOKUP: Final = "$SYS.REQ.ACCOUNT.{}.CLAIMS.LOOKUP"
SUBJECTS: Final = (_VARZ, _LOOKUP.format("*"), _UPDATE)
"""The subjects that a user of the system account must be allowed to publish to."""

_SECONDS: Final = 3.0


class _OperatorClaims(Struct):
    signing_keys: tuple[str, ...] | None = ()
    strict_signing_key_usage: bool = False


class _Operator(Struct):
    sub: str
    nats: _OperatorClaims = field(default_factory=_OperatorClaims)


class _Varz(Struct):
    remotes: int = 0
    trusted_operators_claim: tuple[_Operator, ...] | None = ()

    @property
    def signers(self) -> frozenset[str]:
        return frozenset(
            key
            for each in self.trusted_operators_claim or ()
            for key in (*(each.nats.signing_keys or ()), *(() if each.nats.strict_signing_key_usage else (each.sub,)))
        )


class _Updated(Struct):
    error: Failure | None = None


class Copies(Struct, frozen=True):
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

    def newest(self, servers: int, files: Iterable[bytes] = ()) -> Jwt:
        """Return the JWT that a change must start from. Raises ``JwtChangeError``."""
        self.require_all(servers)
        return newest(self.jwts(files))


async def read_copies(system: Client, account: str) -> Copies:
    """Query the account's JWT and the trusted operators from the connected server and all its route peers."""

    def varz(reply: bytes) -> _Varz:
        return msgspec.json.decode(reply, type=Envelope[_Varz]).data or _Varz()

    def size(found: list[_Varz]) -> int:
        return 1 + max((each.remotes for each in found), default=0)

    states = await _ask_all(system, _VARZ, b"", varz, size)
    held = await look_up(system, account, size(states))
    return Copies(
        account=account,
        trusted=frozenset.intersection(*(each.signers for each in states)) if states else frozenset(),
        is_strict=any(
            operator.nats.strict_signing_key_usage for each in states for operator in each.trusted_operators_claim or ()
        ),
        held=tuple(held),
        responded=min(len(states), len(held)),
        servers=size(states),
    )


async def look_up(system: Client, account: str, servers: int) -> list[bytes]:
    """Return the response of each resolver to a request for an account's JWT; it is empty without a JWT."""
    return await _ask_all(system, _LOOKUP.format(account), b"", bytes, lambda _: servers)


async def push(system: Client, jwt: Jwt, servers: int) -> str:
    """Push a JWT to all resolvers. Return an empty string if all confirm it, else the reason."""
    read = msgspec.json.Decoder(_Updated).decode
    answers = await _ask_all(system, _UPDATE, jwt.text.encode(), read, lambda _: servers)
    refusal = next((each.error.description or "refused" for each in answers if each.error), "")
    return refusal or (f"{len(answers)} of {servers} servers responded" if len(answers) < servers else "")


async def _ask_all(
    system: Client, subject: str, payload: bytes, read: Callable[[bytes], T], expected: Callable[[list[T]], int]
) -> list[T]:
    """Send a request to all servers, and return the responses when all have arrived or the timeout passes."""
    return await ask_servers(system, subject, payload, read, lambda got: len(got) >= expected(got), _SECONDS) or []
