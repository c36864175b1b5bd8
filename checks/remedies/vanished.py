"""Remedies for running servers whose store has vanished."""

from __future__ import annotations

from msgspec.structs import replace
from symphony_doctor.api import (
    AnyStep,
    BackupLocation,
    Cluster,
    CopyFiles,
    Inspect,
    Iterable,
    Iterator,
    Kind,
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
from symphony_doctor.internal_api import (
    CATCH_UP_SECONDS,
    MoveTorn,
    OnlyCopy,
    VanishedStores,
    backup_base_path,
    is_store_link_or_mount,
    reported_streams,
    timing,
    with_precondition,
)

from ..common.unread import read_first
from ..common.wording import listing, verb
from .backups import back_up_stream
from .commands import PREPARED_START, STOP, WAIT
from .paths import account_keys, make_store_dir, storage_of, store_of
from .procedures import account_label, step, while_stopped
from .restoring import restore_from_backup

_OPEN_FILES = Inspect(
    ("sh", "-c", "ls -l /proc/[0-9]*/fd 2>/dev/null | grep -m 3 /streams/"), as_root=True, is_inside=True
)
"""Linux shows the present path of an open file, followed by "(deleted)" if it has none."""

_MAX_NAMED_ITEMS = 3


def vanished_store_remedies(cluster: Cluster, vanished: VanishedStores) -> Iterator[Remedy]:
    """Yield the remedies for stores that vanished under running servers, the least harmful first.

    A disk that is not mounted only needs to be mounted again. Every other remedy restarts nodes, and choosing one
    requires knowing which stores are intact. So if the store of a running node was not read, ask for that first.
    """
    unmounted = [node for node in vanished.nodes if _mount_point(node)]
    if unmounted:
        yield _mount_again(unmounted)
        return
    read_other_stores = read_first(cluster, Kind.STORE, "which stores are intact")
    if read_other_stores:
        yield from read_other_stores
        return
    yield from _recovery_remedies(cluster, vanished)


def _recovery_remedies(cluster: Cluster, vanished: VanishedStores) -> Iterator[Remedy]:
    """Yield the remedies that give nodes a store again after theirs has vanished, the least harmful first.

    If the peers cannot refill the nodes by replication, the intact store of another node, the source, is copied to
    them. That comes first if the source is not known to lack any message. Otherwise the operator should first search
    for the vanished store.
    """
    unreplicated = vanished.only_copies()  # the streams and consumers that no other node has
    source = None if vanished.can_peers_refill else vanished.source()
    losses = _describe_losses(vanished, unreplicated, source)
    lost_streams = [StreamKey(copy.account, copy.stream) for copy in unreplicated if not copy.consumer]
    if source is not None and not lost_streams and not vanished.behind(source):
        yield from _copy_then_search(vanished, source, losses)
    else:
        yield from _search_then_restart(cluster, vanished, source, lost_streams, losses)


def _copy_then_search(vanished: VanishedStores, source: Node, losses: list[str]) -> Iterator[Remedy]:
    """Yield the restart with a copy of the store of ``source``, then the search for the vanished store if it can help.

    The search can help if the restart has ``losses``, such as the positions of consumers, or if it is unknown whether
    the source has the newest messages of some streams.
    """
    yield _restart_with_copy(vanished, source, losses)
    if losses or vanished.unknown(source):
        yield _find_store(vanished)


def _search_then_restart(
    cluster: Cluster, vanished: VanishedStores, source: Node | None, lost_streams: list[StreamKey], losses: list[str]
) -> Iterator[Remedy]:
    """Yield the search for a vanished store, and then the restart that gives up on finding it.

    The nodes restart with a copy of the intact store of ``source``, or else empty. The empty restart is offered only if
    the nodes cannot outvote any data, and is a last resort only if it loses something. ``lost_streams`` existed only in
    the vanished store, so they are backed up from the running server before the restart, if possible, and restored
    after it. ``losses`` describe the data that the restart loses.
    """
    yield _find_store(vanished)
    if lost_streams:
        yield _try_backup(cluster, lost_streams)
    if source is not None:
        yield _last_resort(_restart_with_copy(vanished, source, losses))
    elif _can_restart_empty(vanished):
        restart = _restart_empty(vanished, losses)
        yield _last_resort(restart) if losses else restart
    if lost_streams:
        restore = restore_from_backup(cluster, lost_streams)
        yield _last_resort(with_precondition(restore, "Wait until the nodes run with stores again"))


def _can_restart_empty(vanished: VanishedStores) -> bool:
    """Tell whether empty nodes cannot outvote any data: the other nodes have a quorum, or all stores have vanished."""
    return vanished.can_peers_refill or not vanished.others


def _describe_losses(vanished: VanishedStores, only_copies: Iterable[OnlyCopy], source: Node | None) -> list[str]:
    """Return a phrase for each loss that a restart of the nodes with vanished stores causes.

    ``only_copies`` are the streams and consumers that no other node has. ``source`` is the node whose store they get,
    if any; the messages that it lacks are lost too.
    """
    losses = [copy.words for copy in only_copies]
    if source is None:
        return losses
    lagging_streams = vanished.behind(source)
    if lagging_streams:
        names = listing(dict.fromkeys(key.name for key in lagging_streams), _MAX_NAMED_ITEMS)
        losses.append(f"any messages of {names} that {source.name} has not received")
    return losses


def _staging_path(node: Node) -> str:
    """Return the path to which a store is copied on a node. It is renamed once all copies have succeeded.

    A link or a mount point is filled directly, because the disk beside it may have no room.
    """
    return store_of(node) if is_store_link_or_mount(node) else f"{store_of(node)}.new"


def _mount_point(node: Node) -> str:
    """Return the mount point of a node's store if its disk is not mounted; else an empty string."""
    return node.store.value.unmounted if isinstance(node.store, Seen) else ""


def _mount_again(nodes: list[Node]) -> Remedy:
    """Return the remedy that mounts the disks of all these nodes, and then restarts them one at a time."""
    steps: list[AnyStep] = []
    for node in nodes:
        mounting = Run(("mount", NodePath(_mount_point(node))), as_root=True)
        # a blank disk fails here, so that the node does not start empty
        require_store = Run(("ls", "-d", NodePath(store_of(node))), as_root=True)
        steps += step(f"Mount the disk of {node.name}", mounting, require_store, node=node.name)
    for node in nodes:
        steps += step(f"Only if all stores are back: restart {node.name}", STOP, PREPARED_START, node=node.name)
        steps += step("Wait for the elections", Pause(int(timing.ELECTION)))
    names = listing(node.name for node in nodes)
    return Remedy(f"Mount the disk of {names} again, and restart there", (*steps, WAIT), Risk.DISRUPTIVE)


def _find_store(vanished: VanishedStores) -> Remedy:
    """Return the remedy that helps to find a moved or unmounted store, by the mounts and the open files."""
    searches: list[AnyStep] = []
    for node in vanished.nodes:
        show_mount = Inspect(("findmnt", "-T", NodePath(storage_of(node))))
        searches += on_each((node.name,), show_mount, _OPEN_FILES)
    return Remedy(
        "Put the store back: the open files show where it is, or `(deleted)`",
        tuple(searches),
        condition="it was moved or unmounted",
    )


def _try_backup(cluster: Cluster, streams: list[StreamKey]) -> Remedy:
    """Return the remedy that tries to back up streams whose files are gone, while their server still runs."""
    steps: list[AnyStep] = []
    for key in streams:
        heading = f"With credentials of account {account_label(cluster, key.account)}"
        steps += step(heading, back_up_stream(cluster, key), account=key.account)
    names = listing((key.name for key in streams), _MAX_NAMED_ITEMS)
    return Remedy(f"Try to back up {names} now, while the server may still have the messages in memory", tuple(steps))


def _move_remains_aside(node: Node) -> MoveTorn:
    """Return the step that moves aside the remains of a vanished store, as far as they exist.

    jetstream/ has the files that the server wrote since. jetstream.new/ is a copy from an interrupted repair.
    """
    backup_path = BackupLocation(backup_base_path(node, store_of(node)))
    if is_store_link_or_mount(node):
        # a link or a mount point stays, and only the directories of the accounts leave it
        accounts = account_keys(node) | {stream.account for stream in reported_streams(node)}
        if isinstance(node.system_account, Seen):
            accounts.add(node.system_account.value)
        return MoveTorn(
            store_of(node), tuple(f"./{account}" for account in sorted(accounts)), backup_path, node=node.name
        )
    return MoveTorn(storage_of(node), ("./jetstream", "./jetstream.new"), backup_path, node=node.name)


def _last_resort(remedy: Remedy) -> Remedy:
    return replace(remedy, is_last_resort=True)


def _costs(losses: list[str]) -> tuple[str, ...]:
    return (f"This loses {listing(losses, _MAX_NAMED_ITEMS)}",) if losses else ()


def _restart_with_copy(vanished: VanishedStores, source: Node, losses: list[str]) -> Remedy:
    """Return the remedy that restarts the nodes whose stores vanished with a copy of the intact store of ``source``.

    Started empty, they could outvote the data. ``losses`` describe the data that is lost all the same.
    """
    *first_nodes, last_node = vanished.names
    steps: list[AnyStep] = []
    if first_nodes:
        # While just one node without a store runs, every write needs the source for a quorum, so the source catches up.
        steps += step(f"1. Stop {listing(first_nodes)}", *on_each(first_nodes, STOP))
        steps += step(f"1. Wait until {source.name} has the newest messages", Pause(CATCH_UP_SECONDS))
    steps += step(f"1. Stop {last_node}, and then {source.name}", *on_each((last_node, source.name), STOP))
    for node in vanished.nodes:
        steps += step(f"2. Copy the store to {node.name}", *_copy_store(source, node))
    # The copies go to a staging path, and are renamed only when all exist. If some nodes had their copy and others
    # started empty, those could drop the messages of interest streams.
    staged = [node for node in vanished.nodes if not is_store_link_or_mount(node)]
    renames = [Move(_staging_path(node), store_of(node), node=node.name) for node in staged]
    if renames:
        steps += step("3. Only if all copies succeeded: put them in place", *renames)
    steps += step("4. Start the nodes", *on_each((*vanished.names, source.name), PREPARED_START))
    steps += step("5. Wait until the cluster is healthy", WAIT)
    title = f"Restart {listing(vanished.names)} with a copy of the store of {source.name}, which stops meanwhile"
    costs = _costs(losses) + _possible_loss_from_lag(vanished, source)
    risk = Risk.DESTRUCTIVE if costs else Risk.DISRUPTIVE
    return Remedy(title, tuple(steps), risk, costs=costs)


def _possible_loss_from_lag(vanished: VanishedStores, source: Node) -> tuple[str, ...]:
    """Return a warning about the streams for which it is unknown whether ``source`` has the newest messages, if any."""
    uncompared_streams = vanished.unknown(source)
    if not uncompared_streams:
        return ()
    names = listing(dict.fromkeys(key.name for key in uncompared_streams), _MAX_NAMED_ITEMS)
    return (f"If {source.name} is behind, this loses the newest messages of {names}",)


def _copy_store(source: Node, node: Node) -> Iterator[AnyStep]:
    """Yield the steps that copy the store of ``source`` to a staging path on a node, whose store_dir may be gone."""
    yield _move_remains_aside(node)
    yield from make_store_dir(node)
    yield CopyFiles(store_of(source), to=node.name, target=_staging_path(node), node=source.name)


def _restart_empty(vanished: VanishedStores, losses: list[str]) -> Remedy:
    """Return the remedy that restarts the nodes whose stores vanished, with empty stores.

    ``losses`` describe the data that this loses.
    """
    changes = [*step("2. Move the remains of the store aside", *map(_move_remains_aside, vanished.nodes))]
    if vanished.others:
        changes += step("2. Wait until the other nodes have elected their leaders", Pause(int(timing.ELECTION)))
    title = f"Restart {listing(vanished.names)} with {verb(len(vanished.names), 'an empty store', 'empty stores')}"
    return Remedy(title, while_stopped(vanished.names, *changes), Risk.DESTRUCTIVE, costs=_costs(losses))
