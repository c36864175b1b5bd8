"""Data at risk: what the next start, restart or removal of a node would destroy, and what was destroyed already."""

from __future__ import annotations

from msgspec.structs import replace
from symphony_doctor.api import (
    NEW_META_GROUP,
    Cluster,
    EvidenceEntry,
    Finding,
    Gap,
    Inspect,
    Iterable,
    Iterator,
    Kind,
    Log,
    LogEvent,
    LogKind,
    Mapping,
    Missing,
    Node,
    Position,
    Prediction,
    Reason,
    Remedy,
    Risk,
    Seen,
    Severity,
    Store,
    StreamKey,
    Subject,
    check,
    held_streams,
    on_each,
    peer_id,
    plural,
    will_be_clustered,
)
from symphony_doctor.internal_api import (
    by_key,
    gaps_in,
    gaps_of,
    held_by,
    is_absent,
    is_host_unreachable,
    items_of,
    meta_leader,
    node_finding,
    node_of,
    one_sample,
    require,
    retention,
    timing,
)

from ..common.causes import DIVIDED, anywhere, on_same_node
from ..common.ongoing_complaints import logged_lines
from ..common.streams import logged_stream
from ..common.unread import find_out, read_first, unread
from ..common.wording import listing, verb
from ..remedies.adoption import adopt
from ..remedies.backups import back_up_and_restore
from ..remedies.commands import PREPARED_START, set_key
from ..remedies.identities import choice_of_data, join_arguments, keep_one, kept_and_foreign, share_identity, source_of
from ..remedies.lost_machines import replace_machines
from ..remedies.procedures import stored_replicas
from ..remedies.replacing import can_replace_others, copy_storage, has_every_replicated, start_in_order
from ..remedies.replicas import bring_back
from ..remedies.restoring import is_saved, restore_from_backup
from ..remedies.settings import keep_name, keep_system_account, rejoin, restore_named_storage
from ..remedies.stores import intended_store_dir, move_store, replace_former_store, restore_storage, use_former_store

_MAX_ACCOUNTS = 5
"""Accounts whose directories are searched for."""

_CLOCKS = 2 * timing.CLOCK_TOLERANCE
"""Seconds by which the clocks of two stopped nodes can have differed. They cannot be read."""

_MAX_EVIDENCE = 200
"""Streams that one finding names in its evidence."""


@check(
    "DL001",
    name="standalone-streams",
    severity=Severity.CRITICAL,
    needs=(Kind.STORE, Kind.STREAM_DIRECTORIES),
    protects_data=True,
)
def standalone_streams(cluster: Cluster) -> Iterator[Finding | Gap]:
    """A node has streams that the meta group does not know; the server will delete them.

    What it means: within 30 seconds after a server has started with a meta leader, it deletes every stream that the
    meta group did not assign ('Detected orphaned stream ..., will cleanup'). From 2.15 on, it can do so at once and
    without a line in its log. This happens when a single instance with data
    becomes a member of a cluster, when a node gets another system account, and to buckets that were created while a
    node ran alone.

    How it is seen: the streams on the node's disk are neither in the state of the meta group on any disk nor
    assigned by any server, and nats.config has a cluster block.

    What else it could be: a directory of another cluster was given to --node.

    By hand: stop the node. Start it alone, without its cluster block, and back up every account. Then start the cluster
    with empty stores and restore the streams. A server that runs alone does not load streams with several replicas:
    save their directories, create the streams again with one replica, and put the directories back while all nodes are
    stopped. To turn a single instance into a cluster, use `symphony-doctor join`: it does all of this and keeps all
    streams. If the nodes have different identities, choose the node whose data stays, and name it first. The data of
    the others is moved aside.

    Verify: `nats server report jetstream` lists the streams, and they have replicas on all nodes.
    """
    yield from gaps_of(cluster, Kind.STORE, Kind.STREAM_DIRECTORIES)
    prediction = Prediction(cluster)
    at_risk = prediction.unassigned
    if not at_risk:
        return
    names = tuple(sorted(at_risk))
    streams = tuple(sorted({key for keys in at_risk.values() for key in keys}))
    running = tuple(name for name in names if meta_leader(node_of(cluster, name)))
    when = (
        "within 30 s after the next start, once there is a meta leader"
        if not running
        else "within 30 s after the start, or at the next restart"
    )
    kept, foreign = kept_and_foreign(cluster)
    places = ((name, node_of(cluster, name).store.where, at_risk[name]) for name in names)
    is_choice = not {*names}.isdisjoint(kept) and not {*names}.isdisjoint(foreign)
    finding = node_finding(
        title=f"{plural(len(streams), 'stream')} on {listing(names)} will be deleted: the meta group does not know "
        f"{verb(len(streams), 'it', 'them')}",
        detail=f"The {verb(len(names), 'server', 'servers')} will delete {_names(streams)} {when}. "
        + (
            f"Stop {listing(running)} now. "
            f"Do not start {verb(len(running), 'it', 'them')} before the streams are saved."
            if running
            else f"Do not start {listing(names)} before the streams are saved."
        )
        + (" These nodes have different identities, so their data cannot be merged." if is_choice else ""),
        subject=Subject("node", ", ".join(names)),
        nodes=names,
        evidence=_of_nodes(places, "assigned by the meta group"),
        remedies=_saved(cluster, names, streams, kept, foreign),
        decision=choice_of_data(cluster, names) if is_choice else "",
    )
    if witnesses := _unread_witnesses(cluster, names, streams):
        finding = replace(
            finding,
            title=f"{plural(len(streams), 'stream')} on {listing(names)} may be deleted at the next start",
            detail=f"The state of the meta group that was read lacks {_names(streams)}. "
            f"Do not start or restart {listing(names)} yet.",
            remedies=(find_out(cluster, witnesses, "whether the streams are at risk"),),
        )
    yield finding


