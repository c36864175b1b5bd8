"""Backup and restore of memory streams across a restart of their only server.

A stream is first frozen: it accepts and delivers nothing, so its server acknowledges no message that the backup lacks.
Until the restore, a placeholder stream has its name, because a client that recreated it would block the restore.
"""

from __future__ import annotations

import asyncio
from collections.abc import Collection, Iterable, Iterator
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any, Final

from msgspec import Struct
from msgspec.structs import replace

from symphony_doctor.changes.jetstream.client import JetStreamClient
from symphony_doctor.changes.jetstream.closing import close_stream, closed, is_closed, restoring
from symphony_doctor.changes.jetstream.concurrency import for_each
from symphony_doctor.changes.jetstream.errors import NO_ROOM, RequestFailed, failing_as, ignoring
from symphony_doctor.changes.jetstream.server_reports import ConsumerRecord, ServerState, StreamRecord
from symphony_doctor.changes.jetstream.snapshots import back_up, last_sequence, opened, restore
from symphony_doctor.changes.jetstream.trials import trial_name, try_archive, try_consumers, try_settings
from symphony_doctor.common.polling import poll
from symphony_doctor.formats.nats.api_responses import StreamInfo
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.mirroring import Origins, Refill, is_system_view
from symphony_doctor.model.server_versions import NEW_ARCHIVES

_FROZEN: Final = "held"
_PLACEHOLDER: Final = "placeholder"
_PAUSE: Final = timedelta(hours=1)
_IN_FLIGHT_SECONDS: Final = 0.5
"""Seconds for clients to acknowledge the messages delivered before the pause."""

_ASSIGNMENT_SECONDS: Final = 20.0
"""Seconds after which a consumer that is missing was deleted by a client."""

_POLL_SECONDS: Final = 0.2


class NamedLoss(Struct, frozen=True):
    """Data that a change destroys. The user must confirm it by ``name``: a stream of ``account``, or a node."""

    name: str
    sentence: str
    account: str = ""

    @property
    def key(self) -> tuple[str, str]:
        """Return account and name."""
        return self.account, self.name

    @property
    def text(self) -> str:
        """Return the sentence with the account, because several accounts can have a stream of this name."""
        return f"{self.sentence} (account {self.account})" if self.account else self.sentence


def streams_only_in_memory(streams: Collection[StreamRecord]) -> list[StreamRecord]:
    """Return the memory streams whose messages or consumer positions no origin can restore."""
    return [
        stream
        for stream in streams
        if not stream.is_file and (_consumers_with_position(stream) or not _is_refilled_by_origin(stream))
    ]


def outvoted_streams(streams: Iterable[StreamRecord]) -> list[NamedLoss]:
    """Return a loss for each leaderless stream that has both empty replicas and replicas with messages.

    A new node starts empty too, so it can elect the empty replica as the leader. A replica in memory is empty if its
    node restarted shortly before the leader's machine was lost.
    """
    losses = []
    for stream in streams:
        # `copies` has the last sequence of the stream on each server
        nodes_with_messages = sorted(server for server, sequence in stream.copies.items() if sequence)
        has_leader = stream.leader in stream.copies
        is_partly_empty = 0 < len(nodes_with_messages) < len(stream.copies)
        # a mirror that its origin fills again loses nothing
        if has_leader or _is_refilled_by_origin(stream) or not is_partly_empty:
            continue
        sentence = (
            f"Stream {stream.name} has no leader, and its messages are only on {', '.join(nodes_with_messages)}. "
            "The new node can elect an empty replica, which loses them"
        )
        losses.append(NamedLoss(stream.name, sentence, stream.account))
    return losses


def _is_refilled_by_origin(stream: StreamRecord) -> bool:
    return stream.is_mirror and (stream.refills or is_system_view(stream.config["mirror"]["name"], "memory"))


def refillable_mirrors(cluster: Cluster) -> tuple[tuple[str, str], ...]:
    """Return account and name of the mirrors in memory whose origins have all their messages."""
    origins = Origins(cluster)
    mirrors = (stream for stream in cluster.streams if stream.config.mirror is not None and not stream.config.is_file)
    return tuple((mirror.account, mirror.name) for mirror in mirrors if origins.refill(mirror) is Refill.WHOLE)


def with_refills(streams: Iterable[StreamRecord], keys: Iterable[tuple[str, str]]) -> tuple[StreamRecord, ...]:
    """Return the streams with ``refills`` set on those in ``keys``, the result of ``refillable_mirrors``."""
    refilled_keys = set(keys)
    return tuple(replace(stream, refills=stream.key in refilled_keys) for stream in streams)


def _consumers_with_position(stream: StreamRecord) -> list[str]:
    return [consumer.name for consumer in stream.consumers if consumer.is_durable and consumer.delivered]


def memory_backup_refusal(stream: StreamRecord, server: ServerState, cluster: str) -> str:
    """Return the reason why a memory stream cannot be backed up and restored; an empty string if it can.

    ``cluster`` is the name of the cluster in which the stream is to be restored, or empty for a standalone server.
    In a cluster, the stream's placement must allow ``server``.
    """
    if server.is_clustered and not server.leader:
        return "a server without a quorum cannot back it up"
    if server.version not in NEW_ARCHIVES:
        return f"NATS {server.version} cannot back it up"
    matches_placement = _placement_allows(stream, server, cluster)
    if cluster and not matches_placement:
        return f"its placement does not match {server.name}"
    return ""


