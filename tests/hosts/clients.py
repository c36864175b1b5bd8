"""A client that writes to a cluster on hosts, and its data after a restart of all nodes."""

from __future__ import annotations

import asyncio
import contextlib
import threading
from collections.abc import Iterator
from itertools import count

from symphony_doctor.lab import buckets
from symphony_doctor.lab.errors import LabError

from .lab import HostLab

BUCKET = buckets.EXTENSION_BUCKETS[0]


@contextlib.contextmanager
def writing(lab: HostLab, node: str = "node2") -> Iterator[list[int]]:
    """Let a client write through a node until the block ends; give the keys that were acknowledged."""
    acknowledged: list[int] = []
    stop = threading.Event()

    async def write() -> None:
        async with lab.client("alice", node) as client:
            for number in count():
                if stop.is_set():
                    return
                with contextlib.suppress(LabError):
                    await buckets.put(client, f"$KV.{BUCKET}.written.{number}", b"x", within=2.0)
                    acknowledged.append(number)
                await asyncio.sleep(0.02)

    thread = threading.Thread(target=lambda: asyncio.run(write()))
    thread.start()
    try:
        yield acknowledged
    finally:
        stop.set()
        thread.join()


async def stored(lab: HostLab) -> set[int]:
    async with lab.client("alice") as client:
        wanted = {"subjects_filter": f"$KV.{BUCKET}.written.*"}
        info = await buckets.request(client, f"STREAM.INFO.KV_{BUCKET}", wanted)
    return {int(each.rpartition(".")[2]) for each in info["state"].get("subjects", ())}


def restart_all(lab: HostLab) -> None:
    lab.follow_services()
    for name in lab.machines:
        asyncio.run(lab.restart_node(name))
        asyncio.run(lab.wait_healthy())
