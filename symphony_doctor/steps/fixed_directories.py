"""The commands for a fixed directory: a symbolic link or a mount point. It stays in place, and its content moves.

A renamed link would leave its data behind, and a mount point cannot be renamed. The rules of ``file_commands`` apply.
"""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from symphony_doctor.steps import file_commands
from symphony_doctor.steps.file_commands import Call, CopyCommands, FileCommand, script_command

INCOMING: Final = "incoming"
"""With the suffix of a partial copy, the entry of a fixed directory that receives its new content."""


def move(path: str, target: str) -> tuple[FileCommand, ...]:
    """Return the commands that move a directory, if it or the ``target`` is fixed. The target must have no content."""
    return (
        *file_commands.reject_linked_backup(path),
        *file_commands.reject_linked_backup(target),
        script_command("move_content", path, target),
    )


def copy(path: str, target: str, *, kept: str, is_on_one_host: bool) -> CopyCommands:
    """Return the commands that copy a directory into the fixed ``target``, whose content moves to any ``kept``."""
    commands = file_commands.copy(path, f"{target}/{INCOMING}", kept="", is_on_one_host=is_on_one_host)
    keep = move(target, kept) if kept else ()
    place = script_command("move_entries", commands.partial, target)
    return replace(commands, place=tuple(map(Call, (*keep, place))))
