"""Reads the streams of a stopped instance from its disk, and writes the first state of the meta group to a node.

Clients create and change streams until the server stops, so only the disk is complete. An encrypted disk shows only
whether a stream or a consumer changed since the server last reported it.
"""

from __future__ import annotations

import hashlib
import json
from collections.abc import Collection, Iterable, Iterator, Mapping
from datetime import UTC, datetime
from typing import Any, Final

from msgspec.structs import replace

from symphony_doctor.changes.jetstream.server_reports import ConsumerRecord, StreamRecord
from symphony_doctor.changes.join.memory import placeholder
from symphony_doctor.changes.nodes import files as node_files
from symphony_doctor.changes.nodes.shell import NodeShell
from symphony_doctor.formats.nats.first_meta_state import GROUP, Asset, StreamAssets
from symphony_doctor.formats.position import NOT_JSON
from symphony_doctor.remedies.scripts import script

_MAX_DIRECTORIES_PER_COPY: Final = 100
_NOT_CONFIG: Final = frozenset({"Created", "Name"})
"""The fields of meta.inf that are not configuration. Newer servers do not run a stream with unknown fields."""

_SERVER_METADATA: Final = frozenset({"_nats.ver", "_nats.level"})
"""Metadata that a server adds to its responses, and does not store."""


class ChangedMeanwhile(Exception):  # noqa: N818 - named by what it is
    """A stream or consumer in an encrypted store is newer than the last report of its server."""


async def read_metafiles(shell: NodeShell, store: str, *, is_running: bool) -> dict[str, bytes]:
    """Return the meta.inf of each stream and consumer by its directory, such as ``ACCOUNT/streams/NAME``."""
    pack = (
        "for f in */streams/*/meta.inf */streams/*/obs/*/meta.inf; do "
        '[ ! -f "$f" ] || printf "./%s\\0" "$f"; done | xargs -0 -r tar -chf - || [ -n "$0" ]'
    )
    folder = f"{store}/jetstream"
    if not await shell.exists(folder):
        return {}
    # a running server removes consumers meanwhile
    command = ("sh", "-c", pack, "running" if is_running else "")
    contents = await shell.read_archives(script("as_service"), folder, *command, what=f"read {store}")
    return {path.removesuffix("/meta.inf"): content for path, content in contents.items()}


def digests(metafiles: Mapping[str, bytes]) -> dict[str, str]:
    """Return a short digest of each file."""
    return {path: hashlib.sha256(content).hexdigest()[:16] for path, content in metafiles.items()}


def streams_at_stop(
    reported: Iterable[StreamRecord], earlier: Mapping[str, str], metafiles: Mapping[str, bytes]
) -> tuple[StreamRecord, ...]:
    """Return the streams that a server had when it stopped: its last report, corrected by the files on its disk.

    Clients can create, change and delete streams between the report and the stop. ``metafiles`` has each meta.inf of
    the stopped server, by its directory, and ``earlier`` has their digests from before the report. Raises
    ``ChangedMeanwhile`` if a changed file is encrypted.
    """
    changed_paths = {path for path, digest in digests(metafiles).items() if earlier.get(path) != digest}
    reported_by_path = {_directory(stream): stream for stream in reported}
    # a memory stream has no files, unless a file stream has taken its name since the report
    in_memory = [
        stream for path, stream in reported_by_path.items() if not stream.is_file and path not in changed_paths
    ]
    on_disk = _file_streams_at_stop(reported_by_path, changed_paths, metafiles)
    return (*in_memory, *on_disk)


def _file_streams_at_stop(
    reported_by_path: Mapping[str, StreamRecord], changed_paths: Collection[str], metafiles: Mapping[str, bytes]
) -> list[StreamRecord]:
    """Return the file streams that a stopped server has on its disk, each with its consumers.

    ``metafiles`` has each meta.inf on the disk by its directory. A stream is as the server last reported it, unless
    its directory is among the ``changed_paths``: its meta.inf then has the newer configuration.
    """
    streams = []
    for path, consumer_names in _consumers_by_stream(metafiles).items():
        stream = reported_by_path.get(path)
        if path in changed_paths:
            stream = _stream_from_metafile(path, metafiles[path], stream)
        if stream is None:
            continue  # the server did not load this stream, because its account is gone
        if stream.is_file and path in metafiles:
            consumers = tuple(_consumers_at_stop(stream, consumer_names, changed_paths, metafiles))
            streams.append(replace(stream, consumers=consumers))
    return streams


def _stream_from_metafile(directory: str, metafile: bytes, reported: StreamRecord | None) -> StreamRecord:
    """Return a stream whose meta.inf has changed since the server's last report, with the configuration in that file.

    If the file has the creation time of the ``reported`` stream, a client has only updated that stream. Otherwise a
    client has created the stream after the report, so nothing is known of its messages, and it is recorded as empty.
    """
    account, _, name = directory.split("/")
    created, config = _decode_metafile(directory, metafile)
    if reported is not None and reported.created == created:
        return replace(reported, config=config)
    return StreamRecord(account, name, config, 0, 0, 0, created=created)


