"""The reason why ``--kubernetes`` finds no pod, if a StatefulSet of Symphony is scaled down to zero."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import chain

from symphony_doctor.formats.services.kubernetes_objects import ClaimObject
from symphony_doctor.formats.services.stateful_sets import StatefulSetObject
from symphony_doctor.model.command import shell_line
from symphony_doctor.model.container_files import SAME_IN_CHART
from symphony_doctor.model.evidence import Missing
from symphony_doctor.model.words import plural
from symphony_doctor.safety.scaled_down import kubectl_scale_arguments
from symphony_doctor.sources.discovery.search import SYMPHONY
from symphony_doctor.sources.kubernetes.discovery import Kubectl


def why_no_pods(namespace: str, kubectl: Kubectl) -> str:
    """Return advice on how to scale up each StatefulSet of Symphony that has 0 replicas; empty if there is none.

    Without a ``namespace``, search that of the current context, then all.
    """
    scopes = [("--namespace", namespace)] if namespace else [(), ("--all-namespaces",)]
    for scope in scopes:
        listed = kubectl.get("statefulsets", StatefulSetObject, *scope)
        if isinstance(listed, Missing):
            continue
        stopped = [workload for workload in listed if workload.spec.replicas == 0 and _may_run_symphony(workload)]
        if stopped:
            return "\n".join(chain.from_iterable(_advice_lines(workload, kubectl) for workload in stopped))
    return ""


def _may_run_symphony(workload: StatefulSetObject) -> bool:
    template = workload.spec.template
    images = (template.container(name).image for name in template.containers)
    names = (workload.metadata.name, *template.metadata.labels.values(), *template.containers, *images)
    return any(map(SYMPHONY.search, names))


def _advice_lines(workload: StatefulSetObject, kubectl: Kubectl) -> Iterator[str]:
    """Yield the lines that tell how to scale a StatefulSet up again. Its volume claims show its former size."""
    name = workload.metadata.name
    namespace = workload.metadata.namespace
    yield f"No pod runs: spec.replicas of StatefulSet {name} in namespace {namespace} is 0."
    count = _count_claimed_pods(workload, kubectl)
    if not count:
        yield "Scale it back to its former size. First check that each pod still has its claim:"
        yield f"  {shell_line('kubectl', '-n', namespace, 'get', 'pvc')}"
        return
    # Pods without a claim would start empty, and could outvote the others. A removed pod can have left its claim.
    yield f"Scale it back to its former size; {plural(count, 'pod')} had a claim. {SAME_IN_CHART}:"
    yield f"  {shell_line('kubectl', '-n', namespace, *kubectl_scale_arguments(name, count))}"


def _count_claimed_pods(workload: StatefulSetObject, kubectl: Kubectl) -> int:
    """Return how many pods have a claim; 0 if that is unknown, or if one between them has none."""
    claims = kubectl.get("persistentvolumeclaims", ClaimObject, "--namespace", workload.metadata.namespace)
    if isinstance(claims, Missing):
        return 0
    numbers = set()
    for claim in claims:
        prefix, _, number = claim.metadata.name.rpartition("-")
        if prefix.endswith(f"-{workload.metadata.name}") and number.isdecimal():
            numbers.add(int(number) - workload.spec.ordinals.start)
    return len(numbers) if numbers == set(range(len(numbers))) else 0
