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

from symphony_doctor.backup import live_messages
from symphony_doctor.backup.message_catalog import MessageCatalog, Selection
from symphony_doctor.formats.nats.archive_writing import TarWriter, write_entries
from symphony_doctor.formats.nats.buckets import Bucket, chunks_of_object
from symphony_doctor.formats.nats.stream_archive import Archive, Entry, Span
from symphony_doctor.jetstream.client import JetStream
from symphony_doctor.jetstream.concurrency import for_each
from symphony_doctor.jetstream.errors import RequestFailed
from symphony_doctor.jetstream.responses import State, StreamInfo
from symphony_doctor.model.words import first_few, plural
from symphony_doctor.polling import poll

RECREATED: Final = "it was recreated, or its new leader is behind"

_ROUNDS: Final = 30
_PAUSE: Final = 0.02
_SHRINKING: Final = 10.0
"""Seconds after which a selection only has to fit the stream's limits, even if the stream never was that large."""


class CaughtUp(Struct, frozen=True):
    """The counts of a completed archive, by their names in STREAM.INFO, and what it still lacks, if anything."""

    state: dict[str, Any]
    gap: str


class CatchUp:
    """The completion of one ``archive``, which has no deleted records and ends at the sequence ``last``.

    ``stream`` is from before the snapshot. ``spool`` is an empty file for further messages, and ``advance`` gets the
    bytes that are written to it.
    """

    def __init__(
        self,
        client: JetStream,
        stream: StreamInfo,
        archive: Archive,
        last: int,
        spool: BinaryIO,
        advance: Callable[[int], None],
    ) -> None:
        self._client = client
        self._stream = stream
        self._archive = archive
        self._spool = spool
        self._advance = advance
        self._catalog = MessageCatalog(stream.config, stream.state.last_seq)
        self._blocks = array("I")
        """the block of each message in the archive; these are the first rows of the catalog"""
        self._archived_until = last
        self._read_until = last
        self._newest = last
        self._peak_size = stream.state.bytes

    async def run(self, write: Callable[[bytes], object]) -> CaughtUp:
        """Write the completed archive. Raises ``RequestFailed``, ``S2Error`` and ``OSError``."""
        await asyncio.to_thread(self._read_archive)
        selection = await self._round()
        missing = selection.missing
        async for attempt in poll(every=_PAUSE):
            # values from different moments can be larger together than the stream has ever been
            is_small = selection.size <= self._peak_size or attempt.waited > _SHRINKING
            if attempt.count == _ROUNDS or (is_small and not self._gap(selection, missing)):
                break
            selection = await self._round()
            # a key that one listing lacks has not existed during the whole backup
            missing = missing & selection.missing
        state = await asyncio.to_thread(self._write, selection, write)
        return CaughtUp(state, self._gap(selection, missing))

    def _read_archive(self) -> None:
        for block, message, span in self._archive.all_records():
            self._catalog.add(message, span)
            self._blocks.append(block)

    async def _round(self) -> Selection:
        at_once = live_messages.requests_at_once(self._client)
        listing = await live_messages.list_subjects(self._client, self._stream.name)
        self._note_state(listing.state)
        self._read_until = max(self._read_until, listing.state.first_seq - 1)
        await self._read_up_to(listing.state.last_seq)
        await for_each(self._find_first, await asyncio.to_thread(self._catalog.shrunken, listing), at_once)
        selection = await asyncio.to_thread(self._catalog.select, listing)
        if selection.missing:
            await for_each(self._read_value, selection.missing, 1 if self._bucket.has_objects else at_once)
            # restored mirrors and consumers continue after the last sequence, so none before it may be skipped
            await self._read_up_to(self._newest)
            selection = await asyncio.to_thread(self._catalog.select, listing)
        now = await self._client.stream(self._stream.name)
        # each server has its own time of creation
        if now.cluster.leader == self._stream.cluster.leader and now.created != self._stream.created:
            raise RequestFailed(RECREATED)
        self._note_state(now.state)
        return selection

    @property
    def _bucket(self) -> Bucket:
        return Bucket(self._stream.name)

    def _note_state(self, state: State) -> None:
        if state.last_seq < max(self._read_until, self._stream.state.last_seq):
            raise RequestFailed(RECREATED)
        self._peak_size = max(self._peak_size, state.bytes)

    async def _read_up_to(self, last: int) -> None:
        unread = range(self._read_until + 1, last + 1)
        await live_messages.read_unordered(self._client, self._stream.name, unread, self._keep)
        self._read_until = max(self._read_until, last)

    async def _find_first(self, subject: str) -> None:
        if first := await live_messages.next_message(self._client, self._stream.name, 1, subject):
            self._catalog.note_first(first)

    async def _read_value(self, subject: str) -> None:
        """Read the newest value of a key, or the newest version of an object with its chunks."""
        client = self._client
        name = self._stream.name
        message = await live_messages.last_message(client, name, subject)
        if message is None:
            return
        self._keep(message)
        chunks = chunks_of_object(message.name, message.data)
        if chunks is None or self._catalog.count(chunks.subject) >= chunks.number:
            return
        pattern = chunks.subject.decode()
        if first := await live_messages.next_message(client, name, self._read_until + 1, pattern):
            unread = range(first.sequence, message.sequence)
            await live_messages.read_unordered(client, name, unread, self._keep, pattern)
        stored = (await live_messages.list_subjects(client, name, pattern)).counts.get(pattern, 0)
        is_damaged = stored <= self._catalog.count(chunks.subject) < chunks.number
        if is_damaged and await live_messages.last_message(client, name, subject) == message:
            self._catalog.note_damaged(message)

    def _keep(self, message: Entry) -> None:
        if self._catalog.has(message):
            return
        if message.sequence <= self._archived_until:
            raise RequestFailed(f"the server's snapshot lacks message {message.sequence}")
        start = self._spool.seek(0, os.SEEK_END)
        size = self._spool.write(msgspec.msgpack.encode(message))
        self._catalog.add(message, Span(start, start + size))
        self._newest = max(self._newest, message.sequence)
        self._advance(size)

    def _gap(self, selection: Selection, missing: set[str]) -> str:
        """Return why a restore would not have every key; empty if it would."""
        if missing:
            count = plural(len(missing), "object" if self._bucket.has_objects else "key")
            names = first_few(sorted(map(self._bucket.name, missing)), 10)
            return f"it lacks {count} that could not be read while clients wrote: {names}"
        for limit, used in (("max_bytes", selection.size), ("max_msgs", selection.messages)):
            if 0 < self._stream.config.get(limit, 0) < used:
                return f"the values that were read while clients wrote exceed {limit}, so a restore drops the oldest"
        return ""

    def _write(self, selection: Selection, write: Callable[[bytes], object]) -> dict[str, Any]:
        """Write the selected messages, and return their counts."""
        catalog = self._catalog
        is_selected = bytearray(len(catalog.sequences))
        for rows in selection.rows.values():
            for row in rows:
                is_selected[row] = True
        kept = (row for row in range(len(self._blocks)) if is_selected[row])
        added = [row for row in range(len(self._blocks), len(is_selected)) if is_selected[row]]
        added.sort(key=catalog.sequences.__getitem__)
        state = self._state_of(selection)
        if self._archive.is_tar:
            writer = TarWriter(self._archive, write, self._stream.name)
            for block, block_rows in groupby(kept, self._blocks.__getitem__):
                writer.copy_block(block, [catalog.span(row) for row in block_rows])
            writer.append(self._spooled(added))
            last_message = max((catalog.sequences[rows[-1]] for rows in selection.rows.values()), default=0)
            writer.finish(last_message, self._read_until)
        else:
            write_entries(self._archive, write, state, map(catalog.span, kept), self._spooled(added))
        return state

    def _spooled(self, rows: list[int]) -> Iterator[Entry]:
        for span in map(self._catalog.span, rows):
            self._spool.seek(span.start)
            yield msgspec.msgpack.decode(self._spool.read(span.end - span.start), type=Entry)

    def _state_of(self, selection: Selection) -> dict[str, Any]:
        catalog = self._catalog
        subjects = selection.rows.values()
        first = min((catalog.sequences[rows[0]] for rows in subjects), default=self._read_until + 1)
        state: dict[str, Any] = {
            "messages": selection.messages,
            "bytes": selection.size,
            "first_seq": first,
            "last_seq": self._read_until,
            "num_subjects": len(subjects),
            "num_deleted": self._read_until + 1 - first - selection.messages,
        }
        if subjects:
            state["first_ts"] = _time_text(min(catalog.times[rows[0]] for rows in subjects))
            state["last_ts"] = _time_text(max(catalog.times[rows[-1]] for rows in subjects))
        return state


def _time_text(nanoseconds: int) -> str:
    seconds, fraction = divmod(nanoseconds, 10**9)
    return f"{datetime.fromtimestamp(seconds, UTC):%Y-%m-%dT%H:%M:%S}.{fraction:09}Z"
