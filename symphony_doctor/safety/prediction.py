"""The effect of each node's next start, restart or removal on the data. A pure function of the ``Cluster``.

Checks, remedies and repairs consult it before they recommend or apply a step. It models this server behavior:

- 30 s after a start with a leader a server deletes every stream that the meta group does not know
  (jetstream_cluster.go, checkForOrphans).
- The meta group lives in the directory of the system account. Without it a server starts a new, empty meta group.
- Servers with empty stores count toward the quorum. A majority of them elects a leader that knows no stream.
- A replica is bound to the name of its server (events.go, getHash). A renamed server deletes its copies.
- The leader of a stream decides. A copy that is cut off or empty can become the leader (raft.go, campaign).
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from enum import StrEnum
from functools import cached_property

from msgspec import Struct

from symphony_doctor.model.cluster import Cluster, Node
from symphony_doctor.model.command import Operation
from symphony_doctor.model.evidence import Missing, Reason, Seen
from symphony_doctor.model.identity import Token
from symphony_doctor.model.jetstream import Position, StreamState, UnusedStore, unlisted_accounts
from symphony_doctor.model.lookup import items_of, leader_views
from symphony_doctor.model.quorum import absent_members, quorum_of
from symphony_doctor.model.raft import peer_id
from symphony_doctor.model.words import join_names
from symphony_doctor.safety.next_start import separating_settings
from symphony_doctor.safety.node_store import (
    NEW_STREAM_SECONDS,
    StreamKey,
    awaits_copy,
    has_vanished_store,
    held_by,
    held_streams,
    is_missing_from_peers,
    is_renamed,
    meta_store,
    runs_with_other_store,
    stopped_beside_vanished,
    store_change,
    stream_directories,
    unused_stores,
    will_be_clustered,
)
from symphony_doctor.safety.second_copies import deleted_at_next_start
from symphony_doctor.safety.whole_copies import WholeCopies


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
    STORE_GONE = "store gone"
    """the store of the running server has vanished: it starts empty, and votes like a node with data"""
    RENAME = "other name"
    """the server starts under another name, and deletes its copies"""
    FILES_GONE = "files gone"
    """the server leads streams whose files are gone; after the start, an empty copy may become the leader"""
    OTHER_HISTORY = "other messages"
    """the server leads diverged streams, or has their only complete copy; after the start, another copy may lead"""
    SEPARATION = "other cluster"
    """the server starts with settings that separate it from the cluster; that alone loses no stream"""
    SECOND_COPY = "second copy"
    """the server has accepted writes under the name of another, and deletes them when it starts under its own"""
    UNFINISHED_COPY = "unfinished copy"
    """the node waits for its copy of a store; with an empty or older one, it can outvote the data or drop messages"""
    OTHER_IDENTITY = "other identity"
    """the files have another identity than the data, so that the node would no longer serve that data"""
    LOCKOUT = "untrusted accounts"
    """the operator JWT in nats.config lacks a key with which the running server accepts accounts"""


class PredictedLoss(Struct, frozen=True):
    """Streams that a step on ``node`` destroys or makes unreachable, and why."""

    node: str
    danger: Danger
    streams: tuple[StreamKey, ...]


class PossibleLoss(Struct, frozen=True):
    """A loss on ``node`` that cannot be excluded, with the evidence that is ``missing``."""

    node: str
    missing: Missing


class Forecast(Struct, frozen=True):
    """The predicted ``losses`` of a step. ``unknown`` is the evidence that is missing to exclude further ones.

    Use ``risks``, which includes both. Empty ``losses`` prove nothing unless ``unknown`` is empty too.
    """

    losses: tuple[PredictedLoss, ...] = ()
    unknown: tuple[tuple[str, Missing], ...] = ()

    @property
    def risks(self) -> tuple[PredictedLoss | PossibleLoss, ...]:
        """Return the known losses, then those that cannot be excluded."""
        possible_losses = [PossibleLoss(node, missing) for node, missing in self.unknown]
        return (*self.losses, *possible_losses)

    @property
    def is_safe(self) -> bool:
        """Tell whether it is known that the step destroys nothing."""
        return not self.risks


class Prediction(WholeCopies):
    """A prediction of how steps affect the data of a cluster. Each value is computed on first use."""

    def __init__(self, cluster: Cluster) -> None:
        super().__init__(cluster)
        self._forecasts: dict[tuple[Operation, tuple[str, ...]], Forecast] = {}
        """a cache of the predicted losses, by the operation and the names or peer ids of its nodes"""

    def forecast(self, operation: Operation, nodes: Iterable[str]) -> Forecast:
        """Return the losses that an operation on some nodes would cause. ``nodes`` are names or peer ids."""
        # cached: thousands of findings can have the same step, and a forecast reads all streams
        step = (operation, tuple(dict.fromkeys(nodes)))
        if step not in self._forecasts:
            self._forecasts[step] = self._forecast(*step)
        return self._forecasts[step]

    def _forecast(self, operation: Operation, names: tuple[str, ...]) -> Forecast:
        """Compute the losses of an operation on some nodes, without the cache. A stop destroys nothing on disk.

        Each start or restart has the dangers of its own node. A start without a meta leader has one more danger: nodes
        with empty stores can form a majority, and outvote the nodes that have the data.
        """
        if operation in {Operation.REMOVE, Operation.REPLACE}:
            return self._removal_forecast(names)
        if operation not in {Operation.START, Operation.RESTART}:
            return Forecast((), ())
        losses, unknown = self._dangers_of_own_starts(names)
        if operation is Operation.START and not self._has_meta_leader:
            losses.extend(self._empty_majority_losses(names))
            unknown.extend(self._unknown_majority(names))
        return Forecast(tuple(losses), tuple(unknown))

    def _dangers_of_own_starts(self, names: tuple[str, ...]) -> tuple[list[PredictedLoss], list[tuple[str, Missing]]]:
        """Return what the named nodes lose at their next start because of their own files and settings.

        The second list has each node that may lose more, with the evidence that is missing to rule that out.
        """
        losses: list[PredictedLoss] = []
        unknown: list[tuple[str, Missing]] = []
        for name in names:
            losses.extend(self._start_losses(name))
            second_copies = self._second_copies(name)
            if isinstance(second_copies, Missing):
                unknown.append((name, second_copies))
            elif second_copies:
                losses.append(PredictedLoss(name, Danger.SECOND_COPY, second_copies))
        return losses, unknown

    def _empty_majority_losses(self, starting: Iterable[str]) -> Iterator[PredictedLoss]:
        """Yield the loss of all streams for each starting node that belongs to a majority with empty stores."""
        for name in starting:
            if name in self.empty_majority:
                streams = held_by(self._cluster, *self.holders)
                yield PredictedLoss(name, Danger.EMPTY_MAJORITY, tuple(sorted(streams)))

    def _removal_forecast(self, names: tuple[str, ...]) -> Forecast:
        """Return for each named node the streams that lose their last complete copy if all these nodes are removed.

        If not all assignments are known, each of the nodes that does not report its streams is a possible loss too.
        """
        lost_streams = self.last_copies(names)
        losses = []
        for name in names:
            streams_on_node = tuple(key for key in lost_streams if self.peer(name) in self.copies[key])
            if streams_on_node:
                losses.append(PredictedLoss(name, Danger.LAST_COPY, streams_on_node))
        unknown = []
        if not self.is_complete:
            for name in names:
                if not self._reports_streams(name):
                    missing = Missing.of(Reason.UNKNOWN, detail=f"whether {name} has the only copy of a stream")
                    unknown.append((name, missing))
        return Forecast(tuple(losses), tuple(unknown))

    def refusal(self, *, needs_quorum: bool, repairs_identity: bool = False) -> str:
        """Return the reason why a change would now fail or reach only some nodes; an empty string if none.

        Differing operators, system accounts or preloads block any change but one that ``repairs_identity``. Set
        ``needs_quorum`` for a change of streams or peers: it needs all nodes, or more than a bare majority.
        """
        if not repairs_identity and self.identity.foreign_files:
            nodes = join_names(self.identity.foreign_files)
            return f"the files of {nodes} have another identity than the data. Restore these files first"
        if not repairs_identity and self._differing_identity:
            return f"{self._differing_identity} differ between the nodes. Repair the identity first"
        return self._why_quorum_is_unsafe() if needs_quorum else ""

    obstacle = refusal  # its name up to version 19 of the API

    def _why_quorum_is_unsafe(self) -> str:
        """Return a reason if the quorum is lost, or if nodes are missing and one more failure would lose it."""
        size = self._cluster.size
        majority = self._cluster.majority
        nodes_up = [node for node in self._cluster.nodes if node.is_up]
        # absent members are up, but not active in the meta group
        connected = len(nodes_up) - len(absent_members(self._cluster))
        if connected < majority:
            return f"the quorum is lost or unknown: {connected} of {size} nodes are known to be up and connected"
        if connected == majority and connected < size:
            return f"the quorum is at risk: {connected} of {size} nodes are up and connected, the minimum for a quorum"
        return ""

    @cached_property
    def _differing_identity(self) -> str:
        """The first part of the identity that differs between the nodes, as a plural noun; empty if none does."""
        nodes = self._cluster.nodes
        operators = {frozenset(node.operator.value.keys) for node in nodes if isinstance(node.operator, Seen)}
        if len(operators) > 1:
            return "operators"
        system_accounts = {node.system_account.value for node in nodes if isinstance(node.system_account, Seen)}
        if len(system_accounts) > 1:
            return "system accounts"
        preloads = {_preloaded_jwts(node) for node in nodes if isinstance(node.preload, Seen)}
        if len(preloads) > 1:
            return "preloaded accounts"
        return ""

    def affected(self, operation: Operation, names: Iterable[str]) -> tuple[StreamKey, ...]:
        """Return the streams that a step on some nodes affects, even if it loses no data.

        A removal or a replacement affects all streams with a complete replica on these nodes. Any other step affects
        the streams that have no complete replica elsewhere.

        If the store of any node has vanished, the complete replicas are not reliably known. Any other step then affects
        the streams that have no quorum without these nodes.
        """
        if operation in {Operation.REMOVE, Operation.REPLACE}:
            removed_peers = {self.peer(name) for name in names}
            return tuple(sorted(key for key, peers in self.copies.items() if peers & removed_peers))
        if any(has_vanished_store(node) for node in self._cluster.nodes):
            # with a vanished store, the complete copies of a busy stream vary between samples; the assignments do not
            return self.unavailable_without(names)
        return self.last_copies(names)

    def _second_copies(self, name: str) -> tuple[StreamKey, ...] | Missing:
        """Return the copies that the named node has made under another node's name, and deletes at its next start."""
        node = self._cluster.node(name)
        return () if node is None else deleted_at_next_start(self._cluster, node, self.assignments)

    def _start_losses(self, name: str) -> Iterator[PredictedLoss]:
        """Yield a loss for each danger of the next start of the named node, except second copies.

        The dangers, in order: the node's own files, streams that are not assigned to it, a change of its store, a new
        server name, a lost disk, a store or stream files that are gone while it runs, diverged replicas that could take
        over, and settings with which it leaves the cluster.

        A loss that concerns the whole node lists no streams. If the whole store is gone, the streams whose files are
        missing are not reported separately.
        """
        node = self._cluster.node(name)
        if node is not None:
            yield from self._losses_from_files(node)
        if unassigned := self._unassigned_at_start(name):
            yield PredictedLoss(name, Danger.UNASSIGNED, unassigned)
        if name in self.store_changes:
            yield PredictedLoss(name, Danger.STORE_CHANGE, ())
        if self.renamed.get(name):
            yield PredictedLoss(name, Danger.RENAME, self.renamed[name])
        if self._has_lost_only_replicas(name):
            yield PredictedLoss(name, Danger.LAST_COPY, self.emptied[name])
        yield from self._losses_from_vanished_files(name, node)
        if contested := self._contested_streams(name):
            yield PredictedLoss(name, Danger.OTHER_HISTORY, contested)
        if name in self.separated:
            yield PredictedLoss(name, Danger.SEPARATION, ())

    def _has_lost_only_replicas(self, name: str) -> bool:
        """Tell whether a node has lost a disk that had the only replicas of some streams.

        Return false if the empty nodes are a majority: all streams are in danger then, which is reported separately.
        """
        return name in self.emptied and name not in self.empty_majority

    def _losses_from_vanished_files(self, name: str, node: Node | None) -> Iterator[PredictedLoss]:
        """Yield a loss if a node's whole store has vanished, or else if the files of streams that it leads have."""
        if self._is_store_gone(name, node):
            yield PredictedLoss(name, Danger.STORE_GONE, ())
        elif name in self.files_gone:
            yield PredictedLoss(name, Danger.FILES_GONE, self.files_gone[name])

    def _is_store_gone(self, name: str, node: Node | None) -> bool:
        """Tell whether the store of a running node has vanished, or an interrupted repair of that left it stopped."""
        has_vanished = node is not None and has_vanished_store(node)
        return has_vanished or name in stopped_beside_vanished(self._cluster)

    def _losses_from_files(self, node: Node) -> Iterator[PredictedLoss]:
        """Yield a loss if a node would start with half a store, or would refuse the owners of its streams."""
        if awaits_copy(node):
            yield PredictedLoss(node.name, Danger.UNFINISHED_COPY, ())
        if node.name in self.identity.foreign_files:
            yield PredictedLoss(node.name, Danger.OTHER_IDENTITY, ())
        elif streams := self.identity.locked_out(node):
            yield PredictedLoss(node.name, Danger.LOCKOUT, streams)

    def _contested_streams(self, name: str) -> tuple[StreamKey, ...]:
        """Return the streams with diverged replicas that a node leads, or of which it has the only replica to keep.

        After the node's restart, a replica with other messages may lead such a stream.
        """
        streams = []
        for choice in self._replica_choices:
            nodes_to_keep = [replica.node for replica in choice.kept]
            if name == choice.leader or nodes_to_keep == [name]:
                streams.append(StreamKey(choice.stream.account, choice.stream.name))
        return tuple(streams)

    @cached_property
    def separated(self) -> frozenset[str]:
        """Nodes that leave the cluster at their next start."""
        return frozenset(node.name for node in self._cluster.nodes if separating_settings(self._cluster, node))

    @cached_property
    def empty_majority(self) -> tuple[str, ...]:
        """The nodes with empty stores, if they are a majority while others hold data and no meta leader exists."""
        empty_nodes = tuple(node.name for node in self._cluster.nodes if self._is_empty(node))
        if len(empty_nodes) < self._cluster.majority or self._has_meta_leader or not self.holders:
            return ()
        return empty_nodes

    @cached_property
    def holders(self) -> tuple[str, ...]:
        """The names of the nodes with data: they have followed a meta leader, and store assignments or streams."""
        names = []
        for node in self._cluster.nodes:
            meta = meta_store(node)
            if not isinstance(meta, Seen) or meta.value.is_new:
                continue
            if meta.value.assignments or held_streams(node):
                names.append(node.name)
        return tuple(names)

    @property
    def has_only_blank_stores(self) -> bool:
        """Tell whether the files of some nodes were read, and nothing shows a stream."""
        return not self._cluster.streams and any(node.directory is not None for node in self._cluster.nodes)

    @cached_property
    def store_changes(self) -> Mapping[str, tuple[str, str]]:
        """By node name, the paths of the store with its streams and of the one for its next start, if these differ."""
        changes = {node.name: store_change(node) for node in self._cluster.nodes}
        return {name: change for name, change in changes.items() if change is not None}

    @cached_property
    def unused(self) -> Mapping[str, tuple[UnusedStore, tuple[StreamKey, ...]]]:
        """By node name, the unused store with the most stranded streams, and those streams. The first wins a tie.

        An unused store is a directory with streams that the server does not run with. A stream in it is stranded if the
        cluster lacks it, or has it only up to a lower sequence. Nodes without such a stream are omitted.
        """
        stores_by_node = {
            node.name: (*unused_stores(node), *self._configured_and_unused(node)) for node in self._cluster.nodes
        }
        if not any(stores_by_node.values()):
            return {}
        last_sequences = _reported_last_sequences(self._cluster)
        streams_in_use = set(last_sequences).union(*map(held_streams, self._cluster.nodes))

        largest_by_node = {}
        for name, stores_of_node in stores_by_node.items():
            largest_count = 0
            for store in stores_of_node:
                stranded = _stranded_streams(store, streams_in_use, last_sequences)
                if len(stranded) > largest_count:
                    largest_count = len(stranded)
                    largest_by_node[name] = (store, stranded)
        return largest_by_node

    def _configured_and_unused(self, node: Node) -> Iterator[UnusedStore]:
        """Yield the store in nats.config if the running server uses another directory."""
        if isinstance(node.store, Seen) and runs_with_other_store(node):
            streams = sorted(key for key in stream_directories(node) if not self._is_unknown_account(key.account))
            # only the directories were read, so the last messages are unknown
            positions = tuple(Position(key.account, key.name, last_sequence=-1, written_at=0.0) for key in streams)
            yield UnusedStore(node.store.value.path, positions)

    @cached_property
    def renamed(self) -> Mapping[str, tuple[StreamKey, ...]]:
        """By node name, the streams that are lost because its server starts under another name and deletes them."""
        renamed_nodes = {node.name for node in self._cluster.nodes if is_renamed(node)}
        return self._lost_by_renaming(renamed_nodes) | self._lost_on_stopped_nodes(excluded=renamed_nodes)

    def _lost_by_renaming(self, renamed_nodes: set[str]) -> dict[str, tuple[StreamKey, ...]]:
        """Return by node the streams that are lost when these running nodes restart under their new server names.

        A stream is lost if only renamed nodes have a complete replica. It survives if another node stores it under the
        same server name, and keeps that name.
        """
        only_on_renamed_nodes = self.last_copies(renamed_nodes) if renamed_nodes else ()
        lost_by_node = {}
        for name in sorted(renamed_nodes):
            stored_elsewhere = self._streams_under_same_name(name)
            stored_here = [key for key in only_on_renamed_nodes if self.peer(name) in self.copies[key]]
            lost_streams = tuple(key for key in stored_here if key not in stored_elsewhere)
            if lost_streams:
                lost_by_node[name] = lost_streams
        return lost_by_node

    def _lost_on_stopped_nodes(self, excluded: set[str]) -> dict[str, tuple[StreamKey, ...]]:
        """Return by node the streams that stopped nodes lose because they were renamed while they were down.

        A stopped server does not report its old name. The sign of a renaming is that streams on its disk are assigned
        only to peers which match no node. That sign is reliable only if the server names of all nodes are known.
        """
        if not all(isinstance(node.server_name, Seen) for node in self._cluster.nodes):
            return {}
        lost_by_node = {}
        for node in self._cluster.nodes:
            if node.is_up or node.name in excluded:
                continue
            if lost_streams := self._streams_of_stale_peers(node):
                lost_by_node[node.name] = lost_streams
        return lost_by_node

    def _streams_under_same_name(self, name: str) -> frozenset[StreamKey]:
        """Return the streams on the disks of other nodes that have this node's server name and will keep it."""
        streams: set[StreamKey] = set()
        for node in self._cluster.nodes:
            has_same_server_name = node.name != name and self.peer(node.name) == self.peer(name)
            if has_same_server_name and not is_renamed(node):
                streams.update(held_streams(node))
        return frozenset(streams)

    def _streams_of_stale_peers(self, node: Node) -> tuple[StreamKey, ...]:
        """Return the streams on a node's disk that are assigned only to stale peers, as after a rename of the node."""
        on_disk = held_streams(node)
        streams = []
        for key, assignment in (self.assignments or {}).items():
            if key not in on_disk or not assignment.peers:
                continue
            if not any(peer in self._nodes_by_peer for peer in assignment.peers):
                streams.append(key)
        return tuple(sorted(streams))

    @cached_property
    def files_gone(self) -> Mapping[str, tuple[StreamKey, ...]]:
        """By node name, the streams that it leads although their directory is gone. Their next leader may be empty."""
        streams_by_node = {}
        for node in self._cluster.nodes:
            if streams := self._led_without_files(node):
                streams_by_node[node.name] = streams
        return streams_by_node

    def _led_without_files(self, node: Node) -> tuple[StreamKey, ...]:
        """Return the file streams that a node leads, although it is known to have no directory for them.

        A new stream is skipped, because its directory may not exist yet. So are the streams of an account whose
        directories were not all listed.
        """
        if not isinstance(node.jetstream, Seen) or not isinstance(node.stream_directories, Seen):
            return ()
        if store_change(node) is not None:
            return ()  # the directories are those of another store
        server_name = node.peer_name
        on_disk = {StreamKey(directory.account, directory.name) for directory in node.stream_directories.value}
        partly_listed_accounts = unlisted_accounts(node.stream_directories)
        streams = []
        for state in _file_streams_led_by(server_name, node.jetstream.value.streams):
            if state.account in partly_listed_accounts:
                continue
            key = StreamKey(state.account, state.config.name)
            age = self._cluster.observed_at - state.created_at
            if age > NEW_STREAM_SECONDS and key not in on_disk:
                streams.append(key)
        return tuple(sorted(streams))

    @cached_property
    def is_whole(self) -> bool:
        """Tell whether every copy is reachable: all nodes run under their names, and the nodes are the only peers."""
        quorum = quorum_of(self._cluster)
        # just after an election no server lists the peers, so only their number reveals a stale one
        has_stale_peers = quorum.size > len(quorum.members) or bool(quorum.removed)
        if not self._all_report_streams or has_stale_peers:
            return False
        return not any(node.is_down or is_renamed(node) or is_missing_from_peers(node) for node in self._cluster.nodes)

    @cached_property
    def emptied(self) -> Mapping[str, tuple[StreamKey, ...]]:
        """The nodes that are down and lost their disk, with the streams that only they had. These come back empty."""
        streams_by_node: dict[str, list[StreamKey]] = {}
        for key, assignment in (self.assignments or {}).items():
            nodes = [self._nodes_by_peer[peer] for peer in assignment.peers if peer in self._nodes_by_peer]
            # self.copies has the peers with a complete replica, for file streams that are not mirrors
            has_no_copy = key in self.copies and not self.copies[key]
            if has_no_copy and all(node.is_down for node in nodes):
                for node in nodes:
                    streams_by_node.setdefault(node.name, []).append(key)
        return {name: tuple(sorted(streams)) for name, streams in streams_by_node.items()}

    def is_restarting(self, name: str, seconds: float) -> bool:
        """Tell whether a node that is down stopped less than ``seconds`` ago, and its disk still has streams."""
        node = self._cluster.node(name)
        if node is None or not isinstance(node.stream_directories, Seen) or not held_streams(node):
            return False
        return self._seconds_since_stop(node) < seconds

    def _seconds_since_stop(self, node: Node) -> float:
        """Return how long ago a node's log ended, or else how long ago the meta leader heard from it; 0 if unknown."""
        log_ended_at = max((log.last_at or 0.0 for log in items_of(node.log)), default=0.0)
        if log_ended_at:
            return self._cluster.observed_at - log_ended_at
        peer = self.peer(node.name)
        seconds_since_contact: list[float] = []
        for view in leader_views(self._cluster):
            seconds_since_contact.extend(
                replica.active for replica in view.replicas if peer in {replica.peer, peer_id(replica.name)}
            )
        return max(seconds_since_contact, default=0.0)

    def _is_empty(self, node: Node) -> bool:
        """Tell whether a clustered node has a store without streams and without meta group state."""
        if not will_be_clustered(node, self._cluster):
            return False
        meta = meta_store(node)
        is_new = meta.is_absence if isinstance(meta, Missing) else meta.value.is_new
        return is_new and not held_streams(node)

    def _unknown_majority(self, starting: Iterable[str]) -> Iterator[tuple[str, Missing]]:
        """Yield each starting node whose store may be empty, with the reason why its meta group state was not read.

        Empty nodes can outvote the nodes with data only if they are a majority. So nothing is yielded unless the
        nodes that are known to be empty, together with those that may be empty, are a majority.
        """
        meta_state_by_node = {node.name: meta_store(node) for node in self._cluster.nodes}
        empty_count = 0
        why_unread_by_node: dict[str, Missing] = {}
        for name, meta in meta_state_by_node.items():
            if not isinstance(meta, Missing):
                continue
            if meta.is_absence:  # the store was read, and has no state of the meta group
                empty_count += 1
            elif not self._reports_streams(name):
                why_unread_by_node[name] = meta
        if empty_count + len(why_unread_by_node) < self._cluster.majority:
            return
        for name in starting:
            if name in why_unread_by_node:
                yield name, why_unread_by_node[name]


