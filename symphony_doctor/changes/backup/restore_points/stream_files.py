"""One node's replica of a stream, read from the files of its directory."""

from __future__ import annotations

import hashlib
import re
import zlib
from array import array
from bisect import bisect_left
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from typing import Any, Final

import msgspec

from symphony_doctor.changes.backup.restore.origins import Key
from symphony_doctor.formats.backup_manifest import SavedConsumer
from symphony_doctor.formats.nats import block_index, highway_hash
from symphony_doctor.formats.nats.message_block import RECORD_CHECKSUM_BYTES, MessageBlock
from symphony_doctor.formats.nats.s2 import uvarint
from symphony_doctor.formats.nats.store_encryption import DecryptionError, FileKey
from symphony_doctor.model.retention import has_durable_position
from symphony_doctor.model.stored_copy import DamageKind
from symphony_doctor.safety.ledger import is_durable

Files = Mapping[str, Callable[[], bytes]]
"""A function that reads each file, by its path in the directory of a stream."""

_BLOCK: Final = re.compile(r"msgs/([0-9]+)\.blk")
_CONSUMER: Final = re.compile(r"obs/([^/.*>\s]+)/meta\.inf")
_INDEX: Final = "msgs/index.db"
_CONSUMER_STATE_HEAD: Final = b"\x16\x02"


