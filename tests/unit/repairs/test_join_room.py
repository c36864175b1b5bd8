"""The room that the plan of a join expects is the one that the servers will report."""

from __future__ import annotations

import asyncio
from pathlib import Path

import pytest

from symphony_doctor.changes.jetstream.server_reports import ServerState, StreamRecord
from symphony_doctor.changes.join import plan as join_plan
from symphony_doctor.changes.session.repair_options import RepairOptions
from symphony_doctor.model.identity import Tier
from symphony_doctor.safety.room import AccountRoom, Room
from symphony_doctor.sources.nats.credentials import Credentials
from symphony_doctor.sources.request import Request
from symphony_doctor.workflows.sessions import open_session

from .join_nodes import planned_nodes

MB = 2**20


@pytest.mark.parametrize(("version", "limited"), [("2.10.26", {"SMALL", "LARGE"}), ("2.12.8", {"LARGE"})])
def test_the_plan_counts_reservations_as_the_version_of_the_server_does(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, version: str, limited: set[str]
) -> None:
    """Before 2.12, a server multiplies max_bytes of every stream by the replicas of the changed one."""
    state = ServerState("node1", "ID", version, "", (), 0, is_clustered=False)
    streams = tuple(
        StreamRecord("A", name, {"name": name, "num_replicas": 1, "max_bytes": size}, 0, 0, 0)
        for name, size in (("SMALL", MB), ("LARGE", 40 * MB))
    )
    room = Room.of((), [AccountRoom("A", "alice", (Tier(0, 0, 100 * MB, -1, -1),))], ())

    async def primary(*_: object) -> object:
        return state, None, streams

    async def nothing(*_: object) -> int:
        return 0

    monkeypatch.setattr(join_plan, "_query_primary", primary)
    for name in ("require_tested", "_require_adoptable", "require_room"):
        monkeypatch.setattr(join_plan, name, nothing)
    monkeypatch.setattr(join_plan, "refillable_mirrors", lambda _: ())
    monkeypatch.setattr(Room, "of_cluster", lambda _: room)
    shells = [each.shell for each in planned_nodes(tmp_path)]
    session = open_session(Request(credentials=Credentials()), RepairOptions(journal=tmp_path))
    monkeypatch.setattr(session, "observe", nothing)
    plan = asyncio.run(join_plan.plan_join(shells, {}, session))
    assert {name for _, name in plan.limited} == limited
