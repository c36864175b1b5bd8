"""``--local``: the nodes of the machine that the doctor runs on."""

from __future__ import annotations

import os
from pathlib import Path

from symphony_doctor.formats.symphony_config import storage_location
from symphony_doctor.model.evidence import Seen
from symphony_doctor.sources.discovery.on_machine import MachineSearch
from symphony_doctor.sources.discovery.search import Search
from symphony_doctor.sources.files.reading import read_file
from symphony_doctor.sources.host.instance import instance_of
from symphony_doctor.sources.host.machine import LocalMachine
from symphony_doctor.sources.node.directory import CONFIG_LIMIT, NodeDirectory


def find_local(root: Path, home: Path | None, working: Path) -> Search:
    """Find the nodes of this machine below ``root``. ``home`` and ``working`` are not relative to ``root``."""
    hints = [(home / "symphony", "common directory")] if home else []
    return MachineSearch(LocalMachine(root), [*hints, (working, "the current directory")]).result


def configuration_of(data: Path) -> Path | None:
    """Return the directory of the node of this machine that keeps its data in ``data``, if there is exactly one."""
    machine = LocalMachine()
    real = os.path.realpath(data)

    def uses(node: NodeDirectory) -> bool:
        instance = instance_of(node, machine)
        symphony, nats = (read_file(each, CONFIG_LIMIT) for each in (node.symphony_config, node.nats_config))
        location = storage_location(symphony.value) if isinstance(symphony, Seen) else ""
        bases = (instance.working_directory if instance else "", location)
        is_named = isinstance(nats, Seen) and os.fsencode(f"{data.absolute()}/") in nats.value
        return is_named or any(each.startswith("/") and os.path.realpath(each) == real for each in bases)

    found = [each.node.directory for each in find_local(Path("/"), None, Path.cwd()).found if uses(each.node)]
    return found[0] if len(found) == 1 else None
