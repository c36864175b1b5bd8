"""The table and the JSON document of ``backup list``."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Any

from tabulate import tabulate

from symphony_doctor.backup.save_text import names_of
from symphony_doctor.formats.printable import one_line
from symphony_doctor.model.sizes import size_words
from symphony_doctor.sources.backups import Listed


def row_of(listed: Listed, accounts: Sequence[str], streams: Sequence[str]) -> dict[str, Any]:
    """Describe a folder, and count the selected streams. Of their files, only the sizes are compared."""
    row: dict[str, Any] = {"path": str(listed.folder), "started_at": f"{listed.started_at:%Y-%m-%dT%H:%M:%SZ}"}
    row |= {"state": listed.state, "reason": listed.reason}
    if listed.backup is None:
        return row | dict.fromkeys(("streams", "messages", "bytes", "has_identity"))
    manifest, names = listed.backup.manifest, names_of(listed.backup.manifest)
    owned = (each for each in manifest.streams if not accounts or {each.account, names[each.account]} & {*accounts})
    chosen = [each for each in owned if not streams or each.name in streams]
    files = [file for each in chosen for file in each.files] if accounts or streams else [*manifest.files()]
    if flawed := next((each for each in files if not listed.backup.has(each)), None):
        row |= {"state": "damaged", "reason": f"{listed.folder / flawed.path} is unreadable or has another size"}
    row |= {"streams": len(chosen), "messages": sum(each.messages for each in chosen if each.files)}
    return row | {"bytes": sum(each.size for each in files), "has_identity": manifest.identity is not None}


def list_lines(rows: Sequence[dict[str, Any]]) -> Iterator[str]:
    """Yield the table, and why backups are damaged."""
    table = []
    for row in rows:
        counts = (f"{row['messages']:,}", size_words(row["bytes"], is_short=True)) if row["streams"] else ("-", "-")
        table.append((row["path"].rpartition("/")[2], row["state"], row["streams"], *counts))
    heads, sides = ("BACKUP (UTC)", "STATE", "STREAMS", "MESSAGES", "SIZE"), ("left", "left", *["right"] * 3)
    yield tabulate(table, heads, "plain", missingval="-", disable_numparse=True, colalign=sides)
    yield from (f"Warning: {one_line(row['reason'])}" for row in rows if row["state"] == "damaged")
    if not any(row["streams"] for row in rows):
        yield "No backup has such a stream. The stream of a bucket is KV_NAME or OBJ_NAME."
