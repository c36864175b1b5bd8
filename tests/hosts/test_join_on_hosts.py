"""``join`` as an operator runs it: on one host, which finds the others through SSH."""

from __future__ import annotations

import asyncio
from pathlib import Path

import pytest

from symphony_doctor.lab import sample_data

from .lab import lab_of_hosts
from .operators import Login, user_on_jump_host

pytestmark = pytest.mark.cluster


def test_ssh_finds_the_nodes_that_stay(tmp_path: Path) -> None:
    """The host of node3 is installed anew, and its node gets another name. The routes lead to it too."""
    with lab_of_hosts(tmp_path) as lab, lab.following():
        lab.set_system_seed(is_there=True)
        lab["node3"].sh("systemctl stop symphony; rm -r /opt/symphony/storage/jetstream")
        asyncio.run(sample_data.wait_settled(lab, ("node1", "node2")))
        command = "join /opt/symphony node4=ssh://node3/opt/symphony --timeout 15s --temporary-keys --yes"
        refused = lab["node1"].doctor(f"{command} --replace node3")
        assert (refused.status, "--ssh finds" in " ".join(refused.err.split())) == (2, True), refused
        done = lab["node1"].doctor(f"{command} --replace node3 --ssh")
        assert "node1, node2, node4 are now one cluster of 3 nodes" in done.out, done
        assert "one cluster already" in lab["node1"].doctor(f"{command} --ssh").out


def test_from_a_jump_host_with_host_names_alone_and_a_sudo_password(tmp_path: Path) -> None:
    with lab_of_hosts(tmp_path, jump_host=True) as lab, lab.following():
        lab.set_system_seed(is_there=True)
        operator = user_on_jump_host(lab, "reject", Login(sudo_password="it's $1"))
        lab["node3"].sh("systemctl stop symphony; rm -r /opt/symphony/storage/jetstream")
        asyncio.run(sample_data.wait_settled(lab, ("node1", "node2")))
        command = "join ssh://node1 node4=ssh://node3 --replace node3 --ssh --sudo --timeout 15s --temporary-keys --yes"

        done = operator.type(f"symphony-doctor {command}", answers={"password for": "it's $1"})

        assert "node1, node2, node4 are now one cluster of 3 nodes" in " ".join(done.out.split()), done.out
        assert (done.out.count("password for"), "it's" in done.out) == (1, False)
