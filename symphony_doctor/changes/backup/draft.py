"""A stream's archive as it was received, and its comparison with the live stream."""

from __future__ import annotations

import asyncio
import tempfile
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Literal

from msgspec import Struct

from symphony_doctor.changes.atomic_files import writing
from symphony_doctor.changes.backup.catch_up import CatchUp
from symphony_doctor.changes.backup.tar_repair import repair_tar, skipped_blocks
from symphony_doctor.changes.jetstream.client import JetStreamClient
from symphony_doctor.changes.jetstream.errors import RequestFailed
from symphony_doctor.changes.jetstream.snapshots import SnapshotHeader
from symphony_doctor.formats.nats.api_responses import StreamContents, StreamInfo
from symphony_doctor.formats.nats.buckets import Bucket, has_keys
from symphony_doctor.formats.nats.s2 import S2Error
from symphony_doctor.formats.nats.stream_archive import TAR, Archive
from symphony_doctor.model.server_versions import NEW_ARCHIVES

Advance = Callable[[int], None]
"""Receives the number of bytes that were written."""


class Draft(Struct):
    """An archive that is not final yet. ``kind`` is its later file name, and ``digest`` is empty if unknown."""

    path: Path
    head: SnapshotHeader
    kind: str
    digest: str = ""
    method: Literal["snapshot", "messages"] = "snapshot"
    is_empty: bool = False
    """the server has aborted the snapshot, so all messages have yet to be read"""
    has_exact_counts: bool = True
    gap: str = ""


def makes_tar(stream: StreamInfo) -> bool:
    """Tell whether a stream's snapshot is a tar file, because its leader is older than NATS 2.15."""
    return stream.version not in NEW_ARCHIVES


async def can_do_without_snapshot(client: JetStreamClient, before: StreamInfo) -> bool:
    """Tell whether a bucket is to be read message by message after an aborted snapshot. Raises ``RequestFailed``.

    A server before 2.15 aborts when clients empty a block that it has yet to read. That would happen again.
    """
    if not makes_tar(before) or not has_keys(before.config):
        return False
    # with another retention, the messages depend on consumers, whose state only a snapshot has
    if before.config.get("retention") != "limits":
        return False
    after = await client.stream(before.name)
    return _has_removed(before.state, after.state)


async def complete(
    client: JetStreamClient, draft: Draft, before: StreamInfo, after: StreamInfo, advance: Advance
) -> None:
    """Correct a received snapshot, the ``draft``, for the writes of clients while the server was sending it.

    ``before`` and ``after`` are the stream as it was read before and after the snapshot. A tar file gets the blocks
    that the server has skipped, and a bucket gets its missing keys from the live stream. The counts of any other stream
    are marked as inexact. The draft and its file are changed in place, and ``advance`` gets the number of bytes of each
    write. Raises ``RequestFailed`` and ``OSError``.
    """
    if _is_exact(draft, before, after):
        return
    is_bucket = has_keys(before.config)
    # an empty draft stands in for an aborted snapshot, so all messages have yet to be read
    last_seq = 0 if draft.is_empty else draft.head.state["last_seq"]
    try:
        if draft.kind == TAR and not draft.is_empty:
            await _repair_blocks(client, draft, before.name, last_seq, advance, is_bucket=is_bucket)
        if is_bucket:
            await _add_missing_keys(client, draft, before, last_seq, advance)
        else:
            draft.has_exact_counts = False
    except S2Error as error:
        raise RequestFailed(f"the server's snapshot is not valid: {error}") from None


async def _repair_blocks(
    client: JetStreamClient, draft: Draft, stream_name: str, last_seq: int, advance: Advance, *, is_bucket: bool
) -> None:
    """Rewrite a snapshot's tar file if the server has skipped blocks up to ``last_seq``, or if it is of a bucket.

    The skipped messages are read from the live stream. The rewriting also drops deleted records, as the later search
    for a bucket's missing keys requires. ``advance`` gets the number of bytes of each write.
    """
    with draft.path.open("rb") as file:
        archive = await asyncio.to_thread(Archive, file)
        skipped = await asyncio.to_thread(skipped_blocks, archive, last_seq)
        if skipped or is_bucket:
            with _replacing(draft, advance) as write:
                await repair_tar(client, stream_name, archive, last_seq, write)


async def _add_missing_keys(
    client: JetStreamClient, draft: Draft, stream: StreamInfo, last_seq: int, advance: Advance
) -> None:
    """Rewrite a bucket's snapshot, which ends at ``last_seq``, with the keys that only the live stream has.

    The draft gets the new counts, and in ``gap`` a description of any data that it still lacks. ``advance`` gets the
    number of bytes of each write.
    """
    with draft.path.open("rb") as file, tempfile.TemporaryFile(dir=draft.path.parent) as spool:
        archive = await asyncio.to_thread(Archive, file)
        with _replacing(draft, advance) as write:
            result = await CatchUp(client, stream, archive, last_seq, spool, advance).run(write)
    draft.head = SnapshotHeader(draft.head.config, draft.head.state | result.state)
    draft.gap = result.gap


def _is_exact(draft: Draft, before: StreamInfo, after: StreamInfo) -> bool:
    """Tell whether a stream's counts ``before`` and ``after`` its snapshot prove that this needs no correction.

    An aborted snapshot (an empty ``draft``) always needs one, as does a stream that has removed messages meanwhile. If
    messages were only added, just a bucket can need one: if an object may have been in the middle of its upload, or if
    the tar file may contain deleted messages.
    """
    if draft.is_empty or _has_removed(before.state, after.state):
        return False
    if before.state.last_seq == after.state.last_seq or not has_keys(before.config):
        return True
    can_have_unfinished_upload = Bucket(before.name).has_objects
    # the blocks of a tar file can still hold deleted messages, which a restore may load
    can_revive_messages = draft.kind == TAR and after.state.messages < after.state.last_seq
    return not can_have_unfinished_upload and not can_revive_messages


def _has_removed(before: StreamContents, after: StreamContents) -> bool:
    """Tell whether a stream has removed a message between two states."""
    published = after.last_seq - before.last_seq
    growth = after.messages - before.messages
    return growth != published


@contextmanager
def _replacing(draft: Draft, advance: Advance) -> Iterator[Callable[[bytes], None]]:
    """Yield a function that writes a new file, which replaces the draft at the end. The digest is then unknown.

    ``advance`` gets the number of bytes of each write.
    """
    # a thread can outlive a cancelled block; unlike a descriptor, a closed file object refuses its writes
    with writing(draft.path) as handle, open(handle, "wb", closefd=False) as file:
        yield lambda data: advance(file.write(data))
    draft.digest = ""
