"""The gate: whether nodes may stop now, and can come back.

``ok-to-stop``, ``restart``, ``fix``, ``join``, ``credentials`` and every printed restart ask it.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Sequence
from enum import Enum, auto
from functools import cached_property
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from symphony_doctor.model.cluster import Cluster, Node
from symphony_doctor.model.command import Operation, repair_advice
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.finding import Causes
from symphony_doctor.model.lookup import is_last_peer
from symphony_doctor.model.quorum import absent_members, quorum_of
from symphony_doctor.model.shared_host import have_same_store_path, store_sharers
from symphony_doctor.model.start_faults import StartFaultKind
from symphony_doctor.model.stateful_sets import blocks_stateful_set
from symphony_doctor.model.words import cut_middle, first_few, join_names, plural
from symphony_doctor.safety.dropped_settings import dropped_settings
from symphony_doctor.safety.lost_machines import running_nodes_without_routes
from symphony_doctor.safety.only_copies import PlacedConsumer
from symphony_doctor.safety.prediction import Danger, PredictedLoss, Prediction
from symphony_doctor.safety.refusal import describe_risk
from symphony_doctor.safety.rejoining import expired_peers
from symphony_doctor.safety.rollouts import rollout_refusal
from symphony_doctor.safety.separation import runs_without_jetstream, separated_nodes
from symphony_doctor.safety.stopping import StopEffects, StoppedStream, shared_stores, stopping

_COMMON_START: Final = re.compile("^(The|Data|Unknown)\\b(?!-)")
"""The first word of a refusal that does not begin with a name, and so can be put in lower case."""

_SCALING_ADVICE: Final = "Scale them to more replicas first, or wait until their replicas are in sync"

_DANGER_TEXTS: Final = {
    Danger.UNASSIGNED: "The meta group does not know {streams} on {node}: the server deletes them after its next start",
    Danger.EMPTY_MAJORITY: "{node} has no data and would outvote the only copy of {streams}",
    Danger.LAST_COPY: "{node} has the only copy of {streams}",
    Danger.STORE_CHANGE: "{node} would start with a different store, because its store_dir was changed or replaced",
    Danger.STORE_GONE: "The store of {node} has vanished, and a plain restart can lose messages",
    Danger.SEPARATION: "{node} would leave the cluster at its next start, because its nats.config was changed",
    Danger.UNFINISHED_COPY: "The copy of a store to {node} is not complete",
    Danger.OTHER_IDENTITY: "The files of {node} have another identity than its data, which it would no longer serve",
    Danger.LOCKOUT: "The operator JWT in nats.config of {node} does not trust the owners of {streams}",
    Danger.SECOND_COPY: "{node} runs under another node's name. Its next start deletes its second copy of {streams}",
}
_DEFAULT_DANGER_TEXT: Final = "The next start of {node} would delete {streams}"

_DANGERS_OF_DAMAGED_DATA: Final = frozenset({Danger.STORE_GONE, Danger.FILES_GONE, Danger.OTHER_HISTORY})
"""The dangers that come from the data of a running node, and not from its configuration."""


class RefusalKind(Enum):
    """The kind of a reason why the gate refuses to stop or start nodes."""

    QUORUM = auto()
    MEMORY = auto()
    """data that only the memory of the nodes holds is lost"""
    VOLUME = auto()
    """a new pod starts without the data"""
    NEXT_START = auto()
    """the next start deletes data, or separates the node; see ``prediction``"""
    CONFIGURATION = auto()
    EDIT = auto()
    """the next start loads an edit that takes something away, which only an operator can intend"""
    CERTIFICATE = auto()
    LOADING = auto()
    """the node is loading its streams, or must not load one before other nodes have"""
    REPLICAS = auto()
    """a stream or a consumer with several replicas loses its quorum until the nodes are back"""
    SINGLE_COPY = auto()
    """a stream or a consumer with one replica is unavailable until its node is back"""
    ROLLOUT = auto()
    """Kubernetes would go on to restart other pods, which can lose their data in memory"""
    UNKNOWN = auto()


NODE_DOWN: Final[Causes] = frozenset((code, "") for code in ("QU001", "QU002", "QU004"))
OTHER_IDENTITY: Final[Causes] = frozenset((code, "") for code in ("ID001", "ID002", "ID003", "ID008"))

_CHECKS: Final = {
    RefusalKind.NEXT_START: ("DL001", "DL002", "DL003", "DL004", "DL005", "DL007", "DL008", "ID008", "CF014", "JS038"),
    RefusalKind.CONFIGURATION: ("CF001", "CF006", "CF015", "ID005", "JS014", "JS037"),
    RefusalKind.EDIT: ("CF001", "CF014", "CF019"),
    RefusalKind.CERTIFICATE: ("RT007", "SV003", "SV016"),
}
"""The checks that report the reason for a refusal as a finding on its node."""


def causes_of(ground: RefusalKind, node: str) -> Causes:
    """Return the findings that can report why a node must not stop or start."""
    if ground is RefusalKind.QUORUM:
        return NODE_DOWN | {("JS007", "")}
    return frozenset((code, node) for code in _CHECKS.get(ground, ()))


class GateRefusal(Struct, frozen=True):
    """A reason not to stop nodes, the streams or consumers that it concerns, and what to do first."""

    ground: RefusalKind
    text: str
    items: tuple[str, ...] = ()
    advice: str = ""
    danger: Danger | None = None
    """why the start after this stop would do harm"""
    code: str = ""
    """the check whose finding has declared this reason"""

    def causes(self, node: str) -> Causes:
        """Return the findings that can report this reason not to stop or start a node."""
        return frozenset({(self.code, node)}) if self.code else causes_of(self.ground, node)

    @property
    def sentence(self) -> str:
        """Return the reason with a few items and the advice, without a full stop."""
        return f"{self._reason}. {self.advice}" if self.advice else self._reason

    @property
    def clause(self) -> str:
        """Return the reason without the advice, to follow a colon."""
        return _COMMON_START.sub(lambda start: start[0].lower(), self._reason.removeprefix("Quorum: "))

    @property
    def _reason(self) -> str:
        return f"{self.text}: {first_few(self.items, 3)}" if self.items else self.text


class AcceptedRisks(Struct, frozen=True):
    """The risks and costs of a stop that a person accepts.

    ``pauses``: streams and consumers with one or two replicas are unavailable while their node is down. ``unknown``:
    the doctor cannot see all streams. ``losses`` are the nodes that may lose the data in their memory.
    """

    pauses: bool = False
    unknown: bool = False
    losses: frozenset[str] = frozenset()
    planned: frozenset[RefusalKind] = frozenset()
    """the refusals that a confirmed plan has named or deals with itself; nothing else covers the quorum or a disk"""
    down: bool = False
    """nodes that are down may be stopped, because they do not start again with their present files"""
    excluded_dangers: frozenset[Danger] = frozenset()
    """the dangers of the next start that ``planned`` does not cover"""
    lost_items: frozenset[str] = frozenset()
    """the data in memory whose loss a confirmed plan has named, as the items of a refusal"""

    @property
    def is_outage(self) -> bool:
        """Tell whether every kind of refusal is overridden, as for a planned outage."""
        return self.planned == frozenset(RefusalKind) and not self.excluded_dangers

    def covers(self, refusal: GateRefusal, effects: StopEffects) -> bool:
        """Tell whether the accepted risks override a refusal of the gate to a stop with these predicted ``effects``.

        They do if the confirmed plan has announced this kind of refusal, if the nodes are down already and stopping
        such nodes is allowed, or if the person has accepted the very cost that the refusal names.
        """
        is_announced = refusal.ground in self.planned and refusal.danger not in self.excluded_dangers
        are_all_down = set(effects.down) == set(effects.nodes)
        return is_announced or (self.down and are_all_down) or self._accepts_cost(refusal, effects)

    def _accepts_cost(self, refusal: GateRefusal, effects: StopEffects) -> bool:
        """Tell whether the person has accepted the cost that a refusal names: lost memory, unknown effects or a pause.

        Unknown effects are acceptable only while the meta group keeps its quorum. No other kind of refusal is.
        """
        if refusal.ground is RefusalKind.MEMORY:
            return self._accepts_loss_of_memory(refusal.items, effects.nodes)
        if refusal.ground is RefusalKind.UNKNOWN:
            return self.unknown and effects.keeps_quorum
        if refusal.ground is RefusalKind.REPLICAS:
            return self.pauses and _are_other_replicas_healthy(effects)
        return self.pauses and refusal.ground is RefusalKind.SINGLE_COPY

    def _accepts_loss_of_memory(self, items: Sequence[str], nodes: Iterable[str]) -> bool:
        """Tell whether the loss of all these ``items`` is accepted, or that of everything in the ``nodes``' memory."""
        are_items_accepted = bool(items) and self.lost_items.issuperset(items)
        return are_items_accepted or self.losses.issuperset(nodes)


