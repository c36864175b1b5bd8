"""Routes that break while both servers run, and leaders that change all the time."""

from __future__ import annotations

import asyncio
import re
import shutil
import subprocess
import time
from collections.abc import Callable
from pathlib import Path

import pytest

from symphony_doctor.lab import control, layout, leadership
from symphony_doctor.lab.cluster import Lab
from symphony_doctor.lab.errors import LabError
from tests.support.diagnosing import Doctor

pytestmark = pytest.mark.cluster

SS = shutil.which("ss")


def cut(pid: int) -> None:
    """End all connections of a process, as a firewall does that forgets them."""
    assert SS is not None
    listed = subprocess.run([SS, "-tnpH", "state", "established"], capture_output=True, text=True, check=True).stdout
    for line in listed.splitlines():
        if f"pid={pid}," in line:
            subprocess.run([SS, "-K", f"src {line.split()[2]}"], capture_output=True, check=False)


@pytest.mark.skipif(SS is None, reason="needs ss")
def test_rt010_fault_connections_are_cut(start: Callable[..., Lab]) -> None:
    """Between two cuts all routes are up, and the cluster looks healthy."""
    lab = start(nodes=3)
    server = lab.node_state("node2").process
    log = lab.node("node2").directory / layout.NATS_LOG
    assert server is not None

    def losses() -> int:
        moments = re.findall(r":(\d\d:\d\d)\.\d+ \[INF\] .* - Router connection closed: Read Error", log.read_text())
        return len(set(moments))

    async def lose() -> None:
        before = losses()
        cut(server.pid)

        async def complaint() -> str | None:
            return None if losses() > before else "node2 loses its routes"

        await control.until(complaint, within=5)
        # connections that break within five seconds of each other count as one loss
        await asyncio.sleep(5.5)

    # a loss in the first second of the other server can be that of its restart, and does not count
    time.sleep(2)
    for _ in range(3):
        try:
            asyncio.run(lose())
        except LabError:
            pytest.skip("the kernel does not let ss end connections")
    asyncio.run(lab.wait_healthy())
    (finding,) = Doctor(lab).run("both")[1]["findings"]
    assert (finding["code"], finding["severity"]) == ("RT010", "warning")
    assert finding["title"].startswith("The routes of node2 broke 3 times")


@pytest.mark.extended
def test_js019_fault_elections(start: Callable[..., Lab], tmp_path: Path) -> None:
    """The meta group has a leader at each look, and another one each time."""
    lab = start(nodes=3)
    for name in ("node1", "node2", "node3") * 3:
        asyncio.run(leadership.move_meta_leader(lab, name))
    asyncio.run(lab.wait_healthy())
    assert Doctor(lab).run("both")[1]["findings"] == [], "it has not lasted long"
    inventory = tmp_path / "symphony-doctor.toml"
    inventory.write_text("[thresholds.JS019]\nlasts_seconds = 0\n", encoding="utf-8")
    (finding,) = Doctor(lab).run("both", "--inventory", str(inventory))[1]["findings"]
    assert (finding["code"], finding["severity"]) == ("JS019", "warning")
    assert re.fullmatch(r"The meta group elected \d+ leaders in 1 minute", finding["title"])
