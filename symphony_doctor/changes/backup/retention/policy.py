"""The choice of the backups that the keep options do not cover, and their removal."""

from __future__ import annotations

import shutil
from collections.abc import Iterator, Mapping, Sequence
from datetime import datetime
from itertools import groupby
from pathlib import Path
from typing import Final

from msgspec import Struct
from msgspec.structs import asdict

from symphony_doctor.changes.backup.retention.losses import BackupLoss, ExpectedStreams, expected_losses, losses_of
from symphony_doctor.formats.backup_manifest import INCOMPLETE, BackupManifest
from symphony_doctor.sources.backups import Backup, all_folders, describe, folders_in

_REMOVED_SUFFIX: Final = ".removed"


class BackupRetention(Struct, frozen=True):
    """The backups to keep, by restic's rules: the newest ones, and the last one of some days, weeks and months."""

    newest: float = 0
    daily: float = 0
    weekly: float = 0
    monthly: float = 0

    def __str__(self) -> str:
        counts = (f"{count} {name}".replace("inf", "all") for name, count in asdict(self).items() if count)
        return f"all backups but: {', '.join(counts)}"

    def kept(self, times: Mapping[Path, datetime]) -> Iterator[Path]:
        """Yield the backup folders that the keep options retain, once for each rule that retains them.

        ``times`` has the start time of each backup, the newest first. Each rule retains its first ``count``
        candidates: all backups, or the newest of each day, ISO week or month. A rule with too few candidates also
        retains the oldest backup.
        """
        if not times:
            return
        folders = list(times)
        oldest = folders[-1]
        rules = (
            (self.newest, folders),
            (self.daily, _newest_of_each_period(times, "%F")),
            (self.weekly, _newest_of_each_period(times, "%G%V")),
            (self.monthly, _newest_of_each_period(times, "%Y%m")),
        )
        for count, candidates in rules:
            for position, folder in enumerate([*candidates, oldest]):
                if position < count:
                    yield folder


def _newest_of_each_period(times: Mapping[Path, datetime], period_format: str) -> list[Path]:
    """Return the newest folder of each day, week or month in local time. ``times`` has the newest folder first.

    ``period_format`` is a format of ``strftime`` that gives the same text for all times in one period.
    """
    periods = {folder: time.astimezone().strftime(period_format) for folder, time in times.items()}
    return [next(folders) for _, folders in groupby(periods, key=periods.get)]


class BackupRemoval(Struct, frozen=True):
    """The backups to remove, newest first, and the data that is lost with them."""

    folders: Sequence[Path] = ()
    losses: Sequence[BackupLoss] = ()
    spared: Sequence[BackupLoss] = ()
    """the losses that the plan did not name; their backups stay"""


class _Summary(Struct, frozen=True):
    """The facts that decide on a backup. All manifests of a large cluster at once would take too much memory."""

    folder: Path
    started_at: datetime
    is_whole: bool
    has_identity: bool


def plan_removal(
    directory: Path, keep: BackupRetention, new: BackupManifest, expected_streams: ExpectedStreams
) -> BackupRemoval:
    """Return the backups to remove once the ``new`` one is saved, with the expected losses. Raises ``OSError``.

    ``expected_streams`` has the message counts that the new backup will probably have.
    """
    existing = _backups_of_cluster(directory, new)
    # the new backup has no folder yet, so ``directory`` stands in for it
    staying = _folders_to_keep([_summary(directory, new), *existing], keep, is_new_whole=new.is_whole)
    folders_to_remove = [backup.folder for backup in existing if backup.folder not in staying]
    remaining_folders = [backup.folder for backup in existing if backup.folder in staying]
    losses = []
    for folder in folders_to_remove:
        losses += expected_losses(
            folder, remaining_folders, newest=existing[0].folder, expected_streams=expected_streams
        )
    return BackupRemoval(folders_to_remove, losses)


