"""The monitoring requests to one server."""

from __future__ import annotations

import asyncio
import math
import time
from collections import Counter
from collections.abc import Callable
from functools import partial
from typing import Any, NamedTuple, Protocol, TypeVar

from msgspec.structs import replace

from symphony_doctor.common.polling import poll
from symphony_doctor.formats.secrets.find import mask
from symphony_doctor.model import timing
from symphony_doctor.model.closed_connections import ClientConnection
from symphony_doctor.model.evidence import NOT_ASKED, Evidence, Missing, Reason, Seen
from symphony_doctor.model.jetstream import Consumer, JetStream, MetaGroup, Responder
from symphony_doctor.model.server import ClientLoad, Health, LostClient, RaftLog, Route, Server
from symphony_doctor.sources.deadline import Deadline
from symphony_doctor.sources.files.partial_read import why_partly_read
from symphony_doctor.sources.nats import closed, jsz, responders
from symphony_doctor.sources.nats import monitoring as answers
from symphony_doctor.sources.nats.connection import OWN_NAME
from symphony_doctor.sources.nats.session import KnownConfigs
from symphony_doctor.sources.observation import ServerAnswers
from symphony_doctor.sources.pacing import Pacer
from symphony_doctor.sources.reading import QueryContext

A = TypeVar("A")
V = TypeVar("V")

PAGE = 256
"""Accounts in one page of JSZ: the server holds a lock while it makes one."""

MAX_CONSUMERS = 10_000
"""Most consumers that are requested from one server. That many cost it 0.3 s and 6 MB."""

MAX_LOGS = 4
"""Most accounts whose Raft groups are requested from one server, and most Raft logs that are kept."""

MUCH_WRITTEN = 32 * 2**20
"""Bytes that the streams of an account must have received before the size of their Raft logs matters."""

_Selection = dict[str, Any]
"""The options of JSZ that choose the accounts of one page."""

_ALL_ACCOUNTS = 2**31 - 1
_USUAL_MESSAGE_BYTES = 1024
_MAX_HEALTH_CHECKS = 3
_RETRY_PAUSE = 0.2


class _ReadPage(NamedTuple):
    """A page of JSZ that was read: the options that select it, and the keys of its accounts."""

    selection: _Selection
    accounts: list[str]


class _Clients(NamedTuple):
    """The evidence from CONNZ. The last two fields are ``None`` if one of their requests has failed."""

    lost: Evidence[tuple[LostClient, ...]]
    responders: Evidence[tuple[Responder, ...]]
    recent_connections: tuple[ClientConnection, ...] | None = None
    loads: tuple[ClientLoad, ...] | None = None


class MonitoringTransport(Protocol):
    """Access to the monitoring endpoints of servers: a connection of the system account, or an HTTP port."""

    async def ask(
        self,
        server_id: str,
        endpoint: str,
        answer: type[A],
        understand: Callable[[A], V],
        deadline: Deadline,
        *,
        is_recorded: bool = True,
        **options: bool | int | str,
    ) -> Evidence[V]:
        """Ask one server for one endpoint."""


