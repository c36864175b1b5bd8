"""``--wait`` looks again until its time is over, on a clock that only its own pauses move."""

from __future__ import annotations

import asyncio
from types import SimpleNamespace
from unittest import mock

import pytest

from symphony_doctor.workflows import diagnose

NEVER = float("inf")


@pytest.mark.parametrize(
    ("healthy_from", "patience", "changes_until", "ends_at"),
    [
        (NEVER, None, 0, 4.5),
        (2.0, None, 0, 2.0),
        (0.0, None, 0, 0.0),
        (NEVER, 0.0, 0, 1.0),
        (NEVER, 3.0, 0, 3.0),
        (NEVER, 3.0, 1, 4.0),
    ],
)
def test_it_ends_when_the_cluster_is_healthy_the_time_is_over_or_waiting_is_futile(
    healthy_from: float, patience: float | None, changes_until: float, ends_at: float
) -> None:
    pauses: list[float] = []

    async def pause(seconds: float) -> bool:
        pauses.append(seconds)
        assert len(pauses) < 100
        return False

    async def diagnose_once(*_: object, **__: object) -> tuple[SimpleNamespace, None]:
        return SimpleNamespace(is_healthy=sum(pauses) >= healthy_from, is_interrupted=False), None

    with mock.patch.multiple(
        diagnose,
        _PAUSE_SECONDS=1.0,
        now=lambda: sum(pauses),
        time=SimpleNamespace(process_time=lambda: 0.0),
        pause_or_stop=pause,
        _diagnose_once=diagnose_once,
        seconds_until_futile=lambda *_: patience,
        is_unchanged=lambda *_: sum(pauses) > changes_until,
        print_waiting=mock.Mock(),
        print_futile_wait=mock.Mock(),
    ):
        asyncio.run(diagnose.diagnose_with_snapshot(mock.Mock(), (), mock.Mock(), wait=4.5, stoppable=True))
    assert sum(pauses) == ends_at
