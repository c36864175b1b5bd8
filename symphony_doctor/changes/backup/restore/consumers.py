"""The durable consumers of a restored stream: those that its archive lacks, and those that are ahead of it.

An archive from before NATS 2.15 has only the consumers on the disk of the stream's leader. Their state is read after
the messages, so a consumer can have delivered sequences that the restored stream will give to new messages.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Mapping
from functools import partial
from typing import Any, Final

from msgspec.structs import replace

from symphony_doctor.changes.backup.restore.holding import HOLD, is_held
from symphony_doctor.changes.backup.restore.sources import wait_until_filled
from symphony_doctor.changes.jetstream.client import JetStreamClient, until
from symphony_doctor.changes.jetstream.errors import RequestFailed
from symphony_doctor.common.polling import poll
from symphony_doctor.formats.backup_manifest import SavedConsumer, SavedStream
from symphony_doctor.formats.nats.api_responses import ConsumerInfo, ListPage
from symphony_doctor.model.server_versions import CONSUMER_PAUSE, NEW_ARCHIVES
from symphony_doctor.safety.ledger import ConsumerCopy, ConsumerPosition

_ASSIGNMENT_SECONDS: Final = 20.0
"""Seconds in which a cluster assigns the consumers of an archive. It confirms the restore before that."""

_MAX_SKIPPED_MESSAGES: Final = 200_000
"""Messages that are acknowledged one by one to reach a position."""

_BATCH_MESSAGES: Final = 256
_RESPONSE_SECONDS: Final = 30.0
_POLL_SECONDS: Final = 0.05
_START: Final = ConsumerPosition(0, 0)


async def restore_consumers(
    client: JetStreamClient, saved: SavedStream, version: str, *, in_archive: int, last_seq: int, is_in_use: bool
) -> tuple[list[ConsumerCopy], list[str]]:
    """Make sure that a stream that was just loaded from a backup has every saved consumer at its saved position.

    The server itself restores the consumers in the archive, whose number is ``in_archive``. A consumer is created here
    if it is missing, or if it is ahead of the stream's ``last_seq`` and so would skip new messages. ``version`` is that
    of the oldest server. ``is_in_use`` means that an earlier attempt has loaded the stream, and consumers have moved.

    Return the state to expect on each replica of the consumers, and notes for the operator on changed configurations.
    Raises ``RequestFailed``.
    """
    if not saved.consumers:
        return [], []
    await _wait_for_new_mirror(client, saved)
    assigned_names = await _wait_for_assignments(client, saved, in_archive)

    hold = HOLD if version in CONSUMER_PAUSE else {}
    expected = []
    notes = []
    for consumer in saved.consumers:
        restored = None
        if consumer.name in assigned_names:
            restored = await _wait_for_consumer(client, saved.name, consumer.name)

        ack_floor = _ack_floor_within_stream(saved, consumer, last_seq)
        if restored is None:
            config = await _create_at(client, saved, consumer, ack_floor, hold)
        elif _is_ahead_of_stream(saved, restored, last_seq):
            await client.delete_consumer(saved.name, consumer.name)
            config = await _create_at(client, saved, consumer, min(restored.ack_floor.stream_seq, last_seq), hold)
        elif is_in_use and restored.delivered.stream_seq < ack_floor and saved.config.get("retention") == "limits":
            # the earlier attempt ended while it moved this consumer to its position
            await client.delete_consumer(saved.name, consumer.name)
            config = await _create_at(client, saved, consumer, ack_floor, hold)
        else:
            # the server has restored this consumer at a usable position
            if version in NEW_ARCHIVES and is_held(restored.config):
                await _replicate_position(client, saved, restored)
            if is_in_use:
                expected.append(_expected_consumer(consumer.name, restored.config, _START))
            else:
                position = _position_from_archive(saved, consumer, last_seq)
                held_config = {**consumer.config, **HOLD} if is_held(restored.config) else consumer.config
                expected.append(_expected_consumer(consumer.name, held_config, position))
            continue

        expected.append(_expected_consumer(consumer.name, config, _START))
        if config.get("opt_start_seq") != consumer.config.get("opt_start_seq"):
            notes.append(f"consumer {consumer.name} keeps its position through opt_start_seq {config['opt_start_seq']}")
    return expected, notes


def settings_for_upload(saved: SavedStream, version: str, name: str, config: Mapping[str, Any]) -> dict[str, Any]:
    """Return the settings that a consumer of an archive gets for the upload. It is held, and inherits its replicas."""
    settings: dict[str, Any] = {"num_replicas": 0} if _sets_replicas(config) else {}
    if version in CONSUMER_PAUSE and any(consumer.name == name for consumer in saved.consumers):
        settings |= HOLD
    return settings


def with_inherited_replicas(saved: SavedStream) -> SavedStream:
    """Return a stream none of whose consumers sets several replicas, so that it can be uploaded with one."""
    consumers = [
        replace(consumer, config={**consumer.config, "num_replicas": 0})
        if _sets_replicas(consumer.config)
        else consumer
        for consumer in saved.consumers
    ]
    return replace(saved, consumers=tuple(consumers))


async def restore_replicas(
    client: JetStreamClient, saved: SavedStream, expected: Iterable[ConsumerCopy]
) -> list[ConsumerCopy]:
    """Reverse ``with_inherited_replicas`` on the servers, and return the ``expected`` consumers with that change."""
    counts = {
        consumer.name: consumer.config["num_replicas"]
        for consumer in saved.consumers
        if _sets_replicas(consumer.config)
    }
    changed = []
    for consumer in expected:
        config = consumer.config
        if consumer.name in counts:
            config = {**config, "num_replicas": counts[consumer.name]}
            await client.update_consumer(saved.name, config)
        changed.append(replace(consumer, config=config))
    return changed


def _sets_replicas(config: Mapping[str, Any]) -> bool:
    return bool((config.get("num_replicas") or 0) > 1)


def _is_new_mirror(saved: SavedStream) -> bool:
    """Tell whether a stream is a mirror that was saved without messages. It is created empty, and copies them again."""
    return saved.method == "definition"


async def _wait_for_new_mirror(client: JetStreamClient, saved: SavedStream) -> None:
    """If a stream is a mirror that was created empty, wait until it has copied what its consumers had acknowledged.

    A consumer cannot start beyond the end of its stream. There is no wait for an interest stream, because it keeps no
    message until it has consumers.
    """
    if _is_new_mirror(saved) and saved.config.get("retention") != "interest":
        highest_ack_floor = max(consumer.acknowledged for consumer in saved.consumers)
        await wait_until_filled(client, saved.name, highest_ack_floor)


def _is_ahead_of_stream(saved: SavedStream, restored: ConsumerInfo, last_seq: int) -> bool:
    """Tell whether a consumer has delivered sequences that its restored stream will give to new messages.

    That never applies to a new mirror, which is still copying the old messages from its origin.
    """
    return not _is_new_mirror(saved) and restored.delivered.stream_seq > last_seq


def _ack_floor_within_stream(saved: SavedStream, consumer: SavedConsumer, last_seq: int) -> int:
    """Return a consumer's saved acknowledgement floor, but at most ``last_seq``, unless a new mirror still grows."""
    return consumer.acknowledged if _is_new_mirror(saved) else min(consumer.acknowledged, last_seq)


