"""The relation between two copies: examples, and properties of replicas that apply one log at different moments."""

from __future__ import annotations

from itertools import permutations

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from symphony_doctor.model.copy_comparison import (
    PERSISTENT_RELATIONS,
    Removals,
    ReplicaComparison,
    ReplicaNumbers,
    ReplicaRelation,
)
from symphony_doctor.model.jetstream import StreamConfig

SAME, BEHIND, LACKING, DIVERGED, UNKNOWN = ReplicaRelation
NOW = 10_000.0

Pair = tuple[ReplicaNumbers, ReplicaNumbers]


def removals(**settings: object) -> Removals:
    spelled = tuple((key, str(value)) for key, value in settings.items())
    return Removals.of(StreamConfig("S", "file", 3, None, (), spelled))


PLAIN = removals()
LIMITED = removals(max_msgs=5)
AGED = removals(max_age=60 * 10**9)
BUCKET = removals(max_msgs_per_subject=1, deny_delete="true")
QUEUE = removals(retention='"workqueue"')
TTL = removals(allow_msg_ttl="true")


def copy(messages: int | None, last: int, **more: object) -> ReplicaNumbers:
    return replace(ReplicaNumbers("", last, NOW, messages, 1, is_current=True, first_at=NOW), **more)


def relations(kind: Removals, *samples: Pair, is_quiet: bool = False) -> tuple[ReplicaRelation, ...]:
    """Return the relation of the first copy to the second, and the reverse. The earlier sample comes first."""
    *before, now = ({"a": replace(one, node="a"), "b": replace(other, node="b")} for one, other in samples)
    comparison = ReplicaComparison(now, before[0] if before else None, kind, NOW, 2.0, is_quiet)
    return tuple(comparison.relation(*each) for each in permutations(now.values()))


WHOLE = copy(100, 100)
LATER = copy(120, 120)
SHORT = copy(90, 90)
GAP = copy(90, 100)
TRIMMED = copy(99, 100, first=2)

TABLE = {
    "equal": (PLAIN, [(WHOLE, WHOLE)], SAME, SAME),
    "short in the only sample": (PLAIN, [(SHORT, WHOLE)], UNKNOWN, SAME),
    "has reached the earlier sample": (PLAIN, [(SHORT, WHOLE), (WHOLE, LATER)], SAME, SAME),
    "catches up": (PLAIN, [(copy(9, 9), WHOLE), (SHORT, LATER)], BEHIND, SAME),
    "current, but stores nothing": (PLAIN, [(SHORT, WHOLE), (SHORT, LATER)], LACKING, SAME),
    "not current": (PLAIN, [(SHORT, WHOLE), (copy(90, 90, is_current=False), LATER)], BEHIND, SAME),
    "short at rest": (PLAIN, [(SHORT, WHOLE)] * 2, LACKING, SAME),
    "empty at rest": (BUCKET, [(copy(0, 0), GAP)] * 2, LACKING, SAME),
    "a deletion may be on its way": (PLAIN, [(GAP, WHOLE)], UNKNOWN, SAME),
    "no message overtakes a deletion": (PLAIN, [(GAP, LATER)], LACKING, SAME),
    "but it overtakes an acknowledgement": (QUEUE, [(GAP, LATER)], UNKNOWN, SAME),
    "and a TTL": (TTL, [(GAP, LATER)], UNKNOWN, SAME),
    "a gap at rest": (QUEUE, [(GAP, WHOLE)] * 2, LACKING, SAME),
    "a gap under load": (PLAIN, [(GAP, WHOLE), (copy(115, 125), LATER)], LACKING, SAME),
    "the same without the settings": (Removals(), [(GAP, WHOLE), (copy(115, 125), LATER)], UNKNOWN, SAME),
    "keys are overwritten": (BUCKET, [(copy(5, 22), copy(5, 20)), (copy(5, 93), copy(5, 90))], SAME, SAME),
    "a key is missing": (BUCKET, [(copy(4, 22), copy(5, 20)), (copy(4, 93), copy(5, 90))], LACKING, SAME),
    "each lacks another message": (PLAIN, [(TRIMMED, copy(99, 100))] * 2, LACKING, LACKING),
    "the first message expires": (AGED, [(TRIMMED, copy(100, 100, first_at=NOW - 60))] * 2, UNKNOWN, SAME),
    "the first message is new": (AGED, [(TRIMMED, WHOLE)] * 2, LACKING, SAME),
    "shorter but newer": (PLAIN, [(copy(90, 90, last_at=NOW + 5), WHOLE)], DIVERGED, DIVERGED),
    "newer by another clock": (PLAIN, [(copy(90, 90, last_at=NOW + 0.5), WHOLE)], UNKNOWN, SAME),
    "different last messages": (PLAIN, [(copy(100, 100, last_at=NOW - 5), WHOLE)] * 2, DIVERGED, DIVERGED),
    "read from a disk": (PLAIN, [(copy(None, 90, is_current=False), WHOLE)], UNKNOWN, SAME),
}


