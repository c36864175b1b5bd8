"""Procedures that save streams which the meta group does not know, and bring them back."""

from __future__ import annotations

from msgspec.structs import replace
from symphony_doctor.api import (
    AnyStep,
    Aside,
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
    open_file,
)
from .paths import accounts_of, move_store_aside
from .procedures import MAX_STREAMS, discard, owner, step, whole_store
from .scaling import can_replicate, config_of, scale_later


def back_up_and_restore(cluster: Cluster, held: Mapping[str, tuple[StreamKey, ...]], *, is_new: bool) -> Remedy:
    """Save the streams that the meta group does not know, by node, and restore them when the nodes are members.

    All nodes are backed up before any of them starts as a member. With ``is_new``, no other stream exists, and all
    nodes start with empty stores. Otherwise the stores stay, and the servers delete their copies before the restore.
    """
    commands: list[AnyStep] = []
    for name, streams in held.items():
        commands += _back_up_alone(cluster, name, streams, is_new=is_new)
    if is_new:
        commands += _with_empty_stores(cluster, held)
    else:
        # the servers delete the streams once they are members
        for node in sorted(cluster.nodes, key=lambda node: node.name not in held):
            commands += step(
                "5. Start all nodes", *require_backups(held.get(node.name, ())), PREPARED_START, node=node.name
            )
    commands += step(
        "6. Wait until the cluster is healthy" + ("" if is_new else " and the old copies are deleted"),
        WAIT,
        Pause(10 if is_new else 40),
    )
    sources = _longest_copies(cluster, held)
    for name, streams in held.items():
        commands += _restored(cluster, name, tuple(key for key in streams if sources[key] == name))
        for source in held:
            if again := [key for key in streams if sources[key] == source != name]:
                commands += step(
                    f"The backup on {name} has another copy of {listing(key.name for key in again)}. Compare both",
                    ByHand(discards=discard(node_of(cluster, name), again, node_of(cluster, source))),
                )
    commands += replicate_restored("8. Add the replicas", cluster, sources)
    count = len(sources)
    return Remedy(
        f"Back up {plural(count, 'stream')} of {listing(held)}, and restore {verb(count, 'it', 'them')} into the "
        "cluster",
        tuple(commands),
        Risk.DISRUPTIVE,
    )


def _longest_copies(cluster: Cluster, held: Mapping[str, tuple[StreamKey, ...]]) -> dict[StreamKey, str]:
    """Return the node to restore each stream from: the one with the highest sequence, else the first one."""
    best: dict[StreamKey, tuple[int, str]] = {}
    for name, streams in held.items():
        states = reported_streams(node_of(cluster, name))
        last = {StreamKey(each.account, each.config.name): each.last_sequence for each in states}
        for key in streams:
            if key not in best or last.get(key, 0) > best[key][0]:
                best[key] = last.get(key, 0), name
    return {key: name for key, (_, name) in best.items()}


def _back_up_alone(cluster: Cluster, name: str, streams: tuple[StreamKey, ...], *, is_new: bool) -> Iterator[AnyStep]:
    """Yield the commands that save the streams of one node while it runs alone, and stop it."""
    config = "nats.config"
    yield from step("1. Stop the server and remove the cluster block", STOP, open_file(config), node=name)
    yield from step("2. Start it alone", PREPARED_START, Pause(10), node=name)
    yield from back_up_streams("3. ", cluster, node_of(cluster, name), streams, whole_accounts=is_new)
    yield from step("4. Stop it and restore the cluster block", STOP, open_file(config), node=name)


def back_up_streams(
    number: str, cluster: Cluster, node: Node, streams: Iterable[StreamKey], *, whole_accounts: bool
) -> Iterator[AnyStep]:
    """Yield the commands that save streams which only one node serves. ``number`` begins their headings."""
    for account, keys in by_key((each.account, each) for each in streams).items():
        if whole_accounts:
            command = _saving(("account", "backup"), ("backup", "account"), cluster, keys)
            commands = [replace(command, options=(f"backup-{account[:8]}", "-f"), server=node.client_url)]
        else:
            commands = [back_up_stream(cluster, key, node.client_url) for key in keys]
        heading = f"{number}Back up, with credentials of account {owner(cluster, account)}"
        yield from step(heading, *commands, node=node.name, account=account)


