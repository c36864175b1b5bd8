"""JetStream as configured, as stored and as the servers report it."""

from __future__ import annotations

from typing import Final

from msgspec import Struct

from symphony_doctor.model.evidence import NOT_ASKED, Evidence, Missing
from symphony_doctor.model.identity import Token
from symphony_doctor.model.restore_points import RestorePoint

OWN_NAME: Final = "\0"
"""Stands for a stream's own name in its settings; no subject can hold this character."""


def own_name(stream: str) -> str:
    """Return the bucket name for the stream of a key-value or object store, else the stream name."""
    bucket = stream.removeprefix("KV_").removeprefix("OBJ_") if stream.startswith(("KV_", "OBJ_")) else ""
    return bucket or stream


class StreamConfig(Struct, frozen=True, gc=False):
    """The part of a stream's configuration that checks use.

    ``settings`` is the rest of the configuration as sorted (path, value) pairs, for comparison. In subjects,
    ``OWN_NAME`` replaces the stream's name, so that streams with equal settings share one tuple.
    """

    name: str
    storage: str
    num_replicas: int
    mirror: str | None
    sources: tuple[str, ...]
    settings: tuple[tuple[str, str], ...]

    @property
    def shown(self) -> dict[str, str]:
        """Return the whole configuration as JSON values by the path of their key."""
        name_in_subjects = own_name(self.name)
        return {
            "name": f'"{self.name}"',
            **{path: value.replace(OWN_NAME, name_in_subjects) for path, value in self.settings},
        }

    @property
    def is_file(self) -> bool:
        """Tell whether the stream is on disk; a memory stream has no directory anywhere."""
        return self.storage == "file"


class StreamDirectory(Struct, frozen=True, gc=False):
    """A stream's directory in the store of one node. It has no path, so equal directories of nodes compare equal.

    ``config`` is from meta.inf. If that is unreadable, ``config`` is ``None`` and ``flaw`` is the reason. If it was not
    read, both are ``None`` and ``Seen.lacking`` is the reason. An empty ``name`` stands for the unlisted streams of the
    account.
    """

    account: str
    name: str
    config: StreamConfig | None
    flaw: str | None
    encrypted: bool = False
    """only its server can read the configuration"""
    is_broken: bool = False
    """meta.inf was read but is invalid: truncated, empty or overwritten"""
    is_empty: bool = False
    """it contains neither meta.inf nor messages: a script deleted the files, or the server is creating them"""

    def path(self, store: str) -> str:
        """Return the path of the directory in a store, for use in evidence."""
        return f"{store}/{self.account}/streams/{self.name}"


def unlisted_accounts(directories: Evidence[tuple[StreamDirectory, ...]]) -> frozenset[str]:
    """Return the accounts whose stream directories were not all listed. Any of their streams may be on the node."""
    if isinstance(directories, Missing) or directories.lacking is None:
        return frozenset()
    return frozenset(directory.account for directory in directories.value if not directory.name)


class Disk(Struct, frozen=True):
    """The file system of a directory. ``size`` is in bytes, and ``free`` the bytes that the owner can still use.

    ``mount`` is the mount point, empty if unknown. ``device`` is the local disk, such as ``/dev/sdb1``; empty for other
    file systems. ``share`` is the directory's name on its file server, such as ``nfs1:/export/symphony``, which is the
    same on every host. ``inode`` is the directory's inode with its change time in nanoseconds. It identifies a shared
    directory even if hosts use different names for the file server, and is empty on a local disk. ``files`` is the
    total number of inodes, 0 without a limit. ``free_files`` is the number of free inodes.
    """

    size: int
    free: int
    share: str = ""
    files: int = 0
    free_files: int = 0
    mount: str = ""
    device: str = ""
    inode: str = ""
    is_read_only: bool = False
    """the file system itself is known to be read-only, as after an error of the disk"""

    @property
    def used_percent(self) -> float:
        """Return the percentage of bytes in use."""
        return 100 * (1 - self.free / self.size) if self.size > 0 else 0.0

    @property
    def used_files_percent(self) -> float:
        """Return the percentage of inodes in use."""
        return 100 * (1 - self.free_files / self.files) if self.files > 0 else 0.0


