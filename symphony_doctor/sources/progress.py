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

_LET_GO: Final = 0.3
"""Seconds that work which was interrupted has to end its connections."""

INTERRUPTED: Final = Missing.of(Reason.INTERRUPTED)


class Progress:
    """A receiver of progress events from any thread. Its methods must not block. This base class ignores them."""

    def begins(self, who: str, what: str, seconds: float = 0.0) -> None:
        """Say that ``what`` is waited for: of the node with that directory or address, ``seconds`` at the most."""

    def counts(self, who: str, files: int, share: float) -> None:
        """Say how many files of that node were read so far, and which share of all that is, from 0 to 1."""

    def ends(self, who: str, what: str) -> None:
        """Say that it is waited for no more."""

    def finds(self, server: Evidence[Server], routes: Evidence[tuple[Route, ...]]) -> None:
        """Report a first result: a server with its routes, or why an address has none that can be asked."""


NO_PROGRESS: Final = Progress()


class ProgressControl(Struct, frozen=True):
    """Report to ``progress``, and cancel pending work once ``stop`` is set."""

    progress: Progress = NO_PROGRESS
    stop: asyncio.Event | None = None

    @property
    def is_over(self) -> bool:
        """Tell whether the gathering is to end with what is there."""
        return self.stop is not None and self.stop.is_set()

    @contextmanager
    def telling(self, who: str, what: str, seconds: float = 0.0) -> Iterator[None]:
        """Tell of something while it is done."""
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
        """Do one piece of the work, ``seconds`` at the most; return ``instead`` where it is interrupted.

        ``work`` is called once it is begun: what was never begun need not be ended.
        """
        if self.is_over:
            return instead(INTERRUPTED)
        with self.telling(who, what, seconds):
            if self.stop is None:
                return await work()
            return await _first(asyncio.ensure_future(work()), self.stop, instead)

    async def pause(self, seconds: float) -> bool:
        """Wait so long, or until it is over; tell whether it is."""
        if self.stop is None:
            await asyncio.sleep(seconds)
            return False
        try:
            async with asyncio.timeout(seconds):
                return await self.stop.wait()
        except TimeoutError:
            return False


async def _first(task: asyncio.Future[T], stop: asyncio.Event, instead: Callable[[Missing], T]) -> T:
    halt: asyncio.Future[Any] = asyncio.create_task(stop.wait())
    try:
        await asyncio.wait({task, halt}, return_when=asyncio.FIRST_COMPLETED)
        return task.result() if task.done() else instead(INTERRUPTED)
    finally:
        halt.cancel()
        if not task.done():
            task.cancel()
            await asyncio.wait({task}, timeout=_LET_GO)
