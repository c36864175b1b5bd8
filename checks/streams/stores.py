"""The store of a running server: whether it is usable, survives a reboot, and belongs to that server alone."""

from __future__ import annotations

import re
from typing import NamedTuple

from symphony_doctor.api import (
    AnyStep,
    Cluster,
    EvidenceEntry,
    FatalLine,
    FatalReason,
    Finding,
    Gap,
    Inspect,
    Iterator,
    Kind,
    LogEvent,
    LogKind,
    Node,
    NodePath,
    ReadLog,
    Remedy,
    RequestEffect,
    Risk,
    Seen,
    Severity,
    Store,
    StreamKey,
    Subject,
    Wait,
    check,
    on_each,
    store_reason,
)
from symphony_doctor.internal_api import (
    Acceptance,
    acceptance,
    blocking_unit_fault,
    effective,
    gaps_in,
    gaps_of,
    has_vanished_store,
    is_default_store,
    items_of,
    last_good_start,
    node_finding,
    node_of,
    one_sample,
    reported_streams,
    require,
    store_in_use,
    store_sharers,
)

from ..common.causes import DIVIDED, FULL_DISK, on_same_node
from ..common.failure_causes import is_store_usable
from ..common.ongoing_complaints import events_of
from ..common.streams import logged_stream
from ..common.unread import read_first
from ..common.wording import listing, verb
from ..remedies.commands import LIST_SERVERS, RESTART, edit_file, restart, together
from ..remedies.starting import preparation
from ..remedies.stores import mount_volume, move_store, use_own_store

_RECENT_SECONDS = 60.0
"""Seconds for which an error in the log counts, although the server reports that it is healthy."""

_MAX_EVIDENCE = 10

_REASON_TEXTS = {
    FatalReason.OPEN_FILES: "too many open files",
    FatalReason.PERMISSION: "permission denied",
    FatalReason.READ_ONLY: "the file system is read-only",
    FatalReason.DISK: "no space is left",
    FatalReason.DEVICE: "the disk has input/output errors",
    FatalReason.STALE_MOUNT: "its NFS mount is stale",
}


@check(
    "JS017",
    name="store-failure",
    severity=Severity.ERROR,
    needs=(Kind.HEALTH,),
    explained_by=(*DIVIDED, FULL_DISK, *on_same_node("DL008", "JS037", "JS038")),
    affects_requests=RequestEffect.LIKELY,
)
def store_failure(cluster: Cluster) -> Iterator[Finding | Gap]:
    """A running server cannot read or write its store, or is too old for one of its streams.

    What it means: the server continues without the streams that it cannot write. They have one replica less, and their
    clients may connect to a server that cannot serve them.

    How it is seen: the health check of the server, or its log since the last start, names the reason: 'too many open
    files', 'permission denied', 'no space left on device', 'disk quota exceeded', 'read-only file system',
    'input/output error' or 'stale file handle'. A stream contains the API level that it needs, and each server which
    one it has.

    What else it could be: a temporary problem. A server that is healthy again is not reported.

    By hand: fix the cause first, then restart the node. A replica that failed to write stays disabled until then.
    If the disk has room again, or the owners in the store are corrected, only the restart is left.

    Verify: `nats server request jetstream-health` returns ok for the node.
    """
    for node in cluster.nodes:
        if node.is_down:
            continue  # its log says why it does not start
        yield from gaps_in(node.name, node.health)
        for reason, entries in _store_failures(cluster, node).items():
            yield _store_failure_finding(node, reason, entries)
        unsupported = _unsupported_streams(cluster, node)
        if unsupported:
            yield _too_old_finding(cluster, node, unsupported)


def _store_failures(cluster: Cluster, node: Node) -> dict[FatalReason, list[EvidenceEntry]]:
    """Return the store errors in a server's health check and in its current log, grouped by their reason."""
    failures: dict[FatalReason, list[EvidenceEntry]] = {}
    if isinstance(node.health, Seen):
        for problem in node.health.value.problems:
            reason = store_reason(problem)
            if reason is not None:
                failures.setdefault(reason, []).append(EvidenceEntry(node.name, "HEALTHZ", "ok", problem))
    for event in _current_store_errors(cluster, node):
        reason = FatalReason(event.about)
        failures.setdefault(reason, []).append(EvidenceEntry(node.name, event.where, "a usable store", event.text))
    return failures


