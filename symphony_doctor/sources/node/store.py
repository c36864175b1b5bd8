"""The JetStream store of a node: its accounts, its streams and the free space on its disk."""

from __future__ import annotations

import time
from collections import Counter
from collections.abc import Container, Iterable, Iterator, Mapping
from functools import partial
from itertools import chain
from operator import attrgetter
from pathlib import Path
from typing import Final

from msgspec.structs import replace

from symphony_doctor.formats.fstab import MountEntry, mount_entries, mount_unit
from symphony_doctor.formats.nats import raft_state
from symphony_doctor.formats.nats.raft_state import RaftRecord
from symphony_doctor.formats.nats.stream_meta import EncryptedMetaError
from symphony_doctor.formats.position import FormatError
from symphony_doctor.model.evidence import Evidence, EvidenceState, Missing, Reason, Seen
from symphony_doctor.model.jetstream import Disk, Position, Store, StreamDirectory, UnusedStore
from symphony_doctor.model.lookup import items_of
from symphony_doctor.model.names import is_account_key
from symphony_doctor.model.restore_points import UNFINISHED_COPY, RestorePoint
from symphony_doctor.sources.files.file_system import MAX_ENTRIES, AccountStreams, FileSystem
from symphony_doctor.sources.files.partial_read import CurrentRead, PartialRead, why_partly_read
from symphony_doctor.sources.node.restore_points import read_restore_points, read_second_copies
from symphony_doctor.sources.node.stream_configs import StreamConfigReader

REREAD_AFTER_SECONDS: Final = 0.05
"""Seconds before a broken file is read again. Writing a file takes less."""

META_LIMIT: Final = 1024 * 1024
"""Bytes of a meta.inf."""

LARGEST_BLOCK: Final = 32 * 1024 * 1024
"""Bytes of a message block: the server's largest default is 8 MB."""

MAX_SAMPLED_STREAMS: Final = 20
"""Number of streams whose last message is read. Stores from different times differ in nearly all streams."""

_UNIT_FOLDERS: Final = (
    "/etc/systemd/system",
    "/usr/lib/systemd/system",
    "/run/systemd/generator",
    "/run/systemd/generator.late",
)


_MAX_ATTEMPTS: Final = 2
"""Attempts to read an account that hangs. The first hang may be that of the read-ahead process."""


def unused_stores(folder: Path, used: Path | None, files: FileSystem) -> tuple[UnusedStore, ...]:
    """Find the stores that have streams, other than the store ``used`` that nats.config names.

    They are searched in ``folder``, in its subdirectories, and in the backups that a repair left beside ``used``.
    """
    names = files.list_directory(folder, MAX_ENTRIES)
    if isinstance(names, Missing):
        return ()
    candidates = _possible_stores_in(folder, names.value)
    if used is not None and used.parent != folder:
        candidates += _backup_stores_in(used.parent, files)
    stores = (unused_store(str(path), files) for path in _directories_other_than(used, candidates, files))
    return tuple(store for store in stores if store is not None)


def _possible_stores_in(folder: Path, names: Iterable[str]) -> list[Path]:
    """Return the paths at which a store could be: in ``folder`` itself, and in each of its entries, ``names``.

    A directory with the suffix .part is skipped, because it is the remainder of an interrupted copy.
    """
    subdirectories = (name for name in names if name != "jetstream" and not name.endswith(".part"))
    return [folder / "jetstream", *(folder / name / "jetstream" for name in subdirectories)]


def _backup_stores_in(folder: Path, files: FileSystem) -> list[Path]:
    """Return the paths of the stores in the backups that repairs have left in ``folder``."""
    names = items_of(files.list_directory(folder, MAX_ENTRIES))
    return [folder / name / "jetstream" for name in names if name.startswith("storage.before-")]


def _directories_other_than(used: Path | None, paths: list[Path], files: FileSystem) -> list[Path]:
    """Return the ``paths`` that are directories, and that do not lead to ``used``, even through a link."""
    real_used = None if used is None else files.resolve(used)
    return [path for path in paths if files.kind(path) == "directory" and files.resolve(path) != real_used]


