"""The one repair that derives a node from its peers: stop it, change its broken parts, and start it again."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from symphony_doctor.model.cluster import Cluster, Node
from symphony_doctor.model.command import Operation
from symphony_doctor.model.evidence import Missing
from symphony_doctor.model.finding import Remedy, Risk
from symphony_doctor.model.rebuild import RebuildPart
from symphony_doctor.model.steps import AnyStep, DeriveConfiguration, Start, Stop, Wait
from symphony_doctor.model.units import unit_start
from symphony_doctor.model.words import first_few, join_names
from symphony_doctor.remedies.rebuild_data import data_repair, owner_repair, owners_after_stop
from symphony_doctor.remedies.rebuild_files import file_repair
from symphony_doctor.safety.file_damage import damage_of
from symphony_doctor.safety.lost_machines import is_needed_for_replacement, needs_replacement, peers_to_start_first
from symphony_doctor.safety.next_start import cannot_start
from symphony_doctor.safety.node_store import held_streams
from symphony_doctor.safety.only_copies import OnlyCopy, lost_with
from symphony_doctor.safety.prediction import Danger, PredictedLoss, Prediction
from symphony_doctor.safety.second_copies import second_copies
from symphony_doctor.safety.separation import separated_nodes
from symphony_doctor.safety.unit_faults import blocking_unit_fault

_FROM_FILES: Final = frozenset({Danger.STORE_CHANGE, Danger.RENAME, Danger.SEPARATION})
"""The dangers that do not apply after a rebuild, which restores the store directory, server name and identity."""


def rebuild(cluster: Cluster, node: Node) -> Remedy | None:
    """Return the remedy that repairs a node's damaged configuration files and data from its peers.

    Return ``None`` if nothing needs such a repair, or if it is not safe: a person must correct the node's unit first,
    a part cannot be repaired now, the peers cannot refill the node, or its start would still lose data.
    """
    if blocking_unit_fault(cluster, node):
        return None
    files = file_repair(cluster, node)
    data = data_repair(cluster, node)
    if not _has_feasible_work(files, data):
        return None
    if needs_replacement(cluster, node) or _start_loses_data(cluster, node, files, data):
        return None

    # A node keeps running if it must stay up until a lost machine is replaced, or if its server has never loaded the
    # faulty TLS files. Then its files are repaired without a stop, provided that the repair itself needs none.
    if _keeps_running(cluster, node) and not _needs_stop(files, data):
        return Remedy(_title(node, files, data), (*data.owners, *files.steps), Risk.DISRUPTIVE, rebuilds=node.name)
    return _rebuild_with_stop(cluster, node, files, data)


def _has_feasible_work(files: RebuildPart, data: RebuildPart) -> bool:
    """Tell whether a node's configuration ``files`` or its ``data`` need a repair, and neither repair is refused."""
    is_refused = files.refusal or data.refusal
    has_work = files.steps or data.steps or data.needs_start
    return bool(has_work) and not is_refused


def _needs_stop(files: RebuildPart, data: RebuildPart) -> bool:
    """Tell whether a repair changes a node's store, needs a start of its server, or loses something."""
    return bool(data.steps or data.needs_start or files.loss)


def _rebuild_with_stop(cluster: Cluster, node: Node, files: RebuildPart, data: RebuildPart) -> Remedy:
    """Return the remedy that stops a node, repairs its ``data`` and its configuration ``files``, and starts it.

    The configuration files are repaired last. If the rebuild is interrupted, they are still damaged, so the next
    diagnosis offers the rebuild again, and not a plain start. If other nodes must rejoin before this one, the start is
    left to the operator, with a note that names them.
    """
    late_owner_changes = _late_owner_changes(node)
    steps: list[AnyStep] = [*data.owners, Stop(node=node.name), *late_owner_changes, *data.steps, *files.steps]

    follow_ups: tuple[str, ...] = ()
    if earlier_peers := peers_to_start_first(cluster, node):
        follow_ups = (f"Start it only after {join_names(earlier_peers)}",)
    else:
        steps += _start_steps(cluster, node)

    title = _title(node, files, data)
    risk = Risk.DESTRUCTIVE if files.loss else Risk.DISRUPTIVE
    costs = tuple(cost for cost in (files.loss, _lost_with_disk(cluster, node)) if cost)
    return Remedy(title, tuple(steps), risk, rebuilds=node.name, follow_ups=follow_ups, costs=costs)


