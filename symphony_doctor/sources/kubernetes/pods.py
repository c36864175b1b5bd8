"""The pods of nodes from the Kubernetes API, with the other objects that concern them."""

from __future__ import annotations

import contextlib
from collections.abc import Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from itertools import chain
from typing import TypeVar

from msgspec import Struct
from msgspec.structs import replace

from symphony_doctor.formats.services.kubernetes_objects import (
    BudgetObject,
    ClaimObject,
    IngressObject,
    MachineObject,
    PodObject,
    ServiceObject,
    objects_of_kind,
)
from symphony_doctor.formats.services.stateful_sets import RevisionObject, StatefulSetObject
from symphony_doctor.model.evidence import Evidence, EvidenceState, Missing, Reason, Seen
from symphony_doctor.model.kubernetes import IngressRoute, Pod, PodService
from symphony_doctor.sources.discovery.docker import docker_of
from symphony_doctor.sources.kubernetes.discovery import Kubectl, container_of, kubectl_of
from symphony_doctor.sources.node.directory import NodeDirectory
from symphony_doctor.sources.remote.container_host import ContainerHost

T = TypeVar("T")

_RESOURCES = (
    "pods,statefulsets,controllerrevisions,persistentvolumeclaims,poddisruptionbudgets,services,ingresses,nodes"
)

_ENOUGH_ZONES = 3
"""With fewer zones, one of them always has a majority of the nodes."""


class _NamespaceObjects(Struct, frozen=True):
    """The objects of a namespace that concern its pods. Each kind can be missing, such as for lack of a permission."""

    pods: tuple[PodObject, ...] | Missing
    budgets: tuple[BudgetObject, ...] | Missing
    services: tuple[ServiceObject, ...] | Missing
    ingresses: tuple[IngressObject, ...] | Missing
    machines: tuple[MachineObject, ...] | Missing
    stateful_sets: tuple[StatefulSetObject, ...] | Missing
    revisions: tuple[RevisionObject, ...] | Missing
    claims: tuple[ClaimObject, ...] | Missing


def pods_of(
    nodes: Sequence[NodeDirectory], environment: Mapping[str, str], *, offline: bool
) -> dict[str, Evidence[Pod]]:
    """Return the pod or the Docker container of each node that runs in one, by the place of the node.

    A Docker container is described as a ``Pod`` too. The sources are, in order: Docker for a node that is read
    through its container, Docker for a node that belongs to a Compose service, and kubectl for a node in Kubernetes.
    With ``offline``, only the lookup of Compose services is off, and their result is missing.
    """
    kubectl = kubectl_of(environment)
    docker = docker_of(environment)
    compose = docker_of(environment, offline=offline)
    container_hosts = {node.place: node.host for node in nodes if isinstance(node.host, ContainerHost)}
    pods = {place: docker.pod(host.host) for place, host in container_hosts.items() if not host.is_pod}
    for node in nodes:
        if node.container is not None and node.container.service:
            pods[node.place] = compose.pod_of_service(node.container.project, node.container.service)

    return pods | _kubernetes_pods(container_hosts, kubectl)


def _kubernetes_pods(container_hosts: Mapping[str, ContainerHost], kubectl: Kubectl) -> dict[str, Evidence[Pod]]:
    """Describe those hosts that are Kubernetes pods, by the place of their node. Each namespace is queried once."""
    pods: dict[str, Evidence[Pod]] = {}
    hosts_by_namespace: dict[str, dict[str, ContainerHost]] = {}
    for place, host in container_hosts.items():
        if host.is_pod:
            hosts_by_namespace.setdefault(host.namespace, {})[place] = host
    for namespace, hosts in hosts_by_namespace.items():
        pods |= _pods_in_namespace(namespace, hosts, kubectl)
    return pods


def _pods_in_namespace(
    namespace: str, hosts: Mapping[str, ContainerHost], kubectl: Kubectl
) -> dict[str, Evidence[Pod]]:
    """Return the pod of each of the ``hosts``, or why it is missing, by the place of its node."""
    objects = _list_objects(namespace, kubectl)
    if isinstance(objects.pods, Missing):
        return dict.fromkeys(hosts, objects.pods)
    pods_by_name = {pod.metadata.name: pod for pod in objects.pods}
    pods: dict[str, Evidence[Pod]] = {}
    for place, host in hosts.items():
        pod = pods_by_name.get(host.host)
        if pod is None or not pod.spec.containers:
            pods[place] = Missing.of(Reason.NO_POD, host.url)
        else:
            pods[place] = Seen(_describe_pod(pod, host.container, objects), f"pod {namespace}/{host.host}")
    return pods


