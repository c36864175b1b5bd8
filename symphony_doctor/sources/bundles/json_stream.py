"""Reads JSON piece by piece, so that a large document is never in memory as a whole, and a hostile one fails early."""

from __future__ import annotations

import codecs
import re
from bisect import bisect_left
from collections import Counter
from collections.abc import Callable, Iterator, Mapping
from json import JSONDecoder
from typing import Any, Final

_BLOCK_BYTES: Final = 64 * 1024
PIECE_LIMIT: Final = 1024 * 1024
"""The characters of one value that is read at once. Long lists are read item by item."""
_MAX_AHEAD: Final = 2 * PIECE_LIMIT
_SPACE: Final = re.compile(r"[ \t\n\r]*")
_MAX_REMEMBERED: Final = 256


class PieceError(ValueError):
    """A value is too large to be read at once, or a document has more items of a class than its limit allows."""


class JsonStream:
    """A JSON document that is read once from beginning to end. Its methods raise ``ValueError`` for invalid JSON.

    ``read`` returns the next bytes. ``transform`` is applied to each value that is read at once. ``limits`` has the
    maximum number of items of a class, by the name of the class. Equal lists count only once.
    """

    def __init__(
        self,
        read: Callable[[int], bytes],
        transform: Callable[[Any], Any] | None = None,
        limits: Mapping[str, int] | None = None,
    ) -> None:
        """Begin with an empty buffer. Nothing is read until the first value is requested.

        ``read`` returns the next bytes of the document. ``transform`` is applied to each value that is read at once.
        ``limits`` has the maximum number of list items of a class, by the name of the class.
        """
        self._read = read
        self._transform = transform
        self._decoder = codecs.getincrementaldecoder("utf-8")("surrogatepass")
        self._scan: Callable[[str, int], tuple[Any, int]] = JSONDecoder().scan_once  # type: ignore[attr-defined]
        """the scanner of ``json``, which returns the value at a position of a text, and its end"""
        self._text = ""
        """the buffer, which is consumed up to ``_position``"""
        self._position = 0
        self._is_at_end = False
        self._decoded_by_text: dict[str, Any] = {}
        """a cache of decoded values by their JSON text, so that a repeated value is decoded once"""
        self._limits = limits or {}
        self._counts = Counter[str]()
        """the number of items in all distinct lists so far, by the name of their class"""
        self._earlier_lists: dict[str, list[tuple[object, ...]]] = {}
        """the completed lists by the class of their items: a list that repeats one does not count against a limit"""
        self.interned: dict[Any, Any] = {}
        """the one shared instance of each value that occurs repeatedly"""

    def peek(self) -> str:
        """Skip white space, and return the next character without consuming it. Return an empty string at the end."""
        while True:
            match = _SPACE.match(self._text, self._position)
            self._position = match.end() if match is not None else self._position
            if self._position < len(self._text):
                return self._text[self._position]
            if not self._read_more(_BLOCK_BYTES):
                return ""

    def value(self) -> Any:  # noqa: ANN401 - whatever JSON holds
        """Read the next value at once, as ``json`` would. Raises ``PieceError`` if it is too large for that.

        The value can extend beyond the buffer. So the scan is repeated with ever more text, until it succeeds.
        """
        self.peek()  # skips white space, which the scanner does not accept
        block_size = _BLOCK_BYTES
        while True:
            try:
                value, end = self._scan(self._text, self._position)
            except StopIteration:  # the scanner found no start of a value
                if not self._read_more(block_size):
                    raise ValueError("no value") from None
            except ValueError:
                # the value may only be cut off; an invalid one stays invalid with more text
                if not self._read_more(block_size):
                    raise
            else:
                # a number at the end of the buffer may continue: of "1." or "1e-", the scanner takes only the 1
                is_surely_complete = end + len("e-") < len(self._text)
                if is_surely_complete or not self._read_more(block_size):
                    self._position = end
                    return value if self._transform is None else self._transform(value)
            block_size *= 2
            if len(self._text) - self._position > _MAX_AHEAD:
                raise PieceError(f"more than {PIECE_LIMIT:,} characters in one value") from None

    def decoded(self, decode: Callable[[Any], Any]) -> Any:  # noqa: ANN401 - whatever ``decode`` makes
        """Read the next value and decode it. If a recent value had the same JSON text, return the same object."""
        self.peek()  # skips white space, so that the position is at the value
        begin = self._position
        buffer = self._text
        value = self.value()
        was_buffer_replaced = self._text is not buffer
        if was_buffer_replaced:
            # the JSON text of the value is not at hand, so it bypasses the cache
            return decode(value)
        json_text = buffer[begin : self._position]
        decoded = self._decoded_by_text.get(json_text)
        if decoded is None:
            decoded = decode(value)
            if len(self._decoded_by_text) >= _MAX_REMEMBERED:
                self._decoded_by_text.clear()
            self._decoded_by_text[json_text] = decoded
        return decoded

    def add(self, items: list[Any], item: object, order: Callable[[Any], Any] | None = None) -> None:
        """Append an item to a list that is being read. Raises ``PieceError`` if there are too many of its class.

        Beyond the limit, the list may only repeat an earlier one, as the lists of several nodes do. It then shares the
        earlier items, and takes no more memory. ``order`` is the key by which the caller sorts the complete list.
        """
        items.append(item)
        class_name = type(item).__name__
        limit = self._limits.get(class_name)
        if limit is None or self._counts[class_name] + len(items) <= limit:
            return
        for earlier in self._earlier_lists.get(class_name, ()):
            if len(earlier) < len(items):
                continue  # it is too short to be the repeated list
            # where the earlier list must have this item: at the same index, or at its place in the sort order
            position = len(items) - 1 if order is None else bisect_left(earlier, order(item), key=order)
            if position < len(earlier) and earlier[position] == item:
                items[-1] = earlier[position]
                return
        raise _too_many(class_name, limit)

    def once(self, items: list[Any]) -> tuple[Any, ...]:
        """Return a complete list as a tuple, and count its items against the limits. Raises ``PieceError`` beyond them.

        A limit is the maximum number of items of one class in the whole document, and bounds the memory. If an equal
        list with limited items was read before, return that one, and count nothing, because it takes no more memory.
        """
        completed = tuple(items)
        has_limit = completed and type(completed[0]).__name__ in self._limits
        if not has_limit:
            return completed
        shared: tuple[Any, ...] = self.interned.setdefault(completed, completed)
        is_new = shared is completed
        if is_new:
            for class_name, count in Counter(type(item).__name__ for item in completed).items():
                self._counts[class_name] += count
                # so that ``add`` can recognise a later list that repeats this one
                self._earlier_lists.setdefault(class_name, []).append(completed)
                limit = self._limits.get(class_name)
                if limit is not None and self._counts[class_name] > limit:
                    raise _too_many(class_name, limit)
        return shared

    def take(self, sign: str) -> None:
        """Consume a punctuation character. Raises ``ValueError`` if another character comes next."""
        if self.peek() != sign:
            raise ValueError(f"no {sign}")
        self._position += 1

    def items(self) -> Iterator[int]:
        """Iterate over a list, and yield the index of each item. The caller must read the item before it continues."""
        yield from self._elements("[", "]")

    def fields(self) -> Iterator[str]:
        """Iterate over an object, and yield each key. The caller must read its value before it continues."""
        for _ in self._elements("{", "}"):
            name = self.value() if self.peek() == '"' else None
            if not isinstance(name, str):
                raise ValueError("no name")  # noqa: TRY004 - it is the JSON that is wrong
            self.take(":")
            yield name

    def _elements(self, begin: str, end: str) -> Iterator[int]:
        self.take(begin)
        index = 0
        while self.peek() != end:
            if index:
                self.take(",")
            yield index
            index += 1
        self.take(end)

    def end(self) -> None:
        """Raise ``ValueError`` if anything but white space remains."""
        if self.peek():
            raise ValueError("more data after it")

    def _read_more(self, size: int) -> bool:
        """Append a block to the buffer, and drop the consumed text. Return ``False`` at the end of the input."""
        while not self._is_at_end:
            block = self._read(size)
            self._is_at_end = not block
            new_text = self._decoder.decode(block, final=self._is_at_end)
            if new_text:
                self._text = self._text[self._position :] + new_text
                self._position = 0
                return True
        return False


def _too_many(class_name: str, limit: int) -> PieceError:
    return PieceError(f"more than {limit:,} of {class_name}, which is too many for the size of the file")
