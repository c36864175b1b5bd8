"""Routes that exist and still fail: a lost connection, a long round trip, a backlog, a load balancer."""

from __future__ import annotations

import asyncio
import contextlib
import re
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from symphony_doctor.lab import control, layout
from symphony_doctor.lab.cluster import Lab
from symphony_doctor.lab.faults import common
from symphony_doctor.lab.ports import Reservation
from tests.support.diagnosing import Doctor
from tests.support.route_proxy import RouteProxy

pytestmark = pytest.mark.cluster

Proxied = tuple[Lab, RouteProxy]
Routes = list[dict[str, Any]]


@pytest.fixture(scope="module")
def _proxied(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Proxied]:
    lab = asyncio.run(Lab.create(tmp_path_factory.mktemp("proxied") / "lab", nodes=3))
    with contextlib.ExitStack() as stack:
        proxy = stack.enter_context(contextlib.closing(RouteProxy()))
        stack.callback(lambda: asyncio.run(lab.stop()))
        asyncio.run(common.stop_all(lab, common.names(lab)))
        with Reservation(3) as reserved:
            ports = reserved.ports
        for node, port in zip(lab.nodes, ports, strict=True):
            address = f"{node.host}:{node.route_port}"
            behind = f'listen: {node.host}:{port}\n  advertise: "{address}"\n  ping_interval: "3s"\n  ping_max: 100'
            common.edit_nats_config(lab, node.name, f"listen: {address}", behind)
            common.edit_nats_config(lab, node.name, "logfile:", 'write_deadline: "10m"\nlogfile:')
            proxy.forward(node.route_port, [port])
        asyncio.run(common.start_all(lab, common.names(lab)))
        yield lab, proxy


@pytest.fixture
def proxied(_proxied: Proxied) -> Proxied:
    """A healthy cluster whose routes all pass through a proxy."""
    lab, proxy = _proxied
    proxy.delay = 0.0
    proxy.stalls = False
    proxy.refuses = False
    asyncio.run(lab.wait_healthy())
    wait_for(lab, "complete and fast routes", lambda routes: len(routes) == 24 and not any(map(is_slow, routes)))
    return lab, proxy


def is_slow(route: dict[str, Any]) -> bool:
    return re.fullmatch(r"[89]\d\d[.\d]*ms|[\d.]+s", route.get("rtt", "")) is not None or route["pending_size"] > 2**19


def wait_for(lab: Lab, what: str, holds: Callable[[Routes], bool]) -> None:
    """Wait until the connections that all servers report meet a condition."""

    async def complaint() -> str | None:
        routes: Routes = []
        for node in lab.nodes:
            async with lab.system_client(node.name) as system:
                routes += (await control.ping(system, "ROUTEZ", {"server_name": node.name}, expect=1)).get(
                    node.name, {}
                ).get("routes") or ()
        return None if holds(routes) else f"no {what}"

    asyncio.run(control.until(complaint, within=90, every=0.5))


def findings(lab: Lab, codes: str, mode: str = "nats", *more: str) -> list[dict[str, Any]]:
    return list(Doctor(lab).run(mode, "--select", codes, "--timeout", "30s", *more)[1]["findings"])


@pytest.mark.extended
def test_rt011_fault_one_connection_is_lost_and_cannot_return(proxied: Proxied, tmp_path: Path) -> None:
    """All nodes have routes to each other, and Raft works."""
    lab, proxy = proxied
    inventory = tmp_path / "symphony-doctor.toml"
    inventory.write_text("[thresholds.RT011]\nsettling_seconds = 0\n", encoding="utf-8")
    proxy.refuses = True
    proxy.cut_one()
    wait_for(lab, "lost connection", lambda routes: len(routes) == 22)

    (finding,) = findings(lab, "RT006,RT011", "nats", "--inventory", str(inventory))

    assert (finding["code"], finding["severity"]) == ("RT011", "error")
    assert "between {} and {} ".format(*finding["nodes"]) in finding["title"]
    assert " 3 of 4 connections" in finding["title"]
    proxy.refuses = False
    wait_for(lab, "new connection", lambda routes: len(routes) == 24)
    assert findings(lab, "RT011", "nats", "--inventory", str(inventory)) == [], "an open port repairs it"


def test_rt012_fault_a_long_round_trip(proxied: Proxied) -> None:
    """Everything takes 0.4 seconds in each direction."""
    lab, proxy = proxied
    proxy.delay = 0.4
    wait_for(lab, "slow pings", lambda routes: len(routes) == 24 and all(map(is_slow, routes)))

    found = findings(lab, "RT012")

    assert [each["nodes"] for each in found] == [["node1", "node2"], ["node1", "node3"], ["node2", "node3"]]
    assert all("has a round trip of" in each["title"] for each in found)


def test_rt012_fault_a_backlog(proxied: Proxied) -> None:
    """A client of node1 publishes to one of node2, and their connection delivers nothing."""
    lab, proxy = proxied

    async def publish() -> None:
        async with lab.client("alice", "node2") as reader, lab.client("alice", "node1") as writer:
            subscription = await reader.subscribe("news")

            async def complaint() -> str | None:
                await writer.publish("news", b"")
                return None if subscription.pending_msgs else "node1 does not know the subscription"

            await control.until(complaint, within=30)
            proxy.stalls = True
            for _ in range(64):
                await writer.publish("news", bytes(2**19))
            await writer.flush(60)

    asyncio.run(publish())

    (finding,) = findings(lab, "RT012")
    assert "from node1 to node2" in finding["title"]
    assert "backlog" in finding["title"]


def test_rt002_fault_the_only_route_is_a_load_balancer(start: Callable[..., Lab]) -> None:
    """Any node may answer at that address, and it is not a fourth one."""
    lab = start(nodes=3)
    with contextlib.closing(RouteProxy()) as proxy:
        front = f"127.0.0.1:{proxy.forward(0, [node.route_port for node in lab.nodes])}"
        asyncio.run(common.stop_all(lab, common.names(lab)))
        for node in lab.nodes:
            path = node.directory / layout.NATS_CONFIG
            layout.write_private(
                path, re.sub(r"routes: \[[^]]*\]", f"routes: [nats-route://{front}]", path.read_text())
            )
        asyncio.run(common.start_all(lab, common.names(lab)))

        for mode in ("both", "nats", "files"):
            titles = [each["title"] for each in findings(lab, "RT002,RT005,QU003", mode)]
            assert titles == [f"The configurations list no routes between the nodes, only to {front}"]
