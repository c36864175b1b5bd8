"""The actions that bring streams into the cluster through restore points (DL001, DL009)."""

from __future__ import annotations

from collections.abc import Mapping
from itertools import chain
from typing import Final, cast

from symphony_doctor.changes.repairs.step_io import StepIO
from symphony_doctor.model.action import Action, ActionIO, ActionStep, Refusal, RepairFailed
from symphony_doctor.model.cluster import Cluster, Node
from symphony_doctor.model.command import Operation
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.finding import Risk
from symphony_doctor.model.lookup import node_of
from symphony_doctor.model.offers import node_options
from symphony_doctor.model.words import join_names
from symphony_doctor.safety.gate import NODE_DOWN, Gate
from symphony_doctor.safety.next_start import cannot_start, lacks_jetstream
from symphony_doctor.safety.only_copies import DataPlacement, OnlyCopy
from symphony_doctor.safety.prediction import Danger, PredictedLoss, Prediction
from symphony_doctor.safety.refusal import describe_risk, refusal
from symphony_doctor.safety.server_files import untested_version_refusal, versions_in

_RESTORE_CHANGES: Final = (
    "restore the most complete copy of each deleted stream, with its consumers, and rebuild its mirrors",
    "an empty stream of that name is replaced; one with other messages only if you confirm its name",
    "a kept copy is removed once the cluster has its data",
    "accounts without credentials get a temporary signing key",
)
_NO_QUORUM: Final = Refusal("the meta group has no quorum. Start the nodes that are down first", NODE_DOWN)


def _nodes_with_points(cluster: Cluster) -> list[Node]:
    return [node for node in cluster.nodes if isinstance(node.store, Seen) and node.store.value.restore_points]


def _names_with_points(cluster: Cluster) -> str:
    return ", ".join(node.name for node in _nodes_with_points(cluster))


def _plan_comparison(_: Mapping[str, str], cluster: Cluster) -> tuple[ActionStep, ...] | Refusal:
    """Plan to compare all restore points with the stores. That needs a quorum, and the nodes of the points must run."""
    if not Gate(cluster).has_quorum:
        return _NO_QUORUM
    if stopped := [node.name for node in _nodes_with_points(cluster) if node.is_down]:
        return Refusal(f"the comparison follows the next start of {join_names(stopped)}")
    changes = ("wait until a server would have deleted unknown streams", "remove the copies whose data is still there")
    return (ActionStep(compare.name, (), compare.title, _names_with_points(cluster), changes, Risk.SAFE),)


async def _compare(_: ActionStep, action_io: ActionIO) -> str:
    action_io.began({})
    if remaining := await cast("StepIO", action_io).compare_restore_points():
        raise RepairFailed(f"a restore point stays on {join_names(remaining)}")
    return "nothing is missing, so the restore points were removed"


def _plan_restore(_: Mapping[str, str], cluster: Cluster) -> tuple[ActionStep, ...] | Refusal:
    """Plan to restore the streams in all restore points. Refuse while a store still has unassigned streams."""
    if not Gate(cluster).has_quorum:
        return _NO_QUORUM
    if unassigned_by_node := Prediction(cluster).unassigned:
        return Refusal(
            f"the store of {join_names(sorted(unassigned_by_node))} can have a more complete copy. Repair DL001 first",
            frozenset({("DL001", "")}),
        )
    return (
        ActionStep(restore.name, (), restore.title, _names_with_points(cluster), _RESTORE_CHANGES, Risk.DISRUPTIVE),
    )


def _plan_adoption(_: Mapping[str, str], cluster: Cluster) -> tuple[ActionStep, ...] | Refusal:
    """Plan to bring the streams into the cluster that nodes have on disk, but that the meta group does not know.

    The step stops these nodes, copies the streams to restore points, starts the nodes, and restores the streams.
    It also starts the other nodes that are down, because the restore needs a quorum.
    """
    prediction = Prediction(cluster)
    nodes_with_streams = sorted(prediction.unassigned)
    if unfit := [name for name in nodes_with_streams if not _can_serve_streams(node_of(cluster, name))]:
        return Refusal(f"with the present nats.config, JetStream would not start on {join_names(unfit)}")
    nodes_to_start = [*nodes_with_streams, *_other_startable_nodes(cluster, nodes_with_streams)]
    if len(_running_names(cluster).union(nodes_to_start)) < cluster.majority:
        return Refusal(f"too few nodes can be started from here for a quorum. Use {node_options()}")
    if reason := untested_version_refusal(versions_in(cluster)):
        return Refusal(reason)
    if reason := _why_start_loses_more(prediction, nodes_to_start):
        return Refusal(reason)
    return (_adoption_step(cluster, nodes_with_streams, nodes_to_start),)