def _current_store_errors(cluster: Cluster, node: Node) -> Iterator[LogEvent]:
    """Yield the store errors in the log of a node's current run. If it is healthy again, only recent errors count."""
    is_healthy = isinstance(node.health, Seen) and node.health.value.ok
    current_logs = (log for log in items_of(node.log) if not log.stopped)
    for event in events_of(current_logs, LogKind.STORE):
        is_recent = event.last_at is not None and cluster.observed_at - event.last_at < _RECENT_SECONDS
        if is_recent or not is_healthy:
            yield event


def _store_failure_finding(node: Node, reason: FatalReason, errors: list[EvidenceEntry]) -> Finding:
    """Return the finding on a node's store errors of one reason.

    The remedy always ends with a restart, which enables the failed replicas again. If the cause is gone, that is all.
    """
    last_error = errors[-1]
    if is_store_usable(node, reason, last_error.actual):
        return node_finding(
            title=f"{node.name} has not used its JetStream store since an error: {_REASON_TEXTS[reason]}",
            detail="The cause seems to be gone. Replicas that the server failed to write stay disabled until it "
            "restarts.",
            evidence=errors[:_MAX_EVIDENCE],
            remedies=restart((node.name,), "the server then uses its store again"),
        )
    # the same repair as if this error had kept the server from starting
    task, commands = preparation(node, FatalLine(reason, last_error.actual, last_error.where, None))
    return node_finding(
        title=f"{node.name} cannot use its JetStream store: {_REASON_TEXTS[reason]}",
        detail="Replicas that the server failed to write stay disabled until it restarts.",
        subject=Subject("setting", f"open files of {node.name}") if reason is FatalReason.OPEN_FILES else None,
        evidence=errors[:_MAX_EVIDENCE],
        remedies=Remedy(
            task, on_each((node.name,), *commands, RESTART), Risk.DISRUPTIVE, follow_ups=("Restart Symphony there",)
        ),
    )


def _unsupported_streams(cluster: Cluster, node: Node) -> dict[StreamKey, EvidenceEntry]:
    """Return the streams that a server lacks because it is too old for them, each with the evidence.

    Either its log names the stream, or it should have a replica and its API level is below that of the stream.
    """
    unsupported: dict[StreamKey, EvidenceEntry] = {}
    served = {StreamKey(state.account, state.config.name) for state in reported_streams(node)}
    for event in events_of(items_of(node.log), LogKind.UNSUPPORTED):
        key = logged_stream(event.about)
        if key not in served:
            unsupported[key] = EvidenceEntry(node.name, event.where, "a stream that the server supports", event.text)
    for key, evidence in _replicas_above_api_level(cluster, node):
        if key not in served:
            unsupported.setdefault(key, evidence)
    return unsupported


def _replicas_above_api_level(cluster: Cluster, node: Node) -> Iterator[tuple[StreamKey, EvidenceEntry]]:
    """Yield the streams with a replica on ``node`` that need a higher JetStream API level than its server has."""
    if not isinstance(node.jetstream, Seen) or not isinstance(node.server_name, Seen):
        return
    server_level = node.jetstream.value.api_level
    if not server_level:
        return  # the server reports no API level
    for stream in cluster.streams:
        state = stream.state
        if state is None or state.api_level <= server_level:
            continue
        if any(replica.name == node.server_name.value for replica in state.replicas):
            expected = f"API level {state.api_level}, which {stream.name} needs"
            evidence = EvidenceEntry(node.name, "JSZ", expected, f"API level {server_level}")
            yield StreamKey(stream.account, stream.name), evidence


