"""Functions that checks of consumers share."""

from __future__ import annotations

from msgspec import Struct
from symphony_doctor.api import (
    AnyStep,
    Cluster,
    Consumer,
    Delivery,
    EvidenceState,
    Gap,
    Iterator,
    Missing,
    Seen,
    Stream,
    StreamState,
    Subject,
)
from symphony_doctor.internal_api import reported_at, require, retention

from ..remedies.commands import show
from .samples import earlier_sample

_ACTIVE_SECONDS = 5.0
"""Seconds since its last delivery within which a consumer counts as active."""


class ConsumerReading(Struct, frozen=True):
    """A consumer with the node that leads it, and its stream with the state that the stream's leader reports."""

    node: str
    consumer: Consumer
    delivery: Delivery
    stream: Stream
    state: StreamState


def consumer_gaps(cluster: Cluster) -> Iterator[Gap]:
    """Yield a gap for each server whose list of consumers is unknown or incomplete."""
    servers = yield from require(cluster, lambda node: node.jetstream)
    yield from (
        Gap(node, seen.value.consumers_lacking)
        for node, seen in sorted(servers.items())
        if seen.value.consumers_lacking is not None
    )


def led_consumers(cluster: Cluster) -> Iterator[tuple[str, Consumer]]:
    """Yield each consumer that has a leader, with that node. Without a leader, all servers of its group report it."""
    return ((node, consumer) for node, consumer in reported_consumers(cluster) if consumer.leader or cluster.size == 1)


def reported_consumers(cluster: Cluster) -> Iterator[tuple[str, Consumer]]:
    """Yield each consumer with the node that reports it. That is its leader, if it has one."""
    for node in cluster.nodes:
        if isinstance(node.jetstream, Seen):
            for consumer in node.jetstream.value.consumers:
                yield node.name, consumer


def is_active(cluster: Cluster, consumer: Consumer) -> bool:
    """Tell whether a consumer is delivering messages, so that a second sample can show its progress."""
    return reported_at(cluster, consumer.leader) - consumer.active_at <= _ACTIVE_SECONDS


def consumer_key(consumer: Consumer) -> tuple[str, str, str]:
    """Return the account, the stream and the name of a consumer."""
    return consumer.account, consumer.stream, consumer.name


def consumer_subject(consumer: Consumer) -> Subject:
    """Return what a finding on a consumer is about."""
    return Subject("consumer", f"{consumer.stream} > {consumer.name}", consumer.account)


def consumer_info(consumer: Consumer) -> AnyStep:
    """Return the command that shows a consumer."""
    if consumer.stream.startswith(("-", "@")):
        return show("consumer", "report", name=consumer.stream)
    return show("consumer", "info", consumer.stream, name=consumer.name)


def delivery_gaps(cluster: Cluster) -> Iterator[Gap]:
    """Yield a gap for each server whose consumers are not all known with their filters and positions."""
    yield from consumer_gaps(cluster)
    for node in sorted({node for node, consumer in reported_consumers(cluster) if consumer.delivery is None}):
        yield Gap(node, Missing(EvidenceState.NOT_ASKED, "the bundle has no filters and positions of consumers"))


def deliveries(cluster: Cluster) -> Iterator[ConsumerReading]:
    """Yield each consumer of which the position and the stream are known."""
    for node, consumer in led_consumers(cluster):
        stream = cluster.stream(consumer.account, consumer.stream)
        if consumer.delivery is None or stream is None:
            continue
        state = retention.led_state(stream)
        if state is not None:
            yield ConsumerReading(node, consumer, consumer.delivery, stream, state)


def earlier_deliveries(cluster: Cluster) -> dict[tuple[str, str, str], Delivery]:
    """Return the position of each consumer in the earlier sample."""
    consumers = led_consumers(earlier_sample(cluster))
    return {consumer_key(consumer): consumer.delivery for _, consumer in consumers if consumer.delivery is not None}


def progress(now: Delivery | None, before: Delivery | None) -> tuple[int, int]:
    """Return a consumer's deliveries and the stream sequences that it passed, since an earlier position or its start.

    Both are equal if it delivers each message once. Both are 0 if they are unknown, or if it was reset meanwhile.
    """
    before = before or Delivery(0, count=0)
    if now is None or now.count is None or before.count is None:
        return 0, 0
    delivered = now.count - before.count
    passed = now.sequence - before.sequence
    return (delivered, passed) if min(delivered, passed) >= 0 else (0, 0)
