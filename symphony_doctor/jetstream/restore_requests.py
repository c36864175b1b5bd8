"""Requests for the state of a stream or a consumer that has just been created."""

from __future__ import annotations

import asyncio
import json
import time
from contextlib import suppress
from typing import Any, Final

import nats.errors
from nats.aio.client import Client

from symphony_doctor.jetstream.servers import RequestFailed, ask_jetstream

Info = dict[str, Any]

NO_STREAM: Final = 10059
NO_CONSUMER: Final = 10014

_FIRST_WAITS: Final = (0.2, 0.4, 0.8, 1.6)
"""Seconds: no server responds before the first election, and a lost request must not cost the whole timeout."""

_ELECTION: Final = 30.0
_POLL: Final = 0.05


async def _ask(client: Client, subject: str) -> Info:
    for seconds in _FIRST_WAITS:
        with suppress(TimeoutError, nats.errors.Error):
            answer: Info = json.loads((await client.request(f"$JS.API.{subject}", timeout=seconds)).data)
            if "error" not in answer:
                return answer
            break
    return await ask_jetstream(client, subject, {})


async def _from_leader(client: Client, subject: str, absent: int, title: str) -> Info | None:
    until = time.monotonic() + _ELECTION
    while True:
        try:
            info = await _ask(client, subject)
        except RequestFailed as error:
            if error.code != absent:
                raise
            return None
        # until the election, a response has the configuration and no state
        group = info.get("cluster") or {}
        if group.get("leader") or not (group.get("name") or group.get("replicas")):
            return info
        if time.monotonic() > until:
            raise RequestFailed(f"{title} has no leader")
        await asyncio.sleep(_POLL)


async def list_names(client: Client, subject: str, key: str) -> set[str]:
    """Return all pages of STREAM.NAMES or CONSUMER.NAMES, which the meta leader has. Raises ``RequestFailed``."""
    names: set[str] = set()
    while True:
        page = await ask_jetstream(client, subject, {"offset": len(names)})
        count = len(names)
        names.update(page.get(key) or ())
        if len(names) == count or len(names) >= page.get("total", 0):
            return names


async def stream_info(client: Client, name: str) -> Info | None:
    """Return STREAM.INFO from the leader; ``None`` if the stream does not exist. Raises ``RequestFailed``."""
    return await _from_leader(client, f"STREAM.INFO.{name}", NO_STREAM, f"stream {name}")


async def consumer_info(client: Client, stream: str, name: str) -> Info | None:
    """Return CONSUMER.INFO from the leader; ``None`` if the consumer does not exist. Raises ``RequestFailed``."""
    return await _from_leader(client, f"CONSUMER.INFO.{stream}.{name}", NO_CONSUMER, f"consumer {name}")
