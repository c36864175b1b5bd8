"""Consequences of stopping nodes: the quorum, the streams, and the data that the next start deletes."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator

from msgspec import Struct
from msgspec.structs import replace

from symphony_doctor.model.access import Means
from symphony_doctor.model.cluster import Cluster, Node
from symphony_doctor.model.command import Operation, repair_advice
from symphony_doctor.model.container_files import loses_data
from symphony_doctor.model.evidence import Missing, Reason, Seen
from symphony_doctor.model.jetstream import Stream
from symphony_doctor.model.lookup import reported_consumers
from symphony_doctor.model.mirroring import Refill
from symphony_doctor.model.pod_failures import pod_failing_in_rollout, runs_with_former_template
from symphony_doctor.model.quorum import Quorum, misnamed_nodes, quorum_of
from symphony_doctor.model.replica_sync import ReplicaGroup, Shortfall
from symphony_doctor.model.shared_host import store_sharers
from symphony_doctor.model.start_faults import StartFault, StartFaultKind
from symphony_doctor.model.stateful_sets import pod_awaited_before, why_no_route_resolves
from symphony_doctor.model.units import unit_start
from symphony_doctor.model.unloaded import reloadable_replicas, unloaded_replicas
from symphony_doctor.model.words import plural
from symphony_doctor.safety.next_start import cannot_start
from symphony_doctor.safety.node_store import denied_data
from symphony_doctor.safety.only_copies import DataPlacement, OnlyCopy, PlacedConsumer, unknown_origin
from symphony_doctor.safety.prediction import PossibleLoss, PredictedLoss, Prediction
from symphony_doctor.safety.rejoining import expired_operator, route_certificate_doubt, route_certificate_flaw


class StoppedStream(Struct, frozen=True):
    """A stream that would have ``left`` replicas that are up and in sync, of which it needs ``needed``.

    ``behind`` are the replicas that stay up and lack messages. A mirror counts only if its origin cannot refill it.
    """

    stream: Stream
    left: int
    needed: int
    behind: tuple[Shortfall, ...] = ()


class StopEffects(Struct, frozen=True):
    """The predicted effects of stopping ``nodes`` together.

    ``peers_left`` peers of the meta group would be up, and it needs ``peers_needed``. ``dangers`` are the losses at the
    next start of the nodes. ``mirrors`` counts the mirrors that pause and refill after the start. ``unknown`` are the
    reasons why the prediction could be wrong, by node. ``down`` are those of the nodes that are already down.
    """

    nodes: tuple[str, ...]
    peers_left: int
    peers_needed: int
    unavailable: tuple[StoppedStream, ...]
    weakened: int
    """the number of streams that keep their quorum with fewer replicas"""
    mirrors: int
    consumers: tuple[str, ...]
    """consumers, as ``STREAM > NAME``, that lack a replica already: the loss of another one can stop them"""
    dangers: tuple[PredictedLoss, ...]
    unknown: tuple[tuple[str, str], ...]
    down: tuple[str, ...] = ()
    unstartable: tuple[str, ...] = ()
    """nodes whose server refuses to start again with its present configuration"""
    loading: tuple[str, ...] = ()
    """nodes whose server is still loading its streams, and would begin again after a stop"""
    lost: tuple[OnlyCopy, ...] = ()
    """the data that exists only in the memory of these nodes"""
    stopped_consumers: tuple[PlacedConsumer, ...] = ()
    """durable consumers that have no quorum without these nodes"""
    needs_second_sample: bool = False
    """replicas were behind in the only sample, as they are at any moment on a busy stream"""
    refused: tuple[tuple[str, str], ...] = ()
    """nodes whose certificate keeps them from opening their routes again, each with the reason"""
    volatile: tuple[str, ...] = ()
    """pods whose store may not be on a persistent volume"""
    depends_on_unknown_peers: bool = False
    """the quorum would be lost only if nodes whose state is unknown are down"""
    remote_peers: int = 0
    """the peers of the meta group behind gateways"""
    denied: tuple[str, ...] = ()
    """nodes whose server may not come back, because another user owns a part of its data"""
    start_faults: tuple[StartFault, ...] = ()
    """the reasons, from findings, why running nodes would not start, rejoin or hold their data"""
    quorum_advice: str = ""
    """what must change before the quorum can spare these nodes"""
    awaited_pods: tuple[tuple[str, str], ...] = ()
    """nodes whose StatefulSet would not create their pod again, each with the pod that it waits for"""
    failing_template: tuple[tuple[str, str], ...] = ()
    """nodes whose new pod would get another template, each with a pod that does not run with that template"""
    without_routes: tuple[tuple[str, str], ...] = ()
    """pods none of whose routes has a DNS name, each with a clause that gives the reason"""
    shared_stores: tuple[tuple[str, str], ...] = ()
    """nodes that would start on the store of another node, each with that node"""
    older_copies: tuple[tuple[str, str], ...] = ()
    """nodes that would load an older copy of a stream before the newest ones run, each with that stream"""

    @property
    def keeps_quorum(self) -> bool:
        """Tell whether the meta group would still have a majority."""
        return self.peers_left >= self.peers_needed

    @property
    def loses_only_positions(self) -> bool:
        """Tell whether consumers would begin again, while no message is lost."""
        return bool(self.lost) and all(copy.consumer for copy in self.lost)

    @property
    def is_safe(self) -> bool:
        """Tell whether the stop keeps the quorum, interrupts or loses nothing, and the nodes can come back.

        Only known harm counts, so this is a proof only if ``unknown`` is empty.
        """
        interruptions = (self.unavailable, self.consumers, self.stopped_consumers, self.loading)
        data_at_risk = (self.lost, self.dangers, self.volatile, self.shared_stores, self.older_copies)
        servers_that_may_not_start = (self.unstartable, self.denied, self.start_faults)
        pods_that_may_not_return = (self.awaited_pods, self.failing_template)
        routes_that_may_not_reopen = (self.without_routes, self.refused)
        # each of these fields lists the streams, consumers or nodes with one kind of harm
        harms = (
            *interruptions,
            *data_at_risk,
            *servers_that_may_not_start,
            *pods_that_may_not_return,
            *routes_that_may_not_reopen,
        )
        return self.keeps_quorum and not any(harms)


def stopping(cluster: Cluster, names: Iterable[str], *, is_preview: bool = False) -> StopEffects:
    """Predict how stopping the named nodes now affects the quorum, the streams, the consumers and their next start.

    Set ``is_preview`` for a plan: it trusts a leader's report that a replica is current, without a second sample.
    """
    nodes = tuple(dict.fromkeys(names))
    # ``prediction`` knows what a server deletes at its next start, and ``holdings`` which data is only in memory
    prediction = Prediction(cluster)
    holdings = DataPlacement(cluster, prediction)
    stream_effects = _StreamEffects(cluster, nodes, holdings, is_preview=is_preview)
    next_start_risks = prediction.forecast(Operation.RESTART, nodes).risks
    memory_risks = holdings.lost_with(Operation.RESTART, nodes)
    risks = (*next_start_risks, *memory_risks)
    running_targets = _not_down(cluster, nodes)
    stopping_peers = {prediction.peer(node.name) for node in running_targets}
    quorum = quorum_of(cluster)
    certainly_up, possibly_up = _peers_left(cluster, quorum, nodes)
    depends_on_unknown_peers = certainly_up < quorum.needed <= possibly_up
    weak_consumers = sorted(_consumers_lacking_replica(cluster, stream_effects.staying))
    distinct_doubts = dict.fromkeys(_doubts(cluster, running_targets, stream_effects, risks))
    # holdings.consumers have one or two replicas, so the stop of any one ends their quorum
    stopped_consumers = [consumer for consumer in holdings.consumers if consumer.peers & stopping_peers]
    has_one_sample = isinstance(cluster.earlier, Missing)
    effects = StopEffects(
        nodes=nodes,
        peers_left=certainly_up,
        peers_needed=quorum.needed,
        quorum_advice=_quorum_advice(cluster, quorum),
        remote_peers=len(quorum.remote),
        depends_on_unknown_peers=depends_on_unknown_peers,
        unavailable=tuple(stream_effects.unavailable),
        weakened=stream_effects.weakened,
        mirrors=stream_effects.mirrors,
        consumers=tuple(weak_consumers),
        dangers=_losses_at_next_start(risks),
        unknown=tuple(distinct_doubts),
        lost=_only_in_memory(risks),
        stopped_consumers=tuple(stopped_consumers),
        needs_second_sample=stream_effects.may_catch_up and has_one_sample,
    )
    # add the reasons why the nodes may not come back
    return _with_next_start(effects, cluster, running_targets)


def _not_down(cluster: Cluster, names: tuple[str, ...]) -> list[Node]:
    """Return those of the named nodes that are running, or whose state is unknown."""
    return [node for node in cluster.nodes if node.name in names and not node.is_down]


def _losses_at_next_start(risks: Iterable[PredictedLoss | OnlyCopy | PossibleLoss]) -> tuple[PredictedLoss, ...]:
    """Return those risks of a stop in which the next start destroys data or makes it unreachable."""
    return tuple(risk for risk in risks if isinstance(risk, PredictedLoss))


def _only_in_memory(risks: Iterable[PredictedLoss | OnlyCopy | PossibleLoss]) -> tuple[OnlyCopy, ...]:
    """Return those risks of a stop that name data which exists only in the memory of the stopped nodes."""
    return tuple(risk for risk in risks if isinstance(risk, OnlyCopy))


def _peers_left(cluster: Cluster, quorum: Quorum, nodes: tuple[str, ...]) -> tuple[int, int]:
    """Return how many peers of the meta group are known to stay up if ``nodes`` stop, and how many at most may.

    The second number omits only the peers that are known not to vote: absent nodes, stale peers (``removed``), and
    inactive peers behind gateways (``remote``).
    """
    # a node that runs under another node's name has no vote
    not_voting = misnamed_nodes(cluster).union(nodes)
    members_up = {node.name for node in cluster.nodes if node.is_up and node.name in quorum.members}
    certainly_up = quorum.votes(members_up - not_voting, proven=True)

    absent_nodes = [node for node in cluster.nodes if node.name in not_voting or node.is_down]
    remote_down = len(quorum.remote) - len(quorum.remote_up)
    possibly_up = quorum.size - len(absent_nodes) - len(quorum.removed) - remote_down
    return certainly_up, possibly_up


def _quorum_advice(cluster: Cluster, quorum: Quorum) -> str:
    """Return what gives a quorum a node to spare. That depends on why it has none."""
    if not all(node.is_up for node in cluster.nodes) or quorum.remote:
        return "Start the nodes that are down first"
    if quorum.size > cluster.size:
        return f"Remove the stale peer first: {repair_advice()}"
    if cluster.size == cluster.majority:
        return "With fewer than 3 nodes, every stop is an outage. Add nodes with `join`"
    return "Stop fewer nodes at a time"


def _with_next_start(effects: StopEffects, cluster: Cluster, running: list[Node]) -> StopEffects:
    """Return the ``effects`` of a stop, completed with the state of its nodes and the reasons why they may not return.

    ``running`` are those of the nodes to stop that are not down yet. Most reasons are looked for only on them.
    """
    targets = [node for node in cluster.nodes if node.name in effects.nodes]
    failing_template = _pods_that_would_get_failing_template(cluster, targets)
    faults = _start_faults(cluster, running)
    return replace(
        effects,
        # nodes that are down already, and nodes that would have to begin loading their streams again
        down=_names_where(targets, lambda node: node.is_down),
        loading=_names_where(targets, lambda node: node.loading),
        # nodes that may not start again: for their configuration, the owner of their data, or a finding
        unstartable=_names_where(running, cannot_start),
        denied=_names_where(running, _may_be_denied_its_data),
        start_faults=tuple(fault for fault in faults if fault.kind is not StartFaultKind.UNKNOWN),
        # pods that would not return: their StatefulSet waits for another pod, or has a template that fails
        awaited_pods=_reasons_by_node(cluster, running, _awaited_pod),
        failing_template=failing_template,
        # pods none of whose routes has a DNS name
        without_routes=_reasons_by_node(cluster, running, why_no_route_resolves),
        # nodes that would start on another node's store, or load an older replica before the newest ones run
        shared_stores=tuple(shared_stores(cluster, [node.name for node in running])),
        older_copies=tuple(_older_replicas(cluster, running)),
        # nodes whose certificate keeps them from opening their routes again, or whose operator JWT from starting
        refused=_reasons_by_node(cluster, running, route_certificate_flaw)
        + _reasons_by_node(cluster, running, expired_operator),
        # pods whose store may not be on a persistent volume
        volatile=_names_where(running, loses_data),
    )


def _names_where(nodes: Iterable[Node], condition: Callable[[Node], object]) -> tuple[str, ...]:
    """Return the names of the ``nodes`` that meet a condition."""
    return tuple(node.name for node in nodes if condition(node))


def _start_faults(cluster: Cluster, nodes: list[Node]) -> list[StartFault]:
    names = {node.name for node in nodes}
    return [fault for fault in cluster.start_faults if fault.node in names]


def _may_be_denied_its_data(node: Node) -> bool:
    """Tell whether a node lacks permission for its data, or would start as another user than it runs as now."""
    return bool(denied_data(node) or _changes_user(node))


def _pods_that_would_get_failing_template(cluster: Cluster, nodes: list[Node]) -> tuple[tuple[str, str], ...]:
    """Return pairs of a node that still has the former pod template, and the pod that fails with the new one.

    A stopped pod is created again from the template of the current rollout, so it would fail in the same way.
    """
    failing_pod = pod_failing_in_rollout(cluster)
    with_former_template = [node.name for node in nodes if runs_with_former_template(node)]
    return tuple((name, failing_pod) for name in with_former_template if failing_pod)


def _reasons_by_node(
    cluster: Cluster, nodes: list[Node], reason_of: Callable[[Cluster, Node], str]
) -> tuple[tuple[str, str], ...]:
    """Return the name of each node for which ``reason_of`` returns a text, with that text."""
    reasons = [(node.name, reason_of(cluster, node)) for node in nodes]
    return tuple((name, reason) for name, reason in reasons if reason)


def _awaited_pod(cluster: Cluster, node: Node) -> str:
    return pod_awaited_before(cluster, node.name)


def shared_stores(cluster: Cluster, names: Iterable[str]) -> Iterator[tuple[str, str]]:
    """Yield each of the named nodes that would start on the store of another node, with the name of that node."""
    for node in map(cluster.node, names):
        if node is not None and (others := store_sharers(node, cluster.nodes)):
            yield node.name, others[0].name


def _older_replicas(cluster: Cluster, nodes: list[Node]) -> Iterator[tuple[str, str]]:
    """Yield a node's name and a stream for each unloaded replica on ``nodes`` that is older than one elsewhere."""
    names_by_stream = unloaded_replicas(nodes)
    for (account, stream), nodes_with_newest in reloadable_replicas(cluster).items():
        for name in names_by_stream.get((account, stream), ()):
            if nodes_with_newest and name not in nodes_with_newest:
                yield name, stream


