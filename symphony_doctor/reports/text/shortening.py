"""Shortens a problem to fit the screen, and removes the commands that the next steps replace."""

from __future__ import annotations

from collections.abc import Sequence
from enum import IntEnum

from msgspec.structs import replace

from symphony_doctor.reports._next_steps import NextStep
from symphony_doctor.reports._problems import Problem, Repair


class Omitted(IntEnum):
    """The parts that a screen leaves to ``-v``. Each level includes those before it."""

    NOTHING = 0
    MANUAL_STEPS = 1
    """only those that the final command replaces or precedes"""
    PASSED_AREAS = 2
    ALL_AREAS = 3
    RELATED_FINDINGS = 4
    FALLBACKS = 5
    """the remedies for the case that the final command does not help"""


def is_covered(repair: Repair, next_steps: Sequence[NextStep]) -> bool:
    """Tell whether a command at the end of the report applies this remedy, or must come before it."""
    return any(step.reads_nodes or step.command in repair.fix_commands for step in next_steps)


def shortened(problem: Problem, next_steps: Sequence[NextStep], omitted: Omitted) -> Problem:
    """Return a problem without the commands of the doctor that would compete with those of the ``next_steps``."""
    repairs = []
    for repair in problem.repairs:
        if is_covered(repair, next_steps):
            repairs.append(_without_commands(repair, next_steps, omitted))
        else:
            is_replaceable = bool(repair.fix_commands) and omitted >= Omitted.MANUAL_STEPS
            repairs.append(replace(repair, is_folded=is_replaceable or _competes(repair, next_steps)))
    omits_fallbacks = omitted >= Omitted.FALLBACKS or any(step.reads_and_repairs for step in next_steps)
    if omits_fallbacks and any(is_covered(repair, next_steps) for repair in problem.repairs):
        repairs = [repair for repair in repairs if repair.is_first or (repair.is_alternative and repair.by_hand)]
    explained = () if omitted >= Omitted.RELATED_FINDINGS else problem.explained
    return replace(problem, repairs=tuple(repairs), explained=explained)


def _competes(repair: Repair, next_steps: Sequence[NextStep]) -> bool:
    """Tell whether a manual procedure has commands of the doctor, although a `fix` for other problems comes first.

    The report after that `fix` shows the procedure.
    """
    is_procedure = repair.calls_doctor and repair.length > 1 and not repair.is_alternative
    return is_procedure and any(step.repairs for step in next_steps)


def _without_commands(repair: Repair, next_steps: Sequence[NextStep], omitted: Omitted) -> Repair:
    if repair.only_diagnoses:
        return replace(repair, title=f"{repair.title}. The command at the end does that", by_hand=())
    if any(step.reads_and_repairs for step in next_steps):
        return replace(repair, fix_commands=(), by_hand=())
    final_commands = {step.command for step in next_steps}
    other_commands = tuple(command for command in repair.fix_commands if command not in final_commands)
    if any(step.reads_nodes for step in next_steps):
        other_commands = ()
    # a single command that `fix` cannot replace, such as `join`, is the remedy itself
    is_dispensable = repair.length > 1 or bool(repair.fix_commands)
    is_folded = is_dispensable and (repair.calls_doctor or omitted >= Omitted.MANUAL_STEPS)
    return replace(repair, fix_commands=other_commands, is_folded=is_folded)
