"""Work on many streams or accounts, a limited number at a time."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable
from contextlib import asynccontextmanager
from functools import lru_cache
from typing import Final, TypeVar

T = TypeVar("T")
U = TypeVar("U")

AT_ONCE: Final = 64
"""Streams that are changed concurrently. Their copies share the disks and the network."""

_TURN_SECONDS: Final = 0.5
"""Seconds after which a turn ends, so that a lost response does not hold up all other streams."""


@lru_cache(maxsize=1)
def _turns(_loop: asyncio.AbstractEventLoop) -> asyncio.Lock:
    return asyncio.Lock()


@asynccontextmanager
async def first_election() -> AsyncIterator[None]:
    """Let only one task at a time run the block, in which it scales a stream or consumer up from a single replica.

    Before 2.15 that replica asks its new peers for votes after as little as 50 ms (raft.go, CampaignImmediately). A
    peer that is busy creating other Raft groups misses the request. The stream then takes no writes until the next
    election, 4 to 9 s later. The next task waits at most ``_TURN_SECONDS`` for this one.
    """
    # one lock for all tasks of this event loop
    lock = _turns(asyncio.get_running_loop())
    await lock.acquire()
    # the lock is released when the timer ends or is cancelled: after the block, or earlier if that takes too long
    timer = asyncio.create_task(asyncio.sleep(_TURN_SECONDS))
    timer.add_done_callback(lambda _: lock.release())
    try:
        yield
    finally:
        timer.cancel()


async def for_each(work: Callable[[T], Awaitable[U]], items: Iterable[T], at_once: int = AT_ONCE) -> list[U]:
    """Run ``work`` on each item, at most ``at_once`` concurrently, and return the results in the order of the items.

    The first error cancels the other work, and is raised when that has ended.
    """
    all_items = list(items)
    results = dict[int, U]()
    # all workers take from this one iterator
    pending = enumerate(all_items)

    async def worker() -> None:
        for index, item in pending:
            results[index] = await work(item)

    try:
        async with asyncio.TaskGroup() as group:
            for _ in all_items[:at_once]:
                group.create_task(worker())
    except BaseExceptionGroup as errors:
        raise errors.exceptions[0] from None
    return [results[index] for index in range(len(all_items))]
