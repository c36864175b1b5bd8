"""The screens of the README are those of a real first run on a node."""

from __future__ import annotations

import asyncio
import re

import pytest

from tests.support.documented import ROOT
from tests.support.how_to import Documented

from .lab import lab_of_hosts

pytestmark = pytest.mark.cluster


def assert_excerpt(excerpt, screen):
    """Fail unless the screen has the parts between the marks of omission, in their order."""
    rest = " ".join(screen.split())
    for part in filter(None, (" ".join(each.split()) for each in excerpt.split("…"))):
        assert part in rest, (part, screen)
        rest = rest.partition(part)[2]


def test_the_first_run_leads_to_the_repair(tmp_path, documented: Documented):
    finding, repair = re.findall(r"```text\n(.*?)```", (ROOT / "README.md").read_text(), re.DOTALL)
    command = documented.take("fix")
    assert command in finding
    with lab_of_hosts(tmp_path) as lab, lab.following():
        (holder,) = asyncio.run(lab.break_("r1-bucket")).nodes
        assert_excerpt(finding.replace("If node2", f"If {holder}"), lab["node1"].doctor().out)
        typed = f"echo y | NO_COLOR=1 TERM=dumb script --quiet --return --command '{command}' /dev/null"
        assert_excerpt(repair, lab["node1"].sh(typed).out)
