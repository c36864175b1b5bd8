"""Reads the metadata of a stream and of single messages, without a consumer.

No request of nats-server returns the headers of a message alone. So a payload arrives with them, and is dropped here.
"""

from __future__ import annotations

import math
import re
from collections.abc import Mapping
from contextlib import suppress
from typing import Final

import msgspec
from msgspec import Struct

from symphony_doctor.diagnosis.probe.client import NO_RESPONDERS, Client, Message, StepError
from symphony_doctor.diagnosis.why.operations import NO_MESSAGE, NO_STREAM
from symphony_doctor.diagnosis.why.responder import TraceReport, is_whole_trace, responder_in
from symphony_doctor.diagnosis.why.responses import decode_or_none
from symphony_doctor.diagnosis.why.stored import (
    DirectRead,
    EntryOperation,
    ObjectDescription,
    Revision,
    SourcePosition,
    StreamInfoWithSubjects,
)
from symphony_doctor.formats.nats.api_responses import ApiError, Time
from symphony_doctor.formats.nats.buckets import Bucket
from symphony_doctor.model.evidence import Evidence, Missing, Reason, Seen

READ_REQUESTS: Final = ("$JS.API.STREAM.INFO.*", "$JS.API.STREAM.MSG.GET.*", "$JS.API.DIRECT.GET.>")
"""The permissions that a reader needs."""

MAX_SUBJECTS: Final = 20_000
"""The most subjects that are listed. A server collects and sorts all subjects for each page, and blocks writes."""

_NOT_FOUND = 404
_MAX_SUBJECT_BYTES: Final = 2048
"""Bytes that are safe in a protocol line. A server closes the connection at 4 KB."""

_SECONDS_PER_UNIT: Final = {"h": 3600, "m": 60, "s": 1, "ms": 1e-3, "us": 1e-6, "\N{MICRO SIGN}s": 1e-6, "ns": 1e-9}
_DURATION_PART: Final = r"([0-9]{1,20}(?:\.[0-9]{0,20})?|\.[0-9]{1,20})(h|ms|m|s|[un\N{MICRO SIGN}]s)"
_MARKER_REASONS: Final = {
    "MaxAge": EntryOperation.EXPIRED,
    "Purge": EntryOperation.REMOVED,
    "Remove": EntryOperation.REMOVED,
}
_OPERATIONS: Final = {"DEL": EntryOperation.DELETED, "PURGE": EntryOperation.PURGED}


class _StoredMessage(Struct, frozen=True):
    subject: str
    seq: int
    time: Time
    hdrs: bytes = b""
    data: bytes = b""


class _ApiResponse(Struct, frozen=True):
    error: ApiError | None = None
    message: _StoredMessage | None = None


class _Link(Struct, frozen=True):
    bucket: str = ""
    name: str | None = None


class _ObjectOptions(Struct, frozen=True):
    link: _Link | None = None


class _ObjectInfo(Struct, frozen=True):
    nuid: str | None = None
    size: int | None = None
    chunks: int | None = None
    deleted: bool | None = None
    options: _ObjectOptions | None = None


