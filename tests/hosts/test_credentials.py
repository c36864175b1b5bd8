"""Commands that get their access where symphony.config has only the seeds that the specification lists."""

from __future__ import annotations

import asyncio
import contextlib
import re
from collections.abc import Iterator
from pathlib import Path

import nats.errors
import pytest

from symphony_doctor.formats.nats import jwt
from symphony_doctor.lab import buckets, control
from tests.support.program import Done
from tests.support.terminal import on_terminal

from .clients import BUCKET, restart_all, stored, writing
from .lab import HostLab, lab_of_hosts, roots
from .machine import HOME

pytestmark = pytest.mark.cluster

KILLABLE = "echo $$ > /run/doctor; exec symphony-doctor"


@pytest.fixture
def lab(tmp_path: Path) -> Iterator[HostLab]:
    with lab_of_hosts(tmp_path) as made:
        yield made


def access(lab: HostLab, host: str, options: str = "") -> str:
    done = lab[host].doctor(f"run --json --wait 60s {options}")
    assert (done.status, roots(done)) == (0, [])
    return str(done.report["access"][0]["means"])


def fetch(lab: HostLab, name: str) -> Path:
    path = lab.root.parent / name
    path.write_bytes((lab["node1"].root / HOME[1:] / name).read_bytes())
    return path


def system_jwts(lab: HostLab) -> set[bytes]:
    return {(node.directory / "accounts" / f"{lab.keys.identity.system.key}.jwt").read_bytes() for node in lab.nodes}


def offered(done: Done) -> str:
    """Return the arguments of the only command on the screen, which must have a line of its own."""
    assert (done.out + done.err).count("symphony-doctor ") == 1, done
    return re.findall(r"^ +symphony-doctor (.*)$", done.out + done.err, re.MULTILINE)[0]


def starts(lab: HostLab) -> list[int]:
    return [lab.log_of(name).count("Starting nats-server") for name in lab.machines]


@pytest.mark.extended
def test_a_key_is_added_with_one_restart_and_removed_again(lab: HostLab) -> None:
    node1 = lab["node1"]
    (before,) = system_jwts(lab)
    pids = [node.pid for node in lab.nodes]
    for options, status in (("--dry-run", 0), ("", 1)):
        done = node1.doctor(f"credentials {options}")
        assert (done.status, "Restart node1: systemctl restart symphony" in done.out) == (status, True)
    assert (system_jwts(lab), node1.sh("ls").out) == ({before}, "")
    with writing(lab) as acknowledged:
        assert node1.doctor("credentials --yes").status == 0
    lab.follow_services()
    assert [node.pid == pid for node, pid in zip(lab.nodes, pids, strict=True)] == [False, True, True]
    assert node1.sh("stat -c %a system.creds").out == "600\n"
    assert len(system_jwts(lab)) == 1
    restart_all(lab)
    assert acknowledged
    assert set(acknowledged) <= asyncio.run(stored(lab))
    assert access(lab, "node1", "--creds system.creds --no-seeds") == "system credentials"
    assert access(lab, "node3", "--ssh --timeout 30s") == "system seed"
    assert "restart" not in lab["node2"].doctor("credentials --repair").out
    assert node1.doctor("fix undo --yes").status == 0
    restart_all(lab)
    (after,) = system_jwts(lab)
    assert (jwt.decode(after).signing_keys, jwt.decode(after).key_salt) == (jwt.decode(before).signing_keys, "")
    assert access(lab, "node1") == "symphony seed"
    assert node1.doctor("run --creds system.creds").status == 3


@pytest.mark.parametrize("then", ["continue", "undo"])
@pytest.mark.parametrize("killed", ["before", "after"])
def test_a_run_that_is_killed_around_the_restart(lab: HostLab, killed: str, then: str) -> None:
    # the key is written between the stop and the start
    start = "systemctl start symphony; " if killed == "after" else ""
    script = f'[ "$1" = start ] || exec systemctl "$1" symphony; {start}kill -KILL $(cat /run/doctor)'
    lab["node1"].write("/run/service", script)
    with writing(lab) as acknowledged:
        done = lab["node1"].sh(f"{KILLABLE} credentials --yes --service 'sh /run/service {{action}}'", check=False)
        assert done.status != 0
        assert "interrupted" in lab["node1"].doctor("fix log").out, done.out + done.err
        if (killed, then) == ("before", "undo"):
            assert "Start all nodes first" in lab["node1"].doctor("fix undo --yes").err
            lab["node1"].sh("systemctl start symphony")
        lab["node1"].doctor("run --select QU --wait 30s")
        done = lab["node1"].doctor("credentials --yes" if then == "continue" else "fix undo --yes")
    assert done.status == 0, done
    assert "Restart node1" not in done.out
    assert ("Start node1" in done.out) == ((killed, then) == ("before", "continue")), done
    restart_all(lab)
    assert set(acknowledged) <= asyncio.run(stored(lab))
    assert access(lab, "node2") == ("system seed" if then == "continue" else "symphony seed")


