"""A few seeds of chaos in full: real clusters, real faults. `python -m tests.measure.chaos` runs hundreds."""

from __future__ import annotations

import json

import pytest

from .trial import trial

pytestmark = pytest.mark.cluster


@pytest.mark.parametrize("seed", [1, 2, 7])
def test_seed(seed: int) -> None:
    """The root findings are the injected faults, and no healthy node is blamed."""
    tried = trial(seed)
    assert tried.verdict is not None, tried.why
    assert tried.verdict.right, json.dumps(tried.line())
