"""QU001 to QU004: how many nodes there are, and how many are up."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from symphony_doctor.changes.session.restarter import operation_for
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.command import Operation
from symphony_doctor.model.evidence import EvidenceState, Missing, Seen
from symphony_doctor.model.finding import Severity
from symphony_doctor.model.instance import Instance
from symphony_doctor.model.jetstream import Assignment, MetaStore, MetaView, Replica
from symphony_doctor.model.raft import peer_id
from symphony_doctor.model.server import Running
from symphony_doctor.testing import SYSTEM, USER, changed, healthy, judge
from symphony_doctor.workflows.fix.restarts import restarts_of
from tests.unit.held_streams import with_meta_log

from .judging import jetstream_of, only, silent, skipped, with_log


def down(cluster: Cluster, *names: str) -> Cluster:
    for name in names:
        cluster = changed(cluster, name, running=Seen(Running(up=False, how="connection refused"), "INFO"))
    return cluster


@pytest.mark.parametrize("nodes", [2, 3, 4, 5])
def test_qu001_absent_with_all_nodes_up(nodes: int) -> None:
    """Clusters of two to five nodes, all of them up."""
    assert silent("QU001", healthy(nodes))


@pytest.mark.parametrize(("nodes", "lost"), [(3, 1), (4, 1), (5, 2)])
def test_qu001_near_miss_exactly_the_majority(nodes: int, lost: int) -> None:
    """As many nodes down as the cluster tolerates: writes go on."""
    assert silent("QU001", down(healthy(nodes), *(f"node{number}" for number in range(1, lost + 1))))


def test_qu001_near_miss_nodes_not_known_to_be_down() -> None:
    """Nodes that could not be looked at are not known to be down."""
    cluster = healthy()
    for name in ("node2", "node3"):
        cluster = changed(cluster, name, running=Missing(EvidenceState.TIMED_OUT, "no answer"))
    assert judge("QU001", cluster).findings == ()


@pytest.mark.parametrize(("nodes", "lost", "title"), [
    (3, 2, "Quorum is lost: 1 of 3 nodes is up, 2 are needed"),
    (5, 3, "Quorum is lost: 2 of 5 nodes are up, 3 are needed"),
    (4, 2, "Quorum is lost: 2 of 4 nodes are up, 3 are needed"),
    (2, 1, "Quorum is lost: 1 of 2 nodes is up, 2 are needed"),
])  # fmt: skip
def test_qu001_fault_in_clusters_of_all_sizes(nodes: int, lost: int, title: str) -> None:
    """More nodes down than tolerated: the numbers of the title are right for each size."""
    cluster = down(healthy(nodes), *(f"node{number}" for number in range(1, lost + 1)))
    assert only("QU001", cluster).title == title
    assert silent("QU002", cluster)


@pytest.mark.parametrize("nodes", [2, 3, 4, 5])
def test_qu002_absent_with_all_nodes_up(nodes: int) -> None:
    """Clusters of two to five nodes: with two, both are the majority and none is down."""
    assert silent("QU002", healthy(nodes))


def test_qu002_near_miss_one_of_five_down() -> None:
    """Five nodes of which one is down can lose another one."""
    assert silent("QU002", down(healthy(5), "node4"))


def test_qu002_near_miss_a_node_that_could_not_be_asked() -> None:
    """One node of five is down and one could not be asked: whether two are left to lose is not known."""
    cluster = changed(down(healthy(5), "node4"), "node5", running=Missing(EvidenceState.TIMED_OUT, "no answer"))
    assert judge("QU002", cluster).findings == ()


@pytest.mark.parametrize(("nodes", "lost"), [(3, 1), (4, 1), (5, 2)])
def test_qu002_fault_exactly_the_majority(nodes: int, lost: int) -> None:
    """One more loss stops all writes."""
    finding = only("QU002", down(healthy(nodes), *(f"node{number}" for number in range(1, lost + 1))))
    assert finding.nodes == tuple(f"node{number}" for number in range(1, lost + 1))
    assert "the minimum for a quorum" in finding.detail


def test_qu002_fault_names_the_streams_that_need_the_nodes() -> None:
    """The majority of their replicas is down; one replica of three is not missed."""
    on = {"ALONE": ("node2",), "PAIR": ("node1", "node2", "node3"), "ORDERS": ("node2", "node3", "node4")}
    cluster = healthy(5)
    for node in cluster.nodes:
        store = replace(node.store.get(), meta=Seen(meta_store(on), "_meta_"))
        cluster = changed(cluster, node.name, store=Seen(store, "storage"))
    found = only("QU002", down(cluster, "node1", "node2"))
    assert "Unavailable until node1 and node2 " in found.detail
    assert ": ALONE of account alice and PAIR of account alice." in found.detail
    # without a quorum no stream takes anything
    assert "Unavailable" not in only("QU001", down(cluster, "node1", "node2", "node3")).detail


def meta_store(on: dict[str, tuple[str, ...]]) -> MetaStore:
    """Return a meta group that knows streams on the servers of these names."""
    assigned = (
        Assignment(USER, stream, len(names), "file", tuple(map(peer_id, names))) for stream, names in on.items()
    )
    return MetaStore(SYSTEM, 5, tuple(peer_id(f"node{number}") for number in range(1, 6)), 9, tuple(assigned))


@pytest.mark.parametrize("nodes", [1, 3, 5])
def test_qu003_absent_in_odd_clusters(nodes: int) -> None:
    """One, three and five nodes."""
    assert silent("QU003", healthy(nodes))


def test_qu003_near_miss_three_nodes_one_down() -> None:
    """A node that is down is still a node: three of which two are up is no cluster of two."""
    assert silent("QU003", down(healthy(3), "node2"))


def test_qu003_near_miss_ghost_in_the_meta_group() -> None:
    """A peer that the meta group still counts is no node: three nodes and a ghost are three."""
    from msgspec.structs import replace

    from symphony_doctor.model.jetstream import MetaPeer

    cluster = healthy()
    for node in cluster.nodes:
        assert isinstance(node.meta_group, Seen)
        group = replace(node.meta_group.value, size=4, peers=(*node.meta_group.value.peers, MetaPeer("G", "node4")))
        cluster = changed(cluster, node.name, meta_group=Seen(group, "RAFTZ"))
    assert silent("QU003", cluster)


@pytest.mark.parametrize(
    ("nodes", "detail"),
    [
        (2, "If one of the two nodes fails, the quorum will be lost, and writes will stop."),
        (4, "4 nodes tolerate 1 failed node, the same as 3 nodes."),
    ],
)
def test_qu003_fault_explains_the_consequence(nodes: int, detail: str) -> None:
    """Two and four nodes tolerate what one and three do."""
    assert only("QU003", healthy(nodes)).detail == detail


@pytest.mark.parametrize("nodes", [1, 2, 3, 4, 5])
def test_qu004_absent_with_all_nodes_up(nodes: int) -> None:
    """Clusters of one to five nodes, all of them up."""
    assert silent("QU004", healthy(nodes))


@pytest.mark.parametrize(("nodes", "lost"), [(3, 1), (4, 1), (5, 2), (5, 3), (2, 1)])
def test_qu004_near_miss_the_quorum_is_at_risk_or_lost(nodes: int, lost: int) -> None:
    """QU002 and QU001 say more: a node that is down is told once."""
    assert silent("QU004", down(healthy(nodes), *(f"node{number}" for number in range(1, lost + 1))))


def test_qu004_near_miss_a_node_that_could_not_be_asked() -> None:
    """A node of which nothing is known is not known to be down."""
    cluster = changed(healthy(5), "node5", running=Missing(EvidenceState.TIMED_OUT, "no answer"))
    assert judge("QU004", cluster).findings == ()


def test_qu004_fault_one_of_five() -> None:
    """One of five is down: nothing else would say so."""
    finding = only("QU004", down(healthy(5), "node4"))
    assert finding.nodes == ("node4",)
    assert finding.title == "node4 is down"
    assert finding.detail == "4 of 5 nodes are up; 3 are needed."


def test_qu004_fault_one_is_down_and_one_could_not_be_asked() -> None:
    """Whether the quorum is at risk is not known; that a node is down is."""
    cluster = changed(down(healthy(5), "node4"), "node5", running=Missing(EvidenceState.TIMED_OUT, "no answer"))
    cluster = changed(cluster, "node3", running=Seen(Running(up=False, how="connection refused"), "INFO"))
    (finding,) = judge("QU004", cluster).findings
    assert finding.nodes == ("node3", "node4")
    assert "2 of 5 nodes are up" in finding.detail
    assert " 1 is unknown" in finding.detail
    assert " 3 are needed" in finding.detail


def test_qu001_fault_tells_the_quorum_of_those_that_are_left() -> None:
    """Of five nodes two are up: their majority is two, and the finding is of the cluster, seen at every node."""
    finding = only("QU001", down(healthy(5), "node1", "node2", "node3"))
    (rescue,) = (remedy for remedy in finding.remedies if remedy.action == "meta.rescue")
    assert any('{"quorum_needed":2}' in line for line in rescue.lines)
    assert (finding.subject.kind, finding.subject.name) == ("cluster", "quorum")
    assert [(entry.source, entry.actual) for entry in finding.evidence] == [
        ("node1", "down: connection refused"),
        ("node2", "down: connection refused"),
        ("node3", "down: connection refused"),
        ("node4", "up: its server responds"),
        ("node5", "up: its server responds"),
    ]


@pytest.mark.parametrize(("version", "offers"), [("2.15.1", [True]), ("2.12.4", [])])
def test_a_forced_quorum_is_a_last_resort_for_servers_that_support_it(version, offers):
    cluster = changed(down(healthy(), "node1", "node2"), "node3", version=Seen(version, "VARZ"))
    remedies = only("QU001", cluster).remedies
    assert [remedy.is_last_resort for remedy in remedies if remedy.action == "meta.rescue"] == offers


def hanging(*names):
    cluster = down(healthy(), *names)
    for name in names:
        cluster = changed(cluster, name, running=Seen(Running(up=False, how="no response", hangs=True), "INFO"))
    return cluster


def test_servers_that_the_quorum_needs_are_resumed_before_any_restart():
    resume, *others = only("QU001", hanging("node1", "node2")).remedies
    assert [line.split()[:3] for line in resume.lines] == [["symphony-doctor", "fix", "--restart"]]
    assert restarts_of(resume.procedure) == {"node1": Operation.RESTART, "node2": Operation.RESTART}
    assert not any(restarts_of(remedy.procedure) for remedy in others)


def test_a_server_that_hangs_is_restarted_if_that_loses_nothing():
    cluster = hanging("node2")
    assert only("QU002", with_meta_log(cluster, "node2")).remedies[0].title.startswith("Restart Symphony on node2")
    assert not restarts_of(only("QU002", changed(cluster, "node2", directory=None)).remedies[0].procedure)


def test_a_single_instance_that_is_down_has_no_quorum_to_rescue() -> None:
    finding = only("QU004", down(healthy(1), "node1"))
    assert finding.severity is Severity.CRITICAL
    assert [remedy for remedy in finding.remedies if remedy.action == "meta.rescue"] == []


@pytest.mark.parametrize("code", ["QU001", "QU002", "QU004"])
def test_what_is_up_may_change_by_itself(code: str) -> None:
    from symphony_doctor.testing import installed_checks

    assert next(check for check in installed_checks() if check.code == code).transient


def test_qu003_near_miss_no_node_at_all() -> None:
    """Of no node nothing is said, though none is an even number."""
    from symphony_doctor.testing import rebuilt

    assert skipped("QU003", rebuilt(healthy(), [])) == "no node found"


def test_qu003_fault_is_of_the_size_of_the_cluster() -> None:
    """Every node is evidence of the number, with where it is known from."""
    finding = only("QU003", healthy(2))
    assert (finding.subject.kind, finding.subject.name) == ("cluster", "size")
    assert finding.nodes == ("node1", "node2")


def with_removed(cluster: Cluster, *removed: str) -> Cluster:
    """Let every server count peers that no node is: nodes that were stopped and taken out of the routes."""
    gone = tuple(Replica(each, current=False, offline=True, active=900, lag=0, peer=peer_id(each)) for each in removed)
    for node in cluster.nodes:
        reported = node.jetstream.get()
        assert reported.meta is not None
        meta = replace(reported.meta, size=reported.meta.size + len(gone), replicas=(*reported.meta.replicas, *gone))
        cluster = changed(cluster, node.name, jetstream=Seen(replace(reported, meta=meta), "JSZ"))
    return cluster


def test_qu001_fault_removed_nodes_still_count_as_peers() -> None:
    """Two of five nodes were removed from the routes alone: with one of the other three down, writes are refused."""
    finding = only("QU001", down(with_removed(healthy(3), "node4", "node5"), "node1"))
    assert finding.title == "Quorum is lost: 2 of 5 peers are up, 3 are needed"
    assert "nodes node4 and node5 still count" in finding.detail
    assert "nats server cluster peer-remove Oyyg2pT3 -f" in finding.remedies[-1].lines


def test_qu001_fault_removed_peers_are_known_from_a_follower_too() -> None:
    """The leader has just given up, and one server still follows it: that one leaves itself out of the peers."""
    cluster = down(with_removed(healthy(3), "node4", "node5"), "node1")
    cluster = changed(cluster, "node1", jetstream=Missing(EvidenceState.UNREACHABLE, "node1 is down"))
    for name, leader in (("node2", ""), ("node3", "node2")):
        reported = jetstream_of(cluster, name)
        assert reported.meta is not None
        others = tuple(
            Replica(each, current=False, offline=each != "node2", active=20, lag=0, peer=peer_id(each))
            for each in ("node1", "node2", "node4", "node5")
        )
        cluster = changed(cluster, name, jetstream=Seen(replace(reported, meta=MetaView(leader, 5, others)), "JSZ"))
    assert "nodes node4 and node5 still count" in only("QU001", cluster).detail


def test_qu002_near_miss_removed_nodes_and_none_is_down() -> None:
    """All nodes are up: JS007 says that no other one may fail, with the command that ends it."""
    cluster = with_removed(healthy(3), "node4", "node5")
    assert silent("QU002", cluster)
    assert [finding.severity for finding in judge("JS007", cluster).findings] == [Severity.ERROR] * 2


def test_js007_near_miss_there_is_redundancy_left() -> None:
    """Five nodes and one removed peer: the quorum is 4 of 6, and one more node may fail."""
    (finding,) = judge("JS007", with_removed(healthy(5), "node6")).findings
    assert finding.severity is None


def test_qu003_near_miss_only_greetings_were_read() -> None:
    """Two servers that greet can be two of three."""
    cluster = healthy(2)
    late = Missing(EvidenceState.TIMED_OUT, "not read in time")
    for node in cluster.nodes:
        cluster = changed(cluster, node.name, nats_config=late, server=late)
    assert skipped("QU003", cluster) == "the number of nodes is unknown"


@pytest.mark.parametrize(
    ("is_running", "last_line", "operation"),
    [
        (True, "[INF] Server Exiting..", Operation.RESTART),
        (True, "[INF] Starting nats-server", Operation.START),
        (False, "[INF] Server Exiting..", Operation.START),
    ],
    ids=["wizard", "starting", "stopped"],
)
def test_only_a_process_that_has_started_no_server_is_restarted(is_running, last_line, operation) -> None:
    """A start has no effect on a service that shows the setup wizard."""
    cluster = with_log(down(healthy(), "node2"), (9, "[INF] Initiating Shutdown..."), (5, last_line))
    cluster = changed(cluster, "node2", instance=Seen(Instance("symphony", is_running=is_running), "systemd"))
    steps = only("QU002", cluster).remedies[0].commands
    assert [step.operation for step in steps if step.operation] == [operation]
    assert operation_for(cluster.node("node2")) is operation


def test_a_blank_node_is_not_started_with_one_that_is_only_down() -> None:
    absent = Missing(EvidenceState.ABSENT, "it does not exist")
    cluster = changed(down(healthy(5), "node2", "node4"), "node4", nats_config=absent, symphony_config=absent)
    assert only("QU002", cluster).remedies[0].title.startswith("Start Symphony on node2 and check")