def _changes_user(node: Node) -> bool:
    start = unit_start(node)
    return start is not None and start.changes_user


def _doubts(
    cluster: Cluster,
    running: list[Node],
    streams: _StreamEffects,
    risks: Iterable[PredictedLoss | OnlyCopy | PossibleLoss],
) -> Iterator[tuple[str, str]]:
    """Yield a node's name and a reason for each doubt about the predicted effects of a stop.

    The name is empty if no single node is concerned. ``running`` are the nodes to stop that are not down yet. A node
    whose streams are unknown gets that reason in place of its possible losses.
    """
    reason_by_node = dict(_doubts_about_streams(cluster, streams.nodes))
    yield from reason_by_node.items()
    for risk in (*risks, *streams.possible_losses):
        if isinstance(risk, PossibleLoss) and risk.node not in reason_by_node:
            yield risk.node, risk.missing.why
    if streams.doubtful:
        yield "", f"whether the replicas of {plural(streams.doubtful, 'stream')} are in sync. Use --samples 2"
    for node in running:
        if doubt := route_certificate_doubt(cluster, node):
            yield node.name, doubt
    for fault in _start_faults(cluster, running):
        if fault.kind is StartFaultKind.UNKNOWN:
            yield fault.node, fault.reason


class _StreamEffects:
    """The streams of a cluster, sorted by what the stop of some nodes does to them."""

    def __init__(self, cluster: Cluster, nodes: tuple[str, ...], holdings: DataPlacement, *, is_preview: bool) -> None:
        """Work out the effect on every stream if the named ``nodes`` stop together.

        With ``is_preview``, a leader's report that a replica is current is trusted without a second sample.
        """
        self.nodes = nodes
        self._origins = holdings.origins
        """finds the streams that mirrors copy from"""
        self._stopping = {node.peer_name for node in cluster.nodes if node.name in nodes and not node.is_down}
        """the names of the servers that go down with this stop"""
        self.staying = {node.peer_name for node in cluster.nodes if node.is_up and node.name not in nodes}
        """the names of the servers that stay up"""
        self.unavailable: list[StoppedStream] = []
        """the streams that have no quorum during the stop"""
        self.possible_losses: list[PossibleLoss] = []
        self.weakened = 0
        """the number of streams that keep their quorum with fewer replicas"""
        self.mirrors = 0
        """the number of mirrors that only pause"""
        self.doubtful = 0
        """the number of streams whose quorum only a second sample can confirm"""
        self.may_catch_up = False
        """a stream has enough replicas that stay up, but too few of them are in sync"""
        for stream in cluster.streams:
            group = holdings.sync.group(stream, self._stopping)
            if group is not None:
                self._add_stream_with_leader(stream, group, is_preview=is_preview)
            elif stream.assigned:
                # no leader reports the replicas, so assume the best case, in which all are in sync
                self._add(stream, remaining=len(stream.assigned.difference(nodes)), size=stream.config.num_replicas)

    def _add_stream_with_leader(self, stream: Stream, group: ReplicaGroup, *, is_preview: bool) -> None:
        """Record how the stop affects a stream whose leader reports its replicas, the ``group``.

        The stream keeps its quorum if a majority of its replicas stays up and is in sync. Two kinds of replicas
        count toward that majority without proof. A doubtful one was behind in the only sample, although its leader
        reports it as current. An unseen one is known only from the leader's report. If the quorum depends on them,
        record that too.
        """
        quorum = group.size // 2 + 1
        staying = group.members & self.staying
        in_sync = staying & group.in_sync
        possibly_in_sync = staying & (group.in_sync | group.doubtful)
        if len(in_sync) < quorum <= len(staying):
            self.may_catch_up = True
        if not is_preview and len(in_sync) < quorum <= len(possibly_in_sync):
            self.doubtful += 1

        needs_unseen_replica = len(in_sync - group.unseen) < quorum <= len(in_sync)
        if needs_unseen_replica:
            self._add_possible_loss_in_memory(stream, group)

        behind = tuple(shortfall for shortfall in group.behind if shortfall.server in staying)
        self._add(stream, remaining=len(possibly_in_sync), size=group.size, behind=behind)

    def _add_possible_loss_in_memory(self, stream: Stream, group: ReplicaGroup) -> None:
        """Record a possible loss if the stop takes a replica from a memory stream whose other replicas are unverified.

        A replica in memory fetches all messages again after every start, and its leader reports it as current
        meanwhile. So that report does not prove that it has the data. The loss is attributed to the first node.
        """
        loses_memory_replica = not stream.config.is_file and not group.members.isdisjoint(self._stopping)
        if loses_memory_replica:
            question = f"without the system account, whether the replicas of memory stream {stream.name} are in sync"
            self.possible_losses.append(PossibleLoss(self.nodes[0], Missing.of(Reason.UNKNOWN, detail=question)))

    def _add(self, stream: Stream, remaining: int, size: int, behind: tuple[Shortfall, ...] = ()) -> None:
        """Record a stream that keeps ``remaining`` of ``size`` replicas as weakened, unavailable or a paused mirror.

        It is weakened if it loses replicas but keeps its quorum. Without a quorum it is unavailable, except for a
        mirror that its origin may refill. If that refill is uncertain, the mirror is a possible loss too. ``behind``
        are the replicas that stay up but lack messages.
        """
        needed = size // 2 + 1
        if remaining >= needed:
            if remaining < size:
                self.weakened += 1
            return
        refill = self._origins.refill(stream) if stream.config.mirror is not None else None
        # it is not a mirror, or it has messages that its origin cannot restore, or it can miss some
        if refill is None or refill is Refill.PARTIAL or not self._origins.may_pause(stream):
            self.unavailable.append(StoppedStream(stream, left=remaining, needed=needed, behind=behind))
            return
        self.mirrors += 1
        if refill is Refill.UNKNOWN:
            stopping_replica_nodes = (stream.listed_by | stream.assigned).intersection(self.nodes)
            if stopping_replica_nodes:
                self.possible_losses.append(unknown_origin(stream, min(stopping_replica_nodes)))


