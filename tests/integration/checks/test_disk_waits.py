"""Servers that wait for their disk."""

from __future__ import annotations

import os
import re
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

import pytest

from tests.support.program import Done, doctor
from tests.support.sshd import SSH, SSHD, WHY, host

SLEEPS = "import ctypes, time\nif ctypes.CDLL(None).vfork() == 0:\n    time.sleep(600)"
"""A process that has called vfork sleeps like one that waits for a disk, until its child ends."""
AWAKE = "import time\nwhile True:\n    time.sleep(0.01)"


def wait_for_state(pid: int, states: str) -> None:
    """Wait until a process is in one of these states, as ``ps`` names them, and runs its program."""
    deadline = time.monotonic() + 30
    while not re.search(rf"^State:\t[{states}]", Path(f"/proc/{pid}/status").read_text(), re.MULTILINE):
        assert time.monotonic() < deadline
        time.sleep(0.01)


def wait_for_long_write(pid: int) -> None:
    """Wait until a process has waited for its disk for a second."""
    status = ""
    since = time.monotonic()
    deadline = since + 60
    while "State:\tD" not in status or time.monotonic() - since < 1:
        now = Path(f"/proc/{pid}/status").read_text()
        if now != status:
            status = now
            since = time.monotonic()
        assert since < deadline
        time.sleep(0.01)


@contextmanager
def server(node: Path, program: str) -> Iterator[int]:
    """Run a process that looks like the server of a node."""
    process = subprocess.Popen(
        ["nats-server", "-c", program],  # noqa: S607 - its name alone, the program is Python
        executable=sys.executable,
        cwd=node,
        start_new_session=True,
    )
    try:
        wait_for_state(process.pid, "D" if program == SLEEPS else "S" if program == AWAKE else "DRS")
        yield process.pid
    finally:
        os.killpg(process.pid, signal.SIGKILL)
        process.wait()


def run_doctor(origin: Path) -> Done:
    nodes = [part for name in ("node1", "node2", "node3") for part in ("--node", str(origin / name))]
    return doctor("run", *nodes, "--offline", "--format", "json")


@pytest.mark.parametrize("program", [SLEEPS, AWAKE], ids=["fault", "near miss"])
def test_sv007_fault_and_sv007_near_miss_disk_stalled(program: str, origin: Path) -> None:
    """A thread of one server sleeps for seconds as if it waited for a disk; the near miss sleeps and wakes up."""
    with server(origin / "node2", program) as pid:
        done = run_doctor(origin)
    if program == AWAKE:
        assert done.check("SV007")["status"] == "passed"
        return
    (finding,) = done.findings("SV007")
    assert (finding["nodes"], finding["severity"]) == (["node2"], "warning")
    assert finding["evidence"][0]["where"] == f"/proc/{pid}/task"


def test_sv007_absent_where_no_server_runs(origin: Path) -> None:
    """Directories of servers that do not run tell nothing about disks."""
    check = run_doctor(origin).check("SV007")
    assert (check["status"], check["reason"]) == (
        "skipped",
        "no server of the cluster runs where the doctor reads files",
    )


WRITES = """\
import os
file = open("slow", "wb")
while True:
    os.pwrite(file.fileno(), bytes(200_000), 0)
    os.fsync(file)
"""
SMALL_WRITES = WRITES.replace("200_000", "512")
"""One request to the disk each. Where memory is fragmented, a large write takes many, and so seconds on a slow disk."""
THROTTLES = Path("/sys/fs/cgroup/blkio")
DISK_TOOLS = [shutil.which(name, path=f"{os.environ['PATH']}:/usr/sbin") for name in ("losetup", "mkfs.ext4", "mount")]


@dataclass(frozen=True)
class SlowDisk:
    """A file system on a block device of its own, which is slow for the processes that are told to it."""

    directory: Path
    device: str
    group: Path

    def limit(self, bytes_per_second: int) -> None:
        """Set how fast they can write; 0 is no limit."""
        (self.group / "blkio.throttle.write_bps_device").write_text(f"{self.device} {bytes_per_second}")

    def limit_writes(self, writes_per_second: int) -> None:
        """Set how often they can write; 0 is no limit."""
        (self.group / "blkio.throttle.write_iops_device").write_text(f"{self.device} {writes_per_second}")


