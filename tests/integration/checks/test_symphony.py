"""Faults of Symphony itself on real clusters. Each test follows the remedy, and sees the finding go."""

from __future__ import annotations

import asyncio
import json
import socket
import ssl
import stat
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import nats.js.errors
import nats.micro
import pytest
from nats.js.api import StorageType

from symphony_doctor.formats.nats import jwt_make
from symphony_doctor.lab import certificates, identity, layout
from symphony_doctor.lab.cluster import Lab
from symphony_doctor.lab.faults import common
from tests.support import sshd
from tests.support.bundling import collect, unpacked
from tests.support.diagnosing import Doctor
from tests.support.program import Done, doctor, free_port

pytestmark = pytest.mark.cluster


@pytest.fixture(scope="module")
def lab() -> Iterator[Lab]:
    """A cluster of three in a directory that other users may enter, unlike those of pytest."""
    usual = Path(tempfile.gettempdir()).resolve()
    is_open = all(each.stat().st_mode & stat.S_IXOTH for each in (usual, *usual.parents))
    with tempfile.TemporaryDirectory(dir=usual if is_open else "/tmp") as folder:  # noqa: S108 - its parent
        made = asyncio.run(Lab.create(Path(folder) / "lab", user_accounts=2))
        try:
            yield made
        finally:
            asyncio.run(made.stop())


def run(lab: Lab, codes: str, *more: str | Path, mode: str = "both") -> Done:
    return doctor("run", *Doctor(lab).arguments(mode), "--select", codes, "--format", "json", *more)


def until(look: Callable[[], Done], is_there: Callable[[Done], object]) -> Done:
    """Look until a change shows: the UI ports of the lab notice it a moment later."""
    end = time.monotonic() + 120
    while not is_there(done := look()):
        assert time.monotonic() < end, done.out
    return done


def has_passed(done: Done) -> bool:
    return {each["status"] for each in done.report["checks"]} == {"passed"}


def configure(lab: Lab, block: str, **values: object) -> None:
    for node in lab.nodes:
        path = node.directory / layout.SYMPHONY_CONFIG
        document = json.loads(path.read_text())
        document[block] |= values
        layout.write_private(path, json.dumps(document, indent=2))


def titles(done: Done) -> list[str]:
    return [each["title"] for each in done.report["findings"]]


def test_a_healthy_cluster_stays_healthy(lab: Lab) -> None:
    done = run(lab, "SY,EX002")
    skipped = {each["code"] for each in done.report["checks"] if each["status"] != "passed"}
    assert (done.status, titles(done), skipped) == (0, [], {"SY004", "EX002"})


def test_sy001_fault_no_administrator(lab: Lab) -> None:
    """No administrator is set on any node; an administrator group ends it."""
    configure(lab, "rbac", admin_group="")
    try:
        (finding,) = run(lab, "SY001,CF008", mode="files").report["findings"]
    finally:
        configure(lab, "rbac", admin_group="symphony-admins")
    assert (finding["code"], len(finding["nodes"])) == ("SY001", 3)
    assert has_passed(run(lab, "SY001", mode="files"))


def test_sy002_fault_no_verification(lab: Lab) -> None:
    """TLS verification of the provider is off on all nodes."""
    configure(lab, "oidc", tls_skip_verify=True)
    try:
        (finding,) = run(lab, "SY002,CF008", mode="files").report["findings"]
    finally:
        configure(lab, "oidc", tls_skip_verify=False)
    assert finding["title"].startswith("oidc.tls_skip_verify on node1, node2 and node3 turns off")
    assert has_passed(run(lab, "SY002", mode="files"))


@pytest.fixture
def exposed(lab: Lab) -> Iterator[Path]:
    """The symphony.config of node2, which every user can read."""
    path = lab.node("node2").directory / layout.SYMPHONY_CONFIG
    for each in path.parents[:3]:
        each.chmod(0o755)
    path.chmod(0o644)
    yield path
    path.chmod(0o600)
    path.parent.chmod(0o700)


