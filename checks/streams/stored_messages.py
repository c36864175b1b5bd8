"""The messages in the stores: each has its checksum, and every replica has the same ones."""

from __future__ import annotations

from itertools import chain

from msgspec.structs import replace
from symphony_doctor.api import (
    Cluster,
    ClusterReplicas,
    DamageKind,
    EvidenceEntry,
    EvidenceState,
    Finding,
    Gap,
    Iterable,
    Iterator,
    Kind,
    Mapping,
    Missing,
    Node,
    Reason,
    Remedy,
    ReplicaChoice,
    ReplicaNumbers,
    Risk,
    Seen,
    Severity,
    StoredCopies,
    StoredCopy,
    Stream,
    StreamKey,
    check,
    known,
    plural,
)
from symphony_doctor.internal_api import doctor_command, items_of, node_finding, one_sample, stored_replicated_streams

from ..common.causes import DIVIDED, FULL_DISK, anywhere
from ..common.failure_causes import has_crashed
from ..common.unread import unread
from ..common.wording import by_server_name, listing, verb
from ..remedies.replicas import rebuild
from ..remedies.restoring import restore_from_backup

_MAX_EVIDENCE_STREAMS = 50
"""Streams that a finding names in its evidence."""

_MAX_DETAIL_STREAMS = 3
"""Streams whose keys a finding's detail names."""

_DAMAGE = {
    DamageKind.RECORD: "a wrong checksum or length at byte {}",
    DamageKind.CUT_OFF: "it ends within the record at byte {}",
    DamageKind.COMPRESSION: "it cannot be decompressed",
    DamageKind.INCOMPLETE: "records are missing from byte {} on",
}


@one_sample("the source reads suspect blocks twice")
@check(
    "JS025",
    name="message-block-damaged",
    severity=Severity.ERROR,
    needs=(Kind.STORED_COPIES,),
    explained_by=(FULL_DISK,),
)
def message_block_damaged(cluster: Cluster) -> Iterator[Finding | Gap]:
    """A message block in a node's store is damaged.

    What it means: reads of the damaged messages fail on this node, so clients get "not found" by chance. The server
    still reports the replica as healthy. When it rebuilds its index, it drops the rest of the block. As the leader, it
    can then copy that gap to the other nodes.

    How it is seen: in the files msgs/N.blk. A record has a wrong checksum or length, or a block lacks records that the
    node's index.db or its server lists. A second reading must show the same place, so a block that is being written is
    not reported. `run` reads Symphony's own buckets up to 1 MB each. If a server has ended without a shutdown or
    a known reason, it also reads up to 200 of its streams, and 32 MB. `symphony-doctor verify` reads all streams.

    What else it could be: the directory is a copy that was made while its server was writing. Damage in a message that
    is already removed does not affect clients yet.

    By hand: stop the node, move its copy and the stream's Raft log aside, and start it. It fetches the stream from the
    other nodes. Without an intact copy, write the affected keys again or restore a backup. Check the node's disk and
    memory.

    Verify: `symphony-doctor verify STREAM` shows no JS025.
    """
    stores, store_gaps = known(cluster, lambda node: node.stored_copies)
    yield from _checksum_gaps(stores, store_gaps)
    yield from _gaps_for_named_streams(stores)
    for node in cluster.nodes:
        damaged = [replica for replica in _replicas_on(node) if replica.damage]
        if damaged:
            finding = _finding(cluster, node, damaged, f"{verb(len(damaged), 'is', 'are')} damaged on {node.name}")
            yield _as_cause_of_crash(finding, node) if has_crashed(node) else finding


def _as_cause_of_crash(finding: Finding, node: Node) -> Finding:
    """Return a finding on a damaged store as the cause of its node being down. Its remedy starts the node."""
    detail = f"{node.name} is down, and its log ends without a shutdown. The damage can have ended the server."
    return replace(finding, detail=f"{detail} {finding.detail}", explains=("QU001", "QU002", "QU004", "SV008"))


