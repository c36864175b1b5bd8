"""The data that a restore would leave missing: messages lost from existing streams, and copies in other backups."""

from __future__ import annotations

import json
import time
from contextlib import suppress
from datetime import datetime
from typing import Literal

from msgspec.structs import replace

from symphony_doctor.changes.backup.restore.origins import Key
from symphony_doctor.changes.backup.restore.plan import (
    OtherCopy,
    RestoreAction,
    RestorePlan,
    RestoreSelection,
    RestoreSituation,
    is_saved_cluster,
)
from symphony_doctor.changes.jetstream.server_reports import StreamRecord
from symphony_doctor.formats.backup_manifest import BadBackupError, SavedStream
from symphony_doctor.sources.backups import Backup, has_lost_messages_since, other_backups


def lacks_messages(backup: Backup, saved: SavedStream, live: StreamRecord) -> bool | None:
    """Tell whether a live stream has lost messages that a backup has, other than by its own retention and limits.

    Only counts and sequences are compared. Return ``None`` if they neither prove nor rule out a loss. A queue has a
    loss if more messages are gone than were consumed. Any other stream has one if more are gone than new ones can have
    overwritten. Neither is certain if a size limit or an expiry can explain it.
    """
    has_nothing_to_compare = not saved.messages or not saved.meta
    # if even the last saved message has expired, the stream need not have any of them
    if has_nothing_to_compare or _has_expired(backup, saved, "last_ts"):
        return False
    is_queue = live.config.get("retention", "limits") != "limits"
    if is_queue:
        return _queue_lacks_messages(backup, saved, live)
    return _limits_stream_lacks_messages(backup, saved, live)


def _queue_lacks_messages(backup: Backup, saved: SavedStream, live: StreamRecord) -> bool | None:
    """Tell whether more saved messages are gone from a queue than its consumers have taken; ``None`` if unknown.

    A proof needs the counters of live consumers, and a snapshot during which the queue did not change. Only such a
    snapshot has a fingerprint.
    """
    if _fewest_removed(saved, live) <= _consumed_since_backup(saved, live):
        return False
    if _limits_may_explain_loss(backup, saved, live):
        return None
    is_proven = live.consumers and saved.fingerprint
    return True if is_proven else None


def _limits_stream_lacks_messages(backup: Backup, saved: SavedStream, live: StreamRecord) -> bool | None:
    """Tell whether more saved messages are gone from a stream than new ones can have overwritten; ``None`` if unknown.

    This is for streams with the retention ``limits``, whose consumers remove no messages.
    """
    added = _added_since_backup(saved, live)
    has_every_message = live.messages >= saved.messages + added
    if has_every_message:
        # Deleting a key of a bucket adds a delete marker and keeps the older values, so the count does not show it.
        # Only with a history of 1 does the marker replace the value
        can_hide_deletions = saved.is_bucket and live.config.get("max_msgs_per_subject", 0) != 1
        return None if added and can_hide_deletions else False
    may_be_overwritten = _may_be_overwritten(saved, live, added=added, removed=_fewest_removed(saved, live))
    if _limits_may_explain_loss(backup, saved, live) or may_be_overwritten:
        return None
    return True


def _added_since_backup(saved: SavedStream, live: StreamRecord) -> int:
    """Return how many messages a stream has received since it was saved."""
    return max(0, live.last - saved.last_seq)


def _most_remaining(saved: SavedStream, live: StreamRecord) -> int:
    """Return how many saved messages can still exist at most: those from the live stream's first sequence on."""
    return max(0, min(live.messages, saved.last_seq + 1 - live.first))


def _fewest_removed(saved: SavedStream, live: StreamRecord) -> int:
    """Return how many saved messages are certainly gone from the live stream."""
    removed = max(0, saved.messages - _most_remaining(saved, live))
    is_first_message_gone = live.first > saved.first_seq
    return max(1, removed) if is_first_message_gone else removed


def _limits_may_explain_loss(backup: Backup, saved: SavedStream, live: StreamRecord) -> bool:
    """Tell whether the stream itself can have removed saved messages, to make room for new ones or as they expired."""
    may_be_discarded = _is_near_limit(live) and _added_since_backup(saved, live)
    has_message_ttls = live.config.get("allow_msg_ttl")
    may_have_expired = has_message_ttls or (_most_remaining(saved, live) and _has_expired(backup, saved, "first_ts"))
    return bool(may_be_discarded or may_have_expired)


def _consumed_since_backup(saved: SavedStream, live: StreamRecord) -> int:
    """Return how many messages the consumers of a stream can have acknowledged since it was saved."""
    # the time of creation, cut to whole seconds, distinguishes a consumer from a later one of its name
    acknowledged_before = {}
    for saved_consumer in saved.consumers:
        identity = (saved_consumer.name, saved_consumer.created[:19])
        acknowledged_before[identity] = saved_consumer.deliveries - saved_consumer.pending
    consumed = 0
    for consumer in live.consumers:
        _, deliveries = consumer.counts
        consumed += deliveries - acknowledged_before.get((consumer.name, consumer.created[:19]), 0)
    return max(0, consumed)


