"""Deadlines, and work that is left behind when they are over."""

from __future__ import annotations

import asyncio
import threading

import pytest

from symphony_doctor.sources.deadline import Deadline, pause_after, run_in_thread, use_daemon_threads


def test_what_is_left_is_never_negative() -> None:
    assert Deadline.after(-5).remaining == 0
    deadline = Deadline.after(60)
    assert deadline.seconds == 60
    assert deadline.remaining <= 60
    assert Deadline(100, clock=lambda: 40).remaining == 60


def test_no_work_starts_after_the_deadline(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(threading.Thread, "start", lambda _: pytest.fail("a thread was started"))
    with pytest.raises(TimeoutError):
        asyncio.run(run_in_thread(int, Deadline.after(0)))


def test_work_and_its_errors_come_back() -> None:
    def fail() -> None:
        raise LookupError("x")

    assert asyncio.run(run_in_thread(lambda: 7, Deadline.after(20))) == 7
    with pytest.raises(LookupError):
        asyncio.run(run_in_thread(fail, Deadline.after(20)))


@pytest.mark.parametrize("error", [StopIteration(3), asyncio.CancelledError()])
def test_an_error_that_means_something_to_asyncio_is_no_timeout(error: BaseException) -> None:
    def fail() -> None:
        raise error

    async def by_the_executor() -> None:
        use_daemon_threads()
        await asyncio.wait_for(asyncio.get_running_loop().run_in_executor(None, fail), 20)

    for work in (run_in_thread(fail, Deadline.after(20)), by_the_executor()):
        with pytest.raises(RuntimeError, match=f"raised {type(error).__name__}") as raised:
            asyncio.run(work)
        assert raised.value.__cause__ is error


class Endless:
    """Work that ends when it is released, or when the test hangs."""

    def __init__(self) -> None:
        self.release = threading.Event()
        self.has_ended = False

    def __call__(self) -> None:
        self.release.wait(60)
        self.has_ended = True


def test_work_that_never_ends_is_left_behind() -> None:
    """The deadline holds, and neither the loop nor the process waits for the thread."""
    work = Endless()
    with pytest.raises(TimeoutError):
        asyncio.run(run_in_thread(work, Deadline.after(0.05)))
    assert not work.has_ended
    work.release.set()


def test_name_resolution_is_left_behind() -> None:
    work = Endless()

    async def main() -> int:
        use_daemon_threads()
        loop = asyncio.get_running_loop()
        with pytest.raises(LookupError):
            await loop.run_in_executor(None, fail)
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(loop.run_in_executor(None, work), 0.05)
        return await loop.run_in_executor(None, lambda: 7)

    def fail() -> None:
        raise LookupError("x")

    assert asyncio.run(main()) == 7
    assert not work.has_ended
    work.release.set()


def test_the_pause_is_as_long_as_the_work_before_and_never_shorter_than_usual() -> None:
    assert pause_after(3.0, 1.0) == 3.0
    assert pause_after(0.1, 1.0) == 1.0
