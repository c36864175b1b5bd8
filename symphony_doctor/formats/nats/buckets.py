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

_MARKER: Final = re.compile(rb"\r\n(KV-Operation: *(DEL|PURGE)\r|Nats-Marker-Reason:)")
_DIRECTIVE: Final = re.compile(rb"Nats-(?!TTL:)")
_OBJECT_SUBJECT: Final = re.compile(rb"(\$O\.[^.]+\.)([CM])\.")
MARK: Final = b"Restored-By: "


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
    if match is None or match[2] != b"M" or (info := _object_info(data)) is None:
        return None
    return Chunks(match[1] + b"C." + info.nuid.encode(), 0 if info.deleted else max(0, info.chunks or 0))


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
        """Return a test for subjects. ``*`` is any text, in a key up to a dot, and a last ``>`` is all the rest."""
        star = ".*" if self.has_objects else "[^.]*"
        names = "|".join(re.sub(">$", ".+", star.join(map(re.escape, it.split("*")))) for it in patterns or [">"])
        if not self.has_objects:
            return re.compile(f"{re.escape(self.prefix())}(?:{names})".encode(errors="surrogateescape")).fullmatch
        start = self.prefix().encode()
        test = re.compile(names, re.DOTALL).fullmatch
        return lambda subject: subject.startswith(start) and test(self.name(subject.decode(errors="replace")))

    def info(self, data: bytes) -> ObjectInfo | None:
        """Return the object that a message describes, if any."""
        return _object_info(data) if self.has_objects else None

    def digest(self, headers: bytes, data: bytes) -> bytes:
        """Return a digest for comparing values; empty for a delete marker."""
        if info := self.info(data):
            data = edited(data, mtime="", nuid="", chunks=0)
        return b"" if _MARKER.search(headers) or (info and info.deleted) else hashlib.sha256(data).digest()[:15]

    def headers(self, stored: bytes, guard: bytes, step: str = "") -> bytes:
        """Return the headers for republishing a message. ``guard`` is a condition header; ``step`` is a label."""
        lines = [each for each in stored.split(b"\r\n")[1:] if each and not _DIRECTIVE.match(each)]
        if step:
            lines = [MARK + step.encode(), *(each for each in lines if not each.startswith(MARK))]
        marker = _MARKER.search(stored)
        lines += [b"KV-Operation: DEL"] if marker and not marker[2] else []
        lines += [b"Nats-Rollup: sub"] if self.has_objects or (marker and marker[2] == b"PURGE") else []
        return b"\r\n".join((b"NATS/1.0", guard, *lines, b"", b""))

    def deletion(self, data: bytes) -> tuple[bytes, bytes]:
        """Return the headers and the payload that delete a value."""
        if self.info(data):
            return b"", edited(data, deleted=True, size=0, chunks=0, digest="")
        return b"NATS/1.0\r\nKV-Operation: DEL\r\n\r\n", b""


def edited(data: bytes, **fields: object) -> bytes:
    """Return an object's JSON description with the given fields replaced."""
    return msgspec.json.encode(msgspec.json.decode(data) | fields, order="sorted")
