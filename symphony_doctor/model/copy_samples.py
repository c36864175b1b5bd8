"""The replicas of each stream in a sample of a cluster and in the earlier one, ready to be compared."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from functools import cached_property
from typing import Final

from msgspec.structs import replace

from symphony_doctor.model import timing
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.copy_comparison import Removals, ReplicaComparison, ReplicaNumbers, replica_numbers_of
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.jetstream import Replica, Stream, StreamState
from symphony_doctor.model.lookup import is_healthy, reported_consumers, reported_streams
from symphony_doctor.model.retention import led_state, removes_acknowledged
from symphony_doctor.model.server import Server

_QUIET_SECONDS: Final = 2 * timing.LOST_QUORUM
"""Seconds without a message after which all replicas of a stream are the same."""

_UNKNOWN_CLOCK_LAG_SECONDS: Final = 40.0
"""Assumed lag in seconds of a server's clock that was not read."""


def server_with(cluster: Cluster, copy: ReplicaNumbers) -> Server | None:
    """Return the server that has a replica; ``None`` if it was not read."""
    node = cluster.node(copy.node)
    return node.server.value if node is not None and isinstance(node.server, Seen) else None


class ReplicaSamples:
    """The replicas of all streams of a cluster, by the names of their nodes.

    ``node_names`` maps the name of a server to that of its node, and ``server_names`` is the reverse. ``healthy``
    are the nodes whose server passes its health check. ``earlier`` has the same for the earlier sample, if there is
    one.
    """

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        nodes = cluster.nodes
        self.earlier = ReplicaSamples(cluster.earlier.value) if isinstance(cluster.earlier, Seen) else None
        self.node_names = {node.peer_name: node.name for node in nodes}
        self.server_names = {node.name: node.peer_name for node in nodes}
        self.healthy = {node.name for node in nodes if is_healthy(node)}
        self._versions = {node.version.value for node in nodes if isinstance(node.version, Seen)}

    def comparison(self, stream: Stream) -> ReplicaComparison:
        """Return the replicas of a stream, with the facts that are needed to decide whether they have diverged.

        These are the ways in which the stream removes messages, and the most messages that one consumer has yet to
        acknowledge (``outstanding``). A single sample adds whether it was taken long after the last message
        (``is_quiet``). Two samples add the earlier state of each replica, and the seconds between them.
        """
        replicas = self.of(stream)
        removals = Removals.of(stream.config)
        outstanding = self._outstanding.get((stream.account, stream.name), 0) if removals.acks_remove_messages else 0
        if self.earlier is None:
            is_quiet = self._is_quiet(stream, replicas)
            return ReplicaComparison(
                replicas, removals=removals, now=self._now, is_quiet=is_quiet, outstanding=outstanding
            )
        earlier_states = self.earlier.reported(stream.account, stream.name)
        replicas_before = {node: replica_numbers_of(node, state) for node, state in earlier_states}
        # two samples show that a follower keeps up, even if its leader does not report it as current
        keeping_up = self._followers_keeping_up(stream, replicas, replicas_before)
        current_replicas = {replica.node: replace(replica, is_current=True) for replica in keeping_up}
        return ReplicaComparison(
            copies=replicas | current_replicas,
            before=replicas_before,
            removals=removals,
            now=self._now,
            seconds=self._cluster.observed_at - self._cluster.earlier.get().observed_at,
            outstanding=outstanding,
            has_mixed_versions=len(self._versions) > 1,
        )

    def _is_quiet(self, stream: Stream, replicas: Mapping[str, ReplicaNumbers]) -> bool:
        """Tell whether the creation of a stream, its last election and its last message are known to be long ago."""
        change_times = [0.0]
        if stream.state:
            change_times += (stream.state.created_at, stream.state.led_since)
        change_times += (replica.last_at for replica in replicas.values())
        return 0 < max(change_times) < self.quiet_since

    @cached_property
    def _outstanding(self) -> Mapping[tuple[str, str], int]:
        """The most messages that one consumer has yet to acknowledge, by account and name of its stream."""
        most_by_stream: dict[tuple[str, str], int] = {}
        for consumer in reported_consumers(*self._cluster.nodes):
            key = (consumer.account, consumer.stream)
            most_by_stream[key] = max(most_by_stream.get(key, 0), consumer.waiting + consumer.unacknowledged)
        return most_by_stream

    def of(self, stream: Stream) -> dict[str, ReplicaNumbers]:
        """Return the known replicas of a stream by node: as their servers report them, or else from the disks."""
        replicas = dict(self.stored.get((stream.account, stream.name), {}))
        leader = self.leader(stream)
        states = dict(self.reported(stream.account, stream.name))
        current_followers: set[str | None] = set()
        if leader and stream.state is not None:
            states[leader] = stream.state
            current_followers = {self.node_names.get(peer.name) for peer in stream.state.replicas if peer.current}
        for node, state in states.items():
            is_current = node == leader or (node in current_followers and node in self.healthy)
            replicas[node] = replica_numbers_of(node, state, is_current=is_current)
        return replicas

    def reported(self, account: str, stream: str) -> Iterator[tuple[str, StreamState]]:
        """Yield each node whose server reports a stream, with the state there."""
        for node, states_by_account in self._states.items():
            state = states_by_account.get(account, {}).get(stream)
            if state is not None:
                yield node, state

    def by_server(self, account: str, stream: str) -> dict[str, StreamState]:
        """Return the reported states of a stream by server name."""
        return {self.server_names[name]: state for name, state in self.reported(account, stream)}

    def leader(self, stream: Stream) -> str:
        """Return the node that leads a stream; empty if no leader reported it."""
        state = led_state(stream)
        return self.node_names.get(state.leader, "") if state else ""

    def may_differ(self, stream: Stream) -> bool:
        """Tell whether any replica has other numbers than the leader's. This cheap test excludes nearly all streams."""
        leader = stream.state
        if leader is None or not stream.by_leader or not leader.replicas:
            return False
        for _node, state in self.reported(stream.account, stream.name):
            has_other_count = (state.messages, state.last_sequence) != (leader.messages, leader.last_sequence)
            # servers report any first sequence for an empty replica
            has_other_start = state.messages and state.first_sequence != leader.first_sequence
            has_other_last_message = abs(state.last_at - leader.last_at) > timing.CLOCK_TOLERANCE
            if has_other_count or has_other_start or has_other_last_message or state.shortfall:
                return True
        return False

    def followers(
        self, stream: Stream, copies: Mapping[str, ReplicaNumbers]
    ) -> Iterator[tuple[ReplicaNumbers, Replica]]:
        """Yield each follower that the leader can reach, as its own server reports it and as the leader does."""
        peers = stream.state.replicas if stream.state is not None else ()
        for peer in peers:
            replica = copies.get(self.node_names.get(peer.name, ""))
            is_reached = not peer.offline and (peer.current or 0 < peer.active < timing.REPLICATION)
            if replica is not None and replica.messages is not None and is_reached:
                yield replica, peer

    def _followers_keeping_up(
        self, stream: Stream, replicas: Mapping[str, ReplicaNumbers], before: Mapping[str, ReplicaNumbers]
    ) -> Iterator[ReplicaNumbers]:
        """Yield the followers that can count as current, because they have stored every message of the earlier sample.

        This is needed because, under load, a leader reports a follower as current only at times. ``replicas`` and
        ``before`` are by node, in this sample and in the earlier one.
        """
        leader = replicas.get(self.leader(stream))
        if leader is None:
            return
        highest_sequence_before = max((replica.last for replica in before.values()), default=0)
        for replica, reported_by_leader in self.followers(stream, replicas):
            earlier = before.get(replica.node)
            has_caught_up = replica.last >= highest_sequence_before
            is_following = earlier is not None and (reported_by_leader.current or replica.last > earlier.last)
            if has_caught_up and is_following and self._is_comparable_with_leader(stream, replica, leader):
                yield replica

    def _is_comparable_with_leader(self, stream: Stream, replica: ReplicaNumbers, leader: ReplicaNumbers) -> bool:
        """Tell whether a follower's replica may be compared with the leader's.

        A replica on a healthy server always may. A server can also be unhealthy because of another stream. Its
        replica may then have missed deletions, so extra messages prove nothing. It is compared only in the opposite
        case: if it has removed more messages than the leader.
        """
        seems_to_lack_messages = replica.removed > leader.removed and not removes_acknowledged(stream.config)
        return replica.node in self.healthy or seems_to_lack_messages

    @cached_property
    def stored(self) -> Mapping[tuple[str, str], Mapping[str, ReplicaNumbers]]:
        """The replicas whose last message was read from a disk, by account and name of their stream, and by node."""
        by_stream: dict[tuple[str, str], dict[str, ReplicaNumbers]] = {}
        for node in self._cluster.nodes:
            positions = node.store.value.positions if isinstance(node.store, Seen) else ()
            for position in positions:
                by_node = by_stream.setdefault((position.account, position.stream), {})
                by_node[node.name] = ReplicaNumbers(node.name, last=position.last_sequence, last_at=position.written_at)
        return by_stream

    @cached_property
    def _states(self) -> Mapping[str, Mapping[str, Mapping[str, StreamState]]]:
        """The states by node, account and stream. A tuple key would double the memory of each state."""
        by_node: dict[str, dict[str, dict[str, StreamState]]] = {}
        for node in self._cluster.nodes:
            by_account = by_node[node.name] = {}
            for state in reported_streams(node):
                by_account.setdefault(state.account, {})[state.config.name] = state
        return by_node

    @cached_property
    def quiet_since(self) -> float:
        """The time before which a message has reached every replica, by the slowest clock of a server."""
        slowest_offset = min((0.0, *self._clock_offsets(if_unknown=-_UNKNOWN_CLOCK_LAG_SECONDS)))
        return self._cluster.observed_at + slowest_offset - _QUIET_SECONDS

    @cached_property
    def _now(self) -> float:
        """The time of the sample by the fastest clock of a server."""
        return self._cluster.observed_at + max(self._clock_offsets(if_unknown=0.0), default=0.0)

    def _clock_offsets(self, *, if_unknown: float) -> Iterator[float]:
        """Yield for each server that reports streams the seconds by which its clock is ahead of the doctor's."""
        servers = (node.server for node in self._cluster.nodes if isinstance(node.jetstream, Seen))
        return (server.value.clock_offset if isinstance(server, Seen) else if_unknown for server in servers)
