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
from symphony_doctor.sources.files.file_system import (
    MAX_ENTRIES,
    FileSystem,
    Kind,
    OpenLog,
    UnreachedError,
    log_in_memory,
)
from symphony_doctor.sources.files.links import PathEntry, trusted_target
from symphony_doctor.sources.files.reading import link_error, too_large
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

    def __init__(self, session: QuerySession, directory: Path, where: str, *, by_root: bool = False) -> None:
        """Start with an empty cache. ``where`` names the node in messages. With ``by_root``, root reads the files."""
        self.session = session
        self.directory = str(directory)
        self.where = where
        self.by_root = by_root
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
        self._untrusted_links: dict[str, str] = {}
        """the target of each symbolic link that must not be followed"""
        self._listed_links: set[str] = set()
        """the symbolic links that listings have shown"""
        self._is_watched = False
        """the host has reported on its processes"""

    def read_file(self, path: Path | str, limit: int) -> Evidence[bytes]:
        """Return a regular file of at most ``limit`` bytes from the cache. After a miss, the next round fetches it."""
        where = str(path)
        # the key is the path with ".." resolved by the host
        key = self._key(path)
        if key is None:
            return _NOT_FETCHED_YET
        if "\n" in key:  # a query is one line
            return Missing.of(Reason.UNREADABLE, where, "cannot read a file with this name on another host")
        if (link_target := self._untrusted_target_on(key)) is not None:
            return Missing.of(Reason.LINK_NOT_FOLLOWED, where, link_target)
        # "R" asks the host to read the file; the result is None until it has answered
        status = self._status("R", key)
        if status is None:
            return _NOT_FETCHED_YET
        # the file itself can be an untrusted link that no listing has shown yet
        if status.link and (link_target := self._check_link(key)) is not None:
            return Missing.of(Reason.LINK_NOT_FOLLOWED, where, link_target)
        is_readable_file = status.kind == "f" and status.readable
        if not is_readable_file:
            return self._failure(status, where, "a file")
        return self._cached_content(key, where, limit)

    def _cached_content(self, key: str, where: str, limit: int) -> Evidence[bytes]:
        """Return the fetched content of the readable file at ``key``, unless it is larger than ``limit`` bytes."""
        content = self.facts.contents.get(key)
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
        if key is None or "\n" in key or self._untrusted_target_on(key) is not None:
            return None
        return self._text(Query("Q", key)).replace(b"\3", b"\n") or None

    def list_directory(self, path: Path | str, limit: int) -> Evidence[tuple[str, ...]]:
        """Return the sorted names in a directory from the cache. After a miss, the next round fetches them.

        A directory with more than ``limit`` entries, or behind an untrusted link, is refused.
        """
        where = str(path)
        # the key is the path with ".." resolved by the host
        key = self._key(path)
        if key is None:
            return _NOT_FETCHED_YET
        if (link_target := self._untrusted_target_on(key)) is not None:
            return Missing.of(Reason.LINK_NOT_FOLLOWED, where, link_target)
        # "L" asks the host for a listing; the result is None until it has answered
        status = self._status("L", key)
        if status is None:
            return _NOT_FETCHED_YET
        # the directory itself can be an untrusted link that no listing has shown yet
        if status.link and (link_target := self._check_link(key)) is not None:
            return Missing.of(Reason.LINK_NOT_FOLLOWED, where, link_target)
        is_readable_directory = status.kind == "d" and status.readable
        if not is_readable_directory:
            return self._failure(status, where, "a directory")
        return self._cached_names(key, where, limit)

    def _cached_names(self, key: str, where: str, limit: int) -> Evidence[tuple[str, ...]]:
        """Return the sorted names in a directory that the host has listed, unless there are more than ``limit``.

        ``key`` is the directory's path in the cache, and ``where`` is its path as the caller wrote it.
        """
        entries = self.facts.names[key]
        if len(entries) > limit:
            return Missing.of(Reason.TOO_MANY_ENTRIES, where, f"{limit:,}")
        # remember the symbolic links (kind "l"), so that later reads through them are checked
        self._note_links(key, (name for name, kind in entries if kind == "l"))
        return Seen(tuple(sorted(name for name, _ in entries)), where)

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
        return self.facts.written.get(self._key(path) or "")

    def entry(self, path: Path) -> PathEntry | None:
        """Return the type, mode and owner at a path."""
        return self._fact("O", self._key(path), self.facts.entries)

    def changed_at(self, path: Path) -> float | None:
        """Return when the content, the owner or the mode at a path last changed, by the clock of its host."""
        return self._fact("M", self._key(path), self.facts.changed)

    def tree(self, path: Path) -> Tree | None:
        """Return all that is below a directory, unless an untrusted link leads to it."""
        is_listed = isinstance(self.list_directory(path, MAX_ENTRIES), Seen)
        return self._fact("Y", self._key(path), self.facts.trees) if is_listed else None

    def disk(self, path: Path) -> Disk | None:
        """Return the file system that a directory is on, as df reports it on the host."""
        disk = self._fact("D", self._key(path), self.facts.disks)
        # asked before the disk is known, so that one round has both
        mountinfo = "".join(self.words_in(Path("/proc/self/mountinfo")))
        return None if disk is None else replace(disk, is_read_only=is_read_only(mountinfo, disk.mount))

    def prepare_logs(self, paths: Sequence[Path], budget: int) -> None:
        """Fetch the ends of these logs, newest first, up to ``budget`` bytes in total."""
        resolved_keys = (key for key in map(self._key, paths) if key is not None)
        keys = tuple(key for key in resolved_keys if "\n" not in key and self._untrusted_target_on(key) is None)
        if any(key not in self.facts.logs for key in keys):
            self._want(Query("G", paths=keys, budget=budget))
        if self._wanted:
            raise _CacheMissError

    def open_log(self, path: Path) -> OpenLog:
        """Open a log that was fetched. Raises ``OSError`` as for a file of this machine."""
        key = self._key(path) or ""
        if (link_target := self._untrusted_target_on(key)) is not None:
            raise link_error(path, link_target)
        log = self.facts.logs.get(key)
        if log is None or log.status.kind in _ABSENT_KINDS:
            raise OSError(errno.ENOENT, "no such file", str(path))
        if log.status.kind in _BLOCKED_KINDS or not log.status.readable:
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
        """Return the answer to one round of the script, without keeping it. Raises ``UnreachedError``."""
        async with self._fetching:
            if (failure := self.lost or self.without_shell) is not None:
                raise UnreachedError(failure)
            try:
                answer = await self.session.ask(round_of(lines), deadline)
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
        self._untrusted_links.clear()
        self._listed_links.clear()

    def resume(self) -> None:
        """Drop the unanswered queries, and accept new ones. The session must have been reset."""
        self.lost = None
        self._pending.clear()

    async def close(self) -> None:
        """End the connection."""
        await self.session.close()

    async def _ask(self, asks: tuple[Query, ...], deadline: Deadline) -> None:
        """Send one round of queries to the host, and add its answers to the cache. Raises ``UnreachedError``."""
        try:
            answer = await self.session.ask(request(asks), deadline)
            await run_in_thread(lambda: add_answers(self.facts, asks, answer), deadline)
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

    def _status(self, verb: str, key: str) -> PathStatus | None:
        """Return a path's status once the query ``verb`` was answered for it. Until then, ask and return ``None``."""
        if "\n" in key:
            return PathStatus("n")
        answered_paths = {"R": self.facts.read, "L": self.facts.names.keys(), "P": self.facts.status.keys()}[verb]
        if key not in answered_paths:
            self._want(Query(verb, key))
            return None
        return self.facts.status.get(key)

    def _status_of(self, path: Path | str) -> PathStatus | None:
        key = self._key(path)
        return self._status("P", key) if key is not None else None

    def _note_links(self, directory: str, names: Iterable[str]) -> None:
        """Record the links in a listed directory, and start to check where they lead."""
        for link in (f"{directory}/{name}" for name in names):
            self._listed_links.add(link)
            if "/systemd/system" in directory:
                continue  # of its hundreds of links, hardly any is read
            # all links take the same round, and only a read through one has to wait for it
            with suppress(_CacheMissError):
                self._check_link(link)

    def _check_link(self, link: str) -> str | None:
        """Return the target of a symbolic link that must not be followed, and remember it; ``None`` for other links.

        Only a link that leaves both its own directory and the node's can be refused: it could lead to a file that the
        node's owner may not read. The owners and modes on its way then decide. Raises ``_CacheMissError`` until those
        were fetched.
        """
        directory, _, _ = link.rpartition("/")
        if directory == self.directory and not self.by_root:
            # without root, trust the links directly in the node directory, such as one to a store on another disk
            return None
        # the paths with all links resolved by the host; each is None until it was fetched
        target = self._real(link)
        real_directory = self._real(directory)
        real_node_directory = self._real(self.directory)
        if target and real_directory and real_node_directory:
            stays_inside = f"{target}/".startswith((f"{real_directory}/", f"{real_node_directory}/"))
            if not stays_inside:
                self._record_if_untrusted(link, target, real_directory)
        return self._untrusted_links.get(link)

    def _record_if_untrusted(self, link: str, target: str, real_directory: str) -> None:
        """Remember a link as untrusted, unless the owners and modes on the way to its ``target`` allow following it.

        If some of them are not cached yet, ask for them and raise ``_CacheMissError``.
        """
        unfetched: list[str] = []
        # the lookup of owners and modes appends each path that is not cached to ``unfetched``
        is_trusted = trusted_target(link, real_directory, partial(self._cached_entry, unfetched)) == target
        if unfetched:
            # request all parents of the link and of its target together, so that most links need one round
            for path in (*unfetched, link, target, real_directory):
                for ancestor in map(str, (path, *Path(path).parents)):
                    if ancestor not in self.facts.entries:
                        # "O" asks the host for the owner and the mode
                        self._want(Query("O", ancestor))
            raise _CacheMissError
        if not is_trusted:
            self._untrusted_links[link] = target

    def _cached_entry(self, unfetched: list[str], path: str) -> PathEntry | None:
        """Return the entry at a path; add the path to ``unfetched`` if the host was not asked for it yet."""
        if path not in self.facts.entries and "\n" not in path:
            unfetched.append(path)
        return self.facts.entries.get(path)

    def _untrusted_target_on(self, key: str) -> str | None:
        """Return the target of the deepest link in the path ``key`` that must not be followed, or ``None``.

        Such an untrusted link could lead to a file that the node's owner may not read. Only known links are checked,
        and links become known when their directory is listed. As root, the path's first entry below the node directory
        is checked even without a listing.
        """
        if self.by_root:
            self._check_first_entry(key)
        if not self._untrusted_links and not self._listed_links:
            return None
        parts = key.split("/")
        for length in range(len(parts), 1, -1):
            path = "/".join(parts[:length])
            target = self._check_link(path) if path in self._listed_links else self._untrusted_links.get(path)
            if target:
                return target
        return None

    def _check_first_entry(self, key: str) -> None:
        """Record in ``_untrusted_links`` if a path leaves the node directory through an untrusted link directly in it.

        For the path ``NODE/storage/jetstream``, the entry ``NODE/storage`` is checked.
        """
        node_prefix = f"{self.directory}/"
        if not key.startswith(node_prefix):
            return
        first_name, _, _ = key.removeprefix(node_prefix).partition("/")
        first_entry = node_prefix + first_name
        # "P" asks the host for the status of a path; the result is None until it has answered
        status = self._status("P", first_entry)
        if status is not None and status.link:
            self._check_link(first_entry)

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
