"""The count of waits, on which the tests of deadlines rely."""

from __future__ import annotations

import asyncio
import contextlib

import pytest

from tests.support.waits import counted


def test_waits_in_a_row_add_up_and_those_side_by_side_do_not() -> None:
    async def expire() -> None:
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(1):
                await asyncio.Event().wait()

    async def wait() -> None:
        async with asyncio.timeout(600):
            await asyncio.gather(expire(), expire(), expire())
            await expire()
            await asyncio.sleep(0.01)

    sums: list[float] = []
    with counted(sums.append):
        asyncio.run(wait())
    assert sums[-1] == pytest.approx(2, abs=0.9)
