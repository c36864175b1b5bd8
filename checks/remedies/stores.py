"""Procedures that make a server use the store that has its data."""

from __future__ import annotations

from typing import NamedTuple

from msgspec.structs import replace
from symphony_doctor.api import (
    AnyStep,
    BackupLocation,
    Cluster,
    CopyFiles,
    Discard,
    Inspect,
    Iterable,
    MakeDirectory,
    Mapping,
    Move,
    MoveAside,
    Node,
    NodePath,
    Position,
    Prediction,
    Remedy,
    Risk,
    Run,
    Seen,
    SettingChange,
    StreamKey,
    Wait,
    on_each,
)
from symphony_doctor.internal_api import copy_if_absent, node_of

from ..common.wording import listing, verb
from .commands import (
    PREPARED_START,
    STOP,
    WAIT,
    edit_file,
    with_action,
)
from .paths import parent, storage_of, store_backup_path
from .procedures import discard, discard_store, name_or_count, step, while_stopped


class FormerStore(NamedTuple):
    """A store that its server no longer uses, with the streams that are missing or shorter in the stores in use."""

    path: str
    streams: tuple[StreamKey, ...]


def move_store(changes: Iterable[tuple[str, str, str]], *, is_set: bool = False) -> Remedy:
    """Return the remedy that moves stores to new paths, one node at a time, so that the others keep the data.

    Each change is a node, the path of its store, and the new path. With ``is_set``, the remedy also sets store_dir in
    nats.config. Otherwise the file already has the new path.
    """
    commands: list[AnyStep] = []
    names = []
    for name, old_path, new_path in changes:
        names.append(name)
        store_dir = parent(new_path)
        if is_set:
            commands.append(_set_store_dir("", name, store_dir))
        commands += _change_one_node(
            f"Move the store of {name}", name, MakeDirectory(store_dir), Move(old_path, new_path)
        )
    order = ", one node at a time" if len(names) > 1 else ""
    return Remedy(f"Move the store of {listing(names)} to the new directory{order}", tuple(commands), Risk.DISRUPTIVE)


def set_store_dirs_back(store_dirs: Mapping[str, str], only_copies: list[str]) -> Remedy:
    """Return the remedy that restores store_dir, by node, without a restart."""
    edits = tuple(replace(_set_store_dir("", name, store_dir), heading="") for name, store_dir in store_dirs.items())
    risk = f"the only copy of {listing(only_copies, 3)}" if only_copies else "data that may have no other copy"
    remedy = Remedy(
        f"Set store_dir back in nats.config on {listing(store_dirs)}",
        edits,
        follow_ups=(f"Move a store only when other nodes have all its data. Now a move would risk {risk}",),
    )
    return with_action(remedy)


def intended_store_dir(cluster: Cluster, node: Node) -> str:
    """Return the right spelling of a node's store_dir if it looks misspelt; else an empty string.

    It looks misspelt if all other nodes have the same store_dir, and it equals that one with one character missing.
    """
    store_dir = _store_dir(node)
    other_store_dirs = {_store_dir(other) for other in cluster.nodes if other is not node}
    if not store_dir or len(other_store_dirs) != 1:
        return ""
    (usual,) = other_store_dirs
    misspellings = (usual[:index] + usual[index + 1 :] for index in range(len(usual)))
    return usual if store_dir in misspellings else ""


def _store_dir(node: Node) -> str:
    """Return jetstream.store_dir from a node's nats.config; an empty string if it is unknown or not set."""
    block = node.nats_config.value.jetstream if isinstance(node.nats_config, Seen) else None
    return block.store_dir.value if block is not None and block.store_dir is not None else ""


def keep_used_store(name: str, store_dir: str) -> Remedy:
    """Return the remedy that sets store_dir back to the directory that a running server uses, and restarts it."""
    edit = edit_file("nats.config", change=SettingChange("jetstream.store_dir", "set", store_dir))
    title = f"Set store_dir back to {store_dir} on {name}"
    return Remedy(f"{title}, and restart it", _change_one_node(title, name, edit), Risk.DISRUPTIVE)


def replace_former_store(name: str, used_store: str, former_store: str, store_dir: str) -> Remedy:
    """Return the remedy that moves the outdated ``former_store`` aside, and the store in use into its place.

    Both are paths of jetstream directories on node ``name``. ``store_dir`` is the value for nats.config that leads to
    ``former_store``.
    """
    edit = edit_file("nats.config", change=SettingChange("jetstream.store_dir", "set", store_dir))
    return Remedy(
        f"Move the store of {name} to {store_dir}, and set store_dir to it; the former store is kept",
        _change_one_node(
            f"Move the store of {name}",
            name,
            MoveAside(former_store, BackupLocation(former_store)),
            Move(used_store, former_store),
            edit,
        ),
        Risk.DISRUPTIVE,
    )


