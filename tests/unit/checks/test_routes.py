"""RT001 to RT003: routes as they are configured."""

from __future__ import annotations

from pathlib import Path

import pytest
from msgspec.structs import replace

from symphony_doctor.model.cluster import Cluster, ConfiguredRoute
from symphony_doctor.model.evidence import NOT_ASKED, Evidence, EvidenceState, Missing, Reason, Seen
from symphony_doctor.model.finding import Severity
from symphony_doctor.model.server import RouteGreeting, Running
from symphony_doctor.testing import changed, healthy, judge

from .judging import found, only, silent, skipped
from .links import node_of, probed, routes_of, unlinked, with_routes
from .trees import Tree

REFUSED = Missing.of(Reason.REFUSED, "node2:6222")


def test_rt001_absent_on_three_nodes() -> None:
    """All nodes have one cluster name."""
    assert silent("RT001", healthy())


def test_rt001_near_miss_one_node_alone() -> None:
    """A single node without a cluster block is in no cluster, and needs none."""
    cluster = changed(healthy(1), "node1", cluster_name=Missing(EvidenceState.ABSENT, "the server is in no cluster"))
    assert silent("RT001", cluster)


def test_rt001_near_miss_other_spelling_of_the_block(tmp_path: Path) -> None:
    """The same name in quotes, under a key in capitals, set by a variable."""
    tree = Tree(tmp_path)
    tree.replace("node1", "nats.config", "name: symphony-cluster", 'Name = "symphony-cluster"')
    tree.replace("node2", "nats.config", "cluster {", "CLUSTER: {")
    tree.edit("node3", "nats.config", lambda text: "called: symphony-cluster\n" + text)
    tree.replace("node3", "nats.config", "name: symphony-cluster", "name: $called")
    assert silent("RT001", tree.cluster())


def test_rt001_fault_a_new_name_that_runs_on_one_node(tmp_path: Path) -> None:
    """All files have the new name, one node was restarted: the others are to follow it, and not it them."""
    tree = Tree(tmp_path)
    for name in tree.names:
        tree.replace(name, "nats.config", "name: symphony-cluster", "name: production")
    cluster = changed(tree.cluster(), "node1", cluster_name=Seen("production", "VARZ"))
    for name in ("node2", "node3"):
        cluster = changed(cluster, name, cluster_name=Seen("symphony-cluster", "VARZ"))
    finding = only("RT001", cluster)
    assert finding.nodes == ("node2", "node3")
    assert finding.remedies[0].action is None
    assert finding.remedies[0].title.startswith("Restart Symphony on node2 and node3")


def test_rt001_fault_two_against_two() -> None:
    """Without a majority all nodes are named, and no name is called the right one."""
    cluster = healthy(4)
    for name in ("node3", "node4"):
        cluster = changed(cluster, name, cluster_name=Seen("other", "VARZ"), nats_config=NOT_ASKED)
    finding = only("RT001", cluster)
    assert finding.nodes == ("node1", "node2", "node3", "node4")
    assert "one name for all nodes" in finding.remedies[0].title
    assert finding.remedies[0].lines[1].endswith(" nats.config")


def test_rt001_fault_no_name_at_all() -> None:
    """A node without a cluster block is said to have no name, not another one."""
    cluster = changed(healthy(), "node2", cluster_name=Missing(EvidenceState.ABSENT, "nats.config names no cluster"))
    assert only("RT001", cluster).title == "node2 has no cluster name"


def test_rt002_absent_on_three_nodes(tmp_path: Path) -> None:
    """Every node lists every other one by its host name."""
    assert silent("RT002", Tree(tmp_path).cluster())
    assert silent("RT005", Tree(tmp_path / "one", one_host=True).cluster())


BLOCKS = {
    "names": [f"nats-route://node{at}.example.com:6222" for at in (1, 2, 3)],
    "addresses": [f"nats-route://10.0.0.{at}:6222" for at in (1, 2, 3)],
    "other names": [f"nats-route://{host}.example.com:6222" for host in ("alpha", "beta", "gamma")],
}


@pytest.mark.parametrize("urls", BLOCKS.values(), ids=BLOCKS.keys())
def test_rt002_near_miss_one_block_copied_to_all_nodes(urls: list[str], tmp_path: Path) -> None:
    """The same list on every node, its own route included, which servers tolerate: three nodes, all routes there."""
    tree = Tree(tmp_path)
    for name in tree.names:
        tree.routes(name, *urls)
    cluster = tree.cluster()
    assert cluster.size == 3
    for code in ("RT002", "RT005", "QU003"):
        assert silent(code, cluster)


