"""Procedures that keep data: steps in the order in which they are to be followed, each with the host that it is for.

Each of them was followed on real servers, with every message, sequence and acknowledgement compared afterwards.
"""

from __future__ import annotations

import re

from msgspec.structs import replace
from symphony_doctor.api import (
    AnyStep,
    Aside,
    ByHand,
    Cluster,
    Copies,
    CopyConfiguration,
    CopyFiles,
    Discard,
    Evidence,
    Goal,
    Inspect,
    Iterable,
    Iterator,
    MakeDirectory,
    Mapping,
    Missing,
    Move,
    MoveAside,
    Nats,
    Node,
    NodePath,
    Pause,
    Remedy,
    Risk,
    Run,
    Seen,
    SettingChange,
    Stream,
    StreamKey,
    Wait,
    configured_system_account,
    former_system_account,
    held_streams,
    on_each,
    pod_of,
    replicas_wanted,
)

from ..common.former_names import former_name
from ..common.wording import listing, plural, short_key, verb
from .commands import (
    PREPARED_START,
    START,
    STOP,
    WAIT,
    nats,
    open_file,
    peer_removal,
    with_action,
)
from .scaling import config_of, scale

_MOST_STREAMS = 50
"""Streams that one procedure has commands for."""


def _owner(cluster: Cluster, key: str) -> str:
    """Name an account in a heading: by its name, else by its key."""
    account = cluster.account(key)
    return account.name if account is not None and account.name else short_key(key)


_KEY = re.compile(r"A[A-Z2-7]{55}")
"""The public key of an account."""

ALL_CURRENT = Wait(Goal.CURRENT.value, 5)


def step(text: str, *steps: AnyStep, node: str | None = None, account: str | None = None) -> tuple[AnyStep, ...]:
    """Return steps under a heading; without any, the heading is a task for a person.

    ``account`` is the public key of the account whose credentials they need.
    """
    placed = (replace(each, heading=text, node=node or each.node) for each in steps or (ByHand(),))
    return tuple(replace(each, account=account) if isinstance(each, Nats) else each for each in placed)


def discard(node: Node, streams: Iterable[StreamKey], source: Node | None = None) -> Discard:
    """Return the copies that a node gives up, for the command that does it: every remedy is checked by them."""
    keys = tuple(sorted((key.account, key.name) for key in streams))
    return Discard(keys, node.name, source.name if source is not None else None)


def parent(path: str) -> str:
    """Return the directory that a path is in."""
    return path.rstrip("/").rpartition("/")[0] or "."


def storage_of(node: Node) -> str:
    """Return the store_dir of a node: the directory that holds jetstream/; where that is unknown, the usual name."""
    if isinstance(node.store, Seen):
        return parent(node.store.value.path)
    # other missing evidence names the node's directory or a file
    is_known = node.store.is_absence and node.store.where.endswith("/jetstream")
    return parent(node.store.where) if is_known else "storage"


def accounts_of(node: Node) -> str:
    """Return the directory of the account JWTs of a node; where that is unknown, the usual name."""
    return node.account_files.where if isinstance(node.account_files, Seen) else "accounts"


def has_every_replicated(cluster: Cluster, name: str) -> bool:
    """Return whether a node holds every stream with several replicas: then its store can replace all others."""
    return held_streams(_node(cluster, name)) >= {
        StreamKey(each.account, each.name)
        for node in cluster.nodes
        if isinstance(node.stream_directories, Seen)
        for each in node.stream_directories.value
        if each.config is not None and each.config.num_replicas > 1
    }


def start_in_order(cluster: Cluster, names: tuple[str, ...]) -> Remedy:
    """Start the nodes from the newest store to the oldest or empty ones.

    A replica is elected only by others with no newer messages. Started in this order, the newest replica of a stream
    always belongs to its first majority.
    """
    commands = [*step("1. Stop all nodes", *(replace(STOP, node=name) for name in names))]
    for name in names:
        node = _node(cluster, name)
        if isinstance(node.nats_config, Missing) and node.nats_config.is_absence:
            commands += _give_identity(name, names[0], number=2)
    for name in names[:-1]:
        commands += step(f"3. Start {name}. Go on when its streams have a leader", PREPARED_START, node=name)
        commands += step("3. Wait for elections; large stores need longer", Pause(30))
    commands += step(f"4. Start {names[-1]} last", PREPARED_START, node=names[-1])
    commands += step("5. Wait until the cluster is healthy", WAIT)
    return Remedy(
        f"Start the nodes in this order, the newest store first: {', '.join(names)}",
        tuple(commands),
        Risk.DISRUPTIVE,
    )


