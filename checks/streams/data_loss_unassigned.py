"""Streams that the meta group does not know, and that a server will delete or has deleted (DL001, DL006, DL007)."""

from __future__ import annotations

from collections.abc import Mapping
from itertools import chain

from msgspec.structs import replace
from symphony_doctor.api import (
    NEW_META_GROUP,
    ClaimKind,
    Cluster,
    DamagedFiles,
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
    Missing,
    Node,
    Prediction,
    Remedy,
    RequestEffect,
    Seen,
    Severity,
    StreamKey,
    Subject,
    check,
    former_system_account,
    on_each,
    plural,
    will_be_clustered,
)
from symphony_doctor.internal_api import (
    DataIdentity,
    changes_system_account,
    gaps_of,
    held_by,
    is_unformed,
    items_of,
    meta_leader,
    node_finding,
    node_of,
    reported_streams,
    require,
    stored_replicated_streams,
)

from ..common.causes import on_same_node
from ..common.ongoing_complaints import logged_lines
from ..common.streams import logged_stream
from ..common.unread import find_out, unread
from ..common.wording import listing, verb
from ..remedies.adoption import adopt, prepare_start
from ..remedies.backups import back_up_and_restore
from ..remedies.identities import (
    choice_of_data,
    join_arguments,
    keep_one,
    nodes_to_keep_and_foreign,
    share_identity,
    source_of,
)
from ..remedies.replaced_identity import move_meta_group, restore_identity
from ..remedies.restoring import is_saved, restore_from_backup
from ..remedies.settings import rejoin, restore_in_file
from .data_loss_restore_points import lost_streams
from .data_loss_wording import MAX_EVIDENCE, claim_on, distinct_streams, stream_evidence, stream_names

_MAX_ACCOUNTS = 5
"""Accounts whose directories are searched for."""


