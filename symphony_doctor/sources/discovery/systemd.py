"""The systemd units that start Symphony, and the directories that they and their drop-ins name."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from pathlib import Path, PurePosixPath

from msgspec import Struct
from msgspec.structs import replace

from symphony_doctor.formats.patterns import lazy_pattern
from symphony_doctor.formats.services.command_line import config_option, program_of
from symphony_doctor.formats.services.interpolation import variables_of
from symphony_doctor.formats.services.systemd_unit import UnitFile, command_of, parse, replace_specifiers, split
from symphony_doctor.model.evidence import Seen
from symphony_doctor.sources.discovery.search import SYMPHONY, directories_in
from symphony_doctor.sources.files.reading import text_of
from symphony_doctor.sources.host.machine import Machine

FOLDERS = (
    "/etc/systemd/system",
    "/run/systemd/system",
    "/usr/local/lib/systemd/system",
    "/usr/lib/systemd/system",
    "/lib/systemd/system",
)
"""The unit directories. A file in an earlier one hides a file with the same name in a later one."""

_TRUE = frozenset({"yes", "true", "on", "1"})
_MAX_FILE_BYTES = 256 * 1024
_MAX_ENTRIES = 20_000
_SERVICE = lazy_pattern(r"\w[^@]*(?:@(?P<instance>[^@]*))?\.service")
_USER_ID = lazy_pattern(r"[0-9]{1,10}")
_VARIABLE = lazy_pattern(r"\$(?:\{(\w+)\}|(\w+))")
_NOT_PLAIN = (
    "RootDirectory", "RootImage", "BindPaths", "BindReadOnlyPaths", "DynamicUser", "PAMName", "PassEnvironment",
)  # fmt: skip


class SymphonyUnit(Struct, frozen=True):
    """A unit that starts Symphony, with its candidate directories: best first, each with the setting that names it.

    ``environment`` has the variables that the unit sets. ``name`` is the unit name without ``.service``.
    """

    path: Path
    name: str
    instance: str | None
    directories: tuple[tuple[str, str], ...]
    environment: Mapping[str, str]
    working_directory: str = ""
    program: str = ""
    """the name of the program, without its directory"""
    user: int | None = None
    """the user that ``User`` names; ``None`` without that setting, or if /etc/passwd lacks the name"""
    has_other_rights: bool = False
    """it may use files of other owners, because it has capabilities or because systemd changes the owners"""
    may_use_common_directory: bool = False
    """its program may have the directory built in"""
    is_job: bool = False
    """it runs once and ends, as a backup does"""
    is_enabled: bool = False
    is_masked: bool = False
    files: tuple[Path, ...] = ()
    """the unit file, its drop-ins and its environment files"""
    command: tuple[str, ...] = ()
    user_name: str = ""
    needs_working_directory: bool = False
    """it fails without that directory, and does not create it"""
    is_plain: bool = False
    """systemd runs ``command`` itself, with the paths and the users of the host and only the variables of the unit"""


def units(machine: Machine) -> tuple[SymphonyUnit, ...]:
    """Return the systemd units of Symphony, those of a template once for each instance."""
    directories = _UnitDirectories(machine)
    running = {f"{process.unit}.service" for process in machine.processes() if process.unit}
    symphony_units = []
    for name, aliases in directories.services(running).items():
        unit = _read_if_symphony(machine, directories, name, aliases, runs_server=name in running)
        if unit is not None:
            symphony_units.append(unit)
    return tuple(symphony_units)


def _read_if_symphony(
    machine: Machine, directories: _UnitDirectories, name: str, aliases: list[str], *, runs_server: bool
) -> SymphonyUnit | None:
    """Read the service ``name``; ``None`` if it has no unit file, or is not Symphony's.

    A service is Symphony's if its name, an alias or its program says so. A service whose files only mention Symphony
    counts while a server runs in it, because its program is then a wrapper that starts Symphony.
    """
    file = directories.file_of(name)
    if file is None:
        return None
    # SYMPHONY is a pattern for the product's name
    has_symphony_name = any(map(SYMPHONY.search, (name, *aliases)))
    files = (file, *directories.drop_ins(name, aliases))
    texts = [_text(machine, path) for path in files]
    if not has_symphony_name and not any(map(SYMPHONY.search, texts)):
        return None  # skip the parsing, which would be slow for the hundreds of units of a machine
    settings = parse(texts)
    is_symphony = has_symphony_name or runs_server or _starts_symphony(machine, settings)
    if not is_symphony:
        return None
    is_enabled = not directories.enabled.isdisjoint((name, *aliases))
    is_masked = not texts[0]  # the unit file is empty, or a link to /dev/null
    return replace(_symphony_unit(machine, settings, files, name), is_enabled=is_enabled, is_masked=is_masked)


class _UnitDirectories:
    """The entries of the unit directories of a machine."""

    def __init__(self, machine: Machine) -> None:
        """List the unit directories. Of several files with one name, that in the earliest directory counts."""
        self._machine = machine
        self._entries = {folder: frozenset(_names(machine, folder)) for folder in map(machine.at, FOLDERS)}
        self._candidates: set[str] = set()
        self._files: dict[str, Path] = {}
        for folder, names in self._entries.items():
            self._candidates.update(name.removesuffix(".d") for name in machine.unit_candidates(folder))
            for name in names:
                self._files.setdefault(name, folder / name)
        self.enabled = _enabled_services(machine, self._entries)

    def services(self, running: Iterable[str]) -> dict[str, list[str]]:
        """Return the services that may be Symphony's, each with its aliases. A template counts by its instances."""
        # a service can be known from its file, its drop-in directory NAME.service.d, an enabling link or a process
        names = {*(entry.removesuffix(".d") for entry in self._files), *self.enabled, *running}
        aliases_by_service: dict[str, list[str]] = {}
        for name in sorted(names):
            match = _SERVICE.fullmatch(name)
            if match is None or match["instance"] == "":
                continue  # not a service, or a template without an instance
            # besides its name, the file of the service or of its template can make it a candidate
            mentions_symphony = SYMPHONY.search(name) or not self._candidates.isdisjoint((name, _template_of(name)))
            if mentions_symphony:
                canonical_name = self._canonical_name(name)
                aliases = aliases_by_service.setdefault(canonical_name, [])
                if name != canonical_name:
                    aliases.append(name)
        return aliases_by_service

    def file_of(self, name: str) -> Path | None:
        """Return the file of a service, or that of its template."""
        return self._files.get(name) or self._files.get(_template_of(name))

    def drop_ins(self, name: str, aliases: Iterable[str]) -> list[Path]:
        """Return the drop-ins of a service, sorted by file name across all folders."""
        paths_by_name: dict[str, Path] = {}
        for unit in filter(None, (name, *aliases, _template_of(name))):
            for folder, entries in self._entries.items():
                if f"{unit}.d" not in entries:
                    continue
                drop_in_folder = folder / f"{unit}.d"
                for file in _names(self._machine, drop_in_folder):
                    if file.endswith(".conf"):
                        paths_by_name.setdefault(file, drop_in_folder / file)
        return [paths_by_name[file] for file in sorted(paths_by_name)]

    def _canonical_name(self, name: str) -> str:
        """Return the service that an alias links to. journald and the cgroups know only that name."""
        file = self._files.get(name)
        entry = self._machine.files.entry(file) if file is not None else None
        target = PurePosixPath(entry.target).name if entry is not None else ""
        return target if target in self._files and not target.endswith("@.service") else name


