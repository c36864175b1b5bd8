"""Some remedies followed in full; `python -m tests.measure.remedies` follows all."""

from __future__ import annotations

import pytest

from .scenarios import FAST, SCENARIOS
from .trial import attempt

pytestmark = pytest.mark.cluster


@pytest.mark.parametrize("name", FAST)
def test_following_the_report_repairs_and_loses_nothing(name: str) -> None:
    outcome = attempt(SCENARIOS[name])
    assert not outcome.failures, "\n".join([*outcome.failures, *outcome.notes])
