"""Which running servers are kept out of the elections of resumed ones, and how."""

from __future__ import annotations

import asyncio
import shutil
import subprocess
import time
from pathlib import Path

import pytest
from msgspec.structs import replace

from symphony_doctor.api import NOT_ASKED, Cluster, Operation, Seen
from symphony_doctor.changes.nodes.shell import NodeShell
from symphony_doctor.changes.nodes.suspension import find_server
from symphony_doctor.lab import control
from symphony_doctor.safety.empty_voters import contested_data, empty_voters
from symphony_doctor.safety.only_copies import lost_with
from symphony_doctor.sources.request import NodeDirectory
from symphony_doctor.testing import changed, healthy
from tests.unit.held_streams import NODES, cache, holding, stream, with_meta_log


def with_absent(cluster: Cluster, *names: str, hangs: bool = True) -> Cluster:
    for name in names:
        running = Seen(replace(cluster.node(name).running.get(), up=False, hangs=hangs), "INFO")
        cluster = changed(cluster, name, running=running, jetstream=NOT_ASKED, streams=NOT_ASKED)
    return with_meta_log(cluster, names[0])


def test_an_empty_replica_beside_a_hung_majority_must_not_vote():
    assert empty_voters(with_absent(cache(100, node1=0), "node2", "node3")) == ["node1"]


@pytest.mark.parametrize(
    "cluster",
    [
        with_absent(cache(100), "node2", "node3"),
        with_absent(cache(100, node1=0), "node2"),
        with_absent(cache(100, node1=0), "node2", "node3", hangs=False),
        with_absent(holding(healthy(), stream("ORDERS", NODES, 1, 100)), "node2", "node3"),
    ],
    ids=["it has its messages", "a minority hangs", "the others have ended", "a stream on disk"],
)
def test_other_servers_may_vote(cluster):
    assert empty_voters(cluster) == []


def test_the_order_matters_only_if_several_servers_hang():
    cluster = with_absent(cache(100), "node2", "node3")
    assert [loss.stream for loss in contested_data(cluster)] == ["CACHE"]
    assert contested_data(with_absent(cache(100), "node3")) == []


@pytest.mark.parametrize(("leader", "lost"), [("node1", []), ("node3", ["CACHE"]), (None, ["CACHE"])])
def test_a_hung_replica_counts_as_the_only_copy_until_a_running_server_leads(leader, lost):
    cluster = with_absent(cache(100), "node3")
    for node in cluster.nodes[:2]:
        states = tuple(replace(state, leader=leader) for state in node.jetstream.get().streams)
        streams = tuple(replace(held, state=replace(held.state, leader=leader)) for held in node.streams.get())
        jetstream = Seen(replace(node.jetstream.get(), streams=states), "JSZ")
        cluster = changed(cluster, node.name, jetstream=jetstream, streams=Seen(streams, "JSZ"))
    assert [loss.stream for loss in lost_with(cluster, Operation.RESTART, ["node3"])] == lost


@pytest.fixture
def shell(tmp_path):
    (tmp_path / "node1").mkdir()
    return NodeShell("node1", NodeDirectory(tmp_path / "node1"), {"PATH": "/usr/bin:/bin"}, "true {action}")


@pytest.fixture
def server(tmp_path, shell):
    """Yield the PID of a process that has the name and the working directory of a server."""
    if not Path("/proc/self/stat").exists():
        pytest.skip("servers are found through /proc")
    program = shutil.copy("/bin/sh", tmp_path / "nats-server")
    with subprocess.Popen([program, "-c", "read -r line"], cwd=tmp_path / "node1", stdin=subprocess.PIPE) as process:
        yield process.pid
        process.kill()


async def until_state(pid: int, state: str) -> None:
    async def complaint() -> str | None:
        status = await asyncio.to_thread(Path(f"/proc/{pid}/stat").read_text)
        return None if f") {state} " in status else status

    await control.until(complaint, within=30)


def test_a_server_stays_suspended_until_it_is_resumed(shell, server):
    async def scenario() -> None:
        running = await find_server(shell)
        assert (running.pid, running.is_suspended) == (str(server), False)
        assert 0 <= time.monotonic() - running.started_at < 60
        await running.suspend()
        await until_state(server, "T")
        suspended = await find_server(shell)
        assert suspended.is_suspended
        await suspended.resume()
        await until_state(server, "S")

    asyncio.run(scenario())


def test_the_server_of_another_directory_is_not_found(tmp_path, server):
    other = NodeShell("node2", NodeDirectory(tmp_path), {"PATH": "/usr/bin:/bin"}, "")
    assert asyncio.run(find_server(other)) is None
