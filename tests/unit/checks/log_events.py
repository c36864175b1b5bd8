"""Clusters whose servers have logged given events."""

from __future__ import annotations

from msgspec.structs import replace

from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.log import LogEvent, LogKind
from symphony_doctor.testing import NOW, USER, changed, healthy, log

KINDS = {
    "LG001": (LogKind.QUORUM, ""),
    "LG002": (LogKind.ACCOUNT, USER),
    "LG003": (LogKind.BUCKET, "jobs"),
    "LG004": (LogKind.ROUTE, "cluster name"),
}


def event(code: str, *, count: int = 40, lasted: float = 600.0, ago: float = 2.0, **fields: object) -> LogEvent:
    kind, about = KINDS[code]
    base = LogEvent(
        kind=kind,
        about=about,
        peer="10.0.0.2",
        count=count,
        total=count,
        first_at=NOW - ago - lasted,
        last_at=NOW - ago,
        text="the line",
        where="/node2/nats.log:7",
    )
    return replace(base, **fields)


def logged(code: str, *events: LogEvent, **digest: object) -> Cluster:
    return changed(healthy(3), "node2", log=Seen((log("node2", *events, **digest),), "/node2/nats.log"))
