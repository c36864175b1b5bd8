"""The whole plan of a repair: its steps, its restarts, and the access that they need.

`fix` applies such a plan, and a report derives its offered commands from one.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence
from functools import cached_property
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from symphony_doctor.changes.nodes.shell import NodeShell
from symphony_doctor.changes.repairs.actions.procedure import steps_in
from symphony_doctor.changes.repairs.plan import first_remedy, make_plan, proposals, refuse_finding
from symphony_doctor.changes.session.access import RepairAccess
from symphony_doctor.changes.session.repair_access import repair_access_of, shells_of
from symphony_doctor.changes.session.repair_options import RepairOptions
from symphony_doctor.changes.session.system_access import KeyPlan, lacks_system_account, plan_key
from symphony_doctor.diagnosis.engine.gating import COMING_BACK
from symphony_doctor.model.action import Action, Refusal
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.command import Operation
from symphony_doctor.model.finding import Causes, Remedy
from symphony_doctor.model.keys import has_system_key, system_account
from symphony_doctor.model.plan import Permit, PlannedRestart, PlannedStep, RefusedStep, RepairPlan
from symphony_doctor.model.report import Report, ReportedFinding
from symphony_doctor.model.steps import ChangeOwner
from symphony_doctor.safety.empty_start import absent_interest_streams, at_risk_in_start
from symphony_doctor.safety.empty_voters import empty_voters
from symphony_doctor.safety.gate import AcceptedRisks, Gate, GateRefusal, RefusalKind
from symphony_doctor.safety.lost_machines import is_host_unreachable
from symphony_doctor.safety.pending_edits import describe_pending_edits
from symphony_doctor.safety.rollouts import rollout_after_start
from symphony_doctor.safety.scaled_down import dropped_pods
from symphony_doctor.safety.system_account_restart import incomplete_replicas
from symphony_doctor.sources.nats.credentials import Credentials
from symphony_doctor.sources.request import Request
from symphony_doctor.workflows.fix.partial_edits import with_one_rebuild_each, without_edits, without_partial_edits
from symphony_doctor.workflows.fix.restarts import (
    effective_operation,
    nodes_with_new_files,
    nodes_without_data,
    renamed_nodes,
    restarts_for,
)

_KEY_PERMITS: Final = frozenset({Permit.SYSTEM_KEY, Permit.TEMPORARY_KEYS})


class WholePlan(Struct, frozen=True):
    """The steps of a repair, with the restarts that follow them and the access that they need."""

    plan: RepairPlan
    restarts: tuple[PlannedRestart, ...] = ()
    key: KeyPlan | None = None
    """how the system account gets a signing key, with which the doctor can log in to it"""
    waiting: frozenset[str] = frozenset()
    """the ids of the steps that need this login; they are planned again once it exists"""
    deferred: tuple[ReportedFinding, ...] = ()
    """the findings whose repair can be planned only after a diagnosis with this login"""
    permits: frozenset[Permit] = frozenset()
    """the permits that the plan uses"""
    covered: frozenset[str] = frozenset()
    """the findings that need no step, because their node is rebuilt"""
    foreseen: tuple[ReportedFinding, ...] = ()
    """the findings whose repair becomes possible through the steps of this plan"""
    foresees_key: bool = False
    """these need a signing key for the system account"""
    copies_interest_streams: bool = False
    """a node starts without its interest streams, and only the system account can protect their new replicas"""

    @property
    def controls_nodes(self) -> bool:
        """Tell whether the doctor has the command for any of the starts and restarts that follow the steps."""
        return any(restart.command for restart in self.restarts)

    @property
    def has_work(self) -> bool:
        """Tell whether the plan has a step, a signing key to add, or a restart that the doctor has a command for.

        A restart that the gate refuses counts too, because its safety is judged again when it is due.
        """
        return bool(self.plan.steps or self.key or self.controls_nodes)

    @property
    def needs_key(self) -> bool:
        """Tell whether the plan needs a login to the system account, for which a signing key must be added first.

        The ``waiting`` steps and the ``deferred`` findings wait for that login. A restart can need it for its safety
        check, and so does the start of an empty node.
        """
        if self.waiting or self.deferred or self.copies_interest_streams:
            return True
        return any(Permit.SYSTEM_KEY in restart.permits for restart in self.restarts)

    @property
    def repaired(self) -> frozenset[str]:
        """Return the IDs of the findings that the plan deals with.

        They have a step or a possible restart, are ``covered`` by the rebuild of their node, or are ``deferred`` until
        the doctor can log in to the system account.
        """
        with_steps = {planned.finding for planned in self.plan.steps}
        deferred = {reported.id for reported in self.deferred}
        return self.covered.union(with_steps, deferred, _repaired_by_restarts(self.restarts))

    def numbered_from(self, first: int) -> WholePlan:
        """Return the same plan with consecutive step IDs, of which the first has a number."""
        old_steps = self.plan.steps
        ids = {planned.id: f"{self.plan.id}-{number}" for number, planned in enumerate(old_steps, first)}
        steps = tuple(replace(planned, id=ids[planned.id]) for planned in old_steps)
        waiting = frozenset(ids[step_id] for step_id in self.waiting if step_id in ids)
        return replace(self, plan=replace(self.plan, steps=steps), waiting=waiting)

    def with_refused(self, refused_steps: Iterable[RefusedStep]) -> WholePlan:
        """Return the same plan with another list of declined repairs."""
        return replace(self, plan=replace(self.plan, refused_steps=tuple(refused_steps)))


def permits_of(options: RepairOptions) -> frozenset[Permit]:
    """Return the permits that the options grant. Each permit has a boolean option of the same name."""
    return frozenset(permit for permit in Permit if getattr(options, permit.name.lower()))


def with_permits(options: RepairOptions, permits: Iterable[Permit]) -> RepairOptions:
    """Return options that permit more."""
    return replace(options, **{permit.name.lower(): True for permit in permits})


class _RestartTerms(Struct):
    """The terms on which a node may restart, which follow from the safety gate's refusals."""

    permits: set[Permit]
    """the permits that the restart uses"""
    costs: list[str] = []
    """a sentence on each pause that the restart causes"""
    lost_positions: tuple[str, ...] = ()
    """the positions of consumers that only the node's memory has"""
    lost_unless_resumed: tuple[str, ...] = ()
    """the data in the memory of a server that hangs"""
    remaining_refusals: list[str] = []
    """the reasons that forbid the restart on any terms"""


