"""Remedies for running servers whose store has vanished."""

from __future__ import annotations

from symphony_doctor.api import (
    AnyStep,
    Aside,
    Cluster,
    CopyFiles,
    Inspect,
    Iterable,
    Iterator,
    Kind,
    MakeDirectory,
    Move,
    Node,
    NodePath,
    Pause,
    Remedy,
    Risk,
    Run,
    Seen,
    StreamKey,
    on_each,
)
from symphony_doctor.internal_api import CATCH_UP, ChangeOwner, MoveTorn, OnlyCopy, VanishedStores, timing

from ..common.unread import read_first
from ..common.wording import listing, verb
from .backups import back_up_stream
from .commands import PREPARED_START, STOP, WAIT
from .paths import storage_of
from .procedures import MAX_STREAMS, owner, step, while_stopped
from .restoring import restore_from_backup

_OPEN_FILES = Inspect(
    ("sh", "-c", "ls -l /proc/[0-9]*/fd 2>/dev/null | grep -m 3 /streams/"), as_root=True, is_inside=True
)
"""Linux shows the present path of an open file, followed by "(deleted)" if it has none."""

_MAX_NAMED = 3


def vanished_store_remedies(cluster: Cluster, vanished: VanishedStores) -> Iterator[Remedy]:
    """Yield the remedies in the order of their cost. Those that give up data come after the search for it."""
    if unmounted := [node for node in vanished.nodes if _mount_point(node)]:
        yield _mount_again(unmounted)
        return
    if reading := read_first(cluster, Kind.STORE, "which stores are intact"):
        yield from reading
        return
    lost = vanished.only_copies()
    losses = [copy.words for copy in lost]
    source = None if vanished.can_peers_refill else vanished.source()
    if source is not None and (behind := vanished.behind(source)):
        names = listing(dict.fromkeys(key.name for key in behind), _MAX_NAMED)
        losses.append(f"any messages of {names} that {source.name} has not received")
    if source is not None and not losses:
        yield _restart_with_copy(vanished, source, losses)
        if vanished.unknown(source):
            yield _put_back(vanished)
        return
    yield _put_back(vanished)
    streams = _streams_of(lost)
    if streams:
        yield _try_backup(cluster, streams)
    if source is not None:
        yield _restart_with_copy(vanished, source, losses)
    elif vanished.can_peers_refill or not vanished.others:
        yield _restart_empty(vanished, losses)
    if streams:
        yield restore_from_backup(cluster, streams, lead="After that restart")


def _store(node: Node) -> str:
    return f"{storage_of(node)}/jetstream"


def _new_store(node: Node) -> str:
    return f"{_store(node)}.new"


def _mount_point(node: Node) -> str:
    return node.store.value.unmounted if isinstance(node.store, Seen) else ""


def _streams_of(lost: Iterable[OnlyCopy]) -> list[StreamKey]:
    return [StreamKey(copy.account, copy.stream) for copy in lost if not copy.consumer]


def _mount_again(nodes: list[Node]) -> Remedy:
    steps: list[AnyStep] = []
    for node in nodes:
        mounting = Run(("mount", NodePath(_mount_point(node))), as_root=True)
        # a blank disk fails here, so that the node does not start empty
        has_store = Run(("ls", "-d", NodePath(_store(node))), as_root=True)
        steps += step(f"Mount the disk of {node.name}", mounting, has_store, node=node.name)
    for node in nodes:
        steps += step(f"Only if all stores are back: restart {node.name}", STOP, PREPARED_START, node=node.name)
        steps += step("Wait for the elections", Pause(int(timing.ELECTION)))
    names = listing(node.name for node in nodes)
    return Remedy(f"Mount the disk of {names} again, and restart there", (*steps, WAIT), Risk.DISRUPTIVE)


