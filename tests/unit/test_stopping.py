"""The answer of ok-to-stop, from clusters made by hand. test_ok_to_stop.py stops the nodes."""

from __future__ import annotations

from msgspec.structs import replace

from symphony_doctor.model.cluster import ONE_SAMPLE, Cluster
from symphony_doctor.model.evidence import Missing, Reason, Seen
from symphony_doctor.model.server import Running
from symphony_doctor.output.reports.stopping import stopping_document, stopping_lines
from symphony_doctor.safety.prediction import Danger
from symphony_doctor.safety.stopping import stopping
from symphony_doctor.testing import changed as changed_node
from symphony_doctor.testing import healthy

from .edits import edited, other_cluster_name


def changed(cluster: Cluster, **streams: object) -> Cluster:
    """Return the cluster with other states of its first stream."""
    first, *others = (each for each in cluster.streams if each.state is not None and each.config.num_replicas > 1)
    assert first.state is not None
    return replace(cluster, streams=(replace(first, state=replace(first.state, **streams)), *others))


def test_one_of_three_can_be_stopped_and_two_cannot() -> None:
    cluster = healthy(3)
    one = stopping(cluster, ["node2"])
    two = stopping(cluster, ["node2", "node1"])
    assert (one.is_safe, one.unknown, one.peers_left, one.peers_needed) == (True, (), 2, 2)
    assert (two.is_safe, two.keeps_quorum) == (False, False)
    assert next(stopping_lines(one, 3)) == "Yes: node2 can be stopped now."
    assert next(stopping_lines(two, 3)) == "No: do not stop node2, node1 now."


def test_a_node_that_is_down_is_named() -> None:
    cluster = changed_node(healthy(3), "node2", running=Seen(Running(up=False, how="a test"), ""))
    assert next(stopping_lines(stopping(cluster, ["node2"]), 3)) == "Yes: node2 is already down."


def test_a_node_that_loads_its_streams_is_left_alone() -> None:
    state = Running(up=False, how="a test", loading=("ACCOUNT > ORDERS",))
    found = stopping(changed_node(healthy(3), "node2", running=Seen(state, "")), ["node2"])
    assert (found.is_safe, found.loading) == (False, ("node2",))
    assert "node2 is still loading its streams" in "\n".join(stopping_lines(found, 3))


def test_a_replica_that_is_behind_counts_for_nothing() -> None:
    cluster = healthy(3)
    state = next(each.state for each in cluster.streams if each.state is not None and each.config.num_replicas > 1)
    assert state is not None
    behind, other = state.replicas
    late = changed(replace(cluster, earlier=ONE_SAMPLE), replicas=(replace(behind, current=False, lag=90), other))
    found = stopping(late, [other.name])
    assert [(each.left, each.needed) for each in found.unavailable] == [(1, 2)]
    assert stopping(late, [behind.name]).unavailable == ()


def test_without_answers_of_the_servers_nothing_is_promised() -> None:
    cluster = healthy(3)
    silent = Missing.of(Reason.NO_CREDENTIALS)
    blind = replace(cluster, nodes=tuple(replace(node, jetstream=silent) for node in cluster.nodes))
    found = stopping(blind, ["node1"])
    assert [node for node, _ in found.unknown] == ["node1", "node2", "node3"]
    assert stopping_document(found)["ok"] is None
    assert next(stopping_lines(found, 3)) == "Unknown: do not stop node1 now."


def test_a_node_that_could_not_start_again_stays_up() -> None:
    """Somebody made a mistake in its nats.config, which no server has loaded yet."""
    where = "/node2/nats.config"
    cluster = changed_node(healthy(3), "node2", nats_config=Missing.of(Reason.INVALID, f"{where}:9:1", "expected }"))
    found = stopping(cluster, ["node2"])
    assert (found.is_safe, found.unstartable) == (False, ("node2",))
    assert "node2 could not start again" in "\n".join(stopping_lines(found, 3))
    assert stopping(cluster, ["node1"]).is_safe


def test_a_node_that_would_leave_the_cluster_stays_up() -> None:
    """Somebody changed cluster.name in its nats.config, and its server still runs with the former name."""
    cluster = edited(other_cluster_name, "node2")
    found = stopping(cluster, ["node2"])
    assert [(loss.node, loss.danger) for loss in found.dangers] == [("node2", Danger.SEPARATION)]
    assert "node2 would leave the cluster" in "\n".join(stopping_lines(found, 3))
    assert stopping_document(found)["ok"] is False
    assert stopping(cluster, ["node1"]).is_safe