def _are_other_replicas_healthy(effects: StopEffects) -> bool:
    """Tell whether a stop interrupts streams only because they have too few replicas, not because one is faulty.

    A stream with two replicas pauses whenever one of them stops, which a person can accept. If a stream with three
    replicas pauses, another replica is down or behind.
    """
    have_streams_all_others = all(
        stopped.left == stopped.stream.config.num_replicas - 1 for stopped in effects.unavailable
    )
    consumers_lacking_a_replica = effects.consumers
    return have_streams_all_others and not consumers_lacking_a_replica


OUTAGE: Final = AcceptedRisks(planned=frozenset(RefusalKind))
"""The accepted risks of a plan that interrupts the whole service, and that protects the data itself."""


class Gate:
    """Decides whether nodes may stop or start, by one snapshot of a cluster."""

    def __init__(self, cluster: Cluster, *, is_preview: bool = False) -> None:
        """Prepare to decide whether nodes may stop, by one snapshot of a cluster.

        Set ``is_preview`` for a plan: it trusts a leader's report that a replica is current, without a second sample.
        """
        self.cluster = cluster
        self._is_preview = is_preview
        self._stoppings: dict[tuple[str, ...], StopEffects] = {}
        """a cache of the predicted effects, by the names of the nodes that stop together"""

    @cached_property
    def _non_voting_nodes(self) -> frozenset[str]:
        """The names of the nodes that are up, but take no part in the meta group."""
        without_jetstream = {node.name for node in self.cluster.nodes if node.is_up and runs_without_jetstream(node)}
        absent = absent_members(self.cluster) | without_jetstream
        return absent | running_nodes_without_routes(self.cluster) | self._separated_nodes

    @cached_property
    def _separated_nodes(self) -> frozenset[str]:
        return separated_nodes(self.cluster)

    @property
    def has_quorum(self) -> bool:
        """Return whether the meta group has a majority now."""
        quorum = quorum_of(self.cluster)
        nodes_up = {node.name for node in self.cluster.nodes if node.is_up}
        return quorum.votes(nodes_up - self._non_voting_nodes) >= quorum.needed

    def serves(self, names: Iterable[str]) -> bool:
        """Tell whether other nodes may rely on one of these nodes.

        False only on a single server, or if each of them is down, is cut off, or keeps the other pods from starting.
        """
        out_of_service = {node.name for node in self.cluster.nodes if node.is_down} | self._non_voting_nodes
        out_of_service |= {node.name for node in self.cluster.nodes if _reports_no_route(node)}
        # a node from which all others are separated is as alone as these
        if self._separated_nodes and len(self.cluster.nodes) - len(out_of_service) == 1:
            return False
        if not self.has_quorum:
            out_of_service |= {node.name for node in self.cluster.nodes if blocks_stateful_set(node)}
        return self.cluster.size > 1 and not out_of_service.issuperset(names)

    def stopping(self, names: Iterable[str]) -> StopEffects:
        """Return all consequences of stopping some nodes together."""
        nodes = tuple(names)
        if nodes not in self._stoppings:
            self._stoppings[nodes] = stopping(self.cluster, nodes, is_preview=self._is_preview)
        return self._stoppings[nodes]

    def gate_refusals(self, names: Iterable[str], operation: Operation = Operation.RESTART) -> tuple[GateRefusal, ...]:
        """Return the reasons not to start, stop or restart nodes for a repair; none if it is known to be safe.

        A start is judged only by the data that it can destroy. A stop is judged like a restart. Unlike in
        ``ok-to-stop``, lost availability is ignored if no other node relies on these, as when they hang.
        """
        nodes = tuple(names)
        rollout_refusals = () if operation is Operation.STOP else tuple(self._refusals_of_rollout(nodes))
        if operation is Operation.START:
            return (*self._refusals_of_start(nodes), *rollout_refusals)
        effects = self.stopping(nodes)
        if operation is Operation.STOP:
            # A stop keeps the pod, unlike a restart. So it does not matter whether the StatefulSet could recreate it.
            effects = replace(effects, awaited_pods=(), failing_template=())
        # a node whose files were edited can lose one of its present settings at its next start
        edit_refusals = tuple(self._refusals_of_edits(nodes))
        # false for a single server, and if all these nodes are out of service already
        if self.serves(nodes):
            return (*refusals_of_stop(effects), *edit_refusals, *rollout_refusals)
        return (*self._refusals_of_persistent_harm(nodes, effects), *edit_refusals, *rollout_refusals)

    def _refusals_of_persistent_harm(self, nodes: tuple[str, ...], effects: StopEffects) -> tuple[GateRefusal, ...]:
        """Return the reasons not to stop nodes on which no other node relies, given the ``effects`` of that stop.

        The cluster already works without these nodes, or has no others, so the stop costs no availability. Only harm
        that outlasts the stop counts, such as lost data or a start that would fail, and any doubt about such a loss.
        """
        persistent_grounds = {
            RefusalKind.MEMORY,
            RefusalKind.VOLUME,
            RefusalKind.NEXT_START,
            RefusalKind.CONFIGURATION,
            RefusalKind.LOADING,
        }
        risks = Prediction(self.cluster).forecast(Operation.RESTART, nodes).risks
        persistent_harms = [refusal for refusal in refusals_of_stop(effects) if refusal.ground in persistent_grounds]
        # a ``PredictedLoss`` is certain, and is among the harms already; the other risks cannot be ruled out
        possible_losses = [risk for risk in risks if not isinstance(risk, PredictedLoss)]
        doubts = [GateRefusal(RefusalKind.UNKNOWN, describe_risk(risk)) for risk in possible_losses]
        # the last peer of a cluster would wait for a route after its start, and refuse writes
        return (*self._refusals_of_last_peer(nodes), *persistent_harms, *doubts)

    def _refusals_of_edits(self, nodes: tuple[str, ...]) -> Iterator[GateRefusal]:
        """Yield a refusal for each of these nodes whose edited files would drop a setting at its next start.

        ``ok-to-stop`` does not apply this rule: it leaves the decision about edits to its caller.
        """
        for node in self.cluster.nodes:
            if node.name in nodes and (dropped := dropped_settings(self.cluster, node)):
                keys = join_names(setting.key for setting in dropped)
                text = f"The files of {node.name} were edited, and it could start without its present {keys}"
                yield GateRefusal(RefusalKind.EDIT, text, advice=repair_advice())

    def _refusals_of_rollout(self, nodes: tuple[str, ...]) -> Iterator[GateRefusal]:
        if refusal := rollout_refusal(self.cluster, nodes):
            reason, advice = refusal
            yield GateRefusal(RefusalKind.ROLLOUT, reason, advice=advice)

    def _refusals_of_last_peer(self, nodes: tuple[str, ...]) -> Iterator[GateRefusal]:
        """Yield a refusal to stop the last peer of a cluster: after a start, a clustered server waits for a route."""
        for node in self.cluster.nodes:
            if node.name in nodes and is_last_peer(node):
                text = f"{node.name} is the last node of its cluster, and would refuse writes after its next start"
                yield GateRefusal(RefusalKind.QUORUM, text, advice="Add nodes with the `join` command first")

    def _refusals_of_start(self, nodes: tuple[str, ...]) -> Iterator[GateRefusal]:
        """Yield a refusal for each certain or possible loss of data at the start of some nodes."""
        for node, other in shared_stores(self.cluster, nodes):
            yield _shared_store_refusal(node, other)
        for risk in Prediction(self.cluster).forecast(Operation.START, nodes).risks:
            if isinstance(risk, PredictedLoss):
                yield GateRefusal(RefusalKind.NEXT_START, describe_risk(risk), danger=risk.danger)
            else:
                yield GateRefusal(RefusalKind.UNKNOWN, describe_risk(risk))

    def refusal_of_other_starts(self, name: str, planned: Iterable[str]) -> str:
        """Return why a serving node must not stop: another ``planned`` restart would be refused; empty if none would.

        A change that reaches only some nodes can separate them. A node that serves nothing has nothing to lose by that.
        """
        if not self.serves((name,)):
            return ""
        for other in map(self.cluster.node, planned):
            # skip a node with expired peers, because their restarts end that refusal
            if other is None or other.name == name or not other.is_up or expired_peers(self.cluster, other):
                continue
            for refusal in self.gate_refusals((other.name,)):
                if refusal.ground in {RefusalKind.CONFIGURATION, RefusalKind.CERTIFICATE, RefusalKind.EDIT}:
                    return f"{other.name} must restart too, but {refusal.clause}"
        return ""

    def absolute_refusal(self, node: Node) -> GateRefusal | None:
        """Return a refusal to start a node on the store of another node; ``None`` if it has its own store.

        No accepted risk overrides this refusal, not even a planned outage. A node that the doctor starts runs where
        its files were read, so an equal path is the same store.
        """
        for other in self.cluster.nodes:
            if other.name != node.name and (have_same_store_path(node, other) or store_sharers(node, (other,))):
                return _shared_store_refusal(node.name, other.name)
        return None

    def unaccepted_refusals(
        self, names: Sequence[str], operation: Operation, accepted_risks: AcceptedRisks
    ) -> tuple[GateRefusal, ...]:
        """Return the refusals of an operation on some nodes that the accepted risks do not override."""
        return tuple(
            refusal
            for refusal in self.gate_refusals(names, operation)
            if not accepted_risks.covers(refusal, self.stopping(names))
        )

    def accepted_risks_of_step(self, names: Sequence[str], *, is_gated: bool) -> AcceptedRisks:
        """Return the risks that a person accepts by confirming a step of `fix` that has these nodes down at once.

        If the step stops a majority, or the quorum is lost already, it is a planned outage and accepts everything.

        Any other step accepts all risks but four: a lost quorum, lost data in memory, an unusable configuration and
        damaged data. Each of the four is accepted too if this snapshot foresees it, so that only a new one blocks the
        step. A lost quorum counts as foreseen only with ``is_gated``, which means that the plan has checked the effect
        of its stops on the quorum.

        Edited settings are among the accepted risks, because the step itself can edit them before its stop. So is a
        volume that is not persistent: the plan has checked the volumes, and they cannot change while the pod runs.
        """
        if len(names) >= self.cluster.majority or not self.has_quorum:
            return OUTAGE
        foreseen_grounds = {refusal.ground for refusal in self.gate_refusals(names)}
        if not is_gated:
            foreseen_grounds.discard(RefusalKind.QUORUM)
        # these still block the step if they arise only after it was planned
        blocking_grounds = {RefusalKind.QUORUM, RefusalKind.MEMORY, RefusalKind.CONFIGURATION} - foreseen_grounds
        foreseen_dangers = {loss.danger for loss in self.stopping(names).dangers}
        blocking_dangers = _DANGERS_OF_DAMAGED_DATA - foreseen_dangers
        return AcceptedRisks(
            planned=frozenset(RefusalKind) - blocking_grounds, down=True, excluded_dangers=blocking_dangers
        )

    def accepted_risks_of_start(self, name: str) -> AcceptedRisks:
        """Return the risks that a person accepts by confirming a step of `fix` that starts this node.

        These are all risks to the node's own data: the step prepares it, and a restore point keeps the streams at
        risk.
        But a majority of empty nodes destroys the data of other nodes. So that danger blocks the start, unless this
        snapshot, from before the step, foresees it.
        """
        foreseen_dangers = {refusal.danger for refusal in self.gate_refusals((name,), Operation.START)}
        return AcceptedRisks(
            planned=frozenset(RefusalKind), excluded_dangers=frozenset({Danger.EMPTY_MAJORITY} - foreseen_dangers)
        )


