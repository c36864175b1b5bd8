"""The facts in the rows of areas without a finding. Each rests on the overview, or on checks that have passed."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from itertools import chain
from typing import Final, Literal

from msgspec import Struct
from msgspec.structs import replace

from symphony_doctor.model.overview import CopyState, NodeState, NodeView, Overview, Placement, RouteState
from symphony_doctor.model.policy import SYSTEM_BUCKETS
from symphony_doctor.model.reason import Reason
from symphony_doctor.model.report import CheckStatus, Report
from symphony_doctor.output.reports._words import duration, listing, plural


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


class AreaFact(Struct, frozen=True):
    """A statement about an area. Only one that ``is_complete`` earns a check mark."""

    text: str
    is_complete: bool = True
    count: Count | None = None


def fact_of(area: str, report: Report) -> AreaFact | None:
    """Return a statement about an area without findings; ``None`` if the evidence supports none."""
    describe = _DESCRIBERS.get(area)
    return describe(report) if describe else None


def _nodes(report: Report) -> AreaFact | None:
    """State how many nodes are up, and whether there can be further nodes. Return ``None`` if none is up.

    ``count`` repeats the text as numbers: the nodes that are up, all nodes, and whether there can be more.
    """
    nodes = report.overview.nodes
    running = [node for node in nodes if node.state is NodeState.UP]
    if not running:
        return None
    if len(nodes) == 1 and _may_have_peers(report):
        count = Count("nodes-up", 1, 1, is_partial=True)
        return AreaFact(f"{_node_group([nodes[0].name])} is up; its peers are unknown", is_complete=False, count=count)
    if len(running) == len(nodes) and _may_miss_down_nodes(report):
        count = Count("nodes-up", len(running), len(nodes), is_partial=True)
        return AreaFact(f"{len(running)} are up; there may be others", is_complete=False, count=count)
    return _share_of_running_nodes(running, nodes)


def _may_have_peers(report: Report) -> bool:
    """Tell whether the only known node may have peers, because a nats.config is unread or a stream is replicated."""
    return report.has_unread_config or any(stream.num_replicas > 1 for stream in report.overview.streams)


def _may_miss_down_nodes(report: Report) -> bool:
    """Tell whether the nodes are known only from the greeting of a server, which names only the peers that run."""
    has_member_list = any({"files", "nats"}.intersection(node.sources) for node in report.nodes)
    return report.has_unread_config and not has_member_list


def _share_of_running_nodes(running: Sequence[NodeView], nodes: Sequence[NodeView]) -> AreaFact:
    """State that, say, ``2 of 3 are up``. Add the nodes whose state is unknown, or else the running versions."""
    verb = "is" if len(running) == 1 else "are"
    text = f"{len(running)} of {len(nodes)} {verb} up"
    unknown_nodes = [node.name for node in nodes if node.state is NodeState.UNKNOWN]
    if unknown_nodes:
        text += f"; the state of {_node_group(unknown_nodes)} is unknown"
    elif versions := {node.version for node in running if node.version}:
        text += f"; nats-server {listing(sorted(versions), 3)}"
    count = Count("nodes-up", len(running), len(nodes), is_partial=bool(unknown_nodes))
    return AreaFact(text, is_complete=len(running) == len(nodes), count=count)


def _configuration(report: Report) -> AreaFact | None:
    if _nodes_agree(report, "CF001", "CF008", "CF009", "RT001", "RT004"):
        return AreaFact("the files of all nodes are valid, and agree")
    return _local_fact(report, "CF001", "the files are valid")


def _identity(report: Report) -> AreaFact | None:
    """State that the nodes share their identity, or that too few files were read to compare it."""
    if _nodes_agree(report, "ID001", "ID002"):
        return AreaFact("all nodes have the same operator and system account")
    read_nodes = [node.name for node in report.nodes if "files" in node.sources]
    if 0 < len(read_nodes) < len(report.nodes):
        extent = "not compared" if len(read_nodes) == 1 else "partly compared"
        return AreaFact(f"{extent}: only the files of {_node_group(read_nodes)} were read", is_complete=False)
    return None


def _routes(report: Report) -> AreaFact | None:
    """State how many pairs of nodes are connected, or else that their routes are at least configured."""
    routes = report.overview.routes
    open_count = sum(route.state in {RouteState.OPEN, RouteState.LEARNED} for route in routes)
    if routes and open_count == len(routes):
        return AreaFact("each node is connected to all others", count=Count("connected-pairs", open_count, len(routes)))
    if open_count:
        count = Count("connected-pairs", open_count, len(routes), is_partial=True)
        return AreaFact(
            f"{open_count} of {len(routes)} pairs of nodes report a connection", is_complete=False, count=count
        )
    # check RT002 compares the routes in the nodes' configurations
    if _nodes_agree(report, "RT002"):
        return AreaFact("configured on all nodes; no server reported its connections", is_complete=False)
    return None


def _accounts(report: Report) -> AreaFact | None:
    if _nodes_agree(report, "AC001", "AC002", "AC003"):
        return AreaFact("all nodes have the same valid JWTs")
    if _nodes_agree(report, "AC001"):
        return AreaFact("no node lacks a JWT")
    return _local_fact(report, "AC003", "the JWTs are valid")


def _streams(report: Report) -> AreaFact | None:
    """State how many streams have a leader, and whether their replicas are current.

    If no leader reported its state, the statement rests on the files. Return ``None`` if these show nothing either.
    """
    streams = report.overview.streams
    led_streams = [stream for stream in streams if _has_leading_replica(stream)]
    if not led_streams:
        # JS002 is the check for replicas whose files are missing
        if streams and _nodes_agree(report, "JS002"):
            return AreaFact("all replicas have their files; no leader reported its state", is_complete=False)
        return None
    is_partial = len(led_streams) < len(streams) or report.overview.may_lack_streams
    return _fact_on_led_streams(led_streams, is_partial=is_partial)


def _fact_on_led_streams(streams: list[Placement], *, is_partial: bool) -> AreaFact:
    """State what some streams with a leader have, as in ``35 streams have 3 current replicas``.

    ``is_partial`` means that there may be further streams. The fact counts as complete if every replica is current or
    merely lagging, because a replica is often a few messages behind while clients write.
    """
    replica_states: set[CopyState] = set()
    for stream in streams:
        replica_states.update(copy.state for copy in stream.copies)
    condition, common_replica_count = _common_condition(streams, replica_states)
    verb = "has" if len(streams) == 1 else "have"
    text = f"{_stream_group(streams)} {verb} {condition}"
    if is_partial:
        text += "; others unknown"
    # the same statement as numbers: how many streams of how many, and the replicas of each
    count = Count("led-streams", len(streams), len(streams), is_partial, common_replica_count)
    return AreaFact(text, is_complete=replica_states <= {*_CURRENT, CopyState.LAGGING}, count=count)


def _common_condition(streams: list[Placement], replica_states: set[CopyState]) -> tuple[str, int | None]:
    """Return the best phrase for what all these streams have, and the number of replicas if the phrase names one.

    The phrase is "3 current replicas", or "current replicas" if their numbers differ, or only "a leader" if any replica
    is not current. ``replica_states`` are the states that occur among their replicas.
    """
    are_all_current = replica_states <= _CURRENT and not any(stream.is_faulty for stream in streams)
    if not are_all_current:
        return "a leader", None
    replica_counts = {stream.num_replicas for stream in streams}
    if len(replica_counts) != 1:
        return "current replicas", None
    replica_count = replica_counts.pop()
    return plural(replica_count, "current replica"), replica_count


def _has_leading_replica(stream: Placement) -> bool:
    return any(copy.state is CopyState.LEADER for copy in stream.copies)


def degraded_streams(overview: Overview) -> AreaFact | None:
    """State how many streams have fewer working replicas than configured; ``None`` if no such stream is known.

    An example is ``2 of 35 have 2 of 3 replicas``. The numbers of replicas are given only if they are certain, and the
    same for all these streams.
    """
    faulty = [stream for stream in overview.streams if stream.is_faulty]
    if not faulty:
        return None
    # only a leader knows whether all replicas work, so further streams can be degraded
    is_partial = overview.may_lack_streams or any(_is_unexamined(stream) for stream in overview.streams)
    count = Count("degraded-streams", len(faulty), len(overview.streams), is_partial)
    share = f"at least {len(faulty)}" if is_partial else f"{len(faulty)} of {len(overview.streams)}"
    return _describe_degradation(faulty, share, count)


def _describe_degradation(faulty: list[Placement], share: str, count: Count) -> AreaFact:
    """Complete a statement that begins with ``share``, such as ``2 of 35``, by what is wrong with the faulty streams.

    Give their numbers of replicas if these are certain and the same for all. Otherwise count those without a leader, if
    there are any.
    """
    have = "has" if len(faulty) == 1 else "have"

    working_and_wanted = {(_working_replica_count(stream), stream.num_replicas) for stream in faulty}
    are_equally_degraded = len(working_and_wanted) == 1
    if are_equally_degraded and not any(map(_has_unconfirmed_replica, faulty)):
        working, wanted = working_and_wanted.pop()
        return AreaFact(
            f"{share} {have} {working} of {plural(wanted, 'replica')}", count=replace(count, replicas=working)
        )
    if leaderless_count := sum(stream.has_leader is False for stream in faulty):
        are = "is" if len(faulty) == 1 else "are"
        return AreaFact(f"{share} {are} degraded, {leaderless_count} of them without a leader", count=count)
    return AreaFact(f"{share} {have} a replica that is missing or behind", count=count)


def _working_replica_count(stream: Placement) -> int:
    return sum(copy.state in _WORKING for copy in stream.copies)


def _has_unconfirmed_replica(stream: Placement) -> bool:
    """Tell whether a replica was not seen, or was seen only on a disk. Such a replica may or may not work."""
    return any(copy.state in _UNCONFIRMED for copy in stream.copies)


def _is_unexamined(stream: Placement) -> bool:
    return not stream.is_faulty and _has_unconfirmed_replica(stream)


def _stream_group(streams: list[Placement]) -> str:
    """Name some streams. Without the system account, only those of Symphony's own account report their state."""
    names = {stream.stream for stream in streams if not stream.is_mirror}
    if not names.issuperset(SYSTEM_BUCKETS) or len({stream.account for stream in streams}) > 1:
        return plural(len(streams), "stream")
    noun = "buckets" if all(name.startswith("KV_") for name in names) else "streams"
    return f"Symphony's {len(streams)} {noun}"


