"""The meta group: JetStream's own Raft group over all nodes."""

from __future__ import annotations

from msgspec.structs import replace
from symphony_doctor.api import (
    Cluster,
    EvidenceEntry,
    Finding,
    Gap,
    Inspect,
    Iterator,
    JetStream,
    Kind,
    MetaView,
    Missing,
    Reason,
    Remedy,
    Replica,
    RequestEffect,
    Seen,
    Severity,
    Subject,
    check,
    has_gateways,
    known,
    name_of_peer,
    peer_id,
    plural,
    quorum_of,
)
from symphony_doctor.internal_api import Holdings, items_of, node_finding, require, timing

from ..common.causes import DIVIDED, ISOLATED, LESS_REDUNDANT, anywhere, on_same_node
from ..common.clocks import electing, is_young
from ..common.route_targets import address_of, are_connected, host_of, is_loopback
from ..common.streams import running_meta_stores
from ..common.unread import read_first
from ..common.wording import listing, verb
from ..remedies.commands import CHECK_SERVERS, remove_peer, rescue
from ..remedies.lost_machines import replace_machines
from ..remedies.replacing import form_again, has_no_stream

_PACKETS = (1472, 1172)
"""Bytes in a ping that fills an Ethernet frame of 1,500 bytes, and in one that passes through any usual tunnel."""

