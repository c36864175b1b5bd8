"""``join`` on untidy data and under load: completed, undone, and interrupted at each of its phases."""

from __future__ import annotations

import asyncio
import json
import os
import re
import shutil
import signal
from collections.abc import Awaitable, Callable
from contextlib import ExitStack
from functools import partial
from pathlib import Path

import pytest
from nats.js.api import Placement, StorageType, StreamConfig

from symphony_doctor.changes.jetstream.client import JetStreamClient
from symphony_doctor.changes.join.record import FOLDER, Phase
from symphony_doctor.lab import sample_data
from tests.measure.joining.instance import wait_for_peers
from tests.support.account_writer import dropping_keys
from tests.support.disks import mount_tmpfs, resize_tmpfs
from tests.support.program import killing_service, lab_service
from tests.support.servers import LAST_PATCHES, NEWEST, OLDEST, series_of, server_of
from tests.untidy import audit, clients, data, draws, repairing, site, variants
from tests.untidy.commands import NODES, Done
from tests.untidy.joining import run_join
from tests.untidy.site import Site

pytestmark = pytest.mark.cluster

_DELAY = 40
"""Seconds. A server deletes the streams that its meta group does not know 30 s after it has a leader."""

_PHASES = [
    each
    for each in Phase
    if each not in {Phase.CONFIGURED_ONLY, Phase.ALONE, Phase.REPLICATED, Phase.COMPLETE, Phase.WITHDRAWN}
]
_SEQUELS = pytest.mark.parametrize("sequel", ["continued", "undone"])


async def _kill(one: Site, service: str, *options: str, nodes: tuple[str, ...] = NODES) -> None:
    """Run join with a service command that kills it."""
    assert (await run_join(one, *options, "--service", service, nodes=nodes)).status == -signal.SIGKILL


async def _assert_cluster(one: Site, done: Done, nodes: tuple[str, ...] = NODES) -> None:
    assert sorted(each.name for each in one.lab.nodes if each.pid is not None) == sorted(nodes)
    # on 2.10, a new replica can keep an acknowledged message; the last audit still reads every replica for losses
    one.records["alice", "EVENTS"].may_keep_more = one.minor_version == 10
    assert await audit.after_change(one) == []
    left = await variants.single_replicas(one)
    assert left == site.AS_JOINED
    assert variants.unnamed(left, done.output) == []
    assert _is_joined(done)


def _is_joined(done: Done) -> bool:
    """Tell whether join did its work. Its status is 1 then too, because some streams keep a single replica."""
    return done.status in {0, 1} and "now one cluster" in " ".join(done.output.split())


async def _assert_instance(one: Site, done: Done, config: bytes) -> None:
    assert done.status == 0
    assert [each.name for each in one.lab.nodes if each.pid is not None] == ["node1"]
    assert _config(one) == config
    assert await audit.after_change(one) == []


def _config(one: Site) -> bytes:
    return (one.root / "node1" / "nats.config").read_bytes()


@pytest.mark.drawn("seed")
@pytest.mark.parametrize("seed", [1, 2])
def test_join_adds_its_temporary_keys_again(tmp_path: Path, seed: int) -> None:
    async def scenario() -> None:
        async with site.running(tmp_path / "lab", nodes=1) as one:
            async with clients.busy(one), dropping_keys(one.lab, seed, 0.3):
                done = await run_join(one)
            await _assert_cluster(one, done)

    asyncio.run(scenario())


def test_a_memory_stream_under_lowered_limits_is_carried_or_stops_the_join(tmp_path: Path) -> None:
    async def scenario() -> None:
        async with site.running(tmp_path / "lab", nodes=1, server=server) as one:
            lab = one.lab
            config = {"name": draws.STREAM, "subjects": ["s.>"], "storage": "memory"}
            await draws.limit(lab, "narrow")
            async with lab.client("narrow") as connection:
                await (client := JetStreamClient(connection)).create_stream(config)
                await client.create_consumer(draws.STREAM, {"durable_name": "pull", "ack_policy": "explicit"})
                for _ in range(10):
                    await client.deliver("s.key", dict, os.urandom(30_000))
                await client.update_stream({**config, "max_msg_size": 100})
            await draws.limit(lab, "narrow", {"max_ack_pending": 10})
            before = await draws.content(lab, "narrow")

            refused = await run_join(one)
            assert (refused.status, "could not be restored" in " ".join(refused.output.split())) == (1, True)
            assert await draws.content(one.lab, "narrow") == before

            await draws.limit(lab, "narrow", payload=16_000)
            assert _is_joined(await run_join(one))
            assert await draws.content(one.lab, "narrow") == before

    server = server_of(NEWEST)
    asyncio.run(scenario())


