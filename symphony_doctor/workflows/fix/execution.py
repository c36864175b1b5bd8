"""Loads the actions, and runs the executor with the locks and permits that a plan needs."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import AsyncExitStack, contextmanager
from pathlib import Path

from msgspec.structs import replace

from symphony_doctor.changes.access import RepairAccess
from symphony_doctor.changes.session import Change, ChangeSession
from symphony_doctor.derivation.node_files import compose_files
from symphony_doctor.engine.load import load_actions
from symphony_doctor.engine.providers import BUILT_IN_ACTIONS, Provider
from symphony_doctor.model.action import Action
from symphony_doctor.model.plan import Outcome, Permit, Plan
from symphony_doctor.operations.shell import NodeShell
from symphony_doctor.repairs.executor import Executor
from symphony_doctor.reports.plan import (
    outcome_text,
)
from symphony_doctor.workflows.fix.adoption import restore_for_fix
from symphony_doctor.workflows.fix.partial_edits import roll_back_partial_edits
from symphony_doctor.workflows.fix.planner import with_permits
from symphony_doctor.workflows.fix.restarts import renamed_nodes
from symphony_doctor.workflows.fix.saved_identity import SavedIdentities
from symphony_doctor.workflows.join.run import join_for_fix


def all_actions(providers: Iterable[Provider], notify: Callable[[str], None]) -> dict[str, Action]:
    """Load the built-in actions and those of the ``providers``. ``notify`` gets a message for each failure."""
    loaded = load_actions([BUILT_IN_ACTIONS, *providers])
    for broken in loaded.broken:
        notify(f"not loaded: {broken.origin}: {broken.error}")
    return loaded.actions


def executor_of(change: Change, access: RepairAccess, actions: Mapping[str, Action]) -> Executor:
    """Return the executor of plans and undos. It runs every check, whichever were selected."""
    dialogue = change.session.dialogue
    return Executor(
        change=change,
        actions=actions,
        repair_access=access,
        tell_outcome=lambda outcome: dialogue.tell(outcome_text(outcome, dialogue.width)),
        join=join_for_fix,
        compose=compose_files,
        restore=restore_for_fix,
        saved_files=SavedIdentities(change.session.options.backup_secret).files,
    )


async def execute_plan(
    session: ChangeSession, plan: Plan, permits: frozenset[Permit], access: RepairAccess, actions: Mapping[str, Action]
) -> tuple[Outcome, ...]:
    """Take the locks, apply the steps of a confirmed plan, and roll back partial edits. Raises ``Outdated``.

    An edit is partial if another edit of the same node or finding was not applied.
    """
    edited_nodes = _edited_nodes(plan)
    nodes_to_lock: list[NodeShell | Path] = []
    if edited_nodes:
        nodes_to_lock = [*access.directories.values(), *access.remote.values()]
    async with session.change("", nodes=nodes_to_lock) as change, AsyncExitStack() as stack:
        for shell in access.remote.values():
            if shell.name in edited_nodes:
                # the files of a pod that fails to start can be reached only through a helper pod
                await stack.enter_async_context(shell.mounted())
        # a step that joins nodes into a cluster reads its permits from the options of the session
        with _granting(session, permits):
            executor = executor_of(change, access, actions)
            outcomes = await executor.carry_out(plan)
            return await roll_back_partial_edits(executor, outcomes)


def _edited_nodes(plan: Plan) -> set[str | None]:
    """Return the nodes whose files a plan changes.

    A step without a NATS login (``access``) works on files. If it names no node, it adds ``None``, so that the result
    is not empty and the caller still takes the locks.
    """
    nodes = set()
    for planned in plan.steps:
        step = planned.step
        if step.access is None:
            nodes.add(dict(step.parameters).get("node"))
        if step.rebuilds:
            nodes.add(step.rebuilds)
    return nodes


@contextmanager
def _granting(session: ChangeSession, permits: frozenset[Permit]) -> Iterator[None]:
    """Add permits to the options of a session for the duration of a block."""
    original = session.options
    session.options = with_permits(original, permits)
    try:
        yield
    finally:
        session.options = original


@contextmanager
def keeping_node_names(session: ChangeSession, plan: Plan) -> Iterator[None]:
    """Keep the present names of the nodes whose server_name a plan changes, for the duration of a block.

    A diagnosis after the edit could otherwise rename such a node, while the plan restarts it under its old name.
    """
    original = session.request
    renamed = renamed_nodes(plan.steps)
    names_by_directory = {node.directory: node.name for node in session.cluster.nodes if node.name in renamed}
    directories = []
    for directory in original.directories:
        name = names_by_directory.get(directory.place, directory.name)
        directories.append(replace(directory, name=name))
    pinned = replace(original, directories=tuple(directories))
    if pinned == original:
        yield
        return
    session.request = pinned
    try:
        yield
    finally:
        session.request = original
