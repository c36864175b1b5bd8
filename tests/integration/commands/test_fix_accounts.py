"""Repairs of account JWTs on real servers. Clients and the servers' own reports show that they are in effect."""

from __future__ import annotations

import asyncio
import os
import time
from collections.abc import Callable, Iterator

import nats.errors
import pytest

from symphony_doctor.formats.nats.jwt import decode
from symphony_doctor.formats.nats.jwt_change import claims_of, reissued
from symphony_doctor.lab import buckets, control
from symphony_doctor.lab.cluster import Lab
from symphony_doctor.lab.faults import common
from tests.measure.remedies import faults
from tests.support.clients import ignore
from tests.support.fixing import Repairer
from tests.support.monitoring_ports import open_monitoring_ports
from tests.support.program import call, lab_service

pytestmark = pytest.mark.cluster


@pytest.fixture
def lab(start: Callable[..., Lab]) -> Iterator[Lab]:
    made = start(nodes=3)
    yield made
    assert call("lab", "down", "--dir", made.root).returncode == 0


def fix(lab: Lab, *options: str, has_system: bool = False) -> str:
    lab.state.detached = True  # nodes outlive the command that starts them
    lab.save()
    doctor = Repairer(lab)
    access = doctor.arguments("both")[: None if has_system else -2]
    service = ("--service", lab_service(lab.root)) if "--restart" in options else ()
    done = doctor.call("fix", *access, "--yes", *service, *options)
    lab.state = Lab.open(lab.root).state
    print(done.stdout, done.stderr)  # noqa: T201 - shown if the test fails
    assert "made worse" not in done.stdout
    return done.stdout


def chosen(lab: Lab, code: str) -> tuple[str, str]:
    (finding,) = Repairer(lab).run("both", "--select", code)[1]["findings"]
    return "--select", finding["id"]


def logs_in(lab: Lab, node: str, account: str = "alice") -> bool:
    async def connect() -> None:
        login = str(lab.credentials_of(account))
        client = nats.NATS()
        try:
            await client.connect(lab.urls(node), user_credentials=login, allow_reconnect=False, error_cb=ignore)
        finally:
            await client.close()

    try:
        asyncio.run(connect())
    except nats.errors.Error:
        return False
    return True


async def writes_reach(lab: Lab, node: str) -> None:
    """Write through a node, and wait until its own replica has the message."""
    bucket = buckets.EXTENSION_BUCKETS[0]
    key = common.user(lab, "alice").key
    async with lab.client("alice", node) as client, lab.system_client() as system:
        await buckets.put(client, f"$KV.{bucket}.proof", b"x", within=20.0)
        last = (await buckets.request(client, f"STREAM.INFO.KV_{bucket}"))["state"]["last_seq"]

        async def complaint() -> str | None:
            own = (await control.streams(system, expect=3)).get(node, {}).get(key, {}).get(f"KV_{bucket}")
            return None if own and own["state"]["last_seq"] >= last else f"{node} lacks the message"

        await control.until(complaint, within=20)


def test_a_damaged_jwt_is_copied_without_a_key_or_a_restart(lab: Lab) -> None:
    owner = common.user(lab, "alice")
    pid = lab.node("node2").pid
    path = common.jwt_file(lab, "node2", owner.key)
    if os.geteuid() == 0:
        for each in path.parent.iterdir():
            os.chown(each, 990, 990)
    before = path.stat()
    for fault in ("missing-jwt", "empty-jwt", "truncated-jwt", "foreign-jwt"):
        asyncio.run(lab.break_(fault, "node2", account="alice"))
        assert " fixed: Copy the JWT" in fix(lab)
        assert (path.read_text(), path.stat().st_uid, path.stat().st_mode) == (owner.jwt, before.st_uid, before.st_mode)
        asyncio.run(writes_reach(lab, "node2"))
    assert lab.node("node2").pid == pid
    assert Repairer(lab).undo().returncode == 0
    assert Repairer(lab).roots() == ["AC003"]
    fix(lab)
    asyncio.run(faults.restart_all(lab))
    asyncio.run(writes_reach(lab, "node2"))


