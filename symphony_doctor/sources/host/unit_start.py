"""Reads how a unit will start a node's server, and how the present server was started."""

from __future__ import annotations

import posixpath
from collections.abc import Collection, Iterator, Mapping, Sequence
from itertools import pairwise
from pathlib import Path
from typing import Final

from msgspec.structs import replace

from symphony_doctor.formats.position import FormatError
from symphony_doctor.formats.services.command_line import config_option, is_server, overriding_options
from symphony_doctor.formats.services.systemd_unit import (
    CREATED_BELOW,
    command_of,
    environment_in,
    expand_variables,
    split,
    variables_in,
)
from symphony_doctor.model.evidence import Missing
from symphony_doctor.model.instance import Invocation, Override, UnitStart, Variable
from symphony_doctor.sources.discovery.systemd import SymphonyUnit
from symphony_doctor.sources.files.reading import text_of
from symphony_doctor.sources.host.machine import Machine, Process
from symphony_doctor.sources.host.start_obstacles import StartConditions
from symphony_doctor.sources.node.directory import CONFIG_LIMIT, USUAL_DIRECTORIES, NodeDirectory
from symphony_doctor.sources.node.paths import ACCOUNTS, STORAGE

_LOGINS: Final = frozenset({"", "ssh", "sshd", "getty", "serial-getty"})
"""The services in which a person's shell runs. Any other one may be a supervisor that has replaced the unit."""

_PUBLIC_KEYS: Final = frozenset({"server_name"})
"""The settings whose variables are recorded with their values."""

_START_ERROR: Final = 1.0
"""Seconds by which the start of a process can be too early."""

_NOT_PLAIN: Final = ("RootDirectory", "RootImage", "BindPaths", "BindReadOnlyPaths", "PAMName", "PassEnvironment")
"""The settings that give a process other paths or variables than the host and the unit have."""

_SET_BY_SYSTEMD: Final = frozenset(
    {"HOME", "USER", "LOGNAME", "SHELL", "INVOCATION_ID", "CREDENTIALS_DIRECTORY"}
    | {f"{setting.removesuffix('Directory').upper()}_DIRECTORY" for setting in CREATED_BELOW}
)
"""The variables that systemd gives a process at its start, and does not show before."""


def unit_start_of(
    node: NodeDirectory, unit: SymphonyUnit, processes: Sequence[Process], machine: Machine, *, is_pending: bool = False
) -> UnitStart | None:
    """Describe how a node's unit will start its server, and how the oldest of its ``processes`` was started.

    ``is_pending`` means that systemd has not loaded this version of the unit yet. Return ``None`` without systemd,
    and for a unit that was masked to let something else run the server.
    """
    settings = unit.settings
    is_replaced = unit.is_masked and any(process.unit != unit.name for process in processes)
    has_systemd = machine.files.kind(machine.at("/run/systemd/system")) == "directory"
    if not has_systemd or is_replaced:
        return None
    line = settings.last("ExecStart")
    command = expand_variables(command_of(line), _environment(unit, variables_in(line), machine)) or split(line)
    is_partial = not machine.sees_all_processes() or not _is_plain(unit, command, processes, machine)
    declared = _invocation(command, unit.working_directory or "/", settings.last("User") or "root", machine)
    if is_partial:
        declared = _certain_part(declared, command_of(line), machine)

    server = _oldest_server(unit, command, processes, machine)
    running = _invocation_of_process(server, declared, unit, machine) if server is not None else None
    is_edited = is_pending or (server is not None and _is_edited_since(unit.files, server, machine))
    is_direct = server is not None and server.unit == unit.name and server.command[:1] == command[:1]
    if server is not None and running is not None and is_direct and not is_partial:
        # systemd may have loaded an earlier edit only after this start. A server can give up the rights of root
        is_edited |= server.command != command or declared.user not in {"root", running.user}

    has_failed = settings.last("Result") not in {"", "success"}
    conditions = StartConditions(unit, machine, is_doubtful=is_edited or has_failed)
    obstacles = tuple(conditions.obstacles())
    is_dynamic = settings.is_on("DynamicUser")
    data_owners = _data_owners(_possible_data_directories(node, declared, running), machine)
    return UnitStart(
        files=tuple(map(str, unit.files)),
        host=machine.text("/etc/hostname").strip(),
        declared=declared,
        running=running,
        outside_process=int(server.folder.name) if server is not None and server.unit != unit.name else None,
        is_edited=is_edited,
        absent_paths=tuple(_absent_paths(unit, declared, conditions)),
        is_user_listed=is_dynamic or declared.user == "root" or "%" in declared.user or unit.user is not None,
        data_directories=tuple(data_owners),
        data_owner="" if is_dynamic else next(iter(data_owners.values()), ""),
        variables=() if is_partial else tuple(_variables(node, unit, server, machine)),
        obstacles=obstacles,
        is_partial=is_partial,
    )