def _incomplete_accounts(
    accounts: Iterable[str], listed_accounts: Container[str], without_config: list[StreamDirectory]
) -> set[str]:
    """Return the ``accounts`` whose streams were not listed yet, or that have a stream which was not read yet."""
    incomplete = {stream.account for stream in without_config if _is_unread(stream)}
    incomplete.update(account for account in accounts if account not in listed_accounts)
    return incomplete


def _listing_failure(without_config: list[StreamDirectory], where: str) -> Missing | None:
    """Return why the streams of some account could not be listed, or ``None`` if those of all accounts were.

    Such an account is represented by a stream without a name, whose flaw is the reason.
    """
    flaw = next((stream.flaw for stream in without_config if not stream.name), None)
    return None if flaw is None else Missing.of(Reason.INVALID, where, flaw)


def _mount_expected_for(store_path: str, entries: list[MountEntry]) -> str:
    """Return the deepest mount point above a store that fstab mounts at boot. It is empty for / and for none."""
    automatic_mounts = (entry.directory.rstrip("/") for entry in entries if "noauto" not in entry.options)
    mounts_above_store = (mount for mount in automatic_mounts if store_path.startswith(f"{mount}/"))
    return max(mounts_above_store, key=len, default="")


def _is_missing_in_fstab(mount: str, fstab_mounts: set[str]) -> bool:
    """Tell whether fstab controls this machine's mounts, but lacks ``mount``. The paths have no trailing slash.

    An fstab without an entry for /, which is the empty string here, does not control the mounts.
    """
    return "" in fstab_mounts and mount not in fstab_mounts


