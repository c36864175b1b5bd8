"""Texts and JSON documents of ``backup save``, ``backup list``, ``backup inspect`` and ``backup verify``."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Mapping
from pathlib import Path
from typing import Any, Final

import msgspec

from symphony_doctor.changes.backup.save.plan import NO_ACCESS, SavePlan
from symphony_doctor.changes.backup.saved_gaps import Gaps, gap_warning
from symphony_doctor.formats.backup_manifest import BackupManifest, Omission, SavedFile, SavedIdentity, SavedStream
from symphony_doctor.formats.printable import one_line
from symphony_doctor.model.sizes import format_size
from symphony_doctor.model.words import cut_middle, first_few, plural, wrap
from symphony_doctor.sources.backups import Backup, ListedBackup

_MAX_LISTED: Final = 8
_WIDTH: Final = 79


def names_of(manifest: BackupManifest) -> dict[str, str]:
    """Return the name of each account by its public key."""
    return {account.id: account.name for account in manifest.accounts}


def plan_lines(plan: SavePlan, directory: Path, free_bytes: int, account_names: Mapping[str, str]) -> Iterator[str]:
    """Yield the plan of a backup: its streams, the space that it needs, and the parts that it will lack."""
    streams = plan.streams
    size = format_size(sum(stream.size for stream in streams))
    yield f"Back up {plural(len(streams), 'stream')} ({size}) to {directory}"
    if unchanged := sum(1 for stream in streams if stream.space == 0):
        yield f"  Saved before, and probably unchanged: {plural(unchanged, 'stream')}"
    yield f"  Space: about {format_size(plan.space)} needed, {format_size(free_bytes)} available"
    if plan.missing:
        yield "  The backup will be incomplete:"
        yield from (f"  {line}" for line in missing_lines(plan.missing, account_names))


def missing_lines(missing: Iterable[Omission], account_names: Mapping[str, str]) -> Iterator[str]:
    """Yield the accounts and streams that a backup lacks, with the reasons. ``account_names`` is by public key."""
    accounts_without_credentials = []
    others = []
    for omission in missing:
        if omission.reason == NO_ACCESS:
            accounts_without_credentials.append(one_line(account_names.get(omission.account) or omission.account))
        else:
            others.append(omission)
    if accounts_without_credentials:
        account_count = plural(len(accounts_without_credentials), "account")
        yield f"  No credentials for {account_count}: {first_few(accounts_without_credentials, 3)}"
        yield "  Use --lasting-keys, --temporary-keys, or --repair-creds FILE for each"
    yield from _omission_lines(others, account_names)


def _omission_lines(omissions: list[Omission], account_names: Mapping[str, str]) -> Iterator[str]:
    """Yield the first accounts and streams that a backup lacks, each with its reason, and the number of the rest."""
    for omission in omissions[:_MAX_LISTED]:
        account = f"account {account_names.get(omission.account) or omission.account}"
        part = f"Stream {omission.stream} of {account}" if omission.stream else f"The {account}"
        yield from _wrapped(one_line(f"{part}: {omission.reason}"), "  ")
    if len(omissions) > _MAX_LISTED:
        yield f"  and {len(omissions) - _MAX_LISTED} more"


def plan_document(plan: SavePlan, directory: Path, free_bytes: int, *, has_lasting_keys: bool) -> dict[str, Any]:
    """Return the plan of a backup as the document of ``backup save --dry-run --json``.

    ``plan.temporary_keys`` lists the accounts that need a signing key for the login. With ``has_lasting_keys``
    (``--lasting-keys``), all of them get a key that stays. Otherwise, only those with changed streams get a
    temporary one.
    """
    temporary_keys = []
    lasting_keys = []
    if has_lasting_keys:
        lasting_keys = list(plan.temporary_keys)
    else:
        temporary_keys = [account for account in plan.temporary_keys if account not in plan.unchanged]
    return {
        "dry_run": True,
        "directory": str(directory),
        "whole": not plan.missing,
        "accounts": len(plan.accounts),
        "streams": len(plan.streams),
        "bytes_needed": plan.space,
        "bytes_available": free_bytes,
        "temporary_keys": temporary_keys,
        "lasting_keys": lasting_keys,
        "missing": msgspec.to_builtins(plan.missing),
        "warnings": list(plan.warnings),
    }


def summary(backup: Backup) -> dict[str, Any]:
    """Return the fields that all JSON documents about a backup have."""
    manifest = backup.manifest
    return {
        "path": str(backup.folder),
        "whole": manifest.is_whole,
        "started_at": msgspec.to_builtins(manifest.started_at),
        "accounts": len(manifest.accounts),
        "streams": len(manifest.streams),
        "linked": sum(1 for stream in manifest.streams if stream.is_linked),
        "messages": sum(stream.messages for stream in manifest.streams if stream.files),
        "bytes": sum(file.size for file in manifest.files()),
        "has_identity": manifest.identity is not None,
        "missing": msgspec.to_builtins(manifest.missing),
        "warnings": list(manifest.warnings),
    }


def _totals(backup: Backup) -> str:
    """Return the numbers of a backup's accounts, streams and messages, and its size, in one line."""
    totals = summary(backup)
    parts = []
    for singular, plural_noun in (("account", "accounts"), ("stream", "streams"), ("message", "messages")):
        count = totals[plural_noun]
        noun = singular if count == 1 else plural_noun
        parts.append(f"{count:,} {noun}")
    parts.append(format_size(totals["bytes"]))
    return ", ".join(parts)


