"""Lines of styled text for a terminal."""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from math import ceil
from typing import Final, TypeAlias

from rich.cells import cell_len

from symphony_doctor.model.command import NO_BREAK, with_unbroken_commands
from symphony_doctor.model.finding import Severity
from symphony_doctor.output.reports._problems import MergedRemedy

Span: TypeAlias = tuple[str, str]
"""A text and its style, in the words of rich."""

SEVERITY_STYLES: Final = {
    Severity.CRITICAL: "bold white on red",
    Severity.ERROR: "bold red",
    Severity.WARNING: "bold yellow",
    Severity.INFO: "bold blue",
}
_MIN_WIDTH: Final = 40
_MAX_WORD_LENGTH: Final = 15
_WORD: Final = re.compile("[^ ]* |[^ ]+")
"""A word with the space after it."""


class TextPage:
    """Lines of styled text."""

    def __init__(self, width: int) -> None:
        self.width = max(width, _MIN_WIDTH)
        self._lines: list[tuple[Span, ...]] = []

    def text(self, *, color: bool) -> str:
        """Return the page as one text, with the escape codes of its styles if ``color`` is set."""
        if not color:
            return "".join(_plain_text(line) + "\n" for line in self._lines)
        from rich.style import Style  # noqa: PLC0415 - a pipe has no use for it

        pieces = []
        for line in self._lines:
            pieces += [Style.parse(style).render(text) if style else text for text, style in line]
            pieces.append("\n")
        return "".join(pieces)

    @property
    def height(self) -> int:
        """Return the number of lines so far."""
        return len(self._lines)

    def rows(self, start: int = 0) -> int:
        """Return the rows that the lines from ``start`` on take in a terminal, which breaks long ones."""
        lengths = (cell_len(_plain_text(line)) for line in self._lines[start:])
        return sum(max(1, ceil(length / self.width)) for length in lengths)

    def extend(self, other: TextPage) -> None:
        """Add the lines of another page."""
        self._lines += other._lines

    def add(self, *spans: Span) -> None:
        """Add one line, however long."""
        self._lines.append(spans)

    def blank(self) -> None:
        """Add an empty line."""
        self._lines.append(())

    def pair(self, left: Span, right: Span) -> None:
        """Add a line with a text at each end, or two lines where it is too narrow."""
        gap = self.width - cell_len(left[0]) - cell_len(right[0])
        if gap > 1:
            self.add(left, (" " * gap, ""), right)
        else:
            self.wrap([left])
            self.add(right)

    def wrap(self, spans: Sequence[Span], *, indent: int = 0, hanging: int = 0, end: str = "") -> None:
        """Add spans as lines that are broken between words.

        All lines are indented by ``indent``, and those after the first by ``hanging`` more.
        ``end``, such as the code of a check, stands at the right end of the first line.
        """
        line: list[Span] = [(" " * indent, "")] if indent else []
        used_columns = indent
        max_columns = self.width - cell_len(end) - 2 if end else self.width
        is_first_word = True
        for word, style in _words(spans):
            overflows = used_columns + cell_len(word.rstrip()) > max_columns
            if overflows and not is_first_word:
                self._finish_line(line, used_columns, end)
                line = [(" " * (indent + hanging), "")]
                used_columns = indent + hanging
                max_columns = self.width
                end = ""
            line.append((word, style))
            used_columns += cell_len(word)
            is_first_word = False
        self._finish_line(line, used_columns, end)

    def remedy(self, label: str, repair: MergedRemedy, *, indent: int = 0) -> None:
        """Add the action of a remedy after a ``label``, and each of its parts on a line of its own."""
        caution = [(f" ({repair.caution})", "yellow")] if repair.caution else []
        column = max(len(f"{name}: ") for name in (label, *dict(repair.parts)))
        action = [(f"{label}:".ljust(column), "bold green"), (repair.title, ""), *caution]
        self.wrap(action, indent=indent, hanging=column)
        for name, words in repair.parts:
            self.wrap([(f"{name}:".ljust(column), "bold"), (words, "")], indent=indent, hanging=column)

    def _finish_line(self, line: list[Span], used_columns: int, end: str) -> None:
        """Add a wrapped line, with ``end`` at its right edge, or else without its last space."""
        if end:
            min_gap = 1 if line and line[-1][0].endswith(" ") else 2
            line.append((" " * max(min_gap, self.width - used_columns - cell_len(end)), ""))
            line.append((end, "dim"))
        elif line:
            # after a full row, a space would take another row of the terminal
            last_word, style = line.pop()
            line.append((last_word.rstrip(" "), style))
        self._lines.append(tuple(line))


def _plain_text(line: Sequence[Span]) -> str:
    return "".join(text for text, _ in line).rstrip(" ")


def _words(spans: Sequence[Span]) -> Iterator[Span]:
    for text, style in spans:
        for word in _WORD.findall(with_unbroken_commands(text)):
            yield word.replace(NO_BREAK, " "), style


def cut(text: str, width: int) -> str:
    """Shorten a text to ``width`` columns.

    If it is enough to drop a final remark in parentheses, do that. Otherwise end with an ellipsis after a whole word.
    Only a long name is cut in the middle.
    """
    if cell_len(text) <= width:
        return text
    without_remark = text.rpartition(" (")[0]
    if text.endswith(")") and 0 < cell_len(without_remark) <= width:
        return without_remark
    beginning = text
    while cell_len(beginning) >= width:
        beginning = beginning[:-1]
    whole_words, _, fragment = beginning.rpartition(" ")
    ends_inside_word = text[len(beginning)] != " "
    if ends_inside_word and whole_words and len(fragment) <= _MAX_WORD_LENGTH:
        beginning = whole_words
    return f"{beginning.rstrip()}…"
