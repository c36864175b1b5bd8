"""An ordinary user with the real sudo follows the screen, on hosts where root cannot log in by SSH."""

from __future__ import annotations

import asyncio
import json
import re
import sys
from collections.abc import Iterator

import pytest

from .clients import restart_all, stored, writing
from .lab import HostLab, lab_of_hosts
from .operators import Login, Operator, root, user_on_jump_host, user_with_sudo

pytestmark = pytest.mark.cluster

PASSWORD = r"it's $1 \n"
QUESTION = "[sudo] password for"
ANSWERS = {"password for": PASSWORD, r"\[y/N\]": "y"}
PATIENCE = "--timeout 30s"

COPY = """
import asyncio, os, pathlib
from symphony_doctor.changes.nodes.files import write
from symphony_doctor.changes.nodes.shell import NodeShell
from symphony_doctor.sources.node.directory import NodeDirectory
from symphony_doctor.sources.remote.host import SshHost

async def copy():
    places = [NodeDirectory(pathlib.Path("/run"), host=SshHost(name, sudo=True)) for name in ("node2", "node3")]
    source, target = (NodeShell("node", place, os.environ, "") for place in places)
    await write(source, "/run/first", b"one\\ntwo", "")
    await source.send(("cat", "first"), target, ("dd", "of=second", "status=none"))
    await target.run("echo 'op ALL=(ALL) NOPASSWD: ALL' >> /etc/sudoers", what="stop asking")
    await source.send(("cat", "first"), target, ("dd", "of=third", "status=none"))

asyncio.run(copy())
"""
"""Writes and copies a file through sudo. In between, one sudo stops reading the password."""


@pytest.fixture(scope="module")
def lab(tmp_path_factory: pytest.TempPathFactory) -> Iterator[HostLab]:
    with lab_of_hosts(tmp_path_factory.mktemp("hosts"), jump_host=True) as running:
        running.set_system_seed(is_there=True)
        yield running


def offered(screen: str, command: str) -> str:
    """Return the first line, or the first end of a line, that offers a command of the doctor."""
    found = re.search(rf"(?:^ +|: )((?:sudo )?\S*symphony-doctor {command}.*)$", screen, re.MULTILINE)
    assert found, screen
    return found[1]


def paste(operator: Operator, line: str, password: str = PASSWORD) -> str:
    """Return the screen of a line at a terminal, which never shows the password."""
    screen = operator.type(f"{line} {PATIENCE}", answers=ANSWERS | {"password for": password}).out
    assert password not in screen
    return screen


def read_nodes(operator: Operator, line: str) -> list[str]:
    """Return the nodes whose files a diagnosis at a terminal has read."""
    paste(operator, f"{line} --json --output report.json")
    report = operator.type("cat report.json; rm report.json").report
    return sorted(node["name"] for node in report["cluster"]["nodes"] if "files" in node["sources"])


def issuer(lab: HostLab, node: str) -> str:
    """Return the setting that the fault ``config-drift`` changes. The file must be valid JSON."""
    document = json.loads((lab.node(node).directory / "symphony.config").read_text())
    return str(document["oidc"]["issuer"])


def rejections(lab: HostLab) -> list[int]:
    """Return for each node how often sudo has logged a wrong password."""
    count = "journalctl --sync; journalctl --identifier sudo | grep -c 'incorrect password' || true"
    return [int(machine.sh(count).out) for machine in lab.machines.values()]


def test_from_the_first_run_to_a_repair_and_its_undo_each_command_asks_once(lab: HostLab) -> None:
    operator = user_with_sudo(lab, "node1", Login(sudo_password=PASSWORD, has_agent=True, installation="home"))
    (faulty,) = asyncio.run(lab.break_("config-drift")).nodes
    drifted = issuer(lab, faulty)

    local = offered(operator.type("symphony-doctor run").out, "run")
    diagnosis = paste(operator, local)
    everywhere = offered(diagnosis, "fix")
    with lab.following(), writing(lab, "node3") as acknowledged:
        repair = paste(operator, everywhere)

    assert (local, everywhere) == ("symphony-doctor run --sudo", "symphony-doctor fix --sudo --ssh")
    assert (diagnosis.count(QUESTION), repair.count(QUESTION)) == (1, 1)
    assert "Healthy" in repair
    assert issuer(lab, faulty) != drifted
    for machine in lab.machines.values():
        machine.write("/run/password", f"{PASSWORD}\n")
        assert machine.sh("grep -rlFf /run/password /opt/symphony /home /var/log", check=False).out == ""
        assert PASSWORD not in machine.sh("journalctl --all").out

    with lab.following():
        undone = paste(operator, "symphony-doctor fix undo --ssh --sudo")
        assert undone.count(QUESTION) == 1
        assert issuer(lab, faulty) == drifted
        restart_all(lab)
        # the undo has made the drifted value the newest, so the operator must choose a value
        choices = paste(operator, everywhere)
        assert "Healthy" in paste(operator, offered(choices, "fix"))
    assert acknowledged
    assert set(acknowledged) <= asyncio.run(stored(lab))


