"""Places in files, and the one error that every parser raises."""

from __future__ import annotations

from typing import Final

import msgspec
from msgspec import Struct

NOT_JSON: Final = (msgspec.MsgspecError, UnicodeDecodeError, RecursionError)
"""Exceptions that msgspec raises for invalid JSON, including invalid UTF-8 and excessive nesting."""


class FilePosition(Struct, frozen=True, order=True):
    """A place in a file; line and column count from 1."""

    file: str
    line: int
    column: int

    def __str__(self) -> str:
        """Return ``FILE:LINE:COLUMN``."""
        return f"{self.file}:{self.line}:{self.column}"


class FormatError(Exception):
    """A syntax error with its position, and the expected and found kinds of text. It never quotes a value."""

    def __init__(self, position: FilePosition, expected: str, found: str) -> None:
        super().__init__(f"{position}: expected {expected}, found {found}")
        self.position = position
        self.expected = expected
        self.found = found
