"""Copies of a stream vote, and no remedy gives up one that has messages of its own."""

from __future__ import annotations

from collections.abc import Mapping
from itertools import permutations

import pytest
from msgspec.structs import replace

from symphony_doctor.api import (
    ActionStep,
    Cluster,
    ClusterReplicas,
    Command,
    Discard,
    Operation,
    Prediction,
    Remedy,
    Risk,
    Seen,
)
from symphony_doctor.changes.repairs.plan import is_same_step
from symphony_doctor.diagnosis.engine.confirmation import unconfirmed_checks
from symphony_doctor.diagnosis.engine.diagnose import diagnose
from symphony_doctor.diagnosis.engine.explain import explain
from symphony_doctor.diagnosis.engine.safeguard import safeguard
from symphony_doctor.model.cluster import ONE_SAMPLE
from symphony_doctor.model.evidence import EvidenceState, Missing, Reason
from symphony_doctor.model.jetstream import Consumer, StreamState
from symphony_doctor.model.plan import Permit, PlannedRestart
from symphony_doctor.model.server import Health
from symphony_doctor.model.stored_copy import StoredCopies, StoredCopy
from symphony_doctor.safety.stopping import stopping
from symphony_doctor.testing import NOW, SYMPHONY, changed, healthy, installed_checks, judge, rebuilt
from symphony_doctor.workflows.fix.progress import RepairProgress
from symphony_doctor.workflows.fix.selection import plan_selected, planner_for
from symphony_doctor.workflows.fix.steps import all_actions
from tests.support.sessions import FakeSession

from .judging import found, only, silent, with_streams

NODES = ("node1", "node2", "node3")
FIRST = "KV_symphony_business_units"
SECOND = "KV_symphony_enforcement"
"""Their leaders are node1 and node2."""

Numbers = tuple[int, int, int]
"""Messages, first and last sequence."""

WHOLE = (220, 1, 220)
SHORT = (187, 1, 220)


def with_numbers(streams: Mapping[str, tuple[Numbers, ...]], *, ago: float = 300, **settings: str) -> Cluster:
    """Return one sample of a cluster whose three servers report these numbers."""

    def change(node: str, state: StreamState) -> StreamState:
        if state.account != SYMPHONY or state.config.name not in streams:
            return state
        messages, first, last = streams[state.config.name][NODES.index(node)]
        config = replace(state.config, settings=tuple(sorted(settings.items())))
        return replace(
            state, config=config, messages=messages, first_sequence=first, last_sequence=last, last_at=NOW - ago
        )

    return replace(with_streams(healthy(), change), earlier=ONE_SAMPLE)


def written(before: tuple[Numbers, ...], now: tuple[Numbers, ...], **settings: str) -> Cluster:
    """Return two samples of a stream that clients write to."""
    earlier = replace(with_numbers({FIRST: before}, ago=5, **settings), observed_at=NOW - 5)
    return replace(with_numbers({FIRST: now}, ago=0.1, **settings), earlier=Seen(earlier, "an earlier sample"))


def shown(cluster: Cluster) -> dict[str, Remedy]:
    """Return the first remedy of each JS016 as the report has it, by node."""
    report = diagnose(installed_checks(), cluster)
    return {each.finding.nodes[0]: each.finding.remedies[0] for each in report.findings if each.code == "JS016"}


def guarded(cluster: Cluster, discards: Discard, action: str | None = None) -> Remedy:
    """Return what a report makes of any check's remedy that gives up these copies."""
    (finding,) = explain([judge("JS016", with_numbers({FIRST: (WHOLE, WHOLE, SHORT)}))])
    remedy = Remedy("Do it", (Command(("sudo", "mv", "a", "b"), "node2", discards=discards),), Risk.SAFE, action)
    return safeguard([finding.with_remedies([remedy])], cluster, ())[0].finding.remedies[0]


@pytest.mark.parametrize("damaged", NODES)
def test_js016_fault_a_copy_has_a_gap_whichever_node_leads(damaged: str) -> None:
    """The leader has one vote."""
    cluster = with_numbers({FIRST: tuple(SHORT if name == damaged else WHOLE for name in NODES)})
    finding = only("JS016", cluster)
    assert finding.title == f"Stream {FIRST} lacks messages on {damaged}"
    assert {each.actual for each in finding.evidence} == {"187 messages up to 220 (33 deleted)"}
    remedy = shown(cluster)[damaged]
    assert remedy.risk is Risk.DISRUPTIVE
    assert {each.node for each in remedy.commands if isinstance(each, Command)} == {damaged, None}


def test_js016_fault_two_short_copies_do_not_outvote_the_whole_one() -> None:
    """The whole copy must lead before another one is made anew."""
    cluster = with_numbers({FIRST: (SHORT, SHORT, WHOLE)})
    remedies = shown(cluster)
    assert remedies.keys() == {"node1", "node2"}
    assert {(each.action, dict(each.parameters)["leader"]) for each in remedies.values()} == {
        ("stream.move-leader", "node3")
    }
    assert not Prediction(cluster).forecast(Operation.RESTART, ["node3"]).is_safe


