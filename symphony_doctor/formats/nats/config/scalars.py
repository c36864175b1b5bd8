"""Single values of a nats.config: strings, numbers, dates, booleans, variables."""

from __future__ import annotations

import re
from typing import Final

from symphony_doctor.formats.nats.config.cursor import Cursor, Token, decoded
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
_ALLOWED: Final = r"one of the escapes \xHH, \t, \n, \r, \" or \\"
_BOOLEANS: Final = frozenset({"true", "false", "yes", "no", "on", "off"})


def single(cursor: Cursor) -> Token:
    """Read a string in single quotes, which has no escapes."""
    return _matched(cursor, _SINGLE, "the closing quote")


def block(cursor: Cursor) -> Token:
    """Read a block in parentheses verbatim."""
    token = _matched(cursor, _BLOCK, "a line with only ')', which ends the block")
    # at the very end of the file, the server includes the closing parenthesis in the value
    return token if cursor.peek() else cursor.token("STRING", f"{token.text})", token.start)


def _matched(cursor: Cursor, pattern: re.Pattern[str], end: str) -> Token:
    offset = cursor.at
    match = pattern.match(cursor.text, offset)
    if match is None:
        cursor.fail(end, len(cursor.text))
    cursor.at = match.end()
    return cursor.token("STRING", match[1], offset)


def double(cursor: Cursor) -> Token:
    """Read a string in double quotes, with its escapes."""
    token = _matched(cursor, _DOUBLE, "the closing quote")
    return cursor.token("STRING", _unescaped(cursor, token.text, token.start + 1), token.start)


def _unescaped(cursor: Cursor, text: str, offset: int) -> str:
    if "\\" not in text:
        return text

    def replaced(match: re.Match[str]) -> str:
        if match[1]:
            return bytes.fromhex(match[1]).decode("ascii", "surrogateescape")
        return _ESCAPES[match[2]] if match[2] else cursor.fail(_ALLOWED, offset + match.start() + 1)

    # \xHH is a byte: several of them can make one character
    return decoded(_ESCAPE.sub(replaced, text).encode("utf-8", "surrogateescape"))


def number(cursor: Cursor) -> Token:
    """Read what starts with a digit or a minus: a number, a date, an address, or a string after all."""
    offset = cursor.at
    for kind, pattern in (
        ("DATE", _DATE),
        ("BARE", _ADDRESS),
        ("FLOAT", _FLOAT),
        ("INTEGER", _INTEGER),
        ("INTEGER", _NEGATIVE),
    ):
        match = pattern.match(cursor.text, offset)
        if match is not None:
            cursor.at = match.end()
            return cursor.token(kind, match[0], offset)
    size = _SIZE.match(cursor.text, offset)
    if size is not None:
        if _SIZE_ENDS.match(cursor.text, size.end()) is None:
            return bare(cursor, size.end())
        cursor.at = size.end()
        return cursor.token("INTEGER", size[0], offset)
    if _DATE_BEGUN.match(cursor.text, offset):
        cursor.fail("a date as 2006-01-02T15:04:05Z, or quotes around the value")
    digits = _DIGITS.match(cursor.text, offset)
    if digits is None:
        cursor.fail("a digit after '-'", offset + 1)
    if cursor.text[digits.end()] == ".":
        cursor.fail("a digit after the decimal point", digits.end() + 1)
    return bare(cursor, digits.end() + 1)


def bare(cursor: Cursor, begin: int | None = None) -> Token:
    """Read a bare string; the characters before ``begin`` belong to it whatever they are."""
    offset = cursor.at
    start = offset if begin is None else min(begin, len(cursor.text))
    match = _BARE.match(cursor.text, start)
    cursor.at = match.end() if match else start
    # a backslash that turned a number into a string does not start an escape
    text = cursor.text[offset:start] + _unescaped(cursor, cursor.text[start : cursor.at], start)
    if cursor.peek() == "'":
        cursor.at += 1
    elif "\\" in cursor.text[start : cursor.at]:
        pass
    elif text.lower() in _BOOLEANS:
        return cursor.token("BOOLEAN", text.lower(), offset)
    elif text.startswith("$") and begin is None:
        return cursor.token("VARIABLE", text[1:], offset)
    return cursor.token("BARE", text, offset)
