"""The course of a repair, for `run --fix` and `fix`.

A repair begins with a diagnosis, and ends with a report. In between it runs in rounds, because one repair can reveal
the next fault. Each round plans from a new diagnosis. The user sees and confirms only what no earlier plan has covered.
A step that makes things worse ends the repair.
"""

from __future__ import annotations

import secrets
from collections.abc import Collection, Iterator, Sequence
from pathlib import Path

from msgspec.structs import replace

from symphony_doctor.changes.nodes.shell import NodeShell
from symphony_doctor.changes.repairs.actions.procedure import can_be_undone
from symphony_doctor.changes.repairs.executor import SETTLE_SECONDS
from symphony_doctor.changes.repairs.plan import is_choice
from symphony_doctor.changes.session.access import RepairAccess
from symphony_doctor.changes.session.attempts import record_attempt
from symphony_doctor.changes.session.restarter import DataDeleted, RestartFailed
from symphony_doctor.changes.session.runner.checklist import Checklist
from symphony_doctor.changes.session.runner.node_steps import key_steps
from symphony_doctor.changes.session.runner.runner import PlanFailed, Runner
from symphony_doctor.changes.session.runner.step import ChangeStep
from symphony_doctor.changes.session.session import ChangeSession, ClusterChanged
from symphony_doctor.changes.session.system_access import KeyPlan
from symphony_doctor.common.errors import UsageError
from symphony_doctor.diagnosis.engine.ineffective import attempt_key
from symphony_doctor.diagnosis.engine.providers import Provider
from symphony_doctor.model.check import Check
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.command import Operation, doctor_line
from symphony_doctor.model.finding import Severity
from symphony_doctor.model.plan import Permit, RepairPlan, StepOutcome, StepVerdict
from symphony_doctor.model.report import Report
from symphony_doctor.output.reports.plan import afterwards_text
from symphony_doctor.output.reports.timeouts import timeout_lines
from symphony_doctor.safety.client_service import failed_nodes, lost_writes
from symphony_doctor.sources.request import Request
from symphony_doctor.workflows.access_step import advice_without_ssh
from symphony_doctor.workflows.begun_work import FixWork
from symphony_doctor.workflows.diagnose import judge
from symphony_doctor.workflows.fix.agreement import Agreement
from symphony_doctor.workflows.fix.decisions import ask_for_decisions
from symphony_doctor.workflows.fix.differences import with_differences
from symphony_doctor.workflows.fix.display import PlanDisplay, command_printer
from symphony_doctor.workflows.fix.harm import AppliedStep, Harm
from symphony_doctor.workflows.fix.ineffective import ineffective_remedies
from symphony_doctor.workflows.fix.planner import Planner, WholePlan, permits_of, with_permits
from symphony_doctor.workflows.fix.progress import RepairProgress
from symphony_doctor.workflows.fix.restarts import Restarts, renamed_nodes
from symphony_doctor.workflows.fix.result import RepairResult, report_result
from symphony_doctor.workflows.fix.selection import plan_selected, planner_for
from symphony_doctor.workflows.fix.steps import Repairs, all_actions, edited_nodes, executor_of

_MAX_ROUNDS = 5
_SUCCESSES = frozenset({StepVerdict.FIXED, StepVerdict.WRITTEN, StepVerdict.NOT_NEEDED})


async def diagnose_and_repair(
    session: ChangeSession,
    chosen: Sequence[Check],
    providers: Sequence[Provider] = (),
    wait: float = 0.0,
    *,
    shown: Sequence[Check] = (),
) -> RepairResult:
    """Diagnose the cluster with the ``chosen`` checks, repair their findings, and report the result.

    ``providers`` supply the actions of plugins. The first diagnosis waits up to ``wait`` seconds for a healthy cluster.
    ``shown`` are the checks of the report that the caller prints afterwards; empty if it prints none.

    If a step makes things worse, a restart fails, or the cluster changes meanwhile, print the reason, diagnose again,
    and report the run as aborted. In the result, a finding whose remedy did not help has its next remedy.
    """
    report = await _diagnose(session, chosen, wait)

    repair = RepairRun(session, providers)
    was_aborted = False
    try:
        with repair.work.recorded({check.code for check in chosen}):
            report = await repair.in_rounds(report, chosen)
        repair.close(report)
    except (ClusterChanged, RestartFailed, PlanFailed) as error:
        report = await repair.abort(error, chosen)
        was_aborted = True
    except UsageError as error:
        # A diagnosis suggests --ssh without having tried it. If SSH has failed, add the command that repairs what is
        # possible without it.
        if advice := advice_without_ssh(session):
            raise UsageError(f"{error}.\n{advice}") from None
        raise

    report = await _with_next_remedies(session, repair.progress, report, chosen)
    return await report_result(
        session, repair.progress, repair.actions, report, chosen=chosen, shown=shown, was_aborted=was_aborted
    )


