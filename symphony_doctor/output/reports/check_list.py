"""List of all checks, and the page of one check."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from symphony_doctor.formats.printable import one_line, printable
from symphony_doctor.model.check import Because, Check, Same
from symphony_doctor.model.command import doctor_line, with_doctor_commands
from symphony_doctor.model.words import wrap
from symphony_doctor.output.reports._words import plural

_SHARED: Final = {
    Same.NODES: "on the same nodes",
    Same.ACCOUNT: "of the same account",
    Same.SUBJECT: "of the same object",
}
_MIN_WIDTH: Final = 20


def list_checks(checks: Iterable[Check], *, verbose: bool = False) -> str:
    """Return the checks as a table. With ``verbose``, add the evidence that each needs and its origin."""
    headers = ["code", "name", "severity", "title"]
    if verbose:
        headers += ["needs", "origin"]
    rows = []
    for check in checks:
        row = [one_line(check.code), one_line(check.name), check.severity.word, one_line(check.title)]
        if verbose:
            row += [needs_text(check), one_line(check.origin)]
        rows.append(row)
    # the table is drawn by hand: this command is typed often, and importing tabulate would take a tenth of its time
    widths = [max(map(len, column)) for column in zip(headers, *rows, strict=True)]
    rule = ["-" * width for width in widths]
    lines = ["  ".join(map(str.ljust, row, widths)).rstrip() for row in (headers, rule, *rows)]
    summary = f"{plural(len(rows), 'check')}. Show one with: {doctor_line('checks explain CODE')}"
    return "\n".join([*lines, "", summary])


def explain_check(check: Check, *, width: int = 80) -> str:
    """Return the page of one check: its explanation wrapped to ``width``, and its metadata."""
    columns = max(width, _MIN_WIDTH)
    heading = f"{one_line(check.code)} {one_line(check.name)} ({check.severity.word})"
    explanation = with_doctor_commands(printable(check.explanation))
    paragraphs = [_paragraph(text, columns) for text in explanation.strip("\n").split("\n\n")]
    fact_lines = (_wrap(f"{label + ':':<13} {text}", columns, " " * 14) for label, text in _facts(check))
    return "\n\n".join([heading, *paragraphs, "\n".join(fact_lines)])


def _facts(check: Check) -> list[tuple[str, str]]:
    """Return the label and the text of each line of metadata that ends the page of a check."""
    facts = [("Needs", needs_text(check) or "no specific data")]
    if check.parameters:
        facts.append(
            ("Thresholds", ", ".join(f"{parameter.name} = {parameter.default:g}" for parameter in check.parameters))
        )
    if check.explained_by:
        facts.append(("Explained by", because_text(check.explained_by)))
    # a transient fault can pass by itself, which the line "Passes" explains
    if check.transient:
        facts.append(("Passes", TRANSIENT))
    facts.append(("Origin", one_line(check.origin) or "unknown"))
    return facts


def _paragraph(text: str, width: int) -> str:
    """Wrap a paragraph of prose. An indented block is an example, and stays as it is."""
    if all(line.startswith((" ", "\t")) for line in text.split("\n") if line):
        return text
    return _wrap(" ".join(text.split()), width)


def _wrap(text: str, width: int, hanging: str = "") -> str:
    return "\n".join(wrap(text, width, indent=hanging))


def needs_text(check: Check) -> str:
    """Name the kinds of evidence that a check needs."""
    return ", ".join(kind.value.replace("_", " ") for kind in check.needs)


TRANSIENT: Final = "by itself while a cluster starts; `run --wait 5m` waits for that"


def because_text(explained_by: Iterable[Because]) -> str:
    """List the checks that explain a check, grouped by what their findings must share: ``QU001 on the same nodes``."""
    codes_by_scope: dict[str, list[str]] = {}
    for because in explained_by:
        scope = " ".join(words for flag, words in _SHARED.items() if flag in because.same)
        codes_by_scope.setdefault(scope, []).append(one_line(because.code))
    return "; ".join(f"{', '.join(codes)} {scope}".rstrip() for scope, codes in codes_by_scope.items())