def _environment(unit: SymphonyUnit, needed: Collection[str], machine: Machine) -> Mapping[str, str]:
    """Return the variables of a unit, and those that systemd gives to all units if it lacks a ``needed`` one."""
    if all(name in unit.environment for name in needed):
        return unit.environment
    return {**environment_in(machine.output_of("systemctl", "show-environment")), **unit.environment}


def _is_plain(unit: SymphonyUnit, command: Sequence[str], processes: Sequence[Process], machine: Machine) -> bool:
    """Tell whether the server gets ``command`` as it stands, with the host's paths and the unit's variables."""
    settings = unit.settings
    if settings.last("LoadState") in {"masked", "not-found"} or any(map(settings.last, _NOT_PLAIN)):
        return False
    line = settings.last("ExecStart").removeprefix("-")
    environment_files = settings.settings.get("EnvironmentFile", ())
    # ExecStartPre may generate a file in /run anew for each start
    is_generated = bool(settings.last("ExecStartPre")) and "/run/" in " ".join((*command, *environment_files))
    # ``command_of`` strips systemd's prefixes, `env` and `sh -c`
    is_launched = command_of(line) != split(line)
    has_late_variable = bool(variables_in(line) & _SET_BY_SYSTEMD - unit.environment.keys())
    # only systemd's own answer has `CanStart`, and its specifiers expanded
    texts = (line, unit.working_directory, settings.last("User"), *environment_files, *settings.words("Environment"))
    has_specifier = not settings.last("CanStart") and "%" in " ".join(texts)
    if is_generated or is_launched or has_late_variable or has_specifier:
        return False
    if not command or machine.is_absent(command[0]):
        return True
    # a wrapper can change the user, the directory, the arguments and the variables
    if machine.is_script(command[0]):
        starts_other_program = any(process.command[0] != command[0] for process in processes)
        return unit.program == "symphony" and not starts_other_program
    return is_server(command[0])


def _certain_part(declared: Invocation, written: Sequence[str], machine: Machine) -> Invocation:
    """Keep those arguments of a command that a wrapper can only pass on. ``written`` has its variables unexpanded."""
    if not is_server(declared.program) and not machine.is_script(declared.program):
        # the options of docker, su or flock are their own
        return replace(declared, config="", overrides=())
    config = config_option(written)
    is_fixed = config == declared.config and config.endswith("/nats.config") and not config.startswith("/run/")
    options = {Override(*option) for option in overriding_options(written)}
    overrides = tuple(override for override in declared.overrides if override in options)
    return replace(declared, config=config if is_fixed else "", overrides=overrides)


def _oldest_server(
    unit: SymphonyUnit, command: Sequence[str], processes: Sequence[Process], machine: Machine
) -> Process | None:
    """Return the server of a unit that has started first among the ``processes``, or ``None`` if none runs."""
    servers = [process for process in processes if _is_server_of(unit, command, process, machine)]
    return min(servers, key=lambda process: process.started_at or 0.0, default=None)


def _absent_paths(unit: SymphonyUnit, declared: Invocation, conditions: StartConditions) -> Iterator[str]:
    """Yield those of the unit's program, configuration and required working directory that do not exist."""
    is_direct = unit.settings.last("ExecStart").lstrip("@-:+!|'\"").startswith(declared.program)
    if declared.program and is_direct and conditions.lacks_program(declared.program):
        yield declared.program
    is_optional = unit.settings.last("WorkingDirectory").startswith("-")
    paths = [declared.config] if is_optional else [declared.config, declared.working_directory]
    yield from filter(conditions.lacks_for_command, paths)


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
        working_directory=posixpath.normpath(directory) if directory else "",
        user=(_user_name(user, machine) or user) if user.isdecimal() else user,
        overrides=tuple(Override(*option) for option in overriding_options(command)),
    )


