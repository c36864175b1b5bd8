"""The DNS names of pods: a StatefulSet and its headless Service make them, and the routes use them."""

from __future__ import annotations

from collections.abc import Generator
from itertools import combinations

from msgspec.structs import replace
from symphony_doctor.api import (
    Cluster,
    ConfiguredRoute,
    EvidenceEntry,
    Finding,
    Gap,
    Iterator,
    Kind,
    Missing,
    Node,
    Probe,
    Remedy,
    RequestEffect,
    Seen,
    SettingChange,
    Severity,
    Subject,
    check,
)
from symphony_doctor.internal_api import (
    GoverningService,
    StatefulSet,
    gaps_in,
    gaps_of,
    misnamed_routes,
    node_finding,
    object_with_config,
    one_sample,
    pods_of,
    stateful_set_of,
    uses_service,
    why_no_route_resolves,
)

from ..common.pods import OF_MISSING_ROUTES, needs_quorum, place_of, unknown_stateful_sets
from ..common.route_targets import all_configured_routes, are_connected
from ..common.wording import listing, verb
from ..remedies.charts import change_object, change_probes, json_argument, patch_arguments
from ..remedies.commands import edit

_OF_DEADLOCK = (*OF_MISSING_ROUTES, "QU001", "QU002", "QU004", "K8013")


@one_sample("only an operator changes a setting")
@check("K8008", name="start-needs-quorum", severity=Severity.ERROR, needs=(Kind.POD,))
def start_needs_quorum(cluster: Cluster) -> Iterator[Finding | Gap]:
    """Pods become ready only with a quorum, but cannot form one before they are ready.

    What it means: once a majority of the pods is down, the cluster does not start again (nats-io/k8s, issues 441 and
    594). Until then, this is a warning.

    How it is seen: the readiness or startup probe of the StatefulSet needs a quorum. In addition, it has
    podManagementPolicy OrderedReady, or the routes use its headless Service, which lacks publishNotReadyAddresses.

    What else it could be: a version of Symphony whose endpoint responds without a quorum.

    By hand: set publishNotReadyAddresses in the Service. The podManagementPolicy of a StatefulSet cannot be changed, so
    let the probes use /api/v1/ping instead. `fix --restart` then replaces the pod that waits with the former probe.

    Verify: `kubectl get pods` lists all pods as ready.
    """
    stateful_set = stateful_set_of(cluster)
    if stateful_set is None:
        yield from gaps_of(cluster, Kind.POD)
        # the StatefulSet was not read, so derive what is possible from its pods
        stateful_set = yield from _inferred_from_pods(cluster)
    if stateful_set is None:
        return
    quorum_probes = [probe for probe in stateful_set.ready_probes if _needs_quorum_anywhere(cluster, probe)]
    if not quorum_probes:
        return
    if stateful_set.starts_in_order:
        yield _ordered_start_finding(cluster, stateful_set, quorum_probes)
    yield from _hidden_pods_findings(cluster, stateful_set, quorum_probes[0])


def _ordered_start_finding(cluster: Cluster, stateful_set: StatefulSet, quorum_probes: list[Probe]) -> Finding:
    """Return the finding that each pod starts only after the previous one is ready, which takes a quorum.

    The deadlock has already happened if a pod waits to become ready, and too few pods exist to form a majority.
    """
    probe = quorum_probes[0]
    has_too_few_pods = len(stateful_set.pods) <= stateful_set.replicas // 2
    return _deadlock(
        cluster,
        subject=Subject("cluster", f"StatefulSet {stateful_set.name}"),
        title=f"StatefulSet {stateful_set.name} starts each pod only after the previous one is ready",
        cause=f"Its podManagementPolicy is OrderedReady, and its {probe.field or 'probe'} needs a quorum.",
        evidence=_probe_evidence(cluster, stateful_set, probe),
        remedy=change_probes(cluster, stateful_set, quorum_probes),
        is_deadlocked=bool(_running_but_unready(cluster)) and has_too_few_pods,
    )


