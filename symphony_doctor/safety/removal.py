"""The plan for the removal of a node, derived from one snapshot, so that it has only the remaining steps."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Iterator
from collections.abc import Set as AbstractSet
from enum import StrEnum
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from symphony_doctor.model.action import Refusal
from symphony_doctor.model.cluster import Cluster, Node
from symphony_doctor.model.command import Operation, doctor_command, repair_advice
from symphony_doctor.model.evidence import Missing, Seen
from symphony_doctor.model.jetstream import Stream
from symphony_doctor.model.lookup import by_key, items_of, reported_consumers
from symphony_doctor.model.mirroring import is_system_view
from symphony_doctor.model.policy import replicas_wanted
from symphony_doctor.model.quorum import absent_members, has_gateways, quorum_of
from symphony_doctor.model.raft import peer_id
from symphony_doctor.model.retention import setting
from symphony_doctor.model.scaling_mark import mark_in
from symphony_doctor.model.server_versions import DROPS_NEW_REPLICAS
from symphony_doctor.model.stateful_sets import pod_name_of, stateful_set_of
from symphony_doctor.model.words import first_few, join_names, plural
from symphony_doctor.safety.ledger import LedgerRecord
from symphony_doctor.safety.node_store import meta_store
from symphony_doctor.safety.only_copies import OnlyCopy, lost_with
from symphony_doctor.safety.prediction import PossibleLoss, Prediction
from symphony_doctor.safety.preflight import PreflightVerdict, ReplicaChange, Shortage, preflight, source_needs
from symphony_doctor.safety.room import Room, StreamUse
from symphony_doctor.safety.scaled_down import DroppedPod, dropped_pods, meta_peers
from symphony_doctor.safety.scaling import is_staged, stream_scaling_refusal

MIN_FAULT_TOLERANT: Final = 3
"""The fewest nodes or replicas that keep a quorum when one of them stops."""

_ONLY_AT_CREATION: Final = frozenset({Shortage.ACCOUNT_STREAMS, Shortage.ACCOUNT_CONSUMERS, Shortage.MAX_BYTES})

Key = tuple[str, str]
"""An account's public key and the name of a stream."""


class Unready(Refusal, frozen=True):
    """A refusal that an election causes too, so that it can pass with time."""


class Treatment(StrEnum):
    """What happens to a stream."""

    RAISE = "raise"
    """it gets more replicas before the node stops"""
    MOVE = "move"
    """it is moved before the node stops, and keeps its replica count"""
    REPLACE = "replace"
    """another node gets the replica when the peer is removed"""
    LOWER = "lower"
    """it gets fewer replicas after the peer is removed"""
    KEEP = "keep"
    """its replicas stay where they are"""


class StreamPlan(Struct, frozen=True):
    """A stream, the ``replicas`` that it ends with, and its durable consumers that get these too."""

    account: str
    account_name: str
    name: str
    treatment: Treatment
    had: int
    """the replica count before the removal"""
    replicas: int
    size: int
    """the bytes of one replica"""
    is_interest: bool
    consumers: tuple[str, ...] = ()
    why_few: str = ""
    """the reason why it keeps one or two replicas"""
    is_marked: bool = False
    """an interrupted command was changing it"""
    is_blocked: bool = False
    """one of its two replicas is on the stopped node, so that it has no leader until the peer is removed"""
    needs_second_replica: bool = False
    """a crash of the target could lose it after a plain move, so it has two replicas until the new one is durable"""

    @property
    def changes(self) -> bool:
        """Tell whether the removal changes the stream's replicas or consumers, or finishes an interrupted scaling."""
        return self.treatment is not Treatment.KEEP or bool(self.consumers) or self.is_marked


class RemovalPlan(Struct, frozen=True):
    """The remaining steps. ``node`` is the node's name, ``server`` its server name and ``peer`` its id.

    ``routes`` are pairs of a remaining node and an address in its nats.config. ``unread`` are the remaining nodes whose
    server has such a route and whose file was not read. ``restarts`` are the nodes that need one for their routes.
    ``lost`` exists only on the node, which is down, and ``doubts`` are the reasons why more may.
    """

    node: str
    server: str
    peer: str
    is_up: bool
    is_peer: bool
    remaining: tuple[str, ...]
    addresses: tuple[str, ...]
    streams: tuple[StreamPlan, ...]
    routes: tuple[tuple[str, str], ...]
    unread: tuple[str, ...]
    restarts: tuple[str, ...]
    lost: tuple[OnlyCopy, ...] = ()
    doubts: tuple[str, ...] = ()
    peers: tuple[tuple[str, str], ...] = ()
    """the id and the server name of each leaving node that is still a peer"""
    further_servers: tuple[str, ...] = ()
    """the servers that leave with the node, because the same scaling down has dropped their pods"""

    @property
    def names(self) -> str:
        """Return the names of all leaving nodes, for a sentence."""
        return join_names((*self.further_servers, self.node))

    def treated(self, treatment: Treatment) -> tuple[StreamPlan, ...]:
        """Return the plans of the streams that the removal treats in this way, such as those that it moves."""
        return tuple(plan for plan in self.streams if plan.treatment is treatment)

    @property
    def unprepared(self) -> tuple[StreamPlan, ...]:
        """Return the streams that must change before the node may stop.

        They get more replicas, are moved, have consumers that get more replicas, or have an unfinished scaling.
        """
        before_stop = {Treatment.RAISE, Treatment.MOVE}
        return tuple(plan for plan in self.streams if plan.treatment in before_stop or plan.consumers or plan.is_marked)

    @property
    def is_done(self) -> bool:
        """Tell whether the node is stopped, not a peer and in no file's or server's routes, and no stream changes."""
        if self.is_up or self.is_peer:
            return False
        if self.routes or self.restarts:
            return False
        return not any(plan.changes for plan in self.streams)


