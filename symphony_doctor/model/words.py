"""Counts and names in sentences."""

from __future__ import annotations

import re
from collections.abc import Iterable

from symphony_doctor.model.command import NO_BREAK, find_program, with_unbroken_commands

_SENTENCE_END = re.compile(r"\.\s+")


def join_names(names: Iterable[str]) -> str:
    """Join names as a sentence does: ``a, b and c``."""
    all_names = list(names)
    return " and ".join(filter(None, [", ".join(all_names[:-1]), *all_names[-1:]]))


def statements(prose: str) -> tuple[str, ...]:
    """Split a message into its sentences, each without its full stop."""
    return tuple(_SENTENCE_END.split(prose.rstrip(".")))


def capitalised(text: str) -> str:
    """Return a text that begins with a capital letter."""
    return text[:1].upper() + text[1:]


def uncapitalised(text: str) -> str:
    """Return a sentence as a part of another one."""
    return text[:1].lower() + text[1:]


def plural(count: int, word: str) -> str:
    """Return ``1 node`` or ``2 nodes``."""
    return f"{count} {word}" if count == 1 else f"{count} {word}s"


def first_few(names: Iterable[str], most: int) -> str:
    """Join the first ``most`` names with commas, and count the others: ``a, b and 3 more``."""
    all_names = list(names)
    return ", ".join(all_names[:most]) + (f" and {len(all_names) - most} more" if len(all_names) > most else "")


def cut_middle(text: str, most: int = 24) -> str:
    """Shorten a name that is longer than ``most``. Both ends stay, because people compare keys by them."""
    if len(text) <= most:
        return text
    tail_length = min(4, (most - 1) // 2)
    head_length = min(6, most - 1 - tail_length)
    return f"{text[:head_length]}…{text[len(text) - tail_length :]}"


def wrap(text: str, width: int, first: str = "", indent: str = "") -> list[str]:
    """Break a paragraph at spaces, but not inside a command. Lines begin with ``first``, then with ``indent``."""
    import textwrap  # noqa: PLC0415 - a diagnosis does not need it

    wrapper = textwrap.TextWrapper(width, first, indent, break_long_words=False, break_on_hyphens=False)
    return [line.replace(NO_BREAK, " ") for line in wrapper.wrap(with_unbroken_commands(text))]


def wrap_line(line: str, width: int | None) -> str:
    """Wrap a line of a message with a hanging indent; without a ``width``, return it unchanged.

    Commands stay whole, so that they can be pasted: any between backticks, and one of the doctor at the end.
    """
    if width is None or len(line) <= width:
        return line
    text = line.lstrip(" ")
    if text.startswith("#"):
        return line  # a shell would run the second line of a comment
    indent = " " * (len(line) - len(text))
    text = re.sub("`[^`]+`", lambda quoted: quoted[0].replace(" ", NO_BREAK), text)
    program_start = find_program(text)
    if program_start is not None:
        # its launcher, such as `cd DIR && sudo`, begins after the last colon
        prose, colon, _ = text[:program_start].rpartition(": ")
        command = text[len(prose + colon) :]
        text = prose + colon + command.replace(" ", NO_BREAK)
    return "\n".join(wrap(text, width, indent, f"{indent}  "))
