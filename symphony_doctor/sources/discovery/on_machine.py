"""The nodes of one machine, local or behind SSH: by systemd's units, by running processes, and in likely places."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from pathlib import Path

from symphony_doctor.formats.services.command_line import is_server
from symphony_doctor.model.evidence import Missing, State
from symphony_doctor.sources.discovery.search import DENIED, FILES, FoundNode, Search
from symphony_doctor.sources.discovery.systemd import SymphonyUnit, units
from symphony_doctor.sources.host.instance import directories_of, has_configuration
from symphony_doctor.sources.host.machine import Machine, Process
from symphony_doctor.sources.node.directory import CONFIG_LIMIT, USUAL_DIRECTORIES, NodeDirectory
from symphony_doctor.sources.node.paths import has_data


class MachineSearch:
    """One search of a machine. ``hints`` are further directories to search, each with its reason.

    ``result`` has the directories of nodes. ``denied`` are those that may have a configuration, and that this user
    cannot read. ``blank`` are those in which a unit would look, but which have none.
    """

    def __init__(self, machine: Machine, hints: Iterable[tuple[Path, str]] = ()) -> None:
        self._machine = machine
        self.result = Search(machine.root)
        self.denied: list[Path] = []
        self._guesses: list[Path] = []
        self.blank: list[Path] = []
        self._by_units()
        self._by_processes()
        usual = [(machine.at(directory), "common directory") for directory in USUAL_DIRECTORIES]
        for directory, why in (*usual, *hints):
            self.result.note(str(directory))
            if not self._take_first([(directory, why)]) and machine.files.kind(directory) == "directory":
                self._guesses += self._denied_among([directory], None)
        if not self.result.found and not self.denied:
            # a closed directory that no unit names can be the data directory of a node that was found
            self.denied = self._guesses[:1]

    def _by_units(self) -> None:
        machine = self._machine
        self.result.note("systemd units with symphony in their name or program")
        unconfigured = []
        for unit in machine.remembered(units):
            self.result.note(f"directories in {unit.path}")
            places = [(machine.at(directory), f"{said} of {unit.path.name}") for directory, said in unit.directories]
            named = [directory for directory, _ in places]
            if unit.may_use_common_directory:
                places += [(machine.at(usual), f"a common directory of {unit.path}") for usual in USUAL_DIRECTORIES]
            working = machine.at(unit.working_directory) if unit.working_directory else None
            if self._take_first(places, unit.instance) or unit.is_job:
                continue
            denied = self._denied_among(named, working)
            self.denied += [directory for directory in denied if directory not in self.denied]
            if not denied:
                self.blank += [directory for directory, _ in places if machine.files.kind(directory) == "directory"]
                unconfigured.append(unit)
        for unit in unconfigured:
            self._take_neighbor(unit)

    def _take_neighbor(self, unit: SymphonyUnit) -> None:
        """Add the node of a unit that leads to no configuration, on a host with other nodes.

        The node has lost its files, or the unit misspells their path. A former node has a disabled unit or no data.
        """
        machine = self._machine
        services = [other for other in machine.remembered(units) if not other.is_job]
        is_retired = unit.is_masked or (not unit.is_enabled and any(other.is_enabled for other in services))
        if is_retired or not is_server(unit.program) or not unit.working_directory:
            return
        working = machine.at(unit.working_directory)
        sharing = [other for other in services if other.working_directory == unit.working_directory]
        if len(sharing) > 1 or not has_data(working, machine.files):
            return
        others = [found.node.directory for found in self.result.found]
        for other in others:
            directory = other.parent / working.name
            if directory not in others and machine.files.kind(directory) == "directory":
                why = f"named like WorkingDirectory of {unit.path}"
                self.result.found.append(FoundNode(NodeDirectory(directory, unit.instance), why))
                return

    def _by_processes(self) -> None:
        machine = self._machine
        self.result.note("running symphony processes")
        for process in machine.processes():
            if not process.program.lower().startswith("symphony"):
                continue
            title = f"process {process.folder.name}"
            if self._is_in_container(process):
                self.result.note(f"{title}, which runs in a container; use --docker")
                continue
            if not process.working_directory:
                self.result.note(f"{title}, whose working directory is not accessible; run as root")
            title += f" ({Path(process.words[0]).name})"
            places = [(machine.at(directory), f"{said} of {title}") for directory, said in directories_of(process)]
            if not self._take_first(places):
                self._guesses += self._denied_among([directory for directory, _ in places], None)

    def _is_in_container(self, process: Process) -> bool:
        """Tell whether the configuration of a process is not at the same path on the machine."""
        machine = self._machine
        named = [directory for directory, _ in directories_of(process)] if process.working_directory else []
        configured = [directory for directory in named if has_configuration(process.sees(directory), machine)]
        same = [directory for directory in named if machine.is_same(process.sees(directory), machine.at(directory))]
        return bool(configured) and configured[0] not in same

    def _take_first(self, places: Sequence[tuple[Path, str]], name: str | None = None) -> bool:
        """Add the first directory with a configuration, unless it was found before. Return whether there is one."""
        machine = self._machine
        configured = [(directory, why) for directory, why in places if has_configuration(directory, machine)]
        if not configured:
            return False
        directory, why = configured[0]
        if not any(machine.is_same(directory, found.node.directory) for found in self.result.found):
            self.result.found.append(FoundNode(NodeDirectory(directory, name), why))
        return True

    def _denied_among(self, directories: Sequence[Path], working: Path | None) -> list[Path]:
        """Return the likeliest of some directories that this user cannot read, or none."""
        denied = [directory for directory in directories if self._is_denied(directory)]
        if not denied:
            return []
        # below a closed directory, a file and a word such as "serve" look like directories too
        directory = min(denied, key=lambda path: path.parent == working or path.suffix in {".config", ".conf"})
        self.result.note(f"{directory}: {DENIED}")
        return [directory]

    def _is_denied(self, directory: Path) -> bool:
        content = self._machine.files.read_file(directory / FILES[0], CONFIG_LIMIT)
        return isinstance(content, Missing) and content.state is State.DENIED


def node_directories_on(machine: Machine, likely: Sequence[Path]) -> list[Path]:
    """Return the directories of the nodes on a host that should have one. ``likely`` are those of its peers.

    A directory that this user cannot read counts, so that the report names the reason. A host with a unit of Symphony
    and no configuration is a blank machine, whose node is where the unit looks. A standalone nats-server counts too.
    """
    hints = [(directory, "the directory of a peer") for directory in likely]
    for process in machine.processes():
        if process.program == "nats-server":
            hints += [(machine.at(directory), said) for directory, said in directories_of(process)]
    search = MachineSearch(machine, hints)
    directories = [*(found.node.directory for found in search.result.found), *search.denied]
    return directories or sorted(search.blank, key=lambda directory: directory not in likely[:1])[:1]