def _template_of(name: str) -> str:
    """Return the template of an instance; empty for another service."""
    prefix, at_sign, _ = name.partition("@")
    return f"{prefix}@.service" if at_sign else ""


def _program(unit: UnitFile) -> str:
    commands = unit.settings.get("ExecStart", ())
    return PurePosixPath(program_of(command_of(commands[0]))).name if commands else ""


def _starts_symphony(machine: Machine, unit: UnitFile) -> bool:
    """Tell whether the program of a unit is Symphony, or probably was before it went missing."""
    return SYMPHONY.search(_program(unit)) is not None or _has_lost_program(machine, unit)


def _has_lost_program(machine: Machine, unit: UnitFile) -> bool:
    """Tell whether a unit looks like that of a node, except that its program is missing."""
    command = command_of(unit.last("ExecStart"))
    if not command:
        return SYMPHONY.search(unit.last("WorkingDirectory")) is not None
    return config_option(command).endswith("nats.config") and not machine.files.exists(machine.at(command[0]))


def _enabled_services(machine: Machine, entries: Mapping[Path, Iterable[str]]) -> set[str]:
    """Return the services in .wants and .requires directories. Instances of templates appear only there."""
    services: set[str] = set()
    for folder, names in entries.items():
        for name in names:
            if name.endswith((".wants", ".requires")):
                services.update(unit for unit in _names(machine, folder / name) if unit.endswith(".service"))
    return services