def _give_identity(name: str, source: str, *, number: int) -> tuple[AnyStep, ...]:
    """Return the commands that give a new machine the two configuration files of another node."""
    return step(
        f"{number}. Give {name} the identity of {source}. Set its own server_name, ports and cluster block",
        CopyConfiguration(source),
        node=name,
    )


def copy_storage(cluster: Cluster, source: str, targets: Iterable[str], *, first: str = "") -> Remedy:
    """Copy the store of one node to others, and start all of them with it."""
    holder = cluster.node(source)
    others = [node for name in targets if (node := cluster.node(name)) is not None]
    names = tuple(node.name for node in others)
    commands = [*step("1. Stop these nodes", *(replace(STOP, node=each) for each in (*names, source)))]
    for node in others:
        if holder is not None:
            commands += step(
                f"2. Copy the storage to {node.name}",
                *copy_store(holder, node, has_store=isinstance(node.store, Seen)),
            )
            # a stream is on as many nodes as it has replicas: the source need not be one of them
            commands += _keep_streams(cluster, node, source)
            if not held_streams(node) and _account_keys(node) < _account_keys(holder):
                kept = Aside(accounts_of(node)) if isinstance(node.account_files, Seen) else None
                commands += copy_accounts(f"2. Copy the account JWTs to {node.name}", holder, node, kept=kept)
        if isinstance(node.nats_config, Missing) and node.nats_config.is_absence:
            commands += _give_identity(node.name, source, number=2)
    commands += step(
        # with an empty store they would outvote the data
        "4. Only if all copies succeeded: start all nodes",
        *(replace(PREPARED_START, node=each) for each in (source, *names)),
    )
    commands += step("5. Wait until the cluster is healthy", WAIT)
    return Remedy(
        first or f"Copy the storage of {source} to {listing(names)} before any of them starts",
        tuple(commands),
        Risk.DISRUPTIVE,
    )


def _account_keys(node: Node) -> set[str]:
    return {each.account for each in node.account_files.value} if isinstance(node.account_files, Seen) else set()


def copy_accounts(heading: str, source: Node, target: Node, *, kept: Aside | None = None) -> tuple[AnyStep, ...]:
    """Return the commands that give a stopped node the account JWTs of another; its own are moved to ``kept``.

    A server looks up the accounts of its streams when it starts, before it has routes. It does not repeat a lookup
    that failed, so without the JWTs it can lack streams until its next start.
    """
    if not _account_keys(source):
        return ()
    return step(heading, *copy_directory(source, target, accounts_of(source), accounts_of(target), kept=kept))


def _is_volume(node: Node) -> bool:
    """Return whether the store_dir is where a container mounts a volume: nothing beside it outlasts the container."""
    pod = pod_of(node)
    return pod is not None and any(each.path.rstrip("/") == storage_of(node) for each in pod.mounts)


def _beside_store(node: Node, store: str) -> str:
    """Return the directory for what is taken out of ``store``, the jetstream directory of a node."""
    return parent(store) if _is_volume(node) else parent(parent(store))


def store_aside(node: Node) -> Aside:
    """Return the directory that keeps the former content of a store_dir."""
    return Aside(f"{storage_of(node)}/storage" if _is_volume(node) else storage_of(node))


def move_store_aside(node: Node, discards: Discard | None) -> MoveAside:
    """Return the step that moves the store of a node to ``store_aside``. A mount point cannot be renamed.

    ``discards`` are its streams that the procedure does not bring back.
    """
    below = "/jetstream" if _is_volume(node) else ""
    return MoveAside(
        storage_of(node) + below, replace(store_aside(node), below=below), node=node.name, discards=discards
    )


def _keep_streams(cluster: Cluster, node: Node, source: str) -> Iterator[AnyStep]:
    """Yield the commands that put the streams back which the source lacks, after the store was replaced."""
    storage, holder = storage_of(node), cluster.node(source)
    streams = tuple(sorted(held_streams(node) - held_streams(holder))) if holder is not None else ()
    for key in streams[:_MOST_STREAMS]:
        yield from step(
            f"3. Restore the streams of {node.name} that {source} does not have",
            CopyFiles(store_aside(node), node.name, storage, _directories(key)),
            node=node.name,
        )
    if len(streams) > _MOST_STREAMS:
        yield from step(
            f"Restore the other {len(streams) - _MOST_STREAMS} streams of {node.name} in the same way", node=node.name
        )


def _directories(*keys: StreamKey) -> tuple[str, ...]:
    """Return the directories of streams below a store_dir."""
    return tuple(f"jetstream/{key.account}/streams/{key.name}" for key in keys)


