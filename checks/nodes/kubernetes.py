"""Pods and containers of nodes: what ends them, where they keep data, and how they are evicted and reached."""

from __future__ import annotations

from collections.abc import Generator, Mapping

from msgspec.structs import replace
from symphony_doctor.api import (
    AnyStep,
    Cluster,
    ContainerExit,
    Evidence,
    EvidenceEntry,
    Finding,
    Gap,
    IngressRoute,
    Inspect,
    Iterator,
    Kind,
    Missing,
    Node,
    Pod,
    Reason,
    Remedy,
    RequestEffect,
    Risk,
    Seen,
    Severity,
    Start,
    Subject,
    check,
    keeps_name,
    known,
)
from symphony_doctor.internal_api import (
    gaps_in,
    gaps_of,
    items_of,
    node_finding,
    node_of,
    one_sample,
    origin_of,
    ran_out_of_memory,
    require,
    stateful_set_of,
    written_at,
)

from ..common.causes import anywhere, on_same_node
from ..common.failure_causes import fatal_line, outdated_fatal_line
from ..common.wording import listing, verb
from ..remedies.charts import change_object, change_probes, patch_arguments
from ..remedies.commands import container_name, describe_container, report, restart


def _kind(pod: Pod) -> str:
    return "pod" if pod.namespace else "container"


def _show_log(pod: Pod) -> AnyStep:
    """Return the command that shows the log of the container that ended."""
    name = container_name(pod.name)
    if not pod.namespace:
        return Inspect(("docker", "logs", "--tail=50", *name))
    last = ("--previous", "--tail=50")
    return Inspect(("kubectl", "-n", pod.namespace, "logs", *last, "-c", pod.container, *name))


def _is_corrected(cluster: Cluster, node: Node, last_exit: ContainerExit | None) -> bool:
    """Tell whether the files of a container were repaired after its last exit."""
    if last_exit is None or last_exit.at is None:
        return False
    times = [_written_at(cluster, node, path) for path in _times_of_files(node)]
    return any(time >= last_exit.at for time in times) or outdated_fatal_line(node) is not None


def _times_of_files(node: Node) -> dict[str, float | None]:
    """Return when the files that a server reads at its start were written, by path."""
    times = {
        node.nats_config.where: written_at(node, "nats.config"),
        node.symphony_config.where: written_at(node, "symphony.config"),
    }
    if isinstance(node.nats_config, Seen) and (tls_files := node.nats_config.value.tls_files):
        times[tls_files.certificate.path] = tls_files.written_at
    return times


def _written_at(cluster: Cluster, node: Node, path: str) -> float:
    """Return when a file of a container was written; 0 if that is unknown.

    A Secret has no such time, and a container that does not run cannot be asked. Another pod that mounts the file can.
    """
    own_time = _times_of_files(node)[path]
    origin = origin_of(node, path)
    if own_time is not None or origin is None:
        return own_time or 0.0
    times = [_times_of_files(peer).get(path) for peer in cluster.nodes if origin_of(peer, path) == origin]
    # a pod that is newer than the file has the time of its own creation
    return min(filter(None, times), default=0.0)


