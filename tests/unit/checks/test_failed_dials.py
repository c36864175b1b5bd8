"""A missing route has the cause that the servers log."""

from __future__ import annotations

import pytest

from symphony_doctor.api import Cluster, Running, Seen
from symphony_doctor.testing import changed, healthy

from .judging import only, silent, with_log
from .links import unlinked

DIAL = "[ERR] Error trying to connect to route (attempt 1): "
LOOKUP = 'lookup for host "node3": lookup node3'
UNKNOWN = f"{DIAL}{LOOKUP}: no such host"


def apart(*lines: tuple[float, str], size: int = 3) -> Cluster:
    return with_log(unlinked(healthy(size), "node2", "node3"), *lines)


@pytest.mark.parametrize(
    ("line", "cause", "advice"),
    [
        (f"{LOOKUP}: no such host", "a name does not resolve", "/etc/hosts"),
        (f"{LOOKUP} on 10.0.0.53:53: server misbehaving", "the DNS server fails", "/etc/resolv.conf"),
        (f"{LOOKUP} on 10.0.0.53:53: read udp 10.0.0.2:4->10.0.0.53:53: i/o timeout", "the DNS server fails", "DNS"),
        (f"{LOOKUP} on [::1]:53: dial udp [::1]:53: connect: connection refused", "the DNS server fails", "DNS"),
        ("dial tcp 10.0.0.3:6222: connect: connection refused", "connection refused", "listen"),
        ("dial tcp 10.0.0.3:6222: i/o timeout", "i/o timeout", "firewall"),
        ("dial tcp 10.0.0.3:6222: connect: no route to host", "no route to host", "routing"),
        ("dial tcp 10.0.0.3:6222: connect: permission denied", "permission denied", "firewall"),
    ],
)
def test_rt006_fault_the_only_line_is_from_the_start(line: str, cause: str, advice: str) -> None:
    """The finding has the server's reason and a remedy for it, although the line is half an hour old."""
    finding = only("RT006", apart((1800, DIAL + line)))
    assert finding.title == f"node2 and node3 have no route to each other: {cause}"
    assert finding.evidence[0].actual.endswith(line)
    assert advice in finding.remedies[0].title
    assert finding.remedies[0].lines[-1] == ("getent hosts node3" if LOOKUP in line else "nc -vz 10.0.0.3 6222")


def test_rt006_fault_of_an_isolated_node() -> None:
    """A node without any route has the reason too."""
    finding = only("RT006", unlinked(apart((60, UNKNOWN)), "node1", "node2"))
    assert finding.nodes == ("node2",)
    assert "any other node" in finding.title
    assert finding.title.endswith("does not resolve")


def test_rt006_the_latest_error_counts() -> None:
    cluster = apart((600, UNKNOWN), (1, f"{DIAL}dial tcp 10.0.0.3:6222: i/o timeout"))
    assert only("RT006", cluster).title.endswith(": i/o timeout")


@pytest.mark.parametrize(
    "lines",
    [
        [(60, UNKNOWN.replace("node3", "node1"))],
        [(60, f"{DIAL}dial tcp 10.0.0.1:7222: i/o timeout")],
        [(600, UNKNOWN), (500, "[INF] Starting nats-server")],
        [(600, UNKNOWN), (9, "[INF] 10.0.0.3:6222 - rid:7 - Router connection closed: Read Error - Remote: node3")],
        [(600, UNKNOWN), *((ago, "[ERR] 10.0.0.3:6222 - rid:7 - Route Error 'Refused'") for ago in (3, 2, 1))],
    ],
    ids=["other name", "other port", "earlier run", "connected since", "refused since"],
)
def test_rt006_near_miss_the_line_is_about_something_else(lines: list[tuple[float, str]]) -> None:
    """An error about another address, or from before a later connection, is not the cause."""
    finding = only("RT006", apart(*lines))
    assert finding.nodes == ("node2", "node3")
    assert finding.title.endswith("to each other"), "no cause follows"


def test_rt006_near_miss_the_address_may_be_that_of_a_stopped_node() -> None:
    """An IP address is not attributed while another node is down."""
    cluster = apart((1, f"{DIAL}dial tcp 10.0.0.5:6222: connect: connection refused"), size=5)
    cluster = changed(cluster, "node5", running=Seen(Running(up=False, how="refused"), "INFO"))
    finding = only("RT006", cluster)
    assert finding.nodes == ("node2", "node3")
    assert finding.title.endswith("to each other"), "no cause follows"


def test_rt006_absent_if_the_lookup_worked_later() -> None:
    """A failed lookup at the start is harmless once the route exists."""
    assert silent("RT006", with_log(healthy(), (60, UNKNOWN)))


def test_lg004_names_the_failed_lookup() -> None:
    finding = only("LG004", with_log(healthy(), *((ago, UNKNOWN) for ago in range(60, 0, -1))))
    assert finding.title.endswith("does not resolve")
    assert finding.remedies[0].lines[-1] == "getent hosts node3"
