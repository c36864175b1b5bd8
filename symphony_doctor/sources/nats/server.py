"""The monitoring requests to one server."""

from __future__ import annotations

import asyncio
import time
from collections import Counter
from collections.abc import Callable
from functools import partial
from typing import Any, Protocol, TypeVar

from msgspec.structs import replace

from symphony_doctor.formats.secrets.find import mask
from symphony_doctor.model import timing
from symphony_doctor.model.evidence import NOT_ASKED, Evidence, Missing, Reason, Seen
from symphony_doctor.model.jetstream import Consumer, JetStream, MetaGroup, Responder
from symphony_doctor.model.server import Health, LostClient, RaftLog, Route, Server
from symphony_doctor.polling import poll
from symphony_doctor.sources.deadline import Deadline
from symphony_doctor.sources.files.partial_read import partly
from symphony_doctor.sources.nats import closed, jsz, responders
from symphony_doctor.sources.nats import monitoring as answers
from symphony_doctor.sources.nats.connection import OWN_NAME
from symphony_doctor.sources.nats.session import KnownConfigs
from symphony_doctor.sources.observation import ServerAnswers
from symphony_doctor.sources.pacing import Pacer
from symphony_doctor.sources.reading import Reading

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

_ALL = 2**31 - 1
_USUAL_MESSAGE = 1024
_MAX_HEALTH_CHECKS = 3
_RETRY_PAUSE = 0.2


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
    reading: Reading,
    deadline: Deadline,
    tell: Callable[[ServerAnswers], None],
    who: str = "",
) -> ServerAnswers:
    """Query all endpoints of a server concurrently. A failed request becomes ``Missing``, with its reason.

    ``tell`` receives VARZ and ROUTEZ as soon as they arrive, because the rest can be slow. ``who`` names the server in
    the progress display.
    """
    asked_at = time.time()

    def read_varz(varz: answers.Varz) -> Server:
        if varz.jetstream and varz.jetstream.stats:
            reading.pacer.accounts = max(reading.pacer.accounts, varz.jetstream.stats.accounts)
        return answers.server(varz, reading.token, asked_at, time.time())

    async def itself() -> tuple[Evidence[Server], Evidence[tuple[Route, ...]]]:
        found = await asyncio.gather(
            transport.ask(server_id, "VARZ", answers.Varz, read_varz, deadline),
            transport.ask(server_id, "ROUTEZ", answers.Routez, answers.routes, deadline),
        )
        tell(ServerAnswers("", server=found[0], routes=found[1]))
        return found

    (server, routes), meta_group, health, (lost, services, connections), jetstream = await asyncio.gather(
        itself(),
        _meta_group(transport, server_id, deadline),
        _health(transport, server_id, reading.pacer, deadline),
        _connections(transport, server_id, reading, deadline),
        # last, because a server handles requests in order, and this one is the slowest
        _current_jetstream(transport, server_id, reading, deadline, who or f"server {server_id[:8]}"),
    )
    if isinstance(server, Seen):
        server = replace(server, value=replace(server.value, **connections))
    if isinstance(jetstream, Seen):
        jetstream = replace(jetstream, value=replace(jetstream.value, responders=services))
    if isinstance(server, Seen) and isinstance(jetstream, Seen):
        logs = await _raft_logs(transport, server_id, jetstream.value, reading.pacer, deadline)
        server = replace(server, value=replace(server.value, raft_logs=logs))
    return ServerAnswers(
        "", server=server, routes=routes, jetstream=jetstream, meta_group=meta_group, health=health, lost_clients=lost
    )


async def _health(transport: MonitoringTransport, server_id: str, pacer: Pacer, deadline: Deadline) -> Evidence[Health]:
    for _ in range(_MAX_HEALTH_CHECKS):
        async with pacer.round("HEALTHZ"):
            found = await transport.ask(server_id, "HEALTHZ", answers.Healthz, _itself, deadline, details=True)
        if isinstance(found, Missing):
            return found
        if answers.was_checked(found.value):
            return Seen(answers.health(found.value), found.where, read_at=found.read_at)
    return Missing.of(Reason.REQUEST_TIMED_OUT, "HEALTHZ")


