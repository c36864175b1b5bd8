"""Whether a node that was restarted has its data again, and whether the streams still have theirs."""

from __future__ import annotations

from collections.abc import Iterator

from symphony_doctor.model import timing
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.copy_comparison import copy_of
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.jetstream import Stream
from symphony_doctor.model.replica_sync import ReplicaSync
from symphony_doctor.model.retention import led_state
from symphony_doctor.safety.ledger import lost_messages

StreamName = tuple[str, str]
"""The public key of an account, and the name of a stream."""


def server_id(cluster: Cluster, name: str) -> str:
    """Return the id of a node's server, which is new after each start; empty if it is down or unknown."""
    node = cluster.node(name)
    sources = (node.server, node.greeting, node.ping) if node is not None and node.is_up else ()
    return next((each.value.server_id for each in sources if isinstance(each, Seen)), "")


def still_runs(cluster: Cluster, name: str, former: str) -> bool:
    """Tell whether a node still runs the server with the id ``former``; false if that id is unknown."""
    return bool(former) and server_id(cluster, name) == former


def is_reporting(before: Cluster, now: Cluster, name: str) -> bool:
    """Tell whether a node is up, and its streams are as visible as those of the cluster were ``before``."""
    node = now.node(name)
    if node is None or not node.is_up:
        return False
    if isinstance(node.jetstream, Seen):
        return True
    was = before.node(name)
    witnesses = [was] if was is not None and was.is_up else before.nodes
    return not any(isinstance(each.jetstream, Seen) for each in witnesses)


def lagging(before: Cluster, now: Cluster, name: str) -> dict[StreamName, int]:
    """Return the streams whose replica on a node may be out of sync, each with the number of missing messages.

    A stream that has lost its leader counts too. Under load, ``now`` needs an earlier sample: see ``ReplicaSync``.
    """
    node = now.node(name)
    sync = ReplicaSync(now)
    found = {}
    server = node.peer_name if node is not None else name
    for stream in now.streams:
        key = stream.account, stream.name
        group = sync.group(stream, ())
        if group is None:
            if name in stream.listed_by | stream.assigned and led_state(before.stream(*key)) is not None:
                found[key] = 0
        elif server in group.members - group.in_sync:
            found[key] = sum(each.messages for each in group.behind if each.server == server)
        elif group.members == {server} and stream.config.num_replicas > 1 and _has_followers(before.stream(*key)):
            # a server that has just started calls itself the leader, without followers
            found[key] = 0
    return found


def losses(before: Cluster, now: Cluster) -> Iterator[str]:
    """Yield a sentence for each stream whose leader has fewer messages than ``before``, by the rules of the ledger.

    Single copies in memory are skipped: the gate reports their loss.
    """
    for stream in before.streams:
        old = led_state(stream)
        new = led_state(now.stream(stream.account, stream.name))
        if old is None or new is None or not (stream.config.is_file or old.replicas):
            continue
        # a mirror takes its sequences from its origin, and only a client creates a stream again
        if stream.config.mirror is not None or 0 < old.created_at < new.created_at - timing.CLOCK_TOLERANCE:
            continue
        if text := lost_messages(stream.name, copy_of(old.leader, old), copy_of(new.leader, new)):
            yield text


def _has_followers(stream: Stream | None) -> bool:
    state = led_state(stream)
    return state is not None and bool(state.replicas)
