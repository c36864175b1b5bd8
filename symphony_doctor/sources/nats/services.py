"""Services on the cluster's subjects, asked with credentials of an account that is not the system account."""

from __future__ import annotations

import time
from collections.abc import Iterable

from symphony_doctor.formats.nats.cluster_info import replica_count
from symphony_doctor.model.evidence import Evidence, Missing, Reason, Seen
from symphony_doctor.model.services import ClusterInfo
from symphony_doctor.sources.deadline import Deadline
from symphony_doctor.sources.nats.connection import RefusedError, connect
from symphony_doctor.sources.nats.credentials import Credentials
from symphony_doctor.sources.nats.finder import ServerFinder
from symphony_doctor.sources.nats.own_users import CLUSTER_INFO


async def cluster_info(
    finder: ServerFinder, credentials: Iterable[Credentials], seconds: float
) -> Evidence[ClusterInfo]:
    """Request the replica count that Symphony reports to extensions. Return the first count, or else the last failure.

    Each user asks once, through the first server that accepts its login. The ``seconds`` begin when a server is
    found.
    """
    last_failure = Missing.of(Reason.NO_CONNECTION, CLUSTER_INFO, "no server is reachable")
    untried_users = list(credentials)
    deadline: Deadline | None = None
    async for greeted, greeting in finder.servers():
        deadline = deadline or Deadline.after(seconds)
        for user in tuple(untried_users):
            try:
                async with connect(greeted.address, user, greeting, deadline) as connection:
                    answer = await connection.call(CLUSTER_INFO, deadline)
            except RefusedError as refused:
                last_failure = refused.missing  # another server may accept them
                continue
            untried_users.remove(user)
            if isinstance(answer, Missing):
                last_failure = answer
                continue
            count = replica_count(answer.value)
            if count is not None:
                return Seen(ClusterInfo(count), CLUSTER_INFO, read_at=time.time())
            last_failure = Missing.of(Reason.UNEXPECTED_RESPONSE, CLUSTER_INFO, "no number of replicas")
        if not untried_users:
            break
    return last_failure
