"""JSON parser for files that people edit. It returns each leaf value with the position of its key.

Python's own decoder does the scalars; the structure is walked here, so that an error has a line, a column and
what was expected, and no depth of nesting exhausts the stack. Nothing of the text beyond one character ever
gets into an error.
"""

from __future__ import annotations

import bisect
import json
import re
from typing import Final, NoReturn

from msgspec import Struct, field

from symphony_doctor.formats.encodings import refuse_wide
from symphony_doctor.formats.patterns import lazy_pattern
from symphony_doctor.formats.position import FormatError, Position

Scalar = str | int | float | bool | None

MAX_SIZE: Final = 8 * 1024 * 1024
"""Bytes; a longer file is refused."""
MAX_DEPTH: Final = 200
"""Maximum nesting depth of objects and lists."""
MAX_VALUES: Final = 50_000
"""Maximum values in a file. Each stores its whole key path, which costs memory."""

_BLANK: Final = lazy_pattern(r"[ \t\r\n]*")
_NUMBER: Final = lazy_pattern(r"-?(?:0|[1-9][0-9]*)(?:\.[0-9]+)?(?:[eE][+-]?[0-9]+)?")
_NUMBER_LENGTH: Final = 400
_LITERALS: Final[dict[str, Scalar]] = {"true": True, "false": False, "null": None}
_WORD: Final = lazy_pattern(r"[A-Za-z]+")
_BYTE_ORDER_MARK: Final = b"\xef\xbb\xbf"


class Index(str):
    """A list index in a key path. The type distinguishes it from an object key such as `0`."""

    __slots__ = ()


class Leaf(Struct, frozen=True):
    """A scalar, or an empty object or list (value None, spelt `{}` or `[]`).

    `path` is its key path, with list indexes as text. `spelling` is its normalised JSON.
    """

    path: tuple[str, ...]
    value: Scalar
    spelling: str
    position: Position

    def __repr__(self) -> str:
        """Omit the value, which may be a secret."""
        return f"Leaf({'.'.join(self.path)}, {self.position})"


class _Branch(Struct):
    """An object or list that is being read."""

    is_object: bool
    offset: int
    children: dict[str, _Node] = field(default_factory=dict)


_Node = tuple[int, "Scalar | _Branch"]


def text_of(raw: bytes, file: str) -> tuple[str, bool]:
    """Return a UTF-8 file's text without its byte order mark, and whether it had one."""
    if len(raw) > MAX_SIZE:
        raise FormatError(Position(file, 1, 1), f"at most {MAX_SIZE} bytes", f"{len(raw)} bytes")
    marked = raw.startswith(_BYTE_ORDER_MARK)
    refuse_wide(raw, file)
    body = raw[len(_BYTE_ORDER_MARK) :] if marked else raw
    try:
        return body.decode(), marked
    except UnicodeDecodeError as error:
        before = body[: error.start].decode()
        byte = body[error.start]
    line = before.count("\n") + 1
    column = len(before) - (before.rfind("\n") + 1) + 1
    raise FormatError(Position(file, line, column), "text in UTF-8", f"the byte 0x{byte:02x}")


def json_or_none(text: str | bytes) -> object:
    """Return the value of a JSON text, without places; ``None`` for any other text."""
    try:
        return json.loads(text)
    except (ValueError, RecursionError):
        return None


def leaves(text: str, file: str) -> tuple[Leaf, ...]:
    """Return the leaves of a JSON object in file order. If a key is repeated, the last one wins.

    Raises FormatError and nothing else.
    """
    return _Reader(text, file).read()


