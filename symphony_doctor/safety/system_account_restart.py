"""Whether a node may restart to give the doctor the system account, judged without that account.

The restart loads a signing key, with which the doctor can then use the system account.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator

from symphony_doctor.model import timing
from symphony_doctor.model.cluster import Cluster, Node
from symphony_doctor.model.command import Operation
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.jetstream import Replica, Stream, StreamState, unlisted_accounts
from symphony_doctor.model.mirroring import is_system_view
from symphony_doctor.model.quorum import has_gateways, quorum_of
from symphony_doctor.model.raft import peer_id
from symphony_doctor.safety.gate import AcceptedRisks, Gate, RefusalKind
from symphony_doctor.safety.next_start import cannot_start
from symphony_doctor.safety.node_store import StreamKey, denied_data, meta_store, stream_directories
from symphony_doctor.safety.unit_faults import blocking_unit_fault


def reports_no_streams(cluster: Cluster) -> bool:
    """Tell whether servers are up but none reports its streams, as without credentials of the system account."""
    nodes_up = [node for node in cluster.nodes if node.is_up]
    return bool(nodes_up) and not any(isinstance(node.jetstream, Seen) for node in nodes_up)


def needs_pause(cluster: Cluster, lost: Collection[str]) -> bool:
    """Tell whether the doctor must accept a brief loss of quorum for the restart that gives it the system account.

    Normally it waits until all peers are up before it restarts a node. Waiting cannot help if the missing peers never
    return, and removing them needs the system account first. ``lost`` are the nodes that are permanently lost. The loss
    of quorum is never accepted in a cluster with gateways.
    """
    if has_gateways(cluster):
        return False
    has_stale_peers = quorum_of(cluster).size > cluster.size
    lacks_peers = has_stale_peers or any(node.is_down for node in cluster.nodes)
    surviving = [node for node in cluster.nodes if node.name not in lost]
    return lacks_peers and all(node.is_up and not is_cut_off(cluster, node) for node in surviving)


def endangered_memory_streams(cluster: Cluster, node: Node) -> list[str]:
    """Return the streams in memory that have a replica on a node, and lack another one.

    The node comes back empty. An election then needs every peer, and once the missing one is replaced, the two empty
    replicas can outvote the messages. Views of system buckets do not count, because their origin refills them.
    """
    nodes_up = {member.name for member in cluster.nodes if member.is_up}
    stream_names = []
    for stream in cluster.streams:
        config = stream.config
        if config.is_file or is_system_view(config.mirror or "", config.storage):
            continue
        holders = _replica_nodes(cluster, stream)
        if node.name in holders and len(holders & nodes_up) < config.num_replicas:
            stream_names.append(stream.name)
    return stream_names


def _replica_nodes(cluster: Cluster, stream: Stream) -> set[str]:
    """Return the nodes that list a stream, are assigned to it, or are among the followers that its leader reports."""
    followers = {replica.name for replica in stream.state.replicas} if stream.state is not None else set()
    return {node.name for node in cluster.nodes if node.peer_name in followers} | stream.listed_by | stream.assigned


def accepted_risks_of_restart(cluster: Cluster, node: Node, *, pauses: bool) -> AcceptedRisks:
    """Return the risks that a person accepts with the restart that gives the doctor the system account.

    - A single server: all risks, except a lost quorum, a lost volume, and a next start that deletes data or
    settings.
    - With ``pauses``, the plan announces that the cluster loses its quorum. Unavailable streams and unknown risks
    are then accepted.
    - Otherwise, only streams and consumers with one replica may be unavailable. Unknown risks of a running node are
    accepted too, because only the system account could show them.
    """
    if cluster.size == 1:
        return AcceptedRisks(
            planned=frozenset(RefusalKind)
            - {RefusalKind.QUORUM, RefusalKind.VOLUME, RefusalKind.NEXT_START, RefusalKind.EDIT}
        )
    if pauses:
        return AcceptedRisks(
            planned=frozenset({RefusalKind.QUORUM, RefusalKind.REPLICAS, RefusalKind.SINGLE_COPY, RefusalKind.UNKNOWN})
        )
    # a stream or a consumer with one replica is away for seconds, and cannot be scaled without credentials
    return AcceptedRisks(unknown=node.is_up, planned=frozenset({RefusalKind.SINGLE_COPY}))


def refusal_of_key_restart(gate: Gate, node: Node, operation: Operation, *, pauses: bool = False) -> str:
    """Return why a node must not start or restart just to load the signing key; empty if it may.

    The key gives the doctor the system account. With ``pauses``, the cluster may lose its quorum during the restart.
    """
    name = node.name
    cluster = gate.cluster
    if reason := _why_unfit_to_load_key(cluster, node):
        return reason
    if streams := _streams_stored_only_on(cluster, node):
        return f"{name} must not {operation} now: no other node has the files of {streams[0]}"
    if pauses and (streams := endangered_memory_streams(cluster, node)):
        return f"{name} must not {operation} now: memory stream {streams[0]} lacks a replica, and could be lost"
    if risk := _risk_of_incomplete_leader(cluster, node):
        return f"{name} must not {operation} now: {risk}"
    accepted_risks = accepted_risks_of_restart(cluster, node, pauses=pauses)
    if refusals := gate.unaccepted_refusals((name,), operation, accepted_risks):
        return f"{name} must not {operation} now: {refusals[0].clause}"
    return ""


def _why_unfit_to_load_key(cluster: Cluster, node: Node) -> str:
    """Return why a node would not start as a working peer that can pass a signing key on; empty if it would."""
    if not node.is_up and _is_outside_meta_group(cluster, node):
        return f"{node.name} is not a peer of the meta group"
    if cannot_start(node) or blocking_unit_fault(cluster, node):
        return f"{node.name} cannot start with its present configuration"
    if denied_data(node):
        return f"{node.name} cannot use a part of its data, because another user owns it"
    if is_cut_off(cluster, node):
        return f"{node.name} is cut off, so it could not pass the key on"
    return ""


def incomplete_replicas(node: Node) -> tuple[StreamKey, ...]:
    """Return the streams of which the store of a running node lacks messages.

    The result is empty if the node's server reports its replicas, because these reports then decide.
    """
    if not node.is_up or isinstance(node.jetstream, Seen) or not isinstance(node.stored_copies, Seen):
        return ()
    return tuple(StreamKey(copy.account, copy.stream) for copy in node.stored_copies.value.counted if copy.is_faulty)


def _risk_of_incomplete_leader(cluster: Cluster, node: Node) -> str:
    """Return a clause if a replica that may lack messages could take the lead when a running node restarts.

    Empty if no node has such a replica, or if this node has one itself.
    """
    if not node.is_up or incomplete_replicas(node):
        return ""
    for other in cluster.nodes:
        if streams := incomplete_replicas(other):
            return f"{other.name} may lack messages of {streams[0].name}, and could become its leader"
    return ""


def _is_outside_meta_group(cluster: Cluster, node: Node) -> bool:
    """Tell whether the disks of running nodes list peers of the meta group, and none of them lists this node."""
    peers: set[str] = set()
    for other in cluster.nodes:
        meta = meta_store(other)
        if other.is_up and isinstance(meta, Seen):
            peers.update(meta.value.peers)
    return bool(peers) and peer_id(node.peer_name) not in peers


def _streams_stored_only_on(cluster: Cluster, node: Node) -> list[str]:
    """Return the names of the replicated streams whose files only this running node still has.

    While it restarts, the other nodes could elect an empty leader. A stream counts only if the doctor has listed the
    directories of its account on all other nodes, because otherwise it may have missed a replica.
    """
    if not node.is_up:
        return []
    partly_listed_accounts = _partly_listed_accounts(other for other in cluster.nodes if other is not node)
    if partly_listed_accounts is None:
        return []
    replicated = (stream for stream in cluster.streams if stream.config.num_replicas > 1)
    return [
        stream.name
        for stream in replicated
        if stream.directories == {node.name} and stream.account not in partly_listed_accounts
    ]


def _partly_listed_accounts(nodes: Iterable[Node]) -> set[str] | None:
    """Return the accounts whose stream directories some node has not fully listed; ``None`` if a disk was not read."""
    accounts: set[str] = set()
    for node in nodes:
        if not isinstance(node.stream_directories, Seen):
            return None
        accounts.update(unlisted_accounts(node.stream_directories))
    return accounts


def is_cut_off(cluster: Cluster, node: Node) -> bool:
    """Tell whether a node is up but isolated: it leads no replicated stream, and no leader of its replicas reaches it.

    False if no leader reports a replica on the node, because nothing shows an isolation then.
    """
    if not node.is_up:
        return False
    replicas: list[Replica] = []
    for state in _reports_of_leaders(cluster):
        if state.leader == node.peer_name:
            return False
        replicas.extend(replica for replica in state.replicas if replica.name == node.peer_name)
    return bool(replicas) and all(_is_unreachable(replica) for replica in replicas)


def _reports_of_leaders(cluster: Cluster) -> Iterator[StreamState]:
    """Yield the state of each replicated stream whose leader reported it. Only a leader knows who it can reach."""
    for stream in cluster.streams:
        if stream.by_leader and stream.state is not None and stream.state.replicas:
            yield stream.state


def _is_unreachable(replica: Replica) -> bool:
    """Tell whether a leader has no contact with a replica. ``active`` is the seconds since contact, 0 for never."""
    has_never_responded = not replica.current and not replica.active
    return replica.offline or replica.active > timing.LOST_QUORUM or has_never_responded


def lacking_files(cluster: Cluster, node: Node) -> list[str]:
    """Return the streams that a running node may lead, and whose directory it lacks. A restart can truncate them."""
    if not node.is_up or not isinstance(node.stream_directories, Seen):
        return []
    on_disk = stream_directories(node)
    partly_listed_accounts = unlisted_accounts(node.stream_directories)
    stream_names = []
    for stream in cluster.streams:
        if not stream.config.is_file or stream.account in partly_listed_accounts:
            continue  # it has no directory anyway, or the listing may have missed it
        if StreamKey(stream.account, stream.name) not in on_disk and _may_lead(node, stream):
            stream_names.append(stream.name)
    return stream_names


def _may_lead(node: Node, stream: Stream) -> bool:
    """Tell whether a node leads a stream. If the leader is unknown, any node with an assigned replica may be it."""
    if stream.by_leader and stream.state is not None:
        return stream.state.leader == node.peer_name
    return node.name in stream.assigned