def _list_objects(namespace: str, kubectl: Kubectl) -> _NamespaceObjects:
    """List all objects that concern the pods of a namespace: with one kubectl, or else with one for each kind."""
    scope = ("--namespace", namespace)
    # starting kubectl costs more than its requests
    combined_output = kubectl.run("get", _RESOURCES, "--output=json", *scope)

    def get(resource: str, kind: str, object_type: type[T]) -> tuple[T, ...] | Missing:
        if isinstance(combined_output, bytes):
            with contextlib.suppress(ValueError):
                return objects_of_kind(combined_output, kind, object_type)
        # one missing permission must not hide the other objects
        return kubectl.get(resource, object_type, *scope)

    with ThreadPoolExecutor(8) as threads:
        pods = threads.submit(get, "pods", "Pod", PodObject)
        budgets = threads.submit(get, "poddisruptionbudgets", "PodDisruptionBudget", BudgetObject)
        services = threads.submit(get, "services", "Service", ServiceObject)
        ingresses = threads.submit(get, "ingresses", "Ingress", IngressObject)
        machines = threads.submit(get, "nodes", "Node", MachineObject)
        stateful_sets = threads.submit(get, "statefulsets", "StatefulSet", StatefulSetObject)
        revisions = threads.submit(get, "controllerrevisions", "ControllerRevision", RevisionObject)
        claims = threads.submit(get, "persistentvolumeclaims", "PersistentVolumeClaim", ClaimObject)
    return _NamespaceObjects(
        pods=pods.result(),
        budgets=budgets.result(),
        services=services.result(),
        ingresses=ingresses.result(),
        machines=machines.result(),
        stateful_sets=stateful_sets.result(),
        revisions=revisions.result(),
        claims=claims.result(),
    )


def _describe_pod(pod: PodObject, container_name: str, objects: _NamespaceObjects) -> Pod:
    """Convert a pod to the model, with its Services, Ingresses, disruption budgets, zone, StatefulSet and claims."""
    claims = _or_empty(objects.claims)
    deleted_claims = {claim.metadata.name for claim in claims if claim.metadata.deletion_timestamp}
    budgets = _or_empty(objects.budgets)
    eviction_limits = [budget.max_evictions for budget in budgets if budget.selects(pod.metadata.labels)]
    described = replace(
        pod.described(container_of(pod, container_name), deleted_claims),
        budgets=_budgets(pod, objects.budgets),
        max_evictions=min(eviction_limits, default=None),
        services=_services(pod, objects.services, objects.ingresses),
        ingress_routes=_ingress_routes(pod, objects.services, objects.ingresses),
        zone=_zone(pod, objects.machines),
        hidden_by=_hiding_service(pod, objects.services),
    )
    return _with_claims(_with_stateful_set(described, pod, objects), claims)


def _zone(pod: PodObject, machines: tuple[MachineObject, ...] | Missing) -> Evidence[str]:
    """Return the zone of a pod's machine; empty if the cluster has too few zones for the placement to matter."""
    if isinstance(machines, Missing):
        # a role of one namespace cannot grant this, so the diagnosis is complete without it
        return replace(machines, state=EvidenceState.NOT_ASKED)
    zones = {machine.metadata.name: machine.zone for machine in machines if machine.zone}
    has_enough_zones = len(set(zones.values())) >= _ENOUGH_ZONES
    return Seen(zones.get(pod.spec.node_name, "") if has_enough_zones else "", "nodes")


def _or_empty(objects: tuple[T, ...] | Missing) -> tuple[T, ...]:
    """Return objects that only add details. A role that was written for an earlier release cannot list them."""
    return () if isinstance(objects, Missing) else objects


