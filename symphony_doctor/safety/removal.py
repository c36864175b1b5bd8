"""The plan for the removal of a node, derived from one snapshot, so that it has only the remaining steps."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Iterator
from enum import StrEnum
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from symphony_doctor.model.action import Refusal
from symphony_doctor.model.cluster import Cluster, Node
from symphony_doctor.model.command import Operation, doctor_command, repair_advice
from symphony_doctor.model.evidence import Missing, Seen
from symphony_doctor.model.jetstream import Stream
from symphony_doctor.model.lookup import by_key, items_of, leader_views, reported_consumers
from symphony_doctor.model.mirroring import is_system_view
from symphony_doctor.model.policy import replicas_wanted
from symphony_doctor.model.quorum import absent_members, has_gateways, quorum_of
from symphony_doctor.model.raft import peer_id
from symphony_doctor.model.retention import setting
from symphony_doctor.model.scaling_mark import mark_in
from symphony_doctor.model.words import first_few, join_names, plural
from symphony_doctor.safety.ledger import Record
from symphony_doctor.safety.node_store import meta_store
from symphony_doctor.safety.only_copies import OnlyCopy, lost_with
from symphony_doctor.safety.prediction import PossibleLoss, Prediction
from symphony_doctor.safety.preflight import Change, Shortage, preflight
from symphony_doctor.safety.room import Room, StreamUse
from symphony_doctor.safety.scaling import is_staged, stream_obstacle

TOLERANT: Final = 3
"""The fewest nodes or replicas that keep a quorum when one of them stops."""

_ONLY_AT_CREATION: Final = frozenset({Shortage.ACCOUNT_STREAMS, Shortage.ACCOUNT_CONSUMERS, Shortage.MAX_BYTES})

Key = tuple[str, str]
"""An account's public key and the name of a stream."""


class Unready(Refusal, frozen=True):
    """A refusal that an election causes too, so that it can pass with time."""


class Treatment(StrEnum):
    """What happens to a stream."""

    RAISE = "raise"
    """it gets more replicas before the node stops"""
    MOVE = "move"
    """it is moved before the node stops, and keeps its replica count"""
    REPLACE = "replace"
    """another node gets the replica when the peer is removed"""
    LOWER = "lower"
    """it gets fewer replicas after the peer is removed"""
    KEEP = "keep"
    """its replicas stay where they are"""


class StreamPlan(Struct, frozen=True):
    """A stream, the ``replicas`` that it ends with, and its durable consumers that get these too."""

    account: str
    account_name: str
    name: str
    treatment: Treatment
    had: int
    replicas: int
    size: int
    is_interest: bool
    consumers: tuple[str, ...] = ()
    why_few: str = ""
    """the reason why it keeps one or two replicas"""
    is_marked: bool = False
    """an interrupted command was changing it"""

    @property
    def changes(self) -> bool:
        """Tell whether the removal needs access to the stream."""
        return self.treatment is not Treatment.KEEP or bool(self.consumers) or self.is_marked


class Removal(Struct, frozen=True):
    """The remaining steps. ``node`` is the node's name, ``server`` its server name and ``peer`` its id.

    ``routes`` are pairs of a remaining node and an address in its nats.config. ``unread`` are the remaining nodes whose
    server has such a route and whose file was not read. ``restarts`` are the nodes that need one for their routes.
    ``lost`` exists only on the node, which is down, and ``doubts`` are the reasons why more may.
    """

    node: str
    server: str
    peer: str
    is_up: bool
    is_peer: bool
    remaining: tuple[str, ...]
    addresses: tuple[str, ...]
    streams: tuple[StreamPlan, ...]
    routes: tuple[tuple[str, str], ...]
    unread: tuple[str, ...]
    restarts: tuple[str, ...]
    lost: tuple[OnlyCopy, ...] = ()
    doubts: tuple[str, ...] = ()

    def treated(self, treatment: Treatment) -> tuple[StreamPlan, ...]:
        """Return the streams with one treatment."""
        return tuple(each for each in self.streams if each.treatment is treatment)

    @property
    def unprepared(self) -> tuple[StreamPlan, ...]:
        """Return the streams that must change before the node may stop."""
        first = {Treatment.RAISE, Treatment.MOVE}
        return tuple(each for each in self.streams if each.treatment in first or each.consumers or each.is_marked)

    @property
    def is_done(self) -> bool:
        """Tell whether the cluster shows no trace of the node."""
        return not (self.is_up or self.is_peer or self.routes or self.restarts or any(s.changes for s in self.streams))


