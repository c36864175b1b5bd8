"""Times of servers: clocks that differ from the majority, and starts."""

from __future__ import annotations

from collections.abc import Mapping

from msgspec import Struct
from symphony_doctor.api import Cluster, EvidenceState, Gap, Iterator, Missing, Seen
from symphony_doctor.internal_api import node_of, read_at


def is_young(cluster: Cluster, name: str, seconds: float) -> bool:
    """Return whether a node's server started less than so many seconds ago."""
    server = node_of(cluster, name).server
    # a server whose clock is ahead is not young for ever
    return isinstance(server, Seen) and abs(read_at(cluster, server) - server.value.started_at) < seconds


def gaps_during_elections(cluster: Cluster, seconds: float) -> Iterator[Gap]:
    """Yield a gap for each server that started less than ``seconds`` ago, because it may still elect a leader.

    A check reports these gaps in place of findings that an election could explain. If a node is down, nothing is
    yielded, so the check reports its findings at once.
    """
    if any(node.is_down for node in cluster.nodes):
        return
    why = Missing(
        EvidenceState.CONTRADICTORY,
        f"its server just started, and an election can take {seconds:g} s; check again later",
    )
    for node in cluster.nodes:
        if is_young(cluster, node.name, seconds):
            yield Gap(node.name, why)


THIS_MACHINE = ""
"""The name under which the doctor's own clock takes part."""


class ClockOffset(Struct, frozen=True):
    """A clock's offset to this machine's, and how wrong that may be at most; seconds."""

    offset: float
    uncertainty: float


def find_wrong_clocks(clocks: Mapping[str, ClockOffset], max_seconds: float) -> tuple[tuple[str, ...], float]:
    """Return the names of the wrong clocks, and the median offset of the right ones.

    The right clocks are the largest group of servers that agree within ``max_seconds``. Between groups of one size,
    the doctor's own clock decides. Its name, ``THIS_MACHINE``, is returned only if no server's clock is wrong.
    """
    all_clocks = {**clocks, THIS_MACHINE: ClockOffset(0.0, 0.0)}
    groups = [_group_from(slowest, all_clocks, max_seconds) for slowest in all_clocks.values()]
    right_names = max(groups, key=_rank_of_group)
    wrong_names = all_clocks.keys() - set(right_names)
    wrong_servers = tuple(sorted(wrong_names - {THIS_MACHINE}))
    right_offsets = sorted(all_clocks[name].offset for name in right_names)
    return wrong_servers or tuple(wrong_names), right_offsets[len(right_offsets) // 2]


def _group_from(slowest: ClockOffset, clocks: Mapping[str, ClockOffset], max_seconds: float) -> list[str]:
    """Return the names of the clocks that are not behind ``slowest``, and at most ``max_seconds`` ahead of it."""
    return [
        name
        for name, clock in clocks.items()
        if clock.offset >= slowest.offset and not _differ(slowest, clock, max_seconds)
    ]


def _rank_of_group(names: list[str]) -> tuple[int, bool, list[str]]:
    """Rank a group of clocks by its number of servers, then by whether this machine agrees, then by its names."""
    return len(set(names) - {THIS_MACHINE}), THIS_MACHINE in names, sorted(names)


def _differ(first: ClockOffset, second: ClockOffset, max_seconds: float) -> bool:
    return abs(first.offset - second.offset) - first.uncertainty - second.uncertainty > max_seconds
