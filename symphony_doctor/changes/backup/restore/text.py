"""The plan and the result of a restore, as text and as JSON."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from datetime import UTC, datetime
from itertools import pairwise
from pathlib import Path
from typing import Any, Final

from msgspec import Struct

from symphony_doctor.changes.backup.restore.plan import (
    RECREATED,
    AccountDecision,
    RestoreAction,
    RestorePlan,
    StreamDecision,
)
from symphony_doctor.changes.backup.restore.result import RestoreResult
from symphony_doctor.changes.backup.saved_gaps import gap_warning
from symphony_doctor.changes.backup.shortfall import has_expired
from symphony_doctor.formats.backup_manifest import SavedStream
from symphony_doctor.model.command import confirmation, doctor_command, shell_line
from symphony_doctor.model.lookup import by_key
from symphony_doctor.model.sizes import format_size
from symphony_doctor.model.words import first_few, plural
from symphony_doctor.sources.backups import Backup

_MAX_LISTED: Final = 4
_OPTIONS_WITH_NAMES: Final = (
    "--account",
    "--stream",
    "--keys",
    "--node",
    "--journal",
    "--profile",
    "--context",
    "--kubernetes",
)
"""The options whose value is never the backup's path, even if it is spelled the same."""

_MAX_LISTED_COPIES: Final = 2
_SKIPPING_ACTIONS: Final = (RestoreAction.REFUSE, RestoreAction.UNCONFIRMED)


def _group_by_reason(pairs: Iterable[tuple[str, str]]) -> Iterator[str]:
    """Yield two lines for each reason: the names that share it, and the reason."""
    groups = by_key((reason, name) for name, reason in pairs)
    for reason, names in groups.items():
        yield f"  {first_few(names, _MAX_LISTED)}"
        yield f"    {reason}"


def rewrite_command(typed: Sequence[str], backup: Backup, folder: Path, *selection: str, verb: str = "") -> str:
    """Return the operator's ``typed`` command line, rewritten to use the backup in ``folder`` instead of ``backup``.

    A plan offers such commands for the next step. A ``selection`` replaces the options that select accounts and
    streams, and a ``verb`` replaces the subcommand. ``--at`` is always dropped, and so is ``--yes-destructive``, so
    that the new command confirms no loss.
    """
    # the subcommand, and all that follows it
    arguments = typed[typed.index("backup") + 1 :] if "backup" in typed else ("restore",)
    kept_arguments = [
        argument
        for previous, argument in pairwise(arguments)
        if not _is_path_of_backup(argument, previous, backup)
        and not _is_dropped_option(argument, previous, has_new_selection=bool(selection))
    ]
    subcommand = verb or arguments[0]
    return shell_line("symphony-doctor", "backup", subcommand, str(folder), *selection, *kept_arguments)


def _is_path_of_backup(argument: str, previous: str, backup: Backup) -> bool:
    """Tell whether an argument of a command line is the backup's folder, or the directory that contains that folder.

    The ``previous`` argument rules out a coincidence: in ``restore orders --stream orders``, only the first ``orders``
    is a path.
    """
    return Path(argument) in {backup.folder, backup.folder.parent} and previous not in _OPTIONS_WITH_NAMES


def _is_dropped_option(argument: str, previous: str, *, has_new_selection: bool) -> bool:
    """Tell whether an argument is an option that a rewritten restore command omits, or the value of such an option.

    The command always omits ``--at`` and ``--yes-destructive``. If it has a new selection, it also omits the options
    that select accounts and streams. A value follows its option after ``=``, or else the option is the ``previous``
    argument.
    """
    dropped_options = {"--at", "--yes-destructive"}
    if has_new_selection:
        if argument == "--deleted-accounts":
            return True  # this option has no value, so the next argument stays
        dropped_options.update(("--account", "--stream"))
    option, _, _ = argument.partition("=")
    return option in dropped_options or previous in dropped_options


def plan_lines(backup: Backup, plan: RestorePlan, typed: Sequence[str]) -> Iterator[str]:
    """Yield the lines of a plan. The operator's choices come last, with commands based on the ``typed`` one."""
    yield f"Backup {backup.folder}, started {backup.manifest.started_at:%Y-%m-%d %H:%M} UTC"
    yield from _account_lines(plan)
    yield from _stream_lines(plan)
    yield from _warning_lines(backup, plan)
    yield from _refusal_lines(plan)
    yield from _Offers(backup, plan, typed).lines()


