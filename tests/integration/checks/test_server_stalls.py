"""Servers that get too little processor time or memory."""

from __future__ import annotations

import asyncio
import os
import re
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from datetime import UTC, datetime
from pathlib import Path

import pytest
from nats.aio.client import Client
from nats.js.api import StorageType

from symphony_doctor.lab import buckets, layout
from symphony_doctor.lab.cluster import Lab
from tests.support.diagnosing import Doctor

pytestmark = pytest.mark.cluster

GROUPS = Path("/sys/fs/cgroup")
CPU = (
    (GROUPS / "cpu", {"cpu.cfs_period_us": "1000000", "cpu.cfs_quota_us": "50000"}),
    (GROUPS, {"cpu.max": "50000 1000000"}),
)
"""Where both versions of cgroups keep CPU limits, and how a twentieth of a processor is written there."""
MEMORY = ((GROUPS / "memory", {"memory.limit_in_bytes": "-1"}), (GROUPS, {"memory.max": "max"}))
"""The same for memory, without a limit at first."""


@contextmanager
def limited(places: Iterable[tuple[Path, dict[str, str]]]) -> Iterator[Path]:
    """Give a cgroup with these limits."""
    for parent, limits in places:
        group = parent / f"symphony-doctor-{os.getpid()}"
        try:
            group.mkdir()
            for file, limit in limits.items():
                # only Linux makes the files of a cgroup
                with (group / file).open("r+") as setting:
                    setting.write(limit)
        except OSError:
            if group.is_dir():
                group.rmdir()
            continue
        yield group
        for process in (group / "cgroup.procs").read_text().split():
            (parent / "cgroup.procs").write_text(process)
        group.rmdir()
        return
    pytest.skip("needs root and a cgroup that can be written")


def has_stalled(log: Path, line: str) -> bool:
    """Tell whether the server wrote such a line three times, over at least 11 seconds."""
    times = re.findall(rf"\] (\S+ \S+)\.\d+ \[WRN\] .*{line}", log.read_text())
    reported = [datetime.strptime(each, "%Y/%m/%d %H:%M:%S").replace(tzinfo=UTC) for each in times]
    return len(reported) >= 3 and (reported[-1] - reported[0]).total_seconds() >= 11


async def starve(lab: Lab, group: Path) -> None:
    """Take the processor time from a server that has work to do, until it has stalled for a while."""
    server = lab.node_state("node2").process
    log = lab.node("node2").directory / layout.NATS_LOG
    assert server is not None
    deadline = time.monotonic() + 120
    client = Client()
    # each message is compared with all of these subscriptions, and delivered to none
    await client.connect(lab.urls("node2"), user_credentials=str(lab.credentials_of("alice")), no_echo=True)
    try:
        for _ in range(2000):
            await client.subscribe("load")
        await client.flush()
        (group / "cgroup.procs").write_text(str(server.pid))
        while not has_stalled(log, "Readloop processing time"):
            assert time.monotonic() < deadline
            for _ in range(3000):
                await client.publish("load")
            await client.flush(timeout=60)
    finally:
        await client.close()


async def list_many_subjects(lab: Lab, group: Path) -> str:
    """Ask a starved server for all subjects of a large stream, until that took long for a while; return its name."""
    deadline = time.monotonic() + 120
    async with lab.client("alice") as client:
        stream = client.jetstream(timeout=30)
        await stream.add_stream(name="large", subjects=["large.>"], num_replicas=3)
        for number in range(100_000):
            await client.publish(f"large.{number}")
        await client.flush()
        found = (await stream.stream_info("large")).cluster
        assert found is not None
        leader = str(found.leader)
        server = lab.node_state(leader).process
        log = lab.node(leader).directory / layout.NATS_LOG
        assert server is not None
        (group / "cgroup.procs").write_text(str(server.pid))
        while not has_stalled(log, "took too long"):
            assert time.monotonic() < deadline
            await client.request("$JS.API.STREAM.INFO.large", b'{"subjects_filter": ">"}', timeout=60)
    return leader


def test_sv009_fault_single_requests_take_long(start: Callable[..., Lab]) -> None:
    """It reads all that clients send, and is slow only where it has much to do for one of them."""
    lab = start(nodes=3)
    with limited(CPU) as group:
        leader = asyncio.run(list_many_subjects(lab, group))
        _, report = Doctor(lab).run("files")
    (finding,) = report["findings"]
    assert (finding["code"], finding["severity"], finding["nodes"]) == ("SV009", "warning", [leader])
    assert finding["title"].startswith(f"{leader} takes seconds")
    assert "because of its CPU limit" in finding["title"]


def test_sv009_fault_a_cpu_limit(start: Callable[..., Lab]) -> None:
    """A server with too little processor time stalls as soon as clients work."""
    lab = start(nodes=3)
    with limited(CPU) as group:
        asyncio.run(starve(lab, group))
        _, report = Doctor(lab).run("files")
    (finding,) = report["findings"]
    assert (finding["code"], finding["severity"], finding["nodes"]) == ("SV009", "error", ["node2"])
    assert finding["title"].endswith("because of its CPU limit")


async def fill(lab: Lab, group: Path) -> None:
    """Store messages in the memory of a server, and give it hardly more than it uses."""
    server = lab.node_state("node2").process
    assert server is not None
    (group / "cgroup.procs").write_text(str(server.pid))
    client = Client()
    await client.connect(lab.urls("node2"), user_credentials=str(lab.credentials_of("alice")))
    try:
        jetstream = client.jetstream()
        await jetstream.add_stream(name="cache", subjects=["cache"], storage=StorageType.MEMORY, num_replicas=3)
        for _ in range(100):
            await buckets.put(client, "cache", bytes(500_000), within=60)
    finally:
        await client.close()
    figures = dict(line.split() for line in (group / "memory.stat").read_text().splitlines())
    used = int(figures.get("total_rss") or figures["anon"])
    limit = next(group / file for file in ("memory.max", "memory.limit_in_bytes") if (group / file).exists())
    limit.write_text(str(used * 102 // 100))


def test_sv012_fault_a_memory_limit(start: Callable[..., Lab]) -> None:
    """The server still works, and the next messages would end it."""
    lab = start(nodes=3)
    with limited(MEMORY) as group:
        asyncio.run(fill(lab, group))
        _, report = Doctor(lab).run("files")
    (finding,) = report["findings"]
    assert (finding["code"], finding["severity"], finding["nodes"]) == ("SV012", "warning", ["node2"])
