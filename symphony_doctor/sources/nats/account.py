"""Queries as a user of an ordinary account: each server's name, version and clock, and the account's streams."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Iterable
from itertools import chain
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
from symphony_doctor.sources.nats.own_users import INCLUDE_UNUSED, STATZ, STREAM_LIST
from symphony_doctor.sources.nats.session import Session
from symphony_doctor.sources.observation import ServerAnswers
from symphony_doctor.sources.reading import QueryContext
from symphony_doctor.sources.task_group import TaskGroup

_NO_META_LEADER: Final = 10008
_ROUTE_RESPONSE_SECONDS: Final = 2.0
"""Seconds within which a server responds through a route."""

_LINGER_SECONDS: Final = 0.05
"""Seconds for which servers without a known address can still respond, after all others have."""


class _Sender(Struct):
    id: str
    name: str
    time: Time
    ver: str = ""
    cluster: str = ""


class _Reply(Struct):
    server: _Sender


class AccountQueryResult(Struct, frozen=True):
    """The result for one user. ``account`` is empty if no server accepted the user."""

    account: str
    servers: tuple[ServerAnswers, ...]
    listing: StreamListing | None


async def query_account(
    finder: ServerFinder, credentials: Credentials, reading: QueryContext, seconds: float
) -> AccountQueryResult:
    """Return what a user of an ordinary account can see: the servers that respond to a ping, and the streams.

    The user logs in to every reachable server, and pings all servers through each connection. A refused login is
    returned as that server's answer. Usually only the first connection lists the streams.
    """
    async with Session() as temporary_session, TaskGroup() as tasks:
        # with --watch, a lasting session keeps the connections open between diagnoses
        session = reading.session or temporary_session
        connections: dict[str, Connection] = {}
        refusals: list[ServerAnswers] = []
        listing_tasks: list[asyncio.Task[StreamListing | None]] = []

        async def log_in(greeted: ServerAnswers, greeting: Greeting) -> None:
            """Connect to a server, and start to list the streams through it. Record a refusal."""
            try:
                connection = await session.connection(
                    greeted.address, credentials, greeting, reading.pacer.deadline(seconds), is_given=greeted.is_given
                )
            except RefusedError as refused:
                refusals.append(replace(greeted, certificates=(), ping=refused.missing))
                return
            # several addresses can lead to the same server
            first_connection = connections.setdefault(connection.server_id, connection)
            if connection is first_connection:
                listing = _list_streams(connection, reading, seconds, earlier_tasks=listing_tasks.copy())
                listing_tasks.append(tasks.begin(greeted.address, listing))

        logins = []
        async for greeted, greeting in finder.servers():
            logins.append(tasks.begin(("login", greeted.address), log_in(greeted, greeting)))
        await asyncio.gather(*logins)
        servers = await _ping_servers(connections.values(), seconds)
        listings = [listing for listing in await asyncio.gather(*listing_tasks) if listing is not None]
    account = next((connection.account for connection in connections.values()), "")
    # prefer a list of streams to a failure
    best_listing = min(listings, key=lambda listing: isinstance(listing.streams, Missing), default=None)
    return AccountQueryResult(account, (*servers, *refusals), best_listing)


async def _list_streams(
    connection: Connection,
    reading: QueryContext,
    seconds: float,
    earlier_tasks: list[asyncio.Task[StreamListing | None]],
) -> StreamListing | None:
    """List the streams of the account, unless one of the ``earlier_tasks`` on other connections soon has them.

    Several connections try, because a server that is cut off from the others cannot list streams. Return ``None`` if
    an earlier task has succeeded, the user may not list streams, or the account has no JetStream.
    """
    deadline = reading.pacer.deadline(seconds)
    if earlier_tasks:
        # the earlier tasks get a head start of a tenth of the timeout
        finished_tasks, _ = await asyncio.wait(earlier_tasks, timeout=seconds / 10)
        earlier_listings = (task.result() for task in finished_tasks)
        if any(listing is not None and isinstance(listing.streams, Seen) for listing in earlier_listings):
            return None
    if not connection.account or not connection.permits(STREAM_LIST):
        return None
    return await _read_all_pages(connection, reading, deadline)


async def _read_all_pages(connection: Connection, reading: QueryContext, deadline: Deadline) -> StreamListing | None:
    """Read STREAM.LIST to its end. One failed page fails the listing. Return ``None`` without JetStream."""
    decoder = jsz.JszPages(reading.stream_config)
    offset = 0
    streams: list[StreamState] = []
    unanswered_streams: list[str] = []
    while True:
        page = await _read_page(connection, offset, deadline)
        if page is None:
            return None
        if isinstance(page, Missing):
            return StreamListing(connection.account, page)
        deadline.note_progress()
        streams += decoder.listed(connection.account, page)
        # the meta leader names the streams whose own leaders did not respond in time
        unanswered_streams += page.missing or ()
        offset += page.limit
        is_last_page = page.limit <= 0 or offset >= page.total
        if is_last_page:
            all_streams = Seen(tuple(streams), "STREAM.LIST", read_at=time.time())
            return StreamListing(connection.account, all_streams, tuple(unanswered_streams))


async def _read_page(connection: Connection, offset: int, deadline: Deadline) -> jsz.StreamList | Missing | None:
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


async def _ping_servers(connections: Iterable[Connection], seconds: float) -> list[ServerAnswers]:
    """Ping all servers through each connection, and return an answer for each server that responds to any.

    A request travels only one hop. So the servers that respond through a connection are those to which the connected
    server has a route, and its answer lists these routes.
    """
    permitted = [connection for connection in connections if connection.permits(STATZ)]
    # by the id of a connected server: the responses through it, by the id of their sender
    pings_through: dict[str, dict[str, Ping]] = {connection.server_id: {} for connection in permitted}
    known_ids: set[str] = set()
    # The first round waits for the connected servers. Other servers can respond too, but perhaps through only some
    # connections, so the second round waits for these on every connection.
    for _ in range(2):
        new_ids = {*pings_through, *chain.from_iterable(pings_through.values())} - known_ids
        known_ids |= new_ids
        # each call adds to ``pings_through`` until the servers in ``new_ids`` have responded, or the time is over
        await asyncio.gather(
            *(
                _collect_pings(connection, new_ids, pings_through[connection.server_id], seconds)
                for connection in permitted
            )
        )
    all_pings: dict[str, Ping] = {}
    for pings in pings_through.values():
        all_pings |= pings
    return [_answer_of(ping, pings_through.get(server_id, {})) for server_id, ping in all_pings.items()]


def _answer_of(ping: Ping, pings_through_server: dict[str, Ping]) -> ServerAnswers:
    """Return the answer of the server that sent ``ping``. Its routes are known only if it has responded directly."""
    direct_ping = pings_through_server.get(ping.server_id)
    answer = ServerAnswers("", ping=Seen(direct_ping or ping, "STATZ", read_at=time.time()))
    if direct_ping is None:
        return answer
    routes = tuple(
        Route(remote.server_name, remote_id, connections=1, accounts=(), configured=False)
        for remote_id, remote in pings_through_server.items()
        if remote_id != ping.server_id
    )
    return replace(answer, routes=Seen(routes, "STATZ"))


async def _collect_pings(connection: Connection, wanted_ids: set[str], pings: dict[str, Ping], seconds: float) -> None:
    """Broadcast a ping, and add each response to ``pings`` by server id, until it has all ``wanted_ids``.

    Nothing is sent if it has them already.
    """
    if wanted_ids <= pings.keys():
        return
    asked_at = time.time()

    def add_newest_reply(replies: list[bytes]) -> bool:
        """Record the reply that has just arrived. Return true if no wanted server is missing."""
        now = time.time()
        if replies:
            try:
                sender = msgspec.json.decode(replies[-1], type=_Reply).server
                # the server has read its clock between the request and the reply
                clock_offset = sender.time.timestamp() - (asked_at + now) / 2
            except NOT_JSON:
                return False
            round_trip = now - asked_at
            pings[sender.id] = Ping(sender.id, sender.name, sender.ver, sender.cluster, clock_offset, round_trip)
        return wanted_ids <= pings.keys()

    deadline = Deadline.after(min(seconds, _ROUTE_RESPONSE_SECONDS))
    await connection.gather(STATZ, add_newest_reply, deadline, INCLUDE_UNUSED, linger=_LINGER_SECONDS)
