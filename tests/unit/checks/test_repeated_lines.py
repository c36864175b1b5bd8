"""LG005: which repeated lines of a log are a finding, and what it names."""

from __future__ import annotations

import json
from datetime import UTC, datetime
from pathlib import Path

import pytest
from msgspec.structs import replace

from symphony_doctor.diagnosis.engine.diagnose import diagnose
from symphony_doctor.formats.logs.complaints import HARMLESS
from symphony_doctor.formats.logs.digest import LogDigest
from symphony_doctor.formats.logs.lines import LogClock
from symphony_doctor.model.cluster import ONE_SAMPLE, Cluster, Kind
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.finding import Severity, Subject
from symphony_doctor.model.jetstream import StreamState
from symphony_doctor.model.report import CheckStatus
from symphony_doctor.model.server import Health
from symphony_doctor.sources.bundles.pseudonyms import Pseudonyms
from symphony_doctor.testing import NOW, USER, changed, healthy, installed_checks, without

from .judging import found, only, silent, skipped, with_log, with_streams

STORE_FAILS = f"[ERR] JetStream failed to store a msg on stream '{USER} > KV_jobs': malformed or corrupt message"
UNKNOWN = "[WRN] Something new went wrong in block {}"
STALLED = f"[WRN] Catchup for stream '{USER} > KV_jobs' stalled"
CLIENT = "[ERR] 10.0.0.9:4711 - cid:12 - "
JOBS = Subject("stream", "KV_jobs", USER)


def repeating(line: str, first: int = 120, last: int = 0, every: int = 2) -> list[tuple[float, str]]:
    """Return a line at regular times, from ``first`` to ``last`` seconds ago, with another number each time."""
    return [(ago, line.replace("{}", str(ago))) for ago in range(first, last - 1, -every)]


def logged(*lines: tuple[float, str], cluster: Cluster | None = None, node: str = "node2") -> Cluster:
    return with_log(cluster or healthy(), *lines, (0, "[INF] the log goes on"), node=node)


def test_lg005_absent() -> None:
    """A log without warnings, and one with the names of levels inside its lines."""
    assert silent("LG005", healthy())
    assert silent("LG005", logged(*repeating("[INF] Client sent ERR and WARN {}")))


def test_the_finding_has_the_line_its_count_and_its_stream() -> None:
    cluster = logged(*repeating(STORE_FAILS), cluster=logged(*repeating(STORE_FAILS, 20)), node="node3")
    finding = only("LG005", cluster)
    assert (finding.subject, finding.nodes, finding.severity) == (JOBS, ("node2", "node3"), None)
    assert finding.title.startswith("node2 and node3 repeatedly report a problem with stream KV_jobs: JetStream failed")
    assert [each.actual for each in finding.evidence] == [
        f"61 times in 2 min, still continuing: {STORE_FAILS[6:]}",
        f"11 times in 20 s, still continuing: {STORE_FAILS[6:]}",
    ]


@pytest.mark.parametrize(
    ("line", "subject"),
    [
        (f"[WRN] Consumer '{USER} > KV_jobs > worker' error on write store state: EOF", JOBS),
        (f"[WRN] Dropping messages due to excessive stream ingest rate on '{USER}' > 'KV_jobs': IPQ len limit", JOBS),
        (f"[WRN] Error applying entries to '{USER}/alice > KV_jobs': wrong last sequence {{}}", JOBS),
        ("[WRN] Filestore [KV_jobs] loadBlock error: malformed or corrupt message", JOBS),
        ("[WRN] Filestore [gone] loadBlock error: malformed or corrupt message", Subject("stream", "gone")),
        (f'[WRN] JetStream resource limits exceeded for account: "{USER}"', Subject("account", USER)),
        (f"[WRN] Invalid JetStream request '{USER} > $JS.API.STREAM.CREATE.a': unknown", Subject("account", USER)),
        (UNKNOWN, Subject("cluster", "Something new went wrong in block")),
        (f'{CLIENT}"v1:go:app" - Bad src Ip 10.0.0.9', Subject("cluster", "Bad src Ip")),
        ('level=ERROR msg="cannot save the role" attempt={}', Subject("cluster", "cannot save the role")),
        ("WARN cannot save the role after {}ms", Subject("cluster", "cannot save the role after")),
        ("[\x1b[0;93mWRN\x1b[0m] Block {} is odd", Subject("cluster", "Block is odd")),
    ],
)
def test_what_a_line_is_about(line: str, subject: Subject) -> None:
    assert only("LG005", logged(*repeating(line))).subject == subject


