"""Starting of child processes that is safe against cancellation."""

from __future__ import annotations

import asyncio
import contextlib
import os
import signal
from asyncio.subprocess import DEVNULL, PIPE, Process
from collections.abc import AsyncIterator, Callable, Coroutine, Mapping, Sequence
from typing import Any, TypeVar

from symphony_doctor.sources.child_environment import child_environment

T = TypeVar("T")


async def complete_start(start: Coroutine[Any, Any, T], keep: Callable[[T], object]) -> None:
    """Finish starting a child process even if cancelled, and pass it to ``keep``. Raises ``OSError``.

    asyncio waits forever for a process whose start was cancelled before its pipes were connected.
    """
    starting = asyncio.ensure_future(start)
    try:
        await asyncio.shield(starting)
    finally:
        # await only if needed: a cancellation just after the start would be raised here, and leak the process
        if not starting.done():
            await asyncio.wait([starting])
        if starting.exception() is None:
            keep(starting.result())


@contextlib.asynccontextmanager
async def child_process(
    command: Sequence[str],
    environment: Mapping[str, str],
    *,
    stdin: int = DEVNULL,
    stdout: int | None = PIPE,
    stderr: int | None = DEVNULL,
) -> AsyncIterator[Process]:
    """Run a program. If it still runs when the block ends, kill it with its process group. Raises ``OSError``."""
    started: list[Process] = []
    start = asyncio.create_subprocess_exec(
        *command, stdin=stdin, stdout=stdout, stderr=stderr, env=child_environment(environment), start_new_session=True
    )
    try:
        await complete_start(start, started.append)
        yield started[0]
    finally:
        if started and started[0].returncode is None:
            # it may have ended already, before asyncio noticed
            with contextlib.suppress(ProcessLookupError):
                os.killpg(started[0].pid, signal.SIGKILL)
            # asyncio reports the end only after the pipes were read
            await started[0].communicate()
