"""The comparison of a loaded stream with its backup. Only the archive can excuse a missing message."""

from __future__ import annotations

import asyncio
import json
from collections import Counter
from contextlib import suppress
from datetime import UTC, datetime
from typing import Final, NamedTuple

from symphony_doctor.changes.jetstream.errors import RequestFailed
from symphony_doctor.formats.backup_manifest import SavedStream
from symphony_doctor.formats.nats.api_responses import StreamContents, StreamInfo
from symphony_doctor.formats.nats.permissions import Subjects
from symphony_doctor.formats.nats.stream_archive import Archive, ArchiveEntry
from symphony_doctor.sources.backups import Backup

_RECORD_OVERHEAD_BYTES: Final = 34
_SMALL_STREAM_BYTES: Final = 4 * 1024 * 1024
"""Up to this size, an archive is read just to count its expired messages."""


class _ConsumerProgress(NamedTuple):
    """The subjects that a consumer reads, and the last stream sequence that was delivered to it."""

    subjects: Subjects
    delivered: int


def has_expired(saved: SavedStream, backup: Backup, now: datetime) -> bool:
    """Tell whether any message of a saved stream has expired by ``now``; false if the backup's files cannot be read.

    A small stream that allows a TTL for each message is read completely. For any other stream, only the time of the
    first message is compared with ``max_age``.
    """
    with suppress(OSError, ValueError, KeyError, TypeError):
        checks_ttls = saved.config.get("allow_msg_ttl") and saved.bytes <= _SMALL_STREAM_BYTES
        if saved.archive and checks_ttls:
            with backup.open(saved.archive) as file:
                messages = Archive(file, saved.first_seq).messages()
                return any(message.is_expired(saved.config, now) for message in messages)
        max_age_nanoseconds = saved.config.get("max_age")
        if saved.meta and saved.messages and max_age_nanoseconds:
            state = json.loads(backup.read(saved.meta))["state"]
            oldest_age = now - datetime.fromisoformat(state["first_ts"])
            return bool(oldest_age.total_seconds() * 1e9 >= max_age_nanoseconds)
    return False


async def require_messages(saved: SavedStream, backup: Backup, loaded: StreamInfo) -> tuple[int, list[str]]:
    """Raise ``RequestFailed`` unless a stream that a server has just ``loaded`` from a backup has the saved messages.

    Messages that have expired or were consumed may be absent. Surplus ones are an error only if the saved count is
    exact. A stream without an archive is not checked, nor is a mirror that has already copied newer messages. The
    loaded stream can have another name than the saved one.

    Return the number of messages that will stay in the stream, and a list with a note for the operator if some have
    expired.
    """
    state = loaded.state
    now = datetime.fromisoformat(loaded.ts) if loaded.ts else datetime.now(UTC)
    is_mirror_ahead = _is_mirror_ahead(saved, state)
    if saved.archive is None or is_mirror_ahead:
        return state.messages, []

    required = saved.messages
    expired = 0
    # Reading the archive is slow, so do it only to explain missing messages, or to count the expired ones of a small
    # stream. The server's count can still include these: it may remove them just after it has confirmed the restore.
    has_expired_messages = has_expired(saved, backup, now)
    should_count_expired = has_expired_messages and saved.bytes <= _SMALL_STREAM_BYTES
    if state.messages < required or should_count_expired:
        with suppress(OSError, ValueError), backup.open(saved.archive) as file:
            archive = Archive(file, saved.first_seq)
            required, expired = await asyncio.to_thread(_count_required_and_expired, saved, archive, state, now)

    _require_count(saved, state, required)
    if expired:
        return required, [f"{expired} of the saved messages had expired"]
    if has_expired_messages:
        return state.messages, ["some of the saved messages had expired"]
    return state.messages, []


def _is_mirror_ahead(saved: SavedStream, loaded: StreamContents) -> bool:
    """Tell whether a loaded stream is a mirror that has already copied messages newer than the saved ones."""
    return bool(saved.config.get("mirror")) and loaded.last_seq > saved.last_seq


def _require_count(saved: SavedStream, state: StreamContents, required: int) -> None:
    """Raise ``RequestFailed`` unless a loaded stream reaches the saved end and has the ``required`` number of messages.

    More messages than were saved are an error too, but only if the saved count is exact and still applies.
    """
    has_limits_retention = saved.config.get("retention") == "limits"
    is_count_exact = saved.has_exact_counts and state.last_seq == saved.last_seq and has_limits_retention
    has_too_few = state.last_seq < saved.last_seq or state.messages < required
    has_too_many = is_count_exact and state.messages > saved.messages
    if has_too_few or has_too_many:
        raise RequestFailed(
            f"the server has loaded {state.messages:,} messages up to sequence {state.last_seq:,}; "
            f"expected {required:,} up to {saved.last_seq:,}"
        )


