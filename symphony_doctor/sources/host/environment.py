"""The environment of a node's own server, which nats.config takes ``$variables`` from, and its unit and process.

Each variable comes from the running process, else from the systemd unit or the container. The doctor's own environment
is never used.
"""

from __future__ import annotations

import os
import re
import shlex
import threading
from collections.abc import Iterable, Iterator, Mapping
from pathlib import Path
from typing import TYPE_CHECKING

from msgspec import Struct
from msgspec.structs import replace

from symphony_doctor.formats.patterns import lazy_pattern
from symphony_doctor.formats.services.command_line import program_of
from symphony_doctor.formats.services.process_start import start_time_in
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.instance import Instance
from symphony_doctor.sources.discovery.search import FILES, Search, directories_in
from symphony_doctor.sources.discovery.systemd import SymphonyUnit, units
from symphony_doctor.sources.files.file_system import LOCAL, FileSystem
from symphony_doctor.sources.files.links import Entry
from symphony_doctor.sources.files.reading import list_directory, read_file, read_link, text_of
from symphony_doctor.sources.node.directory import USUAL_DIRECTORIES, NodeDirectory
from symphony_doctor.sources.remote.host import SshHost

if TYPE_CHECKING:
    from symphony_doctor.sources.remote.files import RemoteFiles
    from symphony_doctor.sources.remote.script import ServerProcess

_SERVER = lazy_pattern(r"(?:.*/)?(?:symphony(?!-doctor)|nats-server)[\w.-]*", re.IGNORECASE)
_IN_UNIT = lazy_pattern(r"/(symphony(?!-doctor)[\w.@-]*)\.service$", re.MULTILINE)
_LIMIT = 1024 * 1024
_MOST_PROCESSES = 200_000


class LocalServer(Struct, frozen=True):
    """A server process on this machine: its directory in /proc, and the path of its nats.config through there."""

    process: Path
    config: Path | None

    def is_of(self, node: NodeDirectory) -> bool:
        """Tell whether it is the server of a node of this machine."""
        return node.host is None and self.config is not None and _is_same(self.config, node.nats_config)


class LocalServers:
    """The server processes and the systemd units of this machine. Each list is read once, on first use."""

    def __init__(self, root: Path = Path("/")) -> None:
        self.search = Search(root)
        self._processes = root / "proc"
        self._found: tuple[LocalServer, ...] | None = None
        self._units: tuple[SymphonyUnit, ...] | None = None
        self._lock = threading.Lock()

    def units(self) -> tuple[SymphonyUnit, ...]:
        """Return the units of systemd that start Symphony."""
        with self._lock:
            if self._units is None:
                self._units = tuple(units(self.search))
        return self._units

    def of(self, node: NodeDirectory) -> list[LocalServer]:
        """Return the servers of a node."""
        with self._lock:
            if self._found is None:
                self._found = tuple(_local_servers(self._processes))
        return [each for each in self._found if each.is_of(node)]


def server_environment(
    node: NodeDirectory, files: FileSystem = LOCAL, root: Path = Path("/"), servers: LocalServers | None = None
) -> dict[str, str]:
    """Return the variables that the server of a node has, as far as they can be known.

    For a node on another host, only the unit is read, through ``files``.
    """
    servers = servers or LocalServers(root)
    if node.container is not None:
        found = dict(node.container.environment)
    else:
        search = Search(root, files=files)
        machine = servers.units() if node.host is None else units(search, by_name=True)
        found = _agreed(unit.environment for unit in _units_of(node.directory, search, machine))
    if node.host is not None:
        return found
    return found | _agreed(_variables(each.process) for each in servers.of(node))