def _position_from_archive(saved: SavedStream, consumer: SavedConsumer, last_seq: int) -> ConsumerPosition:
    """Return the position that each replica must have reached, for a consumer that the server itself has restored.

    Only a snapshot is expected to contain a position. From NATS 2.15 on, a cluster saves only the acknowledgement
    floor, so no more than that is expected. Without a snapshot, return position 0, which every replica has reached.
    """
    if saved.method != "snapshot":
        return _START
    return ConsumerPosition(_ack_floor_within_stream(saved, consumer, last_seq), consumer.deliveries)


async def _wait_for_assignments(client: JetStreamClient, saved: SavedStream, in_archive: int) -> set[str]:
    """Return the names of a stream's consumers once those of its archive are assigned, or after a timeout.

    ``in_archive`` is the number of consumers in the archive. The wait also ends once all saved names are listed.
    """
    saved_names = {consumer.name for consumer in saved.consumers}
    names: set[str] = set()
    async for _ in poll(_ASSIGNMENT_SECONDS, _POLL_SECONDS):
        listed_names, _missing = await client.pages(f"$JS.API.CONSUMER.NAMES.{saved.name}", ListPage[str])
        names = set(listed_names)
        if len(names) >= in_archive or names >= saved_names:
            break
    return names


async def _wait_for_consumer(client: JetStreamClient, stream: str, name: str) -> ConsumerInfo | None:
    """Return an assigned consumer; ``None`` if it does not appear. Its servers learn of it after the meta leader."""
    find = partial(client.find_consumer, stream, name)
    if info := await until(find, _ASSIGNMENT_SECONDS, _POLL_SECONDS):
        return info
    return await find()


def _expected_consumer(name: str, config: dict[str, Any], position: ConsumerPosition) -> ConsumerCopy:
    """Return the state to expect on each replica of a consumer: delivered and acknowledged up to ``position``."""
    return ConsumerCopy(
        name=name, config=config, created="", delivered=position, acknowledged=position, leader="", members=()
    )