def _consumers_by_stream(directories: Iterable[str]) -> dict[str, list[str]]:
    """Return the consumer names by stream directory, from paths of the form ``ACCOUNT/streams/NAME[/obs/CONSUMER]``."""
    consumers: dict[str, list[str]] = {}
    for path in directories:
        account, _, name, *below_stream = path.split("/")
        consumers.setdefault(f"{account}/streams/{name}", []).extend(below_stream[1:])
    return consumers


def _consumers_at_stop(
    stream: StreamRecord, names_on_disk: Collection[str], changed_paths: Collection[str], metafiles: Mapping[str, bytes]
) -> Iterator[ConsumerRecord]:
    """Yield the consumers that a stream had when its server stopped: the reported ones, corrected by the disk.

    A consumer whose meta.inf changed after the report gets the configuration in that file. A reported consumer that is
    neither on the disk nor in memory was deleted, and is omitted.
    """
    reported = {consumer.name: consumer for consumer in stream.consumers}
    for name in dict.fromkeys((*reported, *names_on_disk)):
        path = f"{_directory(stream)}/obs/{name}"
        consumer = reported.get(name)
        if path in changed_paths:
            yield _consumer_from_metafile(name, path, metafiles[path], consumer)
        elif consumer is not None and (name in names_on_disk or consumer.config.get("mem_storage")):
            yield consumer


def _consumer_from_metafile(
    name: str, directory: str, metafile: bytes, reported: ConsumerRecord | None
) -> ConsumerRecord:
    """Return a consumer whose meta.inf has changed since the server's last report, with the configuration in that file.

    If the file has the creation time of the ``reported`` consumer, a client has only updated that consumer, so it keeps
    its position in the stream. Otherwise a client has created it after the report, and its position is recorded as 0.
    """
    created, config = _decode_metafile(directory, metafile)
    if reported and reported.created == created:
        return ConsumerRecord(name, config, reported.acknowledged, reported.delivered, created=created)
    return ConsumerRecord(name, config, 0, 0, created=created)


def _directory(stream: StreamRecord) -> str:
    return f"{stream.account}/streams/{stream.name}"


def _decode_metafile(path: str, content: bytes) -> tuple[str, dict[str, Any]]:
    try:
        fields = json.loads(content)
        return str(fields["Created"]), {key: value for key, value in fields.items() if key not in _NOT_CONFIG}
    except (KeyError, TypeError, *NOT_JSON):
        raise ChangedMeanwhile(path.split("/")[2]) from None


def assets_for_first_state(
    streams: Iterable[StreamRecord], carried: Collection[tuple[str, str]]
) -> Iterator[StreamAssets]:
    """Yield each stream with its consumers, as the first state of the meta group assigns them.

    ``carried`` has the account and the name of the memory streams that are backed up. Each starts as a placeholder
    without consumers, which reserves its name until the restore. Any other memory stream starts empty.
    """
    now = datetime.now(UTC).isoformat()
    for stream in streams:
        if stream.key in carried:
            yield StreamAssets(stream.account, Asset(stream.name, now, placeholder(stream)))
            continue
        consumer_assets = _consumer_assets(stream, now)
        stream_asset = Asset(stream.name, stream.created or now, _stored_config(stream.config))
        yield StreamAssets(stream.account, stream_asset, consumer_assets)


def _consumer_assets(stream: StreamRecord, now: str) -> tuple[Asset, ...]:
    """Return the consumers of a stream that a new meta group must assign: those that are durable or stored on disk.

    An ephemeral consumer in memory is left out, because its client creates it again. A consumer without a known
    creation time gets the time ``now``.
    """
    assets = []
    for consumer in stream.consumers:
        is_on_disk = stream.is_file and not consumer.config.get("mem_storage")
        if consumer.is_durable or is_on_disk:
            assets.append(Asset(consumer.name, consumer.created or now, _stored_config(consumer.config)))
    return tuple(assets)


def _stored_config(config: Mapping[str, Any]) -> dict[str, Any]:
    metadata = {key: value for key, value in (config.get("metadata") or {}).items() if key not in _SERVER_METADATA}
    return {**config, "metadata": metadata or None}


async def write_state(shell: NodeShell, folder: str, files: Mapping[str, bytes], kept: str) -> None:
    """Replace ``folder``, the ``_js_`` of a store, with a meta group's state. The old one moves to ``kept``."""
    contents = {f"{GROUP}/{path}": content for path, content in files.items()}
    await node_files.write_directory(shell, folder, contents, kept)


async def restore_missing(shell: NodeShell, saved: str, store: str) -> tuple[str, ...]:
    """Copy the streams and consumers that a stopped node's ``store`` lacks from its backup ``saved``.

    Return their directories. A server that has run clustered deletes the streams that its meta group does not know.
    """
    in_backup = await read_metafiles(shell, saved, is_running=False)
    in_store = await read_metafiles(shell, store, is_running=False)
    missing = in_backup.keys() - in_store.keys()
    directories = []
    for path in sorted(missing):
        stream_directory = "/".join(path.split("/")[:3])
        # the copy of a stream includes its consumers
        if path == stream_directory or stream_directory not in missing:
            directories.append(path)
    for first in range(0, len(directories), _MAX_DIRECTORIES_PER_COPY):
        members = [f"jetstream/{path}" for path in directories[first : first + _MAX_DIRECTORIES_PER_COPY]]
        await node_files.copy(shell, saved, shell, store, members=members, kept=f"{saved}/incomplete")
    return tuple(directories)
