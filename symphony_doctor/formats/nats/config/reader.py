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
from symphony_doctor.formats.nats.config.cursor import LexerToken, decoded
from symphony_doctor.formats.nats.config.lexer import ConfigLexer
from symphony_doctor.formats.nats.config.tree import Array, Entry, Map, Scalar, Unknown, Value
from symphony_doctor.formats.position import FilePosition, FormatError
from symphony_doctor.formats.secrets.harmless import is_variable_name

ReadInclude: TypeAlias = Callable[[str], bytes]
"""Reads an included file, whose path is already joined to the including file's directory. Raises ``OSError``."""

MAX_INCLUDES: Final = 64
_UNIT_FACTORS: Final = {
    "": 1,
    **{letter: 1000**power for power, letter in enumerate("kmgtpe", 1)},
    **{f"{letter}b": 1024**power for power, letter in enumerate("kmgtpe", 1)},
    **{f"{letter}i": 1024**power for power, letter in enumerate("kmgtpe", 1)},
    **{f"{letter}ib": 1024**power for power, letter in enumerate("kmgtpe", 1)},
}
_NUMBER: Final = re.compile(r"(-?)0*([0-9]+)([a-zA-Z]*)")
_MAX_DIGITS: Final = 19
"""Digits of the largest whole number of 64 bits."""
_BCRYPT: Final = "2a$"
_OUTER: Final = "pk"
"""The key under which the server reads the text of an environment variable."""


class UnsetError(FormatError):
    """A variable is set neither in the file nor in the environment, which may not be that of the server."""


class _Variable(Struct, frozen=True):
    name: str
    position: FilePosition


class _Include(Struct, frozen=True):
    path: str
    position: FilePosition


class _Pair(Struct, frozen=True):
    key: str
    position: FilePosition
    value: _Raw


class _RawMap(Struct, frozen=True):
    items: tuple[_Pair | _Include, ...]
    position: FilePosition


class _RawArray(Struct, frozen=True):
    items: tuple[_Raw, ...]
    position: FilePosition


Atom: TypeAlias = str | int | float | bool | datetime
_Raw: TypeAlias = Scalar | _Variable | _RawMap | _RawArray


class _Scope(Struct):
    """A map that is being parsed: its values so far, and the keys that were used as variables.

    ``unread`` is an included file that could not be read, and may set anything.
    """

    values: dict[str, Value]
    referenced_keys: set[str]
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
    return _Reader(read_include, environment, keep_unknown=keep_unknown).parse_file(data, file, ())


