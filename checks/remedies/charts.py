"""Changes of the Kubernetes objects that a Helm chart owns. The doctor prints them, and never applies them."""

from __future__ import annotations

import json
from collections.abc import Collection, Mapping, Sequence

from msgspec.structs import replace
from symphony_doctor.api import Cluster, Inspect, Node, Probe, Remedy, Risk, Run
from symphony_doctor.internal_api import (
    SAME_IN_CHART,
    StatefulSet,
    doctor_command,
    on_delete_command,
    pod_name_of,
    with_rollout_costs,
)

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

    ``nodes`` are those whose pods lack that template; by default all do. If the rollout would cost the quorum, or would
    leave out some of these pods, the remedy turns it off first.
    """
    remedy = change_object(title, stateful_set.namespace, *arguments)
    if not stateful_set.replaces_pods:
        return remedy
    outdated = [node for node in cluster.nodes if nodes is None or node.name in nodes]
    running = [node for node in outdated if node.is_up]
    left_out_pods = stateful_set.wanted_pods[: stateful_set.partition]
    is_partial = any(pod_name_of(cluster, node) in left_out_pods for node in outdated)
    if is_partial or _would_rollout_cost_quorum(cluster, stateful_set, running):
        turn_off = turn_rollout_off(stateful_set)
        return replace(remedy, commands=(*turn_off.commands, *remedy.commands), follow_ups=turn_off.follow_ups)
    return with_rollout_costs(remedy, cluster, [node.name for node in running]) if running else remedy


def _would_rollout_cost_quorum(cluster: Cluster, stateful_set: StatefulSet, running: Sequence[Node]) -> bool:
    """Tell whether a rollout that restarts the ``running`` nodes would take the quorum from a cluster that has one.

    A rollout goes from the last pod to the first. With the policy Parallel and without maxUnavailable, it waits only
    for the pods that it has passed (stateful_set_control.go, updateStatefulSet).
    """
    down = [node for node in cluster.nodes if node.is_down]
    spare_nodes = cluster.size - cluster.majority
    if not running or not spare_nodes or len(down) > spare_nodes:
        return False
    if stateful_set.max_unavailable is not None:
        return min(stateful_set.max_unavailable, len(down) + len(running)) > spare_nodes
    if stateful_set.starts_in_order:
        return False

    def ordinal(node: Node) -> int:
        return stateful_set.ordinal_of(pod_name_of(cluster, node)) or 0

    first_restarted = max(map(ordinal, running))
    return sum(ordinal(node) < first_restarted for node in down) == spare_nodes


def turn_rollout_off(stateful_set: StatefulSet) -> Remedy:
    """Return the remedy after which Kubernetes replaces no pod by itself, and each new pod has the present template."""
    return Remedy(
        "Set updateStrategy to OnDelete, so that each new pod gets the present template",
        (Run(on_delete_command(stateful_set)),),
        follow_ups=(
            f"Run {doctor_command('fix', '--restart')}",
            f"Replace the other pods with {doctor_command('restart')}, and then put the former updateStrategy back",
        ),
    )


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
