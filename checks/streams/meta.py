"""The meta group: JetStream's own Raft group over all nodes."""

from __future__ import annotations

from itertools import chain

from msgspec.structs import replace
from symphony_doctor.api import (
    Cluster,
    EvidenceEntry,
    Finding,
    Gap,
    Inspect,
    Iterator,
    Kind,
    MetaPeer,
    Missing,
    Node,
    Quorum,
    Reason,
    Remedy,
    Replica,
    RequestEffect,
    Severity,
    Subject,
    check,
    has_gateways,
    peer_id,
    plural,
    quorum_of,
)
from symphony_doctor.internal_api import (
    DataPlacement,
    gaps_of,
    items_of,
    leader_views,
    node_finding,
    peer_label,
    possible_former_names,
    require,
    timing,
)

from ..common.causes import DIVIDED, ISOLATED, LESS_REDUNDANT, anywhere, on_same_node
from ..common.clocks import gaps_during_elections, is_young
from ..common.route_targets import address_of, are_connected, host_of, is_loopback
from ..common.streams import running_meta_stores
from ..common.unread import read_first
from ..common.wording import listing, verb
from ..remedies.commands import CHECK_SERVERS, remove_peer, rescue
from ..remedies.lost_machines import replace_machines
from ..remedies.replacing import form_again, has_no_stream
from ..remedies.settings import restore_setting

_PING_BYTES = (1472, 1172)
"""Bytes in a ping that fills an Ethernet frame of 1,500 bytes, and in one that passes through any usual tunnel."""

_ONLY_NODES = "the nodes of the cluster"
_META_LEADER = Subject("cluster", "meta leader")
_NO_LEADER_TITLE = "The meta group has no leader"
_NO_LEADER_DETAIL = (
    "Streams cannot be created or changed until a majority of the peers is up, connected and able to store."
)


@check(
    "JS006",
    name="meta-leaderless",
    severity=Severity.CRITICAL,
    transient=True,
    needs=(Kind.JETSTREAM,),
    explained_by=(
        *anywhere("QU001"),
        *DIVIDED,
        *ISOLATED,
        *anywhere("RT001"),
        *on_same_node("RT006", "RT011"),
        *anywhere("JS033", severity=Severity.ERROR),
        *on_same_node("JS037", "JS038", "JS017", "DL003", "DL008"),
        *LESS_REDUNDANT,
        # a node without JetStream has no vote, like one that is down
        *anywhere("CF002"),
    ),
    link="servers",
    affects_requests=RequestEffect.LIKELY,
)
def meta_leaderless(cluster: Cluster, *, settling_seconds: int = 10) -> Iterator[Finding | Gap]:
    """The meta group has no leader, or the servers report different leaders.

    What it means: streams cannot be created, changed or moved: 'JetStream system temporarily unavailable'. If servers
    follow different leaders, the cluster is split.

    How it is seen: each server reports the leader in JSZ (meta_cluster). Without the system account, a request for the
    streams of an account fails with that message.

    What else it could be: an election, which takes up to 10 s, or a cluster that is starting, which can take minutes.
    Use --wait to check again later. The first start of a cluster needs all configured nodes. The check ignores a server
    that started less than settling_seconds ago if the others agree. While no node is down, it is skipped until then.

    A new cluster expects a peer for each route of nats.config. If a node is listed under two addresses, the cluster
    waits for peers that do not exist.

    By hand: start the nodes that are down and check that all routes exist. Never delete _js_ or _meta_ in a cluster
    with streams: the servers would delete all streams.

    Verify: `nats server report jetstream` marks one server as the leader.
    """
    servers = yield from require(cluster, lambda node: node.jetstream)
    if not servers:
        # without JSZ, refused requests to list streams are the only sign of a missing leader
        yield from _leaderless_by_stream_listings(cluster)

    # the leader is empty for a server that sees none
    leader_by_node = {node: seen.value.meta.leader for node, seen in servers.items() if seen.value.meta is not None}
    if not leader_by_node:
        return  # no server reports on the meta group
    if any(leader_by_node.values()):
        yield from _judge_agreement(cluster, leader_by_node, settling_seconds)
    elif election_gaps := tuple(gaps_during_elections(cluster, settling_seconds)):
        yield from election_gaps  # a server has just started, so an election may still be under way
    else:
        have_all_reported = all(node.name in servers for node in cluster.nodes if node.is_up)
        yield _no_leader_finding(cluster, leader_by_node, have_all_reported=have_all_reported)


