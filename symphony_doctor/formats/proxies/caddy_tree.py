"""A Caddyfile as a tree of lines with their words."""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from symphony_doctor.formats.position import FilePosition, FormatError

_DEPTH: Final = 50
_MAX_LINES: Final = 600_000
"""Lines with all imports expanded; more than a file without imports can have."""

_TOKEN: Final = re.compile(r'\\?\n|#.*|"(?:[^"\\]|\\[\s\S])*+"|`[^`]*`|["`]|\S+')


class CaddyLine(Struct, frozen=True):
    """The words of a line, without quotes and comments. ``block`` is ``None`` for a line that opens none."""

    words: tuple[str, ...]
    number: int
    block: tuple[CaddyLine, ...] | None = None

    @property
    def name(self) -> str:
        """Return the first word; the block of global options has none."""
        return self.words[0] if self.words else ""

    @property
    def first_argument(self) -> str:
        """Return the word after the name; empty if there is none."""
        return self.words[1] if len(self.words) > 1 else ""

    def named(self, name: str) -> list[CaddyLine]:
        """Return the lines of the block that begin with a word."""
        return [line for line in self.block or () if line.name == name]


def parse_tree(data: bytes, path: str) -> tuple[CaddyLine, ...]:
    """Parse a Caddyfile. Raises ``FormatError`` with file and line."""
    return _read_block(_lines(data.decode("utf-8", "replace"), path), path, 0)


def with_snippets(tree: tuple[CaddyLine, ...], path: str) -> tuple[CaddyLine, ...]:
    """Replace each import of a snippet by its lines, and drop the definitions of the imported snippets.

    A snippet is a top-level block with the name ``(NAME)``. Raises ``FormatError`` if snippets import each other
    without end.
    """
    snippets = {line.name[1:-1]: line for line in tree if line.name.startswith("(")}
    expansion = _SnippetExpansion(snippets, path)
    expanded = tuple(expansion.expand(tree, 0))
    return tuple(line for line in expanded if line.name not in expansion.imported)


class _SnippetExpansion:
    """The replacement of imports in the Caddyfile at ``path``. ``snippets`` has the snippets' definitions by name."""

    def __init__(self, snippets: dict[str, CaddyLine], path: str) -> None:
        self._snippets = snippets
        self._path = path
        self._remaining_lines = _MAX_LINES
        self.imported: set[str] = set()
        """the snippets that were imported so far, each as ``(NAME)``"""

    def expand(self, block: tuple[CaddyLine, ...], depth: int) -> Iterator[CaddyLine]:
        """Yield the lines of a block, with the imports in it and in its nested blocks replaced.

        Snippets can import each other without end, so too many lines or too great a ``depth`` raise ``FormatError``.
        """
        for line in block:
            self._remaining_lines -= 1
            if self._remaining_lines < 0 or depth > 2 * _DEPTH:
                raise FormatError(FilePosition(self._path, line.number, 1), "imports of a limited size", "more")
            if line.name == "import" and line.first_argument in self._snippets:
                self.imported.add(f"({line.first_argument})")
                yield from self.expand(self._snippets[line.first_argument].block or (), depth + 1)
            elif line.block:
                yield replace(line, block=tuple(self.expand(line.block, depth + 1)))
            else:
                yield line


def _lines(text: str, path: str) -> Iterator[tuple[int, tuple[str, ...]]]:
    """Yield the number and the words of each line, without comments.

    A word in quotes can span lines, and a backslash continues a line. The number is that of its beginning.
    """
    words: list[str] = []
    line_start = number = 1
    for token in _TOKEN.findall(f"{text}\n"):
        is_quoted = token[0] in '"`'
        if is_quoted and len(token) == 1:
            raise FormatError(FilePosition(path, number, 1), "the closing quote", "the end of the file")
        number += token.count("\n")
        if token == "\n":  # noqa: S105 - no secret
            yield line_start, tuple(words)
            words = []
            line_start = number
        elif not token.startswith(("#", "\\\n")):
            words.append(token[1:-1] if is_quoted else token)


def _read_block(lines: Iterator[tuple[int, tuple[str, ...]]], path: str, depth: int) -> tuple[CaddyLine, ...]:
    """Consume lines up to the brace that closes the current block, and return them with their nested blocks.

    At ``depth`` 0, read to the end of the file. Raises ``FormatError`` for unbalanced braces or too deep nesting.
    """
    block: list[CaddyLine] = []
    for number, words in lines:
        if words == ("}",):
            if depth == 0:
                raise FormatError(FilePosition(path, number, 1), "balanced braces", '"}"')
            return tuple(block)
        if words and words[-1] == "{":
            if depth > _DEPTH:
                raise FormatError(FilePosition(path, number, 1), f"at most {_DEPTH} nested blocks", "more")
            block.append(CaddyLine(words[:-1], number, _read_block(lines, path, depth + 1)))
        elif words:
            block.append(CaddyLine(words, number))
    if depth:
        last_number = block[-1].number if block else 1
        raise FormatError(FilePosition(path, last_number, 1), '"}"', "the end of the file")
    return tuple(block)
