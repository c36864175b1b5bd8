"""The messages and questions of a command that changes a cluster."""

from __future__ import annotations

import select
import sys
from collections.abc import Callable, Iterable
from functools import partial
from typing import Final

import click
from msgspec import Struct

from symphony_doctor.errors import UsageError
from symphony_doctor.formats.printable import one_line, printable
from symphony_doctor.secrets.redaction import Secrets

APPLY: Final = "Apply this plan?"

_NO_TERMINAL: Final = "not a terminal, so nothing was changed; use --yes to apply the plan"
_OFTEN: Final = 0.1


class Dialogue(Struct, frozen=True):
    """Output without the ``secrets`` secrets, and confirmations by a person or by ``--yes``.

    With ``is_json``, all text goes to ``err``, because standard output gets a document.
    """

    secrets: Secrets
    yes: bool = False
    is_json: bool = False
    needs_terminal: bool = False
    """a question without a terminal is a usage error, where otherwise its answer is no"""
    out: Callable[[str], None] = click.echo
    err: Callable[[str], None] = partial(click.echo, err=True)

    def tell(self, text: str) -> None:
        """Print a part of the plan or of the result, unless it is empty."""
        if text:
            (self.err if self.is_json else self.out)(self._clean(text).rstrip("\n"))

    def show(self, lines: Iterable[str]) -> None:
        """Print indented lines. No name in them can start a new line."""
        self.tell("\n".join(" " * (len(each) - len(each.lstrip(" "))) + one_line(each) for each in lines))

    def warn(self, text: str) -> None:
        """Print one line of progress, or a warning."""
        self.err(self._clean(one_line(text)))

    @property
    def can_ask(self) -> bool:
        """Tell whether a person answers questions."""
        return not self.yes and sys.stdin.isatty()

    def agrees(self, question: str = APPLY) -> bool:
        """Ask for yes or no. An empty line means no."""
        if self.yes:
            return True
        if not self.can_ask:
            if self.needs_terminal:
                raise UsageError(_NO_TERMINAL)
            self.warn(_NO_TERMINAL)
            return False
        while (answer := self.ask(f"{question} [y/N]: ").lower()) not in {"y", "yes", "n", "no", ""}:
            self.warn("Error: expected y or n")
        return answer.startswith("y")

    def agrees_to_loss(self, title: str, name: str) -> bool:
        """Ask for the name of what a step destroys. ``--yes`` never confirms that."""
        return self.can_ask and self.ask(f"{one_line(title)}. Type {one_line(name)} to confirm:  ") == name

    def ask(self, question: str) -> str:
        """Return the answer. Raises ``click.Abort`` at the end of the input."""
        click.echo(self._clean(question), nl=False, err=True)
        # Python's own `input` misses an interrupt that comes right before it waits
        while not select.select([sys.stdin], [], [], _OFTEN)[0]:
            pass
        if not (line := sys.stdin.readline()):
            raise click.Abort
        return line.strip()

    def _clean(self, text: str) -> str:
        return printable(self.secrets.clean(text)[0])
