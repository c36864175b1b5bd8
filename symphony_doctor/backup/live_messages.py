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

from symphony_doctor.formats.nats.stream_archive import Entry
from symphony_doctor.jetstream.client import JetStream
from symphony_doctor.jetstream.concurrency import AT_ONCE, for_each
from symphony_doctor.jetstream.responses import Message, Replicated, State

_IN_FLIGHT: Final = 16 * 1024 * 1024
"""Bytes of the messages that are requested at once, if each has the largest size."""

_BATCH_BYTES: Final = 4 * 1024 * 1024
_SLICES: Final = 256
_SHORTEST_SLICE: Final = 4
_OVERLAP: Final = 0.05
"""The share of a page of subjects that the next one repeats."""


class _SubjectsState(State, frozen=True):
    subjects: dict[str, int] | None = None


class _SubjectsPage(Replicated, frozen=True):
    state: _SubjectsState
    total: int = 0


class Listing(Struct, frozen=True):
    """The number of messages on each subject, and the ``state`` of the stream just before they were counted."""

    state: State
    counts: dict[str, int]


def requests_at_once(client: JetStream) -> int:
    """Return how many messages can be under way."""
    return max(1, min(AT_ONCE, _IN_FLIGHT // client.max_payload))


async def list_subjects(client: JetStream, stream: str, pattern: str = ">") -> Listing:
    """List the matching subjects. The result has each one that exists during the whole call."""

    async def read_page(offset: int) -> _SubjectsPage:
        body = {"subjects_filter": pattern, "offset": offset}
        return await client.read(f"$JS.API.STREAM.INFO.{stream}", _SubjectsPage, body)

    page = await read_page(0)
    listing = Listing(page.state, page.state.subjects or {})
    end = len(listing.counts)
    overlap = math.ceil(end * _OVERLAP)
    while 0 < end < page.total:
        highest = max(listing.counts)
        offset = end
        # subjects are paged in sorted order, so each removal moves one to a page that was already read
        while True:
            offset = max(0, offset - overlap)
            page = await read_page(offset)
            subjects = page.state.subjects or {}
            if not offset or (subjects and min(subjects) <= highest):
                break
        listing.counts.update(subjects)
        end = offset + len(subjects)
    return listing


async def last_message(client: JetStream, stream: str, subject: str) -> Entry | None:
    """Return the newest message of a subject."""
    return _as_entry(await client.message(stream, subject))


async def next_message(client: JetStream, stream: str, sequence: int, subject: str = ">") -> Entry | None:
    """Return the first message of a subject that has this sequence or a higher one."""
    return _as_entry(await client.message(stream, sequence, next_of=subject))


async def read_in_order(client: JetStream, stream: str, first: int, last: int) -> AsyncIterator[list[Entry]]:
    """Yield batches of the messages from ``first`` to ``last``."""
    sequence = max(1, first)
    window = 1
    while sequence <= last:
        batch = []
        wanted = range(sequence, min(sequence + window, last + 1))
        for message in await for_each(partial(next_message, client, stream), wanted):
            if message is None or message.sequence > last:
                sequence = last + 1
                break
            if message.sequence >= sequence:
                batch.append(message)
                sequence = message.sequence + 1
        yield batch
        largest = max((len(message.data) for message in batch), default=0)
        window = max(1, min(AT_ONCE, 2 * len(batch), _BATCH_BYTES // (largest + 1)))


async def read_unordered(
    client: JetStream, stream: str, sequences: range, receive: Callable[[Entry], None], subject: str = ">"
) -> None:
    """Pass the messages of a range to ``receive``. Unlike ``read_in_order``, this stays fast among many gaps."""
    length = max(_SHORTEST_SLICE, math.ceil(len(sequences) / _SLICES))

    async def read_slice(sequence: int) -> None:
        end = min(sequence + length, sequences.stop)
        while sequence < end:
            message = await next_message(client, stream, sequence, subject)
            if message is None or message.sequence >= end:
                return
            receive(message)
            sequence = message.sequence + 1

    await for_each(read_slice, sequences[::length], requests_at_once(client))


def _as_entry(message: Message | None) -> Entry | None:
    if message is None:
        return None
    return Entry(message.subject.encode(), _nanoseconds(message.time), message.seq, message.hdrs, message.data)


def _nanoseconds(text: str) -> int:
    """Convert a time in UTC as Go prints it."""
    seconds, _, fraction = text.removesuffix("Z").partition(".")
    return int(datetime.fromisoformat(f"{seconds}Z").timestamp()) * 10**9 + int(fraction.ljust(9, "0"))
