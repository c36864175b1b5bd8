"""The end of a log file that a budget allows, block by block; gzipped ones are unpacked."""

from __future__ import annotations

import codecs
import zlib
from collections import deque
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from symphony_doctor.formats.logs.lines import Clock, read_line
from symphony_doctor.sources.deadline import Deadline
from symphony_doctor.sources.files.file_system import LOCAL, LogFiles, OpenLog

LIMIT: Final = 64 * 1024
"""Bytes of one log, where no time is given."""

SINCE_LIMIT: Final = 8 * 1024 * 1024
"""Bytes of one log, where all lines since a time are wanted."""


def tail_of(path: Path, since: float | None = None, files: LogFiles = LOCAL) -> str | None:
    """Return the last whole lines of a log, unmasked; ``None`` where it is packed, gone, or no file.

    With ``since`` (Unix seconds) all lines from that time on, as far as ``SINCE_LIMIT`` allows.
    """
    if path.suffix == ".gz":
        return None
    try:
        log = files.open_log(path)
    except (OSError, ValueError):
        return None
    try:
        if not log.is_regular:
            return None
        limit = LIMIT if since is None else SINCE_LIMIT
        start = max(0, log.size - limit)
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
    """Return the lines from the first on that was written at that time or later."""
    place = 0
    for line in data.splitlines(keepends=True):
        at = read_line(line, clock).at
        if at is not None and at >= since:
            return data[place:]
        place += len(line)
    return b""


UNPACKED_LIMIT: Final = 256 * 1024 * 1024
"""Bytes that a gzipped file may unpack to; of a larger one the end is not known, and it is left out."""

TAIL: Final = 512 * 1024
"""Bytes that are looked at where there is no time for more."""

BLOCK: Final = 256 * 1024

_GZIP: Final = b"\x1f\x8b"

_UTF_16: Final = {codecs.BOM_UTF16_LE: "utf-16-le", codecs.BOM_UTF16_BE: "utf-16-be"}
"""By the mark that such a file begins with."""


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
    mark = log.read(len(_GZIP), 0)
    if mark == _GZIP:
        kept, offset, whole = _unpacked(log, left, deadline)
        size = offset + sum(map(len, kept))
        return LogPart(path, offset, size, log.written_at, lambda at: _kept(kept, offset, at)), size - offset, whole
    size = log.size
    offset = max(0, size - left)
    encoding = _UTF_16.get(mark)
    if encoding is not None:
        # two bytes are one character
        offset -= offset % 2
        return (
            LogPart(
                path, offset, size, log.written_at, lambda at: _as_utf_8(_blocks(log, at - at % 2, size), encoding)
            ),
            size - offset,
            offset == 0,
        )
    return (
        LogPart(path, offset, size, log.written_at, lambda at: _blocks(log, at, size)),
        size - offset,
        offset == 0,
    )


def _blocks(log: OpenLog, at: int, end: int) -> Iterator[bytes]:
    """Read on until the size that the file had at the beginning: a log that grows would never end."""
    while at < end and (block := log.read(min(BLOCK, end - at), at)):
        at += len(block)
        yield block


def _as_utf_8(blocks: Iterator[bytes], encoding: str) -> Iterator[bytes]:
    """Convert what PowerShell writes where the output of a program is redirected into a file."""
    decoder = codecs.getincrementaldecoder(encoding)("replace")
    for block in blocks:
        yield decoder.decode(block).removeprefix("\ufeff").encode("utf-8", "replace")


def _kept(kept: deque[bytes], begin: int, at: int) -> Iterator[bytes]:
    for block in kept:
        if begin + len(block) > at:
            yield block[max(0, at - begin) :]
        begin += len(block)


def _unpacked(log: OpenLog, left: int, deadline: Deadline) -> tuple[deque[bytes], int, bool]:
    """Unpack a file and keep its end: the blocks, where they begin, and whether they are all.

    A damaged file gives what could be unpacked.
    """
    import gzip  # noqa: PLC0415 - only where there is such a file

    kept: deque[bytes] = deque()
    total = size = 0
    whole = True
    with log.stream() as packed, gzip.GzipFile(fileobj=packed) as file:
        try:
            while block := file.read(BLOCK):
                _in_time(deadline)
                kept.append(block)
                total += len(block)
                size += len(block)
                while size > left:
                    size -= len(kept.popleft())
                if total > UNPACKED_LIMIT:
                    return deque(), 0, False
        except TimeoutError:
            raise
        except (EOFError, OSError, zlib.error):
            whole = False
    return kept, total - size, whole and size == total


def _in_time(deadline: Deadline) -> None:
    if deadline.remaining <= 0:
        raise TimeoutError
