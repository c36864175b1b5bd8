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

_CATCH_UP: Final = 60.0
"""Seconds for which a stop waits for replicas on the other nodes that are behind."""

_ELECTIONS: Final = frozenset({Reason.STREAM_LEADER_CHANGED, Reason.META_LEADER_CHANGED})
_PASSING: Final = frozenset({Ground.REPLICAS, Ground.UNKNOWN})


def seconds_to_wait(
    gate: Gate,
    names: Sequence[str],
    operation: Operation,
    consent: Consent,
    reporting: Collection[str],
    elections: float,
) -> float:
    """Return how long further samples can change the answer: 0 if it is final, infinity if it needs a second sample.

    ``reporting`` are the nodes that have listed their streams before, and ``elections`` the seconds for an election.
    """
    cluster = gate.cluster
    stop = gate.stopping(names)
    is_stop = operation is not Operation.START
    # a restart can give the lead to a copy that lacks messages
    if is_stop and isinstance(cluster.earlier, Missing) and Copies(cluster).doubtful:
        return math.inf
    # consent to the unknown does not cover what a moment later is known
    if not (consent.unknown or gate.without_consent(names, operation, consent)):
        return 0.0
    if stop.needs_second_sample:
        return math.inf
    if is_stop and any(each.behind for each in stop.unavailable):
        return _CATCH_UP
    # one request to a server that has responded before can fail
    is_missed = any(
        each.is_up and each.name in reporting and isinstance(each.jetstream, Missing) for each in cluster.nodes
    )
    return elections if is_missed or _is_electing(cluster, gate.objections(names, operation), stop) else 0.0


def _is_electing(cluster: Cluster, found: Iterable[Objection], stop: Stopping) -> bool:
    """Return whether a leader changed while the servers were asked, or the objections can end with an election."""
    if any(isinstance(each.jetstream, Missing) and each.jetstream.reason in _ELECTIONS for each in cluster.nodes):
        return True
    grounds = {each.ground for each in found}
    is_whole = all(each.is_up and isinstance(each.jetstream, Seen) for each in cluster.nodes)
    if not is_whole or grounds.isdisjoint(_PASSING):
        return False
    states = (each.state if each.by_leader else None for each in cluster.streams)
    return bool(stop.consumers) or any(
        state is None or not all(each.current for each in state.replicas) for state in states
    )
