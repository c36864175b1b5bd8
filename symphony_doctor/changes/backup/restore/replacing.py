"""Removal of the stream that is in the way of a restore: closed, examined, saved, and only then deleted."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Awaitable, Callable
from datetime import UTC, datetime
from pathlib import Path

from msgspec.structs import replace

from symphony_doctor.changes.atomic_files import synchronise
from symphony_doctor.changes.backup.folder import seal
from symphony_doctor.changes.backup.restore.holding import is_in_use
from symphony_doctor.changes.backup.restore.plan import RestoreAction, StreamDecision, is_empty
from symphony_doctor.changes.backup.save.run import usable_space
from symphony_doctor.changes.backup.stream_copy import save_stream, write_file
from symphony_doctor.changes.jetstream.client import JetStreamClient
from symphony_doctor.changes.jetstream.closing import close_stream, for_replacement, is_replacing, reopened, restoring
from symphony_doctor.changes.jetstream.errors import RequestFailed
from symphony_doctor.common.errors import DoctorError, NotDoneError
from symphony_doctor.formats.backup_manifest import BackupManifest, SavedAccount, SavedStream
from symphony_doctor.formats.nats.api_responses import Config, StreamInfo
from symphony_doctor.model.sizes import format_size
from symphony_doctor.sources.backups import reason_of


class StreamInTheWay(NotDoneError):  # noqa: N818 - the name describes the condition
    """An existing stream must not be deleted: the loss of its messages is unconfirmed, or it cannot be examined."""


async def reopen(client: JetStreamClient, name: str) -> None:
    """Give a stream that was closed for its replacement its subjects back. Raises ``RequestFailed``."""
    info = await client.find_stream(name)
    if info is not None and is_replacing(info.config):
        await client.update_stream(reopened(info.config))


async def make_way(
    client: JetStreamClient,
    step: StreamDecision,
    save: Callable[[StreamInfo], Awaitable[int]],
    check: Callable[[StreamInfo], Awaitable[object]],
) -> StreamInfo | None:
    """Delete the existing stream whose name a restore needs, after saving it. Return it; ``None`` if there is none.

    The order protects its data:

    1. ``check`` runs while clients still use the stream. It raises an error if the replacement would fail.
    2. The stream is closed, which takes its subjects away, so that clients can add no message.
    3. ``save`` makes a copy, and returns the copy's last sequence.
    4. The stream is deleted, unless a client has opened it again meanwhile.

    Raises ``StreamInTheWay`` or ``RequestFailed``. The stream then accepts messages as before.
    """
    name = step.saved.name
    try:
        info = await client.find_stream(name)
    except RequestFailed as error:
        advice = "Start the nodes that have it, or delete it with `nats stream rm`"
        raise StreamInTheWay(f"it exists, but no server can serve it ({error}). {advice}") from None
    if info is None:
        return None
    if restoring(info.config):
        # the remains of an interrupted restore have no data of clients, except the positions of consumers
        if step.action is not RestoreAction.REPLACE and await is_in_use(client, step.saved, info):
            raise StreamInTheWay("an unfinished restore has left it, and its consumers have delivered messages since")
        await client.delete_stream(name, info)
        return info

    # an interrupted run can have closed the stream already, so this is its configuration when it is open
    open_config = reopened(info.config)
    try:
        await check(info)
        info = await _close_to_clients(client, info, step.action, open_config)
        saved_last_seq = await save(info)
        latest_info = await client.find_stream(name)
        _require_still_closed(latest_info, open_config, saved_last_seq)
    except (DoctorError, asyncio.CancelledError):
        await reopen(client, name)
        raise
    await client.delete_stream(name, latest_info)
    return info


def _require_still_closed(info: StreamInfo | None, open_config: Config, saved_last_seq: int) -> None:
    """Raise ``RequestFailed`` if a client has opened a stream again while it was being saved.

    A client that declares its stream gives it its subjects back. The copy, which ends at ``saved_last_seq``, could then
    lack messages. That cannot happen if the stream is gone (``info`` is ``None``), or if it accepts no messages even
    with ``open_config``, its configuration from before the closing.
    """
    is_writable = open_config.get("subjects") and not open_config.get("sealed")
    if info is not None and is_writable and _was_reopened(info, saved_last_seq):
        raise RequestFailed("a client has opened the existing stream again. Stop that client")


async def _close_to_clients(
    client: JetStreamClient, info: StreamInfo, action: RestoreAction, open_config: Config
) -> StreamInfo:
    """Take the subjects away from a stream that a restore replaces, and return its state afterwards.

    Raises ``StreamInTheWay`` if the stream has messages, although the plan's ``action`` does not allow their loss.
    ``open_config`` is the configuration that the stream has when it is open to clients.
    """
    # any messages that a stream without subjects has received since the plan are copies from its origins
    has_only_copies = action is RestoreAction.REPLACE_EMPTY and not open_config.get("subjects")
    may_delete_messages = action is RestoreAction.REPLACE or has_only_copies
    if may_delete_messages or _is_empty(info):
        closed_config = for_replacement(info.config)
        # a stream that is sealed or has no subjects needs no closing
        needs_closing = is_replacing(closed_config)
        if needs_closing:
            info = await close_stream(client, closed_config)
    # a client can have written just before the stream was closed
    if not may_delete_messages and not _is_empty(info):
        raise StreamInTheWay(f"a client has written to it since the plan. It has {info.state.messages:,} messages")
    return info


def _is_empty(info: StreamInfo) -> bool:
    return is_empty(info.config, info.state.messages, info.state.last_seq)


def _was_reopened(info: StreamInfo, saved_last_seq: int) -> bool:
    """Tell whether a closed stream is open again, or has received messages from clients since it was saved."""
    if not is_replacing(info.config):
        return True
    # a closed stream still receives messages from its sources
    return info.state.last_seq > saved_last_seq and not info.config.get("sources")


async def save_replaced(
    client: JetStreamClient, template: BackupManifest, saved: SavedStream, folder: Path
) -> SavedStream:
    """Save the existing stream that ``saved`` will replace to ``folder``, as a complete backup of that one stream.

    The stream is closed to clients, but its copy gets the configuration from before the closing. The manifest takes
    the facts about the cluster from ``template``. Everything is synced to the disk before the return, because the
    stream is deleted next. Return the copy's manifest entry. Raises ``RequestFailed``.
    """
    started_at = datetime.now(UTC)
    try:
        info = await client.find_stream(saved.name)
        if info is not None:
            _require_space(folder, info.state.bytes)
        copy = await save_stream(client, saved.account, saved.name, folder, "stream")
        # a gap describes keys that the copy lacks
        if copy.gap:
            raise RequestFailed(f"cannot save the existing stream: {copy.gap}")
        copy = _with_open_config(copy, folder)

        account_names = {account.id: account.name for account in template.accounts}
        manifest = replace(
            template,
            started_at=started_at,
            finished_at=datetime.now(UTC),
            accounts=(SavedAccount(saved.account, account_names.get(saved.account, "")),),
            streams=(copy,),
            identity=None,
            missing=(),
            warnings=(),
            nodes=(),
        )
        await asyncio.to_thread(seal, folder, manifest)
        for directory in (folder.parent, folder.parent.parent):
            synchronise(directory)
    except OSError as error:
        raise RequestFailed(f"cannot save the existing stream to {folder}: {reason_of(error)}") from None
    return copy


def _with_open_config(copy: SavedStream, folder: Path) -> SavedStream:
    """Give the copy of a closed stream the configuration from before the closing, and return its manifest entry.

    The copy's file backup.json (``meta``) in ``folder`` contains the configuration too, so that file is rewritten.
    """
    copy = replace(copy, config=reopened(copy.config))
    if copy.meta is None:
        return copy
    head = json.loads((folder / copy.meta.path).read_bytes())
    content = json.dumps({**head, "config": copy.config}, indent=2).encode()
    return replace(copy, meta=write_file(folder, copy.meta.path, content))


def _require_space(folder: Path, size: int) -> None:
    """Raise ``RequestFailed`` unless a copy of ``size`` bytes fits. The journal often shares a disk with the store."""
    free_bytes = usable_space(folder)
    if size > free_bytes:
        raise RequestFailed(
            f"the existing stream needs {format_size(size)} in {folder.parent}, which has {format_size(free_bytes)}. "
            "Use --journal DIR on another disk"
        )