def _account_lines(plan: RestorePlan) -> Iterator[str]:
    """Yield the lines on the accounts whose JWTs the plan pushes."""
    for action, verb in ((RestoreAction.RESTORE, "Create"), (RestoreAction.REPLACE, "Push the newer JWT of")):
        if steps := [step for step in plan.accounts if step.action is action]:
            names = first_few((plan.names[step.key] for step in steps), _MAX_LISTED)
            yield f"{verb} {plural(len(steps), 'account')}: {names}"
            yield from _group_by_reason((plan.names[step.key], step.reason) for step in steps if step.reason)


def _stream_lines(plan: RestorePlan) -> Iterator[str]:
    """Yield the lines of a plan on its streams: first all that it restores, then the special cases among them.

    These are the streams with fewer replicas, the rebuilt mirrors, and the existing streams that are replaced. The
    streams that stay as they are come last.
    """
    restored = [step for step in plan.streams if step.action.changes]
    if restored:
        yield _restore_heading(restored)
        yield _names_line(plan, restored)
    yield from _fewer_replicas_lines(plan, restored)
    mirrors = [step for step in restored if step.saved.key in plan.mirrors]
    if mirrors:
        yield f"Of these, rebuild {plural(len(mirrors), 'mirror')} from the restored data:"
        yield _names_line(plan, mirrors)
    yield from _existing_stream_lines(plan)


def _names_line(plan: RestorePlan, steps: Iterable[StreamDecision]) -> str:
    """Return an indented line that names the first few of these streams."""
    labels = [plan.label(step.saved.key) for step in steps]
    return f"  {first_few(labels, 2)}"


def _restore_heading(restored: list[StreamDecision]) -> str:
    """Return the line that counts the streams to restore, and the messages and bytes in their archives."""
    archived = [step.saved for step in restored if step.saved.archive]
    messages = sum(stream.messages for stream in archived)
    size = sum(stream.bytes for stream in archived)
    return f"Restore {plural(len(restored), 'stream')} with {messages:,} messages ({format_size(size)}):"


def _fewer_replicas_lines(plan: RestorePlan, restored: list[StreamDecision]) -> Iterator[str]:
    """Yield the streams that are restored with fewer replicas than the policy wants, grouped by the reason."""
    # a stream that is restored has a reason only if its replica count differs from the policy
    reduced = [step for step in restored if step.reason]
    if reduced:
        yield f"Give {plural(len(reduced), 'stream')} fewer replicas:"
        reasons = [(f"{plan.label(step.saved.key)} ({step.replicas})", step.reason) for step in reduced]
        yield from _group_by_reason(reasons)


def _existing_stream_lines(plan: RestorePlan) -> Iterator[str]:
    """Yield the existing streams in three groups: replaced as empty, saved and then replaced, and kept."""
    title_by_action = {
        RestoreAction.REPLACE_EMPTY: "Of these, replace {} without messages:",
        RestoreAction.REPLACE: "Of these, save and then replace {} with {:,} messages:",
        RestoreAction.KEEP: "Keep {}:",
    }
    for action, title in title_by_action.items():
        steps = [step for step in plan.streams if step.action is action and not _is_unsaved_mirror(plan, step)]
        if steps:
            messages = sum(step.existing.messages for step in steps if step.existing)
            yield title.format(plural(len(steps), "existing stream"), messages)
            yield _names_line(plan, steps)


def _is_unsaved_mirror(plan: RestorePlan, step: StreamDecision) -> bool:
    """Tell whether a step rebuilds a mirror without saving it. Its action is ``REPLACE_EMPTY``, even with messages."""
    return step.action is RestoreAction.REPLACE_EMPTY and step.saved.key in plan.mirrors


