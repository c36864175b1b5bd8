"""Extraction of timeline entries from a log, in bounded memory."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator
from operator import attrgetter
from typing import Final

from msgspec import Struct

from symphony_doctor.formats.logs.messages import MESSAGES, Fact, LineKind, fewest_fragments, is_of_route, is_quiet
from symphony_doctor.formats.patterns import lazy_pattern
from symphony_doctor.model.log_history import EntryKind, History, HistoryEntry

MAX_ENTRIES: Final = 500
"""Entries of each kind that a diagnosis and a bundle keep."""

_SAME_RUN: Final = {
    EntryKind.STALLED: 35.0,  # raft.go repeats it after 20 s and the next election timeout
    EntryKind.NO_META_LEADER: 35.0,
    EntryKind.ROUTE_OPENED: 1.5,
    EntryKind.ROUTE_CLOSED: 1.5,
    EntryKind.DISK_FULL: 300.0,
}
"""Seconds within which an equal line extends the previous entry."""

_RECOVERED: Final = frozenset({EntryKind.STARTED, EntryKind.META_LEADER, EntryKind.STREAM_LEADER})
_ELECTIONS: Final = 10
"""Elections within a second that are kept: thousands of streams elect at once."""


_OF_CLIENT: Final = lazy_pattern(r" - [cwm]id:\d")

_ROWS: Final = tuple((fragment, row) for row in MESSAGES if row.history for fragment in row.fragments)

FRAGMENTS: Final = fewest_fragments(
    fragment for row in MESSAGES if row.history or row.states is LineKind.NAMED for fragment in row.fragments
)
"""The fragments of all lines that are read. The digest needs the line with the server's name."""


def history_lines(data: bytes) -> Iterator[tuple[int, bytes, bytes]]:
    """Yield each line with one of the fragments: its offset, its bytes and the fragment."""
    found: dict[int, tuple[int, bytes]] = {}
    for fragment in FRAGMENTS:
        at = data.find(fragment)
        while at >= 0:
            end = data.find(b"\n", at)
            end = len(data) if end < 0 else end
            found.setdefault(data.rfind(b"\n", 0, at) + 1, (end, fragment))
            at = data.find(fragment, end)
    for begin, (end, fragment) in sorted(found.items()):
        yield begin, data[begin:end], fragment


def read_fact(message: str) -> Fact | None:
    """Return what a line adds to the history. Lines about clients do not count: they quote what tenants choose."""
    if is_quiet(message) or _OF_CLIENT.search(message):
        return None
    rows = (row for fragment, row in _ROWS if fragment in message and (row.on_routes or not is_of_route(message)))
    return next(filter(None, (row.read_fact(message) for row in rows)), None)


class HistoryBuilder:
    """Collects the newest ``most`` entries of each kind, so that a flood of one kind displaces no other."""

    def __init__(self, most: int = MAX_ENTRIES) -> None:
        self._most = most
        self._kinds: dict[EntryKind, deque[_Run]] = {}
        self._open: dict[Fact, _Run] = {}
        self._since: float | None = None

    def add(self, fact: Fact, at: float, since: float | None = None) -> None:
        """Add the fact of the next line. If ``since`` is set, a new entry starts then instead of ``at``."""
        kind = fact.kind
        runs = self._kinds.setdefault(kind, deque())
        if kind in _RECOVERED:
            self._open.pop(_STALLED, None)
            if kind is not EntryKind.STREAM_LEADER:
                self._open.pop(_NO_META_LEADER, None)
            elif len(runs) >= _ELECTIONS and 0 <= at - runs[-_ELECTIONS].at < 1:
                return
        if (run := self._open.get(fact)) is not None and 0 <= at - run.until <= _SAME_RUN[kind]:
            run.until = at
            run.count += 1
            return
        runs.append(_Run(fact, since or at, at))
        if kind in _SAME_RUN:
            self._open[fact] = runs[-1]
        if len(runs) > self._most:
            dropped = runs.popleft()
            if self._open.get(dropped.fact) is dropped:
                del self._open[dropped.fact]
            if kind is not EntryKind.STREAM_LEADER:
                self._since = max(self._since or 0.0, dropped.until)

    def result(self, shown: Callable[[str], str]) -> History:
        """Return the history; ``shown`` masks and cuts each text."""
        entries = (run.entry(shown) for runs in self._kinds.values() for run in runs)
        return History(tuple(sorted(entries, key=attrgetter("at"))), self._since)


_STALLED: Final = Fact(EntryKind.STALLED)
_NO_META_LEADER: Final = Fact(EntryKind.NO_META_LEADER)


class _Run(Struct, gc=False):
    fact: Fact
    at: float
    until: float
    count: int = 1

    def entry(self, shown: Callable[[str], str]) -> HistoryEntry:
        fact = self.fact
        about, peer, text = (each and shown(each) for each in (fact.about, fact.peer, fact.text))
        return HistoryEntry(fact.kind, self.at, self.until, about, peer, fact.stream, self.count, text)
