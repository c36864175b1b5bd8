"""Backups of single streams with their consumers, through the JetStream API."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import AsyncExitStack, asynccontextmanager, contextmanager, suppress
from functools import partial
from io import BytesIO
from pathlib import Path
from typing import Any, BinaryIO, Final

import msgspec
from msgspec import Struct
from msgspec.structs import replace
from nats.aio.subscription import Subscription

from symphony_doctor.atomic_files import write_all, writing
from symphony_doctor.formats.logs.messages import STORE_REASONS, fatal_reason
from symphony_doctor.formats.nats.api_responses import Config, StreamInfo
from symphony_doctor.formats.nats.archive_start import unsized_start
from symphony_doctor.jetstream.client import PATIENCE, JetStream, retry, until
from symphony_doctor.jetstream.closing import for_restore, is_trial, restoring
from symphony_doctor.jetstream.errors import NAME_TAKEN, NO_ROOM, TEMPORARY, Code, RequestFailed, failing_as, ignoring
from symphony_doctor.jetstream.scaling import time_to_copy
from symphony_doctor.polling import poll
from symphony_doctor.sources.backups import reason_of

_CHUNK_BYTES: Final = 128 * 1024
_RESPONSE_SECONDS: Final = 30.0
_RESTORE_SECONDS: Final = 600.0

GIVEN_UP: Final = 6.0
"""Seconds until a server has given up an abandoned upload. It then deletes the stream of that name, also a new one
(jetstream_cluster.go, ``processStreamAssignmentResults``)."""

_REMOVAL_SECONDS: Final = 0.25
"""Seconds in which a server removes the stream of a refused upload. NATS 2.10 responds to no deletion meanwhile."""

_BUSY: Final = _RESPONSE_SECONDS + 20.0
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
    chunk_size = max(_CHUNK_BYTES, min(4 * _CHUNK_BYTES, client.max_payload // 2, stream.state.bytes // 16))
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
    while (part := await parts.next_msg(timeout=_RESPONSE_SECONDS)).data:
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
    client: JetStream,
    head: Head,
    archive: BinaryIO,
    advance: Callable[[int], None] = lambda _: None,
    *,
    is_unsized: bool = False,
) -> StreamInfo:
    """Create a stream from the rest of a file. ``advance`` gets the size of each chunk. See also ``unsized_start``.

    Raises ``RequestFailed``, and ``OSError`` for the file. A chunk has no number, so a lost one ends the upload.
    """
    name = head.config["name"]
    patient = replace(client, seconds=_RESPONSE_SECONDS)
    size = min(_CHUNK_BYTES, client.max_payload)
    # the list of deleted messages can exceed the payload limit, and the server takes the state from the archive
    counts = {key: value for key, value in head.state.items() if isinstance(value, int)}
    with failing_as(f"cannot restore stream {name}"):
        try:
            start = BytesIO(unsized_start(archive, has_consumers=not is_trial(head.config)) if is_unsized else b"")
        except (ValueError, TypeError) as error:
            raise RequestFailed(f"its archive is not valid: {error}") from None
        subject = f"$JS.API.STREAM.RESTORE.{name}"
        target = (await patient.change(subject, _Upload, Head(head.config, counts))).deliver_subject
        try:
            while part := start.read(size) or archive.read(size):
                await patient.deliver(target, object, part)
                advance(len(part))
            seconds = min(_RESTORE_SECONDS, time_to_copy(counts.get("bytes", 0), counts.get("messages", 0)))
            return await replace(client, seconds=seconds).deliver(target, StreamInfo, b"")
        except (RequestFailed, OSError) as error:
            is_ended = isinstance(error, RequestFailed) and (error.code or 0) > 0
            await asyncio.sleep(_REMOVAL_SECONDS if is_ended else GIVEN_UP)
            if not is_trial(head.config):
                await free_name(client, name)
            raise


def is_store_failure(error: Exception) -> bool:
    """Tell whether an upload has failed because a server could not write it. Such an upload must not be repeated.

    A retry can reach a server with room. Its copies would then fill the other disks, which disables JetStream there.
    """
    if not isinstance(error, RequestFailed):
        return False
    # NATS 2.15 can hide the cause (stream_backup.go)
    return fatal_reason(error.reason) in STORE_REASONS or "failed to store message" in error.reason


async def free_name(client: JetStream, name: str) -> None:
    """Remove what a failed upload has left: a part of the stream, or an assignment without a stream."""
    with suppress(RequestFailed):
        if name not in await client.stream_names():
            return
        with ignoring(Code.NO_RESPONSE, Code.NO_LEADER, Code.STREAM_OFFLINE):
            # a stream that a client has just created is not found at once
            find = partial(client.for_new_streams().find_stream, name)
            if (info := await until(find, GIVEN_UP) or await find()) and not restoring(info.config):
                return
        await client.delete_stream(name)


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


@contextmanager
def opened(path: Path) -> Iterator[tuple[Head, BinaryIO]]:
    """Yield the head and the archive of a file of ``back_up``. Raises ``RequestFailed``."""
    try:
        with path.open("rb") as file:
            yield msgspec.json.decode(file.readline(), type=Head), file
    except (OSError, msgspec.DecodeError) as error:
        why = reason_of(error) if isinstance(error, OSError) else "it is not valid"
        raise RequestFailed(f"cannot read the backup {path}: {why}") from None


def last_sequence(path: Path) -> int | None:
    """Return the last sequence in a backup, ``None`` without one. Raises ``RequestFailed``."""
    if not path.exists():
        return None
    with opened(path) as (head, _):
        return int(head.state.get("last_seq", 0))


async def restore(client: JetStream, config: Config, path: Path) -> None:
    """Load a file of ``back_up`` into a closed stream, and open that with a configuration. Raises ``RequestFailed``."""

    async def once() -> None:
        with opened(path) as (head, file):
            closed = for_restore(config, path.name, head.state.get("consumer_count", 0))
            try:
                await upload(client, Head(closed, head.state), file, is_unsized=True)
            except RequestFailed as error:
                if is_store_failure(error):
                    error.code = None  # so it is not repeated
                # an interrupted call has left it
                if error.code in NAME_TAKEN and (left := await client.find_stream(config["name"])):
                    if not restoring(left.config):
                        raise RequestFailed(f"a client has created {left.name} again. Its backup is {path}") from None
                    await asyncio.sleep(GIVEN_UP)
                    await free_name(client, left.name)
                raise

    await retry(once, poll(_BUSY, every=1.0), TEMPORARY | NAME_TAKEN | NO_ROOM | {Code.RESTORE_FAILED})
    # the leader confirms a restore just before it serves the stream
    await until(partial(client.for_new_streams().find_stream, config["name"]), _RESPONSE_SECONDS, 0.05)
    await client.update_stream(config)
