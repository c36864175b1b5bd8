"""The only implementation of changing a stream's replica count. It is safe under load and safe to interrupt.

    await scale(client, "ORDERS", 3)

``client`` is a user of the stream's account that may publish to ``subjects("ORDERS")``. The call returns when all
replicas are current. After an interruption, call it again to continue; with nothing to do it sends one request. Streams
can be scaled concurrently. Compare them with the ledger afterwards.

Some streams need more than one STREAM.UPDATE. They carry a mark in their metadata until all is done:

- nats-server 2.15 gives an interest stream its replicas before its consumers, and these drop what arrives in between.
  The stream has limits retention for that time.
- Before 2.15, new replicas that are a majority can elect one of themselves, which is empty. From 2.12 on that concerns
  only consumers: they are pinned to their one replica and scaled afterwards, and an interest stream is held as above.
  Work queues, and all streams of older servers, get their replicas one at a time.
- In the versions ``OUTDATED_PEERS``, a third or later replica can lack itself among its peers. Another update adds it:
  for the stream, that is the one which removes the mark. Its consumers get theirs before that.
- A mirror or a stream with sources can stop following its origin. A change of its leader starts it again.

STREAM.UPDATE resets omitted settings, so the whole configuration is read before each change.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterable
from contextlib import asynccontextmanager, nullcontext, suppress
from typing import Final

from msgspec.structs import asdict

from symphony_doctor.formats.nats.api_responses import ConsumerInfo, StreamInfo
from symphony_doctor.jetstream.client import JetStream, until
from symphony_doctor.jetstream.concurrency import first_election
from symphony_doctor.jetstream.errors import TEMPORARY, Code, RequestFailed, RequestUncertain, ignoring
from symphony_doctor.jetstream.leadership import move_leader, step_down
from symphony_doctor.model import timing
from symphony_doctor.model.action import RepairFailed, RepairRefused
from symphony_doctor.model.retention import is_lasting
from symphony_doctor.model.scaling_mark import Mark, mark_of, pinned, unpinned, with_mark, without_mark
from symphony_doctor.polling import poll
from symphony_doctor.safety.ledger import followed
from symphony_doctor.safety.scaling import is_staged, needs_hold, needs_pins, needs_second_update, obstacle, stages

SETTLE: Final = 60.0
"""Seconds in which an empty stream must have its replicas."""

_BYTES_PER_SECOND: Final = 2_000_000
_MESSAGES_PER_SECOND: Final = 2_000
"""The slowest catch-up rate that the timeouts allow for."""

_NO_CONTACT_SECONDS: Final = timing.SOURCE_CONTACT + timing.SOURCE_HEARTBEAT
"""Seconds without contact after which a stream has lost its origin."""

_RESUME_SECONDS: Final = timing.SOURCE_STALLED + 2 * timing.SOURCE_HEARTBEAT
"""Seconds within which a new leader must reconnect to its origins."""

_IDLE_SECONDS: Final = 2.0
"""Seconds without a new message after which the sources of a stream count as idle."""

_MAX_STEP_DOWNS: Final = 3


def subjects(stream: str) -> tuple[str, ...]:
    """Return the subjects that the scaling of a stream publishes to."""
    verbs = ("STREAM.INFO", "STREAM.UPDATE", "STREAM.LEADER.STEPDOWN", "CONSUMER.LIST")
    return tuple(f"$JS.API.{verb}.{stream}" for verb in verbs) + tuple(
        f"$JS.API.CONSUMER.{verb}.{stream}.*" for verb in ("INFO", "CREATE", "DURABLE.CREATE")
    )


async def scale(
    account: JetStream,
    stream: str,
    replicas: int,
    *,
    only_on: str = "",
    info: StreamInfo | None = None,
    may_skip_sourced: bool = False,
) -> None:
    """Scale a stream to ``replicas``, and add configured replicas that no server stores.

    ``only_on`` names the leader, whose copy then replaces all others. The caller must know that it has all their
    messages, here and when scaling down. ``info`` is the stream, if it was just read. ``may_skip_sourced`` allows
    scaling to one replica while messages arrive from sources, although a few can be skipped.

    Raises ``RepairRefused`` before any change if no way is safe, later ``RepairFailed``.
    """
    info = info or await account.stream(stream)
    earlier_mark = mark_of(info.config)
    if earlier_mark is not None or info.cluster.desired:
        # an earlier call is unfinished, so the peers are not final yet
        with suppress(RepairFailed):
            info = await settle(account, info, info.replicas, SETTLE if earlier_mark else timing.ELECTION)
    if earlier_mark is not None and not only_on and replicas >= info.members:
        info = await _restart_sources(account, info)
    config = without_mark(info.config)
    members = info.members
    if only_on and info.cluster.leader != only_on:
        raise RepairRefused(f"{only_on} is not the leader of stream {stream}")
    lowest = 1 if only_on else _count_before_placing(info, replicas)
    if earlier_mark is None and lowest is None and config["num_replicas"] == replicas:
        await settle(account, info, replicas)
        return
    grows = replicas > (lowest or members)
    if earlier_mark is None and grows and (reason := obstacle(config, asdict(info.state), info.version)):
        raise RepairRefused(f"stream {stream} cannot be scaled safely: {reason}")
    if (lowest or replicas) < members and not is_staged(info.version):
        await _check_single_consumers(account, info)
    if (lowest or replicas) == 1 < members and not may_skip_sourced:
        await check_sources_idle(account, info)
    mark = Mark(
        replicas,
        is_held=(earlier_mark is not None and earlier_mark.is_held) or (grows and needs_hold(config, info.version)),
        upstreams=earlier_mark.upstreams if earlier_mark else len(followed(info.silent)),
    )
    await _resize(account, info, mark, lowest)


def _count_before_placing(info: StreamInfo, replicas: int) -> int | None:
    """Return the number of servers that store a stream, if it lacks configured replicas that are still wanted.

    Servers place replicas only if the configured number grows, so the stream must be scaled down to this one first.
    """
    return info.members if info.members < min(replicas, info.replicas) else None


async def _resize(account: JetStream, info: StreamInfo, mark: Mark, lowest: int | None) -> None:
    """Send the updates that reach the target in ``mark``. If ``lowest`` is set, scale down to that first."""
    stream = info.name
    replicas = mark.replicas
    pins = await _consumers_to_pin(account, info, mark) if (lowest or info.members) == 1 < replicas else []
    # servers scale consumers down with their stream, but not up again
    lowered = [consumer.config for consumer in await account.consumers(stream)] if lowest else []
    has_origins = bool(info.config.get("mirror") or info.config.get("sources"))
    between = stages(info.config, asdict(info.state), info.version, lowest or info.members, replicas)
    updates_again = _needs_second_update(account, info, lowest or info.members, replicas)
    is_marked = any((mark_of(info.config), lowest, mark.is_held, has_origins, pins, between, updates_again))
    # set the mark before the pins, because a later run finds them by it
    for number in filter(None, (lowest or (1 if pins else None), *between, replicas)):
        elects = info.members == 1 < number and not is_staged(info.version)
        try:
            async with first_election() if elects else nullcontext():
                if elects:  # a client may have changed the stream, or added a consumer, before this turn
                    info = await account.stream(stream)
                    pins = await _consumers_to_pin(account, info, mark)
                    is_marked |= bool(pins)
                due_pins = pins if number > 1 else []
                for consumer in due_pins:
                    await account.update_consumer(stream, pinned(consumer.config))
                wanted = {**without_mark(info.config), "num_replicas": number}
                # a replica without files reports that it cannot store the update, which takes effect and removes it
                with ignoring(*((Code.STREAM_ERROR,) if number < info.members else ())):
                    await account.update_stream(with_mark(wanted, mark) if is_marked else wanted)
        except (RequestFailed, RepairRefused) as error:
            # an account with tiers may have no tier for an intermediate number
            if number in between and isinstance(error, RequestFailed) and error.code == Code.NO_TIER:
                continue
            # an update that may still take effect needs its mark
            if not isinstance(error, RequestUncertain):
                await _release(account, stream)
            raise
        was_single = info.members == 1
        info = await settle(account, info, number, is_fresh=False)
        info = await _restart_sources(account, info) if was_single else info
        if number in between:
            await settle_consumers(account, info)
    to_raise = [config for config in lowered if (lowest or 1) < config.get("num_replicas", 0) <= replicas]
    for config in to_raise:
        await account.update_consumer(stream, config)
    if is_marked:
        await _release(account, stream, follows=has_origins)


async def _check_single_consumers(account: JetStream, info: StreamInfo) -> None:
    """Refuse to remove the only copy of a consumer: before 2.15 it moves without its unacknowledged messages."""
    stream = info.name
    for consumer in await account.consumers(stream):
        is_away = consumer.members == 1 and consumer.cluster.leader != info.cluster.leader
        if is_away and is_lasting(consumer.config) and consumer.num_ack_pending:
            raise RepairRefused(
                f"only {consumer.cluster.leader} knows which messages consumer {consumer.name} has not acknowledged. "
                f"Make it the leader of stream {stream} first"
            )


async def _restart_sources(account: JetStream, info: StreamInfo) -> StreamInfo:
    """Change the leader of a former single replica if its sources need that, and wait for all replicas."""
    if not await _leave_first_leader(account, info):
        return info
    return await settle(account, info, info.members, is_fresh=False)


async def _leave_first_leader(account: JetStream, info: StreamInfo) -> bool:
    """Change the leader of a replicated stream with sources, if the version needs it. Return true if it does.

    The server of a former single replica has lost the index names of its sources. It treats them as new at the next
    update, and then reads each twice (stream.go, updateWithAdvisory).
    """
    if not info.config.get("sources") or is_staged(info.version) or info.members == 1:
        return False
    if not await move_leader(account, info.name, away_from=info.cluster.leader):
        raise RepairFailed(f"the leader of stream {info.name} does not step down")
    return True


async def check_sources_idle(account: JetStream, info: StreamInfo) -> None:
    """Refuse to scale a stream to one replica while its sources send: uncommitted messages would be skipped."""
    stream = info.name

    async def has_grown() -> bool:
        return (await account.stream(stream)).state.last_seq != info.state.last_seq

    if info.config.get("sources") and await until(has_grown, _IDLE_SECONDS):
        raise RepairRefused(
            f"stream {stream} can skip messages of its sources on its way to one replica. Stop the publishers first"
        )


async def _consumers_to_pin(account: JetStream, info: StreamInfo, mark: Mark) -> list[ConsumerInfo]:
    """Return the consumers that must keep one replica while their stream is scaled up."""
    stream = info.name
    if not needs_pins(info.version) or info.config.get("retention") == "workqueue":
        return []
    consumers = await account.consumers(stream) if info.state.consumer_count else []
    named = list(filter(_has_name, consumers))
    if mark.is_held and len(named) < len(consumers):
        raise RepairRefused(
            f"stream {stream} cannot be scaled safely while it has a consumer without a name. Stop its client first"
        )
    return [consumer for consumer in named if not consumer.config.get("num_replicas")]


async def _scale_consumers(account: JetStream, info: StreamInfo, mark: Mark) -> None:
    """Scale the pinned consumers up. On a held stream, give every consumer the stream's replica count."""
    stream = info.name
    replicas = info.replicas
    for consumer in await account.consumers(stream):
        config = unpinned(consumer.config)
        if mark.is_held and config.get("num_replicas"):
            config["num_replicas"] = replicas
        if config != consumer.config:
            await account.update_consumer(stream, config)


