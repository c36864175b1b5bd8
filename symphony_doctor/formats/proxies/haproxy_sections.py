"""haproxy.cfg as sections of lines with their words.

No parser for it on PyPI is maintained (the last release was in 2019), and the format is simple: a section begins with
its keyword and holds the lines up to the next one.
"""

from __future__ import annotations

import shlex
from collections.abc import Iterator
from typing import Final

from msgspec import Struct

from symphony_doctor.formats.position import FilePosition, FormatError

SECTIONS: Final = frozenset(
    {
        "acme", "backend", "cache", "crt-store", "defaults", "fcgi-app", "frontend", "global", "http-errors",
        "listen", "log-forward", "log-profile", "mailers", "peers", "program", "resolvers", "ring", "traces",
        "userlist",
    }
)  # fmt: skip


class HaproxyLine(Struct, frozen=True):
    """The words of a line, without quotes and comments. ``where`` is ``FILE:LINE``."""

    words: tuple[str, ...]
    where: str

    def word(self, index: int) -> str:
        """Return the word at an index; empty if the line is shorter."""
        return self.words[index] if index < len(self.words) else ""

    def starts(self, *words: str) -> bool:
        """Tell whether the line begins with these words."""
        return self.words[: len(words)] == words


class Section(Struct, frozen=True):
    """``keyword name``; ``base`` is the name of the defaults section of ``from NAME``, empty without."""

    keyword: str
    name: str
    base: str
    where: str
    lines: tuple[HaproxyLine, ...]


def is_haproxy(data: bytes) -> bool:
    """Tell a configuration of HAProxy from one of nginx by its first line: a section's keyword, no ``;`` or ``{``."""
    for raw in data.splitlines():
        line = raw.split(b"#", 1)[0].strip()
        if line and not line.startswith(b"."):
            word = line.split()[0].decode("ascii", "replace")
            return word in SECTIONS and not any(sign in line for sign in (b";", b"{"))
    return False


def parse_sections(data: bytes, path: str) -> tuple[tuple[Section, ...], tuple[HaproxyLine, ...]]:
    """Return the sections, and the conditional lines (``.if``) that only the running program decides.

    Raises ``FormatError`` with file and line.
    """
    sections: list[Section] = []
    conditions: list[HaproxyLine] = []
    header: HaproxyLine | None = None
    lines: list[HaproxyLine] = []
    for line in _lines(data, path):
        if line.words[0].startswith("."):
            conditions.append(line)
        elif line.words[0] in SECTIONS:
            # a new header ends the previous section; before the first header, this adds nothing
            sections += _section(header, lines)
            header = line
            lines = []
        elif header is None:
            _, _, line_number = line.where.rpartition(":")
            place = FilePosition(path, int(line_number), 1)
            raise FormatError(place, "a section such as global, defaults, frontend or backend", "something else")
        else:
            lines.append(line)
    return (*sections, *_section(header, lines)), tuple(conditions)


def _section(header: HaproxyLine | None, lines: list[HaproxyLine]) -> Iterator[Section]:
    """Yield the section with a header line ``KEYWORD [NAME] [from BASE]``; nothing before the first header."""
    if header is not None:
        keyword, *rest = header.words
        base = rest[rest.index("from") + 1] if "from" in rest[:-1] else ""
        name = rest[0] if rest and rest[0] != "from" else ""
        yield Section(keyword, name, base, header.where, tuple(lines))


def _lines(data: bytes, path: str) -> Iterator[HaproxyLine]:
    """Yield the lines that have words, split as a shell would. Raises ``FormatError``."""
    for number, raw in enumerate(data.decode("utf-8", "replace").split("\n"), 1):
        if "\0" in raw:
            raise FormatError(FilePosition(path, number, 1), "text", "a NUL byte")
        try:
            words = shlex.split(raw, comments=True)
        except ValueError as error:
            # the error is "No closing quotation" or "No escaped character"
            raise FormatError(FilePosition(path, number, 1), "a line of words", str(error).lower()) from None
        if words:
            yield HaproxyLine(tuple(words), f"{path}:{number}")
