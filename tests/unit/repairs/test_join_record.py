"""What a join keeps in its record: the losses that were confirmed, and the temporary keys that are not gone yet."""

from __future__ import annotations

import asyncio
import json
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import msgspec
import pytest
from msgspec.structs import replace
from nats.aio.client import Client

from symphony_doctor.changes.jetstream.server_reports import ServerState, StreamRecord
from symphony_doctor.changes.join.context import JoinContext, JoinFailed
from symphony_doctor.changes.join.memory import NamedLoss, restart_losses
from symphony_doctor.changes.join.plan import JoinPlan
from symphony_doctor.changes.join.record import JoinRecord, Phase, RecordFile
from symphony_doctor.changes.join.replicas import missing_stream_sentences, streams_that_must_survive
from symphony_doctor.changes.session.account_logins import AccountLogins
from symphony_doctor.changes.session.dialogue import Dialogue
from symphony_doctor.changes.session.lock import locked
from symphony_doctor.changes.session.repair_options import RepairOptions
from symphony_doctor.changes.session.session import ClusterChanged
from symphony_doctor.changes.session.temporary_keys import KeyRecord
from symphony_doctor.common.errors import InputError, LockedError
from symphony_doctor.model.evidence import NOT_ASKED
from symphony_doctor.sources.request import Request
from symphony_doctor.workflows.join import run as workflow
from symphony_doctor.workflows.sessions import open_session

from .join_nodes import planned_nodes

_OLD = ServerState("node1", "ID", "2.12.8", "", (), 0, is_clustered=False)
_IN_MEMORY = StreamRecord("A", "TASKS", {"name": "TASKS", "storage": "memory", "num_replicas": 1}, 10, 1, 10)
_ON_DISK = replace(_IN_MEMORY, account="B", config={**_IN_MEMORY.config, "storage": "file"})


class Joining:
    """The workflow of a join with servers that report ``_OLD``, and whose resolvers confirm only some removals."""

    def __init__(self, folder: Path, monkeypatch: pytest.MonkeyPatch) -> None:
        nodes = planned_nodes(folder)
        (folder / "node1" / "accounts" / "A.jwt").touch()
        self.plan = JoinPlan(nodes, state=_OLD)
        self.request = workflow.JoinRequest(tuple(each.shell for each in nodes), {})
        self.session = open_session(Request(), RepairOptions(journal=folder))
        self.keys = KeyRecord(self.session.journal)
        self.file = RecordFile(folder, self.request.places[0])
        self.lines: list[str] = []
        self.removable: set[str] = set()
        self.later: tuple[StreamRecord, ...] = ()
        """streams that clients create after the plan"""

        class Offline(JoinContext):
            @asynccontextmanager
            async def system(self) -> AsyncIterator[Client]:
                yield Client()

            async def state(self, system: Client) -> ServerState:  # noqa: ARG002
                return _OLD

        async def nothing(*_: object, **__: object) -> None:
            return None

        async def down(*_: object) -> object:
            return NOT_ASKED

        async def plan(*_: object) -> JoinPlan:
            return self.plan

        async def remove_key(_logins: object, _system: object, _account: str, key: str, _servers: int) -> bool:
            return key in self.removable

        async def steps(context: JoinContext) -> int:
            context.record.streams += self.later
            context.ask_about(list(restart_losses(self.later, _OLD, "symphony")))
            await context.back_up_memory_streams(Client(), "symphony", 1)
            await context.remove_keys(Client(), 3)
            context.complete(Phase.COMPLETE)
            return 0

        monkeypatch.setattr(workflow, "JoinContext", Offline)
        monkeypatch.setattr(workflow, "plan_join", plan)
        monkeypatch.setattr(workflow, "check_plan", nothing)
        monkeypatch.setattr(workflow, "check_stops", nothing)
        monkeypatch.setattr(workflow, "_is_blocked", nothing)
        monkeypatch.setattr(workflow, "_execute", steps)
        monkeypatch.setattr("symphony_doctor.changes.join.context.find_endpoint", down)
        monkeypatch.setattr(JoinContext, "enter_accounts", nothing)
        monkeypatch.setattr(AccountLogins, "remove_key", remove_key)

    def has(self, *streams: StreamRecord) -> None:
        self.plan = replace(self.plan, streams=streams, losses=tuple(restart_losses(streams, _OLD, "symphony")))

    def was_at(self, phase: Phase, *streams: StreamRecord, version: str = _OLD.version, **keys: list[str]) -> None:
        self.file.save(JoinRecord("0", self.request.places, phase, streams=streams, keys=keys, server_version=version))

    def run(self, *confirmed: str) -> JoinRecord:
        self.session.options = replace(self.session.options, confirmed=frozenset(confirmed))
        self.session.dialogue = replace(self.session.dialogue, yes=True, out=self.lines.append)
        assert asyncio.run(workflow.join(self.request, self.session)) == 0
        record = self.file.load()
        assert record is not None
        return record


