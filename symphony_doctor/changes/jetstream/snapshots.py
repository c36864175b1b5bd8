"""Backups of single streams with their consumers, through the JetStream API."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import AsyncExitStack, asynccontextmanager, contextmanager, suppress
from functools import partial
from itertools import chain
from pathlib import Path
from typing import Any, BinaryIO, Final

import msgspec
from msgspec import Struct
from msgspec.structs import replace
from nats.aio.subscription import Subscription

from symphony_doctor.changes.atomic_files import write_all, writing
from symphony_doctor.changes.jetstream.client import PATIENCE, JetStreamClient, retry, until
from symphony_doctor.changes.jetstream.closing import for_restore, is_trial, restoring
from symphony_doctor.changes.jetstream.errors import (
    NAME_TAKEN,
    NO_ROOM,
    TEMPORARY,
    Code,
    RequestFailed,
    failing_as,
    ignoring,
)
from symphony_doctor.changes.jetstream.scaling import time_to_copy
from symphony_doctor.common.polling import poll
from symphony_doctor.formats.logs.messages import STORE_REASONS, fatal_reason
from symphony_doctor.formats.nats.api_responses import Config, StreamInfo
from symphony_doctor.formats.nats.archive_start import rewritten_start
from symphony_doctor.formats.nats.archive_writing import tar_with_settings
from symphony_doctor.formats.nats.stream_archive import TAR, Archive, ConsumerEdit, name_of
from symphony_doctor.sources.backups import reason_of

_CHUNK_BYTES: Final = 128 * 1024
_RESPONSE_SECONDS: Final = 30.0
_RESTORE_SECONDS: Final = 600.0

UPLOAD_ABANDONED_SECONDS: Final = 6.0
"""Seconds until a server has given up an abandoned upload. It then deletes the stream of that name, also a new one
(jetstream_cluster.go, ``processStreamAssignmentResults``)."""

_REMOVAL_SECONDS: Final = 0.25
"""Seconds in which a server removes the stream of a refused upload. NATS 2.10 responds to no deletion meanwhile."""

_BUSY_SECONDS: Final = _RESPONSE_SECONDS + 20.0
"""Seconds after which a server has given up a restore that was interrupted, or lost a request."""


class SnapshotHeader(Struct, frozen=True):
    """The backup.json of ``nats backup``, as the server wrote it."""

    config: Config
    state: dict[str, Any]


class _Upload(Struct):
    deliver_subject: str


@asynccontextmanager
async def snapshot(
    client: JetStreamClient, stream: StreamInfo, **options: bool
) -> AsyncIterator[tuple[SnapshotHeader, AsyncIterator[bytes]]]:
    """Start a snapshot of a stream with its consumers, and yield its configuration and state, and its chunks of data.

    ``options`` are further fields of the request. Temporary errors are retried. Raises ``RequestFailed``: before
    2.15, that of a memory stream has ``Code.SNAPSHOT_FAILED``.
    """
    subject = f"$JS.API.STREAM.SNAPSHOT.{stream.name}"
    # a large stream gets larger chunks, as far as the payload limit allows
    chunk_size = max(_CHUNK_BYTES, min(4 * _CHUNK_BYTES, client.max_payload // 2, stream.state.bytes // 16))
    is_in_memory = stream.config.get("storage") == "memory"
    # an interrupted snapshot of files blocks the next one until the server notices
    retried_codes = TEMPORARY if is_in_memory else TEMPORARY | {Code.SNAPSHOT_FAILED}
    async with AsyncExitStack() as subscription:

        async def start() -> tuple[SnapshotHeader, AsyncIterator[bytes]]:
            # a new inbox for each request: a request that timed out can still start a snapshot
            await subscription.aclose()
            inbox = await subscription.enter_async_context(client.inbox(subject))
            body = {"deliver_subject": inbox.subject, "chunk_size": chunk_size, **options}
            # ``patience=0`` turns off the client's own retries, which would reuse the inbox
            head = await client.read(subject, SnapshotHeader, body, patience=0)
            return head, _receive_chunks(client, inbox)

        # PATIENCE is the number of seconds for all attempts
        yield await retry(start, poll(PATIENCE), retried_codes)


async def _receive_chunks(client: JetStreamClient, inbox: Subscription) -> AsyncIterator[bytes]:
    """Yield the chunks of a snapshot, and acknowledge them. An empty message ends it.

    Raises ``RequestFailed`` if a chunk is missing, or if that last message has an error status.
    """
    count = 0
    while (message := await inbox.next_msg(timeout=_RESPONSE_SECONDS)).data:
        count += 1
        if message.reply:
            # the subject of the acknowledgement ends with the number of the chunk
            _, _, chunk_number = message.reply.rpartition(".")
            if chunk_number != str(count):
                raise RequestFailed("a chunk was lost in transit")
            await client.publish(message.reply)
        yield message.data
    headers = message.headers or {}
    if headers.get("Status", "").startswith(("4", "5")):
        status = f"{headers['Status']} {headers.get('Description', '')}".strip()
        raise RequestFailed(f"the server reports status {status}", int(headers["Status"]))


async def upload(
    client: JetStreamClient,
    head: SnapshotHeader,
    archive: BinaryIO,
    advance: Callable[[int], None] = lambda _: None,
    *,
    is_unsized: bool = False,
    edit: ConsumerEdit | None = None,
) -> StreamInfo:
    """Create a stream from an archive, which is read from the file's present position. Return the new stream.

    ``advance`` gets the size of each chunk that was sent. With ``is_unsized``, the start of the archive is rewritten
    so that it declares no size. Its consumers are created with the settings of ``edit``.

    Raises ``RequestFailed``, and ``OSError`` for the file. A chunk has no number, so a lost one ends the upload.
    What a failed upload has left on the servers is removed, unless it is a trial stream, which its owner deletes.
    """
    name = head.config["name"]
    patient_client = replace(client, seconds=_RESPONSE_SECONDS)
    chunk_size = min(_CHUNK_BYTES, client.max_payload)
    # the list of deleted messages can exceed the payload limit, and the server takes the state from the archive
    counters = {key: value for key, value in head.state.items() if isinstance(value, int)}
    with failing_as(f"cannot restore stream {name}"):
        parts = _parts(archive, head, edit, is_unsized=is_unsized)
        # this request creates the stream, and returns the subject to which the chunks go
        response = await patient_client.change(
            f"$JS.API.STREAM.RESTORE.{name}", _Upload, SnapshotHeader(head.config, counters)
        )
        try:
            for part in parts:
                for offset in range(0, len(part), chunk_size):
                    chunk = part[offset : offset + chunk_size]
                    await patient_client.deliver(response.deliver_subject, object, chunk)
                    advance(len(chunk))
            # an empty chunk ends the upload, and its response comes only when the server has loaded the stream
            load_seconds = min(_RESTORE_SECONDS, time_to_copy(counters.get("bytes", 0), counters.get("messages", 0)))
            return await replace(client, seconds=load_seconds).deliver(response.deliver_subject, StreamInfo, b"")
        except (RequestFailed, OSError) as error:
            await asyncio.sleep(_seconds_until_upload_is_dropped(error))
            if not is_trial(head.config):
                await free_name(client, name)
            raise


def _parts(file: BinaryIO, head: SnapshotHeader, edit: ConsumerEdit | None, *, is_unsized: bool) -> Iterator[bytes]:
    """Return the bytes to upload. What must be rewritten is read at once. Raises ``RequestFailed`` if it is invalid."""
    position = file.tell()
    is_tar = name_of(file.read(64)) == TAR
    file.seek(position)
    rest = iter(partial(file.read, _CHUNK_BYTES), b"")
    try:
        if is_tar and edit:
            parts = tar_with_settings(Archive(file), head.config["name"], edit)
            return chain([next(parts)], parts)
        if is_tar or not (edit or is_unsized):
            return rest
        start = rewritten_start(file, edit, is_unsized=is_unsized, has_consumers=not is_trial(head.config))
        return chain([start], rest)
    except (ValueError, TypeError, KeyError) as error:
        raise RequestFailed(f"its archive is not valid: {error}") from None


def _seconds_until_upload_is_dropped(error: RequestFailed | OSError) -> float:
    """Return how long the server needs to drop a failed upload. Only then can the name of the stream be freed.

    A positive error code means that the server has refused the upload itself, so it cleans up at once. After any other
    failure, the server still waits for more chunks until it gives up.
    """
    is_ended_by_server = isinstance(error, RequestFailed) and (error.code or 0) > 0
    return _REMOVAL_SECONDS if is_ended_by_server else UPLOAD_ABANDONED_SECONDS


def is_store_failure(error: Exception) -> bool:
    """Tell whether an upload has failed because a server could not write it. Such an upload must not be repeated.

    A retry can reach a server with room. Its copies would then fill the other disks, which disables JetStream there.
    """
    if not isinstance(error, RequestFailed):
        return False
    # NATS 2.15 can hide the cause (stream_backup.go)
    return fatal_reason(error.reason) in STORE_REASONS or "failed to store message" in error.reason


async def free_name(client: JetStreamClient, name: str) -> None:
    """Remove what a failed upload has left: a part of the stream, or an assignment without a stream.

    A stream of that name that a client has created is left alone. Failures are ignored.
    """
    with suppress(RequestFailed):
        if name not in await client.stream_names():
            return
        # these errors mean that the name is assigned, but no working stream has it, so it is deleted too
        with ignoring(Code.NO_RESPONSE, Code.NO_LEADER, Code.STREAM_OFFLINE):
            # a stream that a client has just created is not found at once, so poll for a while, and then ask a last
            # time
            find = partial(client.for_new_streams().find_stream, name)
            info = await until(find, UPLOAD_ABANDONED_SECONDS) or await find()
            # the stream of an unfinished upload is recognised by its configuration
            belongs_to_client = info is not None and not restoring(info.config)
            if belongs_to_client:
                return
        await client.delete_stream(name)


async def back_up(client: JetStreamClient, stream: StreamInfo, path: Path) -> None:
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
def opened(path: Path) -> Iterator[tuple[SnapshotHeader, BinaryIO]]:
    """Yield the head and the archive of a file of ``back_up``. Raises ``RequestFailed``."""
    try:
        with path.open("rb") as file:
            yield msgspec.json.decode(file.readline(), type=SnapshotHeader), file
    except (OSError, msgspec.DecodeError) as error:
        why = reason_of(error) if isinstance(error, OSError) else "it is not valid"
        raise RequestFailed(f"cannot read the backup {path}: {why}") from None


def last_sequence(path: Path) -> int | None:
    """Return the last sequence in a backup, ``None`` without one. Raises ``RequestFailed``."""
    if not path.exists():
        return None
    with opened(path) as (head, _):
        return int(head.state.get("last_seq", 0))


async def restore(client: JetStreamClient, config: Config, path: Path) -> None:
    """Create a stream with ``config`` from a file that ``back_up`` has written. Raises ``RequestFailed``.

    The stream is loaded without its subjects, so that no client writes to it, and gets them in a last update. An upload
    is repeated while the servers are busy, have no room yet, or still have the leftover of an interrupted one.
    """

    async def upload_once() -> None:
        """Upload the file. After a failure, prepare the next attempt or prevent it, and raise."""
        with opened(path) as (head, file):
            # this configuration lacks the subjects and sources, and its metadata names the backup
            closed_config = for_restore(config, path.name, head.state.get("consumer_count", 0))
            try:
                await upload(client, SnapshotHeader(closed_config, head.state), file, is_unsized=True)
            except RequestFailed as error:
                # a server could not write the data, and a retry could fill the disks of the others
                if is_store_failure(error):
                    error.code = None  # an error without a code is not retried
                if error.code in NAME_TAKEN:
                    await _remove_interrupted_restore(client, config["name"], path)
                raise

    retried_codes = TEMPORARY | NAME_TAKEN | NO_ROOM | {Code.RESTORE_FAILED}
    await retry(upload_once, poll(_BUSY_SECONDS, every=1.0), retried_codes)
    # the leader confirms a restore just before it serves the stream
    await until(partial(client.for_new_streams().find_stream, config["name"]), _RESPONSE_SECONDS, every=0.05)
    await client.update_stream(config)


async def _remove_interrupted_restore(client: JetStreamClient, name: str, backup_path: Path) -> None:
    """Remove the stream that an interrupted restore has left, if any. Raises ``RequestFailed`` if it is a client's."""
    existing = await client.find_stream(name)
    if existing is None:
        return
    if not restoring(existing.config):
        raise RequestFailed(f"a client has created {existing.name} again. Its backup is {backup_path}") from None
    # when a server gives up the abandoned upload, it deletes any stream of that name, also a new one
    await asyncio.sleep(UPLOAD_ABANDONED_SECONDS)
    await free_name(client, existing.name)
