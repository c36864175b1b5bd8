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
from symphony_doctor.formats.nats.config.lexer import ConfigLexer
from symphony_doctor.formats.nats.config.option_kinds import TOP
from symphony_doctor.formats.nats.config.tree import list_items
from symphony_doctor.formats.nats.settings import canonical_key

Path = tuple[str, ...]

_BLANKS: Final = " \t"
_BARE: Final = re.compile(r"[A-Za-z_/][A-Za-z0-9_./:+-]*")
_BOOLEAN_WORDS: Final = frozenset({"true", "false", "yes", "no", "on", "off"})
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


def format_config_string(value: str) -> str:
    """Format a string as a value: bare if the server reads it back unchanged, else in double quotes."""
    if _BARE.fullmatch(value) and value.lower() not in _BOOLEAN_WORDS and not value.startswith(("include", "//")):
        return value
    escaped = value.replace("\\", "\\\\").replace('"', '\\"')
    return f'"{escaped}"'


def set_value(text: str, file: str, path: Path, value: str) -> str:
    """Set a key to a text; a key that is not there is added as the first of its block."""
    span = _find(text, file, path)
    if span is None:
        return _add_key(text, file, path, format_config_string(value))
    if span.kind not in {"STRING", "BARE", "INTEGER", "FLOAT", "BOOLEAN", "DATE"}:
        raise EditError(_not_plain_message(path, span))
    return _replace_value(text, span, value)


def _replace_value(text: str, span: _Span, value: str) -> str:
    """Replace the value at a span with a string. A value that was in double quotes stays in them."""
    written = format_config_string(value)
    if text[span.start] == '"' and not written.startswith('"'):
        written = f'"{written}"'
    return text[: span.start] + written + text[span.end :]


def add_item(text: str, file: str, path: Path, value: str) -> str:
    """Insert a string at the start of a list. Create the list if it is missing."""
    array = _find(text, file, path)
    written = format_config_string(value)
    if array is None:
        return _add_key(text, file, path, f"[ {written} ]")
    if array.kind != "ARRAY_START":
        raise EditError(_not_plain_message(path, array))
    if not array.items:
        after_bracket = array.start + 1
        return text[:after_bracket] + f" {written} " + text[after_bracket:]
    first = array.items[0]
    list_uses_quotes = text[first.start] in "\"'"
    if list_uses_quotes and not written.startswith('"'):
        written = f'"{written}"'
    return _insert_before(text, first.start, written, is_key=False)


def _find_item(text: str, file: str, path: Path, matches: Callable[[str], bool]) -> tuple[_Span, _Span]:
    """Return a list and its one item that matches."""
    array = _find(text, file, path)
    if array is None or array.kind != "ARRAY_START":
        raise EditError(f"{'.'.join(path)} is not a list in this file")
    matching_items = [item for item in array.items if item.kind in _STRINGS and matches(item.text)]
    if len(matching_items) != 1:
        raise EditError(f"{'.'.join(path)} contains it {len(matching_items)} times in this file; expected once")
    return array, matching_items[0]


def replace_item(text: str, file: str, path: Path, old: str, new: str) -> str:
    """Replace one string in a list."""
    _, item = _find_item(text, file, path, lambda item_text: item_text == old)
    return _replace_value(text, item, new)


def remove_item(text: str, file: str, path: Path, matches: Callable[[str], bool]) -> str:
    """Remove the one matching item from a list, and its line if that becomes empty."""
    array, item = _find_item(text, file, path, matches)
    if len(array.items) == 1:
        raise EditError(f"it is the only item in {'.'.join(path)}, and the server cannot start JetStream without one")
    # remove one comma too: that after the item, or else that before it on the same line
    next_offset = _skip_blanks(text, item.end)
    if text[next_offset : next_offset + 1] == ",":
        return _cut(text, item.start, _skip_blanks(text, next_offset + 1))
    previous_offset = len(text[: item.start].rstrip(" \t\r\n")) - 1
    if text[previous_offset] == "," and "\n" not in text[previous_offset : item.start]:
        return text[:previous_offset] + text[item.end :]
    return _cut(text, item.start, item.end)


