"""The two directions for a setting that was changed on purpose on a few nodes: back, or on to the other nodes."""

from __future__ import annotations

from collections.abc import Collection, Iterable

from msgspec.structs import replace
from symphony_doctor.api import Cluster, Finding, Node, Remedy, Seen, SettingChange
from symphony_doctor.internal_api import node_of

from ..common.file_times import is_written_since_start, written_by_own_clock
from ..common.wording import listing, verb
from .commands import RESTART, WAIT, edit

_SERVER_ERROR = 500


def changed_on_purpose(cluster: Cluster, file: str, odd: Iterable[str], usual: Iterable[str]) -> tuple[str, ...]:
    """Return the ``odd`` nodes that work, and whose file was written when one of the ``usual`` nodes had its value."""
    times = (written_by_own_clock(node_of(cluster, name), file) for name in usual)
    oldest = min((written for written in times if written is not None), default=None)
    if oldest is None:
        return ()
    changed = []
    for name in odd:
        node = node_of(cluster, name)
        written = written_by_own_clock(node, file)
        if written is not None and written > oldest and _works(cluster, node):
            changed.append(name)
    return tuple(changed)


def _works(cluster: Cluster, node: Node) -> bool:
    """Tell whether a node runs, and nothing shows that it is outside the cluster or not ready."""
    if node.is_down or not (node.is_up or node.has_process):
        return False
    if isinstance(node.ui, Seen):
        is_degraded = any(answer.status is None or answer.status >= _SERVER_ERROR for answer in node.ui.value.answers)
        if is_degraded or (node.ui.value.refused and _serves_ui(cluster)):
            return False
    if isinstance(node.routes, Seen):
        return bool(node.routes.value) or not any(other.is_up for other in cluster.nodes if other is not node)
    if not isinstance(node.greeting, Seen):
        return True
    names = [other.greeting.value.cluster for other in cluster.nodes if isinstance(other.greeting, Seen)]
    own = node.greeting.value.cluster
    return bool(own) and names.count(own) == max(map(names.count, names))


def _serves_ui(cluster: Cluster) -> bool:
    """Tell whether the doctor reaches the UI port of any node. A firewall may refuse it on all of them."""
    return any(isinstance(node.ui, Seen) and not node.ui.value.refused for node in cluster.nodes)


def spread(cluster: Cluster, file: str, key: str, sources: Collection[str], targets: Iterable[str]) -> Remedy:
    """Give the ``targets`` the value of the ``sources``. Restart the sources too, unless they have loaded it."""
    source = min(sources)
    remedy = edit(
        file, sorted(targets), f"set {key} to the value of {source}", setting=SettingChange(key, "copy", source)
    )
    title = f"If the change on {listing(sources)} is right: {remedy.title}"
    remedy = replace(remedy, title=title, without_restart="", values_of=tuple(sources))
    unloaded = [name for name in sources if not has_loaded(cluster, node_of(cluster, name), file)]
    if not unloaded:
        return remedy
    restarts = (step for name in unloaded for step in (WAIT, replace(RESTART, node=name)))
    return replace(
        remedy,
        title=f"{title}. Restart {listing(unloaded)} too",
        commands=(*remedy.commands, *restarts),
        parameters=(*remedy.parameters, ("restart", ",".join(unloaded))),
    )


def has_loaded(cluster: Cluster, node: Node, file: str) -> bool:
    """Tell whether a node is known to run with the present content of a file."""
    if file == "nats.config" and isinstance(node.server, Seen) and isinstance(node.nats_config, Seen):
        digest = node.nats_config.value.digest
        if digest and digest == node.server.value.config_digest:
            return True
    return is_written_since_start(cluster, node, file) is False


def as_choice(finding: Finding, changed: Collection[str], usual: Iterable[str], *onward: Remedy) -> Finding:
    """Return a finding whose repair the operator chooses: its remedy back to the ``usual`` value, or one ``onward``."""
    back = finding.remedies[0]
    if back.action is None:
        return finding
    newer = f"The {verb(len(changed), 'file', 'files')} of {listing(changed)} {verb(len(changed), 'is', 'are')} newer"
    return replace(
        finding,
        detail=f"{finding.detail} {newer}, so the change may be on purpose. Decide which value is right.",
        remedies=(replace(back, is_choice=True, values_of=tuple(usual)), *onward),
    )
