"""``--local``: the nodes of the machine that the doctor runs on."""

from __future__ import annotations

import os
from pathlib import Path

from symphony_doctor.formats.symphony_config import storage_location
from symphony_doctor.model.evidence import Seen
from symphony_doctor.sources.discovery.on_machine import MachineSearch
from symphony_doctor.sources.discovery.search import NodeSearch
from symphony_doctor.sources.files.reading import read_file
from symphony_doctor.sources.host.instance import instance_of
from symphony_doctor.sources.host.machine import LocalMachine
from symphony_doctor.sources.node.directory import CONFIG_LIMIT, NodeDirectory


def find_local(root: Path, home: Path | None, working: Path) -> NodeSearch:
    """Find the nodes of this machine below ``root``. ``home`` and ``working`` are not relative to ``root``."""
    hints = [(home / "symphony", "common directory")] if home else []
    return MachineSearch(LocalMachine(root), [*hints, (working, "the current directory")]).result


def node_directory_with_data(data: Path) -> Path | None:
    """Return the directory of the node of this machine that keeps its data in ``data``, if there is exactly one."""
    machine = LocalMachine()
    nodes = [found.node for found in find_local(Path("/"), None, Path.cwd()).found]
    directories = [node.directory for node in nodes if _keeps_data_in(node, data, machine)]
    return directories[0] if len(directories) == 1 else None


def _keeps_data_in(node: NodeDirectory, data: Path, machine: LocalMachine) -> bool:
    """Tell whether ``data`` is the data directory of a node.

    It is if nats.config contains a path below it. It also is if it is the working directory of the node's instance, or
    the storage location in symphony.config.
    """
    instance = instance_of(node, machine)
    symphony_config = read_file(node.symphony_config, CONFIG_LIMIT)
    nats_config = read_file(node.nats_config, CONFIG_LIMIT)
    working_directory = instance.working_directory if instance else ""
    storage = storage_location(symphony_config.value) if isinstance(symphony_config, Seen) else ""
    if isinstance(nats_config, Seen) and os.fsencode(f"{data.absolute()}/") in nats_config.value:
        return True
    absolute_paths = [path for path in (working_directory, storage) if path.startswith("/")]
    return os.path.realpath(data) in map(os.path.realpath, absolute_paths)
