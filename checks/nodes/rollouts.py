"""The template of a StatefulSet, its pods and their servers: each is what the one before it asks for."""

from __future__ import annotations

import re
from itertools import chain

from msgspec.structs import replace
from symphony_doctor.api import (
    Cluster,
    EvidenceEntry,
    Finding,
    Gap,
    Inspect,
    Iterator,
    Kind,
    Node,
    Pod,
    Remedy,
    RequestEffect,
    Severity,
    Subject,
    check,
)
from symphony_doctor.internal_api import (
    FILE_FIELDS,
    READINESS_FIELDS,
    Rollout,
    StatefulSet,
    fails_to_run,
    gaps_of,
    node_finding,
    node_of,
    one_sample,
    pod_awaited_before,
    pod_name_of,
    pods_of,
    ran_out_of_memory,
    stateful_set_of,
)

from ..common.causes import DIVIDED, STORE_FAILS, anywhere, on_same_node
from ..common.failure_causes import fatal_line
from ..common.pods import (
    OF_ABSENT_SERVER,
    fails_probe,
    has_wrong_probe,
    place_of,
    unknown_stateful_sets,
)
from ..common.wording import listing, verb
from ..remedies.charts import change_template, turn_rollout_off
from ..remedies.commands import describe_container, restart

_UNUSABLE_FILES = ("CF001", "CF006", "CF007", "CF015", "ID005", "RT004", "JS037")
"""The findings about files with which no server starts."""

_DEADLOCK = on_same_node("K8008", severity=Severity.ERROR)

_SYMPTOMS_OF_FAILING_POD = (*OF_ABSENT_SERVER, "K8013", "K8017")

_UNITS = {"": 1, "k": 10**3, "M": 10**6, "G": 10**9, "Ki": 2**10, "Mi": 2**20, "Gi": 2**30}
_MIN_MEMORY_BYTES = 256 * 2**20

_FIELDS_OF_KUBELET = frozenset({"resources", "livenessProbe", "readinessProbe", "startupProbe"})
"""The kubelet can kill a server for these fields, but they never make a server end with a fatal line."""


@one_sample("the kubelet reports failures that have lasted")
@check(
    "K8011",
    name="template-fails",
    severity=Severity.ERROR,
    transient=True,
    needs=(Kind.POD,),
    explained_by=on_same_node(*_UNUSABLE_FILES),
    affects_requests=RequestEffect.LIKELY,
)
def template_fails(cluster: Cluster) -> Iterator[Finding | Gap]:
    """The pods of a StatefulSet do not work with its present template.

    What it means: these pods fail until the template is corrected. A rollout stops at the first of them.

    How it is seen: a pod with the present template ran out of memory. Or a rollout is not complete, and such a pod does
    not start, or fails a probe that the rollout has changed. The ControllerRevisions show the changed fields.

    What else it could be: a fault of the pod's machine or volume that began during the rollout.

    By hand: raise the memory limit, or return to the former revision with `kubectl rollout undo`. Make the same change
    in the values of the Helm chart. `fix --restart` then replaces the pods that the StatefulSet leaves behind.

    Verify: `kubectl rollout status statefulset NAME` ends.
    """
    yield from unknown_stateful_sets(cluster)
    stateful_set = stateful_set_of(cluster)
    if stateful_set is None:
        return
    pods = list(pods_of(cluster))
    killed = [(node, pod) for node, pod in pods if _exceeded_present_memory_limit(cluster, stateful_set, pod)]
    if killed:
        yield _memory_too_low(cluster, stateful_set, killed)
        return
    rollout = stateful_set.rollout
    if rollout is None:
        return
    stuck = [(node, pod) for node, pod in pods if _stops_rollout(cluster, rollout, node, pod)]
    if stuck:
        yield _stuck_rollout(cluster, stateful_set, rollout, stuck)


def _exceeded_present_memory_limit(cluster: Cluster, stateful_set: StatefulSet, pod: Pod) -> bool:
    """Tell whether a pod ran out of memory under the same limit that the StatefulSet's template still has."""
    return ran_out_of_memory(cluster, pod) and bool(pod.memory_limit) and pod.memory_limit == stateful_set.memory_limit


