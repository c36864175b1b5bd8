"""The unit, the processes and the environment that belong to the directory of a node, on any machine."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from enum import IntEnum
from itertools import chain
from pathlib import Path

from msgspec.structs import replace

from symphony_doctor.formats.patterns import lazy_pattern
from symphony_doctor.formats.services.command_line import is_server, overriding_options
from symphony_doctor.model.instance import Instance, OpenFiles, Override, UnitStart
from symphony_doctor.sources.discovery.search import FILES, SYMPHONY, built_in_directories, directories_in
from symphony_doctor.sources.discovery.systemd import SymphonyUnit, dependent_units, units
from symphony_doctor.sources.files.service_user import ROOT, ServiceUser, first_owner, likely_user
from symphony_doctor.sources.host.machine import Machine, Process
from symphony_doctor.sources.host.unit_start import is_started_by_hand, unit_start_of
from symphony_doctor.sources.node.directory import USUAL_DIRECTORIES, NodeDirectory
from symphony_doctor.sources.node.paths import has_data

_SHORT_INTERVAL = lazy_pattern(r"0?|\d+ms|(?:\d|10)s")
"""A ``StartLimitIntervalUSec`` that is over before a person has reacted to a failure."""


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
    """Return the unit and the process of a node that is not in a container; ``None`` if it has neither.

    Without a process, the node counts as stopped only if the doctor would surely see one. Otherwise that is unknown.
    """
    sees_all_processes = machine.sees_all_processes()
    unit, processes = _service_of(node, machine)
    if unit is None and not processes:
        return None
    is_surely_stopped = unit is not None and sees_all_processes and _has_no_process(unit, node, machine)
    start = _next_start(node, unit, processes, machine)
    working_directory = _data_directory(unit, start, processes, machine)
    instance = Instance(
        unit=unit.name if unit is not None else _unit_in_cgroups(processes, machine),
        working_directory=working_directory,
        is_running=_is_running(processes, is_surely_stopped=is_surely_stopped),
        has_own_network=any(map(machine.has_own_network, processes)),
        started_at=latest_start(process.started_at for process in processes),
        user=_user_of(unit, processes, machine),
        groups=_groups_of(unit, processes, machine),
        start=start,
        overrides=overrides_in(process.words for process in processes),
        is_program_replaced=_is_program_replaced(start, processes, machine),
        open_files=files_of_server(map(machine.open_files, processes)),
    )
    if unit is None:
        return instance
    has_failed = unit.settings.last("ActiveState") == "failed"
    return replace(
        instance,
        pending_start=_next_start(node, unit.pending, processes, machine, is_pending=True),
        dependent_units=dependent_units(machine, unit),
        may_hit_start_limit=has_failed and not _SHORT_INTERVAL.fullmatch(unit.settings.last("StartLimitIntervalUSec")),
    )


def service_user_of(node: NodeDirectory, machine: Machine) -> ServiceUser:
    """Return the user with whose rights root reads the files of a node on a host. No such file is read for that."""
    unit, processes = _service_of(node, machine)
    groups = _groups_of(unit, processes, machine)
    if unit is not None and unit.settings.is_on("DynamicUser"):
        # systemd gives the state directory to the user, and opens the way to it only for the service
        state = machine.files.resolve(machine.at(unit.working_directory))
        owner = first_owner((*(process.folder for process in processes), state), machine.files)
        return replace(owner, groups=groups, homes=(str(state), unit.working_directory))
    if unit is not None and unit.has_other_rights:
        return ROOT
    user = _user_of(unit, processes, machine)
    if user is not None:
        return ServiceUser(user, groups)
    is_root_unit = unit is not None and is_server(unit.program) and unit.settings.last("User") in {"", "root", "0"}
    is_root_container = node.container is not None and not node.container.is_unprivileged
    return ROOT if is_root_unit or is_root_container else likely_user(node.directory, machine.files)


def _is_program_replaced(start: UnitStart | None, processes: Sequence[Process], machine: Machine) -> bool:
    """Tell whether the next start of a node runs another program than the one that runs now."""
    has_lost_file = [_has_lost_program_file(process, machine) for process in processes]
    if start is None or start.running is None or start.is_partial or not start.is_edited:
        return any(has_lost_file)
    return any(has_lost_file) or start.running.program != start.declared.program


def _has_lost_program_file(process: Process, machine: Machine) -> bool:
    """Tell whether the executable of a process was deleted, or the path that started it leads to another file now."""
    if process.command != process.words:
        return False  # the executable is only an interpreter
    link = process.folder / "exe"
    path = process.words[0]
    executable = machine.files.entry(link)
    # an upgrade can also rename the former file, or switch a symbolic link
    is_other_file = path.startswith("/") and not machine.is_same(link, process.sees(path))
    # a script can start the server under its own name
    leads_elsewhere = is_other_file and not machine.is_script(path)
    if executable is None or not executable.target:
        return False  # this user may not inspect the process
    return executable.target.endswith(" (deleted)") or (leads_elsewhere and executable.target != path)


def _is_running(processes: Sequence[Process], *, is_surely_stopped: bool) -> bool | None:
    """Tell whether a node runs; ``None`` if it has no visible process, but may have a hidden one."""
    if processes:
        return True
    return False if is_surely_stopped else None


def _next_start(
    node: NodeDirectory,
    unit: SymphonyUnit | None,
    processes: Sequence[Process],
    machine: Machine,
    *,
    is_pending: bool = False,
) -> UnitStart | None:
    """Describe how a node's unit will start its server, and whether by mistake with the files of another node."""
    if unit is None:
        return None
    start = unit_start_of(node, unit, processes, machine, is_pending=is_pending)
    if start is not None and not start.is_partial and _unit_claim(unit, node, machine) is _Claim.OTHER:
        return replace(start, starts_other_node=True)
    return start