def test_rt002_near_miss_addresses_on_one_node_names_on_another(tmp_path: Path) -> None:
    """Hosts written by name on two nodes and by IP address on the third are the same hosts."""
    tree = Tree(tmp_path)
    tree.routes("node2", "nats-route://10.0.0.1:6222", "nats-route://10.0.0.3:6222")
    cluster = tree.cluster()
    assert cluster.size == 3
    assert silent("RT002", cluster)
    assert silent("RT005", cluster)


def test_rt002_near_miss_user_and_password_and_ipv6(tmp_path: Path) -> None:
    """Routes with credentials in them, to IPv6 addresses, without a scheme's usual spelling."""
    tree = Tree(tmp_path)
    for at, name in enumerate(tree.names, 1):
        tree.routes(name, *(f'"nats-route://route:hunter2@[fd00::{other}]:6222"' for other in (1, 2, 3) if other != at))
    cluster = tree.cluster()
    assert cluster.size == 3
    assert silent("RT002", cluster)
    assert silent("RT005", cluster)
    assert "hunter2" not in repr(cluster)


def test_rt002_near_miss_one_directory_of_a_cluster_on_hosts_of_their_own(tmp_path: Path) -> None:
    """One node's directory tells of two further nodes, though all of them use the same ports."""
    cluster = Tree(tmp_path).cluster(["node1"])
    assert cluster.size == 3
    assert judge("RT002", cluster).findings == ()
    assert judge("QU003", cluster).findings == ()


def test_rt002_fault_a_route_to_nowhere_in_place_of_one(tmp_path: Path) -> None:
    """What answers elsewhere and refuses here is no further name of the node that is missing in the list."""
    tree = Tree(tmp_path)
    tree.routes("node2", "nats-route://node1.example.com:6222", "nats-route://old.example.com:6222")
    names = {f"{name}.example.com:6222": name for name in tree.names}
    cluster = probed(tree, names, refused=("old.example.com:6222",))
    assert only("RT002", cluster).subject.name == "node2 -> node3"
    assert only("RT003", cluster).subject.name == "old.example.com:6222"


def test_rt002_fault_falls_apart() -> None:
    """Without any chain of routes between two halves it is an error, not a warning."""
    cluster = healthy(4)
    for one, two in (("node1", "node2"), ("node2", "node1"), ("node3", "node4"), ("node4", "node3")):
        cluster = with_routes(cluster, one, *(route for route in routes_of(cluster, one) if route.targets == (two,)))
    findings = found("RT002", cluster)
    assert {finding.severity for finding in findings} == {Severity.ERROR}
    assert len(findings) == 8


def test_rt002_fault_one_list_too_short() -> None:
    """A node that lists one of two others is a warning: it finds the second by way of the first."""
    cluster = healthy()
    finding = only("RT002", with_routes(cluster, "node1", routes_of(cluster, "node1")[0]))
    assert (finding.severity, finding.subject.name) == (None, "node1 -> node3")


def failing(cluster: Cluster, name: str, target: str, probe: Evidence[RouteGreeting] = REFUSED) -> Cluster:
    """Let what a node's route leads to refuse a connection from where the doctor runs."""
    return with_routes(
        cluster,
        name,
        *(replace(each, probe=probe) if each.targets == (target,) else each for each in routes_of(cluster, name)),
    )


def test_rt003_absent_on_three_nodes() -> None:
    """Every route's address answers."""
    assert silent("RT003", healthy())


def test_rt003_near_miss_firewall_before_the_doctor() -> None:
    """Route ports that only the nodes may reach: the servers say that the routes are open."""
    cluster = healthy()
    for name in ("node1", "node2", "node3"):
        for target in ("node1", "node2", "node3"):
            cluster = failing(cluster, name, target)
    assert silent("RT003", cluster)


def test_rt003_near_miss_servers_on_a_busy_machine() -> None:
    """Servers that are up answer nothing in time: neither do their route ports, so nothing is said of them."""
    cluster = healthy()
    late = Missing(EvidenceState.TIMED_OUT, "ROUTEZ was not answered in time")
    for name in ("node1", "node2", "node3"):
        cluster = changed(cluster, name, routes=late)
    hangs = failing(cluster, "node1", "node2", Missing.of(Reason.NO_RESPONSE, "node2:6222"))
    assert judge("RT003", hangs).findings == ()
    assert only("RT003", failing(cluster, "node1", "node2", REFUSED)).nodes == ("node1",)