def _memory_too_low(cluster: Cluster, stateful_set: StatefulSet, killed: list[tuple[Node, Pod]]) -> Finding:
    """Return the finding for pods that were killed at the memory limit of their StatefulSet.

    It is an error that explains the outage if such a pod is down or was killed repeatedly. Otherwise it is a
    warning.
    """
    names = [pod.name for _, pod in killed]
    is_any_down = any(pod.waiting or pod.restarts > 1 for _, pod in killed)
    finding = node_finding(
        title=f"The memory limit of StatefulSet {stateful_set.name} is too low: resources.limits.memory is "
        f"{stateful_set.memory_limit}",
        detail=f"{listing(names)} {verb(len(names), 'was', 'were')} killed for using more.",
        subject=Subject("setting", f"{stateful_set.name}/resources.limits.memory"),
        evidence=(
            EvidenceEntry(node.name, place_of(stateful_set), "a limit that the server fits in", "OOMKilled")
            for node, _ in killed
        ),
        remedies=_raise_memory_limit(cluster, stateful_set),
        severity=None if is_any_down else Severity.WARNING,  # None keeps the check's own severity
    )
    # if the pods run again, the kill explains only K8001, which reports the restart of a container
    explained_checks = _SYMPTOMS_OF_FAILING_POD if is_any_down else ("K8001",)
    # the kill excludes every other cause, so no other finding may explain this one (``is_independent``)
    return replace(finding, explains=explained_checks, is_independent=True)


def _raise_memory_limit(cluster: Cluster, stateful_set: StatefulSet) -> Remedy:
    """Return to the former memory limit if it was higher, and otherwise double the present one."""
    present = _bytes_of(stateful_set.memory_limit)
    limit = f"{max(2 * present, _MIN_MEMORY_BYTES) // 2**20}Mi"
    if _bytes_of(stateful_set.former_memory_limit) > present:
        limit = stateful_set.former_memory_limit
        rollout = stateful_set.rollout
        if rollout is not None and rollout.changed_fields == ("resources",):
            # the pods that the rollout has not reached then keep running
            return _undo(cluster, stateful_set, rollout)
    arguments = ("set", "resources", f"statefulset/{stateful_set.name}", "-c", stateful_set.container)
    return change_template(cluster, stateful_set, f"Raise the limit to {limit}", *arguments, f"--limits=memory={limit}")


def _undo(cluster: Cluster, stateful_set: StatefulSet, rollout: Rollout) -> Remedy:
    """Return the remedy that rolls a StatefulSet back to its last working revision."""
    arguments = ("rollout", "undo", f"statefulset/{stateful_set.name}", f"--to-revision={rollout.former_revision}")
    updated = [node for node, pod in pods_of(cluster) if not pod.is_outdated]
    title = "Return to the last revision with which the pods were ready"
    undo = change_template(cluster, stateful_set, title, *arguments, nodes=[node.name for node in updated])
    if "image" in rollout.changed_fields and any(node.is_up for node in updated):
        return replace(undo, preconditions=("Check that the former image can use the data of the new one",))
    return undo


def _bytes_of(quantity: str) -> int:
    """Return the bytes of a quantity such as ``512Mi``; 0 if it has another form."""
    match = re.fullmatch(r"(\d{1,15}(?:\.\d{1,9})?)([kMG]|[KMG]i)?", quantity)
    return int(float(match[1]) * _UNITS[match[2] or ""]) if match else 0


def _stops_rollout(cluster: Cluster, rollout: Rollout, node: Node, pod: Pod) -> bool:
    """Tell whether a pod fails with the template of a rollout that has changed a setting."""
    if not rollout.changed_fields or pod.is_outdated:
        return False
    is_probe_changed = not READINESS_FIELDS.isdisjoint(rollout.changed_fields)
    return fails_to_run(cluster, node, pod) or (is_probe_changed and has_wrong_probe(cluster, node, pod))


