"""Overview of a cluster: nodes, routes, stream placement and a timeline from the logs."""

from __future__ import annotations

from enum import StrEnum
from functools import lru_cache

from msgspec import Struct


class NodeState(StrEnum):
    """Whether a node's server is running, as far as is known."""

    UP = "up"
    DOWN = "down"
    UNKNOWN = "unknown"


class NodeView(Struct, frozen=True):
    """A node. ``how`` says in a sentence how its state is known; ``version`` is empty where it is not.

    ``is_leader`` tells whether it leads the meta group by its own word. ``heard_at``, in Unix seconds, is when
    a node that is not up was last heard: by a leader, or in its own log. ``where`` is what ``how`` was taken from.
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

    open: a server has it. learned: it is open, though a node is not configured with it. one-way: both servers were
    asked, and one alone has it. broken: there is none, and both are up, or the address fails. down: one of the two
    is down.
    """

    OPEN = "open"
    LEARNED = "learned"
    ONE_WAY = "one-way"
    BROKEN = "broken"
    DOWN = "down"
    UNKNOWN = "unknown"


class RouteView(Struct, frozen=True):
    """The route between two nodes, by their names; ``why`` says in a sentence how its state is known.

    ``lacking`` are those of the two that are not configured with it, where it is learned, or do not have it, where
    it is one-way.
    """

    one: str
    other: str
    state: RouteState
    why: str
    lacking: tuple[str, ...] = ()


class CopyState(StrEnum):
    """State of a stream's copy on a node.

    By the leader's word: leader, replica, lagging, offline (not heard, or its server is down), none (not
    assigned to this node). absent: assigned, and the server or its directory does not have it. Where no
    leader told: held (by its server, its directory or the log of the meta group), unknown.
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
"""The states of a copy that does not protect what its stream holds."""


class Copy(Struct, frozen=True, gc=False):
    """A stream's copy on a node: ``lag`` in operations, ``heard_at`` in Unix seconds where its leader misses it."""

    state: CopyState
    lag: int = 0
    heard_at: float | None = None


class Placement(Struct, frozen=True, gc=False):
    """Where a stream is: a copy for each node, in the order of the overview's nodes.

    ``elsewhere`` are members that are no node of the cluster. ``has_leader`` is ``None`` where no server was
    asked. ``unplaced`` is the number of configured replicas that no server stores.
    """

    stream: str
    account: str
    account_name: str
    storage: str
    num_replicas: int
    has_leader: bool | None
    copies: tuple[Copy, ...]
    elsewhere: tuple[str, ...] = ()
    unplaced: int = 0

    @property
    def is_faulty(self) -> bool:
        """Tell whether it lacks its leader, a member, or a working copy that it is assigned."""
        return self.has_leader is False or bool(self.elsewhere or self.unplaced) or _is_any_faulty(self.copies)


@lru_cache(maxsize=256)
def _is_any_faulty(copies: tuple[Copy, ...]) -> bool:
    """Tell whether a copy does not work: thousands of streams have the same few placements."""
    return any(copy.state in FAULTY for copy in copies)


class MomentKind(StrEnum):
    """What happened: to a server, or what its log complains of (``LogKind``)."""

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


class Moment(Struct, frozen=True):
    """Something that happened on a node, from ``at`` to ``until`` in Unix seconds; ``None`` without a time.

    ``count`` is the number of lines of a complaint, 0 for what is none; ``text`` is its last line, and ``where``
    its place. ``is_over`` tells that quorum or routes were made after the complaint.
    """

    at: float | None
    until: float | None
    node: str
    kind: MomentKind
    where: str
    text: str = ""
    count: int = 0
    is_over: bool = False


class Overview(Struct, frozen=True):
    """The cluster at a glance: routes between every two nodes, streams with the faulty ones first, moments by time."""

    nodes: tuple[NodeView, ...] = ()
    routes: tuple[RouteView, ...] = ()
    streams: tuple[Placement, ...] = ()
    moments: tuple[Moment, ...] = ()


EMPTY = Overview()
"""Nothing at a glance: of a cluster that was not looked at."""
