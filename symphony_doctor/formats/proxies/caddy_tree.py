"""A Caddyfile as a tree of lines with their words."""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from symphony_doctor.formats.position import FormatError, Position

_DEPTH: Final = 50
_MAX_LINES: Final = 600_000
"""Lines with all imports expanded; more than a file without imports can have."""

_TOKEN: Final = re.compile(r'\\?\n|#.*|"(?:[^"\\]|\\[\s\S])*+"|`[^`]*`|["`]|\S+')


class Line(Struct, frozen=True):
    """The words of a line, without quotes and comments. ``block`` is ``None`` for a line that opens none."""

    words: tuple[str, ...]
    number: int
    block: tuple[Line, ...] | None = None

    @property
    def name(self) -> str:
        """Return the first word; the block of global options has none."""
        return self.words[0] if self.words else ""

    def named(self, name: str) -> list[Line]:
        """Return the lines of the block that begin with a word."""
        return [each for each in self.block or () if each.name == name]


def parse_tree(data: bytes, path: str) -> tuple[Line, ...]:
    """Parse a Caddyfile. Raises ``FormatError`` with file and line."""
    return _block(_lines(data.decode("utf-8", "replace"), path), path, 0)


def with_snippets(tree: tuple[Line, ...], path: str) -> tuple[Line, ...]:
    """Put each snippet where it is imported. Raises ``FormatError`` if snippets import each other without end."""
    snippets = {each.name[1:-1]: each for each in tree if each.name.startswith("(")}
    used: set[str] = set()
    left = _MAX_LINES

    def expand(block: tuple[Line, ...], depth: int) -> Iterator[Line]:
        nonlocal left
        for line in block:
            left -= 1
            if left < 0 or depth > 2 * _DEPTH:
                raise FormatError(Position(path, line.number, 1), "imports of a limited size", "more")
            name = "".join(line.words[1:2])
            if line.name == "import" and name in snippets:
                used.add(f"({name})")
                yield from expand(snippets[name].block or (), depth + 1)
            else:
                yield replace(line, block=tuple(expand(line.block, depth + 1))) if line.block else line

    expanded = tuple(expand(tree, 0))
    return tuple(each for each in expanded if each.name not in used)


def _lines(text: str, path: str) -> Iterator[tuple[int, tuple[str, ...]]]:
    """Yield the words of each line with its number. A word in quotes can span lines."""
    words: list[str] = []
    first = number = 1
    for token in _TOKEN.findall(f"{text}\n"):
        is_quoted = token[0] in '"`'
        if is_quoted and len(token) == 1:
            raise FormatError(Position(path, number, 1), "the closing quote", "the end of the file")
        number += token.count("\n")
        if token == "\n":  # noqa: S105 - no secret
            yield first, tuple(words)
            words = []
            first = number
        elif not token.startswith(("#", "\\\n")):
            words.append(token[1:-1] if is_quoted else token)


def _block(lines: Iterator[tuple[int, tuple[str, ...]]], path: str, depth: int) -> tuple[Line, ...]:
    found: list[Line] = []
    for number, words in lines:
        if words == ("}",):
            if depth == 0:
                raise FormatError(Position(path, number, 1), "balanced braces", '"}"')
            return tuple(found)
        if words and words[-1] == "{":
            if depth > _DEPTH:
                raise FormatError(Position(path, number, 1), f"at most {_DEPTH} nested blocks", "more")
            found.append(Line(words[:-1], number, _block(lines, path, depth + 1)))
        elif words:
            found.append(Line(words, number))
    if depth:
        raise FormatError(Position(path, found[-1].number if found else 1, 1), '"}"', "the end of the file")
    return tuple(found)
