"""The messages in the stores: each has its checksum, and every replica has the same ones."""

from __future__ import annotations

from msgspec.structs import replace
from symphony_doctor.api import (
    Cluster,
    Copies,
    Copy,
    DamageKind,
    EvidenceEntry,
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
    Risk,
    Seen,
    Severity,
    State,
    StoredCopies,
    StoredCopy,
    StreamKey,
    Vote,
    check,
    known,
    plural,
)
from symphony_doctor.internal_api import doctor_command, items_of, node_finding, one_sample

from ..common.causes import DIVIDED, FULL_DISK, anywhere
from ..common.unread import unread
from ..common.wording import by_server_name, listing, verb
from ..remedies.procedures import stored_replicated_streams
from ..remedies.replicas import rebuild
from ..remedies.restoring import restore_from_backup

_MAX_STREAMS = 50
"""Streams that a finding names in its evidence."""

_MAX_LISTED = 3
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
    not reported. `run` reads Symphony's own buckets up to 1 MB each. `symphony-doctor verify` reads all streams.

    What else it could be: the directory is a copy that was made while its server was writing. Damage in a message that
    is already removed does not affect clients yet.

    By hand: stop the node, move its copy and its Raft logs aside, and start it. It fetches the stream from the other
    nodes. Without an intact copy, write the affected keys again or restore a backup. Check the node's disk and memory.

    Verify: `symphony-doctor verify STREAM` shows no JS025.
    """
    stores, gaps = known(cluster, lambda node: node.stored_copies)
    verified = [copy for store in stores.values() for copy in store.value.copies if copy.unverified is None]
    if verified and any(store.value.is_requested for store in stores.values()):
        # checksums need no other node; JS026 lists what was left out
        yield from (each for each in (*gaps, *_unverified(stores)) if each.missing.state is not State.NOT_ASKED)
    else:
        yield from (*_unasked_as_optional(gaps), *_unverified(stores))
    found = {name for copy in verified for name in copy.names}
    for name in sorted({name for store in stores.values() for name in store.value.names} - found):
        yield Gap(None, Missing.of(Reason.INVALID, detail=f"no copy of a stream {name} was verified"))
    for node in cluster.nodes:
        if damaged := [each for each in _copies(node) if each.damage]:
            yield _finding(cluster, node, damaged, f"{verb(len(damaged), 'is', 'are')} damaged on {node.name}")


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

    By hand: stop the node, move its copy and its Raft logs aside, and start it. If its messages have other times than
    those of the other nodes, it has accepted writes of its own. Save these first.

    Verify: `symphony-doctor verify STREAM` shows no JS026.
    """
    stores, gaps = known(cluster, lambda node: node.stored_copies)
    yield from (*_unasked_as_optional(gaps), *_unverified(stores))
    for node in cluster.nodes:
        odd = [each for each in _copies(node) if each.is_faulty and not each.damage]
        if odd and not stores[node.name].value.is_requested:
            # other checks judge the copies whose numbers differ, and know which node ran alone
            odd = [each for each in odd if _numbers_agree(cluster, each)]
        if odd:
            state = f"{verb(len(odd), 'has', 'have')} other content on {node.name} than on other nodes"
            yield _finding(cluster, node, odd, state)


def _copies(node: Node) -> tuple[StoredCopy, ...]:
    return node.stored_copies.value.copies if isinstance(node.stored_copies, Seen) else ()


def _unasked_as_optional(gaps: Iterable[Gap]) -> Iterable[Gap]:
    """Return the gaps; that of a bundle from an earlier release belongs to no node."""
    return dict.fromkeys(
        Gap(None, each.missing) if each.missing.reason is Reason.NOT_REQUESTED else each for each in gaps
    )


def _unverified(stores: Mapping[str, Seen[StoredCopies]]) -> Iterable[Gap]:
    """Return a gap for each reason why a copy was not verified. What the doctor leaves out belongs to no node."""
    return dict.fromkeys(
        Gap(None if why.state is State.NOT_ASKED else name, why)
        for name, store in stores.items()
        for copy in store.value.copies
        if (why := copy.unverified) is not None and not why.is_absence
    )


def _numbers_agree(cluster: Cluster, copy: StoredCopy) -> bool:
    stream = cluster.stream(copy.account, copy.stream)
    if stream is None or not stream.by_leader or not stream.directories <= stream.listed_by:
        return False
    held = (each for node in cluster.nodes for each in items_of(node.streams))
    states = (each.state for each in held if (each.account, each.config.name) == (copy.account, copy.stream))
    return len({each and (each.messages, each.last_sequence) for each in states}) == 1


