"""The messages that clients would miss or get twice after a restore. The operator confirms that with the typed name."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import suppress
from functools import partial
from itertools import takewhile
from typing import TypeVar

from symphony_doctor.changes.backup.memory_streams import expected_predecessors
from symphony_doctor.changes.backup.restore.origins import Key, OriginIndex
from symphony_doctor.changes.backup.restore.sources import copied_from, index_name
from symphony_doctor.changes.jetstream.closing import restoring
from symphony_doctor.changes.jetstream.server_reports import StreamRecord
from symphony_doctor.formats.backup_manifest import BadBackupError, SavedStream
from symphony_doctor.formats.nats.stream_archive import Archive
from symphony_doctor.model.server_versions import MIRROR_CHECKS_REVISIONS
from symphony_doctor.model.words import first_few
from symphony_doctor.sources.backups import Backup

T = TypeVar("T")


def find_side_effects(
    backup: Backup, live_streams: Mapping[Key, StreamRecord], index: OriginIndex, version: str
) -> dict[Key, str]:
    """Return, for each saved stream whose restore would have side effects, the sentences that name them.

    ``version`` is that of the oldest server. An archive is read only where the manifest leaves a doubt.
    """
    saved_by_key = {saved.key: saved for saved in backup.manifest.streams}
    mirror_ends: dict[Key, int] = {}
    for live in live_streams.values():
        if live.is_mirror:
            (origin,) = index.origins(live)
            mirror_ends[origin] = max(live.last, mirror_ends.get(origin, 0))

    side_effects = {}
    for key, saved in saved_by_key.items():
        sentences = []
        if names := _repeating_consumers(backup, saved):
            sentences.append(f"Consumer {first_few(names, 3)} can deliver again what was acknowledged out of order")
        if names := _unplaced_sources(backup, saved):
            sentences.append(f"The backup has no position for source {first_few(names, 3)}, which can skip or repeat")
        if _is_ahead_of_origin(saved, saved_by_key, live_streams, index):
            sentences.append("This mirror was saved ahead of its origin, and can skip new messages")
        is_mirror_rebuilt = mirror_ends.get(key, 0) > saved.last_seq
        if is_mirror_rebuilt and version in MIRROR_CHECKS_REVISIONS and _ask(backup, saved, _stalls, unknown=True):
            sentences.append("Before NATS 2.11.5, its rebuilt mirrors can stall at an updated key")
        if key in live_streams and not restoring(live_streams[key].config):
            sentences += _effects_on_readers(saved, live_streams[key])
        if sentences:
            side_effects[key] = ". ".join(sentences)
    return side_effects


def _ask(backup: Backup, saved: SavedStream, question: Callable[[Archive], T], unknown: T) -> T:
    if saved.archive:
        with suppress(OSError, ValueError, KeyError, BadBackupError), backup.open(saved.archive) as file:
            return question(Archive(file, saved.first_seq))
    return unknown


def _repeating_consumers(backup: Backup, saved: SavedStream) -> list[str]:
    """Return the consumers with acknowledgements above their floor, if the archive lacks their pending messages.

    A cluster of NATS 2.15 saves only the floor (stream_backup.go, ``consumerStateFromInfo``), and no API lists the
    pending messages. A work queue has removed the acknowledged ones.
    """
    if saved.config.get("retention") == "workqueue":
        return []
    names = set()
    for consumer in saved.consumers:
        has_gaps = 0 < consumer.pending < consumer.delivered - consumer.acknowledged
        if has_gaps and consumer.config.get("ack_policy") == "explicit":
            names.add(consumer.name)
    if names:
        names -= _ask(backup, saved, partial(_with_whole_state, names), set[str]())
    return sorted(names)


def _with_whole_state(names: Iterable[str], archive: Archive) -> set[str]:
    if archive.is_tar:
        return {name for name in names if archive.delivered(name)}
    states = takewhile(lambda entry: not entry.sequence, archive.entries())
    consumers = (entry for entry in states if entry.name.startswith(b"consumers/"))
    with_pending = (entry for entry in consumers if json.loads(entry.data)["state"].get("pending"))
    return {entry.name.decode().removeprefix("consumers/") for entry in with_pending}


def _unplaced_sources(backup: Backup, saved: SavedStream) -> list[str]:
    """Return the sources whose position neither the manifest nor a saved message shows.

    A stream that has never dropped a message has none. In a queue, later messages than the saved ones can be done.
    """
    is_queue = saved.config.get("retention", "limits") != "limits"
    if saved.messages == saved.last_seq or not (is_queue or saved.first_seq > 1):
        return []
    unplaced: dict[tuple[str, ...], str] = {}
    for index, source in enumerate(saved.config.get("sources") or ()):
        has_position = index < len(saved.positions) and saved.positions[index]
        if not has_position and not source.get("consumer"):
            unplaced[index_name(source)] = source["name"]
    if unplaced and not is_queue:
        unplaced = _ask(backup, saved, partial(_without_message, unplaced), unplaced)
    return sorted(unplaced.values())


def _without_message(sources: Mapping[tuple[str, ...], str], archive: Archive) -> dict[tuple[str, ...], str]:
    remaining = dict(sources)
    for message in archive.messages():
        if copied := copied_from(message.headers):
            remaining.pop(copied[0], None)
        if not remaining:
            break
    return remaining


def _is_ahead_of_origin(
    saved: SavedStream,
    saved_by_key: Mapping[Key, SavedStream],
    live_streams: Mapping[Key, StreamRecord],
    index: OriginIndex,
) -> bool:
    """Tell whether the archive of a mirror ends later than that of its origin, and than the existing origin."""
    if not saved.archive or not saved.config.get("mirror"):
        return False
    (origin,) = index.origins(saved)
    live_end = live_streams[origin].last if origin in live_streams else 0
    return origin in saved_by_key and max(saved_by_key[origin].last_seq, live_end) < saved.last_seq


def _stalls(archive: Archive) -> bool:
    """Tell whether a saved message expects a revision that a new mirror would never get."""
    return bool(expected_predecessors(archive.messages()).subjects)


def _effects_on_readers(saved: SavedStream, live: StreamRecord) -> Iterator[str]:
    """Yield what the replacement of an existing stream does to its consumers, even if it has no messages."""
    saved_names = {consumer.name for consumer in saved.consumers}
    unsaved = [consumer for consumer in live.consumers if consumer.name not in saved_names]
    if lost_names := [consumer.name for consumer in unsaved if consumer.is_durable]:
        yield f"It loses consumer {first_few(lost_names, 3)}, which is not in the backup"
    # a watcher asks for the sequence after the last one that it has seen
    has_watchers = any(
        not consumer.config.get("durable_name") and not _is_internal(consumer.config) for consumer in unsaved
    )
    if has_watchers and live.last > saved.last_seq:
        yield f"Until they restart, its watchers skip up to {live.last - saved.last_seq:,} new messages"


def _is_internal(config: Mapping[str, object]) -> bool:
    return bool(config.get("direct") or config.get("sourcing"))
