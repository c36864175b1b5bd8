"""The files after an interrupted join or undo: directories of sealed streams, and markers of unfinished copies."""

import asyncio
import subprocess
from pathlib import Path

import pytest

from symphony_doctor.changes.join.context import JoinContext
from symphony_doctor.changes.join.directories import require_usable_directories
from symphony_doctor.changes.join.record import JoinRecord, PathBackup, Phase, RecordFile
from symphony_doctor.changes.join.steps import Join
from symphony_doctor.changes.session.repair_options import RepairOptions
from symphony_doctor.common.errors import InputError
from symphony_doctor.model.restore_points import UNFINISHED_COPY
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
    file.save(JoinRecord("1", (), phase, kept=[PathBackup(0, str(stream), str(backup), is_sealed=True)]))

    def undo(kind):
        session = open_session(Request(), RepairOptions(journal=tmp_path))
        session.is_confirmed = True
        asyncio.run(confirm_and_undo(kind(nodes, file.load(), file, session)))

    with pytest.raises(InterruptedError):
        undo(Interrupted)
    undo(WithoutServices)
    assert (stream / "meta.inf").read_text() == expected


@pytest.mark.parametrize("inherits", [False, True])
def test_a_marker_leaves_and_returns_with_its_store(tmp_path, inherits):
    nodes = planned_nodes(tmp_path)
    stale, new = (Path(node.after.store, UNFINISHED_COPY) for node in nodes[1:])
    stale.parent.mkdir(parents=True)
    stale.write_text("/former/store")
    session = open_session(Request(), RepairOptions(journal=tmp_path))
    session.is_confirmed = True
    record = JoinRecord("1", (), Phase.CONFIGURED_ONLY, inherits=inherits)
    context = WithoutServices(nodes, record, RecordFile(tmp_path, ""), session)
    for _ in range(2):
        asyncio.run(Join(context).write_files())
        assert stale.exists() == new.exists() == inherits
    context.file.load()
    asyncio.run(confirm_and_undo(context))
    assert stale.read_text() == "/former/store"
    assert not new.exists()


def test_an_unfinished_copy_cannot_be_the_primary(tmp_path):
    nodes = planned_nodes(tmp_path)
    Path(nodes[0].before.store).mkdir(exist_ok=True)
    Path(nodes[0].before.store, UNFINISHED_COPY).touch()
    with pytest.raises(InputError, match="node1: the copy of its store is not complete"):
        asyncio.run(require_usable_directories(nodes))


def test_a_mount_point_that_must_move_is_refused_in_the_plan(tmp_path):
    nodes = planned_nodes(tmp_path)
    store = Path(nodes[1].after.store, "jetstream")
    store.mkdir(parents=True)
    asyncio.run(require_usable_directories(nodes))
    if subprocess.run(["/bin/mount", "-t", "tmpfs", "tmpfs", store], check=False).returncode:
        pytest.skip("needs the right to mount a tmpfs")
    try:
        with pytest.raises(InputError, match="jetstream is a mount point"):
            asyncio.run(require_usable_directories(nodes))
    finally:
        subprocess.run(["/bin/umount", store], check=True)
