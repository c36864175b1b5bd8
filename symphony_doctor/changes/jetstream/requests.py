"""The changes of one stream or consumer that a remedy can request, each with its last check and its way back."""

from __future__ import annotations

import math
from collections.abc import Awaitable, Callable, Mapping
from pathlib import Path
from typing import Any, Final

from msgspec import Struct

from symphony_doctor.changes.jetstream import snapshots
from symphony_doctor.changes.jetstream.client import JetStreamClient
from symphony_doctor.changes.jetstream.leadership import move_leader
from symphony_doctor.formats.nats.api_responses import Config, ConsumerInfo, StreamInfo
from symphony_doctor.model.action import RepairFailed, RepairRefused
from symphony_doctor.safety.ledger import settings_changed


class RequestTarget(Struct, frozen=True):
    """The stream or consumer that a request changes, and the request's ``values``.

    A request calls ``began`` with the former state just before its change, which writes that to the journal for an
    undo. ``backup`` returns a new path for a backup file.
    """

    client: JetStreamClient
    stream: str
    consumer: str
    values: Config
    began: Callable[[Mapping[str, object]], None]
    backup: Callable[[], Path]

    async def consumer_info(self) -> ConsumerInfo:
        """Return the consumer. Raises ``RepairRefused`` if it does not exist."""
        if (info := await self.client.find_consumer(self.stream, self.consumer)) is None:
            raise RepairRefused(f"the cluster changed since the plan: consumer {self.consumer} was deleted")
        return info


class RequestKind(Struct, frozen=True):
    """A kind of change. In ``title``, ``{}`` is the object; in ``subjects``, which follow ``$JS.``, the stream."""

    title: str
    effect: str
    subjects: tuple[str, ...]
    apply: Callable[[RequestTarget, StreamInfo], Awaitable[str]]
    undo: Callable[[RequestTarget, Mapping[str, Any]], Awaitable[str]] | None = None
    deletes: bool = False


async def _update(target: RequestTarget, info: StreamInfo) -> str:
    target.began({key: info.config.get(key) for key in target.values})
    await target.client.update_stream(info.config | target.values)
    return f"changed {', '.join(target.values)}"


async def _undo_update(target: RequestTarget, before: Mapping[str, Any]) -> str:
    """Give a stream back the settings that it had ``before`` an update, and return a sentence on the result.

    Raises ``RepairRefused`` if someone has changed them since, or if a former limit could delete messages.
    """
    info = await target.client.stream(target.stream)
    current = {key: info.config.get(key) for key in before}
    if not settings_changed(current, before):
        return "the settings are as before"
    # ``target.values`` are the settings that the update has made
    if changed_keys := settings_changed(current, target.values):
        raise RepairRefused(f"{', '.join(changed_keys)} changed after the repair")
    require_no_deletion(info, before)
    # write the present settings to the journal, before they are changed
    target.began(current)
    await target.client.update_stream({**info.config, **before})
    return f"restored {', '.join(before)}"


def require_no_deletion(info: StreamInfo, former_settings: Mapping[str, Any]) -> None:
    """Raise ``RepairRefused`` if a stream could lose messages when it gets its ``former_settings`` back.

    A server enforces a limit at once. The limits on messages and bytes can go down to what the stream contains. The
    ages of its messages and their counts per subject are unknown, so those limits can go down only if it is empty.
    """
    lowest_safe_limits: dict[str, float] = {"max_msgs": info.state.messages, "max_bytes": info.state.bytes}
    if info.state.messages:
        lowest_safe_limits |= {key: _limit(info.config, key) for key in ("max_age", "max_msgs_per_subject")}
    for key, lowest_safe_limit in lowest_safe_limits.items():
        if _limit(former_settings, key) < lowest_safe_limit:
            raise RepairRefused(f"the former {key} can delete messages. Lower it by hand if you accept that")


def _limit(settings: Mapping[str, Any], key: str) -> float:
    """Return a limit of a stream. For a server, 0 or less means unlimited."""
    limit: int = settings.get(key) or 0
    return limit if limit > 0 else math.inf


async def _step_down(target: RequestTarget, info: StreamInfo) -> str:
    """Let another replica lead the consumer, or else the stream. Raises ``RepairRefused`` if no other is online."""
    group = (await target.consumer_info() if target.consumer else info).cluster
    if all(replica.offline for replica in group.replicas):
        raise RepairRefused("no other replica is online. Start its nodes first")
    target.began({"leader": group.leader})
    if not await move_leader(target.client, target.stream, target.consumer, away_from=group.leader):
        raise RepairFailed(f"{group.leader} is still the leader")
    return f"{group.leader} is no longer the leader"


async def _purge(target: RequestTarget, info: StreamInfo) -> str:
    target.began({"first_seq": info.state.first_seq})
    await target.client.change(f"$JS.API.STREAM.PURGE.{target.stream}", object, target.values)
    return "purged the messages"


async def _delete_empty(target: RequestTarget, info: StreamInfo) -> str:
    if info.state.messages:
        raise RepairRefused(f"the cluster changed since the plan: {target.stream} has messages")
    target.began({"config": info.config})
    await target.client.delete_stream(target.stream, info)
    return "deleted the stream"


