"""The repair of two vanished stores by ``fix``, on untidy data and under load, killed at each of its stages."""

from __future__ import annotations

import asyncio
import json
import re
import shutil
from pathlib import Path
from typing import Any

import pytest

from symphony_doctor.lab import buckets
from symphony_doctor.model.restore_points import UNFINISHED_COPY
from tests.support.program import lab_service
from tests.support.servers import NEWEST, OLDEST, server_of
from tests.untidy import audit, clients, commands, reading, repairing, site, variants
from tests.untidy.site import Site

pytestmark = pytest.mark.cluster

EMPTIED = ("node2", "node3")
IN_MEMORY = ("TASKS", "KV_sessions")

KILLS = {
    "one-stopped": ("stop", "node3"),
    "two-stopped": ("stop", "node1"),
    "half-copied": ("start", "node2"),
    "one-copied": ("start", "node2"),
    "one-started": ("start", "node3"),
}
"""The action of the service in whose place the doctor is killed."""


def _store(one: Site, name: str) -> Path:
    return one.root / name / "storage" / "jetstream"


def _delete_store(one: Site, name: str) -> None:
    # a server can create a file during a removal, but not during a rename
    shutil.rmtree(_store(one, name).rename(one.root / "deleted"))


def _take_back_copies(one: Site, stage: str) -> None:
    """Leave the stores as a kill during the first or the second copy does. A real copy is too quick to hit."""
    names = {"half-copied": ("jetstream.new.part", "../../lost"), "one-copied": ("jetstream.new", "jetstream.new.part")}
    for node, name in zip(EMPTIED, names.get(stage, ()), strict=False):
        copy = _store(one, node).rename(_store(one, node).parent / name)
        (_store(one, node).parent / UNFINISHED_COPY).touch()
        if copy.suffix == ".part":
            for block in sorted(copy.rglob("*.blk"))[::2]:
                block.unlink()


def _plain_starts(report: dict[str, Any]) -> list[str]:
    """Return the remedies that start a node without a copy of the store."""
    titles = [remedy["title"] for finding in report["findings"] for remedy in finding["remedies"]]
    return [title for title in titles if re.match(r"(Start|Restart|Rebuild) .*node[23]", title) and "copy" not in title]


def _expect_skipping_consumers(one: Site) -> None:
    """Accept the gaps of consumers whose leader could not read a deleted block. No repair can prevent these."""
    logs = "".join(map(one.lab.log_of, EMPTIED))
    for stream, consumer in re.findall(r"error looking up message for consumer '\w+ > (\w+) > (\w+)'", logs):
        for (_, name), record in one.records.items():
            if name == stream and consumer in record.consumers:
                record.consumers[consumer].may_restart = True


async def _scale_to_two_replicas(one: Site, stream: str) -> None:
    """Leave a stream on the first node and one other. A server keeps the leader when it removes a replica."""

    async def unscaled() -> list[str]:
        held = (await reading.replicas(one.lab))["alice", stream]
        return [] if len(held) == 2 and "node1" in held else list(held)

    async with one.lab.client("alice") as client:
        await reading.messages_on(client, stream, "node1")
        config = (await reading.info(client, stream))["config"]
        await buckets.request(client, f"STREAM.UPDATE.{stream}", {**config, "num_replicas": 2}, attempt=10)
    assert await reading.eventually(unscaled, audit.WITHIN, stream) == []


async def repair_after_a_kill(one: Site, stage: str) -> None:
    """The first node has all single copies, so the copy of its store also goes to nodes that are not their peers."""
    await _scale_to_two_replicas(one, "HOLES")
    before = await audit.replica_counts(one)
    async with clients.busy(one):
        await asyncio.sleep(2)
        for name in EMPTIED:
            _delete_store(one, name)
        killed = await repairing.run_until_killed(repairing.fix_with_one_kill(one, "DL008", *KILLS[stage]))
        assert [name for name in IN_MEMORY if f"memory stream {name}" not in killed.output] == []
        repairing.expect_losses_of_all_memory(one)
        _take_back_copies(one, stage)

        report = await repairing.diagnose(one)
        if stage != "one-started":
            assert _plain_starts(report) == []
        done = await repairing.confirmed(repairing.offered_command(report))
        _expect_skipping_consumers(one)
        assert done.status == 0, done.output
        assert all(node.pid is not None for node in one.lab.nodes)
        await clients.until_acknowledged(one)
    assert await audit.after_change(one) == []
    assert await audit.replica_counts(one) == before


@pytest.mark.safety_case(version=NEWEST, stage="half-copied")
@pytest.mark.drawn("version", "stage")
@pytest.mark.parametrize(("version", "stage"), [*((NEWEST, stage) for stage in KILLS), (OLDEST, "one-stopped")])
def test_a_killed_repair_of_vanished_stores_loses_nothing(tmp_path: Path, version: str, stage: str) -> None:
    async def scenario() -> None:
        async with site.running(tmp_path / "lab", nodes=3, single=site.AS_JOINED, server=server) as one:
            await repair_after_a_kill(one, stage)

    server = server_of(version)
    asyncio.run(scenario())


async def refuse_to_lose_single_copies(one: Site) -> None:
    single = {stream for _, stream in await variants.single_replicas(one)}
    processes = [node.pid for node in one.lab.nodes]
    async with clients.busy(one):
        for name in ("node1", "node2"):
            _delete_store(one, name)
        report = await repairing.diagnose(one)
        done = await repairing.confirmed(
            commands.fix(one, "--select", "DL008", "--restart", "--service", lab_service(one.root))
        )
    (finding,) = (finding for finding in report["findings"] if finding["code"] == "DL008")
    named = set(re.findall(r"messages of stream (\w+)", json.dumps(finding["evidence"])))
    assert {"NOTES", "PINNED"} <= single <= named
    assert named.isdisjoint({"ORDERS", "EVENTS", "JOBS"})
    assert done.status != 0
    assert [node.pid for node in one.lab.nodes] == processes


def test_fix_stops_no_node_if_a_vanished_store_had_only_copies(tmp_path: Path) -> None:
    async def scenario() -> None:
        async with site.running(tmp_path / "lab", nodes=3, single=site.AS_JOINED, server=server) as one:
            await refuse_to_lose_single_copies(one)

    server = server_of(NEWEST)
    asyncio.run(scenario())
