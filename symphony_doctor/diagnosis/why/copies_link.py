"""The link of the copies of one key or object: the replicas, the origin of the bucket, and its mirrors."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from symphony_doctor.diagnosis.why.context import (
    LinkState,
    Note,
    RequestContext,
    fault_note,
    possible_cause,
    unchecked_note,
    unseen_note,
)
from symphony_doctor.diagnosis.why.entry_inquiry import origins_of
from symphony_doctor.diagnosis.why.entry_link import age_of, label_of, now_of
from symphony_doctor.diagnosis.why.stored import (
    BucketEntry,
    DirectRead,
    EntryOperation,
    OriginEntry,
    Revision,
    StreamInfoWithSubjects,
)
from symphony_doctor.model import retention
from symphony_doctor.model.command import doctor_command
from symphony_doctor.model.evidence import Missing, Seen
from symphony_doctor.model.jetstream import Stream
from symphony_doctor.model.lookup import items_of, reported_streams
from symphony_doctor.model.words import first_few, join_names, plural

_COPY_SECONDS: Final = 5.0
"""Seconds in which a healthy replica or mirror gets a message."""


def copies_link(context: RequestContext) -> Iterator[Note]:
    """Judge whether a bucket's origins, replicas and mirrors have the same last revision of the key or object.

    Yield nothing if that revision was not read: the link of the key or the object reports why.
    """
    entry = context.live.entry
    if not isinstance(entry, BucketEntry) or isinstance(entry.last, Missing):
        return
    if isinstance(entry.info, Missing):
        yield unseen_note(entry.info)
        return
    for origin in entry.origins:
        yield _compare_origin(context, entry, origin)
    yield from _compare_replicas(context, entry, entry.info.value)
    if entry.last.value is not None:
        yield from _compare_mirrors(context, entry.last.value)


def _describe_revision(sequence: int) -> str:
    return f"revision {sequence}" if sequence else "no message"


def _compare_replicas(context: RequestContext, entry: BucketEntry, info: StreamInfoWithSubjects) -> Iterator[Note]:
    """Yield whether all replicas of a bucket return the same revision of the key as its leader.

    The evidence is a series of direct gets, to each of which a random replica has responded. A follower that none of
    them reached is judged by its last sequence instead. A sequence of 0 means that the key has no message.
    """
    last_revision = entry.last.get()
    leader_sequence = last_revision.sequence if last_revision else 0
    if differing_reads := [read for read in items_of(entry.direct_reads) if read.sequence != leader_sequence]:
        yield _differing_reads_note(context, entry, differing_reads, leader_sequence)
        return
    if not entry.is_from_leader:
        # without the leader's revision, there is nothing to compare the replicas with
        reason = entry.direct_reads if isinstance(entry.direct_reads, Missing) else "response of the leader"
        yield unseen_note(reason)
        return

    unreached_followers = _unreached_followers(entry, info)
    agreement = _describe_agreement(info, unreached_followers, leader_sequence)
    if not unreached_followers:
        yield Note(agreement)
        return
    yield Note(f"{agreement}; not seen: {', '.join(unreached_followers)}")
    yield _why_unreached(entry, unreached_followers)
    if last_revision is not None:
        yield from _compare_last_sequences(context, entry, last_revision, unreached_followers)


def _unreached_followers(entry: BucketEntry, info: StreamInfoWithSubjects) -> list[str]:
    """Return the sorted followers of a bucket that have not responded to any direct get from their replica.

    A reply that names another stream came from a mirror, and does not count. A reply without a message names no stream.
    """
    reached_servers = {read.server for read in items_of(entry.direct_reads) if read.stream in {"", entry.stream}}
    return sorted(replica.name for replica in info.cluster.replicas if replica.name not in reached_servers)


def _describe_agreement(info: StreamInfoWithSubjects, unreached_followers: list[str], sequence: int) -> str:
    """Return a clause which says that the leader and the followers that were reached all return one revision."""
    leader = info.cluster.leader or "its server"
    followers = (replica.name for replica in info.cluster.replicas)
    agreeing_servers = sorted({leader, *followers} - set(unreached_followers))
    verb = "returns" if len(agreeing_servers) == 1 else "return"
    return f"{join_names(agreeing_servers)} {verb} {_describe_revision(sequence)}"


def _why_unreached(entry: BucketEntry, followers: list[str]) -> Note:
    """Return the reason why no direct get is known to have reached some followers."""
    reads = entry.direct_reads
    if isinstance(reads, Missing):
        return unseen_note(reads)
    if reads.lacking is not None:
        return unseen_note(reads.lacking)
    if any(read.server for read in reads.value):
        return unchecked_note(f"no direct get is known to have reached {join_names(followers)}")
    return unchecked_note(f"no difference in {plural(len(reads.value), 'direct get')}, but the replica is unknown")


def _differing_reads_note(
    context: RequestContext, entry: BucketEntry, differing_reads: list[DirectRead], leader_sequence: int
) -> Note:
    """Return the fault that some direct gets of a key return another revision than the stream's leader.

    A diverged replica causes that, and so does a mirror with mirror_direct, which responds to direct gets for its
    origin. Only the result of the first of ``differing_reads`` is described. A sequence of 0 means no message.
    """
    first_read = differing_reads[0]
    servers = sorted({read.server for read in differing_reads if read.sequence == first_read.sequence and read.server})
    gets = f"Direct gets on {join_names(servers)}" if servers else "Some direct gets"
    title = (
        f"{gets} find {_describe_revision(first_read.sequence)} for {label_of(context)}; "
        f"the leader returns {_describe_revision(leader_sequence)}"
    )
    detail = "Clients read from a random copy, so their results vary."
    fix = f"Compare the replicas with {doctor_command('verify')}, which offers the repair"
    mirrors = _direct_mirrors(context, entry.stream)
    # a reply without a message names no stream, so any of these mirrors can have sent it
    may_be_from_mirror = first_read.stream in mirrors or (mirrors and not first_read.stream)
    if may_be_from_mirror:
        detail += f" With mirror_direct, {first_read.stream or first_few(mirrors, 3)} responds too."
        fix = "Examine the mirror with --stream, or turn off its mirror_direct. Then ask again"
    return fault_note(title, fix, detail)


def _direct_mirrors(context: RequestContext, origin: str) -> list[str]:
    """Return the names of the account's mirrors that respond to direct gets for an origin."""
    names = []
    for stream in context.cluster.streams:
        if stream.account != context.complaint.account or stream.name == origin:
            continue
        if stream.config.mirror == origin and retention.setting(stream.config, "mirror_direct"):
            names.append(stream.name)
    return names


