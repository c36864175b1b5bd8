"""``remove-node`` from four or five nodes to three, on untidy data and under load."""

from __future__ import annotations

import asyncio
import signal
from collections import Counter
from dataclasses import replace
from functools import partial
from pathlib import Path

import pytest

from symphony_doctor.changes.jetstream.client import JetStreamClient, until
from symphony_doctor.changes.jetstream.leadership import move_leader
from symphony_doctor.lab import control, sample_data
from tests.support.program import crashing_service
from tests.support.servers import BETWEEN, LAST_PATCHES, MIDDLE, NEWEST, OLDEST, series_of, server_of
from tests.untidy import audit, clients, commands, data, reading, site, variants
from tests.untidy.site import Site

pytestmark = pytest.mark.cluster
every_version = pytest.mark.parametrize("version", [NEWEST, MIDDLE, OLDEST, *LAST_PATCHES])

_PHASES = (
    '"phase":"running","action":"removal.move-data"',
    '"words":"stop node',
    '"words":"remove the peer',
    '"phase":"done","action":"meta.remove-peer"',
    '"phase":"done","action":"config.set"',
    '"phase":"stopping"',
)
"""What the journal gets when each phase begins."""


async def _assert_three_nodes(one: Site) -> None:
    assert [each.name for each in one.lab.nodes if each.pid is not None] == ["node1", "node2", "node3"]
    assert await variants.single_replicas(one) == data.UNFIT
    assert set((await audit.replica_counts(one)).values()) == {1, 3}
    variants.expect_replicated_consumers(one)
    assert await audit.after_change(one) == []


async def _kill_in(one: Site, name: str, phase: str, delay: float, *options: str) -> None:
    """Run the removal, and kill it some seconds after a phase has begun."""
    journal = one.root / "journal" / "journal.jsonl"
    known = len(journal.read_text()) if journal.exists() else 0

    async def has_begun() -> None:
        while not journal.exists() or phase not in journal.read_text()[known:]:  # noqa: ASYNC110 - a file
            await asyncio.sleep(0.02)
        await asyncio.sleep(delay)

    assert (
        await commands.run(commands.remove_node(one, name, *options), stop_when=has_begun)
    ).status == -signal.SIGKILL


@pytest.mark.safety
def test_four_nodes_become_three_under_load(tmp_path: Path) -> None:
    """The removal is killed while it moves streams, and again when it stops the node."""

    async def scenario() -> None:
        async with site.running(tmp_path / "lab", nodes=4) as one:
            await site.place(one, "node4", ("basic", "NOTES"), ("tight", "KV_data"), ("alice", "TASKS"))
            async with clients.busy(one):
                for phase in _PHASES[:2]:
                    await _kill_in(one, "node4", phase, 1.0)
                assert (await commands.run(commands.remove_node(one, "node4"))).status == 0
            await _assert_three_nodes(one)

    asyncio.run(scenario())


def test_a_moved_stream_survives_a_crash_of_its_new_server(tmp_path: Path) -> None:
    """The removal is killed while the stream has two replicas. The new server is killed once the old one has none."""
    moved = ("tight", "KV_data")

    async def scenario() -> None:
        async with site.running(tmp_path / "lab", nodes=4, server=server) as one:

            async def reaches(count: int, *, on_node4: bool) -> None:
                while True:
                    holders = (await reading.replicas(one.lab))[moved]
                    if (len(holders), "node4" in holders) == (count, on_node4):
                        return
                    await asyncio.sleep(0.1)

            command = commands.remove_node(one, "node4")
            await site.place(one, "node4", moved, ("basic", "NOTES"))
            refused = await commands.run(command)
            assert (refused.status, "Stream NOTES" in refused.output) == (1, True)
            await site.place(one, "node1", ("basic", "NOTES"))
            async with clients.busy(one):
                for stop_when in (partial(reaches, 2, on_node4=True), partial(reaches, 1, on_node4=False)):
                    assert (await commands.run(command, stop_when=stop_when)).status == -signal.SIGKILL
                (target,) = (await reading.replicas(one.lab))[moved]
                await one.lab.stop_node(target, kill=True)
                await one.lab.start_node(target)
                await sample_data.wait_settled(one.lab, [node.name for node in one.lab.nodes], within=audit.WITHIN)
                assert (await commands.run(command)).status == 0
            await _assert_three_nodes(one)

    server = server_of(MIDDLE)
    asyncio.run(scenario())


