"""Reads how a unit will start a node's server, and how the present server was started."""

from __future__ import annotations

import posixpath
from collections.abc import Iterator, Mapping, Sequence
from typing import Final

from symphony_doctor.formats.position import FormatError
from symphony_doctor.formats.services.command_line import config_option, is_server, overriding_options
from symphony_doctor.model.evidence import Missing
from symphony_doctor.model.instance import Invocation, Override, UnitStart, Variable
from symphony_doctor.sources.discovery.systemd import SymphonyUnit, user_name
from symphony_doctor.sources.files.reading import text_of
from symphony_doctor.sources.host.machine import Machine, Process
from symphony_doctor.sources.node.directory import CONFIG_LIMIT, USUAL_DIRECTORIES, NodeDirectory
from symphony_doctor.sources.node.paths import ACCOUNTS, STORAGE

_LOGINS: Final = frozenset({"", "ssh", "sshd", "getty", "serial-getty"})
"""The services in which a person's shell runs. Any other one may be a supervisor that has replaced the unit."""

_PUBLIC_KEYS: Final = frozenset({"server_name"})
"""The settings whose variables are recorded with their values."""

_START_ERROR: Final = 1.0
"""Seconds by which the start of a process can be too early."""


def unit_start_of(
    node: NodeDirectory, unit: SymphonyUnit, processes: Sequence[Process], machine: Machine
) -> UnitStart | None:
    """Describe how a node's unit will start its server, and how the oldest of its ``processes`` was started.

    Return ``None`` if that cannot be known: without root, without systemd, or if the unit is masked, runs a wrapper,
    or does not run its command with the paths and users of the host.
    """
    if not _can_predict_start(unit, machine):
        return None
    declared = _invocation(unit.command, unit.working_directory or "/", unit.user_name or "root", machine)
    absent_paths = _absent_paths(unit, declared, machine)
    if _is_wrapper(declared.program, absent_paths):
        return None  # a wrapper can change the user, the directory, the arguments and the variables

    server = _oldest_server(unit, processes, machine)
    running = _invocation_of_process(server, machine) if server is not None else None
    pid_outside_unit = _pid_outside_unit(unit, server)
    data_owners = _data_owners(_possible_data_directories(node, declared, running), machine)
    first_data_owner = next(iter(data_owners.values()), "")
    host_name = text_of(machine.files.read_file(machine.at("/etc/hostname"), CONFIG_LIMIT)).strip()
    is_edited = server is not None and _is_edited_since(unit, server, machine)
    process_variables = machine.variables(server) if server is not None else {}
    return UnitStart(
        files=tuple(map(str, unit.files)),
        host=host_name,
        declared=declared,
        running=running,
        outside_process=pid_outside_unit,
        is_edited=is_edited,
        absent_paths=absent_paths,
        is_user_listed=not unit.user_name or unit.user is not None,
        data_directories=tuple(data_owners),
        data_owner=first_data_owner,
        variables=tuple(_variables(node, unit, process_variables, machine)),
    )


def _can_predict_start(unit: SymphonyUnit, machine: Machine) -> bool:
    """Tell whether systemd runs, the doctor sees all processes, and the unit is a plain one that is not masked."""
    has_systemd = machine.files.kind(machine.at("/run/systemd/system")) == "directory"
    return not unit.is_masked and unit.is_plain and machine.sees_all_processes() and has_systemd


def _is_wrapper(program: str, absent_paths: Sequence[str]) -> bool:
    """Tell whether the program of a unit exists, and is something other than the server itself."""
    return bool(program) and program not in absent_paths and not is_server(program)


def _oldest_server(unit: SymphonyUnit, processes: Sequence[Process], machine: Machine) -> Process | None:
    """Return the server of a unit that has started first among the ``processes``, or ``None`` if none runs."""
    servers = [process for process in processes if _is_server_of(unit, process, machine)]
    return min(servers, key=lambda process: process.started_at or 0.0, default=None)


def _pid_outside_unit(unit: SymphonyUnit, server: Process | None) -> int | None:
    """Return the PID of a server that runs outside its unit, as one started by hand does; otherwise ``None``."""
    if server is None or server.unit == unit.name:
        return None
    return int(server.folder.name)


