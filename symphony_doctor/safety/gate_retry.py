"""Whether the gate's answer can soon be different, so that a command should ask again."""

from __future__ import annotations

import math
from collections.abc import Collection, Iterable, Sequence
from typing import Final

from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.command import Operation
from symphony_doctor.model.copies import ClusterReplicas
from symphony_doctor.model.evidence import Missing, Reason, Seen
from symphony_doctor.safety.gate import AcceptedRisks, Gate, GateRefusal, RefusalKind
from symphony_doctor.safety.stopping import StopEffects

_CATCH_UP_SECONDS: Final = 60.0
"""Seconds for which a stop waits for replicas on the other nodes that are behind."""

_LEADER_CHANGES: Final = frozenset({Reason.STREAM_LEADER_CHANGED, Reason.META_LEADER_CHANGED})
_TRANSIENT_GROUNDS: Final = frozenset({RefusalKind.REPLICAS, RefusalKind.UNKNOWN})


def seconds_to_wait(
    gate: Gate,
    names: Sequence[str],
    operation: Operation,
    accepted_risks: AcceptedRisks,
    reporting: Collection[str],
    elections: float,
) -> float:
    """Return for how many seconds it is worth asking the gate again whether the named nodes may stop or start.

    0 means that its answer is final. Infinity means that a second sample is needed, however long it takes.

    ``accepted_risks`` are those of the operator. ``reporting`` are the nodes that have listed their streams
    before. ``elections`` is the number of seconds to return if an election or a failed request may explain the
    answer.
    """
    cluster = gate.cluster
    effects = gate.stopping(names)
    is_stop = operation is not Operation.START
    # If replicas really differ, a restart can give the lead to one that lacks messages. So even a stop that the gate
    # permits waits for the second sample that confirms or refutes the difference.
    if is_stop and _has_unconfirmed_differences(cluster):
        return math.inf
    if _is_finally_permitted(gate, names, operation, accepted_risks):
        return 0.0
    if effects.needs_second_sample:
        return math.inf  # replicas were behind in the only sample, as they always are on a busy stream
    if is_stop and any(stream.behind for stream in effects.unavailable):
        return _CATCH_UP_SECONDS  # a stream would be unavailable, and has replicas that can still catch up
    if _has_missed_response(cluster, reporting) or _is_electing(cluster, gate.gate_refusals(names, operation), effects):
        return elections
    return 0.0


def _has_unconfirmed_differences(cluster: Cluster) -> bool:
    """Tell whether the replicas of a stream seem to differ, and there is no second sample yet to confirm that.

    If they do differ, a restart can give the lead to a replica that lacks messages.
    """
    return isinstance(cluster.earlier, Missing) and bool(ClusterReplicas(cluster).doubtful)


def _is_finally_permitted(
    gate: Gate, names: Sequence[str], operation: Operation, accepted_risks: AcceptedRisks
) -> bool:
    """Tell whether the gate permits an operation, and the operator has not accepted unknown risks.

    A permission that includes unknown risks is not final, because the next sample can turn them into known ones.
    """
    return not accepted_risks.unknown and not gate.unaccepted_refusals(names, operation, accepted_risks)


def _has_missed_response(cluster: Cluster, reporting: Collection[str]) -> bool:
    """Tell whether a running node that has listed its streams before (``reporting``) failed to do so this time."""
    return any(node.is_up and node.name in reporting and isinstance(node.jetstream, Missing) for node in cluster.nodes)


def _is_electing(cluster: Cluster, refusals: Iterable[GateRefusal], effects: StopEffects) -> bool:
    """Tell whether a leader election may be in progress, so that the gate's refusals of a stop may soon end.

    That holds if a leader changed while the servers were queried. It also holds if all nodes respond, a refusal
    concerns replicas or unknown effects, and a stream or a consumer lacks its leader or a current replica.
    """
    if _has_leader_changed(cluster):
        return True
    has_transient_refusal = any(refusal.ground in _TRANSIENT_GROUNDS for refusal in refusals)
    all_nodes_report = all(node.is_up and isinstance(node.jetstream, Seen) for node in cluster.nodes)
    if not all_nodes_report or not has_transient_refusal:
        return False
    if effects.consumers:
        return True  # these consumers lack a replica, although all nodes are up
    return _has_unsettled_stream(cluster)


def _has_leader_changed(cluster: Cluster) -> bool:
    """Tell whether the report of a node is missing because a leader changed while the servers were queried."""
    return any(
        isinstance(node.jetstream, Missing) and node.jetstream.reason in _LEADER_CHANGES for node in cluster.nodes
    )


def _has_unsettled_stream(cluster: Cluster) -> bool:
    """Tell whether some stream is not reported by a leader, or has a replica that is not current."""
    for stream in cluster.streams:
        if not stream.by_leader or stream.state is None:
            return True
        if not all(replica.current for replica in stream.state.replicas):
            return True
    return False
