"""Server processes of another host, as the script there reports them, and of this one."""

from __future__ import annotations

from pathlib import Path

import pytest

from symphony_doctor.model.evidence import EvidenceState, Missing, Seen
from symphony_doctor.model.server import CpuThrottling, DiskWaits, MemoryUse
from symphony_doctor.sources.host.machine import LocalMachine
from symphony_doctor.sources.host.process_pressure import ProcessPressure, local_pressure, remote_pressure
from symphony_doctor.sources.node.directory import NodeDirectory

NODE = NodeDirectory(Path("/opt/symphony"))
LIMITS = (
    b"/sys/fs/cgroup/symphony/cpu.stat:nr_periods 600\x02/sys/fs/cgroup/symphony/cpu.stat:nr_throttled 150\x02"
    b"/sys/fs/cgroup/symphony/memory.stat:anon 96\x02/sys/fs/cgroup/symphony/memory.stat:shmem 2\x02"
    b"/sys/fs/cgroup/symphony/memory.max:100\x02"
)
SERVER = b"12 9 2\n" + LIMITS + b"\n/opt/symphony\n/usr/bin/symphony\x02--debug\x02\n"
OTHER = b"40 7 1\n\n/\nnats-server\x02-c\x02/etc/nats/nats.conf\x02\n"
BY_ITS_CONFIG = b"41 8 3\n\n\njava\x02-jar\x02/usr/lib/symphony.jar\x02--config=/opt/symphony/nats.config\x02\n"
HIDDEN = b"42 5 1\n\n\nnats-server\x02-c\x02nats.config\x02\n"
DOCTOR = b"50 1 1\n\n/opt/symphony\npython3\x02/usr/bin/symphony-doctor\x02run\x02\n"


@pytest.mark.parametrize(
    ("report", "expected"),
    [
        (SERVER + OTHER, (2, 9)),
        (OTHER + BY_ITS_CONFIG, (3, 8)),
        # where a process works is hidden from other users
        (HIDDEN + DOCTOR, (1, 5)),
        (HIDDEN + OTHER, None),
        (OTHER, None),
        (OTHER + OTHER, None),
        (DOCTOR, None),
        (b"", None),
        (b"noise\n\n12 9", None),
    ],
)
def test_the_server_of_a_node(report: bytes, expected: tuple[int, int] | None) -> None:
    found = remote_pressure(Seen(report, "ssh://n1/opt/symphony"), NODE).disk
    if expected is None:
        assert isinstance(found, Missing)
        assert found.is_absence
    else:
        assert isinstance(found, Seen)
        assert found.value == DiskWaits(*expected, 2.0)


def test_a_process_that_does_not_name_its_directory_counts_by_its_pid() -> None:
    assert remote_pressure(Seen(OTHER, "ssh://n1/opt/symphony"), NODE, [40]).disk.get() == DiskWaits(1, 7, 2.0)


def test_a_host_without_a_report() -> None:
    late = Missing(EvidenceState.TIMED_OUT, "late")
    waits = remote_pressure(late, NODE)
    assert waits.disk is waits.cpu is waits.memory is late


def test_the_limits_of_another_host() -> None:
    found = remote_pressure(Seen(SERVER + OTHER, "ssh://n1/opt/symphony"), NODE)
    assert found.cpu == Seen(CpuThrottling(600, 150), "/proc/12/cgroup")
    assert found.cpu.value.percent == 25
    assert found.memory == Seen(MemoryUse(98, 100), "/proc/12/cgroup")


STOPPED = "nr_periods 600\nnr_throttled 150\nthrottled_time 10949402189\n"


@pytest.mark.parametrize(
    ("cgroup", "file", "expected"),
    [
        ("1:cpu,cpuacct:/symphony\n0::/\n", "cpu/symphony", (600, 150)),
        ("0::/system.slice/symphony.service\n", "system.slice/symphony.service", (600, 150)),
        # in a container, the path is that of the host, or none
        ("4:cpuset:/docker/1\n3:cpu:/docker/1\n", "cpu", (600, 150)),
        ("0::/\n", "", (600, 150)),
        ("0::/system.slice/symphony.service\n", "system.slice/other.service", (0, 0)),
        ("4:cpuset:/symphony\n", "cpuset/symphony", (0, 0)),
        ("", "other", (0, 0)),
    ],
)
def test_the_cpu_limit_of_this_machine(cgroup: str, file: str, expected: tuple[int, int], tmp_path: Path) -> None:
    """Both versions of cgroups are read, from outside of a container and in it."""
    process = server(tmp_path, cgroup, {f"{file}/cpu.stat".lstrip("/"): f"usage_usec 7\n{STOPPED}"})
    assert pressure(tmp_path).cpu == Seen(CpuThrottling(*expected), str(process / "cgroup"))