def _stuck_rollout(
    cluster: Cluster, stateful_set: StatefulSet, rollout: Rollout, stuck: list[tuple[Node, Pod]]
) -> Finding:
    """Return the finding for a rollout that waits for pods which fail with the new template.

    It explains the symptoms of these pods. If the rollout has changed their files, it also explains the faults in
    those.
    """
    node, pod = stuck[0]
    undo = _undo(cluster, stateful_set, rollout)
    finding = node_finding(
        title=f"The rollout of StatefulSet {stateful_set.name} is stuck after a change of "
        f"{listing(rollout.changed_fields)}",
        detail=f"With the new template, pod {pod.name} {_state_of(node, pod)}.",
        subject=Subject("setting", f"{stateful_set.name}/template"),
        evidence=(EvidenceEntry(node.name, node.pod.where, "a ready pod", _state_of(node, pod)) for node, pod in stuck),
        remedies=(undo, Remedy("Find out what the pod lacks, and correct the template", (describe_container(pod),))),
    )
    has_changed_files = not FILE_FIELDS.isdisjoint(rollout.changed_fields)
    if not has_changed_files:
        return replace(finding, explains=_SYMPTOMS_OF_FAILING_POD)
    return replace(finding, explains=(*_SYMPTOMS_OF_FAILING_POD, *_UNUSABLE_FILES))


def _state_of(node: Node, pod: Pod) -> str:
    """Return how a pod fails, as the end of a sentence about it."""
    if pod.waiting:
        return f"does not run: {pod.waiting}"
    if pod.restarts:
        return "restarts repeatedly"
    return "does not become ready" if node.is_up else "does not start"


@one_sample("only an operator changes a setting")
@check(
    "K8012",
    name="pod-outdated",
    severity=Severity.ERROR,
    transient=True,
    needs=(Kind.POD,),
    explained_by=(*_DEADLOCK, *on_same_node("K8011", *_UNUSABLE_FILES)),
    repairs_start=True,
    affects_requests=RequestEffect.LIKELY,
)
def pod_outdated(cluster: Cluster) -> Iterator[Finding | Gap]:
    """A pod fails with a former template of its StatefulSet.

    What it means: the template was changed, but only a new pod gets the change. With the policy OrderedReady, the
    StatefulSet replaces no pod while one is not ready. So a correction never arrives.

    How it is seen: the revision in the label controller-revision-hash of the pod is not the updateRevision of the
    StatefulSet, and a setting differs between the two. The container does not run, or it ran out of memory with another
    limit, or it fails a probe that was changed since.

    What else it could be: the new template has the same fault. K8011 then reports it for the new pod.

    By hand: delete these pods, the lowest number first. `fix --restart` does so. A pod below rollingUpdate.partition
    would get its former template again, and so can one without a rollingUpdate block. Then set OnDelete first.

    Verify: `kubectl rollout status statefulset NAME` ends.
    """
    yield from unknown_stateful_sets(cluster)
    stateful_set = stateful_set_of(cluster)
    if stateful_set is None:
        return
    pod_names = []
    failing_fields_by_node: dict[str, tuple[str, ...]] = {}
    for node, pod in pods_of(cluster):
        if failing_fields := _failing_fields(cluster, stateful_set, node, pod):
            pod_names.append(pod.name)
            failing_fields_by_node[node.name] = failing_fields
    if pod_names:
        yield _outdated_pods_finding(cluster, stateful_set, pod_names, failing_fields_by_node)


