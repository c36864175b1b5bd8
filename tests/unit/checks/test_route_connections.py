"""RT011, RT012: the connections of a route. RT010 and RT002: addresses that are not servers."""

from __future__ import annotations

from typing import Any

import msgspec
import pytest
from msgspec.structs import replace

from symphony_doctor.api import Cluster, ConfiguredRoute, RouteConnection, Seen, Severity
from symphony_doctor.sources.nats import monitoring
from symphony_doctor.testing import NOW, SYSTEM, USER, changed, healthy

from .judging import found, only, silent, skipped, with_log
from .links import serving

HOUR = 3600.0


def routed(cluster: Cluster, name: str, remote: str, **fields: Any) -> Cluster:
    """Change the route to another server that one node reports."""
    node = cluster.node(name)
    assert node is not None
    routes = tuple(replace(each, **fields) if each.remote_name == remote else each for each in node.routes.get())
    return changed(cluster, name, routes=Seen(routes, "ROUTEZ"))


def between(cluster: Cluster, **fields: Any) -> Cluster:
    return routed(routed(cluster, "node1", "node2", **fields), "node2", "node1", **fields)


def pooled(nodes: int = 3) -> Cluster:
    return serving(healthy(nodes), route_pool_size=3)


def connections(*trips: float, age: float = HOUR, host: str = "10.0.0.1") -> tuple[RouteConnection, ...]:
    return tuple(RouteConnection(number, host, age, trip) for number, trip in enumerate(trips))


def test_rt011_absent_and_rt012_absent() -> None:
    """All routes are complete and fast."""
    cluster = between(pooled(), details=connections(0.001, 0.002, 0.001, 0.003))
    assert silent("RT011", cluster)
    assert silent("RT012", cluster)


@pytest.mark.parametrize("cluster", [pooled(), pooled(2), healthy()], ids=["three", "no other pair", "old bundle"])
def test_rt011_one_server_has_noticed_the_loss(cluster: Cluster) -> None:
    finding = only("RT011", routed(cluster, "node2", "node1", connections=3))
    assert finding.title == "The route between node1 and node2 has 3 of 4 connections"
    assert "about 1 in 3 accounts" in finding.detail


def test_rt011_names_a_pinned_account() -> None:
    assert "system account" in only("RT011", between(pooled(2), connections=3, accounts=())).detail
    cluster = routed(pooled(), "node1", "node3", connections=5, accounts=(SYSTEM, USER))
    cluster = routed(cluster, "node3", "node1", connections=5, accounts=(SYSTEM, USER))
    assert [each.nodes for each in found("RT011", cluster)] == [("node1", "node2"), ("node2", "node3")]


def test_rt011_near_miss_other_pool_sizes() -> None:
    """Two servers use the larger of their pools, and one connection if either has no pool."""
    assert silent("RT011", between(serving(pooled(2), "node1", route_pool_size=5), connections=6))
    assert silent("RT011", between(serving(pooled(2), "node1", route_pool_size=-1), connections=1, accounts=()))


def test_rt011_near_miss_routes_known_only_from_pings() -> None:
    """The responses to an ordinary account show that a route exists, but not its connections."""
    cluster = between(pooled(2), connections=1, accounts=())
    assert only("RT011", cluster)
    for node in cluster.nodes:
        cluster = changed(cluster, node.name, routes=Seen(node.routes.get(), "STATZ", is_inferred=True))
    assert skipped("RT011", cluster)


def test_rt011_near_miss_a_route_that_is_new_or_refused() -> None:
    """Servers open one connection after the other. Those with different system accounts refuse one."""
    assert silent("RT011", between(pooled(), connections=2, details=connections(0, 0, age=0.3)))
    assert silent("RT011", between(serving(pooled(), "node2", system_account=USER), connections=3, accounts=()))


def test_rt012_round_trip() -> None:
    finding = only("RT012", between(pooled(), details=connections(0.9, 1.2, 0.8, 0.0)))
    assert finding.title == "The route between node1 and node2 has a round trip of 800 ms"


@pytest.mark.parametrize(
    ("before", "seconds", "severity"), [(0.8, 35, Severity.INFO), (0.9, 5, Severity.INFO), (0.9, 35, Severity.WARNING)]
)
def test_one_slow_measurement_is_no_warning(before: float, seconds: int, severity: Severity) -> None:
    """After a pause of the network, late answers change the value for some seconds, and it then stays for up to 30."""
    earlier = Seen(replace(between(pooled(), details=connections(before)), observed_at=NOW - seconds), "earlier")
    cluster = replace(between(pooled(), details=connections(0.8)), earlier=earlier)
    assert (only("RT012", cluster).severity or Severity.WARNING) is severity


