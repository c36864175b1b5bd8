"""Accounts and servers at their limits, and accounts that come and go, on real servers."""

from __future__ import annotations

import asyncio
import re
import shutil
import subprocess
import time
from collections.abc import AsyncIterator, Callable
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace

from symphony_doctor.formats.nats import jwt_make
from symphony_doctor.formats.nats.nkey import NkeyKind, create_seed, public_of_seed
from symphony_doctor.lab import buckets, control, layout
from symphony_doctor.lab.cluster import Lab
from symphony_doctor.lab.errors import LabError
from symphony_doctor.lab.faults import common
from symphony_doctor.lab.identity import sign_user_account
from tests.measure.remedies import faults
from tests.support.clients import allow
from tests.support.diagnosing import Doctor

pytestmark = pytest.mark.cluster


def roots(report: dict[str, Any]) -> list[tuple[str, list[str]]]:
    return [(each["code"], each["nodes"]) for each in report["findings"] if each["cause"] is None]


@asynccontextmanager
async def clients(lab: Lab, account: str, *nodes: str) -> AsyncIterator[None]:
    """Hold a connection of a user to each of some nodes."""
    async with AsyncExitStack() as held:
        for node in nodes:
            await held.enter_async_context(lab.client(account, node))
        yield


def test_ac007_fault_all_connections_taken(start: Callable[..., Lab]) -> None:
    """An account may have two clients, and both are connected, each to another server."""
    lab = start(nodes=3)

    async def report(mode: str) -> dict[str, Any]:
        async with clients(lab, "alice", "node1", "node2"):
            return (await asyncio.to_thread(Doctor(lab).run, mode))[1]

    asyncio.run(allow(lab, "alice", conn=2))
    for mode in ("both", "nats"):
        reported = asyncio.run(report(mode))
        assert roots(reported) == [("AC007", ["node1", "node2"])]
        assert "has 2 of 2 allowed client connections" in reported["findings"][0]["title"]
    asyncio.run(allow(lab, "alice", conn=20))
    assert roots(asyncio.run(report("both"))) == []


def test_ac007_near_miss_servers_without_clients(start: Callable[..., Lab]) -> None:
    """Only the server that the doctor connects to has a client. The others do not reply to the count request."""
    lab = start(nodes=3)
    asyncio.run(allow(lab, "alice", conn=2))

    _, report = Doctor(lab).run_with("--server", lab.nodes[0].client_url, "--creds", str(lab.system_credentials))

    assert [each["status"] for each in report["checks"] if each["code"] == "AC007"] == ["passed"]


def test_ac007_fault_all_consumers_taken(start: Callable[..., Lab]) -> None:
    """An account may have two consumers on a stream: the third is refused, and one on another stream is not."""
    lab = start(nodes=1)
    first, second = (f"KV_{name}" for name in buckets.EXTENSION_BUCKETS[:2])

    async def consume(stream: str, name: str) -> None:
        async with lab.client("alice") as client:
            body = {"stream_name": stream, "config": {"durable_name": name, "ack_policy": "explicit"}}
            await buckets.request(client, f"CONSUMER.DURABLE.CREATE.{stream}.{name}", body)

    asyncio.run(allow(lab, "alice", consumer=2))
    asyncio.run(consume(first, "billing"))
    assert roots(Doctor(lab).run("nats")[1]) == []
    asyncio.run(consume(first, "reports"))
    with pytest.raises(LabError, match="maximum consumers limit"):
        asyncio.run(consume(first, "audit"))
    asyncio.run(consume(second, "audit"))
    (finding,) = Doctor(lab).run("nats")[1]["findings"]
    assert finding["title"].endswith(f" has 2 of 2 allowed consumers on stream {first}")