def _wrapped(text: str, indent: str = "") -> list[str]:
    """Break a text into indented lines. Those after the first get two more spaces."""
    return wrap(text, _WIDTH, indent, f"{indent}  ")


def warning_lines(warnings: Iterable[str]) -> Iterator[str]:
    """Yield the lines of warnings."""
    for warning in warnings:
        yield from _wrapped(f"Warning: {one_line(warning)}")


def _warning_and_missing_lines(manifest: BackupManifest) -> Iterator[str]:
    """Yield the warnings of a backup, and the parts that it lacks."""
    yield from warning_lines(manifest.warnings)
    if manifest.missing:
        yield "Missing from the backup:"
        yield from missing_lines(manifest.missing, names_of(manifest))


def saved_lines(backup: Backup, removal_lines: Iterable[str]) -> Iterator[str]:
    """Yield the result of a backup, with the verdict last.

    ``removal_lines`` report the old backups that were removed.
    """
    linked = sum(1 for stream in backup.manifest.streams if stream.is_linked)
    yield f"Saved {_totals(backup)}"
    if linked:
        yield f"Unchanged and linked from an earlier backup: {plural(linked, 'stream')}"
    yield from removal_lines
    yield from _warning_and_missing_lines(backup.manifest)
    verdict = "complete" if backup.manifest.is_whole else "INCOMPLETE"
    yield f"The backup is {verdict}: {backup.folder}"


def contents_lines(backup: Backup, others: Iterable[Path], *, is_detailed: bool) -> Iterator[str]:
    """Yield the report of ``backup inspect``. ``others`` are the folders of the other backups in the directory."""
    manifest = backup.manifest
    yield from _contents_table(manifest, is_detailed=is_detailed)
    yield ""
    yield f"Backup:    {backup.folder}"
    yield f"Started:   {manifest.started_at:%Y-%m-%d %H:%M:%S %Z}"
    nodes = first_few((f"{node.name} {node.version}".strip() for node in manifest.nodes), 5)
    yield "Cluster:   " + one_line(f"{manifest.cluster or 'standalone'} ({nodes})")
    yield f"Contents:  {_totals(backup)}"
    yield f"Identity:  {_describe_identity(manifest.identity)}"
    if other_names := [folder.name for folder in others]:
        yield f"Others:    {first_few(other_names, 3)}"
    yield "Streams are consistent one by one, not with each other."
    yield from _warning_and_missing_lines(manifest)
    verdict = "complete" if manifest.is_whole else "INCOMPLETE"
    yield f"The backup is {verdict}."


