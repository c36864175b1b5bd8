"""The preflight counts as the server does, change after change."""

from __future__ import annotations

from typing import Any

import pytest
from msgspec.structs import replace

from symphony_doctor.changes.derivation.node_files import read_config
from symphony_doctor.model.identity import Tier
from symphony_doctor.safety.preflight import MAX_UNCHECKED_BYTES, PreflightVerdict, ReplicaChange, Shortage, preflight
from symphony_doctor.safety.room import AccountRoom, NodeRoom, Room, Space, StreamUse

MB = 2**20
FREE = Tier(0, -1, -1, -1, -1)


def node(name: str, limit: int | None = 1000 * MB, used: int = 0, reserved: int = 0, **more: Any) -> NodeRoom:
    return NodeRoom(name=name, file=Space(limit, used, reserved), memory=Space(MB), **more)


def stream(name: str = "S", size: int | None = MB, **more: Any) -> StreamUse:
    return StreamUse(**{"account": "A", "name": name, "size": size, "nodes": ("n1",), **more})


def judge(
    *streams: StreamUse,
    tiers: tuple[Tier, ...] | None = (FREE,),
    nodes: tuple[NodeRoom, ...] = (),
    others: tuple[StreamUse, ...] = (),
    is_complete: bool = True,
) -> tuple[PreflightVerdict, ...]:
    every = {each.name: each for each in (node("n1"), node("n2"), node("n3"), *nodes)}
    room = Room.of(every.values(), [AccountRoom("A", "alice", tiers, is_complete)], (*streams, *others))
    return preflight(room, [ReplicaChange(each, 3) for each in streams])


def shortages(verdicts: tuple[PreflightVerdict, ...]) -> list[list[Shortage]]:
    return [[need.shortage for need in each.needs] for each in verdicts]


def disk(limit: int, replicas: int = 0) -> tuple[Tier, ...]:
    return (Tier(replicas, 0, limit, -1, -1),)


def test_a_limit_without_tiers_counts_every_replica() -> None:
    (verdict,) = judge(stream(size=4 * MB), tiers=disk(10 * MB))
    assert "alice needs a disk storage limit" in verdict.reason
    assert "(14,680,064 bytes)" in verdict.reason
    assert "has 10 MB" in verdict.reason
    assert not verdict.is_unknown


def test_a_tier_counts_each_stream_once_and_only_its_own() -> None:
    tiers = (*disk(100 * MB, 1), *disk(10 * MB, 3))
    assert judge(stream(size=8 * MB), tiers=tiers, others=(stream("R1", 90 * MB),))[0].fits
    assert not judge(stream(size=8 * MB), tiers=tiers, others=(stream("R3", 2 * MB, replicas=3),))[0].fits


def test_changes_add_up_and_a_refused_one_uses_nothing() -> None:
    streams = (stream("a", 10 * MB), stream("b", 20 * MB), stream("c", 5 * MB))
    verdicts = judge(*streams, tiers=disk(80 * MB))
    assert [each.fits for each in verdicts] == [True, False, True]
    enough = verdicts[1].needs[0].needed
    assert enough is not None
    assert all(each.fits for each in judge(*streams, tiers=disk(enough)))


@pytest.mark.parametrize("used", [99 * MB, 130 * MB])
def test_a_full_server_cannot_fill_new_replicas(used: int) -> None:
    full = node("n1", 100 * MB, used)
    (verdict,) = judge(stream(), nodes=(full,))
    assert "n1 is full" in verdict.reason
    assert judge(stream(), nodes=(node("n1", verdict.needs[0].needed, used),))[0].fits
    assert judge(stream(size=1, is_file=False), nodes=(full,))[0].fits
    assert judge(replace(stream(replicas=2), nodes=("n1", "n2")), nodes=(full,))[0].fits


def test_clients_keep_room_to_write() -> None:
    assert judge(stream(size=30 * MB), tiers=disk(100 * MB))[0].fits
    assert not judge(stream(size=31 * MB), tiers=disk(100 * MB))[0].fits


def test_a_small_stream_fits_beside_a_limit_that_is_nearly_reached() -> None:
    verdicts = judge(stream("a", 1000), stream("b", MB), nodes=(node("n2", 100 * MB, used=95 * MB),))
    assert shortages(verdicts) == [[], [Shortage.NODE_STORAGE]]


@pytest.mark.parametrize(
    ("tiers", "changed", "shortage"),
    [
        (disk(-1, 1), {}, Shortage.TIER),
        ((), {}, Shortage.TIER),
        (disk(100 * MB), {"max_bytes": 34 * MB}, Shortage.ACCOUNT_STORAGE),
        (disk(-1), {"is_file": False, "size": 0}, Shortage.ACCOUNT_STORAGE),
        ((replace(FREE, max_bytes_required=True),), {}, Shortage.MAX_BYTES),
        ((replace(FREE, max_stream_file=MB),), {"max_bytes": 2 * MB}, Shortage.MAX_BYTES),
        ((replace(FREE, max_consumers=2),), {"consumers": 3}, Shortage.ACCOUNT_CONSUMERS),
        (None, {}, Shortage.UNKNOWN),
        ((FREE,), {"size": None}, Shortage.UNKNOWN),
    ],
)
def test_limits_of_an_account(tiers: tuple[Tier, ...] | None, changed: dict[str, Any], shortage: Shortage) -> None:
    assert shortages(judge(stream(**changed), tiers=tiers)) == [[shortage]]


@pytest.mark.parametrize(
    ("version", "fits"),
    [("2.10.26", False), ("2.11.14", False), ("2.11.15", True), ("2.12.4", False), ("2.12.8", True)],
)
def test_old_servers_multiply_the_reservations_of_other_streams(version: str, *, fits: bool) -> None:
    others = (stream("x", max_bytes=40 * MB),)
    nodes = (node("n1", version=version),)
    assert judge(stream(), tiers=disk(100 * MB), others=others, nodes=nodes)[0].fits is fits


