"""A Caddyfile as a tree of lines with their words."""

from __future__ import annotations

import shlex
from collections.abc import Iterator
from typing import Final

from msgspec import Struct

from symphony_doctor.formats.position import FormatError, Position

_DEPTH: Final = 50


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
    lines = [_words(raw, path, at) for at, raw in enumerate(data.decode("utf-8", "replace").splitlines(), 1)]
    return _block(iter(enumerate(lines, 1)), path, 0)


def _words(raw: str, path: str, number: int) -> tuple[str, ...]:
    reader = shlex.shlex(raw, posix=True, punctuation_chars="")
    reader.whitespace_split, reader.quotes, reader.escape, reader.commenters = True, '"`', "", ""
    try:
        words = list(reader)
    except ValueError:
        raise FormatError(Position(path, number, 1), "the closing quote", "the end of the line") from None
    comment = next((at for at, word in enumerate(words) if word.startswith("#")), len(words))
    return tuple(words[:comment])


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
