"""The store of one node: its streams, and whether the next start uses it under the same name."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from msgspec import Struct

from symphony_doctor.model import timing
from symphony_doctor.model.access import account_signers
from symphony_doctor.model.cluster import Cluster, Node
from symphony_doctor.model.effective import configured_system_account
from symphony_doctor.model.evidence import Missing, Seen
from symphony_doctor.model.identity import Token
from symphony_doctor.model.instance import DeniedData
from symphony_doctor.model.jetstream import Assignment, MetaStore, Store, StreamConfig, StreamState, UnusedStore
from symphony_doctor.model.lookup import is_healthy, items_of, reported_streams
from symphony_doctor.model.membership import is_single_instance, runs_alone
from symphony_doctor.model.raft import peer_id
from symphony_doctor.model.store_paths import is_same_path, normalized
from symphony_doctor.safety.next_start import store_in_use

_MIN_CLUSTER_SIZE: Final = 2
"""The smallest number of nodes that has a meta group."""

_MIN_MISSING_STREAMS: Final = 2
"""The least number of missing streams that indicates a replaced store."""

_MAX_READ_DELAY_SECONDS: Final = 10.0
"""Seconds of messages that a busy stream can get between the reading of its disk and the response of its server."""

NEW_STREAM_SECONDS: Final = timing.NEW_STREAM + timing.ELECTION_ROUND
"""Seconds after which a new stream has its leader, and its directories on all nodes."""


class StreamKey(Struct, frozen=True, order=True, gc=False):
    """A stream by the public key of its account and its own name."""

    account: str
    name: str


def held_streams(node: Node) -> frozenset[StreamKey]:
    """Return the streams on the disk of a node, from their directories or else from its server.

    The directories are ignored if the server uses another store than the one in nats.config.
    """
    are_directories_in_use = (
        isinstance(node.stream_directories, Seen) and store_change(node) is None and not runs_with_other_store(node)
    )
    if are_directories_in_use:
        return stream_directories(node)
    return frozenset(
        StreamKey(state.account, state.config.name) for state in reported_streams(node) if state.config.is_file
    )


def held_by(cluster: Cluster, *names: str) -> frozenset[StreamKey]:
    """Return the streams on the disks of the nodes with these names."""
    streams: list[StreamKey] = []
    for node in cluster.nodes:
        if node.name in names:
            streams.extend(held_streams(node))
    return frozenset(streams)


def stream_directories(node: Node) -> frozenset[StreamKey]:
    """Return the streams that have a directory with files in the configured store."""
    directories = items_of(node.stream_directories)
    return frozenset(
        StreamKey(directory.account, directory.name) for directory in directories if not directory.is_empty
    )


def denied_data(node: Node) -> tuple[DeniedData, ...]:
    """Return the data of a node that its server cannot use, because another user owns it."""
    return node.instance.value.denied if isinstance(node.instance, Seen) else ()


def unused_stores(node: Node) -> tuple[UnusedStore, ...]:
    """Return the stores of a node that its configuration does not name."""
    return node.store.value.unused if isinstance(node.store, Seen) else ()


def runs_with_other_store(node: Node) -> bool:
    """Tell whether a running server has none of the streams that the store of its nats.config holds.

    At its start, a server loads all stored streams of the accounts that it knows and trusts. So this one started with
    another directory: a relative path depends on the working directory, and a volume may have been replaced.

    This needs the complete report of a healthy server, and at least two stored streams.
    """
    if not isinstance(node.jetstream, Seen) or not isinstance(node.accounts, Seen) or node.jetstream.lacking:
        return False
    if not node.jetstream.value.enabled or not is_healthy(node):
        return False
    stored = _stored_streams_of(node, accounts=node.accounts.value - _untrusted_accounts(node))
    served = {StreamKey(state.account, state.config.name) for state in node.jetstream.value.streams}
    return len(stored) >= _MIN_MISSING_STREAMS and stored.isdisjoint(served)


def _stored_streams_of(node: Node, accounts: frozenset[str]) -> set[StreamKey]:
    """Return the streams of some accounts in the store that a node's nats.config names."""
    # a key without a name stands for streams that were not listed in time
    return {key for key in stream_directories(node) if key.name and key.account in accounts}