class Planner:
    """Plans repairs on one snapshot of a cluster."""

    def __init__(
        self,
        cluster: Cluster,
        request: Request,
        options: RepairOptions,
        actions: Mapping[str, Action],
        services: Mapping[str, str],
    ) -> None:
        """Prepare to plan with the ``actions``, which are given by name.

        ``services`` are the known commands that start and stop the nodes, by node directory.
        """
        self.cluster = cluster
        self._options = options
        self.actions = actions
        self._gate = Gate(cluster, is_preview=True)
        """judges whether a stop or a restart is safe"""
        self._system_account = system_account(cluster) or ""
        self._access = repair_access_of(request, replace(options, restart=True), cluster)
        """the credentials, files and shells as if restarts were permitted; ``access`` adapts them to the permits"""
        controllable = self._controllable_nodes(services)
        shells = shells_of(request, options, cluster)
        self._shells = {name: shell for name, shell in shells.items() if name in controllable}
        """by name, the nodes that a plan may stop and start"""

    def _controllable_nodes(self, services: Mapping[str, str]) -> set[str]:
        """Return the nodes that a plan may stop and start, which excludes lost ones and those on unreachable hosts.

        A node must be remote, or have a service command: from ``--service``, or in ``services``, by its directory. If
        the options ask for restarts or name a default command, every node qualifies.
        """
        options = self._options
        # a --service without a node name is stored under the empty name
        has_default_command = "" in options.services
        # a local directory can be a copy of another node, so the default service is used only on request
        may_use_default = options.restart or options.system_key or has_default_command
        names = {*options.services, *self._access.remote}
        for node in self.cluster.nodes:
            if may_use_default or services.get(node.directory or ""):
                names.add(node.name)
        unreachable = (node.name for node in self.cluster.nodes if is_host_unreachable(self.cluster, node))
        return names.difference(options.lost, unreachable)

    def access(self, permits: Collection[Permit]) -> RepairAccess:
        """Return the access that steps have with some permits: to stop nodes and to add keys each need one."""
        shells = {}
        if Permit.RESTART in permits:
            shells = {name: shell for name, shell in self._access.shells.items() if name in self._shells}
        return replace(self._access, shells=shells, makes_keys=Permit.TEMPORARY_KEYS in permits)

    def plan(
        self,
        name: str,
        report: Report,
        permits: frozenset[Permit],
        *,
        restarting: Iterable[ReportedFinding],
        tried: Collection[tuple[str, str]] = (),
    ) -> WholePlan:
        """Plan the steps for a report's findings, the restarts, and a signing key for the system account if needed.

        If the repairs need that key, which a node loads at a start, the first of these cases applies:

        1. Nodes must be repaired, and no planned start brings the key: plan only the repairs of these nodes.
        2. The key can be added: plan everything, with the key.
        3. The key is refused: plan the repairs that work without it, and refuse the others.

        ``name`` becomes the id of the plan. ``restarting`` are the findings that may cause a restart. ``tried`` are
        pairs of a finding ID and an action or a restarted node, which must not be repeated.
        """
        roots = tuple(restarting)
        permits_without_key = permits - {Permit.SYSTEM_KEY}
        if Permit.SYSTEM_KEY not in permits or not self._can_add_system_key:
            return self._plan_repairs(name, report, permits_without_key, roots, tried)
        full_plan = self._plan_repairs(name, report, permits, roots, tried)
        if not full_plan.needs_key:
            return full_plan

        key = self._plan_key(full_plan, permits)
        node_repairs = tuple(planned for planned in full_plan.plan.steps if _repairs_node(planned))
        if node_repairs and not _comes_with_planned_start(key):
            # no other node may restart for the key before these are repaired; the next round plans it again
            return _only_node_repairs(name, report, full_plan, node_repairs)
        if isinstance(key, KeyPlan):
            return _with_key(full_plan, key)

        # the key is refused, so only the repairs that work without it remain
        reduced_plan = self._plan_repairs(name, report, permits_without_key, roots, tried)
        return _with_key_refusal(reduced_plan, full_plan, report, key)

    @property
    def later_permits(self) -> frozenset[Permit]:
        """Return the permits that the doctor could use on this cluster, for repairs that only a later diagnosis finds.

        Restarts need a node that it can control, and signing keys need a seed. ``--allow-pause`` is never included.
        """
        permits = {Permit.RESTART} if self._shells else set()
        if self._shells and self._can_add_system_key:
            permits.add(Permit.SYSTEM_KEY)
        if self._access.uses_seeds and has_system_key(self.cluster, or_operator=True):
            permits.add(Permit.TEMPORARY_KEYS)
        return frozenset(permits)

    @cached_property
    def _can_add_system_key(self) -> bool:
        """Tell whether the doctor lacks a login to the system account, but has a seed with which it can get one."""
        lacks_account = lacks_system_account(self.cluster, self._access)
        return lacks_account and self._access.uses_seeds and has_system_key(self.cluster, or_operator=True)

    def _plan_key(self, whole_plan: WholePlan, permits: Collection[Permit]) -> KeyPlan | Refusal:
        """Plan on which node the system account gets a signing key. That node must start or restart to load it.

        Prefer the first node that the plan starts anyway, by a step that does not itself wait for the key, or by a
        restart that is certain.
        """
        starting = _nodes_started_anyway(whole_plan)
        # the nodes that may restart for the key; those of findings that cannot be judged yet are avoided
        shells = self._shells_for_key_restart(whole_plan.deferred)
        candidates = [name for name in starting if name in shells]
        # `lost` are the nodes that will never return: those of --lost, and the pods that a scaling down has dropped.
        # Given these, `plan_key` may as a last resort plan a restart that pauses writes. With None, it may not.
        lost = None
        if Permit.ALLOW_PAUSE in permits:
            lost = (*self._options.lost, *(pod.node for pod in dropped_pods(self.cluster)))
        return plan_key(self.cluster, self._access, shells, candidates, lost)

    def _shells_for_key_restart(self, deferred: Iterable[ReportedFinding]) -> Mapping[str, NodeShell]:
        """Return the shells of the nodes that may restart to load a signing key of the system account, by name.

        The ``deferred`` findings can be judged only with that account, so a restart of their nodes may be unsafe. These
        nodes are avoided, unless no other node can be controlled. But a node that may lack messages is not avoided: if
        another node restarted instead, the incomplete replica could become the leader.
        """
        avoided: set[str] = set()
        for reported in deferred:
            avoided.update(reported.finding.nodes)
        avoided -= {node.name for node in self.cluster.nodes if incomplete_replicas(node)}
        shells = {name: shell for name, shell in self._shells.items() if name not in avoided}
        return shells or self._shells

    def _plan_repairs(
        self,
        name: str,
        report: Report,
        permits: frozenset[Permit],
        roots: Iterable[ReportedFinding],
        tried: Collection[tuple[str, str]],
    ) -> WholePlan:
        """Plan the steps for a report, and the restarts for these steps and for the findings in ``roots``.

        With the permit ``SYSTEM_KEY``, assume that the doctor will get a login to the system account. The steps that
        need it are marked as waiting. Findings whose repair depends on a diagnosis with it are deferred: they get no
        steps yet.

        ``name`` becomes the id of the plan. ``tried`` are pairs of a finding ID and an action or a restarted node,
        which must not be repeated.
        """
        access = self.access(permits)
        gets_key = Permit.SYSTEM_KEY in permits
        deferred: tuple[ReportedFinding, ...] = ()
        if gets_key:
            # empty credentials stand in for the future login
            access = replace(access, given={**access.given, self._system_account: Credentials()})
            deferred = tuple(filter(_needs_system_account, report.roots))
        deferred_ids = {reported.id for reported in deferred}

        # covered findings need no step, because their node is rebuilt
        plan, covered_ids = self._plan_steps(name, _without_findings(report, deferred_ids), access, tried)
        keyless_accounts = self._accounts_without_key(plan, access)
        waiting = self._steps_waiting_for_key(plan, keyless_accounts) if gets_key else frozenset()

        restarts: tuple[PlannedRestart, ...] = ()
        if Permit.RESTART in permits:
            handled_ids = deferred_ids | covered_ids
            open_roots = [reported for reported in roots if reported.id not in handled_ids]
            plan, restarts = self._fit_plan_to_restarts(plan, waiting, open_roots, permits, tried)

        if not self._options.lost:
            # Hide the refusal of an action if a restart repairs its finding anyway. With --lost, the user sees all
            # refusals.
            plan = _without_needless_refusals(plan, restarts)
        interest_accounts = self._accounts_copied_by_empty_nodes(plan, restarts)
        keyless_accounts.update(account for account in interest_accounts if not access.has_key(account, self.cluster))
        needed_permits = self._needed_permits(plan, restarts, deferred, keyless_accounts)
        return WholePlan(
            plan=plan,
            restarts=restarts,
            waiting=waiting,
            deferred=deferred,
            permits=permits & needed_permits,
            covered=covered_ids,
            copies_interest_streams=gets_key and bool(interest_accounts),
        )

    def _accounts_copied_by_empty_nodes(self, plan: RepairPlan, restarts: Iterable[PlannedRestart]) -> set[str]:
        """Return the accounts of the interest streams that the empty or rebuilt nodes of a plan get at their start."""
        started = {restart.node for restart in restarts if restart.is_possible}
        started.update(*(planned.step.stops for planned in plan.steps))
        rebuilt = {planned.step.rebuilds for planned in plan.steps}
        accounts: set[str] = set()
        for node in self.cluster.nodes:
            if node.name in rebuilt or (node.name in started and at_risk_in_start(self.cluster, node)):
                accounts.update(stream.account for stream in absent_interest_streams(self.cluster, node))
        return accounts

    def _fit_plan_to_restarts(
        self,
        plan: RepairPlan,
        waiting: Collection[str],
        roots: Sequence[ReportedFinding],
        permits: frozenset[Permit],
        tried: Collection[tuple[str, str]],
    ) -> tuple[RepairPlan, tuple[PlannedRestart, ...]]:
        """Return the plan without the edits of nodes that the quorum cannot spare, and the restarts that follow it.

        A node loads edited files when it restarts. If the quorum forbids that restart, the edit would only hide the
        fault. So such edits are dropped, and the restarts are planned again for the remaining steps.

        ``waiting`` are the steps that wait for the system account, ``roots`` the findings that may cause a restart,
        and ``tried`` the pairs of a finding ID and a node that was already restarted for it.
        """
        restarts = self._plan_restarts(plan.steps, waiting, roots, permits, tried)
        if reason_by_node := self._needed_for_quorum(restarts):
            plan = without_edits(plan, reason_by_node, self.actions)
            restarts = self._plan_restarts(plan.steps, waiting, roots, permits, tried)
        return plan, restarts

    def _accounts_without_key(self, plan: RepairPlan, access: RepairAccess) -> set[str]:
        """Return the accounts that the steps of a plan log in to, and for which ``access`` has no key."""
        accounts = {planned.step.access.account for planned in plan.steps if planned.step.access is not None}
        return {account for account in accounts if not access.has_key(account, self.cluster)}

    def _plan_steps(
        self, name: str, report: Report, access: RepairAccess, tried: Collection[tuple[str, str]]
    ) -> tuple[RepairPlan, frozenset[str]]:
        """Plan the steps that were not ``tried`` yet. Also return the findings that the rebuild of a node covers.

        ``name`` becomes the id of the plan. ``tried`` has pairs of a finding ID and an action.
        """
        plan = make_plan(name, report, self.cluster, self.actions.values(), access, extra=self._options.parameters)
        plan = without_partial_edits(plan, report, self.actions)
        untried = tuple(planned for planned in plan.steps if (planned.finding, planned.step.action) not in tried)
        return with_one_rebuild_each(replace(plan, steps=untried), self.actions)

    def _steps_waiting_for_key(self, plan: RepairPlan, keyless_accounts: Collection[str]) -> frozenset[str]:
        """Return the steps that need the system account: to log in, to add a temporary key, or to read their stream.

        ``keyless_accounts`` are those that the doctor can log in to only with a temporary signing key. A provisional
        step was planned without the state of its stream.
        """
        blocked_accounts = {self._system_account, *keyless_accounts}
        waiting = set()
        for planned in plan.steps:
            access = planned.step.access
            cannot_log_in = access is not None and access.account in blocked_accounts
            if cannot_log_in or planned.step.is_provisional:
                waiting.add(planned.id)
        return frozenset(waiting)

    def _needed_permits(
        self,
        plan: RepairPlan,
        restarts: Iterable[PlannedRestart],
        deferred: Sequence[ReportedFinding],
        keyless_accounts: Collection[str],
    ) -> set[Permit]:
        """Return the permits that the steps and restarts need, and those that the ``deferred`` findings may need.

        The repair of these findings is unknown until a diagnosis with the system account. ``keyless_accounts`` are
        those that the steps can log in to only with a temporary signing key.
        """
        permits = _permits_of_possible_restarts(restarts)
        # the repair of a deferred finding about an account may have to log in to that account
        if keyless_accounts or any(reported.finding.subject.account for reported in deferred):
            permits.add(Permit.TEMPORARY_KEYS)
        if deferred or any(planned.step.stops for planned in plan.steps):
            permits.add(Permit.RESTART)
        # an action that works in all accounts can need a key for the system account and for any other
        if any(self.actions[planned.step.action].uses_all_accounts for planned in plan.steps):
            permits.update(_KEY_PERMITS)
        return permits

    def _needed_for_quorum(self, restarts: Iterable[PlannedRestart]) -> dict[str, str]:
        """Return the running nodes whose restart the quorum forbids, each with the reason not to edit its files."""
        reasons: dict[str, str] = {}
        for restart in restarts:
            node = self.cluster.node(restart.node)
            if not restart.refusal or node is None or node.is_down:
                continue  # only the refused restarts of running nodes count
            grounds = {refusal.ground for refusal in self._gate.gate_refusals((node.name,), Operation.RESTART)}
            if RefusalKind.QUORUM in grounds:
                reasons[node.name] = f"{node.name} must restart for it, which is not possible now. {restart.refusal}"
        return reasons

    def _plan_restarts(
        self,
        steps: Sequence[PlannedStep],
        waiting: Collection[str],
        roots: Sequence[ReportedFinding],
        permits: frozenset[Permit],
        tried: Collection[tuple[str, str]],
    ) -> tuple[PlannedRestart, ...]:
        """Plan the starts and restarts that follow the steps, in their order.

        A node needs one to load the files that the steps edit, or as the remedy of a finding in ``roots``. ``waiting``
        are the ids of the steps that cannot run until the doctor has the system account. ``tried`` has pairs of a
        finding ID and a node that was already restarted for it.
        """
        edited_nodes = nodes_with_new_files(planned for planned in steps if planned.id not in waiting)
        operation_by_node, findings_by_node = _restarts_for_findings(roots, steps, tried)
        for name in edited_nodes:
            operation_by_node.setdefault(name, Operation.RESTART)
        # also list the restarts that only a later diagnosis will demand (``is_later``): those for the waiting steps,
        # and those that a step only prepares
        names = {*operation_by_node, *nodes_with_new_files(steps), *self._prepared_restarts(steps, roots)}
        # the step that rebuilds a node also starts it
        names.difference_update(planned.step.rebuilds for planned in steps)

        with_present_files = sorted(names.intersection(operation_by_node) - nodes_with_new_files(steps))
        restarts = []
        # Once a step or an earlier restart has stopped or started a node, the present snapshot is out of date. Some of
        # the safety gate's refusals are then waived, because it judges each restart again when that is due.
        follows_other_node = _stops_node_at_once(steps)
        for name in self._in_restart_order(names, operation_by_node, renamed_nodes(steps)):
            waived = _waived_grounds(has_new_files=name in edited_nodes, follows_other_node=follows_other_node)
            operation = effective_operation(self.cluster, name, operation_by_node.get(name, Operation.RESTART))
            restart = self.restart(name, operation, permits, waived)
            # the nodes with new files are judged once these are written, which is also before the first stop
            if restart.is_possible and (reason := self._gate.refusal_of_other_starts(name, with_present_files)):
                restart = PlannedRestart(name, restart.command, refusal=reason)
            if restart.is_possible:
                follows_other_node = True
            findings = tuple(findings_by_node.get(name, ()))
            is_later = name not in operation_by_node
            restarts.append(replace(restart, findings=findings, is_later=is_later, operation=operation))
        return tuple(restarts)

    def _prepared_restarts(self, steps: Iterable[PlannedStep], roots: Iterable[ReportedFinding]) -> set[str]:
        """Return the nodes that a remedy restarts although the planned step of its action stops no node.

        Such an action only prepares the restart, which the next diagnosis demands.
        """
        action_by_finding = {planned.finding: planned.step.action for planned in steps if not planned.step.stops}
        nodes: set[str] = set()
        for reported in roots:
            # the default is not None, because None would match the remedies that have no action
            planned_action = action_by_finding.get(reported.id, "")
            for remedy in proposals(reported, self._options.value_of):
                if remedy.action == planned_action:
                    nodes.update(_nodes_restarted_by(remedy))
        return nodes

    def _in_restart_order(
        self, names: Iterable[str], operations: Mapping[str, Operation], renamed: Collection[str]
    ) -> list[str]:
        """Sort nodes in the order in which ``Restarts`` will take them: starts first, then restarts, then empty nodes.

        Within each, the nodes that others rely on come last, and the name breaks ties. A ``renamed`` node, whose
        server_name the plan changes, does not count as relied on. A node that is not in ``operations`` is restarted.
        """
        # these nodes are down, and have lost their store
        empty_nodes = nodes_without_data(self.cluster)

        def sort_key(name: str) -> tuple[bool, bool, bool, str]:
            is_restart = operations.get(name) is not Operation.START
            is_serving = self._gate.serves((name,)) and name not in renamed
            return name in empty_nodes, is_restart, is_serving, name

        return sorted(names, key=sort_key)

    def restart(
        self, name: str, operation: Operation, permits: Collection[Permit], waived: Collection[RefusalKind] = ()
    ) -> PlannedRestart:
        """Plan the start or the restart of a node, with its costs, and with the permits that the safety gate demands.

        Each refusal of the gate is lifted by one of the ``permits``, becomes a loss that the user can confirm, or is
        ``waived``. The first one that remains is the reason why the restart is not possible. The command is empty if
        the doctor cannot control the node.
        """
        gets_key = Permit.SYSTEM_KEY in permits and operation is Operation.RESTART and self._can_add_system_key
        refusals = self._gate.gate_refusals((name,), operation)
        terms = self._restart_terms(name, refusals, waived, gets_key=gets_key, may_pause=Permit.ALLOW_PAUSE in permits)

        command = ""
        if name in self._shells:
            command = "; ".join(self._shells[name].control_commands(operation))
        if terms.remaining_refusals:
            return PlannedRestart(name, command, refusal=terms.remaining_refusals[0])
        if not command:
            return PlannedRestart(name, command)
        voters = empty_voters(self._gate.cluster) if terms.lost_unless_resumed else []
        node = self.cluster.node(name)
        edits = describe_pending_edits(self.cluster, node) if node is not None else ""
        return PlannedRestart(
            name,
            command,
            costs=tuple(terms.costs),
            permits=frozenset(terms.permits),
            losses=terms.lost_positions,
            losses_unless_resumed=terms.lost_unless_resumed,
            consequences=(*filter(None, (edits,)), *rollout_after_start(self._gate.cluster, name)),
            empty_voters=tuple(voters),
        )

    def _restart_terms(
        self,
        name: str,
        refusals: Iterable[GateRefusal],
        waived: Collection[RefusalKind],
        *,
        gets_key: bool,
        may_pause: bool,
    ) -> _RestartTerms:
        """Turn the safety gate's ``refusals`` to restart a node into the terms on which it may restart anyway.

        ``gets_key`` means that the plan may add a signing key to log in to the system account. ``may_pause`` means that
        the user has given ``--allow-pause``. A refusal that no term resolves remains, unless its kind is ``waived``.
        """
        terms = _RestartTerms(permits={Permit.RESTART})
        for refusal in refusals:
            if gets_key and refusal.ground is RefusalKind.UNKNOWN:
                # the gate lacks evidence, which a login to the system account will provide
                terms.permits.add(Permit.SYSTEM_KEY)
            elif may_pause and AcceptedRisks(pauses=True).covers(refusal, self._gate.stopping((name,))):
                terms.permits.add(Permit.ALLOW_PAUSE)
                terms.costs.append(replace(refusal, advice="").sentence)
            elif self._is_about_hanging_server(refusal, name):
                terms.lost_unless_resumed = refusal.items
            elif self._is_only_about_positions(refusal, name):
                terms.lost_positions = refusal.items
            elif refusal.ground not in waived:
                terms.remaining_refusals.append(refusal.sentence)
        return terms

    def _is_about_hanging_server(self, refusal: GateRefusal, name: str) -> bool:
        """Tell whether a refusal protects the memory of a server that counts as down, which means that it hangs.

        The data in that memory is lost only if the server cannot be resumed.
        """
        return refusal.ground is RefusalKind.MEMORY and name in self._gate.stopping((name,)).down

    def _is_only_about_positions(self, refusal: GateRefusal, name: str) -> bool:
        """Tell whether a refusal protects only consumer positions in memory. The user can confirm such a loss."""
        return refusal.ground is RefusalKind.MEMORY and self._gate.stopping((name,)).loses_only_positions