def find_node(cluster: Cluster, name: str, addresses: Collection[str] = ()) -> Node | None:
    """Return the node that a user means by ``name``; ``None`` if no node or several match.

    The name is compared with the node names first, then with the server names, and last with the nodes whose server
    name is unknown. ``addresses`` are route addresses that an earlier plan has found for the node.
    """
    matches = (
        [node for node in cluster.nodes if node.name == name]
        or [node for node in cluster.nodes if node.peer_name == name]
        or _matching_nameless_nodes(cluster, name, addresses)
    )
    return matches[0] if len(matches) == 1 else None


def _matching_nameless_nodes(cluster: Cluster, name: str, addresses: Collection[str]) -> list[Node]:
    """Return the stopped nodes without a known server name that a user may mean by ``name``.

    Such a node is known only by its route address. It matches if that address has the given name, or is one of
    ``addresses``. Failing that, all of them match if ``name`` is the only peer of the meta group without a node.
    """
    nameless = [node for node in cluster.nodes if not node.is_up and not isinstance(node.server_name, Seen)]
    by_address = [node for node in nameless if node.name in addresses or _address_has_name(node.name, name)]
    if by_address:
        return by_address
    return nameless if _is_only_peer_without_node(cluster, name) else []


def _is_only_peer_without_node(cluster: Cluster, name_or_id: str) -> bool:
    """Tell whether exactly one peer of the meta group matches no node, and it has this server name or peer id."""
    peers_without_node = meta_peers(cluster) - {peer_id(node.peer_name) for node in cluster.nodes}
    return peers_without_node in ({name_or_id}, {peer_id(name_or_id)})


def former_nodes(cluster: Cluster) -> tuple[Node, ...]:
    """Return the nodes that were removed earlier: down, not peers, and in the routes of no running node."""
    still_in_use = set(quorum_of(cluster).members)
    for node in cluster.nodes:
        if node.is_up:
            for route in items_of(node.configured_routes):
                still_in_use.update(route.targets)
    return tuple(node for node in cluster.nodes if node.is_down and node.name not in still_in_use)


def is_known(cluster: Cluster, name: str) -> bool:
    """Tell whether a name is that of a node, a peer or a host in the routes."""
    peers = meta_peers(cluster)
    if name in peers or peer_id(name) in peers:
        return True
    if find_node(cluster, name) is not None:
        return True
    return any(_route_addresses_of(cluster.nodes, node=None, name=name))


def dropped_routes(cluster: Cluster) -> frozenset[str]:
    """Return the routes that servers still run with, although their nats.config no longer has them."""
    dropped: list[str] = []
    for node in cluster.nodes:
        if isinstance(node.configured("cluster.routes"), Seen):
            dropped.extend(route for route in _running_routes(node) if route not in _configured_routes(node))
    return frozenset(dropped)


def plan_removal(
    cluster: Cluster,
    name: str,
    has_access: Callable[[str], bool],
    addresses: Collection[str] = (),
    doubled: Collection[Key] = (),
) -> RemovalPlan | Refusal:
    """Plan the removal of a node, or of a peer that is no longer a node. Refuse if it would be unsafe.

    ``name`` is a node name, a server name or a peer id. ``has_access`` returns whether the streams of an account can be
    changed. ``addresses`` are route addresses that an earlier call has found for the node. ``doubled`` are the streams
    that may have got a second replica for their move, and end with one again.

    The plan says what happens to each stream, which data is lost, and which of the remaining nodes must drop a route.
    """
    departure = _find_departure(cluster, name, addresses)
    if refusal := _refusal_of_departure(cluster, name, departure):
        return refusal

    remaining = departure.remaining_nodes
    node_name = _name_if_read(departure.node)
    lost, doubts = _losses_of_departure(cluster, departure, node_name)
    planner = _StreamPlanner(
        cluster, departure.node, departure.servers, remaining, has_access, is_peer=departure.is_peer, doubled=doubled
    )
    stream_plans = planner.plan(lost)
    if isinstance(stream_plans, Refusal):
        return stream_plans

    all_addresses = _addresses_of_departure(departure, name).union(addresses)
    to_restart = _nodes_running_with_route(remaining, all_addresses)
    return RemovalPlan(
        node=node_name or name,
        server=departure.server_name,
        peer=departure.peer,
        is_up=departure.is_up,
        is_peer=departure.is_peer,
        remaining=tuple(other.name for other in remaining),
        addresses=tuple(sorted(all_addresses)),
        streams=stream_plans,
        routes=tuple(_routes_to(all_addresses, remaining)),
        unread=_names_with_unread_config(to_restart),
        restarts=tuple(other.name for other in to_restart),
        lost=lost,
        doubts=doubts,
        peers=tuple(departure.peers.items()),
        further_servers=tuple(pod.server for pod in departure.further_pods),
    )