def copy_store(source: Node, target: Node, *, has_store: bool = False) -> Iterator[AnyStep]:
    """Yield the steps that replace one store by a copy of another. With ``has_store``, move the former one aside."""
    if has_store:
        yield move_store_aside(target, _replaced_by(source, target))
    below = "/jetstream" if _is_volume(target) else ""
    yield CopyFiles(storage_of(source) + below, target.name, storage_of(target) + below, node=source.name)


def _replaced_by(source: Node, target: Node) -> Discard:
    return discard(target, held_streams(target) & held_streams(source), source)


def can_replace_others(cluster: Cluster, name: str) -> bool:
    """Return whether the store of a node is known to have all messages of the replicated streams of all others."""
    source = _node(cluster, name)
    others = (_replaced_by(source, node) for node in cluster.nodes if node is not source)
    return has_every_replicated(cluster, name) and Copies(cluster).cost(others).is_free


def copy_directory(source: Node, target: Node, here: str, there: str, *, kept: Aside | None) -> Iterator[AnyStep]:
    """Yield the steps that copy a directory of one node to another; a former one is moved to ``kept``."""
    if kept is not None:
        yield MoveAside(there, kept, node=target.name)
    yield CopyFiles(here, target.name, there, node=source.name)


def copy_meta_state(source: Node, targets: Iterable[Node]) -> Remedy:
    """Replace damaged states of the meta group by that of a node whose state is whole."""
    every = tuple(targets)
    names = tuple(node.name for node in every)
    commands = [*step(f"1. Stop {source.name}, because the other nodes are down", STOP, node=source.name)]
    for node in every:
        here, there = (
            f"{storage_of(each)}/jetstream/{each.system_account.get()}/_js_/_meta_" for each in (source, node)
        )
        # not beside it: a server takes each directory there for a group
        kept = Aside(f"{storage_of(node)}/damaged-meta-group")
        commands += step(
            f"2. Copy the state of the meta group to {node.name}",
            *copy_directory(source, node, here, there, kept=kept),
        )
    commands += step("3. Start these nodes", *(replace(PREPARED_START, node=each) for each in (source.name, *names)))
    commands += step("4. Wait until the cluster is healthy", WAIT)
    return Remedy(
        f"Replace the damaged meta group state on {listing(names)} with the state of {source.name}",
        tuple(commands),
        Risk.DISRUPTIVE,
    )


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
                    ByHand(discards=discard(_node(cluster, name), again, _node(cluster, source))),
                )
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
        server = _node(cluster, name).jetstream
        states = server.value.streams if isinstance(server, Seen) else ()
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
    by_account: dict[str, list[str]] = {}
    for each in streams:
        by_account.setdefault(each.account, []).append(each.name)
    for account, own in by_account.items():
        server = _node(cluster, name).client_url
        yield from step(
            f"3. Back up, with credentials of account {_owner(cluster, account)}",
            *(
                (back_up_account(account, server),)
                if is_new
                else (back_up_stream(StreamKey(account, each), server) for each in own)
            ),
            node=name,
            account=account,
        )
    yield from step("4. Stop it and restore the cluster block", STOP, open_file(config), node=name)


def _backup_of(key: StreamKey) -> str:
    return f"backup-{key.account[:8]}/{key.name}"


def back_up_account(account: str, server: str | None) -> Nats:
    """Return the command that saves all streams of an account. ``server`` is the only one that has them."""
    return Nats(("backup", "account", f"backup-{account[:8]}", "-f"), server=server)


def back_up_stream(key: StreamKey, server: str | None = None) -> Nats:
    """Return the command that saves a stream. ``server`` is the only one that has it."""
    return Nats(("backup", "stream"), key.name, (_backup_of(key),), server=server)


def require_backups(streams: Iterable[StreamKey]) -> Iterator[Run]:
    """Yield a command that fails unless a backup of each stream is there. It stands before their data is given up."""
    if files := [f"{_backup_of(key)}/backup.json" for key in sorted(streams)[:_MOST_STREAMS]]:
        yield Run(("ls", *files))


def restore_stream(cluster: Cluster, key: StreamKey) -> Nats:
    """Return the command that restores a stream from its backup, with the replicas that it should have."""
    return Nats(("backup", "restore", "stream", _backup_of(key), *replicas(cluster)))


def _restored(cluster: Cluster, name: str, streams: tuple[StreamKey, ...]) -> Iterator[AnyStep]:
    """Yield the commands that restore streams on the host that has the backup."""
    for key in streams[:_MOST_STREAMS]:
        yield from step(
            f"7. Restore, with credentials of account {_owner(cluster, key.account)}",
            restore_stream(cluster, key),
            node=name,
            account=key.account,
        )
    if len(streams) > _MOST_STREAMS:
        yield from step(f"Restore the other {len(streams) - _MOST_STREAMS} streams of {name} in the same way")


