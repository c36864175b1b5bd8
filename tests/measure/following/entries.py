"""The keys and blocks of the lab's two configuration files, read and changed without the doctor's parsers."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from dataclasses import dataclass
from functools import reduce
from operator import getitem
from random import Random
from typing import Any

KeyPath = tuple[str | int, ...]
"""The names of the enclosing blocks and of a key. An item of a list has its index."""

_ASSIGNMENT = re.compile(r'\s*"?([\w-]+)"?\s*(?::\s+|=\s*|\s(?=\{))(.*)')
_EMPTY = {"{": "{}", "[": "[]"}


def misspelled(word: str, place: float = 0.5) -> str:
    """Return a word without one letter or digit, or a single one twice. ``place`` is from 0 to below 1."""
    places = [index for index, character in enumerate(word) if character.isalnum()]
    if len(places) < 2:
        return word * 2
    omitted = places[int(len(places) * place)]
    return word[:omitted] + word[omitted + 1 :]


class SymphonyConfig:
    """The text of a symphony.config. Each change returns a new text."""

    def __init__(self, text: str) -> None:
        self._text = text

    def entries(self) -> dict[KeyPath, Any]:
        """Return each key and block with its value."""
        return dict(_walk(json.loads(self._text), ()))

    def values(self) -> dict[KeyPath, Any]:
        """Return the entries that contain no others."""
        return {path: value for path, value in self.entries().items() if not isinstance(value, dict | list)}

    def change(self, operation: str, path: KeyPath, peer: SymphonyConfig, place: float = 0.5) -> str:
        document = json.loads(self._text)
        parent = reduce(getitem, path[:-1], document)
        key = path[-1]
        value = parent[key]
        if operation == "drop":
            del parent[key]
        elif operation == "empty":
            parent[key] = type(value)()
        elif operation == "copy":
            parent[key] = peer.entries()[path]
        elif operation == "misspell the name of" and isinstance(key, str):
            parent[misspelled(key, place)] = parent.pop(key)
        else:
            text = misspelled(str(value), place)
            parent[key] = int(text) if type(value) is int else text
        return json.dumps(document, indent=2) + "\n"


def _walk(value: Any, path: KeyPath) -> Iterator[tuple[KeyPath, Any]]:
    children = value.items() if isinstance(value, dict) else enumerate(value) if isinstance(value, list) else ()
    for key, child in children:
        yield (*path, key), child
        yield from _walk(child, (*path, key))


@dataclass
class _Span:
    """The lines of an entry, from ``first`` to before ``end``. A block has its opening bracket as its value."""

    first: int
    end: int
    value: str
    children: int = 0


class NatsConfig:
    """The text of a nats.config with one entry on a line. Each change returns a new text."""

    def __init__(self, text: str) -> None:
        self._lines = text.splitlines(keepends=True)
        self._spans: dict[KeyPath, _Span] = {}
        block: KeyPath = ()
        for number, line in enumerate(self._lines):
            words = line.strip().removesuffix(",")
            if block and words in {"}", "]"}:
                self._spans[block].end = number + 1
                block = block[:-1]
            elif words and not words.startswith("#"):
                path, value = self._entry(block, words)
                self._spans[path] = _Span(number, number + 1, value)
                block = path if value in _EMPTY else block

    def _entry(self, block: KeyPath, words: str) -> tuple[KeyPath, str]:
        if block and self._spans[block].value == "[":
            self._spans[block].children += 1
            return (*block, self._spans[block].children - 1), words
        found = _ASSIGNMENT.fullmatch(words)
        return ((*block, found[1]), found[2]) if found else ((*block, words), "")

    def entries(self) -> dict[KeyPath, str]:
        """Return each key and block with its lines."""
        return {path: "".join(self._lines[span.first : span.end]) for path, span in self._spans.items()}

    def values(self) -> dict[KeyPath, str]:
        """Return the entries that contain no others, without quotation marks."""
        return {path: span.value.strip('"') for path, span in self._spans.items() if span.value not in _EMPTY}

    def change(self, operation: str, path: KeyPath, peer: NatsConfig, place: float = 0.5) -> str:
        span = self._spans[path]
        key = path[-1]
        line = self._lines[span.first]
        before, _, after = line.rpartition(span.value)
        if operation == "drop":
            lines = []
        elif operation == "empty":
            lines = [before + _EMPTY.get(span.value, '""') + after]
        elif operation == "copy":
            lines = [peer.entries()[path]]
        elif operation == "misspell the name of" and isinstance(key, str):
            lines = [line.replace(key, misspelled(key, place), 1), *self._lines[span.first + 1 : span.end]]
        else:
            lines = [before + misspelled(span.value, place) + after]
        return "".join((*self._lines[: span.first], *lines, *self._lines[span.end :]))


@dataclass(frozen=True)
class Change:
    """A mistake in one entry of a file. ``place`` is where a word loses a letter, from 0 to below 1."""

    operation: str
    key: KeyPath
    place: float

    def words(self, peer_name: str) -> str:
        origin = f" from {peer_name}" if self.operation == "copy" else ""
        return f"{self.operation} {'.'.join(map(str, self.key))}{origin}"

    @property
    def pattern(self) -> str:
        """The pattern of a text that names the setting: its key, its block, or the line that is refused."""
        names = [name for name in self.key if isinstance(name, str)]
        return "|".join((*(rf"(?<![\w-]){re.escape(name)}\b" for name in names), r"\.config:\d+"))


def possible_changes(own: Any, peer: Any) -> dict[str, list[KeyPath]]:
    """Return by operation the entries of a file that it can be applied to."""
    peer_entries = peer.entries()
    return {
        "drop": list(own.entries()),
        "empty": list(own.entries()),
        "misspell the name of": list(own.entries()),
        "misspell the value of": list(own.values()),
        "copy": [key for key, value in own.entries().items() if peer_entries.get(key, value) != value],
    }


def draw_entry(own: Any, peer: Any, random: Random) -> Change:
    """Draw an entry of a file, and whether to drop, empty, misspell or copy it."""
    candidates = possible_changes(own, peer)
    operation = random.choice([operation for operation, keys in candidates.items() if keys])
    key = random.choice(candidates[operation])
    # the same typing error on two nodes would be a change on purpose
    return Change(operation, key, random.random())


def draw_change(own: Any, peer: Any, random: Random, peer_name: str = "a peer") -> tuple[str, str]:
    """Make a drawn mistake in one entry of a file. Return the new text, and the mistake in words."""
    change = draw_entry(own, peer, random)
    return own.change(change.operation, change.key, peer, change.place), change.words(peer_name)


FORMATS = {"nats.config": NatsConfig, "symphony.config": SymphonyConfig}
