"""What goes on in a Symphony during a repair: clients write, and an instance that starts sets itself up."""

from __future__ import annotations

import asyncio
import contextlib
import json
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from itertools import cycle
from threading import Event

import nats.errors

from symphony_doctor.lab import buckets
from symphony_doctor.lab.errors import LabError
from tests.hosts.lab import HostLab
from tests.measure.remedies import contents
from tests.measure.remedies.contents import Name
from tests.untidy.data import ACCOUNTS

Key = tuple[Name, str]
"""A bucket, and the subject of a message that it has acknowledged. No subject is written twice."""

UNAVAILABLE = (LabError, nats.errors.Error, OSError)
_PAUSE = 0.33


@contextlib.contextmanager
def in_use(lab: HostLab, targets: Sequence[Name]) -> Iterator[set[Key]]:
    """Write to buckets of one account through every node until the block ends; give what was acknowledged."""
    acknowledged: set[Key] = set()
    ended = Event()

    async def work() -> None:
        writers = (_write(lab, each.name, targets, acknowledged, ended) for each in lab.nodes)
        await asyncio.gather(_follow_starts(lab, ended), *writers)

    with ThreadPoolExecutor(1) as pool:
        working = pool.submit(asyncio.run, work())
        try:
            yield acknowledged
        finally:
            ended.set()
        working.result()


async def _write(lab: HostLab, node: str, targets: Sequence[Name], acknowledged: set[Key], ended: Event) -> None:
    messages = enumerate(cycle(targets))
    while not ended.is_set():
        with contextlib.suppress(*UNAVAILABLE):
            async with contextlib.AsyncExitStack() as stack:
                async with asyncio.timeout(3):
                    client = await stack.enter_async_context(lab.client(targets[0][0], node))
                while client.is_connected and not ended.is_set():
                    number, bucket = next(messages)
                    subject = f"$KV.{bucket[1].removeprefix('KV_')}.{node}.{number}"
                    with contextlib.suppress(nats.errors.Error):
                        if "error" not in json.loads((await client.request(subject, b"x", timeout=1)).data):
                            acknowledged.add((bucket, subject))
                    await asyncio.sleep(_PAUSE)
        await asyncio.sleep(0 if ended.is_set() else 1)


async def _follow_starts(lab: HostLab, ended: Event) -> None:
    """An instance that starts is healthy, counts the nodes anew, and creates the system buckets that are missing."""
    async with asyncio.TaskGroup() as group:
        while not ended.is_set():
            for node in lab.state.nodes:
                if node.process and node.process.alive:
                    continue
                if (process := lab.process_of(node.address.name)).alive:
                    node.process = process
                    node.in_setup = False
                    node.degraded = False
                    lab.state.reported_replicas = None
                    lab.save()
                    group.create_task(_create_buckets(lab, ended))
            await asyncio.sleep(_PAUSE)


async def _create_buckets(lab: HostLab, ended: Event) -> None:
    while not ended.is_set():
        await asyncio.sleep(1)
        with contextlib.suppress(*UNAVAILABLE):
            await asyncio.wait_for(contents.create_missing(lab), 5)
            return


def extension_users(lab: HostLab) -> list[str]:
    """Return the accounts that have the buckets of extensions."""
    return [user.name for user in lab.keys.users if user.name not in ACCOUNTS]


def sample_buckets(lab: HostLab) -> set[Name]:
    """Return the buckets with data of their own that a new lab has."""
    own = {("symphony", buckets.system_stream(each)) for each in buckets.SYSTEM_BUCKETS}
    return own | {(user, f"KV_{each}") for user in extension_users(lab) for each in buckets.EXTENSION_BUCKETS}


async def stored(lab: HostLab, wanted: set[Name], node: str, responding: set[Name] | None = None) -> set[Key]:
    """Return the keys that a client of one node finds in these buckets. Add those that respond to ``responding``."""

    async def keys(bucket: Name) -> set[Key]:
        with contextlib.suppress(*UNAVAILABLE):
            async with asyncio.timeout(10), lab.client(bucket[0], node) as client:
                info = await buckets.request(client, f"STREAM.INFO.{bucket[1]}", {"subjects_filter": ">"}, within=5)
                if responding is not None:
                    responding.add(bucket)
                return {(bucket, each) for each in info["state"].get("subjects", ())}
        return set()

    return set().union(*await asyncio.gather(*map(keys, wanted)))