def _with_empty_stores(cluster: Cluster, stopped: Mapping[str, tuple[StreamKey, ...]]) -> Iterator[AnyStep]:
    """Yield the commands that move every store aside and start all nodes; those of ``stopped`` are backed up."""
    name = next(iter(stopped))
    for node in sorted(cluster.nodes, key=lambda node: node.name not in stopped):
        if isinstance(node.store, Seen):
            yield from step(
                "5. Start all nodes with empty stores",
                *(require_backups(stopped[node.name]) if node.name in stopped else (STOP,)),
                move_store_aside(node, None if node.name in stopped else _whole_store(cluster, node.name)),
                node=node.name,
            )
        if _has_other_identity(node, _node(cluster, name)):
            accounts = accounts_of(node)
            yield from step(
                f"5. Give {node.name} the identity of {name}. Keep its server_name, ports and cluster block",
                MoveAside(accounts, Aside(accounts)),
                CopyConfiguration(name),
                node=node.name,
            )
    for node in cluster.nodes:
        yield from step("5. Start all nodes with empty stores", PREPARED_START, node=node.name)


def _has_other_identity(one: Node, other: Node) -> bool:
    return any(
        isinstance(mine, Seen) and isinstance(theirs, Seen) and mine.value != theirs.value
        for mine, theirs in ((one.system_account, other.system_account), (_operator(one), _operator(other)))
    )


def _operator(node: Node) -> Evidence[tuple[str, ...]]:
    operator = node.operator
    return Seen(operator.value.keys, operator.where) if isinstance(operator, Seen) else operator


def replicas(cluster: Cluster) -> tuple[str, ...]:
    """Return the option for the replicas that a cluster of this size is to have."""
    return ("--replicas", str(replicas_wanted(cluster.size)))


def bring_back(cluster: Cluster, names: tuple[str, ...], streams: tuple[StreamKey, ...]) -> Remedy:
    """Start the node that has the last copies, and give their streams replicas on other nodes."""
    up = sum(not node.is_down for node in cluster.nodes if node.name not in names)
    wanted = replicas_wanted(up + len(names))
    if any(cluster.node(name) is None for name in names):
        wanted = min(wanted, 3)  # a removed node leaves again: not every other node has to be a replica
    commands = [*step(f"1. Start {listing(names)}", *(replace(START, node=each) for each in names))]
    commands += step("2. Wait until the cluster is healthy", WAIT)
    if wanted > 1:
        for key in streams[:_MOST_STREAMS]:
            commands += step(
                f"3. Add replicas, with credentials of account {_owner(cluster, key.account)}",
                scale(key.account, key.name, wanted, config_of(cluster, key)),
                account=key.account,
            )
        if len(streams) > _MOST_STREAMS:
            commands += step(f"Add replicas to the other {len(streams) - _MOST_STREAMS} streams in the same way")
        for name in names:
            if cluster.node(name) is None:
                commands += _remove(name)
    return Remedy(
        f"Start {listing(names)} and add replicas on other nodes. Only then replace or remove "
        f"{verb(len(names), 'it', 'them')}",
        tuple(commands),
        Risk.DISRUPTIVE,
    )


def _remove(name: str) -> Iterator[AnyStep]:
    """Yield the commands that remove a node again that was started for its data."""
    # the state of consumers follows that of their stream
    yield from step("4. Wait until all replicas are current", Pause(15), ALL_CURRENT)
    yield from step(f"5. Stop {name} again, and remove it immediately", STOP, node=name)
    yield from step(
        "6. Remove it from the meta group, with system-account credentials",
        replace(peer_removal(name, name), is_prepared=True),
    )


def move_store(changes: Iterable[tuple[str, str, str]], *, is_set: bool = False) -> Remedy:
    """Move each store to where nats.config has it: one node after the other, so that the others keep the data.

    ``changes`` are nodes with the directory in use and the configured one. With ``is_set`` that is yet to be set.
    """
    commands: list[AnyStep] = []
    every = tuple(changes)
    for name, used, configured in every:
        if used == configured:
            commands += step(
                f"Mount or link the former store of {name} at {parent(used)} again",
                Inspect(("findmnt", "-T", NodePath(parent(used)))),
                node=name,
            )
            continue
        if is_set:
            commands += step(
                f"Set jetstream.store_dir to {parent(configured)}",
                open_file("nats.config", change=_store_dir(parent(configured))),
                node=name,
            )
        commands += step(
            f"Move the store of {name}",
            STOP,
            MakeDirectory(parent(configured)),
            Move(used, configured),
            PREPARED_START,
            node=name,
        )
        commands += step(f"Wait until {name} is healthy, then continue", WAIT)
    return Remedy(
        f"Move the store of {listing(name for name, _, _ in every)} to the new directory"
        + (", one node at a time" if len(every) > 1 else ""),
        tuple(commands),
        Risk.DISRUPTIVE,
    )