async def _connections(
    transport: MonitoringTransport, server_id: str, reading: Reading, deadline: Deadline
) -> tuple[Evidence[tuple[LostClient, ...]], Evidence[tuple[Responder, ...]], dict[str, Any]]:
    """Return the lost clients, the responders, and the fields of ``Server`` that come from CONNZ."""
    pages: dict[str, Evidence[answers.Connz]] = {}

    async def request(name: str, query: dict[str, Any]) -> Evidence[answers.Connz]:
        async with reading.pacer.round(("CONNZ", name)):
            page = await transport.ask(server_id, "CONNZ", answers.Connz, _itself, deadline, is_recorded=False, **query)
        return pages.setdefault(name, page)

    first, largest, _ = await asyncio.gather(*(request(*each) for each in closed.FIRST_REQUESTS.items()))
    if isinstance(first, Missing):
        return first, await responders.read(request, largest), {}
    history, services = await asyncio.gather(closed.history(request, first.value), responders.read(request, largest))
    masked = partial(mask, fingerprint=reading.fingerprint)
    lost = Seen(answers.lost_clients(first.value, reading.token, masked, OWN_NAME), first.where, read_at=first.read_at)
    return lost, services, {"recent_connections": history, "client_loads": closed.loads(pages, reading.token, masked)}


_Raftz = dict[str, dict[str, answers.RaftGroup]]
_RaftzLogs = dict[str, dict[str, answers.RaftGroupLog]]


async def _raft_group(
    transport: MonitoringTransport, server_id: str, deadline: Deadline
) -> Evidence[answers.RaftGroup | None]:
    """Return the meta group as RAFTZ has it; ``None`` if the server has none."""

    def meta(raftz: _Raftz) -> answers.RaftGroup | None:
        return next((account["_meta_"] for account in raftz.values() if "_meta_" in account), None)

    return await transport.ask(server_id, "RAFTZ", _Raftz, meta, deadline, group="_meta_")


async def _meta_group(transport: MonitoringTransport, server_id: str, deadline: Deadline) -> Evidence[MetaGroup]:
    """Return the meta group. If committed entries are not applied yet, poll briefly to see whether it is stuck."""
    first: answers.RaftGroup | None = None
    last: Evidence[MetaGroup] = NOT_ASKED
    asked_at = time.time()
    async for _ in poll(min(timing.REPLICATION, deadline.remaining / 2), _RETRY_PAUSE):
        found = await _raft_group(transport, server_id, deadline)
        if isinstance(found, Missing):
            return found if first is None else Seen(answers.meta_group(first), "RAFTZ", read_at=asked_at)
        group = found.value
        if group is None:
            return Missing.of(Reason.LACKS, "RAFTZ", "meta group: JetStream is standalone or off", "the server")
        first = first or group
        stuck = max(0, group.committed - group.applied) if group.applied == first.applied else 0
        last = Seen(replace(answers.meta_group(group), stuck_changes=stuck), found.where, read_at=found.read_at)
        if not stuck:
            break
    return last


async def _raft_logs(
    transport: MonitoringTransport, server_id: str, jetstream: JetStream, pacer: Pacer, deadline: Deadline
) -> tuple[RaftLog, ...] | None:
    """Return the largest Raft logs. RAFTZ covers one account at a time, so only the busiest are requested."""
    written = Counter[str]()
    for stream in jetstream.streams:
        if stream.config.num_replicas > 1:
            # an empty work queue does not show the size of its messages
            size = stream.stored_bytes // stream.messages if stream.messages else _USUAL_MESSAGE
            written[stream.account] += stream.last_sequence * size
    logs: list[RaftLog] = []
    for number, (account, size) in enumerate(written.most_common(MAX_LOGS)):
        if size < MUCH_WRITTEN:
            break
        async with pacer.round(("RAFTZ", number)):
            found = await transport.ask(
                server_id, "RAFTZ", _RaftzLogs, answers.raft_logs, deadline, is_recorded=False, account=account
            )
        if isinstance(found, Missing):
            return None
        logs += found.value
    return tuple(sorted(logs, key=lambda each: (-each.stored_bytes, each.group))[:MAX_LOGS])


async def _current_jetstream(
    transport: MonitoringTransport, server_id: str, reading: Reading, deadline: Deadline, who: str
) -> Evidence[JetStream]:
    """Return the streams. A session asks for their configurations only after the meta group has applied a change."""
    ask_for = partial(_jetstream, transport, server_id, reading, deadline, who)
    new_pages = partial(jsz.JszPages, reading.stream_config, earlier=reading.earlier_streams(server_id))
    if reading.session is None:
        return await ask_for(new_pages())
    index = await _applied_index(transport, server_id, deadline)
    known = reading.session.configs.get(server_id)
    if known is not None and known.index == index:
        pages = new_pages(known.configs)
        found = await ask_for(pages)
        # if the index is unknown now, the server would not respond to a second JSZ either
        if not pages.lacks_configs and await _applied_index(transport, server_id, deadline) in {index, None}:
            return found
    found = await ask_for(new_pages())
    if index is not None and index > 0 and isinstance(found, Seen) and found.lacking is None:
        configs = {(each.account, each.config.name): (each.config, each.api_level) for each in found.value.streams}
        reading.session.configs[server_id] = KnownConfigs(index, configs)
    return found