def test_sy003_fault_seeds_readable(lab: Lab, exposed: Path) -> None:
    """Every user can read the file of a running node. A closed directory, or the printed command, ends it."""
    (finding,) = run(lab, "SY003", mode="files").findings("SY003")
    assert finding["nodes"] == ["node2"]

    lab.root.chmod(0o750)
    assert has_passed(run(lab, "SY003", mode="files"))
    lab.root.chmod(0o755)

    for line in finding["remedies"][0]["commands"]:
        subprocess.run(["/bin/sh", "-ec", line.replace("sudo ", "")], check=True)
    assert exposed.stat().st_mode & 0o777 == 0o640
    assert has_passed(run(lab, "SY003", mode="files"))


@pytest.mark.skipif(sshd.SSHD is None, reason="needs sshd")
def test_modes_are_read_over_ssh(exposed: Path, tmp_path: Path) -> None:
    with sshd.host(tmp_path / "host") as host:
        arguments = ("--node", host.url(exposed.parent), "--offline", "--select", "SY003", "--format", "json")
        (finding,) = doctor("run", *arguments, environment=host.environment).findings("SY003")
    (command,) = finding["remedies"][0]["commands"]
    assert "chmod u+r,o= " in command
    assert command.endswith(f" sh {exposed.resolve()}")


def report_as(lab: Lab, *, version: str | None = None, advertised: str | None = None) -> None:
    state = lab.node_state("node2")
    state.version = version
    state.advertised = advertised
    lab.save()


def test_sy006_fault_two_versions(lab: Lab) -> None:
    """One instance reports an older version, until it is upgraded."""
    report_as(lab, version="v1.3.2")
    try:
        (finding,) = until(lambda: run(lab, "SY006"), titles).report["findings"]
    finally:
        report_as(lab)
    assert finding["remedies"][0]["title"].startswith("Upgrade Symphony on node2 to 1.4.9")
    until(lambda: run(lab, "SY006"), has_passed)


def test_one_host_sees_the_versions_of_its_peers(start: Callable[..., Lab]) -> None:
    ports: set[int] = set()
    while len(ports) < 4:
        ports.add(free_port())
    client, websocket, route, ui = ports
    hosts = [layout.NodeAddress(f"node{at}", client, websocket, route, ui, f"127.0.0.{at + 1}") for at in (1, 2, 3)]
    lab = start(addresses=hosts, user_accounts=1)
    report_as(lab, version="1.3.2")
    arguments = ("run", "--node", lab.nodes[0].directory, "--select", "SY006", "--format", "json")
    (finding,) = until(lambda: doctor(*arguments), titles).report["findings"]
    assert finding["nodes"] == ["node2"]


def test_sy007_fault_address_refuses(lab: Lab) -> None:
    """Nothing listens at the advertised address, until the address leads to a node."""
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        address = f"127.0.0.1:{closed.getsockname()[1]}"
        report_as(lab, advertised=f"nats://{address}")
        try:
            done = until(lambda: run(lab, "SY007"), titles)
        finally:
            report_as(lab, advertised=lab.node("node1").client_url)
        assert titles(done) == [f"The NATS address for extensions, {address}, refuses connections"]
        until(lambda: run(lab, "SY007"), has_passed)


def expecting(lab: Lab, tmp_path: Path, *users: int) -> list[str | Path]:
    (inventory := tmp_path / "symphony-doctor.toml").write_text('extensions = ["catalog"]\n')
    return ["--inventory", inventory, *(f"--creds={lab.credentials_of(identity.user_name(each))}" for each in users)]


def test_ex002_fault_extension_is_not_running(lab: Lab, tmp_path: Path) -> None:
    """The expected service is missing, until it runs in one of the accounts whose credentials are given."""
    assert run(lab, "EX002", *expecting(lab, tmp_path)).check("EX002")["status"] == "skipped"
    arguments = expecting(lab, tmp_path, 0, 1)
    done = run(lab, "EX002", *arguments)
    assert (done.status, titles(done)) == (1, ["Extension catalog is not connected"])

    async def while_it_runs() -> None:
        async with lab.client(identity.user_name(1), "node3") as client:
            await nats.micro.add_service(client, name="catalog", version="1.0.0")
            await asyncio.to_thread(until, lambda: run(lab, "EX002", *arguments), has_passed)

    asyncio.run(while_it_runs())


