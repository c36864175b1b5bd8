"""The completion of a bucket's snapshot from the live stream.

A snapshot can lack both values of a key that a client overwrites meanwhile: the old one is removed before the server
reads it, and the new one comes after the snapshot's end. So each round lists the stream's subjects, reads the messages
up to that moment, and then requests each key that still has no value. Clients are never paused.
"""

from __future__ import annotations

import asyncio
import os
from array import array
from collections.abc import Callable, Iterator
from datetime import UTC, datetime
from itertools import groupby
from typing import Any, BinaryIO, Final

import msgspec
from msgspec import Struct

from symphony_doctor.changes.backup import live_messages
from symphony_doctor.changes.backup.message_catalog import MessageCatalog, MessageSelection
from symphony_doctor.changes.jetstream.client import JetStreamClient
from symphony_doctor.changes.jetstream.concurrency import for_each
from symphony_doctor.changes.jetstream.errors import RequestFailed
from symphony_doctor.common.polling import poll
from symphony_doctor.formats.nats.api_responses import StreamContents, StreamInfo
from symphony_doctor.formats.nats.archive_writing import TarWriter, write_entries
from symphony_doctor.formats.nats.buckets import Bucket, chunks_of_object
from symphony_doctor.formats.nats.stream_archive import Archive, ArchiveEntry, Span
from symphony_doctor.model.words import first_few, plural

RECREATED: Final = "it was recreated, or its new leader is behind"

_MAX_ROUNDS: Final = 30
_PAUSE_SECONDS: Final = 0.02
_SHRINK_WAIT_SECONDS: Final = 10.0
"""Seconds after which a selection only has to fit the stream's limits, even if the stream never was that large."""


class CompletedArchive(Struct, frozen=True):
    """The counts of a completed archive, by their names in STREAM.INFO. ``gap`` describes any data that it lacks."""

    state: dict[str, Any]
    gap: str


