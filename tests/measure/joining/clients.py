"""Clients that work while their instance becomes a cluster: Symphony on each node, and a program that publishes."""

from __future__ import annotations

import asyncio
import contextlib
import json
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass, field

import nats.errors

from symphony_doctor.lab import buckets, control
from symphony_doctor.lab.cluster import Lab
from symphony_doctor.lab.errors import LabError
from symphony_doctor.model.policy import replicas_wanted

LIVE = "LIVE"
_PAUSE = 0.1
_FAILURES = (LabError, nats.errors.Error, TimeoutError, OSError, ValueError)


@dataclass
class Work:
    """What the clients did: messages that a stream acknowledged, and buckets that Symphony created."""

    acknowledged: set[int] = field(default_factory=set)
    created: int = 0
    refused: int = 0
    is_over: bool = False


@asynccontextmanager
async def busy(lab: Lab, account: str, *, replicas: int = 1, creates_buckets: bool = True) -> AsyncIterator[Work]:
    """Let Symphony create its buckets on every node that runs, and publish to ``LIVE``, until the block ends."""
    work = Work()
    async with lab.client(account) as client:
        config = {"name": LIVE, "subjects": [f"{LIVE}.>"], "storage": "file", "num_replicas": replicas}
        await buckets.create_streams(client, [config])
    tasks = [asyncio.create_task(_publish(lab, account, work))]
    if creates_buckets:
        tasks.append(asyncio.create_task(_symphony(lab, work)))
    try:
        yield work
    finally:
        # nats-py takes a cancellation for a timeout, so the loops have to end by themselves
        work.is_over = True
        await asyncio.gather(*tasks)


async def _symphony(lab: Lab, work: Work) -> None:
    """Create the system buckets with the replicas for as many nodes as are seen, as each instance does at its start."""
    while not work.is_over:
        for node in Lab.open(lab.root).nodes:
            if node.pid is not None:
                with contextlib.suppress(*_FAILURES):
                    await _create_buckets(lab, node.client_url, work)
        await asyncio.sleep(_PAUSE)


async def _create_buckets(lab: Lab, url: str, work: Work) -> None:
    async with control.connected(url, lab.system_credentials) as system:
        seen = len(await control.ping(system, "STATSZ", expect=9, window=0.2))
    async with control.connected(url, lab.credentials_of("symphony")) as client:
        for bucket in buckets.SYSTEM_BUCKETS:
            config = buckets.bucket_config(buckets.system_stream(bucket), replicas_wanted(seen))
            reply = await client.request(
                f"$JS.API.STREAM.CREATE.{config['name']}", json.dumps(config).encode(), timeout=2
            )
            if "error" in json.loads(reply.data):
                work.refused += 1
            else:
                work.created += 1


async def _publish(lab: Lab, account: str, work: Work) -> None:
    number = 0
    while not work.is_over:
        with contextlib.suppress(*_FAILURES):
            async with lab.client(account, "node1") as client:
                while not work.is_over:
                    number += 1
                    reply = await client.request(f"{LIVE}.{number}", b"%d" % number, timeout=2)
                    if "error" not in json.loads(reply.data):
                        work.acknowledged.add(number)
                    await asyncio.sleep(_PAUSE / 5)
        await asyncio.sleep(_PAUSE)


async def missing(lab: Lab, account: str, work: Work) -> set[int]:
    """Return the acknowledged messages that are not in the stream any more."""
    found: set[int] = set()
    async with lab.client(account) as client:
        state = (await buckets.request(client, f"STREAM.INFO.{LIVE}"))["state"]
        for sequence in range(state["first_seq"], state["last_seq"] + 1):
            answer = await buckets.request(client, f"STREAM.MSG.GET.{LIVE}", {"seq": sequence})
            found.add(int(answer["message"]["subject"].rpartition(".")[2]))
    return work.acknowledged - found
