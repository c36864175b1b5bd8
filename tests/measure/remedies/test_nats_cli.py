"""The stand-in of the nats command line does what the real one does, on real servers."""

from __future__ import annotations

import asyncio
import os
import subprocess
from pathlib import Path
from typing import Any

import pytest

from symphony_doctor.lab import buckets
from symphony_doctor.lab.cluster import Lab

from .hosts import find_nats, write_stand_in

pytestmark = [
    pytest.mark.cluster,
    pytest.mark.skipif(find_nats() is None, reason="the nats command line is not installed: put it on PATH"),
]

COMMANDS = (
    ("alice", "stream edit ORDERS --replicas 3 -f"),
    ("alice", "stream edit ORDERS --replicas 3"),
    ("alice", "stream edit --max-msgs 500 -f -- ORDERS"),
    ("alice", "kv edit ext_jobs --replicas 1"),
    ("alice", "kv edit ext_jobs --max-bucket-size 1000000"),
    ("alice", "kv edit absent --replicas 3"),
    ("alice", "stream info ORDERS"),
    ("alice", "stream info absent"),
    ("alice", "stream cluster step-down ORDERS -f"),
    ("system", "server list"),
    ("system", "server report jetstream"),
    ("system", "req --replies 0 --raw $SYS.REQ.CLAIMS.LIST "),
    ("system", "server cluster peer-remove absent -f"),
    ("alice", "no such command"),
)


def outcome(program: Path | str, folder: Path) -> list[tuple[str, bool, Any]]:
    """Run the commands on a new cluster: whether each succeeded, and what the streams are then."""

    async def configurations(lab: Lab) -> list[Any]:
        async with asyncio.timeout(60), lab.client("alice") as client:
            while True:
                answers = [await buckets.request(client, f"STREAM.INFO.{name}") for name in ("ORDERS", "KV_ext_jobs")]
                # a replica that is being filled cannot take the lead yet
                if all(each["current"] for answer in answers for each in answer["cluster"].get("replicas") or ()):
                    break
                await asyncio.sleep(0.1)
        return [[answer["config"][key] for key in ("num_replicas", "max_msgs", "max_bytes")] for answer in answers]

    async def run() -> list[tuple[str, bool, Any]]:
        async with Lab.running(folder / "lab", user_accounts=1) as lab:
            async with lab.client("alice") as client:
                config = {"name": "ORDERS", "subjects": ["ORDERS.>"], "num_replicas": 1}
                await buckets.create_streams(client, [config])
            done = []
            for account, command in COMMANDS:
                environment = os.environ | {
                    "HOME": str(folder),
                    "NATS_URL": ",".join(lab.urls()),
                    "NATS_CREDS": str(lab.credentials_of(account)),
                }
                process = await asyncio.create_subprocess_exec(
                    program, *command.split(" "), env=environment, stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL
                )
                done.append((command, await process.wait() == 0, await configurations(lab)))
            return done

    return asyncio.run(run())


def test_the_stand_in_changes_the_same(tmp_path: Path) -> None:
    real = find_nats()
    stand_in = tmp_path / "nats"
    assert real is not None
    write_stand_in(stand_in)
    for name in ("real", "other"):
        (tmp_path / name).mkdir()
    assert outcome(stand_in, tmp_path / "other") == outcome(real, tmp_path / "real")
