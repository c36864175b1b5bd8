"""Removal of the stream that is in the way of a restore: closed, examined, saved, and only then deleted."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Awaitable, Callable
from datetime import UTC, datetime
from pathlib import Path

from msgspec.structs import replace

from symphony_doctor.atomic_files import synchronise
from symphony_doctor.backup.folder import seal
from symphony_doctor.backup.restore.plan import Action, StreamStep, is_empty
from symphony_doctor.backup.save.run import usable_space
from symphony_doctor.backup.stream_copy import save_stream, write_file
from symphony_doctor.errors import DoctorError, NotDoneError
from symphony_doctor.formats.backup_manifest import Manifest, SavedAccount, SavedStream
from symphony_doctor.jetstream.client import JetStream
from symphony_doctor.jetstream.closing import close_stream, for_replacement, is_replacing, reopened, restoring
from symphony_doctor.jetstream.errors import RequestFailed
from symphony_doctor.jetstream.responses import StreamInfo
from symphony_doctor.model.sizes import size_words
from symphony_doctor.sources.backups import reason_of


class StreamInTheWay(NotDoneError):  # noqa: N818 - named by what it is
    """An existing stream must not be deleted: it has messages that nobody has given up, or cannot be examined."""


async def reopen(client: JetStream, name: str) -> None:
    """Give a stream that was closed for its replacement its subjects back. Raises ``RequestFailed``."""
    info = await client.find_stream(name)
    if info is not None and is_replacing(info.config):
        await client.update_stream(reopened(info.config))


async def make_way(
    client: JetStream,
    step: StreamStep,
    save: Callable[[StreamInfo], Awaitable[int]],
    check: Callable[[StreamInfo], Awaitable[object]],
) -> StreamInfo | None:
    """Delete the stream that has the name of the saved one, if that is allowed now, and return it.

    ``check`` runs while clients still use the stream. ``save`` runs when it is closed, and returns its last sequence.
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
        await client.delete_stream(name, info)
        return info
    config = reopened(info.config)
    # what a stream without subjects has got since the plan is from its origins
    may_fill = step.action is Action.REPLACE or (step.action is Action.REPLACE_EMPTY and not config.get("subjects"))
    try:
        await check(info)
        if (may_fill or _is_empty(info)) and is_replacing(closed := for_replacement(info.config)):
            info = await close_stream(client, closed)
        if not (may_fill or _is_empty(info)):
            raise StreamInTheWay(f"a client has written to it since the plan. It has {info.state.messages:,} messages")
        last = await save(info)
        now = await client.find_stream(name)
        # a client that declares its stream gives it its subjects back
        if now is not None and config.get("subjects") and not config.get("sealed") and _has_grown(now, last):
            raise RequestFailed("a client has opened the existing stream again. Stop that client")
    except (DoctorError, asyncio.CancelledError):
        await reopen(client, name)
        raise
    await client.delete_stream(name, now)
    return info


def _is_empty(info: StreamInfo) -> bool:
    return is_empty(info.config, info.state.messages, info.state.last_seq)


def _has_grown(info: StreamInfo, last: int) -> bool:
    return not is_replacing(info.config) or (info.state.last_seq > last and not info.config.get("sources"))


async def save_replaced(client: JetStream, origin: Manifest, saved: SavedStream, folder: Path) -> SavedStream:
    """Save a closed stream as a backup of its own, with the configuration that it had. Raises ``RequestFailed``."""
    began = datetime.now(UTC)
    try:
        info = await client.find_stream(saved.name)
        # the journal is often on the disk of the server's store
        if info is not None and (size := info.state.bytes) > (free := usable_space(folder)):
            raise RequestFailed(
                f"the existing stream needs {size_words(size)} in {folder.parent}, which has {size_words(free)}. "
                "Use --journal DIR on another disk"
            )
        copy = await save_stream(client, saved.account, saved.name, folder, "stream")
        if copy.gap:
            raise RequestFailed(f"cannot save the existing stream: {copy.gap}")
        copy = replace(copy, config=reopened(copy.config))
        if copy.meta is not None:
            head = json.loads((folder / copy.meta.path).read_bytes())
            content = json.dumps({**head, "config": copy.config}, indent=2).encode()
            copy = replace(copy, meta=write_file(folder, copy.meta.path, content))
        accounts = (SavedAccount(saved.account, {it.id: it.name for it in origin.accounts}.get(saved.account, "")),)
        manifest = replace(origin, started_at=began, finished_at=datetime.now(UTC), accounts=accounts, streams=(copy,))
        await asyncio.to_thread(seal, folder, replace(manifest, identity=None, missing=(), warnings=(), nodes=()))
        for directory in (folder.parent, folder.parent.parent):
            synchronise(directory)
    except OSError as error:
        raise RequestFailed(f"cannot save the existing stream to {folder}: {reason_of(error)}") from None
    return copy
