"""The proof that a saved stream loads, before the stream of its name is deleted."""

from __future__ import annotations

import asyncio
from typing import Final

from symphony_doctor.backup.memory_streams import replay
from symphony_doctor.backup.obstacles import obstacle
from symphony_doctor.backup.restore.capacity import has_room_beside, load_obstacle
from symphony_doctor.backup.restore.stream import LIMITS_OF_TIER, Loader
from symphony_doctor.formats.backup_manifest import SavedStream
from symphony_doctor.jetstream.closing import reopened
from symphony_doctor.jetstream.errors import RequestFailed, ignoring
from symphony_doctor.jetstream.responses import Config
from symphony_doctor.jetstream.trials import trial_stream, try_archive, try_consumers, try_settings
from symphony_doctor.safety.room import Room

_FOR_CONSUMERS: Final = ("retention", "consumer_limits")
"""The settings of a stream that decide which consumers it can have."""

_FOR_REPLAY: Final = ("max_bytes", "max_age", "allow_msg_ttl", "allow_msg_counter")


async def prove_settings(loader: Loader, saved: SavedStream, replicas: int, room: Room) -> Config:
    """Return the final configuration of a stream. Raises ``RequestFailed`` if the servers would refuse it."""
    config = {**reopened(saved.config), "num_replicas": replicas}
    await try_settings(loader.client, config, is_clustered=len(room.nodes) > 1)
    return config


async def prove(loader: Loader, saved: SavedStream, replicas: int, room: Room, live: Config) -> None:
    """Raise ``RequestFailed`` unless a saved stream can take the place of the ``live`` one.

    The servers judge settings, placement, consumers and messages. The room is calculated, because a second full copy
    would take it from clients. Without room even for a trial stream, the doctor reads the messages itself.
    """
    client = loader.client
    consumers = [each.config for each in saved.consumers]
    config = await prove_settings(loader, saved, replicas, room)
    head = loader.head(saved)
    unpacked = loader.unpacked_size(saved)
    ways = [each.config for each in loader.ways(saved, replicas)]
    if reason := load_obstacle(room, saved, ways, unpacked, head.state.get("consumer_count", 0)):
        raise RequestFailed(reason)
    is_placed = False
    with ignoring(*LIMITS_OF_TIER):
        async with trial_stream(client, config, *_FOR_CONSUMERS) as trial:
            await client.create_stream(trial)
            await try_consumers(client, trial["name"], consumers)
            is_placed = True
    if not is_placed and all(live.get(key) == config.get(key) for key in _FOR_CONSUMERS):
        await try_consumers(client, saved.name, consumers)
    if saved.archive is None:
        return
    size = saved.bytes if loader.replays(saved) else unpacked
    # a failed upload to several replicas can crash a server before 2.15
    for count in sorted({1, 1 if unpacked else replicas}):
        if size and not has_room_beside(room, saved, count, size):
            continue
        with ignoring(*LIMITS_OF_TIER), loader.archive(saved.archive) as file:
            if loader.replays(saved):
                async with trial_stream(client, {**ways[0], "num_replicas": count}, *_FOR_REPLAY) as trial:
                    await replay(client, trial, file)
            else:
                await try_archive(client, {**config, "num_replicas": count}, file, head.state)
            return
    payload = client.max_payload if loader.replays(saved) else client.server_payload
    if reason := (await asyncio.to_thread(obstacle, loader.backup, saved, payload))[0]:
        raise RequestFailed(reason)
