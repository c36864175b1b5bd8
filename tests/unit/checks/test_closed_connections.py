"""LB012, LB013 and SV017 on snapshots."""

from __future__ import annotations

import asyncio
import random
from collections.abc import Iterable
from datetime import UTC, datetime

import msgspec
import pytest
from msgspec.structs import replace

from symphony_doctor.api import ClientConnection, Cluster, Ending, Missing, Reason, Seen, Severity
from symphony_doctor.model.server import Route, RouteConnection
from symphony_doctor.sources.nats import closed
from symphony_doctor.sources.nats.monitoring import Connz
from symphony_doctor.testing import NOW, changed, healthy

from .judging import found, only, silent, skipped, with_server

PROXY = "10.0.0.9"


def ended(ago: float, lifetime: float, idle: float | None = None, **more: object) -> ClientConnection:
    """Return a connection of a client that was idle since its login, unless ``idle`` is given."""
    made = ClientConnection(PROXY, Ending.LEFT, NOW - ago - lifetime, lifetime, lifetime if idle is None else idle)
    return replace(made, **{"program": 1, "user": 1, **more})


def having(connections: Iterable[ClientConnection] | None, *, nodes: int = 3) -> Cluster:
    """Return a cluster whose first nodes share the connections in turn."""
    cluster = healthy()
    every = None if connections is None else tuple(connections)
    for at, node in enumerate(cluster.nodes[:nodes]):
        server = replace(node.server.get(), recent_connections=every and every[at::nodes])
        cluster = changed(cluster, node.name, server=Seen(server, "VARZ"))
    return cluster


def idle_cuts(timeout: float = 60, ago: float = 5, **more: object) -> list[ClientConnection]:
    return [ended(ago + 9 * at, timeout + 2.03 + 0.07 * at, **more) for at in range(6)]


def rounds(lifetime: float, users: int) -> list[ClientConnection]:
    """Return the connections of busy clients that reconnect at once."""
    return [
        ended(1 + 3 * user + turn * (lifetime + 1), lifetime, 0.5, user=1 + user)
        for user in range(users)
        for turn in range(5)
    ]


CUTS = {
    "idle since the login": (idle_cuts(), "NATS connections from 10.0.0.9 are closed after 60 s of idle time"),
    "a timeout that is not round": (idle_cuts(8), "after 8 s of idle time"),
    "browsers after their last message": (
        [ended(7 * at, 70 + 20 * at, 60, is_websocket=True) for at in range(5)],
        "WebSocket connections from 10.0.0.9 are closed after 60 s of idle time",
    ),
    "beside a program with its own pings": (
        [*idle_cuts(), *(ended(0, 900 + at, ending=Ending.OPEN, program=2) for at in range(9))],
        "after 60 s of idle time",
    ),
    "two addresses": ([*idle_cuts(), *idle_cuts(host="10.0.0.8")], "from 10.0.0.8 and 10.0.0.9 are"),
    "maximum age": (rounds(30, users=2), "are closed after a lifetime of 30 s"),
    "dropped silently": (
        [ended(9 * at, 362.2, ending=Ending.STALE, user=1 + at) for at in range(5)],
        "stop responding to pings when they are idle",
    ),
}


@pytest.mark.parametrize(("connections", "title"), CUTS.values(), ids=CUTS)
def test_lb012_names_the_limit(connections: list[ClientConnection], title: str) -> None:
    assert title in only("LB012", having(connections)).title


def test_lb012_absent() -> None:
    """No connection was closed."""
    assert silent("LB012", healthy())


HARMLESS = {
    "a client leaves after a minute": [ended(9 * at, 60.01) for at in range(9)],
    "a client leaves after 8 s": [ended(9 * at, 8.004 + 0.001 * at) for at in range(9)],
    "browsers leave after a minute": [ended(9 * at, 60.01, is_websocket=True) for at in range(9)],
    "one program restarts every minute": rounds(60, users=1),
    "one program waits a minute for a message": [ended(7 * at, 70 + 20 * at, 60) for at in range(9)],
    "different jobs take a minute": [ended(70 * at, 60, 1, user=1 + at) for at in range(9)],
    "short connections": [ended(at, 1.0, user=1 + at) for at in range(50)],
    "the proxy restarted once": [ended(5, 62.05 + 0.05 * at) for at in range(6)],
    "too few": idle_cuts()[:3],
    "long ago": idle_cuts(ago=900),
    "pings come more often": idle_cuts(300),
    "a connection has outlasted the timeout since": [*idle_cuts(ago=100), ended(0, 90, ending=Ending.OPEN)],
    "others are older": [*rounds(30, 2), *(ended(0, 5000 + at, 1, ending=Ending.OPEN, program=3) for at in range(3))],
    "one program hangs": [ended(9 * at, 362.2, ending=Ending.STALE) for at in range(9)],
    "the doctor": idle_cuts(is_doctor=True),
}


