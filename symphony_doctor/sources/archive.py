"""Streaming reader of support bundles. It limits memory use and writes nothing to disk.

The limit of the unpacked size depends on the size of the archive. Real bundles compress to a tenth, so one that expands
a thousand times is a decompression bomb.
"""

from __future__ import annotations

import gzip
import hashlib
import os
import tarfile
import zlib
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from io import BytesIO
from pathlib import Path
from typing import IO, Any, Final, TypeAlias, cast

from symphony_doctor.bundles.manifest import (
    MANIFEST,
    SNAPSHOT,
    BundleError,
    FileEntry,
    Manifest,
    is_safe_name,
    read_manifest,
)
from symphony_doctor.sources.files import packed as packing

_MB: Final = 1024 * 1024

FILE_LIMIT: Final = 1024 * _MB
"""Largest unpacked size of one file, in bytes."""

TOTAL_LIMIT: Final = 2 * FILE_LIMIT
"""Largest unpacked size of all files, in bytes."""

# Evidence is packed to a tenth, logs that repeat themselves to a thirtieth.
_FILE: Final = (10 * _MB, 16)
_TOTAL: Final = (16 * _MB, 40)
"""Limits of the unpacked size: a base in bytes, and the further bytes allowed per byte of the archive."""

_MANIFEST_LIMIT: Final = 4 * 1024 * 1024
_MAX_FILES: Final = 10_000
_BLOCK: Final = 1024 * 1024
_HEADERS: Final = 64 * 1024
"""Bytes allowed between two files, for tar headers and the read-ahead of ``tarfile``."""

_UNPACK: Final = "If it is an archive of a node directory, unpack it and use --node DIR"


Read: TypeAlias = Callable[[int], bytes]
Make: TypeAlias = Callable[[Read, int], Any]
"""Decodes the evidence, given a read function and the schema version. Raises ``BundleError``."""


Visit: TypeAlias = Callable[[str, bytes], None]
"""Receives the name and the content of each file of a bundle."""


def open_bundle(path: Path, make: Make, visit: Visit | None = None) -> tuple[Manifest, Any]:
    """Return the manifest and the evidence, after comparing every file with the manifest. Raises ``BundleError``."""
    with _opened(path) as files:
        return _compared(files, make, visit)


def read_small_file(path: Path, name: str, limit: int) -> tuple[Manifest, bytes | None]:
    """Return the manifest and one file, if the bundle has it in at most ``limit`` bytes. Raises ``BundleError``."""
    with _opened(path) as files:
        manifest = _manifest(files)
        entry = next((entry for entry in manifest.files if entry.name == name and entry.size <= limit), None)
        for found, content in files if entry is not None else ():
            if found == name:
                return manifest, content.read(limit)
        return manifest, None


@contextmanager
def _opened(path: Path) -> Iterator[Iterator[tuple[str, IO[bytes]]]]:
    """Provide the files of an archive. An error in reading them becomes a ``BundleError``."""
    try:
        with path.open("rb") as packed, gzip.open(packed, "rb") as file:
            if (kind := packing.packing_of(packed.peek(packing.HEAD))) not in {"gzip", None}:
                raise BundleError(f"it is not a .tar.gz file, but packed with {kind}. {_UNPACK}")  # noqa: TRY301
            size = os.fstat(packed.fileno()).st_size
            yield _files(_Bounded(cast("IO[bytes]", file)), size)
    except BundleError:
        raise
    except gzip.BadGzipFile:
        raise BundleError("it is not a .tar.gz file") from None
    except OSError as error:
        raise BundleError((error.strerror or "it cannot be read").lower()) from None
    except (tarfile.TarError, EOFError, zlib.error, ValueError, ArithmeticError, LookupError):
        raise BundleError("it is damaged or not a .tar.gz file") from None


def _manifest(files: Iterator[tuple[str, IO[bytes]]]) -> Manifest:
    name, content = next(files, ("", None))
    if name != MANIFEST or content is None:
        raise BundleError(f"its first file is not {MANIFEST}")
    data = content.read(_MANIFEST_LIMIT + 1)
    if len(data) > _MANIFEST_LIMIT:
        raise BundleError(f"{MANIFEST} has more than {_MANIFEST_LIMIT:,} bytes")
    return read_manifest(data)


