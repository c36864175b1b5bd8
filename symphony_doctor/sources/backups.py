"""Finding and opening the backups in a directory, which has one folder for each."""

from __future__ import annotations

import os
import stat
from collections.abc import Iterator
from pathlib import Path
from typing import BinaryIO

from msgspec import Struct

from symphony_doctor.formats.backup_manifest import (
    CHECKSUM,
    INCOMPLETE,
    LIMIT,
    MANIFEST,
    PARTIAL,
    WHOLE_NAME,
    BadBackupError,
    Manifest,
    SavedFile,
    read_manifest,
)


class Backup(Struct, frozen=True):
    """A backup with a valid manifest. Its other files have not been verified."""

    folder: Path
    manifest: Manifest

    def open(self, file: SavedFile) -> BinaryIO:
        """Open a file of the backup. Raises ``OSError``, also for a symbolic link anywhere in its path."""
        return open_inside(self.folder, file.path)

    def read(self, file: SavedFile) -> bytes:
        """Read a small file of the backup. Raises ``BadBackupError``."""
        try:
            with self.open(file) as opened:
                return opened.read(min(file.size, LIMIT))
        except OSError as error:
            raise BadBackupError(f"cannot read {self.folder / file.path}: {reason_of(error)}") from None


def reason_of(error: OSError) -> str:
    """Return the reason of an error of the file system, without a path."""
    return (error.strerror or str(error)).lower()


def open_inside(folder: Path, path: str) -> BinaryIO:
    """Open a regular file by a plain relative path, without following symbolic links. Raises ``OSError``."""
    handle = os.open(folder, os.O_RDONLY | os.O_DIRECTORY)
    try:
        for part in path.split("/"):
            # O_NONBLOCK: opening a named pipe would wait forever
            inner = os.open(part, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK, dir_fd=handle)
            os.close(handle)
            handle = inner
        if not stat.S_ISREG(os.fstat(handle).st_mode):
            raise OSError("not a regular file")
        return os.fdopen(os.dup(handle), "rb")
    finally:
        os.close(handle)


def folders_in(directory: Path, suffix: str = "") -> list[Path]:
    """Return the folders of backups, newest first: whole ones, or those with a suffix. Raises ``OSError``."""
    found = [
        each
        for each in directory.iterdir()
        if each.name.endswith(suffix) and WHOLE_NAME.fullmatch(each.name.removesuffix(suffix)) and each.is_dir()
    ]
    return sorted(found, key=_age, reverse=True)


def _age(folder: Path) -> tuple[str, int]:
    time, _, count = folder.name.partition(".")[0].partition("-")
    return time, int(count or 0)


def read_backup(folder: Path) -> Backup:
    """Open the backup in one folder; it can be incomplete. Raises ``BadBackupError``."""
    if folder.resolve().name.endswith(PARTIAL):
        raise BadBackupError(f"{folder} is an unfinished backup. Run `symphony-doctor backup save` to continue it")
    try:
        with open_inside(folder, MANIFEST) as file:
            content = file.read(LIMIT)
        try:
            with open_inside(folder, CHECKSUM) as file:
                checksum = file.read(1024)
        except FileNotFoundError:
            checksum = None
    except OSError as error:
        raise BadBackupError(f"cannot read the manifest in {folder}: {reason_of(error)}") from None
    return Backup(folder, read_manifest(content, checksum, str(folder / MANIFEST)))


def whole_backups(directory: Path) -> Iterator[Backup]:
    """Yield the whole backups with a valid manifest, newest first. Raises ``OSError``."""
    for folder in folders_in(directory):
        try:
            backup = read_backup(folder)
        except BadBackupError:
            continue
        if backup.manifest.is_whole:
            yield backup


def open_backup(path: Path) -> Backup:
    """Open the backup that a user named: one folder, or the newest whole backup of a directory.

    Only a folder that is named can be incomplete. If the newest backup is damaged, no older one is opened in its place.
    Raises ``BadBackupError``.
    """
    if os.path.lexists(path / MANIFEST) or WHOLE_NAME.match(path.name):
        return read_backup(path)
    try:
        whole, incomplete, partial = (folders_in(path, suffix) for suffix in ("", INCOMPLETE, PARTIAL))
    except OSError as error:
        raise BadBackupError(f"cannot read {path}: {reason_of(error)}") from None
    for folder in whole:
        if (backup := read_backup(folder)).manifest.is_whole:
            return backup
        incomplete.append(folder)
    if incomplete:
        raise BadBackupError(f"{path} has no complete backup. To use an incomplete one, specify {incomplete[0]}")
    if partial:
        return read_backup(partial[0])
    raise BadBackupError(f"{path} contains no backup of symphony-doctor")