async def _with_next_remedies(
    session: ChangeSession, progress: RepairProgress, report: Report, chosen: Sequence[Check]
) -> Report:
    """Record the remedies that did not help in the journal, and diagnose again to get the next remedy of each finding.

    A diagnosis reads the journal, and takes the recorded failures into account. If a finding no longer has its former
    first remedy, its ID is removed from ``progress.attempted_ids``, so that the report offers a `fix` command for it
    again. Return the new report, or the same one if all remedies have helped.
    """
    former_remedy_texts = {}
    for reported, remedy in ineffective_remedies(progress.rounds, report):
        record_attempt(session.journal, reported.id, remedy.title, attempt_key(reported, remedy, session.cluster))
        former_remedy_texts[reported.id] = reported.finding.remedies[0].text
    if not former_remedy_texts:
        return report
    report, _ = await session.diagnose(chosen, 0.0)
    for reported in report.roots:
        if reported.id in former_remedy_texts:
            remedy_texts = [remedy.text for remedy in reported.finding.remedies]
            if former_remedy_texts[reported.id] not in remedy_texts:
                progress.attempted_ids.discard(reported.id)
    return report


async def _diagnose(session: ChangeSession, checks: Sequence[Check], wait: float) -> Report:
    """Diagnose the cluster. If an interrupted command has left temporary keys, offer to remove them first.

    The first diagnosis waits up to ``wait`` seconds for a healthy cluster.
    """
    report, _ = await session.diagnose(checks, wait)
    has_removed_keys = await session.offer_to_remove_left_keys()
    if has_removed_keys:
        report, _ = await session.diagnose(checks, 0.0)
    return report


def _asked_ids(session: ChangeSession, report: Report) -> set[str]:
    """Return the findings that this command was to repair: selected root causes that need no further decision."""
    options = session.options
    if options.saved is not None:
        # a finding that has changed since the saved report is left to a command without it
        return set()
    asked = {reported.id for reported in report.roots if options.chooses(reported) or not is_choice(reported)}
    return asked.difference(options.unselected_findings(report))


