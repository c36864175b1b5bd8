"""Remedies that deliver messages which a consumer has passed."""

from __future__ import annotations

from msgspec.structs import replace
from symphony_doctor.api import Cluster, Iterator, Nats, Remedy, Risk, Seen
from symphony_doctor.internal_api import retention

from ..common.consumers import ConsumerReading, consumer_info
from ..common.wording import login
from .commands import nats, option
from .recreating import recreate_consumer
from .requests import with_request

_RESET_API_LEVEL = 4
"""The lowest API level at which a server can reset a consumer (2.14)."""


def deliver_again(cluster: Cluster, reader: ConsumerReading, *preconditions: str) -> Iterator[Remedy]:
    """Yield alternative remedies that deliver the messages of a consumer again, from the first one of its stream.

    Each is offered if it can work, in this order: reset the consumer, recreate it, add a second one. ``reader`` has the
    consumer with its stream. Each remedy gets the ``preconditions``.
    """
    consumer = reader.consumer
    retention_policy = retention.setting(reader.stream.config, "retention")
    all_preconditions = (*preconditions, login(cluster, consumer.account))
    # a work queue does not keep acknowledged messages
    repeated_kind = "unfinished" if retention_policy == "workqueue" else "acknowledged"
    costs = (f"The client also gets the {repeated_kind} messages again",)
    if consumer.stream.startswith(("-", "@")):
        # the nats CLI would take this name for an option or a file
        yield Remedy(
            f"Create consumer {consumer.name} again by hand",
            (consumer_info(consumer),),
            preconditions=all_preconditions,
            costs=costs,
        )
        return

    delivers_all = reader.delivery.policy == "all"
    if delivers_all and _can_reset(cluster):
        reset = Remedy(
            f"Reset consumer {consumer.name} to the first message of the stream",
            (_reset_command(reader),),
            Risk.DESTRUCTIVE,
            preconditions=all_preconditions,
            costs=costs,
        )
        yield with_request(reset, "reset-consumer", consumer)
    # a stream with interest retention removes its messages together with their consumer
    if delivers_all and retention_policy != "interest":
        recreate = Remedy(
            f"Delete consumer {consumer.name} and create it again with the same configuration",
            recreate_consumer(cluster, consumer),
            Risk.DESTRUCTIVE,
            preconditions=all_preconditions,
            follow_ups=("Restart its client if that does not reconnect",),
            costs=costs,
        )
        yield with_request(recreate, "recreate-consumer", consumer)
    # a work queue allows no second consumer for the same subjects
    if retention_policy != "workqueue":
        yield Remedy(
            "Create a second consumer that starts at the first message",
            (_second_consumer_command(reader),),
            preconditions=all_preconditions,
            follow_ups=("Process the missed messages from it, and delete it",),
        )


def _reset_command(reader: ConsumerReading) -> Nats:
    """Return the command that resets a consumer to the first message of its stream."""
    consumer = reader.consumer
    options = ("--sequence", str(max(1, reader.state.first_sequence)), "-f")
    command = nats("consumer", "reset", consumer.stream, name=consumer.name, options=options)
    return replace(command, version="0.4.0")


def _second_consumer_command(reader: ConsumerReading) -> Nats:
    """Return the command that adds a pull consumer with the same filters, which starts at the first message."""
    consumer = reader.consumer
    options = ["--pull", "--deliver", "all", "--ack", "explicit", "--defaults"]
    for subject in reader.delivery.filters:
        options += option("--filter", subject)
    return nats("consumer", "add", consumer.stream, name=f"{consumer.name}-again", options=tuple(options))


def _can_reset(cluster: Cluster) -> bool:
    """Tell whether all servers can reset a consumer. A replica on an older server does not know the operation."""
    return all(
        isinstance(node.jetstream, Seen) and node.jetstream.value.api_level >= _RESET_API_LEVEL
        for node in cluster.nodes
    )
