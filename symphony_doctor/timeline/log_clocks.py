"""Puts the histories of all nodes on the doctor's clock.

nats-server logs local time without a zone. The zone follows from a time that is known otherwise: the modification time
of the file, or the start that the server reports. The skew is the one that was measured. A log without such evidence is
aligned with the others by the elections of the meta leader, which all nodes log at the same moment.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator
from itertools import groupby
from operator import attrgetter, itemgetter
from statistics import median
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from symphony_doctor.model.cluster import Cluster, Node
from symphony_doctor.model.evidence import Missing, Seen
from symphony_doctor.model.log import Log
from symphony_doctor.model.log_history import OF_HOST, EntryKind, HistoryEntry
from symphony_doctor.model.offers import node_options
from symphony_doctor.model.timeline import Lane

_ZONE_STEP: Final = 900.0
_WIDEST_ZONE: Final = 26 * 3600.0
_TOLERANCE: Final = 3.0
_LEAST_SKEW: Final = 0.5
_ELECTIONS: Final = 40
"""The latest elections of a log that are compared."""


class NodeHistory(Struct, frozen=True):
    """The entries of all logs of a node, by time. With ``is_anchored``, its clock is known without the other logs."""

    node: Node
    lane: Lane
    entries: tuple[HistoryEntry, ...] = ()
    is_anchored: bool = False

    @property
    def name(self) -> str:
        """Return the name of the node."""
        return self.node.name

    def of(self, *kinds: EntryKind) -> list[HistoryEntry]:
        """Return the entries of some kinds."""
        return [each for each in self.entries if each.kind in kinds]

    def covers(self, at: float) -> bool:
        """Tell whether a log of the node covers a moment."""
        return self.lane.covered is not None and self.lane.covered[0] <= at <= self.lane.covered[1]


def histories_of(cluster: Cluster) -> list[NodeHistory]:
    """Return the history of each node."""
    every = [_history(node, cluster.observed_at) for node in cluster.nodes]
    logged = [each for each in every if each.entries]
    reference = next((each for each in logged if each.is_anchored), logged[0] if logged else None)
    return [each if each.is_anchored or reference in (None, each) else _aligned(each, reference) for each in every]


def clock_offset(node: Node) -> float | None:
    """Return the seconds by which the clock of a node is ahead; ``None`` if it was not measured."""
    measured = next((each.value for each in (node.server, node.ping) if isinstance(each, Seen)), None)
    if measured is None:
        return None
    return measured.clock_offset if abs(measured.clock_offset) > _LEAST_SKEW + measured.round_trip / 2 else 0.0


def _history(node: Node, now: float) -> NodeHistory:
    if isinstance(node.log, Missing):
        why = f"use {node_options('--ssh')}, or --log NAME=FILE" if node.directory is None else node.log.why
        return NodeHistory(node, Lane(node.name, None, why))
    logs = [log for log in node.log.value if log.history is not None and log.last_at is not None]
    if not logs:
        is_old = any(log.history is None for log in node.log.value)
        return NodeHistory(node, Lane(node.name, None, "the bundle is too old" if is_old else "its log has no times"))
    skew = clock_offset(node)
    shifts = {log: _zone_shift(log, node) - (skew or 0.0) for log in logs}
    entries = (entry for log in logs if log.history for entry in _shifted(log.history.entries, shifts[log]))
    # journald can reach further back than the file with the server's own lines
    main = max(
        logs, key=lambda log: sum(each.kind not in OF_HOST for each in log.history.entries) if log.history else 0
    )
    first = max(main.first_at or 0.0, (main.history and main.history.since) or 0.0) + shifts[main]
    last = max((log.last_at or 0.0) + shifts[log] for log in logs)
    # a server writes nothing while all is well, but nobody knows what followed the end of a copy
    is_current = main.is_original or (node.is_down and main.stopped) or _start_shift(main, node) is not None
    lane = Lane(node.name, (first, max(last, now) if is_current else last), shift=shifts[main])
    return NodeHistory(node, lane, tuple(sorted(entries, key=attrgetter("at"))), is_anchored=skew is not None)


def _zone_shift(log: Log, node: Node) -> float:
    shift = _start_shift(log, node)
    if shift is None and log.is_original and log.history and log.history.written_at and log.last_at:
        shift = _as_zone(log.history.written_at - log.last_at)
    return shift or 0.0


def _start_shift(log: Log, node: Node) -> float | None:
    """Return the zone by which the last start in a log is that of the running server."""
    if isinstance(node.server, Missing) or log.started_at is None:
        return None
    return _as_zone(node.server.value.started_at - log.started_at)


def _as_zone(seconds: float) -> float | None:
    zone = round(seconds / _ZONE_STEP) * _ZONE_STEP
    return zone if abs(seconds - zone) <= _TOLERANCE and abs(zone) <= _WIDEST_ZONE else None


def _shifted(entries: Iterable[HistoryEntry], shift: float) -> Iterator[HistoryEntry]:
    return (replace(each, at=each.at + shift, until=each.until + shift) if shift else each for each in entries)


def _aligned(history: NodeHistory, reference: NodeHistory | None) -> NodeHistory:
    if reference is None or history.lane.covered is None:
        return history
    theirs = _elections(reference)
    apart = [other - at for leader, at in _elections(history) for name, other in theirs if name == leader]
    # each difference counts for both seconds next to it
    votes = Counter(int(each // 1) + step for each in apart if abs(each) <= _WIDEST_ZONE for step in (0, 1))
    best = max(votes, key=lambda second: (votes[second], -abs(second)), default=0)
    # a single pair can be two elections of the same node
    if abs(best) <= 1 or (votes[best] - votes[0] <= 1 and not _as_zone(best)):
        return history
    shift = median(each for each in apart if best - 1 <= each < best + 1)
    first, last = history.lane.covered
    lane = replace(history.lane, covered=(first + shift, last + shift), shift=history.lane.shift + shift)
    return replace(history, lane=lane, entries=tuple(_shifted(history.entries, shift)))


def _elections(history: NodeHistory) -> list[tuple[str, float]]:
    """Return the changes of the leader. A server that returns logs the same leader again."""
    leaders = ((each.about or history.node.peer_name, each.at) for each in history.of(EntryKind.META_LEADER))
    return [next(alike) for _, alike in groupby(leaders, key=itemgetter(0))][-_ELECTIONS:]
