"""The proof that a saved stream loads, before the stream of its name is deleted."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from typing import Final

from symphony_doctor.changes.backup.memory_streams import replay
from symphony_doctor.changes.backup.restore.capacity import has_room_beside, load_refusal
from symphony_doctor.changes.backup.restore.stream import LIMITS_OF_TIER, Loader
from symphony_doctor.changes.backup.restore_problems import find_restore_problem
from symphony_doctor.changes.jetstream.client import JetStreamClient
from symphony_doctor.changes.jetstream.closing import reopened
from symphony_doctor.changes.jetstream.errors import RequestFailed, ignoring
from symphony_doctor.changes.jetstream.trials import trial_stream, try_archive, try_consumers, try_settings
from symphony_doctor.formats.backup_manifest import SavedStream
from symphony_doctor.formats.nats.api_responses import Config
from symphony_doctor.safety.room import Room

_CONSUMER_SETTINGS: Final = ("retention", "consumer_limits")
"""The settings of a stream that decide which consumers it can have."""

_REPLAY_SETTINGS: Final = ("max_bytes", "max_age", "allow_msg_ttl", "allow_msg_counter")
"""The settings of a stream that decide which published messages it accepts."""


async def prove_settings(loader: Loader, saved: SavedStream, replicas: int, room: Room) -> Config:
    """Return the final configuration of a stream. Raises ``RequestFailed`` if the servers would refuse it."""
    config = {**reopened(saved.config), "num_replicas": replicas}
    await try_settings(loader.client, config, is_clustered=len(room.nodes) > 1)
    return config


async def prove(loader: Loader, saved: SavedStream, replicas: int, room: Room, live: Config) -> None:
    """Test that a saved stream would load, before the existing stream of its name is deleted for it.

    The servers judge its settings, placement, consumers and messages, on a temporary trial stream that keeps one
    message. Whether the whole stream fits is calculated from the limits and the usage in ``room``, because a second
    full copy would take storage from clients. ``live`` is the configuration of the existing stream.

    Raises ``RequestFailed`` with the reason if a test fails.
    """
    config = await prove_settings(loader, saved, replicas, room)
    head = loader.head(saved)
    # 0 unless the archive is a tar file
    tar_size = loader.unpacked_size(saved)
    upload_configs = [options.config for options in loader.upload_options(saved, replicas)]
    consumer_count = head.state.get("consumer_count", 0)
    if reason := load_refusal(room, saved, upload_configs, tar_size, consumer_count):
        raise RequestFailed(reason)
    client = loader.client
    await _prove_consumers(client, saved, config, live)
    if saved.archive is None:
        # the backup has no messages to test
        return

    # if the servers cannot read the archive, a restore publishes (replays) the messages one by one instead
    is_replayed = loader.replays(saved)
    trial_size = saved.bytes if is_replayed else tar_size
    for count in _trial_replica_counts(room, saved, replicas, trial_size, is_tar=bool(tar_size)):
        # one successful trial suffices; if the account's limits refuse this replica count, the next one is tried
        with ignoring(*LIMITS_OF_TIER), loader.archive(saved.archive) as file:
            if is_replayed:
                replay_config = {**upload_configs[0], "num_replicas": count}
                async with trial_stream(client, replay_config, *_REPLAY_SETTINGS) as trial:
                    await replay(client, trial, file)
            else:
                await try_archive(client, {**config, "num_replicas": count}, file, head.state)
            return

    # no trial stream fits, so the servers cannot judge the messages
    await _prove_messages_locally(loader, saved, is_replayed=is_replayed)


def _trial_replica_counts(
    room: Room, saved: SavedStream, replicas: int, trial_size: int, *, is_tar: bool
) -> Iterator[int]:
    """Yield the replica counts with which a trial stream of ``trial_size`` bytes fits beside the existing stream.

    One replica comes first, then the planned ``replicas``. A tar file is tried only with one replica, because a failed
    upload of it to several can crash a server before 2.15.
    """
    counts = [1] if is_tar else sorted({1, replicas})
    for count in counts:
        if not trial_size or has_room_beside(room, saved, count, trial_size):
            yield count


async def _prove_messages_locally(loader: Loader, saved: SavedStream, *, is_replayed: bool) -> None:
    """Read the saved messages of a stream on this machine, and raise ``RequestFailed`` if a server would refuse one.

    ``is_replayed`` means that the restore publishes them one by one, so that the client's size limit applies.
    """
    max_payload = loader.client.max_payload if is_replayed else loader.client.server_payload
    refusal, _warning = await asyncio.to_thread(find_restore_problem, loader.backup, saved, max_payload)
    if refusal:
        raise RequestFailed(refusal)


async def _prove_consumers(client: JetStreamClient, saved: SavedStream, config: Config, live: Config) -> None:
    """Test that the servers accept a stream's ``config`` and its saved consumers. Raises ``RequestFailed`` otherwise.

    The test uses a temporary trial stream. If the account's limits allow no further stream, the consumers are tried
    on the existing stream, whose configuration is ``live``. That needs the same retention and consumer limits,
    because these decide which consumers a stream can have. Otherwise the consumers stay untested.
    """
    consumers = [consumer.config for consumer in saved.consumers]
    is_proven = False
    with ignoring(*LIMITS_OF_TIER):
        async with trial_stream(client, config, *_CONSUMER_SETTINGS) as trial:
            await client.create_stream(trial)
            await try_consumers(client, trial["name"], consumers)
            is_proven = True
    if not is_proven and all(live.get(key) == config.get(key) for key in _CONSUMER_SETTINGS):
        await try_consumers(client, saved.name, consumers)
