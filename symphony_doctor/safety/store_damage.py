"""The parts of a node's store that are torn or gone, and whether the other nodes can fill them again.

A server that starts with the Raft log of a stream, but without its messages, takes itself for current. It can win an
election, or replay only a part of the messages. Without the log it cannot lead, but it could vote for a replica that is
behind. So the log is moved aside, and the others elect their leaders before the node starts.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterator
from functools import cached_property
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from symphony_doctor.model import retention
from symphony_doctor.model.ages import is_new, read_at
from symphony_doctor.model.cluster import Cluster, Node
from symphony_doctor.model.evidence import Missing, Seen
from symphony_doctor.model.jetstream import Assignment, StoreLayout, Stream, unlisted_accounts
from symphony_doctor.model.keys import system_account
from symphony_doctor.model.log import FatalReason
from symphony_doctor.model.lookup import hangs, is_last_peer, items_of
from symphony_doctor.model.membership import is_single_instance, runs_alone
from symphony_doctor.model.unloaded import reloadable_replicas, unloaded_streams
from symphony_doctor.model.words import join_names
from symphony_doctor.safety.next_start import store_in_use
from symphony_doctor.safety.node_store import (
    StreamKey,
    denied_data,
    has_vanished_store,
    have_same_ending,
    held_by,
    held_streams,
    runs_with_other_store,
    stored_replicated_streams,
    stream_directories,
    unused_stores,
    will_be_clustered,
)
from symphony_doctor.safety.prediction import Prediction

META_GROUP: Final = "_meta_"

GROUP_NAME: Final = r"S-[\w-]{1,62}"
"""The name of a stream's Raft group, which becomes part of a path."""

_FILE_GROUP: Final = r"S-R\d+F-.*"


class TornStream(Struct, frozen=True):
    """A stream of which a node lacks the messages or the Raft log. ``group`` is empty if it has one replica."""

    key: StreamKey
    group: str
    has_messages: bool


class StoreDamage(Struct, frozen=True):
    """The missing parts of a node's ``store``. ``refusal`` explains why a refill is not possible now."""

    store: str = ""
    streams: tuple[TornStream, ...] = ()
    is_meta_torn: bool = False
    refusal: str = ""

    @property
    def exists(self) -> bool:
        """Tell whether the store lacks files of a stream, or the state of the meta group is missing or damaged."""
        return bool(self.streams) or self.is_meta_torn

    @property
    def can_refill(self) -> bool:
        """Tell whether the store is damaged, and the other nodes are known to have all the missing data."""
        return self.exists and not self.refusal


