"""Faults that are worth knowing and no more, and those that need other credentials or another cluster size."""

from __future__ import annotations

import asyncio
import os
import signal
import socket
import time
from collections.abc import Callable
from typing import Any

import pytest

from symphony_doctor.lab import helpers, layout
from symphony_doctor.lab.cluster import Lab
from tests.support.diagnosing import Doctor, StartBroken
from tests.support.lab_ui import stop_ui

pytestmark = pytest.mark.cluster


def found(report: dict[str, Any], code: str) -> list[tuple[str, tuple[str, ...]]]:
    return [(each["severity"], tuple(each["nodes"])) for each in report["findings"] if each["code"] == code]


def status_of(report: dict[str, Any], code: str) -> tuple[str, str]:
    return next((each["status"], each["reason"]) for each in report["checks"] if each["code"] == code)


def test_cf005_fault_long_interval(start_broken: StartBroken) -> None:
    """A resolver interval of 10 minutes on one node is worth knowing, and nothing else is reported."""
    lab, _ = start_broken("resolver-interval")
    for mode in ("both", "files"):
        status, report = Doctor(lab).run(mode)
        assert (status, found(report, "CF005")) == (0, [("info", ("node2",))])
        assert len(report["findings"]) == 1


def test_js011_fault_more_replicas_than_the_size_asks_for(start_broken: StartBroken) -> None:
    """Of four nodes each holds a replica, where three are asked for."""
    lab, broken = start_broken("extra-replicas", nodes=4)
    for mode in ("both", "nats", "files"):
        _, report = Doctor(lab).run(mode)
        assert found(report, "JS011") == [("info", broken.nodes)]
        assert {each["code"] for each in report["findings"]} == {"JS011", "QU003"}


def test_ex001_fault_wrong_replica_count(start: Callable[..., Lab]) -> None:
    """Extensions are told 5 replicas on three nodes; a service that tells 3 passes; no service is no health."""
    lab = start(nodes=3)
    symphony = ("--creds", str(lab.credentials_of("symphony")))
    status, report = Doctor(lab).run("nats", *symphony)
    assert (status, status_of(report, "EX001")[0]) == (0, "skipped")
    assert "cirata.services.cluster.info: no service responds" in status_of(report, "EX001")[1]

    asyncio.run(helpers.start_service(lab))
    status, report = Doctor(lab).run("both", *symphony)
    assert (status, status_of(report, "EX001")) == (0, ("passed", ""))

    lab.state.reported_replicas = 5
    lab.save()
    for mode in ("both", "nats"):
        status, report = Doctor(lab).run(mode, *symphony)
        assert (status, found(report, "EX001")) == (0, [("warning", ("node1", "node2", "node3"))])


def test_id007_fault_the_wizard_ran_on_a_node_whose_files_are_not_read(start_broken: StartBroken) -> None:
    """With the files of node1 alone, node2 rejects a user from node1's seed."""
    lab, _ = start_broken("wizard-per-node", node="node2")
    status, report = Doctor(lab).run_with("--node", str(lab.node("node1").directory), "--timeout", "10s")
    assert (status, found(report, "ID007")) == (1, [("critical", ("node2",))])


def test_credentials_are_told_apart_by_the_servers(start: Callable[..., Lab]) -> None:
    lab = start(nodes=1)
    asyncio.run(helpers.start_service(lab))
    servers = ("--server", lab.nodes[0].client_url)
    creds = ("--creds", str(lab.credentials_of("symphony")), "--creds", str(lab.system_credentials))
    status, report = Doctor(lab).run_with(*servers, *creds)
    assert (status, status_of(report, "EX001")[0], status_of(report, "SV004")[0]) == (0, "passed", "passed")


def test_without_credentials_the_service_is_not_asked(start: Callable[..., Lab]) -> None:
    lab = start(nodes=1)
    status, report = Doctor(lab).run("both", "--no-seeds")
    assert status == 0
    assert status_of(report, "EX001")[0] == "skipped"
    assert "a second --creds" in status_of(report, "EX001")[1]