def _reports_no_route(node: Node) -> bool:
    return isinstance(node.routes, Seen) and not node.routes.is_inferred and not node.routes.value


def refusals_of_stop(effects: StopEffects) -> Iterator[GateRefusal]:
    """Yield all reasons not to stop nodes, the worst first."""
    if not effects.keeps_quorum and not effects.depends_on_unknown_peers:
        needed = "1 is needed" if effects.peers_needed == 1 else f"{effects.peers_needed} are needed"
        text = f"Quorum: {plural(effects.peers_left, 'node')} would remain up, {needed}, so all writes would stop"
        yield GateRefusal(RefusalKind.QUORUM, text, advice=effects.quorum_advice)
    elif not effects.keeps_quorum:
        yield GateRefusal(RefusalKind.UNKNOWN, "Unknown: whether enough other nodes are up to keep the quorum")
    yield from _refusals_of_data_loss(effects)
    yield from _refusals_of_return(effects)
    yield from _refusals_of_outages(effects)
    for node, reason in effects.unknown:
        prefix = f"Unknown for {node}" if node else "Unknown"
        yield GateRefusal(RefusalKind.UNKNOWN, f"{prefix}: {reason}")


def _refusals_of_return(effects: StopEffects) -> Iterator[GateRefusal]:
    """Yield a refusal for each reason why a node would not start again, or would not rejoin its cluster safely."""
    for node in effects.unstartable:
        text = f"{node} could not start again with its present configuration"
        yield GateRefusal(RefusalKind.CONFIGURATION, text, advice=repair_advice())
    for fault in effects.start_faults:
        ground = RefusalKind.CERTIFICATE if fault.kind is StartFaultKind.CERTIFICATE else RefusalKind.CONFIGURATION
        text = f"{fault.node} would not work after a restart, because {fault.reason}"
        yield GateRefusal(ground, text, advice=repair_advice(), code=fault.code)
    yield from _refusals_in_kubernetes(effects)
    for node, other in effects.shared_stores:
        yield _shared_store_refusal(node, other)
    for node in effects.denied:
        text = f"{node} may not start again, because another user owns a part of its data"
        yield GateRefusal(RefusalKind.CONFIGURATION, text, advice=repair_advice())
    for node, certificate_flaw in effects.refused:
        yield GateRefusal(
            RefusalKind.CERTIFICATE, f"{node} could not rejoin the cluster: {certificate_flaw}", advice=repair_advice()
        )
    for node in effects.loading:
        yield GateRefusal(RefusalKind.LOADING, f"{node} is still loading its streams, and after a stop it begins again")
    for node, stream in effects.older_copies:
        text = f"{node} has an older copy of {stream}, which could lead and drop the newer messages"
        yield GateRefusal(RefusalKind.LOADING, text, advice="Let the other nodes load the stream first")


