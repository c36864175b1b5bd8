"""Whoever follows the screen ends with a repaired cluster, or with an instruction for a person."""

from __future__ import annotations

import re
from dataclasses import replace
from pathlib import Path

import pytest

from tests.hosts.faults import FAULTS
from tests.support.tools import ROOT

from .screens import Screen, next_offer
from .trial import INSTRUCTIONS, Trial, follow

_EXTENDED = {"dead-node"}

_NEEDS_CREDENTIALS = "replica-diverged"
"""While clients write, only the system account shows it (see JS016). `credentials` and another `run` come first."""


@pytest.mark.cluster
@pytest.mark.parametrize(
    "fault", [pytest.param(x, marks=([pytest.mark.extended] if x in _EXTENDED else [])) for x in FAULTS]
)
def test_following_the_screen(fault: str, tmp_path: Path) -> None:
    trial = follow(fault, tmp_path, tmp_path / "screens.log")
    took_detour = fault == _NEEDS_CREDENTIALS and any(each.command.startswith("credentials") for each in trial.screens)
    assert trial.failures == (["5 commands"] if took_detour else []), trial.transcript


def test_only_the_documented_faults_may_need_a_person() -> None:
    page = (ROOT / "docs/reference/repairs.md").read_text()
    section = page.partition("## Faults that need a person")[2].partition("\n## ")[0]
    assert INSTRUCTIONS.keys() - set(re.findall(r"`([a-z-]+)`", section)) <= {"dead-host", "slow-consumers"}


def test_the_operator_takes_the_first_new_command_wherever_it_stands() -> None:
    text = "Undo with `symphony-doctor fix undo 1`, or `symphony-doctor run`.\n  symphony-doctor credentials &&\n  nats"
    first = Screen("run", text)
    assert next_offer([first]) == "credentials"
    assert next_offer([first, Screen("credentials", "Next: symphony-doctor run")]) == "run"
    assert next_offer([first, Screen("credentials", text, 2)]) is None


def test_a_fix_without_a_plan_is_typed_again_after_a_change() -> None:
    without_plan = Screen("fix", "Access: none\nSet up access: symphony-doctor credentials")
    with_plan = Screen("fix", "Plan 1\nAccess: none\nSet up access: symphony-doctor credentials")
    change = Screen("credentials", "Next: symphony-doctor run")
    diagnosis = Screen("run", "To repair: symphony-doctor fix")
    assert next_offer([without_plan, change, diagnosis]) == "fix"
    assert next_offer([without_plan, diagnosis]) is None
    assert next_offer([with_plan, change, diagnosis]) is None


def test_each_way_to_fail_is_reported() -> None:
    right = Trial("dead-node", [Screen("run", ""), Screen("fix", "")], written=1)
    refused = Screen("fix", "Nothing will be changed.\n  symphony-doctor fix\n")
    assert (right.result, right.failures) == ("healed", [])
    assert replace(right, screens=[refused]).failures == ["`fix` was refused", "`fix` offers itself"]
    assert replace(right, screens=right.screens * 2).failures == ["4 commands"]
    assert replace(right, lost=["a"], written=0).failures == ["lost: a", "no write was acknowledged"]
    assert replace(right, fault="orphan-data", left=["AC005"]).failures == ["left: AC005"]
