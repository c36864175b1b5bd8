"""Every test that docs/development/design.md names exists."""

from __future__ import annotations

import re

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
