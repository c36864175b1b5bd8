"""Files of a Docker container: through its shell, or through ``docker cp`` if it is stopped or has no shell.

``docker cp`` cannot list a directory without sending all files below it, so a large store remains unknown.
"""

from __future__ import annotations

import contextlib
import posixpath
import subprocess
import tarfile
import threading
from collections.abc import Iterator
from functools import partial
from pathlib import Path, PurePosixPath
from typing import Final

from symphony_doctor.model.evidence import Missing, Reason
from symphony_doctor.sources.child_environment import child_environment
from symphony_doctor.sources.deadline import Deadline, run_in_thread
from symphony_doctor.sources.discovery.docker import Docker, docker_of
from symphony_doctor.sources.files.file_system import FileSystem, UnreachedError
from symphony_doctor.sources.files.packed import SUFFIXES
from symphony_doctor.sources.remote.files import RemoteFiles
from symphony_doctor.sources.remote.script import FILE_LIMIT, HostFacts, LogEnd, Query, Status
from symphony_doctor.sources.remote.session import LIMIT, RemoteSession

_SMALL: Final = 16 * 1024
"""Bytes up to which a file is kept when its directory is listed."""

_MAX_LINKS: Final = 20
_UNKNOWN: Final = Status("x", readable=False)
_ABSENT: Final = (b"Could not find the file", b"No such container:path", b"not a directory")


class DockerFiles(RemoteFiles):
    """Answers the same queries in both ways, so the same limits and the same protection against links apply."""

    def __init__(self, session: RemoteSession, directory: Path, where: str) -> None:
        super().__init__(session, directory, where)
        self._docker = docker_of(session.environment)
        self._name = session.host.host
        self._archives: _Archives | None = None

    def read_key(self, path: Path, limit: int) -> bytes | None:
        """Read a private key as a local one, because a container may be stopped or lack openssl."""
        return FileSystem.read_key(self, path, limit)

    def forget(self) -> None:
        """Clear the cache. If ``docker cp`` was used, force a new connection: the container may have a shell now."""
        super().forget()
        self.lost = self.lost or self.without_shell

    async def _ask(self, asks: tuple[Query, ...], deadline: Deadline) -> None:
        if self._archives is None:
            try:
                await super()._ask(asks, deadline)
            except UnreachedError as error:
                if self.facts.status or error.missing.reason not in {Reason.NO_CONNECTION, Reason.NO_SHELL}:
                    raise
                self.lost = None  # other readers wait for the result
                hidden = await run_in_thread(partial(self._docker.memory_mounts, self._name), deadline)
                if hidden is None:
                    self.lost = error.missing
                    raise
                self.without_shell = error.missing
                self._is_watched = True
                self._archives = _Archives(self._docker, self._name, hidden)
            else:
                return
        await run_in_thread(partial(self._archives.answer, self.facts, asks, deadline), deadline)

    def _failure(self, status: Status, where: str, expected: str) -> Missing:
        if self._archives is None or status.readable:
            return super()._failure(status, where, expected)
        why = f"docker cp cannot read it, or it exceeds {LIMIT:,} bytes. Use --node with the directory of its volume"
        return Missing.of(Reason.UNREADABLE, where, why)


class _CopyError(Exception):
    """The content of a path is unknown."""