def test_streams_are_counted_in_the_tier_that_they_enter() -> None:
    tiers = (replace(FREE, replicas=1), replace(FREE, replicas=3, max_streams=1))
    assert shortages(judge(stream("a"), stream("b"), tiers=tiers)) == [[], [Shortage.ACCOUNT_STREAMS]]
    assert judge(stream(), tiers=(replace(FREE, max_streams=1),))[0].fits


def test_unknown_usage_matters_only_with_a_limit() -> None:
    assert judge(stream(), is_complete=False, others=(stream("x", None),))[0].fits
    assert judge(stream(), tiers=disk(100 * MB), is_complete=False)[0].is_unknown
    assert judge(stream(), tiers=disk(100 * MB), others=(stream("x", None),))[0].is_unknown


@pytest.mark.parametrize(
    ("second", "changed", "words"),
    [
        (node("n2", MB), {}, "n2 needs jetstream.max_file of 1.111 MB"),
        (node("n2", 10 * MB, reserved=8 * MB), {"max_bytes": 3 * MB}, "n2 needs jetstream.max_file of 11 MB"),
        (node("n2", free_disk=MB), {}, "of free disk space; it has 1 MB"),
        (node("n2", is_available=False), {}, "JetStream must run on n2"),
        (node("n2", tags=("!jetstream",)), {}, "The server tag !jetstream excludes n2"),
        (node("n2", tags=("hdd",)), {"tags": ("!HDD",)}, "The server tag hdd excludes n2"),
        (node("n2", tags=("ssd",)), {"tags": ("SSD",)}, "n3 needs the server tag SSD"),
        (node("n2", cluster="new"), {"cluster": "old"}, "needs cluster old, not new"),
        (node("n2", api_level=0), {"api_level": 1}, "API level 1; it has 0"),
        (node("n2", ha_assets=4, max_ha_assets=5), {"consumers": 1}, "max_ha_assets of 6; it has 5"),
        (node("n2", unique_tag="az:", tags=("az:1",)), {}, "different server tags with the prefix az:"),
    ],
)
def test_limits_of_a_node(second: NodeRoom, changed: dict[str, Any], words: str) -> None:
    (verdict,) = judge(stream(**changed), nodes=(second,))
    assert len(verdict.needs) == 1
    assert words in verdict.reason


def test_a_node_of_unknown_room_gets_only_a_little_data() -> None:
    nodes = (node("n2", None),)
    assert judge(stream("S", MAX_UNCHECKED_BYTES), nodes=nodes)[0].fits
    assert judge(stream("S", MAX_UNCHECKED_BYTES + 1), nodes=nodes)[0].reason == "The free storage of n2 is unknown"


def test_different_unique_tags_fit() -> None:
    nodes = tuple(node(f"n{each}", unique_tag="az:", tags=(f"az:{each}",)) for each in (1, 2, 3))
    assert judge(stream(), nodes=nodes)[0].fits


def test_the_server_avoids_a_small_node_only_for_max_bytes() -> None:
    small = (node("n4", MB),)
    assert not judge(stream(size=2 * MB), nodes=small)[0].fits
    assert judge(stream(size=2 * MB, max_bytes=5 * MB), nodes=small)[0].fits


def test_a_stream_that_keeps_its_nodes_needs_no_second_reservation() -> None:
    held = stream(max_bytes=6 * MB)
    room = Room.of([node("n1", 10 * MB, MB, 6 * MB)], [AccountRoom("A", "alice", (FREE,))], [held])
    assert preflight(room, [ReplicaChange(held, 1)])[0].fits


def test_a_stream_is_read_from_the_api() -> None:
    config = {"name": "S", "storage": "memory", "max_bytes": -1, "placement": {"tags": ["ssd"]}}
    assert StreamUse.from_api("A", config, size=MB, nodes=["n1"]) == stream(is_file=False, tags=("ssd",))


def test_a_future_node_is_read_from_its_configuration() -> None:
    text = """
    server_tags: [SSD, "az:1"]
    cluster { name: prod }
    jetstream { max_mem: 2MB, unique_tag: "az:", limits { max_ha_assets: 9 } }
    """
    found = NodeRoom.configured("n1", read_config(text, "nats.config"), free_disk=100 * MB, holds=[stream(max_bytes=5)])
    assert found == NodeRoom(
        name="n1",
        file=Space(75 * MB, MB, 5),
        memory=Space(2 * MB),
        tags=("ssd", "az:1"),
        unique_tag="az:",
        free_disk=100 * MB,
        cluster="prod",
        max_ha_assets=9,
    )


def test_the_room_of_one_account_judges_its_streams_as_the_whole_room_does() -> None:
    nodes = [node("n1"), node("n2", used=900 * MB), node("n3")]
    accounts = [AccountRoom(key, key, disk(limit * MB), is_complete=True) for key, limit in (("A", 100), ("B", 900))]
    sizes = {("A", "fits"): 1, ("A", "over"): 60, ("B", "fits"): 1, ("B", "large"): 200, ("unknown", "S"): 1}
    room = Room.of(nodes, accounts, [stream(name, size * MB, account=key) for (key, name), size in sizes.items()])

    rooms = room.by_account()
    verdicts = [preflight(rooms[each.account], [ReplicaChange(each, 3)])[0] for each in room.streams.values()]

    assert verdicts == [preflight(room, [ReplicaChange(each, 3)])[0] for each in room.streams.values()]
    assert [each.fits for each in verdicts[:4]] == [True, False, True, False]
    assert rooms["A"].streams.keys() == {("A", "fits"), ("A", "over")}
