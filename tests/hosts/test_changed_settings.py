"""A setting that was changed on purpose, or not loaded: the printed commands end in a healthy cluster."""

import re

import pytest

from .lab import lab_of_hosts

pytestmark = pytest.mark.cluster

FILE = "/opt/symphony/symphony.config"


def offered(screen):
    """Return the arguments of the commands of `fix` and `restart` on a screen."""
    return list(dict.fromkeys(re.findall(r"symphony-doctor ((?:fix --select|restart) .*)", screen)))


def roles(lab):
    return [lab[node.name].sh(f"grep default_role {FILE}").out.split('"')[3] for node in lab.nodes]


def set_role(machine, role):
    machine.sh(f"""sed -i 's/"default_role": "[a-z]*"/"default_role": "{role}"/' {FILE}""")


def follow(lab, command):
    """Run a printed command, and return the nodes that it restarted. No setting has a finding then."""
    before = [node.pid for node in lab.nodes]
    with lab.following():
        done = lab["node1"].doctor(f"{command} --yes")
    assert done.status == 0, done.out
    lab.follow_services()
    assert lab["node1"].doctor("run --json --ssh --select CF").report["findings"] == []
    return [node.name for node, pid in zip(lab.nodes, before, strict=True) if node.pid != pid]


def test_both_directions_of_a_deliberate_change(tmp_path):
    with lab_of_hosts(tmp_path) as lab:
        set_role(lab["node2"], "editor")
        undecided = lab["node1"].doctor("fix --ssh --yes --restart --system-key")
        assert (undecided.status, roles(lab)) == (1, ["viewer", "editor", "viewer"])
        back, onward = offered(undecided.out)

        assert follow(lab, back) == ["node2"]
        assert roles(lab) == ["viewer"] * 3

        set_role(lab["node2"], "editor")
        assert follow(lab, onward) == ["node1", "node2", "node3"]
        assert roles(lab) == ["editor"] * 3


def test_files_that_are_newer_than_their_processes_lead_to_the_restart(tmp_path):
    with lab_of_hosts(tmp_path) as lab:
        lab["node2"].sh(f"touch {FILE}")
        assert lab["node1"].doctor("run --json --ssh --select CF011").report["findings"] == []

        for node in lab.nodes:
            set_role(lab[node.name], "editor")
        (command,) = offered(lab["node1"].doctor("run --ssh").out)
        assert follow(lab, command) == ["node1", "node2", "node3"]
