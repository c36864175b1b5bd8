"""Remedies that deliver messages which a consumer has passed."""

from __future__ import annotations

from msgspec.structs import replace
from symphony_doctor.api import Cluster, Iterator, Remedy, Risk, Seen
from symphony_doctor.internal_api import retention

from ..common.consumers import Reader, consumer_info
from ..common.wording import login
from .commands import nats, option
from .recreating import recreate_consumer
from .requests import with_request

_RESETS = 4
"""The API level from which on a server can reset a consumer (2.14)."""


def deliver_again(cluster: Cluster, reader: Reader, first: str = "") -> Iterator[Remedy]:
    """Yield alternative ways to deliver a stream from its first message. ``first`` is a sentence to put before each."""
    consumer = reader.consumer
    policy = retention.setting(reader.stream.config, "retention")
    user = login(cluster, consumer.account)
    # a work queue does not keep acknowledged messages
    repeats = f" The client also gets the {'unfinished' if policy == 'workqueue' else 'acknowledged'} messages again."
    if consumer.stream.startswith(("-", "@")):
        yield Remedy(
            f"{first}Create consumer {consumer.name} again by hand.{repeats} {user}", (consumer_info(consumer),)
        )
        return
    if reader.delivery.policy == "all" and _can_reset(cluster):
        options = ("--sequence", str(max(1, reader.state.first_sequence)), "-f")
        by_hand = Remedy(
            f"{first}Reset consumer {consumer.name} to the first message of the stream.{repeats} {user}",
            (
                replace(
                    nats("consumer", "reset", consumer.stream, name=consumer.name, options=options), version="0.4.0"
                ),
            ),
            Risk.DESTRUCTIVE,
        )
        yield with_request(by_hand, "reset-consumer", consumer)
    # a stream with interest retention removes its messages together with their consumer
    if reader.delivery.policy == "all" and policy != "interest":
        by_hand = Remedy(
            f"{first}Delete consumer {consumer.name} and create it again with the same configuration. Restart its "
            f"client if that does not reconnect.{repeats} {user}",
            recreate_consumer(cluster, consumer),
            Risk.DESTRUCTIVE,
        )
        yield with_request(by_hand, "recreate-consumer", consumer)
    if policy != "workqueue":
        filters = (word for each in reader.delivery.filters for word in option("--filter", each))
        second = ("--pull", "--deliver", "all", "--ack", "explicit", "--defaults", *filters)
        yield Remedy(
            f"{first}Create a second consumer that starts at the first message, and process the missed messages "
            f"from it. Delete it afterwards. {user}",
            (nats("consumer", "add", consumer.stream, name=f"{consumer.name}-again", options=second),),
        )


def _can_reset(cluster: Cluster) -> bool:
    """Tell whether all servers can: a replica of an older one does not know the operation."""
    return all(isinstance(each.jetstream, Seen) and each.jetstream.value.api_level >= _RESETS for each in cluster.nodes)
