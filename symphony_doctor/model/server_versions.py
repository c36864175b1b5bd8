"""The table of all ranges of nats-server versions that a check or a change depends on.

    if info.version in STAGED_SCALING: ...

Changes are often backported, so an edge has one release for each series that got the change. The ``source`` of a range
shows its edges in the repository of nats-server: a commit, or a function in its folder ``server/``. All ranges were
compared with the tags from 2.10.20 to 2.14.11, and with 2.15.0, 2.15.1 and 2.15.4.
"""

from __future__ import annotations

import re
from typing import Final

from msgspec import Struct

TESTED_SERIES: Final = ("2.10", "2.11", "2.12", "2.14", "2.15")
"""The release series on which the live tests join nodes and undo that. NATS skipped 2.13."""

NEWEST_PATCHES: Final = {(2, 10): 29, (2, 11): 17, (2, 12): 15, (2, 14): 11, (2, 15): 4}
"""The last patch release of each series that is known to exist. An outdated entry only hides the hint of ``why``."""


def release_numbers(version: str) -> tuple[int, ...]:
    """Return the major, the minor and the patch number of a server version. A missing number counts as 0."""
    numbers = [int(digits) for digits in re.findall(r"[0-9]{1,6}", version.partition("-")[0])]
    return (*numbers, 0, 0, 0)[:3]


class Versions(Struct, frozen=True, kw_only=True):
    """The server versions that have the change ``since``, and lack the change ``before``. Either can be omitted.

    A change is given by its first release in each series, the oldest first. All later series have it from their start.
    An empty version counts as the oldest one, and a prerelease as its release.
    """

    since: tuple[str, ...] = ()
    before: tuple[str, ...] = ()
    source: str

    def __contains__(self, version: str) -> bool:
        """Tell whether a server of this version is in the range."""
        release = release_numbers(version)
        has_begun = not self.since or _has_change(release, self.since)
        has_ended = bool(self.before) and _has_change(release, self.before)
        return has_begun and not has_ended


def _has_change(release: tuple[int, ...], first_releases: tuple[str, ...]) -> bool:
    """Tell whether a release has a change, given the first release with that change in each series."""
    *backports, latest = map(release_numbers, first_releases)
    return release >= latest or any(release[:2] == backport[:2] and release >= backport for backport in backports)


# Scaling and peers

STAGED_SCALING: Final = Versions(since=("2.15",), source="jetstream_cluster.go: runStreamMigration")
"""A stream gets its new replicas before its consumers do, and none of them votes while it is empty. The removal of a
peer leaves consumers alone (``removePeerFromStreamLocked``)."""

ELECTION_GUARD: Final = Versions(since=("2.12",), source="bb0f67388; raft.go: ScaleUp")
"""Empty replicas stay out of the election when a stream or a consumer is scaled.

That holds only until they restart or get an entry of the log, so a server with the messages must be able to lead at
once. ``preflight.source_needs`` refuses a scaling from servers that are too full for that.
"""

UNGUARDED_CONSUMERS: Final = Versions(
    since=ELECTION_GUARD.since,
    before=STAGED_SCALING.since,
    source="jetstream_cluster.go: jsClusteredStreamUpdateRequest sets ScaleUp only for the stream",
)
"""The election guard protects a consumer only if that is scaled apart from its stream."""

OUTDATED_PEERS: Final = Versions(
    since=("2.11.12", "2.12.3"), before=STAGED_SCALING.since, source="12fff3a32; raft.go: trackPeer"
)
"""A replica that joins an existing Raft group can get the former peers. When it leads, its followers are unhealthy.

The followers of earlier versions add an unknown leader to their peers.
"""

SKIPS_OLD_MESSAGES: Final = Versions(
    before=STAGED_SCALING.since, source="jetstream_cluster.go: sendSnapshot in monitorStream"
)
"""The leader of a former single replica accepts messages before it has sent its snapshot. A new replica that gets one
of them first drops all older messages."""