def _name_if_read(node: Node | None) -> str:
    """Return a node's name if its directory is known, and otherwise "", because the name may be a route address."""
    return node.name if node is not None and node.directory else ""


def _nodes_running_with_route(nodes: Iterable[Node], addresses: AbstractSet[str]) -> list[Node]:
    """Return the nodes whose servers run with a route to one of the ``addresses``. They need a restart to drop it."""
    return [node for node in nodes if not addresses.isdisjoint(_running_routes(node))]


def _names_with_unread_config(nodes: Iterable[Node]) -> tuple[str, ...]:
    return tuple(node.name for node in nodes if not isinstance(node.nats_config, Seen))


def _losses_of_departure(
    cluster: Cluster, departure: _Departure, node_name: str
) -> tuple[tuple[OnlyCopy, ...], tuple[str, ...]]:
    """Return the data that is lost with the peers that leave, and the reasons why more may be lost.

    Data is moved off a running peer before it leaves, so only a peer that is down loses any. ``node_name`` is the
    name of the leaving node. If that is empty, or if several pods leave together, the peers are looked up by their ids.
    """
    if not departure.is_peer or departure.is_up:
        return (), ()
    names_or_ids = [node_name] if node_name and not departure.further_pods else list(departure.peers)
    return _losses_and_doubts(cluster, names_or_ids)


def _addresses_of_departure(departure: _Departure, name: str) -> frozenset[str]:
    """Return the addresses in the routes of the remaining nodes that lead to ``name`` or to pods that leave with it."""
    addresses = set(_route_addresses_of(departure.remaining_nodes, departure.node, name))
    for further_node in departure.further_nodes:
        addresses.update(_route_addresses_of(departure.remaining_nodes, further_node, further_node.name))
    return frozenset(addresses)


class _Departure(Struct, frozen=True, kw_only=True):
    """What leaves a cluster with the removal of one named node or peer, and which nodes remain."""

    node: Node | None
    """``None`` for a peer that is no longer a node"""
    server_name: str
    peer: str
    is_scaled_down: bool
    """a scaling down of its StatefulSet has dropped the node's pod"""
    further_pods: list[DroppedPod]
    """the other pods that this scaling down has dropped, which leave too"""
    further_nodes: list[Node]
    """the nodes of these pods"""
    servers: dict[str, str]
    """the name of each leaving server, by its peer id"""
    peers: dict[str, str]
    """those of the ``servers`` that are still peers of the meta group"""
    remaining_nodes: tuple[Node, ...]

    @property
    def is_up(self) -> bool:
        """Tell whether the named node still runs."""
        return self.node is not None and self.node.is_up

    @property
    def is_peer(self) -> bool:
        """Tell whether any leaving server is still a peer of the meta group."""
        return bool(self.peers)


def _find_departure(cluster: Cluster, name: str, addresses: Collection[str]) -> _Departure:
    """Return what leaves the cluster with ``name``, which is a node name, a server name or a peer id.

    If a scaling down has dropped the node's pod, all dropped pods leave together. ``addresses`` are route addresses
    that an earlier plan has found for the node.
    """
    node = find_node(cluster, name, addresses)
    dropped_pod, further_pods = _dropped_pod_and_others(cluster, name, node)
    present_peers = meta_peers(cluster)
    is_peer_id = name in present_peers
    server_name = dropped_pod.server if dropped_pod is not None and not is_peer_id else _server_name_or(name, node)
    peer = name if is_peer_id else peer_id(server_name)
    leaving_servers = {peer: server_name} | {peer_id(pod.server): pod.server for pod in further_pods}
    further_nodes = _nodes_of_pods(cluster, further_pods)
    return _Departure(
        node=node,
        server_name=server_name,
        peer=peer,
        is_scaled_down=dropped_pod is not None,
        further_pods=further_pods,
        further_nodes=further_nodes,
        servers=leaving_servers,
        peers={server_id: server for server_id, server in leaving_servers.items() if server_id in present_peers},
        remaining_nodes=tuple(other for other in cluster.nodes if other is not node and other not in further_nodes),
    )


def _server_name_or(default: str, node: Node | None) -> str:
    """Return the server name of a node, or ``default`` if the node or its server name is unknown."""
    return node.peer_name if node is not None and isinstance(node.server_name, Seen) else default


def _nodes_of_pods(cluster: Cluster, pods: Iterable[DroppedPod]) -> list[Node]:
    """Return the nodes that belong to some dropped pods. A pod that no route names any more has none."""
    node_names = {pod.node for pod in pods}
    return [node for node in cluster.nodes if node.name in node_names]


def _refusal_of_departure(cluster: Cluster, name: str, departure: _Departure) -> Refusal | None:
    """Return the first reason against the removal of the node ``name``, apart from its streams; ``None`` if none."""
    present_peers = meta_peers(cluster)
    remaining = departure.remaining_nodes
    if refusal := _refusal_for_cluster_state(cluster, departure.node, name, remaining, present_peers):
        return refusal
    # after a scaling down, the operator has decided on the size
    decides_size = (departure.is_up or departure.is_peer) and not departure.is_scaled_down
    remaining_peers = present_peers.difference(departure.servers)
    if refusal := _refusal_for_remaining_nodes(cluster, name, remaining, remaining_peers, decides_size=decides_size):
        return refusal
    return _ordinal_refusal(cluster, departure.node) or _consumer_refusal(cluster, departure.peers)


