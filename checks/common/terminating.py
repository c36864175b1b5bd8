"""Nodes whose pods terminate: their successors start with the present files and settings."""

from __future__ import annotations

from collections.abc import Callable
from typing import TypeVar

from symphony_doctor.api import Cluster, Evidence, Gap, Missing, Node, Seen, State, known

T = TypeVar("T")


def terminating(node: Node) -> Missing | None:
    """Return why the settings of a node do not count; ``None`` unless its pod terminates."""
    if isinstance(node.pod, Seen) and node.pod.value.is_terminating:
        return Missing(State.CONTRADICTORY, "its pod is terminating; check again when the new pod runs", node.pod.where)
    return None


def known_of_staying(
    cluster: Cluster, read: Callable[[Node], Evidence[T]]
) -> tuple[dict[str, Seen[T]], tuple[Gap, ...]]:
    """Read settings as ``known`` does, with a gap for each node whose pod terminates."""
    return known(cluster, lambda node: terminating(node) or read(node))