def _running_names(cluster: Cluster) -> set[str]:
    return {node.name for node in cluster.nodes if node.is_up}


def _other_startable_nodes(cluster: Cluster, excluded: list[str]) -> list[str]:
    """Return the nodes that are down and would start with JetStream, except the ``excluded`` ones."""
    other_nodes = [node for node in cluster.nodes if node.name not in excluded]
    return [node.name for node in other_nodes if node.is_down and _can_serve_streams(node)]


def _adoption_step(cluster: Cluster, nodes_with_streams: list[str], nodes_to_start: list[str]) -> ActionStep:
    """Return the step that stops the nodes whose streams the meta group does not know, and restores these streams.

    If one of the stops loses the only replica of some data, the step is destructive. The operator must then confirm it
    with the name of a node.
    """
    running = _running_names(cluster)
    stops = [(Operation.STOP, name) for name in nodes_with_streams if name in running]
    losses = DataPlacement(cluster).lost_in_turn(stops)
    is_destructive = any(isinstance(loss, OnlyCopy) for loss in losses)
    loss_lines = (f"loses {loss.words}" if isinstance(loss, OnlyCopy) else describe_risk(loss) for loss in losses)
    return ActionStep(
        action=adopt.name,
        parameters=(("nodes", ",".join(nodes_to_start)),),
        title=adopt.title,
        where=", ".join(nodes_to_start),
        changes=(*_describe_adoption(cluster, nodes_with_streams, nodes_to_start), *loss_lines),
        risk=Risk.DESTRUCTIVE if is_destructive else Risk.DISRUPTIVE,
        confirm=nodes_with_streams[0] if is_destructive else "",
    )


def _describe_adoption(cluster: Cluster, nodes_to_stop: list[str], nodes_to_start: list[str]) -> tuple[str, ...]:
    """Return the lines of a plan that tell the operator how streams are adopted, and whether the quorum is lost."""
    has_quorum_meanwhile = len(_running_names(cluster).difference(nodes_to_stop)) >= cluster.majority
    outage = "" if has_quorum_meanwhile else "; the cluster has no quorum meanwhile"
    started_names = join_names(nodes_to_start)
    return (
        f"check that the streams can be restored, and stop {join_names(nodes_to_stop)}{outage}",
        "copy the streams to a restore point in store_dir; those that differ between the nodes leave the store",
        f"start {started_names}; the streams are unavailable for about a minute, and the servers delete them",
        *_RESTORE_CHANGES,
        "without credentials, the system account gets a lasting signing key",
    )


def _can_serve_streams(node: Node) -> bool:
    return isinstance(node.nats_config, Seen) and not cannot_start(node) and not lacks_jetstream(node)


def _why_start_loses_more(prediction: Prediction, names: list[str]) -> str:
    """Return why the start of some nodes would lose more than the unassigned streams; empty if it would not."""
    unassigned_streams = set(chain.from_iterable(prediction.unassigned.values()))
    for risk in prediction.forecast(Operation.START, names).risks:
        if not isinstance(risk, PredictedLoss):
            continue
        is_deletion = risk.danger in {Danger.UNASSIGNED, Danger.EMPTY_MAJORITY, Danger.RENAME}
        is_restored_afterwards = is_deletion and unassigned_streams.issuperset(risk.streams)
        if not is_restored_afterwards:
            return refusal(Operation.START, risk)
    return ""


async def _restore(step: ActionStep, action_io: ActionIO) -> str:
    action_io.began({})
    return await cast("StepIO", action_io).restore_streams(step.stops)


compare = Action(
    name="stream.compare-kept",
    title="Compare the restore points with the stores",
    plan=_plan_comparison,
    apply=_compare,
    why_no_undo="it removes only copies of data that the cluster has",
    needs_quorum=False,
)

restore = Action(
    name="stream.restore-kept",
    title="Restore the streams that the doctor has kept",
    plan=_plan_restore,
    apply=_restore,
    why_no_undo="an undo would delete the only copy of the streams",
    needs_quorum=False,
    uses_all_accounts=True,
    reveals_faults=True,
)

adopt = Action(
    name="stream.adopt",
    title="Keep the streams that the meta group does not know, and restore them into the cluster",
    plan=_plan_adoption,
    apply=_restore,
    why_no_undo=restore.why_no_undo,
    needs_quorum=False,
    uses_all_accounts=True,
    reveals_faults=True,
    stops_are_gated=True,
)