def _dropped_pod_and_others(
    cluster: Cluster, name: str, node: Node | None
) -> tuple[DroppedPod | None, list[DroppedPod]]:
    """Return the pod of a node or peer if a scaling down has dropped it, and then also the other dropped pods."""
    pods = dropped_pods(cluster)
    for pod in pods:
        if name in {pod.name, pod.server, peer_id(pod.server)} or (node is not None and node.name == pod.node):
            return pod, [other for other in pods if other is not pod]
    return None, []


def _ordinal_refusal(cluster: Cluster, node: Node | None) -> Refusal | None:
    """Refuse a pod that its StatefulSet would create again. A scaling down takes only the last one."""
    stateful_set = stateful_set_of(cluster)
    if stateful_set is None or node is None:
        return None
    pod = pod_name_of(cluster, node)
    wanted_pods = stateful_set.wanted_pods
    if pod not in wanted_pods[:-1]:
        return None
    return Refusal(
        f"StatefulSet {stateful_set.name} would create {pod} again. Only its last pod can leave. "
        f"To scale down, run {doctor_command('remove-node', wanted_pods[-1])}"
    )


def _consumer_refusal(cluster: Cluster, peers: Collection[str]) -> Refusal | None:
    """Refuse to remove several peers while a consumer lacks a leader: they may have its newest position."""
    if len(peers) <= 1:
        return None
    consumers = reported_consumers(*cluster.nodes)
    leaderless = [consumer for consumer in consumers if consumer.is_durable and not consumer.leader]
    names = [f"{consumer.stream} > {consumer.name}" for consumer in leaderless]
    return Unready(f"No server leads these consumers: {first_few(names, 3)}. {repair_advice()}") if names else None


def early_removal_refusal(cluster: Cluster, name: str) -> Refusal | None:
    """Return a refusal to remove a node if its name is unknown, or if too few nodes would remain.

    A pod is also refused if its StatefulSet would create it again. None of these checks needs the system account.
    They run first, because getting access to that account can need a restart.
    """
    node = find_node(cluster, name)
    if not is_known(cluster, name) and not _is_peer_on_disk(cluster, name):
        return Refusal(f"No node {name} was found. The nodes: {join_names(member.name for member in cluster.nodes)}")
    others = tuple(other for other in cluster.nodes if other is not node)
    pod, _ = _dropped_pod_and_others(cluster, name, node)
    too_few = _refusal_for_remaining_nodes(cluster, name, others, peers=frozenset(), decides_size=pod is None)
    return too_few or _ordinal_refusal(cluster, node)


def _is_peer_on_disk(cluster: Cluster, name_or_id: str) -> bool:
    """Tell whether the state of the meta group on any node's disk has a peer with this server name or peer id."""
    stored_peers: set[str] = set()
    for node in cluster.nodes:
        meta = meta_store(node)
        if isinstance(meta, Seen):
            stored_peers.update(meta.value.peers)
    return name_or_id in stored_peers or peer_id(name_or_id) in stored_peers


def _refusal_for_remaining_nodes(
    cluster: Cluster, name: str, others: tuple[Node, ...], peers: frozenset[str], *, decides_size: bool
) -> Refusal | None:
    """Return why the cluster would not be sound without the node ``name``: it has stale peers, or too few nodes.

    ``others`` are the remaining nodes, and ``peers`` the ids of the remaining meta group peers. ``decides_size`` is
    false if the node or its pod has left already. Only the cleanup remains, so the number of nodes does not matter.
    """
    if stale_peers := peers - {peer_id(other.peer_name) for other in others}:
        return Refusal(
            f"The meta group has {plural(len(stale_peers), 'peer')} without a running node "
            f"({first_few(sorted(stale_peers), 3)}). Specify the server name or the id of the peer to remove"
        )
    if not decides_size or len(others) >= MIN_FAULT_TOLERANT:
        return None
    danger = f"{plural(len(others), 'node')} would remain, and the cluster would stop when one of them fails"
    if stateful_set := stateful_set_of(cluster):
        return Refusal(
            f"{danger}. Keep spec.replicas of StatefulSet {stateful_set.name} at {MIN_FAULT_TOLERANT} or more"
        )
    return Refusal(
        f"{danger}. Add a node first with {doctor_command('join')}. "
        f"To replace a node that is down, use its option --replace {name}"
    )


def _losses_and_doubts(cluster: Cluster, names: Iterable[str]) -> tuple[tuple[OnlyCopy, ...], tuple[str, ...]]:
    """Return the data that only some nodes or peers have, and the reasons why there may be more."""
    risks = lost_with(cluster, Operation.REMOVE, names)
    lost = tuple(risk for risk in risks if isinstance(risk, OnlyCopy))
    doubts = dict.fromkeys(risk.missing.why for risk in risks if isinstance(risk, PossibleLoss))
    return lost, tuple(doubts)


def _routes_to(addresses: frozenset[str], nodes: tuple[Node, ...]) -> Iterator[tuple[str, str]]:
    """Yield the node's name and the address for each route in a nats.config that leads to one of ``addresses``."""
    for node in nodes:
        for route in _configured_routes(node):
            if route in addresses:
                yield node.name, route