def unused_store(path: str, files: FileSystem) -> UnusedStore | None:
    """Return the streams in a store that no nats.config names; ``None`` where there are none.

    The last message is read for each stream with one replica, which no other node has, and for an evenly spaced sample.
    The other streams have the sequence -1.
    """
    streams: list[tuple[str, str]] = []
    for account in items_of(files.list_directory(path, MAX_ENTRIES)):
        if is_account_key(account):
            names = items_of(files.list_directory(f"{path}/{account}/streams", MAX_ENTRIES))
            streams += ((account, name) for name in names)
    if not streams:
        return None
    step = max(1, len(streams) // MAX_SAMPLED_STREAMS)
    sample = set(streams[::step][:MAX_SAMPLED_STREAMS])
    positions = []
    for account, name in streams:
        folder = f"{path}/{account}/streams/{name}"
        config = files.read_file(f"{folder}/meta.inf", META_LIMIT)
        is_only_copy = isinstance(config, Seen) and b'"num_replicas":1' in config.value
        last = last_record(f"{folder}/msgs", files) if is_only_copy or (account, name) in sample else None
        positions.append(Position(account, name, last.sequence, last.at) if last else Position(account, name, -1, 0.0))
    return UnusedStore(path, tuple(positions))


def last_record(folder: str, files: FileSystem) -> RaftRecord | None:
    """Return the last message of a stream, ``None`` where it cannot be read."""
    names = files.list_directory(folder, MAX_ENTRIES)
    for name in reversed(block_names(items_of(names))):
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
    stems = (name.removesuffix(".blk") for name in names if name.endswith(".blk"))
    numbers = sorted(filter(str.isdecimal, stems), key=int)
    return [f"{number}.blk" for number in numbers]


class StoreDirectory(PartialRead):
    """The store of a node: its accounts, its disk, and the configuration of every stream.

    Accounts are read in the order of their names, each with all its streams.
    """

    def __init__(self, path: Path, read_config: StreamConfigReader, files: FileSystem) -> None:
        """Prepare to read the store at ``path``, without reading anything yet.

        A read can hang on a faulty disk. So each result goes into an attribute at once, where it is still available
        after a timeout, and a further attempt can skip what has hung.
        """
        super().__init__(files)
        self._began_at = time.time()
        self.path = path
        self._read_config = read_config
        self._accounts: Evidence[tuple[str, ...]] | None = None
        self._real_path = ""
        # a store that never held a stream has no directory yet; the disk of its parent is measured then
        self._measured_path = path
        self._disk: Disk | None = None
        # mount points: one that is in /etc/fstab but not mounted, and one that is mounted now but not at boot
        self._unmounted = self._not_at_boot = ""
        self._has_disk_hung = False
        self._is_link = False
        # whether a repair has left an unfinished copy to this store, and the former store that it has moved aside
        self._awaits_copy = False
        self._replaced: UnusedStore | None = None
        self._restore_points: tuple[RestorePoint, ...] = ()
        self._second_copies: tuple[RestorePoint, ...] = ()
        self._streams_by_account: dict[str, tuple[StreamDirectory, ...]] = {}
        self._account_in_progress: tuple[str, list[StreamDirectory]] = ("", [])
        # by account, how often the listing of its streams has hung
        self._hang_counts: Counter[str] = Counter()
        # by account, the streams that were read just before one that hung
        self._streams_before_hang: dict[str, set[str]] = {}

    @property
    def stream_count(self) -> int:
        """Return the number of streams read so far."""
        return sum(map(len, self._streams_by_account.copy().values()))

    def store(self, over: Missing | None = None) -> Evidence[Store]:
        """Return the store with its accounts and its disk, without the streams.

        If the accounts were not listed, return the reason. ``over`` is the reason why reading ended early.
        """
        accounts = self._accounts
        if isinstance(accounts, Seen):
            store = Store(
                str(self.path),
                accounts.value,
                self._disk,
                real_path=self._real_path,
                unmounted=self._unmounted,
                not_at_boot=self._not_at_boot,
                is_absent=self._measured_path != self.path,
                is_link=self._is_link,
                replaced=self._replaced,
                awaits_copy=self._awaits_copy,
                restore_points=self._restore_points,
                second_copies=self._second_copies,
            )
            return Seen(store, str(self.path))
        return self._why_unlisted(over)

    def found(self, over: Missing | None = None, seconds: float = 0.0) -> Evidence[tuple[StreamDirectory, ...]]:
        """Return the stream directories read so far, with the reason why others are lacking.

        If reading ended early, ``over`` is the reason and ``seconds`` is the time that it had. Each unfinished
        account is then represented by an entry without a name. If not even the accounts were listed, only the reason
        is returned.
        """
        accounts = self._accounts
        where = str(self.path)
        if not isinstance(accounts, Seen):
            return self._why_unlisted(over)
        streams_by_account = self._streams_by_account.copy()
        streams = tuple(chain.from_iterable(streams_by_account.get(account, ()) for account in accounts.value))
        without_config = [stream for stream in streams if stream.config is None]
        incomplete_accounts = _incomplete_accounts(accounts.value, streams_by_account, without_config)
        if not incomplete_accounts:
            lacking = _listing_failure(without_config, where)
            return Seen(self._read_config.once(streams), where, lacking, self._began_at)

        total = len(accounts.value)
        read_count = total - len(incomplete_accounts)
        failure = None if self.is_complete else over
        lacking = why_partly_read(
            f"the streams of {read_count:,} of {total:,} accounts", read_count, total, failure, seconds
        )
        streams = tuple(self._streams_with_placeholders(accounts.value, streams_by_account))
        return Seen(streams, where, lacking, self._began_at)

    def _streams_with_placeholders(
        self, accounts: Iterable[str], streams_by_account: Mapping[str, tuple[StreamDirectory, ...]]
    ) -> Iterator[StreamDirectory]:
        """Yield the streams of an incomplete read, and an entry without a name for each unfinished account."""
        current_account, current_streams = self._account_in_progress
        for account in accounts:
            streams_so_far = tuple(current_streams) if account == current_account else ()
            for stream in streams_by_account.get(account, streams_so_far):
                # until a second read confirms it, a broken file may be in the middle of a write
                is_unproven = _is_unread(stream) or (stream.is_broken and not self.is_complete)
                yield replace(stream, flaw=None, is_broken=False) if is_unproven else stream
            if account not in streams_by_account:
                yield StreamDirectory(account, "", None, None)

    def _why_unlisted(self, over: Missing | None) -> Missing:
        if isinstance(self._accounts, Missing) and self.is_complete:
            return self._accounts
        return over or Missing.of(Reason.READ_TIMED_OUT, str(self.path))

    def _read(self, mine: CurrentRead) -> None:
        """Read what is still unread: the list of accounts, the directories beside the store, the disk, the streams.

        If a read hangs, another thread takes over and calls this again. It skips a disk that has hung, and an
        account that has hung too often. ``mine`` shows what this thread is waiting for.
        """
        if not isinstance(self._accounts, Seen):
            self._accounts = self._list_accounts()
            self._resolve_links()
        self._read_neighbours()
        if isinstance(self._accounts, Missing):
            return
        if not self._has_disk_hung:
            self._read_disk(mine)
        for account in self._accounts.value:
            if self._is_read(account) or self._hang_counts[account] >= _MAX_ATTEMPTS:
                continue
            self.files.give_way()  # lets the readers of other nodes on this machine run
            self._check(mine)  # raises if another thread has taken over
            streams = self._read_account(mine, account)
            if streams is not None:
                self._streams_by_account[account] = streams
        # a meta.inf looks broken for a moment while the server overwrites it, so only a second read proves damage
        self._reread_broken()

    def _resolve_links(self) -> None:
        """Note the real path of the store if it differs, and whether the store itself is a symbolic link."""
        real_path = str(self.files.resolve(self.path))
        self._real_path = real_path if real_path != str(self.path) else ""
        if self._real_path:
            self._is_link = real_path != str(self.files.resolve(self.path.parent) / self.path.name)

    def _read_neighbours(self) -> None:
        """Read what repairs have left beside the store: an unfinished copy, restore points and second copies."""
        neighbours = items_of(self.files.list_directory(self.path.parent, MAX_ENTRIES))
        self._awaits_copy = UNFINISHED_COPY in neighbours
        if self._awaits_copy:
            self._replaced = self._read_replaced()
        self._restore_points = tuple(read_restore_points(self.path, neighbours, self.files))
        self._second_copies = tuple(read_second_copies(self.path, neighbours, self.files))

    def _read_disk(self, reading: CurrentRead) -> None:
        """Measure the disk of the store, and check its mount. ``reading`` shows the wait, in case the disk hangs."""
        reading.item = ()
        reading.since = time.monotonic()
        self._disk = self.files.disk(self._measured_path)
        self._compare_mounts()
        if self._disk is not None and self._measured_path != self.path:
            # these identify the measured directory, which is only the parent of the store
            self._disk = replace(self._disk, share="", inode="")
        reading.since = None

    def _read_replaced(self) -> UnusedStore | None:
        """Return the former store whose path is in the marker of an unfinished copy, if it has streams."""
        marker = self.files.read_file(self.path.parent / UNFINISHED_COPY, META_LIMIT)
        if isinstance(marker, Missing) or not marker.value.startswith(b"/"):
            return None
        return unused_store(marker.value.decode("utf-8", "replace"), self.files)

    def _compare_mounts(self) -> None:
        """Compare the mount point that the store is on with /etc/fstab, and note two kinds of mismatch.

        ``_unmounted`` is a mount point for the store that is in fstab, but is not mounted. ``_not_at_boot`` is the
        store's present mount point, if nothing mounts it at the next start of the machine.
        """
        # requested before the disk is checked, so that SSH fetches both in one round trip
        fstab = self.files.read_file("/etc/fstab", META_LIMIT)
        if self._disk is None or not self._disk.mount or isinstance(fstab, Missing):
            return
        store_path = f"{self._real_path or self.path}/"
        present_mount = self._disk.mount.rstrip("/")
        entries = list(mount_entries(fstab.value.decode("utf-8", "replace")))

        expected_mount = _mount_expected_for(store_path, entries)
        # both are parents of the store, so the longer path is the deeper one
        self._unmounted = expected_mount if len(expected_mount) > len(present_mount) else ""

        fstab_mounts = {entry.directory.rstrip("/") for entry in entries}
        is_missing_in_fstab = self._disk.device and _is_missing_in_fstab(present_mount, fstab_mounts)
        if is_missing_in_fstab and not self._is_mounted_at_boot(present_mount, fstab_mounts):
            self._not_at_boot = present_mount

    def _is_mounted_at_boot(self, mount: str, fstab_mounts: Iterable[str]) -> bool:
        """Tell whether a systemd unit, the host of a container, or an fstab entry for a link mounts a directory."""
        name = mount_unit(mount)
        telltale_files = ["/run/systemd/container"]
        for folder in _UNIT_FOLDERS:
            telltale_files += (f"{folder}/{name}.mount", f"{folder}/{name}.automount")
        if any(self.files.kind(path) is not None for path in telltale_files):
            return True
        return any(str(self.files.resolve(Path(path))) == mount for path in fstab_mounts if path)

    def _leave_out(self, item: tuple[str, ...]) -> None:
        """Note what hung: the disk, the listing of an account, or the stream that follows ``previous_stream``."""
        match item:
            case ():
                self._has_disk_hung = True
            case (account,):
                self._hang_counts[account] += 1
            case (account, previous_stream):
                self._streams_before_hang.setdefault(account, set()).add(previous_stream)

    def _list_accounts(self) -> Evidence[tuple[str, ...]]:
        """List the accounts of the store. A store that does not exist yet in its store_dir has none."""
        self.files.read_ahead(self.path)
        names = self.files.list_directory(self.path, MAX_ENTRIES)
        if isinstance(names, Seen):
            return replace(names, value=self._read_config.once(names.value))
        if names.is_absence and self.files.kind(self.path.parent) == "directory":
            self._measured_path = self.path.parent
            return Seen((), str(self.path))
        return names

    def _is_read(self, account: str) -> bool:
        streams = self._streams_by_account.get(account)
        return streams is not None and not any(map(_is_unread, streams))

    def _read_account(self, reading: CurrentRead, account: str) -> tuple[StreamDirectory, ...] | None:
        """Return the stream directories of an account; ``None`` if their listing has timed out.

        If the listing fails otherwise, the result is one entry without a name, which has the reason. It is empty if
        the account has no streams folder, or is not a directory. ``reading`` gets the account and the start of the
        wait, so that another thread can notice a hang.
        """
        folder = f"{self.path}/{account}/streams"
        reading.item = (account,)
        reading.since = time.monotonic()
        streams = self._open_streams(account, folder)
        reading.since = None
        if isinstance(streams, Missing):
            if streams.state is EvidenceState.TIMED_OUT:
                return None
            is_unlisted = not streams.is_absence and self.files.kind(self.path / account) == "directory"
            return (StreamDirectory(account, "", None, streams.why),) if is_unlisted else ()
        # the same digest means the same meta.inf files, so an earlier result with that digest is reused
        parse_unless_cached = partial(self._parse_streams, reading, account, folder, streams.value)
        return self._read_config.account(account, streams.value.digest, parse_unless_cached)

    def _open_streams(self, account: str, folder: str) -> Evidence[AccountStreams]:
        """Return a reader that yields the meta.inf of each stream of an account, whose streams are in ``folder``.

        If the read of a stream has hung in an earlier attempt, that stream is not read again, and counts as timed
        out.
        """
        if account not in self._streams_before_hang:
            return self.files.read_streams(folder, META_LIMIT)
        names = self.files.list_directory(folder, MAX_ENTRIES)
        if isinstance(names, Missing):
            return names
        # A read that hangs never reports its stream. But streams are read in sorted order, so it is the one after
        # the last stream that was read.
        hung_names = {_name_after(previous, names.value) for previous in self._streams_before_hang[account]}
        read = partial(self._read_metas_except, folder, names.value, hung_names)
        return Seen(AccountStreams(b"", read), folder)

    def _read_metas_except(
        self, folder: str, names: Iterable[str], hung_names: set[str]
    ) -> Iterator[tuple[str, bytes | Missing]]:
        """Yield the name and the meta.inf of each stream in ``folder``, or why the file is missing.

        The streams in ``hung_names`` are not read. They come last, as timed out; an empty name stands for no stream.
        """
        readable_names = [name for name in names if name not in hung_names]
        metas = self.files.read_files(folder, [f"{name}/meta.inf" for name in readable_names], META_LIMIT)
        for name, meta in zip(readable_names, metas, strict=True):
            yield name, meta.value if isinstance(meta, Seen) else meta
        yield from ((name, Missing.of(Reason.READ_TIMED_OUT)) for name in hung_names if name)

    def _parse_streams(
        self, reading: CurrentRead, account: str, folder: str, streams: AccountStreams
    ) -> Iterator[StreamDirectory]:
        """Read and parse the meta.inf of each stream of an account, and return the streams sorted by name.

        While a file is awaited, ``reading`` has the stream before it and the start of the wait. If the file hangs,
        another thread can thus skip it, and the streams read so far can be reported.
        """
        directories: list[StreamDirectory] = []
        self._account_in_progress = account, directories
        reading.item = (account, "")
        reading.since = time.monotonic()
        for name, meta in streams.read():
            reading.since = None
            self._check(reading)  # raises if another thread has taken over
            if not name.startswith("."):  # half deleted: the server removes it at its next start
                directories.append(
                    _stream_directory(account, name, f"{folder}/{name}/meta.inf", meta, self._read_config)
                )
            reading.item = (account, name)
            reading.since = time.monotonic()
        reading.since = None
        return iter(sorted(directories, key=attrgetter("name")))

    def _reread_broken(self) -> None:
        """Read broken meta.inf files again: a file is briefly empty or short while the server overwrites it.

        A stream that is gone by then is dropped. One with a different flaw is changing, and does not count as broken.
        """
        broken = {
            account for account, streams in self._streams_by_account.items() if any(map(_needs_second_read, streams))
        }
        if broken:
            time.sleep(REREAD_AFTER_SECONDS)
        for account in broken:
            self._streams_by_account[account] = tuple(self._read_again(self._streams_by_account[account]))

    def _read_again(self, streams: Iterable[StreamDirectory]) -> Iterator[StreamDirectory]:
        """Yield the streams, with a second reading in place of each broken one. Omit those that are gone."""
        for stream in streams:
            path = stream.path(str(self.path))
            if not _needs_second_read(stream):
                yield stream
                continue
            kind = self.files.kind(path)
            if kind is None and not self._is_gone(path):
                # the host has stopped responding, so the first reading is unconfirmed
                yield replace(stream, is_broken=False)
            elif kind == "directory":
                yield self._second_reading(stream, path)

    def _second_reading(self, first: StreamDirectory, path: str) -> StreamDirectory:
        """Read a broken meta.inf again. If it has another flaw than at first, it is changing and not broken."""
        meta = self.files.read_file(f"{path}/meta.inf", META_LIMIT)
        content = meta.value if isinstance(meta, Seen) else meta
        second = _stream_directory(first.account, first.name, f"{path}/meta.inf", content, self._read_config)
        if second.config is None and second != first:
            second = replace(second, flaw=f"{path}/meta.inf changed while it was read", is_broken=False)
        is_empty = isinstance(meta, Missing) and meta.is_absence and not self._has_messages(path)
        return replace(second, is_empty=is_empty)

    def _is_gone(self, path: str) -> bool:
        listing = self.files.list_directory(path, MAX_ENTRIES)
        return isinstance(listing, Missing) and listing.is_absence

    def _has_messages(self, path: str) -> bool:
        names = self.files.list_directory(f"{path}/msgs", MAX_ENTRIES)
        return any(name.endswith(".blk") for name in names.value) if isinstance(names, Seen) else not names.is_absence


def _name_after(previous: str, sorted_names: Iterable[str]) -> str:
    """Return the first name that is greater than ``previous``; empty if there is none."""
    return next((name for name in sorted_names if name > previous), "")


def _is_unread(stream: StreamDirectory) -> bool:
    """Tell whether a stream's configuration was not read in time."""
    return stream.config is None and stream.flaw is None


def _needs_second_read(stream: StreamDirectory) -> bool:
    """Tell whether the meta.inf of a stream was invalid or unreadable, for another reason than encryption or time."""
    return stream.config is None and not stream.encrypted and bool(stream.name) and not _is_unread(stream)


def _stream_directory(
    account: str, name: str, file: str, meta: bytes | Missing, read_config: StreamConfigReader
) -> StreamDirectory:
    """Describe a stream's directory by the content of its meta.inf, or by the reason why that is missing."""
    if isinstance(meta, Missing):
        flaw = None if meta.state is EvidenceState.TIMED_OUT else meta.why  # a timeout is not a flaw of the file
        return StreamDirectory(account, name, None, flaw)
    try:
        config = read_config(meta, file)
    except FormatError as error:
        encrypted = isinstance(error, EncryptedMetaError)
        return StreamDirectory(account, name, None, str(error), encrypted=encrypted, is_broken=not encrypted)
    shared_name = config.name if config.name == name else name  # one string object for all nodes saves memory
    return StreamDirectory(account, shared_name, config, None)