def is_only_change(old: Map, new: Map, path: Path, wanted: Callable[[Value | None, Value | None], bool]) -> bool:
    """Tell whether two configurations differ only at one key, and ``wanted`` accepts its old and its new value."""
    is_rest_equal = _content(_without_key(old, path)) == _content(_without_key(new, path))
    return is_rest_equal and wanted(value_at(old, path), value_at(new, path))


def value_at(config: Map, path: Path) -> Value | None:
    """Return the value that the server uses for a key path, considering aliases and case."""
    value: Value | None = config
    for depth, name in enumerate(path):
        if not isinstance(value, Map):
            return None
        is_case_sensitive = depth > 0 and path[0] == _CASE_SENSITIVE
        if is_case_sensitive:
            value = value.get(name, fold_case=False)
        else:
            aliases = [entry.key.lower() for entry in value.entries if canonical_key(entry.key) == name]
            value = value.get(name, *aliases)
    return value


def _find(text: str, file: str, path: Path) -> _Span | None:
    """Return the span of a key's value; ``None`` if the key is not set. Raises ``EditError`` if it is set twice."""
    block = _find_block(text, file, path[:-1])
    key = path[-1]
    if block is None:
        return None
    spans = _children_named(block, key, path)
    if len(spans) > 1:
        raise EditError(f"{'.'.join(path)} is set {len(spans)} times in this file")
    return spans[0] if spans else None


def _find_block(text: str, file: str, path: Path) -> _Span | None:
    """Return the span of the block at a key path; ``None`` if there is none. The empty path is the whole file.

    Raises ``EditError`` if a key on the path is set twice, or is not a block.
    """
    block = _parse_spans(text, file)
    for depth, name in enumerate(path, 1):
        block_path = path[:depth]
        spans = _children_named(block, name, block_path)
        if len(spans) > 1:
            raise EditError(f"{'.'.join(block_path)} is in this file {len(spans)} times")
        if not spans:
            return None
        block = spans[0]
        if block.kind != "MAP_START":
            raise EditError(_not_plain_message(block_path, block))
    return block


def _children_named(block: _Span, name: str, path: Path) -> list[_Span]:
    is_case_sensitive = len(path) > 1 and path[0] == _CASE_SENSITIVE
    return [child for child in block.children if (child.key if is_case_sensitive else canonical_key(child.key)) == name]


def _not_plain_message(path: Path, span: _Span) -> str:
    description = "a variable" if span.kind == "VARIABLE" else "not a plain value"
    return f"{'.'.join(path)} is {description} in this file"


def _add_key(text: str, file: str, path: Path, value: str) -> str:
    """Insert a key as the first of its block. Raises ``EditError`` if the block is missing, or the file is empty."""
    block_path = path[:-1]
    setting = f"{path[-1]}: {value}"
    block = _find_block(text, file, block_path)
    if block is None or not (block.children or block_path):
        raise EditError(f"this file has no block for {'.'.join(path)}")
    if not block.children:
        after_brace = block.start + 1
        return f"{text[:after_brace]}\n  {setting}\n{text[after_brace:]}"
    return _insert_before(text, block.children[0].key_start, setting, is_key=True)


def _insert_before(text: str, offset: int, written: str, *, is_key: bool) -> str:
    """Insert text before the item at an offset. If that item starts a line, the text gets a separate line."""
    line_start = text.rfind("\n", 0, offset) + 1
    indent = text[line_start:offset]
    if indent.strip(_BLANKS):
        return f"{text[:offset]}{written}, {text[offset:]}"
    line_break = "\r\n" if "\r\n" in text else "\n"
    comma = "" if is_key else ","  # keys on separate lines need no comma
    return f"{text[:offset]}{written}{comma}{line_break}{indent}{text[offset:]}"