DROPS_NEW_REPLICAS: Final = Versions(
    since=("2.12.3",), before=STAGED_SCALING.since, source="jetstream_cluster.go: recoveryUpdates.updateStream"
)
"""After a crash, a server deletes each replica that it has got since its last snapshot of the meta group.

It replays the stream's former assignment, which lacks this server, before the update that has added it.
"""

KEEPS_REMOVED_PEERS: Final = Versions(before=("2.11.12", "2.12.3"), source="69aebe8de; raft.go: doRemovePeerAsLeader")
"""The leader removes a peer from its memory, but not from its ``peers.idx``."""

SERVER_HEALTH_NEEDS_LEADER: Final = Versions(before=("2.11",), source="monitor.go: healthz, JSServerOnly")
"""/healthz with js-server-only fails without a meta leader."""

META_RESCUE: Final = Versions(since=("2.15",), source="jetstream_api.go: $JS.API.META.RESCUE")
"""The quorum of the meta group can be lowered."""

# Stores and messages

FORGETS_PURGES: Final = Versions(before=("2.10.28", "2.11.2"), source="4da944287; filestore.go: Compact, PurgeEx")
"""A purge of the first messages writes no tombstones, so they can come back after a crash."""

PURGES_AT_FIRST_SEQ: Final = Versions(
    before=("2.10.28", "2.11.2"), source="48b87441a; filestore.go: newFileStoreWithCreated"
)
"""A server purges a stream with ``first_seq`` whenever it loads it."""

UNPROPOSED_REMOVALS: Final = Versions(before=("2.11",), source="stream.go: ackMsg")
"""Each replica of a queue removes acknowledged messages alone. Later versions wait for a leader's proposal."""

MIRROR_CHECKS_REVISIONS: Final = Versions(before=("2.11.5",), source="48fecd284; stream.go: setupMirrorConsumer")
"""A mirror compares the expected revision of a key with its own content, and stalls if that differs."""

SOURCE_MOVES_BACK: Final = Versions(before=("2.12.8",), source="83e3d3714; stream.go: trySetupSourceConsumer")
"""A source that meets a shorter origin goes back to the end of that."""

SOURCE_POSITIONS: Final = Versions(since=("2.15",), source="filestore.go: sources.db; stream.go: genSourceHeader")
"""A stream stores how far it has read its sources, and notices an origin that was created again."""

# Backups

NEW_ARCHIVES: Final = Versions(since=("2.15",), source="stream_backup.go: CreateStreamSnapshotV2, RestoreStreamV2")
"""A server writes and reads stream.arc.s2, also of streams in memory. Earlier ones know only tar files."""

CONSUMER_PAUSE: Final = Versions(since=("2.11",), source="consumer.go: PauseUntil")
"""A consumer with ``pause_until`` delivers nothing until then, and an update by a client keeps that setting."""

TAR_COUNTS_AGAINST_LIMITS: Final = Versions(since=("2.10.27", "2.11.1"), source="306781218; stream.go: RestoreStream")
"""A restore adds the unpacked size of a tar file to the reserved bytes."""

# Limits

MULTIPLIES_ALL_RESERVATIONS: Final = Versions(
    before=("2.11.15", "2.12.5"), source="de50354e8; jetstream_cluster.go: tieredStreamAndReservationCount"
)
"""In an account without tiers, ``max_bytes`` of every stream is multiplied by the replicas of the changed one."""

COUNTS_OWN_STORE: Final = Versions(since=("2.14.6",), source="jetstream.go: finalizeDynamicMaxStore")
"""The default of ``max_file`` includes the stored bytes."""

COUNTS_CONSUMERS_BY_TIER: Final = Versions(since=("2.14.6",), source="jetstream_cluster.go: jsClusteredConsumerRequest")
"""The limit of a tier counts only the consumers of that tier."""

