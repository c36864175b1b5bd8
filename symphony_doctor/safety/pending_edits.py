"""The edits that a running node has not loaded. Its next start loads them, whatever the restart is for."""

from __future__ import annotations

from symphony_doctor.model.cluster import Cluster, Node
from symphony_doctor.model.effective import FileState, file_state, pending_settings
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.file_times import is_written_since_start
from symphony_doctor.model.words import first_few, join_names


def edited_files(cluster: Cluster, node: Node) -> list[str]:
    """Return the files that were written after the start of a running node, unless its server reports their content."""
    if not node.is_up:
        return []
    files = ("symphony.config",) if file_state(node) is FileState.LOADED else ("nats.config", "symphony.config")
    return [file for file in files if is_written_since_start(cluster, node, file)]


def edits_of_operator(cluster: Cluster, node: Node) -> list[str]:
    """Return the edited files of a running node, except a symphony.config that a confirmed repair has written."""
    is_repaired = isinstance(node.symphony_config, Seen) and node.symphony_config.value.was_repaired
    return [file for file in edited_files(cluster, node) if not (is_repaired and file == "symphony.config")]


def describe_pending_edits(cluster: Cluster, node: Node) -> str:
    """Return the statement with which a plan shows what the restart of a node loads; empty without an edit."""
    files = edits_of_operator(cluster, node)
    if not files:
        return ""
    statement = f"{node.name} loads the edit of {join_names(files)} that was made after its start"
    changes = [f"{setting.key} {' -> '.join(setting.shown)}" for setting in pending_settings(node)]
    return f"{statement}: {first_few(changes, 5)}" if changes else statement