def _verified_replicas(stores: Mapping[str, Seen[StoredCopies]]) -> list[StoredCopy]:
    """Return the replicas in all stores whose messages the doctor has verified."""
    replicas = chain.from_iterable(store.value.copies for store in stores.values())
    return [replica for replica in replicas if replica.unverified is None]


def _checksum_gaps(stores: Mapping[str, Seen[StoredCopies]], store_gaps: tuple[Gap, ...]) -> list[Gap]:
    """Return the gaps for the stores and replicas whose checksums were not verified.

    A checksum needs no other node. So if the command `verify` has verified some replica, the stores that the user left
    out on purpose are not gaps. The comparison of replicas (JS026) still lists them.
    """
    is_verify_command = any(store.value.is_requested for store in stores.values())
    if is_verify_command and _verified_replicas(stores):
        gaps = (*store_gaps, *_unverified_gaps(stores))
        return [gap for gap in gaps if gap.missing.state is not EvidenceState.NOT_ASKED]
    return [*_merge_unrequested_gaps(store_gaps), *_unverified_gaps(stores)]


def _gaps_for_named_streams(stores: Mapping[str, Seen[StoredCopies]]) -> Iterator[Gap]:
    """Yield a gap for each stream that the user has named and that was not verified, so that it does not pass."""
    requested_names = set(chain.from_iterable(store.value.names for store in stores.values()))
    verified_names = set(chain.from_iterable(replica.names for replica in _verified_replicas(stores)))
    for name in sorted(requested_names - verified_names):
        yield Gap(None, Missing.of(Reason.INVALID, detail=f"no copy of a stream {name} was verified"))


@one_sample("the source reads suspect blocks twice")
@check(
    "JS026",
    name="replica-content-differs",
    severity=Severity.ERROR,
    needs=(Kind.STORED_COPIES,),
    explained_by=(*DIVIDED, *anywhere("JS016")),
    compares=True,
)
def replica_content_differs(cluster: Cluster) -> Iterator[Finding | Gap]:
    """A replica lacks messages in its store, or has them with other content than the other replicas.

    What it means: clients read different data, depending on the server. The numbers of messages can be equal, so the
    servers do not notice. This happens after a node has dropped a damaged part of a block, or has run alone.

    How it is seen: the messages in the stores are compared by sequence and digest, so compaction and compression make
    no difference. A message counts as missing if a majority has it, and no tombstone, index or limit has removed it.
    A second reading must show the same message. `run` compares Symphony's own buckets up to 1 MB each, while all
    servers report the same numbers. `symphony-doctor verify` compares all streams, also on stopped nodes.

    What else it could be: the directories are copies from different times. A replica that is only behind is not
    reported: see JS003.

    By hand: stop the node, move its copy and the stream's Raft log aside, and start it. If its messages have other
    times than those of the other nodes, it has accepted writes of its own. Save these first.

    Verify: `symphony-doctor verify STREAM` shows no JS026.
    """
    stores, store_gaps = known(cluster, lambda node: node.stored_copies)
    yield from (*_merge_unrequested_gaps(store_gaps), *_unverified_gaps(stores))
    for node in cluster.nodes:
        differing = _undamaged_but_different_replicas(node)
        if differing and not stores[node.name].value.is_requested:  # a routine `run`, and not `verify`
            # if the servers report different numbers, other checks judge the stream, and know which node ran alone
            differing = [replica for replica in differing if _do_servers_report_same_numbers(cluster, replica)]
        if differing:
            fault = f"{verb(len(differing), 'has', 'have')} other content on {node.name} than on other nodes"
            yield _finding(cluster, node, differing, fault)


def _undamaged_but_different_replicas(node: Node) -> list[StoredCopy]:
    """Return the faulty replicas of a node, except those with damaged blocks, which JS025 reports."""
    return [replica for replica in _replicas_on(node) if replica.is_faulty and not replica.damage]


