"""Finds the replicas of busy interest streams and work queues that lack a few unacknowledged messages.

A server that starts without a store drops the messages of an interest stream until it has the consumers (stream.go,
noInterest). In two samples that are seconds apart, the acknowledgements in between hide a small loss. So the servers
are read several times without a pause. Removals and acknowledgements only grow: a replica lacks messages if it has
removed more in one reading than a consumer has acknowledged in the next.
"""

from __future__ import annotations

import asyncio
from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping
from itertools import chain
from typing import Final, TypeAlias

from msgspec import Struct
from msgspec.structs import replace

from symphony_doctor.model import retention, timing
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.jetstream import Consumer, Delivery, JetStream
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


class RemovalCounts(Struct, frozen=True):
    """One reading of a stream. ``removed`` is by server id. ``acknowledged`` is the least of any consumer."""

    removed: Mapping[str, int]
    acknowledged: int


async def with_shortfalls(
    answers: Mapping[str, ServerAnswers], transports: Mapping[str, MonitoringTransport], pacer: Pacer
) -> dict[str, ServerAnswers]:
    """Return the answers, with ``StreamState.shortfall`` set for each replica that lacks unacknowledged messages.

    Both mappings are by server id. The servers are asked again only if a replicated interest stream or work queue has
    such messages.
    """
    jetstream_by_server = {
        server_id: server.jetstream.value for server_id, server in answers.items() if isinstance(server.jetstream, Seen)
    }
    responsive_transports = {server_id: transports[server_id] for server_id in jetstream_by_server}
    streams_by_account = _streams_to_read(tuple(jetstream_by_server.values()))
    result = dict(answers)
    if not streams_by_account:
        return result
    async with pacer.round("shortfalls"):
        deadline = Deadline.after(timing.REPLICATION)
        for account, streams in streams_by_account.items():
            lacking_messages = await _measure(responsive_transports, account, streams, deadline)
            for (stream, server_id), count in lacking_messages.items():
                result[server_id] = _with_shortfall(result[server_id], account, stream, count)
    return result


def _streams_to_read(servers: tuple[JetStream, ...]) -> dict[str, set[str]]:
    """Return the replicated interest streams and work queues that have unacknowledged messages, by account.

    Only a few accounts can be read, so those come first whose replicas differ most in the number of removed messages.
    JSZ cannot select a single stream and returns all consumers of an account, so one with too many is omitted.
    """
    consumers = list(chain.from_iterable(server.consumers for server in servers))
    consumers_per_account = Counter(consumer.account for consumer in consumers)
    spreads = _spreads_of_removed_messages(servers, _streams_with_backlog(consumers))
    streams_by_account: dict[str, set[str]] = {}
    for account, stream in sorted(spreads, key=lambda key: -spreads[key]):
        has_room = account in streams_by_account or len(streams_by_account) < MAX_ACCOUNTS
        if has_room and consumers_per_account[account] <= MAX_CONSUMERS:
            streams_by_account.setdefault(account, set()).add(stream)
    return streams_by_account


def _streams_with_backlog(consumers: Iterable[Consumer]) -> set[tuple[str, str]]:
    """Return the account and name of each stream with messages that a consumer has not received or acknowledged."""
    return {
        (consumer.account, consumer.stream) for consumer in consumers if consumer.waiting or consumer.unacknowledged
    }


def _spreads_of_removed_messages(
    servers: tuple[JetStream, ...], streams: set[tuple[str, str]]
) -> dict[tuple[str, str], int]:
    """Return by how many removed messages the replicas of each replicated interest stream or work queue differ.

    Only the ``streams``, given by account and name, are considered. If three replicas have removed 10, 10 and 14
    messages, the spread is 4: the third may have lost messages that no consumer has acknowledged.
    """
    removed_counts: dict[tuple[str, str], list[int]] = defaultdict(list)
    for server in servers:
        for replica in server.streams:
            key = (replica.account, replica.config.name)
            if key in streams and retention.removes_acknowledged(replica.config):
                removed_counts[key].append(replica.last_sequence - replica.messages)
    return {key: max(counts) - min(counts) for key, counts in removed_counts.items() if len(counts) > 1}


