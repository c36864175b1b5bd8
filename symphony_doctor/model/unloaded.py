"""The streams that are assigned to a running server, and that it has not loaded."""

from __future__ import annotations

from typing import Final

from symphony_doctor.model import retention
from symphony_doctor.model.cluster import Node
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.lookup import items_of, reported_streams

_BEGINNING: Final = "JetStream stream '"
_ENDINGS: Final = ("' is not current: stream not found", "' could not be recovered")
"""Around ``ACCOUNT > STREAM`` in the health check of a clustered server, and of a single one (monitor.go)."""


def unloaded_streams(node: Node) -> frozenset[tuple[str, str]]:
    """Return the account and the name of each stream that a server's health check misses, and that it does not list."""
    problems = node.health.value.problems if isinstance(node.health, Seen) else ()
    missed = set()
    for problem in problems:
        if problem.startswith(_BEGINNING) and problem.endswith(_ENDINGS):
            account, _, name = problem.removeprefix(_BEGINNING).rpartition("'")[0].partition(" > ")
            missed.add((account, name))
    if not missed:
        return frozenset()
    return frozenset(missed.difference((state.account, state.config.name) for state in reported_streams(node)))


def unloaded_reservations(node: Node) -> int:
    """Return the bytes that the unloaded streams on the disk of a node would reserve through max_bytes."""
    unloaded = unloaded_streams(node)
    reserved = 0
    for directory in items_of(node.stream_directories) if unloaded else ():
        if directory.config is not None and (directory.account, directory.name) in unloaded:
            reserved += max(0, retention.number(directory.config, "max_bytes"))
    return reserved
