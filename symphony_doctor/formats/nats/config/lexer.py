"""Tokens of a nats.config, with the server's own states (nats-server, conf/lex.go).

What a character means depends on what is expected at that place: a key runs up to white space or a
separator, a bare string up to white space or one of ``,;]}'``. Inside a map a value may stand on the line
after its key, at the top level it may not. A number directly before ``]`` is a string, as in the server.
"""

from __future__ import annotations

import re
from collections.abc import Generator, Iterator
from typing import Final

from symphony_doctor.formats.nats.config.cursor import BLANK, COMMENT, SPACE, WHITE, Cursor, Token
from symphony_doctor.formats.nats.config.scalars import bare, block, double, number, single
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


class Source(Cursor):
    """The tokenizer for one file."""

    def tokens(self) -> Iterator[Token]:
        """Yield the tokens; raise ``FormatError`` where the server would refuse the text."""
        levels = ["top"]
        while True:
            context = levels[-1]
            if context == "array":
                yield from self._array_value(levels)
            elif context == "map":
                yield from self._map_item(levels)
            elif not (yield from self._top_item(levels)):
                return

    def _top_item(self, levels: list[str]) -> Generator[Token, None, bool]:
        """Read a key and its value at the top level, or inside braces around the whole file."""
        self.skip(SPACE)
        character = self.peek()
        if not character:
            return False  # the server accepts the end of the file for the missing closing brace
        if character == "{":
            if len(levels) >= MAX_LEVELS:
                self.fail(f"at most {MAX_LEVELS} levels of nesting")
            levels.append("braces")
            self.at += 1
            return True
        if character == "}" and levels[-1] == "braces":
            self._end_of_braces(levels)
            return True
        if character == "/":
            self.fail("a key")
        yield from self._key_and_value(levels, in_map=False)
        if levels[-1] in {"top", "braces"} and self.peek():
            self._end_of_top_value(levels)
        elif levels[-1] == "braces":
            self.fail("a closing brace '}'")
        return True

    def _end_of_top_value(self, levels: list[str]) -> None:
        braced = levels[-1] == "braces"
        self._pass(_BLANK_OR_SLASH)
        if braced:
            self.skip(_BLANK_OR_SLASH)
        self._pass(COMMENT)
        character = self.peek()
        if character == "}" and braced:
            self._end_of_braces(levels)
        elif character in {"\r", "\n", ",", ";", "}"}:
            self.at += 1
        elif character:
            self.fail("the value to end here: a new line, a comma or a comment")
        elif braced:
            self.fail("a closing brace '}'")

    def _pass(self, pattern: re.Pattern[str]) -> None:
        match = pattern.match(self.text, self.at)
        self.at = match.end() if match else self.at

    def _end_of_braces(self, levels: list[str]) -> None:
        """Consume the closing braces, possibly nested, of a file that is enclosed in braces."""
        while True:
            levels.pop()
            self.at += 1
            if levels[-1] != "braces":
                return
            self._pass(_BETWEEN_BLOCKS)
            if self.peek() in {",", ";"} or COMMENT.match(self.text, self.at):
                self.at += self.peek() in {",", ";"}
                return
            if self.peek() != "}":
                self.fail("a closing brace '}'")

    def _map_item(self, levels: list[str]) -> Iterator[Token]:
        self.skip(SPACE)
        character = self.peek()
        if character == "}":
            offset = self.at
            self.at += 1
            yield self.token("MAP_END", "}", offset)
            self._leave(levels)
            return
        if not character:
            self.fail("a closing brace '}'")
        if character == "]":
            self.fail("a key or a closing brace '}'")
        yield from self._key_and_value(levels, in_map=True)
        if levels[-1] == "map" and self._ended_value:
            self._end_of_item("map")

    def _end_of_item(self, level: str) -> None:
        separators, closing, expected = _ENDS[level]
        self.skip(BLANK)
        if self.peek() in separators:
            self.at += 1
        elif self.peek() != closing:
            self.fail(expected)

    def _array_value(self, levels: list[str]) -> Iterator[Token]:
        self.skip(SPACE)
        character = self.peek()
        offset = self.at
        if character == "]":
            self.at += 1
            yield self.token("ARRAY_END", "]", offset)
            self._leave(levels)
            return
        if not character:
            self.fail("a closing bracket ']'")
        if character in {",", "/"}:
            self.fail("a value")
        yield from self._value(levels)
        if levels[-1] == "array" and self._ended_value:
            self._end_of_item("array")

    def _leave(self, levels: list[str]) -> None:
        """Close an array or a map, and finish it as a value of the enclosing level."""
        levels.pop()
        self._ended_value = True
        if levels[-1] in _ENDS:
            self._end_of_item(levels[-1])
        else:
            self._end_of_top_value(levels)

    def _key_and_value(self, levels: list[str], *, in_map: bool) -> Iterator[Token]:
        offset = self.at
        if self.peek() in {"=", ":"}:
            self.fail("a key")
        slash = in_map and self.peek() == "/"  # no comment begins here: the server drops it
        self.at += slash
        quoted = None if slash else _QUOTED_KEY.match(self.text, offset)
        match = quoted or (_KEY_AFTER_SLASH if slash else _KEY).match(self.text, self.at)
        if match is None or (quoted is None and not slash and self.peek() in {'"', "'"}):
            self.fail("a key, or the end of its quotes")
        self.at = match.end()
        key = next(filter(None, match.groups()), "") if quoted else match[0]
        space = SPACE.match(self.text, self.at)
        if not quoted and key.lower() == "include" and space:
            yield self._include()
            return
        begun = self.token("KEY", key, offset)
        self.at = space.end() if space else self.at
        separated = self.peek() in {"=", ":"}
        if separated and self.peek():
            self.at += 1
            self._pass(SPACE if in_map else BLANK)
        if not self.peek() and not in_map:
            if separated:  # at the very end the server accepts the empty string for the value
                yield begun
                yield self.token("BARE", "", self.at)
            elif key != "}":  # one stray brace is tolerated, for files that look like JSON
                self.fail("a value")
            return
        if in_map and self.peek() in {",", "}"}:
            self.fail("a value")
        yield begun
        yield from self._value(levels)

    def _include(self) -> Token:
        self._pass(BLANK)
        offset = self.at
        match = None if self.peek() in {"\r", "\n"} else _INCLUDE_VALUE.match(self.text, offset)
        if match is None:
            self.fail("the file to include, with or without quotes")
        self.at = match.end()
        self._ended_value = True
        return self.token("INCLUDE", next((each for each in match.groups() if each is not None), ""), offset)

    _ended_value = True

    def _value(self, levels: list[str]) -> Iterator[Token]:
        offset = self.at
        character = self.peek()
        self._ended_value = character not in {"[", "{"}
        if character in {"[", "{"} and character:
            if len(levels) >= MAX_LEVELS:
                self.fail(f"at most {MAX_LEVELS} levels of nesting")
            self.at += 1
            levels.append("array" if character == "[" else "map")
            yield self.token("ARRAY_START" if character == "[" else "MAP_START", character, offset)
        elif character == "'":
            yield single(self)
        elif character == '"':
            yield double(self)
        elif character == "(":
            yield block(self)
        elif character == "-" or character.isdecimal():
            yield number(self)
        elif character in {".", "\r", "\n"} or not character:
            self.fail("a value" if character != "." else "a value: a number starts with a digit")
        else:
            yield bare(self)
