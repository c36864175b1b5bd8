"""Snapshots of configuration files that a test has written."""

from __future__ import annotations

import asyncio
from pathlib import Path

from symphony_doctor.diagnosis.assemble import RunScope, assemble
from symphony_doctor.diagnosis.engine.load import load
from symphony_doctor.diagnosis.engine.providers import directory_provider
from symphony_doctor.model.check import Check
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.sources.collect import collect
from symphony_doctor.sources.node.directory import NodeDirectory
from symphony_doctor.sources.request import Request
from symphony_doctor.testing.parts import NOW


def read_directories(*directories: Path) -> Cluster:
    """Return the snapshot that ``symphony-doctor run --offline`` makes of node directories."""
    request = Request(tuple(map(NodeDirectory, directories)), network=False)
    observations = asyncio.run(collect(request, lambda secret: f"fingerprint of {len(secret)} characters"))
    return assemble(observations, NOW, RunScope(network=False, credentials=False))


def checks_in(directory: Path) -> tuple[Check, ...]:
    """Return the checks of a directory, loaded as ``--checks-dir`` loads them.

    Raises ``ValueError`` if one of its files cannot be used.
    """
    loaded = load([directory_provider(directory)])
    if loaded.broken:
        raise ValueError("; ".join(module.error for module in loaded.broken))
    return loaded.checks