def _backup_of(key: StreamKey) -> str:
    return f"backup-{key.account[:8]}/{key.name}"


def _saving(words: tuple[str, str], newer: tuple[str, ...], cluster: Cluster, keys: Iterable[StreamKey]) -> Nats:
    """Return a command in the words that all versions know, or in newer ones if old versions would drop a setting."""
    if any(has_newer_settings(config_of(cluster, key)) for key in keys):
        return Nats(newer, version="0.5.1")
    return Nats(words)


def back_up_stream(cluster: Cluster, key: StreamKey, server: str | None = None) -> Nats:
    """Return the command that saves a stream. ``server`` is the only one that has it."""
    command = _saving(("stream", "backup"), ("backup", "stream"), cluster, (key,))
    return replace(command, name=key.name, options=(_backup_of(key),), server=server)


def require_backups(streams: Iterable[StreamKey]) -> Iterator[Run]:
    """Yield a command that fails unless a backup of each stream is there. It stands before their data is given up."""
    if files := [f"{_backup_of(key)}/backup.json" for key in sorted(streams)[:MAX_STREAMS]]:
        yield Run(("ls", *files))


def restore_stream(cluster: Cluster, key: StreamKey, replicas: int = 0) -> Nats:
    """Return the command that restores a stream from its backup, by default with the replicas that it should have.

    A stream with one replica keeps it, and ``replicate_restored`` adds the others. During a replicated upload, an empty
    replica can become the leader before NATS 2.15.
    """
    command = _saving(("stream", "restore"), ("backup", "restore", "stream"), cluster, (key,))
    if not replicas:
        replicas = 1 if _has_one_replica(cluster, key) else replicas_wanted(cluster.size)
    return replace(command, options=(_backup_of(key), "--replicas", str(replicas)))


def _has_one_replica(cluster: Cluster, key: StreamKey) -> bool:
    config = config_of(cluster, key)
    return config is not None and config.num_replicas == 1


def replicate_restored(heading: str, cluster: Cluster, streams: Iterable[StreamKey]) -> tuple[AnyStep, ...]:
    """Return the steps that add replicas to the streams that ``restore_stream`` leaves with one."""
    single = [(key, 1) for key in streams if _has_one_replica(cluster, key) and can_replicate(config_of(cluster, key))]
    return scale_later(heading, single, replicas_wanted(cluster.size))


def _restored(cluster: Cluster, name: str, streams: tuple[StreamKey, ...]) -> Iterator[AnyStep]:
    """Yield the commands that restore streams on the host that has the backup."""
    for key in streams[:MAX_STREAMS]:
        yield from step(
            f"7. Restore, with credentials of account {owner(cluster, key.account)}",
            restore_stream(cluster, key),
            node=name,
            account=key.account,
        )
    if len(streams) > MAX_STREAMS:
        yield from step(f"Restore the other {len(streams) - MAX_STREAMS} streams of {name} in the same way")


def _with_empty_stores(cluster: Cluster, stopped: Mapping[str, tuple[StreamKey, ...]]) -> Iterator[AnyStep]:
    """Yield the commands that move every store aside and start all nodes; those of ``stopped`` are backed up."""
    name = next(iter(stopped))
    for node in sorted(cluster.nodes, key=lambda node: node.name not in stopped):
        if isinstance(node.store, Seen):
            yield from step(
                "5. Start all nodes with empty stores",
                *(require_backups(stopped[node.name]) if node.name in stopped else (STOP,)),
                move_store_aside(node, None if node.name in stopped else whole_store(cluster, node.name)),
                node=node.name,
            )
        if _has_other_identity(node, node_of(cluster, name)):
            accounts = accounts_of(node)
            yield from step(
                f"5. Give {node.name} the identity of {name}. Keep its server_name, ports and cluster block",
                MoveAside(accounts, Aside(accounts)),
                CopyConfiguration(name),
                node=node.name,
            )
    for node in cluster.nodes:
        yield from step("5. Start all nodes with empty stores", PREPARED_START, node=node.name)


def _has_other_identity(*nodes: Node) -> bool:
    accounts = {node.system_account.value for node in nodes if isinstance(node.system_account, Seen)}
    operators = {node.operator.value.keys for node in nodes if isinstance(node.operator, Seen)}
    return len(accounts) > 1 or len(operators) > 1
