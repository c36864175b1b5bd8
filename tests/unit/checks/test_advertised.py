"""CF012 and UI004: the addresses that servers tell others to connect to."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from symphony_doctor.api import PathSource
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.configuration import Listen, MonitoringListen, Setting
from symphony_doctor.model.evidence import NOT_ASKED, Seen
from symphony_doctor.model.identity import Located
from symphony_doctor.model.server import RouteConnection
from symphony_doctor.model.steps import Edit
from symphony_doctor.testing import changed, healthy, judge

from .judging import found, only, silent


def advertising(cluster: Cluster, **addresses: str) -> Cluster:
    """Set client_advertise in the files of some nodes, whose servers were not asked."""
    for name, address in addresses.items():
        node = cluster.node(name)
        assert node is not None
        config = node.nats_config.get()
        settings = (*config.settings, Setting(("client_advertise",), address, "nats.config:3:1"))
        new = Seen(replace(config, settings=settings), "nats.config")
        cluster = changed(cluster, name, nats_config=new, greeting=NOT_ASKED)
    return cluster


def greeting(cluster: Cluster, **urls: tuple[str, ...]) -> Cluster:
    """Let the servers of some nodes greet with these connect_urls."""
    for name, each in urls.items():
        node = cluster.node(name)
        assert node is not None
        advertised = replace(node.greeting.get(), connect_urls=each)
        cluster = changed(cluster, name, greeting=Seen(advertised, "INFO"))
    return cluster


def routing(cluster: Cluster, **addresses: str) -> Cluster:
    """Set cluster.advertise in the files of some nodes."""
    for name, address in addresses.items():
        node = cluster.node(name)
        assert node is not None
        config = node.nats_config.get()
        assert config.cluster is not None
        block = replace(
            config.cluster, listen=Listen(name, 6222, "n:7:3"), advertise=Located(address, "nats.config:8:3")
        )
        cluster = changed(cluster, name, nats_config=Seen(replace(config, cluster=block), "nats.config"))
    return cluster


OWN = {f"node{at}": f"node{at}:4222" for at in (1, 2, 3)}


def test_cf012_absent() -> None:
    """Each node advertises its own address."""
    assert silent("CF012", advertising(healthy(), **OWN))
    assert silent("CF012", greeting(healthy(), node1=("node1:4222", "node2:4222"), node2=("node2:4222", "node1:4222")))
    assert silent("CF012", routing(healthy(), node1="node1:6222", node2="node2:6222", node3="node3"))


@pytest.mark.parametrize("address", ["node1:4222", "NODE1:4222", "node1"])
def test_cf012_fault_a_copied_file(address: str) -> None:
    """The node whose address it is has the right one."""
    finding = only("CF012", greeting(healthy(), node1=(address,), node2=(address,), node3=(address,)))
    assert finding.title == "node2 and node3 advertise the client address of node1"
    assert finding.nodes == ("node2", "node3")
    assert "node2:4222 on node2, node3:4222 on node3" in finding.remedies[0].title


def test_cf012_fault_by_files() -> None:
    """Without a greeting nats.config tells it."""
    assert only("CF012", advertising(healthy(), node1="node1:4222", node3="node1:4222")).nodes == ("node3",)


def test_cf012_fault_two_pairs() -> None:
    """Each address is a finding of its own."""
    both = greeting(healthy(5), node2=("node1:4222",), node4=("node3:4222",))
    assert [finding.nodes for finding in found("CF012", both)] == [("node2",), ("node4",)]


@pytest.mark.parametrize("address", ["nats.example.com:4222", "203.0.113.7:4222", "node1:14222", "[2001:db8::1]:4222"])
def test_cf012_near_miss_a_load_balancer(address: str) -> None:
    """All nodes may advertise one address that is no node's, also where the doctor came by way of it."""
    shared = greeting(healthy(), **dict.fromkeys(OWN, (address,)))
    by_way = replace(shared, nodes=tuple(replace(node, client_url=address) for node in shared.nodes))
    assert silent("CF012", shared)
    assert silent("CF012", by_way)


def test_cf012_near_miss_no_advertise() -> None:
    """A server that is not to advertise any address greets without connect_urls."""
    assert silent("CF012", greeting(healthy(), node2=()))


def test_cf012_fault_route_address() -> None:
    """The same route address on several nodes is wrong, also where it is no node's."""
    finding = only("CF012", routing(healthy(), node1="node1:6222", node2="node1:6222", node3="node3:6222"))
    assert finding.title == "node1 and node2 advertise the same route address: node1:6222"
    assert finding.nodes == ("node2",)
    assert only("CF012", routing(healthy(), node1="lb:6222", node2="lb:6222")).nodes == ("node1", "node2")