def _put_back(vanished: VanishedStores) -> Remedy:
    searches = (
        search
        for node in vanished.nodes
        for search in on_each((node.name,), Inspect(("findmnt", "-T", NodePath(storage_of(node)))), _OPEN_FILES)
    )
    return Remedy(
        "If the store was moved or unmounted, put it back. The open files show where it is, or `(deleted)`",
        tuple(searches),
    )


def _try_backup(cluster: Cluster, streams: list[StreamKey]) -> Remedy:
    steps: list[AnyStep] = []
    for key in streams[:MAX_STREAMS]:
        heading = f"With credentials of account {owner(cluster, key.account)}"
        steps += step(heading, back_up_stream(cluster, key), account=key.account)
    names = listing((key.name for key in streams), _MAX_NAMED)
    return Remedy(f"Try to back up {names} now. The server may still have the messages in memory", tuple(steps))


def _set_remains_aside(node: Node) -> MoveTorn:
    """Return the step that moves what a server has created again since its store vanished, and an earlier copy."""
    return MoveTorn(storage_of(node), ("./jetstream", "./jetstream.new"), Aside(_store(node)), node=node.name)


def _last_resort(title: str, losses: list[str]) -> str:
    return f"Last resort: {title}. This loses {listing(losses, _MAX_NAMED)}" if losses else title


def _restart_with_copy(vanished: VanishedStores, source: Node, losses: list[str]) -> Remedy:
    """Give each node a copy of an intact store, so that no election has an empty majority."""
    *first, last = vanished.names
    steps: list[AnyStep] = []
    if first:
        # from then on, no write is acknowledged without the source
        steps += step(f"1. Stop {listing(first)}", *on_each(first, STOP))
        steps += step(f"1. Wait until {source.name} has the newest messages", Pause(CATCH_UP))
    steps += step(f"1. Stop {last}, and then {source.name}", *on_each((last, source.name), STOP))
    for node in vanished.nodes:
        steps += step(f"2. Copy the store to {node.name}", *_copy_store(source, node))
    # with only some copies in place, the other nodes could start empty, and drop messages of interest streams
    renames = (Move(_new_store(node), _store(node), node=node.name) for node in vanished.nodes)
    steps += step("3. Only if all copies succeeded: put them in place", *renames)
    steps += step("4. Start the nodes", *on_each((*vanished.names, source.name), PREPARED_START))
    steps += step("5. Wait until the cluster is healthy", WAIT)
    title = f"Restart {listing(vanished.names)} with a copy of the store of {source.name}, which stops meanwhile"
    title = _last_resort(title, losses)
    if unknown := vanished.unknown(source):
        names = listing(dict.fromkeys(key.name for key in unknown), _MAX_NAMED)
        title += f". If {source.name} is behind, this loses the newest messages of {names}"
    return Remedy(title, tuple(steps), Risk.DESTRUCTIVE if losses or unknown else Risk.DISRUPTIVE)


def _copy_store(source: Node, node: Node) -> Iterator[AnyStep]:
    yield _set_remains_aside(node)
    if not isinstance(node.store, Seen):
        yield MakeDirectory(storage_of(node), node=node.name)
        if isinstance(node.instance, Seen) and node.instance.value.user:
            yield ChangeOwner(storage_of(node), node.instance.value.user, is_tree=False, node=node.name)
    yield CopyFiles(_store(source), node.name, _new_store(node), node=source.name)


def _restart_empty(vanished: VanishedStores, losses: list[str]) -> Remedy:
    changes = [*step("2. Move the remains of the store aside", *map(_set_remains_aside, vanished.nodes))]
    if vanished.others:
        changes += step("2. Wait until the other nodes have elected their leaders", Pause(int(timing.ELECTION)))
    title = f"Restart {listing(vanished.names)} with {verb(len(vanished.names), 'an empty store', 'empty stores')}"
    return Remedy(_last_resort(title, losses), while_stopped(vanished.names, *changes), Risk.DESTRUCTIVE)
