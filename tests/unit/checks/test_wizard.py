"""ID004: the setup wizard ran on a node by itself."""

from __future__ import annotations

from pathlib import Path

import pytest

from symphony_doctor.lab.identity import create_identity
from symphony_doctor.lab.layout import write_node
from symphony_doctor.model.cluster import Kind
from symphony_doctor.model.evidence import EvidenceState, Missing, Reason, Seen
from symphony_doctor.model.finding import Subject
from symphony_doctor.testing import changed, healthy, judge, replace, without

from .configurations import wizard
from .judging import only, silent, skipped
from .trees import Tree


def test_id004_absent_on_three_nodes() -> None:
    """All nodes have one identity."""
    assert silent("ID004", healthy())


@pytest.mark.parametrize("shared", ["operator", "system_account", "preload"])
def test_id004_near_miss_one_identity_is_shared(shared: str) -> None:
    """A node that shares any identity was not set up by a wizard of its own: ID001 to ID003 say what differs."""
    cluster = healthy()
    assert silent(
        "ID004", changed(wizard(cluster, "node2", "X"), "node2", **{shared: getattr(cluster.nodes[1], shared)})
    )


def test_id004_near_miss_a_node_that_cannot_be_read() -> None:
    """A node whose identity is not known has no other one: the check is skipped and says for which node."""
    lost = Missing(EvidenceState.DENIED, "permission denied")
    cluster = changed(healthy(), "node3", operator=lost, system_account=lost)
    assert skipped("ID004", cluster) == "node3: permission denied"


def test_id004_fault_copies_from_the_majority() -> None:
    """Two nodes of one identity are kept though the third one holds as many streams."""
    finding = only("ID004", wizard(healthy(), "node1", "X"))
    assert finding.nodes == ("node1",)
    assert finding.subject == Subject("cluster", "identity")
    assert "Keep the identity of node2," in finding.detail
    assert "most nodes" in finding.detail


def test_id004_fault_beside_a_node_that_is_known_in_part() -> None:
    """A node that tells its operator and not its system account takes no part in the comparison."""
    cluster = changed(
        wizard(healthy(), "node1", "X"), "node3", system_account=Missing(EvidenceState.DENIED, "permission denied")
    )
    finding = only("ID004", cluster)
    assert [entry.source for entry in finding.evidence] == ["node1", "node2"]


@pytest.mark.parametrize(("held", "kept"), [((2, 5), "node2"), ((5, 2), "node1")])
def test_id004_fault_one_against_one_is_decided_by_the_data(held: tuple[int, int], kept: str) -> None:
    """Of two nodes with two identities the one with more streams is kept."""
    cluster = wizard(wizard(healthy(2), "node1", "X", streams=held[0]), "node2", "Y", streams=held[1])
    finding = only("ID004", cluster)
    assert f"Keep the identity of {kept}, which has the most data" in finding.detail


def test_id004_fault_two_against_two_is_decided_by_the_data() -> None:
    """Of two halves the one with the fullest node is kept, not the first one."""
    cluster = healthy(4)
    for node, letter, streams in (("node1", "X", 1), ("node2", "X", 2), ("node3", "Y", 3), ("node4", "Y", 1)):
        cluster = wizard(cluster, node, letter, streams=streams)
    finding = only("ID004", cluster)
    assert finding.nodes == ("node1", "node2")
    assert "Keep the identity of node3" in finding.detail


def test_id004_fault_a_pair_without_data_is_not_kept() -> None:
    """Two of five nodes that agree and hold nothing do not outvote the one with the data."""
    cluster = healthy(5)
    for node, letter, streams in (
        ("node1", "X", 0), ("node2", "X", 0), ("node3", "Y", 4), ("node4", "Z", 0), ("node5", "V", 0),
    ):  # fmt: skip
        cluster = wizard(cluster, node, letter, streams=streams)
    finding = only("ID004", cluster)
    assert "Keep the identity of node3" in finding.detail
    assert finding.nodes == ("node1", "node2", "node4", "node5")


def test_id004_fault_equal_halves_leave_the_choice_to_the_operator() -> None:
    """Two identities with as much data each: the finding says that it cannot choose."""
    cluster = wizard(wizard(healthy(2), "node1", "X", streams=3), "node2", "Y", streams=3)
    assert "Choose with care" in only("ID004", cluster).detail


def test_id004_fault_two_nodes_of_one_identity_with_as_much_data_agree() -> None:
    """That the other node of the same half holds as much is no reason for care."""
    cluster = healthy(4)
    for node, letter, streams in (("node1", "X", 1), ("node2", "X", 2), ("node3", "Y", 3), ("node4", "Y", 3)):
        cluster = wizard(cluster, node, letter, streams=streams)
    detail = only("ID004", cluster).detail
    assert "Keep the identity of node3," in detail
    assert "most data (4 streams)" in detail


def test_id004_fault_decided_by_what_the_servers_hold() -> None:
    """Without the directories a server's own list tells how much data a node would lose."""
    cluster = without(wizard(wizard(healthy(2), "node1", "X"), "node2", "Y"), Kind.STREAM_DIRECTORIES)
    reported = cluster.nodes[0].jetstream.get()
    fewer = Seen(replace(reported, streams=reported.streams[:1]), "JSZ")
    finding = only("ID004", changed(cluster, "node1", jetstream=fewer))
    assert "Keep the identity of node2," in finding.detail
    assert "most data (4 streams)" in finding.detail


def test_id004_fault_replaces_nothing_while_data_is_unknown() -> None:
    """The store of a busy node was not read in time: it may have the only copy, and its path is not known either."""
    late = Missing.of(Reason.READ_TIMED_OUT, "/opt/node2")
    cluster = without(without(wizard(healthy(2), "node2", "X"), Kind.STREAMS), Kind.JETSTREAM)
    cluster = changed(cluster, "node2", store=late, stream_directories=late, account_files=late)
    cluster = replace(cluster, nodes=tuple(replace(node, directory=f"/opt/{node.name}") for node in cluster.nodes))
    finding = only("ID004", cluster)
    assert "could not read the data of node2" in finding.detail
    (remedy,) = finding.remedies
    assert "Run symphony-doctor again" in remedy.title
    assert "store of node2" in remedy.title
    assert [line for line in remedy.lines if line[:1] != "#"] == ["sudo ls -l /opt/node2/storage"]


def test_id004_fault_in_the_files(tmp_path: Path) -> None:
    """The wizard run again on node3, seen from the directories alone."""
    tree = Tree(tmp_path)
    write_node(tree.directory("node3"), tree.addresses[2], tree.addresses, create_identity())
    finding = only("ID004", tree.cluster())
    assert finding.nodes == ("node3",)
    assert judge("ID001", tree.cluster()).findings
