"""A complaint: the error that a user has seen, and the names of the request."""

from __future__ import annotations

import re
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from symphony_doctor.diagnosis.why.entry_names import entry_in
from symphony_doctor.diagnosis.why.pasted_secrets import MASK
from symphony_doctor.formats.patterns import lazy_pattern
from symphony_doctor.formats.secrets.find import FINGERPRINT
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.jetstream import Stream, own_name
from symphony_doctor.model.lookup import reported_consumers
from symphony_doctor.model.subjects import overlap, own_subjects

MAX_ERROR_CHARACTERS: Final = 4000
"""The most characters of one error."""

_MASKED_WORD: Final = lazy_pattern(rf"(?<![\w.$-])[\w.$-]*(?:{re.escape(MASK)}|{FINGERPRINT.pattern})[\w.$*>-]*")
_NAME: Final = r"""[^\s"'`\\.,:;()\[\]{}*>]+"""
_QUOTED: Final = r"""(?:[ _]?name)?(?:\\?"?[ :=] ?\\?["'`]|=)"""
_NAME_PATTERNS: Final = (
    r"\b(?P<account>A[A-Z2-7]{55})\b",
    rf"'{_NAME} > (?P<stream>{_NAME})(?: > (?P<consumer>{_NAME}))?'",
    rf"(?:\$JS\.API\.CONSUMER\.(?:MSG\.NEXT|DURABLE\.CREATE|[A-Z]+)|\$JS\.(?:ACK|FC))\.(?P<stream>{_NAME})(?:\.(?P<consumer>{_NAME}))?",
    rf"\$JS\.API\.(?:STREAM\.(?:MSG\.)?[A-Z]+|DIRECT\.GET)\.(?P<stream>{_NAME})",
    r"(?<![\w.])(?P<stream>(?:KV|OBJ)_[\w-]+)",
    r"(?<!\.)(?:\$KV\.|\$O\.|create KV (?:bucket |store )?(?!bucket\b|store\b|context deadline))(?P<bucket>[\w-]+)",
    rf"(?i:\b(?:bucket|KV|key.value store)){_QUOTED}(?P<bucket>{_NAME})",
    *(rf"(?i:\b{kind}){_QUOTED}(?P<{kind}>{_NAME})" for kind in ("stream", "consumer")),
    rf"""(?i:\baccount){_QUOTED}(?P<account>[^\s"'`\\,]+)""",
    (
        rf"""(?i:(?:publish|subscription|request) to (?=\\?["']|[\w$-]+\.\S)|no responders: (?=')|\bsubject{_QUOTED})"""
        r"""\\?["']?(?P<subject>[^\s"'`\\,]*[\w*>])"""
    ),
)
"""How servers and client libraries write names. The first match of each kind counts."""


