"""The ledger tells what clients did from what a change lost."""

from __future__ import annotations

from typing import Any

import msgspec
import pytest
from msgspec.structs import replace

from symphony_doctor.formats.nats.api_responses import StreamContents, StreamInfo
from symphony_doctor.model.scaling_mark import ScalingNote, limited_to_one_replica, with_scaling_note
from symphony_doctor.safety.ledger import (
    ConsumerCopy,
    ConsumerPosition,
    DifferenceKind,
    LedgerDifference,
    LedgerReading,
    LedgerRecord,
    StreamCopy,
    compare,
    full_limits,
    full_servers,
    newly_full,
    server_with_original,
)
from symphony_doctor.safety.scaling import scaling_refusal, stages

NODES = ("node1", "node2", "node3")
CREATED = "2026-01-01T00:00:00.123456789Z"
LATER = "2026-01-01T00:10:00Z"
CONFIG = {"name": "S", "num_replicas": 1, "retention": "limits"}
READER = ConsumerCopy(
    "c", {"durable_name": "c"}, CREATED, ConsumerPosition(60, 60), ConsumerPosition(50, 50), "node1", ("node1",)
)
BEFORE = StreamCopy("S", CONFIG, CREATED, 100, 1, 100, "node1", ("node1",), consumers=(READER,))


def scaled(before: StreamCopy = BEFORE, **changes: object) -> StreamCopy:
    consumers = tuple(replace(each, members=NODES) for each in before.consumers)
    copy = replace(before, config={**before.config, "num_replicas": 3}, members=NODES, consumers=consumers)
    return replace(copy, **changes)


def reading(every: StreamCopy, **own: StreamCopy) -> LedgerReading:
    return LedgerReading({"S": dict.fromkeys(NODES, every) | own})


def differences(
    earlier: LedgerReading,
    later: LedgerReading | None = None,
    before: StreamCopy = BEFORE,
    *,
    allows_deletion: bool = False,
) -> list[LedgerDifference]:
    return compare(LedgerRecord("A", (before,)), earlier, later or earlier, {"S": 3}, allows_deletion=allows_deletion)


def found(*arguments: LedgerReading, before: StreamCopy = BEFORE) -> list[tuple[DifferenceKind, str]]:
    return [(each.kind, each.server) for each in differences(arguments[0], arguments[-1], before)]


@pytest.mark.parametrize(
    "now",
    [scaled(), scaled(messages=150, last=150), scaled(messages=90), scaled(messages=0, first=101)],
    ids=["idle", "written", "deleted", "purged"],
)
def test_what_clients_did_on_all_replicas_is_not_a_difference(now: StreamCopy) -> None:
    assert found(reading(now)) == []


@pytest.mark.parametrize(
    ("first", "first_at", "is_lost"),
    [
        (1, 1000.0, False),
        (100, 2000.0, False),
        (101, 3000.0, False),
        (1, 0.0, False),
        (1, 3000.0, True),
        (90, 3000.0, True),
    ],
    ids=["kept", "acknowledged", "purged", "time unknown", "began again", "began again, and acknowledged"],
)
def test_newer_messages_at_former_sequences_are_a_loss(first: int, first_at: float, *, is_lost: bool) -> None:
    before = replace(BEFORE, first_at=1000.0, last_at=2000.0)
    now = scaled(before, messages=151 - first, first=first, last=150, first_at=first_at, last_at=4000.0)
    assert found(reading(now), before=before) == ([(DifferenceKind.MESSAGES, "node1")] if is_lost else [])


def test_replicas_that_respond_at_different_moments_agree() -> None:
    """Clients write and acknowledge: no two responses are equal."""
    first, second, third, fourth = (scaled(last=100 + 5 * at, messages=100 + 2 * at) for at in range(4))
    assert found(reading(first, node2=second), reading(fourth, node2=third, node3=second)) == []


def test_a_follower_with_a_gap_is_found_under_load_and_can_be_replaced() -> None:
    earlier = reading(scaled(last=120, messages=120), node2=scaled(last=119, messages=110))
    later = reading(scaled(last=125, messages=125), node2=scaled(last=126, messages=117))
    (difference,) = differences(earlier, later)
    assert (difference.kind, difference.server, difference.leader_lacks) == (DifferenceKind.MESSAGES, "node2", False)
    assert "117 messages up to sequence 126 on node2" in difference.text
    assert server_with_original(BEFORE, [difference]) == "node1"
    assert server_with_original(replace(BEFORE, members=NODES), [difference]) == ""


@pytest.mark.parametrize(
    ("leader", "follower", "holder"),
    [
        ({"messages": 110}, {"first": 105, "messages": 46}, "node1"),
        ({"messages": 110}, {"first": 90, "messages": 61}, ""),
        ({"messages": 20}, {"first": 105, "messages": 46}, ""),
        ({"messages": 90, "last": 130}, {"first": 105, "messages": 46}, ""),
    ],
    ids=["skipped", "has old messages", "has more", "is ahead"],
)
def test_a_new_replica_that_skipped_the_messages_of_a_stream_with_gaps(leader, follower, holder) -> None:
    every = differences(reading(scaled(**{"last": 150} | leader), node2=scaled(last=150, **follower)))
    assert (bool(every), server_with_original(BEFORE, every)) == (True, holder)


