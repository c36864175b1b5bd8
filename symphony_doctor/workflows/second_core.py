"""Computation on a second processor core, in a forked copy of this process."""

from __future__ import annotations

import gc
import os
import pickle
import select
import signal
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Final, NoReturn, TypeVar

T = TypeVar("T")

_LONGEST: Final = 600.0
"""Seconds after which the copy is given up: ten times what 100,000 streams take."""

_BLOCK: Final = 1024 * 1024


@contextmanager
def on_second_core(compute: Callable[[], T]) -> Iterator[Callable[[], T]]:
    """Start a computation without side effects, and give the function that returns its result.

    That function computes the result itself if no copy can be made, or if the copy fails: errors are raised there.
    The copy ends with the block.
    """
    with ExitStack() as stack:
        pipe = None
        if _can_fork():
            with suppress(OSError):
                pipe = _fork(compute, stack)
        yield partial(_result, pipe, compute) if pipe is not None else compute


def _can_fork() -> bool:
    """Tell whether Linux has a second core for a copy, and no other thread holds a lock that the copy would need."""
    threads = Path("/proc/self/task")
    return threads.is_dir() and len(list(threads.iterdir())) == 1 and len(os.sched_getaffinity(0)) > 1


def _fork(compute: Callable[[], object], stack: ExitStack) -> int:
    """Start the copy, and return the pipe that it writes to. Raises ``OSError``."""
    reader, writer = os.pipe()
    stack.callback(os.close, reader)
    # a search for garbage writes to every object, so that both processes would copy all memory
    gc.freeze()
    stack.callback(gc.unfreeze)
    # until the copy is known here and has left the handlers of this process, an interrupt would run them twice
    blocked = signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGINT, signal.SIGTERM})
    try:
        process = os.fork()
        if not process:
            _send(compute, reader, writer)
        stack.callback(_end, process)
    finally:
        os.close(writer)
        signal.pthread_sigmask(signal.SIG_SETMASK, blocked)
    return reader


def _send(compute: Callable[[], object], reader: int, writer: int) -> NoReturn:
    """Be the copy. It must not return into the callers of this process, or run their cleanup."""
    try:
        # without a reader, the write fails if the doctor was killed
        os.close(reader)
        with os.fdopen(writer, "wb") as pipe:
            pickle.dump(compute(), pipe)
    finally:
        os._exit(0)


def _result(pipe: int, compute: Callable[[], T]) -> T:
    """Return the result of the copy; compute it if that is incomplete."""
    until, blocks = time.monotonic() + _LONGEST, []
    waiting = select.poll()
    waiting.register(pipe, select.POLLIN)
    while waiting.poll(1000 * max(0.0, until - time.monotonic())) and (block := os.read(pipe, _BLOCK)):
        blocks.append(block)
    try:
        result: T = pickle.loads(b"".join(blocks))  # noqa: S301 - from a copy of this process
    except (EOFError, pickle.UnpicklingError):
        result = compute()
    return result


def _end(process: int) -> None:
    # if SIGCHLD is ignored, the copy is gone without a wait
    with suppress(ProcessLookupError, ChildProcessError):
        os.kill(process, signal.SIGKILL)
        os.waitpid(process, 0)
