"""``join --replace`` without prepared credentials: while a client writes, killed halfway, and with restarts."""

from __future__ import annotations

import asyncio
import json
import re
import shutil
import signal
import socket
from collections.abc import AsyncIterator
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from pathlib import Path

import pytest

from symphony_doctor.lab import buckets, sample_data
from symphony_doctor.lab.cluster import Lab
from tests.measure.joining import clients
from tests.measure.joining.instance import Instance
from tests.measure.remedies import contents
from tests.support.program import PROGRAM, killing_service, lab_service
from tests.support.servers import LAST_PATCHES, NEWEST, OLDEST, server_of
from tests.untidy import commands
from tests.untidy.commands import Done

pytestmark = pytest.mark.cluster

_VERSIONS = pytest.mark.parametrize("version", [OLDEST, NEWEST, *LAST_PATCHES])
_KEYS = ("--system-key", "--temporary-keys")
_TWO_LOST = ("--replace=node2", "--replace=node3")
_CONFIRMED = ("--yes-destructive=node2", "--yes-destructive=node3")


@asynccontextmanager
async def _cluster(root: Path, version: str) -> AsyncIterator[Instance]:
    lab = await Lab.create(root / "lab", nodes=3, user_accounts=1, server=server_of(version), detached=True)
    site = Instance(lab)
    try:
        await contents.fill(lab, single_copies=False)
        site.before = await contents.record(lab)
        yield site
    finally:
        site.reload()
        await site.lab.stop()


def _writing(site: Instance) -> AbstractAsyncContextManager[clients.Work]:
    return clients.busy(site.lab, "alice", replicas=3, creates_buckets=False)


async def _lose(site: Instance, name: str) -> None:
    """Kill a node, and keep its directory under another name."""
    lab = site.lab
    await lab.stop_node(name, kill=True)
    site.directory(name).rename(site.directory(f"old-{name}"))
    lab.state.nodes = [node for node in lab.state.nodes if node.address.name != name]
    lab.save()
    if len(lab.nodes) > 1:
        await sample_data.wait_settled(lab, [node.name for node in lab.nodes])


async def _put_only_copy_on(site: Instance, name: str) -> None:
    """Create and fill the stream LEGACY."""
    async with site.lab.client("alice") as client:
        await buckets.create_streams(client, [contents.configuration("LEGACY", 3)])
        await contents.publish(client, "LEGACY", 50)
        await contents.acknowledge(client, "LEGACY", 20)
        await contents.reduce_to_one_replica(site.lab, client, contents.configuration("LEGACY", 1), name)


def _keep_ui_port(site: Instance, name: str) -> None:
    """Give a blank node with an old name the UI port on which the lab still responds for that name."""
    if (old := site.directory(f"old-{name}")).exists():
        network = json.loads((old / "symphony.config").read_text())["network"]
        site.directory(name).mkdir()
        (site.directory(name) / "symphony.config").write_text(json.dumps({"network": network}))


async def _doctor(site: Instance, *words: str, service: str = "") -> Done:
    options = ("--service", service or lab_service(site.lab.root), "--journal", str(site.lab.root / "journal"))
    done = await commands.run([str(PROGRAM), *words, *options, "--timeout=30s", "--yes"])
    site.reload()
    return Done(done.status, " ".join(done.output.split()))


async def _join(site: Instance, nodes: str, *options: str, kill_at: str = "") -> Done:
    """Run join. ``kill_at`` is an action and a node, in place of which the doctor is killed."""
    service = killing_service(site.lab.root, *kill_at.split()) if kill_at else ""
    places = (str(site.directory(name)) for name in nodes.split())
    done = await _doctor(site, "join", *places, *options, service=service)
    assert (done.status == -signal.SIGKILL) == bool(kill_at)
    return done


async def _run(site: Instance) -> Done:
    nodes = (f"--node={node.directory}" for node in site.lab.nodes if not node.name.startswith("old-"))
    return await commands.run([str(PROGRAM), "run", *nodes, "--timeout=30s", "--wait=20s"])


