"""Queries to the account resolvers of a cluster: their accounts and JWTs."""

import asyncio
import math
import time
from collections.abc import AsyncIterator, Callable, Collection, Iterable, Mapping
from contextlib import suppress
from functools import partial, reduce
from hashlib import sha256
from operator import xor
from typing import TypeVar

import msgspec
from msgspec.structs import replace

from symphony_doctor.formats.nats.api_responses import Whole
from symphony_doctor.formats.position import NOT_JSON
from symphony_doctor.model.evidence import Evidence, Missing, Reason, Seen
from symphony_doctor.model.identity import Token
from symphony_doctor.model.names import is_account_key
from symphony_doctor.model.server import Server
from symphony_doctor.sources.deadline import Deadline
from symphony_doctor.sources.nats import monitoring as answers
from symphony_doctor.sources.nats.connection import Connection
from symphony_doctor.sources.nats.in_effect import Response
from symphony_doctor.sources.observation import ResolverPack, ServerAnswers
from symphony_doctor.sources.reading import Reading

T = TypeVar("T")

PACK = "$SYS.REQ.CLAIMS.PACK"
LOOKUP = "$SYS.REQ.ACCOUNT.{}.CLAIMS.LOOKUP"

UNRESOLVED = 16
"""Most accounts that a server is queried about individually."""

_EXPIRING = 60.0
"""Seconds before its expiry from which a JWT may count as expired on a server."""

_SHORTEST_WAIT = 1.0
_WAIT_SHARE = 0.2
"""The share of the timeout to wait for a further response, if that is longer than ``_SHORTEST_WAIT`` seconds."""


class _Held(msgspec.Struct):
    server: answers.Identified
    data: tuple[str, ...] | None = ()


class _AccountStatistics(msgspec.Struct):
    acc: str
    conns: Whole = 0


class AccountStatz(msgspec.Struct):
    """The statistics of the accounts that have clients on a server."""

    account_statz: tuple[_AccountStatistics, ...] | None = ()

    @property
    def connections(self) -> tuple[tuple[str, int], ...]:
        """Return the number of clients of each account."""
        return tuple(sorted((each.acc, each.conns) for each in self.account_statz or ()))


class _Statistics(msgspec.Struct):
    server: answers.Identified
    data: AccountStatz | None = None


async def resolver_accounts(
    connections: Iterable[Connection],
    asked: Mapping[str, ServerAnswers],
    seconds: float,
    known: Collection[str] = (),
) -> dict[str, Evidence[frozenset[str]]]:
    """Return the accounts in the resolver of each server, by server id. Do not wait for the servers in ``known``."""

    def read(reply: bytes) -> tuple[str, frozenset[str]]:
        held = msgspec.json.decode(reply, type=_Held)
        return held.server.id, frozenset(held.data or ())

    found = await _ask_all("$SYS.REQ.CLAIMS.LIST", read, connections, asked, seconds, known)
    return {
        key: Seen(held, "CLAIMS.LIST", read_at=time.time()) if held else _empty("CLAIMS.LIST")
        for key, held in found.items()
    }


def _empty(request: str) -> Missing:
    """Return why an empty response proves nothing: a resolver ignores errors when it lists its directory."""
    detail = "no account, not even the system account: the server cannot read its resolver directory, or it is empty"
    return Missing.of(Reason.UNEXPECTED_RESPONSE, request, detail)


async def account_connections(
    connections: Iterable[Connection],
    asked: Mapping[str, ServerAnswers],
    seconds: float,
    known: Collection[str] = (),
) -> dict[str, tuple[tuple[str, int], ...]]:
    """Return the number of clients per account, by server id. Do not wait for the servers in ``known``.

    A server without clients does not respond to this request (events.go, STATZ), so it is not waited for.
    """

    def read(reply: bytes) -> tuple[str, tuple[tuple[str, int], ...]]:
        response = msgspec.json.decode(reply, type=_Statistics)
        return response.server.id, response.data.connections if response.data else ()

    idle = {key for key, each in asked.items() if isinstance(each.server, Seen) and not each.server.value.connections}
    found = await _ask_all("$SYS.REQ.ACCOUNT.PING.STATZ", read, connections, asked, seconds, {*known, *idle})
    return dict.fromkeys(idle.difference(known), ()) | found


async def claims_in_use(
    connection: Connection, server_id: str, accounts: Iterable[str], reading: Reading, deadline: Deadline
) -> tuple[Token, ...]:
    """Ask a server for the JWTs that it uses for accounts: it keeps them after the resolvers have removed them."""
    return tuple([token async for token, _ in _loaded(connection, server_id, accounts, reading, deadline)])


async def deleted_claims(
    connection: Connection, server: Server, accounts: Iterable[str], reading: Reading, deadline: Deadline
) -> tuple[Token, ...]:
    """Ask a server which of some accounts it has deleted: it reports them as expired, although their JWTs are not."""
    now = time.time() + server.clock_offset + _EXPIRING
    loaded = _loaded(connection, server.server_id, accounts, reading, deadline)
    return tuple([token async for token, expired in loaded if expired and (token.expires_at or math.inf) > now])


