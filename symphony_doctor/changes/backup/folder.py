"""The folder of a backup while it is written. It gets its final name only when all of it is on the disk."""

from __future__ import annotations

import os
import posixpath
import shutil
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from datetime import datetime
from pathlib import Path
from typing import Final

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from symphony_doctor.changes.atomic_files import synchronise
from symphony_doctor.changes.backup.digests import damage_of
from symphony_doctor.changes.backup.stream_copy import make_directory, write_file
from symphony_doctor.formats.backup_manifest import (
    CHECKSUM,
    INCOMPLETE,
    MANIFEST,
    PARTIAL,
    BackupManifest,
    SavedStream,
    checksum_of,
    is_safe_path,
    read_manifest,
    write_manifest,
)
from symphony_doctor.sources.backups import Backup, describe, folders_in

_PROGRESS_FILE: Final = "progress.jsonl"
"""One line for each stream that an unfinished backup has."""

_SYNC_THREADS: Final = 16
"""A file system commits concurrent syncs together."""


class EarlierCopy(Struct, frozen=True):
    """A stream in an earlier backup, or in an interrupted one."""

    folder: Path
    stream: SavedStream


EarlierCopies = dict[tuple[str, str], list[EarlierCopy]]
"""The saved copies of each stream, the newest first, by its account's public key and its name."""


def latest_backups(directory: Path) -> list[Backup]:
    """Return at most two backups in a directory: the newest complete one and the newest incomplete one.

    Only usable backups count. The later of the two comes first. Raises ``OSError``.
    """
    if not directory.exists():
        return []
    complete_folders = folders_in(directory)
    incomplete_folders = folders_in(directory, INCOMPLETE)
    backups = []
    for newest_first in (complete_folders, incomplete_folders):
        for folder in newest_first:
            # a folder without a valid manifest has no backup
            if backup := describe(folder).backup:
                backups.append(backup)
                break
    return sorted(backups, key=lambda backup: backup.manifest.started_at, reverse=True)


def interrupted_in(directory: Path) -> Path | None:
    """Return the folder of the newest interrupted backup, if any. Raises ``OSError``."""
    if not directory.exists():
        return None
    for folder in folders_in(directory, PARTIAL):
        if not folder.is_symlink():
            return folder
    return None


def earlier_copies(interrupted: Path | None, backups: list[Backup]) -> EarlierCopies:
    """Return the copies of each stream that a new backup can reuse, the interrupted backup's first.

    ``interrupted`` is the folder of that backup, if any. ``backups`` are finished ones.
    """
    copies: EarlierCopies = {}
    if interrupted:
        for key, stream in _read_progress(interrupted).items():
            copies[key] = [EarlierCopy(interrupted, stream)]
    for backup in backups:
        for stream in backup.manifest.streams:
            copies.setdefault(stream.key, []).append(EarlierCopy(backup.folder, stream))
    return copies


def _read_progress(folder: Path) -> dict[tuple[str, str], SavedStream]:
    """Return the streams that an interrupted backup has recorded as saved, by account and name."""
    streams = {}
    with suppress(FileNotFoundError):
        for line in (folder / _PROGRESS_FILE).read_bytes().splitlines():
            # a killed doctor can leave half a line
            with suppress(msgspec.DecodeError, ValueError):
                stream = msgspec.json.decode(line, type=SavedStream)
                if all(is_safe_path(file.path) for file in stream.files):
                    streams[stream.key] = stream
    return streams


