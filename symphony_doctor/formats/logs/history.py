"""From the lines of a log to its history, in bounded memory."""

from __future__ import annotations

import zlib
from collections import deque
from collections.abc import Callable, Iterator
from operator import attrgetter
from typing import Final, TypeAlias

from msgspec import Struct

from symphony_doctor.formats.logs.messages import LineKind, is_quiet, read_message
from symphony_doctor.formats.patterns import lazy_pattern
from symphony_doctor.model.log import FatalReason, LogKind
from symphony_doctor.model.log_history import EntryKind, History, HistoryEntry

MOST_ENTRIES: Final = 500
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


class Fact(Struct, frozen=True, gc=False):
    """A ``HistoryEntry`` without its time."""

    kind: EntryKind
    about: str = ""
    peer: str = ""
    stream: int = 0
    text: str = ""


_Reader: TypeAlias = Callable[[str], Fact | None]

_OF_CLIENT: Final = lazy_pattern(r" - [cwm]id:\d")
_META_LEADER: Final = lazy_pattern(r"new metadata leader: ([^\s/\"\\]{1,255})")
_STREAM_LEADER: Final = lazy_pattern(r"new stream leader for '([^']{1,770})'")
_ROUTE: Final = lazy_pattern(
    r"([^\s\"=]{1,255}):\d{1,5} - rid:\d{1,18} - Route(?: connection created"
    r"|r connection closed: (Client Closed|Read|Write|Stale|Slow)[^-]{0,60}(?:- Remote: ([^\s\"\\]{1,255}))?)"
)
_EXIT: Final = lazy_pattern(r"(?i:symphony)\S*: Main process exited, code=(\w+), status=(\d{1,3})(?:/(\w{1,20}))?")
_STOPPING: Final = lazy_pattern(r"^Stopping (?i:symphony)(?!-doctor)")
_KERNEL_KILL: Final = lazy_pattern(r"ut of memory: Killed process \d+ \((?:symphony(?!-doc)|nats-server)")


def _leader(message: str) -> Fact | None:
    if found := _STREAM_LEADER.search(message):
        return Fact(
            EntryKind.STREAM_LEADER, stream=zlib.crc32(found[1].replace("\\u003e", ">").encode(errors="replace"))
        )
    if found := _META_LEADER.search(message):
        return Fact(EntryKind.META_LEADER, found[1])
    if "new remote metadata leader" in message:
        return Fact(EntryKind.META_LEADER, "?")
    if "Self is new JetStream cluster metadata leader" in message:
        return Fact(EntryKind.META_LEADER)
    if "no metadata leader" in message:
        return Fact(EntryKind.NO_META_LEADER)
    return Fact(EntryKind.DEPOSED) if "Detected another leader" in message and " - S-R" in message else None


def _stalled(message: str) -> Fact | None:
    return Fact(EntryKind.STALLED) if "JetStream cluster stream '" in message else None


def _route(message: str) -> Fact | None:
    found = _ROUTE.search(message)
    if found is None:
        return None
    kind = EntryKind.ROUTE_CLOSED if found[2] else EntryKind.ROUTE_OPENED
    return Fact(kind, found[1].strip("[]"), found[3] or "")


def _exited(message: str) -> Fact | None:
    found = _EXIT.search(message)
    if found is None or found[2] == "0":
        return None
    if found[1] == "exited":
        return Fact(EntryKind.EXITED, text=f"exit status {found[2]}")
    kind = {"TERM": EntryKind.STOPPED, "KILL": EntryKind.KILLED}.get(found[3])
    return Fact(kind) if kind else Fact(EntryKind.EXITED, text=f"signal {found[3] or found[2]}")


def _stopping(message: str) -> Fact | None:
    return Fact(EntryKind.STOPPED) if _STOPPING.search(message) else None


def _killed(message: str) -> Fact | None:
    return Fact(EntryKind.KERNEL_KILL) if _KERNEL_KILL.search(message) else None


_PLAIN: Final = {
    LineKind.STARTED: EntryKind.STARTED,
    LineKind.READY: EntryKind.READY,
    LineKind.STOPPED: EntryKind.STOPPED,
    LineKind.RELOADED: EntryKind.RELOADED,
}


def _known(message: str) -> Fact | None:
    """Read a line that the table of messages knows."""
    found = read_message(message)
    if found is None:
        return None
    if found.kind is LineKind.FATAL:
        return Fact(EntryKind.OUT_OF_MEMORY) if "OOM killer" in message else Fact(EntryKind.FATAL, text=found.about)
    if found.kind is LogKind.RELOAD:
        return Fact(EntryKind.RELOAD_REFUSED, text=found.about)
    if found.kind is LogKind.STREAM_DELETED and "orphaned stream" in message:
        return Fact(EntryKind.STREAM_DELETED, found.about)
    if found.kind is LogKind.STORE and found.about == FatalReason.DISK:
        return Fact(EntryKind.DISK_FULL)
    return Fact(_PLAIN[found.kind]) if isinstance(found.kind, LineKind) and found.kind in _PLAIN else None


READERS: Final[dict[bytes, _Reader]] = {
    b"metadata leader": _leader,
    b"new stream leader for": _leader,
    b"Detected another leader": _leader,
    b"has NO quorum, stalled": _stalled,
    b"Route connection created": _route,
    b"Router connection closed": _route,
    b"Main process exited": _exited,
    b"Stopping ": _stopping,
    b"Killed process ": _killed,
    **dict.fromkeys(
        (
            b"Starting nats-server", b"Server is ready", b"Initiating Shutdown", b" server configuration",
            b"Detected orphaned stream", b"no space left on device", b"[FTL]", b"panic: ", b"fatal", b"OOM killer",
            b"Name:   ",
        ),
        _known,
    ),
}  # fmt: skip
"""The fragments of all lines that are read. The digest needs the line with the server's name."""


def history_lines(data: bytes) -> Iterator[tuple[int, bytes, bytes]]:
    """Yield each line with one of the fragments: its offset, its bytes and the fragment."""
    found: dict[int, tuple[int, bytes]] = {}
    for fragment in READERS:
        at = data.find(fragment)
        while at >= 0:
            end = data.find(b"\n", at)
            end = len(data) if end < 0 else end
            found.setdefault(data.rfind(b"\n", 0, at) + 1, (end, fragment))
            at = data.find(fragment, end)
    for begin, (end, fragment) in sorted(found.items()):
        yield begin, data[begin:end], fragment


def read_fact(message: str, fragment: bytes) -> Fact | None:
    """Return what a line with a fragment states. Lines about clients do not count: they quote what tenants choose."""
    return None if is_quiet(message) or _OF_CLIENT.search(message) else READERS[fragment](message)


class HistoryBuilder:
    """Collects the newest ``most`` entries of each kind, so that a flood of one kind displaces no other."""

    def __init__(self, most: int = MOST_ENTRIES) -> None:
        self._most = most
        self._kinds: dict[EntryKind, deque[_Run]] = {}
        self._open: dict[Fact, _Run] = {}
        self._since: float | None = None

    def add(self, fact: Fact, at: float) -> None:
        """Add the next line of the log."""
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
        runs.append(_Run(fact, at, at))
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
