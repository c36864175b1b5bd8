"""The memory of a repair: what its rounds have planned, changed and tried so far."""

from __future__ import annotations

from collections.abc import Collection, Sequence

from msgspec import Struct, field

from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.finding import Severity
from symphony_doctor.model.plan import Permit, PlannedRestart, StepOutcome, StepVerdict
from symphony_doctor.model.report import Report, ReportedFinding
from symphony_doctor.safety.recovery import server_id, still_runs
from symphony_doctor.workflows.fix.planner import WholePlan
from symphony_doctor.workflows.fix.restarts import nodes_with_new_files, successful_steps

_UNTOUCHED = frozenset({StepVerdict.REFUSED, StepVerdict.NOT_NEEDED, StepVerdict.LEFT_OUT})


class Round(Struct, frozen=True):
    """The diagnosis that a round was planned from, the outcomes of its steps, and the nodes that it has restarted."""

    report: Report
    cluster: Cluster
    outcomes: tuple[StepOutcome, ...]
    restarted: frozenset[str]


class RepairProgress(Struct):
    """The state that one call of `fix` carries from round to round, and into its final report."""

    may_restart: bool
    """the doctor restarts nodes itself, because of ``--restart`` or of a confirmed plan"""
    has_changed: bool = False
    has_restarted: bool = False
    outcomes: list[StepOutcome] = field(default_factory=list)
    rounds: list[Round] = field(default_factory=list)
    seen_ids: set[str] = field(default_factory=set)
    """the findings that existed when any of the plans was made"""
    first_ids: set[str] = field(default_factory=set)
    """the findings that existed before the first change"""
    confirmed_ids: set[str] = field(default_factory=set)
    """the findings that a confirmed plan has dealt with or has foreseen"""
    transient_symptom_ids: set[str] = field(default_factory=set)
    """the findings that another one explained when the last plan was made, and that can pass by themselves"""
    attempted_ids: set[str] = field(default_factory=set)
    """the findings that a confirmed plan has dealt with"""
    refused_ids: set[str] = field(default_factory=set)
    """the findings that the last plan was asked to repair, if it had no work at all"""
    tried: set[tuple[str, str]] = field(default_factory=set)
    """pairs of a finding and an action or a restarted node, which later plans must not repeat"""
    decisions: dict[str, bool] = field(default_factory=dict)
    """by finding ID, whether the person at the terminal wants a repair that is a choice"""
    had_work: bool = False
    """a plan had something to apply, whether or not it was confirmed"""
    used_permits: set[Permit] = field(default_factory=set)
    confirmed_restarts: list[PlannedRestart] = field(default_factory=list)
    servers_with_old_files: dict[str, str] = field(default_factory=dict)
    """by node, the id of the server that ran when its files were replaced"""

    def note_findings(self, findings: Collection[ReportedFinding], transient_codes: Collection[str]) -> None:
        """Remember the findings that a plan is made from. ``transient_codes`` are those of the transient checks."""
        self.seen_ids.update(reported.id for reported in findings)
        if not self.has_changed:
            self.first_ids = set(self.seen_ids)
        # a finding can be in two reports, and have its cause in only one of them
        root_ids = {reported.id for reported in findings if reported.cause is None}
        transient_ids = {reported.id for reported in findings if reported.code in transient_codes}
        self.transient_symptom_ids = transient_ids - root_ids

    def note_planned(self, whole_plan: WholePlan, asked_ids: set[str]) -> None:
        """Remember whether a plan has work.

        If it has none and nothing has changed, note the ``asked_ids`` as refused: the same command would end in the
        same way.
        """
        self.had_work |= whole_plan.has_work
        self.refused_ids = set() if whole_plan.has_work or self.has_changed else asked_ids

    def note_confirmed(self, whole_plan: WholePlan) -> None:
        """Remember the findings and permits of a confirmed plan. If it has restarts, later rounds may restart too."""
        if Permit.RESTART in whole_plan.permits or whole_plan.controls_nodes:
            self.may_restart = True
        self.attempted_ids.update(whole_plan.repaired)
        self.confirmed_ids.update(whole_plan.repaired, (reported.id for reported in whole_plan.foreseen))
        self.confirmed_restarts.extend(whole_plan.restarts)
        self.used_permits.update(whole_plan.permits)

    def note_applied(self, outcomes: Sequence[StepOutcome], cluster_before: Cluster) -> None:
        """Remember the outcomes of a plan, and the servers that must restart to load their new files."""
        self.outcomes.extend(outcomes)
        if any(outcome.verdict not in _UNTOUCHED for outcome in outcomes):
            self.has_changed = True
        for name in nodes_with_new_files(successful_steps(outcomes)):
            self.servers_with_old_files[name] = server_id(cluster_before, name)

    def note_round(
        self, report: Report, cluster: Cluster, outcomes: Sequence[StepOutcome], restarted: Collection[str]
    ) -> None:
        """Remember which restarts and steps for the findings of a report the next rounds must not repeat.

        Each ``restarted`` node counts as tried for every root finding. After a restart, only the successful steps count
        as tried. Without one, all steps do, except those that need a new plan.
        """
        self.rounds.append(Round(report, cluster, tuple(outcomes), frozenset(restarted)))
        self._update_outcomes(outcomes)
        if restarted:
            self._note_restarts(report, restarted)
            # a step that failed while a node was down may work after its restart
            finished_steps = successful_steps(outcomes)
        else:
            finished_steps = [outcome.planned for outcome in outcomes if not _needs_new_plan(outcome, report)]
        self.tried.update((planned.finding, planned.step.action) for planned in finished_steps)

    def _update_outcomes(self, outcomes: Sequence[StepOutcome]) -> None:
        """Replace the noted outcomes of some steps by newer ones, because a rollback can have undone a step since."""
        newest = {outcome.planned.id: outcome for outcome in outcomes}
        self.outcomes = [newest.get(outcome.planned.id, outcome) for outcome in self.outcomes]

    def note_undone(self, outcomes: Sequence[StepOutcome]) -> None:
        """Remember the steps that were taken back. No restart is due for their edits."""
        self._update_outcomes(outcomes)
        edited_nodes = nodes_with_new_files(successful_steps(self.outcomes))
        for name in nodes_with_new_files(outcome.planned for outcome in outcomes) - edited_nodes:
            self.servers_with_old_files.pop(name, None)

    def _note_restarts(self, report: Report, restarted: Collection[str]) -> None:
        """Remember that nodes were restarted, so that no root finding of the report has them restarted again."""
        self.has_restarted = True
        self.has_changed = True
        for reported in report.roots:
            self.tried.update((reported.id, node) for node in restarted)

    @property
    def started_nodes(self) -> set[str]:
        """Return the nodes that the steps and the confirmed restarts of the earlier rounds start."""
        names = {restart.node for restart in self.confirmed_restarts}
        for outcome in self.outcomes:
            if outcome.verdict not in _UNTOUCHED:
                names.update(outcome.planned.step.stops)
        return names

    def nodes_awaiting_restart(self, cluster: Cluster) -> list[str]:
        """Return the nodes that still run with files which this repair has replaced."""
        return sorted(name for name, server in self.servers_with_old_files.items() if still_runs(cluster, name, server))

    def edits_awaiting_restart(self, cluster: Cluster) -> list[StepOutcome]:
        """Return the successful edits for which none of the nodes has restarted yet."""
        awaiting = set(self.nodes_awaiting_restart(cluster))
        edits = []
        for outcome in self.outcomes:
            nodes = nodes_with_new_files(successful_steps([outcome]))
            if nodes and nodes <= awaiting:
                edits.append(outcome)
        return edits

    def has_settled(self, report: Report) -> bool:
        """Tell whether the wait after this repair can end, because a report has no errors that may be transient."""
        persistent_ids = self.seen_ids - self._lingering_symptom_ids(report)
        return has_settled(report, persistent_ids, is_electing=self.has_restarted)

    def _lingering_symptom_ids(self, report: Report) -> set[str]:
        """Return the transient symptoms whose cause is gone, if they can concern a node that this repair has started.

        Such a node needs some seconds more, for example until its replicas have contacted their leaders.
        """
        started_nodes = self.started_nodes
        if not started_nodes:
            return set()
        lingering_ids = set()
        for reported in report.roots:
            is_about_other_nodes = bool(reported.finding.nodes) and started_nodes.isdisjoint(reported.finding.nodes)
            if reported.id in self.transient_symptom_ids and not is_about_other_nodes:
                lingering_ids.add(reported.id)
        return lingering_ids