def _outdated_pods_finding(
    cluster: Cluster, stateful_set: StatefulSet, pod_names: list[str], fields_by_node: dict[str, tuple[str, ...]]
) -> Finding:
    """Return the finding for pods that fail with the former values of some fields. Its remedy replaces the pods."""
    fields = list(dict.fromkeys(chain.from_iterable(fields_by_node.values())))

    def replacement_rank(name: str) -> tuple[bool, bool]:
        waits_for_other_pod = bool(pod_awaited_before(cluster, name))  # such a pod comes after the one it waits for
        # nodes that are down come first, because the others may need them for their quorum
        return waits_for_other_pod, node_of(cluster, name).is_up

    count = len(pod_names)
    restart_in_order = restart(sorted(fields_by_node, key=replacement_rank))
    remedy = replace(restart_in_order, title=f"Replace {verb(count, 'the pod', 'the pods, one at a time')}")
    detail = f"The template has a new value of {listing(fields)}, which only a new pod gets."
    if stateful_set.rollout is not None and not set(pod_names).isdisjoint(stateful_set.rollout.pinned_pods):
        remedy = turn_rollout_off(stateful_set)
        detail = (
            f"The template has a new value of {listing(fields)}. "
            "Unless rollingUpdate.partition is 0, a new pod would not get it."
        )
    finding = node_finding(
        title=f"{verb(count, 'Pod', 'Pods')} {listing(pod_names)} still {verb(count, 'has', 'have')} an old "
        f"revision of StatefulSet {stateful_set.name}",
        detail=detail,
        subject=Subject("setting", f"{stateful_set.name}/revision"),
        evidence=(
            EvidenceEntry(name, place_of(stateful_set), "the present revision", f"the former {listing(node_fields)}")
            for name, node_fields in fields_by_node.items()
        ),
        remedies=remedy,
    )
    # fields such as volumes decide which files a server gets, so their old values also explain unusable files
    file_symptoms = () if FILE_FIELDS.isdisjoint(fields) else _UNUSABLE_FILES
    return replace(finding, explains=(*_SYMPTOMS_OF_FAILING_POD, *file_symptoms))


def _failing_fields(cluster: Cluster, stateful_set: StatefulSet, node: Node, pod: Pod) -> tuple[str, ...]:
    """Return the fields of a pod that differ from the present template and can be the reason for its failure.

    The kind of failure decides which fields can be the reason. The result is empty if the pod is up to date or does
    not fail.
    """
    if not pod.is_outdated:
        return ()
    if ran_out_of_memory(cluster, pod):
        # the limits are compared directly, which works even if the StatefulSet's revisions could not be read
        return ("resources.limits.memory",) if pod.memory_limit != stateful_set.memory_limit else ()
    if fails_to_run(cluster, node, pod):
        return _fields_that_can_stop_container(node, pod)
    if fails_probe(cluster, node, pod):
        return _fields_that_can_fail_probe(stateful_set, pod)
    return ()


def _fields_that_can_stop_container(node: Node, pod: Pod) -> tuple[str, ...]:
    """Return the outdated fields of a pod that can be the reason why its container does not run.

    If the server has logged a fatal error, it has ended by itself. Limits and probes are then not the reason.
    """
    if fatal_line(node) is None:
        return pod.outdated_fields
    return tuple(field for field in pod.outdated_fields if field not in _FIELDS_OF_KUBELET)


def _fields_that_can_fail_probe(stateful_set: StatefulSet, pod: Pod) -> tuple[str, ...]:
    """Return the outdated fields of a pod that can be the reason why it is not ready.

    The readiness probe is first compared directly with the template, because ``outdated_fields`` is known only if the
    StatefulSet's revisions could be read.
    """
    if pod.ready_probe is not None and pod.ready_probe not in stateful_set.ready_probes:
        return (pod.ready_probe.field or "readinessProbe",)
    return tuple(field for field in pod.outdated_fields if field in READINESS_FIELDS)


