"""``fix undo``: put back what the steps of the journal have replaced."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping, Sequence
from itertools import groupby

import click

from symphony_doctor.backup.keys import writing as key_writing
from symphony_doctor.changes import lasting_keys, system_key
from symphony_doctor.changes.access import RepairAccess
from symphony_doctor.changes.node_shell import shell_of
from symphony_doctor.changes.session import ChangeSession
from symphony_doctor.errors import NotDoneError
from symphony_doctor.model.action import Action, RepairFailed, RepairRefused, RepairUncertain
from symphony_doctor.model.command import doctor_command
from symphony_doctor.repairs.executor import Undone
from symphony_doctor.repairs.history import (
    PastStep,
    choose_steps_to_undo,
    folders_of,
    history,
    plan_of,
    remote_folders_of,
)
from symphony_doctor.sources.request import Request
from symphony_doctor.workflows.backup import keys as backup_keys
from symphony_doctor.workflows.check_selection import load_checks, providers
from symphony_doctor.workflows.fix.execution import all_actions, executor_of
from symphony_doctor.workflows.sessions import with_absolute_paths


async def undo(session: ChangeSession, wanted: str | None, request_of: Callable[[], Request]) -> None:
    """Undo the ``wanted`` step or plan, else the last plan. Raises ``NotDoneError`` for the steps that are left.

    ``request_of`` is called only if servers are needed, and after the confirmation.
    """
    dialogue = session.dialogue
    actions = all_actions(providers(()), dialogue.warn)
    steps = _confirmed_steps(session, wanted, actions)

    def group_of(past: PastStep) -> object:
        action = actions.get(past.last.action)
        return (action.name, past.last.parameters.get("account")) if action and action.scales else past.last.step

    left: list[str] = []
    groups = [list(each) for _, each in groupby(steps, group_of)]
    while groups:
        group = groups.pop(0)
        try:
            results = await _undo_group(group, session, request_of, actions)
        except (RepairRefused, RepairFailed, RepairUncertain) as error:
            results = [
                Undone(each.last.step, f"{each.last.step} was not undone: {error}", has_failed=True) for each in group
            ]
        for each in results:
            if not each.has_failed:
                dialogue.tell(f"{each.step}: {each.words}" if len(steps) > 1 else each.words)
        left += [each.words for each in results if each.has_failed]
        # streams do not depend on each other, but files and nodes can
        blocks_others = group[0].last.access is None and group[0].last.action != key_writing.ACTION
        if groups and blocks_others and results[0].has_failed:
            names = ", ".join(each.last.step for rest in groups for each in rest)
            left.append(
                f"Earlier steps were skipped: {names}. To undo one of them, run {doctor_command('fix undo STEP')}"
            )
            break
    if left:
        raise NotDoneError("\n".join(left))


def _confirmed_steps(session: ChangeSession, wanted: str | None, actions: Mapping[str, Action]) -> list[PastStep]:
    dialogue = session.dialogue
    final = frozenset(name for name, action in actions.items() if action.undo is None)
    steps = choose_steps_to_undo(history(session.journal.entries()), wanted, final)
    if len(steps) > 1:
        staying = (each.last for each in steps if each.last.action in final)
        dialogue.show(f"{each.step} stays, {each.title}: {actions[each.action].why_no_undo}" for each in staying)
        steps = [each for each in steps if each.last.action not in final]
    if dialogue.yes:
        return steps
    last = steps[0].last
    what = f"{last.step}, {last.title}" if len(steps) == 1 else f"{len(steps)} steps of plan {plan_of(last.step)}"
    for each in steps if len(steps) > 1 else ():
        dialogue.warn(f"{each.last.step} {each.last.title}")
    if not dialogue.can_ask:
        raise NotDoneError(f"not a terminal; use --yes to undo {what}")
    if not dialogue.agrees(f"Undo {what}?"):
        raise click.Abort
    return steps


async def _undo_group(
    steps: Sequence[PastStep], session: ChangeSession, request_of: Callable[[], Request], actions: Mapping[str, Action]
) -> list[Undone]:
    """Put back one step, or several that scaled streams of one account."""
    entries = [(each.last, each.before) for each in steps if each.before is not None]
    if len(entries) < len(steps):
        raise RepairRefused("the journal has no copy of the old content")
    last, before = entries[0]
    folders = folders_of(before)
    remote = remote_folders_of(before)
    if folders or remote:
        # files are put back by the journal alone: no server is asked
        shells = {each.place: shell_of(each.place, each, session.request.environment, "") for each in remote}
        access = RepairAccess({}, {str(folder): folder for folder in folders}, remote=shells)
        async with session.change("", nodes=[*folders, *shells.values()]) as change:
            return await executor_of(change, access, actions).undo(entries)
    # the search for other hosts runs its own event loop
    session = session.at(with_absolute_paths(await asyncio.to_thread(request_of)))
    session.checks = load_checks(None, session.request.judging).checks
    await session.observe()
    async with session.change("", nodes=()) as change:
        if last.action == key_writing.ACTION:
            return [Undone(last.step, await backup_keys.undo(session, last))]
        if last.action == lasting_keys.ACTION:
            return [Undone(last.step, await lasting_keys.remove(last, session))]
        if last.action != system_key.ACTION:
            return await executor_of(change, session.access, actions).undo(entries)
        key = await system_key.find(session.access, session.cluster, session.request.seconds, last.parameters["node"])
        return [Undone(last.step, await key.remove(last, session.journal))]