async def _applied_index(transport: MonitoringTransport, server_id: str, deadline: Deadline) -> int | None:
    """Return the last entry of the meta group that a server has applied; ``None`` if that is unknown.

    Return -1 while it applies further entries, because its stream configurations then match no single index.
    """
    found = await _raft_group(transport, server_id, deadline)
    group = found.value if isinstance(found, Seen) else None
    if group is None or not group.applied:
        return None
    return group.applied if group.applied >= group.committed else -1


async def _jetstream(
    transport: MonitoringTransport, server_id: str, reading: Reading, deadline: Deadline, who: str, pages: jsz.JszPages
) -> Evidence[JetStream]:
    """Read JSZ page by page. If a page fails, return the earlier pages as partial evidence."""
    asked: list[tuple[_Selection, list[str]]] = []

    async def read(selection: _Selection) -> Evidence[jsz.Jsz]:
        number = len(asked) + 1
        of = f" of {max(1, -(-pages.total // PAGE))}" if number > 1 else ""
        with reading.control.telling(who, f"reading JSZ page {number}{of}"):
            async with reading.pacer.round(("streams", number)):
                return await transport.ask(
                    server_id, "JSZ", jsz.Jsz, _itself, deadline,
                    accounts=True, streams=True, config=pages.needs_configs, raft=True, **selection,
                )  # fmt: skip

    selection: _Selection = {"offset": 0, "limit": PAGE}
    page = await read(selection)
    read_at = time.time()
    keys = page.value.account_keys if isinstance(page, Seen) else []
    if len(keys) == PAGE and keys != sorted(keys):
        # before 2.10.28 and 2.11.2, only an offset makes a server sort: the first account is asked for by its key
        every = await transport.ask(
            server_id, "JSZ", jsz.Jsz, _itself, deadline, is_recorded=False, accounts=True, limit=_ALL
        )
        if isinstance(every, Missing):
            return every
        selection = {"account": min(every.value.account_keys or keys), "limit": 1}
        page = await read(selection)
    while isinstance(page, Seen):
        asked.append((selection, page.value.account_keys))
        is_last = pages.add(page.value) < PAGE and "offset" in selection
        if is_last or pages.accounts >= page.value.total > 0:
            whole = await _with_consumers(transport, server_id, pages.jetstream(), asked, reading, deadline)
            return Seen(whole, "JSZ", read_at=read_at)
        selection = {"offset": pages.accounts, "limit": PAGE}
        page = await read(selection)
    if not asked:
        return page
    accounts = pages.accounts
    total = pages.total
    # a server may report no total, or a wrong one
    what = f"the streams of {accounts:,} of {total:,}" if total > accounts else f"only the streams of {accounts:,}"
    lacking = partly(f"{what} accounts", accounts, max(total, 2 * accounts), page, deadline.total)
    return Seen(pages.jetstream(), "JSZ", lacking, read_at)


async def _with_consumers(
    transport: MonitoringTransport,
    server_id: str,
    found: JetStream,
    pages: list[tuple[_Selection, list[str]]],
    reading: Reading,
    deadline: Deadline,
) -> JetStream:
    """Ask for the consumers of those pages that have any, as long as they are not too many."""
    counts = Counter[str]()
    for stream in found.streams:
        counts[stream.account] += stream.consumers
    left = MAX_CONSUMERS
    every = list[Consumer]()
    lacking = None
    for number, (selection, accounts) in enumerate(pages):
        count = sum(counts[each] for each in accounts)
        if not count:
            continue
        if count > left:
            lacking = Missing.of(Reason.NOT_READ, "JSZ", f"has more than {MAX_CONSUMERS:,} consumers")
            continue
        left -= count
        async with reading.pacer.round(("consumers", number)):
            page = await transport.ask(
                server_id, "JSZ", jsz.JszConsumers, _itself, deadline,
                accounts=True, streams=True, config=True, consumer=True, **selection,
            )  # fmt: skip
        if isinstance(page, Missing):
            return replace(found, consumers=tuple(every), consumers_lacking=page)
        every += jsz.consumers(page.value)
    return replace(found, consumers=tuple(every), consumers_lacking=lacking)


def _itself(answer: A) -> A:
    return answer