def test_rt012_near_miss_a_busy_moment() -> None:
    """Some pings were late, or all of those that one server sent to another one that was paused."""
    assert silent("RT012", between(pooled(), details=connections(3.0, 2.0, 0.002, 4.0)))
    fast = between(pooled(), details=connections(0.001))
    assert silent("RT012", routed(fast, "node1", "node2", details=connections(9.0, 9.0)))


def backlog(before: int, now: int, sent: int, number: int = 1) -> Cluster:
    """Return two samples of a connection, 5 seconds apart. All sizes are in MB."""
    first = routed(pooled(), "node1", "node2", details=(RouteConnection(1, "", HOUR, pending_bytes=before << 20),))
    second = RouteConnection(number, "", HOUR, pending_bytes=now << 20, sent_bytes=sent << 20)
    earlier = Seen(replace(first, observed_at=NOW - 5), "earlier")
    return replace(routed(pooled(), "node1", "node2", details=(second,)), earlier=earlier)


def test_rt012_backlog() -> None:
    title = only("RT012", backlog(20, 24, sent=10)).title
    assert "from node1 to node2" in title
    assert "backlog of 24 MB" in title


def test_rt012_near_miss_a_backlog_that_drains() -> None:
    """The route is busy but fast, the burst is new or nearly sent, or the connection is another one."""
    for cluster in (backlog(20, 24, sent=900), backlog(0, 24, sent=24), backlog(60, 2, sent=0), backlog(9, 9, 0, 2)):
        assert silent("RT012", cluster)


@pytest.mark.parametrize(
    ("text", "seconds"), [("180µs", 0.00018), ("1.5ms", 0.0015), ("2s", 2), ("1m2.5s", 62.5), ("", 0), ("9" * 999, 0)]
)
def test_round_trips_are_read_as_go_prints_them(text: str, seconds: float) -> None:
    route = {"remote_id": "N", "start": "2026-01-01T00:00:00Z", "rtt": text}
    routez = msgspec.convert({"now": "2026-01-01T00:01:00Z", "routes": [route]}, monitoring.Routez)
    (connection,) = monitoring.routes(routez)[0].details
    assert (connection.age, connection.round_trip) == (60, pytest.approx(seconds))


def closed_by(host: str, age: float) -> Cluster:
    """Return a cluster whose node2 logged resets from an address, and has a route of that age to node1."""
    line = f"[INF] {host}:60016 - rid:180 - Router connection closed: Read Error"
    cluster = with_log(healthy(), *((ago, line) for ago in (300, 200, 100)))
    return routed(cluster, "node2", "node1", details=connections(0.001, age=age))


def test_rt010_an_older_server_logs_only_the_address() -> None:
    assert only("RT010", closed_by("10.0.0.1", age=99)).nodes == ("node1", "node2")


def test_rt010_near_miss_a_health_check() -> None:
    """It comes from another host, or from that of a node whose route has never been interrupted."""
    assert silent("RT010", closed_by("10.0.0.50", age=99))
    assert silent("RT010", closed_by("10.0.0.1", age=HOUR))
    assert silent("RT010", routed(closed_by("10.0.0.50", age=99), "node2", "node1", details=()))


def only_route(*targets: str) -> Cluster:
    cluster = healthy()
    for node in cluster.nodes:
        route = ConfiguredRoute("nats:6222", "nats.config:9", targets, node.configured_routes.get()[0].probe)
        cluster = changed(cluster, node.name, configured_routes=Seen((route,), "nats.config"))
    return cluster


def test_rt002_a_name_for_all_nodes_is_an_error_once_the_cluster_is_split() -> None:
    cluster = only_route("node1", "node2", "node3")
    assert only("RT002", cluster).severity in {None, Severity.WARNING}
    split = between(cluster, remote_name="other")
    assert only("RT002", split).severity is Severity.ERROR


def test_rt002_near_miss_a_seed_node_is_not_a_load_balancer() -> None:
    """All routes lead to node1, so the routes to it are not missing."""
    assert not any(each.title.endswith(("node1", "nats:6222")) for each in found("RT002", only_route("node1")))
