"""Puts the histories of all nodes on the doctor's clock.

nats-server logs local time without a zone. The zone follows from a time that is known otherwise: the modification time
of the file, or the start that the server reports. The skew is the one that was measured. A log without such evidence is
aligned with the others by the elections of the meta leader, which all nodes log at the same moment.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator
from itertools import groupby, product
from math import floor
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

_ZONE_STEP_SECONDS: Final = 900.0
_MAX_ZONE_SECONDS: Final = 26 * 3600.0
_TOLERANCE_SECONDS: Final = 3.0
_MIN_SKEW_SECONDS: Final = 0.5
_MAX_ELECTIONS: Final = 40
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
        return [entry for entry in self.entries if entry.kind in kinds]

    def covers(self, moment: float) -> bool:
        """Tell whether a log of the node covers a moment."""
        return self.lane.covered is not None and self.lane.covered[0] <= moment <= self.lane.covered[1]


def histories_of(cluster: Cluster) -> list[NodeHistory]:
    """Return the history of each node on one clock. A history whose clock was not measured is aligned with another."""
    histories = [_history_of_node(node, cluster.observed_at) for node in cluster.nodes]
    with_entries = [history for history in histories if history.entries]
    if not with_entries:
        return histories
    reference = next((history for history in with_entries if history.is_anchored), with_entries[0])
    return [
        history if history.is_anchored or history == reference else _aligned_with(history, reference)
        for history in histories
    ]


def clock_offset(node: Node) -> float | None:
    """Return the seconds by which a node's clock is ahead: 0 if within the error of measuring, ``None`` if unknown."""
    measured = next((answer.value for answer in (node.server, node.ping) if isinstance(answer, Seen)), None)
    if measured is None:
        return None
    is_significant = abs(measured.clock_offset) > _MIN_SKEW_SECONDS + measured.round_trip / 2
    return measured.clock_offset if is_significant else 0.0


def _history_of_node(node: Node, now: float) -> NodeHistory:
    """Merge the entries of all logs of a node, corrected for their time zone and for the skew of its clock.

    The lane of the result has the period that the logs cover, or the reason why there is no usable log. The result is
    anchored if the skew is known: its times then need no comparison with the logs of other nodes.
    """
    all_logs = node.log.value if isinstance(node.log, Seen) else ()
    logs = [log for log in all_logs if log.history is not None and log.last_at is not None]
    if not logs:
        return NodeHistory(node, Lane(node.name, None, _why_no_usable_log(node)))  # it covers no period
    skew = clock_offset(node)
    shift_by_log = {log: _zone_shift(log, node) - (skew or 0.0) for log in logs}
    entries: list[HistoryEntry] = []
    for log in logs:
        if log.history:
            entries += _shifted(log.history.entries, shift_by_log[log])
    entries.sort(key=attrgetter("at"))
    return NodeHistory(node, _lane_of(node, logs, shift_by_log, now), tuple(entries), is_anchored=skew is not None)


def _why_no_usable_log(node: Node) -> str:
    """Tell the user why a node has no log for the timeline, or which option would supply one."""
    if isinstance(node.log, Missing):
        return f"use {node_options('--ssh')}, or --log NAME=FILE" if node.directory is None else node.log.why
    is_from_old_bundle = any(log.history is None for log in node.log.value)
    return "the bundle is too old" if is_from_old_bundle else "its log has no times"


def _lane_of(node: Node, logs: list[Log], shift_by_log: dict[Log, float], now: float) -> Lane:
    """Return the period that a node's logs cover. It lasts until ``now`` if they are known to be up to date."""
    # journald can reach further back than the file with the server's own lines, so that file decides the begin
    main_log = max(logs, key=_count_server_entries)
    history_since = main_log.history.since if main_log.history else None
    begin = max(main_log.first_at or 0.0, history_since or 0.0) + shift_by_log[main_log]
    last_line_at = max((log.last_at or 0.0) + shift_by_log[log] for log in logs)
    # a server writes nothing while all is well, but nobody knows what followed the end of a copy
    shows_final_stop = node.is_down and main_log.stopped
    shows_present_start = _start_shift(main_log, node) is not None
    is_up_to_date = main_log.is_original or shows_final_stop or shows_present_start
    end = max(last_line_at, now) if is_up_to_date else last_line_at
    return Lane(node.name, (begin, end), shift=shift_by_log[main_log])