def _too_old_finding(cluster: Cluster, node: Node, streams: dict[StreamKey, EvidenceEntry]) -> Finding:
    """Return the finding that a server is too old for some streams, and must be upgraded to the newest version."""
    version = f" {node.version.value}" if isinstance(node.version, Seen) else ""
    names = listing(dict.fromkeys(key.name for key in sorted(streams)))
    all_versions = [other.version.value for other in cluster.nodes if isinstance(other.version, Seen)]
    newest_version = max(all_versions, key=_version_numbers, default="")
    upgrade = f"Upgrade {node.name} to the version of the other nodes"
    if newest_version:
        upgrade += f", {newest_version}"
    wait_for_all_checks = Wait(codes="", minutes=5)
    return node_finding(
        title=f"NATS{version} on {node.name} is too old for {names}",
        detail=f"{names} {verb(len(streams), 'uses a feature', 'use features')} of a newer version. "
        f"{node.name} has no replica until it is upgraded.",
        evidence=tuple(streams.values())[:_MAX_EVIDENCE],
        remedies=Remedy(upgrade, (LIST_SERVERS, wait_for_all_checks), Risk.DISRUPTIVE, restarts_by_hand=(node.name,)),
    )


def _version_numbers(version: str) -> list[int]:
    """Return the numbers of a version, without a suffix such as ``-beta``."""
    release, _, _ = version.partition("-")
    return [int(part) for part in release.split(".") if part.isdecimal()]


@check(
    "JS014",
    name="store-shared",
    severity=Severity.CRITICAL,
    needs=(Kind.STORE,),
    explained_by=DIVIDED,
    compares=True,
    link="servers",
    affects_requests=RequestEffect.LIKELY,
)
def store_shared(cluster: Cluster) -> Iterator[Finding | Gap]:
    """Two servers use one store directory: they overwrite each other's data.

    What it means: both servers write to the same files. Messages are lost or damaged, and a stream with replicas on
    both servers has one copy less. This happens when nats.config is copied to a second node of a machine, or when
    several machines use one directory of a file server.

    How it is seen: store_dir of two nodes leads to the same directory of one machine or of one file server. If the
    machines have different names for the file server, the doctor compares the directory's inode and last change.

    What else it could be: two paths to the directory of the same node.

    By hand: stop one of the two nodes, give it its own store_dir, and start it.

    Verify: `nats server report jetstream` shows all replicas current.
    """
    stores = yield from require(cluster, lambda node: node.store)
    already_reported: set[str] = set()
    for node in cluster.nodes:
        sharing_nodes = _store_users(node, cluster)
        if not sharing_nodes or node.name in already_reported:
            continue
        names = [sharer.name for sharer in sharing_nodes]
        already_reported.update(names)

        path = _shared_path(stores[node.name].value)
        # all but the owner of the store
        leaving_nodes = _nodes_that_must_leave(cluster, sharing_nodes, path)
        warning = _warning_to_stop(leaving_nodes)
        moves = _moves_to_own_stores(cluster, leaving_nodes)
        yield node_finding(
            title=f"{listing(names)} use the same store directory",
            detail=f"Their servers can overwrite each other's data in {path}. {warning}",
            subject=Subject("setting", "jetstream.store_dir"),
            evidence=(EvidenceEntry(name, stores[name].where, "a separate directory", path) for name in names),
            remedies=together(*moves),
        )


def _warning_to_stop(nodes: list[Node]) -> str:
    """Return the sentence that tells the operator to stop the ``nodes``, or not to start them if all are down."""
    running = [node.name for node in nodes if not node.is_down]
    if running:
        return f"Stop {listing(running)} now."
    return f"Do not start {listing(node.name for node in nodes)}."


def _moves_to_own_stores(cluster: Cluster, nodes: list[Node]) -> list[Remedy]:
    """Return the remedies that give each of the ``nodes`` a new, empty store; none if they are a majority.

    A majority that starts with empty stores could outvote the node that has the data.
    """
    if len(nodes) >= cluster.majority:
        return []
    return [use_own_store(node, _other_store_dir(node)) for node in nodes]


