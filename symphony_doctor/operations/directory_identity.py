"""Recognises one directory under several paths: behind links, mounts and volumes, or on a file server."""

from __future__ import annotations

import re

from msgspec import Struct

from symphony_doctor.operations.shell import NodeShell
from symphony_doctor.scripts import script
from symphony_doctor.sources.files.file_system import inode_of


class DirectoryIdentity(Struct, frozen=True):
    """A directory that need not exist yet. ``keys`` identify it on its machine, and on any file server."""

    real_path: str
    keys: frozenset[str]

    def is_same(self, other: DirectoryIdentity) -> bool:
        """Tell whether two nodes would use one directory."""
        return not self.keys.isdisjoint(other.keys)


async def identify(shell: NodeShell, path: str) -> DirectoryIdentity:
    """Return the identity of a full path of a node. Raises ``NodeFailed``."""
    output = await shell.run(script("identify_directory"), path, what=f"examine {path}")
    try:
        device, inode, changed_at, source, rest, real_path, _ = output.decode(errors="replace").split("\0")
    except ValueError:
        raise shell.failure(f"cannot examine {path}") from None
    keys = {f"{device} {inode} {rest}"}
    time = re.match(r"(\d+) \S+ [\d:]+\.(\d{9})", changed_at)
    if time and (on_server := inode_of(int(inode), int(time[1] + time[2]), source)):
        keys.add(f"{on_server} {rest}")
    return DirectoryIdentity(real_path, frozenset(keys))
