"""The JetStream store of a node: its accounts, its streams and the free space on its disk."""

from __future__ import annotations

import time
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from functools import partial
from operator import attrgetter
from pathlib import Path
from typing import Final

from msgspec.structs import replace

from symphony_doctor.formats.fstab import mount_entries, mount_unit
from symphony_doctor.formats.nats import raft_state
from symphony_doctor.formats.nats.raft_state import Record
from symphony_doctor.formats.nats.stream_meta import EncryptedMetaError
from symphony_doctor.formats.position import FormatError
from symphony_doctor.model.evidence import Evidence, Missing, Reason, Seen, State
from symphony_doctor.model.jetstream import Disk, Position, Store, StreamDirectory, UnusedStore
from symphony_doctor.model.lookup import items_of
from symphony_doctor.model.names import is_account_key
from symphony_doctor.model.restore_points import UNFINISHED_COPY, RestorePoint
from symphony_doctor.sources.files.file_system import MAX_ENTRIES, AccountStreams, FileSystem
from symphony_doctor.sources.files.partial_read import PartialRead, Reading, partly
from symphony_doctor.sources.node.restore_points import read_restore_points, read_second_copies
from symphony_doctor.sources.node.stream_configs import StreamConfigReader

AGAIN: Final = 0.05
"""Seconds before a broken file is read again. Writing a file takes less."""

META_LIMIT: Final = 1024 * 1024
"""Bytes of a meta.inf."""

LARGEST_BLOCK: Final = 32 * 1024 * 1024
"""Bytes of a message block: the server's largest default is 8 MB."""

SAMPLE: Final = 20
"""Number of streams whose last message is read. Stores from different times differ in nearly all streams."""

_UNIT_FOLDERS: Final = (
    "/etc/systemd/system",
    "/usr/lib/systemd/system",
    "/run/systemd/generator",
    "/run/systemd/generator.late",
)


_TRIES: Final = 2
"""Attempts to read an account that hangs. The first hang may be that of the read-ahead process."""


def unused_stores(folder: Path, used: Path | None, files: FileSystem) -> tuple[UnusedStore, ...]:
    """Find stores beside the one that is used: in a node's directory or one below it, or moved aside by a repair."""
    names = files.list_directory(folder, MAX_ENTRIES)
    if isinstance(names, Missing):
        return ()
    # an interrupted copy leaves a directory with the suffix .part
    inner = (name for name in names.value if name != "jetstream" and not name.endswith(".part"))
    candidates = [folder / "jetstream", *(folder / name / "jetstream" for name in inner)]
    if used is not None and used.parent != folder:
        neighbours = items_of(files.list_directory(used.parent, MAX_ENTRIES))
        candidates += (used.parent / name / "jetstream" for name in neighbours if name.startswith("storage.before-"))
    own = None if used is None else files.resolve(used)
    others = [each for each in candidates if files.kind(each) == "directory" and files.resolve(each) != own]
    return tuple(found for each in others if (found := unused_store(str(each), files)) is not None)


