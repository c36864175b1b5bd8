"""The journal's record of remedies that `fix` has applied in vain, or that have made things worse."""

from __future__ import annotations

import secrets
import time
from pathlib import Path
from typing import Final

from msgspec.structs import replace

from symphony_doctor.changes.session.journal import HARMFUL, INEFFECTIVE, Journal
from symphony_doctor.common.errors import InputError
from symphony_doctor.model.plan import ANY_FINDING
from symphony_doctor.model.timeline import DAY

ACTION: Final = "remedy.result"


def record_attempt(journal: Journal, finding_id: str, title: str, key: str, *, is_harmful: bool = False) -> None:
    """Write to the journal that a remedy did not remove its finding, or did harm. Raises ``JournalError``.

    ``title`` is that of the remedy, and ``key`` is its ``attempt_key``.
    """
    record = journal.step(f"result-{secrets.token_hex(3)}", ACTION, title, attempt=key)
    if is_harmful:
        entry = record.entry(HARMFUL, "`fix` does not repeat it")
    else:
        entry = record.entry(INEFFECTIVE, f"{finding_id} has stayed")
    journal.append(replace(entry, finding=finding_id))


def read_ineffective(directory: Path) -> dict[str, dict[str, str]]:
    """Return when remedies were applied in vain during the last day, by the finding's ID and the ``attempt_key``.

    Harmful remedies are under ``ANY_FINDING``, and do not expire: another finding can propose the same steps.
    ``directory`` is that of the journal. If the journal cannot be read, the result is empty.
    """
    try:
        entries = Journal(directory, leaks=lambda _: ()).entries(containing=ACTION.encode())
    except InputError:
        return {}
    # times in this format can be compared as text
    one_day_ago = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(time.time() - DAY))
    times_by_finding: dict[str, dict[str, str]] = {}
    for entry in entries:
        is_harmful = entry.phase == HARMFUL
        if entry.action == ACTION and (is_harmful or entry.at >= one_day_ago):
            finding_id = ANY_FINDING if is_harmful else entry.finding
            attempt_key = entry.parameters.get("attempt", "")
            times_by_finding.setdefault(finding_id, {})[attempt_key] = entry.at
    return times_by_finding
