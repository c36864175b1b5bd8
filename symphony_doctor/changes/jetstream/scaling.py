"""The only implementation of changing a stream's replica count. It is safe under load and safe to interrupt.

    await scale(client, "ORDERS", 3)

``client`` is a user of the stream's account that may publish to ``subjects("ORDERS")``. The call returns when all
replicas are current. After an interruption, call it again to continue; with nothing to do it sends one request. Streams
can be scaled concurrently. Compare them with the ledger afterwards.

Some streams need more than one STREAM.UPDATE. Until all is done, a key in their metadata (the ``ScalingNote``) records
the target, so that a later call can continue:

- nats-server 2.15 gives an interest stream its replicas before its consumers, and these drop what arrives in between.
  The stream has limits retention for that time.
- Before 2.15, new replicas that are a majority can elect one of themselves, which is empty. From 2.12 on that concerns
  only consumers: they are pinned, which means configured to keep their one replica, and are scaled afterwards. An
  interest stream has limits retention meanwhile, as above.
  Work queues, and all streams of older servers, get their replicas one at a time.
- In the versions ``OUTDATED_PEERS``, a third or later replica can lack itself among its peers. Another update adds it:
  for the stream, that is the one which removes the mark. Its consumers get theirs before that.
- A mirror or a stream with sources can stop following its origin. A change of its leader starts it again.

STREAM.UPDATE resets omitted settings, so the whole configuration is read before each change.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Container, Iterable, Mapping
from contextlib import asynccontextmanager, suppress
from typing import Any, Final

from msgspec import Struct
from msgspec.structs import asdict

from symphony_doctor.changes.jetstream.client import JetStreamClient, until
from symphony_doctor.changes.jetstream.closing import restoring
from symphony_doctor.changes.jetstream.concurrency import first_election
from symphony_doctor.changes.jetstream.errors import TEMPORARY, Code, RequestFailed, RequestUncertain, ignoring
from symphony_doctor.changes.jetstream.leadership import move_leader, step_down
from symphony_doctor.common.polling import poll
from symphony_doctor.formats.nats.api_responses import ConsumerInfo, StreamInfo
from symphony_doctor.model import timing
from symphony_doctor.model.action import RepairFailed, RepairRefused
from symphony_doctor.model.retention import has_durable_position
from symphony_doctor.model.scaling_mark import (
    ScalingNote,
    limited_to_one_replica,
    scaling_note_of,
    with_scaling_note,
    without_replica_limit,
    without_scaling_note,
)
from symphony_doctor.safety.ledger import followed_origins
from symphony_doctor.safety.scaling import (
    is_staged,
    must_use_limits_retention,
    needs_second_update,
    scales_consumers_separately,
    scaling_refusal,
    stages,
)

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
    account: JetStreamClient,
    stream: str,
    replicas: int,
    *,
    only_on: str = "",
    info: StreamInfo | None = None,
    may_skip_sourced: bool = False,
) -> None:
    """Scale a stream to ``replicas``, and add configured replicas that no server stores. Wait until all are current.

    An interrupted call has left its target in the stream's metadata (the ``ScalingNote``), and is continued.

    ``only_on`` names the leader, whose replica then replaces all others. The caller must know that it has all their
    messages, here and when scaling down. ``info`` is the stream, if it was just read. ``may_skip_sourced`` allows
    scaling to one replica while messages arrive from sources, although a few can be skipped.

    Raises ``RepairRefused`` before any change if no way is safe, later ``RepairFailed``.
    """
    info = info or await account.stream(stream)
    earlier_note = scaling_note_of(info.config)
    is_continuation = earlier_note is not None
    info = await _await_unfinished_change(account, info, is_continuation=is_continuation)
    if is_continuation:
        info = await _catch_up_on_source_restart(account, info, replicas, only_on)
    config = without_scaling_note(info.config)

    first_down_to = _count_to_scale_down_to_first(stream, info, replicas, only_on)
    needs_no_update = not is_continuation and first_down_to is None and config["num_replicas"] == replicas
    if needs_no_update:
        await settle(account, info, replicas)
        return

    note = await _check_and_plan_scaling(
        account, info, replicas, first_down_to, earlier_note, may_skip_sourced=may_skip_sourced
    )
    await _resize(account, info, note, first_down_to)


async def _catch_up_on_source_restart(
    account: JetStreamClient, info: StreamInfo, replicas: int, only_on: str
) -> StreamInfo:
    """Restart the sources of a stream, which an interrupted scaling may not have done yet. Return the stream's info.

    Do nothing if the scaling that follows drops replicas: it keeps only the one on ``only_on``, or fewer ``replicas``
    than the stream has.
    """
    keeps_all_replicas = not only_on and replicas >= info.members
    return await _restart_sources(account, info) if keeps_all_replicas else info


def _count_to_scale_down_to_first(stream: str, info: StreamInfo, replicas: int, only_on: str) -> int | None:
    """Return the replica count to which a stream must go down before it gets ``replicas``; ``None`` if it need not.

    Servers place replicas only when the configured count grows. So a stream that lacks configured replicas first goes
    down to the number that it has. A stream whose replica on ``only_on`` must replace all others goes down to 1. That
    keeps the leader's replica, so ``RepairRefused`` is raised if ``only_on`` is not the leader.
    """
    if not only_on:
        return _count_before_placing(info, replicas)
    if info.cluster.leader != only_on:
        raise RepairRefused(f"{only_on} is not the leader of stream {stream}")
    return 1


async def _check_and_plan_scaling(
    account: JetStreamClient,
    info: StreamInfo,
    replicas: int,
    first_down_to: int | None,
    earlier_note: ScalingNote | None,
    *,
    may_skip_sourced: bool,
) -> ScalingNote:
    """Raise ``RepairRefused`` unless a stream can safely go down to ``first_down_to``, if set, then to ``replicas``.

    Return the note for the stream's metadata, which has the target and what must be restored at the end. An
    ``earlier_note`` means that an interrupted scaling is continued, which is not checked for scaling up again.
    """
    adds_replicas = replicas > (first_down_to or info.members)
    # a stream that is being restored has no sources, and its consumers acknowledge nothing that would pile up
    if adds_replicas and earlier_note is None and not restoring(info.config):
        _check_scaling_up(info.name, without_scaling_note(info.config), info)
    await _check_scaling_down(account, info, first_down_to or replicas, may_skip_sourced=may_skip_sourced)
    return _new_mark(info, replicas, earlier_note, adds_replicas=adds_replicas)


async def _await_unfinished_change(account: JetStreamClient, info: StreamInfo, *, is_continuation: bool) -> StreamInfo:
    """Give an unfinished change of a stream's peers time to end, and return the stream's info after that.

    The change is that of an interrupted scaling (``is_continuation``), or one that the server reports as desired. If
    there is none, or if it does not end in time, ``info`` is returned unchanged.
    """
    if is_continuation or info.cluster.desired:
        seconds = SETTLE if is_continuation else timing.ELECTION
        with suppress(RepairFailed):
            return await settle(account, info, info.replicas, seconds)
    return info


def _check_scaling_up(stream: str, config: Mapping[str, Any], info: StreamInfo) -> None:
    """Raise ``RepairRefused`` if adding replicas to a stream can lose data on this version of the server."""
    refusal = scaling_refusal(config, asdict(info.state), info.version)
    if refusal:
        raise RepairRefused(f"stream {stream} cannot be scaled safely: {refusal}")


def _new_mark(info: StreamInfo, replicas: int, earlier_mark: ScalingNote | None, *, adds_replicas: bool) -> ScalingNote:
    """Return the note in a stream's metadata from which an interrupted scaling to ``replicas`` can be continued.

    It records whether an interest stream has limits retention meanwhile. Without that, its new replicas would drop the
    messages that arrive before they have the consumers. It also records how many mirrored or sourced streams the
    stream reaches, because it must reach them again afterwards. An ``earlier_mark`` passes both facts on.
    """
    has_limits_retention_already = earlier_mark is not None and earlier_mark.is_held
    needs_limits_retention = has_limits_retention_already or (
        adds_replicas and must_use_limits_retention(without_scaling_note(info.config), info.version)
    )
    origin_count = earlier_mark.upstreams if earlier_mark else len(followed_origins(info.silent))
    return ScalingNote(replicas, is_held=needs_limits_retention, upstreams=origin_count)


async def _check_scaling_down(
    account: JetStreamClient, info: StreamInfo, count: int, *, may_skip_sourced: bool
) -> None:
    """Raise ``RepairRefused`` if going down to ``count`` replicas can lose a consumer's state or sourced messages."""
    if count >= info.members:
        return
    if not is_staged(info.version):
        await _check_single_consumers(account, info)
    if count == 1 and not may_skip_sourced:
        await check_sources_idle(account, info)


