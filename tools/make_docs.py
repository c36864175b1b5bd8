"""Writes what in docs/ follows from the checks, the tests, the specification and the inventory.

``python tools/make_docs.py`` writes them; ``--check`` writes nothing and says which of them are stale.
"""

from __future__ import annotations

import json
import re
import sys
import tomllib
from collections.abc import Iterable, Sequence
from pathlib import Path

sys.path.append(str(Path(__file__).parents[1]))  # last: the installed package stands before the tree
from symphony_doctor.api import Check
from symphony_doctor.diagnosis.engine.load import load
from symphony_doctor.diagnosis.engine.providers import installed_providers
from symphony_doctor.formats.inventory import schema
from symphony_doctor.output.reports.check_list import TRANSIENT, because_text, needs_text
from tools.evidence_fields import reference
from tools.generated import ROOT, write_stale
from tools.proofs import PROOFS, Proof

DOCS = ROOT / "docs"
TITLES = {"fault": "Fault", "absent": "Absent", "near_miss": "Near miss"}
PARTS = {
    "troubleshooting": ("Troubleshooting", "Problem", "Checks"),
    "others": ("Other problems", "Problem", "Checks"),
    "replicated": ("Replicated data", "Data", "Checks"),
    "local": ("Data of each node", "Data", "Checks"),
}

Entries = dict[str, list[dict[str, str | list[str]]]]

_GENERATED = "<!-- Written by tools/make_docs.py: change the checks, the tests or the entries, and run it again. -->"
_REFERENCE = "<!-- Written by tools/make_docs.py from the docstrings of the API: change those, and run it again. -->"
_API = (
    "A check gets a [Cluster](#cluster); start with [Write a check](../writing-a-check.md). "
    "A repair is an [Action](#action); start with [Write a repair](../writing-a-repair.md)."
)
_PROOFS = (
    "Every check has three kinds of tests. A *fault* test creates the fault on a real cluster or in real files, and "
    "the check finds it. An *absent* test has no fault, and a *near miss* test has a similar state without a fault. "
    "In both, the check finds nothing."
)
_SYMPTOMS = (
    "This page lists the problems on the product's High Availability page and some others, with the checks that find "
    "them. "
    "`symphony-doctor run` runs all checks; `--select CODE` runs only one. "
    "If you have an error text, start with [`why`](../why.md)."
)
_CODE_SPAN = re.compile(r"(`[^`]*`)")
_SECTION = re.compile(r"^([A-Z][a-z]+(?: [a-z]+){1,5}:|Verify:) ")


def builtin_checks() -> tuple[Check, ...]:
    """Return the checks of this distribution."""
    return load(installed_providers()[:1]).catalogue


def specification_entries() -> Entries:
    """Return what the product's page tells to look at, by the part of the page."""
    return tomllib.loads((DOCS / "specification-entries.toml").read_text(encoding="utf-8"))


def documents(checks: Sequence[Check]) -> dict[Path, str]:
    """Return every generated document by its path."""
    return {
        DOCS / "symphony-doctor.schema.json": json.dumps(schema(), indent=2) + "\n",
        DOCS / "reference" / "checks.md": checks_page(checks),
        DOCS / "reference" / "api.md": f"# API for checks and repairs\n\n{_REFERENCE}\n\n{_API}\n\n{reference()}",
        DOCS / "reference" / "symptoms.md": symptoms_page(checks, specification_entries()),
        DOCS / "rules.md": forwarding_page(checks),
    }


def forwarding_page(checks: Sequence[Check]) -> str:
    """Return the page that the key ``docs`` of JSON reports points at: an anchor and a link for each check."""
    links = (f"## {each.code}\n\n[{each.name}](reference/checks.md#{each.code.lower()})" for each in checks)
    return "\n\n".join(("# Links from reports to the checks", _GENERATED, *links)) + "\n"


def checks_page(checks: Sequence[Check]) -> str:
    """Return the page of all checks: what each means, how it is seen, what else it could be, how to repair it."""
    lines = [
        "# Checks",
        "",
        _GENERATED,
        "",
        f"There are {len(checks)} checks. `symphony-doctor checks explain CODE` shows the same text.",
        "",
        *_table(
            ("Code", "Name", "Severity", "Finding"),
            ((_link(check.code), check.name, check.severity.word, _prose(check.title)) for check in checks),
        ),
    ]
    for check in checks:
        lines += ["", f"## {check.code}", "", f"**{check.name}**, {check.severity.word}", "", *check_section(check)]
    return "\n".join(lines) + "\n"


