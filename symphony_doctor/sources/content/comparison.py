"""Compares all replicas of a stream in one pass, in the order of the sequences.

Replicas cut, compact and compress their blocks at different moments, so messages are compared by sequence and digest.
A record that only some copies have is mostly a removed message that is not compacted yet. It stays a suspect until a
tombstone, an index or a limit of the stream accounts for it.
"""

from __future__ import annotations

import hashlib
import time
from bisect import bisect_right
from collections.abc import Collection, Iterable, Iterator, Sequence
from functools import cached_property
from typing import TYPE_CHECKING, Final

from msgspec import Struct

from symphony_doctor.model.evidence import Missing, Reason
from symphony_doctor.model.lookup import by_key
from symphony_doctor.model.stored_copy import LARGEST_BLOCK
from symphony_doctor.sources.content.block_files import BlockFile
from symphony_doctor.sources.content.effort import Effort
from symphony_doctor.sources.content.names import chunk_subject
from symphony_doctor.sources.content.replica import MAX_MESSAGES, Reader, Retention

if TYPE_CHECKING:
    from symphony_doctor.formats.nats.message_block import Checksums, MessageBlock

_APPLIED: Final = 10.0
"""Seconds within which a current replica has stored a message."""


class Suspect(Struct):
    """A message that differs between replicas. ``versions`` groups them by its content, the largest group first."""

    sequence: int
    subject: bytes
    versions: list[list[Reader]]
    lacking: list[Reader]
    is_forked: bool
    """its versions have different times, so they are different writes"""
    newer: int = 0
    """the number of later messages with its subject"""


class Fault(Struct, frozen=True):
    """A message that a copy lacks, or has with other content."""

    subject: bytes
    is_contested: bool = False


class _Content:
    """The bytes of a block, which are the same on each of ``readers``."""

    def __init__(self, file: BlockFile, data: bytes | None, digest: str = "") -> None:
        self.number = file.number
        self.size = file.size if data is None else len(data)
        self.data = data
        self.readers: list[Reader] = []
        self._given = digest

    @cached_property
    def digest(self) -> str:
        return self._given or hashlib.sha256(self.data or b"").hexdigest()

    def begins_like(self, other: _Content) -> bool:
        """Tell whether one of two blocks is the beginning of the other, as while clients write."""
        mine = self.data
        theirs = other.data
        return bool(mine and theirs and (mine.startswith(theirs) or theirs.startswith(mine)))