def _compare_last_sequences(
    context: RequestContext, entry: BucketEntry, last: Revision, servers: list[str]
) -> Iterator[Note]:
    """Yield whether the replicas on some servers have reached the sequence of ``last``, the key's last revision.

    That does not prove that they still store it. A replica that is behind counts only if it had time to catch up.
    """
    for node in context.cluster.nodes:
        if node.peer_name not in servers:
            continue
        for state in reported_streams(node):
            if (state.account, state.config.name) != (context.complaint.account, entry.stream):
                continue
            if state.last_sequence >= last.sequence:
                yield Note(f"its replica has reached sequence {state.last_sequence}", node.name)
            elif _had_time_to_replicate(context, last):
                title = f"The replica on {node.name} lacks revision {last.sequence} of {label_of(context)}"
                fix = f"Let it catch up. If it stays behind, {doctor_command('run')} shows why"
                yield possible_cause(title, fix, f"Its last sequence is {state.last_sequence}.")


def _had_time_to_replicate(context: RequestContext, revision: Revision) -> bool:
    """Tell whether a revision was stored well before the diagnosis read the sequences of the streams."""
    times = [node.jetstream.read_at for node in context.cluster.nodes if isinstance(node.jetstream, Seen)]
    first_read_at = min(filter(None, times), default=context.cluster.observed_at)
    return revision.stored_at + _COPY_SECONDS < first_read_at


