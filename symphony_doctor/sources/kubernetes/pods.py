"""The pods of nodes from the Kubernetes API, with the other objects that concern them."""

from __future__ import annotations

import contextlib
from collections.abc import Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import TypeVar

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
from symphony_doctor.model.evidence import Evidence, Missing, Reason, Seen, State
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


def pods_of(
    nodes: Sequence[NodeDirectory], environment: Mapping[str, str], *, offline: bool
) -> dict[str, Evidence[Pod]]:
    """Return the pod or the Docker container of each node that runs in one, by the place of the node."""
    kubectl = kubectl_of(environment)
    docker = docker_of(environment)
    compose = docker_of(environment, offline=offline)
    every = {each.place: each.host for each in nodes if isinstance(each.host, ContainerHost)}
    hosts = {place: host for place, host in every.items() if host.is_pod}
    found = {place: docker.pod(host.host) for place, host in every.items() if not host.is_pod}
    for node in nodes:
        if node.container is not None and node.container.service:
            found[node.place] = compose.pod_of_service(node.container.project, node.container.service)
    for namespace in dict.fromkeys(each.namespace for each in hosts.values()):
        here = {place: each for place, each in hosts.items() if each.namespace == namespace}
        found |= _of_namespace(namespace, here, kubectl)
    return found


def _of_namespace(namespace: str, hosts: Mapping[str, ContainerHost], kubectl: Kubectl) -> dict[str, Evidence[Pod]]:
    scope = ("--namespace", namespace)
    # starting kubectl costs more than its requests
    whole = kubectl.run("get", _RESOURCES, "--output=json", *scope)

    def get(resource: str, name: str, kind: type[T]) -> tuple[T, ...] | Missing:
        if isinstance(whole, bytes):
            with contextlib.suppress(ValueError):
                return objects_of_kind(whole, name, kind)
        # one missing permission must not hide the other objects
        return kubectl.get(resource, kind, *scope)

    with ThreadPoolExecutor(8) as threads:
        listing = threads.submit(get, "pods", "Pod", PodObject)
        budgeting = threads.submit(get, "poddisruptionbudgets", "PodDisruptionBudget", BudgetObject)
        serving = threads.submit(get, "services", "Service", ServiceObject)
        routing = threads.submit(get, "ingresses", "Ingress", IngressObject)
        machines = threads.submit(get, "nodes", "Node", MachineObject)
        workloads = threads.submit(get, "statefulsets", "StatefulSet", StatefulSetObject)
        revisions = threads.submit(get, "controllerrevisions", "ControllerRevision", RevisionObject)
        claims = threads.submit(get, "persistentvolumeclaims", "PersistentVolumeClaim", ClaimObject)
    pods = listing.result()
    budgets = budgeting.result()
    services = serving.result()
    ingresses = routing.result()
    if isinstance(pods, Missing):
        return dict.fromkeys(hosts, pods)
    by_name = {each.metadata.name: each for each in pods}
    deleted_claims = {claim.metadata.name for claim in _listed(claims.result()) if claim.metadata.deletion_timestamp}
    found: dict[str, Evidence[Pod]] = {}
    for place, host in hosts.items():
        pod = by_name.get(host.host)
        if pod is None or not pod.spec.containers:
            found[place] = Missing.of(Reason.NO_POD, host.url)
            continue
        described = pod.described(container_of(pod, host.container), deleted_claims)
        described = replace(
            described,
            budgets=_budgets(pod, budgets),
            services=_services(pod, services, ingresses),
            ingress_routes=_ingress_routes(pod, services, ingresses),
            zone=_zone(pod, machines.result()),
            hidden_by=_hidden_by(pod, services),
        )
        described = _with_stateful_set(described, pod, pods, workloads.result(), _listed(revisions.result()), services)
        described = _with_claims(described, _listed(claims.result()))
        found[place] = Seen(described, f"pod {namespace}/{host.host}")
    return found


