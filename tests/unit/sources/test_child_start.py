"""A child process that was started is known, whenever the start is interrupted."""

from __future__ import annotations

import asyncio
import contextlib
import os
import signal

import pytest

from symphony_doctor.sources.child_start import child_process, complete_start


@pytest.mark.parametrize("steps", range(1, 9))
def test_an_interrupt_at_any_step_keeps_the_process(steps: int) -> None:
    kept: list[str] = []

    async def start() -> str:
        await asyncio.sleep(0)
        return "process"

    async def work() -> None:
        task = asyncio.create_task(complete_start(start(), kept.append))
        for _ in range(steps):
            await asyncio.sleep(0)
        task.cancel()
        with contextlib.suppress(asyncio.CancelledError):
            await task

    asyncio.run(work())
    assert kept == ["process"]


def test_a_child_whose_output_is_not_read_is_killed_with_its_own_children() -> None:
    async def run() -> tuple[bytes, int | None]:
        environment = {"PATH": os.environ["PATH"], "NATS_TOKEN": "secret"}
        async with asyncio.timeout(60), child_process(("sh", "-c", "yes $NATS_TOKEN & wait"), environment) as process:
            line = await process.stdout.readline()
        return line, process.returncode

    assert asyncio.run(run()) == (b"masked\n", -signal.SIGKILL)