def _compare_origin(context: RequestContext, entry: BucketEntry, origin: OriginEntry) -> Note:
    """Return a note that compares a key's last revision in a bucket with that in a stream which the bucket copies.

    That stream is the origin of the bucket's mirror, or of one of its sources. Both revisions are compared by their
    sequence in the origin, where 0 means that the key has no message.
    """
    origin_label = _describe_origin(context, origin)
    if isinstance(origin.last, Missing):
        reason = origin.last
        return Note(f"{origin_label} was not read: {reason.why}", state=LinkState.NOT_SEEN, missing=reason)

    original = origin.last.value
    original_sequence = original.sequence if original else 0
    copied_sequence = _sequence_in_origin(entry, origin.stream)
    if copied_sequence is None:
        return Note(f"the last revision is not from {origin_label}")
    if copied_sequence == original_sequence:
        return Note(f"{origin_label} has {_describe_revision(copied_sequence)} too")
    if original is None or original_sequence < copied_sequence:
        return _ahead_of_origin(context, entry, origin_label, original_sequence)
    return _judge_uncopied_revision(context, entry, origin_label, original, copied_sequence)


def _describe_origin(context: RequestContext, origin: OriginEntry) -> str:
    """Return "its origin NAME", followed by the origin's account if that is not the account of the complaint."""
    label = f"its origin {origin.stream}"
    if origin.account not in {"", context.complaint.account}:
        label += f" of account {context.account_name(origin.account)}"
    return label


def _sequence_in_origin(entry: BucketEntry, origin_stream: str) -> int | None:
    """Return the sequence that a bucket's last revision of a key had in the origin from which it was copied.

    Return 0 if the bucket has no revision, and ``None`` if the revision is not from this origin. A mirror keeps the
    sequences of its origin. A sourced message gets a new sequence, and has its original one in a header.
    """
    copy = entry.last.get()
    is_mirror = entry.info.get().config.mirror is not None
    if copy is None:
        return 0
    if is_mirror:
        return copy.sequence
    if copy.source is None or copy.source.stream != origin_stream:
        return None
    return copy.source.sequence


def _judge_uncopied_revision(
    context: RequestContext, entry: BucketEntry, origin_label: str, original: Revision, copied_sequence: int
) -> Note:
    """Return a note on a revision of the origin (``original``) that the bucket has not copied.

    That is a fault, unless the revision is too recent to have arrived, or removes a key that the bucket lacks anyway.
    ``copied_sequence`` is the origin's sequence of the revision that the bucket has instead.
    """
    now = now_of(context, entry)
    if original.stored_at + _COPY_SECONDS > now:
        return unchecked_note(f"{origin_label} has just changed it, so the copy was not compared")
    if entry.last.get() is None and original.operation is not EntryOperation.WRITTEN:
        return Note(f"{original.operation} in {origin_label} {age_of(original, now)}")
    return _behind_origin(context, entry, origin_label, original, copied_sequence)


def _ahead_of_origin(context: RequestContext, entry: BucketEntry, origin_label: str, original_sequence: int) -> Note:
    """Return a note on a mirroring or sourcing bucket that has a later revision of the key than its origin.

    That is a possible cause only if the bucket's leader has returned a value, and not a delete marker.
    """
    copy = entry.last.get()
    has_value = copy is not None and copy.operation is EntryOperation.WRITTEN
    if not (has_value and entry.is_from_leader):
        return Note(f"{origin_label} has {_describe_revision(original_sequence)}")
    title = f"{entry.stream} has a value of {label_of(context)} that {origin_label} does not have"
    detail = "A copy does not follow a purge of the stream, an expiry without a marker, or a restore of its origin."
    return possible_cause(title, "Write or delete it in the origin: the copy follows that", detail)


