"""The durable consumers of a restored stream: those that its archive lacks, and those that are ahead of it.

An archive from before NATS 2.15 has only the consumers on the disk of the stream's leader. Their state is read after
the messages, so a consumer can have delivered sequences that the restored stream will give to new messages.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from functools import partial
from typing import Any, Final

from symphony_doctor.backup.restore.sources import fill
from symphony_doctor.formats.backup_manifest import SavedConsumer, SavedStream
from symphony_doctor.jetstream.client import JetStream, until
from symphony_doctor.jetstream.errors import RequestFailed
from symphony_doctor.jetstream.responses import ConsumerInfo, Page
from symphony_doctor.polling import poll
from symphony_doctor.safety.ledger import ConsumerCopy, Position

_ASSIGNED: Final = 20.0
"""Seconds in which a cluster assigns the consumers of an archive. It confirms the restore before that."""

_MAX_SKIPPED: Final = 200_000
"""Messages that are acknowledged one by one to reach a position."""

_BATCH: Final = 256
_ANSWER: Final = 30.0
_POLL: Final = 0.05
_START: Final = Position(0, 0)


async def restore_consumers(
    client: JetStream, saved: SavedStream, *, in_archive: int, last: int, can_reset: bool
) -> tuple[list[ConsumerCopy], list[str]]:
    """Give a closed stream all saved consumers. Return what the ledger must find, and sentences on any change.

    ``in_archive`` is the number of consumers that the server has restored. Raises ``RequestFailed``.
    """
    if not saved.consumers:
        return [], []
    # a consumer cannot start beyond the end of its stream, but an interest stream keeps nothing without it
    if saved.method == "definition" and saved.config.get("retention") != "interest":
        await fill(client, saved.name, max(each.acknowledged for each in saved.consumers))
    names: set[str] = set()
    async for _ in poll(_ASSIGNED, _POLL):
        names = set((await client.pages(f"$JS.API.CONSUMER.NAMES.{saved.name}", Page[str]))[0])
        if len(names) >= in_archive or names >= {each.name for each in saved.consumers}:
            break
    expected = []
    notes = []
    for consumer in saved.consumers:
        subject = f"{saved.name}.{consumer.name}"
        floor = min(consumer.acknowledged, last)
        # its servers learn of a consumer later than the meta leader
        find = partial(client.find_consumer, saved.name, consumer.name)
        info = (await until(find, _ASSIGNED, _POLL) or await find()) if consumer.name in names else None
        if info is not None and (saved.method == "definition" or info.delivered.stream_seq <= last):
            if can_reset:
                await _replicate_position(client, saved, info)
            # the archive of a cluster has only the acknowledgement floor from NATS 2.15 on
            position = Position(floor, consumer.deliveries) if saved.method == "snapshot" else _START
            expected.append(ConsumerCopy(consumer.name, consumer.config, "", position, position, "", ()))
            continue
        if info is not None:
            floor = min(info.ack_floor.stream_seq, last)
            await client.change(f"$JS.API.CONSUMER.DELETE.{subject}", object)
        config = await _create_at(
            client, saved, consumer, consumer.acknowledged if saved.method == "definition" else floor
        )
        expected.append(ConsumerCopy(consumer.name, config, "", _START, _START, "", ()))
        if config != consumer.config:
            notes.append(f"consumer {consumer.name} keeps its position through opt_start_seq {config['opt_start_seq']}")
    return expected, notes


async def _replicate_position(client: JetStream, saved: SavedStream, info: ConsumerInfo) -> None:
    """Put the position of a replicated consumer in memory into its Raft log, by a reset to that position.

    A restore gives it to each replica only once, so a replica that restarts would begin at the first message.
    """
    is_in_memory = saved.config.get("storage") == "memory" or info.config.get("mem_storage")
    floor = info.ack_floor.stream_seq
    name = info.name
    if is_in_memory and floor and info.cluster.replicas:
        # without a sequence, the server resets to the acknowledgement floor
        await client.change(f"$JS.API.CONSUMER.RESET.{saved.name}.{name}", object)


async def _create_at(client: JetStream, saved: SavedStream, consumer: SavedConsumer, floor: int) -> dict[str, Any]:
    """Create a consumer that continues after ``floor``, and return its configuration.

    Clients that declare their consumer are refused if its deliver policy has changed. So that is the last resort.
    """
    config = consumer.config
    stream = saved.name
    name = consumer.name
    from_start = config.get("deliver_policy", "all") == "all"
    # a work queue has no acknowledged message, and allows no other policy
    if saved.config.get("retention") == "workqueue" or (from_start and floor < max(1, saved.first_seq)):
        await client.create_consumer(stream, config)
        return config
    later = {key: value for key, value in config.items() if key != "opt_start_time"}
    later |= {"deliver_policy": "by_start_sequence", "opt_start_seq": floor + 1}
    ahead = (await client.create_consumer(stream, later)).num_pending
    can_pull = not any(config.get(key) for key in ("deliver_subject", "priority_groups", "pause_until"))
    is_plain = from_start and can_pull and config.get("replay_policy") != "original"
    # without the consumer, an interest stream would drop its messages
    if not is_plain or saved.config.get("retention") == "interest" or floor - saved.first_seq > _MAX_SKIPPED:
        return later
    await client.change(f"$JS.API.CONSUMER.DELETE.{stream}.{name}", object)
    count = (await client.create_consumer(stream, config)).num_pending - ahead
    await _acknowledge(client, f"{stream}.{name}", config, count)
    return config


async def _acknowledge(client: JetStream, subject: str, config: Mapping[str, Any], count: int) -> None:
    """Fetch and acknowledge the next messages of a pull consumer."""
    most = min(each for each in (_BATCH, config.get("max_batch", 0), config.get("max_ack_pending", 0)) if each > 0)
    context = f"cannot move consumer {subject} to its position"
    async with client.inbox(context) as messages:
        while count > 0:
            batch = min(count, most)
            body = json.dumps({"batch": batch, "no_wait": True}).encode()
            await client.publish(f"$JS.API.CONSUMER.MSG.NEXT.{subject}", body, reply=messages.subject)
            for number in range(batch):
                message = await messages.next_msg(timeout=_ANSWER)
                if not message.reply:
                    raise RequestFailed(context)
                if config.get("ack_policy") == "none":
                    continue
                if number < batch - 1:
                    await client.publish(message.reply)
                else:
                    await client.request(message.reply, b"", seconds=_ANSWER)
            count -= batch
