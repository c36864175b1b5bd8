"""The commands for a directory that is a symbolic link or a mount point. It stays in place, and its content moves.

A renamed link would leave its data behind, and a mount point cannot be renamed. The rules of ``file_commands``
apply.
"""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from symphony_doctor.remedies import file_commands
from symphony_doctor.remedies.file_commands import Call, CopyCommands, FileCommand, script_command

INCOMING: Final = "incoming"
"""With the suffix of a partial copy, the name of the subdirectory that receives the new content."""


def move(path: str, target: str) -> tuple[FileCommand, ...]:
    """Return the commands that move a directory's content to an empty ``target``, if either is a link or a mount."""
    return (
        *file_commands.reject_linked_backup(path),
        *file_commands.reject_linked_backup(target),
        script_command("move_content", path, target),
    )


def copy(path: str, target: str, *, kept: str, is_on_one_host: bool) -> CopyCommands:
    """Return the commands that copy a directory into a ``target`` that is a symbolic link or a mount point.

    If the backup path ``kept`` is given, the target's present content moves there first.
    """
    commands = file_commands.copy(path, f"{target}/{INCOMING}", kept="", is_on_one_host=is_on_one_host)
    move_content_aside = move(target, kept) if kept else ()
    place = script_command("move_entries", commands.partial, target)
    return replace(commands, place=tuple(map(Call, (*move_content_aside, place))))