def use_former_store(cluster: Cluster, former_stores: Mapping[str, FormerStore]) -> Remedy:
    """Return the remedy that brings back the streams of stores that were in use before store_dir changed.

    ``former_stores`` has these stores by node. Using them is safe if every node has one, or if each of their streams is
    assigned to its node alone. Otherwise the remedy only asks the operator to keep the directories.

    Normally the nodes are stopped, and store_dir is set back. But if they are a majority and not all nodes, their older
    meta group would conflict with that of the remaining nodes, and the winner would delete the streams of the other.
    Then the streams are copied into the stores in use instead. Newer data stays on the disk either way.
    """
    names = tuple(sorted(former_stores))
    # beside newer stores, a server keeps its messages only in streams that are assigned to it alone
    would_lose_messages = not _are_single_copies(cluster, former_stores) and len(names) < cluster.size
    if would_lose_messages:
        # the streams may only seem to be missing: a server that is catching up does not list them yet
        if any(isinstance(node.health, Seen) and not node.health.value.ok for node in cluster.nodes):
            return Remedy(
                "Keep these directories", (WAIT,), follow_ups=("Run symphony-doctor again when all nodes are healthy",)
            )
        return _keep_both_stores(cluster, names, "directories")
    if _has_two_histories(cluster, names):
        return put_back_single_copies(cluster, former_stores)
    # step 1 stops the nodes. After the edits, a check makes sure that the former stores' meta group knows their streams
    edits = [
        _set_store_dir("2. ", name, parent(former_stores[name].path), discard_store(cluster, name)) for name in names
    ]
    return Remedy(
        f"Set store_dir to its former value on {listing(names)} while {name_or_count(names)} "
        f"{verb(len(names), 'is', 'are')} stopped",
        while_stopped(names, *edits, _META_GROUP_KNOWS_STREAMS),
        Risk.DISRUPTIVE,
        costs=("Data written since then stays in the other directory",),
    )


def _are_single_copies(cluster: Cluster, former_stores: Mapping[str, FormerStore]) -> bool:
    """Tell whether the meta group assigns every stream of the former stores to the node of that store alone.

    ``former_stores`` are the stores that the servers no longer use, by node name.
    """
    prediction = Prediction(cluster)
    assignments = prediction.assignments or {}
    for name, store in former_stores.items():
        for key in store.streams:
            if key not in assignments or assignments[key].peers != (prediction.peer(name),):
                return False
    return True


_META_GROUP_KNOWS_STREAMS = Wait(
    "DL001", minutes=1, heading="2. If this reports DL001, start no node, and follow its steps"
)
"""A former store can be a copy without a meta group. A server that starts from it deletes all its streams."""


def _has_two_histories(cluster: Cluster, names: tuple[str, ...]) -> bool:
    """Tell whether the nodes ``names``, which would return to older stores, are a majority but not all nodes.

    The others continue with newer stores. Whichever side then wins deletes the streams of the other.
    """
    return cluster.majority <= len(names) < cluster.size


def _keep_both_stores(cluster: Cluster, names: tuple[str, ...], noun: str) -> Remedy:
    """Return the advice to neither delete nor use the older stores of the nodes ``names``.

    ``noun`` is the word for these stores in the title: "directories" or "disks".
    """
    others = listing(node.name for node in cluster.nodes if node.name not in names)
    danger = (
        f"Do not use them while {others} {verb(cluster.size - len(names), 'uses', 'use')} newer stores: "
        "one of them would delete the streams of the other"
    )
    return Remedy(f"Keep these {noun}, and decide which stores are right", (), preconditions=(danger,))


def mount_volume(cluster: Cluster, places: Mapping[str, tuple[str, str]]) -> Remedy:
    """Return the remedy that mounts the disks on which the stores should be.

    ``places`` has the mount point and the path of the store, by node. Data written without the disk is kept beside the
    mount point. A disk that never had a store gets a copy of it.

    A minority of the nodes is changed one at a time. If all nodes are affected, they stop together. Any other majority
    only gets the advice to keep the disks, because their older stores would conflict with those of the remaining nodes.
    """
    names = tuple(sorted(places))
    if _has_two_histories(cluster, names):
        return _keep_both_stores(cluster, names, "disks")
    commands: list[AnyStep] = []
    is_minority = len(names) < cluster.majority
    for name in names:
        mount, store = places[name]
        mounting = (
            MoveAside(store, BackupLocation(mount), discards=discard_store(cluster, name)),
            Run(("mount", NodePath(mount)), as_root=True),
            copy_if_absent(BackupLocation(mount), store),
        )
        if is_minority:
            commands += _change_one_node(f"Mount the disk of {name}", name, *mounting)
        else:
            commands += step("2. Mount the disk", *mounting, node=name)
    steps = tuple(commands) if is_minority else while_stopped(names, *commands)
    return Remedy(
        f"Mount the disk while {listing(names)} {verb(len(names), 'is', 'are')} stopped",
        steps,
        Risk.DISRUPTIVE,
        costs=("Data written since the start is only kept beside the mount point",),
    )