def _behind_origin(
    context: RequestContext, entry: BucketEntry, origin_label: str, original: Revision, copied_sequence: int
) -> Note:
    """Return the fault that a mirroring or sourcing bucket lacks ``original``, the key's last revision in its origin.

    ``copied_sequence`` is the origin's sequence of the revision that the bucket has instead; 0 if it has none.
    """
    info = entry.info.get()
    age = age_of(original, now_of(context, entry))
    title = f"{entry.stream} lacks revision {original.sequence} of {label_of(context)}, which {origin_label} has"
    detail = f"It was {original.operation} there {age}. The copy has {_describe_revision(copied_sequence)}."
    if info.config.mirror is not None and info.state.last_seq >= original.sequence:
        detail += " The mirror has passed this sequence: a limit, a purge or its start position has left it out."
        fix = "Write it again in the origin, and compare the limits of both streams"
    else:
        fix = "Check the imports and the limits of the copy. Until it has caught up, read from the origin"
    # the fault is certain only if the bucket's leader has answered, because a follower can merely be behind
    return fault_note(title, fix, detail, is_sure=entry.is_from_leader)


def _compare_mirrors(context: RequestContext, last: Revision) -> Iterator[Note]:
    """Yield whether the bucket's mirrors have reached the sequence of ``last``, the key's last revision.

    The mirrors are not asked for the key itself, because that needs a user of each mirror's account.
    """
    mirrors = [stream for stream in context.cluster.streams if _is_mirror_of(context, stream)]
    lagging_names = []
    unproven_names = []
    for mirror in mirrors:
        state = retention.led_state(mirror)
        if state is not None and state.last_sequence >= last.sequence:
            continue  # this mirror has reached the revision
        name = f"{mirror.name} of account {context.account_name(mirror.account)}"
        if state is not None and _should_have_revision(context, mirror, last):
            lagging_names.append(name)
        else:
            unproven_names.append(name)
    yield from _mirror_notes(context, last, lagging_names, unproven_names, len(mirrors))


def _mirror_notes(
    context: RequestContext, last: Revision, lagging_names: list[str], unproven_names: list[str], mirror_count: int
) -> Iterator[Note]:
    """Yield the notes on whether a bucket's mirrors have ``last``, the last revision of a key. The worst case decides.

    A lagging mirror should have the revision by now, but lacks it. An unproven mirror has an unknown state, or may
    lack the revision for a good reason: it has a filter, or has not had the time to copy it.
    """
    if lagging_names:
        names = first_few(lagging_names, 2)
        title = f"Revision {last.sequence} of {label_of(context)} has not reached the mirror {names}"
        yield possible_cause(title, "Ask again with --account and --stream of the mirror, to examine its connection")
    elif unproven_names:
        yield unchecked_note(f"the mirror {first_few(unproven_names, 2)} is not known to have revision {last.sequence}")
    elif mirror_count:
        yield Note(f"sequence {last.sequence} was reached by {plural(mirror_count, 'mirror')}")
        yield unchecked_note("its mirrors were not asked for it; use --as with a user of the mirror's account")


def _should_have_revision(context: RequestContext, mirror: Stream, revision: Revision) -> bool:
    """Tell whether a mirror has no filter that could exclude a revision, and has had the time to copy it."""
    is_filtered = any(path.startswith(("mirror.filter", "mirror.subject")) for path, _ in mirror.config.settings)
    return not is_filtered and _had_time_to_replicate(context, revision)


def _is_mirror_of(context: RequestContext, stream: Stream) -> bool:
    """Tell whether a stream mirrors the stream of the request, and not another one of the same name."""
    if context.stream is None or stream.config.mirror != context.stream.name or stream is context.stream:
        return False
    # if the request's stream is a mirror itself, that of another account is taken to mirror the same origin
    if context.stream.config.mirror is not None and stream.account != context.stream.account:
        return False  # it only seems to match, because a mirror can have the name of its origin
    api = retention.setting(stream.config, "mirror.external.api")
    return origins_of(context.stream.name, api, stream.account, context.cluster) == [context.stream]
