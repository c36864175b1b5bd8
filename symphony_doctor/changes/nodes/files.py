"""The changes of a node's files: make a directory, write, move, move aside, restore, copy and remove.

New content has a temporary name until it is synced and compared. So after an interruption, a real name has either
the
old content or all of the new one. All paths are full paths, and every function raises ``NodeFailed``. The parameter
``kept`` is the path of the backup that gets the old content.

The same ``scripts`` run on this machine, behind SSH and in containers. library_rights.sh has their rule for reads,
and library_links.sh those for writes through links.
"""

from __future__ import annotations

import contextlib
import hashlib
import io
import posixpath
import tarfile
from collections.abc import Iterable, Mapping, Sequence
from typing import Final

from msgspec import Struct

from symphony_doctor.changes.nodes.shell import COPY_SECONDS, NodeFailed, NodeShell
from symphony_doctor.common.cleanup import uninterrupted
from symphony_doctor.model.restore_points import PARTIAL_SUFFIX
from symphony_doctor.remedies import file_commands, links_and_mounts
from symphony_doctor.remedies.file_commands import Call, CopyCommands, FileCommand
from symphony_doctor.remedies.scripts import REFUSED_STATUS, script
from symphony_doctor.sources.node.ownership import cannot_read

_COPY_ATTEMPTS: Final = 3
"""A source can change during its copy, as the account JWTs of a running peer do."""

_MAX_PARTS_PER_COMMAND: Final = 200

_STATUS: Final = 'stat -L -c %a:%U:%u:%G:%g -- "$1"'

_ABSENT: Final = "absent"
"""The checksum of a file that does not exist."""

# the results of ``_inspect_move``
_LINK_OR_MOUNT_POINT: Final = "fixed"
_OTHER_FILE_SYSTEM: Final = "elsewhere"


class FileCopy(Struct, frozen=True):
    """A file of the node ``source`` to copy to ``path``. Without a source, the file there only goes to ``user``.

    ``user`` runs the receiving server; ``None`` if unknown. ``description`` is a line for a plan.
    """

    path: str
    source: NodeShell | None
    source_path: str
    user: int | None
    description: str


async def make_directories(shell: NodeShell, *paths: str) -> None:
    """Create private directories and their parents, for the owner of the nearest directory that exists."""
    await _run_script(shell, "create_directories", *paths, what=f"create {', '.join(paths)}")


async def make_plain_directory(shell: NodeShell, path: str) -> None:
    """Create a directory and its parents as a printed step does, with the owner and the umask of the shell."""
    await _run_commands(shell, file_commands.make_directory(path), f"create {path}")


async def write(shell: NodeShell, path: str, content: bytes, kept: str) -> None:
    """Replace a file atomically. The old one stays as ``kept``, unless that is empty or already exists.

    The file keeps its owner and mode, and with GNU tools its extended attributes. A link to it stays a link.
    """
    await _write(shell, path, content, kept, expected_checksum="")


async def replace(shell: NodeShell, path: str, expected: bytes | None, content: bytes | None, kept: str) -> None:
    """Replace or remove a file, provided that it still has the ``expected`` content. ``None`` stands for no file.

    The old file stays at the backup path ``kept``, unless that is empty or already exists. If the file has another
    content, the ``NodeFailed`` has the ``REFUSED_STATUS``.
    """
    if content is not None:
        expected_checksum = _ABSENT if expected is None else _checksum(expected)
        await _write(shell, path, content, kept, expected_checksum)
        return
    if await shell.read(path) != expected:
        raise shell.failure(f"cannot remove {path}: it changed since it was read", status=REFUSED_STATUS)
    await remove(shell, path, kept)


async def _write(shell: NodeShell, path: str, content: bytes, backup_path: str, expected_checksum: str) -> None:
    """Run the script that replaces a file. It checks the old content first, unless ``expected_checksum`` is empty."""
    # the owner of the server's working directory can decide who owns a new file
    is_mounted_in_container = shell.place.container is not None and shell.place.host is None
    working_directory = shell.data_path(".") if is_mounted_in_container else str(shell.place.working_directory or "")
    # a container has no sudo, and its shell has the user of the server
    owner_rule = "any" if shell.is_in_container else "keep"
    arguments = (path, backup_path, _checksum(content), expected_checksum, working_directory, owner_rule)
    # a killed script could not remove its temporary files
    await uninterrupted(shell.run(script("write_file"), *arguments, what=f"write {path}", data=content))


async def discard_edit(shell: NodeShell, path: str, kept: str, kept_checksum: str) -> bool:
    """Remove the temporary files of an interrupted ``write``, and ``kept`` if it has that SHA-256.

    Return true if there was anything to remove.
    """
    return bool(await _run_script(shell, "discard_edit", path, kept, kept_checksum, what=f"remove {kept}"))