def _untrusted_accounts(node: Node) -> set[str]:
    """Return the accounts of a node whose JWTs the operator of its server has not signed.

    If the server does not report its operator, that of nats.config counts. Without either, no account is returned.
    """
    operators = node.server.value.operators if isinstance(node.server, Seen) else ()
    if not operators and isinstance(node.nats_config, Seen):
        configured = (located.value for located in node.nats_config.value.operators)
        operators = tuple(operator for operator in configured if isinstance(operator, Token))
    if not operators:
        return set()
    signers = account_signers(operators)
    return {account.key for account in items_of(node.account_claims) if account.token.issuer not in signers}


def are_stored_streams_known(node: Node) -> bool:
    """Tell whether it is known which streams a node has on its disk.

    An absent store counts as "no streams" only if the node is down. Otherwise the doctor may have read a mere copy of
    the node's configuration directory.
    """
    directories = node.stream_directories
    return isinstance(directories, Seen) or (directories.is_absence and node.is_down)


def will_be_clustered(node: Node, cluster: Cluster) -> bool:
    """Tell whether a node will be in a meta group after its next start.

    The routes in its nats.config decide. If they are unknown, the present state of its server does, and failing that
    the number of nodes.
    """
    if isinstance(node.nats_config, Seen) and node.nats_config.value.lacking("cluster.routes") is None:
        block = node.nats_config.value.cluster
        return block is not None and bool(block.routes)
    if isinstance(node.jetstream, Seen):
        return node.jetstream.value.meta is not None
    return cluster.size >= _MIN_CLUSTER_SIZE


def awaits_cluster_start(node: Node, cluster: Cluster) -> bool:
    """Tell whether a server still runs alone, although its nats.config has routes."""
    return runs_alone(node) and will_be_clustered(node, cluster)


def store_change(node: Node) -> tuple[str, str] | None:
    """Return the paths of the store with a node's data and of the one for its next start; ``None`` unless they differ.

    If the server reports its store, that path is compared with nats.config. Even if they match, the directory may have
    been moved while the server ran. Without a report, the disk decides: if the configured store is empty, the largest
    other store has the data.
    """
    if not isinstance(node.nats_config, Seen):
        return None
    if not isinstance(node.jetstream, Seen):
        return None if _seems_to_use_configured_store(node) else _store_change_from_disk(node)
    used_path = node.jetstream.value.store_dir
    jetstream_block = node.nats_config.value.jetstream
    if not used_path or jetstream_block is None or jetstream_block.store_dir is None:
        return None
    # the server appends its own folder (jetstream.go, EnableJetStream)
    configured_path = f"{jetstream_block.store_dir.value.rstrip('/')}/jetstream"
    if is_same_path(used_path, configured_path):
        return _moved_store(node)
    return used_path, configured_path


def _seems_to_use_configured_store(node: Node) -> bool:
    """Tell whether a server that does not report its store can be assumed to run with the one in its nats.config.

    A server creates its store when it starts. So if the configured store is absent, the server uses another one.
    """
    is_running = node.is_up or node.has_process
    is_store_absent = isinstance(node.stream_directories, Missing) and node.stream_directories.is_absence
    return is_running and not is_store_absent


def _moved_store(node: Node) -> tuple[str, str] | None:
    """Return the path of the data and that of the empty configured store, if a running server's store was moved.

    The data is in the first other store on the node that has the present state of the server's streams. ``None`` if no
    store has, or if the configured one is unknown or has directories of accounts.
    """
    if isinstance(node.store, Missing) or node.store.value.accounts:
        return None
    served = _served_file_streams(node)
    for unused in node.store.value.unused:
        if _has_current_streams(unused, served):
            return (unused.path, node.store.value.path) if unused.path else None
    return None


def _has_current_streams(store: UnusedStore, served: dict[StreamKey, StreamState]) -> bool:
    """Tell whether a directory has the streams of a running server, and is not an older copy of its store.

    ``served`` are the file streams that the server reports, and there must be some. The directory may be a few seconds
    behind them, because it was read at another moment. A negative last sequence was not read.
    """
    positions = {StreamKey(position.account, position.stream): position for position in store.streams}
    if not served or not served.keys() <= positions.keys():
        return False
    for key, state in served.items():
        position = positions[key]
        is_behind = 0 <= position.last_sequence < state.last_sequence and state.messages > 0
        if is_behind and state.last_at - position.written_at > _MAX_READ_DELAY_SECONDS:
            return False
    return True


