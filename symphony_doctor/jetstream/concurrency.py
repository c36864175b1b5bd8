"""Work on many streams or accounts, a limited number at a time."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterable
from typing import Final, TypeVar

T = TypeVar("T")
U = TypeVar("U")

AT_ONCE: Final = 64
"""Streams that are changed concurrently. Elections take most of the time; 128 are only a tenth faster."""


async def for_each(work: Callable[[T], Awaitable[U]], items: Iterable[T], at_once: int = AT_ONCE) -> list[U]:
    """Return the result for each item. The first error cancels the others, and is raised when they have ended."""
    every, results = list(items), dict[int, U]()
    left = enumerate(every)

    async def worker() -> None:
        for at, item in left:
            results[at] = await work(item)

    try:
        async with asyncio.TaskGroup() as group:
            for _ in every[:at_once]:
                group.create_task(worker())
    except BaseExceptionGroup as errors:
        raise errors.exceptions[0] from None
    return [results[at] for at in range(len(every))]