async def _recreate_mirror(target: RequestTarget, info: StreamInfo) -> str:
    """Delete a mirror and create it again, so that it copies its origin anew. One on disk is backed up first."""
    if not info.config.get("mirror"):
        raise RepairRefused(f"the cluster changed since the plan: {target.stream} is not a mirror")
    backup = target.backup() if info.config.get("storage") == "file" else None
    if backup:
        await snapshots.back_up(target.client, info, backup)
    target.began({"config": info.config, "backup": str(backup or "")})
    await target.client.delete_stream(target.stream, info)
    await target.client.create_stream(info.config)
    return "it copies its origin again" + (f"; the former messages are in {backup}" if backup else "")


async def _restore_stream(target: RequestTarget, before: Mapping[str, Any]) -> str:
    """Undo the deletion of a stream: from its backup if there is one, else empty. Refuse if the name is in use."""
    if await target.client.find_stream(target.stream):
        raise RepairRefused(f"stream {target.stream} exists. To get the former one back, delete it first")
    target.began({})
    if before.get("backup"):
        await snapshots.restore(target.client, before["config"], Path(before["backup"]))
        return "restored the stream from its backup"
    await target.client.create_stream(before["config"])
    return "created the stream again, without its consumers"


async def _reset_consumer(target: RequestTarget, info: StreamInfo) -> str:
    target.began({"ack_floor": (await target.consumer_info()).ack_floor.stream_seq})
    subject = f"$JS.API.CONSUMER.RESET.{target.stream}.{target.consumer}"
    await target.client.change(subject, object, {"seq": max(1, info.state.first_seq)})
    return "it starts at the first message"


async def _recreate_consumer(target: RequestTarget, info: StreamInfo) -> str:
    """Delete a consumer and create it again with the same name and settings. Refuse on an interest stream."""
    if info.config.get("retention") == "interest":
        raise RepairRefused("the stream would delete its messages with the consumer. Create a second one by hand")
    config = (await target.consumer_info()).config
    if not config.get("durable_name"):
        config = config | {"name": target.consumer}
    target.began({"config": config})
    await target.client.delete_consumer(target.stream, target.consumer)
    await target.client.create_consumer(target.stream, config)
    return "created it again; restart its client if that does not reconnect"


async def _restore_consumer(target: RequestTarget, before: Mapping[str, Any]) -> str:
    if await target.client.find_consumer(target.stream, target.consumer):
        raise RepairRefused("the consumer exists, and its former position cannot be restored")
    target.began({})
    await target.client.create_consumer(target.stream, before["config"])
    return "created the consumer again"


def _stream_subjects(*verbs: str) -> tuple[str, ...]:
    return tuple(f"API.STREAM.{verb}.{{}}" for verb in ("INFO", *verbs))


def _consumer_subjects(*verbs: str) -> tuple[str, ...]:
    return (*_stream_subjects(), *(f"API.CONSUMER.{verb}.{{}}.*" for verb in ("INFO", *verbs)))


_ELECTION_EFFECT: Final = "clients can wait for some seconds"
_REDELIVERY_EFFECT: Final = "it delivers all stored messages again, also acknowledged ones"

REQUESTS: Final = {
    "update": RequestKind(
        "Change {}", "the other settings stay the same", _stream_subjects("UPDATE"), _update, _undo_update
    ),
    "step-down": RequestKind(
        "Elect a new leader of {}", _ELECTION_EFFECT, _stream_subjects("LEADER.STEPDOWN"), _step_down
    ),
    "purge": RequestKind(
        "Purge {}", "the messages before that sequence are lost", _stream_subjects("PURGE"), _purge, deletes=True
    ),
    "delete-empty": RequestKind(
        "Delete {}",
        "its consumers are lost",
        _stream_subjects("DELETE", "CREATE"),
        _delete_empty,
        _restore_stream,
        deletes=True,
    ),
    "recreate-mirror": RequestKind(
        "Delete {} and create it again",
        "it loses its consumers, and the messages that its origin lacks; a mirror on disk is backed up first",
        (*_stream_subjects("DELETE", "CREATE", "SNAPSHOT", "RESTORE", "UPDATE"), "SNAPSHOT.*.{}.>"),
        _recreate_mirror,
        _restore_stream,
        deletes=True,
    ),
    "step-down-consumer": RequestKind(
        "Elect a new leader of {}", _ELECTION_EFFECT, _consumer_subjects("LEADER.STEPDOWN"), _step_down
    ),
    "reset-consumer": RequestKind(
        "Reset {}", _REDELIVERY_EFFECT, _consumer_subjects("RESET"), _reset_consumer, deletes=True
    ),
    "recreate-consumer": RequestKind(
        "Delete {} and create it again",
        _REDELIVERY_EFFECT,
        _consumer_subjects("DELETE", "CREATE", "DURABLE.CREATE"),
        _recreate_consumer,
        _restore_consumer,
        deletes=True,
    ),
}
