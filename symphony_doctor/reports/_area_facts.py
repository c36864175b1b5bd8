"""The facts in the rows of areas without a finding. Each rests on the overview, or on checks that have passed."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final, Literal

from msgspec import Struct
from msgspec.structs import replace

from symphony_doctor.model.overview import CopyState, NodeState, Overview, Placement, RouteState
from symphony_doctor.model.policy import SYSTEM_BUCKETS
from symphony_doctor.model.report import Report, Status
from symphony_doctor.reports._words import duration, listing, plural


class Count(Struct, frozen=True):
    """The count that a row states: ``number`` of ``total`` things are of a ``kind``.

    With ``is_partial``, the row says that there can be more. ``replicas`` is the number of working replicas that it
    states for each counted stream.
    """

    kind: Literal["nodes-up", "connected-pairs", "led-streams", "degraded-streams"]
    number: int
    total: int
    is_partial: bool = False
    replicas: int | None = None


class Fact(Struct, frozen=True):
    """A statement about an area. Only one that ``is_complete`` earns a check mark."""

    text: str
    is_complete: bool = True
    count: Count | None = None


def fact_of(area: str, report: Report) -> Fact | None:
    """Return what was seen of an area; ``None`` if the evidence supports no statement."""
    describe = _DESCRIBERS.get(area)
    return describe(report) if describe else None


def _nodes(report: Report) -> Fact | None:
    nodes = report.overview.nodes
    running = [node for node in nodes if node.state is NodeState.UP]
    if not running:
        return None
    may_have_peers = report.has_unread_config or any(stream.num_replicas > 1 for stream in report.overview.streams)
    if len(nodes) == 1 and may_have_peers:
        count = Count("nodes-up", 1, 1, is_partial=True)
        return Fact(f"{_node_group([nodes[0].name])} is up; its peers are unknown", is_complete=False, count=count)
    has_member_list = any({"files", "nats"}.intersection(node.sources) for node in report.nodes)
    if len(running) == len(nodes) and report.has_unread_config and not has_member_list:
        # the greeting of a server names only the peers that run
        count = Count("nodes-up", len(running), len(nodes), is_partial=True)
        return Fact(f"{len(running)} are up; there may be others", is_complete=False, count=count)
    text = f"{len(running)} of {len(nodes)} {'is' if len(running) == 1 else 'are'} up"
    if unknown := [node.name for node in nodes if node.state is NodeState.UNKNOWN]:
        text += f"; the state of {_node_group(unknown)} is unknown"
    elif versions := {node.version for node in running if node.version}:
        text += f"; nats-server {listing(sorted(versions), 3)}"
    count = Count("nodes-up", len(running), len(nodes), is_partial=bool(unknown))
    return Fact(text, is_complete=len(running) == len(nodes), count=count)


def _configuration(report: Report) -> Fact | None:
    if _nodes_agree(report, "CF001", "CF008", "CF009", "RT001", "RT004"):
        return Fact("the files of all nodes are valid, and agree")
    return _local_fact(report, "CF001", "the files are valid")


def _identity(report: Report) -> Fact | None:
    if _nodes_agree(report, "ID001", "ID002"):
        return Fact("all nodes have the same operator and system account")
    read = [node.name for node in report.nodes if "files" in node.sources]
    if 0 < len(read) < len(report.nodes):
        extent = "not compared" if len(read) == 1 else "partly compared"
        return Fact(f"{extent}: only the files of {_node_group(read)} were read", is_complete=False)
    return None


def _routes(report: Report) -> Fact | None:
    routes = report.overview.routes
    open_count = sum(route.state in {RouteState.OPEN, RouteState.LEARNED} for route in routes)
    if routes and open_count == len(routes):
        return Fact("each node is connected to all others", count=Count("connected-pairs", open_count, len(routes)))
    if open_count:
        count = Count("connected-pairs", open_count, len(routes), is_partial=True)
        return Fact(f"{open_count} of {len(routes)} pairs of nodes report a connection", is_complete=False, count=count)
    if _nodes_agree(report, "RT002"):
        return Fact("configured on all nodes; no server reported its connections", is_complete=False)
    return None


def _accounts(report: Report) -> Fact | None:
    if _nodes_agree(report, "AC001", "AC002", "AC003"):
        return Fact("all nodes have the same valid JWTs")
    if _nodes_agree(report, "AC001"):
        return Fact("no node lacks a JWT")
    return _local_fact(report, "AC003", "the JWTs are valid")


def _streams(report: Report) -> Fact | None:
    streams = report.overview.streams
    led = [stream for stream in streams if any(copy.state is CopyState.LEADER for copy in stream.copies)]
    if not led:
        if streams and _nodes_agree(report, "JS002"):
            return Fact("all replicas have their files; no leader reported its state", is_complete=False)
        return None
    states = {copy.state for stream in led for copy in stream.copies}
    replica_counts = {stream.num_replicas for stream in led}
    replicas = None
    if not states <= _CURRENT or any(stream.is_faulty for stream in led):
        condition = "a leader"
    elif len(replica_counts) == 1:
        replicas = replica_counts.pop()
        condition = plural(replicas, "current replica")
    else:
        condition = "current replicas"
    text = f"{_stream_group(led)} {'has' if len(led) == 1 else 'have'} {condition}"
    is_partial = len(led) < len(streams) or report.overview.may_lack_streams
    if is_partial:
        text += "; others unknown"
    count = Count("led-streams", len(led), len(led), is_partial, replicas)
    # while clients write, a replica is often a few messages behind
    return Fact(text, is_complete=states <= {*_CURRENT, CopyState.LAGGING}, count=count)


def degraded_streams(overview: Overview) -> Fact | None:
    """Count the streams that have fewer working replicas than configured; ``None`` if none is known to."""
    faulty = [stream for stream in overview.streams if stream.is_faulty]
    if not faulty:
        return None
    # only a leader knows whether all replicas work
    is_partial = overview.may_lack_streams or any(_is_unexamined(stream) for stream in overview.streams)
    count = Count("degraded-streams", len(faulty), len(overview.streams), is_partial)
    share = f"at least {len(faulty)}" if is_partial else f"{len(faulty)} of {len(overview.streams)}"
    have = "has" if len(faulty) == 1 else "have"
    replicas = {(sum(copy.state in _WORKING for copy in stream.copies), stream.num_replicas) for stream in faulty}
    # a copy that was not seen may work, and one that was seen only on a disk may not
    has_unseen_copy = any(copy.state in _UNCONFIRMED for stream in faulty for copy in stream.copies)
    if len(replicas) == 1 and not has_unseen_copy:
        working, wanted = replicas.pop()
        return Fact(f"{share} {have} {working} of {plural(wanted, 'replica')}", count=replace(count, replicas=working))
    if leaderless_count := sum(stream.has_leader is False for stream in faulty):
        are = "is" if len(faulty) == 1 else "are"
        return Fact(f"{share} {are} degraded, {leaderless_count} of them without a leader", count=count)
    return Fact(f"{share} {have} a replica that is missing or behind", count=count)


def _is_unexamined(stream: Placement) -> bool:
    return not stream.is_faulty and any(copy.state in _UNCONFIRMED for copy in stream.copies)


def _stream_group(streams: list[Placement]) -> str:
    """Name some streams. Without the system account, only those of Symphony's own account report their state."""
    names = {stream.stream for stream in streams if not stream.is_mirror}
    if not names.issuperset(SYSTEM_BUCKETS) or len({stream.account for stream in streams}) > 1:
        return plural(len(streams), "stream")
    noun = "buckets" if all(name.startswith("KV_") for name in names) else "streams"
    return f"Symphony's {len(streams)} {noun}"


