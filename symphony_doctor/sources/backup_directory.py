"""The backup directory of the inventory as evidence. Only manifests are read."""

from __future__ import annotations

import os
from collections import Counter
from collections.abc import Iterable
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple

from msgspec.structs import replace

from symphony_doctor.formats.backup_manifest import MANIFEST, BackupManifest, SavedStream
from symphony_doctor.model.backups import Backups, BackupSummary, StreamBackup
from symphony_doctor.model.evidence import Evidence, Missing, Reason, Seen
from symphony_doctor.sources.backups import ListedBackup, all_folders, describe, has_lost_messages_since
from symphony_doctor.sources.deadline import Deadline, run_in_thread
from symphony_doctor.sources.files.reading import read_failure
from symphony_doctor.sources.observation import BackupDirectory

_MAX_BACKUPS: Final = 30
"""Backups of each kind that are read. The older ones matter only for streams that were lost since."""


async def collect(directory: Path, deadline: Deadline) -> BackupDirectory:
    """Read the directory. It is often on a network file system, which can hang."""
    try:
        return BackupDirectory(await run_in_thread(partial(_read, directory, deadline), deadline))
    except TimeoutError:
        return BackupDirectory(Missing.of(Reason.READ_TIMED_OUT, str(directory)))


class _StreamInBackup(NamedTuple):
    """A stream as the manifest of a backup describes it, and the backup that has it."""

    saved: SavedStream
    backup: StreamBackup


def _read(directory: Path, deadline: Deadline) -> Evidence[Backups]:
    """Read the manifests in a backup directory, newest first.

    Return the complete backups, the unusable ones, and the best backup of each stream. If permission is denied before
    a complete backup was found, the result is ``Missing``: the folder that cannot be read may be one.
    """
    where = str(directory)
    try:
        folders = all_folders(directory, _MAX_BACKUPS)
    except FileNotFoundError:
        return Seen(Backups(where, exists=False), where)
    except OSError as error:
        return read_failure(error, where, "a directory")
    return _read_folders(folders, where, deadline)


def _read_folders(folders: Iterable[Path], where: str, deadline: Deadline) -> Evidence[Backups]:
    """Read the manifest in each folder of the backup directory ``where``, and sort the backups into complete or not.

    ``folders`` come newest first. Once half of the time is over, a folder is read only if it may be the first complete
    backup. If permission to read such a folder is denied, it is unknown whether a complete backup exists.
    """
    complete = list[BackupSummary]()
    unusable = list[BackupSummary]()
    best_by_stream: dict[tuple[str, str], _StreamInBackup] = {}
    for folder in folders:
        may_be_first_complete = not complete and not _is_unfinished(folder)
        if not may_be_first_complete and deadline.remaining < deadline.seconds / 2:
            continue
        listed = describe(folder)
        # the folder has no readable manifest
        if listed.backup is None:
            if may_be_first_complete and _is_denied(folder):
                return Missing.of(Reason.PERMISSION_DENIED, str(folder))
            unusable.append(_summarize_without_manifest(folder, listed))
            continue
        manifest = listed.backup.manifest
        summaries = complete if manifest.is_whole else unusable
        summaries.append(_summarize(folder, manifest))
        # even a backup that is not whole can have the best copy of some stream
        _update_best_backups(best_by_stream, folder, manifest)
    streams = _sorted_backups(best_by_stream)
    return Seen(Backups(where, complete=tuple(complete), unusable=tuple(unusable), streams=streams), where)


def _is_unfinished(folder: Path) -> bool:
    """Tell whether a backup was never finished: until it is, the name of its folder has a suffix."""
    return bool(folder.suffix)


def _summarize_without_manifest(folder: Path, listed: ListedBackup) -> BackupSummary:
    """Return the summary of a folder without a readable manifest. That is damage only if the backup was finished."""
    damage = None if _is_unfinished(folder) else Missing.of(Reason.INVALID, str(folder), listed.reason)
    return BackupSummary(str(folder), listed.started_at.timestamp(), damage=damage)


def _sorted_backups(best_by_stream: dict[tuple[str, str], _StreamInBackup]) -> tuple[StreamBackup, ...]:
    """Return the best backup of each stream, sorted by account and stream name."""
    return tuple(best_by_stream[key].backup for key in sorted(best_by_stream))


def _summarize(folder: Path, manifest: BackupManifest) -> BackupSummary:
    summary = BackupSummary(str(folder), manifest.started_at.timestamp(), manifest.system_account)
    if manifest.identity is None:
        return summary
    return replace(summary, has_identity=True, needs_key=bool(manifest.identity.recipients))


def _update_best_backups(
    best_by_stream: dict[tuple[str, str], _StreamInBackup], folder: Path, manifest: BackupManifest
) -> None:
    """Record a backup in ``best_by_stream`` for each stream of which it is the best so far. Call it newest first.

    The newest backup of a stream is the best, unless the stream is empty there because it has lost its messages.
    """
    started_at = manifest.started_at.timestamp()
    unique_names = _unique_account_names(manifest)
    for stream in manifest.streams:
        newer = best_by_stream.get(stream.key)
        # the newer backup is empty, and retention does not explain why this older one has more
        is_emptied_since = (
            newer is not None and not newer.saved.messages and has_lost_messages_since(stream, newer.saved)
        )
        if newer is None or is_emptied_since:
            account_name = unique_names.get(stream.account, "")
            backup = StreamBackup(*stream.key, account_name, str(folder), started_at)
            best_by_stream[stream.key] = _StreamInBackup(stream, backup)


def _unique_account_names(manifest: BackupManifest) -> dict[str, str]:
    """Return the names of a backup's accounts by ID, without the names that several accounts share."""
    name_counts = Counter(account.name for account in manifest.accounts)
    return {account.id: account.name for account in manifest.accounts if name_counts[account.name] == 1}


def _is_denied(folder: Path) -> bool:
    manifest = folder / MANIFEST
    return not os.access(folder, os.R_OK | os.X_OK) or (manifest.exists() and not os.access(manifest, os.R_OK))
