"""Pods whose container does not run, and what that means for the next pod of their StatefulSet."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from symphony_doctor.model.cluster import Cluster, Node
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.kubernetes import Pod
from symphony_doctor.model.stateful_sets import stateful_set_of

_RECENT_SECONDS: Final = 3600.0
"""How long the last exit of a container counts as evidence about its settings."""

_START_SECONDS: Final = 60.0
"""How long the kubelet may take to create a container."""


def pods_of(cluster: Cluster) -> Iterator[tuple[Node, Pod]]:
    """Yield the nodes with their pods, except those that terminate or were stopped for a repair."""
    for node in cluster.nodes:
        pod = node.pod.value if isinstance(node.pod, Seen) else None
        if pod is not None and pod.namespace and not pod.is_terminating and not pod.is_stopped:
            yield node, pod


def ran_out_of_memory(cluster: Cluster, pod: Pod, recent_seconds: float = _RECENT_SECONDS) -> bool:
    """Tell whether the container of a pod was killed for its memory, and has not run for long since."""
    last_exit = pod.last_exit
    if last_exit is None or not last_exit.out_of_memory:
        return False
    is_recent = last_exit.at is not None and cluster.observed_at - last_exit.at <= recent_seconds
    return bool(pod.waiting) or is_recent


def fails_to_run(cluster: Cluster, node: Node, pod: Pod) -> bool:
    """Tell whether the container of a pod does not start, or has ended repeatedly a short while ago."""
    if pod.waiting:
        return True
    if pod.last_exit is None:
        # as long as a volume cannot be mounted, the kubelet reports that it creates the container
        return not node.is_up and not node.loading and unready_seconds(cluster, pod) > _START_SECONDS
    has_just_ended = pod.last_exit.at is not None and cluster.observed_at - pod.last_exit.at <= _START_SECONDS
    return has_just_ended and pod.restarts > 1


def unready_seconds(cluster: Cluster, pod: Pod) -> float:
    """Return for how long a pod has not been ready; 0 if it is ready."""
    return 0.0 if pod.unready_since is None else cluster.observed_at - pod.unready_since


def pod_failing_in_rollout(cluster: Cluster) -> str:
    """Return the name of a pod that does not run with the changed template of a rollout; empty without one."""
    stateful_set = stateful_set_of(cluster)
    if stateful_set is None or stateful_set.rollout is None or not stateful_set.rollout.changed_fields:
        return ""
    for node, pod in pods_of(cluster):
        has_new_template = not pod.is_outdated
        was_killed = not node.is_up and ran_out_of_memory(cluster, pod)
        if has_new_template and (was_killed or fails_to_run(cluster, node, pod)):
            return pod.name
    return ""


def runs_with_former_template(node: Node) -> bool:
    """Tell whether the container of a node runs with settings that a new pod would not get. Its server may hang."""
    return isinstance(node.pod, Seen) and node.pod.value.is_outdated and not node.pod.value.waiting
