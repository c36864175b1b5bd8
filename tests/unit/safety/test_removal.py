"""The plan of ``remove-node``."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from symphony_doctor.model.action import Refusal
from symphony_doctor.model.cluster import Cluster, HeldStream
from symphony_doctor.model.evidence import Missing, Reason, Seen
from symphony_doctor.model.jetstream import Consumer, StreamState
from symphony_doctor.model.lookup import node_of, reported_consumers
from symphony_doctor.output.reports.removal import balancer_advice, completion_lines, plan_text
from symphony_doctor.safety.removal import RemovalPlan, Treatment, Unready, deleted_consumers, is_known, plan_removal
from symphony_doctor.testing import changed, healthy
from symphony_doctor.testing.judging import rebuilt
from symphony_doctor.testing.parts import USER, stream_state


def _with(cluster: Cluster, stream: StreamState) -> Cluster:
    nodes = []
    for node in cluster.nodes:
        assert isinstance(node.jetstream, Seen)
        state = node.jetstream.value
        states = (*state.streams, stream) if node.name == stream.leader else state.streams
        held = tuple(HeldStream(each.account, each.config, each) for each in states)
        nodes.append(replace(node, jetstream=Seen(replace(state, streams=states), "JSZ"), streams=Seen(held, "JSZ")))
    return rebuilt(cluster, nodes)


def _plan(cluster: Cluster, name: str, *, has_access: bool = True) -> RemovalPlan:
    found = plan_removal(cluster, name, lambda _: has_access)
    assert isinstance(found, RemovalPlan), found
    return found


def _refusal(cluster: Cluster, name: str) -> Refusal:
    found = plan_removal(cluster, name, lambda _: True)
    assert isinstance(found, Refusal), found
    return found


def test_five_replicas_become_three_and_the_routes_go() -> None:
    removal = _plan(healthy(5), "node5")
    assert {(each.treatment, each.replicas) for each in removal.streams if each.had == 5} == {(Treatment.LOWER, 3)}
    assert removal.routes == tuple((f"node{number}", "node5:6222") for number in range(1, 5))
    assert "Scale down to 3 replicas" in plan_text(removal, completion_lines(removal))


def test_a_view_of_a_system_bucket_keeps_its_one_replica() -> None:
    for name, treatment in (("node1", Treatment.MOVE), ("node2", Treatment.KEEP)):
        (view,) = (each for each in _plan(healthy(4), name).streams if each.had == 1)
        assert (view.treatment, view.replicas) == (treatment, 1)


@pytest.mark.parametrize(("has_access", "treatment"), [(True, Treatment.RAISE), (False, Treatment.KEEP)])
def test_a_single_copy_on_another_node_is_scaled_for_its_restart(*, has_access: bool, treatment: Treatment) -> None:
    cluster = _with(healthy(4), stream_state("ONE", USER, ["node1"]))
    (one,) = (each for each in _plan(cluster, "node4", has_access=has_access).streams if each.name == "ONE")
    assert (one.treatment, bool(one.why_few)) == (treatment, not has_access)


def test_a_stream_whose_tag_no_other_node_has_is_refused() -> None:
    stream = stream_state("PINNED", USER, ["node4"])
    stream = replace(stream, config=replace(stream.config, settings=(("placement.tags.0", '"ssd"'),)))
    assert "PINNED" in _refusal(_with(healthy(4), stream), "node4").reason


def test_the_only_copy_is_not_moved_from_a_full_node() -> None:
    cluster = _with(healthy(4), stream_state("ONE", USER, ["node4"]))
    state = cluster.nodes[3].jetstream.get()
    full = Seen(replace(state, storage=state.max_storage + 1), "JSZ")
    assert "node4 is full" in _refusal(changed(cluster, "node4", jetstream=full), "node4").reason


def _running(version: str, *servers: str) -> Cluster:
    """Return four nodes of a version, with the stream ONE on some servers."""
    cluster = _with(healthy(4), stream_state("ONE", USER, list(servers)))
    for node in cluster.nodes:
        cluster = changed(cluster, node.name, server=Seen(replace(node.server.get(), version=version), "VARZ"))
    return cluster


@pytest.mark.parametrize(
    ("version", "expected"),
    [("2.11.11", False), ("2.12.2", False), ("2.12.8", True), ("2.14.6", True), ("2.15.1", False)],
)
def test_a_single_copy_moves_through_a_second_replica_if_a_crash_could_delete_it(
    version: str, *, expected: bool
) -> None:
    removal = _plan(_running(version, "node4"), "node4", has_access=False)
    (one,) = (plan for plan in removal.streams if plan.name == "ONE")
    assert (one.treatment, one.needs_second_replica) == (Treatment.MOVE, expected)


@pytest.mark.parametrize(("doubled", "replicas"), [((), 2), (((USER, "ONE"),), 1)])
def test_only_a_second_replica_of_the_move_is_removed_again(
    doubled: tuple[tuple[str, str], ...], replicas: int
) -> None:
    removal = plan_removal(_running("2.12.8", "node4", "node1"), "node4", lambda _: False, doubled=doubled)
    assert [plan.replicas for plan in removal.streams if plan.name == "ONE"] == [replicas]


def test_three_nodes_must_remain() -> None:
    assert "2 nodes would remain" in _refusal(healthy(3), "node3").reason


def test_another_node_that_is_down_is_refused_at_once() -> None:
    cluster = healthy(5)
    running = cluster.nodes[1].running
    assert isinstance(running, Seen)
    down = replace(running.value, up=False)
    refusal = _refusal(changed(cluster, "node2", running=Seen(down, "port")), "node5")
    assert ("node2" in refusal.reason, isinstance(refusal, Unready)) == (True, False)


def test_a_server_that_does_not_list_its_streams_is_not_taken_for_empty() -> None:
    unknown = Missing.of(Reason.UNKNOWN, detail="its streams")
    assert isinstance(_refusal(changed(healthy(4), "node4", jetstream=unknown), "node4"), Unready)


@pytest.mark.parametrize(("version", "expected"), [("2.12.8", ("KV_jobs > reader",)), ("2.15.1", ())])
def test_older_servers_delete_a_consumer_without_a_durable_name(version: str, expected: tuple[str, ...]) -> None:
    cluster = healthy(5)
    server = cluster.nodes[0].server
    state = cluster.nodes[0].jetstream
    assert isinstance(server, Seen)
    assert isinstance(state, Seen)
    reader = Consumer(USER, "KV_jobs", "reader", "node1", 0, 0, 0, 0, True, False, 0.0, is_durable=True)  # noqa: FBT003
    cluster = changed(
        cluster,
        "node1",
        server=Seen(replace(server.value, version=version), "VARZ"),
        jetstream=Seen(replace(state.value, consumers=(reader,)), "JSZ"),
    )
    assert deleted_consumers(cluster, _plan(cluster, "node5"), ()) == expected


def test_a_consumer_that_several_servers_report_counts_once_and_by_its_leader() -> None:
    cluster = healthy(5)
    reader = Consumer(USER, "KV_jobs", "reader", "", 0, 0, 0, 0, True, False, 0.0, is_durable=True, num_replicas=2)  # noqa: FBT003
    reports = {"node1": reader, "node2": replace(reader, leader="node2", acknowledged=7), "node3": reader}
    for name, report in reports.items():
        state = replace(node_of(cluster, name).jetstream.get(), consumers=(report,))
        cluster = changed(cluster, name, jetstream=Seen(state, "JSZ"))
    assert reported_consumers(*cluster.nodes) == [reports["node2"]]
    assert [plan.consumers for plan in _plan(cluster, "node5").streams if plan.consumers] == [("reader",)]


def test_a_part_of_a_name_is_not_a_node() -> None:
    assert [is_known(healthy(4), each) for each in ("node4", "node", "4", "")] == [True, False, False, False]


def test_each_line_of_the_load_balancer_is_named() -> None:
    cluster = healthy(4)
    advice = balancer_advice(cluster, cluster.node("node4"), "node4")
    assert sorted(line.split()[5] for line in advice) == ["node4:4222", "node4:8083", "node4:9222"]
