"""The part of a broken nats.config that can still be read."""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Final

from symphony_doctor.formats.nats.config import Map, parse
from symphony_doctor.formats.position import FormatError

_STARTS_ENTRY: Final = re.compile(r"""["']?[A-Za-z_]""")
_CLOSERS: Final = ("", "}\n", "]\n", "  ]\n}\n", "  }\n}\n", "    ]\n  }\n}\n", "    }\n  }\n}\n")
_MAX_LINES: Final = 200
"""Lines of one entry that are omitted in turn. Each attempt parses the whole entry."""


class HasIncludeError(ValueError):
    """The text includes another file, so it is not the whole configuration."""


def parse_without_includes(text: str, file: str) -> Map:
    """Parse a text whose variables can be unknown. Raises ``FormatError`` or ``HasIncludeError``."""

    def refuse(_: str) -> bytes:
        raise HasIncludeError(f"{file} includes another file")

    return parse(text.encode(), file, read_include=refuse, environment={}, keep_unknown=True)


def is_parsable(text: str) -> bool:
    """Tell whether a text has valid syntax. Raises ``HasIncludeError``."""
    try:
        parse_without_includes(text, "nats.config")
    except FormatError:
        return False
    return True


def readable_part(text: str) -> str:
    """Return a damaged nats.config with valid syntax, keeping as many of its entries and comments as possible.

    Each entry that begins in the first column is mended alone, so one missing bracket does not cost the rest. The
    first valid one of these versions is kept: the entry as it is, with its brackets closed, without one line, only
    its comments.
    """
    # the server's parser can accept a block that is never closed, which then swallows the entries after it
    if is_parsable(text) and not _swallows_entries(text):
        return text
    readable_text = ""
    for entry_lines in _split_entries(text):
        for candidate in _repair_candidates(entry_lines):
            if _is_complete(readable_text, candidate):
                readable_text += candidate
                break
    return readable_text


def _swallows_entries(text: str) -> bool:
    """Tell whether a block is still open at the end of a text, which the parser of the server can accept."""
    return not _is_complete("", text)


def _is_complete(before: str, entry: str) -> bool:
    """Tell whether an entry is valid, and ends so that the next line begins a new entry."""
    try:
        last = parse_without_includes(f"{before}{entry}\nend_of_entry: 1\n", "nats.config").entries[-1:]
    except FormatError:
        return False
    return [last_entry.key for last_entry in last] == ["end_of_entry"]


def _split_entries(text: str) -> list[list[str]]:
    """Return the lines of each entry. An entry begins with a key in the first column."""
    entries: list[list[str]] = [[]]
    for line in text.splitlines(keepends=True):
        if _STARTS_ENTRY.match(line):
            entries.append([])
        entries[-1].append(line if line.endswith("\n") else f"{line}\n")
    return entries


def _repair_candidates(lines: list[str]) -> Iterator[str]:
    """Yield an entry as it is, then with its brackets closed, then without one line, and last only its comments."""
    yield from ("".join(lines) + closer for closer in _CLOSERS)
    for left_out in reversed(range(min(len(lines), _MAX_LINES))):
        rest = "".join(lines[:left_out] + lines[left_out + 1 :])
        yield from (rest + closer for closer in _CLOSERS)
    yield "".join(line for line in lines if line.lstrip().startswith(("#", "//")))
