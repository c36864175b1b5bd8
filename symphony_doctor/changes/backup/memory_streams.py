"""Streams in memory on a server before NATS 2.15, which cannot back them up or restore them itself."""

from __future__ import annotations

import json
import re
import time
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from datetime import datetime
from functools import partial
from typing import Any, BinaryIO, Final

from msgspec import Struct
from msgspec.structs import replace

from symphony_doctor.changes.backup.live_stream import LiveStream
from symphony_doctor.changes.jetstream.client import JetStreamClient
from symphony_doctor.changes.jetstream.closing import is_trial
from symphony_doctor.changes.jetstream.errors import RequestFailed, RequestUncertain, failing_as
from symphony_doctor.common.polling import poll
from symphony_doctor.formats.nats.api_responses import Sequences
from symphony_doctor.formats.nats.stream_archive import Archive, ArchiveEntry

_STAGING_PREFIX: Final = "_symphony_doctor.replay"
_FILLER_SUBJECT: Final = "_symphony_doctor.filler"
_FILLERS_PER_PURGE: Final = 2000
_FILLER_BYTES: Final = 100
_RESPONSE_SECONDS: Final = 30.0
_SETTINGS_NOT_STAGED: Final = frozenset(
    {"sources", "republish", "first_seq", "max_msg_size", "subject_delete_marker_ttl"}
)
_EXPECTED_SEQUENCE_HEADER: Final = b"Nats-Expected-Last-Subject-Sequence"
_HEADER_BLOCK: Final = b"NATS/1.0\r\n%b\r\n\r\n"
_MIN_DUPLICATE_WINDOW_NANOSECONDS: Final = 100_000_000


class _Acknowledgement(Struct):
    seq: int
    duplicate: bool = False


class _Predecessors(Struct, frozen=True):
    """The earlier messages to which ``Nats-Expected-`` headers refer, by sequence.

    A server checks these headers again in a replay, so the filler for such a deleted message must resemble it.
    """

    subjects: dict[int, bytes]
    id_headers: dict[int, bytes]
    """a header block with the expected ``Nats-Msg-Id``"""


def state_entries(stream: LiveStream) -> Iterator[ArchiveEntry]:
    """Yield the archive entries that precede the messages: the state of the stream, and of each consumer."""
    state = stream.info.state
    counts = {
        "messages": state.messages,
        "bytes": state.bytes,
        "first_seq": state.first_seq,
        "last_seq": state.last_seq,
        "consumer_count": len(stream.consumers),
    }
    yield _json_entry("state.json", counts)
    for consumer in stream.consumers:
        # the API does not list the pending messages, so all after the acknowledgement floor are delivered again
        delivered = consumer.ack_floor if consumer.num_ack_pending else consumer.delivered
        positions = {
            "delivered": _position_document(delivered, state.last_seq),
            "ack_floor": _position_document(consumer.ack_floor, state.last_seq),
        }
        config = {**consumer.config, "name": consumer.name}
        yield _json_entry(f"consumers/{consumer.name}", {"config": config, "state": positions})


def _json_entry(name: str, content: object) -> ArchiveEntry:
    """Return an archive entry that holds a JSON document instead of a message."""
    return ArchiveEntry(
        name=name.encode(), time=time.time_ns(), sequence=0, headers=b"", data=json.dumps(content).encode()
    )


def _position_document(position: Sequences, last_seq: int) -> dict[str, int]:
    """Return a consumer's position for an archive, capped at the last saved sequence of its stream."""
    return {"consumer_seq": position.consumer_seq, "stream_seq": min(position.stream_seq, last_seq)}


