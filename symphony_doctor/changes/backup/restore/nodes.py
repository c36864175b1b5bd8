"""The configuration of a node from a backup: its identity, nats.config, includes, TLS files and the system account."""

from __future__ import annotations

import posixpath
from collections.abc import Mapping, Sequence
from enum import StrEnum
from pathlib import PurePosixPath
from typing import Final

from msgspec import Struct

from symphony_doctor.changes.nodes import files as node_files
from symphony_doctor.changes.nodes.shell import NodeShell
from symphony_doctor.common.errors import InputError, UsageError
from symphony_doctor.formats.backup_manifest import BadBackupError, SavedNode
from symphony_doctor.formats.nats.jwt import JwtError, decode
from symphony_doctor.formats.nats.jwt_change import issued_at
from symphony_doctor.model.command import doctor_command
from symphony_doctor.sources.backups import Backup
from symphony_doctor.sources.remote.host import split_location

OUTSIDE: Final = "restored-outside"
"""The folder for files that were not in the node's directory. The backup never chooses a path outside the target."""


class TargetFileState(StrEnum):
    """The state of a file in the target directory, compared with the saved file."""

    ABSENT = "absent"
    SAME = "same"
    NEWER = "newer"
    DIFFERENT = "different"


class FileDecision(Struct, frozen=True):
    """A file to restore. ``path`` is relative to the target, and ``origin`` was its path on the node."""

    path: str
    origin: str
    state: TargetFileState
    content: bytes

    @property
    def is_outside(self) -> bool:
        """Tell whether the file was outside the node's directory, so that the operator has to copy it there."""
        return self.path.startswith(f"{OUTSIDE}/")

    @property
    def changes(self) -> bool:
        """Tell whether the file is written."""
        return self.state in {TargetFileState.ABSENT, TargetFileState.DIFFERENT}

    def __repr__(self) -> str:
        """Return a representation without secrets."""
        return f"FileStep({self.path!r})"


def saved_node(backup: Backup, name: str) -> SavedNode:
    """Return a node whose files are in the backup. Raises ``UsageError`` or ``InputError``."""
    nodes = backup.manifest.nodes
    matches = [node for node in nodes if node.name == name]
    if not matches:
        names = ", ".join(node.name for node in nodes) or "none"
        raise UsageError(f"the backup has no node {name}. Its nodes: {names}")
    if not matches[0].files:
        others = ", ".join(node.name for node in nodes if node.files)
        advice = f". Restore {others}, then add {name} with {doctor_command('join')}" if others else ""
        raise InputError(f"the backup has no files of {name}{advice}")
    return matches[0]


def target_path(node: SavedNode, origin: str) -> str:
    """Return the path of a file relative to the target directory. It has no ``..``, whatever the manifest has.

    ``origin`` was its path on the saved node. A file from outside the node's directory goes below ``OUTSIDE``.
    """
    if "\0" in origin + node.directory:
        raise BadBackupError(f"the backup has an invalid path for {node.name}")
    directory = PurePosixPath(posixpath.normpath(posixpath.join("/", node.directory)))
    path = PurePosixPath(posixpath.normpath(posixpath.join(directory, origin)))
    if path != directory and path.is_relative_to(directory):
        return str(path.relative_to(directory))
    return posixpath.join(OUTSIDE, *path.parts[1:])


async def plan_files(
    backup: Backup, node: SavedNode, content_by_member: Mapping[str, bytes], shell: NodeShell
) -> list[FileDecision]:
    """Return a step for each saved file of a node, with the path to restore it to and the state of that path.

    The files go to the node directory of ``shell``. ``content_by_member`` has their decrypted content. A further
    step is for the system account's JWT, if the backup has it. Raises ``NodeFailed``.
    """
    steps = {}
    for file in node.files:
        path = target_path(node, file.origin)
        content = content_by_member[file.member]
        # these two belong in the node's directory, even if a container had them mounted elsewhere
        is_main_config = file.role in {"nats.config", "symphony.config"}
        if is_main_config and path.startswith(f"{OUTSIDE}/"):
            path = file.role
        existing = await shell.read(shell.path(path))
        steps[path] = FileDecision(path, file.origin, _compare_content(existing, content), content)
    if jwt_step := await _plan_system_jwt(backup, node, shell):
        steps[jwt_step.path] = jwt_step
    return list(steps.values())


async def _plan_system_jwt(backup: Backup, node: SavedNode, shell: NodeShell) -> FileDecision | None:
    """Return the step that writes the system account's saved JWT to a node's resolver directory.

    The node needs it because nats.config preloads only the first JWT of that account, which lacks the signing keys
    of later credentials. A newer JWT in the directory stays. Return ``None`` if the backup lacks the JWT or the
    directory's path.
    """
    system_accounts = [account for account in backup.manifest.accounts if account.id == backup.manifest.system_account]
    _, resolver_directory = split_location(node.resolver_directory)
    if not system_accounts or not resolver_directory:
        return None
    system = system_accounts[0]
    if system.jwt is None:
        return None
    origin = f"{resolver_directory}/{system.id}.jwt"
    content = backup.read(system.jwt).strip()
    path = target_path(node, origin)
    existing = await shell.read(shell.path(path))
    if existing and _is_newer_jwt(existing, content):
        return FileDecision(path, origin, TargetFileState.NEWER, content)
    return FileDecision(path, origin, _compare_content(existing, content), content)


def _compare_content(existing: bytes | None, saved: bytes) -> TargetFileState:
    if existing is None:
        return TargetFileState.ABSENT
    return TargetFileState.SAME if existing == saved else TargetFileState.DIFFERENT


def _is_newer_jwt(existing: bytes, saved: bytes) -> bool:
    try:
        return issued_at(decode(existing)) > issued_at(decode(saved))
    except JwtError:
        return False


async def write_files(steps: Sequence[FileDecision], shell: NodeShell, suffix: str) -> None:
    """Write the files that are absent or different. A replaced file is kept with the suffix. Raises ``NodeFailed``."""
    to_write = [step for step in steps if step.changes]
    folders = {shell.path(posixpath.dirname(step.path)) for step in to_write}
    await node_files.make_directories(shell, *sorted({shell.directory, *folders}))
    for step in to_write:
        path = shell.path(step.path)
        await node_files.write(shell, path, step.content, path + suffix)
