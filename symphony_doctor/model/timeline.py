"""The past of a cluster: episodes with their events and outages. Times are Unix seconds by the doctor's clock."""

from __future__ import annotations

from enum import StrEnum
from typing import Final

from msgspec import Struct

DAY: Final = 86_400.0


class EventKind(StrEnum):
    """The kind of an event.

    killed: the process ended without a shutdown or a fatal line. left: the peer in ``detail`` lost its route to a node
    whose own log is missing. cut-off: a running node had no quorum while a majority had one; one lost route can be
    enough for that. no-quorum: it had none, and the others had none either, or their logs are missing. returned: the
    route of left was open again, or the complaints of cut-off ended.
    """

    STOPPED = "stopped"
    KILLED = "killed"
    OUT_OF_MEMORY = "out-of-memory"
    CRASHED = "crashed"
    LEFT = "left"
    CUT_OFF = "cut-off"
    NO_QUORUM = "no-quorum"
    STARTED = "started"
    RETURNED = "returned"
    ROUTE_LOST = "route-lost"
    ELECTION = "election"
    RELOADED = "reloaded"
    RELOAD_REFUSED = "reload-refused"
    FILE_CHANGED = "file-changed"
    STREAM_DELETED = "stream-deleted"
    DISK_FULL = "disk-full"
    JETSTREAM_DISABLED = "jetstream-disabled"
    REPAIR = "repair"


UNPLANNED: Final = frozenset(
    {EventKind.KILLED, EventKind.OUT_OF_MEMORY, EventKind.CRASHED, EventKind.JETSTREAM_DISABLED}
)
DOWN: Final = UNPLANNED | {EventKind.STOPPED, EventKind.LEFT}


class TimelineEvent(Struct, frozen=True):
    """Something that happened on a node; a repair has none. With ``is_estimated``, no line states the time."""

    at: float
    kind: EventKind
    node: str
    detail: str = ""
    is_estimated: bool = False


class Absence(Struct, frozen=True):
    """A period in which a node was down or had no quorum, from its ``cause`` on.

    With ``is_open``, its end is not in the logs. Without ``is_whole``, only some of the node's streams were affected.
    """

    cause: TimelineEvent
    until: float
    is_open: bool = False
    is_whole: bool = True

    @property
    def at(self) -> float:
        """Return the time at which the absence began."""
        return self.cause.at

    @property
    def node(self) -> str:
        """Return its node."""
        return self.cause.node


class OutageScope(StrEnum):
    """The writes that failed: all, those to some streams, or those through one node while the others are unknown."""

    ALL = "all"
    STREAMS = "streams"
    NODE = "node"


class Outage(Struct, frozen=True):
    """A period in which writes to replicated streams failed. With ``is_open``, its end is not in the logs."""

    at: float
    until: float
    scope: OutageScope
    node: str = ""
    is_open: bool = False


class Episode(Struct, frozen=True):
    """Events that overlap or follow each other closely, by time."""

    until: float
    events: tuple[TimelineEvent, ...]
    absences: tuple[Absence, ...] = ()
    outages: tuple[Outage, ...] = ()

    @property
    def first(self) -> TimelineEvent:
        """Return the first event."""
        return self.events[0]

    @property
    def at(self) -> float:
        """Return the time of the first event."""
        return self.first.at

    @property
    def is_open(self) -> bool:
        """Tell whether its end is not in the logs."""
        return any(absence.is_open for absence in self.absences)

    @property
    def is_incident(self) -> bool:
        """Tell whether it has an outage, or a node ended unexpectedly."""
        return bool(self.outages) or any(event.kind in UNPLANNED for event in self.events)

    @property
    def is_rolling_restart(self) -> bool:
        """Tell whether several nodes were stopped and started without an outage."""
        is_planned = all(absence.cause.kind is EventKind.STOPPED and not absence.is_open for absence in self.absences)
        return is_planned and not self.outages and len({absence.node for absence in self.absences}) > 1

    def seconds_of(self, scope: OutageScope) -> float:
        """Return the length of its outages of one scope."""
        return sum(outage.until - outage.at for outage in self.outages if outage.scope is scope)


class Lane(Struct, frozen=True):
    """A node, and the period that its logs cover; ``None`` without a log, and ``why`` then has the reason.

    ``shift`` are the seconds that were added to the times in its log, for its time zone and its clock.
    """

    node: str
    covered: tuple[float, float] | None
    why: str = ""
    shift: float = 0.0
    suppressed: tuple[tuple[float, float], ...] = ()


class Timeline(Struct, frozen=True):
    """The episodes that reach into a period, oldest first."""

    since: float
    until: float
    lanes: tuple[Lane, ...] = ()
    episodes: tuple[Episode, ...] = ()
    absent: tuple[str, ...] = ()
    """the nodes that were down or cut off at its end, with no sign of a return"""

    def gaps(self, lane: Lane) -> tuple[tuple[float, float], ...]:
        """Return the parts of the period that the logs of a node do not cover."""
        first, last = lane.covered or (self.until, self.until)
        uncovered = ((self.since, first), *lane.suppressed, (last, self.until))
        within_period = ((max(begin, self.since), min(end, self.until)) for begin, end in uncovered)
        return tuple((begin, end) for begin, end in within_period if end - begin >= 1)
