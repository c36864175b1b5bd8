"""The interest streams of which a server that starts empty can drop messages."""

from __future__ import annotations

from collections.abc import Collection

from symphony_doctor.model.cluster import Cluster, Node
from symphony_doctor.model.evidence import Missing, Reason, Seen
from symphony_doctor.model.jetstream import Stream
from symphony_doctor.model.raft import peer_id
from symphony_doctor.model.retention import setting
from symphony_doctor.model.scaling_mark import mark_in
from symphony_doctor.safety.lost_machines import has_lost_store
from symphony_doctor.safety.node_store import StreamKey, meta_store, stream_directories


def at_risk_in_start(cluster: Cluster, node: Node) -> list[Stream]:
    """Return the interest streams that a node copies at its next start, because its store or data directory is gone."""
    peers = (peer.system_account for peer in cluster.nodes if peer.name != node.name)
    system_accounts = {account.value for account in peers if isinstance(account, Seen)}
    if system_accounts and isinstance(node.system_account, Seen) and node.system_account.value not in system_accounts:
        return []  # with another identity, it gets none of their streams
    meta = meta_store(node)
    is_empty = has_lost_store(node) or (isinstance(meta, Missing) and meta.reason is Reason.DATA_NOT_FOUND)
    return absent_interest_streams(cluster, node) if is_empty else []


def absent_interest_streams(cluster: Cluster, node: Node) -> list[Stream]:
    """Return the interest streams that may have a replica on a node, and that were not found in its store."""
    stored = stream_directories(node)
    streams = interest_streams_on(cluster, (node.peer_name,))
    return [stream for stream in streams if StreamKey(stream.account, stream.name) not in stored]


def interest_streams_on(cluster: Cluster, servers: Collection[str]) -> list[Stream]:
    """Return the replicated streams that have or had interest retention, and may have a replica on some servers."""
    peers = set(map(peer_id, servers))
    streams = []
    for stream in cluster.streams:
        scaling_note = mark_in(stream.config)
        was_switched = scaling_note is not None and scaling_note.is_held
        is_interest = setting(stream.config, "retention") == "interest" or was_switched
        # only the leader's report shows where the replicas are
        may_have_replica = not stream.by_leader or not follower_ids(stream).isdisjoint(peers)
        if is_interest and stream.config.num_replicas > 1 and may_have_replica:
            streams.append(stream)
    return streams


def follower_ids(stream: Stream) -> set[str]:
    """Return the ids of the peers that follow the leader of a stream."""
    replicas = stream.state.replicas if stream.state else ()
    return {replica.peer or peer_id(replica.name) for replica in replicas}
