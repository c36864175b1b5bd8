"""Shortens problems to fit the screen, and removes the commands that the next steps replace."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from enum import IntEnum, auto

from msgspec.structs import replace

from symphony_doctor.model.finding import Severity
from symphony_doctor.reports._next_steps import NextStep
from symphony_doctor.reports._problems import Problem, Repair, usual_repairs


class Omitted(IntEnum):
    """The parts that a screen can leave to ``-v``, the least important first."""

    MANUAL_STEPS = auto()
    """only those that the final command replaces or precedes"""
    PASSED_AREAS = auto()
    ALL_AREAS = auto()
    RELATED_FINDINGS = auto()
    FALLBACKS = auto()
    """the remedies for the case that the final command does not help"""
    SPACING = auto()
    """the empty line above each remedy"""
    STEP_COUNTS = auto()
    """the number of the manual steps that a command of `fix` replaces"""
    ALL_FALLBACKS = auto()
    NOTE_DETAILS = auto()
    CASES = auto()
    LATER_STEPS = auto()
    """the manual steps for all but the first fault"""
    LATER_DETAILS = auto()
    FIRST_STEPS = auto()
    FIRST_DETAILS = auto()


def is_covered(repair: Repair, next_steps: Sequence[NextStep]) -> bool:
    """Tell whether a command at the end of the report applies this remedy, or must come before it."""
    return any(step.reads_nodes or step.command in repair.fix_commands for step in next_steps)


def shortened(
    problems: Sequence[Problem], next_steps: Sequence[NextStep], omitted: Collection[Omitted]
) -> list[Problem]:
    """Return problems without the ``omitted`` parts, and without last resorts."""
    first = next((problem for problem in problems if not problem.is_note), None)
    shown = []
    for problem in problems:
        short = replace(problem, repairs=usual_repairs(problem.repairs))
        if problem.is_note:
            shown.append(replace(short, details=()) if Omitted.NOTE_DETAILS in omitted else short)
            continue
        short = _beside(short, next_steps, omitted)
        if Omitted.CASES in omitted:
            short = replace(short, title=problem.headline, cases=(), more_cases=0)
        if (Omitted.FIRST_STEPS if problem is first else Omitted.LATER_STEPS) in omitted:
            folded = (_folded(repair, is_first_problem=problem is first) for repair in short.repairs)
            short = replace(short, repairs=tuple(folded))
        if (Omitted.FIRST_DETAILS if problem is first else Omitted.LATER_DETAILS) in omitted and not _warns(problem):
            short = replace(short, details=())
        shown.append(short)
    return shown


def _warns(problem: Problem) -> bool:
    """Tell whether the details of a problem can keep an operator from losing data."""
    forbids = any("Do not " in detail for detail in problem.details)
    return forbids or problem.is_data_at_risk or problem.severity is Severity.CRITICAL


def _folded(repair: Repair, *, is_first_problem: bool) -> Repair:
    """Leave the steps by hand to ``-v``, unless they are one command of the doctor or the operator's next step."""
    is_one_command = repair.calls_doctor and repair.length == 1
    is_next_step = is_first_problem and repair.is_first and repair.changes_object
    return repair if is_one_command or is_next_step else replace(repair, is_folded=True)


def _beside(problem: Problem, next_steps: Sequence[NextStep], omitted: Collection[Omitted]) -> Problem:
    """Return a problem without the commands of the doctor that would compete with those of the ``next_steps``."""
    repairs = []
    for repair in problem.repairs:
        if is_covered(repair, next_steps):
            repairs.append(_without_commands(repair, next_steps, omitted))
        else:
            is_replaceable = bool(repair.fix_commands) and Omitted.MANUAL_STEPS in omitted
            repairs.append(replace(repair, is_folded=is_replaceable or _competes(repair, next_steps)))
    omits_fallbacks = Omitted.FALLBACKS in omitted or any(step.reads_and_repairs for step in next_steps)
    if Omitted.STEP_COUNTS in omitted:
        pairs = zip(problem.repairs, repairs, strict=True)
        repairs = [replace(short, by_hand=()) if whole.fix_commands else short for whole, short in pairs]
    is_offered = any(is_covered(repair, next_steps) for repair in problem.repairs)
    if (omits_fallbacks and is_offered) or Omitted.ALL_FALLBACKS in omitted:
        repairs = [repair for repair in repairs if repair.is_first or (repair.is_alternative and repair.by_hand)]
    explained = () if Omitted.RELATED_FINDINGS in omitted else problem.explained
    return replace(problem, repairs=tuple(repairs), explained=explained)


def _competes(repair: Repair, next_steps: Sequence[NextStep]) -> bool:
    """Tell whether a manual procedure has commands of the doctor, although a `fix` for other problems comes first.

    The report after that `fix` shows the procedure.
    """
    is_procedure = repair.calls_doctor and repair.length > 1 and not repair.is_alternative
    return is_procedure and any(step.repairs for step in next_steps)


def _without_commands(repair: Repair, next_steps: Sequence[NextStep], omitted: Collection[Omitted]) -> Repair:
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
    is_folded = is_dispensable and (repair.calls_doctor or Omitted.MANUAL_STEPS in omitted)
    return replace(repair, fix_commands=other_commands, is_folded=is_folded)