def _symphony_unit(machine: Machine, unit: UnitFile, files: tuple[Path, ...], name: str) -> SymphonyUnit:
    """Describe the service ``name`` from its settings, with systemd's specifiers such as ``%i`` expanded.

    ``files`` are the unit file and its drop-ins, from which ``unit`` was parsed. In the result, ``is_plain`` means
    that systemd runs ``command`` as it stands. ``is_job`` marks a unit that runs once and ends.
    ``may_use_common_directory`` means that its program may have the directory built in.
    """
    stem = name.removesuffix(".service")
    # in symphony@node1.service, the instance is node1
    instance = stem.partition("@")[2] or None
    home = _home(machine, unit.last("User") or "root")
    specifiers = _specifiers(name, home)

    def expand(text: str) -> str:
        return replace_specifiers(text, specifiers)

    working_directory = _working_directory(unit, home, expand)
    # a leading dash marks a file as optional
    environment_files = [machine.at(expand(file).lstrip("-")) for file in unit.words("EnvironmentFile")]
    variables = _environment(machine, unit, expand)
    program = _program(unit)
    user = expand(unit.last("User"))

    command = _plain_command(unit, variables, expand)
    return SymphonyUnit(
        path=files[0],
        name=stem,
        instance=instance,
        directories=tuple(_candidate_directories(unit, working_directory, variables, expand)),
        environment=variables,
        working_directory=working_directory or "",
        program=program,
        user=_user_id(machine, user),
        has_other_rights=_has_other_rights(unit),
        may_use_common_directory=stem == "symphony" or _starts_bare_symphony(unit, program, instance),
        is_job=_runs_once(unit),
        files=(*files, *environment_files),
        command=command or (),
        user_name=user,
        needs_working_directory=_needs_working_directory(unit),
        is_plain=command is not None and not _has_unknown_specifier(*command, working_directory, *environment_files),
    )


def _working_directory(unit: UnitFile, home: str | None, expand: Callable[[str], str]) -> str | None:
    """Return the ``WorkingDirectory`` of a unit; ``None`` if it sets none.

    A leading dash only marks the directory as optional, and ``~`` stands for the ``home`` of the unit's user.
    """
    directory = expand(unit.last("WorkingDirectory").lstrip("-")) or None
    return home if directory == "~" else directory


def _starts_bare_symphony(unit: UnitFile, program: str, instance: str | None) -> bool:
    """Tell whether a unit starts Symphony without an instance, a path or a variable that could select a directory."""
    arguments = command_of(unit.last("ExecStart"))[1:]
    may_name_path = any("/" in argument or "$" in argument for argument in arguments)
    return program == "symphony" and instance is None and not may_name_path


def _runs_once(unit: UnitFile) -> bool:
    return unit.last("Type") == "oneshot" and unit.last("RemainAfterExit").lower() not in _TRUE


def _needs_working_directory(unit: UnitFile) -> bool:
    """Tell whether the WorkingDirectory must exist: no leading dash makes it optional, and systemd cannot create it."""
    creates_directory = bool(unit.last("StateDirectory") or unit.last("RuntimeDirectory"))
    return unit.last("WorkingDirectory").startswith("/") and not creates_directory


def _has_unknown_specifier(*expanded_values: str | Path | None) -> bool:
    """Tell whether any value still contains a ``%`` after the known specifiers were expanded."""
    return any("%" in str(value) for value in expanded_values)


def _specifiers(name: str, home: str | None) -> dict[str, str]:
    """Return the values of systemd's specifiers for a service, by their letter. ``home`` is that of its user."""
    stem = name.removesuffix(".service")
    prefix, _, instance = stem.partition("@")
    specifiers = {
        "i": instance, "I": instance, "p": prefix, "n": name, "N": stem,
        "S": "/var/lib", "E": "/etc", "t": "/run", "%": "%",
    }  # fmt: skip
    if home is not None:
        specifiers["h"] = home
    return specifiers


def _plain_command(
    unit: UnitFile, variables: Mapping[str, str], expand_specifiers: Callable[[str], str]
) -> tuple[str, ...] | None:
    """Return the command in ExecStart with its variables replaced; ``None`` if the unit alone does not decide it."""
    line = expand_specifiers(unit.last("ExecStart"))
    if _depends_on_more_than_unit(unit, line, variables):
        return None
    command: list[str] = []
    for argument in split(line):
        expanded = _expand_variables(argument, variables)
        # systemd splits the value of $NAME, but not that of ${NAME}
        if argument.startswith("$") and "{" not in argument:
            command += split(expanded)
        else:
            command.append(expanded)
    return tuple(command)


