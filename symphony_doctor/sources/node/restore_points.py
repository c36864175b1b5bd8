"""Reads the restore points beside the store of a node."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from pathlib import Path

from symphony_doctor.model.evidence import Missing
from symphony_doctor.model.restore_points import (
    COMPARED_SUFFIX,
    PARTIAL_SUFFIX,
    POINT_PREFIX,
    SECOND_COPIES,
    KeptStream,
    RestorePoint,
    marker_file_name,
)
from symphony_doctor.sources.files.file_system import MAX_ENTRIES, FileSystem


def read_restore_points(store: Path, neighbours: Iterable[str], files: FileSystem) -> Iterator[RestorePoint]:
    """Yield the complete restore points among the ``neighbours``, which are the names beside a store."""
    for name in neighbours:
        if name.startswith(POINT_PREFIX) and not name.endswith(PARTIAL_SUFFIX):
            point = str(store.parent / name)
            yield RestorePoint(point, _streams_in_point(point, store, files))


def read_second_copies(store: Path, neighbours: Iterable[str], files: FileSystem) -> Iterator[RestorePoint]:
    """Yield the directories with second copies among the ``neighbours``, which are the names beside a store."""
    for name in neighbours:
        if name.startswith(SECOND_COPIES):
            directory = str(store.parent / name)
            yield RestorePoint(directory, _streams_in_point(directory, store, files))


def _streams_in_point(point: str, store: Path, files: FileSystem) -> tuple[KeptStream, ...] | None:
    """Return the streams of a restore point, and whether ``store`` has lost each; ``None`` if a listing fails."""
    accounts = files.list_directory(point, MAX_ENTRIES)
    if isinstance(accounts, Missing):
        return None
    # all listings are requested first, so that SSH fetches them in one round trip
    listings = {account: files.list_directory(f"{point}/{account}/streams", MAX_ENTRIES) for account in accounts.value}
    streams = []
    for account, names in listings.items():
        if isinstance(names, Missing):
            if names.is_absence:
                continue  # the account has no streams
            return None
        for name in names.value:
            if name.startswith("."):
                continue  # its removal was interrupted
            is_lost = _is_lost_since(point, f"{store}/{account}/streams/{name}", files)
            streams.append(KeptStream(account, name, is_lost))
    return tuple(streams)


def _is_lost_since(point: str, live_directory: str, files: FileSystem) -> bool:
    """Tell whether the server has deleted a stream's directory since a restore point was made.

    The doctor leaves a marker file in the live directory, so a directory without it was deleted, even if it exists
    again. A restore point that has been compared with the store keeps only the lost streams.
    """
    marker_file = f"{live_directory}/{marker_file_name(point)}"
    return point.endswith(COMPARED_SUFFIX) or _is_absent(marker_file, files)


def _is_absent(file: str, files: FileSystem) -> bool:
    content = files.read_file(file, 1)
    return isinstance(content, Missing) and content.is_absence
