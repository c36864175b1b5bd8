"""JS018: nodes outside the meta group, and streams with fewer members than replicas."""

from __future__ import annotations

from msgspec.structs import replace

from symphony_doctor.diagnosis.engine.placements import placements_of
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.jetstream import MetaView, Replica, StreamState
from symphony_doctor.model.server import Running
from symphony_doctor.testing import changed, healthy, judge

from .judging import jetstream_of, only, silent, with_streams


def without_peer(name: str) -> Cluster:
    """Let the meta group and all streams have lost a node that runs."""

    def change(node: str, state: StreamState) -> StreamState | None:
        others = tuple(each for each in state.replicas if each.name != name)
        return None if node == name else replace(state, replicas=others)

    cluster = with_streams(healthy(), change)
    for node in cluster.nodes:
        reported = jetstream_of(cluster, node.name)
        replicas = tuple(Replica(each, current=True, offline=False, active=0.1, lag=0) for each in ("node2",))
        cluster = changed(
            cluster, node.name, jetstream=Seen(replace(reported, meta=MetaView("node1", 2, replicas)), "JSZ")
        )
    return cluster


def test_js018_fault_a_removed_node_runs_again() -> None:
    """No leader reports a problem: to them the streams have two members."""
    finding = only("JS018", without_peer("node3"))
    assert finding.title == "node3 is running but is not a peer of the meta group"
    assert "KV_jobs" in finding.detail


def test_js018_fault_a_stream_lost_a_member() -> None:
    """All nodes are peers, and one stream has two members for three replicas."""

    def change(_: str, state: StreamState) -> StreamState:
        return replace(state, replicas=state.replicas[:1]) if state.config.name == "KV_symphony_usage" else state

    finding = only("JS018", with_streams(healthy(), change))
    assert finding.title == "Stream KV_symphony_usage has 2 of 3 configured replicas"
    assert finding.remedies[0].lines == (
        "nats kv edit symphony_usage --replicas 2",
        "nats kv edit symphony_usage --replicas 3",
    )
    (faulty,) = [each for each in placements_of(with_streams(healthy(), change)) if each.is_faulty]
    assert (faulty.stream, faulty.unplaced) == ("KV_symphony_usage", 1)


def test_js018_near_miss_servers_that_wait_for_the_meta_group() -> None:
    """After a start without a quorum each server leads its streams alone, until it hears of their Raft groups."""

    def change(_: str, state: StreamState) -> StreamState:
        return replace(state, replicas=(), raft_group="")

    assert judge("JS018", with_streams(healthy(), change)).findings == ()


def test_js018_near_miss_a_node_that_is_down() -> None:
    """It is still a peer, and QU002 reports it."""
    cluster = changed(healthy(), "node3", running=Seen(Running(up=False, how="refused"), "INFO"))
    assert judge("JS018", cluster).findings == ()


def test_js018_absent_in_a_healthy_cluster() -> None:
    """All nodes are peers."""
    assert silent("JS018", healthy())