def test_a_raft_group_is_named_by_its_stream() -> None:
    def grouped(_: str, state: StreamState) -> StreamState:
        return replace(state, raft_group="S-R3F-abcd1234") if state.config.name == "KV_jobs" else state

    lines = repeating("[WRN] RAFT [yrzKKRBu - S-R3F-abcd1234] {} append entries pending")
    assert only("LG005", logged(*lines, cluster=with_streams(healthy(), grouped))).subject == JOBS


def test_one_line_for_each_of_many_streams_is_one_finding() -> None:
    finding = only("LG005", logged(*repeating(f"[WRN] Stream update failed for '{USER} > s{{}}': no", 1000, every=1)))
    assert finding.subject == Subject("cluster", "Stream update failed for no")
    assert finding.evidence[0].actual.startswith("1,001 times")


def test_a_burst_is_a_warning_while_it_lasts() -> None:
    assert only("LG005", logged(*[(1, STORE_FAILS)] * 20)).severity is None
    assert only("LG005", logged(*[(1, STORE_FAILS)] * 19)).severity is Severity.INFO
    assert silent("LG005", logged(*[(1, STORE_FAILS)] * 4))


def test_the_lines_of_a_scaling_count_only_if_they_last() -> None:
    line = f"[WRN] JetStream cluster detected stream remapping for '{USER} > s{{}}'" + ' from "S-R1F-a" to "S-R3F-b"'
    assert silent("LG005", logged(*repeating(line, 30, every=1)))
    assert found("LG005", logged(*repeating(line, 300, every=1)))


def test_lg005_near_miss_repaired_a_minute_ago() -> None:
    """Lines that have stopped are information for 15 minutes; those of a catch-up are not reported."""
    finding = only("LG005", logged(*repeating(STORE_FAILS, 600, 60)))
    assert (finding.severity, finding.detail.rpartition(", ")[2][:13]) == (Severity.INFO, "last 60 s ago")
    assert silent("LG005", logged(*repeating(STORE_FAILS, 1500, 902)))
    assert silent("LG005", logged(*repeating(STALLED, 600, 60)))


@pytest.mark.parametrize(
    "event",
    [
        ["[INF] Starting nats-server"],
        ["[INF] JetStream cluster new metadata leader: node1/symphony"],
        [f"[INF] 10.0.0.3:6222 - rid:{number} - Route connection created" for number in (7, 8)],
    ],
    ids=["start", "election", "routes"],
)
def test_lg005_near_miss_lines_around_an_event_on_another_node(event: list[str]) -> None:
    """Another node started, elected a leader or reconnected a moment ago."""
    complaining = logged(*repeating(STORE_FAILS))
    assert silent("LG005", logged(*((12, each) for each in event), cluster=complaining, node="node1"))
    assert found("LG005", logged(*((60, each) for each in event), cluster=complaining, node="node1"))


def test_lg005_near_miss_restart_of_a_node_whose_log_is_not_read() -> None:
    """Only VARZ shows that another node has just started."""
    cluster = logged(*repeating(STORE_FAILS))
    server = replace(cluster.nodes[0].server.get(), started_at=NOW - 12)
    assert silent("LG005", changed(cluster, "node1", server=Seen(server, "VARZ")))


def test_lg005_near_miss_many_lines_at_the_start_and_one_now() -> None:
    """The lines of a start do not add to a later one."""
    lines = ((200, "[INF] Starting nats-server"), *[(199, STORE_FAILS)] * 50, (1, STORE_FAILS))
    assert silent("LG005", logged(*lines))


