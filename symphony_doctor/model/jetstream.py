"""JetStream as configured, as stored and as the servers report it."""

from __future__ import annotations

from typing import Final

from msgspec import Struct

from symphony_doctor.model.evidence import NOT_ASKED, Evidence, Missing
from symphony_doctor.model.identity import Token

OWN_NAME: Final = "\0"
"""Stands for a stream's own name in its settings; no subject can hold this character."""


def own_name(stream: str) -> str:
    """Return the name that people gave: that of the bucket, where the stream is one of a bucket."""
    bucket = stream.removeprefix("KV_").removeprefix("OBJ_") if stream.startswith(("KV_", "OBJ_")) else ""
    return bucket or stream


class StreamConfig(Struct, frozen=True, gc=False):
    """The part of a stream's configuration that the rules decide on.

    ``settings`` is the rest of the configuration as sorted (path, value) pairs, for comparison. In the subjects
    ``OWN_NAME`` takes the place of the stream's own: streams that are set alike share one tuple.
    """

    name: str
    storage: str
    num_replicas: int
    mirror: str | None
    sources: tuple[str, ...]
    settings: tuple[tuple[str, str], ...]

    @property
    def shown(self) -> dict[str, str]:
        """Return the whole configuration as a server writes it: JSON by the path of its key."""
        own = own_name(self.name)
        return {"name": f'"{self.name}"', **{path: value.replace(OWN_NAME, own) for path, value in self.settings}}

    @property
    def is_file(self) -> bool:
        """Tell whether the stream is on disk; a memory stream has no directory anywhere."""
        return self.storage == "file"


class StreamDirectory(Struct, frozen=True, gc=False):
    """A stream's directory in the store of one node: those of several nodes are equal where these hold the same.

    ``config`` is from its meta.inf, ``None`` with the reason in ``flaw`` where that cannot be read, and without one
    where it was not read at all: ``Seen.lacking`` says why. ``name`` is empty where not all streams of the account are
    known.
    """

    account: str
    name: str
    config: StreamConfig | None
    flaw: str | None
    encrypted: bool = False
    """only its server can read the configuration"""
    is_broken: bool = False
    """meta.inf was read, and is none: it is cut off, empty or overwritten"""
    is_empty: bool = False
    """neither a meta.inf nor messages are there: a script has deleted the files, or the server is making them"""

    def path(self, store: str) -> str:
        """Return where it is in a store, which is where the evidence of it is from."""
        return f"{store}/{self.account}/streams/{self.name}"


def unlisted_accounts(directories: Evidence[tuple[StreamDirectory, ...]]) -> frozenset[str]:
    """Return the accounts of which a node may hold streams that were not seen: none of theirs is known to be absent."""
    if isinstance(directories, Missing) or directories.lacking is None:
        return frozenset()
    return frozenset(each.account for each in directories.value if not each.name)


class Disk(Struct, frozen=True):
    """The file system that a directory is on: bytes in all, and those that its owner can still fill.

    ``mount`` is the directory that it is mounted on, empty where that is not known. ``device`` is the disk of the
    machine that it is on, such as ``/dev/sdb1``: empty for other file systems.
    ``share`` is the directory as its file server has it, such as ``nfs1:/export/symphony``: the same on every host.
    ``inode`` is that of the directory, with the time of its last change in nanoseconds: two hosts see the same only
    of one directory, whatever each calls its file server. It is empty on a disk of the machine.
    ``files`` is how many files and directories there can be (inodes), 0 without a limit, and ``free_files`` how many
    can still be created.
    """

    size: int
    free: int
    share: str = ""
    files: int = 0
    free_files: int = 0
    mount: str = ""
    device: str = ""
    inode: str = ""

    @property
    def used_percent(self) -> float:
        """Return the share that is used up, from 0 to 100."""
        return 100 * (1 - self.free / self.size) if self.size > 0 else 0.0

    @property
    def used_files_percent(self) -> float:
        """Return the share of all possible files that exist, from 0 to 100."""
        return 100 * (1 - self.free_files / self.files) if self.files > 0 else 0.0


class ConsumerAssignment(Struct, frozen=True, gc=False):
    """A durable consumer that the meta group knows: ``peers`` by id hold its position."""

    name: str
    peers: tuple[str, ...]
    is_in_memory: bool = False


class Assignment(Struct, frozen=True):
    """A stream that the meta group knows: ``peers`` by id hold its replicas, ``consumers`` are its durable ones."""

    account: str
    stream: str
    replicas: int
    storage: str
    peers: tuple[str, ...]
    consumers: tuple[str, ...] = ()
    is_mirror: bool = False
    config: StreamConfig | None = None
    """only where the servers cannot be asked for it"""
    raft_group: str = ""
    narrow_consumers: tuple[ConsumerAssignment, ...] = ()
    """durable consumers that stop with one node: they have one replica or two"""


class MetaStore(Struct, frozen=True):
    """The meta group as it was last written to the disk of one node.

    ``system_account`` owns the directory. ``size`` is what the quorum is counted from, ``peers`` are ids. ``index`` is
    that of the last entry, to compare nodes. ``assignments`` is ``None`` where a newer state was read, or where the
    log of the group is encrypted.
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

    ``logged_at`` is the time of the last entry in the stream's Raft log, which can hold later messages: 0 for an empty
    log. It is read only where most replicas lack the newest message.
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

    ``last_sequence`` of a position is -1 where it was not read: that is done for a sample.
    """

    path: str
    streams: tuple[Position, ...]