def _refusals_in_kubernetes(effects: StopEffects) -> Iterator[GateRefusal]:
    """Yield the reasons why the new pods of the nodes would not be created, not run, or not find their peers."""
    for node, pod in effects.awaited_pods:
        text = f"{node} would not come back, because its StatefulSet creates no pod until {pod} is ready"
        yield GateRefusal(RefusalKind.QUORUM, text, advice=f"Repair {pod} first")
    for node, pod in effects.failing_template:
        text = f"{node} may not come back, because its new pod would get the template with which {pod} does not run"
        yield GateRefusal(RefusalKind.CONFIGURATION, text, advice=repair_advice())
    for node, reason in effects.without_routes:
        text = f"{node} may not find the other nodes after a start, because {reason}"
        yield GateRefusal(RefusalKind.CONFIGURATION, text, advice=repair_advice())


def _shared_store_refusal(node: str, other: str) -> GateRefusal:
    text = f"{node} has the same store as {other}, and each would delete streams of the other at its start"
    return GateRefusal(RefusalKind.CONFIGURATION, text, advice="Correct store_dir or the working directory first")


def _refusals_of_data_loss(effects: StopEffects) -> Iterator[GateRefusal]:
    """Yield the refusals for lost data: in memory, on a volume that is not persistent, or at the next start."""
    if effects.lost:
        yield GateRefusal(
            RefusalKind.MEMORY,
            "Data that is only in memory would be lost",
            items=tuple(copy.words for copy in effects.lost),
            advice="Scale these to more replicas first, or back them up",
        )
    for node in effects.volatile:
        text = f"The data of {node} is not known to be on a persistent volume, and a new pod would start without it"
        yield GateRefusal(RefusalKind.VOLUME, text)
    for loss in effects.dangers:
        template = _DANGER_TEXTS.get(loss.danger, _DEFAULT_DANGER_TEXT)
        text = template.format(node=loss.node, streams=plural(len(loss.streams), "stream"))
        yield GateRefusal(RefusalKind.NEXT_START, text, advice=repair_advice(), danger=loss.danger)


