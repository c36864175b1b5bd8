"""Moves the leaders of streams, consumers and the meta group away from a node before it stops.

A server that stops in order hands its groups over too, but does not wait for the result. So this is an improvement and
never a condition: what cannot be moved is counted, and nothing is raised.
"""

from __future__ import annotations

import asyncio
import time
from collections import Counter
from collections.abc import Collection, Iterator, Sequence
from contextlib import AsyncExitStack, suppress
from typing import Final

from msgspec import Struct

from symphony_doctor.errors import DoctorError
from symphony_doctor.model.action import Access, RepairFailed, RepairRefused, RepairUncertain
from symphony_doctor.model.cluster import Cluster, Node
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.keys import system_account
from symphony_doctor.model.replica_sync import ReplicaSync
from symphony_doctor.remedies.access import log_in
from symphony_doctor.remedies.connection import Connection, error_code
from symphony_doctor.remedies.executor import endpoints_of
from symphony_doctor.remedies.scaling import AT_ONCE
from symphony_doctor.remedies.step_io import connect
from symphony_doctor.remedies.temporary_keys import TemporaryKeys

_ELECTION: Final = 10.0
"""Seconds within which a group has a new leader, even if the transfer fails (raft.go, maxElectionTimeout)."""

_ACCOUNTS_AT_ONCE: Final = 8
_META_STEP_DOWN: Final = "$JS.API.META.LEADER.STEPDOWN"
_META_STATE: Final = "$SYS.REQ.SERVER.PING.JSZ"
_SUBJECTS: Final = (
    "$JS.API.STREAM.INFO.*",
    "$JS.API.STREAM.LEADER.STEPDOWN.*",
    "$JS.API.CONSUMER.INFO.*.*",
    "$JS.API.CONSUMER.LEADER.STEPDOWN.*.*",
)
_FAILURES: Final = (RepairFailed, RepairRefused, RepairUncertain, DoctorError)


class Lead(Struct, frozen=True):
    """A Raft group that a node leads: a stream, one of its consumers, or the meta group if ``stream`` is empty.

    ``successors`` are the servers that can take over.
    """

    account: str
    successors: tuple[str, ...]
    stream: str = ""
    consumer: str = ""


class Moved(Struct, frozen=True):
    """Counts of the groups that a node led. Those ``without_access`` belong to accounts that the doctor cannot use."""

    moved: int = 0
    without_access: int = 0
    failed: int = 0


def meta_leader(cluster: Cluster) -> str:
    """Return the node that reports itself as the leader of the meta group; empty if none does."""
    for node in cluster.nodes:
        meta = node.jetstream.value.meta if isinstance(node.jetstream, Seen) else None
        if meta is not None and meta.leader == node.peer_name:
            return node.name
    return ""


def leads_of(cluster: Cluster, node: Node, avoid: Collection[str] = ()) -> Iterator[Lead]:
    """Yield the groups that a node leads and that another server can take over; the meta group comes last.

    The nodes in ``avoid`` are the last choice as successors.
    """
    server, sync = node.peer_name, ReplicaSync(cluster)
    up = {each.peer_name for each in cluster.nodes if each.is_up} - {server}
    avoided = {each.peer_name for each in cluster.nodes if each.name in avoid}

    def successors(servers: Collection[str]) -> tuple[str, ...]:
        usable = up.intersection(servers)
        return tuple(sorted(usable - avoided or usable))

    for stream in cluster.streams:
        if stream.state is not None and stream.state.leader == server and (group := sync.group(stream, {server})):
            whole = group.in_sync | group.doubtful
            # before 2.11 the server chooses the successor, so every follower that is up must be fit
            if up & group.members <= whole and (found := successors(whole)):
                yield Lead(stream.account, found, stream.name)
    if not isinstance(node.jetstream, Seen):
        return
    for each in node.jetstream.value.consumers:
        if each.leader == server and (found := successors({*each.followers} - {*each.unheard})):
            yield Lead(each.account, found, each.stream, each.name)
    meta = node.jetstream.value.meta
    if meta is not None and meta.leader == server:
        found = successors([each.name for each in meta.replicas if each.current and not each.offline])
        yield from (Lead(system_account(cluster) or "", found),) if found else ()


