"""The end of a log file that a budget allows, block by block; compressed ones are unpacked."""

from __future__ import annotations

import codecs
import errno
from collections import deque
from collections.abc import Callable, Generator, Iterator
from contextlib import closing, suppress
from functools import partial
from pathlib import Path
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from symphony_doctor.formats.encodings import wide_encoding
from symphony_doctor.formats.logs.lines import Clock, read_line
from symphony_doctor.sources.deadline import Deadline
from symphony_doctor.sources.files import packed
from symphony_doctor.sources.files.file_system import LOCAL, LogFiles, OpenLog

LIMIT: Final = 64 * 1024
"""Most bytes that ``tail_of`` reads without ``since``."""

SINCE_LIMIT: Final = 8 * 1024 * 1024
"""Most bytes that ``tail_of`` reads with ``since``."""


def tail_of(path: Path, since: float | None = None, files: LogFiles = LOCAL, limit: int = 0) -> str | None:
    """Return the last whole lines of a log, unmasked; ``None`` where it is packed, gone, or no file.

    With ``since`` (Unix seconds) all lines from that time on, as far as ``SINCE_LIMIT`` allows. ``limit``
    replaces that number of bytes.
    """
    if path.suffix in packed.SUFFIXES:
        return None
    try:
        log = files.open_log(path)
    except (OSError, ValueError):
        return None
    try:
        if not log.is_regular:
            return None
        head = log.read(packed.HEAD, 0)
        if packed.packing_of(head) is not None:
            return None
        limit = limit or (LIMIT if since is None else SINCE_LIMIT)
        start = max(0, log.size - limit)
        if (encoding := wide_encoding(head)) is not None:
            # secrets are masked in the text, and would not be found between zero bytes
            data = b"".join(_as_utf_8(_blocks(log, start - start % _UNIT, log.size), encoding))
        else:
            data = log.read(limit, start)
    except OSError:
        return None
    finally:
        log.close()
    # a line that is cut off could be the rest of a secret
    whole = data.partition(b"\n")[2] if start else data
    if since is not None:
        whole = _from(whole, since, Clock(written_at=log.written_at))
    return whole.decode("utf-8", "replace")


def _from(data: bytes, since: float, clock: Clock) -> bytes:
    """Return the data from the first line that was written at ``since`` or later."""
    place = 0
    for line in data.splitlines(keepends=True):
        at = read_line(line, clock).at
        if at is not None and at >= since:
            return data[place:]
        place += len(line)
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


def log_part_of(path: Path, log: OpenLog, left: int, deadline: Deadline) -> tuple[LogPart, int, bool]:
    """Return the end of a file that the budget allows, its size, and whether it is the whole file."""
    head = log.read(packed.HEAD, 0)
    blocks: Callable[[int], Iterator[bytes]]
    if (packing := packed.packing_of(head)) is not None:
        kept, offset, whole, head = _unpacked(log, packing, left, deadline)
        size = offset + sum(map(len, kept))
        blocks = partial(_kept, kept, offset)
    else:
        size = log.size
        offset = max(0, size - left)
        whole = offset == 0
        blocks = partial(_blocks, log, end=size)
    encoding = wide_encoding(head)
    if encoding is None:
        return LogPart(path, offset, size, log.written_at, blocks), size - offset, whole
    offset -= offset % _UNIT
    part = LogPart(path, offset, size, log.written_at, lambda at: _as_utf_8(blocks(at - at % _UNIT), encoding))
    return part, size - offset, whole


def whole_log(path: Path, log: OpenLog) -> tuple[LogPart, int, bool]:
    """Return all that there is of a file, as ``log_part_of`` does. A compressed one is unpacked while it is read."""
    head = log.read(packed.HEAD, 0)
    blocks: Callable[[int], Iterator[bytes]] = partial(_blocks, log, end=log.size)
    if (packing := packed.packing_of(head)) is not None:
        blocks = partial(_unpacking, log, packing)
        with closing(_unpacking(log, packing, 0)) as first:
            head = next(first, b"")
    encoding = wide_encoding(head)
    offset = -(-log.offset // _UNIT) * _UNIT
    read = blocks if encoding is None else lambda at: _as_utf_8(blocks(at - at % _UNIT), encoding)
    return LogPart(path, offset, log.size, log.written_at, read), log.size - offset, offset == 0


def _unpacking(log: OpenLog, packing: str, _at: int) -> Generator[bytes]:
    """Yield what a compressed file contains, up to its first damage."""
    with log.stream() as file, closing(packed.unpack(file, packing, BLOCK)) as blocks, suppress(EOFError):
        yield from blocks


def _blocks(log: OpenLog, at: int, end: int) -> Iterator[bytes]:
    """Yield blocks up to ``end``, the size at opening. A growing log would otherwise never end."""
    while at < end and (block := log.read(min(BLOCK, end - at), at)):
        at += len(block)
        yield block


def _as_utf_8(blocks: Iterator[bytes], encoding: str) -> Iterator[bytes]:
    """Convert UTF-16 or UTF-32 to UTF-8. PowerShell writes UTF-16 when output is redirected to a file."""
    decoder = codecs.getincrementaldecoder(encoding)("replace")
    for block in blocks:
        yield decoder.decode(block).removeprefix("\ufeff").encode("utf-8", "replace")


def _kept(kept: deque[bytes], begin: int, at: int) -> Iterator[bytes]:
    for block in kept:
        if begin + len(block) > at:
            yield block[max(0, at - begin) :]
        begin += len(block)


def _unpacked(log: OpenLog, packing: str, left: int, deadline: Deadline) -> tuple[deque[bytes], int, bool, bytes]:
    """Unpack a file and keep its end: the blocks, where they begin, whether they are all, and the first bytes.

    A damaged file gives what could be unpacked. Raises ``OSError`` where that is nothing.
    """
    kept: deque[bytes] = deque()
    total = size = 0
    whole = True
    head = b""
    with log.stream() as file, closing(packed.unpack(file, packing, BLOCK)) as blocks:
        try:
            for block in blocks:
                if deadline.remaining <= 0:
                    raise TimeoutError
                head = head or block[: packed.HEAD]
                kept.append(block)
                total += len(block)
                size += len(block)
                while size > left:
                    size -= len(kept.popleft())
                if total > UNPACKED_LIMIT:
                    raise packed.refusal(f"it contains more than {UNPACKED_LIMIT:,} bytes")
        except EOFError:
            if not total:
                raise OSError(errno.EIO, f"it is a damaged {packing} file") from None
            whole = False
    return kept, total - size, whole and size == total, head