def _needs_second_update(account: JetStream, info: StreamInfo, had: int, wanted: int) -> bool:
    """Tell whether any server needs it. During an upgrade, the followers that suffer can be newer than the leader."""
    return any(needs_second_update(version, had, wanted) for version in {info.version, *account.server_versions})


async def _correct_consumer_peers(account: JetStream, stream: str, names: Iterable[str]) -> None:
    """Update consumers without a change, so that all their replicas get the present list of peers."""
    for name in names:
        consumer = await account.find_consumer(stream, name)
        # a consumer without a name in its configuration takes no update
        if consumer is not None and _has_name(consumer):
            await account.update_consumer(stream, consumer.config)


def _has_name(consumer: ConsumerInfo) -> bool:
    return bool(consumer.config.get("durable_name") or consumer.config.get("name"))


def new_mark(info: StreamInfo) -> Mark:
    """Return the mark for a change that keeps the replica count of a stream."""
    return Mark(info.replicas, is_held=False, upstreams=len(followed(info.silent)))


@asynccontextmanager
async def raising_consumers(account: JetStream, info: StreamInfo, names: Iterable[str]) -> AsyncIterator[None]:
    """Correct the peers of the consumers that get the stream's replica count in this block, if the servers need that.

    The stream has a mark meanwhile, so that ``scale`` corrects them after an interruption.
    """
    stream = info.name
    if not _needs_second_update(account, info, had=2, wanted=info.replicas):
        yield
        return
    was_marked = mark_of(info.config) is not None
    if not was_marked:
        # someone may have scaled the stream by hand
        await _leave_first_leader(account, info)
        info = await account.stream(stream)
        await account.update_stream(with_mark(info.config, new_mark(info)))
    yield
    await _correct_consumer_peers(account, stream, names)
    if not was_marked:
        await account.update_stream(without_mark((await account.stream(stream)).config))