@pytest.fixture
def slow_disk(tmp_path: Path) -> Iterator[SlowDisk]:
    if os.getuid() != 0 or not all(DISK_TOOLS) or not (THROTTLES / "blkio.throttle.write_bps_device").exists():
        pytest.skip("needs root, losetup, mkfs.ext4 and the cgroup blkio")
    losetup, make, mount = map(str, DISK_TOOLS)
    image = tmp_path / "disk"
    directory = tmp_path / "slow"
    with image.open("wb") as file:
        file.truncate(32 << 20)
    directory.mkdir()
    subprocess.run([make, "-q", "-F", image], check=True)
    loop = subprocess.check_output([losetup, "--find", "--show", image], text=True).strip()
    group = THROTTLES / f"symphony-doctor-{os.getpid()}"
    try:
        subprocess.run([mount, loop, directory], check=True)
        group.mkdir()
        yield SlowDisk(directory, (Path("/sys/block") / Path(loop).name / "dev").read_text().strip(), group)
    finally:
        subprocess.run(["umount", directory], check=False)  # noqa: S607 - where mount is
        subprocess.run([losetup, "--detach", loop], check=False)
        group.rmdir()


@pytest.mark.skipif(not (SSHD and SSH), reason=WHY)
@pytest.mark.cluster
def test_sv007_fault_on_a_slow_disk_of_another_host(slow_disk: SlowDisk, origin: Path, tmp_path: Path) -> None:
    """A server that writes to a disk of 500 bytes per second, behind a real sshd: each page takes eight seconds."""
    node = slow_disk.directory / "node2"
    shutil.copytree(origin / "node2", node)
    with host(tmp_path / "sshd") as remote, server(node, WRITES) as pid:

        def run_there() -> Done:
            nodes = [
                part for each in (node, origin / "node1", origin / "node3") for part in ("--node", remote.url(each))
            ]
            options = ("--offline", "--timeout", "30s", "--format", "json")
            return doctor("run", *nodes, *options, environment=remote.environment)

        assert run_there().check("SV007")["status"] == "passed"
        (slow_disk.group / "cgroup.procs").write_text(str(pid))
        slow_disk.limit(500)
        try:
            wait_for_long_write(pid)
            done = run_there()
        finally:
            slow_disk.limit(0)
    assert done.findings("SV007"), done.check("SV007")
    (finding,) = done.findings("SV007")
    assert (finding["nodes"], finding["evidence"][0]["where"]) == (["node2"], f"/proc/{pid}/task")


GROUPS = Path("/sys/fs/cgroup/unified")
"""Where Linux counts the waits of each group of processes."""


@pytest.mark.skipif(
    not (GROUPS / "io.pressure").exists(), reason="needs cgroups of version 2 beside those of version 1"
)
@pytest.mark.cluster
def test_sv007_fault_on_a_disk_that_delays_each_write(slow_disk: SlowDisk, origin: Path) -> None:
    """No write takes long: each takes a quarter of a second."""
    node = slow_disk.directory / "node2"
    shutil.copytree(origin / "node2", node)
    group = GROUPS / slow_disk.group.name
    group.mkdir()
    nodes = [part for each in (node, origin / "node1", origin / "node3") for part in ("--node", str(each))]

    def run_there() -> Done:
        return doctor("run", *nodes, "--offline", "--format", "json")

    try:
        with server(node, SMALL_WRITES) as pid:
            for each in (slow_disk.group, group):
                (each / "cgroup.procs").write_text(str(pid))
            assert run_there().check("SV007")["status"] == "passed"
            slow_disk.limit_writes(4)
            try:
                wait_for_pressure(group, 35)
                done = run_there()
            finally:
                slow_disk.limit_writes(0)
    finally:
        group.rmdir()
    (finding,) = done.findings("SV007")
    assert (finding["nodes"], finding["severity"]) == (["node2"], "warning")
    # on a busy machine, one thread can also wait for seconds
    assert "io.pressure of its cgroup" in [each["where"] for each in finding["evidence"]]


def wait_for_pressure(group: Path, percent: int) -> None:
    """Wait until the processes of a group have waited for disks for so much of the last minute."""
    deadline = time.monotonic() + 120
    while float(re.findall(r"some .*avg60=(\S+)", (group / "io.pressure").read_text())[0]) < percent:
        assert time.monotonic() < deadline
        time.sleep(1)