def use_former_store(cluster: Cluster, paths: Mapping[str, str]) -> Remedy:
    """Let the servers start with the directories that hold the streams, and keep what was written since."""
    names = tuple(sorted(paths))
    if _has_two_histories(cluster, names):
        return _keep_both(cluster, names, "directories")
    setting = {
        name: step(
            f"2. Set jetstream.store_dir to {parent(paths[name])}",
            replace(
                open_file("nats.config", change=_store_dir(parent(paths[name]))),
                discards=_whole_store(cluster, name),
            ),
            node=name,
        )
        for name in names
    }
    return Remedy(
        f"Set store_dir to its former value on {listing(names)} while {_them(names)} "
        f"{verb(len(names), 'is', 'are')} stopped. Data written since then stays in the other directory",
        _while_stopped(setting),
        Risk.DISRUPTIVE,
    )


def _whole_store(cluster: Cluster, name: str) -> Discard:
    node = _node(cluster, name)
    return discard(node, held_streams(node))


def _has_two_histories(cluster: Cluster, names: tuple[str, ...]) -> bool:
    """Return whether a majority of the nodes has former stores, and the others continued with newer ones.

    Whichever side wins deletes the streams of the other.
    """
    return cluster.majority <= len(names) < cluster.size


def _keep_both(cluster: Cluster, names: tuple[str, ...], what: str) -> Remedy:
    others = listing(node.name for node in cluster.nodes if node.name not in names)
    return Remedy(
        f"Keep these {what}. Do not use them while {others} {verb(cluster.size - len(names), 'uses', 'use')} "
        "newer stores: one of them would delete the streams of the other. Decide which stores are right",
        (),
    )


def _while_stopped(changes: Mapping[str, tuple[AnyStep, ...]]) -> tuple[AnyStep, ...]:
    """Change nodes while all of them are stopped: servers with former stores must not meet one with a new store."""
    names = tuple(changes)
    return (
        *step(f"1. Stop {_them(names)}", *(replace(STOP, node=name) for name in names)),
        *(command for each in changes.values() for command in each),
        *step(f"3. Start {_them(names)}", *(replace(PREPARED_START, node=name) for name in names)),
        *step("4. Wait until the cluster is healthy", WAIT),
    )


def mount_volume(cluster: Cluster, places: Mapping[str, tuple[str, str]]) -> Remedy:
    """Mount a disk that the store should be on. What the server has written without it is kept beside the mount point.

    ``places`` are the nodes with the mount point and the path of the store. A disk that never had a store gets the
    present one.
    """
    names = tuple(sorted(places))
    if _has_two_histories(cluster, names):
        return _keep_both(cluster, names, "disks")
    mounting: dict[str, tuple[AnyStep, ...]] = {}
    for name in names:
        mount, store = places[name]
        mounting[name] = (
            MoveAside(store, Aside(mount), discards=_whole_store(cluster, name)),
            Run(("mount", NodePath(mount)), as_root=True),
            Run(("sh", "-c", _FILL, "sh", NodePath(store), Aside(mount)), as_root=True),
        )
    commands: list[AnyStep] = []
    if len(names) < cluster.majority:
        for name in names:
            commands += step(f"Mount the disk of {name}", STOP, *mounting[name], PREPARED_START, node=name)
            commands += step(f"Wait until {name} is healthy, then continue", WAIT)
    else:
        commands += _while_stopped({name: step("2. Mount the disk", *mounting[name], node=name) for name in names})
    return Remedy(
        f"Mount the disk while {listing(names)} {verb(len(names), 'is', 'are')} stopped. Data written since the start "
        "is kept beside the mount point",
        tuple(commands),
        Risk.DISRUPTIVE,
    )


_FILL = '[ -e "$1" ] || { mkdir -p "${1%/*}" && cp -a "$2" "$1"; }'
"""Copies the store to a disk that has none."""


