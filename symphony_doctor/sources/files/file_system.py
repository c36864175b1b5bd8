"""The interface through which a node's files are read, locally or remotely, and its local implementation."""

from __future__ import annotations

import os
import stat
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from io import BytesIO
from pathlib import Path
from typing import BinaryIO, Final, Literal, Protocol, TypeAlias, TypeVar

from msgspec import Struct

from symphony_doctor.formats.fstab import is_read_only, mount_entries
from symphony_doctor.model.evidence import Evidence, Missing, Seen
from symphony_doctor.model.jetstream import Disk
from symphony_doctor.sources.deadline import Deadline, run_in_thread
from symphony_doctor.sources.files import reading as files
from symphony_doctor.sources.files.entries import PathEntry, local_entry
from symphony_doctor.sources.files.tree import Tree, local_tree

T = TypeVar("T")

Kind: TypeAlias = Literal["file", "directory", "other"]


MAX_ENTRIES: Final = 500_000
"""Entries of one directory."""


class AccountStreams(Struct, frozen=True):
    """The streams of one account. ``read`` returns the name and the ``meta.inf`` of each.

    Equal non-empty digests mean equal content, so a caller can reuse an earlier result and skip ``read``.
    """

    digest: bytes
    read: Callable[[], Iterable[tuple[str, bytes | Missing]]]


class UnreachedError(Exception):
    """The host is unreachable, or the connection broke. ``missing`` is the reason for all its files."""

    def __init__(self, missing: Missing) -> None:
        super().__init__(missing.why)
        self.missing = missing


class OpenLog(Struct, frozen=True):
    """A log that is open. Times are Unix seconds. Its functions raise ``OSError``."""

    is_regular: bool
    """it is a file, and not a FIFO or a device"""
    size: int
    """bytes at the time of opening"""
    written_at: float
    identity: tuple[int, int]
    """the same for one file under two names"""
    read: Callable[[int, int], bytes]
    """returns at most a number of bytes from an offset on; fewer at the end"""
    stream: Callable[[], BinaryIO]
    """opens the available bytes as a file; for a compressed log, that is the whole file"""
    close: Callable[[], None]
    offset: int = 0
    """the first byte that can be read: of a log on another host, only the end is fetched"""
    changed_at: float | None = None
    """the ctime of the file, which a copy does not preserve"""


def log_in_memory(end: bytes, size: int, inode: int, written_at: float = 0.0, *, is_regular: bool = True) -> OpenLog:
    """Return a log of ``size`` bytes, of which only the ``end`` can be read."""
    offset = size - len(end)

    def read(count: int, position: int) -> bytes:
        # callers always request the first bytes to detect compression, even if only the end is available
        return end[max(0, position - offset) : max(0, position - offset + count)]

    return OpenLog(is_regular, size, written_at, (0, inode), read, partial(BytesIO, end), lambda: None, offset)


class LogFiles(Protocol):
    """A source of log files."""

    def prepare_logs(self, paths: Sequence[Path], budget: int) -> None:
        """Announce the logs that are opened next, newest first. At most ``budget`` bytes are read in total."""

    def open_log(self, path: Path) -> OpenLog:
        """Open a log. Raises ``OSError`` or ``ValueError`` as ``os.open``."""