@pytest.fixture
def joining(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Joining:
    return Joining(tmp_path, monkeypatch)


def is_compared(record: JoinRecord, stream: StreamRecord) -> bool:
    """Tell whether the join notices both that a stream on disk lacks messages, and that it is gone."""
    is_missed = any(
        f"account {stream.account}: stream {stream.name} " in each for each in missing_stream_sentences(record, ())
    )
    assert bool(streams_that_must_survive(record, [stream])) is is_missed
    return is_missed


def test_a_stream_of_the_same_name_in_another_account_is_compared(joining: Joining) -> None:
    joining.has(_IN_MEMORY, _ON_DISK)
    record = joining.run("TASKS")
    assert is_compared(record, _ON_DISK)
    assert record.confirmed == (_IN_MEMORY.key,)


def test_one_name_confirms_each_loss_that_the_plan_shows(joining: Joining) -> None:
    joining.has(_IN_MEMORY, replace(_IN_MEMORY, account="C"))
    assert joining.run("TASKS").confirmed == (("A", "TASKS"), ("C", "TASKS"))
    assert "(account A)" in " ".join(" ".join(joining.lines).split())
    assert "(account C)" in " ".join(" ".join(joining.lines).split())


def test_the_name_of_a_node_confirms_no_stream(joining: Joining) -> None:
    joining.plan = replace(joining.plan, streams=(_ON_DISK,), losses=(NamedLoss("TASKS", "It is unknown"),))
    assert is_compared(joining.run("TASKS"), _ON_DISK)


def test_a_loss_in_another_account_after_the_plan_stops_the_join(joining: Joining) -> None:
    joining.has(_IN_MEMORY)
    joining.later = (replace(_IN_MEMORY, account="C"),)
    with pytest.raises(JoinFailed, match=r"\(account C\). To confirm that, use --yes-destructive TASKS"):
        joining.run("TASKS")


def test_a_person_can_confirm_a_loss_after_the_plan(joining, monkeypatch):
    joining.later = (_IN_MEMORY,)
    with pytest.raises(JoinFailed, match="--yes-destructive TASKS"):
        joining.run()
    monkeypatch.setattr(Dialogue, "agrees_to_loss", lambda _self, _title, name: name == "TASKS")
    assert joining.run().confirmed == (("A", "TASKS"),)


def test_a_join_that_continues_exempts_only_the_losses_that_it_shows(joining: Joining) -> None:
    joining.was_at(Phase.RECORDED, _IN_MEMORY, _ON_DISK)
    with pytest.raises(JoinFailed, match="--yes-destructive TASKS"):
        joining.run()
    record = joining.run("TASKS")
    assert is_compared(record, _ON_DISK)
    assert record.confirmed == (_IN_MEMORY.key,)
    assert joining.lines[-1].startswith("WARNING: Stream TASKS is in memory")


@pytest.mark.parametrize(
    ("streams", "is_exempt"), [((_ON_DISK,), True), ((_IN_MEMORY, _ON_DISK), False)], ids=["unique", "ambiguous"]
)
def test_a_record_with_names_alone_opens(tmp_path: Path, streams: tuple[StreamRecord, ...], *, is_exempt: bool) -> None:
    file = RecordFile(tmp_path, "/opt/a")
    record = JoinRecord("1", ("/opt/a",), Phase.STARTED, streams=streams)
    file.save(record)
    file.path.write_text(json.dumps({**msgspec.to_builtins(record), "confirmed": ["TASKS", "node3"]}))
    read = file.load()
    assert read is not None
    assert is_compared(read, _ON_DISK) is not is_exempt


def test_the_key_of_an_old_record_stays_in_the_journal_until_its_removal_is_confirmed(joining: Joining) -> None:
    joining.was_at(Phase.REPLICATED, A=["GONE", "LEFT"], B=["GONE"])
    joining.removable = {"GONE"}
    assert (joining.run().keys, joining.keys.leftovers()) == ({}, [("A", "LEFT")])
    assert "may still have the temporary signing key LEFT" in joining.lines[-1]


@pytest.mark.parametrize("is_complete", [False, True])
def test_the_next_join_removes_a_key_that_was_left(
    joining: Joining, monkeypatch: pytest.MonkeyPatch, *, is_complete: bool
) -> None:
    monkeypatch.setattr(JoinPlan, "is_complete", is_complete)
    joining.was_at(Phase.COMPLETE, A=["LEFT"])
    assert (joining.run().keys, joining.keys.leftovers()) == ({}, [("A", "LEFT")])
    joining.keys.added("OF_ANOTHER_CLUSTER", "OTHER")
    joining.removable = {"LEFT", "OTHER"}
    record = joining.run()
    assert joining.keys.leftovers() == [("OF_ANOTHER_CLUSTER", "OTHER")]
    # an undo needs the record of the join that made the cluster
    assert (record.mark == "0") is is_complete


@pytest.mark.parametrize(("version", "words"), [("", "is unknown.*--undo"), ("2.16.0", "2.16.0, which is not tested")])
def test_a_stopped_primary_needs_a_tested_version_in_the_record(joining: Joining, version: str, words: str) -> None:
    joining.was_at(Phase.SAVED, version=version)
    with pytest.raises(InputError, match=words):
        joining.run()


def test_a_join_that_continues_checks_the_room_again(joining: Joining, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("symphony_doctor.changes.join.copies.lack_of_room", lambda *_, **__: "the disk is full")
    joining.was_at(Phase.SAVED)
    with pytest.raises(InputError, match="the disk is full"):
        joining.run()


def test_the_record_has_the_version_for_a_join_that_continues(joining: Joining) -> None:
    assert joining.run().server_version == _OLD.version


@pytest.mark.parametrize("event", ["was edited", "TASKS is in memory", "a quorum now", "another join"])
def test_a_change_during_the_prompt_outdates_the_plan(
    joining: Joining, monkeypatch: pytest.MonkeyPatch, tmp_path: Path, event: str
) -> None:
    def agrees(*_: object) -> bool:
        first, *others = joining.plan.nodes
        if event == "was edited":
            joining.plan = replace(joining.plan, nodes=(replace(first, before=replace(first.before, nats="")), *others))
        elif event == "a quorum now":
            joining.plan = replace(joining.plan, grows=True)
        elif event == "another join":
            joining.was_at(Phase.SAVED)
        else:
            joining.has(_IN_MEMORY)
        return True

    monkeypatch.setattr(Dialogue, "agrees", agrees)
    with pytest.raises(ClusterChanged, match=event):
        joining.run()
    assert not (tmp_path / "node2").exists()


@pytest.mark.quick_cases(1)
@pytest.mark.parametrize("folder", [".", "node1", "node3"])
@pytest.mark.parametrize("phase", [Phase.COMPLETE, Phase.SAVED], ids=["new", "continued"])
def test_a_join_locks_the_journal_and_each_node(
    joining: Joining, monkeypatch: pytest.MonkeyPatch, tmp_path: Path, phase: Phase, folder: str
) -> None:
    """The directory of node3 does not exist before the join."""

    async def another_command(_context: JoinContext) -> int:
        with locked([tmp_path / folder]):
            return 0

    joining.was_at(phase)
    monkeypatch.setattr(workflow, "_execute", another_command)
    with pytest.raises(LockedError):
        joining.run()
