"""Verification of the files of a backup against the digests in its manifest."""

from __future__ import annotations

import hashlib
from collections.abc import Iterable
from pathlib import Path
from typing import Final

from symphony_doctor.formats.backup_manifest import SavedFile
from symphony_doctor.sources.backups import Backup, open_inside, reason_of

_BLOCK_BYTES: Final = 1024 * 1024


def damage_of(folder: Path, file: SavedFile) -> str:
    """Return how a file differs from its entry in the manifest; empty if it is intact."""
    digest = hashlib.sha256()
    size = 0
    try:
        with open_inside(folder, file.path) as opened:
            # a file that is too long need not be read to its end
            while size <= file.size:
                block = opened.read(_BLOCK_BYTES)
                if not block:
                    break
                digest.update(block)
                size += len(block)
    except OSError as error:
        return reason_of(error)
    if size != file.size:
        difference = "shorter" if size < file.size else "longer"
        return f"it is {difference} than {file.size:,} bytes"
    return "" if digest.hexdigest() == file.sha256 else "its digest does not match"


def damaged_files(backup: Backup, files: Iterable[SavedFile] | None = None) -> dict[str, str]:
    """Verify some ``files`` of a backup, by default all, and return the reason for each damaged one by its path."""
    if files is None:
        files = backup.manifest.files()
    reasons = {}
    for file in files:
        if reason := damage_of(backup.folder, file):
            reasons[file.path] = reason
    return reasons
