"""A task in the background ends, also if it drops a cancellation."""

from __future__ import annotations

import asyncio
import contextlib

from tests.support.background import end


def test_a_task_that_drops_a_cancellation_ends() -> None:
    async def write() -> None:
        with contextlib.suppress(asyncio.CancelledError):
            await asyncio.Event().wait()
        await asyncio.Event().wait()

    async def scenario() -> bool:
        task = asyncio.create_task(write())
        await asyncio.sleep(0)
        await end(task)
        return task.cancelled()

    assert asyncio.run(scenario())
