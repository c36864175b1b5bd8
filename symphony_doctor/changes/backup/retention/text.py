"""The removal of old backups in the plan and the result of ``backup save``, as text and as JSON."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Any, Final

from symphony_doctor.changes.backup.retention.losses import BackupLoss
from symphony_doctor.changes.backup.retention.policy import BackupRemoval, BackupRetention
from symphony_doctor.changes.backup.save.text import warning_lines
from symphony_doctor.model.words import first_few, plural, wrap

_MAX_WARNINGS: Final = 5


def removal_plan_lines(keep: BackupRetention, removal: BackupRemoval) -> Iterator[str]:
    """Yield the lines of a plan that name the backups to remove, and the data that no other backup has."""
    yield f"  Then remove {keep}"
    names = ", ".join(folder.name for folder in removal.folders) or "none"
    yield from wrap(f"To be removed: {names}", 79, "    ", "    ")
    if removal.losses:
        yield from _loss_warnings(removal.losses, "{data} will be lost with {backup}")
        yield "To keep such a backup, move its folder to another directory first."


def removal_result_lines(removal: BackupRemoval) -> Iterator[str]:
    """Yield the removed backups, and the warnings about lost data and postponed removals."""
    if names := [folder.name for folder in removal.folders]:
        yield f"Removed {plural(len(names), 'old backup')}: {first_few(names, 2)}"
    if dropped := _dropped_streams(removal):
        yield from warning_lines([f"No backup has these deleted or excluded streams now: {first_few(dropped, 5)}"])
    partial_losses = [loss for loss in removal.losses if not loss.is_only_copy]
    yield from _loss_warnings(partial_losses, "The removal of {backup} has deleted {data}")
    if removal.spared:
        yield from _loss_warnings(removal.spared, "{data} would be lost with {backup}")
        yield "The plan did not name this loss, so such a backup stays until the next run."


def removal_document(removal: BackupRemoval) -> dict[str, Any]:
    """Return the keys of ``--json`` for a removal, planned or done."""
    return {
        "removed": [str(folder) for folder in removal.folders],
        "dropped_streams": _dropped_streams(removal),
        "losses": [_loss_document(loss) for loss in removal.losses],
        "spared": [_loss_document(loss) for loss in removal.spared],
    }


def _dropped_streams(removal: BackupRemoval) -> list[str]:
    """Return the sorted names of the streams whose only saved copy is removed."""
    keys = {loss.key for loss in removal.losses if loss.is_only_copy}
    return sorted(name for _, name in keys)


def _loss_document(loss: BackupLoss) -> dict[str, Any]:
    """Return a loss for ``--json``."""
    account, name = loss.key
    return {
        "backup": str(loss.folder),
        "account": account,
        "name": name,
        "only_copy": loss.is_only_copy,
        "unit": loss.noun,
        "total": loss.total,
        "lost": loss.lost,
    }


def _loss_warnings(losses: Sequence[BackupLoss], sentence: str) -> Iterator[str]:
    """Yield a warning for each of the streams that lose most, with the newest backup that has its data.

    ``losses`` has the newest backup first. ``sentence`` is a template with the fields ``data`` and ``backup``.
    """
    by_stream = {}
    for loss in reversed(losses):
        by_stream[loss.key] = loss
    largest_first = sorted(by_stream.values(), key=lambda loss: (-loss.lost, loss.key))
    yield from warning_lines(
        sentence.format(data=_lost_data(loss), backup=loss.folder.name) for loss in largest_first[:_MAX_WARNINGS]
    )
    if len(by_stream) > _MAX_WARNINGS:
        yield f"Warning: The same applies to {plural(len(by_stream) - _MAX_WARNINGS, 'more stream')}. --json lists all."


def _lost_data(loss: BackupLoss) -> str:
    """Describe the lost data in a phrase, such as ``7 of 9 keys of alice/KV_orders``."""
    _, name = loss.key
    stream = f"{loss.account_name}/{name}"
    if loss.is_only_copy:
        return f"The only saved copy of stream {stream}"
    noun = loss.noun if loss.total == 1 else f"{loss.noun}s"
    return f"{loss.lost:,} of {loss.total:,} {noun} of {stream}"
