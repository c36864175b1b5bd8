"""The commands that move and copy a node's files. ``steps.render`` quotes them, and ``operations.files`` runs them.

They work with GNU tools and with BusyBox. No script has a single quote or a backslash, which would be unreadable when
quoted. Paths must not begin with a hyphen.
"""

from __future__ import annotations

import posixpath
from collections.abc import Sequence
from typing import Final, TypeAlias

from msgspec import Struct

from symphony_doctor.model.restore_points import PARTIAL_SUFFIX
from symphony_doctor.model.steps import Aside, CopyFiles

Words: TypeAlias = tuple[str, ...]
"""A program and its arguments."""

EVERY_ENTRY: Final = (".",)
"""The members of a copy that adds all files of a directory to another one."""

DEFINE_MOUNT_OF: Final = 'mount_of() { grep -s mnt_id /proc/self/fdinfo/0 <"$1" || stat -Lc %d "$1"; }'
"""Defines a function that identifies the mount of a directory. Two bind mounts can have the same device."""

MOVE_ANYWHERE: Final = (
    f'{DEFINE_MOUNT_OF}; if [ "$(mount_of "$(dirname "$1")")" = "$(mount_of "$(dirname "$2")")" ]; '
    'then mv -T "$1" "$2"; '
    'else rm -rf "$2.part" && cp -aL "$1" "$2.part" && sync -f "$2.part" && diff -rq "$1" "$2.part" && '
    'mv -T "$2.part" "$2" && sync -f "$2" && mv -T "$1" "$1.moved-$$" && rm -rf "$1.moved-$$"; fi'
)
"""Renames $1 to $2. Between file systems, it removes $1 only after a synced and compared copy has the name $2."""

_REFUSE_LINK: Final = '[ ! -L "$1" ] || { echo "$1 is a symbolic link" >&2; exit 1; }'

_MOVE_EXISTING: Final = (
    's=$1; t=$2; shift 2; for p; do [ -e "$s/$p" ] || continue; '
    '[ ! -L "$s/$p" ] || { echo "$s/$p is a symbolic link" >&2; exit 1; }; '
    'mkdir -p "$t/${p%/*}" && mv -T "$s/$p" "$t/$p" || exit; done'
)

_KEEP_EXISTING: Final = f'{_REFUSE_LINK}; [ ! -e "$1" ] || mv -T "$1" "$2"'

_LIST_CHECKSUMS: Final = 'cd "$1" && shift && find -L "$@" -type f -exec sha256sum {} +'

_COMPARE_CHECKSUMS: Final = (
    'cd "$1" && [ "$(find . -type f -exec sha256sum {} + | sort)" = "$(sort)" ] || '
    '{ echo "the copy differs" >&2; exit 1; }'
)

_PLACE_MEMBERS: Final = (
    'set -e; s=$1; t=$2; k=$3; shift 3; for p; do [ -e "$s/$p" ] || continue; '
    # keep the directory that has the name
    'b=$k/$p; while [ -e "$b" ]; do b=$b-again; done; [ ! -e "$t/$p" ] || { mkdir -p "${b%/*}"; mv -T "$t/$p" "$b"; }; '
    # parents that the target lacks move too, and get the owner of the member
    'o=$(stat -c %u:%g "$s/$p"); while [ ! -e "$t/${p%/*}" ]; do p=${p%/*}; chown -R "$o" "$s/$p"; done; '
    'mv -T "$s/$p" "$t/$p"; done'
)
"""Moves some paths below $1 to the same paths below $2. Those that they replace move below $3."""

_PLACE_FILES: Final = (
    'set -e; for f in "$1"/*; do o=$2/${f##*/}; [ ! -f "$o" ] || cmp -s "$f" "$o" || cp -p "$o" "$o.$3"; done; '
    # as a hard link, each file is complete when it appears
    'cp -alf "$1/." "$2/"'
)
"""Adds the files of $1 to $2. One that it replaces with other content is kept with the suffix $3."""

_INSTALL: Final = (
    'set -e; b=$1; shift; for f; do r=$(readlink -f "$f"); o=${r%/*}; if [ -e "$r" ]; then o=$r; '
    '[ -e "$f$b" ] || cp -p "$r" "$f$b"; chmod "$(stat -c %a "$r")" "$f.part"; fi; '
    'chown "$(stat -c %u:%g "$o")" "$f.part" || :; sync -f "$f.part"; mv -f "$f.part" "$r"; done'
)


class Call(Struct, frozen=True):
    """A command for the node that gets a copy. Its input is the output of ``feed``, which runs on the source's node."""

    words: Words
    feed: Words = ()
    notices_short_input: bool = False
    """the command fails on incomplete input, so its pipe needs no pipefail"""


class CopyCommands(Struct, frozen=True):
    """The commands of a copy. ``stage`` fills, syncs and compares ``partial``, and ``place`` gives it its real name."""

    partial: str
    stage: tuple[Call, ...]
    place: tuple[Call, ...]