class Store(Struct, frozen=True):
    """``<store_dir>/jetstream`` of one node: the accounts that have a directory in it, and its disk.

    ``meta`` and ``positions`` are read only where the servers cannot answer for the store. ``positions`` is a
    sample. ``unused`` are further stores in the node's directory, and those that its log names.
    ``former_system_account`` has the state of a meta group, and the configured system account has none.
    ``consumers`` are read only of streams that no meta group knows: the server deletes them. ``deleted_accounts``
    are the JWTs that the resolver has kept of accounts that were deleted, whose data may still be in the store.
    ``real_path`` is where a symbolic link in ``path`` leads. ``unmounted`` is the directory around it for which
    /etc/fstab has another disk, if that is not mounted. ``not_at_boot`` is where its disk is mounted now, if nothing
    mounts that disk when the machine starts.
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


class Replica(Struct, frozen=True, gc=False):
    """A replica as the leader sees it: ``active`` in seconds since it was heard, lag in operations.

    ``peer`` is its id in the Raft group. A server that was not heard since the leader started has no
    name but that.
    """

    name: str
    current: bool
    offline: bool
    active: float
    lag: int
    peer: str = ""

    @property
    def has_name(self) -> bool:
        """Tell whether the server knew the name: else it stands in a sentence about the id (raft.go)."""
        return "(peerID:" not in self.name

    @property
    def label(self) -> str:
        """Return the name, or the id where there is none."""
        return self.name if self.has_name or not self.peer else self.peer


class UpstreamState(Struct, frozen=True, gc=False):
    """The state of a mirror or source: ``active`` in seconds since it was heard, negative for never."""

    name: str
    lag: int
    active: float
    error: str | None


class StreamState(Struct, frozen=True, gc=False):
    """A stream as one server reports it (JSZ): only the leader's replicas are true.

    ``created_at``, ``led_since``, ``first_at`` and ``last_at``, the times of the first and of the last message, are in
    Unix seconds; they are 0 where the server does not tell them. ``api_level`` is what the stream needs of a server.
    ``raft_group`` is empty where the server runs alone, and for a stream that the meta group does not know.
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


class StreamListing(Struct, frozen=True):
    """The streams of one account, as their leaders report them to a user of the account (STREAM.LIST).

    ``unanswered`` are the names of the streams for which no leader responded.
    """

    account: str
    streams: Evidence[tuple[StreamState, ...]]
    unanswered: tuple[str, ...] = ()


class Consumer(Struct, frozen=True, gc=False):
    """A consumer as its leader reports it (JSZ). Times in Unix seconds; ``active_at`` is its creation or last message.

    ``waiting`` is the number of messages that are not delivered yet. ``unacknowledged`` is the number of messages that
    are delivered but not acknowledged, and ``limit`` its maximum (0 for no limit). ``has_client`` is true if a client
    waits for messages, ``has_conditions`` if the consumer has a priority policy, which can withhold them.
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
    """its position outlasts its client: it has a durable name, or acknowledgements and an hour's inactive threshold"""
    is_in_memory: bool = False
    """it is configured to keep its position in memory; on a stream in memory every consumer does"""
    num_replicas: int = 0
    """as configured; 0 for as many as its stream has"""
    followers: tuple[str, ...] = ()
    """the other servers with a replica, by name or else by peer id"""


class MetaView(Struct, frozen=True):
    """The meta group as one server sees it (JSZ ``meta_cluster``); ``leader`` is empty without one."""

    leader: str
    size: int
    replicas: tuple[Replica, ...]


class JetStream(Struct, frozen=True):
    """JetStream state that one server reports (JSZ). Sizes in bytes; ``meta`` is ``None`` when standalone.

    ``unresolved`` are the JWTs that the server uses for accounts with streams, and that no resolver has any more.
    ``api_level`` tells which streams the server can load; it is 0 before 2.11. ``consumers`` are those that the server
    leads; ``consumers_lacking`` says why some of them are unknown.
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


def reported_accounts(jetstream: Evidence[JetStream]) -> frozenset[str] | None:
    """Return the accounts that a server told of, where its answer is incomplete; ``None`` where it told of all."""
    if isinstance(jetstream, Missing) or jetstream.lacking is None:
        return None
    return frozenset(jetstream.value.accounts)


class MetaPeer(Struct, frozen=True):
    """A peer of the meta group by RAFTZ: ``name`` is empty where the server does not know it."""

    peer_id: str
    name: str


class MetaGroup(Struct, frozen=True):
    """The Raft group ``_meta_`` on one server (RAFTZ): quorum as that server counts it.

    ``stuck_changes`` are those that the server has received, and of which it applied none for some seconds.
    """

    state: str
    size: int
    quorum_needed: int
    leader: str
    peers: tuple[MetaPeer, ...]
    stuck_changes: int = 0


class Stream(Struct, frozen=True, gc=False):
    """One stream of the cluster, merged from all servers and all node directories.

    ``state`` is the leader's answer where there is one, else any member's, else ``None``;
    ``by_leader`` tells whether it is the leader's. ``listed_by`` are the nodes whose server lists
    the stream, ``directories`` the nodes that hold its directory (``None``: no directory was looked at).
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
    """the nodes that have a replica by the log of the meta group, where their servers could not be asked"""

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
