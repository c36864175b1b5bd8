"""The state of a node's pod, compared with its StatefulSet and with its server."""

from __future__ import annotations

from symphony_doctor.api import Cluster, Gap, Iterator, Missing, Node, Pod, Probe, Reason, Seen
from symphony_doctor.internal_api import StatefulSet, last_start, server_versions, unready_seconds

OF_ABSENT_SERVER = (
    "QU001", "QU002", "QU004", "RT003", "RT006", "LG004", "JS006", "SV004", "SV008", "SV012", "UI001", "K8001",
)  # fmt: skip
"""The findings that end when a pod runs again."""

OF_MISSING_ROUTES = ("RT002", "RT003", "RT005", "RT006", "LG004", "JS006", "SV004", "UI002", "K8017")
"""The findings that end when the pods can connect to each other."""

_MARGIN_SECONDS = 5.0


def unknown_stateful_sets(cluster: Cluster) -> Iterator[Gap]:
    """Yield a gap for each node whose pod or whose StatefulSet could not be read."""
    for node in cluster.nodes:
        if isinstance(node.pod, Missing):
            evidence = node.pod
        elif node.pod.value.workload.startswith("StatefulSet ") and isinstance(node.pod.value.stateful_set, Missing):
            evidence = node.pod.value.stateful_set
        else:
            continue
        if not evidence.is_absence and not has_no_pod(node):
            yield Gap(node.name, evidence)


def has_no_pod(node: Node) -> bool:
    """Tell whether the pod of a node is known not to exist."""
    return isinstance(node.pod, Missing) and node.pod.reason is Reason.NO_POD


def place_of(stateful_set: StatefulSet) -> str:
    """Return a StatefulSet as the location of evidence."""
    return f"statefulset {stateful_set.namespace}/{stateful_set.name}"


def fails_probe(cluster: Cluster, node: Node, pod: Pod) -> bool:
    """Tell whether a pod stays unready, although its server has run for long enough to pass the probes."""
    if pod.is_ready is not False or not node.is_up:
        return False
    probes = pod.stateful_set.value.ready_probes if isinstance(pod.stateful_set, Seen) else ()
    patience = sum(probe.delay for probe in probes) + _MARGIN_SECONDS
    return min(unready_seconds(cluster, pod), cluster.observed_at - last_start(node)) > patience


def has_wrong_probe(cluster: Cluster, node: Node, pod: Pod) -> bool:
    """Tell whether a pod fails a probe for which its server cannot be the reason."""
    is_healthy = isinstance(node.health, Seen) and node.health.value.ok
    return fails_probe(cluster, node, pod) and (is_healthy or not _may_need_quorum(node, pod))


def _may_need_quorum(node: Node, pod: Pod) -> bool:
    probes = pod.stateful_set.value.ready_probes if isinstance(pod.stateful_set, Seen) else ()
    return pod.ready_probe is not None or any(needs_quorum(node, probe) for probe in probes)


def needs_quorum(node: Node, probe: Probe) -> bool:
    """Tell whether a probe fails on a node without a quorum."""
    is_old = isinstance(node.version, Seen) and node.version.value in server_versions.SERVER_HEALTH_NEEDS_LEADER
    return probe.needs_quorum or (is_old and "js-server-only" in probe.path)