def _file_streams_led_by(server_name: str, streams: Iterable[StreamState]) -> list[StreamState]:
    """Return the streams with file storage whose leader is the named server."""
    return [state for state in streams if state.config.is_file and state.leader == server_name]


def _preloaded_jwts(node: Node) -> frozenset[tuple[str, str]]:
    """Return each preloaded account of a node with the digest of its JWT, or with the error if that is unreadable."""
    jwts = set()
    for entry in items_of(node.preload):
        fingerprint = entry.token.digest if isinstance(entry.token, Token) else entry.token.detail
        jwts.add((entry.account, fingerprint))
    return frozenset(jwts)


def _reported_last_sequences(cluster: Cluster) -> dict[StreamKey, int]:
    """Return the last sequence of each stream that a server reports."""
    return {
        StreamKey(stream.account, stream.name): stream.state.last_sequence
        for stream in cluster.streams
        if stream.state is not None
    }


def _stranded_streams(
    store: UnusedStore, streams_in_use: set[StreamKey], last_sequences: Mapping[StreamKey, int]
) -> tuple[StreamKey, ...]:
    """Return the streams of an unused store that the cluster lacks, or has only up to a lower sequence.

    ``streams_in_use`` are all streams of the cluster, and ``last_sequences`` are those that its servers report.
    """
    stranded = []
    for position in store.streams:
        key = StreamKey(position.account, position.stream)
        is_ahead = key in last_sequences and position.last_sequence > last_sequences[key]
        if key not in streams_in_use or is_ahead:
            stranded.append(key)
    return tuple(sorted(stranded))
