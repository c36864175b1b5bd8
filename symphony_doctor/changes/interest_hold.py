"""Keeps an empty server from dropping the messages of interest streams.

Such a server learns of a stream before its consumers, and drops the messages that it copies in between (stream.go,
``noInterest``). Its replica then counts as current. If it leads the stream or a consumer, these messages are lost.

So the streams are held at limits retention until the server has their consumers, as they are during a scaling. They
carry the same mark, which JS022 reports after an interruption. What cannot be held is left to JS016.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable, Collection
from contextlib import asynccontextmanager, suppress
from functools import partial
from typing import Final

from msgspec import Struct

from symphony_doctor.changes.dialogue import Dialogue
from symphony_doctor.changes.temporary_keys import TemporaryKeys
from symphony_doctor.formats.nats.api_responses import StreamInfo
from symphony_doctor.jetstream import evacuation, ledger, scaling
from symphony_doctor.jetstream.client import JetStream
from symphony_doctor.jetstream.concurrency import for_each
from symphony_doctor.jetstream.errors import FAILURES
from symphony_doctor.jetstream.leadership import META_SUBJECTS, renew_meta_leader
from symphony_doctor.model.action import Access
from symphony_doctor.model.cluster import Cluster, Node
from symphony_doctor.model.command import doctor_command
from symphony_doctor.model.evidence import Missing, Reason
from symphony_doctor.model.jetstream import Stream
from symphony_doctor.model.keys import system_account
from symphony_doctor.model.lookup import by_key
from symphony_doctor.model.raft import peer_id
from symphony_doctor.model.retention import setting
from symphony_doctor.model.scaling_mark import mark_in
from symphony_doctor.model.words import first_few, plural
from symphony_doctor.polling import poll
from symphony_doctor.safety.lost_machines import has_lost_store
from symphony_doctor.safety.node_store import meta_store

_ARRIVAL_SECONDS: Final = 120.0
"""Seconds in which a server must start, and get the consumers."""

_RESPONSE_SECONDS: Final = 2.0
_ACCOUNTS_AT_ONCE: Final = 8


def may_start_empty(node: Node) -> bool:
    """Tell whether a node has lost its store, or its whole data directory is not there."""
    meta = meta_store(node)
    return has_lost_store(node) or (isinstance(meta, Missing) and meta.reason is Reason.DATA_NOT_FOUND)


class InterestHold(Struct, frozen=True):
    """The protection of a ``cluster`` while the replicas of some ``servers`` that are down begin again empty.

    It never prevents a start: its failures are warnings.
    """

    cluster: Cluster
    servers: Collection[str]
    keys: TemporaryKeys
    dialogue: Dialogue
    has_failed: Callable[[], Awaitable[bool]]
    """returns true once a started process has exited"""

    @asynccontextmanager
    async def around(self) -> AsyncIterator[None]:
        """Hold the streams for a block that starts or replaces the servers, and until the new replicas are safe."""
        streams = [stream for stream in self.cluster.streams if self._is_at_risk(stream)]
        is_any_up = any(node.is_up for node in self.cluster.nodes)
        held = await self._hold(streams) if streams and is_any_up else []
        try:
            yield
        except FAILURES:
            await self._release(held, seconds=0.0)
            raise
        await self._release(held, _ARRIVAL_SECONDS)

    def _is_at_risk(self, stream: Stream) -> bool:
        """Tell whether a stream has or had interest retention, and may have a replica on one of the servers."""
        mark = mark_in(stream.config)
        is_interest = setting(stream.config, "retention") == "interest" or (mark is not None and mark.is_held)
        if not is_interest or stream.config.num_replicas <= 1:
            return False
        return not stream.by_leader or not _followers(stream).isdisjoint(map(peer_id, self.servers))

    async def _hold(self, streams: list[Stream]) -> list[Stream]:
        """Hold the streams that it can, and warn of the others. Return those that may be held now."""
        reachable = [stream for stream in streams if stream.by_leader and self._can_change(stream)]
        held = []
        if reachable:
            self.dialogue.tell(f"Hold {plural(len(reachable), 'interest stream')} at limits retention meanwhile ...")
            held = await self._change_each(reachable, evacuation.hold_stream)
        if held and not await self._put_into_snapshot():
            held = []
        if unprotected := [stream.name for stream in streams if stream not in held]:
            self.dialogue.warn(
                f"New replicas can lack messages of these interest streams: {first_few(unprotected, 3)}. "
                f"Check with {doctor_command('run')} before you restart another node"
            )
        return reachable

    def _can_change(self, stream: Stream) -> bool:
        accounts = (stream.account, system_account(self.cluster) or "")
        return all(self.keys.repair_access.can_log_in(account, self.cluster) for account in accounts)

    async def _put_into_snapshot(self) -> bool:
        """Change the meta leader, whose successor writes a snapshot. The log would begin with the former retention."""
        with suppress(*FAILURES):
            async with self.keys.clients(self.cluster) as clients:
                return await renew_meta_leader(await clients.system(META_SUBJECTS))
        return False

    async def _release(self, streams: list[Stream], seconds: float) -> None:
        """Wait for the new replicas, and give the streams their retention back, unless a replica lacks consumers."""
        if not streams:
            return
        safe: list[Stream] = []
        with suppress(*FAILURES):
            async with self.dialogue.waiting("until the new replicas have the consumers"):
                safe = await self._wait_for_consumers(streams, seconds)
        released = await self._change_each(safe, evacuation.release_stream)
        if left := [stream.name for stream in streams if stream not in released]:
            self.dialogue.warn(
                f"These streams can still have limits retention: {first_few(left, 3)}. "
                f"When all nodes are up, {doctor_command('fix')} gives them interest retention again"
            )

    async def _wait_for_consumers(self, streams: list[Stream], seconds: float) -> list[Stream]:
        """Return the streams whose replicas all have their consumers, when the new ones exist or the time is over."""
        running = [node for node in self.cluster.nodes if node.is_up]
        present_peers = {peer_id(node.peer_name) for node in running}
        present_peers.update(map(peer_id, self.servers))
        safe: list[Stream] = []
        async with self.keys.clients(self.cluster) as clients:
            system = await clients.system(ledger.SYSTEM_SUBJECTS)
            servers = ledger.Servers(system, len(running) + len(self.servers), _RESPONSE_SECONDS)
            async for _ in poll(seconds, every=0.5):
                copies = await _read_copies(servers, {stream.account for stream in streams})
                safe = []
                are_all_there = True
                for stream in streams:
                    replicas = copies.get((stream.account, stream.name), [])
                    if _have_consumers(replicas):
                        safe.append(stream)
                    staying_down = _followers(stream) - present_peers
                    are_all_there &= len(replicas) >= stream.config.num_replicas - len(staying_down)
                if (are_all_there and len(safe) == len(streams)) or await self.has_failed():
                    break
        return safe

    async def _change_each(
        self, streams: list[Stream], change: Callable[[JetStream, str], Awaitable[None]]
    ) -> list[Stream]:
        """Apply a change with one login for each account, and return the streams for which it has succeeded."""
        changed: list[Stream] = []

        async def change_stream(client: JetStream, stream: Stream) -> None:
            with suppress(*FAILURES):
                await change(client, stream.name)
                changed.append(stream)

        async def change_account(batch: list[Stream]) -> None:
            with suppress(*FAILURES):
                async with clients.client(Access(batch[0].account, scaling.subjects("*"))) as client:
                    await for_each(partial(change_stream, client), batch)

        batches = by_key((stream.account, stream) for stream in streams)
        async with self.keys.clients(self.cluster) as clients:
            await for_each(change_account, batches.values(), _ACCOUNTS_AT_ONCE)
        return changed


def _followers(stream: Stream) -> set[str]:
    """Return the ids of the peers that follow the leader of a stream."""
    replicas = stream.state.replicas if stream.state else ()
    return {replica.peer or peer_id(replica.name) for replica in replicas}


async def _read_copies(servers: ledger.Servers, accounts: Collection[str]) -> dict[tuple[str, str], list[StreamInfo]]:
    """Return what each server stores, by account and stream name."""
    pairs = []
    for account, by_server in zip(accounts, await for_each(servers.streams, accounts), strict=True):
        for streams in by_server.values():
            pairs += [((account, stream.name), stream) for stream in streams]
    return by_key(pairs)


def _have_consumers(replicas: list[StreamInfo]) -> bool:
    """Tell whether each replica of a stream has all replicated consumers. False while the stream's peers change."""
    replicated: set[str] = set()
    for replica in replicas:
        replicated.update(consumer.name for consumer in replica.consumer_detail if consumer.members > 1)
    for replica in replicas:
        if replica.cluster.desired or replicated - {consumer.name for consumer in replica.consumer_detail}:
            return False
    return bool(replicas)