@pytest.mark.parametrize("name", TABLE)
def test_examples(name: str) -> None:
    kind, samples, *expected = TABLE[name]
    assert [*relations(kind, *samples)] == expected


@pytest.mark.parametrize(("kind", "expected"), [(PLAIN, LACKING), (AGED, UNKNOWN), (QUEUE, UNKNOWN), (TTL, UNKNOWN)])
def test_one_sample_of_a_quiet_stream_decides_if_only_the_log_removes(
    kind: Removals, expected: ReplicaRelation
) -> None:
    assert relations(kind, (GAP, WHOLE), is_quiet=True) == (expected, SAME)


def stored(kind: Removals, keys: list[int]) -> list[int]:
    """Return the sequences that a replica keeps after a message for each of these keys."""
    if kind is BUCKET:
        return sorted({key: at for at, key in enumerate(keys, 1)}.values())
    return [*range(1, len(keys) + 1)][0 if kind is PLAIN else -5 :]


def holding(sequences: list[int], last: int) -> ReplicaNumbers:
    return copy(len(sequences), last, first=min(sequences, default=last + 1))


KINDS = st.sampled_from((PLAIN, LIMITED, BUCKET, QUEUE, TTL, AGED))
LOGS = st.lists(st.integers(0, 6), min_size=30, max_size=30)
MOMENTS = st.lists(st.integers(1, 30), min_size=4, max_size=4).map(sorted)


@st.composite
def any_copy(draw: st.DrawFn) -> ReplicaNumbers:
    sequences = draw(st.lists(st.integers(1, 5), unique=True))
    found = holding(sequences, draw(st.integers(max(sequences, default=0), 6)))
    return replace(found, last_at=NOW - draw(st.sampled_from((0, 5))), is_current=draw(st.booleans()))


SAMPLES = st.lists(st.tuples(any_copy(), any_copy()), min_size=1, max_size=2)


@given(KINDS, LOGS, MOMENTS, st.sampled_from((1, -1)))
def test_healthy_replicas_are_the_same_in_two_samples(
    kind: Removals, log: list[int], moments: list[int], order: int
) -> None:
    first, second, third, fourth = (holding(stored(kind, log[:at]), at) for at in moments)
    assert {*relations(kind, (first, second))} <= {SAME, UNKNOWN}
    assert relations(kind, (first, second), (third, fourth)[::order]) == (SAME, SAME)


@given(KINDS, LOGS, st.data())
def test_any_lost_message_shows_at_rest(kind: Removals, log: list[int], data: st.DataObject) -> None:
    whole = stored(kind, log)
    lost = data.draw(st.sets(st.sampled_from(whole), min_size=1))
    pair = holding([each for each in whole if each not in lost], len(log)), holding(whole, len(log))
    assert relations(kind, pair, pair)[0] is LACKING
    assert relations(kind, pair)[0] is UNKNOWN


@given(MOMENTS, st.sampled_from((1, -1)), st.sampled_from((1, -1)))
def test_a_gap_in_a_plain_stream_shows_whichever_server_responds_first(moments: list[int], one: int, two: int) -> None:
    ends = moments[:2][::one], moments[2:][::two]
    samples = ((copy(mine + 9, mine + 10), copy(theirs + 10, theirs + 10)) for mine, theirs in ends)
    assert relations(PLAIN, *samples) == (LACKING, SAME)


@given(KINDS, SAMPLES)
def test_a_divergence_is_mutual_and_a_delay_is_not(kind: Removals, samples: list[Pair]) -> None:
    found = relations(kind, *samples)
    assert found.count(DIVERGED) != 1
    assert found != (BEHIND, BEHIND)


@given(KINDS, any_copy(), any_copy())
def test_copies_at_rest_differ_for_good_if_their_numbers_do(
    kind: Removals, one: ReplicaNumbers, other: ReplicaNumbers
) -> None:
    pair = one, replace(other, last_at=one.last_at)
    found = relations(kind, pair, pair)
    assert found == (SAME, SAME) if one.state == other.state else PERSISTENT_RELATIONS.intersection(found)
