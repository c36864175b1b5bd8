"""The nodes of one machine, local or behind SSH: by systemd's units, by running processes, and in likely places."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from pathlib import Path

from symphony_doctor.formats.services.command_line import is_server
from symphony_doctor.model.evidence import EvidenceState, Missing
from symphony_doctor.sources.discovery.search import DENIED, FILES, FoundNode, NodeSearch, built_in_directories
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
        """Run the whole search: systemd's units first, then running processes, then common directories and hints."""
        self._machine = machine
        self.result = NodeSearch(machine.root)
        self.denied: list[Path] = []
        """directories that may have a configuration, and that this user cannot read"""
        self._denied_guesses: list[Path] = []
        """unreadable directories that no unit names"""
        self.blank: list[Path] = []
        """directories in which a unit would look, but which have no configuration"""
        self._search_units()
        self._search_processes()
        common_directories = [(machine.at(directory), "common directory") for directory in USUAL_DIRECTORIES]
        self._search_directories([*common_directories, *hints])
        # an unreadable directory that no unit names is a last resort: it can be the data directory of a node that was
        # found
        if not self.result.found and not self.denied:
            self.denied = self._denied_guesses[:1]

    def _search_directories(self, places: Iterable[tuple[Path, str]]) -> None:
        """Add each directory that has a configuration, with the reason that comes with it."""
        for directory, why in places:
            self.result.note(str(directory))
            has_node = self._add_first_configured([(directory, why)])
            if not has_node and self._is_directory(directory):
                self._denied_guesses += self._likeliest_denied([directory], None)

    def _is_directory(self, path: Path) -> bool:
        return self._machine.files.kind(path) == "directory"

    def _search_units(self) -> None:
        """Add the node of each systemd unit of Symphony: the first of the unit's directories that has a configuration.

        If a service has no such directory, there are two cases. If this user cannot read a directory, the configuration
        may be there: record it in ``denied``. Otherwise the configuration is really absent: record the directories in
        ``blank``, and try to infer the node's directory after all other nodes are known.
        """
        # the notes tell the user where the doctor has searched
        self.result.note("systemd units with symphony in their name or program")
        unconfigured_units = []
        for unit in self._machine.remembered(units):
            self.result.note(f"directories in {unit.path}")
            places = self._places_of(unit)
            has_node = self._add_first_configured(places, unit.instance)
            if has_node or unit.is_job:
                continue  # a job, such as a backup, needs no node of its own
            if denied := self._denied_directories_of(unit):
                self.denied += [directory for directory in denied if directory not in self.denied]
            else:
                self.blank += [directory for directory, _ in places if self._is_directory(directory)]
                unconfigured_units.append(unit)
        for unit in unconfigured_units:
            self._add_unconfigured_node(unit)

    def _places_of(self, unit: SymphonyUnit) -> list[tuple[Path, str]]:
        """Return the directories in which a unit may have its configuration, each with the reason to look there."""
        machine = self._machine
        places = [(machine.at(directory), f"{setting} of {unit.path.name}") for directory, setting in unit.directories]
        if unit.may_use_common_directory:
            built_in = built_in_directories(unit.working_directory)
            places += [(machine.at(directory), f"a common directory of {unit.path}") for directory in built_in]
        return places

    def _denied_directories_of(self, unit: SymphonyUnit) -> list[Path]:
        """Return the directories of a unit that this user cannot read, and that most likely have its configuration."""
        machine = self._machine
        directories = [machine.at(directory) for directory, _ in unit.directories]
        working_directory = machine.at(unit.working_directory) if unit.working_directory else None
        return self._likeliest_denied(directories, working_directory)

    def _add_unconfigured_node(self, unit: SymphonyUnit) -> None:
        """Add the node of a unit that leads to no configuration, on a host with other nodes.

        The node has lost its files, or the unit misspells their path. Its directory is taken to be beside that of
        another node, and named like the unit's working directory.
        """
        working_directory = self._working_directory_with_data(unit)
        if working_directory is None:
            return  # nothing shows that this unit is still a node
        node_directories = [found.node.directory for found in self.result.found]
        # for a node in /opt/node1 and the working directory /data/node2, try /opt/node2
        for neighbor in node_directories:
            directory = neighbor.parent / working_directory.name
            if directory not in node_directories and self._is_directory(directory):
                why = f"named like WorkingDirectory of {unit.path}"
                self.result.found.append(FoundNode(NodeDirectory(directory, unit.instance), why))
                return

    def _working_directory_with_data(self, unit: SymphonyUnit) -> Path | None:
        """Return the working directory of a unit that runs a server, if it contains data of that unit; else ``None``.

        A retired unit does not count. Neither does a directory that several units use, because its data can belong to
        another of them.
        """
        machine = self._machine
        services = [other for other in machine.remembered(units) if not other.is_job]
        if _is_retired(unit, services) or not is_server(unit.program) or not unit.working_directory:
            return None
        working_directory = machine.at(unit.working_directory)
        is_shared = sum(other.working_directory == unit.working_directory for other in services) > 1
        return working_directory if not is_shared and has_data(working_directory, machine.files) else None

    def _search_processes(self) -> None:
        """Add the node of each running Symphony process: the first of its directories that has a configuration.

        A process in a container is only noted, because its paths are not those of this machine.
        """
        machine = self._machine
        # the notes tell the user where the doctor has searched
        self.result.note("running symphony processes")
        for process in machine.processes():
            if process.program.startswith("nats-server"):
                continue
            title = f"process {process.folder.name}"
            if self._is_in_container(process):
                self.result.note(f"{title}, which runs in a container; use --docker")
                continue
            if not process.working_directory:
                self.result.note(f"{title}, whose working directory is not accessible; run as root")
            title += f" ({Path(process.words[0]).name})"
            places = [(machine.at(directory), f"{source} of {title}") for directory, source in directories_of(process)]
            # the common directories are searched afterwards in any case
            beside_data = set(built_in_directories(process.working_directory)).difference(USUAL_DIRECTORIES)
            guesses = [(machine.at(directory), f"beside the data of {title}") for directory in sorted(beside_data)]
            if not self._add_first_configured([*places, *guesses]):
                # the configuration may be in a directory that this user cannot read
                self._denied_guesses += self._likeliest_denied([directory for directory, _ in places], working=None)

    def _is_in_container(self, process: Process) -> bool:
        """Tell whether a process sees its configuration at a path that means another directory on this machine."""
        machine = self._machine
        paths = [directory for directory, _ in directories_of(process)] if process.working_directory else []
        configured_paths = [path for path in paths if has_configuration(process.sees(path), machine)]
        shared_paths = [path for path in paths if machine.is_same(process.sees(path), machine.at(path))]
        return bool(configured_paths) and configured_paths[0] not in shared_paths

    def _add_first_configured(self, places: Sequence[tuple[Path, str]], name: str | None = None) -> bool:
        """Add the first directory with a configuration, unless it was found before. Return whether there is one."""
        machine = self._machine
        configured = [(directory, why) for directory, why in places if has_configuration(directory, machine)]
        if not configured:
            return False
        directory, why = configured[0]
        if not any(machine.is_same(directory, found.node.directory) for found in self.result.found):
            self.result.found.append(FoundNode(NodeDirectory(directory, name), why))
        return True

    def _likeliest_denied(self, directories: Sequence[Path], working: Path | None) -> list[Path]:
        """Return a list with the likeliest node directory among those that this user cannot read; empty without one."""
        denied = [directory for directory in directories if self._is_denied(directory)]
        if not denied:
            return []
        # below a closed directory, a file and a word such as "serve" look like directories too
        directory = min(denied, key=lambda path: path.parent == working or path.suffix in {".config", ".conf"})
        self.result.note(f"{directory}: {DENIED}")
        return [directory]

    def _is_denied(self, directory: Path) -> bool:
        content = self._machine.files.read_file(directory / FILES[0], CONFIG_LIMIT)
        return isinstance(content, Missing) and content.state is EvidenceState.DENIED


def _is_retired(unit: SymphonyUnit, services: list[SymphonyUnit]) -> bool:
    """Tell whether a unit is that of a former node: it is masked, or disabled while other ``services`` are enabled."""
    return unit.is_masked or (not unit.is_enabled and any(other.is_enabled for other in services))


def node_directories_on(machine: Machine, likely: Sequence[Path]) -> list[Path]:
    """Return the directories of the nodes on a host that should have one. ``likely`` are those of its peers.

    A directory that this user cannot read counts, so that the report names the reason. A host with a unit of Symphony
    and no configuration is a blank machine, whose node is where the unit looks. A standalone nats-server counts too.
    """
    hints = [(directory, "the directory of a peer") for directory in likely]
    for process in machine.processes():
        if process.program == "nats-server":
            hints += [(machine.at(directory), source) for directory, source in directories_of(process)]
    search = MachineSearch(machine, hints)
    directories = [*(found.node.directory for found in search.result.found), *search.denied]
    if directories:
        return directories
    # a blank machine has one node, preferably in the likeliest directory of its peers
    if likely and likely[0] in search.blank:
        return [likely[0]]
    return search.blank[:1]
