"""The messages and questions of a command that changes a cluster."""

from __future__ import annotations

import select
import sys
from collections.abc import Callable, Iterable
from contextlib import AbstractAsyncContextManager
from functools import partial
from typing import Final, TextIO

import click
from msgspec import Struct

from symphony_doctor.common.errors import UsageError
from symphony_doctor.formats.printable import one_line, printable
from symphony_doctor.formats.secrets.redaction import Secrets
from symphony_doctor.output.terminal.prose import width_of, wrapped_for, wrapped_prose
from symphony_doctor.output.terminal.wait_line import DisplayedWait, erase_wait_line, wait_line

APPLY: Final = "Apply this plan?"

_NO_TERMINAL: Final = "not a terminal, so nothing was changed; use --yes to apply the plan"
_INPUT_POLL_SECONDS: Final = 0.1


class Dialogue(Struct, frozen=True):
    """Output in which the ``secrets`` are masked, and confirmations by a person or by ``--yes``.

    With ``is_json``, all text goes to ``err``, because standard output gets a document.
    """

    secrets: Secrets
    yes: bool = False
    is_json: bool = False
    needs_terminal: bool = False
    """if true, a question without a terminal is a usage error; if false, its answer is no"""
    out: Callable[[str], None] = click.echo
    err: Callable[[str], None] = partial(click.echo, err=True)

    def notify(self, text: str) -> None:
        """Print a part of the plan or of the result, unless it is empty."""
        if not text:
            return
        # with JSON output, standard output is reserved for the document
        write = self.err if self.is_json else self.out
        erase_wait_line()
        write(wrapped_for(self._stream, self._clean(text).rstrip("\n")))

    @property
    def width(self) -> int | None:
        """Return the columns of the terminal that ``notify`` prints to; ``None`` without one."""
        return width_of(self._stream)

    @property
    def _stream(self) -> TextIO:
        return sys.stderr if self.is_json else sys.stdout

    def symbol(self, preferred: str, plain: str) -> str:
        """Return a symbol, or its ``plain`` form if the output has an encoding without it."""
        try:
            preferred.encode(self._stream.encoding or "ascii")
        except (UnicodeEncodeError, LookupError):
            return plain
        return preferred

    def show(self, lines: Iterable[str]) -> None:
        """Print lines of prose, and wrap the indented ones too. Commands of other programs belong in ``notify``.

        A line break inside a line, as in a name, does not start a new line.
        """
        safe_lines = []
        for line in lines:
            indentation = len(line) - len(line.lstrip(" "))
            # mask first: wrapping can break a secret across lines
            safe_lines.append(self._clean(" " * indentation + one_line(line)))
        self.notify(wrapped_prose(self._stream, safe_lines))

    def warn(self, text: str) -> None:
        """Print one line of progress, or a warning."""
        erase_wait_line()
        self.err(wrapped_for(sys.stderr, self._clean(one_line(text))))

    def waiting(self, goal: str) -> AbstractAsyncContextManager[DisplayedWait]:
        """Show a wait during a block. ``goal`` follows the word "waiting", as in ``for node2``."""
        return wait_line(goal, lambda line: self._clean(one_line(line)), lambda line: self.notify(one_line(line)))

    @property
    def can_ask(self) -> bool:
        """Tell whether a person answers questions."""
        return not self.yes and sys.stdin.isatty()

    def agrees(self, question: str = APPLY) -> bool:
        """Ask for yes or no. An empty line means no.

        With --yes, return true without asking. Without a terminal, return false, or raise ``UsageError`` if
        ``needs_terminal`` is set.
        """
        if self.yes:
            return True
        if not self.can_ask:
            if self.needs_terminal:
                raise UsageError(_NO_TERMINAL)
            self.warn(_NO_TERMINAL)
            return False
        while True:
            answer = self.ask(f"{question} [y/N]: ").lower()
            if answer in {"y", "yes"}:
                return True
            if answer in {"n", "no", ""}:
                return False
            self.warn("Error: expected y or n")

    def agrees_to_loss(self, title: str, name: str, *parts: str) -> bool:
        """Let a person confirm a loss by typing the name of the affected object. ``--yes`` never confirms that.

        Each of the ``parts`` gets a separate line below the title.
        """
        if not self.can_ask:
            return False
        question = f"Type {one_line(name)} to confirm:  "
        if not parts:
            return self.ask(f"{one_line(title)}. {question}") == name
        self.show((title, *(f"  {part}" for part in parts)))
        return self.ask(question) == name

    def ask(self, question: str) -> str:
        """Print a question on standard error, and return the line that the user types, without surrounding whitespace.

        Raises ``click.Abort`` at the end of the input.
        """
        prompt = wrapped_for(sys.stderr, self._clean(question).rstrip())
        erase_wait_line()
        click.echo(f"{prompt} ", nl=False, err=True)
        # poll, because `input` misses a Ctrl-C that arrives right before it blocks
        while True:
            readable, _, _ = select.select([sys.stdin], [], [], _INPUT_POLL_SECONDS)
            if readable:
                break
        line = sys.stdin.readline()
        if not line:
            raise click.Abort
        return line.strip()

    def _clean(self, text: str) -> str:
        """Mask the secrets in a text, and make it safe for a terminal."""
        masked, _ = self.secrets.clean(text)
        return printable(masked)