def local_instance(node: NodeDirectory, servers: LocalServers) -> Instance | None:
    """Return the unit and the process of a node of this machine; ``None`` if it has neither."""
    if node.container is not None:
        return None
    own = servers.of(node)
    working = {str(path) for server in own if (path := _working_directory(server.process))}
    unit = _unit_of(node.directory, servers.search, servers.units())
    name = next((each for server in own if (each := _unit_in(server.process))), "")
    found = _instance(unit, working, has_process=bool(own), sees_all=os.geteuid() == 0, unit_name=name)
    if found is None:
        return None
    has_own_network = any(_has_own_network(server.process) for server in own)
    started_at = _latest(_start_of(server.process) for server in own)
    user = _user_of(unit, [LOCAL.entry(server.process) for server in own])
    return replace(found, has_own_network=has_own_network, started_at=started_at, user=user)


def _user_of(unit: SymphonyUnit | None, processes: Iterable[Entry | None]) -> int | None:
    """Return the user of a server: as its unit starts it, else the owner of its directories in /proc."""
    if unit is not None and unit.has_other_rights:
        return None
    if unit is not None and unit.user and _SERVER.fullmatch(unit.program):
        return unit.user
    users = {process.user for process in processes if process is not None}
    return users.pop() if len(users) == 1 else None


def _start_of(process: Path) -> float | None:
    machine, own = (text_of(read_file(folder / "stat", _LIMIT)) or "" for folder in (process.parent, process))
    return start_time_in(machine, own)


def _latest(starts: Iterable[float | None]) -> float | None:
    """Return the last start among the processes of a node. A wrapper is older than the server that it restarts."""
    return max((start for start in starts if start is not None), default=None)


def _has_own_network(process: Path) -> bool:
    try:
        return not (process / "ns" / "net").samefile("/proc/thread-self/ns/net")
    except OSError:
        return False


def remote_instance(node: NodeDirectory, files: RemoteFiles) -> Instance | None:
    """Return the unit and the process of a node on another host or in a container. Call it in ``settle``."""
    own = processes_of(node, files.processes())
    search = Search(Path("/"), files=files)
    unit = _unit_of(node.directory, search, units(search, by_name=True)) if isinstance(node.host, SshHost) else None
    # the process of a unit need not name its directory
    is_listed = bool(own) or (unit is not None and any(map(_is_server, files.processes())))
    working = {each.directory for each in own if each.directory}
    found = _instance(unit, working, has_process=bool(own), sees_all=files.by_root and not is_listed)
    processes = (files.entry(Path("/proc", str(process.number))) for process in own)
    user = _user_of(unit, processes) if isinstance(node.host, SshHost) else None
    return found and replace(found, started_at=_latest(process.started_at for process in own), user=user)


def _instance(
    unit: SymphonyUnit | None, working: set[str], *, has_process: bool, sees_all: bool, unit_name: str = ""
) -> Instance | None:
    directory = working.pop() if len(working) == 1 else unit.working_directory if unit is not None else ""
    if unit is None:
        return Instance(unit_name, directory, is_running=True) if has_process else None
    is_stopped = sees_all and _SERVER.fullmatch(unit.program) is not None
    return Instance(unit.name, directory, True if has_process else False if is_stopped else None)


def _unit_in(process: Path) -> str:
    """Return the unit of Symphony that a process belongs to by its cgroup, such as one of ``systemd-run``."""
    found = _IN_UNIT.search("".join(read_words(process / "cgroup")))
    return found[1] if found else ""


def services_of(nodes: Iterable[NodeDirectory], root: Path = Path("/")) -> dict[str, str]:
    """Return the command that controls the service of each node, by the node's place; empty where it is unknown.

    It is that of the inventory or of the Compose project, else of the unit of systemd that names the directory.
    """
    search, servers = Search(root), LocalServers(root)
    found: dict[str, str] = {}
    for node in nodes:
        found[node.place] = node.service
        if not node.service and node.host is None and node.container is None:
            unit = _unit_of(node.directory, search, servers.units())
            found[node.place] = f"systemctl {{action}} {shlex.quote(unit.name)}" if unit is not None else ""
    return found


def _working_directory(process: Path) -> Path | None:
    """Return the working directory of a process; ``None`` if it is inaccessible or inside a container."""
    path = read_link(process / "cwd")
    return Path(path) if path and _is_same(process / "cwd", Path(path)) else None


