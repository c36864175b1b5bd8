"""The quorum of the meta group: counted from its peers, which are not always the nodes of the cluster."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator
from typing import NamedTuple

from msgspec import Struct
from msgspec.structs import replace

from symphony_doctor.model import timing
from symphony_doctor.model.cluster import Cluster, Node
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.jetstream import MetaPeer, MetaView, Replica
from symphony_doctor.model.lookup import leader_views, meta_view, node_of
from symphony_doctor.model.peers import server_name_of
from symphony_doctor.model.raft import peer_id


class Quorum(Struct, frozen=True):
    """The quorum of a meta group with ``size`` peers. ``members`` are the names of the nodes that are peers.

    ``removed`` are the stale peers: a removed node counts until it is also removed as a peer. In a cluster with
    gateways, the peers that are not nodes are ``remote`` instead, and ``remote_up`` are the active ones among them.
    ``is_confirmed`` is true if the leader has reported which are active: a follower notices a crash minutes late.
    """

    size: int
    members: frozenset[str]
    removed: tuple[MetaPeer, ...] = ()
    remote: tuple[MetaPeer, ...] = ()
    remote_up: tuple[MetaPeer, ...] = ()
    is_confirmed: bool = False

    def votes(self, nodes: Iterable[str], *, proven: bool = False) -> int:
        """Return how many peers are up if these nodes are. With ``proven``, only confirmed remote peers count."""
        counts_remote_peers = self.is_confirmed or not proven
        remote_votes = len(self.remote_up) if counts_remote_peers else 0
        return len(self.members.intersection(nodes)) + remote_votes

    @property
    def needed(self) -> int:
        """Return how many peers must be up."""
        return self.size // 2 + 1


class _MetaReport(NamedTuple):
    """The meta group as the server of ``node`` reports it."""

    node: Node
    view: MetaView


def quorum_of(cluster: Cluster) -> Quorum:
    """Return the quorum of the meta group from the servers, else from the disks, else from the number of nodes.

    The peers of the meta group are not always the nodes: it can have removed nodes, and servers behind gateways.
    """
    reports = list(_meta_reports(cluster))
    if not reports:
        return _quorum_from_disks(cluster)
    # prefer a report with a leader, then that of the larger group, then that with more listed peers
    best_report = max(reports, key=_reliability)
    quorum = _quorum_of_peers(cluster, best_report.view.size, _reported_peers(best_report))
    # ``size`` counts all peers, and ``members`` are only those that are nodes of this cluster
    has_further_peers = quorum.size > len(quorum.members)
    if not has_further_peers or not has_gateways(cluster):
        return quorum
    # the further peers can be servers behind the gateways; prefer the meta leader's own report of them
    for report in reports:
        if report.view.leader == report.node.peer_name:
            return _with_remote_peers(cluster, quorum, report.view, is_leader=True)
    return _with_remote_peers(cluster, quorum, best_report.view, is_leader=False)


def _meta_reports(cluster: Cluster) -> Iterator[_MetaReport]:
    for node in cluster.nodes:
        if view := meta_view(node):
            yield _MetaReport(node, view)


def _reliability(report: _MetaReport) -> tuple[bool, int, int]:
    """Return a sort key that prefers a report with a leader, then a larger group, then more listed peers."""
    return bool(report.view.leader), report.view.size, len(report.view.replicas)


def _quorum_from_disks(cluster: Cluster) -> Quorum:
    """Return the quorum by the newest state of the meta group on any disk; that of the nodes if none was read."""
    metas = {node.name: node.store.value.meta for node in cluster.nodes if isinstance(node.store, Seen)}
    states = {name: meta.value for name, meta in metas.items() if isinstance(meta, Seen)}
    if not states:
        return Quorum(cluster.size, _node_names(cluster))
    # of equal states, prefer that of a running server
    name = max(states, key=lambda name: (states[name].index, node_of(cluster, name).is_up))
    newest = states[name]
    node = node_of(cluster, name)
    # only a server that runs in the cluster keeps its list of peers up to date
    is_current = node.is_up and isinstance(node.cluster_name, Seen) and not newest.is_new
    # a disk does not show which peers are behind a gateway
    if not is_current or has_gateways(cluster):
        return Quorum(newest.size or cluster.size, _node_names(cluster))
    return _quorum_of_peers(cluster, newest.size, newest.peers)


def _node_names(cluster: Cluster) -> frozenset[str]:
    return frozenset(node.name for node in cluster.nodes)


def _node_names_by_peer_id(cluster: Cluster) -> dict[str, str]:
    return {peer_id(node.peer_name): node.name for node in cluster.nodes}


def has_gateways(cluster: Cluster) -> bool:
    """Tell whether a node has gateways to other clusters, whose servers then join the same meta group."""
    for node in cluster.nodes:
        if isinstance(node.server, Seen) and node.server.value.gateways:
            return True
        settings = node.nats_config.value.settings if isinstance(node.nats_config, Seen) else ()
        if any(setting.path[:2] == ("gateway", "gateways") for setting in settings):
            return True
    return False


def _with_remote_peers(cluster: Cluster, quorum: Quorum, view: MetaView, *, is_leader: bool) -> Quorum:
    """Return the quorum of a cluster with gateways: its further peers are servers of other clusters, not removed nodes.

    ``view`` shows which of them are active. With ``is_leader``, it comes from the leader of the meta group.
    """
    if view.replicas:
        # so far, every peer that matches no node was taken for a removed one
        remote_peers = quorum.removed
        active_ids = _active_peer_ids(view, is_leader=is_leader)
    else:
        # older followers list the peers only in RAFTZ, without their state: a leader shows that enough are up
        peers = _peers_in_raftz(cluster)
        remote_peers = _peers_without_node(cluster, peers)
        active_ids = peers if view.leader else frozenset()
    active_peers = tuple(peer for peer in remote_peers if peer.peer_id in active_ids)
    return replace(quorum, removed=(), remote=remote_peers, remote_up=active_peers, is_confirmed=is_leader)


def _peers_in_raftz(cluster: Cluster) -> frozenset[str]:
    """Return the ids of the peers that any server lists in RAFTZ."""
    peers: set[str] = set()
    for node in cluster.nodes:
        if isinstance(node.meta_group, Seen):
            peers.update(peer.peer_id for peer in node.meta_group.value.peers)
    return frozenset(peers)


def _active_peer_ids(view: MetaView, *, is_leader: bool) -> frozenset[str]:
    """Return the ids of the active peers of a meta group. Only the leader reports their last response."""
    peers = [peer for peer in view.replicas if peer.has_name and not peer.offline]
    if is_leader:
        peers = [peer for peer in peers if 0 < peer.active <= timing.LOST_QUORUM]
    return frozenset(map(_id_of, peers))


def absent_members(cluster: Cluster) -> frozenset[str]:
    """Return the nodes that are up but not active in the meta group.

    The leader cannot reach them, their JetStream is off, or they run under another node's name until a restart.
    """
    absent = set(misnamed_nodes(cluster))
    for node in cluster.nodes:
        if isinstance(node.jetstream, Seen) and not node.jetstream.value.enabled:
            absent.add(node.name)
    for view in leader_views(cluster):
        offline_ids = {_id_of(peer) for peer in view.replicas if peer.offline}
        absent.update(node.name for node in cluster.nodes if node.is_up and peer_id(node.peer_name) in offline_ids)
    return frozenset(absent)


def misnamed_nodes(cluster: Cluster) -> frozenset[str]:
    """Return the nodes that run under another node's name until their restart. Their vote is not that node's."""
    return frozenset(node.name for node in cluster.nodes if _is_misnamed(cluster, node))


def _is_misnamed(cluster: Cluster, node: Node) -> bool:
    """Tell whether a server still runs under another node's name, although its nats.config was corrected."""
    written_name = node.nats_config.value.server_name if isinstance(node.nats_config, Seen) else None
    runs_under_former_name = node.is_up and written_name is not None and written_name.value != node.peer_name
    if not runs_under_former_name:
        return False
    return any(other.peer_name == node.peer_name for other in cluster.nodes if other is not node)