def test_lg005_near_miss_catch_up_for_less_than_a_minute() -> None:
    """A catch-up stalls for less than a minute."""
    assert silent("LG005", logged(*repeating(STALLED, 58)))
    electing = f"[WRN] JetStream consumer '{USER} > KV_jobs > c' is not current: group node unhealthy"
    assert silent("LG005", logged(*repeating(electing, 58)))
    assert only("LG005", logged(*repeating(STALLED, 62))).severity is None


def test_one_health_check_on_the_route_port_hides_nothing() -> None:
    assert found("LG005", logged(*repeating(STORE_FAILS), (0, "[INF] 10.0.0.9:1 - rid:9 - Route connection created")))


@pytest.mark.parametrize(
    "line",
    [
        f"{CLIENT}TLS handshake error: EOF",
        f"{CLIENT}TLS handshake error: read tcp 10.0.0.1:4222->10.0.0.9:4711: read: connection reset by peer",
        f"{CLIENT}TLS handshake timeout",
        "[ERR] websocket: http: TLS handshake error from 10.0.0.9:4711: EOF",
        "[ERR] 10.0.0.9:4711 - rid:5 - TLS route handshake error: tls: client didn't provide a certificate",
        """[ERR] 10.0.0.9:4711 - rid:5 - Router parser ERROR, state=0, i=0: proto='"GET / HTTP/1.1\\r\\n"...'""",
        "[ERR] 10.0.0.9:4711 - websocket handshake error: invalid value for header 'Upgrade'",
        "[WRN] Healthcheck: js-enabled deprecated, use js-enabled-only instead",
        f"[WRN] Failed to install snapshot for '{USER} > KV_jobs > c{{}}' [C-R3F-Y54LtIrZ]: store is closed",
        "[WRN] RAFT [yrzKKRBu - _meta_] Health check OK, no longer falling behind",
    ],
)
def test_lg005_near_miss_harmless_lines(line: str) -> None:
    """Health checks fill the log with errors."""
    assert silent("LG005", logged(*repeating(line)))


def test_the_documentation_has_the_reason_for_each_harmless_line() -> None:
    page = (Path(__file__).parents[3] / "docs" / "reference" / "diagnosis.md").read_text()
    assert [reason for _, reason in HARMLESS if reason not in page] == []


def test_refused_clients_count_only_without_the_list_of_the_server() -> None:
    cluster = logged(*repeating(f"{CLIENT}authentication error"))
    assert silent("LG005", cluster)
    assert only("LG005", without(cluster, Kind.LOST_CLIENTS)).subject.name == "authentication error"


@pytest.mark.parametrize(
    "line",
    [
        f"""{CLIENT}Client parser ERROR, state=0, i=0: proto='"XONNECT pass hunter"...'""",
        f'{CLIENT}Client Error - Token "hunter"',
        '[WRN] Malformed request: "{\\"name\\":\\"hunter',
    ],
)
def test_what_a_client_has_sent_is_left_out(line: str) -> None:
    cluster = logged(*repeating(line))
    assert found("LG005", cluster)
    assert "hunter" not in repr(cluster.nodes[1].log)


def test_an_anonymous_bundle_has_the_line_without_the_names() -> None:
    cluster = logged(*repeating(STORE_FAILS.replace("KV_jobs", "acmepayroll")))
    pseudonyms = Pseudonyms(b"k" * 32, cluster)
    finding = only("LG005", pseudonyms.of(cluster))
    assert finding.subject == Subject("stream", pseudonyms.name("acmepayroll"), pseudonyms.name(USER))
    assert "failed to store a msg" in finding.title
    assert not any(name in json.dumps(repr(finding)) for name in ("acmepayroll", USER))


def test_a_bundle_of_an_earlier_release_is_not_called_free_of_complaints() -> None:
    (log,) = healthy().nodes[0].log.get()
    cluster = changed(healthy(), "node1", log=Seen((replace(log, repeated=None),), "nats.log"))
    assert "earlier release" in skipped("LG005", cluster)


def reported(cluster: Cluster) -> list[tuple[str, str]]:
    report = diagnose(installed_checks(), cluster)
    codes = [each.code for each in report.findings]
    assert next(each.status for each in report.results if each.code == "LG005") is (
        CheckStatus.FAILED if "LG005" in codes else CheckStatus.PASSED
    )
    return sorted((each.code, each.finding.subject.name) for each in report.findings)


