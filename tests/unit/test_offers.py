"""Offered commands begin with the words that start the doctor in the user's shell, and repeat the access."""

from __future__ import annotations

import ast
import re
import shlex
from pathlib import Path

import click
import pytest

from symphony_doctor.cli.login import LoginOptions
from symphony_doctor.cli.main import COMMANDS, cli
from symphony_doctor.cli.request import ClusterOptions, cluster_options
from symphony_doctor.model.command import Command, command_line, doctor_command, doctor_line, shell_line
from symphony_doctor.model.offers import Launcher, carrying_options, for_another_machine, launched_by
from symphony_doctor.model.words import wrap
from symphony_doctor.output.reports.text.page import TextPage
from symphony_doctor.sources.sudo_caller import is_started_by_sudo
from tests.support.tools import ROOT

PATH = "/home/o p/bin/doctor"
UNDER_SUDO = Launcher(("sudo", PATH), ("sudo", PATH), (PATH,), is_under_sudo=True, needs_sudo=True)
JUMP = ("--node", "ssh://node1", "--sudo")

NOT_OFFERS = {
    "checks/nodes/quorum.py",
    "checks/streams/unfinished_restore.py",
    "symphony_doctor/formats/backup_manifest.py",
    "symphony_doctor/lab/attempts.py",
    "symphony_doctor/lab/certificates.py",
    "symphony_doctor/diagnosis/probe/bucket.py",
    "symphony_doctor/sources/content/verification.py",
    "symphony_doctor/diagnosis/why/report.py",
    "symphony_doctor/workflows/diagnose.py",
    "symphony_doctor/workflows/new_check.py",
}
"""Files with a label, a name of a command in a sentence, or a command for another machine."""


def test_only_the_first_words_of_a_command_change() -> None:
    with launched_by(UNDER_SUDO):
        assert shell_line("symphony-doctor", "verify", "symphony-doctor") == f"sudo '{PATH}' verify symphony-doctor"
        assert shell_line("sudo", "symphony-doctor", "run") == f"sudo '{PATH}' run"
        assert shell_line("symphony-doctor", "run", "--sudo") == f"'{PATH}' run --sudo"
        assert shell_line("nats", "symphony-doctor", "run") == "nats symphony-doctor run"
        assert shell_line("symphony-doctor") == "symphony-doctor"


def test_a_command_for_another_machine_keeps_the_plain_name() -> None:
    words = ("symphony-doctor", "run")
    with launched_by(UNDER_SUDO), carrying_options(cluster=JUMP):
        assert command_line(Command(words, "node2")) == "symphony-doctor run"
        assert command_line(Command(words, "node1", is_here=True)) == f"sudo '{PATH}' run"
        with for_another_machine():
            assert doctor_line("run") == "symphony-doctor run"
    with launched_by(UNDER_SUDO), carrying_options(reads_bundles=True):
        assert shell_line(*words) == "symphony-doctor run"
        assert shell_line(*words, "--bundle", "b") == f"sudo '{PATH}' run --bundle b"


def test_root_without_sudo_gets_none_unless_the_nodes_need_it() -> None:
    restart = Command(("sudo", "systemctl", "restart", "symphony"), "node2")
    with launched_by(Launcher(lacks_sudo=True)):
        assert command_line(restart) == "systemctl restart symphony"
        with carrying_options(cluster=JUMP):
            assert command_line(restart) == "sudo systemctl restart symphony"


def test_an_ordinary_user_reads_a_file_of_a_node_with_sudo() -> None:
    push = Command(("awk", "1"), "node1", input="/opt/a.jwt", pipe=("nats", "req"))
    assert command_line(push) == "awk 1 < /opt/a.jwt | nats req"
    with launched_by(UNDER_SUDO):
        assert command_line(push) == "sudo cat /opt/a.jwt | awk 1 | nats req"


