"""The systemd unit of each node, also of one whose host was not read."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterable
from typing import Final

from symphony_doctor.model.cluster import Node
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.instance import UnitStart

DEFAULT_UNIT: Final = "symphony"
"""The name of the service in the specification."""


def found_unit(node: Node) -> str:
    """Return the unit that was found for a node; empty without one, or if its name would be an option."""
    unit = node.instance.value.unit if isinstance(node.instance, Seen) else ""
    return "" if unit.startswith("-") else unit


def unit_start(node: Node | None) -> UnitStart | None:
    """Return how the unit of a node starts its server; ``None`` if that is unknown."""
    start = node.instance.value.start if node is not None and isinstance(node.instance, Seen) else None
    return None if start is None or start.is_partial else start


def dependent_units(node: Node | None) -> tuple[str, ...]:
    """Return the active units that a stop of a node's unit stops too."""
    return node.instance.value.dependent_units if node is not None and isinstance(node.instance, Seen) else ()


def outside_process(node: Node | None) -> int | None:
    """Return the PID of a node's server if it was started by hand, so that its unit cannot stop it."""
    start = unit_start(node)
    return start.outside_process if start is not None else None


def unit_of(node: Node | None, nodes: Iterable[Node], beside: Collection[Node] = ()) -> str:
    """Return the systemd unit of a node. If none was found, guess the one that most of the other ``nodes`` have.

    The nodes ``beside`` it are on its host, so their units control other servers and are never the guess.
    """
    known_unit = found_unit(node) if node is not None else ""
    if known_unit:
        return known_unit
    guesses = Counter(_unit_by_analogy(node, other) for other in nodes if found_unit(other))
    neighbour_units = set(map(found_unit, beside))
    return next((unit for unit, _count in guesses.most_common() if unit not in neighbour_units), DEFAULT_UNIT)


def _unit_by_analogy(node: Node | None, other: Node) -> str:
    """Return the unit that ``node`` has if it is set up like ``other``: ``symphony@node2`` for ``symphony@node1``."""
    unit = found_unit(other)
    template, _, instance = unit.partition("@")
    return f"{template}@{node.peer_name}" if node is not None and instance == other.peer_name else unit
