"""Whether a live stream already has the data of its copy in a restore point, so that it need not be replaced."""

from __future__ import annotations

from itertools import islice
from typing import Final

from symphony_doctor.changes.backup.live_messages import next_message
from symphony_doctor.changes.jetstream.client import JetStreamClient
from symphony_doctor.changes.jetstream.concurrency import for_each
from symphony_doctor.changes.jetstream.server_reports import StreamRecord
from symphony_doctor.formats.backup_manifest import SavedStream
from symphony_doctor.formats.nats.stream_archive import Archive, ArchiveEntry
from symphony_doctor.sources.backups import Backup

_MESSAGES_AT_ONCE: Final = 64


def has_reached(live: StreamRecord, saved: SavedStream) -> bool:
    """Tell whether all replicas of a live stream have the last saved sequence, and its consumers their positions."""
    if live.leader not in live.copies or min(live.copies.values()) < saved.last_seq:
        return False
    acknowledged = {consumer.name: consumer.acknowledged for consumer in live.consumers}
    return all(acknowledged.get(consumer.name, -1) >= consumer.acknowledged for consumer in saved.consumers)


async def has_messages(client: JetStreamClient, backup: Backup, saved: SavedStream) -> bool:
    """Tell whether the live stream has every saved message, unchanged. Raises ``RequestFailed`` and ``S2Error``."""
    if saved.archive is None:
        return False

    async def is_present(message: ArchiveEntry) -> bool:
        return await next_message(client, saved.name, message.sequence) == message

    with backup.open(saved.archive) as file:
        messages = Archive(file, saved.first_seq).messages()
        while batch := list(islice(messages, _MESSAGES_AT_ONCE)):
            if not all(await for_each(is_present, batch)):
                return False
    return True
