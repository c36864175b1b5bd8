"""Hedged requests: retry while a slow attempt still runs. A load balancer sends the retry to another server."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from typing import Any, Final, TypeVar

from symphony_doctor.sources.task_group import TaskGroup

T = TypeVar("T")

ATTEMPTS: Final = 3
"""Enough for five servers of which two hang."""


async def first_of(attempt: Callable[[], Coroutine[Any, Any, T]], seconds: float) -> T:
    """Return the result of the attempt that ends first. Another one starts after each tenth of ``seconds``."""
    async with TaskGroup() as tasks:
        running: list[asyncio.Task[T]] = []
        while True:
            running.append(tasks.begin(len(running), attempt()))
            pause = seconds / 10 if len(running) < ATTEMPTS else None
            done, _ = await asyncio.wait(running, timeout=pause, return_when=asyncio.FIRST_COMPLETED)
            if done:
                earliest = next(task for task in running if task in done)
                return earliest.result()
