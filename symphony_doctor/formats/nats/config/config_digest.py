"""The digest of a configuration, as nats-server computes it for VARZ (``config_digest``)."""

from __future__ import annotations

import hashlib
import json
from datetime import datetime
from typing import Final

from symphony_doctor.formats.nats.config.tree import Array, Map, Scalar, Unknown, Value
from symphony_doctor.formats.patterns import lazy_pattern

_LARGEST_FLOAT: Final = 1e15
"""Beyond it, and below ``_SMALLEST_FLOAT``, Go and Python write a number differently."""
_SMALLEST_FLOAT: Final = 1e-4
_UNSURE: Final = lazy_pattern("[\x00-\x08\x0b\x0c\x0e-\x1f\ufffd\ud800-\udfff]")
"""Characters that versions of Go escape differently."""
_ESCAPED: Final = lazy_pattern("[<>&\u2028\u2029]")


class _UnsureError(Exception):
    """Go may write the value in another way."""


def digest(config: Map) -> str:
    """Return the digest, such as ``sha256:...``; the empty string where it cannot be computed with certainty."""
    try:
        text = _json(config) + "\n"
    except _UnsureError:
        return ""
    return f"sha256:{hashlib.sha256(text.encode()).hexdigest()}"


def _json(value: Value) -> str:
    """Write a value as Go's JSON encoder does. Raises ``_UnsureError``."""
    match value:
        case Map():
            # servers before 2.12 omit the keys that are used as variables
            if value.unread is not None or any(entry.referenced for entry in value.entries):
                raise _UnsureError
            last = {entry.key: entry.value for entry in value.entries}
            return "{" + ",".join(f"{_text(key)}:{_json(last[key])}" for key in sorted(last)) + "}"
        case Array():
            return "[" + ",".join(map(_json, value.items)) + "]"
        case Scalar():
            return _scalar(value.value)
        case Unknown():
            raise _UnsureError


def _scalar(value: str | float | datetime) -> str:
    if isinstance(value, str):
        return _text(value)
    if isinstance(value, datetime):
        return f'"{value:%Y-%m-%dT%H:%M:%SZ}"'
    if isinstance(value, int):
        return json.dumps(value)
    if not _SMALLEST_FLOAT <= abs(value) < _LARGEST_FLOAT:
        raise _UnsureError
    return str(int(value)) if value.is_integer() else repr(value)


def _text(text: str) -> str:
    if text.isascii() and text.isprintable() and not any(each in text for each in "<>&"):
        return json.dumps(text)
    if _UNSURE.search(text):
        raise _UnsureError
    return _ESCAPED.sub(lambda match: f"\\u{ord(match[0]):04x}", json.dumps(text, ensure_ascii=False))