def test_rt003_fault_a_misspelt_host_of_a_node_that_dials_itself() -> None:
    """The route is there, made from its other end; the name that one node has for that end is wrong all the same."""
    unknown = Missing.of(Reason.UNRESOLVED, "nod2:6222")
    finding = only("RT003", failing(accepting(healthy(), "node1"), "node1", "node2", unknown))
    assert (finding.severity, finding.nodes) == (Severity.WARNING, ("node1",))


def accepting(cluster: Cluster, name: str) -> Cluster:
    """Let a server have every route from its other end: it made none of them."""
    routes = tuple(replace(each, configured=False) for each in node_of(cluster, name).routes.get())
    return changed(cluster, name, routes=Seen(routes, "ROUTEZ"))


def test_rt003_near_miss_a_name_that_the_node_alone_resolves() -> None:
    """Its server made the route by this name: it stands in a hosts file there, and not where the doctor runs."""
    unknown = Missing.of(Reason.UNRESOLVED, "db2:6222")
    assert silent("RT003", failing(healthy(), "node1", "node2", unknown))


def test_rt003_near_miss_names_that_only_the_nodes_know() -> None:
    """Names of containers resolve for nobody else: where none of a node's does, nothing is misspelt."""
    unknown = Missing.of(Reason.UNRESOLVED, "node2:6222")
    cluster = accepting(accepting(healthy(), "node1"), "node3")
    assert silent("RT003", failing(failing(cluster, "node1", "node2", unknown), "node3", "node2", unknown))


def test_rt003_near_miss_route_to_itself() -> None:
    """A server closes the route to itself, and ROUTEZ shows none: that it cannot be reached from here is nothing."""
    cluster = healthy()
    own = ConfiguredRoute("node1:6222", "nats.config:9:5", ("node1",), REFUSED)
    assert silent("RT003", with_routes(cluster, "node1", *routes_of(cluster, "node1"), own))


def test_rt003_near_miss_further_name_of_a_node_that_is_connected() -> None:
    """An address that is of one of two nodes, and both are connected."""
    cluster = healthy()
    other = ConfiguredRoute("10.0.0.9:6222", "nats.config:9:5", ("node2", "node3"), REFUSED)
    assert silent("RT003", with_routes(cluster, "node1", *routes_of(cluster, "node1"), other))


@pytest.mark.parametrize("state", [EvidenceState.CONTRADICTORY, EvidenceState.INTERRUPTED])
def test_rt003_near_miss_what_moved_or_was_cut_short(state: EvidenceState) -> None:
    """A port that was met in two starts of its server, or not tried to the end, is undecided."""
    cluster = unlinked(healthy(), "node1", "node2")
    cluster = failing(cluster, "node1", "node2", Missing(state, "node2 restarted while it was asked"))
    assert skipped("RT003", cluster) == "node1: node2 restarted while it was asked"


@pytest.mark.parametrize(
    "missing",
    [
        Missing.of(Reason.UNRESOLVED, "node2:6222"),
        Missing.of(Reason.REFUSED, "node2:6222"),
        Missing.of(Reason.CONNECT_TIMED_OUT, "node2:6222"),
        Missing(EvidenceState.UNREADABLE, "an HTTP server answers"),
    ],
    ids=lambda missing: missing.why,
)
def test_rt003_fault_each_way_to_fail(missing: Missing) -> None:
    """Not resolved, refused, silent and something else: in its own words, on the node that two others miss."""
    cluster = unlinked(unlinked(healthy(), "node1", "node2"), "node3", "node2")
    for name in ("node1", "node3"):
        cluster = failing(cluster, name, "node2", missing)
    finding = only("RT003", cluster)
    assert finding.nodes == ("node2",)
    assert missing.why in finding.detail


def test_rt002_near_miss_two_servers_of_one_name() -> None:
    """A node that was started twice: a route to one of the two is enough, which RT004 tells apart."""
    cluster = healthy()
    twin = replace(node_of(cluster, "node2"), name="node2 at 10.0.0.9:4222", directory=None)
    twice = replace(cluster, nodes=(*cluster.nodes, twin))
    assert judge("RT002", twice).findings == ()


