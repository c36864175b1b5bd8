"""Base class for wrappers of a file system."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import TypeVar

from symphony_doctor.model.evidence import Evidence
from symphony_doctor.model.jetstream import Disk
from symphony_doctor.sources.deadline import Deadline
from symphony_doctor.sources.files.entries import PathEntry
from symphony_doctor.sources.files.file_system import AccountStreams, FileSystem, Kind, OpenLog
from symphony_doctor.sources.files.tree import Tree

T = TypeVar("T")


class DelegatingFiles(FileSystem):
    """A file system that forwards every call to ``files``. Subclasses override single methods."""

    def __init__(self, files: FileSystem) -> None:
        self.files = files

    @property
    def own_rights(self) -> FileSystem:
        """Return the same files with the doctor's rights."""
        own = self.files.own_rights
        return self if own is self.files else own

    def read_file(self, path: Path | str, limit: int) -> Evidence[bytes]:
        """Read a regular file of at most ``limit`` bytes."""
        return self.files.read_file(path, limit)

    def read_key(self, path: Path, limit: int) -> bytes | None:
        """Read a private key, or on another host only its public key."""
        return self.files.read_key(path, limit)

    def read_files(self, folder: Path | str, names: Sequence[str], limit: int) -> Iterator[Evidence[bytes]]:
        """Read many files below a folder."""
        return self.files.read_files(folder, names, limit)

    def read_streams(self, folder: str, limit: int) -> Evidence[AccountStreams]:
        """Read the ``meta.inf`` in each directory of a folder."""
        return self.files.read_streams(folder, limit)

    def read_ahead(self, store: Path) -> None:
        """Announce that the streams of a store are read next."""
        self.files.read_ahead(store)

    def give_way(self) -> None:
        """Let other readers on the same machine run."""
        self.files.give_way()

    def list_directory(self, path: Path | str, limit: int) -> Evidence[tuple[str, ...]]:
        """Return the sorted names in a directory."""
        return self.files.list_directory(path, limit)

    def exists(self, path: Path | str) -> bool:
        """Tell whether a path exists, even as a dangling link."""
        return self.files.exists(path)

    def kind(self, path: Path | str) -> Kind | None:
        """Return the file type at a path, following links."""
        return self.files.kind(path)

    def resolve(self, path: Path) -> Path:
        """Return the path without links."""
        return self.files.resolve(path)

    def written_at(self, path: Path) -> float | None:
        """Return when a file was last written, in Unix seconds."""
        return self.files.written_at(path)

    def entry(self, path: Path) -> PathEntry | None:
        """Return the type, mode and owner at a path."""
        return self.files.entry(path)

    def changed_at(self, path: Path) -> float | None:
        """Return when the content, the owner or the mode at a path last changed."""
        return self.files.changed_at(path)

    def reading_user(self) -> int | None:
        """Return the user of the shell that reads the files."""
        return self.files.reading_user()

    def tree(self, path: Path) -> Tree | None:
        """Return all that is below a directory."""
        return self.files.tree(path)

    def disk(self, path: Path) -> Disk | None:
        """Return the file system that a directory is on."""
        return self.files.disk(path)

    def prepare_logs(self, paths: Sequence[Path], budget: int) -> None:
        """Announce the logs that are opened next."""
        self.files.prepare_logs(paths, budget)

    def open_log(self, path: Path) -> OpenLog:
        """Open a log. Raises ``OSError`` or ``ValueError`` as ``os.open``."""
        return self.files.open_log(path)

    async def settle(self, work: Callable[[], T], deadline: Deadline) -> T:
        """Run ``work`` through the wrapped file system, and propagate its errors."""
        return await self.files.settle(work, deadline)