def _placement_allows(stream: StreamRecord, server: ServerState, cluster: str) -> bool:
    """Tell whether a server in the named ``cluster`` has the tags and the cluster that a stream's placement requires.

    A tag that begins with "!" is an exclusion, not a requirement, and is ignored here.
    """
    placement = stream.config.get("placement") or {}
    required_tags = {tag.lower() for tag in placement.get("tags") or () if not tag.startswith("!")}
    required_cluster = placement.get("cluster") or cluster
    return required_tags <= set(server.tags) and required_cluster == cluster


def restart_losses(streams: Collection[StreamRecord], server: ServerState, cluster: str) -> Iterator[NamedLoss]:
    """Yield the losses that a restart of the only server causes despite the backups.

    ``cluster`` is the name of the cluster that the server is in afterwards, or empty for a standalone server.
    """
    yield from _memory_stream_losses(streams, server, cluster)
    yield from _memory_consumer_losses(streams)
    yield from _repeated_sources(streams, server, cluster)


def _repeated_sources(streams: Collection[StreamRecord], server: ServerState, cluster: str) -> Iterator[NamedLoss]:
    """Yield a loss for each stream that reads a restored memory stream again, because that counts as a new one."""
    restored = {
        stream.key
        for stream in streams_only_in_memory(streams)
        if stream.messages and not memory_backup_refusal(stream, server, cluster)
    }
    restored_names = {name for _, name in restored}
    for stream in streams:
        for source in stream.config.get("sources") or ():
            origin = source["name"]
            if (stream.account, origin) in restored or (source.get("external") and origin in restored_names):
                sentence = (
                    f"Stream {stream.name} of account {stream.account} gets the messages of {origin} a second time, "
                    "because that source is in memory and is restored"
                )
                # without the account in its key, the stream is still compared afterwards
                yield NamedLoss(stream.name, sentence)


def _memory_stream_losses(streams: Collection[StreamRecord], server: ServerState, cluster: str) -> Iterator[NamedLoss]:
    """Yield a loss for each memory stream that cannot be backed up, or whose backup lacks some acknowledgements."""
    for stream in streams_only_in_memory(streams):
        # The last sequence decides, not the message count: a work queue can be empty now, and have messages a moment
        # later.
        has_had_messages = bool(stream.last)
        refusal = memory_backup_refusal(stream, server, cluster) if has_had_messages else ""
        if refusal:
            positions = " and the positions of its consumers" if _consumers_with_position(stream) else ""
            sentence = (
                f"Stream {stream.name} is in memory, and {refusal}. It loses {stream.messages:,} messages{positions}"
            )
            yield NamedLoss(stream.name, sentence, stream.account)
        elif server.is_clustered and _consumers_with_position(stream):
            # stream_backup.go, consumerStateFromInfo: a cluster saves only the acknowledgement floor
            yield NamedLoss(
                stream.name,
                f"Stream {stream.name} is in memory. Its consumers deliver again what they acknowledged out of order",
                stream.account,
            )


def _memory_consumer_losses(streams: Iterable[StreamRecord]) -> Iterator[NamedLoss]:
    """Yield a loss for each file stream with durable consumers that have their position only in memory."""
    for stream in streams:
        names = [
            consumer.name
            for consumer in stream.consumers
            if consumer.is_durable and not consumer.is_kept and consumer.delivered
        ]
        if stream.is_file and names:
            subject = f"Consumer {names[0]} has its" if len(names) == 1 else f"Consumers {', '.join(names)} have their"
            sentence = f"{subject} position in memory. Stream {stream.name} delivers its messages again"
            yield NamedLoss(stream.name, sentence, stream.account)


def placeholder(stream: StreamRecord) -> dict[str, Any]:
    """Return the configuration of an empty stream that accepts no message."""
    # an account can require max_bytes
    settings: dict[str, Any] = {
        key: stream.config[key] for key in ("name", "storage", "max_bytes") if key in stream.config
    }
    return closed({**settings, "num_replicas": 1}, _PLACEHOLDER)


async def freeze_streams(client: JetStreamClient, streams: Iterable[StreamRecord]) -> None:
    """Freeze streams for their backup: detach their subjects and pause their durable consumers.

    Their server then acknowledges no message that the backup lacks.
    """
    pause_end = (datetime.now(UTC) + _PAUSE).isoformat()

    async def freeze(stream: StreamRecord) -> None:
        accepts_messages = stream.config.get("subjects") and not stream.config.get("sealed")
        if accepts_messages:
            await close_stream(client, closed({**stream.config, "republish": None}, _FROZEN))
        durable_names = [consumer.name for consumer in stream.consumers if consumer.is_durable]
        for name in durable_names:
            await client.pause_consumer(stream.name, name, pause_end)
        await asyncio.sleep(_IN_FLIGHT_SECONDS if durable_names else 0)

    await for_each(freeze, streams)


