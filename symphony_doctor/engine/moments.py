"""Timeline of all nodes: server starts, quorum changes and log complaints."""

from __future__ import annotations

from collections.abc import Iterator
from math import inf
from typing import Final

from msgspec.structs import replace

from symphony_doctor.model import timing
from symphony_doctor.model.cluster import Cluster, Node
from symphony_doctor.model.effective import was_reloaded
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.log import Log, LogEvent, LogKind
from symphony_doctor.model.lookup import items_of
from symphony_doctor.model.overview import Moment, MomentKind

_POOL: Final = 2
"""Routes that make a pool: one alone may be refused yet."""


def moments_of(cluster: Cluster) -> tuple[Moment, ...]:
    """Return all moments by time, and those without a time at the end."""
    every = (moment for node in cluster.nodes for moment in _of_node(node))
    return tuple(sorted(every, key=lambda each: inf if each.at is None else each.at))


def _of_node(node: Node) -> Iterator[Moment]:
    logs = items_of(node.log)
    for log in logs:
        yield from _of_log(node.name, log)
    if isinstance(node.server, Seen):
        where = node.server.where
        server = node.server.value
        starts = [log.started_at for log in logs if log.started_at is not None]
        if not any(abs(each - server.started_at) <= timing.SAME_START for each in starts):
            yield _moment(node.name, MomentKind.STARTED, server.started_at, where)
        if was_reloaded(node):
            yield _moment(node.name, MomentKind.RELOADED, server.config_loaded_at, where)


def _of_log(node: str, log: Log) -> Iterator[Moment]:
    for kind, at in (
        (MomentKind.STARTED, log.started_at),
        (MomentKind.QUORUM_REACHED, log.quorum_at),
        (MomentKind.QUORUM_LOST, log.quorum_lost_at),
        (MomentKind.STOPPED, log.last_at if log.stopped else None),
    ):
        if at is not None:
            yield _moment(node, kind, at, log.path)
    for event in log.events:
        # the meta group elects a leader at each start
        if event.kind is not LogKind.META_LEADER or event.count > 1:
            yield _complaint(node, event)
    if log.fatal is not None:
        yield replace(_moment(node, MomentKind.FATAL, log.fatal.at, log.fatal.where), text=log.fatal.text)


def _moment(node: str, kind: MomentKind, at: float | None, where: str) -> Moment:
    return Moment(at, at, node, kind, where)


def _complaint(node: str, event: LogEvent) -> Moment:
    return Moment(
        at=event.last_at if event.first_at is None else event.first_at,
        until=event.last_at,
        node=node,
        kind=MomentKind(event.kind.value),
        where=event.where,
        text=event.text,
        count=event.count or event.total,
        is_over=event.count == 0 or event.routes_since >= _POOL,
    )
