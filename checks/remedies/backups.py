"""Procedures that save streams which the meta group does not know, and bring them back."""

from __future__ import annotations

from collections.abc import Collection

from msgspec.structs import replace
from symphony_doctor.api import (
    AnyStep,
    BackupLocation,
    ByHand,
    Cluster,
    CopyConfiguration,
    Iterable,
    Iterator,
    Mapping,
    MoveAside,
    Nats,
    Node,
    Pause,
    Remedy,
    Risk,
    Run,
    Seen,
    StreamKey,
    plural,
    replicas_wanted,
)
from symphony_doctor.internal_api import by_key, has_newer_settings, node_of, reported_streams

from ..common.wording import listing, verb
from .commands import (
    PREPARED_START,
    STOP,
    WAIT,
    edit_file,
)
from .paths import accounts_of, move_store_aside
from .procedures import account_label, discard, discard_store, per_command, step
from .scaling import can_replicate, config_of, scale_later


def back_up_and_restore(
    cluster: Cluster, streams_by_node: Mapping[str, tuple[StreamKey, ...]], *, is_new: bool
) -> Remedy:
    """Return the remedy that backs up streams unknown to the meta group, and restores them into the cluster.

    All nodes are backed up before any of them joins the cluster. ``is_new`` means that the cluster has no other
    streams: then all nodes start with empty stores. Otherwise the stores stay, and the servers delete their copies
    before the restore. A stream that several nodes have is restored from the longest copy.
    """
    commands: list[AnyStep] = []
    for name, streams in streams_by_node.items():
        commands += _back_up_alone(cluster, name, streams, is_new=is_new)

    if is_new:
        commands += _start_with_empty_stores(cluster, streams_by_node)
        commands += step("6. Wait until the cluster is healthy", WAIT, Pause(10))
    else:
        # a server deletes the streams once it has joined, so check its backups before its start
        for node in _named_nodes_first(cluster, streams_by_node):
            backup_checks = require_backups(streams_by_node.get(node.name, ()))
            commands += step("5. Start all nodes", *backup_checks, PREPARED_START, node=node.name)
        commands += step("6. Wait until the cluster is healthy and the old copies are deleted", WAIT, Pause(40))

    source_by_stream = _restore_sources(cluster, streams_by_node)
    for name, streams in streams_by_node.items():
        restored_from_here = tuple(key for key in streams if source_by_stream[key] == name)
        commands += _restore_on(cluster, name, restored_from_here)
        commands += _compare_duplicates(cluster, name, streams_by_node, source_by_stream)
    commands += replicate_restored("8. Add the replicas", cluster, source_by_stream)
    count = len(source_by_stream)
    return Remedy(
        f"Back up {plural(count, 'stream')} of {listing(streams_by_node)}, and restore "
        f"{verb(count, 'it', 'them')} into the cluster",
        tuple(commands),
        Risk.DISRUPTIVE,
    )


def _named_nodes_first(cluster: Cluster, names: Collection[str]) -> list[Node]:
    """Return all nodes, beginning with those named in ``names``."""
    return sorted(cluster.nodes, key=lambda node: node.name not in names)


def _compare_duplicates(
    cluster: Cluster, name: str, streams_by_node: Mapping[str, tuple[StreamKey, ...]], sources: Mapping[StreamKey, str]
) -> Iterator[AnyStep]:
    """Yield tasks for the operator: compare the backups on node ``name`` that are not restored with those that are.

    ``streams_by_node`` has the streams that each node backs up. ``sources`` has the node whose backup is restored, by
    stream. There is one task for each such other node.
    """
    for source in streams_by_node:
        if source == name:
            continue
        duplicates = [key for key in streams_by_node[name] if sources[key] == source]
        if duplicates:
            stream_names = listing(key.name for key in duplicates)
            heading = f"The backup on {name} has another copy of {stream_names}. Compare both"
            # the step declares that it gives up these copies, so that the safeguard against data loss can judge that
            discards = discard(node_of(cluster, name), duplicates, node_of(cluster, source))
            yield from step(heading, ByHand(discards=discards))


def _restore_sources(cluster: Cluster, streams_by_node: Mapping[str, tuple[StreamKey, ...]]) -> dict[StreamKey, str]:
    """Return the node to restore each stream from: the one with the highest sequence, else the first one."""
    sources: dict[StreamKey, str] = {}
    highest_sequences: dict[StreamKey, int] = {}
    for name, streams in streams_by_node.items():
        states = reported_streams(node_of(cluster, name))
        last_sequences = {StreamKey(state.account, state.config.name): state.last_sequence for state in states}
        for key in streams:
            sequence = last_sequences.get(key, 0)
            if key not in sources or sequence > highest_sequences[key]:
                sources[key] = name
                highest_sequences[key] = sequence
    return sources


def _back_up_alone(cluster: Cluster, name: str, streams: tuple[StreamKey, ...], *, is_new: bool) -> Iterator[AnyStep]:
    """Yield the commands that save the streams of one node while it runs alone, and stop it.

    ``is_new`` means that the cluster has no other streams. Then whole accounts are backed up instead of single streams.
    """
    config = "nats.config"
    yield from step("1. Stop the server and remove the cluster block", STOP, edit_file(config), node=name)
    yield from step("2. Start it alone", PREPARED_START, Pause(10), node=name)
    yield from back_up_streams("3. ", cluster, node_of(cluster, name), streams, whole_accounts=is_new)
    yield from step("4. Stop it and restore the cluster block", STOP, edit_file(config), node=name)


