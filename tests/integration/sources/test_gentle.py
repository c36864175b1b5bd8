"""``--gentle`` takes longer than the timeout, and still has the findings of a usual run."""

from __future__ import annotations

import asyncio
import os
import signal
from collections.abc import Callable
from typing import Any

import pytest

from symphony_doctor.lab import buckets
from symphony_doctor.lab.cluster import Lab
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.sources.nats.credentials import creds_file
from symphony_doctor.sources.node import store_state
from symphony_doctor.sources.node.directory import NodeDirectory
from symphony_doctor.sources.observation import NodeFiles
from symphony_doctor.sources.request import Request
from symphony_doctor.workflows.diagnose import new_secrets
from symphony_doctor.workflows.gather import observe
from tests.support.moving import above_info, meanwhile
from tests.support.program import Done, doctor

pytestmark = pytest.mark.cluster


def run(lab: Lab, *options: str) -> Done:
    nodes = (f"--node={each.directory}" for each in lab.nodes)
    return doctor("run", *nodes, f"--creds={lab.system_credentials}", "--format=json", *options, within=200)


def test_streams_that_change_during_the_pauses_cause_no_finding(start: Callable[..., Lab]) -> None:
    """Streams are created, written and deleted between the reading of the files and each round."""
    lab = start()

    async def change(number: int) -> None:
        async with lab.client(lab.keys.users[0].name) as client:
            await buckets.request(client, f"STREAM.CREATE.KV_n{number}", buckets.bucket_config(f"KV_n{number}", 3))
            for _ in range(20):
                await buckets.put(client, "$KV.n0.key", b"value", within=60)
                await asyncio.sleep(0.05)
            if number:
                await buckets.request(client, f"STREAM.DELETE.KV_n{number}", {})

    asyncio.run(change(0))
    with meanwhile(lambda number: asyncio.run(change(number))):
        done = run(lab, "--gentle")

    assert above_info(done) == []
    assert done.status == 0


def test_a_server_that_hangs_costs_no_evidence_of_the_others(start: Callable[..., Lab]) -> None:
    lab = start()
    process = lab.nodes[2].pid
    assert process is not None
    os.kill(process, signal.SIGSTOP)
    try:
        done = run(lab, "--gentle", "--timeout=2s")
    finally:
        os.kill(process, signal.SIGCONT)

    assert [each["nodes"] for each in done.findings("QU002")] == [["node3"]]
    assert [each["missing"] for each in done.report["cluster"]["nodes"][:2]] == [[], []]


def test_a_stream_that_is_deleted_before_the_meta_log_is_read_has_no_directory(
    start: Callable[..., Lab], monkeypatch: pytest.MonkeyPatch
) -> None:
    """Else it would look like a stream that the meta group does not know."""
    lab = start()
    read_states = store_state.with_states

    async def late(*arguments: Any, **options: Any) -> list[NodeFiles]:
        async with lab.client("alice") as client:
            await buckets.request(client, "STREAM.DELETE.KV_brief", {})
        return await read_states(*arguments, **options)

    async def scenario() -> Cluster:
        async with lab.client("alice") as client:
            await buckets.request(client, "STREAM.CREATE.KV_brief", buckets.bucket_config("KV_brief", 1))
        nodes = tuple(NodeDirectory(each.directory) for each in lab.nodes)
        request = Request(nodes, credentials=creds_file(lab.system_credentials, "--creds"), seconds=30)
        return await observe(request, new_secrets())

    monkeypatch.setattr(store_state, "is_needed", lambda *_: True)
    monkeypatch.setattr(store_state, "with_states", late)
    names = {each.name for node in asyncio.run(scenario()).nodes for each in node.stream_directories.get()}
    assert ("KV_brief" in names, "KV_symphony_roles" in names) == (False, True)
