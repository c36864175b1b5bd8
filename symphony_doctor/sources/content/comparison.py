"""Compares all replicas of a stream in one pass, in the order of the sequences.

Replicas cut, compact and compress their blocks at different moments, so messages are compared by sequence and digest.
A record that only some replicas have is mostly a removed message that is not compacted yet. It stays a suspect until a
tombstone, an index or a limit of the stream accounts for it.
"""

from __future__ import annotations

import hashlib
import time
from bisect import bisect_right
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from functools import cached_property
from itertools import chain
from operator import itemgetter
from typing import TYPE_CHECKING, Final, NamedTuple, TypeAlias

from msgspec import Struct

from symphony_doctor.model.evidence import Missing, Reason
from symphony_doctor.model.lookup import by_key
from symphony_doctor.model.stored_copy import MAX_BLOCK_BYTES
from symphony_doctor.sources.content.block_files import BlockFile
from symphony_doctor.sources.content.effort import VerificationEffort
from symphony_doctor.sources.content.names import chunk_subject
from symphony_doctor.sources.content.replica import MAX_MESSAGES, RemovalRules, ReplicaReader

if TYPE_CHECKING:
    from symphony_doctor.formats.nats.message_block import Checksums, MessageBlock

_APPLIED_WITHIN_SECONDS: Final = 10.0
"""Seconds within which a current replica has stored a message."""


_Digests: TypeAlias = dict[ReplicaReader, dict[int, int]]
"""The hash of each message by its sequence, for each replica."""


class SuspectMessage(Struct):
    """A message that differs between replicas. ``versions`` groups them by its content, the largest group first."""

    sequence: int
    subject: bytes
    versions: list[list[ReplicaReader]]
    lacking: list[ReplicaReader]
    is_forked: bool
    """its versions have different times, so they are different writes"""
    newer: int = 0
    """the number of later messages with its subject"""


class MessageFault(Struct, frozen=True):
    """A message that a replica lacks, or has with other content. With ``is_contested``, nothing shows who is right."""

    subject: bytes
    is_contested: bool = False


class _BlockContent:
    """The bytes of a block, which are the same on each of ``readers``."""

    def __init__(self, file: BlockFile, data: bytes | None, digest: str = "") -> None:
        self.number = file.number
        self.size = file.size if data is None else len(data)
        self.data = data
        self.readers: list[ReplicaReader] = []
        self._reported_digest = digest

    @cached_property
    def digest(self) -> str:
        return self._reported_digest or hashlib.sha256(self.data or b"").hexdigest()

    def begins_like(self, other: _BlockContent) -> bool:
        """Tell whether one of two blocks is the beginning of the other, as while clients write."""
        data = self.data
        other_data = other.data
        return bool(data and other_data and (data.startswith(other_data) or other_data.startswith(data)))


class _Span(NamedTuple):
    """Some consecutive messages of a block, by their ``positions`` in it."""

    block: MessageBlock
    positions: range


