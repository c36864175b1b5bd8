"""Confirmation of a repair plan, by a person at a terminal or by options."""

from __future__ import annotations

import select
import sys
from typing import Final

import click

from symphony_doctor.formats.printable import one_line, printable

_OFTEN: Final = 0.1


def ask(question: str) -> str:
    """Return the line that is answered; raise ``click.Abort`` at the end of input.

    Python's own ``input`` sleeps on where an interrupt comes right before it does.
    """
    click.echo(printable(question), nl=False, err=True)
    while not select.select([sys.stdin], [], [], _OFTEN)[0]:
        pass
    line = sys.stdin.readline()
    if not line:
        raise click.Abort
    return line.strip()


def confirm(question: str) -> bool:
    """Ask for yes or no until one of them is answered; no is what an empty line says."""
    answer = ask(f"{question} [y/N]: ").lower()
    while answer not in {"y", "yes", "n", "no", ""}:
        click.echo("Error: expected y or n", err=True)
        answer = ask(f"{question} [y/N]: ").lower()
    return answer.startswith("y")


def confirm_by_name(title: str, word: str) -> bool:
    """Ask for the name of what a step destroys."""
    return ask(f"{one_line(title)}. Type {one_line(word)} to confirm:  ") == word