def _zone(pod: PodObject, machines: tuple[MachineObject, ...] | Missing) -> Evidence[str]:
    if isinstance(machines, Missing):
        # a role of one namespace cannot grant this, so the diagnosis is complete without it
        return replace(machines, state=State.NOT_ASKED)
    zones = {each.metadata.name: each.zone for each in machines if each.zone}
    return Seen(zones.get(pod.spec.node_name, "") if len({*zones.values()}) >= _ENOUGH_ZONES else "", "nodes")


def _listed(objects: tuple[T, ...] | Missing) -> tuple[T, ...]:
    """Return objects that only add details. A role that was written for an earlier release cannot list them."""
    return () if isinstance(objects, Missing) else objects


def _with_stateful_set(
    described: Pod,
    pod: PodObject,
    pods: tuple[PodObject, ...],
    workloads: tuple[StatefulSetObject, ...] | Missing,
    revisions: tuple[RevisionObject, ...],
    services: tuple[ServiceObject, ...] | Missing,
) -> Pod:
    """Return the ``described`` pod with its desired state. The other arguments are the objects of its namespace."""
    is_of_stateful_set = pod.workload.startswith("StatefulSet ")
    if is_of_stateful_set and isinstance(workloads, Missing):
        return replace(described, stateful_set=workloads, starts_in_order=workloads)
    owner = next((workload for workload in _listed(workloads) if workload.owns(pod.metadata)), None)
    if owner is None:
        absent = Missing.of(Reason.LACKS, pod.workload, "StatefulSet", name="the pod")
        return replace(described, stateful_set=absent, starts_in_order=Seen(value=False, where=pod.workload))
    stateful_set = owner.described(described.container, pods, revisions, services)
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
    kept = [claim.metadata.name for claim in claims if not claim.metadata.deletion_timestamp]
    with_claims = replace(stateful_set, claims=tuple(name for name in kept if name.endswith(endings)))
    return replace(pod, stateful_set=replace(pod.stateful_set, value=with_claims))


def _hidden_by(pod: PodObject, services: tuple[ServiceObject, ...] | Missing) -> str:
    own = (
        () if isinstance(services, Missing) else (each for each in services if each.metadata.name == pod.spec.subdomain)
    )
    return next(
        (each.metadata.name for each in own if each.is_headless and not each.spec.publish_not_ready_addresses), ""
    )


def _ingress_routes(
    pod: PodObject, services: tuple[ServiceObject, ...] | Missing, ingresses: tuple[IngressObject, ...] | Missing
) -> Evidence[tuple[IngressRoute, ...]]:
    if isinstance(services, Missing):
        return services
    if isinstance(ingresses, Missing):
        return ingresses
    own = [each for each in services if each.selects(pod.metadata.labels)]
    return Seen(
        tuple(route for each in ingresses for service in own for route in each.routes(service, pod)), "ingresses"
    )


def _services(
    pod: PodObject, services: tuple[ServiceObject, ...] | Missing, ingresses: tuple[IngressObject, ...] | Missing
) -> Evidence[tuple[PodService, ...]]:
    """Return the Services of a pod. A Service also has session affinity if an Ingress in front of it does."""
    if isinstance(services, Missing):
        return services
    own = tuple(each.described(pod) for each in services if each.selects(pod.metadata.labels) and not each.is_headless)
    if isinstance(ingresses, Missing):
        return Seen(own, "services") if all(each.has_affinity for each in own) else ingresses
    kept = {name for each in ingresses if each.metadata.has_affinity for name in each.services}
    return Seen(tuple(replace(each, has_affinity=each.has_affinity or each.name in kept) for each in own), "services")


def _budgets(pod: PodObject, budgets: tuple[BudgetObject, ...] | Missing) -> Evidence[tuple[str, ...]]:
    if isinstance(budgets, Missing):
        return budgets
    names = tuple(each.metadata.name for each in budgets if each.selects(pod.metadata.labels))
    return Seen(names, "poddisruptionbudgets")