async def ask(
    transport: MonitoringTransport,
    server_id: str,
    reading: QueryContext,
    deadline: Deadline,
    on_early_answers: Callable[[ServerAnswers], None],
    label: str = "",
) -> ServerAnswers:
    """Query all endpoints of a server concurrently. A failed request becomes ``Missing``, with its reason.

    ``on_early_answers`` receives VARZ and ROUTEZ as soon as they arrive, because the rest can be slow. ``label`` names
    the server in the progress display.

    The result has no address, because the server is asked by its ID. What CONNZ and RAFTZ show about clients and Raft
    logs is stored within its ``server`` and ``jetstream``.
    """
    asked_at = time.time()

    def convert_varz(varz: answers.Varz) -> Server:
        if varz.jetstream and varz.jetstream.stats:
            # the pacer adapts to the size of the cluster
            reading.pacer.accounts = max(reading.pacer.accounts, varz.jetstream.stats.accounts)
        return answers.server(varz, reading.token, asked_at, time.time())

    async def read_server_and_routes() -> tuple[Evidence[Server], Evidence[tuple[Route, ...]]]:
        server, routes = await asyncio.gather(
            transport.ask(server_id, "VARZ", answers.Varz, convert_varz, deadline),
            transport.ask(server_id, "ROUTEZ", answers.Routez, answers.routes, deadline),
        )
        on_early_answers(ServerAnswers(address="", server=server, routes=routes))
        return server, routes

    (server, routes), meta_group, health, clients, jetstream = await asyncio.gather(
        read_server_and_routes(),
        _read_meta_group(transport, server_id, deadline),
        _health(transport, server_id, reading.pacer, deadline),
        _read_clients(transport, server_id, reading, deadline),
        # last, because a server handles requests in order, and this one is the slowest
        _current_jetstream(transport, server_id, reading, deadline, label or f"server {server_id[:8]}"),
    )
    if isinstance(server, Seen):
        with_clients = replace(server.value, recent_connections=clients.recent_connections, client_loads=clients.loads)
        server = replace(server, value=with_clients)
    if isinstance(jetstream, Seen):
        jetstream = replace(jetstream, value=replace(jetstream.value, responders=clients.responders))
    if isinstance(server, Seen) and isinstance(jetstream, Seen):
        # the streams show which accounts can have large Raft logs
        logs = await _read_raft_logs(transport, server_id, jetstream.value, reading.pacer, deadline)
        server = replace(server, value=replace(server.value, raft_logs=logs))
    return ServerAnswers(
        address="",
        server=server,
        routes=routes,
        jetstream=jetstream,
        meta_group=meta_group,
        health=health,
        lost_clients=clients.lost,
    )


async def _health(transport: MonitoringTransport, server_id: str, pacer: Pacer, deadline: Deadline) -> Evidence[Health]:
    """Request HEALTHZ. A busy server can respond without having run its check; then ask again, a few times."""
    for _ in range(_MAX_HEALTH_CHECKS):
        async with pacer.round("HEALTHZ"):
            healthz = await transport.ask(server_id, "HEALTHZ", answers.Healthz, _unchanged, deadline, details=True)
        if isinstance(healthz, Missing):
            return healthz
        if answers.was_checked(healthz.value):
            return Seen(answers.health(healthz.value), healthz.where, read_at=healthz.read_at)
    return Missing.of(Reason.REQUEST_TIMED_OUT, "HEALTHZ")


async def _read_clients(
    transport: MonitoringTransport, server_id: str, reading: QueryContext, deadline: Deadline
) -> _Clients:
    """Request several pages of CONNZ, and return what they show about the clients of a server.

    The first requests list the closed connections, and the open ones with the most subscriptions and the largest
    backlog. Their results decide which further pages are needed. No page is recorded, because they contain user JWTs.
    """
    pages: dict[str, Evidence[answers.Connz]] = {}

    async def request(name: str, options: dict[str, Any]) -> Evidence[answers.Connz]:
        async with reading.pacer.round(("CONNZ", name)):
            page = await transport.ask(
                server_id, "CONNZ", answers.Connz, _unchanged, deadline, is_recorded=False, **options
            )
        return pages.setdefault(name, page)

    # this fills ``pages`` with "closed", "subs" and "pending"
    await asyncio.gather(*(request(name, options) for name, options in closed.FIRST_REQUESTS.items()))
    closed_page = pages["closed"]
    by_subscriptions = pages["subs"]
    # responders are the clients that serve requests; they can be found without the closed connections
    if isinstance(closed_page, Missing):
        return _Clients(lost=closed_page, responders=await responders.read(request, by_subscriptions))
    # both calls can request further pages, which are added to ``pages``
    recent_connections, responding = await asyncio.gather(
        closed.history(request, closed_page.value), responders.read(request, by_subscriptions)
    )
    mask_secrets = partial(mask, fingerprint=reading.fingerprint)
    # these are the connections that have ended with a problem, except the doctor's own
    lost_clients = answers.lost_clients(closed_page.value, reading.token, mask_secrets, OWN_NAME)
    return _Clients(
        lost=Seen(lost_clients, closed_page.where, read_at=closed_page.read_at),
        responders=responding,
        recent_connections=recent_connections,
        loads=closed.loads(pages, reading.token, mask_secrets),
    )


