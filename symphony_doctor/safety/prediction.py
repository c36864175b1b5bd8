"""What the next start, restart or removal of each node does to the data: a pure function of the ``Cluster``.

Rules, remedies and repairs ask it before they recommend or take a step. The rules of the servers that it follows:

- 30 s after a start with a leader a server deletes every stream that the meta group does not know
  (jetstream_cluster.go, checkForOrphans).
- The meta group lives in the directory of the system account. Without it a server starts a new, empty meta group.
- Servers with empty stores count toward the quorum. A majority of them elects a leader that knows no stream.
- A replica is bound to the name of its server (events.go, getHash). A renamed server deletes its copies.
- The leader of a stream decides. A copy that is cut off or empty can become the leader (raft.go, campaign).
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Mapping
from enum import StrEnum
from functools import cached_property, lru_cache
from typing import Final

from msgspec import Struct
from msgspec.structs import astuple

from symphony_doctor.model.cluster import Cluster, Node
from symphony_doctor.model.command import Operation
from symphony_doctor.model.copies import Copies, Vote, copy_of, is_other_history
from symphony_doctor.model.evidence import Missing, Reason, Seen
from symphony_doctor.model.identity import Token
from symphony_doctor.model.jetstream import Assignment, MetaStore, Position, Stream, StreamState, UnusedStore
from symphony_doctor.model.quorum import absent_members, quorum_of
from symphony_doctor.model.raft import name_of_peer, peer_id
from symphony_doctor.safety.next_start import configured_system_account, separating_settings

_CLUSTERED: Final = 2
"""Nodes from which on there is a meta group."""

_SEVERAL: Final = 2
"""Streams that are missed at once where a store was replaced."""

_ACCOUNT_KEY: Final = re.compile(r"A[A-Z2-7]{55}")
"""The public key of an account; in a cluster without an operator, accounts have names."""

_YOUNG: Final = 15.0
"""Seconds after which a new stream has its leader, and its directories on all nodes."""


class StreamKey(Struct, frozen=True, order=True, gc=False):
    """A stream by the public key of its account and its own name."""

    account: str
    name: str


class Danger(StrEnum):
    """Reason why a step destroys data."""

    UNASSIGNED = "unknown streams"
    """the meta group does not know the streams: the server deletes them"""
    EMPTY_MAJORITY = "empty nodes"
    """nodes with empty stores outvote those with data"""
    LAST_COPY = "only copy"
    """no other node has a whole copy"""
    STORE_CHANGE = "other store"
    """the server starts with another store"""
    RENAME = "other name"
    """the server starts under another name, and deletes its copies"""
    FILES_GONE = "files gone"
    """it leads streams whose files are gone: after the start a copy without messages may decide"""
    OTHER_HISTORY = "other messages"
    """it leads streams whose copies differ, or has their only whole copy: after the start another copy may decide"""
    SEPARATION = "other cluster"
    """the server starts with settings with which it leaves the cluster; no stream is lost by that alone"""


class Loss(Struct, frozen=True):
    """Streams that a step on ``node`` destroys or makes unreachable, and why."""

    node: str
    danger: Danger
    streams: tuple[StreamKey, ...]


class PossibleLoss(Struct, frozen=True):
    """A loss on ``node`` that cannot be excluded, with the evidence that is ``missing``."""

    node: str
    missing: Missing


class Forecast(Struct, frozen=True):
    """What a step costs: ``losses``, and evidence that is missing to exclude further ones.

    Decide by ``risks``, which has both: without ``unknown``, empty ``losses`` prove nothing.
    """

    losses: tuple[Loss, ...] = ()
    unknown: tuple[tuple[str, Missing], ...] = ()

    @property
    def risks(self) -> tuple[Loss | PossibleLoss, ...]:
        """Return the known losses, then those that cannot be excluded."""
        return (*self.losses, *(PossibleLoss(node, missing) for node, missing in self.unknown))

    @property
    def is_safe(self) -> bool:
        """Tell whether it is known that the step destroys nothing."""
        return not self.risks


class Prediction:
    """The data of a cluster as its next steps will treat it. Each part is computed when it is first asked for."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._forecasts: dict[tuple[Operation, tuple[str, ...]], Forecast] = {}

    def forecast(self, operation: Operation, nodes: Iterable[str]) -> Forecast:
        """Return what an operation on some nodes, by name or peer id, would cost."""
        # thousands of findings can have the same step, and a forecast looks at all streams
        step = (operation, tuple(dict.fromkeys(nodes)))
        if step not in self._forecasts:
            self._forecasts[step] = self._forecast(*step)
        return self._forecasts[step]

    def _forecast(self, operation: Operation, every: tuple[str, ...]) -> Forecast:
        losses: list[Loss] = []
        unknown: list[tuple[str, Missing]] = []
        if operation in {Operation.START, Operation.RESTART}:
            for name in every:
                losses += self._start_losses(name)
        if operation is Operation.START and not self._has_leader:
            losses += (
                Loss(name, Danger.EMPTY_MAJORITY, self._held_by(self.holders))
                for name in every
                if name in self.empty_majority
            )
            unknown += self._unknown_majority(every)
        if operation in {Operation.REMOVE, Operation.REPLACE}:
            last = self.last_copies(every)
            losses += (
                Loss(name, Danger.LAST_COPY, mine)
                for name in every
                if (mine := tuple(key for key in last if self.peer(name) in self.copies[key]))
            )
            if not self.is_complete:
                unknown += (
                    (name, Missing.of(Reason.UNKNOWN, detail=f"whether {name} has the only copy of a stream"))
                    for name in every
                    if not self._is_answering(name)
                )
        return Forecast(tuple(losses), tuple(unknown))

    def obstacle(self, *, needs_quorum: bool, repairs_identity: bool = False) -> str:
        """Say why nothing may be changed now, as it would fail or reach only a part of the nodes; else return nothing.

        ``needs_quorum`` says that streams or peers are changed.
        """
        differing = "" if repairs_identity else self._differing_identity
        if differing:
            return f"{differing} differ between the nodes. Repair the identity first"
        size, majority = self._cluster.size, self._cluster.majority
        running = sum(node.is_up for node in self._cluster.nodes) - len(absent_members(self._cluster))
        if needs_quorum and running < majority:
            return f"the quorum is lost or unknown: {running} of {size} nodes are known to be up and connected"
        if needs_quorum and running == majority and running < size:
            return f"the quorum is at risk: {running} of {size} nodes are up and connected, the minimum for a quorum"
        return ""

    @cached_property
    def _differing_identity(self) -> str:
        nodes = self._cluster.nodes
        if len({frozenset(node.operator.value.keys) for node in nodes if isinstance(node.operator, Seen)}) > 1:
            return "operators"
        if len({node.system_account.value for node in nodes if isinstance(node.system_account, Seen)}) > 1:
            return "system accounts"
        preloads = {
            frozenset(
                (entry.account, entry.token.digest if isinstance(entry.token, Token) else entry.token.detail)
                for entry in node.preload.value
            )
            for node in nodes
            if isinstance(node.preload, Seen)
        }
        return "preloaded accounts" if len(preloads) > 1 else ""

    def affected(self, operation: Operation, names: Iterable[str]) -> tuple[StreamKey, ...]:
        """Return the streams that a step on some nodes concerns though it loses nothing.

        One that removes or replaces nodes concerns all streams with a copy there; any other one those that cannot be
        used without these nodes.
        """
        if operation not in {Operation.REMOVE, Operation.REPLACE}:
            return self.last_copies(names)
        gone = {self.peer(name) for name in names}
        return tuple(sorted(key for key, copies in self.copies.items() if copies & gone))

    def _start_losses(self, name: str) -> Iterator[Loss]:
        if name in self.unassigned:
            yield Loss(name, Danger.UNASSIGNED, self.unassigned[name])
        if name in self.store_changes:
            yield Loss(name, Danger.STORE_CHANGE, ())
        if self.renamed.get(name):
            yield Loss(name, Danger.RENAME, self.renamed[name])
        if name in self.emptied and name not in self.empty_majority:
            yield Loss(name, Danger.LAST_COPY, self.emptied[name])
        if name in self.files_gone:
            yield Loss(name, Danger.FILES_GONE, self.files_gone[name])
        contested = tuple(
            StreamKey(vote.stream.account, vote.stream.name)
            for vote in self._votes
            if name == vote.leader or [name] == [copy.node for copy in vote.kept]
        )
        if contested:
            yield Loss(name, Danger.OTHER_HISTORY, contested)
        if name in self.separated:
            yield Loss(name, Danger.SEPARATION, ())

    @cached_property
    def separated(self) -> frozenset[str]:
        """Nodes that leave the cluster at their next start."""
        return frozenset(node.name for node in self._cluster.nodes if separating_settings(self._cluster, node))

    @cached_property
    def assignments(self) -> Mapping[StreamKey, Assignment] | None:
        """Streams that a meta group knows: by its newest state on any disk, and by the servers that answer.

        Nodes of several identities have a meta group each. ``None`` where nothing is known.
        """
        newest: dict[str, MetaStore] = {}
        for node in self._cluster.nodes:
            store = _meta(node)
            if isinstance(store, Seen) and store.value.assignments is not None:
                best = newest.setdefault(store.value.system_account, store.value)
                if store.value.index > best.index:
                    newest[store.value.system_account] = store.value
        if not newest and not self._all_answer and not self._all_begin_anew:
            return None
        found = {
            StreamKey(each.account, each.stream): each for store in newest.values() for each in store.assignments or ()
        }
        return found | self._live_assignments()

    @cached_property
    def _all_answer(self) -> bool:
        return all(isinstance(node.jetstream, Seen) for node in self._cluster.nodes)

    @cached_property
    def _all_begin_anew(self) -> bool:
        """Tell whether no store that was read has a meta group: the next start makes a new one."""
        metas = [_meta(node) for node in self._cluster.nodes]
        return any(isinstance(node.store, Seen) for node in self._cluster.nodes) and all(
            isinstance(meta, Missing) and meta.is_absence for meta in metas
        )

    @cached_property
    def is_complete(self) -> bool:
        """Tell whether every stream of the meta group is known: a disk that is behind the leader does not tell."""
        if self._all_answer:
            return True
        stores = [
            node
            for node in self._cluster.nodes
            if isinstance(meta := _meta(node), Seen) and meta.value.assignments is not None
        ]
        return any(node.is_up or not self._has_leader for node in stores)

    @cached_property
    def _disks_tell(self) -> bool:
        """Tell whether the streams of the meta group were read from the disk of a node that follows its leader."""
        return any(
            isinstance(meta := _meta(node), Seen)
            and meta.value.assignments is not None
            and self._is_answering(node.name)
            for node in self._cluster.nodes
        )

    @cached_property
    def unassigned(self) -> Mapping[str, tuple[StreamKey, ...]]:
        """Streams on the disk of each node that no meta group ever knew: deleted at the next start with a leader."""
        # a key without a name stands for the streams of an account that were not read in time
        keys = {node.name: (key for key in self._unassigned_on(node) if key.name) for node in self._cluster.nodes}
        found = {name: tuple(sorted(each, key=astuple)) for name, each in keys.items()}
        return {name: streams for name, streams in found.items() if streams}

    @cached_property
    def empty_majority(self) -> tuple[str, ...]:
        """Nodes with empty stores that would be a majority, while others hold data and no leader knows it."""
        empty = tuple(node.name for node in self._cluster.nodes if self._is_empty(node))
        if len(empty) < self._cluster.majority or self._has_leader or not self.holders:
            return ()
        return empty

    @cached_property
    def holders(self) -> tuple[str, ...]:
        """Nodes whose stores hold streams that a meta group knows."""
        return tuple(
            node.name
            for node in self._cluster.nodes
            if isinstance(meta := _meta(node), Seen)
            and not meta.value.is_new
            and (meta.value.assignments or held_streams(node))
        )

    @cached_property
    def outvoted(self) -> Mapping[str, tuple[StreamKey, ...]]:
        """Streams of which one node has the only copy, or messages that the leader lacks: a start may delete these."""
        found: dict[str, list[StreamKey]] = {}
        for stream in self._cluster.streams:
            leader = stream.state
            if leader is None or not stream.by_leader:
                only = self._only_copy(stream)
                if only is not None:
                    found.setdefault(only, []).append(StreamKey(stream.account, stream.name))
                continue
            behind = {replica.name for replica in leader.replicas if not replica.current}
            for name, state in self._states(stream) if behind else ():
                if is_other_history(copy_of(leader.leader, leader), copy_of(name, state)):
                    continue  # each has messages that the other lacks
                if name in behind and state.last_sequence > leader.last_sequence and state.messages > leader.messages:
                    found.setdefault(name, []).append(StreamKey(stream.account, stream.name))
        return {name: tuple(sorted(streams)) for name, streams in found.items()}

    @cached_property
    def diverged(self) -> Mapping[str, tuple[StreamKey, ...]]:
        """Replicated streams of which a server has a copy that lost the vote, and will not get the same messages."""
        found: dict[str, list[StreamKey]] = {}
        servers = {node.name: node.peer_name for node in self._cluster.nodes}
        for vote in self._votes:
            for copy in vote.odd:
                found.setdefault(servers[copy.node], []).append(StreamKey(vote.stream.account, vote.stream.name))
        return {name: tuple(streams) for name, streams in found.items()}

    @cached_property
    def _votes(self) -> tuple[Vote, ...]:
        return Copies(self._cluster).votes

    def contents(self, account: str, stream: str) -> Mapping[str, tuple[int, int]]:
        """Return the number of messages and the last sequence of a stream on each server."""
        return {
            name: _content(state)
            for name, states in self._states_by_server.items()
            if (state := states.get(account, {}).get(stream)) is not None
        }

    @cached_property
    def _by_server_name(self) -> Mapping[str, Node]:
        return {node.peer_name: node for node in self._cluster.nodes}

    def _only_copy(self, stream: Stream) -> str | None:
        """Return the one node with a copy of a replicated stream that has no leader, while all its nodes are up."""
        is_new = stream.state is None or self._cluster.observed_at - stream.state.created_at < _YOUNG
        if is_new or stream.leaders or not stream.config.is_file or stream.config.num_replicas == 1:
            return None
        key = StreamKey(stream.account, stream.name)
        if not self._has_leader or not all(map(_tells_streams, self._cluster.nodes)):
            return None
        holders = [name for name, held in self._held.items() if key in held]
        return holders[0] if len(holders) == 1 else None

    @cached_property
    def _held(self) -> Mapping[str, frozenset[StreamKey]]:
        return {node.name: held_streams(node) for node in self._cluster.nodes}

    @cached_property
    def store_changes(self) -> Mapping[str, tuple[str, str]]:
        """Nodes that will start with another store than the one with their streams: (in use, configured)."""
        found = {node.name: store_change(node) for node in self._cluster.nodes}
        return {name: change for name, change in found.items() if change is not None}

    @cached_property
    def unused(self) -> Mapping[str, tuple[UnusedStore, tuple[StreamKey, ...]]]:
        """Stores that no server uses, with the streams that are nowhere else, or hold fewer messages there."""
        found: dict[str, tuple[UnusedStore, tuple[StreamKey, ...]]] = {}
        stores = {
            node.name: (*_unused_stores(node), *self._configured_and_unused(node)) for node in self._cluster.nodes
        }
        if not any(stores.values()):
            return found
        last = {
            StreamKey(stream.account, stream.name): stream.state.last_sequence
            for stream in self._cluster.streams
            if stream.state is not None
        }
        held = {key for node in self._cluster.nodes for key in held_streams(node)} | last.keys()
        for node in self._cluster.nodes:
            for store in stores[node.name]:
                lost = tuple(
                    sorted(
                        key
                        for each in store.streams
                        if (key := StreamKey(each.account, each.stream)) not in held
                        or each.last_sequence > last.get(key, each.last_sequence)
                    )
                )
                if lost and len(lost) > len(found.get(node.name, (store, ()))[1]):
                    found[node.name] = store, lost
        return found

    def _configured_and_unused(self, node: Node) -> Iterator[UnusedStore]:
        """Yield the store of nats.config where the running server uses another directory."""
        if isinstance(node.store, Seen) and is_elsewhere(node):
            streams = sorted(key for key in _directories(node) if not self._is_unknown_account(key.account))
            yield UnusedStore(node.store.value.path, tuple(Position(key.account, key.name, -1, 0.0) for key in streams))

    @cached_property
    def renamed(self) -> Mapping[str, tuple[StreamKey, ...]]:
        """Nodes whose server starts under another name, with the streams that have no whole copy elsewhere."""
        renamed = {node.name for node in self._cluster.nodes if _is_renamed(node)}
        last = self.last_copies(renamed) if renamed else ()
        elsewhere = {name: self._held_by_namesake(name) for name in sorted(renamed)}
        found = {
            name: tuple(key for key in last if self.peer(name) in self.copies[key] and key not in held)
            for name, held in elsewhere.items()
        }
        # a node that is known by its address alone may be any peer
        is_certain = all(isinstance(node.server_name, Seen) for node in self._cluster.nodes)
        for node in self._cluster.nodes if is_certain else ():
            if not node.is_up and node.name not in renamed:
                strange = self._held_for_another(node)
                if strange:
                    found[node.name] = strange
        return {name: streams for name, streams in found.items() if streams}

    def _held_by_namesake(self, name: str) -> frozenset[StreamKey]:
        """Return the streams on the disks of other nodes whose server runs under the same name."""
        others = (node for node in self._cluster.nodes if node.name != name and self.peer(node.name) == self.peer(name))
        return frozenset(key for node in others if not _is_renamed(node) for key in held_streams(node))

    def _held_for_another(self, node: Node) -> tuple[StreamKey, ...]:
        """Return the streams on a disk that are assigned to peers which no node is: the node had such a name."""
        held = held_streams(node)
        return tuple(
            sorted(
                key
                for key, each in (self.assignments or {}).items()
                if key in held and each.peers and not any(peer in self._peers for peer in each.peers)
            )
        )

    @cached_property
    def files_gone(self) -> Mapping[str, tuple[StreamKey, ...]]:
        """Streams that a running server leads and whose directory is gone: their next leader may have no messages."""
        found: dict[str, tuple[StreamKey, ...]] = {}
        for node in self._cluster.nodes:
            if not isinstance(node.jetstream, Seen) or not isinstance(node.stream_directories, Seen):
                continue
            if store_change(node) is not None:
                continue  # the directories are those of another store
            name = node.peer_name
            there = {StreamKey(each.account, each.name) for each in node.stream_directories.value}
            gone = tuple(
                sorted(
                    key
                    for each in node.jetstream.value.streams
                    if each.config.is_file
                    and each.leader == name
                    and self._cluster.observed_at - each.created_at > _YOUNG
                    and (key := StreamKey(each.account, each.config.name)) not in there
                )
            )
            if gone:
                found[node.name] = gone
        return found

    @cached_property
    def is_whole(self) -> bool:
        """Tell whether every node runs, under its name, and every peer is one of them: no copy is out of reach."""
        quorum = quorum_of(self._cluster)
        return (
            self._all_answer
            # for a moment after an election no server names the peers: a removed one is known by the number alone
            and quorum.size <= len(quorum.members)
            and not quorum.removed
            and not any(node.is_down or _is_renamed(node) or _is_no_peer(node) for node in self._cluster.nodes)
        )

    @cached_property
    def emptied(self) -> Mapping[str, tuple[StreamKey, ...]]:
        """Nodes that are down and lost their disk, with the streams that were there alone: they come back empty."""
        found: dict[str, list[StreamKey]] = {}
        for key, each in (self.assignments or {}).items():
            nodes = [self._peers[peer] for peer in each.peers if peer in self._peers]
            if key in self.copies and not self.copies[key] and nodes and all(node.is_down for node in nodes):
                for node in nodes:
                    found.setdefault(node.name, []).append(key)
        return {name: tuple(sorted(streams)) for name, streams in found.items()}

    def is_restarting(self, name: str, seconds: float) -> bool:
        """Tell whether a node that is down went down a moment ago, and its disk still has what it had.

        The meta leader says since when it has not heard the node, and the node's log when it ended.
        """
        node = self._cluster.node(name)
        if node is None or not isinstance(node.stream_directories, Seen) or not held_streams(node):
            return False
        ended = max((log.last_at or 0.0 for log in node.log.value), default=0.0) if isinstance(node.log, Seen) else 0.0
        if ended:
            return self._cluster.observed_at - ended < seconds
        unreachable = [
            replica.active
            for other in self._cluster.nodes
            if isinstance(other.jetstream, Seen)
            and (meta := other.jetstream.value.meta)
            and meta.leader == other.peer_name
            for replica in meta.replicas
            if self.peer(name) in {replica.peer, peer_id(replica.name)}
        ]
        return max(unreachable, default=0.0) < seconds

    def last_copies(self, names: Iterable[str]) -> tuple[StreamKey, ...]:
        """Return the streams on disk whose whole copies are all on these nodes; names of nodes or peer ids."""
        gone = {self.peer(name) for name in names}
        return tuple(sorted(key for key, copies in self.copies.items() if copies and copies <= gone))

    def unavailable_without(self, names: Iterable[str]) -> tuple[StreamKey, ...]:
        """Return the streams, mirrors included, that have no majority of their replicas while these nodes are down."""
        gone = {self.peer(name) for name in names}
        return tuple(
            sorted(
                key
                for key, each in (self.assignments or {}).items()
                if each.peers and 2 * len(gone.intersection(each.peers)) >= len(each.peers)
            )
        )

    @cached_property
    def copies(self) -> Mapping[StreamKey, frozenset[str]]:
        """Peers that hold a whole copy of each stream on disk.

        Those are left out that are known to lack it, to be behind, or to miss messages. Mirrors are not in it: they are
        filled again from their origin.
        """
        lacking = {peer: held_streams(node) for peer, node in self._peers.items() if _tells_streams(node)}
        partial = self._partial_copies
        found = {
            key: _peer_set(
                frozenset(
                    peer
                    for peer in each.peers
                    if (peer not in lacking or key in lacking[peer]) and peer not in partial.get(key, ())
                )
            )
            for key, each in (self.assignments or {}).items()
            if each.storage == "file" and not each.is_mirror
        }
        for stream in self._cluster.streams:
            # of a stream of one replica no server names the peers
            key = StreamKey(stream.account, stream.name)
            if key not in found and stream.config.is_file and stream.config.mirror is None and stream.listed_by:
                found[key] = _peer_set(frozenset(map(self.peer, stream.listed_by)))
        for name, streams in self.unassigned.items():
            peer = frozenset((self.peer(name),))
            for key in streams:
                found[key] = _peer_set(found.get(key, frozenset()) | peer)
        return found

    @cached_property
    def _partial_copies(self) -> Mapping[StreamKey, frozenset[str]]:
        """Peers whose copy of a stream misses messages: by the leader's word, by their number, or by the disks."""
        found: dict[StreamKey, frozenset[str]] = {}
        for stream in self._cluster.streams:
            leader = stream.state
            if leader is None or not stream.by_leader:
                continue
            key = StreamKey(stream.account, stream.name)
            behind = {replica.peer or peer_id(replica.name) for replica in leader.replicas if not replica.current}
            # messages only grow with the sequence, unless some expire or are taken
            settings = dict(stream.config.settings)
            is_kept = settings.get("max_age", "0") == "0" and settings.get("retention") in {None, '"limits"', "limits"}
            for name, state in self._states(stream) if is_kept else ():
                missed = leader.last_sequence - state.last_sequence
                if missed >= 0 and state.messages + missed < leader.messages:
                    behind.add(peer_id(name))
            if behind:
                found[key] = _peer_set(frozenset(behind))
        for key, held in self._positions().items():
            if key not in found and not self._has_leader:
                newest = max(held.values())
                found[key] = frozenset(peer for peer, last in held.items() if last < newest)
        return found

    def _positions(self) -> Mapping[StreamKey, Mapping[str, int]]:
        found: dict[StreamKey, dict[str, int]] = {}
        for peer, node in self._peers.items():
            for each in node.store.value.positions if isinstance(node.store, Seen) else ():
                found.setdefault(StreamKey(each.account, each.stream), {})[peer] = each.last_sequence
        return found

    def _states(self, stream: Stream) -> Iterator[tuple[str, StreamState]]:
        """Yield the state of a stream by each server that is not its leader, with that server's name."""
        for name, states in self._states_by_server.items():
            state = states.get(stream.account, {}).get(stream.name)
            if state is not None and stream.state is not None and name != stream.state.leader:
                yield name, state

    @cached_property
    def _states_by_server(self) -> Mapping[str, Mapping[str, Mapping[str, StreamState]]]:
        """The states by server, account and name: a key for each stream would take as much memory as its state."""
        found: dict[str, dict[str, dict[str, StreamState]]] = {}
        for node in self._cluster.nodes:
            if isinstance(node.jetstream, Seen):
                by_account = found[node.peer_name] = {}
                for each in node.jetstream.value.streams:
                    by_account.setdefault(each.account, {})[each.config.name] = each
        return found

    @cached_property
    def _peers(self) -> Mapping[str, Node]:
        return {self.peer(node.name): node for node in self._cluster.nodes}

    @cached_property
    def node_names(self) -> frozenset[str]:
        """The names of the nodes: what is asked about can be a peer id as well."""
        return frozenset(node.name for node in self._cluster.nodes)

    def peer_name(self, peer: str) -> str:
        """Return the server name of a peer, as a meta leader knows it or as the other names suggest, else its id."""
        replicas = (
            replica
            for node in self._cluster.nodes
            if isinstance(node.jetstream, Seen) and node.jetstream.value.meta is not None
            for replica in node.jetstream.value.meta.replicas
            if replica.has_name and peer in {replica.peer, peer_id(replica.name)}
        )
        told = next(replicas, None)
        return told.name if told is not None else name_of_peer(peer, self._by_server_name) or peer

    def peer(self, name: str) -> str:
        """Return the peer id of a node; a name that is not a node's or a former peer's counts as an id."""
        node = self._cluster.node(name)
        if node is not None:
            return peer_id(node.peer_name)
        # a server that restarted without its peers knows their ids alone
        metas = (meta.value for each in self._cluster.nodes if isinstance(meta := _meta(each), Seen))
        return peer_id(name) if any(peer_id(name) in meta.peers for meta in metas) else name

    def _is_answering(self, name: str) -> bool:
        node = self._cluster.node(name)
        return node is not None and isinstance(node.jetstream, Seen)

    @cached_property
    def _has_leader(self) -> bool:
        """Tell whether a leader is followed: one whose peers are gone stays the leader for some seconds."""
        quorum = quorum_of(self._cluster)
        up = [node for node in self._cluster.nodes if node.name in quorum.members and not node.is_down]
        metas = (node.jetstream.value.meta for node in self._cluster.nodes if isinstance(node.jetstream, Seen))
        # only the meta leader lists the streams of an account
        is_listed = any(
            state.replicas
            for each in self._cluster.listings
            if isinstance(each.streams, Seen)
            for state in each.streams.value
        )
        return len(up) >= quorum.needed and (is_listed or any(meta is not None and meta.leader for meta in metas))

    def _live_assignments(self) -> dict[StreamKey, Assignment]:
        found: dict[StreamKey, Assignment] = {}
        for stream in self._cluster.streams:
            state = stream.state
            if state is None or not state.raft_group:
                continue
            names = (state.leader, *(replica.name for replica in state.replicas if replica.has_name))
            peers = {*map(peer_id, filter(None, names)), *(replica.peer for replica in state.replicas if replica.peer)}
            if not stream.by_leader:
                peers |= set(map(self.peer, stream.listed_by))  # a server leaves itself out
            found[StreamKey(stream.account, stream.name)] = Assignment(
                stream.account,
                stream.name,
                stream.config.num_replicas,
                stream.config.storage,
                tuple(sorted(peers)),
                is_mirror=stream.config.mirror is not None,
            )
        return found

    def _unassigned_on(self, node: Node) -> Iterator[StreamKey]:
        if not will_be_clustered(node, self._cluster):
            return
        is_settled = self._is_settled(node) and node.name not in self._new_meta_groups
        served = [each for each in node.jetstream.get().streams if not each.raft_group] if is_settled else []
        unloaded = self._unloaded_on(node) if is_settled else frozenset()
        if is_settled and not served and not unloaded:
            return  # nearly always
        known = self.assignments
        meta = _meta(node)
        if known is None:
            return  # the state of the meta group cannot be read: unknown, not a loss
        if node.name in self._new_meta_groups:
            yield from held_streams(node)
            return
        if is_settled:
            # a server names no Raft group for a stream of one replica, whether it is assigned or not: the disks tell
            keys = (
                StreamKey(each.account, each.config.name)
                for each in served
                if each.config.is_file and (each.config.num_replicas > 1 or self._disks_tell)
            )
            yield from (key for key in keys if key not in known)
            yield from (key for key in unloaded if key not in known and not self._is_unknown_account(key.account))
            return
        before: set[StreamKey] = set()
        if isinstance(meta, Seen):
            if meta.value.assignments is None and meta.value.is_new:
                pass
            elif meta.value.assignments is None and not self.is_complete:
                return
            # what this node knew and the newest state does not was deleted on purpose while the node was down
            before = {StreamKey(each.account, each.stream) for each in meta.value.assignments or ()}
        elif not meta.is_absence:
            return
        yield from (
            key
            for key in held_streams(node)
            if key not in known and key not in before and not self._is_unknown_account(key.account)
        )

    def _unloaded_on(self, node: Node) -> frozenset[StreamKey]:
        """Return the streams on a disk whose account has none on any server: one that became known after the start.

        The server loads them at its next start. Of other accounts a stream may have been deleted a moment ago.
        """
        if not self._disks_tell:
            return frozenset()
        return frozenset(key for key in held_streams(node) if key.account not in self._served_accounts)

    @cached_property
    def _served_accounts(self) -> frozenset[str]:
        return frozenset(
            each.account
            for node in self._cluster.nodes
            if isinstance(node.jetstream, Seen)
            for each in node.jetstream.value.streams
        )

    def _is_unknown_account(self, account: str) -> bool:
        """Tell whether no node has the JWT of an account: a server neither loads nor deletes its streams."""
        known = self._known_accounts
        return known is not None and account not in known and _ACCOUNT_KEY.fullmatch(account) is not None

    @cached_property
    def _known_accounts(self) -> frozenset[str] | None:
        """Accounts that any node knows; ``None`` where this cannot be said of every node whose files were read."""
        found: set[str] = set()
        for node in self._cluster.nodes:
            if node.directory is None and isinstance(node.accounts, Missing):
                continue
            if isinstance(node.accounts, Missing) or not node.accounts.value:
                return None
            found |= node.accounts.value
            if isinstance(node.system_account, Seen):
                found.add(node.system_account.value)
            if isinstance(node.preload, Seen):
                found.update(each.account for each in node.preload.value)
        return frozenset(found)

    @cached_property
    def _new_meta_groups(self) -> frozenset[str]:
        """Running nodes whose nats.config names another system account: a majority of them starts a new meta group."""
        found = frozenset(node.name for node in self._cluster.nodes if _changes_system_account(node))
        return found if len(found) >= self._cluster.majority else frozenset()

    def _is_settled(self, node: Node) -> bool:
        """Tell whether a server follows the meta leader: while it recovers, no stream has its group yet."""
        return (
            isinstance(node.jetstream, Seen)
            and node.jetstream.value.meta is not None
            and bool(node.jetstream.value.meta.leader)
            and isinstance(node.health, Seen)
            and node.health.value.ok
        )

    def _is_empty(self, node: Node) -> bool:
        """Tell whether a node will start, or has started, with a store that knows no stream."""
        if not will_be_clustered(node, self._cluster):
            return False
        meta = _meta(node)
        is_new = meta.is_absence if isinstance(meta, Missing) else meta.value.is_new
        return is_new and not held_streams(node)

    def _unknown_majority(self, starting: Iterable[str]) -> Iterator[tuple[str, Missing]]:
        """Yield the nodes whose stores may be empty, where these could outvote the others."""
        stores = {node.name: _meta(node) for node in self._cluster.nodes}
        unknown = {
            name: meta
            for name, meta in stores.items()
            if isinstance(meta, Missing) and not meta.is_absence and not self._is_answering(name)
        }
        empty = sum(isinstance(meta, Missing) and meta.is_absence for meta in stores.values())
        if empty + len(unknown) >= self._cluster.majority:
            yield from ((name, unknown[name]) for name in starting if name in unknown)

    def _held_by(self, names: Iterable[str]) -> tuple[StreamKey, ...]:
        nodes = filter(None, map(self._cluster.node, names))
        return tuple(sorted({key for node in nodes for key in held_streams(node)}))


