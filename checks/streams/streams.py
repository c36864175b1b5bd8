"""Streams: enough replicas, and a directory for each."""

from __future__ import annotations

from collections import Counter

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
    Prediction,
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
from ..common.wording import account_words, by_server_name, listing, short_key, verb
from ..remedies.backups import back_up_stream, restore_stream
from ..remedies.commands import nats, option, restart, restart_commands
from ..remedies.replicas import refill
from ..remedies.scaling import can_replicate, resubmit, set_replicas
from .data_loss_recreated import recreated_on
from .data_loss_wording import claim_on
from .former_cluster import streams_by_former_name


@one_sample("only an operator changes a setting")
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
    down = {node.name for node in cluster.nodes if node.is_down}
    off = {name for name, seen in known(cluster, lambda node: node.jetstream_enabled)[0].items() if not seen.value}
    low: list[Stream] = []
    for stream in cluster.streams:
        if not stream.config.is_file or stream.config.num_replicas >= wanted:
            continue
        if can_replicate(stream.config):
            low.append(stream)
        else:
            yield _single_by_rule(cluster, stream)
    recreated = {key for node in cluster.nodes for key in recreated_on(node)}
    misplaced = {key for keys in streams_by_former_name(cluster).values() for key in keys}
    for stream, verdict in zip(low, preflight_scaling(cluster, ((each, wanted) for each in low)), strict=True):
        had = stream.config.num_replicas
        awaited = sorted(down | off) if cluster.size - len(down | off) < wanted else []
        holders = _holders(cluster, stream)
        scale = set_replicas(cluster, stream, verdict)
        detail = "The stream tolerates fewer failed nodes than the cluster."
        claims: tuple[Claim, ...] = ()
        if had == 1 and down.issuperset(holders):
            detail = f"{listing(holders)} is down. The stream is unavailable until it is up again."
            awaited = list(holders)
            claims = (claim_on(ClaimKind.WRITE_FAILS, (_key(stream),)),)
        elif had == 1:
            detail, claims = _single_replica_risk(stream, holders)
        elif had == PAIR:
            detail = TWO_REPLICAS
        if _key(stream) in recreated:
            # with more replicas, no evidence of the loss is left
            detail = f"{stream.name} lost its only replica, and came back empty. More replicas would hide that."
            scale = replace(scale, after=("DL010",), is_choice=True)
            claims = ()
        if _key(stream) in misplaced:
            scale = Remedy(scale.title, (), after=(*scale.after, "JS041"))
        scale = _when_ready(scale, awaited, down)
        yield node_finding(
            title=f"Stream {stream.name} has {plural(had, 'replica')}; expected {wanted}",
            detail=detail,
            subject=subject_of(stream),
            nodes=holders,
            evidence=EvidenceEntry(holders[0], _config_source(stream), f"num_replicas {wanted}", f"num_replicas {had}"),
            remedies=scale,
            claims=claims,
        )


def _when_ready(scale: Remedy, awaited: list[str], down: set[str]) -> Remedy:
    """Let a remedy wait for the ``awaited`` nodes, which are ``down`` or run without JetStream."""
    if not awaited:
        return scale
    if down.issuperset(awaited):
        blocker = Blocker((f"Wait until {listing(awaited)} {verb(len(awaited), 'is', 'are')} up",), NODE_DOWN)
    else:
        blocker = Blocker((f"Wait until JetStream runs on {listing(awaited)}",), frozenset({("CF002", "")}))
    return with_blocker(scale, blocker)


def _single_replica_risk(stream: Stream, holders: tuple[str, ...]) -> tuple[str, tuple[Claim, ...]]:
    """Return the detail for a stream with one replica, and its claim.

    The data of a mirror is also in its origin. A stream that only a log names, or that several disks have, may be
    anywhere.
    """
    if stream.config.mirror is not None or len(holders) > 1 or holders[0] not in stream.directories | stream.listed_by:
        return f"If {listing(holders)} fails, the stream will be unavailable.", ()
    claim = claim_on(ClaimKind.ONLY_COPY, (_key(stream),), holders)
    return f"If the disk of {holders[0]} fails, the data of the stream would be lost.", (claim,)


def _key(stream: Stream) -> StreamKey:
    return StreamKey(stream.account, stream.name)


def _holders(cluster: Cluster, stream: Stream) -> tuple[str, ...]:
    members = set(members_of(cluster, stream)) or stream.assigned or stream.directories or stream.listed_by
    return tuple(sorted(members))


def _config_source(stream: Stream) -> str:
    if stream.state is not None:
        return "JSZ"
    return "log of the meta group" if stream.assigned else "meta.inf"


