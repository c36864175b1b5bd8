"""The keys and messages that a saved stream lacks, although the cluster had them.

``backup save`` records that. Up to 0.3.0 it did not, so those archives are compared with the server's counts.
"""

from __future__ import annotations

import json
from collections import Counter
from collections.abc import Iterable
from contextlib import suppress

from symphony_doctor.changes.backup.tar_repair import skipped_blocks
from symphony_doctor.formats.backup_manifest import SavedStream
from symphony_doctor.formats.nats.api_responses import StreamContents
from symphony_doctor.formats.nats.buckets import Bucket, Chunks, chunks_of_object, has_keys
from symphony_doctor.formats.nats.stream_archive import Archive
from symphony_doctor.model.words import first_few, plural
from symphony_doctor.sources.backups import Backup

Gaps = dict[tuple[str, str], str]
"""A description of what each stream lacks, by account and name."""


def find_gaps(backup: Backup, streams: Iterable[SavedStream]) -> Gaps:
    """Describe the keys or messages that each saved stream lacks, if any. The files must be intact.

    The manifest records such a gap. If the stream was not checked for one when it was saved, its archive is read.
    """
    gaps = {}
    for saved in streams:
        gap = _gap_in_archive(backup, saved) if _is_unchecked(saved) else saved.gap
        if gap:
            gaps[saved.key] = gap
    return gaps


def gap_after_loading(backup: Backup, saved: SavedStream, loaded: StreamContents) -> str:
    """Describe the keys that a stream lacks after a server has loaded its archive; empty if none.

    Only an archive that was not checked when saved is affected: the stream's limits can displace some of its keys.
    """
    return _gap_in_key_count(backup, saved, loaded.num_subjects) if _is_unchecked(saved) else ""


def gap_warning(label: str, gap: str) -> str:
    """Return the warning that the stream named ``label`` lacks data in a backup."""
    return f"Warning: {label} is incomplete in this backup: {gap}."


def saved_key_count(backup: Backup, saved: SavedStream) -> int | None:
    """Return how many subjects the server counted in a stream; ``None`` if unknown. Raises ``BadBackupError``."""
    if saved.config.get("max_msgs_per_subject") == 1 or not saved.messages:
        return saved.messages
    with suppress(ValueError, LookupError, TypeError):
        if saved.meta is not None:
            return int(json.loads(backup.read(saved.meta))["state"]["num_subjects"])
    return None


def _is_unchecked(saved: SavedStream) -> bool:
    """Tell whether a stream may have changed during its snapshot, and its archive was not compared with it."""
    return saved.archive is not None and saved.check == "none" and not saved.fingerprint


def _gap_in_archive(backup: Backup, saved: SavedStream) -> str:
    """Read a stream's archive, and describe the data that it lacks; empty if it lacks none, or cannot be read.

    Clients that write during a snapshot can cause two kinds of gaps. A bucket can lack keys or chunks. A tar file,
    as from a server before NATS 2.15, can lack whole blocks of messages.
    """
    # the restore itself reports an archive that cannot be read
    with suppress(OSError, ValueError), backup.open(saved.files[-1]) as file:
        archive = Archive(file, saved.first_seq)
        if has_keys(saved.config):
            gap = _gap_in_keys(backup, saved, archive)
            if gap:
                return gap
        if not archive.is_tar:
            return ""
        if blocks := skipped_blocks(archive, saved.last_seq):
            ranges = first_few((f"{block.first:,} to {block.last:,}" for block in blocks), 3)
            return f"the server has omitted the messages {ranges}"
    return ""


def _gap_in_keys(backup: Backup, saved: SavedStream, archive: Archive) -> str:
    """Describe the data that a bucket's archive lacks; empty if it lacks none.

    Objects with fewer chunks than their description names are reported first. If there are none, the number of keys
    in the archive is compared with the number that the server had counted.
    """
    messages_per_subject = Counter[bytes]()
    chunks_by_object: dict[bytes, Chunks] = {}
    for message in archive.messages():
        messages_per_subject[message.name] += 1
        if chunks := chunks_of_object(message.name, message.data):
            chunks_by_object[message.name] = chunks
    incomplete_objects = [
        subject for subject, chunks in chunks_by_object.items() if messages_per_subject[chunks.subject] < chunks.number
    ]
    if incomplete_objects:
        names = sorted(Bucket(saved.name).name(subject.decode(errors="replace")) for subject in incomplete_objects)
        return f"it lacks content of {plural(len(names), 'object')}: {first_few(names, 5)}"
    return _gap_in_key_count(backup, saved, len(messages_per_subject))


def _gap_in_key_count(backup: Backup, saved: SavedStream, key_count: int) -> str:
    """Describe by how much ``key_count`` is below the keys that the cluster had; empty if it is not, or if unknown.

    Only a bucket with the retention ``limits`` is judged, because consumers remove keys from any other.
    """
    if not has_keys(saved.config) or saved.config.get("retention", "limits") != "limits":
        return ""
    cluster_count = saved_key_count(backup, saved)
    if cluster_count is None or key_count >= cluster_count:
        return ""
    noun = "keys" if saved.name.startswith("KV_") else "subjects"
    return (
        f"it lacks {cluster_count - key_count:,} of the {cluster_count:,} {noun} that the cluster had. "
        "Unless they were removed during the backup, it has missed them because clients were writing"
    )
