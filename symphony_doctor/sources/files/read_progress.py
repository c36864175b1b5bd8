"""A file system wrapper that counts the files read, for the progress display."""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Final, TypeVar

from msgspec import Struct
from msgspec.structs import replace

from symphony_doctor.model.evidence import Evidence, Missing, Seen
from symphony_doctor.sources.deadline import Deadline
from symphony_doctor.sources.files.delegating_files import DelegatingFiles
from symphony_doctor.sources.files.file_system import AccountStreams, FileSystem
from symphony_doctor.sources.progress import NO_PROGRESS, CollectionProgress

T = TypeVar("T")

_FILES_PER_REPORT: Final = 50
"""Files between two progress reports. A node can have tens of thousands."""


def with_read_progress(files: FileSystem, who: str, progress: CollectionProgress) -> FileSystem:
    """Wrap ``files`` so that reads are reported to ``progress``, unless that is ``NO_PROGRESS``."""
    return files if progress is NO_PROGRESS else _CountingFiles(files, who, progress)


class _Tally(Struct):
    """The progress of one thread. JWTs and streams have separate tallies."""

    files: int = 0
    accounts_done: int = 0
    accounts_total: int = 0


class _CountingFiles(DelegatingFiles):
    """A file system that reports how many files were read, and which share of the accounts is done."""

    def __init__(self, files: FileSystem, who: str, progress: CollectionProgress) -> None:
        super().__init__(files)
        self._who = who
        self._progress = progress
        # the parts of a node are read side by side
        self._tallies = [_Tally()]
        self._thread_state = threading.local()

    @property
    def _tally(self) -> _Tally:
        return getattr(self._thread_state, "tally", self._tallies[0])

    def read_file(self, path: Path | str, limit: int) -> Evidence[bytes]:
        self._count_file()
        return self.files.read_file(path, limit)

    def list_directory(self, path: Path | str, limit: int) -> Evidence[tuple[str, ...]]:
        listing = self.files.list_directory(path, limit)
        if not self._tally.accounts_total and isinstance(listing, Seen):
            # the first directory listed is the resolver or the store, and both have one entry per account
            self._tally.accounts_total = len(listing.value)
        return listing

    def read_files(self, folder: Path | str, names: Sequence[str], limit: int) -> Iterator[Evidence[bytes]]:
        for content in self.files.read_files(folder, names, limit):
            self._tally.accounts_done += 1
            self._count_file()
            yield content

    def read_streams(self, folder: str, limit: int) -> Evidence[AccountStreams]:
        """Return the streams of one account. Count the account now, and each file when the caller reads it."""
        result = self.files.read_streams(folder, limit)
        self._tally.accounts_done += 1
        if isinstance(result, Missing):
            return result
        streams = result.value

        def read_and_count() -> Iterator[tuple[str, bytes | Missing]]:
            for stream in streams.read():
                self._count_file()
                yield stream

        return replace(result, value=replace(streams, read=read_and_count))

    def _count_file(self) -> None:
        """Count one file, and from time to time report the sum of all threads."""
        self._tally.files += 1
        if self._tally.files % _FILES_PER_REPORT == 0:
            done = sum(tally.accounts_done for tally in self._tallies)
            total = sum(tally.accounts_total for tally in self._tallies)
            files = sum(tally.files for tally in self._tallies)
            share = min(1.0, done / total) if total else 0.0
            self._progress.counts(self._who, files, share)

    async def settle(self, work: Callable[[], T], deadline: Deadline) -> T:
        """Run ``work`` with a tally of its own."""
        tally = _Tally()
        self._tallies.append(tally)

        def count_from_zero() -> T:
            # remote files are read in rounds, and each round starts from the beginning
            tally.files = tally.accounts_done = tally.accounts_total = 0
            self._thread_state.tally = tally
            return work()

        return await self.files.settle(count_from_zero, deadline)