def test_rt001_fault_one_of_three_names_what_is_to_be_set() -> None:
    """One name differs, another node has none: the usual one is set on both, and all stand in the evidence."""
    cluster = changed(healthy(5), "node2", cluster_name=Missing(EvidenceState.ABSENT, "nats.config names no cluster"))
    cluster = changed(cluster, "node4", cluster_name=Seen("other", "VARZ"), nats_config=NOT_ASKED)
    finding = only("RT001", cluster)
    assert finding.title == "node2 and node4 have a different cluster name"
    assert (finding.subject.kind, finding.subject.name) == ("cluster", "cluster.name")
    assert [(entry.source, entry.actual) for entry in finding.evidence] == [
        ("node1", "c"), ("node3", "c"), ("node4", "other"), ("node5", "c"),
        ("node2", "no cluster name"),
    ]  # fmt: skip
    (remedy,) = finding.remedies
    assert "Edit nats.config on node2 and node4: set cluster.name to c" in remedy.title
    assert dict(remedy.parameters)["key"] == "cluster.name"
    assert dict(remedy.parameters)["operation"] == "set"


def test_rt001_near_miss_a_node_that_was_not_asked_is_not_without_a_name() -> None:
    """Lack of evidence is no absence: the check is skipped for that node and finds nothing."""
    cluster = changed(healthy(), "node2", cluster_name=Missing(EvidenceState.TIMED_OUT, "no answer"))
    assert skipped("RT001", cluster) == "node2: no answer"


def test_rt002_fault_one_way_alone_holds_the_cluster_together() -> None:
    """A chain of routes counts in both directions, whichever end lists it: a warning for each that is not there."""
    listed = ({"node1": {"node2"}, "node3": {"node2"}}, {"node2": {"node1", "node3"}})
    for lists in listed:
        cluster = healthy()
        for node in cluster.nodes:
            kept = [each for each in routes_of(cluster, node.name) if {*each.targets} <= lists.get(node.name, set())]
            cluster = with_routes(cluster, node.name, *kept)
        findings = found("RT002", cluster)
        assert {finding.severity for finding in findings} == {None}
        assert len(findings) == 4


def test_rt002_fault_is_told_for_the_nodes_that_are_known_and_not_called_apart() -> None:
    """The routes of the first node could not be read: the others are judged, and nothing is said of the whole."""
    cluster = changed(healthy(4), "node1", configured_routes=Missing(EvidenceState.DENIED, "permission denied"))
    for name in ("node2", "node3", "node4"):
        cluster = with_routes(cluster, name)
    findings = judge("RT002", cluster).findings
    assert {finding.nodes for finding in findings} == {("node2",), ("node3",), ("node4",)}
    assert {finding.severity for finding in findings} == {None}
    assert {finding.evidence[0].actual for finding in findings} == {"no routes"}


def test_rt002_fault_the_route_is_added_under_its_address() -> None:
    """The doctor can add it, and the evidence lists the routes that are there."""
    cluster = healthy()
    finding = only("RT002", with_routes(cluster, "node1", routes_of(cluster, "node1")[0]))
    assert finding.subject.kind == "route"
    assert finding.evidence[0].actual == routes_of(cluster, "node1")[0].address
    (remedy,) = finding.remedies
    address = routes_of(cluster, "node1")[1].address
    assert f"Edit nats.config on node1: add nats-route://{address} to cluster.routes" in remedy.title
    assert dict(remedy.parameters)["key"] == "cluster.routes"
    assert dict(remedy.parameters)["operation"] == "add"
    assert dict(remedy.parameters)["value"] == f"nats-route://{address}"


def test_rt002_fault_nobody_has_the_address() -> None:
    """Of two nodes neither is configured with the other: which address it has is for people to say."""
    cluster = with_routes(with_routes(healthy(2), "node1"), "node2")
    remedy = found("RT002", cluster)[0].remedies[0]
    assert (remedy.action, remedy.lines[0]) == (None, "# Edit nats.config")


def test_rt003_near_miss_not_asked_is_a_gap() -> None:
    """With --offline no route is tried: nothing is known of it."""
    cluster = failing(
        unlinked(healthy(), "node1", "node2"), "node1", "node2", Missing(EvidenceState.NOT_ASKED, "offline")
    )
    assert skipped("RT003", cluster) == "node1: offline"


def test_rt003_near_miss_a_route_to_no_node_while_all_have_theirs_hides_no_other() -> None:
    """RT005 judges a stale route; one after it that fails is found all the same."""
    cluster = unlinked(healthy(), "node1", "node2")
    cluster = failing(cluster, "node1", "node2")
    stale = ConfiguredRoute("old:6222", "nats.config:9:5", (), REFUSED)
    finding = only("RT003", with_routes(cluster, "node1", stale, *routes_of(cluster, "node1")))
    assert finding.nodes == ("node1",)
    assert (finding.subject.kind, finding.subject.name) == ("route", routes_of(cluster, "node1")[0].address)
    assert "The route to node2 at" in finding.title
    # the other nodes reach it at that very address
    (remedy,) = finding.remedies
    assert remedy.title.startswith("Check from node1 ")
    assert "firewall" in remedy.title


