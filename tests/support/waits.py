"""Adds up the timeouts and pauses that the doctor waits through, by their arguments: a busy machine adds nothing.

Waits that run side by side count once, and waits in a row add up. A timeout that does not expire counts nothing.

Usage: waits.py ARGUMENT... runs the doctor, and writes each new sum as a line to the file that ``WAITS_FILE`` names.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import time
from collections.abc import Callable, Iterator
from contextvars import Context
from unittest import mock

VARIABLE = "WAITS_FILE"
_SHORTEST = 0.5
"""Seconds. Shorter timers poll or animate, and repeat for as long as the machine takes."""


@contextlib.contextmanager
def counted(notify: Callable[[float], object]) -> Iterator[None]:
    """Call ``notify`` with the seconds waited so far, whenever they grow."""
    call_at = asyncio.BaseEventLoop.call_at
    sleep = time.sleep
    waited = 0.0

    def advance_to(end: float) -> None:
        nonlocal waited
        if end > waited:
            waited = end
            notify(waited)

    def counting_call_at(
        loop: asyncio.BaseEventLoop,
        when: float,
        callback: Callable[..., object],
        *arguments: object,
        context: Context | None = None,
    ) -> asyncio.TimerHandle:
        seconds = when - loop.time()
        end = waited + seconds

        def expire() -> None:
            if seconds >= _SHORTEST:
                advance_to(end)
            callback(*arguments)

        return call_at(loop, when, expire, context=context)

    def counting_sleep(seconds: float) -> None:
        end = waited + seconds
        sleep(seconds)
        if seconds >= _SHORTEST:
            advance_to(end)

    with (
        mock.patch.object(asyncio.BaseEventLoop, "call_at", counting_call_at),
        mock.patch.object(time, "sleep", counting_sleep),
    ):
        yield


if __name__ == "__main__":
    from symphony_doctor.entry import main

    file = os.open(os.environ[VARIABLE], os.O_WRONLY | os.O_APPEND)
    with counted(lambda seconds: os.write(file, f"{seconds}\n".encode())):
        main()
