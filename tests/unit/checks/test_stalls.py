"""SV009 for servers that stop as a whole, and so log no slow read loop."""

from __future__ import annotations

import re
from datetime import UTC
from pathlib import Path

import pytest
from msgspec.structs import replace

from symphony_doctor.api import Cluster, Finding, Missing, Reason, RouteConnection, Running, Seen, Severity
from symphony_doctor.formats.logs.digest import LogDigest
from symphony_doctor.formats.logs.lines import LogClock, read_line
from symphony_doctor.model.cluster import with_earlier
from symphony_doctor.model.report import CheckStatus
from symphony_doctor.testing import NOW, changed, healthy, judge

from .judging import only, silent
from .links import node_of

FIXTURES = Path(__file__).parents[3] / "fixtures"
VERSIONS = ("2.10.26", "2.12.8", "2.15.1")
NODES = ("node1", "node2", "node3")
BEGIN = 1798563460.0
"""In fixtures/stalls, node2 was suspended at 1-11, 22-32, 37-44, 49-56, 78-108 and 116-131 s after this time."""


def sample(at: float = NOW) -> Cluster:
    """Return a single sample of servers that have run for an hour."""
    cluster = replace(healthy(), observed_at=at, earlier=Missing.of(Reason.ONE_SAMPLE))
    for node in cluster.nodes:
        server = Seen(replace(node.server.get(), started_at=at - 3600), "VARZ")
        cluster = changed(cluster, node.name, server=server, log=Seen((), "nats.log"))
    return cluster


def found(code: str, cluster: Cluster) -> tuple[Finding, ...]:
    outcome = judge(code, cluster)
    assert outcome.result.status in {CheckStatus.PASSED, CheckStatus.FAILED}
    return outcome.findings


def with_lines(cluster: Cluster, node: str, lines: list[bytes]) -> Cluster:
    reading = LogDigest("nats.log", lambda text: text)
    reading.begin("nats.log", 0, LogClock(UTC))
    reading.feed(b"".join(lines))
    return changed(cluster, node, log=Seen(reading.result(truncated=False), "nats.log"))


def recorded(version: str, since: float, now: float, nodes: tuple[str, ...] = NODES, cut: bytes = b"^$") -> Cluster:
    """Return a cluster with a part of the recorded logs, as it is read at the end of that part."""
    cluster = sample(BEGIN + now)
    for node in nodes:
        lines = (FIXTURES / "stalls" / version / f"{node}.log").read_bytes().splitlines(keepends=True)
        part = (each for each in lines if since <= (read_line(each, LogClock(UTC)).at or 0) - BEGIN <= now)
        cluster = with_lines(cluster, node, [re.sub(cut, b"", each) for each in part])
    return cluster


@pytest.mark.parametrize("version", VERSIONS)
@pytest.mark.parametrize("nodes", [NODES, ("node2",)])
@pytest.mark.parametrize("now", [33, 140, 600])
def test_sv009_fault_the_node_that_was_suspended(version: str, nodes: tuple[str, ...], now: int) -> None:
    """Its own log is enough, from the second stall until ten minutes later."""
    finding = only("SV009", recorded(version, -20, now, nodes))
    assert (finding.title, finding.nodes) == ("node2 stalls for seconds at a time", ("node2",))


@pytest.mark.parametrize("version", VERSIONS)
def test_sv009_one_long_stall_is_a_warning(version: str) -> None:
    finding = only("SV009", recorded(version, 60, 112))
    assert (finding.nodes, finding.severity) == (("node2",), Severity.WARNING)


@pytest.mark.parametrize("version", VERSIONS)
@pytest.mark.parametrize("peer", ["node1", "node3"])
def test_sv009_the_log_of_a_peer_blames_no_other_node(version: str, peer: str) -> None:
    named = [each.nodes for each in found("SV009", recorded(version, -20, 140, (peer,)))]
    assert named == ([("node2",)] if version == "2.15.1" else [])


