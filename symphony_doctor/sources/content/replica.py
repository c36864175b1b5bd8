"""One copy of a stream, read block by block, and the damage that can be found without another replica."""

from __future__ import annotations

import time
from bisect import bisect_left
from collections import deque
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

_CLOCKS: Final = 300.0
"""Seconds by which a server's clock may be ahead, so that it lets a message expire early."""

_FLUSHED_WITHIN: Final = 150.0
"""Seconds within which a server writes out every message: the default sync_interval of 2 minutes, and a margin."""

_LARGEST_INDEX: Final = 32 * 1024 * 1024


class Replica(Struct, frozen=True):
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


class Retention(Struct, frozen=True):
    """The ways in which a stream removes messages without a tombstone. ``max_age`` is in seconds."""

    max_age: float
    per_subject: int
    has_ttl: bool
    is_trimmed: bool
    """a limit removes its oldest messages"""
    has_every_sequence: bool
    """it writes a record for each sequence"""

    @classmethod
    def of(cls, config: StreamConfig) -> Retention:
        """Return the retention rules of a stream configuration."""
        settings = dict(config.settings)
        age, per_subject, messages, size = (
            int(text[:20]) if (text := settings.get(name, "")).isdecimal() else 0
            for name in ("max_age", "max_msgs_per_subject", "max_msgs", "max_bytes")
        )
        is_kept = settings.get("retention", "limits").strip('"') == "limits"
        has_ttl = any(settings.get(name) == "true" for name in ("allow_msg_ttl", "allow_msg_schedules"))
        return cls(age / 1e9, per_subject, has_ttl, bool(age or messages or size), is_kept and config.mirror is None)

    def may_have_expired(self, record: bytes, stored_at: float) -> bool:
        """Tell whether a server may have removed a message by its own clock."""
        if self.has_ttl and (b"Nats-TTL" in record or b"Nats-Schedule" in record):
            return True
        return bool(self.max_age) and stored_at + self.max_age < time.time() + _CLOCKS


class Reader:
    """A cursor over the blocks of one replica, with the damage found so far."""

    def __init__(self, replica: Replica, blocks: tuple[BlockFile, ...]) -> None:
        self.replica = replica
        self.queue = deque(blocks)
        self.block: MessageBlock | None = None
        """the current block; ``None`` if it was skipped"""
        self.at = 0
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
        self._numbers = [each.number for each in blocks]
        self._ends: dict[int, tuple[int, int]] = {}
        self._index_content = b""
        self._last_message = self._last_gap = 0

    @property
    def has_messages(self) -> bool:
        """Tell whether the current block has messages that were not compared yet."""
        return self.block is not None and self.at < len(self.block.sequences)

    @cached_property
    def index(self) -> BlockIndex | None:
        """The copy's index.db, if it can be read."""
        from symphony_doctor.formats.nats import block_index  # noqa: PLC0415 - most runs need none

        found = self.replica.files.read(self.replica.path("index.db"), _LARGEST_INDEX)
        self._index_content = found.value if isinstance(found, Seen) else b""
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
        state = self.replica.state
        known = state.last_sequence if state is not None else self.index.last if self.index is not None else -1
        return known == self.last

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
        """Skip a block that could not be read. After a ``failure``, the rest of the copy is unknown."""
        self.block = None
        self.failure = failure
        if failure is not None:
            self.queue.clear()

    def enter(self, block: MessageBlock) -> None:
        """Make ``block`` the current block, and record its sequences and its damage."""
        self.block = block
        self.at = 0
        if self.first is None and block.sequences:
            self.first = block.sequences[0]
        if sequences := block.sequences:
            # sequence minus position rises with each gap
            end = len(sequences) - 1
            start = sequences[bisect_left(range(end), sequences[end] - end, key=lambda at: sequences[at] - at)]
            self._last_gap = self._last_gap if start == self._last_message + 1 else start - 1
            self._last_message = sequences[end]
        self.last = max((self.last, *block.sequences[-1:], max(block.deleted, default=0)))
        self._ends[block.number] = block.sequences[-1] if block.sequences else 0, len(block.data)
        if len(self.damage) < MAX_MESSAGES:
            self.damage += block.damage
            self.subjects += (block.subject_at(each.offset) for each in block.damage)

    def finish(self, retention: Retention, *, reads_index: bool) -> None:
        """Compare the end of each block with the index and with the server. Call it after the last block."""
        if self.failure is not None or (self.block is None and self._numbers):
            return
        short = self._short_blocks(retention) if reads_index else []
        if self.block is not None and self._ends_early(self.block, retention):
            short.append(BlockDamage(self.block.number, len(self.block.data), DamageKind.INCOMPLETE))
        is_torn = bool(self.damage) and self.damage[-1].kind is DamageKind.CUT_OFF
        is_last = is_torn and self.damage[-1].block == self._numbers[-1]
        if is_last and not self.replica.is_live and all(each.block != self._numbers[-1] for each in short):
            # a crash leaves half a record, which the server drops and gets again from its Raft log
            del self.damage[-1], self.subjects[-1]
        damaged = {each.block for each in self.damage}
        self.damage += (each for each in dict.fromkeys(short) if each.block not in damaged)

    def _ends_early(self, block: MessageBlock, retention: Retention) -> bool:
        """Tell whether the server had reported a later message before the last block was read."""
        state = self.replica.state
        if state is None or not (self.replica.is_live and retention.has_every_sequence and block.sequences):
            return False
        if self.may_be_unflushed(state.last_at):
            return False
        # a stream that was created again since then has newer messages
        return state.last_sequence > self.last and state.last_at > block.time(-1)

    def _short_blocks(self, retention: Retention) -> list[BlockDamage]:
        """Return the blocks that lack records of the index, unless the server has written since."""
        from symphony_doctor.formats.nats.block_index import is_intact  # noqa: PLC0415 - most runs need none

        index = self.index
        block = self.block
        if index is None or (block is not None and block.number > index.last_block):
            return []
        short = []
        lost = list[int]()
        data = block.data if block is not None and block.number == index.last_block else b""
        if any(index.last_checksum) and not data.endswith(index.last_checksum):
            # erasing a message rewrites its checksum
            if index.last_checksum in data or (block is not None and index.last in block.deleted):
                return []
            short.append(BlockDamage(index.last_block, len(data), DamageKind.INCOMPLETE))
        elif data and not any(index.last_checksum):
            return []
        listed = set(self._numbers)
        for each in index.blocks if not retention.has_ttl else ():
            last, size = self._ends.get(each.number, (0, 0))
            missing = list(islice(each.messages_after(last), max(2, MAX_MESSAGES - len(lost))))
            if each.number in listed:
                is_lost = bool(missing) and each.number in self._ends
            else:
                # the server removes a block without a tombstone when its only message goes, or when it expires
                is_oldest = each.number < min(self._numbers[:1], default=0)
                is_lost = len(missing) > 1 and not (is_oldest and retention.is_trimmed)
            if is_lost and not self.has_removed(missing[-1]):
                short.append(BlockDamage(each.number, size, DamageKind.INCOMPLETE))
                lost += missing
        if not short or not is_intact(self._index_content, self.replica.config.name):
            return []
        self.lost = lost
        return short
