"""The parts of a node's store that are torn or gone, and whether the other nodes can fill them again.

A server that starts with the Raft log of a stream, but without its messages, takes itself for current. It can win an
election, or replay only a part of the messages. Without the log it cannot lead, but it could vote for a replica that is
behind. So the log is moved aside, and the others elect their leaders before the node starts.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from functools import cached_property
from typing import Final

from msgspec import Struct

from symphony_doctor.model import retention
from symphony_doctor.model.ages import is_new, read_at
from symphony_doctor.model.cluster import Cluster, Node
from symphony_doctor.model.evidence import Missing, Seen
from symphony_doctor.model.jetstream import StoreLayout, Stream, unlisted_accounts
from symphony_doctor.model.keys import system_account
from symphony_doctor.model.log import FatalReason
from symphony_doctor.model.lookup import items_of
from symphony_doctor.model.words import join_names
from symphony_doctor.safety.next_start import store_in_use
from symphony_doctor.safety.node_store import (
    StreamKey,
    denied_data,
    has_vanished_store,
    held_streams,
    is_elsewhere,
    stream_directories,
    unused_stores,
    will_be_clustered,
)
from symphony_doctor.safety.prediction import Prediction

META_GROUP: Final = "_meta_"

GROUP_NAME: Final = r"S-[\w-]{1,62}"
"""The name of a stream's Raft group, which becomes part of a path."""


class TornStream(Struct, frozen=True):
    """A stream of which a node lacks the messages or the Raft log. ``group`` is empty if it has one replica."""

    key: StreamKey
    group: str
    has_messages: bool


class StoreDamage(Struct, frozen=True):
    """The missing parts of a node's ``store``. ``obstacle`` explains why a refill is not possible now."""

    store: str = ""
    streams: tuple[TornStream, ...] = ()
    is_meta_torn: bool = False
    obstacle: str = ""

    @property
    def exists(self) -> bool:
        """Tell whether anything is torn."""
        return bool(self.streams) or self.is_meta_torn

    @property
    def can_refill(self) -> bool:
        """Tell whether something is torn, and the other nodes are known to have all of it."""
        return self.exists and not self.obstacle