@pytest.mark.parametrize("has_system", [False, True])
def test_a_server_that_started_with_a_damaged_jwt_gets_its_streams_back(lab: Lab, *, has_system: bool) -> None:
    asyncio.run(lab.break_("truncated-jwt", "node2", account="alice"))
    asyncio.run(lab.restart_node("node2"))
    assert not logs_in(lab, "node2")
    fix(lab, "--restart", "--allow-pause", "--system-key", has_system=has_system)
    asyncio.run(writes_reach(lab, "node2"))


@pytest.mark.parametrize("way", ["Copy", "Push"])
def test_a_missed_revocation_is_copied_only_with_the_restart_that_applies_it(lab: Lab, way: str) -> None:
    """With monitoring ports the gate agrees to the restart. Without them, the doctor gets a key and pushes."""
    if way == "Copy":
        asyncio.run(open_monitoring_ports(lab))
    owner = common.user(lab, "alice")
    claims = claims_of(decode(owner.jwt))
    claims["nats"]["revocations"] = {"*": int(time.time()) + 5}

    async def revoke() -> None:
        await lab.stop_node("node2")
        async with lab.system_client("node1") as system:
            jwt = reissued(decode(owner.jwt), claims, lab.keys.identity.operator_signing_seed)
            await control.push_account(system, jwt.text, expect=2)
        await lab.start_node("node2")

    asyncio.run(revoke())
    fix(lab, "--select", "AC002")
    assert common.jwt_file(lab, "node2", owner.key).read_text() == owner.jwt
    assert logs_in(lab, "node2")
    assert f"{way} the JWT" in fix(lab, "--select", "AC002", "--restart", "--allow-pause", "--system-key")
    assert (logs_in(lab, "node2"), logs_in(lab, "node2", "bob")) == (False, True)


def test_a_missed_deletion_is_completed_only_by_choice(lab: Lab) -> None:
    key = common.user(lab, "bob").key
    asyncio.run(faults.deletion_missed(lab, "bob", "node3"))
    fix(lab, "--select", "AC001,AC012", "--restart")
    assert logs_in(lab, "node3", "bob")
    fix(lab, *chosen(lab, "AC012"), "--yes-destructive", key, has_system=True)
    assert (logs_in(lab, "node3", "bob"), logs_in(lab, "node3")) == (False, True)


def test_the_streams_of_a_deleted_account_are_purged_only_with_its_key(lab: Lab) -> None:
    key = common.user(lab, "bob").key
    asyncio.run(faults.delete_account(lab, "bob"))
    selection = chosen(lab, "AC005")
    fix(lab, *selection, has_system=True)
    assert list(lab.root.glob(f"node*/storage/jetstream/{key}/streams/*"))
    assert " fixed: Delete all streams" in fix(lab, *selection, "--yes-destructive", key, has_system=True)
    asyncio.run(faults.restart_all(lab))
    assert not list(lab.root.glob(f"node*/storage/jetstream/{key}/streams/*"))
    asyncio.run(writes_reach(lab, "node2"))


def test_the_accounts_of_a_retired_key_are_signed_anew_by_choice(lab: Lab) -> None:
    owner = common.user(lab, "alice")
    asyncio.run(faults.signing_key_retired(lab))
    fix(lab, has_system=True)
    assert not logs_in(lab, "node2")
    fix(lab, *chosen(lab, "AC009"), "--restart", "--allow-pause", has_system=True)
    # the gate refuses a restart while the streams elect their first leaders; the report then offers it
    fix(lab, "--restart", has_system=True)
    new = decode(common.jwt_file(lab, "node2", owner.key).read_text())
    assert claims_of(new)["nats"] == claims_of(decode(owner.jwt))["nats"]
    for node in common.names(lab):
        asyncio.run(writes_reach(lab, node))


def test_a_jwt_that_only_symphony_config_has_is_pushed_by_choice(lab: Lab) -> None:
    own = lab.keys.identity.symphony
    for node in common.names(lab):
        common.edit_nats_config(lab, node, f"{own.key}: ", "# ")
        common.jwt_file(lab, node, own.key).unlink()
    fix(lab, *chosen(lab, "AC001"), has_system=True)
    assert {common.jwt_file(lab, node, own.key).read_text() for node in common.names(lab)} == {own.jwt}
