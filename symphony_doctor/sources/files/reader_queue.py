"""Queue of readers: local directories are read one after another while the current one makes progress.

Threads that read small files contend for the GIL at every call. Five of them need more than twice the CPU time of one.
"""

from __future__ import annotations

import math
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Final, TypeVar

from symphony_doctor.model.evidence import Evidence
from symphony_doctor.sources.deadline import Deadline
from symphony_doctor.sources.files.delegating_files import DelegatingFiles
from symphony_doctor.sources.files.file_system import AccountStreams, FileSystem

T = TypeVar("T")

_STALL_SECONDS: Final = 0.1
"""Seconds without progress after which the next reader starts, because the current file system may be hung."""

_TURN: Final = 0.2
"""Time slice of a reader, in seconds. It ensures that every node is partly read by the deadline."""


class ReaderQueue:
    """Queue of readers: the current one and the next."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._line: list[threading.Event] = []
        self.moves = 0

    def enter(self) -> threading.Event:
        """Wait until the readers ahead have finished or stalled. Return the ticket to pass to ``leave``."""
        ticket = threading.Event()
        with self._lock:
            self._line.append(ticket)
            active = self._line[0]
            active.set()
            moves = self.moves
        while not ticket.wait(_STALL_SECONDS):
            moves, active = self._pass_over(moves, active)
        return ticket

    def leave(self, place: threading.Event) -> None:
        """Leave the queue, and wake the next reader."""
        with self._lock:
            # a stalled reader was removed already
            if place in self._line:
                self._line.remove(place)
            if self._line:
                self._line[0].set()

    @property
    def is_awaited(self) -> bool:
        """Tell whether another reader is waiting."""
        return len(self._line) > 1

    def _pass_over(self, moves: int, first: threading.Event) -> tuple[int, threading.Event]:
        """Remove the active reader if it has made no progress. Return the progress counter and the active reader.

        On a busy machine, the caller may have been removed as well, and the queue may be empty.
        """
        with self._lock:
            if self.moves == moves and self._line[:1] == [first]:
                del self._line[0]
                if self._line:
                    self._line[0].set()
            return self.moves, self._line[0] if self._line else first


class QueuedFiles(DelegatingFiles):
    """The files of this machine for one of several readers."""

    def __init__(self, files: FileSystem, turns: ReaderQueue) -> None:
        super().__init__(files)
        self._queue = turns
        # a node's parts are read in a thread each
        self._thread_state = threading.local()

    def read_file(self, path: Path | str, limit: int) -> Evidence[bytes]:
        """Read a regular file, and record progress in the queue."""
        self._queue.moves += 1
        return self.files.read_file(path, limit)

    def read_files(self, folder: Path | str, names: Sequence[str], limit: int) -> Iterator[Evidence[bytes]]:
        """Read many files below a folder, and record progress in the queue."""
        for content in self.files.read_files(folder, names, limit):
            self._queue.moves += 1
            yield content

    def read_streams(self, folder: str, limit: int) -> Evidence[AccountStreams]:
        """Read the ``meta.inf`` in each directory of a folder, and record progress in the queue."""
        self._queue.moves += 1
        return self.files.read_streams(folder, limit)

    def read_ahead(self, store: Path) -> None:
        """Start the read-ahead of a store, then requeue, so that the other readers can start theirs."""
        self.files.read_ahead(store)
        self._requeue()

    def give_way(self) -> None:
        """Let the next reader run if this one has used its time slice."""
        if self._queue.is_awaited and time.monotonic() >= getattr(self._thread_state, "until", math.inf):
            self._requeue()

    def _requeue(self) -> None:
        place = getattr(self._thread_state, "place", None)
        if place is not None:
            self._queue.leave(place)
            self._wait_for_turn()

    def _wait_for_turn(self) -> None:
        self._thread_state.place = self._queue.enter()
        self._thread_state.until = time.monotonic() + _TURN

    async def settle(self, work: Callable[[], T], deadline: Deadline) -> T:
        """Read when it is this reader's turn."""

        def in_turn() -> T:
            self._wait_for_turn()
            try:
                return work()
            finally:
                self._queue.leave(self._thread_state.place)

        return await self.files.settle(in_turn, deadline)
