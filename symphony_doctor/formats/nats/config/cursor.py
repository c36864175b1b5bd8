"""The lexer's position in a text, and syntax errors at that position."""

from __future__ import annotations

import re
from bisect import bisect_right
from typing import Final, NoReturn

from msgspec import Struct

from symphony_doctor.formats.patterns import lazy_pattern
from symphony_doctor.formats.position import FilePosition, FormatError

COMMENT: Final = re.compile(r"(?:#|//)[^\r\n]*")
WHITE: Final = r"\t-\r \x85\xa0\u1680\u2000-\u200a\u2028\u2029\u202f\u205f\u3000"
"""What Go takes for white space, inside a character class; Python's ``\\s`` has four control characters more."""
SPACE: Final = re.compile(f"[{WHITE}]+")
BLANK: Final = re.compile(r"[ \t]+")
_BYTE: Final = lazy_pattern("[\udc80-\udcff]")


def decoded(data: bytes) -> str:
    """Decode as Go does: UTF-8, with U+FFFD for each invalid byte."""
    text = data.decode("utf-8", "surrogateescape")
    return text if text.isascii() else _BYTE.sub("\ufffd", text)


class LexerToken(Struct, frozen=True):
    """A token: its text without quotes and escapes, and its span ``[start:end]``."""

    kind: str
    text: str
    start: int
    end: int


class Cursor:
    """A text, the starts of its lines, and the ``offset`` that is read next."""

    def __init__(self, text: str, file: str, *, first_line: int = 1) -> None:
        self.text = text
        self.file = file
        self._first_line = first_line
        self._line_starts = [0, *(match.end() for match in re.finditer("\n", text))]
        self.offset = 0

    def position(self, offset: int) -> FilePosition:
        """Return line and column of an offset."""
        line = bisect_right(self._line_starts, offset)
        return FilePosition(self.file, line - 1 + self._first_line, offset - self._line_starts[line - 1] + 1)

    def fail(self, expected: str, offset: int | None = None) -> NoReturn:
        """Raise ``FormatError`` at an offset, by default the current one. The error never quotes a value."""
        if offset is None:
            offset = self.offset
        raise FormatError(self.position(offset), expected, self._describe_character(offset))

    def _describe_character(self, offset: int) -> str:
        """Describe the character at an offset for an error, without revealing a letter or a digit of a secret."""
        if offset >= len(self.text):
            return "the end of the file"
        character = self.text[offset]
        if character in "\r\n":
            return "the end of the line"
        if character.isalnum():
            return "a letter" if character.isalpha() else "a digit"
        return repr(character) if character.isprintable() else f"the character U+{ord(character):04X}"

    def skip(self, pattern: re.Pattern[str]) -> None:
        """Skip white space of one kind, and comments."""
        while match := pattern.match(self.text, self.offset) or COMMENT.match(self.text, self.offset):
            self.offset = match.end()

    def peek(self) -> str:
        """Return the next character, the empty string at the end."""
        return self.text[self.offset] if self.offset < len(self.text) else ""

    def token(self, kind: str, value: str, offset: int) -> LexerToken:
        """Return the token from ``offset`` to the current position."""
        return LexerToken(kind, value, offset, self.offset)
