"""RT008: user and password of routes."""

from __future__ import annotations

from pathlib import Path

import pytest
from msgspec.structs import replace

from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.evidence import EvidenceState, Missing, Seen
from symphony_doctor.model.log import LogEvent, LogKind
from symphony_doctor.model.server import Route, RouteConnection
from symphony_doctor.testing import NOW, changed, healthy
from symphony_doctor.testing.parts import log

from .judging import only, silent, skipped
from .trees import Tree

REFUSED = LogEvent(
    LogKind.ROUTE, "authorization", "node3:6222", 50, 50, NOW - 100, NOW - 1, "Authorization Violation", "nats.log:9"
)


def tree(path: Path, asked: dict[str, str], shown: dict[str, str]) -> Tree:
    """Let nodes ask for a password, and show one to the others. Fingerprints in tests tell the length alone."""
    made = Tree(path)
    for name, password in asked.items():
        made.replace(
            name, "nats.config", "cluster {", f"cluster {{\n  authorization {{ user: route, password: {password} }}"
        )
    for name, password in shown.items():
        made.replace(name, "nats.config", "nats-route://", f"nats-route://route:{password}@")
    return made


def logging(cluster: Cluster, *events: LogEvent) -> Cluster:
    for node in cluster.nodes:
        cluster = changed(cluster, node.name, log=Seen((log(node.name, *events),), "nats.log"))
    return cluster


def every(password: str, **others: str) -> dict[str, str]:
    return {f"node{at}": password for at in (1, 2, 3)} | others


def test_rt008_absent(tmp_path: Path) -> None:
    """All nodes have one user and password, or none."""
    assert silent("RT008", healthy())
    assert silent("RT008", tree(tmp_path, every("spring"), every("spring")).cluster())


def test_rt008_fault_changed_on_one_node(tmp_path: Path) -> None:
    """The others show one password to two nodes that ask for different ones: no log is needed."""
    finding = only(
        "RT008", tree(tmp_path, every("spring", node3="autumn-2"), every("spring", node3="autumn-2")).cluster()
    )
    assert finding.title == "node3 uses a different user or password for routes"
    assert finding.remedies[0].title.startswith("Edit nats.config on node3: set cluster.authorization")
    assert "those of node1" in finding.remedies[0].title
    assert finding.remedies[0].lines[:2] == (
        f"# Edit {tmp_path}/node3/nats.config: set cluster.authorization to the value of node1",
        f"# Edit {tmp_path}/node3/nats.config: set the user and password in cluster.routes to those of node1",
    )


def test_rt008_fault_missing_on_one_node(tmp_path: Path) -> None:
    """A node without any credentials is refused by the others, says the log."""
    two = {"node1": "spring", "node2": "spring"}
    assert only("RT008", logging(tree(tmp_path, two, two).cluster(), REFUSED)).nodes == ("node3",)


def test_rt008_fault_the_routes_alone(tmp_path: Path) -> None:
    """All ask for one password, and one node shows another."""
    cluster = tree(tmp_path, every("spring"), every("spring", node2="autumn-2")).cluster()
    assert only("RT008", logging(cluster, REFUSED)).nodes == ("node2",)


def test_rt008_near_miss_connected_all_the_same(tmp_path: Path) -> None:
    """Servers that are connected do not refuse each other, whatever the files say."""
    cluster = tree(tmp_path, every("spring", node3="autumn-2"), every("spring", node3="autumn-2")).cluster()
    for node in cluster.nodes:
        routes = tuple(
            Route(other.name, other.name, 4, (), configured=True) for other in cluster.nodes if other != node
        )
        cluster = changed(cluster, node.name, routes=Seen(routes, "ROUTEZ"))
    assert silent("RT008", cluster)


def dialling(path: Path, age: float, *, is_mutual: bool = False) -> Cluster:
    """Let node3, with another password, list routes of some age to the others. They list each other."""
    cluster = tree(path, every("spring", node3="autumn-2"), every("spring", node3="autumn-2")).cluster()
    for node in cluster.nodes:
        routes = tuple(
            Route(other.name, other.name, 1, (), configured=True, details=(RouteConnection(1, other.name, age),))
            for other in cluster.nodes
            if other != node and (is_mutual or other.name != "node3")
        )
        cluster = changed(cluster, node.name, routes=Seen(routes, "ROUTEZ"))
    return cluster


def test_rt008_fault_seen_in_the_moment_before_the_refusal(tmp_path: Path) -> None:
    """A server lists a route until it reads that its password is wrong."""
    assert only("RT008", dialling(tmp_path, 0.002)).nodes == ("node3",)


def test_rt008_near_miss_routes_that_were_accepted(tmp_path: Path) -> None:
    """Both ends list a new route, or one end has kept it for a while."""
    assert silent("RT008", dialling(tmp_path / "new", 0.002, is_mutual=True))
    assert silent("RT008", dialling(tmp_path / "old", 60))


def test_rt008_near_miss_nothing_proves_it(tmp_path: Path) -> None:
    """Without a log it is not known whether a difference does harm."""
    cluster = tree(tmp_path, {}, {"node3": "spring"}).cluster()
    assert silent("RT008", cluster)
    cluster = tree(tmp_path / "asked", every("spring"), {"node1": "spring", "node2": "spring"}).cluster()
    assert all(isinstance(node.log, Missing) for node in cluster.nodes)
    assert skipped("RT008", cluster)


def from_node1(cluster: Cluster, event: LogEvent) -> Cluster:
    """Return the view from the host of node1: the files and logs of the others were not read."""
    unread = Missing(EvidenceState.NOT_ASKED, "its files were not read")
    for name in ("node2", "node3"):
        cluster = changed(cluster, name, nats_config=unread, log=unread)
    return changed(cluster, "node1", log=Seen((log("node1", event),), "nats.log"))


def without_routes_to_node3() -> Cluster:
    cluster = changed(healthy(), "node3", routes=Seen((), "ROUTEZ"))
    for name, other in (("node1", "node2"), ("node2", "node1")):
        cluster = changed(cluster, name, routes=Seen((Route(other, other, 4, (), configured=True),), "ROUTEZ"))
    return cluster


@pytest.mark.parametrize("line", ["Route Error 'Authorization Violation'", 'authentication error - User "route"'])
def test_rt008_fault_in_the_log_of_one_host(line: str) -> None:
    """Only the files of one node were read, and its log reports the refusal."""
    finding = only("RT008", from_node1(without_routes_to_node3(), replace(REFUSED, text=line)))
    assert (finding.title, finding.nodes) == ("The user or password for the routes of node3 is refused", ("node3",))
    assert finding.remedies[0].action is None


def test_rt008_fault_in_a_log_that_was_read_between_two_refusals() -> None:
    """The log ends with new routes, and the diagnosis took some seconds after it was read."""
    event = replace(REFUSED, last_at=NOW - 8, routes_since=3)
    assert only("RT008", from_node1(without_routes_to_node3(), event)).nodes == ("node3",)


def test_rt008_near_miss_in_the_log_of_one_host() -> None:
    """All routes are up, the line is old, or it comes from a TLS handshake with a server without TLS."""
    apart = without_routes_to_node3()
    assert skipped("RT008", from_node1(healthy(), REFUSED))
    assert skipped("RT008", from_node1(apart, replace(REFUSED, first_at=NOW - 900, last_at=NOW - 800)))
    assert skipped("RT008", from_node1(apart, replace(REFUSED, text="authentication error")))