def test_join_on_a_small_disk_waits_for_room_also_after_a_kill(tmp_path: Path) -> None:
    async def refuse_until_enlarged(one: Site, disk: Path) -> None:
        store_bytes = sum(
            file.stat().st_size for file in one.root.glob("node1/storage/jetstream/*/streams/*/msgs/*.blk")
        )
        resize_tmpfs(disk, shutil.disk_usage(disk).used + store_bytes)
        refused = await run_join(one)
        assert (refused.status != 0, "too little room" in " ".join(refused.output.split())) == (True, True)
        resize_tmpfs(disk, 2 * 1024**3)

    async def scenario() -> None:
        async with site.running(tmp_path / "lab", nodes=1) as one:
            await one.lab.stop_node("node1")
            site.forget_memory(one)
            disk = one.root / "node1/storage"
            store = (disk / "jetstream").rename(tmp_path / "jetstream")
            mount_tmpfs(disk, mounts)
            shutil.move(store, disk)
            await one.lab.start_node("node1")
            async with clients.busy(one):
                await refuse_until_enlarged(one, disk)
                await clients.until_acknowledged(one)
                await _kill(one, killing_service(one.root, "stop", "node1"))
                await refuse_until_enlarged(one, disk)
                done = await run_join(one)
            await _assert_cluster(one, done)

    with ExitStack() as mounts:
        asyncio.run(scenario())


@variants.drawn_server
def test_join_loses_nothing(tmp_path: Path, version: str, *, encrypted: bool) -> None:
    async def scenario() -> None:
        async with site.running(tmp_path / "lab", nodes=1, server=server, encrypted=encrypted) as one:
            async with clients.busy(one):
                done = await run_join(one)
            await _assert_cluster(one, done)

    server = server_of(version)
    asyncio.run(scenario())


@variants.drawn_server
def test_undo_of_a_complete_join_loses_nothing(tmp_path: Path, version: str, *, encrypted: bool) -> None:
    async def scenario() -> None:
        async with site.running(tmp_path / "lab", nodes=1, server=server, encrypted=encrypted) as one:
            config = _config(one)
            async with clients.busy(one):
                assert _is_joined(await run_join(one))
                done = await run_join(one, "--undo")
            await _assert_instance(one, done, config)

    server = server_of(version)
    asyncio.run(scenario())


@pytest.mark.safety_case(moment=("stop", "node1"))
@pytest.mark.drawn("moment")
@pytest.mark.parametrize(
    "moment",
    [("stop", "node3"), ("stop", "node1"), ("start", "node1", '! grep -q ^cluster "$2/nats.config"')],
    ids=["one node stopped", "no quorum", "files restored"],
)
def test_an_undo_that_is_killed_loses_nothing(tmp_path: Path, moment: tuple[str, ...]) -> None:
    async def scenario() -> None:
        async with site.running(tmp_path / "lab", nodes=1) as one:
            config = _config(one)
            async with clients.busy(one):
                assert _is_joined(await run_join(one))
                await _kill(one, killing_service(one.root, *moment), "--undo")
                await asyncio.sleep(_DELAY)
                done = await run_join(one, "--undo")
            await _assert_instance(one, done, config)

    asyncio.run(scenario())


