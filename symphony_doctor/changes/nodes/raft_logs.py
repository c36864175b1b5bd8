"""Searches the Raft logs in the store of a node."""

from __future__ import annotations

from collections.abc import Iterable

from symphony_doctor.changes.nodes.shell import COPY_SECONDS, NodeShell
from symphony_doctor.remedies.scripts import script


async def groups_with_purge(shell: NodeShell, store: str, groups: Iterable[str]) -> list[str]:
    """Return those ``groups``, which may be patterns, whose log can have a purge with keep. Raises ``NodeFailed``."""
    lines = "".join(f"{group}\n" for group in groups).encode()
    output = await shell.run(script("find_purges"), store, what="read its Raft logs", data=lines, seconds=COPY_SECONDS)
    return output.decode().split()
