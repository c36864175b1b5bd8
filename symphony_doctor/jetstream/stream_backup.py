"""Backups of single streams with their consumers, through the JetStream API."""

from __future__ import annotations

import asyncio
import json
import time
from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from typing import Any, BinaryIO, Final

import nats.errors
from nats.aio.client import Client
from nats.aio.subscription import Subscription

from symphony_doctor.atomic_files import write_all, writing
from symphony_doctor.jetstream.servers import RequestFailed, ask_jetstream

_PART: Final = 128 * 1024
_RETRY: Final = 0.25
_ANSWER: Final = 30.0
_RESTORED: Final = 600.0
_KNOWN: Final = 3.0
"""Seconds within which a subscription reaches all servers."""

_BUSY: Final = 20.0
"""Seconds after which a server has given up an interrupted restore."""


@asynccontextmanager
async def snapshot(
    client: Client, stream: str, size: int = 0
) -> AsyncIterator[tuple[dict[str, Any], AsyncIterator[bytes]]]:
    """Start a snapshot of a stream with its consumers. Raises ``RequestFailed``.

    Yield ``config`` and ``state``, which are the backup.json of ``nats backup``, and the chunks of the archive. Only a
    standalone server or the leader of the stream responds. A stream with a large ``size`` gets larger chunks.
    """
    chunk_size = max(_PART, min(4 * _PART, client.max_payload // 2, size // 16))
    try:
        until = time.monotonic() + _ANSWER
        while True:
            # a new inbox for each request: a request that timed out can still start a snapshot
            inbox = client.new_inbox()
            parts = await client.subscribe(inbox)
            try:
                body = {"deliver_subject": inbox, "chunk_size": chunk_size}
                try:
                    answer = await ask_jetstream(client, f"STREAM.SNAPSHOT.{stream}", body, seconds=0)
                except RequestFailed as error:
                    # an interrupted snapshot blocks the next one until the server notices
                    is_final = error.code is not None and "in progress" not in str(error)
                    if is_final or not client.is_connected or time.monotonic() > until:
                        raise
                else:
                    yield {key: answer[key] for key in ("config", "state")}, _chunks(client, stream, parts)
                    return
            finally:
                with suppress(nats.errors.Error):
                    await parts.unsubscribe()
            await asyncio.sleep(_RETRY)
    except TimeoutError:
        raise RequestFailed(f"cannot back up stream {stream}: no response") from None
    except nats.errors.Error as error:
        raise RequestFailed(f"cannot back up stream {stream}: {error}") from None


async def _chunks(client: Client, stream: str, parts: Subscription) -> AsyncIterator[bytes]:
    count = 0
    while (part := await parts.next_msg(timeout=_ANSWER)).data:
        count += 1
        if part.reply:
            # the subject of the acknowledgement ends with the number of the chunk
            if part.reply.rpartition(".")[2] != str(count):
                raise RequestFailed(f"cannot back up stream {stream}: a chunk was lost in transit")
            await client.publish(part.reply)
        yield part.data
    headers = part.headers or {}
    if headers.get("Status", "").startswith(("4", "5")):
        status = f"{headers['Status']} {headers.get('Description', '')}".strip()
        raise RequestFailed(f"cannot back up stream {stream}: the server reports status {status}")


async def back_up(client: Client, stream: str, path: Path) -> None:
    """Back up a stream with its consumers to one file, which is replaced atomically. Raises ``RequestFailed``."""
    try:
        path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        with writing(path) as handle:
            async with snapshot(client, stream) as (head, chunks):
                write_all(handle, json.dumps(head).encode() + b"\n")
                async for chunk in chunks:
                    write_all(handle, chunk)
    except OSError as error:
        why = (error.strerror or "no response").lower()
        raise RequestFailed(f"cannot back up stream {stream} to {path}: {why}") from None


def last_sequence(path: Path) -> int | None:
    """Return the last sequence in a backup, ``None`` without one. Raises ``RequestFailed``."""
    try:
        with path.open("rb") as file:
            return int(json.loads(file.readline())["state"]["last_seq"])
    except FileNotFoundError:
        return None
    except (OSError, ValueError, KeyError):
        raise RequestFailed(f"cannot read the backup {path}") from None


async def restore(client: Client, config: Mapping[str, Any], path: Path) -> None:
    """Restore a stream with a configuration, unless it has all messages of the backup. Raises ``RequestFailed``."""
    stream = config["name"]
    try:
        with path.open("rb") as file:
            head: dict[str, Any] = json.loads(file.readline())
            target = await _target(client, stream, head["state"]["last_seq"], {**head, "config": config})
            if target:
                await send_archive(client, stream, target, file)
    except OSError as error:
        why = (error.strerror or "no response").lower()
        raise RequestFailed(f"cannot restore stream {stream} from {path}: {why}") from None


async def start_restore(client: Client, head: Mapping[str, Any]) -> str:
    """Start a restore from ``config`` and ``state``, and return the subject for chunks. Raises ``RequestFailed``."""
    return str((await ask_jetstream(client, f"STREAM.RESTORE.{head['config']['name']}", head))["deliver_subject"])


async def send_archive(
    client: Client, stream: str, target: str, file: BinaryIO, advance: Callable[[int], None] = lambda _: None
) -> dict[str, Any]:
    """Send the rest of a file to a started restore, and return the server's STREAM.INFO of the result.

    ``advance`` gets the size of each chunk. Raises ``RequestFailed``, and ``OSError`` for the file.
    """
    try:
        while True:
            part = file.read(min(_PART, client.max_payload))
            answer: dict[str, Any] = json.loads(await _send(client, target, part) or b"{}")
            if error := answer.get("error"):
                why = error.get("description", "refused")
                raise RequestFailed(f"cannot restore stream {stream}: {why}", error.get("err_code"))
            if not part:
                return answer
            advance(len(part))
    except TimeoutError:
        raise RequestFailed(f"cannot restore stream {stream}: no response") from None
    except nats.errors.Error as error:
        raise RequestFailed(f"cannot restore stream {stream}: {error}") from None


async def _target(client: Client, stream: str, last: int, head: dict[str, Any]) -> str:
    """Start a restore, and return the subject for its chunks; empty if the stream is already complete."""
    until = time.monotonic() + _BUSY
    while True:
        try:
            return await start_restore(client, head)
        except RequestFailed:
            if await _last(client, stream) >= last:
                return ""
            if time.monotonic() > until:
                raise
            await asyncio.sleep(1)


async def _last(client: Client, stream: str) -> int:
    """Return the last sequence of a stream; -1 if it does not exist or is being restored."""
    try:
        answer = await ask_jetstream(client, f"STREAM.INFO.{stream}", {}, seconds=1.0)
    except RequestFailed:
        return -1
    return int(answer["state"]["last_seq"])


async def _send(client: Client, target: str, part: bytes) -> bytes:
    """Send a chunk and return the response. The last chunk is empty."""
    until = time.monotonic() + _KNOWN
    while True:
        try:
            return (await client.request(target, part, timeout=_ANSWER if part else _RESTORED)).data
        except nats.errors.NoRespondersError:
            # the subscription for the chunks has not reached the client's server yet
            if time.monotonic() > until:
                raise
            await asyncio.sleep(0.1)
