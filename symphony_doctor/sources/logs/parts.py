"""The end of a log file that a budget allows, block by block; compressed ones are unpacked."""

from __future__ import annotations

import codecs
import errno
from collections import deque
from collections.abc import Callable, Generator, Iterator
from contextlib import closing, suppress
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple

from msgspec import Struct
from msgspec.structs import replace

from symphony_doctor.formats.encodings import wide_encoding
from symphony_doctor.formats.logs.lines import LogClock, read_line
from symphony_doctor.sources.deadline import Deadline
from symphony_doctor.sources.files import packed
from symphony_doctor.sources.files.file_system import LOCAL, LogFiles, OpenLog

LIMIT: Final = 64 * 1024
"""Most bytes that ``tail_of`` reads without ``since``."""

SINCE_LIMIT: Final = 8 * 1024 * 1024
"""Most bytes that ``tail_of`` reads with ``since``."""


def tail_of(path: Path, since: float | None = None, files: LogFiles = LOCAL, limit: int = 0) -> str | None:
    """Return the last whole lines of a log, unmasked; ``None`` if it is compressed, gone, or not a file.

    At most ``limit`` bytes are read from the end. With ``since`` (Unix seconds), the lines before that time are
    dropped. A ``limit`` of 0 selects the default: ``LIMIT``, or ``SINCE_LIMIT`` with ``since``.
    """
    if path.suffix in packed.SUFFIXES:
        return None
    try:
        log = files.open_log(path)
    except (OSError, ValueError):
        return None
    limit = limit or (LIMIT if since is None else SINCE_LIMIT)
    try:
        data = _read_last_lines(log, limit)
    except OSError:
        return None
    finally:
        log.close()
    if data is None:
        return None
    if since is not None:
        data = _lines_since(data, since, LogClock(written_at=log.written_at))
    return data.decode("utf-8", "replace")


def _read_last_lines(log: OpenLog, limit: int) -> bytes | None:
    """Return the whole lines in the last ``limit`` bytes of a log, as UTF-8; ``None`` unless it is a plain file."""
    if not log.is_regular:
        return None
    head = log.read(packed.HEAD, 0)
    if packed.packing_of(head) is not None:
        return None
    start = max(0, log.size - limit)
    encoding = wide_encoding(head)
    if encoding is not None:
        # convert UTF-16 and UTF-32: the caller masks secrets, and would not find them between the zero bytes
        data = b"".join(_as_utf_8(_read_blocks(log, start - start % _UNIT, log.size), encoding))
    else:
        data = log.read(limit, start)
    if not start:
        return data
    # a line that is cut off could be the rest of a secret
    _cut_line, _, whole_lines = data.partition(b"\n")
    return whole_lines


def _lines_since(data: bytes, since: float, clock: LogClock) -> bytes:
    """Return the data from the first line that was written at ``since`` or later."""
    offset = 0
    for line in data.splitlines(keepends=True):
        written_at = read_line(line, clock).at
        if written_at is not None and written_at >= since:
            return data[offset:]
        offset += len(line)
    return b""


UNPACKED_LIMIT: Final = 256 * 1024 * 1024
"""Largest unpacked size of a compressed log. A larger one is skipped, because its end is not reached."""

TAIL: Final = 512 * 1024
"""Bytes that are read from the end of a log when time is short."""

BLOCK: Final = 256 * 1024

_UNIT: Final = 4
"""Text in UTF-16 or UTF-32 can be read from each multiple of this offset."""


class LogPart(Struct, frozen=True):
    """A file, or the end of it: from ``offset`` to ``size``. ``blocks`` gives its bytes from an offset on."""

    path: Path
    offset: int
    size: int
    written_at: float
    blocks: Callable[[int], Iterator[bytes]]

    def tail(self) -> LogPart:
        """Return the last ``TAIL`` bytes of it."""
        return replace(self, offset=max(self.offset, self.size - TAIL))


class SelectedPart(NamedTuple):
    """The ``part`` of a log file that is read, its ``size`` in bytes, and whether it is the whole file."""

    part: LogPart
    size: int
    is_whole: bool


def log_part_of(path: Path, log: OpenLog, max_bytes: int, deadline: Deadline) -> SelectedPart:
    """Select the last ``max_bytes`` of a log file, and return them as a reader of blocks with their offset and size.

    A compressed file is unpacked at once, and its end is held in memory. A plain file is read only when the blocks
    are requested. Text in UTF-16 or UTF-32 is converted to UTF-8.
    """
    head = log.read(packed.HEAD, 0)
    packing = packed.packing_of(head)
    blocks: Callable[[int], Iterator[bytes]]
    if packing is not None:
        end = _unpack_end(log, packing, max_bytes, deadline)
        head = end.head
        offset = end.offset
        size = offset + sum(map(len, end.blocks))
        is_whole = end.is_whole
        blocks = partial(_blocks_from, end.blocks, offset)
    else:
        size = log.size
        offset = max(0, size - max_bytes)
        is_whole = offset == 0
        blocks = partial(_read_blocks, log, end=size)
    encoding = wide_encoding(head)
    if encoding is not None:
        offset -= offset % _UNIT  # round down to a multiple of 4 bytes, where such text can be decoded
        blocks = partial(_converted_blocks, blocks, encoding)
    return SelectedPart(LogPart(path, offset, size, log.written_at, blocks), size - offset, is_whole)


