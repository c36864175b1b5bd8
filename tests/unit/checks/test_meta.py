"""JS006: one leader of the meta group for all servers."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.evidence import EvidenceState, Missing, Seen
from symphony_doctor.model.server import Running
from symphony_doctor.testing import NOW, changed, healthy, judge

from .judging import jetstream_of, only, silent, skipped


def following(cluster: Cluster, node: str, leader: str) -> Cluster:
    reported = jetstream_of(cluster, node)
    assert reported.meta is not None
    return changed(cluster, node, jetstream=Seen(replace(reported, meta=replace(reported.meta, leader=leader)), "JSZ"))


def started(cluster: Cluster, node: str, seconds_ago: float) -> Cluster:
    there = cluster.node(node)
    assert there is not None
    assert isinstance(there.server, Seen)
    return changed(cluster, node, server=Seen(replace(there.server.value, started_at=NOW - seconds_ago), "VARZ"))


@pytest.mark.parametrize("nodes", [2, 3, 5])
def test_js006_absent_with_one_leader(nodes: int) -> None:
    """All servers name the same leader."""
    assert silent("JS006", healthy(nodes))


def test_js006_near_miss_standalone_server() -> None:
    """A single server has no meta group, and needs no leader."""
    assert jetstream_of(healthy(1), "node1").meta is None
    assert silent("JS006", healthy(1))


def test_js006_near_miss_server_that_has_just_started() -> None:
    """A server that came back two seconds ago has not heard of the leader that the others follow."""
    assert silent("JS006", started(following(healthy(), "node3", ""), "node3", 2))


def test_js006_near_miss_leader_by_another_name_than_the_directory() -> None:
    """The leader is named by its server name, which the directories need not bear."""
    cluster = healthy()
    for node in cluster.nodes:
        cluster = following(cluster, node.name, "symphony-a.example.com")
    assert silent("JS006", cluster)


def test_js006_near_miss_a_server_that_was_not_heard() -> None:
    """A server that did not answer follows nobody otherwise: the check is skipped and says for which."""
    cluster = changed(healthy(), "node2", jetstream=Missing(EvidenceState.TIMED_OUT, "JSZ was not answered in time"))
    assert skipped("JS006", cluster).startswith("node2: ")


def leaderless(seconds_ago: float) -> Cluster:
    cluster = healthy()
    for node in cluster.nodes:
        cluster = started(following(cluster, node.name, ""), node.name, seconds_ago)
    return cluster


def test_js006_near_miss_all_have_just_started() -> None:
    """Right after a start of all nodes the election is under way: look again, and force no quorum."""
    assert "just started" in skipped("JS006", leaderless(2))
    down = changed(leaderless(2), "node3", running=Seen(Running(up=False, how="refuses"), "n"))
    assert judge("JS006", down).findings


def test_js006_fault_no_leader() -> None:
    """No server names a leader, for longer than an election takes."""
    finding = only("JS006", leaderless(11))
    assert finding.title == "The meta group has no leader"
    assert finding.nodes == ("node1", "node2", "node3")


def test_js006_fault_one_server_without() -> None:
    """A server that has been up for long and knows no leader while the others do is cut off."""
    finding = only("JS006", following(healthy(), "node3", ""))
    assert (finding.nodes, finding.title) == (("node3",), "node3 sees no meta leader")
    assert finding.remedies[0].lines == ("ping -M do -c 3 -s 1472 node1", "ping -M do -c 3 -s 1172 node1")


def test_js006_fault_one_server_without_a_route_has_no_packets_to_try() -> None:
    """Without a route, the size of packets is not the cause."""
    cluster = changed(following(healthy(), "node3", ""), "node3", routes=Seen((), "ROUTEZ"))
    for name in ("node1", "node2"):
        cluster = changed(cluster, name, routes=Seen((), "ROUTEZ"))
    assert not [each for each in only("JS006", cluster).remedies if "ping" in str(each.lines)]


def test_js006_fault_split() -> None:
    """Two leaders, each with followers: the cluster is split."""
    cluster = healthy(5)
    for name in ("node4", "node5"):
        cluster = following(cluster, name, "node4")
    finding = only("JS006", cluster)
    assert finding.title == "The cluster is split: the servers follow different meta leaders"
    assert "node1 and node4 each lead" in finding.detail


@pytest.mark.parametrize(
    ("seconds", "young"), [(-9.9, True), (9.9, True), (10.0, False), (10.5, False), (-11.0, False)]
)
def test_js006_near_miss_ten_seconds_to_settle(seconds: float, young: bool) -> None:  # noqa: FBT001
    """Ten seconds after its start, by a clock that may be ahead, a server has no excuse."""
    cluster = started(following(healthy(), "node3", ""), "node3", seconds)
    assert bool(judge("JS006", cluster).findings) is not young


def test_js006_fault_of_a_minority_offers_to_force_its_quorum() -> None:
    """Only a minority of the servers is up, so they cannot elect a leader by themselves."""
    cluster = healthy(5)
    for name in ("node1", "node2"):
        cluster = following(cluster, name, "")
    for name in ("node3", "node4", "node5"):
        stopped = Seen(Running(up=False, how="refuses"), "n")
        cluster = changed(cluster, name, running=stopped, jetstream=Missing(EvidenceState.UNREACHABLE, "refuses", "n"))
    assert any('{"quorum_needed":2}' in line for line in only("JS006", cluster).remedies[1].lines)


def test_js006_fault_of_a_majority_forces_no_quorum() -> None:
    """The servers have enough votes, so something else keeps them from an election."""
    cluster = healthy(5)
    for node in cluster.nodes:
        cluster = following(cluster, node.name, "")
    finding = only("JS006", cluster)
    assert (finding.subject.kind, finding.subject.name) == ("cluster", "meta leader")
    assert {entry.actual for entry in finding.evidence} == {"no leader"}
    assert not any("META.RESCUE" in line for each in finding.remedies for line in each.lines)
    cut_off = only("JS006", following(healthy(), "node3", ""))
    assert [entry.actual for entry in cut_off.evidence] == ["node1", "node1", "no leader"]
    assert not any("META.RESCUE" in line for each in cut_off.remedies for line in each.lines)


def test_js006_fault_split_names_all_nodes() -> None:
    """Where two leaders are followed and a third server knows none, every server is concerned."""
    cluster = following(following(healthy(), "node2", "node2"), "node3", "")
    assert only("JS006", cluster).nodes == ("node1", "node2", "node3")


def test_js006_may_pass_by_itself() -> None:
    from symphony_doctor.testing import installed_checks

    assert next(check for check in installed_checks() if check.code == "JS006").transient