class _Archives:
    """The files of a container by their paths without links. ``hidden`` are mounts that ``docker cp`` shows empty."""

    def __init__(self, docker: Docker, name: str, hidden: tuple[str, ...]) -> None:
        self._docker = docker
        self._name = name
        self._hidden = ("/proc", "/sys", "/dev", *hidden)
        self._entries: dict[str, tarfile.TarInfo | None] = {}
        self._names: dict[str, list[tuple[str, str]]] = {}
        self._contents: dict[str, bytes] = {}
        self._left = LIMIT
        self._deadline = Deadline.after(0)

    def answer(self, facts: HostFacts, asks: tuple[Query, ...], deadline: Deadline) -> None:
        """Add the answers to the facts, as the script does."""
        self._deadline = deadline
        # a listing answers all queries below it
        for ask in sorted(asks, key=lambda each: (each.verb != "L", each.path)):
            if ask.verb == "G":
                left = ask.budget
                for path in ask.paths:
                    facts.logs[path] = self._log(path, left)
                    left -= len(facts.logs[path].content)
            elif ask.verb == "D":
                facts.disks[ask.path] = None
            elif ask.verb == "V":
                facts.processes = ()
            elif ask.verb == "O":
                facts.entries[ask.path] = None
            elif ask.verb == "Y":
                facts.trees[ask.path] = None
            elif ask.verb == "M":
                facts.changed[ask.path] = None
            elif ask.path:
                self._describe(facts, ask.verb, ask.path)

    def _describe(self, facts: HostFacts, verb: str, path: str) -> None:
        status = _UNKNOWN
        real = ""
        size = None
        try:
            real = self._real(path)
            entry = self._entry(real)
            status = Status(
                _kind(entry), link=real != posixpath.join(self._real(posixpath.dirname(path)), posixpath.basename(path))
            )
            size = entry.size if entry is not None else None
            if verb == "L" and status.kind == "d" and real not in self._names:
                self._list(real)
            if verb == "R" and entry is not None and status.kind == "f" and entry.size <= FILE_LIMIT:
                content = self._contents[real] if real in self._contents else self._end(real, FILE_LIMIT)
                facts.contents[path] = content
                facts.written[path] = float(entry.mtime)
        except _CopyError:
            status = Status(status.kind, readable=False)
        # a directory that could not be listed must not look empty after another query
        if facts.status.get(path, status).readable or not status.readable:
            facts.status[path] = status
        facts.real[path] = real
        facts.sizes[path] = size
        if verb == "R":
            facts.read.add(path)
        elif verb == "L":
            facts.names[path] = tuple(self._names.get(real, ()))

    def _log(self, path: str, budget: int) -> LogEnd:
        try:
            real = self._real(path)
            entry = self._entry(real)
            if entry is None or not entry.isreg():
                return LogEnd(Status(_kind(entry)), 0, 0, 0.0, b"")
            content = b"" if path.endswith(SUFFIXES) and entry.size > budget else self._end(real, budget)
        except _CopyError:
            return LogEnd(_UNKNOWN, 0, 0, 0.0, b"")
        return LogEnd(Status("f"), hash(real), max(entry.size, len(content)), float(entry.mtime), content)

    def _real(self, path: str) -> str:
        found = "/"
        parts = path.split("/")
        links = 0
        while parts:
            step = posixpath.normpath(posixpath.join(found, parts.pop(0)))
            entry = self._entry(step) if step != "/" else None
            if entry is None or not entry.issym():
                found = step
                continue
            links += 1
            if links > _MAX_LINKS:
                raise _CopyError
            found = "/" if entry.linkname.startswith("/") else found
            parts = [*entry.linkname.split("/"), *parts]
        return found

    def _entry(self, path: str) -> tarfile.TarInfo | None:
        if any(map(PurePosixPath(path).is_relative_to, self._hidden)):
            raise _CopyError
        above = posixpath.dirname(path)
        is_absent = above in self._names or (above in self._entries and _kind(self._entries[above]) != "d")
        if path not in self._entries:
            with contextlib.nullcontext() if is_absent else self._copy(path) as archive:
                self._entries[path] = archive.next() if archive is not None else None
        return self._entries[path]

    def _list(self, directory: str) -> None:
        names: dict[str, list[tuple[str, str]]] = {}
        with self._copy(directory, is_whole=True) as archive:
            while archive is not None and (entry := archive.next()) is not None:
                if entry.offset_data + entry.size > LIMIT:
                    raise _CopyError
                path = posixpath.normpath(posixpath.join(posixpath.dirname(directory), entry.name))
                self._entries[path] = entry
                above, name = posixpath.split(path)
                names.get(above, []).append((name, "l" if entry.issym() else _kind(entry)))
                if entry.isdir():
                    names[path] = []
                elif entry.isreg() and entry.size <= _SMALL:
                    self._contents[path] = self._read(archive, entry, _SMALL)
        self._names |= names

    def _end(self, path: str, most: int) -> bytes:
        with self._copy(path) as archive:
            if archive is None or (entry := archive.next()) is None:
                raise _CopyError
            return self._read(archive, entry, most)

    def _read(self, archive: tarfile.TarFile, entry: tarfile.TarInfo, most: int) -> bytes:
        """Return the last ``most`` bytes of a file."""
        self._left -= min(entry.size, most)
        file = archive.extractfile(entry)
        if file is None or self._left < 0:
            raise _CopyError
        skipped = max(0, entry.size - most)
        while skipped and (part := file.read(min(skipped, FILE_LIMIT))):
            skipped -= len(part)
        return file.read()

    @contextlib.contextmanager
    def _copy(self, path: str, *, is_whole: bool = False) -> Iterator[tarfile.TarFile | None]:
        """Yield the archive of a path as it arrives, ``None`` if the path does not exist. Raises ``_CopyError``."""
        if not self._deadline.remaining or "\0" in path:
            raise _CopyError
        with subprocess.Popen(
            [self._docker.program or "docker", "cp", f"{self._name}:{path}", "-"],
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            env=child_environment(self._docker.environment),
        ) as process:
            timer = threading.Timer(self._deadline.remaining, process.kill)
            timer.daemon = True
            timer.start()
            try:
                yield _opened(process)
                if is_whole:
                    # an archive that is cut between two files looks complete
                    process.communicate()
                    if process.returncode:
                        raise _CopyError
            except (tarfile.TarError, OSError):
                raise _CopyError from None
            finally:
                timer.cancel()
                process.kill()


def _opened(process: subprocess.Popen[bytes]) -> tarfile.TarFile | None:
    try:
        return tarfile.open(fileobj=process.stdout, mode="r|")
    except tarfile.ReadError:
        errors = process.stderr.read(_SMALL) if process.stderr is not None else b""
        if any(each in errors for each in _ABSENT):
            return None
        raise


def _kind(entry: tarfile.TarInfo | None) -> str:
    """Return the letter of the script for the type of a file."""
    return "n" if entry is None else "d" if entry.isdir() else "f" if entry.isreg() or entry.islnk() else "o"