def check_section(check: Check) -> list[str]:
    """Return what stands beneath the heading of a check: the explanation, and what it needs."""
    lines = [_paragraph(text) + "\n" for text in check.explanation.strip().split("\n\n")]
    if check.parameters:
        thresholds = ", ".join(f"`{each.name}` = {each.default:g}" for each in check.parameters)
        lines.append(f"- Thresholds: {thresholds}")
    lines.append(f"- Needs: {needs_text(check) or 'no specific data'}")
    if check.explained_by:
        lines.append(f"- Explained by: {because_text(check.explained_by)}")
    if check.transient:
        lines.append(f"- Passes {TRANSIENT}")
    return lines


def proofs_page(checks: Sequence[Check], proofs: dict[str, list[Proof]]) -> str:
    """Return the site's page of all proofs: the fault really made, its absence, and a near miss."""
    lines = ["# Tests of the checks", "", _PROOFS]
    for check in checks:
        lines += [
            "",
            f"## {check.code}",
            "",
            f"[{check.name}](reference/checks.md#{check.code.lower()}): {_prose(check.title)}.",
            "",
        ]
        found = sorted(proofs.get(check.code, ()), key=lambda proof: (PROOFS.index(proof.kind), not proof.real))
        lines += _table(
            ("Proof", "What it shows", "Test"),
            (
                (
                    TITLES[proof.kind] + (" (real)" if proof.real else ""),
                    _prose(proof.shows),
                    f"`{proof.file}::{proof.name}`",
                )
                for proof in found
            ),
        )
    return "\n".join(lines) + "\n"


def symptoms_page(checks: Sequence[Check], entries: Entries) -> str:
    """Return the page that leads from the product's page to the checks."""
    by_code = {check.code: check for check in checks}
    lines = [
        "# Checks by symptom",
        "",
        _GENERATED,
        "",
        _SYMPTOMS,
    ]
    for part, (title, heading, column) in PARTS.items():
        rows = (
            (
                str(entry["heading"]),
                "<br>".join(
                    f"{_link(code)} {_prose(by_code[code].title)}" for code in entry["checks"] if code in by_code
                ),
            )
            for entry in entries[part]
        )
        lines += ["", f"## {title}", "", *_table((heading, column), rows)]
    lines += [
        "",
        "Log files, the CDN cache and extension processes differ between nodes, so the doctor does not compare them.",
    ]
    return "\n".join(lines) + "\n"


def _link(code: str) -> str:
    return f"[{code}](checks.md#{code.lower()})"


def _table(headers: Sequence[str], rows: Iterable[Sequence[str]]) -> list[str]:
    lines = [f"| {' | '.join(headers)} |", f"|{'---|' * len(headers)}"]
    return lines + [f"| {' | '.join(cell.replace('|', chr(92) + '|') for cell in row)} |" for row in rows]


def _paragraph(text: str) -> str:
    """Write one paragraph of an explanation; the name of its section in bold, an indented example as code."""
    if all(line.startswith((" ", "\t")) for line in text.split("\n") if line):
        return "```\n" + "\n".join(line[4:] for line in text.split("\n")) + "\n```"
    words = " ".join(text.split())
    section = _SECTION.match(words)
    if section is None:
        return _prose(words)
    return f"**{section[1]}** {_prose(words[section.end() :])}"


def _prose(text: str) -> str:
    """Escape what Markdown would take for its own, outside of code spans; double backquotes become single ones."""
    parts = _CODE_SPAN.split(text.replace("``", "`"))
    return "".join(
        part if part.startswith("`") else re.sub(r"([*<>\[\]]|(?<!\w)_|_(?!\w))", r"\\\1", part) for part in parts
    )


def main(arguments: Sequence[str]) -> int:
    """Write the documents, or with ``--check`` say which are stale; the exit status."""
    return write_stale(documents(builtin_checks()), (), arguments)


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
