"""Streams whose blocks show every way in which a server removes messages, in another layout on one node."""

from __future__ import annotations

import asyncio
import contextlib
import random
import shutil
from collections.abc import Iterator
from pathlib import Path
from typing import Any, Final

import nats.errors
from nats.aio.client import Client

from symphony_doctor.lab import buckets, control
from symphony_doctor.lab.cluster import Lab

ACCOUNT: Final = "alice"

_SMALL_BLOCKS: Final = {"max_bytes": 120_000}
"""With this limit a block has 32 kB."""

STREAMS: Final[dict[str, dict[str, Any]]] = {
    "EVENTS": _SMALL_BLOCKS,
    "PACKED": _SMALL_BLOCKS | {"compression": "s2"},
    "RING": _SMALL_BLOCKS | {"max_msgs": 150},
    "LATEST": _SMALL_BLOCKS | {"max_msgs_per_subject": 2, "allow_rollup_hdrs": True},
    "PURGED": _SMALL_BLOCKS,
    "JOBS": _SMALL_BLOCKS | {"retention": "workqueue"},
    # a server compacts a block at once only if it has more than 2 MB
    "LARGE": {"max_msgs_per_subject": 1},
}

_PATIENCE: Final = 60.0


def folder_of(lab: Lab, node: str, stream: str) -> Path:
    """Return the directory of a stream on a node."""
    (found,) = lab.node(node).directory.glob(f"**/streams/{stream}")
    return found


def blocks_of(lab: Lab, node: str, stream: str) -> list[Path]:
    """Return the message blocks of a stream on a node that are not empty, in their order."""
    found = (each for each in folder_of(lab, node, stream).glob("msgs/*.blk") if each.stat().st_size)
    return sorted(found, key=lambda each: int(each.stem))


@contextlib.contextmanager
def changed(path: Path, content: bytes) -> Iterator[None]:
    """Give a file another content for a while."""
    before = path.read_bytes()
    path.write_bytes(content)
    try:
        yield
    finally:
        path.write_bytes(before)


def flipped(content: bytes, at: int, bit: int = 0) -> bytes:
    """Return the content with one other bit."""
    return content[:at] + bytes([content[at] ^ 1 << bit]) + content[at + 1 :]


async def create(client: Client) -> None:
    """Create the streams."""
    configs = ({"name": name, "subjects": [f"{name}.>"], "num_replicas": 3} | more for name, more in STREAMS.items())
    await buckets.create_streams(client, configs)


async def fill(lab: Lab, chance: random.Random) -> None:
    """Create the streams and use them. Between two rounds, node3 gets new copies from the others."""
    async with lab.client(ACCOUNT) as client:
        await create(client)
        await use(client, chance)
    await until_equal(lab)
    await lab.stop_node("node3")
    for each in (*(folder_of(lab, "node3", name) for name in STREAMS), *lab.node("node3").directory.glob("**/_js_")):
        shutil.rmtree(each)
    # after a restart the leaders have snapshots, and cannot send their logs from the start
    for name in ("node1", "node2"):
        await lab.stop_node(name)
    for name in ("node1", "node2", "node3"):
        await lab.start_node(name)
    await lab.wait_healthy()
    await until_equal(lab)
    async with lab.client(ACCOUNT) as client:
        await use(client, chance)
    await until_equal(lab)


async def use(client: Client, chance: random.Random, pause: float = 0.0) -> None:
    """Write to every stream, and delete, erase, purge and replace messages."""
    await asyncio.gather(*(_use(client, name, chance, pause) for name in STREAMS))


async def _use(client: Client, name: str, chance: random.Random, pause: float) -> None:
    is_large = name == "LARGE"
    for at in range(100 if is_large else 200):
        subject = f"{name}.{chance.randrange(60) if at % 10 == 0 or not is_large else 'hot'}"
        body = chance.randbytes(chance.randrange(40_000, 90_000)) if is_large else b"text " * chance.randrange(80)
        headers = {"Origin": str(at)} if at % 3 == 0 else None
        if name == "LATEST" and at % 40 == 39:
            headers = {"Nats-Rollup": "sub"}
        try:
            sequence = (await client.jetstream().publish(subject, body, headers=headers, timeout=10)).seq
        except nats.errors.Error:
            await asyncio.sleep(0.5)  # an election
            continue
        await asyncio.sleep(pause)
        if at % 9 == 8 and not is_large:
            # 2.10 writes an erased record into a compressed block as if it were plain
            erases = at % 2 == 0 and name != "PACKED"
            await _try(
                client,
                f"MSG.DELETE.{name}",
                f'{{"seq":{sequence - chance.randrange(8)},"no_erase":{str(not erases).lower()}}}',
            )
        if at == 150 and name in {"EVENTS", "PACKED", "JOBS"}:
            await _try(client, f"PURGE.{name}", f'{{"filter":"{subject}"}}')
            await _try(client, f"PURGE.{name}", f'{{"seq":{sequence - 140}}}')
        if at == 60 and name == "PURGED":
            await _try(client, f"PURGE.{name}", "")


async def _try(client: Client, request: str, body: str) -> None:
    """Send a request that may fail: the message can be gone already."""
    with contextlib.suppress(nats.errors.Error):
        await client.request(f"$JS.API.STREAM.{request}", body.encode(), timeout=10)


async def until_equal(lab: Lab) -> None:
    """Wait until all three servers report the same numbers for every stream."""

    async def difference() -> str | None:
        async with lab.system_client() as system:
            seen = await control.streams(system, expect=3)
        states: dict[tuple[str, str], list[tuple[int, int]]] = {}
        for accounts in seen.values():
            for account, streams in accounts.items():
                for name, each in streams.items():
                    if each["config"]["num_replicas"] == 3:
                        numbers = each["state"]["messages"], each["state"]["last_seq"]
                        states.setdefault((account, name), []).append(numbers)
        odd = {name: each for (_, name), each in states.items() if each != each[:1] * 3}
        return f"the copies differ: {odd}" if odd or not states else None

    await control.until(difference, within=_PATIENCE)


async def messages(lab: Lab) -> dict[str, set[int]]:
    """Return the sequences that clients can read, by stream."""
    found = {}
    async with lab.client(ACCOUNT) as client:
        for name in STREAMS:
            state = (await buckets.request(client, f"STREAM.INFO.{name}", {"deleted_details": True}))["state"]
            found[name] = set(range(state["first_seq"], state["last_seq"] + 1)) - set(state.get("deleted", ()))
    return found