def _unread_witnesses(cluster: Cluster, names: tuple[str, ...], streams: tuple[StreamKey, ...]) -> tuple[str, ...]:
    """Return the unread nodes that could show that unassigned streams are safe."""
    if any(meta_leader(node_of(cluster, name)) for name in names):
        return ()
    metas = (node.store.value.meta for node in cluster.nodes if isinstance(node.store, Seen))
    has_assignments = any(isinstance(each, Seen) and each.value.assignments for each in metas)
    # only a meta group creates replicated streams, and the other nodes may still have it
    if stored_replicas(cluster.nodes).keys() & streams and not has_assignments:
        return unread(cluster, Kind.STORE)
    # a server keeps the streams of an account that it does not know
    is_known = any(cluster.account(key.account) for key in streams)
    return () if is_known else tuple(name for name in unread(cluster, Kind.ACCOUNTS) if name in names)


def _saved(
    cluster: Cluster,
    names: tuple[str, ...],
    streams: tuple[StreamKey, ...],
    kept: tuple[str, ...],
    foreign: tuple[str, ...],
) -> tuple[Remedy, ...]:
    """Choose the procedure: one server alone loads no replicated stream.

    ``foreign`` are the nodes with another operator than ``kept``: their accounts will not exist in the cluster.
    """
    former = keep_system_account(cluster, names)
    if former:
        return former
    is_new = not Prediction(cluster).assignments
    own = tuple(name for name in names if name not in foreign)
    if not own:
        return (share_identity(cluster, kept, foreign),)
    if own != names:
        primary = source_of(cluster, own)
        # with a second node of its identity, a start of the primary would delete its streams
        can_run = len(kept) == 1 or any(node.is_up for node in cluster.nodes if node.name == primary)
        if len(own) == 1 and can_run and (places := join_arguments(cluster, primary)) is not None:
            return (keep_one(cluster, primary, (name for name in names if name in foreign), places),)
        if is_new:
            held_there = held_by(cluster, *own)
            names = own
            streams = tuple(key for key in streams if key in held_there)
    if stored_replicas(cluster.nodes).keys() & streams:
        return (adopt(cluster, names, streams),)
    on_disk = {name: held_by(cluster, name) for name in names}
    held = {name: tuple(key for key in streams if key in keys) for name, keys in on_disk.items()}
    # where a stream is on several nodes, it is restored from the one with most of them
    most = sorted(filter(held.get, held), key=lambda name: (-len(held[name]), name))
    remedy = back_up_and_restore(cluster, {name: held[name] for name in most}, is_new=is_new)
    if is_new and len(most) == 1 and cluster.size > 1:
        # the doctor can do it without a backup, as `symphony-doctor join` does
        remedy = replace(remedy, action="cluster.join", parameters=(("primary", most[0]),))
    return (remedy,)