def _nodes_restarted_by(remedy: Remedy) -> list[str]:
    """Return the nodes that the procedure of a remedy restarts."""
    return [step.node for step in remedy.procedure if step.operation is Operation.RESTART and step.node]


def _permits_of_possible_restarts(restarts: Iterable[PlannedRestart]) -> set[Permit]:
    """Return the permits that the restarts use. A restart that is not possible needs none."""
    permits: set[Permit] = set()
    for restart in restarts:
        if restart.is_possible:
            permits.update(restart.permits)
    return permits


def _stops_node_at_once(steps: Iterable[PlannedStep]) -> bool:
    """Tell whether any step stops a node, not counting the steps that take effect only with a later restart."""
    return any(planned.step.stops and not planned.step.waits for planned in steps)


def _with_key(whole_plan: WholePlan, key: KeyPlan) -> WholePlan:
    """Return the plan with a signing key for the system account, and with the permits that adding the key needs.

    If the restart that loads the key pauses writes, it needs ``--allow-pause`` too.
    """
    key_permits = {Permit.SYSTEM_KEY, Permit.ALLOW_PAUSE} if key.pauses else {Permit.SYSTEM_KEY}
    return replace(whole_plan, key=key, permits=whole_plan.permits | key_permits)


def _comes_with_planned_start(key: KeyPlan | Refusal) -> bool:
    """Tell whether a signing key can be added without an extra restart, because the plan starts its node anyway."""
    return isinstance(key, KeyPlan) and not key.is_extra


