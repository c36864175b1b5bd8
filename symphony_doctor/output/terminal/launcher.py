"""Finds the command line that starts the doctor again in the shell that started it."""

from __future__ import annotations

import os
import pwd
import shutil
import sys
from collections.abc import Mapping
from pathlib import Path
from typing import Final

from symphony_doctor.model.offers import PROGRAM, Launcher
from symphony_doctor.sources.sudo_caller import is_started_by_sudo, sudo_caller, sudo_process

HANDOVER_OPTION: Final = "--handover="
"""The first argument of a doctor that has started itself again under sudo; see ``elevation``."""

_MODULE: Final = "symphony_doctor"

_ON_EVERY_SECURE_PATH: Final = "/usr/bin:/bin"
"""An ordinary user cannot read sudo's ``secure_path``, and that of Red Hat lacks /usr/local/bin."""


def find_launcher(environment: Mapping[str, str]) -> Launcher:
    """Return the command lines that start the running doctor again, as the current user and as root.

    Reports print their commands with these. If other code only imports the doctor, its plain name is used.

    The first three fields of a ``Launcher`` are the command with the rights of this process, the command as root, and
    the command for use with ``--sudo``. They are equal if the doctor is root already.
    """
    program = _own_program()
    if not program:
        return Launcher()
    is_root = os.geteuid() == 0
    # uv puts its environment on the PATH of this process, but not on that of the shell
    path = "" if "UV" in environment else environment.get("PATH", "")
    is_under_sudo = sudo_caller(environment) is not None
    if is_started_by_sudo(environment):
        # behind `sudo env` or `sudo -i`, PATH is not the one that sudo searches
        is_direct = environment["SUDO_COMMAND"].startswith(f"{program[0]} ")
        sudo_path = path if is_direct else ""
        command = ("sudo", *_sudo_options(), *_shortest_command(program, sudo_path, environment, by_sudo=True))
        return Launcher(command, command, command, is_under_sudo, needs_sudo=is_under_sudo)
    command = _shortest_command(program, path, environment, by_sudo=False)
    if is_root:
        return Launcher(command, command, command, is_under_sudo, lacks_sudo=shutil.which("sudo", path=path) is None)
    # an ordinary user cannot read sudo's search path, so assume only the directories that every system has in it
    root_command = ("sudo", *_shortest_command(program, _ON_EVERY_SECURE_PATH, environment, by_sudo=True))
    return Launcher(command, root_command, command)


def _own_program() -> tuple[str, ...]:
    """Return the running program by its absolute path; nothing if the doctor is only a library of it."""
    if getattr(sys, "frozen", False):
        return (sys.executable,)
    specification = getattr(sys.modules["__main__"], "__spec__", None)
    if specification is not None and specification.name == f"{_MODULE}.__main__":
        return (sys.executable, "-m", _MODULE)
    script = Path(sys.argv[0])
    is_program = script.suffix != ".py" and script.is_file() and os.access(script, os.X_OK)
    return (str(script.absolute()),) if is_program else ()


def _shortest_command(
    program: tuple[str, ...], path: str, environment: Mapping[str, str], *, by_sudo: bool
) -> tuple[str, ...]:
    """Return the shortest command line that starts ``program`` from any directory.

    That is its bare name if a search of ``path`` finds the same program, and otherwise its absolute path.

    ``program`` is an executable, or Python with the arguments that run the doctor's module. If Python needs environment
    variables to find the package, the command sets them with `env`.
    """
    if variables := _python_variables(environment, by_sudo=by_sudo):
        return ("env", *variables, *program)
    file, *arguments = program
    is_python_module = bool(arguments)
    # relative directories of the search path would depend on the working directory
    absolute_path = os.pathsep.join(directory for directory in path.split(os.pathsep) if directory.startswith("/"))
    candidate_names = (Path(file).name,) if is_python_module else (PROGRAM, Path(file).name)
    for name in candidate_names:
        match = shutil.which(name, path=absolute_path)
        if match is not None and _is_same_program(match, file, is_python=is_python_module):
            return (name, *arguments)
    return program


def _is_same_program(first_path: str, second_path: str, *, is_python: bool) -> bool:
    """Tell whether two paths start the same program. Symbolic links are followed, except for Python.

    The Python of a virtual environment is a link to another Python, which does not have the environment's packages.
    """
    if is_python:
        return first_path == second_path
    return Path(first_path).resolve() == Path(second_path).resolve()


def _python_variables(environment: Mapping[str, str], *, by_sudo: bool) -> tuple[str, ...]:
    """Return the assignments without which another Python process would not find the doctor's package."""
    folder = Path(__file__).parents[3]
    search_path = environment.get("PYTHONPATH", "")
    if any(Path(entry).absolute() == folder for entry in search_path.split(os.pathsep) if entry):
        return (f"PYTHONPATH={search_path}",)
    site = sys.modules.get("site")
    # `pip install --user` writes there, and root has another home directory
    if by_sudo and site is not None and str(folder) == site.USER_SITE:
        return (f"PYTHONUSERBASE={site.USER_BASE}",)
    return ()


def _sudo_options() -> list[str]:
    """Return the options of the running sudo that choose the user, and the home directory with the journal."""
    options = [] if os.geteuid() == 0 else ["-u", pwd.getpwuid(os.geteuid()).pw_name]
    process = sudo_process()
    if process is None:
        return options
    for argument in process.arguments:
        if not argument.startswith("-") or argument == "--":
            break  # the command begins here
        if argument in {"-E", "-H", "-EH", "-HE"} or argument.startswith("--preserve-env"):
            options.append(argument)
    return options
