"""The commands for a fixed directory: a symbolic link or a mount point. It stays in place, and its content moves.

A renamed link would leave its data behind, and a mount point cannot be renamed. The rules of ``file_commands`` apply.
"""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from symphony_doctor.steps import file_commands
from symphony_doctor.steps.file_commands import DEFINE_MOUNT_OF, Call, CopyCommands, Words

DEFINE_IS_FIXED: Final = (
    f"{DEFINE_MOUNT_OF}; "
    'is_fixed() { [ -d "$1" ] && { [ -L "$1" ] || '
    '{ [ -r "$1" ] && [ -r "$1/.." ] && [ "$(mount_of "$1")" != "$(mount_of "$1/..")" ]; }; }; }'
)
"""Defines a function that succeeds for a fixed directory."""

_MOVE_CONTENT: Final = (
    f"set -e; {DEFINE_IS_FIXED}; s=$1; t=$2; "
    # calls the function $2 for each entry e of the directory $1
    'each() { for e in "$1"/* "$1"/.[!.]*; do '
    'case $e in */lost+found|*.part) ;; *) if [ -e "$e" ]; then $2; fi;; esac; done; }; '
    'refuse() { echo "$t is not empty" >&2; exit 1; }; '
    'clone() { cp $o "$e" "$p/"; diff -rq "$e" "$p/${e##*/}"; }; '
    'give() { mv "$e" "$d/"; }; '
    # p gets all entries first. On one disk these are hard links, which need no room
    'each "$t" refuse; p=$t.part; if is_fixed "$t"; then p=$t/moving.part; fi; rm -rf "$p"; mkdir -p "$p"; '
    'chmod "$(stat -Lc %a "$s")" "$p"; chown "$(stat -Lc %u:%g "$s")" "$p" || :; '
    'o=-aL; [ "$(mount_of "$s")" != "$(mount_of "$p")" ] || o=-al; each "$s" clone; sync -f "$p"; '
    'if is_fixed "$t"; then d=$t; each "$p" give; rmdir "$p"; else mv -T "$p" "$t"; fi; sync -f "$t"; '
    # the originals lose their names before their removal, which can take long
    'if is_fixed "$s"; then d=$s/moved.part; rm -rf "$d"; mkdir "$d"; each "$s" give; '
    'else d=$s.moved.part; rm -rf "$d"; mv -T "$s" "$d"; fi; rm -rf "$d"'
)

INCOMING: Final = "incoming"
"""With the suffix of a partial copy, the entry of a fixed directory that receives its new content."""


def move(path: str, target: str) -> Words:
    """Return the command that moves a directory, if it or the ``target`` is fixed. The target must have no content."""
    return ("sh", "-c", _MOVE_CONTENT, "sh", path, target)


def copy(path: str, target: str, *, kept: str, is_on_one_host: bool) -> CopyCommands:
    """Return the commands that copy a directory into the fixed ``target``, whose content moves to any ``kept``."""
    commands = file_commands.copy(path, f"{target}/{INCOMING}", kept="", is_on_one_host=is_on_one_host)
    keep = (Call(move(target, kept)),) if kept else ()
    return replace(commands, place=(*keep, Call(move(commands.partial, target))))
