"""Disk waits, CPU throttling and memory of server processes, from /proc and the cgroups of this machine or another."""

from __future__ import annotations

import re
import time
from collections.abc import Collection, Iterable, Mapping, Sequence
from pathlib import Path
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from symphony_doctor.formats.patterns import lazy_pattern
from symphony_doctor.model.evidence import Evidence, Missing, Reason, Seen
from symphony_doctor.model.server import CpuThrottling, DiskWaits, MemoryUse
from symphony_doctor.sources.files.reading import list_directory, read_file, text_of
from symphony_doctor.sources.host.cgroups import FILES, NOT_IN_ROOT, PRESSURE, disk_percent_of, groups_of, limits_of
from symphony_doctor.sources.host.instance import servers_of
from symphony_doctor.sources.host.machine import LocalMachine
from symphony_doctor.sources.host.reported_processes import processes_of
from symphony_doctor.sources.node.directory import NodeDirectory

WAIT: Final = 2.0
"""Shortest wait for a disk that counts, in seconds."""

_MAX_THREADS: Final = 10_000
_LIMIT: Final = 64 * 1024
_GROUPS: Final = Path("sys/fs/cgroup")
_SWITCHES: Final = lazy_pattern(r"^voluntary_ctxt_switches:\s*(\d+)$", re.MULTILINE)
_WAITS: Final = "\nState:\tD"
_FROZEN: Final = ("refrigerator", "freez")
"""Wait channels (wchan) of a paused container. Its threads are in state D too, but do not wait for a disk."""

NO_PROCESS: Final = Missing.of(Reason.LACKS, detail="process of its server", name="the host")


class ProcessPressure(Struct, frozen=True):
    """Resource pressure on the server of one node: disk waits, CPU throttling and memory use."""

    disk: Evidence[DiskWaits]
    cpu: Evidence[CpuThrottling]
    memory: Evidence[MemoryUse]


def unknown_pressure(why: Missing) -> ProcessPressure:
    """Return a ``ProcessPressure`` whose values are all missing for the same reason."""
    return ProcessPressure(why, why, why)


def local_pressure(nodes: Iterable[NodeDirectory], machine: LocalMachine) -> dict[str, ProcessPressure]:
    """Return the disk waits, the CPU throttling and the memory of each node's server, by the node's place.

    If a thread is waiting for a disk, this sleeps ``WAIT`` seconds and samples again.
    """
    own: dict[str, list[Path]] = {}
    for node in nodes:
        own[node.place] = [server.folder for server in servers_of(node, machine)] if node.host is None else []
    before = {process: _waiting(process) for processes in own.values() for process in processes}
    if any(before.values()):
        time.sleep(WAIT)
    after = {process: _waiting(process) if found else {} for process, found in before.items()}
    return {
        place: _pressure(_joined(processes, before, after), _cgroup_lines(processes, machine.at(_GROUPS)))
        if processes
        else unknown_pressure(NO_PROCESS)
        for place, processes in own.items()
    }


def remote_pressure(report: Evidence[bytes], node: NodeDirectory, known: Collection[int] = ()) -> ProcessPressure:
    """Return the pressure on a remote node, from the host's report of its server processes.

    ``known`` are the PIDs of the node, if its files could be read.
    """
    from symphony_doctor.sources.remote import script  # noqa: PLC0415 - only where there is a host

    if isinstance(report, Missing):
        return unknown_pressure(report)
    reported = script.server_processes(report.value)
    own = [process for process in reported if process.number in known] or processes_of(node, reported)
    if not own:
        return unknown_pressure(NO_PROCESS)
    waiting = sum(each.waiting for each in own)
    threads = sum(each.threads for each in own)
    return _pressure(
        Seen(DiskWaits(waiting, threads, WAIT), f"/proc/{own[0].number}/task"),
        {f"/proc/{each.number}/cgroup": each.cgroup_lines for each in own},
    )


def _pressure(disk: Seen[DiskWaits], lines: Mapping[str, Sequence[str]]) -> ProcessPressure:
    """Combine the disk waits with the cgroup ``lines`` of each process. The highest value of each kind counts."""
    found = [(where, *limits_of(each)) for where, each in lines.items()]
    percent = max(map(disk_percent_of, lines.values()))
    return ProcessPressure(
        Seen(replace(disk.value, percent=percent), disk.where),
        max((Seen(cpu, where) for where, cpu, _ in found), key=lambda each: each.value.throttled),
        max((Seen(memory, where) for where, _, memory in found), key=lambda each: each.value.percent),
    )


def _joined(
    processes: list[Path], before: Mapping[Path, Mapping[str, str]], after: Mapping[Path, Mapping[str, str]]
) -> Seen[DiskWaits]:
    # an unchanged count of context switches shows that the thread never woke up
    waiting = sum(
        before[process].get(thread) == count for process in processes for thread, count in after[process].items()
    )
    return Seen(DiskWaits(waiting, sum(len(_threads(each)) for each in processes), WAIT), f"{processes[0]}/task")


def _waiting(process: Path) -> dict[str, str]:
    """Return the threads that wait for a disk, each with its count of voluntary context switches."""
    found = {}
    for thread in _threads(process):
        status = _text(f"{process}/task/{thread}/status")
        if _WAITS in status and (switches := _SWITCHES.search(status)):
            place = _text(f"{process}/task/{thread}/wchan")
            if not any(each in place for each in _FROZEN):
                found[thread] = switches[1]
    return found


def _threads(process: Path) -> tuple[str, ...]:
    names = list_directory(process / "task", _MAX_THREADS)
    return tuple(names.value) if isinstance(names, Seen) else ()


def _cgroup_lines(processes: Iterable[Path], groups: Path) -> dict[str, list[str]]:
    """Return the lines of the cgroups of each process, as grep writes them on another host."""
    return {
        f"{process}/cgroup": [
            f"{group}/{file}:{line}"
            for group in dict.fromkeys(groups_of(_text(f"{process}/cgroup")))
            for file in (*FILES, PRESSURE)
            if file != PRESSURE or (groups / group / NOT_IN_ROOT).exists()
            for line in _text(f"{groups}/{group}/{file}").splitlines()
        ]
        for process in processes
    }


def _text(file: str) -> str:
    return text_of(read_file(file, _LIMIT))
