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

from symphony_doctor.backup.live_stream import LiveStream
from symphony_doctor.formats.nats.stream_archive import Archive, Entry
from symphony_doctor.jetstream.client import JetStream
from symphony_doctor.jetstream.closing import is_trial
from symphony_doctor.jetstream.errors import RequestFailed, RequestUncertain, failing_as
from symphony_doctor.polling import poll

_STAGING: Final = "_symphony_doctor.replay"
_FILLER: Final = "_symphony_doctor.filler"
_FILLERS: Final = 2000
_ANSWER: Final = 30.0
_NOT_STAGED: Final = frozenset({"sources", "republish", "first_seq", "max_msg_size", "subject_delete_marker_ttl"})
_LAST: Final = b"Nats-Expected-Last-Subject-Sequence"
_BLOCK: Final = b"NATS/1.0\r\n%b\r\n\r\n"
_SHORTEST_WINDOW: Final = 100_000_000


class _Acknowledgement(Struct):
    seq: int
    duplicate: bool = False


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


async def replay(client: JetStream, config: Mapping[str, Any], file: BinaryIO) -> None:
    """Create a stream, and publish the unexpired messages of a stream.arc.s2 with their sequences. Their times are new.

    The stream stays closed. The caller creates the consumers, and updates it to ``config``. Raises ``RequestFailed``.
    """
    name = config["name"]
    client = replace(client, seconds=_ANSWER)
    prefix = f"{_STAGING}.{name}"
    # the transform stores the original subjects, although no subscriber of them receives the messages again
    staging = {
        **{key: value for key, value in config.items() if key not in _NOT_STAGED},
        "subjects": [f"{prefix}.>"],
        "subject_transform": {"src": f"{prefix}.>", "dest": ">"},
        "retention": "workqueue" if config.get("retention") == "workqueue" else "limits",
        "allow_rollup_hdrs": True,
        **dict.fromkeys(("sealed", "deny_purge", "deny_delete", "no_ack", "discard_new_per_subject"), False),
        "max_msgs": 1 if is_trial(config) else -1,
    }
    filler = _BLOCK % b"Nats-Incr: 0" if config.get("allow_msg_counter") else b""

    async def skip(start: int, end: int) -> None:
        """Use up the sequences of deleted messages: publish empty ones, and purge those that no message expects."""
        for at in range(start, end):
            if (is_purged := at == end - 1 or not at % _FILLERS) or at in subjects or at in ids:
                await _publish(client, name, at, subjects.get(at, _FILLER.encode()), ids.get(at, filler), b"")
            else:
                await client.publish(f"{prefix}.{_FILLER}", headers=filler)
            if is_purged:
                await client.change(f"$JS.API.STREAM.PURGE.{name}", object, {"filter": _FILLER})

    try:
        state = json.loads(next((archive := Archive(file)).entries()).data)
        at = max(1, min((state["first_seq"], *(each for found in _expected(archive.messages()) for each in found))))
        info = await client.create_stream(staging := staging | ({"first_seq": at} if at > 1 else {}))
        time_now = datetime.fromisoformat(info.created)  # the doctor's clock must not decide what has expired
        subjects, ids = _expected(each for each in archive.messages() if not each.is_expired(config, time_now))
        if (room := config.get("max_bytes", 0)) > 0:
            with suppress(RequestFailed):
                await client.update_stream({**staging, "max_bytes": room + 100 * (_FILLERS + len(subjects))})
        for entry, headers, data in as_published(config, archive, time_now):
            await skip(at, entry.sequence)
            await _publish(client, name, entry.sequence, entry.name, headers, data)
            at, last = entry.sequence + 1, entry.header(_LAST)
            if last.isdigit() and subjects.pop(int(last), b"") and await client.message(name, int(last)):
                await client.change(f"$JS.API.STREAM.MSG.DELETE.{name}", object, {"seq": int(last)})
        await skip(at, max((state["last_seq"], *(each.sequence for each in archive.messages()))) + 1)
        await client.update_stream(staging)
    except (ValueError, KeyError, StopIteration) as error:
        raise RequestFailed(f"cannot restore stream {name}: its archive is not valid: {error}") from None


async def _publish(client: JetStream, name: str, sequence: int, subject: bytes, headers: bytes, data: bytes) -> None:
    send = partial(client.deliver, f"{_STAGING}.{name}.{subject.decode()}", _Acknowledgement, data)
    with failing_as(f"cannot restore message {sequence} of stream {name}"):
        async for _ in poll(_ANSWER, every=0.1):
            try:
                answer = await send(headers)
            except RequestUncertain:
                raise
            except RequestFailed:
                answer = await send(_inert(headers, b"Expected-"))
            if answer.seq == sequence:
                return
            if not answer.duplicate:
                break
            # the original was published again after the duplicate window
            await client.update_stream({**(await client.stream(name)).config, "duplicate_window": _SHORTEST_WINDOW})
        raise RequestFailed("the server has not stored it with this sequence")


def _expected(messages: Iterable[Entry]) -> tuple[dict[int, bytes], dict[int, bytes]]:
    """Return subjects and headers of the deleted messages that others expect, by sequence. The server checks again."""
    subjects = {}
    ids = {}
    present = {0}
    for each in messages:
        if (last := each.header(_LAST)).isdigit() and int(last) not in present and int(last) < each.sequence:
            subjects[int(last)] = each.header(_LAST + b"-Subject") or each.name
        if last := each.header(b"Nats-Expected-Last-Msg-Id"):
            ids[each.sequence - 1] = _BLOCK % (b"Nats-Msg-Id: " + last)
        present.add(each.sequence)
    return subjects, ids


def as_published(config: Mapping[str, Any], archive: Archive, at: datetime) -> Iterator[tuple[Entry, bytes, bytes]]:
    """Yield each unexpired message, with the headers and the payload that make a server store it and do no more."""
    totals = Counter[bytes]()
    for each in (each for each in archive.messages() if not each.is_expired(config, at)):
        headers = _inert(each.headers, b"Batch-|Schedule" + (b"" if config.get("allow_msg_ttl") else b"|TTL:"))
        if not config.get("allow_msg_counter"):
            yield each, _inert(headers, b"Incr:"), each.data
            continue
        # the server adds up again, without the increments that were deleted
        totals[each.name] += (step := int(json.loads(each.data)["val"]) - totals[each.name])
        is_same = step == int(each.header(b"Nats-Incr"))
        yield each, headers if is_same else re.sub(rb"(?<=\nNats-Incr:)[^\r]*", b" %+d" % step, headers), b""


def _inert(headers: bytes, names: bytes) -> bytes:
    """Begin some names with ``nats-``, so that a server ignores them."""
    return re.sub(rb"\nNats-(?=%b)" % names, b"\nnats-", headers)