def _absent_paths(unit: SymphonyUnit, declared: Invocation, machine: Machine) -> tuple[str, ...]:
    """Return which of the unit's program, configuration and required working directory do not exist."""
    paths = [path for path in (declared.program, declared.config) if path.startswith("/")]
    if unit.needs_working_directory:
        paths.append(declared.working_directory)
    return tuple(path for path in paths if machine.files.kind(machine.at(path)) is None)


def _possible_data_directories(node: NodeDirectory, declared: Invocation, running: Invocation | None) -> list[str]:
    """Return where the data of a node may be: the working directories, its own directory, and the usual places."""
    working_directories = (declared.working_directory, (running or declared).working_directory)
    on_shared_host = [f"{usual}/{node.directory.name}" for usual in USUAL_DIRECTORIES]
    return [*working_directories, str(node.directory), *on_shared_host, *USUAL_DIRECTORIES]


def _invocation(command: Sequence[str], directory: str, user: str, machine: Machine) -> Invocation:
    """Describe a command that runs in ``directory``. A numeric ``user`` is replaced by its name, if it has one."""
    config = config_option(command)
    return Invocation(
        program=command[0] if command else "",
        config=posixpath.normpath(posixpath.join(directory, config)) if config else "",
        working_directory=posixpath.normpath(directory),
        user=(user_name(machine, user) or user) if user.isdecimal() else user,
        overrides=tuple(Override(*option) for option in overriding_options(command)),
    )


def _invocation_of_process(process: Process, machine: Machine) -> Invocation | None:
    entry = machine.files.entry(process.folder)
    if entry is None:
        return None
    return _invocation(process.command, process.working_directory, str(entry.user), machine)


def _is_server_of(unit: SymphonyUnit, process: Process, machine: Machine) -> bool:
    """Tell whether a process runs in a unit or in its place. The program also has commands that are not a server."""
    if not process.working_directory:
        return False
    if process.unit == unit.name:
        return True
    is_alike = bool(config_option(process.command)) or tuple(process.command[1:]) == unit.command[1:]
    is_on_host = machine.is_same(process.sees("/"), machine.root)
    return is_alike and is_on_host and (unit.is_enabled or is_started_by_hand(process))


def is_started_by_hand(process: Process) -> bool:
    """Tell whether a process belongs to a login, and not to a service that supervises it."""
    return process.unit.partition("@")[0] in _LOGINS


def _is_edited_since(unit: SymphonyUnit, process: Process, machine: Machine) -> bool:
    """Tell whether a file of a unit was changed after a process started."""
    times = [machine.files.changed_at(file) or 0.0 for file in unit.files]
    return process.started_at is not None and max(times) > process.started_at + _START_ERROR


def _data_owners(directories: Sequence[str], machine: Machine) -> dict[str, str]:
    """Return those directories that have the data of a node, each with its owner if /etc/passwd has that name."""
    owners: dict[str, str] = {}
    for directory in directories:
        for name in (ACCOUNTS, STORAGE):
            if entry := machine.files.entry(machine.at(directory) / name):
                owners.setdefault(directory, user_name(machine, str(entry.user)))
    return owners


def _variables(
    node: NodeDirectory, unit: SymphonyUnit, process_variables: Mapping[str, str], machine: Machine
) -> Iterator[Variable]:
    """Yield the variables that nats.config takes from the environment. Included files are not searched.

    Each tells whether the unit sets it, and whether the running process has another value. The value itself is
    recorded only for public settings.
    """
    content = machine.files.read_file(node.nats_config, CONFIG_LIMIT)
    if isinstance(content, Missing) or b"$" not in content.value:
        return
    from symphony_doctor.formats.nats.config import parse  # noqa: PLC0415 - the grammar is built where there is a file
    from symphony_doctor.formats.nats.config.tree import unset_variables  # noqa: PLC0415

    try:
        tree = parse(
            content.value, str(node.nats_config), read_include=_refuse_include, keep_unknown=True, environment={}
        )
    except FormatError:
        return
    for key, name in unset_variables(tree):
        value = unit.environment.get(name)
        is_changed = bool(process_variables) and process_variables.get(name) != value
        public_value = value if value and key in _PUBLIC_KEYS else ""
        yield Variable(name, key, value is not None, is_changed, public_value)


def _refuse_include(path: str) -> bytes:
    raise OSError(path)