def settle_removal(planned: BackupRemoval, keep: BackupRetention, new: Backup) -> BackupRemoval:
    """Decide which of the ``planned`` backups are really removed, now that the ``new`` backup is saved.

    The plan was an estimate, so the keep options and the losses are evaluated again. A backup stays if its removal
    would cause a loss that the plan did not show to the operator. The result has such losses in ``spared``. Raises
    ``OSError``.
    """
    if not planned.folders:
        return planned
    existing = _backups_of_cluster(new.folder.parent, new.manifest)
    staying = _folders_to_keep(existing, keep, is_new_whole=new.manifest.is_whole)
    unretained = {backup.folder for backup in existing} - staying
    candidates = [folder for folder in planned.folders if folder in unretained]
    other_folders = [backup.folder for backup in existing if backup.folder not in candidates]
    return _removal_without_surprises(candidates, other_folders, planned.losses)


def _removal_without_surprises(
    candidates: Sequence[Path], other_folders: Sequence[Path], announced: Sequence[BackupLoss]
) -> BackupRemoval:
    """Return the removal of those ``candidates`` that lose only what was ``announced`` to the operator.

    A loss is data that no remaining backup has. The backups in ``other_folders`` remain in any case. A candidate with
    an unannounced loss remains too, so its data counts as safe when the later candidates are judged.
    """
    remaining_folders = list(other_folders)
    announced_losses = {(loss.folder, loss.key) for loss in announced}
    removed: list[Path] = []
    losses: list[BackupLoss] = []
    avoided_losses: list[BackupLoss] = []
    for folder in candidates:
        folder_losses = losses_of(folder, remaining_folders)
        unannounced = [loss for loss in folder_losses if (folder, loss.key) not in announced_losses]
        if unannounced:
            avoided_losses += unannounced
            remaining_folders.append(folder)
        else:
            removed.append(folder)
            losses += folder_losses
    return BackupRemoval(removed, losses, avoided_losses)


def remove_backups(directory: Path, folders: Sequence[Path]) -> None:
    """Remove backups. Each is renamed first, so that an interruption leaves no damaged backup."""
    for folder in folders:
        folder.rename(folder.with_name(folder.name.removesuffix(INCOMPLETE) + _REMOVED_SUFFIX))
    for folder in folders_in(directory, _REMOVED_SUFFIX):
        shutil.rmtree(folder)


def _folders_to_keep(backups: Sequence[_Summary], keep: BackupRetention, *, is_new_whole: bool) -> set[Path]:
    """Return the folders of the backups that are not removed. ``backups`` has the newest first.

    The ``keep`` rules are applied twice: to all backups, and to the complete ones alone. So an incomplete backup
    never displaces a complete one. If the new backup is incomplete, all complete ones stay.
    """
    complete_backups = [backup for backup in backups if backup.is_whole]
    staying = _retained_folders(backups, keep) | _retained_folders(complete_backups, keep)
    if not is_new_whole:
        staying.update(backup.folder for backup in complete_backups)
    return staying


def _retained_folders(backups: Sequence[_Summary], keep: BackupRetention) -> set[Path]:
    """Return the folders that the ``keep`` rules retain, and that of the newest backup with the identity.

    The identity is the encrypted configuration of the nodes. ``backups`` has the newest first.
    """
    retained = set(keep.kept({backup.folder: backup.started_at for backup in backups}))
    with_identity = [backup.folder for backup in backups if backup.has_identity]
    if with_identity:
        retained.add(with_identity[0])
    return retained


def _summary(folder: Path, manifest: BackupManifest) -> _Summary:
    """Reduce a manifest to the facts that decide whether its backup stays."""
    return _Summary(
        folder=folder,
        started_at=manifest.started_at,
        is_whole=manifest.is_whole,
        has_identity=manifest.identity is not None,
    )


def _backups_of_cluster(directory: Path, new: BackupManifest) -> list[_Summary]:
    """Return the usable backups of the same cluster, newest first. All others are never removed."""
    if not directory.exists():
        return []
    summaries = []
    for folder in all_folders(directory):
        if folder.is_symlink():
            continue
        backup = describe(folder).backup
        if backup is None:
            continue
        if backup.manifest.operators == new.operators and backup.manifest.cluster == new.cluster:
            summaries.append(_summary(folder, backup.manifest))
    return summaries