class CatchUp:
    """The completion of one archive, which must have no deleted records."""

    def __init__(
        self,
        client: JetStreamClient,
        stream: StreamInfo,
        archive: Archive,
        last: int,
        spool: BinaryIO,
        advance: Callable[[int], None],
    ) -> None:
        """Prepare to add the missing keys to ``archive``, a bucket's snapshot that ends at the sequence ``last``.

        ``stream`` was read before the snapshot. ``spool`` is an empty file for the messages from the live stream, and
        ``advance`` gets the number of bytes of each write to it.
        """
        self._client = client
        self._stream = stream
        self._archive = archive
        self._spool = spool
        self._advance = advance
        self._catalog = MessageCatalog(stream.config, stream.state.last_seq)
        self._blocks = array("I")
        """the block of each message in the archive; these are the first rows of the catalog"""
        self._archived_until = last
        """the last sequence of the snapshot"""
        self._read_until = last
        """the sequence up to which no message is left to read"""
        self._highest_sequence = last
        """the highest sequence read; a request for one key can take it beyond ``_read_until``"""
        self._peak_size = stream.state.bytes
        """the most bytes that the live stream has reported"""

    async def run(self, write: Callable[[bytes], object]) -> CompletedArchive:
        """Add the keys that a bucket's snapshot lacks from the live stream, and pass the new archive to ``write``.

        Each round reads what the stream has got since the last one, and selects the messages to save. The rounds end
        when every key has a value and the selection fits the stream's limits, or after ``_MAX_ROUNDS``. Return the
        archive's counts, with a description of any data that it still lacks. Raises ``RequestFailed``, ``S2Error``
        and ``OSError``.
        """
        await asyncio.to_thread(self._read_archive)
        selection = await self._run_round()
        missing = selection.missing
        async for attempt in poll(every=_PAUSE_SECONDS):
            # values from different moments can be larger together than the stream has ever been; further rounds get a
            # short time to find a smaller selection
            is_size_accepted = selection.size <= self._peak_size or attempt.waited > _SHRINK_WAIT_SECONDS
            if attempt.count == _MAX_ROUNDS:
                break
            is_complete = is_size_accepted and not self._describe_gap(selection, missing)
            if is_complete:
                break
            selection = await self._run_round()
            # A key counts as missing only if it was missing in every round. Any other key was created, deleted or read
            # meanwhile.
            missing = missing & selection.missing
        state = await asyncio.to_thread(self._write, selection, write)
        return CompletedArchive(state, self._describe_gap(selection, missing))

    def _read_archive(self) -> None:
        """Add the messages of the snapshot to the catalog."""
        for block, message, span in self._archive.all_records():
            self._catalog.add(message, span)
            self._blocks.append(block)

    async def _run_round(self) -> MessageSelection:
        """Read the messages that the live stream has got since the last round, and return the messages to save.

        The catalog is the table of all messages that were read so far. A key that the stream lists, but for which
        the catalog has no value, is requested by itself. Raises ``RequestFailed``, also if the stream was recreated.
        """
        at_once = live_messages.requests_at_once(self._client)
        listing = await live_messages.list_subjects(self._client, self._stream.name)
        self._note_state(listing.state)
        # the messages before the stream's first sequence are gone, so they need not be requested
        self._read_until = max(self._read_until, listing.state.first_seq - 1)
        await self._read_up_to(listing.state.last_seq)
        # find out which of the messages that were read earlier the stream has removed since
        shrunken_subjects = await asyncio.to_thread(self._catalog.shrunken_subjects, listing)
        await for_each(self._note_oldest_message, shrunken_subjects, at_once)
        selection = await asyncio.to_thread(self._catalog.select, listing)
        if selection.missing:
            # one object at a time, because its chunks are already read concurrently
            values_at_once = 1 if self._bucket.has_objects else at_once
            await for_each(self._read_value, selection.missing, values_at_once)
            # A single value can have a higher sequence than all that was read so far. Read the messages in between too:
            # restored mirrors and consumers continue after the archive's last sequence, and would never get them.
            await self._read_up_to(self._highest_sequence)
            selection = await asyncio.to_thread(self._catalog.select, listing)
        current = await self._client.stream(self._stream.name)
        # If a client has deleted and recreated the stream, its creation time has changed. Each server reports a time of
        # its own, so the comparison is valid only while the leader is the same.
        has_same_leader = current.cluster.leader == self._stream.cluster.leader
        if has_same_leader and current.created != self._stream.created:
            raise RequestFailed(RECREATED)
        self._note_state(current.state)
        return selection

    @property
    def _bucket(self) -> Bucket:
        return Bucket(self._stream.name)

    def _note_state(self, state: StreamContents) -> None:
        """Track the stream's largest size. Raises ``RequestFailed`` if its last sequence has gone backwards."""
        if state.last_seq < max(self._read_until, self._stream.state.last_seq):
            raise RequestFailed(RECREATED)
        self._peak_size = max(self._peak_size, state.bytes)

    async def _read_up_to(self, last: int) -> None:
        """Spool the unread messages of the stream up to the sequence ``last``."""
        unread = range(self._read_until + 1, last + 1)
        await live_messages.read_unordered(self._client, self._stream.name, unread, self._spool_message)
        self._read_until = max(self._read_until, last)

    async def _note_oldest_message(self, subject: str) -> None:
        """Request the oldest message that a subject still has, so that the catalog drops the ones before it."""
        if first := await live_messages.next_message(self._client, self._stream.name, 1, subject):
            self._catalog.note_first(first)

    async def _read_value(self, subject: str) -> None:
        """Add the newest value of a key, or the newest version of an object with its chunks, to the messages to save.

        They are read from the live stream. If that stream itself lacks chunks of the object, the object is saved with
        the chunks that exist, because no further reading could complete it.
        """
        client = self._client
        stream_name = self._stream.name
        message = await live_messages.last_message(client, stream_name, subject)
        if message is None:
            # the key was removed after the listing
            return
        self._spool_message(message)

        # only the description of an object refers to chunks
        chunks = chunks_of_object(message.name, message.data)
        if chunks is None:
            return
        has_all_chunks = self._catalog.count(chunks.subject) >= chunks.number
        if has_all_chunks:
            return
        chunk_subject = chunks.subject.decode()
        first_unread_chunk = await live_messages.next_message(client, stream_name, self._read_until + 1, chunk_subject)
        if first_unread_chunk:
            # an object's chunks are written before its description
            unread = range(first_unread_chunk.sequence, message.sequence)
            await live_messages.read_unordered(client, stream_name, unread, self._spool_message, chunk_subject)

        listing = await live_messages.list_subjects(client, stream_name, chunk_subject)
        chunks_in_stream = listing.counts.get(chunk_subject, 0)
        chunks_read = self._catalog.count(chunks.subject)
        stream_lacks_chunks = chunks_in_stream <= chunks_read < chunks.number
        if not stream_lacks_chunks:
            return
        # the chunks also vanish if a client replaces the object, which is not damage
        is_still_newest = await live_messages.last_message(client, stream_name, subject) == message
        if is_still_newest:
            self._catalog.note_damaged(message)

    def _spool_message(self, message: ArchiveEntry) -> None:
        """Append a live message to the spool file and add it to the catalog, unless the catalog has it.

        Raises ``RequestFailed`` if the snapshot should have had the message.
        """
        if self._catalog.has(message):
            return
        if message.sequence <= self._archived_until:
            raise RequestFailed(f"the server's snapshot lacks message {message.sequence}")
        start = self._spool.seek(0, os.SEEK_END)
        size = self._spool.write(msgspec.msgpack.encode(message))
        self._catalog.add(message, Span(start, start + size))
        self._highest_sequence = max(self._highest_sequence, message.sequence)
        self._advance(size)

    def _describe_gap(self, selection: MessageSelection, missing: set[str]) -> str:
        """Return why a restore of the selected messages would not have every key; empty if it would.

        ``missing`` has the subjects of the keys for which no round of reading has found a value.
        """
        if missing:
            count = plural(len(missing), "object" if self._bucket.has_objects else "key")
            names = first_few(sorted(map(self._bucket.name, missing)), 10)
            return f"it lacks {count} that could not be read while clients wrote: {names}"
        for limit, used in (("max_bytes", selection.size), ("max_msgs", selection.messages)):
            if 0 < self._stream.config.get(limit, 0) < used:
                return f"the values that were read while clients wrote exceed {limit}, so a restore drops the oldest"
        return ""

    def _write(self, selection: MessageSelection, write: Callable[[bytes], object]) -> dict[str, Any]:
        """Write the completed archive of a bucket, with only the selected messages, and return its counts.

        The catalog is a table with a row for each message that was read. Its first rows are those of the snapshot,
        for which ``_blocks`` has the block number. The others were read from the live stream into the spool file.
        The new archive has the format of the snapshot, and ``write`` gets its bytes.
        """
        catalog = self._catalog
        is_selected = self._selected_flags(selection)
        archived_rows = (row for row in range(len(self._blocks)) if is_selected[row])
        spooled_rows = self._selected_spooled_rows(is_selected)
        state = self._state_of(selection)
        if self._archive.is_tar:
            writer = TarWriter(self._archive, write, self._stream.name)
            for block, block_rows in groupby(archived_rows, self._blocks.__getitem__):
                writer.copy_block(block, [catalog.span(row) for row in block_rows])
            writer.append(self._read_spooled(spooled_rows))
            last_message_sequence = max((catalog.sequences[rows[-1]] for rows in selection.rows.values()), default=0)
            writer.finish(last_message_sequence, self._read_until)
        else:
            write_entries(
                self._archive, write, state, map(catalog.span, archived_rows), self._read_spooled(spooled_rows)
            )
        return state

    def _selected_flags(self, selection: MessageSelection) -> bytearray:
        """Return one flag for each row of the catalog, which is set if the backup keeps the message of that row."""
        is_selected = bytearray(len(self._catalog.sequences))
        for rows in selection.rows.values():
            for row in rows:
                is_selected[row] = True
        return is_selected

    def _selected_spooled_rows(self, is_selected: bytearray) -> list[int]:
        """Return the rows of the selected messages that were read after the snapshot, in the order of the stream."""
        rows = [row for row in range(len(self._blocks), len(is_selected)) if is_selected[row]]
        rows.sort(key=self._catalog.sequences.__getitem__)
        return rows

    def _read_spooled(self, rows: list[int]) -> Iterator[ArchiveEntry]:
        """Yield the messages of some rows of the catalog from the spool file."""
        for span in map(self._catalog.span, rows):
            self._spool.seek(span.start)
            yield msgspec.msgpack.decode(self._spool.read(span.end - span.start), type=ArchiveEntry)

    def _state_of(self, selection: MessageSelection) -> dict[str, Any]:
        """Return the state that STREAM.INFO would report for a stream with only the selected messages."""
        catalog = self._catalog
        # the catalog has a row for each message; the rows of a subject are sorted by sequence
        rows_of_subjects = selection.rows.values()
        first_seq = min((catalog.sequences[rows[0]] for rows in rows_of_subjects), default=self._read_until + 1)
        state: dict[str, Any] = {
            "messages": selection.messages,
            "bytes": selection.size,
            "first_seq": first_seq,
            "last_seq": self._read_until,
            "num_subjects": len(rows_of_subjects),
            "num_deleted": self._read_until + 1 - first_seq - selection.messages,
        }
        if rows_of_subjects:
            state["first_ts"] = _time_text(min(catalog.times[rows[0]] for rows in rows_of_subjects))
            state["last_ts"] = _time_text(max(catalog.times[rows[-1]] for rows in rows_of_subjects))
        return state


def _time_text(nanoseconds: int) -> str:
    """Format nanoseconds since the epoch as an RFC 3339 time in UTC."""
    seconds, fraction = divmod(nanoseconds, 10**9)
    return f"{datetime.fromtimestamp(seconds, UTC):%Y-%m-%dT%H:%M:%S}.{fraction:09}Z"