def _count_before_placing(info: StreamInfo, replicas: int) -> int | None:
    """Return the number of servers that store a stream, if it lacks configured replicas that are still wanted.

    Servers place replicas only if the configured number grows, so the stream must be scaled down to this one first.
    """
    return info.members if info.members < min(replicas, info.replicas) else None


class _ReplicaUpdates(Struct):
    """The updates that change the replica count of one stream, with the state that passes from one to the next."""

    account: JetStreamClient
    info: StreamInfo
    """the stream as it was last read"""
    mark: ScalingNote
    consumers_to_limit: list[ConsumerInfo]
    """the consumers that must keep one replica while the stream gets more"""
    needs_mark: bool
    """whether work follows the updates, which a later call must find after an interruption"""

    async def send(self, count: int) -> None:
        """Set the replica count. A single replica that gets its first peers waits for its turn among all streams."""
        causes_first_election = self.info.members == 1 < count and not is_staged(self.info.version)
        if not causes_first_election:
            await self._update(count)
            return
        async with first_election():
            # a client may have changed the stream, or added a consumer, before this turn
            self.info = await self.account.stream(self.info.name)
            self.consumers_to_limit = await _consumers_to_limit(self.account, self.info, self.mark)
            self.needs_mark |= bool(self.consumers_to_limit)
            await self._update(count)

    async def await_replicas(self, count: int) -> None:
        """Wait until ``count`` replicas are current. After a single replica has got peers, restart its sources."""
        was_single = self.info.members == 1
        self.info = await settle(self.account, self.info, count, is_fresh=False)
        if was_single:
            self.info = await _restart_sources(self.account, self.info)

    async def _update(self, count: int) -> None:
        """Pin the consumers unless the stream is to have one replica, and send the stream's new configuration."""
        if count > 1:
            for consumer in self.consumers_to_limit:
                await self.account.update_consumer(self.info.name, limited_to_one_replica(consumer.config))
        config = {**without_scaling_note(self.info.config), "num_replicas": count}
        if self.needs_mark:
            config = with_scaling_note(config, self.mark)
        # a replica without files reports that it cannot store the update, which takes effect and removes it
        harmless_errors = (Code.STREAM_ERROR,) if count < self.info.members else ()
        with ignoring(*harmless_errors):
            await self.account.update_stream(config)


