"""The work of a procedure on the nodes: prepare its files, execute single steps, and restore the replaced paths."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Mapping, Sequence
from pathlib import PurePosixPath
from typing import TypeAlias, assert_never, cast

from msgspec import Struct

from symphony_doctor.changes.derivation.rebuilding import derive_files
from symphony_doctor.changes.derivation.tls_files import copies_like
from symphony_doctor.changes.nodes import files as node_files
from symphony_doctor.changes.nodes.owners import change_owner
from symphony_doctor.changes.nodes.shell import NodeShell
from symphony_doctor.changes.repairs.actions._config_edits import edited
from symphony_doctor.common.errors import DoctorError
from symphony_doctor.model.action import (
    ActionIO,
    NodeControl,
    RepairFailed,
    RepairRefused,
)
from symphony_doctor.model.plan import UNNUMBERED
from symphony_doctor.model.steps import (
    BackupLocation,
    ChangeOwner,
    CopyConfiguration,
    CopyFiles,
    DeriveConfiguration,
    Edit,
    MakeDirectory,
    Move,
    MoveAside,
    MoveTorn,
    Pause,
    Restart,
    Start,
    Stop,
    Wait,
)
from symphony_doctor.remedies.file_commands import EVERY_ENTRY, backup_path_of_copy, may_replace

ExecutableStep: TypeAlias = (
    Stop | Start | Restart | Move | MoveAside | MakeDirectory | CopyFiles | CopyConfiguration | Edit | Wait | Pause
    | DeriveConfiguration | MoveTorn | ChangeOwner
)  # fmt: skip

Contents: TypeAlias = Mapping[str, bytes | node_files.FileCopy]
"""The files that a step writes, by path."""


class ReplacedPath(Struct, frozen=True):
    """A ``path`` that a procedure replaces, and its backup ``kept``. With ``is_new``, the path did not exist."""

    node: str
    path: str
    kept: str
    is_new: bool = False


def path_as_text(path: str | BackupLocation, step_id: str = UNNUMBERED) -> str:
    """Return a path as text. The name of a backup (``BackupLocation``) includes the id of the step that makes it."""
    return path.marked(step_id) if isinstance(path, BackupLocation) else path


def changed_node(step: ExecutableStep) -> str:
    """Return the node that a step changes, which for a copy is its target; empty if the step has no node."""
    if isinstance(step, CopyFiles):
        return step.to
    return step.node or ""


async def compose_contents(steps: Sequence[ExecutableStep], action_io: ActionIO) -> list[Contents]:
    """Compute the files that each step will write, by path, without writing any. Raises ``RepairRefused``.

    Only steps that copy, derive or edit a configuration have files. An edit builds on the result of the earlier steps.
    """
    nodes_with_new_identity = frozenset(step.node or "" for step in steps if isinstance(step, CopyConfiguration))
    files_of_steps = []
    # by node and path, the content that the steps so far will have written
    latest_contents: dict[tuple[str | None, str], bytes] = {}
    for step in steps:
        files = await _compose_files(step, action_io, nodes_with_new_identity, latest_contents)
        files_of_steps.append(files)
        for path, content in files.items():
            if isinstance(content, bytes):
                latest_contents[step.node, path] = content
    return files_of_steps


async def _compose_files(
    step: ExecutableStep,
    action_io: ActionIO,
    nodes_with_new_identity: frozenset[str],
    latest_contents: Mapping[tuple[str | None, str], bytes],
) -> Contents:
    """Return the files that a step will write, by path; none unless it copies, derives or edits a configuration."""
    if isinstance(step, CopyConfiguration):
        return await _copied_configuration(step, action_io, nodes_with_new_identity)
    if isinstance(step, DeriveConfiguration):
        derived_files = await derive_files(step, action_io.node)
        return {file.path: file.content for file in derived_files}
    if isinstance(step, Edit):
        return await _edited_file(step, action_io, latest_contents)
    return {}


async def _copied_configuration(
    step: CopyConfiguration, action_io: ActionIO, nodes_with_new_identity: frozenset[str]
) -> Contents:
    """Return the configuration files that a node gets from the step's source node, and the TLS files they need."""
    configuration = await action_io.configuration(step.node or "", step.source, nodes_with_new_identity)
    target_shell = shell_of_node(action_io, step.node)
    source_shell = shell_of_node(action_io, step.source)
    tls_copies = await copies_like(source_shell, target_shell, configuration)
    return {**configuration, **{copy.path: copy for copy in tls_copies}}