def put_back_single_copies(cluster: Cluster, unused: Mapping[str, tuple[str, tuple[StreamKey, ...]]]) -> Remedy:
    """Take streams of one replica from the former store of their node: no other node has a copy that could differ.

    ``unused`` are the nodes with the path of that store and its streams.
    """
    names = tuple(sorted(unused))
    commands: list[AnyStep] = []
    for name in names:
        former, streams = unused[name]
        node, moves = _node(cluster, name), list[AnyStep]()
        for key in streams[:_MOST_STREAMS]:
            below = f"/{key.account}/streams/{key.name}"
            here, kept = f"{storage_of(node)}/jetstream{below}", replace(store_aside(node), below=below)
            moves += (MoveAside(here, kept, discards=discard(node, (key,))), CopyFiles(former + below, name, here))
        commands += step(f"Put the streams of {name} back while it is stopped", STOP, *moves, PREPARED_START, node=name)
        commands += step(f"Wait until {name} is healthy, then continue", WAIT)
    return Remedy(
        f"Copy these streams from the former store of {listing(names)}"
        + (", one node at a time" if len(names) > 1 else "")
        + ". Data written since then is kept beside the store",
        tuple(commands),
        Risk.DISRUPTIVE,
    )


def _store_dir(path: str) -> SettingChange:
    return SettingChange("jetstream.store_dir", "set", path)


def _them(names: tuple[str, ...]) -> str:
    return f"these {len(names)} nodes" if len(names) > 1 else names[0]


def restore_storage(cluster: Cluster, name: str) -> Remedy:
    """Look for the disk or a backup of it: nothing else has the data."""
    storage = storage_of(_node(cluster, name))
    return Remedy(
        f"Restore {storage} on {name} from a backup or from its former disk. Then start {name}",
        on_each((name,), Inspect(("ls", "-ld", NodePath(storage))), Inspect(("findmnt", "-T", NodePath(storage)))),
    )


def restore_named_storage(cluster: Cluster, former: Mapping[str, str]) -> Remedy:
    """Restore the names of servers and what they deleted under new ones; ``former`` are the names by node."""
    changes = {}
    for name in sorted(former):
        node = _node(cluster, name)
        change = SettingChange("server_name", "set", former[name])
        changes[name] = step(
            "2. Restore the former server_name, and the storage from a backup",
            open_file("nats.config", change=change),
            Inspect(("ls", "-ld", NodePath(storage_of(node)))),
            node=name,
        )
    return Remedy(
        f"Restore the former server_name and a backup of the storage while {listing(changes)} "
        f"{verb(len(changes), 'is', 'are')} stopped",
        _while_stopped(changes),
        Risk.DISRUPTIVE,
    )


def adopt(cluster: Cluster, names: tuple[str, ...], streams: tuple[StreamKey, ...]) -> Remedy:
    """Save streams that the meta group does not know, create them again, and put their data back.

    To create them over their own data is a race: servers delete what the meta group does not know 30 s after a start,
    and those from 2.15 on at once where they get its state from the leader.
    """
    everyone = tuple(node.name for node in cluster.nodes)
    stop = "1. Stop all nodes, and copy each store"
    commands = [*step(stop, *(replace(STOP, node=name) for name in everyone))]
    saved = {name: Aside(storage_of(_node(cluster, name))) for name in names}
    for name, path in saved.items():
        commands += step(stop, CopyFiles(path.base, name, path), node=name)
    commands += step("2. Start all nodes", *(replace(PREPARED_START, node=name) for name in everyone))
    commands += step("3. Wait until the servers have deleted these streams", WAIT, Pause(40))
    present = {name: held_streams(_node(cluster, name)) for name in names}
    held: dict[str, list[StreamKey]] = {}
    for key in streams[:_MOST_STREAMS]:
        name = next(name for name in names if key in present[name])
        held.setdefault(name, []).append(key)
        commands += step(
            # Symphony creates its own buckets when it starts
            "4. Create them again, or scale them to 1 replica if they exist, before any client writes to them. "
            f"Use credentials of account {_owner(cluster, key.account)}",
            *_created(_node(cluster, name), saved[name], key),
            node=name,
        )
    commands += step("5. Stop all nodes", *(replace(STOP, node=name) for name in everyone))
    for name, keys in held.items():
        # whichever node has the replica then has the messages
        back = (CopyFiles(saved[name], node.name, storage_of(node), _directories(*keys)) for node in cluster.nodes)
        commands += step("6. Put the data back on all nodes", *back, node=name)
    commands += step("7. Start all nodes", *(replace(PREPARED_START, node=name) for name in everyone))
    commands += step("8. Wait until the cluster is healthy", WAIT)
    wanted = {
        StreamKey(each.account, each.name): each.config.num_replicas
        for name in names
        for each in _node(cluster, name).stream_directories.get()
        if each.config is not None
    }
    for key in streams[:_MOST_STREAMS]:
        if wanted.get(key, 1) > 1:
            commands += step(
                f"9. Add the replicas, with credentials of account {_owner(cluster, key.account)}",
                scale(key.account, key.name, wanted[key], config_of(cluster, key)),
                account=key.account,
            )
    if len(streams) > _MOST_STREAMS:
        commands += step(f"Do the same with the other {len(streams) - _MOST_STREAMS} streams")
    return Remedy(
        f"Save {plural(len(streams), 'stream')} of {listing(names)}, create {verb(len(streams), 'it', 'them')} again, "
        "and put the data back",
        tuple(commands),
        Risk.DISRUPTIVE,
    )


