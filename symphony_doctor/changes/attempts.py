"""The journal's record of remedies that `fix` has applied, and whose findings have stayed."""

from __future__ import annotations

import secrets
import time
from pathlib import Path
from typing import Final

from msgspec.structs import replace

from symphony_doctor.changes.journal import INEFFECTIVE, Journal
from symphony_doctor.errors import InputError
from symphony_doctor.model.timeline import DAY

ACTION: Final = "remedy.result"


def record_ineffective(journal: Journal, finding_id: str, title: str, key: str) -> None:
    """Write that the remedy with a ``title`` and an ``attempt_key`` did not help. Raises ``JournalError``."""
    record = journal.step(f"result-{secrets.token_hex(3)}", ACTION, title, attempt=key)
    journal.append(replace(record.entry(INEFFECTIVE, f"{finding_id} has stayed"), finding=finding_id))


def read_ineffective(directory: Path) -> dict[str, dict[str, str]]:
    """Return the times of the last day's attempts, by finding and key. An unreadable journal has none."""
    try:
        entries = Journal(directory, lambda _: ()).entries(containing=ACTION.encode())
    except InputError:
        return {}
    since = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(time.time() - DAY))
    times: dict[str, dict[str, str]] = {}
    for entry in entries:
        if entry.action == ACTION and entry.at >= since:
            times.setdefault(entry.finding, {})[entry.parameters.get("attempt", "")] = entry.at
    return times
