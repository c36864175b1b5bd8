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
from symphony_doctor.sources.node.ownership import cannot_read
from symphony_doctor.sources.remote.files import RemoteFiles
from symphony_doctor.sources.remote.script import FILE_LIMIT, HostFacts, LogEnd, PathStatus, Query
from symphony_doctor.sources.remote.session import LIMIT, RemoteSession

_MAX_CACHED_BYTES: Final = 16 * 1024
"""Bytes up to which a file is kept when its directory is listed."""

_VERBS_OF_TEXTS: Final = frozenset("AEIJKQTUX")
"""Queries for the output of a program. An unanswered one would be repeated until the read fails."""

_MAX_LINKS: Final = 20
_UNKNOWN: Final = PathStatus("x", readable=False)
_NOT_FOUND_MESSAGES: Final = (b"Could not find the file", b"No such container:path", b"not a directory")


class DockerFiles(RemoteFiles):
    """The files of a Docker container, read through its shell or else through ``docker cp``.

    Both ways answer the same queries, so the same limits apply. ``user`` runs the container, if that is known.
    """

    def __init__(self, session: RemoteSession, directory: Path, where: str, user: int | None = None) -> None:
        super().__init__(session, directory, where)
        self._container_user = user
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
        """Answer a round of queries through the container's shell. Switch to ``docker cp`` if there is no shell.

        The switch happens at most once, and only if the shell has never answered. Raises ``UnreachedError``.
        """
        if self._archives is None:
            try:
                await super()._ask(asks, deadline)
            except UnreachedError as error:
                has_shell_worked = bool(self.facts.status)
                if has_shell_worked or error.missing.reason not in {Reason.NO_CONNECTION, Reason.NO_SHELL}:
                    raise
                # ``lost`` records the failure as final. Clear it, so that other readers wait for the attempt below
                self.lost = None
                # the content of mounts in memory counts as unknown for docker cp
                tmpfs_mounts = await run_in_thread(partial(self._docker.memory_mounts, self._name), deadline)
                if tmpfs_mounts is None:
                    # Docker does not know the container, so docker cp cannot work either
                    self.lost = error.missing
                    raise
                self.without_shell = error.missing
                # mark the query for the server processes as done, because it needs a shell
                self._is_watched = True
                self._archives = _Archives(self._docker, self._name, tmpfs_mounts, self._container_user)
            else:
                return
        # without a shell, the tar archives of docker cp answer the queries
        await run_in_thread(partial(self._archives.answer, self.facts, asks, deadline), deadline)

    def _failure(self, status: PathStatus, where: str, expected: str) -> Missing:
        if self._archives is None or status.readable:
            return super()._failure(status, where, expected)
        why = f"docker cp cannot read it, or it exceeds {LIMIT:,} bytes. Use --node with the directory of its volume"
        return Missing.of(Reason.UNREADABLE, where, why)


class _CopyError(Exception):
    """The content of a path is unknown."""