def test_an_extension_name_is_not_a_subject(tmp_path: Path) -> None:
    (inventory := tmp_path / "symphony-doctor.toml").write_text('extensions = ["a.>"]\n')
    done = doctor("run", "--offline", "--node", tmp_path, "--inventory", inventory)
    assert done.status == 2
    assert "extensions[0]: expected the name of a NATS service" in done.err


@pytest.mark.usefixtures("exposed")
def test_the_findings_survive_an_anonymous_bundle(lab: Lab, tmp_path: Path) -> None:
    def found(done: Done) -> list[tuple[str, int]]:
        return sorted((each["code"], len(each["nodes"])) for each in done.report["findings"])

    more = expecting(lab, tmp_path, 0)
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        report_as(lab, version="1.3.2", advertised=f"nats://ada:Zug26Spitze@127.0.0.1:{closed.getsockname()[1]}")
        try:
            live = until(lambda: run(lab, "SY,EX002", *more), lambda done: {"SY006", "SY007"} <= done.codes)
            collect(tmp_path / "b.tar.gz", *Doctor(lab).arguments("both"), *map(str, more), "--anonymize")
        finally:
            report_as(lab)
        until(lambda: run(lab, "SY006,SY007"), has_passed)
    opened = doctor("run", "--bundle", tmp_path / "b.tar.gz", "--select", "SY,EX002", "--format", "json")
    assert found(opened) == found(live) == [("EX002", 0), ("SY003", 1), ("SY006", 1), ("SY007", 1)]
    assert not any(b"Zug26Spitze" in each for each in unpacked(tmp_path / "b.tar.gz").values())


def test_sy004_fault_certificate_lacks_the_name(start: Callable[..., Lab]) -> None:
    """Symphony was set up as symphony.example.com, which its certificate lacks until it is reissued."""
    lab = start(nodes=1, tls=True, user_accounts=1)
    node = lab.nodes[0]
    keys = lab.keys.identity
    claims = jwt_make.account_claims(keys.symphony.key, "symphony.example.com")
    token = jwt_make.encode(claims, keys.operator_seed, issued_at=int(time.time()))
    common.edit_symphony_config(lab, node.name, "identity.symphony.jwt", token)

    def connect() -> None:
        with socket.create_connection(("127.0.0.1", lab.node_state(node.name).address.client_port), 60) as plain:
            plain.makefile("rb").readline()
            context = ssl.create_default_context(cafile=lab.authority)
            context.wrap_socket(plain, server_hostname="symphony.example.com").close()

    lab.node_state(node.name).advertised = "unknown"
    lab.save()
    assert run(lab, "SY004", mode="files").codes == until(lambda: run(lab, "SY004"), titles).codes == {"SY004"}
    with pytest.raises(ssl.SSLCertVerificationError, match="mismatch"):
        connect()

    certificates.write_certificate(lab.root, node.name, (*certificates.NAMES, "symphony.example.com"))
    asyncio.run(lab.restart_node(node.name))
    connect()
    assert has_passed(run(lab, "SY004"))


def test_sy005_fault_helm_default(start: Callable[..., Lab]) -> None:
    """With the limit of the Helm chart, a user cannot have a bucket in memory. The printed value repairs it."""
    lab = start(nodes=1, user_accounts=1)

    async def can_store() -> bool:
        await lab.restart_node("node1")
        async with lab.client(identity.user_name(0)) as client:
            try:
                bucket = await client.jetstream(timeout=60).create_key_value(bucket="m", storage=StorageType.MEMORY)
                await bucket.put("key", b"value")
            except nats.js.errors.APIError:
                return False
        return True

    common.edit_nats_config(lab, "node1", "max_mem: 256MB", "max_memory_store: 0")
    assert run(lab, "SY005", mode="files").codes == {"SY005"}
    assert not asyncio.run(can_store())
    assert run(lab, "SY005", mode="nats").codes == {"SY005"}
    (root,) = (each for each in run(lab, "SY005,CF003").report["findings"] if each["cause"] is None)
    assert "in the jetstream block to 256MB" in root["remedies"][0]["title"]

    common.edit_nats_config(lab, "node1", "max_memory_store: 0", "max_memory_store: 256MB")
    assert run(lab, "SY005").findings("SY005")[0]["remedies"][0]["title"].startswith("Restart")
    assert asyncio.run(can_store())
    assert has_passed(run(lab, "SY005"))
