"""The keys and messages that a saved stream lacks, although the cluster had them.

``backup save`` records that. Up to 0.3.0 it did not, so those archives are compared with the server's counts.
"""

from __future__ import annotations

import json
from collections import Counter
from collections.abc import Iterable
from contextlib import suppress

from symphony_doctor.backup.tar_repair import skipped_blocks
from symphony_doctor.formats.backup_manifest import SavedStream
from symphony_doctor.formats.nats.buckets import Bucket, Chunks, chunks_of_object, has_keys
from symphony_doctor.formats.nats.stream_archive import Archive
from symphony_doctor.jetstream.responses import State
from symphony_doctor.model.words import first_few, plural
from symphony_doctor.sources.backups import Backup

Gaps = dict[tuple[str, str], str]
"""A description of what each stream lacks, by account and name."""


def find_gaps(backup: Backup, streams: Iterable[SavedStream]) -> Gaps:
    """Return the gaps of saved streams whose files are intact. Reads each archive that was not checked when saved."""
    gaps = {}
    for saved in streams:
        if gap := _gap_in_archive(backup, saved) if _is_unchecked(saved) else saved.gap:
            gaps[saved.key] = gap
    return gaps


def gap_after_loading(backup: Backup, saved: SavedStream, loaded: State) -> str:
    """Return what a loaded stream lacks. Its limits can displace keys that an unchecked archive has."""
    return _fewer_keys(backup, saved, loaded.num_subjects) if _is_unchecked(saved) else ""


def gap_warning(label: str, gap: str) -> str:
    """Return the line on a stream's gap."""
    return f"Warning: {label} is not whole in this backup: {gap}."


def saved_key_count(backup: Backup, saved: SavedStream) -> int | None:
    """Return the subjects that the server counted in a stream, if known. Raises ``BadBackupError``."""
    if saved.config.get("max_msgs_per_subject") == 1 or not saved.messages:
        return saved.messages
    with suppress(ValueError, LookupError, TypeError):
        if saved.meta is not None:
            return int(json.loads(backup.read(saved.meta))["state"]["num_subjects"])
    return None


def _is_unchecked(saved: SavedStream) -> bool:
    return saved.archive is not None and saved.check == "none" and not saved.fingerprint


def _gap_in_archive(backup: Backup, saved: SavedStream) -> str:
    # the restore itself reports an archive that cannot be read
    with suppress(OSError, ValueError), backup.open(saved.files[-1]) as file:
        archive = Archive(file, saved.first_seq)
        if has_keys(saved.config) and (gap := _gap_in_keys(backup, saved, archive)):
            return gap
        if archive.is_tar and (blocks := skipped_blocks(archive, saved.last_seq)):
            ranges = first_few((f"{block.first:,} to {block.last:,}" for block in blocks), 3)
            return f"the server has left out the messages {ranges}"
    return ""


def _gap_in_keys(backup: Backup, saved: SavedStream, archive: Archive) -> str:
    counts = Counter[bytes]()
    objects: dict[bytes, Chunks] = {}
    for message in archive.messages():
        counts[message.name] += 1
        if chunks := chunks_of_object(message.name, message.data):
            objects[message.name] = chunks
    if partial := [subject for subject, chunks in objects.items() if counts[chunks.subject] < chunks.number]:
        names = sorted(Bucket(saved.name).name(subject.decode(errors="replace")) for subject in partial)
        return f"it lacks content of {plural(len(names), 'object')}: {first_few(names, 5)}"
    return _fewer_keys(backup, saved, len(counts))


def _fewer_keys(backup: Backup, saved: SavedStream, found: int) -> str:
    if not has_keys(saved.config) or saved.config.get("retention", "limits") != "limits":
        return ""
    had = saved_key_count(backup, saved)
    if had is None or found >= had:
        return ""
    noun = "keys" if saved.name.startswith("KV_") else "subjects"
    return (
        f"it lacks {had - found:,} of the {had:,} {noun} that the cluster had. Unless they were removed during the "
        "backup, it has missed them because clients were writing"
    )
