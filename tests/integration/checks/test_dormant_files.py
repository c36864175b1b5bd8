"""A file that is damaged under a running server, which has not read it since."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Callable

import pytest

from symphony_doctor.lab.cluster import Lab
from tests.support.fixing import Repairer

pytestmark = pytest.mark.cluster

MESSAGES = 5


async def fill(lab: Lab) -> None:
    async with lab.client("alice") as client:
        jetstream = client.jetstream(timeout=30)
        await jetstream.add_stream(name="SINGLE", subjects=["single"], num_replicas=1)
        for _ in range(MESSAGES):
            await jetstream.publish("single", b"kept")


def test_the_only_replica_gets_its_configuration_back_without_a_restart(start: Callable[..., Lab]) -> None:
    lab = start(nodes=3)
    asyncio.run(fill(lab))
    (file,) = (path for node in lab.nodes for path in node.directory.glob("storage/*/*/streams/SINGLE/meta.inf"))
    file.write_bytes(file.read_bytes()[:40])
    doctor = Repairer(lab)
    (finding,) = (each for each in doctor.run("both")[1]["findings"] if each["code"] == "JS010")
    assert finding["remedies"][0]["action"] == "stream.resubmit"

    doctor.fix("--select", "JS010", "--temporary-keys", "--yes")

    assert json.loads(file.read_text())["name"] == "SINGLE"
    assert "JS010" not in {each["code"] for each in doctor.run("both")[1]["findings"]}
