"""Whether a node may restart to give the doctor the system account, judged without that account."""

from __future__ import annotations

from collections.abc import Collection

from msgspec.structs import replace

from symphony_doctor.model import timing
from symphony_doctor.model.cluster import Cluster, Node
from symphony_doctor.model.command import Operation
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.jetstream import unlisted_accounts
from symphony_doctor.model.quorum import has_gateways, quorum_of
from symphony_doctor.model.raft import peer_id
from symphony_doctor.safety.gate import Consent, Gate, Ground
from symphony_doctor.safety.next_start import cannot_start
from symphony_doctor.safety.node_store import StreamKey, denied_data, meta_store, stream_directories


def is_blind(cluster: Cluster) -> bool:
    """Tell whether servers are up, and the access does not show their streams."""
    up = [node for node in cluster.nodes if node.is_up]
    return bool(up) and not any(isinstance(node.jetstream, Seen) for node in up)


def needs_pause(cluster: Cluster, lost: Collection[str]) -> bool:
    """Tell whether only peers that never return are missing. No wait helps then, and their removal needs the key."""
    is_short = any(each.is_down for each in cluster.nodes) or quorum_of(cluster).size > cluster.size
    is_sound = all(each.is_up and not is_cut_off(cluster, each) for each in cluster.nodes if each.name not in lost)
    # a replica in memory starts empty, and its group can then need every peer to elect a leader
    is_durable = all(each.config.is_file or each.config.num_replicas == 1 for each in cluster.streams)
    return is_short and is_sound and is_durable and not has_gateways(cluster)


def consent_to_restart(cluster: Cluster, node: Node, *, pauses: bool) -> Consent:
    """Return the costs that the plan of the key names. What only the system account can see is among them."""
    if cluster.size == 1:
        return Consent(planned=frozenset(Ground) - {Ground.QUORUM, Ground.VOLUME, Ground.NEXT_START})
    if pauses:
        return Consent(planned=frozenset({Ground.QUORUM, Ground.REPLICAS, Ground.SINGLE_COPY, Ground.UNKNOWN}))
    # a stream or a consumer with one replica is away for seconds, and cannot be scaled without credentials
    return Consent(unknown=node.is_up, planned=frozenset({Ground.SINGLE_COPY}))


def restart_obstacle(gate: Gate, node: Node, operation: Operation, *, pauses: bool = False) -> str:
    """Return why a node must not start or restart for the key alone; empty if it may."""
    name = node.name
    cluster = gate.cluster
    stores = (meta_store(each) for each in cluster.nodes if each.is_up and not node.is_up)
    groups = [each.value.peers for each in stores if isinstance(each, Seen) and each.value.peers]
    if groups and not any(peer_id(node.peer_name) in each for each in groups):
        return f"{name} is not a peer of the meta group"
    if cannot_start(node):
        return f"{name} cannot start with its present configuration"
    if denied_data(node):
        return f"{name} cannot use a part of its data, because another user owns it"
    if is_cut_off(cluster, node):
        return f"{name} is cut off, so it could not pass the key on"
    if streams := _only_files(cluster, node):
        return f"{name} must not {operation} now: no other node has the files of {streams[0]}"
    found = gate.without_consent((name,), operation, consent_to_restart(cluster, node, pauses=pauses))
    return f"{name} must not {operation} now. {replace(found[0], advice='').sentence}" if found else ""


def _only_files(cluster: Cluster, node: Node) -> list[str]:
    """Return the replicated streams whose files all other nodes have lost. These could elect a leader without them."""
    others = [other for other in cluster.nodes if other is not node]
    if not node.is_up or not all(isinstance(other.stream_directories, Seen) for other in others):
        return []
    unlisted = {account for other in others for account in unlisted_accounts(other.stream_directories)}
    replicated = (stream for stream in cluster.streams if stream.config.num_replicas > 1)
    return [
        stream.name for stream in replicated if stream.directories == {node.name} and stream.account not in unlisted
    ]


def is_cut_off(cluster: Cluster, node: Node) -> bool:
    """Tell whether a node is up, leads no stream, and responds to none of the leaders that report its replicas."""
    states = [each.state for each in cluster.streams if each.by_leader and each.state and each.state.replicas]
    replicas = [each for state in states for each in state.replicas if each.name == node.peer_name]
    if not node.is_up or not replicas or any(each.leader == node.peer_name for each in states):
        return False
    return all(
        each.offline or each.active > timing.LOST_QUORUM or not (each.current or each.active) for each in replicas
    )


def lacking_files(cluster: Cluster, node: Node) -> list[str]:
    """Return the streams that a running node may lead, and whose directory it lacks. A restart can truncate them."""
    if not node.is_up or not isinstance(node.stream_directories, Seen):
        return []
    there = stream_directories(node)
    unlisted = unlisted_accounts(node.stream_directories)
    return [
        each.name
        for each in cluster.streams
        if each.config.is_file and each.account not in unlisted and StreamKey(each.account, each.name) not in there
        if (each.state.leader == node.peer_name if each.by_leader and each.state else node.name in each.assigned)
    ]
