"""The whole plan of a repair: its steps, its restarts, and the access that they need.

`fix` applies such a plan, and a report derives its offered commands from one.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Mapping
from functools import cached_property
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from symphony_doctor.changes.access import RepairAccess
from symphony_doctor.changes.repair_access import repair_access_of, shells_of
from symphony_doctor.changes.repair_options import RepairOptions
from symphony_doctor.changes.system_access import KeyPlan, lacks_system_account, plan_key
from symphony_doctor.engine.gating import COMING_BACK
from symphony_doctor.model.action import Action, Refusal
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.command import Operation
from symphony_doctor.model.keys import has_system_key, system_account
from symphony_doctor.model.plan import DeclinedStep, Permit, Plan, PlannedRestart, PlannedStep
from symphony_doctor.model.report import Report, ReportedFinding
from symphony_doctor.model.steps import ChangeOwner
from symphony_doctor.repairs.actions.procedure import steps_in
from symphony_doctor.repairs.plan import first_remedy, make_plan, proposals
from symphony_doctor.safety.gate import Consent, Gate, Ground
from symphony_doctor.sources.nats.credentials import Credentials
from symphony_doctor.sources.request import Request
from symphony_doctor.workflows.fix.partial_edits import with_one_rebuild_each, without_edits, without_partial_edits
from symphony_doctor.workflows.fix.restarts import renamed_nodes, restarts_for, with_new_files

_ACCESS: Final = frozenset({Permit.SYSTEM_KEY, Permit.TEMPORARY_KEYS})


class WholePlan(Struct, frozen=True):
    """Steps with their restarts and their access. ``permits`` are those that the plan uses.

    The ``waiting`` steps and the ``deferred`` findings are planned again once the system account has its ``key``.
    """

    plan: Plan
    restarts: tuple[PlannedRestart, ...] = ()
    key: KeyPlan | None = None
    waiting: frozenset[str] = frozenset()
    deferred: tuple[ReportedFinding, ...] = ()
    permits: frozenset[Permit] = frozenset()
    covered: frozenset[str] = frozenset()
    """the findings without a step of their own, because their node is rebuilt"""

    @property
    def has_work(self) -> bool:
        """Tell whether there is anything to try. The gate can still agree to a restart that has an obstacle now."""
        return bool(self.plan.steps or self.key or any(each.command for each in self.restarts))

    @property
    def needs_key(self) -> bool:
        """Tell whether a part of the plan needs a system account that is not there yet."""
        return bool(self.waiting or self.deferred or any(Permit.SYSTEM_KEY in it.permits for it in self.restarts))

    @property
    def repaired(self) -> frozenset[str]:
        """Return the IDs of the findings that the plan deals with."""
        restarted = (name for each in self.restarts if each.is_possible for name in each.findings)
        with_steps = (planned.finding for planned in self.plan.steps)
        return frozenset((*with_steps, *(found.id for found in self.deferred), *restarted, *self.covered))


def permits_of(options: RepairOptions) -> frozenset[Permit]:
    """Return what the options permit."""
    return frozenset(each for each in Permit if getattr(options, each.name.lower()))


def with_permits(options: RepairOptions, permits: Iterable[Permit]) -> RepairOptions:
    """Return options that permit more."""
    return replace(options, **{each.name.lower(): True for each in permits})


class Planner:
    """Plans on one snapshot. ``services`` are the known commands that control the nodes, by directory."""

    def __init__(
        self,
        cluster: Cluster,
        request: Request,
        options: RepairOptions,
        actions: Mapping[str, Action],
        services: Mapping[str, str],
    ) -> None:
        self.cluster = cluster
        self._options = options
        self.actions = actions
        self._gate = Gate(cluster, is_preview=True)
        self._system = system_account(cluster) or ""
        self._access = repair_access_of(request, replace(options, restart=True), cluster)
        # the default service would restart the Symphony of this machine for a copy of another node
        is_asked = options.restart or options.system_key or "" in options.services
        known = {*options.services, *self._access.remote}
        known |= {node.name for node in cluster.nodes if is_asked or services.get(node.directory or "")}
        known -= {*options.lost}
        self._shells = {name: each for name, each in shells_of(request, options, cluster).items() if name in known}

    def access(self, permits: Collection[Permit]) -> RepairAccess:
        """Return the means that steps have now, with some permits."""
        names = self._shells if Permit.RESTART in permits else {}
        shells = {name: each for name, each in self._access.shells.items() if name in names}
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
        """Plan the steps for a report's findings, and the restarts for those that are ``restarting``.

        ``tried`` are the findings with the actions or the nodes that must not be repeated.
        """
        roots = tuple(restarting)
        if Permit.SYSTEM_KEY not in permits or not self._can_get_system:
            return self._plan(name, report, permits - {Permit.SYSTEM_KEY}, roots, tried)
        whole = self._plan(name, report, permits, roots, tried)
        if not whole.needs_key:
            return whole
        key = self._key(whole, permits)
        if any(map(_mends_node, whole.plan.steps)) and (isinstance(key, Refusal) or key.is_extra):
            # no other node may restart before that; the next round plans the key again
            steps = tuple(planned for planned in whole.plan.steps if _mends_node(planned))
            return WholePlan(Plan(name, steps, ()), permits=whole.permits | {Permit.SYSTEM_KEY}, covered=whole.repaired)
        if isinstance(key, KeyPlan):
            used = {Permit.SYSTEM_KEY, Permit.ALLOW_PAUSE} if key.pauses else {Permit.SYSTEM_KEY}
            return replace(whole, key=key, permits=whole.permits | used)
        less = self._plan(name, report, permits - {Permit.SYSTEM_KEY}, roots, tried)
        left = whole.repaired - less.repaired
        # the other refusals have causes that the access would not remove
        less = replace(less, plan=replace(less.plan, declined=whole.plan.declined))
        return declining(less, (each for each in report.roots if each.id in left), key.reason)

    @property
    def later_permits(self) -> frozenset[Permit]:
        """Return the permits for repairs that only a later diagnosis can plan. A pause is never among them."""
        permits = {Permit.RESTART} if self._shells else set()
        if self._shells and self._can_get_system:
            permits.add(Permit.SYSTEM_KEY)
        if self._access.uses_seeds and has_system_key(self.cluster, or_operator=True):
            permits.add(Permit.TEMPORARY_KEYS)
        return frozenset(permits)

    @cached_property
    def _can_get_system(self) -> bool:
        is_lacking = lacks_system_account(self.cluster, self._access)
        return is_lacking and self._access.uses_seeds and has_system_key(self.cluster, or_operator=True)

    def _key(self, whole: WholePlan, permits: Collection[Permit]) -> KeyPlan | Refusal:
        """Plan the key for the first node that starts anyway."""
        steps = (each for each in whole.plan.steps if each.id not in whole.waiting and not _only_changes_owner(each))
        stopped = (name for planned in steps for name in planned.step.stops)
        restarted = (each.node for each in whole.restarts if each.is_possible and not each.is_later)
        # the restart of such a node can be the very step that the system account must judge first
        faulty = {name for each in whole.deferred for name in each.finding.nodes}
        shells = {name: each for name, each in self._shells.items() if name not in faulty} or self._shells
        lost = self._options.lost if Permit.ALLOW_PAUSE in permits else None
        return plan_key(self.cluster, self._access, shells, [it for it in (*stopped, *restarted) if it in shells], lost)

    def _plan(
        self,
        name: str,
        report: Report,
        permits: frozenset[Permit],
        roots: Iterable[ReportedFinding],
        tried: Collection[tuple[str, str]],
    ) -> WholePlan:
        """Plan as if the system account were there, if the permits include its key."""
        access = self.access(permits)
        gets_key = Permit.SYSTEM_KEY in permits
        if gets_key:
            access = replace(access, given={**access.given, self._system: Credentials()})
        deferred = tuple(
            each for each in report.roots if gets_key and (first := first_remedy(each)) and first.needs_system_account
        )
        skipped = {each.id for each in deferred}
        report = replace(report, findings=tuple(it for it in report.findings if skipped.isdisjoint((it.id, it.cause))))
        plan = make_plan(name, report, self.cluster, self.actions.values(), access, extra=self._options.parameters)
        plan = without_partial_edits(plan, report, self.actions)
        plan = replace(plan, steps=tuple(it for it in plan.steps if (it.finding, it.step.action) not in tried))
        plan, covered = with_one_rebuild_each(plan, self.actions)
        logins = {each.id: each.step.access.account for each in plan.steps if each.step.access is not None}
        keyless = {account for account in set(logins.values()) if not access.has_key(account, self.cluster)}
        waiting = frozenset(step for step, it in logins.items() if gets_key and (it in keyless or it == self._system))
        waiting |= {each.id for each in plan.steps if gets_key and each.step.is_provisional}
        roots = [each for each in roots if each.id not in skipped | covered]
        restarts = (
            tuple(self._restarts(plan.steps, waiting, roots, permits, tried)) if Permit.RESTART in permits else ()
        )
        if reasons := self._needed_for_quorum(restarts):
            # the new file would hide the fault, although the server keeps the old one
            plan = without_edits(plan, reasons, self.actions)
            restarts = tuple(self._restarts(plan.steps, waiting, roots, permits, tried))
        used = {permit for each in restarts if each.is_possible for permit in each.permits}
        used |= {Permit.TEMPORARY_KEYS} if keyless or any(it.finding.subject.account for it in deferred) else set()
        used |= {Permit.RESTART} if deferred or any(each.step.stops for each in plan.steps) else set()
        used |= _ACCESS if any(self.actions[each.step.action].uses_all_accounts for each in plan.steps) else set()
        restarted = {found for each in restarts if each.is_possible for found in each.findings}
        plan = replace(
            plan, declined=tuple(each for each in plan.declined if each.finding not in restarted or self._options.lost)
        )
        return WholePlan(plan, restarts, None, waiting, deferred, permits & used, covered)

    def _needed_for_quorum(self, restarts: Iterable[PlannedRestart]) -> dict[str, str]:
        """Return the running nodes whose restart the quorum forbids, each with the reason not to edit its files."""
        reasons: dict[str, str] = {}
        for restart in restarts:
            node = self.cluster.node(restart.node)
            if not restart.obstacle or node is None or node.is_down:
                continue
            grounds = {objection.ground for objection in self._gate.objections((node.name,), Operation.RESTART)}
            if Ground.QUORUM in grounds:
                reasons[node.name] = f"{node.name} must restart for it, which is not possible now. {restart.obstacle}"
        return reasons

    def _restarts(
        self,
        steps: tuple[PlannedStep, ...],
        waiting: Collection[str],
        roots: Iterable[ReportedFinding],
        permits: frozenset[Permit],
        tried: Collection[tuple[str, str]],
    ) -> Iterator[PlannedRestart]:
        """Yield the starts and restarts that follow some steps, in the order of ``restart_nodes``."""
        edited = with_new_files(each for each in steps if each.id not in waiting)
        actions = {each.finding: each.step.action for each in steps if not each.step.stops}
        repaired = {each.finding for each in steps if not each.step.waits}
        operations = dict.fromkeys(edited, Operation.RESTART)
        later = with_new_files(steps)
        findings: dict[str, list[str]] = {}
        for found in roots:
            for name, operation in restarts_for(found, tried).items() if found.id not in repaired else ():
                operations[name] = Operation.START if operations.get(name) is Operation.START else operation
                findings.setdefault(name, []).append(found.id)
            # such an action only prepares the restart, which the next diagnosis demands
            proposed = proposals(found, self._options.value_of)
            remedies = (each for each in proposed if each.action == actions.get(found.id, ""))
            later |= {
                it.node for each in remedies for it in each.procedure if it.operation is Operation.RESTART if it.node
            }
        is_first = not any(each.step.stops and not each.step.waits for each in steps)
        renamed = renamed_nodes(steps)

        def position(name: str) -> tuple[bool, bool, str]:
            is_serving = self._gate.serves((name,)) and name not in renamed
            return operations.get(name) is not Operation.START, is_serving, name

        # a rebuild starts its node
        rebuilt = {planned.step.rebuilds for planned in steps}
        for name in sorted({*operations, *later} - rebuilt, key=position):
            waived = {*COMING_BACK, Ground.NEXT_START} if name in edited else set()
            # the gate decides again right before each stop, when the earlier nodes are back
            waived |= set() if is_first else {Ground.QUORUM, Ground.REPLICAS}
            restart = self.restart(name, operations.get(name, Operation.RESTART), permits, waived)
            is_first &= not restart.is_possible
            yield replace(restart, findings=tuple(findings.get(name, ())), is_later=name not in operations)

    def restart(
        self, name: str, operation: Operation, permits: Collection[Permit], waived: Collection[Ground] = ()
    ) -> PlannedRestart:
        """Return the start or the restart of a node, with its costs, and with the permits that the gate demands."""
        used = {Permit.RESTART}
        costs = []
        obstacles = []
        gets_key = Permit.SYSTEM_KEY in permits and operation is Operation.RESTART and self._can_get_system
        for each in self._gate.objections((name,), operation):
            if gets_key and each.ground is Ground.UNKNOWN:
                used.add(Permit.SYSTEM_KEY)
            elif Permit.ALLOW_PAUSE in permits and Consent(pauses=True).covers(each, self._gate.stopping((name,))):
                used.add(Permit.ALLOW_PAUSE)
                costs.append(replace(each, advice="").sentence)
            elif each.ground not in waived:
                obstacles.append(each.sentence)
        command = "; ".join(self._shells[name].control_commands(operation)) if name in self._shells else ""
        if obstacles or not command:
            return PlannedRestart(name, command, next(iter(obstacles), ""))
        return PlannedRestart(name, command, costs=tuple(costs), permits=frozenset(used))


def _only_changes_owner(planned: PlannedStep) -> bool:
    return {type(step) for step in steps_in(planned.step)} == {ChangeOwner}


def _mends_node(planned: PlannedStep) -> bool:
    return bool(planned.step.rebuilds) or _only_changes_owner(planned)


def declining(whole: WholePlan, findings: Iterable[ReportedFinding], reason: str) -> WholePlan:
    """Return a plan that gives one reason why some findings are not repaired."""
    declined = {each.id: DeclinedStep(each.id, each.code, each.finding.title, "", reason) for each in findings}
    others = (each for each in whole.plan.declined if each.finding not in declined)
    return replace(whole, plan=replace(whole.plan, declined=(*others, *declined.values())))