def _nodes_that_must_leave(cluster: Cluster, sharing: list[Node], path: str) -> list[Node]:
    """Return those of the nodes ``sharing`` the store at ``path`` that must leave it: all but its owner.

    The owner must stay, or another server would delete its streams. Nodes with a faulty systemd unit leave in any case.
    If nothing shows which node is the owner, the first node counts as the owner.
    """
    with_wrong_unit = [node for node in sharing if blocking_unit_fault(cluster, node)]
    return with_wrong_unit or _unlikely_owners(sharing, path) or sharing[1:]


def _unlikely_owners(sharing: list[Node], path: str) -> list[Node]:
    """Return the nodes that probably do not own the store at ``path``, which they share; empty if nothing shows it.

    Three signs are tried, the strongest first. A sign that is true of all nodes, or of none, does not tell them apart.
    """
    outside_own_directory = [node for node in sharing if not path.startswith(f"{node.directory}/")]
    through_link = [node for node in sharing if node.store.get().path != path]
    stopped = [node for node in sharing if node.is_down]
    for suspects in (outside_own_directory, through_link, stopped):
        if 0 < len(suspects) < len(sharing):
            return suspects
    return []


def _other_store_dir(node: Node) -> str:
    """Return a store_dir for a node that is not its present one, which can be a link to the shared store."""
    usual = _permanent_store_dir(node)
    return f"{usual}-own" if node.store.get().path == f"{usual}/jetstream" else usual


def _store_users(node: Node, cluster: Cluster) -> list[Node]:
    """Return all nodes that use the store of a node, itself included; an empty list if it is the only one.

    Two nodes also count as sharing if each of them is known to share with a third.
    """
    names = set()
    for sharer in store_sharers(node, cluster.nodes):
        names.add(sharer.name)
        names.update(other.name for other in store_sharers(sharer, cluster.nodes))
    return [user for user in cluster.nodes if user.name in names]


def _shared_path(store: Store) -> str:
    """Return the directory as its file server has it, else without links."""
    return (store.disk.share if store.disk is not None else "") or store.real_path or store.path


@check(
    "JS020",
    name="store-not-mounted",
    severity=Severity.ERROR,
    needs=(Kind.STORE,),
    protects_data=True,
)
def store_not_mounted(cluster: Cluster) -> Iterator[Finding | Gap]:
    """A node stores its data on the wrong disk, because the disk for it is not mounted.

    What it means: the server started with an empty store, and all that it had is on the other disk. A few nodes get
    their replicas again from the others, but not their streams with one replica. If this happens to a majority of the
    nodes, for example after a power failure, all streams seem to be lost.

    How it is seen: /etc/fstab has a disk for a directory around the store, and nothing is mounted there.

    What else it could be: a disk that was never used, and that /etc/fstab still lists.

    By hand: do not create the streams again. Stop the node, move its present store away, mount the disk, and start the
    node. Without the option nofail in /etc/fstab, a machine does not start without the disk.

    Verify: `findmnt --target DIRECTORY` names the disk, and `nats server report jetstream` shows all streams.
    """
    stores = yield from require(cluster, lambda node: node.store)
    places = _stores_on_wrong_disk(cluster, stores)
    if not places:
        return

    names = sorted(places)
    mount_by_node = {name: stores[name].value.unmounted for name in names}
    mounts = dict.fromkeys(mount_by_node.values())
    # if the stores of some running nodes were not read, the operator must read them before mounting any disk
    read_other_stores = read_first(cluster, Kind.STORE, "which disks have the newest data")
    yield node_finding(
        title=f"{listing(names)} {verb(len(names), 'stores its', 'store their')} data on the wrong disk: "
        f"{listing(mounts)} {verb(len(mounts), 'is', 'are')} not mounted",
        detail="Any former data is on the disk that is not mounted. Do not create streams again.",
        subject=Subject("cluster", "mounts"),
        evidence=(
            EvidenceEntry(name, "/etc/fstab", f"a disk on {mount}", "not mounted")
            for name, mount in mount_by_node.items()
        ),
        remedies=read_other_stores or mount_volume(cluster, places),
        # None keeps the default severity of the check
        severity=Severity.CRITICAL if len(names) >= cluster.majority else None,
    )


