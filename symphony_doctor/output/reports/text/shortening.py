"""Shortens problems to fit the screen, and removes the commands that the next steps replace."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from enum import IntEnum, auto

from msgspec.structs import replace

from symphony_doctor.model.finding import Severity
from symphony_doctor.output.reports._next_steps import NextStep
from symphony_doctor.output.reports._problems import MergedRemedy, ReportProblem, usual_repairs


class OptionalPart(IntEnum):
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


def is_covered(repair: MergedRemedy, next_steps: Sequence[NextStep]) -> bool:
    """Tell whether a command at the end of the report applies this remedy, or must come before it."""
    return any(step.reads_nodes or step.command in repair.fix_commands for step in next_steps)


def shortened(
    problems: Sequence[ReportProblem], next_steps: Sequence[NextStep], omitted: Collection[OptionalPart]
) -> list[ReportProblem]:
    """Return the problems without the ``omitted`` parts, and without last resorts.

    The first fault keeps its manual steps and details longer than the others. A warning of a loss is never omitted.
    """
    first_fault = next((problem for problem in problems if not problem.is_note), None)
    shown = []
    for problem in problems:
        if problem.is_note:
            shown.append(_shortened_note(problem, omitted))
        else:
            shown.append(_shortened_fault(problem, next_steps, omitted, is_first=problem is first_fault))
    return shown


def _shortened_note(note: ReportProblem, omitted: Collection[OptionalPart]) -> ReportProblem:
    short = replace(note, repairs=usual_repairs(note.repairs))
    return replace(short, details=()) if OptionalPart.NOTE_DETAILS in omitted else short


def _shortened_fault(
    fault: ReportProblem, next_steps: Sequence[NextStep], omitted: Collection[OptionalPart], *, is_first: bool
) -> ReportProblem:
    """Return a warning or an error without the ``omitted`` parts, and without last resorts.

    The manual steps and the details of a report's first fault are separate parts, so that they can be kept longer than
    those of later faults. Details that warn of a loss are never omitted.
    """
    steps_part = OptionalPart.FIRST_STEPS if is_first else OptionalPart.LATER_STEPS
    details_part = OptionalPart.FIRST_DETAILS if is_first else OptionalPart.LATER_DETAILS
    short = replace(fault, repairs=_shortened_repairs(usual_repairs(fault.repairs), next_steps, omitted))
    if OptionalPart.RELATED_FINDINGS in omitted:
        short = replace(short, explained=())
    if OptionalPart.CASES in omitted:
        short = replace(short, title=fault.headline, cases=(), more_cases=0)
    if steps_part in omitted:
        folded = (_fold_manual_steps(repair, is_first_problem=is_first) for repair in short.repairs)
        short = replace(short, repairs=tuple(folded))
    if details_part in omitted and not _warns_of_loss(fault):
        short = replace(short, details=())
    return short


def _warns_of_loss(problem: ReportProblem) -> bool:
    """Tell whether the details of a problem can keep an operator from losing data."""
    forbids = any("Do not " in detail for detail in problem.details)
    return forbids or problem.is_data_at_risk or problem.severity is Severity.CRITICAL


def _fold_manual_steps(repair: MergedRemedy, *, is_first_problem: bool) -> MergedRemedy:
    """Leave the steps by hand to ``-v``, unless they are one command of the doctor or the operator's next step."""
    is_one_command = repair.calls_doctor and repair.length == 1
    is_next_step = is_first_problem and repair.is_first and repair.changes_object
    return repair if is_one_command or is_next_step else replace(repair, is_folded=True)


def _shortened_repairs(
    repairs: Sequence[MergedRemedy], next_steps: Sequence[NextStep], omitted: Collection[OptionalPart]
) -> tuple[MergedRemedy, ...]:
    """Return the repairs of a problem without the ``omitted`` parts.

    A fallback is a repair for the case that the first one does not help. ``next_steps`` end the report.
    """
    short_repairs = [_shortened_repair(repair, next_steps, omitted) for repair in repairs]
    if _omits_fallbacks(repairs, next_steps, omitted):
        return tuple(repair for repair in short_repairs if not _is_fallback(repair))
    return tuple(short_repairs)