def _replicas_on(node: Node) -> tuple[StoredCopy, ...]:
    return node.stored_copies.value.copies if isinstance(node.stored_copies, Seen) else ()


def _merge_unrequested_gaps(gaps: Iterable[Gap]) -> Iterable[Gap]:
    """Return the distinct gaps, without a node in those that only say that the comparison was not requested.

    A bundle from an earlier release has such a gap for every node.
    """
    merged = [Gap(None, gap.missing) if gap.missing.reason is Reason.NOT_REQUESTED else gap for gap in gaps]
    return dict.fromkeys(merged)


def _unverified_gaps(stores: Mapping[str, Seen[StoredCopies]]) -> Iterable[Gap]:
    """Return a gap for each distinct reason why a replica was not verified.

    If the doctor left a replica out on purpose, the gap names no node.
    """
    gaps = []
    for node, store in stores.items():
        for replica in store.value.copies:
            reason = replica.unverified
            if reason is None or reason.is_absence:
                continue  # it was verified, or there is nothing to verify
            is_left_out = reason.state is EvidenceState.NOT_ASKED
            gaps.append(Gap(None if is_left_out else node, reason))
    return dict.fromkeys(gaps)


def _do_servers_report_same_numbers(cluster: Cluster, replica: StoredCopy) -> bool:
    """Tell whether all servers report the same message count and last sequence for the stream of a replica.

    That needs a report from its leader, and from every node that has its directory.
    """
    stream = cluster.stream(replica.account, replica.stream)
    if stream is None or not stream.by_leader:
        return False
    has_report_for_each_directory = stream.directories <= stream.listed_by
    if not has_report_for_each_directory:
        return False
    return len(_reported_numbers(cluster, replica)) == 1


def _reported_numbers(cluster: Cluster, replica: StoredCopy) -> set[tuple[int, int] | None]:
    """Return each distinct pair of message count and last sequence that servers report for the stream of a replica.

    ``None`` stands for a server that lists the stream without its state.
    """
    numbers: set[tuple[int, int] | None] = set()
    for node in cluster.nodes:
        for report in items_of(node.streams):
            if report.account == replica.account and report.config.name == replica.stream:
                state = report.state
                numbers.add((state.messages, state.last_sequence) if state else None)
    return numbers


def _finding(cluster: Cluster, node: Node, faulty: list[StoredCopy], fault: str) -> Finding:
    """Return one finding on all faulty replicas of a node. ``fault`` completes the title after the stream names."""
    names = dict.fromkeys(replica.stream for replica in faulty)
    detail = _describe_consequences(faulty)

    decision = ""
    contested = dict.fromkeys(replica.stream for replica in faulty if replica.is_contested)
    if contested:
        decision = f"Decide which copy of {listing(contested)} stays. Each can have messages that the other lacks"
    return node_finding(
        title=f"{verb(len(faulty), 'Stream', 'Streams')} {listing(names)} {fault}",
        detail=detail,
        nodes=(node.name,),
        evidence=chain.from_iterable(_evidence(node, replica) for replica in faulty[:_MAX_EVIDENCE_STREAMS]),
        remedies=_remedies(cluster, node, faulty),
        decision=decision,
    )


def _describe_consequences(faulty: list[StoredCopy]) -> str:
    """Return the detail of a finding: that reads may fail, and what is affected in the first few streams."""
    detail = "A read may fail or return other data when this node serves it."
    with_affected_names = [replica for replica in faulty if replica.affected.names]
    for replica in with_affected_names[:_MAX_DETAIL_STREAMS]:
        place = f" in {replica.stream}" if len(faulty) > 1 else ""
        detail += f" Affected{place}: {_affected_names(replica)}."
    return detail


