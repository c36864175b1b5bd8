"""Keeps an empty server from dropping the messages of interest streams.

Such a server learns of a stream before its consumers, and drops the messages that it copies in between (stream.go,
``noInterest``). Its replica then counts as current. If it leads the stream or a consumer, these messages are lost.

So the streams are switched to limits retention until the server has their consumers, as during a scaling. They get the
same metadata key, which JS022 reports after an interruption. JS016 reports losses in streams that were not switched.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable, Collection
from contextlib import asynccontextmanager, suppress
from functools import partial
from typing import Final

from msgspec import Struct

from symphony_doctor.changes.jetstream import evacuation, ledger, scaling
from symphony_doctor.changes.jetstream.client import JetStreamClient
from symphony_doctor.changes.jetstream.concurrency import for_each
from symphony_doctor.changes.jetstream.errors import FAILURES
from symphony_doctor.changes.jetstream.leadership import META_SUBJECTS, renew_meta_leader
from symphony_doctor.changes.session.dialogue import Dialogue
from symphony_doctor.changes.session.temporary_keys import TemporaryKeys
from symphony_doctor.common.polling import poll
from symphony_doctor.formats.nats.api_responses import StreamInfo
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


class InterestProtection(Struct, frozen=True):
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
        """Give the interest streams at risk limits retention during a block that starts or replaces the servers.

        An empty server learns of a stream before its consumers, and with interest retention it would drop the
        messages that it copies in between. After the block, wait until the new replicas have the consumers, and
        restore interest retention. After a failure of the block, do not wait. After an interrupt, the streams keep
        limits retention.
        """
        streams = [stream for stream in self.cluster.streams if self._is_at_risk(stream)]
        is_any_up = any(node.is_up for node in self.cluster.nodes)
        switched = await self._switch_to_limits(streams) if streams and is_any_up else []
        try:
            yield
        except FAILURES:
            await self._restore_retention(switched, seconds=0.0)
            raise
        await self._restore_retention(switched, _ARRIVAL_SECONDS)

    def _is_at_risk(self, stream: Stream) -> bool:
        """Tell whether a stream has or had interest retention, and may have a replica on one of the servers."""
        scaling_note = mark_in(stream.config)
        was_switched = scaling_note is not None and scaling_note.is_held
        is_interest = setting(stream.config, "retention") == "interest" or was_switched
        if not is_interest or stream.config.num_replicas <= 1:
            return False
        if not stream.by_leader:
            return True  # only the leader's report shows where the replicas are
        return not _follower_ids(stream).isdisjoint(map(peer_id, self.servers))

    async def _switch_to_limits(self, streams: list[Stream]) -> list[Stream]:
        """Switch interest streams to limits retention, and warn of those that stay unprotected.

        A stream needs a leader, and a login to its account. Return all streams for which the switch was tried, because
        a request that has failed may still have taken effect.
        """
        changeable = [stream for stream in streams if stream.by_leader and self._can_change(stream)]
        protected = []
        if changeable:
            self.dialogue.notify(f"Hold {plural(len(changeable), 'interest stream')} at limits retention meanwhile ...")
            protected = await self._change_each(changeable, evacuation.suspend_interest_retention)
        # An empty server replays the meta log from its beginning, so it would create the stream with interest
        # retention. The switch protects the stream only once it is part of a snapshot of the meta group.
        if protected and not await self._put_into_snapshot():
            protected = []
        self._warn_of_unprotected(streams, protected)
        return changeable

    def _warn_of_unprotected(self, streams: list[Stream], protected: list[Stream]) -> None:
        """Warn that new replicas can lack messages of those ``streams`` that are not ``protected``."""
        if unprotected := [stream.name for stream in streams if stream not in protected]:
            self.dialogue.warn(
                f"New replicas can lack messages of these interest streams: {first_few(unprotected, 3)}. "
                f"Check with {doctor_command('run')} before you restart another node"
            )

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


def _follower_ids(stream: Stream) -> set[str]:
    """Return the ids of the peers that follow the leader of a stream."""
    replicas = stream.state.replicas if stream.state else ()
    return {replica.peer or peer_id(replica.name) for replica in replicas}


def _expected_replica_count(stream: Stream, expected_peers: set[str]) -> int:
    """Return how many replicas a stream will have once the ``expected_peers`` run. Its other followers stay down."""
    peers_staying_down = _follower_ids(stream) - expected_peers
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
