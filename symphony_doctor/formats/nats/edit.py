"""One change to the text of a nats.config, by position: comments, order and spelling survive.

Ambiguous edits are refused: a key that is set twice, in an included file or by a variable. The caller compares both
texts as the server reads them afterwards, with ``is_only_change``.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from typing import Final

from msgspec import Struct, field

from symphony_doctor.formats.nats.config import Array, Entry, Map, Scalar, Unknown, Value
from symphony_doctor.formats.nats.config.lexer import Source
from symphony_doctor.formats.nats.config.option_kinds import TOP
from symphony_doctor.formats.nats.settings import canonical_key

Path = tuple[str, ...]

_BLANKS: Final = " \t"
_BARE: Final = re.compile(r"[A-Za-z_/][A-Za-z0-9_./:+-]*")
_WORDS: Final = frozenset({"true", "false", "yes", "no", "on", "off"})
_STRINGS: Final = frozenset({"STRING", "BARE"})
_CASE_SENSITIVE: Final = "resolver"
"""The one block whose keys are matched as they are written."""


class EditError(ValueError):
    """The change cannot be made with certainty; the message says why and never has a value."""


class _Span(Struct):
    """A value in the text; ``children`` are the keys of a map, ``items`` those of a list."""

    kind: str
    start: int
    end: int = 0
    key: str = ""
    key_start: int = 0
    text: str = ""
    children: list[_Span] = field(default_factory=list)
    items: list[_Span] = field(default_factory=list)


def spelled(value: str) -> str:
    """Format a string as a value: bare if the server reads it back unchanged, else in double quotes."""
    if _BARE.fullmatch(value) and value.lower() not in _WORDS and not value.startswith(("include", "//")):
        return value
    escaped = value.replace("\\", "\\\\").replace('"', '\\"')
    return f'"{escaped}"'


def set_value(text: str, file: str, path: Path, value: str) -> str:
    """Set a key to a text; a key that is not there is added as the first of its block."""
    found = _find(text, file, path)
    if found is None:
        return _add_key(text, file, path, spelled(value))
    if found.kind not in {"STRING", "BARE", "INTEGER", "FLOAT", "BOOLEAN", "DATE"}:
        raise EditError(_not_plain(path, found))
    return _put(text, found, value)


def _put(text: str, found: _Span, value: str) -> str:
    written = spelled(value)
    if text[found.start] == '"' and not written.startswith('"'):
        written = f'"{written}"'
    return text[: found.start] + written + text[found.end :]


def add_item(text: str, file: str, path: Path, value: str) -> str:
    """Insert a string at the start of a list. Create the list if it is missing."""
    found = _find(text, file, path)
    written = spelled(value)
    if found is None:
        return _add_key(text, file, path, f"[ {written} ]")
    if found.kind != "ARRAY_START":
        raise EditError(_not_plain(path, found))
    if not found.items:
        return text[: found.start + 1] + f" {written} " + text[found.start + 1 :]
    first = found.items[0]
    if text[first.start] in "\"'" and not written.startswith('"'):
        written = f'"{written}"'
    return _before(text, first.start, written, is_key=False)


def _item(text: str, file: str, path: Path, matches: Callable[[str], bool]) -> tuple[_Span, _Span]:
    """Return a list and its one item that matches."""
    found = _find(text, file, path)
    if found is None or found.kind != "ARRAY_START":
        raise EditError(f"{'.'.join(path)} is not a list in this file")
    chosen = [item for item in found.items if item.kind in _STRINGS and matches(item.text)]
    if len(chosen) != 1:
        raise EditError(f"{'.'.join(path)} contains it {len(chosen)} times in this file; expected once")
    return found, chosen[0]


def replace_item(text: str, file: str, path: Path, old: str, new: str) -> str:
    """Replace one string in a list."""
    _, item = _item(text, file, path, lambda each: each == old)
    return _put(text, item, new)


def remove_item(text: str, file: str, path: Path, matches: Callable[[str], bool]) -> str:
    """Remove the one matching item from a list, and its line if that becomes empty."""
    found, item = _item(text, file, path, matches)
    if len(found.items) == 1:
        raise EditError(f"it is the only item in {'.'.join(path)}, and the server cannot start JetStream without one")
    start = item.start
    end = _skip(text, item.end)
    if text[end : end + 1] == ",":
        return _cut(text, start, _skip(text, end + 1))
    before = len(text[:start].rstrip(" \t\r\n"))
    if text[before - 1] == "," and "\n" not in text[before:start]:
        return text[: before - 1] + text[item.end :]
    return _cut(text, start, item.end)


def is_only_change(old: Map, new: Map, path: Path, wanted: Callable[[Value | None, Value | None], bool]) -> bool:
    """Tell whether two configurations are the same in all but one key, and that one is as wanted."""
    return _shape(_without(old, path)) == _shape(_without(new, path)) and wanted(
        value_at(old, path), value_at(new, path)
    )


def value_at(config: Map, path: Path) -> Value | None:
    """Return the value that the server uses for a key path, considering aliases and case."""
    value: Value | None = config
    for at, name in enumerate(path):
        if not isinstance(value, Map):
            return None
        folds = path[0] != _CASE_SENSITIVE or at == 0
        aliases = (each.key.lower() for each in value.entries if folds and canonical_key(each.key) == name)
        value = value.get(name, *aliases, fold_case=folds)
    return value


def _find(text: str, file: str, path: Path) -> _Span | None:
    block = _block(text, file, path[:-1])
    key = path[-1]
    if block is None:
        return None
    found = _named(block, key, path)
    if len(found) > 1:
        raise EditError(f"{'.'.join(path)} is set {len(found)} times in this file")
    return found[0] if found else None


def _block(text: str, file: str, path: Path) -> _Span | None:
    block = _spans(text, file)
    for at, name in enumerate(path):
        found = _named(block, name, path[: at + 1])
        if len(found) > 1:
            raise EditError(f"{'.'.join(path[: at + 1])} is in this file {len(found)} times")
        if not found:
            return None
        block = found[0]
        if block.kind != "MAP_START":
            raise EditError(_not_plain(path[: at + 1], block))
    return block


def _named(block: _Span, name: str, path: Path) -> list[_Span]:
    exact = len(path) > 1 and path[0] == _CASE_SENSITIVE
    return [child for child in block.children if (child.key if exact else canonical_key(child.key)) == name]


def _not_plain(path: Path, found: _Span) -> str:
    what = "a variable" if found.kind == "VARIABLE" else "not a plain value"
    return f"{'.'.join(path)} is {what} in this file"


def _add_key(text: str, file: str, path: Path, value: str) -> str:
    block = _block(text, file, path[:-1])
    if block is None or not (block.children or path[:-1]):
        raise EditError(f"this file has no block for {'.'.join(path)}")
    if not block.children:
        return f"{text[: block.start + 1]}\n  {path[-1]}: {value}\n{text[block.start + 1 :]}"
    return _before(text, block.children[0].key_start, f"{path[-1]}: {value}", is_key=True)


def _before(text: str, at: int, written: str, *, is_key: bool) -> str:
    """Insert text before the item at an offset. If that item starts a line, the text gets a separate line."""
    line = text.rfind("\n", 0, at) + 1
    indent = text[line:at]
    if indent.strip(_BLANKS):
        return f"{text[:at]}{written}, {text[at:]}"
    end = "\r\n" if "\r\n" in text else "\n"
    # keys on separate lines need no comma
    return f"{text[:at]}{written}{'' if is_key else ','}{end}{indent}{text[at:]}"


def _skip(text: str, at: int) -> int:
    while text[at : at + 1] and text[at] in _BLANKS:
        at += 1
    return at


def _cut(text: str, start: int, end: int) -> str:
    """Remove a part of the text, and its line if nothing else is in it."""
    line = text.rfind("\n", 0, start) + 1
    rest = re.compile(r"[ \t]*\r?\n").match(text, end)
    is_first = not text[line:start].strip(_BLANKS)
    return text[:line] + text[rest.end() :] if is_first and rest else text[:start] + text[end:]


def _spans(text: str, file: str) -> _Span:
    """Find the span of every value. Raises ``FormatError`` as the parser does."""
    root = _Span("MAP_START", 0, len(text))
    stack = [root]
    key = _Span("", 0)
    for token in Source(text, file).tokens():
        if token.kind == "KEY":
            key = _Span("", 0, key=token.text, key_start=token.start)
        elif token.kind in {"MAP_END", "ARRAY_END"}:
            stack.pop().end = token.end
        elif token.kind != "INCLUDE":
            span = _Span(token.kind, token.start, token.end, key.key, key.key_start, token.text)
            above = stack[-1]
            (above.items if above.kind == "ARRAY_START" else above.children).append(span)
            if token.kind in {"MAP_START", "ARRAY_START"}:
                stack.append(span)
    return root


def _without(config: Map, path: Path) -> Map:
    name, *rest = path
    entries = []
    for entry in config.entries:
        if canonical_key(entry.key) != name:
            entries.append(entry)
        elif rest and isinstance(entry.value, Map):
            inner = _without(entry.value, tuple(rest))
            entries.append(Entry(entry.key, entry.position, inner, entry.referenced))
    return Map(tuple(entries), config.position, config.unread)


def _shape(value: Value) -> object:
    if isinstance(value, Map):
        return tuple((entry.key, _shape(entry.value)) for entry in value.entries)
    if isinstance(value, Array):
        return tuple(_shape(item) for item in value.items)
    if isinstance(value, Unknown):
        return (Unknown, value.source)
    return (type(value.value).__name__, value.value)


def is_same(one: Value | None, other: Value | None) -> bool:
    """Tell whether the server reads two values as the same."""
    return one is other or (one is not None and other is not None and _shape(one) == _shape(other))


def texts(value: Value | None) -> tuple[str, ...]:
    """Return the texts of a list; () for anything else."""
    items = value.items if isinstance(value, Array) else ()
    return tuple(item.value for item in items if isinstance(item, Scalar) and isinstance(item.value, str))


def source_at(text: str, file: str, path: Path) -> str | None:
    """Return a value of any kind exactly as it is written; ``None`` where the key is not set."""
    found = _find(text, file, path)
    return text[found.start : found.end] if found is not None else None


def set_source(text: str, file: str, path: Path, written: str) -> str:
    """Set a key to the verbatim source text ``written``. A new key is inserted first in its block."""
    found = _find(text, file, path)
    if found is None:
        return _add_key(text, file, path, written)
    return text[: found.start] + written + text[found.end :]


def append_source(text: str, key: str, written: str) -> str:
    """Add a key with the verbatim source text ``written`` at the end of a file."""
    end = "\r\n" if "\r\n" in text else "\n"
    before = text if not text or text.endswith("\n") else text + end
    return f"{before}{end}{key} {written}{end}" if written.startswith("{") else f"{before}{key}: {written}{end}"


def rename_key(text: str, file: str, path: Path, name: str) -> str:
    """Give a key another name, and keep its value."""
    found = _find(text, file, path)
    if found is None:
        return text
    start = text.index(found.key, found.key_start)
    return text[:start] + name + text[start + len(found.key) :]


def keys_in(text: str, file: str, block: Path) -> list[str] | None:
    """Return the keys of a block as they appear in a path; ``None`` if the block does not exist."""
    found = _find(text, file, block) if block else _spans(text, file)
    if found is None or found.kind != "MAP_START":
        return None
    return [_name_in(block, child) for child in found.children]


def key_on_line(text: str, file: str, line: int) -> Path | None:
    """Return the innermost key whose name or value is on a line."""
    path: Path = ()
    block = _spans(text, file)
    while inner := [child for child in block.children if _spans_line(text, child, line)]:
        block = inner[0]
        path = (*path, _name_in(path, block))
    return path or None


def _spans_line(text: str, span: _Span, line: int) -> bool:
    return text.count("\n", 0, span.key_start) < line <= text.count("\n", 0, span.end) + 1


def _name_in(block: Path, child: _Span) -> str:
    return child.key if block[:1] == (_CASE_SENSITIVE,) else canonical_key(child.key)


def remove_key(text: str, file: str, path: Path) -> str:
    """Remove a key with its value, and its line if that becomes empty."""
    found = _find(text, file, path)
    return text if found is None else _remove(text, found)


def _remove(text: str, found: _Span) -> str:
    start = found.key_start
    end = _skip(text, found.end)
    if text[end : end + 1] in {",", ";"}:
        end = _skip(text, end + 1)
    return _cut(text, start, end)


def strings_in(text: str, file: str) -> list[tuple[Path, str]]:
    """Return each string of a file with its key path. An item of a list has the path of the list."""
    return [(path, span.text) for path, span in _leaves(_spans(text, file), ()) if span.kind in _STRINGS]


def replace_strings(text: str, file: str, change: Callable[[Path, str], str]) -> str:
    """Replace each string of ``strings_in`` with what ``change`` returns for its path and its value."""
    for path, span in reversed(list(_leaves(_spans(text, file), ()))):
        if span.kind in _STRINGS and (value := change(path, span.text)) != span.text:
            text = _put(text, span, value)
    return text


def inline_variables(text: str, file: str, is_wanted: Callable[[Path], bool]) -> str:
    """Replace the variables at some key paths with their definitions at the top of the file.

    A definition that nothing uses afterwards is removed, because the server would refuse it as an unknown option.
    """
    while True:
        root = _spans(text, file)
        variables = [(path, span) for path, span in _leaves(root, ()) if span.kind == "VARIABLE"]
        for path, variable in variables:
            definitions = [child for child in root.children if child.key == variable.text]
            definitions = [child for child in definitions if child.end <= variable.start]
            if definitions and is_wanted(path):
                break
        else:
            return text
        definition = definitions[-1]
        text = text[: variable.start] + text[definition.start : definition.end] + text[variable.end :]
        is_last_use = sum(span.text == variable.text for _, span in variables) == 1
        if is_last_use and variable.text.lower() not in TOP:
            text = _remove(text, definition)


def _leaves(span: _Span, path: Path) -> Iterator[tuple[Path, _Span]]:
    """Yield the values below a span that are neither a map nor a list, in the order of the text."""
    for child in span.children:
        yield from _leaves(child, (*path, _name_in(path, child)))
    for item in span.items:
        yield from _leaves(item, path)
    if span.kind not in {"MAP_START", "ARRAY_START"}:
        yield path, span