def _describe_identity(identity: SavedIdentity | None) -> str:
    """Describe whether a backup includes the nodes' secrets, and how they are encrypted."""
    if identity is None:
        return "not included"
    if identity.recipients:
        return f"encrypted to {plural(len(identity.recipients), 'recipient')}"
    return "encrypted to a passphrase"


def _contents_table(manifest: BackupManifest, *, is_detailed: bool) -> Iterator[str]:
    """Yield a table with a row for each account, and with ``is_detailed`` for each of its streams."""
    account_names = names_of(manifest)
    streams_by_account = defaultdict(list)
    for stream in manifest.streams:
        account_name = account_names[stream.account] or stream.account
        streams_by_account[account_name, stream.account].append(stream)
    yield _row("ACCOUNT / STREAM", "MESSAGES", "LAST SEQ", "CONSUMERS", "SIZE")
    for (account_name, _), streams in sorted(streams_by_account.items()):
        label = f"{cut_middle(one_line(account_name), 20)} ({plural(len(streams), 'stream')})"
        yield _streams_row(label, streams, last_seq="")
        if is_detailed:
            yield from _rows_of_each_stream(streams)


def _rows_of_each_stream(streams: list[SavedStream]) -> Iterator[str]:
    """Yield a table row for each stream that was saved with files, and then one line that counts the others.

    Only a mirror in memory is saved without files: the backup has just its configuration.
    """
    for stream in streams:
        if stream.files:
            yield _streams_row(f"  {one_line(stream.name)}", [stream], last_seq=f"{stream.last_seq:,}")
    if mirrors := [stream for stream in streams if not stream.files]:
        yield f"  and the configuration of {plural(len(mirrors), 'mirror')} in memory"


def _streams_row(name: str, streams: list[SavedStream], last_seq: str) -> str:
    """Return a table row with the totals of some streams. Only messages that were saved count."""
    messages = sum(stream.messages for stream in streams if stream.files)
    consumers = sum(len(stream.consumers) for stream in streams)
    size = sum(file.size for file in _files_of(streams))
    return _row(name, f"{messages:,}", last_seq, f"{consumers:,}", format_size(size, is_short=True))


def _files_of(streams: Iterable[SavedStream]) -> Iterator[SavedFile]:
    for stream in streams:
        yield from stream.files


def _row(name: str, messages: str, last_seq: str, consumers: str, size: str) -> str:
    """Align the cells of a row in the table of ``backup inspect``."""
    return f"{name:<34} {messages:>11} {last_seq:>11} {consumers:>9} {size:>10}"


def reasons_document(reasons: Mapping[tuple[str, str], str]) -> list[dict[str, str]]:
    """Return streams with a reason each, for ``--json``. ``reasons`` is by account key and stream name."""
    return [{"account": account, "name": name, "reason": reason} for (account, name), reason in sorted(reasons.items())]


def verified_lines(backup: Backup, damaged: Mapping[str, str], gaps: Gaps) -> Iterator[str]:
    """Yield the result of ``backup verify``, with the verdict last. ``damaged`` has a reason for each path.

    ``gaps`` describes the keys or messages that saved streams lack, by account key and stream name.
    """
    manifest = backup.manifest
    yield f"{backup.folder}: {_totals(backup)}"
    yield from _warning_and_missing_lines(manifest)
    account_names = names_of(manifest)
    already_shown = {(omission.account, omission.stream) for omission in manifest.missing}
    for account, stream in sorted(gaps.keys() - already_shown):
        label = f"{account_names[account] or account}/{stream}"
        yield from _wrapped(one_line(gap_warning(label, gaps[account, stream])))
    yield from (f"  {path}: {reason}" for path, reason in damaged.items())
    yield _verdict_line(manifest, damaged, gaps)