DEFAULT_CONSUMER_LIMIT: Final = Versions(since=("2.15",), source="jetstream_api.go: JSDefaultMaxConsumersPerStream")
"""A stream without a limit of consumers gets a default one."""

# Requests

SYSTEM_RAFTZ: Final = Versions(since=("2.10.26",), source="5f607c86b; events.go: initEventTracking")
"""The system account can request RAFTZ."""

MESSAGE_TRACES: Final = Versions(since=("2.11",), source="msgtrace.go: Nats-Trace-Dest")
"""A server reports the way of a message. Earlier ones deliver a message that should only be traced."""

PRIORITY_GROUPS: Final = Versions(since=("2.11",), source="consumer.go: PriorityGroups")
"""A consumer checks the priority options of a pull."""

PULL_PRIORITIES: Final = Versions(since=("2.12",), source="consumer.go: processNextMsgRequest")
"""A pull can have a priority, which must be from 0 to 9."""

STRICT_REQUESTS: Final = Versions(since=("2.12",), source="opts.go: NoJetStreamStrict")
"""By default, a server refuses JetStream requests with unknown fields."""

LOGS_UNKNOWN_FIELDS: Final = Versions(
    since=("2.11",), before=STRICT_REQUESTS.since, source="jetstream_api.go: unmarshalRequest"
)
"""By default, a server logs a JetStream request with unknown fields, and accepts it."""

# Accounts

RELOAD_ENDS_FETCHING: Final = Versions(before=("2.15.4",), source="reload.go: reloadOptions, reloadAuthorization")
"""A reload replaces the resolver by one that is not started, and so fetches no missing account JWTs."""

REFUSES_OLDER_JWTS: Final = Versions(since=("2.15.4",), source="dirstore.go: saveUnlessOlder")
"""A resolver refuses the push of an account JWT that was issued before the one that it stores."""

REFUSES_EXPIRED_OPERATOR: Final = Versions(since=("2.15.4",), source="jwt.go: validateTrustedOperatorsWithTimeCheck")
"""A server does not start with an operator JWT that has expired or is not valid yet."""

# Configuration

PROXY_PROTOCOL: Final = Versions(since=("2.12.2",), source="opts.go: proxy_protocol")
"""The client port can read a PROXY header."""

PROXY_PROTOCOL_WITH_TLS: Final = Versions(since=("2.12.9", "2.14.1"), source="88896bd8d; server.go: createClientEx")
"""It does so also if it requires TLS."""

REFUSES_BARE_ORIGINS: Final = Versions(
    since=("2.11.14", "2.12.5"), source="b6bd2039a; websocket.go: validateWebsocketOptions"
)
"""A server does not start with an allowed origin that lacks http:// or https://."""

REFUSES_INSECURE_CIPHERS: Final = Versions(since=("2.12",), source="opts.go: allow_insecure_cipher_suites")
"""A server does not start with an insecure cipher suite, unless that is allowed."""

REFUSES_SPACES_IN_NAMES: Final = Versions(since=("2.11",), source="opts.go: ErrServerNameHasSpaces")
"""A server does not start with a space in its name, or in that of its cluster or gateway."""

ACCEPTS_OPTIONAL_CERTIFICATES: Final = Versions(
    since=("2.14.10", "2.15.3"), source="opts.go: parseTLS, parseGateway, parseLeafNodes"
)
"""``verify`` can be ``optional``. The same releases add the settings of pings to gateways and leaf nodes."""

ACCEPTS_ML_DSA: Final = Versions(since=("2.15.4",), source="opts.go: allowed_algorithms, max_connect_line")
"""JWTs can have post-quantum signatures, for which there are two new settings."""


def refusing_versions(first: str) -> Versions:
    """Return the versions that refuse a configuration, given the ``first`` of them as a ``ConfigProblem`` has it."""
    for versions in (REFUSES_BARE_ORIGINS, REFUSES_INSECURE_CIPHERS):
        if versions.since[0] == first:
            return versions
    return Versions(since=(first,), source="")
