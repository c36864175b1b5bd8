"""Procedures that put a store where its server looks for it."""

from __future__ import annotations

from msgspec.structs import replace
from symphony_doctor.api import (
    AnyStep,
    Aside,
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
from symphony_doctor.internal_api import node_of

from ..common.wording import listing, verb
from .commands import (
    PREPARED_START,
    STOP,
    WAIT,
    open_file,
)
from .paths import parent, storage_of, store_aside
from .procedures import MAX_STREAMS, discard, step, them, while_stopped, whole_store


def move_store(changes: Iterable[tuple[str, str, str]], *, is_set: bool = False) -> Remedy:
    """Move each store to where nats.config has it: one node after the other, so that the others keep the data.

    ``changes`` are nodes with the directory in use and the configured one. With ``is_set`` that is yet to be set.
    """
    commands: list[AnyStep] = []
    every = tuple(changes)
    for name, used, configured in every:
        if is_set:
            commands.append(_set_store_dir("", name, parent(configured)))
        commands += _in_turn(
            f"Move the store of {name}", name, MakeDirectory(parent(configured)), Move(used, configured)
        )
    return Remedy(
        f"Move the store of {listing(name for name, _, _ in every)} to the new directory"
        + (", one node at a time" if len(every) > 1 else ""),
        tuple(commands),
        Risk.DISRUPTIVE,
    )


def intended_store_dir(cluster: Cluster, node: Node) -> str:
    """Return the store_dir of all other nodes, if that of a node lacks one of its characters; else an empty string."""
    own = _store_dir(node)
    others = {_store_dir(other) for other in cluster.nodes if other is not node}
    usual = others.pop() if len(others) == 1 else ""
    return usual if own and any(usual[:index] + usual[index + 1 :] == own for index in range(len(usual))) else ""


def _store_dir(node: Node) -> str:
    block = node.nats_config.value.jetstream if isinstance(node.nats_config, Seen) else None
    return block.store_dir.value if block is not None and block.store_dir is not None else ""


def replace_former_store(name: str, used: str, former: str, store_dir: str) -> Remedy:
    """Put the store in use in the place of a former one, which is older and is kept beside it."""
    edit = open_file("nats.config", change=SettingChange("jetstream.store_dir", "set", store_dir))
    return Remedy(
        f"Move the store of {name} to {store_dir}, and set store_dir to it. The former store is kept",
        _in_turn(f"Move the store of {name}", name, MoveAside(former, Aside(former)), Move(used, former), edit),
        Risk.DISRUPTIVE,
    )


def use_former_store(cluster: Cluster, unused: Mapping[str, tuple[str, tuple[StreamKey, ...]]]) -> Remedy:
    """Bring back the streams of former stores where that is safe, and keep what was written since."""
    names = tuple(sorted(unused))
    prediction = Prediction(cluster)
    peers = {key: each.peers for key, each in (prediction.assignments or {}).items()}
    # beside newer stores, a server keeps its messages only in streams that are assigned to it alone
    would_lose = any(peers.get(key) != (prediction.peer(name),) for name in names for key in unused[name][1])
    if would_lose and len(names) < cluster.size:
        # a server that is catching up does not list its streams yet
        if any(isinstance(node.health, Seen) and not node.health.value.ok for node in cluster.nodes):
            return Remedy("Keep these directories. Run symphony-doctor again when all nodes are healthy", (WAIT,))
        return _keep_both(cluster, names, "directories")
    if _has_two_histories(cluster, names):
        return put_back_single_copies(cluster, unused)
    edits = (_set_store_dir("2. ", name, parent(unused[name][0]), whole_store(cluster, name)) for name in names)
    return Remedy(
        f"Set store_dir to its former value on {listing(names)} while {them(names)} "
        f"{verb(len(names), 'is', 'are')} stopped. Data written since then stays in the other directory",
        while_stopped(names, *edits, _META_GROUP_KNOWS_STREAMS),
        Risk.DISRUPTIVE,
    )


_META_GROUP_KNOWS_STREAMS = Wait("DL001", 1, heading="2. If this reports DL001, start no node, and follow its steps")
"""A former store can be a copy without a meta group. A server that starts from it deletes all its streams."""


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


def mount_volume(cluster: Cluster, places: Mapping[str, tuple[str, str]]) -> Remedy:
    """Mount a disk that the store should be on. What the server has written without it is kept beside the mount point.

    ``places`` are the nodes with the mount point and the path of the store. A disk that never had a store gets the
    present one.
    """
    names = tuple(sorted(places))
    if _has_two_histories(cluster, names):
        return _keep_both(cluster, names, "disks")
    commands: list[AnyStep] = []
    is_minority = len(names) < cluster.majority
    for name in names:
        mount, store = places[name]
        mounting = (
            MoveAside(store, Aside(mount), discards=whole_store(cluster, name)),
            Run(("mount", NodePath(mount)), as_root=True),
            Run(("sh", "-c", _FILL, "sh", NodePath(store), Aside(mount)), as_root=True),
        )
        if is_minority:
            commands += _in_turn(f"Mount the disk of {name}", name, *mounting)
        else:
            commands += step("2. Mount the disk", *mounting, node=name)
    return Remedy(
        f"Mount the disk while {listing(names)} {verb(len(names), 'is', 'are')} stopped. Data written since the start "
        "is kept beside the mount point",
        tuple(commands) if is_minority else while_stopped(names, *commands),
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
        node = node_of(cluster, name)
        moves = list[AnyStep]()
        for key in streams[:MAX_STREAMS]:
            below = f"/{key.account}/streams/{key.name}"
            here = f"{storage_of(node)}/jetstream{below}"
            kept = replace(store_aside(node), below=below)
            moves += (MoveAside(here, kept, discards=discard(node, (key,))), CopyFiles(former + below, name, here))
        commands += _in_turn(f"Put the streams of {name} back while it is stopped", name, *moves)
    return Remedy(
        f"Copy these streams from the former store of {listing(names)}"
        + (", one node at a time" if len(names) > 1 else "")
        + ". Data written since then is kept beside the store",
        tuple(commands),
        Risk.DISRUPTIVE,
    )


def _in_turn(heading: str, name: str, *changes: AnyStep) -> tuple[AnyStep, ...]:
    """Change one node while it is stopped, and wait for it before the next one."""
    wait = step(f"Wait until {name} is healthy, then continue", WAIT)
    return (*step(heading, STOP, *changes, PREPARED_START, node=name), *wait)


def _set_store_dir(number: str, name: str, path: str, discards: Discard | None = None) -> AnyStep:
    edit = open_file("nats.config", change=SettingChange("jetstream.store_dir", "set", path))
    return replace(edit, heading=f"{number}Set jetstream.store_dir to {path}", node=name, discards=discards)


def restore_storage(cluster: Cluster, name: str) -> Remedy:
    """Look for the disk or a backup of it: nothing else has the data."""
    storage = storage_of(node_of(cluster, name))
    return Remedy(
        f"Restore {storage} on {name} from a backup or from its former disk. Then start {name}",
        on_each((name,), Inspect(("ls", "-ld", NodePath(storage))), Inspect(("findmnt", "-T", NodePath(storage)))),
    )


def use_own_store(node: Node, path: str) -> Remedy:
    """Give a node a store of its own: it gets its streams from the other nodes."""
    return Remedy(
        f"Give {node.name} its own store. It copies its streams from the other nodes",
        while_stopped((node.name,), _set_store_dir("2. ", node.name, path)),
        Risk.DISRUPTIVE,
    )
