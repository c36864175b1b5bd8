"""The documentation is that of these checks and tests, and every check is proven in three ways."""

from __future__ import annotations

import re
import sys
import tomllib
from functools import cache
from pathlib import Path

import pytest

from symphony_doctor.api import ActionIO, Check
from symphony_doctor.diagnosis.engine.explain import DOCS
from symphony_doctor.diagnosis.engine.load import load_actions
from symphony_doctor.diagnosis.engine.providers import BUILT_IN_ACTIONS
from symphony_doctor.output.reports.check_list import explain_check
from tests.support.tools import ROOT, tool


@cache
def checks() -> dict[str, Check]:
    return {check.code: check for check in tool("make_docs").builtin_checks()}


@cache
def proofs() -> dict[str, list[object]]:
    found: dict[str, list[object]] = sys.modules["tools.proofs"].proofs_of(ROOT / "tests")
    return found


@cache
def documents() -> dict[Path, str]:
    found: dict[Path, str] = tool("make_docs").documents(tuple(checks().values()))
    return found


CODES = sorted(checks())


@pytest.mark.parametrize("name", ["rules.md", "reference/checks.md", "reference/symptoms.md", "reference/api.md"])
def test_the_documents_are_up_to_date(name: str) -> None:
    text = documents()[ROOT / "docs" / name]
    assert (ROOT / "docs" / name).read_text(encoding="utf-8") == text, "stale: run tools/make_docs.py"


@pytest.mark.parametrize("kind", ["fault", "absent", "near_miss"])
@pytest.mark.parametrize("code", CODES)
def test_every_check_is_proven(code: str, kind: str) -> None:
    found = [proof for proof in proofs().get(code, ()) if getattr(proof, "kind", None) == kind]
    if kind == "fault":
        found = [proof for proof in found if getattr(proof, "real", False)]
    assert found, f"{code} has no {kind} test: a function test_{code.lower()}_{kind}_..., a fault in tests/integration"


def test_every_proof_says_what_it_shows_and_is_of_a_check() -> None:
    every = [proof for of_check in proofs().values() for proof in of_check]
    assert [proof for proof in every if not getattr(proof, "shows", "")] == []
    assert set(proofs()) <= set(checks())


@pytest.mark.quick_cases(20)
@pytest.mark.parametrize("code", CODES)
def test_the_page_of_a_check_has_the_words_of_checks_explain(code: str) -> None:
    page = (ROOT / "docs" / "reference" / "checks.md").read_text(encoding="utf-8")
    section = page.partition(f"\n## {code}\n")[2].partition("\n## ")[0]
    plain = re.sub(r"[\\*`]", "", section)
    for paragraph in re.sub(r"[\\*`]", "", checks()[code].explanation).split("\n\n"):
        assert " ".join(paragraph.split()) in " ".join(plain.split())
    assert checks()[code].title in " ".join(explain_check(checks()[code], width=200).split())


@pytest.mark.parametrize(
    ("part", "first", "count"),
    [
        ("troubleshooting", "Cluster not forming", 9),
        ("replicated", "User accounts and profiles (account JWTs)", 4),
        ("local", "symphony.config", 3),
    ],
)
def test_the_entries_of_the_specification_are_all_there(part: str, first: str, count: int) -> None:
    entries = tool("make_docs").specification_entries()[part]
    assert (entries[0]["heading"], len({entry["heading"] for entry in entries})) == (first, count)


def test_every_entry_of_the_specification_is_seen_by_a_check() -> None:
    for entries in tool("make_docs").specification_entries().values():
        for entry in entries:
            assert set(entry["checks"]) & set(checks()), f"no check sees {entry['heading']!r}"


def test_the_links_of_the_documents_lead_somewhere() -> None:
    for path in (*ROOT.glob("*.md"), *(ROOT / "docs").rglob("*.md")):
        for target, anchor in re.findall(r"\]\(([^)#\s]*)(?:#([a-z0-9-]+))?\)", path.read_text(encoding="utf-8")):
            if target.startswith(("http:", "https:")):
                continue
            there = (path.parent / target).resolve() if target else path
            assert there.exists(), f"{path.name}: {target}"
            if anchor and there.suffix == ".md":
                headings = re.findall(r"^#+ (.+)$", there.read_text(encoding="utf-8"), re.MULTILINE)
                slugs = {re.sub(r"[^a-z0-9 -]", "", heading.lower()).replace(" ", "-") for heading in headings}
                assert anchor in slugs, f"{path.name}: {target}#{anchor}"


def test_the_address_in_a_json_report_leads_to_the_check() -> None:
    page = (ROOT / DOCS.partition("#")[0]).read_text(encoding="utf-8")
    for code, check in checks().items():
        assert f"## {code}\n\n[{check.name}](reference/checks.md#{code.lower()})" in page


def test_the_reference_has_every_method_that_an_action_can_call() -> None:
    section = documents()[ROOT / "docs/reference/api.md"].partition("\n## ActionIO\n")[2].partition("\n## ")[0]
    listed = re.findall(r"^\| `(?:await )?(\w+)", section, re.MULTILINE)
    assert set(listed) == {name for name in vars(ActionIO) if not name.startswith("_")}


def test_the_table_of_repairs_has_every_action() -> None:
    page = (ROOT / "docs" / "reference" / "repairs.md").read_text(encoding="utf-8")
    listed = re.findall(r"^\| ([a-z]+\.[a-z-]+) \|", page, re.MULTILINE)
    assert sorted(listed) == sorted(load_actions([BUILT_IN_ACTIONS]).actions)


def test_the_tables_of_packages_have_the_layers_that_are_enforced() -> None:
    guide = (ROOT / "CONTRIBUTING.md").read_text(encoding="utf-8")
    documented = {}
    for package, table in re.findall(r"^\| Layer \| In `(\w+)/` .*\n((?:\|.*\n)+)", guide, re.MULTILINE):
        rows = re.findall(r"^\| (\d+) \| `(\w+)", table, re.MULTILINE)
        documented[package] = {name: int(layer) for layer, name in rows}
    enforced = {}
    for contract in tomllib.loads((ROOT / "pyproject.toml").read_text())["tool"]["importlinter"]["contracts"]:
        if contract["type"] == "layers":
            layers = enumerate(reversed(contract["layers"]), 1)
            numbers = {name: number for number, layer in layers for name in layer.split(" | ") if name != "__main__"}
            enforced[contract["containers"][0].rpartition(".")[2]] = numbers
    assert documented == {package: enforced[package] for package in ("symphony_doctor", "diagnosis", "changes")}


@pytest.mark.parametrize("page", ["walkthrough.md", "evidence.md", "design.md"])
def test_the_guides_to_the_code_name_files_and_definitions_that_exist(page: str) -> None:
    text = (ROOT / "docs" / "development" / page).read_text(encoding="utf-8")
    references = re.findall(r"`([\w/]+\.py)(?:::(\w+))?`", text)
    assert references
    for file, name in references:
        top = ROOT if file.startswith(("benchmarks/", "checks/", "tests/", "tools/")) else ROOT / "symphony_doctor"
        source = (top / file).read_text(encoding="utf-8")
        assert not name or re.search(rf"^(async def |def |class )?{name}\b", source, re.MULTILINE), (file, name)