def _single_by_rule(cluster: Cluster, stream: Stream) -> Finding:
    """Return the note on a stream whose owner chose a setting that rules out replicas."""
    holders = _holders(cluster, stream)
    detail, claims = _single_replica_risk(stream, holders)
    return node_finding(
        title=f"Stream {stream.name} has 1 replica; persist_mode async allows no more",
        detail=detail,
        subject=subject_of(stream),
        nodes=holders,
        evidence=EvidenceEntry(holders[0], _config_source(stream), "persist_mode default", "persist_mode async"),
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
    on the disk of its server. Streams in memory have no directory and are not checked.

    What else it could be: the node's directory was copied without its storage.

    By hand: if the node leads the stream, do not restart it yet: it could win with a part of the messages. First make a
    node with all files the leader. Then restart the node that lacks the files. An interest or work queue stream
    can come back incomplete from a restart: let `symphony-doctor fix` copy it again instead. If the files are missing
    on all nodes, back up the stream before any restart: its server still has the deleted files open.

    Verify: the directory is there, and `nats stream info STREAM` shows every replica current.
    """
    yield from gaps_of(cluster, Kind.STREAM_DIRECTORIES, Kind.STREAMS)
    led = _led_without_files(cluster)
    missing = tuple(_missing_directories(cluster))
    rejoin = _rejoin(cluster, missing)
    for stream, lacking, unread in missing:
        have = sorted(stream.directories)
        state = f"only {listing(have)} {verb(len(have), 'has', 'have')} its files" if have else "no node has its files"
        if unread:
            state = f"{listing(lacking)} {verb(len(lacking), 'has', 'have')} no files of it. "
            state += f"The store of {listing(unread)} was not read"
        remedies = _directory_remedies(cluster, stream, lacking, unread, sum(led[it] for it in lacking))
        nodes = [node_of(cluster, name) for name in lacking]
        if not all(isinstance(each.jetstream, Seen) or each.is_down for each in nodes) and (have or unread):
            first = rejoin or (_read_stores(cluster, lacking, unread) if unread else _ask_servers(lacking))
            remedies = (first, *(each for each in remedies if each.action and stream.by_leader))
        elif have and all(each.is_down for each in nodes):
            remedies = (Remedy(f"Check again when {listing(lacking)} {verb(len(lacking), 'is', 'are')} up", ()),)
        yield node_finding(
            title=f"The files of stream {stream.name} are missing on {listing(lacking)}",
            detail=f"The stream has {plural(stream.config.num_replicas, 'replica')}, but {state}.",
            subject=subject_of(stream),
            nodes=lacking,
            evidence=(
                EvidenceEntry(
                    node,
                    node_of(cluster, node).stream_directories.where,
                    f"{short_key(stream.account)}/streams/{stream.name}/",
                    "missing" if node in lacking else "present",
                )
                for node in sorted((*lacking, *have))
            ),
            remedies=remedies,
            claims=(claim_on(ClaimKind.ONLY_COPY, (_key(stream),), have),) if have and not unread else (),
        )


_Missing = tuple[Stream, tuple[str, ...], tuple[str, ...]]
"""A stream, its members that lack its directory, and those whose store was not read."""


def _missing_directories(cluster: Cluster) -> Iterator[_Missing]:
    stores = {node.name: node.stream_directories for node in cluster.nodes}
    listed = {name for name, each in stores.items() if isinstance(each, Seen) or is_absent(each)}
    # a pod is read as its own user, so the directory of another user can hide the files: see JS037
    listed -= {node.name for node in cluster.nodes if denied_data(node) and isinstance(node.pod, Seen)}
    unlisted = {name: accounts for name, each in stores.items() if (accounts := unlisted_accounts(each))}
    has_log = any(stream.assigned for stream in cluster.streams)
    prediction = Prediction(cluster)
    for stream in cluster.streams:
        if listed <= stream.directories or not stream.config.is_file:
            continue  # nearly all
        is_placed = stream.by_leader or stream.assigned
        if not is_placed and (stream.config.num_replicas == 1 or (has_log and stream.state is None)):
            continue
        read = listed.difference(node for node, accounts in unlisted.items() if stream.account in accounts)
        absent = _expected_directories(cluster, prediction, stream, read) - stream.directories
        if lacking := sorted(it for it in absent & read if not is_new(stream.state, read_at(cluster, stores[it]))):
            yield stream, tuple(lacking), tuple(sorted(absent - read))


def _rejoin(cluster: Cluster, missing: tuple[_Missing, ...]) -> Remedy | None:
    """Return one remedy for all missing directories, if they are on one node: its stop concerns each of them."""
    nodes = {name for _, lacking, unread in missing for name in (*lacking, *unread)}
    if len(nodes) != 1:
        return None
    node = node_of(cluster, *nodes)
    return rebuild(cluster, node) if StoreDamages(cluster).of(node).can_refill else None


def _ask_servers(lacking: Iterable[str]) -> Remedy:
    remedy = Remedy("Find out which copies are complete, with the system account", (), needs_system_account=True)
    return _before_restart(lacking, remedy)


def _read_stores(cluster: Cluster, lacking: Iterable[str], unread: tuple[str, ...]) -> Remedy:
    return _before_restart(lacking, find_out(cluster, unread, "which copies are left"))


def _before_restart(lacking: Iterable[str], remedy: Remedy) -> Remedy:
    return with_precondition(remedy, f"Do not restart {listing(lacking)} yet")


def _led_without_files(cluster: Cluster) -> Counter[str]:
    """Count the streams that each node leads and whose directory it does not have."""
    nodes = by_server_name(cluster)
    found = Counter[str]()
    for stream in cluster.streams:
        if not stream.config.is_file or stream.state is None or not stream.by_leader:
            continue
        leader = nodes.get(stream.state.leader)
        if (
            leader is not None
            and leader.name not in stream.directories
            and isinstance(leader.stream_directories, Seen)
            and stream.account not in unlisted_accounts(leader.stream_directories)
            and not is_new(stream.state, read_at(cluster, leader.stream_directories))
        ):
            found[leader.name] += 1
    return found


def _directory_remedies(
    cluster: Cluster, stream: Stream, nodes: tuple[str, ...], unread: tuple[str, ...], led: int
) -> tuple[Remedy, ...]:
    leader = by_server_name(cluster).get(stream.state.leader) if stream.state is not None and stream.by_leader else None
    whole = sorted(stream.directories.intersection(members_of(cluster, stream)))
    if (
        leader is not None
        and whole
        and retention.removes_acknowledged(stream.config)
        and stream.listed_by >= {*nodes, *whole}
    ):
        # after a restart, such a copy can be current with a part of the messages
        source = None if leader.name in whole else node_of(cluster, whole[0])
        anew = refill(cluster, stream, source)
        if anew.action is None:
            return (anew,)
        # it takes the place of a restart, and ``nodes`` makes it need the same consent
        anew = replace(anew, parameters=(*anew.parameters, ("nodes", ",".join(nodes))), is_choice=False)
        return (replace(anew, follow_ups=(*anew.follow_ups, "Scale it back also after error 10051")),)
    may_lead = leader.name in nodes if leader is not None else not stream.directories
    if may_lead and unread and not stream.directories:
        return (_read_stores(cluster, nodes, unread),)
    if may_lead:
        return (_from_whole_copy(cluster, stream, nodes, led),)
    fetch = restart(nodes, "it then copies the stream from its leader")
    if stream.listed_by & set(nodes):
        # a server that lost the files under it fails to write any configuration into them until it is restarted
        return (fetch,)
    return resubmit(cluster, stream), fetch


def _from_whole_copy(cluster: Cluster, stream: Stream, lacking: tuple[str, ...], led: int) -> Remedy:
    """Let a node with all files lead, then restart: the leader lacks them, and could win again with what is left.

    ``led`` counts all streams that these nodes lead without their files: a restart concerns each of them.
    """
    account = account_words(cluster, stream.account)
    whole = [name for name in members_of(cluster, stream) if name not in lacking and name in stream.directories]
    if not whole:
        return _save_open_files(cluster, stream)
    running = [name for name in whole if not node_of(cluster, name).is_down]
    if not running:
        return _before_restart(lacking, Remedy(f"Start {listing(whole)}, which has all files", ()))
    source = node_of(cluster, running[0]).peer_name
    move = nats("stream", "cluster", "step-down", name=stream.name, options=(*option("--preferred", source), "-f"))
    parameters = (("account", stream.account), ("leader", source), ("stream", stream.name))
    action = ("stream.move-leader", parameters)
    title = f"Make {source} the leader, because it has all files, with credentials of account {account}"
    if led > 1:
        warning = f"Do not restart {listing(lacking)} before you have done this for all {led} streams without files"
        return Remedy(title, (move,), Risk.DISRUPTIVE, *action, preconditions=(warning,))
    return Remedy(
        title,
        (
            replace(move, heading=f"1. Make {source} the leader"),
            *(replace(each, is_prepared=each.operation is not None) for each in restart_commands(lacking)),
        ),
        Risk.DISRUPTIVE,
        *action,
        follow_ups=(f"Restart {listing(lacking)}",),
    )


def _save_open_files(cluster: Cluster, stream: Stream) -> Remedy:
    """Make a stream anew of which no disk has the files."""
    key = _key(stream)
    return Remedy(
        "Back up the stream now, then delete and restore it, with credentials of account "
        f"{account_words(cluster, stream.account)}",
        (
            # it is deleted only after the backup has succeeded
            back_up_stream(cluster, key),
            replace(nats("stream", "rm", name=stream.name, options=("-f",)), is_joined=True),
            restore_stream(cluster, key, stream.config.num_replicas),
        ),
        Risk.DESTRUCTIVE,
        preconditions=("Do not restart its server: it would lose the deleted files that it still has open",),
    )


def _expected_directories(
    cluster: Cluster, prediction: Prediction, stream: Stream, listing_nodes: set[str]
) -> set[str]:
    members = set(members_of(cluster, stream) or stream.assigned)
    if members:
        return members
    if stream.state is None and (logged := (prediction.assignments or {}).get(_key(stream))):
        # a node that is known only by its address may be any peer
        named = (node.name for node in cluster.nodes if isinstance(node.server_name, Seen))
        return {*prediction.node_names} - {name for name in named if prediction.peer(name) not in logged.peers}
    if stream.config.num_replicas >= cluster.size:
        return {node.name for node in cluster.nodes}
    # which nodes are members is not known: short only if fewer have it than must, among all
    if len(listing_nodes) == cluster.size and len(stream.directories) < stream.config.num_replicas:
        return {node.name for node in cluster.nodes}
    return set()
