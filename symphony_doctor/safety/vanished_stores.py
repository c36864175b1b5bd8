"""Running servers whose store is gone, and what a restart of them would lose.

Such a server keeps working for a while with the files that it has open. If two of three restart one after the other,
they can elect a leader without streams, and the last complete copy is then deleted.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from symphony_doctor.model.cluster import Cluster, Node
from symphony_doctor.model.command import Operation
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.jetstream import StreamState
from symphony_doctor.model.lookup import reported_streams
from symphony_doctor.safety.node_store import StreamKey, has_vanished_store, held_streams, stopped_beside_vanished
from symphony_doctor.safety.only_copies import DataPlacement, LostContent, OnlyCopy
from symphony_doctor.safety.prediction import Prediction
from symphony_doctor.safety.store_damage import StoreDamages

CATCH_UP_SECONDS: Final = 15
"""Seconds in which the remaining nodes elect their leaders, and a follower receives the last messages."""


class VanishedStores:
    """The ``nodes`` of one snapshot whose store has vanished, and the ``others``. Stopped nodes come first."""

    def __init__(self, cluster: Cluster) -> None:
        """Divide the nodes into those whose store has vanished and the others."""
        self._cluster = cluster
        stopped_names = stopped_beside_vanished(cluster)
        stopped = [node for node in cluster.nodes if node.name in stopped_names]
        running = [node for node in cluster.nodes if has_vanished_store(node)]
        self.nodes = (*stopped, *running)
        """the nodes without a store: first those that an interrupted repair has stopped, then the running ones"""
        self.names = tuple(node.name for node in self.nodes)
        self.others = tuple(node for node in cluster.nodes if node.name not in self.names)
        self._prediction = Prediction(cluster)
        self._damages = StoreDamages(cluster)
        """finds the streams that are missing from each store"""

    @property
    def can_peers_refill(self) -> bool:
        """Tell whether the other nodes can refill the meta group and the replicated streams of every vanished store.

        False if no damage was found for one of the stores, because the data to refill is then unknown.
        """
        damages = self._damages
        return all(damages.of(node).exists and not damages.replication_refusal(node) for node in self.nodes)

    def only_copies(self) -> tuple[OnlyCopy, ...]:
        """Return the streams and the positions of consumers that only the vanished stores had; streams first."""
        risks = DataPlacement(self._cluster, self._prediction).lost_with(Operation.REPLACE, self.names)
        copies = {risk for risk in risks if isinstance(risk, OnlyCopy) and self._is_on_disk(risk)}
        for node in self.nodes:
            # lost_with omits empty streams, but these lose their last sequence, so add all streams with one replica
            keys = self._damages.single_streams(node)
            copies.update(OnlyCopy(LostContent.STREAM, key.account, key.name) for key in keys)
        return tuple(sorted(copies, key=lambda copy: (copy.content is LostContent.CONSUMER, copy)))

    def _is_on_disk(self, copy: OnlyCopy) -> bool:
        """Tell whether lost data belongs to a file stream. For an unknown stream, the kind of loss decides."""
        stream = self._cluster.stream(copy.account, copy.stream)
        if stream is None:
            return copy.content is not LostContent.MEMORY_STREAM
        return stream.config.is_file

    def source(self) -> Node | None:
        """Return the running node from which the vanished stores can be restored.

        That node must have every replicated stream of those stores that survives on any other node. If several
        qualify, take the one that is behind in the fewest streams. Return ``None`` if no node has all these streams,
        or if any remaining store is damaged or was not read.
        """
        intact = [node for node in self.others if self._is_store_intact(node)]
        if len(intact) < len(self.others):
            return None
        surviving: set[StreamKey] = set()
        for node in intact:
            surviving.update(self._surviving_on(node))
        complete = [node for node in intact if node.is_up and surviving <= held_streams(node)]
        return min(complete, key=lambda node: len(self.behind(node)), default=None)

    def _is_store_intact(self, node: Node) -> bool:
        """Tell whether a node's store was read, and shows no damage."""
        return isinstance(node.store, Seen) and not self._damages.of(node).exists

    def behind(self, source: Node) -> list[StreamKey]:
        """Return the streams of the vanished stores whose surviving copy on ``source`` is behind or has diverged."""
        reported = _reported_states(source)
        return [
            key
            for key in self._surviving_on(source)
            if key in reported and self._is_behind_or_diverged(source, key, reported[key])
        ]

    def unknown(self, source: Node) -> list[StreamKey]:
        """Return the streams whose surviving copy on ``source`` could not be compared with the vanished copies.

        That is all of them unless ``source`` and every node with a vanished store report their streams.
        """
        do_all_report = all(isinstance(node.jetstream, Seen) for node in (source, *self.nodes))
        reported = _reported_states(source) if do_all_report else {}
        return [key for key in self._surviving_on(source) if key not in reported]

    def _surviving_on(self, source: Node) -> list[StreamKey]:
        """Return the replicated streams of the vanished stores that ``source`` still has on its disk."""
        return sorted(held_streams(source).intersection(self._vanished_replicated_streams()))

    def _vanished_replicated_streams(self) -> Iterator[StreamKey]:
        """Yield the streams with a Raft group that the vanished stores had, once for each store."""
        for node in self.nodes:
            for torn in self._damages.of(node).streams:
                if torn.group:
                    yield torn.key

    def _is_behind_or_diverged(self, source: Node, key: StreamKey, state: StreamState) -> bool:
        """Tell whether the copy of a stream on ``source``, which has this ``state``, has diverged or is behind.

        With a leader, it is behind only if its last message is older than the leader's by more than half the time that
        a repair allows for catching up. Without one, it is behind if any server reports a higher sequence.
        """
        if key in self._prediction.diverged.get(source.peer_name, ()):
            return True
        stream = self._cluster.stream(key.account, key.name)
        if stream is not None and stream.by_leader and stream.state is not None:
            # a follower of a busy stream is always a moment behind, and catches up while the nodes stop in turn
            is_older = state.last_sequence < stream.state.last_sequence
            return is_older and stream.state.last_at - state.last_at > CATCH_UP_SECONDS / 2
        contents = self._prediction.contents(key.account, key.name)
        return any(last_sequence > state.last_sequence for _, last_sequence in contents.values())


def _reported_states(node: Node) -> dict[StreamKey, StreamState]:
    return {StreamKey(state.account, state.config.name): state for state in reported_streams(node)}
