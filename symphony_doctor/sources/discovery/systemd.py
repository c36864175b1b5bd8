"""The systemd units that start Symphony, and the directories that they and their drop-ins name."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from pathlib import Path, PurePosixPath

from msgspec import Struct
from msgspec.structs import replace

from symphony_doctor.formats.patterns import lazy_pattern
from symphony_doctor.formats.services.command_line import config_option, program_of
from symphony_doctor.formats.services.interpolation import variables_of
from symphony_doctor.formats.services.systemd_unit import Unit, command_of, parse, specified, split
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
_LIMIT = 256 * 1024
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
    """Return the units of Symphony, those of a template once for each instance.

    A unit is Symphony's by its name, an alias or its program. One that only mentions Symphony counts while a server
    runs in it: its program is then a wrapper.
    """
    directories = _UnitDirectories(machine)
    running = {f"{process.unit}.service" for process in machine.processes() if process.unit}
    found: list[SymphonyUnit] = []
    for name, aliases in directories.services(running).items():
        file = directories.file_of(name)
        if file is None:
            continue
        is_named = any(map(SYMPHONY.search, (name, *aliases)))
        files = (file, *directories.drop_ins(name, aliases))
        texts = [_text(machine, part) for part in files]
        if not is_named and not any(map(SYMPHONY.search, texts)):
            continue  # a machine has hundreds of units, and splitting their commands takes most of the time
        settings = parse(texts)
        if is_named or name in running or SYMPHONY.search(_program(settings)) or _has_lost_program(machine, settings):
            is_enabled = not directories.enabled.isdisjoint((name, *aliases))
            found.append(replace(_unit(machine, settings, files, name), is_enabled=is_enabled, is_masked=not texts[0]))
    return tuple(found)


class _UnitDirectories:
    """The entries of the unit directories of a machine."""

    def __init__(self, machine: Machine) -> None:
        self._machine = machine
        self._entries = {folder: frozenset(_names(machine, folder)) for folder in map(machine.at, FOLDERS)}
        self._candidates: set[str] = set()
        self._files: dict[str, Path] = {}
        for folder, names in self._entries.items():
            self._candidates.update(name.removesuffix(".d") for name in machine.unit_candidates(folder))
            for name in names:
                self._files.setdefault(name, folder / name)
        self.enabled = _enabled(machine, self._entries)

    def services(self, running: Iterable[str]) -> dict[str, list[str]]:
        """Return the services that may be Symphony's, each with its aliases. A template counts by its instances."""
        aliases: dict[str, list[str]] = {}
        for name in sorted({*(entry.removesuffix(".d") for entry in self._files), *self.enabled, *running}):
            match = _SERVICE.fullmatch(name)
            if match is None or match["instance"] == "":
                continue
            if SYMPHONY.search(name) or not self._candidates.isdisjoint((name, _template_of(name))):
                own_name = self._own_name(name)
                aliases.setdefault(own_name, []).extend([name] if name != own_name else [])
        return aliases

    def file_of(self, name: str) -> Path | None:
        """Return the file of a service, or that of its template."""
        return self._files.get(name) or self._files.get(_template_of(name))

    def drop_ins(self, name: str, aliases: Iterable[str]) -> list[Path]:
        """Return the drop-ins of a service, sorted by file name across all folders."""
        found: dict[str, Path] = {}
        for unit in filter(None, (name, *aliases, _template_of(name))):
            for folder, names in self._entries.items():
                for file in _names(self._machine, folder / f"{unit}.d") if f"{unit}.d" in names else ():
                    if file.endswith(".conf"):
                        found.setdefault(file, folder / f"{unit}.d" / file)
        return [found[file] for file in sorted(found)]

    def _own_name(self, name: str) -> str:
        """Return the service that an alias links to. journald and the cgroups know only that name."""
        file = self._files.get(name)
        entry = self._machine.files.entry(file) if file is not None else None
        target = PurePosixPath(entry.target).name if entry is not None else ""
        return target if target in self._files and not target.endswith("@.service") else name


def _template_of(name: str) -> str:
    """Return the template of an instance; empty for another service."""
    prefix, at, _ = name.partition("@")
    return f"{prefix}@.service" if at else ""


def _program(unit: Unit) -> str:
    commands = unit.settings.get("ExecStart", ())
    return PurePosixPath(program_of(command_of(commands[0]))).name if commands else ""


def _has_lost_program(machine: Machine, unit: Unit) -> bool:
    """Tell whether a unit looks like that of a node, except that its program is missing."""
    words = command_of(unit.last("ExecStart"))
    if not words:
        return SYMPHONY.search(unit.last("WorkingDirectory")) is not None
    return config_option(words).endswith("nats.config") and not machine.files.exists(machine.at(words[0]))


def _enabled(machine: Machine, entries: Mapping[Path, Iterable[str]]) -> set[str]:
    """Return the services in .wants and .requires directories. Instances of templates appear only there."""
    return {
        name
        for folder, names in entries.items()
        for wants in names
        if wants.endswith((".wants", ".requires"))
        for name in _names(machine, folder / wants)
        if name.endswith(".service")
    }


