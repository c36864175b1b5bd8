"""The store of a running server: whether it can be used, whether it lasts, and whether it is the server's own."""

from __future__ import annotations

import re
from collections.abc import Iterable

from symphony_doctor.api import (
    Cluster,
    EvidenceEntry,
    FatalLine,
    FatalReason,
    Finding,
    Gap,
    Inspect,
    Iterator,
    JetStream,
    Kind,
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
    gaps_in,
    has_vanished_store,
    is_written_since_start,
    items_of,
    node_finding,
    node_of,
    one_sample,
    reported_streams,
    require,
    store_in_use,
    store_sharers,
    unit_obstacle,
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

_RECENT = 60.0
"""Seconds for which a line counts though the server reports that it is healthy."""

_WORDS = {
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
        for reason, entries in _failures(cluster, node).items():
            yield _cannot_use(node, reason, entries)
        unsupported = _unsupported(cluster, node)
        if unsupported:
            yield _too_old(cluster, node, unsupported)


def _failures(cluster: Cluster, node: Node) -> dict[FatalReason, list[EvidenceEntry]]:
    """Return what a server or its log reports, by the reason."""
    found: dict[FatalReason, list[EvidenceEntry]] = {}
    is_healthy = isinstance(node.health, Seen) and node.health.value.ok
    for problem in node.health.value.problems if isinstance(node.health, Seen) else ():
        reason = store_reason(problem)
        if reason is not None:
            found.setdefault(reason, []).append(EvidenceEntry(node.name, "HEALTHZ", "ok", problem))
    for event in events_of((log for log in items_of(node.log) if not log.stopped), LogKind.STORE):
        is_recent = event.last_at is not None and cluster.observed_at - event.last_at < _RECENT
        if is_recent or not is_healthy:
            entry = EvidenceEntry(node.name, event.where, "a usable store", event.text)
            found.setdefault(FatalReason(event.about), []).append(entry)
    return found


def _cannot_use(node: Node, reason: FatalReason, entries: list[EvidenceEntry]) -> Finding:
    if is_store_usable(node, reason, entries[-1].actual):
        return node_finding(
            title=f"{node.name} has not used its JetStream store since an error: {_WORDS[reason]}",
            detail="The cause seems to be gone. Replicas that the server failed to write stay disabled until it "
            "restarts.",
            evidence=entries[:10],
            remedies=restart((node.name,), "the server then uses its store again"),
        )
    step, commands = preparation(node, FatalLine(reason, entries[-1].actual, entries[-1].where, None))
    return node_finding(
        title=f"{node.name} cannot use its JetStream store: {_WORDS[reason]}",
        detail="Replicas that the server failed to write stay disabled until it restarts.",
        subject=Subject("setting", f"open files of {node.name}") if reason is FatalReason.OPEN_FILES else None,
        evidence=entries[:10],
        remedies=Remedy(
            step, on_each((node.name,), *commands, RESTART), Risk.DISRUPTIVE, follow_ups=("Restart Symphony there",)
        ),
    )


def _unsupported(cluster: Cluster, node: Node) -> dict[StreamKey, EvidenceEntry]:
    """Return the streams that a server lacks because it is too old for them."""
    found: dict[StreamKey, EvidenceEntry] = {}
    served = {StreamKey(each.account, each.config.name) for each in reported_streams(node)}
    for event in events_of(items_of(node.log), LogKind.UNSUPPORTED):
        if (key := logged_stream(event.about)) not in served:
            found[key] = EvidenceEntry(node.name, event.where, "a stream that the server supports", event.text)
    if not isinstance(node.jetstream, Seen) or not isinstance(node.server_name, Seen):
        return found
    level = node.jetstream.value.api_level
    name = node.server_name.value
    for stream in cluster.streams:
        key = StreamKey(stream.account, stream.name)
        state = stream.state
        if state is None or key in served or key in found or state.api_level <= level or not level:
            continue
        if any(replica.name == name for replica in state.replicas):
            found[key] = EvidenceEntry(
                node.name, "JSZ", f"API level {state.api_level}, which {stream.name} needs", f"API level {level}"
            )
    return found


def _too_old(cluster: Cluster, node: Node, streams: dict[StreamKey, EvidenceEntry]) -> Finding:
    version = f" {node.version.value}" if isinstance(node.version, Seen) else ""
    names = listing(dict.fromkeys(key.name for key in sorted(streams)))
    newest = _newest(each.version.value for each in cluster.nodes if isinstance(each.version, Seen))
    return node_finding(
        title=f"NATS{version} on {node.name} is too old for {names}",
        detail=f"{names} {verb(len(streams), 'uses a feature', 'use features')} of a newer version. "
        f"{node.name} has no replica until it is upgraded.",
        evidence=tuple(streams.values())[:10],
        remedies=Remedy(
            f"Upgrade {node.name} to the version of the other nodes" + (f", {newest}" if newest else ""),
            (LIST_SERVERS, Wait("", 5)),
            Risk.DISRUPTIVE,
            restarts_by_hand=(node.name,),
        ),
    )


def _newest(versions: Iterable[str]) -> str:
    """Return the newest of some versions, by their numbers."""
    return max(
        versions, key=lambda each: [int(part) for part in each.split("-")[0].split(".") if part.isdecimal()], default=""
    )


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
    reported: set[str] = set()
    for first in cluster.nodes:
        sharing = _store_users(first, cluster)
        if not sharing or first.name in reported:
            continue
        path = _path(stores[first.name].value)
        names = tuple(node.name for node in sharing)
        reported.update(names)
        guests = _guests(cluster, sharing, path)
        running = [node.name for node in guests if not node.is_down]
        yield node_finding(
            title=f"{listing(names)} use the same store directory",
            detail=f"Their servers can overwrite each other's data in {path}. "
            + (
                f"Stop {listing(running)} now." if running else f"Do not start {listing(each.name for each in guests)}."
            ),
            subject=Subject("setting", "jetstream.store_dir"),
            evidence=(EvidenceEntry(name, stores[name].where, "a separate directory", path) for name in names),
            remedies=together(
                *(use_own_store(node, _other_store_dir(node)) for node in guests if len(guests) < cluster.majority)
            ),
        )


def _guests(cluster: Cluster, sharing: list[Node], path: str) -> list[Node]:
    """Return the nodes that must leave a shared store. Its owner stays, or another server would delete its streams."""
    if with_wrong_unit := [node for node in sharing if unit_obstacle(cluster, node)]:
        return with_wrong_unit
    outside = [node for node in sharing if not path.startswith(f"{node.directory}/")]
    linked = [node for node in sharing if node.store.get().path != path]
    stopped = [node for node in sharing if node.is_down]
    for suspects in (outside, linked, stopped):
        if 0 < len(suspects) < len(sharing):
            return suspects
    return sharing[1:]


def _other_store_dir(node: Node) -> str:
    """Return a store_dir for a node that is not its present one, which can be a link to the shared store."""
    usual = _lasting(node)
    return f"{usual}-own" if node.store.get().path == f"{usual}/jetstream" else usual


def _store_users(node: Node, cluster: Cluster) -> list[Node]:
    """Return all nodes that use the store of a node; none if it is the only one. A third can prove it for two."""
    names = set()
    for sharer in store_sharers(node, cluster.nodes):
        names.add(sharer.name)
        names.update(other.name for other in store_sharers(sharer, cluster.nodes))
    return [user for user in cluster.nodes if user.name in names]


def _path(store: Store) -> str:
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
    # a server that lost its disk while it ran has stored nothing on another one: DL008 reports it
    used = {name: seen.value for name, seen in stores.items() if not has_vanished_store(node_of(cluster, name))}
    places = {name: (store.unmounted, store.path) for name, store in used.items() if store.unmounted}
    if not places:
        return
    names = tuple(sorted(places))
    mounts = dict.fromkeys(places[name][0] for name in names)
    yield node_finding(
        title=f"{listing(names)} {verb(len(names), 'stores its', 'store their')} data on the wrong disk: "
        f"{listing(mounts)} {verb(len(mounts), 'is', 'are')} not mounted",
        detail="Any former data is on the disk that is not mounted. Do not create streams again.",
        subject=Subject("cluster", "mounts"),
        evidence=(EvidenceEntry(name, "/etc/fstab", f"a disk on {places[name][0]}", "not mounted") for name in names),
        remedies=read_first(cluster, Kind.STORE, "which disks have the newest data") or mount_volume(cluster, places),
        severity=Severity.CRITICAL if len(names) >= cluster.majority else None,
    )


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
    mounts = {name: seen.value.not_at_boot for name, seen in sorted(stores.items()) if seen.value.not_at_boot}
    if not mounts:
        return
    names = tuple(mounts)
    places = listing(dict.fromkeys(mounts.values()))
    yield node_finding(
        title=f"{listing(names)} will start without {verb(len(names), 'its', 'their')} data after a reboot: {places} "
        f"{verb(len({*mounts.values()}), 'is', 'are')} not in /etc/fstab",
        detail="The disk with the store was mounted by hand. After a reboot, the server will create an empty store "
        "on another disk.",
        subject=Subject("cluster", "/etc/fstab"),
        evidence=(
            EvidenceEntry(name, "/etc/fstab", f"a line for {mount}", "no such line") for name, mount in mounts.items()
        ),
        remedies=Remedy(
            f"Add {places} to /etc/fstab on {listing(names)}, with the UUID of the disk and without nofail",
            tuple(
                command
                for name, mount in mounts.items()
                for command in on_each(
                    (name,),
                    Inspect(("findmnt", "--output", "TARGET,UUID,FSTYPE,FSROOT", NodePath(mount))),
                    edit_file("/etc/fstab"),
                    Inspect(("findmnt", "--verify")),
                )
            ),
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

    How it is seen: the jetstream block of nats.config has no store_dir, or the server reports a store below /tmp,
    /run or /dev/shm.

    What else it could be: a container with a volume at that path, or a test installation.

    By hand: for each node, one after the other: stop it, move the directory, set store_dir, start it, and wait until it
    is healthy.

    Verify: `nats server request jetstream` shows the new store_dir.
    """
    servers = yield from require(cluster, lambda node: node.jetstream)
    found = {
        node.name: place
        for node in cluster.nodes
        if (place := _temporary_store(node, servers.get(node.name))) is not None
    }
    if not found:
        return
    names = tuple(sorted(found))
    unknown = [name for name in names if found[name][0] == _SYSTEM_TEMPORARY]
    stores = verb(len(names), "stores", "store")
    detail = f"A reboot will delete {listing(dict.fromkeys(used for used, _ in found.values()))}."
    if any(_may_use_former_store(cluster, node_of(cluster, name), found[name][0]) for name in names):
        stores = "will store"
        detail = "nats.config has no store_dir. After the next start, a reboot will delete the store."
    yield node_finding(
        title=f"{listing(names)} {stores} all data in a temporary directory",
        detail=detail,
        subject=Subject("setting", "jetstream.store_dir"),
        evidence=(
            EvidenceEntry(name, where, "store_dir in a permanent directory", used)
            for name, (used, where) in sorted(found.items())
        ),
        remedies=move_store(
            ((name, found[name][0], f"{_lasting(node_of(cluster, name))}/jetstream") for name in names), is_set=True
        )
        if not unknown
        else Remedy(
            f"Find the store of {listing(unknown)} in its log",
            on_each(unknown, ReadLog(grep=("Store Directory",))),
            restarts_by_hand=tuple(unknown),
            follow_ups=(
                "Stop the node, move that directory to a permanent place, set store_dir to it, and start the node",
            ),
        ),
    )


def _temporary_store(node: Node, seen: Seen[JetStream] | None) -> tuple[str, str] | None:
    """Return the temporary directory that a node stores in, and where that is seen."""
    config = node.configured("jetstream.store_dir", "store_dir")
    block = config.value.jetstream if isinstance(config, Seen) else None
    reported = seen.value.store_dir if seen is not None and seen.value.enabled else ""
    if block is not None and block.enabled and block.store_dir is None:
        return store_in_use(node) or _SYSTEM_TEMPORARY, block.where
    return (reported, "JSZ") if _TEMPORARY.fullmatch(reported) else None


def _may_use_former_store(cluster: Cluster, node: Node, used: str) -> bool:
    """Tell whether a server may have started while its nats.config still had store_dir."""
    return not _TEMPORARY.fullmatch(used) and bool(is_written_since_start(cluster, node, "nats.config"))


def _lasting(node: Node) -> str:
    """Return a directory for the store: in that of the node, where it is known."""
    directory = node.directory
    return f"{directory}/storage" if directory is not None and "://" not in directory else "/var/lib/nats"
