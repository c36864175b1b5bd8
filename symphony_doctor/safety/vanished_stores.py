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
from symphony_doctor.safety.only_copies import Content, Holdings, OnlyCopy
from symphony_doctor.safety.prediction import Prediction
from symphony_doctor.safety.store_damage import StoreDamages

CATCH_UP: Final = 15
"""Seconds in which the remaining nodes elect their leaders, and a follower receives the last messages."""


class VanishedStores:
    """The ``nodes`` of one snapshot whose store has vanished, and the ``others``. Stopped nodes come first."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        stopped = stopped_beside_vanished(cluster)
        self.nodes = (
            *(node for node in cluster.nodes if node.name in stopped),
            *(node for node in cluster.nodes if has_vanished_store(node)),
        )
        self.names = tuple(node.name for node in self.nodes)
        self.others = tuple(node for node in cluster.nodes if node.name not in self.names)
        self._prediction = Prediction(cluster)
        self._damages = StoreDamages(cluster)

    @property
    def can_peers_refill(self) -> bool:
        """Tell whether the other nodes have a quorum for the meta group and for each replicated stream."""
        damages = self._damages
        return all(damages.of(node).exists and not damages.replication_obstacle(node) for node in self.nodes)

    def only_copies(self) -> tuple[OnlyCopy, ...]:
        """Return the streams and the positions of consumers that only the vanished stores had."""
        risks = Holdings(self._cluster, self._prediction).lost_with(Operation.REPLACE, self.names)
        found = {risk for risk in risks if isinstance(risk, OnlyCopy) and self._is_on_disk(risk)}
        for node in self.nodes:
            # an empty stream loses its sequence
            keys = self._damages.single_streams(node)
            found.update(OnlyCopy(Content.STREAM, key.account, key.name) for key in keys)
        return tuple(sorted(found, key=lambda copy: (copy.content is Content.CONSUMER, copy)))

    def _is_on_disk(self, copy: OnlyCopy) -> bool:
        stream = self._cluster.stream(copy.account, copy.stream)
        return stream.config.is_file if stream is not None else copy.content is not Content.MEMORY_STREAM

    def source(self) -> Node | None:
        """Return a running node whose store has all that the other nodes have of the vanished streams."""
        intact = [node for node in self.others if isinstance(node.store, Seen) and not self._damages.of(node).exists]
        if len(intact) < len(self.others):
            return None
        surviving = {key for key in self._replicated() if any(key in held_streams(node) for node in intact)}
        complete = [node for node in intact if node.is_up and surviving <= held_streams(node)]
        return min(complete, key=lambda node: len(self.behind(node)), default=None)

    def behind(self, source: Node) -> list[StreamKey]:
        """Return the streams of which a node is known to lack the newest messages."""
        reported = _states(source)
        return [key for key in self._surviving(source) if key in reported and self._lags(source, key, reported[key])]

    def unknown(self, source: Node) -> list[StreamKey]:
        """Return the streams whose copy on a node could not be compared with the vanished ones."""
        is_compared = all(isinstance(node.jetstream, Seen) for node in (source, *self.nodes))
        reported = _states(source) if is_compared else {}
        return [key for key in self._surviving(source) if key not in reported]

    def _surviving(self, source: Node) -> list[StreamKey]:
        return sorted(held_streams(source).intersection(self._replicated()))

    def _replicated(self) -> Iterator[StreamKey]:
        for node in self.nodes:
            yield from (torn.key for torn in self._damages.of(node).streams if torn.group)

    def _lags(self, source: Node, key: StreamKey, own: StreamState) -> bool:
        if key in self._prediction.diverged.get(source.peer_name, ()):
            return True
        stream = self._cluster.stream(key.account, key.name)
        if stream is not None and stream.by_leader and stream.state is not None:
            # a follower of a busy stream is always a moment behind, and catches up while the nodes stop in turn
            is_older = own.last_sequence < stream.state.last_sequence
            return is_older and stream.state.last_at - own.last_at > CATCH_UP / 2
        contents = self._prediction.contents(key.account, key.name)
        return any(last_sequence > own.last_sequence for _, last_sequence in contents.values())


def _states(node: Node) -> dict[StreamKey, StreamState]:
    return {StreamKey(state.account, state.config.name): state for state in reported_streams(node)}
