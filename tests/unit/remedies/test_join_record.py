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

from symphony_doctor.changes.account_logins import AccountLogins
from symphony_doctor.jetstream.server_reports import ServerState, StreamRecord
from symphony_doctor.join.memory import NamedLoss, restart_losses
from symphony_doctor.join.plan import JoinPlan
from symphony_doctor.join.record import JoinRecord, Phase, RecordFile
from symphony_doctor.join.replicas import recorded, vanished
from symphony_doctor.join.site import JoinFailed, Site
from symphony_doctor.secrets.redaction import Secrets
from symphony_doctor.workflows import join as workflow

from .join_nodes import planned_nodes

_OLD = ServerState("node1", "ID", "2.12.8", "", (), 0, is_clustered=False)
_IN_MEMORY = StreamRecord("A", "TASKS", {"name": "TASKS", "storage": "memory", "num_replicas": 1}, 10, 1, 10)
_ON_DISK = replace(_IN_MEMORY, account="B", config={**_IN_MEMORY.config, "storage": "file"})


class Joining:
    """The workflow of a join with servers that report ``_OLD``, and whose resolvers confirm only some removals."""

    def __init__(self, folder: Path, monkeypatch: pytest.MonkeyPatch) -> None:
        nodes = planned_nodes(folder)
        self.plan = JoinPlan(nodes, state=_OLD)
        self.request = workflow.JoinRequest(tuple(each.shell for each in nodes), {}, object(), folder, "1")  # type: ignore[arg-type]
        self.file = RecordFile(folder, self.request.places[0])
        self.lines: list[str] = []
        self.removable: set[str] = set()
        self.later: tuple[StreamRecord, ...] = ()
        """streams that clients create after the plan"""

        class Offline(Site):
            def __init__(self, nodes, record, file, _access, tell, **more) -> None:  # type: ignore[no-untyped-def]
                super().__init__(nodes, record, file, None, tell, **more)

            @asynccontextmanager
            async def system(self) -> AsyncIterator[Client]:
                yield Client()

            async def state(self, system: Client) -> ServerState:  # noqa: ARG002
                return _OLD

        async def nothing(*_: object, **__: object) -> None:
            return None

        async def plan(*_: object) -> JoinPlan:
            return self.plan

        async def remove_key(_logins: object, _system: object, _account: str, key: str, _servers: int) -> bool:
            return key in self.removable

        async def steps(_request: object, site: Site, _known: object) -> int:
            site.record.streams += self.later
            await site.carry_out(Client(), "symphony", 1)
            await site.remove_keys(Client(), 3)
            site.complete(Phase.COMPLETE)
            return 0

        monkeypatch.setattr(workflow, "Site", Offline)
        monkeypatch.setattr(workflow, "plan_join", plan)
        monkeypatch.setattr(workflow, "check_plan", nothing)
        monkeypatch.setattr(workflow, "check_stops", nothing)
        monkeypatch.setattr(workflow, "_is_blocked", nothing)
        monkeypatch.setattr(workflow, "_carry_out", steps)
        monkeypatch.setattr(Site, "enter_accounts", nothing)
        monkeypatch.setattr(AccountLogins, "remove_key", remove_key)

    def has(self, *streams: StreamRecord) -> None:
        self.plan = replace(self.plan, streams=streams, losses=tuple(restart_losses(streams, _OLD, "symphony")))

    def was_at(self, phase: Phase, *streams: StreamRecord, **keys: list[str]) -> None:
        self.file.save(JoinRecord("0", self.request.places, phase, streams=streams, keys=keys))

    def run(self, *confirmed: str) -> JoinRecord:
        request = replace(self.request, confirmed=confirmed)
        assert asyncio.run(workflow.join(request, Secrets(bytes(16)), self.lines.append, lambda _, name: not name)) == 0
        record = self.file.load()
        assert record is not None
        return record


@pytest.fixture
def joining(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Joining:
    return Joining(tmp_path, monkeypatch)


def is_compared(record: JoinRecord, stream: StreamRecord) -> bool:
    """Tell whether the join notices both that a stream on disk lacks messages, and that it is gone."""
    is_missed = any(f"account {stream.account}: stream {stream.name} " in each for each in vanished(record, ()))
    assert bool(recorded(record, [stream])) is is_missed
    return is_missed


def test_a_stream_of_the_same_name_in_another_account_is_compared(joining: Joining) -> None:
    joining.has(_IN_MEMORY, _ON_DISK)
    record = joining.run("TASKS")
    assert is_compared(record, _ON_DISK)
    assert record.confirmed == (_IN_MEMORY.key,)


def test_one_name_confirms_each_loss_that_the_plan_shows(joining: Joining) -> None:
    joining.has(_IN_MEMORY, replace(_IN_MEMORY, account="C"))
    assert joining.run("TASKS").confirmed == (("A", "TASKS"), ("C", "TASKS"))
    assert "(account A)" in " ".join(joining.lines)
    assert "(account C)" in " ".join(joining.lines)


def test_the_name_of_a_node_confirms_no_stream(joining: Joining) -> None:
    joining.plan = replace(joining.plan, streams=(_ON_DISK,), losses=(NamedLoss("TASKS", "It is unknown"),))
    assert is_compared(joining.run("TASKS"), _ON_DISK)


def test_a_loss_in_another_account_after_the_plan_stops_the_join(joining: Joining) -> None:
    joining.has(_IN_MEMORY)
    joining.later = (replace(_IN_MEMORY, account="C"),)
    with pytest.raises(JoinFailed, match=r"\(account C\). To confirm that, use --yes-destructive TASKS"):
        joining.run("TASKS")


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
    file, record = RecordFile(tmp_path, "/opt/a"), JoinRecord("1", ("/opt/a",), Phase.STARTED, streams=streams)
    file.save(record)
    file.path.write_text(json.dumps({**msgspec.to_builtins(record), "confirmed": ["TASKS", "node3"]}))
    read = file.load()
    assert read is not None
    assert is_compared(read, _ON_DISK) is not is_exempt


def test_a_key_stays_in_the_record_until_its_removal_is_confirmed(joining: Joining) -> None:
    joining.was_at(Phase.REPLICATED, A=["GONE", "LEFT"], B=["GONE"])
    joining.removable = {"GONE"}
    assert joining.run().keys == {"A": ["LEFT"]}
    assert "may still have the temporary signing key LEFT" in joining.lines[-1]


@pytest.mark.parametrize("is_complete", [False, True])
def test_the_next_join_removes_a_key_that_was_left(
    joining: Joining, monkeypatch: pytest.MonkeyPatch, *, is_complete: bool
) -> None:
    monkeypatch.setattr(JoinPlan, "is_complete", is_complete)
    joining.was_at(Phase.COMPLETE, A=["LEFT"])
    assert joining.run().keys == {"A": ["LEFT"]}
    joining.removable = {"LEFT"}
    record = joining.run()
    assert record.keys == {}
    # an undo needs the record of the join that made the cluster
    assert record.mark == ("0" if is_complete else "1")