@one_sample("a container that crashes repeatedly runs in between")
@check(
    "K8001",
    name="container-restarting",
    severity=Severity.ERROR,
    transient=True,
    needs=(Kind.POD,),
    # settings with which no server starts
    explained_by=on_same_node("CF001", "CF006", "CF007", "ID005", "RT004", "JS037"),
)
def pod_restarting(
    cluster: Cluster, *, most_restarts: int = 3, recent_seconds: float = 3600
) -> Iterator[Finding | Gap]:
    """The container of a node does not start, restarts repeatedly, or ran out of memory.

    What it means: the node is missing while its container restarts. Each restart makes replicas catch up again.

    How it is seen: the API server reports why the container waits, for example CrashLoopBackOff, and its last exit. A
    container that runs is reported if it ran out of memory within recent_seconds, or if it ended within
    that time and has at least most_restarts restarts, unless its configuration was changed since.

    What else it could be: a user deletes the pod, or an upgrade of the machines is under way.

    By hand: read the log of the container that ended (`kubectl logs --previous`). It usually names the reason. If it
    ran out of memory, raise the memory limit of the container.

    Verify: `kubectl get pods` shows the pod as ready, and its restarts do not increase.
    """
    pods = yield from require(cluster, lambda node: node.pod)
    for name, seen in pods.items():
        node = node_of(cluster, name)
        pod = seen.value
        exited_recently = _has_exited_within(cluster, pod, recent_seconds)
        is_out_of_memory = ran_out_of_memory(cluster, pod, recent_seconds)
        # the node's configuration was changed after the last exit, so the earlier restarts do not count
        is_corrected = _is_corrected(cluster, node, pod.last_exit)
        is_unstable = exited_recently and pod.restarts >= most_restarts and not is_corrected
        if pod.waiting or is_out_of_memory or is_unstable:
            title, remedy = _title_and_remedy(node, pod, is_out_of_memory=is_out_of_memory, is_corrected=is_corrected)
            yield _restarting_finding(node, seen, title, remedy)


def _has_exited_within(cluster: Cluster, pod: Pod, seconds: float) -> bool:
    """Tell whether the container of a pod is known to have ended at most ``seconds`` before the observation."""
    exited_at = pod.last_exit.at if pod.last_exit is not None else None
    return exited_at is not None and cluster.observed_at - exited_at <= seconds


def _title_and_remedy(node: Node, pod: Pod, *, is_out_of_memory: bool, is_corrected: bool) -> tuple[str, Remedy]:
    """Return the title and the remedy for the most specific reason why a container fails.

    ``pod`` can also be a Docker container. With ``is_corrected``, the files of the node were repaired after the
    container's last exit.
    """
    label = f"{_kind(pod).capitalize()} {pod.name}"
    start = Start(node=node.name)
    if _is_stopped_for_repair(pod):
        remedy = Remedy("Start the pod", (start,), Risk.DISRUPTIVE, condition="no repair is still at work on it")
        return f"{label} is stopped for a repair", remedy
    if is_out_of_memory:
        remedy = Remedy("Raise the memory limit of the container", (describe_container(pod),))
        return f"{label} was killed because it used more memory than its limit{_of_memory_limit(pod)}", remedy
    if _has_never_started(pod):
        remedy = Remedy("Find out why the container does not start", (describe_container(pod),))
    elif _has_exited_in_docker_without_error(node, pod):
        remedy = Remedy(f"Start Symphony on {node.name} and check its log", (start, _show_log(pod)))
    elif _is_in_crash_loop(pod) and is_corrected:
        # the kubelet waits up to five minutes before its next attempt, although a start can succeed now
        remedy = Remedy(f"Start Symphony on {node.name}: its files have changed since it ended", (start,))
    else:
        remedy = Remedy("Find out why the container ended", (_show_log(pod), describe_container(pod)))
    return f"{label} {_describe_failure(pod)}", remedy


def _is_stopped_for_repair(pod: Pod) -> bool:
    """Tell whether the doctor has stopped a Kubernetes pod on purpose, which it does while it repairs its files."""
    return bool(pod.namespace) and pod.is_stopped


def _has_never_started(pod: Pod) -> bool:
    """Tell whether a container waits for its start, and has no exit from an earlier run."""
    return bool(pod.waiting) and pod.last_exit is None


def _has_exited_in_docker_without_error(node: Node, pod: Pod) -> bool:
    """Tell whether a Docker container has exited with no fatal line in its log. Docker does not start it again."""
    return pod.waiting == "exited" and not pod.namespace and fatal_line(node) is None