def _depends_on_more_than_unit(unit: UnitFile, line: str, variables: Mapping[str, str]) -> bool:
    """Tell whether the process may start with other arguments or files than the ExecStart ``line`` shows."""
    has_unknown_variable = any((braced or bare) not in variables for braced, bare in _VARIABLE.findall(line))
    # ExecStartPre may generate a file in /run anew for each start
    is_generated = bool(unit.last("ExecStartPre")) and "/run/" in " ".join((line, *unit.words("EnvironmentFile")))
    # ``command_of`` strips systemd's prefixes, `env` and `sh -c`, so it differs from a plain split if there are any
    is_wrapped = command_of(line) != split(line)
    # settings such as RootDirectory, BindPaths or DynamicUser change the paths, users or variables of the process
    has_special_surroundings = any(map(unit.last, _NOT_PLAIN))
    return has_unknown_variable or is_generated or is_wrapped or has_special_surroundings


def _expand_variables(text: str, variables: Mapping[str, str]) -> str:
    """Replace ``$NAME`` and ``${NAME}`` in a text. An unknown variable is empty."""
    return _VARIABLE.sub(lambda match: variables.get(match[1] or match[2], ""), text)


def _has_other_rights(unit: UnitFile) -> bool:
    capabilities = " ".join(unit.words("AmbientCapabilities")).upper()
    is_dynamic = unit.last("DynamicUser").lower() in _TRUE
    return is_dynamic or "CAP_DAC_OVERRIDE" in capabilities or "~" in capabilities


def _candidate_directories(
    unit: UnitFile, working_directory: str | None, variables: Mapping[str, str], expand_specifiers: Callable[[str], str]
) -> Iterator[tuple[str, str]]:
    """Yield the directories that may have a unit's configuration, best first, each with the setting that names it.

    ``variables`` are the unit's environment. ``expand_specifiers`` replaces those of systemd, such as ``%i``.
    """
    for line in unit.settings.get("ExecStart", ()):
        command = [_expand_variables(expand_specifiers(argument), variables) for argument in command_of(line)]
        for directory in directories_in(command[1:], working_directory):
            yield directory, "named in ExecStart"
    if working_directory is not None:
        yield working_directory, "WorkingDirectory"
    # the value of a variable can be a path too; there is no base for a relative one
    for directory in directories_in(list(variables.values()), None):
        yield directory, "Environment"
    for setting, base in (("StateDirectory", "/var/lib"), ("ConfigurationDirectory", "/etc")):
        for value in unit.words(setting):
            # a value is NAME or NAME:SYMLINK, relative to the base
            name, _, _ = expand_specifiers(value).partition(":")
            yield f"{base}/{name}", setting


def _environment(machine: Machine, unit: UnitFile, expand_specifiers: Callable[[str], str]) -> dict[str, str]:
    """Return the variables of a unit. ``EnvironmentFile`` overrides ``Environment``."""
    variables = {}
    for assignment in map(expand_specifiers, unit.words("Environment")):
        name, equals, value = assignment.partition("=")
        if equals:
            variables[name] = value
    for file in map(expand_specifiers, unit.words("EnvironmentFile")):
        variables |= variables_of(_text(machine, machine.at(file.lstrip("-"))))
    return variables


def _home(machine: Machine, user: str) -> str | None:
    return _passwd_field(machine, user, 5) or None


def _user_id(machine: Machine, user: str) -> int | None:
    number = user if not user or user.isdecimal() else _passwd_field(machine, user, 2)
    return int(number) if _USER_ID.fullmatch(number) else None


def user_name(machine: Machine, number: str) -> str:
    """Return the name of the user with a number; empty if /etc/passwd lacks it."""
    return _passwd_field(machine, number, 0, key_index=2)


def _passwd_field(machine: Machine, user: str, index: int, key_index: int = 0) -> str:
    """Return field ``index`` of the line of /etc/passwd whose field ``key_index`` is ``user``; empty without one."""
    lines = _text(machine, machine.at("/etc/passwd")).splitlines()
    rows = (line.split(":") for line in lines)
    return next((row[index] for row in rows if len(row) > max(index, key_index) and row[key_index] == user), "")


def _names(machine: Machine, folder: Path) -> Iterable[str]:
    listing = machine.files.list_directory(folder, _MAX_ENTRIES)
    return listing.value if isinstance(listing, Seen) else ()


def _text(machine: Machine, file: Path) -> str:
    return text_of(machine.files.read_file(file, _MAX_FILE_BYTES))
