"""The caller of sudo, and the sudo process that started the doctor."""

from __future__ import annotations

import contextlib
import os
import pwd
import stat
from collections.abc import Mapping
from functools import cache
from pathlib import Path
from typing import Final

from msgspec import Struct

_SHELLS: Final = frozenset({"ash", "bash", "csh", "dash", "fish", "ksh", "sh", "tcsh", "zsh"})
_SESSION_PROGRAMS: Final = _SHELLS | {"login", "runuser", "screen", "su", "tmux"}
"""Programs that give a person a shell, unless they get a command."""

_MAX_ANCESTORS: Final = 16


class SudoCaller(Struct, frozen=True):
    """An ordinary user for whom the doctor runs as root."""

    name: str
    uid: int
    gid: int
    home: str
    shell: str

    @property
    def groups(self) -> list[int]:
        """Return the IDs of all groups of the user."""
        return os.getgrouplist(self.name, self.gid)


class SudoProcess(Struct, frozen=True):
    """The arguments of a running sudo, and the environment of the shell that started it."""

    arguments: tuple[str, ...]
    environment: Mapping[str, str]


def sudo_caller(environment: Mapping[str, str]) -> SudoCaller | None:
    """Return the ordinary user behind root, if sudo started this command or its shell."""
    uid = environment.get("SUDO_UID", "")
    if os.geteuid() != 0 or not uid.isdecimal() or int(uid) == 0:
        return None
    try:
        entry = pwd.getpwuid(int(uid))
    except (KeyError, OverflowError):
        return None
    return SudoCaller(entry.pw_name, entry.pw_uid, entry.pw_gid, entry.pw_dir, entry.pw_shell)


def is_started_by_sudo(environment: Mapping[str, str]) -> bool:
    """Tell whether sudo ran this command, and not the shell in which it was typed, as after ``sudo -i``."""
    program, *arguments = environment.get("SUDO_COMMAND", "").split() or [""]
    if not program:
        return False
    name = Path(program).name
    if name in _SHELLS:
        return any(not argument.startswith("-") for argument in arguments)
    return name not in _SESSION_PROGRAMS or "-c" in arguments


def give_to_sudo_caller(descriptor: int, directory: Path) -> None:
    """Make the caller of sudo the owner of a new file, unless that is in a directory of the system or of a service."""
    caller = sudo_caller(os.environ) if is_started_by_sudo(os.environ) else None
    if caller is None:
        return
    # some file systems have no owners
    with contextlib.suppress(OSError):
        status = directory.stat()
        is_shared = status.st_mode & stat.S_IWOTH or (status.st_mode & stat.S_IWGRP and status.st_gid in caller.groups)
        if status.st_uid == caller.uid or is_shared or directory.samefile("."):
            os.fchown(descriptor, caller.uid, caller.gid)


@cache
def sudo_process() -> SudoProcess | None:
    """Return the nearest sudo among the ancestors of the doctor; ``None`` without one, or without Linux's /proc."""
    pid = os.getppid()
    for _ in range(_MAX_ANCESTORS):
        folder = Path("/proc", str(pid))
        try:
            # the file begins with "PID (NAME) STATE PARENT_PID"
            pid_and_name, _, fields = (folder / "stat").read_bytes().rpartition(b") ")
            if pid_and_name.endswith((b"(sudo", b"(sudo-rs")):
                arguments = _nul_separated_strings(folder / "cmdline")[1:]
                return SudoProcess(arguments, _variables(folder / "environ"))
        except OSError:
            return None
        pid = int(fields.split()[1])
    return None


def _nul_separated_strings(path: Path) -> tuple[str, ...]:
    return tuple(os.fsdecode(path.read_bytes()).split("\0")[:-1])


def _variables(path: Path) -> dict[str, str]:
    try:
        assignments = [word.partition("=") for word in _nul_separated_strings(path)]
    except OSError:
        # root in a container may lack the capability
        return {}
    return {name: value for name, _, value in assignments}
