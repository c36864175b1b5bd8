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

from symphony_doctor.backup.catch_up import RECREATED
from symphony_doctor.backup.draft import Advance, Draft, can_do_without_snapshot, complete, makes_tar
from symphony_doctor.backup.live_messages import read_in_order
from symphony_doctor.backup.live_stream import LiveStream, read_stream
from symphony_doctor.backup.memory_streams import state_entries
from symphony_doctor.formats.backup_manifest import SavedFile, SavedStream
from symphony_doctor.formats.nats import stream_archive
from symphony_doctor.formats.nats.archive_writing import empty_tar
from symphony_doctor.formats.nats.s2 import S2Error
from symphony_doctor.formats.nats.stream_archive import END, ENTRIES, MAGIC, META, S2_HEAD, TAR, chunks_of
from symphony_doctor.jetstream.client import JetStream
from symphony_doctor.jetstream.errors import Code, RequestFailed, failing_as, ignoring
from symphony_doctor.jetstream.responses import ConsumerInfo, Sequences, StreamInfo
from symphony_doctor.jetstream.snapshots import Head, snapshot

_BATCH: Final = 2 * 1024 * 1024
"""Bytes that a thread hashes and writes while the next ones arrive."""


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
    """Write a small private file, without a sync, and return its entry."""
    with create(root / path) as file:
        file.write(content)
    return SavedFile(path, len(content), hashlib.sha256(content).hexdigest())


def _head_of(info: StreamInfo) -> Head:
    return Head(info.config, asdict(info.state))


def entry_of(account: str, stream: LiveStream, head: Head | None = None) -> SavedStream:
    """Return the entry of a stream without files. ``head`` is that of its snapshot."""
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
    client: JetStream,
    account: str,
    name: str,
    root: Path,
    relative: str,
    before: LiveStream | None = None,
    advance: Advance = lambda _: None,
) -> SavedStream:
    """Save a stream to the directory ``root / relative``, which is replaced. Its files are not synced.

    ``before`` is its state, if that was just read. ``advance`` gets the bytes as they are written. Raises
    ``RequestFailed`` and ``OSError``, and then leaves no files.
    """
    before = before or await read_stream(client, name)
    shutil.rmtree(root / relative, ignore_errors=True)
    try:
        with failing_as(f"cannot back up stream {name}"):
            if makes_tar(before.info):
                return await _save(client, account, before, root, relative, advance)
            # one consumer that does not respond fails the snapshot (stream_backup.go)
            with ignoring(Code.SNAPSHOT_ABORTED):
                return await _save(client, account, before, root, relative, advance)
            return await _save(client, account, before, root, relative, advance, no_consumers=True)
    except BaseException:
        shutil.rmtree(root / relative, ignore_errors=True)
        raise


async def _save(
    client: JetStream, account: str, before: LiveStream, root: Path, relative: str, advance: Advance, **options: bool
) -> SavedStream:
    draft = await _draft(client, before, root / relative / "stream.part", advance, **options)
    after = await read_stream(client, before.info.name)
    if min(draft.head.state["last_seq"], after.info.state.last_seq) < before.info.state.last_seq:
        raise RequestFailed(RECREATED)
    await complete(client, draft, before.info, after.info, advance)
    digest = draft.digest or await asyncio.to_thread(_digest_of, draft.path)
    size = draft.path.rename(draft.path.with_name(draft.kind)).stat().st_size
    meta = write_file(root, f"{relative}/{META}", json.dumps(asdict(draft.head), indent=2).encode())
    return replace(
        entry_of(account, before, draft.head),
        method=draft.method,
        meta=meta,
        archive=SavedFile(f"{relative}/{draft.kind}", size, digest),
        fingerprint=before.fingerprint if before.fingerprint == after.fingerprint else "",
        check="messages" if draft.has_exact_counts else "blocks",
        gap=draft.gap,
    )