class RepairRun:
    """The repairs of one call. A person at a terminal is offered every permit; otherwise the options decide."""

    def __init__(self, session: ChangeSession, providers: Sequence[Provider] = ()) -> None:
        """Prepare a repair with the built-in actions and those of the plugins in ``providers``."""
        self.progress = RepairProgress(may_restart=session.options.restart and not session.options.dry_run)
        self.work = FixWork(session)
        """the record of the confirmed repairs, by which a later command recognises an interrupted one"""
        self.actions = all_actions(providers, session.dialogue.notify)
        self._session = session
        self._permits = frozenset(Permit) if session.dialogue.can_ask else permits_of(session.options)
        """the permissions that a plan may use, such as ``--restart``; all of them if a person can confirm the plan"""
        self._has_added_key = False
        self._plan_id = secrets.token_hex(3)
        """shared by all rounds, so that one `fix undo` takes back the whole repair"""
        self._planned_count = 0
        self._harm: Harm | None = None
        """that of the last round"""
        self._checklist = Checklist(session.dialogue)
        self._display = PlanDisplay(session, self._checklist)
        self._agreement = Agreement(session.dialogue, session.options.confirmed)

    @property
    def outcomes(self) -> list[StepOutcome]:
        """Return the outcomes of the steps of all rounds so far."""
        return self.progress.outcomes

    async def in_rounds(self, report: Report, chosen: Sequence[Check]) -> Report:
        """Repair and verify in rounds, and return the last report of the ``chosen`` checks.

        A repair can reveal further faults, and a refused step can become possible. So another round follows while a
        round reports that more may be repaired, and the new diagnosis still has work, up to ``_MAX_ROUNDS`` in all.
        """
        session = self._session
        unchosen = {check.code for check in session.checks} - {check.code for check in chosen}
        for _ in range(_MAX_ROUNDS):
            cluster_before = session.cluster
            should_plan_again = await self.run_round(report, unchosen)
            # every change reads the cluster again, so the same snapshot means that nothing was done
            if session.cluster is cluster_before:
                break
            report = await self._verify(chosen)
            if not should_plan_again or not self._has_work_left(report):
                break
        return report

    async def run_round(self, report: Report, unchosen: Collection[str] = ()) -> bool:
        """Plan, show, confirm and apply the repairs for a report, and restart nodes.

        Return true if another round may repair more. ``unchosen`` are the codes of the checks that the user has not
        selected.
        """
        session = self._session
        progress = self.progress
        planner = planner_for(session, self.actions)

        whole_plan = await self._plan(planner, report, unchosen)
        for line in timeout_lines(report):
            session.dialogue.notify(f"TIMEOUT {line}")
        # ``is_covered``: the user has already agreed to all of this plan
        self._display.show(whole_plan, is_covered=self._agreement.covers(whole_plan))
        progress.note_planned(whole_plan, _asked_ids(session, report))
        if session.options.dry_run:
            return False

        self._planned_count += len(whole_plan.plan.steps)
        whole_plan = self._agreement.confirm(whole_plan)
        if not whole_plan.has_work:
            return False
        progress.note_confirmed(whole_plan)
        self._display.expect(whole_plan)
        # recorded before the first change, so that a later command can recognise an interrupted repair
        self.work.add(whole_plan)
        permits = whole_plan.permits | permits_of(session.options)
        access = planner.access(permits)
        # a node keeps its present name during the round, even if the plan changes its server_name
        request = self._request_with_node_names(whole_plan.plan)
        # the start of an empty node logs in to the accounts of its interest streams
        options = with_permits(session.options, whole_plan.permits & {Permit.TEMPORARY_KEYS})
        with session.using(request, options=options):
            return await self._apply(report, whole_plan, access, unchosen)

    async def _apply(
        self, report: Report, whole_plan: WholePlan, access: RepairAccess, unchosen: Collection[str]
    ) -> bool:
        """Lock the nodes, and execute a confirmed plan with its restarts. Return true if another round may repair more.

        After the last step, verify that clients can do all that they could before. ``unchosen`` are the codes of the
        checks that the user has not selected; their findings cause no restart.

        After a failure, or a step that has made things worse, the runner goes back and raises ``PlanFailed``. Only a
        failed start that has cost nothing lets the repair go on.
        """
        session = self._session
        progress = self.progress
        key = whole_plan.key
        # ``key`` is a new signing key for the system account; ``is_extra`` means that a node restarts just to load it
        is_key_only = key is not None and key.is_extra
        plan = _ready_repairs(whole_plan, is_key_only=is_key_only)
        ignored = {*unchosen, *session.options.unselected_findings(session.report)}
        restarts = Restarts(session, progress.confirmed_restarts, progress.tried, ignored)
        if key is not None:
            self._note_key(key)

        # the question is empty, because the plan is confirmed already
        async with session.change("", nodes=self._nodes_to_lock(whole_plan, plan, access)) as change:
            cluster_before = session.cluster
            repairs = Repairs(plan, executor_of(change, access, self.actions), whole_plan.permits)
            self._harm = Harm(repairs, self._edits_awaiting_restart())
            runner = Runner(session, self._checklist, undo=self._harm.go_back)
            try:
                await runner.run(change, self._steps(key, repairs, restarts))
                if made_worse := await self._harm.find():
                    await runner.give_up(change, made_worse)
                await runner.verify_service(change)
            except PlanFailed as failure:
                # a cause with its own exit status, such as an unwritable journal, is raised as it is
                failure.raise_if_input_is_wrong(session.dialogue.notify)
                if is_key_only or not _is_harmless(failure, cluster_before, session.cluster):
                    raise
                # the next diagnosis can show why the node stays down, and the next round can repair that
                session.dialogue.notify(str(failure.cause))
            finally:
                progress.note_round(report, cluster_before, repairs.outcomes, restarts.restarted)
                progress.note_undone(self._harm.undone)
        # after a round that has only added the signing key of the system account, the repairs are still to come
        may_continue = progress.may_restart or session.dialogue.can_ask
        return is_key_only or (may_continue and _has_made_progress(whole_plan, repairs, restarts))

    def _edits_awaiting_restart(self) -> list[AppliedStep]:
        """Return the edits of earlier rounds that no restart has loaded yet."""
        outcomes = self.progress.edits_awaiting_restart(self._session.cluster)
        edits = []
        for round_ in self.progress.rounds:
            before = (round_.report, round_.cluster)
            edits += [AppliedStep(outcome, before) for outcome in round_.outcomes if outcome in outcomes]
        return edits

    async def abort(self, error: Exception, chosen: Sequence[Check]) -> Report:
        """Print why the repair has ended early, what was taken back, and what runs. Return the last report."""
        session = self._session
        way_back = error.way_back.lines if isinstance(error, PlanFailed) else ()
        reason = str(error.cause) if isinstance(error, PlanFailed) else f"{error}."
        self._display.close(session.report, (), is_aborted=True)
        session.dialogue.notify("\n".join((reason, *way_back)))
        # an undo or a rollback only launches its nodes
        if session.launches.starting:
            await session.wait_for(lambda _: not session.launches.starting, SETTLE_SECONDS)
        if self._harm is not None:
            self._harm.record()
        # the diagnosis reads that record, and omits the elections after the way back
        report, cluster = await session.diagnose(chosen, 0.0)
        if way_back or (self._harm is not None and self._harm.blamed):
            session.dialogue.notify(_describe_running(cluster))
        self._print_undo()
        return report

    def _steps(self, key: KeyPlan | None, repairs: Repairs, restarts: Restarts) -> Iterator[ChangeStep]:
        """Yield the steps of a round: the signing key for the system account, the repairs, and then the restarts.

        ``key`` is the plan that gives the doctor access to the system account, if it needs any. A node loads the new
        key at its start. If this round restarts that node anyway, the key is prepared first, and spread to the other
        nodes last. Otherwise (``key.is_extra``), adding the key is the whole round. The runner executes each step
        before it asks for the next, so the restarts follow from the outcomes of the repairs. If the doctor may not
        restart nodes, print the commands for the user instead.
        """
        session = self._session
        progress = self.progress
        first_key_steps, last_key_steps = key_steps(key, session)
        yield from first_key_steps
        if key is not None and key.is_extra:
            return  # a node restarts just for the key, and the next round plans the repairs again

        cluster_before = session.cluster
        yield from repairs.steps()
        outcomes = repairs.outcomes
        progress.note_applied(outcomes, cluster_before)
        self._agreement.withdraw_refused(outcomes)
        if repairs.has_done_harm:
            return
        if not progress.may_restart:
            session.dialogue.notify(afterwards_text(outcomes, command_printer(cluster_before, session.request)))
        else:
            # include the edits of earlier rounds: a restart that was unsafe then can be safe now
            yield from restarts.steps((*progress.edits_awaiting_restart(session.cluster), *outcomes))
        # ``key_starts`` has the nodes that are to get the key at their next start
        if key is not None and key.node in session.key_starts:
            # the key still waits for the start of its node, which did not happen, so a later plan may try again
            self._permits |= {Permit.SYSTEM_KEY}
        yield from last_key_steps

    def _note_key(self, key: KeyPlan) -> None:
        """Note that the system account gets its key in this round, so that later plans do not repeat that."""
        self._permits -= {Permit.SYSTEM_KEY}
        self._has_added_key = True
        self.progress.has_changed |= key.is_extra
        self.progress.has_restarted = True

    def _nodes_to_lock(self, whole_plan: WholePlan, ready: RepairPlan, access: RepairAccess) -> list[NodeShell | Path]:
        """Return the nodes whose locks a round requires. ``ready`` has the repairs that it applies.

        An edit of a file locks all nodes to whose files the doctor has ``access``. A restart or a new signing key for
        the system account locks all running nodes. A round that only starts nodes locks none: a lock file that cannot
        be written must not keep a node down.
        """
        session = self._session
        nodes: list[NodeShell | Path] = []
        if edited_nodes(ready.steps):
            nodes += (*access.directories.values(), *access.remote.values())
        if whole_plan.key is not None or _restarts_node(whole_plan):
            shells = session.shells
            nodes += (shells[node.name] for node in session.cluster.nodes if node.is_up and node.name in shells)
        return nodes

    def _request_with_node_names(self, plan: RepairPlan) -> Request:
        """Return a request that keeps the present names of the nodes whose server_name a plan changes.

        A diagnosis after the edit could otherwise rename such a node, while the plan restarts it under its old name.
        """
        session = self._session
        renamed = renamed_nodes(plan.steps) if self.progress.may_restart else set()
        names = {node.directory: node.name for node in session.cluster.nodes if node.name in renamed}
        directories = (replace(node, name=names.get(node.place, node.name)) for node in session.request.directories)
        return replace(session.request, directories=tuple(directories))

    def close(self, report: Report) -> None:
        """End the list of steps after the last ``report``, and print the command that undoes them."""
        self._display.close(report, self.progress.nodes_awaiting_restart(self._session.cluster), is_aborted=False)
        self._print_undo()

    def _print_undo(self) -> None:
        # a harmful step that the doctor has not taken back has no safe undo
        if self._harm is not None and len(self._harm.undone) < len(self._harm.blamed):
            return
        applied_steps = (outcome.planned.step for outcome in self.outcomes if outcome.verdict.is_made)
        if any(can_be_undone(step, self.actions[step.action]) for step in applied_steps):
            self._session.dialogue.notify(f"To undo: {doctor_line('fix undo', self._plan_id)}")

    async def _plan(self, planner: Planner, report: Report, unchosen: Collection[str]) -> WholePlan:
        """Plan the repairs for a report, with a diff of each file that they rebuild.

        A person at a terminal is asked about the repairs that are a choice, and each no leads to a new plan.
        ``unchosen`` are the codes of the checks that the user has not selected.
        """
        session = self._session
        name = self._plan_id
        if unchosen:
            # a restart depends on more than the selected checks, so run all of them on the same snapshot
            session.remember_report(judge(session.request, session.checks, session.cluster))
        transient_codes = {check.code for check in session.checks if check.transient}
        self.progress.note_findings((*report.findings, *session.report.findings), transient_codes)
        whole_plan = plan_selected(session, planner, name, report, self._permits, self.progress)
        while ask_for_decisions(session, report, whole_plan, self.progress.decisions):
            whole_plan = plan_selected(session, planner, name, report, self._permits, self.progress)
        whole_plan = whole_plan.numbered_from(self._planned_count + 1)
        return await with_differences(whole_plan, session.cluster, session.shells)

    async def _verify(self, chosen: Sequence[Check]) -> Report:
        """Return the report of the ``chosen`` checks after a round, once the cluster has settled."""
        if not self._is_verified(chosen):
            await self._session.wait_for(self.progress.has_settled, SETTLE_SECONDS, chosen)
        return self._session.report

    def _is_verified(self, chosen: Sequence[Check]) -> bool:
        """Tell whether the healthy diagnosis after the last step or restart makes another one needless."""
        session = self._session
        if not session.has_current_report or len(chosen) != len(session.checks):
            return False
        # the rollback of a partial edit, and the completion of a new key, come after that diagnosis
        if self._has_added_key or any(outcome.verdict not in _SUCCESSES for outcome in self.outcomes):
            return False
        return session.report.is_healthy and self.progress.has_settled(session.report)

    def _has_work_left(self, report: Report) -> bool:
        """Tell whether a root finding remains that is at least a warning, or that this repair has tried to remove."""
        attempted_ids = self.progress.attempted_ids
        return any(reported.severity > Severity.INFO or reported.id in attempted_ids for reported in report.roots)


