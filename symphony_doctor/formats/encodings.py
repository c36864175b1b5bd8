"""Text as editors and shells of Windows save it: with a byte order mark, or in UTF-16."""

from __future__ import annotations

import codecs
from typing import Final

from symphony_doctor.formats.position import FilePosition, FormatError

HEAD: Final = 16
"""Bytes at the beginning of a file that tell its encoding."""

# the mark of UTF-32 begins like that of UTF-16
_MARKS: Final = (
    (codecs.BOM_UTF32_LE, "UTF-32LE"),
    (codecs.BOM_UTF32_BE, "UTF-32BE"),
    (codecs.BOM_UTF16_LE, "UTF-16LE"),
    (codecs.BOM_UTF16_BE, "UTF-16BE"),
)


def wide_encoding(data: bytes) -> str | None:
    """Return the name of the encoding if a text is in UTF-16 or UTF-32, else ``None``.

    Without a byte order mark, only UTF-16 that begins with ASCII characters is recognised: every second byte is zero.
    """
    for mark, name in _MARKS:
        if data.startswith(mark):
            return name
    # the bytes at even and at odd offsets of the text's beginning
    even = data[0:HEAD:2]
    odd = data[1:HEAD:2]
    for letters, zeros, name in ((even, odd, "UTF-16LE"), (odd, even, "UTF-16BE")):
        if zeros == bytes(HEAD // 2) and all(ord("\t") <= letter <= ord("~") for letter in letters):
            return name
    return None


def as_utf8(data: bytes) -> bytes:
    """Return a text in UTF-8 without a byte order mark; other bytes stay as they are."""
    encoding = wide_encoding(data)
    utf8 = data if encoding is None else data.decode(encoding, "replace").encode()
    return utf8.removeprefix(codecs.BOM_UTF8)


def refuse_wide(data: bytes, file: str) -> None:
    """Raise ``FormatError`` for UTF-16 and UTF-32, in a file that a server must read too."""
    if (encoding := wide_encoding(data)) is not None:
        is_marked = data.startswith(tuple(mark for mark, _ in _MARKS))
        without_byte_order = encoding[:-2]
        found = f"a byte order mark of {without_byte_order}" if is_marked else f"text in {without_byte_order}"
        raise FormatError(FilePosition(file, 1, 1), "text in UTF-8", found)