async def _draft(client: JetStream, stream: LiveStream, path: Path, advance: Advance, **options: bool) -> Draft:
    """Write the server's snapshot to a file, or else what can replace it."""
    info = stream.info
    with create(path) as file:
        try:
            return Draft(path, *await _receive(client, stream, file, advance, **options))
        except RequestFailed as error:
            file.truncate(file.seek(0))
            if error.code == Code.SNAPSHOT_FAILED and info.config.get("storage") == "memory":
                await _write_messages(client, stream, file, advance)
                return Draft(path, _head_of(info), ENTRIES, method="messages")
            if error.code == Code.SNAPSHOT_ABORTED and await can_do_without_snapshot(client, info):
                file.write(empty_tar(info.config, info.created))
                return Draft(path, _head_of(info), TAR, is_empty=True)
            raise


async def _receive(
    client: JetStream, stream: LiveStream, file: BinaryIO, advance: Advance, **options: bool
) -> tuple[Head, str, str]:
    """Write the server's snapshot to a file. Return its head, its file name, and its digest."""
    digest = hashlib.sha256()
    batch = list[bytes]()
    size = 0
    writing: asyncio.Future[None] | None = None

    def write(chunks: list[bytes]) -> None:
        for chunk in chunks:
            digest.update(chunk)
            file.write(chunk)

    try:
        async with snapshot(client, stream.info, **options) as (head, chunks):
            batch += [await _start_with_consumers(chunks, stream)] if options.get("no_consumers") else []
            async for chunk in chunks:
                batch.append(chunk)
                size += len(chunk)
                advance(len(chunk))
                if size >= _BATCH:
                    if writing is not None:
                        await writing
                    writing = asyncio.get_running_loop().run_in_executor(None, write, batch)
                    batch = []
                    size = 0
    finally:
        if writing is not None:
            await writing
    write(batch)
    file.seek(0)
    kind = stream_archive.name_of(file.read(64))
    if flaw := stream_archive.flaw_of(file, kind):
        raise RequestFailed(f"the server's snapshot is not complete: {flaw}", Code.SNAPSHOT_ABORTED)
    return head, kind, digest.hexdigest()


async def _start_with_consumers(chunks: AsyncIterator[bytes], stream: LiveStream) -> bytes:
    """Read the start of an archive without consumers, and return it with those that have responded.

    They must precede the messages, which an interest stream would drop. There, stand-ins replace the others.
    """
    data = b""
    at = len(S2_HEAD)
    end = 0
    start = Sequences(0, 0)
    async for chunk in chunks:
        data += chunk
        if len(data) >= (end := at + 4 + int.from_bytes(data[at + 1 : at + 4], "little")):
            break
    try:
        state = next(stream_archive.Archive(first := BytesIO(data[:end])).entries())
        rest = stream_archive.tail_of(first, 1)[1][len(MAGIC + state.encode()) :]
    except S2Error as error:
        raise RequestFailed(f"the server has aborted the snapshot, and the next one is not valid: {error}") from None
    absent = stream.unanswered if stream.info.config.get("retention") == "interest" else ()
    held = (ConsumerInfo(it, start, start, config={"durable_name": it, "ack_policy": "explicit"}) for it in absent)
    _, *entries = state_entries(replace(stream, consumers=(*stream.consumers, *stream.ephemeral, *held)))
    state = replace(state, data=json.dumps(json.loads(state.data) | {"consumer_count": len(entries)}).encode())
    return S2_HEAD + chunks_of(b"".join((MAGIC, *(each.encode() for each in (state, *entries)), rest))) + data[end:]


def _digest_of(path: Path) -> str:
    with path.open("rb") as file:
        return hashlib.file_digest(file, "sha256").hexdigest()


async def _write_messages(client: JetStream, stream: LiveStream, file: BinaryIO, advance: Advance) -> None:
    """Write a stream.arc.s2 message by message."""
    state = stream.info.state
    file.write(S2_HEAD + chunks_of(MAGIC + b"".join(entry.encode() for entry in state_entries(stream))))
    async for batch in read_in_order(client, stream.info.name, state.first_seq, state.last_seq):
        advance(file.write(chunks_of(b"".join(message.encode() for message in batch))))
    file.write(chunks_of(END))
