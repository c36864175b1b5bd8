"""A StatefulSet that was scaled down, while the cluster still counts on the pods that are gone."""

from __future__ import annotations

from collections.abc import Sequence
from itertools import product

from msgspec.structs import replace
from symphony_doctor.api import (
    Cluster,
    EvidenceEntry,
    Finding,
    Gap,
    Iterator,
    Kind,
    Missing,
    Remedy,
    RequestEffect,
    Risk,
    Run,
    Seen,
    Severity,
    Subject,
    check,
    plural,
    quorum_of,
)
from symphony_doctor.internal_api import (
    MIN_FAULT_TOLERANT,
    DroppedPod,
    StatefulSet,
    doctor_command,
    dropped_pods,
    kubectl_scale_arguments,
    node_finding,
    object_with_config,
    one_sample,
    replicas_with,
    require,
    stateful_set_of,
)

from ..common.causes import AT_RISK
from ..common.wording import listing, verb
from ..remedies.charts import change_object

_SYMPTOMS = ("QU001", "QU002", "QU004", "RT003", "JS007")


@one_sample("only an operator changes a setting")
@check(
    "K8010",
    name="scaled-down",
    severity=Severity.ERROR,
    needs=(Kind.POD,),
    explained_by=tuple(cause for cause in AT_RISK if cause.code != "DL003"),
    affects_requests=RequestEffect.LIKELY,
)
def scaled_down(cluster: Cluster) -> Iterator[Finding | Gap]:
    """The StatefulSet was scaled down, but the cluster still counts on the pods that are gone.

    What it means: Kubernetes only deletes the pods with the highest numbers. Their servers stay peers of the meta group
    and of their streams, so the quorum does not shrink. Their claims usually remain, with the data.

    How it is seen: a peer of the meta group is down, and its name or its route is that of a pod whose number is beyond
    spec.replicas.

    What else it could be: a step of `symphony-doctor remove-node`, which continues with the same command.

    By hand: scale back. To keep the smaller cluster, let `symphony-doctor fix` remove the peers and lower the replicas
    of the streams. It refuses without a quorum, or if only those pods have some data. Then remove their routes, and
    delete their claims: a pod must not start with the store of a removed peer.

    Verify: `nats server report jetstream` lists as many servers as `kubectl get statefulset` has replicas.
    """
    yield from _unread_stateful_sets(cluster)
    stateful_set = stateful_set_of(cluster)
    # a dropped pod has a number beyond spec.replicas
    peers = [pod for pod in dropped_pods(cluster) if pod.is_peer]
    if stateful_set is not None and peers:
        # the findings about these peers, which are down and have no routes, follow from this one
        yield replace(_scaled_down_finding(cluster, stateful_set, peers), explains=_SYMPTOMS)


def _unread_stateful_sets(cluster: Cluster) -> Iterator[Gap]:
    """Yield a gap for each node whose pod is unknown, or may belong to a StatefulSet that could not be read."""
    pods = yield from require(cluster, lambda node: node.pod)
    for name, seen in pods.items():
        stateful_set = seen.value.stateful_set
        is_kubernetes = bool(seen.value.namespace)
        if is_kubernetes and isinstance(stateful_set, Missing) and not stateful_set.is_absence:
            yield Gap(name, stateful_set)


def _scaled_down_finding(cluster: Cluster, stateful_set: StatefulSet, peers: Sequence[DroppedPod]) -> Finding:
    """Return the finding for dropped pods that still count as peers.

    The first remedy scales back. Keeping the smaller cluster is offered only with a quorum, which the removal of a
    peer needs.
    """
    names = listing(pod.name for pod in peers)
    where = f"statefulset {stateful_set.namespace}/{stateful_set.name}"
    expected = f"spec.replicas: {replicas_with(stateful_set, peers[-1])}"
    actual = f"spec.replicas: {stateful_set.replicas}"
    quorum = quorum_of(cluster)
    up_count = quorum.votes(node.name for node in cluster.nodes if not node.is_down)
    state = f"The quorum needs {quorum.needed} of {quorum.size} peers, and {up_count} {verb(up_count, 'is', 'are')} up."
    remedies = [_scale_back(cluster, stateful_set, peers)]
    if up_count >= quorum.needed:
        remedies.append(_keep_smaller_cluster(cluster, stateful_set, peers))
    else:
        state += " Without it, writes fail and no peer can be removed."
    return node_finding(
        title=f"StatefulSet {stateful_set.name} is scaled down to {stateful_set.replicas}, without {names}",
        detail=f"spec.replicas is {stateful_set.replicas}, but {names} still "
        f"{verb(len(peers), 'counts as a peer', 'count as peers')}. {state}",
        subject=Subject("cluster", f"statefulset/{stateful_set.name}"),
        evidence=(EvidenceEntry(pod.label, where, expected, actual) for pod in peers),
        remedies=remedies,
    )