@pytest.mark.parametrize("version", VERSIONS)
@pytest.mark.parametrize(("since", "now"), [(-20, 0), (35, 47), (47, 70), (-20, 800)])
def test_sv009_near_miss_a_start_one_short_pause_or_old_stalls(version: str, since: int, now: int) -> None:
    """A start, one pause of 7 s, and stalls of more than ten minutes ago are not reported."""
    assert silent("SV009", recorded(version, since, now))


def test_sv009_near_miss_whole_seconds_do_not_tell_who_was_first() -> None:
    """Without fractions of seconds, the log of a peer looks like that of the stalled server."""
    assert silent("SV009", recorded("2.15.1", -20, 140, cut=rb"\.\d{6}"))


@pytest.mark.parametrize("path", sorted(FIXTURES.glob("outages/*/node*/nats.log")), ids=lambda each: str(each)[-18:])
def test_sv009_near_miss_kills_restarts_and_partitions(path: Path) -> None:
    """Other outages have the same lines at other intervals."""
    lines = path.read_bytes().splitlines(keepends=True)
    for end in (*(at for at, line in enumerate(lines) if at and b"Starting nats-server" in line), len(lines)):
        cluster = sample(read_line(lines[end - 1], LogClock(UTC)).at or 0)
        assert not found("SV009", with_lines(cluster, path.parent.name, lines[:end]))


def test_sv009_near_miss_a_peer_hands_over_its_streams_and_stops() -> None:
    """With five replicas, NATS 2.11 logs a lost quorum for the moment of that election."""
    lines = (FIXTURES / "stalls/peer-stops.log").read_bytes().splitlines(keepends=True)
    cluster = sample(read_line(lines[-1], LogClock(UTC)).at + 5)
    assert not found("SV009", with_lines(cluster, "node3", lines))
    assert found("SV009", with_lines(cluster, "node3", [line for line in lines if b"connection closed" not in line]))


def test_sv009_during_the_next_stall_but_not_after_a_stop() -> None:
    cluster = recorded("2.15.1", -20, 30)
    hung = changed(cluster, "node2", running=Seen(Running(up=False, how="no response", hangs=True), "INFO"))
    assert only("SV009", hung).title == "node2 stalls for seconds at a time"
    assert silent("SV009", changed(cluster, "node2", running=Seen(Running(up=False, how="refused"), "INFO")))


def late(*names: str) -> Cluster:
    cluster = sample()
    for name in names:
        greeting = replace(node_of(cluster, name).greeting.get(), delay=2.0)
        cluster = changed(cluster, name, greeting=Seen(greeting, "INFO"))
    return cluster


def pinged(to_node2: float, from_node2: float) -> Cluster:
    cluster = sample()
    for node in cluster.nodes:
        routes = []
        for route in node.routes.get():
            trip = from_node2 if node.name == "node2" else to_node2 if route.remote_name == "node2" else 0.001
            routes.append(replace(route, details=(RouteConnection(1, "10.0.0.9", 600, trip),)))
        cluster = changed(cluster, node.name, routes=Seen(tuple(routes), "ROUTEZ"))
    return cluster


def test_sv009_fault_late_in_two_samples() -> None:
    """A late response asks for a second sample, and another one confirms it."""
    for first in (late("node2"), pinged(2.2, 0.001)):
        assert [gap.missing.reason for gap in judge("SV009", first).result.gaps] == [Reason.UNCONFIRMED]
        assert only("SV009", with_earlier(late("node2"), first)).title == "node2 stalls for seconds at a time"


def test_sv009_near_miss_one_pause_a_slow_network_or_a_slow_doctor() -> None:
    """One pause is information, and delays of all servers blame none."""
    # ROUTEZ repeats one measurement for 30 s
    assert only("SV009", with_earlier(pinged(2.2, 0.001), pinged(2.2, 0.001))).severity is Severity.INFO
    assert only("SV009", with_earlier(healthy(), late("node2"))).severity is Severity.INFO
    assert silent("SV009", pinged(2.2, 2.1))
    assert silent("SV009", with_earlier(late(*NODES), late(*NODES)))
