"""Clusters with TLS: how the doctor gets in, what it says where it cannot, and the ports beside client and route."""

from __future__ import annotations

import asyncio
import json
import os
import re
import signal
import subprocess
import time
from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import ExtendedKeyUsageOID

from symphony_doctor.formats.logs.messages import read_message
from symphony_doctor.lab import certificates, startup
from symphony_doctor.lab.cluster import Lab
from symphony_doctor.lab.faults import common
from tests.support.diagnosing import Doctor, StartBroken, above_info, roots
from tests.support.plain_ca import plain_ca
from tests.support.program import PROGRAM

pytestmark = pytest.mark.cluster


def run(*arguments: str, **environment: str) -> tuple[int, dict[str, Any], str]:
    done = subprocess.run(
        [PROGRAM, "run", "--format", "json", *arguments],
        capture_output=True,
        text=True,
        timeout=300,
        check=False,
        env={**os.environ, "NO_COLOR": "1", **environment},
    )
    return done.returncode, json.loads(done.stdout) if done.stdout else {}, done.stderr


def reasons(report: dict[str, Any], code: str) -> str:
    return next(str(check["reason"]) for check in report["checks"] if check["code"] == code)


@pytest.mark.safety
def test_without_the_authority_the_reason_names_the_option(start: Callable[..., Lab]) -> None:
    """Servers that cannot be verified are not asked; what needs no credentials is judged all the same."""
    lab = start(nodes=3, tls=True)
    nodes = [argument for node in lab.nodes for argument in ("--node", str(node.directory))]
    # servers on a machine that is busy with other tests take longer
    options = ("--creds", str(lab.system_credentials), "--timeout", "30s")
    status, report, _ = run(*nodes, *options)
    why_skipped = {check["reason"] for check in report["checks"] if check["status"] == "skipped"}
    assert status == 0, f"the nodes of this machine have the CA certificate, but: {why_skipped}"
    status, report, errors = run("--server", ",".join(lab.urls()), *options)
    assert status == 3
    assert errors == ""
    assert above_info(report) == []
    assert "--tlsca FILE" in reasons(report, "JS003")
    outcome = {check["code"]: check["status"] for check in report["checks"]}
    assert {outcome[code] for code in ("SV001", "QU001")} == {"passed"}


def test_lg004_near_miss_the_doctors_own_look_at_a_route_port_with_tls(start: Callable[..., Lab]) -> None:
    """A look at the certificate of a route port leaves an error in that server's log: it is none of a route."""
    lab = start(nodes=3, tls=True)
    Doctor(lab).run("both")
    lines = [
        line
        for node in lab.nodes
        for line in (node.directory / "nats.log").read_text().splitlines()
        if "TLS route handshake error" in line
    ]
    assert lines
    assert [line for line in lines if read_message(line) is not None] == []


def test_another_authority_is_said_to_be_another(start: Callable[..., Lab], tmp_path: Path) -> None:
    """The file given is named where it is not the one that signed."""
    lab = start(nodes=1, tls=True)
    other = tmp_path / "other"
    other.mkdir()
    certificates.create_authority(other)
    authority = other / certificates.FOLDER / certificates.AUTHORITY
    status, report, _ = run(
        "--node", str(lab.nodes[0].directory), "--creds", str(lab.system_credentials), "--tlsca", str(authority)
    )
    assert status == 3
    assert f"{authority} did not sign it" in reasons(report, "JS003")


@pytest.mark.parametrize("content", [None, b"", b"no certificate", b"-----BEGIN CERTIFICATE-----\nAAAA\n"])
def test_an_authority_that_is_none(content: bytes | None, tmp_path: Path) -> None:
    """A missing, empty or damaged file is an error of the command line that names it."""
    file = tmp_path / "ca.pem"
    if content is not None:
        file.write_bytes(content)
    status, report, errors = run("--server", "127.0.0.1:1", "--tlsca", str(file))
    assert (status, report) == (2, {})
    assert str(file) in errors
    assert "Traceback" not in errors


def test_a_context_brings_its_authority(start: Callable[..., Lab], tmp_path: Path) -> None:
    """``ca`` of a context of the nats command line is what --tlsca gives."""
    lab = start(nodes=3, tls=True)
    folder = tmp_path / "nats" / "context"
    folder.mkdir(parents=True)
    context = {
        "url": ",".join(node.client_url for node in lab.nodes),
        "creds": str(lab.system_credentials),
        "ca": str(lab.authority),
    }
    (folder / "lab.json").write_text(json.dumps(context))
    status, report, _ = run("--context", "lab", XDG_CONFIG_HOME=str(tmp_path))
    assert (status, above_info(report)) == (0, [])