def _warning_lines(backup: Backup, plan: RestorePlan) -> Iterator[str]:
    """Yield the notes of a plan, and warnings about saved data that has expired or is incomplete."""
    streams = {plan.label(step.saved.key): step.saved for step in plan.streams if step.action.changes}
    if expired := [label for label, stream in streams.items() if has_expired(stream, backup, datetime.now(UTC))]:
        yield f"Saved messages expire at once (max_age or TTL) in {first_few(expired, _MAX_LISTED)}."
    for label, stream in streams.items():
        if stream.warning:
            yield f"When {label} was saved: {stream.warning}."
    yield from plan.notes
    for key, gap in plan.gaps.items():
        yield gap_warning(plan.label(key), gap)
    if not backup.manifest.is_whole:
        yield f"The backup is incomplete. {doctor_command('backup inspect')} lists what it lacks."


def _refusal_lines(plan: RestorePlan) -> Iterator[str]:
    """Yield the accounts and streams that cannot be restored, grouped by the reason."""
    accounts = [step for step in plan.accounts if step.action in _SKIPPING_ACTIONS]
    streams = [step for step in plan.streams if step.action is RestoreAction.REFUSE]
    refusals = [(f"account {plan.names[step.key]}", step.reason) for step in accounts]
    refusals += [(plan.label(step.saved.key), step.reason) for step in streams]
    for omission in plan.omitted:
        label = plan.label((omission.account, omission.stream or "*"))
        refusals.append((label, f"Not in the backup: {omission.reason}"))
    if refusals:
        yield "Cannot restore:"
        yield from _group_by_reason(refusals)


class _Offers(Struct, frozen=True):
    """The last part of a plan's text. Its commands are variants of the ``typed`` command line."""

    backup: Backup
    plan: RestorePlan
    typed: Sequence[str]

    def lines(self) -> Iterator[str]:
        """Yield the data that can stay missing after the restore, with the commands that bring it back."""
        unconfirmed = [step for step in self.plan.streams if step.action is RestoreAction.UNCONFIRMED]
        yield from self._offer_diff()
        yield from self._offer_other_backups()
        if unconfirmed:
            yield from self._list_unconfirmed(unconfirmed)
        yield from self._offer_key_restore()
        if unconfirmed:
            yield from self._offer_replacement(unconfirmed)

    def _offer_diff(self) -> Iterator[str]:
        """Name the existing streams that stay but may have lost data, and offer ``backup diff`` for the buckets."""
        streams = [step.saved for step in self.plan.streams if step.may_lack_data and step.action is RestoreAction.KEEP]
        if not streams:
            return
        labels = [self.plan.label(stream.key) for stream in streams]
        yield f"Only counts and sequences were compared for {first_few(labels, 2)}."
        buckets = [stream for stream in streams if stream.is_bucket]
        advice = " To compare the keys, run:" if buckets else ""
        yield f"They do not show what was deleted.{advice}"
        yield from self._commands(buckets, self.backup.folder, verb="diff")

    def _offer_other_backups(self) -> Iterator[str]:
        """Name the first few other backups that have better copies of streams, with commands to restore those."""
        copies = self.plan.other_copies
        backups = list(dict.fromkeys((copy.folder, copy.is_newer) for copy in copies))
        for folder, is_newer in backups[:_MAX_LISTED]:
            streams = [copy.saved for copy in copies if copy.folder == folder]
            contents = first_few((f"{stream.name} with {stream.messages:,} messages" for stream in streams), 2)
            age = "A newer" if is_newer else "An older"
            yield f"{age} backup has {contents}. To use it, run:"
            yield from self._commands(streams, folder)
        if len({copy.folder for copy in copies}) > _MAX_LISTED:
            yield "Further backups have other streams: see --json."

    def _list_unconfirmed(self, unconfirmed: Sequence[StreamDecision]) -> Iterator[str]:
        """List the streams that are skipped. Those that Symphony has created again share one reason."""
        noun = "existing stream" if all(step.existing for step in unconfirmed) else "stream"
        yield f"Skip {plural(len(unconfirmed), noun)}:"
        recreated = [step for step in unconfirmed if step.confirm_with == RECREATED]
        messages = sum(step.existing.messages for step in recreated if step.existing)
        shared_reason = f"They were created after the backup, and have {messages:,} messages"
        reasons = []
        for step in unconfirmed:
            reason = shared_reason if step.confirm_with == RECREATED else step.reason
            reasons.append((self.plan.label(step.saved.key), reason))
        yield from _group_by_reason(reasons)

    def _offer_key_restore(self) -> Iterator[str]:
        """Offer a command with ``--missing`` instead of the replacement of buckets that clients have written to.

        That command brings back only the deleted keys, so the newer values of clients stay.
        """
        buckets = [step.saved for step in self.plan.streams if _suits_key_restore(step)]
        if buckets:
            yield "To bring back only deleted keys (or, with --keys PATTERN, changed ones), run:"
            yield from self._commands(buckets, self.backup.folder, "--missing")

    def _offer_replacement(self, unconfirmed: Sequence[StreamDecision]) -> Iterator[str]:
        """Offer the command that confirms all replacements, including those that are confirmed already."""
        actions = {RestoreAction.UNCONFIRMED, RestoreAction.REPLACE, RestoreAction.RESTORE}
        words = [step.confirm_with for step in self.plan.streams if step.confirm_with and step.action in actions]
        options = " ".join(confirmation(word) for word in dict.fromkeys(words))
        noun = "streams" if len(unconfirmed) > 1 else "stream"
        verb = "save and then replace" if any(step.existing for step in unconfirmed) else "accept that and restore"
        yield f"To {verb} the whole {noun}, run:"
        yield f"  {rewrite_command(self.typed, self.backup, self.backup.folder)} {options}"

    def _commands(self, streams: Sequence[SavedStream], folder: Path, *options: str, verb: str = "") -> Iterator[str]:
        """Yield commands that select these streams in the backup at ``folder``: one for each of the first accounts.

        ``options`` are added to each command, and a ``verb`` replaces the subcommand that the operator typed.
        """
        names_by_account = by_key((stream.account, stream.name) for stream in streams)
        accounts = list(names_by_account)
        for account in accounts[:_MAX_LISTED]:
            selection = ["--account", self.plan.names.get(account, account)]
            # an account that the plan does not know was deleted, and would not be restored with --stream
            if account in self.plan.names:
                for name in names_by_account[account]:
                    selection += ["--stream", name]
            yield "  " + rewrite_command(self.typed, self.backup, folder, *selection, *options, verb=verb)
        if len(accounts) > _MAX_LISTED:
            yield f"  The same for {plural(len(accounts) - _MAX_LISTED, 'more account')}: see --json"


