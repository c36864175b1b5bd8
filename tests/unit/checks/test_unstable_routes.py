"""RT010: routes that break although both servers run."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from symphony_doctor.api import Cluster, Running, Seen
from symphony_doctor.model.evidence import NOT_ASKED
from symphony_doctor.testing import NOW, changed, healthy, judge

from .judging import only, silent, with_log

LOST = "127.0.0.1:60016 - rid:180 - Router connection closed: Read Error - Remote: {}"


def losing(*ago: float, others: tuple[str, ...] = ("node1",), message: str = LOST, up_for: float = 86_400) -> Cluster:
    """Return a cluster whose node2 lost its routes to others so many seconds ago, four connections each time."""
    lines = ((each, f"[INF] {message.format(other)}") for each in ago for other in others * 4)
    cluster = with_log(healthy(3), *lines)
    server = replace(cluster.nodes[0].server.get(), started_at=NOW - up_for)
    return changed(cluster, "node1", server=Seen(server, "VARZ"))


def test_rt010_one_route() -> None:
    finding = only("RT010", losing(1800, 900, 60))
    assert finding.title == "The routes between node1 and node2 broke 3 times in 29 minutes"
    assert finding.nodes == ("node1", "node2")
    assert finding.remedies[0].lines[1].startswith("ping -c 100 -i 0.2 ")


def test_rt010_one_node() -> None:
    """A node that loses all others is named alone."""
    assert only("RT010", losing(90, 60, 30, others=("node1", "node3"))).title.startswith("The routes of node2 broke 3")


def test_rt010_absent() -> None:
    """No route was lost."""
    assert silent("RT010", losing())


def test_rt010_near_miss_restarts() -> None:
    """The other server is down, was restarted, or closed the connections itself."""
    assert silent("RT010", losing(1800, 900, 60, up_for=58))
    down = Seen(Running(up=False, how="refused"), "INFO")
    assert silent("RT010", changed(losing(1800, 900, 60), "node1", running=down))
    closed = LOST.replace("Read Error", "Client Closed")
    assert silent("RT010", losing(1800, 900, 60, message=closed))


def test_rt010_near_miss_a_former_namesake() -> None:
    """Another server had the name of this one, until that was repaired."""
    assert silent("RT010", losing(90, 60, 30, others=("node2",)))


def test_rt010_near_miss_long_ago() -> None:
    """A route broke once a night, or some hours ago."""
    assert silent("RT010", losing(180_000, 93_600, 7200, 60))
    assert silent("RT010", losing(9000, 8000, 7000))


def test_rt010_near_miss_losses_before_a_restart_do_not_add_to_later_ones() -> None:
    """Two restarts and one real loss are not three losses. Three real ones are."""
    assert silent("RT010", losing(1800, 900, 60, up_for=898))
    assert "broke 3 times in 9 minutes" in only("RT010", losing(1800, 900, 600, 300, 60, up_for=898)).title


def test_rt010_near_miss_restarts_of_a_server_whose_start_is_unknown() -> None:
    """At a shutdown, the busy connections of a route break, and the idle ones are closed."""
    broken = [(ago, f"[INF] {LOST.format('node1')}") for ago in (1800, 900, 60)]
    closed = [(ago, line.replace("Read Error", "Client Closed")) for ago, line in broken]
    unseen = changed(healthy(3), "node1", server=NOT_ASKED, log=NOT_ASKED)
    assert not judge("RT010", with_log(unseen, *sorted(broken + closed, reverse=True))).findings
    assert judge("RT010", with_log(unseen, *broken)).findings


def test_rt010_fault_from_the_start_on() -> None:
    """A loss soon after a start counts if further ones follow."""
    assert "broke 3 times" in only("RT010", losing(25, 18, 11, up_for=30)).title


def refused_at(refusing: str, *lost_ago: float, losing_at: str) -> Cluster:
    """Return a cluster whose node2 was refused at one address for two minutes, and lost node1 at another."""
    refusal = f"[ERR] {refusing}:6222 - rid:7 - Route Error 'Authorization Violation'"
    loss = f"[INF] {LOST.format('node1').replace('127.0.0.1', losing_at)}"
    lines = [*((ago, refusal) for ago in range(120, 0, -1)), *((ago, loss) for ago in lost_ago)]
    return with_log(losing(), *sorted(lines, reverse=True))


@pytest.mark.parametrize("address", ["10.0.0.1", "[fd00::1]"])
def test_rt010_near_miss_refused_attempts(address: str) -> None:
    """The losses are among the refusals of the same server."""
    assert silent("RT010", refused_at(address, 90, 60, 30, losing_at=address))


@pytest.mark.parametrize(("refusing", "losing_at"), [("10.0.0.3", "10.0.0.1"), ("10.0.0.1", "110.0.0.1")])
def test_rt010_fault_while_another_server_refuses_the_password(refusing: str, losing_at: str) -> None:
    """The routes have host names, so only the addresses in the log tell the two servers apart."""
    assert only("RT010", refused_at(refusing, 90, 60, 30, losing_at=losing_at)).nodes == ("node1", "node2")


def test_rt010_fault_before_the_refusals_began() -> None:
    """The route broke while the password was still right."""
    assert "broke 3 times" in only("RT010", refused_at("10.0.0.1", 900, 600, 300, losing_at="10.0.0.1")).title
