"""CF007: ports that the nodes of one host may not share, on snapshots."""

from __future__ import annotations

import pytest

from symphony_doctor.api import Cluster, Kind, Seen, Severity, Subject
from symphony_doctor.model.cluster import ConfiguredRoute
from symphony_doctor.model.configuration import Listen, RouteAddress
from symphony_doctor.model.evidence import NOT_ASKED
from symphony_doctor.model.instance import Instance
from symphony_doctor.model.report import CheckStatus
from symphony_doctor.testing import NOW, changed, healthy, judge, replace, without

from .configurations import config_of, found, with_config
from .judging import only, silent


def stopped(nodes: int = 3) -> Cluster:
    """Return nodes whose servers were not asked: two that run with the same port are on different hosts."""
    return without(healthy(nodes), Kind.SERVER)


def local(cluster: Cluster) -> Cluster:
    """Put all nodes of a snapshot on one host, each with ports of its own."""
    for at, node in enumerate(cluster.nodes):
        config = config_of(cluster, node.name)
        assert config.cluster is not None
        routes = tuple(RouteAddress("localhost", 6222 + other, "n:9:5") for other in range(cluster.size) if other != at)
        block = replace(config.cluster, listen=Listen(None, 6222 + at, "n:8:3"), routes=routes)
        cluster = with_config(
            cluster,
            node.name,
            client=Listen(None, 4222 + at, "n:2:1"),
            websocket=Listen(None, 9222 + at, "n:3:1"),
            cluster=block,
        )
    return cluster


def test_cf007_absent() -> None:
    """All nodes are on one host, and every port is of one node alone."""
    assert judge("CF007", local(healthy())).result.status is CheckStatus.PASSED


def test_cf007_loopback_has_several_names() -> None:
    """Routes to localhost, 127.0.0.1 and ::1 all lead to this machine; the last of the nodes there is to move."""
    cluster = stopped()
    for name, host in (("node1", "localhost"), ("node2", "127.0.0.1"), ("node3", "::1")):
        block = config_of(cluster, name).cluster
        assert block is not None
        route = RouteAddress(host, 6222, "n:9:5")
        cluster = with_config(cluster, name, cluster=replace(block, routes=(route,), listen=None), websocket=None)
    cluster = with_config(cluster, "node3", client=Listen(None, 4, "n:2:1"), websocket=Listen(None, 4222, "n:3:1"))
    finding = only("CF007", cluster)
    assert finding.nodes == ("node1", "node2", "node3")
    assert finding.remedies[0].title.startswith("Edit nats.config on node3: set a WebSocket port")


@pytest.mark.parametrize("host", [None, "10.0.0.2"])
def test_cf007_fault_one_node_uses_a_port_twice(host: str | None) -> None:
    """Clients and browsers get the same port, on all addresses or on one of them."""
    cluster = with_config(healthy(), "node2", client=Listen(None, 4222, "n:2:1"), websocket=Listen(host, 4222, "n:3:1"))
    finding = only("CF007", cluster)
    assert finding.title == "node2 uses port 4222 twice (client and WebSocket)"
    title = finding.remedies[0].title
    assert title.startswith("Edit nats.config on node2:")
    assert "WebSocket port, such as 4223" in title
    assert "restart" in title


def test_cf007_near_miss_one_port_on_two_addresses_of_a_node() -> None:
    """Each address has ports of its own."""
    ports = {"client": Listen("10.0.0.2", 4222, "n:2:1"), "websocket": Listen("10.0.1.2", 4222, "n:3:1")}
    assert silent("CF007", with_config(healthy(), "node2", **ports))


def test_cf007_near_miss_one_node_is_elsewhere() -> None:
    """Of a node without routes it is not known where it is, though the others are on this machine."""
    cluster = with_config(local(healthy()), "node3", cluster=None, client=Listen(None, 4222, "n:2:1"))
    assert silent("CF007", cluster)


def test_cf007_near_miss_same_ports_on_different_hosts() -> None:
    """Nodes on servers of their own may all have the same ports."""
    assert judge("CF007", healthy(5)).result.status is CheckStatus.PASSED


def test_cf007_near_miss_clients_on_loopback_of_different_hosts() -> None:
    """Two servers that take clients from their own machine alone share no host."""
    cluster = healthy()
    for name in ("node1", "node2"):
        cluster = with_config(cluster, name, client=Listen("127.0.0.1", 4222, "n:2:1"))
    assert judge("CF007", cluster).result.status is CheckStatus.PASSED