def _only_node_repairs(
    name: str, report: Report, full_plan: WholePlan, node_repairs: tuple[PlannedStep, ...]
) -> WholePlan:
    """Return a plan with the id ``name`` that has only the ``node_repairs`` of a full plan.

    The other repairs, and the signing key of the system account, are listed as foreseen: a later round plans them.
    """
    later_ids = full_plan.repaired - full_plan.covered - {planned.finding for planned in node_repairs}
    return WholePlan(
        RepairPlan(name, node_repairs, ()),
        permits=full_plan.permits | {Permit.SYSTEM_KEY},
        # the findings that the full plan repairs need no further step in this round
        covered=full_plan.repaired,
        foreseen=tuple(reported for reported in report.roots if reported.id in later_ids),
        foresees_key=True,
    )


def _with_key_refusal(reduced_plan: WholePlan, full_plan: WholePlan, report: Report, refusal: Refusal) -> WholePlan:
    """Return a plan without the system account, listing the repairs that the ``refusal`` of its signing key blocks.

    Those are the repairs that only the ``full_plan`` has, which assumes the key. The refusals of the full plan replace
    those of the reduced one, because their reasons hold even with the key.
    """
    blocked_ids = full_plan.repaired - reduced_plan.repaired
    blocked = [reported for reported in report.roots if reported.id in blocked_ids]
    reduced_plan = reduced_plan.with_refused(full_plan.plan.refused_steps)
    return refuse_findings(reduced_plan, blocked, refusal.reason, refusal.causes)