def test_sv006_fault_max_connections(start: Callable[..., Lab]) -> None:
    """Clients that never close use up max_connections of one server, so that the doctor itself is refused."""
    lab = start(nodes=3)
    path = lab.node("node2").directory / layout.NATS_CONFIG
    text = path.read_text()
    layout.write_private(path, re.sub(r"^host: .*$", r"\g<0>\nmax_connections: 6", text, flags=re.MULTILINE))
    asyncio.run(lab.restart_node("node2"))

    async def report(mode: str) -> dict[str, Any]:
        async with clients(lab, "alice", *["node2"] * 6):
            return (await asyncio.to_thread(Doctor(lab).run, mode))[1]

    for mode in ("both", "nats"):
        reported = asyncio.run(report(mode))
        assert ("SV006", ["node2"]) in roots(reported)
        titles = {each["code"]: each["title"] for each in reported["findings"]}
        assert titles["SV006"] == "node2 has 6 of 6 allowed client connections"


def test_sv006_fault_requests_dropped(start: Callable[..., Lab]) -> None:
    """Clients ask for the names of streams faster than the leader of the meta group answers."""
    lab = start(nodes=3)
    for node in lab.nodes:
        path = node.directory / layout.NATS_CONFIG
        layout.write_private(path, path.read_text().replace("jetstream {", "jetstream {\n  request_queue_limit: 20", 1))
    asyncio.run(faults.restart_all(lab))

    async def ask() -> None:
        async with lab.client("alice", "node2") as client:
            for _ in range(5000):
                await client.publish("$JS.API.STREAM.NAMES", reply="nobody.listens")
            await client.flush()

    deadline = time.monotonic() + 60
    reported: dict[str, Any] = {"findings": []}
    while not reported["findings"]:
        assert time.monotonic() < deadline
        asyncio.run(ask())
        reported = Doctor(lab).run("both")[1]
    assert {code for code, _ in roots(reported)} == {"SV006"}
    assert all(each["title"].endswith(" drops requests to the JetStream API") for each in reported["findings"])


@pytest.mark.skipif(shutil.which("prlimit") is None, reason="needs prlimit")
def test_sv006_fault_too_many_open_files(start: Callable[..., Lab]) -> None:
    """One server may open fewer files than it needs; with a higher limit it recovers after a restart."""
    lab = start(nodes=3)
    process = lab.node_state("node2").process
    assert process is not None
    needed = len(list(Path(f"/proc/{process.pid}/fd").iterdir()))
    asyncio.run(lab.stop_node("node2"))
    limited = ("prlimit", f"--nofile={needed * 2 // 3}", *process.command)
    with subprocess.Popen(limited, cwd=lab.node("node2").directory, stderr=subprocess.DEVNULL) as server:
        try:
            deadline = time.monotonic() + 60
            report: dict[str, Any] = {"findings": []}
            named: set[tuple[str, ...]] = set()
            # the root is SV006, or JS017 where a stream failed already: both name the open files
            while named != {("node2",)}:
                assert time.monotonic() < deadline, roots(report)
                report = Doctor(lab).run("both")[1]
                found = [each for each in report["findings"] if each["code"] in {"SV006", "JS017"}]
                named = {tuple(each["nodes"]) for each in found if each["title"].endswith("too many open files")}
            assert {code for code, _ in roots(report)} & {"SV006", "JS017"}
        finally:
            server.kill()
    asyncio.run(lab.start_node("node2"))
    asyncio.run(lab.wait_healthy())
    assert "SV006" not in {each["code"] for each in Doctor(lab).run("both")[1]["findings"]}


def test_ac008_fault_restored_account(start: Callable[..., Lab]) -> None:
    """A deleted account was pushed again: the servers take its JWT, and serve none of its streams."""
    lab = start(nodes=3)
    asyncio.run(faults.restored(lab, "alice"))
    report = Doctor(lab).run("both")[1]
    assert roots(report) == [("AC008", ["node1", "node2", "node3"])]
    assert report["findings"][0]["remedies"][0]["title"].startswith("Restart Symphony on node1, node2 and node3")
    asyncio.run(faults.restart_all(lab))
    assert "AC008" not in {each["code"] for each in Doctor(lab).run("both")[1]["findings"]}


