"""Reads from the listing of a store which Raft groups and streams have the directories that a server needs."""

from __future__ import annotations

import stat

from symphony_doctor.model.jetstream import StoreLayout
from symphony_doctor.sources.files.tree import MAX_IN_TREE, Tree

_ENTRIES_PER_STREAM = 4
"""At least: its directory, meta.inf, meta.sum and msgs."""


def can_have_layout(streams: int) -> bool:
    """Tell whether a store with so many streams can be listed completely, which a layout needs."""
    return streams * _ENTRIES_PER_STREAM < MAX_IN_TREE


def layout_of(tree: Tree) -> StoreLayout | None:
    """Return the Raft groups that have both their directories in a store, and the streams that have no block.

    Return ``None`` if a part of the store was not listed, or is behind a link.
    """
    if not tree.is_complete or any(stat.S_ISLNK(entry.mode) for entry in tree.entries.values()):
        return None
    groups: list[str] = []
    streams: set[tuple[str, str]] = set()
    with_blocks: set[tuple[str, str]] = set()
    for path in tree.entries:
        match path.split("/"):
            case [_, "_js_", group] if f"{path}/msgs" in tree.entries and f"{path}/snapshots" in tree.entries:
                groups.append(group)
            case [account, "streams", stream]:
                streams.add((account, stream))
            case [account, "streams", stream, "msgs", name] if name.endswith(".blk"):
                with_blocks.add((account, stream))
    return StoreLayout(frozenset(groups), tuple(sorted(streams - with_blocks)))
