"""Parser of nats.config, which reads includes and resolves variables."""

from __future__ import annotations

import posixpath
import re
from collections.abc import Callable, Iterator, Mapping
from datetime import UTC, datetime
from itertools import takewhile
from math import isfinite
from typing import Final, TypeAlias

from msgspec import Struct
from msgspec.structs import replace

from symphony_doctor.formats.encodings import refuse_wide
from symphony_doctor.formats.nats.config.cursor import Token, decoded
from symphony_doctor.formats.nats.config.lexer import Source
from symphony_doctor.formats.nats.config.tree import Array, Entry, Map, Scalar, Unknown, Value
from symphony_doctor.formats.position import FormatError, Position
from symphony_doctor.formats.secrets.harmless import is_variable_name

ReadInclude: TypeAlias = Callable[[str], bytes]
"""Reads an included file, whose path is already joined to the including file's directory. Raises ``OSError``."""

MAX_INCLUDES: Final = 64
_UNITS: Final = {
    unit + suffix: base**power
    for power, unit in enumerate("kmgtpe", 1)
    for suffix, base in (("", 1000), ("b", 1024), ("i", 1024), ("ib", 1024))
}
_NUMBER: Final = re.compile(r"(-?)0*([0-9]+)([a-zA-Z]*)")
_LONGEST: Final = 19
"""Digits of the largest whole number of 64 bits."""
_BCRYPT: Final = "2a$"
_OUTER: Final = "pk"
"""The key under which the server reads the text of an environment variable."""


class UnsetError(FormatError):
    """A variable is set neither in the file nor in the environment, which may not be that of the server."""


class _Variable(Struct, frozen=True):
    name: str
    position: Position


class _Include(Struct, frozen=True):
    path: str
    position: Position


class _Pair(Struct, frozen=True):
    key: str
    position: Position
    value: _Raw


class _RawMap(Struct, frozen=True):
    items: tuple[_Pair | _Include, ...]
    position: Position


class _RawArray(Struct, frozen=True):
    items: tuple[_Raw, ...]
    position: Position


Atom: TypeAlias = str | int | float | bool | datetime
_Raw: TypeAlias = Scalar | _Variable | _RawMap | _RawArray


class _Scope(Struct):
    """A map that is being parsed: its values so far, and the keys that were used as variables.

    ``unread`` is an included file that could not be read, and may set anything.
    """

    values: dict[str, Value]
    taken: set[str]
    unread: Unknown | None = None


def parse(
    data: bytes,
    file: str,
    *,
    read_include: ReadInclude,
    environment: Mapping[str, str],
    keep_unknown: bool = False,
) -> Map:
    """Read a configuration. Raises ``FormatError`` with the first place that the server would refuse.

    ``environment`` is that of the server. With ``keep_unknown`` a variable that is not in it, and a file that cannot
    be included, become ``Unknown``; without it they are errors.
    """
    return _Reader(read_include, environment, keep_unknown=keep_unknown).file(data, file, ())


