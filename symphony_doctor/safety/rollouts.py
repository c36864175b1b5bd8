"""Remedies after which Kubernetes replaces running pods. It does not ask the gate, and waits only for their probes."""

from __future__ import annotations

from collections.abc import Collection
from typing import Final

from msgspec.structs import replace

from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.command import Operation
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.finding import Remedy, Risk
from symphony_doctor.model.stateful_sets import stateful_set_of
from symphony_doctor.model.steps import Run
from symphony_doctor.model.words import first_few, join_names
from symphony_doctor.safety.only_copies import Holdings, OnlyCopy

_MAX_NAMED: Final = 3


def with_rollout_costs(remedy: Remedy, cluster: Cluster, running: Collection[str]) -> Remedy:
    """Return a remedy with the costs of the rollout that follows it, and restarts the ``running`` nodes."""
    costs = [f"This restarts {join_names(running)}"]
    risks = Holdings(cluster).lost_in_turn((Operation.RESTART, name) for name in running)
    lost = [risk.words for risk in risks if isinstance(risk, OnlyCopy)]
    if lost:
        costs.append(f"This can lose {first_few(lost, _MAX_NAMED)}")
    if in_memory := _replicated_in_memory(cluster):
        costs.append(f"Streams in memory can lose data if they catch up slowly: {first_few(in_memory, _MAX_NAMED)}")
    return replace(remedy, risk=Risk.DESTRUCTIVE if lost else Risk.DISRUPTIVE, costs=(*remedy.costs, *costs))


def with_stalled_rollout(remedy: Remedy, cluster: Cluster) -> Remedy:
    """Return the remedy for a shared file, for the case that a rollout continues once that file is right.

    A rollout that only restarts the pods is taken back first, so that `fix` restarts them behind the gate. Any other
    rollout is left to the operator, and the remedy names its costs.
    """
    stateful_set = stateful_set_of(cluster)
    if stateful_set is None or stateful_set.rollout is None or not stateful_set.replaces_pods:
        return remedy
    running = [node for node in cluster.nodes if node.is_up]
    outdated = [node.name for node in running if isinstance(node.pod, Seen) and node.pod.value.is_outdated]
    is_stalled = any(isinstance(node.pod, Seen) and node.pod.value.is_ready is False for node in cluster.nodes)
    if not outdated or not is_stalled:
        return remedy
    # the way back would restart the running pods that the rollout has reached
    if stateful_set.rollout.changed_fields or len(outdated) < len(running):
        return with_rollout_costs(remedy, cluster, outdated)
    revision = f"--to-revision={stateful_set.rollout.former_revision}"
    undo = Run(
        ("kubectl", "-n", stateful_set.namespace, "rollout", "undo", f"statefulset/{stateful_set.name}", revision),
        heading="First take back the rollout, which would restart the other pods without a safety check",
    )
    return replace(remedy, commands=(undo, *remedy.commands))


def _replicated_in_memory(cluster: Cluster) -> list[str]:
    """Return the names of the replicated streams in memory. A majority of empty replicas can elect an empty leader."""
    return [stream.name for stream in cluster.streams if not stream.config.is_file and stream.config.num_replicas > 1]
