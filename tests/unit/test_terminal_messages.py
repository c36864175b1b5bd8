"""Prose wraps at words on a terminal, commands stay whole, and a wait takes one line."""

import asyncio
import io
import sys

import pyte
import pytest

from symphony_doctor.changes.session.dialogue import Dialogue
from symphony_doctor.formats.secrets.redaction import Secrets
from symphony_doctor.model.command import doctor_line
from symphony_doctor.model.offers import Launcher, launched_by
from symphony_doctor.output.terminal.prose import wrapped_for, wrapped_prose
from tests.support.virtual_time import run

PROSE = "The repair has stopped, because a node did not return after its restart in time. " * 2


class Terminal(io.StringIO):
    def isatty(self):
        return True

    @property
    def rows(self):
        screen = pyte.Screen(80, 24)
        pyte.Stream(screen).feed(self.getvalue().replace("\n", "\r\n"))
        return [row.rstrip() for row in screen.display if row.strip()]


@pytest.fixture(autouse=True)
def _eighty_columns(monkeypatch):
    monkeypatch.setenv("COLUMNS", "80")
    monkeypatch.setenv("TERM", "xterm")


def test_only_a_terminal_gets_wrapped_prose():
    wrapped = wrapped_for(Terminal(), PROSE)
    assert max(map(len, wrapped.splitlines())) <= 80
    assert wrapped.split() == PROSE.split()
    assert wrapped_for(io.StringIO(), PROSE) == PROSE
    assert wrapped_for(None, PROSE) == PROSE


@pytest.mark.parametrize(
    ("frame", "command"),
    [
        ("To continue: {}", "cd /srv && sudo /opt/venv/bin/symphony-doctor fix" + " --node /opt/symphony" * 4),
        ("Run `{}` first", "chmod 600" + " /opt/symphony/file" * 5),
        ("Run:\n  {}", "mv" + " /opt/symphony/storage" * 5),
    ],
)
def test_a_command_stays_on_one_line(frame, command):
    assert command in wrapped_for(Terminal(), PROSE + frame.format(command))


@pytest.mark.parametrize("program", ["symphony-doctor", "/opt/my tools/doctor"])
def test_a_plan_wraps_its_indented_prose_but_not_its_commands(program, monkeypatch):
    terminal = Terminal()
    monkeypatch.setattr(sys, "stdout", terminal)
    with launched_by(Launcher(as_now=(program,))):
        command = doctor_line("fix", *["--node", "/opt/symphony"] * 5)
        Dialogue(Secrets(bytes(16)), out=terminal.write).show([f"  {PROSE}", f"  {command}", f"To continue: {command}"])
    *prose, indented_command, _, continued_command = terminal.getvalue().splitlines()
    assert " ".join(prose).split() == PROSE.split()
    assert all(line.startswith("  ") and len(line) <= 80 for line in prose)
    assert indented_command == continued_command == f"  {command}"


def test_a_comment_in_place_of_a_command_stays_on_one_line():
    assert wrapped_prose(Terminal(), [f"  # {PROSE}"]) == f"  # {PROSE}"


def test_a_wait_is_one_row_that_counts_and_makes_room_for_messages(monkeypatch):
    terminal = Terminal()
    monkeypatch.setattr(sys, "stderr", terminal)
    dialogue = Dialogue(Secrets(bytes(16)), out=lambda text: terminal.write(f"{text}\n"))

    async def recover():
        async with dialogue.waiting("for node2") as wait:
            wait.blocker = PROSE
            await asyncio.sleep(20.5)
            assert len(terminal.rows) == 1
            dialogue.notify("node2: moved 2 leaders")
            wait.blocker = "it is down"
            await asyncio.sleep(100)
            assert terminal.rows == ["node2: moved 2 leaders", "Waiting 120 s for node2: it is down"]

    run(recover())
    assert terminal.rows == ["node2: moved 2 leaders"]


def test_a_log_gets_another_line_only_for_another_reason():
    lines = []

    async def recover():
        async with Dialogue(Secrets(bytes(16)), out=lines.append).waiting("for node2") as wait:
            for blocker in ("it is down", "it loads its streams"):
                wait.blocker = blocker
                await asyncio.sleep(300)

    run(recover())
    assert lines == ["Waiting 10 s for node2: it is down", "Waiting 310 s for node2: it loads its streams"]