class ContentComparison:
    """One pass over the replicas of a stream. Checksums are always computed for the block numbers in ``doubted``.

    ``intact`` identifies the blocks whose checksums are known to match. The comparison adds to it.
    """

    def __init__(
        self,
        readers: Sequence[ReplicaReader],
        effort: VerificationEffort,
        intact: set[tuple[int, int]],
        doubted: Collection[int] = (),
    ) -> None:
        """Prepare one pass over the replicas of a stream, each of which one of the ``readers`` reads.

        A suspect is a message in which the replicas differ. ``effort`` limits the reading and the checksums. A second
        pass gets two results of the first: ``intact`` has the number and the hash of each block whose checksums
        matched, and ``doubted`` the numbers of the blocks whose checksums must be computed in any case.
        """
        self.readers = readers
        self.descriptions: dict[bytes, bytes] = {}
        """the subject of an object's description, by the subject of its suspect chunks"""
        self.doubted: set[int] = set()
        """the numbers of the blocks that had damage or a suspect"""
        self.is_complete = True
        """false if there were too many suspects to track them all"""
        self._config = readers[0].replica.config
        self._retention = RemovalRules.of(self._config)
        self._effort = effort
        self._intact = intact
        self._doubted_earlier = doubted
        self._suspects: dict[int, SuspectMessage] = {}
        self._suspects_by_subject: dict[bytes, list[SuspectMessage]] = {}
        self._tombstones_ahead: set[int] = set()
        """the sequences that are marked as deleted, and that the comparison has not reached yet"""
        self._compared_until = 0
        """the last sequence that was compared"""

    def run(self) -> dict[ReplicaReader, dict[int, MessageFault]]:
        """Read all replicas side by side, and return the faulty messages of each by sequence. Raises ``StoppedError``.

        In each round, the readers that have used up their block load the next one from their ``queue``. When none needs
        to, the readers at the end of their replica are finished, and the messages of the others are compared.
        """
        unfinished = list(self.readers)
        while unfinished:
            between_blocks = [reader for reader in unfinished if reader.queue and not reader.has_messages]
            if between_blocks:
                self._load_next_blocks(between_blocks)
                continue
            unfinished = self._finish_exhausted(unfinished)
            if unfinished:
                self._compare(unfinished)
        return self._collect_faults()

    def _finish_exhausted(self, readers: list[ReplicaReader]) -> list[ReplicaReader]:
        """Finish the readers that have no messages left, and return the others."""
        exhausted = [reader for reader in readers if not reader.has_messages]
        for reader in exhausted:
            reader.finish(self._retention, reads_index=reader.replica.files.is_local or self._effort.is_requested)
        return [reader for reader in readers if reader not in exhausted]

    def _collect_faults(self) -> dict[ReplicaReader, dict[int, MessageFault]]:
        """Decide for each suspect message which replicas are at fault. Return their faults by sequence."""
        faults: dict[ReplicaReader, dict[int, MessageFault]] = {reader: {} for reader in self.readers}
        for suspect in self._suspects.values():
            for reader, fault in (*self._faults_of_differing(suspect), *self._faults_of_lacking(suspect)):
                faults[reader][suspect.sequence] = fault
        return faults

    def _load_next_blocks(self, readers: list[ReplicaReader]) -> None:
        """Move some readers to their next block. A block that is identical on several of them is parsed only once."""
        contents = self._fetch_next_blocks(readers)
        for content in contents:
            other_versions = [other for other in contents if other is not content and other.number == content.number]
            self._check_and_enter(content, other_versions)

    def _fetch_next_blocks(self, readers: list[ReplicaReader]) -> list[_BlockContent]:
        """Fetch the next block of each reader. Return each distinct content, with the readers that have it."""
        contents: list[_BlockContent] = []
        # Local replicas are read first. Another host then only has to send a digest to show that it has the same bytes.
        for reader in sorted(readers, key=lambda reader: not reader.replica.files.is_local):
            file = reader.queue.popleft()
            self._effort.spend(self._config.name, file.size)
            reader.size += file.size
            content = self._fetch_content(reader, file, contents)
            if content is None:
                continue  # the block cannot be read, which the reader has recorded
            content.readers.append(reader)
            if content not in contents:
                contents.append(content)
        return contents

    def _fetch_content(
        self, reader: ReplicaReader, file: BlockFile, loaded: list[_BlockContent]
    ) -> _BlockContent | None:
        """Return the content of a block file; ``None`` if it cannot be read.

        If another replica has the same content among those already ``loaded``, that object is returned, so that the
        readers share it. Blocks are compared by their digest if there is one, and otherwise by their bytes.
        """
        candidates = [content for content in loaded if content.number == file.number]
        if digest := self._remote_digest(reader, file):
            for content in candidates:
                if content.digest == digest:
                    return content
            return _BlockContent(file, None, digest)
        data = self._read(reader, file.number)
        if data is None:
            return None
        for content in candidates:
            if content.data == data:
                return content
        return _BlockContent(file, data)

    def _remote_digest(self, reader: ReplicaReader, file: BlockFile) -> str:
        """Return the digest that another host computes for a block, which saves the transfer of its bytes.

        It is empty for a local block, or if the stream has no other replica to compare the digest with.
        """
        if len(self.readers) <= 1:
            return ""
        return file.digest or reader.replica.files.digest(reader.replica.path(f"{file.number}.blk"))

    def _read(self, reader: ReplicaReader, number: int) -> bytes | None:
        """Return the bytes of a block. If it cannot be read, make the reader skip it, and return ``None``."""
        content = reader.replica.files.read(reader.replica.path(f"{number}.blk"), MAX_BLOCK_BYTES)
        if not isinstance(content, Missing):
            return content.value
        # a running server removes blocks, which is not a failure; the second pass has a new listing
        was_removed = content.is_absence or content.reason is Reason.CHANGING
        reader.lose(None if was_removed else content)
        return None

    def _check_and_enter(self, content: _BlockContent, others: list[_BlockContent]) -> None:
        """Make a block the current one of the readers that have it, and verify its checksums if that is worthwhile.

        ``others`` are the different blocks of its number on other nodes. A block that all replicas share is skipped
        without parsing, unless its checksums are due, or its messages could explain an earlier suspect.
        """
        readers = content.readers
        is_shared = len(readers) > 1
        checksums = self._checksums_for(content, others)
        if checksums is None:
            for reader in readers:
                # count the unverified bytes. Without an equal block on another node, nothing confirms them
                reader.unchecked += content.size
                reader.is_unconfirmed |= not is_shared
            is_on_all_replicas = is_shared and len(readers) == len(self.readers)
            if is_on_all_replicas and not self._suspects:
                for reader in readers:
                    reader.skip()
                return
        self._parse_and_enter(content, checksums)

    def _parse_and_enter(self, content: _BlockContent, checksums: Checksums | None) -> None:
        """Parse a block, and make it the current one of its readers. If it cannot be read, they all skip it.

        If only the digest of the block is known so far, its bytes are fetched from the first reader's node.
        """
        readers = content.readers
        data = content.data if content.data is not None else self._read(readers[0], content.number)
        if data is None:
            for reader in readers:
                reader.lose(readers[0].failure)
            return
        block = self._parse(data, content.number, checksums)
        for reader in readers:
            reader.enter(block)

    def _checksums_for(self, content: _BlockContent, others: list[_BlockContent]) -> Checksums | None:
        """Return the function with which the checksums of a block are computed; ``None`` to leave them unchecked.

        ``others`` are the different blocks of its number on other nodes.
        """
        has_twin = len(content.readers) > 1
        if has_twin and content.data is None:
            return None  # a block of other hosts is fetched for its checksums only if no second host has the same
        # compaction and writes change the size of a block, a flipped bit does not
        differs_at_same_size = not has_twin and any(other.size == content.size for other in others)
        is_suspect = content.number in self._doubted_earlier or differs_at_same_size
        is_growing = not self._effort.is_requested and any(map(content.begins_like, others))
        return self._effort.checksums(content.size, has_twin=has_twin or is_growing, is_suspect=is_suspect)

    def _parse(self, data: bytes, number: int, checksums: Checksums | None) -> MessageBlock:
        """Read the records of a block, verify them with ``checksums`` if given, and note its damage and tombstones.

        A tombstone shows that a message was removed on purpose, so replicas may differ in that message. It clears the
        message of suspicion: at once if it was compared already, or else when the comparison reaches it.
        """
        from symphony_doctor.formats.nats.message_block import MessageBlock  # noqa: PLC0415 - most runs need none

        block_id = (number, hash(data))
        if block_id in self._intact:
            checksums = None  # these very bytes were verified before
        block = MessageBlock(data, self._config.name, number, checksums, self._effort.scan)
        for damage in block.damage:
            self.doubted.add(number)
            # tracking the subject lets a later description name the object whose chunk is damaged
            self._suspects_by_subject.setdefault(block.subject_at(damage.offset), [])
        if checksums is not None and not block.damage:
            self._intact.add(block_id)
        if len(self.readers) > 1:
            for sequence in block.deleted:
                if sequence > self._compared_until:
                    self._tombstones_ahead.add(sequence)
                else:
                    self._suspects.pop(sequence, None)
        return block

    def _compare(self, readers: list[ReplicaReader]) -> None:
        """Compare the readers' messages up to the end of the block that ends first, and move the readers there."""
        blocks = {reader: reader.block for reader in readers if reader.block is not None}
        until = min(block.sequences[-1] for block in blocks.values())
        spans = {
            reader: _Span(block, range(reader.position, bisect_right(block.sequences, until)))
            for reader, block in blocks.items()
        }
        self._compare_spans(spans)

        for reader, span in spans.items():
            reader.position = max(reader.position, span.positions.stop)
        self._compared_until = until
        self._tombstones_ahead = {sequence for sequence in self._tombstones_ahead if sequence > until}

    def _compare_spans(self, spans: Mapping[ReplicaReader, _Span]) -> None:
        """Compare the messages that the readers have in one range of sequences, and update the suspects.

        A replica without a span has ended before these messages. If none has ended and all share one block, no message
        can differ, so none is hashed.
        """
        ended = [reader for reader in self.readers if reader not in spans and reader.failure is None]
        distinct_blocks = {span.block for span in spans.values()}
        digests = _message_digests(spans) if ended or len(distinct_blocks) > 1 else {}
        differing = _differing_sequences(digests, has_ended_replica=bool(ended))
        if differing or self._suspects_by_subject:
            self._update_suspects(spans.values(), differing, digests, ended)

    def _update_suspects(
        self, spans: Iterable[_Span], differing: set[int], digests: _Digests, ended: list[ReplicaReader]
    ) -> None:
        """Go through some messages in the order of their sequences, and add or drop suspects.

        Each message may replace an earlier suspect on its subject. It becomes a suspect itself if the replicas differ
        in it (``differing``), unless a tombstone shows that it was removed on purpose.
        """
        for sequence, (block, position) in _messages_in_order(spans):
            if self._suspects_by_subject:
                self._apply_later_message(block, position)
            if sequence in differing and sequence not in self._tombstones_ahead:
                self._note_suspect(sequence, digests, ended)

    def _note_suspect(self, sequence: int, digests: _Digests, ended: Iterable[ReplicaReader]) -> None:
        """Record a message in which the replicas differ, unless a removal or its expiry explains the difference.

        ``digests`` have the messages of the replicas that are being read. The ``ended`` replicas have no further ones.
        A version is a group of readers that have the message with the same content; the largest group comes first.
        """
        readers_by_digest = by_key((messages.get(sequence), reader) for reader, messages in digests.items())
        lacking = readers_by_digest.pop(None, [])
        versions = sorted(readers_by_digest.values(), key=len, reverse=True)
        records = list(filter(None, (_locate_message(readers[0], sequence) for readers in versions)))
        block, position = records[0]
        lacking += (reader for reader in ended if _should_have(reader, sequence, block.time(position)))

        if len(versions) == 1 and not lacking:
            return  # the replicas that have ended are only behind
        if not self._is_removed_or_expired(sequence, versions, block, position):
            self._add_suspect(sequence, versions, lacking, records)

    def _is_removed_or_expired(
        self, sequence: int, versions: list[list[ReplicaReader]], block: MessageBlock, position: int
    ) -> bool:
        """Tell whether the replicas may differ in a message because it was removed on purpose, or has expired.

        ``versions`` groups the readers that have the message by its content. Expiry explains only that some replicas
        lack it, and not that its content differs.
        """
        if any(reader.has_removed(sequence) for reader in chain.from_iterable(versions)):
            return True
        return len(versions) == 1 and self._retention.may_have_expired(block.record(position), block.time(position))

    def _add_suspect(
        self,
        sequence: int,
        versions: list[list[ReplicaReader]],
        lacking: list[ReplicaReader],
        records: list[tuple[MessageBlock, int]],
    ) -> None:
        """Track a message in which the replicas differ. If too many are tracked, mark the comparison as incomplete.

        ``versions`` groups the readers by the content of the message, and ``records`` has the block and the position
        of each version. If the versions were stored at different times, they are different messages: the stream has
        forked.
        """
        is_forked = len({block.time(position) for block, position in records}) > 1
        if is_forked:
            # a node that is down can have an older stream of the same name
            versions = _without_stopped_nodes(versions)
        if len(self._suspects) >= MAX_MESSAGES:
            self.is_complete = False
        elif versions:
            subjects = [block.subject(position) for block, position in records]
            # If two replicas agree, their subject is right. Otherwise take the shortest, because a damaged length field
            # can make the subject include a part of the body.
            subject = subjects[0] if len(versions[0]) > 1 else min(subjects, key=len)
            self._track(SuspectMessage(sequence, subject, versions, lacking, is_forked))

    def _track(self, suspect: SuspectMessage) -> None:
        """Add a suspect, and doubt the current block of every replica, so that the next pass checks them."""
        self._suspects[suspect.sequence] = suspect
        self._suspects_by_subject.setdefault(suspect.subject, []).append(suspect)
        self.doubted.update(reader.block.number for reader in self.readers if reader.block is not None)

    def _apply_later_message(self, block: MessageBlock, position: int) -> None:
        """Drop the suspects that this message replaces, by a rollup or by the stream's limit for each subject.

        If the message describes an object with suspect chunks, note that, so that the report can name the object.
        """
        subject = block.subject(position)
        if subject.startswith(b"$O."):
            chunks = chunk_subject(self._config.name, subject, block.record(position))
            if chunks is not None and chunks in self._suspects_by_subject:
                self.descriptions[chunks] = subject
        if self._suspects_by_subject.get(subject):
            self._drop_replaced_suspects(subject, is_rollup=b"Nats-Rollup" in block.record(position))

    def _drop_replaced_suspects(self, subject: bytes, *, is_rollup: bool) -> None:
        """Count one newer message on a subject, and drop the suspects on that subject which it replaces.

        A rollup replaces all earlier messages. Otherwise, in a stream that keeps 5 messages for each subject, a suspect
        is replaced by the fifth newer message. The replicas need not agree on a message that has been replaced.
        """
        earlier_suspects = self._suspects_by_subject[subject]
        limit = self._retention.per_subject
        if not limit and not is_rollup:
            return
        for suspect in earlier_suspects:
            suspect.newer += 1
            if is_rollup or suspect.newer >= limit:
                self._suspects.pop(suspect.sequence, None)
        earlier_suspects[:] = (suspect for suspect in earlier_suspects if suspect.sequence in self._suspects)
        if not earlier_suspects:
            del self._suspects_by_subject[subject]

    def _faults_of_differing(self, suspect: SuspectMessage) -> Iterator[tuple[ReplicaReader, MessageFault]]:
        """Return a fault for each replica that does not have the most common version; for all in a tie."""
        most_common, *others = suspect.versions
        is_tied = bool(others) and len(most_common) == len(others[0])
        fault = MessageFault(suspect.subject, is_contested=is_tied or suspect.is_forked)
        faulty_versions = suspect.versions if is_tied else others
        return ((reader, fault) for reader in chain.from_iterable(faulty_versions))

    def _faults_of_lacking(self, suspect: SuspectMessage) -> Iterator[tuple[ReplicaReader, MessageFault]]:
        """Yield a fault for each replica that lacks a message, if there is evidence that it was not removed on purpose.

        The evidence is damage in that replica, or a majority that still has the message, unless a newer message on its
        subject may have replaced it. Failing that, it is a server with the message that counts more messages at the
        same sequence. Without a majority, that fault is contested: nothing shows which replica is right.

        A replica is not blamed if its reading has failed, or if a limit of the stream may have removed the message
        there first.
        """
        with_message = list(chain.from_iterable(suspect.versions))
        # A removal needs a majority. So a minority that has the message may just not have applied the removal yet.
        is_majority = 2 * len(with_message) > max(self._config.num_replicas, len(self.readers))
        may_be_replaced = self._may_be_replaced(suspect.sequence, with_message)
        for reader in suspect.lacking:
            was_read_completely = reader.failure is None
            if not was_read_completely or self._may_be_trimmed(suspect.sequence, reader, with_message):
                continue
            if reader.damage or (is_majority and not may_be_replaced):
                yield reader, MessageFault(suspect.subject)
            elif any(_reports_more(other, reader) for other in with_message):
                yield reader, MessageFault(suspect.subject, is_contested=not is_majority)

    def _may_be_replaced(self, sequence: int, with_message: list[ReplicaReader]) -> bool:
        """Tell whether a newer message on the same subject may have replaced a message, and then vanished itself.

        That needs a limit for each subject. It is ruled out if one of the replicas shows all later messages.
        """
        return bool(self._retention.per_subject) and not any(
            reader.shows_all_after(sequence) for reader in with_message
        )

    def _may_be_trimmed(self, sequence: int, lacking: ReplicaReader, with_message: list[ReplicaReader]) -> bool:
        """Tell whether a limit of the stream may have removed a message from one replica, but not yet from the others.

        A limit removes the oldest messages, so the ``lacking`` replica must have none before this one. And one of the
        replicas that still have the message must be behind it, or be in the middle of a write.
        """
        is_oldest = lacking.first is None or sequence < lacking.first
        if not is_oldest or not self._retention.is_trimmed:
            return False
        return not all(other.is_at_rest and other.last >= lacking.last for other in with_message)


