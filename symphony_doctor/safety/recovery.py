"""Whether a node that was restarted has its data again, and whether the streams still have theirs."""

from __future__ import annotations

from collections.abc import Iterator

from symphony_doctor.model import timing
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.copy_comparison import replica_numbers_of
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.jetstream import Stream
from symphony_doctor.model.replica_sync import ReplicaGroup, ReplicaSync
from symphony_doctor.model.retention import led_state
from symphony_doctor.safety.ledger import lost_messages

StreamName = tuple[str, str]
"""The public key of an account, and the name of a stream."""


def server_id(cluster: Cluster, name: str) -> str:
    """Return the id of a node's server, which is new after each start; empty if it is down or unknown."""
    node = cluster.node(name)
    if node is None or not node.is_up:
        return ""
    for evidence in (node.server, node.greeting, node.ping):
        if isinstance(evidence, Seen):
            return evidence.value.server_id
    return ""


def still_runs(cluster: Cluster, name: str, former: str) -> bool:
    """Tell whether a node still runs the server with the id ``former``; false if that id is unknown."""
    return bool(former) and server_id(cluster, name) == former


def is_reporting(before: Cluster, now: Cluster, name: str) -> bool:
    """Tell whether a restarted node is up and reports its streams, as far as the doctor's access can show them.

    No report is expected if the node gave none ``before`` the restart, or, if it was not up then, if no node did.
    """
    node = now.node(name)
    if node is None or not node.is_up:
        return False
    if isinstance(node.jetstream, Seen):
        return True
    node_before = before.node(name)
    if node_before is not None and node_before.is_up:
        return not isinstance(node_before.jetstream, Seen)
    return not any(isinstance(other.jetstream, Seen) for other in before.nodes)


def lagging_streams_of(before: Cluster, now: Cluster, name: str) -> dict[StreamName, int]:
    """Return the streams whose replica on a restarted node may be out of sync, each with its missing messages.

    The streams are keyed by account and name. A stream that has lost its leader or its followers since ``before``
    the restart counts too, with 0 because the number is unknown.

    While clients write, a replica is always a little behind. The snapshot ``now`` then needs an earlier sample to
    show that the replica is in sync.
    """
    node = now.node(name)
    sync = ReplicaSync(now)
    missing_messages = {}
    server = node.peer_name if node is not None else name
    for stream in now.streams:
        key = stream.account, stream.name
        group = sync.group(stream, ())
        if group is None:
            # no leader reports the replicas
            if _is_on_node_and_had_leader(stream, name, before):
                missing_messages[key] = 0
        elif _is_out_of_sync(server, group):
            missing_messages[key] = _count_missing_messages(server, group)
        elif group.members == {server} and _was_replicated(stream, before):
            # a server that has just started calls itself the leader, without followers
            missing_messages[key] = 0
    return missing_messages


def _is_out_of_sync(server: str, group: ReplicaGroup) -> bool:
    """Tell whether a server has one of a stream's replicas, and that replica is not known to be in sync."""
    return server in group.members and server not in group.in_sync


def _count_missing_messages(server: str, group: ReplicaGroup) -> int:
    """Return by how many messages a server's replica of a stream is known to be behind."""
    return sum(shortfall.messages for shortfall in group.behind if shortfall.server == server)


def _is_on_node_and_had_leader(stream: Stream, name: str, before: Cluster) -> bool:
    """Tell whether the node ``name`` has a replica of a stream that had a leader in the snapshot ``before``."""
    is_on_node = name in stream.listed_by or name in stream.assigned
    return is_on_node and led_state(before.stream(stream.account, stream.name)) is not None


def _was_replicated(stream: Stream, before: Cluster) -> bool:
    """Tell whether a stream should have several replicas, and did have followers in the snapshot ``before``."""
    return stream.config.num_replicas > 1 and _has_followers(before.stream(stream.account, stream.name))


def losses(before: Cluster, now: Cluster) -> Iterator[str]:
    """Yield a sentence for each stream whose leader has lost messages since ``before``: its sequences went back.

    Skipped are streams without a leader in either snapshot, mirrors, recreated streams, and single copies in memory,
    whose loss is announced before the stop.
    """
    for stream in before.streams:
        state_before = led_state(stream)
        state_now = led_state(now.stream(stream.account, stream.name))
        if state_before is None or state_now is None:
            continue
        is_single_copy_in_memory = not stream.config.is_file and not state_before.replicas
        if is_single_copy_in_memory:
            continue
        # These can go back without a loss: a mirror takes its sequences from its origin, and a stream that a client
        # has deleted and created again begins at 1. A creation time of 0 is unknown.
        is_recreated = 0 < state_before.created_at < state_now.created_at - timing.CLOCK_TOLERANCE
        if stream.config.mirror is not None or is_recreated:
            continue
        if text := lost_messages(
            stream.name,
            replica_numbers_of(state_before.leader, state_before),
            replica_numbers_of(state_now.leader, state_now),
        ):
            yield text


def _has_followers(stream: Stream | None) -> bool:
    """Tell whether a stream exists, and has a leader that reports other replicas."""
    state = led_state(stream)
    return state is not None and bool(state.replicas)