def test_cf007_near_miss_different_addresses_of_one_host() -> None:
    """One host has several addresses: the same port on two of them is no clash."""
    cluster = local(healthy())
    for name, host in (("node1", "127.0.0.1"), ("node2", "127.0.0.2")):
        cluster = with_config(cluster, name, client=Listen(host, 4222, "n:2:1"))
    assert judge("CF007", cluster).result.status is CheckStatus.PASSED


@pytest.mark.parametrize("host", ["localhost", "127.0.0.1", "::1"])
def test_cf007_near_miss_loopback_in_one_node_s_routes_alone(host: str) -> None:
    """A list that leads to this machine was left on one node: the others say where they are."""
    cluster = healthy()
    config = config_of(cluster, "node1")
    assert config.cluster is not None
    routes = tuple(RouteAddress(host, port, "n:9:5") for port in (6222, 6223))
    assert silent("CF007", with_config(cluster, "node1", cluster=replace(config.cluster, routes=routes)))


def test_cf007_near_miss_a_list_that_was_copied_to_the_node_it_leads_to() -> None:
    """All nodes have the one route to the first: that is one address, and not several ports of one host."""
    assert silent("CF007", leading(healthy(), "node1.example.com", ports=(6222,)))


def test_cf007_near_miss_nodes_without_a_cluster_block() -> None:
    """Two single nodes that have not been told of each other may be anywhere."""
    cluster = healthy(2)
    for name in ("node1", "node2"):
        cluster = with_config(cluster, name, cluster=None)
    assert silent("CF007", cluster)


@pytest.mark.parametrize("port", [0, -1])
def test_cf007_near_miss_a_port_that_the_system_chooses(port: int) -> None:
    """Port 0 is no port, and -1 another one for each server."""
    cluster = local(healthy())
    for name in ("node1", "node2"):
        cluster = with_config(cluster, name, websocket=Listen(None, port, "n:3:1"))
    assert silent("CF007", cluster)


def test_cf007_near_miss_servers_that_run_with_the_same_ports() -> None:
    """All machines give one name to themselves, and all servers listen on it: no two of them are on one host."""
    cluster = healthy()
    for name in ("node1", "node2", "node3"):
        cluster = with_config(cluster, name, client=Listen("symphony", 4222, "n:2:1"))
    assert found("CF007", without(cluster, Kind.SERVER))
    assert silent("CF007", cluster)


def test_cf007_near_miss_no_websocket() -> None:
    """Two nodes that serve no WebSocket share no port for it."""
    cluster = local(healthy())
    for name in ("node1", "node2"):
        cluster = with_config(cluster, name, websocket=None)
    assert silent("CF007", cluster)


@pytest.mark.parametrize(
    ("field", "port", "nodes", "kinds"),
    [
        ("client", 4222, ("node1", "node2"), "client"),
        ("websocket", 9222, ("node1", "node2"), "WebSocket"),
        ("client", 9224, ("node2", "node3"), "WebSocket and client"),
        ("websocket", 6222, ("node1", "node2"), "WebSocket and route"),
        ("client", 8080, ("node1", "node2"), "UI and client"),
    ],
)
def test_cf007_ports_of_one_host(field: str, port: int, nodes: tuple[str, ...], kinds: str) -> None:
    finding = only("CF007", with_config(local(stopped()), "node2", **{field: Listen(None, port, "n:2:1")}))
    assert (finding.subject, finding.nodes) == (Subject("setting", f"port {port}"), nodes)
    assert finding.title == f"{' and '.join(nodes)} use the same port {port} on one host ({kinds})"


@pytest.mark.parametrize(("one", "other"), [(None, "127.0.0.1"), ("127.0.0.1", None), ("127.0.0.1", "127.0.0.1")])
def test_cf007_all_addresses_are_one_of_them_too(one: str | None, other: str | None) -> None:
    """A server on all addresses and one on a single address of the same host get into each other's way."""
    cluster = local(stopped())
    for name, host in (("node1", one), ("node2", other)):
        cluster = with_config(cluster, name, client=Listen(host, 4222, "n:2:1"))
    assert found("CF007", cluster) == [("port 4222", ("node1", "node2"))]