async def replay(client: JetStreamClient, config: Mapping[str, Any], file: BinaryIO) -> None:
    """Restore a stream in memory from a stream.arc.s2 ``file``: create the stream, and publish each unexpired message.

    This is for servers before NATS 2.15, which cannot load such a stream. Each message keeps its sequence, but gets
    a new time. A server numbers its messages without gaps. So if the archive has the messages 1 and 4, temporary
    empty messages, the fillers, are published as 2 and 3.

    The stream is left with a staging configuration, whose private subjects keep clients out. The caller creates the
    consumers, and then updates the stream to ``config``. Raises ``RequestFailed``.
    """
    name = config["name"]
    client = replace(client, seconds=_RESPONSE_SECONDS)
    staging = _staging_config(config)
    try:
        archive = Archive(file)
        # the first entry of an archive is the state of the stream
        state_entry = next(archive.entries())
        state = json.loads(state_entry.data)
        next_sequence = _start_sequence(archive, state["first_seq"])
        if next_sequence > 1:
            staging["first_seq"] = next_sequence
        info = await client.create_stream(staging)

        # the doctor's clock must not decide which messages have expired
        server_time = datetime.fromisoformat(info.created)
        unexpired = (message for message in archive.messages() if not message.is_expired(config, server_time))
        # A ``Nats-Expected-`` header makes a message depend on an earlier one, and the server checks the header again
        # now. If that earlier message is gone, its filler must resemble it.
        fillers = _Fillers(client, config, expected_predecessors(unexpired))
        await fillers.make_room(staging)  # raises max_bytes, so that the fillers push out no real message
        for message, headers, data in as_published(config, archive, server_time):
            await fillers.fill(next_sequence, message.sequence)
            await _publish(client, name, message.sequence, message.name, headers, data)
            # a filler that was kept for a ``Nats-Expected-`` header of this message is no longer needed
            await fillers.delete_predecessor_of(message)
            next_sequence = message.sequence + 1

        # the stream must also end at its saved sequence if its last messages were deleted or have expired
        last_seq = _end_sequence(archive, state["last_seq"])
        await fillers.fill(next_sequence, last_seq + 1)
        # reset max_bytes, which ``make_room`` may have raised
        await client.update_stream(staging)
    except (ValueError, KeyError, StopIteration) as error:
        raise RequestFailed(f"cannot restore stream {name}: its archive is not valid: {error}") from None


def _staging_config(config: Mapping[str, Any]) -> dict[str, Any]:
    """Return the temporary configuration of a stream while a restore publishes its saved messages to it.

    The stream has private subjects, so that no client can write to it. Every setting is off that would refuse or
    remove a message, or forbid the purge of the temporary messages that stand in for deleted ones.
    """
    prefix = f"{_STAGING_PREFIX}.{config['name']}"
    settings = {key: value for key, value in config.items() if key not in _SETTINGS_NOT_STAGED}
    return settings | {
        "subjects": [f"{prefix}.>"],
        # the transform stores the original subjects, although no subscriber of them receives the messages again
        "subject_transform": {"src": f"{prefix}.>", "dest": ">"},
        "retention": "workqueue" if config.get("retention") == "workqueue" else "limits",
        "allow_rollup_hdrs": True,
        "sealed": False,
        "deny_purge": False,
        "deny_delete": False,
        "no_ack": False,
        "discard_new_per_subject": False,
        # a trial stream only tests that the messages are accepted, and need not keep them
        "max_msgs": 1 if is_trial(config) else -1,
    }


def _start_sequence(archive: Archive, first_seq: int) -> int:
    """Return the first sequence of a replay. It is below ``first_seq`` if a message expects an older, deleted one.

    A server checks ``Nats-Expected-`` headers again, so the replay must publish a stand-in for that message.
    """
    predecessors = expected_predecessors(archive.messages())
    lowest = min((first_seq, *predecessors.subjects, *predecessors.id_headers))
    return max(1, lowest)


def _end_sequence(archive: Archive, last_seq_in_state: int) -> int:
    """Return the last sequence of a saved stream: the one in its saved state, unless a saved message is later."""
    last_seq = last_seq_in_state
    for message in archive.messages():
        last_seq = max(last_seq, message.sequence)
    return last_seq


