"""LB001: every node is behind the load balancers, and nothing that is no node."""

from __future__ import annotations

import pytest

from symphony_doctor.api import EvidenceState, Missing, Seen, Subject
from symphony_doctor.model.report import CheckStatus
from symphony_doctor.testing import changed, healthy, judge, replace

from .balancers import HANDSHAKE, PORTS, findings, http, listening, location, on_three_hosts, outcome, upstream

FOUR = "10.0.0.1:9222, 10.0.0.2:9222, 10.0.0.3:9222 and 10.0.0.4:9222"


def test_lb001_absent() -> None:
    """Every node is in every upstream of the product's page."""
    assert judge("LB001", healthy(3)).result.status is CheckStatus.PASSED


def test_lb001_near_miss_addresses_of_unknown_hosts() -> None:
    """As many addresses as nodes with that port: they are the nodes, though it cannot be told which is which."""
    text = http(upstream("ui", "10.0.0.1:8080", "10.0.0.2:8080", "10.0.0.3:8080"), location("/", "http://ui"))
    assert outcome("LB001", on_three_hosts(), text) == (CheckStatus.PASSED, "")


def test_lb001_near_miss_another_application() -> None:
    """A server on a port of the nodes, beside upstreams with their hosts, is of another application."""
    ui = upstream("ui", *(f"node{number}.example.com:8080" for number in (1, 2, 3)))
    text = http(ui, upstream("wiki", "wiki.example.com:8080"), location("/", "http://ui"))
    assert outcome("LB001", on_three_hosts(), text) == (CheckStatus.PASSED, "")


def test_lb001_near_miss_a_node_of_which_nothing_is_known() -> None:
    """A server may be the node whose addresses are not known: nothing is said of it."""
    cluster = changed(on_three_hosts(), "node3", listeners=Missing(EvidenceState.DENIED, "permission denied"))
    servers = (f"node{number}.example.com:8080" for number in (1, 2, 4))
    text = http(upstream("ui", *servers), location("/", "http://ui"))
    assert outcome("LB001", cluster, text) == (CheckStatus.SKIPPED, "node3: permission denied")


def test_lb001_near_miss_a_node_without_websocket() -> None:
    """A node that has no WebSocket port by its configuration is not missing in any upstream."""
    listeners = on_three_hosts().nodes[2].listeners.get()
    without = replace(listeners, websocket=Missing(EvidenceState.ABSENT, "no websocket block"))
    cluster = changed(on_three_hosts(), "node3", listeners=Seen(without, "nats.config"))
    text = http(upstream("ws", "node1.example.com:9222", "node2.example.com:9222"), location("/ws", "http://ws"))
    assert outcome("LB001", cluster, text) == (CheckStatus.PASSED, "")


def test_lb001_near_miss_one_node() -> None:
    """A single node behind a proxy of its own."""
    text = http(location("/", "http://node1:8080"), location("/ws", "http://node1:9222", HANDSHAKE))
    assert outcome("LB001", healthy(1), text) == (CheckStatus.PASSED, "")


def test_lb001_near_miss_a_node_s_own_proxy() -> None:
    """Where nodes are on several hosts, localhost is one of them, and it cannot be told which."""
    status, reason = outcome("LB001", on_three_hosts(), http(location("/", "http://localhost:8080")))
    assert status is CheckStatus.SKIPPED
    assert "unknown whether localhost:8080" in reason


def test_lb001_near_miss_a_socket_file() -> None:
    """What is behind a socket file is not told by the configuration."""
    text = http(upstream("ui", "node1.example.com:8080", "unix:/run/ui.sock"), location("/", "http://ui"))
    status, reason = outcome("LB001", on_three_hosts(), text)
    assert status is CheckStatus.SKIPPED
    assert "unix:/run/ui.sock" in reason


def test_lb001_near_miss_an_upstream_that_nothing_uses() -> None:
    """An upstream that is left over gets no traffic."""
    full = upstream("ui", *(f"node{number}.example.com:8080" for number in (1, 2, 3)))
    old = upstream("old", "node1.example.com:8080", "node2.example.com:8080")
    assert outcome("LB001", on_three_hosts(), http(full, old, location("/", "http://ui"))) == (CheckStatus.PASSED, "")


