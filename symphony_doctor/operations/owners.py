"""Changes the owner of a node's data as root, and changes it back.

The user of the server controls these directories. So no symbolic link is followed, each change is made from within the
directory of its entry, and a file with a second hard link keeps its owner.
"""

from __future__ import annotations

from typing import Final

from symphony_doctor.model.action import NodeControl
from symphony_doctor.model.steps import ChangeOwner

_TIMEOUT_SECONDS: Final = 3600.0

_FIND: Final = r"""
set -e; [ -e "$1" ] || exit 0; cd -P -- "$1"
[ "$(pwd -P)" = "$1" ] || { echo "it is behind a symbolic link" >&2; exit 1; }
PATH=/usr/sbin:/usr/bin:/sbin:/bin; user=$2; depth=$3; shift 3
find . -ignore_readdir_race -maxdepth "$depth" \( -name lost+found -o -name '*.before-*' -o -name '*
*' \) -prune -o ! -uid "$user" \( -type d -o -type f -links 1 \) "$@"
"""
"""Applies the actions of find to the entries of a directory that another user owns."""

_RESTORE: Final = r"""
while IFS= read -r line; do
  owner=${line%% *}; path=${line#* }; path=$1${path#.}; parent=${path%/*}
  cd -P -- "${parent:-/}" 2>/dev/null && [ "$(pwd -P)" = "${parent:-/}" ] && [ -e "./${path##*/}" ] || continue
  chown -h "+$owner" "./${path##*/}" || exit
done
"""

_ALL_LEVELS: Final = 64


async def former_owners(node: NodeControl, step: ChangeOwner) -> bytes:
    """Return the owner and the relative path of each entry that a step changes, one on a line."""
    return await _find(node, step, "-printf", r"%U %p\n", what=f"list the owners in {step.path}")


async def change_owner(node: NodeControl, step: ChangeOwner) -> None:
    """Make ``step.user`` the owner of ``step.path``, and for a tree of its content too. Groups and modes stay."""
    action = ("-execdir", "chown", "-h", f"+{step.user}", "{}", "+")
    await _find(node, step, *action, what=f"change the owner of {step.path}")


async def restore_owners(node: NodeControl, directory: str, owners: bytes) -> None:
    """Restore the ``owners``, which ``former_owners`` has listed, of the entries that still exist in a directory."""
    await node.run(
        _RESTORE, directory, what=f"restore the owners in {directory}", data=owners, seconds=_TIMEOUT_SECONDS
    )


async def _find(node: NodeControl, step: ChangeOwner, *action: str, what: str) -> bytes:
    """Run an ``action`` of find on the entries of a step that another user owns. ``what`` names it in an error."""
    depth = _ALL_LEVELS if step.is_tree else 0
    return await node.run(
        _FIND, node.path(step.path), str(step.user), str(depth), *action, what=what, seconds=_TIMEOUT_SECONDS
    )
