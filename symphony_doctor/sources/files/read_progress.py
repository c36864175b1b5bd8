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
from symphony_doctor.sources.progress import NO_PROGRESS, Progress

T = TypeVar("T")

_OFTEN: Final = 50
"""Files between two progress reports. A node can have tens of thousands."""


def with_read_progress(files: FileSystem, who: str, progress: Progress) -> FileSystem:
    """Wrap ``files`` so that reads are reported to ``progress``, unless that is ``NO_PROGRESS``."""
    return files if progress is NO_PROGRESS else _Counted(files, who, progress)


class _Tally(Struct):
    """The progress of one thread: ``done`` of ``known`` accounts. JWTs and streams have separate tallies."""

    files: int = 0
    done: int = 0
    known: int = 0


class _Counted(DelegatingFiles):
    def __init__(self, files: FileSystem, who: str, progress: Progress) -> None:
        super().__init__(files)
        self._who = who
        self._progress = progress
        # the parts of a node are read side by side
        self._tallies = [_Tally()]
        self._here = threading.local()

    @property
    def _tally(self) -> _Tally:
        return getattr(self._here, "tally", self._tallies[0])

    def read_file(self, path: Path | str, limit: int) -> Evidence[bytes]:
        self._counts()
        return self.files.read_file(path, limit)

    def list_directory(self, path: Path | str, limit: int) -> Evidence[tuple[str, ...]]:
        found = self.files.list_directory(path, limit)
        if not self._tally.known and isinstance(found, Seen):
            # the first directory listed is the resolver or the store, and both have one entry per account
            self._tally.known = len(found.value)
        return found

    def read_files(self, folder: Path | str, names: Sequence[str], limit: int) -> Iterator[Evidence[bytes]]:
        for found in self.files.read_files(folder, names, limit):
            self._tally.done += 1
            self._counts()
            yield found

    def read_streams(self, folder: str, limit: int) -> Evidence[AccountStreams]:
        found = self.files.read_streams(folder, limit)
        self._tally.done += 1
        if isinstance(found, Missing):
            return found
        streams = found.value

        def read() -> Iterator[tuple[str, bytes | Missing]]:
            for each in streams.read():
                self._counts()
                yield each

        return replace(found, value=replace(streams, read=read))

    def _counts(self) -> None:
        self._tally.files += 1
        if self._tally.files % _OFTEN == 0:
            done, known = (sum(getattr(each, name) for each in self._tallies) for name in ("done", "known"))
            files = sum(each.files for each in self._tallies)
            self._progress.counts(self._who, files, min(1.0, done / known) if known else 0.0)

    async def settle(self, work: Callable[[], T], deadline: Deadline) -> T:
        tally = _Tally()
        self._tallies.append(tally)

        def anew() -> T:
            # remote files are read in rounds, and each round starts from the beginning
            tally.files = tally.done = tally.known = 0
            self._here.tally = tally
            return work()

        return await self.files.settle(anew, deadline)
