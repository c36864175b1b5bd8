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

from symphony_doctor.formats.logs.journald import RECENT, Selection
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
from symphony_doctor.sources.files.links import Entry, trusted_target
from symphony_doctor.sources.files.reading import link_error, too_large
from symphony_doctor.sources.files.tree import Tree
from symphony_doctor.sources.remote.script import (
    FILE_LIMIT,
    MAX_PROCESSES,
    AnswerError,
    HostFacts,
    Query,
    ServerProcess,
    Status,
    add_answers,
    request,
    round_of,
)
from symphony_doctor.sources.remote.session import Answering, RemoteSession

T = TypeVar("T")

MAX_ROUNDS: Final = 32
"""Most rounds of one read. The unit of a node, its configuration and the files that this names take about ten."""

FIRST_ASKED: Final = 1_000
"""Initial limit of queries per round. The limit then adapts to the speed of the host."""

_MOMENT: Final = 0.25
"""Share of the remaining time that a full round should take."""

_LAST: Final = 0.05
"""Final share of the timeout in which no round starts. A timeout during an answer makes the connection unusable."""

_KINDS: Final = {
    "d": "a directory", "f": "a file", "p": "a FIFO", "s": "a socket", "c": "a character device",
    "b": "a block device", "o": "not a regular file",
}  # fmt: skip

_UNKNOWN: Final = Missing.of(Reason.READ_TIMED_OUT)


class _NotHereYetError(Exception):
    """Aborts a reader, because data must be fetched before it can continue."""


