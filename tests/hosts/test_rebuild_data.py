"""The data of a node has the wrong owner, or is torn: the offered `fix` repairs it while a client writes."""

import asyncio
import re
import time

import pytest

from symphony_doctor.lab import buckets

from .clients import BUCKET, writing
from .lab import lab_of_hosts, roots
from .machine import SERVICE_USER
from .repairing import DIAGNOSIS, assert_whole_after_restarts, kill_repair_when, repair

pytestmark = pytest.mark.cluster

HOME = "/opt/symphony"
STORE = f"{HOME}/storage/jetstream"


def foreign_entries(machine):
    return machine.sh(f"find {STORE} {HOME}/accounts ! -user {SERVICE_USER}").out.split()


def pid_of(machine):
    return machine.sh("systemctl show --value --property=MainPID symphony").out


async def lead(lab, node):
    """Let a node lead the stream of the writer. Servers before 2.11 elect any replica."""
    async with lab.client("alice") as client, asyncio.timeout(120):
        while (await buckets.request(client, f"STREAM.INFO.KV_{BUCKET}"))["cluster"].get("leader") != node:
            await buckets.request(client, f"STREAM.LEADER.STEPDOWN.KV_{BUCKET}")
            await asyncio.sleep(1)


def test_js037_fault_on_a_running_and_on_a_stopped_node(tmp_path):
    """A running server keeps its process, an undo restores the owners, and a killed repair is continued."""
    with lab_of_hosts(tmp_path) as lab:
        node1 = lab["node1"]
        node2 = lab["node2"]
        with writing(lab, "node3") as acknowledged:
            time.sleep(3)  # the start of a process is known to a second
            node2.sh(f"mkdir /root-only; ln -s /root-only {HOME}/accounts/link; chown -hR 0 {HOME}/accounts")
            before = foreign_entries(node2)
            pid = pid_of(node2)
            assert roots(node1.doctor(DIAGNOSIS)) == [("JS037", ["node2"])]
            assert "another user owns" in node1.doctor("ok-to-stop node2 --ssh").out

            repair(lab)
            assert (foreign_entries(node2), pid_of(node2)) == ([f"{HOME}/accounts/link"], pid)
            assert node2.sh("stat -c %u /root-only").out == "0\n"
            undone = node1.doctor("fix undo --yes --ssh")
            assert (undone.status, foreign_entries(node2), pid_of(node2)) == (0, before, pid), undone.out

            node2.sh(f"rm {HOME}/accounts/link; systemctl stop symphony; chown -R 0:0 {HOME}/storage")
            node2.sh("systemctl start symphony", check=False)
            assert roots(node1.doctor(DIAGNOSIS)) == [("JS037", ["node2"])]
            kill_repair_when(lab, f'[ "$(stat -c %u {HOME}/storage)" != 0 ]')
            repair(lab)
            assert foreign_entries(node2) == []
        assert_whole_after_restarts(lab, acknowledged)


def test_js038_fault_under_a_running_leader(tmp_path):
    """The rebuild is killed after the stop and continued. An undo does not bring the torn parts back."""
    with lab_of_hosts(tmp_path) as lab:
        node1 = lab["node1"]
        node2 = lab["node2"]
        asyncio.run(lead(lab, "node2"))
        with writing(lab, "node3") as acknowledged:
            node2.sh(f"rm -r {STORE}/*/streams/KV_ext_*/msgs {HOME}/accounts")
            assert "JS038" in node1.doctor("run --ssh").out
            kill_repair_when(lab, "! systemctl is-active --quiet symphony")
            assert "fix undo" not in node1.doctor("run --ssh").out
            assert "Rebuild the account JWTs and the store of node2" in repair(lab)
            assert foreign_entries(node2) == []

            asyncio.run(lead(lab, "node2"))
            node2.sh(f"rm -rf {HOME}/storage || rm -rf {HOME}/storage")
            assert roots(node1.doctor(DIAGNOSIS)) == [("JS038", ["node2"])]
            step = re.search(r"(?s)torn parts? of .* fixed: .*To undo: [^\n]*fix undo (\w+)", repair(lab))[1]
            pid = pid_of(node2)
            undone = node1.doctor(f"fix undo {step} --yes --ssh")
            assert (undone.status, "stay aside" in undone.out, pid_of(node2)) == (0, True, pid), undone.out
        assert_whole_after_restarts(lab, acknowledged)


def test_a_step_is_planned_again_when_a_rebuild_has_changed_what_it_needs(tmp_path):
    """The plan copies a JWT to the stopped node. Once that node runs, the JWT has to be pushed instead."""
    with lab_of_hosts(tmp_path) as lab:
        with writing(lab, "node3") as acknowledged:
            lab["node2"].sh(
                f"systemctl stop symphony; sed -i s/routes/route/ {HOME}/nats.config; "
                f"truncate -s 200 {HOME}/accounts/{lab.keys.users[-1].key}.jwt"
            )
            assert "the cluster changed since the plan" in repair(lab)
            assert roots(lab["node1"].doctor(DIAGNOSIS)) == []
        assert_whole_after_restarts(lab, acknowledged)