def _has_listed_streams(cluster: Cluster) -> bool:
    """Tell whether the meta leader has listed the streams of an account, so that the meta group is known to work."""
    return any(isinstance(listing.streams, Seen) for listing in cluster.listings)


def _consumers_lacking_replica(cluster: Cluster, staying: set[str]) -> Iterator[str]:
    """Yield the consumers that have an unreachable replica on a server other than those that would stop.

    Each is named ``STREAM > NAME``. ``staying`` are the names of the servers that stay up.
    """
    stopping_servers = {node.peer_name for node in cluster.nodes if node.is_up} - staying
    for consumer in reported_consumers(*cluster.nodes):
        if set(consumer.unheard) - stopping_servers:
            yield f"{consumer.stream} > {consumer.name}"


def _doubts_about_streams(cluster: Cluster, names: tuple[str, ...]) -> Iterator[tuple[str, str]]:
    """Yield what is unknown about the streams for a stop of the nodes ``names``: a node's name or "", and a reason.

    If the doctor has read the meta log and the meta group works, it knows all streams, and only their state can be
    unknown. Otherwise each running server that does not report its streams is a doubt, and so are leaderless streams.
    """
    has_read_meta_log = any(access.means is Means.META_LOG for access in cluster.access)
    if has_read_meta_log and _has_listed_streams(cluster):
        yield from _doubts_about_unreported_replicas(cluster, names)
        return
    for node in cluster.nodes:
        if not node.is_down and isinstance(node.jetstream, Missing):
            yield node.name, node.jetstream.why
    yield from _doubts_about_leaderless_streams(cluster, names)


