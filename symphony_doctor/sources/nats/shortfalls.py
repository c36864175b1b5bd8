"""Finds the replicas of busy interest streams and work queues that lack a few unacknowledged messages.

A server that starts without a store drops the messages of an interest stream until it has the consumers (stream.go,
noInterest). In two samples that are seconds apart, the acknowledgements in between hide a small loss. So the servers
are read several times without a pause. Removals and acknowledgements only grow: a replica lacks messages if it has
removed more in one reading than a consumer has acknowledged in the next.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Iterable, Mapping
from typing import Final, TypeAlias

from msgspec import Struct
from msgspec.structs import replace

from symphony_doctor.model import retention, timing
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.jetstream import Consumer, Delivery, JetStream
from symphony_doctor.model.lookup import by_key
from symphony_doctor.sources.deadline import Deadline
from symphony_doctor.sources.nats import jsz
from symphony_doctor.sources.nats.server import MonitoringTransport
from symphony_doctor.sources.observation import ServerAnswers
from symphony_doctor.sources.pacing import Pacer

MAX_ACCOUNTS: Final = 8
MAX_READINGS: Final = 12
"""For each account. More than two are needed only if acknowledgements arrive between them."""

MAX_CONSUMERS: Final = 500
"""An account with more is not read again, because JSZ cannot select one of its streams."""

_Shortfalls: TypeAlias = dict[tuple[str, str], int]
"""The number of lacking messages by stream name and server id, for the replicas that lack any."""


class Counts(Struct, frozen=True):
    """One reading of a stream. ``removed`` is by server id. ``acknowledged`` is the least of any consumer."""

    removed: Mapping[str, int]
    acknowledged: int


async def with_shortfalls(
    answers: Mapping[str, ServerAnswers], transports: Mapping[str, MonitoringTransport], pacer: Pacer
) -> dict[str, ServerAnswers]:
    """Return the answers with ``StreamState.shortfall``. Both mappings are by server id."""
    reported = {server: each.jetstream.value for server, each in answers.items() if isinstance(each.jetstream, Seen)}
    responsive = {server: transports[server] for server in reported}
    streams_by_account = _streams_to_read(tuple(reported.values()))
    result = dict(answers)
    if not streams_by_account:
        return result
    async with pacer.round("shortfalls"):
        deadline = Deadline.after(timing.REPLICATION)
        for account, streams in streams_by_account.items():
            for (stream, server), count in (await _measure(responsive, account, streams, deadline)).items():
                result[server] = _with_shortfall(result[server], account, stream, count)
    return result


def _streams_to_read(servers: tuple[JetStream, ...]) -> dict[str, set[str]]:
    """Return the replicated streams with unacknowledged messages by account, first those whose replicas differ most."""
    consumers = [consumer for server in servers for consumer in server.consumers]
    consumers_per_account = Counter(consumer.account for consumer in consumers)
    awaited = {(each.account, each.stream) for each in consumers if each.waiting or each.unacknowledged}
    removed = by_key(
        ((state.account, state.config.name), state.last_sequence - state.messages)
        for server in servers
        for state in server.streams
        if (state.account, state.config.name) in awaited and retention.removes_acknowledged(state.config)
    )
    streams_by_account: dict[str, set[str]] = {}
    for (account, stream), counts in sorted(removed.items(), key=lambda item: min(item[1]) - max(item[1])):
        has_room = account in streams_by_account or len(streams_by_account) < MAX_ACCOUNTS
        if has_room and len(counts) > 1 and consumers_per_account[account] <= MAX_CONSUMERS:
            streams_by_account.setdefault(account, set()).add(stream)
    return streams_by_account


async def _measure(
    transports: Mapping[str, MonitoringTransport], account: str, streams: set[str], deadline: Deadline
) -> _Shortfalls:
    """Read the streams of an account until their shortfalls are exact. Otherwise return the most that is proven."""
    proven: _Shortfalls = {}
    earlier = await _read(transports, account, streams, deadline)
    for _ in range(MAX_READINGS - 1):
        later = await _read(transports, account, earlier.keys(), deadline)
        to_read_again = {}
        for stream, counts in later.items():
            at_least = shortfalls(earlier[stream], counts)
            at_most = shortfalls(counts, earlier[stream])
            for server, count in at_least.items():
                proven[stream, server] = max(count, proven.get((stream, server), 0))
            if at_least != at_most:
                to_read_again[stream] = counts
        if not to_read_again:
            break
        earlier = to_read_again
    return proven


def shortfalls(replicas: Counts, reference: Counts) -> dict[str, int]:
    """Return by server id how many more messages a replica has removed than the ``reference`` allows, if any.

    A message counts only if another replica still has it, because the pending count of a consumer can be wrong.
    """
    found = {}
    for server, removed in replicas.removed.items():
        removed_by_others = [count for other, count in reference.removed.items() if other != server]
        allowed = max(reference.acknowledged, min(removed_by_others, default=removed))
        if removed > allowed:
            found[server] = removed - allowed
    return found


async def _read(
    transports: Mapping[str, MonitoringTransport], account: str, streams: Iterable[str], deadline: Deadline
) -> dict[str, Counts]:
    """Ask all servers at once, and return the counts of those streams for which a server reports a consumer."""
    options: dict[str, bool | str] = {"account": account, "accounts": True, "streams": True, "consumer": True}
    responses = await asyncio.gather(
        *(
            transport.ask(server, "JSZ", jsz.JszConsumers, lambda page: page, deadline, is_recorded=False, **options)
            for server, transport in transports.items()
        )
    )
    pages = {server: each.value for server, each in zip(transports, responses, strict=True) if isinstance(each, Seen)}
    removed = by_key((stream, (server, count)) for server, page in pages.items() for stream, count in jsz.removed(page))
    consumers = (consumer for page in pages.values() for consumer in jsz.consumers(page))
    acknowledged = by_key((each.stream, _acknowledged(each, each.delivery)) for each in consumers if each.delivery)
    return {name: Counts(dict(removed[name]), min(acknowledged[name])) for name in streams if name in acknowledged}


def _acknowledged(consumer: Consumer, delivery: Delivery) -> int:
    """Return the number of sequences that a consumer no longer needs, or does not select."""
    # the server counts the waiting messages a moment after it has read the end of the stream
    return max(delivery.sequence, delivery.stream_end - consumer.waiting) - consumer.unacknowledged


def _with_shortfall(answers: ServerAnswers, account: str, stream: str, count: int) -> ServerAnswers:
    seen = answers.jetstream
    if not isinstance(seen, Seen):
        return answers
    states = tuple(
        replace(state, shortfall=count) if (state.account, state.config.name) == (account, stream) else state
        for state in seen.value.streams
    )
    return replace(answers, jetstream=replace(seen, value=replace(seen.value, streams=states)))
