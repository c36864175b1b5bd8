"""List of all checks, and the page of one check."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from symphony_doctor.formats.printable import one_line, printable
from symphony_doctor.model.check import Because, Check, Same
from symphony_doctor.model.command import doctor_line, with_doctor_commands
from symphony_doctor.model.words import wrap
from symphony_doctor.reports._words import plural

_SHARED: Final = {
    Same.NODES: "on the same nodes",
    Same.ACCOUNT: "of the same account",
    Same.SUBJECT: "of the same object",
}
_NARROWEST: Final = 20


def list_checks(checks: Iterable[Check], *, verbose: bool = False) -> str:
    """Return the checks as a table; ``verbose`` adds what each needs and where it is from."""
    every = list(checks)
    headers = ["code", "name", "severity", "title", *(["needs", "origin"] if verbose else [])]
    rows = [
        [one_line(check.code), one_line(check.name), check.severity.word, one_line(check.title)]
        + ([needs_words(check), one_line(check.origin)] if verbose else [])
        for check in every
    ]
    # somebody types this often, and the import of tabulate would be a tenth of the time
    widths = [max(map(len, column)) for column in zip(headers, *rows, strict=True)]
    table = [headers, ["-" * width for width in widths], *rows]
    lines = ["  ".join(map(str.ljust, row, widths)).rstrip() for row in table]
    return "\n".join(
        [*lines, "", f"{plural(len(every), 'check')}. Show one with: {doctor_line('checks explain CODE')}"]
    )


def explain_check(check: Check, *, width: int = 80) -> str:
    """Return the page of one check: its explanation wrapped to ``width``, and its metadata."""
    columns = max(width, _NARROWEST)
    head = f"{one_line(check.code)} {one_line(check.name)} ({check.severity.word})"
    explanation = with_doctor_commands(printable(check.explanation))
    pages = [_paragraph(text, columns) for text in explanation.strip("\n").split("\n\n")]
    facts = [("Needs", needs_words(check) or "no specific data")]
    if check.parameters:
        facts.append(("Thresholds", ", ".join(f"{each.name} = {each.default:g}" for each in check.parameters)))
    if check.explained_by:
        facts.append(("Explained by", because_words(check.explained_by)))
    if check.transient:
        facts.append(("Passes", TRANSIENT))
    facts.append(("Origin", one_line(check.origin) or "unknown"))
    lines = (_wrap(f"{label + ':':<13} {text}", columns, " " * 14) for label, text in facts)
    return "\n\n".join([head, *pages, "\n".join(lines)])


def _paragraph(text: str, width: int) -> str:
    """Wrap prose; a block that is indented is an example, and stays as it is."""
    if all(line.startswith((" ", "\t")) for line in text.split("\n") if line):
        return text
    return _wrap(" ".join(text.split()), width)


def _wrap(text: str, width: int, hanging: str = "") -> str:
    return "\n".join(wrap(text, width, indent=hanging))


def needs_words(check: Check) -> str:
    """Name the kinds of evidence that a check needs."""
    return ", ".join(kind.value.replace("_", " ") for kind in check.needs)


TRANSIENT: Final = "by itself while a cluster starts; `run --wait 5m` waits for that"


def because_words(explained_by: Iterable[Because]) -> str:
    """Group what explains a check by what the two must share: ``QU001, QU002 on the same nodes``."""
    codes: dict[str, list[str]] = {}
    for because in explained_by:
        shared = " ".join(words for flag, words in _SHARED.items() if flag in because.same)
        codes.setdefault(shared, []).append(one_line(because.code))
    return "; ".join(f"{', '.join(each)} {shared}".rstrip() for shared, each in codes.items())
