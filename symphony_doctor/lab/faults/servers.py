"""Faults of single servers."""

from __future__ import annotations

import os
import resource

from nats.aio.client import Client

from symphony_doctor.lab import buckets, control
from symphony_doctor.lab.errors import LabError
from symphony_doctor.lab.faults import common
from symphony_doctor.lab.faults.common import MadeFault
from symphony_doctor.lab.servers import LabServers

_WITHIN = 60.0
_SUBJECT = "lab.flood"
_CHUNK = bytes(512 * 1024)
_BATCH = 32
_MAX_BATCHES = 12
"""192 MB: a server gives up on a client for which it holds max_pending, 64 MB; sockets hold a few more."""


async def slow_consumers(lab: LabServers, name: str, *, count: str = "3") -> MadeFault:
    """Send messages to clients that do not read, until one node disconnects them."""
    async with lab.system_client(name) as system:
        for number in range(1, int(count) + 1):
            await _flood(lab, name, system, number)
    return MadeFault(f"{count} clients of {name} were too slow", nodes=(name,))


async def _flood(lab: LabServers, name: str, system: Client, target_count: int) -> None:
    """Publish to a client that does not read, until the node has counted ``target_count`` slow consumers."""
    account = lab.keys.users[0].name
    async with lab.client(account, name) as subscriber, lab.client(account, name) as publisher:
        await subscriber.subscribe(_SUBJECT)
        await subscriber.flush()
        transport = subscriber._transport._io_writer.transport  # type: ignore[union-attr]  # noqa: SLF001 - nats-py cannot pause
        transport.pause_reading()
        for _ in range(_MAX_BATCHES):
            for _ in range(_BATCH):
                await publisher.publish(_SUBJECT, _CHUNK)
            await publisher.flush()
            if await _slow_consumer_count(system, name) >= target_count:
                return
    raise LabError(f"{name} did not disconnect a client that does not read")


async def _slow_consumer_count(system: Client, name: str) -> int:
    answers = await control.ping(system, "VARZ", {"server_name": name, "exact_match": True}, expect=1)
    return int(answers.get(name, {}).get("slow_consumers", 0))


async def too_few_files(lab: LabServers, name: str, *, consumer: str = "") -> MadeFault:
    """Limit the open files of a server, so that one of its replicas is disabled.

    While the server can open no file, elections are forced: of a bucket, or of its durable ``consumer``. The limit is
    raised again as soon as the server's health check reports the error.
    """
    owner = common.user(lab, None)
    process = lab.node_state(name).process
    if process is None or not hasattr(resource, "prlimit"):
        raise LabError(f"cannot change the limit of open files of {name}")
    bucket = f"KV_{buckets.EXTENSION_BUCKETS[0]}"
    step_down = f"CONSUMER.LEADER.STEPDOWN.{bucket}.{consumer}" if consumer else f"STREAM.LEADER.STEPDOWN.{bucket}"
    soft_limit, hard_limit = resource.prlimit(process.pid, resource.RLIMIT_NOFILE)
    async with lab.system_client(common.others(lab, name)[0]) as system, lab.client(owner.name) as client:

        async def provoke_error() -> str | None:
            """Return ``None`` if the server reports the error. Otherwise, force an election and complain."""
            answers = await control.ping(system, "HEALTHZ", {"details": True}, expect=3)
            health = answers.get(name) or {}
            if "too many open files" in str(health):
                return None
            resource.prlimit(process.pid, resource.RLIMIT_NOFILE, (_first_free_descriptor(process.pid), hard_limit))
            try:
                await buckets.request(client, step_down, within=3)
            except LabError as error:
                return str(error)
            return f"{name} reports {health}"

        try:
            await control.until(provoke_error, within=_WITHIN, every=1.0)
        finally:
            resource.prlimit(process.pid, resource.RLIMIT_NOFILE, (soft_limit, hard_limit))
    return MadeFault(f"{name} had too few open files", nodes=(name,), stream=bucket)


def _first_free_descriptor(pid: int) -> int:
    """Return the number that the next file of a process would get. With that as its limit, it can open none."""
    descriptors = {int(name) for name in os.listdir(f"/proc/{pid}/fd")}  # noqa: PTH208 - their numbers alone
    return next(number for number in range(len(descriptors) + 1) if number not in descriptors)
