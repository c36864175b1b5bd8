"""Waiting for a lab: what no longer changes is given up before the time is over."""

from __future__ import annotations

import asyncio
from itertools import count

import pytest

from symphony_doctor.lab import control
from symphony_doctor.lab.errors import LabError


def test_a_complaint_that_stays_the_same_is_given_up() -> None:
    async def complaint() -> str | None:
        return "2 of 3 servers have it"

    with pytest.raises(LabError, match="2 of 3 servers have it"):
        asyncio.run(asyncio.wait_for(control.until(complaint, within=1000, every=0, stuck=0.01), 60))


def test_what_gets_on_is_waited_for() -> None:
    numbers = count()

    async def complaint() -> str | None:
        number = next(numbers)
        return f"{number} of 300 are there" if number < 300 else None

    asyncio.run(control.until(complaint, within=1000, every=0, stuck=60))

    assert next(numbers) == 301
