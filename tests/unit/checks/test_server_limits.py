"""SV006, SV007, SV009 and SV012: connections, open files, disk, processor time and memory of a server."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from symphony_doctor.api import Cluster, Running, Seen, Severity
from symphony_doctor.model.server import CpuThrottling, DiskWaits, MemoryUse
from symphony_doctor.testing import changed, healthy

from .judging import only, silent, with_log


def connections(used: int, limit: int) -> Cluster:
    cluster = healthy(3)
    node = cluster.node("node2")
    assert node is not None
    assert isinstance(node.server, Seen)
    server = replace(node.server.value, connections=used, max_connections=limit)
    return changed(cluster, "node2", server=replace(node.server, value=server))


def replicated(used: int, limit: int) -> Cluster:
    cluster = healthy(3)
    server = replace(cluster.nodes[1].server.get(), ha_assets=used, max_ha_assets=limit)
    return changed(cluster, "node2", server=Seen(server, "VARZ"))


def test_sv006_fault_max_ha_assets() -> None:
    """A server at this limit gets no further replicas."""
    finding = only("SV006", replicated(10, 10))
    assert finding.title == "node2 has 10 of 10 allowed replicated streams and consumers"
    assert only("SV006", replicated(96, 100)).severity is Severity.WARNING


def test_sv006_near_miss_max_ha_assets() -> None:
    """There is no limit, or the server is far from it."""
    assert silent("SV006", replicated(500, 0))
    assert silent("SV006", replicated(50, 100))


def logged(*messages: str, ago: float = 60) -> Cluster:
    return with_log(healthy(3), *((ago, f"[ERR] {message}") for message in messages))


FULL = "Temporary Client Accept Error(accept tcp 0.0.0.0:4222: accept4: too many open files), sleeping 10ms"


@pytest.mark.parametrize(("used", "limit"), [(0, 0), (40_000, 65_536), (9_000, 0)])
def test_sv006_absent(used: int, limit: int) -> None:
    """There is room, or there is no limit."""
    assert silent("SV006", connections(used, limit))


@pytest.mark.parametrize(("used", "severity"), [(100, None), (96, Severity.WARNING)])
def test_sv006_connections(used: int, severity: Severity | None) -> None:
    finding = only("SV006", connections(used, 100))
    assert finding.title == f"node2 has {used} of 100 allowed client connections"
    assert finding.severity is severity


@pytest.mark.parametrize("message", [FULL, "Error creating filestore: open /data/meta.inf: too many open files"])
def test_sv006_open_files(message: str) -> None:
    finding = only("SV006", logged(message))
    assert finding.title == "node2 has too many open files"
    assert "LimitNOFILE" in finding.remedies[0].title


DROPPED = (
    "JetStream API queue limit reached, dropping 10000 requests",
    "JetStream API info queue limit reached, dropping 20 requests",
)


@pytest.mark.parametrize("message", DROPPED)
def test_sv006_requests(message: str) -> None:
    finding = only("SV006", logged(message))
    assert finding.title == "node2 drops requests to the JetStream API"
    assert finding.evidence[0].actual.endswith(message)


def test_sv006_near_miss_requests_are_answered_again() -> None:
    """It is hours ago, or another queue is full."""
    assert silent("SV006", logged(DROPPED[0], ago=7200))
    assert silent("SV006", logged("Job queue limit reached, dropping 20 requests"))


def test_sv006_near_miss_files_were_free_again() -> None:
    """The server was started since, or it is hours ago."""
    assert silent("SV006", logged(FULL, "Starting nats-server"))
    assert silent("SV006", logged(FULL, ago=7200))


def waiting(threads: int) -> Cluster:
    return changed(healthy(3), "node2", disk_waits=Seen(DiskWaits(threads, 14, 2.0), "/proc/7/task"))


@pytest.mark.parametrize(("threads", "severity"), [(1, Severity.WARNING), (9, None)])
def test_sv007_fault_a_server_waits_for_its_disk(threads: int, severity: Severity | None) -> None:
    """A single thread may be writing a large file."""
    finding = only("SV007", waiting(threads))
    assert (finding.nodes, finding.severity) == (("node2",), severity)
    assert finding.evidence[0].actual == f"{threads} of 14 threads"


def slow(percent: float) -> Cluster:
    """Return a cluster whose node2 waits for its disk again and again, and never long."""
    return changed(healthy(3), "node2", disk_waits=Seen(DiskWaits(0, 14, 2.0, percent), "/proc/7/task"))


def test_sv007_fault_each_write_is_slow() -> None:
    """No thread waits for seconds, but the server waits half of the time."""
    finding = only("SV007", slow(54.2))
    assert (finding.nodes, finding.severity) == (("node2",), Severity.WARNING)
    assert finding.evidence[0].actual == "54 %"


def test_sv007_near_miss_waits_that_do_no_harm() -> None:
    """It waits less often, or it reads its streams because it has just started."""
    assert silent("SV007", slow(29.9))
    loading = Running(up=False, how="it is still loading its streams", loading=("A > X",))
    assert silent("SV007", changed(slow(99.0), "node2", running=Seen(loading, "nats.log")))


def test_sv007_near_miss_no_thread_waits_long() -> None:
    """Threads wait for the disk now and then, and none for seconds."""
    assert silent("SV007", waiting(0))


STALLED = "127.0.0.1:14588 - rid:8 - Readloop processing time: 4.50199184s"


def stalled(*ago: float, periods: int = 0, throttled: int = 0, message: str = STALLED) -> Cluster:
    """Return a cluster whose node2 stalled so many seconds ago."""
    cluster = with_log(healthy(3), *((each, f"[WRN] {message}") for each in ago))
    return changed(cluster, "node2", cpu_throttling=Seen(CpuThrottling(periods, throttled), "/proc/7/cgroup"))


def test_sv009_without_a_cpu_limit() -> None:
    finding = only("SV009", stalled(90, 60, 30))
    assert finding.title == "node2 stalls for seconds at a time"
    assert finding.evidence[0].actual.endswith(STALLED)
    assert finding.remedies[0].lines == ("grep avg /proc/pressure/cpu /proc/pressure/io",)


def test_sv009_names_the_cpu_limit() -> None:
    """A limit that hardly ever stopped the server is not the cause."""
    finding = only("SV009", stalled(90, 60, 30, periods=1000, throttled=660))
    assert "node2 stalls" in finding.title
    assert "because of its CPU limit" in finding.title
    assert " 66 % " in finding.evidence[0].actual
    assert "CPU limit" not in only("SV009", stalled(90, 60, 30, periods=1000, throttled=5)).title


SLOW_REQUEST = 'Internal subscription on "$JS.API.STREAM.INFO.KV_agents" took too long: 7.676013197s'


def test_sv009_fault_single_requests() -> None:
    """As after hours of work with a stream of many subjects (nats-server #7000)."""
    finding = only("SV009", stalled(90, 60, 30, message=SLOW_REQUEST))
    assert (finding.title, finding.severity) == ("node2 takes seconds for single requests", Severity.WARNING)
    assert finding.evidence[0].actual.endswith(SLOW_REQUEST)
    assert silent("SV009", stalled(90, 30, message=SLOW_REQUEST))


def test_sv009_a_server_that_stalls_is_also_slow_for_each_request() -> None:
    lines = [(ago, f"[WRN] {message}") for ago in (90, 60, 30) for message in (SLOW_REQUEST, STALLED)]
    assert only("SV009", with_log(healthy(3), *lines)).title == "node2 stalls for seconds at a time"


def test_sv009_near_miss_logins_wait_for_an_auth_callout() -> None:
    """A server logs the wait for a callout that does not respond as processing time of that connection."""
    lines = []
    for ago in (90, 60, 30):
        connection = f"127.0.0.1:39468 - cid:{ago} -"
        lines.append((ago, f'[ERR] {connection} authentication error - JWT User "UBG3"'))
        lines.append((ago, f"[WRN] {connection} Readloop processing time: 2.001412487s"))
    assert silent("SV009", with_log(healthy(3), *lines))
    assert only("SV009", with_log(healthy(3), *lines[1::2])).title == "node2 stalls for seconds at a time"


def test_sv009_absent() -> None:
    """No server stalls; a CPU limit alone does no harm."""
    assert silent("SV009", stalled(periods=1000, throttled=660))


def test_sv009_near_miss_a_machine_that_was_suspended() -> None:
    """All connections stalled at once, or too rarely, or before the server recovered."""
    assert silent("SV009", stalled(60, 60, 60, 60, 59))
    assert silent("SV009", stalled(90, 30))
    assert silent("SV009", stalled(1260, 1230, 1200))
    assert silent("SV009", stalled(90, 60, 30, message="cid:7 - Slow Consumer Detected: WriteDeadline of 10s"))


def test_sv009_near_miss_the_node_is_down() -> None:
    """The node is down, and its log is from the time before."""
    cluster = stalled(90, 60, 30)
    assert silent("SV009", changed(cluster, "node2", running=Seen(Running(up=False, how="refused"), "here")))


def using(used: int, limit: int) -> Cluster:
    return changed(healthy(3), "node2", memory_use=Seen(MemoryUse(used, limit), "/proc/7/cgroup"))


def test_sv012_fault_hardly_any_memory_is_left() -> None:
    """The limit and the use are given in the same unit."""
    finding = only("SV012", using(980 * 2**20, 2**30))
    assert finding.title == "node2 uses 96 % of its memory limit"
    assert finding.evidence[0].actual == "980 MB of 1 GB"
    assert finding.remedies[0].lines == ("systemctl show symphony --property=MemoryMax",)


def test_sv012_near_miss_go_keeps_its_distance() -> None:
    """With GOMEMLIMIT, a server stays at 90 % of its limit for as long as it likes."""
    assert silent("SV012", using(91 * 2**20, 100 * 2**20))


def test_sv012_absent() -> None:
    """The server has no memory limit."""
    assert silent("SV012", using(0, 0))
