"""Reading stream directories from the nodes, and writing the most complete replica of each stream as a snapshot."""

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

from symphony_doctor.changes.backup.node_files import read_store_keys
from symphony_doctor.changes.backup.restore.origins import Key
from symphony_doctor.changes.backup.restore_points.stream_files import Files, ReplicaFiles
from symphony_doctor.changes.backup.save.run import usable_space
from symphony_doctor.changes.backup.stream_copy import create, make_directory, write_file
from symphony_doctor.changes.nodes.places import size_of
from symphony_doctor.changes.nodes.shell import NodeShell
from symphony_doctor.changes.nodes.stream_directories import download
from symphony_doctor.common.errors import NotDoneError
from symphony_doctor.formats.backup_manifest import SavedFile, SavedStream
from symphony_doctor.formats.nats.archive_writing import tar_of
from symphony_doctor.formats.nats.store_encryption import DecryptionError
from symphony_doctor.formats.nats.stream_archive import META, TAR
from symphony_doctor.model.restore_points import KeptStream
from symphony_doctor.model.sizes import format_size
from symphony_doctor.sources.backups import reason_of

_STREAMS_PER_BATCH: Final = 50
"""Even with the longest names, so many paths fit on a command line."""

_NO_KEY: Final = (
    "it is encrypted, and neither jetstream.key nor prev_key of nats.config opens it. If the server gets its key from "
    "an environment variable, set that variable for the doctor too"
)


class StreamLocation(Struct, frozen=True, eq=False):
    """Some streams in a restore point or in a store. Those of a store that ``is_in_use`` only serve a dry run."""

    shell: NodeShell
    path: str
    streams: frozenset[Key]
    is_in_use: bool = False


class Export(Struct):
    """The snapshots in a folder, and the copies that they do not replace."""

    streams: dict[Key, SavedStream] = {}
    second_copies: list[tuple[StreamLocation, Key]] = []
    """the copies that have, or may have, messages which the snapshot of their stream lacks"""
    unreadable: dict[Key, str] = {}
    """the reason for each stream without a snapshot"""
    complete_copies: dict[Key, int] = {}
    """the number of copies of each stream that have the same messages as its snapshot"""


async def export_streams(places: Sequence[StreamLocation], folder: Path) -> Export:
    """Download the streams in the ``places`` from their nodes, and write one snapshot of each stream to ``folder``.

    If several nodes have a stream, the snapshot is of the most complete replica. The result also names the streams
    that cannot be read, and the replicas that have further messages. Nothing changes on the nodes. Raises
    ``NotDoneError``.
    """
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
    stack: ExitStack, places: Sequence[StreamLocation], batch: Sequence[Key], folder: Path
) -> dict[Key, dict[StreamLocation, Files]]:
    """Download every replica of the streams in ``batch``, and return their files by stream and then by place.

    A place is a restore point or a store on one node. Each sends one tar file, which is stored as a temporary file in
    ``folder`` and lasts as long as ``stack``. Raises ``NotDoneError`` before any download if the disk is too small.
    """
    streams_by_place = {}
    for place in places:
        if streams := [KeptStream(*key) for key in batch if key in place.streams]:
            streams_by_place[place] = streams
    await _require_room_for_download(streams_by_place, folder)

    files_by_stream: dict[Key, dict[StreamLocation, Files]] = defaultdict(dict)
    for place, streams in streams_by_place.items():
        file = stack.enter_context(TemporaryFile(dir=folder))  # noqa: SIM115 - the stack closes it
        await download(place.shell, place.path, streams, file, is_in_use=place.is_in_use)
        files_by_directory = _files_in(file)
        for stream in streams:
            files_by_stream[stream.account, stream.name][place] = files_by_directory.get(stream.directory, {})
    return files_by_stream


async def _require_room_for_download(
    streams_by_place: Mapping[StreamLocation, Sequence[KeptStream]], folder: Path
) -> None:
    """Raise ``NotDoneError`` unless ``folder`` has room for twice the size that these streams have on their nodes.

    The downloads take that size once, and the snapshots that are made of them take at most as much again.
    """
    download_bytes = 0
    for place, streams in streams_by_place.items():
        directories = [f"{place.path}/{stream.directory}" for stream in streams]
        download_bytes += await size_of(place.shell, *directories)
    needed = 2 * download_bytes
    if needed > usable_space(folder):
        raise NotDoneError(f"the streams need {format_size(needed)} in {folder}. Use --journal DIR on another disk")


def _files_in(file: IO[bytes]) -> Mapping[str, Files]:
    """Return a reading function for each file in a tar file, by its stream's directory and its path in that directory.

    Nothing is unpacked until such a function is called.
    """
    file.seek(0)
    archive = tarfile.TarFile(fileobj=file)
    files: dict[str, dict[str, Callable[[], bytes]]] = defaultdict(dict)
    for member in archive:
        if member.isfile() or member.islnk():
            parts = member.name.removeprefix("./").split("/")
            # a stream's directory is ACCOUNT/streams/NAME
            stream_directory = "/".join(parts[:3])
            path_in_stream = "/".join(parts[3:])
            files[stream_directory][path_in_stream] = partial(_content, archive, member)
    return files


def _content(archive: tarfile.TarFile, member: tarfile.TarInfo) -> bytes:
    file = archive.extractfile(member)
    return file.read() if file else b""


