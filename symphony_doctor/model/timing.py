"""The timers of nats-server, and the times that the doctor derives from them. All values are seconds.

The names in parentheses are those of the server's source. The values are the same in 2.11.1 and 2.15.2.
"""

from __future__ import annotations

from typing import Final

NANOSECONDS: Final = 10**9
"""One second in the server's unit for durations."""

HEARTBEAT: Final = 1.0
"""Between two heartbeats of a Raft leader (raft.go, hbInterval)."""
ELECTION_TIMEOUT_MIN: Final = 4.0
ELECTION_TIMEOUT_MAX: Final = 9.0
"""A follower without a leader starts an election after a random time between these (raft.go, maxElectionTimeout)."""
LOST_QUORUM: Final = 10.0
"""Without a response, until a leader no longer counts a peer (raft.go, lostQuorumInterval)."""
LOST_QUORUM_SIGNAL: Final = 20.0
"""At least between two complaints of a group about its quorum (raft.go, lostQuorumSignal)."""

SOURCE_HEARTBEAT: Final = 1.0
"""Between two heartbeats from the origin of a mirror or source (stream.go, sourceHealthHB)."""
SOURCE_STALLED: Final = 10.0
"""Without contact, until a stream reconnects to its origin (stream.go, sourceHealthCheckInterval)."""
INTEREST_CLEANUP: Final = 150.0
"""At most between two removals of acknowledged messages (stream.go, checkInterestStateT and its jitter)."""
ORPHAN_CLEANUP: Final = 30.0
"""Until a started server deletes streams that the meta group does not know (jetstream_cluster.go, checkForOrphans)."""
USAGE_UPDATE: Final = 1.5
"""Between two reports of an account's usage to the other servers (jetstream.go, usageTick)."""

PING: Final = 120.0
"""Between two pings to a client, by default (const.go, DEFAULT_PING_INTERVAL)."""
FIRST_PING: Final = 2.0
FIRST_PING_JITTER: Final = FIRST_PING / 5
"""From CONNECT to the first ping, and the most that is added at random (server.go, firstClientPingInterval)."""
ROUTE_PING: Final = 30.0
"""At most between two pings on a route (route.go, defaultRouteMaxPingInterval)."""
META_SNAPSHOT: Final = 60.0
"""Between two snapshots of the meta group on one server (jetstream_cluster.go, monitorCluster)."""
RESOLVER_SYNC: Final = 60.0
"""Between two comparisons of the resolvers' accounts, by default (accounts.go, syncInterval)."""

ELECTION_ROUND: Final = ELECTION_TIMEOUT_MAX + HEARTBEAT
"""Within this time, an election ends or its next round begins."""
ELECTION: Final = 3 * ELECTION_ROUND
"""The time allowed for an election: three rounds, because a split vote repeats it."""
SOURCE_CONTACT: Final = 3 * SOURCE_HEARTBEAT
"""An origin counts as connected for this long after its last contact."""
REPLICATION: Final = 2 * HEARTBEAT
"""A replica that is in sync applies what its leader has within this time."""
SAMPLE_PAUSE: Final = REPLICATION
"""Between two samples."""
NEW_STREAM: Final = 5.0
"""A new stream can be on its leader, and not yet on every member, for this long."""
CLOCK_TOLERANCE: Final = 1.0
"""The clocks of two healthy servers can differ by this much."""
SAME_START: Final = 5.0
"""The start in a log and that in VARZ can differ by this much."""