def _checksum(content: bytes) -> str:
    return hashlib.sha256(content).hexdigest()


async def install(shell: NodeShell, file: FileCopy, kept: str) -> None:
    """Replace a file atomically with a copy from another node. The old file stays at the backup path ``kept``.

    The copy gets the mode and the group of its source. Its owner is ``file.user``, who runs the receiving server. It
    keeps the owner of the source only if that user is unknown or root, or if root owns the source and that user can
    read it anyway.

    If ``file.source`` is ``None``, the content stays, and the file only gets ``file.user`` as its owner.
    """
    what = f"write {file.path}"
    if file.source is None:
        await _run_script(shell, "give_file", file.path, kept, str(file.user), what=what)
        return
    status = await file.source.run(_STATUS, file.source_path, what=f"read {file.source_path}")
    content = await file.source.run(script("read_file"), file.source_path, what=f"read {file.source_path}")
    mode, owner, owner_id, *group_name_and_id = status.decode().strip().split(":")
    # the servers may run as different users, and a group may open the source to its own server
    is_owned_by_root = owner_id == "0"
    if file.user and (not is_owned_by_root or cannot_read(file.user, 0, int(mode, 8))):
        owner = str(file.user)
    arguments = (file.path, kept, _checksum(content), mode, owner, owner_id, *group_name_and_id)
    await _run_script(shell, "install_file", *arguments, what=what, data=content)


async def write_directory(shell: NodeShell, path: str, contents: Mapping[str, bytes], kept: str) -> None:
    """Replace a directory with one that has the ``contents``, by relative path. The old one moves to the path ``kept``.

    The new directory is unpacked under a temporary name, and is read back and compared before it gets its real name.
    """
    packed = io.BytesIO()
    with tarfile.open(fileobj=packed, mode="w") as archive:
        for name, content in contents.items():
            member = tarfile.TarInfo(name)
            member.size = len(content)
            member.mode = 0o600
            archive.addfile(member, io.BytesIO(content))
    temporary_path = path + PARTIAL_SUFFIX
    what = f"write {path}"
    await _run_script(shell, "unpack_directory", temporary_path, str(len(contents)), what=what, data=packed.getvalue())
    if await shell.read_tree(temporary_path, as_service=False) != contents:
        raise shell.failure(f"cannot {what}: the written content differs")
    await _run_script(shell, "replace_directory", temporary_path, path, kept, what=what)


async def remove(shell: NodeShell, path: str, kept: str = "") -> None:
    """Remove a file, if it exists. It stays as ``kept``, unless that is empty or already exists."""
    what = f"remove {path}"
    if kept:
        await _run_script(shell, "keep_file", path, kept, what=what)
    await _run_script(shell, "remove_file", path, what=what)


async def move(shell: NodeShell, path: str, target: str, *, is_moved: bool = False) -> None:
    """Move a file or a directory; to another file system by a checked copy. A link or a mount point stays."""
    commands = await move_commands(shell, path, target, is_moved=is_moved)
    await _run_commands(shell, commands, f"move {path}")


async def move_commands(shell: NodeShell, path: str, target: str, *, is_moved: bool) -> tuple[FileCommand, ...]:
    """Return the commands of a ``move``, without running them.

    ``is_moved`` means that ``target`` is a backup, which a printed step expects on the same file system.
    """
    situation = await _inspect_move(shell, path, target)
    if situation == _LINK_OR_MOUNT_POINT:
        return links_and_mounts.move(path, target)
    is_on_one_disk = is_moved and situation != _OTHER_FILE_SYSTEM
    return file_commands.move(path, target, is_on_one_disk=is_on_one_disk)


async def move_existing(shell: NodeShell, directory: str, target: str, parts: Sequence[str]) -> None:
    """Move those ``parts`` of a directory that exist, in their order, to the same paths below ``target``."""
    for first in range(0, len(parts), _MAX_PARTS_PER_COMMAND):
        command = file_commands.move_existing(directory, target, parts[first : first + _MAX_PARTS_PER_COMMAND])
        await _run_command(shell, command, f"move the torn parts of {directory}")


async def move_to_backup(shell: NodeShell, path: str, kept: str) -> str:
    """Move a directory to ``kept``, unless it is absent or ``kept`` exists. Refuse a mount point.

    Return a message with the new location of the content, or an empty string if there is no content.
    """
    output = await _run_script(shell, "put_aside", path, kept, what=f"move {path}")
    kind, _, destination = output.decode("utf-8", "replace").partition(":")
    if kind == "link":
        return f"{path} is no longer a symbolic link. Its former content stays in {destination}"
    return f"{path} is kept as {kept}" if kind else ""