async def _measure(
    transports: Mapping[str, MonitoringTransport], account: str, streams: set[str], deadline: Deadline
) -> _Shortfalls:
    """Return how many messages the replicas of some streams of an account are proven to lack.

    Two successive readings give a lower and an upper bound, which differ if acknowledgements arrive between them. A
    stream is read again until the bounds agree, up to ``MAX_READINGS`` times. The result has the highest lower bound.

    A replica lacks messages if it has removed more than the consumers have acknowledged. The result is keyed by stream
    and server id.
    """
    proven: _Shortfalls = {}
    earlier = await _read_counts(transports, account, streams, deadline)
    for _ in range(MAX_READINGS - 1):
        later = await _read_counts(transports, account, earlier.keys(), deadline)
        to_read_again = {}
        for stream, counts in later.items():
            # both counts only grow, so the order of the two readings decides whether the result is too low or too high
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


def shortfalls(replicas: RemovalCounts, reference: RemovalCounts) -> dict[str, int]:
    """Return by server id how many more messages a replica has removed than the ``reference`` allows, if any.

    A message counts only if another replica still has it, because the pending count of a consumer can be wrong.
    """
    lacking_by_server = {}
    for server, removed in replicas.removed.items():
        removed_by_others = [count for other, count in reference.removed.items() if other != server]
        allowed = max(reference.acknowledged, min(removed_by_others, default=removed))
        if removed > allowed:
            lacking_by_server[server] = removed - allowed
    return lacking_by_server


async def _read_counts(
    transports: Mapping[str, MonitoringTransport], account: str, streams: Iterable[str], deadline: Deadline
) -> dict[str, RemovalCounts]:
    """Ask all servers at once for an account's JSZ, and return the counts of ``streams`` by name.

    A server that does not respond is ignored. A stream is omitted if no server reports a consumer of it.

    The counts of a stream are the messages that each server has removed, by server id, and the fewest messages that any
    of its consumers has acknowledged. ``transports`` are the connections, by server id.
    """
    options: dict[str, bool | str] = {"account": account, "accounts": True, "streams": True, "consumer": True}
    requests = [
        transport.ask(server_id, "JSZ", jsz.JszConsumers, lambda page: page, deadline, is_recorded=False, **options)
        for server_id, transport in transports.items()
    ]
    responses = await asyncio.gather(*requests)
    removed: dict[str, dict[str, int]] = defaultdict(dict)
    acknowledged: dict[str, list[int]] = defaultdict(list)
    for server_id, response in zip(transports, responses, strict=True):
        if not isinstance(response, Seen):
            continue
        for stream, count in jsz.removed(response.value):
            removed[stream][server_id] = count
        for consumer in jsz.consumers(response.value):
            if consumer.delivery:
                acknowledged[consumer.stream].append(_acknowledged(consumer, consumer.delivery))
    return {name: RemovalCounts(removed[name], min(acknowledged[name])) for name in streams if name in acknowledged}


def _acknowledged(consumer: Consumer, delivery: Delivery) -> int:
    """Return the number of sequences that a consumer no longer needs, or does not select."""
    # the server counts the waiting messages a moment after it has read the end of the stream
    return max(delivery.sequence, delivery.stream_end - consumer.waiting) - consumer.unacknowledged


def _with_shortfall(answers: ServerAnswers, account: str, stream: str, count: int) -> ServerAnswers:
    """Return a server's answers with the number of messages that its replica of a stream lacks."""
    jetstream = answers.jetstream
    if not isinstance(jetstream, Seen):
        return answers
    states = tuple(
        replace(state, shortfall=count) if (state.account, state.config.name) == (account, stream) else state
        for state in jetstream.value.streams
    )
    return replace(answers, jetstream=replace(jetstream, value=replace(jetstream.value, streams=states)))
