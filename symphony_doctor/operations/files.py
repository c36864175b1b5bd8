"""The changes of a node's files: make a directory, write, move, put aside, put back, copy and remove.

New content has a temporary name until it is synced and compared. So after an interruption, a real name has either the
old content or all of the new one. All paths are full paths, and every function raises ``NodeFailed``.
"""

from __future__ import annotations

import contextlib
import hashlib
import io
import tarfile
from collections.abc import Iterable, Mapping, Sequence
from typing import Final

from msgspec import Struct

from symphony_doctor.model.restore_points import PARTIAL_SUFFIX
from symphony_doctor.operations.shell import COPY_SECONDS, NodeFailed, NodeShell
from symphony_doctor.sources.node.ownership import cannot_read
from symphony_doctor.steps import file_commands, fixed_directories
from symphony_doctor.steps.file_commands import MOVE_ANYWHERE, Call, CopyCommands, Words

_COPY_ATTEMPTS: Final = 3
"""A source can change during its copy, as the account JWTs of a running peer do."""

_MAX_PARTS_PER_COMMAND: Final = 200

_FUNCTIONS: Final = (
    f"set -e; umask 077; {fixed_directories.DEFINE_IS_FIXED}; "
    'fail() { echo "$1" >&2; exit 1; }; '
    'is_there() { [ -e "$1" ] || [ -L "$1" ]; }; '
    'nearest() ( while [ ! -e "$1" ]; do set -- "$(dirname "$1")"; done; printf %s "$1" ); '
    'refuse_mount() { [ -L "$1" ] || [ ! -d "$1" ] || [ ! -r "$1" ] || [ ! -r "$1/.." ] || '
    '[ "$(mount_of "$1")" = "$(mount_of "$1/..")" ] || fail "$1 is a mount point"; }; '
    'move() { refuse_mount "$1"; mkdir -p "$(dirname "$2")"; '
    f'if [ -L "$1" ]; then mv -T "$1" "$2"; else {MOVE_ANYWHERE} || exit; fi; }}; '
    # The server does not run as root, so the tree $1 gets the owner of its parent. If root owns the parent and its
    # group may write, the server writes through that group. A sticky parent, such as /tmp, does not mean that.
    'adopt() { chown -hR "$(stat -L -c %u:%g "$1/..")" "$1" || :; '
    '[ -z "$(find "$1/.." -prune -user 0 -perm -020 ! -perm -1000)" ] || chmod -R g+rwX "$1"; }; '
    'create() ( [ ! -d "$1" ] || exit 0; t=$1; while [ ! -e "$(dirname "$t")" ]; do t=$(dirname "$t"); done; '
    'mkdir -p "$1"; adopt "$t" ); '
)
"""The start of the scripts below. They are single lines, which every login shell passes on."""

_BACK_UP: Final = (
    # f: the file behind any symbolic link, t: its temporary replacement, d: its directory
    'f=$(readlink -f -- "$1" || printf %s "$1"); t="$f.symphony-doctor"; d=$(dirname -- "$f"); '
    'mkdir -p -- "$d" "$(dirname -- "${2:-$f}")"; '
    '[ ! -e "$f" ] || [ -z "$2" ] || [ -e "$2" ] || '
    '{ cp -p -- "$f" "$2.part"; sync -- "$2.part" 2>/dev/null || :; mv -- "$2.part" "$2"; }; '
)
"""Copies the file $1, if it exists, to $2."""

_COMPARE_AND_RENAME: Final = (
    'sync -- "$t" 2>/dev/null || :; '
    # the input also ends early if the doctor is killed or its connection is lost
    's=$(sha256sum < "$t"); [ "$s" = "$4  -" ] || { rm -f -- "$t"; fail "the written content differs"; }; '
    'mv -f -- "$t" "$f"'
)

