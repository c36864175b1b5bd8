"""A complaint: the error that a user has seen, and the names of the request."""

from __future__ import annotations

import re
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from symphony_doctor.formats.patterns import lazy_pattern
from symphony_doctor.formats.secrets.find import FINGERPRINT
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.jetstream import Stream, own_name
from symphony_doctor.model.lookup import reported_consumers
from symphony_doctor.model.subjects import overlap, own_subjects
from symphony_doctor.why.entry_names import entry_in
from symphony_doctor.why.pasted_secrets import MASK

LONGEST: Final = 4000
"""The most characters of one error."""

_MASKED_WORD: Final = lazy_pattern(rf"(?<![\w.$-])[\w.$-]*(?:{re.escape(MASK)}|{FINGERPRINT.pattern})[\w.$*>-]*")
_NAME: Final = r"""[^\s"'`\\.,:;()\[\]{}*>]+"""
_QUOTED: Final = r"""(?:[ _]?name)?(?:\\?"?[ :=] ?\\?["'`]|=)"""
_NAMES: Final = (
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
    """The names are empty if unknown. ``account`` is a name at first, and a key once the cluster is known."""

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
    def is_read(self) -> bool:
        """Tell whether the names are those of a read: a consumer, or a key or an object without a subject."""
        return bool(self.consumer or (self.entry and not self.subject))

    def with_names_in(self, text: str) -> Complaint:
        """Add the names that a text contains. Those that were given stay."""
        # what is left of a name with a masked part is not a name
        text = _MASKED_WORD.sub(",", text[:LONGEST])
        matches = filter(None, (re.search(each, text) for each in reversed(_NAMES) if text.strip()))
        found = {kind: name for each in matches for kind, name in each.groupdict().items() if name}
        given = {kind for kind in found if getattr(self, kind) or (kind == "stream" and self.bucket)}
        named = replace(self, **{kind: name for kind, name in found.items() if kind not in given})
        return named.with_entry_in(text)

    def with_entry_in(self, text: str) -> Complaint:
        """Add the key or the object that a text names. Without a bucket, these words mean other things."""
        if self.entry or not (self.bucket or self.stream.startswith(("KV_", "OBJ_"))):
            return self
        key, name = entry_in(text, own_name(self.bucket or self.stream))
        return replace(self, key=key, object=name)

    def streams(self, cluster: Cluster) -> list[Stream]:
        """Return the streams that fit the name, else those that take the subject."""
        kinds = ("OBJ_",) if self.object else ("KV_", "OBJ_")
        names = {self.stream} if self.stream else {f"{kind}{self.bucket}" for kind in kinds if self.bucket}
        names |= {self.bucket} if self.bucket.startswith(("KV_", "OBJ_")) else set()
        every = [each for each in cluster.streams if self.account in {"", each.account}]
        if names or not self.subject:
            return [each for each in every if each.name in names]
        return [each for each in every if any(overlap(it, self.subject) for it in own_subjects(each.config))]

    def resolved(self, cluster: Cluster) -> Complaint:
        """Complete the names where the cluster has only one candidate."""
        streams = [(each.account, each.name) for each in self.streams(cluster)]
        if self.consumer and (len(streams) > 1 or not (self.stream or self.bucket or self.subject)):
            named = {(it.account, it.stream) for it in reported_consumers(*cluster.nodes) if it.name == self.consumer}
            streams = [each for each in named if self.account in {"", each[0]} and each in (streams or named)]
        if self.entry and len(streams) > 1:
            streams = _likeliest_buckets(self.streams(cluster))
        if len(streams) == 1:
            return replace(self, account=streams[0][0]).in_stream(streams[0][1])
        assumed = f"OBJ_{self.bucket}" if self.object else f"KV_{self.bucket}"
        return self.in_stream(self.stream or (self.bucket and (streams[0][1] if streams else assumed)))

    def in_stream(self, stream: str) -> Complaint:
        """Set the stream, whose kind decides whether the name is that of a key or of an object."""
        if stream.startswith("OBJ_"):
            return replace(self, stream=stream, key="", object=self.entry)
        return replace(self, stream=stream, key=self.entry, object="")

    def traced_subject(self, cluster: Cluster) -> str:
        """Return the subject of the request. For a stream without one, return a subject that it takes."""
        stream = cluster.stream(self.account, self.stream)
        taken = own_subjects(stream.config) if stream and not self.consumer else ()
        return self.subject or re.sub(r"[*>]", "x", next(iter(taken), ""))


def _likeliest_buckets(streams: list[Stream]) -> list[tuple[str, str]]:
    """Return accounts and names. An origin is preferred to its mirrors, and then keys to objects."""
    origins = [stream for stream in streams if stream.config.mirror is None] or streams
    buckets = [stream for stream in origins if stream.name.startswith("KV_")]
    is_one_account = len({stream.account for stream in origins}) == 1
    return [(stream.account, stream.name) for stream in (buckets if buckets and is_one_account else origins)]