def held_streams(node: Node) -> frozenset[StreamKey]:
    """Return the streams on the disk of a node: by their directories, else by its server.

    Where nats.config names another store than the one that its server uses, the directories are not its own.
    """
    if isinstance(node.stream_directories, Seen) and store_change(node) is None and not is_elsewhere(node):
        return _directories(node)
    if isinstance(node.jetstream, Seen):
        return frozenset(
            StreamKey(each.account, each.config.name) for each in node.jetstream.value.streams if each.config.is_file
        )
    return frozenset()


@lru_cache(maxsize=256)
def _peer_set(peers: frozenset[str]) -> frozenset[str]:
    """Return the same object for equal sets: thousands of streams are on the same few."""
    return peers


def _content(state: StreamState) -> tuple[int, int]:
    return state.messages, state.last_sequence


def _directories(node: Node) -> frozenset[StreamKey]:
    directories = node.stream_directories.value if isinstance(node.stream_directories, Seen) else ()
    return frozenset(StreamKey(each.account, each.name) for each in directories if not each.is_empty)


def _unused_stores(node: Node) -> tuple[UnusedStore, ...]:
    return node.store.value.unused if isinstance(node.store, Seen) else ()


def is_elsewhere(node: Node) -> bool:
    """Tell whether a running server has none of the streams that the store of its nats.config holds.

    A server loads at its start whatever its store holds of accounts that it knows. So it started with another
    directory: a relative path counts from where the server works, and a volume may have been replaced.
    """
    if not isinstance(node.jetstream, Seen) or not isinstance(node.accounts, Seen) or node.jetstream.lacking:
        return False
    if not node.jetstream.value.enabled or not isinstance(node.health, Seen) or not node.health.value.ok:
        return False
    loaded = {key for key in _directories(node) if key.account in node.accounts.value}
    served = {StreamKey(each.account, each.config.name) for each in node.jetstream.value.streams}
    return len(loaded) >= _SEVERAL and not loaded & served