class _Reader:
    """Parser of one configuration, which resolves its includes and variables.

    In its methods, ``files`` is the chain of includes that ends with the current file. ``scopes`` are the maps around
    the current value, the outermost first.
    """

    def __init__(self, read_include: ReadInclude, environment: Mapping[str, str], *, keep_unknown: bool) -> None:
        self.read_include = read_include
        self.environment = environment
        self.keep_unknown = keep_unknown
        self.include_count = 0
        self.variables_in_progress: set[str] = set()

    def parse_file(self, data: bytes, file: str, including_files: tuple[str, ...]) -> Map:
        """Return the settings of one file, with its includes and variables resolved. Raises ``FormatError``."""
        refuse_wide(data, file)
        _refuse_binary(data, file)
        text = decoded(data)
        try:
            raw = _TreeBuilder(ConfigLexer(text, file)).build()
        except FormatError:
            if not text.startswith("\ufeff"):
                raise
            # the server reads a byte order mark as a key, so a comment or an empty line after it is an error
            raise FormatError(FilePosition(file, 1, 1), "a key or a comment", "a byte order mark") from None
        return self._resolve_map(raw, [], (*including_files, file))

    def _resolve_map(self, raw: _RawMap, scopes: list[_Scope], files: tuple[str, ...]) -> Map:
        """Return a map with the entries of its included files in place, and with the values of its variables.

        While the map is read, it is the last of ``scopes``, because each key is a variable for the values after it.

        ``files`` is the chain of files that are being included.
        """
        # no values yet, and no keys that were used as variables
        scope = _Scope({}, set())
        scopes.append(scope)
        entries: list[Entry] = []
        for item in raw.items:
            if isinstance(item, _Include):
                included = self._read_included_file(item, files)
                # ``unread`` is set if the file, or one that it includes, could not be read
                if included.unread is not None:
                    # a file that could not be read may replace every earlier value
                    entries = []
                    scope.values = {}
                    scope.unread = included.unread
                entries.extend(included.entries)
                scope.values |= {entry.key: entry.value for entry in entries}
            else:
                value = self._resolve_value(item.value, scopes, files)
                scope.values[item.key] = value
                entries.append(Entry(item.key, item.position, value))
        scopes.pop()
        if scope.referenced_keys:
            # validation accepts any name for a key that serves as a variable
            entries = [replace(entry, referenced=entry.key in scope.referenced_keys) for entry in entries]
        return Map(tuple(entries), raw.position, scope.unread)

    def _resolve_value(self, raw: _Raw, scopes: list[_Scope], files: tuple[str, ...]) -> Value:
        if isinstance(raw, _RawMap):
            return self._resolve_map(raw, scopes, files)
        if isinstance(raw, _RawArray):
            return Array(tuple(self._resolve_value(item, scopes, files) for item in raw.items), raw.position)
        if isinstance(raw, _Variable):
            return self._look_up(raw, scopes, files)
        return raw

    def _look_up(self, variable: _Variable, scopes: list[_Scope], files: tuple[str, ...]) -> Value:
        """Return the value of a variable: from the innermost map that defines it, else from the environment."""
        name = variable.name
        position = variable.position
        if name.startswith(_BCRYPT):  # a password hash, $2a$..., only looks like a variable
            return Scalar("$" + name, position, quoted=False, written="$" + name)
        for scope in reversed(scopes):
            if name in scope.values:
                scope.referenced_keys.add(name)
                return replace(scope.values[name], position=position)
            if scope.unread is not None:  # the file that could not be read may define it
                return replace(scope.unread, position=position)
        return self._look_up_in_environment(name, position, files)

    def _look_up_in_environment(self, name: str, position: FilePosition, files: tuple[str, ...]) -> Value:
        """Return the value of an environment variable.

        If it is unset or invalid, return ``Unknown`` with ``keep_unknown``, and otherwise raise ``FormatError``.
        """
        # A password that begins with a dollar sign is read as a variable, unless it is in quotes. So ``name`` may be a
        # password, and messages show it only if it looks like the name of a variable
        may_show_name = is_variable_name(name)
        source = f"${name}" if may_show_name else "a variable"
        text = self.environment.get(name)
        refers_to_itself = name in self.variables_in_progress
        if text is None or refers_to_itself:
            if self.keep_unknown:
                return Unknown(source, position)
            shown = f"${name}" if may_show_name else "this variable"
            raise UnsetError(position, f"{shown} to be set before this line or in the environment", "no such variable")
        # the text of a variable is parsed as a value of the configuration; None if it is not one
        value = self._parse_environment_value(name, text, position.file, files)
        if value is None:
            shown = name if may_show_name else "variable"
            error = FormatError(position, f"the environment's {shown} to be a value", "something else")
            if self.keep_unknown:
                return Unknown(source, position, str(error))
            raise error
        return replace(value, position=position)

    def _parse_environment_value(self, name: str, text: str, file: str, files: tuple[str, ...]) -> Value | None:
        """Parse the text of an environment variable as the server does, as the value of a key; ``None`` if invalid."""
        self.variables_in_progress.add(name)
        try:
            raw = _TreeBuilder(ConfigLexer(f"{_OUTER}={text}", file)).build()
            return self._resolve_map(raw, [], files).get(_OUTER, fold_case=False)
        except FormatError:
            return None
        finally:
            self.variables_in_progress.remove(name)

    def _read_included_file(self, include: _Include, files: tuple[str, ...]) -> Map:
        """Return the settings of an included file. ``files`` is the chain of including files, the innermost last.

        If the file cannot be read, raise ``FormatError``. With ``keep_unknown``, return an empty map instead, which
        records the unread file and, if the server would fail too, its error.
        """
        self.include_count += 1
        if self.include_count > MAX_INCLUDES:
            raise FormatError(include.position, f"at most {MAX_INCLUDES} includes", "more; check for a loop")
        # the server treats even an absolute path as relative to the including file
        directory = posixpath.dirname(files[-1]) or "."
        path = posixpath.normpath(f"{directory}/{include.path}")
        try:
            data = self.read_include(path)
        except OSError as error:
            format_error = FormatError(include.position, "a file to include", f"none: {error}")
            if not self.keep_unknown:
                raise format_error from None
            # a missing file stops the server too; an unreadable one may only be unreadable for this user
            refusal = str(format_error) if isinstance(error, FileNotFoundError) else ""
            return Map((), include.position, unread=Unknown(f"include {include.path}", include.position, refusal))
        return self.parse_file(data, path, files)