@check(
    "K8013",
    name="pod-missing",
    severity=Severity.ERROR,
    transient=True,
    must_last=True,
    needs=(Kind.POD,),
    explained_by=(*_DEADLOCK, *on_same_node("K8012", "K8011", *_UNUSABLE_FILES, "K8001")),
    affects_requests=RequestEffect.LIKELY,
)
def pod_missing(cluster: Cluster) -> Iterator[Finding | Gap]:
    """A StatefulSet has not created one of its pods.

    What it means: that node is down. With the policy OrderedReady, the StatefulSet waits until the pods with lower
    numbers are ready. Otherwise Kubernetes has refused the pod, for example for a quota or an admission policy.

    How it is seen: spec.replicas asks for a pod that does not exist.

    What else it could be: the pod was deleted a moment ago.

    By hand: repair the pod that is not ready, or read the events of the StatefulSet.

    Verify: `kubectl get pods` lists all pods.
    """
    yield from unknown_stateful_sets(cluster)
    stateful_set = stateful_set_of(cluster)
    if stateful_set is None:
        return
    missing_pods = _missing_pods(stateful_set)
    if not missing_pods:
        return
    nodes = [node.name for node in cluster.nodes if pod_name_of(cluster, node) in missing_pods]
    title = f"StatefulSet {stateful_set.name} has not created {listing(missing_pods)}"
    awaited_pod = _awaited_pod(cluster, stateful_set)
    if awaited_pod is not None:
        node, pod = awaited_pod
        nodes.append(node.name)
        detail = f"Its podManagementPolicy is OrderedReady, so it waits until pod {pod.name} is ready."
        remedy = Remedy(f"Find out why pod {pod.name} is not ready", (describe_container(pod),))
    else:
        detail = f"Its spec.replicas is {stateful_set.replicas}."
        describe = ("kubectl", "-n", stateful_set.namespace, "describe", f"statefulset/{stateful_set.name}")
        remedy = Remedy("Find the reason in the events of the StatefulSet", (Inspect(describe),))
    first_node = nodes[0] if nodes else missing_pods[0]
    finding = node_finding(
        title=title,
        detail=detail,
        subject=Subject("cluster", f"{stateful_set.name}/pods"),
        nodes=nodes,
        evidence=EvidenceEntry(first_node, place_of(stateful_set), listing(missing_pods), "no such pod"),
        remedies=remedy,
    )
    # the symptoms of a missing node: quorum lost or at risk, node down, route errors, and a pod that is not ready
    yield replace(finding, explains=("QU001", "QU002", "QU004", "RT003", "LG004", "K8017"))


def _missing_pods(stateful_set: StatefulSet) -> list[str]:
    """Return the names of the pods that spec.replicas asks for, and that do not exist."""
    return [name for name in stateful_set.wanted_pods if name not in stateful_set.pods]


def _awaited_pod(cluster: Cluster, stateful_set: StatefulSet) -> tuple[Node, Pod] | None:
    """Return the first pod that is not ready, with its node, if the StatefulSet creates its pods in order."""
    if not stateful_set.starts_in_order:
        return None
    unready_pods = ((node, pod) for node, pod in pods_of(cluster) if pod.is_ready is False)
    return next(unready_pods, None)


@one_sample("the kubelet reports how long a pod has not been ready")
@check(
    "K8017",
    name="pod-not-ready",
    severity=Severity.ERROR,
    transient=True,
    needs=(Kind.POD, Kind.RUNNING),
    explained_by=(*DIVIDED, *STORE_FAILS, *on_same_node("UI001", "UI002"), *anywhere("QU001", "JS006")),
    affects_requests=RequestEffect.LIKELY,
)
def pod_not_ready(cluster: Cluster) -> Iterator[Finding | Gap]:
    """A pod is not ready, although its server runs.

    What it means: Services send no new clients to this pod, and a rollout stops at it.

    How it is seen: the pod has not been ready for longer than its probes need. If a probe asks for the health of the
    cluster, the server must also report that it is healthy.

    What else it could be: a readiness gate, such as that of a cloud's load balancer.

    By hand: read why the probe fails in `kubectl describe pod`, and correct its port or its path in the Helm chart.

    Verify: `kubectl get pods` lists the pod as ready.
    """
    yield from unknown_stateful_sets(cluster)
    yield from gaps_of(cluster, Kind.RUNNING)
    for node, pod in pods_of(cluster):
        if has_wrong_probe(cluster, node, pod):
            yield node_finding(
                title=f"Pod {pod.name} is not ready, although its server runs",
                detail="Services send no new clients to it.",
                evidence=EvidenceEntry(node.name, node.pod.where, "a ready pod", "not ready"),
                remedies=Remedy("Find out why its readinessProbe fails", (describe_container(pod),)),
            )