def _message_digests(spans: Mapping[ReplicaReader, _Span]) -> _Digests:
    """Hash the messages in the span of each reader. Readers with the same span share one result."""
    by_span: dict[_Span, dict[int, int]] = {}
    for span in spans.values():
        if span not in by_span:
            block, positions = span
            by_span[span] = {block.sequences[position]: hash(block.record(position)) for position in positions}
    return {reader: by_span[span] for reader, span in spans.items()}


def _differing_sequences(digests: _Digests, *, has_ended_replica: bool) -> set[int]:
    """Return the sequences that not all replicas have with the same content. An ended replica has none of them."""
    if not digests:
        return set()
    first, *others = digests.values()
    sequences = set(first) if has_ended_replica else set()
    for other in others:
        sequences.update(sequence for sequence, _ in other.items() ^ first.items())
    return sequences


def _messages_in_order(spans: Iterable[_Span]) -> list[tuple[int, tuple[MessageBlock, int]]]:
    """Return each sequence in the spans once, in ascending order, with a block that has it and its position there."""
    messages = {}
    for block, positions in spans:
        for position in positions:
            messages[block.sequences[position]] = block, position
    return sorted(messages.items(), key=itemgetter(0))


def _without_stopped_nodes(versions: Iterable[list[ReplicaReader]]) -> list[list[ReplicaReader]]:
    """Remove the replicas of nodes that are down while others run, and the versions that only such nodes have."""
    remaining = []
    for readers in versions:
        running = [reader for reader in readers if not reader.replica.is_left_behind]
        if running:
            remaining.append(running)
    return remaining


def _locate_message(reader: ReplicaReader, sequence: int) -> tuple[MessageBlock, int] | None:
    """Return the reader's current block and the position of a message in it; ``None`` if it is not there."""
    if reader.block is None:
        return None
    position = reader.block.find(sequence)
    return None if position is None else (reader.block, position)


def _should_have(reader: ReplicaReader, sequence: int, stored_at: float) -> bool:
    """Tell whether a replica that ends before a message should have it, and is not merely behind."""
    if sequence <= max((reader.last, *reader.lost[-1:])):
        return True
    replica = reader.replica
    if replica.state is None or not replica.is_live or reader.may_be_unflushed(stored_at):
        return False
    is_reported = sequence <= replica.state.last_sequence
    return is_reported or (replica.is_current and stored_at < time.time() - _APPLIED_WITHIN_SECONDS)


def _reports_more(reader: ReplicaReader, other: ReplicaReader) -> bool:
    """Tell whether a server counts more messages than another one that is equally far."""
    state = reader.replica.state
    other_state = other.replica.state
    if state is None or other_state is None:
        return False
    return state.last_sequence == other_state.last_sequence == reader.last and state.messages > other_state.messages
