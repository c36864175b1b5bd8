"""The longest repair, of most steps; `python -m tests.measure.healing` tries those of all faults."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from symphony_doctor.lab.faults import FAULTS
from tests.measure.remedies.scenarios import SCENARIOS

from .trial import heal

PAGE = Path(__file__).parents[3] / "docs" / "reference" / "repairs.md"


def test_the_faults_that_need_a_person_are_faults_of_the_lab() -> None:
    section = PAGE.read_text().partition("## Faults that need a person")[2].partition("\n## ")[0]
    named = set(re.findall(r"`([a-z]+(?:-[a-z]+)+)`", section))
    assert named
    assert named <= FAULTS.keys()


@pytest.mark.cluster
def test_separate_identities_become_one_and_an_undo_is_exact() -> None:
    """The wizard ran on every node: nothing is lost, and every file can be put back."""
    healing = heal(SCENARIOS["wizard-per-node"], undoes=True)
    assert healing.is_healed, (healing.left, healing.lost, healing.output)
    assert healing.not_undone == [], healing.output