class _Reader:
    def __init__(self, text: str, file: str) -> None:
        self._text = text
        self._file = file
        self._at = 0
        self._count = 0
        self._starts = [0, *(match.end() for match in re.finditer("\n", text))]
        self._decoder = json.JSONDecoder()

    def read(self) -> tuple[Leaf, ...]:
        if not self._text.strip("\0 \t\r\n"):
            self._fail("a JSON object", 0, "only zero bytes" if "\0" in self._text else "an empty file")
        self._blank()
        if not self._is("{"):
            self._fail("a JSON object, which begins with '{'")
        root = self._structure()
        self._blank()
        if self._at < len(self._text):
            self._fail("the end of the file")
        return tuple(self._flatten(root))

    def _structure(self) -> _Branch:
        root = _Branch(is_object=True, offset=self._at)
        self._at += 1
        stack = [root]
        while stack:
            self._count += 1
            if self._count > MAX_VALUES:
                self._fail(f"at most {MAX_VALUES:,} values", found="more")
            branch = stack[-1]
            self._blank()
            if self._is("}" if branch.is_object else "]"):
                self._at += 1
                stack.pop()
                continue
            key, offset = self._next(branch)
            # A repeated key replaces the earlier one, and moves to the end.
            branch.children.pop(key, None)
            if not (self._is("{") or self._is("[")):
                branch.children[key] = offset, self._scalar()
                continue
            if len(stack) == MAX_DEPTH:
                self._fail(f"at most {MAX_DEPTH} levels")
            child = _Branch(is_object=self._is("{"), offset=self._at)
            self._at += 1
            branch.children[key] = offset, child
            stack.append(child)
        return root

    def _next(self, branch: _Branch) -> tuple[str, int]:
        """Go to the next value of a branch: past the comma, and in an object past the key. Return key and offset."""
        end = "}" if branch.is_object else "]"
        if branch.children:
            self._pass(",", f"',' or '{end}'")
        elif self._is(","):
            self._fail(f"a value or '{end}'" if not branch.is_object else f"a name in double quotes or '{end}'")
        if not branch.is_object:
            return str(len(branch.children)), self._at
        if not self._is('"'):
            self._fail("a name in double quotes")
        offset = self._at
        key = self._string()
        self._blank()
        self._pass(":", "':'")
        return key, offset

    def _scalar(self) -> Scalar:
        if self._is('"'):
            return self._string()
        if match := _NUMBER.match(self._text, self._at):
            if len(match[0]) > _NUMBER_LENGTH:
                self._fail(f"a number of at most {_NUMBER_LENGTH} characters", found="a longer one")
            self._at = match.end()
            return float(match[0]) if set(match[0]) & set(".eE") else int(match[0])
        if (word := _WORD.match(self._text, self._at)) and word[0] in _LITERALS:
            self._at = word.end()
            return _LITERALS[word[0]]
        return self._fail("a value (text in double quotes, a number, true, false, null, '{' or '[')")

    def _string(self) -> str:
        value: str
        try:
            value, self._at = self._decoder.raw_decode(self._text, self._at)
        except json.JSONDecodeError as error:
            problem = error.msg
            at = error.pos
        else:
            # JSON can escape half a surrogate pair, which no output can write.
            clean: str = value if value.isascii() else value.encode("utf-8", "replace").decode()
            return clean
        if problem.startswith("Unterminated"):
            return self._fail("a closing double quote", at, "none in the rest of the file")
        if "control" in problem:
            return self._fail("a closing double quote in the same line", at)
        return self._fail("a valid JSON escape", at)

    def _flatten(self, root: _Branch) -> list[Leaf]:
        found: list[Leaf] = []
        waiting: list[tuple[tuple[str, ...], _Node]] = [((), (root.offset, root))]
        while waiting:
            path, (offset, value) = waiting.pop()
            if isinstance(value, _Branch) and value.children:
                kind = str if value.is_object else Index
                waiting += [((*path, kind(key)), node) for key, node in reversed(value.children.items())]
            elif isinstance(value, _Branch):
                found.append(Leaf(path, None, "{}" if value.is_object else "[]", self._position(offset)))
            else:
                found.append(Leaf(path, value, json.dumps(value, ensure_ascii=False), self._position(offset)))
        return found

    def _pass(self, character: str, expected: str) -> None:
        if not self._is(character):
            self._fail(expected)
        self._at += 1
        self._blank()

    def _blank(self) -> None:
        match = _BLANK.match(self._text, self._at)
        self._at = match.end() if match else self._at

    def _is(self, character: str) -> bool:
        return self._text.startswith(character, self._at)

    def _position(self, offset: int) -> Position:
        line = bisect.bisect_right(self._starts, offset)
        return Position(self._file, line, offset - self._starts[line - 1] + 1)

    def _fail(self, expected: str, at: int | None = None, found: str | None = None) -> NoReturn:
        offset = self._at if at is None else at
        if found is None:
            found = repr(self._text[offset]) if offset < len(self._text) else "the end of the file"
        raise FormatError(self._position(offset), expected, found)