async def _loaded(
    connection: Connection, server_id: str, accounts: Iterable[str], reading: Reading, deadline: Deadline
) -> AsyncIterator[tuple[Token, bool]]:
    """Yield the JWT of each account that a server has loaded, and whether the server treats it as expired."""
    for account in sorted(accounts)[:UNRESOLVED]:
        response = await connection.ask(
            server_id, "ACCOUNTZ", Response, lambda answer: answer.account_detail, deadline, account=account
        )
        if isinstance(response, Seen) and response.value is not None:
            token = reading.token(response.value.jwt)
            if isinstance(token, Token) and token.subject == account:
                yield token, response.value.expired


async def _ask_all(
    subject: str,
    read: Callable[[bytes], tuple[str, T]],
    connections: Iterable[Connection],
    asked: Mapping[str, ServerAnswers],
    seconds: float,
    known: Collection[str],
) -> dict[str, T]:
    """Broadcast a request, and return the responses by server id.

    A broadcast reaches the connected server and those with a route to it, so only these are awaited. The request is
    repeated on further connections for the servers that it did not reach, but not for those that are only slow. For
    CLAIMS.LIST, a server verifies all its JWTs, and reads no Raft heartbeat from that route meanwhile (dirstore.go).
    """
    found: dict[str, T] = {}
    alive = answering(asked).difference(known)
    deadline = Deadline.when_stalled(seconds)
    # a server behind a broken route does not respond, so leave time to query it on its own connection
    wait = reply_seconds(seconds)

    def enough(awaited: set[str], replies: list[bytes]) -> bool:
        with suppress(*NOT_JSON):
            for server_id, response in map(read, replies[-1:]):
                found.setdefault(server_id, response)
                awaited.discard(server_id)
        return not awaited

    for connection in connections:
        wanted = alive & reached_by(connection, asked)
        if deadline.remaining and not wanted <= found.keys():
            await connection.gather(subject, partial(enough, {*wanted}), deadline, grace=wait)
    return found


def reply_seconds(timeout: float) -> float:
    """Return the seconds to wait for a further response to a broadcast."""
    return max(_SHORTEST_WAIT, timeout * _WAIT_SHARE)


def reached_by(connection: Connection, asked: Mapping[str, ServerAnswers]) -> set[str]:
    """Return the ids of the servers that receive a broadcast: the connected one, and those with a route to it."""
    answered = asked.get(connection.server_id)
    routes = answered.routes.value if answered and isinstance(answered.routes, Seen) else ()
    return {connection.server_id, *(route.remote_id for route in routes)}


def answering(asked: Mapping[str, ServerAnswers]) -> frozenset[str]:
    """Return the ids of the servers that answered."""
    return frozenset(key for key, answered in asked.items() if isinstance(answered.server, Seen))


async def request_pack(
    connection: Connection, digests: Collection[bytes], deadline: Deadline
) -> dict[str, bytes] | None:
    """Return every JWT of whichever resolver responds, by account; ``None`` if its last, empty reply does not arrive.

    The request contains the XOR of the SHA-256 ``digests``. If it matches the resolver's JWTs, none is sent
    (accounts.go). Sending all of them can block a route for seconds.
    """
    combined = reduce(xor, map(int.from_bytes, digests)).to_bytes(sha256().digest_size) if digests else b""
    replies = await connection.gather(PACK, lambda it: bool(it) and not it[-1], deadline, combined)
    if not replies or replies[-1]:
        return None
    entries = (reply.partition(b"|") for reply in replies[:-1])
    return {account.decode("ascii", "replace"): text for account, _, text in entries}


async def fetch_pack(connection: Connection, reading: Reading, deadline: Deadline) -> ResolverPack:
    """Fetch every account JWT from one resolver, unless it has just those from the files or from earlier samples."""
    if not connection.permits(PACK):
        return ResolverPack(Missing.of(Reason.NOT_ALLOWED, "CLAIMS.PACK"))
    session = reading.session
    known = (session.tokens if session is not None else None) or reading.known_accounts()
    pack = await request_pack(connection, known, deadline)
    if pack is None:
        return ResolverPack(
            Missing.of(Reason.TIMED_OUT, "CLAIMS.PACK", "while reading the account JWTs from the resolvers")
        )
    if pack:
        known = {sha256(text).digest(): reading.token(text.decode("ascii", "replace")) for text in pack.values()}
    if not known:
        return ResolverPack(_empty("CLAIMS.PACK"))
    if session is not None:
        session.tokens = known
    tokens = tuple(each for each in known.values() if isinstance(each, Token))
    return ResolverPack(Seen(tokens, "CLAIMS.PACK", read_at=time.time()))


async def complete_pack(
    pack: ResolverPack, listed: Collection[str], connection: Connection, reading: Reading
) -> ResolverPack:
    """Add the JWTs of ``listed`` accounts that the pack lacks: it can come from the very resolver that has lost one."""
    if isinstance(pack.tokens, Missing):
        return pack
    keys = sorted(filter(is_account_key, {*listed} - {each.subject for each in pack.tokens.value}))[:UNRESOLVED]
    lookups = (connection.gather(LOOKUP.format(key), any, Deadline.after(1.0)) for key in keys)
    found = (reading.token(each[-1].decode("ascii", "replace")) for each in await asyncio.gather(*lookups) if each)
    tokens = (each for each in found if isinstance(each, Token) and each.subject in keys)
    return ResolverPack(replace(pack.tokens, value=(*pack.tokens.value, *tokens)))
