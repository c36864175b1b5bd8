"""The action that keeps a smaller cluster after a StatefulSet was scaled down, by the steps of `remove-node`."""

from __future__ import annotations

from collections.abc import Mapping
from typing import cast

from symphony_doctor.changes.repairs.actions._shared import DIAGNOSE_AGAIN
from symphony_doctor.changes.repairs.step_io import StepIO
from symphony_doctor.model.action import Access, Action, ActionIO, ActionStep, Refusal
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.command import Operation
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.finding import Risk
from symphony_doctor.model.keys import system_account
from symphony_doctor.model.words import first_few, join_names
from symphony_doctor.safety.only_copies import OnlyCopy, lost_with
from symphony_doctor.safety.removal import plan_removal
from symphony_doctor.safety.scaled_down import DroppedPod, dropped_pods


def _plan(_: Mapping[str, str], cluster: Cluster) -> tuple[ActionStep, ...] | Refusal:
    """Plan one step that removes the pods beyond a StatefulSet's spec.replicas from the meta group.

    After a scale-down, these pods no longer run but are still peers. Refuse if some data exists only on them.
    """
    pods = [pod for pod in dropped_pods(cluster) if pod.is_peer]
    system = system_account(cluster)
    if not pods or system is None:
        return Refusal(f"no pod beyond spec.replicas is known to be a peer. {DIAGNOSE_AGAIN}")
    names = join_names(pod.name for pod in pods)
    if lost_data := _data_only_on(cluster, pods):
        return Refusal(f"without {names}, the cluster would lose {first_few(lost_data, 3)}. Scale back first")

    # the step names only the last pod, and its removal includes the other dropped pods
    last_pod = pods[-1]
    if refusal := _refusal_to_remove(cluster, last_pod):
        return refusal
    step = ActionStep(
        action=remove.name,
        parameters=(("peer", last_pod.server),),
        title=f"Remove {names} from the cluster permanently",
        where="the meta group",
        changes=(
            "streams with more replicas than pods get fewer; others get their lost replica on a remaining pod",
            "streams with one or two replicas get more, if three pods remain",
            "accounts without credentials get a temporary signing key",
            f"{names} must never start again with the present storage",
        ),
        risk=Risk.DESTRUCTIVE,
        access=Access(system, ("$SYS.REQ.SERVER.PING",)),
        confirm=last_pod.name,
    )
    return (step,)


def _data_only_on(cluster: Cluster, pods: list[DroppedPod]) -> list[str]:
    """Return a description of each stream or consumer that exists only on these pods."""
    risks = lost_with(cluster, Operation.REMOVE, [pod.server for pod in pods])
    return [risk.words for risk in risks if isinstance(risk, OnlyCopy)]


def _refusal_to_remove(cluster: Cluster, pod: DroppedPod) -> Refusal | None:
    """Return why a pod cannot be removed from the cluster; ``None`` if no reason is known.

    The answer needs the servers' JetStream reports, which need the system account. Without them nothing is refused
    yet: the step is planned again once the doctor has that account.
    """
    has_server_reports = any(isinstance(node.jetstream, Seen) for node in cluster.nodes)
    if not has_server_reports:
        return None
    removal = plan_removal(cluster, pod.label, has_access=lambda _: True)
    return removal if isinstance(removal, Refusal) else None


async def _apply(step: ActionStep, action_io: ActionIO) -> str:
    action_io.began({"peer": step["peer"]})
    return await cast("StepIO", action_io).remove_node(step["peer"])


remove = Action(
    name="cluster.remove-dropped-pods",
    title="Remove the pods beyond spec.replicas from the cluster",
    plan=_plan,
    apply=_apply,
    why_no_undo="a removed peer must start with an empty store. Delete its claim, and scale up",
    needs_quorum=False,
    uses_all_accounts=True,
)
