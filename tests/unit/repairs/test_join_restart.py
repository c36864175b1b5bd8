"""A join restarts a late node only if the gate agrees at that moment."""

from __future__ import annotations

import asyncio
from pathlib import Path

import pytest
from msgspec.structs import replace

from symphony_doctor.changes.join import context as join_context
from symphony_doctor.changes.join.record import JoinRecord, Phase, RecordFile
from symphony_doctor.changes.session.repair_options import RepairOptions
from symphony_doctor.sources.request import Request
from symphony_doctor.testing import healthy
from symphony_doctor.workflows.sessions import open_session

from .join_nodes import planned_nodes


@pytest.mark.parametrize(
    ("size", "grows", "words"), [(3, True, "Starting node2"), (2, True, "Quorum"), (3, False, "stream in memory")]
)
def test_a_node_that_does_not_respond(
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
    *,
    size: int,
    grows: bool,
    words: str,
) -> None:
    primary, late, _ = planned_nodes(tmp_path)
    (log := tmp_path / "services").touch()
    shell = replace(late.shell, name="host2", service=f"echo {{action}} {{node}} >> {log}")
    late = replace(late, before=replace(late.before, shell=shell))
    session = open_session(Request(), RepairOptions(journal=tmp_path))
    session.elections = 0
    context = join_context.JoinContext(
        (primary, late), JoinRecord("1", (), Phase.STARTED, grows), RecordFile(tmp_path, ""), session
    )
    monkeypatch.setattr(session, "observe", lambda: asyncio.sleep(0, session.remember(healthy(size))))
    monkeypatch.setattr(join_context, "read_state", lambda *_: asyncio.sleep(0))

    async def restart() -> bool:
        async with context.change(""):
            return await context.restart(None, late, "it is late")

    has_restarted = asyncio.run(restart())
    assert words in capsys.readouterr().out
    assert log.read_text() == ("stop host2\nstart host2\n" if has_restarted else "")
