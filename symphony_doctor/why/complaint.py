"""A complaint: the error that a user has seen, and the names of the request."""

from __future__ import annotations

import re
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.jetstream import Stream
from symphony_doctor.model.lookup import reported_consumers
from symphony_doctor.model.subjects import overlap, own_subjects

LONGEST: Final = 4000
"""The most characters of one error."""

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

    def with_names_in(self, text: str) -> Complaint:
        """Add the names that a text contains. Those that were given stay."""
        matches = filter(None, (re.search(each, text[:LONGEST]) for each in reversed(_NAMES) if text.strip()))
        found = {kind: name for each in matches for kind, name in each.groupdict().items() if name}
        given = {kind for kind in found if getattr(self, kind) or (kind == "stream" and self.bucket)}
        return replace(self, **{kind: name for kind, name in found.items() if kind not in given})

    def streams(self, cluster: Cluster) -> list[Stream]:
        """Return the streams that fit the name, else those that take the subject."""
        names = {self.stream} if self.stream else {f"{kind}{self.bucket}" for kind in ("KV_", "OBJ_") if self.bucket}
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
        if len(streams) == 1:
            return replace(self, account=streams[0][0], stream=streams[0][1])
        return replace(
            self, stream=self.stream or (self.bucket and (streams[0][1] if streams else f"KV_{self.bucket}"))
        )

    def traced_subject(self, cluster: Cluster) -> str:
        """Return the subject of the request. For a stream without one, return a subject that it takes."""
        stream = cluster.stream(self.account, self.stream)
        taken = own_subjects(stream.config) if stream and not self.consumer else ()
        return self.subject or re.sub(r"[*>]", "x", next(iter(taken), ""))