def test_no_restart_while_another_node_is_down(lab: HostLab) -> None:
    before = system_jwts(lab)
    asyncio.run(lab.stop_node("node3"))
    done = lab["node1"].doctor("credentials --yes")
    assert (done.status, "all writes would stop" in done.err) == (1, True)
    assert (system_jwts(lab), lab.node("node1").pid is not None) == (before, True)


CUT_OFF = """cd /opt/symphony; cp nats.config /run; sed -i '/^cluster/,$s/ name: .*/ name: other/' nats.config
systemctl restart symphony; sleep 12"""
RECONNECT = "cat /run/nats.config > /opt/symphony/nats.config"
AWAY = {
    "stopped": "systemctl stop symphony",
    "hung": "kill -STOP $(systemctl show --property MainPID --value symphony)",
    "cut-off": f"{CUT_OFF}; {RECONNECT}",
}


@pytest.mark.parametrize("fault", AWAY)
def test_a_rolling_restart_gets_the_key_from_the_node_that_is_away(lab: HostLab, fault: str) -> None:
    lab["node3"].sh(AWAY[fault])
    node1 = lab["node1"]
    before = starts(lab)
    assert offered(node1.doctor("restart node1 --yes")) == "run --ssh"
    unknown = " --allow-unknown" if fault == "cut-off" else ""
    assert offered(node1.doctor("restart node3 --yes")) == f"restart node3 --yes --ssh{unknown}"
    command = offered(node1.doctor("restart --yes"))
    assert (command, starts(lab)) == ("restart --yes --ssh --system-key", before)
    with lab.following():
        done = node1.doctor(f"{command} --timeout 15s")
    assert done.status == 0, done.out + done.err
    assert (starts(lab), len(system_jwts(lab))) == ([each + 1 for each in before], 1)
    assert "3 servers accepted the key" in done.out


def test_a_node_that_stays_cut_off_keeps_no_key(lab: HostLab) -> None:
    lab["node1"].sh(CUT_OFF)
    done = lab["node1"].doctor("restart --ssh --yes --system-key --wait 5s --timeout 15s")
    assert (done.status, starts(lab), "removed again" in done.out) == (1, [3, 1, 1], True), done.out + done.err
    assert {jwt.decode(each).key_salt for each in system_jwts(lab)} == {""}
    assert roots(lab["node1"].doctor("run --ssh --json")) == [("RT001", ["node1"])]


def test_a_key_that_was_written_on_another_host_is_removed_there(lab: HostLab) -> None:
    lab["node3"].sh("systemctl stop symphony")
    assert lab["node1"].doctor("credentials --ssh --timeout 15s --yes --service false").status == 1
    assert len({jwt.decode(each).key_salt for each in system_jwts(lab)}) == 2
    assert "Use --ssh" in lab["node1"].doctor("fix undo --yes").err
    lab["node3"].sh("systemctl start symphony; symphony-doctor run --select QU --wait 30s", check=False)
    assert lab["node1"].doctor("fix undo --ssh --yes").status == 0
    assert {jwt.decode(each).key_salt for each in system_jwts(lab)} == {""}


def test_backups_get_their_access_with_one_confirmation_or_with_options(lab: HostLab) -> None:
    node1 = lab["node1"]
    timer = node1.doctor("backup save /opt/b --yes")
    assert (timer.status, starts(lab)) == (3, [1, 1, 1])
    assert offered(timer) == "backup save /opt/b --yes --system-key --temporary-keys"
    with lab.following(), on_terminal(*node1.command("symphony-doctor", "backup", "save", "/opt/b")) as terminal:
        terminal.wait(lambda: "[y/N]" in terminal.text, 120)
        assert all(each in terminal.text for each in ("Restart node1", "temporary signing key"))
        terminal.press(b"y\n")
        assert (terminal.end(300), terminal.text.count("[y/N]")) == (0, 1), terminal.text
    node1.sh("symphony-doctor fix undo --yes")

    async def delete() -> None:
        async with lab.client("alice") as client:
            await buckets.request(client, f"STREAM.DELETE.KV_{BUCKET}")

    asyncio.run(delete())
    with lab.following():
        done = node1.doctor(offered(node1.doctor(f"backup restore /opt/b --account alice --stream KV_{BUCKET}")))
    assert (done.status, "Restored 1 stream" in done.out, starts(lab)) == (0, True, [3, 1, 1]), done.out + done.err


