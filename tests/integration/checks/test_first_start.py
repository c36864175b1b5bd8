"""The first start of a cluster: the meta group expects a peer for each route of nats.config."""

from __future__ import annotations

import asyncio
import re
import shlex
import shutil
import subprocess
import time
from collections.abc import Callable
from typing import Any

import pytest

from symphony_doctor.lab.cluster import Lab
from tests.support.diagnosing import Doctor

pytestmark = pytest.mark.cluster


def found(lab: Lab, wanted: str) -> dict[str, Any]:
    """Return the root finding with this code as soon as there is one."""
    deadline = time.monotonic() + 90
    while True:
        _, report = Doctor(lab).run("both")
        findings: list[dict[str, Any]] = report["findings"]
        roots = [each for each in findings if each["code"] == wanted and each["cause"] is None]
        if roots:
            return roots[0]
        assert time.monotonic() < deadline, [(each["code"], each["title"]) for each in findings]


def each_node(lab: Lab, what: Callable[[str], Any]) -> None:
    for node in lab.nodes:
        asyncio.run(what(node.name))


ROUTE = re.compile(r"nats-route://127\.0\.0\.1:(\d+)")
AGAIN = r"nats-route://localhost:\1"
NOWHERE = ", ".join(f"nats-route://127.0.0.1:{port}" for port in (15, 16, 17, 18))


@pytest.mark.parametrize(
    ("more", "count", "code", "title"),
    [
        (
            r"\g<0>, nats-route://localhost:\1",
            0,
            "JS006",
            "The meta group waits for 4 peers, but the cluster has 3 nodes",
        ),
        (rf"\g<0>, {NOWHERE}", 1, "QU001", "Quorum is lost: 3 of 6 peers are up, 4 are needed"),
    ],
    ids=["each node under two addresses", "nodes that do not exist"],
)
def test_a_new_cluster_with_too_many_routes(
    more: str, count: int, code: str, title: str, start: Callable[..., Lab]
) -> None:
    """A new cluster waits for peers that never come, also with the routes corrected; the remedy lets it form."""
    lab = start(nodes=3)
    each_node(lab, lab.stop_node)
    before = {}
    for node in lab.nodes:
        shutil.rmtree(node.directory / "storage" / "jetstream")
        config = node.directory / "nats.config"
        before[node.name] = config.read_text()
        config.write_text(ROUTE.sub(more, before[node.name], count=count))
    each_node(lab, lab.start_node)

    finding = found(lab, code)
    assert finding["title"] == title
    remedy = finding["remedies"][-1]
    each_node(lab, lab.stop_node)
    for node in lab.nodes:
        (node.directory / "nats.config").write_text(before[node.name])
    moves = [line.removeprefix("sudo ") for line in remedy["commands"] if line.startswith("sudo mv ")]
    assert len(moves) == 3
    for line in moves:
        subprocess.run(shlex.split(line), check=True)
    each_node(lab, lab.start_node)
    # the seven buckets of Symphony are missing now, as on every new cluster of this lab
    assert found(lab, "JS005")["severity"] in {"error", "warning"}
