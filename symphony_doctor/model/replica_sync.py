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
    """Comparison of the replicas of every stream in a cluster."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._earlier = ReplicaSync(cluster.earlier.value) if isinstance(cluster.earlier, Seen) else None

    def group(self, stream: Stream, stopping: Collection[str]) -> Group | None:
        """Return the replicas of a stream before some servers stop; ``None`` if no leader reports them."""
        if stream.state is None or not stream.by_leader:
            return None
        if stream.config.num_replicas == 1 and not stream.state.replicas:
            alone = frozenset((stream.state.leader,))
            return Group(1, alone, alone)
        states = self._states(stream)
        # a server that has just started calls itself the leader, without followers
        leaders = (stream.state, *(each for name, each in states.items() if each.leader == name))
        leader = next((each for each in leaders if each.replicas), stream.state)
        followers = {each.name: each for each in leader.replicas}
        members = frozenset((leader.leader, *followers))
        copies = {name: each for name, each in states.items() if name in members}
        before = self._earlier._states(stream) if self._earlier is not None else None  # noqa: SLF001
        lacking = self._lacking(members, copies, before, stopping)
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
        self, members: Collection[str], copies: _States, before: _States | None, stopping: Collection[str]
    ) -> dict[str, int]:
        """Return the number of messages that each copy lacks. Servers that could not be queried are omitted."""
        wanted = max((each.last_sequence for each in copies.values()), default=0)
        if before is not None:
            wanted = min(wanted, max((each.last_sequence for each in before.values()), default=0))
        found = {
            name: wanted - last
            for name in members
            if name in self._complete or name in copies
            if (last := copies[name].last_sequence if name in copies else 0) < wanted
        }
        return _with_gaps(copies, before, stopping) | found

    def _states(self, stream: Stream) -> _States:
        key = stream.account, stream.name
        return {name: own[key] for name, own in self._by_server.items() if key in own}

    @cached_property
    def _by_server(self) -> Mapping[str, Mapping[tuple[str, str], StreamState]]:
        return {
            node.peer_name: {(each.account, each.config.name): each for each in node.jetstream.value.streams}
            for node in self._cluster.nodes
            if isinstance(node.jetstream, Seen)
        }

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


def _with_gaps(copies: _States, before: _States | None, stopping: Collection[str]) -> dict[str, int]:
    """Return the shortfall of each remaining copy, if the stream is idle and a stopping copy has more than all."""
    most = max((each.messages for name, each in copies.items() if name in stopping), default=0)
    short = {name: most - each.messages for name, each in copies.items() if name not in stopping}
    if not short or min(short.values()) <= 0:
        return {}
    # with interest or work-queue retention, each replica removes acknowledged messages independently
    if any(dict(each.config.settings).get("retention", "limits").strip('"') != "limits" for each in copies.values()):
        return {}
    is_at_rest = before is None or all(
        name in before and (before[name].messages, before[name].last_sequence) == (each.messages, each.last_sequence)
        for name, each in copies.items()
    )
    return short if is_at_rest else {}