def _tells_streams(node: Node) -> bool:
    """Tell whether it is known which streams a node has on its disk.

    A directory without a store may be a copy of the configuration alone, unless the node is known to be down.
    """
    directories = node.stream_directories
    return isinstance(directories, Seen) or (directories.is_absence and node.is_down)


def will_be_clustered(node: Node, cluster: Cluster) -> bool:
    """Tell whether the next start of a node makes it a member of a meta group: by its nats.config, else as it runs."""
    if isinstance(node.nats_config, Seen) and node.nats_config.value.lacking("cluster.routes") is None:
        block = node.nats_config.value.cluster
        return block is not None and bool(block.routes)
    if isinstance(node.jetstream, Seen):
        return node.jetstream.value.meta is not None
    return cluster.size >= _CLUSTERED


def store_change(node: Node) -> tuple[str, str] | None:
    """Return the store that a running server uses and the one that its nats.config names, where they differ.

    Where no server answers it is the store with streams beside an empty one. A relative path, on either side, is
    compared by its end: the server's working directory is unknown.
    """
    if not isinstance(node.nats_config, Seen):
        return None
    if not isinstance(node.jetstream, Seen):
        return None if node.is_up else _stopped_change(node)
    used = node.jetstream.value.store_dir
    block = node.nats_config.value.jetstream
    if not used or block is None or block.store_dir is None:
        return None
    # the server appends its own folder (jetstream.go, EnableJetStream)
    configured = f"{block.store_dir.value.rstrip('/')}/jetstream"
    is_same = _normal(used) == _normal(configured)
    if not configured.startswith("/"):
        is_same = f"/{_normal(used)}".endswith(f"/{_normal(configured)}")
    elif not used.startswith("/"):
        is_same = f"/{_normal(configured)}".endswith(f"/{_normal(used)}")
    return _replaced(node, used) if is_same else (used, configured)