_META_LEADER = Subject("cluster", "meta leader")
_NO_LEADER = (
    "The meta group has no leader",
    "Streams cannot be created or changed until a majority of the peers is up, connected and able to store.",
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
    values = yield from require(cluster, lambda node: node.jetstream)
    if not values:
        yield from _by_listings(cluster)
    leaders = {node: seen.value.meta.leader for node, seen in values.items() if seen.value.meta is not None}
    named = {leader for leader in leaders.values() if leader}
    if len(named) == 1:
        # a server that has just come back learns the leader from its first heartbeat
        leaders = {
            node: leader for node, leader in leaders.items() if leader or not is_young(cluster, node, settling_seconds)
        }
    without = sorted(node for node, leader in leaders.items() if not leader)
    young = tuple(electing(cluster, settling_seconds)) if leaders and not named else ()
    yield from young
    if young or not leaders or (len(named) == 1 and not without):
        return
    evidence = tuple(
        EvidenceEntry(node, "JSZ", "the same leader on all servers", leader or "no leader")
        for node, leader in sorted(leaders.items())
    )
    is_alone = not named and not has_gateways(cluster)
    if is_alone and quorum_of(cluster).size > cluster.size and has_no_stream(cluster, cluster.nodes):
        yield _never_formed(cluster, evidence)
        return
    are_asked = all(node.name in values for node in cluster.nodes if node.is_up)
    # a majority that is up needs no forced quorum, whatever else keeps it from an election
    lacks_majority = are_asked and len(leaders) < quorum_of(cluster).needed
    if not named:
        title, detail = _NO_LEADER
    elif len(named) == 1:
        title = f"{listing(without)} {verb(len(without), 'sees', 'see')} no meta leader"
        detail = f"The other servers follow {min(named)}, which {listing(without)} may be unable to reach."
    else:
        title = "The cluster is split: the servers follow different meta leaders"
        detail = f"{listing(sorted(named))} each lead some of the servers."
    yield node_finding(
        title=title,
        detail=detail,
        subject=_META_LEADER,
        nodes=tuple(without) if len(named) == 1 else tuple(sorted(leaders)),
        evidence=evidence,
        remedies=(
            *(_try_packets(cluster, without[0]) if len(named) == 1 else ()),
            CHECK_SERVERS,
            # behind a gateway that is down, the other peers may have a leader: a forced quorum would be a second one
            *(rescue(cluster, len(leaders) // 2 + 1) if is_alone and lacks_majority else ()),
        ),
    )


def _by_listings(cluster: Cluster) -> Iterator[Finding]:
    """Report that servers refuse to list an account's streams: only the meta leader does that."""
    results = [each.streams for each in cluster.listings]
    refused = [each for each in results if isinstance(each, Missing) and each.reason is Reason.NO_META_LEADER]
    if refused and len(refused) == len(results):
        yield node_finding(
            title=_NO_LEADER[0],
            detail=_NO_LEADER[1],
            subject=_META_LEADER,
            nodes=(node.name for node in cluster.nodes if node.is_up),
            evidence=EvidenceEntry(refused[0].where, "STREAM.LIST", "the streams of the account", refused[0].why),
            remedies=CHECK_SERVERS,
        )


def _try_packets(cluster: Cluster, name: str) -> Iterator[Remedy]:
    """Try packets of two sizes where routes are open but carry nothing: a tunnel may drop the larger ones."""
    node = cluster.node(name)
    others = [other for other in cluster.nodes if other.name != name and other.is_up]
    if node is None or not others or not all(are_connected(node, other) for other in others):
        return
    host = host_of(address_of(cluster, others[0].name) or "")
    if not host or is_loopback(host):
        return
    yield Remedy(
        f"Check on {name} whether large packets are lost: its routes are open, but it sees no leader",
        tuple(
            Inspect(("ping", "-M", "do", "-c", "3", "-s", str(size), host), is_inside=True, node=name)
            for size in _PACKETS
        ),
        follow_ups=("If only the second ping gets replies, set a lower MTU on the network interfaces of all nodes",),
    )


def _never_formed(cluster: Cluster, evidence: tuple[EvidenceEntry, ...]) -> Finding:
    """Report a new cluster that waits for peers which do not exist."""
    surplus = [node.name for node in cluster.nodes if len(items_of(node.configured_routes)) > cluster.size]
    return node_finding(
        title=f"The meta group waits for {quorum_of(cluster).size} peers, but the cluster has "
        f"{plural(cluster.size, 'node')}",
        detail="At its first start, a server expects a peer for each route in nats.config. "
        + (
            f"{listing(surplus)} {verb(len(surplus), 'lists', 'list')} a node more than once."
            if surplus
            else "There were more routes then."
        ),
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

    How it is seen: the meta leader lists an unreachable peer. Its name does not match any given directory, any server
    that responds, or any address in the routes. Without the system account, the peers are those in the log of the meta
    group on a running node. In a cluster with gateways, such a peer can belong to another cluster: see JS033.

    What else it could be: a node that is permanently down and was removed from all routes. Or a renamed node: its old
    name remains as a peer.

    By hand: make sure that the server will not return under that name. Then remove the peer; this needs a meta leader.
    If you remove a running server, it deletes its own data. `symphony-doctor remove-node NAME` also corrects replica
    counts and routes.

    Verify: `nats server report jetstream` lists only the nodes of the cluster.
    """
    values = yield from require(cluster, lambda node: node.jetstream)
    names, nameless = known(cluster, lambda node: node.server_name)
    yield from nameless
    found = _leading(values, names) if values else _stored(cluster)
    if found is None or has_gateways(cluster):
        return
    leader, where, meta = found
    # a node whose own name is not known may be called by that of the peer it is
    at_home = {peer_id(name) for name in (*(seen.value for seen in names.values()), *(n.name for n in cluster.nodes))}
    strangers = [replica for replica in meta.replicas if _id(replica) not in at_home and _is_silent(replica)]
    peers = {_id(replica) for replica in meta.replicas}
    # one of them may be the node that told no name
    if any(peer_id(gap.node) not in peers for gap in nameless if gap.node is not None):
        return
    at_home_names = [seen.value for seen in names.values()]
    are_distinct = len(set(at_home_names)) == len(at_home_names)
    needed = meta.size // 2 + 1
    up = sum(not node.is_down for node in cluster.nodes)
    is_tight = bool(strangers) and up <= needed
    # the routes of one node can lack a peer by mistake
    reading = () if values else read_first(cluster, Kind.NATS_CONFIG, "whether their routes lead to this peer")
    outvoted = [loss.words for loss in Holdings(cluster).outvoted_streams()] if strangers else []
    for replica in strangers:
        label = replica.label if replica.has_name else name_of_peer(_id(replica), at_home_names) or replica.label
        removal = remove_peer(label, _id(replica), replica.label)
        if outvoted:
            removal = replace(removal, costs=(*removal.costs, f"This can lose {listing(outvoted)}"))
        yield node_finding(
            title=f"Stale peer {label} still counts in the meta group"
            + ("; no other node may fail" if is_tight else ""),
            detail=(
                "Its node was removed, renamed or lost. "
                f"With this peer, the quorum is {needed} of {meta.size} peers, and {up} nodes are up."
                + (" If one more node fails, the quorum will be lost." if is_tight else "")
            ),
            # its name is forgotten when the servers restart, its id is not
            subject=Subject("node", _id(replica)),
            nodes=(replica.label,),
            evidence=EvidenceEntry(leader, f"{where}, meta_cluster", "the nodes of the cluster", _state(replica)),
            # of two servers with one name, one needs this peer back
            remedies=reading or ((*replace_machines(cluster), removal) if are_distinct else CHECK_SERVERS),
            severity=Severity.ERROR if is_tight else None,
        )


def _leading(values: dict[str, Seen[JetStream]], names: dict[str, Seen[str]]) -> tuple[str, str, MetaView] | None:
    """Return the node that leads the meta group, and its view: only the leader's is true."""
    for node, seen in sorted(values.items()):
        meta = seen.value.meta
        if meta is not None and meta.leader and node in names and meta.leader == names[node].value:
            return node, seen.where, meta
    return None


def _stored(cluster: Cluster) -> tuple[str, str, MetaView] | None:
    """Return the peers on the disk of a running node, where no server can be asked. All count as offline."""
    if not any(stream.assigned for stream in cluster.streams) or not all(node.is_up for node in cluster.nodes):
        return None
    read = running_meta_stores(cluster)
    if not read:
        return None
    name, meta = max(read, key=lambda each: each[1].value.index)
    peers = tuple(
        Replica(f"(peerID: {peer})", current=False, offline=True, active=0, lag=0, peer=peer)
        for peer in meta.value.peers
    )
    return name, meta.where, MetaView("", meta.value.size, peers)


def _id(replica: Replica) -> str:
    return replica.peer or peer_id(replica.name)


def _is_silent(replica: Replica) -> bool:
    """Return whether the leader does not hear it; never connected since the leader started is active 0."""
    return replica.offline or (not replica.current and (replica.active > timing.LOST_QUORUM or replica.active == 0))


def _state(replica: Replica) -> str:
    silence = "never connected" if replica.active == 0 else f"unreachable for {replica.active:.0f} s"
    return f"{replica.label} ({_id(replica)}): {'offline' if replica.offline else silence}"
