"""Whether the replicas of a stream are in sync, from the state that each server reports.

A leader reports a replica as current once it follows the Raft log, while it may still fetch the messages. Servers are
not queried at the same instant, so the replicas of a busy stream always differ. A second sample decides: a replica is
in sync if it has reached the highest sequence of the first sample.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from functools import cached_property

from msgspec import Struct

from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.copy_comparison import ReplicaComparison, ReplicaNumbers, ReplicaRelation
from symphony_doctor.model.copy_samples import ReplicaSamples
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.jetstream import Replica, Stream, StreamState

_States = Mapping[str, StreamState]
"""The states of one stream, by the name of the server that reports them."""


class Shortfall(Struct, frozen=True):
    """The replica of a stream on ``server``, which lacks a number of ``messages`` that another replica has."""

    server: str
    messages: int


class ReplicaGroup(Struct, frozen=True):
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
        self._samples = ReplicaSamples(cluster)

    def group(self, stream: Stream, stopping: Collection[str]) -> ReplicaGroup | None:
        """Return the replicas of a stream, and which of them are in sync; ``None`` if no leader reports the stream.

        A replica is in sync if it follows the leader and lacks no message. ``stopping`` are the servers that are
        about to stop: the others must have the messages of these.
        """
        if stream.state is None or not stream.by_leader:
            return None
        if stream.config.num_replicas == 1 and not stream.state.replicas:
            only_server = frozenset((stream.state.leader,))
            return ReplicaGroup(size=1, members=only_server, in_sync=only_server)
        return self._replicated_group(stream, stream.state, stopping)

    def _replicated_group(self, stream: Stream, state: StreamState, stopping: Collection[str]) -> ReplicaGroup:
        """Return the members of a replicated stream, and which are in sync. ``state`` is what its leader reports.

        A member is in sync if it follows the leader and lacks no message, including the messages that only the
        ``stopping`` servers have.
        """
        states = self._samples.by_server(stream.account, stream.name)
        earlier = self._samples.earlier
        states_before = earlier.by_server(stream.account, stream.name) if earlier is not None else None
        # a server that has just started calls itself the leader, so a leader that lists followers is preferred
        leader_state = _leader_state_with_followers(state, states)
        followers = {peer.name: peer for peer in leader_state.replicas}
        members = frozenset((leader_state.leader, *followers))
        member_states = {server: reported for server, reported in states.items() if server in members}

        missing_counts = self._missing_messages(stream, members, member_states, stopping)
        following = {leader_state.leader} | _following_replicas(followers, member_states, states_before)
        # with one sample, a follower that lacks messages may only have been read a moment earlier
        doubtful = following & missing_counts.keys() if states_before is None else set()

        return ReplicaGroup(
            size=_group_size(stream, leader_state, stopping),
            members=members,
            in_sync=frozenset(following - missing_counts.keys()),
            doubtful=frozenset(doubtful),
            behind=tuple(Shortfall(server, count) for server, count in sorted(missing_counts.items())),
            # the followers whose own servers were not queried
            unseen=frozenset(followers.keys() - member_states.keys() - self._fully_listed_servers),
        )

    def _missing_messages(
        self, stream: Stream, members: frozenset[str], states: _States, stopping: Collection[str]
    ) -> dict[str, int]:
        """Return by server how many messages its replica lacks, at its end or in gaps.

        Servers that lack none, or that could not be queried, are omitted.

        ``members`` are the servers that should have a replica, ``states`` what each server reports of the stream, and
        ``stopping`` the servers that are about to stop.
        """
        # a member that has listed all its streams, but not this one, has none of its messages
        servers_without_stream = (members & self._fully_listed_servers) - states.keys()
        distinct_numbers = {(state.messages, state.last_sequence) for state in states.values()}
        if not servers_without_stream and len(distinct_numbers) <= 1:
            return {}  # all replicas have the same numbers, as nearly always
        comparison = self._samples.comparison(stream)
        reported_replicas = self._reported_replicas(stream, members, comparison)
        empty_replicas = {
            server: ReplicaNumbers(server, last=0, last_at=0.0, messages=0) for server in servers_without_stream
        }
        replicas = reported_replicas | empty_replicas
        newest = max(replicas.values(), key=lambda replica: replica.last)
        # a replica can lack messages that only a stopping server has, or be behind the newest replica. If both are
        # true, its count is the number of messages by which it is behind
        missing_counts = _messages_only_on_stopping(comparison, reported_replicas, stopping)
        for server, replica in replicas.items():
            if lag := comparison.lag(replica, newest):
                missing_counts[server] = lag
        return missing_counts

    def _reported_replicas(
        self, stream: Stream, members: frozenset[str], comparison: ReplicaComparison
    ) -> dict[str, ReplicaNumbers]:
        """Return by server name the replica of each of the ``members`` whose server has reported the stream."""
        replicas = {}
        for node, _state in self._samples.reported(stream.account, stream.name):
            server = self._samples.server_names[node]
            if server in members:
                replicas[server] = comparison.copies[node]
        return replicas

    @cached_property
    def _fully_listed_servers(self) -> frozenset[str]:
        """The servers that listed all their streams, so that an unlisted stream has no messages there."""
        nodes = self._cluster.nodes
        return frozenset(
            node.peer_name for node in nodes if isinstance(node.jetstream, Seen) and node.jetstream.lacking is None
        )


def _leader_state_with_followers(leader_state: StreamState, states: _States) -> StreamState:
    """Return the state from a leader that lists followers; ``leader_state`` if there is none.

    A server that has just started calls itself the leader, without followers.
    """
    if leader_state.replicas:
        return leader_state
    for server, state in states.items():
        if state.leader == server and state.replicas:
            return state
    return leader_state


def _group_size(stream: Stream, leader_state: StreamState, stopping: Collection[str]) -> int:
    """Return the number of replicas of which a stream needs a majority: its leader and the followers that it lists.

    A leader that has just started lists no followers, although the stream still needs a quorum of its replicas. If
    such a leader is among the ``stopping`` servers, the configured number of replicas counts.
    """
    if not leader_state.replicas and leader_state.leader in stopping:
        return stream.config.num_replicas
    return len({leader_state.leader, *(peer.name for peer in leader_state.replicas)})


def _following_replicas(followers: Mapping[str, Replica], states: _States, states_before: _States | None) -> set[str]:
    """Return the names of those ``followers`` of a leader that are online, and are current or make progress."""
    return {name for name, peer in followers.items() if _follows(peer, states.get(name), states_before)}


def _follows(peer: Replica, state: StreamState | None, states_before: _States | None) -> bool:
    """Tell whether a replica follows its leader. ``peer`` is the leader's report, and ``state`` that of its own server.

    Under load, a leader reports a replica as current only at times. So it also counts if it was current in the earlier
    sample, or has received messages since.

    ``states_before`` has the stream's state on each server in the earlier sample; ``None`` if there is no such sample.
    """
    if peer.offline:
        return False
    if peer.current:
        return True
    if states_before is None:
        return False
    if _is_reported_current(peer.name, states_before):
        return True
    state_before = states_before.get(peer.name)
    return state is not None and state_before is not None and state.last_sequence > state_before.last_sequence


def _is_reported_current(server_name: str, states: _States) -> bool:
    """Tell whether a leader lists a server as a current follower. ``states`` has the stream's state on each server."""
    leader_states = [state for server, state in states.items() if state.leader == server]
    for leader_state in leader_states:
        if any(follower.name == server_name and follower.current for follower in leader_state.replicas):
            return True
    return False


