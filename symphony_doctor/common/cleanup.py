"""Work that must not end halfway, and for which an interrupted command waits."""

from __future__ import annotations

import asyncio
from collections.abc import Coroutine, Iterator
from contextlib import contextmanager
from typing import Any, TypeVar

T = TypeVar("T")

_pending: set[object] = set()


def is_cleanup_pending() -> bool:
    """Tell whether an immediate exit would leave something behind in the cluster."""
    return bool(_pending)


@contextmanager
def needing_cleanup() -> Iterator[None]:
    """Declare that this block must clean up after itself, so that a signal does not end the process at once."""
    block = object()
    _pending.add(block)
    try:
        yield
    finally:
        _pending.remove(block)


async def uninterrupted(work: Coroutine[Any, Any, T]) -> T:
    """Run a coroutine to its end, even if the caller is cancelled meanwhile, and return its result.

    A cancellation is raised after that end. If the coroutine has failed too, its error is the cause.
    """
    task = asyncio.create_task(work)
    cancellation = None
    with needing_cleanup():
        while not task.done():
            try:
                await asyncio.wait([task])  # unlike awaiting the task, this does not pass a cancellation on
            except asyncio.CancelledError as error:
                cancellation = error
    if cancellation is None:
        return task.result()
    task_error = None if task.cancelled() else task.exception()
    raise cancellation from task_error