def back_up_streams(
    heading_prefix: str, cluster: Cluster, node: Node, streams: Iterable[StreamKey], *, whole_accounts: bool
) -> Iterator[AnyStep]:
    """Yield the commands that save streams which only one node serves. ``heading_prefix`` begins their headings.

    With ``whole_accounts``, one command saves all streams of an account. Otherwise each stream has a command.
    """
    for account, keys in by_key((key.account, key) for key in streams).items():
        if whole_accounts:
            command = _backup_command(("account", "backup"), ("backup", "account"), cluster, keys)
            commands = [replace(command, options=(f"backup-{account[:8]}", "-f"), server=node.client_url)]
        else:
            commands = [back_up_stream(cluster, key, node.client_url) for key in keys]
        heading = f"{heading_prefix}Back up, with credentials of account {account_label(cluster, account)}"
        yield from step(heading, *commands, node=node.name, account=account)


def _backup_directory(key: StreamKey) -> str:
    """Return the directory into which the printed commands back up a stream."""
    return f"backup-{key.account[:8]}/{key.name}"


def _backup_command(
    old_syntax: tuple[str, str], new_syntax: tuple[str, ...], cluster: Cluster, keys: Iterable[StreamKey]
) -> Nats:
    """Return a backup or restore command of the nats CLI for some streams.

    Both syntaxes spell the same subcommand. All versions of the CLI accept ``old_syntax``. If an old version
    would drop a setting of one of the streams ``keys``, the command has ``new_syntax``, which such a version rejects.
    """
    if any(has_newer_settings(config_of(cluster, key)) for key in keys):
        return Nats(new_syntax, version="0.5.1")
    return Nats(old_syntax)


def back_up_stream(cluster: Cluster, key: StreamKey, server: str | None = None) -> Nats:
    """Return the command that saves a stream. If only one server has the stream, pass its URL as ``server``."""
    command = _backup_command(("stream", "backup"), ("backup", "stream"), cluster, (key,))
    return replace(command, name=key.name, options=(_backup_directory(key),), server=server)


def require_backups(streams: Iterable[StreamKey]) -> Iterator[Run]:
    """Yield commands that fail unless each stream has a backup. Put them before the step that discards their data."""
    for keys in per_command(sorted(streams)):
        files = [f"{_backup_directory(key)}/backup.json" for key in keys]
        yield Run(("ls", *files))


def restore_stream(cluster: Cluster, key: StreamKey, replicas: int = 0) -> Nats:
    """Return the command that restores a stream from its backup, with a number of ``replicas``.

    By default, the stream gets the number that suits the size of the cluster. But a stream that had one replica is
    restored with one, and ``replicate_restored`` adds the others: before NATS 2.15.1, an empty replica can become
    the leader during a replicated restore.
    """
    command = _backup_command(("stream", "restore"), ("backup", "restore", "stream"), cluster, (key,))
    if not replicas:
        replicas = 1 if _has_one_replica(cluster, key) else replicas_wanted(cluster.size)
    return replace(command, options=(_backup_directory(key), "--replicas", str(replicas)))


def _has_one_replica(cluster: Cluster, key: StreamKey) -> bool:
    config = config_of(cluster, key)
    return config is not None and config.num_replicas == 1


def replicate_restored(heading: str, cluster: Cluster, streams: Iterable[StreamKey]) -> tuple[AnyStep, ...]:
    """Return the steps that add replicas to the streams that ``restore_stream`` leaves with one."""
    replica_counts = [
        (key, 1) for key in streams if _has_one_replica(cluster, key) and can_replicate(config_of(cluster, key))
    ]
    return scale_later(heading, replica_counts, replicas_wanted(cluster.size))


def _restore_on(cluster: Cluster, name: str, streams: tuple[StreamKey, ...]) -> Iterator[AnyStep]:
    """Yield the commands that restore streams on the host that has the backup."""
    for key in streams:
        yield from step(
            f"7. Restore, with credentials of account {account_label(cluster, key.account)}",
            restore_stream(cluster, key),
            node=name,
            account=key.account,
        )


def _start_with_empty_stores(cluster: Cluster, backed_up: Mapping[str, tuple[StreamKey, ...]]) -> Iterator[AnyStep]:
    """Yield the commands that move every store aside and start all nodes.

    ``backed_up`` has the saved streams by node. These nodes are already stopped. A node with another identity (operator
    or system account) than the first of them gets the configuration of that one.
    """
    heading = "5. Start all nodes with empty stores"
    primary, *_ = backed_up  # the first node with a backup, whose identity all nodes get
    for node in _named_nodes_first(cluster, backed_up):
        if isinstance(node.store, Seen):
            if node.name in backed_up:
                # nothing is discarded, because the streams are restored from the backups
                move = move_store_aside(node, discards=None)
                yield from step(heading, *require_backups(backed_up[node.name]), move, node=node.name)
            else:
                move = move_store_aside(node, discards=discard_store(cluster, node.name))
                yield from step(heading, STOP, move, node=node.name)
        if _identities_differ(node, node_of(cluster, primary)):
            accounts = accounts_of(node)
            yield from step(
                f"5. Give {node.name} the identity of {primary}. Keep its server_name, ports and cluster block",
                MoveAside(accounts, BackupLocation(accounts)),
                CopyConfiguration(primary),
                node=node.name,
            )
    for node in cluster.nodes:
        yield from step(heading, PREPARED_START, node=node.name)


def _identities_differ(*nodes: Node) -> bool:
    """Tell whether some nodes are known to have different system accounts or operators."""
    accounts = {node.system_account.value for node in nodes if isinstance(node.system_account, Seen)}
    operators = {node.operator.value.keys for node in nodes if isinstance(node.operator, Seen)}
    return len(accounts) > 1 or len(operators) > 1