def test_raft_logs_stay_on_a_node_that_has_the_only_whole_copy_of_another_stream() -> None:
    cluster = with_numbers({FIRST: (WHOLE, SHORT, SHORT), SECOND: (SHORT, WHOLE, SHORT)})
    remedies = shown(cluster)
    assert remedies["node2"].title.startswith(f"Scale {FIRST} to 1 replica")
    assert remedies["node1"].title.startswith(f"Scale {SECOND} to 1 replica")
    assert remedies["node3"].title.startswith("Move the copies on node3 aside")


@pytest.mark.parametrize(
    "copies",
    [
        pytest.param(((200, 21, 220), SHORT, SHORT), id="one lost its beginning, the others their middle"),
        pytest.param(((210, 1, 220), SHORT, (190, 1, 220)), id="no second copy confirms the gaps of the best one"),
    ],
)
def test_a_person_decides_where_each_copy_can_have_messages_of_its_own(copies: tuple[Numbers, ...]) -> None:
    cluster = with_numbers({FIRST: copies})
    assert all(each.decision for each in found("JS016", cluster))
    for remedy in shown(cluster).values():
        assert remedy.risk is Risk.DESTRUCTIVE
        assert "First: Decide whether to give up messages of " in remedy.text
        assert f"{copies[0][0]} messages up to 220" in remedy.text


@pytest.mark.parametrize(
    ("stream", "copies", "is_same"),
    [
        pytest.param(FIRST, ((230, 21, 250), (217, 1, 250), (217, 1, 250)), True, id="clients have written"),
        pytest.param(FIRST, (SHORT, (200, 21, 220), SHORT), False, id="another node"),
        pytest.param(SECOND, ((200, 21, 220), SHORT, SHORT), False, id="another stream"),
    ],
)
def test_a_decision_between_copies_holds_while_clients_write(stream, copies, is_same) -> None:
    def step_for(streams: Mapping[str, tuple[Numbers, ...]]) -> ActionStep:
        (remedy,) = shown(with_numbers(streams)).values()
        return ActionStep("procedure", (), remedy.text, "the cluster", (), remedy.risk)

    confirmed = step_for({FIRST: ((200, 21, 220), SHORT, SHORT)})
    fresh = step_for({stream: copies})
    assert fresh != confirmed
    assert is_same_step(confirmed, fresh) is is_same


def test_js016_fault_one_copy_went_on_while_its_node_ran_alone() -> None:
    """Half a minute of rest is enough. The others may have used the same sequences, so a person decides."""
    cluster = with_numbers({FIRST: ((8, 1, 8), (5, 1, 5), (5, 1, 5))}, ago=30)
    assert all(each.decision for each in found("JS016", cluster))
    assert {each.risk for each in shown(cluster).values()} == {Risk.DESTRUCTIVE}


PURGED = (20, 201, 220)


def restarted(cluster: Cluster, node: str, version: str, *, ago: float = 60) -> Cluster:
    server = replace(cluster.node(node).server.get(), started_at=NOW - ago, version=version)
    return changed(cluster, node, server=Seen(server, "VARZ"))


@pytest.mark.parametrize("version", ["2.10.26", "2.11.1"])
@pytest.mark.parametrize("killed", NODES)
def test_js016_fault_a_killed_server_has_purged_messages_again(killed: str, version: str) -> None:
    """Only the server that started last has the first messages, and its version can forget a purge."""
    cluster = with_numbers({FIRST: tuple(WHOLE if name == killed else PURGED for name in NODES)})
    cluster = restarted(cluster, killed, version)
    finding = only("JS016", cluster)
    assert finding.nodes == (killed,)
    assert f"Only {killed} has the first messages. They were probably purged" in finding.detail
    assert finding.decision
    remedy = shown(cluster)[killed]
    assert (remedy.risk, remedy.action) == (Risk.DESTRUCTIVE, None)
    assert {each.node for each in remedy.commands if isinstance(each, Command)} == {killed, None}


@pytest.mark.parametrize(
    ("copies", "started_last", "version", "lacking"),
    [
        pytest.param((PURGED, PURGED, WHOLE), "node3", "2.10.28", {"node1", "node2"}, id="a corrected server"),
        pytest.param((PURGED, PURGED, WHOLE), "node2", "2.10.26", {"node1", "node2"}, id="a short copy started last"),
        pytest.param((PURGED, WHOLE, WHOLE), "node3", "2.10.26", {"node1"}, id="two copies have the messages"),
        pytest.param((SHORT, SHORT, WHOLE), "node3", "2.10.26", {"node1", "node2"}, id="the middle is missing"),
    ],
)
def test_js016_near_miss_no_forgotten_purge_explains_the_further_messages(copies, started_last, version, lacking):
    """The copy with more messages stays. If it is the only one, it can have missed a deletion, so a person decides."""
    findings = found("JS016", restarted(with_numbers({FIRST: copies}), started_last, version))
    assert {each.nodes[0] for each in findings} == lacking
    is_minority = len(lacking) == 2
    assert {"removed on purpose" in each.decision for each in findings} == {is_minority}
    assert {each.remedies[0].is_choice for each in findings} == {is_minority}