def _verdict_line(manifest: BackupManifest, damaged: Mapping[str, str], gaps: Gaps) -> str:
    """Return the last line of ``backup verify``, which names the worst fault of the backup, if it has one."""
    file_count = plural(sum(1 for _ in manifest.files()), "file")
    if damaged:
        return f"The backup is DAMAGED: {len(damaged)} of {file_count} differ from the manifest."
    if not manifest.is_whole:
        return f"The digests of {file_count} match, but the backup is INCOMPLETE."
    if gaps:
        return f"The digests of {file_count} match, but the backup lacks data. Save a new one."
    return f"The digests of {file_count} match."


def list_row(listed: ListedBackup, accounts: Collection[str], streams: Collection[str]) -> dict[str, Any]:
    """Return the row of ``backup list`` for one folder. Its counts are ``None`` if the folder has no usable backup.

    If ``accounts`` or ``streams`` are given, only the matching streams are counted. The backup is reported as
    damaged if a counted file is unreadable or has another size than in the manifest. No digest is computed.
    """
    row: dict[str, Any] = {
        "path": str(listed.folder),
        "started_at": f"{listed.started_at:%Y-%m-%dT%H:%M:%SZ}",
        "state": listed.state,
        "reason": listed.reason,
    }
    if listed.backup is None:
        return row | {"streams": None, "messages": None, "bytes": None, "has_identity": None}
    manifest = listed.backup.manifest
    selected = _select_streams(manifest, accounts, streams)
    is_filtered = bool(accounts or streams)
    files = list(_files_of(selected) if is_filtered else manifest.files())
    damaged_file = _first_damaged_file(listed.backup, files)
    if damaged_file is not None:
        row["state"] = "damaged"
        row["reason"] = f"{listed.folder / damaged_file.path} is unreadable or has another size"
    return row | {
        "streams": len(selected),
        "messages": sum(stream.messages for stream in selected if stream.files),
        "bytes": sum(file.size for file in files),
        "has_identity": manifest.identity is not None,
    }


def _first_damaged_file(backup: Backup, files: Iterable[SavedFile]) -> SavedFile | None:
    """Return the first file that is unreadable or has another size than in the manifest; ``None`` if there is none."""
    return next((file for file in files if not backup.has(file)), None)


def _select_streams(
    manifest: BackupManifest, accounts: Collection[str], stream_names: Collection[str]
) -> list[SavedStream]:
    """Filter the streams by the key or name of their account, and by their own name. An empty filter selects all."""
    account_names = names_of(manifest)
    streams = list(manifest.streams)
    if accounts:
        streams = [
            stream for stream in streams if stream.account in accounts or account_names[stream.account] in accounts
        ]
    if stream_names:
        streams = [stream for stream in streams if stream.name in stream_names]
    return streams


def list_lines(rows: Collection[dict[str, Any]]) -> Iterator[str]:
    """Yield the table of ``backup list``, and a warning for each damaged backup."""
    format_row = "{:<30} {:<10} {:>7} {:>15} {:>10}".format
    yield format_row("BACKUP (UTC)", "STATE", "STREAMS", "MESSAGES", "SIZE")
    for row in rows:
        name = Path(row["path"]).name
        # the count is ``None`` for an unusable backup, and 0 if no stream matches the filter
        if row["streams"]:
            size = format_size(row["bytes"], is_short=True)
            yield format_row(name, row["state"], row["streams"], f"{row['messages']:,}", size)
        else:
            yield format_row(name, row["state"], "-", "-", "-")
    yield from (f"Warning: {one_line(row['reason'])}" for row in rows if row["state"] == "damaged")
    if not any(row["streams"] for row in rows):
        yield "No backup has such a stream. The stream of a bucket is KV_NAME or OBJ_NAME."