def _served_file_streams(node: Node) -> dict[StreamKey, StreamState]:
    on_disk = (stream for stream in reported_streams(node) if stream.config.is_file)
    return {StreamKey(stream.account, stream.config.name): stream for stream in on_disk}


def has_vanished_store(node: Node) -> bool:
    """Tell whether the store that a running server uses is missing or empty, and was not found elsewhere."""
    store = node.store
    if not is_store_empty(node) or not node.is_up:
        return False
    if not store.where.endswith("/jetstream"):
        return False  # the path of the store is unknown
    if store_change(node) is not None:
        return False  # the data is in another directory
    path_in_use = store_in_use(node)
    if not path_in_use or not have_same_ending(normalized(path_in_use), normalized(store.where)):
        return False  # the server may use another directory than the empty one
    return _should_have_store_files(node)


def _should_have_store_files(node: Node) -> bool:
    """Tell whether there is proof that the store which the doctor has read for a running node should not be empty.

    If the doctor has read the directory of the real process or pod, any file that the server keeps is proof. But other
    directories may be mere copies of the configuration. There, the store must exist, and the server must report
    several file streams.
    """
    is_original_directory = isinstance(node.instance, Seen) or isinstance(node.pod, Seen)
    if is_original_directory and _keeps_files(node):
        return True
    if not isinstance(node.jetstream, Seen) or not isinstance(node.store, Seen):
        return False
    return len(_served_file_streams(node)) >= _MIN_MISSING_STREAMS


def _keeps_files(node: Node) -> bool:
    """Tell whether a running server has a file stream or is clustered; the meta group always has a directory."""
    if isinstance(node.jetstream, Seen):
        return node.jetstream.value.meta is not None or bool(_served_file_streams(node))
    return isinstance(node.nats_config, Seen) and node.nats_config.value.cluster is not None


def have_same_ending(path: str, other_path: str) -> bool:
    """Tell whether the last two components of two paths are equal, as in ``storage/jetstream``."""
    return path.split("/")[-2:] == other_path.split("/")[-2:]


def stopped_beside_vanished(cluster: Cluster) -> tuple[str, ...]:
    """Return the names of the stopped nodes without a store, if an interrupted repair of vanished stores left them so.

    That is assumed if the store of a running node has vanished too, and the nodes with a store are not a majority.
    """
    stopped = tuple(node.name for node in cluster.nodes if _is_stopped_without_store(node))
    if not stopped:
        return ()
    vanished = [node for node in cluster.nodes if has_vanished_store(node)]
    intact_count = len(cluster.nodes) - len(stopped) - len(vanished)
    if vanished and intact_count < cluster.majority:
        return stopped
    return ()


def _is_stopped_without_store(node: Node) -> bool:
    """Tell whether a node is down, its configured store is missing or empty, and no other store has its data."""
    if not node.is_down or not isinstance(node.nats_config, Seen):
        return False
    return is_store_empty(node) and store_change(node) is None


def is_store_link_or_mount(node: Node) -> bool:
    """Tell whether the jetstream directory of a node is a symbolic link or a mount point, which must stay in place."""
    return isinstance(node.store, Seen) and (node.store.value.is_link or _is_mount_point(node.store.value))


def link_or_mount_paths(node: Node) -> list[str]:
    """Return those of a node's directories for streams and account JWTs that are known to be links or mount points."""
    if isinstance(node.store, Missing):
        return []
    paths = [node.store.value.path] if is_store_link_or_mount(node) else []
    if node.store.value.is_resolver_fixed:
        paths.append(node.account_files.where)
    return paths


def _is_mount_point(store: Store) -> bool:
    return store.disk is not None and store.disk.mount == (store.real_path or store.path)


def backup_base_path(node: Node, store: str) -> str:
    """Return the path beside which a backup is made of data that leaves ``store``, a node's jetstream directory.

    That place is on the disk of the store, even if store_dir is a link or a mount point. Only a store that is itself
    a
    mount point has none, because a server takes each directory in it for an account. Its backup is in store_dir.
    """
    if isinstance(node.store, Missing) or not node.store.value.is_link:
        return store
    linked_store = node.store.value
    return store if _is_mount_point(linked_store) else linked_store.real_path


