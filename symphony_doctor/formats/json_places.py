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
from symphony_doctor.formats.position import FilePosition, FormatError

Scalar = str | int | float | bool | None

MAX_SIZE: Final = 8 * 1024 * 1024
"""Bytes; a longer file is refused."""
MAX_DEPTH: Final = 200
"""Maximum nesting depth of objects and lists."""
MAX_VALUES: Final = 50_000
"""Maximum values in a file. Each stores its whole key path, which costs memory."""

_BLANK: Final = lazy_pattern(r"[ \t\r\n]*")
_NUMBER: Final = lazy_pattern(r"-?(?:0|[1-9][0-9]*)(?:\.[0-9]+)?(?:[eE][+-]?[0-9]+)?")
_MAX_NUMBER_CHARACTERS: Final = 400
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
    position: FilePosition

    def __repr__(self) -> str:
        """Omit the value, which may be a secret."""
        return f"Leaf({'.'.join(self.path)}, {self.position})"


class _Branch(Struct):
    """An object or list that is being read."""

    is_object: bool
    offset: int
    children: dict[str, _Node] = field(default_factory=dict)

    @property
    def closing_bracket(self) -> str:
        """Return the character that ends this object or list."""
        return "}" if self.is_object else "]"


_Node = tuple[int, "Scalar | _Branch"]
"""A value, preceded by the offset of its key."""