OLD = "total_cache 900\ntotal_rss 60\ntotal_shmem 30\nhierarchical_memory_limit {}\n"
NEW = "anon 60\nfile 900\nshmem 30\n"


@pytest.mark.parametrize(
    ("cgroup", "files", "expected"),
    [
        ("1:memory:/symphony\n0::/\n", {"memory/symphony/memory.stat": OLD.format(100)}, (90, 100)),
        ("1:memory:/docker/1\n", {"memory/memory.stat": OLD.format(100)}, (90, 100)),
        ("1:memory:/symphony\n", {"memory/symphony/memory.stat": OLD.format(2**63 - 4096)}, (0, 0)),
        ("0::/a/b\n", {"a/b/memory.stat": NEW, "a/b/memory.max": "100\n"}, (90, 100)),
        # the limit is that of a slice, or of a pod with several containers
        (
            "0::/a/b\n",
            {"a/b/memory.stat": NEW, "a/b/memory.max": "max\n", "a/memory.stat": NEW, "a/memory.max": "95\n"},
            (90, 95),
        ),
        ("0::/\n", {"memory.stat": NEW, "memory.max": "100\n"}, (90, 100)),
        ("0::/a\n", {"a/memory.stat": NEW, "a/memory.max": "max\n"}, (0, 0)),
        ("0::/a\n", {"b/memory.stat": NEW, "b/memory.max": "100\n"}, (0, 0)),
    ],
)
def test_the_memory_limit_of_this_machine(
    cgroup: str, files: dict[str, str], expected: tuple[int, int], tmp_path: Path
) -> None:
    """What Linux can drop, as the pages of files, does not count."""
    process = server(tmp_path, cgroup, files)
    assert pressure(tmp_path).memory == Seen(MemoryUse(*expected), str(process / "cgroup"))


WAITS = "some avg10={} avg60={} avg300=20.00 total=7\nfull avg10=99.00 avg60=99.00 avg300=99.00 total=7\n"


@pytest.mark.parametrize(
    ("cgroup", "files", "expected"),
    [
        ("0::/a/b\n", {"a/b/io.pressure": WAITS.format("54.05", "34.29"), "a/b/cgroup.events": ""}, 34.29),
        (
            "1:cpu:/\n0::/a\n",
            {"unified/a/io.pressure": WAITS.format("54.05", "34.29"), "unified/a/cgroup.events": ""},
            34.29,
        ),
        # the waits have ended
        ("0::/a\n", {"a/io.pressure": WAITS.format("0.50", "34.29"), "a/cgroup.events": ""}, 0.5),
        # in a container
        ("0::/\n", {"io.pressure": WAITS.format("100.00", "99.00"), "cgroup.events": ""}, 99.0),
        # those of the whole machine may be another program's
        ("0::/\n", {"io.pressure": WAITS.format("54.05", "34.29")}, 0.0),
        ("0::/a\n", {"a/cgroup.events": ""}, 0.0),
    ],
)
def test_how_long_a_server_waited_for_disks(
    cgroup: str, files: dict[str, str], expected: float, tmp_path: Path
) -> None:
    server(tmp_path, cgroup, files)
    disk = pressure(tmp_path).disk
    assert isinstance(disk, Seen)
    assert disk.value.percent == expected


def test_how_long_a_server_of_another_host_waited_for_disks() -> None:
    line = b"/sys/fs/cgroup/symphony/io.pressure:some avg10=54.05 avg60=34.29 avg300=10.20 total=33826054\x02"
    report = SERVER.replace(LIMITS, LIMITS + line)
    found = remote_pressure(Seen(report, "ssh://n1/opt/symphony"), NODE)
    assert found.disk == Seen(DiskWaits(2, 9, 2.0, 34.29), "/proc/12/task")
    assert found.cpu == Seen(CpuThrottling(600, 150), "/proc/12/cgroup")


def server(machine: Path, cgroup: str, files: dict[str, str]) -> Path:
    """Make the directory in /proc of a server in a cgroup with these files."""
    node = machine / "opt/symphony"
    process = machine / "proc/7"
    for each in (node, process):
        each.mkdir(parents=True)
    (node / "nats.config").touch()
    (process / "cmdline").write_bytes(b"/usr/bin/symphony\0")
    (process / "cwd").symlink_to(node)
    (process / "root").symlink_to("/")
    (process / "cgroup").write_text(cgroup)
    for name, text in files.items():
        file = machine / "sys/fs/cgroup" / name
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text(text)
    return process


def pressure(machine: Path) -> ProcessPressure:
    directory = NodeDirectory(machine / "opt/symphony")
    return local_pressure([directory], LocalMachine(machine))[directory.place]