def _skip_blanks(text: str, offset: int) -> int:
    while text[offset : offset + 1] and text[offset] in _BLANKS:
        offset += 1
    return offset


def _cut(text: str, start: int, end: int) -> str:
    """Remove a part of the text, and its line if nothing else is in it."""
    line_start = text.rfind("\n", 0, start) + 1
    blank_rest = re.compile(r"[ \t]*\r?\n").match(text, end)
    starts_line = not text[line_start:start].strip(_BLANKS)
    return text[:line_start] + text[blank_rest.end() :] if starts_line and blank_rest else text[:start] + text[end:]


def _parse_spans(text: str, file: str) -> _Span:
    """Return the tree of the spans of all values, whose root is the whole file. Included files are not read.

    Raises ``FormatError`` as the parser does.
    """
    root = _Span("MAP_START", 0, len(text))
    open_spans = [root]
    key = ""
    key_start = 0
    for token in ConfigLexer(text, file).tokens():
        if token.kind == "KEY":
            key = token.text
            key_start = token.start
        elif token.kind in {"MAP_END", "ARRAY_END"}:
            closed_span = open_spans.pop()
            closed_span.end = token.end
        elif token.kind != "INCLUDE":
            span = _Span(token.kind, token.start, token.end, key, key_start, token.text)
            parent = open_spans[-1]
            if parent.kind == "ARRAY_START":
                parent.items.append(span)
            else:
                parent.children.append(span)
            if token.kind in {"MAP_START", "ARRAY_START"}:
                open_spans.append(span)
    return root


def _without_key(config: Map, path: Path) -> Map:
    """Return a copy of a configuration without the key at a path, under any of its aliases."""
    name, *rest = path
    entries = []
    for entry in config.entries:
        if canonical_key(entry.key) != name:
            entries.append(entry)
        elif rest and isinstance(entry.value, Map):
            inner = _without_key(entry.value, tuple(rest))
            entries.append(Entry(entry.key, entry.position, inner, entry.referenced))
    return Map(tuple(entries), config.position, config.unread)


def _content(value: Value) -> object:
    """Return a value without its positions and its spelling, for comparisons."""
    if isinstance(value, Map):
        return tuple((entry.key, _content(entry.value)) for entry in value.entries)
    if isinstance(value, Array):
        return tuple(_content(item) for item in value.items)
    if isinstance(value, Unknown):
        return (Unknown, value.source)
    return (type(value.value).__name__, value.value)


def is_same(first: Value | None, second: Value | None) -> bool:
    """Tell whether the server reads two values as the same."""
    return first is second or (first is not None and second is not None and _content(first) == _content(second))


def texts(value: Value | None) -> tuple[str, ...]:
    """Return the texts of a list; () for anything else."""
    items = list_items(value)
    return tuple(item.value for item in items if isinstance(item, Scalar) and isinstance(item.value, str))


def source_at(text: str, file: str, path: Path) -> str | None:
    """Return a value of any kind exactly as it is written; ``None`` where the key is not set."""
    span = _find(text, file, path)
    return text[span.start : span.end] if span is not None else None


def set_source(text: str, file: str, path: Path, written: str) -> str:
    """Set a key to the verbatim source text ``written``. A new key is inserted first in its block."""
    span = _find(text, file, path)
    if span is None:
        return _add_key(text, file, path, written)
    return text[: span.start] + written + text[span.end :]


def append_source(text: str, key: str, written: str) -> str:
    """Add a key with the verbatim source text ``written`` at the end of a file."""
    line_break = "\r\n" if "\r\n" in text else "\n"
    before = text if not text or text.endswith("\n") else text + line_break
    return (
        f"{before}{line_break}{key} {written}{line_break}"
        if written.startswith("{")
        else f"{before}{key}: {written}{line_break}"
    )


def rename_key(text: str, file: str, path: Path, name: str) -> str:
    """Give a key another name, and keep its value."""
    span = _find(text, file, path)
    if span is None:
        return text
    start = text.index(span.key, span.key_start)
    return text[:start] + name + text[start + len(span.key) :]


