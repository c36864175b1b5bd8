"""The operations that a complaint can be about, and the subjects that a client library uses for them."""

from __future__ import annotations

import re
from collections.abc import Iterator
from enum import StrEnum
from typing import Final

from symphony_doctor.diagnosis.why.complaint import Complaint
from symphony_doctor.diagnosis.why.entry_names import is_valid_key, subject_of
from symphony_doctor.formats.nats.known_errors import KnownError
from symphony_doctor.model import retention
from symphony_doctor.model.jetstream import Stream

ACCOUNT_INFO: Final = "$JS.API.INFO"

# error codes of the JetStream API
NO_CONSUMER: Final = 10014
NO_MESSAGE: Final = 10037
NOT_ENABLED_FOR_ACCOUNT: Final = 10039
NO_STREAM: Final = 10059

_READ_API: Final = (
    r"\$JS\.API\.(INFO|STREAM\.(NAMES|LIST|INFO\.[^.]+)|CONSUMER\.((NAMES|LIST)\.[^.]+|INFO\.[^.]+\.[^.]+)"
    r"|DIRECT\.GET\.[^.]+\..+)"
)
"""The requests that change nothing, and need no body."""


class ClientOperation(StrEnum):
    """Something that a client does after its login."""

    CALL = "call"
    """publish, subscribe or send a request, without JetStream"""
    DECLARE = "declare"
    """create or update a stream or a bucket"""
    WRITE = "write"
    """publish to a stream, or put a key or an object"""
    GET = "get"
    """read a message, a key, or the state of a stream"""
    WATCH = "watch"
    """create a consumer, as for a watch or for the chunks of an object"""
    CONSUME = "consume"
    """receive and acknowledge the messages of an existing consumer"""


def possible_operations(complaint: Complaint, error: KnownError) -> frozenset[ClientOperation]:
    """Return the operations of a client that fit the names and the error of a complaint.

    The most specific name decides: a consumer, a subject, a key or an object, a stream. Without a name, all fit.
    """
    subject = complaint.subject
    if complaint.consumer:
        return frozenset({ClientOperation.CONSUME})
    if is_read_api(subject) or NO_MESSAGE in error.codes:
        return frozenset({ClientOperation.GET})
    if subject.startswith("$JS."):
        return frozenset({ClientOperation.DECLARE, ClientOperation.GET, ClientOperation.WATCH})
    if subject:
        return frozenset({ClientOperation.WRITE if complaint.stream else ClientOperation.CALL})
    if complaint.entry:
        return frozenset({ClientOperation.WRITE, ClientOperation.GET, ClientOperation.WATCH})
    if complaint.stream:
        return frozenset(ClientOperation) - {ClientOperation.CALL}
    return frozenset(ClientOperation)


def is_read_api(subject: str) -> bool:
    """Tell whether a subject is a request of the JetStream API that only reads."""
    return re.fullmatch(_READ_API, subject) is not None


def written_subjects(complaint: Complaint) -> tuple[str, ...]:
    """Return the subjects on which the client writes: the named one, or those of its key, object or bucket."""
    if complaint.subject:
        return () if complaint.subject.startswith("$JS.") or complaint.consumer else (complaint.subject,)
    stream = complaint.stream
    if stream.startswith("OBJ_"):
        chunk = f"$O.{stream.removeprefix('OBJ_')}.C.x"
        return subject_of(stream, complaint.entry or "x"), chunk
    if stream.startswith("KV_"):
        return (subject_of(stream, complaint.key or "x"),)
    return ()


def library_reads(complaint: Complaint, stream: Stream | None) -> Iterator[tuple[str, dict[str, str] | None]]:
    """Yield the subject and the JSON body of each read with which a client library begins the complaint's request.

    For a consumer, a library reads its state. For a bucket, it reads the state of the stream, and then the last message
    of the key or the object. Nothing is yielded for a plain stream. ``stream`` is ``None`` if it was not seen.
    """
    stream_name = complaint.stream
    if not stream_name:
        return
    if complaint.consumer:
        yield f"$JS.API.CONSUMER.INFO.{stream_name}.{complaint.consumer}", None
        return
    if not complaint.has_bucket:
        return

    yield f"$JS.API.STREAM.INFO.{stream_name}", None
    has_valid_entry = complaint.object or is_valid_key(complaint.key)
    if stream is not None and has_valid_entry:
        yield _entry_read(complaint, stream)


def _entry_read(complaint: Complaint, stream: Stream) -> tuple[str, dict[str, str] | None]:
    """Return the subject and the JSON body with which a library reads the last message of a key or an object.

    It uses a direct get if the bucket's stream allows that. If the bucket mirrors one in another account or domain,
    the entry has the subject that it has in the origin (nats.go, mapStreamToKVS).
    """
    stream_name = complaint.stream
    origin_name = stream.config.mirror or ""
    is_external_mirror = origin_name.startswith("KV_") and retention.setting(stream.config, "mirror.external.api")
    addressed_stream = origin_name if is_external_mirror else stream_name
    entry_subject = subject_of(addressed_stream, complaint.entry)
    if retention.setting(stream.config, "allow_direct"):
        return f"$JS.API.DIRECT.GET.{stream_name}.{entry_subject}", None
    return f"$JS.API.STREAM.MSG.GET.{stream_name}", {"last_by_subj": entry_subject}


def api_subjects(complaint: Complaint, stream: Stream | None) -> Iterator[str]:
    """Yield the subjects of the JetStream API that the request is known to need."""
    yield from (subject for subject, _ in library_reads(complaint, stream))
    if complaint.stream and complaint.consumer:
        names = f"{complaint.stream}.{complaint.consumer}"
        yield f"$JS.API.CONSUMER.MSG.NEXT.{names}"
        # the numbers stand for the counters and the time in a real acknowledgement
        yield f"$JS.ACK.{names}.1.1.1.1.1"
