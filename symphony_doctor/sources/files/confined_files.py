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
        self._homes = {_absolute(directory): os.path.realpath(directory)}

    def read_file(self, path: Path | str, limit: int) -> Evidence[bytes]:
        """Read a regular file of at most ``limit`` bytes."""
        where = str(path)
        try:
            with self._opened(path) as (same, _, mode):
                if not stat.S_ISREG(mode):
                    return files.wrong_file_kind(mode, where, "a file")
                return files.read_file(same, limit, where)
        except (OSError, ValueError) as error:
            return files.read_failure(error, where, "a file")

    def read_files(self, folder: Path | str, names: Sequence[str], limit: int) -> Iterator[Evidence[bytes]]:
        """Read many files below a folder. Fall back to ``read_file`` for a path that contains a link.

        Each file is opened first and its real path is checked afterwards, which halves the system calls.
        """
        begin = f"{os.fspath(folder)}{os.sep}"
        plain = self._open_plain(folder)
        if plain is None:
            yield from (self.read_file(begin + name, limit) for name in names)
            return
        directory, real = plain
        try:
            for name in names:
                try:
                    handle = os.open(name, files.READING | os.O_NOFOLLOW, dir_fd=directory)
                except (OSError, ValueError):
                    yield self.read_file(begin + name, limit)
                    continue
                if _real(handle) == real + name:
                    yield files.read_open(handle, limit, begin + name)
                else:
                    os.close(handle)
                    yield self.read_file(begin + name, limit)
        finally:
            os.close(directory)

    @contextmanager
    def opened(self, folder: Path) -> Iterator[int]:
        """Provide a directory's descriptor. Raises as ``os.open`` does, and for an untrusted link."""
        with self._opened(folder) as (same, _, _), LOCAL.opened(Path(same)) as handle:
            yield handle

    def list_directory(self, path: Path | str, limit: int) -> Evidence[tuple[str, ...]]:
        """Return the sorted names in a directory, refusing one with more than ``limit`` entries."""
        where = str(path)
        plain = self._open_plain(path)
        if plain is not None:
            try:
                return files.list_directory(plain[0], limit, where)
            finally:
                os.close(plain[0])
        try:
            with self._opened(path) as (same, real, mode):
                if stat.S_ISDIR(mode) and (self._home(path) is None or not self._is_at_home(real)):
                    # replace the dict, because another thread may be iterating over it
                    self._homes = {_absolute(path): real, **self._homes}
                return files.list_directory(same, limit, where)
        except (OSError, ValueError) as error:
            return files.read_failure(error, where, "a directory")

    def open_log(self, path: Path) -> OpenLog:
        """Open a log. Raises ``OSError`` or ``ValueError`` as ``os.open``."""
        with self._opened(path) as (same, _, mode):
            if not stat.S_ISREG(mode):
                raise OSError(errno.EINVAL, "not a regular file", str(path))
            return LOCAL.open_log(Path(same))

    def _home(self, path: Path | str) -> str | None:
        """Return the real path of the confined directory that lexically contains ``path``, or ``None``."""
        text = _absolute(path)
        return next((real for home, real in self._homes.items() if _within(text, home)), None)

    def _is_at_home(self, real: str) -> bool:
        return any(_within(real, each) for each in self._homes.values())

    def _open_plain(self, folder: Path | str) -> tuple[int, str] | None:
        """Open a folder in a confined directory, if no link leads to it from there. Otherwise return ``None``.

        Return its descriptor, and its real path with a trailing slash.
        """
        text = _absolute(folder)
        try:
            handle = os.open(text, files.READING | os.O_DIRECTORY | os.O_NOFOLLOW)
        except (OSError, ValueError):
            return None
        real = _real(handle)
        for home, directory in self._homes.items():
            if _within(text, home) and real == directory + text[len(home) :]:
                return handle, f"{real}/"
        os.close(handle)
        return None

    @contextmanager
    def _opened(self, path: Path | str) -> Iterator[tuple[str, str, int]]:
        """Pin the file at ``path``. Yield its /proc/self/fd path, its real path and its mode. Raises ``OSError``."""
        handle = os.open(path, os.O_PATH | os.O_CLOEXEC)
        try:
            same = f"{_DESCRIPTORS}/{handle}"
            real = _real(handle)
            home = self._home(path)
            # a link from one confined directory into another is allowed
            is_outside = home is not None and not self._is_at_home(real)
            # a link that was swapped since the opening leads elsewhere now
            if is_outside and trusted_target(os.path.join(os.getcwd(), path), str(home), local_entry) != real:  # noqa: PTH109, PTH118
                raise files.link_error(path, real)
            yield same, real, os.fstat(handle).st_mode
        finally:
            os.close(handle)


def local_files(directory: Path) -> LocalFiles:
    """Return the files of this machine as this user reads those of a node's directory."""
    return ConfinedFiles(directory) if os.geteuid() == 0 else LOCAL


def _absolute(path: Path | str) -> str:
    text = os.fspath(path)
    plain = text.startswith("/") and "/." not in text and "//" not in text
    return text if plain else os.path.abspath(text)  # noqa: PTH100 - links stay: this is how a path is written


def _real(handle: int) -> str:
    """Return the real path of an open descriptor."""
    return os.readlink(f"{_DESCRIPTORS}/{handle}")  # noqa: PTH115 - there are tens of thousands


def _within(path: str, directory: str) -> bool:
    return f"{path}/".startswith(f"{directory.rstrip('/')}/")
