"""Texts and JSON documents of ``backup save``, ``backup list``, ``backup inspect`` and ``backup verify``."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Mapping
from pathlib import Path
from typing import Any, Final

import msgspec

from symphony_doctor.backup.save.plan import NO_ACCESS, SavePlan
from symphony_doctor.backup.saved_gaps import Gaps, gap_warning
from symphony_doctor.formats.backup_manifest import Manifest, Omission, SavedStream
from symphony_doctor.formats.printable import one_line
from symphony_doctor.model.sizes import size_words
from symphony_doctor.model.words import cut_middle, first_few, plural, wrap
from symphony_doctor.sources.backups import Backup, Listed

_MAX_LISTED: Final = 8
_WIDTH: Final = 79


def names_of(manifest: Manifest) -> dict[str, str]:
    """Return the name of each account by its public key."""
    return {each.id: each.name for each in manifest.accounts}


def plan_lines(plan: SavePlan, directory: Path, free: int, names: Mapping[str, str]) -> Iterator[str]:
    """Yield what a backup will do."""
    streams = plan.streams
    size = size_words(sum(each.size for each in streams))
    yield f"Back up {plural(len(streams), 'stream')} ({size}) to {directory}"
    if unchanged := sum(not each.space for each in streams):
        yield f"  Saved before, and probably unchanged: {plural(unchanged, 'stream')}"
    yield f"  Space: about {size_words(plan.space)} needed, {size_words(free)} available"
    if plan.missing:
        yield "  The backup will be incomplete:"
        yield from (f"  {line}" for line in missing_lines(plan.missing, names))


def missing_lines(missing: Iterable[Omission], names: Mapping[str, str]) -> Iterator[str]:
    """Yield the parts that a backup lacks, with the reasons."""
    every = list(missing)
    if locked := [one_line(names.get(each.account) or each.account) for each in every if each.reason == NO_ACCESS]:
        yield f"  No credentials for {plural(len(locked), 'account')}: {first_few(locked, 3)}"
        yield "  Use --lasting-keys, --temporary-keys, or --repair-creds FILE for each"
    others = [each for each in every if each.reason != NO_ACCESS]
    for each in others[:_MAX_LISTED]:
        account = f"account {names.get(each.account) or each.account}"
        what = f"Stream {each.stream} of {account}" if each.stream else f"The {account}"
        yield from _wrapped(one_line(f"{what}: {each.reason}"), "  ")
    if len(others) > _MAX_LISTED:
        yield f"  and {len(others) - _MAX_LISTED} more"


def plan_document(plan: SavePlan, directory: Path, free: int, *, lasts: bool) -> dict[str, Any]:
    """Return the plan for ``--dry-run --json``."""
    return {
        "dry_run": True,
        "directory": str(directory),
        "whole": not plan.missing,
        "accounts": len(plan.accounts),
        "streams": len(plan.streams),
        "bytes_needed": plan.space,
        "bytes_available": free,
        "temporary_keys": [each for each in plan.temporary_keys if each not in plan.unchanged and not lasts],
        "lasting_keys": list(plan.temporary_keys if lasts else ()),
        "missing": msgspec.to_builtins(plan.missing),
        "warnings": list(plan.warnings),
    }


def summary(backup: Backup) -> dict[str, Any]:
    """Return the keys that all documents about a backup have."""
    manifest = backup.manifest
    return {
        "path": str(backup.folder),
        "whole": manifest.is_whole,
        "started_at": msgspec.to_builtins(manifest.started_at),
        "accounts": len(manifest.accounts),
        "streams": len(manifest.streams),
        "linked": sum(each.is_linked for each in manifest.streams),
        "messages": sum(each.messages for each in manifest.streams if each.files),
        "bytes": sum(each.size for each in manifest.files()),
        "has_identity": manifest.identity is not None,
        "missing": msgspec.to_builtins(manifest.missing),
        "warnings": list(manifest.warnings),
    }


def _totals(backup: Backup) -> str:
    found = summary(backup)
    counts = (
        f"{found[f'{word}s']:,} {word}{'s' * (found[f'{word}s'] != 1)}" for word in ("account", "stream", "message")
    )
    return f"{', '.join(counts)}, {size_words(found['bytes'])}"


def _wrapped(text: str, indent: str = "") -> list[str]:
    return wrap(text, _WIDTH, indent, f"{indent}  ")


def warning_lines(warnings: Iterable[str]) -> Iterator[str]:
    """Yield the lines of warnings."""
    for each in warnings:
        yield from _wrapped(f"Warning: {one_line(each)}")


def _gaps(manifest: Manifest) -> Iterator[str]:
    yield from warning_lines(manifest.warnings)
    if manifest.missing:
        yield "Missing from the backup:"
        yield from missing_lines(manifest.missing, names_of(manifest))


def saved_lines(backup: Backup, removal_lines: Iterable[str]) -> Iterator[str]:
    """Yield the result of a backup, with the verdict last."""
    linked = sum(each.is_linked for each in backup.manifest.streams)
    yield f"Saved {_totals(backup)}"
    if linked:
        yield f"Unchanged and linked from an earlier backup: {plural(linked, 'stream')}"
    yield from removal_lines
    yield from _gaps(backup.manifest)
    yield f"The backup is {'complete' if backup.manifest.is_whole else 'INCOMPLETE'}: {backup.folder}"


def contents_lines(backup: Backup, others: Iterable[Path], *, is_detailed: bool) -> Iterator[str]:
    """Yield the contents of a backup: its accounts, or with ``is_detailed`` its streams."""
    manifest = backup.manifest
    names = names_of(backup.manifest)
    by_account = defaultdict(list)
    for each in manifest.streams:
        by_account[names[each.account] or each.account, each.account].append(each)
    yield _row("ACCOUNT / STREAM", "MESSAGES", "LAST SEQ", "CONSUMERS", "SIZE")
    for (name, _), streams in sorted(by_account.items()):
        yield _streams_row(f"{cut_middle(one_line(name), 20)} ({plural(len(streams), 'stream')})", streams, "")
        for each in (each for each in streams if each.files and is_detailed):
            yield _streams_row(f"  {one_line(each.name)}", [each], f"{each.last_seq:,}")
        if is_detailed and (mirrors := sum(not each.files for each in streams)):
            yield f"  and the configuration of {plural(mirrors, 'mirror')} in memory"
    yield ""
    yield f"Backup:    {backup.folder}"
    yield f"Started:   {manifest.started_at:%Y-%m-%d %H:%M:%S %Z}"
    nodes = first_few((f"{each.name} {each.version}".strip() for each in manifest.nodes), 5)
    yield "Cluster:   " + one_line(f"{manifest.cluster or 'standalone'} ({nodes})")
    yield f"Contents:  {_totals(backup)}"
    identity = manifest.identity
    keys = identity and (plural(len(identity.recipients), "recipient") if identity.recipients else "a passphrase")
    yield f"Identity:  {f'encrypted to {keys}' if keys else 'not included'}"
    if more := [each.name for each in others]:
        yield f"Others:    {first_few(more, 3)}"
    yield "Streams are consistent one by one, not with each other."
    yield from _gaps(manifest)
    yield f"The backup is {'complete' if manifest.is_whole else 'INCOMPLETE'}."


def _streams_row(name: str, streams: list[SavedStream], last: str) -> str:
    saved = [each for each in streams if each.files]
    size = size_words(sum(file.size for each in saved for file in each.files), is_short=True)
    consumers = sum(len(each.consumers) for each in streams)
    return _row(name, f"{sum(each.messages for each in saved):,}", last, f"{consumers:,}", size)


def _row(name: str, messages: str, last: str, consumers: str, size: str) -> str:
    return f"{name:<34} {messages:>11} {last:>11} {consumers:>9} {size:>10}"


def reasons_document(reasons: Mapping[tuple[str, str], str]) -> list[dict[str, str]]:
    """Return streams with a reason each, for ``--json``."""
    return [{"account": account, "name": name, "reason": why} for (account, name), why in sorted(reasons.items())]


def verified_lines(backup: Backup, damaged: Mapping[str, str], gaps: Gaps) -> Iterator[str]:
    """Yield the result of the verification of the digests."""
    manifest = backup.manifest
    yield f"{backup.folder}: {_totals(backup)}"
    yield from _gaps(manifest)
    names = names_of(manifest)
    listed = {(part.account, part.stream) for part in manifest.missing}
    for account, stream in sorted(gaps.keys() - listed):
        yield from _wrapped(one_line(gap_warning(f"{names[account] or account}/{stream}", gaps[account, stream])))
    yield from (f"  {path}: {why}" for path, why in damaged.items())
    count = plural(sum(1 for _ in manifest.files()), "file")
    if damaged:
        yield f"The backup is DAMAGED: {len(damaged)} of {count} differ from the manifest."
    elif gaps and manifest.is_whole:
        yield f"The digests of {count} match, but the backup lacks data. Save a new one."
    else:
        yield f"The digests of {count} match{'' if manifest.is_whole else ', but the backup is INCOMPLETE'}."


def row_of(listed: Listed, accounts: Collection[str], streams: Collection[str]) -> dict[str, Any]:
    """Describe a folder, and count the selected streams. Of their files, only the sizes are compared."""
    row: dict[str, Any] = {"path": str(listed.folder), "started_at": f"{listed.started_at:%Y-%m-%dT%H:%M:%SZ}"}
    row |= {"state": listed.state, "reason": listed.reason}
    if listed.backup is None:
        return row | dict.fromkeys(("streams", "messages", "bytes", "has_identity"))
    manifest = listed.backup.manifest
    names = names_of(listed.backup.manifest)
    owned = (each for each in manifest.streams if not accounts or {each.account, names[each.account]} & {*accounts})
    chosen = [each for each in owned if not streams or each.name in streams]
    files = [file for each in chosen for file in each.files] if accounts or streams else [*manifest.files()]
    if flawed := next((each for each in files if not listed.backup.has(each)), None):
        row |= {"state": "damaged", "reason": f"{listed.folder / flawed.path} is unreadable or has another size"}
    row |= {"streams": len(chosen), "messages": sum(each.messages for each in chosen if each.files)}
    return row | {"bytes": sum(each.size for each in files), "has_identity": manifest.identity is not None}


def list_lines(rows: Collection[dict[str, Any]]) -> Iterator[str]:
    """Yield the table, and why backups are damaged."""
    line = "{:<30} {:<10} {:>7} {:>15} {:>10}".format
    yield line("BACKUP (UTC)", "STATE", "STREAMS", "MESSAGES", "SIZE")
    for row in rows:
        counts = row["streams"] and (row["streams"], f"{row['messages']:,}", size_words(row["bytes"], is_short=True))
        yield line(Path(row["path"]).name, row["state"], *(counts or "---"))
    yield from (f"Warning: {one_line(row['reason'])}" for row in rows if row["state"] == "damaged")
    if not any(row["streams"] for row in rows):
        yield "No backup has such a stream. The stream of a bucket is KV_NAME or OBJ_NAME."