async def _resize(account: JetStreamClient, info: StreamInfo, mark: ScalingNote, first_down_to: int | None) -> None:
    """Bring a stream to the count ``mark.replicas``. If ``first_down_to`` is set, scale down to that count first.

    Usually that is one update. Some streams and server versions need more: consumers are limited to one replica until
    their stream has been scaled, or the stream grows in stages so that its empty replicas are never a majority. Then
    each update stores ``mark``, the note of the target, in the stream's metadata, so that an interrupted scaling can
    continue.

    After the updates, the consumers that were scaled down with the stream get their former counts back. The last step
    removes the note.
    """
    stream = info.name
    target_count = mark.replicas
    start_count = first_down_to or info.members
    consumers_to_limit = await _consumers_to_limit(account, info, mark) if start_count == 1 < target_count else []
    # servers scale consumers down with their stream, but not up again
    former_consumers = await account.consumers(stream) if first_down_to else ()
    has_origins = _is_mirror_or_has_sources(info)
    intermediate_counts = stages(info.config, asdict(info.state), info.version, start_count, target_count)
    has_several_steps = bool(first_down_to or consumers_to_limit or intermediate_counts)
    needs_mark = _must_store_note(account, info, mark, start_count, has_several_steps=has_several_steps)

    first_counts = _first_counts(first_down_to, pins_consumers=bool(consumers_to_limit))
    counts = [*first_counts, *intermediate_counts, target_count]
    updates = _ReplicaUpdates(account, info, mark, consumers_to_limit, needs_mark)
    await _step_through(updates, counts, intermediate_counts)

    await _restore_consumer_counts(account, stream, former_consumers, start_count, target_count)
    # the updates can have found further consumers to limit, so their ``needs_mark`` is the current one
    if updates.needs_mark:
        await _finish_scaling(account, stream, has_origins=has_origins)