def _compared(files: Iterator[tuple[str, IO[bytes]]], make: Make, visit: Visit | None) -> tuple[Manifest, Any]:
    manifest = _manifest(files)
    expected = {each.name: each for each in manifest.files}
    snapshot = None
    for name, content in files:
        entry = expected.pop(name, None)
        if entry is None:
            raise BundleError(f"{name} is not in its {MANIFEST}, or is in the archive twice")
        made = _made(content, entry, (lambda read: make(read, manifest.schema)) if name == SNAPSHOT else None, visit)
        snapshot = made if name == SNAPSHOT else snapshot
    if expected:
        raise BundleError(f"{min(expected)} from its {MANIFEST} is missing")
    if snapshot is None:
        raise BundleError(f"it has no {SNAPSHOT}")
    return manifest, snapshot


def _made(content: IO[bytes], entry: FileEntry, make: Callable[[Read], Any] | None, visit: Visit | None) -> Any:  # noqa: ANN401
    """Read a whole file, verify it against its manifest entry, and return the result of ``make``, if any."""
    hashed = _Hashed(content)
    read: Read = hashed.read
    data = b""
    made = None
    problem = None
    if visit is not None:
        data = b"".join(iter(lambda: hashed.read(_BLOCK), b""))
        read = BytesIO(data).read
    try:
        made = make(read) if make is not None else None
    except BundleError as error:
        problem = error
    while hashed.read(_BLOCK):
        pass
    # report damage first, because it explains any decoding error
    if (hashed.size, hashed.digest.hexdigest()) != (entry.size, entry.sha256):
        raise BundleError(f"{entry.name} does not match its {MANIFEST}: it is damaged or changed")
    if problem is not None:
        raise problem
    if visit is not None:
        visit(entry.name, data)
    return made


def _files(unpacked: _Bounded, size: int) -> Iterator[tuple[str, IO[bytes]]]:
    most, most_of_all = (least + times * size for least, times in (_FILE, _TOTAL))
    total = 0
    # stream mode reads each byte once, in order, and within the limit
    archive = tarfile.open(fileobj=cast("IO[bytes]", unpacked), mode="r|")  # noqa: SIM115 - it holds nothing that must be closed
    for count, member in enumerate(archive):
        if count >= _MAX_FILES:
            raise BundleError(f"it contains more than {_MAX_FILES:,} files")
        if count == 0 and member.name != MANIFEST:
            raise BundleError(f"its first file is not {MANIFEST}. {_UNPACK}")
        if not is_safe_name(member.name):
            raise BundleError(f"it contains an unexpected file: {member.name[:60]!a}")
        if member.type not in {tarfile.REGTYPE, tarfile.AREGTYPE} or member.issparse():
            raise BundleError(f"{member.name} is not a regular file")
        total += member.size
        if member.size > min(FILE_LIMIT, most):
            raise BundleError(f"{member.name} would unpack to more than {min(FILE_LIMIT, most):,} bytes")
        if total > min(TOTAL_LIMIT, most_of_all):
            raise BundleError(f"it would unpack to more than {min(TOTAL_LIMIT, most_of_all):,} bytes")
        unpacked.allow(member.size + _HEADERS)
        content = archive.extractfile(member)
        if content is None:
            raise BundleError(f"{member.name} has no content")
        yield member.name, content
    unpacked.allow(2 * _HEADERS)
    _refuse_more(cast("IO[bytes]", archive.fileobj))


def _refuse_more(after: IO[bytes]) -> None:
    """Read to the end of the archive, to detect truncation and data that the manifest does not cover."""
    try:
        rest = after.read(_HEADERS)
    except gzip.BadGzipFile:
        rest = b"no zeros"
    if len(rest) == _HEADERS or rest.strip(b"\0"):
        raise BundleError("it contains data after its last file")


class _Hashed:
    """A file wrapper that computes the size and the SHA-256 digest of the bytes read."""

    def __init__(self, content: IO[bytes]) -> None:
        self._content = content
        self.size = 0
        self.digest = hashlib.sha256()

    def read(self, size: int) -> bytes:
        """Return the next bytes."""
        block = self._content.read(size)
        self.size += len(block)
        self.digest.update(block)
        return block


class _Bounded:
    """A stream that raises ``BundleError`` if more bytes are read than the sizes of its files explain.

    Without this limit, one tar header could exhaust the memory.
    """

    def __init__(self, file: IO[bytes]) -> None:
        self._file = file
        self._left = _HEADERS

    def allow(self, size: int) -> None:
        """Raise the limit by ``size`` bytes."""
        self._left += size

    def read(self, size: int) -> bytes:
        """Return the next bytes."""
        if self._left < 0:
            raise BundleError("a file header is too large")
        data = self._file.read(size)
        self._left -= len(data)
        return data
