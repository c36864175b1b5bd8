"""Overview of a cluster: nodes, routes, stream placement and a timeline from the logs."""

from __future__ import annotations

from enum import StrEnum
from functools import lru_cache

from msgspec import Struct

from symphony_doctor.model.evidence import Missing
from symphony_doctor.model.probe import ProbeResults
from symphony_doctor.model.timeline import Timeline


class NodeState(StrEnum):
    """Whether a node's server is running, as far as is known."""

    UP = "up"
    DOWN = "down"
    UNKNOWN = "unknown"


class NodeView(Struct, frozen=True):
    """A node in the overview. ``how`` is a sentence on how its state is known; ``version`` is empty if unknown.

    With ``is_leader``, the node reports itself as the meta leader. For a node that is not up, ``heard_at`` is its last
    contact with a leader or its last log line, in Unix seconds. ``where`` is the source of ``how``.
    """

    name: str
    state: NodeState
    how: str = ""
    version: str = ""
    is_leader: bool = False
    heard_at: float | None = None
    where: str = ""


class RouteState(StrEnum):
    """State of the connection between two nodes.

    open: a server reports the route. learned: it is open, but missing from a node's configuration. one-way: both
    servers were queried, and only one reports it. broken: it is not open although both nodes are up, or its address
    fails. down: one of the two nodes is down.
    """

    OPEN = "open"
    LEARNED = "learned"
    ONE_WAY = "one-way"
    BROKEN = "broken"
    DOWN = "down"
    UNKNOWN = "unknown"


class RouteView(Struct, frozen=True):
    """The route between two nodes, by their names. ``why`` is a sentence on how its state is known.

    ``lacking`` are the nodes that do not configure a learned route, or do not report a one-way route.
    ``addresses`` are those that either node has for the other in its configuration.
    """

    one: str
    other: str
    state: RouteState
    why: str
    lacking: tuple[str, ...] = ()
    addresses: tuple[str, ...] = ()


class CopyState(StrEnum):
    """State of a stream's copy on a node.

    Reported by the leader: leader, replica, lagging, offline (no contact, or its server is down), none (not assigned to
    this node). absent: assigned but missing on the server or its disk. Without a leader's report: held (by the server,
    its directory or the meta group's log), unknown.
    """

    LEADER = "leader"
    REPLICA = "replica"
    LAGGING = "lagging"
    OFFLINE = "offline"
    ABSENT = "absent"
    HELD = "held"
    NONE = "none"
    UNKNOWN = "unknown"


FAULTY = frozenset({CopyState.LAGGING, CopyState.OFFLINE, CopyState.ABSENT})
"""The states in which a copy does not protect the stream's messages."""


class PlacedReplica(Struct, frozen=True, gc=False):
    """A stream's copy on a node.

    ``lag`` is in operations; ``heard_at`` is an offline copy's last contact (Unix time).
    """

    state: CopyState
    lag: int = 0
    heard_at: float | None = None


class Placement(Struct, frozen=True, gc=False):
    """The placement of a stream: one copy for each node, in the order of the overview's nodes.

    ``elsewhere`` are its peers that are not nodes of the cluster. ``has_leader`` is ``None`` if no server was queried.
    ``unplaced`` is the number of configured replicas that no server stores.
    """

    stream: str
    account: str
    account_name: str
    storage: str
    num_replicas: int
    has_leader: bool | None
    copies: tuple[PlacedReplica, ...]
    elsewhere: tuple[str, ...] = ()
    unplaced: int = 0
    is_mirror: bool = False

    @property
    def is_faulty(self) -> bool:
        """Tell whether the stream has no leader, a replica on no node, or a faulty copy."""
        return self.has_leader is False or bool(self.elsewhere or self.unplaced) or _is_any_faulty(self.copies)


@lru_cache(maxsize=256)
def _is_any_faulty(copies: tuple[PlacedReplica, ...]) -> bool:
    """Tell whether a copy is faulty. Cached, because thousands of streams share a few placements."""
    return any(copy.state in FAULTY for copy in copies)


class MomentKind(StrEnum):
    """The kind of an event in the timeline: a change of a server's state, or a ``LogKind``."""

    STARTED = "started"
    RELOADED = "reloaded"
    QUORUM_REACHED = "quorum reached"
    QUORUM_LOST = "quorum lost"
    STOPPED = "stopped"
    QUORUM = "quorum"
    ACCOUNT = "account"
    BUCKET = "bucket"
    ROUTE = "route"
    ROUTE_LOST = "route-lost"
    STREAM_DELETED = "stream-deleted"
    RELOAD_REFUSED = "reload"
    META_LEADER = "meta-leader"
    RESOLVER = "resolver"
    FILES = "files"
    REQUESTS = "requests"
    ORIGIN = "origin"
    STALLED = "stalled"
    CLIENT_TLS = "client-tls"
    CLIENT_DENIED = "client-denied"
    FATAL = "fatal"
    STORE = "store"
    UNSUPPORTED = "unsupported"
    OTHER = "other"


class Moment(Struct, frozen=True):
    """An event on a node, from ``at`` to ``until`` in Unix seconds; ``None`` if the time is unknown.

    For a problem in the log, ``count`` is the number of lines, ``text`` the last line and ``where`` its location. Other
    events have a ``count`` of 0. With ``is_over``, the quorum or the routes were restored afterwards.
    """

    at: float | None
    until: float | None
    node: str
    kind: MomentKind
    where: str
    text: str = ""
    count: int = 0
    is_over: bool = False


class Verified(Struct, frozen=True):
    """Totals of a `verify` run. ``size`` is the bytes of all copies, ``unchecked`` those that were only compared.

    ``alone`` counts the replicated streams of which only one copy was read. ``skipped`` has the account's name, the
    name and the reason of each stream with a copy that was not verified.
    """

    nodes: tuple[str, ...]
    streams: int
    copies: int
    size: int
    unchecked: int
    alone: int
    skipped: tuple[tuple[str, str, Missing], ...]


class Overview(Struct, frozen=True):
    """The cluster at a glance: routes between every two nodes, streams with the faulty ones first, moments by time."""

    nodes: tuple[NodeView, ...] = ()
    routes: tuple[RouteView, ...] = ()
    streams: tuple[Placement, ...] = ()
    moments: tuple[Moment, ...] = ()
    verified: Verified | None = None
    probe: ProbeResults | None = None
    backup_at: float | None = None
    """the start of the newest complete backup in Unix seconds; 0 without one, ``None`` if unknown"""
    timeline: Timeline | None = None
    """the last 24 hours; ``None`` if no log was read"""
    may_lack_streams: bool = False
    """a peer did not report, so ``streams`` can lack those that only this peer has"""
    separated: frozenset[str] = frozenset()
    """the nodes that are up, but that a fault keeps out of a cluster which needs them for its quorum"""
    uncompared: tuple[str, ...] = ()
    """the names of the known streams whose replicas could not be compared"""
    sync_intervals: tuple[str, ...] = ()
    """the distinct values of ``sync_interval`` in the nats.config files that were read, with its default"""

    @property
    def are_replicas_compared(self) -> bool:
        """Tell whether the replicas of every stream were compared. A cluster of one node has nothing to compare."""
        return not self.uncompared and not (self.may_lack_streams and len(self.nodes) > 1)


EMPTY = Overview()
"""The overview of a cluster that was not examined."""