def _data_directory(
    unit: SymphonyUnit | None, start: UnitStart | None, processes: list[Process], machine: Machine
) -> str:
    """Return the working directory of a node: that of its processes, else that of its unit; empty if unknown.

    If that directory does not exist, but the node's data was found in another one, return the latter. The unit is then
    wrong, and the node has not lost its data.
    """
    directory_of_unit = unit.working_directory if unit is not None else ""
    working_directory = _working_directory(processes, machine) or directory_of_unit
    if start is not None and working_directory in start.absent_paths and start.data_directories:
        return start.data_directories[0]
    return working_directory


def servers_of(node: NodeDirectory, machine: Machine) -> list[Process]:
    """Return the processes of a node. Those of a container are found from its host, too."""
    _, processes = _service_of(node, machine)
    return processes


def environment_of(node: NodeDirectory, machine: Machine) -> dict[str, str]:
    """Return the environment variables of a node's server, which nats.config can use, as far as they can be known.

    The values of the running process win over those that its unit or container declares. If the unit was edited since
    the start, the unit wins instead, because the doctor reads nats.config as the next start will read it.
    """
    unit, processes = _service_of(node, machine)
    declared = _declared_environment(node, unit, machine)
    running = _merge_environments([machine.variables(process) for process in processes])
    start = unit_start_of(node, unit, processes, machine) if unit is not None else None
    if start is not None and start.is_edited and not start.is_partial:
        return {**running, **declared}
    return {**declared, **running}


def _declared_environment(node: NodeDirectory, unit: SymphonyUnit | None, machine: Machine) -> Mapping[str, str]:
    """Return the variables of a node's container, else of its unit, else of all the units that may be its own."""
    if node.container is not None:
        return node.container.environment
    if unit is not None:
        return unit.environment
    return _merge_environments([candidate.environment for candidate in _candidate_units(node, machine).values()])


def overrides_in(command_lines: Iterable[Sequence[str]]) -> tuple[Override, ...]:
    """Return the options of a node's processes that replace settings of nats.config."""
    options = chain.from_iterable(map(overriding_options, command_lines))
    return tuple(Override(*option) for option in options)


def files_of_server(open_files: Iterable[OpenFiles]) -> OpenFiles:
    """Return the open files of the server among those of a node's processes, which can include a wrapper."""
    return max(open_files, key=lambda files: (files.store, files.logs), default=OpenFiles())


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
    """Return the unit that starts a node, if there is one, and the node's processes."""
    claims = [(process, _process_claim(process, node, machine)) for process in machine.processes()]
    running_units = {process.unit for process, claim in claims if claim >= _Claim.ASSUMED}
    unit = _unit_of(node, machine, running_units) if node.container is None else None
    processes = []
    for process, claim in claims:
        # the process of a unit need not name its directory, and another user cannot see where it works
        is_in_unit = unit is not None and process.unit == unit.name
        required_claim = _Claim.UNKNOWN if is_in_unit else _Claim.ASSUMED
        if claim >= required_claim:
            processes.append(process)
    return unit, processes