def _finding(cluster: Cluster, node: Node, faulty: list[StoredCopy], state: str) -> Finding:
    streams = f"{verb(len(faulty), 'Stream', 'Streams')} {listing(dict.fromkeys(each.stream for each in faulty))}"
    named = [each for each in faulty if each.affected.names][:_MAX_LISTED]
    affected = (f"Affected{f' in {each.stream}' if len(faulty) > 1 else ''}: {_names(each)}." for each in named)
    contested = dict.fromkeys(each.stream for each in faulty if each.is_contested)
    return node_finding(
        title=f"{streams} {state}",
        detail=" ".join(("A read may fail or return other data when this node serves it.", *affected)),
        nodes=(node.name,),
        evidence=(entry for each in faulty[:_MAX_STREAMS] for entry in _evidence(node, each)),
        remedies=_remedies(cluster, node, faulty),
        decision=f"Decide which copy of {listing(contested)} stays. Each can have messages that the other lacks"
        if contested
        else "",
    )


def _names(copy: StoredCopy, most: int = 6) -> str:
    noun = "key" if copy.stream.startswith("KV_") else "object" if copy.stream.startswith("OBJ_") else "subject"
    shown = copy.affected.names[:most]
    count = copy.affected.name_count
    more = f" and {count - len(shown):,} more" if count > len(shown) else ""
    return f"{verb(count, noun, f'{noun}s')} {', '.join(shown)}{more}"


def _evidence(node: Node, copy: StoredCopy) -> Iterator[EvidenceEntry]:
    folder = f"{node.stored_copies.where}/{copy.account}/streams/{copy.stream}/msgs"
    affected = copy.affected
    for each in copy.damage:
        found = _DAMAGE[each.kind].format(each.offset)
        yield EvidenceEntry(node.name, f"{folder}/{each.block}.blk", "an intact block", found)
    if affected.count:
        one = affected.first == affected.last
        sequences = f"sequence {affected.first}" if one else f"sequences {affected.first} to {affected.last}"
        names = f": {_names(copy, len(affected.names))}" if affected.names else ""
        found = f"{plural(affected.count, 'message')} missing or different, {sequences}{names}"
        yield EvidenceEntry(node.name, folder, "all messages", found)


def _remedies(cluster: Cluster, node: Node, faulty: list[StoredCopy]) -> Iterator[Remedy]:
    """Rebuild the copies that have an intact one elsewhere, and say what is left for the others."""
    copies = Copies(cluster)
    stored = {(other.name, each.account, each.stream): each for other in cluster.nodes for each in _copies(other)}
    votes = {each: _vote(cluster, copies, stored, each) for each in faulty}
    up = {other.name for other in cluster.nodes if other.is_up}
    ready = {each: vote for each, vote in votes.items() if vote and any(copy.node in up for copy in vote.kept)}
    remedies = rebuild(cluster, copies, node, list(ready.values())) if ready else ()
    for remedy in remedies:
        # the copy can have the only writes of a time when its node ran alone
        is_loss = remedy.action != "stream.move-leader" and any(each.is_contested for each in ready)
        yield replace(remedy, risk=Risk.DESTRUCTIVE, action=None, parameters=()) if is_loss else remedy
    left = {each: vote for each, vote in votes.items() if each not in ready or not remedies}
    if waiting := [each.stream for each, vote in left.items() if vote is not None and vote.kept]:
        yield Remedy(
            f"Make sure that the other nodes run, and that an intact copy of {listing(waiting)} leads",
            (),
            preconditions=(f"Do not start or restart {node.name} yet",),
            follow_ups=(f"Run {doctor_command('verify')} again, with access to the servers",),
        )
    if lost := [StreamKey(each.account, each.stream) for each, vote in left.items() if vote is None or not vote.kept]:
        yield Remedy(
            f"Run {doctor_command('verify')} on all nodes with a replica: no intact copy of "
            f"{listing(each.name for each in lost)} is known",
            (),
            follow_ups=("If none is intact, write the affected messages again or restore a backup",),
        )
    if lost and not (unread(cluster, Kind.STORE) and stored_replicated_streams(cluster.nodes).keys() & lost):
        yield replace(
            restore_from_backup(cluster, lost, replaces=True),
            condition="no copy is intact",
            costs=("This also removes the intact messages that were written after the backup",),
            is_last_resort=True,
        )


def _vote(
    cluster: Cluster, copies: Copies, stored: Mapping[tuple[str, str, str], StoredCopy], own: StoredCopy
) -> Vote | None:
    """Divide the copies of a replicated stream into the faulty ones and those that stay."""
    stream = cluster.stream(own.account, own.stream)
    if stream is None or stream.config.num_replicas == 1:
        return None
    reported = copies.of(stream)
    kept = []
    odd = []
    for name in sorted(reported.keys() | stream.directories | stream.assigned):
        copy = reported.get(name, Copy(name, 0, 0.0))
        found = stored.get((name, own.account, own.stream))
        if found is not None and found.is_faulty:
            odd.append(copy)
        elif not own.is_contested or (found is not None and found.unverified is None):
            kept.append(copy)
    leader = by_server_name(cluster).get(stream.state.leader) if stream.state is not None else None
    return Vote(stream, tuple(kept), tuple(odd), leader.name if leader is not None else "", own.is_contested)
