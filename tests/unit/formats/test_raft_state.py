"""The state of a meta group as a server wrote it: after a snapshot of 13 streams one of them was deleted."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from symphony_doctor.formats.nats import raft_state
from symphony_doctor.model.raft import name_of_peer, peer_id
from tests.unit.checks import meta_groups

SOUND = Path(__file__).parents[2] / "fuzz" / "sound"
SNAPSHOT = next((SOUND / "raft-snapshot").iterdir()).read_bytes()
LOG = next((SOUND / "raft-log").iterdir()).read_bytes()
PEERS = next((SOUND / "raft-peers").iterdir()).read_bytes()


def test_a_snapshot_and_the_log_after_it() -> None:
    before = raft_state.assignments(SNAPSHOT, ())
    after = raft_state.assignments(SNAPSHOT, (LOG,))
    (deleted,) = {(each.account, each.stream) for each in before} - {(each.account, each.stream) for each in after}
    assert (len(before), deleted[1]) == (13, "ORDERS")
    orders = next(each for each in after if each.stream == "ORDERS")
    assert (orders.replicas, orders.storage, orders.consumers) == (3, "file", ("billing",))
    assert set(orders.peers) == {peer_id(f"node{number}") for number in (1, 2, 3)}


def test_a_log_that_begins_after_a_later_snapshot_is_refused() -> None:
    """The server made a new snapshot and cut its log while both were read: what lies between is unknown."""
    with pytest.raises(raft_state.RaftStateError, match="begins with entry 23; expected 1"):
        raft_state.assignments(None, (LOG,))


def test_a_log_that_was_emptied_after_the_snapshot_was_read_is_refused() -> None:
    last = raft_state.last_record(LOG)
    assert last is not None
    assert raft_state.assignments(SNAPSHOT, (LOG,), reaches=last.sequence)
    with pytest.raises(raft_state.RaftStateError, match="the log ends with entry"):
        raft_state.assignments(SNAPSHOT, (), reaches=last.sequence)


def test_the_log_names_the_streams_that_it_deletes() -> None:
    assert [stream for _, stream in raft_state.deletions((LOG,))] == ["ORDERS"]


def test_peers() -> None:
    size, peers = raft_state.parse_peers(PEERS)
    assert (size, set(peers)) == (3, {peer_id(f"node{number}") for number in (1, 2, 3)})


@pytest.mark.parametrize("data", [b"", b"\x03\0\0\0", PEERS[:20], b"\xff" * 40])
def test_peers_that_are_cut_off(data: bytes) -> None:
    with pytest.raises(raft_state.RaftStateError):
        raft_state.parse_peers(data)


def test_an_encrypted_log_is_told_from_an_empty_one() -> None:
    """Thirty bytes hold the mark of a deletion and no message."""
    assert raft_state.assignments(SNAPSHOT, (bytes(range(30)),)) == raft_state.assignments(SNAPSHOT, ())
    with pytest.raises(raft_state.RaftStateError, match="encrypted"):
        raft_state.assignments(SNAPSHOT, (bytes(range(200, 255)) * 3,))


@pytest.mark.parametrize(
    ("names", "found"),
    [
        (["node1", "node2"], "node4"),
        (["other"], None),
        (["symphony-01.example.com"], None),
    ],
)
def test_the_name_of_a_peer_follows_from_those_of_the_others(names: list[str], found: str | None) -> None:
    assert name_of_peer(peer_id("node4"), names) == found


def test_the_name_of_a_peer_with_leading_zeros() -> None:
    assert name_of_peer(peer_id("symphony-03.example.com"), ["symphony-01.example.com"]) == "symphony-03.example.com"


@pytest.mark.parametrize(("seconds", "narrow"), [(86_400, ["billing"]), (5, [])])
def test_the_log_has_the_only_replica_of_a_lasting_consumer_without_a_durable_name(
    seconds: int, narrow: list[str]
) -> None:
    stream = meta_groups.assignment("A", "ORDERS", "node1", "node2", "node3")
    config = {"name": "billing", "ack_policy": "explicit", "inactive_threshold": seconds * 10**9}
    consumer = {"client": {"acc": "A"}, "name": "billing", "stream": "ORDERS", "consumer": config}
    consumer["group"] = {"peers": [peer_id("node2")]}
    assign_stream = b"\0" + json.dumps(stream).encode()
    assign_consumer = b"\1" + json.dumps(consumer).encode()
    log = meta_groups.record(1, meta_groups.entry(assign_stream, assign_consumer))
    (assignment,) = raft_state.assignments(None, (log,))
    assert [consumer.name for consumer in assignment.narrow_consumers] == narrow
