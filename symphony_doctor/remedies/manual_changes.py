"""Steps for the changes of files that only a person may decide on. ``fix`` runs none of them.

They print scripts of ``scripts``, so checks contain no shell code.
"""

from __future__ import annotations

from msgspec.structs import replace

from symphony_doctor.model.command import path_argument
from symphony_doctor.model.steps import Argument, BackupLocation, NodePath, Run
from symphony_doctor.remedies.file_commands import ALL_LEVELS, script_command


def change_owner_like(model: str, tree: str, parent: str = "") -> Run:
    """Return the step that gives a ``tree``, and any ``parent`` without its content, to the owner of ``model``."""
    only_parent = (NodePath(parent), "0") if parent else ()
    return _run("change_owner", NodePath(model), *only_parent, NodePath(tree), ALL_LEVELS)


def copy_if_absent(backup: BackupLocation, store: str) -> Run:
    """Return the step that copies a store from its backup, unless the store exists."""
    return _run("copy_if_absent", backup, NodePath(store))


def remove_byte_order_mark(path: str) -> Run:
    """Return the step that removes the byte order mark from a file, and keeps the old file."""
    return _run("remove_byte_order_mark", NodePath(path), BackupLocation(path))


def remove_file(path: str) -> Run:
    """Return the step that removes a file."""
    return _run("remove_file", NodePath(path))


def restrict_file(real_path: str, new_owner: int | None) -> Run:
    """Return the step that gives a file on a node's host to any ``new_owner``, and closes it to other users."""
    owner = () if new_owner is None else (str(new_owner),)
    return replace(_run("restrict_file", path_argument(real_path), *owner), is_inside=True)


def _run(name: str, *arguments: Argument) -> Run:
    return Run((*script_command(name).printed, *arguments), as_root=True)