def _late_owner_changes(node: Node) -> Iterable[AnyStep]:
    """Return the steps that correct the owners of a node's files again after its stop.

    They are needed only if the server runs as another user than its unit names, because it then creates files with the
    wrong owner until it stops.
    """
    start = unit_start(node)
    return owners_after_stop(node) if start is not None and start.changes_user else ()


def _start_steps(cluster: Cluster, node: Node) -> list[AnyStep]:
    """Return the start of a rebuilt node and a wait for its health. The wait would never end with another node down."""
    steps: list[AnyStep] = [Start(node=node.name, is_prepared=True)]
    is_other_node_down = any(other.is_down for other in cluster.nodes if other is not node)
    if not is_other_node_down:
        steps.append(Wait(heading=f"Wait until {node.name} is healthy"))
    return steps


def _keeps_running(cluster: Cluster, node: Node) -> bool:
    """Tell whether the files of a node are repaired without a restart."""
    if is_needed_for_replacement(cluster, node) and node.name not in separated_nodes(cluster):
        # it may not stop before the lost machine is replaced, and that needs its files and restarts it
        return True
    # a server has not loaded TLS files with which it cannot start
    return node.is_up and cannot_start(node) and not damage_of(cluster, node)


def _lost_with_disk(cluster: Cluster, node: Node) -> str:
    """Return a sentence on the data that was lost with the store of a node that is down; empty if none was.

    These are the positions of consumers and the streams in memory that no other node has.
    """
    if not node.is_down or held_streams(node):
        return ""
    lost = [loss.words for loss in lost_with(cluster, Operation.REPLACE, (node.name,)) if isinstance(loss, OnlyCopy)]
    return f"No other node has {first_few(lost, 3)}" if lost else ""


def _title(node: Node, files: RebuildPart, data: RebuildPart) -> str:
    """Return the title of a rebuild, which names the repaired parts. Without any, it only changes owners."""
    names = join_names([*files.names, *data.names])
    if not names:
        verb = "start" if node.is_down else "restart"
        return f"{owner_repair(node).title}, and {verb} {node.name}"
    owner_clause = ", and give its data to the user that runs Symphony" if data.owners else ""
    return f"Rebuild {names} of {node.name} from its peers{owner_clause}"


def _start_loses_data(cluster: Cluster, node: Node, files: RebuildPart, data: RebuildPart) -> bool:
    """Tell whether the start of a node could destroy data, even after the repair of its ``files`` and its ``data``.

    The prediction is for the node as it is now, so the dangers that the repair removes are ignored. The repair can also
    add a danger: a new server name endangers the unreplicated streams that the node has under another node's name.
    """
    prediction = Prediction(cluster)
    if _changes_server_name(node, files):
        copies = second_copies(cluster, node, prediction.assignments)
        if isinstance(copies, Missing) or copies:
            return True

    removed_dangers = _dangers_removed_by_repair(cluster, node, files, data)
    risks = prediction.forecast(Operation.START, (node.name,)).risks
    are_all_removed = all(isinstance(risk, PredictedLoss) and risk.danger in removed_dangers for risk in risks)
    return not are_all_removed


def _changes_server_name(node: Node, files: RebuildPart) -> bool:
    """Tell whether the repair of a node's configuration ``files`` gives its server another name."""
    new_names = {step.server_name for step in files.steps if isinstance(step, DeriveConfiguration)}
    return bool(new_names - {node.peer_name})


def _dangers_removed_by_repair(cluster: Cluster, node: Node, files: RebuildPart, data: RebuildPart) -> set[Danger]:
    """Return the dangers of a node's start that no longer apply once its ``files`` and its ``data`` are repaired.

    The repair of damaged files restores the node's store directory, server name and identity. A repair that refills
    the node from its peers keeps it from leading a stream whose files it has lost.
    """
    dangers: set[Danger] = set()
    if files.steps and damage_of(cluster, node):
        dangers |= _FROM_FILES
    if data.refills:
        dangers |= {Danger.FILES_GONE, Danger.STORE_CHANGE, Danger.STORE_GONE}
    return dangers
