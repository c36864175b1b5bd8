"""The example of docs/writing-a-repair.md, installed as a third party's package, repairs a real stream."""

import asyncio
import os

import pytest

from symphony_doctor.lab import buckets
from symphony_doctor.lab.cluster import Lab
from tests.support.examples import install_example

pytestmark = [pytest.mark.cluster, pytest.mark.extended]


@pytest.fixture
def lab(tmp_path):
    started = asyncio.run(Lab.create(tmp_path / "lab", nodes=3))
    yield started
    asyncio.run(started.stop())


async def create_stream(lab, name):
    async with lab.client("alice") as client:
        config = {"name": name, "subjects": [name], "num_replicas": 3, "max_msgs": 500}
        await buckets.request(client, f"STREAM.CREATE.{name}", config)
        await buckets.put(client, name, b"a line")


async def settings_and_count(lab, name):
    async with lab.client("alice") as client:
        info = await buckets.request(client, f"STREAM.INFO.{name}", {})
    return {**info["config"], "messages": info["state"]["messages"]}


def test_the_example_repairs_and_undoes_as_a_package_and_as_a_directory(lab, tmp_path, documented):
    site = install_example("writing-a-repair.md", ("acme_repairs.py", "pyproject.toml"), tmp_path)
    environment = {"PYTHONPATH": f"{site}{os.pathsep}{os.environ['PYTHONPATH']}"}
    for name in ("LOGS_web", "ORDERS"):
        asyncio.run(create_stream(lab, name))
    before = asyncio.run(settings_and_count(lab, "LOGS_web"))
    assert (before["compression"], before["messages"]) == ("none", 1)

    for loading in ({"environment": environment}, {"more": ("--checks-dir", "acme")}):
        repair = documented.run("ACME002", tmp_path, **loading)

        assert "fixed: Compress stream LOGS_web" in repair.out
        assert asyncio.run(settings_and_count(lab, "LOGS_web")) == {**before, "compression": "s2"}
        assert asyncio.run(settings_and_count(lab, "ORDERS"))["compression"] == "none"

        documented.run("fix undo", tmp_path, **loading)

        assert asyncio.run(settings_and_count(lab, "LOGS_web")) == before
