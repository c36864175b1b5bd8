"""Shortens a problem to fit the screen, and removes the commands that the next steps replace."""

from __future__ import annotations

from collections.abc import Sequence
from enum import IntEnum

from msgspec.structs import replace

from symphony_doctor.reports._next_steps import NextStep
from symphony_doctor.reports._problems import Problem, Repair, usual_repairs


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
    ALL_FALLBACKS = 6
    NOTE_DETAILS = 7
    CASES = 8
    LATER_STEPS = 9
    """the steps by hand for all but the first fault"""
    LATER_DETAILS = 10
    ALL_STEPS = 11
    ALL_DETAILS = 12


def is_covered(repair: Repair, next_steps: Sequence[NextStep]) -> bool:
    """Tell whether a command at the end of the report applies this remedy, or must come before it."""
    return any(step.reads_nodes or step.command in repair.fix_commands for step in next_steps)


def shortened(problems: Sequence[Problem], next_steps: Sequence[NextStep], omitted: Omitted) -> list[Problem]:
    """Return problems without the ``omitted`` parts. Data at risk keeps its details, which can forbid a restart."""
    first = next((problem for problem in problems if not problem.is_note), None)
    shown = []
    for problem in problems:
        short = replace(problem, repairs=usual_repairs(problem.repairs))
        if problem.is_note:
            shown.append(replace(short, details=()) if omitted >= Omitted.NOTE_DETAILS else short)
            continue
        short = _beside(short, next_steps, omitted)
        if omitted >= Omitted.CASES and problem.cases:
            short = replace(short, title=problem.headline, cases=(), more_cases=0)
        if omitted >= (Omitted.ALL_STEPS if problem is first else Omitted.LATER_STEPS):
            short = replace(short, repairs=tuple(map(_folded, short.repairs)))
        omits_details = omitted >= (Omitted.ALL_DETAILS if problem is first else Omitted.LATER_DETAILS)
        shown.append(replace(short, details=()) if omits_details and not problem.is_data_at_risk else short)
    return shown


def _folded(repair: Repair) -> Repair:
    """Leave the steps by hand to ``-v``, unless they are a single command of the doctor."""
    return repair if repair.calls_doctor and repair.length == 1 else replace(repair, is_folded=True)


def _beside(problem: Problem, next_steps: Sequence[NextStep], omitted: Omitted) -> Problem:
    """Return a problem without the commands of the doctor that would compete with those of the ``next_steps``."""
    repairs = []
    for repair in problem.repairs:
        if is_covered(repair, next_steps):
            repairs.append(_without_commands(repair, next_steps, omitted))
        else:
            is_replaceable = bool(repair.fix_commands) and omitted >= Omitted.MANUAL_STEPS
            repairs.append(replace(repair, is_folded=is_replaceable or _competes(repair, next_steps)))
    omits_fallbacks = omitted >= Omitted.FALLBACKS or any(step.reads_and_repairs for step in next_steps)
    is_offered = any(is_covered(repair, next_steps) for repair in problem.repairs)
    if (omits_fallbacks and is_offered) or omitted >= Omitted.ALL_FALLBACKS:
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
        return replace(repair, title=f"{repair.title}, with the command at the end", by_hand=())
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
