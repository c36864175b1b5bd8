"""The commands that move and copy a node's files.

``remedies.render`` prints them, and ``changes.nodes.files`` runs them.

Their scripts are in ``scripts``. A printed one has no single quote and no backslash, which would be unreadable when
quoted. Paths must not begin with a hyphen.
"""

from __future__ import annotations

import posixpath
import re
from collections.abc import Sequence
from typing import Final, TypeAlias

from msgspec import Struct

from symphony_doctor.model.restore_points import PARTIAL_SUFFIX
from symphony_doctor.model.steps import BackupLocation, ChangeOwner, CopyFiles
from symphony_doctor.remedies.scripts import printed_script, script

CommandArguments: TypeAlias = tuple[str, ...]
"""A program and its arguments."""

EVERY_ENTRY: Final = (".",)
"""The members of a copy that adds all files of a directory to another one."""

ALL_LEVELS: Final = "64"
"""The depth of a change of the owner that includes the whole tree."""

_BACKUP_NAME: Final = r"\.before-|/before-join-"


class FileCommand(Struct, frozen=True):
    """One command in two forms. The ``executed`` one also checks the owners of links, which is too long to print."""

    printed: CommandArguments
    executed: CommandArguments


class Call(Struct, frozen=True):
    """A command for the node that gets a copy. Its input is the output of ``feed``, which runs on the source's node."""

    command: FileCommand
    feed: FileCommand | None = None
    notices_short_input: bool = False
    """the command fails on incomplete input, so its pipe needs no pipefail"""


class CopyCommands(Struct, frozen=True):
    """The commands of a copy. ``stage`` fills, syncs and compares ``partial``, and ``place`` gives it its real name."""

    partial: str
    stage: tuple[Call, ...]
    place: tuple[Call, ...]


def script_command(name: str, *arguments: str) -> FileCommand:
    """Return the command that runs the script ``NAME.sh``."""
    return FileCommand(
        ("sh", "-c", printed_script(name), "sh", *arguments), ("sh", "-c", script(name), "sh", *arguments)
    )


def _changing(*arguments: str) -> FileCommand:
    """Return a command that changes the paths in its arguments. It must not follow a link at the end of such a path."""
    return FileCommand(arguments, ("sh", "-c", script("run_guarded"), "sh", *arguments))


def _reading(*arguments: str) -> FileCommand:
    """Return a command that changes no file."""
    return FileCommand(arguments, arguments)


def reject_linked_backup(path: str) -> tuple[FileCommand, ...]:
    """Return a command that fails if a backup on the ``path`` is a symbolic link; none if the path has no backup.

    It must precede any command that enters the path.
    """
    return (script_command("reject_linked_backup", path),) if re.search(_BACKUP_NAME, path) else ()


def make_directory(path: str) -> tuple[FileCommand, ...]:
    """Return the commands that create a directory and its parents."""
    return (*reject_linked_backup(path), _changing("mkdir", "-p", path))


def move(path: str, target: str, *, is_on_one_disk: bool) -> tuple[FileCommand, ...]:
    """Return the commands that move a file or a directory to ``target``, and create the target's parent if needed.

    They fail for a symbolic link and for a mount point. Without ``is_on_one_disk``, the target may be on another file
    system, so a script replaces the plain ``mv``.
    """
    commands: list[FileCommand] = []
    # a server creates no links, and a remedy can move thousands of its files, so those are not checked
    is_made_by_server = "/jetstream/" in path or ".jwt" in posixpath.basename(path)
    if not is_made_by_server:
        commands.append(script_command("reject_link", path))
    target_parent = _parent(target)
    is_sibling = _parent(path) == target_parent
    target_parent_exists = is_sibling or path.startswith(f"{target_parent}/")
    if not target_parent_exists:
        commands += make_directory(target_parent)
    if is_sibling or is_on_one_disk:
        commands.append(_changing("mv", "-T", path, target))
    else:
        commands.append(script_command("move", path, target))
    return tuple(commands)


def move_existing(directory: str, target: str, parts: Sequence[str]) -> FileCommand:
    """Return the command that moves those ``parts`` of a directory that exist to the same paths below ``target``."""
    return script_command("move_existing", directory, target, *parts)


def owner_arguments(path: str, step: ChangeOwner) -> CommandArguments:
    """Return the arguments of change_owner.sh and list_owners.sh for a step, whose ``path`` is given in full."""
    return (str(step.user), path, ALL_LEVELS if step.is_tree else "0")


