"""Changes of the Kubernetes objects that a Helm chart owns. The doctor prints them, and never applies them."""

from __future__ import annotations

import json
from collections.abc import Collection, Mapping, Sequence

from symphony_doctor.api import Cluster, Inspect, Probe, Remedy, Risk, Run
from symphony_doctor.internal_api import SAME_IN_CHART, StatefulSet, doctor_command, with_rollout_costs

from ..common.wording import listing

PING = "/api/v1/ping"


def change_object(title: str, namespace: str, *arguments: str, risk: Risk = Risk.SAFE) -> Remedy:
    """Return the remedy that runs kubectl with ``arguments`` in a namespace, and leaves the rest to `fix`."""
    return Remedy(
        title,
        (Run(("kubectl", "-n", namespace, *arguments)),),
        risk,
        follow_ups=(f"Run {doctor_command('fix', '--restart')}",),
        notes=(SAME_IN_CHART,),
    )


def patch_arguments(kind: str, name: str, patch: Mapping[str, object]) -> tuple[str, ...]:
    """Return the arguments of kubectl that merge ``patch`` into the field ``spec`` of an object."""
    return "patch", f"{kind}/{name}", "-p", json_argument({"spec": patch})


def json_argument(value: object) -> str:
    """Return a value as compact JSON, for one argument of a command.

    An unprintable character is left unescaped, so that the report omits the command, as it does for any such name.
    """
    text = json.dumps(value, separators=(",", ":"))
    unescaped = text.encode().decode("unicode_escape")
    return text if unescaped.isprintable() else unescaped


def change_container(cluster: Cluster, stateful_set: StatefulSet, title: str, fields: Mapping[str, object]) -> Remedy:
    """Return the remedy that sets some ``fields`` of the node's container in the template of a StatefulSet."""
    containers = [{"name": stateful_set.container, **fields}]
    arguments = patch_arguments("statefulset", stateful_set.name, {"template": {"spec": {"containers": containers}}})
    return change_template(cluster, stateful_set, title, *arguments)


def change_template(
    cluster: Cluster, stateful_set: StatefulSet, title: str, *arguments: str, nodes: Collection[str] | None = None
) -> Remedy:
    """Return the remedy that gives a StatefulSet another template, with the cost of the rollout that follows.

    ``nodes`` are those whose pods lack that template; by default all do.
    """
    remedy = change_object(title, stateful_set.namespace, *arguments)
    running = [node.name for node in cluster.nodes if node.is_up and (nodes is None or node.name in nodes)]
    if not running or not stateful_set.replaces_pods:
        return remedy
    return with_rollout_costs(remedy, cluster, running)


def change_probes(cluster: Cluster, stateful_set: StatefulSet, probes: Sequence[Probe]) -> Remedy:
    """Return the remedy that lets some probes of a StatefulSet pass without a quorum. They keep their ports.

    A probe that is not an HTTP request of the kubelet has no ``field`` to patch. The remedy then only describes the
    change.
    """
    paths = {probe.field: _path_without_quorum(probe) for probe in probes}
    has_probe_without_field = "" in paths
    if has_probe_without_field:
        describe = ("kubectl", "-n", stateful_set.namespace, "describe", f"statefulset/{stateful_set.name}")
        return Remedy(f"Let the probe ask {PING} on the UI port, in the values of the Helm chart", (Inspect(describe),))
    title = "Set " + listing(f"{field}.httpGet.path to {path}" for field, path in paths.items())
    fields = {field: {"httpGet": {"path": path}} for field, path in paths.items()}
    return change_container(cluster, stateful_set, title, fields)


def _path_without_quorum(probe: Probe) -> str:
    return "/healthz?js-enabled-only=true" if probe.path.startswith("/healthz") else PING


def open_files_of_pod(node: str) -> str:
    """Return the instruction to let a pod open more files. Kubernetes has no field for that."""
    return f"Raise the limit of open files in the container runtime on the machine of {node}"
