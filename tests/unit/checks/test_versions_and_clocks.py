"""SV001, SV002 and SV005 on snapshots."""

from __future__ import annotations

import pytest

from symphony_doctor.api import Cluster, EvidenceEntry, Seen, Severity, Subject
from symphony_doctor.testing import NOW, changed, healthy, judge

from .judging import with_server

HOUR = 3600.0


def clocks(*offsets: float, round_trip: float = 0.01) -> Cluster:
    cluster = healthy(len(offsets))
    for number, offset in enumerate(offsets, 1):
        cluster = with_server(cluster, f"node{number}", clock_offset=offset, round_trip=round_trip)
    return cluster


def odd(cluster: Cluster) -> list[tuple[tuple[str, ...], Severity | None]]:
    return [(finding.nodes, finding.severity) for finding in judge("SV002", cluster).findings]


def test_sv001_absent_same_version() -> None:
    """All servers run one version."""
    assert judge("SV001", healthy(3)).findings == ()


def test_sv001_fault_middle_of_an_upgrade() -> None:
    """One server is newer: it is the odd one, and the other two are to be upgraded."""
    finding = judge("SV001", changed(healthy(3), "node2", version=Seen("2.15.2", "VARZ"))).findings[0]
    assert (finding.subject, finding.nodes) == (Subject("cluster", "version"), ("node2",))
    assert finding.title == "The servers run different versions: 2.15.1 and 2.15.2"
    assert finding.remedies[0].title.startswith("Upgrade node1 and node3 to 2.15.2")


def test_sv001_fault_versions_are_numbers() -> None:
    """2.9.25 is older than 2.15.1, and a pre-release older than its release."""
    cluster = changed(healthy(3), "node2", version=Seen("2.9.25", "VARZ"))
    assert judge("SV001", cluster).findings[0].remedies[0].title.startswith("Upgrade node2 to 2.15.1")
    cluster = changed(healthy(3), "node2", version=Seen("2.15.1-RC.1", "VARZ"))
    assert judge("SV001", cluster).findings[0].remedies[0].title.startswith("Upgrade node2 to 2.15.1")
    cluster = changed(cluster, "node3", version=Seen("2.15.1-RC.2", "VARZ"))
    assert judge("SV001", cluster).findings[0].title.endswith(": 2.15.1-RC.1, 2.15.1-RC.2 and 2.15.1")


def test_sv001_near_miss_from_other_sources() -> None:
    """One version from VARZ, the same from a greeting."""
    assert judge("SV001", changed(healthy(3), "node2", version=Seen("2.15.1", "node2:4222"))).findings == ()


def test_sv002_absent_same_time() -> None:
    """All clocks agree."""
    assert odd(clocks(0.001, -0.001, 0.0)) == []


@pytest.mark.parametrize("offset", [1.1, -1.1, 86_400])
def test_sv002_fault_one_clock(offset: float) -> None:
    """One clock is more than a second ahead, or behind, of the others or of this machine's alone."""
    assert odd(clocks(0.0, offset, 0.0)) == [(("node2",), None)]
    assert odd(clocks(offset)) == [(("node1",), None)]


def test_sv002_fault_between_servers_only() -> None:
    """Two clocks are each within a second of this machine, and further than that from each other."""
    assert odd(clocks(-0.9, 0.9, 0.8)) == [(("node1",), None)]


def test_sv002_fault_two_nodes() -> None:
    """Of two servers that disagree, this machine's clock decides."""
    assert odd(clocks(30.0, 0.1)) == [(("node1",), None)]
    assert odd(clocks(0.1, 30.0)) == [(("node2",), None)]


@pytest.mark.parametrize(
    ("cluster", "title", "remedy"),
    [
        (
            clocks(0.0, 30.0, -30.0, 0.0, 0.0),
            (
                "The clocks of node2 and node3 differ from the others: "
                "node2 is 30.0 s ahead of them, node3 is 30.0 s behind them"
            ),
            "Check on node2 and node3 why the clock is not synchronised",
        ),
        (
            clocks(0.0, 0.4, 0.8, 30.0),
            "The clock of node4 differs from the others: node4 is 29.6 s ahead of them",
            "Check on node4 why the clock is not synchronised",
        ),
        (
            clocks(-5.0),
            "The clock of node1 is 5.0 s behind that of this machine: one of the two is wrong",
            "Check on node1 why the clock is not synchronised",
        ),
        (
            clocks(5.0, 5.0),
            "The clock of this machine is 5.0 s behind those of all servers",
            "Check on this machine why the clock is not synchronised",
        ),
    ],
)
def test_sv002_says_whose_clock_is_wrong_and_by_how_much(cluster: Cluster, title: str, remedy: str) -> None:
    (finding,) = judge("SV002", cluster).findings
    assert (finding.subject, finding.title) == (Subject("cluster", "clocks"), title)
    assert (finding.remedies[0].title, finding.remedies[0].lines[0]) == (remedy, "timedatectl")
    assert finding.evidence[0].actual.endswith(" that of this machine, give or take 0.005 s")


def test_sv002_near_miss_one_second() -> None:
    """A clock that is one second ahead, and no more."""
    assert odd(clocks(0.0, 1.0, 0.0, round_trip=0.0)) == []


def test_sv002_near_miss_slow_answer() -> None:
    """An answer that took two seconds may be from any moment in between, and so may the other one."""
    assert odd(clocks(-0.9, 0.9, 0.0, round_trip=1.0)) == []
    assert odd(clocks(0.0, 1.9, 0.0, round_trip=2.0)) == []


def test_sv002_near_miss_this_machine_is_wrong() -> None:
    """All servers agree, and only this machine's clock differs: worth knowing, and no fault of the cluster."""
    assert odd(clocks(30.0, 30.2, 29.9)) == [((), Severity.INFO)]


def test_sv005_absent_none() -> None:
    """No consumer was ever slow."""
    assert judge("SV005", healthy(3)).findings == ()


@pytest.mark.parametrize(
    ("seconds", "said"),
    [(0.5, "1 second"), (30, "30 seconds"), (120, "2 minutes"), (2 * HOUR, "2 hours"), (24 * HOUR, "1 day")],
)
def test_sv005_fault_many_in_a_short_time(seconds: float, said: str) -> None:
    """Three slow consumers within a day, or since a start of just now."""
    finding = judge("SV005", with_server(healthy(3), "node2", slow_consumers=3, started_at=NOW - seconds)).findings[0]
    assert (finding.subject, finding.nodes) == (Subject("node", "node2"), ("node2",))
    assert finding.title == f"node2 had 3 slow consumers in the {said} since its start"
    assert finding.evidence[0] == EvidenceEntry("node2", "VARZ", "at most 2 a day", "3")


def test_sv005_fault_routes_are_named() -> None:
    """That routes are among them is said."""
    cluster = with_server(healthy(3), "node2", slow_consumers=9, slow_routes=2)
    assert "including 2 routes to other servers" in judge("SV005", cluster).findings[0].detail


def test_sv005_near_miss_one_client() -> None:
    """One suspended laptop, twice."""
    assert judge("SV005", with_server(healthy(3), "node2", slow_consumers=2)).findings == ()


def test_sv005_near_miss_old_count() -> None:
    """Fifty slow consumers of a server that has run for ninety days: less than one a day."""
    cluster = with_server(healthy(3), "node2", slow_consumers=50, started_at=NOW - 90 * 24 * HOUR)
    assert judge("SV005", cluster).findings == ()