def result_lines(backup: Backup, plan: RestorePlan, result: RestoreResult, typed: Sequence[str]) -> Iterator[str]:
    """Yield the lines of a result. The verdict comes last.

    ``typed`` is the operator's command line, on which the suggested commands are based.
    """
    yield from _replaced_stream_lines(backup, plan, result, typed)
    yield from result.notes
    for key, gap in result.gaps.items():
        yield gap_warning(plan.label(key), gap)
    if result.failed:
        yield "Failed:"
        yield from _group_by_reason(result.failed.items())
    if result.gaps:
        yield "Another backup can have the missing keys: use `backup restore --missing --at TIME`."
    yield _summary_line(result)
    if result.failed:
        yield f"The restore is incomplete: {len(result.failed)} failed. Remove the cause, and run it again."
    elif not plan.is_complete:
        yield "The restore is incomplete: the plan above names what it leaves out."


def _replaced_stream_lines(
    backup: Backup, plan: RestorePlan, result: RestoreResult, typed: Sequence[str]
) -> Iterator[str]:
    """Yield the folders in which replaced streams were saved, and the command that undoes the first replacement.

    That command is a variant of ``typed``, the operator's command line.
    """
    copies = []
    for key, folders in result.copies.items():
        copies += [(plan.label(key), folder) for folder in folders]
    for label, folder in copies[:_MAX_LISTED_COPIES]:
        yield f"The former stream {label} is saved in {folder}"
    if len(copies) > _MAX_LISTED_COPIES:
        yield f"{doctor_command('fix log')} lists {len(copies) - _MAX_LISTED_COPIES} more."

    # one command serves as an example; a stream's first folder has it as it was before the restore
    for key, folders in result.copies.items():
        if key in result.restored:
            _, name = key
            yield f"To go back to the former {plan.label(key)}, run:"
            yield f"  {rewrite_command(typed, backup, Path(folders[0]), '--stream', name)}"
            break