def _quorum_of_peers(cluster: Cluster, size: int, peers: Collection[str]) -> Quorum:
    """Match the ids of the ``peers`` of a meta group to the nodes. Peers without a node count as removed.

    If the peers cannot be matched with certainty, every node counts as a member, and no peer as removed.
    """
    # a node whose server name is unknown may be any of the peers, unless it is named after one
    are_all_identified = all(
        isinstance(node.server_name, Seen) or peer_id(node.name) in peers for node in cluster.nodes
    )
    if len(peers) < size or not are_all_identified:
        return Quorum(size, members=_node_names(cluster))
    node_names = _node_names_by_peer_id(cluster)
    members = frozenset(node_names[peer] for peer in peers if peer in node_names)
    return Quorum(size, members, removed=_peers_without_node(cluster, peers))


def _reported_peers(report: _MetaReport) -> set[str]:
    """Return the ids of the peers in a report of the meta group.

    The report names the leader separately from the other peers. A follower omits itself (jetstream_cluster.go,
    clusterInfo), so the reporting server is added if exactly one peer is missing.
    """
    view = report.view
    peers = set(map(_id_of, view.replicas))
    if view.leader:
        peers.add(peer_id(view.leader))
    if len(peers) == view.size - 1:
        peers.add(peer_id(report.node.peer_name))
    return peers


def _peers_without_node(cluster: Cluster, peers: Iterable[str]) -> tuple[MetaPeer, ...]:
    """Return those of some peer ids that are not nodes, sorted by name. The id stands for a name that is unknown."""
    node_names = _node_names_by_peer_id(cluster)
    strangers = (MetaPeer(peer, server_name_of(cluster, peer) or peer) for peer in peers if peer not in node_names)
    return tuple(sorted(strangers, key=lambda peer: peer.name))


def _id_of(peer: Replica) -> str:
    """Return the id of a peer: as it was reported, or else derived from its name."""
    return peer.peer or peer_id(peer.name)