@pytest.mark.parametrize(
    "login", [Login(has_agent=True), Login(ssh_port=2222, has_ssh_config=True, installation="venv")]
)
def test_under_sudo_ssh_has_the_agent_and_the_configuration_of_the_user(lab: HostLab, login: Login) -> None:
    operator = user_with_sudo(lab, "node1", login)

    line = offered(operator.type(f"{operator.sudo_doctor} run").out, "run")

    assert re.fullmatch(r"sudo \S*symphony-doctor run --ssh --sudo", line)
    assert read_nodes(operator, f"cd /tmp; cd; {line}") == ["node1", "node2", "node3"]
    assert "user root" not in lab["node2"].sh("journalctl --unit remote").out


def test_under_sudo_the_keys_of_root_still_work(lab: HostLab) -> None:
    operator = root(lab)
    command = "cd /; setpriv --reuid=admin --regid=1000 --clear-groups sudo /usr/local/bin/symphony-doctor run --json"
    lab["node2"].sh("mv /usr/bin/sudo /usr/bin/sudo.away")
    try:
        for options in ("--ssh", "--ssh --sudo"):
            nodes = operator.type(f"{command} {options} {PATIENCE} 2>/dev/null").report["cluster"]["nodes"]
            assert ["files" in node["sources"] for node in nodes] == [True] * 3
    finally:
        lab["node2"].sh("mv /usr/bin/sudo.away /usr/bin/sudo")


def test_a_shell_of_root_is_offered_no_sudo_and_has_the_agent_of_the_user(lab: HostLab) -> None:
    operator = user_with_sudo(lab, "node1", Login(has_agent=True))

    line = offered(operator.type("echo symphony-doctor run | sudo -s").out, "run")

    assert line == "symphony-doctor run --ssh --sudo"
    assert "To see the rest" not in operator.type(f"echo {line} {PATIENCE} | sudo -s").out


@pytest.mark.extended
def test_the_option_reads_files_that_only_root_may_read(lab: HostLab) -> None:
    operator = user_with_sudo(lab, "node1", Login(has_agent=True, installation="home"))
    lab["node1"].sh("install -m 600 /dev/null /run/empty.toml")

    assert read_nodes(operator, "symphony-doctor run --ssh --sudo --inventory /run/empty.toml") == [*lab.machines]


def test_files_that_root_writes_for_the_user_are_the_users(lab: HostLab) -> None:
    operator = user_with_sudo(lab)
    operator.type("symphony-doctor credentials --sudo; sudo symphony-doctor bundle collect --output /tmp/b.tar.gz")
    operator.type("sudo symphony-doctor credentials --output /etc/system.creds")

    owners = operator.type("stat -c '%U %a' system.creds /tmp/b.tar.gz /etc/system.creds").out

    assert owners.splitlines() == ["op 600", "op 600", "root 600"]


def test_the_option_keeps_the_inventory_of_the_user(lab: HostLab) -> None:
    operator = user_with_sudo(lab)
    inventory = "[nodes.node1]\\ndir = '/opt/symphony'\\n[nodes.node3]\\ndir = 'ssh://node3/opt/symphony'\\n"
    operator.type(f'mkdir .config; printf "{inventory}" > .config/symphony-doctor.toml')

    assert read_nodes(operator, "symphony-doctor run --sudo") == ["node1", "node3"]


def test_a_wrong_password_is_tried_once_on_one_host(lab: HostLab) -> None:
    operator = user_on_jump_host(lab, "reject", Login(sudo_password=PASSWORD))
    nodes = " ".join(f"--node ssh://{name}/opt/symphony" for name in lab.machines)
    before = rejections(lab)

    screen = paste(operator, f"symphony-doctor run {nodes} --ssh --sudo", "mistyped")

    assert screen.count(QUESTION) == 1
    assert "sudo rejected the password" in " ".join(screen.split())
    assert [after - earlier for after, earlier in zip(rejections(lab), before, strict=True)] == [1, 0, 0]


