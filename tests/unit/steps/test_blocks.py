"""A printed block can be pasted whole into a real shell."""

from __future__ import annotations

import shutil
import subprocess
from pathlib import Path

import pytest

from symphony_doctor.model.blocks import CommandBlock, blocks_of
from symphony_doctor.model.command import EDITOR, Command


def blocks(*commands: Command) -> tuple[CommandBlock, ...]:
    return blocks_of(commands, in_order=True)


def touch(name: str, node: str | None = None, **more: object) -> Command:
    return Command(("touch", name), node, **more)


@pytest.mark.parametrize("shell", ["sh", "bash", "zsh", "fish"])
@pytest.mark.parametrize(
    "failing",
    [Command(("false",)), Command(("false",), pipe=("cat",), checks_pipe=True), Command(("false",), then=("true",))],
    ids=["alone", "in a pipe", "before another"],
)
def test_a_block_stops_at_the_first_failure_and_still_shows_the_log(
    shell: str, failing: Command, tmp_path: Path
) -> None:
    if shutil.which(shell) is None:
        pytest.skip(f"there is no {shell} here")
    (block,) = blocks(touch("a"), failing, touch("b", comment="A heading"), touch("log", only_reads=True))
    subprocess.run([shell, "-c", "\n".join(block.lines)], cwd=tmp_path, check=True)
    assert sorted(each.name for each in tmp_path.iterdir()) == ["a", "log"]


def test_a_program_in_the_background_does_not_let_the_block_go_on_after_a_failure(tmp_path: Path) -> None:
    (block,) = blocks(Command(("false",)), touch("a", in_background=True), touch("b"))
    subprocess.run(["sh", "-c", "\n".join(block.lines)], cwd=tmp_path, check=False)  # noqa: S607
    assert not list(tmp_path.iterdir())


@pytest.mark.parametrize(
    "task",
    [
        Command((EDITOR, "/opt/nats.config")),
        Command((), comment="Install the certificate"),
        Command(("ls",), only_reads=True),
        Command(("nats", "kv", "ls"), needs_credentials=True, only_reads=True),
    ],
    ids=["edit", "task", "result to read", "credentials"],
)
def test_a_block_never_goes_past_what_needs_a_person(task: Command) -> None:
    first, *_, last = blocks(touch("a"), task, touch("b"))
    assert first.lines[0] == "touch a"
    assert last.lines == ("touch b",)
    assert last.text.startswith(("Then", "If that worked"))


def test_each_host_has_its_own_block_and_hosts_with_the_same_commands_share_one() -> None:
    assert blocks(
        touch("a", "n1", comment="1. Stop"), touch("a", "n2", comment="1. Stop"), touch("b"), touch("c", "n3")
    ) == (
        CommandBlock("On n1 and n2: 1. Stop", ("touch a",)),
        CommandBlock("If that worked, on this machine:", ("touch b",)),
        CommandBlock("If that worked, on n3:", ("touch c",)),
    )


def test_commands_for_the_node_of_this_machine_join_those_of_the_doctor() -> None:
    assert blocks(touch("a"), touch("b", "n1", is_here=True)) == (CommandBlock("", ("touch a &&", "touch b")),)


def test_another_account_needs_other_credentials() -> None:
    found = blocks(*(Command(("nats", each), account=each, needs_credentials=True) for each in "AAB"))
    assert [each.lines for each in found] == [(), ("nats A &&", "nats A"), (), ("nats B",)]


def test_a_path_that_is_not_known_in_full_names_its_directory() -> None:
    assert blocks(touch("storage", "n1", is_relative=True))[0].text == "On n1, in the directory of Symphony:"
