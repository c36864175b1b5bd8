"""The matrix of the page: what each node has of each stream."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from functools import cache
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from symphony_doctor.formats.printable import one_line
from symphony_doctor.model.overview import CopyState, Overview, PlacedReplica, Placement
from symphony_doctor.output.reports._words import elsewhere_text, shorten, unplaced_text

_MARKS: Final = {
    CopyState.LEADER: "★",
    CopyState.REPLICA: "●",
    CopyState.LAGGING: "◐",
    CopyState.OFFLINE: "○",
    CopyState.ABSENT: "✖",
    CopyState.HELD: "●",
    CopyState.NONE: "-",
    CopyState.UNKNOWN: "?",
}
_LEGEND_TEXTS: Final = {
    CopyState.LEADER: "leader, which accepts writes",
    CopyState.REPLICA: "replica, in sync",
    CopyState.LAGGING: "replica, behind the leader by this number of operations",
    CopyState.OFFLINE: "replica, but its server is down or unreachable",
    CopyState.ABSENT: "assigned but missing",
    CopyState.HELD: "replica, unknown whether it is in sync",
    CopyState.NONE: "not assigned to this node",
    CopyState.UNKNOWN: "unknown",
}

_MAX_SEPARATE_ROWS: Final = 5_000
"""Up to this many streams have a row each. Beyond that, the healthy ones of an account on the same nodes share one."""

_MAX_EAGER_ROWS: Final = 200
"""Up to this many rows are drawn at once. More would delay the page noticeably."""


class Cell(Struct, frozen=True):
    """The replica of one stream on one node: its state, with the symbol and the text that show it."""

    state: CopyState
    mark: str
    word: str


class Row(Struct, frozen=True):
    """One stream, or several streams of an account on the same nodes. ``cells`` are in the order of the nodes.

    ``name`` has the names of all ``count`` streams. ``account`` is the account's name, and ``account_key`` its key.
    """

    name: str
    account: str
    account_key: str
    kind: str
    trouble: str
    cells: tuple[Cell, ...]
    is_faulty: bool
    count: int = 1


class Matrix(Struct, frozen=True):
    """Streams and nodes; ``legend`` explains the states that occur."""

    nodes: tuple[str, ...]
    rows: tuple[Row, ...]
    streams: int
    faulty: int
    legend: tuple[tuple[Cell, str], ...]

    @property
    def is_long(self) -> bool:
        """Tell whether rows that are out of sight are to be drawn only when they come into it."""
        return len(self.rows) > _MAX_EAGER_ROWS


_PLAIN: Final = {state: Cell(state, _MARKS[state], str(state)) for state in CopyState}


def matrix_of(overview: Overview) -> Matrix:
    """Return the matrix of streams and nodes. In a very large cluster, similar streams share a row."""
    used_states: set[CopyState] = set()
    for copies in {placement.copies for placement in overview.streams}:
        used_states.update(copy.state for copy in copies)
    stream_count = len(overview.streams)
    faulty_count = sum(placement.is_faulty for placement in overview.streams)
    has_row_for_each = stream_count <= _MAX_SEPARATE_ROWS
    rows = map(_row, overview.streams) if has_row_for_each else _shared_rows(overview.streams, faulty_count)
    return Matrix(
        nodes=tuple(one_line(node.name) for node in overview.nodes),
        rows=tuple(rows),
        streams=stream_count,
        faulty=faulty_count,
        legend=tuple((_PLAIN[state], _LEGEND_TEXTS[state]) for state in CopyState if state in used_states),
    )


def _shared_rows(streams: Iterable[Placement], faulty_count: int) -> Iterator[Row]:
    """Yield one row for each group of streams with the same account, configuration, nodes and faults.

    A faulty stream keeps a row of its own, unless there are too many faulty streams for that.
    """
    separates_faulty = 0 < faulty_count <= _MAX_SEPARATE_ROWS
    # thousands of streams have the same few placements
    cached_layout = cache(_layout)
    cached_cells = cache(_shared_cells)
    groups: dict[object, list[Placement]] = {}
    for stream in streams:
        separate_name = stream.stream if separates_faulty and stream.is_faulty else None
        settings = (stream.account, stream.account_name, stream.storage, stream.num_replicas)
        # no leader, replicas on peers that are not nodes, and replicas that no server stores
        faults = (stream.has_leader, stream.elsewhere, stream.unplaced)
        key = (separate_name, settings, cached_layout(stream.copies), faults)
        groups.setdefault(key, []).append(stream)
    for group in groups.values():
        names = ", ".join([one_line(stream.stream) for stream in group])
        cells = cached_cells(*(stream.copies for stream in group))
        yield replace(_row(group[0]), name=names, cells=cells, count=len(group))


def _layout(copies: tuple[PlacedReplica, ...]) -> tuple[tuple[CopyState, int], ...]:
    return tuple(map(_role, copies))


def _shared_cells(*streams: tuple[PlacedReplica, ...]) -> tuple[Cell, ...]:
    return tuple(map(_shared_cell, zip(*streams, strict=True)))


def _role(copy: PlacedReplica) -> tuple[CopyState, int]:
    """Return the state and the lag of a replica. A leader counts as a replica: streams in one row can differ in it."""
    state = CopyState.REPLICA if copy.state is CopyState.LEADER else copy.state
    return state, copy.lag if state is CopyState.LAGGING else 0


def _shared_cell(copies: Sequence[PlacedReplica]) -> Cell:
    leaders = sum(copy.state is CopyState.LEADER for copy in copies)
    if 0 < leaders < len(copies):
        return Cell(CopyState.LEADER, _MARKS[CopyState.LEADER], f"leader of {leaders}")
    return _cell(copies[0])


def _row(placement: Placement) -> Row:
    """Return the row of one stream: its names, its faults in words, and a cell for each node."""
    faults = ["no leader"] if placement.has_leader is False else []
    if placement.elsewhere:
        faults.append(elsewhere_text(placement.elsewhere))
    if placement.unplaced:
        faults.append(unplaced_text(placement.num_replicas, placement.unplaced))
    account = one_line(placement.account)
    return Row(
        name=one_line(placement.stream),
        account=one_line(placement.account_name) or shorten(account),
        account_key=account,
        kind=f"R{placement.num_replicas} {one_line(placement.storage)}",
        trouble="; ".join(faults),
        cells=tuple(map(_cell, placement.copies)),
        is_faulty=placement.is_faulty,
    )


def _cell(copy: PlacedReplica) -> Cell:
    if copy.state is CopyState.LAGGING:
        return Cell(copy.state, _MARKS[copy.state], f"{copy.lag:,} behind")
    return _PLAIN[copy.state]
