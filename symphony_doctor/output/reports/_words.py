"""Wording that the reports for people share: times, counts, lists and shortened names."""

from __future__ import annotations

from collections.abc import Iterable
from datetime import UTC, datetime
from typing import Final

from symphony_doctor.formats.printable import one_line, printable
from symphony_doctor.model.finding import Severity
from symphony_doctor.model.words import cut_middle, first_few
from symphony_doctor.model.words import plural as plural  # noqa: PLC0414 - for the reports

_UNITS: Final = ((86_400, "d"), (3600, "h"), (60, "min"))


def clock(unix_time: float | None) -> str:
    """Format a time in UTC as ``2026-01-02 03:04:05``. Return an empty string for ``None``."""
    if unix_time is None:
        return ""
    try:
        return datetime.fromtimestamp(unix_time, UTC).strftime("%Y-%m-%d %H:%M:%S")
    except (OverflowError, ValueError, OSError):
        # a log can contain any number as its time
        return "invalid date"


def duration(seconds: float) -> str:
    """Return a time span for people: ``45 s``, ``12 min``, ``3 h``, ``40 d``."""
    for unit, name in _UNITS:
        if abs(seconds) >= 2 * unit:
            return f"{seconds / unit:.0f} {name}"
    return f"{seconds:.0f} s"


def ago(unix_time: float, now: float) -> str:
    """Format a time, and add how long before ``now`` it was. Both are in Unix seconds."""
    before = f", {duration(now - unix_time)} before this report" if now >= unix_time else ""
    return f"{clock(unix_time)} UTC{before}"


ELLIPSIS: Final = "…"


_KEY_LENGTH: Final = 24
"""A name longer than this is shortened where it stands in a list: a public key has 56 characters."""


def paragraphs(text: str) -> tuple[str, ...]:
    """Return the non-empty lines of a text, made safe to print."""
    return tuple(filter(None, (one_line(line) for line in printable(text).split("\n"))))


def counted(count: int, severity: Severity) -> str:
    """Return ``2 critical``, ``1 error``, ``3 warnings``."""
    return f"{count} {severity.word}" if severity is Severity.CRITICAL else plural(count, severity.word)


def by_severity(severities: Iterable[Severity]) -> str:
    """Count severities, worst first: ``1 critical, 2 warnings``."""
    all_severities = list(severities)
    return ", ".join(
        counted(all_severities.count(severity), severity) for severity in sorted(set(all_severities), reverse=True)
    )


def listing(names: Iterable[str], most: int = 8) -> str:
    """Join at most ``most`` names with commas, and count the others."""
    return first_few(map(one_line, names), most)


def elsewhere_text(names: Iterable[str]) -> str:
    """Say that a stream is assigned to servers that are not nodes of the cluster."""
    return f"also assigned to {listing(names)}, which is not a node of the cluster"


def unplaced_text(replicas: int, unplaced: int) -> str:
    """Say how many of the configured replicas of a stream exist."""
    return f"{replicas - unplaced} of {replicas} replicas"


def shorten(name: str, most: int = _KEY_LENGTH) -> str:
    """Cut the middle out of a long name. Both ends stay, because people compare keys by them."""
    return cut_middle(one_line(name), most)


def shorten_path(where: str, most: int) -> str:
    """Cut the beginning off a long path, because its end distinguishes it from other files."""
    text = one_line(where)
    return text if len(text) <= most else f"{ELLIPSIS}{text[len(text) - most + 1 :]}"


def ascii_only(text: str) -> str:
    """Return a text in ASCII, with a backslash escape for each other character."""
    return text.replace(ELLIPSIS, "...").encode("ascii", "backslashreplace").decode("ascii")


_MARKS: Final = str.maketrans({"\N{CHECK MARK}": "+", "\N{BALLOT X}": "x", "\N{EN DASH}": "-", "\N{MIDDLE DOT}": "."})


def to_ascii(document: str) -> str:
    """Write a report for terminals in ASCII, with other marks for the state of its areas."""
    return ascii_only(document.translate(_MARKS))