_Raftz = dict[str, dict[str, answers.RaftGroup]]
_RaftzLogs = dict[str, dict[str, answers.RaftGroupLog]]


async def _request_meta_group(
    transport: MonitoringTransport, server_id: str, deadline: Deadline
) -> Evidence[answers.RaftGroup | None]:
    """Return the meta group as RAFTZ has it; ``None`` if the server has none."""

    def meta(raftz: _Raftz) -> answers.RaftGroup | None:
        return next((account["_meta_"] for account in raftz.values() if "_meta_" in account), None)

    return await transport.ask(server_id, "RAFTZ", _Raftz, meta, deadline, group="_meta_")


async def _read_meta_group(transport: MonitoringTransport, server_id: str, deadline: Deadline) -> Evidence[MetaGroup]:
    """Return a server's view of the meta group, with the number of committed changes on which it is stuck.

    Changes that are committed but not applied are normal for a moment. So the server is polled briefly, and counts
    as stuck only if it applies nothing in that time. If a later request fails, the first response is used, without
    stuck changes.
    """
    first_sample: answers.RaftGroup | None = None
    result: Evidence[MetaGroup] = NOT_ASKED
    asked_at = time.time()
    async for _ in poll(min(timing.REPLICATION, deadline.remaining / 2), _RETRY_PAUSE):
        response = await _request_meta_group(transport, server_id, deadline)
        if isinstance(response, Missing):
            if first_sample is None:
                return response
            return Seen(answers.meta_group(first_sample), "RAFTZ", read_at=asked_at)
        sample = response.value
        if sample is None:
            return Missing.of(Reason.LACKS, "RAFTZ", "meta group: JetStream is standalone or off", "the server")
        first_sample = first_sample or sample
        has_progressed = sample.applied != first_sample.applied
        stuck_changes = 0 if has_progressed else max(0, sample.committed - sample.applied)
        meta_group = replace(answers.meta_group(sample), stuck_changes=stuck_changes)
        result = Seen(meta_group, response.where, read_at=response.read_at)
        if not stuck_changes:
            break
    return result


async def _read_raft_logs(
    transport: MonitoringTransport, server_id: str, jetstream: JetStream, pacer: Pacer, deadline: Deadline
) -> tuple[RaftLog, ...] | None:
    """Return the largest Raft logs of a server; ``None`` if a request fails.

    RAFTZ covers one account at a time. So only the few accounts are requested whose replicated streams have received
    the most bytes, estimated from the last sequence and the average size of a message.
    """
    bytes_by_account = Counter[str]()
    for stream in jetstream.streams:
        if stream.config.num_replicas > 1:
            # an empty work queue does not show the size of its messages
            message_bytes = stream.stored_bytes // stream.messages if stream.messages else _USUAL_MESSAGE_BYTES
            bytes_by_account[stream.account] += stream.last_sequence * message_bytes
    logs: list[RaftLog] = []
    for rank, (account, received_bytes) in enumerate(bytes_by_account.most_common(MAX_LOGS)):
        # this account, and all that follow, have received too little for a large log
        if received_bytes < MUCH_WRITTEN:
            break
        async with pacer.round(("RAFTZ", rank)):
            account_logs = await transport.ask(
                server_id, "RAFTZ", _RaftzLogs, answers.raft_logs, deadline, is_recorded=False, account=account
            )
        if isinstance(account_logs, Missing):
            return None
        logs += account_logs.value
    largest_first = sorted(logs, key=lambda log: (-log.stored_bytes, log.group))
    return tuple(largest_first[:MAX_LOGS])


