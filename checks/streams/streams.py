"""Streams: enough replicas, and a directory for each."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection
from itertools import chain
from typing import NamedTuple

from msgspec.structs import replace
from symphony_doctor.api import (
    Claim,
    ClaimKind,
    Cluster,
    EvidenceEntry,
    Finding,
    Gap,
    Iterable,
    Iterator,
    Kind,
    Node,
    Prediction,
    PreflightVerdict,
    Remedy,
    RequestEffect,
    Risk,
    Seen,
    Severity,
    Stream,
    StreamKey,
    check,
    known,
    plural,
    preflight_scaling,
    replicas_wanted,
    unlisted_accounts,
)
from symphony_doctor.internal_api import (
    NODE_DOWN,
    Blocker,
    StoreDamages,
    about_members,
    denied_data,
    gaps_of,
    is_absent,
    is_new,
    node_finding,
    node_of,
    one_sample,
    read_at,
    rebuild,
    retention,
    with_blocker,
    with_precondition,
)

from ..common.causes import (
    AT_RISK,
    DIVIDED,
    DOWN,
    EXPIRED,
    ISOLATED,
    STORE_OUTDATED,
    STORED,
    UNCHANGEABLE,
    anywhere,
    of_same_account,
    of_same_subject,
    of_subject_on_node,
)
from ..common.streams import PAIR, TWO_REPLICAS, members_of, subject_of
from ..common.unread import find_out
from ..common.wording import account_text, by_server_name, listing, short_key, verb
from ..remedies.backups import back_up_stream, restore_stream
from ..remedies.commands import nats, option, restart, restart_commands
from ..remedies.replicas import refill
from ..remedies.scaling import can_replicate, resubmit, set_replicas
from .data_loss_recreated import recreated_on
from .data_loss_wording import claim_on
from .encrypted_streams import encrypted_streams_with_few_copies
from .former_cluster import streams_by_former_name


@one_sample("only an operator changes a setting")
@about_members
@check(
    "JS001",
    name="replicas-too-low",
    severity=Severity.ERROR,
    needs=(Kind.STREAMS,),
    # a server cannot copy a stream whose files are gone
    explained_by=(*of_same_account("AC005"), EXPIRED, *of_same_subject("JS002"), *anywhere("CF013"), *UNCHANGEABLE),
    affects_requests=RequestEffect.NONE,
)
def replicas_too_low(cluster: Cluster) -> Iterator[Finding | Gap]:
    """A stream on disk has too few replicas for the size of the cluster.

    What it means: with one replica, the failure of one node makes the data unavailable or destroys it. Symphony uses
    R=3 for 3 and 4 nodes, R=5 for 5 or more nodes, and R=1 for fewer (specification, What Is Replicated).

    How it is seen: num_replicas in the configuration that the stream's leader reports, else in the log of the meta
    group or in meta.inf on disk. Streams in memory, such as the mirrors of each user, are copied from their source and
    are not checked.

    What else it could be: a bucket that was created while the cluster was smaller. Symphony adds replicas at its next
    start. A stream with persist_mode async cannot have more replicas, so its finding is only a note.

    By hand: scale the stream with the nats command line only if the report prints that command. Otherwise use
    `symphony-doctor fix`. The servers do not check that the data fits: every replica counts against the limits of the
    account and of its node. Interest streams, mirrors and streams with sources can lose messages or stop when they are
    scaled by hand, and so can other streams before NATS 2.15. A stream that came back empty (DL010) is scaled only
    if you select its finding.

    Verify: `nats stream info STREAM` shows the replicas, all of them current.
    """
    yield from gaps_of(cluster, Kind.STREAMS)
    wanted = replicas_wanted(cluster.size)
    scalable: list[Stream] = []
    for stream in cluster.streams:
        has_too_few = stream.config.is_file and stream.config.num_replicas < wanted
        if not has_too_few:
            continue
        if can_replicate(stream.config):
            scalable.append(stream)
        else:  # persist_mode async allows only one replica
            yield _async_stream_finding(cluster, stream)

    # one preflight for all streams, because their new replicas share the free space
    preflights = preflight_scaling(cluster, ((stream, wanted) for stream in scalable))
    context = _scaling_context(cluster, wanted)
    for stream, preflight in zip(scalable, preflights, strict=True):
        yield _too_few_replicas_finding(cluster, stream, preflight, context)


class _ScalingContext(NamedTuple):
    """The facts about a cluster that decide how and when any of its streams can get more replicas."""

    wanted_replicas: int
    down_nodes: set[str]
    awaited_nodes: list[str]
    """the nodes that are down or run without JetStream, if the others are too few for the wanted replicas"""
    recreated_streams: set[StreamKey]
    """the streams that lost their only replica and came back empty (DL010)"""
    streams_of_former_cluster: set[StreamKey]
    """the streams that the servers refuse to scale because the cluster was renamed (JS041)"""


def _scaling_context(cluster: Cluster, wanted_replicas: int) -> _ScalingContext:
    """Gather, once for all streams, what can delay or forbid the scaling of a stream.

    If too few nodes are usable for ``wanted_replicas``, the scaling must await those that are down or lack
    JetStream. Recreated streams have lost their only replica and come back empty, which scaling would hide. The
    streams of a former cluster were created before the cluster was renamed, and the servers refuse to scale them.
    """
    down_nodes = {node.name for node in cluster.nodes if node.is_down}
    enabled_by_node, _ = known(cluster, lambda node: node.jetstream_enabled)
    without_jetstream = {name for name, enabled in enabled_by_node.items() if not enabled.value}
    unusable_nodes = down_nodes | without_jetstream
    has_enough_nodes = cluster.size - len(unusable_nodes) >= wanted_replicas
    return _ScalingContext(
        wanted_replicas=wanted_replicas,
        down_nodes=down_nodes,
        awaited_nodes=[] if has_enough_nodes else sorted(unusable_nodes),
        recreated_streams=set(chain.from_iterable(recreated_on(node) for node in cluster.nodes)),
        streams_of_former_cluster=set(chain.from_iterable(streams_by_former_name(cluster).values())),
    )


def _too_few_replicas_finding(
    cluster: Cluster, stream: Stream, preflight: PreflightVerdict, context: _ScalingContext
) -> Finding:
    """Return the finding on a stream with too few replicas: what is at risk, and the remedy that scales it.

    The number of replicas decides the detail, and the claims repeat that risk for programs: writes fail, or one node
    has the only copy. ``preflight`` says whether the new replicas fit.

    The remedy is blocked until the nodes that it needs are up. Two kinds of streams must also wait for the repair of
    another finding: one that came back empty after it lost its only replica, and one of a cluster that was renamed.
    """
    replicas = stream.config.num_replicas
    wanted = context.wanted_replicas
    nodes = _replica_nodes(cluster, stream)
    scale = set_replicas(cluster, stream, preflight)
    awaited_nodes = context.awaited_nodes
    claims: tuple[Claim, ...] = ()
    if replicas == 1 and context.down_nodes.issuperset(nodes):
        detail = f"{listing(nodes)} is down. The stream is unavailable until it is up again."
        awaited_nodes = list(nodes)
        claims = (claim_on(ClaimKind.WRITE_FAILS, (_key(stream),)),)
    elif replicas == 1:
        detail, claims = _single_replica_risk(stream, nodes)
    elif replicas == PAIR:
        detail = TWO_REPLICAS
    else:
        detail = "The stream tolerates fewer failed nodes than the cluster."

    if _key(stream) in context.recreated_streams:
        detail = f"{stream.name} lost its only replica, and came back empty. More replicas would hide that."
        # More replicas would erase the evidence of the loss. So `fix` scales the stream only if the operator selects
        # this remedy, which waits for the finding on the loss (DL010).
        scale = replace(scale, after=("DL010",), is_choice=True)
        claims = ()
    if _key(stream) in context.streams_of_former_cluster:
        # no commands: the servers would refuse them until the renamed cluster (JS041) has its former name
        scale = Remedy(scale.title, (), after=(*scale.after, "JS041"))

    return node_finding(
        title=f"Stream {stream.name} has {plural(replicas, 'replica')}; expected {wanted}",
        detail=detail,
        subject=subject_of(stream),
        nodes=nodes,
        evidence=EvidenceEntry(nodes[0], _config_source(stream), f"num_replicas {wanted}", f"num_replicas {replicas}"),
        remedies=_blocked_until_ready(scale, awaited_nodes, context.down_nodes),
        claims=claims,
    )


def _blocked_until_ready(scale: Remedy, awaited: list[str], down: set[str]) -> Remedy:
    """Return a remedy that waits for the ``awaited`` nodes, which are ``down`` or run without JetStream."""
    if not awaited:
        return scale
    if down.issuperset(awaited):
        blocker = Blocker((f"Wait until {listing(awaited)} {verb(len(awaited), 'is', 'are')} up",), NODE_DOWN)
    else:
        blocker = Blocker((f"Wait until JetStream runs on {listing(awaited)}",), frozenset({("CF002", "")}))
    return with_blocker(scale, blocker)


def _single_replica_risk(stream: Stream, nodes: tuple[str, ...]) -> tuple[str, tuple[Claim, ...]]:
    """Return the detail for a stream with one replica, and the claim that ``nodes`` have its only copy, if certain.

    The data of a mirror is also in its origin. A stream that only a log names, or that several disks have, may be
    anywhere.
    """
    is_only_copy = (
        stream.config.mirror is None and len(nodes) <= 1 and nodes[0] in stream.directories | stream.listed_by
    )
    if not is_only_copy:
        return f"If {listing(nodes)} fails, the stream will be unavailable.", ()
    claim = claim_on(ClaimKind.ONLY_COPY, (_key(stream),), nodes)
    return f"If the disk of {nodes[0]} fails, the data of the stream would be lost.", (claim,)


def _key(stream: Stream) -> StreamKey:
    return StreamKey(stream.account, stream.name)


def _replica_nodes(cluster: Cluster, stream: Stream) -> tuple[str, ...]:
    """Return the nodes with a replica of a stream, from the most reliable evidence that names any."""
    members = set(members_of(cluster, stream)) or stream.assigned or stream.directories or stream.listed_by
    return tuple(sorted(members))


def _config_source(stream: Stream) -> str:
    """Return where the configuration of a stream was read, for an evidence entry."""
    if stream.state is not None:
        return "JSZ"
    return "log of the meta group" if stream.assigned else "meta.inf"


def _async_stream_finding(cluster: Cluster, stream: Stream) -> Finding:
    """Return the note on a stream that cannot have more replicas, because its owner chose persist_mode async."""
    nodes = _replica_nodes(cluster, stream)
    detail, claims = _single_replica_risk(stream, nodes)
    return node_finding(
        title=f"Stream {stream.name} has 1 replica; persist_mode async allows no more",
        detail=detail,
        subject=subject_of(stream),
        nodes=nodes,
        evidence=EvidenceEntry(nodes[0], _config_source(stream), "persist_mode default", "persist_mode async"),
        remedies=Remedy("Back up the stream regularly, or move its data to a new stream without persist_mode", ()),
        severity=Severity.INFO,
        claims=claims,
    )


@check(
    "JS002",
    name="stream-dir-missing",
    symptom="streams have missing files",
    severity=Severity.ERROR,
    transient=True,
    needs=(Kind.STREAMS, Kind.STREAM_DIRECTORIES),
    explained_by=(
        *AT_RISK,
        *DIVIDED,
        *ISOLATED,
        *of_same_account("AC005"),
        *of_subject_on_node("JS003"),
        *STORED,
        *STORE_OUTDATED,
        *DOWN,
    ),
    affects_requests=RequestEffect.LIKELY,
)
def stream_directory_missing(cluster: Cluster) -> Iterator[Finding | Gap]:
    """A node has no files of a stream that it should store.

    What it means: the stream has one copy less than configured (specification, Missing subdirectories under
    storage/jetstream).

    How it is seen: storage/jetstream/ACCOUNT/streams/STREAM is missing on a node that has a replica, as reported by the
    leader. Without live data, the check covers only streams that all nodes must have. A stream with one replica must be
    on the disk of its server. Streams in memory have no directory and are not checked. Of an encrypted stream that no
    server reports, the doctor counts the directories on all nodes.

    What else it could be: the node's directory was copied without its storage. An encrypted stream may have too few
    replicas instead (JS001).

    By hand: if the node leads the stream, do not restart it yet: it could win with a part of the messages. First make a
    node with all files the leader. Then restart the node that lacks the files. An interest or work queue stream
    can come back incomplete from a restart: let `symphony-doctor fix` copy it again instead. If the files are missing
    on all nodes, back up the stream before any restart: its server still has the deleted files open.

    Verify: the directory is there, and `nats stream info STREAM` shows every replica current.
    """
    yield from gaps_of(cluster, Kind.STREAM_DIRECTORIES, Kind.STREAMS)
    led_without_files = _count_led_without_files(cluster)
    all_missing = tuple(_missing_directories(cluster))
    # if only one node lacks files, this one remedy can repair all its streams; otherwise it is None
    rebuild_node = _rebuild_only_affected_node(cluster, all_missing)
    for missing in all_missing:
        # the number of streams that the lacking nodes lead without their files: a restart of such a leader is risky
        led_count = sum(led_without_files[node] for node in missing.lacking_nodes)
        remedies = _missing_files_remedies(cluster, missing, led_count, rebuild_node)
        yield _missing_files_finding(cluster, missing, remedies)
    yield from encrypted_streams_with_few_copies(cluster)


class _MissingFiles(NamedTuple):
    """A stream whose directory is missing on nodes that should have a replica."""

    stream: Stream
    lacking_nodes: tuple[str, ...]
    unread_nodes: tuple[str, ...]
    """the other nodes that should have a replica, and whose store was not read"""


def _missing_directories(cluster: Cluster) -> Iterator[_MissingFiles]:
    """Yield each file-based stream whose directory is missing on a node that should have a replica.

    Only a node whose store was read can show that. A stream that is so new that a node may not have created its
    directory yet does not count.
    """
    read_nodes = {node.name for node in cluster.nodes if _can_show_missing_directory(node)}
    # for each node, the accounts of which not all stream directories were listed
    unlisted_by_node = {node.name: unlisted_accounts(node.stream_directories) for node in cluster.nodes}
    prediction = Prediction(cluster)

    for stream in _streams_that_may_lack_directory(cluster, read_nodes):
        # only a node that has listed all directories of the stream's account can prove that this one is missing
        listed_nodes = {name for name in read_nodes if stream.account not in unlisted_by_node[name]}
        without_directory = _expected_nodes(cluster, prediction, stream, listed_nodes) - stream.directories
        lacking_nodes = _read_after_creation(cluster, stream, without_directory & listed_nodes)
        if lacking_nodes:
            unread_nodes = sorted(without_directory - listed_nodes)
            yield _MissingFiles(stream, tuple(lacking_nodes), tuple(unread_nodes))


def _streams_that_may_lack_directory(cluster: Cluster, read_nodes: set[str]) -> Iterator[Stream]:
    """Yield the file-based streams that have no directory on one of the ``read_nodes``, and may belong on that node.

    This quick test spares most streams the search for the nodes that should have them.
    """
    has_meta_log = any(stream.assigned for stream in cluster.streams)
    for stream in cluster.streams:
        if read_nodes <= stream.directories or not stream.config.is_file:
            continue  # the usual case: all these nodes have the directory, or the stream is in memory and needs none
        if _may_belong_on_other_nodes(stream, has_meta_log=has_meta_log):
            yield stream


def _can_show_missing_directory(node: Node) -> bool:
    """Tell whether the store of a node was read, or is known not to exist.

    The doctor reads a pod as the pod's user. If another user owns some of the data there, a directory can be hidden
    rather than missing, so such a pod does not count.
    """
    may_hide_files = denied_data(node) and isinstance(node.pod, Seen)
    store = node.stream_directories
    return not may_hide_files and (isinstance(store, Seen) or is_absent(store))


def _may_belong_on_other_nodes(stream: Stream, *, has_meta_log: bool) -> bool:
    """Tell whether a node that lacks the directory of a stream could be one of its members.

    That is possible if the leader or the meta group names the members, or else if the stream has several replicas. The
    exception is a stream that only exists on disk: no server reports it, and the meta group's log does not list it.
    """
    if stream.by_leader or stream.assigned:
        return True
    is_only_on_disk = has_meta_log and stream.state is None
    return stream.config.num_replicas != 1 and not is_only_on_disk


def _read_after_creation(cluster: Cluster, stream: Stream, names: set[str]) -> list[str]:
    """Return those of the nodes ``names`` whose store was read late enough to contain the directory of a new stream."""
    read_times = {name: read_at(cluster, node_of(cluster, name).stream_directories) for name in names}
    return sorted(name for name, time in read_times.items() if not is_new(stream.state, time))


def _missing_files_finding(cluster: Cluster, missing: _MissingFiles, remedies: tuple[Remedy, ...]) -> Finding:
    """Return the finding that some nodes lack the directory of a stream.

    If the stores of all nodes that should have a replica were read, it also claims that the nodes with files have the
    only copies.
    """
    stream, lacking, unread = missing  # the nodes without the files, and those whose store was not read
    with_files = sorted(stream.directories)
    claims: tuple[Claim, ...] = ()
    if unread:
        state = f"{listing(lacking)} {verb(len(lacking), 'has', 'have')} no files of it. "
        state += f"The store of {listing(unread)} was not read"
    elif with_files:
        state = f"only {listing(with_files)} {verb(len(with_files), 'has', 'have')} its files"
        claims = (claim_on(ClaimKind.ONLY_COPY, (_key(stream),), with_files),)
    else:
        state = "no node has its files"
    path = f"{short_key(stream.account)}/streams/{stream.name}/"
    evidence = []
    for node in sorted((*lacking, *with_files)):
        actual = "missing" if node in lacking else "present"
        evidence.append(EvidenceEntry(node, node_of(cluster, node).stream_directories.where, path, actual))
    return node_finding(
        title=f"The files of stream {stream.name} are missing on {listing(lacking)}",
        detail=f"The stream has {plural(stream.config.num_replicas, 'replica')}, but {state}.",
        subject=subject_of(stream),
        nodes=lacking,
        evidence=evidence,
        remedies=remedies,
        claims=claims,
    )


def _missing_files_remedies(
    cluster: Cluster, missing: _MissingFiles, led_count: int, rebuild_node: Remedy | None
) -> tuple[Remedy, ...]:
    """Return the remedies for a stream whose directory is missing on some nodes, the lacking nodes.

    Usually these are the repairs that bring the files back. But a restart by hand is not advised before it is known
    which copies are complete. And if all lacking nodes are down, the operator is asked to check again later.

    ``led_count`` is the number of streams that the lacking nodes lead without their files. ``rebuild_node`` is the
    remedy that repairs all streams at once, if there is one.
    """
    stream, lacking, unread = missing  # unread: further nodes that should have it, whose store was not read
    repairs = _directory_repairs(cluster, missing, led_count)
    lacking_nodes = [node_of(cluster, name) for name in lacking]
    if _must_find_complete_copies_first(missing, lacking_nodes):
        first_step = rebuild_node or _find_complete_copies(cluster, lacking, unread)
        return (first_step, *_repairs_that_fix_applies(stream, repairs))
    if stream.directories and all(node.is_down for node in lacking_nodes):
        return (Remedy(f"Check again when {listing(lacking)} {verb(len(lacking), 'is', 'are')} up", ()),)
    return repairs


def _must_find_complete_copies_first(missing: _MissingFiles, lacking_nodes: list[Node]) -> bool:
    """Tell whether it is still unknown which nodes have a complete copy of a stream whose directory is missing.

    That is so if another node may have the stream, and one of the ``lacking_nodes`` may be running but has not reported
    its JetStream state.
    """
    may_have_other_copy = bool(missing.stream.directories or missing.unread_nodes)
    return may_have_other_copy and not _are_server_states_known(lacking_nodes)


def _repairs_that_fix_applies(stream: Stream, repairs: tuple[Remedy, ...]) -> list[Remedy]:
    """Return the ``repairs`` that have an action for `fix`; none unless a leader reports the stream."""
    return [repair for repair in repairs if repair.action and stream.by_leader]


def _are_server_states_known(nodes: list[Node]) -> bool:
    """Tell whether each of the nodes has either reported its JetStream state, or is known to be down."""
    return all(isinstance(node.jetstream, Seen) or node.is_down for node in nodes)


def _find_complete_copies(cluster: Cluster, lacking: tuple[str, ...], unread: tuple[str, ...]) -> Remedy:
    """Return the remedy that reads the ``unread`` stores, or else asks the servers of the ``lacking`` nodes."""
    return _read_stores(cluster, lacking, unread) if unread else _ask_servers(lacking)


def _rebuild_only_affected_node(cluster: Cluster, all_missing: tuple[_MissingFiles, ...]) -> Remedy | None:
    """Return the remedy that rebuilds a node's store, if only that node lacks files and its peers can refill it.

    The node must stop for the repair, which concerns all these streams. So they share one remedy.
    """
    affected_nodes: set[str] = set()
    for missing in all_missing:
        affected_nodes.update(missing.lacking_nodes, missing.unread_nodes)
    if len(affected_nodes) != 1:
        return None
    node = node_of(cluster, affected_nodes.pop())
    return rebuild(cluster, node) if StoreDamages(cluster).of(node).can_refill else None


def _ask_servers(lacking: Iterable[str]) -> Remedy:
    remedy = Remedy("Find out which copies are complete, with the system account", (), needs_system_account=True)
    return _before_restart(lacking, remedy)


def _read_stores(cluster: Cluster, lacking: Iterable[str], unread: tuple[str, ...]) -> Remedy:
    return _before_restart(lacking, find_out(cluster, unread, "which copies are left"))


def _before_restart(lacking: Iterable[str], remedy: Remedy) -> Remedy:
    return with_precondition(remedy, f"Do not restart {listing(lacking)} yet")


def _count_led_without_files(cluster: Cluster) -> Counter[str]:
    """Count for each node the streams that it leads although their directory is missing in its store."""
    nodes_by_server = by_server_name(cluster)
    counts = Counter[str]()
    for stream in cluster.streams:
        if not stream.config.is_file or stream.state is None or not stream.by_leader:
            continue  # it has no files by design, or no known leader
        leader = nodes_by_server.get(stream.state.leader)
        if leader is None or leader.name in stream.directories:
            continue
        if _should_have_been_listed(cluster, stream, leader):
            counts[leader.name] += 1
    return counts


def _should_have_been_listed(cluster: Cluster, stream: Stream, node: Node) -> bool:
    """Tell whether the doctor would have seen the directory of a stream on ``node``, if nothing were wrong.

    All directories of the account must have been listed there, and the stream must not be so new that the server may
    still be creating its directory.
    """
    store = node.stream_directories
    is_account_listed = isinstance(store, Seen) and stream.account not in unlisted_accounts(store)
    return is_account_listed and not is_new(stream.state, read_at(cluster, store))


def _directory_repairs(cluster: Cluster, missing: _MissingFiles, led_count: int) -> tuple[Remedy, ...]:
    """Return the remedies that bring a stream's files back to the nodes that lack them. There are three cases.

    An interest or work queue stream is refilled from a node with all files. If a lacking node may be the leader, the
    leadership must move first. Otherwise the lacking nodes are followers, which copy the stream from its leader.
    ``led_count`` is the number of streams that the lacking nodes lead without files.
    """
    stream, lacking, unread = missing  # unread: further nodes that should have the stream, whose store was not read
    leader = None
    if stream.state is not None and stream.by_leader:
        leader = by_server_name(cluster).get(stream.state.leader)

    if leader is not None and (refill_remedy := _refill_instead_of_restart(cluster, stream, leader, lacking)):
        return (refill_remedy,)
    if _may_lead(lacking, stream, leader):
        may_unread_store_have_last_copy = bool(unread) and not stream.directories
        if may_unread_store_have_last_copy:
            return (_read_stores(cluster, lacking, unread),)
        return (_move_leader_to_intact_copy(cluster, stream, lacking, led_count),)
    return _follower_repairs(cluster, stream, lacking)


def _refill_instead_of_restart(
    cluster: Cluster, stream: Stream, leader: Node, lacking: tuple[str, ...]
) -> Remedy | None:
    """Return the remedy that refills the ``lacking`` replicas of an interest or work queue stream; else ``None``.

    A restart is not enough for such a stream: the replica can then count as current with only a part of the messages.
    A refill needs a member that has the files, and the servers of all nodes involved must report the stream.
    """
    intact = sorted(stream.directories.intersection(members_of(cluster, stream)))
    if not intact or not retention.removes_acknowledged(stream.config):
        return None
    do_all_report_stream = stream.listed_by >= {*lacking, *intact}
    if not do_all_report_stream:
        return None
    # if the present leader lacks the files, a node that has them must become the leader first
    new_leader = None if leader.name in intact else node_of(cluster, intact[0])
    return _in_place_of_restart(refill(cluster, stream, new_leader), lacking)


def _may_lead(lacking: tuple[str, ...], stream: Stream, leader: Node | None) -> bool:
    """Tell whether one of the ``lacking`` nodes may be the leader of a stream.

    If the leader is unknown, assume so only if no node is known to have the files.
    """
    return leader.name in lacking if leader is not None else not stream.directories


def _follower_repairs(cluster: Cluster, stream: Stream, lacking: tuple[str, ...]) -> tuple[Remedy, ...]:
    """Return the remedies that make the ``lacking`` followers copy a stream from its leader, the best one first."""
    restart_lacking = restart(lacking, "it then copies the stream from its leader")
    is_still_running_there = bool(stream.listed_by & set(lacking))
    if is_still_running_there:
        # a running server that lost the files cannot write a reapplied configuration until it is restarted
        return (restart_lacking,)
    # the first choice needs no restart: it reapplies the configuration, so that the servers create the replica
    return resubmit(cluster, stream), restart_lacking


def _in_place_of_restart(refill_remedy: Remedy, nodes: tuple[str, ...]) -> Remedy:
    """Adapt an automatic refill of a stream, so that it takes the place of a restart of ``nodes``.

    With the parameter ``nodes``, it needs the same permit as the restart. A remedy without an action stays unchanged.
    """
    if refill_remedy.action is None:
        return refill_remedy
    return replace(
        refill_remedy,
        parameters=(*refill_remedy.parameters, ("nodes", ",".join(nodes))),
        is_choice=False,
        follow_ups=(*refill_remedy.follow_ups, "Scale it back also after error 10051"),
    )


def _move_leader_to_intact_copy(cluster: Cluster, stream: Stream, lacking: tuple[str, ...], led_count: int) -> Remedy:
    """Return the remedy that lets a node with all files lead a stream, before the ``lacking`` nodes restart.

    Otherwise the leader without files could win again, with a part of the messages. ``led_count`` is the number of
    streams that the lacking nodes lead without their files. With several, the restart must wait for all of them.
    """
    intact = [name for name in members_of(cluster, stream) if name not in lacking and name in stream.directories]
    if not intact:
        # no node has the files, so only a backup from the running server can save the messages
        return _save_open_files(cluster, stream)
    running = [name for name in intact if not node_of(cluster, name).is_down]
    if not running:
        return _before_restart(lacking, Remedy(f"Start {listing(intact)}, which has all files", ()))

    new_leader = node_of(cluster, running[0]).peer_name
    account = account_text(cluster, stream.account)
    title = f"Make {new_leader} the leader, because it has all files, with credentials of account {account}"
    options = (*option("--preferred", new_leader), "-f")
    step_down = nats("stream", "cluster", "step-down", name=stream.name, options=options)
    # `fix` applies the remedy through this action; the commands are the same repair by hand
    action = "stream.move-leader"
    parameters = (("account", stream.account), ("leader", new_leader), ("stream", stream.name))
    if led_count > 1:
        warning = (
            f"Do not restart {listing(lacking)} before you have done this for all {led_count} streams without files"
        )
        return Remedy(title, (step_down,), Risk.DISRUPTIVE, action, parameters, preconditions=(warning,))

    # `is_prepared` tells the safeguard that the new leader makes these restarts safe, so that it does not refuse them
    restarts = [replace(command, is_prepared=command.operation is not None) for command in restart_commands(lacking)]
    commands = (replace(step_down, heading=f"1. Make {new_leader} the leader"), *restarts)
    return Remedy(title, commands, Risk.DISRUPTIVE, action, parameters, follow_ups=(f"Restart {listing(lacking)}",))


def _save_open_files(cluster: Cluster, stream: Stream) -> Remedy:
    """Return the remedy that backs up, deletes and restores a stream of which no disk has the files.

    The running server still has the deleted files open, so a backup can read the messages until it restarts.
    """
    key = _key(stream)
    return Remedy(
        "Back up the stream now, then delete and restore it, with credentials of account "
        f"{account_text(cluster, stream.account)}",
        (
            back_up_stream(cluster, key),
            # `is_joined` ties the deletion to the command before it: it runs only after the backup has succeeded
            replace(nats("stream", "rm", name=stream.name, options=("-f",)), is_joined=True),
            restore_stream(cluster, key, stream.config.num_replicas),
        ),
        Risk.DESTRUCTIVE,
        preconditions=("Do not restart its server: it would lose the deleted files that it still has open",),
    )


def _expected_nodes(cluster: Cluster, prediction: Prediction, stream: Stream, listed_nodes: set[str]) -> set[str]:
    """Return the nodes that should have the directory of a stream; an empty set if that is unknown.

    The members that its leader or the meta group names count first. Without them, the number of replicas decides.
    ``listed_nodes`` are the nodes whose stream directories were read.
    """
    members = set(members_of(cluster, stream) or stream.assigned)
    if members:
        return members
    if stream.state is None:
        # no server reports the stream, so use the peers that the meta group's files assign to it
        assignment = (prediction.assignments or {}).get(_key(stream))
        if assignment:
            return _nodes_that_may_be_peers(cluster, prediction, assignment.peers)

    belongs_on_all_nodes = stream.config.num_replicas >= cluster.size
    # if all stores together have too few directories, any node may be the member that lacks one
    has_too_few = len(listed_nodes) == cluster.size and len(stream.directories) < stream.config.num_replicas
    if belongs_on_all_nodes or has_too_few:
        return {node.name for node in cluster.nodes}
    return set()


def _nodes_that_may_be_peers(cluster: Cluster, prediction: Prediction, peers: Collection[str]) -> set[str]:
    """Return the nodes that may be among the Raft ``peers``. A node whose server name is unknown may be any peer."""
    named_nodes = [node.name for node in cluster.nodes if isinstance(node.server_name, Seen)]
    non_members = {name for name in named_nodes if prediction.peer(name) not in peers}
    return set(prediction.node_names) - non_members
