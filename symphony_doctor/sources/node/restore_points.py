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
    witness_of,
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
    """Return the streams of a restore point; ``None`` if a part of it cannot be listed.

    A stream counts as lost if its live directory in ``store`` lacks the marker file of the restore point, because
    the server has then deleted that directory. A restore point that was compared with the store contains only lost
    streams.
    """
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
            marker_file = f"{store}/{account}/streams/{name}/{witness_of(point)}"
            is_lost = point.endswith(COMPARED_SUFFIX) or _is_absent(marker_file, files)
            streams.append(KeptStream(account, name, is_lost))
    return tuple(streams)


def _is_absent(file: str, files: FileSystem) -> bool:
    content = files.read_file(file, 1)
    return isinstance(content, Missing) and content.is_absence
