"""The running servers whose votes could cost a stream in memory its last messages when hung servers go on."""

from __future__ import annotations

from symphony_doctor.model.cluster import Cluster, Node
from symphony_doctor.model.command import Operation
from symphony_doctor.model.lookup import hangs, reported_streams
from symphony_doctor.safety.only_copies import OnlyCopy, lost_with


def empty_voters(cluster: Cluster) -> list[str]:
    """Return the running servers that must not vote until the hung ones have elected their leaders.

    A server that has restarted has empty replicas in memory, which vote for any candidate. So a resumed replica that is
    behind can win against the one that has all acknowledged messages, and remove those.

    The list is empty unless the hung servers can elect a leader alone. The others then have no quorum to lose.
    """
    hung = [node.name for node in cluster.nodes if hangs(node)]
    if len(hung) < cluster.majority:
        return []
    losses = lost_with(cluster, Operation.RESTART, hung)
    shares_stream_with_running_server = any(isinstance(loss, OnlyCopy) and loss.may_survive for loss in losses)
    if not shares_stream_with_running_server:
        return []
    return [node.name for node in cluster.nodes if node.is_up and not _is_known_to_have_kept_its_memory(node)]


def _is_known_to_have_kept_its_memory(node: Node) -> bool:
    """Tell whether a server reports messages of a replicated stream in memory. Without a leader, none could refill."""
    in_memory = (state for state in reported_streams(node) if not state.config.is_file)
    return any(state.messages for state in in_memory if state.config.num_replicas > 1)