def deleted_consumers(cluster: Cluster, removal: RemovalPlan, records: Iterable[LedgerRecord]) -> tuple[str, ...]:
    """Return the long-lived consumers that the removal of a peer can delete, as ``STREAM > NAME``.

    Before 2.15, a server deletes each consumer that has a replica on the removed peer but no durable name. The servers
    report a long-lived consumer as ``is_durable`` whether it has such a name or not. The ledger's ``records`` list only
    those that have one. So a consumer is at risk if it is reported as durable, but is missing from the records.
    """
    if not removal.is_peer or _all_run_2_15_or_later(cluster):
        return ()
    with_durable_name = _recorded_consumers(records)
    streams_at_risk = _streams_still_on_peer(removal)
    names = []
    for consumer in reported_consumers(*cluster.nodes):
        if not consumer.is_durable or (consumer.account, consumer.stream) not in streams_at_risk:
            continue
        if (consumer.account, consumer.stream, consumer.name) not in with_durable_name:
            names.append(f"{consumer.stream} > {consumer.name}")
    return tuple(names)


def _all_run_2_15_or_later(cluster: Cluster) -> bool:
    """Tell whether every server that reports its version runs NATS 2.15 or later."""
    return all(is_staged(node.server.value.version) for node in cluster.nodes if isinstance(node.server, Seen))


def _recorded_consumers(records: Iterable[LedgerRecord]) -> set[tuple[str, str, str]]:
    """Return the account, the stream and the name of each consumer in the ledger's records."""
    consumers: set[tuple[str, str, str]] = set()
    for record in records:
        for stream in record.streams:
            consumers.update((record.account, stream.name, copy.name) for copy in stream.consumers)
    return consumers


def _streams_still_on_peer(removal: RemovalPlan) -> set[Key]:
    """Return the streams that can have a replica on the peer when it is removed: all that are not kept or moved."""
    return {
        (plan.account, plan.name) for plan in removal.streams if plan.treatment not in {Treatment.KEEP, Treatment.MOVE}
    }


def _refusal_for_cluster_state(
    cluster: Cluster, node: Node | None, name: str, others: tuple[Node, ...], peers: frozenset[str]
) -> Refusal | None:
    """Return why the state of the cluster allows no removal. ``Unready`` is a refusal that can pass with time.

    ``node`` is the one to remove, or ``None`` if ``name`` matches no node. ``others`` are the remaining nodes.
    ``peers`` are the ids that the meta leader reports, so there are none without a leader.
    """
    if cluster.size == 1 and node is not None:
        return Refusal(f"{name} is the only known node")
    disconnected = absent_members(cluster)
    if refusal := _refusal_for_absent_nodes(others, disconnected):
        return refusal
    if node is not None and not node.is_up and not node.is_down:
        return Unready(f"It is unknown whether {name} is running. {repair_advice()}")
    if refusal := _refusal_for_unknown_streams(cluster, disconnected):
        return refusal
    if has_gateways(cluster):
        return Refusal("The cluster has gateways, so its servers could move streams to another cluster")
    if not peers:
        return Unready(f"The meta group has no leader. {repair_advice()}")
    # a change would fail or reach only some nodes, as when their operators or system accounts differ
    if identity_mismatch := Prediction(cluster).refusal(needs_quorum=False):
        return Refusal(f"The {identity_mismatch}")
    return None


def _refusal_for_absent_nodes(remaining: tuple[Node, ...], disconnected: frozenset[str]) -> Refusal | None:
    """Refuse a removal unless all ``remaining`` nodes are up and connected to the meta group.

    If none of them is known to be down, an election may be the cause, so the refusal can pass with time.
    """
    missing = [node.name for node in remaining if not node.is_up or node.name in disconnected]
    if not missing:
        return None
    text = f"All other nodes must be up and connected. These are not: {join_names(missing)}. {repair_advice()}"
    return Refusal(text) if any(node.is_down for node in remaining) else Unready(text)


def _refusal_for_unknown_streams(cluster: Cluster, disconnected: frozenset[str]) -> Refusal | None:
    """Refuse a removal for now if a connected node has not reported all of its streams and consumers."""
    connected = [node for node in cluster.nodes if node.is_up and node.name not in disconnected]
    for node in connected:
        if gap := _gap_in_report(node):
            return Unready(f"The streams of {node.name} are unknown: {gap.why}")
    return None


def _gap_in_report(node: Node) -> Missing | None:
    """Return why the streams or consumers of a server are not all known; ``None`` if they are."""
    if isinstance(node.jetstream, Missing):
        return node.jetstream
    return node.jetstream.lacking or node.jetstream.value.consumers_lacking


def _address_has_name(address: str, name: str) -> bool:
    """Tell whether ``name`` is a route address, its host, or the first label of its host name."""
    host = address.rpartition(":")[0] or address
    if name in {address, host}:
        return True
    first_label, _, _ = host.partition(".")
    # the first number of an IP address is not a name
    return first_label == name and not name.isdecimal()


def _configured_routes(node: Node) -> tuple[str, ...]:
    """Return the route addresses in the nats.config of a node; none if it was not read."""
    block = node.nats_config.value.cluster if isinstance(node.nats_config, Seen) else None
    return tuple(route.address for route in block.routes) if block is not None else ()


def _running_routes(node: Node) -> tuple[str, ...]:
    """Return the route addresses that the server of a node runs with; none if it did not report them."""
    return node.server.value.cluster_routes if isinstance(node.server, Seen) else ()