def find_node(cluster: Cluster, name: str, addresses: Collection[str] = ()) -> Node | None:
    """Return the node with this name or server name.

    A node that is down and whose files are not read is named by its route address: one of ``addresses``, one of this
    host, or the only one while ``name`` is the only peer without a server.
    """
    named = [node for node in cluster.nodes if node.name == name]
    named = named or [node for node in cluster.nodes if node.peer_name == name]
    nameless = [node for node in cluster.nodes if not node.is_up and not isinstance(node.server_name, Seen)]
    named = named or [node for node in nameless if node.name in addresses or _is_host(node.name, name)]
    unplaced = _peers(cluster) - {peer_id(node.peer_name) for node in cluster.nodes}
    named = named or (nameless if unplaced in ({name}, {peer_id(name)}) else [])
    return named[0] if len(named) == 1 else None


def former_nodes(cluster: Cluster) -> tuple[Node, ...]:
    """Return the nodes that were removed earlier: down, not peers, and in the routes of no running node."""
    members = quorum_of(cluster).members
    routed = set[str]()
    for node in cluster.nodes:
        if node.is_up and isinstance(node.configured_routes, Seen):
            routed.update(target for route in node.configured_routes.value for target in route.targets)
    return tuple(node for node in cluster.nodes if node.is_down and node.name not in members | routed)


def is_known(cluster: Cluster, name: str) -> bool:
    """Tell whether a name is that of a node, a peer or a host in the routes."""
    is_peer = not _peers(cluster).isdisjoint((name, peer_id(name)))
    return is_peer or find_node(cluster, name) is not None or any(_addresses(cluster.nodes, None, name))


def dropped_routes(cluster: Cluster) -> frozenset[str]:
    """Return the routes that servers still run with, although their nats.config no longer has them."""
    read = (each for each in cluster.nodes if isinstance(each.configured("cluster.routes"), Seen))
    return frozenset(route for each in read for route in _running(each) if route not in _configured(each))


def plan_removal(
    cluster: Cluster, name: str, has_access: Callable[[str], bool], addresses: Collection[str] = ()
) -> Removal | Refusal:
    """Plan the removal of a node, or of a peer that is no longer a node.

    ``has_access`` returns whether the streams of an account can be changed. ``addresses`` are route addresses that an
    earlier call has found for the node.
    """
    node = find_node(cluster, name, addresses)
    server = node.peer_name if node is not None and isinstance(node.server_name, Seen) else name
    others = tuple(each for each in cluster.nodes if each is not node)
    peers = _peers(cluster)
    peer = name if name in peers else peer_id(server)
    is_up = node is not None and node.is_up
    is_peer = peer in peers
    refusal = _obstacle(cluster, node, name, others, peers)
    if refusal := refusal or _remainder_obstacle(name, others, peers - {peer}, shrinks=is_up or is_peer):
        return refusal
    read_name = node.name if node is not None and node.directory else ""
    lost, doubts = _lost_with(cluster, read_name or peer) if is_peer and not is_up else ((), ())
    streams = _Streams(cluster, node, peer, others, has_access, is_peer=is_peer).plan(lost)
    if isinstance(streams, Refusal):
        return streams
    found = frozenset((*addresses, *_addresses(others, node, name)))
    routes, unread, restarts = _routes_to(found, others)
    return Removal(
        node=read_name or name,
        server=server,
        peer=peer,
        is_up=is_up,
        is_peer=is_peer,
        remaining=tuple(each.name for each in others),
        addresses=tuple(sorted(found)),
        streams=streams,
        routes=routes,
        unread=unread,
        restarts=restarts,
        lost=lost,
        doubts=doubts,
    )