def _nodes_started_anyway(whole_plan: WholePlan) -> list[str]:
    """Return the nodes that a plan certainly starts or restarts before it needs the system account, in that order."""
    starting: list[str] = []
    for planned in whole_plan.plan.steps:
        if planned.id not in whole_plan.waiting and not _only_changes_owner(planned):
            starting.extend(planned.step.stops)
    starting.extend(restart.node for restart in whole_plan.restarts if restart.is_possible and not restart.is_later)
    return starting


def _without_needless_refusals(plan: RepairPlan, restarts: tuple[PlannedRestart, ...]) -> RepairPlan:
    """Return a plan that omits the refusal of an action if one of the restarts repairs its finding anyway."""
    restarted_ids = _repaired_by_restarts(restarts)
    return replace(
        plan, refused_steps=tuple(refusal for refusal in plan.refused_steps if refusal.finding not in restarted_ids)
    )


def _waived_grounds(*, has_new_files: bool, follows_other_node: bool) -> set[RefusalKind]:
    """Return the kinds of refusals of the safety gate that do not count when the restart of a node is planned.

    If earlier steps give the node new files, refusals about its present files are obsolete. If another node stops or
    starts first, the present quorum and replicas prove nothing: the gate judges them again right before the stop.
    """
    waived: set[RefusalKind] = set()
    if has_new_files:
        waived.update({*COMING_BACK, RefusalKind.NEXT_START, RefusalKind.EDIT})
    if follows_other_node:
        waived.update({RefusalKind.QUORUM, RefusalKind.REPLICAS})
    return waived


