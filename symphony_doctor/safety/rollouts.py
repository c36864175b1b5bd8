"""Remedies after which Kubernetes replaces running pods.

Kubernetes does not ask the gate, and waits only for the probes of the pods.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator
from typing import Final

from msgspec.structs import replace

from symphony_doctor.model.action import PROCEDURE
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.command import Operation, doctor_command, shell_line
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.finding import Blocker, Remedy, Risk, without_steps
from symphony_doctor.model.kubernetes import StatefulSet
from symphony_doctor.model.mirroring import is_system_view
from symphony_doctor.model.stateful_sets import stateful_set_of
from symphony_doctor.model.steps import Run
from symphony_doctor.model.words import first_few, join_names
from symphony_doctor.safety.only_copies import DataPlacement, OnlyCopy

_MAX_NAMED_ITEMS: Final = 3
_STARTS: Final = frozenset({Operation.START, Operation.RESTART})


def with_rollout_costs(remedy: Remedy, cluster: Cluster, running: Collection[str]) -> Remedy:
    """Return a remedy with the costs of the rollout that it begins, and that restarts the ``running`` nodes."""
    return _with_costs(remedy, cluster, running, f"This restarts {join_names(running)}")


def awaiting_rollout(cluster: Cluster, repaired: Collection[str]) -> list[str]:
    """Return the running nodes that a stalled rollout restarts as soon as the pods of the ``repaired`` nodes work."""
    stateful_set = stateful_set_of(cluster)
    if stateful_set is None or stateful_set.rollout is None or not stateful_set.replaces_pods:
        return []
    pods = {node.name: node.pod.value for node in cluster.nodes if isinstance(node.pod, Seen)}
    unready = {name for name, pod in pods.items() if pod.is_ready is False}
    if unready.isdisjoint(repaired):
        return []
    running = [node.name for node in cluster.nodes if node.is_up and node.name in pods]
    left_out_pods = stateful_set.wanted_pods[: stateful_set.partition]
    outdated = [name for name in running if pods[name].is_outdated and pods[name].name not in left_out_pods]
    return [name for name in outdated if name not in unready]


def rollout_after_start(cluster: Cluster, name: str) -> tuple[str, ...]:
    """Return the statements about the stalled rollout that continues after the start of a node; none without one."""
    awaiting = awaiting_rollout(cluster, (name,))
    return (_describe_continuation(awaiting),) if awaiting else ()


def rollout_refusal(cluster: Cluster, started: Collection[str]) -> tuple[str, str] | None:
    """Return a reason and advice if the start of some nodes would let a stalled rollout endanger data in memory."""
    awaiting = awaiting_rollout(cluster, started)
    stateful_set = stateful_set_of(cluster)
    if stateful_set is None or not awaiting or not _may_lose_data(cluster, awaiting):
        return None
    reason = f"The stalled rollout would then restart {join_names(awaiting)}, which can lose data in memory"
    return reason, f"First set updateStrategy to OnDelete: {shell_line(*on_delete_command(stateful_set))}"


def with_rollout_after_starts(remedy: Remedy, cluster: Cluster) -> Remedy:
    """Return a remedy with the stalled rollout that continues after its starts; without steps if that risks data."""
    started = [step.node for step in remedy.procedure if step.node and step.operation in _STARTS]
    if lines := rollout_refusal(cluster, started):
        return without_steps(remedy, Blocker(lines), remedy.action or PROCEDURE)
    awaiting = awaiting_rollout(cluster, started)
    return _with_costs(remedy, cluster, awaiting, _describe_continuation(awaiting)) if awaiting else remedy


def with_stalled_rollout(remedy: Remedy, cluster: Cluster) -> Remedy:
    """Adapt a ``remedy`` that corrects a file of all pods to a stalled rollout, which would continue after the repair.

    Kubernetes would then restart the other pods without a safety check. If the rollout changes no field and has
    reached no running pod, the remedy first undoes it, and `fix` restarts the pods safely. Any other rollout is
    turned off first if it can lose data, and is otherwise a cost. Without a stalled rollout, the remedy is unchanged.
    """
    stateful_set = stateful_set_of(cluster)
    awaiting = awaiting_rollout(cluster, [node.name for node in cluster.nodes])
    if not awaiting or stateful_set is None or stateful_set.rollout is None:
        return remedy
    if stateful_set.rollout.changed_fields or _has_rollout_reached_running_pod(cluster):
        if not _may_lose_data(cluster, awaiting):
            return _with_costs(remedy, cluster, awaiting, _describe_continuation(awaiting))
        turn_off = Run(
            on_delete_command(stateful_set), heading="First turn off the rollout, which can lose data in memory"
        )
        follow_up = f"Replace the other pods with {doctor_command('restart')}, and put the former updateStrategy back"
        return replace(remedy, commands=(turn_off, *remedy.commands), follow_ups=(*remedy.follow_ups, follow_up))
    revision = f"--to-revision={stateful_set.rollout.former_revision}"
    undo = Run(
        ("kubectl", "-n", stateful_set.namespace, "rollout", "undo", f"statefulset/{stateful_set.name}", revision),
        heading="First take back the rollout, which would restart the other pods without a safety check",
    )
    return replace(remedy, commands=(undo, *remedy.commands))


def _may_lose_data(cluster: Cluster, restarted: Collection[str]) -> bool:
    """Tell whether a rollout over some nodes can lose data in memory, or whether that is unknown."""
    risks = DataPlacement(cluster).lost_in_turn((Operation.RESTART, name) for name in restarted)
    return bool(risks or _replicated_in_memory(cluster))


def on_delete_command(stateful_set: StatefulSet) -> tuple[str, ...]:
    """Return the command after which Kubernetes replaces no pod by itself."""
    patch = '{"spec":{"updateStrategy":{"type":"OnDelete","rollingUpdate":null}}}'
    return "kubectl", "-n", stateful_set.namespace, "patch", f"statefulset/{stateful_set.name}", "-p", patch


def _has_rollout_reached_running_pod(cluster: Cluster) -> bool:
    """Tell whether a running pod has the new template already, so that undoing the rollout would restart it."""
    return any(node.is_up and isinstance(node.pod, Seen) and not node.pod.value.is_outdated for node in cluster.nodes)


def _describe_continuation(awaiting: Collection[str]) -> str:
    return f"The stalled rollout of the StatefulSet then restarts {join_names(awaiting)}, without a safety check"


def _with_costs(remedy: Remedy, cluster: Cluster, restarted: Collection[str], announcement: str) -> Remedy:
    """Add to the costs of a remedy the ``announcement`` of a rollout, and what the ``restarted`` nodes can lose."""
    costs = dict.fromkeys((*remedy.costs, announcement, *_describe_losses(cluster, restarted)))
    is_destructive = remedy.risk is Risk.DESTRUCTIVE or bool(_only_copies(cluster, restarted))
    return replace(remedy, risk=Risk.DESTRUCTIVE if is_destructive else Risk.DISRUPTIVE, costs=tuple(costs))


def _describe_losses(cluster: Cluster, restarted: Collection[str]) -> Iterator[str]:
    """Yield a statement for each kind of data that a rollout over the ``restarted`` nodes can lose."""
    if lost := _only_copies(cluster, restarted):
        yield f"This can lose {first_few(lost, _MAX_NAMED_ITEMS)}"
    if in_memory := _replicated_in_memory(cluster):
        yield f"Streams in memory can lose data if they catch up slowly: {first_few(in_memory, _MAX_NAMED_ITEMS)}"


def _only_copies(cluster: Cluster, restarted: Collection[str]) -> list[str]:
    risks = DataPlacement(cluster).lost_in_turn((Operation.RESTART, name) for name in restarted)
    return [risk.words for risk in risks if isinstance(risk, OnlyCopy)]


def _replicated_in_memory(cluster: Cluster) -> list[str]:
    """Return the names of the replicated streams in memory. A majority of empty replicas can elect an empty leader."""
    configs = (stream.config for stream in cluster.streams if not stream.config.is_file)
    replicated = (config for config in configs if config.num_replicas > 1)
    return [config.name for config in replicated if not is_system_view(config.mirror or "", config.storage)]