def _services(report: Report) -> Fact | None:
    return _local_fact(report, "UI001", "the UI responds")


def _backups(report: Report) -> Fact | None:
    if not report.overview.backup_at:
        return None
    return Fact(f"the newest is {duration(report.generated_at - report.overview.backup_at)} old")


def _nodes_agree(report: Report, *codes: str) -> bool:
    """Tell whether these checks have passed, and had several nodes to compare."""
    passed = {result.code for result in report.results_of(Status.PASSED)}
    return len(report.nodes) > 1 and passed.issuperset(codes)


def _local_fact(report: Report, code: str, statement: str) -> Fact | None:
    """Return a statement with the nodes on which its check has passed."""
    result = next((result for result in report.results if result.code == code), None)
    if result is None:
        return None
    if result.status is Status.PASSED:
        return Fact(f"{statement} on {_node_group([node.name for node in report.nodes])}")
    if result.passed_on:
        unread = [node.name for node in report.nodes if node.name not in result.passed_on]
        return Fact(
            f"{statement} on {_node_group(result.passed_on)}; unknown on {_node_group(unread)}", is_complete=False
        )
    return None


def _node_group(names: Sequence[str]) -> str:
    return listing(names) if len(names) <= _MAX_NAMES else plural(len(names), "node")


_MAX_NAMES: Final = 2
_CURRENT: Final = frozenset({CopyState.LEADER, CopyState.REPLICA, CopyState.NONE})
_WORKING: Final = frozenset({CopyState.LEADER, CopyState.REPLICA})
_UNCONFIRMED: Final = frozenset({CopyState.HELD, CopyState.UNKNOWN})

_DESCRIBERS: Final[dict[str, Callable[[Report], Fact | None]]] = {
    "Nodes": _nodes,
    "Configuration": _configuration,
    "Identity": _identity,
    "Routes": _routes,
    "Accounts": _accounts,
    "Streams": _streams,
    "Services": _services,
    "Backups": _backups,
}
