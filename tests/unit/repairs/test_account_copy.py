"""The undo of a copy of an account's JWT that has reached only some nodes."""

from __future__ import annotations

import asyncio
from hashlib import sha256
from pathlib import Path

import pytest

from symphony_doctor.changes.repairs.actions.accounts import copy
from symphony_doctor.changes.repairs.step_io import StepIO
from symphony_doctor.changes.session.access import RepairAccess
from symphony_doctor.changes.session.session import ConfirmedChange
from symphony_doctor.model.action import ActionStep, RepairRefused
from symphony_doctor.model.finding import Risk
from tests.support.sessions import FakeSession

PARAMETERS = (("digest", sha256(b"copied").hexdigest()), ("account", "A"), ("trusted", "O"))
STEP = ActionStep(action=copy.name, parameters=PARAMETERS, title="", where="", changes=(), risk=Risk.SAFE)


def undo(folder: Path, **contents: str | None) -> tuple[str, list[str]]:
    """Undo a copy over damaged files that have the ``contents`` now. Return the message, and their new content."""
    session = FakeSession(folder)
    record = session.journal.step("s-1", copy.name, "")
    step_io = StepIO(None, ConfirmedChange(session), RepairAccess({}, {"node1": folder}), record)
    for name, content in contents.items():
        if content is not None:
            (folder / name).write_text(content)
    backups = {str(folder / name): step_io.keep(b"damaged") for name in contents}
    message = asyncio.run(copy.undo(STEP, {"files": backups}, step_io))
    return message, [(folder / name).read_text() for name in contents]


def test_a_damaged_file_that_was_removed_and_not_yet_written_comes_back(tmp_path: Path) -> None:
    assert undo(tmp_path, first="copied", second=None)[1] == ["damaged", "damaged"]


def test_the_file_whose_change_has_ended_the_copy_stays(tmp_path: Path) -> None:
    message, contents = undo(tmp_path, first="copied", second="newer")
    assert contents == ["damaged", "newer"]
    assert message == f"restored {tmp_path}/first; {tmp_path}/second changed meanwhile, and was not restored"


def test_nothing_is_undone_if_all_files_have_changed(tmp_path: Path) -> None:
    with pytest.raises(RepairRefused, match="changed after the repair"):
        undo(tmp_path, first="newer", second="newer")