@check(
    "DL002",
    name="empty-majority",
    severity=Severity.CRITICAL,
    needs=(Kind.STORE, Kind.RUNNING),
    # nodes of another identity do not vote, and its remedy copies the storage too
    explained_by=(*DIVIDED, *anywhere("DL008")),
    protects_data=True,
    compares=True,
)
def empty_majority(cluster: Cluster) -> Iterator[Finding | Gap]:
    """Nodes with empty stores would outvote the only nodes with data.

    What it means: servers with empty stores count toward the quorum. If they are a majority, they elect a leader
    without any streams, and the data of the other nodes is lost. This happens when two of three machines are replaced.

    How it is seen: the stores of a majority of the nodes hold neither streams nor a meta group, another node holds
    both, and there is no meta leader. Or they have won already: a replica is not current, and has more messages than
    its leader. If its last message is new, a second sample must show that it receives no further ones.

    What else it could be: the storage directory is not mounted yet.

    By hand: do not start the empty nodes. Stop the node with the data, copy its storage/ to the others, start all.

    Verify: `nats server report jetstream` shows a leader and all streams.
    """
    yield from gaps_of(cluster, Kind.STORE, Kind.RUNNING)
    prediction = Prediction(cluster)
    yield from _outvoted(cluster, prediction)
    if prediction.maybe_outvoted:
        detail = f"a replica of {_names(prediction.maybe_outvoted)} has more messages than its leader"
        yield Gap(None, Missing.of(Reason.UNCONFIRMED, detail=detail))
    empty = prediction.empty_majority
    # a directory without storage/ may be a copy of the configuration alone
    if not empty or any(node.name in empty and not isinstance(node.running, Seen) for node in cluster.nodes):
        return
    holders = prediction.holders
    waiting = tuple(name for name in empty if (there := cluster.node(name)) is not None and not there.is_up)
    yield node_finding(
        title=f"{listing(empty)} {verb(len(empty), 'has an empty store', 'have empty stores')} and would outvote "
        f"{listing(holders)}",
        detail=f"{listing(holders)} {verb(len(holders), 'has', 'have')} the only copy of the data. "
        + (
            f"Do not start {listing(waiting)} before you copy the storage there."
            if waiting
            else f"Stop {listing(empty)} now, and copy the storage there."
        ),
        subject=Subject("cluster", "storage"),
        nodes=empty,
        evidence=(
            EvidenceEntry(
                node.name,
                node.store.where,
                "the state of the meta group",
                "present" if node.name in holders else "missing",
            )
            for node in cluster.nodes
        ),
        remedies=(
            *_fill_new_machines(cluster, prediction),
            copy_storage(cluster, holders[0], empty)
            if has_every_replicated(cluster, holders[0])
            else start_in_order(cluster, (*_newest_first(cluster, holders), *empty)),
        ),
    )


def _fill_new_machines(cluster: Cluster, prediction: Prediction) -> tuple[Remedy, ...]:
    """Return the replacement of an empty majority on blank hosts, which has each loss confirmed by name."""
    nodes = [node_of(cluster, name) for name in prediction.empty_majority]
    if not all(is_absent(node.nats_config) and (node.directory or "").startswith("ssh://") for node in nodes):
        return ()
    gone = tuple(key for node in nodes for key in prediction.emptied.get(node.name, ()))
    return replace_machines(cluster, prediction.empty_majority, _only_in_backups(gone) if gone else "")


def _only_in_backups(streams: tuple[StreamKey, ...]) -> str:
    return f"{_names(streams)} can only come from a backup"


def _newest_first(cluster: Cluster, names: Iterable[str]) -> tuple[str, ...]:
    """Return nodes by the state of the meta group in their stores, then by the time of the last message."""
    stores = {node.name: node.store.value for node in cluster.nodes if isinstance(node.store, Seen)}
    written = {name: max((each.written_at for each in stores[name].positions), default=0.0) for name in names}
    index = {name: each.meta.value.index if isinstance(each.meta, Seen) else 0 for name, each in stores.items()}
    return tuple(sorted(written, key=lambda name: (-index[name], -written[name], name)))


def _outvoted(cluster: Cluster, prediction: Prediction) -> Iterator[Finding]:
    """Report what happened already: a leader without the messages that another node still has."""
    for name, streams in sorted(prediction.outvoted.items()):
        others = tuple(node.name for node in cluster.nodes if node.name != name)
        yield node_finding(
            title=f"{name} has the only complete copy of {plural(len(streams), 'stream')}",
            detail=f"{_names(streams)} {verb(len(streams), 'is', 'are')} empty or incomplete on the other nodes. "
            f"Do not restart {name}, or it will delete its own messages.",
            nodes=(name,),
            evidence=_evidence(name, "JSZ", "the same number of messages on the leader", streams),
            remedies=copy_storage(cluster, name, others)
            if has_every_replicated(cluster, name)
            else Remedy(
                f"Keep a copy of the storage of {name}. Other nodes have streams that {name} does not have, so its "
                "storage cannot replace theirs. Decide for each stream which copy is right",
                (),
            ),
        )