def _is_in_crash_loop(pod: Pod) -> bool:
    """Tell whether Kubernetes delays the next start of a container because it has ended repeatedly."""
    return bool(pod.namespace) and pod.waiting == "CrashLoopBackOff"


def _of_memory_limit(pod: Pod) -> str:
    """Return a text such as " of 512Mi" to follow the word "limit"; empty if the memory limit is unknown."""
    return f" of {pod.memory_limit}" if pod.memory_limit else ""


def _describe_failure(pod: Pod) -> str:
    """Return the end of a title: why a container does not run or, if it runs, how often it has restarted."""
    return f"does not run: {pod.waiting}" if pod.waiting else f"restarted {pod.restarts} times"


def _restarting_finding(node: Node, seen: Seen[Pod], title: str, remedy: Remedy) -> Finding:
    """Return the finding for a failing container. It is an error while the container does not run, else a warning."""
    pod = seen.value
    last_exit = "no container ran"
    if pod.last_exit is not None:
        last_exit = f"{pod.last_exit.reason or 'ended'}, exit status {pod.last_exit.status}"
    actual = ", ".join(filter(None, (pod.waiting, f"{pod.restarts} restarts", last_exit)))
    detail = "The node is missing from the cluster whenever its container does not run."
    # the log explains nothing if the pod was stopped on purpose
    fatal = fatal_line(node) if pod.waiting and not pod.is_stopped else None
    if fatal is not None:
        detail += f" Its log ends with: {fatal.text}"
    return node_finding(
        title=title,
        detail=detail,
        evidence=EvidenceEntry(node.name, seen.where, "a running container", actual),
        remedies=remedy,
        severity=Severity.ERROR if pod.waiting else Severity.WARNING,
    )


@one_sample("only an operator changes a setting")
@check(
    "K8002",
    name="volume-not-persistent",
    severity=Severity.ERROR,
    needs=(Kind.POD, Kind.STORE),
    affects_requests=RequestEffect.NONE,
)
def pod_volume_not_persistent(cluster: Cluster) -> Iterator[Finding | Gap]:
    """The JetStream store of a container is not on a persistent volume.

    What it means: the node loses all of its data when its container is deleted, for example by an upgrade. Streams with
    one replica on this node are lost then.

    How it is seen: the store directory is in the file system of the container, or on a volume of the kind emptyDir,
    ephemeral or tmpfs. These end with the container. In a Compose project, no volume of the service contains the
    store_dir of nats.config.

    What else it could be: a test installation, without important data.

    By hand: turn on persistence in the values of the Helm chart, or mount a volume in the Compose file. The new volume
    is empty, so let all streams have replicas on other nodes first, and change one node at a time.

    Verify: `kubectl get pvc` lists a bound volume for each pod, or `docker volume ls` the volume.
    """
    yield from _unmounted_compose_stores(cluster)
    # for the other containers, find the volume that contains the store
    pods = yield from require(cluster, lambda node: node.pod)
    stores, gaps = known(cluster, lambda node: node.store)
    yield from filter(_is_unread_for_other_reason, gaps)
    for name, store in stores.items():
        if name not in pods:
            continue
        pod = pods[name].value
        path = store.value.real_path or store.value.path
        if _is_or_was_persistent(pod, path):
            continue
        actual = _describe_volume(pod, path)
        yield node_finding(
            title=f"The JetStream store of {name} is not on a persistent volume",
            detail=f"If {_kind(pod)} {pod.name} is deleted, the node will lose all its data.",
            evidence=EvidenceEntry(name, path, "a persistent volume", actual),
            remedies=Remedy(
                "Keep the store on a volume (in a Helm chart: persistence)",
                (report("jetstream"), describe_container(pod)),
                preconditions=("Do not delete the container before its streams have replicas on other nodes",),
            ),
        )


def _is_unread_for_other_reason(gap: Gap) -> bool:
    """Tell whether a store is unread for another reason than being on no volume, which is a fault and not a gap."""
    return gap.missing.reason is not Reason.NOT_MOUNTED


