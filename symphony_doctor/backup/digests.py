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
            while size <= file.size:
                block = opened.read(_BLOCK_BYTES)
                if not block:
                    break
                digest.update(block)
                size += len(block)
    except OSError as error:
        return reason_of(error)
    if size != file.size:
        return f"it is {'shorter' if size < file.size else 'longer'} than {file.size:,} bytes"
    return "" if digest.hexdigest() == file.sha256 else "its digest does not match"


def damaged_files(backup: Backup, files: Iterable[SavedFile] | None = None) -> dict[str, str]:
    """Return path and reason of each damaged file among ``files``, which are all by default."""
    if files is None:
        files = backup.manifest.files()
    reasons = {}
    for file in files:
        if reason := damage_of(backup.folder, file):
            reasons[file.path] = reason
    return reasons