@check(
    "DL003",
    name="last-copy",
    severity=Severity.CRITICAL,
    needs=(Kind.STREAMS, Kind.RUNNING),
    # a server under the name of another one holds back its own copies, and its former name brings them back
    explained_by=on_same_node("RT004"),
    protects_data=True,
)
def last_copy(cluster: Cluster, *, restart_seconds: int = 300) -> Iterator[Finding | Gap]:
    """The only complete copy of a stream is on a node that is down or was removed.

    What it means: the streams cannot be used until that node is back. If it is replaced, renamed or removed as a peer,
    the servers create the streams again, empty. The old node deletes its copies when it starts.

    How it is seen: the state of the meta group on disk names the peers of each stream; all of them are down, no longer
    configured, or without the directory of the stream. Memory streams and mirrors are exempt. A changed server_name has
    the same effect: the server deletes the streams of its former name as soon as it starts.

    What else it could be: a node under repair. A node that went down less than restart_seconds ago, and still has its
    disk, counts as restarting.

    By hand: start the node again, add replicas with `symphony-doctor fix --select JS001`, and only then replace or
    remove the node. If its disk is lost, `symphony-doctor join --replace` restores the streams from a backup.

    Verify: `nats stream info STREAM` shows replicas on other nodes.
    """
    yield from gaps_of(cluster, Kind.STREAMS, Kind.RUNNING)
    prediction = Prediction(cluster)
    if prediction.is_whole:
        return
    by_holder = _unreachable_streams(cluster, prediction, restart_seconds)
    former = _renamed_servers(cluster, prediction)
    deleted = list[StreamKey]()
    there = {key for node in cluster.nodes for key in held_streams(node)}
    for holders, streams in sorted(by_holder.items()):
        if former.keys() >= {*holders} and there.isdisjoint(streams):
            deleted += streams
            continue
        # a disk may have been replaced; and where one server was renamed, the others may have been too
        unknown = [name for name in unread(cluster, Kind.STORE) if name in holders or former.keys() & holders]
        state = f"{verb(len(streams), 'is', 'are')} placed" if unknown else verb(len(streams), "exists", "exist")
        yield node_finding(
            title=f"{plural(len(streams), 'stream')} {state} only on {listing(holders)}",
            detail=f"Do not replace, rename or remove {listing(holders)}: "
            f"{_names(tuple(sorted(streams)))} would be lost.",
            subject=Subject("node", ", ".join(holders)),
            nodes=(former[name][0] if unknown and name in former else name for name in holders),
            evidence=_evidence(holders[0], "the state of the meta group", "a copy on a running node", tuple(streams)),
            remedies=find_out(cluster, unknown, "whether the data is still there")
            if unknown
            else (*_without_holders(cluster, holders), bring_back(cluster, holders, tuple(sorted(streams)))),
        )
    if deleted:
        yield _deleted_by_renaming(cluster, dict(former.values()), tuple(sorted(deleted)))
    for name, gone in sorted(prediction.emptied.items()):
        if name in prediction.empty_majority or name in prediction.store_changes:
            continue  # DL002 and DL004 say more
        yield node_finding(
            title=f"{name} had the only copy of {plural(len(gone), 'stream')}, and its disk is now empty",
            detail=f"If {name} starts now, {_names(gone)} will be created again without data. "
            "Restore its storage from a backup first.",
            nodes=(name,),
            evidence=_evidence(name, node_of(cluster, name).store.where, "the directory of the stream", gone),
            remedies=(
                *replace_machines(cluster, (name,), _only_in_backups(gone)),
                restore_storage(cluster, name),
                _start_without(name, gone),
                restore_from_backup(cluster, gone, lead=f"Last resort, second step, when {name} runs"),
            ),
        )
    for name, renamed in sorted(prediction.renamed.items()):
        yield node_finding(
            title=f"{name} will start with a new server_name and delete the only copy of "
            f"{plural(len(renamed), 'stream')}",
            detail=f"{_names(renamed)} {verb(len(renamed), 'belongs', 'belong')} to the former server_name. "
            f"Do not start {name} before you restore that name.",
            subject=Subject("setting", f"{name}/server_name"),
            nodes=(name,),
            evidence=_evidence(name, node_of(cluster, name).store.where, "assigned to this server name", renamed),
            remedies=keep_name(cluster, name),
        )


def _without_holders(cluster: Cluster, holders: tuple[str, ...]) -> tuple[Remedy, ...]:
    """Return the replacement of nodes with only copies, unless one of their hosts responds."""
    nodes = filter(None, map(cluster.node, holders))
    return replace_machines(cluster) if all(is_host_unreachable(cluster, node) for node in nodes) else ()


def _renamed_servers(cluster: Cluster, prediction: Prediction) -> dict[str, tuple[str, str]]:
    """Return the peers that running servers were under another name, each with the node and its former name."""
    found = {}
    for node in cluster.nodes:
        if not node.is_up and not node.has_process:
            continue
        logs = items_of(node.log)
        names = {name for log in logs for name in log.former_names} | {(node.directory or "").rpartition("/")[2]}
        for name in sorted(filter(None, names)):
            if peer_id(name) != prediction.peer(node.name):
                found[prediction.peer_name(peer_id(name))] = node.name, name
    return found


def _deleted_by_renaming(cluster: Cluster, former: dict[str, str], streams: tuple[StreamKey, ...]) -> Finding:
    nodes = tuple(sorted(former))
    return node_finding(
        title=f"{listing(nodes)} deleted {plural(len(streams), 'stream')}, because {verb(len(nodes), 'it', 'they')} "
        f"started with a new server_name",
        detail=f"The meta group knows {verb(len(nodes), 'this server', 'these servers')} as "
        f"{listing([former[node] for node in nodes])}. A server with a new name deletes its copies of all streams. "
        f"{_names(streams)} {verb(len(streams), 'is', 'are')} only in your backups.",
        subject=Subject("cluster", "server_name"),
        nodes=nodes,
        evidence=_evidence(nodes[0], "the state of the meta group", "a copy on a running node", streams),
        remedies=(
            restore_named_storage(cluster, former),
            restore_from_backup(
                cluster,
                streams,
                lead="Last resort, if the streams are empty under the former server_name",
            ),
        ),
    )


