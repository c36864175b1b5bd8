"""Sanitising of untrusted text for terminals: no escape sequences, no hidden or reordered text."""

from __future__ import annotations

import re
from typing import Final

from symphony_doctor.formats.patterns import lazy_pattern

# Escape sequences of terminals as wholes: CSI, OSC and the like up to their end, two-character ones.
_SEQUENCE: Final = lazy_pattern(
    r"(?:\x1b\[|\x9b)[0-?]*[ -/]*[@-~]"
    r"|\x1b[\]PX^_][^\x07\x1b\x9c\n]*(?:\x07|\x1b\\|\x9c)?"
    r"|\x1b[ -/]*[0-~]"
)
# Other controls, and what reorders or hides text (bidirectional, zero width), except tab and line feed.
_CONTROL: Final = lazy_pattern(
    r"[\x00-\x08\x0b-\x1f\x7f-\x9f\xad\u061c\u200b-\u200f\u2028-\u202e\u2060-\u206f\ufeff\ud800-\udfff]"
)


def printable(text: str) -> str:
    """Make untrusted text safe for a terminal: remove escape sequences, and escape control characters.

    Tabs and line feeds stay, CRLF becomes LF, and lone surrogates are escaped.
    """
    if text.isprintable():  # the common case, and much faster than the patterns
        return text
    return _CONTROL.sub(_visible, _SEQUENCE.sub("", text.replace("\r\n", "\n")))


def _visible(match: re.Match[str]) -> str:
    code = ord(match[0])
    return f"\\x{code:02x}" if code <= 0xFF else f"\\u{code:04x}"  # noqa: PLR2004


_CI_COMMAND: Final = lazy_pattern(r"##(?=\[|vso\[|teamcity\[)|(?<![\w:])::(?=[a-z][a-z-]*(?: .*?)?::)")
"""GitHub and Azure obey ``##[command]`` anywhere in the output, and GitHub ``::command::`` where a line begins."""


def one_line(text: str) -> str:
    """Return untrusted text as one printable line that no CI system interprets as a command."""
    if text.isascii() and text.isidentifier():
        return text  # the common case
    line = " ".join(printable(text).split())
    may_have_command = "##" in line or "::" in line
    return _CI_COMMAND.sub(_split_marker, line) if may_have_command else line


def _split_marker(match: re.Match[str]) -> str:
    """Put a blank into the ``##`` or ``::`` that begins a CI command."""
    marker = match[0]
    return f"{marker[0]} {marker[1:]}"
