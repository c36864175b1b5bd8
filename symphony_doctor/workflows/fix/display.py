"""The plan of a repair as one numbered list, and the commands that it leaves to the user."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Iterator, Sequence

from msgspec import Struct

from symphony_doctor.changes.session.runner.checklist import Checklist
from symphony_doctor.changes.session.runner.node_steps import key_steps
from symphony_doctor.changes.session.runner.step import ChangeStep, ChecklistLine, StepKey
from symphony_doctor.changes.session.session import ChangeSession
from symphony_doctor.changes.session.system_access import FORESEEN_KEY
from symphony_doctor.diagnosis.engine.gating import Gating
from symphony_doctor.legacy.commands import to_typed_steps
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.command import Command
from symphony_doctor.model.plan import PlannedRestart, PlannedStep, RefusedStep, StepVerdict
from symphony_doctor.model.report import Report, ReportedFinding
from symphony_doctor.model.steps import AnyStep, OkToStop, Wait
from symphony_doctor.model.words import plural
from symphony_doctor.output.reports._words import ascii_only
from symphony_doctor.output.reports.plan import (
    Render,
    afterwards_block,
    foreseen_lines,
    has_same_details,
    numbered_text,
    refused_steps_text,
    restart_lines,
    restart_title,
    step_lines,
    step_title,
)
from symphony_doctor.remedies.render import RemedyRenderer
from symphony_doctor.safety.gate import RefusalKind
from symphony_doctor.sources.request import Request
from symphony_doctor.workflows.diagnose import surroundings_of
from symphony_doctor.workflows.fix.planner import WholePlan
from symphony_doctor.workflows.fix.restarts import foreseen_restart_key, restart_keys
from symphony_doctor.workflows.fix.steps import foreseen_key, keys_of


class _PlanItem(Struct, frozen=True, kw_only=True):
    """A numbered step of a plan."""

    keys: tuple[StepKey, ...]
    title: str
    lines: Sequence[str] = ()
    commands: str = ""
    """a block for the user to paste after the step"""
    later_keys: tuple[StepKey, ...] = ()
    """the steps of later plans that take its place, and so its number"""
    findings: Collection[str] = ()
    node: str = ""
    """the node that it restarts"""


class PlanDisplay:
    """Shows the plan of one repair. A later plan appears only if the first one has not covered it."""

    def __init__(self, session: ChangeSession, checklist: Checklist) -> None:
        self._session = session
        self._checklist = checklist
        self._is_first = True
        self._earlier_refusals: set[RefusedStep] = set()
        self._confirmed_items: list[_PlanItem] = []

    def show(self, whole_plan: WholePlan, *, is_covered: bool) -> None:
        """Print the numbered steps of a plan, and the repairs that it refuses and no earlier plan has refused.

        The steps of a later plan are omitted if an earlier confirmation covers them (``is_covered``).
        """
        text = ""
        items = self._items(whole_plan)
        if items and (self._is_first or not is_covered):
            text = self._numbered_list(items)
        elif self._is_first:
            text = "Nothing will be changed.\n"
        refusals = [refusal for refusal in whole_plan.plan.refused_steps if refusal not in self._earlier_refusals]
        self._session.dialogue.notify(text + refused_steps_text(refusals, self._session.dialogue.width))
        self._earlier_refusals.update(refusals)
        self._is_first = False

    def _numbered_list(self, items: Sequence[_PlanItem]) -> str:
        """Give each item its number in the checklist, and return the list with its heading."""
        count = plural(len(items), "step")
        text = f"Plan with {count}\n" if self._is_first else f"Another plan is needed, with {count}\n"
        for item in items:
            self._checklist.repeat(*item.keys)  # a step that has run before gets a new number
            number = self._checklist.number(*item.keys)
            text += numbered_text(number, item.title, item.lines, self._session.dialogue.width) + item.commands
        for item in items:
            self._checklist.share_number(item.keys, item.later_keys)
        return text

    def expect(self, confirmed_plan: WholePlan) -> None:
        """Note the steps of a confirmed plan, each of which must get a line."""
        self._confirmed_items += self._items(confirmed_plan)

    def close(self, report: Report, awaiting_restart: Collection[str], *, is_aborted: bool) -> None:
        """Print a result line for each confirmed step that never ran.

        The step counts as left out if the repair ``is_aborted``, if the last ``report`` still has its finding, or if
        its node is down or ``awaiting_restart``. Otherwise it was not needed.
        """
        due_nodes = {*awaiting_restart, *(node.name for node in self._session.cluster.nodes if node.is_down)}
        remaining_ids = {reported.id for reported in report.findings}
        for item in self._confirmed_items:
            if not self._checklist.has(*item.keys) or self._checklist.has_ended(*item.keys):
                continue
            is_needed = is_aborted or item.node in due_nodes or not remaining_ids.isdisjoint(item.findings)
            verdict = StepVerdict.LEFT_OUT if is_needed else StepVerdict.NOT_NEEDED
            self._checklist.tick(ChecklistLine(item.keys, ascii_only(item.title), verdict))

    def _items(self, whole_plan: WholePlan) -> list[_PlanItem]:
        """Return the items of a plan in the order in which they run.

        The repairs and restarts that work without the system account come first, between the two steps that add its
        signing key. Then follow those that wait for that key, and last the repairs that only a later plan will have.
        """
        session = self._session
        includes_restarts = session.options.restart or whole_plan.controls_nodes
        # if the doctor does not restart nodes, the plan shows the commands for the user
        render = None if includes_restarts else command_printer(session.cluster, session.request)
        ready_steps, waiting_steps = _split_by_system_account(whole_plan)
        restarts = whole_plan.restarts if includes_restarts else ()
        first_restarts, later_restarts = _split_restarts(restarts, has_waiting_steps=bool(waiting_steps))
        first_key_items, last_key_items = _key_items(whole_plan, session)
        # after a restart just for the key, all repairs are planned again
        restarts_for_key = bool(whole_plan.key and whole_plan.key.is_extra)
        return [
            *first_key_items,
            *_repair_items(ready_steps, render, is_planned_again=restarts_for_key),
            *map(_restart_item, first_restarts),
            *last_key_items,
            *_repair_items(waiting_steps, render, is_planned_again=True),
            *map(_restart_item, later_restarts),
            # findings whose repair needs the new login (deferred), or becomes possible through this plan (foreseen)
            *map(_foreseen_item, (*whole_plan.deferred, *whole_plan.foreseen)),
        ]


def _split_by_system_account(whole_plan: WholePlan) -> tuple[list[PlannedStep], list[PlannedStep]]:
    """Return the steps of a plan that can run at once, and those that wait for access to the system account."""
    steps = whole_plan.plan.steps
    ready_steps = [planned for planned in steps if planned.id not in whole_plan.waiting]
    waiting_steps = [planned for planned in steps if planned.id in whole_plan.waiting]
    return ready_steps, waiting_steps


def _split_restarts(
    restarts: Sequence[PlannedRestart], *, has_waiting_steps: bool
) -> tuple[list[PlannedRestart], list[PlannedRestart]]:
    """Return the restarts to show before the repairs that wait for the system account, and those to show after them.

    A restart comes after these repairs if only the diagnosis that follows them shows whether it is needed.
    """
    later_restarts = [restart for restart in restarts if restart.is_later and has_waiting_steps]
    first_restarts = [restart for restart in restarts if restart not in later_restarts]
    return first_restarts, later_restarts


def _key_items(whole_plan: WholePlan, session: ChangeSession) -> tuple[list[_PlanItem], list[_PlanItem]]:
    """Return the items that add the system account's signing key: those before the repairs, and after the restarts.

    The key is prepared before the repairs, and is spread after the restarts. If only the repairs of a later plan need
    the key, the whole step that adds it is shown after the restarts.
    """
    first_steps, last_steps = key_steps(whole_plan.key, session)
    if whole_plan.foresees_key:
        last_steps, _ = key_steps(FORESEEN_KEY, session)
    repaired_ids = whole_plan.repaired
    first_items = [_key_item(step, repaired_ids) for step in first_steps]
    last_items = [_key_item(step, repaired_ids) for step in last_steps]
    return first_items, last_items


def _key_item(step: ChangeStep, finding_ids: Collection[str]) -> _PlanItem:
    return _PlanItem(keys=step.keys, title=step.title, lines=step.details, findings=finding_ids)


def _repair_items(
    steps: Iterable[PlannedStep], render: Render | None, *, is_planned_again: bool
) -> Iterator[_PlanItem]:
    """Yield an item for each repair. One that is like the previous repair has only its title.

    With ``render``, an item has the commands for the restarts that are left to the user. ``is_planned_again`` means
    that a step of a later plan replaces each repair, and takes its number.
    """
    previous = None
    for planned in steps:
        is_like_previous = previous is not None and has_same_details(previous, planned)
        previous = planned
        yield _PlanItem(
            keys=keys_of(planned),
            title=step_title(planned),
            lines=() if is_like_previous else step_lines(planned),
            commands="" if render is None or is_like_previous else afterwards_block(planned, render),
            later_keys=(foreseen_key(planned.finding),) if is_planned_again else (),
            findings=(planned.finding,),
        )


def _restart_item(restart: PlannedRestart) -> _PlanItem:
    title = restart_title(restart.node, restart.operation)
    keys = restart_keys(restart.node)
    return _PlanItem(keys=keys, title=title, lines=restart_lines(restart), findings=restart.findings, node=restart.node)


def _foreseen_item(reported: ReportedFinding) -> _PlanItem:
    return _PlanItem(
        keys=(foreseen_key(reported.id),),
        title=f"Repair {reported.code}: {reported.finding.title}",
        lines=foreseen_lines(reported),
        later_keys=tuple(map(foreseen_restart_key, reported.finding.nodes)),
        findings=(reported.id,),
    )


def command_printer(cluster: Cluster, request: Request) -> Callable[[Iterable[AnyStep | Command | str]], list[Command]]:
    """Return a function that turns the steps which a repair leaves to the user into commands."""
    gating = Gating(cluster)
    renderer = RemedyRenderer(cluster, surroundings_of(request, cluster))

    def render(manual_steps: Iterable[AnyStep | Command | str]) -> list[Command]:
        """Return the commands, with the gate's checks before the stops and its refusals as comments at the end."""
        # the repair has just written the configuration, so refusals for the old one do not count
        steps = gating.steps(_with_waits(to_typed_steps(manual_steps)), {RefusalKind.CONFIGURATION})
        commands = list(renderer.commands(steps))
        refusals = [step.refusal for step in steps if isinstance(step, OkToStop) and step.refusal]
        return commands + [Command((), comment=refusal) for refusal in refusals]

    return render


def _with_waits(steps: Sequence[AnyStep]) -> Iterator[AnyStep]:
    """Yield the steps, with a wait for a healthy cluster between two consecutive operations on nodes."""
    follows_operation = False
    for step in steps:
        is_operation = step.operation is not None
        if is_operation and follows_operation:
            yield Wait()
        yield step
        follows_operation = is_operation
