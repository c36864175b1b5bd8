"""The example of docs/writing-a-repair.md, installed as a third party's package, repairs a real stream."""

import asyncio
import os
import re
import shlex

import pytest

from symphony_doctor.lab import buckets
from symphony_doctor.lab.cluster import Lab
from tests.support.examples import example_file, install_example
from tests.support.program import doctor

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


def test_the_command_on_the_screen_applies_an_action_of_a_directory(lab, tmp_path):
    directory = tmp_path / "acme"
    directory.mkdir()
    (directory / "acme_repairs.py").write_text(example_file("writing-a-repair.md", "acme_repairs.py"))
    asyncio.run(create_stream(lab, "LOGS_web"))
    access = ("--node", lab.nodes[0].directory, "--creds", lab.system_credentials)
    screen = doctor("run", *access, "--checks-dir", directory).out
    offer = re.search(r"symphony-doctor (fix --select ACME002.*)", screen)[1]

    repair = doctor(*shlex.split(offer), "--yes", "--journal", tmp_path / "journal")

    assert repair.status == 0, repair.out + repair.err
    assert asyncio.run(settings_and_count(lab, "LOGS_web"))["compression"] == "s2"
