"""Reading the subjects and the messages of a stream from its leader. Everything raises ``RequestFailed``.

This needs no consumer, so it takes nothing from a work queue, and pauses no client.
"""

from __future__ import annotations

import math
from collections.abc import AsyncIterator, Callable
from datetime import datetime
from functools import partial
from typing import Final

from msgspec import Struct

from symphony_doctor.changes.jetstream.client import JetStreamClient
from symphony_doctor.changes.jetstream.concurrency import AT_ONCE, for_each
from symphony_doctor.formats.nats.api_responses import Replicated, StoredStreamMessage, StreamContents
from symphony_doctor.formats.nats.stream_archive import ArchiveEntry

_IN_FLIGHT_BYTES: Final = 16 * 1024 * 1024
"""Bytes of the messages that are requested at once, if each has the largest size."""

_BATCH_BYTES: Final = 4 * 1024 * 1024
_MAX_SLICES: Final = 256
_MIN_SLICE_LENGTH: Final = 4
_PAGE_OVERLAP: Final = 0.05
"""The share of a page of subjects that the next one repeats."""


class _SubjectsState(StreamContents, frozen=True):
    subjects: dict[str, int] | None = None


class _SubjectsPage(Replicated, frozen=True):
    state: _SubjectsState
    total: int = 0


class SubjectListing(Struct, frozen=True):
    """The number of messages on each subject, and the ``state`` of the stream just before they were counted."""

    state: StreamContents
    counts: dict[str, int]


def requests_at_once(client: JetStreamClient) -> int:
    """Return how many messages may be requested concurrently, given the server's largest payload."""
    return max(1, min(AT_ONCE, _IN_FLIGHT_BYTES // client.max_payload))


async def list_subjects(client: JetStreamClient, stream: str, pattern: str = ">") -> SubjectListing:
    """Return the number of messages on each subject of a stream that matches the ``pattern``.

    A server returns the subjects in pages, and clients can remove some between two requests. The pages are read with
    an overlap, so that the result has every subject that exists during the whole call.
    """

    async def read_page(offset: int) -> _SubjectsPage:
        body = {"subjects_filter": pattern, "offset": offset}
        return await client.read(f"$JS.API.STREAM.INFO.{stream}", _SubjectsPage, body)

    page = await read_page(0)
    listing = SubjectListing(page.state, page.state.subjects or {})
    listed_end_offset = len(listing.counts)
    overlap = math.ceil(listed_end_offset * _PAGE_OVERLAP)
    while 0 < listed_end_offset < page.total:
        last_listed_subject = max(listing.counts)
        offset = listed_end_offset
        # subjects are paged in sorted order, so each removal moves one to a page that was already read;
        # step back until the page overlaps the listing
        while True:
            offset = max(0, offset - overlap)
            page = await read_page(offset)
            subjects = page.state.subjects or {}
            overlaps_listing = bool(subjects) and min(subjects) <= last_listed_subject
            if offset == 0 or overlaps_listing:
                break
        listing.counts.update(subjects)
        listed_end_offset = offset + len(subjects)
    return listing


async def last_message(client: JetStreamClient, stream: str, subject: str) -> ArchiveEntry | None:
    """Return the newest message of a subject."""
    return _as_entry(await client.message(stream, subject))


async def next_message(client: JetStreamClient, stream: str, sequence: int, subject: str = ">") -> ArchiveEntry | None:
    """Return the first message of a subject that has this sequence or a higher one."""
    return _as_entry(await client.message(stream, sequence, next_of=subject))


async def read_in_order(
    client: JetStreamClient, stream: str, first: int, last: int
) -> AsyncIterator[list[ArchiveEntry]]:
    """Yield batches of the messages from the sequence ``first`` to ``last``, in order.

    The messages of a batch are requested concurrently. Batches grow while the messages are small and have few gaps.
    """
    sequence = max(1, first)
    request_count = 1
    while sequence <= last:
        batch = []
        requested = range(sequence, min(sequence + request_count, last + 1))
        for message in await for_each(partial(next_message, client, stream), requested):
            if message is None or message.sequence > last:
                # the range has no further message, so this batch is the last
                sequence = last + 1
                break
            # all requests for the sequences of a gap return the same message
            if message.sequence >= sequence:
                batch.append(message)
                sequence = message.sequence + 1
        yield batch
        largest_payload = max((len(message.data) for message in batch), default=0)
        messages_that_fit = _BATCH_BYTES // (largest_payload + 1)
        request_count = max(1, min(AT_ONCE, 2 * len(batch), messages_that_fit))


async def read_unordered(
    client: JetStreamClient, stream: str, sequences: range, receive: Callable[[ArchiveEntry], None], subject: str = ">"
) -> None:
    """Pass the messages of a range to ``receive``. Unlike ``read_in_order``, this stays fast among many gaps.

    The range is cut into slices, which are read concurrently. Only messages that match ``subject`` are read.
    """
    slice_length = max(_MIN_SLICE_LENGTH, math.ceil(len(sequences) / _MAX_SLICES))

    async def read_slice(sequence: int) -> None:
        """Read the slice that starts at ``sequence``, one message after the other."""
        end = min(sequence + slice_length, sequences.stop)
        while sequence < end:
            message = await next_message(client, stream, sequence, subject)
            if message is None or message.sequence >= end:
                return
            receive(message)
            sequence = message.sequence + 1

    slice_starts = sequences[::slice_length]
    await for_each(read_slice, slice_starts, requests_at_once(client))


def _as_entry(message: StoredStreamMessage | None) -> ArchiveEntry | None:
    """Convert a message from the JetStream API to an entry of an archive."""
    if message is None:
        return None
    return ArchiveEntry(
        name=message.subject.encode(),
        time=_nanoseconds(message.time),
        sequence=message.seq,
        headers=message.hdrs,
        data=message.data,
    )


def _nanoseconds(text: str) -> int:
    """Convert a time in UTC, as Go prints it, to nanoseconds since the epoch."""
    seconds, _, fraction = text.removesuffix("Z").partition(".")
    return int(datetime.fromisoformat(f"{seconds}Z").timestamp()) * 10**9 + int(fraction.ljust(9, "0"))
