"""Gentle load: records put into replicated buckets, each acknowledged, for as long as this runs.

Usage: python -m tests.measure.chaos.load CREDENTIALS URL...
"""

from __future__ import annotations

import asyncio
import contextlib
import sys
from itertools import count

import nats
import nats.errors

from symphony_doctor.lab.buckets import EXTENSION_BUCKETS

_PAUSE = 0.05
_KEYS = 200
_RECORD = b"x" * 1024


async def publish(credentials: str, servers: list[str]) -> None:
    """Publish to the end; what is not acknowledged is not sent again."""

    async def ignore(_: Exception) -> None:
        """Say nothing: nodes are killed on purpose."""

    client = await nats.connect(
        servers=servers,
        user_credentials=credentials,
        max_reconnect_attempts=-1,
        reconnect_time_wait=0.2,
        error_cb=ignore,
    )
    for number in count():
        for bucket in EXTENSION_BUCKETS:
            with contextlib.suppress(nats.errors.Error, OSError, TimeoutError):
                await client.request(f"$KV.{bucket}.load-{number % _KEYS}", _RECORD, timeout=1)
        await asyncio.sleep(_PAUSE)


if __name__ == "__main__":
    asyncio.run(publish(sys.argv[1], sys.argv[2:]))
