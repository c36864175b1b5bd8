"""Times of servers: clocks that differ from the majority, and starts."""

from __future__ import annotations

from collections.abc import Mapping

from msgspec import Struct
from symphony_doctor.api import Cluster, Gap, Iterator, Missing, Seen, State
from symphony_doctor.internal_api import node_of, read_at


def is_young(cluster: Cluster, name: str, seconds: float) -> bool:
    """Return whether a node's server started less than so many seconds ago."""
    server = node_of(cluster, name).server
    # a server whose clock is ahead is not young for ever
    return isinstance(server, Seen) and abs(read_at(cluster, server) - server.value.started_at) < seconds


def electing(cluster: Cluster, seconds: float) -> Iterator[Gap]:
    """Give the nodes of which it cannot be said yet whether they lack a leader; none where a node is down."""
    if any(node.is_down for node in cluster.nodes):
        return
    why = Missing(
        State.CONTRADICTORY, f"its server just started, and an election can take {seconds:g} s; check again later"
    )
    for node in cluster.nodes:
        if is_young(cluster, node.name, seconds):
            yield Gap(node.name, why)


THIS_MACHINE = ""
"""The name under which the doctor's own clock takes part."""


class Clock(Struct, frozen=True):
    """A clock's offset to this machine's, and how wrong that may be at most; seconds."""

    offset: float
    uncertainty: float


def odd_clocks(clocks: Mapping[str, Clock], most: float) -> tuple[tuple[str, ...], float]:
    """Return the names of the clocks outside the largest group that agrees, and the group's offset.

    Of groups of one size the one that this machine agrees with is right. ``THIS_MACHINE`` is in the group or
    not; it is returned, alone, where it is the only one outside.
    """
    every = {**clocks, THIS_MACHINE: Clock(0.0, 0.0)}
    windows = [
        [name for name, clock in every.items() if clock.offset >= first.offset and not _differ(first, clock, most)]
        for first in every.values()
    ]
    right = max(windows, key=lambda names: (len(set(names) - {THIS_MACHINE}), THIS_MACHINE in names, sorted(names)))
    odd = every.keys() - set(right)
    servers = tuple(sorted(odd - {THIS_MACHINE}))
    return servers or tuple(odd), sorted(every[name].offset for name in right)[len(right) // 2]


def _differ(one: Clock, other: Clock, most: float) -> bool:
    return abs(one.offset - other.offset) - one.uncertainty - other.uncertainty > most
