"""``--local``: the nodes of this machine, found by systemd's units, by running processes, and in the usual places."""

from __future__ import annotations

import os
import re
from pathlib import Path

from symphony_doctor.formats.services.command_line import program_of
from symphony_doctor.formats.symphony_config import storage_location
from symphony_doctor.model.evidence import Seen
from symphony_doctor.sources.discovery.search import Search, directories_in
from symphony_doctor.sources.discovery.systemd import units
from symphony_doctor.sources.files.reading import list_directory, read_file, read_link
from symphony_doctor.sources.host.environment import LocalServers, local_instance, read_words
from symphony_doctor.sources.node.directory import CONFIG_LIMIT, USUAL_DIRECTORIES, NodeDirectory

_PROGRAM = re.compile(r"(?:.*/)?symphony(?!-doctor)[\w.-]*")
_MOST_PROCESSES = 200_000


def find_local(root: Path, home: Path | None, working: Path) -> Search:
    """Find the nodes of this machine below ``root``. ``home`` and ``working`` are not relative to ``root``."""
    search = Search(root)
    _by_units(search)
    _by_processes(search)
    usual = [*map(search.at, USUAL_DIRECTORIES), *([home / "symphony"] if home else [])]
    for directory, why in (*((each, "common directory") for each in usual), (working, "the current directory")):
        search.note(str(directory))
        search.take(directory, why)
    return search


def configuration_of(data: Path) -> Path | None:
    """Return the directory of the node of this machine that keeps its data in ``data``, if there is exactly one."""
    servers, real = LocalServers(), os.path.realpath(data)

    def uses(node: NodeDirectory) -> bool:
        instance = local_instance(node, servers)
        symphony, nats = (read_file(each, CONFIG_LIMIT) for each in (node.symphony_config, node.nats_config))
        location = storage_location(symphony.value) if isinstance(symphony, Seen) else ""
        bases = (instance.working_directory if instance else "", location)
        is_named = isinstance(nats, Seen) and os.fsencode(f"{data.absolute()}/") in nats.value
        return is_named or any(each.startswith("/") and os.path.realpath(each) == real for each in bases)

    found = [each.node.directory for each in find_local(Path("/"), None, Path.cwd()).found if uses(each.node)]
    return found[0] if len(found) == 1 else None


def _by_units(search: Search) -> None:
    search.note("systemd units with symphony in their name or program")
    for unit in units(search):
        search.note(f"directories in {unit.path}")
        for directory, said in unit.directories:
            if search.take(search.at(directory), f"{said} of {unit.path}", unit.instance):
                break


def _by_processes(search: Search) -> None:
    search.note("running symphony processes")
    processes = search.at("/proc")
    names = list_directory(processes, _MOST_PROCESSES)
    here = read_link(processes / "self" / "ns" / "mnt")
    for number in sorted(filter(str.isdecimal, names.value if isinstance(names, Seen) else ()), key=int):
        process = processes / number
        words = read_words(process / "cmdline")
        if not _PROGRAM.fullmatch(program_of(words)):
            continue
        namespace = read_link(process / "ns" / "mnt")
        if here and namespace and here != namespace:
            search.note(f"process {number}, which runs in a container; use --docker")
            continue
        working = read_link(process / "cwd")
        if working is None:
            search.note(f"process {number}, whose working directory is not accessible; run as root")
        places = [(working, "working directory")] if working is not None else []
        places += [(each, "an argument") for each in directories_in(words[1:], working)]
        for directory, said in places:
            if search.take(search.at(directory), f"{said} of process {number} ({Path(words[0]).name})"):
                break