def _is_mirror_or_has_sources(info: StreamInfo) -> bool:
    return bool(info.config.get("mirror") or info.config.get("sources"))


def _must_store_note(
    account: JetStreamClient, info: StreamInfo, note: ScalingNote, start_count: int, *, has_several_steps: bool
) -> bool:
    """Tell whether a scaling must store its ``note`` in the stream's metadata, so that a later call can continue it.

    It must whenever an interruption could leave work undone: the scaling takes several updates, an earlier scaling has
    left its note, or work follows the last update. That work is to restore interest retention (``is_held``), to regain
    contact with mirrored or sourced streams, or to tell the replicas their peers in a second update.
    """
    has_work_afterwards = (
        note.is_held
        or _is_mirror_or_has_sources(info)
        or _needs_second_update(account, info, start_count, note.replicas)
    )
    return scaling_note_of(info.config) is not None or has_several_steps or has_work_afterwards


async def _restore_consumer_counts(
    account: JetStreamClient, stream: str, former_consumers: Iterable[ConsumerInfo], lowest_count: int, final_count: int
) -> None:
    """Give consumers their former replica counts back, after their stream went down to ``lowest_count`` and up again.

    Servers scale consumers down with their stream, but not up again.
    """
    for consumer in former_consumers:
        if _must_regain_replicas(consumer.config, lowest_count=lowest_count, final_count=final_count):
            await account.update_consumer(stream, consumer.config)


def _must_regain_replicas(former_config: Mapping[str, Any], lowest_count: int, final_count: int) -> bool:
    """Tell whether a consumer must get its former replica count back after its stream was scaled down and up again.

    For example, a stream goes from 3 replicas down to 1 and back to 3. The server lowers a consumer that is configured
    with 3 replicas to 1, and leaves it there. A former count above the stream's ``final_count`` cannot be restored.
    """
    former_count: int = former_config.get("num_replicas", 0)
    return lowest_count < former_count <= final_count


def _first_counts(first_down_to: int | None, *, pins_consumers: bool) -> list[int]:
    """Return the replica count of the update that must precede the scaling itself, as a list of one or none.

    Consumers are pinned only on a stream with one replica. An update to 1 then changes nothing but the metadata, by
    which a later call finds the pinned consumers if this one is interrupted.
    """
    if first_down_to:
        return [first_down_to]
    return [1] if pins_consumers else []


async def _step_through(updates: _ReplicaUpdates, counts: Iterable[int], intermediate_counts: Container[int]) -> None:
    """Give a stream each replica count in turn, and wait for its replicas each time.

    After each of the ``intermediate_counts``, which are only stages on the way, the consumers must be current too.

    If an update is definitely refused, the scaling is ended before the error is raised: the ``ScalingNote`` is removed
    from the stream's metadata, and the temporary settings are restored.
    """
    for count in counts:
        is_intermediate = count in intermediate_counts
        try:
            await updates.send(count)
        except (RequestFailed, RepairRefused) as error:
            lacks_tier = isinstance(error, RequestFailed) and error.code == Code.NO_TIER
            if is_intermediate and lacks_tier:
                continue  # an account with tiers may have no limits for this count, but for the next
            # an update without a response may still take effect, so the note must stay for a later call
            if not isinstance(error, RequestUncertain):
                await _finish_scaling(updates.account, updates.info.name)
            raise
        await updates.await_replicas(count)
        if is_intermediate:
            await settle_consumers(updates.account, updates.info)


