"""CF012: the addresses that servers tell others to connect to."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.configuration import Listen, Setting
from symphony_doctor.model.evidence import NOT_ASKED, Seen
from symphony_doctor.model.identity import Located
from symphony_doctor.testing import changed, healthy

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