@pytest.mark.parametrize("connections", HARMLESS.values(), ids=HARMLESS)
def test_lb012_near_miss_clients_that_leave_by_themselves(connections: list[ClientConnection]) -> None:
    """Connections of equal length do not prove a limit."""
    assert silent("LB012", having(connections))


@pytest.mark.parametrize("longest", [12, 60, 600])
def test_lb012_near_miss_many_visitors(longest: float) -> None:
    """Among hundreds of browsers that stay for any time, some agree by chance."""
    for seed in range(20):
        chance = random.Random(seed)  # noqa: S311
        stays = [chance.uniform(0, longest) for _ in range(300)]
        visitors = [
            ended(chance.uniform(0, 300), each, chance.uniform(0, each), user=chance.randint(1, 9), is_websocket=True)
            for each in stays
        ]
        assert silent("LB012", having(visitors)), seed


@pytest.mark.parametrize("code", ["LB012", "LB013", "SV017"])
def test_unknown_connections_are_no_health(code: str) -> None:
    assert "closed connections" in skipped(code, having(None))


def attempts(times: Iterable[float], ending: Ending = Ending.TLS) -> list[ClientConnection]:
    return [ended(ago, 0.01, ending=ending, program=0, user=0) for ago in times]


IRREGULAR = (1, 2, 9, 11, 30, 31, 33, 70, 74, 120, 121, 160)


def test_lb013_absent() -> None:
    """No connection has failed."""
    assert silent("LB013", healthy())


def test_lb013_names_the_address() -> None:
    finding = only("LB013", having(attempts(IRREGULAR), nodes=1))
    assert finding.title == "All connections from 10.0.0.9 to node1 fail the TLS handshake"


CHECKERS = {
    "one": attempts(range(0, 200, 5)),
    "three at one address": attempts(sorted(10 * at + phase for at in range(20) for phase in (0, 1, 3.5))),
    "clients work too": [*attempts(IRREGULAR), ended(0, 5000, ending=Ending.OPEN)],
    "the doctor": [*attempts(IRREGULAR), ended(200, 1, is_doctor=True)],
    "a scan long ago": attempts(400 + each for each in IRREGULAR),
}


@pytest.mark.parametrize("connections", CHECKERS.values(), ids=CHECKERS)
def test_lb013_near_miss_health_checks(connections: list[ClientConnection]) -> None:
    """A TCP health check fails every TLS handshake too."""
    assert silent("LB013", having(connections, nodes=1))


def test_lb013_counts_only_the_handshakes_since_the_last_login() -> None:
    """A script polls the port until the server is up, logs in, and is done within a second."""
    polls = attempts(250 + 0.03 * at for at in range(12))
    login = ended(249.7, 0.2)
    assert only("LB013", having(polls, nodes=1))
    assert silent("LB013", having([*polls, login], nodes=1))
    assert only("LB013", having([*polls, login, *attempts(IRREGULAR)], nodes=1))


def test_lb013_near_miss_the_doctor_on_a_node() -> None:
    """It reads the certificates of all nodes from its node's address, and logs in on loopback."""
    cluster = having(attempts(IRREGULAR), nodes=1)
    greeting = replace(cluster.nodes[0].greeting.get(), connect_urls=(f"{PROXY}:4222",))
    assert silent("LB013", changed(cluster, "node1", greeting=Seen(greeting, "INFO")))


