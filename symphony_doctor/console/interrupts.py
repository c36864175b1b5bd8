"""Cancellation by Ctrl-C: network and file operations end within a second."""

from __future__ import annotations

import asyncio
import signal
import threading
from collections.abc import Coroutine
from types import FrameType
from typing import Any, Final, TypeVar

T = TypeVar("T")

_PATIENCE: Final = 0.5
"""Seconds after an interrupt in which connections and child processes are ended in order."""


def run_interruptible(work: Coroutine[Any, Any, T]) -> T:
    """Return what the work returns. Raises ``KeyboardInterrupt`` when interrupted.

    asyncio alone only asks the work to end where it waits: at a prompt, or while checks look at a large cluster, the
    interrupt would be lost.
    """
    if (
        threading.current_thread() is not threading.main_thread()
        or signal.getsignal(signal.SIGINT) is not signal.default_int_handler
    ):
        return asyncio.run(work)
    interrupted = False

    async def main() -> T:
        loop, task = asyncio.get_running_loop(), asyncio.current_task()

        def interrupt(_number: int, _frame: FrameType | None) -> None:
            nonlocal interrupted
            if interrupted:
                raise KeyboardInterrupt
            interrupted = True
            signal.signal(signal.SIGALRM, _give_up)
            signal.setitimer(signal.ITIMER_REAL, _PATIENCE)
            if task is not None:
                task.cancel()
            loop.call_soon_threadsafe(lambda: None)  # it may be asleep

        signal.signal(signal.SIGINT, interrupt)
        return await work

    before = signal.getsignal(signal.SIGALRM)
    try:
        result = asyncio.run(main())
    except BaseException:
        # whatever became of the work then, this is why
        if interrupted:
            raise KeyboardInterrupt from None
        raise
    finally:
        # otherwise the alarm is that of a SIGTERM, which must not get lost
        if interrupted:
            signal.setitimer(signal.ITIMER_REAL, 0)
            signal.signal(signal.SIGALRM, before)
        signal.signal(signal.SIGINT, signal.default_int_handler)
    if interrupted:
        raise KeyboardInterrupt
    return result


def _give_up(_number: int, _frame: FrameType | None) -> None:
    raise KeyboardInterrupt
