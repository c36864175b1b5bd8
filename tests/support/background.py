"""The end of tasks that tests run in the background, such as clients that write all the time."""

from __future__ import annotations

import asyncio
from typing import Any


async def end(*tasks: asyncio.Task[Any]) -> None:
    """Cancel tasks until they have ended, whatever they raise.

    Once is not enough: in Python 3.11, a request of nats-py drops a cancellation that arrives with its answer.
    """
    while running := [each for each in tasks if each.cancel()]:
        await asyncio.wait(running, timeout=1)
    await asyncio.gather(*tasks, return_exceptions=True)