async def _current_jetstream(
    transport: MonitoringTransport, server_id: str, reading: QueryContext, deadline: Deadline, label: str
) -> Evidence[JetStream]:
    """Return the JetStream state of a server, with its streams and consumers.

    A session (``--watch``) caches the stream configurations, so that JSZ can omit them. A configuration changes only
    through the meta group. So the cache is valid while the index that the server has applied stays the same, which is
    checked before and after the request.
    """
    read_jsz = partial(_read_jsz, transport, server_id, reading, deadline, label)
    new_pages = partial(jsz.JszPages, reading.stream_config, earlier=reading.earlier_streams(server_id))
    if reading.session is None:
        return await read_jsz(new_pages())

    index = await _applied_index(transport, server_id, deadline)
    cache = reading.session.configs.get(server_id)
    if cache is not None and cache.index == index:
        # read without configurations; the result counts if the cache has all streams, and the index is still the same
        pages = new_pages(cache.configs)
        jetstream = await read_jsz(pages)
        if not pages.lacks_configs:
            index_afterwards = await _applied_index(transport, server_id, deadline)
            # if the index is unknown now, the server would not respond to a second JSZ either
            if index_afterwards in {index, None}:
                return jetstream

    # without a valid cache, read with the configurations, and cache them if the response is complete
    jetstream = await read_jsz(new_pages())
    if (new_cache := _configs_to_cache(jetstream, index)) is not None:
        reading.session.configs[server_id] = new_cache
    return jetstream


def _configs_to_cache(jetstream: Evidence[JetStream], applied_index: int | None) -> KnownConfigs | None:
    """Return the stream configurations in a server's report, marked with the index of the meta group's log.

    Return ``None`` if the report is incomplete, or if there is no index with which to validate the cache later. The
    index is -1 while the server applies changes.
    """
    if applied_index is None or applied_index <= 0:
        return None
    if not isinstance(jetstream, Seen) or jetstream.lacking is not None:
        return None
    configs = {
        (stream.account, stream.config.name): (stream.config, stream.api_level) for stream in jetstream.value.streams
    }
    return KnownConfigs(applied_index, configs)


async def _applied_index(transport: MonitoringTransport, server_id: str, deadline: Deadline) -> int | None:
    """Return the last entry of the meta group that a server has applied; ``None`` if that is unknown.

    Return -1 while it applies further entries, because its stream configurations then match no single index.
    """
    response = await _request_meta_group(transport, server_id, deadline)
    group = response.value if isinstance(response, Seen) else None
    if group is None or not group.applied:
        return None
    return group.applied if group.applied >= group.committed else -1


async def _read_jsz(
    transport: MonitoringTransport,
    server_id: str,
    reading: QueryContext,
    deadline: Deadline,
    label: str,
    pages: jsz.JszPages,
) -> Evidence[JetStream]:
    """Read the streams of all accounts from JSZ into ``pages``, page by page, and then their consumers.

    If a page fails, return the earlier pages as partial evidence without consumers, or the failure if there are none.
    """
    read_pages: list[_ReadPage] = []

    async def request_page(selection: _Selection) -> Evidence[jsz.Jsz]:
        number = len(read_pages) + 1
        page_count = max(1, math.ceil(pages.total / PAGE))
        of_total = f" of {page_count}" if number > 1 else ""
        with reading.control.reporting_activity(label, f"reading JSZ page {number}{of_total}"):
            # the pacer spaces the expensive requests to the servers
            async with reading.pacer.round(("streams", number)):
                return await transport.ask(
                    server_id, "JSZ", jsz.Jsz, _unchanged, deadline,
                    accounts=True, streams=True, config=pages.needs_configs, raft=True, **selection,
                )  # fmt: skip

    selection: _Selection = {"offset": 0, "limit": PAGE}
    page = await request_page(selection)
    read_at = time.time()
    if isinstance(page, Seen) and _is_full_but_unsorted(page.value):
        # discard this page, request the first account by its key, and then continue at offset 1
        first_account = await _first_account_key(transport, server_id, page.value, deadline)
        if isinstance(first_account, Missing):
            return first_account
        selection = {"account": first_account, "limit": 1}
        page = await request_page(selection)

    while isinstance(page, Seen):
        read_pages.append(_ReadPage(selection, page.value.account_keys))
        added_accounts = pages.add(page.value)
        if _is_last_page(page.value, selection, added_accounts, pages.accounts):
            jetstream = await _add_consumers(transport, server_id, pages.jetstream(), read_pages, reading, deadline)
            return Seen(jetstream, "JSZ", read_at=read_at)
        selection = {"offset": pages.accounts, "limit": PAGE}
        page = await request_page(selection)
    if not read_pages:
        return page
    gap = _why_incomplete(pages, page, deadline)
    return Seen(pages.jetstream(), "JSZ", gap, read_at)


