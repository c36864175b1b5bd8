"""Tokens of a nats.config, with the server's own states (nats-server, conf/lex.go).

What a character means depends on what is expected at that place: a key runs up to white space or a
separator, a bare string up to white space or one of ``,;]}'``. Inside a map a value may stand on the line
after its key, at the top level it may not. A number directly before ``]`` is a string, as in the server.
"""

from __future__ import annotations

import re
from collections.abc import Generator, Iterator
from typing import Final

from symphony_doctor.formats.nats.config.cursor import BLANK, COMMENT, SPACE, WHITE, Cursor, LexerToken
from symphony_doctor.formats.nats.config.scalars import (
    read_bare,
    read_block,
    read_double_quoted,
    read_number,
    read_single_quoted,
)
from symphony_doctor.formats.patterns import lazy_pattern

MAX_LEVELS: Final = 200
"""Levels of nesting that are followed; no server option nests deeper than ten."""

# the server accepts a lone slash for a comma
_ENDS: Final = {
    "map": (set("\r\n,;/"), "}", "the value to end here: a new line, a comma or a closing brace '}'"),
    "array": (set("\r\n,/"), "]", "the item to end here: a comma, a new line or a closing bracket ']'"),
}
_BLANK_OR_SLASH: Final = lazy_pattern(r"(?:[ \t]|/(?!/))+")
_BETWEEN_BLOCKS: Final = lazy_pattern(r"(?:[ \t\r\n]|/(?!/))+")
_QUOTED_KEY: Final = lazy_pattern(r"\"([^\"]*)\"|'([^']*)'")
_KEY: Final = lazy_pattern(f"[^{WHITE}=:]+")
_KEY_AFTER_SLASH: Final = lazy_pattern(f".[^{WHITE}=:]*", re.DOTALL)
_INCLUDE_VALUE: Final = lazy_pattern(r"'([^']*)'|\"([^\"]*)\"|(?![\[{(\\\d'\"-])([^ \t\r\n;}']*)'?")


