"""Queries as a user of an ordinary account: each server's name, version and clock, and the account's streams."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Iterable
from typing import Final

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from symphony_doctor.formats.nats.api_responses import Time
from symphony_doctor.formats.position import NOT_JSON
from symphony_doctor.model.evidence import Missing, Reason, Seen
from symphony_doctor.model.jetstream import StreamListing, StreamState
from symphony_doctor.model.server import Greeting, Ping, Route
from symphony_doctor.sources.deadline import Deadline
from symphony_doctor.sources.nats import jsz
from symphony_doctor.sources.nats.connection import Connection, RefusedError
from symphony_doctor.sources.nats.credentials import Credentials
from symphony_doctor.sources.nats.finder import ServerFinder
from symphony_doctor.sources.nats.own_users import STATZ, STREAM_LIST
from symphony_doctor.sources.nats.session import Session
from symphony_doctor.sources.observation import ServerAnswers
from symphony_doctor.sources.reading import Reading
from symphony_doctor.sources.task_group import TaskGroup

_NO_META_LEADER: Final = 10008
_ROUTED_WITHIN: Final = 2.0
"""Seconds within which a server responds through a route."""

_STRAGGLERS: Final = 0.05
"""Seconds for which servers without a known address can still respond, after all others have."""


class _Sender(Struct):
    id: str
    name: str
    time: Time
    ver: str = ""
    cluster: str = ""


class _Reply(Struct):
    server: _Sender


class AccountView(Struct, frozen=True):
    """The result for one user. ``account`` is empty if no server accepted the user."""

    account: str
    servers: tuple[ServerAnswers, ...]
    listing: StreamListing | None


async def query_account(
    finder: ServerFinder, credentials: Credentials, reading: Reading, seconds: float
) -> AccountView:
    """Log in to every reachable server, and ping all servers through each. One connection lists the streams."""
    async with Session() as own, TaskGroup() as tasks:
        session = reading.session or own
        connections: dict[str, Connection] = {}
        refusals: list[ServerAnswers] = []
        listings: list[asyncio.Task[StreamListing | None]] = []

        async def log_in(greeted: ServerAnswers, greeting: Greeting) -> None:
            try:
                connection = await session.connection(
                    greeted.address, credentials, greeting, reading.pacer.deadline(seconds), is_given=greeted.is_given
                )
            except RefusedError as refused:
                refusals.append(replace(greeted, certificates=(), ping=refused.missing))
                return
            if connections.setdefault(connection.server_id, connection) is connection:
                listings.append(tasks.begin(greeted.address, _list_streams(connection, reading, seconds, listings[:])))

        logins = [
            tasks.begin(("login", each.address), log_in(each, greeting)) async for each, greeting in finder.servers()
        ]
        await asyncio.gather(*logins)
        servers = await _ping(connections.values(), seconds)
        found = [each for each in await asyncio.gather(*listings) if each is not None]
    return AccountView(
        next((each.account for each in connections.values()), ""),
        (*servers, *refusals),
        min(found, key=lambda each: isinstance(each.streams, Missing), default=None),
    )


async def _list_streams(
    connection: Connection, reading: Reading, seconds: float, earlier: list[asyncio.Task[StreamListing | None]]
) -> StreamListing | None:
    """List the streams, unless an ``earlier`` connection does: a server that is cut off from the others cannot."""
    deadline = reading.pacer.deadline(seconds)
    if earlier:
        done, _ = await asyncio.wait(earlier, timeout=seconds / 10)
        if any((found := each.result()) is not None and isinstance(found.streams, Seen) for each in done):
            return None
    if not connection.account or not connection.permits(STREAM_LIST):
        return None
    pages = jsz.JszPages(reading.stream_config)
    offset = 0
    streams: list[StreamState] = []
    unanswered: list[str] = []
    while True:
        page = await _page(connection, offset, deadline)
        if not isinstance(page, jsz.StreamList):
            return None if page is None else StreamListing(connection.account, page)
        deadline.note_progress()
        streams += pages.listed(connection.account, page)
        unanswered += page.missing or ()
        offset += page.limit
        if page.limit <= 0 or offset >= page.total:
            return StreamListing(
                connection.account, Seen(tuple(streams), "STREAM.LIST", read_at=time.time()), tuple(unanswered)
            )


async def _page(connection: Connection, offset: int, deadline: Deadline) -> jsz.StreamList | Missing | None:
    """Return one page of streams; ``None`` if the account has no JetStream."""
    reply = await connection.call(STREAM_LIST, deadline, msgspec.json.encode({"offset": offset}))
    if isinstance(reply, Missing):
        return None if reply.reason is Reason.NO_SERVICE else reply
    try:
        page = msgspec.json.decode(reply.value, type=jsz.StreamList)
    except NOT_JSON as error:
        return Missing.of(Reason.UNEXPECTED_RESPONSE, STREAM_LIST, f"an unexpected response: {error}")
    if page.error is None:
        return page
    return Missing.of(Reason.NO_META_LEADER, connection.address) if page.error.err_code == _NO_META_LEADER else None


async def _ping(connections: Iterable[Connection], seconds: float) -> list[ServerAnswers]:
    """Return each server that responds. A request travels one hop, so the responses show the routes, too."""
    every = [each for each in connections if each.permits(STATZ)]
    seen: dict[str, dict[str, Ping]] = {each.server_id: {} for each in every}
    expected: set[str] = set()
    # a server that only some connections found is asked for once more through the others
    for _ in range(2):
        before = expected
        expected = {*seen, *(key for found in seen.values() for key in found)}
        wanted = expected - before
        await asyncio.gather(*(_gather(each, wanted, seen[each.server_id], seconds) for each in every))
    pings = {key: ping for found in seen.values() for key, ping in found.items()}
    answers = []
    for key, ping in pings.items():
        found = seen.get(key, {})
        answer = ServerAnswers("", ping=Seen(found.get(key, ping), "STATZ", read_at=time.time()))
        routes = (
            Route(each.server_name, other, 1, (), configured=False) for other, each in found.items() if other != key
        )
        answers.append(replace(answer, routes=Seen(tuple(routes), "STATZ")) if key in found else answer)
    return answers


async def _gather(connection: Connection, wanted: set[str], found: dict[str, Ping], seconds: float) -> None:
    if wanted <= found.keys():
        return
    asked_at = time.time()

    def is_complete(replies: list[bytes]) -> bool:
        now = time.time()
        try:
            for sender in (msgspec.json.decode(each, type=_Reply).server for each in replies[-1:]):
                offset = sender.time.timestamp() - (asked_at + now) / 2
                found[sender.id] = Ping(sender.id, sender.name, sender.ver, sender.cluster, offset, now - asked_at)
        except NOT_JSON:
            return False
        return wanted <= found.keys()

    # without the option, a server on which the account has no client does not respond
    body = b'{"include_unused":true}'
    await connection.gather(STATZ, is_complete, Deadline.after(min(seconds, _ROUTED_WITHIN)), body, linger=_STRAGGLERS)