@pytest.mark.parametrize(("version", "is_decision"), [("2.10.29", True), ("2.11.11", False)])
def test_two_restarted_servers_of_nats_2_10_may_keep_acknowledged_jobs(version, is_decision):
    copies = (SHORT, WHOLE, WHOLE)
    cluster = restarted(written(copies, copies, retention='"workqueue"'), "node1", version, ago=5000)
    cluster = restarted(restarted(cluster, "node2", version, ago=900), "node3", version, ago=800)
    assert ("removed on purpose" in only("JS016", cluster).decision) is is_decision


def started_around_the_first_message(copies: tuple[Numbers, ...], *starts: tuple[str, float]) -> Cluster:
    """Return a stream that began 1000 s ago, on servers with these versions that have run for these seconds."""
    cluster = with_streams(with_numbers({FIRST: copies}), lambda _, state: replace(state, first_at=NOW - 1000))
    for name, (version, ago) in zip(NODES, starts, strict=True):
        cluster = restarted(cluster, name, version, ago=ago)
    return cluster


@pytest.mark.parametrize(
    ("rebuilt_copy", "version", "named"),
    [
        pytest.param(PURGED, "2.10.26", {"node3"}, id="from a correct leader"),
        pytest.param(WHOLE, "2.10.26", {"node2", "node3"}, id="from the killed server"),
        pytest.param(WHOLE, "2.11.11", {"node2", "node3"}, id="from the killed server, by a corrected one"),
    ],
)
def test_js016_fault_a_node_is_rebuilt_after_another_has_forgotten_a_purge(rebuilt_copy, version, named):
    """The server of node1 has run all the time, node3 was killed, and node2 has copied the stream afterwards."""
    starts = (("2.10.26", 2000), (version, 60), ("2.10.26", 120))
    findings = found("JS016", started_around_the_first_message((PURGED, rebuilt_copy, WHOLE), *starts))
    assert {each.nodes[0] for each in findings} == named
    assert all(each.decision and "probably purged" in each.detail for each in findings)


@pytest.mark.parametrize(
    ("copies", "running_for", "lacking"),
    [
        pytest.param((PURGED, WHOLE, WHOLE), (180, 120, 60), {"node1"}, id="a rolling restart began with a bad disk"),
        pytest.param((PURGED, WHOLE, WHOLE), (2000, 1999, 60), {"node1"}, id="a longer copy has run all the time"),
        pytest.param((PURGED, PURGED, WHOLE), (2001, 60, 2000), {"node1", "node2"}, id="the only one has"),
        pytest.param(((190, 2, 220), WHOLE, WHOLE), (2000, 120, 60), {"node1"}, id="the middle is missing too"),
    ],
)
def test_js016_near_miss_the_starts_do_not_fit_a_forgotten_purge(copies, running_for, lacking):
    """No server with the shorter copy is a better witness than those with the longer one."""
    cluster = started_around_the_first_message(copies, *(("2.10.26", ago) for ago in running_for))
    findings = found("JS016", cluster)
    assert {each.nodes[0] for each in findings} == lacking
    assert not any(each.decision for each in findings)


def test_js016_near_miss_the_shorter_copy_lacks_what_a_consumer_waits_for() -> None:
    """A purge would have moved the consumer past these messages."""
    starts = (("2.10.26", 2000), ("2.10.26", 600), ("2.10.26", 700))
    cluster = started_around_the_first_message((PURGED, WHOLE, WHOLE), *starts)
    cluster = with_streams(cluster, lambda node, state: replace(state, shortfall=5 if node == "node1" else 0))
    assert only("JS016", cluster).nodes == ("node1",)


def test_js016_near_miss_the_clocks_of_the_servers_are_behind() -> None:
    """A message of this moment looks half a minute old."""
    cluster = with_numbers({FIRST: ((8, 1, 8), (5, 1, 5), (5, 1, 5))}, ago=30)
    for node in cluster.nodes:
        cluster = changed(cluster, node.name, server=Seen(replace(node.server.get(), clock_offset=-30.0), "VARZ"))
    assert silent("JS016", cluster)


def test_js016_fault_a_gap_shows_while_clients_write() -> None:
    """The damaged copy had removed more in the first sample than the others have in the second."""
    cluster = written((SHORT, WHOLE, WHOLE), ((199, 1, 232), (230, 1, 230), (231, 1, 231)))
    assert only("JS016", cluster).nodes == ("node1",)


