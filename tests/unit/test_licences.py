"""docs/reference/licences.md has every package of the lock, under the licence that it names itself."""

from __future__ import annotations

import importlib.metadata
import re

import pytest

from tests.support.tools import ROOT, tool

RUN, BUILD = (
    dict(re.findall(r"^\| (?!package \|)([a-z0-9-]+) \| (.+) \|$", part, re.MULTILINE))
    for part in (ROOT / "docs" / "reference" / "licences.md").read_text(encoding="utf-8").split("\n## ")[1:]
)
INSTALLED = sorted(
    name for name in {**RUN, **BUILD} if next(iter(importlib.metadata.distributions(name=name)), None) is not None
)


def test_the_page_has_the_packages_of_the_lock() -> None:
    assert len(RUN) > 15
    assert sorted([*RUN, *BUILD]) == sorted(tool("make_licences").pinned()), "stale: run tools/make_licences.py"


def test_what_is_needed_to_run_stands_there_as_such() -> None:
    needed = tool("make_licences").needed()
    assert needed >= {"click", "nats-py", "cffi"}
    assert needed - set(RUN) == set(), "stale: run tools/make_licences.py"


@pytest.mark.parametrize("name", INSTALLED)
def test_it_is_the_licence_that_the_package_names(name: str) -> None:
    make = tool("make_licences")
    assert make.families({**RUN, **BUILD}[name]) == make.families(make.licence(name)), "run tools/make_licences.py"


def test_nothing_that_is_needed_to_run_is_under_a_licence_that_spreads() -> None:
    families = tool("make_licences").families
    assert {name for name, words in RUN.items() if not families(words) & {"MIT", "BSD", "Apache", "PSF"}} == set()