def _replaced(node: Node, used: str) -> tuple[str, str] | None:
    """Tell whether another directory took the place of the one that a running server uses: by a link or a mount."""
    if isinstance(node.store, Missing) or isinstance(node.stream_directories, Missing) or node.stream_directories.value:
        return None
    served = {(each.account, each.config.name) for each in node.jetstream.get().streams if each.config.is_file}
    if len(served) < _SEVERAL or node.store.value.accounts:
        return None
    former = [
        each.path for each in node.store.value.unused if served & {(it.account, it.stream) for it in each.streams}
    ]
    return (former[0] if former else used, used)


def _stopped_change(node: Node) -> tuple[str, str] | None:
    if isinstance(node.store, Missing) or not node.store.value.unused:
        return None
    directories = node.stream_directories
    is_empty = not directories.value if isinstance(directories, Seen) else directories.is_absence
    largest = max(node.store.value.unused, key=lambda each: len(each.streams))
    return (largest.path, node.store.value.path) if is_empty else None


def _is_no_peer(node: Node) -> bool:
    """Tell whether the state of the meta group on the disk of a node does not know its server."""
    meta = node.store.value.meta if isinstance(node.store, Seen) else None
    return isinstance(meta, Seen) and bool(meta.value.peers) and peer_id(node.peer_name) not in meta.value.peers


