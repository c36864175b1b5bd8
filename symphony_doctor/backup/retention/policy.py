"""The backups that the keep options let go, and their removal."""

from __future__ import annotations

import shutil
from collections.abc import Iterator, Mapping, Sequence
from datetime import datetime
from itertools import groupby
from pathlib import Path
from typing import Final

from msgspec import Struct
from msgspec.structs import asdict

from symphony_doctor.backup.retention.losses import ExpectedStreams, Loss, expected_losses, losses_of
from symphony_doctor.formats.backup_manifest import INCOMPLETE, Manifest
from symphony_doctor.sources.backups import Backup, all_folders, describe, folders_in

_REMOVED: Final = ".removed"


class Retention(Struct, frozen=True):
    """The backups to keep, by restic's rules: the newest ones, and the last one of some days, weeks and months."""

    newest: float = 0
    daily: float = 0
    weekly: float = 0
    monthly: float = 0

    def __str__(self) -> str:
        counts = (f"{count} {name}".replace("inf", "all") for name, count in asdict(self).items() if count)
        return f"all backups but: {', '.join(counts)}"

    def kept(self, times: Mapping[Path, datetime]) -> Iterator[Path]:
        """Yield the folders that stay, given the newest first. Days are those of the local time."""
        for count, form in ((self.newest, ""), (self.daily, "%F"), (self.weekly, "%G%V"), (self.monthly, "%Y%m")):
            periods = {folder: time.astimezone().strftime(form) or folder for folder, time in times.items()}
            # a rule that has a count left also keeps the oldest backup
            lasts = [next(folders) for _, folders in groupby(periods, periods.get)] + [*times][-1:]
            yield from (folder for used, folder in enumerate(lasts) if used < count)


class Removal(Struct, frozen=True):
    """The backups that go, newest first, and the data that goes with them."""

    folders: Sequence[Path] = ()
    losses: Sequence[Loss] = ()
    spared: Sequence[Loss] = ()
    """the losses that the plan did not name; their backups stay"""


class _Summary(Struct, frozen=True):
    """The facts that decide on a backup. All manifests of a large cluster at once would take too much memory."""

    folder: Path
    started_at: datetime
    is_whole: bool
    has_identity: bool


def plan_removal(directory: Path, keep: Retention, new: Manifest, expected_streams: ExpectedStreams) -> Removal:
    """Return what a ``new`` backup will displace when it is saved. Raises ``OSError``."""
    existing = _backups_of_cluster(directory, new)
    staying = _staying([_summary(directory, new), *existing], keep, is_new_whole=new.is_whole)
    folders = [backup.folder for backup in existing if backup.folder not in staying]
    kept = [backup.folder for backup in existing if backup.folder in staying]
    losses = [
        loss for folder in folders for loss in expected_losses(folder, kept, existing[0].folder, expected_streams)
    ]
    return Removal(folders, losses)


def settle_removal(planned: Removal, keep: Retention, new: Backup) -> Removal:
    """Return what can go now that the ``new`` backup is saved: never more than the plan named. Raises ``OSError``."""
    if not planned.folders:
        return planned
    existing = _backups_of_cluster(new.folder.parent, new.manifest)
    staying = _staying(existing, keep, is_new_whole=new.manifest.is_whole)
    outdated = {backup.folder for backup in existing} - staying
    folders = [folder for folder in planned.folders if folder in outdated]
    kept = [backup.folder for backup in existing if backup.folder not in folders]
    named = {(loss.folder, loss.key) for loss in planned.losses}
    removed: list[Path] = []
    losses: list[Loss] = []
    spared: list[Loss] = []
    for folder in folders:
        found = losses_of(folder, kept)
        if unnamed := [loss for loss in found if (folder, loss.key) not in named]:
            spared += unnamed
            kept.append(folder)
        else:
            removed.append(folder)
            losses += found
    return Removal(removed, losses, spared)


def remove_backups(directory: Path, folders: Sequence[Path]) -> None:
    """Remove backups. Each is renamed first, so that an interruption leaves no damaged backup."""
    for folder in folders:
        folder.rename(folder.with_name(folder.name.removesuffix(INCOMPLETE) + _REMOVED))
    for folder in folders_in(directory, _REMOVED):
        shutil.rmtree(folder)


def _staying(backups: Sequence[_Summary], keep: Retention, *, is_new_whole: bool) -> set[Path]:
    """Return the folders that stay, given the newest backup first.

    An incomplete backup stays if a complete one in its place would. It never counts against the complete ones.
    """
    whole = [backup for backup in backups if backup.is_whole]
    staying = set() if is_new_whole else {backup.folder for backup in whole}
    for group in (backups, whole):
        staying.update(keep.kept({backup.folder: backup.started_at for backup in group}))
        staying.update([backup.folder for backup in group if backup.has_identity][:1])
    return staying


def _summary(folder: Path, manifest: Manifest) -> _Summary:
    return _Summary(folder, manifest.started_at, manifest.is_whole, manifest.identity is not None)


def _backups_of_cluster(directory: Path, new: Manifest) -> list[_Summary]:
    """Return the usable backups of the same cluster, newest first. All others are never removed."""
    found = []
    for folder in all_folders(directory) if directory.exists() else ():
        backup = None if folder.is_symlink() else describe(folder).backup
        if backup and (backup.manifest.operators, backup.manifest.cluster) == (new.operators, new.cluster):
            found.append(_summary(folder, backup.manifest))
    return found
