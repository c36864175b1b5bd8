"""Single values of a nats.config: strings, numbers, dates, booleans, variables."""

from __future__ import annotations

import re
from typing import Final

from symphony_doctor.formats.nats.config.cursor import Cursor, LexerToken, decoded
from symphony_doctor.formats.patterns import lazy_pattern

_SINGLE: Final = lazy_pattern(r"'([^']*)'")
_DOUBLE: Final = lazy_pattern(r'"((?:[^"\\]|\\.)*)"', re.DOTALL)
_BARE: Final = lazy_pattern(r"(?:\\.|[^ \t\r\n,;\]}'\\])*", re.DOTALL)
_BLOCK: Final = lazy_pattern(r"\((.*?\n)\)(?=\n|\Z)", re.DOTALL)
_DATE: Final = lazy_pattern(r"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\dZ")
_DATE_BEGUN: Final = lazy_pattern(r"\d+-")
_ADDRESS: Final = lazy_pattern(r"-?\d+\.\d+\.[\d.:-]*")
_FLOAT: Final = lazy_pattern(r"-?\d+\.\d+")
_INTEGER: Final = lazy_pattern(r"\d+(?=[ \t\r\n};,]|\Z)")
_NEGATIVE: Final = lazy_pattern(r"-\d+(?![\dkmgtpeKMGTPE])")
_SIZE: Final = lazy_pattern(r"-?\d+[kmgtpeKMGTPE][biBI]*")
_SIZE_ENDS: Final = lazy_pattern(r"[ \t\r\n};,]|\Z")
_DIGITS: Final = lazy_pattern(r"-?\d+")
_ESCAPE: Final = lazy_pattern(r"\\(?:x([0-9A-Fa-f]{2})|([tnr\"\\])|(.|\Z))", re.DOTALL)
_ESCAPES: Final = {"t": "\t", "n": "\n", "r": "\r", '"': '"', "\\": "\\"}
_ALLOWED_ESCAPES: Final = r"one of the escapes \xHH, \t, \n, \r, \" or \\"
_BOOLEANS: Final = frozenset({"true", "false", "yes", "no", "on", "off"})


_NUMERIC_FORMS: Final = (
    ("DATE", _DATE),
    ("BARE", _ADDRESS),
    ("FLOAT", _FLOAT),
    ("INTEGER", _INTEGER),
    ("INTEGER", _NEGATIVE),
)
"""The kind of token for each form of a value that begins like a number. The first form that matches decides."""


def read_single_quoted(cursor: Cursor) -> LexerToken:
    """Read a string in single quotes, which has no escapes."""
    return _read_string(cursor, _SINGLE, "the closing quote")


def read_block(cursor: Cursor) -> LexerToken:
    """Read a block in parentheses verbatim."""
    token = _read_string(cursor, _BLOCK, "a line with only ')', which ends the block")
    # at the very end of the file, the server includes the closing parenthesis in the value
    return token if cursor.peek() else cursor.token("STRING", f"{token.text})", token.start)


def _read_string(cursor: Cursor, pattern: re.Pattern[str], expected_end: str) -> LexerToken:
    """Read a string whose text is the first group of ``pattern``. Fail at the end of the file if it is not closed."""
    offset = cursor.offset
    match = pattern.match(cursor.text, offset)
    if match is None:
        cursor.fail(expected_end, len(cursor.text))
    cursor.offset = match.end()
    return cursor.token("STRING", match[1], offset)


def read_double_quoted(cursor: Cursor) -> LexerToken:
    """Read a string in double quotes, with its escapes."""
    token = _read_string(cursor, _DOUBLE, "the closing quote")
    return cursor.token("STRING", _unescape(cursor, token.text, token.start + 1), token.start)


def _unescape(cursor: Cursor, text: str, offset: int) -> str:
    """Replace the escapes in a text that begins at ``offset``. Fail at an escape that the server does not know."""
    if "\\" not in text:
        return text

    def replacement(match: re.Match[str]) -> str:
        # the groups are the digits of \xHH, a known escape such as n, and anything else
        hex_digits, character, _ = match.groups()
        if hex_digits:
            return bytes.fromhex(hex_digits).decode("ascii", "surrogateescape")
        if not character:
            # this raises, and lists the allowed escapes
            cursor.fail(_ALLOWED_ESCAPES, offset + match.start() + 1)
        return _ESCAPES[character]

    # \xHH is a byte: several of them can make one character
    return decoded(_ESCAPE.sub(replacement, text).encode("utf-8", "surrogateescape"))


def read_number(cursor: Cursor) -> LexerToken:
    """Read a value that starts with a digit or a minus: a date, an IP address, a number, or a size such as ``10GB``.

    As in the server, digits with other text after them are a bare string. An incomplete date or number is an error.
    """
    start = cursor.offset
    # first the complete forms without a unit: a date, an IP address, a float or an integer
    for kind, pattern in _NUMERIC_FORMS:
        match = pattern.match(cursor.text, start)
        if match is not None:
            cursor.offset = match.end()
            return cursor.token(kind, match[0], start)
    size = _SIZE.match(cursor.text, start)
    if size is not None:
        # digits and a unit are a size only if the value ends there
        if _SIZE_ENDS.match(cursor.text, size.end()) is None:
            return read_bare(cursor, size.end())  # a word that only begins like a size, such as 10ms
        cursor.offset = size.end()
        return cursor.token("INTEGER", size[0], start)
    # what remains is an incomplete date or number, for which ``fail`` raises, or else a string
    if _DATE_BEGUN.match(cursor.text, start):
        cursor.fail("a date as 2006-01-02T15:04:05Z, or quotes around the value")
    digits = _DIGITS.match(cursor.text, start)
    if digits is None:
        cursor.fail("a digit after '-'", start + 1)
    if cursor.text[digits.end()] == ".":
        cursor.fail("a digit after the decimal point", digits.end() + 1)
    # the character that has ended the digits belongs to the string, whatever it is
    return read_bare(cursor, digits.end() + 1)


def read_bare(cursor: Cursor, prefix_end: int | None = None) -> LexerToken:
    """Read a value without quotes: a boolean, a ``$variable`` or a string.

    ``prefix_end`` is given for a value that began like a number. The characters before it belong to the string,
    whatever they are.

    The result is a token of the kind BOOLEAN, VARIABLE or BARE (a string). A value with an escape is always a string.
    The cursor moves behind the value.
    """
    start = cursor.offset
    rest_start = start if prefix_end is None else min(prefix_end, len(cursor.text))
    match = _BARE.match(cursor.text, rest_start)
    cursor.offset = match.end() if match else rest_start
    rest = cursor.text[rest_start : cursor.offset]
    # a backslash that turned a number into a string does not start an escape
    text = cursor.text[start:rest_start] + _unescape(cursor, rest, rest_start)
    if cursor.peek() == "'":
        cursor.offset += 1  # the server drops a single quote that ends a bare string
        return cursor.token("BARE", text, start)
    has_escapes = "\\" in rest
    if not has_escapes and text.lower() in _BOOLEANS:
        return cursor.token("BOOLEAN", text.lower(), start)
    if not has_escapes and text.startswith("$") and prefix_end is None:
        return cursor.token("VARIABLE", text[1:], start)
    return cursor.token("BARE", text, start)
