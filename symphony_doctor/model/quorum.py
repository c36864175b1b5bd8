"""The quorum of the meta group: counted from its peers, which are not always the nodes of the cluster."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping

from msgspec import Struct
from msgspec.structs import replace

from symphony_doctor.model import timing
from symphony_doctor.model.cluster import Cluster, Node
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.jetstream import MetaPeer, MetaView
from symphony_doctor.model.lookup import leader_views, meta_view
from symphony_doctor.model.raft import name_of_peer, peer_id


class Quorum(Struct, frozen=True):
    """The quorum of a meta group with ``size`` peers. ``members`` are the nodes that are peers.

    ``removed`` are the stale peers: a removed node counts until it is also removed as a peer. In a cluster
    with gateways, the peers that are not nodes are ``remote`` instead. ``remote_up`` of those are active. That
    ``is_confirmed`` only if a node leads the group: a follower notices a crash minutes late.
    """

    size: int
    members: frozenset[str]
    removed: tuple[MetaPeer, ...] = ()
    remote: tuple[MetaPeer, ...] = ()
    remote_up: tuple[MetaPeer, ...] = ()
    is_confirmed: bool = False

    def votes(self, nodes: Iterable[str], *, proven: bool = False) -> int:
        """Return how many peers are up if these nodes are. With ``proven``, only confirmed remote peers count."""
        return len(self.members.intersection(nodes)) + (len(self.remote_up) if self.is_confirmed or not proven else 0)

    @property
    def needed(self) -> int:
        """Return how many peers must be up."""
        return self.size // 2 + 1


def quorum_of(cluster: Cluster) -> Quorum:
    """Return the meta group's quorum from the servers, else from the disks, else from the number of nodes."""
    every = frozenset(node.name for node in cluster.nodes)
    views = [(node, view) for node in cluster.nodes if (view := meta_view(node))]
    if views:
        node, view = max(views, key=lambda each: (bool(each[1].leader), each[1].size, len(each[1].replicas)))
        quorum = _counted(cluster, node, view, every)
        if quorum.size <= len(quorum.members) or not has_gateways(cluster):
            return quorum
        leading = next((each for teller, each in views if each.leader == teller.peer_name), None)
        return _with_remote(cluster, quorum, leading or view, is_leader=leading is not None)
    stored = [
        node.store.value.meta.value
        for node in cluster.nodes
        if isinstance(node.store, Seen) and isinstance(node.store.value.meta, Seen)
    ]
    size = max(stored, key=lambda each: each.index).size if stored else 0
    return Quorum(size or cluster.size, every)


def has_gateways(cluster: Cluster) -> bool:
    """Tell whether a node has gateways to other clusters, whose servers then join the same meta group."""
    configs = (node.nats_config.value for node in cluster.nodes if isinstance(node.nats_config, Seen))
    return any(isinstance(node.server, Seen) and node.server.value.gateways for node in cluster.nodes) or any(
        each.path[:2] == ("gateway", "gateways") for config in configs for each in config.settings
    )


def _with_remote(cluster: Cluster, quorum: Quorum, view: MetaView, *, is_leader: bool) -> Quorum:
    """Return the quorum of a cluster with gateways, whose further peers are not removed nodes."""
    remote = quorum.removed
    active = _active(view, is_leader=is_leader)
    if not view.replicas:
        # older followers list the peers only in RAFTZ, without their state: a leader shows that enough are up
        groups = (node.meta_group.value for node in cluster.nodes if isinstance(node.meta_group, Seen))
        peers = {peer.peer_id: peer.name or peer.peer_id for group in groups for peer in group.peers}
        remote = tuple(_removed(cluster, peers, {_peer(node): node.name for node in cluster.nodes}))
        active = frozenset(peers if view.leader else ())
    up = tuple(each for each in remote if each.peer_id in active)
    return replace(quorum, removed=(), remote=remote, remote_up=up, is_confirmed=is_leader)


def _active(view: MetaView, *, is_leader: bool) -> frozenset[str]:
    """Return the ids of the active peers of a meta group. Only the leader reports their last response."""
    return frozenset(
        each.peer or peer_id(each.name)
        for each in view.replicas
        if each.has_name and not each.offline and (not is_leader or 0 < each.active <= timing.LOST_QUORUM)
    )


def absent_members(cluster: Cluster) -> frozenset[str]:
    """Return the nodes that are up but not active in the meta group.

    The leader cannot reach them, their JetStream is off, or they run under another node's name until a restart.
    """
    off = {each.name for each in cluster.nodes if isinstance(each.jetstream, Seen) and not each.jetstream.value.enabled}
    off |= misnamed_nodes(cluster)
    for view in leader_views(cluster):
        offline = {each.peer or peer_id(each.name) for each in view.replicas if each.offline}
        off |= {each.name for each in cluster.nodes if each.is_up and _peer(each) in offline}
    return frozenset(off)


def misnamed_nodes(cluster: Cluster) -> frozenset[str]:
    """Return the nodes that run under another node's name until their restart. Their vote is not that node's."""
    return frozenset(node.name for node in cluster.nodes if _is_misnamed(cluster, node))


def _is_misnamed(cluster: Cluster, node: Node) -> bool:
    """Tell whether a server still runs under another node's name, although its nats.config was corrected."""
    written = node.nats_config.value.server_name if isinstance(node.nats_config, Seen) else None
    return (
        node.is_up
        and written is not None
        and written.value != node.peer_name
        and any(each.peer_name == node.peer_name for each in cluster.nodes if each is not node)
    )


def _counted(cluster: Cluster, teller: Node, view: MetaView, every: frozenset[str]) -> Quorum:
    peers = {replica.peer or peer_id(replica.name): replica.label for replica in view.replicas}
    if view.leader:
        peers[peer_id(view.leader)] = view.leader
    at_home = {_peer(node): node.name for node in cluster.nodes}
    if len(peers) == view.size - 1:
        # a follower omits itself from the list (jetstream_cluster.go, clusterInfo)
        peers.setdefault(_peer(teller), teller.name)
    if len(peers) < view.size:
        return Quorum(view.size, every)
    # a node whose server name is unknown may be any of the peers
    is_certain = all(isinstance(node.server_name, Seen) for node in cluster.nodes)
    return Quorum(
        size=view.size,
        members=frozenset(at_home[peer] for peer in peers if peer in at_home) if is_certain else every,
        removed=tuple(_removed(cluster, peers, at_home)) if is_certain else (),
    )


def _removed(cluster: Cluster, peers: Mapping[str, str], at_home: Mapping[str, str]) -> Iterator[MetaPeer]:
    """Yield the peers that are not nodes, with their names if known or guessable from the nodes' names."""
    names = [node.server_name.value for node in cluster.nodes if isinstance(node.server_name, Seen)]
    for peer, label in sorted(peers.items(), key=lambda each: each[1]):
        if peer not in at_home:
            yield MetaPeer(peer, label if label != peer else name_of_peer(peer, names) or label)


def _peer(node: Node) -> str:
    return peer_id(node.peer_name)
