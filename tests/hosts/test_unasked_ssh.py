"""At a terminal, `run` reads the other nodes by itself. Where it cannot, the report is that of ``--no-ssh``."""

from __future__ import annotations

import asyncio
import re
import shutil
import subprocess
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager

import pytest

from tests.support.program import Done

from .lab import HostLab, lab_of_hosts
from .operators import Login, Operator, root, user_with_sudo

pytestmark = pytest.mark.cluster

PEERS = ("node2", "node3")
FOUND = "Found node /opt/symphony"
READING = f"{FOUND}; reading node2 and node3 through SSH"
FAILING = f"{FOUND}; tried SSH, but cannot read node2 and node3"


@pytest.fixture(scope="module")
def lab(tmp_path_factory: pytest.TempPathFactory) -> Iterator[HostLab]:
    with lab_of_hosts(tmp_path_factory.mktemp("hosts")) as running:
        running.set_system_seed(is_there=True)
        yield running


def at_terminal(operator: Operator, arguments: str = "run") -> Done:
    program = operator.doctor if operator.login is None else operator.sudo_doctor
    return operator.type(f"{program} {arguments}", answers={})


@pytest.mark.parametrize(
    "login",
    [None, Login(has_agent=True), Login(ssh_port=2222, remote_user="deploy", has_ssh_config=True)],
    ids=["root", "sudo with an agent", "sudo with a configuration"],
)
def test_one_run_and_one_fix_repair_a_mistake_on_another_host(lab: HostLab, login: Login | None) -> None:
    operator = root(lab) if login is None else user_with_sudo(lab, login=login)
    with lab.following():
        asyncio.run(lab.break_("config-drift", "node2"))
        screen = at_terminal(operator).out
        assert screen.splitlines()[0] == READING
        offer = re.findall(r"(?:sudo )?symphony-doctor fix.*", screen)[-1]
        assert offer == ("symphony-doctor fix --ssh" if login is None else "sudo symphony-doctor fix --ssh --sudo")
        repair = operator.type(f"{offer} --timeout 30s", answers={r"\[y/N\]": "y"})
    assert (repair.status, "done: Restart node2" in repair.out) == (0, True), repair.out


def test_the_seeds_of_the_other_nodes_reach_no_disk(lab: HostLab) -> None:
    assert at_terminal(root(lab), "run -v").out.splitlines()[0] == READING
    config = "/opt/symphony/symphony.config"
    seeds = f"$(grep -oE 'S[OA][A-Z2-7]{{56}}' {config})"
    folders = "/opt/symphony /root /home /tmp /var/tmp /var/log /run /dev/shm"
    for name in ("node1", *PEERS):
        search = f'find {folders} -xdev -type f -exec grep -lsF "{seeds}" {{}} +'
        assert lab[name].sh(search, check=False).out.split() == [config]


def nft(lab: HostLab, node: str, rules: str) -> str:
    """Run nft in the network of a node."""
    program = shutil.which("nft", path="/usr/sbin:/usr/bin")
    if program is None:
        pytest.skip("there is no nft program (Debian: nftables)")
    return subprocess.check_output(["nsenter", f"--net=/proc/{lab[node].init}/ns/net", program, rules], text=True)


@contextmanager
def counting_logins(lab: HostLab, node: str) -> Iterator[Callable[[], int]]:
    """Yield a function that returns the number of SSH connections that a node has got."""
    chain = "add table ip door; add chain ip door in { type filter hook input priority 0; }"
    nft(lab, node, f"{chain}; add rule ip door in tcp dport 22 tcp flags == syn counter")
    try:
        yield lambda: int(re.findall(r"packets (\d+)", nft(lab, node, "list table ip door"))[0])
    finally:
        nft(lab, node, "delete table ip door")


def in_sshd_config(line: str) -> str:
    return f"sed -i '1i {line}' /etc/ssh/sshd_config; systemctl restart remote"


OBSTACLES = {
    "refuses connections": "systemctl stop remote",
    "hangs after the connect": "systemctl kill --signal=STOP remote",
    "hangs after the login": in_sshd_config("ForceCommand exec sleep 30"),
    "wants a password": f"rm /home/op/.ssh/authorized_keys; {in_sshd_config('PasswordAuthentication yes')}",
    "has a sudo that wants a password": "sed -i 's/NOPASSWD: //' /etc/sudoers",
    "has no sudo for the user": "sed -i /^op/d /etc/sudoers",
}


def assert_as_without_ssh(operator: Operator, done: Done) -> None:
    """Assert that only the first line differs from a run with ``--no-ssh``."""
    without = at_terminal(operator, "run --no-ssh")
    screens = [re.sub(r"\d\d:\d\d UTC", "", screen.out).splitlines() for screen in (done, without)]
    assert [screen[0] for screen in screens] == [FAILING, FOUND]
    assert (done.status, screens[0][1:]) == (without.status, screens[1][1:])


