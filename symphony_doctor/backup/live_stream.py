"""The state of a stream and its durable consumers, and the fingerprint that shows whether it has changed."""

from __future__ import annotations

import hashlib
from typing import Final

import msgspec
from msgspec import Struct

from symphony_doctor.backup.restore.sources import positions
from symphony_doctor.formats.backup_manifest import SavedConsumer
from symphony_doctor.jetstream.client import JetStream
from symphony_doctor.jetstream.responses import ConsumerInfo, Page, StreamInfo
from symphony_doctor.model import timing
from symphony_doctor.safety.ledger import is_durable

ELECTION: Final = timing.LOST_QUORUM + timing.REPLICATION
"""Seconds to wait for a leader."""

_STATE: Final = ("messages", "bytes", "first_seq", "last_seq", "first_ts", "last_ts")


class LiveStream(Struct, frozen=True):
    """STREAM.INFO, and CONSUMER.INFO of each durable consumer. The ``unanswered`` ones may be durable."""

    info: StreamInfo
    consumers: tuple[ConsumerInfo, ...] = ()
    unanswered: tuple[str, ...] = ()
    positions: tuple[int, ...] = ()
    ephemeral: tuple[ConsumerInfo, ...] = ()

    @property
    def saved_consumers(self) -> tuple[SavedConsumer, ...]:
        """Return the consumers as the manifest has them."""
        return tuple(
            SavedConsumer(
                name=each.name,
                config=each.config,
                acknowledged=each.ack_floor.stream_seq,
                delivered=each.delivered.stream_seq,
                created=each.created,
                pending=each.num_ack_pending,
                deliveries=each.delivered.consumer_seq,
            )
            for each in self.consumers
        )

    @property
    def fingerprint(self) -> str:
        """Return a digest of everything that a snapshot depends on; empty if a part is unknown.

        Messages never change and sequences only grow, so every deletion changes the counts. ``created`` distinguishes a
        stream from an earlier one of the same name.
        """
        state = [getattr(self.info.state, key) for key in _STATE]
        parts = self.info.created, self.info.config, state, self.saved_consumers, *self.positions
        content = msgspec.json.encode(parts, order="sorted")
        return "" if self.unanswered else hashlib.sha256(content).hexdigest()


async def read_stream(client: JetStream, name: str, seconds: float = ELECTION) -> LiveStream:
    """Query a stream and its consumers. Raises ``RequestFailed``, with the code ``NO_STREAM`` if it does not exist."""
    info = await client.stream(name, seconds)
    reached = await positions(client, info)
    if not info.state.consumer_count:
        return LiveStream(info, positions=reached)
    found, unanswered = await client.pages(f"$JS.API.CONSUMER.LIST.{name}", Page[ConsumerInfo], ELECTION)
    # an offline consumer can be listed too, with its configuration and without a name
    watchers = {each.config.get("name") for each in found if not is_durable(each.config)}
    named = [each for _, each in sorted({each.name: each for each in found if each.name}.items())]
    durable, others = (tuple(each for each in named if is_durable(each.config) is kind) for kind in (True, False))
    return LiveStream(info, durable, tuple(each for each in unanswered if each not in watchers), reached, others)
