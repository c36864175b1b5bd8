"""The repair of a snapshot that a server before NATS 2.15 has made of a stream in use.

The server lists the blocks, reads them one by one, and writes the index last (filestore.go, ``streamSnapshot``).

- If it removes a block that it has read, its list shifts, and it skips the next block (``removeMsgBlockFromList``).
- A restore ignores an index that is newer than the blocks. Overwritten values then count against the stream's limits,
  and displace the oldest keys.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable

from symphony_doctor.changes.backup.live_messages import read_unordered
from symphony_doctor.changes.jetstream.client import JetStreamClient
from symphony_doctor.formats.nats.archive_writing import TarWriter
from symphony_doctor.formats.nats.block_index import IndexedBlock
from symphony_doctor.formats.nats.s2 import S2Error
from symphony_doctor.formats.nats.stream_archive import Archive, ArchiveEntry


def skipped_blocks(archive: Archive, last: int) -> list[IndexedBlock]:
    """Return the blocks up to the sequence ``last`` that a tar file lacks, by its own index. Raises ``S2Error``."""
    return [block for block in _indexed_blocks(archive, last) if block.number not in archive.blocks]


async def repair_tar(
    client: JetStreamClient, stream: str, archive: Archive, last: int, write: Callable[[bytes], object]
) -> None:
    """Write a corrected copy of ``archive``, a snapshot in the tar format that a server has made of a stream in use.

    Such a snapshot can lack whole blocks, which are read from the live stream, and can have deleted messages, which
    are left out. The copy has exactly the messages up to the sequence ``last`` that the stream had at the end of the
    snapshot. ``write`` gets its bytes. Raises ``RequestFailed`` and ``S2Error``.
    """
    blocks = await asyncio.to_thread(_indexed_blocks, archive, last)
    writer = await asyncio.to_thread(TarWriter, archive, write, stream)
    last_message_sequence = 0
    for block in blocks:
        if block.number in archive.blocks:
            last_in_block = await asyncio.to_thread(_copy_block, archive, writer, block, last)
        else:
            messages: list[ArchiveEntry] = []
            sequences = range(block.first, min(block.last, last) + 1)
            await read_unordered(client, stream, sequences, messages.append)
            messages.sort(key=lambda message: message.sequence)
            await asyncio.to_thread(writer.add_block, block.number, messages)
            last_in_block = messages[-1].sequence if messages else 0
        last_message_sequence = max(last_message_sequence, last_in_block)
    writer.finish(last_message_sequence, last)


def _indexed_blocks(archive: Archive, last: int) -> list[IndexedBlock]:
    """Return the blocks that a tar file's index lists, up to the sequence ``last``. Raises ``S2Error``."""
    if archive.index is None or archive.index.last < last:
        raise S2Error("it has no current index")
    return [block for block in archive.index.blocks if block.first <= last]


def _copy_block(archive: Archive, writer: TarWriter, block: IndexedBlock, last_seq: int) -> int:
    """Copy a block without its deleted messages and those after ``last_seq``. Return the last copied sequence, or 0."""
    block_span = archive.blocks[block.number]
    # the size in the index counts only the messages that still exist
    has_no_deleted_records = block.size == block_span.end - block_span.start
    if has_no_deleted_records and block.last < last_seq:
        writer.copy_block(block.number, [block_span])
        return block.last
    spans_by_sequence = {}
    for message, span in archive.records(block.number):
        is_in_range = block.first <= message.sequence <= min(block.last, last_seq)
        if is_in_range and not block.is_deleted(message.sequence):
            spans_by_sequence[message.sequence] = span
    writer.copy_block(block.number, list(spans_by_sequence.values()))
    return max(spans_by_sequence, default=0)
