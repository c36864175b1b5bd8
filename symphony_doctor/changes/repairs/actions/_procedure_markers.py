"""Puts a marker file on each node to which a procedure copies a store, until that node's files are complete."""

from __future__ import annotations

import posixpath
from collections.abc import Iterable, Sequence

from symphony_doctor.changes.nodes import copy_marker
from symphony_doctor.changes.nodes.copy_marker import CopyMarker
from symphony_doctor.changes.repairs.actions._procedure_steps import (
    ExecutableStep,
    changed_node,
    path_as_text,
    shell_of_node,
)
from symphony_doctor.model.action import ActionIO
from symphony_doctor.model.cluster import Node
from symphony_doctor.model.steps import BackupLocation, CopyFiles, MakeDirectory, Move, MoveTorn, Restart, Start, Stop
from symphony_doctor.safety.node_store import has_vanished_store


async def plan_markers(steps: Sequence[ExecutableStep], action_io: ActionIO) -> tuple[CopyMarker, ...]:
    """Return a marker, not yet written, for each node to which the steps copy the whole store of another node.

    The marker is a file that keeps the doctor from starting the node until its copy is complete. If the node afterwards
    gets streams back from the backup of its former store, the marker contains the path of that store.
    """
    copies = [step for step in steps if isinstance(step, CopyFiles)]
    backup_by_node = _backups_to_restore_from(copies)
    step_id = action_io.mark
    markers = []
    for copy in filter(_copies_store_to_other_node, copies):
        shell = shell_of_node(action_io, copy.to)
        target_store = shell.path(path_as_text(copy.target, step_id))
        backup = backup_by_node.get(copy.to)
        replaced_store = shell.path(f"{backup.marked(step_id)}/jetstream") if backup else ""
        markers.append(await copy_marker.prepare(shell, posixpath.dirname(target_store), replaced_store))
    return tuple(markers)


def _backups_to_restore_from(copies: Iterable[CopyFiles]) -> dict[str, BackupLocation]:
    """Return, by node, the backup of its former store_dir from which a step copies single streams back to it."""
    return {copy.to: copy.path for copy in copies if copy.members and isinstance(copy.path, BackupLocation)}


def _copies_store_to_other_node(copy: CopyFiles) -> bool:
    """Tell whether a step copies a whole ``jetstream`` directory from one node to another."""
    is_whole_store = not copy.members and posixpath.basename(path_as_text(copy.path)) == "jetstream"
    return is_whole_store and copy.node != copy.to


def first_change_index(steps: Sequence[ExecutableStep], node: Node | None) -> int | None:
    """Return the index of the step before which a node must get its marker; ``None`` if there is none.

    That is the first step that creates, moves or copies a directory. If the node's store has vanished, it can already
    be the node's stop: after that, the node would look like any blank node.
    """
    for index, step in enumerate(steps):
        if isinstance(step, Stop) and node is not None and step.node == node.name and has_vanished_store(node):
            return index
        if isinstance(step, MakeDirectory | Move | MoveTorn | CopyFiles):
            return index
    return None


def last_change_index(steps: Sequence[ExecutableStep], name: str) -> int:
    """Return the index of the step after which a node loses its marker: its last step other than a start."""
    own_steps = [index for index, step in enumerate(steps) if changed_node(step) == name]
    return max(index for index in own_steps if not isinstance(steps[index], Start | Restart))


async def write_markers(markers: Iterable[CopyMarker], action_io: ActionIO) -> None:
    """Write each marker on its node."""
    for marker in markers:
        await copy_marker.write(shell_of_node(action_io, marker.node), marker)


async def remove_markers(markers: Iterable[CopyMarker], action_io: ActionIO) -> None:
    """Remove each marker from its node."""
    for marker in markers:
        await copy_marker.remove(shell_of_node(action_io, marker.node), marker)
