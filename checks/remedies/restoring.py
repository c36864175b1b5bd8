"""The remedy for lost streams: `symphony-doctor backup restore`."""

from __future__ import annotations

from collections.abc import Iterable

from symphony_doctor.api import AnyStep, Cluster, Doctor, Remedy, Risk, Seen, StreamBackup, StreamKey, path_argument

from ..common.wording import listing, time_text, verb
from .commands import option
from .procedures import step

_ANY_DIRECTORY = "DIR"
_MAX_NAMES = 3
_MAX_COMMANDS = 50
"""Further streams are only counted. That is safe, because each command concerns one stream and keeps the backup."""


def is_saved(cluster: Cluster, streams: Iterable[StreamKey]) -> bool:
    """Tell whether at least one of the streams is in a backup that the doctor has read."""
    return any(_newest_backup(cluster, key) for key in streams)


def restore_from_backup(cluster: Cluster, streams: Iterable[StreamKey], *, replaces: bool = False) -> Remedy:
    """Return the remedy that restores streams, each from the newest backup that has it.

    If only some streams have a known backup, the others are just named. ``replaces`` means that the restore overwrites
    messages, which makes the remedy destructive; otherwise the streams must be gone or empty. Each command shows its
    plan and asks for confirmation.
    """
    keys = sorted(set(streams))
    backups = _newest_backups(cluster, keys)

    # without any known backup, the commands have a placeholder for the directory
    to_restore = list(backups) if backups else keys
    commands: list[AnyStep] = [_restore_command(cluster, key, backups.get(key)) for key in to_restore[:_MAX_COMMANDS]]
    if len(to_restore) > _MAX_COMMANDS:
        commands += step(f"Restore the other {len(to_restore) - _MAX_COMMANDS} streams in the same way")
    risk = Risk.DESTRUCTIVE if replaces else Risk.SAFE
    if not backups:
        # "another" if the doctor has read backups, and none has these streams
        source = "another backup" if isinstance(cluster.backups, Seen) else "a backup"
        title = f"Restore {_list_names(keys)} from {source}, if you have one, with its directory as {_ANY_DIRECTORY}"
        return Remedy(title, tuple(commands), risk)

    source = _describe_backups(backups.values())
    follow_ups = _advice_for_streams_without_backup(keys, backups)
    return Remedy(f"Restore {_list_names(backups)} from {source}", tuple(commands), risk, follow_ups=follow_ups)


def _newest_backups(cluster: Cluster, keys: list[StreamKey]) -> dict[StreamKey, StreamBackup]:
    """Return the newest backup of each stream. A stream that no backup contains is omitted."""
    backups = {}
    for key in keys:
        backup = _newest_backup(cluster, key)
        if backup is not None:
            backups[key] = backup
    return backups


def _describe_backups(backups: Iterable[StreamBackup]) -> str:
    """Name the source of a restore for a title: by its time if all streams come from the same backup."""
    backup_times = {backup.started_at for backup in backups}
    if len(backup_times) == 1:
        return f"the backup of {time_text(*backup_times)}"
    return "the newest backups that have them"


def _advice_for_streams_without_backup(
    keys: list[StreamKey], backups: dict[StreamKey, StreamBackup]
) -> tuple[str, ...]:
    """Return the follow-up that names the streams which no backup contains, or nothing if all have a backup."""
    unsaved = [key for key in keys if key not in backups]
    if not unsaved:
        return ()
    is_or_are = verb(len(unsaved), "is", "are")
    return (f"Look for another copy: {_list_names(unsaved)} {is_or_are} not in the backups",)


def _list_names(streams: Iterable[StreamKey]) -> str:
    """List the first few distinct names of some streams, for a title."""
    return listing(dict.fromkeys(key.name for key in streams), _MAX_NAMES)


def _newest_backup(cluster: Cluster, key: StreamKey) -> StreamBackup | None:
    """Return the newest backup of a stream; ``None`` if it has none, or if the backups were not read."""
    return cluster.backups.value.stream(key.account, key.name) if isinstance(cluster.backups, Seen) else None


def _restore_command(cluster: Cluster, key: StreamKey, backup: StreamBackup | None) -> Doctor:
    """Return the command that restores one stream. Without a known backup, its directory is a placeholder."""
    if backup is not None:
        # name this very backup: from the directory of all backups, the command could pick one made after the loss
        directory = path_argument(backup.folder)
        account_name = backup.account_name
    else:
        account = cluster.account(key.account)
        directory = _ANY_DIRECTORY
        account_name = account.name if account is not None else ""
    arguments = ("restore", directory, *option("--account", account_name or key.account), *option("--stream", key.name))
    return Doctor("backup", arguments, key.account)