def _with_stateful_set(described: Pod, pod: PodObject, objects: _NamespaceObjects) -> Pod:
    """Return the ``described`` pod with the StatefulSet that owns it, and how the pod differs from its template.

    If the pod has no StatefulSet, or the StatefulSets cannot be listed, that reason takes its place.
    """
    is_of_stateful_set = pod.workload.startswith("StatefulSet ")
    if is_of_stateful_set and isinstance(objects.stateful_sets, Missing):
        return replace(described, stateful_set=objects.stateful_sets, starts_in_order=objects.stateful_sets)
    owner = next((workload for workload in _or_empty(objects.stateful_sets) if workload.owns(pod.metadata)), None)
    if owner is None:
        absent = Missing.of(Reason.LACKS, pod.workload, "StatefulSet", name="the pod")
        return replace(described, stateful_set=absent, starts_in_order=Seen(value=False, where=pod.workload))
    revisions = _or_empty(objects.revisions)
    stateful_set = owner.described(described.container, _or_empty(objects.pods), revisions, objects.services)
    return replace(
        described,
        stateful_set=Seen(stateful_set, f"statefulset {stateful_set.namespace}/{stateful_set.name}"),
        starts_in_order=Seen(stateful_set.starts_in_order, pod.workload),
        is_outdated=owner.has_replaced_template_of(pod),
        outdated_fields=owner.fields_changed_since(pod, revisions),
    )


def _with_claims(pod: Pod, claims: tuple[ClaimObject, ...]) -> Pod:
    """Give the StatefulSet of a pod its claims. Each has the name of its pod at the end."""
    if isinstance(pod.stateful_set, Missing):
        return pod
    stateful_set = pod.stateful_set.value
    endings = tuple(f"-{name}" for name in stateful_set.wanted_pods)
    claim_names = [claim.metadata.name for claim in claims if not claim.metadata.deletion_timestamp]
    with_claims = replace(stateful_set, claims=tuple(name for name in claim_names if name.endswith(endings)))
    return replace(pod, stateful_set=replace(pod.stateful_set, value=with_claims))


def _hiding_service(pod: PodObject, services: tuple[ServiceObject, ...] | Missing) -> str:
    """Return the pod's headless Service if that publishes its DNS name only while it is ready; else an empty string."""
    for service in _or_empty(services):
        gives_dns_name = service.metadata.name == pod.spec.subdomain and service.is_headless
        if gives_dns_name and not service.spec.publish_not_ready_addresses:
            return service.metadata.name
    return ""


def _ingress_routes(
    pod: PodObject, services: tuple[ServiceObject, ...] | Missing, ingresses: tuple[IngressObject, ...] | Missing
) -> Evidence[tuple[IngressRoute, ...]]:
    """Return the routes of all Ingresses that lead to a pod through one of its Services."""
    if isinstance(services, Missing):
        return services
    if isinstance(ingresses, Missing):
        return ingresses
    pod_services = [service for service in services if service.selects(pod.metadata.labels)]
    routes: list[IngressRoute] = []
    for ingress in ingresses:
        for service in pod_services:
            routes += ingress.routes(service, pod)
    return Seen(tuple(routes), "ingresses")


def _services(
    pod: PodObject, services: tuple[ServiceObject, ...] | Missing, ingresses: tuple[IngressObject, ...] | Missing
) -> Evidence[tuple[PodService, ...]]:
    """Return the Services of a pod. A Service also has session affinity if an Ingress in front of it does."""
    if isinstance(services, Missing):
        return services
    pod_services = tuple(
        service.described(pod)
        for service in services
        if service.selects(pod.metadata.labels) and not service.is_headless
    )
    if isinstance(ingresses, Missing):
        # the Ingresses matter only for a Service without affinity of its own
        return Seen(pod_services, "services") if all(service.has_affinity for service in pod_services) else ingresses
    return Seen(_with_ingress_affinity(pod_services, ingresses), "services")


def _with_ingress_affinity(
    services: Sequence[PodService], ingresses: Sequence[IngressObject]
) -> tuple[PodService, ...]:
    """Return the Services, and mark those behind an Ingress with session affinity as having that affinity too."""
    behind_affinity = set(
        chain.from_iterable(ingress.services for ingress in ingresses if ingress.metadata.has_affinity)
    )
    return tuple(
        replace(service, has_affinity=service.has_affinity or service.name in behind_affinity) for service in services
    )


def _budgets(pod: PodObject, budgets: tuple[BudgetObject, ...] | Missing) -> Evidence[tuple[str, ...]]:
    if isinstance(budgets, Missing):
        return budgets
    names = tuple(budget.metadata.name for budget in budgets if budget.selects(pod.metadata.labels))
    return Seen(names, "poddisruptionbudgets")
