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
from symphony_doctor.model.jetstream import Assignment, Position, Store, StreamConfig
from symphony_doctor.model.lookup import items_of
from symphony_doctor.sources.files.file_system import MAX_ENTRIES, FileSystem
from symphony_doctor.sources.node.store import LARGEST_BLOCK, META_LIMIT, block_names
from symphony_doctor.sources.observation import NodeFiles

_MAX_STREAMS: Final = 1000
"""Streams whose first block is read."""


def single_replicas(node: NodeFiles, assignments: Iterable[Assignment]) -> list[Assignment]:
    """Return the assignments of the streams on a node's disk that have one replica, and no mirror or sources.

    Such a stream is recognized by ``created_at``, which only the assignment of a stream with one replica has.
    Streams that `join` has adopted are omitted, because they are older than the meta group although nothing was
    lost.
    """
    candidates = {
        (assignment.account, assignment.stream): assignment
        for assignment in assignments
        if assignment.created_at and not is_adopted(assignment)
    }
    if not candidates:
        return []
    streams = []
    for directory in items_of(node.stream_directories):
        assignment = candidates.get((directory.account, directory.name))
        if assignment is not None and _has_own_messages(directory.config):
            streams.append(assignment)
    return streams


def _has_own_messages(config: StreamConfig | None) -> bool:
    """Tell whether a stream is known not to copy its messages from other streams."""
    return config is not None and config.mirror is None and not config.sources


def beginning_of(store: Store, files: FileSystem) -> float:
    """Return when the server of a store first joined the meta group, in Unix seconds; 0 if that cannot be read."""
    meta = files.read_file(f"{store.meta.where}/meta.inf", META_LIMIT)
    return raft_state.created_at(meta.value) if isinstance(meta, Seen) else 0.0


def with_recreated(assignments: Iterable[Assignment], node: NodeFiles, files: FileSystem) -> Store:
    """Return the node's store with the time at which it began, and the streams that the server created again.

    Such a stream is older than the store according to its assignment, but has no file or message of that age.
    """
    store = node.store.get()
    began_at = beginning_of(store, files)
    # the time of creation is from the meta leader's clock, and not from that of this node
    created_before = began_at - timing.CLOCK_TOLERANCE
    older_streams = [stream for stream in single_replicas(node, assignments) if stream.created_at < created_before]
    recreated = (_first_message_if_recreated(store, stream, began_at, files) for stream in older_streams[:_MAX_STREAMS])
    return replace(store, began_at=began_at, recreated=tuple(filter(None, recreated)))


def _first_message_if_recreated(
    store: Store, stream: Assignment, began_at: float, files: FileSystem
) -> Position | None:
    """Return a stream's first message if the stream started again from nothing after ``began_at``; else ``None``.

    Its files must be newer than that time, and it must begin with a new message 1. If it is still empty, the result
    has sequence 0. A stream that was only copied from another node does not count, because its messages keep their
    times. Neither does a purged stream, because a purge removes the first block.
    """
    folder = Path(store.path, stream.account, "streams", stream.stream)
    meta_path = folder / "meta.inf"
    first_block_path = folder / "msgs" / "1.blk"
    blocks = block_names(items_of(files.list_directory(folder / "msgs", MAX_ENTRIES)))
    files.read_file(meta_path, META_LIMIT)  # a remote host reports the time of a file with its content
    first_block = files.read_file(first_block_path, LARGEST_BLOCK)
    if isinstance(first_block, Missing):
        return None
    # file times are whole seconds
    has_older_file = any((files.written_at(path) or 0.0) < began_at - 1 for path in (meta_path, first_block_path))
    if has_older_file:
        return None
    if not first_block.value:
        return Position(stream.account, stream.stream, 0, 0.0) if len(blocks) == 1 else None
    return _first_message_if_new(stream, first_block.value, began_at)


def _first_message_if_new(stream: Assignment, first_block: bytes, began_at: float) -> Position | None:
    """Return the position of a stream's first record, if it is message 1 and was published after ``began_at``."""
    first = next(raft_state.records(first_block), None)
    if first is None or first.sequence != 1 or first.at < began_at:
        return None  # the stream has, or had, messages from before the store began
    if not first.content:
        return None  # a copied replica has an empty record with a new time in place of a deleted message
    return Position(stream.account, stream.stream, first.sequence, first.at)