async def settle_consumers(account: JetStream, info: StreamInfo) -> None:
    """Wait until each consumer of a stream has a leader, and all its replicas are current."""
    stream = info.name
    replicas = info.replicas

    def expected(consumer: ConsumerInfo) -> int:
        config = consumer.config
        # a consumer without a durable name may have one replica, regardless of its stream
        return int(config.get("num_replicas") or (replicas if config.get("durable_name") else consumer.members))

    async def have_settled() -> bool:
        return all(consumer.is_settled(expected(consumer)) for consumer in await account.consumers(stream))

    if not await until(have_settled, SETTLE):
        raise RepairFailed(f"not all replicas of the consumers of stream {stream} are current after {SETTLE:g} s")


def time_to_copy(size: int, messages: int) -> float:
    """Return the seconds in which a server must have stored a copy of a stream."""
    return SETTLE + size / _BYTES_PER_SECOND + messages / _MESSAGES_PER_SECOND


async def settle(
    account: JetStream, info: StreamInfo, replicas: int, seconds: float = 0.0, *, is_fresh: bool = True
) -> StreamInfo:
    """Wait until a stream has ``replicas`` current replicas. The default timeout grows with the stream's size."""
    if is_fresh and info.is_settled(replicas):
        return info
    seconds = seconds or time_to_copy(info.state.bytes, info.state.messages)
    async for attempt in poll(seconds):
        with ignoring(*TEMPORARY):
            info = await account.stream(info.name, patience=0)
            if info.is_settled(replicas) and info.replicas == replicas:
                return info
            # a change of peers takes a second at best, and each request slows the servers down
            attempt.every = 0.5 if info.cluster.desired else 0.25
    status = (info.cluster.desired or {}).get("status") or {}
    raise RepairFailed(
        f"not all replicas of stream {info.name} are current after {seconds:.0f} s"
        + (f": {status['description']}" if status.get("description") else "")
    )