def test_remove_node_offers_one_command_that_completes(tmp_path: Path) -> None:
    with lab_of_hosts(tmp_path, 4) as lab, lab.following():
        assert "No node node9" in lab["node1"].doctor("remove-node node9 --yes --system-key --temporary-keys").err
        command = offered(lab["node1"].doctor("remove-node node4 --yes"))
        assert (command, starts(lab)) == ("remove-node node4 --yes --ssh --system-key --temporary-keys", [1] * 4)
        done = lab["node1"].doctor(f"{command} --timeout 15s")
        assert done.status == 0, done.out + done.err


@pytest.mark.safety
def test_only_credentials_for_repairs_can_change_anything(lab: HostLab) -> None:
    lab.set_system_seed(is_there=True)
    lab["node1"].sh("symphony-doctor credentials --expires 2d; symphony-doctor credentials --repair")

    async def push(name: str) -> int:
        async with control.connected(lab.urls(), fetch(lab, name)) as client:
            assert len(await control.ping(client, "JSZ", expect=3)) == 3
            with contextlib.suppress(nats.errors.Error):
                pushed = lab.keys.users[0].jwt.encode()
                return len(await control.ask_servers(client, "$SYS.REQ.CLAIMS.UPDATE", pushed, expect=3))
        return 0

    assert [asyncio.run(push(name)) for name in ("system.creds", "repair.creds")] == [0, 3]
    users = [jwt.decode(jwt.undecorated(fetch(lab, name).read_text())) for name in ("system.creds", "repair.creds")]
    assert [(each.expires_at or 0) - (each.issued_at or 0) for each in users] == [2 * 86400, 3600]
    lab["node1"].write(f"{HOME}/own.creds", lab.system_credentials.read_text())
    assert lab["node1"].doctor("credentials --output own.creds").status == 2


def test_join_gets_its_own_access_and_finds_the_data_directories(lab: HostLab) -> None:
    lab.split()
    nodes = "/etc/symphony ssh://node2.example.com/etc/symphony spare=ssh://node3.example.com/etc/symphony"
    refused = lab["node1"].doctor(f"join {nodes} --yes")
    assert (refused.status, offered(refused)) == (2, f"join {nodes} --yes --system-key --temporary-keys")
    lab["node1"].sh("symphony-doctor credentials --yes")
    lab["node3"].sh("systemctl stop symphony; cd /var/lib/symphony; rm -r storage accounts /etc/symphony/nats.config")
    asyncio.run(_remove_peer(lab, "node3"))
    with lab.following():
        done = lab["node1"].doctor(f"join {nodes} --yes --temporary-keys --timeout 20s")
    assert done.status == 0, done.out + done.err
    lab["node3"].sh("test -d /var/lib/symphony/storage/jetstream; test ! -e /etc/symphony/storage")
    with lab.following():
        for machine in lab.machines.values():
            machine.sh("systemctl restart symphony; symphony-doctor run --wait 60s")
        assert access(lab, "node3") == "system seed"


async def _remove_peer(lab: HostLab, name: str) -> None:
    async with lab.system_client("node2") as system:
        await buckets.request(system, "SERVER.REMOVE", {"peer": name}, within=30)


async def fill_three_blocks(lab: HostLab) -> None:
    async with lab.client("alice") as client:
        await buckets.create_streams(client, [{"name": "EVENTS", "num_replicas": 3}])
        for _ in range(48):
            await buckets.put(client, "EVENTS", bytes(500_000), within=30)


def test_dl011_fault_a_node_has_lost_a_block_two_restarts_ago(lab: HostLab) -> None:
    """The offered command restarts that node, although another one is local, and then repairs the replica."""
    node1 = lab["node1"]
    asyncio.run(fill_three_blocks(lab))
    access_to_all = "--ssh --timeout 30s"
    whole = node1.doctor(f"run --wait 60s {access_to_all}")
    assert (whole.status, "Healthy as seen without the system account" in whole.out) == (0, True), whole.out

    lab["node3"].sh("systemctl stop symphony")
    (block,) = lab.node("node3").directory.glob("storage/jetstream/*/streams/EVENTS/msgs/2.blk")
    block.unlink()
    lab["node3"].sh("systemctl start symphony")
    lab.follow_services()
    asyncio.run(lab.wait_healthy())
    lab["node3"].sh("systemctl stop symphony")
    lab["node3"].sh("systemctl start symphony")
    lab.follow_services()
    asyncio.run(lab.wait_healthy())
    assert roots(node1.doctor(f"run --json {access_to_all}")) == [("DL011", ["node3"])]

    pids = [node.pid for node in lab.nodes]
    (command,) = set(re.findall(r"symphony-doctor (fix .*)", node1.doctor(f"run {access_to_all}").out))
    with lab.following():
        fix = node1.doctor(f"{command} --yes")
    assert fix.status == 0, fix.out
    lab.follow_services()
    assert [node.pid == pid for node, pid in zip(lab.nodes, pids, strict=True)] == [True, True, False]
    assert roots(node1.doctor(f"run --json --wait 30s {access_to_all}")) == []