def _scale_back(cluster: Cluster, stateful_set: StatefulSet, peers: Sequence[DroppedPod]) -> Remedy:
    """Return the remedy that brings the dropped pods back.

    If these pods are a majority and start empty, they can outvote the pods with the data. The command then scales
    only if all their claims still exist.

    ``peers`` are the dropped pods that the meta group still counts, with the highest number last.
    """
    replicas = replicas_with(stateful_set, peers[-1])
    title = f"Scale StatefulSet {stateful_set.name} back to {plural(replicas, 'replica')}"
    scale_arguments = kubectl_scale_arguments(stateful_set.name, replicas)
    remedy = change_object(title, stateful_set.namespace, *scale_arguments)
    # Kubernetes starts the pods, so no `fix` is needed afterwards: the operator only waits until they are healthy
    remedy = replace(remedy, follow_ups=(f"Run {doctor_command('run', '--wait', '2m')}",))
    if len(peers) < quorum_of(cluster).needed:
        return remedy
    claims = [f"{template}-{pod.name}" for pod, template in product(peers, _claim_templates(cluster))]
    warning = "If a claim is gone, add one pod at a time: empty pods can outvote those with the data"
    # without the names of the claims, only the operator can check them
    if not claims:
        return replace(remedy, preconditions=(warning,))
    kubectl = ("kubectl", "-n", stateful_set.namespace)
    # `kubectl get` fails if a claim is gone, and ``is_joined`` chains the scale command behind it on one line
    require_claims = Run((*kubectl, "get", "pvc", *claims))
    scale = Run((*kubectl, *scale_arguments), is_joined=True)
    return replace(remedy, commands=(require_claims, scale), notes=(warning, *remedy.notes))


def _claim_templates(cluster: Cluster) -> list[str]:
    """Return the volumeClaimTemplates with the stores. A claim has such a name, followed by that of its pod."""
    templates = set()
    for node in cluster.nodes:
        if isinstance(node.pod, Seen) and isinstance(node.store, Seen):
            mount = node.pod.value.mount(node.store.value.path)
            if mount is not None and mount.kind == "persistentVolumeClaim":
                templates.add(mount.name)
    return sorted(templates)


def _keep_smaller_cluster(cluster: Cluster, stateful_set: StatefulSet, peers: Sequence[DroppedPod]) -> Remedy:
    """Return the alternative remedy that removes the dropped pods from the cluster for good, with its costs."""
    names = listing(pod.name for pod in peers)
    follow_ups = [f"Delete the {verb(len(peers), 'claim', 'claims')} of {names} before you scale up again"]
    # a dropped pod is known as a node only if a route still leads to it
    if any(pod.node for pod in peers):
        follow_ups.insert(
            0, f"Remove the {verb(len(peers), 'route', 'routes')} to {names} from {_routes_place(cluster)}"
        )
    costs = ["This cannot be undone"]
    if stateful_set.replicas < MIN_FAULT_TOLERANT:
        costs.insert(0, f"With {plural(stateful_set.replicas, 'pod')}, writes stop whenever one fails or restarts")
    return Remedy(
        f"Remove {names} from the cluster, and lower the replicas of the streams",
        (),
        Risk.DESTRUCTIVE,
        action="cluster.remove-dropped-pods",
        is_choice=True,
        is_alternative=True,
        condition="the smaller cluster is intended",
        follow_ups=tuple(follow_ups),
        costs=tuple(costs),
    )


def _routes_place(cluster: Cluster) -> str:
    """Return the Secret or the ConfigMap that has the routes, else the name of their file."""
    return next(filter(None, map(object_with_config, cluster.nodes)), "nats.config")
