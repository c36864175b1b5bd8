"""A forced quorum continues under a leader only if an interrupted rescue has made that leader."""

import asyncio
from unittest.mock import AsyncMock, Mock

import pytest

from symphony_doctor.changes.repairs.actions import meta
from symphony_doctor.formats.nats.api_responses import Confirmation, FollowerInfo, JszReport, RaftGroupInfo
from symphony_doctor.model.action import RepairRefused
from symphony_doctor.testing import healthy

STEP = {"lost": "node2,node3", "servers": "node1", "quorum_needed": "1"}


def leading_alone(monkeypatch, *, is_forced):
    """Return the client of a cluster in which only node1 responds, as the leader of three peers."""
    peers = (FollowerInfo(name="node2", peer="id2"), FollowerInfo(name="node3", peer="id3"))
    group = RaftGroupInfo(leader="node1", replicas=peers, cluster_size=3, rescue=is_forced)
    client = AsyncMock()
    client.servers.return_value = {"node1": JszReport(meta_cluster=group)}
    client.change.return_value = Confirmation(success=True)
    monkeypatch.setattr(meta, "client_of", lambda _: client)
    return client


def test_a_majority_with_a_leader_gets_no_rescue():
    assert "a rescue is not needed" in meta.rescue.plan({"lost": "node2,node3"}, healthy()).reason


def test_an_elected_leader_keeps_its_peers_although_they_do_not_respond(monkeypatch):
    client = leading_alone(monkeypatch, is_forced=False)
    with pytest.raises(RepairRefused, match="has a leader"):
        asyncio.run(meta.rescue.apply(STEP, Mock()))
    client.change.assert_not_called()


def test_a_forced_leader_removes_the_lost_peers_without_a_second_rescue(monkeypatch):
    client = leading_alone(monkeypatch, is_forced=True)
    asyncio.run(meta.rescue.apply(STEP, Mock()))
    assert [call.args[-1] for call in client.change.call_args_list] == [{"peer_id": "id2"}, {"peer_id": "id3"}]
    client.change_all.assert_not_called()
