"""Editing of one value in a JSON file. The rest of the text stays unchanged."""

from __future__ import annotations

import json
import re
from typing import Final, NamedTuple

from symphony_doctor.formats import json_places

Path = tuple[str, ...]

_BLANK: Final = re.compile(r"[ \t\r\n]*")
_DECODER: Final = json.JSONDecoder()


class JsonEditError(ValueError):
    """The value cannot be replaced with certainty; the message says why and never has a value."""


class _Member(NamedTuple):
    """A member of an object or a list, with the offsets of its value. In a list, the key is the index."""

    key: str
    start: int
    end: int


def replace_value(raw: bytes, file: str, path: Path, written: str | None, *, adds: bool = False) -> bytes:
    """Replace the value at ``path`` with the JSON text ``written``; ``None`` removes the key.

    Raises ``FormatError`` for invalid JSON, and ``JsonEditError`` if the key is missing or repeated. With ``adds``, a
    missing key is inserted first in its object.
    """
    text, has_byte_order_mark = json_places.text_of(raw, file)
    leaves_before = json_places.leaves(text, file)
    if written is None:
        changed = _remove_key(text, path)
    elif adds:
        changed = _set_or_insert(text, path, written)
    else:
        start, end = _span(text, path)
        changed = text[:start] + written + text[end:]
    leaves_after = json_places.leaves(changed, file)
    if _other_values(leaves_after, path) != _other_values(leaves_before, path):
        raise JsonEditError(f"replacing {'.'.join(path)} would change other values too")
    byte_order_mark = b"\xef\xbb\xbf" if has_byte_order_mark else b""
    return byte_order_mark + changed.encode()


def _other_values(leaves: tuple[json_places.Leaf, ...], path: Path) -> list[tuple[Path, str]]:
    """Return the path and the JSON text of each leaf that an edit at ``path`` must not change.

    These are the leaves neither below ``path`` nor above it. An object above it is a leaf itself while it is empty.
    """
    return [(leaf.path, leaf.spelling) for leaf in leaves if leaf.path[: len(path)] != path[: len(leaf.path)]]


def _set_or_insert(text: str, path: Path, written: str) -> str:
    """Return the text with the JSON ``written`` at ``path``.

    A missing key becomes the first member of its object, with new objects for the rest of the path.
    """
    for depth, name in enumerate(path):
        opening, _ = _span(text, path[:depth])
        if text[opening] != "{":
            raise JsonEditError(f"{'.'.join(path[:depth])} is not an object")
        keys = [member.key for member in _members(text, opening)]
        if name not in keys:
            inside = opening + 1
            comma = "," if keys else ""
            # the blanks after the brace appear twice, so that the new member and the former first one have the same
            # indentation
            return text[: _skip_blanks(text, inside)] + _nested_member(path[depth:], written) + comma + text[inside:]
    start, end = _span(text, path)
    return text[:start] + written + text[end:]


def _nested_member(path: Path, written: str) -> str:
    """Return the JSON of a member with a value at a path: ``"a": {"b": 1}`` for the path a.b."""
    closing_braces = "}" * (len(path) - 1)
    return ": {".join(map(json.dumps, path)) + f": {written}" + closing_braces


def _remove_key(text: str, path: Path) -> str:
    """Return the text without the member at ``path`` and its comma; unchanged if its last key is missing."""
    opening, _ = _span(text, path[:-1])
    members = _members(text, opening)
    if all(member.key != path[-1] for member in members):
        return text
    _, end = _span(text, path)
    if earlier_ends := [member.end for member in members if member.end < end]:
        # cutting from the end of the previous value also removes the comma before the member
        return text[: earlier_ends[-1]] + text[end:]
    # the first member has its comma after it, unless it is the only one
    following = _skip_blanks(text, end)
    rest_start = following + 1 if text[following] == "," else end
    return text[: opening + 1] + text[rest_start:]


def written_value(raw: bytes, file: str, path: Path) -> str:
    """Return the value at ``path`` exactly as it is written."""
    text, _ = json_places.text_of(raw, file)
    json_places.leaves(text, file)  # raises for invalid JSON
    start, end = _span(text, path)
    return text[start:end]


def _span(text: str, path: Path) -> tuple[int, int]:
    """Return the start and end offsets of the value at ``path``. Raises ``JsonEditError`` unless it is there once."""
    start = _skip_blanks(text, 0)
    end = len(text)
    for depth, name in enumerate(path):
        matching = [member for member in _members(text, start) if member.key == name]
        if len(matching) != 1:
            raise JsonEditError(f"{'.'.join(path[: depth + 1])} is there {len(matching)} times, expected once")
        _, start, end = matching[0]
    return start, end


def _members(text: str, opening: int) -> list[_Member]:
    """Return the members of the object or list that begins at an offset; none for a scalar. The JSON must be valid."""
    bracket = text[opening : opening + 1]
    if bracket not in {"{", "["}:
        return []
    members: list[_Member] = []
    offset = _skip_blanks(text, opening + 1)
    while text[offset] not in "}]":
        if bracket == "{":
            key, key_end = _DECODER.raw_decode(text, offset)
            colon = _skip_blanks(text, key_end)
            offset = _skip_blanks(text, colon + 1)
        else:
            key = str(len(members))
        _, end = _DECODER.raw_decode(text, offset)
        members.append(_Member(key, offset, end))
        offset = _skip_blanks(text, end)
        if text[offset] == ",":
            offset = _skip_blanks(text, offset + 1)
    return members


def _skip_blanks(text: str, offset: int) -> int:
    match = _BLANK.match(text, offset)
    return match.end() if match else offset
