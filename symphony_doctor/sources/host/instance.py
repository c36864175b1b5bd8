"""The unit, the processes and the environment that belong to the directory of a node, on any machine."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from enum import IntEnum
from pathlib import Path

from msgspec.structs import replace

from symphony_doctor.formats.services.command_line import is_server, overriding_options
from symphony_doctor.model.instance import Instance, Override
from symphony_doctor.sources.discovery.search import FILES, SYMPHONY, directories_in
from symphony_doctor.sources.discovery.systemd import SymphonyUnit, units
from symphony_doctor.sources.host.machine import Machine, Process
from symphony_doctor.sources.host.unit_start import is_started_by_hand, unit_start_of
from symphony_doctor.sources.node.directory import USUAL_DIRECTORIES, NodeDirectory
from symphony_doctor.sources.node.paths import has_data


class _Claim(IntEnum):
    """The relation between a node and the directories of a unit or a process."""

    OTHER = 0
    """they lead to the configuration of another node"""
    UNKNOWN = 1
    """they lead to no configuration"""
    ASSUMED = 2
    """the node is in a common directory, which the program may have built in"""
    NAMED = 3


def instance_of(node: NodeDirectory, machine: Machine) -> Instance | None:
    """Return the unit and the process of a node that is not in a container; ``None`` if it has neither."""
    sees_all = machine.sees_all_processes()
    unit, own = _service_of(node, machine)
    if unit is None and not own:
        return None
    is_stopped = unit is not None and sees_all and _has_no_process(unit, node, machine)
    start = unit_start_of(node, unit, own, machine) if unit is not None else None
    if unit is not None and start is not None and _unit_claim(unit, node, machine) is _Claim.OTHER:
        start = replace(start, starts_other_node=True)
    working = _working_directory(own, machine) or (unit.working_directory if unit is not None else "")
    if start is not None and working in start.absent_paths and start.data_directories:
        working = start.data_directories[0]  # the unit is wrong, and the node has not lost its data
    return Instance(
        unit=unit.name if unit is not None else _unit_in_cgroups(own, machine),
        working_directory=working,
        is_running=True if own else False if is_stopped else None,
        has_own_network=any(map(machine.has_own_network, own)),
        started_at=latest_start(process.started_at for process in own),
        user=_user_of(unit, own, machine),
        start=start,
        overrides=overrides_in(process.words for process in own),
    )


def servers_of(node: NodeDirectory, machine: Machine) -> list[Process]:
    """Return the processes of a node. Those of a container are found from its host, too."""
    return _service_of(node, machine)[1]


def environment_of(node: NodeDirectory, machine: Machine) -> dict[str, str]:
    """Return the variables of a node's server, which nats.config can use, as far as they can be known.

    Each comes from the running process, else from the unit or the container. The doctor's own are never used.
    A unit that was edited since the start comes first: nats.config is read as the next start will read it.
    """
    unit, own = _service_of(node, machine)
    if node.container is not None:
        declared = node.container.environment
    elif unit is not None:
        declared = unit.environment
    else:
        declared = _agreed([candidate.environment for candidate in _unit_claims(node, machine).values()])
    running = _agreed([machine.variables(process) for process in own])
    start = unit_start_of(node, unit, own, machine) if unit is not None else None
    if start is not None and start.is_edited:
        running = {name: value for name, value in running.items() if name not in declared or "%" in declared[name]}
    return {**declared, **running}


def overrides_in(command_lines: Iterable[Sequence[str]]) -> tuple[Override, ...]:
    """Return the options of a node's processes that replace settings of nats.config."""
    return tuple(Override(*option) for words in command_lines for option in overriding_options(words))


def latest_start(starts: Iterable[float | None]) -> float | None:
    """Return the last start among the processes of a node. A wrapper is older than the server that it restarts."""
    return max((start for start in starts if start is not None), default=None)


def directories_of(process: Process) -> list[tuple[str, str]]:
    """Return where a process may have its configuration, best first, each with what names it."""
    working = process.working_directory
    named = [(directory, "an argument") for directory in directories_in(process.words[1:], working or None)]
    return [*named, (working, "working directory")] if working else named


def has_configuration(directory: Path, machine: Machine) -> bool:
    """Tell whether a directory is that of a node."""
    # ask for both files, so that SSH needs one round trip
    kinds = [machine.files.kind(directory / name) for name in FILES]
    return "file" in kinds


def _service_of(node: NodeDirectory, machine: Machine) -> tuple[SymphonyUnit | None, list[Process]]:
    claims = [(process, _process_claim(process, node, machine)) for process in machine.processes()]
    running = {process.unit for process, claim in claims if claim >= _Claim.ASSUMED}
    unit = _unit_of(node, machine, running) if node.container is None else None
    # the process of a unit need not name its directory, and another user cannot see where it works
    least = {unit.name: _Claim.UNKNOWN} if unit is not None else {}
    return unit, [process for process, claim in claims if claim >= least.get(process.unit, _Claim.ASSUMED)]


def _unit_of(node: NodeDirectory, machine: Machine, running: set[str]) -> SymphonyUnit | None:
    """Return the unit that starts a node. Others may name its directory too, such as one that it has replaced."""

    def rank(unit: SymphonyUnit) -> tuple[int, ...]:
        is_usual = unit.name == "symphony"
        claim = _unit_claim(unit, node, machine)
        return unit.name in running, not unit.is_masked, unit.is_enabled, is_usual, claim, unit.program == "symphony"

    ranked = sorted(_unit_claims(node, machine).values(), key=rank, reverse=True)
    is_ambiguous = len(ranked) > 1 and rank(ranked[0]) == rank(ranked[1])
    return ranked[0] if ranked and not is_ambiguous else None