async def _edited_file(
    step: Edit, action_io: ActionIO, latest_contents: Mapping[tuple[str | None, str], bytes]
) -> Contents:
    """Return the path and the new content of the file that a step edits; nothing if the step specifies no change.

    ``latest_contents`` has what earlier steps will have written, by node and path. The edit builds on that, or else on
    the file on disk. Raises ``RepairRefused`` if the file is missing, or if the edit would change nothing.
    """
    if step.change is None:
        return {}
    node = action_io.node(step.node or "")
    path = node.path(step.files[0])
    old_content = latest_contents.get((step.node, path)) or await node.read(path)
    if old_content is None:
        raise RepairRefused(f"{path} no longer exists")
    new_content = edited(old_content, path, step.change)
    if new_content == old_content:
        raise RepairRefused(f"the edit of {step.change.key} would not change {path} on {step.node}")
    return {path: new_content}


async def paths_to_replace(
    steps: Sequence[ExecutableStep], files_of_steps: Iterable[Contents], action_io: ActionIO
) -> tuple[ReplacedPath, ...]:
    """Return the paths that a procedure will move, write or copy to, with their backups, for its undo.

    ``files_of_steps`` has the files that each step writes, by path. If several steps change one path on a host, the
    first one counts.
    """
    # by host and path
    replaced: dict[tuple[str, str], ReplacedPath] = {}
    for step, files in zip(steps, files_of_steps, strict=True):
        name = changed_node(step)
        if isinstance(step, Move):
            moved = await _replaced_by_move(step, steps, action_io)
            replaced.setdefault((action_io.node(name).host, moved.path), moved)
        for path, backup in _backup_paths(step, files, action_io).items():
            node = action_io.node(name)
            is_recorded = any((node.host, covering) in replaced for covering in _covering_paths(step, path))
            if not is_recorded:
                is_new = not await node.exists(path)
                replaced[node.host, path] = ReplacedPath(name, path, kept=backup, is_new=is_new)
    return tuple(replaced.values())


async def _replaced_by_move(step: Move, all_steps: Sequence[ExecutableStep], action_io: ActionIO) -> ReplacedPath:
    """Return the undo record of a move: the path that is moved away, with the move's target as its backup.

    A procedure can create a missing directory only so that its move succeeds. That directory belongs to root, so it
    is recorded as new, and an undo does not bring it back.
    """
    name = changed_node(step)
    node = action_io.node(name)
    path = node.path(step.path)
    is_new = MakeDirectory(step.path, node=name) in all_steps and not await node.exists(path)
    target = node.path(path_as_text(step.target, action_io.mark))
    return ReplacedPath(name, path, kept=target, is_new=is_new)


def _backup_paths(step: ExecutableStep, files: Contents, action_io: ActionIO) -> Mapping[str, str]:
    """Map each path that a step copies to, or each of the ``files`` that it writes, to the path of its backup."""
    if isinstance(step, CopyFiles):
        return _replaced_by_copy(step, action_io)
    return {path: f"{path}.before-{action_io.mark}" for path in files}


def _covering_paths(step: ExecutableStep, path: str) -> list[str]:
    """Return the paths whose undo would also undo what a step writes to ``path``.

    That is the path itself. If the step copies single members into a directory, each parent directory counts too.
    """
    if isinstance(step, CopyFiles) and step.members:
        return [path, *map(str, PurePosixPath(path).parents)]
    return [path]


