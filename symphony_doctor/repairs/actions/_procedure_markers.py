"""Marks the nodes to which a procedure copies a store, from its first change until their files are complete."""

from __future__ import annotations

import posixpath
from collections.abc import Iterable, Sequence

from symphony_doctor.model.action import ActionIO
from symphony_doctor.model.cluster import Node
from symphony_doctor.model.steps import Aside, CopyFiles, MakeDirectory, Move, MoveTorn, Restart, Start, Stop
from symphony_doctor.operations import copy_marker
from symphony_doctor.operations.copy_marker import Marker
from symphony_doctor.repairs.actions._procedure_steps import Executable, changed_node, marked_path, shell_of_node
from symphony_doctor.safety.node_store import has_vanished_store


async def plan_markers(steps: Sequence[Executable], action_io: ActionIO) -> tuple[Marker, ...]:
    """Return a marker for each node that gets the whole store of another one."""
    copies = [step for step in steps if isinstance(step, CopyFiles)]
    # by node, the former store_dir from which it gets its own streams back
    backups = {copy.to: copy.path for copy in copies if copy.members and isinstance(copy.path, Aside)}
    markers = []
    for copy in copies:
        is_whole_store = not copy.members and posixpath.basename(marked_path(copy.path)) == "jetstream"
        if not is_whole_store or copy.to == copy.node:
            continue
        shell = shell_of_node(action_io, copy.to)
        store_dir = posixpath.dirname(shell.path(marked_path(copy.target, action_io.mark)))
        backup = backups.get(copy.to)
        replaced_store = shell.path(f"{backup.marked(action_io.mark)}/jetstream") if backup else ""
        markers.append(await copy_marker.prepare(shell, store_dir, replaced_store))
    return tuple(markers)


def first_change(steps: Sequence[Executable], node: Node | None) -> int | None:
    """Return the index of the step before which a node is marked: the first that creates, moves or copies a directory.

    If its store has vanished, it is the stop of the node. After that, it would look like any blank node.
    """
    for index, step in enumerate(steps):
        if isinstance(step, Stop) and node is not None and step.node == node.name and has_vanished_store(node):
            return index
        if isinstance(step, MakeDirectory | Move | MoveTorn | CopyFiles):
            return index
    return None


def last_change(steps: Sequence[Executable], name: str) -> int:
    """Return the index of the step that completes the files of a marked node: its last one other than a start."""
    own_steps = [index for index, step in enumerate(steps) if changed_node(step) == name]
    return max(index for index in own_steps if not isinstance(steps[index], Start | Restart))


async def write_markers(markers: Iterable[Marker], action_io: ActionIO) -> None:
    """Write each marker on its node."""
    for marker in markers:
        await copy_marker.write(shell_of_node(action_io, marker.node), marker)


async def remove_markers(markers: Iterable[Marker], action_io: ActionIO) -> None:
    """Remove each marker from its node."""
    for marker in markers:
        await copy_marker.remove(shell_of_node(action_io, marker.node), marker)
