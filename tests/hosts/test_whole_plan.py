"""`fix` for an operator without the system account: the access is a part of the plan."""

import asyncio

import pytest

from tests.support.terminal import on_terminal

from .clients import restart_all, stored, writing
from .lab import lab_of_hosts, roots

pytestmark = pytest.mark.cluster

QUESTION = "[y/N]"


def restarted(lab, pids):
    lab.follow_services()
    return [node.name for node, pid in zip(lab.nodes, pids, strict=True) if node.pid != pid]


def test_two_faults_take_one_confirmation_and_one_restart(tmp_path):
    with lab_of_hosts(tmp_path) as lab:
        (faulty,) = asyncio.run(lab.break_("config-drift")).nodes
        asyncio.run(lab.break_("r1-bucket"))
        node1 = lab["node1"]
        pids = [node.pid for node in lab.nodes]

        refused = node1.doctor("fix --select JS001 --yes")
        assert (refused.status, "Access:" in refused.out) == (1, False)
        assert "  symphony-doctor fix --select JS001 --system-key --temporary-keys\n" in refused.out
        command = node1.command("symphony-doctor", "fix", "--ssh", "--timeout", "15s")
        with on_terminal(*command) as terminal:
            terminal.wait(lambda: QUESTION in terminal.text, 120)
            terminal.press(b"n\n")
            assert terminal.end(120) == 1
        assert (restarted(lab, pids), node1.doctor("fix log").out) == ([], "")

        with lab.following(), writing(lab, "node3") as acknowledged, on_terminal(*command) as terminal:
            terminal.wait(lambda: QUESTION in terminal.text, 120)
            terminal.press(b"y\n")
            assert terminal.end(300) == 0, terminal.text
        assert (terminal.text.count(QUESTION), terminal.text.count(". done: Restart ")) == (1, 1)
        assert restarted(lab, pids) == [faulty]
        restart_all(lab)
        assert roots(node1.doctor("run --json --wait 60s --ssh")) == []
        assert acknowledged
        assert set(acknowledged) <= asyncio.run(stored(lab))


def test_after_a_selected_repair_the_screen_has_the_other_fault(tmp_path):
    with lab_of_hosts(tmp_path) as lab:
        asyncio.run(lab.break_("config-drift"))
        asyncio.run(lab.break_("r1-bucket"))
        with lab.following():
            done = lab["node1"].doctor("fix --select JS001 --system-key --temporary-keys --yes --ssh")
        assert (done.status, "Healthy" in done.out) == (0, False)
        assert "symphony-doctor fix --restart " in done.out


def test_a_server_that_gets_its_name_back_is_restarted(tmp_path):
    """The edit changes the name under which the doctor knows the node."""
    with lab_of_hosts(tmp_path) as lab:
        asyncio.run(lab.break_("duplicate-server-name"))
        pids = [node.pid for node in lab.nodes]
        with lab.following():
            done = lab["node1"].doctor("fix --select RT004 --restart --system-key --yes --ssh")
        assert (done.status, restarted(lab, pids)) == (0, ["node2"]), done.out
        assert roots(lab["node1"].doctor("run --json --wait 60s --ssh")) == []