class ConsumerAssignment(Struct, frozen=True, gc=False):
    """A durable consumer in the meta group's state. ``peers`` are the ids of the peers that store its position."""

    name: str
    peers: tuple[str, ...]
    is_in_memory: bool = False


class Assignment(Struct, frozen=True):
    """A stream in the meta group's state. ``peers`` are the ids of its replicas, ``consumers`` its durable ones."""

    account: str
    stream: str
    replicas: int
    storage: str
    peers: tuple[str, ...]
    consumers: tuple[str, ...] = ()
    is_mirror: bool = False
    config: StreamConfig | None = None
    """set only if the servers cannot be queried for it"""
    raft_group: str = ""
    narrow_consumers: tuple[ConsumerAssignment, ...] = ()
    """durable consumers with one or two replicas, or with fewer than the stream"""
    cluster: str = ""
    """the name of the cluster in which servers look for its replicas; empty if unknown"""
    created_at: float = 0.0
    """Unix seconds; 0 if it has several replicas, or if unknown"""


class MetaStore(Struct, frozen=True):
    """The meta group as it was last written to the disk of one node.

    ``system_account`` owns the directory. The quorum is computed from ``size``. ``peers`` are peer ids. ``index`` is
    the last log index, for comparing nodes. ``assignments`` is ``None`` if a newer state was read elsewhere, or if the
    log is encrypted.
    """

    system_account: str
    size: int
    peers: tuple[str, ...]
    index: int
    assignments: tuple[Assignment, ...] | None
    is_encrypted: bool = False
    """the log has entries that only its server can read: ``index`` is that of the last snapshot"""

    @property
    def is_new(self) -> bool:
        """Tell whether the node is known never to have followed a leader."""
        return not self.index and not self.is_encrypted


class Position(Struct, frozen=True):
    """The last message of a stream in the store of one node: ``written_at`` in Unix seconds.

    ``logged_at`` is the time of the last entry in the stream's Raft log, which can hold later messages; 0 for an empty
    log. It is read only if most replicas lack the newest message.
    """

    account: str
    stream: str
    last_sequence: int
    written_at: float
    logged_at: float | None = None


class StoredConsumer(Struct, frozen=True):
    """A consumer that has a directory in a store."""

    account: str
    stream: str
    name: str


class UnusedStore(Struct, frozen=True):
    """A directory with streams that is not the store of nats.config: the store was moved, or it is a copy.

    Only a sample of the positions is read. The others have a ``last_sequence`` of -1.
    """

    path: str
    streams: tuple[Position, ...]


class StoreLayout(Struct, frozen=True):
    """The structure of a store.

    ``raft_groups`` have directories for their log and their snapshots. ``without_blocks`` are the streams, by account
    and name, whose directory has no message block. Even an empty stream has one.
    """

    raft_groups: frozenset[str]
    without_blocks: tuple[tuple[str, str], ...] = ()


