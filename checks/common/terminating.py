"""Nodes whose pods terminate: their successors start with the present files and settings."""

from __future__ import annotations

from collections.abc import Callable, Generator
from typing import TypeVar

from symphony_doctor.api import Cluster, Evidence, EvidenceState, Gap, Missing, Node, Seen
from symphony_doctor.internal_api import require

T = TypeVar("T")


def terminating(node: Node) -> Missing | None:
    """Return why the settings of a node do not count; ``None`` unless its pod terminates."""
    if isinstance(node.pod, Seen) and node.pod.value.is_terminating:
        return Missing(
            EvidenceState.CONTRADICTORY, "its pod is terminating; check again when the new pod runs", node.pod.where
        )
    return None


def require_staying(cluster: Cluster, read: Callable[[Node], Evidence[T]]) -> Generator[Gap, None, dict[str, Seen[T]]]:
    """Read settings as ``require`` does, with a gap for each node whose pod terminates."""
    return require(cluster, lambda node: terminating(node) or read(node))
