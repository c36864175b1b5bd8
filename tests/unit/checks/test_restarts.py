"""SV008: servers that end without a shutdown and start again."""

from __future__ import annotations

import pytest

from symphony_doctor.api import Cluster, Running, Seen
from symphony_doctor.testing import changed, healthy

from .judging import causes, only, silent, with_log

START = "[INF] Starting nats-server"
READY = "[INF] Server is ready"
SHUTDOWN = "[INF] Initiating Shutdown..."


def logged(*lines: tuple[float, str]) -> Cluster:
    """Let node2 have a log of these lines, each with the seconds that it is old."""
    return with_log(healthy(), *lines)


def runs(*ago: float, end: str = "") -> tuple[tuple[float, str], ...]:
    """Return the lines of runs that began so many seconds ago, and what each one ended with."""
    found = []
    for begin in ago:
        found += [
            (begin, START),
            (begin, "[INF]   Name:     node2"),
            (begin - 1, READY),
            *([(begin - 2, end)] if end else []),
        ]
    return tuple(found)


def test_sv008_absent() -> None:
    """The server has run for two hours."""
    assert silent("SV008", healthy())
    assert silent("SV008", logged(*runs(7200)))


def test_sv008_fault_killed_again_and_again() -> None:
    """The system kills the server every five minutes, and its service starts it again."""
    cluster = logged(*runs(1230, 930, 630, 330, 30))
    finding = only("SV008", cluster)
    assert finding.title == "node2 crashed or was killed 4 times in 16 minutes"
    assert "out of memory" in finding.remedies[0].lines[-1]
    # the moment of the look does not change the verdict
    down = changed(cluster, "node2", running=Seen(Running(up=False, how="connection refused"), "INFO"))
    assert causes(down, "QU002", "SV008") == {"quorum": "SV008"}


def test_sv008_fault_a_second_process() -> None:
    """The old process still has the ports, and the service starts a new one in vain."""
    taken = '[FTL] Error listening on port: 0.0.0.0:4222, "listen tcp 0.0.0.0:4222: bind: address already in use"'
    cluster = logged(
        (9000, START), (8999, READY), *((ago - 1, line) for ago in (40, 30, 20) for line in (START, taken))
    )
    finding = only("SV008", cluster)
    assert finding.title == "A second process of node2 is started repeatedly, but its ports are in use"
    assert "sport '=' :4222" in finding.remedies[0].lines[0]


@pytest.mark.parametrize(
    "lines",
    [
        runs(1230, 930, 630, 330, 30, end=SHUTDOWN),
        runs(700, 30),
        runs(20_000, 19_000, 18_000, 17_000, 16_000),
        runs(3500, 3400, 3300, 3200),
    ],
    ids=["restarted by a person", "a single crash", "yesterday", "repaired since"],
)
def test_sv008_near_miss_other_restarts(lines: tuple[tuple[float, str], ...]) -> None:
    """Restarts in order, a single crash, and crashes that have ended are not reported."""
    assert silent("SV008", logged(*lines))


LOADING = "[INF]   Starting restore for stream 'ACCOUNT > ORDERS'"
LOADED = "[INF]   Restored 50,005,377 messages for stream 'ACCOUNT > ORDERS' in 6m38.284s"


def starting(*lines: tuple[float, str]) -> Cluster:
    """Let node2 have a log of these lines, and a process whose ports are closed."""
    state = Running(up=False, how="it is still loading its streams", loading=("ACCOUNT > ORDERS",))
    return changed(logged(*lines), "node2", running=Seen(state, "nats.log"))


def test_sv008_fault_stopped_while_it_loads() -> None:
    """A probe ends the server every five minutes, in order; it needs seven to load a stream of 50 million messages."""
    cluster = starting(
        *((ago - late, line) for ago in (930, 630, 330) for late, line in enumerate((START, LOADING, SHUTDOWN))),
        (30, START),
        (29, LOADING),
    )
    finding = only("SV008", cluster)
    assert finding.title == "node2 was stopped 3 times before it had loaded its streams"
    assert finding.detail.endswith("It is loading ORDERS.")
    assert causes(cluster, "QU002", "SV008") == {"quorum": "SV008"}


@pytest.mark.parametrize(
    "lines",
    [
        ((330, START), (329, LOADING), (328, SHUTDOWN), (30, START), (29, LOADING)),
        (
            (630, START),
            (629, LOADING),
            (330, START),
            (329, LOADING),
            (40, LOADED),
            (39, READY),
            (30, START),
            (29, LOADING),
        ),
        ((930, START), (929, LOADING), (520, LOADED), (519, SHUTDOWN), (330, START), (30, START), (29, LOADING)),
    ],
    ids=["once", "loaded since", "loaded, and stopped then"],
)
def test_sv008_near_miss_a_server_that_loads(lines: tuple[tuple[float, str], ...]) -> None:
    """A slow start is not a fault, even if it was interrupted once: the remedy is to wait."""
    cluster = starting(*lines)
    assert silent("SV008", cluster)
    finding = only("QU002", cluster)
    assert "node2 is still loading" in finding.title
    (wait,) = finding.remedies
    assert wait.title.startswith("Wait until node2 ")
    assert "do not restart" in wait.title


def test_sv008_near_miss_one_log_of_several_servers() -> None:
    """Lines that do not name their node: the starts are those of different servers."""
    names = (("node1", 400), ("node2", 390), ("node3", 380), ("node1", 200), ("node2", 190), ("node3", 180))
    lines = ((ago, line) for name, ago in names for line in (START, f"[INF]   Name:     {name}", READY))
    assert silent("SV008", logged(*lines))


def failing(*ago: float, after: tuple[str, ...] = ()) -> tuple[tuple[float, str], ...]:
    """Return the lines of starts that each ended with a fatal line, ``after`` some other lines."""
    return tuple((begin, line) for begin in ago for line in (START, *after, "[FTL] panic: runtime error"))


def test_sv008_near_miss_starts_that_failed_before_a_repair() -> None:
    """After a power failure the service tried four times. The start after the repair has worked."""
    assert silent("SV008", logged(*runs(900), *failing(60, 50, 40, 30), *runs(2)))


def test_sv008_near_miss_it_outlasts_the_runs_that_ended_with_a_fatal_line() -> None:
    """Each run panicked right after it was ready. The present one counts as good only when it has lasted longer."""
    panics = (*runs(900), *failing(90, 70, 50, after=(READY,)))
    assert silent("SV008", logged(*panics, *runs(15)))
    assert only("SV008", logged(*panics, *runs(2))).title.startswith("node2 crashed or was killed 4 times")


def test_sv008_near_miss_restarted_in_order_until_it_crashes_again() -> None:
    """A restart for a new setting ends the crashes. One more crash shows that it has not helped."""
    repaired = (*runs(1230, 930, 630), *runs(330, end=SHUTDOWN), *runs(100))
    assert silent("SV008", logged(*repaired))
    assert only("SV008", logged(*repaired, *runs(30))).title.startswith("node2 crashed or was killed 4 times")


def test_sv008_fault_killed_in_each_start() -> None:
    """No start has worked since, and none has named a reason."""
    cluster = logged(*runs(900), *((ago, START) for ago in (60, 45, 30, 15)))
    down = changed(cluster, "node2", running=Seen(Running(up=False, how="connection refused"), "INFO"))
    assert only("SV008", down).title.startswith("node2 crashed or was killed 4 times")
