"""LG001 to LG004: what is said of what goes on."""

from __future__ import annotations

import pytest

from symphony_doctor.formats.logs.messages import read_message
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.finding import Subject
from symphony_doctor.testing import SYSTEM, USER, changed, healthy, judge, log

from .judging import only, with_log
from .log_events import event, logged


@pytest.mark.parametrize(
    ("code", "digest", "title", "detail", "subject"),
    [
        (
            "LG001",
            {},
            "The log of node2 still reports that JetStream has no quorum",
            "node2 had a quorum before, so this is not a normal start.",
            Subject("cluster", "quorum in the log"),
        ),
        (
            "LG001",
            {"quorum_at": None},
            "The log of node2 still reports that JetStream has no quorum",
            "The log shows no quorum since the last start.",
            Subject("cluster", "quorum in the log"),
        ),
        (
            "LG002",
            {},
            "The log of node2 still reports that JetStream is not enabled for account alice (ADDDDD…DDDD)",
            "This takes longer than the account resolvers need to synchronise, so retries will not help.",
            Subject("account", USER),
        ),
        (
            "LG003",
            {},
            "node2 still fails to create KV_jobs",
            "The log reports repeated failures since the cluster last reached its quorum.",
            Subject("stream", "KV_jobs"),
        ),
        (
            "LG004",
            {},
            "The log of node2 still reports route errors: the cluster names differ",
            "The remote peer is 10.0.0.2.",
            Subject("route", "cluster name in the log"),
        ),
    ],
)
def test_what_is_said(code: str, digest: dict[str, object], title: str, detail: str, subject: Subject) -> None:
    (finding,) = judge(code, logged(code, event(code), **digest)).findings
    assert (finding.title, finding.detail, finding.subject) == (title, detail, subject)


@pytest.mark.parametrize(
    ("code", "title", "subject", "command"),
    [
        ("LG002", "an unnamed account", "not named in the log", "ls -l accounts"),
        ("LG003", "to create a bucket", "a bucket that the line does not name", "nats stream ls -a"),
    ],
)
def test_what_a_line_does_not_name_is_not_made_up(code: str, title: str, subject: str, command: str) -> None:
    (finding,) = judge(code, logged(code, event(code, about="", peer=""))).findings
    assert title in finding.title
    assert finding.subject.name == subject
    assert command in [each for remedy in finding.remedies for each in remedy.lines]


@pytest.mark.parametrize(
    ("lasted", "said"),
    [(45, "in 45 s"), (119, "in 119 s"), (120, "in 2 min"), (7199, "in 120 min"), (7200, "in 2 h")],
)
def test_how_long_it_has_gone_on_is_said(lasted: float, said: str) -> None:
    (finding,) = judge("LG004", logged("LG004", event("LG004", lasted=lasted))).findings
    assert finding.evidence[0].actual == f"40 times {said}, still continuing: the line"


def test_how_often_it_came_is_all_that_a_log_without_times_tells() -> None:
    timeless = event("LG004", first_at=None, last_at=None)
    (finding,) = judge("LG004", logged("LG004", timeless, last_at=None)).findings
    assert finding.evidence[0].actual == "40 times: the line"


def test_lg002_looks_at_the_file_of_the_account() -> None:
    (finding,) = judge("LG002", logged("LG002", event("LG002"))).findings
    assert finding.remedies[0].lines == (f"ls -l accounts/{USER}.jwt",)


def test_lg003_names_the_stream() -> None:
    (finding,) = judge("LG003", logged("LG003", event("LG003"))).findings
    assert finding.subject.name == "KV_jobs"
    assert "nats stream info KV_jobs" in [command for remedy in finding.remedies for command in remedy.lines]


