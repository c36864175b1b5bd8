"""Whether the gate's answer can soon be different, so that a command should ask again."""

from __future__ import annotations

import math
from collections.abc import Collection, Iterable, Sequence
from typing import Final

from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.command import Operation
from symphony_doctor.model.copies import Copies
from symphony_doctor.model.evidence import Missing, Reason, Seen
from symphony_doctor.safety.gate import Consent, Gate, Ground, Objection
from symphony_doctor.safety.stopping import Stopping

_CATCH_UP_SECONDS: Final = 60.0
"""Seconds for which a stop waits for replicas on the other nodes that are behind."""

_LEADER_CHANGES: Final = frozenset({Reason.STREAM_LEADER_CHANGED, Reason.META_LEADER_CHANGED})
_TRANSIENT_GROUNDS: Final = frozenset({Ground.REPLICAS, Ground.UNKNOWN})


def seconds_to_wait(
    gate: Gate,
    names: Sequence[str],
    operation: Operation,
    accepted_risks: Consent,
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
    has_one_sample = isinstance(cluster.earlier, Missing)
    if is_stop and has_one_sample and Copies(cluster).doubtful:
        # the replicas of a stream seem to differ, and a restart can give the lead to one that lacks messages
        return math.inf
    # a permission is not final if it accepts unknown risks: the next sample can turn them into known ones
    is_permitted_for_good = not accepted_risks.unknown and not gate.without_consent(names, operation, accepted_risks)
    if is_permitted_for_good:
        return 0.0
    if effects.needs_second_sample:
        return math.inf  # replicas were behind in the only sample, as they always are on a busy stream
    if is_stop and any(stream.behind for stream in effects.unavailable):
        return _CATCH_UP_SECONDS  # a stream would be unavailable, and has replicas that can still catch up
    # one request to a server that has responded before can fail
    has_missed_response = any(
        node.is_up and node.name in reporting and isinstance(node.jetstream, Missing) for node in cluster.nodes
    )
    if has_missed_response or _is_electing(cluster, gate.objections(names, operation), effects):
        return elections
    return 0.0


def _is_electing(cluster: Cluster, refusals: Iterable[Objection], effects: Stopping) -> bool:
    """Tell whether a leader election may be in progress, so that the gate's refusals of a stop may soon end.

    That holds if a leader changed while the servers were queried. It also holds if all nodes respond, a refusal
    concerns replicas or unknown effects, and a stream or a consumer lacks its leader or a current replica.
    """
    has_leader_changed = any(
        isinstance(node.jetstream, Missing) and node.jetstream.reason in _LEADER_CHANGES for node in cluster.nodes
    )
    if has_leader_changed:
        return True
    has_transient_refusal = any(refusal.ground in _TRANSIENT_GROUNDS for refusal in refusals)
    all_nodes_report = all(node.is_up and isinstance(node.jetstream, Seen) for node in cluster.nodes)
    if not all_nodes_report or not has_transient_refusal:
        return False
    if effects.consumers:
        return True  # these consumers lack a replica, although all nodes are up
    for stream in cluster.streams:
        if not stream.by_leader or stream.state is None:
            return True  # no leader reports the stream
        if not all(replica.current for replica in stream.state.replicas):
            return True
    return False
