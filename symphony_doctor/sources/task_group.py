"""Run keyed tasks concurrently; cancel them on exit."""

from __future__ import annotations

import asyncio
from collections.abc import Coroutine, Hashable
from typing import Any, Self, TypeVar

T = TypeVar("T")


class TaskGroup:
    """Concurrent tasks by key; a key that was started before is not started again.

    Each task starts immediately, so one that hangs does not delay the others. The tasks enforce their deadlines.
    """

    def __init__(self) -> None:
        self._tasks: dict[Hashable, asyncio.Task[Any]] = {}

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        for task in self._tasks.values():
            task.cancel()
        await asyncio.gather(*self._tasks.values(), return_exceptions=True)

    def begin(self, key: Hashable, work: Coroutine[Any, Any, T]) -> asyncio.Task[T]:
        """Return the task for ``key``. Start ``work`` if the key is new, else discard it."""
        if key in self._tasks:
            work.close()
        else:
            self._tasks[key] = asyncio.create_task(work)
        return self._tasks[key]

    def has(self, key: Hashable) -> bool:
        """Tell whether a task with that key was started."""
        return key in self._tasks

    async def done(self) -> None:
        """Wait for all tasks, including those started meanwhile. Propagate the error of a task that fails meanwhile."""
        while running := [task for task in self._tasks.values() if not task.done()]:
            finished, _ = await asyncio.wait(running, return_when=asyncio.FIRST_COMPLETED)
            for task in finished:
                task.result()
