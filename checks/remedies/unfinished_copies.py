"""Remedies for nodes that have the marker of an unfinished copy of a store."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from msgspec.structs import replace
from symphony_doctor.api import Cluster, Node, Remedy, Risk, held_streams
from symphony_doctor.internal_api import held_by, remove_file, stored_replicated_streams

from ..common.wording import listing
from .paths import marker_of, move_marker_aside
from .replacing import copy_storage


def finish_copy(cluster: Cluster, nodes: Sequence[Node], sources: Sequence[str]) -> Iterator[Remedy]:
    """Yield the remedies for ``nodes`` that have the marker file of an interrupted copy of a store.

    The first copies the store again, from the source with the most replicated streams. ``sources`` are the nodes with
    data and without a marker, the newest store first. The second only removes the marker, in case the operator has
    completed the copy. It is offered if there is no source, or if one of the nodes has streams.
    """
    names = [node.name for node in nodes]
    if sources:
        source = _node_with_most_streams(cluster, sources)
        yield copy_storage(cluster, source, names, also_start=_other_stopped_sources(cluster, sources, source))
    else:
        yield Remedy(
            f"Copy the storage of a stopped node with the data to {listing(names)}",
            (),
            preconditions=("Find such a node: the doctor sees none",),
        )
    if not sources or any(held_streams(node) for node in nodes):
        # only a person knows whether the copy is complete, so this is a plain command, which `fix` does not execute
        removals = tuple(replace(remove_file(marker_of(node)), node=node.name) for node in nodes)
        yield Remedy("Remove the marker", removals, Risk.DESTRUCTIVE, condition="you have completed the copy by hand")


def _node_with_most_streams(cluster: Cluster, names: Sequence[str]) -> str:
    """Return the node of ``names`` that stores the most replicated streams. In a tie, the first one wins."""
    replicated = set(stored_replicated_streams(cluster.nodes))
    return max(names, key=lambda name: len(held_by(cluster, name) & replicated))


def _other_stopped_sources(cluster: Cluster, sources: Sequence[str], chosen: str) -> list[str]:
    """Return the ``sources`` besides ``chosen`` that are down. The interrupted repair has stopped them too."""
    return [node.name for node in cluster.nodes if node.is_down and node.name in sources and node.name != chosen]


def release(node: Node) -> Remedy:
    """Return the remedy for a marked node that has joined the cluster, and gets its replicas from their leaders."""
    return Remedy(f"Move the marker on {node.name} aside", (move_marker_aside(node),))