class _Reader:
    def __init__(self, read_include: ReadInclude, environment: Mapping[str, str], *, keep_unknown: bool) -> None:
        self.read_include = read_include
        self.environment = environment
        self.keep_unknown = keep_unknown
        self.includes = 0
        self.asked: set[str] = set()

    def file(self, data: bytes, file: str, including: tuple[str, ...]) -> Map:
        refuse_wide(data, file)
        if b"\0" in data:
            offset = data.index(b"\0")
            line = data.count(b"\n", 0, offset) + 1
            place = Position(file, line, offset - data.rfind(b"\n", 0, offset))
            raise FormatError(place, "a text file", "a zero byte: this is binary data")
        text = decoded(data)
        try:
            raw = _Tree(Source(text, file)).file()
        except FormatError:
            if not text.startswith("\ufeff"):
                raise
            # the server reads the mark as a key, so a comment or an empty line after it is an error
            raise FormatError(Position(file, 1, 1), "a key or a comment", "a byte order mark") from None
        return self._map(raw, [], (*including, file))

    def _map(self, raw: _RawMap, scopes: list[_Scope], path: tuple[str, ...]) -> Map:
        scope = _Scope({}, set())
        scopes.append(scope)
        entries: list[Entry] = []
        for item in raw.items:
            if isinstance(item, _Include):
                included = self._included(item, path)
                if included.unread is not None:
                    entries = []
                    scope.values = {}
                    scope.unread = included.unread
                entries.extend(included.entries)
                scope.values |= {entry.key: entry.value for entry in entries}
            else:
                value = self._value(item.value, scopes, path)
                scope.values[item.key] = value
                entries.append(Entry(item.key, item.position, value))
        scopes.pop()
        if scope.taken:
            entries = [replace(entry, referenced=entry.key in scope.taken) for entry in entries]
        return Map(tuple(entries), raw.position, scope.unread)

    def _value(self, raw: _Raw, scopes: list[_Scope], path: tuple[str, ...]) -> Value:
        if isinstance(raw, _RawMap):
            return self._map(raw, scopes, path)
        if isinstance(raw, _RawArray):
            return Array(tuple(self._value(item, scopes, path) for item in raw.items), raw.position)
        if isinstance(raw, _Variable):
            return self._looked_up(raw, scopes, path)
        return raw

    def _looked_up(self, variable: _Variable, scopes: list[_Scope], path: tuple[str, ...]) -> Value:
        name = variable.name
        place = variable.position
        if name.startswith(_BCRYPT):
            return Scalar("$" + name, place, quoted=False, written="$" + name)
        for scope in reversed(scopes):
            if name in scope.values:
                scope.taken.add(name)
                return replace(scope.values[name], position=place)
            if scope.unread is not None:
                return replace(scope.unread, position=place)
        text = self.environment.get(name)
        if text is None or name in self.asked:
            # a password that begins with a dollar sign is read as a variable, unless it is in quotes
            shown = f"${name}" if is_variable_name(name) else "this variable"
            if self.keep_unknown:
                return Unknown(shown if is_variable_name(name) else "a variable", place)
            raise UnsetError(place, f"{shown} to be set before this line or in the environment", "no such variable")
        self.asked.add(name)
        try:
            raw = _Tree(Source(f"{_OUTER}={text}", place.file)).file()
            found = self._map(raw, [], path).get(_OUTER, fold_case=False)
        except FormatError:
            found = None
        finally:
            self.asked.remove(name)
        if found is None:
            shown = name if is_variable_name(name) else "variable"
            refused = FormatError(place, f"the environment's {shown} to be a value", "something else")
            if self.keep_unknown:
                return Unknown(f"${name}" if is_variable_name(name) else "a variable", place, str(refused))
            raise refused
        return replace(found, position=place)

    def _included(self, include: _Include, path: tuple[str, ...]) -> Map:
        self.includes += 1
        if self.includes > MAX_INCLUDES:
            raise FormatError(include.position, f"at most {MAX_INCLUDES} includes", "more; check for a loop")
        # the server treats even an absolute path as relative to the including file
        name = posixpath.normpath(f"{posixpath.dirname(path[-1]) or '.'}/{include.path}")
        try:
            data = self.read_include(name)
        except OSError as error:
            refused = FormatError(include.position, "a file to include", f"none: {error}")
            if not self.keep_unknown:
                raise refused from None
            # a missing file stops the server too; an unreadable one may only be unreadable for this user
            is_absent = isinstance(error, FileNotFoundError)
            unread = Unknown(f"include {include.path}", include.position, str(refused) if is_absent else "")
            return Map((), include.position, unread)
        return self.file(data, name, path)


def _wrapped(number: int) -> int:
    """Wrap a number to a signed 64-bit integer: a size such as 10E silently overflows in the server."""
    return (number + 2**63) % 2**64 - 2**63


class _Tree:
    """Builder of a tree from tokens. The lexer has already validated their order."""

    def __init__(self, source: Source) -> None:
        self.source = source
        self.tokens = source.tokens()

    def file(self) -> _RawMap:
        return _RawMap(tuple(self._items()), self.source.position(0))

    def _items(self) -> Iterator[_Pair | _Include]:
        """Yield what is in a map, up to its end or that of the file."""
        for token in self.tokens:
            if token.kind == "MAP_END":
                return
            if token.kind == "INCLUDE":
                yield _Include(token.text, self._at(token))
            else:
                yield _Pair(token.text, self._at(token), self._value(next(self.tokens)))

    def _value(self, token: Token) -> _Raw:
        if token.kind == "MAP_START":
            return _RawMap(tuple(self._items()), self._at(token))
        if token.kind == "ARRAY_START":
            inside = takewhile(lambda item: item.kind != "ARRAY_END", self.tokens)
            return _RawArray(tuple(map(self._value, inside)), self._at(token))
        if token.kind == "VARIABLE":
            return _Variable(token.text, self._at(token))
        return Scalar(self._atom(token), self._at(token), token.kind == "STRING", token.text)

    def _at(self, token: Token) -> Position:
        return self.source.position(token.start)

    def _atom(self, token: Token) -> Atom:
        match token.kind:
            case "BOOLEAN":
                return token.text in {"true", "yes", "on"}
            case "INTEGER":
                return self._integer(token)
            case "FLOAT":
                value = float(token.text)
                if not token.text.isascii() or not isfinite(value):
                    raise FormatError(self._at(token), "a 64-bit number", "a number out of range")
                return value
            case "DATE":
                try:
                    return datetime.strptime(token.text, "%Y-%m-%dT%H:%M:%SZ").replace(tzinfo=UTC)
                except ValueError:
                    raise FormatError(self._at(token), "a valid date", "an invalid date") from None
            case _:
                return token.text

    def _integer(self, token: Token) -> int:
        match = _NUMBER.fullmatch(token.text)
        unit = match[3].lower() if match else ""
        # check the length first: converting a very long number is slow
        if match is None or (unit and unit not in _UNITS) or len(match[2]) > _LONGEST:
            raise FormatError(self._at(token), "a 64-bit integer", "an invalid number")
        number = int(match[1] + match[2])
        if _wrapped(number) != number:
            raise FormatError(self._at(token), "a 64-bit integer", "an invalid number")
        return _wrapped(number * _UNITS.get(unit, 1))
