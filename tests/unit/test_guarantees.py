"""Every test that docs/development/design.md names exists, and runs for each commit."""

from __future__ import annotations

import re
import subprocess
import sys

import pytest

from tests.support.tools import ROOT

NAMED = re.findall(r"`(tests/[^`]+)`", (ROOT / "docs" / "development" / "design.md").read_text("utf-8"))


def test_there_are_many() -> None:
    assert len(NAMED) > 30
    assert len(set(NAMED)) == len(NAMED)


@pytest.mark.parametrize("name", NAMED)
def test_what_holds_a_promise_is_there(name: str) -> None:
    path, _, function = name.partition("::")
    found = re.findall(r"^(?:async )?def (\w+)\(", (ROOT / path).read_text("utf-8"), re.MULTILINE)
    assert function in found if function else any(each.startswith("test_") for each in found)


@pytest.mark.extended
def test_each_has_a_case_that_is_not_thorough() -> None:
    collect = [sys.executable, "-P", "-m", "pytest", "--quiet", "--collect-only", "-m", "not thorough", *NAMED]
    cases = subprocess.run(collect, cwd=ROOT, capture_output=True, text=True, check=True).stdout
    assert [name for name in NAMED if not re.search(rf"^{re.escape(name)}\b", cases, re.MULTILINE)] == []
