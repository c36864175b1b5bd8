"""Checks that compare two samples: JS003 and JS008 tell which way a lag goes, JS012 which leaders moved."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from symphony_doctor.model.cluster import ONE_SAMPLE, Cluster, HeldStream
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.finding import Severity, Subject
from symphony_doctor.model.jetstream import Replica, StreamState, UpstreamState
from symphony_doctor.model.report import CheckStatus
from symphony_doctor.testing import NOW, changed, healthy, judge

from .judging import only, silent, with_streams

MIRROR = "KV_symphony_roles"


def with_states(cluster: Cluster, change: dict[str, StreamState]) -> Cluster:
    """Give every server these states in place of its own of the same stream."""
    for node in cluster.nodes:
        jetstream = node.jetstream.get()
        states = tuple(change.get(key(state), state) for state in jetstream.streams)
        held = tuple(HeldStream(state.account, state.config, state) for state in states)
        cluster = changed(
            cluster,
            node.name,
            jetstream=Seen(replace(jetstream, streams=states), "JSZ"),
            streams=Seen(held, "JSZ"),
        )
    return cluster


def state_of(cluster: Cluster, name: str, *, mirror: bool = False) -> StreamState:
    return next(
        each.state
        for each in cluster.streams
        if each.name == name and each.state is not None and (each.config.mirror is not None) is mirror
    )


def key(state: StreamState) -> str:
    return state.config.name + state.account


def after(earlier: Cluster, now: Cluster, seconds: float = 5.0) -> Cluster:
    return replace(now, earlier=Seen(replace(earlier, observed_at=NOW - seconds), "an earlier sample"))


def replica_behind(lag: int, *, active: float = 0.3) -> Cluster:
    """Let the last replica of KV_jobs be behind."""
    cluster = healthy()
    state = state_of(cluster, "KV_jobs")
    *others, last = state.replicas
    slow = Replica(last.name, current=False, offline=False, active=active, lag=lag)
    return with_states(cluster, {key(state): replace(state, replicas=(*others, slow))})


def mirror_behind(lag: int) -> Cluster:
    cluster = healthy()
    state = state_of(cluster, MIRROR, mirror=True)
    return with_states(cluster, {key(state): replace(state, upstreams=(UpstreamState(MIRROR, lag, 0.1, None),))})


def led_by(leader: str) -> Cluster:
    cluster = healthy()
    state = state_of(cluster, "KV_jobs")
    members = [state.leader, *(replica.name for replica in state.replicas)]
    assert leader in members
    others = tuple(Replica(each, current=True, offline=False, active=0.1, lag=0) for each in members if each != leader)
    return with_states(cluster, {key(state): replace(state, leader=leader, replicas=others)})


@pytest.mark.parametrize(
    ("before", "now", "said", "severity"),
    [
        (9000, 5000, "5,000 operations behind, catching up (5 s ago: 9,000)", Severity.WARNING),
        (5000, 9000, "9,000 operations behind, falling behind (5 s ago: 5,000)", None),
        (5000, 5000, "5,000 operations behind, unchanged in 5 s", None),
    ],
)
def test_js003_fault_says_which_way_a_replica_goes(before: int, now: int, said: str, severity: Severity | None) -> None:
    """A replica that is far behind: whether it comes nearer, and then it is a warning."""
    finding = only("JS003", after(replica_behind(before), replica_behind(now)))
    assert finding.evidence[0].actual == said
    assert finding.severity is severity
    assert ("catching up" in finding.title) is (severity is not None)


def test_js003_fault_with_one_sample() -> None:
    """With one sample, or one in which the replica was not heard, nothing is said of the way it goes."""
    finding = only("JS003", replace(replica_behind(5000), earlier=ONE_SAMPLE))
    assert finding.evidence[0].actual == "5,000 operations behind"
    finding = only("JS003", after(replica_behind(0, active=0.0), replica_behind(5000)))
    assert finding.evidence[0].actual == "5,000 operations behind"


def test_js003_near_miss_behind_before_and_not_now() -> None:
    """What was behind in the first sample and is not in the second is well."""
    assert judge("JS003", after(replica_behind(9000), replica_behind(10))).findings == ()


def test_js003_fault_one_catches_up_and_one_is_offline() -> None:
    """That one replica is catching up is no excuse for another that is offline."""
    now = replica_behind(5000)
    state = state_of(now, "KV_jobs")
    other, slow = state.replicas
    now = with_states(now, {key(state): replace(state, replicas=(replace(other, offline=True), slow))})
    assert only("JS003", after(replica_behind(9000), now)).severity is None


def newly_led(seconds_ago: float) -> Cluster:
    """The leader of a stream has not heard one replica since it leads."""
    cluster = healthy()
    state = state_of(cluster, "KV_jobs")
    first, *others = state.replicas
    unreachable = Replica(first.name, current=False, offline=False, active=0.0, lag=3)
    led = replace(state, replicas=(unreachable, *others), led_since=NOW - seconds_ago)
    return with_states(cluster, {key(state): led})


def test_js003_near_miss_a_leader_that_was_just_elected() -> None:
    """It leads since a second, and had no time to hear its replicas; after a minute that is a fault."""
    assert judge("JS003", newly_led(1.0)).findings == ()
    assert only("JS003", newly_led(60.0)).evidence[0].actual.startswith("never connected")


@pytest.mark.parametrize(
    ("before", "now", "said", "severity"),
    [
        (9000, 5000, "5000 messages behind, catching up (5 s ago: 9,000)", Severity.INFO),
        (5000, 9000, "9000 messages behind, falling behind (5 s ago: 5,000)", None),
    ],
)
def test_js008_fault_says_which_way_a_mirror_goes(before: int, now: int, said: str, severity: Severity | None) -> None:
    """A mirror that is far behind: one that catches up is worth knowing, no more."""
    finding = only("JS008", after(mirror_behind(before), mirror_behind(now)))
    assert finding.evidence[0].actual == said
    assert finding.severity is severity


def sources(*states: UpstreamState) -> Cluster:
    state = state_of(healthy(), "KV_jobs")
    return with_states(healthy(), {key(state): replace(state, upstreams=states)})


def test_js008_fault_one_source_catches_up_and_one_is_silent() -> None:
    """That one source is catching up is no excuse for another that is not heard."""
    silent_one = UpstreamState("b", 0, -1.0, None)
    before, now = (sources(UpstreamState("a", lag, 0.1, None), silent_one) for lag in (9000, 5000))
    assert only("JS008", after(before, now)).severity is None


@pytest.mark.parametrize(
    ("active", "said"),
    [(0.0, "5000 messages behind, catching up (5 s ago: 9,000)"), (-1.0, "5000 messages behind")],
    ids=["heard that moment", "never heard"],
)
def test_js008_fault_compares_each_source_with_itself(active: float, said: str) -> None:
    """With what it was before, where it had been heard."""
    well = UpstreamState("a", 0, 0.1, None)
    before = sources(well, UpstreamState("b", 9000, active, None))
    finding = only("JS008", after(before, sources(well, UpstreamState("b", 5000, 0.1, None))))
    assert finding.evidence[0].actual == said


def test_js012_fault_a_leader_that_moved() -> None:
    """Between two samples another member came to lead the stream."""
    before = healthy()
    then = state_of(before, "KV_jobs")
    now = led_by(then.replicas[0].name)
    finding = only("JS012", after(before, now))
    assert (finding.title, finding.subject) == ("1 leader changed within 5 s", Subject("cluster", "c"))
    assert [(each.expected, each.actual) for each in finding.evidence] == [
        (f"led by {then.leader}, as 5 s earlier", f"led by {then.replicas[0].name}")
    ]
    assert finding.nodes == (then.replicas[0].name,)


def meta_led_by(cluster: Cluster, *leaders: str) -> Cluster:
    """Let each server name its own leader of the meta group."""
    for node, leader in zip(cluster.nodes, leaders, strict=True):
        jetstream = node.jetstream.get()
        assert jetstream.meta is not None
        moved = replace(jetstream, meta=replace(jetstream.meta, leader=leader))
        cluster = changed(cluster, node.name, jetstream=Seen(moved, "JSZ"))
    return cluster


def test_js012_fault_the_meta_leader_moved() -> None:
    """Between two samples another server came to lead the meta group, also where one has not heard of it yet."""
    for last in ("node2", ""):
        finding = only("JS012", after(healthy(), meta_led_by(healthy(), "node2", "node2", last)))
        assert [(each.where, each.actual) for each in finding.evidence] == [("JSZ, meta_cluster", "led by node2")]


def test_js012_near_miss_two_leaders_at_once() -> None:
    """Where servers name different leaders they are split, or an election is under way: nothing has moved yet."""
    assert silent("JS012", after(healthy(), meta_led_by(healthy(), "node2", "node2", "node3")))
    assert silent("JS012", after(meta_led_by(healthy(), "node2", "node2", "node3"), healthy()))
    leader = state_of(healthy(), "KV_jobs").leader

    def split(node: str, state: StreamState) -> StreamState:
        return replace(state, leader=node) if state.config.name == "KV_jobs" and node != leader else state

    assert silent("JS012", after(healthy(), with_streams(healthy(), split)))


def test_js012_near_miss_a_new_stream() -> None:
    """A stream that was made between the two samples has not had a leader before."""
    earlier = with_streams(healthy(), lambda _, state: None if state.config.name == "KV_jobs" else state)
    assert silent("JS012", after(earlier, healthy()))


def test_js012_absent() -> None:
    """Every leader is the same in both samples."""
    assert judge("JS012", after(healthy(), healthy())).result.status is CheckStatus.PASSED


def test_js012_near_miss_one_sample() -> None:
    """Nothing can be said of a leader that was looked at once: that is not health."""
    outcome = judge("JS012", replace(healthy(), earlier=ONE_SAMPLE))
    assert (outcome.result.status, outcome.result.reason) == (
        CheckStatus.SKIPPED,
        "only one sample was taken; use --samples 2",
    )


def test_js012_near_miss_a_stream_without_a_leader() -> None:
    """That it has none now is JS004: it has not moved anywhere."""
    before = healthy()
    state = state_of(before, "KV_jobs")
    now = with_states(healthy(), {key(state): replace(state, leader="", replicas=())})
    assert judge("JS012", after(before, now)).findings == ()