def _summary_line(result: RestoreResult) -> str:
    """Return the counts of restored streams, messages and accounts, with a sentence on their completeness."""
    summary = f"Restored {plural(len(result.restored), 'stream')} with {sum(result.restored.values()):,} messages"
    if result.accounts:
        summary += f", and {plural(len(result.accounts), 'account')}"
    if not result.restored:
        return f"{summary}."
    if result.gaps:
        return f"{summary}. The backup lacks data of {plural(len(result.gaps), 'stream')}."
    if result.has_expired:
        return f"{summary}. Expired messages are not restored."
    return f"{summary}. Every replica matches the backup."


def document(backup: Backup, plan: RestorePlan, result: RestoreResult | None) -> dict[str, Any]:
    """Return the plan and the result of a restore for ``--json``. A plan that was not applied has no ``result``."""
    is_applied = result is not None
    if result is None:
        result = RestoreResult()
    return {
        "backup": str(backup.folder),
        "started_at": backup.manifest.started_at.isoformat(),
        "applied": is_applied,
        "complete": _is_restore_complete(plan, result, is_applied=is_applied),
        "accounts": [_account_document(step, plan, result) for step in plan.accounts],
        "streams": [_stream_document(step, plan, result) for step in plan.streams],
        "omitted": [
            {"account": omission.account, "name": omission.stream, "reason": omission.reason}
            for omission in plan.omitted
        ],
        "other_backups": [
            {"backup": str(copy.folder), "account": copy.saved.account, "name": copy.saved.name, "newer": copy.is_newer}
            for copy in plan.other_copies
        ],
        "notes": [*plan.notes, *result.notes],
    }


def _is_restore_complete(plan: RestorePlan, result: RestoreResult, *, is_applied: bool) -> bool:
    """Tell whether the plan covers all that was selected, nothing has failed, and no change is left to apply."""
    has_pending_changes = not is_applied and plan.changes
    return plan.is_complete and not result.failed and not has_pending_changes


def _suits_key_restore(step: StreamDecision) -> bool:
    """Tell whether a restore of single keys is an alternative to the replacement of an existing stream.

    The stream must be a key-value bucket without counters, and clients must have written to it, which its last
    sequence shows. A bucket that Symphony has just created on new nodes (``RECREATED``) has only Symphony's own writes.
    """
    if step.action not in {RestoreAction.UNCONFIRMED, RestoreAction.REPLACE_EMPTY}:
        return False
    has_client_writes = step.existing and step.existing.last and step.confirm_with != RECREATED
    can_restore_keys = step.saved.is_bucket and not step.saved.config.get("allow_msg_counter")
    return bool(has_client_writes and can_restore_keys)


def _account_document(step: AccountDecision, plan: RestorePlan, result: RestoreResult) -> dict[str, Any]:
    """Return the decision and the outcome for one account, for ``--json``."""
    name = plan.names[step.key]
    return {
        "account": step.key,
        "name": name,
        "action": step.action.value,
        "reason": step.reason,
        "restored": step.key in result.accounts,
        "error": result.failed.get(name),
    }


def _stream_document(step: StreamDecision, plan: RestorePlan, result: RestoreResult) -> dict[str, Any]:
    """Return one stream for ``--json``: with the actual counts if it was restored, else with the planned ones.

    ``may_lack_data`` means that the existing stream has lost saved messages, or may have. ``gap`` describes the
    reverse: data that the backup lacks. ``confirm_with`` is the word that confirms the replacement of the existing
    stream, and ``replaced_copies`` are the folders in which that stream was saved.
    """
    key = step.saved.key
    return {
        "account": step.saved.account,
        "name": step.saved.name,
        "action": step.action.value,
        "reason": step.reason,
        "may_lack_data": step.may_lack_data,
        "gap": result.gaps.get(key) or plan.gaps.get(key),
        "confirm_with": step.confirm_with or None,
        "replicas": result.replicas.get(key, step.replicas) or None,
        "messages": result.restored.get(key, step.saved.messages),
        "restored": key in result.restored,
        "error": result.failed.get(plan.label(key)),
        "replaced_copies": result.copies.get(key, []),
    }