class Complaint(Struct, frozen=True):
    """An error text and the names of its request, which are empty if unknown.

    ``account`` is a name at first, and a key once the cluster is known.
    """

    error: str = ""
    account: str = ""
    bucket: str = ""
    stream: str = ""
    subject: str = ""
    consumer: str = ""
    key: str = ""
    object: str = ""

    @property
    def entry(self) -> str:
        """Return the name of the key or the object."""
        return self.key or self.object

    @property
    def has_bucket(self) -> bool:
        """Tell whether a key-value bucket or an object store is named, directly or by its stream."""
        return bool(self.bucket) or self.stream.startswith(("KV_", "OBJ_"))

    @property
    def stream_label(self) -> str:
        """Return ``stream NAME``, followed by the bucket that the client knows it as."""
        is_of_bucket = self.bucket and self.bucket != self.stream
        return f"stream {self.stream} (bucket {self.bucket})" if is_of_bucket else f"stream {self.stream}"

    @property
    def is_read(self) -> bool:
        """Tell whether the names are those of a read: a consumer, or a key or an object without a subject."""
        return bool(self.consumer or (self.entry and not self.subject))

    def with_names_in(self, text: str) -> Complaint:
        """Return a copy with the names that a text contains. Names that are already set stay."""
        # drop each word with a masked secret, so that its remainder is not mistaken for a name
        text = _MASKED_WORD.sub(",", text[:MAX_ERROR_CHARACTERS])
        new_names = {kind: name for kind, name in _names_in(text).items() if not getattr(self, kind)}
        if self.bucket:
            # a given bucket already determines the stream
            new_names.pop("stream", None)
        return replace(self, **new_names).with_entry_in(text)

    def with_entry_in(self, text: str) -> Complaint:
        """Return a copy with the key or the object that a text names, unless one is already set.

        This needs a bucket: without one, "key" and "object" in an error mean other things.
        """
        if self.entry or not self.has_bucket:
            return self
        key, object_name = entry_in(text, own_name(self.bucket or self.stream))
        return replace(self, key=key, object=object_name)

    def streams(self, cluster: Cluster) -> list[Stream]:
        """Return the streams that fit the stream or bucket name; without a name, those that store the subject."""
        names = self._possible_stream_names()
        candidates = [stream for stream in cluster.streams if self.account in {"", stream.account}]
        if names:
            return [stream for stream in candidates if stream.name in names]
        if self.subject:
            return [stream for stream in candidates if takes_subject(stream, self.subject)]
        return []

    def _possible_stream_names(self) -> set[str]:
        """Return the names that the stream can have.

        Bucket NAME is the stream KV_NAME or OBJ_NAME. The user may also have given that stream name as the bucket.
        """
        names = set()
        if self.stream:
            names.add(self.stream)
        elif self.bucket:
            names.add(f"OBJ_{self.bucket}")
            if not self.object:
                names.add(f"KV_{self.bucket}")
        if self.bucket.startswith(("KV_", "OBJ_")):
            names.add(self.bucket)
        return names

    def resolved(self, cluster: Cluster) -> Complaint:
        """Return a copy with the account and the stream filled in, if exactly one stream of the cluster fits the names.

        Otherwise the account and a named stream stay as they are. If only a bucket is named, its stream is guessed:
        the first stream that fits, else OBJ_NAME if an object is named, else KV_NAME.
        """
        candidates = self._candidate_streams(cluster)
        if len(candidates) == 1:
            account, stream = candidates[0]
            return replace(self, account=account).in_stream(stream)
        if self.stream or not self.bucket:
            stream = self.stream
        elif candidates:
            _, stream = candidates[0]
        elif self.object:
            stream = f"OBJ_{self.bucket}"
        else:
            stream = f"KV_{self.bucket}"
        return self.in_stream(stream)

    def _candidate_streams(self, cluster: Cluster) -> list[tuple[str, str]]:
        """Return the account and the name of each stream that the complaint can be about.

        If it names a key or an object (``entry``) and several buckets fit, only the likeliest are returned.
        """
        candidates = [(stream.account, stream.name) for stream in self.streams(cluster)]
        if self.consumer:
            candidates = self._narrow_by_consumer(candidates, cluster)
        if self.entry and len(candidates) > 1:
            return _likeliest_buckets(self.streams(cluster))
        return candidates

    def _narrow_by_consumer(self, candidates: list[tuple[str, str]], cluster: Cluster) -> list[tuple[str, str]]:
        """Use the name of the complaint's consumer to choose among streams, each given as account and name.

        If the complaint names no stream, bucket or subject, every stream with that consumer fits. Otherwise the
        consumer only decides between several ``candidates``. A single candidate stays even if it lacks the consumer.
        """
        identifies_stream = self.stream or self.bucket or self.subject
        if not identifies_stream:
            return self._streams_with_consumer(cluster)
        if len(candidates) > 1:
            return [stream for stream in self._streams_with_consumer(cluster) if stream in candidates]
        return candidates

    def _streams_with_consumer(self, cluster: Cluster) -> list[tuple[str, str]]:
        """Return account and name of each stream that has the named consumer, within the account if one is named."""
        consumers = reported_consumers(*cluster.nodes)
        streams = {(consumer.account, consumer.stream) for consumer in consumers if consumer.name == self.consumer}
        return [(account, stream) for account, stream in streams if self.account in {"", account}]

    def in_stream(self, stream: str) -> Complaint:
        """Return a copy with this stream. A named key or object becomes an object in an object store, else a key."""
        if stream.startswith("OBJ_"):
            return replace(self, stream=stream, key="", object=self.entry)
        return replace(self, stream=stream, key=self.entry, object="")

    def traced_subject(self, cluster: Cluster) -> str:
        """Return the subject on which to trace a message: that of the request, else a sample that the stream takes.

        The sample is empty if the stream is unknown or has no subjects, or if the complaint is about a consumer.
        """
        if self.subject:
            return self.subject
        stream = cluster.stream(self.account, self.stream)
        if stream is None or self.consumer:
            return ""
        patterns = own_subjects(stream.config)
        return re.sub(r"[*>]", "x", patterns[0]) if patterns else ""


def takes_subject(stream: Stream, subject: str) -> bool:
    """Tell whether a subject overlaps with one that a stream listens on."""
    return any(overlap(pattern, subject) for pattern in own_subjects(stream.config))


def _names_in(text: str) -> dict[str, str]:
    """Return the names that an error text contains, by their kind, such as ``{"stream": "ORDERS"}``.

    If several patterns find a name of the same kind, the first pattern wins.
    """
    if not text.strip():
        return {}
    names: dict[str, str] = {}
    for pattern in _NAME_PATTERNS:
        match = re.search(pattern, text)
        if match is None:
            continue
        for kind, name in match.groupdict().items():
            if name:
                names.setdefault(kind, name)
    return names


def _likeliest_buckets(streams: list[Stream]) -> list[tuple[str, str]]:
    """Narrow down buckets of the same name, and return account and stream name of those that remain.

    Prefer those that are not mirrors. If these are all in one account, prefer a key-value bucket to an object store.
    """
    if origins := [stream for stream in streams if stream.config.mirror is None]:
        streams = origins
    key_value_buckets = [stream for stream in streams if stream.name.startswith("KV_")]
    is_one_account = len({stream.account for stream in streams}) == 1
    if key_value_buckets and is_one_account:
        streams = key_value_buckets
    return [(stream.account, stream.name) for stream in streams]
