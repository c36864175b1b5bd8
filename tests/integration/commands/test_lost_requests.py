"""A request that only reads is sent again if it is lost."""

from __future__ import annotations

import asyncio
from collections.abc import Callable

import pytest

from symphony_doctor.changes.jetstream.client import JetStreamClient
from symphony_doctor.changes.jetstream.server_reports import read_state, read_streams
from symphony_doctor.lab.cluster import Lab

pytestmark = pytest.mark.cluster


def test_a_server_reports_its_state_and_streams_although_the_first_request_is_lost(
    start: Callable[..., Lab], monkeypatch: pytest.MonkeyPatch
) -> None:
    """`join` takes a server without a state for stopped, and so for one that has nothing in memory."""
    lab = start(nodes=1, user_accounts=1)

    async def scenario() -> None:
        async with lab.system_client() as system:

            async def lose(*_: object, **__: object) -> None:
                monkeypatch.undo()

            monkeypatch.setattr(system, "publish", lose)
            assert "KV_symphony_roles" in {each.name for each in await read_streams(JetStreamClient(system), "node1")}
            monkeypatch.setattr(system, "publish", lose)
            assert await read_state(JetStreamClient(system), "node1") is not None
            assert await read_state(JetStreamClient(system), "node2") is None

    asyncio.run(scenario())
