"""Reads the metadata of one key or object: in its bucket, in the replicas, and in the bucket's origins."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Final

from symphony_doctor.diagnosis.why.complaint import Complaint
from symphony_doctor.diagnosis.why.entry_names import is_valid_key, name_in, subject_of
from symphony_doctor.diagnosis.why.stored import (
    BucketEntry,
    DirectRead,
    EntryOperation,
    OriginEntry,
    Revision,
    StreamInfoWithSubjects,
    Transform,
    Upstream,
)
from symphony_doctor.diagnosis.why.stream_reader import StreamReader
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.evidence import Evidence, Missing, Reason, Seen
from symphony_doctor.model.jetstream import Stream
from symphony_doctor.model.subjects import covers

OpenReader = Callable[[str, str], Awaitable[StreamReader | Missing]]
"""Returns a reader for an account and a stream."""

_MAX_REVISIONS: Final = 64
"""The longest history that client libraries allow."""

_MAX_BYTES: Final = 4 * 1024**2
"""The payloads that arrive for the earlier revisions, and again for the direct gets."""

_READS_PER_REPLICA: Final = 8
"""With three replicas, one of them gets none of these reads in 1 of 5,600 cases."""

_MAX_ORIGINS: Final = 4
_REPLICATION_SECONDS: Final = 1.0
"""Seconds in which a healthy replica follows its leader."""


async def read_entry(complaint: Complaint, cluster: Cluster, open_reader: OpenReader) -> BucketEntry | Missing:
    """Read the last revision of a complaint's key or object, then its details, its replicas and its origins.

    If the user may not read the state of the stream, only the last revision is read. If the login fails, or the state
    is missing for another reason, return that reason.
    """
    reader = await open_reader(complaint.account, complaint.stream)
    if isinstance(reader, Missing):
        return reader
    reader, info = await _find_bucket(reader, complaint, cluster)
    if isinstance(info, Missing):
        if info.reason is Reason.NOT_ALLOWED:
            return await _read_without_info(reader, complaint.entry, info)
        return info

    subject = _stored_subject(reader.stream, complaint.entry, info.value)
    last = await _last_if_listed(reader, subject, info.value)
    revision_count = info.value.state.subjects.get(subject, 0)
    # the stream counts messages for the subject, but the get has returned none
    is_unreadable = revision_count and isinstance(last, Seen) and last.value is None
    if is_unreadable:
        last = await _confirm_unreadable(reader, subject)
    # without revisions, no get was sent: the absence comes from the leader's STREAM.INFO
    is_from_leader = reader.can_ask_leader or not revision_count

    entry = BucketEntry(reader.stream, info, last, is_from_leader=is_from_leader, revisions=revision_count)
    if isinstance(last, Seen):
        # each of these adds its results to the entry
        await asyncio.gather(
            _read_details(reader, entry, info.value),
            _read_replicas(reader, entry, subject, info.value),
            _read_origins(entry, subject, info.value, complaint.account, cluster, open_reader),
        )
    return entry


async def _find_bucket(
    reader: StreamReader, complaint: Complaint, cluster: Cluster
) -> tuple[StreamReader, Evidence[StreamInfoWithSubjects]]:
    """Return the reader of the complaint's bucket, and the bucket's state with the message count of the key or object.

    If the diagnosis has not seen the bucket, its stream was only guessed to be KV_NAME. If the state of that stream is
    missing, the object store OBJ_NAME is tried, and its reader is returned if it responds.
    """
    name = complaint.entry
    # an invalid key cannot be stored, so it counts as not found without a request
    info: Evidence[StreamInfoWithSubjects] = Missing.of(Reason.NOT_FOUND, f"key {name}")
    if complaint.object or is_valid_key(name):
        info = await reader.info(_in_any_bucket(subject_of(reader.stream, name)))

    is_stream_known = cluster.stream(complaint.account, complaint.stream) is not None
    is_stream_guessed = complaint.bucket and complaint.key and not is_stream_known
    if isinstance(info, Missing) and is_stream_guessed:
        store_reader = reader.of_stream(f"OBJ_{complaint.bucket}")
        store_info = await store_reader.info(_in_any_bucket(subject_of(store_reader.stream, name)))
        if isinstance(store_info, Seen):
            return store_reader, store_info
    return reader, info


async def _read_without_info(reader: StreamReader, name: str, refusal: Missing) -> BucketEntry:
    """Read only the last revision, for a user that may get messages but not the state of the stream.

    ``refusal`` is why the state is missing. It also stands for all details that depend on the state.
    """
    last = await reader.last(subject_of(reader.stream, name))
    return BucketEntry(
        stream=reader.stream,
        info=refusal,
        last=last,
        is_from_leader=reader.can_ask_leader,
        other_names=refusal,
        stored_chunks=refusal,
        has_link_target=refusal,
        direct_reads=refusal,
    )


def _in_any_bucket(subject: str) -> str:
    """Replace the bucket in a subject with ``*``. A mirror keeps the subjects of its origin, and then matches too."""
    kind, _, rest = subject.split(".", 2)
    return f"{kind}.*.{rest}"


def _stored_subject(stream: str, name: str, info: StreamInfoWithSubjects) -> str:
    """Return the subject under which a bucket's stream stores the key or the object ``name``.

    Usually the subject has the bucket's own name, but a mirror can keep the subjects of its origin. ``info`` lists the
    subjects that the stream has for this name, under any bucket name. If a mirror has none, return the subject that a
    copied message would get.
    """
    usual_subject = subject_of(stream, name)
    listed_subjects = list(info.state.subjects)
    mirror = info.config.mirror
    if mirror is None or usual_subject in listed_subjects:
        return usual_subject
    if listed_subjects:
        return listed_subjects[0]
    keeps_origin_subjects = not mirror.subject_transforms and mirror.name.startswith(("KV_", "OBJ_"))
    return subject_of(mirror.name, name) if keeps_origin_subjects else usual_subject


async def _last_if_listed(
    reader: StreamReader, subject: str, info: StreamInfoWithSubjects
) -> Evidence[Revision | None]:
    """Return the last message of a subject; ``None`` if ``info`` does not list the subject."""
    if subject not in info.state.subjects:
        # a server would count the request for a missing message as an error of the account
        return Seen(None, "STREAM.INFO")
    return await reader.last(subject)


async def _confirm_unreadable(reader: StreamReader, subject: str) -> Evidence[Revision | None]:
    """Wait, and retry the get of a listed subject that returned no message.

    The result counts only if the stream still lists the subject. Otherwise the message was removed meanwhile.
    """
    await asyncio.sleep(_REPLICATION_SECONDS)
    last = await reader.last(subject)
    info = await reader.info(subject)
    if isinstance(info, Missing):
        return info
    return last if subject in info.value.state.subjects else Missing.of(Reason.CHANGING, subject)


async def _read_last(reader: StreamReader, subject: str) -> Evidence[Revision | None]:
    """Read the state of the stream, then the last message of a subject. It is unknown if the two disagree."""
    info = await reader.info(subject)
    if isinstance(info, Missing):
        return info
    last = await _last_if_listed(reader, subject, info.value)
    if isinstance(last, Seen) and last.value is None and subject in info.value.state.subjects:
        return Missing.of(Reason.CHANGING, subject)
    return last


async def _read_details(reader: StreamReader, entry: BucketEntry, info: StreamInfoWithSubjects) -> None:
    """Add to an entry its earlier revisions, and for an object whether its link target or its chunks exist.

    If the bucket has no message for the entry, add the names of its other entries instead, to suggest similar ones.
    """
    last = entry.last.get()
    if last is None and entry.revisions:
        return  # it is listed, but unreadable
    if last is None:
        entry.other_names = await _read_entry_names(reader, info)
        return
    if entry.revisions > 1:
        entry.earlier = await _earlier_revisions(reader, last)
    description = last.description
    if description is None:
        return  # only an object has a description
    if description.link_bucket:
        store = reader.of_stream(f"OBJ_{description.link_bucket}")
        entry.has_link_target = await _has_object(store, description.link_name)
    else:
        entry.stored_chunks = await _count_chunks(reader, last, description.chunk_subject)


async def _read_entry_names(reader: StreamReader, info: StreamInfoWithSubjects) -> Evidence[list[str]]:
    """Read the names of the keys or objects in a bucket."""
    subjects = await reader.subjects(info)
    if isinstance(subjects, Missing):
        return subjects
    return Seen([name_in(subject) for subject in subjects.value], subjects.where)


async def _earlier_revisions(reader: StreamReader, last: Revision) -> list[Revision]:
    """Read the revisions of a key before its last one, the oldest first, up to a limit of number and size."""
    revisions: list[Revision] = []
    while len(revisions) < _MAX_REVISIONS and sum(revision.size for revision in revisions) < _MAX_BYTES:
        start_sequence = revisions[-1].sequence + 1 if revisions else 1
        following = await reader.first_from(start_sequence, last.subject)
        if isinstance(following, Missing) or following.value is None or following.value.sequence >= last.sequence:
            break
        revisions.append(following.value)
    return revisions


async def _count_chunks(reader: StreamReader, description: Revision, chunk_subject: str) -> Evidence[int]:
    """Count the stored chunks of an object. The count is unknown if its description has changed meanwhile."""
    info = await reader.info(chunk_subject)
    if isinstance(info, Missing):
        return info
    # a client that replaces or deletes the object removes the chunks after it has written a new description
    reread = await reader.last(description.subject)
    if isinstance(reread, Missing):
        return reread
    if reread.value != description:
        return Missing.of(Reason.CHANGING, "the object")
    return Seen(info.value.state.subjects.get(chunk_subject, 0), info.where)


async def _has_object(store: StreamReader, name: str) -> Evidence[bool]:
    """Tell whether an object exists; without a name, whether its store does."""
    pattern = _in_any_bucket(subject_of(store.stream, name)) if name else ""
    info = await store.info(pattern)
    if isinstance(info, Missing):
        return Seen(value=False, where=info.where) if info.is_absence else info
    if not name:
        return Seen(value=True, where=info.where)
    last = await _last_if_listed(store, _stored_subject(store.stream, name, info.value), info.value)
    if isinstance(last, Missing):
        return last
    return Seen(last.value is not None and last.value.operation is EntryOperation.WRITTEN, last.where)


async def _read_replicas(reader: StreamReader, entry: BucketEntry, subject: str, info: StreamInfoWithSubjects) -> None:
    """Ask the replicas for the key with direct gets, and set ``entry.direct_reads`` to their results.

    If a result differs from the leader's revision, the gets are repeated. If the replicas cannot be asked or compared,
    ``entry.direct_reads`` gets the reason.
    """
    if not info.config.allow_direct:
        entry.direct_reads = Missing.of(Reason.NOT_READ, "followers", "cannot be asked without allow_direct")
        return
    # the user may not ask the leader, so there is no revision to compare the replicas with
    if not entry.is_from_leader:
        entry.direct_reads = Missing.of(Reason.NOT_ALLOWED, f"$JS.API.STREAM.MSG.GET.{reader.stream}")
        return

    last = entry.last.get()
    leader_sequence = last.sequence if last else 0
    reads = await _direct_reads(reader, subject, info, last)
    if isinstance(reads, Seen) and any(read.sequence != leader_sequence for read in reads.value):
        reads = await _repeat_direct_reads(reader, entry, subject, info)
    entry.direct_reads = reads


async def _repeat_direct_reads(
    reader: StreamReader, entry: BucketEntry, subject: str, info: StreamInfoWithSubjects
) -> Evidence[list[DirectRead]]:
    """Give the replicas time to catch up, then repeat the direct gets of a key and return their results.

    The results are to be compared with the leader's revision in ``entry``. So the leader is asked again afterwards:
    if a client has changed the key meanwhile, only results that are older than that revision are returned.
    """
    expected_last = entry.last.get()
    await asyncio.sleep(_REPLICATION_SECONDS)
    reads = await _direct_reads(reader, subject, info, expected_last)
    if entry.revisions:
        current_last = await reader.last(subject)
    else:
        # the key was absent, and a get of a missing message counts as an API error, so check the state first
        current_last = await _read_last(reader, subject)
    if isinstance(current_last, Missing):
        return current_last
    if isinstance(reads, Missing) or current_last.value == expected_last:
        return reads
    return _reads_older_than(expected_last, reads)


def _reads_older_than(expected_last: Revision | None, reads: Seen[list[DirectRead]]) -> Evidence[list[DirectRead]]:
    """Return the reads that prove a stale replica although clients keep changing the key, or else why none do.

    If the leader had revision 7 before the reads, a read of 8 may just be a new write. A read of 6 is stale anyway.
    """
    expected_sequence = expected_last.sequence if expected_last else 0
    stale_reads = [read for read in reads.value if 0 < read.sequence < expected_sequence]
    if stale_reads:
        return Seen(stale_reads, reads.where)
    return Missing.of(Reason.NOT_READ, "replicas", "were not compared, because clients change it meanwhile")


async def _direct_reads(
    reader: StreamReader, subject: str, info: StreamInfoWithSubjects, last: Revision | None
) -> Evidence[list[DirectRead]]:
    """Send direct gets of a subject until each online replica has responded, or a limit is reached.

    A random replica responds to each get, so several rounds may be needed. ``last`` is the leader's revision. If a
    get fails, the results so far are returned, marked as incomplete.
    """
    followers = {replica.name for replica in info.cluster.replicas if not replica.offline}
    unreached_servers = {info.cluster.leader, *followers}
    max_reads = _max_direct_reads(len(unreached_servers), last)
    reads: list[DirectRead] = []
    while unreached_servers and len(reads) < max_reads:
        read = await reader.read_directly(subject)
        if isinstance(read, Missing):
            return Seen(reads, "direct gets", lacking=read) if reads else read
        reads.append(read.value)
        # A mirror can respond too, which does not count as reaching a replica. A "not found" reply names no stream.
        if read.value.stream in {"", reader.stream}:
            unreached_servers.discard(read.value.server)
    return Seen(reads, "direct gets")


def _max_direct_reads(replica_count: int, last: Revision | None) -> int:
    """Return how many direct gets to send at most: fewer if the revision ``last`` is large, but at least one."""
    bytes_per_reply = max(1, last.size) if last else 1
    return max(1, min(_READS_PER_REPLICA * replica_count, _MAX_BYTES // bytes_per_reply))


async def _read_origins(
    entry: BucketEntry,
    subject: str,
    info: StreamInfoWithSubjects,
    account: str,
    cluster: Cluster,
    open_reader: OpenReader,
) -> None:
    """Add to ``entry.origins`` the key's last revision in each stream that its bucket mirrors or sources.

    An origin that cannot be read gets the reason instead. ``subject``, ``info`` and ``account`` are those of the
    bucket. One last item stands for all origins above the limit.
    """
    upstreams = [info.config.mirror] if info.config.mirror else list(info.config.sources or ())
    for upstream in upstreams[:_MAX_ORIGINS]:
        origin = _only_origin(upstream, account, cluster)
        origin_account = origin.account if origin is not None else ""
        last = await _read_last_in_origin(origin, _subject_in_origin(upstream, subject), open_reader)
        entry.origins.append(OriginEntry(origin_account, upstream.name, last))

    if len(upstreams) > _MAX_ORIGINS:
        not_read = Missing.of(Reason.NOT_READ, f"only {_MAX_ORIGINS} sources", "are read")
        entry.origins.append(OriginEntry("", upstreams[_MAX_ORIGINS].name, not_read))


def _only_origin(upstream: Upstream, account: str, cluster: Cluster) -> Stream | None:
    """Return the stream that a mirror or source in ``account`` copies; ``None`` if no stream or several could be it."""
    external_api = upstream.external.get("api", "") if upstream.external else ""
    candidates = origins_of(upstream.name, external_api, account, cluster)
    return candidates[0] if len(candidates) == 1 else None


async def _read_last_in_origin(
    origin: Stream | None, subject: str, open_reader: OpenReader
) -> Evidence[Revision | None]:
    """Read the last revision of a key in the stream that a bucket copies, or return why that is impossible.

    ``subject`` is the key's subject there, and is empty if unknown. ``origin`` is ``None`` if it was not identified.
    """
    if not subject:
        return Missing.of(Reason.NOT_READ, "a filter or transform", "may exclude or rename it")
    if origin is None or not origin.account:
        return Missing.of(Reason.UNKNOWN, detail="its account")
    if not origin.by_leader:
        return Missing.of(Reason.UNKNOWN, detail="its leader")
    reader = await open_reader(origin.account, origin.name)
    return reader if isinstance(reader, Missing) else await _read_last(reader, subject)


def origins_of(name: str, api: str, account: str, cluster: Cluster) -> list[Stream]:
    """Return the streams called ``name`` that can be the origin of a mirror or a source in ``account``.

    ``api`` is the external API prefix of the mirror or the source. Without a prefix, the origin is in the same
    account. With one, it is in another account from which ``account`` imports. The list is empty if the imports are
    unknown.
    """
    streams_with_name = [stream for stream in cluster.streams if stream.name == name]
    if not api:
        return [stream for stream in streams_with_name if stream.account == account]
    if api.startswith("$JS."):
        return []  # another JetStream domain
    exporters = _exporters_to(account, cluster)
    return [stream for stream in streams_with_name if stream.account in exporters]


def _exporters_to(account: str, cluster: Cluster) -> set[str]:
    """Return the other accounts from which an account imports; none if its imports are unknown."""
    importer = cluster.account(account)
    if importer is None or importer.token.imports is None:
        return set()
    return {exporter for exporter, _ in importer.token.imports} - {account}


def _subject_in_origin(upstream: Upstream, subject: str) -> str:
    """Return the subject in the origin that a mirror or a source stores as ``subject``; empty if none is known.

    ``upstream`` is the configuration of the mirror or the source. Its filter can exclude the subject, and its
    transforms can rename it. The first transform that could have produced the subject counts.
    """
    if not upstream.subject_transforms:
        return subject if covers(upstream.filter_subject or ">", subject) else ""
    for transform in upstream.subject_transforms:
        original_subject = _reverse_transform(transform, subject)
        if original_subject is not None:
            return original_subject
    return ""


def _reverse_transform(transform: Transform, subject: str) -> str | None:
    """Return the subject that a transform turns into ``subject``; ``None`` if there is none, or it is too complex.

    Two kinds are reversed: a transform that keeps the subject, and one that replaces its prefix. For example, if it
    maps ``$KV.a.>`` to ``$KV.b.>``, then ``$KV.b.key`` was ``$KV.a.key``.
    """
    source = transform.src or ">"
    keeps_subject = transform.dest in {"", source}
    if keeps_subject and covers(source, subject):
        return subject
    is_prefix_change = source.endswith(">") and transform.dest.endswith(">") and "*" not in source
    new_prefix = transform.dest.removesuffix(">")
    if is_prefix_change and subject.startswith(new_prefix):
        return source.removesuffix(">") + subject.removeprefix(new_prefix)
    return None
