"""The comparison of a loaded stream with its backup. Only the archive can excuse a missing message."""

from __future__ import annotations

import asyncio
import json
from collections import Counter
from contextlib import suppress
from datetime import UTC, datetime
from typing import Final

from symphony_doctor.formats.backup_manifest import SavedStream
from symphony_doctor.formats.nats.permissions import Subjects
from symphony_doctor.formats.nats.stream_archive import Archive
from symphony_doctor.jetstream.errors import RequestFailed
from symphony_doctor.jetstream.responses import State, StreamInfo
from symphony_doctor.sources.backups import Backup

_RECORD: Final = 34
_SMALL: Final = 4 * 1024 * 1024
"""Bytes of a stream whose archive is read only to count what has expired."""


def has_expired(saved: SavedStream, backup: Backup, now: datetime) -> bool:
    """Tell whether saved messages are older than ``max_age``, or in a small stream than their TTL."""
    with suppress(OSError, ValueError, KeyError, TypeError):
        if saved.archive and saved.config.get("allow_msg_ttl") and saved.bytes <= _SMALL:
            with backup.open(saved.archive) as file:
                return any(each.is_expired(saved.config, now) for each in Archive(file, saved.first_seq).messages())
        if saved.meta and saved.messages and (age := saved.config.get("max_age")):
            first = datetime.fromisoformat(json.loads(backup.read(saved.meta))["state"]["first_ts"])
            return bool((now - first).total_seconds() * 1e9 >= age)
    return False


async def require_messages(saved: SavedStream, backup: Backup, loaded: StreamInfo) -> tuple[int, list[str]]:
    """Return the messages that stay in a stream of any name, and a note on expired ones. Raises ``RequestFailed``."""
    state = loaded.state
    now = datetime.fromisoformat(loaded.ts) if loaded.ts else datetime.now(UTC)
    if saved.archive is None or (saved.config.get("mirror") and state.last_seq > saved.last_seq):
        return state.messages, []
    # a server can remove expired messages just after it has confirmed the restore
    due = saved.messages
    expired = 0
    is_late = has_expired(saved, backup, now)
    if state.messages < due or (is_late and saved.bytes <= _SMALL):
        with suppress(OSError, ValueError), backup.open(saved.archive) as file:
            due, expired = await asyncio.to_thread(_due, saved, Archive(file, saved.first_seq), state, now)
    is_exact = saved.has_exact_counts and state.last_seq == saved.last_seq and saved.config.get("retention") == "limits"
    if state.last_seq < saved.last_seq or state.messages < due or (is_exact and state.messages > saved.messages):
        found = f"the server has loaded {state.messages:,} messages up to sequence {state.last_seq:,}"
        raise RequestFailed(f"{found}; expected {due:,} up to {saved.last_seq:,}")
    notes = [f"{expired or 'some'} of the saved messages had expired"] if expired or is_late else []
    return due if expired else state.messages, notes


def _due(saved: SavedStream, archive: Archive, state: State, now: datetime) -> tuple[int, int]:
    """Return how many messages the stream must have, and how many have expired."""
    # NATS 2.15 applies a TTL also where the stream allows none
    config = {**saved.config, "allow_msg_ttl": True}
    expired = 0
    finished = 0
    kept = Counter[bytes]()
    is_finished = {"workqueue": any, "interest": all}.get(config.get("retention", ""))
    readers = [
        (Subjects(it.config.get("filter_subjects") or (it.config.get("filter_subject") or ">",)), position)
        for it in (saved.consumers if is_finished else ())
        for position in [max(it.delivered, archive.delivered(it.name))]
    ]
    for each in archive.messages():
        subject = each.name.decode(errors="replace")
        size = _RECORD + len(each.name + each.headers + each.data)
        if each.is_expired(config, now):
            expired += 1
        elif saved.messages - expired <= state.messages and not saved.config.get("allow_msg_ttl"):
            return max(0, saved.messages - expired), expired
        elif is_finished and is_finished(each.sequence <= at for wanted, at in readers if wanted.permits(subject)):
            finished += 1
        # messages that arrived during the backup displace earlier ones of the archive
        elif each.sequence < state.first_seq and 0 < config.get("max_bytes", 0) < state.bytes + size:
            kept.clear()
        else:
            kept = Counter() if (rollup := each.header(b"Nats-Rollup").lower()) == b"all" else kept
            kept[each.name] = 1 if rollup else kept[each.name] + 1
    most = max(0, config.get("max_msgs_per_subject", 0)) or saved.messages
    found = (
        saved.messages - expired - finished if saved.has_exact_counts else sum(min(most, it) for it in kept.values())
    )
    return max(0, min(found, saved.messages)), expired