class _Fillers:
    """The empty messages that use up the sequences of deleted ones in a replay, because a server skips none."""

    def __init__(self, client: JetStreamClient, config: Mapping[str, Any], predecessors: _Predecessors) -> None:
        """Prepare to publish empty messages in place of the deleted ones of the stream with this ``config``.

        ``predecessors`` has the subjects and IDs that the ``Nats-Expected-`` headers of later messages require of them.
        """
        self._client = client
        self._stream: str = config["name"]
        self._predecessors = predecessors
        # a stream of counters accepts only increments
        self._headers = _HEADER_BLOCK % b"Nats-Incr: 0" if config.get("allow_msg_counter") else b""

    async def make_room(self, staging: Mapping[str, Any]) -> None:
        """Try to raise the ``max_bytes`` of the ``staging`` configuration, so that fillers displace no message.

        Fillers are the temporary empty messages that use up the sequences of deleted ones.
        """
        max_bytes = staging.get("max_bytes", 0)
        if max_bytes > 0:
            max_fillers = _FILLERS_PER_PURGE + len(self._predecessors.subjects)
            with suppress(RequestFailed):
                await self._client.update_stream({**staging, "max_bytes": max_bytes + _FILLER_BYTES * max_fillers})

    async def fill(self, start: int, end: int) -> None:
        """Advance a stream that is being restored past the deleted messages in ``range(start, end)``.

        A server skips no sequence, so each is used up by an empty message, a filler. The fillers are purged in
        batches.

        If a ``Nats-Expected-`` header of a later message refers to the sequence, the filler gets the expected
        subject or message ID. One with such a subject escapes the purge, and stays until ``delete_predecessor_of``.
        """
        subjects = self._predecessors.subjects
        id_headers = self._predecessors.id_headers
        for sequence in range(start, end):
            ends_batch = sequence == end - 1 or sequence % _FILLERS_PER_PURGE == 0
            is_expected = sequence in subjects or sequence in id_headers
            if ends_batch or is_expected:
                subject = subjects.get(sequence, _FILLER_SUBJECT.encode())
                headers = id_headers.get(sequence, self._headers)
                await _publish(self._client, self._stream, sequence, subject, headers, b"")
            else:
                # this needs no acknowledgement, because the end of the batch confirms the sequence
                await self._client.publish(f"{_STAGING_PREFIX}.{self._stream}.{_FILLER_SUBJECT}", headers=self._headers)
            if ends_batch:
                await self._client.change(f"$JS.API.STREAM.PURGE.{self._stream}", object, {"filter": _FILLER_SUBJECT})

    async def delete_predecessor_of(self, message: ArchiveEntry) -> None:
        """Delete the empty stand-in message that was published only so that the server accepts ``message``.

        Such a stand-in, a filler, is needed if the message has a header that expects an earlier, deleted message on
        its subject. Nothing happens if there is none, or if the stream has removed it already.
        """
        expected = message.header(_EXPECTED_SEQUENCE_HEADER)
        if not expected.isdigit():
            return
        sequence = int(expected)
        filler_subject = self._predecessors.subjects.pop(sequence, b"")
        # without an entry, the sequence is that of a real message, or its filler is deleted already
        if not filler_subject:
            return
        if await self._client.message(self._stream, sequence):
            await self._client.change(f"$JS.API.STREAM.MSG.DELETE.{self._stream}", object, {"seq": sequence})


