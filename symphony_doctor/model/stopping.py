"""Consequences of stopping nodes: the quorum, the streams, and the data that the next start deletes."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from msgspec import Struct

from symphony_doctor.model.access import Means
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.command import Operation
from symphony_doctor.model.evidence import Missing, Seen
from symphony_doctor.model.jetstream import Stream, StreamState
from symphony_doctor.model.next_start import cannot_start
from symphony_doctor.model.prediction import Loss, Prediction
from symphony_doctor.model.quorum import quorum_of


class StoppedStream(Struct, frozen=True):
    """A stream that would have ``left`` replicas that are up and in sync, of which it needs ``needed``."""

    stream: Stream
    left: int
    needed: int

    @property
    def is_lost(self) -> bool:
        """Tell whether its messages would be gone: a memory stream keeps them only on the servers that run."""
        return self.left == 0 and not self.stream.config.is_file


class Stopping(Struct, frozen=True):
    """What happens when ``nodes`` are stopped together.

    ``peers_left`` of the meta group would be up, of which it needs ``peers_needed``. ``dangers`` are what the next
    start of the nodes would delete. ``mirrors`` counts mirrors that pause: they fill up again after the start.
    ``unknown`` are the reasons why the answer could be wrong, by node. ``down`` are those of the nodes that are down.
    """

    nodes: tuple[str, ...]
    peers_left: int
    peers_needed: int
    unavailable: tuple[StoppedStream, ...]
    weakened: int
    mirrors: int
    consumers: tuple[str, ...]
    """consumers, as ``STREAM > NAME``, that lack a replica already: the loss of another one can stop them"""
    dangers: tuple[Loss, ...]
    unknown: tuple[tuple[str, str], ...]
    down: tuple[str, ...] = ()
    unstartable: tuple[str, ...] = ()
    """nodes whose server refuses to start again with its present configuration"""
    loading: tuple[str, ...] = ()
    """nodes whose server still loads its streams: a stop makes it begin again"""

    @property
    def keeps_quorum(self) -> bool:
        """Tell whether the meta group would still have a majority."""
        return self.peers_left >= self.peers_needed

    @property
    def is_safe(self) -> bool:
        """Tell whether nothing speaks against it; with ``unknown`` evidence that proves nothing."""
        return self.keeps_quorum and not (
            self.unavailable or self.consumers or self.dangers or self.unstartable or self.loading
        )


def stopping(cluster: Cluster, names: Iterable[str]) -> Stopping:
    """Predict what stopping nodes, by name, would do now."""
    nodes = tuple(dict.fromkeys(names))
    staying = {node.peer_name for node in cluster.nodes if node.is_up and node.name not in nodes}
    quorum = quorum_of(cluster)
    members = {node.name for node in cluster.nodes if node.is_up and node.name in quorum.members}
    unavailable, weakened, mirrors = [], 0, 0
    for stream in cluster.streams:
        if stream.state is not None and stream.by_leader:
            left, size = _left(stream.state, staying), len(stream.state.replicas) + 1
        elif stream.assigned:
            # at best, if all of its replicas are in sync
            left, size = len(stream.assigned.difference(nodes)), stream.config.num_replicas
        else:
            continue
        if stream.config.mirror is not None and left < size // 2 + 1:
            mirrors += 1
        elif left < size // 2 + 1:
            unavailable.append(StoppedStream(stream, left, size // 2 + 1))
        elif left < size:
            weakened += 1
    risks = Prediction(cluster).forecast(Operation.RESTART, nodes).risks
    return Stopping(
        nodes=nodes,
        peers_left=len(members.difference(nodes)),
        peers_needed=quorum.needed,
        unavailable=tuple(unavailable),
        weakened=weakened,
        mirrors=mirrors,
        consumers=tuple(sorted(_weak_consumers(cluster, staying))),
        dangers=tuple(each for each in risks if isinstance(each, Loss)),
        unknown=(
            *_unknown(cluster, nodes),
            *((each.node, each.missing.why) for each in risks if not isinstance(each, Loss)),
        ),
        down=tuple(node.name for node in cluster.nodes if node.is_down and node.name in nodes),
        unstartable=tuple(
            node.name for node in cluster.nodes if node.is_up and node.name in nodes and cannot_start(node)
        ),
        loading=tuple(node.name for node in cluster.nodes if node.name in nodes and node.loading),
    )


def _left(state: StreamState, staying: set[str]) -> int:
    """Count the replicas that are in sync on servers that keep running."""
    replicas = sum(each.name in staying for each in state.replicas if each.current and not each.offline)
    return replicas + (state.leader in staying)


def _is_listed(cluster: Cluster) -> bool:
    """Tell whether the meta leader has listed the streams of an account, so that the meta group is known to work."""
    return any(isinstance(each.streams, Seen) for each in cluster.listings)


def _weak_consumers(cluster: Cluster, staying: set[str]) -> Iterator[str]:
    """Yield the consumers with a replica that is not heard on another server than those that would stop."""
    stopping_servers = {node.peer_name for node in cluster.nodes if node.is_up} - staying
    for node in cluster.nodes:
        for each in node.jetstream.value.consumers if isinstance(node.jetstream, Seen) else ():
            if set(each.unheard) - stopping_servers:
                yield f"{each.stream} > {each.name}"


def _unknown(cluster: Cluster, names: tuple[str, ...]) -> Iterator[tuple[str, str]]:
    """Yield the nodes whose streams are not known, and the streams that no server reports as their leader."""
    if any(each.means is Means.META_LOG for each in cluster.access) and _is_listed(cluster):
        # all streams are known, but the replicas only of those whose owner has listed them
        unseen = sum(
            not each.by_leader and each.config.mirror is None and not each.assigned.isdisjoint(names)
            for each in cluster.streams
        )
        if unseen:
            yield (
                "",
                (
                    f"whether the replicas of {unseen} of {len(cluster.streams)} streams are in sync. Use --creds with "
                    "credentials of their owners, or run `symphony-doctor credentials` once"
                ),
            )
        return
    for node in cluster.nodes:
        if not node.is_down and isinstance(node.jetstream, Missing):
            yield node.name, node.jetstream.why
    if leaderless := sum(stream.state is None or not stream.by_leader for stream in cluster.streams):
        yield "", f"no server leads {leaderless} of {len(cluster.streams)} streams"