class StreamReader:
    """The requests of one user about one stream."""

    def __init__(self, client: Client, stream: str) -> None:
        self._client = client
        self.stream = stream

    def of_stream(self, stream: str) -> StreamReader:
        """Return a reader for another stream of the account."""
        return StreamReader(self._client, stream)

    @property
    def can_ask_leader(self) -> bool:
        """Tell whether the user may get messages from the leader."""
        return self._client.can_publish(f"$JS.API.STREAM.MSG.GET.{self.stream}")

    @property
    def can_read_all(self) -> bool:
        """Tell whether the user may get the state of the stream, and messages from the leader."""
        return self.can_ask_leader and self._client.can_publish(f"$JS.API.STREAM.INFO.{self.stream}")

    async def info(self, subjects: str = "") -> Evidence[StreamInfoWithSubjects]:
        """Return the stream's state, with the message count of each subject that matches the pattern ``subjects``.

        The result is ``Missing`` if the request fails, and an absence if the stream does not exist. It is also
        ``Missing`` if a replicated stream has no leader, because the response is then only the state of one replica.
        """
        request = f"$JS.API.STREAM.INFO.{self.stream}"
        reply = await self._request(request, {"subjects_filter": subjects} if subjects else {})
        if isinstance(reply, Missing):
            return reply
        info = decode_or_none(reply.data, StreamInfoWithSubjects)
        if info is None:
            return self._refusal(request, reply)
        if info.config.num_replicas > 1 and not info.cluster.leader:
            return Missing.of(Reason.UNEXPECTED_RESPONSE, request, "the state of a replica without a leader")
        return Seen(info, request)

    async def subjects(self, info: StreamInfoWithSubjects) -> Evidence[dict[str, int]]:
        """Return the number of messages of each subject, unless the stream has too many subjects."""
        if info.state.num_subjects > MAX_SUBJECTS:
            return Missing.of(Reason.NOT_READ, f"{info.state.num_subjects:,} subjects", "are too many to list")
        listed = await self.info(">")
        return listed if isinstance(listed, Missing) else Seen(listed.value.state.subjects, listed.where)

    async def last(self, subject: str) -> Evidence[Revision | None]:
        """Return the last message of a subject: from the leader if the user may ask it, else from any replica."""
        if self.can_ask_leader:
            return await self._from_leader({"last_by_subj": subject})
        request, body = self._direct_request(subject)
        return _direct_revision(request, await self._request(request, body))

    async def first_from(self, sequence: int, subjects: str) -> Evidence[Revision | None]:
        """Return the first message at or after a sequence whose subject matches a pattern.

        The leader is asked, unless the user may only send direct gets.
        """
        body = {"seq": sequence, "next_by_subj": subjects}
        request = f"$JS.API.DIRECT.GET.{self.stream}"
        if self.can_ask_leader or not self._client.can_publish(request):
            return await self._from_leader(body)
        return _direct_revision(request, await self._request(request, body))

    async def read_directly(self, subject: str) -> Evidence[DirectRead]:
        """Get the last message of a subject with a direct get, as client libraries do.

        The result has the message's sequence (0 if there is none), and the server and the stream that responded. A
        random replica responds, and the reply does not name its server, so the request is traced.
        """
        request, body = self._direct_request(subject)
        reports: list[TraceReport] = []

        def add_report(data: bytes) -> bool:
            """Keep the trace report of one server, and return whether all servers have reported."""
            reports.append(decode_or_none(data, TraceReport) or TraceReport())
            return is_whole_trace(reports)

        try:
            reply = await self._client.request_with_trace(request, _encoded(body), add_report)
        except StepError as error:
            return error.failure
        revision = _direct_revision(request, reply)
        if isinstance(revision, Missing):
            return revision
        sequence = revision.value.sequence if revision.value else 0
        stream = headers_in(reply.headers, prefer_last=True).get("Nats-Stream", "")
        return Seen(DirectRead(sequence, responder_in(reports), stream), request)

    def _direct_request(self, subject: str) -> tuple[str, Mapping[str, object] | None]:
        """Return the subject and the body of a direct get for the last message of a subject.

        The form without a body is preferred, because permissions for single keys allow only that. The form with a body
        is for a subject that is too long, or that the user may not append.
        """
        plain = f"$JS.API.DIRECT.GET.{self.stream}"
        if len(subject.encode()) < _MAX_SUBJECT_BYTES and self._client.can_publish(f"{plain}.{subject}"):
            return f"{plain}.{subject}", None
        return plain, {"last_by_subj": subject}

    async def _from_leader(self, body: Mapping[str, object]) -> Evidence[Revision | None]:
        """Get the message that ``body`` selects from the stream's leader; ``None`` if no message matches."""
        request = f"$JS.API.STREAM.MSG.GET.{self.stream}"
        reply = await self._request(request, body)
        if isinstance(reply, Missing):
            return reply
        response = decode_or_none(reply.data, _ApiResponse) or _ApiResponse()
        if response.message is not None:
            return Seen(_revision_of(response.message), request)
        if response.error is not None and response.error.err_code == NO_MESSAGE:
            return Seen(None, request)
        return self._refusal(request, reply)

    async def _request(self, subject: str, body: Mapping[str, object] | None) -> Message | Missing:
        """Send a JSON request, and return the reply or the reason for a failure."""
        try:
            return await self._client.request(subject, _encoded(body))
        except StepError as error:
            return error.failure

    def _refusal(self, request: str, reply: Message) -> Missing:
        """Return why a reply has no result: the stream does not exist, or the response is unexpected."""
        response = decode_or_none(reply.data, _ApiResponse) or _ApiResponse()
        error = response.error
        if error is not None and error.err_code == NO_STREAM:
            return Missing.of(Reason.NOT_FOUND, f"stream {self.stream}")
        return _unexpected(request, reply, error.description if error else "")


def _encoded(body: Mapping[str, object] | None) -> bytes:
    return b"" if body is None else msgspec.json.encode(body)


def _unexpected(request: str, reply: Message, description: str = "") -> Missing:
    """Return missing evidence for a reply that cannot be used, with the server's ``description`` if it gave one."""
    if reply.status == NO_RESPONDERS:
        description = "no responders"
    return Missing.of(Reason.UNEXPECTED_RESPONSE, request, description or "an unexpected response")