class StoreDamages:
    """The damage of each node in one snapshot."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._prediction = Prediction(cluster)
        self._system = system_account(cluster)
        self._torn: dict[str, StoreDamage] = {}

    def of(self, node: Node) -> StoreDamage:
        """Return the damage of a node. If it is stopped, only that which a plain start would not repair safely."""
        damage = self._torn_parts(node)
        if not damage.exists:
            return damage
        obstacle = self.replication_obstacle(node)
        if not obstacle and (single := self.single_streams(node)):
            obstacle = f"{node.name} has the only copy of {single[0].name}"
        return StoreDamage(damage.store, damage.streams, damage.is_meta_torn, obstacle)

    def replication_obstacle(self, node: Node) -> str:
        """Return why the other nodes cannot refill the meta group and the replicated streams of a node."""
        return next(self._obstacles(node, self._torn_parts(node)), "")

    def single_streams(self, node: Node) -> list[StreamKey]:
        """Return the torn streams with one replica. Mirrors are omitted, because their origin refills them."""
        streams = (self._cluster.stream(torn.key.account, torn.key.name) for torn in self._torn_parts(node).streams)
        return [
            StreamKey(stream.account, stream.name)
            for stream in streams
            if stream is not None and stream.config.num_replicas == 1 and stream.config.mirror is None
        ]

    def _torn_parts(self, node: Node) -> StoreDamage:
        if node.name not in self._torn:
            store = self._store_path(node)
            found = StoreDamage(store, tuple(self._torn_streams(node)), _is_meta_torn(node)) if store else StoreDamage()
            self._torn[node.name] = found
        return self._torn[node.name]

    def _store_path(self, node: Node) -> str:
        """Return the store that was read, if the server of the node uses it as a member of this cluster."""
        store = node.store
        path = store.value.path if isinstance(store, Seen) else store.where if store.is_absence else ""
        is_off = isinstance(node.jetstream_enabled, Seen) and not node.jetstream_enabled.value
        is_foreign = isinstance(node.system_account, Seen) and node.system_account.value != self._system
        if not path.endswith("/jetstream") or self._system is None or is_off or is_foreign:
            return ""
        if not will_be_clustered(node, self._cluster) or is_elsewhere(node):
            return ""
        if unused_stores(node) and not stream_directories(node) and not has_vanished_store(node):
            return ""
        used = store_in_use(node)
        is_used = not used or used.split("/")[-2:] == path.split("/")[-2:] or used == "jetstream"
        # an absent store proves nothing in a copy of the node's directory
        is_original = isinstance(node.instance, Seen) or isinstance(node.pod, Seen) or isinstance(store, Seen)
        return path if is_used and is_original else ""

    def _torn_streams(self, node: Node) -> Iterator[TornStream]:
        directories = node.stream_directories
        if isinstance(directories, Missing) and not directories.is_absence:
            return
        layout = _layout(node)
        unlisted = unlisted_accounts(directories)
        listed_at = read_at(self._cluster, directories)
        present = stream_directories(node) - self._without_blocks(node)
        peer = self._prediction.peer(node.name)
        assignments = self._prediction.assignments or {}
        for stream in self._cluster.streams:
            if not stream.config.is_file or stream.account in unlisted or is_new(stream.state, listed_at):
                continue
            key = StreamKey(stream.account, stream.name)
            assignment = assignments.get(key)
            if node.name not in stream.listed_by and (assignment is None or peer not in assignment.peers):
                continue
            group = stream.state.raft_group if stream.state is not None else ""
            group = group or (assignment.raft_group if assignment is not None else "")
            group = group if stream.config.num_replicas > 1 else ""
            has_log = layout is None or group in layout.raft_groups
            if _runs(node):
                is_torn = key not in present or (bool(group) and not has_log)
            else:
                is_torn = key not in present and bool(group) and has_log
            if is_torn:
                yield TornStream(key, group, key in present)

    def _without_blocks(self, node: Node) -> frozenset[StreamKey]:
        layout = _layout(node)
        return frozenset(StreamKey(*names) for names in layout.without_blocks) if layout else frozenset()

    def _obstacles(self, node: Node, damage: StoreDamage) -> Iterator[str]:
        others = [other for other in self._cluster.nodes if other is not node]
        if unread := [other.name for other in others if other.is_up and other.name not in self._held]:
            yield f"the streams of {join_names(unread)} are unknown"
        voters = [other for other in others if self._is_sound(other) and not self._torn_parts(other).is_meta_torn]
        if damage.is_meta_torn and len(voters) < self._cluster.majority:
            yield f"the meta group has no quorum of intact nodes without {node.name}"
        # a server without a store still lists its streams
        unseen = [voter.name for voter in voters if isinstance(voter.store, Missing)]
        if damage.is_meta_torn and _runs(node) and len(voters) - len(unseen) < self._cluster.majority:
            yield f"the store of {join_names(unseen)} was not read"
        for torn in damage.streams:
            stream = self._cluster.stream(torn.key.account, torn.key.name)
            if stream is not None and (obstacle := self._stream_obstacle(node, stream, torn)):
                yield obstacle

    def _stream_obstacle(self, node: Node, stream: Stream, torn: TornStream) -> str:
        replicas = stream.config.num_replicas
        if replicas == 1:
            return ""
        if not re.fullmatch(GROUP_NAME, torn.group):
            return f"the Raft group of {stream.name} is unknown"
        if retention.setting(stream.config, "retention") == "interest" and not torn.has_messages:
            return f"a new replica of the interest stream {stream.name} would drop messages"
        holders = {name for name, keys in self._whole.items() if name != node.name and torn.key in keys}
        if len(holders) < min(replicas // 2 + 1, replicas - 1):
            return f"too few other nodes are up with a whole copy of {stream.name}"
        current = self._prediction.copies.get(torn.key)
        if current is not None and current.isdisjoint(map(self._prediction.peer, holders)):
            return f"no other replica of {stream.name} is in sync"
        return ""

    @cached_property
    def _held(self) -> dict[str, frozenset[StreamKey]]:
        """The streams of each node whose disk or server lists them."""
        return {
            node.name: held_streams(node)
            for node in self._cluster.nodes
            if isinstance(node.stream_directories, Seen)
            or node.stream_directories.is_absence
            or isinstance(node.jetstream, Seen)
        }

    @cached_property
    def _whole(self) -> dict[str, frozenset[StreamKey]]:
        """The streams that each running node has with their messages and their Raft log."""
        return {
            node.name: self._held[node.name] - {torn.key for torn in self._torn_parts(node).streams}
            for node in self._cluster.nodes
            if self._is_sound(node)
        }

    def _is_sound(self, node: Node) -> bool:
        """Tell whether a node runs as a member, and can use its store."""
        is_off = isinstance(node.jetstream_enabled, Seen) and not node.jetstream_enabled.value
        is_foreign = isinstance(node.system_account, Seen) and node.system_account.value != self._system
        return node.is_up and node.name in self._held and not (is_off or is_foreign or denied_data(node))


def _runs(node: Node) -> bool:
    """Tell whether a node has a server that may still have deleted files open."""
    return node.is_up or (node.has_process and isinstance(node.running, Seen) and node.running.value.hangs)


def _layout(node: Node) -> StoreLayout | None:
    if isinstance(node.store, Missing):
        return StoreLayout(frozenset()) if node.store.is_absence else None
    return node.store.value.layout if node.store.value.accounts else StoreLayout(frozenset())


def _is_meta_torn(node: Node) -> bool:
    if _runs(node):
        layout = _layout(node)
        return layout is not None and META_GROUP not in layout.raft_groups
    ends = (log.fatal for log in items_of(node.log) if log.fatal is not None)
    return any(fatal.reason is FatalReason.SNAPSHOT and not fatal.is_corrected for fatal in ends)