class OpenFolder:
    """A new backup, or the continuation of an interrupted one. Its methods raise ``OSError``."""

    def __init__(self, directory: Path, interrupted: Path | None, started_at: datetime) -> None:
        """Create a partial backup's folder in ``directory``, or continue in that of an ``interrupted`` backup."""
        self._name = _new_name(directory, started_at)
        """the name that the folder gets when the backup is finished"""
        self.path = interrupted or directory / f"{self._name}{PARTIAL}"
        make_directory(self.path)
        (self.path / MANIFEST).unlink(missing_ok=True)

    def note(self, stream: SavedStream) -> None:
        """Append a saved stream to the progress file. After an interruption, the next run verifies and reuses it."""
        handle = os.open(self.path / _PROGRESS_FILE, os.O_WRONLY | os.O_APPEND | os.O_CREAT | os.O_NOFOLLOW, 0o600)
        with os.fdopen(handle, "ab") as file:
            file.write(b"\n" + msgspec.json.encode(stream))

    def reuse(self, copy: EarlierCopy, relative: str) -> SavedStream | None:
        """Hard-link a stream's files from an earlier backup into this one, and return its new manifest entry.

        ``relative`` is the stream's directory within this backup. Return ``None`` if the files are absent or damaged,
        or cannot be linked.
        """
        stream = copy.stream
        if stream.meta is None or stream.archive is None:
            return None
        if any(damage_of(copy.folder, file) for file in stream.files):
            return None
        meta = replace(stream.meta, path=f"{relative}/{posixpath.basename(stream.meta.path)}")
        archive = replace(stream.archive, path=f"{relative}/{posixpath.basename(stream.archive.path)}")
        if copy.folder == self.path:
            # This backup continues in the folder of an interrupted one, so there is nothing to link. The files can be
            # used if they are in the right directory already.
            has_right_paths = (meta, archive) == stream.files
            return stream if has_right_paths else None
        links = [(stream.meta.path, meta.path), (stream.archive.path, archive.path)]
        if not self._link_files(copy.folder, links, relative):
            return None
        return replace(stream, meta=meta, archive=archive, is_linked=True)

    def _link_files(self, earlier_folder: Path, links: list[tuple[str, str]], relative: str) -> bool:
        """Create the directory ``relative`` anew, and hard-link files into it. Return false if a link fails.

        Each of the ``links`` is a file's path in the ``earlier_folder``, and its path in this backup.
        """
        shutil.rmtree(self.path / relative, ignore_errors=True)
        make_directory(self.path / relative)
        try:
            for old_path, new_path in links:
                os.link(earlier_folder / old_path, self.path / new_path, follow_symlinks=False)
        except OSError:
            return False
        return True

    def finish(self, manifest: BackupManifest) -> Backup:
        """Sync the folder, write its manifest, and give it its final name, with a suffix if it is incomplete."""
        seal(self.path, manifest)
        suffix = "" if manifest.is_whole else INCOMPLETE
        final = self.path.rename(self.path.with_name(self._name + suffix))
        synchronise(final.parent)
        return Backup(final, manifest)


def seal(folder: Path, manifest: BackupManifest) -> None:
    """Make a folder a backup: remove stray files, sync the others, and then write the manifest. Raises ``OSError``."""
    content = write_manifest(manifest)
    # this raises an error for a manifest that a restore would reject
    read_manifest(content, checksum_of(content), str(folder / MANIFEST))
    listed_paths = {file.path for file in manifest.files()}
    remaining_paths = _remove_strays(folder, listed_paths | {_PROGRESS_FILE})
    with ThreadPoolExecutor(_SYNC_THREADS) as pool:
        # reading the results raises the errors of the threads
        list(pool.map(synchronise, remaining_paths))
    write_file(folder, CHECKSUM, checksum_of(content))
    write_file(folder, MANIFEST, content)
    (folder / _PROGRESS_FILE).unlink(missing_ok=True)
    for path in (folder / CHECKSUM, folder / MANIFEST, folder):
        synchronise(path)


def _remove_strays(folder: Path, paths_to_keep: set[str]) -> list[str]:
    """Remove all files but the relative ``paths_to_keep``, and empty directories. Return the full paths that remain.

    An interrupted run can leave such files, for example those of a stream that was deleted since. Subdirectories are
    visited before their parent, because their removal can leave the parent empty.
    """
    remaining = []
    for parent, _, names in os.walk(folder, topdown=False):
        paths = [f"{parent}/{name}" for name in names]
        remaining_files = _remove_files_except(paths, folder, paths_to_keep)
        remaining += remaining_files
        is_empty_subdirectory = not remaining_files and parent != str(folder) and not any(Path(parent).iterdir())
        if is_empty_subdirectory:
            Path(parent).rmdir()
        else:
            remaining.append(parent)
    return remaining


def _remove_files_except(paths: list[str], folder: Path, paths_to_keep: set[str]) -> list[str]:
    """Remove the files at ``paths``, except the ``paths_to_keep``, which are relative to ``folder``. Return these."""
    prefix_length = len(f"{folder}/")
    wanted_paths = [path for path in paths if path[prefix_length:] in paths_to_keep]
    for stray in set(paths) - set(wanted_paths):
        Path(stray).unlink()
    return wanted_paths


def _new_name(directory: Path, started_at: datetime) -> str:
    """Return a folder name that sorts after all others, also within one second or after the clock was set back.

    It is the start time, or else the time of the newest folder with the next number, as in ``20250101T000000Z-2``.
    """
    name = f"{started_at:%Y%m%dT%H%M%SZ}"
    # the times and numbers of the newest folders that would not sort before that name
    conflicts = []
    for suffix in ("", INCOMPLETE):
        newest_first = folders_in(directory, suffix)
        if not newest_first:
            continue
        time, _, number = newest_first[0].name.removesuffix(suffix).partition("-")
        if time >= name:
            conflicts.append((time, int(number or 1)))
    if not conflicts:
        return name
    latest_time, latest_number = max(conflicts)
    return f"{latest_time}-{latest_number + 1}"
