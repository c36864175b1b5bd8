"""The StatefulSet of a cluster, and the pod of each node in it, also if that pod does not exist."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from symphony_doctor.model.cluster import Cluster, ConfiguredRoute, Node
from symphony_doctor.model.evidence import Missing, Reason, Seen
from symphony_doctor.model.file_times import last_start
from symphony_doctor.model.kubernetes import StatefulSet
from symphony_doctor.model.lookup import items_of, route_addresses


def stateful_set_of(cluster: Cluster) -> StatefulSet | None:
    """Return the StatefulSet of all pods that were read; ``None`` if they have none or several, or it is unknown."""
    return shared_stateful_set(cluster.nodes)


def shared_stateful_set(nodes: Iterable[Node]) -> StatefulSet | None:
    """Return the StatefulSet to which all pods of some nodes are known to belong; ``None`` without one."""
    pods = [node.pod.value for node in nodes if isinstance(node.pod, Seen)]
    stateful_sets = [pod.stateful_set.value for pod in pods if isinstance(pod.stateful_set, Seen)]
    names = {(stateful_set.namespace, stateful_set.name) for stateful_set in stateful_sets}
    is_shared_by_all = len(names) == 1 and len(stateful_sets) == len(pods)
    return stateful_sets[0] if is_shared_by_all else None


def pod_name_of(cluster: Cluster, node: Node) -> str:
    """Return the name of a node's pod; empty if it has none, or if that is unknown.

    If the pod does not exist, the name comes from the server or from the host in a route to it.
    """
    if isinstance(node.pod, Seen):
        is_in_kubernetes = bool(node.pod.value.namespace)
        return node.pod.value.name if is_in_kubernetes else ""
    stateful_set = stateful_set_of(cluster)
    if stateful_set is None:
        return ""
    for address in (node.name, *route_addresses(cluster, node.name)):
        host, _, _port = address.partition(":")
        first_label, _, _domain = host.partition(".")
        if stateful_set.ordinal_of(first_label) is not None:
            return first_label
    return ""


def namespace_of(cluster: Cluster, name: str | None) -> str:
    """Return the namespace of the node ``name``; empty unless it runs in Kubernetes.

    A node whose files were not read counts as a pod if all others are pods.
    """
    node = cluster.node(name or "")
    if node is None:
        return ""
    if isinstance(node.pod, Seen):
        return node.pod.value.namespace
    source_nodes = [node] if node.directory else cluster.nodes
    namespaces = {_namespace_in(source.directory) for source in source_nodes if source.directory}
    return namespaces.pop() if len(namespaces) == 1 else ""


def _namespace_in(directory: str) -> str:
    """Return the namespace in a place such as ``k8s://NAMESPACE/POD/PATH``; empty for any other place."""
    if not directory.startswith("k8s://"):
        return ""
    namespace, _, _ = directory.removeprefix("k8s://").partition("/")
    return namespace


def blocks_stateful_set(node: Node) -> bool:
    """Tell whether a StatefulSet waits for the pod of a node, which is not ready and has a former template."""
    if not isinstance(node.pod, Seen) or not isinstance(node.pod.value.stateful_set, Seen):
        return False
    pod = node.pod.value
    return pod.is_outdated and pod.is_ready is False and node.pod.value.stateful_set.value.starts_in_order


def pod_awaited_before(cluster: Cluster, name: str) -> str:
    """Return the pod that must be ready before a StatefulSet creates the pod of a node again; empty without one.

    A StatefulSet that starts its pods in order waits for the first earlier pod that is missing or not ready.
    """
    node = cluster.node(name)
    stateful_set = stateful_set_of(cluster)
    if node is None or stateful_set is None or not stateful_set.starts_in_order:
        return ""
    wanted_pods = stateful_set.wanted_pods
    pod_of_node = pod_name_of(cluster, node)
    if pod_of_node not in wanted_pods:
        return ""
    unready_pods = _unready_pods(cluster)
    earlier_pods = wanted_pods[: wanted_pods.index(pod_of_node)]
    return next((pod for pod in earlier_pods if pod in unready_pods or pod not in stateful_set.pods), "")


def _unready_pods(cluster: Cluster) -> set[str]:
    """Return the names of the pods that are known not to be ready."""
    pods = [node.pod.value for node in cluster.nodes if isinstance(node.pod, Seen)]
    return {pod.name for pod in pods if pod.is_ready is False}


