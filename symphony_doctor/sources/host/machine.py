"""A host as the search for nodes sees it: its files, its server processes and its units, here or through SSH.

``Machine`` only fetches facts. All conclusions are drawn from them by code that is the same for both kinds.
"""

from __future__ import annotations

import os
import subprocess
import threading
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from itertools import islice, takewhile
from pathlib import Path, PurePath
from typing import TYPE_CHECKING, Any, Final, Literal, TypeVar

from msgspec import Struct

from symphony_doctor.formats.patterns import lazy_pattern
from symphony_doctor.formats.services.command_line import is_server, program_of
from symphony_doctor.formats.services.open_files import open_files
from symphony_doctor.formats.services.process_start import start_time_in
from symphony_doctor.formats.services.systemd_unit import ANSWER_SECONDS, unit_in_cgroup
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.instance import OpenFiles
from symphony_doctor.sources.child_environment import child_environment
from symphony_doctor.sources.files.file_system import LOCAL, FileSystem
from symphony_doctor.sources.files.reading import list_directory, read_file, read_link, text_of

if TYPE_CHECKING:
    from symphony_doctor.sources.remote.files import RemoteFiles

T = TypeVar("T")

_MAX_FILE_BYTES: Final = 1024 * 1024
_MAX_ENTRIES: Final = 200_000
_ACCOUNT = lazy_pattern(r"(?m)^([^:\n]+):[^:\n]*:([0-9]{1,10}):(?:[^:\n]*:[^:\n]*:([^:\n]*))?")
_GROUPS = lazy_pattern(r"(?m)^(?:Gid|Groups):\t([0-9 ]*)")


class Process(Struct, frozen=True):
    """A process of Symphony or of nats-server. ``folder`` is its directory in /proc, and ``words`` its arguments."""

    folder: Path
    words: list[str]
    working_directory: str
    """as the process sees it; empty if this user may not inspect the process"""
    unit: str
    """the systemd service that its cgroup names, which may only have started it, as cron does"""
    started_at: float | None

    @property
    def program(self) -> str:
        """Return the name of its program, without the directory."""
        return program_of(self.words).rpartition("/")[2]

    @property
    def command(self) -> list[str]:
        """Return its program and the arguments, without an interpreter."""
        return self.words[self.words.index(program_of(self.words)) :]

    def sees(self, path: str) -> Path:
        """Return how to reach an absolute path of the process, which differs from the host's in a container."""
        return self.folder / "root" / path.lstrip("/")


class HostAccount(Struct, frozen=True):
    """A user or a group of a host."""

    name: str
    number: int
    home: str


class Machine(ABC):
    """A host. ``root`` is the prefix of every absolute path: ``/``, or a directory in tests."""

    def __init__(self, files: FileSystem, root: Path) -> None:
        self.files = files.own_rights
        self.root = root
        self.node_files: dict[str, FileSystem] = {}
        """the files with the rights of each node's service, by the node's place"""

    def at(self, path: str | PurePath) -> Path:
        """Return an absolute path, relocated below ``root``."""
        return self.root / str(path).lstrip("/")

    def text(self, path: str) -> str:
        """Return the content of a small file; empty if it cannot be read."""
        return text_of(self.files.read_file(self.at(path), _MAX_FILE_BYTES))

    @abstractmethod
    def is_absent(self, path: str) -> bool:
        """Tell whether a path is known not to exist. One in a directory that this user cannot enter is unknown."""

    @abstractmethod
    def is_script(self, path: str) -> bool:
        """Tell whether a program is a script."""

    def account(self, database: Literal["passwd", "group"], key: str) -> HostAccount | None:
        """Return the user or the group with a name or a number, also from a directory service such as LDAP."""
        account = _account_in(self.text(f"/etc/{database}"), key)
        return account or _account_in(self.output_of("getent", "--", database, key), key)

    @abstractmethod
    def output_of(self, program: Literal["systemctl", "getent"], *arguments: str) -> str:
        """Ask a program of the host, and return its output; empty if it is missing or does not respond."""

    @abstractmethod
    def processes(self) -> tuple[Process, ...]:
        """Return the server processes, ordered by PID."""

    @abstractmethod
    def sees_all_processes(self) -> bool:
        """Tell whether a server that is not among ``processes`` does not run."""

    @abstractmethod
    def environment(self, process: Process) -> list[str]:
        """Return the variables of a process as ``NAME=VALUE``; none if this user may not read them."""

    @abstractmethod
    def status(self, process: Process) -> str:
        """Return the file ``status`` of a process; empty if it is gone."""

    def groups(self, process: Process) -> frozenset[int]:
        """Return the real group and the supplementary groups of a process."""
        lines = _GROUPS.findall(self.status(process))
        return frozenset(map(int, " ".join(lines).split()))

    def variables(self, process: Process) -> dict[str, str]:
        """Return the variables of a process by name."""
        assignments = (entry.partition("=") for entry in self.environment(process))
        return {name: value for name, separator, value in assignments if separator}

    @abstractmethod
    def open_files(self, process: Process) -> OpenFiles:
        """Return the store, the logs and the ports that a process has open, as far as they can be seen."""

    @abstractmethod
    def unit_candidates(self, folder: str) -> Iterable[str]:
        """Return the unit files of a directory that mention Symphony, and the directories of drop-ins that do."""

    @abstractmethod
    def is_same(self, path: Path, other: Path) -> bool:
        """Tell whether two paths lead to the same file or directory."""

    def has_own_network(self, process: Process) -> bool:  # noqa: ARG002 - optional
        """Tell whether a process of the doctor's machine is in another network namespace than the doctor."""
        return False

    def remembered(self, read: Callable[[Machine], T]) -> T:
        """Return the result of ``read`` for this machine. It may be that of an earlier call."""
        return read(self)