@pytest.mark.drawn("nodes")
@pytest.mark.parametrize("nodes", [4, 5], ids=["quorum lost", "quorum kept"])
def test_a_removal_stops_when_a_second_node_fails_and_continues_later(tmp_path: Path, nodes: int) -> None:
    """node2 is killed at the moment at which the removed node stops, and the way back cannot start that node."""

    async def scenario() -> None:
        async with site.running(tmp_path / "lab", nodes=nodes) as one:
            name = f"node{nodes}"
            await site.place(one, name, ("basic", "NOTES"), ("tight", "KV_data"), ("alice", "TASKS"))
            before = {node.name: node.pid for node in one.lab.nodes}
            crashing = crashing_service(one.root, "stop", before["node2"])
            service = f"test {{action}}-{{node}} != start-{name} && {crashing}"
            command = commands.remove_node(one, name, "--service", service)
            async with clients.busy(one):
                stopped = await commands.run(command)
                assert stopped.status == 1
                assert "remove the peer" not in (one.root / "journal" / "journal.jsonl").read_text()
                assert {node.name: node.pid for node in one.lab.nodes} == before | {"node2": None, name: None}
                assert f"Start {name} again too" in stopped.output
                print("copies of TASKS that are left:", *(await reading.replicas(one.lab))["alice", "TASKS"])  # noqa: T201
                for each in ("node2", name):
                    await one.lab.start_node(each)
                await sample_data.wait_settled(one.lab, sorted(before), within=audit.WITHIN)
                assert (await commands.run(command)).status == 0
            assert [each.name for each in one.lab.nodes if each.pid is None] == [name]
            variants.expect_replicated_consumers(one)
            assert await audit.after_change(one) == []

    asyncio.run(scenario())


@pytest.mark.drawn("version")
@every_version
def test_five_nodes_become_three_under_load(tmp_path: Path, version: str) -> None:
    async def scenario() -> None:
        async with site.running(tmp_path / "lab", nodes=5, server=server) as one:
            await variants.place_for_removal(one, "node5", version, ("tight", "KV_data"), ("alice", "TASKS"))
            refused = await commands.run(commands.remove_node(one, "node1"))
            assert (refused.status, "PINNED" in refused.output) == (1, True)
            async with clients.busy(one):
                for name in ("node5", "node4"):
                    assert (await commands.run(commands.remove_node(one, name))).status == 0
            await _assert_three_nodes(one)

    server = server_of(version)
    asyncio.run(scenario())


@pytest.mark.drawn("version")
@every_version
def test_a_removal_that_is_killed_in_each_phase_continues(tmp_path: Path, version: str) -> None:
    async def scenario() -> None:
        async with site.running(tmp_path / "lab", nodes=5, server=server) as one:
            await variants.place_for_removal(one, "node5", version, ("alice", "EVENTS"))
            async with clients.busy(one):
                for phase in _PHASES:
                    await _kill_in(one, "node5", phase, 0.0 if "config.set" in phase else 1.0)
                assert (await commands.run(commands.remove_node(one, "node5"))).status == 0
                await _kill_in(one, "node4", _PHASES[3], 0.0)
                assert (await commands.run(commands.remove_node(one, "node4"))).status == 0
            await _assert_three_nodes(one)

    server = server_of(version)
    asyncio.run(scenario())


@pytest.mark.drawn("version")
@every_version
def test_a_dead_node_costs_only_what_was_confirmed(tmp_path: Path, version: str) -> None:
    async def scenario() -> None:
        async with site.running(tmp_path / "lab", nodes=4, server=server) as one:
            await commands.run(commands.fix(one))
            await site.place(one, "node4", ("basic", "NOTES"))
            held = await reading.replicas(one.lab)
            await one.lab.stop_node("node4")
            refused = await commands.run(commands.remove_node(one, "node4"))
            assert (refused.status, "the messages of stream NOTES" in refused.output) == (1, True)
            for name, record in one.records.items():
                record.may_be_lost = list(held[name]) == ["node4"]
                assert not record.may_be_lost or name[1] in refused.output or name[0] != "basic"
                for consumer, each in record.consumers.items():
                    each.may_restart = record.may_be_lost or f"{name[1]} > {consumer}" in refused.output
            async with clients.busy(one):
                done = await commands.run(commands.remove_node(one, "node4", "--yes-destructive", "node4"))
            assert (done.status, "backup restore" in done.output) == (0, True)
            variants.expect_replicated_consumers(one)
            assert await audit.after_change(one) == []

    server = server_of(version)
    asyncio.run(scenario())


_SHARDS = tuple(f"SHARD{number}" for number in range(8))
_UPDATES = "$JS.API.CONSUMER.CREATE.*.pair"


async def _raised_shards(client: JetStreamClient) -> list[str]:
    """Return the shards whose consumer has three replicas."""
    return [shard for shard in _SHARDS if (await client.consumers(shard))[0].members == 3]