def _hidden_pods_findings(cluster: Cluster, stateful_set: StatefulSet, probe: Probe) -> Iterator[Finding | Gap]:
    """Yield a finding if the routes use a Service that hides each pod until ``probe``, which needs a quorum, passes.

    The servers then cannot find each other to form that quorum. The deadlock has already happened if two waiting nodes
    have no route to each other.
    """
    service = stateful_set.service
    if isinstance(service, Missing):
        yield Gap(None, service)
        return
    hides_unready_pods = service.value.is_headless and not service.value.publishes_unready_pods
    if hides_unready_pods and _uses_service(cluster, stateful_set):
        name = stateful_set.service_name
        patch = patch_arguments("service", name, {"publishNotReadyAddresses": True})
        yield _deadlock(
            cluster,
            subject=Subject("cluster", f"Service {name}"),
            title=f"Service {name} hides pods from routes until they are ready",
            cause=f"It lacks publishNotReadyAddresses, and the {probe.field or 'probe'} of the pods needs a quorum.",
            evidence=_probe_evidence(cluster, stateful_set, probe),
            remedy=change_object("Set publishNotReadyAddresses in the Service", stateful_set.namespace, *patch),
            is_deadlocked=service.value.selects_pods and _are_apart(_running_but_unready(cluster)),
        )


def _running_but_unready(cluster: Cluster) -> list[Node]:
    return [node for node, pod in pods_of(cluster) if node.is_up and pod.is_ready is False]


def _probe_evidence(cluster: Cluster, stateful_set: StatefulSet, probe: Probe) -> list[EvidenceEntry]:
    return [
        EvidenceEntry(node.name, place_of(stateful_set), "a probe that passes without a quorum", probe.path)
        for node, _ in pods_of(cluster)
    ]


def _needs_quorum_anywhere(cluster: Cluster, probe: Probe) -> bool:
    return any(needs_quorum(node, probe) for node in cluster.nodes)


def _inferred_from_pods(cluster: Cluster) -> Generator[Gap, None, StatefulSet | None]:
    """Reconstruct the StatefulSet from the first pod whose readiness needs a quorum; ``None`` without such a pod.

    A bundle of an earlier release contains the pods, but not their StatefulSet.
    """
    pods = list(pods_of(cluster))
    for node, pod in pods:
        # `ready_probe` is set only if the probe needs a quorum
        if pod.ready_probe is None:
            continue
        yield from gaps_in(node.name, pod.starts_in_order, pod.services)
        # `hidden_by` is the headless Service that publishes the pod's name only while it is ready; empty for none
        service = GoverningService(exists=True, is_headless=bool(pod.hidden_by), selects_pods=True)
        return StatefulSet(
            namespace=pod.namespace,
            # the workload is "KIND NAME"
            name=pod.workload.partition(" ")[2],
            container=pod.container,
            replicas=cluster.size,
            pods=tuple(other.name for _, other in pods),
            starts_in_order=isinstance(pod.starts_in_order, Seen) and pod.starts_in_order.value,
            service_name=pod.hidden_by,
            service=Seen(service, node.pod.where),
            ready_probes=(pod.ready_probe,),
        )
    return None


def _deadlock(
    cluster: Cluster,
    subject: Subject,
    title: str,
    cause: str,
    evidence: list[EvidenceEntry],
    remedy: Remedy,
    *,
    is_deadlocked: bool,
) -> Finding:
    """Report an object that waits until a pod is ready: as the cause of an outage, or else as a precaution.

    ``is_deadlocked`` means that the pods are waiting now. The finding then explains the findings on the outage.
    Otherwise it is a warning for the nodes that run in pods.
    """
    consequence = "So the cluster cannot start." if is_deadlocked else "If most pods stop, they cannot start again."
    finding = node_finding(
        title=title,
        detail=f"{cause} {consequence}",
        subject=subject,
        nodes=[node.name for node in cluster.nodes],
        evidence=evidence,
        remedies=remedy,
    )
    if is_deadlocked:
        return replace(finding, explains=_OF_DEADLOCK)
    nodes_with_pods = tuple(node.name for node, _ in pods_of(cluster))
    return replace(finding, nodes=nodes_with_pods or finding.nodes, severity=Severity.WARNING, is_precaution=True)


def _are_apart(nodes: list[Node]) -> bool:
    """Tell whether two of some running nodes are not known to have a route to each other."""
    return not all(are_connected(node, other) for node, other in combinations(nodes, 2))


def _uses_service(cluster: Cluster, stateful_set: StatefulSet) -> bool:
    """Tell whether a route names the Service of a StatefulSet."""
    return any(uses_service(stateful_set, route) for route in all_configured_routes(cluster))


