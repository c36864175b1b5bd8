"""Repair for `run --fix` and `fix`: plan, ask, apply, verify."""

from __future__ import annotations

import secrets
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import AsyncExitStack
from functools import partial
from pathlib import Path

from msgspec.structs import replace

from symphony_doctor.changes.access import RepairAccess
from symphony_doctor.changes.dialogue import Dialogue
from symphony_doctor.changes.frame import Change, Frame, Outdated
from symphony_doctor.changes.node_shell import NodeShell
from symphony_doctor.engine.gating import Gating
from symphony_doctor.engine.load import load_actions
from symphony_doctor.engine.providers import BUILT_IN_ACTIONS, Provider
from symphony_doctor.join.configuration import compose_files
from symphony_doctor.model.action import Action
from symphony_doctor.model.check import Check
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.command import Command, confirmation
from symphony_doctor.model.finding import Risk, Severity
from symphony_doctor.model.plan import DeclinedStep, Outcome, Plan, Verdict
from symphony_doctor.model.report import Report
from symphony_doctor.model.steps import AnyStep, OkToStop, Wait
from symphony_doctor.remedies.executor import SETTLE, Executor
from symphony_doctor.remedies.plan import make_plan
from symphony_doctor.remedies.saved_report import limit_to_saved, read_saved
from symphony_doctor.reports.plan import afterwards_text, left_text, outcome_text, plan_text, restarts_text
from symphony_doctor.safety.gate import Ground
from symphony_doctor.safety.recovery import server_id, still_runs
from symphony_doctor.sources.request import Request
from symphony_doctor.steps.earlier_commands import typed
from symphony_doctor.steps.render import Renderer
from symphony_doctor.workflows.diagnose import for_people, judge, surroundings_of
from symphony_doctor.workflows.fix_restarts import planned_restarts, restart_nodes, with_new_files
from symphony_doctor.workflows.join import join_for_fix

_ROUNDS = 4
"""Diagnoses that are followed by repairs: a repaired cause can uncover another one."""


def all_actions(providers: Iterable[Provider], notify: Callable[[str], None]) -> dict[str, Action]:
    """Load the actions, and say which cannot be."""
    loaded = load_actions([BUILT_IN_ACTIONS, *providers])
    for broken in loaded.broken:
        notify(f"not loaded: {broken.origin}: {broken.error}")
    return loaded.actions


def executor_of(change: Change, access: RepairAccess, actions: Mapping[str, Action]) -> Executor:
    """Return the executor of plans and undos. It runs every check, whichever were selected."""
    tell = change.frame.dialogue.tell
    return Executor(
        change, actions, access, lambda each: tell(outcome_text(each)), join=join_for_fix, compose=compose_files
    )


async def diagnose_and_repair(
    frame: Frame,
    chosen: Sequence[Check],
    providers: Sequence[Provider] = (),
    wait: float = 0.0,
    *,
    is_shown: bool = False,
) -> tuple[Report, bool]:
    """Repair the findings of the ``chosen`` checks. Return the report of what is left, and whether a repair failed.

    ``is_shown``: the person who reads the messages reads this report next.
    """
    report, _ = await frame.diagnose(chosen, wait)
    if await frame.remove_left_keys():
        report, _ = await frame.diagnose(chosen, 0.0)
    repair, is_outdated = Repair(frame, providers), False
    try:
        report = await repair.in_rounds(report, chosen)
    except Outdated as error:
        frame.dialogue.tell(f"{error}.")
        (report, _), is_outdated = await frame.diagnose(chosen), True
    if repair.outcomes or repair.restarts:
        frame.dialogue.tell(left_text(report, is_shown=is_shown))
    pending = sorted(name for name, former in repair.former_servers.items() if still_runs(frame.cluster, name, former))
    report = replace(
        report,
        differences=tuple(dict.fromkeys(text for each in repair.outcomes for text in each.differences)),
        pending_restart=("symphony-doctor", "restart", *pending, *frame.request.options) if pending else (),
    )
    has_failed = is_outdated or _has_failed(repair.outcomes, report) or bool(repair.restarts and pending)
    return for_people(report, frame.cluster, frame.request), has_failed