_WRITE: Final = (
    # an existing file passes its owner and mode on
    f'{_BACK_UP}if [ -e "$f" ]; then '
    'cp -p -- "$f" "$t"; cat > "$t"; '
    # a new file gets the owner of its directory; if that is root, as in /etc, that of the working directory
    'else cat > "$t"; '
    '[ -z "$3" ] || [ "$(stat -L -c %u -- "$d")" != 0 ] || d=$3; '
    'chown "$(stat -L -c %u:%g -- "$d")" "$t" || :; fi; '
    f"{_COMPARE_AND_RENAME}"
)
"""Writes its input to $1, with the backup $2. $3 is the server's working directory, and $4 the input's SHA-256."""

_INSTALL: Final = (
    f'd=$(dirname -- "$1"); [ -d "$d" ] || ( umask 022; create "$d" ); {_BACK_UP}'
    'rm -f -- "$t"; set -C; cat > "$t"; chmod "$3" "$t"; '
    # a name can have another number on this host, or not exist
    'chown -h "$5" "$t" 2>/dev/null || chown -h "$6" "$t"; '
    f'chgrp -h "$7" "$t" 2>/dev/null || chgrp -h "$8" "$t"; {_COMPARE_AND_RENAME}'
)
"""As ``_WRITE``, but with the mode $3, the owner $5 or else $6, and the group $7 or else $8."""

_GIVE: Final = f'{_BACK_UP}rm -f -- "$t"; cp -p -- "$f" "$t"; chmod u+r "$t"; chown -h "$3" "$t"; mv -f -- "$t" "$f"'
"""Replaces $1 with a copy that the user $3 owns and can read. $2 is the backup."""

_UNPACK: Final = 'rm -rf "$1"; create "$1"; [ "$2" = 0 ] || tar -C "$1" -xmof -; adopt "$1"; sync -f "$1"'
"""Creates the directory $1 from its input, an archive of $2 files."""

_REPLACE_DIRECTORY: Final = (
    'if is_there "$2"; then k=$3; while is_there "$k"; do k=$k-again; done; move "$2" "$k"; fi; mv -T "$1" "$2"'
)
"""Renames $1 to $2. The directory that had this name moves to $3, or to the next free name."""

_INSPECT_MOVE: Final = (
    '[ "$(mount_of "$(dirname "$1")")" = "$(mount_of "$(nearest "$(dirname "$2")")")" ] || echo elsewhere'
)
"""Prints a word if $2 is on another file system than $1."""

_PUT_ASIDE: Final = (
    'if ! is_there "$2" && [ -d "$1" ]; then l=; [ ! -L "$1" ] || l=$(readlink -f "$1"); move "$1" "$2"; '
    '[ -z "$l" ] || { printf "link:%s" "$l"; exit; }; fi; '
    '[ ! -d "$2" ] || [ -z "$(ls -A "$2")" ] || printf directory'
)

_PUT_BACK: Final = (
    # continue only with a backup, or for a new path that is not undone yet
    'is_there "$2" || { [ "$3" = new ] && [ ! -e "$2.undone" ]; } || exit 0; '
    # a write has changed the file behind a link
    'p=$1; if [ -L "$p" ] && [ -f "$2" ] && [ ! -L "$2" ]; then p=$(readlink -f "$p"); fi; '
    # move the current content to the first free name: KEPT.undone, KEPT.undone-2, ...
    'u=.undone; n=1; while is_there "$2$u"; do n=$((n+1)); u=.undone-$n; done; '
    # a backup that is a link was renamed as a whole
    'if [ ! -L "$2" ] && is_fixed "$p"; then printf %s "$u"; exit; fi; '
    'if is_there "$p"; then move "$p" "$2$u"; fi; '
    # for a new path, an empty directory does not count as a backup
    '[ "$3" != new ] || rmdir -- "$2" 2>/dev/null || :; '
    'if is_there "$2"; then create "$(dirname "$p")"; move "$2" "$p"; fi'
)
"""Moves $2 back to $1. $3 is "new" if $1 did not exist before the change.

If $1 is a link or a mount point, it moves nothing, and prints the suffix of the free name for the current content.
"""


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
    await _run_script(shell, 'for d; do create "$d"; done', *paths, what=f"create {', '.join(paths)}")


async def make_plain_directory(shell: NodeShell, path: str) -> None:
    """Create a directory and its parents as a printed step does, with the owner and the umask of the shell."""
    await _run_command(shell, file_commands.make_directory(path), f"create {path}")