@one_sample("only an operator changes a setting")
@check(
    "K8014",
    name="route-names-other-service",
    severity=Severity.ERROR,
    needs=(Kind.POD, Kind.CONFIGURED_ROUTES),
    affects_requests=RequestEffect.LIKELY,
)
def route_names_other_service(cluster: Cluster) -> Iterator[Finding | Gap]:
    """A route names a pod under a Service or a namespace that is not that of its StatefulSet.

    What it means: the name does not resolve. A pod has a DNS name only under the Service in spec.serviceName. Servers
    that start with such routes do not find each other.

    How it is seen: the host of a route in nats.config begins with the name of a pod, and does not resolve. The next two
    labels are not the Service and the namespace of the StatefulSet, and no other route has the right ones.

    What else it could be: a name that only the DNS server of the pods knows. Then the servers connect all the same.

    By hand: correct the routes in nats.config, or in its Secret and in the Helm chart. `fix --restart` then restarts
    the servers that have the former routes.

    Verify: `symphony-doctor run` shows no problem with the routes.
    """
    yield from unknown_stateful_sets(cluster)
    yield from gaps_of(cluster, Kind.CONFIGURED_ROUTES)
    stateful_set = stateful_set_of(cluster)
    if stateful_set is None or not stateful_set.service_name:
        return
    routes_by_domain: dict[str, list[tuple[Node, ConfiguredRoute]]] = {}
    for node in cluster.nodes:
        if isinstance(node.nats_config, Seen):
            for route, domain in misnamed_routes(stateful_set, node):
                routes_by_domain.setdefault(domain, []).append((node, route))
    for domain, routes in routes_by_domain.items():
        yield _wrong_domain(cluster, stateful_set, domain, routes)


def _wrong_domain(
    cluster: Cluster, stateful_set: StatefulSet, domain: str, routes: list[tuple[Node, ConfiguredRoute]]
) -> Finding:
    """Report routes that name pods under a wrong ``domain``, which is ``SERVICE`` or ``SERVICE.NAMESPACE``.

    It is only a warning while the servers are still connected and each has a route that resolves.
    """
    right_domain = stateful_set.service_name
    if "." in domain:
        right_domain += f".{stateful_set.namespace}"
    mistake = _describe_domain_mistake(domain, stateful_set)
    count = len({route.address for _, route in routes})
    is_split = _has_unconnected_running_nodes(cluster)
    consequence = "" if is_split else " The servers are connected now, but may not be after their next start."
    has_no_route = any(why_no_route_resolves(cluster, node) for node, _ in routes)
    finding = node_finding(
        title=f"{verb(count, 'A route', 'The routes')} in nats.config {verb(count, 'names', 'name')} {mistake}",
        detail=f"The pods of StatefulSet {stateful_set.name} have DNS names only under {right_domain}.{consequence}",
        subject=Subject("route", domain),
        nodes=[node.name for node in cluster.nodes],
        evidence=(
            EvidenceEntry(node.name, route.where, f"a pod under {right_domain}", route.address)
            for node, route in routes
        ),
        remedies=_replace_domain(routes, domain, right_domain),
        # None keeps the severity of the check
        severity=None if is_split or has_no_route else Severity.WARNING,
    )
    # it is the cause of the findings on missing routes, and on a nats.config that is not loaded (CF011)
    return replace(finding, explains=(*OF_MISSING_ROUTES, "CF011"))


def _describe_domain_mistake(domain: str, stateful_set: StatefulSet) -> str:
    """Say which part of a wrong ``SERVICE.NAMESPACE`` is wrong, such as "namespace dev instead of prod"."""
    service, _, namespace = domain.partition(".")
    if service == stateful_set.service_name:
        return f"namespace {namespace} instead of {stateful_set.namespace}"
    return f"Service {service} instead of {stateful_set.service_name}"


def _has_unconnected_running_nodes(cluster: Cluster) -> bool:
    """Tell whether two running nodes have no route to each other."""
    return _are_apart([node for node in cluster.nodes if node.is_up])