class Repair:
    """The repairs of one call. ``former_servers`` has the server id of each node that got new files while it ran."""

    def __init__(self, frame: Frame, providers: Sequence[Provider] = ()) -> None:
        self.restarts = frame.options.restart and not frame.options.dry_run
        self.outcomes: list[Outcome] = []
        self.former_servers: dict[str, str] = {}
        self._frame, self._actions = frame, all_actions(providers, frame.dialogue.tell)
        self._tried: set[tuple[str, str]] = set()
        self._shown: set[str] = set()

    async def in_rounds(self, report: Report, chosen: Sequence[Check]) -> Report:
        """Repair and restart, and return the last report of the ``chosen`` checks.

        With ``--restart``, repeat while there is progress. A restarted node can reveal further faults, and
        a refused step can become possible.
        """
        frame, known, was_restarted = self._frame, set[str](), False
        unchosen = {each.code for each in frame.checks} - {each.code for each in chosen}
        failed_restarts: set[tuple[str, str]] = set()
        for _ in range(_ROUNDS if self.restarts else 1):
            known |= {found.id for found in report.findings}
            cluster = frame.cluster
            fresh, restarted = await self.apply_plan(report), frozenset[str]()
            # a restart can make a replica that lacks messages the leader
            has_differences = any(each.differences for each in fresh)
            if self.restarts and not has_differences:
                if unchosen and not fresh:
                    # the last state still holds, but a restart depends on more than the selected checks
                    frame.report = judge(frame.request, frame.checks, frame.cluster)
                ignored = unchosen | frame.options.others(frame.report)
                restarted = await restart_nodes(frame, fresh, failed_restarts, ignored)
            was_restarted |= bool(restarted)
            failed_restarts |= {(found.id, name) for found in report.roots for name in restarted}
            # what failed while a node was away may work now
            final = (each for each in fresh if not restarted or each.verdict in {Verdict.FIXED, Verdict.WRITTEN})
            self._tried |= {(each.planned.finding, each.planned.step.action) for each in final}
            if frame.cluster is cluster:
                break
            await frame.wait_for(partial(has_settled, known=known, is_electing=was_restarted), SETTLE, chosen)
            report = frame.report
            if has_differences or not (fresh or restarted) or all(it.severity <= Severity.INFO for it in report.roots):
                break
        return report

    async def apply_plan(self, report: Report) -> tuple[Outcome, ...]:
        """Plan the repairs of a report, show them, and apply those that are confirmed. Raises ``Outdated``."""
        frame = self._frame
        options, cluster, access, tell = frame.options, frame.cluster, frame.access, frame.dialogue.tell
        plan, commands_of = self._plan(report, access), _printer(cluster, frame.request)
        shown = plan_text(plan, restarts=options.restart, render=commands_of)
        if plan.steps or shown not in self._shown:
            tell(shown)
        self._shown.add(shown)
        if options.dry_run and options.restart:
            tell(restarts_text(planned_restarts(frame.shells, plan.steps, (report, cluster))))
        if options.dry_run or not (agreed := _confirmed(plan, frame.dialogue, options.confirmed)):
            return ()
        edited = {dict(each.step.parameters).get("node") for each in plan.steps if each.step.access is None}
        nodes: list[NodeShell | Path] = [*access.directories.values(), *access.remote.values()] if edited else []
        async with frame.change("", nodes=nodes) as change, AsyncExitStack() as stack:
            for shell in (each for each in access.remote.values() if each.name in edited):
                await stack.enter_async_context(shell.mounted())
            outcomes = await executor_of(change, access, self._actions).carry_out(plan, agreed)
        self.outcomes += outcomes
        self.former_servers |= {name: server_id(cluster, name) for name in with_new_files(outcomes)}
        if not options.restart:
            tell(afterwards_text(outcomes, commands_of))
        return outcomes

    def _plan(self, report: Report, access: RepairAccess) -> Plan:
        options, further = self._frame.options, tuple[DeclinedStep, ...]()
        if options.saved is not None:
            report, further = limit_to_saved(report, read_saved(options.saved))
        others, name = options.others(report), secrets.token_hex(3)
        report = replace(report, findings=tuple(each for each in report.findings if each.id not in others))
        plan = make_plan(name, report, self._frame.cluster, self._actions.values(), access, extra=options.parameters)
        steps = tuple(each for each in plan.steps if (each.finding, each.step.action) not in self._tried)
        return replace(plan, steps=steps, declined=(*plan.declined, *further))


def _confirmed(plan: Plan, dialogue: Dialogue, names: Collection[str]) -> frozenset[str]:
    """Ask once for the plan, and once more for each destructive step that is not among the confirmed ``names``."""
    usual = {each.id for each in plan.steps if each.step.risk is not Risk.DESTRUCTIVE}
    agreed = {*usual} if usual and dialogue.agrees() else set()
    for each in (each for each in plan.steps if each.id not in usual):
        if each.step.confirm in names or dialogue.agrees_to_loss(each.step.title, each.step.confirm):
            agreed.add(each.id)
        else:
            dialogue.warn(f"{each.id} is destructive. To confirm it, use {confirmation(each.step.confirm)}")
    return frozenset(agreed)


def has_settled(report: Report, known: Collection[str], *, is_electing: bool) -> bool:
    """Tell whether a report has no new error that can pass while the servers follow a change."""
    fresh = [found for found in report.findings if found.id not in known and found.severity >= Severity.ERROR]
    if is_electing:
        # while an election is under way some checks cannot tell
        return not (fresh or report.is_unproven)
    # the symptoms of a cause that is still there will not pass
    return all(found.cause in known for found in fresh)


def _has_failed(outcomes: Iterable[Outcome], left: Report) -> bool:
    """Tell whether a step did not do what it was for; one that only took longer did."""
    there = {found.id for found in left.findings}
    late = {Verdict.NOT_FIXED, Verdict.REFUSED}
    return any(
        each.verdict.is_failure and (each.verdict not in late or each.planned.finding in there) for each in outcomes
    )


def _printer(cluster: Cluster, request: Request) -> Callable[[Iterable[AnyStep | Command | str]], list[Command]]:
    """Return a function that prints the steps which a repair leaves to a person, behind the gate."""
    gating, renderer = Gating(cluster), Renderer(cluster, surroundings_of(request, cluster))

    def commands(left: Iterable[AnyStep | Command | str]) -> list[Command]:
        # the repair has just written the configuration
        steps = gating.steps(_in_turn(typed(left)), {Ground.CONFIGURATION})
        refusals = (each.refusal for each in steps if isinstance(each, OkToStop) and each.refusal)
        return [*renderer.commands(steps), *(Command((), comment=each) for each in refusals)]

    return commands


def _in_turn(steps: Sequence[AnyStep]) -> Iterator[AnyStep]:
    for at, step in enumerate(steps):
        if at and step.operation is not None and steps[at - 1].operation is not None:
            yield Wait()
        yield step