def behind(own: str, seen: str, *more: str, is_reached: bool = False) -> Cluster:
    """Return nodes that advertise ``own``, and whose routes end at ``seen``. ``{}`` is the number of the node."""
    cluster = healthy()
    urls = (*(f"{own.format(at)}:4222" for at in "123"), *(f"{each.format(at)}:4222" for each in more for at in "123"))
    paths = []
    for node in cluster.nodes:
        ends = [
            replace(each, details=(RouteConnection(1, seen.format(each.remote_name[-1]), 60),))
            for each in node.routes.get()
        ]
        cluster = greeting(changed(cluster, node.name, routes=Seen(tuple(ends), "ROUTEZ")), **{node.name: urls})
        path = cluster.client_paths.get()[0]
        paths.append(replace(path, source=PathSource.ADVERTISED, node="", greeting=node.greeting.get()))
    return replace(cluster, client_paths=Seen(tuple(paths if is_reached else paths[:1]), ""))


@pytest.mark.parametrize("own", ["172.17.0.2", "172.17.0.{}", "[fd00::{}]"])
def test_ui004_fault_addresses_inside_containers(own: str) -> None:
    """The doctor runs on the host of node1, and reaches only the container there."""
    finding = only("UI004", behind(own, "10.0.0.{}"))
    assert finding.nodes == ("node1", "node2", "node3")
    assert own.format(2) in finding.title
    assert "client_advertise" in finding.remedies[0].title


@pytest.mark.parametrize(
    "cluster",
    [
        behind("10.0.0.{}", "10.0.0.{}"),
        behind("[fd00::{}]", "fd00::{}"),
        behind("172.17.0.1", "10.0.0.{}", "10.0.0.{}"),
        behind("10.0.0.{}", "10.0.0.9"),
        behind("10.0.0.{}", "127.0.0.{}"),
        behind("10.0.0.{}", "192.0.2.{}", is_reached=True),
    ],
    ids=["firewall", "IPv6", "a bridge beside", "routes through a proxy", "sidecars", "only routes are translated"],
)
def test_ui004_near_miss_addresses_that_may_work(cluster: Cluster) -> None:
    """The routes or the doctor use the advertised addresses, or the routes show nothing."""
    assert not judge("UI004", cluster).findings


def with_setting(cluster: Cluster, name: str, key: str, address: str) -> Cluster:
    """Give a node a port of each role, and let it advertise an address."""
    node = cluster.node(name)
    config = node.nats_config.get()
    block = replace(config.cluster, listen=Listen(None, 6222, "nats.config:7:3"))
    if key == "cluster.advertise":
        block = replace(block, advertise=Located(address, "nats.config:8:3"))
    config = replace(
        config,
        cluster=block,
        websocket=Listen(None, 9222, "nats.config:5:3"),
        monitoring=MonitoringListen(None, 8222, has_tls=False, base_path=""),
        settings=(*config.settings, Setting(tuple(key.split(".")), address, "nats.config:3:1")),
    )
    symphony = Seen(replace(node.symphony_config.get(), ui_port=8443), "symphony.config")
    return changed(cluster, name, nats_config=Seen(config, "nats.config"), symphony_config=symphony)


@pytest.mark.parametrize(
    ("key", "address", "title", "correct"),
    [
        ("client_advertise", "node2:6222", "its route port as its client port", "node2:4222"),
        ("client_advertise", "node2:8222", "its monitoring port as its client port", "node2:4222"),
        (
            "client_advertise",
            "node2.example.com:9222",
            "its WebSocket port as its client port",
            "node2.example.com:4222",
        ),
        ("cluster.advertise", "node2:4222", "its client port as its route port", "node2:6222"),
        ("cluster.advertise", "node1:4222", "the client port of node1 as its route port", "node2:6222"),
        ("websocket.advertise", "node2:8443", "its UI port as its WebSocket port", "node2:9222"),
    ],
)
def test_cf012_fault_a_port_of_another_role(key: str, address: str, title: str, correct: str) -> None:
    """An advertised address leads to a port that a node has for another purpose."""
    finding = only("CF012", with_setting(healthy(), "node2", key, address))
    assert finding.title == f"node2 advertises {title}"
    assert [step.change.value for step in finding.remedies[0].procedure if isinstance(step, Edit)] == [correct]


def test_cf012_fault_only_the_server_shows_its_route_port_as_the_client_port() -> None:
    """Without nats.config, VARZ has the advertised address and the route port."""
    cluster = healthy()
    server = replace(cluster.node("node2").server.get(), client_host="node2", client_port=6222, cluster_port=6222)
    cluster = changed(cluster, "node2", nats_config=NOT_ASKED, client_url=None, server=Seen(server, "VARZ"))
    assert only("CF012", cluster).title == "node2 advertises its route port as its client port"


@pytest.mark.parametrize(
    ("key", "address"),
    [
        ("websocket.advertise", "symphony.example.com:8443"),
        ("client_advertise", "{node}:14222"),
        ("cluster.advertise", "{node}"),
    ],
    ids=["a load balancer with the number of the UI port", "a forwarded port", "no port"],
)
def test_cf012_near_miss_a_port_that_no_node_has_for_another_role(key: str, address: str) -> None:
    """A load balancer or a forwarded port can have any number."""
    cluster = healthy()
    for node in cluster.nodes:
        cluster = with_setting(cluster, node.name, key, address.format(node=node.name))
    assert silent("CF012", cluster)
