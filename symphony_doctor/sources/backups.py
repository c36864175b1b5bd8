"""Finding and opening the backups in a directory, which has one folder for each."""

from __future__ import annotations

import os
import stat
from collections.abc import Iterator
from contextlib import suppress
from datetime import UTC, datetime
from pathlib import Path
from typing import BinaryIO, Literal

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
    SavedStream,
    read_manifest,
)
from symphony_doctor.model.command import doctor_command, shell_line


class Backup(Struct, frozen=True):
    """A backup with a valid manifest and unverified files. With ``is_default``, the user named only its directory."""

    folder: Path
    manifest: Manifest
    is_default: bool = False

    def open(self, file: SavedFile) -> BinaryIO:
        """Open a file of the backup. Raises ``OSError``, also for a symbolic link anywhere in its path."""
        return open_inside(self.folder, file.path)

    def has(self, file: SavedFile) -> bool:
        """Tell whether a file is there, with its size."""
        with suppress(OSError):
            return (self.folder / file.path).lstat().st_size == file.size
        return False

    def read(self, file: SavedFile) -> bytes:
        """Read a small file of the backup. Raises ``BadBackupError``."""
        try:
            with self.open(file) as opened:
                return opened.read(min(file.size, LIMIT))
        except OSError as error:
            raise BadBackupError(f"cannot read {self.folder / file.path}: {reason_of(error)}") from None


class Listed(Struct, frozen=True):
    """A folder of a backup directory, with its time in whole seconds. ``reason`` is why it has no ``backup``."""

    folder: Path
    started_at: datetime
    state: Literal["complete", "incomplete", "unfinished", "damaged"]
    backup: Backup | None = None
    reason: str = ""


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
        raise BadBackupError(
            f"{folder} is an unfinished backup. Run {doctor_command('backup save', str(folder.parent))} to continue it"
        )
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


def other_backups(backup: Backup) -> Iterator[Backup]:
    """Yield the other usable backups of the same installation in the same directory, newest first."""
    with suppress(OSError):
        for other in (describe(each).backup for each in all_folders(backup.folder.parent) if each != backup.folder):
            if other and other.manifest.system_account == backup.manifest.system_account:
                yield other


def is_fuller(old: SavedStream, new: SavedStream) -> bool:
    """Tell whether a stream has lost messages between two backups, other than by its retention."""
    limits = ("max_age", "max_bytes", "allow_msg_ttl") if new.messages else ()
    shrinks = new.config.get("retention", "limits") != "limits" or any(new.config.get(each, 0) > 0 for each in limits)
    has_expired = 0 < old.config.get("max_age", 0) / 1e9 <= (new.saved_at - old.saved_at).total_seconds()
    return old.messages > new.messages and not has_expired and (new.last_seq < old.last_seq or not shrinks)


def all_folders(directory: Path, most: int | None = None) -> list[Path]:
    """Return the backup folders of a directory, newest first, up to ``most`` of each kind. Raises ``OSError``."""
    found = (each for suffix in ("", INCOMPLETE, PARTIAL) for each in folders_in(directory, suffix)[:most])
    return sorted(found, key=_age, reverse=True)


def describe(folder: Path) -> Listed:
    """Read the manifest of a folder, if it has a valid one."""
    try:
        backup = read_backup(folder)
    except BadBackupError as error:
        time = datetime.fromtimestamp(0, UTC)
        with suppress(ValueError):
            time = datetime.strptime(folder.name[:16], "%Y%m%dT%H%M%S%z")
        return Listed(folder, time, "unfinished" if folder.suffix == PARTIAL else "damaged", reason=str(error))
    time = backup.manifest.started_at.astimezone(UTC).replace(microsecond=0)
    return Listed(folder, time, "complete" if backup.manifest.is_whole else "incomplete", backup)


def list_backups(path: Path) -> Iterator[Listed]:
    """Read one backup, or all in a directory, newest first. Raises ``BadBackupError`` if no backup exists."""
    is_backup = os.path.lexists(path / MANIFEST) or WHOLE_NAME.match(path.name)
    try:
        if folders := [path] if is_backup else all_folders(path):
            return map(describe, folders)
    except OSError as error:
        raise BadBackupError(f"cannot read {path}: {reason_of(error)}") from None
    raise BadBackupError(f"{path} contains no backup of symphony-doctor")


def open_backup(path: Path, at: datetime | None = None) -> Backup:
    """Open the backup that a user named: one folder, or the newest whole backup of a directory up to the time ``at``.

    An incomplete one needs its folder or its exact time. No older backup is opened in place of a damaged one.
    Raises ``BadBackupError``.
    """
    incomplete = None
    reason = ""
    hint = f"To see all backups, run: {shell_line('symphony-doctor', 'backup', 'list', str(path))}"
    for each in (each for each in list_backups(path) if at is None or each.started_at <= at):
        is_named = each.folder == path
        if is_named or each.started_at == at or not (each.folder.suffix or each.state == "incomplete"):
            if each.backup is None:
                raise BadBackupError(each.reason if is_named else f"{each.reason}. {hint}")
            return Backup(each.folder, each.backup.manifest, is_default=not is_named and at is None)
        incomplete = incomplete or each.backup
        reason = reason or each.reason
    if incomplete:
        reason = ""
        hint = f"To use an incomplete one, specify {incomplete.folder}"
    until = f" up to {at:%Y-%m-%d %H:%M:%S %Z}" if at else ""
    raise BadBackupError(reason or f"{path} has no complete backup{until}. {hint}")