def whole_log(path: Path, log: OpenLog) -> SelectedPart:
    """Select all that is available of a log file, and return it as a reader of blocks with its offset and size.

    A compressed file is unpacked while it is read. Text in UTF-16 or UTF-32, which the first bytes (``head``)
    reveal, is converted to UTF-8.
    """
    head = log.read(packed.HEAD, 0)
    packing = packed.packing_of(head)
    blocks: Callable[[int], Iterator[bytes]] = partial(_read_blocks, log, end=log.size)
    if packing is not None:
        blocks = partial(_unpack_blocks, log, packing)
        with closing(_unpack_blocks(log, packing, 0)) as unpacked:
            head = next(unpacked, b"")
    encoding = wide_encoding(head)
    if encoding is not None:
        blocks = partial(_converted_blocks, blocks, encoding)
    # of a remote file, only the bytes from ``log.offset`` on were fetched; round that up to a whole character
    offset = (log.offset + _UNIT - 1) // _UNIT * _UNIT
    return SelectedPart(LogPart(path, offset, log.size, log.written_at, blocks), log.size - offset, offset == 0)


def _converted_blocks(blocks: Callable[[int], Iterator[bytes]], encoding: str, offset: int) -> Iterator[bytes]:
    """Return the blocks of a text in UTF-16 or UTF-32 as UTF-8, from the character at ``offset`` on."""
    return _as_utf_8(blocks(offset - offset % _UNIT), encoding)


def _unpack_blocks(log: OpenLog, packing: str, _offset: int) -> Generator[bytes]:
    """Yield what a compressed file contains, up to its first damage."""
    with log.stream() as file, closing(packed.unpack(file, packing, BLOCK)) as blocks, suppress(EOFError):
        yield from blocks


def _read_blocks(log: OpenLog, offset: int, end: int) -> Iterator[bytes]:
    """Yield blocks up to ``end``, the size at opening. A growing log would otherwise never end."""
    while offset < end and (block := log.read(min(BLOCK, end - offset), offset)):
        offset += len(block)
        yield block


def _as_utf_8(blocks: Iterator[bytes], encoding: str) -> Iterator[bytes]:
    """Convert UTF-16 or UTF-32 to UTF-8. PowerShell writes UTF-16 when output is redirected to a file."""
    decoder = codecs.getincrementaldecoder(encoding)("replace")
    for block in blocks:
        yield decoder.decode(block).removeprefix("\ufeff").encode("utf-8", "replace")


def _blocks_from(blocks: deque[bytes], block_start: int, offset: int) -> Iterator[bytes]:
    """Yield the bytes from ``offset`` on, out of ``blocks`` in memory, the first of which is at ``block_start``."""
    for block in blocks:
        if block_start + len(block) > offset:
            yield block[max(0, offset - block_start) :]
        block_start += len(block)


class _UnpackedEnd(NamedTuple):
    """The last ``blocks`` of a compressed file, which begin at ``offset``. ``head`` is the beginning of the file."""

    blocks: deque[bytes]
    offset: int
    is_whole: bool
    head: bytes


def _unpack_end(log: OpenLog, packing: str, max_bytes: int, deadline: Deadline) -> _UnpackedEnd:
    """Unpack a compressed log, and keep only its last blocks, up to ``max_bytes``.

    A compressed file can be read only from its beginning, so older blocks are dropped as newer ones arrive. Of a
    damaged file, return what could be unpacked. Raise ``OSError`` if that is nothing, or if the file is too large,
    and ``TimeoutError`` at the deadline.
    """
    last_blocks: deque[bytes] = deque()
    total_bytes = bytes_in_memory = 0
    is_damaged = False
    head = b""
    with log.stream() as file, closing(packed.unpack(file, packing, BLOCK)) as blocks:
        try:
            for block in blocks:
                if deadline.remaining <= 0:
                    raise TimeoutError
                head = head or block[: packed.HEAD]
                last_blocks.append(block)
                total_bytes += len(block)
                bytes_in_memory += len(block)
                while bytes_in_memory > max_bytes:
                    bytes_in_memory -= len(last_blocks.popleft())
                if total_bytes > UNPACKED_LIMIT:
                    raise packed.refusal(f"it contains more than {UNPACKED_LIMIT:,} bytes")
        except EOFError:
            if not total_bytes:
                raise OSError(errno.EIO, f"it is a damaged {packing} file") from None
            is_damaged = True
    offset = total_bytes - bytes_in_memory
    return _UnpackedEnd(last_blocks, offset, is_whole=not is_damaged and offset == 0, head=head)
