"""Recognises one directory under several paths: behind links, mounts and volumes, or on a file server."""

from __future__ import annotations

import re

from msgspec import Struct

from symphony_doctor.changes.nodes.shell import NodeShell
from symphony_doctor.remedies.scripts import script
from symphony_doctor.sources.files.file_system import inode_of


class DirectoryIdentity(Struct, frozen=True):
    """A directory that need not exist yet. ``keys`` identify it on its machine, and on any file server."""

    real_path: str
    keys: frozenset[str]

    def is_same(self, other: DirectoryIdentity) -> bool:
        """Tell whether two nodes would use one directory."""
        return not self.keys.isdisjoint(other.keys)


async def identify(shell: NodeShell, path: str) -> DirectoryIdentity:
    """Return what identifies the directory at a full path of a node, under any other name. Raises ``NodeFailed``.

    The directory need not exist. It is identified by its nearest existing parent, and the rest of its path.
    """
    output = await shell.run(script("identify_directory"), path, what=f"examine {path}")
    try:
        fields = output.decode(errors="replace").split("\0")
        device, inode, changed_at, mount_source, rest_of_path, real_path, _ = fields
    except ValueError:
        raise shell.failure(f"cannot examine {path}") from None
    keys = {f"{device} {inode} {rest_of_path}"}
    # the device differs between the hosts that mount one file server, but the inode and its time of change do not
    change_time = re.match(r"(?P<seconds>\d+) \S+ [\d:]+\.(?P<nanoseconds>\d{9})", changed_at)
    if change_time:
        changed_at_nanoseconds = int(change_time["seconds"] + change_time["nanoseconds"])
        if id_on_file_server := inode_of(int(inode), changed_at_nanoseconds, mount_source):
            keys.add(f"{id_on_file_server} {rest_of_path}")
    return DirectoryIdentity(real_path, frozenset(keys))
