"""The operators of the lab have the rights that they are said to have, and no others."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from .lab import HostLab, lab_of_hosts
from .operators import Login, root, user_on_jump_host, user_with_sudo

pytestmark = pytest.mark.cluster

CONNECT = "timeout 4 bash -c ': </dev/tcp/node1/4222'"


@pytest.fixture(scope="module")
def lab(tmp_path_factory: pytest.TempPathFactory) -> Iterator[HostLab]:
    with lab_of_hosts(tmp_path_factory.mktemp("hosts"), jump_host=True, unit="cirata") as running:
        yield running


def test_an_ordinary_user_needs_sudo_and_root_has_no_ssh(lab: HostLab) -> None:
    operator = user_with_sudo(lab)
    assert operator.type("id -un; sudo id -un; ssh node2 sudo id -un").out.split() == ["op", "root", "root"]
    assert operator.type("systemctl is-active cirata").out == "active\n"
    assert "Server is ready" not in operator.type("journalctl --unit cirata").out
    assert "Server is ready" in operator.type("sudo journalctl --unit cirata").out
    for refused in ("systemctl stop cirata", "ssh root@node2 true", "sudo ssh op@node2 true"):
        assert operator.type(refused).status, refused
    assert root(lab).type("ssh node2 id -un && symphony-doctor --version").status == 0


def test_a_password_an_agent_and_a_doctor_at_home(lab: HostLab) -> None:
    operator = user_with_sudo(lab, "node2", Login(sudo_password="it's $1", has_agent=True, installation="home"))
    assert "password is required" in operator.type("ssh node1 sudo -n true").out
    assert operator.type("SSH_AUTH_SOCK= ssh node1 true").status == 255
    answers = {"password for op": "it's $1"}
    done = operator.type(f"{operator.sudo_doctor} --version", answers=answers)
    assert (done.status, "it's" in done.out) == (0, False), done.out
    assert "command not found" in operator.type("sudo symphony-doctor", answers=answers).out


@pytest.mark.parametrize(("firewall", "status"), [("drop", 124), ("reject", 1)])
def test_a_jump_host_reaches_only_ssh(lab: HostLab, firewall, status: int) -> None:
    operator = user_on_jump_host(lab, firewall, Login(ssh_port=2222, remote_user="deploy", installation="venv"))
    assert operator.type(CONNECT).status == status
    assert operator.ssh_address("node1") == "ssh://deploy@node1:2222"
    assert operator.type(f"ssh {operator.ssh_address('node1')} sudo id -un").out == "root\n"
    assert operator.type("sudo -n true || ls /opt/symphony || symphony-doctor").status == 127


@pytest.mark.parametrize("allows_forwarding", [True, False])
def test_forwarding_can_be_forbidden(lab: HostLab, allows_forwarding: bool) -> None:
    login = Login(ssh_port=2222, has_ssh_config=True, allows_forwarding=allows_forwarding)
    screen = user_on_jump_host(lab, login=login).type("sleep 1 | timeout 5 ssh -W localhost:4222 node1").out
    assert ("INFO {" if allows_forwarding else "administratively prohibited") in screen