def test_a_server_that_speaks_tls_first(start: Callable[..., Lab]) -> None:
    """With ``handshake_first`` a server says nothing before TLS: it is greeted by a handshake, and asked."""
    lab = start(nodes=1, tls=True)
    node = lab.nodes[0]
    _edit(node.directory, '  ca_file: "tls/ca.pem"\n', '  ca_file: "tls/ca.pem"\n  handshake_first: true\n')
    asyncio.run(lab.stop_node(node.name))
    state = lab.node_state(node.name)
    # the lab's own wait looks for a greeting in plain, and so does its UI before it calls itself healthy
    state.process = startup.start_server(lab.root, lab.state, state)
    lab.save()
    status, report, _ = run(
        "--node", str(node.directory), "--creds", str(lab.system_credentials), "--tlsca", str(lab.authority),
        "--wait", "30s", "--ignore", "UI001",
    )  # fmt: skip
    assert (status, above_info(report)) == (0, [])
    assert {"files", "nats", "info"} <= set(report["cluster"]["nodes"][0]["sources"])


def test_sv003_fault_websocket_port(start: Callable[..., Lab]) -> None:
    """The certificate of the WebSocket port has expired, that of the others has not."""
    lab = start(nodes=1, tls=True)
    node = lab.nodes[0]
    now = datetime.now(UTC)
    for name, days in (("web", -2), (node.name, 300)):
        certificates.write_certificate(
            lab.root, name, not_before=now - timedelta(days=90), not_after=now + timedelta(days=days)
        )
    for file in (certificates.CERTIFICATE, certificates.KEY):
        (lab.root / "web" / certificates.FOLDER / file).rename(node.directory / f"web-{file}")
    _edit(
        node.directory,
        "  no_tls: true\n",
        f'  tls {{\n    cert_file: "web-{certificates.CERTIFICATE}"\n    key_file: "web-{certificates.KEY}"\n  }}\n',
    )
    asyncio.run(lab.restart_node(node.name))
    for mode in ("both", "nats", "files"):
        _, report = Doctor(lab).run(mode)
        assert [(code, severity) for code, severity, _, _ in roots(report)] == [("SV003", "error")], mode
        assert "The WebSocket port uses it" in report["findings"][0]["detail"], mode


def test_sv003_near_miss_renewed_and_loaded(start_broken: StartBroken) -> None:
    """After the certificate was renewed and the server restarted nothing is left of the finding."""
    lab, broken = start_broken("certificate-expiring", tls=True)
    now = datetime.now(UTC)
    certificates.write_certificate(
        lab.root, broken.nodes[0], not_before=now - timedelta(hours=1), not_after=now + timedelta(days=31, hours=1)
    )
    status, report = Doctor(lab).run("both")
    assert [code for code, _, _, _ in roots(report)] == ["SV003"]
    assert "newer one, which is not loaded" in report["findings"][0]["detail"]
    asyncio.run(_restart(lab, broken.nodes[0]))
    status, report = Doctor(lab).run("both")
    assert (status, above_info(report)) == (0, [])


@pytest.mark.safety
def test_no_key_is_shown(start: Callable[..., Lab]) -> None:
    """A private key is compared with its certificate, and nothing of it is in a report."""
    lab = start(nodes=1, tls=True)
    key = (lab.nodes[0].directory / certificates.FOLDER / certificates.KEY).read_text().splitlines()
    _, report = Doctor(lab).run("both")
    written = json.dumps(report)
    assert not any(line in written for line in key if len(line) > 8)
    assert "server-key.pem" not in json.dumps(report["findings"])


async def _restart(lab: Lab, name: str) -> None:
    await lab.restart_node(name)
    await lab.wait_healthy()


def _edit(directory: Path, old: str, new: str) -> None:
    path = directory / "nats.config"
    text = path.read_text()
    assert text.count(old) == 1
    path.write_text(text.replace(old, new))