def _created(holder: Node, saved: Aside, key: StreamKey) -> Iterator[AnyStep]:
    """Yield the commands that create a stream and its consumers as they are in a saved store, with one replica.

    With several replicas, the data would have to agree with their Raft logs.
    """
    folder = f"/{_directories(key)[0]}"
    config = ("--config", replace(saved, below=f"{folder}/meta.inf"))
    yield nats("stream", "add", name=key.name, options=(*config, "--replicas", "1"))
    if key.name.startswith(("-", "@")):
        return
    for each in holder.store.get().consumers:
        if (each.account, each.stream) == (key.account, key.name):
            config = ("--config", replace(saved, below=f"{folder}/obs/{each.name}/meta.inf"))
            yield nats("consumer", "add", key.name, name=each.name, options=config)


def keep_system_account(cluster: Cluster, names: tuple[str, ...]) -> tuple[Remedy, ...]:
    """Give the state of the meta group to the new system account, or let the nodes start with the former one.

    The state is in the directory of the system account. Return nothing where that is not the reason.
    """
    former = {name: account for name in names if (account := former_system_account(_node(cluster, name))) is not None}
    if not former or len({*former.values()}) > 1:
        return ()
    account = next(iter(former.values()))
    back = Remedy(
        f"Or restore the former nats.config of {listing(former)} before the next start, with system_account {account} "
        "and its operator and resolver_preload",
        (),
    )
    new = {configured_system_account(_node(cluster, name).nats_config.get()) for name in former}
    target = next(iter(new))
    if len(new) > 1 or target is None or not _KEY.fullmatch(target) or not _KEY.fullmatch(account):
        return (back,)
    commands = [*step("1. Stop these nodes", *(replace(STOP, node=name) for name in former))]
    for name in former:
        node = _node(cluster, name)
        folder = f"{storage_of(node)}/jetstream"
        is_there = isinstance(node.store, Seen) and target in node.store.value.accounts
        commands += step(
            "2. Rename the directory of the system account",
            *((MoveAside(f"{folder}/{target}", Aside(f"{folder}.{target}")),) if is_there else ()),
            Move(f"{folder}/{account}", f"{folder}/{target}"),
            node=name,
        )
    commands += step("3. Start all nodes", *(replace(PREPARED_START, node=name) for name in former))
    commands += step("4. Wait until the cluster is healthy, with credentials of the new system account", WAIT)
    return (
        Remedy(
            f"Stop {_them(tuple(former))}, and rename the directory of the former system_account before the next "
            "start. It contains the state of the meta group",
            tuple(commands),
            Risk.DISRUPTIVE,
        ),
        back,
    )


def keep_name(cluster: Cluster, name: str) -> Remedy:
    """Put the former server name back."""
    node = _node(cluster, name)
    former = node.server.value.server_name if isinstance(node.server, Seen) else former_name(cluster, name)
    return restore_setting(node, "server_name", former)


def restore_setting(node: Node, key: str, value: str | None) -> Remedy:
    """Set a key of nats.config back to the value that the server still runs with, which needs no restart."""
    by_hand = restore_by_hand(node, key, value or "its former value")
    if not value:
        return by_hand
    return with_action(by_hand, "config.set", "nats.config", (node.name,), key=key, operation="set", value=value)


def restore_by_hand(node: Node, keys: str, former: str) -> Remedy:
    """Let the operator edit nats.config; ``former`` is a value, or describes where to find it."""
    return Remedy(
        f"Set {keys} back to {former} in nats.config on {node.name} before the next start",
        on_each((node.name,), open_file("nats.config")),
    )


def rejoin(node: Node) -> Remedy:
    """Prepare the return of a node that runs alone. The next report knows which streams its start would delete."""
    return Remedy(
        f"Restore the cluster block in nats.config on {node.name}. Do not restart it yet. Run symphony-doctor again "
        "with the directories of all nodes: it names the streams that you must save first",
        on_each((node.name,), open_file("nats.config")),
    )


def replicas_of(cluster: Cluster, node: Node) -> Discard:
    """Return what a node gives up with its Raft logs: the leader of each replicated stream then overrules its copy."""
    held = (each for each in cluster.streams if node.name in each.listed_by and each.config.num_replicas > 1)
    return discard(node, (StreamKey(each.account, each.name) for each in held))