def _route_addresses_of(others: Iterable[Node], node: Node | None, name: str) -> Iterator[str]:
    """Yield the addresses in the routes of ``others`` that lead to the node ``name``, and can lead to no other.

    ``node`` is ``None`` if the name matches no node, for example because the routes to it were already deleted from
    the files. The routes that the servers still run with are then searched too.
    """
    for other in others:
        yield from _configured_addresses_of(other, node, name)
        if node is None:
            for address in _running_routes(other):
                if address not in _configured_routes(other) and _address_has_name(address, name):
                    yield address


def _configured_addresses_of(source: Node, target: Node | None, target_name: str) -> Iterator[str]:
    """Yield the route addresses in the nats.config of ``source`` that lead only to the ``target`` node.

    A route that leads to no known server counts if its host has the name of the target.
    """
    for route in items_of(source.configured_routes):
        leads_to_target = target is not None and route.targets == (target.name,)
        leads_to_no_known_server = not route.targets and not route.is_foreign
        if leads_to_target or (leads_to_no_known_server and _address_has_name(route.address, target_name)):
            yield route.address


def _room_on(room: Room, names: set[str]) -> Room:
    """Return the limits and the usage of a cluster as if it had only the named nodes, and only their replicas."""
    nodes = [node for node in room.nodes if node.name in names]
    streams = []
    for stream in room.streams.values():
        replica_nodes = names.intersection(stream.nodes)
        streams.append(replace(stream, nodes=tuple(sorted(replica_nodes))))
    return Room.of(nodes, room.accounts.values(), streams)