def _refuse_binary(data: bytes, file: str) -> None:
    """Raise ``FormatError`` at the first zero byte of a file, if it has one."""
    if b"\0" in data:
        offset = data.index(b"\0")
        line = data.count(b"\n", 0, offset) + 1
        column = offset - data.rfind(b"\n", 0, offset)
        raise FormatError(FilePosition(file, line, column), "a text file", "a zero byte: this is binary data")


def _parse_integer(text: str) -> int | None:
    """Return an integer, multiplied by its unit such as ``KB``; ``None`` for an unknown unit or beyond 64 bits."""
    match = _NUMBER.fullmatch(text)
    if match is None:
        return None
    sign, digits, unit = match.groups()
    factor = _UNIT_FACTORS.get(unit.lower())
    # check the length first: converting a very long number is slow
    if factor is None or len(digits) > _MAX_DIGITS:
        return None
    number = int(sign + digits)
    if _wrap_to_int64(number) != number:
        return None
    # only the digits must fit: the product with the unit wraps around, as in the server's 64-bit arithmetic
    return _wrap_to_int64(number * factor)


def _wrap_to_int64(number: int) -> int:
    """Wrap a number to a signed 64-bit integer: a size such as 10E silently overflows in the server."""
    return (number + 2**63) % 2**64 - 2**63


class _TreeBuilder:
    """Builder of a tree from tokens. The lexer has already validated their order."""

    def __init__(self, source: ConfigLexer) -> None:
        self.source = source
        self.tokens = source.tokens()

    def build(self) -> _RawMap:
        return _RawMap(tuple(self._items()), self.source.position(0))

    def _items(self) -> Iterator[_Pair | _Include]:
        """Yield the settings and includes of a map, up to its closing brace or the end of the file."""
        for token in self.tokens:
            if token.kind == "MAP_END":
                return
            if token.kind == "INCLUDE":
                yield _Include(token.text, self._position(token))
            else:
                yield _Pair(token.text, self._position(token), self._value(next(self.tokens)))

    def _value(self, token: LexerToken) -> _Raw:
        """Return the value that begins with a token. For a map or an array, consume the tokens up to its end."""
        if token.kind == "MAP_START":
            return _RawMap(tuple(self._items()), self._position(token))
        if token.kind == "ARRAY_START":
            inside = takewhile(lambda item: item.kind != "ARRAY_END", self.tokens)
            return _RawArray(tuple(map(self._value, inside)), self._position(token))
        if token.kind == "VARIABLE":
            return _Variable(token.text, self._position(token))
        return Scalar(self._atom(token), self._position(token), token.kind == "STRING", token.text)

    def _position(self, token: LexerToken) -> FilePosition:
        return self.source.position(token.start)

    def _atom(self, token: LexerToken) -> Atom:
        """Return the Python value of a scalar's token. Raises ``FormatError`` for an impossible number or date."""
        match token.kind:
            case "BOOLEAN":
                return token.text in {"true", "yes", "on"}
            case "INTEGER":
                return self._integer(token)
            case "FLOAT":
                value = float(token.text)
                if not token.text.isascii() or not isfinite(value):
                    raise FormatError(self._position(token), "a 64-bit number", "a number out of range")
                return value
            case "DATE":
                try:
                    return datetime.strptime(token.text, "%Y-%m-%dT%H:%M:%SZ").replace(tzinfo=UTC)
                except ValueError:
                    raise FormatError(self._position(token), "a valid date", "an invalid date") from None
            case _:
                return token.text

    def _integer(self, token: LexerToken) -> int:
        """Return the value of an integer token. Raises ``FormatError`` if the server refuses it."""
        number = _parse_integer(token.text)
        if number is None:
            raise FormatError(self._position(token), "a 64-bit integer", "an invalid number")
        return number
