"""The command line of a process."""

from __future__ import annotations

from itertools import pairwise

from symphony_doctor.formats.patterns import lazy_pattern

_INTERPRETER = lazy_pattern(r"(?:.*/)?(?:java|node|python[\d.]*|sh|bash)")
_SERVER = lazy_pattern(r"(?:.*/)?(?:[Ss]ymphony(?!-doctor)|nats-server)[\w.-]*")
_WITH_VALUE = frozenset({"-cp", "-classpath", "--class-path", "-p", "--module-path"})
"""Options of java that take the next word as their value."""


def is_server(program: str) -> bool:
    """Tell whether a program is Symphony or nats-server."""
    return _SERVER.fullmatch(program) is not None


def program_of(words: list[str]) -> str:
    """Return the program of a command line. For an interpreter, return the script that it runs."""
    first = words[0] if words else ""
    if not _INTERPRETER.fullmatch(first):
        return first
    rest = (word for before, word in pairwise(words) if before not in _WITH_VALUE)
    return next((word for word in rest if not word.startswith("-")), "")
