"""The text of the inventory file that `init` writes, for the operator to edit."""

from __future__ import annotations

import json
import re
from collections.abc import Iterable, Iterator

from msgspec import Struct

from symphony_doctor.formats.printable import one_line

_BARE = re.compile(r"[A-Za-z0-9_-]+")


class InventoryTextEntry(Struct, frozen=True):
    """A key with its value. ``why`` becomes a comment above it, and a ``proposed`` entry is commented out."""

    key: str
    value: str | bool | tuple[str, ...]
    why: str = ""
    proposed: bool = False


class Table(Struct, frozen=True):
    """The table of a node, or the top of the file where ``name`` is empty."""

    name: str
    entries: tuple[InventoryTextEntry, ...]
    why: str = ""
    proposed: bool = False


def inventory_text(tables: Iterable[Table], made_by: str) -> str:
    """Return the inventory as TOML. Values and comments come from outside, so they are escaped and cannot add keys."""
    lines = [f"# Written by {one_line(made_by)}; docs/inventory.md describes all keys."]
    for table in tables:
        if table.name:
            lines.append("")
        lines += _table(table)
    return "\n".join(lines) + "\n"


def quoted(text: str) -> str:
    """Return a text as TOML writes it."""
    return json.dumps(text, ensure_ascii=False).replace("\x7f", "\\u007f")


def _table(table: Table) -> Iterator[str]:
    """Yield the lines of a table, with reasons as comments. What is only proposed is commented out."""
    if table.why:
        yield f"# {one_line(table.why)}"
    if table.name:
        prefix = "# " if table.proposed else ""
        name = table.name if _BARE.fullmatch(table.name) else quoted(table.name)
        yield f"{prefix}[nodes.{name}]"
    for entry in table.entries:
        if entry.why:
            yield f"# {one_line(entry.why)}"
        prefix = "# " if table.proposed or entry.proposed else ""
        yield f"{prefix}{entry.key} = {_value(entry.value)}"


def _value(value: str | bool | tuple[str, ...]) -> str:  # noqa: FBT001 - a value, no switch
    if isinstance(value, bool):
        return str(value).lower()
    if isinstance(value, str):
        return quoted(value)
    return f"[{', '.join(map(quoted, value))}]"