def _unit_of(node: NodeDirectory, machine: Machine, running_units: set[str]) -> SymphonyUnit | None:
    """Return the unit that starts a node; ``None`` if there is none, or if two are equally likely.

    Other units may name its directory too, such as one that it has replaced. So they are ranked, first by whether
    they are among the ``running_units``.
    """

    def rank(unit: SymphonyUnit) -> tuple[int, ...]:
        """Return the criteria for a unit, the most important first. Greater is more likely."""
        has_usual_name = unit.name == "symphony"
        # how surely the unit's directories lead to this node: it names them, or they are only assumed
        claim = _unit_claim(unit, node, machine)
        return (
            unit.name in running_units,
            not unit.is_masked,
            unit.is_enabled,
            has_usual_name,
            claim,
            unit.program == "symphony",
        )

    ranked = sorted(_candidate_units(node, machine).values(), key=rank, reverse=True)
    is_ambiguous = len(ranked) > 1 and rank(ranked[0]) == rank(ranked[1])
    return ranked[0] if ranked and not is_ambiguous else None


def _candidate_units(node: NodeDirectory, machine: Machine) -> dict[str, SymphonyUnit]:
    """Return the units that may start a node, by name."""
    services = [unit for unit in machine.remembered(units) if not unit.is_job]
    claiming = {unit.name: unit for unit in services if _unit_claim(unit, node, machine) >= _Claim.ASSUMED}
    return claiming or {unit.name: unit for unit in services if _is_misconfigured_unit_of(unit, node, machine)}


def _is_misconfigured_unit_of(unit: SymphonyUnit, node: NodeDirectory, machine: Machine) -> bool:
    """Tell whether a unit belongs to a node, although a mistake in its command leads to another configuration or none.

    If the node still runs under a service, the unit must be that service. If it does not, only a unit that leads to
    no configuration can be the node's, and both must look like a standard installation.
    """
    leads_nowhere = _unit_claim(unit, node, machine) is _Claim.UNKNOWN
    if not leads_nowhere and not is_server(unit.program):
        return False  # a wrapper can start several nodes, so leading to another node is not a mistake
    running_units = _units_that_run(node, machine)
    if running_units:
        return unit.name in running_units
    return leads_nowhere and _is_standard_installation(unit, node, machine)


def _units_that_run(node: NodeDirectory, machine: Machine) -> set[str]:
    """Return the names of the units with a process whose command names a node's directory."""
    supervised = [process for process in machine.processes() if not is_started_by_hand(process)]
    return {process.unit for process in supervised if _process_claim(process, node, machine) is _Claim.NAMED}


def _is_standard_installation(unit: SymphonyUnit, node: NodeDirectory, machine: Machine) -> bool:
    """Tell whether a node has its configuration in a usual place, and a unit's working directory has a node's data.

    Several nodes on one host use subdirectories with matching names, such as /etc/symphony/node2 for the configuration
    and /var/lib/symphony/node2 for the data.
    """
    is_usual = node.directory in map(machine.at, USUAL_DIRECTORIES)
    has_same_name = node.directory.name == Path(unit.working_directory).name
    is_below_usual = has_same_name and node.directory.parent in map(machine.at, USUAL_DIRECTORIES)
    if not (is_usual or is_below_usual) or not has_configuration(node.directory, machine):
        return False
    return bool(unit.working_directory) and has_data(machine.at(unit.working_directory), machine.files)


def _unit_claim(unit: SymphonyUnit, node: NodeDirectory, machine: Machine) -> _Claim:
    named = [machine.at(directory) for directory, _ in unit.directories]
    assumed = built_in_directories(unit.working_directory) if unit.may_use_common_directory else []
    return _judge_directories(named, list(map(machine.at, assumed)), node, machine)


def _process_claim(process: Process, node: NodeDirectory, machine: Machine) -> _Claim:
    """Judge by its arguments and its working directory whether a process belongs to a node."""
    named = [directory for directory, _ in directories_of(process)]
    if process.working_directory:
        may_have_built_in = "symphony" in (process.program, process.unit)
        assumed = built_in_directories(process.working_directory) if may_have_built_in else []
        return _judge_directories(list(map(process.sees, named)), list(map(process.sees, assumed)), node, machine)
    # of another user's process only the arguments are known, and a container has other paths than its host
    return (
        _judge_directories(list(map(machine.at, named)), [], node, machine)
        if node.container is None
        else _Claim.UNKNOWN
    )


