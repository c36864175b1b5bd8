"""Disk waits, CPU throttling and memory of server processes, from /proc and the cgroups of this machine or another."""

from __future__ import annotations

import re
import time
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from itertools import chain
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

MIN_DISK_WAIT_SECONDS: Final = 2.0
"""Shortest wait for a disk that counts, in seconds."""

_MAX_THREADS: Final = 10_000
_MAX_FILE_BYTES: Final = 64 * 1024
_GROUPS: Final = Path("sys/fs/cgroup")
_SWITCHES: Final = lazy_pattern(r"^voluntary_ctxt_switches:\s*(\d+)$", re.MULTILINE)
_IN_DISK_WAIT: Final = "\nState:\tD"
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

    If a thread is waiting for a disk, this sleeps ``MIN_DISK_WAIT_SECONDS`` seconds and samples again.
    """
    processes_by_node: dict[str, list[Path]] = {}
    for node in nodes:
        servers = servers_of(node, machine) if node.host is None else []
        processes_by_node[node.place] = [server.folder for server in servers]

    before = {process: _waiting_threads(process) for process in chain.from_iterable(processes_by_node.values())}
    after = _sample_again(before)

    pressures = {}
    for place, processes in processes_by_node.items():
        if processes:
            disk_waits = _count_disk_waits(processes, before, after)
            pressures[place] = _pressure(disk_waits, _cgroup_lines(processes, machine.at(_GROUPS)))
        else:
            pressures[place] = unknown_pressure(NO_PROCESS)
    return pressures


def _sample_again(first_sample: Mapping[Path, Mapping[str, str]]) -> dict[Path, dict[str, str]]:
    """Return the threads of each process that wait for a disk ``MIN_DISK_WAIT_SECONDS`` seconds after a first sample.

    Only a thread that waits in both samples counts as blocked. So a process without waiting threads in the first
    sample is not read again, and if there are none at all, this returns at once.
    """
    if any(first_sample.values()):
        time.sleep(MIN_DISK_WAIT_SECONDS)
    return {process: _waiting_threads(process) if threads else {} for process, threads in first_sample.items()}


def remote_pressure(report: Evidence[bytes], node: NodeDirectory, known: Collection[int] = ()) -> ProcessPressure:
    """Return the pressure on a remote node, from the host's report of its server processes.

    ``known`` are the PIDs of the node, if its files could be read.
    """
    from symphony_doctor.sources.remote import script  # noqa: PLC0415 - only where there is a host

    if isinstance(report, Missing):
        return unknown_pressure(report)
    reported = script.server_processes(report.value)
    # prefer the known PIDs; if none of them runs, match the processes to the node's directory
    servers = [process for process in reported if process.number in known] or processes_of(node, reported)
    if not servers:
        return unknown_pressure(NO_PROCESS)
    waiting = sum(server.waiting for server in servers)
    threads = sum(server.threads for server in servers)
    return _pressure(
        Seen(DiskWaits(waiting, threads, MIN_DISK_WAIT_SECONDS), f"/proc/{servers[0].number}/task"),
        {f"/proc/{server.number}/cgroup": server.cgroup_lines for server in servers},
    )


def _pressure(disk: Seen[DiskWaits], lines: Mapping[str, Sequence[str]]) -> ProcessPressure:
    """Combine the disk waits with the cgroup ``lines`` of each process. The highest value of each kind counts."""
    throttlings = []
    memory_uses = []
    for where, lines_of_process in lines.items():
        cpu, memory = limits_of(lines_of_process)
        throttlings.append(Seen(cpu, where))
        memory_uses.append(Seen(memory, where))
    disk_percent = max(map(disk_percent_of, lines.values()))
    return ProcessPressure(
        Seen(replace(disk.value, percent=disk_percent), disk.where),
        max(throttlings, key=lambda seen: seen.value.throttled),
        max(memory_uses, key=lambda seen: seen.value.percent),
    )


def _count_disk_waits(
    processes: list[Path], before: Mapping[Path, Mapping[str, str]], after: Mapping[Path, Mapping[str, str]]
) -> Seen[DiskWaits]:
    """Count the threads that have waited for a disk from the sample ``before`` until the sample ``after``."""
    waiting = 0
    for process in processes:
        # an unchanged count of context switches shows that the thread never woke up
        waiting += sum(before[process].get(thread) == switches for thread, switches in after[process].items())
    threads = sum(len(_threads(process)) for process in processes)
    return Seen(DiskWaits(waiting, threads, MIN_DISK_WAIT_SECONDS), f"{processes[0]}/task")


def _waiting_threads(process: Path) -> dict[str, str]:
    """Return the threads that wait for a disk, each with its count of voluntary context switches."""
    waiting = {}
    for thread in _threads(process):
        status = _text(f"{process}/task/{thread}/status")
        if _IN_DISK_WAIT in status and (switches := _SWITCHES.search(status)):
            wait_channel = _text(f"{process}/task/{thread}/wchan")
            if not any(name in wait_channel for name in _FROZEN):
                waiting[thread] = switches[1]
    return waiting


def _threads(process: Path) -> tuple[str, ...]:
    names = list_directory(process / "task", _MAX_THREADS)
    return tuple(names.value) if isinstance(names, Seen) else ()


def _cgroup_lines(processes: Iterable[Path], groups: Path) -> dict[str, list[str]]:
    """Return the lines of the cgroups of each process, as grep writes them on another host."""
    return {f"{process}/cgroup": list(_lines_of_process(process, groups)) for process in processes}


def _lines_of_process(process: Path, groups: Path) -> Iterator[str]:
    """Yield each line in the files of a process's cgroups, as ``GROUP/FILE:LINE``."""
    for group in dict.fromkeys(groups_of(_text(f"{process}/cgroup"))):
        for file in (*FILES, PRESSURE):
            if file == PRESSURE and not (groups / group / NOT_IN_ROOT).exists():
                continue  # the pressure of the root cgroup counts all processes of the machine
            yield from (f"{group}/{file}:{line}" for line in _text(f"{groups}/{group}/{file}").splitlines())


def _text(file: str) -> str:
    return text_of(read_file(file, _MAX_FILE_BYTES))
