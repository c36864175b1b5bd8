"""Nodes on hosts of their own: real addresses, distance, partitions, loss, and firewalls that drop."""

from __future__ import annotations

import asyncio
import contextlib
import shutil
import time
from collections.abc import Iterator
from pathlib import Path

import nats.errors
import pytest

from symphony_doctor.lab import control
from tests.support.namespaces import OPERATOR, Hosts, hosts
from tests.support.program import doctor
from tests.support.site import Site, above_info, roots, site_on

pytestmark = pytest.mark.cluster

FAR = 0.2
"""Seconds that everything takes in each direction: farther apart than any two places on earth."""
TIMEOUT = "2s"


@pytest.fixture(scope="module")
def network() -> Iterator[Hosts]:
    """Three hosts for nodes; the doctor stands on a fourth."""
    with hosts(3) as made:
        yield made


@pytest.fixture
def site(network: Hosts, tmp_path: Path) -> Iterator[Site]:
    """A new cluster for each test: the doctor would find the outages of earlier tests in the logs."""
    with site_on(network, tmp_path / "lab") as made:
        yield made


@pytest.mark.parametrize("mode", ["both", "nats"])
def test_healthy_near_and_far(mode: str, site: Site) -> None:
    """A cluster whose nodes are 200 ms from each other and from the doctor is as healthy as one nearby."""
    near = site.run(mode)
    assert (near.status, above_info(near)) == (0, [])
    site.hosts.far_apart(FAR)
    far = site.run(mode, "--timeout", "15s")
    assert (far.status, above_info(far)) == (0, [])
    outcomes = [[(check["code"], check["status"]) for check in done.report["checks"]] for done in (near, far)]
    assert outcomes[0] == outcomes[1]
    assert site.run(mode, "--timeout", f"{FAR / 2}s").status != 0, "the distance was not real"


@pytest.mark.parametrize("mode", ["both", "nats"])
def test_qu002_fault_a_host_that_drops_everything(mode: str, site: Site) -> None:
    """The others still list their routes to it: that is no evidence that it is up."""
    site.hosts.cut_off("node3")
    done = site.run(mode, "--timeout", TIMEOUT)
    listed = _routes_of(site, "node1")
    assert "node3" in listed, "the servers have noticed by themselves: it is too late for this test"
    assert done.status == 1
    assert roots(done) == [("QU002", ["node3"])]
    (route,) = done.findings("RT003")
    assert (route["nodes"], route["cause"]) == (["node3"], done.findings("QU002")[0]["id"])
    assert "firewall drops packets" in done.out


@pytest.mark.skipif(shutil.which("ssh") is None, reason="there is no OpenSSH client (Debian: openssh-client)")
def test_a_host_that_drops_everything_and_is_looked_at_by_ssh(site: Site) -> None:
    """Its directory cannot be read, and the others still list their routes to it: that is one node, and it is down."""
    site.hosts.cut_off("node3")
    one, two, three = site.lab.nodes
    nodes = (str(one.directory), str(two.directory), f"third=ssh://root@{site.hosts.address('node3')}/opt/symphony")
    done = doctor(
        "run", *(part for node in nodes for part in ("--node", node)), "--creds", str(site.lab.system_credentials),
        "--timeout", TIMEOUT, "--format", "json",
    )  # fmt: skip
    assert three.name in _routes_of(site, "node1"), "the servers have noticed by themselves: too late for this test"
    assert len(done.report["cluster"]["nodes"]) == 3
    assert roots(done) == [("QU002", ["third"])]


def test_a_firewall_between_the_doctor_and_a_node(site: Site) -> None:
    """The doctor reaches no port of node3, the other nodes do: it is up, and nothing is made up."""
    site.hosts.between(OPERATOR, "node3", drop=True)
    done = site.run("both", "--timeout", TIMEOUT)
    assert above_info(done) == []
    assert done.status == 3, "that it could not be reached from here is told"
    assert done.check("QU002")["status"] == "passed"
    assert done.check("RT006")["status"] == "passed"


def test_a_firewall_that_drops_the_client_port(site: Site) -> None:
    """Dropped from everywhere, not refused; routes are open: the server is asked by way of the others."""
    for other in ("node1", "node2", OPERATOR):
        site.hosts.way(other, "node3", ports=(4222,))
    done = site.run("nats", "--timeout", TIMEOUT)
    assert above_info(done) == []
    assert done.check("SV004")["status"] == "passed"
    assert "10.97.0.3:4222 does not accept a connection in time" in done.out