def test_js016_fault_a_gap_in_a_bucket_whose_keys_are_overwritten() -> None:
    """Far more messages are replaced between the samples than the copy lacks."""
    before, now = (((47, 1, last), (50, 1, last), (50, 1, last)) for last in (1000, 5000))
    assert only("JS016", written(before, now, max_msgs_per_subject="1", deny_delete="true")).nodes == ("node1",)


@pytest.mark.parametrize(
    ("before", "now", "settings"),
    [
        pytest.param(
            ((50, 1, 903), (50, 1, 900), (50, 1, 901)),
            ((50, 1, 1907), (50, 1, 1900), (50, 1, 1901)),
            {"max_msgs_per_subject": "1", "deny_delete": "true"},
            id="keys are overwritten",
        ),
        pytest.param(
            ((5, 96, 100), (9, 92, 100), (9, 93, 101)),
            ((5, 196, 200), (9, 192, 200), (9, 193, 201)),
            {"retention": '"workqueue"'},
            id="acknowledgements reach the leader first",
        ),
        pytest.param(
            ((10, 91, 100), (90, 11, 100), (90, 12, 101)),
            ((10, 96, 105), (90, 16, 105), (90, 17, 106)),
            {"max_age": "60000000000"},
            id="messages expire by a clock that is ahead",
        ),
        pytest.param(
            ((99, 1, 100), (100, 1, 100), (100, 1, 100)),
            ((59, 1, 100), (60, 1, 100), (60, 1, 100)),
            {},
            id="a client deletes message after message",
        ),
    ],
)
def test_js016_near_miss_messages_are_removed_while_the_servers_are_asked(
    before: tuple[Numbers, ...], now: tuple[Numbers, ...], settings: dict[str, str]
) -> None:
    """The leader has always removed more than its replicas."""
    assert silent("JS016", written(before, now, **settings))
    assert not judge("JS016", replace(written(before, now, **settings), earlier=ONE_SAMPLE)).findings


BUCKET = {"max_msgs_per_subject": "1", "deny_delete": "true"}
AGED = {"max_age": str(3600 * 10**9)}


def asks_again(copies: tuple[Numbers, ...], ago: float = 0.1, **settings: str) -> bool:
    """Tell whether one sample with these numbers leads to a second one."""
    outcome = judge("JS016", with_numbers({FIRST: copies}, ago=ago, **settings))
    assert not outcome.findings
    return bool(unconfirmed_checks([outcome]))


@pytest.mark.parametrize(
    ("before", "now", "settings"),
    [
        pytest.param(
            ((100, 1, 100), (100, 1, 100), (98, 1, 103)),
            ((200, 1, 200), (201, 1, 201), (200, 1, 205)),
            {},
            id="the short copy is asked last",
        ),
        pytest.param(
            ((50, 1, 900), (50, 1, 901), (49, 1, 920)),
            ((50, 1, 1900), (50, 1, 1901), (49, 1, 1911)),
            BUCKET,
            id="a busy bucket lacks one key",
        ),
        pytest.param(
            ((90, 11, 100), (90, 11, 100), (80, 12, 101)),
            ((90, 21, 110), (90, 21, 110), (78, 23, 110)),
            AGED,
            id="a gap while messages expire",
        ),
        pytest.param(
            ((9, 92, 100), (9, 92, 100), (7, 92, 100)),
            ((9, 92, 100), (9, 92, 100), (7, 92, 100)),
            {"retention": '"workqueue"'},
            id="a work queue lacks two jobs",
        ),
    ],
)
def test_js016_fault_one_sample_raises_a_doubt_and_the_second_confirms_it(
    before: tuple[Numbers, ...], now: tuple[Numbers, ...], settings: dict[str, str]
) -> None:
    """The first sample alone is no finding."""
    assert asks_again(before, **settings)
    assert only("JS016", written(before, now, **settings)).nodes == ("node3",)


def test_js016_fault_copies_of_8_5_and_5_messages_just_after_the_last_one() -> None:
    """The stream need not be idle for long."""
    copies = ((8, 1, 8), (5, 1, 5), (5, 1, 5))
    assert asks_again(copies, ago=3)
    assert found("JS016", written(copies, copies))


def test_js016_fault_a_current_replica_stores_nothing_while_clients_write() -> None:
    """Its last sequence stays behind the earlier sample of the others."""
    cluster = written(((90, 1, 90), (90, 1, 90), (70, 1, 70)), ((99, 1, 99), (99, 1, 99), (70, 1, 70)))
    assert only("JS016", cluster).nodes == ("node3",)


def test_js016_fault_copies_differ_only_in_their_first_sequence() -> None:
    """One has lost its first message, the others a later one."""
    assert only("JS016", with_numbers({FIRST: ((9, 1, 10), (9, 1, 10), (9, 2, 10))})).decision