def test_ac001_fault_after_a_reload(start_broken: StartBroken) -> None:
    """A JWT that is missing on a node that was reloaded is explained by the reload."""
    lab, _ = start_broken("reloaded")
    asyncio.run(lab.break_("missing-jwt"))
    _, report = Doctor(lab).run("both")
    roots = [each["code"] for each in report["findings"] if each["cause"] is None]
    assert roots == ["AC006"]
    assert [each["code"] for each in report["findings"]] == ["AC006", "AC001"]


def test_cf011_fault_refused_reload(start: Callable[..., Lab]) -> None:
    """websocket.advertise was set in the file. No server changes it by a reload, and its log says so."""
    lab = start(nodes=3)
    file = lab.node("node2").directory / "nats.config"
    old = file.read_text()
    assert "websocket {" in old
    address = f"127.0.0.1:{lab.node('node2').websocket_port}"
    file.write_text(old.replace("websocket {", f'websocket {{\n  advertise: "{address}"'))
    later = time.time() + 60  # files are dated in whole seconds, and the server has only just started
    os.utime(file, (later, later))
    (pending,) = Doctor(lab).run("both")[1]["findings"]
    assert "node2 does not use" in pending["title"]
    assert "present nats.config" in pending["title"]

    process = lab.node_state("node2").process
    assert process is not None
    assert process.send(signal.SIGHUP)
    deadline = time.monotonic() + 20
    while not found(report := Doctor(lab).run("files")[1], "CF011"):
        assert time.monotonic() < deadline
    for each in (report, Doctor(lab).run("both")[1]):
        assert [finding["title"] for finding in each["findings"]] == [
            "The server of node2 refused to reload nats.config"
        ]
        assert "not supported for Websocket" in each["findings"][0]["detail"]

    file.write_text(old)
    assert Doctor(lab).run("both")[1]["findings"] == []


def test_ui001_fault_nothing_listens(start: Callable[..., Lab]) -> None:
    """The server runs and nothing listens on the instance's UI port."""
    lab = start(nodes=3)
    asyncio.run(stop_ui(lab))
    _, report = Doctor(lab).run("both")
    assert sorted(found(report, "UI001")) == [("error", (name,)) for name in ("node1", "node2", "node3")]
    assert all("refuses connections" in each["title"] for each in report["findings"])


def test_ui002_fault_the_address_of_the_load_balancer_is_not_allowed(start: Callable[..., Lab]) -> None:
    """The nodes allow the former address of the user interface, and users open it at a new one."""
    lab = start(nodes=3)
    for node in lab.nodes:
        path = node.directory / layout.NATS_CONFIG
        allowed = 'websocket {\n  allowed_origins: ["https://former.example.com"]'
        layout.write_private(path, path.read_text().replace("websocket {", allowed, 1))
        asyncio.run(lab.restart_node(node.name))
    asyncio.run(lab.wait_healthy())

    def status_for(origin: str) -> bytes:
        with socket.create_connection(("127.0.0.1", lab.node("node2").websocket_port), timeout=10) as browser:
            browser.sendall(
                b"GET / HTTP/1.1\r\nHost: n\r\nConnection: Upgrade\r\nUpgrade: websocket\r\nOrigin: %s\r\n"
                b"Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n\r\n" % origin.encode()
            )
            return browser.recv(100).split()[1]

    assert [status_for("https://former.example.com") for _ in range(3)] == [b"101"] * 3
    assert Doctor(lab).run("both")[1]["findings"] == []
    assert [status_for("https://new.example.com") for _ in range(3)] == [b"403"] * 3
    for mode in ("both", "files"):
        _, report = Doctor(lab).run(mode)
        assert found(report, "UI002") == [("warning", ("node2",))]
        assert len(report["findings"]) == 1


def test_sv008_fault_a_server_that_is_killed_again_and_again(start: Callable[..., Lab]) -> None:
    """Between two crashes the cluster looks healthy; a restart in order is none."""
    lab = start(nodes=3)
    for crash in range(3):
        asyncio.run(lab.restart_node("node1"))
        asyncio.run(lab.stop_node("node2", kill=True))
        asyncio.run(lab.start_node("node2"))
        asyncio.run(lab.wait_healthy())
        _, report = Doctor(lab).run("both")
        expected = [("error", ("node2",))] if crash == 2 else []
        assert (found(report, "SV008"), len(report["findings"])) == (expected, len(expected))