def _is_or_was_persistent(pod: Pod, path: str) -> bool:
    """Tell whether a path is on a persistent volume, or on one whose claim was deleted, which another check reports."""
    mount = pod.mount(path)
    return mount is not None and bool(mount.is_persistent or mount.deleted_claim)


def _describe_volume(pod: Pod, path: str) -> str:
    """Return the name and kind of the volume that contains a path, or say that the container itself does."""
    mount = pod.mount(path)
    return f"volume {mount.name} ({mount.kind})" if mount is not None else "the file system of the container"


def _unmounted_compose_stores(cluster: Cluster) -> Iterator[Finding]:
    """Yield a finding for each node of a Compose project that enables JetStream, but has no volume for its store.

    The doctor cannot read a store that is outside all volumes, and records the reason ``NOT_MOUNTED`` for it.
    """
    for node in cluster.nodes:
        config = node.nats_config
        has_jetstream = (
            isinstance(config, Seen) and config.value.jetstream is not None and config.value.jetstream.enabled
        )
        if has_jetstream and isinstance(node.store, Missing) and node.store.reason is Reason.NOT_MOUNTED:
            yield _store_not_mounted(node.name, node.store.where)


def _store_not_mounted(node: str, path: str) -> Finding:
    """Return the finding for a store that no volume in the Compose file contains."""
    return node_finding(
        title=f"The JetStream store of {node} is not on a persistent volume",
        detail="If its container is deleted, for example by `docker compose down`, the node will lose all its data.",
        evidence=EvidenceEntry(node, path, "a volume of the service in the Compose file", "none"),
        remedies=Remedy(
            f"For one node at a time: stop its container, copy {path} out of it (docker cp), mount the copy in "
            "the Compose file, and start it",
            (report("jetstream"),),
            preconditions=("Do not delete the container before you have the copy",),
            restarts_by_hand=(node,),
        ),
    )


@one_sample("only an operator changes a setting")
@check(
    "K8003",
    name="pods-on-one-machine",
    severity=Severity.WARNING,
    needs=(Kind.POD,),
    compares=True,
    affects_requests=RequestEffect.NONE,
)
def pods_on_one_machine(cluster: Cluster) -> Iterator[Finding | Gap]:
    """So many pods are on one machine or in one zone that its loss stops the cluster.

    What it means: if the machine fails or is drained, the cluster loses its quorum, and all streams stop.

    How it is seen: the API server reports the machine of each pod. There is a finding if the other machines have no
    majority of the nodes. The same applies to zones, if the machines are in at least three of them.

    What else it could be: the Kubernetes cluster has one machine only, as in a test installation.

    By hand: add a rule for topology spread or anti-affinity to the Helm chart, by `kubernetes.io/hostname` or
    `topology.kubernetes.io/zone`.

    Verify: `kubectl get pods -o wide` shows different machines.
    """
    pods = yield from require(cluster, lambda node: node.pod)
    nodes_by_place = yield from _group_by_machine_and_zone(pods)
    # Only the first place is reported. Machines sort before zones, and a machine is more specific than its zone.
    for (kind, name), nodes in sorted(nodes_by_place.items()):
        costs_quorum = len(nodes) > 1 and cluster.size - len(nodes) < cluster.majority
        if not name or not costs_quorum:
            continue
        preposition = "in" if kind == "zone" else "on"
        zone_column = ("-L", "topology.kubernetes.io/zone") if kind == "zone" else ()
        yield node_finding(
            title=f"{len(nodes)} of {cluster.size} nodes run {preposition} {kind} {name}",
            detail=f"If this {kind} fails or is drained, the cluster will lose its quorum.",
            subject=Subject("cluster", name),
            evidence=(EvidenceEntry(node, pods[node].where, f"another {kind}", name) for node in nodes),
            remedies=Remedy(
                f"Spread the pods over {kind}s: set topologySpreadConstraints or podAntiAffinity in the Helm chart",
                (Inspect(("kubectl", "get", "nodes", *zone_column)),),
            ),
        )
        return


