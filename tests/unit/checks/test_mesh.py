"""RT005 and RT006: routes that lead to no node, and servers without one to each other."""

from __future__ import annotations

from pathlib import Path

from symphony_doctor.model.cluster import Cluster, ConfiguredRoute
from symphony_doctor.model.evidence import EvidenceState, Missing, Seen
from symphony_doctor.model.finding import EvidenceEntry, Subject
from symphony_doctor.model.report import CheckStatus
from symphony_doctor.model.server import Route, RouteGreeting, Running
from symphony_doctor.testing import changed, healthy, judge

from .judging import found, only, silent
from .links import node_of, probed, routes_of, unlinked, with_routes
from .trees import Tree


def test_rt005_absent_on_three_nodes() -> None:
    """No route leads elsewhere."""
    assert silent("RT005", healthy())


def test_rt005_near_miss_own_address_by_number(tmp_path: Path) -> None:
    """One node lists itself by its IP address beside the others by their names: it is no foreign address."""
    tree = Tree(tmp_path)
    own = "nats-route://10.0.0.1:6222"
    tree.routes("node1", own, *(f"nats-route://{name}.example.com:6222" for name in ("node2", "node3")))
    cluster = tree.cluster()
    assert cluster.size == 3
    assert silent("RT005", cluster)


def test_rt005_near_miss_a_node_that_is_down(tmp_path: Path) -> None:
    """The address that all others list and that is silent is the node that is down, and no stale route."""
    tree = Tree(tmp_path)
    answering = {f"{name}.example.com:6222": name for name in ("node1", "node2")}
    cluster = probed(tree, answering, refused=("node3.example.com:6222",))
    assert cluster.size == 3
    assert silent("RT005", cluster)


def test_rt005_fault_left_behind_on_one_node(tmp_path: Path) -> None:
    """The address of a removed node, on one node alone, refuses connections while all the others answer."""
    tree = Tree(tmp_path)
    tree.replace("node2", "nats.config", "  routes: [\n", "  routes: [\n    nats-route://old.example.com:6222\n")
    answering = {f"{name}.example.com:6222": name for name in tree.names}
    finding = only("RT005", probed(tree, answering, refused=("old.example.com:6222",)))
    assert (finding.nodes, finding.subject) == (("node2",), Subject("route", "old.example.com:6222"))
    assert finding.evidence[0].actual == "old.example.com:6222 refuses connections"
    assert dict(finding.remedies[0].parameters) == {
        "file": "nats.config", "key": "cluster.routes", "nodes": "node2", "operation": "remove",
        "value": "old.example.com:6222",
    }  # fmt: skip


def test_rt005_fault_a_server_of_another_cluster_answers_there() -> None:
    """That somebody answers at the address makes it no node of this cluster."""
    there = Seen(RouteGreeting("else", "NELSE", "another"), "old:6222")
    stale = ConfiguredRoute("old:6222", "n:9:5", (), there)
    cluster = with_routes(healthy(), "node2", *routes_of(healthy(), "node2"), stale)
    assert only("RT005", cluster).evidence[0].actual == "old:6222 responds"


def test_rt006_absent_on_three_nodes() -> None:
    """Every server has routes to every other one."""
    assert silent("RT006", healthy())


def test_rt006_near_miss_one_side_alone_lists_the_route() -> None:
    """One server's word is enough: the other one was asked a moment earlier."""
    cluster = healthy()
    evidence = node_of(cluster, "node2").routes
    assert isinstance(evidence, Seen)
    left = tuple(route for route in evidence.value if route.remote_name != "node1")
    assert silent("RT006", changed(cluster, "node2", routes=Seen(left, "ROUTEZ")))


def test_rt006_near_miss_smaller_pool_and_no_pinned_accounts() -> None:
    """Servers of other versions keep one connection instead of a pool."""
    cluster = healthy()
    for node in cluster.nodes:
        assert isinstance(node.routes, Seen)
        single = tuple(Route(each.remote_name, each.remote_id, 1, (), configured=False) for each in node.routes.value)
        cluster = changed(cluster, node.name, routes=Seen(single, "ROUTEZ"))
    assert silent("RT006", cluster)