def test_an_undo_keeps_the_memory_streams_that_appear_while_another_node_stops(tmp_path: Path) -> None:
    """Only a stream on the very node that stops is lost, and the undo names it."""

    async def scenario() -> None:
        async with site.running(tmp_path / "lab", nodes=1) as one:
            assert _is_joined(await run_join(one))
            reached = one.root / "reached"
            created = one.root / "created"
            pause = f"touch {reached}; until [ -e {created} ]; do sleep 0.1; done"
            service = lab_service(one.root, f'[ "$1-${{2##*/}}" != stop-node2 ] || {{ {pause}; }}')
            undo = asyncio.create_task(run_join(one, "--undo", "--service", service))
            while not (reached.exists() or undo.done()):  # noqa: ASYNC110 - a file
                await asyncio.sleep(0.1)
            streams_by_node: dict[str, str] = {}
            async with one.lab.client("alice", "node1") as client:
                for name in (f"LATE{number}" for number in range(100)):
                    # servers avoid node1, which has the most streams
                    placement = None if streams_by_node else Placement(tags=["node1"])
                    config = StreamConfig(name=name, subjects=[name], storage=StorageType.MEMORY, placement=placement)
                    info = await client.jetstream().add_stream(config)
                    if streams_by_node.setdefault(info.cluster.leader, name) != name:
                        await client.jetstream().delete_stream(name)
                        continue
                    await client.jetstream().publish(name, b"kept")
                    if len(streams_by_node) == len(NODES):
                        break
            created.touch()
            done = await undo
            assert (done.status, re.findall(r"LATE\d+", done.output)) == (1, [streams_by_node["node2"]])
            async with one.lab.client("alice", "node1") as client:
                for node in ("node1", "node3"):
                    assert (await client.jetstream().get_msg(streams_by_node[node], 1)).data == b"kept"

    asyncio.run(scenario())


async def _reaches(one: Site, phase: Phase) -> None:
    """Wait until the record of the join says that a phase is complete."""
    folder = one.root / "journal" / FOLDER
    while not any(json.loads(each.read_bytes())["phase"] == phase for each in folder.glob("*.json")):  # noqa: ASYNC110
        await asyncio.sleep(0.005)


def _name_own_machine(one: Site) -> None:
    """Give the instance a full store_dir at the top level, and let it advertise its client address."""
    config = one.root / "node1/nats.config"
    text = re.sub(r" *store_dir: .*\n", "", config.read_text())
    port = re.findall(r"(?m)^port: (\d+)", text)[0]
    config.write_text(f'store_dir: "{one.root}/node1/storage"\nclient_advertise: "127.0.0.1:{port}"\n{text}')


async def _finish(one: Site, disturbed: Callable[[], Awaitable[None]], sequel: str) -> None:
    config = _config(one)
    async with clients.busy(one):
        await disturbed()
        done = await (run_join(one) if sequel == "continued" else run_join(one, "--undo"))
    await (_assert_cluster(one, done) if sequel == "continued" else _assert_instance(one, done, config))


@pytest.mark.safety_case(version=NEWEST, phase=Phase.PREPARED, number=signal.SIGKILL, sequel="continued")
@pytest.mark.drawn("version", "phase", "number", count=2)
@_SEQUELS
@pytest.mark.parametrize("number", [signal.SIGKILL, signal.SIGINT], ids=lambda each: each.name)
@pytest.mark.parametrize("phase", _PHASES, ids=lambda each: each.name)
@pytest.mark.parametrize("version", [NEWEST, OLDEST, *LAST_PATCHES])
def test_a_join_that_is_stopped_loses_nothing(
    tmp_path: Path, version: str, phase: Phase, number: signal.Signals, sequel: str
) -> None:
    async def stop(one: Site) -> None:
        if _is_joined(await run_join(one, stop_when=partial(_reaches, one, phase), stop_with=number)):
            pytest.skip(f"the join did not stay in phase {phase.name}")
        await asyncio.sleep(_DELAY)

    async def scenario() -> None:
        async with site.running(tmp_path / "lab", nodes=1, server=server) as one:
            _name_own_machine(one)
            await _finish(one, partial(stop, one), sequel)

    server = server_of(version)
    asyncio.run(scenario())


@pytest.mark.drawn("version", "node")
@pytest.mark.parametrize("node", NODES)
@pytest.mark.parametrize("version", [NEWEST, OLDEST, *LAST_PATCHES])
def test_a_node_that_starts_late_loses_nothing(tmp_path: Path, version: str, node: str) -> None:
    """Every start of this node takes longer than the servers wait before they delete unknown streams."""
    slow = tmp_path / "slow"
    slow.write_text(
        f'#!/bin/sh\ncase "$*" in *" start "*/{node}" "*) touch "$0.used"; sleep {_DELAY};; esac\nexec "$@"\n'
    )
    slow.chmod(0o700)

    async def scenario() -> None:
        async with site.running(tmp_path / "lab", nodes=1, server=server) as one:
            async with clients.busy(one):
                done = await run_join(one, service=str(slow))
            await _assert_cluster(one, done)

    server = server_of(version)
    asyncio.run(scenario())
    assert slow.with_suffix(".used").exists()


