"""Makes the removal of a peer from the meta group last beyond a restart.

In the versions ``KEEPS_REMOVED_PEERS``, the leader does not store the removal. If it restarts and wins the next
election, the peer counts for the quorum again. As a follower it stores the peers that the new leader announces.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from typing import Final

from symphony_doctor.changes.jetstream.client import JetStreamClient, until
from symphony_doctor.changes.jetstream.errors import RequestFailed
from symphony_doctor.changes.jetstream.leadership import META_SUBJECTS, move_leader
from symphony_doctor.changes.jetstream.server_reports import ServerState, read_state
from symphony_doctor.model import timing
from symphony_doctor.model.server_versions import KEEPS_REMOVED_PEERS

SUBJECTS: Final = (*META_SUBJECTS, "$SYS.REQ.SERVER.PING.VARZ")


async def store_removal(system: JetStreamClient, leader_name: str) -> str:
    """Make the removal of a peer permanent, by letting the meta leader that has removed it step down.

    On some versions a leader does not store the removal, and only learns it again as a follower. Return a warning if
    the step-down has failed, and an empty text if it has succeeded or is not needed.
    """
    with suppress(RequestFailed):
        leader = await read_state(system, leader_name)
        if leader is not None and not _keeps_removed_peers(leader):
            return ""  # this version stores the removal itself
        if await until(lambda: _has_committed(system, leader_name), timing.ELECTION):
            # The leader now gives the peer's replicas to other servers. An election would drop those proposals
            await asyncio.sleep(timing.HEARTBEAT)
            meta_group = ""  # in place of the name of a stream
            if await move_leader(system, meta_group, away_from=leader_name):
                return ""
    return f"The peer can return when {leader_name} restarts. `run` then reports it (JS007)"


def _keeps_removed_peers(leader: ServerState) -> bool:
    # a group of one has no other leader
    return leader.version in KEEPS_REMOVED_PEERS and leader.size > 1


async def _has_committed(system: JetStreamClient, leader_name: str) -> bool:
    """Tell whether the followers have applied the removal. The leader counts it as done when it proposes it."""
    leader = await read_state(system, leader_name)
    if leader is None:
        return False
    if leader.leader != leader_name:
        return True  # it no longer leads, so there is nothing to wait for
    followers = await asyncio.gather(*(read_state(system, name) for name in leader.peers))
    return bool(followers) and all(state is not None and state.size == leader.size for state in followers)
