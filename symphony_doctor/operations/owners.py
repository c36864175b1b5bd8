"""Changes the owner of a node's data as root, and changes it back.

The user of the server controls these directories. So no symbolic link is followed, each change is made from within the
directory of its entry, and a file with a second hard link keeps its owner.
"""

from __future__ import annotations

from typing import Final

from symphony_doctor.model.action import NodeControl
from symphony_doctor.model.steps import ChangeOwner
from symphony_doctor.scripts import script
from symphony_doctor.steps.file_commands import owner_arguments

_TIMEOUT_SECONDS: Final = 3600.0


async def former_owners(node: NodeControl, step: ChangeOwner) -> bytes:
    """Return the owner and the relative path of each entry that a step changes, one on a line."""
    arguments = owner_arguments(node.path(step.path), step)
    what = f"list the owners in {step.path}"
    return await node.run(script("list_owners"), *arguments, what=what, seconds=_TIMEOUT_SECONDS)


async def change_owner(node: NodeControl, step: ChangeOwner) -> None:
    """Make ``step.user`` the owner of ``step.path``, and for a tree of its content too. Groups and modes stay."""
    arguments = owner_arguments(node.path(step.path), step)
    what = f"change the owner of {step.path}"
    await node.run(script("change_owner"), *arguments, what=what, seconds=_TIMEOUT_SECONDS)


async def restore_owners(node: NodeControl, directory: str, owners: bytes) -> None:
    """Restore the ``owners``, which ``former_owners`` has listed, of the entries that still exist in a directory."""
    what = f"restore the owners in {directory}"
    await node.run(script("restore_owners"), directory, what=what, data=owners, seconds=_TIMEOUT_SECONDS)
