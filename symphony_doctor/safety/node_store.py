"""The store of one node: its streams, and whether the next start uses it under the same name."""

from __future__ import annotations

from typing import Final

from msgspec import Struct

from symphony_doctor.model import timing
from symphony_doctor.model.cluster import Cluster, Node
from symphony_doctor.model.evidence import Missing, Seen
from symphony_doctor.model.instance import DeniedData
from symphony_doctor.model.jetstream import Assignment, MetaStore, StreamState, UnusedStore
from symphony_doctor.model.lookup import is_healthy, items_of, reported_streams
from symphony_doctor.model.raft import peer_id
from symphony_doctor.safety.next_start import configured_system_account, store_in_use

_CLUSTERED: Final = 2
"""The smallest number of nodes that has a meta group."""

_SEVERAL: Final = 2
"""The least number of missing streams that indicates a replaced store."""

_READ_APART: Final = 10.0
"""Seconds of messages that a busy stream can get between the reading of its disk and the response of its server."""

YOUNG: Final = timing.NEW_STREAM + timing.ELECTION_TIMEOUT_MAX + timing.HEARTBEAT
"""Seconds after which a new stream has its leader, and its directories on all nodes."""


class StreamKey(Struct, frozen=True, order=True, gc=False):
    """A stream by the public key of its account and its own name."""

    account: str
    name: str


def held_streams(node: Node) -> frozenset[StreamKey]:
    """Return the streams on the disk of a node, from their directories or else from its server.

    The directories are ignored if the server uses another store than the one in nats.config.
    """
    if isinstance(node.stream_directories, Seen) and store_change(node) is None and not is_elsewhere(node):
        return stream_directories(node)
    return frozenset(
        StreamKey(each.account, each.config.name) for each in reported_streams(node) if each.config.is_file
    )


def held_by(cluster: Cluster, *names: str) -> frozenset[StreamKey]:
    """Return the streams on the disks of the nodes with these names."""
    return frozenset(key for node in cluster.nodes if node.name in names for key in held_streams(node))


def stream_directories(node: Node) -> frozenset[StreamKey]:
    """Return the streams that have a directory with files in the configured store."""
    directories = items_of(node.stream_directories)
    return frozenset(StreamKey(each.account, each.name) for each in directories if not each.is_empty)


def denied_data(node: Node) -> tuple[DeniedData, ...]:
    """Return the data of a node that its server cannot use, because another user owns it."""
    return node.instance.value.denied if isinstance(node.instance, Seen) else ()


def unused_stores(node: Node) -> tuple[UnusedStore, ...]:
    """Return the stores of a node that its configuration does not name."""
    return node.store.value.unused if isinstance(node.store, Seen) else ()


def is_elsewhere(node: Node) -> bool:
    """Tell whether a running server has none of the streams that the store of its nats.config holds.

    At its start, a server loads all stored streams of known accounts. So this one started with another directory: a
    relative path depends on the working directory, and a volume may have been replaced.
    """
    if not isinstance(node.jetstream, Seen) or not isinstance(node.accounts, Seen) or node.jetstream.lacking:
        return False
    if not node.jetstream.value.enabled or not is_healthy(node):
        return False
    # a key without a name stands for streams that were not listed in time
    loaded = {key for key in stream_directories(node) if key.name and key.account in node.accounts.value}
    served = {StreamKey(each.account, each.config.name) for each in node.jetstream.value.streams}
    return len(loaded) >= _SEVERAL and not loaded & served


def tells_streams(node: Node) -> bool:
    """Tell whether it is known which streams a node has on its disk.

    A directory without a store may be a copy of the configuration alone, unless the node is known to be down.
    """
    directories = node.stream_directories
    return isinstance(directories, Seen) or (directories.is_absence and node.is_down)


def will_be_clustered(node: Node, cluster: Cluster) -> bool:
    """Tell whether a node will be in a meta group after its next start, from nats.config or else its server."""
    if isinstance(node.nats_config, Seen) and node.nats_config.value.lacking("cluster.routes") is None:
        block = node.nats_config.value.cluster
        return block is not None and bool(block.routes)
    if isinstance(node.jetstream, Seen):
        return node.jetstream.value.meta is not None
    return cluster.size >= _CLUSTERED


def store_change(node: Node) -> tuple[str, str] | None:
    """Return the store in use and the store in nats.config, if they differ; else ``None``.

    For a stopped server, an unused store counts as the one in use if the configured store is empty. A relative path is
    compared as a suffix, because the server's working directory is unknown.
    """
    if not isinstance(node.nats_config, Seen):
        return None
    if not isinstance(node.jetstream, Seen):
        # a server creates its store at its start, so it does not run with one that does not exist
        is_absent = isinstance(node.stream_directories, Missing) and node.stream_directories.is_absence
        return None if (node.is_up or node.has_process) and not is_absent else _stopped_change(node)
    used = node.jetstream.value.store_dir
    block = node.nats_config.value.jetstream
    if not used or block is None or block.store_dir is None:
        return None
    # the server appends its own folder (jetstream.go, EnableJetStream)
    configured = f"{block.store_dir.value.rstrip('/')}/jetstream"
    is_same = _normal(used) == _normal(configured)
    if not configured.startswith("/"):
        is_same = f"/{_normal(used)}".endswith(f"/{_normal(configured)}")
    elif not used.startswith("/"):
        is_same = f"/{_normal(configured)}".endswith(f"/{_normal(used)}")
    return _replaced(node) if is_same else (used, configured)


def _replaced(node: Node) -> tuple[str, str] | None:
    """Return the former and the current store, if the store of a running server is now in another directory."""
    if isinstance(node.store, Missing) or node.store.value.accounts:
        return None
    served = _served_files(node)
    moved = (unused.path for unused in node.store.value.unused if _is_current(unused, served))
    return (path, node.store.value.path) if (path := next(moved, "")) else None


