"""Applies the restart safety gate to every remedy that stops a node, including manual restarts.

A restart that the gate refuses is not printed, and becomes a blocker of its remedy. Where a restart only pauses some
streams, or where the doctor cannot tell, a person decides. Any other restart follows ``ok-to-stop``, which asks again
when the commands are pasted.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator
from functools import cached_property
from typing import Final

from msgspec.structs import replace

from symphony_doctor.model.action import PROCEDURE
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.command import Operation, doctor_command, repair_advice
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.finding import Blocker, Remedy, Risk, with_blocker, without_steps
from symphony_doctor.model.pod_failures import pod_failing_in_rollout
from symphony_doctor.model.stateful_sets import namespace_of
from symphony_doctor.model.steps import (
    AnyStep,
    ChangeOwner,
    CopyConfiguration,
    DeriveConfiguration,
    Edit,
    OkToStop,
    Restart,
    Start,
    Wait,
    on_each,
)
from symphony_doctor.model.words import capitalised, join_names, statements
from symphony_doctor.remedies.shared_restart import without_restart
from symphony_doctor.safety.dropped_settings import dropped_settings
from symphony_doctor.safety.gate import Gate, GateRefusal, RefusalKind
from symphony_doctor.safety.next_start import cannot_start
from symphony_doctor.safety.only_copies import DataPlacement, OnlyCopy
from symphony_doctor.safety.prediction import PossibleLoss
from symphony_doctor.safety.refusal import describe_risk
from symphony_doctor.safety.rejoining import expired_peers
from symphony_doctor.safety.rollouts import with_rollout_after_starts
from symphony_doctor.safety.stopping import shared_stores

COMING_BACK: Final = frozenset({RefusalKind.CONFIGURATION, RefusalKind.CERTIFICATE})
"""The grounds on which the gate expects that a stopped node cannot start or rejoin."""

_STOPS: Final = frozenset({Operation.STOP, Operation.RESTART})
_FORBIDDING_IN_OUTAGE: Final = COMING_BACK | {RefusalKind.EDIT}
_FORBIDDING: Final = _FORBIDDING_IN_OUTAGE | {
    RefusalKind.QUORUM,
    RefusalKind.MEMORY,
    RefusalKind.VOLUME,
    RefusalKind.LOADING,
}
_FILE_CHANGES: Final = (Edit, CopyConfiguration, DeriveConfiguration)
_MAX_LISTED_LOSSES: Final = 3
_WRONG_TEMPLATE: Final = frozenset({("K8011", "")})


class Gating:
    """Applies the gate to the remedies of one cluster."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._gate = Gate(cluster, is_preview=True)

    def remedy(self, remedy: Remedy, repaired: Collection[RefusalKind] = ()) -> Remedy:
        """Return a remedy after the gate, which decides whether nodes may start or stop, has judged its steps.

        An allowed stop gets an ``ok-to-stop`` step before it. A refused start or stop replaces the whole remedy by the
        reason. After a refused restart, the other steps stay. ``repaired`` are the grounds for a refusal that the
        remedy's own steps remove.
        """
        # a node must not start on a store that another node uses
        if blocker := self._refused_start(remedy.procedure):
            return without_steps(remedy, blocker)
        # During a failing rollout in Kubernetes, a new pod would get the failing template. So the remedy waits for the
        # repair of the template (K8011), and is omitted if it would replace a pod whose container still runs
        if self._begins_with_start(remedy.procedure) and pod_failing_in_rollout(self._cluster):
            if refusal := self._refused_replacement(remedy.procedure):
                return without_steps(remedy, Blocker((refusal,), _WRONG_TEMPLATE))
            remedy = with_blocker(remedy, Blocker((), _WRONG_TEMPLATE))
        # add to the costs that a stalled rollout continues once these nodes are up
        remedy = with_rollout_after_starts(remedy, self._cluster)
        if remedy.restarts_by_hand:
            remedy = self._with_manual_restarts_checked(remedy, repaired)
        stops_a_node = any(step.operation in _STOPS for step in remedy.procedure)
        return self._with_stops_checked(remedy, repaired) if stops_a_node else remedy

    def _with_stops_checked(self, remedy: Remedy, repaired: Collection[RefusalKind]) -> Remedy:
        """Insert the gate's decision before each stop or restart of a remedy, and drop the steps that it refuses."""
        steps = self.steps(remedy.procedure, repaired)
        blocker = _first_blocker(steps)
        if blocker is None:
            return self._with_losses(replace(remedy, procedure=steps))
        if any(step.operation is Operation.STOP for step in steps):
            # the other steps rely on the stop
            return replace(without_steps(remedy, blocker, remedy.action or PROCEDURE), rebuilds=remedy.rebuilds)
        return with_blocker(replace(without_restart(remedy), procedure=steps), blocker)

    def _begins_with_start(self, steps: Iterable[AnyStep]) -> bool:
        """Tell whether the first change among some steps starts or replaces a node, so that nothing is corrected."""
        first_change = next((step for step in steps if not step.only_reads and not isinstance(step, Wait)), None)
        return first_change is not None and self._is_start(first_change)

    def _refused_replacement(self, steps: Iterable[AnyStep]) -> str:
        """Return why some steps must not replace a pod with the failing template; empty if its container has ended."""
        restarted = [step.node for step in steps if step.node and step.operation is Operation.RESTART]
        for name in restarted:
            for _, failing_pod in self._gate.stopping((name,)).failing_template:
                return f"Do not restart {name} yet: it would get the template with which {failing_pod} does not run"
        return ""

    def _with_manual_restarts_checked(self, remedy: Remedy, repaired: Collection[RefusalKind]) -> Remedy:
        """Apply the gate to the restarts that a remedy only describes in words, and for which it has no steps.

        If the gate refuses one, the remedy loses its commands. Otherwise it names the possible losses, and asks the
        operator to run ``ok-to-stop`` first.

        The gate judges whether stopping a node is safe. ``repaired`` are its grounds for a refusal that the remedy
        itself removes.
        """
        # pretend that the restarts are steps, so that the gate inserts its decisions as ``OkToStop`` steps
        steps = self.steps(on_each(remedy.restarts_by_hand, Restart()), repaired)
        if blocker := _first_blocker(steps) or self._harmful_next_start(remedy.restarts_by_hand):
            return with_blocker(replace(remedy, procedure=(), commands=()), blocker)
        # of the pretended procedure, keep only its costs: the data that the restarts can lose
        as_if_automatic = self._with_losses(replace(remedy, procedure=steps))
        remedy = replace(remedy, costs=as_if_automatic.costs)
        # the last node of a decision is the one that is about to stop
        nodes_to_ask_for = [step.nodes[-1] for step in steps if isinstance(step, OkToStop)]
        if not nodes_to_ask_for:
            return remedy
        argument = nodes_to_ask_for[0] if len(nodes_to_ask_for) == 1 else "NODE"
        precondition = f"Before a stop, run {doctor_command('ok-to-stop', argument)}"
        return replace(remedy, preconditions=(*remedy.preconditions, precondition))

    def _harmful_next_start(self, names: Iterable[str]) -> Blocker | None:
        """Return why the next start of one of some nodes would lose data. For steps, ``safeguard`` decides that."""
        for name in names:
            for gate_refusal in self._gate.gate_refusals((name,)):
                if gate_refusal.ground is RefusalKind.NEXT_START:
                    return _blocker_of(_refusing_step(Operation.RESTART, (name,), gate_refusal))
        return None

    def _refused_start(self, steps: Iterable[AnyStep]) -> Blocker | None:
        """Return a blocker if some steps start a node whose store another node uses, or else ``None``.

        Only the starts before the first other change count, because that change may separate the stores.
        """
        for step in steps:
            if isinstance(step, Start) and step.node is not None:
                if any(shared_stores(self._cluster, (step.node,))):
                    gate_refusal = self._gate.gate_refusals((step.node,), Operation.START)[0]
                    return _blocker_of(_refusing_step(Operation.START, (step.node,), gate_refusal))
            elif not step.only_reads and not isinstance(step, Wait):
                break
        return None

    def steps(self, steps: Iterable[AnyStep], repaired: Collection[RefusalKind] = ()) -> tuple[AnyStep, ...]:
        """Return the steps, with the gate's decision inserted before each one that stops or restarts a running node.

        ``repaired`` are the grounds for a refusal that these steps remove.

        The gate judges whether stopping nodes is safe. Its decision is an ``ok-to-stop`` step, which carries the
        refusal if there is one.
        """
        procedure = tuple(steps)
        # for each stop or restart, all nodes that are down during it; empty for other steps
        stopped_at_step = _stopped_together(procedure)
        is_outage = self._is_intended_outage(stopped_at_step)
        gated_steps: list[AnyStep] = []
        for position, (step, stopped_nodes) in enumerate(zip(procedure, stopped_at_step, strict=True)):
            node = self._cluster.node(step.node or "")
            if stopped_nodes and node is not None and not node.is_down:
                # the grounds that do not count, because the procedure itself deals with them
                waived = {*repaired, *self._waived_grounds(procedure, position)}
                # in an outage, the gate judges each node alone, not together with those that are stopped already
                judged_nodes = (node.name,) if is_outage else stopped_nodes
                is_changed = any(isinstance(other, _FILE_CHANGES) and other.node == node.name for other in procedure)
                # None means that the step is allowed, and needs no ok-to-stop before it
                decision = self._decide(step, judged_nodes, waived, is_outage=is_outage, is_changed=is_changed)
                if decision is not None:
                    gated_steps.append(decision)
            gated_steps.append(step)
        return tuple(gated_steps)

    def _is_intended_outage(self, stopped_at_step: list[tuple[str, ...]]) -> bool:
        """Tell whether a procedure has a majority of a cluster of several nodes stopped at any one of its steps."""
        most_stopped = max(map(len, stopped_at_step), default=0)
        return self._cluster.size > 1 and most_stopped >= self._cluster.majority

    def _is_start(self, step: AnyStep) -> bool:
        """Tell whether a step starts a node that is down. A pod starts by its replacement."""
        is_pod_restart = step.operation is Operation.RESTART and bool(namespace_of(self._cluster, step.node))
        return step.operation is Operation.START or is_pod_restart

    def _waived_grounds(self, steps: tuple[AnyStep, ...], position: int) -> Iterator[RefusalKind]:
        """Yield the kinds of refusal that do not apply to the step at ``position``, which stops or restarts a node.

        The gate decides whether a node may stop, and judges the cluster as it is. It does not know that the other
        ``steps`` of the procedure remove some of its grounds for a refusal.
        """
        step = steps[position]
        name = step.node or ""
        if self._starts_node_that_is_down(steps[:position]):
            yield RefusalKind.QUORUM  # by the time of this step, that node will be back
        # the steps put back the settings that an edit has removed from nats.config, so the next start loses none
        if self._corrects_edits(steps, name):
            yield RefusalKind.EDIT
        # the remaining grounds are waived only for a stop, not for a restart
        if step.operation is not Operation.STOP:
            return
        yield RefusalKind.MEMORY  # data in memory is lost, but the remedy says so and ``fix`` wants it confirmed
        yield RefusalKind.VOLUME  # a stopped pod keeps its volumes
        if not self._gate.has_quorum:
            yield RefusalKind.QUORUM  # it is lost already
        steps_on_node = [other for other in steps if other.node == step.node]
        yield from self._grounds_repaired_while_stopped(name, steps_on_node)

    def _starts_node_that_is_down(self, steps: Iterable[AnyStep]) -> bool:
        started_nodes = (self._cluster.node(step.node or "") for step in steps if self._is_start(step))
        return any(node is not None and node.is_down for node in started_nodes)

    def _grounds_repaired_while_stopped(self, name: str, steps_on_node: list[AnyStep]) -> Iterable[RefusalKind]:
        """Return the reasons against a node's next start that its steps remove, by changing files or their owner."""
        if any(isinstance(step, _FILE_CHANGES) for step in steps_on_node):
            node = self._cluster.node(name)
            # its own files cannot repair the certificates of its peers
            has_expired_peers = node is not None and expired_peers(self._cluster, node)
            return (RefusalKind.CONFIGURATION,) if has_expired_peers else COMING_BACK
        if any(isinstance(step, ChangeOwner) for step in steps_on_node) and self._has_valid_files(name):
            # with valid files, only their owner can be wrong
            return (RefusalKind.CONFIGURATION,)
        return ()

    def _corrects_edits(self, steps: Iterable[AnyStep], name: str) -> bool:
        """Tell whether some steps can put back every setting that an edit has removed from a node's nats.config.

        A step that changes any key of a top-level block counts as putting back that block.
        """
        node = self._cluster.node(name)
        dropped = dropped_settings(self._cluster, node) if node is not None else ()
        keys_to_restore = {_top_key(setting.key) for setting in dropped}
        steps_on_node = (step for step in steps if step.node == name)
        for step in steps_on_node:
            if isinstance(step, CopyConfiguration | DeriveConfiguration):
                return True  # the whole file is replaced
            if isinstance(step, Edit):
                if step.change is None or not step.change.key:
                    return True  # a person edits the file, as the title describes
                keys_to_restore.discard(_top_key(step.change.key))
        return not keys_to_restore

    def _has_valid_files(self, name: str) -> bool:
        node = self._cluster.node(name)
        return node is None or not cannot_start(node)

    def _decide(
        self, step: AnyStep, names: tuple[str, ...], waived: set[RefusalKind], *, is_outage: bool, is_changed: bool
    ) -> OkToStop | None:
        """Return the ``ok-to-stop`` step that precedes a stop or restart, with a refusal if the gate forbids it.

        The gate lists its reasons against a stop, each with a ground such as QUORUM. Some grounds forbid the step. The
        others are doubts, which become the condition under which the operator may go on. ``names`` are the nodes that
        are then stopped together, and the last is that of the step. ``waived`` are the grounds that do not count. With
        ``is_outage``, the procedure stops a majority on purpose. A fault that another check declares is waived only
        with ``is_changed``, which means that the procedure changes the files of the node.

        Return ``None`` if the step is allowed, but the command ``ok-to-stop`` would refuse it or has nothing to
        protect.
        """
        operation = step.operation or Operation.STOP
        gate_refusals = self._gate.gate_refusals(names, operation)
        forbidding = self._forbidding_grounds(names, operation, waived, is_outage=is_outage)
        for gate_refusal in gate_refusals:
            if gate_refusal.ground in forbidding or (gate_refusal.code and not is_changed):
                return replace(_refusing_step(operation, names, gate_refusal), heading=step.heading)

        if (
            is_outage
            or _stops_despite_refusal(step, gate_refusals, waived)
            or self._is_refused_by_command(names, waived)
        ):
            return None  # ok-to-stop would refuse what this remedy is there to do
        if not self._gate.serves(names):
            return None  # no other node relies on these nodes
        return OkToStop(names, _condition_to_go_on(_not_waived(gate_refusals, waived)), heading=step.heading)

    def _forbidding_grounds(
        self, names: tuple[str, ...], operation: Operation, waived: set[RefusalKind], *, is_outage: bool
    ) -> set[RefusalKind]:
        """Return the grounds on which a remedy may not stop or restart the last of the nodes ``names``.

        In an intended outage, only a node that would not come back, or a harmful edit, forbids the step. The ``waived``
        grounds do not count, because the remedy itself deals with them.
        """
        forbidding = set(_FORBIDDING_IN_OUTAGE if is_outage else _FORBIDDING) - waived
        # a node that runs under another node's name has no vote, so the stop that gives it its own name costs no quorum
        if self._gets_own_name_back(names[-1], waived):
            forbidding.discard(RefusalKind.QUORUM)
        effects = self._gate.stopping(names)
        if effects.shared_stores and operation is Operation.RESTART:
            # The node would start on the store of another node. A remedy for another fault, such as a certificate, does
            # not repair that
            forbidding.add(RefusalKind.CONFIGURATION)
        # the stop loses no message from memory, only the positions of consumers
        if effects.loses_only_positions:
            forbidding.discard(
                RefusalKind.MEMORY
            )  # no message is lost, and ``fix`` asks to confirm the loss of positions
        return forbidding

    def _gets_own_name_back(self, name: str, waived: set[RefusalKind]) -> bool:
        """Tell whether a node runs under another node's server name, and the remedy repairs its configuration.

        Such a node adds nothing to the quorum until the remedy gives it its own name, so stopping it costs no quorum.
        """
        return waived >= COMING_BACK and self._shares_server_name(name)

    def _is_refused_by_command(self, names: tuple[str, ...], waived: set[RefusalKind]) -> bool:
        """Tell whether ``ok-to-stop`` would refuse a stop that the remedy may make, for a shared name or a danger."""
        return self._gets_own_name_back(names[-1], waived) or bool(self._gate.stopping(names).dangers)

    def _shares_server_name(self, name: str) -> bool:
        """Tell whether a node runs under the same server name as another running node."""
        server_names = {node.name: node.peer_name for node in self._cluster.nodes if node.is_up}
        return list(server_names.values()).count(server_names.get(name, "")) > 1

    @cached_property
    def _holdings(self) -> DataPlacement:
        return DataPlacement(self._cluster)

    def _with_losses(self, remedy: Remedy) -> Remedy:
        """Add to the costs of a remedy the data that exists only in the memory of the nodes that it stops.

        A certain loss (``OnlyCopy``) makes the remedy destructive. Without one, the first possible loss is named.
        """
        operations = ((step.operation, step.node) for step in remedy.procedure if step.operation and step.node)
        risks = self._holdings.lost_in_turn(operations)
        certain_losses = [risk.words for risk in risks if isinstance(risk, OnlyCopy)]
        if certain_losses:
            cost = f"This loses {_list_losses(certain_losses)}"
            return replace(remedy, costs=(*remedy.costs, cost), risk=Risk.DESTRUCTIVE)
        possible_loss = self._first_possible_loss(risks)
        if possible_loss is None:
            return remedy
        return replace(remedy, costs=(*remedy.costs, capitalised(describe_risk(possible_loss))))

    def _first_possible_loss(self, risks: Iterable[object]) -> PossibleLoss | None:
        """Return the first possible loss among ``risks`` on a node whose server has answered.

        Without access to a server, every remedy would have the same doubt, which the report lists once instead.
        """
        answering_nodes = {node.name for node in self._cluster.nodes if isinstance(node.jetstream, Seen)}
        for risk in risks:
            if isinstance(risk, PossibleLoss) and risk.node in answering_nodes:
                return risk
        return None


