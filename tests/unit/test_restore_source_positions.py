"""The position of a source whose origin is loaded again, without a server."""

from __future__ import annotations

import asyncio
from unittest.mock import AsyncMock, MagicMock

import pytest

from symphony_doctor.changes.backup.restore import follower_run as restore_following
from symphony_doctor.changes.backup.restore.origins import OriginIndex
from symphony_doctor.changes.backup.restore.sources import LastCopied
from tests.support.made_backups import saved_stream


@pytest.mark.parametrize(
    ("version", "is_put_back", "stored", "starts"),
    [
        pytest.param("2.10.26", True, 3, [4], id="2.10"),
        pytest.param("2.11.1", True, 3, [4], id="2.11"),
        pytest.param("2.12.7", True, 3, [4], id="early-2.12"),
        pytest.param("2.12.8", True, 3, [], id="2.12"),
        pytest.param("2.10.26", True, 5, [], id="has-continued"),
        pytest.param("2.10.26", False, 3, [], id="restored"),
    ],
)
def test_a_source_gets_a_start_if_a_rejected_stream_can_have_moved_it_back(
    monkeypatch: pytest.MonkeyPatch, version: str, stored: int, starts: list[int], *, is_put_back: bool
) -> None:
    wanted = saved_stream("LOG", 5)
    replaced = saved_stream("LOG", 5)
    config = {"name": "SUM", "retention": "limits", "sources": [{"name": "LOG"}]}
    follower = MagicMock(account=wanted.account, key=(wanted.account, "SUM"), config=config)
    plan = MagicMock(version=version, streams=[MagicMock(saved=wanted)], followers=[follower], recreated={})
    plan.index = OriginIndex({})
    client = AsyncMock()
    clients = MagicMock(enter_async_context=AsyncMock())
    client.stream.return_value = MagicMock(config=config, sources=(), version="")
    clients.connect.return_value.__aenter__.return_value = client
    before_and_after = [[LastCopied(sequence, has_creation_time=False)] for sequence in (3, stored)]
    monkeypatch.setattr(restore_following, "last_copied", AsyncMock(side_effect=before_and_after))
    monkeypatch.setattr(restore_following, "remove_starts", AsyncMock())

    async def scenario() -> None:
        following = restore_following.FollowerHandler(MagicMock(), plan, clients, MagicMock(), MagicMock())
        await following.prepare()
        await following.move_sources(wanted)
        await following.move_sources(replaced if is_put_back else wanted, MagicMock(last_seq=5))

    asyncio.run(scenario())
    sources = [each.args[0]["sources"][0] for each in client.update_stream.call_args_list]
    assert [each["opt_start_seq"] for each in sources] == starts
    assert all(each["subject_transforms"] for each in sources)
