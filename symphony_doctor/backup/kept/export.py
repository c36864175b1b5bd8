"""Reads stream directories from the nodes, and writes the most complete copy of each stream as a snapshot."""

from __future__ import annotations

import asyncio
import hashlib
import json
import tarfile
from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import ExitStack
from datetime import UTC, datetime, timedelta
from functools import partial
from itertools import chain
from pathlib import Path
from tempfile import TemporaryFile
from typing import IO, Final

from msgspec import Struct

from symphony_doctor.backup.kept.stream_files import Files, StreamFiles
from symphony_doctor.backup.node_files import read_store_keys
from symphony_doctor.backup.restore.origins import Key
from symphony_doctor.backup.save.run import usable_space
from symphony_doctor.backup.stream_copy import create, make_directory, write_file
from symphony_doctor.errors import NotDoneError
from symphony_doctor.formats.backup_manifest import SavedFile, SavedStream
from symphony_doctor.formats.nats.archive_writing import tar_of
from symphony_doctor.formats.nats.store_encryption import DecryptionError
from symphony_doctor.formats.nats.stream_archive import META, TAR
from symphony_doctor.model.restore_points import KeptStream
from symphony_doctor.model.sizes import size_words
from symphony_doctor.operations.places import size_of
from symphony_doctor.operations.shell import NodeShell
from symphony_doctor.operations.stream_directories import download
from symphony_doctor.sources.backups import reason_of

_STREAMS_PER_BATCH: Final = 50
"""Even with the longest names, so many paths fit on a command line."""

_NO_KEY: Final = (
    "it is encrypted, and neither jetstream.key nor prev_key of nats.config opens it. If the server gets its key from "
    "an environment variable, set that variable for the doctor too"
)


class Place(Struct, frozen=True, eq=False):
    """Some streams in a restore point or in a store. Those of a store that ``is_in_use`` only serve a rehearsal."""

    shell: NodeShell
    path: str
    streams: frozenset[Key]
    is_in_use: bool = False


class Export(Struct):
    """The snapshots in a folder, and the copies that they do not replace."""

    streams: dict[Key, SavedStream] = {}
    second_copies: list[tuple[Place, Key]] = []
    """the copies that have, or may have, messages which the snapshot of their stream lacks"""
    unreadable: dict[Key, str] = {}
    """the reason for each stream without a snapshot"""
    complete_copies: dict[Key, int] = {}
    """the number of copies of each stream that have the same messages as its snapshot"""


async def export_streams(places: Sequence[Place], folder: Path) -> Export:
    """Write a snapshot of each stream to a folder. Nothing changes on the nodes. Raises ``NotDoneError``."""
    export = Export()
    store_keys = {place: await read_store_keys(place.shell) for place in places}
    keys = sorted(set(chain.from_iterable(place.streams for place in places)))
    try:
        make_directory(folder)
        for first in range(0, len(keys), _STREAMS_PER_BATCH):
            batch = keys[first : first + _STREAMS_PER_BATCH]
            with ExitStack() as stack:
                files_by_stream = await _download_batch(stack, places, batch, folder)
                for key in batch:
                    await asyncio.to_thread(_export_stream, key, files_by_stream[key], store_keys, folder, export)
    except OSError as error:
        raise NotDoneError(f"cannot write to {folder}: {reason_of(error)}") from None
    except tarfile.TarError as error:
        raise NotDoneError(f"a node has not sent its streams completely: {error}") from None
    return export


async def _download_batch(
    stack: ExitStack, places: Sequence[Place], batch: Sequence[Key], folder: Path
) -> dict[Key, dict[Place, Files]]:
    """Fetch all copies of some streams into temporary files, which last as long as ``stack``."""
    streams_by_place = {}
    size = 0
    for place in places:
        if streams := [KeptStream(*key) for key in batch if key in place.streams]:
            streams_by_place[place] = streams
            size += await size_of(place.shell, *(f"{place.path}/{stream.directory}" for stream in streams))
    # at most, each copy becomes a snapshot
    needed = 2 * size
    if needed > usable_space(folder):
        raise NotDoneError(f"the streams need {size_words(needed)} in {folder}. Use --journal DIR on another disk")

    files_by_stream: dict[Key, dict[Place, Files]] = defaultdict(dict)
    for place, streams in streams_by_place.items():
        file = stack.enter_context(TemporaryFile(dir=folder))  # noqa: SIM115 - the stack closes it
        await download(place.shell, place.path, streams, file, is_in_use=place.is_in_use)
        files_by_directory = _files_in(file)
        for stream in streams:
            files_by_stream[stream.account, stream.name][place] = files_by_directory.get(stream.directory, {})
    return files_by_stream


