"""Checks about logs: what goes on is reported, what is over is not."""

from __future__ import annotations

from typing import Any

import pytest
from msgspec.structs import replace

from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.evidence import EvidenceState, Missing, Seen
from symphony_doctor.model.instance import Instance
from symphony_doctor.model.log import Log
from symphony_doctor.model.report import CheckStatus
from symphony_doctor.testing import NOW, USER, changed, healthy, judge, log

from .judging import causes
from .log_events import KINDS, event, logged


def passes(code: str, cluster: Cluster) -> bool:
    return judge(code, cluster).result.status is CheckStatus.PASSED


def assert_found(code: str, cluster: Cluster) -> None:
    outcome = judge(code, cluster)
    (finding,) = outcome.findings
    assert finding.nodes == ("node2",)
    assert finding.evidence[0].where == "/node2/nats.log:7"
    assert "the line" in finding.evidence[0].actual


@pytest.mark.parametrize("code", KINDS)
def test_what_goes_on_is_found(code: str) -> None:
    assert_found(code, logged(code, event(code)))


def copied(code: str, days: float, *, ago: float = 2.0) -> Cluster:
    """Return a log that ended days ago, with a complaint at its end."""
    end = NOW - days * 86_400
    old = event(code, ago=days * 86_400 + ago)
    return logged(code, old, first_at=end - 7200, last_at=end, started_at=end - 7200)


@pytest.mark.parametrize("code", KINDS)
def test_a_log_copied_days_ago_is_judged_by_its_own_end(code: str) -> None:
    """Where nothing else is known of the server; after a week it is history."""
    unknown = Missing(EvidenceState.NOT_ASKED, "no network")
    assert_found(code, changed(copied(code, 5), "node2", server=unknown))
    outcome = judge(code, changed(copied(code, 8), "node2", server=unknown))
    assert outcome.result.status is CheckStatus.SKIPPED
    assert "does not show the current state" in outcome.result.reason


@pytest.mark.parametrize("code", KINDS)
def test_an_old_log_tells_nothing_of_a_server_that_runs(code: str) -> None:
    assert judge(code, copied(code, 0.1)).result.status is CheckStatus.SKIPPED


@pytest.mark.parametrize("code", KINDS)
def test_a_log_without_times_is_judged_by_the_count(code: str) -> None:
    many, few = (replace(event(code, count=count), first_at=None, last_at=None) for count in (5, 4))
    assert_found(code, logged(code, many, last_at=None, started_at=None))
    assert passes(code, logged(code, few, last_at=None, started_at=None))


@pytest.mark.parametrize("code", KINDS)
def test_a_second_log_of_the_node_counts(code: str) -> None:
    journal = log("node2", event(code), path="journal.json")
    assert_found(code, changed(healthy(3), "node2", log=Seen((log("node2"), journal), "two")))


@pytest.mark.parametrize(
    ("fields", "goes_on"),
    [
        ({"count": 3}, True),
        ({"count": 2}, False),
        # silent for half a minute in any case
        ({"count": 601, "ago": 30.0}, True),
        ({"count": 601, "ago": 31.0}, False),
        # or for three times its interval, here 50 s
        ({"count": 5, "lasted": 200.0, "ago": 150.0}, True),
        ({"count": 5, "lasted": 200.0, "ago": 151.0}, False),
        # a pool of routes stands for five seconds
        ({"ago": 4.0, "routes_since": 2}, True),
        ({"ago": 5.0, "routes_since": 2}, False),
        ({"ago": 5.0, "routes_since": 1}, True),
        # lines without a time
        ({"first_at": None, "routes_since": 1}, True),
        ({"first_at": None, "routes_since": 2}, False),
    ],
    ids=str,
)
def test_when_a_complaint_is_over(fields: dict[str, Any], goes_on: bool) -> None:  # noqa: FBT001
    """How many lines make a complaint, and how long it may be silent."""
    assert passes("LG004", logged("LG004", event("LG004", **fields))) is not goes_on