@check(
    "DL001",
    name="standalone-streams",
    severity=Severity.CRITICAL,
    needs=(Kind.STORE, Kind.STREAM_DIRECTORIES),
    explained_by=on_same_node("ID008", "ID009"),
    protects_data=True,
    affects_requests=RequestEffect.LIKELY,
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

    By hand: stop the node, and let `symphony-doctor fix` keep the streams in a restore point and restore them. Or start
    it alone, without its cluster block, and back up every account. Then start the cluster with empty stores and restore
    the streams. That does not work for streams with several replicas, which such a server does not load. To turn a
    single instance into a cluster, use `symphony-doctor join`. If the nodes have different identities, choose the node
    whose data stays, and name it first. The data of the others is moved aside.

    Verify: `nats server report jetstream` lists the streams, and they have replicas on all nodes.
    """
    yield from gaps_of(cluster, Kind.STORE, Kind.STREAM_DIRECTORIES)
    unassigned_by_node = Prediction(cluster).unassigned
    if not unassigned_by_node:
        return
    names = tuple(sorted(unassigned_by_node))
    streams = distinct_streams(unassigned_by_node.values())
    # if the nodes have different NATS operators: the nodes whose operator the cluster keeps, and the other nodes
    main_nodes, foreign_nodes = nodes_to_keep_and_foreign(cluster)
    has_mixed_identities = any(name in main_nodes for name in names) and any(name in foreign_nodes for name in names)
    detail = _deletion_warning(cluster, names, streams)
    if has_mixed_identities:
        detail += " These nodes have different identities, so their data cannot be merged."
    evidence: list[EvidenceEntry] = []
    for name in names:
        evidence += stream_evidence(
            name, node_of(cluster, name).store.where, "assigned by the meta group", unassigned_by_node[name]
        )
    finding = node_finding(
        title=f"{plural(len(streams), 'stream')} on {listing(names)} will be deleted: the meta group does not know "
        f"{verb(len(streams), 'it', 'them')}",
        detail=detail,
        subject=Subject("node", ", ".join(names)),
        nodes=names,
        evidence=evidence[:MAX_EVIDENCE],
        remedies=_saving_remedies(cluster, names, streams, main_nodes, foreign_nodes),
        decision=choice_of_data(cluster, names) if has_mixed_identities else "",
    )
    if is_unformed(cluster):
        # it then stands for all that the cluster still lacks: see ``UNFORMED``
        finding = replace(finding, subject=Subject("cluster", "streams"), former_subjects=(finding.subject,))
    nodes_to_read = _nodes_to_read(cluster, names, streams)
    if nodes_to_read:
        # files that were not read could show that the streams are safe, so claim less and ask for them
        finding = replace(
            finding,
            title=f"{plural(len(streams), 'stream')} on {listing(names)} may be deleted at the next start",
            detail=f"No meta group is known to have {stream_names(streams)}. "
            f"Do not start or restart {listing(names)} yet.",
            remedies=(find_out(cluster, nodes_to_read, "whether the streams are at risk"),),
        )
    elif not _has_read_jwt(cluster, {key.account for key in streams}):
        # only their JWTs tell these streams from those of a replaced identity, which need another repair
        question = "whether the account JWTs of these streams fit the present identity"
        finding = replace(finding, remedies=(find_out(cluster, names, question),))
    yield finding


def _has_read_jwt(cluster: Cluster, accounts: set[str]) -> bool:
    files = chain.from_iterable(items_of(node.account_files) for node in cluster.nodes)
    return any(map(cluster.account, accounts)) or any(file.account in accounts and not file.is_unread for file in files)


def _deletion_warning(cluster: Cluster, names: tuple[str, ...], streams: tuple[StreamKey, ...]) -> str:
    """Describe when some nodes will delete their unassigned streams, and how the operator prevents that."""
    # a server whose nats.config has a new system account still runs with the meta group that knows the streams
    nodes = [node_of(cluster, name) for name in names]
    with_meta_leader = [node.name for node in nodes if meta_leader(node) and not changes_system_account(node)]
    if with_meta_leader:
        when = "within 30 s after the start, or at the next restart"
        advice = (
            f"Stop {listing(with_meta_leader)} now. "
            f"Do not start {verb(len(with_meta_leader), 'it', 'them')} before the streams are saved."
        )
    else:
        when = "within 30 s after the next start, once there is a meta leader"
        start = "restart" if all(node.is_up for node in nodes) else "start"
        advice = f"Do not {start} {listing(names)} before the streams are saved."
    return f"The {verb(len(names), 'server', 'servers')} will delete {stream_names(streams)} {when}. {advice}"


def _nodes_to_read(cluster: Cluster, names: tuple[str, ...], streams: tuple[StreamKey, ...]) -> tuple[str, ...]:
    """Return the unread nodes whose files could show that the unassigned ``streams`` on ``names`` are safe.

    Return none if one of the nodes ``names`` has a meta leader, because the assignments are then certain. Otherwise an
    unread store may have the assignments, or unread account JWTs may show that the server ignores the streams.
    """
    if any(meta_leader(node_of(cluster, name)) for name in names):
        return ()
    # only a meta group creates replicated streams. If no store that was read has its state, an unread one may have it
    are_assignments_unknown = Prediction(cluster).assignments is None
    if are_assignments_unknown or (_is_any_replicated(cluster, streams) and not _has_stored_assignments(cluster)):
        return unread(cluster, Kind.STORE)
    is_any_account_known = any(cluster.account(key.account) for key in streams)
    if is_any_account_known:
        return ()
    # a server keeps the streams of an account that it does not know
    return tuple(name for name in unread(cluster, Kind.ACCOUNTS) if name in names)


def _has_stored_assignments(cluster: Cluster) -> bool:
    """Tell whether any store that was read contains a state of the meta group with stream assignments."""
    meta_states = (node.store.value.meta for node in cluster.nodes if isinstance(node.store, Seen))
    return any(isinstance(meta, Seen) and meta.value.assignments for meta in meta_states)


def _is_any_replicated(cluster: Cluster, streams: tuple[StreamKey, ...]) -> bool:
    """Tell whether any of these streams has several replicas, according to its configuration on a disk."""
    replicated = stored_replicated_streams(cluster.nodes)
    return any(key in replicated for key in streams)


def _saving_remedies(
    cluster: Cluster,
    names: tuple[str, ...],
    streams: tuple[StreamKey, ...],
    main_nodes: tuple[str, ...],
    foreign_nodes: tuple[str, ...],
) -> tuple[Remedy, ...]:
    """Choose the procedure that saves the ``streams`` on the nodes ``names``, which the meta group does not know.

    If the nodes have different NATS operators, the cluster keeps the operator of ``main_nodes``. The accounts of
    ``foreign_nodes`` will then not exist. Both are empty if all nodes agree.

    A changed system_account is repaired before anything else. If only foreign nodes have the streams, they get the
    identity of the main nodes. If both kinds of node have streams, `join` keeps the data of the main node, where
    that is possible. Otherwise the streams are copied, and then restored into the cluster. A cluster is new if its
    meta group has no streams assigned yet.
    """
    system_account_remedies = _system_account_remedies(cluster, names)
    if system_account_remedies:
        return system_account_remedies
    is_new_cluster = not Prediction(cluster).assignments
    main_nodes_with_streams, foreign_nodes_with_streams = _split_main_and_foreign(names, foreign_nodes)
    if not main_nodes_with_streams:
        return (share_identity(cluster, main_nodes, foreign_nodes),)
    if foreign_nodes_with_streams:
        join = _join_to_only_main_node(cluster, main_nodes, main_nodes_with_streams, foreign_nodes_with_streams)
        if join is not None:
            return (join,)
        if is_new_cluster:
            # the accounts of the foreign nodes will not exist, so save only the streams of the main nodes
            on_main_nodes = held_by(cluster, *main_nodes_with_streams)
            main_streams = tuple(key for key in streams if key in on_main_nodes)
            return _copy_and_restore(cluster, main_nodes_with_streams, main_streams, foreign_nodes, is_new_cluster=True)
    return _copy_and_restore(cluster, names, streams, foreign_nodes, is_new_cluster=is_new_cluster)


def _split_main_and_foreign(
    names: tuple[str, ...], foreign_nodes: tuple[str, ...]
) -> tuple[tuple[str, ...], tuple[str, ...]]:
    """Split node names into those with the operator that the cluster keeps, and those among ``foreign_nodes``."""
    main_names = tuple(name for name in names if name not in foreign_nodes)
    foreign_names = tuple(name for name in names if name in foreign_nodes)
    return main_names, foreign_names


def _copy_and_restore(
    cluster: Cluster,
    names: tuple[str, ...],
    streams: tuple[StreamKey, ...],
    foreign_nodes: tuple[str, ...],
    *,
    is_new_cluster: bool,
) -> tuple[Remedy, ...]:
    """Return the remedies that copy the unassigned ``streams`` on the nodes ``names``, and restore them afterwards.

    There are two ways. With ``adopt``, `fix` keeps the files of the streams. With a backup, the operator follows
    printed steps that start the server alone. If a node would not start with JetStream, its nats.config comes first.

    ``foreign_nodes`` have another NATS operator than the cluster. A new cluster is one without any streams.
    """
    config_correction = prepare_start(cluster, names)
    if config_correction:
        return (config_correction,)
    if _is_any_replicated(cluster, streams):
        # a server that runs alone does not load replicated streams, so it cannot back them up
        return (adopt(names, streams),)
    backup = _backup_remedy(cluster, names, streams, is_new_cluster=is_new_cluster)
    if backup.action:
        return (backup,)  # `fix` can execute this remedy through `join`, so `adopt` is not needed
    if foreign_nodes:
        return (backup,)  # only the printed steps also give the foreign nodes the cluster's identity
    return (adopt(names, streams), backup)


def _join_to_only_main_node(
    cluster: Cluster,
    main_nodes: tuple[str, ...],
    main_nodes_with_streams: tuple[str, ...],
    foreign_nodes_with_streams: tuple[str, ...],
) -> Remedy | None:
    """Return the remedy that keeps the data of one node, the primary, and joins the other nodes to it.

    Main nodes have the NATS operator that the cluster keeps, and foreign nodes have another. Return ``None`` if
    several main nodes have streams, if the primary cannot run safely, or if `join` cannot be given all nodes.
    """
    primary = source_of(cluster, main_nodes_with_streams)
    # join needs the primary running; started beside another main node, it would get a leader and delete its streams
    can_primary_run = len(main_nodes) == 1 or any(node.is_up for node in cluster.nodes if node.name == primary)
    if len(main_nodes_with_streams) != 1 or not can_primary_run:
        return None
    directories = join_arguments(cluster, primary)
    if directories is None:
        return None
    return keep_one(cluster, primary, foreign_nodes_with_streams, directories)


def _system_account_remedies(cluster: Cluster, names: tuple[str, ...]) -> tuple[Remedy, ...]:
    """Return the remedies for the nodes among ``names`` whose system_account was changed; nothing if there are none.

    If their files have the identity of another cluster, the files are restored. Otherwise the meta group is moved to
    the new account if that is possible, or else the former account is set again.
    """
    # compares the identity in each node's files with the one that its stored data belongs to
    identity = DataIdentity(cluster)
    if not identity.foreign_files.keys().isdisjoint(names):
        return restore_identity(cluster, identity)
    changed = [node for node in cluster.nodes if node.name in names and former_system_account(node)]
    if not changed:
        return ()
    move = move_meta_group(cluster, identity, tuple(node.name for node in changed))
    if move:
        return (move,)
    former_account = former_system_account(changed[0]) or ""
    return (restore_in_file(changed[0], "system_account", former_account),)


def _backup_remedy(
    cluster: Cluster, names: tuple[str, ...], streams: tuple[StreamKey, ...], *, is_new_cluster: bool
) -> Remedy:
    """Return the remedy that backs up streams on the nodes that have them, and restores them into the cluster.

    ``names`` are these nodes. ``is_new_cluster`` means that the meta group has no streams yet.
    """
    streams_by_node = _streams_on_each_disk(cluster, names, streams)
    # the node with the most streams comes first. If two nodes have equally long copies, the first one's is restored
    source_nodes = sorted(streams_by_node, key=lambda name: (-len(streams_by_node[name]), name))
    remedy = back_up_and_restore(cluster, {name: streams_by_node[name] for name in source_nodes}, is_new=is_new_cluster)
    is_instance_becoming_cluster = is_new_cluster and len(source_nodes) == 1 and cluster.size > 1
    if is_instance_becoming_cluster:
        # the doctor can do it without a backup, as `symphony-doctor join` does
        return replace(remedy, action="cluster.join", parameters=(("primary", source_nodes[0]),))
    return remedy


def _streams_on_each_disk(
    cluster: Cluster, names: tuple[str, ...], streams: tuple[StreamKey, ...]
) -> dict[str, tuple[StreamKey, ...]]:
    """Return which of ``streams`` each of the nodes ``names`` stores. A node that stores none is left out."""
    streams_by_node = {}
    for name in names:
        on_disk = held_by(cluster, name)
        node_streams = tuple(key for key in streams if key in on_disk)
        if node_streams:
            streams_by_node[name] = node_streams
    return streams_by_node


@check(
    "DL006",
    name="streams-deleted",
    severity=Severity.ERROR,
    needs=(Kind.LOG,),
    protects_data=True,
    affects_requests=RequestEffect.LIKELY,
)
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
    node_events = _unrecovered_deletions(cluster, logs)
    if not node_events:
        return
    nodes = tuple(dict.fromkeys(name for name, _ in node_events))
    deleted = {event.about for _, event in node_events}  # labels from the log: ACCOUNT > STREAM [> CONSUMER]
    names = stream_names(sorted(logged_stream(label) for label in deleted))
    yield node_finding(
        title=f"{listing(nodes)} deleted {_count_deleted(deleted)} that the new meta group did not know",
        detail=f"{names} {verb(len(deleted), 'is', 'are')} gone from that store. Look for a copy before you create "
        "anything again. It can be in a backup, in a disk snapshot, or on a node that has not started since.",
        subject=Subject("cluster", "deleted streams"),
        nodes=nodes,
        evidence=logged_lines(node_events[:MAX_EVIDENCE], "the stream is kept"),
        remedies=_deleted_remedies(cluster, deleted),
    )


def _unrecovered_deletions(cluster: Cluster, logs: Mapping[str, Seen[tuple[Log, ...]]]) -> list[tuple[str, LogEvent]]:
    """Return the deletions of streams and consumers that the logs show, each with the name of its node.

    Streams that exist again are left out. So are those of which the doctor has a copy, because DL009 reports them.
    """
    not_reported = {StreamKey(stream.account, stream.name) for stream in cluster.streams}
    not_reported.update(distinct_streams(lost_streams(cluster).values()))
    node_events: list[tuple[str, LogEvent]] = []
    for name, node_logs in sorted(logs.items()):
        for log in node_logs.value:
            deletions = _deletions(node_of(cluster, name), log)
            node_events += [(name, event) for event in deletions if logged_stream(event.about) not in not_reported]
    return node_events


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
        # for a deletion, the log parser uses `peer` to mark that the meta group was new
        if event.kind is LogKind.STREAM_DELETED and event.peer == NEW_META_GROUP:
            # `about` names the stream or consumer, so each is reported once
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
    affects_requests=RequestEffect.LIKELY,
    from_damaged_files=DamagedFiles.SETTINGS,
)
def runs_alone(cluster: Cluster) -> Iterator[Finding | Gap]:
    """A node of a cluster runs without its cluster: it does not serve its replicated streams.

    What it means: a server without a cluster block does not load streams with several replicas (error 10074). They are
    still on its disk. Streams that clients create now are unknown to the meta group. The server deletes them within 30
    seconds after it has joined the cluster again.

    How it is seen: the server reports no meta group, or its greeting names no cluster. Its store has streams with
    several replicas that it does not list.

    What else it could be: a cluster was reduced to one node before all streams were scaled to 1 replica. The repair is
    the same: start the cluster again, and scale them.

    By hand: restore the cluster block of the node. Run the doctor before you restart it: DL001 then names the
    streams that were created meanwhile, and has the steps that keep them.

    Verify: `nats server report jetstream` lists the node, and `nats stream ls -a` lists all streams.
    """
    yield from gaps_of(cluster, Kind.JETSTREAM, Kind.STREAM_DIRECTORIES)
    for node in cluster.nodes:
        directories = node.stream_directories
        # once nats.config has its cluster block again, DL001 reports the streams that the restart endangers
        if isinstance(directories, Missing) or not _runs_standalone(node) or will_be_clustered(node, cluster):
            continue
        served = {StreamKey(state.account, state.config.name) for state in reported_streams(node)}
        unserved = tuple(sorted(stored_replicated_streams((node,)).keys() - served))
        if unserved:
            yield node_finding(
                title=f"{node.name} runs without its cluster, and does not serve "
                f"{plural(len(unserved), 'replicated stream')}",
                detail=f"{stream_names(unserved)} {verb(len(unserved), 'is', 'are')} still on its disk. "
                f"Do not create streams on {node.name}: "
                "the server deletes them within 30 s after it joins the cluster again.",
                evidence=stream_evidence(node.name, directories.where, "served by the cluster", unserved),
                remedies=rejoin(node),
                claims=(claim_on(ClaimKind.WRITE_FAILS, unserved, (node.name,)),),
            )


def _runs_standalone(node: Node) -> bool:
    """Tell whether a server runs JetStream without a cluster, by its complete report or else by its greeting."""
    if isinstance(node.jetstream, Seen):
        jetstream = node.jetstream.value
        return node.jetstream.lacking is None and jetstream.enabled and jetstream.meta is None
    return isinstance(node.greeting, Seen) and node.greeting.value.jetstream and not node.greeting.value.cluster
