"""``fix undo``: restore the state that the steps of the journal have replaced."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable, Mapping, Sequence
from itertools import chain, groupby
from pathlib import Path
from typing import NamedTuple

import click

from symphony_doctor.changes.backup.keys import writing as key_writing
from symphony_doctor.changes.nodes.shell import NodeFailed, shell_of
from symphony_doctor.changes.repairs.actions.procedure import left_stopped_by_undo
from symphony_doctor.changes.repairs.executor import UndoResult, step_of
from symphony_doctor.changes.repairs.history import (
    JournaledStep,
    choose_steps_to_undo,
    folders_of,
    history,
    plan_of,
    remote_folders_of,
)
from symphony_doctor.changes.session import lasting_keys, system_key
from symphony_doctor.changes.session.access import RepairAccess
from symphony_doctor.changes.session.dialogue import Dialogue
from symphony_doctor.changes.session.journal import JournalEntry
from symphony_doctor.changes.session.session import ChangeSession
from symphony_doctor.common.errors import NotDoneError, UsageError
from symphony_doctor.model.action import PROCEDURE, Action, RepairFailed, RepairRefused, RepairUncertain
from symphony_doctor.model.command import doctor_command
from symphony_doctor.model.words import join_names
from symphony_doctor.sources.request import Request
from symphony_doctor.workflows.backup import keys as backup_keys
from symphony_doctor.workflows.check_selection import load_checks, providers
from symphony_doctor.workflows.fix.steps import all_actions, executor_of
from symphony_doctor.workflows.sessions import with_absolute_paths


class _UndoEntries(NamedTuple):
    """The newest journal entry of a step, and the one with the state that the step has replaced."""

    last: JournalEntry
    before: JournalEntry


async def undo(
    session: ChangeSession,
    wanted: str | None,
    request_of: Callable[[], Request],
    checks_directories: tuple[Path, ...] = (),
) -> None:
    """Undo the ``wanted`` step or plan, else the last plan. Raises ``NotDoneError`` for the steps that are left.

    The last step is undone first, and consecutive scalings of one account together. If the undo of a change to files or
    nodes fails, the earlier steps are skipped.

    ``request_of`` finds out how to reach the cluster. It is called only if servers are needed, and after the
    confirmation. ``checks_directories`` contain plugins, whose actions the steps may use.
    """
    dialogue = session.dialogue
    actions = all_actions(providers(checks_directories), dialogue.warn)
    steps = _select_steps(session, wanted, actions)
    _confirm(dialogue, steps)

    failures: list[str] = []
    remaining_groups = _group_steps(steps, actions)
    while remaining_groups:
        group = remaining_groups.pop(0)
        try:
            results = await _undo_group(group, session, request_of, actions)
        except (RepairRefused, RepairFailed, RepairUncertain) as error:
            results = _failed_results(group, error)
        _print_successes(session, results, names_steps=len(steps) > 1)
        failures += [result.message for result in results if result.has_failed]

        if remaining_groups and _has_blocking_failure(group, results):
            failures.append(_skipped_message(chain.from_iterable(remaining_groups)))
            break
    if failures:
        raise NotDoneError("\n".join(failures))


def _group_steps(steps: Iterable[JournaledStep], actions: Mapping[str, Action]) -> list[list[JournaledStep]]:
    """Split steps into groups that are undone at once: consecutive scalings of one account, or else single steps."""
    return [list(group) for _, group in groupby(steps, lambda past: _group_key(past, actions))]


def _failed_results(group: Iterable[JournaledStep], error: Exception) -> list[UndoResult]:
    """Return a failure for each step of a group whose undo has raised ``error``."""
    step_ids = [past.last.step for past in group]
    return [UndoResult(step_id, f"{step_id} was not undone: {error}", has_failed=True) for step_id in step_ids]


def _has_blocking_failure(group: Sequence[JournaledStep], results: Sequence[UndoResult]) -> bool:
    """Tell whether the undo of a change to files or nodes has failed. The undo of earlier steps can depend on it.

    Such a change is always alone in its group, so only the first step and its result matter.
    """
    return _blocks_earlier_steps(group[0]) and results[0].has_failed


def _skipped_message(steps: Iterable[JournaledStep]) -> str:
    """Return a message that names the steps whose undo was skipped, and the command that undoes one of them."""
    skipped = ", ".join(past.last.step for past in steps)
    return f"Earlier steps were skipped: {skipped}. To undo one of them, run {doctor_command('fix undo STEP')}"


def _print_successes(session: ChangeSession, results: Iterable[UndoResult], *, names_steps: bool) -> None:
    """Print the message of each undo that succeeded. With ``names_steps``, each begins with the ID of its step."""
    for result in results:
        if not result.has_failed:
            prefix = f"{result.step}: " if names_steps else ""
            session.dialogue.notify(f"{prefix}{result.message}")


def _select_steps(session: ChangeSession, wanted: str | None, actions: Mapping[str, Action]) -> list[JournaledStep]:
    """Return the steps to undo, the last one first. Of a plan, report and omit the steps that have no undo."""
    irreversible = frozenset(name for name, action in actions.items() if action.undo is None)
    steps = choose_steps_to_undo(history(session.journal.entries()), wanted, irreversible)
    # a single step without an undo is kept, so that the attempt fails with the reason
    if len(steps) <= 1:
        return steps
    irreversible_entries = [past.last for past in steps if past.last.action in irreversible]
    session.dialogue.show(
        f"{entry.step} stays, {entry.title}: {actions[entry.action].why_no_undo}" for entry in irreversible_entries
    )
    return [past for past in steps if past.last.action not in irreversible]


def _confirm(dialogue: Dialogue, steps: Sequence[JournaledStep]) -> None:
    """Ask whether to undo some steps, except with ``--yes``. Raise if the user declines, or cannot be asked."""
    if dialogue.yes:
        return
    newest = steps[0].last
    if len(steps) == 1:
        description = f"{newest.step}, {newest.title}"
    else:
        description = f"{len(steps)} steps of plan {plan_of(newest.step)}"
        for past in steps:
            dialogue.warn(f"{past.last.step} {past.last.title}")
    stopped_nodes: set[str] = set()
    for past in steps:
        stopped_nodes.update(_left_stopped(past))
    if stopped := sorted(stopped_nodes):
        dialogue.warn(f"Afterwards, {join_names(stopped)} will be stopped. The former files do not allow a safe start.")
    if not dialogue.can_ask:
        raise NotDoneError(f"not a terminal; use --yes to undo {description}")
    if not dialogue.agrees(f"Undo {description}?"):
        raise click.Abort


def _left_stopped(past: JournaledStep) -> list[str]:
    if past.last.action != PROCEDURE or past.before is None:
        return []
    return left_stopped_by_undo(step_of(past.last), past.before.before)


def _group_key(past: JournaledStep, actions: Mapping[str, Action]) -> object:
    """Return a key that is equal for the steps that can be undone together: scalings of one action and one account.

    Any other step gets its unique id, and so stays alone.
    """
    action = actions.get(past.last.action)
    if action is not None and action.scales:
        return action.name, past.last.parameters.get("account")
    return past.last.step


def _blocks_earlier_steps(past: JournaledStep) -> bool:
    """Tell whether the steps before this one must stay if its undo fails.

    That holds for changes of files and nodes, which can depend on each other. They are the steps without a NATS login
    (``access``) in the journal, except for the restore of keys in a key-value bucket.
    """
    return past.last.access is None and past.last.action != key_writing.ACTION


async def _undo_group(
    steps: Sequence[JournaledStep],
    session: ChangeSession,
    request_of: Callable[[], Request],
    actions: Mapping[str, Action],
) -> list[UndoResult]:
    """Undo one step, or several that scaled streams of one account, and return the result of each.

    Files are restored from the journal alone. Any other undo needs the cluster, and ``request_of`` finds out how to
    reach it. Raises ``RepairRefused`` if the journal lacks the former state.
    """
    entries = [_UndoEntries(past.last, past.before) for past in steps if past.before is not None]
    if len(entries) < len(steps):
        raise RepairRefused("the journal has no copy of the old content")
    former_state = entries[0].before
    restores_files = folders_of(former_state) or remote_folders_of(former_state)
    if restores_files:
        return await _restore_files(entries, session, actions)
    return await _undo_in_cluster(entries, session, request_of, actions)


async def _restore_files(
    entries: Sequence[_UndoEntries], session: ChangeSession, actions: Mapping[str, Action]
) -> list[UndoResult]:
    """Undo a change of files, under the locks of the folders that the journal names. No server is asked."""
    former_state = entries[0].before
    local_folders = folders_of(former_state)
    environment = session.request.environment
    shells = {
        folder.place: shell_of(folder.place, folder, environment, "") for folder in remote_folders_of(former_state)
    }
    access = RepairAccess(given={}, directories={str(folder): folder for folder in local_folders}, remote=shells)
    try:
        async with session.change("", nodes=[*local_folders, *shells.values()]) as change:
            return await executor_of(change, access, actions).undo(entries)
    except (UsageError, NodeFailed) as error:
        # a host that cannot be locked fails only its step, so that the caller names all that are left
        raise RepairRefused(str(error)) from None


async def _undo_in_cluster(
    entries: Sequence[_UndoEntries],
    session: ChangeSession,
    request_of: Callable[[], Request],
    actions: Mapping[str, Action],
) -> list[UndoResult]:
    """Read the cluster that ``request_of`` finds, and undo steps that need its servers."""
    # in a thread, because ``request_of`` may search for other hosts with a separate event loop
    request = await asyncio.to_thread(request_of)
    session = session.at(with_absolute_paths(request), checks=load_checks(None, request.judging).checks)
    await session.observe()
    entry = entries[0].last
    # these steps have no ``Action`` that the executor could undo
    is_key_step = entry.action in {key_writing.ACTION, lasting_keys.ACTION, system_key.ACTION}
    async with session.change("", nodes=()) as change:
        if is_key_step:
            message = await _undo_key_step(entry, session)
            return [UndoResult(entry.step, message)]
        return await executor_of(change, session.access, actions).undo(entries)


async def _undo_key_step(entry: JournalEntry, session: ChangeSession) -> str:
    """Undo a journal step that has no ``Action``, and return a message on the result.

    The step has restored keys of a key-value bucket, or added a lasting key to an account, or else added the
    signing key of ``--system-key`` to the system account.
    """
    if entry.action == key_writing.ACTION:
        return await backup_keys.undo(session, entry)
    if entry.action == lasting_keys.ACTION:
        return await lasting_keys.remove(entry, session)
    key = await system_key.find(session.access, session.cluster, session.request.seconds, entry.parameters["node"])
    return await key.remove(entry, session.journal)
