"""Moves the leaders of streams, consumers and the meta group away from a node before it stops.

A server that stops in order hands its groups over too, but does not wait for the result. So this is an improvement and
never a condition: what cannot be moved is counted, and nothing is raised.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Sequence
from contextlib import suppress
from typing import Final

from msgspec import Struct

from symphony_doctor.changes.temporary_keys import TemporaryKeys
from symphony_doctor.jetstream.client import JetStream
from symphony_doctor.jetstream.concurrency import AT_ONCE, for_each
from symphony_doctor.jetstream.errors import FAILURES, RequestFailed
from symphony_doctor.jetstream.leadership import META_SUBJECTS, move_leader
from symphony_doctor.model import timing
from symphony_doctor.model.action import Access
from symphony_doctor.model.cluster import Cluster, Node
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.keys import system_account
from symphony_doctor.model.lookup import by_key
from symphony_doctor.model.replica_sync import ReplicaSync

_ELECTION: Final = timing.ELECTION_TIMEOUT_MAX + timing.HEARTBEAT
"""Seconds within which a group has a new leader, even if the transfer fails."""

_ACCOUNTS_AT_ONCE: Final = 8
_SUBJECTS: Final = (
    "$JS.API.STREAM.INFO.*",
    "$JS.API.STREAM.LEADER.STEPDOWN.*",
    "$JS.API.CONSUMER.INFO.*.*",
    "$JS.API.CONSUMER.LEADER.STEPDOWN.*.*",
)


class Lead(Struct, frozen=True):
    """A Raft group that ``server`` leads: a stream, one of its consumers, or the meta group if ``stream`` is empty.

    ``successors`` are the servers that can take over.
    """

    server: str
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
    server = node.peer_name
    sync = ReplicaSync(cluster)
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
                yield Lead(server, stream.account, found, stream.name)
    if not isinstance(node.jetstream, Seen):
        return
    for each in node.jetstream.value.consumers:
        if each.leader == server and (found := successors({*each.followers} - {*each.unheard})):
            yield Lead(server, each.account, found, each.stream, each.name)
    meta = node.jetstream.value.meta
    if meta is not None and meta.leader == server:
        found = successors([each.name for each in meta.replicas if each.current and not each.offline])
        yield from (Lead(server, system_account(cluster) or "", found),) if found else ()


def stalled_leads(cluster: Cluster, node: Node) -> Iterator[Lead]:
    """Yield the streams and consumers that a node follows, and that its health check names.

    After an upgrade to 2.15, a follower can be missing from its own list of peers. It then stores entries and commits
    none, until a new leader sends the list (raft.go, votingMemberLocked).
    """
    problems = "\n".join(node.health.value.problems) if isinstance(node.health, Seen) else ""
    up = {each.peer_name for each in cluster.nodes if each.is_up} - {node.peer_name}
    if not problems:
        return
    for stream in cluster.streams:
        if (
            (state := stream.state) is not None
            and state.leader in up
            and f"'{stream.account} > {stream.name}'" in problems
        ):
            found = tuple(each.name for each in state.replicas if each.current and each.name in up)
            yield from (Lead(state.leader, stream.account, found, stream.name),) if found else ()
    for other in cluster.nodes:
        for each in other.jetstream.value.consumers if isinstance(other.jetstream, Seen) else ():
            if each.leader in up and f"'{each.account} > {each.stream} > {each.name}'" in problems:
                found = tuple(sorted(up.intersection(each.followers).difference(each.unheard)))
                yield from (Lead(each.leader, each.account, found, each.stream, each.name),) if found else ()


async def move_leaders(keys: TemporaryKeys, cluster: Cluster, leads: Iterable[Lead]) -> Moved:
    """Move the leaders that the access of ``keys`` allows, and wait for the new ones."""
    by_account = by_key((lead.account, lead) for lead in leads)
    usable = {key: own for key, own in by_account.items() if keys.repair_access.can(key, cluster)}
    led = Counter(each.state.leader for each in cluster.streams if each.state is not None)

    async def of_account(own: Sequence[Lead]) -> int:
        access = Access(own[0].account, _SUBJECTS if own[-1].stream else META_SUBJECTS)
        with suppress(*FAILURES):
            async with clients.client(access) as client:
                return await _move_all(client, own, led)
        return 0

    async with keys.clients(cluster) as clients:
        moved = sum(await for_each(of_account, (it for it in usable.values() if it[-1].stream), _ACCOUNTS_AT_ONCE))
        moved += sum([await of_account(each) for each in usable.values() if not each[-1].stream])
    tried = sum(map(len, usable.values()))
    return Moved(moved, sum(map(len, by_account.values())) - tried, tried - moved)


async def _move_all(client: JetStream, leads: Sequence[Lead], led: Counter[str]) -> int:
    """Spread the leaders of one account evenly, by what each server has ``led``. Return how many have moved."""
    moved: list[bool] = []

    async def move(lead: Lead) -> None:
        # credentials without the permission get no response: do not wait for that once for each group
        if any(moved) or len(moved) < AT_ONCE:
            successor = min(lead.successors, key=led.__getitem__)
            has_moved = False
            led[successor] += 1
            with suppress(RequestFailed):
                has_moved = await move_leader(
                    client, lead.stream, lead.consumer, to=successor, away_from=lead.server, seconds=_ELECTION
                )
            moved.append(has_moved)

    await for_each(move, leads)
    return sum(moved)
