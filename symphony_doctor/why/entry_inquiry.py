"""Reads the metadata of one key or object: in its bucket, in the replicas, and in the bucket's origins."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Final

from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.evidence import Evidence, Missing, Reason, Seen
from symphony_doctor.model.jetstream import Stream
from symphony_doctor.model.subjects import covers
from symphony_doctor.why.complaint import Complaint
from symphony_doctor.why.entry_names import is_valid_key, name_in, subject_of
from symphony_doctor.why.stored import BucketEntry, DirectRead, Operation, OriginEntry, Revision, StreamInfo, Upstream
from symphony_doctor.why.stream_reader import StreamReader

OpenReader = Callable[[str, str], Awaitable[StreamReader | Missing]]
"""Returns a reader for an account and a stream."""

_MAX_REVISIONS: Final = 64
"""The longest history that client libraries allow."""

_MAX_BYTES: Final = 4 * 1024**2
"""The payloads that arrive for the earlier revisions, and again for the direct gets."""

_READS_PER_REPLICA: Final = 8
"""With three replicas, one of them gets none of these reads in 1 of 5,600 cases."""

_MAX_ORIGINS: Final = 4
_REPLICATION: Final = 1.0
"""Seconds in which a healthy replica follows its leader."""


async def read_entry(complaint: Complaint, cluster: Cluster, open_reader: OpenReader) -> BucketEntry | Missing:
    """Read the key or the object of a complaint."""
    reader = await open_reader(complaint.account, complaint.stream)
    if isinstance(reader, Missing):
        return reader
    name = complaint.entry
    info: Evidence[StreamInfo] = Missing.of(Reason.NOT_FOUND, f"key {name}")
    if complaint.object or is_valid_key(name):
        info = await reader.info(_in_any_bucket(subject_of(reader.stream, name)))
    is_listed = cluster.stream(complaint.account, complaint.stream) is not None
    if isinstance(info, Missing) and complaint.bucket and complaint.key and not is_listed:
        # a user who may not list the streams can have named an object store
        store = reader.of_stream(f"OBJ_{complaint.bucket}")
        store_info = await store.info(_in_any_bucket(subject_of(store.stream, name)))
        if isinstance(store_info, Seen):
            reader = store
            info = store_info
    if isinstance(info, Missing) and info.reason is not Reason.NOT_ALLOWED:
        return info
    if isinstance(info, Missing):
        return await _read_without_info(reader, name, info)
    subject = _stored_subject(reader.stream, name, info.value)
    entry = BucketEntry(reader.stream, info, await _last(reader, subject, info.value))
    entry.revisions = info.value.state.subjects.get(subject, 0)
    if entry.revisions and isinstance(entry.last, Seen) and entry.last.value is None:
        entry.last = await _confirm_unreadable(reader, subject)
    entry.is_from_leader = reader.can_ask_leader or not entry.revisions
    if isinstance(entry.last, Seen):
        await asyncio.gather(
            _read_details(reader, entry, info.value),
            _read_replicas(reader, entry, subject, info.value),
            _read_origins(entry, subject, info.value, complaint.account, cluster, open_reader),
        )
    return entry


async def _read_without_info(reader: StreamReader, name: str, refusal: Missing) -> BucketEntry:
    """Read what a user sees who may get messages, but not the state of the stream."""
    last = await reader.last(subject_of(reader.stream, name))
    entry = BucketEntry(reader.stream, refusal, last, reader.can_ask_leader)
    entry.other_names = entry.stored_chunks = entry.has_link_target = entry.direct_reads = refusal
    return entry


def _in_any_bucket(subject: str) -> str:
    """Return a pattern that also matches in a mirror, which keeps the subjects of its origin."""
    kind, _, rest = subject.split(".", 2)
    return f"{kind}.*.{rest}"


def _stored_subject(stream: str, name: str, info: StreamInfo) -> str:
    own = subject_of(stream, name)
    mirror = info.config.mirror
    if mirror is None or own in info.state.subjects:
        return own
    keeps_subjects = not mirror.subject_transforms and mirror.name.startswith(("KV_", "OBJ_"))
    return next(iter(info.state.subjects), subject_of(mirror.name, name) if keeps_subjects else own)


async def _last(reader: StreamReader, subject: str, info: StreamInfo) -> Evidence[Revision | None]:
    """Return the last message. Without one it is not requested: a server counts that as an error of the account."""
    return await reader.last(subject) if subject in info.state.subjects else Seen(None, "STREAM.INFO")


async def _confirm_unreadable(reader: StreamReader, subject: str) -> Evidence[Revision | None]:
    """Return ``None`` if the stream still lists a subject whose message it does not return."""
    await asyncio.sleep(_REPLICATION)
    last = await reader.last(subject)
    info = await reader.info(subject)
    if isinstance(info, Missing):
        return info
    return last if subject in info.value.state.subjects else Missing.of(Reason.CHANGING, subject)


async def _read_last(reader: StreamReader, subject: str) -> Evidence[Revision | None]:
    info = await reader.info(subject)
    if isinstance(info, Missing):
        return info
    last = await _last(reader, subject, info.value)
    if isinstance(last, Seen) and last.value is None and subject in info.value.state.subjects:
        return Missing.of(Reason.CHANGING, subject)
    return last


async def _read_details(reader: StreamReader, entry: BucketEntry, info: StreamInfo) -> None:
    last = entry.last.get()
    if last is None and entry.revisions:
        return
    if last is None:
        subjects = await reader.subjects(info)
        if isinstance(subjects, Missing):
            entry.other_names = subjects
        else:
            entry.other_names = Seen([name_in(subject) for subject in subjects.value], subjects.where)
        return
    if entry.revisions > 1:
        entry.earlier = await _earlier_revisions(reader, last)
    if last.description is not None and last.description.link_bucket:
        store = reader.of_stream(f"OBJ_{last.description.link_bucket}")
        entry.has_link_target = await _has_object(store, last.description.link_name)
    elif last.description is not None:
        entry.stored_chunks = await _count_chunks(reader, last, last.description.chunk_subject)


async def _earlier_revisions(reader: StreamReader, last: Revision) -> list[Revision]:
    revisions: list[Revision] = []
    while len(revisions) < _MAX_REVISIONS and sum(revision.size for revision in revisions) < _MAX_BYTES:
        following = await reader.first_from(revisions[-1].sequence + 1 if revisions else 1, last.subject)
        if isinstance(following, Missing) or following.value is None or following.value.sequence >= last.sequence:
            break
        revisions.append(following.value)
    return revisions


async def _count_chunks(reader: StreamReader, described: Revision, chunk_subject: str) -> Evidence[int]:
    info = await reader.info(chunk_subject)
    if isinstance(info, Missing):
        return info
    # a client that replaces or deletes the object removes the chunks after it has written a new description
    again = await reader.last(described.subject)
    if isinstance(again, Missing):
        return again
    if again.value != described:
        return Missing.of(Reason.CHANGING, "the object")
    return Seen(info.value.state.subjects.get(chunk_subject, 0), info.where)


async def _has_object(store: StreamReader, name: str) -> Evidence[bool]:
    """Tell whether an object exists; without a name, whether its store does."""
    info = await store.info(_in_any_bucket(subject_of(store.stream, name)) if name else "")
    if isinstance(info, Missing):
        return Seen(value=False, where=info.where) if info.is_absence else info
    if not name:
        return Seen(value=True, where=info.where)
    last = await _last(store, _stored_subject(store.stream, name, info.value), info.value)
    if isinstance(last, Missing):
        return last
    return Seen(last.value is not None and last.value.operation is Operation.WRITTEN, last.where)


async def _read_replicas(reader: StreamReader, entry: BucketEntry, subject: str, info: StreamInfo) -> None:
    """Send direct gets. A result that differs from the leader's is kept only if it lasts."""
    if not info.config.allow_direct:
        entry.direct_reads = Missing.of(Reason.NOT_READ, "followers", "cannot be asked without allow_direct")
        return
    if not entry.is_from_leader:
        entry.direct_reads = Missing.of(Reason.NOT_ALLOWED, f"$JS.API.STREAM.MSG.GET.{reader.stream}")
        return
    last = entry.last.get()
    expected = last.sequence if last else 0
    reads = await _direct_reads(reader, subject, info, last)
    if isinstance(reads, Seen) and any(read.sequence != expected for read in reads.value):
        await asyncio.sleep(_REPLICATION)
        reads = await _direct_reads(reader, subject, info, last)
        again = await (reader.last(subject) if entry.revisions else _read_last(reader, subject))
        if isinstance(again, Missing):
            reads = again
        elif isinstance(reads, Seen) and again.value != last:
            outdated = [read for read in reads.value if 0 < read.sequence < expected]
            busy = Missing.of(Reason.NOT_READ, "replicas", "were not compared, because clients change it meanwhile")
            reads = Seen(outdated, reads.where) if outdated else busy
    entry.direct_reads = reads


