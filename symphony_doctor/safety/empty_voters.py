"""The running servers whose votes could cost a stream in memory its last messages when hung servers go on."""

from __future__ import annotations

from symphony_doctor.model.cluster import Cluster, Node
from symphony_doctor.model.command import Operation
from symphony_doctor.model.lookup import hangs, reported_streams
from symphony_doctor.model.raft import peer_id
from symphony_doctor.safety.node_store import StreamKey
from symphony_doctor.safety.only_copies import OnlyCopy, lost_with
from symphony_doctor.safety.prediction import Prediction


def contested_data(cluster: Cluster) -> list[OnlyCopy]:
    """Return the data in memory that the wrong one of several hung servers could win an election for.

    A server that has restarted has empty replicas in memory, which vote for any candidate. So a resumed replica that is
    behind can win against the one that has all acknowledged messages, and remove those.
    """
    hung = [node.name for node in cluster.nodes if hangs(node)]
    if len(hung) <= 1:
        return []
    return [loss for loss in lost_with(cluster, Operation.RESTART, hung) if isinstance(loss, OnlyCopy)]


def empty_voters(cluster: Cluster) -> list[str]:
    """Return the running servers that have a replica of a contested stream, and may have lost its messages."""
    assignments = Prediction(cluster).assignments or {}
    streams = {StreamKey(loss.account, loss.stream) for loss in contested_data(cluster) if loss.may_survive}
    peers: set[str] = set()
    for key in streams & assignments.keys():
        peers.update(assignments[key].peers)

    voters = []
    for node in cluster.nodes:
        reported = {StreamKey(state.account, state.config.name) for state in reported_streams(node)}
        has_replica = peer_id(node.peer_name) in peers or not streams.isdisjoint(reported)
        if node.is_up and has_replica and not _is_known_to_have_kept_its_memory(node):
            voters.append(node.name)
    return voters


def _is_known_to_have_kept_its_memory(node: Node) -> bool:
    """Tell whether a server reports messages of a replicated stream in memory. Without a leader, none could refill."""
    in_memory = (state for state in reported_streams(node) if not state.config.is_file)
    return any(state.messages for state in in_memory if state.config.num_replicas > 1)