def has_settled(report: Report, earlier_ids: Collection[str], *, is_electing: bool) -> bool:
    """Tell whether the wait after a change can end, because a report has no new errors that may be transient.

    ``earlier_ids`` are the findings from before the change. ``is_electing`` means that nodes were restarted, so the
    servers may still elect their leaders.
    """
    errors = [reported for reported in report.findings if reported.severity >= Severity.ERROR]
    new_errors = [error for error in errors if error.id not in earlier_ids]
    if is_electing:
        # some checks are skipped during an election
        return not new_errors and not report.awaits_evidence
    # waiting does not help against a new error that is the symptom of an earlier finding
    return all(error.cause in earlier_ids for error in new_errors)


def _needs_new_plan(outcome: StepOutcome, report: Report) -> bool:
    """Tell whether the finding of a step may need the same action again, with other parameters.

    That holds for a step that was refused because the cluster has changed. For the rebuild of a node, it holds after
    any refusal, or if the finding remains and concerns further nodes.
    """
    if not outcome.planned.step.rebuilds:
        return outcome.is_outdated
    # the damage of a node can change after the plan
    if outcome.verdict is StepVerdict.REFUSED:
        return True
    # a plan rebuilds only one node of a finding
    if outcome.verdict is StepVerdict.NOT_FIXED:
        for reported in report.findings:
            if reported.id == outcome.planned.finding:
                return len(reported.finding.nodes) > 1
    return False