def test_id006_fault_expired_operator(start: Callable[..., Lab]) -> None:
    """Servers go on with an expired operator JWT. Once nats.config has a renewed one, they only need a restart."""
    lab = start(nodes=3)
    own = lab.keys.identity
    claims = jwt_make.operator_claims(
        public_of_seed(own.operator_seed),
        "symphony",
        system_account=own.system.key,
        signing_keys=[public_of_seed(own.operator_signing_seed)],
        expires_at=int(time.time()) - 86_400,
    )
    expired = jwt_make.encode(claims, own.operator_seed, issued_at=int(time.time()) - 90_000)
    for node in common.names(lab):
        common.edit_nats_config(lab, node, own.operator_jwt, expired)
    asyncio.run(faults.restart_all(lab))
    for mode in ("both", "nats", "files"):
        report = Doctor(lab).run(mode)[1]
        assert [code for code, _ in roots(report)] == ["ID006"]
        assert "replace the operator's JWT" in report["findings"][0]["remedies"][0]["title"]
    for node in common.names(lab):
        common.edit_nats_config(lab, node, expired, own.operator_jwt)
    report = Doctor(lab).run("both")[1]
    assert report["findings"][0]["remedies"][0]["title"].startswith("Restart Symphony on node1, node2 and node3")


def test_ac009_fault_signing_key_replaced(start: Callable[..., Lab]) -> None:
    """The operator JWT lists another signing key since the last start: the accounts of all users are refused."""
    lab = start(nodes=3)
    asyncio.run(faults.signing_key_retired(lab))
    for mode in ("both", "nats", "files"):
        report = Doctor(lab).run(mode)[1]
        assert [code for code, _ in roots(report)] == ["AC009"]
        assert f"which signed {len(lab.keys.users)} accounts" in report["findings"][0]["title"]


def test_ac009_fault_a_new_signing_key_is_unknown_to_one_node(start: Callable[..., Lab]) -> None:
    """The operator JWT with the new key was copied to two nodes: the third one refuses what the key signed."""
    lab = start(nodes=3)
    identity = lab.keys.identity
    seed = create_seed(NkeyKind.OPERATOR)
    claims = jwt_make.operator_claims(
        public_of_seed(identity.operator_seed),
        "operator",
        system_account=identity.system.key,
        signing_keys=[public_of_seed(identity.operator_signing_seed), public_of_seed(seed)],
    )
    renewed = jwt_make.encode(claims, identity.operator_seed, issued_at=int(time.time()))

    def install(node: str) -> None:
        config = lab.node(node).directory / layout.NATS_CONFIG
        layout.write_private(config, re.sub(r"(?m)^operator: \S+", f"operator: {renewed}", config.read_text()))

    async def push() -> None:
        owner = common.user(lab, "alice")
        signer = replace(identity, operator_signing_seed=seed)
        jwt = sign_user_account(signer, owner.seed, owner.name, issued_at=int(time.time()) + 1)
        async with lab.system_client() as system:
            await control.push_account(system, jwt, expect=len(lab.nodes))

    for node in ("node1", "node2"):
        install(node)
        asyncio.run(lab.restart_node(node))
    asyncio.run(lab.wait_healthy())
    asyncio.run(push())
    for mode in ("both", "nats"):
        report = Doctor(lab).run(mode)[1]
        assert roots(report) == [("AC009", ["node3"])]
        assert "set operator to the value of node1" in report["findings"][0]["remedies"][0]["title"]
    install("node3")
    report = Doctor(lab).run("both")[1]
    assert report["findings"][0]["remedies"][0]["title"].startswith("Restart Symphony on node3")
    asyncio.run(lab.restart_node("node3"))
    asyncio.run(lab.wait_healthy())
    assert roots(Doctor(lab).run("both")[1]) == []
