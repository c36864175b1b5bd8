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
    consent: Consent,
    reporting: Collection[str],
    elections: float,
) -> float:
    """Return for how many seconds it is worth asking the gate again whether the named nodes may stop or start.

    The first rule that applies decides. Infinity means that a second sample is needed, however long it takes.

    - Infinity before a stop, if the copies of a stream seem to differ in the only sample.
    - 0 if ``consent`` covers all objections without accepting unknown risks.
    - Infinity if replicas were behind in the only sample.
    - The time to catch up before a stop, if a stream would be unavailable and has replicas that are behind.
    - ``elections``, the seconds for an election, if one may be in progress. The same if one of ``reporting``, the nodes
      that have listed their streams before, did not respond.
    - Otherwise 0: the answer is final.
    """
    cluster = gate.cluster
    effects = gate.stopping(names)
    is_stop = operation is not Operation.START
    has_one_sample = isinstance(cluster.earlier, Missing)
    # a restart can give the lead to a copy that lacks messages
    if is_stop and has_one_sample and Copies(cluster).doubtful:
        return math.inf
    # with consent to unknown risks, a permission is not final: the next sample can turn them into known ones
    if not consent.unknown and not gate.without_consent(names, operation, consent):
        return 0.0
    if effects.needs_second_sample:
        return math.inf
    if is_stop and any(stream.behind for stream in effects.unavailable):
        return _CATCH_UP_SECONDS
    # one request to a server that has responded before can fail
    has_missed_response = any(
        node.is_up and node.name in reporting and isinstance(node.jetstream, Missing) for node in cluster.nodes
    )
    if has_missed_response or _is_electing(cluster, gate.objections(names, operation), effects):
        return elections
    return 0.0


def _is_electing(cluster: Cluster, objections: Iterable[Objection], effects: Stopping) -> bool:
    """Tell whether a leader election may be in progress, so that the objections to a stop may soon end.

    That holds if a leader changed while the servers were queried. It also holds if all nodes respond, an objection
    concerns replicas or unknown effects, and a stream or a consumer lacks its leader or a current replica.
    """
    if any(isinstance(node.jetstream, Missing) and node.jetstream.reason in _LEADER_CHANGES for node in cluster.nodes):
        return True
    grounds = {objection.ground for objection in objections}
    all_nodes_report = all(node.is_up and isinstance(node.jetstream, Seen) for node in cluster.nodes)
    if not all_nodes_report or grounds.isdisjoint(_TRANSIENT_GROUNDS):
        return False
    if effects.consumers:
        return True  # these consumers lack a replica, although all nodes are up
    for stream in cluster.streams:
        if not stream.by_leader or stream.state is None:
            return True
        if not all(replica.current for replica in stream.state.replicas):
            return True
    return False