async def _assert_whole(site: Instance, work: clients.Work) -> None:
    """Assert that each replica has all data, also after a restart of every node."""
    for node in site.lab.nodes:
        await site.lab.restart_node(node.name)
        await site.lab.wait_healthy(within=90)
    assert await site.complaints() == []
    assert work.acknowledged
    assert await clients.missing(site.lab, "alice", work) == set()


async def _bring_back(site: Instance, name: str) -> None:
    """Start the old directory of a node. Its successor has its ports, so it gets others."""
    path = site.directory(f"old-{name}") / "nats.config"

    def with_free_port(found: re.Match[str]) -> str:
        with socket.create_server(("127.0.0.1", 0)) as listener:
            return f"{found[1]}{listener.getsockname()[1]}"

    path.write_text(re.sub(r"(?m)^(\s*(?:\w*port: |listen: \"?[\d.]+:))\d+", with_free_port, path.read_text()))
    await site.lab.start_directory(f"old-{name}")


async def _switch_off(site: Instance, name: str) -> None:
    await site.lab.stop_node(f"old-{name}")
    site.lab.state.nodes = [node for node in site.lab.state.nodes if node.address.name != f"old-{name}"]
    site.lab.save()


@pytest.mark.drawn("version")
@_VERSIONS
@pytest.mark.parametrize("new", ["node4", "node3"])
def test_a_new_machine_takes_the_place_of_a_dead_one(tmp_path: Path, version: str, new: str) -> None:
    """It has a new name or the old one. The first attempt is killed and undone, the second killed and continued."""
    nodes = f"node1 node2 {new}"
    options = ("--replace=node3", *_KEYS)

    async def scenario() -> None:
        async with _cluster(tmp_path, version) as site:
            config = (site.directory("node1") / "nats.config").read_bytes()
            async with _writing(site) as work:
                await _lose(site, "node3")
                _keep_ui_port(site, new)
                refused = await _join(site, nodes, "--replace=node3", "--dry-run")
                assert refused.status == 1
                assert " ".join(_KEYS) in refused.output
                await _join(site, nodes, *options, kill_at=f"stop {new}")
                assert (await _join(site, nodes, *options, "--undo")).status == 0
                assert (site.directory("node1") / "nats.config").read_bytes() == config
                await _join(site, nodes, *options, kill_at=f"start {new}")
                done = await _join(site, nodes, *options)
            assert (done.status, done.output.endswith("Healthy.")) == (0, True)
            assert "cannot undo" in (await _join(site, nodes, *options, "--undo")).output
            await _assert_whole(site, work)

    asyncio.run(scenario())


@pytest.mark.drawn("version")
@_VERSIONS
def test_a_replacement_that_was_begun_by_hand_is_finished(tmp_path: Path, version: str) -> None:
    """node4 has its files and runs, no route leads to node3 any more, and node3 is still a peer."""
    nodes = "node1 node2 node4"
    options = ("--replace=node3", *_KEYS)

    async def scenario() -> None:
        async with _cluster(tmp_path, version) as site:
            async with _writing(site) as work:
                await _lose(site, "node3")
                assert (await _join(site, nodes, "--config-only")).status == 0
                shutil.rmtree(site.lab.root / "journal")
                await site.lab.start_directory("node4")
                await _join(site, nodes, *options, kill_at="start node4")
                done = await _join(site, nodes, *options)
            assert "Removing node3" in done.output
            assert (done.status, done.output.endswith("Healthy.")) == (0, True)
            await _assert_whole(site, work)

    asyncio.run(scenario())