async def write(shell: NodeShell, path: str, content: bytes, kept: str) -> None:
    """Replace a file atomically. The old one is copied to ``kept``, unless that is empty or already exists."""
    is_mounted = shell.place.container is not None and shell.place.host is None
    working_directory = shell.data_path(".") if is_mounted else str(shell.place.working_directory or "")
    checksum = hashlib.sha256(content).hexdigest()
    await shell.run(_FUNCTIONS + _WRITE, path, kept, working_directory, checksum, what=f"write {path}", data=content)


async def install(shell: NodeShell, file: FileCopy, kept: str) -> None:
    """Replace a file atomically with a copy that has the owner and the mode of its source. See ``write``."""
    what = f"write {file.path}"
    if file.source is None:
        await _run_script(shell, _GIVE, file.path, kept, str(file.user), what=what)
        return
    script = 'stat -L -c %a:%U:%u:%G:%g -- "$1" && cat -- "$1"'
    output = await file.source.run(script, file.source_path, what=f"read {file.source_path}")
    status, _, content = output.partition(b"\n")
    mode, owner, owner_id, *group = status.decode().split(":")
    # the servers may run as different users, and the source may be closed to its own server
    if file.user and (owner_id != "0" or cannot_read(file.user, 0, int(mode, 8))):
        owner = str(file.user)
    checksum = hashlib.sha256(content).hexdigest()
    arguments = (file.path, kept, mode, checksum, owner, owner_id, *group)
    await _run_script(shell, _INSTALL, *arguments, what=what, data=content)


def unfinished(path: str) -> str:
    """Return the name that the new content of a file has until ``write`` is complete."""
    return f"{path}.symphony-doctor"


async def write_directory(shell: NodeShell, path: str, contents: Mapping[str, bytes], kept: str) -> None:
    """Replace a directory with one that has the ``contents``, by relative path. The old one moves to ``kept``."""
    packed = io.BytesIO()
    with tarfile.open(fileobj=packed, mode="w") as archive:
        for name, content in contents.items():
            member = tarfile.TarInfo(name)
            member.size = len(content)
            member.mode = 0o600
            archive.addfile(member, io.BytesIO(content))
    partial = path + PARTIAL_SUFFIX
    what = f"write {path}"
    await _run_script(shell, _UNPACK, partial, str(len(contents)), what=what, data=packed.getvalue())
    if await shell.read_tree(partial) != contents:
        raise shell.failure(f"cannot {what}: the written content differs")
    await _run_script(shell, _REPLACE_DIRECTORY, partial, path, kept, what=what)


async def remove(shell: NodeShell, path: str) -> None:
    """Remove a file, if it exists."""
    await shell.run('rm -f -- "$1"', path, what=f"remove {path}")


async def move(shell: NodeShell, path: str, target: str, *, is_aside: bool = False) -> None:
    """Move a file or a directory; to another file system by a checked copy. A link or a mount point stays.

    ``is_aside`` means that ``target`` is a backup, which a printed step expects on the same file system.
    """
    what = f"move {path}"
    if await _is_any_fixed(shell, path, target):
        await _run_command(shell, fixed_directories.move(path, target), what)
        return
    is_elsewhere = bool(await _run_script(shell, _INSPECT_MOVE, path, target, what=what))
    for words in file_commands.move(path, target, is_on_one_disk=is_aside and not is_elsewhere):
        await _run_command(shell, words, what)


async def move_existing(shell: NodeShell, directory: str, target: str, parts: Sequence[str]) -> None:
    """Move those ``parts`` of a directory that exist, in their order, to the same paths below ``target``."""
    for first in range(0, len(parts), _MAX_PARTS_PER_COMMAND):
        words = file_commands.move_existing(directory, target, parts[first : first + _MAX_PARTS_PER_COMMAND])
        await _run_command(shell, words, f"move the torn parts of {directory}")


