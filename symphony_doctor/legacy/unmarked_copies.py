"""The copy of a store that a release without markers has left unfinished."""

from __future__ import annotations

from pathlib import Path

from symphony_doctor.changes.unfinished_work import current_work, left_down
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.restore_points import UNFINISHED_COPY
from symphony_doctor.model.words import join_names
from symphony_doctor.safety.node_store import awaits_copy, is_store_empty


def unmarked_copy_warning(cluster: Cluster, journal: Path) -> str:
    """Return the warning against the start of a node that waits for such a copy; empty without one."""
    empty = [node for node in cluster.nodes if is_store_empty(node)]
    if cluster.size - len(empty) < cluster.majority:
        return ""  # DL002 holds back an empty majority
    for work in current_work(cluster, journal):
        unmarked = [node.name for node in empty if node.name in left_down(work, cluster) and not awaits_copy(node)]
        if unmarked and any(finding_id.startswith(("DL002-", "DL008-")) for finding_id in work.findings):
            return (
                f"{join_names(unmarked)} must not start without a store. Create the empty file {UNFINISHED_COPY} in "
                "its store_dir, so that `fix` completes the copy"
            )
    return ""
