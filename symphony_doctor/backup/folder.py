"""The folder of a backup while it is written. It gets its final name only when all of it is on the disk."""

from __future__ import annotations

import os
import shutil
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from datetime import datetime
from itertools import chain
from pathlib import Path
from typing import Final

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from symphony_doctor.atomic_files import synchronise
from symphony_doctor.backup.digests import damage_of
from symphony_doctor.backup.stream_copy import make_directory, write_file
from symphony_doctor.formats.backup_manifest import (
    CHECKSUM,
    INCOMPLETE,
    MANIFEST,
    PARTIAL,
    Manifest,
    SavedStream,
    checksum_of,
    is_safe_path,
    read_manifest,
    write_manifest,
)
from symphony_doctor.sources.backups import Backup, describe, folders_in

_PROGRESS: Final = "progress.jsonl"
"""One line for each stream that an unfinished backup has."""

_SYNCING: Final = 16
"""Threads: a file system commits concurrent syncs together."""


class EarlierCopy(Struct, frozen=True):
    """A stream in an earlier backup, or in an interrupted one."""

    folder: Path
    stream: SavedStream


EarlierCopies = dict[tuple[str, str], list[EarlierCopy]]


def latest_backups(directory: Path) -> list[Backup]:
    """Return the newest whole backup and the newest incomplete one, as far as they exist. Raises ``OSError``."""
    kinds = [folders_in(directory, suffix) for suffix in ("", INCOMPLETE) if directory.exists()]
    found = filter(None, (next((it.backup for it in map(describe, each) if it.backup), None) for each in kinds))
    return sorted(found, key=lambda each: each.manifest.started_at, reverse=True)


def interrupted_in(directory: Path) -> Path | None:
    """Return the folder of an interrupted backup. Raises ``OSError``."""
    folders = folders_in(directory, PARTIAL) if directory.exists() else []
    return next((each for each in folders if not each.is_symlink()), None)


def earlier_copies(interrupted: Path | None, backups: list[Backup]) -> EarlierCopies:
    """Return the copies of each stream that a new backup can reuse, the interrupted backup's first."""
    found: EarlierCopies = {}
    kept = [EarlierCopy(interrupted, each) for each in _progress(interrupted).values()] if interrupted else []
    for copy in chain(kept, (EarlierCopy(each.folder, it) for each in backups for it in each.manifest.streams)):
        found.setdefault(copy.stream.key, []).append(copy)
    return found


def _progress(folder: Path) -> dict[tuple[str, str], SavedStream]:
    found = {}
    with suppress(FileNotFoundError):
        for line in (folder / _PROGRESS).read_bytes().splitlines():
            # a killed doctor can leave half a line
            with suppress(msgspec.DecodeError, ValueError):
                stream = msgspec.json.decode(line, type=SavedStream)
                if all(is_safe_path(each.path) for each in stream.files):
                    found[stream.key] = stream
    return found


class OpenFolder:
    """A new backup, or the continuation of an interrupted one. Its methods raise ``OSError``."""

    def __init__(self, directory: Path, interrupted: Path | None, started_at: datetime) -> None:
        self._name = _new_name(directory, started_at)
        self.path = interrupted or directory / f"{self._name}{PARTIAL}"
        make_directory(self.path)
        (self.path / MANIFEST).unlink(missing_ok=True)

    def note(self, stream: SavedStream) -> None:
        """Record a saved stream for a continuation, which verifies its files before it relies on them."""
        handle = os.open(self.path / _PROGRESS, os.O_WRONLY | os.O_APPEND | os.O_CREAT | os.O_NOFOLLOW, 0o600)
        with os.fdopen(handle, "ab") as file:
            file.write(b"\n" + msgspec.json.encode(stream))

    def reuse(self, copy: EarlierCopy, relative: str) -> SavedStream | None:
        """Take over the files of an earlier copy; ``None`` if they are damaged, or cannot be linked."""
        stream = copy.stream
        if stream.meta is None or stream.archive is None or any(damage_of(copy.folder, each) for each in stream.files):
            return None
        meta, archive = (replace(each, path=f"{relative}/{each.path.rpartition('/')[2]}") for each in stream.files)
        if copy.folder == self.path:
            return stream if (meta, archive) == stream.files else None
        shutil.rmtree(self.path / relative, ignore_errors=True)
        make_directory(self.path / relative)
        try:
            for old, new in ((stream.meta, meta), (stream.archive, archive)):
                os.link(copy.folder / old.path, self.path / new.path, follow_symlinks=False)
        except OSError:
            return None
        return replace(stream, meta=meta, archive=archive, is_linked=True)

    def finish(self, manifest: Manifest) -> Backup:
        """Seal the folder, and give it its final name."""
        seal(self.path, manifest)
        final = self.path.rename(self.path.with_name(self._name + ("" if manifest.is_whole else INCOMPLETE)))
        synchronise(final.parent)
        return Backup(final, manifest)


def seal(folder: Path, manifest: Manifest) -> None:
    """Make a folder a backup: sync its files, and then write the manifest. Raises ``OSError``."""
    content = write_manifest(manifest)
    read_manifest(content, checksum_of(content), str(folder / MANIFEST))
    wanted = {each.path for each in manifest.files()}
    with ThreadPoolExecutor(_SYNCING) as pool:
        list(pool.map(synchronise, list(_without_strays(folder, {*wanted, _PROGRESS}))))
    write_file(folder, CHECKSUM, checksum_of(content))
    write_file(folder, MANIFEST, content)
    (folder / _PROGRESS).unlink(missing_ok=True)
    for each in (folder / CHECKSUM, folder / MANIFEST, folder):
        synchronise(each)


def _without_strays(folder: Path, wanted: set[str]) -> Iterator[str]:
    """Remove what an interrupted run has left, such as streams that are deleted now. Yield the other paths."""
    start = len(str(folder)) + 1
    for parent, _, names in os.walk(folder, topdown=False):
        paths = [f"{parent}/{name}" for name in names]
        kept = [each for each in paths if each[start:] in wanted]
        for each in {*paths} - {*kept}:
            Path(each).unlink()
        yield from kept
        if kept or parent == str(folder) or any(Path(parent).iterdir()):
            yield parent
        else:
            Path(parent).rmdir()


def _new_name(directory: Path, started_at: datetime) -> str:
    """Return a name that sorts after all others, also within one second or after the clock was set back."""
    name = f"{started_at:%Y%m%dT%H%M%SZ}"
    newest = (each.name.removesuffix(it) for it in ("", INCOMPLETE) for each in folders_in(directory, it)[:1])
    taken = [(time, int(count or 1)) for time, _, count in (each.partition("-") for each in newest) if time >= name]
    return f"{max(taken)[0]}-{max(taken)[1] + 1}" if taken else name
