"""Backups of single streams with their consumers, through the JetStream API."""

from __future__ import annotations

import asyncio
import json
import time
from collections.abc import Mapping
from pathlib import Path
from typing import Any, Final

import nats.errors
from nats.aio.client import Client

from symphony_doctor.remedies.files import write_all, writing
from symphony_doctor.remedies.jetstream_requests import RequestFailed, ask_jetstream

_PART: Final = 128 * 1024
_ANSWER: Final = 30.0
_RESTORED: Final = 600.0
_KNOWN: Final = 3.0
"""Seconds within which a subscription reaches all servers."""

_BUSY: Final = 20.0
"""Seconds after which a server has given up an interrupted restore."""


async def back_up(client: Client, stream: str, path: Path) -> None:
    """Back up a stream with its consumers to a file, which is replaced atomically. Raises ``RequestFailed``.

    Only a standalone server or the leader of the stream responds.
    """
    inbox = client.new_inbox()
    parts = await client.subscribe(inbox)
    try:
        path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        with writing(path) as handle:
            answer = await ask_jetstream(
                client, f"STREAM.SNAPSHOT.{stream}", {"deliver_subject": inbox, "chunk_size": _PART}
            )
            head = {key: answer[key] for key in ("config", "state")}
            write_all(handle, json.dumps(head).encode() + b"\n")
            while (part := await parts.next_msg(timeout=_ANSWER)).data:
                write_all(handle, part.data)
                if part.reply:
                    await client.publish(part.reply)
            status = (part.headers or {}).get("Status", "")
            if status.startswith(("4", "5")):
                raise RequestFailed(f"cannot back up stream {stream}: the server reports status {status}")
    except OSError as error:
        why = (error.strerror or "no response").lower()
        raise RequestFailed(f"cannot back up stream {stream} to {path}: {why}") from None
    except nats.errors.Error as error:
        raise RequestFailed(f"cannot back up stream {stream}: {error}") from None
    finally:
        await parts.unsubscribe()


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
            while target:
                part = file.read(_PART)
                answer = await _send(client, target, part)
                error = json.loads(answer).get("error") if answer else None
                if error:
                    raise RequestFailed(f"cannot restore stream {stream}: {error.get('description', 'refused')}")
                if not part:
                    break
    except OSError as error:
        why = (error.strerror or "no response").lower()
        raise RequestFailed(f"cannot restore stream {stream} from {path}: {why}") from None
    except nats.errors.Error as error:
        raise RequestFailed(f"cannot restore stream {stream}: {error}") from None


async def _target(client: Client, stream: str, last: int, head: dict[str, Any]) -> str:
    """Start a restore, and return the subject for its chunks; empty if the stream is already complete."""
    until = time.monotonic() + _BUSY
    while True:
        try:
            answer = await ask_jetstream(client, f"STREAM.RESTORE.{stream}", head)
        except RequestFailed:
            if await _last(client, stream) >= last:
                return ""
            if time.monotonic() > until:
                raise
            await asyncio.sleep(1)
        else:
            return str(answer["deliver_subject"])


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