async def back_up_frozen_stream(client: JetStreamClient, stream: StreamRecord, path: Path) -> None:
    """Back up a frozen stream to ``path``, and test that the server can restore its settings, consumers and messages.

    Do nothing if a client has deleted the stream. If only its placeholder exists, the earlier backup stays. Raises
    ``RequestFailed`` if the server would not load the backup.
    """
    info = await client.stream_unless_deleted(stream.name)
    if info is not None and not is_closed(info.config, _PLACEHOLDER):
        await back_up(client, info, path)
        config = {**stream.config, "num_replicas": 1}
        with failing_as(f"memory stream {stream.name} could not be restored after the restart"):
            await try_settings(client, config, is_clustered=False)
            await try_consumers(client, stream.name, [consumer.config for consumer in stream.consumers])
            # the test needs room beside the original stream, so a lack of room does not show that the restore would
            # fail
            with opened(path) as (head, file), ignoring(*NO_ROOM):
                await try_archive(client, config, file, head.state)


async def restore_or_unfreeze(client: JetStreamClient, stream: StreamRecord, path: Path) -> str:
    """Put a frozen memory stream back into service. Return a sentence on any loss, else an empty string.

    If the stream has survived, unfreeze it. If a restart has lost it, restore it from the backup at ``path``, or create
    it empty if there is no backup. A stream that a client has created and filled in the meantime is left as it is.
    """
    info = await client.find_stream(stream.name)
    backup_end = last_sequence(path)  # None without a backup
    # The stream is gone, or its name is held only by something that may be replaced: the join's placeholder, an unused
    # stream, or an interrupted restore.
    if info is None or await _clear_for_restore(client, stream.name, info, path, backup_end):
        if backup_end is None:
            await create_again(client, stream)
            return f"stream {stream.name} is empty: its server stopped before it had a backup" if stream.last else ""
        await restore(client, {**stream.config, "num_replicas": 1}, path)
    elif is_closed(info.config, _FROZEN):
        await _unfreeze(client, stream)
    elif info.state.last_seq < (backup_end or 0):
        return f"a client created stream {stream.name} again before it was restored. Its backup is {path}"
    # the freeze has paused the durable consumers
    await _resume_durable_consumers(client, stream)
    return ""


async def _clear_for_restore(
    client: JetStreamClient, name: str, info: StreamInfo, backup_path: Path, backup_end: int | None
) -> bool:
    """Make way for the restore of a stream whose name is in use. Return false if the existing stream must stay.

    The join's placeholder is deleted. So is a stream that has never had a message, if the backup has had some:
    ``backup_end`` is the last sequence in the backup, or ``None`` without a backup. A stream that an interrupted
    restore of this backup has left is not deleted here, because that restore is simply repeated.
    """
    is_half_restored = backup_end is not None and restoring(info.config) == backup_path.name
    if is_half_restored:
        return True
    lacks_backed_up_messages = backup_end and not info.state.last_seq
    if is_closed(info.config, _PLACEHOLDER) or lacks_backed_up_messages:
        await client.delete_stream(name, info)
        return True
    return False


async def _unfreeze(client: JetStreamClient, stream: StreamRecord) -> None:
    """Give a frozen stream its original configuration back."""
    # an interrupted test of the backup can have left its trial stream
    await client.delete_stream(trial_name(stream.name))
    await client.update_stream(stream.config)


async def _resume_durable_consumers(client: JetStreamClient, stream: StreamRecord) -> None:
    for consumer in stream.consumers:
        if consumer.is_durable:
            await _resume_consumer(client, stream.name, consumer)


async def create_again(client: JetStreamClient, stream: StreamRecord) -> None:
    """Create an empty stream with its durable consumers, unless a client has done so."""
    if await client.find_stream(stream.name) is None:
        config = {**stream.config, "num_replicas": 1}
        await client.create_stream({**config, "sealed": False})
        if config.get("sealed"):
            await client.update_stream(config)
    await create_consumers(client, stream)


async def create_consumers(client: JetStreamClient, stream: StreamRecord) -> None:
    """Recreate the durable consumers that were in memory when their server stopped."""
    for consumer in stream.consumers:
        is_lost = consumer.is_durable and not (stream.is_file and consumer.is_kept)
        if is_lost and await client.find_consumer(stream.name, consumer.name) is None:
            replicas = min(1, consumer.config.get("num_replicas", 0))
            await client.create_consumer(stream.name, {**consumer.config, "num_replicas": replicas})


async def _resume_consumer(client: JetStreamClient, stream: str, consumer: ConsumerRecord) -> None:
    """End the pause for the backup, by giving a consumer its original ``pause_until``.

    Retry for a while, because a cluster confirms a restore before it has assigned the consumers.
    """
    original_pause = consumer.config.get("pause_until")
    async for _ in poll(_ASSIGNMENT_SECONDS, _POLL_SECONDS):
        await client.pause_consumer(stream, consumer.name, original_pause)
        with suppress(RequestFailed):
            info = await client.find_consumer(stream, consumer.name)
            if info is not None and info.config.get("pause_until") == original_pause:
                return
