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
from symphony_doctor.model.identity import Flaw, Token
from symphony_doctor.model.names import is_account_key
from symphony_doctor.model.server import Server
from symphony_doctor.sources.deadline import Deadline
from symphony_doctor.sources.nats import monitoring as answers
from symphony_doctor.sources.nats.connection import Connection
from symphony_doctor.sources.nats.in_effect import InEffectResponse
from symphony_doctor.sources.observation import ResolverPack, ServerAnswers
from symphony_doctor.sources.reading import QueryContext

T = TypeVar("T")

PACK = "$SYS.REQ.CLAIMS.PACK"
LOOKUP = "$SYS.REQ.ACCOUNT.{}.CLAIMS.LOOKUP"

MAX_SINGLE_LOOKUPS = 16
"""Most accounts that a server is queried about individually."""

_EXPIRY_MARGIN_SECONDS = 60.0
"""Seconds before its expiry from which a JWT may count as expired on a server."""

_SHORTEST_WAIT = 1.0
_WAIT_SHARE = 0.2
"""The share of the timeout to wait for a further response, if that is longer than ``_SHORTEST_WAIT`` seconds."""


class _AccountList(msgspec.Struct):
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
        return tuple(sorted((statistics.acc, statistics.conns) for statistics in self.account_statz or ()))


class _Statistics(msgspec.Struct):
    server: answers.Identified
    data: AccountStatz | None = None


async def resolver_accounts(
    connections: Iterable[Connection],
    asked: Mapping[str, ServerAnswers],
    seconds: float,
    skipped_ids: Collection[str] = (),
) -> dict[str, Evidence[frozenset[str]]]:
    """Return the keys of the accounts in the resolver of each server that responds, by server id.

    ``asked`` has the servers' earlier answers, which show whom to wait for. Those in ``skipped_ids`` are not waited
    for. An empty list is returned as missing, because a resolver also sends it if it cannot read its directory.
    """

    def decode(reply: bytes) -> tuple[str, frozenset[str]]:
        response = msgspec.json.decode(reply, type=_AccountList)
        return response.server.id, frozenset(response.data or ())

    accounts_by_server = await _broadcast("$SYS.REQ.CLAIMS.LIST", decode, connections, asked, seconds, skipped_ids)
    return {
        server_id: Seen(accounts, "CLAIMS.LIST", read_at=time.time()) if accounts else _why_empty("CLAIMS.LIST")
        for server_id, accounts in accounts_by_server.items()
    }


def _why_empty(request: str) -> Missing:
    """Return why an empty response proves nothing: a resolver ignores errors when it lists its directory."""
    detail = "no account, not even the system account: the server cannot read its resolver directory, or it is empty"
    return Missing.of(Reason.UNEXPECTED_RESPONSE, request, detail)


async def account_connections(
    connections: Iterable[Connection],
    asked: Mapping[str, ServerAnswers],
    seconds: float,
    skipped_ids: Collection[str] = (),
) -> dict[str, tuple[tuple[str, int], ...]]:
    """Return the number of clients per account, by server id. Do not wait for the servers in ``skipped_ids``.

    A server without clients does not respond to this request (events.go, STATZ). So a server whose VARZ in ``asked``
    shows no connection is not waited for either, and gets an empty result.
    """

    def decode(reply: bytes) -> tuple[str, tuple[tuple[str, int], ...]]:
        response = msgspec.json.decode(reply, type=_Statistics)
        return response.server.id, response.data.connections if response.data else ()

    idle_ids = {
        server_id
        for server_id, server_answers in asked.items()
        if isinstance(server_answers.server, Seen) and not server_answers.server.value.connections
    }
    not_awaited = {*skipped_ids, *idle_ids}
    clients_by_server = await _broadcast(
        "$SYS.REQ.ACCOUNT.PING.STATZ", decode, connections, asked, seconds, not_awaited
    )
    return dict.fromkeys(idle_ids.difference(skipped_ids), ()) | clients_by_server


async def claims_in_use(
    connection: Connection, server_id: str, accounts: Iterable[str], reading: QueryContext, deadline: Deadline
) -> tuple[Token, ...]:
    """Ask a server for the JWTs that it uses for accounts: it keeps them after the resolvers have removed them."""
    return tuple([token async for token, _ in _loaded_jwts(connection, server_id, accounts, reading, deadline)])


