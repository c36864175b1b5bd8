"""Purged messages that a server has brought back after a crash.

In the versions ``FORGETS_PURGES``, only a stream's index records a purge of its first messages. A server that was
killed, or could not write at its end, rebuilds the index from the blocks. A new replica can then copy these messages.
"""

from __future__ import annotations

import math
from collections.abc import Sequence

from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.copy_comparison import ReplicaNumbers
from symphony_doctor.model.copy_samples import server_with
from symphony_doctor.model.server_versions import FORGETS_PURGES


def may_have_forgotten_purge(
    cluster: Cluster, longer: Sequence[ReplicaNumbers], shorter: Sequence[ReplicaNumbers]
) -> bool:
    """Tell whether a forgotten purge can explain that the ``longer`` replicas begin earlier than the ``shorter`` ones.

    Old server versions can bring purged messages back when they start after a crash. The other explanation is that the
    shorter replicas have lost their first messages. Both faults arise when a server starts, so the replica of the
    server that has run for longer is more likely to be right.
    """
    if not _has_affected_version(cluster, longer):
        return False
    first_message_at = min(replica.first_at for replica in longer)
    # an unknown start time must not speak for a purge, so it counts as very early here, and as very late below
    longer_running_since = _earliest_start(cluster, longer, if_unknown=0.0)
    if longer_running_since <= first_message_at:
        return False  # a server that has run since the first message cannot have brought it back at a start
    shorter_running_since = _earliest_start(cluster, shorter, if_unknown=math.inf)
    if len(shorter) > len(longer):
        return shorter_running_since < longer_running_since
    # The shorter replicas are not a majority, so a damaged disk explains them just as well. That is ruled out only if
    # one of their servers has been running since before the first message
    return shorter_running_since < first_message_at


def _has_affected_version(cluster: Cluster, replicas: Sequence[ReplicaNumbers]) -> bool:
    """Tell whether any of the replicas is on a server version that can forget a purge."""
    servers = [server_with(cluster, replica) for replica in replicas]
    return any(server is not None and server.version in FORGETS_PURGES for server in servers)


def _earliest_start(cluster: Cluster, replicas: Sequence[ReplicaNumbers], if_unknown: float) -> float:
    """Return when the first of the replicas' servers started. An unknown server counts with the time ``if_unknown``."""
    servers = [server_with(cluster, replica) for replica in replicas]
    return min((server.started_at if server is not None else if_unknown for server in servers), default=if_unknown)