def _shortened_repair(
    repair: MergedRemedy, next_steps: Sequence[NextStep], omitted: Collection[OptionalPart]
) -> MergedRemedy:
    """Return a repair without the ``omitted`` parts, and without commands that compete with the ``next_steps``.

    The next steps are the commands at the end of the report. A repair is covered if one of them applies it, or must
    come before it. Manual steps that are folded are shown only with -v.
    """
    if is_covered(repair, next_steps):
        short = _without_commands(repair, next_steps, omitted)
    else:
        is_replaced_by_fix = bool(repair.fix_commands) and OptionalPart.MANUAL_STEPS in omitted
        # a manual procedure competes if it calls the doctor, while a `fix` for other problems should come first
        short = replace(repair, is_folded=is_replaced_by_fix or _competes(repair, next_steps))
    if repair.fix_commands and OptionalPart.STEP_COUNTS in omitted:
        # folded steps still leave a line with their number. Removing the steps saves that line too
        short = replace(short, by_hand=())
    return short


def _omits_fallbacks(
    repairs: Sequence[MergedRemedy], next_steps: Sequence[NextStep], omitted: Collection[OptionalPart]
) -> bool:
    """Tell whether to leave out the fallbacks among the repairs of a problem.

    If the ``next_steps`` at the end of the report cover one of these repairs, the fallbacks are left out earlier than
    those of other problems. They are left out at once if such a step both reads all nodes and repairs.
    """
    if OptionalPart.ALL_FALLBACKS in omitted:
        return True
    if not any(is_covered(repair, next_steps) for repair in repairs):
        return False
    return OptionalPart.FALLBACKS in omitted or any(step.reads_and_repairs for step in next_steps)


def _is_fallback(repair: MergedRemedy) -> bool:
    """Tell whether a repair is only for the case that the first one does not help."""
    is_manual_alternative = repair.is_alternative and repair.by_hand
    return not (repair.is_first or is_manual_alternative)


def _competes(repair: MergedRemedy, next_steps: Sequence[NextStep]) -> bool:
    """Tell whether a manual procedure has commands of the doctor, although a `fix` for other problems comes first.

    The report after that `fix` shows the procedure.
    """
    is_procedure = repair.calls_doctor and repair.length > 1 and not repair.is_alternative
    return is_procedure and any(step.repairs for step in next_steps)


def _without_commands(
    repair: MergedRemedy, next_steps: Sequence[NextStep], omitted: Collection[OptionalPart]
) -> MergedRemedy:
    """Shorten a repair that one of the ``next_steps``, the commands at the end of the report, applies or must precede.

    The reader should run that final command, so the `fix` commands of the repair that it replaces are removed. If
    the final command both reads all nodes and repairs, the manual steps are removed too. Otherwise they may be
    folded, which means that only -v shows them. ``omitted`` are the parts that the report leaves out to save space.
    """
    # its only step is another diagnosis, which the end of the report offers
    if repair.only_diagnoses:
        return replace(repair, title=f"{repair.title}, with the command at the end", by_hand=())
    if any(step.reads_and_repairs for step in next_steps):
        return replace(repair, fix_commands=(), by_hand=())

    # a single command that `fix` cannot replace, such as `join`, is the remedy itself
    is_dispensable = repair.length > 1 or bool(repair.fix_commands)
    # steps that call the doctor would compete with the final command
    is_folded = is_dispensable and (repair.calls_doctor or OptionalPart.MANUAL_STEPS in omitted)
    return replace(repair, fix_commands=_remaining_fix_commands(repair, next_steps), is_folded=is_folded)


def _remaining_fix_commands(repair: MergedRemedy, next_steps: Sequence[NextStep]) -> tuple[str, ...]:
    """Return the `fix` commands of a repair that the ``next_steps`` do not repeat; none if nodes must be read first."""
    if any(step.reads_nodes for step in next_steps):
        return ()
    final_commands = {step.command for step in next_steps}
    return tuple(command for command in repair.fix_commands if command not in final_commands)
