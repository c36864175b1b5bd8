"""Backups with valid manifests and without messages, for decisions that need no server."""

from __future__ import annotations

import json
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

from msgspec.structs import replace

from symphony_doctor.changes.backup.stream_copy import write_file
from symphony_doctor.formats import backup_manifest as manifests
from symphony_doctor.formats.backup_manifest import BackupManifest, SavedAccount, SavedStream
from symphony_doctor.sources.backups import Backup

CREATED = "2019-01-01T00:00:00Z"


def saved_stream(name: str, messages: int, last: int = 0, *, account: str = "A", **config: Any) -> SavedStream:
    """Return a stream without gaps, by default of alice."""
    last = last or messages
    at = datetime.fromisoformat(CREATED)
    counts = (messages, 100 * messages, last - messages + 1, last)
    return SavedStream(account, name, {"name": name, **config}, *counts, at, created=CREATED, fingerprint="exact")


def write_backup(directory: Path, time: str, *streams: SavedStream, **fields: Any) -> Backup:
    """Write a backup of alice (A) and bob (B). The messages of each stream are from the ten hours before it."""
    at = datetime.fromisoformat(time).replace(tzinfo=UTC)
    folder = directory / f"{at:%Y%m%dT%H%M%SZ}{manifests.INCOMPLETE if fields.get('missing') else ''}"
    folder.mkdir()
    head = {"config": {}, "state": {"first_ts": (at - timedelta(hours=10)).isoformat(), "last_ts": at.isoformat()}}

    def with_files(stream: SavedStream) -> SavedStream:
        (folder / (path := "/".join(stream.key))).mkdir(parents=True)
        meta = write_file(folder, f"{path}/backup.json", json.dumps(head).encode())
        return replace(stream, saved_at=at, meta=meta, archive=write_file(folder, f"{path}/archive", b"x"))

    fields.setdefault("accounts", (SavedAccount("A", "alice"), SavedAccount("B", "bob")))
    manifest = BackupManifest(started_at=at, finished_at=at, streams=tuple(map(with_files, streams)), **fields)
    (folder / manifests.MANIFEST).write_bytes(content := manifests.write_manifest(manifest))
    (folder / manifests.CHECKSUM).write_bytes(manifests.checksum_of(content))
    return Backup(folder, manifest)