def _group_by_machine_and_zone(pods: Mapping[str, Seen[Pod]]) -> Generator[Gap, None, dict[tuple[str, str], list[str]]]:
    """Return the names of the nodes in each place, such as ``("machine", "worker-1")`` or ``("zone", "eu-1a")``.

    Yield a gap for each pod whose zone could not be read. A machine that has no zone is not a gap.
    """
    nodes_by_place: dict[tuple[str, str], list[str]] = {}
    for node, seen in pods.items():
        zone = seen.value.zone
        nodes_by_place.setdefault(("machine", seen.value.machine), []).append(node)
        if isinstance(zone, Seen):
            nodes_by_place.setdefault(("zone", zone.value), []).append(node)
        elif not zone.is_absence:
            yield Gap(None, zone)
    return nodes_by_place


@one_sample("only an operator changes a setting")
@check(
    "K8004",
    name="no-disruption-budget",
    severity=Severity.WARNING,
    needs=(Kind.POD,),
    affects_requests=RequestEffect.NONE,
)
def no_disruption_budget(cluster: Cluster) -> Iterator[Finding | Gap]:
    """No PodDisruptionBudget protects the pods of the cluster, or it allows too many evictions.

    What it means: an upgrade of the machines can evict several pods at once. The cluster has no quorum then.

    How it is seen: no PodDisruptionBudget in the namespace selects the pod. Or its status lets more pods be evicted at
    once than the quorum can spare, as maxUnavailable 50% does with three pods.

    What else it could be: a cluster of one or two nodes, which has no quorum without one of them. It gets no finding.

    By hand: create a PodDisruptionBudget with maxUnavailable 1 and the labels of the pods.

    Verify: `kubectl get pdb` lists it with one allowed disruption.
    """
    pods = yield from require(cluster, lambda node: node.pod)
    unprotected_pods = {}
    for node, seen in pods.items():
        if isinstance(seen.value.budgets, Missing):
            yield Gap(node, seen.value.budgets)
        elif not seen.value.budgets.value or (seen.value.max_evictions or 0) > cluster.size - cluster.majority:
            unprotected_pods[node] = seen
    # a single unprotected pod cannot cost the quorum, and no budget helps a cluster of one or two nodes
    if len(unprotected_pods) < 2 or cluster.size <= 2:  # noqa: PLR2004 - one eviction costs no quorum of three
        return
    first_pod = next(iter(unprotected_pods.values())).value
    namespace = first_pod.namespace
    title = f"No PodDisruptionBudget protects {listing([*unprotected_pods])}"
    remedy = Remedy(
        "Create a PodDisruptionBudget with maxUnavailable: 1 for the labels of these pods",
        (Inspect(("kubectl", "-n", namespace, "get", "pods", "--show-labels")),),
    )
    if budgets := first_pod.budgets.get():
        title = f"PodDisruptionBudget {budgets[0]} allows {first_pod.max_evictions} evictions at once"
        patch = patch_arguments("poddisruptionbudget", budgets[0], {"maxUnavailable": 1, "minAvailable": None})
        remedy = replace(change_object("Allow one eviction at a time", namespace, *patch), follow_ups=())
    yield node_finding(
        title=title,
        detail="An upgrade of the machines can evict several pods at once, which would cost the quorum.",
        subject=Subject("cluster", namespace),
        evidence=(
            EvidenceEntry(node, seen.where, "one eviction at a time", str(seen.value.max_evictions or "no budget"))
            for node, seen in unprotected_pods.items()
        ),
        remedies=remedy,
    )


