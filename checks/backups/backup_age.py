"""The age of the newest backup."""

from __future__ import annotations

from symphony_doctor.api import (
    Backups,
    BackupSummary,
    Cluster,
    Doctor,
    EvidenceEntry,
    Finding,
    Gap,
    Inspect,
    Iterator,
    Kind,
    Remedy,
    RequestEffect,
    Severity,
    Subject,
    check,
    path_argument,
    plural,
)
from symphony_doctor.internal_api import cluster_finding

from ..common.causes import REPLACED_IDENTITY
from ..common.wording import minute_text, time_text

_HOUR = 3600
_DAY = 24 * _HOUR
_MAX_CLOCK_SKEW_SECONDS = _HOUR
"""Seconds by which the clock of the host that saves may be ahead."""

_READ_LOG = Remedy(
    "Check why the timer failed",
    (Inspect(("journalctl", "-u", "symphony-doctor-backup", "-n", "50", "--no-pager", "--all"), as_root=True),),
    condition="the timer saves the backups",
)


@check(
    "BK001",
    name="backup-too-old",
    severity=Severity.WARNING,
    needs=(Kind.BACKUPS,),
    explained_by=REPLACED_IDENTITY,
    affects_requests=RequestEffect.NONE,
)
def backup_too_old(cluster: Cluster, *, most_hours: float = 36.0) -> Iterator[Finding | Gap]:
    """The newest complete backup is too old or damaged, or there is none.

    What it means: if streams are deleted or all disks fail, everything that was written since that backup is lost.
    Replicas do not protect against a deletion.

    How it is seen: the manifests in the directory that the inventory names as backups. The newest complete backup of
    this cluster started more than most_hours ago. Backups that are running, were interrupted or lack streams do not
    count. The check applies only if the inventory has that key. It does not read the archives; `backup verify` does.

    What else it could be: the backups are saved on another host, or their file system is not mounted.

    By hand: run `symphony-doctor backup save`, and enable symphony-doctor-backup.timer.

    Verify: `symphony-doctor backup inspect` shows the time of the newest backup.
    """
    backups = cluster.backups.get()
    # the newest complete backup of this cluster; None if there is none
    newest = cluster.newest_backup
    newer_unusable = _unusable_backups_after(newest, backups)
    title = _describe_fault(cluster, backups, newest, newer_unusable, most_hours)
    if not title:
        return  # the backups have no fault

    expected = f"a complete backup within {most_hours:g} hours"
    if newest is not None:
        started = time_text(newest.started_at)
        detail = f"A restore would lose everything that was written since {started}."
        evidence = [EvidenceEntry("cluster", newest.folder, expected, f"started {started}")]
    else:
        detail = "After a deletion or the loss of all disks, no stream could be restored."
        evidence = [EvidenceEntry("cluster", backups.directory, expected, "none")]
    if newer_unusable:
        unusable = newer_unusable[0]
        flaw = unusable.damage.why if unusable.damage else "not complete"
        evidence.append(EvidenceEntry("cluster", unusable.folder, "complete", flaw))
    are_all_of_other_cluster = newest is None and bool(backups.complete)
    yield cluster_finding(
        title=title,
        detail=detail,
        subject=Subject("cluster", "backups"),
        evidence=evidence,
        remedies=(_save_backup(backups, is_foreign=are_all_of_other_cluster), _READ_LOG),
    )


def _unusable_backups_after(newest: BackupSummary | None, backups: Backups) -> list[BackupSummary]:
    """Return the damaged or unfinished backups that started after ``newest``, or all of them if it is ``None``."""
    return [backup for backup in backups.unusable if newest is None or backup.started_at > newest.started_at]


def _describe_fault(
    cluster: Cluster,
    backups: Backups,
    newest: BackupSummary | None,
    newer_unusable: list[BackupSummary],
    most_hours: float,
) -> str:
    """Return what is wrong with the backups, as the title of a finding; an empty string if they are in order.

    ``newest`` is the newest complete backup of this cluster. ``newer_unusable`` are the damaged or unfinished ones
    that started after it.
    """
    if not backups.exists:
        return f"Backup directory {backups.directory} does not exist"
    if any(backup.damage for backup in newer_unusable):
        return f"The newest backup in {backups.directory} cannot be used"
    if newest is None:
        return _why_no_backup_counts(backups, newer_unusable)
    age = cluster.observed_at - newest.started_at
    if age < -_MAX_CLOCK_SKEW_SECONDS:
        # a backup that is dated next year would pass as recent for a whole year, even if no more backups were saved
        return f"The newest backup in {backups.directory} has a time in the future"
    if age <= most_hours * _HOUR:
        return ""
    return f"The newest complete backup is {_format_age(age)} old; expected at most {most_hours:g} hours"


def _why_no_backup_counts(backups: Backups, unfinished: list[BackupSummary]) -> str:
    """Return the title of the finding for a directory that has no complete backup of this cluster."""
    if backups.complete:
        return f"The backups in {backups.directory} belong to another cluster"
    if unfinished:
        return f"No backup in {backups.directory} was completed"
    return f"{backups.directory} has no backup"


def _format_age(seconds: float) -> str:
    if seconds >= 3 * _DAY:
        return plural(int(seconds // _DAY), "day")
    return plural(int(seconds // _HOUR), "hour") if seconds >= _HOUR else minute_text(seconds)


def _save_backup(backups: Backups, *, is_foreign: bool) -> Remedy:
    """Return the remedy that saves a backup. With ``is_foreign``, the directory has those of another cluster."""
    if is_foreign:
        return Remedy("Set backups in the inventory to a directory for this cluster alone, and save a backup there", ())
    return Remedy(
        "Save a backup",
        (Doctor("backup", ("save", path_argument(backups.directory))),),
        preconditions=() if backups.exists else ("Mount the file system of the backups, if they have one",),
    )