class LocalMachine(Machine):
    """The machine that the doctor runs on. Its processes and units are read once, on first use."""

    def __init__(self, root: Path = Path("/")) -> None:
        super().__init__(LOCAL, root)
        self._results: dict[object, Any] = {}
        self._lock = threading.RLock()

    def is_absent(self, path: str) -> bool:
        """Tell whether a path is known not to exist."""
        try:
            self.at(path).stat()
        except (OSError, ValueError) as error:
            return isinstance(error, FileNotFoundError | NotADirectoryError)
        return False

    def is_script(self, path: str) -> bool:
        """Tell whether a program is a script. A large one is not read."""
        return self.text(path).startswith("#!")

    def processes(self) -> tuple[Process, ...]:
        """Return the server processes, ordered by PID."""
        return self.remembered(_local_processes)

    def sees_all_processes(self) -> bool:
        """Tell whether the doctor runs as root."""
        return os.geteuid() == 0

    def environment(self, process: Process) -> list[str]:
        """Return the variables of a process as ``NAME=VALUE``."""
        return _strings_in(process.folder / "environ")

    def status(self, process: Process) -> str:
        """Return the file ``status`` of a process."""
        return _text(process.folder / "status")

    def open_files(self, process: Process) -> OpenFiles:
        """Read the descriptors of a process, and the listening sockets, which come first in their tables."""
        items: list[str] = []
        with suppress(OSError), os.scandir(process.folder / "fd") as descriptors:
            items += (read_link(descriptor.path) or "" for descriptor in descriptors)
        for table in ("tcp", "tcp6"):
            with suppress(OSError), (process.folder / "net" / table).open() as lines:
                listening = takewhile(lambda line: " 0A " in line, islice(lines, 1, None))
                items += (line.split()[1] for line in listening)
        return open_files(items)

    def unit_candidates(self, folder: str) -> Iterator[str]:
        """Yield the entries that mention Symphony."""
        directory = self.at(folder)
        for name in _names_in(directory):
            files = [directory / name] if name.endswith(".service") else []
            if name.endswith(".service.d"):
                files = [directory / name / drop_in for drop_in in _names_in(directory / name)]
            if any("symphony" in _text(file).lower() for file in files):
                yield name

    def output_of(self, program: str, *arguments: str) -> str:
        """Run a program once, and return its output."""
        command = (program, *arguments)
        with self._lock:
            if command not in self._results:
                self._results[command] = _run(command)
            return str(self._results[command])

    def is_same(self, path: Path, other: Path) -> bool:
        """Tell whether two paths lead to the same file or directory."""
        try:
            return path == other or path.samefile(other)
        except (OSError, ValueError):
            return False

    def has_own_network(self, process: Process) -> bool:
        """Tell whether a process is in another network namespace than the doctor."""
        try:
            return not (process.folder / "ns" / "net").samefile("/proc/thread-self/ns/net")
        except OSError:
            return False

    def remembered(self, read: Callable[[Machine], T]) -> T:
        """Return the result of the first call of ``read``."""
        with self._lock:
            if read not in self._results:
                self._results[read] = read(self)
            result: T = self._results[read]
        return result