def _count_server_entries(log: Log) -> int:
    return sum(entry.kind not in OF_HOST for entry in log.history.entries) if log.history else 0


def _zone_shift(log: Log, node: Node) -> float:
    """Return the seconds that turn a log's local time into UTC, by its last start or its file's time; 0 if unknown."""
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
    """Round a time difference to the offset of a time zone, or return ``None`` if it is not close to one."""
    zone = round(seconds / _ZONE_STEP_SECONDS) * _ZONE_STEP_SECONDS
    return zone if abs(seconds - zone) <= _TOLERANCE_SECONDS and abs(zone) <= _MAX_ZONE_SECONDS else None


def _shifted(entries: Iterable[HistoryEntry], shift: float) -> Iterator[HistoryEntry]:
    return (replace(entry, at=entry.at + shift, until=entry.until + shift) if shift else entry for entry in entries)


def _aligned_with(history: NodeHistory, reference: NodeHistory) -> NodeHistory:
    """Shift a history to the clock of ``reference``, if the elections in both logs show that the clocks differ."""
    if history.lane.covered is None:
        return history
    shift = _shift_by_elections(history, reference)
    if shift is None:
        return history
    begin, end = history.lane.covered
    lane = replace(history.lane, covered=(begin + shift, end + shift), shift=history.lane.shift + shift)
    return replace(history, lane=lane, entries=tuple(_shifted(history.entries, shift)))


def _shift_by_elections(history: NodeHistory, reference: NodeHistory) -> float | None:
    """Return the seconds by which the clock of ``reference`` is ahead, or ``None`` without clear evidence of that.

    All nodes log an election of the meta leader at the same moment. So of the time differences between all pairs of
    elections with the same winner, the most frequent one is the difference of the clocks.
    """
    pairs = product(_leader_changes(history), _leader_changes(reference))
    differences = [other_time - time for (leader, time), (other_leader, other_time) in pairs if leader == other_leader]
    pairs_per_second = _count_by_whole_second(differences)
    # a tie goes to the smaller shift
    commonest = max(pairs_per_second, key=lambda second: (pairs_per_second[second], -abs(second)), default=0)
    if abs(commonest) <= 1:
        return None  # the clocks agree
    # a single pair can be two different elections of the same node, unless it is exactly a time zone apart
    lead_over_no_shift = pairs_per_second[commonest] - pairs_per_second[0]
    if lead_over_no_shift <= 1 and not _as_zone(commonest):
        return None
    # the exact shift comes from the differences that have counted for that second
    return median(difference for difference in differences if commonest - 1 <= difference < commonest + 1)


def _count_by_whole_second(differences: list[float]) -> Counter[int]:
    """Count the time differences near each whole second, and ignore those that are larger than any time zone.

    A difference of 7.4 s counts for both 7 and 8, so that 6.9 s and 7.1 s are counted together.
    """
    counts: Counter[int] = Counter()
    for difference in differences:
        if abs(difference) <= _MAX_ZONE_SECONDS:
            counts.update((floor(difference), floor(difference) + 1))
    return counts


def _leader_changes(history: NodeHistory) -> list[tuple[str, float]]:
    """Return the new meta leader and the time of the latest changes. A server that returns logs the same one again."""
    leaders = ((entry.about or history.node.peer_name, entry.at) for entry in history.of(EntryKind.META_LEADER))
    changes = [next(repetitions) for _, repetitions in groupby(leaders, key=itemgetter(0))]
    return changes[-_MAX_ELECTIONS:]
