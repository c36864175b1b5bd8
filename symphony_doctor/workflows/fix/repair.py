"""Repair for `run --fix` and `fix`: plan, ask, apply, verify."""

from __future__ import annotations

import secrets
from collections.abc import Collection, Iterable, Sequence
from contextlib import AsyncExitStack
from functools import partial
from pathlib import Path

from msgspec import Struct
from msgspec.structs import replace

from symphony_doctor.changes.access import RepairAccess
from symphony_doctor.changes.node_services import services_in
from symphony_doctor.changes.node_shell import NodeShell
from symphony_doctor.changes.restarter import RestartFailed
from symphony_doctor.changes.session import ChangeSession, GateRefused, Outdated
from symphony_doctor.changes.system_access import KeyFailed, adding_key
from symphony_doctor.engine.providers import Provider
from symphony_doctor.model.check import Check
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.command import Operation, shell_line
from symphony_doctor.model.finding import Severity
from symphony_doctor.model.lookup import by_key
from symphony_doctor.model.plan import DeclinedStep, Outcome, Permit, PlannedRestart, Verdict
from symphony_doctor.model.report import Report, ReportedFinding
from symphony_doctor.model.words import join_names
from symphony_doctor.repairs.executor import SETTLE
from symphony_doctor.repairs.plan import is_choice
from symphony_doctor.repairs.saved_report import limit_to_saved, read_saved
from symphony_doctor.reports.plan import (
    access_text,
    afterwards_text,
    left_text,
    next_text,
    plan_text,
    restarts_text,
)
from symphony_doctor.safety.recovery import server_id, still_runs
from symphony_doctor.sources.request import Request
from symphony_doctor.workflows.begun_work import FixWork
from symphony_doctor.workflows.diagnose import for_people, judge
from symphony_doctor.workflows.fix.agreement import Agreement
from symphony_doctor.workflows.fix.differences import with_differences
from symphony_doctor.workflows.fix.display import command_printer
from symphony_doctor.workflows.fix.execution import all_actions, executor_of
from symphony_doctor.workflows.fix.partial_edits import roll_back_partial_edits
from symphony_doctor.workflows.fix.planner import Planner, WholePlan, declining, permits_of, with_permits
from symphony_doctor.workflows.fix.restarts import applied, renamed_nodes, restart_nodes, restarts_for, with_new_files

_UNTOUCHED = frozenset({Verdict.REFUSED, Verdict.NOT_NEEDED, Verdict.LEFT_OUT})

_ROUNDS = 5
"""Diagnoses that are followed by repairs: a repaired cause can uncover another one."""


class Repaired(Struct, frozen=True):
    """The end of a repair. ``report`` is about the selected checks, and decides the exit status.

    ``shown`` is the report for a person; ``None`` if nothing was changed, and the messages have the next step.
    """

    report: Report
    shown: Report | None
    has_failed: bool


async def diagnose_and_repair(
    session: ChangeSession,
    chosen: Sequence[Check],
    providers: Sequence[Provider] = (),
    wait: float = 0.0,
    *,
    shown: Sequence[Check] = (),
) -> Repaired:
    """Repair the findings of the ``chosen`` checks.

    ``shown`` are the checks of the report that follows the messages on the same screen, if one does.
    """
    tell = session.dialogue.tell
    request = session.request
    report, _ = await session.diagnose(chosen, wait)
    if await session.remove_left_keys():
        report, _ = await session.diagnose(chosen, 0.0)
    repair = Repair(session, providers)
    is_stopped = False
    try:
        with repair.work.recorded({check.code for check in chosen}):
            report = await repair.in_rounds(report, chosen)
    except (Outdated, GateRefused, KeyFailed, RestartFailed) as error:
        tell(f"{error}.")
        (report, _) = await session.diagnose(chosen)
        is_stopped = True
    report = whole = repair.for_people(report)
    has_failed = is_stopped or _has_failed(repair.outcomes, report) or bool(repair.restarts and report.pending_restart)
    if shown and not repair.has_changed:
        diagnosis = report.next_command if report.next_reads_nodes else ("symphony-doctor", "run", *request.options)
        # the next command keeps the user's selection
        tell(next_text(replace(report, is_narrowed=len(chosen) < len(session.checks)), shell_line(*diagnosis)))
        return Repaired(report, None, has_failed)
    if len(shown) > len(chosen):
        await session.wait_for(repair.has_settled, SETTLE, shown)
        whole = repair.for_people(
            session.report if session.report.is_healthy else (await session.diagnose(shown, 0.0))[0]
        )
        if report.is_healthy and not whole.is_healthy:
            tell("The selected checks pass, and decide the exit status. The whole cluster:")
    if repair.outcomes or repair.restarts:
        tell(left_text(whole, is_shown=bool(shown)))
    return Repaired(report, whole, has_failed)