def test_js016_fault_the_leader_reports_a_busy_replica_as_not_current() -> None:
    """The replica has stored all messages of the earlier sample, so it has a vote."""

    def lagging(_: str, state: StreamState) -> StreamState:
        return replace(state, replicas=tuple(replace(each, current=False, lag=2) for each in state.replicas))

    cluster = written((WHOLE, WHOLE, SHORT), ((230, 1, 230), (230, 1, 230), (197, 1, 230)))
    assert only("JS016", with_streams(cluster, lagging)).nodes == ("node3",)


def behind(cluster: Cluster, node: str, **how: object) -> Cluster:
    """Let the leader report a replica as not current."""

    def change(_: str, state: StreamState) -> StreamState:
        late = {"current": False, "lag": 1, "active": 0.6} | how
        return replace(state, replicas=tuple(replace(e, **late) if e.name == node else e for e in state.replicas))

    return with_streams(cluster, change)


def test_a_replica_that_is_a_moment_behind_does_not_leave_the_decision_to_a_person() -> None:
    """Seen on a busy server. Only node2 can confirm that the gaps of the leader are overwritten keys."""
    before = ((81, 1, 223), (81, 1, 238), (68, 1, 222))
    first = behind(with_numbers({FIRST: before}, ago=0.1, **BUCKET), "node2")
    assert unconfirmed_checks([judge("JS016", first)])
    second = behind(written(before, ((81, 1, 397), (81, 1, 398), (68, 1, 395)), **BUCKET), "node2")
    finding = only("JS016", second)
    assert (finding.title, finding.decision) == (f"Stream {FIRST} lacks messages on node3", "")


def test_no_second_sample_waits_for_a_replica_that_is_offline() -> None:
    copies = ((81, 1, 223), (81, 1, 200), (68, 1, 222))
    outcome = judge("JS016", behind(with_numbers({FIRST: copies}, ago=0.1, **BUCKET), "node2", offline=True))
    assert [bool(each.decision) for each in outcome.findings] == [True]
    assert not unconfirmed_checks([outcome])


@pytest.mark.parametrize("order", list(permutations(range(3))), ids=str)
def test_js016_fault_a_server_that_responds_late_seems_to_agree_with_both_other_copies(order: tuple[int, ...]) -> None:
    """Seen on a busy server. It is further in the log by more messages than the short copy lacks."""
    before = ((81, 1, 459), (81, 1, 481), (68, 1, 459))
    now = ((81, 1, 554), (81, 1, 571), (68, 1, 554))
    first, second = (tuple(sample[at] for at in order) for sample in (before, now))
    assert asks_again(first, **BUCKET)
    assert (
        only("JS016", written(first, second, **BUCKET)).title
        == f"Stream {FIRST} lacks messages on {NODES[order.index(2)]}"
    )


def test_js016_fault_the_server_of_the_short_copy_is_unhealthy_for_another_reason() -> None:
    """Its copy counts against itself, but not against the others."""
    copies = (WHOLE, WHOLE, SHORT)
    unhealthy = Seen(Health(ok=False, problems=("JetStream consumer 'A > B > C' is not current",)), "HEALTHZ")
    assert only("JS016", changed(written(copies, copies), "node3", health=unhealthy)).nodes == ("node3",)
    # it may be behind with a deletion
    assert silent("JS016", changed(written(*[(SHORT, SHORT, WHOLE)] * 2), "node3", health=unhealthy))


@pytest.mark.parametrize(
    ("copies", "settings"),
    [
        pytest.param(((103, 1, 103), (100, 1, 100), (101, 1, 101)), {}, id="messages are added"),
        pytest.param(((50, 1, 903), (50, 1, 900), (50, 1, 901)), BUCKET, id="keys are overwritten"),
        pytest.param(((50, 54, 103), (50, 51, 100), (50, 52, 101)), {"max_msgs": "50"}, id="a limit removes messages"),
        pytest.param(((90, 14, 103), (90, 11, 100), (89, 13, 101)), AGED, id="messages expire"),
    ],
)
def test_an_ordinary_busy_stream_needs_no_second_sample(copies: tuple[Numbers, ...], settings: dict[str, str]) -> None:
    assert not asks_again(copies, **settings)


@pytest.mark.parametrize(
    ("before", "now", "settings"),
    [
        pytest.param(
            ((89, 12, 100), (90, 11, 100), (90, 11, 100)),
            ((89, 12, 100), (90, 11, 100), (90, 11, 100)),
            AGED,
            id="the oldest message has expired on one server",
        ),
        pytest.param(
            ((10, 91, 100), (10, 91, 100), (60, 41, 100)),
            ((10, 101, 110), (10, 101, 110), (45, 66, 110)),
            {"retention": '"workqueue"'},
            id="the replica of a consumer is seconds behind",
        ),
        pytest.param(
            ((900, 1, 1000), (900, 1, 1000), (890, 1, 1001)),
            ((500, 1, 1100), (500, 1, 1100), (493, 1, 1102)),
            BUCKET,
            id="a bucket is compacted",
        ),
    ],
)
def test_js016_near_miss_a_difference_in_both_samples_that_will_pass(
    before: tuple[Numbers, ...], now: tuple[Numbers, ...], settings: dict[str, str]
) -> None:
    """Expiry, acknowledgements and purges reach the replicas at different times."""
    assert silent("JS016", written(before, now, **settings))


