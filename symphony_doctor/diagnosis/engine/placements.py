"""The placement of streams: which node has a replica, according to the leader or to stream lists and directories."""

from __future__ import annotations

from collections.abc import Collection, Iterable
from operator import attrgetter
from typing import Final

from msgspec.structs import replace

from symphony_doctor.model import timing
from symphony_doctor.model.ages import is_new, read_at
from symphony_doctor.model.cluster import Cluster, Node
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.jetstream import (
    Replica,
    Stream,
    StreamConfig,
    StreamState,
    reported_accounts,
    unlisted_accounts,
)
from symphony_doctor.model.lookup import account_name
from symphony_doctor.model.overview import CopyState, PlacedReplica, Placement
from symphony_doctor.model.quorum import quorum_of
from symphony_doctor.model.raft import peer_id
from symphony_doctor.model.unloaded import unloaded_replicas
from symphony_doctor.safety.node_store import assignments_in, meta_logs
from symphony_doctor.safety.prediction import Prediction

_NEEDS_SERVER: Final = frozenset({CopyState.LEADER, CopyState.REPLICA, CopyState.LAGGING, CopyState.HELD})
"""The states that a replica cannot have while its server is down. A leader learns of that later than the doctor."""

_COPY_IN_STATE: Final = {state: PlacedReplica(state) for state in CopyState}


def placements_of(cluster: Cluster) -> tuple[Placement, ...]:
    """Return the placement of every stream: the faulty ones first, and then by name and account."""
    builder = _PlacementBuilder(cluster)
    placements = (builder.placement(stream) for stream in cluster.streams)
    return tuple(sorted(placements, key=lambda row: (not row.is_faulty, row.stream, row.account)))


def may_lack_streams(cluster: Cluster) -> bool:
    """Tell whether there can be streams that the snapshot does not have, because a peer did not report its own."""
    has_unknown_unloaded_stream = any(cluster.stream(*key) is None for key in unloaded_replicas(cluster.nodes))
    if has_unknown_unloaded_stream:
        return True
    have_all_peers_reported = not quorum_of(cluster).removed and all(map(_has_reported_streams, cluster.nodes))
    if have_all_peers_reported:
        return False
    # the meta group's state on the disk of a running node also names the streams of other peers
    assignments = assignments_in(*(store for node, store in meta_logs(cluster) if node.is_up))
    if not assignments:
        return True
    return any(cluster.stream(assignment.account, assignment.stream) is None for assignment in assignments.values())


def _has_reported_streams(node: Node) -> bool:
    """Tell whether the server of a node has listed all its streams, of all accounts."""
    jetstream = node.jetstream
    if not isinstance(jetstream, Seen) or not jetstream.value.enabled or reported_accounts(jetstream) is not None:
        return False
    # a server that starts without a meta leader does not create its streams in memory again
    meta = jetstream.value.meta
    return meta is None or bool(meta.leader)


def with_assigned_streams(cluster: Cluster) -> Cluster:
    """Add to a cluster the streams that no server reports, because all the nodes with their replicas are down.

    Only the assignments of the meta group name these streams. They give the storage type and the number of replicas;
    the other settings and the state are unknown.
    """
    down_node_by_peer = {peer_id(node.peer_name): node.name for node in cluster.nodes if node.is_down}
    assignments = (Prediction(cluster).assignments or {}) if down_node_by_peer else {}
    streams = list(cluster.streams)
    for assignment in assignments.values():
        are_all_peers_down = assignment.peers and down_node_by_peer.keys() >= set(assignment.peers)
        if are_all_peers_down and cluster.stream(assignment.account, assignment.stream) is None:
            stream = Stream(
                account=assignment.account,
                account_name=account_name(cluster, assignment.account),
                config=StreamConfig(assignment.stream, assignment.storage, assignment.replicas, None, (), ()),
                state=None,
                by_leader=False,
                leaders=(),
                listed_by=frozenset(),
                directories=frozenset(),
                assigned=frozenset(down_node_by_peer[peer] for peer in assignment.peers),
            )
            streams.append(stream)
    return replace(cluster, streams=tuple(sorted(streams, key=attrgetter("account", "name"))))