def _may_be_overwritten(saved: SavedStream, live: StreamRecord, *, added: int, removed: int) -> bool:
    """Tell whether the ``added`` messages can explain the ``removed`` ones, by a limit per subject or by a rollup."""
    max_per_subject = live.config.get("max_msgs_per_subject", 0)
    can_displace = max_per_subject > 0 and live.messages >= saved.messages
    displaced = added if can_displace else 0
    if removed <= displaced:
        return True
    can_roll_up = live.config.get("allow_rollup_hdrs") and max_per_subject != 1
    return bool(can_roll_up and added and live.messages)


def _is_near_limit(stream: StreamRecord) -> bool:
    """Tell whether a stream has reached its ``max_msgs``, or half of its ``max_bytes``."""
    max_messages: int = stream.config.get("max_msgs", 0)
    max_bytes: int = stream.config.get("max_bytes", 0)
    return 0 < max_messages <= stream.messages or 0 < max_bytes <= 2 * stream.size


def _has_expired(backup: Backup, saved: SavedStream, time_field: Literal["first_ts", "last_ts"]) -> bool:
    """Tell whether the first or the last saved message is older than ``max_age``; false if its time is unreadable."""
    if not saved.meta:
        return False
    with suppress(BadBackupError, ValueError, LookupError, TypeError):
        max_age_seconds = float(saved.config.get("max_age", 0)) / 1e9
        if max_age_seconds:
            state = json.loads(backup.read(saved.meta))["state"]
            stored_at = datetime.fromisoformat(state[time_field])
            return stored_at.timestamp() + max_age_seconds <= time.time()
    return False


def with_other_copies(
    backup: Backup, plan: RestorePlan, situation: RestoreSituation, selection: RestoreSelection
) -> RestorePlan:
    """Return the plan with ``other_copies``: the streams of other backups that have data which ``backup`` lacks.

    The plan offers them to the operator. Each selected stream gets at most two: one from a newer backup, and a fuller
    one from an older backup. A copy is marked ``is_missing`` if the cluster certainly lacks its data and the operator
    presumably wants it. That makes the restore count as incomplete.
    """
    finder = _CopyFinder(backup, plan, situation, selection)
    # the first suitable copy, by stream and by whether its backup is newer than the chosen one
    copies = dict[tuple[Key, bool], OtherCopy]()
    for other in other_backups(backup):
        is_newer = other.manifest.started_at > backup.manifest.started_at
        for copy in other.manifest.streams:
            is_candidate = copy.files and (copy.key, is_newer) not in copies
            if is_candidate and (offer := finder.offer(other, copy, is_newer=is_newer)):
                copies[copy.key, is_newer] = offer
    return replace(plan, other_copies=tuple(copies.values()))


class _CopyFinder:
    """The rules for which streams of other backups are offered beside the plan that restores the chosen backup."""

    def __init__(
        self, backup: Backup, plan: RestorePlan, situation: RestoreSituation, selection: RestoreSelection
    ) -> None:
        self._backup = backup
        self._plan = plan
        self._situation = situation
        self._selection = selection
        self._steps = {step.saved.key: step for step in plan.streams}
        self._accounts = {step.key for step in plan.accounts}
        # on new nodes, data that was deleted before the chosen backup is wanted only if --stream names it
        self._wants_older_data = bool(selection.streams) or is_saved_cluster(situation)

    def offer(self, other: Backup, copy: SavedStream, *, is_newer: bool) -> OtherCopy | None:
        """Return the offer of a stream from an ``other`` backup; ``None`` if the operator would gain nothing by it."""
        if not self._is_better(copy, is_newer=is_newer):
            return None
        step = self._steps.get(copy.key)
        # ``None`` means unknown; such a copy is offered, but does not count as missing
        is_lost = _cluster_lacks(other, copy, self._situation)
        stays_unchanged = step is None or step.action is RestoreAction.KEEP
        if is_lost is False and stays_unchanged:
            # the cluster has the copy's data, and the restore does not remove it
            return None
        is_missing = bool(is_lost) and self._is_wanted(copy, is_newer=is_newer)
        return OtherCopy(other.folder, copy, is_newer, is_missing=is_missing)

    def _is_better(self, copy: SavedStream, *, is_newer: bool) -> bool:
        """Tell whether a stream of another backup is selected, and has data that the chosen backup lacks."""
        step = self._steps.get(copy.key)
        if step is None:
            # the plan lacks this stream, so any copy is better if the selection covers it
            is_account_selected = not self._selection.accounts or copy.account in self._accounts
            return is_account_selected and not self._selection.streams
        # a mirror that the plan rebuilds is filled again from its restored origin
        if copy.key in self._plan.mirrors:
            return False
        if is_newer:
            return copy.last_seq > 0 and copy.last_seq != step.saved.last_seq
        return has_lost_messages_since(copy, step.saved)

    def _is_wanted(self, copy: SavedStream, *, is_newer: bool) -> bool:
        """Tell whether the operator presumably wants the data of a stream from another backup.

        An operator who has named a backup does not want the data after it. Older data is wanted only for a stream
        that gets no messages from the chosen backup.
        """
        if is_newer:
            return self._backup.is_default
        step = self._steps.get(copy.key)
        gets_messages = step is not None and step.action.changes and step.saved.messages
        return self._wants_older_data and not gets_messages


def _cluster_lacks(backup: Backup, saved: SavedStream, situation: RestoreSituation) -> bool | None:
    """Tell whether the cluster lacks a saved stream or some of its messages; ``None`` if that is unknown."""
    live = situation.streams.get(saved.key)
    if live is None or live.last < saved.last_seq:
        return True
    return lacks_messages(backup, saved, live)
