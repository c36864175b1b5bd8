"""The node directories of a join."""

from __future__ import annotations

import asyncio
import os
from pathlib import Path

from symphony_doctor.changes.derivation.node_files import PlannedNode, plan_nodes, read_nodes
from symphony_doctor.changes.nodes.shell import NodeShell
from symphony_doctor.lab import layout
from symphony_doctor.lab.identity import LabIdentity, create_identity
from symphony_doctor.lab.layout import NodeAddress
from symphony_doctor.sources.node.directory import NodeDirectory


def write(folder: Path, name: str, ports: int, identity: LabIdentity, *, more: str = "") -> Path:
    """Write a single instance with its ports in a row, and return its directory."""
    address = NodeAddress(name, ports, ports + 1, 0, ports + 2)
    layout.write_node(folder / name, address, (address,), identity)
    config = folder / name / "nats.config"
    config.write_text(config.read_text() + more)
    return folder / name


def planned_nodes(folder: Path) -> tuple[PlannedNode, ...]:
    """Return a single instance and two nodes that do not exist yet."""
    write(folder, "node1", 21000, create_identity())
    names = ("node1", "node2", "node3")
    shells = [NodeShell(each, NodeDirectory(folder / each), dict(os.environ), "true") for each in names]
    return plan_nodes(asyncio.run(read_nodes(shells, {})))
