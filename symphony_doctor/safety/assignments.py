"""The meta group's peers and stream assignments, and the streams on disk that have no assignment."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from functools import cached_property
from itertools import chain

from msgspec.structs import astuple

from symphony_doctor.model.cluster import Cluster, Node
from symphony_doctor.model.evidence import Missing, Seen
from symphony_doctor.model.jetstream import Assignment, MetaStore, Stream, StreamState
from symphony_doctor.model.lookup import is_healthy, items_of, meta_leader, reported_streams
from symphony_doctor.model.membership import is_single_instance
from symphony_doctor.model.names import is_account_key
from symphony_doctor.model.peers import server_name_of
from symphony_doctor.model.quorum import quorum_of
from symphony_doctor.model.raft import peer_id
from symphony_doctor.safety.data_identity import DataIdentity
from symphony_doctor.safety.next_start import has_unusable_system_account
from symphony_doctor.safety.node_store import (
    StreamKey,
    assignments_in,
    changes_system_account,
    held_streams,
    meta_logs,
    meta_store,
    stored_replicated_streams,
    will_be_clustered,
)


class Assignments:
    """The part of a ``Prediction`` that reads the meta group, from the servers and from their disks."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self.identity = DataIdentity(cluster)

    @cached_property
    def assignments(self) -> Mapping[StreamKey, Assignment] | None:
        """The stream assignments, from the newest meta group state on any disk and from the servers that respond.

        A server's report overrides the disks. Nodes with different system accounts have separate meta groups, and all
        are included. ``None`` if unknown: no meta log was read, although one may exist, and a server did not report.
        """
        newest_by_system_account: dict[str, MetaStore] = {}
        for _, store in meta_logs(self._cluster):
            newest = newest_by_system_account.get(store.system_account)
            if newest is None or store.index > newest.index:
                newest_by_system_account[store.system_account] = store
        has_no_meta_group = self._no_store_has_meta_group or self._is_jetstream_off_everywhere
        is_known = bool(newest_by_system_account) or self._all_report_streams or has_no_meta_group
        if not is_known:
            return None
        return assignments_in(*newest_by_system_account.values()) | self._live_assignments()

    @cached_property
    def _all_report_streams(self) -> bool:
        """Tell whether the server of every node has responded to the request for its streams."""
        return all(isinstance(node.jetstream, Seen) for node in self._cluster.nodes)

    @cached_property
    def _is_jetstream_off_everywhere(self) -> bool:
        """Tell whether all servers run without JetStream. A reload that switches it off erases the meta group."""
        return all(
            node.is_up and isinstance(node.jetstream_enabled, Seen) and not node.jetstream_enabled.value
            for node in self._cluster.nodes
        )

    @cached_property
    def _no_store_has_meta_group(self) -> bool:
        """Tell whether every store is known to lack a meta group, so that the next start creates a new one.

        At least one store must exist and have been read.
        """
        if not any(isinstance(node.store, Seen) for node in self._cluster.nodes):
            return False
        metas = [meta_store(node) for node in self._cluster.nodes]
        return all(isinstance(meta, Missing) and meta.is_absence for meta in metas)

    @cached_property
    def is_complete(self) -> bool:
        """Tell whether all assignments are known: every server reports, or a meta log was read that is up to date."""
        if self._all_report_streams:
            return True
        # the log of a stopped node can only fall behind while the meta group has a leader
        return any(node.is_up or not self._has_meta_leader for node, _ in meta_logs(self._cluster))

    @cached_property
    def _has_current_meta_log(self) -> bool:
        """Tell whether the assignments were read from the disk of a responding server, which follows its leader."""
        return any(isinstance(node.jetstream, Seen) for node, _ in meta_logs(self._cluster))

    @cached_property
    def unassigned(self) -> Mapping[str, tuple[StreamKey, ...]]:
        """By node name, the streams on disk without an assignment. The next start with a meta leader deletes them."""
        streams_by_node = {}
        for node in self._cluster.nodes:
            # a key without a name stands for the streams of an account that were not read in time
            keys = [key for key in self._unassigned_on(node) if key.name]
            # a server neither loads nor deletes the streams of an account that it does not trust
            untrusted = frozenset(self.identity.refused_streams(node) if keys else ())
            at_risk = [key for key in keys if key not in untrusted]
            streams_by_node[node.name] = tuple(sorted(at_risk, key=astuple))
        return {name: streams for name, streams in streams_by_node.items() if streams}

    def _unassigned_at_start(self, name: str) -> tuple[StreamKey, ...]:
        """Return the streams that the named node would delete at its next start, for lack of an assignment.

        If the meta group has no assignment at all, a node whose store was not read is assumed to have replicas of the
        replicated streams in the other stores.
        """
        node = self._cluster.node(name)
        has_unread_store = node is not None and isinstance(node.store, Missing) and not node.store.is_absence
        if not has_unread_store or self.assignments != {}:
            return self.unassigned.get(name, ())
        on_other_nodes = set(chain.from_iterable(self.unassigned.values()))
        return tuple(sorted(on_other_nodes.intersection(stored_replicated_streams(self._cluster.nodes)), key=astuple))

    @cached_property
    def _nodes_by_peer(self) -> Mapping[str, Node]:
        """The nodes by their Raft peer id, which is a hash of the server name."""
        return {self.peer(node.name): node for node in self._cluster.nodes}

    @cached_property
    def node_names(self) -> frozenset[str]:
        """The names of the nodes, to distinguish them from peer ids in arguments."""
        return frozenset(node.name for node in self._cluster.nodes)

    def peer_name(self, peer: str) -> str:
        """Return the server name of a peer id, from the meta group or guessed from other names; else the id."""
        return server_name_of(self._cluster, peer) or peer

    def peer(self, name: str) -> str:
        """Return the Raft peer id for a node's name, or for the server name of a peer in a stored meta group state.

        Any other ``name`` is taken to be a peer id already, and is returned unchanged.
        """
        node = self._cluster.node(name)
        if node is not None:
            return peer_id(node.peer_name)
        # the disks list only peer ids, so compare the id that this name would have
        for member in self._cluster.nodes:
            meta = meta_store(member)
            if isinstance(meta, Seen) and peer_id(name) in meta.value.peers:
                return peer_id(name)
        return name

    def _reports_streams(self, name: str) -> bool:
        """Tell whether the server of the named node has responded to the request for its streams."""
        node = self._cluster.node(name)
        return node is not None and isinstance(node.jetstream, Seen)

    @cached_property
    def _has_meta_leader(self) -> bool:
        """Tell whether the meta group has a leader and a quorum. A leader outlasts its quorum by some seconds."""
        quorum = quorum_of(self._cluster)
        members_up = [node for node in self._cluster.nodes if node.name in quorum.members and not node.is_down]
        if len(members_up) < quorum.needed:
            return False
        # only the meta leader responds to a request for an account's streams, so such a list proves that it exists
        for listing in self._cluster.listings:
            if any(state.replicas for state in items_of(listing.streams)):
                return True
        return any(meta_leader(node) for node in self._cluster.nodes)

    def _live_assignments(self) -> dict[StreamKey, Assignment]:
        """Return an assignment for each stream that a running server reports with a Raft group.

        Servers report no Raft group for a stream with one replica, so such a stream is omitted.
        """
        assignments: dict[StreamKey, Assignment] = {}
        for stream in self._cluster.streams:
            state = stream.state
            if state is None or not state.raft_group:
                continue
            assignments[StreamKey(stream.account, stream.name)] = Assignment(
                account=stream.account,
                stream=stream.name,
                replicas=stream.config.num_replicas,
                storage=stream.config.storage,
                peers=tuple(sorted(self._reported_peers(stream, state))),
                is_mirror=stream.config.mirror is not None,
            )
        return assignments

    def _reported_peers(self, stream: Stream, state: StreamState) -> set[str]:
        """Return the peer ids of a stream's leader and followers, as the servers report them."""
        follower_names = [replica.name for replica in state.replicas if replica.has_name]
        peers = {peer_id(name) for name in (state.leader, *follower_names) if name}
        peers.update(replica.peer for replica in state.replicas if replica.peer)
        if not stream.by_leader:
            # this is a follower's report, which omits that follower, so add the nodes that list the stream
            peers.update(self.peer(name) for name in stream.listed_by)
        return peers

    def _unassigned_on(self, node: Node) -> list[StreamKey]:
        """Return the streams on a node's disk that the meta group will not know after the node's next start.

        The result is empty if the assignments of the meta group are unknown, except for a single instance: no meta
        group has ever assigned its streams.
        """
        if not will_be_clustered(node, self._cluster) or has_unusable_system_account(node):
            return []  # the node will run without a meta group, or will not start at all
        if node.name in self._nodes_with_new_meta_group:
            # a new meta group knows no stream at all
            return [] if self.assignments is None else list(held_streams(node))
        # the streams that its server has not loaded or runs without a Raft group, or that its own meta log lacks
        candidates = self._possibly_unassigned_on(node)
        if not candidates or self.assignments is None:
            return candidates if is_single_instance(node) else []
        return [key for key in candidates if key not in self.assignments]

    def _possibly_unassigned_on(self, node: Node) -> list[StreamKey]:
        """Return the streams for which the node's own state suggests that the meta group has no assignment.

        A healthy server with a meta leader has finished its recovery. So a stream is suspect if that server has not
        loaded it, or runs it without a Raft group. On any other node, a stream is suspect if the node's meta log lacks
        it. Directories of unknown accounts are ignored.
        """
        has_recovered = bool(meta_leader(node)) and is_healthy(node)
        stored = self._unloaded_on(node) if has_recovered else self._missing_from_meta_log(node)
        candidates = [key for key in stored if not self._is_unknown_account(key.account)]
        if has_recovered:
            candidates.extend(self._without_raft_group(node))
        return candidates

    def _without_raft_group(self, node: Node) -> Iterator[StreamKey]:
        """Yield the file streams that a server reports without a Raft group, which may therefore be unassigned."""
        for state in node.jetstream.get().streams:
            if state.raft_group or not state.config.is_file:
                continue
            # servers report no Raft group for a stream with one replica, assigned or not, so only the disks can decide
            if state.config.num_replicas > 1 or self._has_current_meta_log:
                yield StreamKey(state.account, state.config.name)

    def _missing_from_meta_log(self, node: Node) -> frozenset[StreamKey]:
        """Return the streams on a node's disk that the node's own copy of the meta group's state does not list.

        These are candidates for streams without an assignment, which the caller then compares with the assignments
        of the whole cluster. A stream that the node's own state lists is never a candidate: if the cluster no longer
        knows it, it was deleted on purpose while the node was down.

        If the disk has no such state, all its streams are candidates. The same holds if the state's assignments were
        not read, provided that those of the cluster are all known. In any other unknown case, the result is empty.
        """
        meta = meta_store(node)
        if isinstance(meta, Missing):
            return held_streams(node) if meta.is_absence else frozenset()
        is_unread = meta.value.assignments is None and not meta.value.is_new
        if is_unread and not self.is_complete:
            return frozenset()
        return held_streams(node) - assignments_in(meta.value).keys()

    def _unloaded_on(self, node: Node) -> frozenset[StreamKey]:
        """Return the streams on a disk whose account has no stream on any server, as when its JWT arrived late.

        The server loads them at its next start. In other accounts, an unloaded stream may just have been deleted.

        The result is empty unless an up-to-date meta log was read, which shows whether they are assigned.
        """
        if not self._has_current_meta_log:
            return frozenset()
        return frozenset(key for key in held_streams(node) if key.account not in self._served_accounts)

    @cached_property
    def _served_accounts(self) -> frozenset[str]:
        """The accounts of which at least one server reports a stream."""
        accounts: set[str] = set()
        for node in self._cluster.nodes:
            accounts.update(state.account for state in reported_streams(node))
        return frozenset(accounts)

    def _is_unknown_account(self, account: str) -> bool:
        """Tell whether no node has the JWT of an account: a server neither loads nor deletes its streams.

        False if the accounts are unknown, or if ``account`` is a name such as ``$G``, which needs no JWT.
        """
        if self._known_accounts is None:
            return False
        return account not in self._known_accounts and is_account_key(account)

    @cached_property
    def _known_accounts(self) -> frozenset[str] | None:
        """The public keys of the accounts that any node has in its resolver, as a preload or as its system account.

        ``None`` if a node lists no account at all, or if its accounts are unknown although it has a directory to read.
        """
        accounts: set[str] = set()
        for node in self._cluster.nodes:
            if node.directory is None and isinstance(node.accounts, Missing):
                continue  # the doctor was given no files of this node
            if isinstance(node.accounts, Missing) or not node.accounts.value:
                return None
            accounts |= node.accounts.value
            if isinstance(node.system_account, Seen):
                accounts.add(node.system_account.value)
            if isinstance(node.preload, Seen):
                accounts.update(entry.account for entry in node.preload.value)
        return frozenset(accounts)

    @cached_property
    def _nodes_with_new_meta_group(self) -> frozenset[str]:
        """The running nodes whose nats.config names another system account; none unless they are a majority.

        Such a majority starts a new meta group, which has no assignments.
        """
        names = frozenset(node.name for node in self._cluster.nodes if changes_system_account(node))
        return names if len(names) >= self._cluster.majority else frozenset()
