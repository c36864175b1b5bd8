"""Entries of the systemd journal: how they are requested from ``journalctl``, and their conversion to lines."""

from __future__ import annotations

from datetime import UTC, datetime
from io import BytesIO
from typing import Annotated, Final

import msgspec

from symphony_doctor.formats.position import NOT_JSON

DAYS: Final = 30
MAX_ENTRIES: Final = 10_000
MAX_BYTES: Final = 8 * 1024 * 1024

CUT_OFF: Final = b"{cut off}"
"""The line that follows the output of a journalctl that was stopped."""

ONLY_USED_FIELDS: Final = "--output-fields=MESSAGE,SYSLOG_IDENTIFIER,_HOSTNAME,_PID"
"""Shortens the output to a fraction. Before systemd 236, journalctl prints nothing, and is asked again without it."""

_COMMON: Final = (
    # the newest come first: whichever limit ends the output, only old entries are missing
    "--reverse",
    f"--since=-{DAYS}d",
    "--all",  # otherwise a message of more than 4 KiB is null
    "--output=json",
    "--no-pager",
    "--quiet",
)


class JournaldQuery(msgspec.Struct, frozen=True):
    """The entries to request from journalctl, and the limits of its output. ``verb`` asks another host for it."""

    verb: str
    filters: tuple[str, ...]
    most_entries: int
    most_bytes: int
    silent_seconds: int
    """for how long journalctl may print nothing"""
    output_seconds: int
    """for how long it may print"""

    @property
    def options(self) -> tuple[str, ...]:
        """The arguments of journalctl, without the unit and ``ONLY_USED_FIELDS``."""
        return (*_COMMON, f"--lines={self.most_entries}", *self.filters)

    def is_filled_by(self, output: bytes) -> bool:
        """Tell whether the output of journalctl has reached a limit, so that older entries are missing."""
        return output.count(b"\n") >= self.most_entries or len(output) >= self.most_bytes


RECENT: Final = JournaldQuery("J", (), MAX_ENTRIES, MAX_BYTES, 5, 20)
LONG: Final = JournaldQuery("T", (), 10 * MAX_ENTRIES, 4 * MAX_BYTES, 30, 30)
KERNEL: Final = JournaldQuery("K", ("--priority=err", "_TRANSPORT=kernel"), MAX_ENTRIES, MAX_BYTES, 10, 10)
"""The errors of the kernel in all boots, for the processes that it has killed. It takes no unit."""

_LATEST: Final = 2**55
"""The latest accepted timestamp in microseconds, in the year 3111."""


class _JournaldEntry(msgspec.Struct, gc=False):
    """MESSAGE is a list if it is not UTF-8 (systemd, Journal JSON Format)."""

    at: Annotated[int, msgspec.Meta(ge=0, le=_LATEST)] = msgspec.field(name="__REALTIME_TIMESTAMP")
    message: str | list[Annotated[int, msgspec.Meta(ge=0, le=255)]] | None = msgspec.field(name="MESSAGE")
    host: str = msgspec.field(default="localhost", name="_HOSTNAME")
    program: str = msgspec.field(default="unknown", name="SYSLOG_IDENTIFIER")
    process: str = msgspec.field(default="", name="_PID")


def journald_lines(output: bytes) -> bytes:
    """Convert the JSON output of journalctl to the lines of ``--output=short-iso``, the oldest first."""
    decoder = msgspec.json.Decoder(_JournaldEntry, strict=False)
    times = []
    lines = []
    # entry by entry, because the journal of a large cluster has megabytes
    for line in BytesIO(output):
        try:
            entry = decoder.decode(line)
        except NOT_JSON:
            continue  # such as a last line that is cut off
        times.append(entry.at)
        lines.append(_format_entry(entry).encode("utf-8", "replace"))
    is_newest_first = bool(times) and times[0] > times[-1]
    if is_newest_first:
        lines.reverse()
    return b"".join(lines)


def _format_entry(entry: _JournaldEntry) -> str:
    """Return each line of an entry's message after its time, its host and its program."""
    text = bytes(entry.message).decode("utf-8", "replace") if isinstance(entry.message, list) else entry.message or ""
    timestamp = datetime.fromtimestamp(entry.at / 1e6, UTC).isoformat(timespec="milliseconds")
    process = f"[{entry.process}]" if entry.process else ""
    prefix = f"{timestamp} {entry.host} {entry.program}{process}: "
    return "".join(f"{prefix}{line}\n" for line in text.split("\n") if line)