def awaits_copy(node: Node) -> bool:
    """Tell whether the copy of another store to a node has begun, and is not complete."""
    return isinstance(node.store, Seen) and node.store.value.awaits_copy


def is_store_empty(node: Node) -> bool:
    """Tell whether the store of a node is known to be missing or empty."""
    if isinstance(node.store, Seen):
        return not node.store.value.accounts
    return node.store.is_absence


def _store_change_from_disk(node: Node) -> tuple[str, str] | None:
    """Return the paths of the largest unused store and of the configured one, if the latter has no streams.

    An unused store is a directory with streams that nats.config does not name. The largest has the most streams.
    """
    if isinstance(node.store, Missing) or not node.store.value.unused or awaits_copy(node):
        return None
    directories = node.stream_directories
    is_empty = not directories.value if isinstance(directories, Seen) else directories.is_absence
    if not is_empty:
        return None
    largest = max(node.store.value.unused, key=lambda store: len(store.streams))
    return largest.path, node.store.value.path


def is_missing_from_peers(node: Node) -> bool:
    """Tell whether a node's server is missing from the peers in the meta group state on its own disk.

    False if that state is unknown or lists no peers.
    """
    meta = meta_store(node)
    if not isinstance(meta, Seen) or not meta.value.peers:
        return False
    return peer_id(node.peer_name) not in meta.value.peers


def is_renamed(node: Node) -> bool:
    """Tell whether a running member gets another name at its next start; false if either name is unknown."""
    server = node.server if isinstance(node.server, Seen) else node.greeting
    if not isinstance(server, Seen) or not isinstance(node.nats_config, Seen) or is_single_instance(node):
        return False
    configured_name = node.nats_config.value.server_name
    running_name = server.value.server_name
    if configured_name is None and node.nats_config.value.lacking("server_name") is not None:
        return False  # the configured name is unknown
    if configured_name is None:
        # a server without a name uses its id, which changes at each start
        return running_name == server.value.server_id
    return bool(running_name) and configured_name.value != running_name


def former_system_account(node: Node) -> str | None:
    """Return the key of the account under which a node stores its meta group, if nats.config names another one.

    The meta group lives in the directory of the system account, so the next start would create a new, empty one. The
    running server is consulted first, then the disk. ``None`` if no such change is known.
    """
    if changes_system_account(node):
        return node.server.get().system_account
    return node.store.value.former_system_account if isinstance(node.store, Seen) else None


def changes_system_account(node: Node) -> bool:
    """Tell whether nats.config gives a running server another system account, which has no directory in its store."""
    if not isinstance(node.server, Seen) or not isinstance(node.nats_config, Seen) or isinstance(node.store, Missing):
        return False
    configured = configured_system_account(node.nats_config.value)
    running = node.server.value.system_account
    if not running or not configured:
        return False
    return configured != running and configured not in node.store.value.accounts


def stored_replicated_streams(nodes: Iterable[Node]) -> dict[StreamKey, StreamConfig]:
    """Return the streams with several replicas on the disks of some nodes, each with its configuration."""
    configs = {}
    for node in nodes:
        for directory in items_of(node.stream_directories):
            if directory.config is not None and directory.config.num_replicas > 1:
                configs[StreamKey(directory.account, directory.name)] = directory.config
    return configs


def meta_store(node: Node) -> Seen[MetaStore] | Missing:
    """Return the state of the meta group on the disk of a node."""
    if isinstance(node.store, Missing):
        return node.store
    return node.store.value.meta


def meta_logs(cluster: Cluster) -> list[tuple[Node, MetaStore]]:
    """Return the nodes from whose disk the assignments of the meta group were read, each with that state."""
    logs = []
    for node in cluster.nodes:
        meta = meta_store(node)
        if isinstance(meta, Seen) and meta.value.assignments is not None:
            logs.append((node, meta.value))
    return logs


def assignments_in(*metas: MetaStore) -> dict[StreamKey, Assignment]:
    """Return the stream assignments in some states of the meta group. For the same stream, the last state wins."""
    assignments = {}
    for meta in metas:
        for assignment in meta.assignments or ():
            assignments[StreamKey(assignment.account, assignment.stream)] = assignment
    return assignments
