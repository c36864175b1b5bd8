"""Loads the actions, and runs the executor with the locks and permits that a plan needs."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping

from symphony_doctor.changes.access import RepairAccess
from symphony_doctor.changes.session import Change
from symphony_doctor.derivation.node_files import compose_files
from symphony_doctor.engine.load import load_actions
from symphony_doctor.engine.providers import BUILT_IN_ACTIONS, Provider
from symphony_doctor.model.action import Action
from symphony_doctor.repairs.executor import Executor
from symphony_doctor.reports.plan import (
    outcome_text,
)
from symphony_doctor.workflows.join.run import join_for_fix


def all_actions(providers: Iterable[Provider], notify: Callable[[str], None]) -> dict[str, Action]:
    """Load the actions, and say which cannot be."""
    loaded = load_actions([BUILT_IN_ACTIONS, *providers])
    for broken in loaded.broken:
        notify(f"not loaded: {broken.origin}: {broken.error}")
    return loaded.actions


def executor_of(change: Change, access: RepairAccess, actions: Mapping[str, Action]) -> Executor:
    """Return the executor of plans and undos. It runs every check, whichever were selected."""
    tell = change.session.dialogue.tell
    return Executor(
        change, actions, access, lambda each: tell(outcome_text(each)), join=join_for_fix, compose=compose_files
    )