def _judge_directories(named: Sequence[Path], assumed: Sequence[Path], node: NodeDirectory, machine: Machine) -> _Claim:
    """Judge whether the directories of a unit or a process lead to a node.

    ``named`` are those in its command, and ``assumed`` those that its program may have built in. The first one with a
    configuration decides. A node on the host may have lost its files, so its directory counts even without them.
    """
    directories = (*named, *assumed)
    with_configuration = [directory for directory in directories if has_configuration(directory, machine)]
    same_as_node = _directories_of_node(directories, node, machine)
    # the directories that are the node's own, whether or not they have a configuration; none for a container
    matches_without_files = same_as_node if node.container is None else []
    deciding = next(iter(with_configuration), None)

    # the command names the directory with the configuration: that is this node's or another node's
    if deciding is not None and deciding in named:
        return _Claim.NAMED if _has_config_of(node, deciding, same_as_node, machine) else _Claim.OTHER
    # the command names the node's directory, although that may have lost its files
    if not set(matches_without_files).isdisjoint(named):
        return _Claim.NAMED
    # only an assumed directory can still lead to the node, which is weaker evidence
    if deciding is None:
        is_assumed = bool(matches_without_files)
    else:
        is_assumed = _has_config_of(node, deciding, same_as_node, machine)
    return _Claim.ASSUMED if is_assumed else _Claim.UNKNOWN


def _directories_of_node(directories: Iterable[Path], node: NodeDirectory, machine: Machine) -> list[Path]:
    """Return those directories that are the same as a node's directory.

    None count if the node has a mounted nats.config, because containers can share a directory and each mount their own
    file into it.
    """
    if node.mounted_config is not None:
        return []
    return [directory for directory in directories if machine.is_same(directory, node.directory)]


def _has_config_of(node: NodeDirectory, directory: Path, own_directories: Sequence[Path], machine: Machine) -> bool:
    """Tell whether a directory is one of a node's ``own_directories``, or contains the node's very nats.config."""
    return directory in own_directories or machine.is_same(directory / "nats.config", node.nats_config)


def _has_no_process(unit: SymphonyUnit, node: NodeDirectory, machine: Machine) -> bool:
    """Tell whether the doctor would recognize the process of a unit, and no process can be it."""
    for process in machine.processes():
        is_unplaced = not process.unit and _process_claim(process, node, machine) is _Claim.UNKNOWN
        if process.unit == unit.name or (is_unplaced and process.program == unit.program):
            return False
    return is_server(unit.program)


def _unit_in_cgroups(processes: Iterable[Process], machine: Machine) -> str:
    """Return the unit of Symphony that processes belong to, such as one of ``systemd-run``."""
    unit_names = {unit.name for unit in machine.remembered(units)}
    return next(
        (process.unit for process in processes if process.unit in unit_names or SYMPHONY.search(process.unit)), ""
    )


def _working_directory(processes: Iterable[Process], machine: Machine) -> str:
    """Return the directory in which all of some processes work; empty if it is unknown or inside a container."""
    directories = set()
    for process in processes:
        directory = process.working_directory
        if directory and machine.is_same(process.sees(directory), machine.at(directory)):
            directories.add(directory)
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


def _groups_of(unit: SymphonyUnit | None, processes: Sequence[Process], machine: Machine) -> tuple[int, ...]:
    """Return the groups of a server: as its unit starts it, else those that all its processes have."""
    if unit is not None and unit.user and is_server(unit.program):
        names = (*unit.settings.words("Group"), *unit.settings.words("SupplementaryGroups"))
        accounts = [machine.account("group", name) for name in names]
        return tuple(account.number for account in accounts if account is not None)
    groups = [machine.groups(process) for process in processes]
    return tuple(sorted(frozenset.intersection(*groups))) if groups else ()


def _merge_environments(environments: Sequence[Mapping[str, str]]) -> dict[str, str]:
    """Join environments that may be the node's. A variable that differs between them is unknown."""
    joined: dict[str, str] = {}
    differing: set[str] = set()
    for environment in environments:
        for name, value in environment.items():
            if joined.setdefault(name, value) != value:
                differing.add(name)
    return {name: value for name, value in joined.items() if name not in differing}