class ReplicaFiles:
    """One replica of a stream: the configuration, the messages and the long-lived consumers in its directory."""

    def __init__(self, key: Key, files: Files, store_keys: Sequence[str] = ()) -> None:
        """Read the configuration, the consumers and the list of messages from the ``files`` of a stream's directory.

        ``key`` is the stream's account and name, and ``store_keys`` decrypt the files. Ephemeral consumers are left
        out. Of each message, only the sequence and two checksums stay in memory. Raises ``ValueError`` if the files
        are not usable.
        """
        self.account, self.name = key
        self._files = files
        self._store_keys = store_keys
        meta = self._unsealed("", "meta.inf", self.name)
        self.config = msgspec.json.decode(meta, type=dict[str, Any])
        self.created = str(self.config.pop("Created", ""))
        if self.config.get("name") != self.name:
            raise ValueError("meta.inf belongs to another stream")

        self.consumers = self._read_long_lived_consumers()

        self.sequences = array("Q")
        """the sequences of the messages that are not deleted, in rising order"""
        self.last_sequence = 0
        self.times = (0.0, 0.0)
        """the times of the first and the last message, in Unix seconds"""
        self.size = 0
        self._record_digests = array("I")
        """the CRC-32 of each message's record, in the order of ``sequences``; ``_subject_digests`` is of its subject"""
        self._subject_digests = array("I")
        self._tombstones: set[int] = set()
        """the sequences that the blocks mark as deleted"""
        self._block_numbers = sorted(int(match[1]) for match in map(_BLOCK.fullmatch, files) if match)
        self._read_messages()

    @property
    def first_sequence(self) -> int:
        """Return the sequence of the first message; without one, that of the next."""
        return self.sequences[0] if self.sequences else self.last_sequence + 1

    def has_records_of(self, other: ReplicaFiles) -> bool:
        """Tell whether two copies have the same messages with the same content."""
        return self._record_digests == other._record_digests

    def covers(self, other: ReplicaFiles) -> bool:
        """Tell whether nothing is lost if this copy of a stream is restored instead of the ``other`` one.

        Each message of the other copy must be here with the same content. If both are replicas of one replicated
        stream, a message may also be absent because this replica is ahead of the other: a newer value has overwritten
        the message, or a deletion, an acknowledgement or a limit has removed it.
        """
        are_replicas = min(self.config.get("num_replicas", 1), other.config.get("num_replicas", 1)) > 1
        overwriting_sequences = self._overwriting_sequences()
        other_messages = zip(other.sequences, other._record_digests, other._subject_digests, strict=True)
        for sequence, record_digest, subject_digest in other_messages:
            position = bisect_left(self.sequences, sequence)
            is_present = position < len(self.sequences) and self.sequences[position] == sequence
            if is_present:
                is_covered = self._record_digests[position] == record_digest
            else:
                is_overwritten = overwriting_sequences.get(subject_digest, 0) > sequence
                is_covered = are_replicas and (is_overwritten or self._has_removed(sequence))
            if not is_covered:
                return False
        return True

    def _overwriting_sequences(self) -> dict[int, int]:
        """Return the sequence of each subject's newest message, by subject digest, if it can replace older messages.

        That takes a limit of messages per subject, as in a bucket, or rollups. For any other stream, the result is
        empty.
        """
        can_overwrite = self.config.get("max_msgs_per_subject", 0) > 0 or self.config.get("allow_rollup_hdrs")
        return dict(zip(self._subject_digests, self.sequences, strict=True)) if can_overwrite else {}

    def _has_removed(self, sequence: int) -> bool:
        """Tell whether a deletion, an acknowledgement or a limit explains the absence of a message."""
        if sequence in self._tombstones or self.config.get("retention", "limits") != "limits":
            return sequence <= self.last_sequence
        has_limit = any(self.config.get(limit, 0) > 0 for limit in ("max_msgs", "max_bytes", "max_age"))
        return has_limit and sequence < self.first_sequence

    def message_files(self) -> Iterator[tuple[str, bytes]]:
        """Yield the path and the decrypted content of each file that a snapshot has, apart from the consumers."""
        yield from _with_checksum("", self._unsealed("", "meta.inf", self.name), self.name)
        for number in self._block_numbers:
            yield f"msgs/{number}.blk", self._block(number)
        if index := self._index():
            yield _INDEX, index

    def consumer_files(self, name: str) -> Iterator[tuple[str, bytes]]:
        """Yield the path and the decrypted content of each file of a consumer."""
        folder = f"obs/{name}/"
        meta = self._unsealed(folder, "meta.inf", f"{self.name}.{name}")
        yield from _with_checksum(folder, meta, f"{self.name}/{name}")
        if state := self._unsealed(folder, "o.dat", f"{self.name}.{name}"):
            yield f"{folder}o.dat", state

    def _read_long_lived_consumers(self) -> dict[str, SavedConsumer]:
        """Read the consumers whose position is worth restoring, by name.

        These are the durable ones. A consumer without a durable name counts too if it acknowledges messages and has a
        long inactive_threshold.
        """
        consumers = {}
        names = [match[1] for match in map(_CONSUMER.fullmatch, self._files) if match]
        for name in names:
            consumer = self._read_consumer(name)
            is_long_lived = not consumer.config.get("durable_name") and has_durable_position(consumer.config)
            if is_durable(consumer.config) or is_long_lived:
                consumers[consumer.name] = consumer
        return consumers

    def _read_consumer(self, name: str) -> SavedConsumer:
        """Read a consumer's configuration and position. Raises ``ValueError`` if its files are damaged."""
        files = dict(self.consumer_files(name))
        config = msgspec.json.decode(files[f"obs/{name}/meta.inf"], type=dict[str, Any])
        created = str(config.pop("Created", ""))
        config.pop("Name", None)
        try:
            _, acknowledged, deliveries, delivered, pending = _consumer_state(files.get(f"obs/{name}/o.dat"))
        except (IndexError, ValueError):
            raise ValueError(f"the state of consumer {name} is damaged") from None
        return SavedConsumer(name, config, acknowledged, delivered, created, pending, deliveries)

    def _read_messages(self) -> None:
        """Read all blocks, and record the stream's last sequence and each message that is not deleted.

        A server deletes a message by writing a tombstone for it, into the same block or a later one. The blocks are
        read backwards, so that each tombstone is known before its message. Raises ``ValueError`` if a block is
        damaged.
        """
        index = block_index.parse(self._index())
        self.last_sequence = index.last if index else 0
        for number in reversed(self._block_numbers):
            block = self._intact_block(number)
            self._tombstones.update(block.deleted)
            # deleted messages have used up their sequences too
            last_in_block = max((*block.sequences[-1:], *block.deleted), default=0)
            self.last_sequence = max(self.last_sequence, last_in_block)
            self._note_undeleted_messages(block, index)
        # the messages were recorded from the last to the first
        for values in (self.sequences, self._record_digests, self._subject_digests):
            values.reverse()

    def _intact_block(self, number: int) -> MessageBlock:
        """Parse a message block. Raises ``ValueError`` if it is damaged.

        The stream's last block may be cut off: a server that is killed can leave half a record there, and it has not
        acknowledged that message.
        """
        block = MessageBlock(self._block(number), self.name, number, None)
        is_last_block = number == self._block_numbers[-1]
        harmless_damage = {DamageKind.CUT_OFF} if is_last_block else set()
        if any(damage.kind not in harmless_damage for damage in block.damage):
            raise ValueError(f"msgs/{number}.blk is damaged")
        return block

    def _note_undeleted_messages(self, block: MessageBlock, index: block_index.BlockIndex | None) -> None:
        """Record a block's messages from last to first, except those that a tombstone or the ``index`` deletes."""
        for position in reversed(range(len(block.sequences))):
            sequence = block.sequences[position]
            is_deleted = sequence in self._tombstones or (index and index.is_deleted(sequence))
            if not is_deleted:
                self._note_message(block, position)

    def _note_message(self, block: MessageBlock, position: int) -> None:
        """Record a message of a block. The calls must go from the last message of the stream to the first."""
        record = block.record(position)
        written_at = block.time(position)
        self.sequences.append(block.sequences[position])
        self._record_digests.append(zlib.crc32(record))
        self._subject_digests.append(zlib.crc32(block.subject(position)))
        self.size += len(record) + RECORD_CHECKSUM_BYTES
        _, last_time = self.times
        self.times = (written_at, last_time or written_at)

    def _block(self, number: int) -> bytes:
        """Return the decrypted content of a message block."""
        content = self._read(f"msgs/{number}.blk")
        key = self._key(f"msgs/{number}.key", f"{self.name}:{number}")
        return key.decrypt_block(content) if key else content

    def _index(self) -> bytes:
        """Return index.db; empty if it is absent or cannot be decrypted. A server then rebuilds it."""
        content = self._read(_INDEX)
        key = self._key("meta.key", self.name)
        if key is None:
            return content
        with suppress(DecryptionError):
            index = key.unseal(content[:-RECORD_CHECKSUM_BYTES])
            return index + _checksum(self.name, index)
        return b""

    def _unsealed(self, folder: str, file: str, context: str) -> bytes:
        """Return the decrypted content of a metadata file. A server derives its key from the name ``context``."""
        content = self._read(folder + file)
        key = self._key(f"{folder}meta.key", context)
        return key.unseal(content) if key and content else content

    def _key(self, path: str, context: str) -> FileKey | None:
        return FileKey(self._read(path), self._store_keys, self.account, context) if path in self._files else None

    def _read(self, path: str) -> bytes:
        return self._files[path]() if path in self._files else b""


def _consumer_state(content: bytes | None) -> list[int]:
    """Return the first five numbers of a consumer's o.dat (store.go, ``encodeConsumerState``).

    They are the consumer sequence and the stream sequence of the acknowledgement floor, the same two of the last
    delivery, and the number of pending messages. All are 0 if ``content`` is ``None``, as the file is absent before
    a delivery.
    """
    if content is None:
        return [0] * 5
    if not content.startswith(_CONSUMER_STATE_HEAD):
        raise ValueError("unknown version")
    numbers = []
    offset = len(_CONSUMER_STATE_HEAD)
    for _ in range(5):
        number, offset = uvarint(content, offset)
        numbers.append(number)
    return numbers


def _with_checksum(folder: str, meta: bytes, owner: str) -> Iterator[tuple[str, bytes]]:
    """Yield path and content of a meta.inf, and of its meta.sum. ``owner`` names the stream or the consumer."""
    yield f"{folder}meta.inf", meta
    yield f"{folder}meta.sum", _checksum(owner, meta).hex().encode()


def _checksum(owner: str, content: bytes) -> bytes:
    return highway_hash.checksum(hashlib.sha256(owner.encode()).digest(), content)
