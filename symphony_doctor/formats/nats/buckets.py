"""Keys and objects as the messages of a stream. Source: nats.go, jetstream/kv.go and jetstream/object.go."""

from __future__ import annotations

import base64
import hashlib
import re
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from typing import Any, Final

import msgspec
from msgspec import Struct

_DELETE_MARKER: Final = re.compile(rb"\r\n(KV-Operation: *(DEL|PURGE)\r|Nats-Marker-Reason:)")
_DIRECTIVE: Final = re.compile(rb"Nats-(?!TTL:)")
_OBJECT_SUBJECT: Final = re.compile(rb"(\$O\.[^.]+\.)([CM])\.")
RESTORED_BY_HEADER: Final = b"Restored-By: "
"""The header that names the step of a restore which has published a message."""


class ObjectInfo(Struct, frozen=True):
    """The description of an object. Its content is in ``chunks`` messages on a subject that ends with ``nuid``."""

    nuid: str = ""
    chunks: int | None = 0
    digest: str | None = ""
    deleted: bool | None = False
    options: dict[str, Any] | None = None


class Chunks(Struct, frozen=True):
    """The content of an object: a number of messages on one subject."""

    subject: bytes
    number: int


def has_keys(config: Mapping[str, Any]) -> bool:
    """Tell whether a new message of a stream can replace an old one of its subject, as in a bucket."""
    return config.get("max_msgs_per_subject", -1) > 0 or bool(config.get("allow_rollup_hdrs"))


def is_chunk_subject(subject: bytes) -> bool:
    """Tell whether a subject is for the content of an object."""
    match = _OBJECT_SUBJECT.match(subject)
    return match is not None and match[2] == b"C"


def chunks_of_object(subject: bytes, data: bytes) -> Chunks | None:
    """Return the content that a message refers to; ``None`` unless it describes an object. It can be in a mirror."""
    match = _OBJECT_SUBJECT.match(subject)
    if match is None:
        return None
    prefix, kind = match.groups()
    info = _object_info(data) if kind == b"M" else None
    if info is None:
        return None
    count = 0 if info.deleted else max(0, info.chunks or 0)
    return Chunks(prefix + b"C." + info.nuid.encode(), count)


def _object_info(data: bytes) -> ObjectInfo | None:
    with suppress(msgspec.DecodeError, ValueError, RecursionError):
        return msgspec.json.decode(data, type=ObjectInfo)
    return None


class Bucket(Struct, frozen=True):
    """A key-value bucket or an object store, by the name of its stream."""

    stream: str

    @property
    def has_objects(self) -> bool:
        """Tell whether it is an object store."""
        return self.stream.startswith("OBJ_")

    def prefix(self, kind: str = "M") -> str:
        """Return the start of the subjects of keys; with ``C``, that of the chunks of objects."""
        return f"$O.{self.stream[4:]}.{kind}." if self.has_objects else f"$KV.{self.stream[3:]}."

    def name(self, subject: str) -> str:
        """Return the name of a key or an object."""
        key = subject.removeprefix(self.prefix())
        with suppress(ValueError):
            return base64.urlsafe_b64decode(f"{key}==").decode() if self.has_objects else key
        return key

    def matcher(self, patterns: Sequence[str]) -> Callable[[bytes], object]:
        """Return a test whether a subject is that of a key or object whose name matches one of the patterns.

        ``*`` is any text, in a key up to a dot, and a last ``>`` is all the rest. Without patterns, every name matches.
        """
        names = "|".join(map(self._name_expression, patterns or [">"]))
        if not self.has_objects:
            return re.compile(f"{re.escape(self.prefix())}(?:{names})".encode(errors="surrogateescape")).fullmatch
        # a subject has the name of an object in base64
        prefix = self.prefix().encode()
        match_name = re.compile(names, re.DOTALL).fullmatch
        return lambda subject: subject.startswith(prefix) and match_name(self.name(subject.decode(errors="replace")))

    def _name_expression(self, pattern: str) -> str:
        """Translate a pattern with wildcards into a regular expression."""
        star = ".*" if self.has_objects else "[^.]*"
        expression = star.join(map(re.escape, pattern.split("*")))
        return re.sub(">$", ".+", expression)

    def info(self, data: bytes) -> ObjectInfo | None:
        """Return the object that a message describes, if any."""
        return _object_info(data) if self.has_objects else None

    def digest(self, headers: bytes, data: bytes) -> bytes:
        """Return a digest for comparing values; empty for a delete marker."""
        info = self.info(data)
        if info:
            # these fields change when the same object is stored again
            data = with_json_fields(data, mtime="", nuid="", chunks=0)
        is_deleted = _DELETE_MARKER.search(headers) or (info and info.deleted)
        return b"" if is_deleted else hashlib.sha256(data).digest()[:15]

    def headers(self, stored: bytes, guard: bytes, step: str = "") -> bytes:
        """Return the headers for publishing a message again, whose headers in the stream were ``stored``.

        ``guard`` is a header with the condition under which the server accepts the message. ``step`` labels the message
        with the step of the restore.
        """
        _version, *stored_lines = stored.split(b"\r\n")
        # drop the directives, which are the Nats- headers that the server would obey again
        lines = [line for line in stored_lines if line and not _DIRECTIVE.match(line)]
        if step:
            # the header Restored-By names the step, and replaces that of an earlier restore
            lines = [
                RESTORED_BY_HEADER + step.encode(),
                *(line for line in lines if not line.startswith(RESTORED_BY_HEADER)),
            ]
        # A deleted key has a marker. A client writes it as KV-Operation: DEL or PURGE. The server writes it as
        # Nats-Marker-Reason, which names no operation and was dropped above, so it becomes a DEL
        marker = _DELETE_MARKER.search(stored)
        operation = marker[2] if marker else None
        if marker and not operation:
            lines.append(b"KV-Operation: DEL")
        if self.has_objects or operation == b"PURGE":  # the message replaces all earlier ones of its subject
            lines.append(b"Nats-Rollup: sub")
        return b"\r\n".join((b"NATS/1.0", guard, *lines, b"", b""))

    def deletion(self, data: bytes) -> tuple[bytes, bytes]:
        """Return the headers and the payload that delete a value."""
        if self.info(data):
            return b"", with_json_fields(data, deleted=True, size=0, chunks=0, digest="")
        return b"NATS/1.0\r\nKV-Operation: DEL\r\n\r\n", b""


def with_json_fields(data: bytes, **fields: object) -> bytes:
    """Return an object's JSON description with the given fields replaced."""
    return msgspec.json.encode(msgspec.json.decode(data) | fields, order="sorted")