def _restarts_for_findings(
    roots: Iterable[ReportedFinding], steps: Iterable[PlannedStep], tried: Collection[tuple[str, str]]
) -> tuple[dict[str, Operation], dict[str, list[str]]]:
    """Return two maps by node: whether it needs a start or a restart, and the IDs of the findings that need this.

    A start takes precedence. A finding in ``roots`` causes neither if one of the ``steps`` repairs it without waiting
    for a restart. ``tried`` has pairs of a finding ID and a node that was already restarted for it.
    """
    repaired_ids = {planned.finding for planned in steps if not planned.step.waits}
    operations: dict[str, Operation] = {}
    findings_by_node: dict[str, list[str]] = {}
    for reported in roots:
        if reported.id in repaired_ids:
            continue
        for name, operation in restarts_for(reported, tried).items():
            if operations.get(name) is not Operation.START:
                operations[name] = operation
            findings_by_node.setdefault(name, []).append(reported.id)
    return operations, findings_by_node


def _repaired_by_restarts(restarts: Iterable[PlannedRestart]) -> set[str]:
    """Return the IDs of the findings of those restarts that the doctor can make."""
    finding_ids: set[str] = set()
    for restart in restarts:
        if restart.is_possible:
            finding_ids.update(restart.findings)
    return finding_ids