def _stores_on_wrong_disk(cluster: Cluster, stores: dict[str, Seen[Store]]) -> dict[str, tuple[str, str]]:
    """Return the empty mount point and the path of the store, for each node whose disk in /etc/fstab is not mounted.

    A server that lost its disk while it was running is left out. It has not stored anything on another disk, and the
    check for vanished stores (DL008) reports it.
    """
    places: dict[str, tuple[str, str]] = {}
    for name, seen in stores.items():
        store = seen.value
        if store.unmounted and not has_vanished_store(node_of(cluster, name)):
            places[name] = (store.unmounted, store.path)
    return places


@check(
    "JS021",
    name="store-mount-temporary",
    severity=Severity.WARNING,
    needs=(Kind.STORE,),
    affects_requests=RequestEffect.NONE,
)
def store_mount_temporary(cluster: Cluster) -> Iterator[Finding | Gap]:
    """A node will start without its data after a reboot, because its disk is not in /etc/fstab.

    What it means: the disk was mounted by hand. After a reboot of the machine, the server starts with an empty store on
    another disk. If this happens to a majority of the nodes, for example after a power failure, all streams seem to be
    lost.

    How it is seen: the store is on a disk of its own, and neither /etc/fstab nor a mount unit of systemd has the
    directory on which it is mounted.

    What else it could be: a script or a cluster manager mounts the disk.

    By hand: add the disk to /etc/fstab, with its UUID and without the option nofail: the machine then does not start
    without it.

    Verify: `findmnt --fstab --target DIRECTORY` names the disk.
    """
    stores = yield from require(cluster, lambda node: node.store)
    # `not_at_boot` is the mount point of the store's disk if nothing mounts it at boot, and otherwise empty
    mount_by_node = {name: seen.value.not_at_boot for name, seen in sorted(stores.items()) if seen.value.not_at_boot}
    if not mount_by_node:
        return

    names = list(mount_by_node)
    mounts = dict.fromkeys(mount_by_node.values())
    commands: list[AnyStep] = []
    for name, mount in mount_by_node.items():
        show_uuid = Inspect(("findmnt", "--output", "TARGET,UUID,FSTYPE,FSROOT", NodePath(mount)))
        commands += on_each((name,), show_uuid, edit_file("/etc/fstab"), Inspect(("findmnt", "--verify")))
    yield node_finding(
        title=f"{listing(names)} will start without {verb(len(names), 'its', 'their')} data after a reboot: "
        f"{listing(mounts)} {verb(len(mounts), 'is', 'are')} not in /etc/fstab",
        detail="The disk with the store was mounted by hand. After a reboot, the server will create an empty store "
        "on another disk.",
        subject=Subject("cluster", "/etc/fstab"),
        evidence=(
            EvidenceEntry(name, "/etc/fstab", f"a line for {mount}", "no such line")
            for name, mount in mount_by_node.items()
        ),
        remedies=Remedy(
            f"Add {listing(mounts)} to /etc/fstab on {listing(names)}, with the UUID of the disk and without nofail",
            tuple(commands),
        ),
    )


_SYSTEM_TEMPORARY = "the temporary directory of the system"
_TEMPORARY = re.compile(r"/(?:dev/shm|run)/.*|/tmp/(?:[^/]+/)?jetstream")
"""Directories that a reboot empties. Deeper ones are those of tests."""