def fetch_again(cluster: Cluster, node: Node, streams: Iterable[Stream]) -> Remedy:
    """Let a node get streams anew from their leaders: its own copies and its Raft logs are moved aside.

    Its other streams stay, also those with a single copy.
    """
    every = tuple(streams)[:_MOST_STREAMS]
    store = node.store.value.path if isinstance(node.store, Seen) else node.jetstream.get().store_dir
    kept = f"{_beside_store(node, store)}/diverged"
    logs = MoveAside(
        f"{store}/{node.system_account.get()}/_js_", Aside(kept, "/_js_"), discards=replicas_of(cluster, node)
    )
    copies = (
        MoveAside(f"{store}/{each.account}/streams/{each.name}", Aside(kept, f"/{each.name}-{each.account[:8]}"))
        for each in every
    )
    return Remedy(
        f"Move {verb(len(every), 'the copy', 'the copies')} on {node.name} aside, and let it fetch "
        f"{listing(dict.fromkeys(each.name for each in every))} from the other nodes",
        (
            *step(f"1. Stop only {node.name}", STOP, node=node.name),
            *step(
                "2. Move its copies and its Raft logs aside",
                logs,
                *copies,
                node=node.name,
            ),
            *step("3. Start it. It copies the streams from the other nodes", PREPARED_START, node=node.name),
            *step("4. Wait until the cluster is healthy", WAIT),
        ),
        Risk.DISRUPTIVE,
    )


def has_no_stream(cluster: Cluster, nodes: Iterable[Node]) -> bool:
    """Return whether neither a server nor the disk of a node has any stream: the meta group has nothing to lose."""
    return not cluster.streams and all(
        isinstance(node.stream_directories, Seen) and not node.stream_directories.value for node in nodes
    )


def form_again(nodes: Iterable[Node]) -> Remedy:
    """Let a meta group begin anew that has never had a leader and knows no stream.

    It keeps the size of its first start. Without the state that is moved aside, the servers count their routes again.
    """
    every = tuple(node for node in nodes if isinstance(node.store, Seen) and isinstance(node.system_account, Seen))
    commands: list[AnyStep] = []
    for node in every:
        commands += step("1. Stop all nodes", STOP, node=node.name)
    for node in every:
        path = node.store.get().path
        state, kept = f"{path}/{node.system_account.get()}/_js_", f"{_beside_store(node, path)}/former-meta-group"
        commands += step(
            "2. List every other node once in cluster.routes, and move the empty state of the meta group aside",
            open_file("nats.config"),
            MoveAside(state, Aside(kept)),
            node=node.name,
        )
    for node in every:
        commands += step("3. Start all nodes", PREPARED_START, node=node.name)
    commands += step("4. Wait until the cluster is healthy", WAIT)
    return Remedy("Correct the routes, and let the meta group form again", tuple(commands), Risk.DISRUPTIVE)


def refill(cluster: Cluster, stream: Stream) -> Remedy:
    """Make the replicas of a stream anew from the copy of its leader, without a restart."""
    # new replicas of an interest stream drop what arrives before they have its consumers
    is_interest = stream.config.shown.get("retention", "").strip('"') == "interest"
    # a server that is given the stream again before it has deleted its copy keeps the old messages
    return Remedy(
        f"Scale {stream.name} to 1 replica, which deletes the other copies, and then back. "
        + ("Stop its publishers first. " if is_interest else "")
        + f"Use credentials of account {_owner(cluster, stream.account)}",
        (
            replace(scale(stream.account, stream.name, 1, stream.config), account=stream.account),
            Pause(10),
            replace(
                scale(stream.account, stream.name, stream.config.num_replicas, stream.config), account=stream.account
            ),
        ),
        Risk.DISRUPTIVE,
    )


def use_own_store(node: Node, path: str) -> Remedy:
    """Give a node a store of its own: it gets its streams from the other nodes."""
    return Remedy(
        f"Give {node.name} its own store. It copies its streams from the other nodes",
        (
            *step(f"1. Stop {node.name}", STOP, node=node.name),
            *step(
                f"2. Set jetstream.store_dir to {path}",
                open_file("nats.config", change=_store_dir(path)),
                node=node.name,
            ),
            *step(f"3. Start {node.name}", PREPARED_START, node=node.name),
            *step("4. Wait until the cluster is healthy", WAIT),
        ),
        Risk.DISRUPTIVE,
    )


def _node(cluster: Cluster, name: str) -> Node:
    return next(node for node in cluster.nodes if node.name == name)
