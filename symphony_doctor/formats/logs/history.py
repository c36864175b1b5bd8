"""Extraction of timeline entries from a log, in bounded memory."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator
from itertools import chain
from operator import attrgetter
from typing import Final

from msgspec import Struct

from symphony_doctor.formats.logs.messages import (
    MESSAGES,
    HistoryFact,
    LineKind,
    MessageRule,
    fewest_fragments,
    is_of_route,
    is_quiet,
)
from symphony_doctor.formats.patterns import lazy_pattern
from symphony_doctor.model.log_history import EntryKind, History, HistoryEntry

MAX_ENTRIES: Final = 500
"""Entries of each kind that a diagnosis and a bundle keep."""

_SAME_RUN_SECONDS: Final = {
    EntryKind.STALLED: 35.0,  # raft.go repeats it after 20 s and the next election timeout
    EntryKind.NO_META_LEADER: 35.0,
    EntryKind.ROUTE_OPENED: 1.5,
    EntryKind.ROUTE_CLOSED: 1.5,
    EntryKind.DISK_FULL: 300.0,
}
"""Seconds within which an equal line extends the previous entry."""

_RECOVERED: Final = frozenset({EntryKind.STARTED, EntryKind.META_LEADER, EntryKind.STREAM_LEADER})
_MAX_ELECTIONS_PER_SECOND: Final = 10
"""Elections within a second that are kept: thousands of streams elect at once."""


_OF_CLIENT: Final = lazy_pattern(r" - [cwm]id:\d")


def _rows_by_fragment() -> Iterator[tuple[str, MessageRule]]:
    for row in MESSAGES:
        if row.history:
            yield from ((fragment, row) for fragment in row.fragments)


_ROWS: Final = tuple(_rows_by_fragment())

FRAGMENTS: Final = fewest_fragments(
    chain.from_iterable(row.fragments for row in MESSAGES if row.history or row.states is LineKind.NAMED)
)
"""The fragments of all lines that are read. The digest needs the line with the server's name."""


def history_lines(data: bytes) -> Iterator[tuple[int, bytes, bytes]]:
    """Yield each line that matters for the timeline, in order: its offset, its bytes and the fragment that it has.

    ``FRAGMENTS`` are the pieces of text by which such lines are recognised. A line with several of them is yielded
    once.
    """
    lines_by_start: dict[int, tuple[int, bytes]] = {}
    # a plain search for each fragment is far faster than one for all of them
    for fragment in FRAGMENTS:
        offset = data.find(fragment)
        while offset >= 0:
            line_start = data.rfind(b"\n", 0, offset) + 1
            line_end = data.find(b"\n", offset)
            if line_end < 0:
                line_end = len(data)
            lines_by_start.setdefault(line_start, (line_end, fragment))
            offset = data.find(fragment, line_end)
    for line_start, (line_end, fragment) in sorted(lines_by_start.items()):
        yield line_start, data[line_start:line_end], fragment


def read_fact(message: str) -> HistoryFact | None:
    """Return what a line adds to the history. Lines about clients do not count: they quote what tenants choose."""
    if is_quiet(message) or _OF_CLIENT.search(message):
        return None
    for fragment, row in _ROWS:
        if fragment in message and (row.on_routes or not is_of_route(message)):
            fact = row.read_fact(message)
            if fact is not None:
                return fact
    return None


class HistoryBuilder:
    """Collects the newest ``max_entries`` entries of each kind, so that a flood of one kind displaces no other."""

    def __init__(self, max_entries: int = MAX_ENTRIES) -> None:
        self._max_entries = max_entries
        self._runs_by_kind: dict[EntryKind, deque[_LineRun]] = {}
        self._open_runs: dict[HistoryFact, _LineRun] = {}
        self._complete_since: float | None = None

    def add(self, fact: HistoryFact, logged_at: float, since: float | None = None) -> None:
        """Add the fact that the next line of a log states, such as a start or an election, to the history.

        An entry of the history is a run: equal lines in close succession, with their count. Only the kinds in
        ``_SAME_RUN_SECONDS`` extend a run; any other line is a run of its own. With ``since``, a new run starts at that
        time instead of at ``logged_at``. If a kind has too many runs, the oldest is dropped.
        """
        kind = fact.kind
        runs = self._runs_by_kind.setdefault(kind, deque())
        if kind in _RECOVERED:
            # after a start or an election, a further complaint about a missing leader must begin a new run
            self._end_outages(kind)
        if kind is EntryKind.STREAM_LEADER and _is_election_flood(runs, logged_at):
            return  # enough elections of this second are recorded
        open_run = self._open_runs.get(fact)
        if open_run is not None and 0 <= logged_at - open_run.until <= _SAME_RUN_SECONDS[kind]:
            open_run.until = logged_at
            open_run.count += 1
            return
        run = _LineRun(fact, since or logged_at, logged_at)
        runs.append(run)
        if kind in _SAME_RUN_SECONDS:
            self._open_runs[fact] = run
        if len(runs) > self._max_entries:
            self._drop_oldest(runs)

    def _end_outages(self, recovery: EntryKind) -> None:
        """Close the entries for missing leaders after a start or an election, so that later lines begin new ones."""
        self._open_runs.pop(_STALLED, None)
        if recovery is not EntryKind.STREAM_LEADER:
            self._open_runs.pop(_NO_META_LEADER, None)

    def _drop_oldest(self, runs: deque[_LineRun]) -> None:
        """Drop the oldest entry of a kind, and note from when on the history is complete, elections apart."""
        dropped = runs.popleft()
        if self._open_runs.get(dropped.fact) is dropped:
            del self._open_runs[dropped.fact]
        if dropped.fact.kind is not EntryKind.STREAM_LEADER:
            self._complete_since = max(self._complete_since or 0.0, dropped.until)

    def result(self, shown: Callable[[str], str]) -> History:
        """Return the history; ``shown`` masks and cuts each text."""
        entries = (run.entry(shown) for run in chain.from_iterable(self._runs_by_kind.values()))
        return History(tuple(sorted(entries, key=attrgetter("at"))), self._complete_since)


_STALLED: Final = HistoryFact(EntryKind.STALLED)
_NO_META_LEADER: Final = HistoryFact(EntryKind.NO_META_LEADER)


class _LineRun(Struct, gc=False):
    """Equal lines that follow each other closely, from the time ``at`` to ``until``."""

    fact: HistoryFact
    at: float
    until: float
    count: int = 1

    def entry(self, shown: Callable[[str], str]) -> HistoryEntry:
        fact = self.fact
        about, peer, text = (part and shown(part) for part in (fact.about, fact.peer, fact.text))
        return HistoryEntry(fact.kind, self.at, self.until, about, peer, fact.stream, self.count, text)


def _is_election_flood(elections: deque[_LineRun], logged_at: float) -> bool:
    """Tell whether the second before a line already has as many elections as are kept."""
    if len(elections) < _MAX_ELECTIONS_PER_SECOND:
        return False
    return 0 <= logged_at - elections[-_MAX_ELECTIONS_PER_SECOND].at < 1
