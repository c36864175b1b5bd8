"""How long `run --watch` waits between two looks."""

from __future__ import annotations

import pytest

from symphony_doctor.cli.commands.run import watch_pause


@pytest.mark.parametrize(
    ("used", "healthy", "seconds"),
    [(0.02, True, 5.0), (0.3, True, 30.0), (20.0, True, 60.0), (0.3, False, 5.0)],
    ids=["small cluster", "one percent of a core", "largest", "something is wrong"],
)
def test_a_healthy_cluster_is_looked_at_as_often_as_is_cheap(used: float, seconds: float, *, healthy: bool) -> None:
    assert watch_pause(used, is_healthy=healthy) == pytest.approx(seconds)