@one_sample("only an operator changes a setting")
@check("K8005", name="liveness-needs-quorum", severity=Severity.ERROR, needs=(Kind.POD,))
def liveness_needs_quorum(cluster: Cluster) -> Iterator[Finding | Gap]:
    """A liveness probe kills nodes that wait for a quorum.

    What it means: after the loss of a majority, the remaining nodes wait for the others. The probe fails meanwhile, and
    Kubernetes kills the nodes repeatedly. So the cluster may never become healthy.

    How it is seen: the liveness probe asks an endpoint that depends on the cluster: /ready or /health of Symphony, or
    /healthz of nats-server without js-server-only or js-enabled-only.

    What else it could be: nothing. A readiness or startup probe may ask these endpoints, a liveness probe must not.

    By hand: let the liveness probe ask /api/v1/ping, which responds while the process works.

    Verify: `kubectl describe pod` shows the new probe.
    """
    pods = yield from require(cluster, lambda node: node.pod)
    for node, seen in pods.items():
        probe = seen.value.liveness
        if probe is None or not probe.needs_quorum:
            continue
        # the remedy depends on where the probe is: in the Helm chart, still in the StatefulSet, or only in this old pod
        if (stateful_set := stateful_set_of(cluster)) is None:
            title = "Let the liveness probe ask /api/v1/ping on the UI port in the values of the Helm chart"
            remedy = Remedy(title, (describe_container(seen.value),))
        elif stateful_set.liveness is not None and stateful_set.liveness.needs_quorum:
            remedy = change_probes(cluster, stateful_set, (stateful_set.liveness,))
        else:
            remedy = restart((node,), "a new pod gets the present probe of its StatefulSet")
        yield node_finding(
            title=f"The liveness probe of pod {seen.value.name} fails without a quorum",
            detail=f"Kubernetes will kill the node after {probe.seconds} s without a quorum, so it may never return.",
            evidence=EvidenceEntry(node, seen.where, "/api/v1/ping", probe.path),
            remedies=remedy,
        )


@one_sample("only an operator changes a setting")
@check(
    "K8006",
    name="service-not-sticky",
    severity=Severity.WARNING,
    needs=(Kind.POD, Kind.LISTENERS),
    explained_by=anywhere("LB002"),
)
def service_not_sticky(cluster: Cluster) -> Iterator[Finding | Gap]:
    """A Service spreads WebSocket connections over pods without session affinity.

    What it means: a browser that connects again can reach another node. Its session is interrupted.

    How it is seen: a Service leads to the WebSocket port of several nodes, and its sessionAffinity is None. No Ingress
    that leads to this Service has an annotation for affinity.

    What else it could be: a Gateway or an external load balancer provides affinity.

    By hand: set sessionAffinity to ClientIP in the Service. With an Ingress, set its annotation instead, for example
    `nginx.ingress.kubernetes.io/affinity: cookie`.

    Verify: `kubectl describe service` or `kubectl describe ingress` shows the affinity.
    """
    pods = yield from require(cluster, lambda node: node.pod)
    websocket_ports = yield from _require_websocket_ports(cluster)
    nodes_by_service = yield from _websocket_services_without_affinity(pods, websocket_ports)
    for name, nodes in nodes_by_service.items():
        if len(nodes) == 1:
            continue  # all its connections reach the same node
        namespace = pods[nodes[0]].value.namespace
        yield node_finding(
            title=f"Service {name} spreads WebSocket connections without session affinity",
            detail="A browser that connects again can reach another node, which interrupts its session.",
            subject=Subject("cluster", name),
            nodes=nodes,
            evidence=EvidenceEntry(nodes[0], f"service {namespace}/{name}", "sessionAffinity: ClientIP", "None"),
            remedies=Remedy(
                "Keep each client on one pod: set sessionAffinity: ClientIP in the Service, or an annotation for "
                "affinity in its Ingress",
                (Inspect(("kubectl", "-n", namespace, "describe", "service", *container_name(name))),),
            ),
        )