def _user_name(number: str, machine: Machine) -> str:
    account = machine.account("passwd", number)
    return account.name if account is not None else ""


def _invocation_of_process(
    process: Process, declared: Invocation, unit: SymphonyUnit, machine: Machine
) -> Invocation | None:
    """Describe how a process was started. Where that is what the unit has ``declared``, it gets the same spelling."""
    entry = machine.files.entry(process.folder)
    if entry is None:
        return None
    directory = process.working_directory
    if directory and machine.is_same(machine.at(directory), machine.at(declared.working_directory)):
        directory = declared.working_directory
    has_dynamic_user = unit.settings.is_on("DynamicUser") and process.unit == unit.name
    user = declared.user if has_dynamic_user or entry.user == unit.user else str(entry.user)
    running = _invocation(process.command, directory, user, machine)
    has_same_config = machine.is_same(machine.at(running.config), machine.at(declared.config))
    return replace(running, config=declared.config) if has_same_config else running


def _is_server_of(unit: SymphonyUnit, command: Sequence[str], process: Process, machine: Machine) -> bool:
    """Tell whether a process runs in a unit or in its place. The program also has commands that are not a server."""
    if process.unit == unit.name:
        return True
    is_alike = bool(config_option(process.command)) or process.command[1:] == command[1:]
    is_on_host = bool(process.working_directory) and machine.is_same(process.sees("/"), machine.root)
    return is_alike and is_on_host and (unit.is_enabled or is_started_by_hand(process))


def is_started_by_hand(process: Process) -> bool:
    """Tell whether a process belongs to a login, and not to a service that supervises it."""
    return process.unit.partition("@")[0] in _LOGINS


def _is_edited_since(files: Sequence[Path], process: Process, machine: Machine) -> bool:
    """Tell whether one of some files was changed after a process started."""
    times = [machine.files.changed_at(file) or 0.0 for file in files]
    return process.started_at is not None and max(times) > process.started_at + _START_ERROR


def _data_owners(directories: Sequence[str], machine: Machine) -> dict[str, str]:
    """Return those directories that have the data of a node, each with its owner if that has a name."""
    owners: dict[str, str] = {}
    for directory in directories:
        for name in (ACCOUNTS, STORAGE):
            if entry := machine.files.entry(machine.at(directory) / name):
                owners.setdefault(directory, _user_name(str(entry.user), machine))
    return owners


def _variables(node: NodeDirectory, unit: SymphonyUnit, server: Process | None, machine: Machine) -> Iterator[Variable]:
    """Yield the variables that nats.config takes from the environment. Included files are not searched.

    Each tells whether the unit sets it, and whether the running process has another value. The value itself is
    recorded only for public settings.
    """
    content = machine.node_files.get(node.place, machine.files).read_file(node.nats_config, CONFIG_LIMIT)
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
    used = [
        (key, name) for key, name in unset_variables(tree) if name in unit.environment or name not in _SET_BY_SYSTEMD
    ]
    environment = _environment(unit, [name for _, name in used], machine)
    process_variables = machine.variables(server) if server is not None else {}
    is_config_edited = server is not None and _is_edited_since([node.nats_config], server, machine)
    words = " ".join(text_of(machine.files.read_file(file, CONFIG_LIMIT)) for file in unit.files).split()
    exported = {word.partition("=")[0] for before, word in pairwise(words) if before == "export"}
    for key, name in used:
        value = environment.get(name)
        is_changed = bool(process_variables) and process_variables.get(name) != value
        public_value = value if value and key in _PUBLIC_KEYS else ""
        is_new = is_config_edited and name not in process_variables
        yield Variable(name, key, value is not None, is_changed, public_value, is_new, name in exported)


def _refuse_include(path: str) -> bytes:
    raise OSError(path)
