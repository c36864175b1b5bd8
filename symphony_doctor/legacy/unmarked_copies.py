"""The copy of a store that a release without markers has left unfinished."""

from __future__ import annotations

from collections.abc import Iterable
from pathlib import Path

from symphony_doctor.changes.session.unfinished_work import current_work, left_down
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.restore_points import UNFINISHED_COPY
from symphony_doctor.model.words import join_names
from symphony_doctor.safety.node_store import awaits_copy, is_store_empty


def unmarked_copy_warning(cluster: Cluster, journal: Path) -> str:
    """Return a warning against the start of nodes that still wait for the copy of a store; empty if there are none.

    A copy is marked by the file ``UNFINISHED_COPY`` on its node. Earlier releases wrote no such file, so only the
    journal shows that their interrupted repair has left a node down with an empty store.
    """
    empty_nodes = [node for node in cluster.nodes if is_store_empty(node)]
    if cluster.size - len(empty_nodes) < cluster.majority:
        return ""  # too few nodes have data; the check for an empty majority (DL002) already warns against a start
    # `work` is the record that an interrupted command has left in the journal
    for work in current_work(cluster, journal):
        unmarked_nodes = [
            node.name for node in empty_nodes if node.name in left_down(work, cluster) and not awaits_copy(node)
        ]
        if unmarked_nodes and _is_repaired_by_copy(work.findings):
            return (
                f"{join_names(unmarked_nodes)} must not start without a store. "
                f"Create the empty file {UNFINISHED_COPY} in its store_dir, so that `fix` completes the copy"
            )
    return ""


def _is_repaired_by_copy(finding_ids: Iterable[str]) -> bool:
    """Tell whether the repair of a finding copies a store: that of an empty majority, or of a vanished store."""
    return any(finding_id.startswith(("DL002-", "DL008-")) for finding_id in finding_ids)