@pytest.mark.parametrize(
    ("messages", "first_time", "is_short"),
    [
        (96, "2026-01-01T00:09:20.25Z", False),
        (95, "2026-01-01T00:09:20.25Z", True),
        (96, "2026-01-01T00:09:30Z", True),
        (96, "0001-01-01T00:00:00Z", True),
    ],
    ids=["expired", "also has a gap", "not expired", "unknown time"],
)
def test_a_follower_may_remove_expired_messages_before_its_leader(messages, first_time, is_short) -> None:
    before = replace(BEFORE, config={**CONFIG, "max_age": 40 * 10**9})
    state = {
        "messages": messages,
        "bytes": 1,
        "first_seq": 5,
        "last_seq": 100,
        "first_ts": first_time,
        "last_ts": LATER,
    }
    reported = msgspec.convert({"config": before.config, "created": CREATED, "state": state}, StreamInfo).as_copy()
    follower = scaled(before, messages=messages, first=5, span=reported.span)
    assert (
        (DifferenceKind.MESSAGES, "node2") in found(reading(scaled(before), node2=follower), before=before)
    ) is is_short


def test_a_leader_with_a_gap_replaces_no_other_copy() -> None:
    every = differences(reading(scaled(), node1=scaled(messages=90)))
    assert {(each.server, each.leader_lacks) for each in every} == {("node1", True)}
    assert server_with_original(BEFORE, every) == ""


@pytest.mark.parametrize("last", [150, 170], ids=["idle", "busy"])
def test_a_leader_that_is_behind_replaces_no_other_copy(last: int) -> None:
    """In a bucket, the followers that went on have also removed more messages."""
    every = differences(*(reading(scaled(last=each), node1=scaled(last=110)) for each in (150, last)))
    assert ("node1", True) in {(each.server, each.leader_lacks) for each in every}
    assert server_with_original(BEFORE, every) == ""


def test_a_follower_that_is_behind_in_a_bucket_can_be_replaced() -> None:
    every = differences(*(reading(scaled(last=each), node2=scaled(last=110)) for each in (150, 170)))
    assert server_with_original(BEFORE, every) == "node1"


def test_a_follower_that_is_ahead_but_has_removed_more_replaces_no_other_copy() -> None:
    every = differences(reading(scaled(leader="node2"), node1=scaled(leader="node2", first=5, messages=103, last=107)))
    assert {each.server for each in every} == {"node1", "node2"}
    assert server_with_original(BEFORE, every) == ""


def test_copies_with_equal_counts_can_each_lack_another_message() -> None:
    now = reading(scaled(messages=99), node2=scaled(messages=99, first=2))
    assert found(now) == [(DifferenceKind.MESSAGES, "node2"), (DifferenceKind.MESSAGES, "node1")]


def test_a_follower_that_is_behind_or_silent_is_not_whole() -> None:
    assert found(reading(scaled(), node3=scaled(last=40, messages=40))) == [(DifferenceKind.MESSAGES, "node3")]
    silent = LedgerReading({"S": dict.fromkeys(NODES[:2], scaled())})
    assert set(found(silent)) == {(DifferenceKind.UNKNOWN, "node3")}
    assert server_with_original(BEFORE, differences(silent)) == ""
    assert found(reading(scaled(leader=""))) == [(DifferenceKind.UNKNOWN, "")]


def test_a_loss_on_all_replicas_is_found_by_the_record() -> None:
    lost = [(DifferenceKind.MESSAGES, "node1")]
    assert found(reading(scaled(last=80, messages=80))) == lost
    trimmed = replace(BEFORE, first=51, messages=50)
    assert found(reading(scaled(last=130, messages=130)), before=trimmed) == lost
    locked = replace(BEFORE, config={**CONFIG, "deny_delete": True, "deny_purge": True})
    assert found(reading(scaled(locked, messages=99)), before=locked) == lost
    expiring = replace(locked, config={**locked.config, "max_age": 10**9})
    assert found(reading(scaled(expiring, messages=99)), before=expiring) == []


@pytest.mark.parametrize(
    "now",
    [
        LedgerReading({}, frozenset({"S"})),
        reading(scaled(created=LATER, last=1, messages=1, consumers=())),
        reading(scaled(consumers=())),
    ],
    ids=["stream deleted", "stream created again", "consumer deleted"],
)
def test_a_deletion_is_a_loss_where_the_change_could_have_caused_it(now: LedgerReading) -> None:
    assert differences(now, allows_deletion=True) == []
    assert DifferenceKind.MISSING in {each.kind for each in differences(now)}