async def put_aside(shell: NodeShell, path: str, kept: str) -> str:
    """Move a directory to ``kept``, unless it is absent or ``kept`` exists. Refuse a mount point.

    Return a message with the new location of the content, or an empty string if there is no content.
    """
    output = await _run_script(shell, _PUT_ASIDE, path, kept, what=f"move {path}")
    kind, _, destination = output.decode("utf-8", "replace").partition(":")
    if kind == "link":
        return f"{path} is no longer a symbolic link. Its former content stays in {destination}"
    return f"{path} is kept as {kept}" if kind else ""


async def put_back(shell: NodeShell, path: str, kept: str, *, is_new: bool) -> None:
    """Restore the backup ``kept`` to ``path``. The current file or directory is kept as ``KEPT.undone``.

    With ``is_new``, ``path`` did not exist before the change. A repeated call changes nothing.
    """
    what = f"restore {path}"
    output = await _run_script(shell, _PUT_BACK, path, kept, "new" if is_new else "", what=what)
    if not output:
        return
    await _run_command(shell, fixed_directories.move(path, kept + output.decode()), what)
    if await shell.exists(kept):
        await _run_command(shell, fixed_directories.move(kept, path), what)


async def copy(
    source: NodeShell, path: str, receiver: NodeShell, target: str, *, members: Sequence[str] = (), kept: str = ""
) -> None:
    """Copy a directory, or its ``members``, to ``target`` on the node ``receiver``. See ``file_commands.copy``."""
    is_on_one_host = source.host == receiver.host
    if not members and await _is_any_fixed(receiver, target):
        commands = fixed_directories.copy(path, target, kept=kept, is_on_one_host=is_on_one_host)
    else:
        commands = file_commands.copy(path, target, members, kept=kept, is_on_one_host=is_on_one_host)
    what = f"copy {path}"
    await _stage(source, receiver, commands, what)
    await _run_calls(source, receiver, commands.place, what)


async def copy_for_new_node(
    source: NodeShell, path: str, receiver: NodeShell, target: str, *, without: Iterable[str]
) -> None:
    """Copy a directory ``without`` some relative paths. It gets the owner of the target's parent."""
    commands = file_commands.copy(path, target, kept="", is_on_one_host=source.host == receiver.host)
    what = f"copy {path}"
    await make_directories(receiver, target.rpartition("/")[0])
    await _stage(source, receiver, commands, what)
    omitted = "".join(f"{relative}\0" for relative in without).encode()
    script = 'cd "$1"; xargs -0 -r rm -rf --; adopt "$1"; sync -f "$1"'
    await _run_script(receiver, script, commands.partial, what=what, data=omitted)
    await _run_calls(source, receiver, commands.place, what)


async def _is_any_fixed(shell: NodeShell, *paths: str) -> bool:
    """Tell whether one of some paths is a directory that must stay in place: a link or a mount point."""
    return bool(
        await _run_script(shell, 'for p; do ! is_fixed "$p" || echo yes; done', *paths, what=f"check {paths[0]}")
    )


async def _stage(source: NodeShell, receiver: NodeShell, commands: CopyCommands, what: str) -> None:
    """Make a compared copy under its temporary name. A failed one is removed, because it may have filled the disk."""
    for attempts_left in reversed(range(_COPY_ATTEMPTS)):
        try:
            await _run_calls(source, receiver, commands.stage, what)
        except NodeFailed:
            if attempts_left:
                continue
            with contextlib.suppress(NodeFailed):
                await _run_command(receiver, ("rm", "-rf", commands.partial), what)
            raise
        return


async def _run_calls(source: NodeShell, receiver: NodeShell, calls: Iterable[Call], what: str) -> None:
    for call in calls:
        if call.feed:
            await source.send(call.feed, receiver, call.words)
        else:
            await _run_command(receiver, call.words, what)


async def _run_command(shell: NodeShell, words: Words, what: str) -> None:
    await shell.run('exec "$@"', *words, what=what, seconds=COPY_SECONDS)


async def _run_script(shell: NodeShell, script: str, *arguments: str, what: str, data: bytes = b"") -> bytes:
    return await shell.run(_FUNCTIONS + script, *arguments, what=what, data=data, seconds=COPY_SECONDS)
