"""Saving one stream to a directory, in the layout of ``nats backup``."""

from __future__ import annotations

import asyncio
import hashlib
import json
import os
import shutil
from collections.abc import AsyncIterator
from datetime import UTC, datetime
from io import BytesIO
from pathlib import Path
from typing import BinaryIO, Final

from msgspec.structs import asdict, replace

from symphony_doctor.changes.backup.catch_up import RECREATED
from symphony_doctor.changes.backup.draft import Advance, Draft, can_do_without_snapshot, complete, makes_tar
from symphony_doctor.changes.backup.live_messages import read_in_order
from symphony_doctor.changes.backup.live_stream import LiveStream, read_stream
from symphony_doctor.changes.backup.memory_streams import state_entries
from symphony_doctor.changes.jetstream.client import JetStreamClient
from symphony_doctor.changes.jetstream.errors import Code, RequestFailed, failing_as, ignoring
from symphony_doctor.changes.jetstream.snapshots import SnapshotHeader, snapshot
from symphony_doctor.formats.backup_manifest import SavedFile, SavedStream
from symphony_doctor.formats.nats import stream_archive
from symphony_doctor.formats.nats.api_responses import ConsumerInfo, Sequences, StreamInfo
from symphony_doctor.formats.nats.archive_writing import empty_tar
from symphony_doctor.formats.nats.s2 import S2Error
from symphony_doctor.formats.nats.stream_archive import END, ENTRIES, MAGIC, META, S2_HEAD, TAR, chunks_of

_BATCH_BYTES: Final = 2 * 1024 * 1024
"""Bytes that a thread hashes and writes while the next ones arrive."""

_S2_CHUNK_HEADER_BYTES: Final = 4
"""One byte for the type of the chunk, and three for its length."""


def make_directory(path: Path) -> None:
    """Create a directory and its parents, all private."""
    if not path.is_dir():
        make_directory(path.parent)
        path.mkdir(mode=0o700, exist_ok=True)


def create(path: Path) -> BinaryIO:
    """Create a private file. An existing one is unlinked first, because an earlier backup can share it."""
    make_directory(path.parent)
    path.unlink(missing_ok=True)
    return os.fdopen(os.open(path, os.O_RDWR | os.O_CREAT | os.O_EXCL, 0o600), "r+b")


def write_file(root: Path, path: str, content: bytes) -> SavedFile:
    """Write a small private file, without a sync, and return its entry for the manifest."""
    with create(root / path) as file:
        file.write(content)
    return SavedFile(path, len(content), hashlib.sha256(content).hexdigest())


def _head_of(info: StreamInfo) -> SnapshotHeader:
    """Return the configuration and the state of a stream, in the form that precedes a snapshot."""
    return SnapshotHeader(info.config, asdict(info.state))


def manifest_entry_of(account: str, stream: LiveStream, head: SnapshotHeader | None = None) -> SavedStream:
    """Return a stream's entry for the manifest, without files. The counts are from its snapshot's ``head``, if any.

    Its method is ``definition``, which means only the configuration. A caller that saves messages replaces that.
    """
    head = head or _head_of(stream.info)
    state = head.state
    return SavedStream(
        account=account,
        name=head.config["name"],
        config=head.config,
        messages=state["messages"],
        bytes=state["bytes"],
        first_seq=state["first_seq"],
        last_seq=state["last_seq"],
        saved_at=datetime.now(UTC),
        method="definition",
        created=stream.info.created,
        consumers=stream.saved_consumers,
        positions=stream.positions,
    )


async def save_stream(
    client: JetStreamClient,
    account: str,
    name: str,
    root: Path,
    relative: str,
    before: LiveStream | None = None,
    advance: Advance = lambda _: None,
) -> SavedStream:
    """Save a stream with its consumers to the directory ``root / relative``, and return its entry for the manifest.

    The directory is replaced, and its files are not synced. ``before`` is the stream's state, if that was just read.
    ``advance`` gets the number of bytes of each write. Raises ``RequestFailed`` and ``OSError``, and then leaves no
    files.
    """
    before = before or await read_stream(client, name)
    shutil.rmtree(root / relative, ignore_errors=True)
    try:
        with failing_as(f"cannot back up stream {name}"):
            # a server before NATS 2.15 sends a tar file; the second attempt below needs the newer archive format
            if makes_tar(before.info):
                return await _save_once(client, account, before, root, relative, advance)
            # one consumer that does not respond aborts the snapshot (stream_backup.go), so try again without consumers
            with ignoring(Code.SNAPSHOT_ABORTED):
                return await _save_once(client, account, before, root, relative, advance)
            return await _save_once(client, account, before, root, relative, advance, no_consumers=True)
    except BaseException:
        shutil.rmtree(root / relative, ignore_errors=True)
        raise