def test_a_consumer_keeps_its_position_on_every_replica() -> None:
    def at(stream: int, own: int) -> StreamCopy:
        place = ConsumerPosition(stream, own)
        return scaled(consumers=(replace(READER, members=NODES, delivered=place, acknowledged=place),))

    assert found(reading(at(70, 70))) == []
    assert found(reading(at(70, 70), node2=at(0, 0))) == [(DifferenceKind.POSITION, "node2")]
    # only the leader has skipped the messages that a filter excludes
    assert found(reading(at(62, 60), node1=at(100, 60))) == []


def test_only_the_replicas_may_change_in_a_configuration() -> None:
    now = scaled()
    defaults = {**now.config, "sealed": False, "metadata": {"_nats.ver": "2.15.1"}}
    assert found(reading(replace(now, config=defaults))) == []
    (difference,) = differences(reading(replace(now, config={**now.config, "max_age": 5})))
    assert difference.text.endswith("stream S differs in max_age")
    single = replace(BEFORE, consumers=(replace(READER, config={**READER.config, "num_replicas": 1}),))
    assert found(reading(now), before=single) == [(DifferenceKind.CONFIGURATION, "")]


def test_an_interrupted_scaling_is_compared_with_what_the_owner_configured() -> None:
    owned = replace(BEFORE, config={**CONFIG, "retention": "interest"})
    held = replace(
        owned,
        config=with_scaling_note(owned.config, ScalingNote(3, is_held=True, upstreams=0)),
        consumers=(replace(READER, config=limited_to_one_replica(READER.config)),),
    )
    assert found(reading(scaled(owned)), before=held) == []
    assert set(found(reading(scaled(held)), before=held)) == {(DifferenceKind.CONFIGURATION, "")}


@pytest.mark.parametrize(("before", "now", "stalls"), [(0.5, 0.2, False), (0.5, 8.0, True), (-1, -1, False)])
def test_a_mirror_that_followed_still_does(before: float, now: float, *, stalls: bool) -> None:
    def silent(seconds: float) -> dict[str, float]:
        mirror = {"name": "ORIGIN", "active": seconds * 1e9 if seconds > 0 else -1}
        return StreamInfo(StreamContents(0, 0, 0, 0), mirror=mirror).silent

    every = differences(reading(scaled(silent=silent(now))), before=replace(BEFORE, silent=silent(before)))
    assert [each.text for each in every] == (["stream S does not follow ORIGIN"] if stalls else [])


def test_limits_count_if_the_change_reached_them() -> None:
    assert full_limits({"storage": 12, "limits": {"max_storage": -1, "max_memory": 0}}) == ()
    assert full_limits({"tiers": {"R3": {"storage": 12, "limits": {"max_storage": 10}}}}) == ()
    assert len(full_limits({"tiers": {"R3": {"storage": 30, "limits": {"max_storage": 10}}}})) == 1
    account = full_limits({"storage": 12, "limits": {"max_storage": 10}})
    jetstream = {"stats": {"storage": 9, "memory": 1}, "config": {"max_storage": 9, "max_memory": 2}}
    servers = full_servers({"node2": {"jetstream": jetstream}})
    (reached,) = newly_full(LedgerRecord("A", (), account), (*account, *servers))
    assert reached.text.startswith("max_file of node2 ")


@pytest.mark.parametrize(
    ("config", "messages", "version", "reason"),
    [
        ({"sources": [{}], "retention": "workqueue"}, 5, "2.12.8", "twice"),
        ({"sources": [{}]}, 0, "", "twice"),
        ({"sources": [{}]}, 5, "", ""),
        ({"sources": [{}], "retention": "workqueue"}, 5, "2.15.1", ""),
        ({"retention": "interest", "max_msgs": 100}, 95, "2.15.1", "Raise max_msgs"),
        ({"retention": "interest", "max_msgs": 100}, 50, "2.15.1", ""),
        ({"retention": "interest", "max_msgs": 100, "discard": "new"}, 95, "2.15.1", ""),
    ],
)
def test_a_stream_is_refused_only_without_a_safe_way(
    config: dict[str, Any], messages: int, version: str, reason: str
) -> None:
    text = scaling_refusal(config, {"messages": messages, "bytes": 0, "last_seq": 200}, version)
    assert reason in text
    assert bool(text) is bool(reason)


@pytest.mark.parametrize(
    ("retention", "version", "had", "wanted", "between"),
    [
        ("limits", "", 1, 5, [2, 3]),
        ("limits", "2.11.11", 1, 3, [2]),
        ("limits", "", 3, 5, []),
        ("limits", "", 3, 1, []),
        ("limits", "2.12.8", 1, 3, []),
        ("workqueue", "2.12.8", 1, 3, [2]),
        ("workqueue", "2.15.1", 1, 3, []),
    ],
)
def test_empty_replicas_that_can_vote_are_never_a_majority(
    retention: str, version: str, had: int, wanted: int, between: list[int]
) -> None:
    assert stages({"retention": retention}, {"last_seq": 9, "consumer_count": 1}, version, had, wanted) == between
