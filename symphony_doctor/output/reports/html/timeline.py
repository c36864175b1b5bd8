"""The table of events on the HTML page, from the logs and the servers."""

from __future__ import annotations

from typing import Final

from msgspec import Struct

from symphony_doctor.formats.printable import one_line
from symphony_doctor.model.overview import Moment, MomentKind
from symphony_doctor.model.report import Report
from symphony_doctor.output.reports._words import clock, duration, plural

MOMENT_WORDS: Final = {
    MomentKind.STARTED: "server started",
    MomentKind.RELOADED: "configuration reloaded",
    MomentKind.QUORUM_REACHED: "quorum reached",
    MomentKind.QUORUM_LOST: "quorum lost",
    MomentKind.STOPPED: "server shut down cleanly",
    MomentKind.QUORUM: "waiting for quorum",
    MomentKind.ACCOUNT: "account without JetStream",
    MomentKind.BUCKET: "bucket not created",
    MomentKind.ROUTE: "route error",
    MomentKind.STREAM_DELETED: "stream deleted",
    MomentKind.RELOAD_REFUSED: "reload refused",
    MomentKind.RESOLVER: "account JWT not stored",
    MomentKind.FILES: "too many open files",
    MomentKind.REQUESTS: "JetStream requests dropped",
    MomentKind.ORIGIN: "browser refused",
    MomentKind.ROUTE_LOST: "route lost",
    MomentKind.META_LEADER: "new meta leader",
    MomentKind.STALLED: "server stalled",
    MomentKind.CLIENT_TLS: "TLS handshake failed",
    MomentKind.CLIENT_DENIED: "client without permission",
    MomentKind.FATAL: "server stopped with a fatal error",
    MomentKind.STORE: "store not usable",
    MomentKind.UNSUPPORTED: "stream not supported",
    MomentKind.OTHER: "complaint in the log",
}
_CALM: Final = frozenset({MomentKind.STARTED, MomentKind.RELOADED, MomentKind.QUORUM_REACHED})


class EventRow(Struct, frozen=True):
    """A row of the table. ``lane`` is the index of its node, and ``extent`` says how often and how long it occurred."""

    time: str
    before: str
    lane: int
    node: str
    what: str
    text: str
    extent: str
    where: str
    is_calm: bool


class EventTable(Struct, frozen=True):
    """The table of events, oldest first, with a lane for each node."""

    nodes: tuple[str, ...]
    events: tuple[EventRow, ...]
    until: str


def timeline_of(report: Report) -> EventTable:
    """Return the moments in their order, with how long before the report each was."""
    names = [node.name for node in report.overview.nodes]
    lanes = {name: index for index, name in enumerate(names)}
    now = report.generated_at
    return EventTable(
        nodes=tuple(map(one_line, names)),
        events=tuple(_event(moment, lanes[moment.node], now) for moment in report.overview.moments),
        until=clock(now),
    )


def _event(moment: Moment, lane: int, now: float) -> EventRow:
    """Return an event from a log as a row of the timeline's table, with its age at ``now`` unless it is in the future.

    ``lane`` is the index of its node. A calm row shows a harmless or resolved event.
    """
    age = duration(now - moment.at) if moment.at is not None and moment.at <= now else ""
    return EventRow(
        time=clock(moment.at) or "unknown time",
        before=age,
        lane=lane,
        node=one_line(moment.node),
        what=MOMENT_WORDS[moment.kind],
        text=one_line(moment.text),
        extent=_extent(moment),
        where=one_line(moment.where),
        is_calm=moment.kind in _CALM or moment.is_over,
    )


def _extent(moment: Moment) -> str:
    """Return how often and how long an event was logged, such as ``12 lines until TIME, resolved``."""
    extent = plural(moment.count, "line") if moment.count else ""
    if moment.at is not None and moment.until is not None and moment.until > moment.at:
        extent += f" until {clock(moment.until)}"
    if moment.is_over:
        extent += ", resolved"
    return extent