def _affected_names(replica: StoredCopy, max_names: int = 6) -> str:
    """List the keys, objects or subjects of a replica's faulty messages, such as ``keys a, b and 3 more``."""
    if replica.stream.startswith("KV_"):
        noun = "key"
    elif replica.stream.startswith("OBJ_"):
        noun = "object"
    else:
        noun = "subject"
    shown = replica.affected.names[:max_names]
    count = replica.affected.name_count
    more = f" and {count - len(shown):,} more" if count > len(shown) else ""
    return f"{verb(count, noun, f'{noun}s')} {', '.join(shown)}{more}"


def _evidence(node: Node, replica: StoredCopy) -> Iterator[EvidenceEntry]:
    """Yield an evidence entry for each damaged block of a replica, and one for its missing or different messages."""
    folder = f"{node.stored_copies.where}/{replica.account}/streams/{replica.stream}/msgs"
    for damage in replica.damage:
        actual = _DAMAGE[damage.kind].format(damage.offset)
        yield EvidenceEntry(node.name, f"{folder}/{damage.block}.blk", "an intact block", actual)
    affected = replica.affected
    if not affected.count:
        return
    is_single = affected.first == affected.last
    sequences = f"sequence {affected.first}" if is_single else f"sequences {affected.first} to {affected.last}"
    actual = f"{plural(affected.count, 'message')} missing or different, {sequences}"
    if affected.names:
        actual += f": {_affected_names(replica, len(affected.names))}"
    yield EvidenceEntry(node.name, folder, "all messages", actual)


def _remedies(cluster: Cluster, node: Node, faulty: list[StoredCopy]) -> Iterator[Remedy]:
    """Yield the remedies for the faulty replicas of a node, by what is known of an intact replica of each stream.

    If a running node has one, the faulty replica is rebuilt. If the rebuild is not possible yet, the operator must
    prepare the other nodes. Without any intact replica, only a backup helps.
    """
    reported = ClusterReplicas(cluster)
    stored = _stored_replicas(cluster)
    # each choice lists the intact replicas of the stream as `kept`; it is None for an unknown or unreplicated stream
    choices = {replica: _choose_intact_replicas(cluster, reported, stored, replica) for replica in faulty}
    rebuildable = _with_intact_replica_on_running_node(cluster, choices)
    rebuild_remedies = _rebuild_remedies(cluster, reported, node, rebuildable)
    yield from rebuild_remedies

    not_ready: list[str] = []
    without_intact_replica: list[StreamKey] = []
    for replica, choice in choices.items():
        if rebuild_remedies and replica in rebuildable:
            continue  # the remedies above cover it
        if choice is not None and choice.kept:
            not_ready.append(replica.stream)
        else:
            without_intact_replica.append(StreamKey(replica.account, replica.stream))
    if not_ready:
        yield Remedy(
            f"Make sure that the other nodes run, and that an intact copy of {listing(not_ready)} leads",
            (),
            preconditions=(f"Do not start or restart {node.name} yet",),
            follow_ups=(f"Run {doctor_command('verify')} again, with access to the servers",),
        )
    if without_intact_replica:
        yield from _remedies_without_intact_replica(cluster, without_intact_replica)


def _with_intact_replica_on_running_node(
    cluster: Cluster, choices: Mapping[StoredCopy, ReplicaChoice | None]
) -> dict[StoredCopy, ReplicaChoice]:
    """Keep only the faulty replicas that can be rebuilt, because a running node has an intact replica to copy."""
    running_nodes = {node.name for node in cluster.nodes if node.is_up}
    return {
        replica: choice
        for replica, choice in choices.items()
        if choice and _has_intact_replica_on(running_nodes, choice)
    }


def _rebuild_remedies(
    cluster: Cluster, reported: ClusterReplicas, node: Node, rebuildable: Mapping[StoredCopy, ReplicaChoice]
) -> list[Remedy]:
    """Return the remedies that rebuild the faulty replicas of a node; none if no rebuild is possible yet.

    A contested replica can have the only copy of writes from a time when its node ran alone. A rebuild would lose
    them, so each remedy except the move of a leader is then destructive, and left to a person.
    """
    if not rebuildable:
        return []
    remedies = rebuild(cluster, reported, node, list(rebuildable.values()))
    if not any(replica.is_contested for replica in rebuildable):
        return list(remedies)
    return [
        remedy if remedy.action == "stream.move-leader" else _as_destructive_manual_step(remedy) for remedy in remedies
    ]