def _messages_only_on_stopping(
    comparison: ReplicaComparison, replicas: Mapping[str, ReplicaNumbers], stopping: Collection[str]
) -> dict[str, int]:
    """Return by server how many messages each remaining replica lacks, if all lack some that a stopping replica has.

    Example: node1 stops and has 100 messages, while node2 has 90 and node3 has 95. They then lack 10 and 5.

    Return nothing if any remaining replica has these messages, or if acknowledgements can have removed them.
    """
    stopping_replicas = [replica for server, replica in replicas.items() if server in stopping]
    if not stopping_replicas or comparison.removals.acks_remove_messages:
        return {}
    fullest = max(stopping_replicas, key=_message_count)
    risky_relations = _relations_that_risk_loss(comparison, replicas.values())
    missing_counts = {}
    for server, replica in replicas.items():
        if server in stopping:
            continue
        missing = _message_count(fullest) - _message_count(replica)
        lacks_messages = missing > 0 and comparison.relation(replica, fullest) in risky_relations
        if not lacks_messages:
            return {}  # this remaining replica has the messages, so the stop loses none
        missing_counts[server] = missing
    return missing_counts


def _message_count(replica: ReplicaNumbers) -> int:
    return replica.messages or 0


def _relations_that_risk_loss(
    comparison: ReplicaComparison, replicas: Collection[ReplicaNumbers]
) -> set[ReplicaRelation]:
    """Return the results of comparing two replicas that must be taken to mean that the first one lacks messages.

    While clients write, the counts of messages differ by chance, because the servers respond at different moments.
    So if two samples show such writes, only a proven lack counts. Otherwise any difference counts, to be safe.
    """
    is_being_written = comparison.before is not None and not comparison.is_at_rest(*replicas)
    return {ReplicaRelation.LACKING} if is_being_written else set(ReplicaRelation) - {ReplicaRelation.SAME}
