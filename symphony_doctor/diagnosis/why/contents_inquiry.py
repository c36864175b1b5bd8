"""Reads what a full stream contains, at a cost that does not grow with the stream."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from typing import Final

from msgspec.structs import replace

from symphony_doctor.diagnosis.why.stored import Contents, Revision, StreamInfoWithSubjects
from symphony_doctor.diagnosis.why.stream_reader import StreamReader
from symphony_doctor.formats.nats.buckets import Bucket, is_chunk_subject
from symphony_doctor.formats.nats.known_errors import KnownError
from symphony_doctor.model import retention
from symphony_doctor.model.evidence import Evidence, Missing, Seen
from symphony_doctor.model.jetstream import StreamState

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
    """Read how many messages a stream has on each subject, and if the stream ``is_full`` some sample messages too.

    ``subject`` is the request's subject, or empty. A stream that is not full can still refuse messages on a single
    subject, so in that case only the request's subject is counted, if there is one.
    """
    info = await reader.info(subject)
    if isinstance(info, Missing):
        return info
    state = info.value.state
    messages_on_subject = state.subjects.get(subject, 0) if subject else None
    if subject and not is_full:
        return Contents(state.num_subjects, Seen(state.subjects, info.where), of_subject=messages_on_subject)

    counts_by_subject = await reader.subjects(info.value)
    contents = Contents(state.num_subjects, counts_by_subject, of_subject=messages_on_subject)
    if not is_full:
        return contents
    if Bucket(reader.stream).has_objects and isinstance(counts_by_subject, Seen):
        return await _with_object_descriptions(reader, info.value, contents, counts_by_subject.value)
    samples = await _read_samples(reader, info.value, counts_by_subject)
    return replace(contents, samples=samples)


async def _with_object_descriptions(
    reader: StreamReader, info: StreamInfoWithSubjects, contents: Contents, counts_by_subject: dict[str, int]
) -> Contents:
    """Return the contents of an object store with the descriptions of its objects as samples, up to a limit.

    The descriptions reveal orphans: chunks that belong to no object. The age of the largest such upload is read too.
    """
    description_subjects = [subject for subject in counts_by_subject if not is_chunk_subject(subject.encode())]
    descriptions = await _last_messages(reader, _pick_evenly(description_subjects, _MAX_DESCRIPTIONS))
    has_all_descriptions = len(descriptions) == len(description_subjects)
    contents = replace(contents, samples=descriptions, has_all_descriptions=has_all_descriptions)
    orphan_age = await _orphan_age(reader, info, contents)
    return replace(contents, orphan_age=orphan_age)


async def _orphan_age(reader: StreamReader, info: StreamInfoWithSubjects, contents: Contents) -> float | None:
    """Return the seconds since the last chunk of the largest upload that belongs to no object, if that is known."""
    largest_upload_subjects = [subject for subject, _ in contents.orphaned_chunks().most_common(1)]
    last_chunks = await _last_messages(reader, largest_upload_subjects)
    return info.ts.timestamp() - last_chunks[0].stored_at if last_chunks else None


async def _read_samples(
    reader: StreamReader, info: StreamInfoWithSubjects, counts_by_subject: Evidence[dict[str, int]]
) -> tuple[Revision, ...]:
    """Return sample messages from all over a stream, as far as they are needed to tell what fills it.

    If the number of messages on each subject is known, only a key-value bucket needs samples: the last messages of
    some keys, which show its delete markers. Otherwise the samples are taken at equal distances in the sequence.
    """
    state = info.state
    # no more than fit into _MAX_BYTES, at the average size of a message
    max_count = min(_MAX_SAMPLES, _MAX_BYTES * state.messages // max(1, state.bytes))
    if isinstance(counts_by_subject, Seen):
        if not reader.stream.startswith("KV_"):
            return ()
        key_subjects = _pick_evenly(sorted(counts_by_subject.value), max_count)
        return await _last_messages(reader, key_subjects)

    sequence_count = state.last_seq - state.first_seq + 1
    # after a gap in the sequence, two gets can return the same message
    samples_by_sequence: dict[int, Revision] = {}
    for number in range(max_count):
        start_sequence = state.first_seq + number * sequence_count // max_count
        message = await reader.first_from(start_sequence, ">")
        if isinstance(message, Missing) or message.value is None:
            break
        samples_by_sequence[message.value.sequence] = message.value
    return tuple(samples_by_sequence.values())


def _pick_evenly(subjects: Sequence[str], max_count: int) -> list[str]:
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
