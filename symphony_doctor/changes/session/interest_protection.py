"""Keeps an empty server from dropping the messages of interest streams.

Such a server learns of a stream before its consumers, and drops the messages that it copies in between (stream.go,
``noInterest``). Its replica then counts as current. If it leads the stream or a consumer, these messages are lost.

So the streams are switched to limits retention until the server has their consumers, as during a scaling. They get the
same metadata key, which JS022 reports after an interruption.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Sequence
from contextlib import asynccontextmanager, suppress
from functools import partial
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from symphony_doctor.changes.jetstream import evacuation, ledger, scaling
from symphony_doctor.changes.jetstream.client import JetStreamClient
from symphony_doctor.changes.jetstream.concurrency import for_each
from symphony_doctor.changes.jetstream.errors import FAILURES
from symphony_doctor.changes.jetstream.leadership import META_SUBJECTS, renew_meta_leader
from symphony_doctor.changes.session.dialogue import Dialogue
from symphony_doctor.changes.session.temporary_keys import TemporaryKeys
from symphony_doctor.common.polling import poll
from symphony_doctor.formats.nats.api_responses import StreamInfo
from symphony_doctor.model import timing
from symphony_doctor.model.action import Access
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.command import doctor_command
from symphony_doctor.model.jetstream import Stream
from symphony_doctor.model.keys import system_account
from symphony_doctor.model.lookup import by_key
from symphony_doctor.model.raft import peer_id
from symphony_doctor.model.words import first_few, plural
from symphony_doctor.safety.empty_start import follower_ids, interest_streams_on

_ARRIVAL_SECONDS: Final = 120.0
"""Seconds in which a server must start, and get the consumers."""

_RESPONSE_SECONDS: Final = 2.0
_ACCOUNTS_AT_ONCE: Final = 8


class InterestProtection(Struct, frozen=True):
    """The protection of a ``cluster`` while the replicas of some ``servers`` that are down begin again empty.

    ``accept`` gets the streams that cannot be protected, and raises unless the block may run anyway.
    """

    cluster: Cluster
    servers: Collection[str]
    keys: TemporaryKeys
    dialogue: Dialogue
    has_failed: Callable[[], Awaitable[bool]]
    """returns true once a started process has exited"""
    accept: Callable[[Sequence[Stream]], None]

    async def with_leaders(self, observe: Callable[[], Awaitable[Cluster]]) -> InterestProtection:
        """Wait for the elections of the streams at risk, whose other nodes may have started just before."""
        cluster = self.cluster
        async for attempt in poll(timing.ELECTION, every=1):
            if attempt.count > 1:
                cluster = await observe()
            streams = interest_streams_on(cluster, self.servers)
            if all(stream.by_leader or not self._can_change(stream) for stream in streams):
                break
        return replace(self, cluster=cluster)

    @asynccontextmanager
    async def around(self) -> AsyncIterator[None]:
        """Give the interest streams at risk limits retention during a block that starts or replaces the servers.

        An empty server learns of a stream before its consumers, and with interest retention it would drop the
        messages that it copies in between. After the block, wait until the new replicas have the consumers, and
        restore interest retention. After a failure of the block, do not wait. After an interrupt, the streams keep
        limits retention.
        """
        streams = interest_streams_on(self.cluster, self.servers)
        # a request that has failed may still have taken effect, so each attempt is undone
        switched = [stream for stream in streams if stream.by_leader and self._can_change(stream)]
        protected = await self._switch_to_limits(switched) if switched else []
        try:
            if unprotected := [stream for stream in streams if stream not in protected]:
                self.accept(unprotected)
            yield
        except FAILURES:
            await self._restore_retention(switched, seconds=0.0)
            raise
        await self._restore_retention(switched, _ARRIVAL_SECONDS)

    async def _switch_to_limits(self, streams: list[Stream]) -> list[Stream]:
        """Switch interest streams to limits retention, and return those that this protects."""
        self.dialogue.notify(f"Hold {plural(len(streams), 'interest stream')} at limits retention meanwhile ...")
        switched = await self._change_each(streams, evacuation.suspend_interest_retention)
        # An empty server replays the meta log from its beginning, so it would create the stream with interest
        # retention. The switch protects the stream only once it is part of a snapshot of the meta group.
        return switched if switched and await self._put_into_snapshot() else []

    def _can_change(self, stream: Stream) -> bool:
        """Tell whether the doctor can log in to both the account of a stream and the system account."""
        accounts = (stream.account, system_account(self.cluster) or "")
        return all(self.keys.repair_access.can_log_in(account, self.cluster) for account in accounts)

    async def _put_into_snapshot(self) -> bool:
        """Change the meta leader, whose successor writes a snapshot with the new retention. Return true if done."""
        with suppress(*FAILURES):
            async with self.keys.clients(self.cluster) as clients:
                return await renew_meta_leader(await clients.system(META_SUBJECTS))
        return False

    async def _restore_retention(self, streams: list[Stream], seconds: float) -> None:
        """Give streams their interest retention back once all their replicas have the consumers.

        Wait for that at most ``seconds``. The other streams keep limits retention, with a warning.
        """
        if not streams:
            return
        with_consumers: list[Stream] = []
        with suppress(*FAILURES):
            async with self.dialogue.waiting("until the new replicas have the consumers"):
                with_consumers = await self._wait_for_consumers(streams, seconds)
        restored = await self._change_each(with_consumers, evacuation.restore_interest_retention)
        if unrestored := [stream.name for stream in streams if stream not in restored]:
            self.dialogue.warn(
                f"These streams can still have limits retention: {first_few(unrestored, 3)}. "
                f"When all nodes are up, {doctor_command('fix')} gives them interest retention again"
            )

    async def _wait_for_consumers(self, streams: list[Stream], seconds: float) -> list[Stream]:
        """Wait until the new replicas of some streams exist, and all replicas have the consumers of their stream.

        The wait also ends after ``seconds``, or if a started process has exited. Return the streams whose replicas all
        had the consumers in the last sample.
        """
        running_nodes = [node for node in self.cluster.nodes if node.is_up]
        # the peers that run now, and ``self.servers``, which are starting with empty replicas
        expected_peers = {peer_id(node.peer_name) for node in running_nodes}
        expected_peers.update(map(peer_id, self.servers))
        with_consumers: list[Stream] = []
        async with self.keys.clients(self.cluster) as clients:
            system = await clients.system(ledger.SYSTEM_SUBJECTS)
            servers = ledger.Servers(system, len(running_nodes) + len(self.servers), _RESPONSE_SECONDS)
            async for _ in poll(seconds, every=0.5):
                replicas_by_stream = await _read_replicas(servers, _accounts_of(streams))
                with_consumers = _streams_with_consumers(streams, replicas_by_stream)
                have_all_replicas = _have_all_replicas(streams, replicas_by_stream, expected_peers)
                is_complete = have_all_replicas and len(with_consumers) == len(streams)
                if is_complete or await self.has_failed():
                    break
        return with_consumers

    async def _change_each(
        self, streams: list[Stream], change: Callable[[JetStreamClient, str], Awaitable[None]]
    ) -> list[Stream]:
        """Call ``change`` for each stream, with a client of its account and its name. Each account needs one login.

        Failures are ignored. Return the streams for which the change has succeeded.
        """
        changed: list[Stream] = []

        async def change_stream(client: JetStreamClient, stream: Stream) -> None:
            with suppress(*FAILURES):
                await change(client, stream.name)
                changed.append(stream)

        async def change_account(account: str) -> None:
            with suppress(*FAILURES):
                async with clients.client(Access(account, scaling.subjects("*"))) as client:
                    await for_each(partial(change_stream, client), streams_by_account[account])

        streams_by_account = by_key((stream.account, stream) for stream in streams)
        async with self.keys.clients(self.cluster) as clients:
            await for_each(change_account, streams_by_account, _ACCOUNTS_AT_ONCE)
        return changed


def _expected_replica_count(stream: Stream, expected_peers: set[str]) -> int:
    """Return how many replicas a stream will have once the ``expected_peers`` run. Its other followers stay down."""
    peers_staying_down = follower_ids(stream) - expected_peers
    return stream.config.num_replicas - len(peers_staying_down)


def _accounts_of(streams: list[Stream]) -> set[str]:
    """Return the accounts that own the streams."""
    return {stream.account for stream in streams}


async def _read_replicas(servers: ledger.Servers, accounts: Collection[str]) -> dict[tuple[str, str], list[StreamInfo]]:
    """Ask all servers for the streams of some accounts. Return the replicas of each, by account and stream name."""
    pairs = []
    for account, by_server in zip(accounts, await for_each(servers.streams, accounts), strict=True):
        for streams in by_server.values():
            pairs += [((account, stream.name), stream) for stream in streams]
    return by_key(pairs)


def _streams_with_consumers(
    streams: list[Stream], replicas_by_stream: dict[tuple[str, str], list[StreamInfo]]
) -> list[Stream]:
    """Return the streams whose reported replicas all have the consumers of the stream."""
    return [stream for stream in streams if _have_consumers(replicas_by_stream.get((stream.account, stream.name), []))]


def _have_all_replicas(
    streams: list[Stream], replicas_by_stream: dict[tuple[str, str], list[StreamInfo]], expected_peers: set[str]
) -> bool:
    """Tell whether the servers report as many replicas of each stream as it has once the ``expected_peers`` run."""
    for stream in streams:
        replicas = replicas_by_stream.get((stream.account, stream.name), [])
        if len(replicas) < _expected_replica_count(stream, expected_peers):
            return False
    return True


def _have_consumers(replicas: list[StreamInfo]) -> bool:
    """Tell whether each replica of a stream has all replicated consumers that any of the replicas reports.

    The answer is false without replicas, and while the peers of the stream change.
    """
    replicated_consumers: set[str] = set()
    for replica in replicas:
        replicated_consumers.update(consumer.name for consumer in replica.consumer_detail if consumer.members > 1)
    for replica in replicas:
        are_peers_changing = bool(replica.cluster.desired)
        missing_consumers = replicated_consumers - {consumer.name for consumer in replica.consumer_detail}
        if are_peers_changing or missing_consumers:
            return False
    return bool(replicas)