def test_rt007_fault_certificate_of_another_ca(start: Callable[..., Lab], tmp_path: Path) -> None:
    """One node was given a certificate and a CA file of its own: it is alone, and one finding says so."""
    lab = start(nodes=3, tls=True)
    other = tmp_path / "other"
    other.mkdir()
    certificates.create_authority(other)
    folder = lab.node("node3").directory / certificates.FOLDER
    certificates.write_certificate(other, "node3", ("127.0.0.1", *certificates.NAMES))
    # the client port keeps a certificate that the doctor can verify
    for name in ("server.pem", "server-key.pem"):
        (folder / f"route-{name}").write_bytes((other / "node3" / certificates.FOLDER / name).read_bytes())
    (folder / "route-ca.pem").write_bytes((other / certificates.FOLDER / certificates.AUTHORITY).read_bytes())
    config = lab.node("node3").directory / "nats.config"
    before, cluster, after = config.read_text().partition("\ncluster {")
    config.write_text(before + cluster + after.replace('"tls/', '"tls/route-'))
    asyncio.run(lab.stop_node("node3"))
    asyncio.run(lab.start_node("node3"))
    found: list[dict[str, Any]] = []
    for mode in ("files", "both"):
        _, report = Doctor(lab).run(mode)
        found = [each for each in report["findings"] if each["cause"] is None]
        assert [(each["code"], each["title"]) for each in found] == [
            ("RT007", "node1 and node2 reject the route certificate of node3")
        ]

    assert "Reissue the certificate of node3" in found[0]["remedies"][0]["title"]
    assert "CA of node1" in found[0]["remedies"][0]["title"]
    for name in ("server.pem", "server-key.pem", "ca.pem"):
        (folder / f"route-{name}").write_bytes((folder / name).read_bytes())
    asyncio.run(lab.restart_node("node3"))
    asyncio.run(lab.wait_healthy())
    assert Doctor(lab).run("both")[1]["findings"] == []


def _issue_for(lab: Lab, node: str, *usages: x509.ObjectIdentifier) -> None:
    """Sign a certificate with these extended key usages for a node."""
    folder = lab.node(node).directory / certificates.FOLDER
    authority = x509.load_pem_x509_certificate((lab.root / certificates.FOLDER / certificates.AUTHORITY).read_bytes())
    signer = serialization.load_pem_private_key((lab.root / certificates.FOLDER / "ca-key.pem").read_bytes(), None)
    assert isinstance(signer, ec.EllipticCurvePrivateKey)
    old = x509.load_pem_x509_certificate((folder / certificates.CERTIFICATE).read_bytes())
    key = serialization.load_pem_private_key((folder / certificates.KEY).read_bytes(), None)
    assert isinstance(key, ec.EllipticCurvePrivateKey)
    names = old.extensions.get_extension_for_class(x509.SubjectAlternativeName)
    made = (
        x509.CertificateBuilder(authority.subject, old.subject, key.public_key(), x509.random_serial_number())
        .not_valid_before(datetime.now(UTC) - timedelta(days=1))
        .not_valid_after(datetime.now(UTC) + timedelta(days=90))
        .add_extension(names.value, critical=False)
        .add_extension(x509.ExtendedKeyUsage(usages), critical=False)
        .sign(signer, hashes.SHA256())
    )
    (folder / certificates.CERTIFICATE).write_bytes(made.public_bytes(serialization.Encoding.PEM))


def test_rt007_fault_renewed_without_the_usage_of_clients(start: Callable[..., Lab]) -> None:
    """A public CA renewed the certificates for servers alone: one node still has routes, three have none."""
    lab = start(nodes=3, tls=True)
    server = ExtendedKeyUsageOID.SERVER_AUTH
    client = ExtendedKeyUsageOID.CLIENT_AUTH
    _issue_for(lab, "node2", server)
    found = Doctor(lab).run("both")[1]["findings"]
    assert [(each["code"], each["nodes"]) for each in found] == [("RT007", ["node2"])]
    assert "next start" in found[0]["detail"]
    asyncio.run(_restart(lab, "node2"))
    for mode in ("both", "nats"):
        found = Doctor(lab).run(mode)[1]["findings"]
        assert [(each["code"], each["nodes"]) for each in found] == [("RT007", ["node2"])]
    for node in ("node1", "node3"):
        _issue_for(lab, node, server)
    for node in ("node1", "node2", "node3"):
        asyncio.run(lab.restart_node(node))
    found = [each for each in Doctor(lab).run("both")[1]["findings"] if each["cause"] is None]
    assert [(each["code"], each["nodes"]) for each in found] == [("RT007", ["node1", "node2", "node3"])]

    for node in ("node1", "node2", "node3"):
        _issue_for(lab, node, server, client)
        asyncio.run(lab.restart_node(node))
    asyncio.run(lab.wait_healthy())
    assert Doctor(lab).run("both")[1]["findings"] == []


