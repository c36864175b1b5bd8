"""Backups of single streams with their consumers, through the JetStream API."""

from __future__ import annotations

import json
from collections.abc import AsyncIterator, Callable
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from pathlib import Path
from typing import Any, BinaryIO, Final

import msgspec
from msgspec import Struct
from msgspec.structs import replace
from nats.aio.subscription import Subscription

from symphony_doctor.atomic_files import write_all, writing
from symphony_doctor.jetstream.client import PATIENCE, JetStream, retry
from symphony_doctor.jetstream.errors import NAME_TAKEN, NO_ROOM, TEMPORARY, Code, RequestFailed, failing_as
from symphony_doctor.jetstream.responses import Config, StreamInfo
from symphony_doctor.jetstream.scaling import time_to_copy
from symphony_doctor.polling import poll
from symphony_doctor.sources.backups import reason_of

_PART: Final = 128 * 1024
_ANSWER: Final = 30.0
_RESTORED: Final = 600.0

_BUSY: Final = _ANSWER + 20.0
"""Seconds after which a server has given up a restore that was interrupted, or lost a request."""


class Head(Struct, frozen=True):
    """The backup.json of ``nats backup``, as the server wrote it."""

    config: Config
    state: dict[str, Any]


class _Upload(Struct):
    deliver_subject: str


@asynccontextmanager
async def snapshot(
    client: JetStream, stream: StreamInfo, **options: bool
) -> AsyncIterator[tuple[Head, AsyncIterator[bytes]]]:
    """Start a snapshot of a stream with its consumers, and yield its head and its chunks. Raises ``RequestFailed``.

    Before 2.15, that of a memory stream fails with ``Code.SNAPSHOT_FAILED``.
    """
    subject = f"$JS.API.STREAM.SNAPSHOT.{stream.name}"
    chunk_size = max(_PART, min(4 * _PART, client.max_payload // 2, stream.state.bytes // 16))
    # an interrupted snapshot of files blocks the next one until the server notices
    passing = TEMPORARY if stream.config.get("storage") == "memory" else TEMPORARY | {Code.SNAPSHOT_FAILED}
    async with AsyncExitStack() as stack:

        async def start() -> tuple[Head, AsyncIterator[bytes]]:
            # a new inbox for each request: a request that timed out can still start a snapshot
            await stack.aclose()
            parts = await stack.enter_async_context(client.inbox(subject))
            body = {"deliver_subject": parts.subject, "chunk_size": chunk_size, **options}
            return await client.read(subject, Head, body, patience=0), _chunks(client, parts)

        yield await retry(start, poll(PATIENCE), passing)


async def _chunks(client: JetStream, parts: Subscription) -> AsyncIterator[bytes]:
    count = 0
    while (part := await parts.next_msg(timeout=_ANSWER)).data:
        count += 1
        if part.reply:
            # the subject of the acknowledgement ends with the number of the chunk
            if part.reply.rpartition(".")[2] != str(count):
                raise RequestFailed("a chunk was lost in transit")
            await client.publish(part.reply)
        yield part.data
    headers = part.headers or {}
    if headers.get("Status", "").startswith(("4", "5")):
        status = f"{headers['Status']} {headers.get('Description', '')}".strip()
        raise RequestFailed(f"the server reports status {status}", int(headers["Status"]))


async def upload(
    client: JetStream, head: Head, archive: BinaryIO, advance: Callable[[int], None] = lambda _: None
) -> StreamInfo:
    """Create a stream from the rest of a file. ``advance`` gets the size of each chunk.

    Raises ``RequestFailed``, and ``OSError`` for the file. A chunk has no number, so a lost one ends the upload.
    """
    name, client = head.config["name"], replace(client, seconds=_ANSWER)
    with failing_as(f"cannot restore stream {name}"):
        target = (await client.change(f"$JS.API.STREAM.RESTORE.{name}", _Upload, head)).deliver_subject
        while part := archive.read(min(_PART, client.max_payload)):
            await client.deliver(target, object, part)
            advance(len(part))
        seconds = min(_RESTORED, time_to_copy(head.state.get("bytes") or 0, head.state.get("messages") or 0))
        return await replace(client, seconds=seconds).deliver(target, StreamInfo, b"")


async def back_up(client: JetStream, stream: StreamInfo, path: Path) -> None:
    """Back up a stream with its consumers to one file, which is replaced atomically. Raises ``RequestFailed``."""
    try:
        path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        with failing_as(f"cannot back up stream {stream.name}"), writing(path) as handle:
            async with snapshot(client, stream) as (head, chunks):
                write_all(handle, msgspec.json.encode(head) + b"\n")
                async for chunk in chunks:
                    write_all(handle, chunk)
    except OSError as error:
        raise RequestFailed(f"cannot back up stream {stream.name} to {path}: {reason_of(error)}") from None


def last_sequence(path: Path) -> int | None:
    """Return the last sequence in a backup, ``None`` without one. Raises ``RequestFailed``."""
    try:
        with path.open("rb") as file:
            return int(json.loads(file.readline())["state"]["last_seq"])
    except FileNotFoundError:
        return None
    except (OSError, ValueError, KeyError):
        raise RequestFailed(f"cannot read the backup {path}") from None


async def restore(client: JetStream, config: Config, path: Path) -> None:
    """Restore a stream with a configuration, unless it has all messages of the backup. Raises ``RequestFailed``."""
    stream = config["name"]

    async def once() -> None:
        with path.open("rb") as file:
            head = Head(config, json.loads(file.readline())["state"])
            try:
                await upload(client, head, file)
            except RequestFailed:
                with suppress(RequestFailed):
                    if (await client.stream(stream, patience=0)).state.last_seq >= head.state["last_seq"]:
                        return
                raise

    try:
        await retry(once, poll(_BUSY, every=1.0), TEMPORARY | NAME_TAKEN | NO_ROOM | {Code.RESTORE_FAILED})
    except OSError as error:
        raise RequestFailed(f"cannot restore stream {stream} from {path}: {reason_of(error)}") from None
