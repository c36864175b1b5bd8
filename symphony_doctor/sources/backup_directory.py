"""The backup directory of the inventory as evidence. Only manifests are read."""

from __future__ import annotations

import os
from collections import Counter
from collections.abc import Iterator
from datetime import UTC, datetime
from functools import partial
from pathlib import Path
from typing import Final

from symphony_doctor.formats.backup_manifest import INCOMPLETE, MANIFEST, PARTIAL, BadBackupError
from symphony_doctor.model.backups import Backups, BackupSummary, StreamBackup
from symphony_doctor.model.evidence import Evidence, Missing, Reason, Seen
from symphony_doctor.sources.backups import Backup, folders_in, read_backup
from symphony_doctor.sources.deadline import Deadline, run_in_thread
from symphony_doctor.sources.files.reading import read_failure
from symphony_doctor.sources.observation import BackupDirectory

_MOST_BACKUPS: Final = 30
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
        whole, *others = (folders_in(directory, suffix)[:_MOST_BACKUPS] for suffix in ("", INCOMPLETE, PARTIAL))
    except FileNotFoundError:
        return Seen(Backups(where, exists=False), where)
    except OSError as error:
        return read_failure(error, where, "a directory")
    unusable = [BackupSummary(str(folder), _time_in_name(folder)) for folders in others for folder in folders]
    complete: list[BackupSummary] = []
    streams: dict[tuple[str, str], StreamBackup] = {}
    for folder in whole:
        if complete and deadline.remaining < deadline.seconds / 2:
            break
        try:
            backup = read_backup(folder)
        except BadBackupError as error:
            if not complete and _is_denied(folder):
                return Missing.of(Reason.PERMISSION_DENIED, str(folder))
            damage = Missing.of(Reason.INVALID, str(folder), str(error))
            unusable.append(BackupSummary(str(folder), _time_in_name(folder), damage=damage))
            continue
        summary = BackupSummary(str(folder), backup.manifest.started_at.timestamp(), backup.manifest.system_account)
        if not backup.manifest.is_whole:
            unusable.append(summary)
            continue
        complete.append(summary)
        for each in _streams(backup, summary):
            streams.setdefault((each.account, each.name), each)
    unusable.sort(key=lambda each: -each.started_at)
    by_key = tuple(each for _, each in sorted(streams.items()))
    return Seen(Backups(where, complete=tuple(complete), unusable=tuple(unusable), streams=by_key), where)


def _streams(backup: Backup, summary: BackupSummary) -> Iterator[StreamBackup]:
    uses = Counter(each.name for each in backup.manifest.accounts)
    names = {each.id: each.name for each in backup.manifest.accounts if uses[each.name] == 1}
    for each in backup.manifest.streams:
        yield StreamBackup(each.account, each.name, names.get(each.account, ""), summary.folder, summary.started_at)


def _is_denied(folder: Path) -> bool:
    manifest = folder / MANIFEST
    return not os.access(folder, os.R_OK | os.X_OK) or (manifest.exists() and not os.access(manifest, os.R_OK))


def _time_in_name(folder: Path) -> float:
    try:
        return datetime.strptime(folder.name.partition("Z")[0], "%Y%m%dT%H%M%S").replace(tzinfo=UTC).timestamp()
    except ValueError:
        return 0.0
