"""Detection of compressed files and archives by their first bytes, and unpacking of those with one file."""

from __future__ import annotations

import errno
import importlib
from collections.abc import Generator
from typing import IO, Final, cast

HEAD: Final = 512
"""Leading bytes of a file that are needed to detect its format."""

SUFFIXES: Final = (".gz", ".bz2", ".xz", ".zst", ".zip")
"""File name suffixes of the formats that can be unpacked."""

_MAGIC_BYTES: Final = {
    "gzip": (b"\x1f\x8b",),
    "bzip2": tuple(b"BZh%d" % level for level in range(1, 10)),
    "xz": (b"\xfd7zXZ\0",),
    "zstd": (b"\x28\xb5\x2f\xfd",),
    "zip": (b"PK\x03\x04", b"PK\x05\x06"),
    "lz4": (b"\x04\x22\x4d\x18",),
    "7z": (b"7z\xbc\xaf\x27\x1c",),
    "rar": (b"Rar!\x1a\x07",),
    "compress": (b"\x1f\x9d",),
}
# zstd is part of Python since 3.14, and a Python may be built without any of the others
_MODULES: Final = {"gzip": "gzip", "bzip2": "bz2", "xz": "lzma", "zstd": "compression.zstd"}
_TAR_MAGIC_OFFSET: Final = 257


def packing_of(head: bytes) -> str | None:
    """Return the name of the compression or archive format that a file begins with."""
    if head.startswith((b"ustar\0", b"ustar  \0"), _TAR_MAGIC_OFFSET):
        return "tar"
    return next((name for name, prefixes in _MAGIC_BYTES.items() if head.startswith(prefixes)), None)


def refusal(why: str) -> OSError:
    """Return the error for a file that is not unpacked."""
    return OSError(errno.ENOTSUP, f"{why}; unpack it first")


def unpack(packed: IO[bytes], packing: str, size: int) -> Generator[bytes]:
    """Yield the unpacked content of a file in the format ``packing``, in blocks of ``size`` bytes.

    Raises ``EOFError`` if the file is damaged, and ``OSError`` if its format is not supported or it is packed twice.
    """
    try:
        with _open_unpacked(packed, packing) as file:
            block = file.read(size)
            if (inner := packing_of(block)) is not None:
                raise refusal(f"it is packed with {inner} and {packing}")  # noqa: TRY301
            while block:
                yield block
                block = file.read(size)
    except Exception as error:  # each library has errors of its own, without a common base
        # ENOTSUP is the code of the doctor's own refusal, which must not be reported as damage
        if isinstance(error, OSError) and error.errno == errno.ENOTSUP:
            raise
        raise EOFError from error


def _open_unpacked(packed: IO[bytes], packing: str) -> IO[bytes]:
    if packing == "zip":
        return _only_file(packed)
    try:
        module = importlib.import_module(_MODULES[packing])
    except (KeyError, ImportError):
        raise refusal(f"it is packed with {packing}") from None
    return cast("IO[bytes]", module.open(packed, "rb"))


def _only_file(packed: IO[bytes]) -> IO[bytes]:
    """Open the one file in a zip archive. Raises ``OSError`` if there are more, or if it cannot be unpacked safely."""
    import zipfile  # noqa: PLC0415 - only where there is such a file

    archive = zipfile.ZipFile(packed)
    # macOS adds the attributes of each file as another one
    files = [info for info in archive.infolist() if not info.is_dir() and not info.filename.startswith("__MACOSX/")]
    if len(files) != 1:
        raise refusal(f"it is a zip archive of {len(files)} files")
    (file,) = files
    is_encrypted = file.flag_bits & 1
    # zipfile unpacks other methods without a bound on memory
    has_safe_method = file.compress_type in {zipfile.ZIP_STORED, zipfile.ZIP_DEFLATED}
    if is_encrypted or not has_safe_method:
        raise refusal("it is a zip archive with a password or an unusual compression")
    return archive.open(file)
