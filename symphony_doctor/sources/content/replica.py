"""One replica of a stream, read block by block, and the damage that can be found without another replica."""

from __future__ import annotations

import time
from bisect import bisect_left
from collections import deque
from collections.abc import Iterator, Sequence
from functools import cached_property
from itertools import islice
from typing import TYPE_CHECKING, Final

from msgspec import Struct

from symphony_doctor.model.evidence import Missing, Seen
from symphony_doctor.model.jetstream import StreamConfig, StreamState
from symphony_doctor.model.stored_copy import BlockDamage, DamageKind
from symphony_doctor.sources.content.block_files import BlockFile, BlockFiles

if TYPE_CHECKING:
    from symphony_doctor.formats.nats.block_index import BlockIndex
    from symphony_doctor.formats.nats.message_block import MessageBlock

MAX_MESSAGES: Final = 100_000
"""Maximum number of suspect messages that are tracked for one stream."""

_MAX_CLOCK_SKEW_SECONDS: Final = 300.0
"""Seconds by which a server's clock may be ahead, so that it lets a message expire early."""

_FLUSHED_WITHIN: Final = 150.0
"""Seconds within which a server writes out every message: the default sync_interval of 2 minutes, and a margin."""

_MAX_INDEX_BYTES: Final = 32 * 1024 * 1024


class ReplicaDirectory(Struct, frozen=True):
    """A stream's directory in the store ``files`` of the node at ``place``. ``state`` is what its server reported.

    With ``is_live``, a process on the node's host runs on this directory, so it is not a copy made earlier. With
    ``is_current``, the leader counts it as up to date. With ``is_left_behind``, other nodes run and this one does not.
    """

    place: str
    files: BlockFiles
    folder: str
    config: StreamConfig
    state: StreamState | None = None
    is_live: bool = False
    is_current: bool = False
    is_left_behind: bool = False

    def path(self, name: str) -> str:
        """Return the path of a file beside the blocks."""
        return f"{self.folder}/{self.config.name}/msgs/{name}"


class RemovalRules(Struct, frozen=True):
    """The ways in which a stream removes messages without a tombstone. ``max_age`` is in seconds."""

    max_age: float
    per_subject: int
    has_ttl: bool
    is_trimmed: bool
    """a limit removes its oldest messages"""
    has_every_sequence: bool
    """it writes a record for each sequence"""

    @classmethod
    def of(cls, config: StreamConfig) -> RemovalRules:
        """Return the ways in which a stream with this configuration removes messages without leaving a record on disk.

        ``is_trimmed`` means that a limit removes the oldest messages. ``has_every_sequence`` means that the server
        writes a record for each sequence, which is assumed only for a stream with limits retention that is not a
        mirror. The settings are JSON texts, and a missing or negative limit becomes 0.
        """
        settings = dict(config.settings)

        def limit(name: str) -> int:
            text = settings.get(name, "")
            return int(text[:20]) if text.isdecimal() else 0

        max_age_nanoseconds = limit("max_age")
        has_limits_retention = settings.get("retention", "limits").strip('"') == "limits"
        return cls(
            max_age=max_age_nanoseconds / 1e9,
            per_subject=limit("max_msgs_per_subject"),
            has_ttl=any(settings.get(name) == "true" for name in ("allow_msg_ttl", "allow_msg_schedules")),
            is_trimmed=any((max_age_nanoseconds, limit("max_msgs"), limit("max_bytes"))),
            has_every_sequence=has_limits_retention and config.mirror is None,
        )

    def may_have_expired(self, record: bytes, stored_at: float) -> bool:
        """Tell whether a server may have removed a message by its own clock."""
        if self.has_ttl and (b"Nats-TTL" in record or b"Nats-Schedule" in record):
            return True
        return bool(self.max_age) and stored_at + self.max_age < time.time() + _MAX_CLOCK_SKEW_SECONDS


