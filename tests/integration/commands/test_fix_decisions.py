"""At a terminal, `fix` explains a repair that is a choice, and applies the others without it."""

import asyncio

import pytest

from tests.support.fixing import Repairer, stream_config, update_stream
from tests.support.program import PROGRAM
from tests.support.terminal import on_terminal

pytestmark = [pytest.mark.cluster, pytest.mark.extended]


def test_a_choice_is_applied_only_after_its_own_yes(start):
    lab = start()
    doctor = Repairer(lab)
    full = asyncio.run(lab.break_("bucket-nearly-full"))
    limit = stream_config(lab, "alice", full.stream)["max_bytes"]
    update_stream(lab, "symphony", "KV_symphony_roles", num_replicas=1)

    def fix(keys):
        with on_terminal(PROGRAM, "fix", *doctor.arguments("both"), "--journal", doctor.journal) as terminal:
            terminal.wait(lambda: "Add the repair of JS009 to the plan?" in terminal.text, 120)
            terminal.press(keys)
            terminal.end(180)
        assert terminal.text.count("JS009 needs your decision") == 1
        return terminal.text

    # beside an error, a warning asks nothing
    with on_terminal(PROGRAM, "fix", *doctor.arguments("both"), "--journal", doctor.journal) as terminal:
        terminal.wait(lambda: "Apply this plan?" in terminal.text, 120)
        terminal.press(b"y\n")
        terminal.end(180)
    screen = terminal.text
    assert stream_config(lab, "symphony", "KV_symphony_roles")["num_replicas"] == 3, screen
    assert stream_config(lab, "alice", full.stream)["max_bytes"] == limit, screen
    assert screen.count("[y/N]") == 1, screen

    assert "fix --select JS009-" in fix(b"n\n")

    screen = fix(b"y\ny\n")
    assert stream_config(lab, "alice", full.stream)["max_bytes"] > limit, screen
