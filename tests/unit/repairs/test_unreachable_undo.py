"""The undo of a plan names what it has left, if the host of a step cannot be reached."""

import asyncio

import pytest
from msgspec.structs import replace

from symphony_doctor.changes.session import journal
from symphony_doctor.common.errors import NotDoneError
from symphony_doctor.sources.request import Request
from symphony_doctor.workflows.fix.undo import undo
from tests.support.sessions import FakeSession


def test_a_host_that_cannot_be_locked_fails_its_step_and_names_the_others(tmp_path, monkeypatch):
    ssh = tmp_path / "ssh"
    ssh.write_text("#!/bin/sh\nexit 255\n")
    ssh.chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path))
    session = FakeSession(tmp_path / "journal")
    session.request = replace(session.request, environment={"PATH": str(tmp_path)})
    session.journal.prepare()
    for step_id in ("p-1", "p-2"):
        record = session.journal.step(step_id, "config.set", "Set a value")
        record.began({"file": "ssh://node2.invalid/opt/symphony/nats.config"})
        record.write(journal.DONE, "written")

    with pytest.raises(NotDoneError, match=r"p-2 was not undone: cannot lock .*\nEarlier steps were skipped: p-1"):
        asyncio.run(undo(session, "p", Request))
