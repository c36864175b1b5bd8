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

from symphony_doctor.sources.bundles.manifest import (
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

_MAX_MANIFEST_BYTES: Final = 4 * 1024 * 1024
_MAX_FILES: Final = 10_000
_BLOCK_BYTES: Final = 1024 * 1024
_MAX_HEADER_BYTES: Final = 64 * 1024
"""Bytes allowed between two files, for tar headers and the read-ahead of ``tarfile``."""

_UNPACK_HINT: Final = "If it is an archive of a node directory, unpack it and use --node DIR"


Read: TypeAlias = Callable[[int], bytes]
Make: TypeAlias = Callable[[Read, int], Any]
"""Decodes the evidence, given a read function and the schema version. Raises ``BundleError``."""


Visit: TypeAlias = Callable[[str, bytes], None]
"""Receives the name and the content of each file of a bundle."""


def open_bundle(path: Path, make: Make, visit: Visit | None = None) -> tuple[Manifest, Any]:
    """Return the manifest and the snapshot of a bundle, after verifying every file against the manifest.

    ``make`` decodes the snapshot. ``visit`` receives each verified file. Raises ``BundleError`` if a file is damaged,
    missing or not in the manifest.
    """
    with _open_archive(path) as files:
        manifest = _read_leading_manifest(files)

        def decode_snapshot(read: Read) -> Any:  # noqa: ANN401
            return make(read, manifest.schema)

        unread_entries = {entry.name: entry for entry in manifest.files}
        snapshot = None
        for name, content in files:
            entry = unread_entries.pop(name, None)
            if entry is None:
                raise BundleError(f"{name} is not in its {MANIFEST}, or is in the archive twice")
            if name == SNAPSHOT:
                snapshot = _read_verified(content, entry, visit, decode_snapshot)
            else:
                _read_verified(content, entry, visit)
        if unread_entries:
            raise BundleError(f"{min(unread_entries)} from its {MANIFEST} is missing")
        if snapshot is None:
            raise BundleError(f"it has no {SNAPSHOT}")
        return manifest, snapshot


def read_small_file(path: Path, name: str, limit: int) -> tuple[Manifest, bytes | None]:
    """Return the manifest of a bundle, and the content of its file ``name``. Raises ``BundleError``.

    The content is ``None`` if the bundle lacks that file, or if the file has more than ``limit`` bytes.
    """
    with _open_archive(path) as files:
        manifest = _read_leading_manifest(files)
        if any(entry.name == name and entry.size <= limit for entry in manifest.files):
            for file_name, content in files:
                if file_name == name:
                    return manifest, content.read(limit)
        return manifest, None


@contextmanager
def _open_archive(path: Path) -> Iterator[Iterator[tuple[str, IO[bytes]]]]:
    """Open a .tar.gz file, and provide an iterator over the name and the content of each file in it.

    Any error in reading the archive, also within the caller's block, becomes a ``BundleError``.
    """
    try:
        with path.open("rb") as packed, gzip.open(packed, "rb") as file:
            kind = packing.packing_of(packed.peek(packing.HEAD))
            # None is an unknown format, which gzip then rejects with its own error
            if kind not in {"gzip", None}:
                raise BundleError(f"it is not a .tar.gz file, but packed with {kind}. {_UNPACK_HINT}")  # noqa: TRY301
            size = os.fstat(packed.fileno()).st_size
            yield _checked_files(_BoundedReader(cast("IO[bytes]", file)), size)
    except BundleError:
        raise
    except gzip.BadGzipFile:
        raise BundleError("it is not a .tar.gz file") from None
    except OSError as error:
        raise BundleError((error.strerror or "it cannot be read").lower()) from None
    except (tarfile.TarError, EOFError, zlib.error, ValueError, ArithmeticError, LookupError):
        raise BundleError("it is damaged or not a .tar.gz file") from None


def _read_leading_manifest(files: Iterator[tuple[str, IO[bytes]]]) -> Manifest:
    """Read the first file of an archive, which must be the manifest. Raises ``BundleError``."""
    name, content = next(files, ("", None))
    if name != MANIFEST or content is None:
        raise BundleError(f"its first file is not {MANIFEST}")
    data = content.read(_MAX_MANIFEST_BYTES + 1)
    if len(data) > _MAX_MANIFEST_BYTES:
        raise BundleError(f"{MANIFEST} has more than {_MAX_MANIFEST_BYTES:,} bytes")
    return read_manifest(data)


def _read_verified(
    content: IO[bytes], entry: FileEntry, visit: Visit | None, decode: Callable[[Read], Any] | None = None
) -> Any:  # noqa: ANN401
    """Read one file of a bundle, and verify its size and checksum against its manifest entry. Raises ``BundleError``.

    Return the file as ``decode`` parses it, or ``None`` without ``decode``. ``visit`` receives the verified content.
    Only for ``visit`` is the whole file held in memory.
    """
    hashing = _HashingReader(content)
    read: Read = hashing.read
    whole_content = b""
    if visit is not None:
        whole_content = b"".join(iter(lambda: hashing.read(_BLOCK_BYTES), b""))
        read = BytesIO(whole_content).read

    decoded = None
    decoding_error = None
    if decode is not None:
        try:
            decoded = decode(read)
        except BundleError as error:
            decoding_error = error
    while hashing.read(_BLOCK_BYTES):
        pass  # the checksum must also cover what the decoder has not read

    # report damage first, because it explains any decoding error
    if hashing.size != entry.size or hashing.digest.hexdigest() != entry.sha256:
        raise BundleError(f"{entry.name} does not match its {MANIFEST}: it is damaged or changed")
    if decoding_error is not None:
        raise decoding_error
    if visit is not None:
        visit(entry.name, whole_content)
    return decoded


def _checked_files(unpacked: _BoundedReader, packed_size: int) -> Iterator[tuple[str, IO[bytes]]]:
    """Yield the name and the content of each file in a tar stream. Raises ``BundleError`` if it is not a bundle.

    A bundle begins with its manifest, and has only regular files with expected names. The limits on the unpacked sizes
    grow with ``packed_size``, so that a small decompression bomb is refused early.
    """
    max_file_bytes = min(FILE_LIMIT, _size_limit(_FILE, packed_size))
    max_total_bytes = min(TOTAL_LIMIT, _size_limit(_TOTAL, packed_size))
    total_bytes = 0
    # stream mode reads each byte once, in order, and within the limit
    archive = tarfile.open(fileobj=cast("IO[bytes]", unpacked), mode="r|")  # noqa: SIM115 - it holds nothing that must be closed
    for index, member in enumerate(archive):
        _refuse_unexpected_member(member, index)
        total_bytes += member.size
        if member.size > max_file_bytes:
            raise BundleError(f"{member.name} would unpack to more than {max_file_bytes:,} bytes")
        if total_bytes > max_total_bytes:
            raise BundleError(f"it would unpack to more than {max_total_bytes:,} bytes")
        # the reader fails beyond its allowance of bytes, so raise that by this file and the next header
        unpacked.allow(member.size + _MAX_HEADER_BYTES)
        content = archive.extractfile(member)
        if content is None:
            raise BundleError(f"{member.name} has no content")
        yield member.name, content
    # allow for the blocks that end a tar archive
    unpacked.allow(2 * _MAX_HEADER_BYTES)
    _refuse_trailing_data(cast("IO[bytes]", archive.fileobj))


def _refuse_unexpected_member(member: tarfile.TarInfo, index: int) -> None:
    """Raise ``BundleError`` unless a member of a tar archive is a file that a bundle may have at position ``index``."""
    if index >= _MAX_FILES:
        raise BundleError(f"it contains more than {_MAX_FILES:,} files")
    if index == 0 and member.name != MANIFEST:
        raise BundleError(f"its first file is not {MANIFEST}. {_UNPACK_HINT}")
    if not is_safe_name(member.name):
        raise BundleError(f"it contains an unexpected file: {member.name[:60]!a}")
    if member.type not in {tarfile.REGTYPE, tarfile.AREGTYPE} or member.issparse():
        raise BundleError(f"{member.name} is not a regular file")


def _size_limit(rule: tuple[int, int], packed_size: int) -> int:
    base_bytes, bytes_per_packed_byte = rule
    return base_bytes + bytes_per_packed_byte * packed_size


def _refuse_trailing_data(after: IO[bytes]) -> None:
    """Read to the end of the archive, to detect truncation and data that the manifest does not cover."""
    try:
        rest = after.read(_MAX_HEADER_BYTES)
    except gzip.BadGzipFile:
        rest = b"no zeros"
    if len(rest) == _MAX_HEADER_BYTES or rest.strip(b"\0"):
        raise BundleError("it contains data after its last file")


class _HashingReader:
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


class _BoundedReader:
    """A stream that raises ``BundleError`` if more bytes are read than the sizes of its files explain.

    Without this limit, one tar header could exhaust the memory.
    """

    def __init__(self, file: IO[bytes]) -> None:
        self._file = file
        self._allowed_bytes = _MAX_HEADER_BYTES

    def allow(self, size: int) -> None:
        """Raise the limit by ``size`` bytes."""
        self._allowed_bytes += size

    def read(self, size: int) -> bytes:
        """Return the next bytes."""
        if self._allowed_bytes < 0:
            raise BundleError("a file header is too large")
        data = self._file.read(size)
        self._allowed_bytes -= len(data)
        return data
