"""The runner on clusters made by hand: its lines, its record, and its way back."""

import asyncio
import re

import pytest
from msgspec.structs import replace

from symphony_doctor.changes.nodes.shell import NodeShell
from symphony_doctor.changes.session.runner.checklist import Checklist
from symphony_doctor.changes.session.runner.record import PlanJob, open_record
from symphony_doctor.changes.session.runner.runner import PlanFailed, Runner, ServiceLost
from symphony_doctor.changes.session.runner.step import ChangeStep, ChecklistLine, RollbackLine
from symphony_doctor.changes.session.session import ConfirmedChange
from symphony_doctor.model.action import RepairFailed
from symphony_doctor.model.evidence import Missing, Reason
from symphony_doctor.safety.client_service import failed_nodes, lost_writes
from symphony_doctor.safety.gate import AcceptedRisks, Gate, GateRefusal, RefusalKind
from symphony_doctor.sources.node.directory import NodeDirectory
from symphony_doctor.testing import changed, healthy
from tests.support.sessions import NO_FINDINGS, FakeSession, without


class Nodes:
    """A cluster whose nodes are down while the service has left a file for them."""

    def __init__(self, folder):
        self.folder = folder
        self.cluster = healthy()
        shells = []
        for name in ("node1", "node2", "node3"):
            (folder / name).mkdir()
            self.cluster = changed(self.cluster, name, directory=str(folder / name))
            service = "cd {directory} && if [ {action} = stop ]; then touch down; else rm down; fi"
            shells.append(NodeShell(name, NodeDirectory(folder / name), {"PATH": "/usr/bin:/bin"}, service))
        self.session = FakeSession(folder, (NO_FINDINGS, self.cluster), self.look, shells=shells)

    @property
    def down(self):
        return sorted(path.parent.name for path in self.folder.glob("*/down"))

    def look(self):
        cluster = self.cluster
        for name in self.down:
            cluster = without(cluster, name)
        return NO_FINDINGS, cluster

    def run(self, *steps):
        record = open_record(self.session.journal, PlanJob.of("cluster", "test"))
        runner = Runner(self.session, Checklist(self.session.dialogue), record)
        asyncio.run(runner.run_plan(ConfirmedChange(self.session), steps))


class Step(ChangeStep):
    action = "test"

    def __init__(self, title, work=None, *, is_final=False):
        self.title = self.where = title
        self.is_final = is_final
        self.work = work
        self.undo_count = 0

    async def apply(self, change):
        if self.work is not None:
            await self.work(change)

    async def undo(self, _change):
        self.undo_count += 1
        return [RollbackLine(f"undone: {self.title}")]


async def stop_node2(change):
    await change.stop([change.session.shells["node2"]], AcceptedRisks())
    await change.session.observe()


async def fail(_change):
    raise RepairFailed("no room")


def test_each_step_gets_a_numbered_line_with_its_time_and_a_record(tmp_path):
    nodes = Nodes(tmp_path)
    nodes.run(Step("Do this"), Step("Do that"))
    assert [re.sub(r"\d+\.\d s", "TIME", line)[2:] for line in nodes.session.said] == [
        "1. done: Do this (TIME)",
        "2. done: Do that (TIME)",
    ]
    phases = [entry.phase for entry in nodes.session.journal.entries()]
    assert phases == ["planned", "planned", "running", "done", "running", "done"]


def test_after_a_failure_the_steps_are_undone_and_the_stopped_node_runs_again(tmp_path):
    nodes = Nodes(tmp_path)
    with pytest.raises(PlanFailed) as failure:
        nodes.run(Step("Stop", stop_node2), Step("Copy", fail), Step("Never"))
    lines = [line.lstrip("\N{CHECK MARK}+ ") for line in str(failure.value).splitlines()]
    assert (lines, nodes.down) == (
        ["no room", "Going back:", "undone: Copy", "undone: Stop", "started again: node2"],
        [],
    )
    assert open_record(nodes.session.journal, PlanJob.of("cluster", "test")).phase_of(Step("Never")) == "planned"


def test_a_node_stays_stopped_if_the_gate_predicts_a_loss(tmp_path, monkeypatch):
    loss = GateRefusal(RefusalKind.NEXT_START, "Its start would delete ORDERS")
    monkeypatch.setattr(Gate, "_refusals_of_start", lambda *_: [loss])
    nodes = Nodes(tmp_path)
    with pytest.raises(PlanFailed) as failure:
        nodes.run(Step("Stop", stop_node2), Step("Copy", fail))
    *_, reason, _, command = str(failure.value).splitlines()
    assert (reason.lower(), nodes.down) == ("node2 stays stopped: its start would delete orders.", ["node2"])
    assert command.endswith("symphony-doctor run")


def test_nothing_before_a_final_step_is_undone_and_its_node_stays_stopped(tmp_path):
    async def retire(change):
        change.leave_stopped(change.session.shells["node2"])

    nodes = Nodes(tmp_path)
    steps = [Step("Stop", stop_node2), Step("Remove", retire, is_final=True), Step("Wait", fail)]
    with pytest.raises(PlanFailed):
        nodes.run(*steps)
    assert ([step.undo_count for step in steps], nodes.down) == ([0, 0, 1], ["node2"])


def test_a_plan_goes_back_if_its_steps_succeed_but_clients_can_do_less(tmp_path):
    nodes = Nodes(tmp_path)
    step = Step("Stop", stop_node2)
    with pytest.raises(PlanFailed) as failure:
        nodes.run(step)
    assert isinstance(failure.value.cause, ServiceLost)
    assert (step.undo_count, nodes.down) == (1, [])


def test_a_node_that_fails_by_itself_is_neither_blamed_on_the_plan_nor_started(tmp_path):
    async def crash(change):
        (tmp_path / "node3" / "down").touch()
        await change.session.observe()

    nodes = Nodes(tmp_path)
    nodes.run(step := Step("Edit", crash))
    assert (step.undo_count, nodes.down) == (0, ["node3"])


def test_only_evidence_counts_as_a_loss_of_service():
    before = healthy()
    assert list(lost_writes(before, without(without(before, "node2"), "node3"))) == ["the cluster has no quorum"]
    first, *others = before.streams
    leaderless = replace(before, streams=(replace(first, by_leader=False, leaders=()), *others))
    assert list(lost_writes(before, leaderless)) == [f"these streams have no leader: {first.name}"]

    unseen = replace(before, streams=(replace(first, state=None, by_leader=False, leaders=()), *others))
    unreachable = changed(before, "node2", running=Missing.of(Reason.TIMED_OUT))
    for now in (before, unseen, unreachable, replace(before, streams=tuple(others))):
        assert (list(lost_writes(before, now)), failed_nodes(before, now)) == ([], {})
    assert list(lost_writes(leaderless, leaderless)) == []


def test_only_a_step_that_has_ended_gets_a_new_number_in_a_later_plan(tmp_path):
    checklist = Checklist(FakeSession(tmp_path, (NO_FINDINGS, healthy())).dialogue)
    ended = ("restart", "node1")
    waiting = ("restart", "node2")
    checklist.tick(ChecklistLine((ended,), "Restart node1"))
    checklist.number(waiting)
    checklist.repeat(ended, waiting)
    assert (checklist.number(waiting), checklist.number(ended)) == (2, 3)