def _require_websocket_ports(cluster: Cluster) -> Generator[Gap, None, dict[str, int]]:
    """Return the WebSocket port of each node that has one, and yield a gap for each node whose port is unknown."""
    listeners = yield from require(cluster, lambda node: node.listeners)
    ports = {node: seen.value.websocket for node, seen in listeners.items()}
    yield from (Gap(node, port) for node, port in ports.items() if isinstance(port, Missing) and not port.is_absence)
    return {node: port.value for node, port in ports.items() if isinstance(port, Seen)}


def _websocket_services_without_affinity(
    pods: Mapping[str, Seen[Pod]], websocket_ports: Mapping[str, int]
) -> Generator[Gap, None, dict[str, list[str]]]:
    """Return the nodes behind each Service that leads to their WebSocket port and has no session affinity.

    Both arguments are by node name. Yield a gap for each pod whose Services could not be read.
    """
    nodes_by_service: dict[str, list[str]] = {}
    for node, seen in pods.items():
        if isinstance(seen.value.services, Missing):
            yield Gap(node, seen.value.services)
            continue
        port = websocket_ports.get(node)
        for service in seen.value.services.value:
            leads_to_websocket = port is not None and port in service.ports
            if leads_to_websocket and not service.has_affinity:
                nodes_by_service.setdefault(service.name, []).append(node)
    return nodes_by_service


@one_sample("only an operator changes a setting")
@check(
    "K8007", name="pod-name-not-stable", severity=Severity.ERROR, needs=(Kind.POD,), affects_requests=RequestEffect.NONE
)
def pod_name_not_stable(cluster: Cluster) -> Iterator[Finding | Gap]:
    """A server gets a new name with each restart of its pod, because the pod is not in a StatefulSet.

    What it means: JetStream identifies a server by its name. After a restart, the server joins as a new peer and copies
    all streams again, and the old peer stays offline. Once most of the pods have been replaced, the cluster loses its
    quorum.

    How it is seen: the server has the name of its pod, and a Deployment or ReplicaSet makes the pod.

    What else it could be: nothing. A Deployment is right only if server_name in nats.config is fixed for each node.

    By hand: run the nodes in a StatefulSet with a volume for each pod. Move one node at a time: add the new one, wait
    until it is healthy, and remove the former peer.

    Verify: `nats server list` shows the same names after a restart.
    """
    pods = yield from require(cluster, lambda node: node.pod)
    # ``workload`` is the object that creates the pod; only a StatefulSet gives a new pod the name of the old one
    unstable_pods = {node: seen for node, seen in pods.items() if seen.value.workload and not keeps_name(seen.value)}
    named_after_pod = yield from _pods_that_name_their_server(cluster, unstable_pods)
    # a single server has no peers that could count it twice
    if not named_after_pod or cluster.size == 1:
        return
    first_pod = next(iter(named_after_pod.values())).value
    namespace = first_pod.namespace
    yield node_finding(
        title=f"{listing([*named_after_pod])} {verb(len(named_after_pod), 'gets', 'get')} a new server name "
        "with each restart",
        detail="The servers have the names of their pods, and only the pods of a StatefulSet keep their names. Do not "
        "restart several nodes.",
        subject=Subject("cluster", namespace),
        evidence=(
            EvidenceEntry(node, seen.where, "a pod of a StatefulSet", seen.value.workload)
            for node, seen in named_after_pod.items()
        ),
        remedies=Remedy(
            "Run the nodes in a StatefulSet, or set a fixed server_name in the nats.config of each node",
            (Inspect(("kubectl", "-n", namespace, "get", "deployments,statefulsets,persistentvolumeclaims")),),
        ),
    )


def _pods_that_name_their_server(
    cluster: Cluster, pods: Mapping[str, Seen[Pod]]
) -> Generator[Gap, None, dict[str, Seen[Pod]]]:
    """Return the ``pods`` whose server has the name of the pod, by node. Yield a gap for each unknown server name."""
    server_names, gaps = known(cluster, lambda node: node.server_name)
    yield from (gap for gap in gaps if gap.node in pods)
    return {
        node: seen
        for node, seen in pods.items()
        if node in server_names and server_names[node].value == seen.value.name
    }