class Store(Struct, frozen=True):
    """``<store_dir>/jetstream`` of one node: the accounts that have a directory in it, and its disk.

    ``meta`` and ``positions`` are read only if the servers cannot report on the store. ``positions`` is a sample.
    ``unused`` are other stores in the node's directory or named in its log. ``former_system_account`` is set if another
    account than the configured system account has the meta group's state. ``consumers`` are read only for streams
    outside the meta group's state, which the server deletes. ``deleted_accounts`` are the tokens that a resolver keeps
    of deleted accounts, whose data may still be in the store. ``real_path`` is ``path`` with its symbolic links
    resolved. ``unmounted`` is a mount point above the store that is in /etc/fstab but not mounted. ``not_at_boot`` is
    the store's current mount point, if nothing mounts that disk at boot.
    """

    path: str
    accounts: tuple[str, ...]
    disk: Disk | None
    meta: Evidence[MetaStore] = NOT_ASKED
    positions: tuple[Position, ...] = ()
    unused: tuple[UnusedStore, ...] = ()
    former_system_account: str | None = None
    consumers: tuple[StoredConsumer, ...] = ()
    deleted_accounts: tuple[Token, ...] = ()
    real_path: str = ""
    unmounted: str = ""
    not_at_boot: str = ""
    layout: StoreLayout | None = None
    """``None`` if the store was not listed completely"""
    is_absent: bool = False
    """the directory is known not to exist, as opposed to empty"""
    awaits_copy: bool = False
    """a copy of another store to this one has begun, and is not complete"""
    restore_points: tuple[RestorePoint, ...] = ()
    second_copies: tuple[RestorePoint, ...] = ()
    """the copies of streams that were moved aside, because they have other messages than the cluster"""
    is_link: bool = False
    """the directory itself is a symbolic link, and not only one above it"""
    replaced: UnusedStore | None = None
    """the store that an unfinished copy has moved aside, if some of its streams must come back"""
    is_resolver_fixed: bool = False
    """the node's directory of account JWTs is known to be a symbolic link or a mount point"""
    began_at: float = 0.0
    """when its server first joined the meta group, in Unix seconds. Only read for single replicas"""
    recreated: tuple[Position, ...] = ()
    """the streams with one replica that are older than the store and came back empty, each with its first message"""
    oldest_interest_messages: tuple[Position, ...] = ()
    """empty, except in a bundle of release 0.6.0 or earlier"""


class Replica(Struct, frozen=True, gc=False):
    """A replica as its leader reports it. ``active`` is the seconds since the last contact, ``lag`` in operations.

    ``peer`` is its id in the Raft group. Without any contact since the leader started, only this id is known.
    """

    name: str
    current: bool
    offline: bool
    active: float
    lag: int
    peer: str = ""

    @property
    def has_name(self) -> bool:
        """Tell whether ``name`` is a server name. For an unknown peer it is a sentence with the peer id (raft.go)."""
        return "(peerID:" not in self.name

    @property
    def label(self) -> str:
        """Return the server name, or the peer id if the name is unknown."""
        return self.name if self.has_name or not self.peer else self.peer


class UpstreamState(Struct, frozen=True, gc=False):
    """The state of a mirror or source. ``active`` is the seconds since the last contact, negative for never."""

    name: str
    lag: int
    active: float
    error: str | None


class StreamState(Struct, frozen=True, gc=False):
    """A stream as one server reports it (JSZ). Only the leader's list of replicas is reliable.

    ``created_at``, ``led_since``, ``first_at`` and ``last_at`` are Unix seconds, 0 if the server does not report them.
    The last two are the times of the first and the last message. ``api_level`` is the level that the stream requires of
    a server. ``raft_group`` is empty on a standalone server, and for a stream that is not in the meta group's state.
    """

    account: str
    config: StreamConfig
    created_at: float
    leader: str
    raft_group: str
    replicas: tuple[Replica, ...]
    messages: int
    stored_bytes: int
    last_sequence: int
    upstreams: tuple[UpstreamState, ...]
    led_since: float = 0.0
    first_sequence: int = 0
    first_at: float = 0.0
    last_at: float = 0.0
    consumers: int = 0
    api_level: int = 0
    shortfall: int = 0
    """unacknowledged messages that this replica is proven to lack, in a work queue or an interest stream"""

    @property
    def deleted(self) -> int:
        """Return the number of sequences between the first and the last that have no message (``num_deleted``)."""
        if not self.first_sequence or self.last_sequence <= self.first_sequence:
            return 0
        return max(0, self.last_sequence - self.first_sequence + 1 - self.messages)