def _start_without(name: str, streams: tuple[StreamKey, ...]) -> Remedy:
    """Start a node whose disk is lost for good: the cluster is short of it until then."""
    return Remedy(
        f"Last resort, if no copy of that disk exists: Start {name}. The data of {_names(streams)} is then lost",
        on_each((name,), PREPARED_START),
        Risk.DESTRUCTIVE,
    )


def _unreachable_streams(
    cluster: Cluster, prediction: Prediction, restart_seconds: int
) -> dict[tuple[str, ...], list[StreamKey]]:
    """Return the streams whose whole copies are all on nodes that are down or no longer configured, by these nodes."""
    at_home = {prediction.peer(node.name) for node in cluster.nodes}
    # a node that is known by its address alone may be any peer
    is_certain = all(isinstance(node.server_name, Seen) for node in cluster.nodes)
    down = {prediction.peer(node.name): node.name for node in cluster.nodes if node.is_down}
    # what is there alone is back with its node
    returning = {
        peer
        for peer, name in down.items()
        if prediction.is_restarting(name, restart_seconds) or not any(node.is_up for node in cluster.nodes)
    }
    renamed = {key for streams in prediction.renamed.values() for key in streams}
    found: dict[tuple[str, ...], list[StreamKey]] = {}
    for key, copies in prediction.copies.items():
        is_lost = copies and all(peer in down or (is_certain and peer not in at_home) for peer in copies)
        if is_lost and not copies <= returning and key not in renamed:
            holders = tuple(sorted(down.get(peer) or prediction.peer_name(peer) for peer in copies))
            found.setdefault(holders, []).append(key)
    return found


@one_sample("only an operator changes a setting")
@check(
    "DL004",
    name="store-change-pending",
    severity=Severity.CRITICAL,
    needs=(Kind.NATS_CONFIG, Kind.JETSTREAM),
    protects_data=True,
)
def store_change_pending(cluster: Cluster) -> Iterator[Finding | Gap]:
    """nats.config contains another store_dir than the running server uses: the server will start empty.

    What it means: at its next start the server uses the configured directory. If that is empty, the node has lost its
    replicas. If several nodes restart this way, their empty stores outvote the others, and all streams are lost.

    How it is seen: jetstream.store_dir in nats.config against config.store_dir that the server reports (JSZ).

    What else it could be: --node names another directory than the server uses.

    By hand: do this one node at a time: stop it, move the directory, start it, and wait until it is healthy.

    Verify: `nats server request jetstream` shows the new store_dir, and every stream is current on that node.
    """
    yield from gaps_of(cluster, Kind.NATS_CONFIG, Kind.JETSTREAM)
    changes = Prediction(cluster).store_changes
    if not changes:
        return
    names = tuple(sorted(changes))
    places = tuple(dict.fromkeys(used for used, _ in changes.values()))
    yield node_finding(
        title=f"{listing(names)} will start with a different store: store_dir was changed or replaced",
        detail=f"{verb(len(names), 'Its', 'Their')} streams are in {listing(places)}, and the "
        f"{verb(len(names), 'server', 'servers')} would not load them. "
        f"Do not restart {listing(names)} before you move the {verb(len(places), 'directory', 'directories')}.",
        subject=Subject("setting", "jetstream.store_dir"),
        evidence=(EvidenceEntry(name, node_of(cluster, name).nats_config.where, *changes[name]) for name in names),
        remedies=_store_change_remedies(cluster, changes),
    )


def _store_change_remedies(cluster: Cluster, changes: Mapping[str, tuple[str, str]]) -> Iterator[Remedy]:
    names = sorted(changes)
    node = node_of(cluster, names[0])
    (used, _) = changes[names[0]]
    if len(names) == 1 and (intended := intended_store_dir(cluster, node)) and _is_store_of(intended, used):
        yield set_key(names, "jetstream.store_dir", intended)
        return
    yield move_store((name, *changes[name]) for name in names)


def _is_store_of(store_dir: str, store: str) -> bool:
    """Tell whether a store is in a store_dir, which may be relative."""
    return f"/{store}".endswith(f"/{store_dir.removeprefix('./').strip('/')}/jetstream")


