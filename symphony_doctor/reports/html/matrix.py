"""The matrix of the page: what each node has of each stream."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from functools import cache
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from symphony_doctor.formats.printable import one_line
from symphony_doctor.model.overview import Copy, CopyState, Overview, Placement
from symphony_doctor.reports._words import elsewhere_words, shorten, unplaced_words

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
_WORDS: Final = {
    CopyState.LEADER: "leader, which accepts writes",
    CopyState.REPLICA: "replica, in sync",
    CopyState.LAGGING: "replica, behind the leader by this number of operations",
    CopyState.OFFLINE: "replica, but its server is down or unreachable",
    CopyState.ABSENT: "assigned but missing",
    CopyState.HELD: "replica, unknown whether it is in sync",
    CopyState.NONE: "not assigned to this node",
    CopyState.UNKNOWN: "unknown",
}

_MAX_APART: Final = 5_000
"""Streams that have a row each: of more, the healthy ones of an account that are on the same nodes share one."""

_MAX_DRAWN: Final = 200
"""Rows that are all drawn at once: those of more would be felt."""


class Cell(Struct, frozen=True):
    """What one node has of one stream: a mark and a word, and where there is more to say, that."""

    state: CopyState
    mark: str
    word: str


class Row(Struct, frozen=True):
    """A stream, or several of an account that lie alike: their copies in the order of the nodes.

    ``name`` has the names of all ``count`` of them; ``account`` is the account's name, ``account_key`` its key.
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
        return len(self.rows) > _MAX_DRAWN


_PLAIN: Final = {state: Cell(state, _MARKS[state], str(state)) for state in CopyState}


def matrix_of(overview: Overview) -> Matrix:
    """Return a row for each stream, those that lack something first."""
    states = {copy.state for copies in {each.copies for each in overview.streams} for copy in copies}
    streams = len(overview.streams)
    faulty = sum(placement.is_faulty for placement in overview.streams)
    rows = map(_row, overview.streams) if streams <= _MAX_APART else _shared(overview.streams, faulty)
    return Matrix(
        nodes=tuple(one_line(node.name) for node in overview.nodes),
        rows=tuple(rows),
        streams=streams,
        faulty=faulty,
        legend=tuple((_PLAIN[state], _WORDS[state]) for state in CopyState if state in states),
    )


def _shared(streams: Iterable[Placement], faulty: int) -> Iterator[Row]:
    is_each_named = 0 < faulty <= _MAX_APART
    alike: dict[object, list[Placement]] = {}
    # thousands of streams have the same few placements
    places = cache(_places)
    cells = cache(_shared_cells)
    for each in streams:
        own = each.stream if is_each_named and each.is_faulty else None
        copies = places(each.copies)
        trouble = (each.has_leader, each.elsewhere, each.unplaced)
        place = (own, each.account, each.account_name, each.storage, each.num_replicas, copies, trouble)
        alike.setdefault(place, []).append(each)
    for of in alike.values():
        names = ", ".join([one_line(each.stream) for each in of])
        yield replace(_row(of[0]), name=names, cells=cells(*(each.copies for each in of)), count=len(of))


def _places(copies: tuple[Copy, ...]) -> tuple[tuple[CopyState, int], ...]:
    return tuple(map(_place, copies))


def _shared_cells(*streams: tuple[Copy, ...]) -> tuple[Cell, ...]:
    return tuple(map(_shared_cell, zip(*streams, strict=True)))


def _place(copy: Copy) -> tuple[CopyState, int]:
    """Return what copies in one row have in common: each of the streams may have another leader."""
    state = CopyState.REPLICA if copy.state is CopyState.LEADER else copy.state
    return state, copy.lag if state is CopyState.LAGGING else 0


def _shared_cell(copies: Sequence[Copy]) -> Cell:
    leaders = sum(copy.state is CopyState.LEADER for copy in copies)
    if 0 < leaders < len(copies):
        return Cell(CopyState.LEADER, _MARKS[CopyState.LEADER], f"leader of {leaders}")
    return _cell(copies[0])


def _row(placement: Placement) -> Row:
    troubles = ["no leader"] if placement.has_leader is False else []
    if placement.elsewhere:
        troubles.append(elsewhere_words(placement.elsewhere))
    if placement.unplaced:
        troubles.append(unplaced_words(placement.num_replicas, placement.unplaced))
    account = one_line(placement.account)
    return Row(
        name=one_line(placement.stream),
        account=one_line(placement.account_name) or shorten(account),
        account_key=account,
        kind=f"R{placement.num_replicas} {one_line(placement.storage)}",
        trouble="; ".join(troubles),
        cells=tuple(map(_cell, placement.copies)),
        is_faulty=placement.is_faulty,
    )


def _cell(copy: Copy) -> Cell:
    if copy.state is CopyState.LAGGING:
        return Cell(copy.state, _MARKS[copy.state], f"{copy.lag:,} behind")
    return _PLAIN[copy.state]
