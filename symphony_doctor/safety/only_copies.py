"""The data that only some nodes hold. It is lost when they restart, or when empty nodes replace them."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from enum import StrEnum
from functools import cached_property

from msgspec import Struct

from symphony_doctor.model.cluster import Cluster, Node
from symphony_doctor.model.command import Operation
from symphony_doctor.model.evidence import Missing, Reason, Seen
from symphony_doctor.model.jetstream import Assignment, Stream
from symphony_doctor.model.lookup import reported_consumers
from symphony_doctor.model.mirroring import Origins, Refill, is_system_view
from symphony_doctor.model.raft import peer_id
from symphony_doctor.model.replica_sync import ReplicaSync
from symphony_doctor.safety.node_store import StreamKey, assignments_in, held_streams, meta_logs
from symphony_doctor.safety.prediction import Loss, PossibleLoss, Prediction


class Content(StrEnum):
    """The kind of data that is lost."""

    STREAM = "stream"
    """the messages of a stream on disk"""
    MEMORY_STREAM = "memory stream"
    """the messages of a stream in memory"""
    MIRROR = "mirror"
    """those messages of a mirror that its origin does not have"""
    CONSUMER = "consumer"
    """the position of a durable consumer: it delivers acknowledged messages again"""


class OnlyCopy(Struct, frozen=True, order=True):
    """A stream, or the position of its ``consumer``, that no other node has. ``account`` is a public key."""

    content: Content
    account: str
    stream: str
    consumer: str = ""

    @property
    def name(self) -> str:
        """Return ``STREAM`` or ``STREAM > CONSUMER``. Tenants choose both names."""
        return f"{self.stream} > {self.consumer}" if self.consumer else self.stream

    @property
    def words(self) -> str:
        """Describe the lost data, as the object of a sentence."""
        return {
            Content.STREAM: f"the messages of stream {self.name}",
            Content.MEMORY_STREAM: f"the messages of memory stream {self.name}",
            Content.MIRROR: f"the messages of mirror {self.name} that its origin no longer has",
            Content.CONSUMER: f"the position of consumer {self.name}",
        }[self.content]


class PlacedConsumer(Struct, frozen=True, order=True):
    """A durable consumer with one replica or two, on ``peers`` by id."""

    stream: StreamKey
    name: str
    peers: frozenset[str]
    is_in_memory: bool


def lost_with(cluster: Cluster, operation: Operation, names: Iterable[str]) -> tuple[OnlyCopy | PossibleLoss, ...]:
    """Return the data that is lost if nodes stop or restart together, or are removed or replaced by empty ones.

    Certain losses come first, then possible ones. Only an empty result means that nothing is lost. For faults that make
    a start delete data, see ``Prediction.forecast``.
    """
    return Holdings(cluster).lost_with(operation, names)


class Holdings:
    """The placement of a cluster's streams and consumers, cached for repeated queries."""

    def __init__(self, cluster: Cluster, prediction: Prediction | None = None) -> None:
        self._cluster = cluster
        self._prediction = prediction or Prediction(cluster)
        self.origins = Origins(cluster)
        self.sync = ReplicaSync(cluster)
        self._by_stop: dict[frozenset[str], tuple[OnlyCopy | PossibleLoss, ...]] = {}

    def lost_with(self, operation: Operation, names: Iterable[str]) -> tuple[OnlyCopy | PossibleLoss, ...]:
        """Return the data that an operation on some nodes loses; see the function ``lost_with``."""
        every = tuple(dict.fromkeys(names))
        if operation in {Operation.REMOVE, Operation.REPLACE}:
            found = [*self._with_disks(operation, every)]
        else:
            # the memory of a node that is down is gone already
            running = [node for node in self._cluster.nodes if node.name in every and not node.is_down]
            found = [*self._with_memory(running)] if running and operation is not Operation.START else []
        return _in_order(found)

    def lost_in_turn(self, steps: Iterable[tuple[Operation, str]]) -> tuple[OnlyCopy | PossibleLoss, ...]:
        """Return the data in memory that is lost when nodes are stopped, started and restarted in this order."""
        stopped: frozenset[str] = frozenset()
        together: dict[frozenset[str], None] = {}
        for operation, name in steps:
            if operation in {Operation.STOP, Operation.RESTART}:
                together[stopped | {name}] = None
            if operation is not Operation.REMOVE:
                stopped = stopped | {name} if operation is Operation.STOP else stopped - {name}
        for names in together.keys() - self._by_stop.keys():
            self._by_stop[names] = self.lost_with(Operation.STOP, sorted(names))
        return _in_order(each for names in together for each in self._by_stop[names])

    def _with_memory(self, nodes: list[Node]) -> Iterator[OnlyCopy | PossibleLoss]:
        gone = frozenset(peer_id(node.peer_name) for node in nodes)
        for stream, holders in self._memory_streams:
            if holders & gone and holders - gone <= self._short(stream, holders - gone, nodes):
                yield from self._messages(stream, gone, nodes[0].name)
        for key, each in self._logged.items():
            # memory streams of a running node that could not be queried
            is_unlisted = each.storage != "file" and self._cluster.stream(key.account, key.name) is None
            if is_unlisted and each.peers and gone.difference(self._answering).issuperset(each.peers):
                yield from _assigned(each)
        for consumer in self.consumers:
            if consumer.is_in_memory and consumer.peers & gone and consumer.peers <= gone | self._down:
                yield _position(consumer)
        for node in nodes:
            yield from self._unknown(node.name)

    def _short(self, stream: Stream, staying: frozenset[str], stopping: list[Node]) -> frozenset[str]:
        """Return the peers that lack messages of a stream. This needs two samples, since a busy stream always lags."""
        if not staying or isinstance(self._cluster.earlier, Missing):
            return frozenset()
        group = self.sync.group(stream, {each.peer_name for each in stopping})
        return frozenset(peer_id(each.server) for each in (group.behind if group is not None else ()))

    def _with_disks(self, operation: Operation, names: tuple[str, ...]) -> Iterator[OnlyCopy | PossibleLoss]:
        gone = frozenset(map(self._prediction.peer, names))
        for risk in self._prediction.forecast(operation, names).risks:
            # possible losses are yielded below, together with the consumers
            if isinstance(risk, Loss):
                yield from (OnlyCopy(Content.STREAM, key.account, key.name) for key in risk.streams)
        for key, each in self._logged.items():
            stream = self._cluster.stream(key.account, key.name)
            if each.peers and gone.issuperset(each.peers) and (stream is None or stream.state is None):
                yield from _assigned(each)
        for stream in self._cluster.streams:
            if stream.state is not None and self._holders(stream) <= gone:
                yield from self._messages(stream, gone, names[0])
        yield from (_position(each) for each in self.consumers if each.peers <= gone)
        for name in names:
            unknown = tuple(self._unknown(name))
            yield from unknown
            if unknown:
                yield from self._by_directories(name, names)

    def _messages(self, stream: Stream, gone: frozenset[str], node: str) -> Iterator[OnlyCopy | PossibleLoss]:
        """Yield the loss that results if all copies of a stream are gone."""
        # an empty stream counts only on a standalone server, which also loses its definition
        if stream.state is not None and not stream.state.messages and self._cluster.size > 1:
            return
        if stream.config.mirror is None:
            content = Content.STREAM if stream.config.is_file else Content.MEMORY_STREAM
            yield OnlyCopy(content, stream.account, stream.name)
            return
        refill = self.origins.refill(stream)
        if refill is Refill.UNKNOWN:
            yield unknown_origin(stream, node)
        elif refill is Refill.PARTIAL or self._loses_origin(stream, gone):
            yield OnlyCopy(Content.MIRROR, stream.account, stream.name)

    def _loses_origin(self, mirror: Stream, gone: frozenset[str]) -> bool:
        if is_system_view(mirror.config.mirror or "", mirror.config.storage):
            return False
        return any(not each.config.is_file and self._holders(each) <= gone for each in self.origins.of(mirror))

    def _by_directories(self, name: str, names: tuple[str, ...]) -> Iterator[OnlyCopy]:
        """Yield the streams whose directories no other node has. This works for an encrypted store too."""
        node = self._cluster.node(name)
        others = [each for each in self._cluster.nodes if each.name not in names]
        if node is None or not all(isinstance(each.jetstream, Seen) or _is_listed(each) for each in others):
            return
        elsewhere = frozenset().union(*map(held_streams, others))
        yield from (OnlyCopy(Content.STREAM, key.account, key.name) for key in held_streams(node) - elsewhere)

    def _unknown(self, name: str) -> Iterator[PossibleLoss]:
        """Yield a possible loss if neither a node's server nor a current meta log lists all its data."""
        node = self._cluster.node(name)
        if node is not None and isinstance(node.jetstream, Seen):
            lacking = node.jetstream.lacking or node.jetstream.value.consumers_lacking
            if lacking is not None:
                yield PossibleLoss(name, lacking)
        elif not self._prediction.is_complete or not meta_logs(self._cluster):
            what = f"whether {name} has the only copy of a stream or a consumer"
            yield PossibleLoss(name, Missing.of(Reason.UNKNOWN, detail=what))

    @cached_property
    def consumers(self) -> tuple[PlacedConsumer, ...]:
        """The durable consumers with one or two replicas, from their servers or else from the meta group's log."""
        found: dict[tuple[StreamKey, str], PlacedConsumer] = {}
        for key, assignment in self._logged.items():
            for logged in assignment.narrow_consumers:
                if self._answering.isdisjoint(logged.peers):
                    in_memory = logged.is_in_memory or assignment.storage != "file"
                    found[key, logged.name] = PlacedConsumer(key, logged.name, frozenset(logged.peers), in_memory)
        for node in self._cluster.nodes:
            for each in reported_consumers(node):
                stream = self._cluster.stream(each.account, each.stream) if each.is_durable else None
                # a server that has just started reports no followers, even if there are some
                if stream is None or (each.num_replicas or stream.config.num_replicas) > 2:  # noqa: PLR2004
                    continue
                key = StreamKey(each.account, each.stream)
                peers = frozenset(map(peer_id, (node.peer_name, *each.followers)))
                in_memory = each.is_in_memory or not stream.config.is_file
                found[key, each.name] = PlacedConsumer(key, each.name, peers, in_memory)
        return tuple(found[key] for key in sorted(found))

    @cached_property
    def _memory_streams(self) -> tuple[tuple[Stream, frozenset[str]], ...]:
        return tuple((each, self._holders(each)) for each in self._cluster.streams if not each.config.is_file)

    def _holders(self, stream: Stream) -> frozenset[str]:
        """Return the peers that have a copy of a stream. A copy in memory counts only while its server runs."""
        state = stream.state
        peers = {self._peer_ids[name] for name in stream.listed_by | stream.assigned}
        if state is not None:
            peers.update(each.peer or peer_id(each.name) for each in state.replicas if not each.offline)
        return frozenset(peers if stream.config.is_file else peers - self._down)

    @cached_property
    def _peer_ids(self) -> Mapping[str, str]:
        return {node.name: peer_id(node.peer_name) for node in self._cluster.nodes}

    @cached_property
    def _down(self) -> frozenset[str]:
        return frozenset(self._peer_ids[node.name] for node in self._cluster.nodes if node.is_down)

    @cached_property
    def _answering(self) -> frozenset[str]:
        return frozenset(self._peer_ids[node.name] for node in self._cluster.nodes if isinstance(node.jetstream, Seen))

    @cached_property
    def _logged(self) -> Mapping[StreamKey, Assignment]:
        """The streams in the newest log of the meta group that could be read."""
        read = [meta for _, meta in meta_logs(self._cluster)]
        return assignments_in(max(read, key=lambda each: each.index)) if read else {}


