"""The screens of the README are those of a real first run on a node."""

from __future__ import annotations

import asyncio
import re

import pytest

from tests.support.documented import ROOT
from tests.support.how_to import Documented

from .lab import lab_of_hosts
from .operators import user_with_sudo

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
        operator = user_with_sudo(lab)
        assert_excerpt(finding.replace("If node2", f"If {holder}"), operator.type("symphony-doctor run --sudo").out)
        done = operator.type(f"TERM=dumb {command}", answers={r"\[y/N\]": "y"})
        assert done.status == 0, done.out
        assert_excerpt(repair, done.out)