def _labels_of(route: ConfiguredRoute) -> list[str]:
    """Return the labels of the DNS name in a route."""
    return route.address.partition(":")[0].lower().split(".")


def uses_service(stateful_set: StatefulSet, route: ConfiguredRoute) -> bool:
    """Tell whether a route names the Service of a StatefulSet."""
    return stateful_set.service_name in _labels_of(route)


def misnamed_routes(stateful_set: StatefulSet, node: Node) -> Iterator[tuple[ConfiguredRoute, str]]:
    """Yield the routes of a node that name a pod under a wrong Service or namespace, each with those wrong labels.

    The DNS name of a pod is ``POD.SERVICE.NAMESPACE.svc...``, and can end after the Service. A route does not count if
    it resolves, or if another route has the right name of its pod.
    """
    routes_to_pods = list(_routes_to_pods(stateful_set, node))
    correctly_named_pods = {pod for _, pod, domain in routes_to_pods if _is_domain_of(stateful_set, domain)}
    for route, pod, domain in routes_to_pods:
        is_unresolved = isinstance(route.probe, Missing) and route.probe.reason is Reason.UNRESOLVED
        if is_unresolved and _is_kubernetes_domain(domain) and pod not in correctly_named_pods:
            service_and_namespace = domain[:2]
            yield route, ".".join(service_and_namespace)


def _routes_to_pods(stateful_set: StatefulSet, node: Node) -> Iterator[tuple[ConfiguredRoute, str, list[str]]]:
    """Yield each route of a node that names a pod of a StatefulSet with a domain, with the pod and the domain's labels.

    For the host ``nats-0.nats.prod.svc``, these are ``nats-0`` and ``["nats", "prod", "svc"]``.
    """
    for route in items_of(node.configured_routes):
        pod, *domain = _labels_of(route)
        if domain and stateful_set.ordinal_of(pod) is not None:
            yield route, pod, domain


def _is_domain_of(stateful_set: StatefulSet, domain: list[str]) -> bool:
    """Tell whether the labels of a domain are a StatefulSet's Service alone, or begin with Service and namespace."""
    right_labels = [stateful_set.service_name, stateful_set.namespace]
    return domain[:2] == right_labels[: len(domain)]


def _is_kubernetes_domain(domain: list[str]) -> bool:
    """Tell whether a domain can be ``SERVICE.NAMESPACE.svc...``: its third label, if it has one, is ``svc``."""
    return domain[2:3] in ([], ["svc"])


def why_no_route_resolves(cluster: Cluster, node: Node) -> str:
    """Return a clause with the reason why no route of a pod has a DNS name; empty unless that is known."""
    stateful_set = stateful_set_of(cluster)
    routes = list(items_of(node.configured_routes))
    if stateful_set is None or not stateful_set.service_name or not routes:
        return ""
    if len(list(misnamed_routes(stateful_set, node))) == len(routes):
        return f"its routes do not name the pods under Service {stateful_set.service_name}"
    gives_no_names = isinstance(stateful_set.service, Seen) and not stateful_set.service.value.selects_pods
    if gives_no_names and all(uses_service(stateful_set, route) for route in routes):
        return f"Service {stateful_set.service_name} gives the pods no DNS names"
    return ""


def returns_with_its_data(cluster: Cluster, node: Node) -> bool:
    """Tell whether the pod of a node does not exist, but its StatefulSet wants it, and its claim is still there."""
    stateful_set = stateful_set_of(cluster)
    if stateful_set is None:
        return False
    pod = pod_name_of(cluster, node)
    has_claim = any(claim.endswith(f"-{pod}") for claim in stateful_set.claims)
    return has_claim and pod in stateful_set.wanted_pods and pod not in stateful_set.pods


def has_never_had_quorum(node: Node) -> bool:
    """Tell whether the server of a pod has waited for a quorum since its start, by its probe and by its log.

    Such a server has got no replica from a leader, and no client from a Service.
    """
    pod = node.pod.value if isinstance(node.pod, Seen) else None
    if pod is None or pod.ready_probe is None or pod.unready_since is None or not isinstance(node.log, Seen):
        return False
    started_at = last_start(node)
    was_never_ready = pod.unready_since <= started_at + 1
    # a truncated log may have lost the line about the quorum
    may_have_had_quorum = any(log.truncated or (log.quorum_at or 0.0) >= started_at for log in node.log.value)
    return was_never_ready and not may_have_had_quorum