async def _direct_reads(
    reader: StreamReader, subject: str, info: StreamInfo, last: Revision | None
) -> Evidence[list[DirectRead]]:
    """Read until each replica has responded, within a limit."""
    followers = {replica.name for replica in info.cluster.replicas or () if not replica.offline}
    waiting = {info.cluster.leader, *followers}
    most = min(_READS_PER_REPLICA * len(waiting), _MAX_BYTES // max(1, last.size if last else 0))
    reads: list[DirectRead] = []
    while waiting and len(reads) < max(1, most):
        read = await reader.read_directly(subject)
        if isinstance(read, Missing):
            return Seen(reads, "direct gets", read) if reads else read
        reads.append(read.value)
        if read.value.stream in {"", reader.stream}:
            waiting.discard(read.value.server)
    return Seen(reads, "direct gets")


async def _read_origins(
    entry: BucketEntry, subject: str, info: StreamInfo, account: str, cluster: Cluster, open_reader: OpenReader
) -> None:
    upstreams = [info.config.mirror] if info.config.mirror else list(info.config.sources or ())
    for upstream in upstreams[:_MAX_ORIGINS]:
        candidates = origins_of(upstream.name, (upstream.external or {}).get("api", ""), account, cluster)
        origin_subject = _subject_in_origin(upstream, subject)
        owner = candidates[0].account if len(candidates) == 1 else ""
        last: Evidence[Revision | None]
        if not origin_subject:
            last = Missing.of(Reason.NOT_READ, "a filter or transform", "may exclude or rename it")
        elif not owner:
            last = Missing.of(Reason.UNKNOWN, detail="its account")
        elif not candidates[0].by_leader:
            last = Missing.of(Reason.UNKNOWN, detail="its leader")
        else:
            reader = await open_reader(owner, upstream.name)
            last = reader if isinstance(reader, Missing) else await _read_last(reader, origin_subject)
        entry.origins.append(OriginEntry(owner, upstream.name, last))
    if len(upstreams) > _MAX_ORIGINS:
        others = Missing.of(Reason.NOT_READ, f"only {_MAX_ORIGINS} sources", "are read")
        entry.origins.append(OriginEntry("", upstreams[_MAX_ORIGINS].name, others))


def origins_of(name: str, api: str, account: str, cluster: Cluster) -> list[Stream]:
    """Return the streams that a mirror or a source in an account can mean. ``api`` is its external prefix, if any."""
    named = [stream for stream in cluster.streams if stream.name == name]
    if not api:
        return [stream for stream in named if stream.account == account]
    if api.startswith("$JS."):
        return []  # another JetStream domain
    importer = cluster.account(account)
    if importer is None or importer.token.imports is None:
        return []
    exporters = {exporter for exporter, _ in importer.token.imports}
    return [stream for stream in named if stream.account in exporters and stream.account != account]


def _subject_in_origin(upstream: Upstream, subject: str) -> str:
    """Return the subject in the origin that becomes ``subject`` in the copy; empty if none is known to."""
    if not upstream.subject_transforms:
        return subject if covers(upstream.filter_subject or ">", subject) else ""
    for transform in upstream.subject_transforms:
        source = transform.src or ">"
        if transform.dest in {"", source} and covers(source, subject):
            return subject
        is_prefix_change = source.endswith(">") and transform.dest.endswith(">") and "*" not in source
        if is_prefix_change and subject.startswith(transform.dest[:-1]):
            return source[:-1] + subject.removeprefix(transform.dest[:-1])
    return ""