def keys_in(text: str, file: str, block: Path) -> list[str] | None:
    """Return the keys of a block as they appear in a path; ``None`` if the block does not exist."""
    span = _find(text, file, block) if block else _parse_spans(text, file)
    if span is None or span.kind != "MAP_START":
        return None
    return [_key_in_path(block, child) for child in span.children]


def key_on_line(text: str, file: str, line: int) -> Path | None:
    """Return the innermost key whose name or value is on a line."""
    path: Path = ()
    block = _parse_spans(text, file)
    while inner := [child for child in block.children if _spans_line(text, child, line)]:
        block = inner[0]
        path = (*path, _key_in_path(path, block))
    return path or None


def _spans_line(text: str, span: _Span, line: int) -> bool:
    return text.count("\n", 0, span.key_start) < line <= text.count("\n", 0, span.end) + 1


def _key_in_path(block: Path, child: _Span) -> str:
    return child.key if block[:1] == (_CASE_SENSITIVE,) else canonical_key(child.key)


def remove_key(text: str, file: str, path: Path) -> str:
    """Remove a key with its value, and its line if that becomes empty."""
    span = _find(text, file, path)
    return text if span is None else _remove_setting(text, span)


def _remove_setting(text: str, span: _Span) -> str:
    start = span.key_start
    end = _skip_blanks(text, span.end)
    if text[end : end + 1] in {",", ";"}:
        end = _skip_blanks(text, end + 1)
    return _cut(text, start, end)


def strings_in(text: str, file: str) -> list[tuple[Path, str]]:
    """Return each string of a file with its key path. An item of a list has the path of the list."""
    return [(path, span.text) for path, span in _leaves(_parse_spans(text, file), ()) if span.kind in _STRINGS]


def replace_strings(text: str, file: str, change: Callable[[Path, str], str]) -> str:
    """Replace each string of ``strings_in`` with what ``change`` returns for its path and its value."""
    for path, span in reversed(list(_leaves(_parse_spans(text, file), ()))):
        if span.kind in _STRINGS and (value := change(path, span.text)) != span.text:
            text = _replace_value(text, span, value)
    return text


def inline_variables(text: str, file: str, is_wanted: Callable[[Path], bool]) -> str:
    """Replace the variables at the wanted key paths with their definitions at the top level of the file.

    A definition that nothing uses afterwards is removed, because the server would refuse it as an unknown option.
    """
    while True:
        # each replacement shifts the offsets, so the text is parsed again
        root = _parse_spans(text, file)
        variables = [(path, span) for path, span in _leaves(root, ()) if span.kind == "VARIABLE"]
        replacement = _first_defined_variable(root, variables, is_wanted)
        if replacement is None:
            return text
        variable, definition = replacement
        text = text[: variable.start] + text[definition.start : definition.end] + text[variable.end :]
        was_last_use = sum(span.text == variable.text for _, span in variables) == 1
        is_also_option = variable.text.lower() in TOP
        if was_last_use and not is_also_option:
            text = _remove_setting(text, definition)


def _first_defined_variable(
    root: _Span, variables: list[tuple[Path, _Span]], is_wanted: Callable[[Path], bool]
) -> tuple[_Span, _Span] | None:
    """Return the first wanted variable that the top level defines, with the last definition before its use."""
    for path, variable in variables:
        definitions = [child for child in root.children if child.key == variable.text and child.end <= variable.start]
        if definitions and is_wanted(path):
            return variable, definitions[-1]
    return None


def _leaves(span: _Span, path: Path) -> Iterator[tuple[Path, _Span]]:
    """Yield the values below a span that are neither a map nor a list, in the order of the text."""
    for child in span.children:
        yield from _leaves(child, (*path, _key_in_path(path, child)))
    for item in span.items:
        yield from _leaves(item, path)
    if span.kind not in {"MAP_START", "ARRAY_START"}:
        yield path, span