def test_rt006_near_miss_a_node_that_is_down() -> None:
    """A server that is down has no routes: that is QU002, and the mesh of the others is whole."""
    cluster = unlinked(unlinked(healthy(), "node1", "node3"), "node2", "node3")
    down = Missing(EvidenceState.UNREACHABLE, "its server is down")
    cluster = changed(
        cluster, "node3", running=Seen(Running(up=False, how="connection refused"), "INFO"), routes=down, server=down
    )
    assert silent("RT006", cluster)


def test_rt006_near_miss_a_server_that_restarts() -> None:
    """It was met in two starts, so nothing is known of its routes; that the other end has none yet proves nothing."""
    cluster = unlinked(healthy(), "node1", "node2")
    assert len(judge("RT006", cluster).findings) == 1
    moving = Missing(EvidenceState.CONTRADICTORY, "node2 restarted while it was asked")
    outcome = judge("RT006", changed(cluster, "node2", routes=moving, server=moving))
    assert outcome.findings == ()
    assert outcome.result.status is CheckStatus.SKIPPED


def test_rt006_fault_a_pair_is_one_finding_with_both_sides() -> None:
    """Each server tells which routes it has."""
    finding = only("RT006", unlinked(healthy(), "node1", "node3"))
    assert (finding.subject, finding.nodes) == (Subject("route", "node1 <-> node3"), ("node1", "node3"))
    assert finding.evidence == (
        EvidenceEntry("node1", "ROUTEZ", "a route to node3", "routes to node2"),
        EvidenceEntry("node3", "ROUTEZ", "a route to node1", "routes to node2"),
    )
    assert finding.remedies[0].lines == (
        "# on node1",
        "nc -vz node3 6222",
        "# on node3",
        "nc -vz node1 6222",
    )


def test_rt006_advises_no_restart_of_a_node_whose_peer_may_have_lost_all_others() -> None:
    """Only node1 reports its routes. If node2 has none, node1 and node3 are the quorum."""

    def advises_restart(cluster: Cluster) -> bool:
        return any("Restart Symphony on node1" in remedy.title for remedy in only("RT006", cluster).remedies)

    unknown = Missing(EvidenceState.NOT_ASKED, "no credentials")
    node3_reports_node2 = changed(unlinked(healthy(), "node1", "node2"), "node2", routes=unknown)
    assert advises_restart(node3_reports_node2)
    assert not advises_restart(changed(node3_reports_node2, "node3", routes=unknown))


def test_rt006_fault_a_node_that_lost_all_others_is_one_finding() -> None:
    """It is not one for each of the others. Where two nodes of five lost each other too, that is told apart."""
    cluster = unlinked(unlinked(healthy(), "node1", "node3"), "node2", "node3")
    finding = only("RT006", cluster)
    assert (finding.title, finding.nodes) == ("node3 has no route to any other node", ("node3",))
    assert finding.evidence[0] == EvidenceEntry("node3", "ROUTEZ", "a route to node1 and node2", "no routes")
    assert finding.remedies[0].lines == (
        "# on node3",
        "nc -vz node1 6222",
        "nc -vz node2 6222",
        "# on node1",
        "nc -vz node3 6222",
    )
    five = healthy(5)
    for name in ("node1", "node2", "node3", "node4"):
        five = unlinked(five, name, "node5")
    assert [each.nodes for each in found("RT006", unlinked(five, "node1", "node2"))] == [("node5",), ("node1", "node2")]


def test_rt006_fault_by_the_word_of_one() -> None:
    """Of two servers one alone could be asked: it has no route to the other."""
    cluster = unlinked(healthy(2), "node1", "node2")
    finding = only("RT006", changed(cluster, "node2", routes=Missing(EvidenceState.NOT_ASKED, "no credentials")))
    assert [entry.source for entry in finding.evidence] == ["node1"]


def test_rt006_fault_of_a_server_whose_address_nobody_has() -> None:
    """Where no route is configured to a node there is no address to try."""
    cluster = unlinked(healthy(2), "node1", "node2")
    cluster = changed(cluster, "node2", configured_routes=Seen((), "nats.config"))
    assert only("RT006", cluster).remedies[0].lines == ("nc -vz node2 6222",)