async def _lead_in_turn(one: Site, consumer: str) -> None:
    """Make each of the remaining nodes the leader of a consumer of all shards. All servers must stay healthy."""
    async with one.lab.client("alice") as client, one.lab.system_client() as system:
        for node in commands.NODES:
            moves = (move_leader(JetStreamClient(client), shard, consumer, to=node) for shard in _SHARDS)
            assert all(await asyncio.gather(*moves))
            await control.until(lambda: sample_data.health_complaint(system, len(commands.NODES)), within=30)


@pytest.mark.safety_case(version=MIDDLE)
@pytest.mark.drawn("version")
@pytest.mark.parametrize("version", [MIDDLE, *BETWEEN[1:], *LAST_PATCHES[1:]])
def test_consumers_get_their_peers_after_a_kill_right_behind_their_third_replica(tmp_path: Path, version: str) -> None:
    """Only a rare race gives the third replica outdated peers. So the test also requires the correcting update."""
    consumers = {"pair": {"name": "pair", "num_replicas": 2}}
    shards = tuple(data.Stream("alice", name, {"num_replicas": 3}, consumers) for name in _SHARDS)
    others = tuple(
        replace(stream, settings={**stream.settings, "num_replicas": 3})
        for stream in data.STREAMS
        if stream.name in {"AUDIT", "EVENTS", "JOBS", "HOLES", "RECENT", "KV_prices"}
    )

    async def scenario() -> None:
        async with site.running(tmp_path / "lab", nodes=4, server=server, streams=(*shards, *others)) as one:
            command = commands.remove_node(one, "node4")
            async with clients.busy(one):
                assert await commands.kill_at(one, command, "alice", _UPDATES) == -signal.SIGKILL
                async with one.lab.client("alice", "node1") as client:
                    raised = await until(partial(_raised_shards, JetStreamClient(client)), audit.WITHIN)
                    assert raised
                    updates = await client.subscribe(_UPDATES)
                    await client.flush()
                    await _kill_in(one, "node4", _PHASES[1], 0.0)
                    updated = {(await updates.next_msg()).subject for _ in range(updates.pending_msgs)}
                assert {_UPDATES.replace("*", shard) for shard in raised} <= updated
                assert (await commands.run(command)).status == 0
                await _lead_in_turn(one, "pair")
            for shard in _SHARDS:
                one.records["alice", shard].consumers["pair"].config["num_replicas"] = 0
            assert await audit.after_change(one) == []

    server = server_of(version)
    asyncio.run(scenario())


_PAIRS = ("ORDERS", "EVENTS", "JOBS", "TASKS", "KV_prices", "COPY")


@pytest.mark.drawn("version")
@every_version
def test_a_dead_node_that_blocks_streams_with_two_replicas_is_removed(tmp_path: Path, version: str) -> None:
    """The node dies while clients write. The removal is killed right after the peer is gone."""
    # on 2.10, a third replica of a busy work queue can keep acknowledged messages: see docs/reference/maintenance.md
    pairs = [name for name in _PAIRS if name != "JOBS" or series_of(version) != "2.10"]

    async def scenario() -> None:
        streams = tuple(
            replace(stream, settings={**stream.settings, "num_replicas": 2 if stream.name in pairs else 3})
            for stream in data.STREAMS
            if stream.name in {*pairs, "AUDIT", "RECENT"}
        )
        async with site.running(tmp_path / "lab", nodes=4, server=server, streams=streams) as one:
            held = await reading.replicas(one.lab)
            blocked = Counter(node for name in pairs for node in held["alice", name])
            dead = max(held["alice", "EVENTS"], key=lambda node: (node in held["alice", "ORDERS"], blocked[node]))
            async with clients.busy(one):
                await asyncio.sleep(3)
                await one.lab.stop_node(dead, kill=True)
                await asyncio.sleep(25)
                plan = await commands.run(commands.remove_node(one, dead, "--dry-run"))
                assert (plan.status, "the messages of" in plan.output) == (0, False)
                for name, record in one.records.items():
                    record.may_be_lost = list(held[name]) == [dead]
                    for consumer, recorded in record.consumers.items():
                        recorded.may_restart = f"{name[1]} > {consumer}" in plan.output
                await _kill_in(one, dead, _PHASES[3], 0.0, "--yes-destructive", dead)
                assert (await commands.run(commands.remove_node(one, dead, "--yes-destructive", dead))).status == 0
            assert {len((await reading.replicas(one.lab))["alice", name]) for name in pairs} == {3}
            variants.expect_replicated_consumers(one)
            assert await audit.after_change(one) == []

    server = server_of(version)
    asyncio.run(scenario())