@pytest.mark.parametrize(
    ("uptimes", "shortfall", "is_silent"),
    [
        pytest.param((3600, 60, 20), 0, True, id="the short copy has kept running"),
        pytest.param((3600, 60, 20), 26, False, id="it lacks unacknowledged messages"),
        pytest.param((10, 60, 20), 0, False, id="it has started last"),
        pytest.param((7200, 3600, 20), 0, False, id="a longer copy has kept running too"),
    ],
)
def test_js016_near_miss_two_restarted_servers_keep_acknowledged_messages(uptimes, shortfall, is_silent) -> None:
    """Seen in a rolling restart of 2.10.26."""
    before = ((1398, 5, 1850), (1424, 5, 1850), (1424, 5, 1850))
    now = ((1439, 5, 1904), (1465, 5, 1904), (1465, 5, 1904))
    cluster = written(before, now, retention='"interest"')
    cluster = with_streams(cluster, lambda node, state: replace(state, shortfall=shortfall if node == "node1" else 0))
    for node, uptime in zip(cluster.nodes, uptimes, strict=True):
        server = replace(node.server.get(), started_at=NOW - uptime)
        cluster = changed(cluster, node.name, server=Seen(server, "VARZ"))
    assert [each.nodes for each in judge("JS016", cluster).findings] == ([] if is_silent else [("node1",)])


@pytest.mark.parametrize("uptime", [60, 3600])
def test_js016_near_miss_a_restarted_server_keeps_acknowledged_messages(uptime: int) -> None:
    """Seen on 2.10.26. If they stay, that copy is named, and not the two that have removed them."""
    before, now = (((241, 865, last), (1, 865, last), (1, 865, last)) for last in (1283, 1351))
    cluster = written(before, now, retention='"interest"')
    server = replace(cluster.nodes[0].server.get(), started_at=NOW - uptime)
    findings = judge("JS016", changed(cluster, "node1", server=Seen(server, "VARZ"))).findings
    assert [(each.nodes, bool(each.decision)) for each in findings] == ([] if uptime == 60 else [(("node1",), True)])


@pytest.mark.parametrize(("acknowledged", "named"), [(200, {"node2", "node3"}), (0, {"node1"})])
def test_js016_fault_only_the_leader_of_a_work_queue_has_removed_the_jobs(acknowledged: int, named: set[str]) -> None:
    """If they were acknowledged, a rebuild of the leader would bring them back. If not, it has lost them."""
    copies = ((0, 201, 200), (200, 1, 200), (200, 1, 200))
    cluster = written(copies, copies, retention='"workqueue"')
    worker = Consumer(SYMPHONY, FIRST, "worker", "node1", 0, 0, 1000, acknowledged, True, False, NOW)  # noqa: FBT003
    reported = replace(cluster.nodes[0].jetstream.get(), consumers=(worker,))
    remedies = shown(changed(cluster, "node1", jetstream=Seen(reported, "JSZ")))
    assert remedies.keys() == named
    assert {"First: Decide" in each.text for each in remedies.values()} == {bool(acknowledged)}


def busy_interest_stream(waiting: int) -> Cluster:
    """Return two samples in which node3 has removed 550 messages, and the others 200 and then 250."""
    before = ((700, 5, 900), (700, 5, 900), (350, 5, 900))
    now = ((750, 5, 1000), (750, 5, 1000), (450, 5, 1000))
    return with_worker(written(before, now, retention='"interest"'), waiting)


def with_worker(cluster: Cluster, waiting: int) -> Cluster:
    """Add a consumer that has two unacknowledged messages, and more that wait."""
    worker = Consumer(SYMPHONY, FIRST, "worker", "node1", waiting, 2, 1000, 4, True, False, NOW)  # noqa: FBT003
    reported = replace(cluster.nodes[0].jetstream.get(), consumers=(worker,))
    return changed(cluster, "node1", jetstream=Seen(reported, "JSZ"))


def test_js016_fault_a_busy_replica_has_fewer_messages_than_a_consumer_needs() -> None:
    """The copy on node3 has 450 messages, and the consumer has yet to acknowledge 750."""
    assert only("JS016", busy_interest_stream(waiting=748)).nodes == ("node3",)


def test_js016_near_miss_two_busy_replicas_apply_acknowledgements_late() -> None:
    """The copy on node3 has all that the consumer needs."""
    assert silent("JS016", busy_interest_stream(waiting=448))