def _unit_claims(node: NodeDirectory, machine: Machine) -> dict[str, SymphonyUnit]:
    """Return the units that may start a node, by name."""
    services = [unit for unit in machine.remembered(units) if not unit.is_job]
    claiming = {unit.name: unit for unit in services if _unit_claim(unit, node, machine) >= _Claim.ASSUMED}
    return claiming or {unit.name: unit for unit in services if _has_lost_node(unit, node, machine)}


def _has_lost_node(unit: SymphonyUnit, node: NodeDirectory, machine: Machine) -> bool:
    """Tell whether a unit is that of a node, although a mistake in its command leads to no or another configuration."""
    leads_nowhere = _unit_claim(unit, node, machine) is _Claim.UNKNOWN
    if not leads_nowhere and not is_server(unit.program):
        return False  # a wrapper can start several nodes
    supervised = [process for process in machine.processes() if not is_started_by_hand(process)]
    units_of_node = {process.unit for process in supervised if _process_claim(process, node, machine) is _Claim.NAMED}
    if units_of_node or not leads_nowhere:
        return unit.name in units_of_node
    is_usual = node.directory in map(machine.at, USUAL_DIRECTORIES)
    # nodes on one host have directories such as /etc/symphony/node2 and /var/lib/symphony/node2
    has_same_name = node.directory.name == Path(unit.working_directory).name
    is_beside_usual = has_same_name and node.directory.parent in map(machine.at, USUAL_DIRECTORIES)
    is_installed = (is_usual or is_beside_usual) and has_configuration(node.directory, machine)
    return is_installed and bool(unit.working_directory) and has_data(machine.at(unit.working_directory), machine.files)


def _unit_claim(unit: SymphonyUnit, node: NodeDirectory, machine: Machine) -> _Claim:
    named = [machine.at(directory) for directory, _ in unit.directories]
    assumed = list(map(machine.at, USUAL_DIRECTORIES)) if unit.may_use_common_directory else []
    return _claim(named, assumed, node, machine)


def _process_claim(process: Process, node: NodeDirectory, machine: Machine) -> _Claim:
    named = [directory for directory, _ in directories_of(process)]
    if process.working_directory:
        assumed = USUAL_DIRECTORIES if process.program == "symphony" else ()
        return _claim(list(map(process.sees, named)), list(map(process.sees, assumed)), node, machine)
    # of another user's process only the arguments are known, and a container has other paths than its host
    return _claim(list(map(machine.at, named)), [], node, machine) if node.container is None else _Claim.UNKNOWN


def _claim(named: Sequence[Path], assumed: Sequence[Path], node: NodeDirectory, machine: Machine) -> _Claim:
    """Judge by the first directory with a configuration. If none has one, the node may have lost its files."""
    configured = [directory for directory in (*named, *assumed) if has_configuration(directory, machine)]
    # containers can share a directory, and have their own nats.config mounted into it
    comparable = (*named, *assumed) if node.mounted_config is None else ()
    own = [directory for directory in comparable if machine.is_same(directory, node.directory)]
    is_named_configured = bool(configured) and configured[0] in named
    if not is_named_configured and node.container is None and any(directory in named for directory in own):
        return _Claim.NAMED
    if not configured:
        return _Claim.ASSUMED if own and node.container is None else _Claim.UNKNOWN
    if configured[0] in own or machine.is_same(configured[0] / "nats.config", node.nats_config):
        return _Claim.NAMED if is_named_configured else _Claim.ASSUMED
    return _Claim.OTHER if is_named_configured else _Claim.UNKNOWN


def _has_no_process(unit: SymphonyUnit, node: NodeDirectory, machine: Machine) -> bool:
    """Tell whether the doctor would recognize the process of a unit, and no process can be it."""
    for process in machine.processes():
        is_unplaced = not process.unit and _process_claim(process, node, machine) is _Claim.UNKNOWN
        if process.unit == unit.name or (is_unplaced and process.program == unit.program):
            return False
    return is_server(unit.program)


def _unit_in_cgroups(processes: Iterable[Process], machine: Machine) -> str:
    """Return the unit of Symphony that processes belong to, such as one of ``systemd-run``."""
    known = {unit.name for unit in machine.remembered(units)}
    return next((process.unit for process in processes if process.unit in known or SYMPHONY.search(process.unit)), "")


def _working_directory(processes: Iterable[Process], machine: Machine) -> str:
    """Return the directory in which all of some processes work; empty if it is unknown or inside a container."""
    directories = {
        directory
        for process in processes
        if (directory := process.working_directory) and machine.is_same(process.sees(directory), machine.at(directory))
    }
    return directories.pop() if len(directories) == 1 else ""


def _user_of(unit: SymphonyUnit | None, processes: Iterable[Process], machine: Machine) -> int | None:
    """Return the user of a server: as its unit starts it, else the owner of its directories in /proc."""
    entries = [machine.files.entry(process.folder) for process in processes]
    if unit is not None and unit.has_other_rights:
        return None
    if unit is not None and unit.user and is_server(unit.program):
        return unit.user
    users = {entry.user for entry in entries if entry is not None}
    return users.pop() if len(users) == 1 else None


def _agreed(environments: Sequence[Mapping[str, str]]) -> dict[str, str]:
    """Join environments that may be the node's. A variable that differs between them is unknown."""
    joined: dict[str, str] = {}
    differing: set[str] = set()
    for environment in environments:
        for name, value in environment.items():
            if joined.setdefault(name, value) != value:
                differing.add(name)
    return {name: value for name, value in joined.items() if name not in differing}