@check(
    "JS013",
    name="store-not-used",
    severity=Severity.CRITICAL,
    needs=(Kind.STORE, Kind.STREAMS),
    protects_data=True,
)
def store_not_used(cluster: Cluster) -> Iterator[Finding | Gap]:
    """Streams are in a directory that no server uses.

    What it means: the servers started with empty stores. The streams are still on the disk, but the servers do not use
    them. New data goes to the new store.

    How it is seen: the node's directory or its log shows a second directory with streams. No server has these streams,
    or the servers have fewer messages. It is a warning if the servers have all messages, and store_dir of one node is
    a misspelling of that of the others.

    What else it could be: an intentional copy of streams that were deleted since.

    By hand: only if every node has a former store, stop all nodes, set store_dir back on all, and start them.

    Verify: `nats server report jetstream` shows all streams.
    """
    yield from gaps_of(cluster, Kind.STORE, Kind.STREAMS)
    prediction = Prediction(cluster)
    unused = {at: (it.path, keys) for at, (it, keys) in prediction.unused.items() if at not in prediction.store_changes}
    # only nats.config or the server shows which store is in use
    for name in {*unread(cluster, Kind.NATS_CONFIG)} & {*unread(cluster, Kind.JETSTREAM)} & unused.keys():
        yield from gaps_in(name, node_of(cluster, name).nats_config)
        del unused[name]
    if not unused:
        yield from filter(None, (_misspelt_store(cluster, node) for node in cluster.nodes))
        return
    names = tuple(sorted(unused))
    streams = tuple(sorted({key for _, keys in unused.values() for key in keys}))
    places = tuple(dict.fromkeys(path for path, _ in unused.values()))
    yield node_finding(
        title=f"{plural(len(streams), 'stream')} on {listing(names)} {verb(len(streams), 'is', 'are')} in a store "
        "that no server uses",
        detail=f"{_names(streams)} {verb(len(streams), 'is', 'are')} still in {listing(places)}, but the servers "
        f"started with another store_dir. Do not delete {verb(len(places), 'this directory', 'these directories')}.",
        subject=Subject("cluster", "store_dir"),
        nodes=names,
        evidence=_of_nodes(((name, *unused[name]) for name in names), "used by a server"),
        remedies=read_first(cluster, Kind.STORE, "which nodes have changed their store")
        or read_first(cluster, Kind.NATS_CONFIG, "which store is in use")
        or use_former_store(cluster, unused),
    )


def _misspelt_store(cluster: Cluster, node: Node) -> Finding | None:
    """Return the finding on a node that has copied its replicas into a new store, beside its former one."""
    intended = intended_store_dir(cluster, node)
    if not intended or not node.is_up or not isinstance(node.store, Seen) or not items_of(node.stream_directories):
        return None
    store = node.store.value
    former = next((unused.path for unused in store.unused if _is_store_of(intended, unused.path)), None)
    if former is None:
        return None
    return node_finding(
        title=f"{node.name} started with a new store, because its store_dir is misspelt",
        detail=f"It uses {store.path}. Its former store {former} is out of date, and the other nodes set {intended}.",
        evidence=EvidenceEntry(node.name, node.nats_config.where, former, store.path),
        remedies=replace_former_store(node.name, store.path, former, intended),
        severity=Severity.WARNING,
    )


@check(
    "DL005",
    name="mixed-restore",
    severity=Severity.CRITICAL,
    needs=(Kind.STORE, Kind.STREAM_DIRECTORIES),
    protects_data=True,
    compares=True,
)
def mixed_restore(cluster: Cluster, *, seconds_apart: float = 20.0) -> Iterator[Finding | Gap]:
    """The stores are from different times: the newest data would be rolled back.

    What it means: the newest messages or streams are only on a minority of the nodes, for example after a restore from
    backups of different times. After the start the majority decides, and they are deleted.

    How it is seen: a node has a stream that the state of the meta group on most disks does not know yet. Or the last
    message of a stream is neither in the store nor in the Raft log of most replicas, or is more than seconds_apart
    newer than theirs. The doctor compares the last message of up to 20 replicated streams, and only while less than a
    majority of the servers runs.

    What else it could be: copies that were made while the servers were running.

    By hand: copy storage/ of the newest node to all others before the first start. If another node has newer messages
    of some streams, or may have, start the nodes one at a time instead, from the newest store to the oldest.

    Verify: the last sequence of every stream is that of the newest copy.
    """
    yield from gaps_of(cluster, Kind.STORE, Kind.STREAM_DIRECTORIES)
    if sum(node.is_up for node in cluster.nodes) >= cluster.majority:
        return
    stores = {node.name: node.store.value for node in cluster.nodes if isinstance(node.store, Seen)}
    newest: dict[str, dict[StreamKey, tuple[EvidenceEntry, ...]]] = {}
    for name, key, evidence in (*_later_streams(cluster, stores), *_later_messages(cluster, stores, seconds_apart)):
        # a server that runs takes part in the next election
        if not any(node.is_up for node in cluster.nodes if node.name == name):
            newest.setdefault(name, {})[key] = evidence
    if not newest:
        return
    model = max(newest, key=lambda name: (len(newest[name]), name))
    others = tuple(name for name in sorted(stores) if name != model)
    streams = tuple(sorted(newest[model]))
    yield node_finding(
        title=f"The stores are from different times: the newest data is only on {model}",
        detail=f"Do not start the nodes yet. {listing(others)} would outvote {model}, "
        f"and its newest messages of {_names(streams)} would be deleted.",
        subject=Subject("cluster", "storage"),
        nodes=(model,),
        evidence=(entry for key in streams[:_MAX_EVIDENCE] for entry in newest[model][key]),
        remedies=copy_storage(cluster, model, others)
        if can_replace_others(cluster, model)
        else start_in_order(cluster, _newest_first(cluster, stores)),
    )


