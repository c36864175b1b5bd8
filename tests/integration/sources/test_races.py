"""A cluster that moves while it is looked at: files are written, logs rotate, leaders change, a server restarts."""

from __future__ import annotations

import asyncio
import contextlib
import os
import shutil
from collections.abc import Callable, Coroutine, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from symphony_doctor.lab import buckets
from symphony_doctor.lab.cluster import Lab
from symphony_doctor.lab.errors import LabError
from tests.support.moving import above_info, meanwhile
from tests.support.program import Done, doctor

pytestmark = pytest.mark.cluster

RUNS = 4
"""Runs in which nothing may be found: each meets the cluster in another moment."""


def run_doctor(*arguments: str | Path) -> Done:
    done = doctor("run", *arguments, "--format", "json")
    assert done.report["summary"]["crashed"] == 0
    return done


def run_while(work: Callable[[], Coroutine[object, object, None]], *arguments: str) -> Done:
    """Look at a cluster while something is done to it; both are over then."""
    with ThreadPoolExecutor(1) as pool:
        running = pool.submit(run_doctor, *arguments)
        # here and not in the thread: what a thread has started ends with it
        asyncio.run(work())
        return running.result()


def write_over(path: Path, cut: int) -> None:
    """Write a file as servers and editors do: it is cut off, and then the rest comes. Each cut is another one."""
    data = path.read_bytes()
    handle = os.open(path, os.O_WRONLY)
    try:
        os.ftruncate(handle, cut % len(data))
        os.pwrite(handle, data[cut % len(data) :], cut % len(data))
    finally:
        os.close(handle)


def test_files_that_are_written_while_they_are_read(origin: Path, tmp_path: Path) -> None:
    """Configurations, JWTs and meta.inf are written over all the time: that is never a broken file."""
    root = tmp_path / "lab"
    shutil.copytree(origin, root)
    nodes = [root / f"node{number}" for number in (1, 2, 3)]
    written = [nodes[0] / "nats.config", nodes[1] / "symphony.config"]
    written += sorted((nodes[2] / "accounts").glob("*.jwt"))
    written += sorted((nodes[1] / "storage").rglob("streams/*/meta.inf"))[:20]

    def step(number: int) -> None:
        for path in written:
            write_over(path, 7 * number + 1)

    arguments = [argument for node in nodes for argument in ("--node", str(node))]
    with meanwhile(step):
        for _ in range(RUNS):
            done = run_doctor(*arguments, "--offline")
            assert above_info(done) == []
            assert done.status in {0, 3}


def test_files_that_vanish_and_logs_that_rotate(origin: Path, tmp_path: Path) -> None:
    """A log is moved away and begun anew, scratch files and half-made streams come and go."""
    root = tmp_path / "lab"
    shutil.copytree(origin, root)
    nodes = [root / f"node{number}" for number in (1, 2, 3)]
    log = nodes[0] / "nats.log"
    lines = log.read_text().splitlines(keepends=True)
    streams = next((nodes[1] / "storage" / "jetstream").glob("A*/streams"))

    def step(number: int) -> None:
        log.rename(log.with_name(f"nats.log.2026.01.01.00.00.{number % 5:02}.000000000"))
        log.write_text("".join(lines[:20]))
        scratch = nodes[2] / "accounts" / f"scratch{number}.tmp"
        scratch.write_text("x")
        scratch.unlink()
        half = streams / f"half{number}"
        half.mkdir()
        (half / "meta.inf.tmp").write_text("{")
        shutil.rmtree(half)

    arguments = [argument for node in nodes for argument in ("--node", str(node))]
    with meanwhile(step):
        for _ in range(RUNS):
            done = run_doctor(*arguments, "--offline")
            assert above_info(done) == []
            assert done.status in {0, 3}


@pytest.fixture(scope="module")
def lab(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Lab]:
    """A healthy cluster of three."""
    made = asyncio.run(Lab.create(tmp_path_factory.mktemp("races") / "lab"))
    yield made
    asyncio.run(made.stop())


def arguments_of(lab: Lab) -> list[str]:
    nodes = [argument for node in lab.nodes for argument in ("--node", str(node.directory))]
    return [*nodes, "--creds", str(lab.system_credentials)]


def test_leaders_that_change_while_it_looks(lab: Lab) -> None:
    """The meta leader and the leader of a stream step down: what an election leaves contradictory is no fault."""
    owner = lab.keys.users[0].name
    stream = f"KV_{buckets.EXTENSION_BUCKETS[0]}"
    moved: list[str] = []

    async def step_down() -> None:
        for _ in range(3):
            with contextlib.suppress(LabError):
                async with lab.client(owner) as client:
                    await buckets.request(client, f"STREAM.LEADER.STEPDOWN.{stream}", {}, within=1)
                    moved.append(stream)
                async with lab.system_client() as system:
                    await buckets.request(system, "META.LEADER.STEPDOWN", {}, within=1)
        await lab.wait_healthy()

    for _ in range(RUNS):
        done = run_while(step_down, *arguments_of(lab), "--wait", "45s")
        assert above_info(done) == []
        assert done.status in {0, 3}
    assert moved


def test_a_server_that_restarts_while_it_looks(lab: Lab) -> None:
    """Whatever moment it is met in: it is one server, and when it is back nothing is left of it but in the logs."""

    async def restart() -> None:
        await lab.restart_node("node2")
        await lab.wait_healthy()

    for _ in range(RUNS):
        during = run_while(restart, *arguments_of(lab))
        # two starts of one server are not two servers of one name, and not two nodes
        assert not {"RT004", "QU003", "RT002"} & {each["code"] for each in during.report["findings"]}
        assert {node["name"] for node in during.report["cluster"]["nodes"]} == {"node1", "node2", "node3"}
        # that the others could not reach it for a while stays in their logs, and is true
        after = run_doctor(*arguments_of(lab), "--wait", "45s", "--ignore", "LG004")
        assert above_info(after) == []