@pytest.mark.parametrize(
    ("peer", "commands"),
    [
        ("10.0.0.2:6222", ("nc -vz 10.0.0.2 6222",)),
        ("[fd00::2]:6222", ("nc -vz fd00::2 6222",)),
        ("10.0.0.2", ()),
        ("node2:route", ()),
    ],
)
def test_lg004_tries_the_port_where_the_line_has_one(peer: str, commands: tuple[str, ...]) -> None:
    (finding,) = judge("LG004", logged("LG004", event("LG004", about="unreachable", peer=peer))).findings
    assert tuple(each for remedy in finding.remedies for each in remedy.lines if "nc " in each) == commands


@pytest.mark.parametrize(
    ("message", "reason"),
    [
        ('Rejecting connection, cluster name "a" does not match "b"', "the cluster names differ"),
        ('Remote server has a duplicate name: "node1"', "two servers have the same name"),
        ("TLS route handshake error: remote error: tls: bad certificate", "the TLS handshake fails"),
        ("Route Error 'Unable to lookup account \"A\": not found'", "one of the servers does not know an account"),
        ("Route Error 'Authorization Violation'", "the user or password of the route is refused"),
        ("Mismatch route pool size: 3 vs 5", "the sizes of the route pools differ"),
        ("Route Error 'Stale Connection'", "the remote server refuses them"),
        ("Error trying to connect to route (attempt 7): dial tcp 10.0.0.2:6222", "the address does not respond"),
    ],
)
def test_lg004_puts_each_reason_in_words(message: str, reason: str) -> None:
    """What the server writes, read as a log is, and said for people."""
    statement = read_message(message if "dial" in message else f"10.0.0.2:6222 - rid:9 - {message}")
    assert statement is not None
    (finding,) = judge("LG004", logged("LG004", event("LG004", about=statement.about, peer=""))).findings
    assert finding.title == f"The log of node2 still reports route errors: {reason}"


@pytest.mark.parametrize(("account", "advice"), [("A" + "F" * 55, "Restart Symphony on node2"), (SYSTEM, "List the")])
def test_lg004_restarts_only_servers_that_dial_for_an_account_without_a_route(account: str, advice: str) -> None:
    line = f'[ERR] 10.0.0.1:6222 - rid:7 - Unable to lookup account "{account}": account expired'
    cluster = with_log(healthy(), *((ago, line) for ago in range(60, 0, -1)))
    assert only("LG004", cluster).remedies[0].title.startswith(advice)


def test_lg004_a_flood_has_lasted_if_it_fills_all_lines_that_were_read() -> None:
    line = "[ERR] 10.0.0.1:6222 - rid:7 - Route Error 'Authorization Violation'"
    flood = [(tenths / 10, line) for tenths in range(200, 0, -1)]
    assert only("LG004", with_log(healthy(), *flood, truncated=True))


def test_lg004_says_that_the_peer_is_not_known() -> None:
    (finding,) = judge("LG004", logged("LG004", event("LG004", peer=""))).findings
    assert finding.detail == "The log does not name the remote peer."


def test_one_finding_for_all_nodes_with_the_same_reason() -> None:
    cluster = logged("LG004", event("LG004"))
    other = Seen((log("node1", event("LG004", peer="10.0.0.3")),), "/node1/nats.log")
    (finding,) = judge("LG004", changed(cluster, "node1", log=other)).findings
    assert finding.nodes == ("node1", "node2")
    assert "10.0.0.2 and 10.0.0.3" in finding.detail


@pytest.mark.parametrize(
    ("refusing", "refused"),
    [
        (
            "cluster name from remote server conflicts",
            'Route Error \'Rejecting connection, cluster name "a" does not match "b"\'',
        ),
        ("authentication error", "Route Error 'Authorization Violation'"),
    ],
)
def test_lg004_has_the_same_advice_for_both_ends_of_a_refused_route(refusing: str, refused: str) -> None:
    """Each server dials the other, so its log has both lines, and either can be the last."""

    def advice(message: str) -> str:
        lines = [(ago, f"[ERR] 10.0.0.1:6222 - rid:7 - {message}") for ago in range(60, 0, -1)]
        return only("LG004", with_log(healthy(), *lines)).remedies[0].title

    assert advice(refusing) == advice(refused)
    assert not advice(refused).startswith("List the routes")
