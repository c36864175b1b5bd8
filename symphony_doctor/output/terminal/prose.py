"""Wraps messages for a terminal, which would otherwise break them inside words. A pipe gets whole lines."""

from __future__ import annotations

import os
import shutil
import sys
from collections.abc import Iterable
from contextlib import suppress
from typing import IO

import click

from symphony_doctor.model.words import wrap_line


def is_screen(stream: IO[str]) -> bool:
    """Tell whether a stream is a terminal that supports escape codes."""
    return stream.isatty() and os.environ.get("TERM", "dumb") != "dumb"


def width_of(stream: IO[str] | None) -> int | None:
    """Return the columns of a terminal; ``None`` for any other stream, or one that the shell has closed."""
    return shutil.get_terminal_size().columns if stream is not None and stream.isatty() else None


def wrapped_for(stream: IO[str], text: str) -> str:
    """Wrap the lines of a text at words. An indented line stays whole, because it can be a command or a diff."""
    width = width_of(stream)
    return "\n".join(line if line.startswith(" ") else wrap_line(line, width) for line in text.split("\n"))


def wrapped_prose(stream: IO[str], lines: Iterable[str]) -> str:
    """Join and wrap lines, also indented ones. Their only commands must be the doctor's, or between backticks."""
    width = width_of(stream)
    return "\n".join(wrap_line(line, width) for line in lines)


def print_notice(text: str) -> None:
    """Print a message to standard error."""
    click.echo(wrapped_for(sys.stderr, text), err=True)


def write_progress(text: str) -> None:
    """Write to standard error at once. Ignore errors, because a closed terminal must not stop the command."""
    with suppress(OSError, ValueError):
        sys.stderr.write(text)
        sys.stderr.flush()