def may_replace(step: CopyFiles) -> bool:
    """Tell whether a copy may take the place of a directory. A backup never replaces an earlier one."""
    return bool(step.members) or not isinstance(step.target, BackupLocation)


def backup_path_of_copy(target: str, members: Sequence[str], mark: str) -> str:
    """Return the backup path for the ``target`` that a copy replaces. ``mark`` makes the name unique.

    If only some ``members`` of the target are replaced, their backup is a directory inside it.
    """
    return f"{target}/replaced.before-{mark}" if members else f"{target}.before-{mark}-copy"


def remains_of(partial: str) -> tuple[str, str]:
    """Return the paths that an interrupted copy can leave: ``partial``, and the private directory that fills it."""
    return partial, partial + PARTIAL_SUFFIX


def copy(path: str, target: str, members: Sequence[str] = (), *, kept: str, is_on_one_host: bool) -> CopyCommands:
    """Return the commands that copy the directory ``path``, or only its ``members``, with owners and modes.

    The copy is made under a temporary name, and takes the place of ``target`` only when it is verified. The source is
    read with the rights of its service. Symbolic links are followed, so the copy shares no file with its source.
    The printed commands refuse a link below ``path`` instead.

    An existing target moves to the backup path ``kept``. If ``kept`` is empty, the copy fails if the target exists.
    A copy of ``members`` always needs that path.

    The members ``EVERY_ENTRY`` add all files of ``path`` to the target, as for account JWTs. A resolver would read
    the JWTs in a backup folder too. So each replaced file stays in its directory, with the last part of ``kept`` as
    a suffix.
    """
    if members:
        return _copy_members(path, target, tuple(members), kept)
    partial = target + PARTIAL_SUFFIX
    stage = _stage_by_cp(path, partial) if is_on_one_host else _stage_by_tar(path, partial, EVERY_ENTRY)
    move_target_aside = (Call(script_command("keep_existing", target, kept)),) if kept else ()
    rename = Call(_changing("mv", "-T", partial, target))
    return CopyCommands(partial, stage, (*move_target_aside, rename))


def _copy_members(path: str, target: str, members: CommandArguments, backup_path: str) -> CopyCommands:
    """Return the commands that copy some ``members`` of a directory into an existing ``target``.

    The entries that they replace get a backup, which is named after ``backup_path``.
    """
    # the temporary copy is inside the target, which can be a mount point
    partial = f"{target}/copy{PARTIAL_SUFFIX}"
    if members == EVERY_ENTRY:
        place = script_command("place_files", partial, target, posixpath.basename(backup_path))
    else:
        members = tuple(f"./{posixpath.normpath(member)}" for member in members)
        place = script_command("place_members", partial, target, backup_path, *members)
    remove = _changing("rm", "-rf", partial)
    return CopyCommands(partial, _stage_by_tar(path, partial, members), (Call(place), Call(remove)))


def _stage_by_cp(path: str, partial: str) -> tuple[Call, ...]:
    """Return the commands that copy a directory to ``partial`` on the same host, sync it, and compare the two."""
    make_parent = () if _parent(path) == _parent(partial) else make_directory(_parent(partial))
    return (
        *map(Call, (*reject_linked_backup(path), *make_parent)),
        Call(script_command("stage_copy", path, partial)),
        Call(_reading("sync", "-f", partial)),
        Call(_reading("diff", "-rq", path, partial)),
    )


def _stage_by_tar(path: str, partial: str, members: CommandArguments) -> tuple[Call, ...]:
    """Return the commands that send ``members`` of a directory through tar to ``partial``, sync and verify them.

    The source can be on another node. Each command runs on the target's node, and its ``feed`` on that of the source.
    """
    # the printed command reads as root, so it follows no link
    archive = FileCommand(
        ("tar", "-C", path, "-cf", "-", *members),
        script_command("as_service", path, "tar", "-chf", "-", *members).executed,
    )
    checksums = script_command("list_checksums", path, *members)
    # If the source is in a backup, check first that this is not a symbolic link. The check must run on the source's
    # node, where only feeds run, so it is the feed of a `cat` that does nothing.
    source_checks = [Call(_reading("cat"), feed=check) for check in reject_linked_backup(path)]
    return (
        *source_checks,
        *map(Call, make_directory(_parent(partial))),
        Call(script_command("stage_archive", partial), feed=archive),
        Call(_reading("sync", "-f", partial)),
        Call(script_command("compare_checksums", partial), feed=checksums, notices_short_input=True),
    )


def _parent(path: str) -> str:
    return posixpath.dirname(path) or "."
