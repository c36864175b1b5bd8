"""The data that a restore would leave missing: what existing streams have lost, and what only other backups have."""

from __future__ import annotations

import json
import time
from contextlib import suppress
from datetime import datetime

from msgspec.structs import replace

from symphony_doctor.backup.restore.plan import Action, OtherCopy, RestorePlan, Selection, Situation, is_saved_cluster
from symphony_doctor.formats.backup_manifest import BadBackupError, SavedStream
from symphony_doctor.jetstream.server_reports import StreamRecord
from symphony_doctor.sources.backups import Backup, is_fuller, other_backups


def lacks_messages(backup: Backup, saved: SavedStream, live: StreamRecord) -> bool | None:
    """Tell whether a stream has lost saved messages, other than by its retention; ``None`` if counts cannot tell."""
    config = live.config
    added = max(0, live.last - saved.last_seq)
    history = live.config.get("max_msgs_per_subject", 0)
    left = max(0, min(live.messages, saved.last_seq + 1 - live.first))
    gone = max(saved.messages - left, live.first > saved.first_seq)
    if not saved.messages or not saved.meta or _has_expired(backup, saved, "last_ts"):
        return False
    if config.get("retention", "limits") != "limits":
        done = {(each.name, each.created[:19]): each.deliveries - each.pending for each in saved.consumers}
        taken = sum(each.counts[1] - done.get((each.name, each.created[:19]), 0) for each in live.consumers)
        is_certain = bool(live.consumers and saved.fingerprint)
        if gone <= max(0, taken):
            return False
    elif live.messages >= saved.messages + added:
        # a bucket deletes a key by adding a message, which with a history of 1 displaces another
        return None if added and saved.is_bucket and history != 1 else False
    else:
        can_roll_up = config.get("allow_rollup_hdrs") and history != 1
        displaced = added if history > 0 and live.messages >= saved.messages else 0
        is_certain = gone > displaced and not (can_roll_up and added and live.messages)
    if 0 < config.get("max_msgs", 0) <= live.messages or 0 < config.get("max_bytes", 0) <= 2 * live.size:
        is_certain = is_certain and not added
    can_expire = config.get("allow_msg_ttl") or (left and _has_expired(backup, saved, "first_ts"))
    return (is_certain and not can_expire) or None


def _has_expired(backup: Backup, saved: SavedStream, which: str) -> bool:
    """Tell whether the first or the last saved message is beyond ``max_age``."""
    with suppress(BadBackupError, ValueError, LookupError, TypeError):
        if saved.meta and (age := float(saved.config.get("max_age", 0)) / 1e9):
            stored = datetime.fromisoformat(json.loads(backup.read(saved.meta))["state"][which])
            return stored.timestamp() + age <= time.time()
    return False


def with_other_copies(backup: Backup, plan: RestorePlan, situation: Situation, selection: Selection) -> RestorePlan:
    """Add a newer and a fuller copy of each selected stream, if other backups have one that the cluster lacks."""
    steps = {each.saved.key: each for each in plan.streams}
    is_in_use = selection.streams or is_saved_cluster(situation)
    accounts = {each.key for each in plan.accounts}
    found = dict[object, OtherCopy]()
    for other in other_backups(backup):
        is_newer = other.manifest.started_at > backup.manifest.started_at
        for copy in (each for each in other.manifest.streams if each.files and (each.key, is_newer) not in found):
            step = steps.get(copy.key)
            live = situation.streams.get(copy.key)
            if step is None or copy.key in plan.mirrors:
                is_better = not (step or selection.streams) and (not selection.accounts or copy.account in accounts)
            else:
                is_better = 0 < copy.last_seq != step.saved.last_seq if is_newer else is_fuller(copy, step.saved)
            is_lost = is_better and (not live or live.last < copy.last_seq or lacks_messages(other, copy, live))
            if is_lost is not False or (is_better and step and step.action is not Action.KEEP):
                # new nodes are to be as the backup found the old ones, without the streams that were deleted before
                is_due = is_in_use and not (step and step.action.changes and step.saved.messages)
                is_due = backup.is_default if is_newer else is_due
                found[copy.key, is_newer] = OtherCopy(other.folder, copy, is_newer, bool(is_lost and is_due))
    return replace(plan, others=tuple(found.values()))