def _judge_agreement(cluster: Cluster, leader_by_node: dict[str, str], settling_seconds: int) -> Iterator[Finding]:
    """Report servers that follow different meta leaders, or that do not see the leader which the others follow.

    In ``leader_by_node``, the leader is empty for a server that sees none. If there is only one leader, such a server
    is ignored for ``settling_seconds`` after its start, because it learns the leader only from the first heartbeat.
    """
    leaders = set(filter(None, leader_by_node.values()))
    if len(leaders) > 1:
        yield _disagreement_finding(cluster, leader_by_node)
        return
    leader_by_settled_node = {
        node: leader
        for node, leader in leader_by_node.items()
        if leader or not is_young(cluster, node, settling_seconds)
    }
    if not all(leader_by_settled_node.values()):
        yield _disagreement_finding(cluster, leader_by_settled_node)


def _leader_evidence(leader_by_node: dict[str, str]) -> tuple[EvidenceEntry, ...]:
    """Return an evidence entry for each node, with the meta leader that it follows."""
    return tuple(
        EvidenceEntry(node, "JSZ", "the same leader on all servers", leader or "no leader")
        for node, leader in sorted(leader_by_node.items())
    )


def _disagreement_finding(cluster: Cluster, leader_by_node: dict[str, str]) -> Finding:
    """Return the finding that the servers follow different meta leaders, or that some do not see the only one.

    In ``leader_by_node``, the leader is empty for a node that sees none.
    """
    leaders = sorted({leader for leader in leader_by_node.values() if leader})
    if len(leaders) == 1:
        nodes = sorted(node for node, leader in leader_by_node.items() if not leader)
        title = f"{listing(nodes)} {verb(len(nodes), 'sees', 'see')} no meta leader"
        detail = f"The other servers follow {leaders[0]}, which {listing(nodes)} may be unable to reach."
        remedies = [*_packet_loss_remedies(cluster, nodes[0]), CHECK_SERVERS]
    else:
        nodes = sorted(leader_by_node)
        title = "The cluster is split: the servers follow different meta leaders"
        detail = f"{listing(leaders)} each lead some of the servers."
        remedies = [CHECK_SERVERS]
    return node_finding(
        title=title,
        detail=detail,
        subject=_META_LEADER,
        nodes=nodes,
        evidence=_leader_evidence(leader_by_node),
        remedies=remedies,
    )


