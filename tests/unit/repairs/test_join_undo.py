"""The undo of a join of version 1, which has moved the directories of sealed streams aside."""

import asyncio
from pathlib import Path

import pytest

from symphony_doctor.changes.repair_options import RepairOptions
from symphony_doctor.join.context import JoinContext
from symphony_doctor.join.record import JoinRecord, Kept, Phase, RecordFile
from symphony_doctor.sources.request import Request
from symphony_doctor.workflows.join.undo import confirm_and_undo
from symphony_doctor.workflows.sessions import open_session

from .join_nodes import planned_nodes


class WithoutServices(JoinContext):
    async def stop(self, *_):
        pass

    start = stop


class Interrupted(WithoutServices):
    def complete(self, phase):
        super().complete(phase)
        raise InterruptedError


@pytest.mark.parametrize(
    ("phase", "current", "expected"),
    [
        (Phase.ALONE, None, "original"),
        (Phase.ALONE, "recreated by a client", "original"),
        (Phase.WITHDRAWN, None, "original"),
        (Phase.WITHDRAWN, "moved back from the cluster", "moved back from the cluster"),
    ],
)
def test_an_interrupted_undo_ends_with_the_right_directory(tmp_path, phase, current, expected):
    nodes = planned_nodes(tmp_path)
    stream = Path(nodes[0].before.store, "jetstream/A/streams/SEALED")
    backup = Path(nodes[0].before.store, "before-join-1/storage-sealed/A/SEALED")
    stream.parent.mkdir(parents=True)
    for directory, content in ((backup, "original"), (stream, current)):
        if content:
            directory.mkdir(parents=True)
            (directory / "meta.inf").write_text(content)
    file = RecordFile(tmp_path, "")
    file.save(JoinRecord("1", (), phase, kept=[Kept(0, str(stream), str(backup), is_sealed=True)]))

    def undo(kind):
        session = open_session(Request(), RepairOptions(journal=tmp_path))
        session.is_confirmed = True
        asyncio.run(confirm_and_undo(kind(nodes, file.load(), file, session)))

    with pytest.raises(InterruptedError):
        undo(Interrupted)
    undo(WithoutServices)
    assert (stream / "meta.inf").read_text() == expected
