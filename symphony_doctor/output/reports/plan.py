"""The steps of a repair, and what it leaves to a person, as plain text."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Iterator
from itertools import chain

from symphony_doctor.formats.printable import one_line
from symphony_doctor.model.blocks import block_lines, blocks_of
from symphony_doctor.model.command import Command, Operation, shell_line
from symphony_doctor.model.finding import Risk, Severity
from symphony_doctor.model.lookup import by_key
from symphony_doctor.model.plan import PlannedRestart, PlannedStep, RefusedStep, StepOutcome
from symphony_doctor.model.report import Report, ReportedFinding
from symphony_doctor.model.steps import AnyStep
from symphony_doctor.model.words import join_names, wrap_line
from symphony_doctor.output.reports._next_steps import repair_step
from symphony_doctor.output.reports._problems import remedy_text_lines
from symphony_doctor.output.reports._words import ascii_only

_MAX_DECLINED = 3

Render = Callable[[Iterable[AnyStep | Command | str]], Iterable[Command]]
"""Returns the commands of the steps that a repair leaves to a person."""


def numbered_text(number: int, title: str, lines: Iterable[str], width: int | None = None) -> str:
    """Return a step of a plan with its further lines. Prose is wrapped at ``width``."""
    details = [f"    {line}" for line in lines]
    heading = f"{number:2}. {one_line(title)}"
    return _text(["", heading, *details] if details else [heading], width)


def step_title(planned: PlannedStep) -> str:
    """Return the title of a repair, with its risk unless it is safe."""
    step = planned.step
    return step.title if step.risk is Risk.SAFE else f"{step.title} [{step.risk}]"


def step_lines(planned: PlannedStep) -> list[str]:
    """Return the reason, the place, the costs and the results of a repair."""
    step = planned.step
    lines = [f"for:   {planned.code} {one_line(planned.problem)}", f"where: {one_line(step.where)}"]
    # the parts are labelled texts, such as a condition or a cost. Those labelled "Then" are follow-ups, which are
    # listed after the step's own changes as "later"
    for label, text in step.parts:
        if label != "Then":
            prefix = f"{label.lower()}:"
            lines.append(f"{prefix:<6} {one_line(text)}")
    lines += [f"then:  {one_line(change)}" for change in step.changes]
    # the lines that show how files change
    lines += map(one_line, planned.difference)
    lines += [f"later: {one_line(text)}" for label, text in step.parts if label == "Then"]
    if planned.cause is not None:
        lines.append("only if the finding remains after its cause is repaired")
    if step.risk is Risk.DESTRUCTIVE:
        lines.append(f"needs confirmation with: {one_line(step.confirm)}")
    return lines


def afterwards_block(planned: PlannedStep, render: Render) -> str:
    """Return the commands that the user must run after a repair; empty without any."""
    afterwards = planned.step.afterwards
    return f"    then, by hand:\n{_commands(render(afterwards), 8)}" if afterwards else ""


def restart_title(node: str, operation: Operation) -> str:
    """Return the title of a start or restart."""
    return f"{operation.capitalize()} {node}"


def restart_lines(restart: PlannedRestart) -> list[str]:
    """Return the command, the costs and the conditions of a start or restart."""
    lines = [f"with:  {one_line(restart.command)}" if restart.command else "by hand"]
    lines += (f"meanwhile: {one_line(cost)}" for cost in restart.costs)
    lines += (f"loses {one_line(loss)}" for loss in restart.losses)
    if restart.losses_unless_resumed:
        lines.append("a suspended process is resumed instead. A restart needs a confirmation, because it")
        lines += (f"loses {one_line(loss)}" for loss in restart.losses_unless_resumed)
    for voter in restart.empty_voters:
        suspension = f"{one_line(voter)} is suspended during the elections of resumed servers"
        lines.append(f"{suspension}, so that no empty replica votes. Its clients wait")
    lines += (f"cost:  {one_line(consequence)}" for consequence in restart.consequences)
    if restart.refusal:
        lines.append(f"only once this is resolved: {one_line(restart.refusal)}")
    return lines


def foreseen_lines(reported: ReportedFinding) -> list[str]:
    """Return the possible costs of a repair that can be planned only after the steps before it."""
    finding = reported.finding
    lines = ["The doctor plans this after the steps above, and asks again before any loss."]
    if finding.nodes:
        lines.append(f"It can restart {one_line(join_names(finding.nodes))}.")
    if finding.subject.account:
        lines.append("It can give the account a temporary signing key, which drops the open replies of its services.")
    return lines


def refused_steps_text(steps: Collection[RefusedStep], width: int | None = None) -> str:
    """Return the problems that a plan does not repair, with the reasons; empty without any."""
    return _text(["", "Not repaired:", *_unrepaired_lines(steps)], width) if steps else ""


def afterwards_text(outcomes: Iterable[StepOutcome], render: Render) -> str:
    """Return the commands that the operator must run to complete the applied repairs; empty without any."""
    applied_steps = [outcome.planned.step for outcome in outcomes if outcome.verdict.is_made]
    manual_steps = dict.fromkeys(chain.from_iterable(step.afterwards for step in applied_steps))
    if not manual_steps:
        return ""
    return f"To complete the repair:\n{_commands(render(manual_steps), 4)}"


def manual_tasks_text(report: Report, *, is_shown: bool = False, width: int | None = None) -> str:
    """Return the list "To do by hand": each remaining problem, with the decision or the remedy that it needs.

    If the report itself ``is_shown`` to the same person, it has the remedies, so only the decisions are listed.
    Return an empty string if there is nothing to list.
    """
    problems = [root for root in report.roots if root.severity > Severity.INFO]
    if is_shown:
        problems = [problem for problem in problems if problem.finding.decision]
    if not problems:
        return ""
    lines = chain.from_iterable(map(_manual_task_lines, problems))
    return _text(["To do by hand:", *lines], width)


def _manual_task_lines(problem: ReportedFinding) -> list[str]:
    """Return a problem's title, followed by the decision that it needs or, without one, by its first remedy."""
    finding = problem.finding
    lines = [f"  {problem.code} {one_line(finding.title)}"]
    if finding.decision:
        lines.append(f"      {one_line(finding.decision)}")
    elif finding.remedies:
        lines += [f"      {one_line(line)}" for line in remedy_text_lines(finding.remedies[0])]
    return lines