async def _check_single_consumers(account: JetStreamClient, info: StreamInfo) -> None:
    """Refuse to scale down if a persistent consumer with unacknowledged messages has its only replica on a follower.

    Before 2.15, such a consumer moves to the stream's leader without the record of those messages.
    """
    stream = info.name
    for consumer in await account.consumers(stream):
        is_only_on_follower = consumer.members == 1 and consumer.cluster.leader != info.cluster.leader
        if is_only_on_follower and has_durable_position(consumer.config) and consumer.num_ack_pending:
            raise RepairRefused(
                f"only {consumer.cluster.leader} knows which messages consumer {consumer.name} has not acknowledged. "
                f"Make it the leader of stream {stream} first"
            )


async def _restart_sources(account: JetStreamClient, info: StreamInfo) -> StreamInfo:
    """Change the leader of a former single replica if its sources need that, and wait for all replicas."""
    if not await _leave_first_leader(account, info):
        return info
    return await settle(account, info, info.members, is_fresh=False)


async def _leave_first_leader(account: JetStreamClient, info: StreamInfo) -> bool:
    """Change the leader of a replicated stream with sources, if the version needs it. Return true if it does.

    The server of a former single replica has lost the index names of its sources. It treats them as new at the next
    update, and then reads each twice (stream.go, updateWithAdvisory).
    """
    if not info.config.get("sources") or is_staged(info.version) or info.members == 1:
        return False
    if not await move_leader(account, info.name, away_from=info.cluster.leader):
        raise RepairFailed(f"the leader of stream {info.name} does not step down")
    return True


async def check_sources_idle(account: JetStreamClient, info: StreamInfo) -> None:
    """Refuse to scale a stream to one replica while its sources send: uncommitted messages would be skipped."""
    stream = info.name

    async def has_grown() -> bool:
        return (await account.stream(stream)).state.last_seq != info.state.last_seq

    if info.config.get("sources") and await until(has_grown, _IDLE_SECONDS):
        raise RepairRefused(
            f"stream {stream} can skip messages of its sources on its way to one replica. Stop the publishers first"
        )


async def _consumers_to_limit(account: JetStreamClient, info: StreamInfo, mark: ScalingNote) -> list[ConsumerInfo]:
    """Return the consumers that must be configured to keep one replica while their stream is scaled up.

    On some versions, the new and empty replicas of a consumer could otherwise elect one of themselves, and the consumer
    would lose its position. That concerns the consumers that inherit their replica count, except on a work queue.

    A consumer without a name cannot be updated, so it is omitted. If the stream has interest retention, such a consumer
    causes ``RepairRefused`` instead. ``mark`` describes the planned scaling.
    """
    stream = info.name
    if not scales_consumers_separately(info.version) or info.config.get("retention") == "workqueue":
        return []
    consumers = await account.consumers(stream) if info.state.consumer_count else []
    named_consumers = list(filter(has_name, consumers))
    # `is_held` marks an interest stream, which has limits retention only during the scaling
    if mark.is_held and len(named_consumers) < len(consumers):
        raise RepairRefused(
            f"stream {stream} cannot be scaled safely while it has a consumer without a name. Stop its client first"
        )
    return [consumer for consumer in named_consumers if not consumer.config.get("num_replicas")]


async def _scale_consumers(account: JetStreamClient, info: StreamInfo, mark: ScalingNote) -> None:
    """Give the consumers of a scaled stream their replicas.

    A consumer that the doctor has limited to one replica during the scaling inherits the stream's count again. If the
    stream gets interest retention back afterwards, the consumers with a count of their own get the stream's count too:
    with that retention, a replica that lacks a consumer would drop messages.
    """
    stream = info.name
    replicas = info.replicas
    for consumer in await account.consumers(stream):
        config = without_replica_limit(consumer.config)
        returns_to_interest_retention = mark.is_held
        if returns_to_interest_retention and config.get("num_replicas"):
            config["num_replicas"] = replicas
        if config != consumer.config:
            await account.update_consumer(stream, config)


def _needs_second_update(account: JetStreamClient, info: StreamInfo, had: int, wanted: int) -> bool:
    """Tell whether replicas need a further update to learn their peers, after a change from ``had`` to ``wanted``.

    That depends on the version. All servers count, because during an upgrade a follower can be newer than the
    leader.
    """
    return any(needs_second_update(version, had, wanted) for version in {info.version, *account.server_versions})