def _agreed(environments: Iterator[Mapping[str, str]]) -> dict[str, str]:
    """Join environments that may be the node's; a variable that differs between them is unknown."""
    every = list(environments)
    joined = {name: value for each in every for name, value in each.items()}
    return {name: value for name, value in joined.items() if all(each.get(name, value) == value for each in every)}


def _units_of(directory: Path, search: Search, machine: Iterable[SymphonyUnit]) -> Iterator[SymphonyUnit]:
    files = search.files
    for unit in machine:
        named = [search.at(each) for each, _ in unit.directories]
        # query all paths before comparing any, so that SSH needs one round trip
        found = [each for name in reversed(FILES) for each in named if files.kind(each / name) == "file"]
        if found and files.resolve(found[0]) == files.resolve(directory):
            yield unit


def _unit_of(directory: Path, search: Search, machine: Iterable[SymphonyUnit]) -> SymphonyUnit | None:
    """Return the unit that starts a node. Others may name its directory too, such as one for backups."""
    found = list(_units_of(directory, search, machine))
    chosen = [each for each in found if each.name == "symphony"] or found
    return chosen[0] if len(chosen) == 1 else None


def _variables(process: Path) -> dict[str, str]:
    return dict(each.partition("=")[::2] for each in read_words(process / "environ") if "=" in each)


def _local_servers(processes: Path) -> Iterator[LocalServer]:
    names = list_directory(processes, _MOST_PROCESSES)
    for number in filter(str.isdecimal, names.value if isinstance(names, Seen) else ()):
        # a string is cheaper than a Path, and there may be thousands of processes
        words = read_words(f"{processes}/{number}/cmdline")
        if _SERVER.fullmatch(program_of(words)):
            yield LocalServer(processes / number, _config_of(processes / number, words))


def processes_of(node: NodeDirectory, reported: Iterable[ServerProcess]) -> list[ServerProcess]:
    """Return the remote server processes whose arguments or working directory name the node's directory.

    If a host has only one server, and its directory is not visible to this user, it counts as the node's.
    """
    servers = list(filter(_is_server, reported))
    own = [
        each
        for each in servers
        if str(node.directory) in {each.directory, *map(str, directories_in(each.words[1:], each.directory or None))}
    ]
    is_hidden = len(servers) == 1 and not servers[0].directory and not directories_in(servers[0].words[1:], None)
    return own or (servers if is_hidden else [])


def server_directories(reported: Iterable[ServerProcess]) -> Iterator[str]:
    """Yield the directories in which the servers of another host may have their configuration."""
    for each in filter(_is_server, reported):
        yield from directories_in(each.words[1:], each.directory or None)
        yield from filter(None, (each.directory,))


def _is_server(process: ServerProcess) -> bool:
    return _SERVER.fullmatch(program_of(process.words)) is not None


def _config_of(process: Path, words: list[str]) -> Path | None:
    """Find the nats.config of a process by its arguments, its working directory, or the usual directories.

    Paths are looked up as the process sees them, so that one in a container is found as well.
    """
    if (working := read_link(process / "cwd")) is None:
        return None
    usual = USUAL_DIRECTORIES if program_of(words).rpartition("/")[2] == "symphony" else ()
    inside = (f"{process}/root/{each.lstrip('/')}" for each in (*directories_in(words[1:], working), working, *usual))
    return next((Path(each, "nats.config") for each in inside if os.path.isfile(f"{each}/nats.config")), None)  # noqa: PTH113 - it raises nothing


def _is_same(one: Path, other: Path) -> bool:
    try:
        return one.samefile(other)
    except OSError:
        return False


def read_words(file: Path | str) -> list[str]:
    """Return the NUL-separated strings in a file of /proc; an empty list if it is empty or unreadable."""
    text = text_of(read_file(file, _LIMIT))
    return text.rstrip("\0").split("\0") if text else []