def _replaced_by_copy(step: CopyFiles, action_io: ActionIO) -> dict[str, str]:
    """Return the backup of each path that a copy replaces."""
    node = action_io.node(step.to)
    target = node.path(path_as_text(step.target, action_io.mark))
    if step.members in {(), EVERY_ENTRY}:
        return {target: backup_path_of_copy(target, (), action_io.mark)}
    backup_directory = backup_path_of_copy(target, step.members, action_io.mark)
    return {node.path(f"{target}/{member}"): node.path(f"{backup_directory}/{member}") for member in step.members}


def shell_of_node(action_io: ActionIO, name: str | None) -> NodeShell:
    """Return the shell of a node, for the operations that the public ``NodeControl`` does not have."""
    return cast("NodeShell", action_io.node(name or ""))


async def execute_step(step: ExecutableStep, files: Contents, action_io: ActionIO, awaited_node: str = "") -> None:
    """Execute one typed step of a procedure on its node.

    ``files`` are the contents that were composed for a step that writes configuration files. A ``Wait`` step waits
    until the ``awaited_node`` is healthy, or the whole cluster if no node is named.
    """
    if isinstance(step, Wait):
        await action_io.until_healthy(step.codes.split(","), step.minutes * 60.0, awaited_node)
        return
    if isinstance(step, Pause):
        await asyncio.sleep(step.seconds)
        return
    node = action_io.node(step.node or "")
    shell = shell_of_node(action_io, step.node)
    match step:
        case Stop() | Start() | Restart():
            await _control_service(node, step)
        case Move():
            target = node.path(path_as_text(step.target, action_io.mark))
            await node_files.move(shell, node.path(step.path), target, is_moved=isinstance(step.target, BackupLocation))
        case MoveTorn():
            target = node.path(step.target.marked(action_io.mark))
            await node_files.move_existing(shell, node.path(step.store), target, step.parts)
        case ChangeOwner():
            await change_owner(node, step)
        case MakeDirectory():
            await node_files.make_plain_directory(shell, node.path(step.path))
        case CopyFiles():
            await _copy(step, action_io)
        case CopyConfiguration() | DeriveConfiguration() | Edit():
            await _write(shell, files, action_io.mark)
        case _:
            assert_never(step)


async def _write(shell: NodeShell, files: Contents, step_id: str) -> None:
    """Write composed files to a node. Each old file stays beside the new one, with the step's id in its name."""
    for path, content in files.items():
        backup_path = f"{path}.before-{step_id}"
        if isinstance(content, bytes):
            await node_files.write(shell, path, content, backup_path)
        else:
            await node_files.install(shell, content, backup_path)


async def _control_service(node: NodeControl, step: Stop | Start | Restart) -> None:
    """Stop or start a node. A restart is a stop followed by a start."""
    if isinstance(step, Stop | Restart):
        await node.control("stop")
    if isinstance(step, Start | Restart):
        await node.control("start")


async def _copy(step: CopyFiles, action_io: ActionIO) -> None:
    """Copy a directory, or only some ``members`` of it, to a node."""
    source = shell_of_node(action_io, step.node)
    receiver = shell_of_node(action_io, step.to)
    path = source.path(path_as_text(step.path, action_io.mark))
    target = receiver.path(path_as_text(step.target, action_io.mark))
    backup_path = backup_path_of_copy(target, step.members, action_io.mark) if may_replace(step) else ""
    await node_files.copy(source, path, receiver, target, members=step.members, kept=backup_path)


async def restore_paths(
    replaced: Sequence[ReplacedPath], action_io: ActionIO, *, stop: Iterable[str], start: Iterable[str]
) -> None:
    """Stop some nodes, restore the replaced paths in reverse order, and start some nodes.

    A start that fails does not prevent the others. It raises ``RepairFailed`` at the end.
    """
    for name in stop:
        await action_io.node(name).control("stop")
    for entry in reversed(replaced):
        await action_io.node(entry.node).put_back(entry.path, entry.kept, is_new=entry.is_new)
    failures = []
    for name in start:
        try:
            await action_io.node(name).control("start")
        except DoctorError as error:
            failures.append(str(error))
    if failures:
        raise RepairFailed(f"all files were restored, but {'; '.join(failures)}")
