"""The clients and the operator of a cluster in Docker Compose or Kubernetes."""

from __future__ import annotations

import asyncio
import contextlib
import shlex
from collections.abc import AsyncIterator, Iterator
from concurrent.futures import ThreadPoolExecutor
from itertools import count, cycle
from threading import Event

from nats.aio.client import Client

from symphony_doctor.lab import buckets, control, http
from symphony_doctor.lab.errors import LabError
from tests.measure.following.screens import Screen, changes, next_offer, transcript_of
from tests.measure.following.symphony import UNAVAILABLE
from tests.support.kubernetes import wait
from tests.support.pod_nodes import PODS
from tests.support.program import doctor
from tests.support.volumes import (
    Installation,
)

LOST = PODS[2]
BUCKET = buckets.EXTENSION_BUCKETS[0]
MAX_COMMANDS = 3


@contextlib.asynccontextmanager
async def connected(site: Installation, account: str, node: str) -> AsyncIterator[Client]:
    address = site.address(node)
    # the client would try again for minutes
    if not await http.sends_greeting(address, 4222):
        await asyncio.sleep(0.1)
        raise ConnectionError(f"{node} does not respond")
    async with (
        asyncio.timeout(15),
        control.connected(f"nats://{address}:4222", site.lab.credentials_of(account)) as client,
    ):
        yield client


@contextlib.contextmanager
def writing(site: Installation) -> Iterator[set[str]]:
    """Write new keys through the nodes in turn until the block ends; give those that were acknowledged."""
    acknowledged: set[str] = set()
    ended = Event()

    async def write() -> None:
        numbers = count()
        nodes = cycle(PODS)
        while not ended.is_set():
            with contextlib.suppress(*UNAVAILABLE):
                async with connected(site, "alice", next(nodes)) as client:
                    for _ in range(5):
                        subject = f"$KV.{BUCKET}.written.{next(numbers)}"
                        await buckets.put(client, subject, b"x", within=1)
                        acknowledged.add(subject)
                        await asyncio.sleep(0.1)

    with ThreadPoolExecutor(1) as pool:
        writer = pool.submit(asyncio.run, write())
        try:
            yield acknowledged
        finally:
            ended.set()
        writer.result()


def is_whole(site: Installation) -> bool:
    """Tell whether a client can write through each node, and all servers are healthy and have each bucket."""

    async def look() -> None:
        for node in PODS:
            async with connected(site, "alice", node) as client:
                await buckets.put(client, f"$KV.{BUCKET}.seen", b"x", within=2)
        # this also gives the meta group an entry: while it is idle, NATS 2.10 can call a restarted node not current
        async with connected(site, "bob", LOST) as client:
            await buckets.request(client, "STREAM.CREATE.KV_new", buckets.bucket_config("KV_new", 3), within=5)
            await buckets.request(client, "STREAM.DELETE.KV_new", within=5, attempt=5)
        async with connected(site, "system", PODS[0]) as system:
            health = await control.ping(system, "HEALTHZ", expect=len(PODS))
        unhealthy = {node: health.get(node) for node in PODS if health.get(node, {}).get("status") != "ok"}
        if unhealthy:
            raise LabError(f"HEALTHZ: {unhealthy}")

    try:
        asyncio.run(look())
    except UNAVAILABLE as error:
        print(repr(error))  # noqa: T201
        return False
    return True


async def replicas_of(site: Installation) -> list[dict[tuple[str, str], tuple[int, int]]]:
    """Return for each server the messages and the last sequence of its streams, without mirrors."""
    async with connected(site, "system", PODS[0]) as system:
        servers = await control.streams(system, expect=len(PODS))
    replicas = []
    for node in PODS:
        replicas.append({})
        for account, streams in servers.get(node, {}).items():
            for name, stream in streams.items():
                if "mirror" not in stream["config"]:
                    replicas[-1][account, name] = (stream["state"]["messages"], stream["state"]["last_seq"])
    return replicas


async def keys_of(site: Installation) -> set[str]:
    async with connected(site, "alice", LOST) as client:
        info = await buckets.request(client, f"STREAM.INFO.KV_{BUCKET}", {"subjects_filter": ">"})
    return set(info["state"]["subjects"])


def environment_of(site: Installation) -> dict[str, str]:
    return {**site.environment, "XDG_STATE_HOME": str(site.folder / "state")}


def type_command(site: Installation, command: str) -> Screen:
    """Run a command, and agree to all that it would ask."""
    answers = ["--yes", f"--yes-destructive={LOST}"] if changes(command) else []
    done = doctor(*shlex.split(command), *answers, environment=environment_of(site), directory=site.folder, within=600)
    return Screen(command, done.err + done.out, done.status)


def follow(site: Installation, first: str, until: str = "") -> list[Screen]:
    """Type what the screens offer, up to a repair. With ``until``, stop before an offer that begins with it."""
    screens = [type_command(site, first)]
    while len(screens) < MAX_COMMANDS and not changes(screens[-1].command):
        command = next_offer(screens)
        if command is None or not command.startswith(("run", "fix")) or (until and command.startswith(until)):
            break
        screens.append(type_command(site, command))
    print(transcript_of(screens))  # noqa: T201
    return screens


@contextlib.contextmanager
def surviving(site: Installation) -> Iterator[None]:
    """Let clients write during the block. Then require all their keys on three equal replicas, also after restarts."""
    wait(lambda: is_whole(site), "a healthy cluster")
    streams = asyncio.run(replicas_of(site))[0].keys()
    keys = asyncio.run(keys_of(site))
    with writing(site) as acknowledged:
        wait(lambda: bool(acknowledged), "a write")
        yield
        wait(lambda: is_whole(site), "a repaired cluster")
        for node in PODS:
            site.restart(node)
            wait(lambda: is_whole(site), f"a healthy cluster after the restart of {node}")

    def are_equal() -> bool:
        first, *others = asyncio.run(replicas_of(site))
        return first.keys() == streams and others == [first, first]

    wait(are_equal, "three equal replicas")
    assert keys | acknowledged <= asyncio.run(keys_of(site))
    accounts = [{path.name for path in site.volume(node).glob("accounts/*.jwt")} for node in (PODS[0], LOST)]
    assert accounts[0] == accounts[1]


def assert_healthy(site: Installation) -> None:
    arguments = ("run", site.access, "--ignore=K8003", "--wait=1m")
    done = doctor(*arguments, environment=environment_of(site), directory=site.folder)
    assert done.status == 0, done.out
