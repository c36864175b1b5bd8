"""The state of a stream and its durable consumers, and the fingerprint that shows whether it has changed."""

from __future__ import annotations

import hashlib
from collections.abc import Iterable
from typing import Final

import msgspec
from msgspec import Struct

from symphony_doctor.changes.backup.restore.sources import positions
from symphony_doctor.changes.jetstream.client import JetStreamClient
from symphony_doctor.formats.backup_manifest import SavedConsumer
from symphony_doctor.formats.nats.api_responses import ConsumerInfo, ListPage, StreamInfo
from symphony_doctor.model import timing
from symphony_doctor.safety.ledger import is_durable

ELECTION_SECONDS: Final = timing.LOST_QUORUM + timing.REPLICATION
"""Seconds to wait for a leader."""

_FINGERPRINTED_STATE: Final = ("messages", "bytes", "first_seq", "last_seq", "first_ts", "last_ts")


class LiveStream(Struct, frozen=True):
    """STREAM.INFO, and CONSUMER.INFO of each durable consumer.

    ``unanswered`` names the consumers that did not respond and may be durable. ``positions`` has the origin's sequence
    that each source has reached.
    """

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
                name=consumer.name,
                config=consumer.config,
                acknowledged=consumer.ack_floor.stream_seq,
                delivered=consumer.delivered.stream_seq,
                created=consumer.created,
                pending=consumer.num_ack_pending,
                deliveries=consumer.delivered.consumer_seq,
            )
            for consumer in self.consumers
        )

    @property
    def fingerprint(self) -> str:
        """Return a digest of everything that a snapshot depends on; empty if a consumer has not responded.

        Messages never change and sequences only grow, so every deletion changes the counts. ``created`` distinguishes a
        stream from an earlier one of the same name.
        """
        state = [getattr(self.info.state, key) for key in _FINGERPRINTED_STATE]
        parts = self.info.created, self.info.config, state, self.saved_consumers, *self.positions
        content = msgspec.json.encode(parts, order="sorted")
        return "" if self.unanswered else hashlib.sha256(content).hexdigest()


async def read_stream(client: JetStreamClient, name: str, seconds: float = ELECTION_SECONDS) -> LiveStream:
    """Query the state of a stream, its online consumers, and the position that each of its sources has reached.

    Consumers that do not respond are named in ``unanswered``, unless they are known to be ephemeral. ``seconds`` is
    how long to wait for the stream's leader. Raises ``RequestFailed``, with the code ``NO_STREAM`` if the stream
    does not exist.
    """
    info = await client.stream(name, seconds)
    source_positions = await positions(client, info)
    if not info.state.consumer_count:
        return LiveStream(info, positions=source_positions)
    listed_consumers, unanswered = await client.pages(
        f"$JS.API.CONSUMER.LIST.{name}", ListPage[ConsumerInfo], ELECTION_SECONDS
    )
    online = _online_consumers(listed_consumers)
    return LiveStream(
        info,
        consumers=tuple(consumer for consumer in online if is_durable(consumer.config)),
        unanswered=_without_ephemeral(unanswered, listed_consumers),
        positions=source_positions,
        ephemeral=tuple(consumer for consumer in online if not is_durable(consumer.config)),
    )


def _online_consumers(listed: Iterable[ConsumerInfo]) -> list[ConsumerInfo]:
    """Return the consumers that are online, each once and sorted by name. A server lists offline ones with no name."""
    online_by_name = {consumer.name: consumer for consumer in listed if consumer.name}
    return sorted(online_by_name.values(), key=lambda consumer: consumer.name)


def _without_ephemeral(names: Iterable[str], listed: Iterable[ConsumerInfo]) -> tuple[str, ...]:
    """Return the ``names`` of consumers, except those that a server has ``listed`` with an ephemeral configuration."""
    # the entry of an offline consumer has its name only in the configuration
    ephemeral_names = {consumer.config.get("name") for consumer in listed if not is_durable(consumer.config)}
    return tuple(name for name in names if name not in ephemeral_names)
