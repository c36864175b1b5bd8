"""Interest streams that a server had to copy into a new store.

A server drops the messages that it copies before it has their consumers, and its replica still counts as current. Only
the system account shows the difference. The stores show where it is possible.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Final

from msgspec.structs import replace

from symphony_doctor.formats.nats import raft_state
from symphony_doctor.model import retention, timing
from symphony_doctor.model.evidence import Missing
from symphony_doctor.model.jetstream import Position, Store, StreamDirectory
from symphony_doctor.model.lookup import items_of
from symphony_doctor.sources.files.file_system import MAX_ENTRIES, FileSystem
from symphony_doctor.sources.node.recreated_streams import beginning_of
from symphony_doctor.sources.node.store import LARGEST_BLOCK, MAX_SAMPLED_STREAMS, block_names
from symphony_doctor.sources.observation import NodeFiles

_MAX_BLOCKS: Final = 2
"""Blocks of one stream that are read."""


def interest_replicas(node: NodeFiles) -> list[StreamDirectory]:
    """Return the directories of a node's replicated streams with interest retention."""
    return [directory for directory in items_of(node.stream_directories) if _is_replicated_interest(directory)]


def _is_replicated_interest(directory: StreamDirectory) -> bool:
    config = directory.config
    return config is not None and config.num_replicas > 1 and retention.setting(config, "retention") == "interest"


def with_beginning(node: NodeFiles, files: FileSystem) -> Store:
    """Return the node's store with the time at which its server first joined the meta group."""
    store = node.store.get()
    return replace(store, began_at=beginning_of(store, files))


def older_stores(nodes: Iterable[NodeFiles]) -> list[NodeFiles]:
    """Return the nodes whose store began before that of another node. Stores of an unknown age do not count."""
    dated = [node for node in nodes if not isinstance(node.store, Missing) and node.store.value.began_at]
    latest = max((node.store.get().began_at for node in dated), default=0.0)
    return [node for node in dated if node.store.get().began_at < latest - timing.CLOCK_TOLERANCE]


def with_oldest_messages(node: NodeFiles, files: FileSystem) -> Store:
    """Return the node's store with the oldest message since it began, for a sample of the interest streams."""
    store = node.store.get()
    oldest = []
    for directory in interest_replicas(node)[:MAX_SAMPLED_STREAMS]:
        records = _first_records(Path(directory.path(store.path), "msgs"), files)
        # an earlier message came with a restore or a join, and not through this cluster's Raft log
        record = next((record for record in records if record.at > store.began_at), None)
        if record is not None:
            oldest.append(Position(directory.account, directory.name, record.sequence, record.at))
    return replace(store, oldest_interest_messages=tuple(oldest))


def _first_records(folder: Path, files: FileSystem) -> Iterator[raft_state.RaftRecord]:
    """Yield the messages in the first blocks of a stream. A compressed block has none that can be read."""
    for name in block_names(items_of(files.list_directory(folder, MAX_ENTRIES)))[:_MAX_BLOCKS]:
        block = files.read_file(folder / name, LARGEST_BLOCK)
        if not isinstance(block, Missing):
            yield from raft_state.records(block.value)