def _needs_system_account(reported: ReportedFinding) -> bool:
    """Tell whether the right repair of a finding is known only after a diagnosis with the system account."""
    remedy = first_remedy(reported)
    return remedy is not None and remedy.needs_system_account


def _without_findings(report: Report, ids: Collection[str]) -> Report:
    """Return a report without some findings and their direct symptoms."""
    findings = tuple(reported for reported in report.findings if reported.id not in ids and reported.cause not in ids)
    return replace(report, findings=findings)


def _only_changes_owner(planned: PlannedStep) -> bool:
    """Tell whether a step is a procedure that does nothing but change the owner of files."""
    return {type(step) for step in steps_in(planned.step)} == {ChangeOwner}


def _repairs_node(planned: PlannedStep) -> bool:
    """Tell whether a step rebuilds a node, or only corrects the owner of its data."""
    return bool(planned.step.rebuilds) or _only_changes_owner(planned)


def refuse_findings(
    whole_plan: WholePlan, findings: Iterable[ReportedFinding], reason: str, causes: Causes = frozenset()
) -> WholePlan:
    """Return a plan that lists some findings as not repaired. The ``reason`` replaces their earlier reasons."""
    refusals = {reported.id: refuse_finding(reported, reason, causes=causes) for reported in findings}
    other_refusals = [refusal for refusal in whole_plan.plan.refused_steps if refusal.finding not in refusals]
    return whole_plan.with_refused([*other_refusals, *refusals.values()])