_Newer = tuple[str, StreamKey, tuple[EvidenceEntry, ...]]
"""A node, a stream of which it has more than a majority, and the evidence."""


def _later_messages(cluster: Cluster, stores: Mapping[str, Store], seconds_apart: float) -> Iterator[_Newer]:
    """Yield the streams whose last message a majority of the replicas has never received."""
    held: dict[StreamKey, dict[str, Position]] = {}
    for name, store in stores.items():
        for each in store.positions:
            held.setdefault(StreamKey(each.account, each.stream), {})[name] = each
    for key, positions in held.items():
        stream = cluster.stream(key.account, key.name)
        replicas = stream.config.num_replicas if stream is not None else len(positions)
        name, newest = max(positions.items(), key=lambda item: (item[1].last_sequence, item[1].written_at))
        # where acknowledgements remove messages, the last one on a disk need not be the last one that arrived
        is_kept = stream is not None and not retention.removes_acknowledged(stream.config)
        lacking = [each for each in positions.values() if _lacks(each, newest, seconds_apart, is_kept=is_kept)]
        if 2 * len(lacking) > replicas > 1:
            expected = f"{key.name} up to {newest.last_sequence}"
            ends = sorted((other, each.last_sequence) for other, each in positions.items())
            yield name, key, tuple(EvidenceEntry(at, stores[at].path, expected, f"up to {last}") for at, last in ends)


def _lacks(copy: Position, newest: Position, seconds_apart: float, *, is_kept: bool) -> bool:
    """Return whether a replica has the newest message neither in its store nor in its Raft log."""
    if copy.last_sequence >= newest.last_sequence:
        return False
    is_older = copy.last_sequence > 0 and newest.written_at - copy.written_at > seconds_apart
    return is_older or (is_kept and copy.logged_at is not None and copy.logged_at < newest.written_at - _CLOCKS)


def _later_streams(cluster: Cluster, stores: Mapping[str, Store]) -> Iterator[_Newer]:
    """Yield the streams that were created after the state of the meta group that a majority has."""
    metas = {name: store.meta.value for name, store in stores.items() if isinstance(store.meta, Seen)}
    ranked = sorted(metas, key=lambda name: -metas[name].index)
    if not ranked or len({each.system_account for each in metas.values()}) > 1:
        return
    first = ranked[0]
    needed = metas[ranked[0]].size // 2 + 1
    if len(ranked) < needed or (agreed := metas[ranked[needed - 1]]).assignments is None:
        return
    later = {StreamKey(each.account, each.stream) for each in metas[first].assignments or ()}
    later -= {StreamKey(each.account, each.stream) for each in agreed.assignments}
    for name in ranked[: needed - 1]:
        # a server creates the directory only after a majority has stored the assignment
        for key in later & held_by(cluster, name):
            yield (
                name,
                key,
                tuple(
                    EvidenceEntry(other, stores[other].path, f"{key.name} is known, as on {name}", "not known yet")
                    for other in ranked[needed - 1 :]
                ),
            )


@check("DL006", name="streams-deleted", severity=Severity.ERROR, needs=(Kind.LOG,), protects_data=True)
def streams_deleted(cluster: Cluster) -> Iterator[Finding | Gap]:
    """A server deleted streams or consumers that a new meta group did not know.

    What it means: the node started with streams on its disk, but without their meta group. 30 seconds later the server
    deleted them. See DL001 for the causes.

    How it is seen: 'Detected orphaned stream' in the node's log, after 'JetStream cluster bootstrapping' or after the
    server ran alone. From 2.15 on, a server can delete a stream without that line. So a stream also counts if the log
    shows that it was created while the node ran alone, and the node no longer has it. Streams that exist again are not
    reported, nor are those that were deleted on purpose while a node was down.

    What else it could be: a test installation that was set up again over old directories.

    By hand: `symphony-doctor backup restore`. Without a backup, look for a snapshot of the disk, or the storage/ of a
    node that has not started since.

    Verify: the streams are restored, and `nats stream ls -a` lists them.
    """
    logs = yield from require(cluster, lambda node: node.log)
    existing = {StreamKey(stream.account, stream.name) for stream in cluster.streams}
    events = [
        (name, event)
        for name, seen in sorted(logs.items())
        for log in seen.value
        for event in _deletions(node_of(cluster, name), log)
        if logged_stream(event.about) not in existing
    ]
    if not events:
        return
    deleted = by_key(events)
    every = {event.about for _, event in events}
    consumers = sum(about.count(" > ") > 1 for about in every)
    counts = (plural(len(every) - consumers, "stream"), plural(consumers, "durable consumer"))
    what = " and ".join(text for text in counts if not text.startswith("0 "))
    yield node_finding(
        title=f"{listing(deleted)} deleted {what} that the new meta group did not know",
        detail=f"{_names(tuple(sorted(logged_stream(about) for about in every)))} "
        f"{verb(len(every), 'is', 'are')} lost there. Look for a copy before you create anything again. It can be in a "
        "backup, in a disk snapshot, or on a node that has not started since.",
        subject=Subject("cluster", "deleted streams"),
        nodes=deleted,
        evidence=logged_lines(events[:_MAX_EVIDENCE], "the stream is kept"),
        remedies=_deleted_remedies(cluster, every),
    )


