"""A server that loads its streams for long: it is waited for, and not restarted."""

from __future__ import annotations

import asyncio
import os
import time
from collections.abc import Callable
from typing import Any

import pytest

from symphony_doctor.lab import startup
from symphony_doctor.lab.cluster import Lab
from tests.support.diagnosing import Doctor
from tests.support.program import doctor

pytestmark = pytest.mark.cluster

WAIT = 60


def begin(lab: Lab, node: str) -> None:
    """Start a node, and wait until it loads the stream that it cannot get to the end of."""
    state = lab.node_state(node)
    log = lab.root / node / "nats.log"
    before = log.stat().st_size
    state.process = startup.start_server(lab.root, lab.state, state)
    lab.save()
    until = time.monotonic() + WAIT
    while "KV_symphony_roles'" not in log.read_text()[before:]:
        assert time.monotonic() < until, log.read_text()[-500:]
        time.sleep(0.05)


def errors(report: dict[str, Any]) -> list[tuple[str, str]]:
    return [(each["code"], each["title"]) for each in report["findings"] if each["cause"] is None]


def test_sv008_fault_stopped_again_and_again_while_it_loads(start: Callable[..., Lab]) -> None:
    """A message block that cannot be read for now, as on a very slow disk, keeps a server from being ready."""
    lab = start(nodes=3)
    asyncio.run(lab.stop_node("node2"))
    block = next((lab.root / "node2" / "storage").glob("jetstream/*/streams/KV_symphony_roles/msgs/1.blk"))
    content = block.read_bytes()
    block.unlink()
    os.mkfifo(block)

    begin(lab, "node2")
    titles = {"both": "node2 is still loading: the quorum is at risk", "files": "node2 is still loading"}
    for mode, title in titles.items():
        _, report = Doctor(lab).run(mode)
        [found] = [each for each in report["findings"] if each["cause"] is None]
        assert found["title"] == title
        assert "node2 is loading KV_symphony_roles." in found["detail"]
        assert "Wait until node2 " in found["remedies"][0]["title"]
        assert "do not restart" in found["remedies"][0]["title"]
    asked = doctor("ok-to-stop", "node2", *Doctor(lab).arguments("both"))
    assert asked.status == 1
    assert "node2 is still loading its streams" in asked.out

    for _ in range(2):
        asyncio.run(lab.stop_node("node2", kill=True))
        begin(lab, "node2")
    _, report = Doctor(lab).run("both")
    assert errors(report) == [("SV008", "node2 was stopped 2 times before it had loaded its streams")]

    asyncio.run(lab.stop_node("node2", kill=True))
    block.unlink()
    block.write_bytes(content)
    asyncio.run(lab.start_node("node2"))
    asyncio.run(lab.wait_healthy())
    _, report = Doctor(lab).run("both")
    # the starts that failed are over, now that one has worked
    assert errors(report) == []