@pytest.mark.parametrize("direction", ["to", "from"])
def test_loss_in_one_direction(direction: str, site: Site) -> None:
    """What a node sends arrives, and what is sent to it does not, or the reverse: it is named, and no other."""
    for other in ("node1", "node2", OPERATOR):
        site.hosts.way(*((other, "node3") if direction == "to" else ("node3", other)), drop=True)
    done = site.run("both", "--timeout", TIMEOUT)
    assert roots(done) == [("QU002", ["node3"])]


def test_some_loss(site: Site) -> None:
    """Of each hundred packets to a node two are lost: TCP sends them again, and nothing is found."""
    for other in ("node1", "node2", OPERATOR):
        site.hosts.way(other, "node3", loss=0.02)
    done = site.run("both", "--timeout", "15s")
    assert (done.status, above_info(done)) == (0, [])


def test_a_partition(site: Site) -> None:
    """node1 and node2 lose each other, once the servers have noticed; each still reaches node3 and the doctor."""
    site.hosts.between("node1", "node2", drop=True)
    site.close_routes("node1", "node2")
    done = site.run("both", "--timeout", TIMEOUT)
    assert done.status == 1
    assert ("RT006", ["node1", "node2"]) in roots(done)
    assert all(set(nodes) <= {"node1", "node2"} for _, nodes in roots(done)), roots(done)


def test_rt006_fault_a_firewall_before_the_route_port_of_one_node(site: Site) -> None:
    """node3 has lost both others, which still reach its clients' port: one finding, and what follows is folded."""
    for other in ("node1", "node2"):
        site.hosts.way(other, "node3", ports=(6222,))
        site.hosts.way("node3", other, ports=(6222,))
    site.close_routes("node1", "node2", "node3")
    deadline = time.monotonic() + 60
    while ("RT006", ["node3"]) not in (found := roots(site.run("both", "--timeout", TIMEOUT))):
        assert time.monotonic() < deadline, found
    assert [nodes for code, nodes in found if code == "RT006"] == [["node3"]]


def test_rt003_fault_a_route_port_for_its_own_machine_alone(site: Site) -> None:
    """node2 has connected to the others, and they cannot connect to it."""
    config = site.lab.node("node2").directory / "nats.config"
    before = config.read_text()
    config.write_text(before.replace("listen: 10.97.0.2:6222", "listen: 127.0.0.1:6222"))
    assert config.read_text() != before
    asyncio.run(site.lab.restart_node("node2"))
    for mode in ("both", "nats"):
        deadline = time.monotonic() + 60
        while roots(done := site.run(mode)) != [("RT003", ["node2"])]:  # the cluster settles after the restart
            assert time.monotonic() < deadline, roots(done)
        (finding,) = done.findings("RT003")
        assert "node2 accepts routes only" in finding["title"]
        assert "listens on 127.0.0.1" in finding["title"]


def test_js006_fault_large_packets_are_lost(site: Site) -> None:
    """A tunnel to node3 drops packets above 1,400 bytes: routes open, but only small messages get through."""
    for other in ("node1", "node2"):
        site.hosts.between("node3", other, most=1400)

    async def publish() -> None:
        async with site.lab.client("alice", "node1") as client:
            stream = client.jetstream(timeout=5)
            for number in range(20):
                with contextlib.suppress(nats.errors.Error):
                    await stream.publish(f"$KV.ext_catalog.key{number}", bytes(20_000))

    asyncio.run(publish())
    deadline = time.monotonic() + 120
    # within a minute the servers also drop the blocked routes as slow consumers, and those warnings stay
    dropped = {"RT010", "SV005"}
    done = site.run("both")
    while [each for each in roots(done) if each[0] not in dropped] != [("JS006", ["node3"])]:
        assert time.monotonic() < deadline, roots(done)
        done = site.run("both")
    assert all("node3" in each["nodes"] for each in done.findings("RT010"))
    assert all("to other servers" in each["detail"] for each in done.findings("SV005"))
    assert "large packets are lost" in done.findings("JS006")[0]["remedies"][0]["title"]


def _routes_of(site: Site, name: str) -> set[str]:
    async def ask() -> set[str]:
        async with site.lab.system_client(name) as system:
            answers = await control.ping(system, "ROUTEZ", {"server_name": name, "exact_match": True}, expect=1)
        return {route["remote_name"] for route in answers[name]["routes"]}

    return asyncio.run(ask())