async def _correct_consumer_peers(account: JetStreamClient, stream: str, names: Iterable[str]) -> None:
    """Update consumers without a change, so that all their replicas get the present list of peers."""
    for name in names:
        consumer = await account.find_consumer(stream, name)
        # a consumer without a name in its configuration takes no update
        if consumer is not None and has_name(consumer):
            await account.update_consumer(stream, consumer.config)


def has_name(consumer: ConsumerInfo) -> bool:
    """Tell whether a consumer has a name in its configuration, without which it takes no update."""
    return bool(consumer.config.get("durable_name") or consumer.config.get("name"))


def new_mark(info: StreamInfo) -> ScalingNote:
    """Return the mark for a change that keeps the replica count of a stream."""
    return ScalingNote(info.replicas, is_held=False, upstreams=len(followed_origins(info.silent)))


@asynccontextmanager
async def raising_consumers(account: JetStreamClient, info: StreamInfo, names: Iterable[str]) -> AsyncIterator[None]:
    """Surround a block that gives the consumers ``names`` their stream's replica count, then correct their peers.

    On some versions, a replica that joins two existing ones gets a list of peers in which it is missing itself. The
    next update of the consumer corrects that, so each consumer is updated again after the block. Other versions need
    nothing.

    Meanwhile the stream has a ``ScalingNote`` in its metadata, so that ``scale`` sends these updates after an
    interruption. A note that was there before is left in place.
    """
    stream = info.name
    if not _needs_second_update(account, info, had=2, wanted=info.replicas):
        yield
        return
    was_marked = scaling_note_of(info.config) is not None
    if not was_marked:
        # if someone has scaled the stream by hand, its first leader could read its sources twice after the update
        # below. So change the leader first, where the version needs that
        await _leave_first_leader(account, info)
        info = await account.stream(stream)
        await account.update_stream(with_scaling_note(info.config, new_mark(info)))
    yield
    await _correct_consumer_peers(account, stream, names)
    if not was_marked:
        await account.update_stream(without_scaling_note((await account.stream(stream)).config))


async def settle_consumers(account: JetStreamClient, info: StreamInfo) -> None:
    """Wait until each consumer of a stream has a leader, and all its replicas are current."""
    stream = info.name
    replicas = info.replicas

    def expected_replicas(consumer: ConsumerInfo) -> int:
        config = consumer.config
        # a consumer without a durable name may have one replica, regardless of its stream
        return int(config.get("num_replicas") or (replicas if config.get("durable_name") else consumer.members))

    async def have_settled() -> bool:
        return all(consumer.is_settled(expected_replicas(consumer)) for consumer in await account.consumers(stream))

    if not await until(have_settled, SETTLE):
        raise RepairFailed(f"not all replicas of the consumers of stream {stream} are current after {SETTLE:g} s")


def time_to_copy(size: int, messages: int) -> float:
    """Return the seconds in which a server must have stored a copy of a stream."""
    return SETTLE + size / _BYTES_PER_SECOND + messages / _MESSAGES_PER_SECOND


async def settle(
    account: JetStreamClient, info: StreamInfo, replicas: int, seconds: float = 0.0, *, is_fresh: bool = True
) -> StreamInfo:
    """Wait until a stream has ``replicas`` current replicas, and return its latest info.

    Raises ``RepairFailed`` after ``seconds``; 0 means the time to copy a stream of its size. ``is_fresh`` says that
    ``info`` was just read, so that no request is needed if it already shows these replicas.
    """
    if is_fresh and info.is_settled(replicas):
        return info
    seconds = seconds or time_to_copy(info.state.bytes, info.state.messages)
    async for attempt in poll(seconds):
        with ignoring(*TEMPORARY):
            # no retries within the request, because this loop retries
            info = await account.stream(info.name, patience=0)
            # both must match: the current replicas, and the count in the configuration
            if info.is_settled(replicas) and info.replicas == replicas:
                return info
            # a change of peers takes a second at best, and each request slows the servers down
            attempt.every = 0.5 if info.cluster.desired else 0.25
    raise RepairFailed(_describe_unsettled(info, seconds))


def _describe_unsettled(info: StreamInfo, seconds: float) -> str:
    """Return the error message for a stream whose replicas are not all current after ``seconds``."""
    message = f"not all replicas of stream {info.name} are current after {seconds:.0f} s"
    # from 2.15 on, the server describes its unfinished change of peers
    status = (info.cluster.desired or {}).get("status") or {}
    if status.get("description"):
        message += f": {status['description']}"
    return message


