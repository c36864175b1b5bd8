"""The systemd units that start Symphony, as systemd has loaded them, and the directories that they name."""

from __future__ import annotations

import posixpath
from collections.abc import Collection, Iterator, Mapping
from fnmatch import fnmatchcase
from itertools import filterfalse
from pathlib import Path, PurePosixPath
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from symphony_doctor.formats.services.command_line import config_option, program_of
from symphony_doctor.formats.services.systemctl_show import PROPERTIES, STOPS_SPREAD_TO, completed, loaded_units
from symphony_doctor.formats.services.systemd_unit import UnitSettings, command_of, environment_in, expand_variables
from symphony_doctor.model.evidence import Seen
from symphony_doctor.sources.discovery.search import SYMPHONY, directories_in
from symphony_doctor.sources.discovery.unit_files import UnitFiles
from symphony_doctor.sources.host.machine import Machine

_MAX_ENTRIES: Final = 1000


class SymphonyUnit(Struct, frozen=True):
    """A unit that starts Symphony, with its candidate directories: best first, each with the setting that names it.

    ``environment`` has the variables that the unit sets. ``name`` is the unit name without ``.service``.
    """

    path: Path
    name: str
    instance: str | None
    settings: UnitSettings
    directories: tuple[tuple[str, str], ...]
    environment: Mapping[str, str]
    files: tuple[Path, ...]
    """the unit file, its drop-ins and its environment files"""
    working_directory: str
    program: str
    """the name of the program, without its directory"""
    user: int | None
    """the user that ``User`` names; ``None`` without that setting, or if the host does not know the name"""
    has_other_rights: bool
    """it may use files of other owners, because it has capabilities or because systemd changes the owners"""
    may_use_common_directory: bool
    """its program may have the directory built in"""
    is_enabled: bool = False
    pending: SymphonyUnit | None = None
    """the unit as its files define it, if systemd has not loaded them since their last change"""

    @property
    def is_job(self) -> bool:
        """Tell whether the unit runs once and ends, as a backup does."""
        return self.settings.last("Type") == "oneshot" and not self.settings.is_on("RemainAfterExit")

    @property
    def is_masked(self) -> bool:
        """Tell whether the unit file is empty, or a link to /dev/null."""
        return self.settings.last("LoadState") == "masked"


def show(machine: Machine, names: Collection[str]) -> list[UnitSettings]:
    """Return some units as systemd has loaded them; none if no systemd responds."""
    if not machine.files.exists(machine.at("/run/systemd/private")) or not names:
        return []
    properties = ",".join(PROPERTIES)
    return loaded_units(machine.output_of("systemctl", "show", f"--property={properties}", "--", *sorted(names)))


def units(machine: Machine) -> tuple[SymphonyUnit, ...]:
    """Return the systemd units of Symphony, those of a template once for each instance."""
    unit_files = UnitFiles(machine)
    running = {f"{process.unit}.service" for process in machine.processes() if process.unit}
    candidates = unit_files.candidates(running)
    loaded = show(machine, candidates)

    found: dict[str, SymphonyUnit] = {}
    for settings in loaded or map(unit_files.read, candidates):
        name = settings.last("Id")
        names = (name, *settings.words("Names"))
        if settings.last("LoadState") == "not-found":
            # a server can outlive the file of its unit
            is_symphony = bool(loaded) and name in running
        else:
            # if a server runs in a service that only mentions Symphony, its program is a wrapper
            runs_wrapper = name in running and unit_files.mention_symphony(name)
            is_symphony = runs_wrapper or any(map(SYMPHONY.search, names)) or _starts_symphony(machine, settings)
        if not is_symphony or settings.is_on("Transient"):
            continue  # a unit of systemd-run has nothing to start once it has stopped
        unit = _loaded_unit(machine, settings, unit_files) if loaded else _symphony_unit(machine, settings)
        found[name] = replace(unit, is_enabled=not unit_files.enabled.isdisjoint(names))
    return tuple(found[name] for name in sorted(found))


def dependent_units(machine: Machine, unit: SymphonyUnit) -> tuple[str, ...]:
    """Return the active units that systemd stops together with a unit, also through each other."""
    asked = {unit.settings.last("Id")}
    active: list[str] = []
    reached = [unit.settings]
    while reached:
        names: set[str] = set()
        for settings in reached:
            names.update(*map(settings.words, STOPS_SPREAD_TO))
        reached = [settings for settings in show(machine, names - asked) if settings.last("ActiveState") == "active"]
        asked |= names
        active += (settings.last("Id") for settings in reached)
    return tuple(active)