def _deletions(node: Node, log: Log) -> Iterator[LogEvent]:
    """Yield the streams that a log reports as deleted, and those that are deleted unless the node still has them."""
    logged = {
        each.about: each for each in log.events if each.kind is LogKind.STREAM_DELETED and each.peer == NEW_META_GROUP
    }
    yield from logged.values()
    if isinstance(node.stream_directories, Seen) and node.stream_directories.lacking is None:
        yield from (each for each in log.made_alone if each.about not in logged)


def _deleted_remedies(cluster: Cluster, deleted: set[str]) -> tuple[Remedy, ...]:
    find = _find_copies(cluster, {logged_stream(about).account for about in deleted})
    streams = {logged_stream(about) for about in deleted if about.count(" > ") == 1}
    if not streams:
        return (find,)
    restore = restore_from_backup(cluster, streams)
    return (restore, find) if is_saved(cluster, streams) else (find, restore)


def _find_copies(cluster: Cluster, accounts: Iterable[str]) -> Remedy:
    """Look for other directories of these accounts' streams: it reads only."""
    return Remedy(
        "Find other copies of the streams on each node, such as a backup or an older store",
        on_each(
            (node.name for node in cluster.nodes),
            *(
                Inspect(
                    ("find", "/", "-type", "d", "-path", f"*/{account}/streams/*", "-prune"),
                    as_root=True,
                    is_inside=True,
                )
                for account in sorted(accounts)[:_MAX_ACCOUNTS]
            ),
        ),
    )


@check(
    "DL007",
    name="runs-alone",
    severity=Severity.CRITICAL,
    needs=(Kind.JETSTREAM, Kind.STREAM_DIRECTORIES),
    explained_by=on_same_node("DL001"),
    protects_data=True,
)
def runs_alone(cluster: Cluster) -> Iterator[Finding | Gap]:
    """A node of a cluster runs without its cluster: it does not serve its replicated streams.

    What it means: a server without a cluster block does not load streams with several replicas (error 10074). They are
    still on its disk. Streams that clients create now are unknown to the meta group. The server deletes them within 30
    seconds after it has joined the cluster again.

    How it is seen: the server reports no meta group, and its store has streams with several replicas that it does not
    list.

    What else it could be: a cluster was reduced to one node before all streams were scaled to 1 replica. The repair is
    the same: start the cluster again, and scale them.

    By hand: restore the cluster block of the node. Run the doctor before you restart it: DL001 then names the
    streams that were created meanwhile, and has the steps that keep them.

    Verify: `nats server report jetstream` lists the node, and `nats stream ls -a` lists all streams.
    """
    yield from gaps_of(cluster, Kind.JETSTREAM, Kind.STREAM_DIRECTORIES)
    for node in cluster.nodes:
        server = node.jetstream
        directories = node.stream_directories
        if isinstance(server, Missing) or isinstance(directories, Missing) or server.lacking is not None:
            continue
        if not server.value.enabled or server.value.meta is not None or will_be_clustered(node, cluster):
            continue
        served = {StreamKey(each.account, each.config.name) for each in server.value.streams}
        idle = tuple(sorted(stored_replicas((node,)).keys() - served))
        if idle:
            yield node_finding(
                title=f"{node.name} runs without its cluster, and does not serve "
                f"{plural(len(idle), 'replicated stream')}",
                detail=f"{_names(idle)} {verb(len(idle), 'is', 'are')} still on its disk. Do not create streams on "
                f"{node.name}: the server deletes them within 30 s after it joins the cluster again.",
                evidence=_evidence(node.name, directories.where, "served by the cluster", idle),
                remedies=rejoin(node),
            )


def _names(streams: tuple[StreamKey, ...]) -> str:
    return listing(dict.fromkeys(each.name for each in streams), most=5)


def _evidence(node: str, where: str, expected: str, streams: tuple[StreamKey, ...]) -> tuple[EvidenceEntry, ...]:
    return tuple(
        EvidenceEntry(node, where, expected, f"{each.name} of account {each.account}")
        for each in sorted(streams)[:_MAX_EVIDENCE]
    )


def _of_nodes(places: Iterable[tuple[str, str, tuple[StreamKey, ...]]], expected: str) -> list[EvidenceEntry]:
    return [entry for node, where, keys in places for entry in _evidence(node, where, expected, keys)][:_MAX_EVIDENCE]