def test_a_password_that_this_machine_rejects_reaches_no_other(lab: HostLab) -> None:
    operator = user_with_sudo(lab, "node1", Login(sudo_password=PASSWORD))
    before = rejections(lab)

    screen = paste(operator, "symphony-doctor run --ssh --sudo", "mistyped")

    assert (screen.count(QUESTION), "sudo rejected the password" in screen) == (1, True)
    assert [after - earlier for after, earlier in zip(rejections(lab), before, strict=True)] == [1, 0, 0]


@pytest.mark.parametrize("options", ["--ssh", "--node ssh://node2"])
def test_an_interrupt_at_the_question_restores_the_echo(lab: HostLab, options: str) -> None:
    operator = user_with_sudo(lab, "node1", Login(sudo_password=PASSWORD))
    line = f"trap : INT; symphony-doctor run {options} --sudo {PATIENCE}; echo status $?; stty -a"

    screen = operator.type(line, answers={"password for": "\x03"}).out

    assert ("status 130" in screen, " echo " in screen) == (True, True), screen


def test_without_a_terminal_the_messages_say_what_to_do(lab: HostLab) -> None:
    operator = user_with_sudo(lab, "node1", Login(sudo_password=PASSWORD))

    screen = operator.type(
        f"symphony-doctor run --node /opt/symphony --node ssh://node2/opt/symphony --sudo {PATIENCE}"
    ).out

    assert " ".join(screen.split()).count("sudo requires a password. Run the doctor in a terminal") >= 2


def test_from_a_jump_host_with_mixed_rules_one_question_covers_a_repair(lab: HostLab) -> None:
    operator = user_on_jump_host(lab, "reject", Login(sudo_password=PASSWORD, installation="venv"))
    lab["node1"].sh("echo 'op ALL=(ALL) NOPASSWD: ALL' >> /etc/sudoers")
    (faulty,) = asyncio.run(lab.break_("config-drift")).nodes

    diagnosis = paste(operator, f"{operator.doctor} run --node ssh://node1 --sudo")
    with lab.following():
        repair = paste(operator, f"cd /; {offered(diagnosis, 'fix')}")

    assert (diagnosis.count(QUESTION), repair.count(QUESTION)) == (1, 1)
    assert "Healthy" in repair
    assert issuer(lab, faulty) == issuer(lab, "node1")
    assert lab.jump_host is not None
    assert "sudo" not in lab.jump_host.sh("journalctl --quiet --identifier sudo").out


@pytest.mark.extended
def test_the_password_never_becomes_the_content_of_a_file(lab: HostLab) -> None:
    operator = user_with_sudo(lab, "node1", Login(sudo_password=PASSWORD))
    lab["node1"].write("/run/copy_file.py", COPY)

    done = operator.type(f"{sys.executable} /run/copy_file.py", answers=ANSWERS)

    assert (done.status, done.out.count(QUESTION)) == (0, 1), done.out
    assert lab["node3"].sh("cat /run/second /run/third").out == "one\ntwo" * 2


def test_a_host_with_another_password_gets_its_own_question(lab: HostLab) -> None:
    operator = user_with_sudo(lab, "node1", Login(sudo_password=PASSWORD))
    lab["node3"].sh("echo op:different | chpasswd -c SHA512")

    answers = {"password for op on node3": "different", "password for": PASSWORD}
    screen = operator.type(f"symphony-doctor run --ssh --sudo {PATIENCE}", answers=answers).out

    assert (screen.count(QUESTION), "Healthy" in screen) == (2, True), screen


def test_a_user_who_has_repaired_without_root_keeps_that_journal(lab: HostLab) -> None:
    operator = user_with_sudo(lab)
    mode = lab["node1"].sh("stat -c %a /opt/symphony; chmod 777 /opt/symphony").out.strip()
    runs_sudo = "printf '#!/bin/sh\\necho sudo was run >&2; exit 1\\n' > sudo; chmod +x sudo; PATH=$PWD:$PATH"
    line = f"{runs_sudo} symphony-doctor run --sudo --offline"
    try:
        assert "sudo was run" in operator.type(line).out
        operator.type("mkdir -p .local/state/symphony-doctor; touch .local/state/symphony-doctor/journal.jsonl")
        assert "sudo was run" not in operator.type(line).out
    finally:
        lab["node1"].sh(f"chmod {mode} /opt/symphony")
        operator.type("rm -r sudo .local/state")
