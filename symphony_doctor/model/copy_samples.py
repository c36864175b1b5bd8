"""The copies of each stream in a sample of a cluster and in the earlier one, ready for their ``Comparison``."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from functools import cached_property
from typing import Final

from msgspec.structs import replace

from symphony_doctor.model import timing
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.copy_comparison import Comparison, Copy, Removals, copy_of
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.jetstream import Replica, Stream, StreamState
from symphony_doctor.model.lookup import is_healthy, reported_consumers, reported_streams
from symphony_doctor.model.retention import led_state, removes_acknowledged
from symphony_doctor.model.server import Server

_QUIET: Final = 2 * timing.LOST_QUORUM
"""Seconds without a message after which all copies of a stream are the same."""

_UNKNOWN_CLOCK: Final = 40.0
"""Assumed lag in seconds of a server's clock that was not read."""


def server_with(cluster: Cluster, copy: Copy) -> Server | None:
    """Return the server that has a copy; ``None`` if it was not read."""
    node = cluster.node(copy.node)
    return node.server.value if node is not None and isinstance(node.server, Seen) else None


class CopySamples:
    """The copies by node name. ``node_names`` has these by server name, and ``server_names`` the reverse."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        nodes = cluster.nodes
        self.earlier = CopySamples(cluster.earlier.value) if isinstance(cluster.earlier, Seen) else None
        self.node_names = {node.peer_name: node.name for node in nodes}
        self.server_names = {node.name: node.peer_name for node in nodes}
        self.healthy = {node.name for node in nodes if is_healthy(node)}
        self._versions = {node.version.value for node in nodes if isinstance(node.version, Seen)}

    def comparison(self, stream: Stream) -> Comparison:
        """Return the comparison of a stream's copies."""
        copies = self.of(stream)
        removals = Removals.of(stream.config)
        outstanding = self._outstanding.get((stream.account, stream.name), 0) if removals.is_consumed else 0
        state = stream.state
        if self.earlier is None:
            started = (state.created_at, state.led_since) if state else ()
            changed_at = max((0.0, *started, *(each.last_at for each in copies.values())))
            is_quiet = 0 < changed_at < self.quiet_since
            return Comparison(copies, None, removals, self._now, is_quiet=is_quiet, outstanding=outstanding)
        before = {name: copy_of(name, each) for name, each in self.earlier.reported(stream.account, stream.name)}
        seconds = self._cluster.observed_at - self._cluster.earlier.get().observed_at
        current = {each.node: replace(each, is_current=True) for each in self._keeping_up(stream, copies, before)}
        return Comparison(
            copies | current,
            before,
            removals,
            self._now,
            seconds,
            outstanding=outstanding,
            has_mixed_versions=len(self._versions) > 1,
        )

    @cached_property
    def _outstanding(self) -> Mapping[tuple[str, str], int]:
        """The most messages that one consumer has yet to acknowledge, by account and name of its stream."""
        most: dict[tuple[str, str], int] = {}
        for consumer in reported_consumers(*self._cluster.nodes):
            key = (consumer.account, consumer.stream)
            most[key] = max(most.get(key, 0), consumer.waiting + consumer.unacknowledged)
        return most

    def of(self, stream: Stream) -> dict[str, Copy]:
        """Return the known copies of a stream, from the servers or else from the disks."""
        found = dict(self.stored.get((stream.account, stream.name), {}))
        leader = self.leader(stream)
        states = dict(self.reported(stream.account, stream.name))
        current: set[str | None] = set()
        if leader and stream.state is not None:
            states[leader] = stream.state
            current = {self.node_names.get(each.name) for each in stream.state.replicas if each.current}
        for name, state in states.items():
            found[name] = copy_of(name, state, is_current=name == leader or (name in current and name in self.healthy))
        return found

    def reported(self, account: str, stream: str) -> Iterator[tuple[str, StreamState]]:
        """Yield each node whose server reports a stream, with the state there."""
        for name, by_account in self._states.items():
            if (state := by_account.get(account, {}).get(stream)) is not None:
                yield name, state

    def by_server(self, account: str, stream: str) -> dict[str, StreamState]:
        """Return the reported states of a stream by server name."""
        return {self.server_names[name]: state for name, state in self.reported(account, stream)}

    def leader(self, stream: Stream) -> str:
        """Return the node that leads a stream; empty if no leader reported it."""
        return self.node_names.get(state.leader, "") if (state := led_state(stream)) else ""

    def may_differ(self, stream: Stream) -> bool:
        """Tell whether any copy differs from the leader's. This cheap test excludes nearly all streams."""
        leader = stream.state
        if leader is None or not stream.by_leader or not leader.replicas:
            return False
        return any(
            (state.messages, state.last_sequence) != (leader.messages, leader.last_sequence)
            or (state.messages and state.first_sequence != leader.first_sequence)
            or state.shortfall
            or abs(state.last_at - leader.last_at) > timing.CLOCK_TOLERANCE
            for _, state in self.reported(stream.account, stream.name)
        )

    def followers(self, stream: Stream, copies: Mapping[str, Copy]) -> Iterator[tuple[Copy, Replica]]:
        """Yield the copies that servers report of the replicas which the leader can reach."""
        for replica in stream.state.replicas if stream.state is not None else ():
            copy = copies.get(self.node_names.get(replica.name, ""))
            is_reached = not replica.offline and (replica.current or 0 < replica.active < timing.REPLICATION)
            if copy is not None and copy.messages is not None and is_reached:
                yield copy, replica

    def _keeping_up(self, stream: Stream, copies: Mapping[str, Copy], before: Mapping[str, Copy]) -> Iterator[Copy]:
        """Yield the replicas that have stored every message of the earlier sample, but do not count as current.

        Under load, a leader reports a replica as current only at times. A server can be unhealthy because of another
        stream. Its copy then counts only against itself: it may have missed deletions.
        """
        leader = copies.get(self.leader(stream))
        highest = max((each.last for each in before.values()), default=0)
        for copy, replica in self.followers(stream, copies):
            then = before.get(copy.node)
            if leader is None or then is None or copy.last < highest or not (replica.current or copy.last > then.last):
                continue
            if copy.node in self.healthy or (copy.removed > leader.removed and not removes_acknowledged(stream.config)):
                yield copy

    @cached_property
    def stored(self) -> Mapping[tuple[str, str], Mapping[str, Copy]]:
        """The copies whose last message was read from a disk, by account and name of their stream."""
        found: dict[tuple[str, str], dict[str, Copy]] = {}
        for node in self._cluster.nodes:
            for each in node.store.value.positions if isinstance(node.store, Seen) else ():
                copy = Copy(node.name, each.last_sequence, each.written_at)
                found.setdefault((each.account, each.stream), {})[node.name] = copy
        return found

    @cached_property
    def _states(self) -> Mapping[str, Mapping[str, Mapping[str, StreamState]]]:
        """The states by node, account and stream. A tuple key would double the memory of each state."""
        found: dict[str, dict[str, dict[str, StreamState]]] = {}
        for node in self._cluster.nodes:
            by_account = found[node.name] = {}
            for each in reported_streams(node):
                by_account.setdefault(each.account, {})[each.config.name] = each
        return found

    @cached_property
    def quiet_since(self) -> float:
        """The time before which a message has reached every replica, by the slowest clock of a server."""
        return self._cluster.observed_at + min((0.0, *self._clock_offsets(-_UNKNOWN_CLOCK))) - _QUIET

    @cached_property
    def _now(self) -> float:
        return self._cluster.observed_at + max(self._clock_offsets(0.0), default=0.0)

    def _clock_offsets(self, unknown: float) -> Iterator[float]:
        servers = (node.server for node in self._cluster.nodes if isinstance(node.jetstream, Seen))
        return (each.value.clock_offset if isinstance(each, Seen) else unknown for each in servers)