@pytest.mark.parametrize(
    ("is_upgrading", "waiting", "is_silent"), [(True, 346, True), (True, 380, False), (False, 346, False)]
)
def test_js016_near_miss_only_the_upgraded_server_has_removed_acknowledged_messages(is_upgrading, waiting, is_silent):
    """Seen between 2.12.8 and 2.15.1. It is a loss if the consumer needs more than the 371 messages of node3."""
    before = ((347, 5, 412), (347, 5, 412), (329, 5, 412))
    now = ((389, 5, 454), (389, 5, 454), (371, 5, 454))
    cluster = with_worker(written(before, now, retention='"interest"'), waiting)
    if is_upgrading:
        cluster = changed(cluster, "node2", version=Seen("2.12.8", "VARZ"))
    assert len(judge("JS016", cluster).findings) == (0 if is_silent else 1)


def with_shortfall(cluster: Cluster, name: str) -> Cluster:
    """Note that the replica on a node lacks two unacknowledged messages."""
    reported = cluster.node(name).jetstream.get()
    streams = tuple(replace(each, shortfall=2) if each.config.name == FIRST else each for each in reported.streams)
    return changed(cluster, name, jetstream=Seen(replace(reported, streams=streams), "JSZ"))


def hidden_loss(*, earlier: bool, now: bool) -> Cluster:
    """Return two samples whose numbers agree, because node3 responded before two acknowledgements."""
    cluster = written(((700, 5, 900),) * 3, ((750, 5, 1000),) * 3, retention='"interest"')
    if earlier:
        cluster = replace(cluster, earlier=Seen(with_shortfall(cluster.earlier.get(), "node3"), "earlier"))
    return with_shortfall(cluster, "node3") if now else cluster


def test_js016_fault_a_busy_replica_falls_short_in_both_samples() -> None:
    """The replica has removed more than a consumer has acknowledged a moment later."""
    finding = only("JS016", hidden_loss(earlier=True, now=True))
    assert (finding.nodes, finding.decision) == (("node3",), "")


@pytest.mark.parametrize("earlier", [True, False])
def test_js016_near_miss_a_busy_replica_falls_short_in_one_sample(*, earlier: bool) -> None:
    """A purge can reach one replica before the others."""
    assert silent("JS016", hidden_loss(earlier=earlier, now=not earlier))


def test_a_replica_that_falls_short_gets_a_second_sample() -> None:
    cluster = with_numbers({FIRST: ((750, 5, 1000),) * 3}, ago=0.1, retention='"interest"')
    assert [stream.name for stream in ClusterReplicas(with_shortfall(cluster, "node3")).doubtful] == [FIRST]


@pytest.mark.parametrize(("uptime", "is_doubtful"), [(2, True), (60, False)])
def test_a_short_replica_on_a_server_that_just_started_gets_a_second_sample(uptime: int, *, is_doubtful: bool) -> None:
    """Its server can be healthy a moment later. One that stays unhealthy has a finding of its own."""
    cluster = with_numbers({FIRST: (WHOLE, WHOLE, (200, 1, 200))})
    server = replace(cluster.node("node3").server.get(), started_at=NOW - uptime)
    unhealthy = Health(ok=False, problems=("JetStream is not current with the meta leader",))
    cluster = changed(cluster, "node3", server=Seen(server, "VARZ"), health=Seen(unhealthy, "HEALTHZ"))
    assert bool(unconfirmed_checks([judge("JS016", cluster)])) == is_doubtful


def test_a_short_replica_that_responded_last_gets_a_second_sample() -> None:
    copies = ((750, 5, 1000), (750, 5, 1000), (451, 551, 1001))
    cluster = with_worker(with_numbers({FIRST: copies}, ago=0.1, retention='"interest"'), waiting=748)
    assert [stream.name for stream in ClusterReplicas(cluster).doubtful] == [FIRST]


@pytest.mark.parametrize(("waiting", "is_contested"), [(748, False), (798, True)])
def test_the_gaps_of_a_copy_with_all_that_a_consumer_needs_are_no_loss(waiting: int, *, is_contested: bool) -> None:
    """node3 lacks the oldest messages. It has none of its own, unless the others have too few as well."""
    copies = ((750, 5, 1000), (750, 5, 1000), (450, 551, 1000))
    (vote,) = ClusterReplicas(with_worker(written(copies, copies, retention='"interest"'), waiting)).votes
    assert ([copy.node for copy in vote.odd], vote.is_contested) == (["node3"], is_contested)


def test_short_replicas_of_a_busy_stream_are_not_in_sync() -> None:
    cluster = written((WHOLE, SHORT, SHORT), ((230, 1, 230), (197, 1, 230), (197, 1, 230)))
    assert [each.stream.name for each in stopping(cluster, ["node1"]).unavailable] == [FIRST]
    # their repair stops them
    assert not stopping(cluster, ["node2"]).unavailable


def test_current_replicas_that_lack_the_end_are_not_whole_copies() -> None:
    cluster = with_numbers({FIRST: (WHOLE, (100, 1, 100), (100, 1, 100))})
    assert [each.name for each in Prediction(cluster).last_copies(["node1"])] == [FIRST]