async def _publish(
    client: JetStreamClient, name: str, sequence: int, subject: bytes, headers: bytes, data: bytes
) -> None:
    """Publish a saved message to the stream ``name`` that is being restored, so that it is stored with ``sequence``.

    If the server refuses the message, it is sent again with its ``Nats-Expected-`` headers disabled. If the server
    drops it as a duplicate, the stream's duplicate window is shortened, and it is sent again. Raises
    ``RequestFailed`` unless it gets that sequence.
    """
    send = partial(client.deliver, f"{_STAGING_PREFIX}.{name}.{subject.decode()}", _Acknowledgement, data)
    with failing_as(f"cannot restore message {sequence} of stream {name}"):
        async for _ in poll(_RESPONSE_SECONDS, every=0.1):
            try:
                acknowledgement = await send(headers)
            except RequestUncertain:
                # the server may have stored the message, so it must not be sent again
                raise
            except RequestFailed:
                acknowledgement = await send(_disable_headers(headers, b"Expected-"))
            if acknowledgement.seq == sequence:
                return
            if not acknowledgement.duplicate:
                # the message is stored with another sequence, which no retry can correct
                break
            # two saved messages share an ID; they were far apart in time, but the replay sends both at once
            info = await client.stream(name)
            await client.update_stream({**info.config, "duplicate_window": _MIN_DUPLICATE_WINDOW_NANOSECONDS})
        raise RequestFailed("the server has not stored it with this sequence")


def expected_predecessors(messages: Iterable[ArchiveEntry]) -> _Predecessors:
    """Collect what the ``Nats-Expected-`` headers of saved messages require of the messages before them.

    A server checks these headers again when a restore publishes the messages. So a stand-in for a deleted message needs
    the subject on which a later message expects it, or the ID that the next message expects.
    """
    subject_by_sequence = {}
    id_header_by_sequence = {}
    # an expected sequence of 0 means that the subject was empty, which needs no stand-in
    seen_sequences = {0}
    for message in messages:
        expected = message.header(_EXPECTED_SEQUENCE_HEADER)
        if expected.isdigit():
            sequence = int(expected)
            is_deleted = sequence not in seen_sequences and sequence < message.sequence
            if is_deleted:
                # a further header can name another subject than that of the message itself
                other_subject = message.header(_EXPECTED_SEQUENCE_HEADER + b"-Subject")
                subject_by_sequence[sequence] = other_subject or message.name
        if expected_id := message.header(b"Nats-Expected-Last-Msg-Id"):
            id_header_by_sequence[message.sequence - 1] = _HEADER_BLOCK % (b"Nats-Msg-Id: " + expected_id)
        seen_sequences.add(message.sequence)
    return _Predecessors(subject_by_sequence, id_header_by_sequence)


def as_published(
    config: Mapping[str, Any], archive: Archive, now: datetime
) -> Iterator[tuple[ArchiveEntry, bytes, bytes]]:
    """Yield each unexpired message of an archive, with the headers and the payload to publish in a restore.

    A server must only store the message, and not act on its headers again. So headers that would start a batch or a
    schedule are disabled, as are those that the stream's ``config`` does not allow. The message of a counter becomes
    an increment without a payload.
    """
    disabled_names = b"Batch-|Schedule"
    if not config.get("allow_msg_ttl"):
        disabled_names += b"|TTL:"
    counter_values = Counter[bytes]()
    for message in archive.messages():
        if message.is_expired(config, now):
            continue
        headers = _disable_headers(message.headers, disabled_names)
        if not config.get("allow_msg_counter"):
            yield message, _disable_headers(headers, b"Incr:"), message.data
            continue
        # the server computes a counter from its increments, so each must make up for the deleted ones before it
        value = int(json.loads(message.data)["val"])
        increment = value - counter_values[message.name]
        counter_values[message.name] = value
        if increment != int(message.header(b"Nats-Incr")):
            headers = re.sub(rb"(?<=\nNats-Incr:)[^\r]*", b" %+d" % increment, headers)
        yield message, headers, b""


def _disable_headers(headers: bytes, names: bytes) -> bytes:
    """Change ``Nats-`` to ``nats-`` where the pattern ``names`` follows, so that a server ignores those headers."""
    return re.sub(rb"\nNats-(?=%b)" % names, b"\nnats-", headers)
