"""The second copies of unreplicated streams, which a server makes while it runs under the name of another.

Both servers take the stream's assignment for their own, and each acknowledges the writes that reach it. Neither copy
has all messages. When the server starts under its own name again, it deletes its copy.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from symphony_doctor.model.cluster import Cluster, Node
from symphony_doctor.model.evidence import Missing, Seen
from symphony_doctor.model.jetstream import Assignment
from symphony_doctor.model.lookup import items_of
from symphony_doctor.model.raft import peer_id
from symphony_doctor.model.reason import Reason
from symphony_doctor.safety.node_store import StreamKey, are_stored_streams_known, held_streams, is_renamed

_Assignments = Mapping[StreamKey, Assignment] | None

UNKNOWN_SECOND_COPIES: Final = Missing.of(
    Reason.UNKNOWN, detail="whether the server has accepted writes under another node's name"
)


def second_copies(cluster: Cluster, node: Node, assignments: _Assignments) -> tuple[StreamKey, ...] | Missing:
    """Return the streams with one replica that a node has, or may have, while another node uses its server name too.

    The meta group assigns such a stream to a server name, so both servers take it for their own. Each then has a
    copy with different messages. If the assignments are unknown and both nodes may have such a stream, the result is
    ``Missing``.
    """
    server_name = last_server_name(node)
    same_name_nodes = [other for other in cluster.nodes if other.name != node.name and other.peer_name == server_name]
    if not same_name_nodes:
        return ()
    if assignments is None:
        is_possible = _may_have_unreplicated_stream(node) and any(map(_may_have_unreplicated_stream, same_name_nodes))
        return UNKNOWN_SECOND_COPIES if is_possible else ()
    streams = _writable_streams_only_on(server_name, assignments)
    if are_stored_streams_known(node):
        streams &= held_streams(node)
    return tuple(sorted(streams))


def _writable_streams_only_on(server_name: str, assignments: Mapping[StreamKey, Assignment]) -> set[StreamKey]:
    """Return the file streams that are assigned to this server alone. Mirrors are omitted: they accept no writes."""
    streams = set()
    for key, assignment in assignments.items():
        stores_writes = assignment.storage == "file" and not assignment.is_mirror
        if stores_writes and assignment.peers == (peer_id(server_name),):
            streams.add(key)
    return streams


def deleted_at_next_start(cluster: Cluster, node: Node, assignments: _Assignments) -> tuple[StreamKey, ...] | Missing:
    """Return the second copies of a node whose nats.config no longer has the name under which it made them."""
    gets_other_name = is_renamed(node) or last_server_name(node) != node.peer_name
    return second_copies(cluster, node, assignments) if gets_other_name else ()


def _may_have_unreplicated_stream(node: Node) -> bool:
    """Tell whether a node may store a stream that has one replica and accepts writes."""
    if isinstance(node.streams, Seen) and node.streams.lacking is None:
        configs = (stream.config for stream in node.streams.value)
        return any(config.is_file and config.mirror is None and config.num_replicas == 1 for config in configs)
    return not are_stored_streams_known(node) or bool(held_streams(node))


def last_server_name(node: Node) -> str:
    """Return the name under which a server runs, or else the one under which it ran last, according to its log."""
    logs = [log for log in items_of(node.log) if log.server_name]
    if node.is_down and logs:
        return max(logs, key=lambda log: log.started_at or 0.0).server_name
    return node.peer_name