def _list_losses(losses: list[str]) -> str:
    """Join the first few losses into a phrase, and count the rest."""
    listed = losses[:_MAX_LISTED_LOSSES]
    if len(losses) > len(listed):
        listed.append(f"{len(losses) - len(listed)} more (see {doctor_command('ok-to-stop')})")
    return join_names(listed)


def _top_key(key: str) -> str:
    return key.partition(".")[0]


def _refusing_step(operation: Operation, names: tuple[str, ...], gate_refusal: GateRefusal) -> OkToStop:
    """Return the ``ok-to-stop`` step that refuses an operation on the last node in ``names``."""
    message = f"Do not {operation} {names[-1]} yet: {gate_refusal.clause}"
    if gate_refusal.advice not in {"", repair_advice()}:  # the reader has that report
        message += f". {gate_refusal.advice}"
    return OkToStop(names, refusal=message, causes=gate_refusal.causes(names[-1]))


def _blocker_of(gate: OkToStop) -> Blocker:
    return Blocker(statements(gate.refusal), gate.causes)


def _first_blocker(steps: Iterable[AnyStep]) -> Blocker | None:
    return next((_blocker_of(step) for step in steps if isinstance(step, OkToStop) and step.refusal), None)


def _stopped_together(steps: Iterable[AnyStep]) -> list[tuple[str, ...]]:
    """Return, for each step, the nodes that the procedure has down during it; empty unless it is a stop or a restart.

    The step's own node comes last. For the steps "stop a, stop b, start a, restart c", the result is ``[(a,), (a, b),
    (), (b, c)]``.
    """
    still_stopped: list[str] = []
    nodes_by_step: list[tuple[str, ...]] = []
    for step in steps:
        other_nodes = [name for name in still_stopped if name != step.node]
        down_during_step = (*other_nodes, step.node) if step.operation in _STOPS and step.node is not None else ()
        nodes_by_step.append(down_during_step)
        if step.operation is Operation.STOP:
            still_stopped = list(down_during_step)
        elif step.operation not in {None, Operation.REMOVE}:
            # A start, restart or replacement leaves the node running. Other steps, such as an edit (None) or the
            # removal of a peer, do not change which nodes are stopped
            still_stopped = other_nodes
    return nodes_by_step


def _stops_despite_refusal(step: AnyStep, refusals: Iterable[GateRefusal], waived: set[RefusalKind]) -> bool:
    """Tell whether a step is a stop that the gate refuses on a ground which the remedy has ``waived``."""
    return step.operation is Operation.STOP and any(refusal.ground in waived for refusal in refusals)


def _not_waived(refusals: Iterable[GateRefusal], waived: set[RefusalKind]) -> list[GateRefusal]:
    """Return the refusals whose ground still counts."""
    return [refusal for refusal in refusals if refusal.ground not in waived]


def _condition_to_go_on(gate_refusals: list[GateRefusal]) -> str:
    """Return what the operator must accept if ``ok-to-stop`` raises the first of some doubts; empty without any."""
    if not gate_refusals:
        return ""
    if gate_refusals[0].ground is RefusalKind.UNKNOWN:
        return "Go on only if it says yes, or if you have checked what it cannot see"
    if gate_refusals[0].ground is RefusalKind.MEMORY:
        return "Go on only if you accept the loss that it names"
    return f"Go on only if you accept that {gate_refusals[0].text}"
