"""Requests that take the replicas of streams and consumers off a server. Each is safe to repeat.

When a peer is removed, the meta leader gives its replicas to other servers, which start empty. That is safe only for
what has a quorum elsewhere, so the rest is prepared here:

- A stream that cannot have three replicas is moved (``move``). The source deletes its replica at once. In the versions
  ``DROPS_NEW_REPLICAS`` that is too early for a single one, so that stream is scaled to two, and then ``hand_over``
  removes the old replica.
- A consumer with one replica gets those of its stream (``replicate_consumers``). Before 2.15 the removal would give it
  two empty ones, which can outvote it (jetstream_cluster.go, removePeerFromStreamLocked).
- An interest stream has limits retention while it gets a new replica (``protect_before_replacement``), as it has while
  it is scaled. ``scaling.scale`` ends that.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import Final

from msgspec import Struct
from msgspec.structs import asdict, replace

from symphony_doctor.changes.jetstream import scaling
from symphony_doctor.changes.jetstream.client import JetStreamClient, until
from symphony_doctor.changes.jetstream.concurrency import first_election
from symphony_doctor.changes.jetstream.errors import Code, ignoring
from symphony_doctor.changes.jetstream.leadership import move_leader
from symphony_doctor.formats.nats.api_responses import ConsumerInfo, StreamInfo
from symphony_doctor.model import timing
from symphony_doctor.model.action import RepairFailed, RepairRefused
from symphony_doctor.model.raft import peer_id
from symphony_doctor.model.scaling_mark import (
    scaling_note_of,
    with_scaling_note,
    without_replica_limit,
    without_scaling_note,
)
from symphony_doctor.safety.removal import MIN_FAULT_TOLERANT
from symphony_doctor.safety.scaling import (
    is_staged,
    limits_retention_refusal,
    must_use_limits_retention,
    scaling_refusal,
    stages,
)

MOVE: Final = "$JS.API.ACCOUNT.STREAM.MOVE"
RAFTZ: Final = "$SYS.REQ.SERVER.PING.RAFTZ"
_META_GROUP: Final = "_meta_"


class _Entries(Struct):
    first_seq: int
    last_seq: int


class _MetaLog(Struct):
    """The meta group in RAFTZ. ``wal`` has the entries that no snapshot has replaced yet."""

    wal: _Entries


def peers_of(info: StreamInfo) -> frozenset[str]:
    """Return the ids of the peers that store a stream."""
    leader = [peer_id(info.cluster.leader)] if info.cluster.leader else []
    return frozenset((*leader, *(replica.peer or peer_id(replica.name) for replica in info.cluster.replicas)))


async def protect_before_replacement(account: JetStreamClient, stream: str, peer: str) -> None:
    """Give an interest stream limits retention before its replica on ``peer`` is replaced, if its version needs that.

    Otherwise the new replica would drop messages until it has the consumers. Raises ``RepairRefused`` if it is not
    safe.
    """
    info = await account.stream(stream)
    # after an earlier call the stream has limits retention, so it needs nothing more
    if peer not in peers_of(info) or not must_use_limits_retention(info.config, info.version):
        return
    if reason := scaling_refusal(info.config, asdict(info.state), info.version):
        raise RepairRefused(f"stream {stream} cannot get a new replica safely: {reason}")
    await suspend_interest_retention(account, stream)


async def suspend_interest_retention(account: JetStreamClient, stream: str) -> None:
    """Give an interest stream limits retention, and note that in its metadata. Leave any other stream as it is.

    Raises ``RepairRefused`` if the stream could then discard messages.
    """
    info = await account.stream(stream)
    if info.config.get("retention") != "interest":
        return
    if reason := limits_retention_refusal(info.config, asdict(info.state)):
        raise RepairRefused(reason)
    mark = scaling_note_of(info.config) or scaling.new_mark(info)
    await account.update_stream(with_scaling_note(info.config, replace(mark, is_held=True)))


async def restore_interest_retention(account: JetStreamClient, stream: str) -> None:
    """Give a stream its interest retention back, also if an interrupted command had suspended it.

    All replicas must have the consumers by now. Raises ``RepairRefused`` for a stream whose scaling was interrupted,
    because that has more to finish.
    """
    info = await account.stream(stream)
    # ``suspend_interest_retention`` and a scaling leave this note in the metadata; without it, there is nothing to undo
    scaling_note = scaling_note_of(info.config)
    if scaling_note is None:
        return
    # a scaling limits consumers to one replica until it ends, so such a limit shows that it was interrupted
    has_limited_consumers = any(
        without_replica_limit(consumer.config) != consumer.config for consumer in await account.consumers(stream)
    )
    if has_limited_consumers or scaling_note.replicas != info.replicas:
        raise RepairRefused(f"the scaling of stream {stream} is not finished")
    # read again, because an update replaces the whole configuration
    info = await account.stream(stream)
    # removing the note also restores the retention
    await account.update_stream(without_scaling_note(info.config))


async def move(account: JetStreamClient, system: JetStreamClient, key: str, stream: str, server: str) -> None:
    """Move a stream of the account ``key`` with its consumers from a running server to one that the meta leader picks.

    The server keeps its replica until the new one is current. A move that is already under way is only awaited. Raises
    ``RepairRefused`` before any change, and ``RepairFailed`` if the stream stays on the server.

    ``account`` is logged in to the stream's account, whose public key is ``key``, and ``system`` to the system account.
    """
    peer = peer_id(server)
    info = await account.stream(stream)
    replicas = info.replicas
    # during a move, more servers store the stream than are configured; from 2.15 on, `desired` shows the change
    is_under_way = info.members > replicas or info.cluster.desired
    if peer in peers_of(info) and not is_under_way:
        await _request_move(account, system, key, info, server)

    async def has_begun() -> bool:
        current = await account.stream(stream)
        return peer not in peers_of(current) or current.members > replicas

    if not await until(has_begun, scaling.SETTLE):
        raise RepairFailed(f"stream {stream} does not leave {server}")
    info = await scaling.settle(account, info, replicas, is_fresh=False)
    if peer in peers_of(info):
        raise RepairFailed(f"stream {stream} is still on {server}")
    # For the move, an interest stream may have got limits retention, so that its new replica drops no messages.
    # Scaling to the unchanged count gives it its own retention back.
    await scaling.scale(account, stream, replicas)
    await scaling.settle_consumers(account, info)


async def await_meta_snapshots(system: JetStreamClient, servers: Collection[str]) -> None:
    """Wait until each server has a snapshot of the meta group with its present replicas. Raises ``RepairFailed``.

    No request forces such a snapshot, but a timer takes one every minute.
    """
    last_entries: dict[str, int] = {}
    waiting = set(servers)

    async def have_snapshots() -> bool:
        for server in sorted(waiting):
            report = await system.server(server, "RAFTZ", dict[str, dict[str, _MetaLog]], group=_META_GROUP)
            for groups in (report or {}).values():
                entries = groups[_META_GROUP].wal
                if entries.first_seq > last_entries.setdefault(server, entries.last_seq):
                    waiting.discard(server)
        return not waiting

    if not await until(have_snapshots, 2 * timing.META_SNAPSHOT + timing.ELECTION, every=1):
        raise RepairFailed(
            f"{min(waiting)} has not written a snapshot of the meta group, so a crash would delete its new replicas. "
            "If its nats.config sets meta_compact or meta_compact_size, remove that and reload the server"
        )


async def hand_over(account: JetStreamClient, stream: str, target: str) -> None:
    """Scale a stream with two replicas down to the one on ``target``. Raises ``RepairRefused`` or ``RepairFailed``.

    The caller must know that this replica is complete and durable.
    """
    for consumer in await account.consumers(stream):
        # a single replica would lose its unacknowledged messages. The server lowers the count again with the stream's
        if consumer.members == 1 and scaling.has_name(consumer):
            await account.update_consumer(stream, {**consumer.config, "num_replicas": 2})
            await _settle_consumer(account, stream, consumer.name, 2, dead_peer="")
    # the leader's replica stays, and only a leader is sure to have applied all that was acknowledged
    replicated = [consumer.name for consumer in await account.consumers(stream) if consumer.members > 1]
    for name in (*replicated, ""):
        if not await move_leader(account, stream, name, to=target):
            raise RepairFailed(f"{target} does not become the leader of {name or stream}")
    await scaling.scale(account, stream, 1)
    await scaling.settle_consumers(account, await account.stream(stream))


async def _request_move(
    account: JetStreamClient, system: JetStreamClient, key: str, info: StreamInfo, server: str
) -> None:
    """Check that a stream can get a new replica safely, prepare it, and ask the meta leader to move it off a server.

    A lost response is ignored, because the caller watches for the effect. Raises ``RepairRefused``.
    """
    stream = info.name
    # the reason why a new replica could lose data, if there is one
    if reason := scaling_refusal(info.config, asdict(info.state), info.version):
        raise RepairRefused(f"stream {stream} cannot be moved safely: {reason}")
    # one stream at a time may get its first peers, because a busy peer can miss the election
    async with first_election():
        if info.replicas == 1:
            # raises while messages arrive from sources
            await scaling.check_sources_idle(account, info)
        # an interest stream may need limits retention, or its new replica would drop messages
        await protect_before_replacement(account, stream, peer_id(server))
        with ignoring(Code.NO_RESPONSE):
            await system.change(f"{MOVE}.{key}.{stream}", object, {"server": server})


async def replicate_consumers(account: JetStreamClient, stream: str, names: Collection[str], dead: str = "") -> None:
    """Give the named consumers of a stream as many replicas as the stream has, if they have one or two.

    ``dead`` is the id of a peer that is down. Its replicas are not waited for.
    """
    info = await account.stream(stream)
    # Do nothing in two cases. A stream with fewer than three replicas cannot make its consumers fault tolerant.
    # And with a dead peer on NATS 2.15 or later (``is_staged``), the update would wait for that peer. It is not needed
    # there either, because the removal of the peer leaves these consumers alone.
    if info.replicas < MIN_FAULT_TOLERANT or (dead and is_staged(info.version)):
        return
    # request each consumer by name: CONSUMER.LIST is incomplete while the server of any consumer is down
    to_raise = [name for name in names if await _consumer_to_raise(account, stream, name)]
    if not to_raise:
        return
    # on some versions, this updates the consumers once more afterwards, so that their replicas learn their peers
    async with scaling.raising_consumers(account, info, to_raise):
        for name in to_raise:
            await _raise_consumer(account, info, name, dead)


async def _consumer_to_raise(account: JetStreamClient, stream: str, name: str) -> ConsumerInfo | None:
    """Return a consumer if it exists, and has too few replicas to tolerate a failure."""
    consumer = await account.find_consumer(stream, name, scaling.SETTLE)
    if consumer is None:
        return None
    configured = consumer.config.get("num_replicas") or consumer.members
    return consumer if min(consumer.members, configured) < MIN_FAULT_TOLERANT else None


async def _raise_consumer(account: JetStreamClient, info: StreamInfo, name: str, dead_peer: str) -> None:
    """Give one consumer the replica count of its stream, and wait for its replicas, except that on ``dead_peer``.

    If the server version needs intermediate counts, it passes through them, unless a peer is dead. A consumer that was
    deleted or raised meanwhile is left alone. Raises ``RepairFailed``.
    """
    stream = info.name
    replicas = info.replicas
    # read again, because its client can have changed it while the others were raised
    consumer = await _consumer_to_raise(account, stream, name)
    if consumer is None:
        return
    if not consumer.cluster.leader:
        raise RepairFailed(f"consumer {name} of stream {stream} has no leader")
    config = consumer.config
    # new, empty replicas must never be a majority, or they could elect an empty leader. So a consumer takes the same
    # steps as a stream with default settings ({}) that has had a message (last_seq 1)
    intermediate_counts = [] if dead_peer else stages({}, {"last_seq": 1}, info.version, consumer.members, replicas)
    for count in (*intermediate_counts, replicas):
        # the count 0 inherits that of the stream, but only for a consumer with a durable name
        inherits_count = count == replicas and config.get("durable_name")
        configured_count = 0 if inherits_count else count
        await account.update_consumer(stream, {**config, "num_replicas": configured_count})
        await _settle_consumer(account, stream, name, count, dead_peer)


async def _settle_consumer(account: JetStreamClient, stream: str, name: str, replicas: int, dead_peer: str) -> None:
    """Wait until a consumer has its replicas, all current except that on ``dead_peer``. Raises ``RepairFailed``."""

    async def has_settled() -> bool:
        info = await account.find_consumer(stream, name, patience=0)
        if info is None:
            return True  # its client has deleted it
        if not dead_peer:
            return info.is_settled(replicas)
        are_current = all(replica.current or replica.peer == dead_peer for replica in info.cluster.replicas)
        return info.members == replicas and are_current

    if not await until(has_settled, scaling.SETTLE):
        raise RepairFailed(f"consumer {name} of stream {stream} does not have {replicas} current replicas")


async def await_replacement(account: JetStreamClient, stream: str, peer: str) -> None:
    """Wait until a stream no longer has a removed peer."""

    async def is_replaced() -> bool:
        return peer not in peers_of(await account.stream(stream))

    if not await until(is_replaced, scaling.SETTLE):
        raise RepairFailed(f"stream {stream} still has a replica on the removed node")
