"""Which messages a replica has, by its index.db and the blocks that are newer, and which of another's it lacks.

The index is up to 150 s old. Since then, a server has written a record for each message and a tombstone for each
removal, except for the removals by a limit or by expiry (removeMsgViaLimits in filestore.go). So the files give an
upper bound of a replica's messages, and a lower bound once those removals are allowed for.
"""

from __future__ import annotations

from bisect import bisect_left
from collections import Counter
from collections.abc import Collection, Sequence
from math import inf
from typing import Final

from msgspec import Struct

from symphony_doctor.formats.nats.block_index import BlockIndex, IndexedBlock
from symphony_doctor.formats.nats.message_block import MessageBlock
from symphony_doctor.model import retention
from symphony_doctor.model.jetstream import StreamConfig
from symphony_doctor.sources.content.block_files import BlockFile
from symphony_doctor.sources.content.replica import RemovalRules
from symphony_doctor.sources.content.sequence_set import SequenceSet

STORED_WITHIN: Final = 300.0
"""Seconds after which a message is in the files of every replica: twice the time for which a server buffers one."""

NO_INDEX: Final = BlockIndex(0, 0, (), 0, b"")


class ReplicaTimes(Struct, frozen=True):
    """When a replica was read, its server started, and its index was written: Unix seconds, infinite if unknown."""

    now: float
    started_at: float = inf
    indexed_at: float = inf


class HeldMessages(Struct, frozen=True):
    """The messages of a replica. ``last`` is its last sequence, and ``last_at`` the time of its newest record."""

    possible: SequenceSet
    """it has no other message up to ``last``"""
    certain: SequenceSet
    """it has these, except for ``replaced`` of them, and for the oldest if it ``may_be_trimmed``"""
    last: int
    last_at: float
    indexed: SequenceSet
    """the messages that it had when its last sequence was ``indexed_last``"""
    indexed_last: int
    replaced: int
    may_be_trimmed: bool
    old_until: int
    """the messages up to this sequence are older than ``STORED_WITHIN``"""
    removed_lately: SequenceSet
    """the sequences that a client may have deleted or acknowledged within ``STORED_WITHIN``"""
    may_buffer: bool
    """its last block is older than its server, which may therefore write to it only at the periodic sync"""
    may_buffer_old: bool
    """that buffer may even have old messages, with which the replica has just caught up"""
    may_be_purged_until: int
    """the end of its first block, if it has no index. Early releases of NATS 2.10 and 2.11 record a purge within that
    block only in the index, and a purge by subject deletes the index"""

    def lacks_of(self, other: HeldMessages) -> SequenceSet:
        """Return the messages of another replica that this one has passed without keeping them.

        Removals that the other one has yet to apply count too, so the caller must read that one later.
        """
        missing = (other.certain - self.possible).up_to(self.last)
        # a limit removes the same messages at the same sequence, so it explains nothing that the other's index covers
        if self.last <= other.indexed_last:
            return missing
        unexplained = missing
        if other.may_be_trimmed:
            unexplained = missing.after((self.possible.first or self.last + 1) - 1)
        if len(unexplained) <= other.replaced:
            unexplained = SequenceSet()
        if self.indexed_last <= other.indexed_last:
            unexplained |= (missing - self.indexed).up_to(self.indexed_last)
        return unexplained


def is_compressed(config: StreamConfig) -> bool:
    """Tell whether the server compresses the full blocks of a stream."""
    return retention.setting(config, "compression") not in {"", "none"}


def unindexed_blocks(config: StreamConfig, index: BlockIndex, files: Sequence[BlockFile]) -> list[BlockFile]:
    """Return the blocks that an index may not describe: its last one, later ones, and those that have shrunk."""
    sizes = {} if is_compressed(config) else {block.number: block.size for block in index.blocks}
    first_open = min(index.last_block, files[-1].number) if files else 0
    return [file for file in files if file.number >= first_open or file.size < sizes.get(file.number, 0)]