class RemoteMachine(Machine):
    """A host behind SSH. Use it inside ``settle`` of its files, which fetches the missing facts."""

    def __init__(self, files: RemoteFiles, root: Path = Path("/")) -> None:
        super().__init__(files, root)
        self._remote = files

    def is_absent(self, path: str) -> bool:
        """Tell whether a path is known not to exist."""
        return self._remote.is_absent(self.at(path))

    def is_script(self, path: str) -> bool:
        """Tell whether a program is a script, without transferring it."""
        return self._remote.output_of(("head", "-c", "2", str(self.at(path)))).startswith("#!")

    def processes(self) -> tuple[Process, ...]:
        """Return the server processes, ordered by PID."""
        reported = sorted(self._remote.processes(), key=lambda process: process.number)
        return tuple(
            Process(
                self.at(f"/proc/{process.number}"),
                process.words,
                process.directory,
                unit_in_cgroup(process.cgroup_lines),
                process.started_at,
            )
            for process in reported
            if is_server(program_of(process.words))
        )

    def sees_all_processes(self) -> bool:
        """Tell whether the shell runs as root, and has listed all processes."""
        return self._remote.lists_all_processes()

    def environment(self, process: Process) -> list[str]:
        """Return the variables of a process as ``NAME=VALUE``."""
        return self._remote.words_in(process.folder / "environ")

    def status(self, process: Process) -> str:
        """Return the file ``status`` of a process."""
        return "".join(self._remote.words_in(process.folder / "status"))

    def open_files(self, process: Process) -> OpenFiles:
        """Return those that the host has reported with the process."""
        by_number = {str(reported.number): reported.open_files for reported in self._remote.processes()}
        return by_number[process.folder.name]

    def unit_candidates(self, folder: str) -> Iterable[str]:
        """Return the entries that mention Symphony. The host searches them, because it has hundreds."""
        return self._remote.unit_files(self.at(folder))

    def output_of(self, program: str, *arguments: str) -> str:
        """Return the output of a program, which the next round runs."""
        return self._remote.output_of((program, *arguments))

    def is_same(self, path: Path, other: Path) -> bool:
        """Tell whether two paths lead to the same file or directory."""
        if path == other:
            return True
        first = self._remote.identity(path)
        second = self._remote.identity(other)
        return bool(first) and first == second


def _account_in(text: str, key: str) -> HostAccount | None:
    """Find a name or a number in the lines of /etc/passwd or /etc/group."""
    accounts = (HostAccount(name, int(number), home) for name, number, home in _ACCOUNT.findall(text))
    return next((account for account in accounts if key in {account.name, str(account.number)}), None)


def _run(command: tuple[str, ...]) -> str:
    try:
        process = subprocess.run(
            command,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            env=child_environment(os.environ),
            timeout=ANSWER_SECONDS,
            check=False,
        )
    except (OSError, ValueError, subprocess.TimeoutExpired):
        return ""
    return process.stdout.decode("utf-8", "replace")


def _local_processes(machine: Machine) -> tuple[Process, ...]:
    return tuple(_read_processes(machine.at("/proc")))


def _read_processes(proc: Path) -> Iterator[Process]:
    """Yield the processes of Symphony and nats-server in /proc, ordered by PID."""
    for number in sorted(filter(str.isdecimal, _names_in(proc)), key=int):
        # a string is cheaper than a Path, and there may be thousands of processes
        words = _strings_in(f"{proc}/{number}/cmdline")
        if not is_server(program_of(words)):
            continue
        folder = proc / number
        unit = unit_in_cgroup(_text(folder / "cgroup").splitlines())
        started_at = start_time_in(_text(proc / "stat"), _text(folder / "stat"))
        yield Process(folder, words, read_link(folder / "cwd") or "", unit, started_at)


def _names_in(folder: Path) -> tuple[str, ...]:
    names = list_directory(folder, _MAX_ENTRIES)
    return names.value if isinstance(names, Seen) else ()


def _strings_in(file: Path | str) -> list[str]:
    """Return the NUL-separated strings in a file of /proc; none if it is empty or unreadable."""
    text = _text(file)
    return text.rstrip("\0").split("\0") if text else []


def _text(file: Path | str) -> str:
    return text_of(read_file(file, _MAX_FILE_BYTES))