def test_lb001_near_miss_one_node_under_two_names() -> None:
    """A node that stands there by two of its addresses is one node, and up if one of them is."""
    listeners = listening(("node3.example.com", "10.0.0.3"), "node3", PORTS[0])
    servers = ("node1.example.com:8080", "node2.example.com:8080", "node3.example.com:8080")
    for more in ("", " down"):
        text = http(upstream("ui", *servers, f"10.0.0.3:8080{more}"), location("/", "http://ui"))
        assert outcome("LB001", changed(on_three_hosts(), "node3", listeners=listeners), text) == (
            CheckStatus.PASSED,
            "",
        )


@pytest.mark.parametrize(
    ("servers", "title", "remedy"),
    [
        (
            ("10.0.0.1:9222", "10.0.0.2:9222"),
            "upstream ws does not use one of node1, node2 and node3",
            "add the missing node",
        ),
        (
            ("node1.example.com:9222", "10.0.0.2:9222"),
            "upstream ws does not use one of node2 and node3",
            "add the missing node",
        ),
        (
            ("10.0.0.1:9222", "10.0.0.2:9222", "10.0.0.3:9222", "10.0.0.4:9222"),
            f"upstream ws forwards to {FOUR}, not all of which are nodes",
            f"remove or correct {FOUR}",
        ),
        (
            ("node1.example.com:9222", "node2.example.com:9222", "node3.example.com:9222", "a:9222", "b:9222"),
            "upstream ws forwards to a:9222 and b:9222, which are not nodes",
            "remove or correct a:9222 and b:9222",
        ),
        (
            ("node1.example.com:9222", "node2.example.com:9222", "node3.example.com:9222", "old.example.com:9222"),
            "upstream ws forwards to old.example.com:9222, which is not a node",
            "remove or correct old.example.com:9222",
        ),
        (
            ("node1.example.com:9222", "node2.example.com:9222", "node3.example.com:9222 down"),
            "upstream ws does not use node3 (marked down)",
            "enable node3.example.com:9222 again, if its maintenance is over",
        ),
    ],
    ids=["which of three", "which of two", "one too many", "strangers", "a stranger", "down"],
)
def test_lb001_says_what_is_wrong_with_an_upstream(servers: tuple[str, ...], title: str, remedy: str) -> None:
    text = http(upstream("ws", *servers, method="ip_hash;"), location("/ws", "http://ws"))
    (found,) = findings("LB001", on_three_hosts(), text)
    assert (found.title, found.subject) == (title, Subject("setting", "proxy.conf: upstream ws"))
    assert f": {remedy}. Then: Test the file, and reload" in found.remedies[0].text


def test_lb001_names_node_address_and_line() -> None:
    """An upstream has to hold all nodes, though another location forwards to the missing one."""
    text = http(
        upstream("ui", "node1.example.com:8080", "node2.example.com:8080"),
        location("/", "http://ui"),
        location("/", "http://node3.example.com:8080"),
    )
    (found,) = findings("LB001", on_three_hosts(), text)
    assert found.title == "upstream ui does not use node3"
    assert found.nodes == ("node3",)
    assert (found.evidence[0].where, found.evidence[0].expected) == ("proxy.conf:2", "node3, at node3.example.com:8080")
    assert "add node3.example.com:8080 (node3)" in found.remedies[0].title


@pytest.mark.parametrize(
    ("hosts", "address"),
    [
        (("127.0.0.1", "10.0.0.3", "node3.example.com"), "node3.example.com:8080"),
        (("::1", "fd00::3", "node3"), "node3:8080"),
        (("127.0.0.1", "localhost", "10.0.0.3", "10.1.0.3"), "10.0.0.3:8080"),
        (("::1", "fd00::3"), "[fd00::3]:8080"),
        (("127.0.0.1",), "127.0.0.1:8080"),
        ((), "node3:8080"),
    ],
)
def test_lb001_writes_the_address_that_others_know_a_node_by(hosts: tuple[str, ...], address: str) -> None:
    """A name before an address, and what is of one machine alone only where nothing else is known."""
    cluster = changed(on_three_hosts(), "node3", listeners=listening(hosts, "node3", PORTS[0]))
    text = http(upstream("ui", "node1.example.com:8080", "node2.example.com:8080"), location("/", "http://ui"))
    (found,) = findings("LB001", cluster, text)
    assert f"add {address} (node3)" in found.remedies[0].title


def test_lb001_judges_single_addresses_together() -> None:
    text = http(*(location(f"/{number}", f"http://node{number}.example.com:8080") for number in (1, 2)))
    (found,) = findings("LB001", on_three_hosts(), text)
    assert found.title.endswith("does not use node3")
    assert found.subject == Subject("setting", "proxy.conf: UI port")
