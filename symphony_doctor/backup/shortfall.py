"""The comparison of a loaded stream with its backup."""

from __future__ import annotations

from typing import Final

from symphony_doctor.formats.backup_manifest import SavedStream
from symphony_doctor.jetstream.errors import RequestFailed
from symphony_doctor.jetstream.responses import StreamInfo
from symphony_doctor.sources.backups import Backup

_EXPIRING: Final = ("max_age", "allow_msg_ttl", "allow_msg_schedules")


async def require_messages(saved: SavedStream, _backup: Backup, loaded: StreamInfo) -> list[str]:
    """Return notes on the messages that a stream, of any name, rightly lacks. Raises ``RequestFailed`` for others."""
    if saved.method == "definition":
        return []
    messages, last = loaded.state.messages, loaded.state.last_seq
    can_shrink = not saved.fingerprint or any(saved.config.get(key) for key in _EXPIRING)
    # the archive of a queue can have acknowledgements that its counts do not reflect yet
    can_shrink = can_shrink or saved.config.get("retention", "limits") != "limits"
    if last < saved.last_seq or (last == saved.last_seq and messages != saved.messages and not can_shrink):
        raise RequestFailed(
            f"the archive has {messages:,} messages up to sequence {last:,}; "
            f"the manifest lists {saved.messages:,} up to {saved.last_seq:,}"
        )
    return []