def _count_required_and_expired(
    saved: SavedStream, archive: Archive, loaded: StreamContents, now: datetime
) -> tuple[int, int]:
    """Read an archive, and return how many of its messages the ``loaded`` stream must have, and how many have expired.

    A server drops expired and consumed messages when it loads a stream, so these are not required. If clients wrote
    during the backup, the saved counts are not exact. The archive can then also have messages that ``max_bytes``, a
    rollup or ``max_msgs_per_subject`` removes, so only the surviving ones are counted.
    """
    # NATS 2.15 applies a TTL even if the stream allows none
    config = {**saved.config, "allow_msg_ttl": True}
    retention = config.get("retention", "")
    removes_consumed = retention in {"workqueue", "interest"}
    consumers = _consumer_progress(saved, archive) if removes_consumed else []
    # without a TTL for each message, the oldest expire first: no expired message follows one that is still valid
    expires_in_order = not saved.config.get("allow_msg_ttl")
    expired = 0
    consumed = 0
    # how many messages of each subject survive the loading; only used if the saved counts are not exact
    survivors_by_subject = Counter[bytes]()
    for message in archive.messages():
        if message.is_expired(config, now):
            expired += 1
        elif expires_in_order and saved.messages - expired <= loaded.messages:
            # the expired messages explain the shortfall, so the rest need not be read
            return max(0, saved.messages - expired), expired
        elif removes_consumed and _is_consumed(message, consumers, retention):
            consumed += 1
        elif message.sequence < loaded.first_seq and _would_overflow(loaded, message, config.get("max_bytes", 0)):
            # messages that arrived during the backup displace this one and all before it
            survivors_by_subject.clear()
        else:
            # a rollup removes the earlier messages of the whole stream ("all"), or else those of its subject
            rollup = message.header(b"Nats-Rollup").lower()
            if rollup == b"all":
                survivors_by_subject.clear()
            survivors_by_subject[message.name] = 1 if rollup else survivors_by_subject[message.name] + 1

    return _required_count(saved, expired + consumed, survivors_by_subject), expired


def _required_count(saved: SavedStream, dropped: int, survivors_by_subject: Counter[bytes]) -> int:
    """Return how many messages a restored stream must have, which is never more than the saved count.

    If the saved count is exact, subtract the expired and consumed messages, which the server has ``dropped``.
    Otherwise rely on ``survivors_by_subject``, the messages in the archive that survive the loading.
    """
    required = (
        saved.messages - dropped if saved.has_exact_counts else _count_within_history(saved, survivors_by_subject)
    )
    return max(0, min(required, saved.messages))


def _count_within_history(saved: SavedStream, count_by_subject: Counter[bytes]) -> int:
    """Return how many of the counted messages a stream keeps, given its ``max_msgs_per_subject``."""
    max_per_subject = saved.config.get("max_msgs_per_subject", 0)
    if max_per_subject <= 0:
        max_per_subject = saved.messages
    return sum(min(max_per_subject, count) for count in count_by_subject.values())


def _consumer_progress(saved: SavedStream, archive: Archive) -> list[_ConsumerProgress]:
    """Return the progress of each saved consumer, from the manifest or the archive, whichever is further."""
    progress = []
    for consumer in saved.consumers:
        delivered = max(consumer.delivered, archive.delivered(consumer.name))
        filters = consumer.config.get("filter_subjects")
        if not filters:
            filters = (consumer.config.get("filter_subject") or ">",)
        progress.append(_ConsumerProgress(Subjects(filters), delivered))
    return progress


def _is_consumed(message: ArchiveEntry, consumers: list[_ConsumerProgress], retention: str) -> bool:
    """Tell whether a message was delivered: in a work queue to any consumer of its subject, otherwise to all."""
    subject = message.name.decode(errors="replace")
    deliveries = (message.sequence <= delivered for subjects, delivered in consumers if subjects.permits(subject))
    return any(deliveries) if retention == "workqueue" else all(deliveries)


def _would_overflow(state: StreamContents, message: ArchiveEntry, max_bytes: int) -> bool:
    """Tell whether a stream would exceed its ``max_bytes`` if it had this message too."""
    size = _RECORD_OVERHEAD_BYTES + len(message.name) + len(message.headers) + len(message.data)
    return 0 < max_bytes < state.bytes + size
