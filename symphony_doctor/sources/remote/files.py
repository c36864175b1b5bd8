"""An in-memory cache of the files of a remote host, filled on demand.

A reader runs against the cache, its misses are fetched in one round, and it runs again. So the same readers serve local
and remote nodes, and only the files that they need are transferred. Nothing is written to the local disk.
"""

from __future__ import annotations

import asyncio
import errno
import os
import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from itertools import islice
from pathlib import Path
from typing import Final, TypeVar

from msgspec.structs import replace

from symphony_doctor.formats.fstab import is_read_only
from symphony_doctor.formats.logs.journald import RECENT, JournaldQuery
from symphony_doctor.model.evidence import Evidence, Missing, Reason, Seen
from symphony_doctor.model.jetstream import Disk
from symphony_doctor.sources.deadline import Deadline, run_in_thread
from symphony_doctor.sources.files.delegating_files import DelegatingFiles
from symphony_doctor.sources.files.entries import PathEntry
from symphony_doctor.sources.files.file_system import (
    FileSystem,
    Kind,
    OpenLog,
    UnreachedError,
    log_in_memory,
)
from symphony_doctor.sources.files.reading import ServiceDeniedError, too_large
from symphony_doctor.sources.files.service_user import ROOT, ServiceUser
from symphony_doctor.sources.files.tree import Tree
from symphony_doctor.sources.remote.script import (
    FILE_LIMIT,
    MAX_PROCESSES,
    AnswerError,
    HostFacts,
    PathStatus,
    Query,
    ServerProcess,
    add_answers,
    request,
    round_of,
)
from symphony_doctor.sources.remote.session import QuerySession, RemoteSession

T = TypeVar("T")

MAX_ROUNDS: Final = 32
"""Most rounds of one read. The unit of a node, its configuration and the files that this names take about ten."""

FIRST_ASKED: Final = 1_000
"""Initial limit of queries per round. The limit then adapts to the speed of the host."""

_ROUND_SHARE: Final = 0.25
"""Share of the remaining time that a full round should take."""

_FINAL_SHARE: Final = 0.05
"""Final share of the timeout in which no round starts. A timeout during an answer makes the connection unusable."""

_KINDS: Final = {
    "d": "a directory", "f": "a file", "p": "a FIFO", "s": "a socket", "c": "a character device",
    "b": "a block device", "o": "not a regular file",
}  # fmt: skip

_ABSENT_KINDS: Final = "nl"
"""The script's letters for a path that does not exist, and for a dangling link."""

_BLOCKED_KINDS: Final = "xt"
"""The script's letters for a path below a directory that may not be entered, and below a file."""

_NOT_FETCHED_YET: Final = Missing.of(Reason.READ_TIMED_OUT)


class _CacheMissError(Exception):
    """Aborts a reader, because data must be fetched before it can continue."""


