"""The checks and remedies that concern backups, on a real cluster with real backups."""

from __future__ import annotations

import asyncio
import json
import shlex
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from symphony_doctor.changes.jetstream.closing import for_replacement
from symphony_doctor.lab import buckets, identity
from symphony_doctor.lab.cluster import Lab
from tests.support.program import Done, doctor

pytestmark = pytest.mark.cluster

BUCKET = "KV_symphony_roles"


@pytest.fixture(scope="module")
def lab(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Lab]:
    made = asyncio.run(Lab.create(tmp_path_factory.mktemp("advice") / "lab", user_accounts=1))
    try:
        yield made
    finally:
        asyncio.run(made.stop())


@pytest.fixture
def inventory(lab: Lab, tmp_path: Path) -> Path:
    nodes = "".join(f"[nodes.{node.name}]\ndir = {json.dumps(str(node.directory))}\n" for node in lab.nodes)
    path = tmp_path / "symphony-doctor.toml"
    path.write_text(f'backups = "saved"\ncreds = {json.dumps(str(lab.system_credentials))}\n{nodes}')
    return path


def run(inventory: Path, codes: str, *more: str) -> Done:
    return doctor("run", "--inventory", inventory, "--select", codes, "--timeout", "60s", *(more or ("--json",)))


def until(look: Callable[[], Done], status: int) -> Done:
    """Look until the exit status is a certain one: followers apply a change a moment after their leader."""
    end = time.monotonic() + 300
    while (done := look()).status != status:
        assert time.monotonic() < end, done.out
    return done


def paste(finding: dict[str, Any], inventory: Path) -> None:
    """Run the first remedy, and agree to its plan."""
    (line,) = finding["remedies"][0]["commands"]
    program, *arguments = shlex.split(line)
    done = doctor(*arguments, "--yes", "--timeout", "60s", "--journal", inventory.parent / "journal", within=600)
    assert (program, done.status) == ("symphony-doctor", 0), done.out + done.err


def save(inventory: Path) -> None:
    journal = ("--journal", inventory.parent / "journal")
    done = doctor("backup", "save", "--inventory", inventory, "--temporary-keys", "--yes", *journal, within=600)
    assert done.status == 0, done.out + done.err


def ask(lab: Lab, user: str, subject: str, *body: dict[str, Any]) -> dict[str, Any]:
    async def request() -> dict[str, Any]:
        async with lab.client(user) as client:
            return await buckets.request(client, subject, *body)

    return asyncio.run(request())


@pytest.mark.extended
def test_bk001_fault_no_backup_was_saved(inventory: Path) -> None:
    """The printed command saves one. The finding goes, also in a bundle, and returns with a lower threshold."""
    (finding,) = run(inventory, "BK001").findings("BK001")
    assert finding["title"] == f"Backup directory {inventory.parent / 'saved'} does not exist"
    paste(finding, inventory)
    assert run(inventory, "BK001").check("BK001")["status"] == "passed"

    bundle = inventory.parent / "bundle.tar.gz"
    doctor("bundle", "collect", "--inventory", inventory, "--anonymize", "--samples", "1", "--output", bundle)
    done = doctor("run", "--no-inventory", "--bundle", bundle, "--select", "BK001", "--json")
    assert done.check("BK001")["status"] == "passed"

    inventory.write_text(inventory.read_text() + "[thresholds.BK001]\nmost_hours = 0\n")
    done = run(inventory, "BK001", "--format", "prometheus")
    assert ('code="BK001"' in done.out, "backup_timestamp_seconds{" in done.out) == (True, True)


def test_js005_fault_the_printed_restore_brings_the_bucket_back(lab: Lab, inventory: Path) -> None:
    """A system bucket is deleted, and the next backup lacks it. The remedy names the backup before."""
    before = ask(lab, "symphony", f"STREAM.INFO.{BUCKET}")["state"]
    save(inventory)
    ask(lab, "symphony", f"STREAM.DELETE.{BUCKET}")
    until(lambda: run(inventory, "JS005"), 1)
    save(inventory)
    paste(until(lambda: run(inventory, "JS005"), 1).findings("JS005")[0], inventory)
    until(lambda: run(inventory, "JS005"), 0)
    after = ask(lab, "symphony", f"STREAM.INFO.{BUCKET}")["state"]
    assert (after["messages"], after["last_seq"]) == (before["messages"], before["last_seq"]) != (0, 0)


def test_js035_fault_a_stream_is_left_closed(lab: Lab, inventory: Path) -> None:
    """The stream is closed as a restore does it before it replaces the stream. The next restore opens it."""
    user = identity.user_name(0)
    stream = "KV_ext_jobs"
    save(inventory)
    config = ask(lab, user, f"STREAM.INFO.{stream}")["config"]
    ask(lab, user, f"STREAM.UPDATE.{stream}", for_replacement(config))
    (finding,) = until(lambda: run(inventory, "JS035"), 1).findings("JS035")
    assert finding["title"] == f"The restore of stream {stream} is not finished"

    options = ("--inventory", inventory, "--temporary-keys", "--yes", "--journal", inventory.parent / "journal")
    doctor("backup", "restore", "--account", user, *options, within=600)
    until(lambda: run(inventory, "JS035"), 0)
    assert ask(lab, user, f"STREAM.INFO.{stream}")["config"]["subjects"] == config["subjects"]
