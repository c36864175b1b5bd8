"""Changes of the Kubernetes objects that a Helm chart owns. The doctor prints them, and never applies them."""

from __future__ import annotations

import json
from collections.abc import Mapping

from msgspec.structs import replace
from symphony_doctor.api import Cluster, Operation, Remedy, Risk, Run
from symphony_doctor.internal_api import SAME_IN_CHART, OnlyCopy, StatefulSet, doctor_command, lost_with

from ..common.wording import listing


def change_object(title: str, namespace: str, *words: str, risk: Risk = Risk.SAFE) -> Remedy:
    """Return the remedy that runs ``kubectl WORDS`` in a namespace, and leaves the rest to `fix`."""
    return Remedy(
        title,
        (Run(("kubectl", "-n", namespace, *words)),),
        risk,
        follow_ups=(f"Run {doctor_command('fix', '--restart')}",),
        notes=(SAME_IN_CHART,),
    )


def patch_words(kind: str, name: str, patch: Mapping[str, object]) -> tuple[str, ...]:
    """Return the arguments of kubectl that merge ``patch`` into the field ``spec`` of an object."""
    return "patch", f"{kind}/{name}", "-p", json.dumps({"spec": patch}, separators=(",", ":"))


def change_container(cluster: Cluster, stateful_set: StatefulSet, title: str, fields: Mapping[str, object]) -> Remedy:
    """Return the remedy that sets some ``fields`` of the node's container in the template of a StatefulSet."""
    containers = [{"name": stateful_set.container, **fields}]
    words = patch_words("statefulset", stateful_set.name, {"template": {"spec": {"containers": containers}}})
    return change_template(cluster, stateful_set, title, *words)


def change_template(cluster: Cluster, stateful_set: StatefulSet, title: str, *words: str) -> Remedy:
    """Return the remedy that gives a StatefulSet a new template, with the cost of the rollout that follows."""
    remedy = change_object(title, stateful_set.namespace, *words)
    running = [node.name for node in cluster.nodes if node.is_up]
    if not running or not stateful_set.replaces_pods:
        return remedy
    # Kubernetes does not ask the gate, and waits only for the readiness probe
    costs = ["Kubernetes replaces the running pods, one at a time"]
    risks = lost_with(cluster, Operation.RESTART, running)
    if lost := [risk.words for risk in risks if isinstance(risk, OnlyCopy)]:
        costs.append(f"This can lose {listing(lost)}")
    return replace(remedy, risk=Risk.DESTRUCTIVE if lost else Risk.DISRUPTIVE, costs=tuple(costs))
