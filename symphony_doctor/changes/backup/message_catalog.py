"""The messages that were read from a bucket in use, and the selection of those that its backup keeps."""

from __future__ import annotations

from array import array
from bisect import bisect_left, bisect_right
from collections.abc import Mapping, Sequence
from itertools import chain
from typing import Any

from msgspec import Struct

from symphony_doctor.changes.backup.live_messages import SubjectListing
from symphony_doctor.formats.nats.buckets import Chunks, chunks_of_object, is_chunk_subject
from symphony_doctor.formats.nats.stream_archive import ArchiveEntry, Span


class MessageSelection(Struct, frozen=True):
    """The rows of a catalog that a backup keeps, by subject. ``size`` is the bytes that a server counts for them."""

    rows: dict[bytes, Sequence[int]]
    messages: int
    size: int
    missing: set[str]
    """the subjects of the keys without a value, and of the objects without a whole version"""


class MessageCatalog:
    """A table with a row for each message. The stream had each of them at some time during the backup.

    The columns are arrays, to fit millions of rows.
    """

    def __init__(self, config: Mapping[str, Any], last_seq_before_backup: int) -> None:
        """Create an empty table for the messages of a stream. Each array is a column, and a row is an index in them."""
        self.sequences = array("Q")
        self.times = array("q")
        """nanoseconds since the epoch"""
        self._sizes = array("I")
        """the bytes that a server counts for each message"""
        self._starts = array("Q")
        """with ``_ends``, the offsets of each message in the snapshot or in the spool file"""
        self._ends = array("Q")
        self._config = config
        self._last_seq_before_backup = last_seq_before_backup
        self._rows: dict[bytes, array[int]] = {}
        """the rows of each subject, by rising sequence"""
        self._objects: dict[bytes, dict[int, Chunks]] = {}
        """the chunks that each version of an object consists of, by the subject and sequence of its description"""
        self._first_of_subject: dict[bytes, int] = {}
        """by subject, the sequence before which the stream is known to have removed that subject's messages"""
        self._last_full_rollup = 0
        """the sequence of the last message with ``Nats-Rollup: all``, which removes all before it; 0 if none"""

    def has(self, message: ArchiveEntry) -> bool:
        """Tell whether the catalog already has a message with this subject (``name``) and sequence."""
        rows = self._rows.get(message.name, ())
        position = self._position(rows, message.sequence)
        return position < len(rows) and self.sequences[rows[position]] == message.sequence

    def add(self, message: ArchiveEntry, span: Span) -> None:
        """Add a message to the table, and note what it says about other messages. Its content is stored at ``span``.

        The description of an object names its chunks. A ``Nats-Rollup`` header removes all older messages of the
        subject (``sub``) or of the stream (``all``).
        """
        rows = self._rows.setdefault(message.name, array("I"))
        new_row = len(self.sequences)
        rows.insert(self._position(rows, message.sequence), new_row)
        self.sequences.append(message.sequence)
        self.times.append(message.time)
        self._sizes.append(message.stored_size(self._config.get("storage", "file")))
        self._starts.append(span.start)
        self._ends.append(span.end)
        if chunks := chunks_of_object(message.name, message.data):
            self._objects.setdefault(message.name, {})[message.sequence] = chunks
        if message.headers and self._config.get("allow_rollup_hdrs"):
            rollup = message.header(b"Nats-Rollup").lower()
            if rollup == b"sub":
                self.note_first(message)
            elif rollup == b"all":
                self._last_full_rollup = max(self._last_full_rollup, message.sequence)

    def span(self, row: int) -> Span:
        """Return where the content of a message is stored."""
        return Span(self._starts[row], self._ends[row])

    def count(self, subject: bytes) -> int:
        """Return the number of rows of a subject."""
        return len(self._rows.get(subject, ()))

    def note_first(self, message: ArchiveEntry) -> None:
        """Note that the stream has removed all older messages of this one's subject."""
        self._first_of_subject[message.name] = max(self._first_of_subject.get(message.name, 0), message.sequence)

    def note_damaged(self, description: ArchiveEntry) -> None:
        """Accept an object with the chunks that were read, because the live stream lacks the others too.

        ``description`` is the object's metadata message. Its expected number of chunks is lowered to those read.
        """
        versions = self._objects[description.name]
        subject = versions[description.sequence].subject
        versions[description.sequence] = Chunks(subject, self.count(subject))

    def shrunken_subjects(self, listing: SubjectListing) -> list[str]:
        """Return the subjects for which the catalog would save more messages than the live stream's ``listing`` has.

        Messages that were written after the listing do not count.
        """
        subjects = []
        for subject, live_count in listing.counts.items():
            if self.count(subject.encode()) <= live_count:
                continue
            rows = self._current_rows(subject.encode(), listing)
            count_up_to_listing = bisect_right(rows, listing.state.last_seq, key=self.sequences.__getitem__)
            if count_up_to_listing > live_count:
                subjects.append(subject)
        return subjects

    def select(self, listing: SubjectListing) -> MessageSelection:
        """Choose the messages to save: the current ones of the listed subjects, and those written after the listing.

        ``listing`` has the subjects of the live stream. An object is saved only in a version with all its chunks. A
        listed key or object for which nothing is chosen is reported as ``missing``.
        """
        selected: dict[bytes, Sequence[int]] = {}
        for subject in self._rows:
            if rows := self._current_rows(subject, listing):
                selected[subject] = rows
        # in an object store, the chunks are saved only together with the version that uses them
        if self._objects:
            used_chunk_subjects = self._select_complete_versions(selected)
            self._drop_unused_chunks(selected, used_chunk_subjects)
        missing = _missing_subjects(listing, selected)
        size = sum(self._sizes[row] for row in chain.from_iterable(selected.values()))
        message_count = sum(map(len, selected.values()))
        return MessageSelection(rows=selected, messages=message_count, size=size, missing=missing)

    def _position(self, rows: Sequence[int], sequence: int) -> int:
        """Return the index in ``rows`` of the first message that has this sequence or a higher one."""
        return bisect_left(rows, sequence, key=self.sequences.__getitem__)

    def _current_rows(self, subject: bytes, listing: SubjectListing) -> Sequence[int]:
        """Return the table rows of those messages of a subject that the live stream can still have, by rising sequence.

        ``listing`` has the state and the subjects of that stream. Messages are left out if they are older than the
        first one of the stream or of the subject, than a rollup of the whole stream, or than the bucket's history
        allows.
        """
        rows = self._rows[subject]
        first_seq = max(listing.state.first_seq, self._first_of_subject.get(subject, 0))
        if _as_listed(subject) in listing.counts:
            # the key still exists, so keep the newest value that was read, even if it was overwritten since
            first_seq = min(first_seq, self.sequences[rows[-1]])
        else:
            # the subject was empty at the time of the listing, so only later messages count
            first_seq = max(first_seq, listing.state.last_seq + 1)
        start = self._position(rows, max(first_seq, self._last_full_rollup))
        history = self._config.get("max_msgs_per_subject", 0)
        if history > 0:
            start = max(start, len(rows) - history)
        return rows[start:] if start else rows

    def _select_complete_versions(self, selected: dict[bytes, Sequence[int]]) -> set[bytes]:
        """Choose the newest version of each object whose chunks were all read, and return the subjects of those chunks.

        ``selected`` has the table rows of the messages to save, by subject, and is changed in place. It gets the
        description and the chunks of each chosen version, and loses each object that has no complete version.
        """
        used_chunk_subjects = set()
        for subject in self._objects.keys() & selected.keys():
            chunks_by_sequence = self._objects[subject]
            current_rows = selected.pop(subject)
            for row in reversed(self._rows[subject]):
                chunks = chunks_by_sequence.get(self.sequences[row])
                lacks_chunks = chunks and self.count(chunks.subject) < chunks.number
                if lacks_chunks:
                    continue
                # an older version is saved alone, without the descriptions of the incomplete ones after it
                is_newest_version = row == current_rows[-1]
                selected[subject] = current_rows if is_newest_version else [row]
                if chunks and chunks.number:
                    selected[chunks.subject] = self._rows[chunks.subject]
                    used_chunk_subjects.add(chunks.subject)
                break
        return used_chunk_subjects

    def _drop_unused_chunks(self, selected: dict[bytes, Sequence[int]], used_chunk_subjects: set[bytes]) -> None:
        """Leave those chunks out of an object store's backup that no saved object uses, so that they waste no storage.

        These are the chunks of object versions that are not saved, and of uploads that were unfinished during the
        backup. Older chunks that belong to no known version stay.

        ``selected`` has the table rows of the messages to save, by subject, and is changed in place.
        ``used_chunk_subjects`` belong to the saved versions.
        """
        # a restored mirror still gets the rest of an upload from its origin
        if self._config.get("mirror") or self._config.get("sources"):
            return
        subjects_of_any_version: set[bytes] = set()
        for versions in self._objects.values():
            subjects_of_any_version.update(chunks.subject for chunks in versions.values())
        for subject in filter(is_chunk_subject, selected.keys() - used_chunk_subjects):
            newest_row = selected[subject][-1]
            is_unfinished_upload = self.sequences[newest_row] > self._last_seq_before_backup
            # no client would ever remove these from a restored stream
            if subject in subjects_of_any_version or is_unfinished_upload:
                del selected[subject]


_INVALID_BYTES = dict.fromkeys(range(0xDC80, 0xDD00), "\ufffd")


def _missing_subjects(listing: SubjectListing, selected: Mapping[bytes, Sequence[int]]) -> set[str]:
    """Return the subjects of the keys and objects that the live stream lists, but for which no message is ``selected``.

    The subjects of an object's chunks are left out, because the object has a subject of its own.
    """
    unselected = {subject for subject in listing.counts if subject.encode() not in selected}
    missing = {subject for subject in unselected if not is_chunk_subject(subject.encode())}
    if missing:
        # the server's listing replaces bytes that are not UTF-8, so such a subject only seems to be missing
        missing.difference_update(map(_as_listed, selected))
    return missing


def _as_listed(subject: bytes) -> str:
    """Return a subject as a server writes it in JSON, with a replacement for each byte that is not UTF-8."""
    text = subject.decode(errors="surrogateescape")
    return text if text.isascii() else text.translate(_INVALID_BYTES)
