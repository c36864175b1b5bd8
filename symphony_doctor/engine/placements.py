"""Placement of streams: the copies that each node has, by the leader, else by stream lists and directories."""

from __future__ import annotations

from collections.abc import Iterable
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
from symphony_doctor.model.overview import Copy, CopyState, Placement
from symphony_doctor.model.quorum import quorum_of
from symphony_doctor.model.raft import peer_id
from symphony_doctor.model.unloaded import unloaded_copies
from symphony_doctor.safety.node_store import assignments_in, meta_logs
from symphony_doctor.safety.prediction import Prediction

_NEEDS_SERVER: Final = frozenset({CopyState.LEADER, CopyState.REPLICA, CopyState.LAGGING, CopyState.HELD})
"""What a copy is no more once its server is down: a leader learns of that later than the doctor."""

_PLAIN: Final = {state: Copy(state) for state in CopyState}


def placements_of(cluster: Cluster) -> tuple[Placement, ...]:
    """Return every stream, those that lack something first, by name and account."""
    places = _Places(cluster)
    every = (places.placement(stream) for stream in cluster.streams)
    return tuple(sorted(every, key=lambda each: (not each.is_faulty, each.stream, each.account)))


def may_lack_streams(cluster: Cluster) -> bool:
    """Tell whether there can be streams that the snapshot does not have, because a peer did not report its own."""
    if any(cluster.stream(*key) is None for key in unloaded_copies(cluster.nodes)):
        return True
    if not quorum_of(cluster).removed and all(_has_reported_streams(node) for node in cluster.nodes):
        return False
    # the meta group's state on the disk of a running node also names the streams of other peers
    assignments = assignments_in(*(store for node, store in meta_logs(cluster) if node.is_up))
    if not assignments:
        return True
    return any(cluster.stream(assignment.account, assignment.stream) is None for assignment in assignments.values())


def _has_reported_streams(node: Node) -> bool:
    jetstream = node.jetstream
    if not isinstance(jetstream, Seen) or not jetstream.value.enabled or reported_accounts(jetstream) is not None:
        return False
    # a server that starts without a meta leader does not create its streams in memory again
    meta = jetstream.value.meta
    return meta is None or bool(meta.leader)


def with_assigned_streams(cluster: Cluster) -> Cluster:
    """Add the streams that only the meta group knows, because all their nodes are down. Their settings are unknown."""
    down = {peer_id(node.peer_name): node.name for node in cluster.nodes if node.is_down}
    assignments = (Prediction(cluster).assignments or {}) if down else {}
    unseen = (
        each
        for each in assignments.values()
        if each.peers and down.keys() >= set(each.peers) and cluster.stream(each.account, each.stream) is None
    )
    added = [
        Stream(
            account=each.account,
            account_name=account_name(cluster, each.account),
            config=StreamConfig(each.stream, each.storage, each.replicas, None, (), ()),
            state=None,
            by_leader=False,
            leaders=(),
            listed_by=frozenset(),
            directories=frozenset(),
            assigned=frozenset(down[peer] for peer in each.peers),
        )
        for each in unseen
    ]
    return replace(cluster, streams=tuple(sorted((*cluster.streams, *added), key=attrgetter("account", "name"))))


