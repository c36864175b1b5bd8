"""Compares what clients can do in two snapshots of a cluster: before a change, and after it."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from symphony_doctor.model.cluster import Cluster, Node
from symphony_doctor.model.command import Operation
from symphony_doctor.model.jetstream import Stream
from symphony_doctor.model.retention import led_state
from symphony_doctor.model.words import first_few
from symphony_doctor.safety.gate import Gate, RefusalKind

_GROUNDS_AGAINST_RETURN: Final = frozenset(
    {RefusalKind.CONFIGURATION, RefusalKind.NEXT_START, RefusalKind.EDIT, RefusalKind.CERTIFICATE, RefusalKind.VOLUME}
)


def failed_nodes(before: Cluster, now: Cluster) -> dict[str, str]:
    """Return a description of each node that served clients ``before`` and is now down or cut off, by directory."""
    gate_before = Gate(before)
    gate_now = Gate(now)
    earlier_nodes = {node.directory: node for node in before.nodes if node.is_up}
    failures = {}
    for node in now.nodes:
        earlier = earlier_nodes.get(node.directory)
        if node.directory is None or earlier is None:
            continue  # the node cannot be matched with one that was up before

        if node.is_down:
            failures[node.directory] = f"{node.name} is down"
        elif _is_cut_off(gate_now, node) and _serves_with_quorum(gate_before, earlier):
            failures[node.directory] = f"{node.name} is cut off from the other nodes"
    return failures


def serving_nodes(cluster: Cluster) -> set[str]:
    """Return the nodes that are working parts of a cluster with a quorum, or the one server that is up alone."""
    gate = Gate(cluster)
    nodes_up = (node for node in cluster.nodes if node.is_up)
    return {node.name for node in nodes_up if cluster.size == 1 or _serves_with_quorum(gate, node)}


def _is_cut_off(gate: Gate, node: Node) -> bool:
    """Tell whether a node is up but not part of the working cluster. False without a quorum, when all nodes look so."""
    return node.is_up and gate.has_quorum and not gate.serves((node.name,))


def _serves_with_quorum(gate: Gate, node: Node) -> bool:
    """Tell whether the cluster has a quorum, and a node is a working part of it."""
    return gate.has_quorum and gate.serves((node.name,))


def lost_writes(before: Cluster, now: Cluster) -> Iterator[str]:
    """Yield why clients cannot write where they could ``before``: a lost quorum, or streams without a leader.

    Missing evidence does not count, and neither does a stream that no longer exists.
    """
    if not Gate(before).has_quorum:
        return
    if not Gate(now).has_quorum and any(node.is_down for node in now.nodes):
        yield "the cluster has no quorum"
        return
    leaderless = [stream.name for stream in now.streams if _has_lost_leader(stream, before)]
    if leaderless:
        yield f"these streams have no leader: {first_few(leaderless, 3)}"


def _has_lost_leader(stream: Stream, before: Cluster) -> bool:
    """Tell whether the replicas of a stream report no leader, although a leader with followers had it ``before``."""
    if stream.state is None or stream.by_leader or stream.leaders:
        return False
    earlier_state = led_state(before.stream(stream.account, stream.name))
    return earlier_state is not None and any(replica.current for replica in earlier_state.replicas)


def could_restart(cluster: Cluster, node: Node) -> bool:
    """Tell whether a running node would come back soundly with the files that it has in this snapshot."""
    refusals = Gate(cluster, is_preview=True).gate_refusals((node.name,), Operation.RESTART)
    return node.is_up and _GROUNDS_AGAINST_RETURN.isdisjoint(refusal.ground for refusal in refusals)
