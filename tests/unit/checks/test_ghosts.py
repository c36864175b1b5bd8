"""Ghosts of the meta group, on snapshots."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from symphony_doctor.api import Cluster, Missing, Reason, Replica, Risk, Seen, peer_id
from symphony_doctor.changes.repairs.actions.meta import remove_peer
from symphony_doctor.model.report import CheckStatus
from symphony_doctor.testing import changed, healthy, judge

from .links import GHOST, with_peers
from .node_data import down

NAMELESS = Replica(
    "Server name unknown at this time (peerID: Oyyg2pT3)",
    current=False,
    offline=True,
    active=0.0,
    lag=7,
    peer="Oyyg2pT3",
)


def test_the_peer_id_is_the_servers() -> None:
    assert [peer_id(name) for name in ("n1", "n2", "n3")] == ["fjFyEjc1", "44jzkV9D", "BXScrY9i"]


@pytest.mark.parametrize("nodes", [1, 3, 5])
def test_js007_absent(nodes: int) -> None:
    """Every peer of the meta group is a node."""
    assert judge("JS007", healthy(nodes)).result.status is CheckStatus.PASSED


@pytest.mark.parametrize(
    "ghost", [GHOST, replace(GHOST, offline=False), NAMELESS], ids=["offline", "silent", "nameless"]
)
def test_js007_names_the_ghost_and_the_command(ghost: Replica) -> None:
    (finding,) = judge("JS007", with_peers(healthy(), ghost)).findings
    (remedy,) = finding.remedies
    assert finding.nodes == ("node4",)
    assert remedy.lines == (f"nats server cluster peer-remove {ghost.label} -f",)
    assert (remedy.risk, remedy.action) == (Risk.DESTRUCTIVE, "meta.remove-peer")


def test_js007_near_miss_a_peer_that_is_heard() -> None:
    """A server that runs and that the doctor does not know is no ghost: removing it would delete its data."""
    alive = replace(GHOST, current=True, offline=False, active=0.3)
    assert judge("JS007", with_peers(healthy(), alive)).findings == ()


def test_js007_near_miss_a_node_that_is_down() -> None:
    """A node that is down is still a node: its peer counts by right."""
    cluster = healthy()
    node = cluster.node("node1")
    assert node is not None
    jetstream = node.jetstream.get()
    assert jetstream.meta is not None
    replicas = tuple(
        replace(each, current=False, offline=True, active=300.0) if each.name == "node3" else each
        for each in jetstream.meta.replicas
    )
    view = replace(jetstream.meta, replicas=replicas)
    cluster = changed(cluster, "node1", jetstream=Seen(replace(jetstream, meta=view), "JSZ"))
    assert judge("JS007", cluster).findings == ()


def test_js007_near_miss_a_node_without_a_name() -> None:
    """Where a node did not tell its name, the unknown peer may be that node."""
    silent = Missing.of(Reason.REFUSED, "10.0.0.3:6222")
    cluster = healthy()
    (first, second, third) = cluster.nodes
    cluster = replace(cluster, nodes=(first, second, replace(third, name="10.0.0.3:6222", server_name=silent)))
    assert judge("JS007", with_peers(cluster, GHOST)).result.status is CheckStatus.SKIPPED


def test_js007_near_miss_a_follower_lists_it() -> None:
    """Only the leader's list counts: a follower knows nothing true of the others."""
    cluster = healthy()
    node = cluster.node("node2")
    assert node is not None
    jetstream = node.jetstream.get()
    assert jetstream.meta is not None
    view = replace(jetstream.meta, replicas=(*jetstream.meta.replicas, GHOST))
    cluster = changed(cluster, "node2", jetstream=Seen(replace(jetstream, meta=view), "JSZ"))
    assert judge("JS007", cluster).findings == ()


@pytest.mark.parametrize(
    ("current", "offline", "active", "said"),
    [
        (False, True, 900.0, "offline"),
        (False, False, 900.0, "unreachable for 900 s"),
        (False, False, 10.5, "unreachable for 10 s"),
        (False, False, 0.0, "never connected"),
    ],
)
def test_js007_fault_says_how_long_the_ghost_is_silent(
    current: bool,  # noqa: FBT001
    offline: bool,  # noqa: FBT001
    active: float,
    said: str,
) -> None:
    """Offline by the leader's word, silent for longer than its ten seconds, or never heard since it leads."""
    ghost = replace(GHOST, current=current, offline=offline, active=active)
    (finding,) = judge("JS007", with_peers(healthy(), ghost)).findings
    assert finding.evidence[0].actual == f"node4 ({peer_id('node4')}): {said}"
    assert (finding.subject.kind, finding.subject.name) == ("node", peer_id("node4"))
    assert " 3 of 4 peers" in finding.detail
    assert " 3 nodes are up" in finding.detail


@pytest.mark.parametrize(("current", "active"), [(False, 10.0), (False, 1.0), (True, 900.0), (True, 0.0)])
def test_js007_near_miss_a_peer_that_is_behind_or_was_just_heard(current: bool, active: float) -> None:  # noqa: FBT001
    """One that is behind but was heard within ten seconds, and one that is current whatever else is told."""
    heard = replace(GHOST, current=current, offline=False, active=active)
    assert judge("JS007", with_peers(healthy(), heard)).result.status is CheckStatus.PASSED


def labelled(cluster: Cluster, name: str, label: str) -> Cluster:
    """Give a node another name than that of its server, as an inventory does."""
    return replace(
        cluster, nodes=tuple(replace(node, name=label) if node.name == name else node for node in cluster.nodes)
    )


def test_js007_fault_a_node_has_the_name_of_the_stale_peer_as_its_label() -> None:
    """The finding is not about that node, and the removal of the peer is not refused for its sake."""
    cluster = labelled(with_peers(healthy(), GHOST), "node3", "node4")
    (finding,) = judge("JS007", cluster).findings
    assert finding.title.startswith("Stale peer node4 ")
    assert finding.detail.startswith("Its node has the new name node3")
    assert finding.nodes == (peer_id("node4"),)
    (step,) = remove_peer.plan(dict(finding.remedies[-1].parameters), cluster)
    assert step.targets == (peer_id("node4"),)


def test_js007_near_miss_labels_differ_from_the_server_names() -> None:
    """An inventory calls a node otherwise than its server."""
    assert judge("JS007", labelled(healthy(), "node3", "third")).findings == ()


def test_a_node_that_was_renamed_while_it_is_stopped_gets_its_name_back() -> None:
    cluster = healthy()
    view = cluster.node("node1").jetstream.get().meta
    replicas = tuple(
        replace(each, current=False, offline=True) if each.name == "node3" else each for each in view.replicas
    )
    jetstream = replace(cluster.node("node1").jetstream.get(), meta=replace(view, replicas=replicas))
    cluster = down(changed(cluster, "node1", jetstream=Seen(jetstream, "JSZ")), "node3")
    (finding,) = judge("JS007", changed(cluster, "node3", server_name=Seen("other", "nats.config"))).findings
    assert [remedy.title.partition(" in ")[0] for remedy in finding.remedies] == ["Set server_name back to node3"]