def _services(report: Report) -> AreaFact | None:
    """State where the UI responds. If it has only given responses that show nothing, state the first of them."""
    fact = _local_fact(report, "UI001", "the UI responds")
    gaps = chain.from_iterable(result.gaps for result in report.results if result.code == "UI001")
    undocumented = next((gap.missing for gap in gaps if gap.missing.reason is Reason.UNEXPECTED_RESPONSE), None)
    if fact is None and undocumented is not None:
        return AreaFact(undocumented.why, is_complete=False)
    return fact


def _backups(report: Report) -> AreaFact | None:
    if not report.overview.backup_at:
        return None
    return AreaFact(f"the newest is {duration(report.generated_at - report.overview.backup_at)} old")


def _nodes_agree(report: Report, *codes: str) -> bool:
    """Tell whether these checks have passed, and had several nodes to compare."""
    passed = {result.code for result in report.results_of(CheckStatus.PASSED)}
    return len(report.nodes) > 1 and passed.issuperset(codes)


def _local_fact(report: Report, code: str, statement: str) -> AreaFact | None:
    """Return a statement with the nodes on which the check ``code`` has passed; ``None`` if it passed on none."""
    result = next((result for result in report.results if result.code == code), None)
    if result is None:
        return None
    if result.status is CheckStatus.PASSED:
        return AreaFact(f"{statement} on {_node_group([node.name for node in report.nodes])}")
    if result.passed_on:
        unchecked_nodes = [node.name for node in report.nodes if node.name not in result.passed_on]
        text = f"{statement} on {_node_group(result.passed_on)}; unknown on {_node_group(unchecked_nodes)}"
        return AreaFact(text, is_complete=False)
    return None


def _node_group(names: Sequence[str]) -> str:
    return listing(names) if len(names) <= _MAX_NAMES else plural(len(names), "node")


_MAX_NAMES: Final = 2
_CURRENT: Final = frozenset({CopyState.LEADER, CopyState.REPLICA, CopyState.NONE})
_WORKING: Final = frozenset({CopyState.LEADER, CopyState.REPLICA})
_UNCONFIRMED: Final = frozenset({CopyState.HELD, CopyState.UNKNOWN})

_DESCRIBERS: Final[dict[str, Callable[[Report], AreaFact | None]]] = {
    "Nodes": _nodes,
    "Configuration": _configuration,
    "Identity": _identity,
    "Routes": _routes,
    "Accounts": _accounts,
    "Streams": _streams,
    "Services": _services,
    "Backups": _backups,
}