def _is_full_but_unsorted(first_page: jsz.Jsz) -> bool:
    """Tell whether the first page of JSZ does not fit the pages that follow it.

    Before NATS 2.10.28 and 2.11.2, a server sorts the accounts only for an offset above 0. Its first page then has
    arbitrary accounts, so the later pages would repeat some accounts and miss others.
    """
    keys = first_page.account_keys
    return len(keys) == PAGE and keys != sorted(keys)


async def _first_account_key(
    transport: MonitoringTransport, server_id: str, first_page: jsz.Jsz, deadline: Deadline
) -> str | Missing:
    """List all accounts of a server, and return the key that sorts first. If the list is empty, use ``first_page``."""
    all_accounts = await transport.ask(
        server_id, "JSZ", jsz.Jsz, _unchanged, deadline, is_recorded=False, accounts=True, limit=_ALL_ACCOUNTS
    )
    if isinstance(all_accounts, Missing):
        return all_accounts
    return min(all_accounts.value.account_keys or first_page.account_keys)


def _is_last_page(page: jsz.Jsz, selection: _Selection, added_accounts: int, accounts_so_far: int) -> bool:
    """Tell whether a page of JSZ is the last one: it is not full, or all accounts that the server counts are read.

    A page that was selected by the key of one account, and not by an offset, is never full. That does not mark the end.
    """
    is_short_page = "offset" in selection and added_accounts < PAGE
    return is_short_page or 0 < page.total <= accounts_so_far


def _why_incomplete(pages: jsz.JszPages, failure: Missing, deadline: Deadline) -> Missing:
    """Return the gap for a JSZ whose next page has failed. It states how many accounts were read."""
    # a server may report no total, or a wrong one
    if pages.total > pages.accounts:
        what = f"the streams of {pages.accounts:,} of {pages.total:,}"
    else:
        what = f"only the streams of {pages.accounts:,}"
    assumed_total = max(pages.total, 2 * pages.accounts)
    return why_partly_read(f"{what} accounts", pages.accounts, assumed_total, failure, deadline.total)


async def _add_consumers(
    transport: MonitoringTransport,
    server_id: str,
    jetstream: JetStream,
    pages: list[_ReadPage],
    reading: QueryContext,
    deadline: Deadline,
) -> JetStream:
    """Return ``jetstream`` with its consumers. They are requested for those ``pages`` whose streams count any.

    A page that would exceed ``MAX_CONSUMERS`` in total is skipped, and a failed request ends the reading. In both
    cases ``consumers_lacking`` has the reason.
    """
    consumers_per_account = Counter[str]()
    for stream in jetstream.streams:
        consumers_per_account[stream.account] += stream.consumers
    remaining_budget = MAX_CONSUMERS
    consumers = list[Consumer]()
    gap = None
    for number, page in enumerate(pages):
        consumer_count = sum(consumers_per_account[account] for account in page.accounts)
        if not consumer_count:
            continue
        if consumer_count > remaining_budget:
            gap = Missing.of(Reason.NOT_READ, "JSZ", f"has more than {MAX_CONSUMERS:,} consumers")
            continue
        remaining_budget -= consumer_count
        async with reading.pacer.round(("consumers", number)):
            response = await transport.ask(
                server_id, "JSZ", jsz.JszConsumers, _unchanged, deadline,
                accounts=True, streams=True, config=True, consumer=True, **page.selection,
            )  # fmt: skip
        if isinstance(response, Missing):
            return replace(jetstream, consumers=tuple(consumers), consumers_lacking=response)
        consumers += jsz.consumers(response.value)
    return replace(jetstream, consumers=tuple(consumers), consumers_lacking=gap)


def _unchanged(answer: A) -> A:
    return answer
