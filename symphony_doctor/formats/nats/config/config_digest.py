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
_VERSION_DEPENDENT: Final = lazy_pattern("[\x00-\x08\x0b\x0c\x0e-\x1f\ufffd\ud800-\udfff]")
"""Characters that versions of Go escape differently."""
_ESCAPED: Final = lazy_pattern("[<>&\u2028\u2029]")


class _UnsureError(Exception):
    """Go may write the value in another way."""


def digest(config: Map) -> str:
    """Return the digest, such as ``sha256:...``; the empty string where it cannot be computed with certainty."""
    try:
        text = _go_json(config) + "\n"
    except _UnsureError:
        return ""
    return f"sha256:{hashlib.sha256(text.encode()).hexdigest()}"


def _go_json(value: Value) -> str:
    """Return a value as Go's JSON encoder writes it: without spaces, and with sorted keys.

    Raises ``_UnsureError`` if a part of the value is unknown, or if servers of different versions write it differently.
    """
    match value:
        case Map():
            # servers before 2.12 omit the keys that are used as variables
            if value.unread is not None or any(entry.referenced for entry in value.entries):
                raise _UnsureError
            last_values = {entry.key: entry.value for entry in value.entries}
            members = (f"{_string_json(key)}:{_go_json(last_values[key])}" for key in sorted(last_values))
            return "{" + ",".join(members) + "}"
        case Array():
            return "[" + ",".join(map(_go_json, value.items)) + "]"
        case Scalar():
            return _scalar_json(value.value)
        case Unknown():
            raise _UnsureError


def _scalar_json(value: str | float | datetime) -> str:
    """Return a scalar as Go's JSON encoder writes it. Raises ``_UnsureError`` for a very large or very small float."""
    if isinstance(value, str):
        return _string_json(value)
    if isinstance(value, datetime):
        return f'"{value:%Y-%m-%dT%H:%M:%SZ}"'
    if isinstance(value, int):
        return json.dumps(value)
    if not _SMALLEST_FLOAT <= abs(value) < _LARGEST_FLOAT:
        raise _UnsureError
    return str(int(value)) if value.is_integer() else repr(value)


def _string_json(text: str) -> str:
    """Return a string as Go's JSON encoder writes it, which also escapes ``<``, ``>`` and ``&``."""
    if text.isascii() and text.isprintable() and not any(character in text for character in "<>&"):
        return json.dumps(text)
    if _VERSION_DEPENDENT.search(text):
        raise _UnsureError
    return _ESCAPED.sub(lambda match: f"\\u{ord(match[0]):04x}", json.dumps(text, ensure_ascii=False))
