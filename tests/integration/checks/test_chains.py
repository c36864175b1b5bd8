"""Certificate chains without their intermediate certificate, and causes in the logs of real servers."""

from __future__ import annotations

import asyncio
import signal
import ssl
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from symphony_doctor.lab import certificates, control
from symphony_doctor.lab.cluster import Lab
from symphony_doctor.lab.faults import common
from symphony_doctor.sources.deadline import Deadline
from symphony_doctor.sources.nats.info import greet
from tests.support.bundling import anonymous_codes
from tests.support.diagnosing import Doctor
from tests.support.program import call

pytestmark = pytest.mark.cluster

WITHIN = 120
CODES = ("--select", "RT007,SV016,SV011")


def issue(lab: Lab, folder: Path, prefix: str = "") -> bytes:
    """Write a certificate of a new intermediate CA and its key. Return the intermediate certificate."""
    issuer = certificates.authority_of(lab.root).create_child_ca()
    made = issuer.issue_cert(*certificates.NAMES)
    (folder / f"{prefix}{certificates.CERTIFICATE}").write_bytes(made.cert_chain_pems[0].bytes())
    (folder / f"{prefix}{certificates.KEY}").write_bytes(made.private_key_pem.bytes())
    return bytes(issuer.cert_pem.bytes())


def roots(lab: Lab, *arguments: str) -> list[dict[str, Any]]:
    return [each for each in Doctor(lab).run_with(*arguments, *CODES)[1]["findings"] if each["cause"] is None]


def test_rt007_fault_chain_without_intermediate(start: Callable[..., Lab]) -> None:
    """A node has loaded the certificate alone. Its routes are up, and would not come back after a restart."""
    lab = start(nodes=3, tls=True)
    doctor = Doctor(lab)
    node = lab.node("node2")
    file = node.directory / certificates.FOLDER / certificates.CERTIFICATE
    intermediate = issue(lab, file.parent)
    process = lab.node_state("node2").process
    assert process is not None
    assert process.send(signal.SIGHUP)

    async def is_loaded() -> str | None:
        shown = (await greet("127.0.0.1", node.client_port, Deadline.after(WITHIN))).certificate.get()
        return None if "O=node2" not in shown.subject else "the old certificate is in use"

    asyncio.run(control.until(is_loaded, within=WITHIN))
    on_the_node = ["--node", str(node.directory), "--creds", str(lab.system_credentials)]
    for arguments in (*map(doctor.arguments, ("files", "nats", "both")), on_the_node):
        (found,) = roots(lab, *arguments)
        assert found["code"] == "RT007"
        assert "chain of node2 is incomplete" in found["title"]
        assert ("routes are still up" in found["detail"]) is ("--offline" not in arguments)
        assert found["remedies"][0]["title"].startswith("Append the intermediate certificate")
    for arguments in (doctor.arguments("nats"), on_the_node):
        gate = call("ok-to-stop", "node2", *arguments)
        assert gate.returncode == 1
        assert "could not rejoin the cluster" in " ".join(gate.stdout.split())

    assert anonymous_codes(lab, "RT007") == ["RT007"]

    file.write_bytes(file.read_bytes() + intermediate)
    (found,) = roots(lab, *doctor.arguments("both"))
    assert found["remedies"][0]["title"].startswith("Restart Symphony on node2")
    assert "rejoin" not in call("ok-to-stop", "node2", *doctor.arguments("both")).stdout
    asyncio.run(lab.restart_node("node2"))
    asyncio.run(lab.wait_healthy())
    assert roots(lab, *doctor.arguments("both")) == []


def test_sv016_fault_websocket_port(start: Callable[..., Lab]) -> None:
    """The WebSocket port of one node presents the certificate alone, that of the other node a whole chain."""
    lab = start(nodes=2, tls=True)
    block = f'  tls {{ cert_file: "web-{certificates.CERTIFICATE}", key_file: "web-{certificates.KEY}" }}\n'
    whole = {}
    for node in lab.nodes:
        file = node.directory / f"web-{certificates.CERTIFICATE}"
        intermediate = issue(lab, node.directory, "web-")
        whole[file] = file.read_bytes() + intermediate
        common.edit_nats_config(lab, node.name, "  no_tls: true\n", block)

    def complete_and_restart(*numbers: int) -> None:
        for file in (list(whole)[each] for each in numbers):
            file.write_bytes(whole[file])
        for node in lab.nodes:
            asyncio.run(lab.restart_node(node.name))

    def connect() -> None:
        ssl.get_server_certificate(("127.0.0.1", lab.nodes[1].websocket_port), ca_certs=str(lab.authority))

    complete_and_restart(0)
    with pytest.raises(ssl.SSLCertVerificationError):
        connect()
    (found,) = roots(lab, *Doctor(lab).arguments("both"))
    assert (found["code"], found["nodes"]) == ("SV016", ["node2"])
    assert found["detail"].endswith("Clients may refuse the WebSocket port.")

    complete_and_restart(1)
    connect()
    assert roots(lab, *Doctor(lab).arguments("both")) == []