@pytest.mark.parametrize("refusal", OBSTACLES)
def test_a_host_that_cannot_be_read_changes_nothing(lab: HostLab, refusal: str) -> None:
    operator = user_with_sudo(lab)
    for node in PEERS:
        lab[node].sh(OBSTACLES[refusal])
    with counting_logins(lab, "node2") as logins:
        assert_as_without_ssh(operator, at_terminal(operator))
        assert logins() == 1


def test_a_host_that_drops_packets_leaves_the_other_one_to_read(lab: HostLab) -> None:
    operator = root(lab)
    with counting_logins(lab, "node3"):
        nft(lab, "node3", "add rule ip door in tcp dport 22 drop")
        done = at_terminal(operator)
        with counting_logins(lab, "node2"):
            nft(lab, "node2", "add rule ip door in tcp dport 22 drop")
            assert_as_without_ssh(operator, at_terminal(operator))
    assert done.out.splitlines()[0] == f"{FOUND}; reading node2 through SSH, but cannot read node3"
    assert (done.status, "ACCESS" in done.out) == (0, False), done.out
    assert done.out.split()[-2:] == ["fix", "--ssh"]


def test_no_host_key_is_added_even_if_the_configuration_allows_it(lab: HostLab) -> None:
    operator = user_with_sudo(lab)
    operator.type(": >.ssh/known_hosts; echo StrictHostKeyChecking accept-new >.ssh/config")
    assert_as_without_ssh(operator, at_terminal(operator))
    assert operator.type("cat .ssh/known_hosts").out == ""
    assert at_terminal(operator, "run --ssh --sudo").status == 0
    assert operator.type("cat .ssh/known_hosts").out != ""


def test_the_password_for_this_host_goes_to_no_other(lab: HostLab) -> None:
    operator = user_with_sudo(lab, login=Login(sudo_password="secret"))
    done = operator.type("symphony-doctor run --sudo", answers={"password for": "secret"})
    assert (done.status, done.out.count("password for"), FAILING in done.out) == (0, 1, True), done.out


@pytest.mark.parametrize("open_files", ["", "nats.config symphony.config"], ids=["all", "only its data"])
def test_a_login_that_cannot_read_the_files_of_the_node_is_no_access_problem(lab: HostLab, open_files: str) -> None:
    operator = root(lab)
    with ExitStack() as stack:
        lab["node1"].sh("echo User admin >>/etc/ssh/ssh_config")
        stack.callback(lab["node1"].sh, "sed -i /^User/d /etc/ssh/ssh_config")
        for node in PEERS if open_files else ():
            paths = [lab.node(node).directory / name for name in (".", *open_files.split())]
            for path in paths:
                stack.callback(path.chmod, path.stat().st_mode)
                path.chmod(path.stat().st_mode | (0o005 if path.is_dir() else 0o004))
        done = at_terminal(operator)
    assert (done.status, "ACCESS" in done.out) == (0, False), done.out
    assert ("Continuing without the files of node2" if open_files else FAILING) in done.out
    assert "Healthy as seen from node1" in done.out


@pytest.mark.parametrize(
    "arguments",
    [
        "run --no-ssh",
        "run --offline",
        "run --json",
        "run --output /run/report.txt",
        "run | cat",
        "run </dev/null",
        "run --node /opt/symphony",
        "run --local",
        "run --server node1:4222",
        "run --fix --dry-run",
        "fix --dry-run",
    ],
)
def test_other_calls_do_not_try_ssh(lab: HostLab, arguments: str) -> None:
    operator = root(lab)
    with counting_logins(lab, "node2") as logins:
        done = at_terminal(operator, arguments)
        assert (logins(), done.status == 2) == (0, False), done.out


def test_a_wait_reads_the_other_nodes_and_a_watch_does_not(lab: HostLab) -> None:
    operator = root(lab)
    assert at_terminal(operator, "run --wait 2m").out.splitlines()[0] == READING
    with counting_logins(lab, "node2") as logins:
        operator.type("timeout --foreground --signal=INT 4 symphony-doctor run --watch", answers={})
        assert logins() == 0


def test_verbose_says_how_each_node_was_found(lab: HostLab) -> None:
    assert at_terminal(root(lab), "run -v").out.splitlines()[:3] == [
        READING,
        f"{FOUND}: named in ExecStart of symphony.service",
        "Found node ssh://node2.example.com/opt/symphony: a route names its host",
    ]


def test_no_ssh_contradicts_ssh(lab: HostLab) -> None:
    done = root(lab).type("symphony-doctor run --ssh --no-ssh")
    assert (done.status, "--no-ssh cannot be used with --ssh" in done.out) == (2, True)