class StoreDamages:
    """The damage of each node in one snapshot."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._prediction = Prediction(cluster)
        self._reloadable = reloadable_replicas(cluster)
        self._system_account = system_account(cluster)
        self._damage_by_node: dict[str, StoreDamage] = {}
        """a cache of the data that is missing from each store, by node name"""

    def of(self, node: Node) -> StoreDamage:
        """Return the data that is missing from a node's store, and the first reason why its peers cannot refill it.

        For a stopped node, only damage counts that a plain start would not repair safely.
        """
        damage = self._torn_parts(node)
        if not damage.exists:
            return damage
        if refusal := self.replication_refusal(node):
            return replace(damage, refusal=refusal)
        if single_streams := self.single_streams(node):
            return replace(damage, refusal=f"{node.name} has the only copy of {single_streams[0].name}")
        return damage

    def replication_refusal(self, node: Node) -> str:
        """Return the first reason why peers cannot refill a node's meta group and replicated streams; else empty."""
        return next(self._reasons_against_refill(node, self._torn_parts(node)), "")

    def single_streams(self, node: Node) -> list[StreamKey]:
        """Return the streams with one replica whose files a node lacks, except mirrors: their origin refills them."""
        keys = []
        for torn in self._torn_parts(node).streams:
            stream = self._cluster.stream(torn.key.account, torn.key.name)
            if stream is not None and stream.config.num_replicas == 1 and stream.config.mirror is None:
                keys.append(torn.key)
        return keys

    def without_log(self, node: Node, raft_groups: Collection[str]) -> list[TornStream]:
        """Return the replicated streams of a node whose Raft log may not be among the ``raft_groups`` in its store.

        A stream whose group is unknown counts if the store has fewer logs than replicated streams.
        """
        if is_last_peer(node):
            return []
        groups = dict(self._expected_streams(node))
        unlogged = {key: group for key, group in groups.items() if group and group not in raft_groups}
        if self._prediction.assignments is None:
            replicated = self._replicated_on_disk(node)
            log_count = sum(bool(re.fullmatch(_FILE_GROUP, group)) for group in raft_groups)
            if log_count < len(replicated):
                unlogged.update({key: "" for key in replicated if not groups.get(key)})
        return [TornStream(key, group, has_messages=True) for key, group in unlogged.items()]

    def _replicated_on_disk(self, node: Node) -> set[StreamKey]:
        """Return the replicated streams on a node's disk. An encrypted one counts if another node has it too."""
        elsewhere = held_by(self._cluster, *(other.name for other in self._cluster.nodes if other is not node))
        directories = items_of(node.stream_directories)
        encrypted = {StreamKey(directory.account, directory.name) for directory in directories if directory.encrypted}
        return stored_replicated_streams((node,)).keys() | (encrypted & elsewhere)

    def can_replace(self, node: Node, replica: TornStream) -> bool:
        """Tell whether the other nodes are known to fill a node's replica completely if it starts without messages."""
        stream = self._cluster.stream(replica.key.account, replica.key.name)
        if stream is None or stream.config.num_replicas == 1:
            return False
        return not self._reason_against_stream_refill(node, stream, replace(replica, has_messages=False))

    def _torn_parts(self, node: Node) -> StoreDamage:
        """Return the streams whose files a node's store lacks, and whether its meta group state is damaged.

        A store that cannot be judged has no damage. The result is cached, and its ``refusal`` is not filled in.
        """
        if node.name not in self._damage_by_node:
            if store := self._store_path(node):
                damage = StoreDamage(store, streams=tuple(self._torn_streams(node)), is_meta_torn=_is_meta_torn(node))
            else:
                damage = StoreDamage()
            self._damage_by_node[node.name] = damage
        return self._damage_by_node[node.name]

    def _store_path(self, node: Node) -> str:
        """Return the path of the store that was read, if the node's server uses it as a member of this cluster.

        Otherwise return an empty string, because files that are missing from any other directory prove no damage.
        """
        path = _inspected_store(node)
        if not path.endswith("/jetstream"):
            return ""  # no store was read
        if not self._is_clustered_member(node) or _has_data_elsewhere(node):
            return ""
        return path if _may_be_store_in_use(node, path) else ""

    def _is_clustered_member(self, node: Node) -> bool:
        """Tell whether a node belongs to this cluster's meta group, and will start as a clustered server."""
        is_member = self._system_account is not None and not self._is_outside_meta_group(node)
        return is_member and will_be_clustered(node, self._cluster)

    def _is_outside_meta_group(self, node: Node) -> bool:
        """Tell whether a node is a single instance, or has JetStream disabled or another system account."""
        is_disabled = isinstance(node.jetstream_enabled, Seen) and not node.jetstream_enabled.value
        is_foreign = isinstance(node.system_account, Seen) and node.system_account.value != self._system_account
        return is_disabled or is_foreign or (runs_alone(node) and is_single_instance(node))

    def _torn_streams(self, node: Node) -> Iterator[TornStream]:
        """Yield the file streams of a node whose messages or Raft log are missing from its disk.

        On a stopped node only a Raft log without messages counts, because each start by the doctor handles the rest.
        """
        directories = node.stream_directories
        if isinstance(directories, Missing) and not directories.is_absence:
            return  # the disk was not read
        layout = _layout(node)
        with_messages = stream_directories(node) - self._without_blocks(node)
        for key, raft_group in self._expected_streams(node):
            has_messages = key in with_messages

            if has_messages and node.name in self._reloadable.get((key.account, key.name), ()):
                continue  # the server has deleted the log itself, and a plain start makes a new one
            if _is_torn(node, layout, raft_group, has_messages=has_messages):
                yield TornStream(key, raft_group, has_messages)

    def _expected_streams(self, node: Node) -> Iterator[tuple[StreamKey, str]]:
        """Yield the file streams that a node reports or is assigned, each with the name of its Raft group.

        Streams that the listing of the directories can have missed are skipped: new ones, and those of accounts that
        were not listed completely.
        """
        unlisted = unlisted_accounts(node.stream_directories)
        listed_at = read_at(self._cluster, node.stream_directories)
        peer = self._prediction.peer(node.name)
        assignments = self._prediction.assignments or {}
        for stream in self._cluster.streams:
            if not stream.config.is_file or stream.account in unlisted or is_new(stream.state, listed_at):
                continue
            key = StreamKey(stream.account, stream.name)
            assignment = assignments.get(key)
            is_assigned = assignment is not None and peer in assignment.peers
            if node.name in stream.listed_by or is_assigned:
                yield key, _raft_group(stream, assignment)

    def _without_blocks(self, node: Node) -> frozenset[StreamKey]:
        """Return the streams whose directory on a node has no message blocks."""
        layout = _layout(node)
        if layout is None:
            return frozenset()
        return frozenset(StreamKey(account, name) for account, name in layout.without_blocks)

    def _reasons_against_refill(self, node: Node, damage: StoreDamage) -> Iterator[str]:
        """Yield each reason why the other nodes cannot refill the meta group or a replicated stream of a node.

        A refill can be judged only if the streams of all other running nodes are known.
        """
        others = [other for other in self._cluster.nodes if other is not node]
        if unread := self._running_with_unknown_streams(others):
            yield f"the streams of {join_names(unread)} are unknown"
        if damage.is_meta_torn:
            yield from self._reasons_against_meta_refill(node, others)
        for torn in damage.streams:
            stream = self._cluster.stream(torn.key.account, torn.key.name)
            if stream is None:
                continue
            if reason := self._reason_against_stream_refill(node, stream, torn):
                yield reason

    def _running_with_unknown_streams(self, nodes: list[Node]) -> list[str]:
        """Return the names of the running nodes whose streams neither their disk nor their server has listed."""
        return [node.name for node in nodes if node.is_up and node.name not in self._streams_by_node]

    def _reasons_against_meta_refill(self, node: Node, others: list[Node]) -> Iterator[str]:
        """Yield each reason why the ``others`` cannot refill the damaged meta group state of a node.

        A majority of the cluster must have an intact state. If the damaged node still runs, the stores of that majority
        must also have been read: a server whose store has vanished keeps reporting its streams, so only its disk proves
        that it is intact.
        """
        voters = [other for other in others if self._is_sound(other) and not self._torn_parts(other).is_meta_torn]
        if len(voters) < self._cluster.majority:
            yield f"the meta group has no quorum of intact nodes without {node.name}"
        unverified = [voter.name for voter in voters if isinstance(voter.store, Missing)]
        verified_count = len(voters) - len(unverified)
        if _is_running(node) and verified_count < self._cluster.majority:
            yield f"the store of {join_names(unverified)} was not read"

    def _reason_against_stream_refill(self, node: Node, stream: Stream, torn: TornStream) -> str:
        """Return why the other replicas cannot refill a node's ``torn`` replica; empty if they can, or none exist."""
        if stream.config.num_replicas == 1:
            return ""
        if not re.fullmatch(GROUP_NAME, torn.group):
            return f"the Raft group of {stream.name} is unknown"
        if retention.setting(stream.config, "retention") == "interest" and not torn.has_messages:
            return f"a new replica of the interest stream {stream.name} would drop messages"
        return self._why_no_replica_can_send(node, stream, torn.key)

    def _why_no_replica_can_send(self, node: Node, stream: Stream, key: StreamKey) -> str:
        """Return why the other nodes cannot send a stream to ``node``; empty if they can.

        A quorum of its replicas must be up with intact files, or the other one if the stream has only two. One of
        these must be in sync, as far as that is known.
        """
        replicas = stream.config.num_replicas
        intact_replica_nodes = {
            name for name, keys in self._intact_streams_by_node.items() if name != node.name and key in keys
        }
        needed = min(replicas // 2 + 1, replicas - 1)
        if len(intact_replica_nodes) < needed:
            return f"too few other nodes are up with a whole copy of {stream.name}"
        peers_in_sync = self._prediction.copies.get(key)  # None if it is unknown which replicas are in sync
        if peers_in_sync is not None and peers_in_sync.isdisjoint(map(self._prediction.peer, intact_replica_nodes)):
            return f"no other replica of {stream.name} is in sync"
        return ""

    @cached_property
    def _streams_by_node(self) -> dict[str, frozenset[StreamKey]]:
        """The streams of each node whose disk or server lists them."""
        streams_by_node = {}
        for node in self._cluster.nodes:
            was_disk_read = isinstance(node.stream_directories, Seen) or node.stream_directories.is_absence
            if was_disk_read or isinstance(node.jetstream, Seen):
                streams_by_node[node.name] = held_streams(node)
        return streams_by_node

    @cached_property
    def _intact_streams_by_node(self) -> dict[str, frozenset[StreamKey]]:
        """The streams that each running node has with their messages and their Raft log."""
        intact_by_node = {}
        for node in self._cluster.nodes:
            if self._is_sound(node):
                torn_streams = {torn.key for torn in self._torn_parts(node).streams}
                unloaded = {StreamKey(*key) for key in unloaded_streams(node)}
                intact_by_node[node.name] = self._streams_by_node[node.name] - torn_streams - unloaded
        return intact_by_node

    def _is_sound(self, node: Node) -> bool:
        """Tell whether a node is up in this meta group, its streams are known, and its server may use all its files."""
        if not node.is_up or node.name not in self._streams_by_node:
            return False
        return not self._is_outside_meta_group(node) and not denied_data(node)


def _inspected_store(node: Node) -> str:
    """Return the path of a node's store if it was read or is proven to be absent; else an empty string."""
    if isinstance(node.store, Seen):
        return node.store.value.path
    # without a process or a pod that belongs to it, the directory may be a mere copy that omits the store
    is_original_directory = isinstance(node.instance, Seen) or isinstance(node.pod, Seen)
    if node.store.is_absence and is_original_directory:
        return node.store.where
    return ""


def _has_data_elsewhere(node: Node) -> bool:
    """Tell whether a node's data is in another directory than the store that was read.

    Either its server runs with another store, or the store that was read has no streams while an unused one exists.
    The latter does not count if the store has vanished under the running server.
    """
    if runs_with_other_store(node):
        return True
    return bool(unused_stores(node)) and not stream_directories(node) and not has_vanished_store(node)


def _may_be_store_in_use(node: Node, path: str) -> bool:
    """Tell whether ``path`` can be the store that a node's server uses."""
    path_in_use = store_in_use(node)
    # an unknown path, or the bare relative path "jetstream", can be any store
    return not path_in_use or path_in_use == "jetstream" or have_same_ending(path_in_use, path)


def _is_torn(node: Node, layout: StoreLayout | None, raft_group: str, *, has_messages: bool) -> bool:
    """Tell whether a node's disk lacks a stream's messages or Raft log, in a way that a plain start does not repair.

    A running server needs both on disk. On a stopped node, only a Raft log without its messages counts. ``layout``
    lists the Raft logs in the store. If it is ``None``, for unknown, the log is assumed to exist.
    """
    # a stream has no Raft log if it has one replica, or if its other peers were removed
    if not raft_group or is_last_peer(node):
        return _is_running(node) and not has_messages
    has_log = layout is None or raft_group in layout.raft_groups
    if _is_running(node):
        return not has_messages or not has_log
    return has_log and not has_messages


def _raft_group(stream: Stream, assignment: Assignment | None) -> str:
    """Return the name of a stream's Raft group; empty if it is unknown, or if the stream has one replica."""
    if stream.config.num_replicas <= 1:
        return ""
    if stream.state is not None and stream.state.raft_group:
        return stream.state.raft_group
    return assignment.raft_group if assignment is not None else ""


def _is_running(node: Node) -> bool:
    """Tell whether a node's server is up or hangs. In both cases it may still have deleted files open."""
    if node.is_up:
        return True
    return node.has_process and hangs(node)


def _layout(node: Node) -> StoreLayout | None:
    """Return the layout of a node's store: an empty one if the store is absent or empty, ``None`` if it is unknown.

    The layout lists the Raft groups that have directories, and the streams that have no message blocks.
    """
    if isinstance(node.store, Missing):
        return StoreLayout(frozenset()) if node.store.is_absence else None
    return node.store.value.layout if node.store.value.accounts else StoreLayout(frozenset())


def _is_meta_torn(node: Node) -> bool:
    """Tell whether a running server lacks the meta group's directory, or a stopped one failed on its snapshot.

    The failure comes from the node's logs, and does not count if its cause was corrected since.
    """
    if _is_running(node):
        layout = _layout(node)
        return layout is not None and META_GROUP not in layout.raft_groups
    fatal_errors = (log.fatal for log in items_of(node.log) if log.fatal is not None)
    return any(fatal.reason is FatalReason.SNAPSHOT and not fatal.is_corrected for fatal in fatal_errors)
