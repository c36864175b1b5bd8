"""CPU and memory limits of a process, and its waits for disks, as Linux counts them for its cgroups.

They are read from lines of the form ``PATH:LINE``, which is what grep writes on other hosts.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Final

from symphony_doctor.formats.patterns import lazy_pattern
from symphony_doctor.model.server import CpuThrottling, MemoryUse

FILES: Final = ("cpu.stat", "memory.stat", "memory.max")
"""The files of a cgroup that are read."""

PRESSURE: Final = "io.pressure"
"""Read as well, but not of the root cgroup: it counts all processes of the machine."""

NOT_IN_ROOT: Final = "cgroup.events"
"""A file that every cgroup has, except the root."""

_FIGURE: Final = lazy_pattern(r"(?P<group>.*)/(?P<file>[a-z]+\.[a-z]+):(?:(?P<name>[a-z_]+) )?(?P<value>\d{1,20})")
_PRESSURE: Final = lazy_pattern(r".*/io\.pressure:some avg10=(\d{1,3}\.\d{2}) avg60=(\d{1,3}\.\d{2}) .*")
_NO_LIMIT: Final = 2**60
"""Limits from this value up mean unlimited. cgroup v1 reports that as the largest integer, in whole pages."""


def groups_of(text: str) -> Iterator[str]:
    """Yield the cgroups that may limit a process, as paths below /sys/fs/cgroup, from its ``/proc/PID/cgroup``.

    Each line of that file is HIERARCHY:CONTROLLERS:PATH. The groups of cgroup v1 come first, then those of v2, which is
    hierarchy 0. The roots come last: inside a container, the root is the container's own group, while PATH may be
    valid only on the host.
    """
    entries = [line.split(":", 2) for line in text.splitlines() if line.count(":") > 1]
    for controller in ("cpu", "memory"):
        yield from (f"{controller}{path}" for _, controllers, path in entries if controller in controllers.split(","))
    for hierarchy, _, path in entries:
        if hierarchy == "0":
            yield from _v2_groups(path)
    yield from ("", "cpu", "memory")


def _v2_groups(path: str) -> Iterator[str]:
    """Yield the directories that may limit a cgroup v2: for /a/b, these are unified/a/b, a/b and its parent a.

    A host that uses both versions of cgroups mounts v2 below ``unified``.
    """
    yield f"unified{path}"
    parts = path.strip("/").split("/")
    for end in range(len(parts), 0, -1):
        yield "/".join(parts[:end])


def limits_of(lines: Iterable[str]) -> tuple[CpuThrottling, MemoryUse]:
    """Return the CPU limit that stopped the process most often, and the memory limit that is closest."""
    throttlings = [CpuThrottling(0, 0)]
    memory_uses = [MemoryUse(0, 0)]
    for figures in _figures(lines).values():
        throttlings.append(CpuThrottling(figures.get("nr_periods", 0), figures.get("nr_throttled", 0)))
        is_v2 = "memory.max" in figures
        limit = figures["memory.max"] if is_v2 else figures.get("hierarchical_memory_limit", _NO_LIMIT)
        if 0 < limit < _NO_LIMIT:
            usage_keys = ("anon", "shmem") if is_v2 else ("total_rss", "total_shmem")
            memory_uses.append(MemoryUse(sum(figures.get(key, 0) for key in usage_keys), limit))
    return max(throttlings, key=lambda cpu: cpu.throttled), max(memory_uses, key=lambda memory: memory.percent)


def disk_percent_of(lines: Iterable[str]) -> float:
    """Return the percentage of time spent waiting for I/O, from the first cgroup that reports it.

    It is the smaller of the averages over 10 and 60 seconds, so that waits which have ended do not count.
    """
    averages = next(filter(None, map(_PRESSURE.fullmatch, lines)), None)
    return min(float(averages[1]), float(averages[2])) if averages else 0.0


def _figures(lines: Iterable[str]) -> dict[str, dict[str, int]]:
    """Return the values of each cgroup by key. For a file with a single value, the key is the file name."""
    figures: dict[str, dict[str, int]] = {}
    for match in filter(None, map(_FIGURE.fullmatch, lines)):
        figures.setdefault(match["group"], {})[match["name"] or match["file"]] = int(match["value"])
    return figures