class ReplicaReader:
    """A cursor over the blocks of one replica, with the damage found so far."""

    def __init__(self, replica: ReplicaDirectory, blocks: tuple[BlockFile, ...]) -> None:
        """Start before the first of the ``blocks``. ``first`` and ``last`` become the range of sequences read."""
        self.replica = replica
        self.queue = deque(blocks)
        self.block: MessageBlock | None = None
        """the current block; ``None`` if it was skipped"""
        self.position = 0
        """the position of the next message in ``block``"""
        self.first: int | None = None
        self.last = 0
        self.size = 0
        self.unchecked = 0
        """the bytes whose checksums were not computed"""
        self.is_unconfirmed = False
        """a block was neither checked nor identical to a block of another node"""
        self.damage: list[BlockDamage] = []
        self.subjects: list[bytes] = []
        """the subjects of the damaged records"""
        self.lost: list[int] = []
        """the sequences that the index lists and the blocks lack"""
        self.failure: Missing | None = None
        self._block_numbers = [block.number for block in blocks]
        self._block_ends: dict[int, tuple[int, int]] = {}
        """the last sequence and the size of each block that was read, by its number"""
        self._index_content = b""
        self._last_message = self._last_gap = 0

    @property
    def has_messages(self) -> bool:
        """Tell whether the current block has messages that were not compared yet."""
        return self.block is not None and self.position < len(self.block.sequences)

    @cached_property
    def index(self) -> BlockIndex | None:
        """The replica's index.db, if it can be read."""
        from symphony_doctor.formats.nats import block_index  # noqa: PLC0415 - most runs need none

        content = self.replica.files.read(self.replica.path("index.db"), _MAX_INDEX_BYTES)
        self._index_content = content.value if isinstance(content, Seen) else b""
        return block_index.parse(self._index_content)

    def has_removed(self, sequence: int) -> bool:
        """Tell whether the server or the index counts a message as removed, which may still have a record."""
        state = self.replica.state
        if state is not None and sequence < state.first_sequence:
            return True
        return self.index is not None and self.index.is_deleted(sequence)

    @property
    def is_at_rest(self) -> bool:
        """Tell whether the server's state, or else the index, includes the last write. Valid after the last block."""
        if self.replica.state is not None:
            return self.replica.state.last_sequence == self.last
        return self.index is not None and self.index.last == self.last

    def shows_all_after(self, sequence: int) -> bool:
        """Tell whether every later message is in the index, or still has a record. Valid after the last block."""
        gap = self._last_gap if self._last_message == self.last else self.last
        return gap <= max(sequence, self.index.last if self.index is not None else 0)

    def may_be_unflushed(self, stored_at: float) -> bool:
        """Tell whether the server may have a message only in its buffer. Valid after the last block.

        From NATS 2.12 on, a replica whose first write after a start skips a sequence starts no flusher for that block
        (enableForWriting in filestore.go). Its later messages wait for the periodic sync.
        """
        may_have_skipped = self.block is not None and bool(self.block.deleted)
        is_recent = stored_at > time.time() - _FLUSHED_WITHIN
        return self.replica.config.num_replicas > 1 and may_have_skipped and is_recent

    def skip(self) -> None:
        """Skip a block that is identical on all replicas."""
        self.block = None
        self.first = self.first or 0

    def lose(self, failure: Missing | None) -> None:
        """Skip a block that could not be read. After a ``failure``, the rest of the replica is unknown."""
        self.block = None
        self.failure = failure
        if failure is not None:
            self.queue.clear()

    def enter(self, block: MessageBlock) -> None:
        """Make ``block`` the current block, and update what is known about the sequences and the damage of the replica.

        ``first`` and ``last`` are the range of sequences read so far; deleted messages count for ``last`` too.
        ``_last_message`` is the highest sequence with an intact message, and ``_last_gap`` the highest one below it
        without. After the last block, these values and ``_block_ends`` show whether the replica has lost messages.
        """
        self.block = block
        self.position = 0
        sequences = block.sequences
        if sequences:
            if self.first is None:
                self.first = sequences[0]
            # where the block's last consecutive sequences begin: 7 for 3, 4, 7, 8
            run_start = _start_of_last_run(sequences)
            if run_start != self._last_message + 1:
                self._last_gap = run_start - 1
            self._last_message = sequences[-1]
        last_in_block = sequences[-1] if sequences else 0
        last_tombstone = max(block.deleted, default=0)
        self.last = max(self.last, last_in_block, last_tombstone)
        self._block_ends[block.number] = last_in_block, len(block.data)
        if len(self.damage) < MAX_MESSAGES:
            self.damage += block.damage
            self.subjects += (block.subject_at(damage.offset) for damage in block.damage)

    def finish(self, retention: RemovalRules, *, reads_index: bool) -> None:
        """After the last block, record in ``damage`` the blocks that end earlier than index.db or the server reports.

        index.db is consulted only with ``reads_index``. Nothing is recorded if reading failed, or if the last block
        was not parsed, because the end of the replica is then unknown.
        """
        was_last_block_skipped = self.block is None and bool(self._block_numbers)
        if self.failure is not None or was_last_block_skipped:
            return
        short_blocks = self._short_blocks(retention) if reads_index else []
        if self.block is not None and self._ends_early(self.block, retention):
            short_blocks.append(BlockDamage(self.block.number, len(self.block.data), DamageKind.INCOMPLETE))
        if self._ends_with_interrupted_write(short_blocks):
            # a crash leaves half a record, which the server drops and gets again from its Raft log
            del self.damage[-1], self.subjects[-1]
        self._add_damage(short_blocks)

    def _add_damage(self, short_blocks: list[BlockDamage]) -> None:
        """Add each short block to ``damage`` once, unless other damage of that block is recorded already."""
        damaged_numbers = {damage.block for damage in self.damage}
        self.damage += (short for short in dict.fromkeys(short_blocks) if short.block not in damaged_numbers)

    def _ends_with_interrupted_write(self, short_blocks: list[BlockDamage]) -> bool:
        """Tell whether the last block of a stopped server ends within a record, and lacks no known message."""
        if not self.damage or self.damage[-1].kind is not DamageKind.CUT_OFF or self.replica.is_live:
            return False
        last_number = self._block_numbers[-1]
        return self.damage[-1].block == last_number and all(short.block != last_number for short in short_blocks)

    def _ends_early(self, block: MessageBlock, retention: RemovalRules) -> bool:
        """Tell whether the server had reported a later message before the last block was read."""
        state = self.replica.state
        if state is None or not (self.replica.is_live and retention.has_every_sequence and block.sequences):
            return False
        if self.may_be_unflushed(state.last_at):
            return False
        # a stream that was created again since then has newer messages
        return state.last_sequence > self.last and state.last_at > block.time(-1)

    def _short_blocks(self, retention: RemovalRules) -> list[BlockDamage]:
        """Return the blocks that lack records which index.db lists. Set ``lost`` to the sequences of those records.

        The result is empty if the index proves nothing: it is damaged, or the server has written since it saved the
        index.
        """
        from symphony_doctor.formats.nats.block_index import is_intact  # noqa: PLC0415 - most runs need none

        index = self.index
        if index is None:
            return []
        last_data = self._data_of_last_indexed_block(index)
        if self._is_index_outdated(index, last_data):
            return []

        short_blocks = []
        if _lacks_last_record(last_data, index):
            short_blocks.append(BlockDamage(index.last_block, len(last_data), DamageKind.INCOMPLETE))
        lost: list[int] = []
        # A message with a TTL expires without a trace on disk, so its absence would prove no loss.
        if not retention.has_ttl:
            for damage, sequences in self._losses(index, retention):
                short_blocks.append(damage)
                lost += sequences
        # the checksum of the index is verified only now, when there is something to report
        if not short_blocks or not is_intact(self._index_content, self.replica.config.name):
            return []
        self.lost = lost
        return short_blocks

    def _data_of_last_indexed_block(self, index: BlockIndex) -> bytes:
        """Return the content of the last block that was read, if the index ends with that block too; else no bytes."""
        if self.block is not None and self.block.number == index.last_block:
            return self.block.data
        return b""

    def _is_index_outdated(self, index: BlockIndex, last_data: bytes) -> bool:
        """Tell whether the server has written to the blocks after it saved the index.

        ``last_data`` is the content of the index's last block; empty if the replica does not end with that block.
        """
        block = self.block
        if block is not None and block.number > index.last_block:
            return True
        if not any(index.last_checksum):
            return bool(last_data)  # the index has no last record, so any record is newer
        if last_data.endswith(index.last_checksum):
            return False
        has_later_records = index.last_checksum in last_data
        # erasing a message rewrites its checksum
        return has_later_records or (block is not None and index.last in block.deleted)

    def _losses(self, index: BlockIndex, retention: RemovalRules) -> Iterator[tuple[BlockDamage, list[int]]]:
        """Yield each block whose last messages are listed in index.db but are not on disk, with their sequences.

        A block is omitted if that proves no loss: it was not read to its end, the server itself may have deleted it,
        or the last missing message counts as removed.

        All lists together have about ``MAX_MESSAGES`` sequences at most. Each may still have two, because a server
        itself deletes a block with only one message, so that case must stay recognisable.
        """
        numbers_on_disk = set(self._block_numbers)
        lost_count = 0
        for indexed in index.blocks:
            last_on_disk, size = self._block_ends.get(indexed.number, (0, 0))
            max_listed = max(2, MAX_MESSAGES - lost_count)
            missing = list(islice(indexed.messages_after(last_on_disk), max_listed))
            if not missing:
                continue
            if indexed.number in numbers_on_disk:
                is_proven = indexed.number in self._block_ends  # the block was read to its end
            else:
                is_proven = not self._may_have_deleted_block(indexed.number, len(missing), retention)
            if is_proven and not self.has_removed(missing[-1]):
                lost_count += len(missing)
                yield BlockDamage(indexed.number, size, DamageKind.INCOMPLETE), missing

    def _may_have_deleted_block(self, number: int, message_count: int, retention: RemovalRules) -> bool:
        """Tell whether the server itself may have deleted a block that the index lists, but the disk lacks.

        It deletes a block without leaving a tombstone when the block's only message is removed, or when the stream's
        limits make its oldest blocks expire.
        """
        first_on_disk = self._block_numbers[0] if self._block_numbers else 0
        may_have_expired = number < first_on_disk and retention.is_trimmed
        return message_count == 1 or may_have_expired


def _lacks_last_record(block_data: bytes, index: BlockIndex) -> bool:
    """Tell whether a block does not end with the checksum that the index has for the last record, if it has one."""
    has_checksum = any(index.last_checksum)  # it is all zeros otherwise
    return has_checksum and not block_data.endswith(index.last_checksum)


def _start_of_last_run(sequences: Sequence[int]) -> int:
    """Return the first of the consecutive numbers with which some ascending ``sequences`` end."""
    # sequence minus position rises with each gap, so it can be searched by bisection
    end = len(sequences) - 1
    start = bisect_left(range(end), sequences[end] - end, key=lambda position: sequences[position] - position)
    return sequences[start]