@pytest.mark.parametrize(
    "own",
    [(), (Route("node2", "node2", 1, (), configured=True, details=(RouteConnection(1, "node2", 0.002),)),)],
    ids=["none", "one that is about to be refused"],
)
def test_lb013_near_miss_a_node_without_routes(own: tuple[Route, ...]) -> None:
    """Nothing tells that the address is that of the node, from which the doctor's visits fail handshakes."""
    cluster = having(attempts(IRREGULAR), nodes=1)
    for node in cluster.nodes:
        others = tuple(each for each in node.routes.get() if each.remote_name != "node1")
        cluster = changed(cluster, node.name, routes=Seen(own if node.name == "node1" else others, "ROUTEZ"))
    assert "address of a node without routes" in skipped("LB013", cluster)


def test_lb013_near_miss_the_logins_of_a_node_are_unknown() -> None:
    """The clients of that address may have used only that node."""
    cluster = having(attempts(IRREGULAR), nodes=1)
    assert "closed connections" in skipped("LB013", with_server(cluster, "node3", recent_connections=None))
    unanswered = Missing.of(Reason.REQUEST_TIMED_OUT, "VARZ")
    assert "VARZ" in skipped("LB013", changed(cluster, "node3", server=unanswered))


def test_only_handshakes_since_the_last_start_of_a_server_count() -> None:
    cluster = having(attempts(IRREGULAR), nodes=1)
    assert silent("LB013", with_server(cluster, "node3", started_at=NOW - 20))
    finding = only("LB013", with_server(cluster, "node3", started_at=NOW - 100))
    assert [each.actual for each in finding.evidence] == ["9 attempts without a login"]


def test_data_that_is_not_nats_is_found_without_the_logins_of_other_nodes() -> None:
    cluster = having(attempts(IRREGULAR, Ending.NOT_NATS), nodes=1)
    assert only("LB013", with_server(cluster, "node3", recent_connections=None)).nodes == ("node1",)


def test_a_health_check_that_sends_http_is_a_note() -> None:
    cluster = having(attempts(range(0, 200, 5), Ending.NOT_NATS))
    assert [each.severity for each in found("LB013", cluster)] == [Severity.INFO]


def test_sv017_absent() -> None:
    """No login has timed out."""
    assert silent("SV017", having(idle_cuts()))


def test_sv017_needs_no_working_browser() -> None:
    late = [replace(each, is_websocket=True, lifetime=2) for each in attempts(IRREGULAR, Ending.LOGIN_TIMEOUT)]
    assert only("SV017", having(late, nodes=1)).title == "Logins from 10.0.0.9 time out after 2 s"


@pytest.mark.parametrize(
    ("times", "logins"), [(range(0, 200, 5), 9), (IRREGULAR, 0), (IRREGULAR, 100)], ids=["check", "scan", "rare"]
)
def test_sv017_near_miss_connections_that_send_nothing(times: Iterable[float], logins: int) -> None:
    """A health check or a port scan holds the port open, or few of many logins are late."""
    connections = [*attempts(times, Ending.LOGIN_TIMEOUT), *(ended(at, 5) for at in range(logins))]
    assert silent("SV017", having(connections, nodes=1))


def page(numbers: range, **more: str) -> Seen[Connz]:
    def time(ago: float) -> str:
        return datetime.fromtimestamp(NOW - ago, UTC).isoformat()

    entry = {"ip": PROXY, "reason": "Client Closed", **more}
    entries = [{"cid": each, "start": time(each + 62), "stop": time(each), **entry} for each in numbers]
    return Seen(msgspec.convert({"connections": entries}, Connz), "CONNZ")


def history(first: Seen[Connz], **pages: Seen[Connz] | Missing) -> tuple[ClientConnection, ...] | None:
    async def ask(name: str, _: object) -> Seen[Connz] | Missing:
        return pages[name]

    return asyncio.run(closed.history(ask, first.value))


def test_clients_behind_a_page_of_health_checks_are_read_once() -> None:
    read = history(page(range(100)), earlier=page(range(98, 104), lang="go"), open=page(range(0)))
    assert read is not None
    assert [each.lifetime for each in read] == [62] * 6


def test_the_doctors_own_connections_cause_no_further_request() -> None:
    assert history(page(range(20), name="symphony-doctor")) == ()
    assert history(page(range(20), name="symphony-doctor repair")) == ()


def test_a_failed_request_makes_the_connections_unknown() -> None:
    assert history(page(range(5), lang="go"), open=Missing.of(Reason.REQUEST_TIMED_OUT, "CONNZ")) is None
