"""One node's copy of a stream, read from the files of its directory."""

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

from symphony_doctor.backup.restore.origins import Key
from symphony_doctor.formats.backup_manifest import SavedConsumer
from symphony_doctor.formats.nats import block_index, highway_hash
from symphony_doctor.formats.nats.message_block import CHECKSUM, MessageBlock
from symphony_doctor.formats.nats.s2 import uvarint
from symphony_doctor.formats.nats.store_encryption import DecryptionError, FileKey
from symphony_doctor.model.retention import is_lasting
from symphony_doctor.model.stored_copy import DamageKind
from symphony_doctor.safety.ledger import is_durable

Files = Mapping[str, Callable[[], bytes]]
"""A function that reads each file, by its path in the directory of a stream."""

_BLOCK: Final = re.compile(r"msgs/([0-9]+)\.blk")
_CONSUMER: Final = re.compile(r"obs/([^/.*>\s]+)/meta\.inf")
_INDEX: Final = "msgs/index.db"
_CONSUMER_STATE_HEAD: Final = b"\x16\x02"


class StreamFiles:
    """The configuration, the messages and the lasting consumers in the directory of a stream."""

    def __init__(self, key: Key, files: Files, store_keys: Sequence[str] = ()) -> None:
        """Read all files once. ``store_keys`` decrypt them. Raises ``ValueError`` if they are not usable."""
        self.account, self.name = key
        self._files = files
        self._store_keys = store_keys
        self.config = msgspec.json.decode(self._unsealed("", "meta.inf", self.name), type=dict[str, Any])
        self.created = str(self.config.pop("Created", ""))
        if self.config.get("name") != self.name:
            raise ValueError("meta.inf belongs to another stream")

        self.consumers: dict[str, SavedConsumer] = {}
        for match in filter(None, map(_CONSUMER.fullmatch, files)):
            consumer = self._read_consumer(match[1])
            is_named = not consumer.config.get("durable_name") and is_lasting(consumer.config)
            if is_durable(consumer.config) or is_named:
                self.consumers[consumer.name] = consumer

        self.sequences = array("Q")
        """the sequences of the messages that are not deleted, in rising order"""
        self.last_sequence = 0
        self.times = (0.0, 0.0)
        """the times of the first and the last message, in Unix seconds"""
        self.size = 0
        self._record_digests = array("I")
        self._subject_digests = array("I")
        self._tombstones: set[int] = set()
        self._block_numbers = sorted(int(match[1]) for match in map(_BLOCK.fullmatch, files) if match)
        self._read_messages()

    @property
    def first_sequence(self) -> int:
        """Return the sequence of the first message; without one, that of the next."""
        return self.sequences[0] if self.sequences else self.last_sequence + 1

    def has_records_of(self, other: StreamFiles) -> bool:
        """Tell whether two copies have the same messages with the same content."""
        return self._record_digests == other._record_digests

    def covers(self, other: StreamFiles) -> bool:
        """Tell whether this copy has each message of another one, or is a later replica that has removed it."""
        are_replicas = min(self.config.get("num_replicas", 1), other.config.get("num_replicas", 1)) > 1
        last_by_subject = {}
        if self.config.get("max_msgs_per_subject", 0) > 0 or self.config.get("allow_rollup_hdrs"):
            last_by_subject = dict(zip(self._subject_digests, self.sequences, strict=True))
        messages = zip(other.sequences, other._record_digests, other._subject_digests, strict=True)
        for sequence, record, subject in messages:
            position = bisect_left(self.sequences, sequence)
            if position < len(self.sequences) and self.sequences[position] == sequence:
                if self._record_digests[position] != record:
                    return False
                continue
            is_overwritten = last_by_subject.get(subject, 0) > sequence
            if not (are_replicas and (is_overwritten or self._has_removed(sequence))):
                return False
        return True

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

    def _read_consumer(self, name: str) -> SavedConsumer:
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
        """Note the messages that are not deleted. The last block comes first, as a tombstone follows its message."""
        index = block_index.parse(self._index())
        self.last_sequence = index.last if index else 0
        for number in reversed(self._block_numbers):
            block = MessageBlock(self._block(number), self.name, number, None)
            # a server that is killed can leave half a record, which it has not acknowledged
            harmless = {DamageKind.CUT_OFF} if number == self._block_numbers[-1] else set()
            if any(damage.kind not in harmless for damage in block.damage):
                raise ValueError(f"msgs/{number}.blk is damaged")
            self._tombstones.update(block.deleted)
            self.last_sequence = max((self.last_sequence, *block.sequences[-1:], *block.deleted))
            for position in reversed(range(len(block.sequences))):
                sequence = block.sequences[position]
                if sequence not in self._tombstones and not (index and index.is_deleted(sequence)):
                    self._note_message(block, position)
        for values in (self.sequences, self._record_digests, self._subject_digests):
            values.reverse()

    def _note_message(self, block: MessageBlock, position: int) -> None:
        record = block.record(position)
        written_at = block.time(position)
        self.sequences.append(block.sequences[position])
        self._record_digests.append(zlib.crc32(record))
        self._subject_digests.append(zlib.crc32(block.subject(position)))
        self.size += len(record) + CHECKSUM
        self.times = (written_at, self.times[1] or written_at)

    def _block(self, number: int) -> bytes:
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
            index = key.unseal(content[:-CHECKSUM])
            return index + _checksum(self.name, index)
        return b""

    def _unsealed(self, folder: str, file: str, context: str) -> bytes:
        content = self._read(folder + file)
        key = self._key(f"{folder}meta.key", context)
        return key.unseal(content) if key and content else content

    def _key(self, path: str, context: str) -> FileKey | None:
        return FileKey(self._read(path), self._store_keys, self.account, context) if path in self._files else None

    def _read(self, path: str) -> bytes:
        return self._files[path]() if path in self._files else b""


def _consumer_state(content: bytes | None) -> list[int]:
    """Return the first five numbers of o.dat (store.go, ``encodeConsumerState``). Without a delivery it is absent."""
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
    yield f"{folder}meta.inf", meta
    yield f"{folder}meta.sum", _checksum(owner, meta).hex().encode()


def _checksum(owner: str, content: bytes) -> bytes:
    return highway_hash.checksum(hashlib.sha256(owner.encode()).digest(), content)
