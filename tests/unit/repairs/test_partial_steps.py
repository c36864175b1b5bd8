"""The files that a step has replaced can be restored, also if the step has ended between two of them."""

import asyncio
from unittest.mock import AsyncMock

import pytest
from msgspec.structs import replace

from symphony_doctor.changes.nodes.shell import NodeFailed, NodeShell
from symphony_doctor.changes.repairs.executor import Executor
from symphony_doctor.changes.repairs.history import history
from symphony_doctor.changes.repairs.step_io import StepIO
from symphony_doctor.changes.session.access import RepairAccess
from symphony_doctor.changes.session.session import ConfirmedChange
from symphony_doctor.model.action import Action, ActionStep
from symphony_doctor.model.finding import Finding, Remedy, Risk, Severity, Subject
from symphony_doctor.model.plan import PlannedStep, RepairPlan, StepVerdict
from symphony_doctor.model.report import ReportedFinding
from symphony_doctor.sources.node.directory import NodeDirectory
from symphony_doctor.testing import healthy
from tests.support.sessions import NO_FINDINGS, FakeSession, carry_out

STEP = ActionStep("site.write", (), "Write two files", "", (), Risk.SAFE)
PLAN = RepairPlan("p", (PlannedStep("p-1", "fault", "XX001", "", STEP),), ())
FINDING = Finding("fault", "", Subject("node", "node1"), (), (), (Remedy("Write", (), action=STEP.action),))
REPORT = replace(NO_FINDINGS, findings=(ReportedFinding("fault", "XX001", "x", Severity.ERROR, FINDING, None, ""),))


def executor_in(folder):
    async def write_both(_step, action_io):
        action_io.began({})
        for name in ("first", "second"):
            await action_io.replace(str(folder / name), None, b"new")
        return "written"

    undo = AsyncMock(side_effect=NodeFailed("node2: connection lost"))
    action = Action(STEP.action, "", lambda *_: (STEP,), write_both, undo)
    diagnosis = (REPORT, healthy())
    change = ConfirmedChange(FakeSession(folder, diagnosis, lambda: diagnosis))
    return Executor(change, {action.name: action}, RepairAccess({}, {"node1": folder}), settle=0.0)


@pytest.mark.parametrize(("changed_file", "is_partial"), [("first", False), ("second", True)])
def test_a_refusal_after_a_replaced_file_is_a_failure(tmp_path, changed_file, is_partial):
    (tmp_path / changed_file).write_text("written since the plan")
    executor = executor_in(tmp_path)

    (outcome,) = asyncio.run(carry_out(executor, PLAN))

    (past,) = history(executor.session.journal.entries())
    assert outcome.verdict is (StepVerdict.FAILED if is_partial else StepVerdict.REFUSED)
    assert ("Nothing was changed" in outcome.words) is not is_partial
    assert past.can_be_undone is is_partial


def test_an_unreachable_host_fails_only_the_undo_of_its_step(tmp_path):
    executor = executor_in(tmp_path)
    asyncio.run(carry_out(executor, PLAN))
    (past,) = history(executor.session.journal.entries())

    (undone,) = asyncio.run(executor.undo([(past.last, past.before)]))

    assert (undone.has_failed, undone.message) == (True, "p-1 was not undone: node2: connection lost")


@pytest.mark.parametrize(("keep", "backups"), [(True, {"file.before-p-1": "old"}), (False, {})])
def test_a_deleted_file_of_another_host_gets_its_backup(tmp_path, monkeypatch, keep, backups):
    (tmp_path / "file").write_text("old")
    shell = NodeShell("node2", NodeDirectory(tmp_path), {"PATH": "/usr/bin:/bin"}, "")
    monkeypatch.setattr(StepIO, "_remote_shell", lambda *_: shell)
    executor = executor_in(tmp_path)
    action_io = StepIO(None, executor.change, executor.repair_access, executor.session.journal.step("p-1", "", ""))
    action_io.began({})

    asyncio.run(action_io.replace(f"ssh://node2{tmp_path}/file", b"old", None, keep=keep))

    assert {path.name: path.read_text() for path in tmp_path.glob("file*")} == backups
