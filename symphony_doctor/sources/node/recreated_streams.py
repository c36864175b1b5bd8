"""Streams with one replica that a server has created again, empty, in a new store.

Nothing in a server's responses shows this: such a stream keeps its time of creation. But the meta group writes the time
of a server's first start into its meta.inf, and never changes it (filestore.go, newFileStoreWithCreated).
"""

from __future__ import annotations

from collections.abc import Iterable
from pathlib import Path
from typing import Final

from msgspec.structs import replace

from symphony_doctor.formats.nats import raft_state
from symphony_doctor.formats.nats.first_meta_state import is_adopted
from symphony_doctor.model import timing
from symphony_doctor.model.evidence import Missing, Seen
from symphony_doctor.model.jetstream import Assignment, Position, Store
from symphony_doctor.model.lookup import items_of
from symphony_doctor.sources.files.file_system import MAX_ENTRIES, FileSystem
from symphony_doctor.sources.node.store import LARGEST_BLOCK, META_LIMIT, block_names
from symphony_doctor.sources.observation import NodeFiles

_MAX_STREAMS: Final = 1000
"""Streams whose first block is read."""


def single_replicas(node: NodeFiles, assignments: Iterable[Assignment]) -> list[Assignment]:
    """Return the streams on a node's disk that have one replica, and that no other stream fills.

    Those that `join` has adopted are omitted: they are older than the meta group without any loss.
    """
    single = {(each.account, each.stream): each for each in assignments if each.created_at and not is_adopted(each)}
    return [
        single[directory.account, directory.name]
        for directory in (items_of(node.stream_directories) if single else ())
        if (directory.account, directory.name) in single
        and (config := directory.config) is not None
        and config.mirror is None
        and not config.sources
    ]


def beginning_of(store: Store, files: FileSystem) -> float:
    """Return when the server of a store first joined the meta group, in Unix seconds; 0 if that cannot be read."""
    meta = files.read_file(f"{store.meta.where}/meta.inf", META_LIMIT)
    return raft_state.created_at(meta.value) if isinstance(meta, Seen) else 0.0


def with_recreated(assignments: Iterable[Assignment], node: NodeFiles, files: FileSystem) -> Store:
    """Add when a store began, and its streams that are older than that, but have no file or message that is."""
    store = node.store.get()
    began_at = beginning_of(store, files)
    # the meta leader's clock dates a stream
    older = [each for each in single_replicas(node, assignments) if each.created_at < began_at - timing.CLOCK_TOLERANCE]
    recreated = (_recreated(store, each, began_at, files) for each in older[:_MAX_STREAMS])
    return replace(store, began_at=began_at, recreated=tuple(filter(None, recreated)))


def _recreated(store: Store, stream: Assignment, began_at: float, files: FileSystem) -> Position | None:
    """Return the first message of a stream, or sequence 0, if its files and its sequences begin after ``began_at``.

    A replica that was copied from another node has the times of its messages. A purge removes the first block.
    """
    folder = Path(store.path, stream.account, "streams", stream.stream)
    paths = folder / "meta.inf", folder / "msgs" / "1.blk"
    blocks = block_names(items_of(files.list_directory(folder / "msgs", MAX_ENTRIES)))
    files.read_file(paths[0], META_LIMIT)  # a remote host reports the time of a file with its content
    block = files.read_file(paths[1], LARGEST_BLOCK)
    # file times are whole seconds
    if isinstance(block, Missing) or any((files.written_at(path) or 0.0) < began_at - 1 for path in paths):
        return None
    if not block.value:
        return Position(stream.account, stream.stream, 0, 0.0) if len(blocks) == 1 else None
    first = next(raft_state.records(block.value), None)
    # a copy has an empty record with a new time in place of a deleted message
    if first is None or first.sequence != 1 or first.at < began_at or not first.content:
        return None
    return Position(stream.account, stream.stream, first.sequence, first.at)
