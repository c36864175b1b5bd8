"""Starting of child processes that is safe against cancellation."""

from __future__ import annotations

import asyncio
import contextlib
import os
import signal
from asyncio.subprocess import DEVNULL, PIPE, Process
from collections.abc import AsyncIterator, Callable, Coroutine, Mapping, Sequence
from typing import Any, TypeVar, cast

from symphony_doctor.sources.child_environment import child_environment

T = TypeVar("T")


async def complete_start(start: Coroutine[Any, Any, T], keep: Callable[[T], object]) -> None:
    """Await ``start``, which starts a child process, and pass its result to ``keep``. Raises ``OSError``.

    Both happen even if the caller is cancelled meanwhile, so that the caller can still end the process. asyncio
    waits forever for a process whose start was cancelled before its pipes were connected.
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
    process: Process | None = None

    def keep_process(started: Process) -> None:
        nonlocal process
        process = started

    start = asyncio.create_subprocess_exec(
        *command, stdin=stdin, stdout=stdout, stderr=stderr, env=child_environment(environment), start_new_session=True
    )
    try:
        # the callback runs even if this task is cancelled during the start, so that the process is still killed
        await complete_start(start, keep_process)
        yield cast("Process", process)
    finally:
        if process is not None and process.returncode is None:
            # it may have ended already, before asyncio noticed
            with contextlib.suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
            # asyncio reports the end only after the pipes were read
            await process.communicate()