def _unit(machine: Machine, unit: Unit, files: tuple[Path, ...], name: str) -> SymphonyUnit:
    stem = name.removesuffix(".service")
    instance = stem.partition("@")[2] or None
    specifiers = {
        "i": instance or "", "I": instance or "", "p": stem.partition("@")[0], "n": name, "N": stem,
        "S": "/var/lib", "E": "/etc", "t": "/run", "%": "%",
    }  # fmt: skip
    home = _home(machine, unit.last("User") or "root")
    if home is not None:
        specifiers["h"] = home

    def read(text: str) -> str:
        return specified(text, specifiers)

    working = read(unit.last("WorkingDirectory").lstrip("-")) or None
    working = home if working == "~" else working
    variables = _environment(machine, unit, read)

    directories = tuple(_directories(unit, working, variables, read))
    program = _program(unit)
    names_path = any("/" in word or "$" in word for word in command_of(unit.last("ExecStart"))[1:])
    command = _plain_command(unit, variables, read)
    environment_files = [machine.at(read(file).lstrip("-")) for file in unit.words("EnvironmentFile")]
    creates_directory = bool(unit.last("StateDirectory") or unit.last("RuntimeDirectory"))
    return SymphonyUnit(
        path=files[0],
        name=stem,
        instance=instance,
        directories=directories,
        environment=variables,
        working_directory=working or "",
        program=program,
        user=_user_id(machine, read(unit.last("User"))),
        has_other_rights=_has_other_rights(unit),
        may_use_common_directory=stem == "symphony" or (program == "symphony" and instance is None and not names_path),
        is_job=unit.last("Type") == "oneshot" and unit.last("RemainAfterExit").lower() not in _TRUE,
        files=(*files, *environment_files),
        command=command or (),
        user_name=read(unit.last("User")),
        needs_working_directory=unit.last("WorkingDirectory").startswith("/") and not creates_directory,
        is_plain=command is not None and "%" not in " ".join((*command, working or "", *map(str, environment_files))),
    )


def _plain_command(unit: Unit, variables: Mapping[str, str], read: Callable[[str], str]) -> tuple[str, ...] | None:
    """Return the command in ExecStart with its variables replaced; ``None`` if the unit alone does not decide it."""
    line = read(unit.last("ExecStart"))
    has_unknown_variable = any((braced or bare) not in variables for braced, bare in _VARIABLE.findall(line))
    is_generated = bool(unit.last("ExecStartPre")) and "/run/" in " ".join((line, *unit.words("EnvironmentFile")))
    if has_unknown_variable or is_generated or command_of(line) != split(line) or any(map(unit.last, _NOT_PLAIN)):
        return None
    words: list[str] = []
    for word in split(line):
        expanded = _VARIABLE.sub(lambda match: variables.get(match[1] or match[2], ""), word)
        # systemd splits the value of $NAME, but not that of ${NAME}
        words += split(expanded) if word.startswith("$") and "{" not in word else [expanded]
    return tuple(words)


def _has_other_rights(unit: Unit) -> bool:
    capabilities = " ".join(unit.words("AmbientCapabilities")).upper()
    is_dynamic = unit.last("DynamicUser").lower() in _TRUE
    return is_dynamic or "CAP_DAC_OVERRIDE" in capabilities or "~" in capabilities


def _directories(
    unit: Unit, working: str | None, variables: Mapping[str, str], read: Callable[[str], str]
) -> Iterator[tuple[str, str]]:
    def expanded(word: str) -> str:
        return _VARIABLE.sub(lambda match: variables.get(match[1] or match[2], ""), read(word))

    for value in unit.settings.get("ExecStart", ()):
        words = [expanded(word) for word in command_of(value)]
        yield from ((each, "named in ExecStart") for each in directories_in(words[1:], working))
    if working is not None:
        yield working, "WorkingDirectory"
    yield from ((each, "Environment") for each in directories_in(list(variables.values()), None))
    for key, base in (("StateDirectory", "/var/lib"), ("ConfigurationDirectory", "/etc")):
        yield from ((f"{base}/{read(word).partition(':')[0]}", key) for word in unit.words(key))


def _environment(machine: Machine, unit: Unit, read: Callable[[str], str]) -> dict[str, str]:
    """Return the variables of a unit. ``EnvironmentFile`` overrides ``Environment``."""
    found = dict(each.partition("=")[::2] for each in map(read, unit.words("Environment")) if "=" in each)
    for file in map(read, unit.words("EnvironmentFile")):
        found |= variables_of(_text(machine, machine.at(file.lstrip("-"))))
    return found


def _home(machine: Machine, user: str) -> str | None:
    return _passwd_field(machine, user, 5) or None


def _user_id(machine: Machine, user: str) -> int | None:
    number = user if not user or user.isdecimal() else _passwd_field(machine, user, 2)
    return int(number) if _USER_ID.fullmatch(number) else None


def user_name(machine: Machine, number: str) -> str:
    """Return the name of the user with a number; empty if /etc/passwd lacks it."""
    return _passwd_field(machine, number, 0, key_index=2)


def _passwd_field(machine: Machine, user: str, index: int, key_index: int = 0) -> str:
    lines = _text(machine, machine.at("/etc/passwd")).splitlines()
    rows = (line.split(":") for line in lines)
    return next((row[index] for row in rows if len(row) > max(index, key_index) and row[key_index] == user), "")


def _names(machine: Machine, folder: Path) -> Iterable[str]:
    found = machine.files.list_directory(folder, _MAX_ENTRIES)
    return found.value if isinstance(found, Seen) else ()


def _text(machine: Machine, file: Path) -> str:
    return text_of(machine.files.read_file(file, _LIMIT))
