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
    BackupManifest,
    BadBackupError,
    SavedFile,
    SavedStream,
    read_manifest,
)
from symphony_doctor.model.command import doctor_command, shell_line


class Backup(Struct, frozen=True):
    """A backup with a valid manifest and unverified files. With ``is_default``, the user named only its directory."""

    folder: Path
    manifest: BackupManifest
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


class ListedBackup(Struct, frozen=True):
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
    """Return the backup folders whose names have ``suffix``, newest first. Raises ``OSError``.

    The folders of complete backups have no suffix.
    """
    folders = []
    for path in directory.iterdir():
        has_backup_name = path.name.endswith(suffix) and WHOLE_NAME.fullmatch(path.name.removesuffix(suffix))
        if has_backup_name and path.is_dir():
            folders.append(path)
    return sorted(folders, key=_creation_order, reverse=True)


def _creation_order(folder: Path) -> tuple[str, int]:
    """Return the time and the counter in the name of a backup folder, ``TIME[-COUNT][.SUFFIX]``."""
    time, _, count = folder.name.partition(".")[0].partition("-")
    return time, int(count or 0)


def read_backup(folder: Path) -> Backup:
    """Read the manifest and its checksum in one folder, and return the backup. Raises ``BadBackupError``.

    The backup can be incomplete. One that ``backup save`` has not finished is refused.
    """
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
        for folder in all_folders(backup.folder.parent):
            if folder == backup.folder:
                continue
            other = describe(folder).backup
            if other and other.manifest.system_account == backup.manifest.system_account:
                yield other


def has_lost_messages_since(old: SavedStream, new: SavedStream) -> bool:
    """Tell whether a stream has lost messages between two backups, other than by its retention."""
    # these limits cannot explain an empty stream; expiry of all messages is tested separately
    limits = ("max_age", "max_bytes", "allow_msg_ttl") if new.messages else ()
    removes_consumed = new.config.get("retention", "limits") != "limits"
    may_shrink = removes_consumed or any(new.config.get(limit, 0) > 0 for limit in limits)
    max_age_seconds = old.config.get("max_age", 0) / 1e9
    has_expired = 0 < max_age_seconds <= (new.saved_at - old.saved_at).total_seconds()
    if old.messages <= new.messages or has_expired:
        return False
    return new.last_seq < old.last_seq or not may_shrink


def all_folders(directory: Path, most: int | None = None) -> list[Path]:
    """Return the backup folders of a directory, newest first, up to ``most`` of each kind. Raises ``OSError``."""
    folders = []
    for suffix in ("", INCOMPLETE, PARTIAL):
        folders += folders_in(directory, suffix)[:most]
    return sorted(folders, key=_creation_order, reverse=True)


def describe(folder: Path) -> ListedBackup:
    """Return the state of a backup folder. Without a valid manifest, its time comes from the name of the folder."""
    try:
        backup = read_backup(folder)
    except BadBackupError as error:
        started_at = datetime.fromtimestamp(0, UTC)
        with suppress(ValueError):
            started_at = datetime.strptime(folder.name[:16], "%Y%m%dT%H%M%S%z")
        if folder.suffix == PARTIAL:
            return ListedBackup(folder, started_at, "unfinished", reason=str(error))
        return ListedBackup(folder, started_at, "damaged", reason=str(error))
    started_at = backup.manifest.started_at.astimezone(UTC).replace(microsecond=0)
    return ListedBackup(folder, started_at, "complete" if backup.manifest.is_whole else "incomplete", backup)


def list_backups(path: Path) -> Iterator[ListedBackup]:
    """Read one backup, or all in a directory, newest first. Raises ``BadBackupError`` if no backup exists."""
    is_backup = os.path.lexists(path / MANIFEST) or WHOLE_NAME.match(path.name)
    try:
        folders = [path] if is_backup else all_folders(path)
        if folders:
            return map(describe, folders)
    except OSError as error:
        raise BadBackupError(f"cannot read {path}: {reason_of(error)}") from None
    raise BadBackupError(f"{path} contains no backup of symphony-doctor")


def open_backup(path: Path, up_to: datetime | None = None) -> Backup:
    """Open the backup that a user named: one folder, or the newest complete one in a directory, ``up_to`` a time.

    An incomplete backup is opened only if the user names its folder or its exact time. No older backup is opened in
    place of a damaged one. Raises ``BadBackupError``.
    """
    list_hint = f"To see all backups, run: {shell_line('symphony-doctor', 'backup', 'list', str(path))}"
    passed_over = []
    for listed in list_backups(path):  # newest first
        if up_to is not None and listed.started_at > up_to:
            continue
        is_named = listed.folder == path
        is_requested = is_named or listed.started_at == up_to
        if _is_incomplete(listed) and not is_requested:
            passed_over.append(listed)
            continue
        if listed.backup is None:  # its manifest cannot be read
            raise BadBackupError(listed.reason if is_named else f"{listed.reason}. {list_hint}")
        return Backup(listed.folder, listed.backup.manifest, is_default=not is_named and up_to is None)
    raise BadBackupError(_why_no_backup(path, up_to, passed_over, list_hint))


def _is_incomplete(listed: ListedBackup) -> bool:
    # a suffix on the name of the folder marks a backup that is not complete
    return bool(listed.folder.suffix) or listed.state == "incomplete"


def _why_no_backup(path: Path, up_to: datetime | None, incomplete: list[ListedBackup], list_hint: str) -> str:
    """Return the error message for a directory that has no complete backup, but maybe ``incomplete`` ones.

    It names the newest incomplete backup that can be read. If none can be read, it says why.
    """
    until = f" up to {up_to:%Y-%m-%d %H:%M:%S %Z}" if up_to else ""
    no_backup = f"{path} has no complete backup{until}"
    for listed in incomplete:  # newest first
        if listed.backup:
            return f"{no_backup}. To use an incomplete one, specify {listed.backup.folder}"
    reasons = (listed.reason for listed in incomplete if listed.reason)
    return next(reasons, f"{no_backup}. {list_hint}")