def test_a_finding_on_the_same_stream_explains_a_line_and_one_on_another_does_not() -> None:
    def absent(node: str, state: StreamState) -> StreamState | None:
        return None if state.config.name == "KV_jobs" and node == state.replicas[0].name else state

    broken = with_streams(healthy(), absent)
    assert reported(logged(*repeating(STORE_FAILS), cluster=broken)) == [("JS003", "KV_jobs")]
    other = STORE_FAILS.replace("KV_jobs", "orders")
    assert reported(logged(*repeating(other), cluster=broken)) == [("JS003", "KV_jobs"), ("LG005", "orders")]


def test_a_failed_health_check_explains_the_lines_of_its_node_only() -> None:
    sick = changed(healthy(), "node2", health=Seen(Health(ok=False, problems=("not current",)), "HEALTHZ"))
    sick = replace(sick, earlier=Seen(replace(sick, earlier=ONE_SAMPLE), "earlier"))
    unknown = repeating(f"[WRN] Something new went wrong with '{USER} > KV_jobs'")
    assert reported(logged(*unknown, cluster=sick)) == [("SV004", "node2")]
    assert ("LG005", "KV_jobs") in reported(logged(*unknown, cluster=sick, node="node3"))


INVALID = f"[WRN] Invalid JetStream request '{USER} > $JS.API.STREAM.CREATE.A': json: "
UNKNOWN_FIELD = f'{INVALID}unknown field "template_owner"'


def test_an_invalid_request_counts_right_after_an_upgrade() -> None:
    cluster = logged((13, "[INF] Starting nats-server"), *repeating(UNKNOWN_FIELD, 12))
    finding = only("LG005", cluster)
    assert (finding.subject, finding.severity) == (Subject("account", USER), None)
    update, relax = finding.remedies
    assert "Update the client" in update.title
    assert ("strict: false" in relax.title, relax.is_choice) == (True, True)
    assert len(only("LG005", Pseudonyms(b"key", cluster).of(cluster)).remedies) == 2


def test_a_request_that_a_newer_server_repeats_without_the_field_is_no_finding() -> None:
    line = f"[WRN] Invalid JetStream request '{USER} > $JS.API.CONSUMER.CREATE.A': json: unknown field "
    assert reported(logged(*repeating(line + '"sourcing"'))) == []
    assert reported(logged(*repeating(line + '"sources"'))) == [("LG005", USER)]


def test_strict_is_no_remedy_for_a_wrong_type() -> None:
    (update,) = only("LG005", logged(*repeating(f"{INVALID}cannot unmarshal string into Go value"))).remedies
    assert "Update the client" in update.title


def test_a_server_that_accepts_the_unknown_field_is_no_warning() -> None:
    old = changed(logged(*repeating(UNKNOWN_FIELD)), "node2", version=Seen("2.11.8", "INFO"))
    assert only("LG005", old).severity is Severity.INFO


@pytest.mark.parametrize(
    ("line", "severity"),
    [
        ('level=WARN msg="The license expires in {} days"', Severity.INFO),
        ('level=ERROR msg="poll of metrics failed: context deadline exceeded" path=/api', Severity.INFO),
        ('level=WARN msg="Something new went wrong in block {}" component=nats', None),
        ('level=WARN msg="Filestore [KV_x] something new went wrong in block {}"', None),
    ],
)
def test_lg005_warns_of_the_server_and_only_notes_what_symphony_repeats(line: str, severity: Severity | None) -> None:
    digest = LogDigest("journal", lambda text: text)
    digest.begin("journal", 0, LogClock(UTC))
    for ago, text in repeating(line):
        digest.feed(f"time={datetime.fromtimestamp(NOW - ago, UTC).isoformat()} {text}\n".encode())
    cluster = changed(healthy(), "node2", log=Seen(digest.result(truncated=False), "journal"))
    assert only("LG005", cluster).severity is severity
    assert silent("LG001", cluster)
