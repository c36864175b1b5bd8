"""The backup directory of the inventory as evidence. Only manifests are read."""

from __future__ import annotations

import os
from collections import Counter
from functools import partial
from pathlib import Path
from typing import Final

from msgspec.structs import replace

from symphony_doctor.formats.backup_manifest import MANIFEST, SavedStream
from symphony_doctor.model.backups import Backups, BackupSummary, StreamBackup
from symphony_doctor.model.evidence import Evidence, Missing, Reason, Seen
from symphony_doctor.sources.backups import all_folders, describe, is_fuller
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


def _read(directory: Path, deadline: Deadline) -> Evidence[Backups]:
    where = str(directory)
    try:
        folders = all_folders(directory, _MAX_BACKUPS)
    except FileNotFoundError:
        return Seen(Backups(where, exists=False), where)
    except OSError as error:
        return read_failure(error, where, "a directory")
    complete = list[BackupSummary]()
    unusable = list[BackupSummary]()
    best: dict[tuple[str, str], tuple[SavedStream, StreamBackup]] = {}
    for folder in folders:
        # incomplete backups must leave the time to find a complete one
        if (complete or folder.suffix) and deadline.remaining < deadline.seconds / 2:
            continue
        if (listed := describe(folder)).backup is None:
            damage = None if folder.suffix else Missing.of(Reason.INVALID, str(folder), listed.reason)
            if damage and not complete and _is_denied(folder):
                return Missing.of(Reason.PERMISSION_DENIED, str(folder))
            unusable.append(BackupSummary(str(folder), listed.started_at.timestamp(), damage=damage))
            continue
        manifest = listed.backup.manifest
        time = manifest.started_at.timestamp()
        uses = Counter(each.name for each in manifest.accounts)
        summary = BackupSummary(str(folder), time, manifest.system_account)
        if manifest.identity is not None:
            summary = replace(summary, has_identity=True, needs_key=bool(manifest.identity.recipients))
        (complete if manifest.is_whole else unusable).append(summary)
        names = {each.id: each.name for each in manifest.accounts if uses[each.name] == 1}
        for each in manifest.streams:
            if each.key not in best or (not (newer := best[each.key][0]).messages and is_fuller(each, newer)):
                best[each.key] = each, StreamBackup(*each.key, names.get(each.account, ""), str(folder), time)
    by_key = tuple(best[key][1] for key in sorted(best))
    return Seen(Backups(where, complete=tuple(complete), unusable=tuple(unusable), streams=by_key), where)


def _is_denied(folder: Path) -> bool:
    manifest = folder / MANIFEST
    return not os.access(folder, os.R_OK | os.X_OK) or (manifest.exists() and not os.access(manifest, os.R_OK))