def held_messages(
    config: StreamConfig,
    index: BlockIndex,
    files: Collection[BlockFile],
    blocks: Sequence[MessageBlock],
    times: ReplicaTimes,
) -> HeldMessages:
    """Return the messages of a replica with the block ``files``, of which ``blocks`` were read, in their order."""
    now = times.now
    rules = RemovalRules.of(config)
    numbers = {file.number for file in files}
    unread_numbers = numbers - {block.number for block in blocks}
    unread = [block for block in index.blocks if block.number in unread_numbers]

    indexed = SequenceSet.union(map(_indexed_messages, index.blocks))
    in_unread = indexed & SequenceSet.union(SequenceSet.between(block.first, block.last) for block in unread)
    records = SequenceSet.union(SequenceSet.of(block.sequences) for block in blocks)
    tombstones = SequenceSet.union(SequenceSet.of(block.deleted) for block in blocks)
    possible = (in_unread | (records & indexed) | records.after(index.last)) - tombstones
    last = max(index.last, records.last, tombstones.last)

    doubtful = [_expiring_messages(rules, block, now) for block in blocks]
    doubtful += (SequenceSet.between(block.first, block.last) for block in unread if _may_expire(rules, block, now))
    replaced = 0
    if rules.per_subject and last > index.last:
        overwritten, replaced = _overwritten_messages(rules.per_subject, blocks, index.last, has_unread=bool(unread))
        doubtful.append(overwritten)
        # a message that is gone again may have replaced one too
        since = max(index.last, possible.first)
        replaced += last - since - len(records.after(since))
    certain = possible - SequenceSet.union(doubtful)

    removed_lately = SequenceSet.between(1, last) if retention.removes_acknowledged(config) else tombstones
    if times.indexed_at < now - STORED_WITHIN:
        removed_lately = (removed_lately & indexed) | removed_lately.after(index.last)
    # From NATS 2.12 on, a server whose first write to a block after its start is a tombstone or a skipped sequence
    # starts no flusher for that block (enableForWriting in filestore.go).
    open_block = blocks[-1] if blocks else None
    may_buffer = not (open_block and open_block.sequences and open_block.time(0) > times.started_at)
    is_buffering_likely = times.started_at > now - STORED_WITHIN or bool(open_block and open_block.deleted)

    ends = [(block.last, block.last_at) for block in index.blocks]
    ends += (_last_before(block, now - STORED_WITHIN) for block in blocks if block.sequences)
    return HeldMessages(
        possible=possible,
        certain=certain.after(_last_with_lost_tombstones(index, numbers, blocks)),
        last=last,
        last_at=max([index.last_at, *(block.time(-1) for block in blocks if block.sequences)]),
        indexed=indexed,
        indexed_last=index.last,
        replaced=replaced,
        may_be_trimmed=_may_be_at_limit(config, last - possible.first + 1, files),
        old_until=max((sequence for sequence, stored_at in ends if stored_at < now - STORED_WITHIN), default=0),
        removed_lately=removed_lately,
        may_buffer=may_buffer,
        may_buffer_old=may_buffer and is_buffering_likely,
        may_be_purged_until=max(blocks[0].sequences, default=0) if blocks and index is NO_INDEX else 0,
    )


def _indexed_messages(block: IndexedBlock) -> SequenceSet:
    deleted = SequenceSet.union(SequenceSet.of_bitmap(first, bitmap) for first, bitmap in block.deleted.items())
    return SequenceSet.between(block.first, block.last) - deleted


def _may_expire(rules: RemovalRules, block: IndexedBlock, now: float) -> bool:
    return block.has_ttl or _is_due(rules, block.first_at, now)


def _is_due(rules: RemovalRules, stored_at: float, now: float) -> bool:
    # the margin is for the clocks of the servers
    return bool(rules.max_age) and stored_at + rules.max_age < now + STORED_WITHIN


def _expiring_messages(rules: RemovalRules, block: MessageBlock, now: float) -> SequenceSet:
    positions = range(len(block.sequences))
    due_count = bisect_left(positions, 1, key=lambda position: not _is_due(rules, block.time(position), now))
    sequences = list(block.sequences[:due_count])
    if rules.has_ttl:
        sequences += (
            block.sequences[position]
            for position in positions[due_count:]
            if rules.may_have_expired(block.record(position), block.time(position))
        )
    return SequenceSet.of(sequences)


def _overwritten_messages(
    limit: int, blocks: Sequence[MessageBlock], indexed_last: int, *, has_unread: bool
) -> tuple[SequenceSet, int]:
    """Return the messages in ``blocks`` that later ones have replaced, and at most how many in the unread blocks."""
    later = Counter[bytes]()
    overwritten = []
    new_values = 0
    for block in reversed(blocks):
        for sequence, offset in zip(reversed(block.sequences), reversed(block.offsets), strict=True):
            subject = block.subject_at(offset)
            if later[subject] >= limit:
                overwritten.append(sequence)
            else:
                new_values += sequence > indexed_last
                later[subject] += 1
    return SequenceSet.of(overwritten), new_values if has_unread else 0


def _last_with_lost_tombstones(index: BlockIndex, numbers: set[int], blocks: Sequence[MessageBlock]) -> int:
    """Return the last sequence whose tombstone may be newer than the index, and gone again; 0 if there is none.

    Tombstones go with their block. NATS 2.10 also overwrites those that follow a message which it erases.
    """
    ends = [block.last_erased for block in blocks if block.last_erased >= index.last]
    gone = max(numbers, default=0)
    while gone in numbers:
        gone -= 1
    if gone >= index.last_block:
        ends += (block.last for block in index.blocks if block.number < gone)
        ends += (block.sequences[-1] for block in blocks if block.number < gone and block.sequences)
    return max(ends, default=0)


def _last_before(block: MessageBlock, moment: float) -> tuple[int, float]:
    """Return the sequence and the time of a block's last message before a moment, or else of its first one."""
    position = max(0, bisect_left(range(len(block.sequences)), moment, key=block.time) - 1)
    return block.sequences[position], block.time(position)


def _may_be_at_limit(config: StreamConfig, sequence_count: int, files: Collection[BlockFile]) -> bool:
    max_bytes = retention.number(config, "max_bytes")
    may_fill_bytes = is_compressed(config) or 2 * sum(file.size for file in files) >= max_bytes
    return sequence_count >= retention.limit(config, "max_msgs") or (bool(max_bytes) and may_fill_bytes)
