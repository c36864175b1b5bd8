"""Progress reporting and cancellation."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from typing import Any, Final, TypeVar

from msgspec import Struct

from symphony_doctor.model.evidence import Evidence, Missing, Reason
from symphony_doctor.model.server import Route, Server

T = TypeVar("T")

_CANCEL_SECONDS: Final = 0.3
"""Seconds that cancelled work gets to close its connections."""

INTERRUPTED: Final = Missing.of(Reason.INTERRUPTED)


class CollectionProgress:
    """A receiver of progress events from any thread. Its methods must not block. This base class ignores them."""

    def begins(self, who: str, what: str, seconds: float = 0.0) -> None:
        """Report that the activity ``what`` starts for the node or group ``who``, with a timeout of ``seconds``."""

    def counts(self, who: str, files: int, share: float) -> None:
        """Report the number of files read of a node, and the completed ``share`` from 0 to 1."""

    def ends(self, who: str, what: str) -> None:
        """Report that an activity has ended."""

    def finds(self, server: Evidence[Server], routes: Evidence[tuple[Route, ...]]) -> None:
        """Report an early result: a server with its routes, or why an address cannot be queried."""


NO_PROGRESS: Final = CollectionProgress()


class ProgressControl(Struct, frozen=True):
    """Report to ``progress``, and cancel pending work once ``stop`` is set."""

    progress: CollectionProgress = NO_PROGRESS
    stop: asyncio.Event | None = None

    @property
    def is_over(self) -> bool:
        """Tell whether the collection was interrupted."""
        return self.stop is not None and self.stop.is_set()

    @contextmanager
    def reporting_activity(self, who: str, what: str, seconds: float = 0.0) -> Iterator[None]:
        """Report an activity for the duration of the block."""
        self.progress.begins(who, what, seconds)
        try:
            yield
        finally:
            self.progress.ends(who, what)

    async def do(
        self,
        who: str,
        what: str,
        seconds: float,
        work: Callable[[], Awaitable[T]],
        instead: Callable[[Missing], T],
    ) -> T:
        """Run ``work``, and return its result. Meanwhile, show the activity ``what`` for the node or group ``who``.

        After an interrupt, return the result of ``instead``, which receives the reason. ``seconds`` is only
        displayed; ``work`` must enforce its deadline. ``work`` is a callable, so that skipped work leaves no
        coroutine to close.
        """
        # the user has interrupted already
        if self.is_over:
            return instead(INTERRUPTED)
        # the activity is displayed during this block
        with self.reporting_activity(who, what, seconds):
            # without a stop event, the work cannot be interrupted
            if self.stop is None:
                return await work()
            return await _result_unless_stopped(asyncio.ensure_future(work()), self.stop, instead)

    async def pause(self, seconds: float) -> bool:
        """Sleep for ``seconds`` or until an interrupt. Return whether it was interrupted."""
        if self.stop is None:
            await asyncio.sleep(seconds)
            return False
        try:
            async with asyncio.timeout(seconds):
                return await self.stop.wait()
        except TimeoutError:
            return False


async def _result_unless_stopped(task: asyncio.Future[T], stop: asyncio.Event, instead: Callable[[Missing], T]) -> T:
    """Return the result of ``task``. If ``stop`` is set first, cancel the task and return that of ``instead``."""
    stopping: asyncio.Future[Any] = asyncio.create_task(stop.wait())
    try:
        await asyncio.wait({task, stopping}, return_when=asyncio.FIRST_COMPLETED)
        return task.result() if task.done() else instead(INTERRUPTED)
    finally:
        stopping.cancel()
        if not task.done():
            task.cancel()
            await asyncio.wait({task}, timeout=_CANCEL_SECONDS)
