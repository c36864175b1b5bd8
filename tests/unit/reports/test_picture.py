from __future__ import annotations

from itertools import combinations

import pytest
from msgspec.structs import replace

from symphony_doctor.model.overview import (
    CopyState,
    Moment,
    MomentKind,
    NodeState,
    NodeView,
    Overview,
    PlacedReplica,
    Placement,
    RouteState,
    RouteView,
)
from symphony_doctor.output.reports import FORMATS

from .builder import ACCOUNT, AT, report
from .page import with_overview

HOSTILE = "\x1b[31mno\u202ede\n7[bold]"


def cluster(
    size: int,
    *,
    states: tuple[NodeState, ...] = (),
    routes: tuple[RouteView, ...] = (),
    streams: tuple[Placement, ...] = (),
    name: str = "node{}",
) -> Overview:
    names = [name.format(at + 1) for at in range(size)]
    given = {frozenset((route.one, route.other)): route for route in routes}
    every = (RouteView(*pair, RouteState.OPEN, "open") for pair in combinations(names, 2))
    return Overview(
        nodes=tuple(
            NodeView(each, states[at] if at < len(states) else NodeState.UP, "it was tried", is_leader=at == 0)
            for at, each in enumerate(names)
        ),
        routes=tuple(given.get(frozenset((route.one, route.other)), route) for route in every),
        streams=streams,
    )


def stream(name: str, *copies: CopyState, has_leader: bool | None = True) -> Placement:
    return Placement(name, ACCOUNT, "alice", "file", 3, has_leader, tuple(map(PlacedReplica, copies)))


def lines_of(overview: Overview) -> list[str]:
    """Return the lines of the verbose report, which has the table of nodes, without their indentation."""
    text = FORMATS["terminal"](with_overview(report(), overview), width=200, verbosity=1)
    return [each.strip() for each in text.split("\n")]


def line(lines: list[str], start: str) -> list[str]:
    """Return the words of the first line that starts so: notes on a node stand below its own line."""
    return next(each for each in lines if each.startswith(start)).split()


def test_a_node_has_a_line_with_its_routes_and_its_streams() -> None:
    streams = (
        stream("KV_a", CopyState.LEADER, CopyState.REPLICA, CopyState.REPLICA),
        stream("KV_b", CopyState.NONE, CopyState.LEADER, CopyState.NONE),
    )
    lines = lines_of(cluster(3, streams=streams))
    assert line(lines, "node1") == ["node1", "up,", "meta", "leader", "2", "of", "2", "1", "1", "0"]
    assert line(lines, "node2") == ["node2", "up", "2", "of", "2", "1", "2", "0"]


def test_a_broken_route_is_counted_and_explained() -> None:
    lines = lines_of(cluster(3, routes=(RouteView("node1", "node3", RouteState.BROKEN, "nobody answers"),)))
    assert line(lines, "node1")[-3:] == ["1", "of", "2"]
    assert "node1 and node3: nobody answers" in lines


@pytest.mark.parametrize(("state", "reached"), [(RouteState.LEARNED, "2"), (RouteState.ONE_WAY, "1")])
def test_a_route_of_one_side_counts_where_it_is_listed(state: RouteState, reached: str) -> None:
    lines = lines_of(cluster(3, routes=(RouteView("node1", "node2", state, "one side", ("node2",)),)))
    assert line(lines, "node2")[-3:] == [reached, "of", "2"]


def test_what_is_not_known_is_never_a_count() -> None:
    routes = tuple(RouteView(*pair, RouteState.UNKNOWN, "unknown") for pair in combinations(("node1", "node2"), 2))
    unknown = stream("KV_a", CopyState.UNKNOWN, CopyState.UNKNOWN, has_leader=None)
    held = stream("KV_b", CopyState.HELD, CopyState.UNKNOWN, has_leader=None)
    lines = lines_of(cluster(2, states=(NodeState.UNKNOWN,) * 2, routes=routes, streams=(unknown, held)))
    assert line(lines, "node2") == ["node2", "unknown", "unknown", "?", "?", "?"]


