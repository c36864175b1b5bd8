"""The documentation site has a page for each check, with the words of the check; mkdocs itself builds it in CI."""

from __future__ import annotations

from functools import cache

from symphony_doctor.api import Check
from symphony_doctor.diagnosis.engine.load import load
from symphony_doctor.diagnosis.engine.providers import installed_providers
from tests.support.tools import ROOT, tool


@cache
def checks() -> tuple[Check, ...]:
    return load(installed_providers()[:1]).checks


@cache
def pages() -> dict[str, str]:
    tool("make_docs")  # it puts the tree on the path, which check_pages needs
    found: dict[str, str] = tool("check_pages").check_pages(checks())
    return found


def test_every_check_has_a_page_and_the_index_leads_to_each() -> None:
    assert set(pages()) == {
        "index.md",
        "proofs.md",
        "rules/index.md",
        *(f"rules/{check.code.lower()}.md" for check in checks()),
    }
    for check in checks():
        assert (
            f"[{check.code}]({check.code.lower()}.md) | {check.name} | {check.severity.word} |"
            in pages()["rules/index.md"]
        )


def test_a_page_has_what_the_page_of_all_checks_has() -> None:
    every = (ROOT / "docs" / "reference" / "checks.md").read_text(encoding="utf-8")
    for check in checks():
        page = pages()[f"rules/{check.code.lower()}.md"]
        section = every.partition(f"\n## {check.code}\n")[2].partition("\n## ")[0]
        lines = [line for line in section.splitlines() if line]
        assert page.startswith(f"# {check.code} {check.name}\n")
        assert lines[1:] == [line for line in page.splitlines() if line in lines[1:] and line]


def test_the_page_of_a_check_leads_to_its_three_kinds_of_proofs() -> None:
    for check in checks():
        assert f"(../proofs.md#{check.code.lower()})" in pages()[f"rules/{check.code.lower()}.md"]
        section = pages()["proofs.md"].partition(f"\n## {check.code}\n")[2].partition("\n## ")[0]
        assert all(f"\n| {kind}" in section for kind in ("Fault (real)", "Absent", "Near miss")), check.code