class _Archives:
    """The files of a container by their paths without links. ``hidden`` are mounts that ``docker cp`` shows empty."""

    def __init__(self, docker: Docker, name: str, hidden: tuple[str, ...], user: int | None = None) -> None:
        self._user = user
        self._docker = docker
        self._name = name
        self._hidden = ("/proc", "/sys", "/dev", *hidden)
        self._entries: dict[str, tarfile.TarInfo | None] = {}
        self._names: dict[str, list[tuple[str, str]]] = {}
        self._contents: dict[str, bytes] = {}
        self._remaining_bytes = LIMIT
        self._deadline = Deadline.after(0)

    def answer(self, facts: HostFacts, asks: tuple[Query, ...], deadline: Deadline) -> None:
        """Add the answers to some queries to ``facts`` by means of ``docker cp``, for a container without a shell.

        The verb of a query is one letter. G reads the ends of logs. D (disks), V (processes), O (owners), Y (trees),
        M (change times) and the texts need a shell, so they are recorded as unknown. L lists a directory, and any other
        verb asks for the status or the content of a path.
        """
        self._deadline = deadline
        # listings come first, because one copy of a directory answers all queries below it
        for query in sorted(asks, key=lambda query: (query.verb != "L", query.path)):
            if query.verb == "G":
                self._add_log_ends(facts, query)
            elif query.verb == "D":
                facts.disks[query.path] = None
            elif query.verb == "V":
                facts.processes = ()
            elif query.verb == "O":
                facts.entries[query.path] = None
            elif query.verb == "Y":
                facts.trees[query.path] = None
            elif query.verb == "M":
                facts.changed[query.path] = None
            elif query.verb in _VERBS_OF_TEXTS:
                facts.texts[query] = b""
            elif query.path:
                self._describe(facts, query.verb, query.path)

    def _add_log_ends(self, facts: HostFacts, query: Query) -> None:
        """Add the end of each log in a query to ``facts``. All these logs share the query's budget of bytes."""
        budget = query.budget
        for path in query.paths:
            facts.logs[path] = self._log_end(path, budget)
            budget -= len(facts.logs[path].content)

    def _describe(self, facts: HostFacts, verb: str, path: str) -> None:
        """Add the status, the real path and the size of a path to ``facts``.

        The verb ``L`` also adds the names in a directory, and ``R`` the content of a file. A path that cannot be copied
        is recorded as unreadable.
        """
        wants_listing = verb == "L"
        wants_content = verb == "R"
        status = _UNKNOWN
        real = ""
        size = None
        try:
            real = self._real_path(path)
            entry = self._entry(real)
            parent, name = posixpath.split(path)
            is_link = real != posixpath.join(self._real_path(parent), name)
            status = PathStatus(_kind(entry), link=is_link)
            size = entry.size if entry is not None else None
            if wants_listing:
                self._cache_listing(real, status)
            if wants_content:
                self._add_content_if_file(facts, path, real, entry)
        except _CopyError:
            status = PathStatus(status.kind, readable=False)
        _record_status(facts, path, status)
        facts.real[path] = real
        facts.sizes[path] = size
        if wants_content:
            facts.read.add(path)
        elif wants_listing:
            facts.names[path] = tuple(self._names.get(real, ()))

    def _cache_listing(self, real_path: str, status: PathStatus) -> None:
        """List a path into the cache ``_names``, if it is a directory and was not listed before."""
        is_directory = status.kind == "d"
        if is_directory and real_path not in self._names:
            self._list_recursively(real_path)

    def _add_content_if_file(self, facts: HostFacts, path: str, real_path: str, entry: tarfile.TarInfo | None) -> None:
        """Add the content of a path to ``facts``, if the path exists and is a regular file."""
        if entry is not None and _kind(entry) == "f":
            self._add_content(facts, path, real_path, entry)

    def _add_content(self, facts: HostFacts, path: str, real_path: str, entry: tarfile.TarInfo) -> None:
        """Add the content and the modification time of a file to ``facts``, unless it is too large.

        A small file may be cached already. Any other is copied from the container, which can raise ``_CopyError``.
        """
        self._require_permission(entry)
        if entry.size > FILE_LIMIT:
            return
        is_cached = real_path in self._contents
        facts.contents[path] = self._contents[real_path] if is_cached else self._copy_end(real_path, FILE_LIMIT)
        facts.written[path] = float(entry.mtime)

    def _require_permission(self, entry: tarfile.TarInfo) -> None:
        """Raise ``_CopyError`` if the container's user may not read a file. ``docker cp`` reads as root."""
        if cannot_read(self._user, entry.uid, entry.mode):
            raise _CopyError

    def _log_end(self, path: str, budget: int) -> LogEnd:
        """Return the last ``budget`` bytes of a log. A larger compressed log has no content: its end is useless."""
        try:
            real = self._real_path(path)
            entry = self._entry(real)
            if entry is None or not entry.isreg():
                return LogEnd(PathStatus(_kind(entry)), 0, 0, 0.0, b"")
            self._require_permission(entry)
            content = b"" if path.endswith(SUFFIXES) and entry.size > budget else self._copy_end(real, budget)
        except _CopyError:
            return LogEnd(_UNKNOWN, 0, 0, 0.0, b"")
        return LogEnd(PathStatus("f"), hash(real), max(entry.size, len(content)), float(entry.mtime), content)

    def _real_path(self, path: str) -> str:
        """Resolve the symbolic links in a path, one component at a time. Raises ``_CopyError``, also for a loop."""
        resolved = "/"
        remaining_parts = path.split("/")
        link_count = 0
        while remaining_parts:
            part = remaining_parts.pop(0)
            child = posixpath.normpath(posixpath.join(resolved, part))
            entry = self._entry(child) if child != "/" else None
            if entry is None or not entry.issym():
                resolved = child
                continue
            link_count += 1
            if link_count > _MAX_LINKS:
                raise _CopyError
            if entry.linkname.startswith("/"):
                resolved = "/"
            remaining_parts = [*entry.linkname.split("/"), *remaining_parts]
        return resolved

    def _entry(self, path: str) -> tarfile.TarInfo | None:
        """Return the tar header of a path without links; ``None`` if it does not exist. Raises ``_CopyError``."""
        # the content of paths such as /proc, /sys and /dev counts as unknown
        if any(map(PurePosixPath(path).is_relative_to, self._hidden)):
            raise _CopyError
        if path in self._entries:
            return self._entries[path]
        parent = posixpath.dirname(path)
        is_parent_listed = parent in self._names  # these are the complete listings, by directory
        is_parent_no_directory = parent in self._entries and _kind(self._entries[parent]) != "d"
        if is_parent_listed or is_parent_no_directory:
            # a listed directory has all its entries in the cache, and a file has none, so the path does not exist
            self._entries[path] = None
        else:
            # `docker cp` sends a tar archive, whose first header is that of the path
            with self._copy(path) as archive:
                self._entries[path] = archive.next() if archive is not None else None
        return self._entries[path]

    def _list_recursively(self, directory: str) -> None:
        """Copy a whole directory, and cache its entries, its listings and its small files. Raises ``_CopyError``.

        The listings are kept only if the archive was complete.
        """
        listings: dict[str, list[tuple[str, str]]] = {}
        with self._copy(directory, is_whole=True) as archive:
            while archive is not None and (entry := archive.next()) is not None:
                # give up if the archive grows beyond the limit in bytes
                if entry.offset_data + entry.size > LIMIT:
                    raise _CopyError
                # the names in the archive begin with the name of the directory itself
                path = posixpath.normpath(posixpath.join(posixpath.dirname(directory), entry.name))
                self._entries[path] = entry
                parent, name = posixpath.split(path)
                if parent in listings:
                    # a kind is one letter, such as "l" for a symbolic link and "d" for a directory
                    kind = "l" if entry.issym() else _kind(entry)
                    listings[parent].append((name, kind))
                if entry.isdir():
                    listings[path] = []
                elif entry.isreg() and entry.size <= _MAX_CACHED_BYTES:
                    self._contents[path] = self._read_end(archive, entry, _MAX_CACHED_BYTES)
        self._names |= listings

    def _copy_end(self, path: str, most: int) -> bytes:
        with self._copy(path) as archive:
            if archive is None or (entry := archive.next()) is None:
                raise _CopyError
            return self._read_end(archive, entry, most)

    def _read_end(self, archive: tarfile.TarFile, entry: tarfile.TarInfo, max_bytes: int) -> bytes:
        """Return the last ``max_bytes`` bytes of a file."""
        self._remaining_bytes -= min(entry.size, max_bytes)
        file = archive.extractfile(entry)
        if file is None or self._remaining_bytes < 0:
            raise _CopyError
        bytes_to_skip = max(0, entry.size - max_bytes)
        while bytes_to_skip and (part := file.read(min(bytes_to_skip, FILE_LIMIT))):
            bytes_to_skip -= len(part)
        return file.read()

    @contextlib.contextmanager
    def _copy(self, path: str, *, is_whole: bool = False) -> Iterator[tarfile.TarFile | None]:
        """Run ``docker cp`` for a path, and provide its tar archive as it arrives; ``None`` if the path does not exist.

        The program is killed at the deadline, or when the caller's block ends. With ``is_whole``, it must instead
        have ended successfully. Raises ``_CopyError``.
        """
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
                yield _open_archive(process)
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


def _record_status(facts: HostFacts, path: str, status: PathStatus) -> None:
    """Record the status of a path, unless that would turn an unreadable path into a readable one.

    A directory that could not be listed would otherwise look empty after a later query for its status alone.
    """
    was_unreadable = path in facts.status and not facts.status[path].readable
    if not (was_unreadable and status.readable):
        facts.status[path] = status


def _open_archive(process: subprocess.Popen[bytes]) -> tarfile.TarFile | None:
    """Open the output of ``docker cp`` as a tar stream. Return ``None`` if it reports that the path does not exist."""
    try:
        return tarfile.open(fileobj=process.stdout, mode="r|")
    except tarfile.ReadError:
        errors = process.stderr.read(_MAX_CACHED_BYTES) if process.stderr is not None else b""
        if any(message in errors for message in _NOT_FOUND_MESSAGES):
            return None
        raise


def _kind(entry: tarfile.TarInfo | None) -> str:
    """Return the letter of the script for the type of a file."""
    if entry is None:
        return "n"
    if entry.isdir():
        return "d"
    return "f" if entry.isreg() or entry.islnk() else "o"