async def _follow(account: JetStream, stream: str, expected: int) -> None:
    """Change the leader until the stream has contact with all its origins, or at least ``expected`` of them."""
    in_contact = 0
    for attempt in range(_MAX_STEP_DOWNS + 1):
        if attempt:
            await step_down(account, stream)
        async for reading in poll(_RESUME_SECONDS if attempt else _NO_CONTACT_SECONDS):
            with ignoring(*TEMPORARY):
                waited = reading.waited
                info = await account.stream(stream, patience=0)
                in_contact = sum(0 <= seconds <= min(waited, _NO_CONTACT_SECONDS) for seconds in info.silent.values())
                if in_contact >= (len(info.config.get("sources") or ()) or 1):
                    return
        # an origin that was unreachable before stays so
        if attempt and in_contact >= expected:
            return
    raise RepairFailed(
        f"stream {stream} does not follow its origin, also after {_MAX_STEP_DOWNS} changes of its leader"
    )


async def _finish_consumers(account: JetStream, info: StreamInfo, mark: Mark) -> None:
    """Give the consumers of a marked stream their replicas and their peers, as far as the servers need that."""
    has_pins = needs_pins(info.version)
    updates_again = _needs_second_update(account, info, had=2, wanted=info.replicas)
    if has_pins:
        await _scale_consumers(account, info, mark)
    # with interest retention, a replica that lacks a consumer would drop messages
    if has_pins or updates_again or mark.is_held:
        await settle_consumers(account, info)
    if updates_again:
        replicated = [consumer.name for consumer in await account.consumers(info.name) if consumer.members > 1]
        await _correct_consumer_peers(account, info.name, replicated)


async def _release(account: JetStream, stream: str, *, follows: bool = False) -> None:
    """Remove the mark and restore the retention. With ``follows``, first wait for contact with the origins."""
    info = await account.stream(stream)
    mark = mark_of(info.config)
    if mark is not None:
        await _finish_consumers(account, info, mark)
    if follows:
        await _follow(account, stream, mark.upstreams if mark else 0)
    if mark is not None:
        info = await account.stream(stream)
        await account.update_stream(without_mark(info.config))
        if mark.is_held:
            await settle(account, info, info.members, is_fresh=False)