class _PlacementBuilder:
    """Works out the placement of the streams of one cluster. Streams with equal placements share one tuple."""

    def __init__(self, cluster: Cluster) -> None:
        """Index the nodes by the names that servers use for them, and note whose lists of streams are incomplete."""
        self._cluster = cluster
        self._server_names = {node.name: node.peer_name for node in cluster.nodes}
        self._node_by_server_name = {server: name for name, server in self._server_names.items()}
        self._node_by_peer_id = {peer_id(server): name for server, name in self._node_by_server_name.items()}
        # the streams that are assigned to a server, which has not loaded them
        self._unloaded = set(unloaded_replicas(cluster.nodes))
        # streams with equal replicas share one tuple from here, to save memory
        self._interned_rows: dict[tuple[object, ...], tuple[PlacedReplica, ...]] = {}
        # by node: the accounts whose directories were not listed, and the only accounts that its server has reported
        self._unlisted_accounts: dict[str, Collection[str]] = {}
        self._reported_accounts: dict[str, Collection[str]] = {}
        for node in cluster.nodes:
            if unlisted := unlisted_accounts(node.stream_directories):
                self._unlisted_accounts[node.name] = unlisted
            if (reported := reported_accounts(node.jetstream)) is not None:
                self._reported_accounts[node.name] = reported

    def placement(self, stream: Stream) -> Placement:
        """Return the state of a stream's replica on each node.

        The leader's report is used if there is one, and otherwise the nodes' lists of streams and their directories.
        Whether the stream has a leader is unknown if no server has reported the stream, or has failed to load it.
        """
        if stream.by_leader and stream.state is not None:
            copies, unknown_peers = self._copies_by_leader(stream, stream.state)
        else:
            copies = self._copies_by_lists(stream)
            unknown_peers = ()
        is_unreported = stream.state is None and (stream.account, stream.name) not in self._unloaded
        return Placement(
            stream=stream.name,
            account=stream.account,
            account_name=stream.account_name,
            storage=stream.config.storage,
            num_replicas=stream.config.num_replicas,
            has_leader=None if is_unreported else bool(stream.leaders),
            copies=copies,
            elsewhere=unknown_peers,
            unplaced=stream.unplaced,
            is_mirror=stream.config.mirror is not None,
        )

    def _copies_by_leader(
        self, stream: Stream, state: StreamState
    ) -> tuple[tuple[PlacedReplica, ...], tuple[str, ...]]:
        """Return each node's replica as the stream's leader reports it, and the names of the peers that are not nodes.

        A reported replica is absent if its node is known to lack it, unless the stream is too new to expect it there.
        """
        copy_by_node, unknown_peers = self._reported_copies(state)
        copies = []
        for node in self._cluster.nodes:
            # NONE means that the leader reports no replica on this node
            copy = copy_by_node.get(node.name, _COPY_IN_STATE[CopyState.NONE])
            if copy.state is not CopyState.NONE and self._is_known_to_lack(node, stream):
                # the stream may have been created after the node's streams or directories were listed
                lists_read_at = min(
                    read_at(self._cluster, node.jetstream), read_at(self._cluster, node.stream_directories)
                )
                if not is_new(state, lists_read_at):
                    copy = _COPY_IN_STATE[CopyState.ABSENT]
            copies.append(copy)
        row = self._with_down_nodes_offline(copies)
        # streams with equal replicas share one tuple, to save memory
        return self._interned_rows.setdefault(row, row), unknown_peers

    def _reported_copies(self, state: StreamState) -> tuple[dict[str, PlacedReplica], tuple[str, ...]]:
        """Return the replicas in a leader's report by node, and the names of the peers that are not nodes."""
        # empty if the leader is not one of the nodes
        leader_node = self._node_by_server_name.get(state.leader, "")
        copy_by_node = {leader_node: _COPY_IN_STATE[CopyState.LEADER]}
        unknown_peers = [] if leader_node else [state.leader]
        for replica in state.replicas:
            if replica.has_name:
                node_name = self._node_by_server_name.get(replica.name)
            else:
                node_name = self._node_by_peer_id.get(replica.peer)
            if node_name is None:
                unknown_peers.append(replica.label)
            else:
                copy_by_node[node_name] = self._copy_of_follower(replica)
        return copy_by_node, tuple(unknown_peers)

    def _copy_of_follower(self, replica: Replica) -> PlacedReplica:
        """Return whether a follower is current, lagging or offline. One that lags without contact is offline."""
        # active is the time since the leader's last contact, and 0 if there never was one
        heard_at = self._cluster.observed_at - replica.active if replica.active > 0 else None
        lacks_contact = heard_at is None or replica.active > timing.LOST_QUORUM
        if replica.offline or (lacks_contact and not replica.current):
            return PlacedReplica(CopyState.OFFLINE, replica.lag, heard_at)
        return _COPY_IN_STATE[CopyState.REPLICA] if replica.current else PlacedReplica(CopyState.LAGGING, replica.lag)

    def _with_down_nodes_offline(self, copies: Iterable[PlacedReplica]) -> tuple[PlacedReplica, ...]:
        return tuple(
            PlacedReplica(CopyState.OFFLINE, copy.lag, copy.heard_at)
            if node.is_down and copy.state in _NEEDS_SERVER
            else copy
            for node, copy in zip(self._cluster.nodes, copies, strict=True)
        )

    def _copies_by_lists(self, stream: Stream) -> tuple[PlacedReplica, ...]:
        """Return each node's replica of a stream that no leader has reported, by the nodes' lists and directories.

        Of thousands of such streams, nearly all are placed alike. So the result is cached by all that it depends on.
        """
        # the nodes whose lists say nothing about this account: its directories were not listed there, or the server has
        # not reported it. These values serve only the cache key
        unlisted_on: tuple[str, ...] = ()
        if self._unlisted_accounts:
            unlisted_on = tuple(
                node for node, accounts in self._unlisted_accounts.items() if stream.account in accounts
            )
        unreported_by: tuple[str, ...] = ()
        if self._reported_accounts:
            unreported_by = tuple(
                node for node, accounts in self._reported_accounts.items() if stream.account not in accounts
            )
        node_lists = (stream.leaders, stream.listed_by, stream.directories, stream.assigned, unlisted_on, unreported_by)
        cache_key = (stream.config.num_replicas, stream.config.is_file, *node_lists)
        if cache_key not in self._interned_rows:
            copies = [_COPY_IN_STATE[self._state_by_lists(node, stream)] for node in self._cluster.nodes]
            self._interned_rows[cache_key] = self._with_down_nodes_offline(copies)
        return self._interned_rows[cache_key]

    def _state_by_lists(self, node: Node, stream: Stream) -> CopyState:
        """Return the state of a node's replica without a report of the leader.

        ``ABSENT`` means that the node should have a replica and lacks it. ``NONE`` means that it need not have one.

        The evidence is the node's lists of streams and of directories, and the meta group's assignment of the stream to
        nodes. ``HELD`` means that one of these shows a replica on the node, whose health is unknown.
        """
        is_only_leader = len(stream.leaders) == 1 and self._server_names.get(node.name) == stream.leaders[0]
        if is_only_leader:
            return CopyState.LEADER
        if node.name in stream.listed_by or node.name in stream.directories:
            return CopyState.HELD
        if self._is_known_to_lack(node, stream):
            # with an assignment, one of the replicas can be on a stale peer
            belongs_on_all_nodes = not stream.assigned and stream.config.num_replicas >= self._cluster.size
            return CopyState.ABSENT if belongs_on_all_nodes or node.name in stream.assigned else CopyState.NONE
        if node.name in stream.assigned:
            return CopyState.HELD
        are_all_replicas_elsewhere = len(stream.assigned) >= max(stream.config.num_replicas, 1)
        return CopyState.NONE if are_all_replicas_elsewhere else CopyState.UNKNOWN

    def _is_known_to_lack(self, node: Node, stream: Stream) -> bool:
        """Tell whether a stream is missing from the list of a node's server, or from the directories of its store."""
        if isinstance(node.jetstream, Seen) and node.name not in stream.listed_by:
            # if the server's answer is incomplete, only some accounts are known
            reported = self._reported_accounts.get(node.name)
            if reported is None or stream.account in reported:
                return True
        if not stream.config.is_file or node.name in stream.directories:
            return False  # a stream in memory needs no directory
        if stream.account in self._unlisted_accounts.get(node.name, ()):
            return False  # the doctor could not list the directory of this account
        return isinstance(node.stream_directories, Seen) or node.stream_directories.is_absence
