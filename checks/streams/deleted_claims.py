"""PersistentVolumeClaims that were deleted while their pods still run."""

from __future__ import annotations

from symphony_doctor.api import (
    Cluster,
    EvidenceEntry,
    Finding,
    Gap,
    Goal,
    Inspect,
    Iterator,
    Kind,
    Node,
    Operation,
    Pod,
    Remedy,
    RequestEffect,
    Risk,
    Run,
    Seen,
    Severity,
    Wait,
    check,
)
from symphony_doctor.internal_api import OnlyCopy, doctor_command, lost_with, node_finding, one_sample, require

from ..common.wording import listing


@one_sample("only an operator deletes a claim")
@check("K8016", name="claim-deleted", severity=Severity.ERROR, needs=(Kind.POD,), affects_requests=RequestEffect.NONE)
def claim_deleted(cluster: Cluster) -> Iterator[Finding | Gap]:
    """The PersistentVolumeClaim of a pod was deleted, and stays only as long as the pod.

    What it means: the next pod starts with an empty volume. A deletion cannot be taken back. Streams whose only replica
    is on the node are lost then, so the doctor does not restart it.

    How it is seen: the claim has a deletionTimestamp, and `kubectl get pvc` shows it as Terminating.

    What else it could be: the volume is being replaced on purpose.

    By hand: give each stream on the node more replicas, or save a backup. Then delete the pod while the others are
    healthy. It copies its replicas from them. The copy of an interest stream can stay incomplete, which JS016 shows
    only with the system account. So get that access first, and run a diagnosis before any further restart.

    Verify: `kubectl get pvc` lists a bound claim for each pod.
    """
    pods = yield from require(cluster, lambda node: node.pod)
    deleted_claims = _deleted_claims_by_node(pods)

    for node in cluster.nodes:
        if node.name not in deleted_claims or not isinstance(node.pod, Seen):
            continue
        pod = node.pod.value
        if pod.is_terminating:
            continue  # the volume is being removed already
        yield node_finding(
            title=f"PersistentVolumeClaim {deleted_claims[node.name]} of pod {pod.name} was deleted",
            detail="It stays only as long as the pod. The next pod starts with an empty volume.",
            evidence=EvidenceEntry(node.name, node.pod.where, "a bound claim", "Terminating"),
            remedies=_replace_volume(cluster, node, pod, is_only_deleted_claim=len(deleted_claims) == 1),
        )


def _deleted_claims_by_node(pods: dict[str, Seen[Pod]]) -> dict[str, str]:
    """Return the name of the deleted PersistentVolumeClaim of each node whose pod still mounts one."""
    deleted_claims = {}
    for name, seen in pods.items():
        for mount in seen.value.mounts:
            if mount.deleted_claim:
                deleted_claims[name] = mount.deleted_claim
    return deleted_claims


def _replace_volume(cluster: Cluster, node: Node, pod: Pod, *, is_only_deleted_claim: bool) -> Remedy:
    """Return the remedy that deletes a pod, if the other nodes are known to have all its data.

    Otherwise return the remedy that saves the data first.
    """
    kubectl = ("kubectl", "-n", pod.namespace)
    risks = lost_with(cluster, Operation.REPLACE, (node.name,))
    are_others_up = all(other.is_up for other in cluster.nodes if other is not node)
    can_others_refill = is_only_deleted_claim and are_others_up and not risks
    if can_others_refill:
        wait_until_in_sync = Wait(Goal.CURRENT.value, minutes=10)
        return Remedy(
            "Delete the pod while all replicas are in sync, so that it copies them to a new volume",
            (wait_until_in_sync, Run((*kubectl, "delete", f"pod/{pod.name}")), wait_until_in_sync),
            Risk.DISRUPTIVE,
            preconditions=(f"Get the system account with {doctor_command('credentials')}, and save a backup",),
            follow_ups=(f"Before any other restart, let {doctor_command('run')} compare the copies",),
            costs=("The new copy of an interest stream can lack messages. They are lost if it becomes the leader",),
        )
    warning = f"Do not delete pod {pod.name}"
    only_copies = [risk.words for risk in risks if isinstance(risk, OnlyCopy)]
    if only_copies:
        warning += f": that loses {listing(only_copies)}"
    return Remedy(
        f"Save the data with {doctor_command('backup save', 'DIRECTORY')}, and give each stream several replicas",
        (Inspect((*kubectl, "get", "persistentvolumeclaims")),),
        preconditions=(warning,),
    )