def text_of(raw: bytes, file: str) -> tuple[str, bool]:
    """Return the text of a UTF-8 file without its byte order mark, and whether it had one.

    Raises ``FormatError`` if the file is too large, or at the position of the first byte that is not UTF-8.
    """
    if len(raw) > MAX_SIZE:
        raise FormatError(FilePosition(file, 1, 1), f"at most {MAX_SIZE} bytes", f"{len(raw)} bytes")
    has_mark = raw.startswith(_BYTE_ORDER_MARK)
    # raises for a file in UTF-16 or UTF-32
    refuse_wide(raw, file)
    body = raw[len(_BYTE_ORDER_MARK) :] if has_mark else raw
    try:
        return body.decode(), has_mark
    except UnicodeDecodeError as error:
        valid_text = body[: error.start].decode()
        invalid_byte = body[error.start]
    line = valid_text.count("\n") + 1
    line_start = valid_text.rfind("\n") + 1
    column = len(valid_text) - line_start + 1
    raise FormatError(FilePosition(file, line, column), "text in UTF-8", f"the byte 0x{invalid_byte:02x}")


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
    """A parser of one JSON text. It moves an offset through the text, and raises ``FormatError`` at the first fault."""

    def __init__(self, text: str, file: str) -> None:
        self._text = text
        self._file = file
        self._offset = 0
        self._value_count = 0
        self._line_starts = [0, *(match.end() for match in re.finditer("\n", text))]
        self._decoder = json.JSONDecoder()

    def read(self) -> tuple[Leaf, ...]:
        """Parse the text, which must be exactly one object, and return its leaves."""
        if not self._text.strip("\0 \t\r\n"):
            self._fail("a JSON object", 0, "only zero bytes" if "\0" in self._text else "an empty file")
        self._skip_blanks()
        if not self._is_at("{"):
            self._fail("a JSON object, which begins with '{'")
        root = self._read_tree()
        self._skip_blanks()
        if self._offset < len(self._text):
            self._fail("the end of the file")
        return tuple(self._flatten(root))

    def _read_tree(self) -> _Branch:
        """Read the object whose ``{`` is at the offset, with all that is nested in it.

        A list of the open objects and lists replaces recursion, so deep nesting cannot exhaust the stack.
        """
        root = _Branch(is_object=True, offset=self._offset)
        self._offset += 1
        open_branches = [root]
        while open_branches:
            self._value_count += 1
            if self._value_count > MAX_VALUES:
                self._fail(f"at most {MAX_VALUES:,} values", found="more")
            branch = open_branches[-1]
            self._skip_blanks()
            if self._is_at(branch.closing_bracket):
                self._offset += 1
                open_branches.pop()
                continue
            key, key_offset = self._advance_to_value(branch)
            # A repeated key replaces the earlier one, and moves to the end.
            branch.children.pop(key, None)
            opens_branch = self._is_at("{") or self._is_at("[")
            if not opens_branch:
                branch.children[key] = key_offset, self._read_scalar()
                continue
            if len(open_branches) == MAX_DEPTH:
                self._fail(f"at most {MAX_DEPTH} levels")
            child = _Branch(is_object=self._is_at("{"), offset=self._offset)
            self._offset += 1
            branch.children[key] = key_offset, child
            open_branches.append(child)
        return root

    def _advance_to_value(self, branch: _Branch) -> tuple[str, int]:
        """Move to the next value of an object or a list: past the comma, and in an object past the key and the colon.

        Return the key and its offset. In a list, return the index and the offset of the value.
        """
        closing = branch.closing_bracket
        if branch.children:
            self._consume(",", expected=f"',' or '{closing}'")
        elif self._is_at(","):  # a comma before the first member
            self._fail(f"a name in double quotes or '{closing}'" if branch.is_object else f"a value or '{closing}'")
        if not branch.is_object:
            return str(len(branch.children)), self._offset
        if not self._is_at('"'):
            self._fail("a name in double quotes")
        key_offset = self._offset
        key = self._read_string()
        self._skip_blanks()
        self._consume(":", expected="':'")
        return key, key_offset

    def _read_scalar(self) -> Scalar:
        """Read the string, number, ``true``, ``false`` or ``null`` at the offset, and move past it."""
        if self._is_at('"'):
            return self._read_string()
        if match := _NUMBER.match(self._text, self._offset):
            if len(match[0]) > _MAX_NUMBER_CHARACTERS:
                self._fail(f"a number of at most {_MAX_NUMBER_CHARACTERS} characters", found="a longer one")
            self._offset = match.end()
            return float(match[0]) if set(match[0]) & set(".eE") else int(match[0])
        if (word := _WORD.match(self._text, self._offset)) and word[0] in _LITERALS:
            self._offset = word.end()
            return _LITERALS[word[0]]
        return self._fail("a value (text in double quotes, a number, true, false, null, '{' or '[')")

    def _read_string(self) -> str:
        """Read the string at the offset with Python's decoder, and move past it.

        If the decoder fails, raise ``FormatError`` with what was expected in its place.
        """
        value: str
        try:
            value, self._offset = self._decoder.raw_decode(self._text, self._offset)
        except json.JSONDecodeError as error:
            problem = error.msg
            error_offset = error.pos
        else:
            # JSON can escape half a surrogate pair, which no output can write.
            clean: str = value if value.isascii() else value.encode("utf-8", "replace").decode()
            return clean
        if problem.startswith("Unterminated"):
            return self._fail("a closing double quote", error_offset, "none in the rest of the file")
        if "control" in problem:
            return self._fail("a closing double quote in the same line", error_offset)
        return self._fail("a valid JSON escape", error_offset)

    def _flatten(self, root: _Branch) -> list[Leaf]:
        """Return the scalars and the empty objects and lists of a tree in file order, each with its key path."""
        flat: list[Leaf] = []
        unvisited: list[tuple[tuple[str, ...], _Node]] = [((), (root.offset, root))]
        while unvisited:
            path, (offset, value) = unvisited.pop()
            if isinstance(value, _Branch) and value.children:
                # the positions in a list get their own type, so that they differ from the keys of an object
                key_type = str if value.is_object else Index
                # the stack pops from its end, so reversed children come out in file order
                unvisited += [((*path, key_type(key)), node) for key, node in reversed(value.children.items())]
            elif isinstance(value, _Branch):
                flat.append(Leaf(path, None, "{}" if value.is_object else "[]", self._position(offset)))
            else:
                flat.append(Leaf(path, value, json.dumps(value, ensure_ascii=False), self._position(offset)))
        return flat

    def _consume(self, character: str, expected: str) -> None:
        if not self._is_at(character):
            self._fail(expected)
        self._offset += 1
        self._skip_blanks()

    def _skip_blanks(self) -> None:
        match = _BLANK.match(self._text, self._offset)
        self._offset = match.end() if match else self._offset

    def _is_at(self, character: str) -> bool:
        return self._text.startswith(character, self._offset)

    def _position(self, offset: int) -> FilePosition:
        line = bisect.bisect_right(self._line_starts, offset)
        return FilePosition(self._file, line, offset - self._line_starts[line - 1] + 1)

    def _fail(self, expected: str, error_offset: int | None = None, found: str | None = None) -> NoReturn:
        """Raise ``FormatError``, by default at the current offset and with the character there as what was found."""
        offset = self._offset if error_offset is None else error_offset
        if found is None:
            found = repr(self._text[offset]) if offset < len(self._text) else "the end of the file"
        raise FormatError(self._position(offset), expected, found)