def _refusals_of_outages(effects: StopEffects) -> Iterator[GateRefusal]:
    """Yield the refusals for streams and consumers that are unavailable while the nodes are down.

    There are three groups. The ``unavailable`` streams and the ``stopped_consumers`` have no quorum without these
    nodes. The other ``consumers`` lack a replica even before the stop, so losing a further one could stop them.
    """
    if effects.unavailable:
        is_replicated = any(stopped.stream.config.num_replicas > 1 for stopped in effects.unavailable)
        ground = RefusalKind.REPLICAS if is_replicated else RefusalKind.SINGLE_COPY
        yield GateRefusal(
            ground,
            f"{plural(len(effects.unavailable), 'stream')} would be unavailable",
            items=tuple(map(_describe_stream, effects.unavailable)),
            advice=_SCALING_ADVICE,
        )
    if effects.stopped_consumers:
        advice = "Scale them to 2 replicas and then to 3 first: nats consumer edit STREAM CONSUMER --replicas N"
        if not all(consumer.has_durable_name for consumer in effects.stopped_consumers):
            # `nats consumer edit` refuses these
            advice += ". For a consumer without a durable name, set num_replicas in its client"
        yield GateRefusal(
            RefusalKind.SINGLE_COPY,
            f"{plural(len(effects.stopped_consumers), 'consumer')} would deliver nothing",
            items=tuple(map(_describe_consumer, effects.stopped_consumers)),
            advice=advice,
        )
    if effects.consumers:
        text = f"{plural(len(effects.consumers), 'consumer')} could stop because a replica is already missing"
        yield GateRefusal(RefusalKind.REPLICAS, f"{text}: {first_few(effects.consumers, 5)}")


def _describe_consumer(consumer: PlacedConsumer) -> str:
    """Return a text such as ``ORDERS > billing (1 replica)``."""
    replicas = plural(len(consumer.peers), "replica")
    return f"{cut_middle(consumer.stream.name, 40)} > {cut_middle(consumer.name, 40)} ({replicas})"


def _describe_stream(stopped: StoppedStream) -> str:
    """Return a text such as ``ORDERS of account alice (3 replicas; node2 is behind by 5 messages)``."""
    stream = stopped.stream
    notes = [plural(stream.config.num_replicas, "replica")]
    for shortfall in stopped.behind:
        messages = plural(shortfall.messages, "message")
        notes.append(f"{cut_middle(shortfall.server)} is behind by {messages}")
    if stream.config.mirror is not None:
        # a mirror counts as stopped only if its origin cannot refill it
        notes.append("a mirror that keeps more than its origin")
    account = cut_middle(stream.account_name or stream.account)
    return f"{cut_middle(stream.name, 40)} of account {account} ({'; '.join(notes)})"