def _is_harmless(failure: PlanFailed, before: Cluster, now: Cluster) -> bool:
    """Tell whether a round has only failed to bring a node back, and has left nothing worse than ``before`` it."""
    is_failed_start = isinstance(failure.cause, RestartFailed) and not isinstance(failure.cause, DataDeleted)
    has_lost_service = bool(failed_nodes(before, now)) or any(lost_writes(before, now))
    return is_failed_start and not failure.way_back.lines and not has_lost_service


def _describe_running(cluster: Cluster) -> str:
    """Return a sentence on the nodes that are up and down, such as ``Up: node1, node3. Down: node2.``."""
    names_by_state = {
        "Up": [node.name for node in cluster.nodes if node.is_up],
        "Down": [node.name for node in cluster.nodes if node.is_down],
    }
    return " ".join(f"{state}: {', '.join(names)}." for state, names in names_by_state.items() if names)


def _ready_repairs(whole_plan: WholePlan, *, is_key_only: bool) -> RepairPlan:
    """Return the repairs that this round can apply. Those that wait for a login to the system account come later.

    A round that restarts a node just to add a signing key (``is_key_only``) applies none, because everything is then
    planned again with the evidence of the system account.
    """
    steps = () if is_key_only else whole_plan.plan.steps
    return replace(whole_plan.plan, steps=tuple(step for step in steps if step.id not in whole_plan.waiting))


def _restarts_node(whole_plan: WholePlan) -> bool:
    """Tell whether a plan has a command that restarts a node, as opposed to only starting one."""
    return any(restart.operation is Operation.RESTART for restart in whole_plan.restarts if restart.command)


def _has_made_progress(whole_plan: WholePlan, repairs: Repairs, restarts: Restarts) -> bool:
    """Tell whether a round has repaired or restarted something, or if further repairs have become possible anyway.

    A plan can foresee repairs that are possible only after its restarts. If a liveness probe has restarted the nodes
    before the doctor could, the doctor has changed nothing, but these repairs are possible all the same.
    """
    has_changed = bool(repairs.outcomes or restarts.restarted)
    is_unblocked = bool(whole_plan.foreseen) and restarts.have_become_needless(whole_plan.restarts)
    return has_changed or is_unblocked
