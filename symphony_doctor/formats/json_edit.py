"""Editing of one value in a JSON file. The rest of the text stays unchanged."""

from __future__ import annotations

import json
import re
from typing import Final

from symphony_doctor.formats import json_places

Path = tuple[str, ...]

_BLANK: Final = re.compile(r"[ \t\r\n]*")
_DECODER: Final = json.JSONDecoder()


class JsonEditError(ValueError):
    """The value cannot be replaced with certainty; the message says why and never has a value."""


def replace_value(raw: bytes, file: str, path: Path, written: str | None, *, adds: bool = False) -> bytes:
    """Replace the value at ``path`` with the JSON text ``written``; ``None`` removes the key.

    Raises ``FormatError`` for invalid JSON, and ``JsonEditError`` if the key is missing or repeated. With ``adds``, a
    missing key is inserted first in its object.
    """
    text, marked = json_places.text_of(raw, file)
    before = json_places.leaves(text, file)
    if written is None:
        changed = _removed(text, path)
    elif adds:
        changed = _added(text, path, written)
    else:
        start, end = _span(text, path)
        changed = text[:start] + written + text[end:]
    # an object that is or was empty is a leaf itself
    kept, after = (
        [(leaf.path, leaf.spelling) for leaf in leaves if leaf.path[: len(path)] != path[: len(leaf.path)]]
        for leaves in (before, json_places.leaves(changed, file))
    )
    if after != kept:
        raise JsonEditError(f"replacing {'.'.join(path)} would change other values too")
    return (b"\xef\xbb\xbf" if marked else b"") + changed.encode()


def _added(text: str, path: Path, written: str) -> str:
    for depth, name in enumerate(path):
        at = _span(text, path[:depth])[0]
        if text[at] != "{":
            raise JsonEditError(f"{'.'.join(path[:depth])} is not an object")
        if name not in (members := dict(_members(text, at))):
            member = ": {".join(map(json.dumps, path[depth:])) + f": {written}" + "}" * len(path[depth + 1 :])
            return text[: _skip(text, at + 1)] + member + ("," if members else "") + text[at + 1 :]
    start, end = _span(text, path)
    return text[:start] + written + text[end:]


def _removed(text: str, path: Path) -> str:
    at = _span(text, path[:-1])[0]
    if path[-1] not in dict(_members(text, at)):
        return text
    end = _span(text, path)[1]
    if earlier := [span[1] for _, span in _members(text, at) if span[1] < end]:
        return text[: earlier[-1]] + text[end:]
    after = _skip(text, end)
    return text[: at + 1] + text[after + 1 if text[after] == "," else end :]


def written_value(raw: bytes, file: str, path: Path) -> str:
    """Return the value at ``path`` exactly as it is written."""
    text, _ = json_places.text_of(raw, file)
    json_places.leaves(text, file)
    start, end = _span(text, path)
    return text[start:end]


def _span(text: str, path: Path) -> tuple[int, int]:
    at = _skip(text, 0)
    end = len(text)
    for depth, name in enumerate(path):
        found = [span for key, span in _members(text, at) if key == name]
        if len(found) != 1:
            raise JsonEditError(f"{'.'.join(path[: depth + 1])} is there {len(found)} times, expected once")
        at, end = found[0]
    return at, end


def _members(text: str, at: int) -> list[tuple[str, tuple[int, int]]]:
    """Return the key and the span of each member of the object or list at an offset. The JSON must be valid."""
    is_object = text[at : at + 1] == "{"
    if not is_object and text[at : at + 1] != "[":
        return []
    members: list[tuple[str, tuple[int, int]]] = []
    at = _skip(text, at + 1)
    while text[at] not in "}]":
        key = str(len(members))
        if is_object:
            key, at = _DECODER.raw_decode(text, at)
            at = _skip(text, _skip(text, at) + 1)
        _, end = _DECODER.raw_decode(text, at)
        members.append((key, (at, end)))
        at = _skip(text, end)
        if text[at] == ",":
            at = _skip(text, at + 1)
    return members


def _skip(text: str, at: int) -> int:
    match = _BLANK.match(text, at)
    return match.end() if match else at