async def put_back(shell: NodeShell, path: str, kept: str, *, is_new: bool) -> None:
    """Restore the backup ``kept`` to ``path``. The current file or directory is kept as ``KEPT.undone``.

    With ``is_new``, ``path`` did not exist before the change. A repeated call changes nothing.
    """
    what = f"restore {path}"
    origin = "new" if is_new else ""
    # the script prints a suffix only if ``path`` is a symbolic link or a mount point, which it leaves in place
    undone_suffix = await _run_script(shell, "put_back", path, kept, origin, what=what)
    if not undone_suffix:
        return
    # so move only the content: the current one out, and the backup in
    await _run_commands(shell, links_and_mounts.move(path, kept + undone_suffix.decode()), what)
    if await shell.exists(kept):
        await _run_commands(shell, links_and_mounts.move(kept, path), what)


async def copy(
    source: NodeShell, path: str, receiver: NodeShell, target: str, *, members: Sequence[str] = (), kept: str = ""
) -> None:
    """Copy the directory ``path``, or only its ``members``, from the node ``source`` to ``target`` on ``receiver``.

    The copy is compared under a temporary name before it takes its place. Anything that it replaces moves to the backup
    path ``kept``. A target that is a symbolic link or a mount point stays, and only gets the content.
    """
    is_on_one_host = source.host == receiver.host
    must_target_stay = not members and await _inspect_move(receiver, target, target) == _LINK_OR_MOUNT_POINT
    if must_target_stay:
        commands = links_and_mounts.copy(path, target, kept=kept, is_on_one_host=is_on_one_host)
    else:
        commands = file_commands.copy(path, target, members, kept=kept, is_on_one_host=is_on_one_host)
    what = f"copy {path}"
    await _stage(source, receiver, commands, what)
    await _run_calls(source, receiver, commands.place, what)


async def copy_for_new_node(
    source: NodeShell, path: str, receiver: NodeShell, target: str, *, without: Iterable[str]
) -> None:
    """Copy a directory ``without`` some relative paths. It gets the owner of the target's parent."""
    work_directory = target + PARTIAL_SUFFIX
    commands = file_commands.copy(path, f"{work_directory}/copy", kept="", is_on_one_host=source.host == receiver.host)
    what = f"copy {path}"
    await _run_script(receiver, "begin_adopted_copy", work_directory, what=what)
    await _stage(source, receiver, commands, what)
    omitted_paths = "".join(f"{relative}\0" for relative in without).encode()
    arguments = (work_directory, posixpath.basename(commands.partial), target)
    await _run_script(receiver, "finish_adopted_copy", *arguments, what=what, data=omitted_paths)


async def _inspect_move(shell: NodeShell, path: str, target: str) -> str:
    """Return why a path cannot simply be renamed to ``target``; empty if it can.

    With ``_LINK_OR_MOUNT_POINT``, one of the two must stay in place. Otherwise the reason is ``_OTHER_FILE_SYSTEM``.
    """
    output = await _run_script(shell, "inspect_move", path, target, what=f"check {path}")
    return output.decode()


async def _stage(source: NodeShell, receiver: NodeShell, commands: CopyCommands, what: str) -> None:
    """Copy a directory to its temporary name on ``receiver``, and compare it with the source.

    Try several times, because the source can change meanwhile. After the last failure, remove the partial copy, which
    may have filled the disk.
    """
    for attempts_left in reversed(range(_COPY_ATTEMPTS)):
        try:
            await _run_calls(source, receiver, commands.stage, what)
        except NodeFailed:
            if attempts_left:
                continue
            with contextlib.suppress(NodeFailed):
                remains = file_commands.remains_of(commands.partial)
                await _run_script(receiver, "run_guarded", "rm", "-rf", *remains, what=what)
            raise
        return


async def _run_calls(source: NodeShell, receiver: NodeShell, calls: Iterable[Call], what: str) -> None:
    """Run commands on the node ``receiver``. A call's ``feed`` runs on ``source``, and is piped into its command."""
    for call in calls:
        if call.feed is not None:
            await source.send(call.feed.executed, receiver, call.command.executed)
        else:
            await _run_command(receiver, call.command, what)


async def _run_commands(shell: NodeShell, commands: Iterable[FileCommand], what: str) -> None:
    for command in commands:
        await _run_command(shell, command, what)


async def _run_command(shell: NodeShell, command: FileCommand, what: str) -> None:
    await shell.run('exec "$@"', *command.executed, what=what, seconds=COPY_SECONDS)


async def _run_script(shell: NodeShell, name: str, *arguments: str, what: str, data: bytes = b"") -> bytes:
    return await shell.run(script(name), *arguments, what=what, data=data, seconds=COPY_SECONDS)
