"""Reads what a full stream contains, at a cost that does not grow with the stream."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from typing import Final

from msgspec.structs import replace

from symphony_doctor.formats.nats.buckets import Bucket, is_chunk_subject
from symphony_doctor.formats.nats.known_errors import KnownError
from symphony_doctor.model import retention
from symphony_doctor.model.evidence import Evidence, Missing, Seen
from symphony_doctor.model.jetstream import StreamState
from symphony_doctor.why.stored import Contents, Revision, StreamInfo
from symphony_doctor.why.stream_reader import StreamReader

_MAX_SAMPLES: Final = 48
_MAX_DESCRIPTIONS: Final = 1000
_MAX_BYTES: Final = 4 * 1024**2
"""The payloads that arrive with the samples, if they have the usual size."""

_CONCURRENT_REQUESTS: Final = 16


def reached_limit(state: StreamState, error: KnownError) -> str | None:
    """Return the limit at which a stream refuses messages: ``max_msgs``, ``max_bytes`` or ``None``.

    A large message can be refused while smaller ones still fit. So if the user's ``error`` is that of a full stream,
    max_bytes counts as reached from half of it.
    """
    if not retention.refuses_when_full(state.config):
        return None
    if limit := retention.reached_limit(state):
        return limit
    is_half_full = 2 * state.stored_bytes >= retention.limit(state.config, "max_bytes")
    return "max_bytes" if is_half_full and error.is_of_full_stream else None


def limit_of_subjects(state: StreamState) -> int:
    """Return the number of messages at which a subject refuses new ones; 0 if it never does."""
    is_refusing = retention.setting(state.config, "discard_new_per_subject")
    return retention.number(state.config, "max_msgs_per_subject") if is_refusing else 0


async def read_contents(reader: StreamReader, subject: str, *, is_full: bool) -> Contents | Missing:
    """Read the number of messages of each subject, and if the stream ``is_full`` some sample messages too.

    If it is not full and the request has a ``subject``, only that subject is counted.

    The samples of an object store are the descriptions of its objects. They reveal orphans: chunks of no object.
    """
    info = await reader.info(subject)
    if isinstance(info, Missing):
        return info
    subject_count = info.value.state.num_subjects
    messages_on_subject = info.value.state.subjects.get(subject, 0) if subject else None
    if subject and not is_full:
        return Contents(subject_count, Seen(info.value.state.subjects, info.where), of_subject=messages_on_subject)
    counts_by_subject = await reader.subjects(info.value)
    if not is_full:
        return Contents(subject_count, counts_by_subject)
    if Bucket(reader.stream).has_objects and isinstance(counts_by_subject, Seen):
        description_subjects = [name for name in counts_by_subject.value if not is_chunk_subject(name.encode())]
        descriptions = await _last_messages(reader, _spread(description_subjects, _MAX_DESCRIPTIONS))
        contents = Contents(
            subject_count,
            counts_by_subject,
            samples=descriptions,
            has_all_descriptions=len(descriptions) == len(description_subjects),
            of_subject=messages_on_subject,
        )
        return replace(contents, orphan_age=await _orphan_age(reader, info.value, contents))
    samples = await _samples(reader, info.value, counts_by_subject)
    return Contents(subject_count, counts_by_subject, samples, of_subject=messages_on_subject)


async def _orphan_age(reader: StreamReader, info: StreamInfo, contents: Contents) -> float | None:
    """Return the seconds since the last chunk of the largest upload that belongs to no object, if that is known."""
    largest_upload_subjects = [subject for subject, _ in contents.orphaned_chunks().most_common(1)]
    last_chunks = await _last_messages(reader, largest_upload_subjects)
    return info.ts.timestamp() - last_chunks[0].stored_at if last_chunks else None


async def _samples(reader: StreamReader, info: StreamInfo, subjects: Evidence[dict[str, int]]) -> tuple[Revision, ...]:
    """Return sample messages from all over the stream. ``subjects`` has the number of messages of each subject.

    If those numbers are known, only a key-value bucket needs samples: the last messages of some keys, which show its
    delete markers. Otherwise the samples are taken at equal distances in the sequence.
    """
    state = info.state
    # no more than fit into _MAX_BYTES, at the average size of a message
    max_count = min(_MAX_SAMPLES, _MAX_BYTES * state.messages // max(1, state.bytes))
    if isinstance(subjects, Seen):
        if not reader.stream.startswith("KV_"):
            return ()
        return await _last_messages(reader, _spread(sorted(subjects.value), max_count))
    span = state.last_seq - state.first_seq + 1
    samples_by_sequence: dict[int, Revision] = {}
    for number in range(max_count):
        message = await reader.first_from(state.first_seq + number * span // max_count, ">")
        if isinstance(message, Missing) or message.value is None:
            break
        samples_by_sequence[message.value.sequence] = message.value
    return tuple(samples_by_sequence.values())


def _spread(subjects: Sequence[str], max_count: int) -> list[str]:
    """Pick at most ``max_count`` subjects, at equal distances in the list."""
    count = min(max_count, len(subjects))
    return [subjects[number * len(subjects) // count] for number in range(count)]


async def _last_messages(reader: StreamReader, subjects: Sequence[str]) -> tuple[Revision, ...]:
    """Return the last message of each subject that has one. Stop after the first batch in which a request fails."""
    messages = []
    for start in range(0, len(subjects), _CONCURRENT_REQUESTS):
        batch = await asyncio.gather(*map(reader.last, subjects[start : start + _CONCURRENT_REQUESTS]))
        messages += [message.value for message in batch if isinstance(message, Seen) and message.value is not None]
        if any(isinstance(message, Missing) for message in batch):
            break
    return tuple(messages)