def next_text(report: Report, diagnosis: str, width: int | None = None) -> str:
    """Return the offered repair, or else the ``diagnosis`` that shows the remedies, or the command that sees more."""
    if step := repair_step(report):
        return f"{step.words}:\n  {step.command}\n"
    if any(root.severity > Severity.INFO for root in report.roots):
        return f"{manual_tasks_text(report, width=width)}To see the steps:\n  {diagnosis}\n"
    return f"To see the rest:\n  {shell_line(*report.next_command)}\n" if report.next_command else ""


def _commands(commands: Iterable[Command | str], indent: int) -> str:
    """Return commands as indented lines. They are not converted to ASCII, because a changed command would not work."""
    return "".join(f"{' ' * indent}{line}\n" for line in block_lines(blocks_of(commands, in_order=True)))


def has_same_details(previous: PlannedStep, planned: PlannedStep) -> bool:
    """Tell whether a safe step has the same details as the previous one, so that a plan shows only its title.

    This keeps a plan for hundreds of streams short.
    """
    detail_fields = ("action", "where", "changes", "risk", "afterwards", "parts")
    return (
        planned.step.risk is Risk.SAFE
        and (previous.code, previous.cause) == (planned.code, planned.cause)
        and all(getattr(previous.step, name) == getattr(planned.step, name) for name in detail_fields)
    )


def _unrepaired_lines(steps: Iterable[RefusedStep]) -> Iterator[str]:
    """Yield the problems that are not repaired. Those of one check with the same reason share one line for it."""
    groups = by_key(((step.code, step.action, step.reason), one_line(step.problem)) for step in steps)
    for (code, action, reason), problems in groups.items():
        yield from (f"  {code} {problem}" for problem in problems[:_MAX_DECLINED])
        if len(problems) > _MAX_DECLINED:
            yield f"  and {len(problems) - _MAX_DECLINED} more"
        refusal = f"{action} was refused: " if action else ""
        yield f"      {refusal}{one_line(reason)}"


def _text(lines: list[str], width: int | None = None) -> str:
    return "".join(f"{wrap_line(ascii_only(line), width)}\n" for line in lines)
