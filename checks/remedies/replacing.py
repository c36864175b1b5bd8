"""Procedures that start nodes with the store or the meta group of another node."""

from __future__ import annotations

from symphony_doctor.api import (
    AnyStep,
    BackupLocation,
    Cluster,
    ClusterReplicas,
    CopyConfiguration,
    CopyFiles,
    Iterable,
    Iterator,
    MoveAside,
    Node,
    Pause,
    Remedy,
    Risk,
    Seen,
    StreamKey,
    held_streams,
    on_each,
)
from symphony_doctor.internal_api import awaits_copy, held_by, is_absent, node_of, stored_replicated_streams

from ..common.wording import listing
from .commands import (
    PREPARED_START,
    START,
    STOP,
    WAIT,
    edit_file,
)
from .paths import (
    account_keys,
    accounts_of,
    copy_accounts,
    copy_directory,
    copy_store,
    move_marker_aside,
    parent,
    part_backup_path,
    replaced_by,
    storage_of,
    store_backup_path,
    stream_directories,
)
from .procedures import step, while_stopped


def has_all_replicated_streams(cluster: Cluster, name: str) -> bool:
    """Return whether a node holds every stream with several replicas: then its store can replace all others."""
    return held_by(cluster, name).issuperset(stored_replicated_streams(cluster.nodes))


def start_in_order(cluster: Cluster, names: tuple[str, ...]) -> Remedy:
    """Return the remedy that stops the nodes and starts them in the order of ``names``, the newest store first.

    In Raft, a replica does not vote for one that has fewer messages. If the newest store starts first, it takes part
    in the first election of each stream, so an outdated replica cannot win that.

    A new machine, which has no nats.config, first gets the configuration of the first node.
    """
    commands = [*step("1. Stop all nodes", *on_each(names, STOP))]
    for name in names:
        commands += _give_identity(node_of(cluster, name), names[0])
    for name in names[:-1]:
        commands += step(f"3. Start {name}. Continue when its streams have a leader", PREPARED_START, node=name)
        commands += step("3. Wait for elections; large stores need longer", Pause(30))
    commands += step(f"4. Start {names[-1]} last", PREPARED_START, node=names[-1])
    commands += step("5. Wait until the cluster is healthy", WAIT)
    return Remedy(
        f"Start the nodes in this order, the newest store first: {', '.join(names)}",
        tuple(commands),
        Risk.DISRUPTIVE,
    )


def _give_identity(node: Node, source: str) -> Iterator[AnyStep]:
    """Yield the step that copies nats.config and symphony.config from ``source``, if the node has no nats.config."""
    if is_absent(node.nats_config):
        heading = f"2. Give {node.name} the identity of {source}. Set its own server_name, ports and cluster block"
        yield from step(heading, CopyConfiguration(source), node=node.name)


def copy_storage(cluster: Cluster, source: str, targets: Iterable[str], *, also_start: Iterable[str] = ()) -> Remedy:
    """Return the remedy that copies the store of ``source`` to the ``targets``, and then starts all of these nodes.

    No node starts before all copies have succeeded, because nodes with empty stores would outvote the data. A target
    without nats.config also gets the configuration. ``also_start`` are further stopped nodes that start with them.
    """
    source_node = cluster.node(source)
    target_nodes = [node for node in map(cluster.node, targets) if node is not None]
    target_names = tuple(node.name for node in target_nodes)
    commands = [*step("1. Stop these nodes", *on_each((*target_names, source), STOP))]
    for node in target_nodes:
        if source_node is not None:
            commands += _copy_data(cluster, source_node, node)
        commands += _give_identity(node, source)
        if awaits_copy(node):
            # an interrupted copy has left a marker file, which keeps the node from starting
            commands += step(f"3. Only if its copy succeeded: allow {node.name} to start", move_marker_aside(node))
    starts = (*on_each((source, *target_names), PREPARED_START), *on_each(also_start, START))
    commands += step("4. Only if all copies succeeded: start all nodes", *starts)
    commands += step("5. Wait until the cluster is healthy", WAIT)
    return Remedy(
        f"Copy the storage of {source} to {listing(target_names)} before any of them starts",
        tuple(commands),
        Risk.DISRUPTIVE,
    )


def _copy_data(cluster: Cluster, source: Node, target: Node) -> Iterator[AnyStep]:
    """Yield the steps that replace the store of ``target`` with that of ``source``.

    The target keeps the streams that the source lacks. It also gets the account JWTs of the source if two things
    hold: it has only a part of those accounts and no others, and it has no streams or only an unfinished copy.
    """
    copy_steps = copy_store(source, target, has_store=isinstance(target.store, Seen))
    yield from step(f"2. Copy the storage to {target.name}", *copy_steps)
    # the source need not have a replica of every stream of the target
    yield from _keep_streams(cluster, target, source.name)
    has_only_some_jwts = account_keys(target) < account_keys(source)
    if has_only_some_jwts and (awaits_copy(target) or not held_streams(target)):
        backup_path = BackupLocation(accounts_of(target)) if isinstance(target.account_files, Seen) else None
        yield from copy_accounts(f"2. Copy the account JWTs to {target.name}", source, target, kept=backup_path)