def put_back_single_copies(cluster: Cluster, former_stores: Mapping[str, FormerStore]) -> Remedy:
    """Return the remedy that copies streams with one replica from the former store of each node into its present one.

    ``former_stores`` are the stores that were in use before store_dir changed, by node. Copying is safe because no
    other node has a replica that could differ. One node at a time is stopped, and each present stream is moved aside
    before the former one takes its place. A follow-up names the further streams that the doctor could not compare.
    """
    names = tuple(sorted(former_stores))
    commands: list[AnyStep] = []
    for name in names:
        former_store = former_stores[name]
        node = node_of(cluster, name)
        changes: list[AnyStep] = []
        for key in former_store.streams:
            stream_path = f"/{key.account}/streams/{key.name}"
            path_in_use = f"{storage_of(node)}/jetstream{stream_path}"
            backup_path = replace(store_backup_path(node), below=stream_path)
            changes.append(MoveAside(path_in_use, backup_path, discards=discard(node, (key,))))
            changes.append(CopyFiles(former_store.path + stream_path, to=name, target=path_in_use))
        commands += _change_one_node(f"Put the streams of {name} back while it is stopped", name, *changes)
    order = ", one node at a time" if len(names) > 1 else ""
    uncompared = listing(key.name for key in _uncompared_single_copies(cluster, former_stores))
    follow_ups: tuple[str, ...] = ()
    if uncompared:
        task = "Keep the former store, and copy each stream that lacks messages"
        follow_ups = (f"{task}; the doctor could not compare {uncompared}",)
    return Remedy(
        f"Copy these streams from the former store of {listing(names)}{order}",
        tuple(commands),
        Risk.DISRUPTIVE,
        follow_ups=follow_ups,
        costs=("Data written since then is only kept beside the store",),
    )


def _uncompared_single_copies(cluster: Cluster, former_stores: Mapping[str, FormerStore]) -> list[StreamKey]:
    """Return the streams with one replica that could not be compared between a former store and the cluster.

    ``former_stores`` are the stores that the servers no longer use, by node. The doctor reads the last message of only
    some streams in such a store. Each of the other streams may have more messages there than in the cluster. Streams
    that are already known to differ are omitted.
    """
    prediction = Prediction(cluster)
    assignments = prediction.assignments or {}
    uncompared: list[StreamKey] = []
    # ``unused`` has by node a store that its server does not use, and the streams of which it is known to have more
    for name, (store, known_to_differ) in prediction.unused.items():
        if name not in former_stores:
            continue
        for key in sorted(_streams_with_unread_end(store.streams).difference(known_to_differ)):
            is_only_on_this_node = key in assignments and assignments[key].peers == (prediction.peer(name),)
            if is_only_on_this_node:
                uncompared.append(key)
    return uncompared


def _streams_with_unread_end(positions: Iterable[Position]) -> set[StreamKey]:
    """Return the streams whose last message was not read. Their last sequence is recorded as -1."""
    return {StreamKey(position.account, position.stream) for position in positions if position.last_sequence < 0}


def _change_one_node(heading: str, name: str, *changes: AnyStep) -> tuple[AnyStep, ...]:
    """Return the steps that stop one node, make the ``changes``, start it, and wait until it is healthy."""
    wait = step(f"Wait until {name} is healthy, then continue", WAIT)
    return (*step(heading, STOP, *changes, PREPARED_START, node=name), *wait)


def _set_store_dir(heading_prefix: str, name: str, path: str, discards: Discard | None = None) -> AnyStep:
    """Return the step that sets jetstream.store_dir to ``path`` in the nats.config of a node.

    ``heading_prefix`` is the number of the step, such as "2. ". ``discards`` declares the streams that stay behind in
    the present store, for the check for data loss.
    """
    edit = edit_file("nats.config", change=SettingChange("jetstream.store_dir", "set", path))
    return replace(edit, heading=f"{heading_prefix}Set jetstream.store_dir to {path}", node=name, discards=discards)


def restore_storage(cluster: Cluster, name: str) -> Remedy:
    """Return the remedy that asks the operator to find a node's disk or a backup of it. No other node has the data."""
    storage = storage_of(node_of(cluster, name))
    return Remedy(
        f"Restore {storage} on {name} from a backup or from its former disk",
        on_each((name,), Inspect(("ls", "-ld", NodePath(storage))), Inspect(("findmnt", "-T", NodePath(storage)))),
        follow_ups=(f"Start {name}",),
    )


def use_own_store(node: Node, path: str) -> Remedy:
    """Return the remedy that gives a node a separate store at ``path``. It gets its streams from the other nodes."""
    return Remedy(
        f"Give {node.name} its own store, which it fills from the other nodes",
        while_stopped((node.name,), _set_store_dir("2. ", node.name, path)),
        Risk.DISRUPTIVE,
    )
