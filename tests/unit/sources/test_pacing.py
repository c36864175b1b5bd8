"""Rounds of requests with ``--gentle``."""

from __future__ import annotations

import asyncio

import pytest

from symphony_doctor.sources import pacing
from symphony_doctor.sources.pacing import Pacer


@pytest.fixture(autouse=True)
def short_pauses(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(pacing, "_SHORTEST_PAUSE", 0.01)
    monkeypatch.setattr(pacing, "_LONGEST_PAUSE", 0.01)


async def send(pacer: Pacer, request: str, sent: list[str]) -> None:
    async with pacer.round(request):
        sent.append(request)


@pytest.mark.parametrize(("is_gentle", "order"), [(True, "aaabbb"), (False, "ababab")])
def test_equal_requests_share_a_round(order: str, *, is_gentle: bool) -> None:
    pacer = Pacer(is_gentle=is_gentle)
    sent = list[str]()

    async def send_all() -> None:
        await asyncio.gather(*(send(pacer, each, sent) for each in "ababab"))

    asyncio.run(send_all())
    assert "".join(sent) == order


def test_a_deadline_stands_still_during_a_pause() -> None:
    async def observe() -> None:
        pacer = Pacer(is_gentle=True)
        deadline = pacer.deadline(100)
        sending = asyncio.create_task(send(pacer, "a", []))
        await asyncio.sleep(0)
        assert len({deadline.remaining for _ in range(1000)}) == 1
        await sending
        assert len({deadline.remaining for _ in range(1000)}) > 1

    asyncio.run(observe())


def test_a_cancelled_request_blocks_no_other() -> None:
    pacer = Pacer(is_gentle=True)
    sent = list[str]()

    async def cancel_first() -> None:
        first, *others = (asyncio.create_task(send(pacer, each, sent)) for each in "aab")
        await asyncio.sleep(0)
        first.cancel()
        await asyncio.wait_for(asyncio.gather(*others), 30)

    asyncio.run(cancel_first())
    assert sent == ["a", "b"]
