"""What keeps systemd from starting a unit, whatever its program does."""

from __future__ import annotations

import stat
from collections.abc import Iterator
from typing import Final

from symphony_doctor.formats.services.systemd_unit import CREATED_BELOW, split
from symphony_doctor.model.instance import ObstacleKind, StartObstacle
from symphony_doctor.sources.discovery.systemd import SymphonyUnit, matching_files, show
from symphony_doctor.sources.host.machine import Machine

_OF_LOAD_STATE: Final = {
    "masked": ObstacleKind.MASKED,
    "not-found": ObstacleKind.NO_UNIT_FILE,
    "bad-setting": ObstacleKind.INVALID,
    "error": ObstacleKind.INVALID,
}
_COMMANDS: Final = ("ExecCondition", "ExecStartPre", "ExecStart", "ExecStartPost")
_PROGRAM_DIRECTORIES: Final = ("/usr/local/sbin", "/usr/local/bin", "/usr/sbin", "/usr/bin", "/sbin", "/bin")
_MOUNTED_PATHS: Final = ("ReadWritePaths", "ReadOnlyPaths", "InaccessiblePaths")
_PATH_TESTS: Final = (
    "PathExists", "PathIsDirectory", "PathIsMountPoint", "DirectoryNotEmpty", "FileNotEmpty", "FileIsExecutable",
)  # fmt: skip
"""The conditions and assertions that a path fails if it does not exist."""

_OWN_PATHS: Final = ("RootDirectory", "RootImage", "BindPaths", "BindReadOnlyPaths")
_ANY_EXECUTE: Final = stat.S_IXUSR | stat.S_IXGRP | stat.S_IXOTH


class StartConditions:
    """Compares what a unit needs with its host.

    ``is_doubtful`` means that the unit was changed since its last start, or that this start has failed. Otherwise
    that start is the better evidence for what the doctor cannot judge, such as a file that another unit creates.
    """

    def __init__(self, unit: SymphonyUnit, machine: Machine, *, is_doubtful: bool) -> None:
        self._settings = unit.settings
        self._machine = machine
        self._is_doubtful = is_doubtful

    def obstacles(self) -> Iterator[StartObstacle]:
        """Yield what keeps the unit from starting, apart from its user, its working directory and an absent program."""
        settings = self._settings
        commands = settings.settings.get("ExecStart", ())
        if kind := _OF_LOAD_STATE.get(settings.last("LoadState")):
            if kind is not ObstacleKind.INVALID or len(commands) == 1:
                yield StartObstacle(kind)
            elif commands:
                yield StartObstacle(ObstacleKind.SECOND_COMMAND, "ExecStart")
            return
        if settings.last("CanStart") == "no" or settings.is_on("RefuseManualStart"):
            yield StartObstacle(ObstacleKind.REFUSED, "RefuseManualStart")
        yield from self._required_units()
        yield from self._conditions()
        yield from self._files()
        yield from self._programs()
        for directive in ("Group", "SupplementaryGroups"):
            is_created = directive == "Group" and settings.is_on("DynamicUser")
            for group in settings.words(directive):
                if not is_created and "%" not in group and self._machine.account("group", group) is None:
                    yield StartObstacle(ObstacleKind.ABSENT, directive, group)

    def lacks_for_command(self, path: str) -> bool:
        """Tell whether a path will be absent where the commands of the unit run."""
        if any(map(self._settings.last, _OWN_PATHS)):
            return False
        for setting in CREATED_BELOW:
            for directory in self._settings.created_directories(setting):
                if "%" in directory or f"{directory}/".startswith(f"{path.rstrip('/')}/"):
                    return False
        return self._lacks(path)

    def _lacks(self, path: str) -> bool:
        # only the files of a unit have specifiers
        if not path.startswith("/") or "%" in path:
            return False
        may_be_made_anew = path.startswith(("/run/", "/var/run/")) and not self._is_doubtful
        return not may_be_made_anew and self._machine.is_absent(path)

    def _required_units(self) -> Iterator[StartObstacle]:
        directives: dict[str, str] = {}
        for directive in ("Requires", "Requisite", "BindsTo"):
            directives |= dict.fromkeys(self._settings.words(directive), directive)
        # every service requires these, which saves the question on most hosts
        names = [name for name in directives if not name.endswith((".slice", "sysinit.target", "-.mount"))]
        for required in show(self._machine, [name for name in names if "%" not in name]):
            name = required.last("Id")
            is_unloaded = required.last("LoadState") in _OF_LOAD_STATE
            if is_unloaded and name in directives and required.last("ActiveState") != "active":
                yield StartObstacle(ObstacleKind.UNLOADED, directives[name], name)

    def _conditions(self) -> Iterator[StartObstacle]:
        for test in _PATH_TESTS:
            for directive in (f"Condition{test}", f"Assert{test}"):
                for path in self._settings.settings.get(directive, ()):
                    if self._lacks(path):
                        yield StartObstacle(ObstacleKind.ABSENT, directive, path)
                    elif test == "PathExists" and path.startswith("!/") and self._blocks_by_existing(path[1:]):
                        yield StartObstacle(ObstacleKind.PRESENT, directive, path[1:])

    def _blocks_by_existing(self, path: str) -> bool:
        # the server itself may create the file, as a lock, and remove it at its stop
        return self._is_doubtful and self._machine.files.kind(self._machine.at(path)) is not None

    def _files(self) -> Iterator[StartObstacle]:
        """Yield the files that are missing. A leading dash makes one optional."""
        for pattern in self._settings.settings.get("EnvironmentFile", ()):
            folder, _, name = pattern.rpartition("/")
            has_other_wildcards = "*" in folder or "?" in pattern or "[" in pattern
            if not has_other_wildcards and name and self._lacks(matching_files(self._machine, pattern)[0]):
                yield StartObstacle(ObstacleKind.ABSENT, "EnvironmentFile", pattern)
        for directive in _MOUNTED_PATHS:
            for path in filter(self.lacks_for_command, self._settings.words(directive)):
                yield StartObstacle(ObstacleKind.ABSENT, directive, path)

    def _programs(self) -> Iterator[StartObstacle]:
        """Yield the programs that cannot run. systemd ignores the failure of one with a leading dash."""
        for directive in _COMMANDS:
            for line in self._settings.settings.get(directive, ()):
                word = next(iter(split(line)), "-")
                program = word.lstrip("@-:+!|")
                if "-" in word.removesuffix(program) or any(map(self._settings.last, _OWN_PATHS)):
                    continue
                if self._is_not_executable(program):
                    yield StartObstacle(ObstacleKind.NOT_EXECUTABLE, directive, program)
                elif directive != "ExecStart" and self.lacks_program(program):
                    yield StartObstacle(ObstacleKind.ABSENT, directive, program)

    def lacks_program(self, program: str) -> bool:
        """Tell whether systemd will not find a program. Some distributions search further directories."""
        if "/" in program:
            return self.lacks_for_command(program)
        is_absent = [self.lacks_for_command(f"{directory}/{program}") for directory in _PROGRAM_DIRECTORIES]
        return self._is_doubtful and all(is_absent)

    def _is_not_executable(self, program: str) -> bool:
        entry = self._machine.files.entry(self._machine.at(program)) if program.startswith("/") else None
        return entry is not None and not entry.mode & _ANY_EXECUTE