class RemoteFiles(FileSystem):
    """Cache of the files below a node's ``directory`` on a host, and of others that its configuration names."""

    def __init__(self, session: Answering, directory: Path, where: str, *, by_root: bool = False) -> None:
        self.session = session
        self.directory = str(directory)
        self.where = where
        self.by_root = by_root
        self.facts = HostFacts()
        self.lost: Missing | None = None
        self.without_shell: Missing | None = None
        """why processes are unknown, if the files are read without a shell"""
        # two locks, so that one reader can use the cache while another one's queries are being fetched
        self._reading = asyncio.Lock()
        self._fetching = asyncio.Lock()
        self._open: dict[Query, None] = {}
        self._most = FIRST_ASKED
        self._wanted: dict[Query, None] = {}
        self._links: dict[str, str] = {}
        self._listed_links: set[str] = set()
        self._is_watched = False

    def read_file(self, path: Path | str, limit: int) -> Evidence[bytes]:
        """Read a regular file of at most ``limit`` bytes."""
        where = str(path)
        key = self._key(path)
        if key is None:
            return _UNKNOWN
        if "\n" in key:
            return Missing.of(Reason.UNREADABLE, where, "cannot read a file with this name on another host")
        if (out := self._leads_out(key)) is not None:
            return Missing.of(Reason.LINK_NOT_FOLLOWED, where, out)
        status = self._status("R", key)
        if status is None:
            return _UNKNOWN
        if status.link and (out := self._follows_out(key)) is not None:
            return Missing.of(Reason.LINK_NOT_FOLLOWED, where, out)
        if status.kind != "f" or not status.readable:
            return self._failure(status, where, "a file")
        content = self.facts.contents.get(key)
        size = len(content) if content is not None else self._fact("S", key, self.facts.sizes)
        if size is not None and (size > limit or size > FILE_LIMIT):
            return too_large(size, min(limit, FILE_LIMIT), where)
        if content is None:
            return Missing.of(Reason.UNREADABLE, where, "tar on the remote host did not send it")
        return Seen(content, where)

    def read_key(self, path: Path, limit: int) -> bytes | None:  # noqa: ARG002 - a public key is short
        """Return the public key of a private key, which stays on its host; ``None`` if it is unknown."""
        key = self._key(path)
        if key is None or "\n" in key or self._leads_out(key) is not None:
            return None
        return self._text(Query("Q", key)).replace(b"\3", b"\n") or None

    def list_directory(self, path: Path | str, limit: int) -> Evidence[tuple[str, ...]]:
        """Return the sorted names in a directory, refusing one with more than ``limit`` entries."""
        where = str(path)
        key = self._key(path)
        if key is not None and (out := self._leads_out(key)) is not None:
            return Missing.of(Reason.LINK_NOT_FOLLOWED, where, out)
        status = self._status("L", key) if key is not None else None
        if key is None or status is None:
            return _UNKNOWN
        if status.link and (out := self._follows_out(key)) is not None:
            return Missing.of(Reason.LINK_NOT_FOLLOWED, where, out)
        if status.kind != "d" or not status.readable:
            return self._failure(status, where, "a directory")
        names = self.facts.names[key]
        if len(names) > limit:
            return Missing.of(Reason.TOO_MANY_ENTRIES, where, f"{limit:,}")
        self._note_links(key, (name for name, kind in names if kind == "l"))
        return Seen(tuple(sorted(name for name, _ in names)), where)

    def kind(self, path: Path | str) -> Kind | None:
        """Return the file type at a path, following links."""
        status = self._status_of(path)
        if status is None or status.kind in "nxtl":
            return None
        return "directory" if status.kind == "d" else "file" if status.kind == "f" else "other"

    def exists(self, path: Path | str) -> bool:
        """Tell whether a path exists, even as a dangling link."""
        status = self._status_of(path)
        return status is not None and status.kind not in "nxt"

    def resolve(self, path: Path) -> Path:
        """Return the path without links, as far as it exists."""
        found = self._real(self._key(path))
        return Path(found) if found else path

    def written_at(self, path: Path) -> float | None:
        """Return when a file that was read was last written, by the clock of its host."""
        return self.facts.written.get(self._key(path) or "")

    def entry(self, path: Path) -> Entry | None:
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
        return self._fact("D", self._key(path), self.facts.disks)

    def prepare_logs(self, paths: Sequence[Path], budget: int) -> None:
        """Fetch the ends of these logs, newest first, up to ``budget`` bytes in total."""
        every = (key for key in map(self._key, paths) if key is not None)
        keys = tuple(key for key in every if "\n" not in key and self._leads_out(key) is None)
        if any(key not in self.facts.logs for key in keys):
            self._want(Query("G", paths=keys, budget=budget))
        if self._wanted:
            raise _NotHereYetError

    def open_log(self, path: Path) -> OpenLog:
        """Open a log that was fetched. Raises ``OSError`` as for a file of this machine."""
        key = self._key(path) or ""
        if (out := self._leads_out(key)) is not None:
            raise link_error(path, out)
        found = self.facts.logs.get(key)
        if found is None or found.status.kind in "nl":
            raise OSError(errno.ENOENT, "no such file", str(path))
        if found.status.kind in "xt" or not found.status.readable:
            raise PermissionError(errno.EACCES, "permission denied", str(path))
        if found.size and not found.content:
            raise OSError(errno.EFBIG, "too large", str(path))
        is_regular = found.status.kind == "f"
        return log_in_memory(found.content, found.size, found.inode, found.written_at, is_regular=is_regular)

    def processes(self) -> tuple[ServerProcess, ...]:
        """Return the processes of the host that may be servers."""
        if self.facts.processes is None:
            self._want(Query("V"))
        return self.facts.processes or ()

    def journald(self, unit: str, selection: Selection = RECENT) -> bytes:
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

    async def listening_ports(self, deadline: Deadline) -> frozenset[int]:
        """Return the ports on which something listens there. Raises ``UnreachedError``, ``TimeoutError``."""

        def read() -> frozenset[int]:
            if self.facts.ports is None:
                self._want(Query("N"))
            return self.facts.ports or frozenset()

        return await self.settle(read, deadline)

    async def settle(self, work: Callable[[], T], deadline: Deadline) -> T:
        """Run ``work`` repeatedly until it has no cache miss. Raises ``UnreachedError`` or ``TimeoutError``.

        Large numbers of files are fetched in batches, so that a failure keeps the earlier ones.
        """
        rounds = 0
        while rounds < MAX_ROUNDS:
            async with self._reading:
                if self.lost is not None:
                    raise UnreachedError(self.lost)
                self._wanted.clear()
                try:
                    result = await run_in_thread(work, deadline)
                except _NotHereYetError:
                    pass
                else:
                    if not self._wanted:
                        return result
                if self.directory not in self.facts.status:
                    self._want(Query("P", self.directory))
                if not self._is_watched:
                    self._want(Query("W"))
                wanted = tuple(self._wanted)
                rounds += len(wanted) < self._most
            await self._fetch(wanted, deadline)
            self._refuse_no_directory()
        why = f"the configuration includes more than {MAX_ROUNDS} levels of files"
        raise UnreachedError(Missing.of(Reason.NO_CONNECTION, self.where, why))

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
        """Fetch one batch of pending queries, including those of other readers."""
        self._open |= dict.fromkeys(wanted)
        async with self._fetching:
            if self.lost is not None:
                raise UnreachedError(self.lost)
            deadline.note_progress()  # the host has answered the readers that were ahead
            if self._open.keys().isdisjoint(wanted):
                return  # another reader's batch included them
            async with self._reading:
                pass  # wait until the current reader has added its queries
            asks = tuple(islice(self._open, self._most))
            left = deadline.remaining
            if left < deadline.seconds * _LAST:
                raise TimeoutError
            began = time.monotonic()
            await self._ask(asks, deadline)
            for each in asks:
                del self._open[each]
            if len(asks) == self._most:
                faster = left * _MOMENT / max(time.monotonic() - began, 0.001)
                self._most = max(FIRST_ASKED // 4, int(self._most * min(4.0, faster)))

    def _refuse_no_directory(self) -> None:
        """Raise ``UnreachedError`` if the node directory is missing. That is a typo in the URL, not an empty node."""
        kind = self.facts.status.get(self.directory, Status("d")).kind
        if kind not in "dx":
            what = f"is {_KINDS[kind]}" if kind in _KINDS else "does not exist"
            why = f"the path {what}. Expected a node's Symphony directory with symphony.config"
            raise UnreachedError(Missing.of(Reason.NO_CONNECTION, self.where, why))

    def forget(self) -> None:
        """Clear the cache, and keep the connection. A lost connection stays lost."""
        self.facts = HostFacts()
        self._is_watched = False
        self._links.clear()
        self._listed_links.clear()

    def resume(self) -> None:
        """Drop the unanswered queries, and accept new ones. The session must have been reset."""
        self.lost = None
        self._open.clear()

    async def close(self) -> None:
        """End the connection."""
        await self.session.close()

    async def _ask(self, asks: tuple[Query, ...], deadline: Deadline) -> None:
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
        self._wanted[ask] = None
        if len(self._wanted) >= self._most:
            raise _NotHereYetError

    def _key(self, path: Path | str) -> str | None:
        """Return the cache key of a path, with ``..`` resolved; ``None`` until the host has resolved it."""
        text = os.fspath(path)
        head, dots, rest = text.rpartition("/../")
        if not dots and not text.endswith("/.."):
            return text
        # the host must resolve "..", because a symbolic link may precede it
        found = self._real(f"{head}/.." if dots else text)
        return None if found is None else os.path.normpath(f"{found}/{rest}" if dots else found)

    def _fact(self, verb: str, key: str | None, known: Mapping[str, T]) -> T | None:
        """Return the answer to a query about a path. If it is not ``known`` yet, the next round asks for it."""
        if key is None or "\n" in key:
            return None
        if key not in known:
            self._want(Query(verb, key))
        return known.get(key)

    def _text(self, query: Query) -> bytes:
        """Return the output of a query. The next round fetches it if it is not cached."""
        if query not in self.facts.texts:
            self._want(query)
        return self.facts.texts.get(query, b"")

    def _real(self, key: str | None) -> str | None:
        return self._fact("C", key, self.facts.real)

    def _status(self, verb: str, key: str) -> Status | None:
        if "\n" in key:
            return Status("n")
        done = {"R": self.facts.read, "L": self.facts.names.keys(), "P": self.facts.status.keys()}[verb]
        if key not in done:
            self._want(Query(verb, key))
            return None
        return self.facts.status.get(key)

    def _status_of(self, path: Path | str) -> Status | None:
        key = self._key(path)
        return self._status("P", key) if key is not None else None

    def _note_links(self, directory: str, names: Iterable[str]) -> None:
        """Record the links in a listed directory, and start to check where they lead."""
        for link in (f"{directory}/{name}" for name in names):
            self._listed_links.add(link)
            if "/systemd/system" in directory:
                continue  # of its hundreds of links, hardly any is read
            # all links take the same round, and only a read through one has to wait for it
            with suppress(_NotHereYetError):
                self._follows_out(link)

    def _follows_out(self, link: str) -> str | None:
        """Record and return the target of an untrusted link that leaves both its directory and the node's."""
        directory = link.rpartition("/")[0]
        if directory == self.directory and not self.by_root:
            # without root, trust the links directly in the node directory, such as one to a store on another disk
            return None
        target, *homes = (self._real(each) for each in (link, directory, self.directory))
        if target and all(homes) and not any(f"{target}/".startswith(f"{home}/") for home in homes):
            unknown: list[str] = []
            if trusted_target(link, str(homes[0]), partial(self._entry, unknown)) != target and not unknown:
                self._links[link] = target
            # request all parents of the link and of its target together, so that most links need one round
            for path in (*unknown, link, target, str(homes[0])) if unknown else ():
                for each in map(str, (path, *Path(path).parents)):
                    if each not in self.facts.entries:
                        self._want(Query("O", each))
            if unknown:
                raise _NotHereYetError
        return self._links.get(link)

    def _entry(self, unknown: list[str], path: str) -> Entry | None:
        """Return the entry at a path; add the path to ``unknown`` if the host was not asked for it yet."""
        if path not in self.facts.entries and "\n" not in path:
            unknown.append(path)
        return self.facts.entries.get(path)

    def _leads_out(self, key: str) -> str | None:
        """Return the target of an untrusted link in the path that leaves the node's directory, or ``None``."""
        if self.by_root and key.startswith(f"{self.directory}/"):
            first = f"{self.directory}/{key[len(self.directory) + 1 :].partition('/')[0]}"
            status = self._status("P", first)
            if status is not None and status.link:
                self._follows_out(first)
        if not self._links and not self._listed_links:
            return None
        parts = key.split("/")
        ways = ("/".join(parts[:count]) for count in range(len(parts), 1, -1))
        found = (self._follows_out(way) if way in self._listed_links else self._links.get(way) for way in ways)
        return next(filter(None, found), None)

    def _failure(self, status: Status, where: str, expected: str) -> Missing:
        if status.kind in "nl":
            return Missing.of(Reason.NOT_FOUND, where)
        if status.kind == "t":
            return Missing.of(Reason.NO_DIRECTORY_IN_PATH, where, expected)
        kind = _KINDS.get(status.kind)
        if kind is not None and kind != expected:
            return Missing.of(Reason.WRONG_KIND, where, f"{kind}; expected {expected}")
        return Missing.of(Reason.REMOTE_PERMISSION_DENIED, where)