class FileSystem(ABC):
    """Read-only access to the files of a node. Only ``open_log`` and ``settle`` raise errors."""

    @abstractmethod
    def read_file(self, path: Path | str, limit: int) -> Evidence[bytes]:
        """Read a regular file of at most ``limit`` bytes."""

    @property
    def own_rights(self) -> FileSystem:
        """Return the same files with the doctor's rights instead of the service's, as for those of systemd."""
        return self

    def read_key(self, path: Path, limit: int) -> bytes | None:
        """Read a private key, or on another host only its public key; ``None`` if it is unknown.

        It is only compared with its certificate. That must work with a wrong owner too, so the doctor's rights apply.
        """
        content = self.own_rights.read_file(path, limit)
        return content.value if isinstance(content, Seen) else None

    def read_files(self, folder: Path | str, names: Sequence[str], limit: int) -> Iterator[Evidence[bytes]]:
        """Read many files below a folder, in order. Pass only names that no device has, such as ``meta.inf``."""
        return (self.read_file(f"{folder}/{name}", limit) for name in names)

    def read_streams(self, folder: str, limit: int) -> Evidence[AccountStreams]:
        """Read the ``meta.inf`` in each directory of a folder, in the order of their names."""
        listing = self.list_directory(folder, MAX_ENTRIES)
        if isinstance(listing, Missing):
            return listing
        stream_names = listing.value

        def read() -> Iterator[tuple[str, bytes | Missing]]:
            metas = self.read_files(folder, [f"{name}/meta.inf" for name in stream_names], limit)
            return zip(stream_names, (meta.value if isinstance(meta, Seen) else meta for meta in metas), strict=True)

        return Seen(AccountStreams(b"", read), folder)

    def read_ahead(self, store: Path) -> None:  # noqa: B027 - optional
        """Announce that the streams of all accounts in a store are read next, sorted by account."""

    def give_way(self) -> None:  # noqa: B027 - optional
        """Let other readers on the same machine run. Call it between the files of a long read."""

    @abstractmethod
    def list_directory(self, path: Path | str, limit: int) -> Evidence[tuple[str, ...]]:
        """Return the sorted names in a directory, refusing one with more than ``limit`` entries."""

    @abstractmethod
    def kind(self, path: Path | str) -> Kind | None:
        """Return the file type at a path, following links; ``None`` if it is missing or inaccessible."""

    @abstractmethod
    def exists(self, path: Path | str) -> bool:
        """Tell whether a path exists, even as a dangling link."""

    @abstractmethod
    def resolve(self, path: Path) -> Path:
        """Return the path without links, as far as it exists."""

    @abstractmethod
    def written_at(self, path: Path) -> float | None:
        """Return the modification time of a file that was read, in Unix seconds; ``None`` if it is unknown."""

    @abstractmethod
    def entry(self, path: Path) -> PathEntry | None:
        """Return the type, mode and owner at a path, without following a link; ``None`` if they are unknown."""

    def changed_at(self, path: Path) -> float | None:  # noqa: ARG002 - optional
        """Return when the content, the owner or the mode at a path last changed, in Unix seconds, if that is known."""
        return None

    def reading_user(self) -> int | None:
        """Return the user of the shell that reads the files; ``None`` without a shell."""
        return None

    def tree(self, path: Path) -> Tree | None:  # noqa: ARG002 - optional
        """Return all that is below a directory; ``None`` if that is unknown."""
        return None

    @abstractmethod
    def disk(self, path: Path) -> Disk | None:
        """Return the file system that a directory is on; ``None`` if it is unknown."""

    def prepare_logs(self, paths: Sequence[Path], budget: int) -> None:  # noqa: B027 - optional
        """Announce the logs that are opened next, as in ``LogFiles``."""

    @abstractmethod
    def open_log(self, path: Path) -> OpenLog:
        """Open a log. Raises ``OSError`` or ``ValueError`` as ``os.open``."""

    async def settle(self, work: Callable[[], T], deadline: Deadline) -> T:
        """Run ``work``, a blocking function that reads these files. Several calls may run concurrently.

        A remote file system calls ``work`` repeatedly, until all files that it needs are fetched. Raises
        ``TimeoutError``, or ``UnreachedError`` if the host is unreachable.
        """
        # in a thread, so that a hung file system can be abandoned
        return await run_in_thread(work, deadline)


def shared_directory(kind: str, source: str, mounted_at: str, path: str) -> str:
    """Return a directory's path on its NFS server, which is the same on each host; empty for other file systems.

    ``source`` is the mount source, ``HOST:/PATH``. Other network file systems do not report which subdirectory a
    container has mounted.
    """
    inside = f"{path.rstrip('/')}/".removeprefix(f"{mounted_at.rstrip('/')}/")
    is_nfs = kind.startswith("nfs") and ":/" in source
    return f"{source.rstrip('/')}/{inside}".rstrip("/") if is_nfs and not inside.startswith("/") else ""


def device_of(source: str) -> str:
    """Return the device of a file system; nothing if it has none, as in memory or on the network."""
    return source if source.startswith("/dev/") else ""


def inode_of(number: int, changed_at: int, source: str) -> str:
    """Return an identifier of a directory that is the same on all hosts; empty unless a file server has it.

    ``changed_at`` is in nanoseconds. A server changes its store at each start, so that a copied disk has another time.
    """
    # tmpfs, overlays and ZFS count their inodes alike, and replicas change their stores in the same tick of the clock
    is_on_server = not device_of(source) and (":" in source or source.startswith("//") or source == "ceph-fuse")
    return f"{number} {changed_at}" if changed_at % 1_000_000_000 and is_on_server else ""


def _local_mount(path: Path) -> tuple[str, str, str]:
    """Return the path on an NFS server, the mount point and the mount source for a path on this machine.

    The first is empty on other file systems. All three are empty if the mounts cannot be read.
    """
    try:
        real = os.path.realpath(path)
        table = Path("/proc/self/mounts").read_text(encoding="utf-8", errors="replace")
    except (OSError, ValueError):
        return "", "", ""
    mounts_above = [mount for mount in mount_entries(table) if f"{real}/".startswith(f"{mount.directory.rstrip('/')}/")]
    if not mounts_above:
        return "", "", ""
    # of several mounts on one directory, the last hides the others
    deepest = max(reversed(mounts_above), key=lambda mount: len(mount.directory))
    share = shared_directory(deepest.kind, deepest.source, deepest.directory, real)
    return share, deepest.directory, deepest.source


