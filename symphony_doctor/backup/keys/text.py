"""The differences of keys, and the result of their restore, as text and as JSON. Neither has a value."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from typing import Any, Final

from symphony_doctor.backup.keys.comparison import Comparison, Key
from symphony_doctor.model.lookup import by_key
from symphony_doctor.model.words import first_few, plural
from symphony_doctor.sources.backups import Backup

_FEW: Final = 8


def reason_lines(pairs: Iterable[tuple[str, str]]) -> Iterator[str]:
    """Yield a line for each reason, with the names that share it."""
    groups = by_key((reason, name) for name, reason in pairs)
    return (f"  {reason} ({len(names):,}): {first_few(names, _FEW)}" for reason, names in groups.items() if reason)


def _planned(found: Comparison, key: Key) -> str:
    what = "key" if not key.info else "link, not its target" if (key.info.options or {}).get("link") else "object"
    verb = "Keep" if not key.is_wanted or found.error else "Overwrite" if key.state == "changed" else "Write back"
    return key.error or ("Not compared" if key.state == "unknown" else f"{verb} each {key.state} {what}")


def plan_lines(backup: Backup, buckets: Sequence[Comparison], *, is_diff: bool) -> Iterator[str]:
    """Yield every difference, or what a restore does with each kind."""
    yield f"Backup {backup.folder}, started {backup.manifest.started_at:%Y-%m-%d %H:%M} UTC"
    for found in (each for each in buckets if each.keys or each.error or each.advice):
        yield f"{found.label}: {found.error}"
        if is_diff:
            yield from sorted(f"  {it.state}: {found.bucket.name(it.subject)} {it.error}" for it in found.keys)
        else:
            yield from reason_lines((found.bucket.name(it.subject), _planned(found, it)) for it in found.keys)
        yield from (f"  {each}" for each in found.advice)
    same = sum(each.matched - sum(bool(key.sequence) for key in each.keys) for each in buckets)
    yield from [f"Unchanged since the backup: {same:,}."] if same else ()
    if any(each.pending for each in buckets):
        yield "Each gets a new revision. This includes what a client removed on purpose."
    if any(key.info and key.state == "changed" for each in buckets for key in each.pending):
        yield "The content of an overwritten object stays in its bucket, and takes room."


def result_lines(buckets: Sequence[Comparison], undo: str, *, is_complete: bool) -> Iterator[str]:
    """Yield the result of a restore. ``undo`` is the command that takes it back; empty if nothing was tried."""
    for found in (each for each in buckets if undo and (each.error or any(key.error for key in each.keys))):
        yield f"Not restored in {found.label}: {found.error}"
        yield from reason_lines((found.bucket.name(each.subject), each.error) for each in found.keys)
    nouns = ["object" if key.info else "key" for each in buckets for key in each.keys if key.is_restored]
    yield from ("To take it back, run:", f"  {undo}") if nouns else ()
    counts = " and ".join(plural(nouns.count(each), each) for each in sorted({*nouns}))
    yield f"Restored {counts or 'nothing'}.{'' if is_complete else ' The restore is incomplete.'}"


def document(backup: Backup, buckets: Sequence[Comparison], plan: str) -> dict[str, Any]:
    """Return the differences and the result for ``--json``."""

    def of_key(found: Comparison, key: Key) -> dict[str, Any]:
        revisions = {"saved_revision": key.sequence or None, "revision": key.revision or None}
        result = {"planned": key.is_wanted, "restored": key.is_restored, "error": key.error or None}
        return {"name": found.bucket.name(key.subject), "state": key.state, **revisions, **result}

    def of_bucket(found: Comparison) -> dict[str, Any]:
        keys = [of_key(found, each) for each in found.keys]
        return {"account": found.saved.account, "name": found.saved.name, "error": found.error or None, "keys": keys}

    head = {"backup": str(backup.folder), "started_at": backup.manifest.started_at.isoformat()}
    return {**head, "applied": bool(plan), "plan": plan or None, "buckets": [*map(of_bucket, buckets)]}