async def _save_once(
    client: JetStreamClient,
    account: str,
    before: LiveStream,
    root: Path,
    relative: str,
    advance: Advance,
    **options: bool,
) -> SavedStream:
    """Take a snapshot, correct it for concurrent writes, and write it with backup.json to ``root / relative``.

    Return the stream's entry for the manifest. ``before`` is the stream as it was just read, ``advance`` gets the
    number of bytes of each write, and ``options`` are for the snapshot request.
    """
    draft = await _write_draft(client, before, root / relative / "stream.part", advance, **options)
    after = await read_stream(client, before.info.name)
    # the last sequence of one and the same stream never goes down
    lowest_later_sequence = min(draft.head.state["last_seq"], after.info.state.last_seq)
    if lowest_later_sequence < before.info.state.last_seq:
        raise RequestFailed(RECREATED)
    await complete(client, draft, before.info, after.info, advance)
    digest = draft.digest or await asyncio.to_thread(_digest_of, draft.path)
    # the kind of an archive is also its file name
    archive_path = draft.path.rename(draft.path.with_name(draft.kind))
    size = archive_path.stat().st_size
    meta = write_file(root, f"{relative}/{META}", json.dumps(asdict(draft.head), indent=2).encode())
    return replace(
        manifest_entry_of(account, before, draft.head),
        method=draft.method,
        meta=meta,
        archive=SavedFile(f"{relative}/{draft.kind}", size, digest),
        # a later backup reuses a copy with the same fingerprint, so give none to a stream that changed meanwhile
        fingerprint=before.fingerprint if before.fingerprint == after.fingerprint else "",
        # the comparison with the live stream has confirmed the message counts, or only that no block is missing
        check="messages" if draft.has_exact_counts else "blocks",
        gap=draft.gap,
    )


async def _write_draft(
    client: JetStreamClient, stream: LiveStream, path: Path, advance: Advance, **options: bool
) -> Draft:
    """Write the server's snapshot of a stream to ``path``, and return it as a draft that has yet to be corrected.

    Two failures have a substitute. A stream in memory that has no snapshot is read message by message. A bucket
    whose snapshot was aborted by the writes of clients gets an empty tar file, which the caller fills from the live
    stream.

    ``advance`` gets the number of bytes of each write, and ``options`` are for the snapshot request.
    """
    info = stream.info
    with create(path) as file:
        try:
            head, kind, digest = await _receive_snapshot(client, stream, file, advance, **options)
            return Draft(path, head, kind, digest)
        except RequestFailed as error:
            file.seek(0)
            file.truncate(0)
            # a server before NATS 2.15 cannot make a snapshot of a stream in memory
            if error.code == Code.SNAPSHOT_FAILED and info.config.get("storage") == "memory":
                await _write_messages(client, stream, file, advance)
                return Draft(path, _head_of(info), ENTRIES, method="messages")
            if error.code == Code.SNAPSHOT_ABORTED and await can_do_without_snapshot(client, info):
                file.write(empty_tar(info.config, info.created))
                return Draft(path, _head_of(info), TAR, is_empty=True)
            raise


async def _receive_snapshot(
    client: JetStreamClient, stream: LiveStream, file: BinaryIO, advance: Advance, **options: bool
) -> tuple[SnapshotHeader, str, str]:
    """Write the server's snapshot of a stream to ``file``. Raises ``RequestFailed`` if the snapshot is not complete.

    Return three values: the stream's configuration and state as the server has sent them, the file name that belongs
    to the archive's format, and the file's SHA-256.

    ``advance`` gets the size of each chunk, and ``options`` are for the snapshot request. With ``no_consumers``, the
    server omits the consumers, and those of ``stream`` are inserted instead.
    """
    digest = hashlib.sha256()
    batch = list[bytes]()
    batch_bytes = 0
    pending_write: asyncio.Future[None] | None = None

    def hash_and_write(chunks: list[bytes]) -> None:
        for chunk in chunks:
            digest.update(chunk)
            file.write(chunk)

    try:
        async with snapshot(client, stream.info, **options) as (head, chunks):
            if options.get("no_consumers"):
                batch.append(await _start_with_consumers(chunks, stream))
            async for chunk in chunks:
                batch.append(chunk)
                batch_bytes += len(chunk)
                advance(len(chunk))
                if batch_bytes >= _BATCH_BYTES:
                    # a thread writes one batch while the next one arrives
                    if pending_write is not None:
                        await pending_write
                    pending_write = asyncio.get_running_loop().run_in_executor(None, hash_and_write, batch)
                    batch = []
                    batch_bytes = 0
    finally:
        if pending_write is not None:
            await pending_write
    hash_and_write(batch)
    archive_name = _verify_archive(file)
    return head, archive_name, digest.hexdigest()