class Comparison:
    """Reads the copies of one stream. Checksums are always computed for the block numbers in ``doubted``.

    ``intact`` identifies the blocks whose checksums are known to match. The comparison adds to it.
    """

    def __init__(
        self, readers: Sequence[Reader], effort: Effort, intact: set[tuple[int, int]], doubted: Collection[int] = ()
    ) -> None:
        self.readers = readers
        self.descriptions: dict[bytes, bytes] = {}
        """the subject of an object's description, by the subject of its suspect chunks"""
        self.doubted: set[int] = set()
        """the numbers of the blocks that had damage or a suspect"""
        self.is_complete = True
        self._config = readers[0].replica.config
        self._retention = Retention.of(self._config)
        self._effort = effort
        self._intact = intact
        self._doubted = doubted
        self._suspects: dict[int, Suspect] = {}
        self._by_subject: dict[bytes, list[Suspect]] = {}
        self._deleted: set[int] = set()
        self._compared = 0

    def run(self) -> dict[Reader, dict[int, Fault]]:
        """Return the faulty messages of each copy by sequence. Raises ``StoppedError``."""
        unfinished = list(self.readers)
        while unfinished:
            if waiting := [each for each in unfinished if each.queue and not each.has_messages]:
                self._load(waiting)
                continue
            for each in [each for each in unfinished if not each.has_messages]:
                each.finish(self._retention, reads_index=each.replica.files.is_local or self._effort.is_requested)
                unfinished.remove(each)
            if unfinished:
                self._compare(unfinished)
        faults: dict[Reader, dict[int, Fault]] = {each: {} for each in self.readers}
        for suspect in self._suspects.values():
            for reader, fault in (*self._differing(suspect), *self._lacking(suspect)):
                faults[reader][suspect.sequence] = fault
        return faults

    def _load(self, readers: list[Reader]) -> None:
        """Move some readers to their next block. Identical blocks are read as one."""
        contents: list[_Content] = []
        # with the local bytes at hand, another host need only send a digest
        for reader in sorted(readers, key=lambda each: not each.replica.files.is_local):
            file = reader.queue.popleft()
            self._effort.spend(self._config.name, file.size)
            reader.size += file.size
            if (content := self._content(reader, file, contents)) is not None:
                content.readers.append(reader)
                contents += () if content in contents else (content,)
        for content in contents:
            self._enter(content, [each for each in contents if each is not content and each.number == content.number])

    def _content(self, reader: Reader, file: BlockFile, known: list[_Content]) -> _Content | None:
        same = [each for each in known if each.number == file.number]
        files = reader.replica.files
        if len(self.readers) > 1 and (digest := file.digest or files.digest(reader.replica.path(f"{file.number}.blk"))):
            return next((each for each in same if each.digest == digest), _Content(file, None, digest))
        data = self._read(reader, file.number)
        if data is None:
            return None
        return next((each for each in same if each.data == data), _Content(file, data))

    def _read(self, reader: Reader, number: int) -> bytes | None:
        found = reader.replica.files.read(reader.replica.path(f"{number}.blk"), LARGEST_BLOCK)
        if not isinstance(found, Missing):
            return found.value
        # a running server removes blocks; the second reading has a new listing
        reader.lose(None if found.is_absence or found.reason is Reason.CHANGING else found)
        return None

    def _enter(self, content: _Content, others: list[_Content]) -> None:
        """Check a block if that is needed. ``others`` are the different blocks of its number on other nodes."""
        readers = content.readers
        number = content.number
        has_twin = len(readers) > 1
        checksums = None
        # a block of other hosts travels only if no second host has the same
        if content.data is not None or not has_twin:
            # compaction and writes change the size of a block, a flipped bit does not
            is_suspect = number in self._doubted or (not has_twin and any(each.size == content.size for each in others))
            is_growing = not self._effort.is_requested and any(map(content.begins_like, others))
            checksums = self._effort.checksums(content.size, has_twin=has_twin or is_growing, is_suspect=is_suspect)
        for each in readers if checksums is None else ():
            each.unchecked += content.size
            each.is_unconfirmed |= not has_twin
        if checksums is None and has_twin and len(readers) == len(self.readers) and not self._suspects:
            for each in readers:
                each.skip()
            return
        data = content.data if content.data is not None else self._read(readers[0], number)
        block = self._parse(data, number, checksums) if data is not None else None
        for each in readers:
            if block is not None:
                each.enter(block)
            else:
                each.lose(readers[0].failure)

    def _parse(self, data: bytes, number: int, checksums: Checksums | None) -> MessageBlock:
        """Read the records of a block, and note its damage and its tombstones."""
        from symphony_doctor.formats.nats.message_block import MessageBlock  # noqa: PLC0415 - most runs need none

        key = (number, hash(data))
        checksums = None if key in self._intact else checksums
        block = MessageBlock(data, self._config.name, number, checksums, self._effort.scan)
        for place in block.damage:
            self.doubted.add(number)
            self._by_subject.setdefault(block.subject_at(place.offset), [])
        if checksums is not None and not block.damage:
            self._intact.add(key)
        for sequence in block.deleted if len(self.readers) > 1 else ():
            if sequence > self._compared:
                self._deleted.add(sequence)
            else:
                self._suspects.pop(sequence, None)
        return block

    def _compare(self, readers: list[Reader]) -> None:
        """Compare the messages up to the end of the block that ends first."""
        blocks = {each: each.block for each in readers if each.block is not None}
        until = min(block.sequences[-1] for block in blocks.values())
        ranges = {each: range(each.at, bisect_right(block.sequences, until)) for each, block in blocks.items()}
        ended = [each for each in self.readers if each not in blocks and each.failure is None]
        digests: dict[Reader, dict[int, int]] = {}
        if ended or len(set(blocks.values())) > 1:
            by_block = {(block, ranges[each]): None for each, block in blocks.items()}
            made = {key: {key[0].sequences[at]: hash(key[0].record(at)) for at in key[1]} for key in by_block}
            digests = {each: made[block, ranges[each]] for each, block in blocks.items()}
        first, *others = digests.values() or ({},)
        odd = {sequence for each in others for sequence, _ in each.items() ^ first.items()}
        odd.update(first if ended else ())
        if odd or self._by_subject:
            places = {block.sequences[at]: (block, at) for each, block in blocks.items() for at in ranges[each]}
            for sequence in sorted(places):
                if self._by_subject:
                    self._follow(*places[sequence])
                if sequence in odd and sequence not in self._deleted:
                    self._suspect(sequence, digests, ended)
        for each, done in ranges.items():
            each.at = max(each.at, done.stop)
        self._compared = until
        self._deleted = {each for each in self._deleted if each > until}

    def _suspect(self, sequence: int, digests: dict[Reader, dict[int, int]], ended: Iterable[Reader]) -> None:
        versions = by_key((found.get(sequence), reader) for reader, found in digests.items())
        lacking = versions.pop(None, [])
        held = sorted(versions.values(), key=len, reverse=True)
        records = [record for each in held if (record := _located(each[0], sequence)) is not None]
        block, at = records[0]
        lacking += (each for each in ended if _should_have(each, sequence, block.time(at)))
        if (len(held) == 1 and not lacking) or any(each.has_removed(sequence) for some in held for each in some):
            return
        if len(held) == 1 and self._retention.may_have_expired(block.record(at), block.time(at)):
            return
        is_forked = len({each.time(place) for each, place in records}) > 1
        if is_forked:
            # a node that is down can have an older stream of the same name
            held = [left for some in held if (left := [each for each in some if not each.replica.is_left_behind])]
        if len(self._suspects) >= MAX_MESSAGES:
            self.is_complete = False
        elif held:
            # a damaged length of the subject can reach into the body
            subjects = [each.subject(place) for each, place in records]
            subject = subjects[0] if len(held[0]) > 1 else min(subjects, key=len)
            suspect = self._suspects[sequence] = Suspect(sequence, subject, held, lacking, is_forked)
            self._by_subject.setdefault(subject, []).append(suspect)
            self.doubted.update(each.block.number for each in self.readers if each.block is not None)

    def _follow(self, block: MessageBlock, at: int) -> None:
        """Drop the suspects that a later message replaces, and note which object has suspect chunks."""
        subject = block.subject(at)
        limit = self._retention.per_subject
        chunks = chunk_subject(self._config.name, subject, block.record(at)) if subject.startswith(b"$O.") else None
        if chunks is not None and chunks in self._by_subject:
            self.descriptions[chunks] = subject
        if not (earlier := self._by_subject.get(subject)):
            return
        is_rollup = b"Nats-Rollup" in block.record(at)
        if limit or is_rollup:
            for each in earlier:
                each.newer += 1
                if is_rollup or each.newer >= limit:
                    self._suspects.pop(each.sequence, None)
            earlier[:] = (each for each in earlier if each.sequence in self._suspects)
            if not earlier:
                del self._by_subject[subject]

    def _differing(self, suspect: Suspect) -> Iterator[tuple[Reader, Fault]]:
        most, *others = suspect.versions
        is_tied = bool(others) and len(most) == len(others[0])
        fault = Fault(suspect.subject, is_contested=is_tied or suspect.is_forked)
        return ((each, fault) for some in (suspect.versions if is_tied else others) for each in some)

    def _lacking(self, suspect: Suspect) -> Iterator[tuple[Reader, Fault]]:
        holders = [each for some in suspect.versions for each in some]
        # a removal needs a majority, so a minority can merely be behind
        is_majority = 2 * len(holders) > max(self._config.num_replicas, len(self.readers))
        # the message that replaced it can be gone without a trace
        is_live = not self._retention.per_subject or any(each.shows_all_after(suspect.sequence) for each in holders)
        for reader in (each for each in suspect.lacking if each.failure is None):
            is_oldest = reader.first is None or suspect.sequence < reader.first
            may_be_trimmed = is_oldest and self._retention.is_trimmed
            if may_be_trimmed and not all(each.is_at_rest and each.last >= reader.last for each in holders):
                continue
            if reader.damage or (is_majority and is_live):
                yield reader, Fault(suspect.subject)
            elif any(_reports_more(each, reader) for each in holders):
                yield reader, Fault(suspect.subject, is_contested=not is_majority)


def _located(reader: Reader, sequence: int) -> tuple[MessageBlock, int] | None:
    at = reader.block.find(sequence) if reader.block is not None else None
    return None if reader.block is None or at is None else (reader.block, at)


def _should_have(reader: Reader, sequence: int, stored_at: float) -> bool:
    """Tell whether a copy that ends before a message should have it, and is not merely behind."""
    if sequence <= max((reader.last, *reader.lost[-1:])):
        return True
    replica = reader.replica
    if replica.state is None or not replica.is_live or reader.may_be_unflushed(stored_at):
        return False
    return sequence <= replica.state.last_sequence or (replica.is_current and stored_at < time.time() - _APPLIED)


def _reports_more(one: Reader, other: Reader) -> bool:
    """Tell whether a server counts more messages than another one that is equally far."""
    mine = one.replica.state
    theirs = other.replica.state
    if mine is None or theirs is None:
        return False
    return mine.last_sequence == theirs.last_sequence == one.last and mine.messages > theirs.messages