class RemoteFiles(FileSystem):
    """Cache of the files below a node's ``directory`` on a host, and of others that its configuration names."""

    def __init__(self, session: QuerySession, directory: Path, where: str) -> None:
        """Start with an empty cache. ``where`` names the node in messages."""
        self.session = session
        self.directory = str(directory)
        self.where = where
        self.find_user: Callable[[], ServiceUser] | None = None
        """returns the user of the node's service, with whose rights root reads; it runs inside ``settle``"""
        self._user: ServiceUser | None = None
        self._is_root: bool | None = None
        self._service_facts = HostFacts()
        """the cache of the answers to that user"""
        self._miss_count = 0
        self.facts = HostFacts()
        """the cache: all that the host has answered"""
        self.lost: Missing | None = None
        """why the connection to the host was lost; ``None`` while it works"""
        self.without_shell: Missing | None = None
        """why processes are unknown, if the files are read without a shell"""
        # two locks, so that one reader can use the cache while another one's queries are being fetched
        self._reading = asyncio.Lock()
        self._fetching = asyncio.Lock()
        self._pending: dict[Query, None] = {}
        """the queries of all readers that are not answered yet, as an ordered set"""
        self._batch_size = FIRST_ASKED
        self._wanted: dict[Query, None] = {}
        """the cache misses of the present reader, as an ordered set"""
        self._is_watched = False
        """the host has reported on its processes"""

    @property
    def own_rights(self) -> FileSystem:
        """Return the same files with the rights of the host's shell."""
        return self if self.find_user is None else _OwnRights(self)

    def read_file(self, path: Path | str, limit: int, *, as_service: bool = True) -> Evidence[bytes]:
        """Return a regular file of at most ``limit`` bytes from the cache. After a miss, the next round fetches it."""
        where = str(path)
        # the key is the path with ".." resolved by the host
        key = self._key(path)
        if key is None:
            return _NOT_FETCHED_YET
        if "\n" in key:  # a query is one line
            return Missing.of(Reason.UNREADABLE, where, "cannot read a file with this name on another host")
        as_service = as_service and self._reads_as_service()
        # "R" asks the host to read the file; the result is None until it has answered
        status = self._status("R", key, as_service=as_service)
        if status is None:
            return _NOT_FETCHED_YET
        is_readable_file = status.kind == "f" and status.readable
        if not is_readable_file:
            return _for_service(self._failure(status, where, "a file"), as_service=as_service)
        content = self._facts(as_service=as_service).contents.get(key)
        # the host omits a file that is too large, so ask for its size ("S")
        size = len(content) if content is not None else self._fact("S", key, self.facts.sizes)
        max_bytes = min(limit, FILE_LIMIT)
        if size is not None and size > max_bytes:
            return too_large(size, max_bytes, where)
        if content is None:
            return Missing.of(Reason.UNREADABLE, where, "tar on the remote host did not send it")
        return Seen(content, where)

    def read_key(self, path: Path, limit: int) -> bytes | None:  # noqa: ARG002 - a public key is short
        """Return the public key of a private key, which stays on its host; ``None`` if it is unknown."""
        key = self._key(path)
        if key is None or "\n" in key:
            return None
        return self._text(Query("Q", key)).replace(b"\3", b"\n") or None

    def list_directory(self, path: Path | str, limit: int, *, as_service: bool = True) -> Evidence[tuple[str, ...]]:
        """Return the sorted names in a directory from the cache. After a miss, the next round fetches them.

        A directory with more than ``limit`` entries is refused.
        """
        where = str(path)
        # the key is the path with ".." resolved by the host
        key = self._key(path)
        if key is None:
            return _NOT_FETCHED_YET
        as_service = as_service and self._reads_as_service()
        # "L" asks the host for a listing; the result is None until it has answered
        status = self._status("L", key, as_service=as_service)
        if status is None:
            return _NOT_FETCHED_YET
        is_readable_directory = status.kind == "d" and status.readable
        if not is_readable_directory:
            return _for_service(self._failure(status, where, "a directory"), as_service=as_service)
        entries = self._facts(as_service=as_service).names[key]
        if len(entries) > limit:
            return Missing.of(Reason.TOO_MANY_ENTRIES, where, f"{limit:,}")
        return Seen(tuple(sorted(name for name, _ in entries)), where)

    def _reads_as_service(self) -> bool:
        """Tell whether the shell is root's, and the service's user is not. Raises ``_CacheMissError`` until known."""
        if self.find_user is None or self._is_root is False:
            return False
        if self._user is None:
            miss_count = self._miss_count
            is_root = self._is_root or self.reading_user() in {0, None}
            user = self.find_user() if is_root else ROOT
            if self._miss_count != miss_count:
                raise _CacheMissError
            self._is_root = is_root
            self._user = replace(user, homes=user.homes or (self.directory,))
        return bool(self._user.number)

    def _facts(self, *, as_service: bool) -> HostFacts:
        return self._service_facts if as_service else self.facts

    def kind(self, path: Path | str) -> Kind | None:
        """Return the file type at a path, following links."""
        status = self._status_of(path)
        if status is None or status.kind in _ABSENT_KINDS + _BLOCKED_KINDS:
            return None
        if status.kind == "d":
            return "directory"
        return "file" if status.kind == "f" else "other"

    def exists(self, path: Path | str) -> bool:
        """Tell whether a path exists, even as a dangling link."""
        status = self._status_of(path)
        return status is not None and status.kind not in "nxt"

    def is_absent(self, path: Path) -> bool:
        """Tell whether a path is known to lead to nothing."""
        status = self._status_of(path)
        return status is not None and status.kind in _ABSENT_KINDS + "t"

    def resolve(self, path: Path) -> Path:
        """Return the path without links, as far as it exists."""
        real = self._real(self._key(path))
        return Path(real) if real else path

    def written_at(self, path: Path) -> float | None:
        """Return when a file that was read was last written, by the clock of its host."""
        key = self._key(path) or ""
        return self._service_facts.written.get(key, self.facts.written.get(key))

    def entry(self, path: Path) -> PathEntry | None:
        """Return the type, mode and owner at a path."""
        return self._fact("O", self._key(path), self.facts.entries)

    def changed_at(self, path: Path) -> float | None:
        """Return when the content, the owner or the mode at a path last changed, by the clock of its host."""
        return self._fact("M", self._key(path), self.facts.changed)

    def tree(self, path: Path) -> Tree | None:
        """Return the types, modes and owners of all that is below a directory."""
        return self._fact("Y", self._key(path), self.facts.trees)

    def disk(self, path: Path) -> Disk | None:
        """Return the file system that a directory is on, as df reports it on the host."""
        disk = self._fact("D", self._key(path), self.facts.disks)
        # asked before the disk is known, so that one round has both
        mountinfo = "".join(self.words_in(Path("/proc/self/mountinfo")))
        return None if disk is None else replace(disk, is_read_only=is_read_only(mountinfo, disk.mount))

    def prepare_logs(self, paths: Sequence[Path], budget: int) -> None:
        """Fetch the ends of these logs, newest first, up to ``budget`` bytes in total."""
        resolved_keys = (key for key in map(self._key, paths) if key is not None)
        keys = tuple(key for key in resolved_keys if "\n" not in key)
        as_service = self._reads_as_service()
        if any(key not in self._facts(as_service=as_service).logs for key in keys):
            self._want(Query("G", paths=keys, budget=budget, as_service=as_service))
        if self._wanted:
            raise _CacheMissError

    def open_log(self, path: Path) -> OpenLog:
        """Open a log that was fetched. Raises ``OSError`` as for a file of this machine."""
        key = self._key(path) or ""
        log = self._service_facts.logs.get(key) or self.facts.logs.get(key)
        if log is None or log.status.kind in _ABSENT_KINDS:
            raise OSError(errno.ENOENT, "no such file", str(path))
        if log.status.kind in _BLOCKED_KINDS or not log.status.readable:
            if key in self._service_facts.logs:
                raise ServiceDeniedError(path)
            raise PermissionError(errno.EACCES, "permission denied", str(path))
        # a log that has a size and no content was too large to fetch
        if log.size and not log.content:
            raise OSError(errno.EFBIG, "too large", str(path))
        # the host reports the kind "f" for a regular file
        is_regular = log.status.kind == "f"
        return log_in_memory(log.content, log.size, log.inode, log.written_at, is_regular=is_regular)

    def processes(self) -> tuple[ServerProcess, ...]:
        """Return the processes of the host that may be servers."""
        if self.facts.processes is None:
            self._want(Query("V"))
        return self.facts.processes or ()

    def journald(self, unit: str, selection: JournaldQuery = RECENT) -> bytes:
        """Return the newest entries of a unit, or of the kernel, from journald on the host."""
        return self._text(Query(selection.verb, unit, seconds=(selection.silent_seconds, selection.output_seconds)))

    def lists_all_processes(self) -> bool:
        """Tell whether ``processes`` is complete: the shell runs as root, and the list was not cut off."""
        return self.reading_user() == 0 and len(self.processes()) < MAX_PROCESSES

    def reading_user(self) -> int | None:
        """Return the user of the shell that reads the files."""
        number = self._text(Query("A"))
        return int(number) if number.isdigit() else None

    def words_in(self, path: Path) -> list[str]:
        """Return the NUL-separated strings in a file of /proc; none if it is unreadable."""
        text = self._text(Query("E", str(path))).decode("utf-8", "replace")
        return text.replace("\3", "\n").rstrip("\2").split("\2") if text else []

    def identity(self, path: Path) -> bytes:
        """Return a value that is equal for all paths to one file; empty if the file does not exist."""
        key = self._key(path)
        return self._text(Query("I", key)) if key is not None and "\n" not in key else b""

    def unit_files(self, folder: Path) -> list[str]:
        """Return the entries of a unit directory that mention Symphony, or that contain a drop-in that does."""
        paths = os.fsdecode(self._text(Query("U", str(folder)))).splitlines()
        return [path.removeprefix("./").partition("/")[0] for path in paths]

    def output_of(self, command: Sequence[str]) -> str:
        """Return the output of a program on the host that changes nothing; empty if an argument has spaces."""
        line = " ".join(command)
        is_passable = line.isprintable() and line.split() == list(command)
        return self._text(Query("X", line)).decode("utf-8", "replace") if is_passable else ""

    async def listening_ports(self, deadline: Deadline) -> frozenset[int]:
        """Return the ports on which something listens there. Raises ``UnreachedError``, ``TimeoutError``."""

        def read() -> frozenset[int]:
            if self.facts.ports is None:
                self._want(Query("N"))
            return self.facts.ports or frozenset()

        return await self.settle(read, deadline)

    async def settle(self, work: Callable[[], T], deadline: Deadline) -> T:
        """Run ``work``, which reads these files, and fetch its cache misses. Repeat until it has none.

        Return its last result. Large numbers of files are fetched in batches, so that a failure keeps the earlier ones.
        Raises ``UnreachedError`` or ``TimeoutError``.

        Each round can reveal further files, such as those that a configuration includes, so the rounds are limited.
        """
        rounds = 0
        while rounds < MAX_ROUNDS:
            async with self._reading:
                if self.lost is not None:
                    raise UnreachedError(self.lost)
                # ``work`` adds a query to ``_wanted`` for each miss. It then goes on, or gives up with _CacheMissError
                self._wanted.clear()
                with suppress(_CacheMissError):
                    result = await run_in_thread(work, deadline)
                    if not self._wanted:
                        return result
                # the first round also asks for the node directory and the processes
                self._want_basic_facts()
                misses = tuple(self._wanted)
                # a full batch shows that there are many files, not that they are nested deeply
                if len(misses) < self._batch_size:
                    rounds += 1
            await self._fetch(misses, deadline)
            # raises if the node directory does not exist
            self._refuse_no_directory()
        why = f"the configuration includes more than {MAX_ROUNDS} levels of files"
        raise UnreachedError(Missing.of(Reason.NO_CONNECTION, self.where, why))

    def _want_basic_facts(self) -> None:
        """Add two queries to the first round: the status of the node directory, and the report on the processes."""
        if self.directory not in self.facts.status:
            self._want(Query("P", self.directory))
        if not self._is_watched:
            self._want(Query("W"))

    async def exchange(self, lines: Iterable[str], deadline: Deadline) -> bytes:
        """Return the service's answer to one round of the script, without keeping it. Raises ``UnreachedError``."""
        reader = self._user if self._user is not None and self._user.number else None
        if self._user is None and self.find_user is not None and await self.settle(self._reads_as_service, deadline):
            reader = self._user
        async with self._fetching:
            if (failure := self.lost or self.without_shell) is not None:
                raise UnreachedError(failure)
            try:
                answer = await self.session.ask(round_of(lines, reader), deadline)
            except UnreachedError as error:
                self.lost = error.missing
                raise
            if isinstance(self.session, RemoteSession):
                self.session.renew_limit()
            return answer

    async def _fetch(self, wanted: Iterable[Query], deadline: Deadline) -> None:
        """Add ``wanted`` to the pending queries of all readers, and fetch one batch of them into the cache.

        After a full batch, the batch size adapts to the speed of the host. Raises ``UnreachedError`` or
        ``TimeoutError``.

        Several readers share one connection. A batch has the oldest pending queries, so it need not include all of
        ``wanted``.
        """
        self._pending |= dict.fromkeys(wanted)
        async with self._fetching:
            if self.lost is not None:
                raise UnreachedError(self.lost)
            # waiting for the lock is not a stall, so it must not use up the deadline
            deadline.note_progress()  # the host has answered the readers that were ahead
            if self._pending.keys().isdisjoint(wanted):
                return  # another reader's batch included them
            # a reader holds this lock while it collects queries. Wait for it, so that the batch includes them
            async with self._reading:
                pass
            batch = tuple(islice(self._pending, self._batch_size))
            seconds_left = deadline.remaining
            is_time_nearly_over = seconds_left < deadline.seconds * _FINAL_SHARE
            if is_time_nearly_over:
                raise TimeoutError  # a timeout in the middle of an answer would make the connection unusable
            began = time.monotonic()
            await self._ask(batch, deadline)
            for query in batch:
                del self._pending[query]
            if len(batch) == self._batch_size:
                # compare the time of this batch with the share of the remaining time that one batch may take
                self._adapt_batch_size(time.monotonic() - began, seconds_left * _ROUND_SHARE)

    def _adapt_batch_size(self, seconds_taken: float, seconds_wanted: float) -> None:
        """Scale the batch size so that a full batch takes ``seconds_wanted``. It grows at most fourfold at once."""
        factor = min(4.0, seconds_wanted / max(seconds_taken, 0.001))
        self._batch_size = max(FIRST_ASKED // 4, int(self._batch_size * factor))

    def _refuse_no_directory(self) -> None:
        """Raise ``UnreachedError`` if the node directory is missing. That is a typo in the URL, not an empty node."""
        kind = self.facts.status.get(self.directory, PathStatus("d")).kind
        if kind not in "dx":
            what = f"is {_KINDS[kind]}" if kind in _KINDS else "does not exist"
            why = f"the path {what}. Expected a node's Symphony directory with symphony.config"
            raise UnreachedError(Missing.of(Reason.NO_CONNECTION, self.where, why))

    def forget(self) -> None:
        """Clear the cache, and keep the connection. A lost connection stays lost."""
        self.facts = HostFacts()
        self._is_watched = False
        self._service_facts = HostFacts()
        self._user = None

    def resume(self) -> None:
        """Drop the unanswered queries, and accept new ones. The session must have been reset."""
        self.lost = None
        self._pending.clear()

    async def close(self) -> None:
        """End the connection."""
        await self.session.close()

    async def _ask(self, asks: tuple[Query, ...], deadline: Deadline) -> None:
        """Send one round of queries to the host, and add its answers to the cache. Raises ``UnreachedError``."""
        own_queries = tuple(query for query in asks if not query.as_service)
        service_queries = tuple(query for query in asks if query.as_service)
        try:
            if own_queries:
                answer = await self.session.ask(request(own_queries), deadline)
                await run_in_thread(partial(add_answers, self.facts, own_queries, answer), deadline)
            # after ``forget``, the readers find the user anew and ask again
            if service_queries and (user := self._user) is not None:
                answer = await self.session.ask(request(service_queries, user), deadline)
                if not answer:
                    why = f"cannot read as user {user.number}, who runs Symphony. Install setpriv on the host"
                    raise UnreachedError(Missing.of(Reason.NO_CONNECTION, self.where, why))  # noqa: TRY301
                parse = partial(add_answers, self._service_facts, service_queries, answer, user.homes)
                await run_in_thread(parse, deadline)
            self._is_watched = self._is_watched or Query("W") in asks
        except UnreachedError as error:
            self.lost = error.missing
            raise
        except AnswerError as error:
            why = f"unexpected response from the host: {error}"
            raise UnreachedError(Missing.of(Reason.NO_CONNECTION, self.where, why)) from None

    def _want(self, ask: Query) -> None:
        """Note a cache miss for the next round. Abort the reader once a whole batch is wanted."""
        self._wanted[ask] = None
        self._miss_count += 1
        if len(self._wanted) >= self._batch_size:
            raise _CacheMissError

    def _key(self, path: Path | str) -> str | None:
        """Return the cache key of a path, with ``..`` resolved; ``None`` until the host has resolved it."""
        text = os.fspath(path)
        head, dots, rest = text.rpartition("/../")
        if not dots and not text.endswith("/.."):
            return text
        # the host must resolve "..", because a symbolic link may precede it
        real = self._real(f"{head}/.." if dots else text)
        if real is None:
            return None
        return os.path.normpath(f"{real}/{rest}" if dots else real)

    def _fact(self, verb: str, key: str | None, cached: Mapping[str, T]) -> T | None:
        """Return the answer to a query about a path. If it is not ``cached`` yet, the next round asks for it."""
        if key is None or "\n" in key:
            return None
        if key not in cached:
            self._want(Query(verb, key))
        return cached.get(key)

    def _text(self, query: Query) -> bytes:
        """Return the output of a query. The next round fetches it if it is not cached."""
        if query not in self.facts.texts:
            self._want(query)
        return self.facts.texts.get(query, b"")

    def _real(self, key: str | None) -> str | None:
        """Return a path without links, as the host resolves it; ``None`` until that was fetched."""
        return self._fact("C", key, self.facts.real)

    def _status(self, verb: str, key: str, *, as_service: bool = False) -> PathStatus | None:
        """Return a path's status once the query ``verb`` was answered for it. Until then, ask and return ``None``."""
        if "\n" in key:
            return PathStatus("n")
        facts = self._facts(as_service=as_service)
        answered_paths = {"R": facts.read, "L": facts.names.keys(), "P": facts.status.keys()}[verb]
        if key not in answered_paths:
            self._want(Query(verb, key, as_service=as_service))
            return None
        return facts.status.get(key)

    def _status_of(self, path: Path | str) -> PathStatus | None:
        key = self._key(path)
        return self._status("P", key) if key is not None else None

    def _failure(self, status: PathStatus, where: str, expected: str) -> Missing:
        """Return why a path with this status cannot be read as the ``expected`` type, such as ``a file``."""
        if status.kind in _ABSENT_KINDS:
            return Missing.of(Reason.NOT_FOUND, where)
        if status.kind == "t":
            return Missing.of(Reason.NO_DIRECTORY_IN_PATH, where, expected)
        kind = _KINDS.get(status.kind)
        if kind is not None and kind != expected:
            return Missing.of(Reason.WRONG_KIND, where, f"{kind}; expected {expected}")
        return Missing.of(Reason.REMOTE_PERMISSION_DENIED, where)


def _for_service(failure: Missing, *, as_service: bool) -> Missing:
    """Return a failed read with the right advice: sudo does not open a file that is closed to the service."""
    is_closed = as_service and failure.reason is Reason.REMOTE_PERMISSION_DENIED
    return Missing.of(Reason.SERVICE_DENIED, failure.where) if is_closed else failure


class _OwnRights(DelegatingFiles):
    """The files of a host with the rights of its shell."""

    def __init__(self, files: RemoteFiles) -> None:
        super().__init__(files)
        self._remote = files

    @property
    def own_rights(self) -> FileSystem:
        return self

    def read_file(self, path: Path | str, limit: int) -> Evidence[bytes]:
        return self._remote.read_file(path, limit, as_service=False)

    def list_directory(self, path: Path | str, limit: int) -> Evidence[tuple[str, ...]]:
        return self._remote.list_directory(path, limit, as_service=False)
