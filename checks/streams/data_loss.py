"""Data at risk: what the next start, restart or removal of a node would destroy, and what was destroyed already."""

from __future__ import annotations

from itertools import chain
from typing import NamedTuple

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
    on_each,
    peer_id,
    plural,
    will_be_clustered,
)
from symphony_doctor.internal_api import (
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
from ..remedies.replacing import can_replace_others, copy_storage, has_all_replicated_streams, start_in_order
from ..remedies.replicas import bring_back
from ..remedies.restoring import is_saved, restore_from_backup
from ..remedies.settings import keep_name, keep_system_account, rejoin, restore_named_storage
from ..remedies.stores import (
    FormerStore,
    intended_store_dir,
    move_store,
    replace_former_store,
    restore_storage,
    use_former_store,
)

_MAX_ACCOUNTS = 5
"""Accounts whose directories are searched for."""

_CLOCK_SKEW_SECONDS = 2 * timing.CLOCK_TOLERANCE
"""The assumed difference between the clocks of two stopped nodes, which cannot be read."""

MAX_EVIDENCE = 200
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
    at_risk = Prediction(cluster).unassigned
    if not at_risk:
        return
    names = tuple(sorted(at_risk))
    streams = distinct_streams(at_risk.values())
    kept, foreign = kept_and_foreign(cluster)
    has_mixed_identities = any(name in kept for name in names) and any(name in foreign for name in names)
    detail = _deletion_warning(cluster, names, streams)
    if has_mixed_identities:
        detail += " These nodes have different identities, so their data cannot be merged."
    evidence: list[EvidenceEntry] = []
    for name in names:
        evidence += stream_evidence(
            name, node_of(cluster, name).store.where, "assigned by the meta group", at_risk[name]
        )
    finding = node_finding(
        title=f"{plural(len(streams), 'stream')} on {listing(names)} will be deleted: the meta group does not know "
        f"{verb(len(streams), 'it', 'them')}",
        detail=detail,
        subject=Subject("node", ", ".join(names)),
        nodes=names,
        evidence=evidence[:MAX_EVIDENCE],
        remedies=_saving_remedies(cluster, names, streams, kept, foreign),
        decision=choice_of_data(cluster, names) if has_mixed_identities else "",
    )
    nodes_to_read = _nodes_to_read(cluster, names, streams)
    if nodes_to_read:
        finding = replace(
            finding,
            title=f"{plural(len(streams), 'stream')} on {listing(names)} may be deleted at the next start",
            detail=f"The state of the meta group that was read lacks {stream_names(streams)}. "
            f"Do not start or restart {listing(names)} yet.",
            remedies=(find_out(cluster, nodes_to_read, "whether the streams are at risk"),),
        )
    yield finding


def _deletion_warning(cluster: Cluster, names: tuple[str, ...], streams: tuple[StreamKey, ...]) -> str:
    """Describe when some nodes will delete their unassigned streams, and how the operator prevents that."""
    with_meta_leader = [name for name in names if meta_leader(node_of(cluster, name))]
    if with_meta_leader:
        when = "within 30 s after the start, or at the next restart"
        advice = (
            f"Stop {listing(with_meta_leader)} now. "
            f"Do not start {verb(len(with_meta_leader), 'it', 'them')} before the streams are saved."
        )
    else:
        when = "within 30 s after the next start, once there is a meta leader"
        advice = f"Do not start {listing(names)} before the streams are saved."
    return f"The {verb(len(names), 'server', 'servers')} will delete {stream_names(streams)} {when}. {advice}"


def _nodes_to_read(cluster: Cluster, names: tuple[str, ...], streams: tuple[StreamKey, ...]) -> tuple[str, ...]:
    """Return the unread nodes whose files could show that the unassigned ``streams`` on ``names`` are safe."""
    if any(meta_leader(node_of(cluster, name)) for name in names):
        return ()
    meta_states = (node.store.value.meta for node in cluster.nodes if isinstance(node.store, Seen))
    has_assignments = any(isinstance(meta, Seen) and meta.value.assignments for meta in meta_states)
    # only a meta group creates replicated streams, and the unread nodes may still have its state
    if _is_any_replicated(cluster, streams) and not has_assignments:
        return unread(cluster, Kind.STORE)
    is_any_account_known = any(cluster.account(key.account) for key in streams)
    if is_any_account_known:
        return ()
    # a server keeps the streams of an account that it does not know
    return tuple(name for name in unread(cluster, Kind.ACCOUNTS) if name in names)


def _is_any_replicated(cluster: Cluster, streams: tuple[StreamKey, ...]) -> bool:
    """Tell whether any of these streams has several replicas, according to its configuration on a disk."""
    replicated = stored_replicas(cluster.nodes)
    return any(key in replicated for key in streams)


def _saving_remedies(
    cluster: Cluster,
    names: tuple[str, ...],
    streams: tuple[StreamKey, ...],
    kept: tuple[str, ...],
    foreign: tuple[str, ...],
) -> tuple[Remedy, ...]:
    """Choose the procedure that saves the unassigned ``streams`` on the nodes ``names``.

    The cluster keeps the operator of the ``kept`` nodes. The ``foreign`` nodes have another one, so their accounts will
    not exist in the cluster.
    """
    system_account_remedies = keep_system_account(cluster, names)
    if system_account_remedies:
        return system_account_remedies
    is_new_cluster = not Prediction(cluster).assignments
    kept_holders = tuple(name for name in names if name not in foreign)
    foreign_holders = tuple(name for name in names if name in foreign)
    if not kept_holders:
        return (share_identity(cluster, kept, foreign),)
    if foreign_holders:
        primary = source_of(cluster, kept_holders)
        # with a second node of its identity, a start of the primary would delete its streams
        can_primary_run = len(kept) == 1 or any(node.is_up for node in cluster.nodes if node.name == primary)
        if len(kept_holders) == 1 and can_primary_run:
            directories = join_arguments(cluster, primary)
            if directories is not None:
                return (keep_one(cluster, primary, foreign_holders, directories),)
        if is_new_cluster:
            # save only the streams of the identity that is kept
            kept_streams = held_by(cluster, *kept_holders)
            names = kept_holders
            streams = tuple(key for key in streams if key in kept_streams)
    if _is_any_replicated(cluster, streams):
        # a server that runs alone does not load replicated streams, so it cannot back them up
        return (adopt(cluster, names, streams),)
    return (_backup_remedy(cluster, names, streams, is_new_cluster=is_new_cluster),)


def _backup_remedy(
    cluster: Cluster, names: tuple[str, ...], streams: tuple[StreamKey, ...], *, is_new_cluster: bool
) -> Remedy:
    """Return the remedy that backs up streams on the nodes that have them, and restores them into the cluster."""
    streams_by_node = {}
    for name in names:
        on_disk = held_by(cluster, name)
        node_streams = tuple(key for key in streams if key in on_disk)
        if node_streams:
            streams_by_node[name] = node_streams
    # the node with the most streams comes first: of equally long copies, its copy is restored
    holders = sorted(streams_by_node, key=lambda name: (-len(streams_by_node[name]), name))
    remedy = back_up_and_restore(cluster, {name: streams_by_node[name] for name in holders}, is_new=is_new_cluster)
    is_instance_becoming_cluster = is_new_cluster and len(holders) == 1 and cluster.size > 1
    if is_instance_becoming_cluster:
        # the doctor can do it without a backup, as `symphony-doctor join` does
        return replace(remedy, action="cluster.join", parameters=(("primary", holders[0]),))
    return remedy


@check(
    "DL002",
    name="empty-majority",
    severity=Severity.CRITICAL,
    needs=(Kind.STORE, Kind.RUNNING),
    # nodes of another identity do not vote, and the remedy for the identity copies the storage too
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
    yield from _outvoted_findings(cluster, prediction)
    if prediction.maybe_outvoted:
        detail = f"a replica of {stream_names(prediction.maybe_outvoted)} has more messages than its leader"
        yield Gap(None, Missing.of(Reason.UNCONFIRMED, detail=detail))
    empty = prediction.empty_majority
    # a directory without storage/ may be a mere copy of the configuration, so the state of its server must be known
    if empty and all(isinstance(node.running, Seen) for node in cluster.nodes if node.name in empty):
        yield _empty_majority_finding(cluster, prediction)


def _empty_majority_finding(cluster: Cluster, prediction: Prediction) -> Finding:
    """Return the finding that the nodes with empty stores would outvote those that hold the data."""
    empty = prediction.empty_majority
    holders = prediction.holders
    not_started = [name for name in empty if not node_of(cluster, name).is_up]
    if not_started:
        advice = f"Do not start {listing(not_started)} before you copy the storage there."
    else:
        advice = f"Stop {listing(empty)} now, and copy the storage there."

    remedies = list(_fill_new_machines(cluster, prediction))
    if has_all_replicated_streams(cluster, holders[0]):
        remedies.append(copy_storage(cluster, holders[0], empty))
    else:
        remedies.append(start_in_order(cluster, (*_newest_first(cluster, holders), *empty)))

    evidence = []
    for node in cluster.nodes:
        actual = "present" if node.name in holders else "missing"
        evidence.append(EvidenceEntry(node.name, node.store.where, "the state of the meta group", actual))
    return node_finding(
        title=f"{listing(empty)} {verb(len(empty), 'has an empty store', 'have empty stores')} and would outvote "
        f"{listing(holders)}",
        detail=f"{listing(holders)} {verb(len(holders), 'has', 'have')} the only copy of the data. {advice}",
        subject=Subject("cluster", "storage"),
        nodes=empty,
        evidence=evidence,
        remedies=remedies,
    )


def _fill_new_machines(cluster: Cluster, prediction: Prediction) -> tuple[Remedy, ...]:
    """Return the remedy with `join --replace`, if all empty nodes are SSH hosts without a nats.config; else nothing.

    That command makes the operator confirm each lost stream by name.
    """
    nodes = [node_of(cluster, name) for name in prediction.empty_majority]
    for node in nodes:
        is_ssh_host = (node.directory or "").startswith("ssh://")
        if not is_ssh_host or not is_absent(node.nats_config):
            return ()
    lost_streams: list[StreamKey] = []
    for node in nodes:
        lost_streams += prediction.emptied.get(node.name, ())
    loss = only_in_backups(lost_streams) if lost_streams else ""
    return replace_machines(cluster, prediction.empty_majority, loss)


def only_in_backups(streams: Iterable[StreamKey]) -> str:
    """Return the sentence that only a backup can bring these streams back."""
    return f"{stream_names(streams)} can only come from a backup"


def _newest_first(cluster: Cluster, names: Iterable[str]) -> tuple[str, ...]:
    """Sort nodes by their stores, the newest first: by the meta group's Raft index, then by the last message."""
    stores = {node.name: node.store.value for node in cluster.nodes if isinstance(node.store, Seen)}
    sort_keys = {}
    for name in names:
        store = stores[name]
        meta_index = store.meta.value.index if isinstance(store.meta, Seen) else 0
        last_written_at = max((position.written_at for position in store.positions), default=0.0)
        sort_keys[name] = (-meta_index, -last_written_at, name)
    return tuple(sorted(sort_keys, key=lambda name: sort_keys[name]))


def _outvoted_findings(cluster: Cluster, prediction: Prediction) -> Iterator[Finding]:
    """Yield a finding for each node that is already outvoted: it has messages that the leaders of its streams lack."""
    for name, streams in sorted(prediction.outvoted.items()):
        if has_all_replicated_streams(cluster, name):
            others = tuple(node.name for node in cluster.nodes if node.name != name)
            remedy = copy_storage(cluster, name, others)
        else:
            remedy = Remedy(
                f"Keep a copy of the storage of {name}. Other nodes have streams that {name} does not have, so its "
                "storage cannot replace theirs. Decide for each stream which copy is right",
                (),
            )
        yield node_finding(
            title=f"{name} has the only complete copy of {plural(len(streams), 'stream')}",
            detail=f"{stream_names(streams)} {verb(len(streams), 'is', 'are')} empty or incomplete on the other nodes. "
            f"Do not restart {name}, or it will delete its own messages.",
            nodes=(name,),
            evidence=stream_evidence(name, "JSZ", "the same number of messages on the leader", streams),
            remedies=remedy,
        )


@check(
    "DL003",
    name="last-copy",
    severity=Severity.CRITICAL,
    needs=(Kind.STREAMS, Kind.RUNNING),
    # a server that runs under the name of another one does not serve its copies until it gets its former name again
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
    yield from _unreachable_findings(cluster, prediction, restart_seconds)
    for name, streams in sorted(prediction.emptied.items()):
        if name in prediction.empty_majority or name in prediction.store_changes:
            continue  # DL002 and DL004 report these with their cause
        yield _emptied_disk_finding(cluster, name, streams)
    for name, streams in sorted(prediction.renamed.items()):
        yield _pending_rename_finding(cluster, name, streams)


class _RenamedServer(NamedTuple):
    """A running node, and a server_name that it may have had before."""

    node: str
    former_name: str


def _unreachable_findings(cluster: Cluster, prediction: Prediction, restart_seconds: int) -> Iterator[Finding]:
    """Yield a finding for each group of absent peers with the only copies of some streams.

    If those peers run under new names and no disk has the streams, they are already deleted. One last finding has
    all such streams.
    """
    streams_by_holders = _unreachable_streams(cluster, prediction, restart_seconds)
    renamed = _renamed_servers(cluster, prediction)
    on_any_disk = held_by(cluster, *(node.name for node in cluster.nodes))
    deleted: list[StreamKey] = []
    for holders, streams in sorted(streams_by_holders.items()):
        are_all_renamed = all(holder in renamed for holder in holders)
        if are_all_renamed and on_any_disk.isdisjoint(streams):
            deleted += streams
        else:
            yield _only_copy_finding(cluster, holders, tuple(sorted(streams)), renamed)
    if deleted:
        former_names = {server.node: server.former_name for server in renamed.values()}
        yield _deleted_by_renaming(cluster, former_names, tuple(sorted(deleted)))


def _only_copy_finding(
    cluster: Cluster, holders: tuple[str, ...], streams: tuple[StreamKey, ...], renamed: Mapping[str, _RenamedServer]
) -> Finding:
    """Return the finding that some streams are only on the ``holders``, which are down, removed or renamed.

    If a relevant store was not read, the remedy is to read it. Otherwise it is to replace or start the holders.
    """
    # the disk of a holder may have been replaced; and if one server was renamed, any other may have been too
    is_any_renamed = any(holder in renamed for holder in holders)
    nodes_to_read = [name for name in unread(cluster, Kind.STORE) if name in holders or is_any_renamed]
    if nodes_to_read:
        state = f"{verb(len(streams), 'is', 'are')} placed"
        nodes = tuple(renamed[holder].node if holder in renamed else holder for holder in holders)
        remedies = [find_out(cluster, nodes_to_read, "whether the data is still there")]
    else:
        state = verb(len(streams), "exists", "exist")
        nodes = holders
        remedies = [*_replace_holders(cluster, holders), bring_back(cluster, holders, streams)]
    return node_finding(
        title=f"{plural(len(streams), 'stream')} {state} only on {listing(holders)}",
        detail=f"Do not replace, rename or remove {listing(holders)}: {stream_names(streams)} would be lost.",
        subject=Subject("node", ", ".join(holders)),
        nodes=nodes,
        evidence=stream_evidence(holders[0], "the state of the meta group", "a copy on a running node", streams),
        remedies=remedies,
    )


def _emptied_disk_finding(cluster: Cluster, name: str, streams: tuple[StreamKey, ...]) -> Finding:
    """Return the finding on a stopped node whose disk is empty, and that had the only copies of some streams."""
    return node_finding(
        title=f"{name} had the only copy of {plural(len(streams), 'stream')}, and its disk is now empty",
        detail=f"If {name} starts now, {stream_names(streams)} will be created again without data. "
        "Restore its storage from a backup first.",
        nodes=(name,),
        evidence=stream_evidence(name, node_of(cluster, name).store.where, "the directory of the stream", streams),
        remedies=(
            *replace_machines(cluster, emptied=(name,), loss=only_in_backups(streams)),
            restore_storage(cluster, name),
            _start_without(name, streams),
            restore_from_backup(cluster, streams, lead=f"Last resort, second step, when {name} runs"),
        ),
    )


def _pending_rename_finding(cluster: Cluster, name: str, streams: tuple[StreamKey, ...]) -> Finding:
    """Return the finding on a node whose next start, under a new server_name, deletes the only copies of streams."""
    return node_finding(
        title=f"{name} will start with a new server_name and delete the only copy of {plural(len(streams), 'stream')}",
        detail=f"{stream_names(streams)} {verb(len(streams), 'belongs', 'belong')} to the former server_name. "
        f"Do not start {name} before you restore that name.",
        subject=Subject("setting", f"{name}/server_name"),
        nodes=(name,),
        evidence=stream_evidence(name, node_of(cluster, name).store.where, "assigned to this server name", streams),
        remedies=keep_name(cluster, name),
    )


def _replace_holders(cluster: Cluster, holders: tuple[str, ...]) -> tuple[Remedy, ...]:
    """Return the remedy that replaces lost machines; nothing if the host of one of the ``holders`` may be reachable."""
    for name in holders:
        node = cluster.node(name)
        if node is not None and not is_host_unreachable(cluster, node):
            return ()
    return replace_machines(cluster)


def _renamed_servers(cluster: Cluster, prediction: Prediction) -> dict[str, _RenamedServer]:
    """Return the running servers that may have had another name, by the name of the peer that they were then.

    The candidates for a former name are those in the node's log, and the name of its directory.
    """
    renamed = {}
    for node in cluster.nodes:
        if not node.is_up and not node.has_process:
            continue
        directory_name = (node.directory or "").rpartition("/")[2]
        candidates = {directory_name}
        for log in items_of(node.log):
            candidates.update(log.former_names)
        for name in sorted(candidates - {""}):
            former_peer = peer_id(name)
            if former_peer != prediction.peer(node.name):
                renamed[prediction.peer_name(former_peer)] = _RenamedServer(node=node.name, former_name=name)
    return renamed


def _deleted_by_renaming(cluster: Cluster, former_names: dict[str, str], streams: tuple[StreamKey, ...]) -> Finding:
    """Return the finding that servers deleted streams when they started under new names."""
    nodes = tuple(sorted(former_names))
    return node_finding(
        title=f"{listing(nodes)} deleted {plural(len(streams), 'stream')}, because {verb(len(nodes), 'it', 'they')} "
        f"started with a new server_name",
        detail=f"The meta group knows {verb(len(nodes), 'this server', 'these servers')} as "
        f"{listing([former_names[node] for node in nodes])}. "
        "A server with a new name deletes its copies of all streams. "
        f"{stream_names(streams)} {verb(len(streams), 'is', 'are')} only in your backups.",
        subject=Subject("cluster", "server_name"),
        nodes=nodes,
        evidence=stream_evidence(nodes[0], "the state of the meta group", "a copy on a running node", streams),
        remedies=(
            restore_named_storage(cluster, former_names),
            restore_from_backup(
                cluster,
                streams,
                lead="Last resort, if the streams are empty under the former server_name",
            ),
        ),
    )


def _start_without(name: str, streams: tuple[StreamKey, ...]) -> Remedy:
    """Return the last resort for a node whose disk is permanently lost: start it without the data of its streams.

    Until then, the cluster lacks that node.
    """
    return Remedy(
        f"Last resort, if no copy of that disk exists: Start {name}. The data of {stream_names(streams)} is then lost",
        on_each((name,), PREPARED_START),
        Risk.DESTRUCTIVE,
    )


def _unreachable_streams(
    cluster: Cluster, prediction: Prediction, restart_seconds: int
) -> dict[tuple[str, ...], list[StreamKey]]:
    """Return the streams whose whole copies are all on nodes that are down or no longer configured, by these nodes."""
    configured_peers = {prediction.peer(node.name) for node in cluster.nodes}
    # a node that is known by its address alone may be any peer
    are_all_names_known = all(isinstance(node.server_name, Seen) for node in cluster.nodes)
    down_nodes = {prediction.peer(node.name): node.name for node in cluster.nodes if node.is_down}
    # these peers are expected to return with their streams
    is_cluster_stopped = not any(node.is_up for node in cluster.nodes)
    returning_peers = {
        peer
        for peer, name in down_nodes.items()
        if prediction.is_restarting(name, restart_seconds) or is_cluster_stopped
    }
    # a pending rename has a separate finding
    streams_of_renamed = set(chain.from_iterable(prediction.renamed.values()))

    def is_unreachable(peer: str) -> bool:
        is_removed = are_all_names_known and peer not in configured_peers
        return is_removed or peer in down_nodes

    streams_by_holders: dict[tuple[str, ...], list[StreamKey]] = {}
    for key, peers in prediction.copies.items():
        if not peers or not all(is_unreachable(peer) for peer in peers):
            continue
        if peers <= returning_peers or key in streams_of_renamed:
            continue
        holders = tuple(sorted(down_nodes.get(peer) or prediction.peer_name(peer) for peer in peers))
        streams_by_holders.setdefault(holders, []).append(key)
    return streams_by_holders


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
    used_stores = tuple(dict.fromkeys(used for used, _ in changes.values()))
    yield node_finding(
        title=f"{listing(names)} will start with a different store: store_dir was changed or replaced",
        detail=f"{verb(len(names), 'Its', 'Their')} streams are in {listing(used_stores)}, and the "
        f"{verb(len(names), 'server', 'servers')} would not load them. "
        f"Do not restart {listing(names)} before you move the {verb(len(used_stores), 'directory', 'directories')}.",
        subject=Subject("setting", "jetstream.store_dir"),
        evidence=(EvidenceEntry(name, node_of(cluster, name).nats_config.where, *changes[name]) for name in names),
        remedies=_store_change_remedy(cluster, changes),
    )


def _store_change_remedy(cluster: Cluster, changes: Mapping[str, tuple[str, str]]) -> Remedy:
    """Return the remedy that corrects a misspelt store_dir of a single node, or else moves the stores.

    ``changes`` has the path of the store in use and the configured one, by node.
    """
    names = sorted(changes)
    if len(names) == 1:
        used_store, _ = changes[names[0]]
        intended = intended_store_dir(cluster, node_of(cluster, names[0]))
        if intended and _is_store_of(intended, used_store):
            return set_key(names, "jetstream.store_dir", intended)
    return move_store((name, *changes[name]) for name in names)


def _is_store_of(store_dir: str, store: str) -> bool:
    """Tell whether the path ``store`` is the jetstream directory in ``store_dir``, which may be a relative path."""
    directory = store_dir.removeprefix("./").strip("/")
    return f"/{store}".endswith(f"/{directory}/jetstream")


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
    former_stores = {}
    for name, (store, streams) in prediction.unused.items():
        # DL004 reports a change that is still pending
        if name not in prediction.store_changes:
            former_stores[name] = FormerStore(store.path, streams)
    # only nats.config or the server shows which store is in use
    with_unknown_store = set(unread(cluster, Kind.NATS_CONFIG)) & set(unread(cluster, Kind.JETSTREAM))
    for name in with_unknown_store & former_stores.keys():
        yield from gaps_in(name, node_of(cluster, name).nats_config)
        del former_stores[name]
    if former_stores:
        yield _unused_store_finding(cluster, former_stores)
        return
    for node in cluster.nodes:
        finding = _misspelt_store_finding(cluster, node)
        if finding is not None:
            yield finding


def _unused_store_finding(cluster: Cluster, former_stores: Mapping[str, FormerStore]) -> Finding:
    """Return the finding that streams are in former stores, given by node, which no server uses."""
    names = tuple(sorted(former_stores))
    streams = distinct_streams(store.streams for store in former_stores.values())
    paths = tuple(dict.fromkeys(store.path for store in former_stores.values()))
    evidence: list[EvidenceEntry] = []
    for name in names:
        store = former_stores[name]
        evidence += stream_evidence(name, store.path, "used by a server", store.streams)
    return node_finding(
        title=f"{plural(len(streams), 'stream')} on {listing(names)} {verb(len(streams), 'is', 'are')} in a store "
        "that no server uses",
        detail=f"{stream_names(streams)} {verb(len(streams), 'is', 'are')} still in {listing(paths)}, but the servers "
        f"started with another store_dir. Do not delete {verb(len(paths), 'this directory', 'these directories')}.",
        subject=Subject("cluster", "store_dir"),
        nodes=names,
        evidence=evidence[:MAX_EVIDENCE],
        remedies=_unused_store_remedies(cluster, former_stores),
    )


def _unused_store_remedies(cluster: Cluster, former_stores: Mapping[str, FormerStore]) -> tuple[Remedy, ...]:
    """Return the remedy for former stores. If a running node's store or nats.config is unread, ask for that first."""
    read_stores = read_first(cluster, Kind.STORE, "which nodes have changed their store")
    if read_stores:
        return read_stores
    read_configs = read_first(cluster, Kind.NATS_CONFIG, "which store is in use")
    if read_configs:
        return read_configs
    return (use_former_store(cluster, former_stores),)


def _misspelt_store_finding(cluster: Cluster, node: Node) -> Finding | None:
    """Return a warning if a running node has filled a new store because its store_dir is misspelt; else ``None``."""
    intended = intended_store_dir(cluster, node)
    if not intended or not node.is_up:
        return None
    if not isinstance(node.store, Seen) or not items_of(node.stream_directories):
        return None
    store = node.store.value
    former_paths = [unused.path for unused in store.unused if _is_store_of(intended, unused.path)]
    if not former_paths:
        return None
    former = former_paths[0]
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
    running = [node.name for node in cluster.nodes if node.is_up]
    if len(running) >= cluster.majority:
        return
    stores = {node.name: node.store.value for node in cluster.nodes if isinstance(node.store, Seen)}
    newer_copies: dict[str, dict[StreamKey, _NewerCopy]] = {}
    for copy in (*_later_streams(cluster, stores), *_later_messages(cluster, stores, seconds_apart)):
        # the data of a running server is safe, because it votes in the next election
        if copy.node not in running:
            newer_copies.setdefault(copy.node, {})[copy.stream] = copy
    if not newer_copies:
        return

    newest_node = max(newer_copies, key=lambda name: (len(newer_copies[name]), name))
    others = tuple(name for name in sorted(stores) if name != newest_node)
    streams = sorted(newer_copies[newest_node])
    evidence: list[EvidenceEntry] = []
    for key in streams[:MAX_EVIDENCE]:
        evidence += newer_copies[newest_node][key].evidence
    if can_replace_others(cluster, newest_node):
        remedy = copy_storage(cluster, newest_node, others)
    else:
        remedy = start_in_order(cluster, _newest_first(cluster, stores))
    yield node_finding(
        title=f"The stores are from different times: the newest data is only on {newest_node}",
        detail=f"Do not start the nodes yet. {listing(others)} would outvote {newest_node}, "
        f"and its newest messages of {stream_names(streams)} would be deleted.",
        subject=Subject("cluster", "storage"),
        nodes=(newest_node,),
        evidence=evidence,
        remedies=remedy,
    )


class _NewerCopy(NamedTuple):
    """A node's copy of a stream, with data that the majority lacks."""

    node: str
    stream: StreamKey
    evidence: tuple[EvidenceEntry, ...]


def _later_messages(cluster: Cluster, stores: Mapping[str, Store], seconds_apart: float) -> Iterator[_NewerCopy]:
    """Yield the newest copy of each stream whose last message a majority of the replicas has never received."""
    for key, positions in _positions_by_stream(stores).items():
        stream = cluster.stream(key.account, key.name)
        replicas = stream.config.num_replicas if stream is not None else len(positions)
        newest_node = max(positions, key=lambda name: (positions[name].last_sequence, positions[name].written_at))
        newest = positions[newest_node]
        # if acknowledgements remove messages, the last one on a disk need not be the last one that arrived
        keeps_messages = stream is not None and not retention.removes_acknowledged(stream.config)
        lacking = [
            copy
            for copy in positions.values()
            if _lacks_newest(copy, newest, seconds_apart, keeps_messages=keeps_messages)
        ]
        does_majority_lack = 2 * len(lacking) > replicas
        if replicas > 1 and does_majority_lack:
            expected = f"{key.name} up to {newest.last_sequence}"
            evidence = tuple(
                EvidenceEntry(name, stores[name].path, expected, f"up to {positions[name].last_sequence}")
                for name in sorted(positions)
            )
            yield _NewerCopy(newest_node, key, evidence)


def _positions_by_stream(stores: Mapping[str, Store]) -> dict[StreamKey, dict[str, Position]]:
    """Return the position of the last message in each store, by stream and then by node."""
    positions: dict[StreamKey, dict[str, Position]] = {}
    for name, store in stores.items():
        for position in store.positions:
            key = StreamKey(position.account, position.stream)
            positions.setdefault(key, {})[name] = position
    return positions


def _lacks_newest(copy: Position, newest: Position, seconds_apart: float, *, keeps_messages: bool) -> bool:
    """Tell whether a replica has the newest message neither in its store nor in its Raft log.

    A shorter copy counts if its last message is more than ``seconds_apart`` older. In a stream that keeps acknowledged
    messages, it also counts if its Raft log ends before the newest message was written.
    """
    if copy.last_sequence >= newest.last_sequence:
        return False
    is_much_older = copy.last_sequence > 0 and newest.written_at - copy.written_at > seconds_apart
    if is_much_older:
        return True
    if not keeps_messages or copy.logged_at is None:
        return False
    return copy.logged_at < newest.written_at - _CLOCK_SKEW_SECONDS


def _later_streams(cluster: Cluster, stores: Mapping[str, Store]) -> Iterator[_NewerCopy]:
    """Yield the copies of streams that were created after the newest state of the meta group that a majority has."""
    meta_states = {name: store.meta.value for name, store in stores.items() if isinstance(store.meta, Seen)}
    system_accounts = {state.system_account for state in meta_states.values()}
    if len(system_accounts) != 1:
        return
    newest_first = sorted(meta_states, key=lambda name: -meta_states[name].index)
    newest_state = meta_states[newest_first[0]]
    quorum = newest_state.size // 2 + 1
    if len(newest_first) < quorum:
        return
    newer_minority = newest_first[: quorum - 1]
    older_nodes = newest_first[quorum - 1 :]
    majority_state = meta_states[older_nodes[0]]
    if majority_state.assignments is None:
        return
    later_streams = {StreamKey(assigned.account, assigned.stream) for assigned in newest_state.assignments or ()}
    later_streams -= {StreamKey(assigned.account, assigned.stream) for assigned in majority_state.assignments}
    for name in newer_minority:
        # a server creates the directory only after a majority has stored the assignment
        for key in later_streams & held_by(cluster, name):
            expected = f"{key.name} is known, as on {name}"
            evidence = tuple(
                EvidenceEntry(other, stores[other].path, expected, "not known yet") for other in older_nodes
            )
            yield _NewerCopy(name, key, evidence)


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
    events: list[tuple[str, LogEvent]] = []
    for name, node_logs in sorted(logs.items()):
        for log in node_logs.value:
            deletions = _deletions(node_of(cluster, name), log)
            events += [(name, event) for event in deletions if logged_stream(event.about) not in existing]
    if not events:
        return
    nodes = tuple(dict.fromkeys(name for name, _ in events))
    deleted = {event.about for _, event in events}
    names = stream_names(sorted(logged_stream(label) for label in deleted))
    yield node_finding(
        title=f"{listing(nodes)} deleted {_count_deleted(deleted)} that the new meta group did not know",
        detail=f"{names} {verb(len(deleted), 'is', 'are')} lost there. Look for a copy before you create anything "
        "again. It can be in a backup, in a disk snapshot, or on a node that has not started since.",
        subject=Subject("cluster", "deleted streams"),
        nodes=nodes,
        evidence=logged_lines(events[:MAX_EVIDENCE], "the stream is kept"),
        remedies=_deleted_remedies(cluster, deleted),
    )


def _count_deleted(deleted: set[str]) -> str:
    """Return a text such as "2 streams and 1 durable consumer".

    ``deleted`` are labels from a log: ``ACCOUNT > STREAM`` or ``ACCOUNT > STREAM > CONSUMER``.
    """
    consumers = {label for label in deleted if label.count(" > ") > 1}
    streams = deleted - consumers
    counts = []
    if streams:
        counts.append(plural(len(streams), "stream"))
    if consumers:
        counts.append(plural(len(consumers), "durable consumer"))
    return " and ".join(counts)


def _deletions(node: Node, log: Log) -> Iterator[LogEvent]:
    """Yield the events of a log about streams and consumers that a new meta group may have deleted.

    These are the logged deletions, and the streams created while the node ran alone, which a server can delete
    silently. The caller drops those that still exist, so the latter count only if all stream directories were read.
    """
    logged_deletions = {}
    for event in log.events:
        if event.kind is LogKind.STREAM_DELETED and event.peer == NEW_META_GROUP:
            logged_deletions[event.about] = event
    yield from logged_deletions.values()
    if isinstance(node.stream_directories, Seen) and node.stream_directories.lacking is None:
        yield from (event for event in log.made_alone if event.about not in logged_deletions)


def _deleted_remedies(cluster: Cluster, deleted: set[str]) -> tuple[Remedy, ...]:
    """Return the remedies that search for copies and restore a backup. The restore comes first if a backup is known.

    ``deleted`` are labels from a log: ``ACCOUNT > STREAM`` or ``ACCOUNT > STREAM > CONSUMER``.
    """
    search = _find_copies(cluster, {logged_stream(label).account for label in deleted})
    streams = {logged_stream(label) for label in deleted if label.count(" > ") == 1}
    if not streams:
        return (search,)
    restore = restore_from_backup(cluster, streams)
    return (restore, search) if is_saved(cluster, streams) else (search, restore)


def _find_copies(cluster: Cluster, accounts: Iterable[str]) -> Remedy:
    """Return the remedy that searches all nodes for stream directories of some accounts. It changes nothing."""
    searches = []
    for account in sorted(accounts)[:_MAX_ACCOUNTS]:
        command = ("find", "/", "-type", "d", "-path", f"*/{account}/streams/*", "-prune")
        searches.append(Inspect(command, as_root=True, is_inside=True))
    return Remedy(
        "Find other copies of the streams on each node, such as a backup or an older store",
        on_each((node.name for node in cluster.nodes), *searches),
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
        jetstream = node.jetstream
        directories = node.stream_directories
        if isinstance(jetstream, Missing) or isinstance(directories, Missing) or jetstream.lacking is not None:
            continue
        is_standalone = jetstream.value.enabled and jetstream.value.meta is None
        if not is_standalone or will_be_clustered(node, cluster):
            continue
        served = {StreamKey(state.account, state.config.name) for state in jetstream.value.streams}
        unserved = tuple(sorted(stored_replicas((node,)).keys() - served))
        if unserved:
            yield node_finding(
                title=f"{node.name} runs without its cluster, and does not serve "
                f"{plural(len(unserved), 'replicated stream')}",
                detail=f"{stream_names(unserved)} {verb(len(unserved), 'is', 'are')} still on its disk. "
                f"Do not create streams on {node.name}: "
                "the server deletes them within 30 s after it joins the cluster again.",
                evidence=stream_evidence(node.name, directories.where, "served by the cluster", unserved),
                remedies=rejoin(node),
            )


def stream_names(streams: Iterable[StreamKey]) -> str:
    """List the first few distinct names of some streams, for a sentence."""
    return listing(dict.fromkeys(key.name for key in streams), most=5)


def stream_evidence(node: str, where: str, expected: str, streams: tuple[StreamKey, ...]) -> tuple[EvidenceEntry, ...]:
    """Return an evidence entry for each stream on a node, sorted and limited to ``MAX_EVIDENCE``."""
    return tuple(
        EvidenceEntry(node, where, expected, f"{key.name} of account {key.account}")
        for key in sorted(streams)[:MAX_EVIDENCE]
    )


def distinct_streams(groups: Iterable[Iterable[StreamKey]]) -> tuple[StreamKey, ...]:
    """Return the streams of all groups, sorted and without duplicates."""
    return tuple(sorted(set(chain.from_iterable(groups))))
