"""Timeline of all nodes: server starts, quorum changes and log complaints."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import chain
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

_MIN_ROUTES_OF_POOL: Final = 2
"""The number of new routes that ends a complaint. A single route may still be refused."""


def moments_of(cluster: Cluster) -> tuple[Moment, ...]:
    """Return all moments by time, and those without a time at the end."""
    moments = chain.from_iterable(map(_moments_of_node, cluster.nodes))
    return tuple(sorted(moments, key=lambda moment: inf if moment.at is None else moment.at))


def _moments_of_node(node: Node) -> Iterator[Moment]:
    """Yield the moments in a node's logs. Add the start and the last reload that its running server reports."""
    logs = items_of(node.log)
    for log in logs:
        yield from _moments_of_log(node.name, log)
    if not isinstance(node.server, Seen):
        return
    server = node.server.value
    logged_starts = [log.started_at for log in logs if log.started_at is not None]
    is_start_logged = any(abs(start - server.started_at) <= timing.SAME_START for start in logged_starts)
    if not is_start_logged:
        yield _moment(node.name, MomentKind.STARTED, server.started_at, node.server.where)
    if was_reloaded(node):
        yield _moment(node.name, MomentKind.RELOADED, server.config_loaded_at, node.server.where)


def _moments_of_log(node: str, log: Log) -> Iterator[Moment]:
    """Yield the start, the quorum changes, the stop, the complaints and the fatal error that a log contains.

    The complaints are the log's ``events``: lines of one kind, with their count.
    """
    time_by_kind = {
        MomentKind.STARTED: log.started_at,
        MomentKind.QUORUM_REACHED: log.quorum_at,
        MomentKind.QUORUM_LOST: log.quorum_lost_at,
        MomentKind.STOPPED: log.last_at if log.stopped else None,
    }
    for kind, happened_at in time_by_kind.items():
        if happened_at is not None:
            yield _moment(node, kind, happened_at, log.path)
    for event in log.events:
        # the meta group elects a leader at each start
        is_normal_election = event.kind is LogKind.META_LEADER and event.count <= 1
        if not is_normal_election:
            yield _moment_of_event(node, event)
    if log.fatal is not None:
        yield replace(_moment(node, MomentKind.FATAL, log.fatal.at, log.fatal.where), text=log.fatal.text)


def _moment(node: str, kind: MomentKind, happened_at: float | None, where: str) -> Moment:
    return Moment(happened_at, happened_at, node, kind, where)


def _moment_of_event(node: str, event: LogEvent) -> Moment:
    """Return the period in which a log repeats an event. It is over if the event has ceased, or routes are back."""
    return Moment(
        at=event.last_at if event.first_at is None else event.first_at,
        until=event.last_at,
        node=node,
        kind=MomentKind(event.kind.value),
        where=event.where,
        text=event.text,
        count=event.count or event.total,
        is_over=event.count == 0 or event.routes_since >= _MIN_ROUTES_OF_POOL,
    )
