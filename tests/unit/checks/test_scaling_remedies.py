"""Printed commands scale a stream only where it fits and keeps its messages and settings."""

from __future__ import annotations

import pytest
from msgspec.structs import replace
from symphony_doctor.checks.remedies.scaling import resubmit

from symphony_doctor.model.blocks import blocks_of
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.finding import Remedy
from symphony_doctor.model.identity import Tier
from symphony_doctor.model.steps import Pause
from symphony_doctor.remedies.render import RemedyRenderer
from symphony_doctor.remedies.stream_edit import edit_stream
from symphony_doctor.testing import USER, healthy, stream_state

from .judging import only
from .stream_states import plus

OWN = ()  # the planner offers the command
BY_HAND = "nats kv edit jobs --replicas 3"
GUARDED = ("# Needs nats 0.3.2 or later", f"{BY_HAND} --no-mirror")


def limited(cluster: Cluster, *tiers: Tier) -> Cluster:
    accounts = (replace(each, token=replace(each.token, tiers=tiers)) for each in cluster.accounts)
    return replace(cluster, accounts=tuple(accounts))


def remedy(name: str, settings: dict[str, str], *tiers: Tier, mirror: str | None = None) -> Remedy:
    state = stream_state(name, USER, ("node1",), mirror=mirror)
    cluster = plus(healthy(), replace(state, config=replace(state.config, settings=tuple(settings.items()))))
    (found,) = only("JS001", limited(cluster, *tiers) if tiers else cluster).remedies
    assert found.action == "stream.set-replicas"
    return found


@pytest.mark.parametrize(
    ("settings", "lines"),
    [
        ({"max_msgs_per_subject": "1", "discard": '"new"', "subjects.0": '"$KV.jobs.>"'}, (BY_HAND,)),
        ({"max_msgs_per_subject": "10"}, GUARDED),
        ({"metadata.owner": '"x"'}, GUARDED),
        ({"max_age": "1000000000", "duplicate_window": "1000000000"}, GUARDED),
        ({"max_msgs_per_subject": "-1"}, OWN),
        ({"discard": '"old"'}, OWN),
        ({"max_msgs": "1000"}, OWN),
        ({"allow_msg_ttl": "true"}, OWN),
        ({"subjects.0": '"other.>"'}, OWN),
    ],
)
def test_kv_edit_is_printed_only_if_it_keeps_the_settings(settings: dict[str, str], lines: tuple[str, ...]) -> None:
    assert remedy("KV_jobs", settings).lines == lines


@pytest.mark.parametrize(("tiers", "is_printed"), [((3,), False), ((2, 3), True)])
def test_a_replica_is_added_again_only_with_the_tier_between(tiers: tuple[int, ...], *, is_printed: bool) -> None:
    state = stream_state("orders", USER, ("node1", "node2"))
    cluster = plus(healthy(), replace(state, config=replace(state.config, num_replicas=3)))
    (found,) = only("JS018", limited(cluster, *(Tier(each, -1, -1, -1, -1) for each in tiers))).remedies
    assert (bool(found.lines), "needs the tier R2" in found.text) == (is_printed, not is_printed)


@pytest.mark.parametrize(
    ("setting", "option", "text"),
    [
        ("no_ack", "--no-ack", ""),
        ("allow_atomic", "--no-allow-fast", "Needs nats 0.4.0 or later"),
        ("allow_batched", "--allow-fast", "Needs nats 0.4.0 or later"),
    ],
)
def test_stream_edit_keeps_a_setting_or_fails(setting: str, option: str, text: str) -> None:
    (block,) = remedy("orders", {setting: "true"}).blocks
    assert (block.text, block.lines) == (text, (f"nats stream edit orders --replicas 3 -f {option}",))


def test_only_a_bucket_is_reapplied_with_the_nats_command_line() -> None:
    cluster = plus(plus(healthy(), stream_state("orders", USER, ("node1",))), stream_state("KV_jobs", USER, ("node1",)))
    steps = [resubmit(cluster, each).commands for each in cluster.streams if each.name in {"KV_jobs", "orders"}]
    assert [[command.words for command in each] for each in steps] == [[("kv", "edit")], []]


def test_a_command_that_asks_is_pasted_alone() -> None:
    steps = (Pause(1), edit_stream("KV_jobs", None, "--max-msgs", 10), Pause(2))
    before, asking, after = blocks_of(RemedyRenderer(healthy()).commands(steps), in_order=True)
    assert (before.lines, after.lines) == (("sleep 1",), ("sleep 2",))
    assert asking.lines == ("nats stream edit KV_jobs --max-msgs 10 -f",)
    assert "alone, and answer its question" in asking.text


def test_the_doctor_scales_what_can_lose_messages_or_stop() -> None:
    assert remedy("events", {"retention": '"interest"'}).lines == OWN
    assert remedy("copy", {}, mirror="events").lines == OWN
    assert remedy("jobs", {"retention": '"workqueue"'}).lines == ("nats stream edit jobs --replicas 3 -f",)


@pytest.mark.parametrize(
    ("settings", "tier", "words"),
    [
        ({}, Tier(0, -1, 500, -1, -1), "Account alice needs a disk storage limit of"),
        ({}, Tier(1, -1, -1, -1, -1), "needs the tier R3 in its JWT, which has only R1"),
        ({"placement.tags.0": '"ssd"'}, Tier(0, -1, -1, -1, -1), "node2 needs the server tag ssd"),
    ],
)
def test_what_is_needed_replaces_the_command(settings: dict[str, str], tier: Tier, words: str) -> None:
    found = remedy("orders", settings, tier)
    assert words in found.text
    assert found.lines == OWN