@one_sample("only an operator changes a setting")
@check(
    "JS015",
    name="store-temporary",
    severity=Severity.WARNING,
    needs=(Kind.JETSTREAM,),
    explained_by=on_same_node("JS013", "JS014", "CF014"),
    affects_requests=RequestEffect.NONE,
)
def store_temporary(cluster: Cluster) -> Iterator[Finding | Gap]:
    """JetStream stores its data in a temporary directory: it is lost at the next reboot.

    What it means: without store_dir the server stores everything below the temporary directory of the system. A reboot,
    or a service that cleans up, deletes it. If this happens on a majority of the nodes, all streams are lost.

    How it is seen: the server, its log or its open files show a store below /tmp, /run or /dev/shm. Or nats.config has
    no store_dir, although it had one at the last start, or the file of another node has. Symphony can set the store
    itself, so a file without store_dir is no fault by itself.

    What else it could be: a container with a volume at that path, or a test installation.

    By hand: for each node, one after the other: stop it, move the directory, set store_dir, start it, and wait until it
    is healthy.

    Verify: `nats server request jetstream` shows the new store_dir.
    """
    yield from gaps_of(cluster, Kind.JETSTREAM)
    stores = {node.name: store for node in cluster.nodes if (store := _temporary_store(cluster, node))}
    if not stores:
        return

    names = sorted(stores)
    if any(store.is_predicted for store in stores.values()):
        action = "will store"
        detail = "nats.config has no store_dir. After the next start, a reboot will delete the store."
    else:
        action = verb(len(names), "stores", "store")
        paths = dict.fromkeys(store.path for store in stores.values())
        detail = f"A reboot will delete {listing(paths)}."
    yield node_finding(
        title=f"{listing(names)} {action} all data in a temporary directory",
        detail=detail,
        subject=Subject("setting", "jetstream.store_dir"),
        evidence=(
            EvidenceEntry(name, stores[name].where, "store_dir in a permanent directory", stores[name].path)
            for name in names
        ),
        remedies=_move_to_permanent_directory(cluster, stores),
    )


class _TemporaryStore(NamedTuple):
    """The path of a store that a reboot deletes, and where the doctor has read it."""

    path: str
    where: str
    is_predicted: bool = False
    """only the next start makes the store temporary; ``path`` is where the data is now"""


def _temporary_store(cluster: Cluster, node: Node) -> _TemporaryStore | None:
    """Return the store of a node if it is temporary, or if an edit makes the next one so.

    If no source has the path, it is only described, as ``_SYSTEM_TEMPORARY``.
    """
    config = node.configured("jetstream.store_dir", "store_dir")
    block = config.value.jetstream if isinstance(config, Seen) else None
    lacks_store_dir = block is not None and block.enabled and block.store_dir is None
    path = store_in_use(node)
    if _TEMPORARY.fullmatch(path) or (lacks_store_dir and is_default_store(path)):
        return _TemporaryStore(path, block.where if block is not None and lacks_store_dir else "JSZ")
    if block is None or not lacks_store_dir or effective.option_for(node, "jetstream.store_dir"):
        return None
    last_start = last_good_start(node)
    is_edited = last_start is not None and (config.get().written_at or 0.0) > last_start
    blocks = (peer.nats_config.value.jetstream for peer in cluster.nodes if isinstance(peer.nats_config, Seen))
    is_set_on_peer = any(other is not None and other.store_dir for other in blocks)
    if acceptance(node) is Acceptance.UNKNOWN and (is_edited or is_set_on_peer):
        return _TemporaryStore(path or _SYSTEM_TEMPORARY, block.where, is_predicted=True)
    return None


def _move_to_permanent_directory(cluster: Cluster, stores: dict[str, _TemporaryStore]) -> Remedy:
    """Return the remedy that moves temporary stores, given by node. If a path is unknown, it must be found first."""
    names = sorted(stores)
    # without store_dir and a report of the server, the path is only this description
    with_unknown_path = [name for name in names if stores[name].path == _SYSTEM_TEMPORARY]
    if with_unknown_path:
        return Remedy(
            f"Find the store of {listing(with_unknown_path)} in its log",
            on_each(with_unknown_path, ReadLog(grep=("Store Directory",))),
            restarts_by_hand=tuple(with_unknown_path),
            follow_ups=(
                "Stop the node, move that directory to a permanent place, set store_dir to it, and start the node",
            ),
        )
    moves = []
    for name in names:
        destination = f"{_permanent_store_dir(node_of(cluster, name))}/jetstream"
        moves.append((name, stores[name].path, destination))
    # `is_set`: the remedy also sets store_dir in nats.config
    return move_store(moves, is_set=True)


def _permanent_store_dir(node: Node) -> str:
    """Return a store_dir that survives a reboot: storage/ in the node's directory if that is a known local path."""
    directory = node.directory
    return f"{directory}/storage" if directory is not None and "://" not in directory else "/var/lib/nats"