class ConfigLexer(Cursor):
    """The tokenizer for one file.

    Its methods share ``levels``, the stack of what is open at the current offset: ``top`` for the file, ``braces`` for
    braces around the whole file as in JSON, ``map`` and ``array``.
    """

    _is_value_complete = True
    """False if the last value has only opened a map or an array."""

    def tokens(self) -> Iterator[LexerToken]:
        """Yield the tokens; raise ``FormatError`` where the server would refuse the text."""
        levels = ["top"]
        has_more = True
        while has_more:
            if levels[-1] == "array":
                yield from self._read_array_item(levels)
            elif levels[-1] == "map":
                yield from self._read_map_item(levels)
            else:
                has_more = yield from self._read_top_item(levels)

    def _read_top_item(self, levels: list[str]) -> Generator[LexerToken, None, bool]:
        """Yield the tokens of the next setting at the top level, and return false at the end of the file.

        A file can be enclosed in braces, as JSON is. Such a brace only changes ``levels``, the stack of open blocks.
        """
        self.skip(SPACE)
        character = self.peek()
        if not character:
            return False  # the server accepts the end of the file for the missing closing brace
        if character == "{":
            self._open_level(levels, "braces")
            return True
        if character == "}" and levels[-1] == "braces":
            self._close_outer_braces(levels)
            return True
        if character == "/":
            self.fail("a key")
        yield from self._read_key_and_value(levels, in_map=False)
        # a value that opens a map or an array pushes a level, and later calls read its content
        has_opened_block = levels[-1] not in {"top", "braces"}
        if not has_opened_block and self.peek():
            self._finish_top_value(levels)
        elif levels[-1] == "braces":
            # the file ends after the value, inside the enclosing braces
            self.fail("a closing brace '}'")
        return True

    def _open_level(self, levels: list[str], level: str) -> None:
        """Consume an opening brace or bracket, and push its level."""
        if len(levels) >= MAX_LEVELS:
            self.fail(f"at most {MAX_LEVELS} levels of nesting")
        levels.append(level)
        self.offset += 1

    def _finish_top_value(self, levels: list[str]) -> None:
        """Consume the blanks, the comment and the separator after a top-level value. Fail if anything else follows."""
        is_in_braces = levels[-1] == "braces"
        self._skip_once(_BLANK_OR_SLASH)  # the server accepts a lone slash for a comma
        if is_in_braces:
            self.skip(_BLANK_OR_SLASH)
        self._skip_once(COMMENT)
        character = self.peek()
        if character == "}" and is_in_braces:
            self._close_outer_braces(levels)
        elif character in {"\r", "\n", ",", ";", "}"}:
            self.offset += 1
        elif character:
            self.fail("the value to end here: a new line, a comma or a comment")
        elif is_in_braces:  # the file ends here
            self.fail("a closing brace '}'")

    def _skip_once(self, pattern: re.Pattern[str]) -> None:
        match = pattern.match(self.text, self.offset)
        self.offset = match.end() if match else self.offset

    def _close_outer_braces(self, levels: list[str]) -> None:
        """Consume the closing braces, possibly nested, of a file that is enclosed in braces.

        The offset is at the first of them. ``levels`` is the stack of open blocks, with "braces" for each enclosing
        pair. Each round closes one pair, until none is open or more settings can follow.
        """
        while True:
            levels.pop()
            self.offset += 1
            if levels[-1] != "braces":
                return
            self._skip_once(_BETWEEN_BLOCKS)
            # after a separator or a comment, more settings can follow in the enclosing braces
            if self.peek() in {",", ";"}:
                self.offset += 1
                return
            if COMMENT.match(self.text, self.offset):
                return
            if self.peek() != "}":
                self.fail("a closing brace '}'")

    def _read_map_item(self, levels: list[str]) -> Iterator[LexerToken]:
        """Yield the tokens of the next setting in a map, or the token for the map's closing brace.

        If the value opens another map or an array, later calls read its content, and the separator after it.
        """
        self.skip(SPACE)
        character = self.peek()
        if character == "}":
            offset = self.offset
            self.offset += 1
            yield self.token("MAP_END", "}", offset)
            self._close_level(levels)
            return
        if not character:
            self.fail("a closing brace '}'")
        if character == "]":
            self.fail("a key or a closing brace '}'")
        yield from self._read_key_and_value(levels, in_map=True)
        if self._is_value_complete:
            self._finish_item("map")

    def _finish_item(self, level: str) -> None:
        """Consume the separator after an item of a map or an array. The last item needs none."""
        separators, closing, expected = _ENDS[level]
        self.skip(BLANK)
        if self.peek() in separators:
            self.offset += 1
        elif self.peek() != closing:
            self.fail(expected)

    def _read_array_item(self, levels: list[str]) -> Iterator[LexerToken]:
        """Yield the token of the next value in an array, or the token for the array's closing bracket.

        If the value opens a map or another array, later calls read its content, and the separator after it.
        """
        self.skip(SPACE)
        character = self.peek()
        offset = self.offset
        if character == "]":
            self.offset += 1
            yield self.token("ARRAY_END", "]", offset)
            self._close_level(levels)
            return
        if not character:
            self.fail("a closing bracket ']'")
        if character in {",", "/"}:
            self.fail("a value")
        yield from self._read_value(levels)
        # a scalar is complete at once, so the separator after it is consumed here
        if self._is_value_complete:
            self._finish_item("array")

    def _close_level(self, levels: list[str]) -> None:
        """Close an array or a map, and finish it as a value of the enclosing level."""
        levels.pop()
        self._is_value_complete = True
        if levels[-1] in _ENDS:
            self._finish_item(levels[-1])
        else:
            self._finish_top_value(levels)

    def _read_key_and_value(self, levels: list[str], *, in_map: bool) -> Iterator[LexerToken]:
        """Yield a key and the first token of its value, or one token for an ``include``.

        The ``=`` or ``:`` between them is optional. Only in a map, the value may begin on the line after that sign.
        """
        key, is_quoted = self._read_key(in_map=in_map)
        is_include = not is_quoted and key.text.lower() == "include" and SPACE.match(self.text, self.offset)
        if is_include:
            yield self._read_include()
            return
        self._skip_once(SPACE)
        has_sign = self.peek() in {"=", ":"}
        if has_sign:
            self.offset += 1
            self._skip_once(SPACE if in_map else BLANK)
        is_end_of_file = not self.peek()
        if is_end_of_file and not in_map:
            yield from self._read_last_key_without_value(key, has_sign=has_sign)
            return
        if in_map and self.peek() in {",", "}"}:
            self.fail("a value")
        yield key
        yield from self._read_value(levels)

    def _read_last_key_without_value(self, key: LexerToken, *, has_sign: bool) -> Iterator[LexerToken]:
        """Handle a top-level key after which the file ends, as the server does.

        If ``=`` or ``:`` follows the key, its value is the empty string. Otherwise the file is invalid, unless the
        key is a stray closing brace, which is tolerated for files that look like JSON.
        """
        if has_sign:
            yield key
            yield self.token("BARE", "", self.offset)
        elif key.text != "}":
            self.fail("a value")

    def _read_key(self, *, in_map: bool) -> tuple[LexerToken, bool]:
        """Consume a key. Return its token, and whether it was in quotes."""
        start = self.offset
        character = self.peek()
        if character in {"=", ":"}:
            self.fail("a key")
        is_quoted = character in {'"', "'"}
        if is_quoted:
            pattern = _QUOTED_KEY
        elif in_map and character == "/":
            self.offset += 1  # a single slash begins no comment: the server drops it
            pattern = _KEY_AFTER_SLASH
        else:
            pattern = _KEY
        match = pattern.match(self.text, self.offset)
        if match is None:
            self.fail("a key, or the end of its quotes")
        self.offset = match.end()
        key = match[0][1:-1] if is_quoted else match[0]
        return self.token("KEY", key, start), is_quoted

    def _read_include(self) -> LexerToken:
        """Consume the path after the word ``include``, which must be on the same line, and return its token."""
        self._skip_once(BLANK)
        start = self.offset
        match = None if self.peek() in {"\r", "\n"} else _INCLUDE_VALUE.match(self.text, start)
        if match is None:
            self.fail("the file to include, with or without quotes")
        self.offset = match.end()
        self._is_value_complete = True
        single_quoted, double_quoted, bare = match.groups()
        return self.token("INCLUDE", single_quoted or double_quoted or bare or "", start)

    def _read_value(self, levels: list[str]) -> Iterator[LexerToken]:
        """Yield the token of a scalar, or the token that opens a map or an array. The first character decides.

        An opening bracket also pushes a level on ``levels``, the stack of open blocks. The value then stays incomplete
        until later calls have read its content.
        """
        start = self.offset
        character = self.peek()
        self._is_value_complete = character not in {"[", "{"}
        if character == "[":
            self._open_level(levels, "array")
            yield self.token("ARRAY_START", character, start)
        elif character == "{":
            self._open_level(levels, "map")
            yield self.token("MAP_START", character, start)
        elif character == "'":
            yield read_single_quoted(self)
        elif character == '"':
            yield read_double_quoted(self)
        elif character == "(":
            yield read_block(self)
        elif character == "-" or character.isdecimal():
            yield read_number(self)
        elif character == ".":
            self.fail("a value: a number starts with a digit")
        elif character in {"\r", "\n", ""}:
            self.fail("a value")
        else:
            yield read_bare(self)
