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
    """Give a signal the time to unwind this block."""
    _pending.add(block := object())
    try:
        yield
    finally:
        _pending.remove(block)


async def uninterrupted(work: Coroutine[Any, Any, T]) -> T:
    """Run work to its end. A cancellation takes effect only then."""
    task = asyncio.create_task(work)
    cancellation = None
    with needing_cleanup():
        while not task.done():
            try:
                await asyncio.wait([task])
            except asyncio.CancelledError as error:
                cancellation = error
    if cancellation is None:
        return task.result()
    raise cancellation from (None if task.cancelled() else task.exception())
