"""The StatefulSet of a cluster, and the pod of each node in it, also if that pod does not exist."""

from __future__ import annotations

from symphony_doctor.model.cluster import Cluster, Node
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.kubernetes import StatefulSet
from symphony_doctor.model.lookup import items_of


def stateful_set_of(cluster: Cluster) -> StatefulSet | None:
    """Return the StatefulSet of all pods that were read; ``None`` if they have none or several, or it is unknown."""
    pods = [node.pod.value for node in cluster.nodes if isinstance(node.pod, Seen)]
    found = [pod.stateful_set.value for pod in pods if isinstance(pod.stateful_set, Seen)]
    names = {(stateful_set.namespace, stateful_set.name) for stateful_set in found}
    return found[0] if len(names) == 1 and len(found) == len(pods) else None


def pod_name_of(cluster: Cluster, node: Node) -> str:
    """Return the name of a node's pod; empty if it is not known to have one.

    Of a pod that does not exist, the name of its server or the host in a route to it shows the name.
    """
    if isinstance(node.pod, Seen):
        return node.pod.value.name if node.pod.value.namespace else ""
    stateful_set = stateful_set_of(cluster)
    if stateful_set is None:
        return ""
    hosts = [node.name]
    for other in cluster.nodes:
        hosts += (route.address for route in items_of(other.configured_routes) if route.targets == (node.name,))
    labels = (host.partition(":")[0].partition(".")[0] for host in hosts)
    return next((label for label in labels if stateful_set.ordinal_of(label) is not None), "")
