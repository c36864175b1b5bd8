"""The plan and the result of a restore, as text and as JSON."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Any, Final

from symphony_doctor.backup.restore_plan import Action, RestorePlan, StreamStep
from symphony_doctor.backup.restore_run import Result
from symphony_doctor.model.command import confirmation
from symphony_doctor.model.sizes import size_words
from symphony_doctor.model.words import first_few, plural
from symphony_doctor.sources.backups import Backup

_FEW: Final = 4


def _grouped(pairs: Iterable[tuple[str, str]]) -> Iterator[str]:
    """Yield two lines for each reason: the names that share it, and the reason."""
    groups: dict[str, list[str]] = {}
    for name, reason in pairs:
        groups.setdefault(reason, []).append(name)
    for reason, names in groups.items():
        yield f"  {first_few(names, _FEW)}"
        yield f"    {reason}"


def plan_lines(backup: Backup, plan: RestorePlan) -> Iterator[str]:
    """Yield the lines of a plan. What needs a decision comes last."""
    yield f"Backup {backup.folder}, started {backup.manifest.started_at:%Y-%m-%d %H:%M} UTC"
    for action, verb in ((Action.RESTORE, "Create"), (Action.REPLACE, "Push the newer JWT of")):
        if chosen := [each for each in plan.accounts if each.action is action]:
            names = first_few((plan.names[each.key] for each in chosen), _FEW)
            yield f"{verb} {plural(len(chosen), 'account')}: {names}"
            yield from _grouped((plan.names[each.key], each.reason) for each in chosen if each.reason)
    yield from _stream_lines(plan)
    yield from plan.notes
    refused = [(f"account {plan.names[each.key]}", each.reason) for each in plan.accounts if _is_left_out(each.action)]
    refused += [(plan.label(each.saved.key), each.reason) for each in plan.streams if each.action is Action.REFUSE]
    if refused:
        yield "Cannot restore:"
        yield from _grouped(refused)
    if unconfirmed := [each for each in plan.streams if each.action is Action.UNCONFIRMED]:
        yield f"Skip {plural(len(unconfirmed), 'existing stream')}:"
        yield from _grouped((plan.label(each.saved.key), each.reason) for each in unconfirmed)
        yield f"To save and then replace {'it' if len(unconfirmed) == 1 else 'them'}, add:"
        yield f"  {' '.join(dict.fromkeys(confirmation(each.word) for each in unconfirmed))}"


def _stream_lines(plan: RestorePlan) -> Iterator[str]:
    def names(steps: Iterable[StreamStep]) -> str:
        return f"  {first_few((plan.label(each.saved.key) for each in steps), 2)}"

    if restored := [each for each in plan.streams if each.action.changes]:
        archives = [each.saved for each in restored if each.saved.archive]
        messages, size = sum(each.messages for each in archives), sum(each.bytes for each in archives)
        yield f"Restore {plural(len(restored), 'stream')} with {messages:,} messages ({size_words(size)}):"
        yield names(restored)
    if fewer := [each for each in restored if each.reason]:
        yield f"Give {plural(len(fewer), 'stream')} fewer replicas:"
        yield from _grouped((f"{plan.label(each.saved.key)} ({each.replicas})", each.reason) for each in fewer)
    for action, title in (
        (Action.REPLACE_EMPTY, "Of these, replace {} without messages:"),
        (Action.REPLACE, "Of these, save and then replace {} with {:,} messages:"),
        (Action.KEEP, "Keep {}:"),
    ):
        if chosen := [each for each in plan.streams if each.action is action]:
            messages = sum(each.existing.messages for each in chosen if each.existing)
            yield title.format(plural(len(chosen), "existing stream"), messages)
            yield names(chosen)


def _is_left_out(action: Action) -> bool:
    return action in {Action.REFUSE, Action.UNCONFIRMED}


def result_lines(plan: RestorePlan, result: Result) -> Iterator[str]:
    """Yield the lines of a result. The verdict comes last."""
    yield from result.notes
    for key, folders in result.copies.items():
        yield from (f"The replaced stream {plan.label(key)} is saved in {each}" for each in folders)
    if result.copies:
        yield "To go back, give such a folder to `symphony-doctor backup restore`."
    if result.failed:
        yield "Failed:"
        yield from _grouped(result.failed.items())
    done = f"Restored {plural(len(result.restored), 'stream')} with {sum(result.restored.values()):,} messages"
    done += f", and {plural(len(result.accounts), 'account')}." if result.accounts else "."
    yield done + (" Every replica matches the backup." if result.restored else "")
    left = sum(_is_left_out(each.action) for each in plan.streams) + sum(
        _is_left_out(each.action) for each in plan.accounts
    )
    if result.failed:
        yield f"The restore is incomplete: {len(result.failed)} failed. Run the same command again to continue."
    elif left:
        yield f"The restore is incomplete: the plan above leaves out {left}."


def document(backup: Backup, plan: RestorePlan, result: Result | None) -> dict[str, Any]:
    """Return plan and result for ``--json``. Without a result, nothing was changed."""
    done = result or Result()
    return {
        "backup": str(backup.folder),
        "started_at": backup.manifest.started_at.isoformat(),
        "applied": result is not None,
        "complete": plan.is_complete and not done.failed and (result is not None or not plan.changes),
        "accounts": [
            {
                "account": each.key,
                "name": plan.names[each.key],
                "action": each.action.value,
                "reason": each.reason,
                "restored": each.key in done.accounts,
                "error": done.failed.get(plan.names[each.key]),
            }
            for each in plan.accounts
        ],
        "streams": [
            {
                "account": each.saved.account,
                "name": each.saved.name,
                "action": each.action.value,
                "reason": each.reason,
                "confirm_with": each.word or None,
                "replicas": each.replicas or None,
                "messages": done.restored.get(each.saved.key, each.saved.messages),
                "restored": each.saved.key in done.restored,
                "error": done.failed.get(plan.label(each.saved.key)),
                "replaced_copies": done.copies.get(each.saved.key, []),
            }
            for each in plan.streams
        ],
        "notes": [*plan.notes, *done.notes],
    }