def early_obstacle(cluster: Cluster, name: str) -> Refusal | None:
    """Return what prevents a removal and shows without the system account, so that no node restarts in vain."""
    node = find_node(cluster, name)
    stores = map(meta_store, cluster.nodes)
    peers = {peer for each in stores if isinstance(each, Seen) for peer in each.value.peers}
    if not is_known(cluster, name) and peers.isdisjoint((name, peer_id(name))):
        return Refusal(f"No node {name} was found. The nodes: {join_names(each.name for each in cluster.nodes)}")
    others = tuple(each for each in cluster.nodes if each is not node)
    return _remainder_obstacle(name, others, frozenset(), shrinks=True)


def _remainder_obstacle(name: str, others: tuple[Node, ...], peers: frozenset[str], *, shrinks: bool) -> Refusal | None:
    """Return why the nodes and ``peers`` that remain would not be a sound cluster."""
    if strangers := peers - {peer_id(each.peer_name) for each in others}:
        return Refusal(
            f"The meta group has {plural(len(strangers), 'peer')} without a running node "
            f"({first_few(sorted(strangers), 3)}). Specify the server name or the id of the peer to remove"
        )
    if shrinks and len(others) < TOLERANT:
        return Refusal(
            f"{plural(len(others), 'node')} would remain, and the cluster would stop when one of them fails. Add a "
            f"node first with {doctor_command('join')}. To replace a node that is down, use its option --replace {name}"
        )
    return None


def _lost_with(cluster: Cluster, name: str) -> tuple[tuple[OnlyCopy, ...], tuple[str, ...]]:
    """Return the data that only a node or peer has, and the reasons why there may be more."""
    risks = lost_with(cluster, Operation.REMOVE, (name,))
    doubts = dict.fromkeys(each.missing.why for each in risks if isinstance(each, PossibleLoss))
    return tuple(each for each in risks if isinstance(each, OnlyCopy)), tuple(doubts)


def _routes_to(
    addresses: frozenset[str], others: tuple[Node, ...]
) -> tuple[tuple[tuple[str, str], ...], tuple[str, ...], tuple[str, ...]]:
    """Return ``routes``, ``unread`` and ``restarts`` of a ``Removal``."""
    routes = tuple((each.name, route) for each in others for route in _configured(each) if route in addresses)
    running = [each for each in others if addresses.intersection(_running(each))]
    unread = tuple(each.name for each in running if not isinstance(each.nats_config, Seen))
    return routes, unread, tuple(each.name for each in running)


def deleted_consumers(cluster: Cluster, removal: Removal, records: Iterable[Record]) -> tuple[str, ...]:
    """Return the consumers with a lasting position that the removal of the peer can delete, as ``STREAM > NAME``.

    Before 2.15, a server deletes each consumer without a durable name that has a replica on the removed peer. The
    ``records`` have only the consumers with such a name.
    """
    versions = [each.server.value.version for each in cluster.nodes if isinstance(each.server, Seen)]
    if not removal.is_peer or all(map(is_staged, versions)):
        return ()
    named = {(record.account, s.name, each.name) for record in records for s in record.streams for each in s.consumers}
    exposed = {(s.account, s.name) for s in removal.streams if s.treatment not in {Treatment.KEEP, Treatment.MOVE}}
    return tuple(
        f"{each.stream} > {each.name}"
        for each in reported_consumers(*cluster.nodes)
        if each.is_durable
        and (each.account, each.stream) in exposed
        and (each.account, each.stream, each.name) not in named
    )


def _peers(cluster: Cluster) -> frozenset[str]:
    """Return the ids of the meta group's peers as its leader reports them; none without a leader."""
    for view in leader_views(cluster):
        return frozenset((peer_id(view.leader), *(each.peer or peer_id(each.name) for each in view.replicas)))
    return frozenset()


def _obstacle(
    cluster: Cluster, node: Node | None, name: str, others: tuple[Node, ...], peers: frozenset[str]
) -> Refusal | None:
    """Return why the state of the cluster allows no removal."""
    if cluster.size == 1 and node is not None:
        return Refusal(f"{name} is the only known node")
    absent = absent_members(cluster)
    if missing := [each.name for each in others if not each.is_up or each.name in absent]:
        kind = Refusal if any(each.is_down for each in others) else Unready
        return kind(
            f"All other nodes must be up and connected. These are not: {join_names(missing)}. {repair_advice()}"
        )
    if node is not None and not node.is_up and not node.is_down:
        return Unready(f"It is unknown whether {name} is running. {repair_advice()}")
    for each in cluster.nodes:
        if each.is_up and each.name not in absent:
            state = each.jetstream
            if lacking := state if isinstance(state, Missing) else state.lacking or state.value.consumers_lacking:
                return Unready(f"The streams of {each.name} are unknown: {lacking.why}")
    if has_gateways(cluster):
        return Refusal("The cluster has gateways, so its servers could move streams to another cluster")
    if not peers:
        return Unready(f"The meta group has no leader. {repair_advice()}")
    differing = Prediction(cluster).obstacle(needs_quorum=False)
    return Refusal(f"The {differing}") if differing else None


