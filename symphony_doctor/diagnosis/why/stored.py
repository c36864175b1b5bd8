"""The metadata of stored messages, keys and objects. No value here contains a payload."""

from __future__ import annotations

from collections import Counter
from enum import StrEnum

from msgspec import Struct, field

from symphony_doctor.diagnosis.why.entry_names import has_wildcard
from symphony_doctor.formats.nats.api_responses import RaftGroupInfo, Time
from symphony_doctor.formats.nats.buckets import is_chunk_subject
from symphony_doctor.model.evidence import NOT_ASKED, Evidence, Missing


class EntryOperation(StrEnum):
    """The meaning of a message in a bucket."""

    WRITTEN = "written"
    DELETED = "deleted"
    PURGED = "purged"
    EXPIRED = "expired"
    REMOVED = "removed"
    """the server has marked that a request to the stream removed the last message of the key"""


class ObjectDescription(Struct, frozen=True):
    """An object of ``size`` bytes in ``chunks`` messages on ``chunk_subject``, or a link.

    A link without ``link_name`` leads to a whole object store.
    """

    size: int
    chunks: int
    chunk_subject: str
    link_bucket: str = ""
    link_name: str = ""


class SourcePosition(Struct, frozen=True):
    """The stream from which a server has copied a message, and the sequence of the message there."""

    stream: str
    sequence: int


class Revision(Struct, frozen=True):
    """A stored message. ``stored_at`` is in Unix seconds, and ``size`` the bytes of its payload.

    ``ttl`` is the seconds of its Nats-TTL header: 0 without one, infinite for ``never``.
    """

    subject: str
    sequence: int
    stored_at: float
    size: int
    operation: EntryOperation = EntryOperation.WRITTEN
    ttl: float = 0.0
    source: SourcePosition | None = None
    description: ObjectDescription | None = None


class Transform(Struct, frozen=True):
    """A subject transform of a mirror or a source."""

    src: str = ""
    dest: str = ""


class Upstream(Struct, frozen=True):
    """The configuration of a mirror or a source."""

    name: str
    filter_subject: str = ""
    subject_transforms: tuple[Transform, ...] | None = None
    external: dict[str, str] | None = None


class InfoConfig(Struct, frozen=True):
    """The settings of a stream that decide about a key. Durations are in nanoseconds."""

    num_replicas: int = 1
    max_age: int = 0
    max_msgs_per_subject: int = -1
    allow_direct: bool = False
    allow_msg_ttl: bool = False
    subject_delete_marker_ttl: int = 0
    mirror: Upstream | None = None
    sources: tuple[Upstream, ...] | None = None


class InfoState(Struct, frozen=True):
    """The counters of a stream. ``subjects`` has the number of messages of each subject that was asked for."""

    messages: int = 0
    bytes: int = 0
    first_seq: int = 0
    last_seq: int = 0
    num_subjects: int = 0
    subjects: dict[str, int] = {}


class StreamInfoWithSubjects(Struct, frozen=True):
    """A response to STREAM.INFO, with typed settings and the counts of subjects. ``ts`` is the server's time."""

    config: InfoConfig
    state: InfoState
    ts: Time
    cluster: RaftGroupInfo = RaftGroupInfo()


class DirectRead(Struct, frozen=True):
    """The result of a direct get: the ``sequence`` that it returned, or 0 for no message.

    ``server`` has responded, from its copy of ``stream``. Each is empty if unknown.
    """

    sequence: int
    server: str = ""
    stream: str = ""


class OriginEntry(Struct, frozen=True):
    """The last revision of a key in a stream that the bucket mirrors or sources. ``account`` is empty if unknown."""

    account: str
    stream: str
    last: Evidence[Revision | None]


class BucketEntry(Struct):
    """A key or an object. A ``last`` revision of ``None`` means that the stream has no message for it."""

    stream: str
    info: Evidence[StreamInfoWithSubjects]
    last: Evidence[Revision | None]
    is_from_leader: bool = True
    """otherwise ``last`` is from a direct get, which any replica can answer"""
    revisions: int = 0
    """the number of its stored messages, including markers"""
    earlier: list[Revision] = field(default_factory=list)
    """the earlier revisions that were read, the oldest first"""
    other_names: Evidence[list[str]] = NOT_ASKED
    """the keys or objects that the bucket has, if this one is absent"""
    stored_chunks: Evidence[int] = NOT_ASKED
    has_link_target: Evidence[bool] = NOT_ASKED
    direct_reads: Evidence[list[DirectRead]] = NOT_ASKED
    origins: list[OriginEntry] = field(default_factory=list)


class Contents(Struct, frozen=True):
    """The contents of a stream that is full.

    ``subjects`` has the number of messages of each subject, unless there are too many. ``samples`` are some messages.
    In an object store they are descriptions, and ``has_all_descriptions`` is true if all were read.
    ``of_subject`` is the number of messages on the subject of the request. ``orphan_age`` is the seconds since the
    last chunk of the largest upload that belongs to no object.
    """

    subject_count: int
    subjects: Evidence[dict[str, int]]
    samples: tuple[Revision, ...] = ()
    has_all_descriptions: bool = False
    of_subject: int | None = None
    orphan_age: float | None = None

    def orphaned_chunks(self) -> Counter[str]:
        """Count the chunks that no object refers to, by subject. Empty unless all descriptions are understood.

        Chunks are matched to objects by their upload ID alone. In a store that was restored under another name, the
        rest of the subject can still have the old name.
        """
        if isinstance(self.subjects, Missing) or not self.has_all_descriptions:
            return Counter()
        used_uploads = self._used_upload_ids()
        if used_uploads is None:
            return Counter()
        orphans = Counter[str]()
        for subject, count in self.subjects.value.items():
            # The doctor offers to purge an orphan's subject. With a wildcard, that would delete other chunks too.
            is_chunk = is_chunk_subject(subject.encode()) and not has_wildcard(subject)
            if is_chunk and _upload_id(subject) not in used_uploads:
                orphans[subject] = count
        return orphans

    def _used_upload_ids(self) -> set[str] | None:
        """Return the upload IDs of all objects that exist; ``None`` if the description of one was not understood."""
        objects = [sample for sample in self.samples if sample.operation is EntryOperation.WRITTEN]
        descriptions = [sample.description for sample in objects if sample.description]
        if len(descriptions) < len(objects):
            return None
        return {_upload_id(description.chunk_subject) for description in descriptions}


def _upload_id(chunk_subject: str) -> str:
    """Return the last token of a chunk's subject, which all chunks of one upload share."""
    return chunk_subject.rpartition(".")[2]
