"""The moments at which `poll` makes its attempts, on a virtual clock."""

import asyncio

import pytest

from symphony_doctor.common.polling import poll
from tests.support.virtual_time import run


async def moments(seconds, every, body=lambda _: None):
    found = []
    async for attempt in poll(seconds, every):
        found.append(attempt.waited)
        body(attempt)
    return found


@pytest.mark.parametrize(("seconds", "expected"), [(0, [0]), (-1, [0]), (4, [0, 2, 4]), (5, [0, 2, 4, 5])])
def test_the_first_attempt_is_at_once_and_the_last_at_the_end(seconds, expected):
    assert run(moments(seconds, 2)) == expected


@pytest.mark.parametrize(("more", "last"), [(6, 8), (1, 4)])
def test_an_extension_never_shortens_the_time(more, last):
    assert run(moments(4, 2, lambda attempt: attempt.count == 2 and attempt.extend(more)))[-1] == last


def test_a_reserved_retry_is_made_after_the_time_has_run_out():
    async def reservations():
        results = []
        async for attempt in poll(4):
            results.append(attempt.reserve_retry())
            await asyncio.sleep(10)
        return results

    assert run(reservations()) == [True, False]