def _is_host(address: str, name: str) -> bool:
    host = address.rpartition(":")[0] or address
    return name in {address, host} or (host.partition(".")[0] == name and not name.isdecimal())


def _configured(node: Node) -> tuple[str, ...]:
    block = node.nats_config.value.cluster if isinstance(node.nats_config, Seen) else None
    return tuple(each.address for each in block.routes) if block is not None else ()


def _running(node: Node) -> tuple[str, ...]:
    return node.server.value.cluster_routes if isinstance(node.server, Seen) else ()


def _addresses(others: Iterable[Node], node: Node | None, name: str) -> Iterator[str]:
    """Yield the route addresses that lead to the node, and can lead to no other."""
    for each in others:
        for route in items_of(each.configured_routes):
            is_own = node is not None and route.targets == (node.name,)
            if is_own or (not route.targets and not route.is_foreign and _is_host(route.address, name)):
                yield route.address
        if node is None:
            yield from (route for route in _running(each) if route not in _configured(each) and _is_host(route, name))


class _Streams:
    """The treatment of each stream, by the policy and by the room on the remaining nodes."""

    def __init__(
        self,
        cluster: Cluster,
        node: Node | None,
        peer: str,
        others: tuple[Node, ...],
        has_access: Callable[[str], bool],
        *,
        is_peer: bool,
    ) -> None:
        self._cluster = cluster
        self._peer = peer
        self._remaining = len(others)
        self._has_access = has_access
        self._is_up = node is not None and node.is_up and is_peer
        self._is_peer = is_peer
        # a node that is down would make the usage of every account unknown
        self._now = Room.of_cluster(cluster if self._is_up else replace(cluster, nodes=others))
        staying = {each.name for each in others}
        self._after = Room.of(
            (each for each in self._now.nodes if each.name in staying),
            self._now.accounts.values(),
            (
                replace(each, nodes=tuple(sorted(staying.intersection(each.nodes))))
                for each in self._now.streams.values()
            ),
        )
        durable = (each for each in reported_consumers(*cluster.nodes) if each.is_durable)
        self._consumers = by_key(((each.account, each.stream), each) for each in durable)

    def plan(self, lost: Iterable[OnlyCopy]) -> tuple[StreamPlan, ...] | Refusal:
        """Return the plans of all streams, except those that only a node has that is down."""
        gone = {(each.account, each.stream) for each in lost if not each.consumer}
        streams = [
            each
            for each in self._cluster.streams
            if (each.account, each.name) not in gone and (each.state is not None or self._is_up)
        ]
        if leaderless := [each.name for each in streams if not each.by_leader]:
            return Unready(f"No server leads these streams: {first_few(leaderless, 3)}. {repair_advice()}")
        # Symphony's own streams come first, where the room is not enough for all
        streams.sort(key=lambda each: each.account != self._cluster.symphony_account)
        plans = {(each.account, each.name): self._first_choice(each) for each in streams}
        for wanted in dict.fromkeys((replicas_wanted(self._remaining), TOLERANT)):
            plans |= self._raised([each for each in streams if self._may_raise(each, plans)], plans, wanted)
        if problems := list(self._problems(plans)):
            return Refusal("\n".join(problems))
        return tuple(replace(each, consumers=self._narrow(each)) for each in plans.values())

    def _is_on_node(self, stream: Stream) -> bool:
        state = stream.state
        others = (each.peer or peer_id(each.name) for each in (state.replicas if state else ()))
        return state is not None and self._peer in {peer_id(state.leader), *others}

    def _first_choice(self, stream: Stream) -> StreamPlan:
        had = replicas = max(1, stream.config.num_replicas)
        mark = mark_in(stream.config)
        if had > self._remaining:
            treatment = Treatment.LOWER
            replicas = replicas_wanted(self._remaining)
        elif self._is_on_node(stream):
            treatment = Treatment.MOVE if had < TOLERANT and self._is_up else Treatment.REPLACE
        else:
            treatment = Treatment.REPLACE if stream.unplaced else Treatment.KEEP
        is_interest = setting(stream.config, "retention") == "interest" or bool(mark and mark.is_held)
        size = stream.state.stored_bytes if stream.state else 0
        name = stream.account_name or stream.account
        return StreamPlan(
            stream.account, name, stream.name, treatment, had, replicas, size, is_interest, is_marked=mark is not None
        )

    def _may_raise(self, stream: Stream, plans: dict[Key, StreamPlan]) -> bool:
        is_view = is_system_view(stream.config.mirror or "", stream.config.storage)
        return plans[stream.account, stream.name].replicas < TOLERANT and not is_view

    def _raised(self, streams: list[Stream], plans: dict[Key, StreamPlan], wanted: int) -> dict[Key, StreamPlan]:
        """Return the plans of streams with few replicas: raised to ``wanted``, or with the reason against it."""
        reasons = {
            (each.account, each.name): self._unsafe(each) if self._has_access(each.account) else "no credentials"
            for each in streams
        }
        # while the node runs, it can get new replicas too
        for room in (self._after, self._now) if self._is_up else (self._after,):
            settled = [key for key, each in plans.items() if each.treatment is Treatment.RAISE]
            changes = [Change(room.streams[key], plans[key].replicas) for key in settled]
            changes += (Change(room.streams[key], wanted) for key, reason in reasons.items() if not reason)
            for verdict in preflight(room, changes)[len(settled) :]:
                reasons[verdict.change.stream.account, verdict.change.stream.name] = verdict.reason
        return {
            key: replace(plans[key], why_few=reason)
            if reason
            else replace(plans[key], treatment=Treatment.RAISE, replicas=wanted, why_few="")
            for key, reason in reasons.items()
        }

    def _unsafe(self, stream: Stream) -> str:
        """Return why the servers cannot give a stream a new replica safely; empty if they can."""
        return stream_obstacle(stream, [each.version for each in self._after.nodes])

    def _problems(self, plans: dict[Key, StreamPlan]) -> Iterator[str]:
        """Yield a sentence for each stream whose replica on the node has no other place."""
        affected = {key: each for key, each in plans.items() if each.treatment is not Treatment.KEEP}
        changes = [Change(self._use(key, each), each.replicas) for key, each in affected.items()]
        for (key, each), verdict in zip(affected.items(), preflight(self._after, changes), strict=True):
            stream = self._cluster.stream(*key)
            needs = [need for need in verdict.needs if need.shortage not in _ONLY_AT_CREATION]
            # a replica in place of another one costs the account nothing
            is_free = each.treatment is Treatment.REPLACE
            reasons = [need.sentence for need in needs if not (is_free and need.subject == each.account)]
            if each.treatment is Treatment.MOVE and stream is not None and (unsafe := self._unsafe(stream)):
                reasons.append(unsafe)
            # once the peer is gone, a refusal would only leave the routes behind
            if reasons and self._is_peer:
                yield f"Stream {each.name} of account {each.account_name} cannot leave the node: {'. '.join(reasons)}"

    def _use(self, key: Key, plan: StreamPlan) -> StreamUse:
        use = self._after.streams[key]
        # until a move is complete, the account is charged for both copies
        return replace(use, name=f"{use.name} ") if plan.treatment is Treatment.MOVE else use

    def _narrow(self, plan: StreamPlan) -> tuple[str, ...]:
        """Return the durable consumers that would have one or two replicas on a stream with more."""
        consumers = self._consumers.get((plan.account, plan.name), ())
        if plan.replicas < TOLERANT or not (plan.changes or self._has_access(plan.account)):
            return ()
        return tuple(
            sorted(
                each.name
                for each in consumers
                if 0 < (each.num_replicas or (plan.had >= TOLERANT and 1 + len(each.followers))) < TOLERANT
            )
        )
