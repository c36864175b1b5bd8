"""The meta group's peers and stream assignments, and the streams on disk that have no assignment."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from functools import cached_property

from msgspec.structs import astuple

from symphony_doctor.model.cluster import Cluster, Node
from symphony_doctor.model.evidence import Missing, Seen
from symphony_doctor.model.jetstream import Assignment, MetaStore
from symphony_doctor.model.lookup import is_healthy, meta_leader, meta_view, reported_streams
from symphony_doctor.model.names import is_account_key
from symphony_doctor.model.quorum import quorum_of
from symphony_doctor.model.raft import name_of_peer, peer_id
from symphony_doctor.safety.node_store import (
    StreamKey,
    assignments_in,
    changes_system_account,
    held_streams,
    meta_logs,
    meta_store,
    will_be_clustered,
)


class Assignments:
    """The part of a ``Prediction`` that reads the meta group, from the servers and from their disks."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster

    @cached_property
    def assignments(self) -> Mapping[StreamKey, Assignment] | None:
        """The stream assignments, from the newest meta group state on any disk and from the servers that respond.

        Nodes with different identities have separate meta groups, and all are included. ``None`` if unknown.
        """
        newest: dict[str, MetaStore] = {}
        for _, store in meta_logs(self._cluster):
            if store.index > newest.setdefault(store.system_account, store).index:
                newest[store.system_account] = store
        if not newest and not self._all_answer and not self._all_begin_anew:
            return None
        return assignments_in(*newest.values()) | self._live_assignments()

    @cached_property
    def _all_answer(self) -> bool:
        return all(isinstance(node.jetstream, Seen) for node in self._cluster.nodes)

    @cached_property
    def _all_begin_anew(self) -> bool:
        """Tell whether no store that was read has a meta group, so that the next start creates a new one."""
        metas = [meta_store(node) for node in self._cluster.nodes]
        return any(isinstance(node.store, Seen) for node in self._cluster.nodes) and all(
            isinstance(meta, Missing) and meta.is_absence for meta in metas
        )

    @cached_property
    def is_complete(self) -> bool:
        """Tell whether all assignments are known. A disk that may be behind the leader is not enough."""
        return self._all_answer or any(node.is_up or not self._has_leader for node, _ in meta_logs(self._cluster))

    @cached_property
    def _disks_tell(self) -> bool:
        """Tell whether the streams of the meta group were read from the disk of a node that follows its leader."""
        return any(isinstance(node.jetstream, Seen) for node, _ in meta_logs(self._cluster))

    @cached_property
    def unassigned(self) -> Mapping[str, tuple[StreamKey, ...]]:
        """The streams on each node's disk that were never assigned. The next start with a leader deletes them."""
        # a key without a name stands for the streams of an account that were not read in time
        keys = {node.name: (key for key in self._unassigned_on(node) if key.name) for node in self._cluster.nodes}
        found = {name: tuple(sorted(each, key=astuple)) for name, each in keys.items()}
        return {name: streams for name, streams in found.items() if streams}

    @cached_property
    def _peers(self) -> Mapping[str, Node]:
        return {self.peer(node.name): node for node in self._cluster.nodes}

    @cached_property
    def node_names(self) -> frozenset[str]:
        """The names of the nodes, to distinguish them from peer ids in arguments."""
        return frozenset(node.name for node in self._cluster.nodes)

    def peer_name(self, peer: str) -> str:
        """Return the server name of a peer id, from the meta group or guessed from other names; else the id."""
        for view in filter(None, map(meta_view, self._cluster.nodes)):
            for replica in view.replicas:
                if replica.has_name and peer in {replica.peer, peer_id(replica.name)}:
                    return replica.name
        return name_of_peer(peer, [node.peer_name for node in self._cluster.nodes]) or peer

    def peer(self, name: str) -> str:
        """Return the peer id of a node or a former peer. Any other name is treated as a peer id."""
        node = self._cluster.node(name)
        if node is not None:
            return peer_id(node.peer_name)
        # a server that restarted without its peers knows only their ids
        metas = (meta.value for each in self._cluster.nodes if isinstance(meta := meta_store(each), Seen))
        return peer_id(name) if any(peer_id(name) in meta.peers for meta in metas) else name

    def _is_answering(self, name: str) -> bool:
        node = self._cluster.node(name)
        return node is not None and isinstance(node.jetstream, Seen)

    @cached_property
    def _has_leader(self) -> bool:
        """Tell whether the meta group has a leader and a quorum. A leader outlasts its quorum by some seconds."""
        quorum = quorum_of(self._cluster)
        up = [node for node in self._cluster.nodes if node.name in quorum.members and not node.is_down]
        # only the meta leader lists the streams of an account
        is_listed = any(
            state.replicas
            for each in self._cluster.listings
            if isinstance(each.streams, Seen)
            for state in each.streams.value
        )
        return len(up) >= quorum.needed and (is_listed or any(map(meta_leader, self._cluster.nodes)))

    def _live_assignments(self) -> dict[StreamKey, Assignment]:
        found: dict[StreamKey, Assignment] = {}
        for stream in self._cluster.streams:
            state = stream.state
            if state is None or not state.raft_group:
                continue
            names = (state.leader, *(replica.name for replica in state.replicas if replica.has_name))
            peers = {*map(peer_id, filter(None, names)), *(replica.peer for replica in state.replicas if replica.peer)}
            if not stream.by_leader:
                peers |= set(map(self.peer, stream.listed_by))  # a server omits itself from the list
            found[StreamKey(stream.account, stream.name)] = Assignment(
                stream.account,
                stream.name,
                stream.config.num_replicas,
                stream.config.storage,
                tuple(sorted(peers)),
                is_mirror=stream.config.mirror is not None,
            )
        return found

    def _unassigned_on(self, node: Node) -> list[StreamKey]:
        if not will_be_clustered(node, self._cluster):
            return []
        if node.name in self._new_meta_groups:
            return [] if self.assignments is None else [*held_streams(node)]
        # during recovery no stream has a Raft group yet
        is_settled = bool(meta_leader(node)) and is_healthy(node)
        stored = self._unloaded_on(node) if is_settled else self._unlogged_on(node)
        suspects = [key for key in stored if not self._is_unknown_account(key.account)]
        suspects += self._without_raft_group(node) if is_settled else ()
        # if the state of the meta group is unreadable, that is unknown and not a loss
        return [key for key in suspects if self.assignments is not None and key not in self.assignments]

    def _without_raft_group(self, node: Node) -> Iterator[StreamKey]:
        for each in node.jetstream.get().streams:
            # servers report no Raft group for a stream with one replica, assigned or not, so only the disks can decide
            if not each.raft_group and each.config.is_file and (each.config.num_replicas > 1 or self._disks_tell):
                yield StreamKey(each.account, each.config.name)

    def _unlogged_on(self, node: Node) -> frozenset[StreamKey]:
        """Return the streams on a disk that its own state of the meta group lacks; none if that is unknown.

        A stream in this state but not in the newest one was deleted on purpose while the node was down.
        """
        meta = meta_store(node)
        if isinstance(meta, Missing):
            return held_streams(node) if meta.is_absence else frozenset()
        if meta.value.assignments is None and not meta.value.is_new and not self.is_complete:
            return frozenset()
        return held_streams(node) - assignments_in(meta.value).keys()

    def _unloaded_on(self, node: Node) -> frozenset[StreamKey]:
        """Return the streams on a disk whose account has no stream on any server, as when its JWT arrived late.

        The server loads them at its next start. In other accounts, an unloaded stream may just have been deleted.
        """
        if not self._disks_tell:
            return frozenset()
        return frozenset(key for key in held_streams(node) if key.account not in self._served_accounts)

    @cached_property
    def _served_accounts(self) -> frozenset[str]:
        return frozenset(each.account for node in self._cluster.nodes for each in reported_streams(node))

    def _is_unknown_account(self, account: str) -> bool:
        """Tell whether no node has the JWT of an account: a server neither loads nor deletes its streams."""
        known = self._known_accounts
        return known is not None and account not in known and is_account_key(account)

    @cached_property
    def _known_accounts(self) -> frozenset[str] | None:
        """The accounts that any node has; ``None`` if they are unknown on a node whose files were read."""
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
        found = frozenset(node.name for node in self._cluster.nodes if changes_system_account(node))
        return found if len(found) >= self._cluster.majority else frozenset()