def _direct_revision(request: str, reply: Message | Missing) -> Evidence[Revision | None]:
    """Return the revision in the reply to a direct get; ``None`` if the server has found no message."""
    if isinstance(reply, Missing):
        return reply
    if reply.status == _NOT_FOUND:
        return Seen(None, request)
    headers = headers_in(reply.headers, prefer_last=True)
    # a direct get returns the metadata in headers; a reply that lacks them is not a stored message
    with suppress(KeyError, msgspec.ValidationError):
        fields = {
            "subject": headers["Nats-Subject"],
            "seq": headers["Nats-Sequence"],
            "time": headers["Nats-Time-Stamp"],
        }
        message = msgspec.convert(fields | {"hdrs": reply.headers, "data": reply.data}, _StoredMessage, strict=False)
        return Seen(_revision_of(message), request)
    return _unexpected(request, reply)


def headers_in(block: bytes, *, prefer_last: bool = False) -> dict[str, str]:
    """Parse a header block. A repeated header gets its first value, which is the one that the server obeys.

    With ``prefer_last`` it gets its last value, which is the one that a direct get has added.
    """
    _status_line, *lines = block.decode(errors="replace").split("\r\n")
    headers = {}
    for line in lines:
        name, _, value = line.partition(":")
        if prefer_last or name not in headers:
            headers[name] = value.strip()
    return headers


def _revision_of(message: _StoredMessage) -> Revision:
    """Return the metadata of a stored message, from its headers and, for an object, from its description."""
    headers = headers_in(message.hdrs)
    operation = _OPERATIONS.get(headers.get("KV-Operation", ""), EntryOperation.WRITTEN)
    # the reason in a marker of the server overrides the operation of a client
    operation = _MARKER_REASONS.get(headers.get("Nats-Marker-Reason", ""), operation)

    description = None
    # a message on $O.STORE.M.NAME is the description of an object
    store_match = re.match(r"\$O\.([^.]+)\.M\.", message.subject)
    if store_match and operation is EntryOperation.WRITTEN:
        object_info = decode_or_none(message.data, _ObjectInfo)
        if object_info is not None and object_info.deleted:
            operation = EntryOperation.DELETED
        elif object_info is not None:
            store_name = store_match[1]
            description = _object_description(object_info, Bucket(f"OBJ_{store_name}"))

    return Revision(
        subject=message.subject,
        sequence=message.seq,
        stored_at=message.time.timestamp(),
        size=len(message.data),
        operation=operation,
        ttl=ttl_seconds(headers.get("Nats-TTL", "")),
        source=_source_position(headers.get("Nats-Stream-Source", "")),
        description=description,
    )


def _source_position(header: str) -> SourcePosition | None:
    """Return the stream and the sequence in a Nats-Stream-Source header; ``None`` if the text is not such a header."""
    # the header begins with "STREAM SEQUENCE", or with "STREAM:HASH SEQUENCE" for a stream of another account
    match = re.match(r"([^\s:]+)\S* ([0-9]{1,20})\b", header)
    if match is None:
        return None
    stream, sequence = match.groups()
    return SourcePosition(stream=stream, sequence=int(sequence))


def _object_description(info: _ObjectInfo, store: Bucket) -> ObjectDescription | None:
    """Return the description of an object, or of a link to another object or store.

    Return ``None`` if it has neither a valid link target nor a valid ``nuid``, the ID in the subject of its chunks.
    """
    link = info.options.link if info.options else None
    if link is not None and re.fullmatch(r"[\w-]{1,255}", link.bucket):
        return ObjectDescription(size=0, chunks=0, chunk_subject="", link_bucket=link.bucket, link_name=link.name or "")
    if not re.fullmatch(r"[^\s.*>]{1,255}", info.nuid or ""):
        return None
    return ObjectDescription(
        size=info.size or 0, chunks=info.chunks or 0, chunk_subject=f"{store.prefix('C')}{info.nuid}"
    )


def ttl_seconds(text: str) -> float:
    """Return the seconds of a Nats-TTL header: a duration of Go, a number, or ``never``. 0 for any other text."""
    if text.lower() == "never":
        return math.inf
    if re.fullmatch("[0-9]{1,19}", text):
        return float(text)
    if not re.fullmatch(rf"\+?(?:{_DURATION_PART}){{1,9}}", text):
        return 0.0
    seconds = sum(float(number) * _SECONDS_PER_UNIT[unit] for number, unit in re.findall(_DURATION_PART, text))
    return float(math.floor(seconds))
