"""The plan of a repair and what became of it, as plain text: pure."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator

from symphony_doctor.formats.printable import one_line
from symphony_doctor.model.action import PROCEDURE
from symphony_doctor.model.blocks import block_lines, blocks_of
from symphony_doctor.model.command import Command, shell_line
from symphony_doctor.model.finding import Risk, Severity
from symphony_doctor.model.lookup import by_key
from symphony_doctor.model.plan import DeclinedStep, Outcome, Plan, PlannedRestart, PlannedStep, Verdict
from symphony_doctor.model.report import Report, ReportedFinding
from symphony_doctor.model.steps import AnyStep
from symphony_doctor.model.words import wrap, wrap_line
from symphony_doctor.reports._next_steps import repair_step
from symphony_doctor.reports._problems import described
from symphony_doctor.reports._words import ascii_only, plural

_MAX_DECLINED = 3
_WIDTH = 80

Render = Callable[[Iterable[AnyStep | Command | str]], Iterable[Command]]
"""Returns the commands of the steps that a repair leaves to a person."""


def plan_text(
    plan: Plan,
    *,
    render: Render,
    restarts: bool = False,
    before: str = "",
    after: str = "",
    earlier: Iterable[PlannedStep] = (),
    width: int | None = None,
) -> str:
    """Return the steps with their places, risks and results, and the findings that are not repaired.

    With ``restarts`` the doctor does itself what follows the steps. ``before`` and ``after`` are the other parts of
    the plan. A safe step that is among those of an ``earlier`` plan only refers to it. Prose is wrapped at ``width``.
    """
    heading = f"Plan {plan.id}: {plural(len(plan.steps), 'step')}" if plan.steps else f"Plan {plan.id}"
    text = _text([heading if plan.steps or before or after else "Nothing will be changed."]) + before
    shown: dict[tuple[str, tuple[str, ...]], str] = {}
    previous: PlannedStep | None = None
    earlier_ids = {_content(planned): planned.id for planned in earlier}
    for planned in plan.steps:
        earlier_id = earlier_ids.get(_content(planned))
        if earlier_id and planned.step.risk is Risk.SAFE:
            text += _text([f"{planned.id} is step {earlier_id} above"])
            previous = None
            continue
        if previous is not None and _is_alike(previous, planned):
            text += _text([_heading(planned)], width)
            continue
        previous = planned
        same = shown.setdefault((planned.step.title, planned.step.changes), planned.id)
        text += _text(["", *_step(planned, same if same != planned.id else "")], width)
        if planned.step.afterwards and not restarts:
            text += f"    then, by hand:\n{_commands(render(planned.step.afterwards), 8)}"
    text += after
    if plan.declined:
        text += _text(["", "Not repaired:", *_declined(plan.declined)], width)
    return text


def _content(planned: PlannedStep) -> tuple[object, ...]:
    """Return all that a plan shows of a step, except its id."""
    step = planned.step
    return planned.finding, step.lines, step.where, planned.changes, planned.difference


def access_text(sentences: Iterable[str], deferred: Iterable[ReportedFinding], width: int | None = None) -> str:
    """Return how the plan gets the system account, and the findings whose steps depend on it."""
    lines = ["", "Get access to the system account:"]
    lines += (line for each in sentences for line in wrap(one_line(each), _WIDTH, "    ", "      "))
    problems = [f"    {each.code} {one_line(each.finding.title)}" for each in deferred]
    if problems:
        lines += ["", "Then plan and apply the repair of:", *problems]
        lines.append("    It can restart the nodes named, and give the account a temporary key.")
        lines.append("    That key drops the open replies of services that the account exports.")
    return _text(lines, width)


def restarts_text(restarts: Iterable[PlannedRestart], width: int | None = None) -> str:
    """Return the nodes that are started or restarted after the steps, in their order."""
    every = tuple(restarts)
    if not every:
        return ""
    lines = ["", "Start or restart, one node at a time. Each must be healthy before the next:"]
    for each in every:
        lines.append(f"    {one_line(each.node)}: {one_line(each.command) or 'by hand'}")
        lines += (f"        meanwhile: {one_line(cost)}" for cost in each.costs)
        lines += (f"        loses {one_line(loss)}" for loss in each.losses)
        if each.losses_unless_resumed:
            lines.append("        a suspended process is resumed instead. A restart needs a confirmation, because it")
            lines += (f"        loses {one_line(loss)}" for loss in each.losses_unless_resumed)
        if each.obstacle:
            lines.append(f"        only once this is resolved: {one_line(each.obstacle)}")
    return _text(lines, width)


def outcome_text(outcome: Outcome, width: int | None = None) -> str:
    """Return what became of a step."""
    planned = outcome.planned
    if planned.step.action == PROCEDURE and outcome.verdict is Verdict.FIXED:
        # the title of a remedy can name more than the steps that ran
        return _text([f"{planned.id} {outcome.verdict}: {one_line(outcome.words)}"])
    return _text(
        [f"{planned.id} {outcome.verdict}: {one_line(planned.step.title)}", f"    {one_line(outcome.words)}"], width
    )


def afterwards_text(outcomes: Iterable[Outcome], render: Render) -> str:
    """Return the commands that steps leave to people."""
    made = (each for each in outcomes if each.verdict.is_made)
    left = dict.fromkeys(step for each in made for step in each.planned.step.afterwards)
    if not left:
        return ""
    return f"To complete the repair:\n{_commands(render(left), 4)}"


def left_text(report: Report, *, is_shown: bool = False, width: int | None = None) -> str:
    """Return what only a person can decide or do about each problem that is left.

    Where the report ``is_shown`` to the same person, these are only the decisions: it has all else.
    """
    lines = []
    for item in report.roots:
        finding = item.finding
        needed: tuple[str, ...] = (finding.decision,) if finding.decision else ()
        if finding.remedies and not (needed or is_shown):
            needed = described(finding.remedies[0])
        if item.severity > Severity.INFO and (needed or not is_shown):
            lines += [f"  {item.code} {one_line(finding.title)}"]
            lines += [f"      {one_line(line)}" for line in needed]
    return _text(["To do by hand:", *lines], width) if lines else ""


def next_text(report: Report, diagnosis: str, width: int | None = None) -> str:
    """Return the offered repair, or else the ``diagnosis`` that shows the remedies, or the command that sees more."""
    if step := repair_step(report):
        return f"{step.words}:\n  {step.command}\n"
    if any(found.severity > Severity.INFO for found in report.roots):
        return f"{left_text(report, width=width)}To see the steps:\n  {diagnosis}\n"
    return f"To see the rest:\n  {shell_line(*report.next_command)}\n" if report.next_command else ""


def _commands(commands: Iterable[Command | str], indent: int) -> str:
    """Return commands as they are, also where they are not ASCII: another one would not work."""
    return "".join(f"{' ' * indent}{line}\n" for line in block_lines(blocks_of(commands, in_order=True)))


def _heading(planned: PlannedStep) -> str:
    risk = "" if planned.step.risk is Risk.SAFE else f" [{planned.step.risk}]"
    return f"{planned.id} {one_line(planned.step.title)}{risk}"


def _is_alike(one: PlannedStep, other: PlannedStep) -> bool:
    """Tell whether the heading says all of a safe step that follows another one, as for hundreds of streams."""
    first = one.step
    second = other.step
    alike = ("action", "where", "changes", "risk", "afterwards", "parts")
    return (
        second.risk is Risk.SAFE
        and (one.code, one.cause) == (other.code, other.cause)
        and all(getattr(first, name) == getattr(second, name) for name in alike)
    )


def _step(planned: PlannedStep, same: str) -> list[str]:
    """Return the lines of a step; one that does the ``same`` as an earlier step refers to it."""
    step = planned.step
    lines = [_heading(planned), f"    for:   {planned.code} {one_line(planned.problem)}"]
    lines.append(f"    where: {one_line(step.where)}")
    lines += [f"    {f'{label.lower()}:':<6} {one_line(words)}" for label, words in step.parts if label != "Then"]
    changes = (f"the same as {same}",) if same else planned.changes
    lines += [f"    then:  {one_line(change)}" for change in changes]
    lines += [f"    {one_line(line)}" for line in planned.difference]
    lines += [f"    later: {one_line(words)}" for label, words in step.parts if label == "Then"]
    if planned.cause is not None:
        lines.append("    only if the finding remains after its cause is repaired")
    if step.risk is Risk.DESTRUCTIVE:
        lines.append(f"    needs confirmation with: {one_line(step.confirm)}")
    return lines


def _declined(steps: Iterable[DeclinedStep]) -> Iterator[str]:
    """Yield the problems that stay, and once for all problems of a check that have the same reason why."""
    alike = by_key(((each.code, each.action, each.reason), one_line(each.problem)) for each in steps)
    for (code, action, reason), problems in alike.items():
        yield from (f"  {code} {problem}" for problem in problems[:_MAX_DECLINED])
        if len(problems) > _MAX_DECLINED:
            yield f"  and {len(problems) - _MAX_DECLINED} more"
        yield f"      {f'{action} was refused: ' if action else ''}{one_line(reason)}"


def _text(lines: list[str], width: int | None = None) -> str:
    return "".join(f"{wrap_line(ascii_only(line), width)}\n" for line in lines)
