"""A stream with messages, and a copy of it that lacks some."""

from __future__ import annotations

import os
from collections.abc import Iterable

from symphony_doctor.formats.nats import highway_hash, message_block
from symphony_doctor.lab import buckets, layout
from symphony_doctor.lab.cluster import Lab
from tests.measure.remedies import contents

MESSAGES = 80


async def fill(lab: Lab, stream: str, **settings: object) -> None:
    """Create a stream with several message blocks: the server makes them small if max_bytes is."""
    async with lab.client("alice") as client:
        await buckets.create_streams(client, [contents.configuration(stream, 3) | {"max_bytes": 120_000} | settings])
        for number in range(MESSAGES):
            await buckets.put(client, f"{stream}.{number}", os.urandom(1200))


async def damage(lab: Lab, node: str, streams: Iterable[str]) -> None:
    """Cut a block in the middle of some streams in half."""
    await lab.stop_node(node)
    for stream in streams:
        (block,) = (lab.node(node).directory / layout.STORAGE).glob(f"jetstream/*/streams/{stream}/msgs/2.blk")
        os.truncate(block, block.stat().st_size // 2)
    await lab.start_node(node)
    await lab.wait_healthy()


async def drop_message(lab: Lab, node: str, stream: str, sequence: int) -> None:
    """Delete a message from one replica only, by a tombstone in its last block."""
    await lab.stop_node(node)
    (directory,) = (lab.node(node).directory / layout.STORAGE).glob(f"jetstream/*/streams/{stream}/msgs")
    block = max(directory.glob("*.blk"), key=lambda path: int(path.stem))
    head = message_block.RECORD_HEAD.pack(message_block.EMPTY_RECORD_BYTES, message_block.TOMBSTONE | sequence, 0, 0)
    checksum = highway_hash.checksum(message_block.checksum_key(stream, int(block.stem)), head[4:20])
    block.write_bytes(block.read_bytes() + head + checksum)
    (directory / "index.db").unlink(missing_ok=True)
    await lab.start_node(node)
    await lab.wait_healthy()