def test_streams_in_trouble_alone_are_named_and_alike_ones_together() -> None:
    lost = [stream(f"KV_{at}", CopyState.LEADER, CopyState.OFFLINE, CopyState.REPLICA) for at in range(3)]
    other = stream("KV_other", CopyState.NONE, CopyState.ABSENT, CopyState.NONE, has_leader=False)
    fine = stream("KV_fine", CopyState.LEADER, CopyState.REPLICA, CopyState.REPLICA)
    lines = lines_of(cluster(3, states=(NodeState.UP, NodeState.DOWN), streams=(*lost, other, fine)))
    assert "- KV_0, KV_1, KV_2: offline on node2" in lines
    assert "- KV_other: no leader, missing on node2" in lines
    assert "KV_fine" not in "".join(lines)


def test_a_node_that_is_down_is_told_with_when_it_was_heard() -> None:
    seen = Overview(nodes=(NodeView("node1", NodeState.DOWN, "refuses connections", heard_at=AT - 60),))
    assert "node1 is down: refuses connections; last contact 2026-01-02 03:03:05 UTC, 60 s" in "\n".join(lines_of(seen))


def test_names_that_differ_in_their_domain_only_are_not_cut_to_the_same() -> None:
    lines = lines_of(cluster(2, name="node.site{}.example.com"))
    assert len({each for each in lines if each.startswith("node.") and " up" in each}) == 2


def test_a_single_node_has_no_routes_and_none_has_no_table() -> None:
    assert not any("routes" in each for each in lines_of(cluster(1)))
    assert not any("state" in each for each in lines_of(Overview()))


def test_hostile_names_do_not_leave_their_place() -> None:
    names = (HOSTILE, "node2")
    seen = Overview(
        nodes=tuple(NodeView(name, NodeState.DOWN, HOSTILE) for name in names),
        routes=(RouteView(*names, RouteState.BROKEN, HOSTILE),),
        streams=(stream(HOSTILE, CopyState.ABSENT, CopyState.ABSENT),),
    )
    text = "\n".join(lines_of(seen))
    assert "\x1b" not in text
    assert "\u202e" not in text
    assert "[bold]" in text


def test_streams_of_one_name_are_told_apart_by_their_accounts() -> None:
    streams = tuple(
        Placement("KV_a", ACCOUNT, name, "file", 3, has_leader=False, copies=(PlacedReplica(CopyState.NONE),) * 2)
        for name in ("alice", "bob")
    )
    assert "- KV_a of alice, KV_a of bob: no leader" in lines_of(cluster(2, streams=streams))


def moment(kind: MomentKind, at: float, node: str = "node1", *, is_over: bool = False) -> Moment:
    return Moment(at, at, node, kind, "/srv/nats.log:7", "words", is_over=is_over)


def test_since_when_is_told_as_the_logs_know_it() -> None:
    moments = (
        moment(MomentKind.STARTED, AT - 900),
        moment(MomentKind.STOPPED, AT - 60, "node2"),
        moment(MomentKind.QUORUM_LOST, AT - 58),
        moment(MomentKind.QUORUM_LOST, AT - 58),
        moment(MomentKind.ROUTE, AT - 57, is_over=True),
    )
    seen = replace(cluster(2, states=(NodeState.UP, NodeState.DOWN)), moments=moments)
    log_lines = [each for each in lines_of(seen) if each.startswith("Log of")]

    assert log_lines == [
        "Log of node2: server shut down cleanly 2026-01-02 03:03:05 UTC, 60 s before this report",
        "Log of node1: quorum lost 2026-01-02 03:03:07 UTC, 58 s before this report",
    ]


@pytest.mark.parametrize("is_well", ["nothing is wrong", "quorum was reached again"])
def test_of_what_is_over_no_time_is_told(is_well: str) -> None:
    moments = [moment(MomentKind.QUORUM_LOST, AT - 58), moment(MomentKind.STOPPED, AT - 60)]
    states: tuple[NodeState, ...] = ()
    if is_well == "quorum was reached again":
        moments.append(moment(MomentKind.QUORUM_REACHED, AT - 40))
        states = (NodeState.UP, NodeState.DOWN)
    seen = replace(cluster(2, states=states), moments=tuple(moments))

    assert "Log of" not in "".join(lines_of(seen))