async def deleted_claims(
    connection: Connection, server: Server, accounts: Iterable[str], reading: QueryContext, deadline: Deadline
) -> tuple[Token, ...]:
    """Ask a server which of some accounts it has deleted: it reports them as expired, although their JWTs are not."""
    latest_server_time = time.time() + server.clock_offset + _EXPIRY_MARGIN_SECONDS
    deleted = []
    async for token, is_reported_expired in _loaded_jwts(connection, server.server_id, accounts, reading, deadline):
        if is_reported_expired and (token.expires_at or math.inf) > latest_server_time:
            deleted.append(token)
    return tuple(deleted)


async def _loaded_jwts(
    connection: Connection, server_id: str, accounts: Iterable[str], reading: QueryContext, deadline: Deadline
) -> AsyncIterator[tuple[Token, bool]]:
    """Yield the JWT of each account that a server has loaded, and whether the server treats it as expired."""
    for account in sorted(accounts)[:MAX_SINGLE_LOOKUPS]:
        response = await connection.ask(
            server_id, "ACCOUNTZ", InEffectResponse, lambda answer: answer.account_detail, deadline, account=account
        )
        if isinstance(response, Seen) and response.value is not None:
            token = reading.token(response.value.jwt)
            if isinstance(token, Token) and token.subject == account:
                yield token, response.value.expired


async def _broadcast(
    subject: str,
    decode: Callable[[bytes], tuple[str, T]],
    connections: Iterable[Connection],
    asked: Mapping[str, ServerAnswers],
    seconds: float,
    skipped_ids: Collection[str],
) -> dict[str, T]:
    """Broadcast a request, and return the responses by server id. ``decode`` gives the id and the value of a reply.

    The servers that have answered in ``asked`` are awaited, except ``skipped_ids``. A broadcast reaches only the
    connected server and those with a route to it, so it is repeated on each further connection that reaches a server
    which is still missing. It is not repeated on the same connection: for CLAIMS.LIST, a server verifies all its JWTs,
    and reads no Raft heartbeat from that route meanwhile (dirstore.go).
    """
    responses: dict[str, T] = {}
    expected_ids = responding_server_ids(asked).difference(skipped_ids)
    deadline = Deadline.when_stalled(seconds)
    # a server behind a broken route does not respond, so leave time to query it on its own connection
    grace_seconds = reply_seconds(seconds)

    def add_newest_reply(awaited_ids: set[str], replies: list[bytes]) -> bool:
        """Record the reply that has just arrived. Return true if no further server is awaited."""
        if replies:
            with suppress(*NOT_JSON):
                server_id, response = decode(replies[-1])
                responses.setdefault(server_id, response)
                awaited_ids.discard(server_id)
        return not awaited_ids

    for connection in connections:
        reachable_ids = expected_ids & reached_by(connection, asked)
        reaches_missing_server = not reachable_ids <= responses.keys()
        if deadline.remaining and reaches_missing_server:
            await connection.gather(
                subject, partial(add_newest_reply, set(reachable_ids)), deadline, grace=grace_seconds
            )
    return responses


def reply_seconds(timeout: float) -> float:
    """Return the seconds to wait for a further response to a broadcast."""
    return max(_SHORTEST_WAIT, timeout * _WAIT_SHARE)


def reached_by(connection: Connection, asked: Mapping[str, ServerAnswers]) -> set[str]:
    """Return the ids of the servers that receive a broadcast: the connected one, and those with a route to it."""
    answered = asked.get(connection.server_id)
    routes = answered.routes.value if answered and isinstance(answered.routes, Seen) else ()
    return {connection.server_id, *(route.remote_id for route in routes)}


def responding_server_ids(asked: Mapping[str, ServerAnswers]) -> frozenset[str]:
    """Return the ids of the servers that answered."""
    return frozenset(key for key, answered in asked.items() if isinstance(answered.server, Seen))