def _loaded_unit(machine: Machine, loaded: UnitSettings, unit_files: UnitFiles) -> SymphonyUnit:
    """Describe a unit as systemd has loaded it, and also as its files define it if they have changed since."""
    loaded_paths = _unit_paths(loaded)
    written = unit_files.read(loaded.last("Id"), loaded_paths)
    unit = _symphony_unit(machine, completed(loaded, written))
    # systemd 252 does not notice a file in a directory that was created after it has loaded the unit
    has_new_file = any(path.startswith("/etc/") and path not in loaded_paths for path in _unit_paths(written))
    is_outdated = loaded.is_on("NeedDaemonReload") or has_new_file
    return replace(unit, pending=_symphony_unit(machine, written)) if is_outdated else unit


def _unit_paths(settings: UnitSettings) -> list[str]:
    """Return the paths of a unit's file and its drop-ins. Without a file, it is the path where one belongs."""
    unit_file = settings.last("FragmentPath") or f"/etc/systemd/system/{settings.last('Id')}"
    return [unit_file, *settings.words("DropInPaths")]


def _program(settings: UnitSettings) -> str:
    commands = settings.settings.get("ExecStart", ())
    return PurePosixPath(program_of(command_of(commands[0]))).name if commands else ""


def _starts_symphony(machine: Machine, settings: UnitSettings) -> bool:
    """Tell whether the program of a unit is Symphony, or probably was before it went missing."""
    if SYMPHONY.search(_program(settings)):
        return True
    command = command_of(settings.last("ExecStart"))
    if not command:
        return SYMPHONY.search(settings.last("WorkingDirectory")) is not None
    return config_option(command).endswith("nats.config") and not machine.files.exists(machine.at(command[0]))


def _symphony_unit(machine: Machine, settings: UnitSettings) -> SymphonyUnit:
    name = settings.last("Id").removesuffix(".service")
    # in symphony@node1.service, the instance is node1
    instance = name.partition("@")[2] or None
    account = machine.account("passwd", settings.last("User") or "root")
    # a leading dash marks a path as optional
    working_directory = settings.last("WorkingDirectory").removeprefix("-")
    if working_directory == "~":
        working_directory = account.home if account else ""

    environment_files: list[str] = []
    for pattern in settings.settings.get("EnvironmentFile", ()):
        environment_files += matching_files(machine, pattern.removeprefix("-"))
    assignments = (word.partition("=") for word in settings.words("Environment"))
    variables = {variable: value for variable, equals, value in assignments if equals}
    for file in environment_files:
        variables |= environment_in(machine.text(file))

    program = _program(settings)
    arguments = command_of(settings.last("ExecStart"))[1:]
    may_name_path = any("/" in argument or "$" in argument for argument in arguments)
    starts_bare_symphony = program == "symphony" and instance is None and not may_name_path
    capabilities = settings.last("AmbientCapabilities").lower()
    files = tuple(map(machine.at, (*_unit_paths(settings), *filterfalse(machine.is_absent, environment_files))))
    return SymphonyUnit(
        path=files[0],
        name=name,
        instance=instance,
        settings=settings,
        directories=tuple(_candidate_directories(settings, working_directory or None, variables)),
        environment=variables,
        files=files,
        working_directory=working_directory,
        program=program,
        user=account.number if account and settings.last("User") else None,
        has_other_rights=settings.is_on("DynamicUser") or "cap_dac_override" in capabilities or "~" in capabilities,
        may_use_common_directory=name == "symphony" or starts_bare_symphony,
    )


def matching_files(machine: Machine, pattern: str) -> list[str]:
    """Return the files of an ``EnvironmentFile`` whose name has wildcards; else, or if none matches, the pattern."""
    folder, name_pattern = posixpath.split(pattern)
    listing = machine.files.list_directory(machine.at(folder), _MAX_ENTRIES) if "*" in name_pattern else None
    names = listing.value if isinstance(listing, Seen) else ()
    return [f"{folder}/{name}" for name in names if fnmatchcase(name, name_pattern)] or [pattern]


def _candidate_directories(
    settings: UnitSettings, working_directory: str | None, variables: Mapping[str, str]
) -> Iterator[tuple[str, str]]:
    """Yield the directories that may have a unit's configuration, best first, each with the setting that names it."""
    for line in settings.settings.get("ExecStart", ()):
        command = expand_variables(command_of(line), variables)
        for directory in directories_in(command[1:], working_directory):
            yield directory, "named in ExecStart"
    if working_directory is not None:
        yield working_directory, "WorkingDirectory"
    # the value of a variable can be a path too; there is no base for a relative one
    for directory in directories_in(list(variables.values()), None):
        yield directory, "Environment"
    for setting in ("StateDirectory", "ConfigurationDirectory"):
        for directory in settings.created_directories(setting):
            yield directory, setting