async def _restore_contact_with_origins(account: JetStreamClient, stream: str, former_contacts: int) -> None:
    """Wait until a mirror or a stream with sources has contact with its origins. If it has not, change its leader.

    After a change of the leader, ``former_contacts`` origins are enough, because one that was unreachable before the
    scaling stays so. Raises ``RepairFailed`` if several changes do not help.

    The origins are the streams from which it copies. ``former_contacts`` is how many of them it reached before.
    """
    contacts = 0
    # the first round only waits; each later round begins with a change of the leader
    for step_downs in range(_MAX_STEP_DOWNS + 1):
        if step_downs:
            await step_down(account, stream)
        timeout = _RESUME_SECONDS if step_downs else _NO_CONTACT_SECONDS
        async for attempt in poll(timeout):
            with ignoring(*TEMPORARY):
                # only a contact since the start of this wait counts
                max_silence = min(attempt.waited, _NO_CONTACT_SECONDS)
                info = await account.stream(stream, patience=0)
                contacts = _count_origins_in_contact(info, within_seconds=max_silence)
                if contacts >= _count_origins(info):
                    return
        if step_downs and contacts >= former_contacts:
            return
    raise RepairFailed(
        f"stream {stream} does not follow its origin, also after {_MAX_STEP_DOWNS} changes of its leader"
    )


def _count_origins(info: StreamInfo) -> int:
    """Return the number of streams from which a stream copies: its sources, or one for a mirror."""
    return len(info.config.get("sources") or ()) or 1


def _count_origins_in_contact(info: StreamInfo, within_seconds: float) -> int:
    # `silent` has the seconds since the last contact with each origin, or -1 for never
    return sum(0 <= silence <= within_seconds for silence in info.silent.values())


async def _finish_consumers(account: JetStreamClient, info: StreamInfo, mark: ScalingNote) -> None:
    """Complete the consumers of a stream that was scaled, as far as the server version needs that.

    First the consumers that were limited to one replica during the scaling get their replicas. When those are current,
    each replicated consumer is updated once more, so that all its replicas learn their peers.
    """
    # on these versions, the doctor keeps consumers at one replica while their stream is scaled up
    may_have_limited_consumers = scales_consumers_separately(info.version)
    # on some versions, a replica that joins a group of two or more gets an outdated list of peers
    needs_peer_correction = _needs_second_update(account, info, had=2, wanted=info.replicas)
    if may_have_limited_consumers:
        await _scale_consumers(account, info, mark)
    # `is_held`: the stream returns to interest retention, where a replica that lacks a consumer would drop messages
    if may_have_limited_consumers or needs_peer_correction or mark.is_held:
        await settle_consumers(account, info)
    if needs_peer_correction:
        replicated = [consumer.name for consumer in await account.consumers(info.name) if consumer.members > 1]
        await _correct_consumer_peers(account, info.name, replicated)


async def _finish_scaling(account: JetStreamClient, stream: str, *, has_origins: bool = False) -> None:
    """End the scaling of a stream, and undo what was changed only for its duration.

    First give the consumers their replicas. Then, if the stream ``has_origins`` (streams that it mirrors or sources),
    wait until it has contact with them. Last, remove the ``ScalingNote`` from its metadata, which also restores its
    retention. If the stream has no such note, only the contact is awaited.
    """
    info = await account.stream(stream)
    scaling_note = scaling_note_of(info.config)
    if scaling_note is not None:
        await _finish_consumers(account, info, scaling_note)
    if has_origins:
        # the number of origins that the stream reached before the scaling
        former_contacts = scaling_note.upstreams if scaling_note else 0
        await _restore_contact_with_origins(account, stream, former_contacts)
    if scaling_note is not None:
        # read again, because an update replaces the whole configuration
        info = await account.stream(stream)
        await account.update_stream(without_scaling_note(info.config))
        # the stream had limits retention during the scaling, and the update has restored interest retention. Wait until
        # all replicas are current again
        if scaling_note.is_held:
            await settle(account, info, info.members, is_fresh=False)
