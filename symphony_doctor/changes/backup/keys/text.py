"""The differences of keys, and the result of their restore, as text and as JSON. Values are never shown."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from typing import Any, Final

from symphony_doctor.changes.backup.keys.comparison import BucketComparison, ComparedKey
from symphony_doctor.model.lookup import by_key
from symphony_doctor.model.words import first_few, plural
from symphony_doctor.sources.backups import Backup

_MAX_NAMES: Final = 8


def reason_lines(pairs: Iterable[tuple[str, str]]) -> Iterator[str]:
    """Group pairs of a name and a reason, and yield a line for each reason that is not empty."""
    names_by_reason = by_key((reason, name) for name, reason in pairs)
    for reason, names in names_by_reason.items():
        if reason:
            yield f"  {reason} ({len(names):,}): {first_few(names, _MAX_NAMES)}"


def _planned_action(comparison: BucketComparison, key: ComparedKey) -> str:
    """Return the heading under which a plan lists a key, such as ``Write back each deleted key``, or its error."""
    if key.error:
        return key.error
    if key.state == "unknown":
        return "Not compared"

    if not key.is_wanted or comparison.error:
        verb = "Keep"
    elif key.state == "changed":
        verb = "Overwrite"
    else:
        verb = "Write back"
    return f"{verb} each {key.state} {_noun_in_plan(key)}"


def _noun_in_plan(key: ComparedKey) -> str:
    """Return what a plan calls an entry of a bucket: a key, an object or a link. Only the last two have ``info``."""
    if not key.info:
        return "key"
    is_link = key.info.options and key.info.options.get("link")
    return "link, not its target" if is_link else "object"


def plan_lines(backup: Backup, buckets: Sequence[BucketComparison], *, is_diff: bool) -> Iterator[str]:
    """Yield the plan of a restore of single keys: what happens to the keys of each bucket, and then general notes.

    With ``is_diff``, every key that differs from the backup is listed with its state instead.
    """
    yield f"Backup {backup.folder}, started {backup.manifest.started_at:%Y-%m-%d %H:%M} UTC"
    unchanged_count = 0
    pending: list[ComparedKey] = []
    for comparison in buckets:
        yield from _bucket_lines(comparison, is_diff=is_diff)
        unchanged_count += _count_unchanged(comparison)
        pending += comparison.pending
    if unchanged_count:
        yield f"Unchanged since the backup: {unchanged_count:,}."
    if pending:
        yield "Each gets a new revision. This includes what a client removed on purpose."
    # only an object has ``info``
    if any(key.info and key.state == "changed" for key in pending):
        yield "The content of an overwritten object stays in its bucket, and takes room."


def _count_unchanged(comparison: BucketComparison) -> int:
    """Return how many of the selected keys of the backup are still the same in the live bucket.

    ``matched`` counts the selected keys of the backup, and ``keys`` lists the keys that differ. That list also has
    the keys that were added after the backup. They have no sequence in the backup, and are not subtracted.
    """
    differing_count = sum(1 for key in comparison.keys if key.sequence)
    return comparison.matched - differing_count


def _bucket_lines(comparison: BucketComparison, *, is_diff: bool) -> Iterator[str]:
    """Yield a bucket's part of a diff or of a plan; nothing if it has no difference, error or advice."""
    if not (comparison.keys or comparison.error or comparison.advice):
        return
    bucket = comparison.bucket
    yield f"{comparison.label}: {comparison.error}"
    if is_diff:
        yield from sorted(f"  {key.state}: {bucket.name(key.subject)} {key.error}" for key in comparison.keys)
    else:
        yield from reason_lines((bucket.name(key.subject), _planned_action(comparison, key)) for key in comparison.keys)
    for line in comparison.advice:
        yield f"  {line}"


def result_lines(buckets: Sequence[BucketComparison], undo: str, *, is_complete: bool) -> Iterator[str]:
    """Yield the result of a restore of single keys: the failures, how to undo it, and how much was restored.

    ``undo`` is the command that takes the restore back. It is empty if the restore did not try to write anything.
    """
    was_tried = bool(undo)
    if was_tried:
        yield from _failure_lines(buckets)
    restored = _count_restored(buckets)
    if restored:
        yield "To undo this, run:"
        yield f"  {undo}"
    counts = " and ".join(plural(count, noun) for noun, count in sorted(restored.items()))
    warning = "" if is_complete else " The restore is incomplete."
    yield f"Restored {counts or 'nothing'}.{warning}"


def _failure_lines(buckets: Sequence[BucketComparison]) -> Iterator[str]:
    """Yield the error of each bucket that was not fully restored, followed by the errors of its single keys."""
    for comparison in buckets:
        if comparison.has_errors:
            yield f"Not restored in {comparison.label}: {comparison.error}"
            yield from reason_lines((comparison.bucket.name(key.subject), key.error) for key in comparison.keys)


def _count_restored(buckets: Sequence[BucketComparison]) -> Counter[str]:
    """Count the restored entries of all buckets under the nouns "key" and "object". Only an object has ``info``."""
    restored = Counter[str]()
    for comparison in buckets:
        for key in comparison.keys:
            if key.is_restored:
                noun = "object" if key.info else "key"
                restored[noun] += 1
    return restored


def document(backup: Backup, buckets: Sequence[BucketComparison], plan_id: str) -> dict[str, Any]:
    """Return the differences and the result for ``--json``. ``plan_id`` is empty unless a restore was applied."""
    return {
        "backup": str(backup.folder),
        "started_at": backup.manifest.started_at.isoformat(),
        "applied": bool(plan_id),
        "plan": plan_id or None,
        "buckets": [_bucket_document(comparison) for comparison in buckets],
    }


def _bucket_document(comparison: BucketComparison) -> dict[str, Any]:
    """Return a bucket with its differing keys, for ``--json``."""
    return {
        "account": comparison.saved.account,
        "name": comparison.saved.name,
        "error": comparison.error or None,
        "keys": [_key_document(comparison, key) for key in comparison.keys],
    }


def _key_document(comparison: BucketComparison, key: ComparedKey) -> dict[str, Any]:
    """Return the state of a key and the result of its restore, for ``--json``."""
    return {
        "name": comparison.bucket.name(key.subject),
        "state": key.state,
        "saved_revision": key.sequence or None,
        "revision": key.revision or None,
        "planned": key.is_wanted,
        "restored": key.is_restored,
        "error": key.error or None,
    }
