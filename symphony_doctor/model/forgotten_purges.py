"""Purged messages that a server has brought back after a crash.

In the versions ``FORGETS_PURGES``, only a stream's index records a purge of its first messages. A server that was
killed, or could not write at its end, rebuilds the index from the blocks. A new replica can then copy these messages.
"""

from __future__ import annotations

import math
from collections.abc import Sequence

from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.copy_comparison import Copy
from symphony_doctor.model.copy_samples import server_with
from symphony_doctor.model.server_versions import FORGETS_PURGES


def may_have_forgotten_purge(cluster: Cluster, longer: Sequence[Copy], shorter: Sequence[Copy]) -> bool:
    """Tell whether a forgotten purge can explain that the ``longer`` replicas begin earlier than the ``shorter`` ones.

    Old server versions can bring purged messages back when they start after a crash. The other explanation is that the
    shorter replicas have lost their first messages. Both faults arise at a start, so the replica of a server that has
    run for longer is more likely to be right.

    So a longer replica must be on an affected version, and all their servers must have started after the first message.
    One server with a shorter replica must have started early enough: before those servers if the shorter replicas are
    the majority, and otherwise before the first message.
    """
    longer_servers = [server_with(cluster, replica) for replica in longer]
    has_affected_version = any(server is not None and server.version in FORGETS_PURGES for server in longer_servers)
    if not has_affected_version:
        return False
    first_message_at = min(replica.first_at for replica in longer)
    # an unknown start counts against the purge: as very early here, and as very late below
    longer_running_since = min(server.started_at if server is not None else 0.0 for server in longer_servers)
    if longer_running_since <= first_message_at:
        # a server that has run since the first message has not rebuilt its index
        return False
    shorter_servers = [server_with(cluster, replica) for replica in shorter]
    shorter_running_since = min((server.started_at for server in shorter_servers if server), default=math.inf)
    if len(shorter) > len(longer):
        return shorter_running_since < longer_running_since
    # one damaged disk explains a minority as well, unless its server has run through the whole life of these messages
    return shorter_running_since < first_message_at