def make_directory(path: str) -> Words:
    """Return the command that creates a directory and its parents."""
    return ("mkdir", "-p", path)


def move(path: str, target: str, *, is_on_one_disk: bool) -> tuple[Words, ...]:
    """Return the commands that move a file or a directory. They fail for a symbolic link and for a mount point.

    Without ``is_on_one_disk``, the target may be on another file system.
    """
    commands = []
    # a server creates no links, and a remedy can move thousands of its files
    is_made_by_server = "/jetstream/" in path or ".jwt" in posixpath.basename(path)
    if not is_made_by_server:
        commands.append(_script(_REFUSE_LINK, path))
    is_sibling = _parent(path) == _parent(target)
    if not (is_sibling or path.startswith(f"{_parent(target)}/")):
        commands.append(make_directory(_parent(target)))
    if is_sibling or is_on_one_disk:
        commands.append(("mv", "-T", path, target))
    else:
        commands.append(_script(MOVE_ANYWHERE, path, target))
    return tuple(commands)


def move_existing(directory: str, target: str, parts: Sequence[str]) -> Words:
    """Return the command that moves those ``parts`` of a directory that exist to the same paths below ``target``."""
    return _script(_MOVE_EXISTING, directory, target, *parts)


def receive_file(path: str) -> Words:
    """Return the command that writes its input to a private file."""
    return _script('umask 077; cat >"$1"', path)


def install_files(paths: Sequence[str], mark: str) -> Words:
    """Return the command that replaces each file with ``FILE.part``. It keeps the old one, and its owner and mode.

    It is only printed. The doctor composes the content itself, and writes it with the same backup name.
    """
    return _script(_INSTALL, Aside("").marked(mark), *paths)


def may_replace(step: CopyFiles) -> bool:
    """Tell whether a copy may take the place of a directory. A backup never replaces an earlier one."""
    return bool(step.members) or not isinstance(step.target, Aside)


def kept_by_copy(target: str, members: Sequence[str], mark: str) -> str:
    """Return the path that keeps the directory which a copy replaces; with ``members``, they are kept below it."""
    return f"{target}/replaced.before-{mark}" if members else f"{target}.before-{mark}-copy"


def copy(path: str, target: str, members: Sequence[str] = (), *, kept: str, is_on_one_host: bool) -> CopyCommands:
    """Return the commands that copy a directory, or its ``members``, with owners and modes.

    Symbolic links are followed, so the copy shares no file with its source. An existing target moves to ``kept``;
    if that is empty, the copy fails. Members always need ``kept``. With ``EVERY_ENTRY``, its name becomes the suffix of
    each replaced file, because a resolver also reads the JWTs in subdirectories.
    """
    if members:
        return _copy_members(path, target, tuple(members), kept)
    partial = target + PARTIAL_SUFFIX
    stage = _stage_by_cp(path, partial) if is_on_one_host else _stage_by_tar(path, partial, EVERY_ENTRY)
    keep = (Call(_script(_KEEP_EXISTING, target, kept)),) if kept else ()
    return CopyCommands(partial, stage, (*keep, Call(("mv", "-T", partial, target))))


def _copy_members(path: str, target: str, members: Words, kept: str) -> CopyCommands:
    # inside the target, which can be a mount point
    partial = f"{target}/copy{PARTIAL_SUFFIX}"
    if members == EVERY_ENTRY:
        place = _script(_PLACE_FILES, partial, target, posixpath.basename(kept))
    else:
        members = tuple(f"./{posixpath.normpath(member)}" for member in members)
        place = _script(_PLACE_MEMBERS, partial, target, kept, *members)
    return CopyCommands(partial, _stage_by_tar(path, partial, members), (Call(place), Call(("rm", "-rf", partial))))


def _stage_by_cp(path: str, partial: str) -> tuple[Call, ...]:
    make_parent = () if _parent(path) == _parent(partial) else (Call(make_directory(_parent(partial))),)
    return (
        Call(("rm", "-rf", partial)),
        *make_parent,
        Call(("cp", "-aL", path, partial)),
        Call(("sync", "-f", partial)),
        Call(("diff", "-rq", path, partial)),
    )


def _stage_by_tar(path: str, partial: str, members: Words) -> tuple[Call, ...]:
    checksums = _script(_LIST_CHECKSUMS, path, *members)
    return (
        Call(("rm", "-rf", partial)),
        Call(make_directory(partial)),
        Call(("tar", "-C", partial, "-xpf", "-"), feed=("tar", "-C", path, "-chf", "-", *members)),
        Call(("sync", "-f", partial)),
        Call(_script(_COMPARE_CHECKSUMS, partial), feed=checksums, notices_short_input=True),
    )


def _parent(path: str) -> str:
    return posixpath.dirname(path) or "."


def _script(script: str, *arguments: str) -> Words:
    return ("sh", "-c", script, "sh", *arguments)