class _Places:
    """The nodes of a snapshot by the names and ids that servers know them by."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._server_names = {node.name: node.peer_name for node in cluster.nodes}
        self._nodes = {server: name for name, server in self._server_names.items()}
        self._peers = {peer_id(server): name for server, name in self._nodes.items()}
        self._unloaded = set(unloaded_copies(cluster.nodes))
        self._alike: dict[tuple[object, ...], tuple[Copy, ...]] = {}
        self._unlisted = {
            node.name: accounts for node in cluster.nodes if (accounts := unlisted_accounts(node.stream_directories))
        }
        self._reported_accounts = {
            node.name: reported for node in cluster.nodes if (reported := reported_accounts(node.jetstream)) is not None
        }

    def placement(self, stream: Stream) -> Placement:
        reported = stream.state if stream.by_leader else None
        copies, elsewhere = (self._by_lists(stream), ()) if reported is None else self._by_leader(stream, reported)
        is_unreported = stream.state is None and (stream.account, stream.name) not in self._unloaded
        return Placement(
            stream=stream.name,
            account=stream.account,
            account_name=stream.account_name,
            storage=stream.config.storage,
            num_replicas=stream.config.num_replicas,
            has_leader=None if is_unreported else bool(stream.leaders),
            copies=copies,
            elsewhere=elsewhere,
            unplaced=stream.unplaced,
            is_mirror=stream.config.mirror is not None,
        )

    def _by_leader(self, stream: Stream, state: StreamState) -> tuple[tuple[Copy, ...], tuple[str, ...]]:
        leader = self._nodes.get(state.leader, "")
        found = {leader: _PLAIN[CopyState.LEADER]}
        elsewhere = [] if leader else [state.leader]
        for replica in state.replicas:
            names = self._nodes if replica.has_name else self._peers
            name = names.get(replica.name if replica.has_name else replica.peer)
            if name is None:
                elsewhere.append(replica.label)
            else:
                found[name] = self._copy(replica)
        copies = []
        for node in self._cluster.nodes:
            copy = found.get(node.name, _PLAIN[CopyState.NONE])
            if copy.state is not CopyState.NONE and self._lacks(node, stream):
                at = min(read_at(self._cluster, each) for each in (node.jetstream, node.stream_directories))
                copy = copy if is_new(state, at) else _PLAIN[CopyState.ABSENT]
            copies.append(copy)
        reached = self._reached(copies)
        return self._alike.setdefault(reached, reached), tuple(elsewhere)

    def _copy(self, replica: Replica) -> Copy:
        # never heard is 0
        heard_at = self._cluster.observed_at - replica.active if replica.active > 0 else None
        if replica.offline or (not replica.current and (replica.active > timing.LOST_QUORUM or heard_at is None)):
            return Copy(CopyState.OFFLINE, replica.lag, heard_at)
        return _PLAIN[CopyState.REPLICA] if replica.current else Copy(CopyState.LAGGING, replica.lag)

    def _reached(self, copies: Iterable[Copy]) -> tuple[Copy, ...]:
        return tuple(
            Copy(CopyState.OFFLINE, copy.lag, copy.heard_at) if node.is_down and copy.state in _NEEDS_SERVER else copy
            for node, copy in zip(self._cluster.nodes, copies, strict=True)
        )

    def _by_lists(self, stream: Stream) -> tuple[Copy, ...]:
        everywhere = stream.config.num_replicas >= self._cluster.size
        # of thousands that no leader was asked for, nearly all lie alike
        unseen = (
            tuple(node for node, accounts in self._unlisted.items() if stream.account in accounts)
            if self._unlisted
            else ()
        )
        unreported = (
            tuple(node for node, accounts in self._reported_accounts.items() if stream.account not in accounts)
            if self._reported_accounts
            else ()
        )
        lists = (stream.leaders, stream.listed_by, stream.directories, stream.assigned, unseen, unreported)
        alike = (stream.config.num_replicas, stream.config.is_file, *lists)
        if alike not in self._alike:
            self._alike[alike] = self._reached(self._listed(stream, everywhere=everywhere))
        return self._alike[alike]

    def _listed(self, stream: Stream, *, everywhere: bool) -> list[Copy]:
        copies = []
        for node in self._cluster.nodes:
            state = CopyState.UNKNOWN
            if len(stream.leaders) == 1 and self._server_names.get(node.name) == stream.leaders[0]:
                state = CopyState.LEADER
            elif node.name in stream.listed_by or node.name in stream.directories:
                state = CopyState.HELD
            elif self._lacks(node, stream):
                state = CopyState.ABSENT if everywhere or node.name in stream.assigned else CopyState.NONE
            elif node.name in stream.assigned:
                state = CopyState.HELD
            elif len(stream.assigned) >= max(stream.config.num_replicas, 1):
                state = CopyState.NONE
            copies.append(_PLAIN[state])
        return copies

    def _lacks(self, node: Node, stream: Stream) -> bool:
        """Tell whether a node was looked at and has the stream not: its server's list, or its store of files."""
        if isinstance(node.jetstream, Seen) and node.name not in stream.listed_by:
            # of a server whose answer is incomplete only some accounts are known
            reported = self._reported_accounts.get(node.name)
            if reported is None or stream.account in reported:
                return True
        if not stream.config.is_file or node.name in stream.directories:
            return False
        directories = node.stream_directories
        if stream.account in self._unlisted.get(node.name, ()):
            return False
        return isinstance(directories, Seen) or directories.is_absence