def test_sv003_fault_renewed_certificate_that_is_not_loaded(start: Callable[..., Lab]) -> None:
    """One node refused to load the renewed certificate, as somebody had changed a port in its file before."""
    lab = start(nodes=3, tls=True)
    names = ("127.0.0.1", *certificates.NAMES)
    for node in ("node1", "node2", "node3"):
        ends = datetime.now(UTC) + timedelta(days=5)
        certificates.write_certificate(lab.root, node, names, not_after=ends)
        asyncio.run(lab.restart_node(node))
    file = lab.node("node2").directory / "nats.config"
    file.write_text(file.read_text().replace(str(lab.node("node2").websocket_port), "39222"))
    for node in ("node1", "node2", "node3"):
        certificates.write_certificate(lab.root, node, names)
        process = lab.node_state(node).process
        assert process is not None
        assert process.send(signal.SIGHUP)
    deadline = time.monotonic() + 30
    while True:
        report = Doctor(lab).run("both")[1]
        codes = {each["code"]: each for each in report["findings"]}
        if codes.keys() >= {"SV003", "CF011"} and codes["SV003"]["nodes"] == ["node2"]:
            break
        assert time.monotonic() < deadline
    assert "newer one, which is not loaded" in codes["SV003"]["detail"]
    assert re.match(r"Restart Symphony on .*\bnode2\b", codes["SV003"]["remedies"][0]["title"])
    assert "not supported" in codes["CF011"]["detail"]


def test_rt002_fault_an_address_learned_from_a_peer_is_in_no_certificate(start: Callable[..., Lab]) -> None:
    """All nodes have one route, by host name. They learn each other's IP address, which no certificate has."""
    lab = start(nodes=3, tls=True)
    first = lab.nodes[0]
    for node in lab.nodes:
        folder = node.directory / certificates.FOLDER
        names = ("localhost",) if node == first else (f"{node.name}.example.com",)
        certificates.write_certificate(lab.root, node.name, names)
        for file in (certificates.CERTIFICATE, certificates.KEY):
            (folder / file).rename(folder / f"route-{file}")
        certificates.write_certificate(lab.root, node.name)
        config = node.directory / "nats.config"
        seed = f"routes: [ nats-route://localhost:{first.route_port} ]"
        text = re.sub(r"routes: \[[^]]*\]", seed, config.read_text())
        config.write_text(re.sub(r'(    (?:cert|key)_file: "tls/)', r"\1route-", text))
    asyncio.run(common.stop_all(lab, common.names(lab)))
    asyncio.run(common.start_all(lab, common.names(lab)))
    doctor = Doctor(lab)
    deadline = time.monotonic() + 90
    while True:
        _, report = doctor.run("both")
        found = {(each["code"], each["severity"]) for each in above_info(report) if each["cause"] is None}
        if ("RT002", "error") in found:
            break
        assert time.monotonic() < deadline, found
        time.sleep(1)
    root = report["findings"][0]
    assert (root["code"], root["nodes"]) == ("RT002", ["node2"])
    assert "IP address" in root["detail"]
    assert found == {("RT002", "error"), ("RT002", "warning")}, "what the logs say follows from it"


def test_a_login_with_a_ca_of_plain_openssl(start: Callable[..., Lab], tmp_path: Path) -> None:
    """The default context of Python 3.13 rejects a CA without the key usage extension."""
    lab = start(nodes=1, tls=True)
    authority = plain_ca()
    issued = authority.issue_cert(*certificates.NAMES)
    folder = lab.nodes[0].directory / certificates.FOLDER
    issued.cert_chain_pems[0].write_to_path(folder / certificates.CERTIFICATE)
    issued.private_key_pem.write_to_path(folder / certificates.KEY)
    authority.cert_pem.write_to_path(file := tmp_path / "plain.pem")
    asyncio.run(lab.restart_node("node1"))
    _, report, _ = run("--server", *lab.urls(), "--creds", str(lab.system_credentials), "--tlsca", str(file))
    assert [check["status"] for check in report["checks"] if check["code"] == "JS003"] == ["passed"], reasons(
        report, "JS003"
    )
