"""Streams read and written message by message, where a server before NATS 2.15 cannot back up or restore memory.

Reading needs no consumer, so it takes nothing from a work queue, and pauses no client.
"""

from __future__ import annotations

import json
import time
from collections.abc import AsyncIterator, Iterator, Mapping
from datetime import datetime
from functools import partial
from typing import Any, BinaryIO, Final

from msgspec import Struct
from msgspec.structs import replace

from symphony_doctor.backup.live_stream import LiveStream
from symphony_doctor.formats.nats.s2 import S2Error
from symphony_doctor.formats.nats.stream_archive import Entry, entries_of
from symphony_doctor.jetstream.client import JetStream
from symphony_doctor.jetstream.concurrency import for_each
from symphony_doctor.jetstream.errors import RequestFailed, failing_as
from symphony_doctor.polling import now

_REQUESTS: Final = 64
_IN_FLIGHT: Final = 4 * 1024 * 1024
"""Bytes of the messages that are requested at once."""

_CATCH_UP: Final = 10.0
"""Seconds to follow writers that are faster than the reading."""

_STAGING: Final = "_symphony_doctor.replay"
_FILLER: Final = "_symphony_doctor.filler"
_FILLERS: Final = 2000
_ANSWER: Final = 30.0
_DIRECTIVES: Final = (b"Nats-Expected-", b"Nats-Rollup:", b"Nats-Batch-")
"""Headers that a server would act on again."""


class _Acknowledgement(Struct):
    seq: int
    duplicate: bool = False


async def read_messages(client: JetStream, stream: str, first: int, last: int) -> AsyncIterator[list[Entry]]:
    """Yield batches of the messages from ``first`` to the end of the stream, which is ``last`` or later.

    A key that a client overwrites during the reading has its only message after ``last``. Raises ``RequestFailed``.
    """
    at, window, until = max(1, first), 1, None
    while until is None or now() < until:
        batch = []
        for answer in await for_each(partial(_next_message, client, stream), range(at, at + window)):
            # responses come in any order, so a message can have arrived at this sequence before a later response
            if answer is None:
                break
            if answer.sequence >= at:
                batch.append(answer)
                at = answer.sequence + 1
        if not batch and window == 1:
            return
        yield batch
        largest = max((len(each.data) for each in batch), default=0)
        window = max(1, min(_REQUESTS, 2 * len(batch), _IN_FLIGHT // (largest + 1)))
        if until is None and at > last:
            until = now() + _CATCH_UP


async def _next_message(client: JetStream, stream: str, sequence: int) -> Entry | None:
    found = await client.message(stream, sequence, or_next=True)
    if found is None:
        return None
    return Entry(found.subject.encode(), _nanoseconds(found.time), found.seq, found.hdrs, found.data)


def _nanoseconds(text: str) -> int:
    """Convert a time in UTC as Go prints it."""
    seconds, _, fraction = text.removesuffix("Z").partition(".")
    return int(datetime.fromisoformat(f"{seconds}Z").timestamp()) * 10**9 + int(fraction.ljust(9, "0"))


def state_entries(stream: LiveStream) -> Iterator[Entry]:
    """Yield the entries that precede the messages: the state of the stream, and of each consumer."""

    def entry(name: str, content: object) -> Entry:
        return Entry(name.encode(), time.time_ns(), 0, b"", json.dumps(content).encode())

    state = {key: getattr(stream.info.state, key) for key in ("messages", "bytes", "first_seq", "last_seq")}
    yield entry("state.json", {**state, "consumer_count": len(stream.consumers)})
    for each in stream.consumers:
        # the API does not list the pending messages, so all after the acknowledgement floor are delivered again
        delivered = each.ack_floor if each.num_ack_pending else each.delivered
        positions = {
            key: {"consumer_seq": at.consumer_seq, "stream_seq": min(at.stream_seq, state["last_seq"])}
            for key, at in (("delivered", delivered), ("ack_floor", each.ack_floor))
        }
        config = {**each.config, "name": each.name}
        yield entry(f"consumers/{each.name}", {"config": config, "state": positions})


async def replay(client: JetStream, config: Mapping[str, Any], archive: BinaryIO) -> dict[str, Any]:
    """Create a stream, and publish the messages of a stream.arc.s2 to it with their sequences. Their times are new.

    The stream stays closed to clients, with the returned configuration. The caller creates the consumers, and then
    updates it to ``config``. Raises ``RequestFailed``.
    """
    name = config["name"]
    prefix = f"{_STAGING}.{name}"
    # the transform stores the original subjects, although no subscriber of them receives the messages again
    staging = {
        **{key: value for key, value in config.items() if key not in {"sources", "republish", "first_seq"}},
        "subjects": [f"{prefix}.>"],
        "subject_transform": {"src": f"{prefix}.>", "dest": ">"},
        "retention": "workqueue" if config.get("retention") == "workqueue" else "limits",
        **dict.fromkeys(("sealed", "deny_purge", "no_ack", "discard_new_per_subject"), False),
        **dict.fromkeys(("max_msgs", "max_msg_size"), -1),
    }
    try:
        entries = entries_of(archive)
        state = json.loads(next(entries).data)
        last = max(0, state["first_seq"] - 1)
        staging |= {"first_seq": last + 1} if last else {}
        await client.create_stream(staging)
        for entry in (each for each in entries if each.sequence):
            await _skip(client, name, last, entry.sequence - 1)
            await _publish(client, name, entry.name.decode(), entry.sequence, entry.data, _headers(entry.headers))
            last = entry.sequence
        await _skip(client, name, last, state["last_seq"])
    except (S2Error, ValueError, KeyError, StopIteration) as error:
        raise RequestFailed(f"cannot restore stream {name}: its archive is not valid: {error}") from None
    return staging


def _headers(raw: bytes, without: tuple[bytes, ...] = _DIRECTIVES) -> bytes:
    return b"\r\n".join(each for each in raw.split(b"\r\n") if not each.startswith(without))


async def _skip(client: JetStream, stream: str, last: int, until: int) -> None:
    """Use up the sequences of deleted messages: publish empty ones, and purge them."""
    while last < until:
        end = min(until, last + _FILLERS)
        for _ in range(last + 1, end):
            await client.publish(f"{_STAGING}.{stream}.{_FILLER}")
        await _publish(client, stream, _FILLER, end, b"", b"")
        await client.change(f"$JS.API.STREAM.PURGE.{stream}", object, {"filter": _FILLER})
        last = end


async def _publish(client: JetStream, stream: str, subject: str, sequence: int, data: bytes, headers: bytes) -> None:
    target, context = f"{_STAGING}.{stream}.{subject}", f"cannot restore message {sequence} of stream {stream}"
    with failing_as(context):
        answer = await replace(client, seconds=_ANSWER).deliver(target, _Acknowledgement, data, headers)
    if answer.duplicate:
        # the original was published again after the duplicate window
        without_id = _headers(headers, (b"Nats-Msg-Id:",))
        await _publish(client, stream, subject, sequence, data, without_id)
    elif answer.seq != sequence:
        raise RequestFailed(f"it was stored as {answer.seq}", context=context)