def test_rt003_fault_a_node_that_is_down_is_started() -> None:
    """Of one node or two: that the targets are down is said only where all of them are."""
    cluster = failing(unlinked(healthy(), "node1", "node2"), "node1", "node2")
    cluster = changed(cluster, "node2", running=Seen(Running(up=False, how="connection refused"), "INFO"))
    finding = only("RT003", cluster)
    assert finding.title.startswith("node2 is down: ")
    assert finding.nodes == ("node2",)
    both = ConfiguredRoute("10.0.0.9:6222", "nats.config:9:5", ("node2", "node3"), REFUSED)
    cluster = unlinked(with_routes(cluster, "node1", both), "node1", "node3")
    assert only("RT003", cluster).title.startswith("The route to node2 or node3 at ")


def listens_on_its_name(*, dialled: bool) -> Cluster:
    """node2 listens on its own name, and its route port refuses connections from elsewhere."""
    cluster = healthy()
    server = node_of(cluster, "node2").server.get()
    cluster = changed(cluster, "node2", server=Seen(replace(server, cluster_host="deb2"), "VARZ"))
    cluster = changed(cluster, "node2", nats_config=Missing.of(Reason.NOT_FOUND, "nats.config"))
    for name in ("node1", "node3"):
        routes = [
            replace(each, probe=REFUSED) if "node2" in each.targets else each for each in routes_of(cluster, name)
        ]
        cluster = with_routes(cluster, name, *routes)
        open_ = node_of(cluster, name).routes.get()
        reported = tuple(replace(each, configured=dialled) if each.remote_name == "node2" else each for each in open_)
        cluster = changed(cluster, name, routes=Seen(reported, "ROUTEZ"))
    return cluster


def test_rt003_fault_a_name_that_is_a_loopback_address_on_its_own_machine() -> None:
    """Debian maps the host name to 127.0.1.1 in /etc/hosts, so other machines cannot connect to the port."""
    finding = only("RT003", listens_on_its_name(dialled=False))
    assert finding.title == "node2 accepts routes only from its own machine: it listens on deb2"
    assert "The /etc/hosts of node2 probably gives deb2 a loopback address" in finding.detail
    assert (finding.nodes, finding.severity) == (("node2",), Severity.WARNING)


def test_rt003_near_miss_an_unknown_name_of_a_node_that_listens_on_loopback() -> None:
    """Nodes of one machine may listen there: the name in the route is wrong, not the address of the listener."""
    server = node_of(healthy(), "node2").server.get()
    cluster = changed(healthy(), "node2", server=Seen(replace(server, cluster_host="127.0.0.1"), "VARZ"))
    cluster = accepting(changed(cluster, "node2", nats_config=Missing.of(Reason.NOT_FOUND, "nats.config")), "node1")
    finding = only("RT003", failing(cluster, "node1", "node2", Missing.of(Reason.UNRESOLVED, "nod2:6222")))
    assert finding.title.startswith("The route to node2 at ")


def test_rt003_near_miss_a_name_whose_port_refuses_the_doctor_alone() -> None:
    """A firewall refuses the doctor's connection; the other servers have connected to that port."""
    assert silent("RT003", listens_on_its_name(dialled=True))


def test_rt003_may_pass_by_itself() -> None:
    from symphony_doctor.testing import installed_checks

    assert next(check for check in installed_checks() if check.code == "RT003").transient


def test_rt002_fault_two_nodes_that_never_connect() -> None:
    """Neither lists the other, and what a third node tells them does not help: an error that explains RT006."""
    cluster = healthy()
    for name, far in (("node2", "node3"), ("node3", "node2")):
        kept = [route for route in routes_of(cluster, name) if route.targets != (far,)]
        cluster = with_routes(cluster, name, *kept)
    assert {finding.severity for finding in found("RT002", cluster)} == {None}
    cluster = unlinked(cluster, "node2", "node3")
    assert {finding.severity for finding in found("RT002", cluster)} == {Severity.ERROR}


def test_rt002_near_miss_a_partition_explains_itself() -> None:
    """Where one of two has the route, something else keeps them apart."""
    cluster = healthy()
    cluster = with_routes(cluster, "node2", *(r for r in routes_of(cluster, "node2") if r.targets != ("node3",)))
    assert only("RT002", unlinked(cluster, "node2", "node3")).severity is None