def test_other_hosts_are_offered_with_sudo_to_an_ordinary_user() -> None:
    assert doctor_line("run --ssh") == "symphony-doctor run --ssh"
    with launched_by(UNDER_SUDO):
        assert doctor_line("run --ssh") == f"'{PATH}' run --ssh --sudo"
        with carrying_options(cluster=("--ssh", "symphony")):
            assert doctor_line("run --ssh") == f"sudo '{PATH}' run --ssh symphony"


@pytest.mark.parametrize(
    "command",
    [
        *("run", "why", "timeline", "verify", "probe", "streams", "fix", "fix undo 0f7656", "credentials", "restart"),
        *("ok-to-stop node2", "remove-node node2", "backup save /b", "backup restore /b"),
    ],
)
def test_each_command_accepts_the_options_that_it_is_given(command: str) -> None:
    login = LoginOptions(servers=("nats://n1",), creds=(Path("a.creds"),), context="c", tlsca=Path("ca"))
    target = ClusterOptions(login, None, ("ssh://n1",), "op", True, True, "p", "n", profile="p", no_seeds=True)  # noqa: FBT003
    with carrying_options(cluster=cluster_options(target), journal=("--journal", "j"), services=("--service", "s")):
        _, *words = shlex.split(doctor_line(command))

    found: click.Command | None = cli
    while isinstance(found, click.Group) and not words[0].startswith("-"):
        found = found.get_command(click.Context(found), words.pop(0))
    assert found is not None
    options = found.make_context(command, words).params
    assert (options["nodes"], options["ssh"], options["sudo"]) == (("ssh://n1",), "op", True)


def test_a_login_in_a_url_is_not_repeated() -> None:
    target = ClusterOptions(LoginOptions(servers=("nats://op:secret@n1:4222,token@n2",)), None)
    assert cluster_options(target) == ("--server", "nats://n1:4222,n2")


def test_a_line_never_ends_inside_a_command() -> None:
    with launched_by(UNDER_SUDO), carrying_options(cluster=JUMP):
        command = doctor_command("fix undo", "0f7656")
        text = f"The step has failed halfway. To roll it back, run {command} and diagnose again"
        page = TextPage(80)
        page.wrap([(text, "")])
        for lines in (wrap(text, 80), page.text(color=False).splitlines()):
            assert (lines[1].startswith(command), " ".join(lines)) == (True, text)
            assert max(map(len, lines)) <= 80


@pytest.mark.parametrize(
    ("command", "is_started"),
    [
        ("/usr/local/bin/symphony-doctor run", True),
        ("/usr/bin/timeout 9 symphony-doctor run", True),
        ("/bin/bash -c symphony-doctor run", True),
        ("/bin/sh check.sh", True),
        ("/bin/bash", False),
        ("/bin/zsh -l", False),
        ("/usr/bin/su root", False),
        ("", False),
    ],
)
def test_variables_that_a_shell_of_root_has_inherited_mean_no_sudo(command: str, *, is_started: bool) -> None:
    assert is_started_by_sudo({"SUDO_USER": "op", "SUDO_COMMAND": command}) == is_started


def test_no_message_spells_a_command_itself() -> None:
    spelled = re.compile(rf"symphony-doctor ({'|'.join(COMMANDS)})\b")
    found = set()
    for path in (*ROOT.glob("symphony_doctor/**/*.py"), *ROOT.glob("checks/**/*.py")):
        source = path.read_text()
        if not spelled.search(source) or re.search("with_doctor_commands|with_own_program", source):
            continue
        nodes = list(ast.walk(ast.parse(source)))
        docstrings = [node.value for node in nodes if isinstance(node, ast.Expr)]
        texts = [str(node.value) for node in nodes if isinstance(node, ast.Constant) and node not in docstrings]
        if any(map(spelled.search, texts)):
            found.add(str(path.relative_to(ROOT)))
    assert found <= NOT_OFFERS, "use doctor_command or doctor_line of model/command.py"
