"""Requests that take the replicas of streams and consumers off a server. Each is safe to repeat.

When a peer is removed, the meta leader gives its replicas to other servers, which start empty. That is safe only for
what has a quorum elsewhere, so the rest is prepared here:

- A stream that cannot have three replicas is moved (``move``).
- A consumer with one replica gets those of its stream (``replicate_consumers``). Before 2.15 the removal would give it
  two empty ones, which can outvote it (jetstream_cluster.go, removePeerFromStreamLocked).
- An interest stream has limits retention while it gets a new replica (``hold``), as it has while it is scaled.
  ``scaling.scale`` ends that.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import Final

from symphony_doctor.jetstream import scaling
from symphony_doctor.jetstream.connection import Requester, error_code, raise_if_refused
from symphony_doctor.jetstream.scaling import Info
from symphony_doctor.model.action import RepairFailed, RepairRefused
from symphony_doctor.model.raft import peer_id
from symphony_doctor.model.scaling_mark import Mark, mark_of, with_mark
from symphony_doctor.safety.ledger import followed
from symphony_doctor.safety.removal import TOLERANT
from symphony_doctor.safety.scaling import is_staged, needs_hold, obstacle, stages

MOVE: Final = "$JS.API.ACCOUNT.STREAM.MOVE"
_NO_CONSUMER: Final = 10014


def peers_of(info: Info) -> frozenset[str]:
    """Return the ids of the peers that store a stream or a consumer."""
    others = (info.get("cluster") or {}).get("replicas") or ()
    names = filter(None, [scaling.leader_of(info)])
    return frozenset((*map(peer_id, names), *(each.get("peer") or peer_id(each["name"]) for each in others)))


async def hold(account: Requester, stream: str, peer: str) -> None:
    """Give an interest stream limits retention, if it has a replica on ``peer`` and its server needs that."""
    info = await scaling.read_info(account, stream)
    config, version = info["config"], scaling.version_of(info)
    if peer not in peers_of(info) or mark_of(config) is not None or not needs_hold(config, version):
        return
    if reason := obstacle(config, info["state"], version):
        raise RepairRefused(f"stream {stream} cannot get a new replica safely: {reason}")
    mark = Mark(config["num_replicas"], is_held=True, upstreams=len(followed(info)))
    raise_if_refused(await scaling.update_stream(account, with_mark(config, mark), 0.0))


async def move(account: Requester, system: Requester, key: str, stream: str, server: str) -> None:
    """Move a stream of the account ``key`` with its consumers from a running server to one that the meta leader picks.

    The server keeps its copy until the new one is current. Raises ``RepairRefused`` before any change.
    """
    info = await scaling.read_info(account, stream)
    replicas = info["config"]["num_replicas"]
    is_under_way = scaling.count_members(info) > replicas or scaling.is_moving(info)
    if peer_id(server) in peers_of(info) and not is_under_way:
        if reason := obstacle(info["config"], info["state"], scaling.version_of(info)):
            raise RepairRefused(f"stream {stream} cannot be moved safely: {reason}")
        if replicas == 1:
            await scaling.check_sources_idle(account, info)
        await hold(account, stream, peer_id(server))
        raise_if_refused(await system.change(f"{MOVE}.{key}.{stream}", {"server": server}))

    async def has_begun() -> bool:
        now = await scaling.read_info(account, stream)
        return peer_id(server) not in peers_of(now) or scaling.count_members(now) > replicas

    if not await account.until(has_begun, scaling.SETTLE):
        raise RepairFailed(f"stream {stream} does not leave {server}")
    info = await scaling.settle(account, info, replicas, is_fresh=False)
    if peer_id(server) in peers_of(info):
        raise RepairFailed(f"stream {stream} is still on {server}")
    await scaling.scale(account, stream, replicas)
    await scaling.settle_consumers(account, info)


async def replicate_consumers(account: Requester, stream: str, names: Collection[str], dead: str = "") -> None:
    """Give the named consumers of a stream as many replicas as the stream has, if they have one or two.

    ``dead`` is the id of a peer that is down. Its replicas are not waited for.
    """
    info = await scaling.read_info(account, stream)
    replicas, version = info["config"]["num_replicas"], scaling.version_of(info)
    # from 2.15 on, a change of peers waits for all of them, and the removal of a peer leaves these consumers alone
    if replicas < TOLERANT or (dead and is_staged(version)):
        return
    for name in names:
        each = await _read_consumer(account, stream, name)
        config, had = each.get("config"), scaling.count_members(each)
        if config is None or min(had, config.get("num_replicas") or had) >= TOLERANT:
            continue
        between = [] if dead else stages({}, {"last_seq": 1}, version, had, replicas)
        for number in (*between, replicas):
            # only a consumer with a durable name follows its stream
            follows = number == replicas and config.get("durable_name")
            await scaling.update_consumer(account, stream, {**config, "num_replicas": 0 if follows else number})
            await _settle_consumer(account, stream, name, number, dead)


async def _read_consumer(account: Requester, stream: str, name: str) -> Info:
    """Return CONSUMER.INFO of the leader; empty if a client has deleted the consumer.

    CONSUMER.LIST is incomplete while the server of any consumer is down.
    """
    info: Info = {}

    async def has_answered() -> bool:
        nonlocal info
        info = await account.ask(f"$JS.API.CONSUMER.INFO.{stream}.{name}")
        return error_code(info) == _NO_CONSUMER or bool(scaling.leader_of(info))

    if not await account.until(has_answered, scaling.SETTLE):
        raise RepairFailed(f"consumer {name} of stream {stream} has no leader")
    return {} if error_code(info) else info


async def _settle_consumer(account: Requester, stream: str, name: str, replicas: int, dead: str) -> None:
    async def has_settled() -> bool:
        info = await account.ask(f"$JS.API.CONSUMER.INFO.{stream}.{name}")
        if error_code(info) == _NO_CONSUMER:
            return True
        if not dead:
            return scaling.is_settled(info, replicas)
        others = (info.get("cluster") or {}).get("replicas") or ()
        are_current = all(each.get("current") or each.get("peer") == dead for each in others)
        return bool(scaling.leader_of(info)) and scaling.count_members(info) == replicas and are_current

    if not await account.until(has_settled, scaling.SETTLE):
        raise RepairFailed(f"consumer {name} of stream {stream} does not have {replicas} current replicas")


async def await_replacement(account: Requester, stream: str, peer: str) -> None:
    """Wait until a stream no longer has a removed peer."""

    async def is_replaced() -> bool:
        return peer not in peers_of(await scaling.read_info(account, stream))

    if not await account.until(is_replaced, scaling.SETTLE):
        raise RepairFailed(f"stream {stream} still has a replica on the removed node")