def _export_stream(
    key: Key,
    files: Mapping[StreamLocation, Files],
    store_keys: Mapping[StreamLocation, Sequence[str]],
    folder: Path,
    export: Export,
) -> None:
    """Write a snapshot of the most complete replica of one stream to ``folder``, and record the result in ``export``.

    ``files`` has the stream's files from each place, which is a restore point or a store on one node. ``store_keys``
    has the keys that decrypt them. The stream is recorded as unreadable if no replica is valid, or if any replica
    cannot be decrypted.
    """
    replicas = {}
    damage = ""
    for place, place_files in files.items():
        try:
            replicas[place] = ReplicaFiles(key, place_files, store_keys[place])
        except DecryptionError:
            # with its key, this replica can turn out to be the most complete one
            export.unreadable[key] = f"on {place.shell.name}, {_NO_KEY}"
            return
        except ValueError as error:
            damage = f"its files on {place.shell.name} are not valid: {error}"
    if not replicas:
        export.unreadable[key] = damage
        return

    best = _most_complete(list(replicas.values()))
    covered = _replicas_covered_by(best, replicas)
    # the snapshot does not replace the other replicas, because they can have messages that it lacks
    export.second_copies += [(place, key) for place in files if place not in covered]
    # the number of replicas that have exactly the messages of the snapshot
    export.complete_copies[key] = sum(replica.sequences == best.sequences for replica in covered.values())
    consumer_sources = _consumer_sources(covered.values())
    # the subfolders of the snapshots are numbered
    subfolder = str(len(export.streams))
    export.streams[key] = _write_snapshot(best, consumer_sources, folder, subfolder)


def _replicas_covered_by(
    best: ReplicaFiles, replicas: Mapping[StreamLocation, ReplicaFiles]
) -> dict[StreamLocation, ReplicaFiles]:
    """Return the replicas that a snapshot of ``best`` can replace without the loss of a message, including ``best``."""
    return {place: replica for place, replica in replicas.items() if replica is best or best.covers(replica)}


def _most_complete(replicas: Sequence[ReplicaFiles]) -> ReplicaFiles:
    """Return the replica with the highest last sequence, and among those the one with the most messages.

    If several remain, the one wins whose records most replicas share, so that a damaged record is not chosen.
    """

    def rank(replica: ReplicaFiles) -> tuple[int, int, int]:
        equal_replica_count = sum(map(replica.has_records_of, replicas))
        return replica.last_sequence, len(replica.sequences), equal_replica_count

    return max(replicas, key=rank)


def _consumer_sources(replicas: Iterable[ReplicaFiles]) -> dict[str, ReplicaFiles]:
    """Return the replica with the most advanced state of each consumer, by the consumer's name.

    A consumer need not be on every replica of its stream.
    """
    sources = {}
    best_progress: dict[str, tuple[int, ...]] = {}
    for replica in replicas:
        for name, consumer in replica.consumers.items():
            # the higher acknowledged sequence wins, then the higher delivered one, then fewer unacknowledged messages
            progress = (consumer.acknowledged, consumer.delivered, -consumer.pending)
            if progress > best_progress.get(name, ()):
                best_progress[name] = progress
                sources[name] = replica
    return sources


def _write_snapshot(
    replica: ReplicaFiles, replica_by_consumer: Mapping[str, ReplicaFiles], root: Path, folder: str
) -> SavedStream:
    """Write a replica's messages as a snapshot to ``root / folder``, and return the stream's entry for a manifest.

    The layout is that of ``nats backup``: a tar file, and backup.json with the configuration and the state. The
    files of each consumer are taken from the replica that ``replica_by_consumer`` names for it.
    """
    consumer_files = (source.consumer_files(name) for name, source in replica_by_consumer.items())
    digest = hashlib.sha256()
    with create(root / folder / TAR) as file:
        for part in tar_of(chain(replica.message_files(), *consumer_files)):
            digest.update(part)
            file.write(part)
        size = file.tell()

    messages = len(replica.sequences)
    # After a crash, the files can still list messages that max_msgs has removed, so cap the count at that limit.
    if replica.config.get("max_msgs", 0) > 0:
        messages = min(messages, replica.config["max_msgs"])
    first_time, last_time = (datetime.fromtimestamp(seconds, UTC) for seconds in replica.times)
    state = {
        "messages": messages,
        "bytes": replica.size,
        "first_seq": replica.first_sequence,
        "first_ts": first_time.isoformat(),
        "last_seq": replica.last_sequence,
        "last_ts": last_time.isoformat(),
        "consumer_count": len(replica_by_consumer),
    }
    meta_content = json.dumps({"config": replica.config, "state": state}).encode()
    return SavedStream(
        account=replica.account,
        name=replica.name,
        config=replica.config,
        messages=messages,
        bytes=replica.size,
        first_seq=replica.first_sequence,
        last_seq=replica.last_sequence,
        # A restore rebuilds a mirror that has messages from after `saved_at`. With a time just after the last message,
        # a mirror that has only the saved messages can stay.
        saved_at=last_time + timedelta(milliseconds=1),
        created=replica.created,
        consumers=tuple(source.consumers[name] for name, source in replica_by_consumer.items()),
        meta=write_file(root, f"{folder}/{META}", meta_content),
        archive=SavedFile(f"{folder}/{TAR}", size, digest.hexdigest()),
        # the message count was not compared with a live stream; "messages" would claim that
        check="blocks",
    )
