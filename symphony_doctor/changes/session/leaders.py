"""Moves the leaders of streams, consumers and the meta group away from a node before it stops.

A server that shuts down gracefully hands its groups over too, but does not wait for the result. So a stop never depends
on these moves: the leaders that cannot be moved are counted, and nothing is raised.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Sequence
from contextlib import suppress
from functools import partial
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from symphony_doctor.changes.jetstream.client import JetStreamClient
from symphony_doctor.changes.jetstream.concurrency import AT_ONCE, for_each
from symphony_doctor.changes.jetstream.errors import FAILURES, RequestFailed
from symphony_doctor.changes.jetstream.leadership import META_SUBJECTS, move_leader
from symphony_doctor.changes.session.temporary_keys import AccountClients, TemporaryKeys
from symphony_doctor.model import timing
from symphony_doctor.model.action import Access
from symphony_doctor.model.cluster import Cluster, Node
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.keys import system_account
from symphony_doctor.model.lookup import by_key
from symphony_doctor.model.replica_sync import ReplicaSync

_ACCOUNTS_AT_ONCE: Final = 8
_SUBJECTS: Final = (
    "$JS.API.STREAM.INFO.*",
    "$JS.API.STREAM.LEADER.STEPDOWN.*",
    "$JS.API.CONSUMER.INFO.*.*",
    "$JS.API.CONSUMER.LEADER.STEPDOWN.*.*",
)

GroupKey = tuple[str, str, str]
"""The account, stream and consumer of a Raft group."""


class LedGroup(Struct, frozen=True):
    """A Raft group that ``server`` leads: a stream, one of its consumers, or the meta group if ``stream`` is empty.

    ``successors`` are the servers that can take over.
    """

    server: str
    account: str
    successors: tuple[str, ...]
    stream: str = ""
    consumer: str = ""

    @property
    def group(self) -> GroupKey:
        """Return the key that identifies the Raft group."""
        return self.account, self.stream, self.consumer


class LeaderMoveCounts(Struct, frozen=True):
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


def leads_of(cluster: Cluster, node: Node, avoid: Collection[str] = ()) -> Iterator[LedGroup]:
    """Yield the groups that a node leads and that another server can take over; the meta group comes last.

    The nodes in ``avoid`` are the last choice as successors.
    """
    other_servers = _other_running_servers(cluster, node)
    avoided_servers = {other.peer_name for other in cluster.nodes if other.name in avoid}
    for lead in _groups_led_by(cluster, node, other_servers):
        candidates = other_servers.intersection(lead.successors)
        if not candidates:
            continue
        preferred = candidates - avoided_servers
        yield replace(lead, successors=tuple(sorted(preferred or candidates)))


def _other_running_servers(cluster: Cluster, node: Node) -> set[str]:
    running_servers = {other.peer_name for other in cluster.nodes if other.is_up}
    return running_servers - {node.peer_name}


def _groups_led_by(cluster: Cluster, node: Node, running_servers: set[str]) -> Iterator[LedGroup]:
    """Yield the streams, the consumers and the meta group that a node leads, each with its possible successors.

    A successor is a follower that is in sync. For a consumer, any follower that responds will do.
    ``running_servers`` are the names of the other servers that are up.
    """
    server = node.peer_name
    yield from _streams_led_by(cluster, server, running_servers)
    yield from _consumers_and_meta_led_by(cluster, node)


def _consumers_and_meta_led_by(cluster: Cluster, node: Node) -> Iterator[LedGroup]:
    """Yield the consumers that a node's server reports to lead, and then the meta group if it leads that.

    Any follower that responds can take over a consumer. The meta group needs a peer that is online and current.
    """
    if not isinstance(node.jetstream, Seen):
        return
    server = node.peer_name
    for consumer in node.jetstream.value.consumers:
        if consumer.leader == server:
            responding = set(consumer.followers).difference(consumer.unheard)
            yield LedGroup(
                server=server,
                account=consumer.account,
                successors=tuple(responding),
                stream=consumer.stream,
                consumer=consumer.name,
            )
    meta = node.jetstream.value.meta
    if meta is not None and meta.leader == server:
        current_peers = tuple(replica.name for replica in meta.replicas if replica.current and not replica.offline)
        # a lead without a stream stands for the meta group
        yield LedGroup(server=server, account=system_account(cluster) or "", successors=current_peers)


def _streams_led_by(cluster: Cluster, server: str, running_servers: set[str]) -> Iterator[LedGroup]:
    """Yield the streams that a server leads, except those with a running follower that is out of sync."""
    sync = ReplicaSync(cluster)
    for stream in cluster.streams:
        if stream.state is None or stream.state.leader != server:
            continue
        group = sync.group(stream, {server})
        if not group:
            continue
        # a doubtful replica was behind in the only sample, but its leader reports it as current
        fit_replicas = group.in_sync | group.doubtful
        running_followers = running_servers & group.members
        # before 2.11 the server chooses the successor, so every follower that is up must be fit
        if running_followers <= fit_replicas:
            yield LedGroup(server=server, account=stream.account, successors=tuple(fit_replicas), stream=stream.name)


def stalled_leads(cluster: Cluster, node: Node) -> Iterator[LedGroup]:
    """Yield the streams and consumers that a node follows, and for which its health check reports a problem.

    After an upgrade to 2.15, a follower can be missing from its own list of peers. It then stores entries and commits
    none, until a new leader sends the list (raft.go, votingMemberLocked).
    """
    problems = "\n".join(node.health.value.problems) if isinstance(node.health, Seen) else ""
    if not problems:
        return
    other_servers = _other_running_servers(cluster, node)
    yield from _stalled_streams(cluster, problems, other_servers)
    yield from _stalled_consumers(cluster, problems, other_servers)


def _stalled_streams(cluster: Cluster, problems: str, servers: set[str]) -> Iterator[LedGroup]:
    """Yield the streams named in a health check's ``problems`` that have a leader and a successor among ``servers``."""
    for stream in cluster.streams:
        state = stream.state
        if state is None or state.leader not in servers:
            continue
        if f"'{stream.account} > {stream.name}'" not in problems:
            continue
        successors = tuple(replica.name for replica in state.replicas if replica.current and replica.name in servers)
        if successors:
            yield LedGroup(server=state.leader, account=stream.account, successors=successors, stream=stream.name)