def _is_renamed(node: Node) -> bool:
    """Tell whether a running server gets another name at its next start."""
    if not isinstance(node.server, Seen) or not isinstance(node.nats_config, Seen):
        return False
    configured = node.nats_config.value.server_name
    running = node.server.value.server_name
    if configured is None and node.nats_config.value.lacking("server_name") is not None:
        return False
    if configured is None:
        # without a name it is called by its id, which is a new one at each start
        return running == node.server.value.server_id
    return bool(running) and configured.value != running


def former_system_account(node: Node) -> str | None:
    """Return the account whose meta group a node was in, where its next start begins a new one."""
    if _changes_system_account(node):
        return node.server.get().system_account
    return node.store.value.former_system_account if isinstance(node.store, Seen) else None


def _changes_system_account(node: Node) -> bool:
    if not isinstance(node.server, Seen) or not isinstance(node.nats_config, Seen) or isinstance(node.store, Missing):
        return False
    configured = configured_system_account(node.nats_config.value)
    running = node.server.value.system_account
    return bool(running and configured) and configured != running and configured not in node.store.value.accounts


def _normal(path: str) -> str:
    parts: list[str] = []
    for part in path.split("/"):
        if part == "..":
            del parts[-1:]
        elif part not in {"", "."}:
            parts.append(part)
    return "/".join(parts)


def _meta(node: Node) -> Seen[MetaStore] | Missing:
    if isinstance(node.store, Missing):
        return node.store
    return node.store.value.meta