async def request_pack(
    connection: Connection, digests: Collection[bytes], deadline: Deadline
) -> dict[str, bytes] | None:
    """Return every JWT of whichever resolver responds, by account; ``None`` if the pack does not arrive completely.

    The request contains the XOR of the SHA-256 ``digests``. If it matches the resolver's JWTs, none is sent, and the
    result is empty (accounts.go). Sending all of them can block a route for seconds.
    """

    def has_end_marker(replies: list[bytes]) -> bool:
        return bool(replies) and replies[-1] == b""

    combined_digest = reduce(xor, map(int.from_bytes, digests)).to_bytes(sha256().digest_size) if digests else b""
    replies = await connection.gather(PACK, has_end_marker, deadline, combined_digest)
    if not has_end_marker(replies):
        return None
    # each reply before the end is "<account>|<JWT>", or "-<account>|<request>" for a deleted account
    entries = (reply.partition(b"|") for reply in replies[:-1] if not reply.startswith(b"-"))
    return {account.decode("ascii", "replace"): text for account, _, text in entries}


async def fetch_pack(connection: Connection, reading: QueryContext, deadline: Deadline) -> ResolverPack:
    """Return all account JWTs of one resolver, or the reason why they are unknown.

    The JWTs of an earlier sample, or else those in the nodes' files, are offered by their digests. If the resolver has
    exactly these, it sends nothing, and they are the result. A session keeps the result for its next sample.
    """
    if not connection.permits(PACK):
        return ResolverPack(Missing.of(Reason.NOT_ALLOWED, "CLAIMS.PACK"))
    session = reading.session
    tokens_by_digest = _tokens_to_offer(reading)
    pack = await request_pack(connection, tokens_by_digest, deadline)
    if pack is None:
        return ResolverPack(
            Missing.of(Reason.TIMED_OUT, "CLAIMS.PACK", "while reading the account JWTs from the resolvers")
        )
    # an empty pack means that the resolver has exactly the offered JWTs, so they stay the result
    if pack:
        tokens_by_digest = _decode_pack(pack, reading)
    if not tokens_by_digest:
        return ResolverPack(_why_empty("CLAIMS.PACK"))
    if session is not None:
        session.tokens = tokens_by_digest
    tokens = tuple(token for token in tokens_by_digest.values() if isinstance(token, Token))
    return ResolverPack(Seen(tokens, "CLAIMS.PACK", read_at=time.time()))


def _tokens_to_offer(reading: QueryContext) -> Mapping[bytes, Token | Flaw]:
    """Return the account JWTs that a resolver probably has, by digest: those of the last sample, or of the files."""
    session = reading.session
    if session is not None and session.tokens:
        return session.tokens
    return reading.known_accounts()


def _decode_pack(pack: Mapping[str, bytes], reading: QueryContext) -> dict[bytes, Token | Flaw]:
    """Decode the JWTs that a resolver has sent, and return them by the SHA-256 digest of their text."""
    return {sha256(text).digest(): reading.token(text.decode("ascii", "replace")) for text in pack.values()}


async def complete_pack(
    pack: ResolverPack, listed: Collection[str], connection: Connection, reading: QueryContext
) -> ResolverPack:
    """Look up the JWTs of the ``listed`` accounts that ``pack`` lacks, and return the pack with these added.

    The pack has all account JWTs of one resolver, which can be the very one that has lost a JWT. The number of lookups
    is limited, and each takes at most a second. A pack that could not be read is returned unchanged.
    """
    if isinstance(pack.tokens, Missing):
        return pack
    packed_accounts = {token.subject for token in pack.tokens.value}
    missing_accounts = sorted(filter(is_account_key, set(listed) - packed_accounts))[:MAX_SINGLE_LOOKUPS]
    further_tokens = await _look_up_jwts(missing_accounts, connection, reading)
    return ResolverPack(replace(pack.tokens, value=(*pack.tokens.value, *further_tokens)))


async def _look_up_jwts(accounts: list[str], connection: Connection, reading: QueryContext) -> list[Token]:
    """Ask all resolvers for the JWT of each account, for at most a second, and return the JWTs that they have.

    Every resolver replies, with empty bytes if it lacks the JWT. Replies are collected until ``any`` of them is not
    empty, so the last reply is the JWT if some resolver has it.
    """
    lookups = (connection.gather(LOOKUP.format(account), any, Deadline.after(1.0)) for account in accounts)
    last_replies = [replies[-1] for replies in await asyncio.gather(*lookups) if replies]
    decoded = [reading.token(reply.decode("ascii", "replace")) for reply in last_replies]
    return [token for token in decoded if isinstance(token, Token) and token.subject in accounts]