def _stalled_consumers(cluster: Cluster, problems: str, servers: set[str]) -> Iterator[LedGroup]:
    """Yield the consumers whose replica on one node is stalled, so that the caller can give them a new leader.

    Such a consumer is named in ``problems``, the text of that node's health check. ``servers`` are the other running
    servers. One of them must lead the consumer, and another must be a follower that responds, so that it can take
    over.
    """
    for node in cluster.nodes:
        if not isinstance(node.jetstream, Seen):
            continue
        for consumer in node.jetstream.value.consumers:
            if consumer.leader not in servers:
                continue
            if f"'{consumer.account} > {consumer.stream} > {consumer.name}'" not in problems:
                continue
            responding = servers.intersection(consumer.followers).difference(consumer.unheard)
            if responding:
                yield LedGroup(
                    server=consumer.leader,
                    account=consumer.account,
                    successors=tuple(sorted(responding)),
                    stream=consumer.stream,
                    consumer=consumer.name,
                )


async def move_leaders(keys: TemporaryKeys, cluster: Cluster, leads: Iterable[LedGroup]) -> LeaderMoveCounts:
    """Move the leaders in the accounts that ``keys`` can log in to, the meta leader last. Wait for the new leaders.

    Each account is one batch with one login. Return the counts of moved, inaccessible and failed leaders.
    """
    leads_by_account = by_key((lead.account, lead) for lead in leads)
    batches = [batch for account, batch in leads_by_account.items() if keys.repair_access.can_log_in(account, cluster)]
    moved = await _move_batches(keys, cluster, batches)

    total = sum(len(batch) for batch in leads_by_account.values())
    attempted = sum(len(batch) for batch in batches)
    return LeaderMoveCounts(moved=moved, without_access=total - attempted, failed=attempted - moved)


async def _move_batches(keys: TemporaryKeys, cluster: Cluster, batches: list[list[LedGroup]]) -> int:
    """Move the leaders of several accounts at once, and the meta leader afterwards. Return how many have moved.

    Each batch has the leaders of one account.
    """
    stream_batches = [batch for batch in batches if not _ends_with_meta_group(batch)]
    meta_batches = [batch for batch in batches if _ends_with_meta_group(batch)]
    leader_counts = Counter(stream.state.leader for stream in cluster.streams if stream.state is not None)

    async with keys.clients(cluster) as clients:
        move_batch = partial(_move_in_account, clients, leader_counts=leader_counts)
        moved = sum(await for_each(move_batch, stream_batches, _ACCOUNTS_AT_ONCE))
        for batch in meta_batches:
            moved += await move_batch(batch)
    return moved


def _ends_with_meta_group(leads: Sequence[LedGroup]) -> bool:
    """Tell whether the last lead is the meta group, which is the only group without a stream name."""
    return not leads[-1].stream


async def _move_in_account(clients: AccountClients, leads: Sequence[LedGroup], leader_counts: Counter[str]) -> int:
    """Log in to the one account of the ``leads``, and move them. Return how many have moved; 0 after an error.

    ``leader_counts`` has the number of leaders on each server. It guides the choice of successors, and is updated.
    """
    subjects = META_SUBJECTS if _ends_with_meta_group(leads) else _SUBJECTS
    access = Access(leads[0].account, subjects)
    with suppress(*FAILURES):
        async with clients.client(access) as client:
            return await _move_all(client, leads, leader_counts)
    return 0


async def _move_all(client: JetStreamClient, leads: Sequence[LedGroup], leader_counts: Counter[str]) -> int:
    """Move each leader to the successor that leads the fewest groups, and return how many have moved.

    ``leader_counts`` has the number of leaders on each server, and is updated.
    """
    outcomes: list[bool] = []

    async def move(lead: LedGroup) -> None:
        # give up if the first AT_ONCE concurrent moves all failed: without the permission, each would time out
        has_first_round_failed = len(outcomes) >= AT_ONCE and not any(outcomes)
        if has_first_round_failed:
            return
        successor = min(lead.successors, key=lambda server: leader_counts[server])
        leader_counts[successor] += 1
        try:
            has_moved = await move_leader(
                client, lead.stream, lead.consumer, to=successor, away_from=lead.server, seconds=timing.ELECTION_ROUND
            )
        except RequestFailed:
            has_moved = False
        outcomes.append(has_moved)

    await for_each(move, leads)
    return outcomes.count(True)