def unused_store(path: str, files: FileSystem) -> UnusedStore | None:
    """Return the streams in a store that no nats.config names; ``None`` where there are none."""
    accounts = files.list_directory(path, MAX_ENTRIES)
    every: list[tuple[str, str]] = []
    for account in accounts.value if isinstance(accounts, Seen) else ():
        if is_account_key(account):
            streams = files.list_directory(f"{path}/{account}/streams", MAX_ENTRIES)
            every += ((account, name) for name in (streams.value if isinstance(streams, Seen) else ()))
    if not every:
        return None
    sample = {*every[:: max(1, len(every) // SAMPLE)][:SAMPLE]}
    return UnusedStore(
        path,
        tuple(
            Position(account, name, last.sequence, last.at)
            if (account, name) in sample and (last := last_record(f"{path}/{account}/streams/{name}/msgs", files))
            else Position(account, name, -1, 0.0)
            for account, name in every
        ),
    )


def last_record(folder: str, files: FileSystem) -> Record | None:
    """Return the last message of a stream, ``None`` where it cannot be read."""
    names = files.list_directory(folder, MAX_ENTRIES)
    for name in reversed(block_names(names.value) if isinstance(names, Seen) else ()):
        block = files.read_file(f"{folder}/{name}", LARGEST_BLOCK)
        if isinstance(block, Missing):
            return None
        last = raft_state.last_record(block.value)
        if last is not None:
            return last
        if block.value:
            return None  # encrypted or compressed
    return None


def block_names(names: Iterable[str]) -> list[str]:
    """Return the names of message blocks, in their order."""
    numbers = (name.removesuffix(".blk") for name in names if name.endswith(".blk"))
    return [f"{number}.blk" for number in sorted((each for each in numbers if each.isdecimal()), key=int)]


class StoreDirectory(PartialRead):
    """The store of a node: its accounts, its disk, and the configuration of every stream.

    Accounts are read in the order of their names, each with all its streams.
    """

    def __init__(self, path: Path, read_config: StreamConfigReader, files: FileSystem) -> None:
        """Store the arguments, without reading anything."""
        super().__init__(files)
        self._began = time.time()
        self.path = path
        self._read_config = read_config
        self._accounts: Evidence[tuple[str, ...]] | None = None
        self._real_path = ""
        # a store that never held a stream has no directory yet; the disk of its parent is measured then
        self._place = path
        self._disk: Disk | None = None
        self._unmounted = self._not_at_boot = ""
        self._is_disk_silent = False
        self._is_link = False
        self._awaits_copy = False
        self._replaced: UnusedStore | None = None
        self._restore_points: tuple[RestorePoint, ...] = ()
        self._second_copies: tuple[RestorePoint, ...] = ()
        self._found: dict[str, tuple[StreamDirectory, ...]] = {}
        self._begun: tuple[str, list[StreamDirectory]] = ("", [])
        self._silent: Counter[str] = Counter()
        # by account, the streams that were read just before one that hung
        self._silent_after: dict[str, set[str]] = {}

    @property
    def stream_count(self) -> int:
        """Return the number of streams read so far."""
        return sum(map(len, self._found.copy().values()))

    def store(self, over: Missing | None = None) -> Evidence[Store]:
        """Return the store with its accounts and its disk, without the streams."""
        accounts = self._accounts
        if isinstance(accounts, Seen):
            found = Store(
                str(self.path),
                accounts.value,
                self._disk,
                real_path=self._real_path,
                unmounted=self._unmounted,
                not_at_boot=self._not_at_boot,
                is_absent=self._place != self.path,
                is_link=self._is_link,
                replaced=self._replaced,
                awaits_copy=self._awaits_copy,
                restore_points=self._restore_points,
                second_copies=self._second_copies,
            )
            return Seen(found, str(self.path))
        return self._unlisted(over)

    def found(self, over: Missing | None = None, seconds: float = 0.0) -> Evidence[tuple[StreamDirectory, ...]]:
        """Return the streams read so far. ``over`` is why reading ended after ``seconds``."""
        accounts = self._accounts
        where = str(self.path)
        if not isinstance(accounts, Seen):
            return self._unlisted(over)
        known = self._found.copy()
        every = tuple(each for account in accounts.value for each in known.get(account, ()))
        odd = [each for each in every if each.config is None]
        incomplete = {each.account for each in odd if _is_unread(each)}
        incomplete.update(account for account in accounts.value if account not in known)
        if not incomplete:
            unlisted = next((each.flaw for each in odd if not each.name), None)
            lacking = None if unlisted is None else Missing.of(Reason.INVALID, where, unlisted)
            return Seen(self._read_config.once(every), where, lacking, self._began)
        total = len(accounts.value)
        read = len(accounts.value) - len(incomplete)
        what = f"the streams of {read:,} of {total:,} accounts"
        lacking = partly(what, read, total, None if self.is_complete else over, seconds)
        return Seen(tuple(self._with_gaps(accounts.value, known)), where, lacking, self._began)

    def _with_gaps(
        self, accounts: Iterable[str], known: Mapping[str, tuple[StreamDirectory, ...]]
    ) -> Iterator[StreamDirectory]:
        begun, some = self._begun
        for account in accounts:
            for each in known.get(account, tuple(some) if account == begun else ()):
                # until a second read confirms it, a broken file may be in the middle of a write
                is_unproven = _is_unread(each) or (each.is_broken and not self.is_complete)
                yield replace(each, flaw=None, is_broken=False) if is_unproven else each
            if account not in known:
                yield StreamDirectory(account, "", None, None)

    def _unlisted(self, over: Missing | None) -> Missing:
        if isinstance(self._accounts, Missing) and self.is_complete:
            return self._accounts
        return over or Missing.of(Reason.READ_TIMED_OUT, str(self.path))

    def _read(self, mine: Reading) -> None:
        if not isinstance(self._accounts, Seen):
            self._accounts = self._list()
            real = str(self.files.resolve(self.path))
            self._real_path = real if real != str(self.path) else ""
            if self._real_path:
                self._is_link = real != str(self.files.resolve(self.path.parent) / self.path.name)
        neighbours = items_of(self.files.list_directory(self.path.parent, MAX_ENTRIES))
        self._awaits_copy = UNFINISHED_COPY in neighbours
        if self._awaits_copy:
            self._replaced = self._read_replaced()
        self._restore_points = tuple(read_restore_points(self.path, neighbours, self.files))
        self._second_copies = tuple(read_second_copies(self.path, neighbours, self.files))
        if isinstance(self._accounts, Missing):
            return
        if not self._is_disk_silent:
            mine.item = ()
            mine.since = time.monotonic()
            self._disk = self.files.disk(self._place)
            self._compare_mounts()
            if self._disk is not None and self._place != self.path:
                self._disk = replace(self._disk, share="", inode="")
            mine.since = None
        for account in self._accounts.value:
            if self._is_read(account) or self._silent[account] >= _TRIES:
                continue
            self.files.give_way()
            self._check(mine)
            streams = self._account(mine, account)
            if streams is not None:
                self._found[account] = streams
        self._reread_broken()

    def _read_replaced(self) -> UnusedStore | None:
        """Return the former store whose path is in the marker of an unfinished copy, if it has streams."""
        marker = self.files.read_file(self.path.parent / UNFINISHED_COPY, META_LIMIT)
        if isinstance(marker, Missing) or not marker.value.startswith(b"/"):
            return None
        return unused_store(marker.value.decode("utf-8", "replace"), self.files)

    def _compare_mounts(self) -> None:
        """Compare the disk that the store is on with the one that it has after the next start of the machine."""
        # requested before the disk is checked, so that SSH fetches both in one round trip
        table = self.files.read_file("/etc/fstab", META_LIMIT)
        if self._disk is None or not self._disk.mount or isinstance(table, Missing):
            return
        path = f"{self._real_path or self.path}/"
        mount = self._disk.mount.rstrip("/")
        entries = list(mount_entries(table.value.decode("utf-8", "replace")))
        wanted = (each.directory.rstrip("/") for each in entries if "noauto" not in each.options)
        nearest = max((each for each in wanted if path.startswith(f"{each}/")), key=len, default="")
        self._unmounted = nearest if len(nearest) > len(mount) else ""
        known = {each.directory.rstrip("/") for each in entries}
        # an fstab without an entry for / does not control the mounts of this machine
        if self._disk.device and "" in known and mount not in known and not self._is_mounted_at_boot(mount, known):
            self._not_at_boot = mount

    def _is_mounted_at_boot(self, mount: str, known: Iterable[str]) -> bool:
        """Tell whether a systemd unit, the host of a container, or an fstab entry for a link mounts a directory."""
        name = mount_unit(mount)
        units = (f"{folder}/{name}{kind}mount" for folder in _UNIT_FOLDERS for kind in (".", ".auto"))
        return any(self.files.kind(each) is not None for each in ("/run/systemd/container", *units)) or any(
            str(self.files.resolve(Path(each))) == mount for each in known if each
        )

    def _leave_out(self, item: tuple[str, ...]) -> None:
        match item:
            case ():
                self._is_disk_silent = True
            case (account,):
                self._silent[account] += 1
            case (account, before):
                self._silent_after.setdefault(account, set()).add(before)

    def _list(self) -> Evidence[tuple[str, ...]]:
        self.files.read_ahead(self.path)
        names = self.files.list_directory(self.path, MAX_ENTRIES)
        if isinstance(names, Seen):
            return replace(names, value=self._read_config.once(names.value))
        if names.is_absence and self.files.kind(self.path.parent) == "directory":
            self._place = self.path.parent
            return Seen((), str(self.path))
        return names

    def _is_read(self, account: str) -> bool:
        known = self._found.get(account)
        return known is not None and not any(map(_is_unread, known))

    def _account(self, mine: Reading, account: str) -> tuple[StreamDirectory, ...] | None:
        """Return the streams of an account; ``None`` if they were not fetched yet."""
        folder = f"{self.path}/{account}/streams"
        mine.item = (account,)
        mine.since = time.monotonic()
        streams = self._streams(account, folder)
        mine.since = None
        if isinstance(streams, Missing):
            if streams.state is State.TIMED_OUT:
                return None
            is_unlisted = not streams.is_absence and self.files.kind(self.path / account) == "directory"
            return (StreamDirectory(account, "", None, streams.why),) if is_unlisted else ()
        reading = partial(self._of_account, mine, account, folder, streams.value)
        return self._read_config.account(account, streams.value.digest, reading)

    def _streams(self, account: str, folder: str) -> Evidence[AccountStreams]:
        """Read the streams of an account, and skip those that hung before."""
        if account not in self._silent_after:
            return self.files.read_streams(folder, META_LIMIT)
        names = self.files.list_directory(folder, MAX_ENTRIES)
        if isinstance(names, Missing):
            return names
        silent = {next((each for each in names.value if each > name), "") for name in self._silent_after[account]}

        def read() -> Iterator[tuple[str, bytes | Missing]]:
            others = [each for each in names.value if each not in silent]
            metas = self.files.read_files(folder, [f"{each}/meta.inf" for each in others], META_LIMIT)
            for name, meta in zip(others, metas, strict=True):
                yield name, meta.value if isinstance(meta, Seen) else meta
            yield from ((each, Missing.of(Reason.READ_TIMED_OUT)) for each in silent if each)

        return Seen(AccountStreams(b"", read), folder)

    def _of_account(
        self, mine: Reading, account: str, folder: str, streams: AccountStreams
    ) -> Iterator[StreamDirectory]:
        found: list[StreamDirectory] = []
        self._begun = account, found
        mine.item = (account, "")
        mine.since = time.monotonic()
        for name, meta in streams.read():
            mine.since = None
            self._check(mine)
            if not name.startswith("."):  # half deleted: the server removes it at its next start
                found.append(_stream_directory(account, name, f"{folder}/{name}/meta.inf", meta, self._read_config))
            mine.item = (account, name)
            mine.since = time.monotonic()
        mine.since = None
        return iter(sorted(found, key=attrgetter("name")))

    def _reread_broken(self) -> None:
        """Read broken meta.inf files again: a file is briefly empty or short while the server overwrites it.

        A stream that is gone by then is dropped. One with a different flaw is changing, and does not count as broken.
        """
        broken = {account for account, streams in self._found.items() if any(map(_is_doubtful, streams))}
        if broken:
            time.sleep(AGAIN)
        for account in broken:
            self._found[account] = tuple(self._again(self._found[account]))

    def _again(self, streams: Iterable[StreamDirectory]) -> Iterator[StreamDirectory]:
        for each in streams:
            path = each.path(str(self.path))
            if not _is_doubtful(each):
                yield each
            elif (kind := self.files.kind(path)) is None and not self._is_gone(path):
                # the host has stopped responding, so the first reading is unconfirmed
                yield replace(each, is_broken=False)
            elif kind == "directory":
                meta = self.files.read_file(f"{path}/meta.inf", META_LIMIT)
                data = meta.value if isinstance(meta, Seen) else meta
                again = _stream_directory(each.account, each.name, f"{path}/meta.inf", data, self._read_config)
                if again.config is None and again != each:
                    again = replace(again, flaw=f"{path}/meta.inf changed while it was read", is_broken=False)
                is_empty = isinstance(meta, Missing) and meta.is_absence and not self._has_messages(path)
                yield replace(again, is_empty=is_empty)

    def _is_gone(self, path: str) -> bool:
        listing = self.files.list_directory(path, MAX_ENTRIES)
        return isinstance(listing, Missing) and listing.is_absence

    def _has_messages(self, path: str) -> bool:
        names = self.files.list_directory(f"{path}/msgs", MAX_ENTRIES)
        return any(each.endswith(".blk") for each in names.value) if isinstance(names, Seen) else not names.is_absence


def _is_unread(stream: StreamDirectory) -> bool:
    """Tell whether a stream's configuration was not read in time."""
    return stream.config is None and stream.flaw is None


def _is_doubtful(stream: StreamDirectory) -> bool:
    return stream.config is None and not stream.encrypted and bool(stream.name) and not _is_unread(stream)


def _stream_directory(
    account: str, name: str, file: str, meta: bytes | Missing, read_config: StreamConfigReader
) -> StreamDirectory:
    if isinstance(meta, Missing):
        return StreamDirectory(account, name, None, None if meta.state is State.TIMED_OUT else meta.why)
    try:
        config = read_config(meta, file)
    except FormatError as error:
        encrypted = isinstance(error, EncryptedMetaError)
        return StreamDirectory(account, name, None, str(error), encrypted=encrypted, is_broken=not encrypted)
    return StreamDirectory(account, config.name if config.name == name else name, config, None)