def _no_leader_finding(cluster: Cluster, leader_by_node: dict[str, str], *, have_all_reported: bool) -> Finding:
    """Return the finding that none of the reporting servers, the keys of ``leader_by_node``, sees a meta leader.

    A new cluster that waits for too many peers gets a finding of its own. A forced quorum is offered only if all
    running nodes have reported, and they are too few for an election.
    """
    evidence = _leader_evidence(leader_by_node)
    remedies = [CHECK_SERVERS]
    # behind a gateway that is down, the other peers may have a leader: a forced quorum would be a second one
    if not has_gateways(cluster):
        quorum = quorum_of(cluster)
        expects_extra_peers = quorum.size > cluster.size
        # a cluster without any stream is new
        if expects_extra_peers and has_no_stream(cluster, cluster.nodes):
            return _never_formed_finding(cluster, evidence)
        # a majority that is up needs no forced quorum, whatever else keeps it from an election
        running_peers = len(leader_by_node)
        if have_all_reported and running_peers < quorum.needed:
            # force a smaller quorum: the majority of the running peers
            remedies += rescue(cluster, running_peers // 2 + 1)
    return node_finding(
        title=_NO_LEADER_TITLE,
        detail=_NO_LEADER_DETAIL,
        subject=_META_LEADER,
        nodes=sorted(leader_by_node),
        evidence=evidence,
        remedies=remedies,
    )


def _leaderless_by_stream_listings(cluster: Cluster) -> Iterator[Finding]:
    """Yield a finding if every request to list an account's streams was refused for lack of a meta leader.

    Only the meta leader responds to that request, so this works without the system account.
    """
    responses = [stream_listing.streams for stream_listing in cluster.listings]
    refusals = [
        response for response in responses if isinstance(response, Missing) and response.reason is Reason.NO_META_LEADER
    ]
    if refusals and len(refusals) == len(responses):
        yield node_finding(
            title=_NO_LEADER_TITLE,
            detail=_NO_LEADER_DETAIL,
            subject=_META_LEADER,
            nodes=(node.name for node in cluster.nodes if node.is_up),
            evidence=EvidenceEntry(refusals[0].where, "STREAM.LIST", "the streams of the account", refusals[0].why),
            remedies=CHECK_SERVERS,
        )


def _packet_loss_remedies(cluster: Cluster, name: str) -> Iterator[Remedy]:
    """Yield the remedy that pings a peer with a large and a smaller packet, from a node that sees no meta leader.

    A tunnel that drops large packets leaves the routes open, although they carry nothing. So this applies only if the
    node has routes to all running nodes.
    """
    peer = _peer_if_connected_to_all(cluster, name)
    if peer is None:
        return
    host = host_of(address_of(cluster, peer) or "")
    if not host or is_loopback(host):
        return  # there is no known network path to test
    # "-M do" forbids fragmentation, so a packet above the path's MTU is lost
    pings = tuple(
        Inspect(("ping", "-M", "do", "-c", "3", "-s", str(size), host), is_inside=True, node=name)
        for size in _PING_BYTES
    )
    yield Remedy(
        f"Check on {name} whether large packets are lost: its routes are open, but it sees no leader",
        pings,
        follow_ups=("If only the second ping gets replies, set a lower MTU on the network interfaces of all nodes",),
    )


def _peer_if_connected_to_all(cluster: Cluster, name: str) -> str | None:
    """Return the first running peer of a node, but only if the node has routes to all running peers."""
    node = cluster.node(name)
    peers = [other for other in cluster.nodes if other.name != name and other.is_up]
    if node is None or not peers:
        return None
    return peers[0].name if all(are_connected(node, peer) for peer in peers) else None


def _never_formed_finding(cluster: Cluster, evidence: tuple[EvidenceEntry, ...]) -> Finding:
    """Return the finding on a new cluster that waits for peers which do not exist."""
    with_extra_routes = [node.name for node in cluster.nodes if len(items_of(node.configured_routes)) > cluster.size]
    if with_extra_routes:
        cause = f"{listing(with_extra_routes)} {verb(len(with_extra_routes), 'lists', 'list')} a node more than once."
    else:
        cause = "There were more routes then."
    return node_finding(
        title=f"The meta group waits for {quorum_of(cluster).size} peers, but the cluster has "
        f"{plural(cluster.size, 'node')}",
        detail=f"At its first start, a server expects a peer for each route in nats.config. {cause}",
        subject=_META_LEADER,
        evidence=evidence,
        remedies=form_again(cluster.nodes),
    )


@check(
    "JS007",
    name="meta-ghost-peer",
    severity=Severity.WARNING,
    needs=(Kind.JETSTREAM, Kind.SERVER_NAME),
    explained_by=(*DIVIDED, *anywhere("RT004", "K8010")),
    link="servers",
)
def meta_ghost_peer(cluster: Cluster) -> Iterator[Finding | Gap]:
    """A removed or renamed node is still a peer of the meta group.

    What it means: a removed node still counts toward the quorum. With 3 nodes and a stale peer, 3 nodes must be up
    instead of 2. The replicas on that node are missing. Removing a node from the routes (specification, Removing a
    Node) does not remove the peer.

    How it is seen: the meta leader lists an unreachable peer. No nats.config and no server that responds has its
    name, and no route leads to it. Without the system account, the peers are those in the store of a running node.
    In a cluster with gateways, such a peer can belong to another cluster: see JS033.

    What else it could be: a node that is permanently down and was removed from all routes. Or a renamed node: its old
    name remains as a peer.

    By hand: make sure that the server will not return under that name. Then remove the peer; this needs a meta leader.
    If you remove a running server, it deletes its own data. `symphony-doctor remove-node NAME` also corrects replica
    counts and routes.

    Verify: `nats server report jetstream` lists only the nodes of the cluster.
    """
    servers = yield from require(cluster, lambda node: node.jetstream)
    yield from gaps_of(cluster, Kind.SERVER_NAME)
    quorum = quorum_of(cluster)
    for peer in quorum.removed:
        evidence = _unreachable_by_leader(cluster, peer) if servers else _listed_on_disk(cluster, quorum, peer)
        if evidence is not None:
            yield _stale_peer_finding(cluster, quorum, peer, evidence, is_from_disk=not servers)


def _unreachable_by_leader(cluster: Cluster, peer: MetaPeer) -> EvidenceEntry | None:
    """Return the meta leader's report that it has no contact with a peer, or ``None``. No other server knows that."""
    for view in leader_views(cluster):
        for replica in view.replicas:
            is_this_peer = peer.peer_id in {replica.peer, peer_id(replica.name)}
            if is_this_peer and (state := _lost_contact(replica)):
                leader = peer_label(cluster, peer_id(view.leader))
                actual = f"{replica.label} ({peer.peer_id}): {state}"
                return EvidenceEntry(leader, "JSZ, meta_cluster", _ONLY_NODES, actual)
    return None


def _lost_contact(replica: Replica) -> str:
    """Describe how the leader has lost a peer; empty if it has not. ``active`` is 0 if it never had contact."""
    if replica.offline:
        return "offline"
    if replica.current:
        return ""
    if replica.active == 0:
        return "never connected"
    return f"unreachable for {replica.active:.0f} s" if replica.active > timing.LOST_QUORUM else ""


def _listed_on_disk(cluster: Cluster, quorum: Quorum, peer: MetaPeer) -> EvidenceEntry | None:
    """Return the store of a running node that lists a peer. ``None`` while the quorum lacks the vote of a node."""
    votes = quorum.votes(node.name for node in cluster.nodes if node.is_up)
    if votes < min(quorum.needed, cluster.size):
        return None  # no peer can be removed now, and the nodes that are down or renamed have their own findings
    for name, meta in running_meta_stores(cluster):
        if peer.peer_id in meta.value.peers:
            return EvidenceEntry(name, meta.where, _ONLY_NODES, f"{peer.name} ({peer.peer_id}): not a node")
    return None


def _stale_peer_finding(
    cluster: Cluster, quorum: Quorum, peer: MetaPeer, evidence: EvidenceEntry, *, is_from_disk: bool
) -> Finding:
    """Return the finding on one stale peer. It is an error if the quorum cannot afford the failure of another node."""
    nodes_up = quorum.votes(node.name for node in cluster.nodes if not node.is_down)
    has_no_spare_node = nodes_up <= quorum.needed
    renamed = next((node for node in cluster.nodes if peer.name in possible_former_names(node)), None)
    title = f"Stale peer {peer.name} still counts in the meta group"
    if renamed is None:
        detail = "Its node was removed, renamed or lost."
    else:
        detail = f"Its node has the new name {renamed.peer_name}, which is another peer."
    detail += f" With this peer, the quorum is {quorum.needed} of {quorum.size} peers, and {nodes_up} nodes are up."
    if has_no_spare_node:
        title += "; no other node may fail"
        detail += " If one more node fails, the quorum will be lost."
    successor = renamed if renamed is not None and renamed.name in quorum.members else None
    nodes = [peer_label(cluster, peer.peer_id)]
    remedies = _stale_peer_remedies(cluster, peer, successor, is_from_disk=is_from_disk)
    # a node that has not started under its new name still has its replicas. Newer servers refuse a name with a space
    if renamed is not None and successor is None and renamed.is_down and " " not in peer.name:
        nodes.append(renamed.name)
        remedies = (restore_setting(renamed, "server_name", peer.name),)
    return node_finding(
        title=title,
        detail=detail,
        # the servers forget the name of the peer when they restart, but not its ID
        subject=Subject("node", peer.peer_id),
        nodes=nodes,
        evidence=evidence,
        remedies=remedies,
        severity=Severity.ERROR if has_no_spare_node else None,
    )


def _stale_peer_remedies(
    cluster: Cluster, peer: MetaPeer, successor: Node | None, *, is_from_disk: bool
) -> tuple[Remedy, ...]:
    """Return the removal of a stale peer where that is safe, after its replacement with `join` where that is possible.

    ``successor`` is the node that had the name of the peer, and has joined the meta group under a new one.
    """
    # the routes of one node can lack a peer by mistake, so all of them must be read before a removal
    read_routes = read_first(cluster, Kind.NATS_CONFIG, "whether their routes lead to this peer")
    if is_from_disk and read_routes:
        return read_routes
    if len({node.peer_name for node in cluster.nodes}) < cluster.size:
        return (CHECK_SERVERS,)  # one of the two servers with the same name may really be this peer
    # a server that has restarted no longer knows the name of the peer
    replicas = chain.from_iterable(view.replicas for view in leader_views(cluster))
    is_name_reported = any(replica.name == peer.name for replica in replicas)
    removal = remove_peer(peer.name, peer.peer_id, peer.name if is_name_reported else peer.peer_id)
    # a removal can give a leaderless stream in memory a second empty replica, and these two can elect each other
    if streams_at_risk := [loss.words for loss in DataPlacement(cluster).outvoted_streams()]:
        removal = replace(removal, costs=(*removal.costs, f"This can lose {listing(streams_at_risk)}"))
    replacements = replace_machines(cluster)
    if successor is not None and len(quorum_of(cluster).removed) == 1:
        # no machine is lost, and the label of the node can be the former name
        title = f"Remove peer {peer.name}, and give its replicas to {successor.peer_name}"
        replacements = tuple(replace(remedy, title=title, condition="the new name stays") for remedy in replacements)
    return (*replacements, removal)