@pytest.mark.parametrize(("code", "seconds"), [("LG001", 60.0), ("LG002", 120.0), ("LG003", 30.0), ("LG004", 30.0)])
def test_how_long_each_complaint_must_last(code: str, seconds: float) -> None:
    """Longer than a start, an election or the resolvers take; five minutes of silence end all of them."""
    assert_found(code, logged(code, event(code, lasted=seconds)))
    assert passes(code, logged(code, event(code, lasted=seconds - 0.5)))
    assert_found(code, logged(code, event(code, count=3, lasted=2000.0, ago=300.0)))
    assert passes(code, logged(code, event(code, count=3, lasted=2000.0, ago=300.5)))


def test_a_copied_log_that_went_on_without_the_complaint_is_well() -> None:
    cluster = changed(copied("LG004", 5, ago=3000), "node2", server=Missing(EvidenceState.NOT_ASKED, "no network"))
    assert passes("LG004", cluster)


@pytest.mark.parametrize(("seconds", "same"), [(5.0, True), (-5.0, True), (6.0, False)])
def test_a_log_is_of_the_server_that_started_with_it(seconds: float, same: bool) -> None:  # noqa: FBT001
    """Then it has been silent since; another server's log is judged by its own end."""
    quiet = logged("LG004", event("LG004", ago=400), last_at=NOW - 400, started_at=NOW - 7200 + seconds)
    assert passes("LG004", quiet) is same


@pytest.mark.parametrize("is_running", [True, None])
def test_without_the_network_the_process_shows_that_a_log_is_silent(is_running: bool | None) -> None:  # noqa: FBT001
    """A peer has returned. The routes to it were the last thing that the server logged."""
    complaint = event("LG004", ago=400, routes_since=4)
    cluster = logged("LG004", complaint, last_at=NOW - 399, is_original=True)
    untried = Missing(EvidenceState.NOT_ASKED, "no network")
    instance = Seen(Instance("symphony", is_running=is_running), "unit")
    cluster = changed(cluster, "node2", server=untried, running=untried, instance=instance)
    assert passes("LG004", cluster) is bool(is_running)


@pytest.mark.parametrize("code", KINDS)
def test_what_stopped_is_over_on_a_server_that_runs_and_is_silent(code: str) -> None:
    """The log ends with the complaint, and the server it is of has been silent since."""
    quiet = event(code, ago=400)
    assert passes(code, logged(code, quiet, last_at=NOW - 400))
    assert_found(code, logged(code, quiet, last_at=NOW - 400, started_at=NOW - 90_000))


@pytest.mark.parametrize("code", KINDS)
def test_a_log_that_ends_with_an_orderly_stop_is_over(code: str) -> None:
    assert passes(code, logged(code, event(code), stopped=True))


@pytest.mark.parametrize("code", KINDS)
def test_no_log_is_no_health(code: str) -> None:
    missing = Missing(EvidenceState.NOT_ASKED, "nats.config names no log file")
    outcome = judge(code, changed(healthy(3), "node2", log=missing))
    assert (outcome.result.status, outcome.result.unproven) == (CheckStatus.SKIPPED, False)


def test_lg001_absent_after_quorum() -> None:
    """The lines of a start that ended with quorum: none came since."""
    over = event("LG001", count=0, first_at=None)
    assert passes("LG001", logged("LG001", replace(over, total=30)))


def test_lg001_near_miss_election() -> None:
    """An election of some seconds, just now."""
    assert passes("LG001", logged("LG001", event("LG001", count=9, lasted=12)))


def test_lg001_near_miss_burst_long_ago() -> None:
    """A burst after quorum that ended long before the log does."""
    assert passes("LG001", logged("LG001", event("LG001", ago=3000)))