@pytest.mark.drawn("version", "sequel")
@_SEQUELS
@pytest.mark.parametrize("version", [NEWEST, OLDEST, *LAST_PATCHES])
def test_growing_that_is_killed_loses_nothing(tmp_path: Path, version: str, sequel: str) -> None:
    """The join is killed when node4 is a peer. The undo is killed too, when it has stopped node4."""
    five = (*NODES, "node4", "node5")

    async def scenario() -> None:
        async with site.running(tmp_path / "lab", nodes=3, single=data.UNFIT, server=server) as one:
            async with clients.busy(one):
                await _kill(one, killing_service(one.root, "start", "node5"), nodes=five)
                if sequel == "continued":
                    assert _is_joined(await run_join(one, nodes=five))
                    assert len(one.lab.urls()) == 5
                else:
                    await _kill(one, killing_service(one.root, "stop", "node5"), "--undo", nodes=five)
                    assert (await run_join(one, "--undo", nodes=five)).status == 0
            # on 2.10, the replicas of a scaled stream with interest retention can differ by an acknowledged message
            one.records["alice", "EVENTS"].may_keep_more = series_of(version) == "2.10"
            await wait_for_peers(one.lab, len(five if sequel == "continued" else NODES))
            assert await audit.after_change(one) == []

    server = server_of(version)
    asyncio.run(scenario())


@pytest.mark.safety_case(variant="killed")
@pytest.mark.drawn("variant")
@pytest.mark.parametrize("variant", ["plain", "encrypted", "killed"])
def test_replacing_a_dead_node_loses_nothing(tmp_path: Path, variant: str) -> None:
    """The dead node has no single copy: these are all on the first node."""
    replace = ("--replace", "node3")
    nodes = ("node1", "node2", "node4")

    async def kill_twice(one: Site) -> None:
        """Kill the join before the new node starts, and when the dead one has been removed."""
        await _kill(one, killing_service(one.root, "start"), *replace, nodes=nodes)
        removed = partial(_reaches, one, Phase.STARTED)
        assert (await run_join(one, *replace, nodes=nodes, stop_when=removed)).status == -signal.SIGKILL

    async def scenario() -> None:
        async with site.running(
            tmp_path / "lab", nodes=3, single=site.AS_JOINED, encrypted=variant == "encrypted"
        ) as one:
            async with clients.busy(one):
                await clients.until_acknowledged(one)
                before = await audit.replica_counts(one)
                await site.lose_node(one, "node3")
                await sample_data.wait_settled(one.lab, ["node1", "node2"])
                if variant == "killed":
                    await kill_twice(one)
                done = await run_join(one, *replace, nodes=nodes)
            assert _is_joined(done)
            assert await audit.after_change(one) == []
            assert await audit.replica_counts(one) == before

    asyncio.run(scenario())


@pytest.mark.safety
def test_replacing_two_dead_nodes_loses_nothing_on_disk(tmp_path: Path) -> None:
    """The join is killed when the first new node runs with its copy of the store."""
    options = ("--replace=node2", "--replace=node3", "--yes-destructive=node2", "--yes-destructive=node3")
    nodes = ("node1", "node4", "node5")

    async def scenario() -> None:
        async with site.running(tmp_path / "lab", nodes=3, single=site.AS_JOINED) as one:
            before = await audit.replica_counts(one)
            await site.lose_node(one, "node2")
            await site.lose_node(one, "node3")
            await sample_data.wait_leaderless(one.lab, "node1")
            async with clients.busy(one):
                await _kill(one, killing_service(one.root, "start", "node5"), *options, nodes=nodes)
                done = await run_join(one, *options, nodes=nodes)
                await clients.until_acknowledged(one)
            assert _is_joined(done)
            repairing.expect_losses_of_all_memory(one)
            assert await audit.after_change(one) == []
            assert await audit.replica_counts(one) == before

    asyncio.run(scenario())
