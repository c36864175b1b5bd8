"""The first state of a meta group reads back, and has the checksum that servers expect."""

from __future__ import annotations

import pytest

from symphony_doctor.formats.nats import raft_state, s2
from symphony_doctor.formats.nats.first_meta_state import Asset, StreamAssets, first_meta_state
from symphony_doctor.formats.nats.highway_hash import checksum
from symphony_doctor.model.raft import peer_id

_CREATED = "2026-01-02T03:04:05.123456789Z"


@pytest.mark.parametrize(
    ("size", "expected"),
    [
        (0, "536ec222de567a90"),
        (3, "8fe91e68d438282a"),
        (13, "619056d161c7ea08"),
        (18, "dae9b12dc217a084"),
        (32, "06a3dadf9e877126"),
        (99, "039ca7f33a220011"),
    ],
)
def test_the_checksum_is_that_of_the_library_in_the_server(size: int, expected: str) -> None:
    data = bytes((at * 7 + 3) % 256 for at in range(size))
    assert checksum(bytes(range(32)), data).hex() == expected


@pytest.mark.parametrize("size", [0, 1, 127, 128, 70_000])
def test_an_uncompressed_block_reads_back(size: int) -> None:
    assert s2.decode(s2.encode(b"x" * size), size) == b"x" * size


def test_every_stream_and_consumer_is_assigned_to_its_server() -> None:
    orders = Asset("ORDERS", _CREATED, {"name": "ORDERS", "storage": "file", "num_replicas": 1})
    billing = Asset("billing", _CREATED, {"durable_name": "billing"})
    files = first_meta_state(
        "c", ("n1", "n2", "n3"), "n2", [StreamAssets("A", orders, (billing,)), StreamAssets("B", orders)]
    )
    assert raft_state.parse_peers(files["peers.idx"]) == (3, tuple(map(peer_id, ("n1", "n2", "n3"))))
    found = raft_state.assignments(files["snapshots/snap.1.1"], ())
    assert [(each.account, each.stream, each.peers, each.consumers) for each in found] == [
        ("A", "ORDERS", (peer_id("n2"),), ("billing",)),
        ("B", "ORDERS", (peer_id("n2"),), ()),
    ]


def test_an_instance_without_streams_has_an_empty_state() -> None:
    assert raft_state.assignments(first_meta_state("c", ("n1", "n2"), "n1", ())["snapshots/snap.1.1"], ()) == ()
