"""The durable consumers of a restored stream: those that its archive lacks, and those that are ahead of it.

An archive from before NATS 2.15 has only the consumers on the disk of the stream's leader. Their state is read after
the messages, so a consumer can have delivered sequences that the restored stream will give to new messages.
"""

from __future__ import annotations

import asyncio
import json
import time
from collections.abc import Mapping
from typing import Any, Final

from nats.aio.client import Client

from symphony_doctor.formats.backup_manifest import SavedConsumer, SavedStream
from symphony_doctor.jetstream.restore_requests import Info, consumer_info, list_names
from symphony_doctor.jetstream.servers import RequestFailed, ask_jetstream
from symphony_doctor.safety.ledger import ConsumerCopy, Position

_ASSIGNED: Final = 20.0
"""Seconds in which a cluster assigns the consumers of an archive. It confirms the restore before that."""

_MOST_SKIPPED: Final = 200_000
"""Messages that are acknowledged one by one to reach a position."""

_BATCH: Final = 256
_ANSWER: Final = 30.0
_POLL: Final = 0.05
_START: Final = Position(0, 0)


async def restore_consumers(
    client: Client, saved: SavedStream, *, in_archive: int, last: int, can_reset: bool
) -> tuple[list[ConsumerCopy], list[str]]:
    """Give a closed stream all saved consumers. Return what the ledger must find, and sentences on any change.

    ``in_archive`` is the number of consumers that the server has restored. Raises ``RequestFailed``.
    """
    if not saved.consumers:
        return [], []
    until, listing = time.monotonic() + _ASSIGNED, f"CONSUMER.NAMES.{saved.name}"
    while len(names := await list_names(client, listing, "consumers")) < in_archive and time.monotonic() < until:
        if names >= {each.name for each in saved.consumers}:
            break
        await asyncio.sleep(_POLL)
    expected, notes = [], []
    for consumer in saved.consumers:
        subject, floor = f"{saved.name}.{consumer.name}", min(consumer.acknowledged, last)
        info = await _assigned(client, saved.name, consumer.name) if consumer.name in names else None
        if info is not None and (saved.method == "definition" or info["delivered"]["stream_seq"] <= last):
            if can_reset:
                await _replicate_position(client, saved, info)
            # the archive of a cluster has only the acknowledgement floor from NATS 2.15 on
            position = Position(floor, consumer.deliveries) if saved.method == "snapshot" else _START
            expected.append(ConsumerCopy(consumer.name, consumer.config, "", position, position, "", ()))
            continue
        if info is not None:
            floor = min(info["ack_floor"]["stream_seq"], last)
            await ask_jetstream(client, f"CONSUMER.DELETE.{subject}", {})
        config = await _create_at(
            client, saved, consumer, consumer.acknowledged if saved.method == "definition" else floor
        )
        expected.append(ConsumerCopy(consumer.name, config, "", _START, _START, "", ()))
        if config != consumer.config:
            notes.append(f"consumer {consumer.name} keeps its position through opt_start_seq {config['opt_start_seq']}")
    return expected, notes


async def _assigned(client: Client, stream: str, name: str) -> Info | None:
    """Return CONSUMER.INFO of a listed consumer. Its servers learn of it later than the meta leader."""
    until = time.monotonic() + _ASSIGNED
    while (info := await consumer_info(client, stream, name)) is None and time.monotonic() < until:  # noqa: ASYNC110
        await asyncio.sleep(_POLL)
    return info


async def _replicate_position(client: Client, saved: SavedStream, info: Info) -> None:
    """Put the position of a replicated consumer in memory into its Raft log, by a reset to that position.

    A restore gives it to each replica only once, so a replica that restarts would begin at the first message.
    """
    is_in_memory = saved.config.get("storage") == "memory" or info["config"].get("mem_storage")
    floor, name = info["ack_floor"]["stream_seq"], info["name"]
    if is_in_memory and floor and (info.get("cluster") or {}).get("replicas"):
        # without a sequence, the server resets to the acknowledgement floor
        await ask_jetstream(client, f"CONSUMER.RESET.{saved.name}.{name}", {})


async def _create(client: Client, stream: str, name: str, config: Mapping[str, Any]) -> dict[str, Any]:
    # the newer subject adds ``name`` to the configuration
    verb = "CREATE" if config.get("name") else "DURABLE.CREATE"
    return await ask_jetstream(client, f"CONSUMER.{verb}.{stream}.{name}", {"stream_name": stream, "config": config})


async def _create_at(client: Client, saved: SavedStream, consumer: SavedConsumer, floor: int) -> dict[str, Any]:
    """Create a consumer that continues after ``floor``, and return its configuration.

    Clients that declare their consumer are refused if its deliver policy has changed. So that is the last resort.
    """
    config, stream, name = consumer.config, saved.name, consumer.name
    from_start = config.get("deliver_policy", "all") == "all"
    # a work queue has no acknowledged message, and allows no other policy
    if saved.config.get("retention") == "workqueue" or (from_start and floor < max(1, saved.first_seq)):
        await _create(client, stream, name, config)
        return config
    later = {key: value for key, value in config.items() if key != "opt_start_time"}
    later |= {"deliver_policy": "by_start_sequence", "opt_start_seq": floor + 1}
    ahead = (await _create(client, stream, name, later))["num_pending"]
    can_pull = not any(config.get(key) for key in ("deliver_subject", "priority_groups", "pause_until"))
    is_plain = from_start and can_pull and config.get("replay_policy") != "original" and saved.method != "definition"
    # without the consumer, an interest stream would drop its messages
    if not is_plain or saved.config.get("retention") == "interest" or floor - saved.first_seq > _MOST_SKIPPED:
        return later
    await ask_jetstream(client, f"CONSUMER.DELETE.{stream}.{name}", {})
    count = (await _create(client, stream, name, config))["num_pending"] - ahead
    await _acknowledge(client, f"{stream}.{name}", config, count)
    return config


async def _acknowledge(client: Client, subject: str, config: Mapping[str, Any], count: int) -> None:
    """Fetch and acknowledge the next messages of a pull consumer."""
    most = min(each for each in (_BATCH, config.get("max_batch", 0), config.get("max_ack_pending", 0)) if each > 0)
    inbox = client.new_inbox()
    messages = await client.subscribe(inbox)
    try:
        while count > 0:
            batch = min(count, most)
            body = json.dumps({"batch": batch, "no_wait": True}).encode()
            await client.publish(f"$JS.API.CONSUMER.MSG.NEXT.{subject}", body, reply=inbox)
            for number in range(batch):
                message = await messages.next_msg(timeout=_ANSWER)
                if not message.reply:
                    raise RequestFailed(f"cannot move consumer {subject} to its position")
                if config.get("ack_policy") == "none":
                    continue
                if number < batch - 1:
                    await client.publish(message.reply)
                else:
                    await client.request(message.reply, timeout=_ANSWER)
            count -= batch
    finally:
        await messages.unsubscribe()