def _files_in(file: IO[bytes]) -> Mapping[str, Files]:
    """Return the files in a tar file, by the directory of their stream. Nothing is unpacked."""
    file.seek(0)
    archive = tarfile.TarFile(fileobj=file)
    files: dict[str, dict[str, Callable[[], bytes]]] = defaultdict(dict)
    for member in archive:
        if member.isfile() or member.islnk():
            parts = member.name.removeprefix("./").split("/")
            files["/".join(parts[:3])]["/".join(parts[3:])] = partial(_content, archive, member)
    return files


def _content(archive: tarfile.TarFile, member: tarfile.TarInfo) -> bytes:
    file = archive.extractfile(member)
    return file.read() if file else b""


def _export_stream(
    key: Key, files: Mapping[Place, Files], store_keys: Mapping[Place, Sequence[str]], folder: Path, export: Export
) -> None:
    """Write the snapshot of one stream, and add the result to ``export``."""
    copies = {}
    damage = ""
    for place, place_files in files.items():
        try:
            copies[place] = StreamFiles(key, place_files, store_keys[place])
        except DecryptionError:
            # with its key, this copy can be the best one
            export.unreadable[key] = f"on {place.shell.name}, {_NO_KEY}"
            return
        except ValueError as error:
            damage = f"its files on {place.shell.name} are not valid: {error}"
    if not copies:
        export.unreadable[key] = damage
        return
    best = _best_copy(list(copies.values()))
    covered = {place: copy for place, copy in copies.items() if copy is best or best.covers(copy)}
    export.second_copies += [(place, key) for place in files if place not in covered]
    export.complete_copies[key] = sum(copy.sequences == best.sequences for copy in covered.values())
    export.streams[key] = _write_snapshot(best, _consumer_sources(covered.values()), folder, str(len(export.streams)))


def _best_copy(copies: Sequence[StreamFiles]) -> StreamFiles:
    """Return the most complete copy. Among equally complete ones, the majority outvotes a damaged record."""
    return max(
        copies, key=lambda copy: (copy.last_sequence, len(copy.sequences), sum(map(copy.has_records_of, copies)))
    )


def _consumer_sources(copies: Iterable[StreamFiles]) -> dict[str, StreamFiles]:
    """Return the copy with the most advanced state of each consumer. A consumer need not be on every replica."""
    sources = {}
    best_progress: dict[str, tuple[int, ...]] = {}
    for copy in copies:
        for name, consumer in copy.consumers.items():
            progress = (consumer.acknowledged, consumer.delivered, -consumer.pending)
            if progress > best_progress.get(name, ()):
                best_progress[name] = progress
                sources[name] = copy
    return sources


def _write_snapshot(copy: StreamFiles, consumers: Mapping[str, StreamFiles], root: Path, folder: str) -> SavedStream:
    """Write the messages of a copy, with each consumer from its own copy, in the layout of ``nats backup``."""
    consumer_files = (source.consumer_files(name) for name, source in consumers.items())
    digest = hashlib.sha256()
    with create(root / folder / TAR) as file:
        for part in tar_of(chain(copy.message_files(), *consumer_files)):
            digest.update(part)
            file.write(part)
        size = file.tell()

    messages = len(copy.sequences)
    # after a crash, the files do not show the messages that this limit has removed
    if copy.config.get("max_msgs", 0) > 0:
        messages = min(messages, copy.config["max_msgs"])
    first_time, last_time = (datetime.fromtimestamp(seconds, UTC) for seconds in copy.times)
    state = {
        "messages": messages,
        "bytes": copy.size,
        "first_seq": copy.first_sequence,
        "first_ts": first_time.isoformat(),
        "last_seq": copy.last_sequence,
        "last_ts": last_time.isoformat(),
        "consumer_count": len(consumers),
    }
    return SavedStream(
        account=copy.account,
        name=copy.name,
        config=copy.config,
        messages=messages,
        bytes=copy.size,
        first_seq=copy.first_sequence,
        last_seq=copy.last_sequence,
        # a mirror with only earlier messages needs no rebuild
        saved_at=last_time + timedelta(milliseconds=1),
        created=copy.created,
        consumers=tuple(source.consumers[name] for name, source in consumers.items()),
        meta=write_file(root, f"{folder}/{META}", json.dumps({"config": copy.config, "state": state}).encode()),
        archive=SavedFile(f"{folder}/{TAR}", size, digest.hexdigest()),
        check="blocks",
    )
