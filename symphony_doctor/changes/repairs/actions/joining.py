"""The action that turns a single instance with data into a cluster, by the steps of `symphony-doctor join`."""

from __future__ import annotations

from collections.abc import Mapping

from msgspec.structs import replace

from symphony_doctor.changes.repairs.actions._shared import missing_parameters
from symphony_doctor.model.action import Action, ActionIO, ActionStep, Refusal
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.container_files import is_in_container
from symphony_doctor.model.finding import Risk
from symphony_doctor.safety.node_store import awaits_cluster_start
from symphony_doctor.safety.server_files import untested_version_refusal, versions_in


def _plan(parameters: Mapping[str, str], cluster: Cluster) -> tuple[ActionStep, ...] | Refusal:
    """Plan one step that joins all other nodes to the ``primary``, whose identity and data they get."""
    lacking = missing_parameters(parameters, "primary")
    if lacking:
        return Refusal(lacking)
    if any(map(is_in_container, cluster.nodes)):
        return Refusal("the doctor cannot join nodes in containers. Run the commands of the finding")
    if reason := untested_version_refusal(versions_in(cluster)):
        return Refusal(reason)
    primary = parameters["primary"]
    others = tuple(node.name for node in cluster.nodes if node.name != primary)
    primary_node = cluster.node(primary)
    if not others or primary_node is None:
        return Refusal(f"{primary} is not a node of a cluster with several nodes")
    step = ActionStep(
        action="cluster.join",
        parameters=(("nodes", ",".join((primary, *others))),),
        title=f"Join {', '.join(others)} to {primary}, and keep all its streams",
        where=", ".join((primary, *others)),
        changes=(
            f"all nodes get the identity and the data of {primary}; their old files are kept",
            "the join takes about a minute, and the nodes stop for some seconds of it",
            "without credentials, the system account gets a lasting signing key, with one more restart",
            "other accounts without credentials get a temporary signing key",
        ),
        risk=Risk.DISRUPTIVE,
    )
    has_system_login = any(login.means.is_system and login.failure is None for login in cluster.access)
    if has_system_login or not awaits_cluster_start(primary_node, cluster):
        return (step,)
    # the restart for the key loads the cluster block, and only the system account could have saved the memory before
    cost = f"{primary} serves nothing from that restart until the join ends, and its streams in memory become empty"
    return (replace(step, changes=(*step.changes, cost), risk=Risk.DESTRUCTIVE, confirm=primary),)


async def _apply(step: ActionStep, action_io: ActionIO) -> str:
    """Join the nodes of a step into a cluster that keeps the data of the first one."""
    action_io.began({"nodes": step["nodes"]})
    return await action_io.join(step["nodes"].split(","))


join = Action(
    name="cluster.join",
    title="Turn a single instance with data into a cluster",
    plan=_plan,
    apply=_apply,
    why_no_undo="use `join --undo` with the same nodes, the one with the data first",
    needs_quorum=False,
    repairs_identity=True,
    uses_all_accounts=True,
)
