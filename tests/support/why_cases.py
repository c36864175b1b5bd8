"""What the cases of `why` on real servers share: a lab for each module, an account for each case, and assertions."""

import asyncio
from contextlib import AsyncExitStack, contextmanager
from unittest.mock import patch

import pytest

from symphony_doctor.common.polling import poll
from symphony_doctor.lab.cluster import Lab
from tests.support.servers import server_of
from tests.support.tenants import Tenant


@contextmanager
def lab_of(version, directory):
    lab = asyncio.run(Lab.create(directory / "lab", server=server_of(version)))
    try:
        yield lab
    finally:
        asyncio.run(lab.stop())


def run_with_tenant(lab, case, **limits):
    async def run():
        async with AsyncExitStack() as stack:
            await case(await Tenant(lab, stack).push(limits))

    asyncio.run(run())


def with_tenant(case):
    def test(lab):
        run_with_tenant(lab, case)

    return test


def with_tenant_and_drops(case):
    """Repeat each question of a case without some responses. With `--seed all`, its state must last for minutes."""

    def test(lab):
        with patch.object(Tenant, "drops_responses", new=True):
            run_with_tenant(lab, case)

    return test


async def until(condition):
    async for _ in poll(30, 0.1):
        if await condition():
            return
    pytest.fail("the condition was not reached")


def assert_cause(answer, link, *words):
    """Without a link, the cause is a possible one."""
    assert answer["failed_link"] == link, answer["links"]
    has_error = any(finding["severity"] in {"error", "critical"} for finding in answer["findings"])
    assert answer["status"] == (1 if link or has_error else 0), answer["cause"]
    assert [word for word in words if word not in answer["cause"]] == [], answer["cause"]


def assert_no_cause(answer):
    assert (answer["cause"], answer["status"]) == ("", 0), answer["links"]
