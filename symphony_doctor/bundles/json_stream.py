"""Reads JSON piece by piece: what is large is never there as a whole, and what is not expected is never made."""

from __future__ import annotations

import codecs
import re
from bisect import bisect_left
from collections import Counter
from collections.abc import Callable, Iterator, Mapping
from json import JSONDecoder
from typing import Any, Final

_BLOCK: Final = 64 * 1024
PIECE_LIMIT: Final = 1024 * 1024
"""Characters of one value that is read at once; lists of many are read one by one."""
_MAX_AHEAD: Final = 2 * PIECE_LIMIT
_SPACE: Final = re.compile(r"[ \t\n\r]*")
_MAX_REMEMBERED: Final = 256


class PieceError(ValueError):
    """A value is larger than what is read at once, or there are more of a kind than any cluster has."""


class JsonStream:
    """A JSON document that is read from its beginning to its end. Raises ``ValueError`` where it is none.

    ``read`` gives the next bytes; ``change`` is applied to each value that is read at once. ``limits`` tell how many
    items of a class there may be, by its name; lists that are equal count once.
    """

    def __init__(
        self,
        read: Callable[[int], bytes],
        change: Callable[[Any], Any] | None = None,
        limits: Mapping[str, int] | None = None,
    ) -> None:
        self._read = read
        self._change = change
        self._decoder = codecs.getincrementaldecoder("utf-8")("surrogatepass")
        self._scan: Callable[[str, int], tuple[Any, int]] = JSONDecoder().scan_once  # type: ignore[attr-defined]
        self._text = ""
        self._at = 0
        self._is_over = False
        self._remembered: dict[str, Any] = {}
        self._limits = limits or {}
        self._counts = Counter[str]()
        self._earlier_lists: dict[str, list[tuple[object, ...]]] = {}
        self.same: dict[Any, Any] = {}
        """values that come again and again: each is kept once"""

    def peek(self) -> str:
        """Return the next character that is no space, "" at the end."""
        while True:
            match = _SPACE.match(self._text, self._at)
            self._at = match.end() if match is not None else self._at
            if self._at < len(self._text):
                return self._text[self._at]
            if not self._more(_BLOCK):
                return ""

    def value(self) -> Any:  # noqa: ANN401 - whatever JSON holds
        """Return the next value, as ``json`` makes it. Raises ``PieceError`` where it is too large for that."""
        self.peek()
        size = _BLOCK
        while True:
            try:
                value, end = self._scan(self._text, self._at)
            except StopIteration:
                if not self._more(size):
                    raise ValueError("no value") from None
            except ValueError:
                # it may only be cut off; what is invalid is so with more behind it, too
                if not self._more(size):
                    raise
            else:
                # a number may go on behind what is here: of "1." or "1e-", the scanner takes the 1
                if end + len("e-") < len(self._text) or not self._more(size):
                    self._at = end
                    return value if self._change is None else self._change(value)
            size *= 2
            if len(self._text) - self._at > _MAX_AHEAD:
                raise PieceError(f"more than {PIECE_LIMIT:,} characters in one value") from None

    def decoded(self, decode: Callable[[Any], Any]) -> Any:  # noqa: ANN401 - whatever ``decode`` makes
        """Return the next value decoded; one that was among the last ones is the same object."""
        self.peek()
        begin = self._at
        text = self._text
        value = self.value()
        if self._text is not text:
            return decode(value)
        spelt = text[begin : self._at]
        found = self._remembered.get(spelt)
        if found is None:
            found = decode(value)
            if len(self._remembered) >= _MAX_REMEMBERED:
                self._remembered.clear()
            self._remembered[spelt] = found
        return found

    def add(self, items: list[Any], item: object, order: Callable[[Any], Any] | None = None) -> None:
        """Add an item to a list. Raises ``PieceError`` where there are too many of its class.

        ``order`` is the key by which the caller sorts the list when it is complete.
        """
        items.append(item)
        kind = type(item).__name__
        most = self._limits.get(kind)
        if most is None or self._counts[kind] + len(items) <= most:
            return
        # Beyond the limit, the list can only repeat an earlier one. It shares those items, so it takes no more memory
        for earlier in self._earlier_lists.get(kind, ()):
            if len(earlier) < len(items):
                continue
            position = len(items) - 1 if order is None else bisect_left(earlier, order(item), key=order)
            if position < len(earlier) and earlier[position] == item:
                items[-1] = earlier[position]
                return
        raise _too_many(kind, most)

    def once(self, items: list[Any]) -> tuple[Any, ...]:
        """Return a list as a tuple; where nodes have the same, they share it."""
        made = tuple(items)
        if not made or type(made[0]).__name__ not in self._limits:
            return made
        known = self.same.setdefault(made, made)
        if known is made:
            for kind, count in Counter(type(item).__name__ for item in made).items():
                self._counts[kind] += count
                self._earlier_lists.setdefault(kind, []).append(made)
                if self._counts[kind] > self._limits.get(kind, self._counts[kind]):
                    raise _too_many(kind, self._limits[kind])
        return known  # type: ignore[no-any-return] # what was put there

    def take(self, sign: str) -> None:
        """Go on behind a sign that must come next."""
        if self.peek() != sign:
            raise ValueError(f"no {sign}")
        self._at += 1

    def items(self) -> Iterator[int]:
        """Go through a list: yield the index of each item, which must be read before the next."""
        yield from self._parts("[", "]")

    def fields(self) -> Iterator[str]:
        """Go through an object: yield each name, whose value must be read before the next."""
        for _ in self._parts("{", "}"):
            name = self.value() if self.peek() == '"' else None
            if not isinstance(name, str):
                raise ValueError("no name")  # noqa: TRY004 - it is the JSON that is wrong
            self.take(":")
            yield name

    def _parts(self, begin: str, end: str) -> Iterator[int]:
        self.take(begin)
        index = 0
        while self.peek() != end:
            if index:
                self.take(",")
            yield index
            index += 1
        self.take(end)

    def end(self) -> None:
        """See that nothing follows."""
        if self.peek():
            raise ValueError("more data after it")

    def _more(self, size: int) -> bool:
        """Read more, and forget what was read before; tell whether there was any."""
        while not self._is_over:
            block = self._read(size)
            self._is_over = not block
            more = self._decoder.decode(block, final=self._is_over)
            if more:
                self._text = self._text[self._at :] + more
                self._at = 0
                return True
        return False


def _too_many(kind: str, most: int) -> PieceError:
    return PieceError(f"more than {most:,} of {kind}, which is too many for the size of the file")