def _keep_streams(cluster: Cluster, node: Node, source: str) -> Iterator[AnyStep]:
    """Yield the steps that copy back the streams which a node had, and which its new store from ``source`` lacks.

    Earlier steps move the node's store aside, and replace it with a copy of the store of ``source``. The streams are
    copied from that backup. If an earlier attempt was interrupted, some streams are only in the backup of that
    attempt, and are copied from there.
    """
    storage = storage_of(node)
    source_node = cluster.node(source)
    if source_node is None:
        return
    backup_by_stream: dict[StreamKey, str | BackupLocation] = dict.fromkeys(held_streams(node), store_backup_path(node))
    earlier_backup = node.store.value.replaced if isinstance(node.store, Seen) else None
    if earlier_backup is not None:
        for position in earlier_backup.streams:
            backup_by_stream.setdefault(StreamKey(position.account, position.stream), parent(earlier_backup.path))
    for key in sorted(backup_by_stream.keys() - held_streams(source_node)):
        yield from step(
            f"3. Restore the streams of {node.name} that {source} does not have",
            CopyFiles(backup_by_stream[key], to=node.name, target=storage, members=stream_directories(key)),
            node=node.name,
        )


def can_replace_others(cluster: Cluster, name: str) -> bool:
    """Return whether the store of a node is known to have all messages of the replicated streams of all others."""
    source = node_of(cluster, name)
    discards = (replaced_by(source, node) for node in cluster.nodes if node is not source)
    return has_all_replicated_streams(cluster, name) and ClusterReplicas(cluster).cost(discards).is_free


def copy_meta_state(source: Node, targets: Iterable[Node]) -> Remedy:
    """Return the remedy that replaces the damaged meta group state of the ``targets`` with that of ``source``.

    The targets are down. The source stops too while its state is copied. The damaged state is moved aside.
    """
    target_nodes = tuple(targets)
    names = tuple(node.name for node in target_nodes)
    commands = [*step(f"1. Stop {source.name}, because the other nodes are down", STOP, node=source.name)]
    for node in target_nodes:
        # keep the damaged state outside _js_, because a server takes each directory there for a Raft group
        damaged_state_path = part_backup_path(node, "damaged-meta-group")
        commands += step(
            f"2. Copy the state of the meta group to {node.name}",
            *copy_directory(source, node, _meta_directory(source), _meta_directory(node), kept=damaged_state_path),
        )
    commands += step("3. Start these nodes", *on_each((source.name, *names), PREPARED_START))
    commands += step("4. Wait until the cluster is healthy", WAIT)
    return Remedy(
        f"Replace the damaged meta group state on {listing(names)} with the state of {source.name}",
        tuple(commands),
        Risk.DISRUPTIVE,
    )


def _meta_directory(node: Node) -> str:
    """Return the directory with a node's state of the meta group."""
    return f"{storage_of(node)}/jetstream/{node.system_account.get()}/_js_/_meta_"


def has_no_stream(cluster: Cluster, nodes: Iterable[Node]) -> bool:
    """Return whether neither a server nor the disk of a node has any stream: the meta group has nothing to lose."""
    return not cluster.streams and all(
        isinstance(node.stream_directories, Seen) and not node.stream_directories.value for node in nodes
    )


def form_again(nodes: Iterable[Node]) -> Remedy:
    """Return the remedy that resets a meta group which has never had a leader and knows no stream.

    A meta group keeps the size of its first start. Once its state is moved aside, the servers count their routes again.
    """
    readable_nodes = tuple(
        node for node in nodes if isinstance(node.store, Seen) and isinstance(node.system_account, Seen)
    )
    commands: list[AnyStep] = []
    for node in readable_nodes:
        store = node.store.get().path
        raft_directory = f"{store}/{node.system_account.get()}/_js_"
        commands += step(
            "2. List every other node once in cluster.routes, and move the empty state of the meta group aside",
            edit_file("nats.config"),
            MoveAside(raft_directory, part_backup_path(node, "former-meta-group")),
            node=node.name,
        )
    steps = while_stopped((node.name for node in readable_nodes), *commands, stop="all nodes", start="all nodes")
    return Remedy("Correct the routes, and let the meta group form again", tuple(steps), Risk.DISRUPTIVE)