def _is_current(store: UnusedStore, served: dict[StreamKey, StreamState]) -> bool:
    """Tell whether a directory has the streams of a running server, and is not an older copy of its store."""
    positions = {StreamKey(position.account, position.stream): position for position in store.streams}
    if not served or not served.keys() <= positions.keys():
        return False
    for key, state in served.items():
        position = positions[key]
        is_behind = 0 <= position.last_sequence < state.last_sequence and state.messages > 0
        if is_behind and state.last_at - position.written_at > _READ_APART:
            return False
    return True


def _served_files(node: Node) -> dict[StreamKey, StreamState]:
    on_disk = (stream for stream in reported_streams(node) if stream.config.is_file)
    return {StreamKey(stream.account, stream.config.name): stream for stream in on_disk}


def has_vanished_store(node: Node) -> bool:
    """Tell whether the store that a running server uses is missing or empty, and was not found elsewhere."""
    store = node.store
    if not is_store_empty(node) or not node.is_up:
        return False
    if not store.where.endswith("/jetstream") or store_change(node) is not None:
        return False
    used = store_in_use(node)
    if not used or _normal(used).split("/")[-2:] != _normal(store.where).split("/")[-2:]:
        return False
    # a copy of the node's directory can lack the store
    is_original = isinstance(node.instance, Seen) or isinstance(node.pod, Seen)
    if isinstance(node.jetstream, Seen):
        has_data = node.jetstream.value.meta is not None or bool(_served_files(node))
        return (is_original and has_data) or (isinstance(store, Seen) and len(_served_files(node)) >= _SEVERAL)
    # a server in a cluster creates the directory of the meta group when it starts
    config = node.nats_config
    return is_original and isinstance(config, Seen) and config.value.cluster is not None


def stopped_beside_vanished(cluster: Cluster) -> tuple[str, ...]:
    """Return the stopped nodes without a store, if they and running ones with a vanished store leave no quorum.

    An interrupted repair of vanished stores leaves this state.
    """
    stopped = tuple(node.name for node in cluster.nodes if _is_stopped_without_store(node))
    vanished = sum(map(has_vanished_store, cluster.nodes)) if stopped else 0
    intact = len(cluster.nodes) - len(stopped) - vanished
    return stopped if vanished and intact < cluster.majority else ()


def _is_stopped_without_store(node: Node) -> bool:
    return node.is_down and isinstance(node.nats_config, Seen) and is_store_empty(node) and store_change(node) is None


def is_store_empty(node: Node) -> bool:
    """Tell whether the store of a node is known to be missing or empty."""
    return not node.store.value.accounts if isinstance(node.store, Seen) else node.store.is_absence


def _stopped_change(node: Node) -> tuple[str, str] | None:
    if isinstance(node.store, Missing) or not node.store.value.unused:
        return None
    directories = node.stream_directories
    is_empty = not directories.value if isinstance(directories, Seen) else directories.is_absence
    largest = max(node.store.value.unused, key=lambda each: len(each.streams))
    return (largest.path, node.store.value.path) if is_empty else None


def is_no_peer(node: Node) -> bool:
    """Tell whether a node's server is missing from the peers in the meta group state on its own disk."""
    meta = meta_store(node)
    return isinstance(meta, Seen) and bool(meta.value.peers) and peer_id(node.peer_name) not in meta.value.peers


def is_renamed(node: Node) -> bool:
    """Tell whether a running server gets another name at its next start."""
    server = node.server if isinstance(node.server, Seen) else node.greeting
    if not isinstance(server, Seen) or not isinstance(node.nats_config, Seen):
        return False
    configured = node.nats_config.value.server_name
    running = server.value.server_name
    if configured is None and node.nats_config.value.lacking("server_name") is not None:
        return False
    if configured is None:
        # a server without a name uses its id, which changes at each start
        return running == server.value.server_id
    return bool(running) and configured.value != running


def former_system_account(node: Node) -> str | None:
    """Return a node's former system account, if its next start creates a new meta group under another one."""
    if changes_system_account(node):
        return node.server.get().system_account
    return node.store.value.former_system_account if isinstance(node.store, Seen) else None


def changes_system_account(node: Node) -> bool:
    """Tell whether the next start of a running server uses a system account that its store does not have."""
    if not isinstance(node.server, Seen) or not isinstance(node.nats_config, Seen) or isinstance(node.store, Missing):
        return False
    configured = configured_system_account(node.nats_config.value)
    running = node.server.value.system_account
    return bool(running and configured) and configured != running and configured not in node.store.value.accounts


def _normal(path: str) -> str:
    parts: list[str] = []
    for part in path.split("/"):
        if part == "..":
            del parts[-1:]
        elif part not in {"", "."}:
            parts.append(part)
    return "/".join(parts)


def meta_store(node: Node) -> Seen[MetaStore] | Missing:
    """Return the state of the meta group on the disk of a node."""
    if isinstance(node.store, Missing):
        return node.store
    return node.store.value.meta


def meta_logs(cluster: Cluster) -> list[tuple[Node, MetaStore]]:
    """Return the nodes from whose disk the assignments of the meta group were read, each with that state."""
    metas = ((node, meta_store(node)) for node in cluster.nodes)
    return [(node, meta.value) for node, meta in metas if isinstance(meta, Seen) and meta.value.assignments is not None]


def assignments_in(*metas: MetaStore) -> dict[StreamKey, Assignment]:
    """Return the assignments in some states of the meta group."""
    return {StreamKey(each.account, each.stream): each for meta in metas for each in meta.assignments or ()}
