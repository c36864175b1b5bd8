"""The remedy for lost streams: `symphony-doctor backup restore`."""

from __future__ import annotations

from collections.abc import Iterable

from symphony_doctor.api import Cluster, Doctor, Remedy, Risk, Seen, StreamBackup, StreamKey, path_argument

from ..common.wording import listing, time_words, verb
from .commands import option
from .procedures import MAX_STREAMS, step

_ANY_DIRECTORY = "DIR"
_MAX_NAMES = 3


def is_saved(cluster: Cluster, streams: Iterable[StreamKey]) -> bool:
    """Tell whether the inventory's backups have any of some streams."""
    return any(_saved(cluster, key) for key in streams)


def restore_from_backup(
    cluster: Cluster, streams: Iterable[StreamKey], *, lead: str = "", then: str = "", replaces: bool = False
) -> Remedy:
    """Restore streams, each from the newest backup that has it.

    ``lead`` and ``then`` are sentences before and after the title. Without ``replaces``, the streams must be gone or
    empty. The command has no option that confirms anything, so it shows its plan and asks.
    """
    every = sorted(set(streams))
    saved = {key: found for key in every if (found := _saved(cluster, key)) is not None}
    if saved:
        times = {each.started_at for each in saved.values()}
        source = f"the backup of {time_words(*times)}" if len(times) == 1 else "the newest backups that have them"
        title = f"Restore {_names(saved)} from {source}"
        if others := [key for key in every if key not in saved]:
            title += f". {_names(others)} {verb(len(others), 'is', 'are')} not in the backups"
    else:
        which = "another backup" if isinstance(cluster.backups, Seen) else "a backup"
        title = f"If you have {which}, restore {_names(every)} from it. Replace {_ANY_DIRECTORY} with its directory"
    restored = [*saved] or every
    left = len(restored) - MAX_STREAMS
    return Remedy(
        ". ".join(filter(None, (lead, title, then))),
        (
            *(_restore(cluster, key, saved.get(key)) for key in restored[:MAX_STREAMS]),
            *(step(f"Restore the other {left} streams in the same way") if left > 0 else ()),
        ),
        Risk.DESTRUCTIVE if replaces else Risk.SAFE,
    )


def _names(streams: Iterable[StreamKey]) -> str:
    return listing(dict.fromkeys(key.name for key in streams), _MAX_NAMES)


def _saved(cluster: Cluster, key: StreamKey) -> StreamBackup | None:
    return cluster.backups.value.stream(key.account, key.name) if isinstance(cluster.backups, Seen) else None


def _restore(cluster: Cluster, key: StreamKey, saved: StreamBackup | None) -> Doctor:
    if saved is not None:
        # not the directory itself: a backup that is saved after the loss becomes its newest one
        directory = path_argument(saved.folder)
        name = saved.account_name
    else:
        account = cluster.account(key.account)
        directory = _ANY_DIRECTORY
        name = account.name if account is not None else ""
    arguments = ("restore", directory, *option("--account", name or key.account), *option("--stream", key.name))
    return Doctor("backup", arguments, key.account)
