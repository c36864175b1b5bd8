"""The rule that a restore delivers no message twice.

A loaded stream can still be discarded, so its consumers are *held*: paused from their creation until the stream is
verified. A consumer can deliver regardless if its server has no pause, or if a client has created it. Its stream is
then never loaded again without a confirmation.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any, Final

from symphony_doctor.changes.jetstream.client import JetStreamClient
from symphony_doctor.changes.jetstream.closing import restoring
from symphony_doctor.changes.jetstream.concurrency import for_each
from symphony_doctor.changes.jetstream.errors import RequestFailed
from symphony_doctor.common.polling import poll
from symphony_doctor.formats.backup_manifest import SavedConsumer, SavedStream
from symphony_doctor.formats.nats.api_responses import ConsumerInfo, StreamInfo
from symphony_doctor.safety.ledger import ConsumerCopy, is_durable

HOLD: Final = {"pause_until": "2200-01-01T00:00:00Z"}
"""The setting of a held consumer. The time distinguishes it from a client's pause. A client's update keeps it."""

_RELEASE_SECONDS: Final = 30.0
_POLL_SECONDS: Final = 0.05


def is_held(config: Mapping[str, Any]) -> bool:
    """Tell whether a restore has paused the consumer with this configuration."""
    return HOLD.items() <= config.items()


def has_delivered(saved: SavedStream, consumers: Iterable[ConsumerCopy]) -> bool:
    """Tell whether one of the ``consumers`` of a loaded stream is beyond its saved position."""
    saved_by_name = {consumer.name: consumer for consumer in saved.consumers}
    is_queue = saved.config.get("retention", "limits") != "limits"
    for consumer in consumers:
        # a watcher keeps its position in the client
        if is_held(consumer.config) or not (is_queue or consumer.name in saved_by_name or is_durable(consumer.config)):
            continue
        start = saved_by_name.get(consumer.name) or SavedConsumer(consumer.name, {}, acknowledged=0, delivered=0)
        has_moved = consumer.delivered.stream > start.delivered or consumer.acknowledged.stream > start.acknowledged
        has_redelivered = consumer.delivered.consumer > start.deliveries
        if consumer.delivered.consumer and (has_moved or has_redelivered):
            return True
    return False


def can_continue(saved: SavedStream, backup: str, config: Mapping[str, Any], last_seq: int) -> bool:
    """Tell whether an unfinished restore of the ``backup`` with this ID has loaded a stream up to its end."""
    return restoring(config) == backup and (saved.archive is None or last_seq >= saved.last_seq)


async def is_in_use(client: JetStreamClient, saved: SavedStream, info: StreamInfo) -> bool:
    """Tell whether the stream of an unfinished restore has delivered messages. Raises ``RequestFailed``."""
    if not restoring(info.config):
        return False
    return has_delivered(saved, (consumer.as_copy("") for consumer in await client.consumers(saved.name)))


async def release(client: JetStreamClient, saved: SavedStream) -> None:
    """Give the held consumers of a stream their saved ``pause_until``. Raises ``RequestFailed``."""
    saved_pauses = {consumer.name: consumer.config.get("pause_until") for consumer in saved.consumers}

    async def resume(consumer: ConsumerInfo) -> None:
        await client.pause_consumer(saved.name, consumer.name, saved_pauses.get(consumer.name))

    # a cluster confirms the request before it has applied it
    async for _ in poll(_RELEASE_SECONDS, _POLL_SECONDS):
        held = [consumer for consumer in await client.consumers(saved.name) if is_held(consumer.config)]
        if not held:
            return
        await for_each(resume, held)
    raise RequestFailed("its consumers are still paused")
