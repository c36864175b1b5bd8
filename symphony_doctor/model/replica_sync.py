"""Whether the replicas of a stream are in sync, from the copy that each server reports.

A leader reports a replica as current once it follows the Raft log, while it may still fetch the messages. Servers are
not queried at the same instant, so the copies of a busy stream always differ. A second sample decides: a replica is in
sync if it has reached the highest sequence of the first sample.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from functools import cached_property

from msgspec import Struct

from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.copy_comparison import Comparison, Copy, Relation
from symphony_doctor.model.copy_samples import CopySamples
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.jetstream import Replica, Stream, StreamState

_States = Mapping[str, StreamState]
"""The copies of one stream, by the name of their server."""


class Shortfall(Struct, frozen=True):
    """The copy of a stream on ``server``, which lacks ``messages`` that another copy has."""

    server: str
    messages: int


class Group(Struct, frozen=True):
    """The replicas of a stream, by server name. The quorum is computed from ``size``.

    ``doubtful`` replicas were behind in the only sample, but the leader reports them as current. ``unseen`` replicas
    are known only from the leader's report, because their servers were not queried.
    """

    size: int
    members: frozenset[str]
    in_sync: frozenset[str]
    doubtful: frozenset[str] = frozenset()
    behind: tuple[Shortfall, ...] = ()
    unseen: frozenset[str] = frozenset()


class ReplicaSync:
    """The replicas of every stream in a cluster."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._samples = CopySamples(cluster)

    def group(self, stream: Stream, stopping: Collection[str]) -> Group | None:
        """Return the replicas of a stream before some servers stop; ``None`` if no leader reports them."""
        if stream.state is None or not stream.by_leader:
            return None
        if stream.config.num_replicas == 1 and not stream.state.replicas:
            alone = frozenset((stream.state.leader,))
            return Group(1, alone, alone)
        states = self._samples.by_server(stream.account, stream.name)
        earlier = self._samples.earlier
        # a server that has just started calls itself the leader, without followers
        leaders = (stream.state, *(each for name, each in states.items() if each.leader == name))
        leader = next((each for each in leaders if each.replicas), stream.state)
        followers = {each.name: each for each in leader.replicas}
        members = frozenset((leader.leader, *followers))
        copies = {name: each for name, each in states.items() if name in members}
        before = earlier.by_server(stream.account, stream.name) if earlier is not None else None
        lacking = self._lacking(stream, members, copies, stopping)
        following = {name for name, each in followers.items() if _follows(each, copies.get(name), before)}
        following.add(leader.leader)
        return Group(
            size=len(members) if followers or members.isdisjoint(stopping) else stream.config.num_replicas,
            members=members,
            in_sync=frozenset(following - lacking.keys()),
            doubtful=frozenset(following & lacking.keys() if before is None else ()),
            behind=tuple(Shortfall(name, count) for name, count in sorted(lacking.items())),
            unseen=frozenset(followers.keys() - copies.keys() - self._complete),
        )

    def _lacking(
        self, stream: Stream, members: frozenset[str], states: _States, stopping: Collection[str]
    ) -> dict[str, int]:
        """Return the number of messages that each copy lacks. Servers that could not be queried are omitted."""
        empty = {name: Copy(name, 0, 0.0, 0) for name in (members & self._complete) - states.keys()}
        if not empty and len({(each.messages, each.last_sequence) for each in states.values()}) <= 1:
            return {}  # nearly always
        comparison = self._samples.comparison(stream)
        servers = self._samples.server_names
        nodes = (name for name, _ in self._samples.reported(stream.account, stream.name))
        copies = {servers[name]: comparison.copies[name] for name in nodes if servers[name] in members}
        newest = max((copies | empty).values(), key=lambda each: each.last)
        behind = {name: lag for name, each in (copies | empty).items() if (lag := comparison.lag(each, newest))}
        return _with_gaps(comparison, copies, stopping) | behind

    @cached_property
    def _complete(self) -> frozenset[str]:
        """The servers that listed all their streams, so that an unlisted stream has no messages there."""
        nodes = self._cluster.nodes
        return frozenset(
            each.peer_name for each in nodes if isinstance(each.jetstream, Seen) and each.jetstream.lacking is None
        )


def _follows(replica: Replica, own: StreamState | None, before: _States | None) -> bool:
    """Tell whether a replica follows its leader. Under load, a leader reports it as current only at times."""
    if replica.offline or replica.current or before is None:
        return replica.current and not replica.offline
    was_current = any(
        each.current
        for name, state in before.items()
        if state.leader == name
        for each in state.replicas
        if each.name == replica.name
    )
    earlier = before.get(replica.name)
    return was_current or (own is not None and earlier is not None and own.last_sequence > earlier.last_sequence)


def _with_gaps(comparison: Comparison, copies: Mapping[str, Copy], stopping: Collection[str]) -> dict[str, int]:
    """Return the shortfall of each remaining copy, if a stopping copy has more messages than all of them."""
    counts = {name: each.messages or 0 for name, each in copies.items()}
    fullest = max((name for name in copies if name in stopping), key=counts.__getitem__, default=None)
    if fullest is None or comparison.removals.is_consumed:
        return {}
    short = {name: counts[fullest] - count for name, count in counts.items() if name not in stopping}
    # a doubt counts, unless a second sample shows that clients write
    is_busy = comparison.before is not None and not comparison.is_at_rest(*copies.values())
    risks = {Relation.LACKING} if is_busy else set(Relation) - {Relation.SAME}
    is_short = all(short[name] > 0 and comparison.relation(copies[name], copies[fullest]) in risks for name in short)
    return short if is_short else {}