def _doubts_about_unreported_replicas(cluster: Cluster, names: tuple[str, ...]) -> Iterator[tuple[str, str]]:
    """Yield one doubt, for no particular node, if no leader has reported on some streams of the nodes ``names``.

    The meta log names all streams, but the state of their replicas needs the credentials of their accounts. Mirrors
    do not count.
    """
    on_nodes = [stream for stream in cluster.streams if not stream.assigned.isdisjoint(names)]
    unreported = [stream for stream in on_nodes if not stream.by_leader and stream.config.mirror is None]
    if unreported:
        question = f"whether the replicas of {len(unreported)} of {len(cluster.streams)} streams are in sync"
        yield "", f"{question}. Only the system account and their owners can see that"


def _doubts_about_leaderless_streams(cluster: Cluster, names: tuple[str, ...]) -> Iterator[tuple[str, str]]:
    """Yield the reasons why streams without a leader make it uncertain whether the nodes ``names`` can stop safely.

    Each reason comes with a node's name, or with "" if it concerns the whole stop. Any leaderless stream makes the
    whole stop uncertain, except one that its servers have failed to load. That one gets a leader only through a
    restart, so it must not block every stop. It is a reason only against a node whose replica is not the newest,
    because that replica might lead after the start.
    """
    leaderless = _leaderless_streams(cluster)
    nodes_with_newest = reloadable_replicas(cluster)
    unloaded = [stream for stream in leaderless if (stream.account, stream.name) in nodes_with_newest]
    for stream in unloaded:
        replica_nodes = stream.directories | stream.listed_by
        stopping_without_newest = replica_nodes.intersection(names) - nodes_with_newest[stream.account, stream.name]
        for name in sorted(stopping_without_newest):
            yield name, f"whether the newest copy of {stream.name} would lead after its start"
    if len(leaderless) > len(unloaded):
        yield "", f"the leader of {len(leaderless)} of {len(cluster.streams)} streams"


def _leaderless_streams(cluster: Cluster) -> list[Stream]:
    """Return the streams that no leader reports, except those of deleted accounts, which must not block a restart."""
    deleted_account_keys = frozenset(deleted_accounts(cluster))
    served = [stream for stream in cluster.streams if stream.account not in deleted_account_keys]
    return [stream for stream in served if stream.state is None or not stream.by_leader]


def deleted_accounts(cluster: Cluster) -> Iterator[str]:
    """Yield the keys of the accounts that a node's server or disk shows as deleted, and that it has not got back.

    An account can occur more than once.
    """
    for node in cluster.nodes:
        if isinstance(node.server, Seen):
            for token in node.server.value.deleted_accounts or ():
                yield token.subject
        if isinstance(node.store, Seen) and isinstance(node.accounts, Seen):
            deleted_on_disk = {token.subject for token in node.store.value.deleted_accounts}
            yield from deleted_on_disk - node.accounts.value
