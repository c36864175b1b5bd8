"""The two remedies for a setting that was changed on purpose on a few nodes: revert it, or copy it to the others."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterable

from msgspec.structs import replace
from symphony_doctor.api import AnyStep, Cluster, Finding, Node, Remedy, Seen, SettingChange
from symphony_doctor.internal_api import (
    Acceptance,
    acceptance,
    is_written_since_start,
    node_of,
    written_by_doctor_clock,
)

from ..common.wording import listing, verb
from .commands import RESTART, WAIT, edit


def changed_on_purpose(cluster: Cluster, file: str, deviating: Iterable[str], usual: Iterable[str]) -> tuple[str, ...]:
    """Return the ``deviating`` nodes whose differing setting may be deliberate.

    ``usual`` names the nodes with the usual value. A deviating node counts if it works, and its configuration ``file``
    is newer than that of at least one usual node.
    """
    oldest_usual = _oldest_write(cluster, usual, file)
    if oldest_usual is None:
        return ()
    changed = []
    for name in deviating:
        node = node_of(cluster, name)
        written_at = written_by_doctor_clock(node, file)
        if written_at is not None and written_at > oldest_usual and _works(cluster, node):
            changed.append(name)
    return tuple(changed)


def _oldest_write(cluster: Cluster, names: Iterable[str], file: str) -> float | None:
    """Return the earliest time at which a file was last written on any of some nodes; ``None`` if none is known."""
    times = (written_by_doctor_clock(node_of(cluster, name), file) for name in names)
    return min((written_at for written_at in times if written_at is not None), default=None)


def _works(cluster: Cluster, node: Node) -> bool:
    """Tell whether a node runs, and nothing shows that it is outside the cluster or not ready."""
    is_running = node.is_up or node.has_process
    if node.is_down or not is_running:
        return False
    return not _has_failing_ui(cluster, node) and _seems_clustered(cluster, node)


def _has_failing_ui(cluster: Cluster, node: Node) -> bool:
    """Tell whether requests to the UI of a node fail, or its port is refused while that of another node is open."""
    if not isinstance(node.ui, Seen):
        return False
    ui = node.ui.value
    return _serves_ui(cluster) if ui.refused else ui.works is False


def _seems_clustered(cluster: Cluster, node: Node) -> bool:
    """Tell whether a node seems to be in the cluster.

    If its routes are known, it must have one, unless no other node is up. Otherwise the cluster name in the INFO
    greeting of its server decides. If neither is known, assume that it is in the cluster.
    """
    if isinstance(node.routes, Seen):
        if node.routes.value:
            return True
        has_running_peer = any(other.is_up for other in cluster.nodes if other is not node)
        return not has_running_peer
    if not isinstance(node.greeting, Seen):
        return True
    return _is_most_common_cluster_name(cluster, node.greeting.value.cluster)


def _is_most_common_cluster_name(cluster: Cluster, cluster_name: str | None) -> bool:
    """Tell whether no other cluster name occurs in more INFO greetings than this one. False for an empty name."""
    if not cluster_name:
        return False
    name_counts = Counter(node.greeting.value.cluster for node in cluster.nodes if isinstance(node.greeting, Seen))
    return name_counts[cluster_name] == max(name_counts.values())


def _serves_ui(cluster: Cluster) -> bool:
    """Tell whether the doctor reaches the UI port of any node. A firewall may refuse it on all of them."""
    return any(isinstance(node.ui, Seen) and not node.ui.value.refused for node in cluster.nodes)


def spread(cluster: Cluster, file: str, key: str, sources: Collection[str], targets: Iterable[str]) -> Remedy:
    """Return the remedy that copies the setting ``key`` of ``file`` from the nodes ``sources`` to the ``targets``.

    The sources have the same value. The remedy also restarts each of them, unless it is known to have loaded its file.
    """
    source = min(sources)
    remedy = edit(
        file, sorted(targets), f"set {key} to the value of {source}", setting=SettingChange(key, "copy", source)
    )
    condition = f"the change on {listing(sources)} is right"
    # The operator selects this remedy with `fix --value-of` and one of the nodes in values_of. without_restart is
    # a shorter title for the edit alone; with an empty one, the remedy always keeps its full title
    remedy = replace(remedy, condition=condition, without_restart="", values_of=tuple(sources))
    sources_to_restart = [name for name in sources if not has_loaded(cluster, node_of(cluster, name), file)]
    if not sources_to_restart:
        return remedy
    restarts: list[AnyStep] = []
    for name in sources_to_restart:
        restarts += (WAIT, replace(RESTART, node=name))
    return replace(
        remedy,
        follow_ups=(f"Restart {listing(sources_to_restart)} too",),
        commands=(*remedy.commands, *restarts),
        parameters=(*remedy.parameters, ("restart", ",".join(sources_to_restart))),
    )


def has_loaded(cluster: Cluster, node: Node, file: str) -> bool:
    """Tell whether a node is known to run with the present content of a file.

    It is if the server has accepted the present nats.config, or if the file was not written since the start.
    """
    if file == "nats.config" and acceptance(node) is not Acceptance.UNKNOWN:
        return True
    return is_written_since_start(cluster, node, file) is False


def as_choice(finding: Finding, changed: Collection[str], usual: Iterable[str], *alternatives: Remedy) -> Finding:
    """Return a finding that lets the operator choose between reverting a change and keeping it.

    The first remedy of ``finding`` gives the ``changed`` nodes the value of the ``usual`` nodes. The ``alternatives``
    keep the change. If `fix` cannot revert it, the finding stays as it is.
    """
    revert = finding.remedies[0]
    if revert.action is None:
        return finding
    newer = f"The {verb(len(changed), 'file', 'files')} of {listing(changed)} {verb(len(changed), 'is', 'are')} newer"
    revert_on_choice = replace(revert, is_choice=True, values_of=tuple(usual))
    return replace(
        finding,
        detail=f"{finding.detail} {newer}, so the change may be on purpose. Decide which value is right.",
        remedies=(revert_on_choice, *alternatives),
    )