@pytest.mark.drawn("version")
@_VERSIONS
def test_two_lost_nodes_are_replaced_and_cannot_return(tmp_path: Path, version: str) -> None:
    """The old nodes come back with a quorum of their own."""
    nodes = "node1 node4 node5"
    options = (*_TWO_LOST, *_KEYS)

    async def scenario() -> None:
        async with _cluster(tmp_path, version) as site:
            async with _writing(site) as work:
                await _lose(site, "node2")
                await _lose(site, "node3")
                refused = await _join(site, nodes, *options)
                assert refused.status == 1
                assert " ".join(_CONFIRMED) in refused.output
                for kill_at in ("start node1", "start node5"):
                    await _join(site, nodes, *options, *_CONFIRMED, kill_at=kill_at)
                    for new in map(site.directory, ("node4", "node5")):
                        assert (new / "storage" / "jetstream").exists() or not (new / "nats.config").exists()
                done = await _join(site, nodes, *options)
                assert (done.status, done.output.endswith("Healthy.")) == (0, True)
                for name in ("node2", "node3"):
                    await _bring_back(site, name)
                await asyncio.sleep(15)  # the log must show that the refusals last
                assert "RT013" in (await _run(site)).output
                for name in ("node2", "node3"):
                    await _switch_off(site, name)
            await _assert_whole(site, work)

    asyncio.run(scenario())


@pytest.mark.drawn("version")
@_VERSIONS
@pytest.mark.parametrize("new", ["node4", "node3"])
def test_the_only_copy_of_a_stream_comes_from_the_last_backup(tmp_path: Path, version: str, new: str) -> None:
    nodes = f"node1 node2 {new}"
    options = ("--replace=node3", "--temporary-keys")

    async def scenario() -> None:
        async with _cluster(tmp_path, version) as site:
            await _put_only_copy_on(site, "node3")
            site.before = await contents.record(site.lab)
            places = (f"--node={node.directory}" for node in site.lab.nodes)
            assert (await _doctor(site, "backup", "save", str(tmp_path / "backups"), *places, *_KEYS)).status == 0
            async with _writing(site) as work:
                await _lose(site, "node3")
                _keep_ui_port(site, new)
                refused = await _join(site, nodes, *options)
                assert "--yes-destructive=LEGACY" in refused.output
                await _join(site, nodes, *options, "--yes-destructive=LEGACY", kill_at=f"start {new}")
                done = await _join(site, nodes, *options)
            assert "LEGACY is restored" in done.output
            assert (done.status, done.output.endswith("Healthy.")) == (0, True)
            await _assert_whole(site, work)

    asyncio.run(scenario())


@pytest.mark.drawn("version")
@_VERSIONS
def test_rt013_fault_a_replaced_node_returns(tmp_path: Path, version: str) -> None:
    """node3 starts again after node4 has replaced it. It had the only copy of a stream, of which there is no backup."""

    async def scenario() -> None:
        async with _cluster(tmp_path, version) as site:
            await _put_only_copy_on(site, "node3")
            async with _writing(site) as work:
                await _lose(site, "node3")
                done = await _join(site, "node1 node2 node4", "--replace=node3", *_KEYS, "--yes-destructive=LEGACY")
                assert (done.status, "Healthy." in done.output) == (1, False)
                assert "backup restore DIR" in done.output
                await _bring_back(site, "node3")
                async with site.lab.client("alice", "old-node3") as client:
                    await buckets.request(client, f"STREAM.INFO.{clients.LIVE}", within=60)
                assert "The replaced node node3 is back" in (await _run(site)).output
                await _switch_off(site, "node3")
                # a leader that has forgotten the removal has made it a peer again (raft.go: trackPeer)
                if "JS007" in (await _run(site)).output:
                    nodes = [f"--node={node.directory}" for node in site.lab.nodes]
                    await _doctor(site, "fix", *nodes, "--yes-destructive=node3")
            await _assert_whole(site, work)

    asyncio.run(scenario())


def test_a_cluster_is_healthy_after_it_has_grown_to_five_nodes(tmp_path: Path) -> None:
    """The join is killed while the first node is down for its new routes."""

    async def scenario() -> None:
        async with _cluster(tmp_path, NEWEST) as site:
            async with _writing(site) as work:
                nodes = "node1 node2 node3 node4 node5"
                credentials = f"--creds={site.lab.system_credentials}"
                await _join(site, nodes, *_KEYS, credentials, kill_at="start node1")
                assert (await _join(site, nodes, *_KEYS, credentials)).status == 0
            assert "CF011" not in (await _run(site)).output
            await _assert_whole(site, work)

    asyncio.run(scenario())