class _StreamPlanner:
    """The treatment of each stream, by the policy and by the room on the remaining nodes."""

    def __init__(
        self,
        cluster: Cluster,
        node: Node | None,
        peers: Iterable[str],
        others: tuple[Node, ...],
        has_access: Callable[[str], bool],
        *,
        is_peer: bool,
        doubled: Collection[Key],
    ) -> None:
        """Prepare to plan the streams for the removal of the peers with some ids.

        ``node`` is the named node, if known, and ``others`` are the remaining nodes. ``has_access`` returns whether the
        streams of an account can be changed. ``is_peer`` is false if the meta group has dropped the peer already.
        ``doubled`` are the streams that may have a second replica only for their move.
        """
        self._cluster = cluster
        self._doubled = doubled
        self._peers = frozenset(peers)
        self._remaining_count = len(others)
        self._has_access = has_access
        self._is_up = node is not None and node.is_up and is_peer
        """the node still runs as a peer, so that streams can be moved off it"""
        self._is_peer = is_peer
        # a node that is down would make the usage of every account unknown
        self._room_now = Room.of_cluster(cluster if self._is_up else replace(cluster, nodes=others))
        """the limits and the usage of the nodes and accounts before the removal"""
        self._room_after = _room_on(self._room_now, {other.name for other in others})
        """the same without the node and its replicas"""
        durable = [consumer for consumer in reported_consumers(*cluster.nodes) if consumer.is_durable]
        self._consumers = by_key(((consumer.account, consumer.stream), consumer) for consumer in durable)
        """the durable consumers, by account and stream name"""

    def plan(self, lost: Iterable[OnlyCopy]) -> tuple[StreamPlan, ...] | Refusal:
        """Return a plan for each stream, or a refusal. Streams that are ``lost`` with a stopped node get no plan.

        Each stream is taken off the node to remove. Those with one or two replicas get more where that is possible. The
        result is a refusal if a stream lacks a leader for another reason, or has no place on the remaining nodes.
        """
        streams = self._surviving_streams(lost)
        if leaderless := [stream.name for stream in streams if not stream.by_leader and not self._is_blocked(stream)]:
            return Unready(f"No server leads these streams: {first_few(leaderless, 3)}. {repair_advice()}")
        plans = self._plan_replica_counts(streams)
        if problems := list(self._placement_problems(plans)):
            return Refusal("\n".join(problems))
        return tuple(replace(plan, consumers=self._consumers_to_raise(plan)) for plan in plans.values())

    def _surviving_streams(self, lost: Iterable[OnlyCopy]) -> list[Stream]:
        """Return the streams that are not ``lost``. If the node is not up, also omit those that no server reports."""
        lost_streams = {(copy.account, copy.stream) for copy in lost if not copy.consumer}
        streams = [stream for stream in self._cluster.streams if (stream.account, stream.name) not in lost_streams]
        if self._is_up:
            return streams
        return [stream for stream in streams if stream.state is not None]

    def _plan_replica_counts(self, streams: Iterable[Stream]) -> dict[Key, StreamPlan]:
        """Plan to take each stream off the node, and to give more replicas to those that have too few.

        A stream gets the recommended replica count if possible, or else the smallest count that tolerates a failure.
        Symphony's own streams come first, in case there is not enough room for all.
        """
        ordered = sorted(streams, key=lambda stream: stream.account != self._cluster.symphony_account)
        plans = {(stream.account, stream.name): self._initial_plan(stream) for stream in ordered}
        distinct_counts = dict.fromkeys((replicas_wanted(self._remaining_count), MIN_FAULT_TOLERANT))
        for wanted in distinct_counts:
            to_raise = [stream for stream in ordered if self._may_raise(stream, plans)]
            plans.update(self._plan_more_replicas(to_raise, plans, wanted))
        return plans

    def _is_blocked(self, stream: Stream) -> bool:
        """Tell whether a stream lacks its quorum only for the stopped peer.

        With two replicas, each acknowledged message is on both. A new, empty one needs the other's vote to lead.
        """
        is_pair = stream.config.num_replicas == MIN_FAULT_TOLERANT - 1 and len(stream.listed_by) == 1
        return is_pair and self._is_peer and not self._is_up and self._is_on_node(stream)

    def _is_on_node(self, stream: Stream) -> bool:
        """Tell whether a peer to remove is the leader or a follower of a stream."""
        state = stream.state
        if state is None:
            return False
        followers = {replica.peer or peer_id(replica.name) for replica in state.replicas}
        return not self._peers.isdisjoint((peer_id(state.leader), *followers))

    def _initial_plan(self, stream: Stream) -> StreamPlan:
        """Return the plan that takes a stream off the node, if necessary, without giving it more replicas."""
        present_replicas = max(1, stream.config.num_replicas)
        treatment = self._choose_treatment(stream, present_replicas)
        final_replicas = present_replicas
        if treatment is Treatment.LOWER:
            # one replica is recommended for two nodes, but a stream that has more keeps one on each of them
            final_replicas = max(replicas_wanted(self._remaining_count), min(self._remaining_count, MIN_FAULT_TOLERANT))
        needs_second_replica = treatment is Treatment.MOVE and self._needs_second_replica(stream, present_replicas)
        if needs_second_replica:
            final_replicas = 1
        # While the doctor scales an interest stream, it can give it limits retention. If that scaling was interrupted,
        # only the note in the stream's metadata shows the original retention.
        scaling_note = mark_in(stream.config)
        was_interest = scaling_note is not None and scaling_note.is_held
        return StreamPlan(
            account=stream.account,
            account_name=stream.account_name or stream.account,
            name=stream.name,
            treatment=treatment,
            had=present_replicas,
            replicas=final_replicas,
            size=stream.state.stored_bytes if stream.state else 0,
            is_interest=setting(stream.config, "retention") == "interest" or was_interest,
            is_marked=scaling_note is not None,
            # one of its two replicas is on the stopped node, so it has no leader until the peer is removed
            is_blocked=self._is_blocked(stream),
            needs_second_replica=needs_second_replica,
        )

    def _needs_second_replica(self, stream: Stream, replicas: int) -> bool:
        """Tell whether a stream must move through a second replica, or has got that already."""
        if replicas > 1:
            return (stream.account, stream.name) in self._doubled
        # no crash spares a single replica in memory
        is_file = self._room_now.streams[stream.account, stream.name].is_file
        return is_file and any(node.version in DROPS_NEW_REPLICAS for node in self._room_after.nodes)

    def _choose_treatment(self, stream: Stream, replicas: int) -> Treatment:
        """Decide how a stream with so many ``replicas`` gets off the node that is removed.

        - LOWER if it has more replicas than nodes remain.
        - MOVE before the node stops, if that stop would cost the stream its quorum.
        - REPLACE if it has any other replica on the node, or a replica that no server stores (``unplaced``).
        - KEEP otherwise.
        """
        if replicas > self._remaining_count:
            return Treatment.LOWER
        if self._is_on_node(stream):
            must_move_first = replicas < MIN_FAULT_TOLERANT and self._is_up
            return Treatment.MOVE if must_move_first else Treatment.REPLACE
        return Treatment.REPLACE if stream.unplaced else Treatment.KEEP

    def _may_raise(self, stream: Stream, plans: dict[Key, StreamPlan]) -> bool:
        """Tell whether the plan leaves a stream too few replicas to tolerate a failure, so that it should get more.

        A user's mirror of a system bucket is exempt, because Symphony creates it again.
        """
        if self._remaining_count < MIN_FAULT_TOLERANT:
            return False
        is_view = is_system_view(stream.config.mirror or "", stream.config.storage)
        return plans[stream.account, stream.name].replicas < MIN_FAULT_TOLERANT and not is_view

    def _plan_more_replicas(
        self, streams: list[Stream], plans: dict[Key, StreamPlan], wanted: int
    ) -> dict[Key, StreamPlan]:
        """Return new plans for ``streams``: raised to ``wanted`` replicas, or with the refusal in ``why_few``.

        A stream needs credentials, servers that can scale it safely, and room. ``plans`` are the plans of all streams
        so far, by account and stream name.
        """
        # an empty text means that the stream can be raised
        refusals: dict[Key, str] = {}
        for stream in streams:
            key = (stream.account, stream.name)
            refusals[key] = self._scaling_refusal(stream) if self._has_access(stream.account) else "no credentials"

        # while the node to remove runs, it can get new replicas too, so they must also fit the present cluster
        rooms = [self._room_after, self._room_now] if self._is_up else [self._room_after]
        for room in rooms:
            candidates = [key for key, refusal in refusals.items() if not refusal]
            refusals.update(self._why_no_room(room, candidates, wanted, plans))

        new_plans = {}
        for key, refusal in refusals.items():
            if refusal:
                new_plans[key] = replace(plans[key], why_few=refusal)
            else:
                new_plans[key] = replace(
                    plans[key], treatment=Treatment.RAISE, replicas=wanted, why_few="", needs_second_replica=False
                )
        return new_plans

    @staticmethod
    def _why_no_room(room: Room, streams: list[Key], wanted: int, plans: dict[Key, StreamPlan]) -> dict[Key, str]:
        """Return for each stream why ``wanted`` replicas of it do not fit into ``room``; an empty text if they do.

        The streams whose ``plans`` already give them more replicas take their room first.
        """
        already_raised = [key for key, plan in plans.items() if plan.treatment is Treatment.RAISE]
        earlier_changes = [ReplicaChange(room.streams[key], plans[key].replicas) for key in already_raised]
        new_changes = [ReplicaChange(room.streams[key], wanted) for key in streams]
        verdicts = preflight(room, earlier_changes + new_changes)
        reasons = {}
        for verdict in verdicts[len(earlier_changes) :]:
            stream = verdict.change.stream
            reasons[stream.account, stream.name] = verdict.reason
        return reasons

    def _scaling_refusal(self, stream: Stream) -> str:
        """Return why the servers cannot give a stream a new replica safely; empty if they can."""
        return stream_scaling_refusal(stream, [node.version for node in self._room_after.nodes])

    def _placement_problems(self, plans: dict[Key, StreamPlan]) -> Iterator[str]:
        """Yield a sentence for each stream whose planned replicas cannot be placed on the remaining nodes."""
        affected = [plan for plan in plans.values() if plan.treatment is not Treatment.KEEP]
        changes = [ReplicaChange(self._usage_to_place(plan), plan.replicas) for plan in affected]
        for plan, verdict in zip(affected, preflight(self._room_after, changes), strict=True):
            reasons = self._reasons_against(plan, verdict)
            # if the peer was removed already, a refusal saves nothing and would block the cleanup of its routes
            if reasons and self._is_peer:
                yield f"Stream {plan.name} of account {plan.account_name} cannot leave the node: {'. '.join(reasons)}"

    def _reasons_against(self, plan: StreamPlan, verdict: PreflightVerdict) -> list[str]:
        """Return why the plan of a stream cannot be executed: a lack of room in ``verdict``, or an unsafe move.

        Limits that apply only when a stream or a consumer is created are ignored.
        """
        needs = [need for need in verdict.needs if need.shortage not in _ONLY_AT_CREATION]
        if plan.treatment is Treatment.REPLACE:
            # a replica in place of another one costs the account nothing
            needs = [need for need in needs if need.subject != plan.account]
        reasons = [need.sentence for need in needs]
        stream = self._cluster.stream(plan.account, plan.name)
        if plan.treatment is Treatment.MOVE and stream is not None:
            reasons.extend(self._reasons_against_move(stream))
        if plan.needs_second_replica and plan.had == 1 and not reasons:
            reasons.extend(self._reasons_against_second_replica(plan))
        return reasons

    def _reasons_against_second_replica(self, plan: StreamPlan) -> Iterator[str]:
        """Yield why a stream cannot have two replicas during its move, with the operator's choices."""
        (verdict,) = preflight(self._room_now, [ReplicaChange(self._room_now.streams[plan.account, plan.name], 2)])
        if not verdict.fits:
            yield "On this nats-server version, it needs 2 replicas during its move, or a crash could lose it"
            yield verdict.reason
            yield "Allow 2 replicas, or upgrade the other nodes to nats-server 2.15"

    def _reasons_against_move(self, stream: Stream) -> Iterator[str]:
        """Yield why a stream cannot be moved off its node, even if the remaining nodes have room for it.

        The servers must be able to scale it safely. And a node that has it must not be full, because a full server
        cannot send the messages to the new replica.
        """
        if refusal := self._scaling_refusal(stream):
            yield refusal
        usage = self._room_now.streams[stream.account, stream.name]
        for need in source_needs(self._room_now, usage):
            yield need.sentence

    def _usage_to_place(self, plan: StreamPlan) -> StreamUse:
        """Return the usage of a stream on the remaining nodes, as the preflight must count it."""
        usage = self._room_after.streams[plan.account, plan.name]
        if plan.treatment is Treatment.MOVE and plan.replicas == plan.had:
            # until a move is complete, the account is charged for both copies. With a space after its name,
            # the preflight counts the stream as an additional one
            return replace(usage, name=f"{usage.name} ")
        return usage

    def _consumers_to_raise(self, plan: StreamPlan) -> tuple[str, ...]:
        """Return the names of the durable consumers that would have one or two replicas on a stream with more.

        A stream that needs no other change is skipped if the doctor has no access to its account.
        """
        if plan.replicas < MIN_FAULT_TOLERANT:
            return ()
        if not plan.changes and not self._has_access(plan.account):
            return ()
        names = []
        # ``plan.had`` is the stream's present replica count. A consumer with ``num_replicas`` 0 inherits it.
        for consumer in self._consumers.get((plan.account, plan.name), ()):
            if consumer.num_replicas:
                replicas = consumer.num_replicas
            elif plan.had >= MIN_FAULT_TOLERANT:
                # it should have inherited enough replicas from its stream already, so count those that it really has
                replicas = 1 + len(consumer.followers)
            else:
                continue  # it inherits the replica count of its stream, and is raised with it
            if 0 < replicas < MIN_FAULT_TOLERANT:
                names.append(consumer.name)
        return tuple(sorted(names))
