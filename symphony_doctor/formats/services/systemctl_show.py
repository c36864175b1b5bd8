"""The output of ``systemctl show``, converted to the directives of a unit file.

systemd has merged the drop-ins and expanded the specifiers. Variables in a command are expanded only at its start.
"""

from __future__ import annotations

import shlex
from typing import Final

from symphony_doctor.formats.patterns import lazy_pattern
from symphony_doctor.formats.services.systemd_unit import UnitSettings, split

STOPS_SPREAD_TO: Final = ("RequiredBy", "RequisiteOf", "BoundBy", "ConsistsOf", "PropagatesStopTo")
"""The properties with the units that systemd stops together with a unit, and does not start with it."""

PROPERTIES: Final = (
    "Id", "Names", "LoadState", "ActiveState", "Result", "CanStart", "NeedDaemonReload", "FragmentPath", "DropInPaths",
    "Transient", "StartLimitIntervalUSec", "Requires", "Requisite", "BindsTo", *STOPS_SPREAD_TO,
    "Type", "RemainAfterExit", "ExecCondition", "ExecStartPre", "ExecStart", "ExecStartPost",
    "User", "Group", "SupplementaryGroups", "DynamicUser", "AmbientCapabilities", "PAMName",
    "Environment", "EnvironmentFiles", "PassEnvironment", "WorkingDirectory", "RootDirectory", "RootImage",
    "BindPaths", "BindReadOnlyPaths", "ReadWritePaths", "ReadOnlyPaths", "InaccessiblePaths",
    "StateDirectory", "ConfigurationDirectory", "RuntimeDirectory", "LogsDirectory", "CacheDirectory",
)  # fmt: skip

_TEXTS: Final = frozenset({"Id", "FragmentPath", "StartLimitIntervalUSec", "RootDirectory", "RootImage"})
"""The properties that are printed as they are, although they can contain spaces or backslashes."""

_COMMAND = lazy_pattern(r"\{ path=(.*?) ; argv\[\]=(.*)")
_WORD = lazy_pattern(r'"((?:\\.|[^"\\])*)"?|(\S+)')
_ESCAPE = lazy_pattern(r"\\(.)")
_ESCAPED: Final = {"n": "\n", "t": "\t"}


def loaded_units(output: str) -> list[UnitSettings]:
    """Return the settings of each unit in the output; none if it is not systemd's."""
    units = []
    for block in output.split("\n\n"):
        settings: dict[str, list[str]] = {}
        for line in block.split("\n"):
            name, _, value = line.partition("=")
            if value:
                directive = "EnvironmentFile" if name == "EnvironmentFiles" else name
                settings.setdefault(directive, []).append(_as_written(directive, value))
        if "Id" in settings and "LoadState" in settings:
            units.append(UnitSettings({key: tuple(values) for key, values in settings.items()}))
    return units


def _as_written(directive: str, value: str) -> str:
    """Return a property as a unit file has it, where a leading dash makes a command or a path optional."""
    if command := _COMMAND.match(value):
        arguments, _, state = command[2].partition(" ; ignore_errors=")
        words = [command[1], *arguments.removeprefix(command[1]).split(" ")[1:]]
        return ("-" if state.startswith("yes") else "") + shlex.join(words)
    if directive == "EnvironmentFile":
        path, _, state = value.partition(" (ignore_errors=")
        return ("-" if state.startswith("yes") else "") + path
    if directive == "WorkingDirectory":
        return f"-{value[1:]}" if value.startswith("!") else value
    if directive in _TEXTS:
        return value
    return shlex.join(bare or _unescape(quoted) for quoted, bare in _WORD.findall(value))


def _unescape(text: str) -> str:
    return _ESCAPE.sub(lambda match: _ESCAPED.get(match[1], match[1]), text)


def completed(loaded: UnitSettings, written: UnitSettings) -> UnitSettings:
    """Add to a loaded unit what only its files tell: its conditions, and the quotes and prefixes in ExecStart."""
    if loaded.last("LoadState") != "loaded":
        # systemd has stopped reading at the mistake
        return UnitSettings({**loaded.settings, **written.settings, "LoadState": loaded.settings["LoadState"]})
    settings = dict(loaded.settings)
    settings |= {key: values for key, values in written.settings.items() if key.startswith(("Condition", "Assert"))}
    written_line = written.last("ExecStart")
    prefixes = written_line.removesuffix(written_line.lstrip("@-:+!|"))
    commands = []
    for line in loaded.settings.get("ExecStart", ()):
        text = "\0".join(split(line.removeprefix("-")))
        for argument in split(written_line):
            text = text.replace(argument.replace(" ", "\0"), argument)
        commands.append(prefixes + shlex.join(text.split("\0")))
    return UnitSettings({**settings, "ExecStart": tuple(commands)})