@one_sample("only an operator changes a setting")
@check("K8009", name="ingress-backend", severity=Severity.ERROR, needs=(Kind.POD, Kind.LISTENERS))
def ingress_backend(cluster: Cluster) -> Iterator[Finding | Gap]:
    """An Ingress forwards to a missing port of the nodes, or with the wrong protocol.

    What it means: clients that connect through this rule get status 502 or 503 (specification, Load Balancing).

    How it is seen: the doctor follows each rule through its Service to a port of the pods. It reports a port that the
    Service does not have, HTTP to the NATS client port, and backend-protocol HTTPS to a WebSocket port without TLS.

    What else it could be: an Ingress that no controller uses, or a controller that forwards it as TCP.

    By hand: use the UI port and the WebSocket port in the Ingress. Publish the NATS client port with a Service of type
    LoadBalancer.

    Verify: `kubectl describe ingress` lists the addresses of the pods for each rule.
    """
    pods = yield from require(cluster, lambda node: node.pod)
    yield from gaps_of(cluster, Kind.LISTENERS)
    nodes_by_fault: dict[tuple[IngressRoute, str, str], list[str]] = {}
    for node in cluster.nodes:
        if node.name not in pods:
            continue
        routes = pods[node.name].value.ingress_routes
        yield from gaps_in(node.name, routes)
        for route in items_of(routes):
            fault = _ingress_fault(node, route)
            if fault is not None:
                symptom, change = fault
                nodes_by_fault.setdefault((route, symptom, change), []).append(node.name)
    for (route, symptom, change), nodes in nodes_by_fault.items():
        namespace = pods[nodes[0]].value.namespace
        backend = f"{route.service}:{route.service_port}"
        describe_ingress = Inspect(("kubectl", "-n", namespace, "describe", "ingress", *container_name(route.ingress)))
        yield node_finding(
            title=f"Ingress {route.ingress} {symptom}",
            detail="Connections through this rule will fail.",
            subject=Subject("cluster", f"{route.ingress}/{backend}"),
            nodes=nodes,
            evidence=EvidenceEntry(
                nodes[0], f"ingress {namespace}/{route.ingress}", "a matching port and protocol", backend
            ),
            remedies=Remedy(change, (describe_ingress,)),
        )


def _ingress_fault(node: Node, route: IngressRoute) -> tuple[str, str] | None:
    """Return the fault of an Ingress rule as the end of a title, and its repair; ``None`` if no fault is known.

    ``route.port`` is the port of the pod to which the rule leads through its Service; ``None`` if the Service has no
    such port.
    """
    if route.port is None:
        symptom = f"uses port {route.service_port}, which Service {route.service} does not forward"
        return symptom, "Use a port of the Service in the Ingress, or correct the targetPort of the Service"
    # with TLS passthrough, the Ingress forwards plain TCP, so the faults of HTTP below do not apply
    if isinstance(node.listeners, Missing) or route.is_passthrough:
        return None
    listeners = node.listeners.value
    if _leads_to(route, listeners.client):
        change = "Use the WebSocket port in this rule, and a Service of type LoadBalancer for NATS clients"
        return "forwards HTTP to the NATS client port", change
    lacks_websocket_tls = isinstance(node.nats_config, Seen) and not node.nats_config.value.has_websocket_tls
    if route.uses_tls and lacks_websocket_tls and _leads_to(route, listeners.websocket):
        change = "Move this rule to an Ingress without the annotation backend-protocol"
        return "uses HTTPS for a WebSocket port without TLS", change
    return None


def _leads_to(route: IngressRoute, port: Evidence[int]) -> bool:
    return isinstance(port, Seen) and port.value == route.port
