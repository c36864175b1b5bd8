"""Holds the lock of a node through a shell, in a test or in a process of its own."""

from __future__ import annotations

import os
from pathlib import Path

from symphony_doctor.changes.nodes.shell import NodeShell
from symphony_doctor.changes.session.remote_lock import locked_remotely
from symphony_doctor.sources.node.directory import NodeDirectory


def shell(folder: Path) -> NodeShell:
    # the same script runs by ssh and in containers
    return NodeShell("node1", NodeDirectory(folder), os.environ, "")


async def hold(folder: Path, then: object = None) -> None:
    async with locked_remotely([shell(folder)]):
        if callable(then):
            then()