def _is_file_system_read_only(mount_point: str) -> bool:
    try:
        return is_read_only(Path("/proc/self/mountinfo").read_text(encoding="utf-8", errors="replace"), mount_point)
    except OSError:
        return False


def _local_inode(path: Path, source: str) -> str:
    try:
        status = path.stat()
    except OSError:
        return ""
    return inode_of(status.st_ino, status.st_ctime_ns, source)


class LocalFiles(FileSystem):
    """The files of this machine."""

    exists = staticmethod(os.path.lexists)

    @property
    def credentials(self) -> tuple[int, ...]:
        """Return the user and then the groups whose rights apply; nothing for the doctor's own."""
        return ()

    def read_files(self, folder: Path | str, names: Sequence[str], limit: int) -> Iterator[Evidence[bytes]]:
        """Read many files below a folder, which is opened only once."""
        return files.read_files(folder, names, limit)

    def read_file(self, path: Path | str, limit: int) -> Evidence[bytes]:
        """Read a regular file of at most ``limit`` bytes."""
        return files.read_file(path, limit)

    def list_directory(self, path: Path | str, limit: int) -> Evidence[tuple[str, ...]]:
        """Return the sorted names in a directory."""
        return files.list_directory(path, limit)

    @contextmanager
    def opened(self, folder: Path) -> Iterator[int]:
        """Provide the descriptor of a directory. Raises as ``os.open`` does."""
        handle = files.open_for_reading(folder, os.O_DIRECTORY)
        try:
            yield handle
        finally:
            os.close(handle)

    def kind(self, path: Path | str) -> Kind | None:
        """Return the file type at a path, following links."""
        try:
            mode = os.stat(path).st_mode  # noqa: PTH116 - creating a Path costs more than the call
        except (OSError, ValueError):
            return None
        if stat.S_ISDIR(mode):
            return "directory"
        return "file" if stat.S_ISREG(mode) else "other"

    def resolve(self, path: Path) -> Path:
        """Return the path without links."""
        try:
            return path.resolve()
        except (OSError, RuntimeError):  # Python 3.11 and 3.12 raise for a loop of links
            return path

    def written_at(self, path: Path) -> float | None:
        """Return when a file was last written, in Unix seconds."""
        try:
            return float(int(path.stat().st_mtime))  # whole seconds, as tar reports for remote hosts
        except (OSError, ValueError):
            return None

    def entry(self, path: Path) -> PathEntry | None:
        """Return the type, mode and owner at a path."""
        return local_entry(str(path))

    def changed_at(self, path: Path) -> float | None:
        """Return when the content, the owner or the mode at a path last changed."""
        try:
            return path.stat().st_ctime
        except (OSError, ValueError):
            return None

    def tree(self, path: Path) -> Tree | None:
        """Return all that is below a directory."""
        try:
            with self.opened(path) as directory:
                return local_tree(directory)
        except (OSError, ValueError):
            return None

    def disk(self, path: Path) -> Disk | None:
        """Return the file system that a directory is on."""
        try:
            status = os.statvfs(path)
        except OSError:
            return None
        # as in df, the blocks reserved for root are neither used nor free
        usable_blocks = status.f_blocks - status.f_bfree + status.f_bavail
        size = usable_blocks * status.f_frsize
        free = status.f_bavail * status.f_frsize
        path_on_nfs_server, mount_point, mount_source = _local_mount(path)
        return Disk(
            size=size,
            free=free,
            share=path_on_nfs_server,
            files=status.f_files,
            free_files=status.f_favail,
            mount=mount_point,
            device=device_of(mount_source),
            inode=_local_inode(path, mount_source),
            # the flag is also set by a read-only view of a writable file system
            is_read_only=bool(status.f_flag & os.ST_RDONLY) and _is_file_system_read_only(mount_point),
        )

    def open_log(self, path: Path) -> OpenLog:
        """Open a log without blocking, even if it is a FIFO."""
        return log_of(files.open_for_reading(path))


def log_of(handle: int) -> OpenLog:
    """Return the log behind a descriptor, which it then owns. Raises ``OSError``."""
    try:
        status = os.fstat(handle)
    except OSError:
        os.close(handle)
        raise

    def stream() -> BinaryIO:
        whole = os.fdopen(os.dup(handle), "rb")
        whole.seek(0)
        return whole

    return OpenLog(
        is_regular=stat.S_ISREG(status.st_mode),
        size=status.st_size,
        written_at=status.st_mtime,
        identity=(status.st_dev, status.st_ino),
        read=partial(os.pread, handle),
        stream=stream,
        close=partial(os.close, handle),
        changed_at=status.st_ctime,
    )


LOCAL: Final = LocalFiles()