async def _replicate_position(client: JetStreamClient, saved: SavedStream, info: ConsumerInfo) -> None:
    """Put the position of a replicated consumer in memory into its Raft log, by a reset to that position.

    A restore gives it to each replica only once, so a replica that restarts would begin at the first message.
    """
    is_in_memory = saved.config.get("storage") == "memory" or info.config.get("mem_storage")
    has_position = bool(info.ack_floor.stream_seq)
    if is_in_memory and has_position and info.cluster.replicas:
        # without a sequence, the server resets to the acknowledgement floor
        await client.change(f"$JS.API.CONSUMER.RESET.{saved.name}.{info.name}", object)


async def _create_at(
    client: JetStreamClient, saved: SavedStream, consumer: SavedConsumer, ack_floor: int, hold: Mapping[str, Any]
) -> dict[str, Any]:
    """Create a consumer that continues after the stream sequence ``ack_floor``, and return its configuration.

    Clients that declare their consumer are refused if its deliver policy has changed. So a start sequence is the last
    resort: if possible, the consumer keeps its configuration, and the earlier messages are acknowledged instead.
    ``hold`` has the settings that pause the consumer, which a consumer lacks if it has to acknowledge messages.
    """
    config = {**consumer.config, **hold}
    delivers_all = config.get("deliver_policy", "all") == "all"
    has_nothing_to_skip = delivers_all and ack_floor < max(1, saved.first_seq)
    # a work queue has no acknowledged message, and allows no other policy
    if saved.config.get("retention") == "workqueue" or has_nothing_to_skip:
        await client.create_consumer(saved.name, config)
        return config

    config_with_start = {key: value for key, value in config.items() if key != "opt_start_time"}
    config_with_start |= {"deliver_policy": "by_start_sequence", "opt_start_seq": ack_floor + 1}
    from_ack_floor = await client.create_consumer(saved.name, config_with_start)
    if not delivers_all or not _can_fast_forward(saved, consumer.config, ack_floor):
        return config_with_start

    # Replace it by a consumer with the saved configuration. That one starts at the beginning, and must acknowledge
    # messages until it has as many pending as the first one.
    await client.change(f"$JS.API.CONSUMER.DELETE.{saved.name}.{consumer.name}", object)
    config = consumer.config
    from_beginning = await client.create_consumer(saved.name, config)
    to_skip = from_beginning.num_pending - from_ack_floor.num_pending
    await _acknowledge(client, f"{saved.name}.{consumer.name}", config, to_skip, ack_floor)
    return config


def _can_fast_forward(saved: SavedStream, consumer_config: Mapping[str, Any], ack_floor: int) -> bool:
    """Tell whether a consumer can be created again, and moved to ``ack_floor`` by acknowledging messages."""
    can_pull = not any(consumer_config.get(key) for key in ("deliver_subject", "priority_groups", "pause_until"))
    if not can_pull or consumer_config.get("replay_policy") == "original":
        return False
    if saved.config.get("retention") == "interest":
        return False  # without the consumer, an interest stream would drop its messages
    return ack_floor - saved.first_seq <= _MAX_SKIPPED_MESSAGES


async def _acknowledge(
    client: JetStreamClient, subject: str, config: Mapping[str, Any], count: int, ack_floor: int
) -> None:
    """Move a pull consumer forward by fetching and acknowledging its next ``count`` messages, in batches.

    ``subject`` is ``STREAM.CONSUMER``, and ``config`` is the consumer's configuration. Raises ``RequestFailed`` if
    the server has fewer messages up to the stream sequence ``ack_floor``.
    """
    limits = (_BATCH_MESSAGES, config.get("max_batch", 0), config.get("max_ack_pending", 0))
    max_batch = min(limit for limit in limits if limit > 0)
    context = f"cannot move consumer {subject} to its position"
    async with client.inbox(context) as messages:
        while count > 0:
            batch = min(count, max_batch)
            body = json.dumps({"batch": batch, "no_wait": True}).encode()
            await client.publish(f"$JS.API.CONSUMER.MSG.NEXT.{subject}", body, reply=messages.subject)
            for number in range(batch):
                message = await messages.next_msg(timeout=_RESPONSE_SECONDS)
                # a message without a reply subject is a status of the server, such as "no messages"
                if not message.reply:
                    raise RequestFailed(context)
                if message.metadata.sequence.stream > ack_floor:
                    # an acknowledgement would lose a message that no client has processed
                    raise RequestFailed(f"{context}, because a client reads from it. Stop that client")
                if config.get("ack_policy") == "none":
                    continue
                if number < batch - 1:
                    await client.publish(message.reply)
                else:
                    # wait for the last acknowledgement, so that the next batch stays within max_ack_pending
                    await client.request(message.reply, b"", seconds=_RESPONSE_SECONDS)
            count -= batch
