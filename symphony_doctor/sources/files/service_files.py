"""Local file access as root, which reads a node's files with the rights of its service.

That user controls the links in the node's directories, and often the paths in nats.config. The kernel checks each read
for that user, so neither leads to a file of root. Types, owners and modes are still read as root, to find a wrong one.
"""

from __future__ import annotations

import os
import pwd
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import cached_property
from pathlib import Path
from typing import Final

from symphony_doctor.model.evidence import Evidence, Missing, Reason
from symphony_doctor.sources.files import reading as files
from symphony_doctor.sources.files.file_system import LOCAL, FileSystem, LocalFiles, OpenLog, log_of
from symphony_doctor.sources.files.service_user import ServiceUser, likely_user
from symphony_doctor.sources.files.tree import Tree

_BATCH: Final = 64
"""Files that are read with one change of the user."""


class ServiceFiles(LocalFiles):
    """The files of the node in ``directory``. ``find_user`` is called at the first read."""

    def __init__(self, directory: Path, find_user: Callable[[], ServiceUser]) -> None:
        self._directory = directory.absolute()
        self._find_user = find_user

    @cached_property
    def credentials(self) -> tuple[int, ...]:
        """Return the service's user and then its groups, the primary one first; nothing if that user is root."""
        user = self._find_user()
        if not user.number:
            return ()
        groups = [user.number]
        with suppress(KeyError):
            account = pwd.getpwuid(user.number)
            groups = [account.pw_gid, *os.getgrouplist(account.pw_name, account.pw_gid)]
        return (user.number, *dict.fromkeys((*groups, *user.groups)))

    @property
    def own_rights(self) -> FileSystem:
        """Return the same files as root reads them."""
        return LOCAL

    def read_file(self, path: Path | str, limit: int) -> Evidence[bytes]:
        """Read a regular file of at most ``limit`` bytes."""
        try:
            handle = self._open(path)
        except (OSError, ValueError) as error:
            return files.read_failure(error, str(path), "a file")
        return files.read_open(handle, limit, str(path))

    def read_files(self, folder: Path | str, names: Sequence[str], limit: int) -> Iterator[Evidence[bytes]]:
        """Read many files below a folder."""
        for first in range(0, len(names), _BATCH):
            batch = names[first : first + _BATCH]
            contents: Sequence[Evidence[bytes] | None] = [None] * len(batch)
            with suppress(OSError), self._rights():
                contents = list(files.read_files(folder, batch, limit))
            for name, content in zip(batch, contents, strict=True):
                is_closed = isinstance(content, Missing) and content.reason is Reason.PERMISSION_DENIED
                yield self.read_file(f"{folder}/{name}", limit) if content is None or is_closed else content

    @contextmanager
    def opened(self, folder: Path | str) -> Iterator[int]:
        """Provide the descriptor of a directory. Raises as ``os.open`` does."""
        handle = self._open(folder, os.O_DIRECTORY)
        try:
            yield handle
        finally:
            os.close(handle)

    def list_directory(self, path: Path | str, limit: int) -> Evidence[tuple[str, ...]]:
        """Return the sorted names in a directory, refusing one with more than ``limit`` entries."""
        try:
            with self.opened(path) as handle:
                return files.list_directory(handle, limit, str(path))
        except (OSError, ValueError) as error:
            return files.read_failure(error, str(path), "a directory")

    def tree(self, path: Path) -> Tree | None:
        """Return the types, modes and owners of all that is below a directory."""
        return LOCAL.tree(path)

    def open_log(self, path: Path) -> OpenLog:
        """Open a log. Raises ``OSError`` or ``ValueError`` as ``os.open``."""
        return log_of(self._open(path))

    @contextmanager
    def _rights(self) -> Iterator[None]:
        if not self.credentials:
            yield
            return
        from symphony_doctor.sources.files.thread_rights import rights_of  # noqa: PLC0415 - ctypes loads slowly

        with rights_of(self.credentials[0], self.credentials[1:]):
            yield

    def _open(self, path: Path | str, flags: int = 0) -> int:
        """Open a path as the service. Raises as ``os.open`` does, and ``ServiceDeniedError``."""
        try:
            with self._rights():
                return files.open_for_reading(path, flags)
        except PermissionError:
            if not self.credentials:
                raise
        # a container or systemd can lead the service to its own directory past one that is closed to it
        absolute = Path(path).absolute()
        for above in (absolute, *absolute.parents):
            with suppress(PermissionError), self._own_directory(above) as handle, self._rights():
                return os.open(absolute.relative_to(above), files.READING | flags, dir_fd=handle)
        raise files.ServiceDeniedError(path)

    @contextmanager
    def _own_directory(self, path: Path) -> Iterator[int]:
        """Provide the descriptor of the node's directory, or of one of its user. Raises ``PermissionError``."""
        try:
            handle = os.open(path, os.O_PATH | os.O_DIRECTORY | os.O_CLOEXEC)
        except OSError:
            raise PermissionError from None
        try:
            if path != self._directory and os.fstat(handle).st_uid != self.credentials[0]:
                raise PermissionError
            yield handle
        finally:
            os.close(handle)


def local_files(directory: Path, find_user: Callable[[], ServiceUser | None]) -> LocalFiles:
    """Return the files of a node on this machine. ``find_user`` returns the user of its service, if that is known."""
    if os.geteuid():
        return LOCAL
    return ServiceFiles(directory, lambda: find_user() or likely_user(directory, LOCAL))