def test_lg002_absent_for_another_account() -> None:
    """One finding an account, by its key where the log has the name."""
    outcome = judge("LG002", logged("LG002", event("LG002", about="alice")))
    assert [finding.subject.name for finding in outcome.findings] == [USER]
    assert passes("LG002", logged("LG002"))


def test_lg002_near_miss_resolver_interval() -> None:
    """It stopped, or may still stop, within the time the resolvers need."""
    assert passes("LG002", logged("LG002", event("LG002", count=8, lasted=100)))


def test_lg003_absent_once_created() -> None:
    """It failed until quorum was reached, and was created then."""
    assert passes("LG003", logged("LG003", event("LG003", count=0, first_at=None)))


def test_lg003_near_miss_once() -> None:
    """It failed twice and never again."""
    assert passes("LG003", logged("LG003", event("LG003", count=2)))


@pytest.mark.parametrize(
    ("error", "reason", "command"),
    [
        (
            "stream name already in use with a different configuration",
            "a stream with this name has a different configuration",
            "nats stream info KV_b",
        ),
        (
            "subjects overlap with an existing stream",
            "another stream has its subjects",
            "nats stream ls -a --subject '$KV.b.>'",
        ),
        (
            "no suitable peers for placement",
            "too few nodes can store its replicas",
            "nats server report jetstream",
        ),
        ("maximum number of streams reached", "its account has as many streams as allowed", "nats account info"),
    ],
)
def test_lg003_says_what_no_retry_repairs(error: str, reason: str, command: str) -> None:
    """The errors are those of a real server."""
    text = f"failed to create KV b: nats: API error: code=400 err_code=10058 description={error}"
    (finding,) = judge("LG003", logged("LG003", event("LG003", about="b", text=text))).findings
    assert finding.title == f"node2 still fails to create KV_b: {reason}"
    assert finding.remedies[0].lines[-1] == command


def test_lg004_absent_once_routes_stand() -> None:
    """A pool of routes was made after the last error, and stands."""
    assert passes("LG004", logged("LG004", event("LG004", ago=6, routes_since=4)))


def test_lg004_near_miss_restart_of_another_node() -> None:
    """Another node was away for some seconds."""
    assert passes("LG004", logged("LG004", event("LG004", lasted=20)))


def test_lg004_near_miss_only_the_process_shows_that_the_peer_is_back() -> None:
    """A Symphony that forwards only warnings logs neither the start nor the new routes."""
    cluster = logged("LG004", event("LG004", ago=10))
    assert_found("LG004", cluster)
    assert passes("LG004", changed(cluster, "node3", instance=Seen(Instance(is_running=True, started_at=NOW - 9), "")))


def test_lg004_near_miss_attempt_in_flight() -> None:
    """One connection that is not refused yet is no route that stands."""
    assert_found("LG004", logged("LG004", event("LG004", ago=6, routes_since=1)))


def test_the_digest_is_frozen() -> None:
    assert isinstance(hash(log("node1", event("LG001"))), int)
    assert isinstance(log("node1"), Log)


@pytest.mark.parametrize(("refused", "cause"), [("node2", "RT007"), ("node3", "")])
def test_refused_routes_explain_a_missing_quorum_only_on_their_node(refused: str, cause: str) -> None:
    cluster = changed(logged("LG001", event("LG001")), refused, route_tls=Seen(value=True, where="VARZ"))
    assert causes(cluster, "LG001", "RT007") == {"quorum in the log": cause}


@pytest.mark.parametrize("code", KINDS)
def test_the_start_of_another_node_ends_a_complaint_until_it_is_repeated(code: str) -> None:
    def with_start(ago: float) -> Cluster:
        cluster = logged(code, event(code, ago=2.0))
        return changed(cluster, "node3", server=Seen(replace(cluster.nodes[2].server.get(), started_at=NOW - ago), ""))

    assert passes(code, with_start(3.0))
    assert_found(code, with_start(20.0))