def _as_destructive_manual_step(remedy: Remedy) -> Remedy:
    """Mark a remedy as destructive, and remove its action, so that the doctor does not execute it."""
    return replace(remedy, risk=Risk.DESTRUCTIVE, action=None, parameters=())


def _stored_replicas(cluster: Cluster) -> dict[tuple[str, str, str], StoredCopy]:
    """Return the result for each replica in the stores, by node, account and stream."""
    stored = {}
    for node in cluster.nodes:
        for replica in _replicas_on(node):
            stored[node.name, replica.account, replica.stream] = replica
    return stored


def _has_intact_replica_on(nodes: set[str], choice: ReplicaChoice) -> bool:
    return any(replica.node in nodes for replica in choice.kept)


def _remedies_without_intact_replica(cluster: Cluster, streams: list[StreamKey]) -> Iterator[Remedy]:
    """Yield the remedy that searches all nodes for an intact replica, and the last resort of a restore from a backup.

    The restore is not offered while a store that was not read may have an intact replica.
    """
    yield Remedy(
        f"Run {doctor_command('verify')} on all nodes with a replica: no intact copy of "
        f"{listing(key.name for key in streams)} is known",
        (),
        follow_ups=("If none is intact, write the affected messages again or restore a backup",),
    )
    # An unread store can have an intact replica only of a stream that has several replicas.
    may_be_in_unread_store = unread(cluster, Kind.STORE) and stored_replicated_streams(cluster.nodes).keys() & streams
    if not may_be_in_unread_store:
        yield replace(
            restore_from_backup(cluster, streams, replaces=True),
            condition="no copy is intact",
            costs=("This also removes the intact messages that were written after the backup",),
            is_last_resort=True,
        )


def _choose_intact_replicas(
    cluster: Cluster, reported: ClusterReplicas, stored: Mapping[tuple[str, str, str], StoredCopy], faulty: StoredCopy
) -> ReplicaChoice | None:
    """Divide all replicas of the stream of a ``faulty`` one into those that stay and those that must be rebuilt.

    ``reported`` has what the servers report. ``stored`` has the results of verifying the stores, by node, account
    and stream. A contested replica can have messages that the others lack, so it may be the right one. Then only
    fully verified replicas are chosen to stay, and the unverified ones are in neither group. Return ``None`` for an
    unknown or unreplicated stream.
    """
    stream = cluster.stream(faulty.account, faulty.stream)
    if stream is None or stream.config.num_replicas == 1:
        return None
    reported_by_node = reported.of(stream)
    to_keep = []
    to_rebuild = []
    for node in sorted(reported_by_node.keys() | stream.directories | stream.assigned):
        unreported_replica = ReplicaNumbers(node, last=0, last_at=0.0)
        replica = reported_by_node.get(node, unreported_replica)
        on_disk = stored.get((node, faulty.account, faulty.stream))
        is_verified = on_disk is not None and on_disk.unverified is None
        if on_disk is not None and on_disk.is_faulty:
            to_rebuild.append(replica)
        elif is_verified or not faulty.is_contested:
            to_keep.append(replica)
    return ReplicaChoice(
        stream, tuple(to_keep), tuple(to_rebuild), _leader_node_name(cluster, stream), faulty.is_contested
    )


def _leader_node_name(cluster: Cluster, stream: Stream) -> str:
    """Return the name of the node that leads a stream; an empty string if it is unknown."""
    leader = by_server_name(cluster).get(stream.state.leader) if stream.state is not None else None
    return leader.name if leader is not None else ""
