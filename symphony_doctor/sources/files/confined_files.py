"""Local file access as root, which follows only trusted symbolic links out of a node's directory (see ``links``).

An unprivileged user may be able to write there. A link could make root read a file that this user cannot read, or open
a device, which can have side effects. So each path is inspected through a descriptor and then read through that same
descriptor. Replacing the file in between has no effect.
"""

from __future__ import annotations

import errno
import os
import stat
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from symphony_doctor.model.evidence import Evidence
from symphony_doctor.sources.files import reading as files
from symphony_doctor.sources.files.file_system import LOCAL, LocalFiles, OpenLog
from symphony_doctor.sources.files.links import local_entry, trusted_target

_DESCRIPTORS: Final = "/proc/self/fd"


class ConfinedFiles(LocalFiles):
    """The files of ``directory`` on this machine.

    A path outside it comes from a setting, such as a store on another disk, and is allowed. Once such a directory was
    listed, the links in it are restricted in the same way.
    """

    def __init__(self, directory: Path) -> None:
        self._confined = {_absolute(directory): os.path.realpath(directory)}
        """the real path of each directory whose links are restricted, by its path as it is written"""

    def read_file(self, path: Path | str, limit: int) -> Evidence[bytes]:
        """Read a regular file of at most ``limit`` bytes."""
        where = str(path)
        try:
            with self._inspect(path) as (descriptor_path, _, mode):
                if not stat.S_ISREG(mode):
                    return files.wrong_file_kind(mode, where, "a file")
                return files.read_file(descriptor_path, limit, where)
        except (OSError, ValueError) as error:
            return files.read_failure(error, where, "a file")

    def read_files(self, folder: Path | str, names: Sequence[str], limit: int) -> Iterator[Evidence[bytes]]:
        """Read many files below a folder. Fall back to ``read_file`` for a path that contains a link.

        Each file is opened first and its real path is checked afterwards, which halves the system calls.
        """
        prefix = f"{os.fspath(folder)}{os.sep}"
        opened = self._open_without_links(folder)
        if opened is None:
            yield from (self.read_file(prefix + name, limit) for name in names)
            return
        directory, real_prefix = opened
        try:
            for name in names:
                try:
                    handle = os.open(name, files.READING | os.O_NOFOLLOW, dir_fd=directory)
                except (OSError, ValueError):
                    yield self.read_file(prefix + name, limit)
                    continue
                if _real_path(handle) == real_prefix + name:
                    yield files.read_open(handle, limit, prefix + name)
                else:
                    os.close(handle)
                    yield self.read_file(prefix + name, limit)
        finally:
            os.close(directory)

    @contextmanager
    def opened(self, folder: Path) -> Iterator[int]:
        """Provide a directory's descriptor. Raises as ``os.open`` does, and for an untrusted link."""
        with self._inspect(folder) as (descriptor_path, _, _), LOCAL.opened(Path(descriptor_path)) as handle:
            yield handle

    def list_directory(self, path: Path | str, limit: int) -> Evidence[tuple[str, ...]]:
        """Return the sorted names in a directory, refusing one with more than ``limit`` entries.

        In a confined directory, such as the node's, untrusted symbolic links are not followed. A listed directory
        outside those, such as a store on another disk, becomes confined too.
        """
        where = str(path)
        # the fast way, for a path without links
        opened = self._open_without_links(path)
        if opened is not None:
            handle, _ = opened
            try:
                return files.list_directory(handle, limit, where)
            finally:
                os.close(handle)
        try:
            # this raises if the path leads through an untrusted link
            with self._inspect(path) as (descriptor_path, real, mode):
                is_already_confined = self._confining_directory(path) is not None and self._is_confined(real)
                if stat.S_ISDIR(mode) and not is_already_confined:
                    # replace the dict, because another thread may be iterating over it
                    self._confined = {_absolute(path): real, **self._confined}
                return files.list_directory(descriptor_path, limit, where)
        except (OSError, ValueError) as error:
            return files.read_failure(error, where, "a directory")

    def open_log(self, path: Path) -> OpenLog:
        """Open a log. Raises ``OSError`` or ``ValueError`` as ``os.open``."""
        with self._inspect(path) as (descriptor_path, _, mode):
            if not stat.S_ISREG(mode):
                raise OSError(errno.EINVAL, "not a regular file", str(path))
            return LOCAL.open_log(Path(descriptor_path))

    def _confining_directory(self, path: Path | str) -> str | None:
        """Return the real path of the confined directory that lexically contains ``path``, or ``None``."""
        text = _absolute(path)
        return next((real for written, real in self._confined.items() if _within(text, written)), None)

    def _is_confined(self, real: str) -> bool:
        return any(_within(real, directory) for directory in self._confined.values())

    def _open_without_links(self, folder: Path | str) -> tuple[int, str] | None:
        """Open a folder, and return its descriptor and its real path with a trailing slash.

        The folder must be in a confined directory, which is one whose symbolic links are restricted. Return ``None`` if
        it is not, if the way from that directory to the folder contains a link, or if the folder cannot be opened.
        """
        absolute = _absolute(folder)
        try:
            handle = os.open(absolute, files.READING | os.O_DIRECTORY | os.O_NOFOLLOW)
        except (OSError, ValueError):
            return None
        real = _real_path(handle)
        # each confined directory has its path as written, and with links resolved
        for directory, real_directory in self._confined.items():
            # without a link on the way, the rest of the path is the same in both forms
            if _within(absolute, directory) and real == real_directory + absolute[len(directory) :]:
                return handle, f"{real}/"
        os.close(handle)
        return None

    @contextmanager
    def _inspect(self, path: Path | str) -> Iterator[tuple[str, str, int]]:
        """Hold the file at ``path`` without opening its content. Provide its /proc/self/fd path, real path and mode.

        The first path leads to the same file even if ``path`` is replaced. Raises ``OSError``, also if an untrusted
        link leads out of the confined directories.

        A confined directory is one, such as that of a node, whose symbolic links must not lead root to arbitrary files.
        """
        handle = os.open(path, os.O_PATH | os.O_CLOEXEC)
        try:
            real = _real_path(handle)
            directory = self._confining_directory(path)
            # The path is written inside a confined directory, but really lies outside all of them. A link from one
            # confined directory into another is allowed
            if directory is not None and not self._is_confined(real):
                absolute = os.path.join(os.getcwd(), path)  # noqa: PTH109, PTH118
                # Resolve the path again, following only links that are safe for root. Another result means an untrusted
                # link, or one that was swapped since the opening
                if trusted_target(absolute, directory, local_entry) != real:
                    raise files.link_error(path, real)
            yield f"{_DESCRIPTORS}/{handle}", real, os.fstat(handle).st_mode
        finally:
            os.close(handle)


def local_files(directory: Path) -> LocalFiles:
    """Return the files of this machine as this user reads those of a node's directory."""
    return ConfinedFiles(directory) if os.geteuid() == 0 else LOCAL


def _absolute(path: Path | str) -> str:
    text = os.fspath(path)
    is_normalized = text.startswith("/") and "/." not in text and "//" not in text
    return text if is_normalized else os.path.abspath(text)  # noqa: PTH100 - links stay: this is how a path is written


def _real_path(handle: int) -> str:
    """Return the real path of an open descriptor."""
    return os.readlink(f"{_DESCRIPTORS}/{handle}")  # noqa: PTH115 - there are tens of thousands


def _within(path: str, directory: str) -> bool:
    return f"{path}/".startswith(f"{directory.rstrip('/')}/")
