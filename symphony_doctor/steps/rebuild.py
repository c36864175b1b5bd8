"""The one repair that derives a node from its peers: stop it, change its broken parts, and start it again."""

from __future__ import annotations

from typing import Final

from symphony_doctor.model.cluster import Cluster, Node
from symphony_doctor.model.command import Operation
from symphony_doctor.model.evidence import Missing
from symphony_doctor.model.finding import Remedy, Risk
from symphony_doctor.model.rebuild import Part
from symphony_doctor.model.steps import AnyStep, DeriveConfiguration, Start, Stop, Wait
from symphony_doctor.model.units import unit_start
from symphony_doctor.model.words import first_few, join_names
from symphony_doctor.safety.file_damage import damage_of
from symphony_doctor.safety.lost_machines import is_needed_for_replacement, needs_replacement, peers_to_start_first
from symphony_doctor.safety.next_start import cannot_start
from symphony_doctor.safety.node_store import held_streams
from symphony_doctor.safety.only_copies import OnlyCopy, lost_with
from symphony_doctor.safety.prediction import Danger, Loss, Prediction
from symphony_doctor.safety.second_copies import second_copies
from symphony_doctor.safety.unit_faults import unit_obstacle
from symphony_doctor.steps.rebuild_data import data_repair, owner_repair, owners_after_stop
from symphony_doctor.steps.rebuild_files import file_repair

_FROM_FILES: Final = frozenset({Danger.STORE_CHANGE, Danger.RENAME, Danger.SEPARATION})
"""The dangers that do not apply after a rebuild, which restores the store directory, server name and identity."""


def rebuild(cluster: Cluster, node: Node) -> Remedy | None:
    """Return the repair of everything on a node that its peers know; ``None`` if there is nothing, or an obstacle."""
    if unit_obstacle(cluster, node):
        return None
    files = file_repair(cluster, node)
    data = data_repair(cluster, node)
    if files.obstacle or data.obstacle or not (files.steps or data.steps or data.needs_start):
        return None
    if needs_replacement(cluster, node) or _start_loses_data(cluster, node, files, data):
        return None
    if _keeps_running(cluster, node) and not (data.steps or data.needs_start or files.loss):
        return Remedy(_title(node, files, data), (*data.owners, *files.steps), Risk.DISRUPTIVE, rebuilds=node.name)
    start = unit_start(node)
    late_owners = owners_after_stop(node) if start is not None and start.changes_user else ()
    # the files come last, so that an interrupted rebuild is offered again instead of a plain start
    steps: list[AnyStep] = [*data.owners, Stop(node=node.name), *late_owners, *data.steps, *files.steps]
    earlier = peers_to_start_first(cluster, node)
    if not earlier:
        steps.append(Start(node=node.name, is_prepared=True))
    # no wait would end while this node or another one stays down
    if not earlier and not any(other.is_down for other in cluster.nodes if other is not node):
        steps.append(Wait(heading=f"Wait until {node.name} is healthy"))
    return Remedy(
        _title(node, files, data),
        tuple(steps),
        Risk.DESTRUCTIVE if files.loss else Risk.DISRUPTIVE,
        rebuilds=node.name,
        follow_ups=(f"Start it only after {join_names(earlier)}",) if earlier else (),
        costs=tuple(filter(None, (files.loss, _lost_with_disk(cluster, node)))),
    )


def _keeps_running(cluster: Cluster, node: Node) -> bool:
    """Tell whether the files of a node are repaired without a restart."""
    if is_needed_for_replacement(cluster, node):
        # it may not stop before the lost machine is replaced, and that needs its files and restarts it
        return True
    # a server has not loaded TLS files with which it cannot start
    return node.is_up and cannot_start(node) and not damage_of(cluster, node)


def _lost_with_disk(cluster: Cluster, node: Node) -> str:
    """Name the positions of consumers and the streams in memory that only a node without a store had."""
    if not node.is_down or held_streams(node):
        return ""
    lost = [loss.words for loss in lost_with(cluster, Operation.REPLACE, (node.name,)) if isinstance(loss, OnlyCopy)]
    return f"No other node has {first_few(lost, 3)}" if lost else ""


def _title(node: Node, files: Part, data: Part) -> str:
    names = join_names([*files.names, *data.names])
    if not names:
        return f"{owner_repair(node).title}, and {'start' if node.is_down else 'restart'} {node.name}"
    owner = ", and give its data to the user that runs Symphony" if data.owners else ""
    return f"Rebuild {names} of {node.name} from its peers{owner}"


def _start_loses_data(cluster: Cluster, node: Node, files: Part, data: Part) -> bool:
    """Tell whether the start of a node would destroy data, even after the rebuild."""
    prediction = Prediction(cluster)
    new_names = {step.server_name for step in files.steps if isinstance(step, DeriveConfiguration)}
    is_renamed = bool(new_names - {node.peer_name})
    if is_renamed:
        copies = second_copies(cluster, node, prediction.assignments)
        if isinstance(copies, Missing) or copies:
            return True
    removed = _FROM_FILES if files.steps and damage_of(cluster, node) else frozenset()
    removed |= {Danger.FILES_GONE, Danger.STORE_CHANGE, Danger.STORE_GONE} if data.refills else set()
    risks = prediction.forecast(Operation.START, (node.name,)).risks
    return any(not isinstance(risk, Loss) or risk.danger not in removed for risk in risks)