class Repair:
    """The repairs of one call. A person at a terminal is offered every permit; otherwise the options decide."""

    def __init__(self, session: ChangeSession, providers: Sequence[Provider] = ()) -> None:
        self.restarts = session.options.restart and not session.options.dry_run
        self.outcomes: list[Outcome] = []
        self.has_changed = False
        self.work = FixWork(session)
        self._session = session
        self._actions = all_actions(providers, session.dialogue.tell)
        self._permits = frozenset(Permit) if session.dialogue.can_ask else permits_of(session.options)
        self._agreement = Agreement(session.dialogue, session.options.confirmed)
        self._tried: set[tuple[str, str]] = set()
        self._attempted: set[str] = set()
        self._used: set[Permit] = set()
        self._known: set[str] = set()
        self._shown: set[str] = set()
        self._former_servers: dict[str, str] = {}
        self._confirmed_restarts: list[PlannedRestart] = []
        self._has_restarted = False

    def has_settled(self, report: Report) -> bool:
        """Tell whether a report has no new error that can pass."""
        return has_settled(report, self._known, is_electing=self._has_restarted)

    def for_people(self, report: Report) -> Report:
        """Return a report with what only this repair knows, and with the next commands."""
        session = self._session
        command = tuple[str, ...]()
        if pending := self._pending_nodes():
            planner = self._planner()
            needed = {it for name in pending for it in planner.restart(name, Operation.RESTART, [*Permit]).permits}
            flags = (*Permit.options(needed - {Permit.RESTART}), *session.options.service_options)
            command = ("symphony-doctor", "restart", *pending, *flags, *session.request.options)
        differences = tuple(dict.fromkeys(text for each in self.outcomes for text in each.differences))
        report = replace(report, differences=differences, pending_restart=command)
        return for_people(
            report, session.cluster, session.request, with_permits(session.options, self._used), self._attempted
        )

    async def in_rounds(self, report: Report, chosen: Sequence[Check]) -> Report:
        """Repair and restart, and return the last report of the ``chosen`` checks.

        With restarts or new access, repeat while there is progress. Both can reveal further faults, and a refused step
        can become possible.
        """
        session = self._session
        for _ in range(_ROUNDS):
            cluster = session.cluster
            goes_on = await self.once(report, {each.code for each in session.checks} - {each.code for each in chosen})
            if session.cluster is cluster:
                break
            # the executor has run all checks after the last step that it calls fixed
            is_fresh = {it.verdict for it in self.outcomes} == {Verdict.FIXED} and len(chosen) == len(session.checks)
            if self.restarts or self._has_restarted or not (is_fresh and session.report.is_healthy):
                await session.wait_for(self.has_settled, SETTLE, chosen)
            report = session.report
            if not goes_on or not any(it.severity > Severity.INFO or it.id in self._attempted for it in report.roots):
                break
        return report

    async def once(self, report: Report, unchosen: Collection[str] = ()) -> bool:
        """Plan the repairs of a report, show them, and apply those that are confirmed. Tell whether to plan again."""
        session = self._session
        planner = self._planner()
        name = secrets.token_hex(3)
        if unchosen:
            # a restart depends on more than the selected checks
            session.report = judge(session.request, session.checks, session.cluster)
        self._known |= {found.id for found in (*report.findings, *session.report.findings)}
        whole = await with_differences(self._plan(planner, name, report), session.shells)
        self._show(whole)
        if session.options.dry_run:
            return False
        whole = self._agreement.confirm(whole)
        if not whole.has_work:
            return False
        self.restarts |= Permit.RESTART in whole.permits or any(each.command for each in whole.restarts)
        self._attempted |= whole.repaired
        self._used |= whole.permits
        self.work.add(whole)
        async with AsyncExitStack() as stack:
            if (
                self.restarts
                and (request := _keeping_names(session.request, session.cluster, whole)) != session.request
            ):
                stack.callback(setattr, session, "request", session.request)
                session.request = request
            if whole.key is not None:
                self._permits -= {Permit.SYSTEM_KEY}
                self.has_changed |= whole.key.is_extra
                self._has_restarted = True
                await stack.enter_async_context(
                    adding_key(await stack.enter_async_context(session.change("")), whole.key)
                )
                if whole.key.is_extra:
                    return True
            fresh = await self._apply(whole, planner.access(whole.permits | permits_of(session.options)))
            # a restart can make a replica that lacks messages the leader
            if any(each.differences for each in fresh):
                return False
            restarted = frozenset[str]()
            if self.restarts:
                ignored = {*unchosen, *session.options.others(session.report)}
                self._confirmed_restarts += whole.restarts
                edits = (*self._edits_without_restart(), *fresh)
                restarted = await restart_nodes(session, edits, self._tried, ignored, self._confirmed_restarts)
            if whole.key is not None and whole.key.node in session.key_starts:
                # its node did not start after all, so another start must bring the key
                self._permits |= {Permit.SYSTEM_KEY}
        self._has_restarted |= bool(restarted)
        self.has_changed |= bool(restarted)
        self._tried |= {(found.id, node) for found in report.roots for node in restarted}
        # what failed while a node was away may work now
        settled = [each for each in fresh if not _needs_new_plan(each, report)]
        final = applied(fresh) if restarted else [each.planned for each in settled]
        self._tried |= {(each.finding, each.step.action) for each in final}
        return self.restarts and bool(fresh or restarted)

    def _pending_nodes(self) -> list[str]:
        """Return the nodes that still run with files which this repair has replaced."""
        cluster = self._session.cluster
        return sorted(name for name, server in self._former_servers.items() if still_runs(cluster, name, server))

    def _edits_without_restart(self) -> list[Outcome]:
        """Return the edits that still wait. The gate can agree to their restart once another node is repaired."""
        pending = set(self._pending_nodes())
        waiting = (outcome for outcome in self.outcomes if with_new_files(applied([outcome])))
        return [outcome for outcome in waiting if with_new_files([outcome.planned]) <= pending]

    def _planner(self) -> Planner:
        cluster = self._session.cluster
        request = self._session.request
        return Planner(cluster, request, self._session.options, self._actions, services_in(cluster, request))

    def _plan(self, planner: Planner, name: str, report: Report) -> WholePlan:
        """Plan the selected findings, with the true reason for each that another command would repair."""
        session = self._session
        options = self._session.options
        further = tuple[DeclinedStep, ...]()
        if options.saved is not None:
            report, further = limit_to_saved(report, read_saved(options.saved))
        others = options.others(report)
        choices = [
            each
            for each in report.findings
            if each.id not in others and not options.chooses(each) and is_choice(each)
            if not session.dialogue.can_ask or each.severity <= Severity.INFO or _has_two_directions(each)
        ]
        others |= {each.id for each in choices}
        report = replace(report, findings=tuple(each for each in report.findings if each.id not in others))
        causes = {each.id: each.cause for each in session.report.findings if each.cause is not None}
        roots = [each for each in report.roots if each.id not in causes]
        plan = partial(planner.plan, name, restarting=roots, tried=self._tried)
        whole = plan(report, self._permits)
        repaired = whole.repaired
        left = tuple(each for each in report.roots if each.id not in repaired)
        can_permit_more = not self.has_changed and self._permits != frozenset(Permit)
        for alike in by_key((each.code, each) for each in left).values() if can_permit_more else ():
            restarting = [each for each in alike if each.id not in causes]
            widest = plan(replace(report, findings=tuple(alike)), frozenset(Permit), restarting=restarting)
            lacking = widest.permits - self._permits
            possible = widest.repaired
            if Permit.SYSTEM_KEY not in lacking:
                possible -= {each.finding for each in whole.plan.declined}
            needs = f"the repair needs {join_names(Permit.options(lacking))}"
            whole = declining(whole, (each for each in alike if lacking and each.id in possible), needs)
        for each in (it for it in left if it.id in causes and restarts_for(it)):
            whole = declining(whole, (each,), f"its cause is {causes[each.id].partition('-')[0]}. Repair that first")
        problems = (each for each in choices if each.severity > Severity.INFO and each.cause is None)
        whole = declining(whole, problems, options.why_not_chosen)
        return replace(whole, plan=replace(whole.plan, declined=(*whole.plan.declined, *further)))

    def _show(self, whole: WholePlan) -> None:
        session = self._session
        restarts = session.options.restart or any(each.command for each in whole.restarts)
        shown = plan_text(
            whole.plan,
            render=command_printer(session.cluster, session.request),
            restarts=restarts,
            before=access_text(whole.key.lines, whole.deferred) if whole.key else "",
            after=restarts_text(whole.restarts) if restarts else "",
        )
        if whole.has_work or (shown not in self._shown and (whole.plan.declined or not self.has_changed)):
            session.dialogue.tell(shown)
        self._shown.add(shown)

    async def _apply(self, whole: WholePlan, access: RepairAccess) -> tuple[Outcome, ...]:
        """Apply the steps that do not wait for the system account. Raises ``Outdated``."""
        session = self._session
        cluster = self._session.cluster
        plan = replace(whole.plan, steps=tuple(each for each in whole.plan.steps if each.id not in whole.waiting))
        if not plan.steps:
            return ()
        edited = {dict(each.step.parameters).get("node") for each in plan.steps if each.step.access is None}
        edited |= {each.step.rebuilds for each in plan.steps if each.step.rebuilds}
        nodes: list[NodeShell | Path] = [*access.directories.values(), *access.remote.values()] if edited else []
        async with session.change("", nodes=nodes) as change, AsyncExitStack() as stack:
            for shell in (each for each in access.remote.values() if each.name in edited):
                await stack.enter_async_context(shell.mounted())
            # a join takes its consent from the options
            stack.callback(setattr, session, "options", session.options)
            session.options = with_permits(session.options, whole.permits)
            executor = executor_of(change, access, self._actions)
            outcomes = await roll_back_partial_edits(executor, await executor.carry_out(plan))
        self.outcomes += outcomes
        self.has_changed |= any(each.verdict not in _UNTOUCHED for each in outcomes)
        self._former_servers |= {name: server_id(cluster, name) for name in with_new_files(applied(outcomes))}
        if not self.restarts:
            session.dialogue.tell(afterwards_text(outcomes, command_printer(cluster, session.request)))
        return outcomes


def _needs_new_plan(outcome: Outcome, report: Report) -> bool:
    """Tell whether the finding of a step may need the same action in another form."""
    if not outcome.planned.step.rebuilds:
        return outcome.is_outdated
    # the damage of a node can change after the plan, and a plan rebuilds only one node of a finding
    nodes = next((found.finding.nodes for found in report.findings if found.id == outcome.planned.finding), ())
    has_further_node = outcome.verdict is Verdict.NOT_FIXED and len(nodes) > 1
    return outcome.verdict is Verdict.REFUSED or has_further_node


def _has_two_directions(found: ReportedFinding) -> bool:
    """Tell whether a repair can go either way. The yes to a whole plan does not choose one."""
    return any(remedy.values_of for remedy in found.finding.remedies)


def _keeping_names(request: Request, cluster: Cluster, whole: WholePlan) -> Request:
    """Keep the names of nodes whose server_name changes, because the plan restarts them under these."""
    renamed = renamed_nodes(whole.plan.steps)
    names = {each.directory: each.name for each in cluster.nodes if each.name in renamed}
    return replace(
        request, directories=tuple(replace(it, name=names.get(it.place, it.name)) for it in request.directories)
    )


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