def _replace_domain(routes: list[tuple[Node, ConfiguredRoute]], wrong: str, right: str) -> Remedy:
    """Return the remedy that replaces a domain in some routes of nats.config."""
    changes: dict[str, list[SettingChange]] = {node.name: [] for node, _ in routes}
    for node, route in routes:
        if object_with_config(node):
            # in a Secret or a ConfigMap, a person replaces the text in all routes at once
            changes[node.name] = [SettingChange("cluster.routes", "replace", right, old=wrong)]
        else:
            corrected = route.address.replace(wrong, right, 1)
            changes[node.name].append(SettingChange("cluster.routes", "replace", corrected, old=route.address))
    instruction = f"replace {wrong} with {right} in cluster.routes"
    return edit("nats.config", list(changes), instruction, setting=changes, is_choice=False)


@one_sample("only an operator changes a setting")
@check(
    "K8015",
    name="service-gives-no-names",
    severity=Severity.ERROR,
    needs=(Kind.POD, Kind.CONFIGURED_ROUTES),
    affects_requests=RequestEffect.LIKELY,
)
def service_gives_no_names(cluster: Cluster) -> Iterator[Finding | Gap]:
    """The Service in the routes does not give the pods their DNS names.

    What it means: the names in the routes do not resolve. Routes that are open stay open, but a server that starts does
    not find the others.

    How it is seen: the routes name the Service in spec.serviceName of the StatefulSet. That Service does not exist, or
    its selector does not match the labels of the pods.

    What else it could be: another program writes the EndpointSlices of the Service.

    By hand: create the Service with clusterIP None, or correct its selector. Make the same change in the Helm chart.

    Verify: `kubectl get endpointslices` lists the addresses of all pods.
    """
    yield from unknown_stateful_sets(cluster)
    yield from gaps_of(cluster, Kind.CONFIGURED_ROUTES)
    stateful_set = stateful_set_of(cluster)
    if stateful_set is None or not stateful_set.service_name or not _uses_service(cluster, stateful_set):
        return
    service = stateful_set.service
    if isinstance(service, Missing):
        yield Gap(None, service)
        return
    if not service.value.selects_pods:
        yield _no_names_finding(cluster, stateful_set, service.where, service_exists=service.value.exists)


def _no_names_finding(cluster: Cluster, stateful_set: StatefulSet, where: str, *, service_exists: bool) -> Finding:
    """Return the finding that the pods have no DNS names, because their Service is missing or does not select them.

    ``where`` is the place at which the Service was looked up.
    """
    name = stateful_set.service_name
    if service_exists:
        title = f"The spec.selector of Service {name} matches no pod of StatefulSet {stateful_set.name}"
        remedy = _correct_selector(stateful_set)
    else:
        title = f"Service {name} does not exist, although StatefulSet {stateful_set.name} names it in spec.serviceName"
        remedy = _create_service(stateful_set)
    running = [node for node in cluster.nodes if node.is_up]
    # two running nodes have no route to each other, so the fault has an effect already
    is_split = _are_apart(running)
    consequence = "" if is_split else " A pod that restarts will not find the others."
    finding = node_finding(
        title=title,
        detail=f"The names in the routes of {listing(node.name for node in running) or 'the pods'} do not resolve."
        f"{consequence}",
        subject=Subject("setting", f"{name}/selector"),
        nodes=[node.name for node in cluster.nodes],
        evidence=EvidenceEntry(cluster.nodes[0].name, where, "a Service that selects the pods", "none"),
        remedies=remedy,
    )
    return replace(finding, explains=OF_MISSING_ROUTES)


def _correct_selector(stateful_set: StatefulSet) -> Remedy:
    # a merge would keep the wrong labels
    patch = [{"op": "add", "path": "/spec/selector", "value": dict(stateful_set.selector)}]
    arguments = ("patch", f"service/{stateful_set.service_name}", "--type=json", "-p", json_argument(patch))
    return change_object("Give the Service the selector of the StatefulSet", stateful_set.namespace, *arguments)


def _create_service(stateful_set: StatefulSet) -> Remedy:
    """Return the remedy that creates the headless Service of a StatefulSet, and gives it the right selector."""
    name = stateful_set.service_name
    namespace = stateful_set.namespace
    creation = change_object(
        "Create the headless Service", namespace, "create", "service", "clusterip", name, "--clusterip=None"
    )
    # kubectl gives a new Service the selector app=NAME
    specification = {"selector": {"app": None, **dict(stateful_set.selector)}, "publishNotReadyAddresses": True}
    selection = change_object("", namespace, *patch_arguments("service", name, specification))
    return replace(creation, commands=(*creation.commands, *selection.commands))
