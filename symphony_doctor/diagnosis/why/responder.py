"""Finds the server whose stream has responded to a request, from the trace of that request.

A trace lists no subscription of a server itself. So the responder is the server at which the request ends without a
visible receiver (nats-server, deliverMsg).
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from msgspec import Struct

_CLIENT: Final = 0
_ROUTE: Final = 1


class TraceEvent(Struct, frozen=True):
    """A step of a message in a server. ``type`` is ``in``, ``eg`` for egress, or ``js`` for a stream that stores it."""

    type: str = ""
    kind: int = _CLIENT


class TraceServer(Struct, frozen=True):
    """The author of a report."""

    name: str = ""


class TraceReport(Struct, frozen=True):
    """The steps of a message in one server, which has forwarded it to ``hops`` others."""

    server: TraceServer = TraceServer()
    hops: int = 0
    events: tuple[TraceEvent, ...] = ()

    def is_entered_by(self, kind: int) -> bool:
        """Tell whether the message came from a connection of some kind."""
        return any(event.type == "in" and event.kind == kind for event in self.events)


def is_whole_trace(reports: Sequence[TraceReport]) -> bool:
    """Tell whether each server that the message passed has reported."""
    has_start = any(report.is_entered_by(_CLIENT) for report in reports)
    # the first server, and those to which each has forwarded the message (``hops``)
    return has_start and len(reports) == 1 + sum(report.hops for report in reports)


def responder_in(reports: Sequence[TraceReport]) -> str:
    """Return the name of the server that has responded to a traced request, from the report of each server.

    It is empty if a report is missing, or if other subscribers make the result ambiguous.
    """
    if not is_whole_trace(reports):
        return ""
    if len(reports) == 1:
        return reports[0].server.name
    # a trace omits the server's own subscriptions, so the responder shows no receiver
    candidates = []
    for report in reports:
        has_visible_receiver = any(event.type in {"eg", "js"} for event in report.events)
        if report.is_entered_by(_ROUTE) and not has_visible_receiver:
            candidates.append(report.server.name)
    return candidates[0] if len(candidates) == 1 else ""