class StreamListing(Struct, frozen=True):
    """The streams of one account, as their leaders report them to a user of the account (STREAM.LIST).

    ``unanswered`` are the names of the streams for which no leader responded.
    """

    account: str
    streams: Evidence[tuple[StreamState, ...]]
    unanswered: tuple[str, ...] = ()


class Delivery(Struct, frozen=True, gc=False):
    """Which messages a consumer selects, and how far it has delivered them.

    ``sequence`` is the last stream sequence that it delivered or skipped. ``redelivered`` is the number of messages
    that were delivered again and are not acknowledged, including those that used up ``max_deliver`` (0 for no limit).
    ``filters`` is empty if it selects all subjects. ``policy`` is its deliver policy, such as ``all`` or ``new``.
    ``stream_end`` is the last sequence of the stream in the same response, which is newer than the stream's state.
    ``count`` is the number of all its deliveries, including repeated ones; ``None`` if unknown.
    """

    sequence: int
    redelivered: int = 0
    max_deliver: int = 0
    filters: tuple[str, ...] = ()
    policy: str = "all"
    stream_end: int = 0
    count: int | None = None


class Consumer(Struct, frozen=True, gc=False):
    """A consumer as its leader reports it (JSZ).

    ``active_at`` is the time of its creation or of its last message, in Unix seconds. ``waiting`` is the number of
    messages that are not delivered yet. ``unacknowledged`` is the number of messages that are delivered but not
    acknowledged, and ``limit`` is the setting ``max_ack_pending`` (0 for no limit). ``has_client`` is true if a
    client waits for messages, ``has_conditions`` if the consumer has a priority policy, which can hold them back.
    ``acknowledged`` is the stream sequence of the ack floor. ``repeated`` is the least number of redeliveries since
    then. ``unheard`` contains the servers whose replicas do not respond to the leader, by name or else by peer id.
    ``leader`` is empty if the server that reports the consumer knows none.
    """

    account: str
    stream: str
    name: str
    leader: str
    waiting: int
    unacknowledged: int
    limit: int
    acknowledged: int
    has_client: bool
    is_paused: bool
    active_at: float
    has_conditions: bool = False
    unheard: tuple[str, ...] = ()
    repeated: int = 0
    is_durable: bool = False
    """its position outlasts its client: it has a durable name, or it requires acknowledgements and has an
    ``inactive_threshold`` of an hour or more"""
    is_in_memory: bool = False
    """it is configured to keep its position in memory; on a stream in memory every consumer does"""
    num_replicas: int = 0
    """as configured. With 0, it has as many as its stream, or one if it lacks a durable name and the stream's
    retention is ``limits``"""
    followers: tuple[str, ...] = ()
    """the other servers with a replica, by name or else by peer id"""
    delivery: Delivery | None = None
    """``None`` if unknown, as in older bundles"""
    is_kept: bool = False
    """its inactive threshold is at least an hour"""
    has_durable_name: bool = True
    """also true if unknown, as in older bundles"""


class Responder(Struct, frozen=True, gc=False):
    """A subscription on which a client responds to requests (CONNZ).

    ``is_declared`` is true for a service of the NATS service API or of Symphony. Otherwise only the traffic of the
    connection indicates that it responds.
    """

    account: str
    subject: str
    is_declared: bool


class MetaSnapshot(Struct, frozen=True):
    """The last snapshot of the meta group on one server, and the log entries since then (from 2.11.11 and 2.12.2).

    ``taken_at`` is in Unix seconds and ``duration`` in seconds. Both are 0 if the server took none since its start.
    """

    pending_entries: int
    pending_bytes: int
    taken_at: float
    duration: float


class MetaView(Struct, frozen=True):
    """The meta group as one server reports it (JSZ ``meta_cluster``). ``leader`` is empty if it has no leader.

    ``pending`` is the number of API requests in the server's queues. It and ``snapshot`` are ``None`` if unknown.
    """

    leader: str
    size: int
    replicas: tuple[Replica, ...]
    pending: int | None = None
    snapshot: MetaSnapshot | None = None


