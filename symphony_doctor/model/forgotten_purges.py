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
    """Tell whether a forgotten purge can explain that the ``longer`` copies begin earlier than the ``shorter`` ones.

    That is not a proof: the shorter copies can have lost their first messages. But both faults show and spread when
    a server starts, so a server that has run for longer is the better witness.
    """
    servers = [server_with(cluster, each) for each in longer]
    if not any(each is not None and each.version in FORGETS_PURGES for each in servers):
        return False
    first_written_at = min(each.first_at for each in longer)
    longer_since = min(each.started_at if each is not None else 0.0 for each in servers)
    if longer_since <= first_written_at:
        # a server that has run since then has not rebuilt its index
        return False
    witnesses = filter(None, (server_with(cluster, each) for each in shorter))
    shorter_since = min((each.started_at for each in witnesses), default=math.inf)
    if len(shorter) > len(longer):
        return shorter_since < longer_since
    # one damaged disk explains a minority as well, unless its server has run through the whole life of these messages
    return shorter_since < first_written_at