def test_cf007_a_route_port_is_changed_in_the_routes_of_the_others_too() -> None:
    cluster = local(stopped())
    config = config_of(cluster, "node3")
    assert config.cluster is not None
    block = replace(config.cluster, listen=Listen(None, 6222, "n:8:3"))
    remedy = only("CF007", with_config(cluster, "node3", cluster=block)).remedies[0]
    assert remedy.title.startswith("Edit nats.config on node3:")
    assert "such as 6224" in remedy.title
    assert "routes of the other nodes" in remedy.title
    assert "restart" in remedy.title


def test_cf007_ui_ports_of_one_host() -> None:
    """Without network.uiport it is 8080, which the first node has."""
    cluster = local(stopped())
    node = cluster.node("node2")
    assert node is not None
    config = replace(node.symphony_config.get(), ui_port=None, settings=())
    finding = only("CF007", changed(cluster, "node2", symphony_config=Seen(config, "symphony.config")))
    assert (finding.subject.name, finding.nodes) == ("port 8080", ("node1", "node2"))
    assert [entry.where for entry in finding.evidence] == ["/node1/symphony.config:2:3", "/node2/symphony.config"]
    title = finding.remedies[0].title
    assert title.startswith("Edit symphony.config on node2:")
    assert "UI port" in title
    assert "such as 8081" in title
    assert "restart" in title


def leading(cluster: Cluster, host: str, ports: tuple[int, ...]) -> Cluster:
    """Give all nodes routes to these ports of one host."""
    for node in cluster.nodes:
        block = config_of(cluster, node.name).cluster
        assert block is not None
        routes = tuple(RouteAddress(host, port, "n:9:5") for port in ports)
        cluster = with_config(cluster, node.name, cluster=replace(block, routes=routes))
    return cluster


def test_cf007_several_ports_of_one_host_are_nodes_there() -> None:
    """Routes that all lead to one host name, at several ports, tell that the nodes share that host."""
    assert found("CF007", leading(stopped(), "big.example.com", ports=(6222, 6223)))


def test_cf007_one_address_that_both_listen_on() -> None:
    """An address belongs to one host: two nodes that listen on it are there."""
    cluster = stopped()
    for name, host in (("node1", "10.0.0.1"), ("node2", "10.0.0.1"), ("node3", "10.0.0.3")):
        cluster = with_config(cluster, name, client=Listen(host, 4222, "n:2:1"))
    assert {nodes for _, nodes in found("CF007", cluster)} == {("node1", "node2")}


def test_cf007_routes_that_lead_to_two_nodes_at_one_host() -> None:
    """node1 finds node2 and node3 at one host name: their client ports must differ."""
    cluster = stopped()
    routes = tuple(
        ConfiguredRoute(f"big.example.com:{port}", "n:9:5", (name,), NOT_ASKED)
        for name, port in (("node2", 6222), ("node3", 6223))
    )
    cluster = changed(cluster, "node1", configured_routes=Seen(routes, "nats.config"))
    assert {nodes for _, nodes in found("CF007", cluster)} == {("node2", "node3")}


def test_limits_are_warnings_and_ports_are_errors() -> None:
    cluster = with_config(local(stopped()), "node2", client=Listen(None, 4222, "n:2:1"))
    assert judge("CF007", cluster).check.severity is Severity.ERROR
    assert judge("CF003", cluster).check.severity is Severity.WARNING


@pytest.mark.parametrize(("host", "is_one_host"), [("10.0.0.1", True), ("0.0.0.", False)])
def test_cf007_a_misspelled_address_is_no_common_host(host: str, *, is_one_host: bool) -> None:
    cluster = stopped()
    for name in ("node1", "node2"):
        cluster = with_config(cluster, name, client=Listen(host, 4222, "n:2:1"))
    assert bool(judge("CF007", cluster).findings) is is_one_host


def test_a_node_that_still_serves_on_its_former_ui_port_gets_no_other() -> None:
    cluster = local(stopped())
    node = cluster.node("node2")
    other_port = cluster.node("node3").symphony_config.get().ui_port
    config = replace(node.symphony_config.get(), ui_port=other_port, written_at=NOW - 5)
    instance = Seen(Instance(is_running=True, started_at=NOW - 600), "")
    finding = only("CF007", changed(cluster, "node2", symphony_config=Seen(config, ""), instance=instance))
    (remedy,) = finding.remedies
    assert remedy.title == "Edit symphony.config on node2: set the UI port back to the one on which it still listens"
    assert remedy.action is None
    assert [fault.node for fault in finding.start_faults] == ["node2"]
