"""Test modules can move, and change their stage, without breaking others."""

from __future__ import annotations

import re

import pytest

from tests.support.tools import ROOT

_IMPORT = re.compile(
    r"^ *(?:from [\w.]*|(?:from [\w.]+ )?import (?:\([^)]*|[\w., ]*))\b(?:test_\w+|conftest)\b", re.MULTILINE
)


def test_no_module_imports_a_test_module() -> None:
    files = [each for folder in ("tests", "benchmarks", "tools") for each in (ROOT / folder).rglob("*.py")]
    assert [each for each in files if _IMPORT.search(each.read_text())] == [], "Move the helper to tests/support"


@pytest.mark.parametrize(
    "text",
    ["from .test_a import b", "import tests.unit.test_a", "from . import (\n a,\n test_b)", "from .conftest import a"],
)
def test_each_form_of_import_is_found(text: str) -> None:
    assert _IMPORT.search(text)


def test_each_integration_test_is_in_a_folder() -> None:
    assert [each.name for each in (ROOT / "tests" / "integration").glob("*.py")] == ["conftest.py"]