async def move_leaders(keys: TemporaryKeys, cluster: Cluster, name: str, avoid: Collection[str] = ()) -> Moved:
    """Move every leader that the access of ``keys`` allows away from a node, and wait for the new leaders."""
    node = cluster.node(name)
    if node is None or not node.is_up:
        return Moved()
    by_account: dict[str, list[Lead]] = {}
    for lead in leads_of(cluster, node, avoid):
        by_account.setdefault(lead.account, []).append(lead)
    usable = {key: leads for key, leads in by_account.items() if keys.repair_access.can(key, cluster)}
    mover, turns = _Mover(keys, cluster, node.peer_name), asyncio.Semaphore(_ACCOUNTS_AT_ONCE)

    async def of_account(leads: Sequence[Lead]) -> int:
        async with turns:
            return await mover.move_all(leads)

    moved = sum(await asyncio.gather(*(of_account(each) for each in usable.values() if each[-1].stream)))
    for leads in (each for each in usable.values() if not each[-1].stream):
        moved += await mover.move_all(leads)
    tried = sum(map(len, usable.values()))
    return Moved(moved, sum(map(len, by_account.values())) - tried, tried - moved)


class _Mover:
    """The moves away from one server. It spreads the leaders evenly over the successors."""

    def __init__(self, keys: TemporaryKeys, cluster: Cluster, server: str) -> None:
        self._keys, self._cluster, self._server = keys, cluster, server
        self._led = Counter(each.state.leader for each in cluster.streams if each.state is not None)

    async def move_all(self, leads: Sequence[Lead]) -> int:
        """Move the leaders of one account, and return how many have moved."""
        keys, cluster, moved = self._keys, self._cluster, list[bool]()
        access = Access(leads[0].account, _SUBJECTS if leads[-1].stream else (_META_STEP_DOWN, _META_STATE))
        endpoints, turns = endpoints_of(cluster, keys.repair_access), asyncio.Semaphore(AT_ONCE)

        async def move(account: Connection, lead: Lead) -> None:
            async with turns:
                # credentials without the permission get no response: do not wait for that once for each group
                if any(moved) or len(moved) < AT_ONCE:
                    moved.append(await self._move(account, lead))

        with suppress(*_FAILURES):
            async with AsyncExitStack() as stack:
                if keys.repair_access.has_key(access.account, cluster):
                    login = await log_in(access, keys.repair_access, cluster, time.time())
                else:
                    login = await stack.enter_async_context(keys.log_in(access, cluster, endpoints))
                client = await stack.enter_async_context(connect(endpoints, login, keys.seconds))
                await asyncio.gather(*(move(Connection(client, keys.seconds), each) for each in leads))
        return sum(moved)

    async def _move(self, account: Connection, lead: Lead) -> bool:
        successor = min(lead.successors, key=self._led.__getitem__)
        self._led[successor] += 1
        kind, name = ("CONSUMER", f"{lead.stream}.{lead.consumer}") if lead.consumer else ("STREAM", lead.stream)
        subject = f"$JS.API.{kind}.LEADER.STEPDOWN.{name}" if lead.stream else _META_STEP_DOWN

        async def has_moved() -> bool:
            if lead.stream:
                group = (await account.ask(f"$JS.API.{kind}.INFO.{name}")).get("cluster")
            else:
                group = ((await account.ask(_META_STATE)).get("data") or {}).get("meta_cluster")
            return (group or {}).get("leader", "") not in {"", self._server}

        with suppress(*_FAILURES):
            # nats-server 2.10 rejects a preferred leader
            for body in ({"placement": {"preferred": successor}}, None):
                if not error_code(await account.change(subject, body)):
                    return await account.until(has_moved, _ELECTION)
        return False
