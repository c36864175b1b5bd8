"""The plan and the result of a restore, as text and as JSON."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from datetime import UTC, datetime
from itertools import pairwise
from pathlib import Path
from typing import Any, Final

from symphony_doctor.backup.restore.plan import RECREATED, Action, RestorePlan, StreamStep
from symphony_doctor.backup.restore.result import Result
from symphony_doctor.backup.saved_gaps import gap_warning
from symphony_doctor.backup.shortfall import has_expired
from symphony_doctor.formats.backup_manifest import SavedStream
from symphony_doctor.model.command import confirmation, doctor_command, shell_line
from symphony_doctor.model.lookup import by_key
from symphony_doctor.model.sizes import size_words
from symphony_doctor.model.words import first_few, plural
from symphony_doctor.sources.backups import Backup

_FEW: Final = 4
_NAMING: Final = ("--account", "--stream", "--keys", "--node", "--journal", "--profile", "--context", "--kubernetes")
_LEFT_OUT: Final = (Action.REFUSE, Action.UNCONFIRMED)


def _grouped(pairs: Iterable[tuple[str, str]]) -> Iterator[str]:
    """Yield two lines for each reason: the names that share it, and the reason."""
    groups = by_key((reason, name) for name, reason in pairs)
    for reason, names in groups.items():
        yield f"  {first_few(names, _FEW)}"
        yield f"    {reason}"


def retyped(typed: Sequence[str], backup: Backup, folder: Path, *selection: str, verb: str = "") -> str:
    """Return the command that was typed for a backup, with another folder or selection, and no consent to a loss."""
    dropped = {"--at", "--yes-destructive", *(("--account", "--stream") if selection else ())}
    words = typed[typed.index("backup") + 1 :] if "backup" in typed else ("restore",)
    places = {backup.folder, backup.folder.parent}
    pairs = [(before, it) for before, it in pairwise(words) if Path(it) not in places or before in _NAMING]
    kept = [it for before, it in pairs if dropped.isdisjoint((before, it.partition("=")[0]))]
    kept = [it for it in kept if not (selection and it == "--deleted-accounts")]
    return shell_line("symphony-doctor", "backup", verb or words[0], str(folder), *selection, *kept)


def plan_lines(backup: Backup, plan: RestorePlan, typed: Sequence[str]) -> Iterator[str]:
    """Yield the lines of a plan. What needs a decision comes last."""
    yield f"Backup {backup.folder}, started {backup.manifest.started_at:%Y-%m-%d %H:%M} UTC"
    for action, verb in ((Action.RESTORE, "Create"), (Action.REPLACE, "Push the newer JWT of")):
        if chosen := [each for each in plan.accounts if each.action is action]:
            names = first_few((plan.names[each.key] for each in chosen), _FEW)
            yield f"{verb} {plural(len(chosen), 'account')}: {names}"
            yield from _grouped((plan.names[each.key], each.reason) for each in chosen if each.reason)
    yield from _stream_lines(plan)
    saved = {plan.label(each.saved.key): each.saved for each in plan.streams if each.action.changes}
    if late := [name for name, each in saved.items() if has_expired(each, backup, datetime.now(UTC))]:
        yield f"Saved messages expire at once (max_age or TTL) in {first_few(late, _FEW)}."
    yield from (f"When {name} was saved: {each.warning}." for name, each in saved.items() if each.warning)
    yield from plan.notes
    yield from (gap_warning(plan.label(key), gap) for key, gap in plan.gaps.items())
    if not backup.manifest.is_whole:
        yield f"The backup is incomplete. {doctor_command('backup inspect')} lists what it lacks."
    refused = [(f"account {plan.names[each.key]}", each.reason) for each in plan.accounts if each.action in _LEFT_OUT]
    refused += [(plan.label(each.saved.key), each.reason) for each in plan.streams if each.action is Action.REFUSE]
    refused += [(plan.label((it.account, it.stream or "*")), f"Not in the backup: {it.reason}") for it in plan.omitted]
    if refused:
        yield "Cannot restore:"
        yield from _grouped(refused)
    yield from _choice_lines(backup, plan, typed)


def _choice_lines(backup: Backup, plan: RestorePlan, typed: Sequence[str]) -> Iterator[str]:
    """Yield what can stay missing, each with the command that brings it back."""

    def commands(streams: Sequence[SavedStream], folder: Path, *more: str, verb: str = "") -> Iterator[str]:
        for key in (keys := [*dict.fromkeys(each.account for each in streams)])[:_FEW]:
            # with --stream, a deleted account would not be restored
            names = (x for it in streams if it.account == key in plan.names for x in ("--stream", it.name))
            yield "  " + retyped(typed, backup, folder, "--account", plan.names.get(key, key), *names, *more, verb=verb)
        yield from [f"  Likewise for {plural(len(keys) - _FEW, 'more account')}: see --json"] * (len(keys) > _FEW)

    if unsure := [each.saved for each in plan.streams if each.may_lack and each.action is Action.KEEP]:
        yield f"Only counts and sequences were compared for {first_few((plan.label(it.key) for it in unsure), 2)}."
        yield "They do not show what was deleted." + " To compare the keys, run:" * any(it.is_bucket for it in unsure)
        yield from commands([each for each in unsure if each.is_bucket], backup.folder, verb="diff")
    for folder, is_newer in [*dict.fromkeys((each.folder, each.is_newer) for each in plan.others)][:_FEW]:
        copies = [each.saved for each in plan.others if each.folder == folder]
        counts = first_few((f"{each.name} with {each.messages:,} messages" for each in copies), 2)
        yield f"{'A newer' if is_newer else 'An older'} backup has {counts}. To use it, run:"
        yield from commands(copies, folder)
    yield from ["Further backups have other streams: see --json."] * (len({it.folder for it in plan.others}) > _FEW)
    if skipped := [each for each in plan.streams if each.action is Action.UNCONFIRMED]:
        yield f"Skip {plural(len(skipped), 'existing stream')}:"
        count = sum(each.existing.messages for each in skipped if each.existing and each.word == RECREATED)
        new = f"They were created after the backup, and have {count:,} messages"
        yield from _grouped((plan.label(it.saved.key), new if it.word == RECREATED else it.reason) for it in skipped)
    live = (it for it in plan.streams if it.action in {Action.UNCONFIRMED, Action.REPLACE_EMPTY} and it.saved.is_bucket)
    in_use = (it.saved for it in live if it.existing and it.existing.last and it.word != RECREATED)
    if kept := [saved for saved in in_use if not saved.config.get("allow_msg_counter")]:
        yield "To bring back only deleted keys (or, with --keys PATTERN, changed ones), run:"
        yield from commands(kept, backup.folder, "--missing")
    if skipped:
        words = (it.word for it in plan.streams if it.word and it.action in {Action.UNCONFIRMED, Action.REPLACE})
        yield f"To save and then replace the whole stream{'s' * (len(skipped) > 1)}, run:"
        yield f"  {retyped(typed, backup, backup.folder)} {' '.join(map(confirmation, dict.fromkeys(words)))}"


def _stream_lines(plan: RestorePlan) -> Iterator[str]:
    def names(steps: Iterable[StreamStep]) -> str:
        return f"  {first_few((plan.label(each.saved.key) for each in steps), 2)}"

    if restored := [each for each in plan.streams if each.action.changes]:
        archives = [each.saved for each in restored if each.saved.archive]
        messages = sum(each.messages for each in archives)
        size = sum(each.bytes for each in archives)
        yield f"Restore {plural(len(restored), 'stream')} with {messages:,} messages ({size_words(size)}):"
        yield names(restored)
    if fewer := [each for each in restored if each.reason]:
        yield f"Give {plural(len(fewer), 'stream')} fewer replicas:"
        yield from _grouped((f"{plan.label(each.saved.key)} ({each.replicas})", each.reason) for each in fewer)
    if mirrors := [each for each in restored if each.saved.key in plan.mirrors]:
        yield f"Of these, rebuild {plural(len(mirrors), 'mirror')} from the restored data:"
        yield names(mirrors)
    views = {each.saved.key for each in mirrors if each.action is Action.REPLACE_EMPTY}
    for action, title in (
        (Action.REPLACE_EMPTY, "Of these, replace {} without messages:"),
        (Action.REPLACE, "Of these, save and then replace {} with {:,} messages:"),
        (Action.KEEP, "Keep {}:"),
    ):
        if chosen := [each for each in plan.streams if each.action is action and each.saved.key not in views]:
            messages = sum(each.existing.messages for each in chosen if each.existing)
            yield title.format(plural(len(chosen), "existing stream"), messages)
            yield names(chosen)


def result_lines(backup: Backup, plan: RestorePlan, result: Result, typed: Sequence[str]) -> Iterator[str]:
    """Yield the lines of a result. The verdict comes last."""
    copies = [(plan.label(key), each) for key, folders in result.copies.items() for each in folders]
    yield from (f"The former stream {label} is saved in {folder}" for label, folder in copies[:2])
    yield from [f"{len(copies) - 2} more are beside them: see {doctor_command('fix log')}."] if copies[2:] else ()
    for key in [each for each in result.copies if each in result.restored][:1]:
        yield f"To go back to the former {plan.label(key)}, run:"
        yield f"  {retyped(typed, backup, Path(result.copies[key][0]), '--stream', key[1])}"
    yield from result.notes
    yield from (gap_warning(plan.label(key), gap) for key, gap in result.gaps.items())
    if result.failed:
        yield "Failed:"
        yield from _grouped(result.failed.items())
    done = f"Restored {plural(len(result.restored), 'stream')} with {sum(result.restored.values()):,} messages"
    done += f", and {plural(len(result.accounts), 'account')}." if result.accounts else "."
    verdict = " Expired messages are not restored." if result.has_expired else " Every replica matches the backup."
    if result.gaps:
        yield "Another backup can have the missing keys: use `backup restore --missing --at TIME`."
        verdict = f" The backup lacks data of {plural(len(result.gaps), 'stream')}."
    yield done + (verdict if result.restored else "")
    if result.failed:
        yield f"The restore is incomplete: {len(result.failed)} failed. Remove the cause, and run it again."
    elif not plan.is_complete:
        yield "The restore is incomplete: the plan above names what it leaves out."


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
                "may_lack_data": each.may_lack,
                "gap": done.gaps.get(each.saved.key) or plan.gaps.get(each.saved.key),
                "confirm_with": each.word or None,
                "replicas": done.replicas.get(each.saved.key, each.replicas) or None,
                "messages": done.restored.get(each.saved.key, each.saved.messages),
                "restored": each.saved.key in done.restored,
                "error": done.failed.get(plan.label(each.saved.key)),
                "replaced_copies": done.copies.get(each.saved.key, []),
            }
            for each in plan.streams
        ],
        "omitted": [{"account": each.account, "name": each.stream, "reason": each.reason} for each in plan.omitted],
        "other_backups": [
            {"backup": str(it.folder), "account": it.saved.account, "name": it.saved.name, "newer": it.is_newer}
            for it in plan.others
        ],
        "notes": [*plan.notes, *done.notes],
    }