def _verify_archive(file: BinaryIO) -> str:
    """Check that a received archive is complete, and return the file name that belongs to its format.

    The first bytes of the archive show the format. Raises ``RequestFailed`` if the archive is not complete.
    """
    file.seek(0)
    first_bytes = file.read(64)
    archive_name = stream_archive.name_of(first_bytes)
    if flaw := stream_archive.flaw_of(file, archive_name):
        raise RequestFailed(f"the server's snapshot is not complete: {flaw}", Code.SNAPSHOT_ABORTED)
    return archive_name


async def _start_with_consumers(chunks: AsyncIterator[bytes], stream: LiveStream) -> bytes:
    """Read the start of a snapshot that was requested without consumers, and return it with the consumers inserted.

    An archive is S2-compressed, and has the stream's state, then the consumers, then the messages. The consumers
    must precede the messages, because an interest stream drops each message that has no consumer. So the first S2
    chunk is unpacked, extended and packed again. The caller appends the remaining ``chunks`` as they are.
    """
    first_chunk, later_bytes = await _read_first_s2_chunk(chunks)
    try:
        file = BytesIO(first_chunk)
        # the first entry of an archive is the state of the stream
        state_entry = next(stream_archive.Archive(file).entries())
        # the file has only one chunk, so its tail is all of its content
        _, uncompressed = stream_archive.tail_of(file, 1)
        state_end = len(MAGIC + state_entry.encode())
        after_state = uncompressed[state_end:]
    except S2Error as error:
        raise RequestFailed(f"the server has aborted the snapshot, and the next one is not valid: {error}") from None
    consumers = (*stream.consumers, *stream.ephemeral, *_stand_in_consumers(stream))
    # skip the generated state entry, and keep the server's with a corrected number of consumers
    _, *consumer_entries = state_entries(replace(stream, consumers=consumers))
    state = json.loads(state_entry.data) | {"consumer_count": len(consumer_entries)}
    state_entry = replace(state_entry, data=json.dumps(state).encode())
    entries = b"".join(entry.encode() for entry in (state_entry, *consumer_entries))
    return S2_HEAD + chunks_of(MAGIC + entries + after_state) + later_bytes


async def _read_first_s2_chunk(chunks: AsyncIterator[bytes]) -> tuple[bytes, bytes]:
    """Return the bytes of a snapshot up to the end of its first S2 data chunk, and those that were read beyond it."""
    header_start = len(S2_HEAD)
    header_end = header_start + _S2_CHUNK_HEADER_BYTES
    data = b""
    end = 0
    async for chunk in chunks:
        data += chunk
        # the header of a chunk has one byte for its type, followed by its length
        length = int.from_bytes(data[header_start + 1 : header_end], "little")
        end = header_end + length
        if len(data) >= end:
            break
    return data[:end], data[end:]


def _stand_in_consumers(stream: LiveStream) -> list[ConsumerInfo]:
    """Return a consumer at position 0 for each that did not respond, so that an interest stream keeps its messages."""
    if stream.info.config.get("retention") != "interest":
        return []
    start = Sequences(stream_seq=0, consumer_seq=0)
    return [
        ConsumerInfo(name, delivered=start, ack_floor=start, config={"durable_name": name, "ack_policy": "explicit"})
        for name in stream.unanswered
    ]


def _digest_of(path: Path) -> str:
    with path.open("rb") as file:
        return hashlib.file_digest(file, "sha256").hexdigest()


async def _write_messages(client: JetStreamClient, stream: LiveStream, file: BinaryIO, advance: Advance) -> None:
    """Read a live stream message by message into a stream.arc.s2. ``advance`` gets the bytes written per batch."""
    state = stream.info.state
    encoded_states = b"".join(entry.encode() for entry in state_entries(stream))
    file.write(S2_HEAD + chunks_of(MAGIC + encoded_states))
    async for batch in read_in_order(client, stream.info.name, state.first_seq, state.last_seq):
        encoded_messages = (message.encode() for message in batch)
        written_bytes = file.write(chunks_of(b"".join(encoded_messages)))
        advance(written_bytes)
    file.write(chunks_of(END))
