"""A request that only reads is sent again if it is lost."""

from __future__ import annotations

import asyncio
from collections.abc import Callable

import pytest

from symphony_doctor.lab.cluster import Lab
from symphony_doctor.remedies.jetstream_requests import read_streams

pytestmark = pytest.mark.cluster


def test_streams_are_listed_although_the_first_request_is_lost(
    start: Callable[..., Lab], monkeypatch: pytest.MonkeyPatch
) -> None:
    lab = start(nodes=1, user_accounts=1)

    async def scenario() -> set[str]:
        async with lab.system_client() as system:

            async def lose(*_: object, **__: object) -> None:
                monkeypatch.undo()

            monkeypatch.setattr(system, "publish", lose)
            return {each.name for each in await read_streams(system, "node1")}

    assert "KV_symphony_roles" in asyncio.run(scenario())
