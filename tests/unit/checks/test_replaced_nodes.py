"""RT013: a machine that was replaced, and runs again."""

from __future__ import annotations

from msgspec.structs import replace

from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.jetstream import StreamState
from symphony_doctor.model.lookup import items_of, node_of
from symphony_doctor.testing import changed, healthy

from .judging import causes, only, silent, with_log, with_streams

REFUSAL = "[ERR] 10.0.0.9:4711 - rid:7 - authentication error"


def _without_route(cluster: Cluster, name: str, target: str) -> Cluster:
    routes = items_of(node_of(cluster, name).configured_routes)
    kept = tuple(route for route in routes if route.targets != (target,))
    return changed(cluster, name, configured_routes=Seen(kept, "nats.config"))


def _beside_three_nodes() -> Cluster:
    """Return a cluster in which no node has a route to node4, which holds no replica."""

    def moved(_: str, state: StreamState) -> StreamState:
        replicas = tuple(replica for replica in state.replicas if replica.name != "node4")
        return replace(state, leader="node1" if state.leader == "node4" else state.leader, replicas=replicas)

    cluster = with_streams(healthy(4), moved)
    for name in ("node1", "node2", "node3"):
        cluster = _without_route(cluster, name, "node4")
    return cluster


def _refusing(*ages: int) -> Cluster:
    refusals = ((age, REFUSAL) for age in ages)
    return with_log(healthy(), *refusals, (0, "[INF] JetStream cluster new metadata leader: node1/c"))


def test_rt013_absent() -> None:
    """All servers are nodes, and no route is refused."""
    assert silent("RT013", healthy())
    assert silent("RT013", healthy(4))


def test_rt013_fault_an_old_node_is_connected() -> None:
    """node4 does not know its successor node3. The missing routes and the even number follow from that."""
    cluster = _without_route(_beside_three_nodes(), "node4", "node3")
    assert only("RT013", cluster).title == "The replaced node node4 is back"
    assert {*causes(cluster, "RT002", "RT013").values()} == {"RT013"}


def test_rt013_near_miss_a_new_node_that_the_others_do_not_list_yet() -> None:
    """node4 has routes to all other nodes."""
    assert silent("RT013", _beside_three_nodes())


def test_rt013_fault_the_password_keeps_an_old_node_out() -> None:
    """All nodes are connected, and one of them refuses a route login every second."""
    assert "10.0.0.9" in only("RT013", _refusing(*range(20, 0, -1))).title


def test_rt013_near_miss_the_old_node_was_stopped() -> None:
    """The refusals ended a minute ago."""
    assert silent("RT013", _refusing(*range(80, 60, -1)))


def _flooded(*, is_truncated: bool) -> Cluster:
    """Return a cluster in which the log of node2 has 500 refusals in its last two seconds, and nothing earlier."""
    return with_log(healthy(), *[(2, REFUSAL)] * 250, *[(0, REFUSAL)] * 250, truncated=is_truncated)


def test_rt013_fault_the_refusals_fill_the_part_of_the_log_that_is_read() -> None:
    """NATS 2.10 reconnects a refused route without a pause."""
    assert "10.0.0.9" in only("RT013", _flooded(is_truncated=True)).title


def test_rt013_near_miss_a_short_burst_in_a_whole_log() -> None:
    """The log shows that the refusals began two seconds ago."""
    assert silent("RT013", _flooded(is_truncated=False))