def unknown_origin(mirror: Stream, node: str) -> PossibleLoss:
    """Return the risk of a mirror whose origin could not be compared with it."""
    what = f"whether the origin of mirror {mirror.name} still has all its messages"
    return PossibleLoss(node, Missing.of(Reason.UNKNOWN, detail=what))


def _in_order(found: Iterable[OnlyCopy | PossibleLoss]) -> tuple[OnlyCopy | PossibleLoss, ...]:
    every = dict.fromkeys(found)
    known = sorted(each for each in every if isinstance(each, OnlyCopy))
    return (*known, *(each for each in every if isinstance(each, PossibleLoss)))


def _assigned(stream: Assignment) -> Iterator[OnlyCopy]:
    """Yield the loss of a stream that is known only from the meta group's log."""
    if not stream.is_mirror:
        content = Content.STREAM if stream.storage == "file" else Content.MEMORY_STREAM
        yield OnlyCopy(content, stream.account, stream.stream)
    elif not is_system_view(stream.stream, stream.storage):
        yield OnlyCopy(Content.MIRROR, stream.account, stream.stream)


def _position(consumer: PlacedConsumer) -> OnlyCopy:
    return OnlyCopy(Content.CONSUMER, consumer.stream.account, consumer.stream.name, consumer.name)


def _is_listed(node: Node) -> bool:
    return isinstance(node.stream_directories, Seen) and node.stream_directories.lacking is None