def test_a_busy_replica_with_old_messages_is_not_outvoted() -> None:
    """A mirror that is being filled keeps the times of its origin."""
    cluster = behind(written((WHOLE,) * 3, ((230, 1, 230), (235, 1, 235), (230, 1, 230))), "node2")
    assert not Prediction(with_streams(cluster, lambda _, state: replace(state, last_at=NOW - 300))).outvoted


KEY = ((SYMPHONY, FIRST),)
STEPS = {
    "scaled down": Discard(KEY, replicas=1),
    "moved aside": Discard(KEY, "node2"),
    "replaced by another store": Discard(KEY, "node2", "node1"),
}


@pytest.mark.parametrize("how", STEPS)
def test_no_remedy_replaces_a_whole_copy_by_a_short_one(how: str) -> None:
    remedy = guarded(with_numbers({FIRST: (SHORT, WHOLE, (100, 1, 220))}), STEPS[how], "stream.set-replicas")
    assert remedy.title.startswith("Keep the data of node2")
    assert "220 messages up to 220 on node2" in remedy.text
    assert "187 messages up to 220 (33 deleted) on node1" in remedy.text
    assert (remedy.commands, remedy.action, remedy.refused_action) == ((), None, "stream.set-replicas")


@pytest.mark.parametrize("how", STEPS)
@pytest.mark.parametrize("other", [WHOLE, SHORT, (0, 0, 0)])
def test_a_copy_without_messages_of_its_own_may_be_given_up(how: str, other: Numbers) -> None:
    remedy = guarded(with_numbers({FIRST: (WHOLE, other, WHOLE)}), STEPS[how], "stream.set-replicas")
    assert (remedy.title, remedy.risk, remedy.action) == ("Do it", Risk.SAFE, "stream.set-replicas")


@pytest.mark.parametrize("how", STEPS)
@pytest.mark.parametrize(
    ("verified", "risk"),
    [
        pytest.param({"compared": 2}, Risk.SAFE, id="the same messages"),
        pytest.param({"compared": 2, "is_contested": True}, Risk.DESTRUCTIVE, id="other messages"),
        pytest.param({"unverified": Missing.of(Reason.ENCRYPTED)}, Risk.DESTRUCTIVE, id="encrypted"),
        pytest.param({}, Risk.DESTRUCTIVE, id="no other store was read"),
    ],
)
def test_a_copy_that_ends_early_is_given_up_only_after_its_content_was_compared(how: str, verified, risk) -> None:
    cluster = with_numbers({FIRST: (WHOLE, (100, 1, 100), WHOLE)})
    copies = Seen(StoredCopies((StoredCopy(SYMPHONY, FIRST, **verified),)), "store")
    assert guarded(changed(cluster, "node2", stored_copies=copies), STEPS[how], "stream.set-replicas").risk is risk


@pytest.mark.parametrize("how", STEPS)
def test_a_copy_that_was_not_seen_counts_as_a_risk(how: str) -> None:
    cluster = changed(healthy(), "node2", jetstream=Missing(EvidenceState.UNREACHABLE, "it did not respond"))
    remedy = guarded(rebuilt(cluster, cluster.nodes), STEPS[how], "stream.set-replicas")
    assert remedy.preconditions[0].startswith(f"Make sure that the copies that stay have all messages of {FIRST}")
    assert (remedy.risk, remedy.action) == (Risk.DESTRUCTIVE, None)


def test_more_replicas_give_up_nothing() -> None:
    assert ClusterReplicas(with_numbers({FIRST: (SHORT, WHOLE, WHOLE)})).cost([Discard(KEY, replicas=5)]).is_free


@pytest.mark.parametrize("short", NODES)
def test_a_short_copy_is_not_whole_whichever_node_leads(short: str) -> None:
    cluster = with_numbers({FIRST: tuple(SHORT if name == short else WHOLE for name in NODES)})
    assert FIRST in {each.name for each in Prediction(cluster).last_copies({*NODES} - {short})}


@pytest.mark.parametrize(
    ("started", "waiting", "is_planned"),
    [("node3", 748, True), ("node2", 748, False), ("node3", 798, False)],
    ids=["started", "another node started", "contested"],
)
def test_the_refill_after_a_start_by_fix_needs_no_decision(tmp_path, started, waiting, is_planned) -> None:
    copies = ((750, 5, 1000), (750, 5, 1000), (450, 551, 1000))
    cluster = with_worker(written(copies, copies, retention='"interest"'), waiting)
    report = diagnose([check for check in installed_checks() if check.code == "JS016"], cluster)
    session = FakeSession(tmp_path, (report, cluster))
    planner = planner_for(session, all_actions((), session.dialogue.notify))
    progress = RepairProgress(may_restart=True, confirmed_restarts=[PlannedRestart(started, "start")])
    plan = plan_selected(session, planner, "plan", report, frozenset(Permit), progress).plan
    # this cluster has no keys, so a refill that needs no decision gets as far as its login
    assert any("--repair-creds" in refused_steps.reason for refused_steps in plan.refused_steps) is is_planned