class ApiRequests(Struct, frozen=True, gc=False):
    """Counters of JetStream API requests since the server started. ``errors`` are the refused ones among ``total``.

    With an ``account``, they are the sum over all servers as this server knows it, and ``in_flight`` is 0.
    """

    total: int
    errors: int
    in_flight: int = 0
    account: str = ""


class JetStream(Struct, frozen=True):
    """JetStream state that one server reports (JSZ). Sizes in bytes; ``meta`` is ``None`` when standalone.

    ``unresolved`` are the JWTs that the server uses for accounts with streams, and that no resolver has any more.
    ``api_level`` determines which streams the server can load; it is 0 before 2.11. ``consumers`` are those that the
    server leads. ``consumers_lacking`` is the reason why some of them are unknown. ``api`` is ``None`` if unknown.
    ``account_api`` has only the accounts with refused requests. ``responders`` are the services among the server's
    clients, whose subjects a stream must not acknowledge.
    """

    enabled: bool
    store_dir: str
    max_memory: int
    max_storage: int
    memory: int
    storage: int
    reserved_memory: int
    reserved_storage: int
    meta: MetaView | None
    accounts: tuple[str, ...]
    streams: tuple[StreamState, ...]
    unresolved: tuple[Token, ...] = ()
    api_level: int = 0
    consumers: tuple[Consumer, ...] = ()
    consumers_lacking: Missing | None = None
    api: ApiRequests | None = None
    account_api: tuple[ApiRequests, ...] = ()
    responders: Evidence[tuple[Responder, ...]] = NOT_ASKED
    unsubscribed: Evidence[tuple[tuple[str, str, str], ...]] = NOT_ASKED
    """account, stream and subject that the server passes neither to the stream nor to its leader, in a sample"""


def reported_accounts(jetstream: Evidence[JetStream]) -> frozenset[str] | None:
    """Return the accounts in a server's incomplete JSZ response; ``None`` if the response is complete or missing."""
    if isinstance(jetstream, Missing) or jetstream.lacking is None:
        return None
    return frozenset(jetstream.value.accounts)


class MetaPeer(Struct, frozen=True):
    """A peer of the meta group (RAFTZ). ``name`` is empty if the server does not know it."""

    peer_id: str
    name: str


class MetaGroup(Struct, frozen=True):
    """The Raft group ``_meta_`` on one server (RAFTZ): quorum as that server counts it.

    ``stuck_changes`` is the number of log entries that the server has received, if it applied none for some seconds.
    """

    state: str
    size: int
    quorum_needed: int
    leader: str
    peers: tuple[MetaPeer, ...]
    stuck_changes: int = 0


class Stream(Struct, frozen=True, gc=False):
    """One stream of the cluster, merged from all servers and all node directories.

    ``state`` is the leader's response, else that of any replica, else ``None``. ``by_leader`` is true for the leader's.
    ``listed_by`` are the nodes whose server lists the stream. ``directories`` are the nodes on which its directory was
    found.
    """

    account: str
    account_name: str
    config: StreamConfig
    state: StreamState | None
    by_leader: bool
    leaders: tuple[str, ...]
    listed_by: frozenset[str]
    directories: frozenset[str]
    assigned: frozenset[str] = frozenset()
    """the nodes that the meta group's log assigns a replica to, if their servers could not be queried"""

    @property
    def name(self) -> str:
        """Return the stream's name."""
        return self.config.name

    @property
    def unplaced(self) -> int:
        """Return the number of configured replicas that no server stores; 0 if the leader did not respond.

        A server that removes a peer and finds no other for a stream leaves the place empty. It fills the place only if
        another node joins the meta group (nats-server, removePeerFromStreamLocked, processAddPeer).
        """
        # A server that waits for the meta group after its start leads all of its streams alone, without a Raft group.
        if self.state is None or not self.by_leader or not self.state.raft_group:
            return 0
        return max(0, self.config.num_replicas - 1 - len(self.state.replicas))
