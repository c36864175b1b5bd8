"""Commands as lines to paste: what is quoted, what is explained, and what older checks give."""

from __future__ import annotations

import shutil
import subprocess
from pathlib import Path

import pytest

from symphony_doctor.model.command import (
    EDITOR,
    Command,
    SettingChange,
    command_of,
    paste_lines,
    path_argument,
    shell_line,
)
from symphony_doctor.model.finding import Remedy, Risk
from symphony_doctor.model.steps import on_each

HOSTILE = "$(touch${IFS}pwned)"
NATS = ("nats", "stream", "info")


def test_plain_words_stay_as_they_are() -> None:
    assert shell_line("nats", "kv", "edit", "jobs", "--replicas", "3") == "nats kv edit jobs --replicas 3"


def test_fields_are_the_syntax_of_the_shell() -> None:
    command = Command(("sudo", "cat", "a b"), input="$x", pipe=("grep", "|"), then=("echo", "&&"))
    assert paste_lines([command], in_order=True) == ("sudo cat 'a b' < '$x' | grep '|' && echo '&&'",)


@pytest.mark.parametrize(
    ("change", "line"),
    [
        (None, "# Edit /n/nats.config"),
        (SettingChange("server_name"), "# Edit /n/nats.config"),
        (SettingChange("server_name", line=4), "# Edit /n/nats.config line 4"),
        (SettingChange("server_name", "set", "n2"), "# Edit /n/nats.config: set server_name to n2"),
        (SettingChange("a.b", "set", "2", 7, "1"), "# Edit /n/nats.config line 7: change a.b from 1 to 2"),
        (SettingChange("a.b", "set", '"2m"'), '# Edit /n/nats.config: set a.b to "2m"'),
        (SettingChange("a", "copy", "node1"), "# Edit /n/nats.config: set a to the value of node1"),
        (SettingChange("a", "set", "$(id)"), "# Edit /n/nats.config: set a to '$(id)'"),
        (SettingChange("a", "add", "x"), "# Edit /n/nats.config: add x to a"),
        (SettingChange("a", "remove", "x"), "# Edit /n/nats.config: remove x from a"),
    ],
)
def test_an_edit_is_an_instruction(change: SettingChange | None, line: str) -> None:
    """Reports show a comment, which no shell runs: the person edits the file in a way of their own."""
    assert paste_lines((Command((EDITOR, "/n/nats.config"), change=change),), in_order=True) == (line,)


def test_what_a_person_must_read_is_not_cut_off() -> None:
    """The heading of a step, and the path of a file."""
    path = f"/srv/{'x' * 150}/nats.config"
    command = Command((EDITOR, path), comment=f"Change {path}")
    assert paste_lines((command,), in_order=True) == (f"# Change {path}", f"# Edit {path}")


@pytest.mark.parametrize(
    ("text", "line"),
    [
        ("apt-get install nats-server", "apt-get install nats-server"),
        ("nats stream info 'a b'", "nats stream info 'a b'"),
        ("# systemd", "# systemd"),
        (f"nats stream info {HOSTILE}", f"nats stream info '{HOSTILE}'"),
        ("nats stream info a;touch", "nats stream info 'a;touch'"),
        (f"# on {HOSTILE}", f"# 'on {HOSTILE}'"),
        ("journalctl | grep x", "# No command for 'journalctl | grep x': it contains shell syntax"),
        ("rm a > log", "# No command for 'rm a > log': it contains shell syntax"),
        ("a 2>/dev/null", "# No command for 'a 2>/dev/null': it contains shell syntax"),
        ("echo 'a", """# No command for 'echo '"'"'a': a quotation mark is missing"""),
        ("a\nb", r"# No command for 'a\nb': it contains characters that cannot be pasted safely"),
    ],
)
def test_text_of_older_checks(text: str, line: str) -> None:
    assert Remedy("Do it", (text,)).lines == (line,)
    assert paste_lines([command_of(text)], in_order=False) == (line,)


@pytest.mark.parametrize("name", ["a\nb", "a\x1b[2J", "a\u202eb", "\ud800", "a\x00", "a\u200bb", "a" * 5000])
def test_a_name_that_cannot_be_pasted_is_explained(name: str) -> None:
    (line,) = paste_lines([Command((*NATS, name))], in_order=False)
    assert line.startswith("# No command for ")
    assert line.isprintable()


def test_what_relies_on_a_missing_command_is_left_out_for_that_node() -> None:
    steps = [Command(("tar", "-czf", "x", "a\nb"), "node1"), Command(("rm", "-r", "x"), "node1")]
    steps += [Command(("rm", "-r", "y"), "node2")]
    lines = Remedy("Remove it", tuple(steps), Risk.DESTRUCTIVE).lines
    assert "rm -r x" not in lines
    assert lines[-2:] == ("# on node2", "rm -r y")
    assert "rm -r x" in Remedy("Look at it", tuple(steps)).lines


def test_nodes_are_named_where_their_commands_differ() -> None:
    same = on_each(("a", "b"), Command(("df",)))
    assert [each.node for each in same] == ["a", "b"]
    assert paste_lines(same, in_order=True) == ("df",)


@pytest.mark.parametrize(
    ("path", "argument"),
    [
        ("/a b", "/a b"), ("nats.config", "nats.config"), ("../x", "../x"), ("-f", "./-f"), ("+!touch", "./+!touch"),
        ("host:file", "./host:file"), ("a/b:c", "a/b:c"), ("=ls", "./=ls"), ("", "./"),
    ],
)  # fmt: skip
def test_a_path_is_no_option(path: str, argument: str) -> None:
    assert path_argument(path) == argument


@pytest.mark.parametrize("shell", ["sh", "bash", "zsh", "fish", "tcsh"])
@pytest.mark.parametrize(
    "name", [HOSTILE, "\\'$(touch pwned)\"", "=ls", "a\\", "##[error]x", "!!", "~root", "", "%1", "a'b", "*", "-n"]
)
def test_every_shell_hands_a_name_on(shell: str, name: str, tmp_path: Path) -> None:
    program = shutil.which(shell)
    if program is None:
        pytest.skip(f"there is no {shell} here")
    line = shell_line("printf", "<%s>", name)
    done = subprocess.run([program, "-c", line], cwd=tmp_path, capture_output=True, text=True, check=True, timeout=300)
    assert done.stdout == f"<{name}>"
    assert list(tmp_path.iterdir()) == []


def test_a_file_as_input_may_have_any_name(tmp_path: Path) -> None:
    name = "x'; touch pwned; '.jwt"
    (tmp_path / name).write_text("jwt")
    (line,) = paste_lines([Command(("cat",), input=name, pipe=("tr", "-d", "[:space:]"))], in_order=True)
    done = subprocess.run(
        ["/bin/sh", "-c", line], cwd=tmp_path, capture_output=True, text=True, check=True, timeout=300
    )
    assert done.stdout == "jwt"
    assert [path.name for path in tmp_path.iterdir()] == [name]
