"""Reads of many files that keep partial results when they are interrupted."""

from __future__ import annotations

import asyncio
import time
from abc import ABC, abstractmethod
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from symphony_doctor.model.evidence import EvidenceState, Missing, Reason
from symphony_doctor.sources.deadline import Deadline
from symphony_doctor.sources.files.file_system import FileSystem

PATIENCE: Final = 0.1
"""Share of the total time after which a single hung file is skipped."""

_TIMEOUTS: Final = (10, 20, 30, 60, 120, 300, 600, 1200, 1800, 3600)
"""Seconds that are recommended for ``--timeout``."""


class ReaderReplacedError(Exception):
    """The current thread must stop reading: another has replaced it, or the caller has stopped waiting."""


class CurrentRead(Struct):
    """The ``item`` that one thread is reading. ``since`` is the start (``time.monotonic``), or ``None`` if idle."""

    item: tuple[str, ...] = ()
    since: float | None = None


class PartialRead(ABC):
    """A resumable read of one part of a node's files.

    A thread that blocks on a hung file system cannot be killed. Another thread replaces it and continues with the next
    file. If the blocked read finishes later, its result is kept too.
    """

    def __init__(self, files: FileSystem) -> None:
        """Store the file system, without reading anything."""
        self.files = files
        self.is_complete = False
        self._reading: CurrentRead | None = None

    def read(self) -> None:
        """Read the remaining files in the calling thread, which replaces any thread that is still reading.

        The file on which that earlier thread hangs is skipped. A thread that is itself replaced or stopped returns
        without setting ``is_complete``.
        """
        previous = self._reading
        # each thread has such a record: ``item`` is its file, and ``since`` is set while it waits for that file
        current = CurrentRead()
        self._reading = current
        self.is_complete = False
        if previous is not None and previous.since is not None:
            self._leave_out(previous.item)
        try:
            self._read(current)
            # raises ReaderReplacedError if this thread was replaced or stopped meanwhile
            self._check(current)
        except ReaderReplacedError:
            return
        finally:
            current.since = None
        self.is_complete = True

    def stop(self) -> None:
        """Make all reading threads stop after their current file."""
        self._reading = None

    @property
    def waits(self) -> float:
        """Return the seconds for which the present file has been waited for."""
        reading = self._reading
        since = reading.since if reading is not None else None
        return 0.0 if since is None else time.monotonic() - since

    @abstractmethod
    def _read(self, mine: CurrentRead) -> None:
        """Read the remaining files. Raises ``ReaderReplacedError`` between two files."""

    @abstractmethod
    def _leave_out(self, item: tuple[str, ...]) -> None:
        """Mark an item to be skipped, because reading it hangs."""

    def _check(self, mine: CurrentRead) -> None:
        """Raise ``ReaderReplacedError`` if this thread was replaced or stopped."""
        if self._reading is not mine:
            raise ReaderReplacedError


async def settle(part: PartialRead, deadline: Deadline) -> None:
    """Read one part of a node's files to the end. Whenever a file hangs, start another reader that skips it.

    Raises ``TimeoutError`` or ``UnreachedError``; the part then keeps its results so far.

    A thread that hangs in the file system cannot be stopped, so the earlier readers remain until the end.
    """

    def start_reader() -> asyncio.Task[None]:
        return asyncio.create_task(part.files.settle(part.read, deadline))

    # a single file may take only this share of the remaining time
    max_seconds_per_file = deadline.remaining * PATIENCE
    readers = {start_reader()}
    try:
        while True:
            finished, readers = await asyncio.wait(
                readers, timeout=max_seconds_per_file / 2, return_when=asyncio.FIRST_COMPLETED
            )
            await asyncio.gather(*finished)  # raises the error of a reader that has failed
            if finished and part.is_complete:
                # ``bound`` is the most seconds to which progress can extend the deadline; 0 for a fixed deadline
                is_timeout_flexible = deadline.bound != 0
                if readers and is_timeout_flexible:
                    # a file that was skipped may only be slow, so its reader gets some more time
                    await asyncio.wait(readers, timeout=deadline.remaining / 2)
                return
            # ``waits`` is how long the newest reader has been waiting for its current file
            if part.waits > max_seconds_per_file or not readers:
                readers.add(start_reader())
    except BaseException:
        # remote files are read in rounds, and an early round can look complete although files are still pending
        part.is_complete = False
        raise
    finally:
        part.stop()
        for reader in readers:
            reader.cancel()
        await asyncio.gather(*readers, return_exceptions=True)


def why_partly_read(what: str, read: int, total: int, over: Missing | None, seconds: float) -> Missing:
    """Return why only ``read`` of ``total`` files were read. ``what`` is that as text, such as ``3 of 10 files``.

    ``over`` is the failure that ended the read after ``seconds``, or ``None`` if only hung files were skipped. After a
    timeout, the message recommends a longer one.
    """
    if over is None:
        return Missing.of(
            Reason.PARTLY_READ, detail=f"{what} were read; the file system does not respond for the others"
        )
    if over.state is EvidenceState.INTERRUPTED:
        return replace(over, reason=Reason.PARTLY_READ, detail=f"{what} were read before the interrupt")
    # a longer timeout cannot be recommended, so keep the failure and only add how much was read
    if over.state is not EvidenceState.TIMED_OUT or not seconds:
        return replace(over, part=what)
    timeout = _recommended_timeout(read, total, seconds)
    detail = f"{what} were read within {seconds:g} s; use --timeout {timeout}s"
    return Missing.of(Reason.PARTLY_READ, over.where, detail)


def _recommended_timeout(read: int, total: int, seconds: float) -> int:
    """Return a round number of seconds for reading ``total`` files, if ``read`` of them took ``seconds``."""
    # 1% of the files or less is too little to estimate the total time
    can_estimate = read * 100 > total
    estimate = 1.5 * seconds * total / read if can_estimate else 10 * seconds
    needed = max(estimate, 2 * seconds)
    return next((timeout for timeout in _TIMEOUTS if timeout >= needed), _TIMEOUTS[-1])
