"""The immutable snapshot of a cluster: its nodes with their evidence, and the values derived from all nodes."""

from __future__ import annotations

import posixpath
from bisect import bisect_left
from enum import StrEnum
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from symphony_doctor.legacy.arguments import Version1Arguments
from symphony_doctor.model.access import RefusedLogin, UsedAccess
from symphony_doctor.model.accounts import Account, AccountFile
from symphony_doctor.model.backups import Backups, BackupSummary
from symphony_doctor.model.certificate import Certificate, PortCertificate
from symphony_doctor.model.client_path import ClientPath
from symphony_doctor.model.configuration import NatsConfig, SymphonyConfig
from symphony_doctor.model.evidence import NOT_ASKED, Evidence, Missing, Reason, Seen
from symphony_doctor.model.identity import Located, OperatorIdentity, Preloaded, Token
from symphony_doctor.model.instance import Instance
from symphony_doctor.model.jetstream import (
    JetStream,
    MetaGroup,
    Store,
    Stream,
    StreamConfig,
    StreamDirectory,
    StreamListing,
    StreamState,
)
from symphony_doctor.model.kubernetes import Pod
from symphony_doctor.model.listeners import Listeners
from symphony_doctor.model.load_balancer import LoadBalancer
from symphony_doctor.model.log import Log
from symphony_doctor.model.probe import ProbeResults
from symphony_doctor.model.server import (
    CpuThrottling,
    DiskWaits,
    ForeignServer,
    Greeting,
    Health,
    LostClient,
    MemoryUse,
    Ping,
    Route,
    RouteGreeting,
    Running,
    Server,
)
from symphony_doctor.model.services import ClusterInfo, Extension, Ui
from symphony_doctor.model.start_faults import StartFault
from symphony_doctor.model.stored_copy import StoredCopies

BUNDLE_SEPARATOR: Final = "#bundle:"
"""Stands between the path of a bundle and a directory in it, if another bundle has the same directory."""


class Kind(StrEnum):
    """The kinds of evidence. Each names a field of ``Node``, or of ``Cluster`` if it is in ``CLUSTER_KINDS``."""

    SYMPHONY_CONFIG = "symphony_config"
    NATS_CONFIG = "nats_config"
    ACCOUNT_FILES = "account_files"
    STREAM_DIRECTORIES = "stream_directories"
    GREETING = "greeting"
    SERVER = "server"
    ROUTES = "routes"
    JETSTREAM = "jetstream"
    META_GROUP = "meta_group"
    HEALTH = "health"
    LOST_CLIENTS = "lost_clients"
    RESOLVER_ACCOUNTS = "resolver_accounts"
    RUNNING = "running"
    SERVER_NAME = "server_name"
    CLUSTER_NAME = "cluster_name"
    OPERATOR = "operator"
    SYSTEM_ACCOUNT = "system_account"
    PRELOAD = "preload"
    JETSTREAM_ENABLED = "jetstream_enabled"
    CONFIGURED_ROUTES = "configured_routes"
    ACCOUNTS = "accounts"
    ACCOUNT_CLAIMS = "account_claims"
    STREAMS = "streams"
    LISTENERS = "listeners"
    LOG = "log"
    VERSION = "version"
    ROUTE_TLS = "route_tls"
    CERTIFICATES = "certificates"
    STORE = "store"
    DISK_WAITS = "disk_waits"
    CPU_THROTTLING = "cpu_throttling"
    MEMORY_USE = "memory_use"
    POD = "pod"
    INSTANCE = "instance"
    PING = "ping"
    UI = "ui"
    STORED_COPIES = "stored_copies"

    LOAD_BALANCERS = "load_balancers"
    CLUSTER_INFO = "cluster_info"
    CREDENTIALS = "credentials"
    EARLIER = "earlier"
    EXTENSIONS = "extensions"
    PROBE = "probe"
    CLIENT_PATHS = "client_paths"
    BACKUPS = "backups"


CLUSTER_KINDS = frozenset(
    {
        Kind.LOAD_BALANCERS,
        Kind.CLUSTER_INFO,
        Kind.CREDENTIALS,
        Kind.EXTENSIONS,
        Kind.PROBE,
        Kind.CLIENT_PATHS,
        Kind.BACKUPS,
        Kind.EARLIER,
    }
)
"""The kinds of evidence that belong to no single node."""

ONE_SAMPLE = Missing.of(Reason.ONE_SAMPLE)
NO_BACKUPS = Missing.of(Reason.NOT_GIVEN, detail="backup directory in the inventory")


class ConfiguredRoute(Struct, frozen=True):
    """A route that a node is configured with.

    ``targets`` are the names of the nodes that can be at the address: none if it is not a node's address, several if it
    is ambiguous. ``probe`` is the response to a connection from the doctor's machine; from a jump host, it starts on
    the nodes. ``certificate`` is the one that the port presented; it is absent without TLS. ``is_foreign`` is true for
    a server of another cluster.
    """

    address: str
    where: str
    targets: tuple[str, ...]
    probe: Evidence[RouteGreeting]
    certificate: Evidence[Certificate] = NOT_ASKED
    is_foreign: bool = False


class HeldStream(Struct, frozen=True, gc=False):
    """A stream on a node, known from its server (``state``), its directory, or only the meta group's log."""

    account: str
    config: StreamConfig
    state: StreamState | None
    is_assigned: bool = False


class Node(Struct, frozen=True, metaclass=Version1Arguments):
    """A node of the cluster, with the evidence from its files, its server and the network.

    The fields up to ``resolver_accounts`` are raw evidence. ``assemble`` merges most others from all sources, and
    defines which source wins a conflict. ``known_from`` lists the sources that name this node: ``files``, ``nats``,
    ``routes``. ``directory`` is the place where its files were read, with the host if that is remote.
    """

    name: str
    known_from: tuple[str, ...] = ()
    client_url: str | None = None
    directory: str | None = None

    symphony_config: Evidence[SymphonyConfig] = NOT_ASKED
    """settings and identities in symphony.config"""
    nats_config: Evidence[NatsConfig] = NOT_ASKED
    """the parsed nats.config; single settings may be unknown: see ``configured``"""
    account_files: Evidence[tuple[AccountFile, ...]] = NOT_ASKED
    """account JWTs in the directory of the resolver"""
    stream_directories: Evidence[tuple[StreamDirectory, ...]] = NOT_ASKED
    """streams on the disk, with their stored configuration"""
    greeting: Evidence[Greeting] = NOT_ASKED
    """the INFO message that the client port sends"""
    server: Evidence[Server] = NOT_ASKED
    """the server's own state and options (VARZ)"""
    routes: Evidence[tuple[Route, ...]] = NOT_ASKED
    """open routes to other servers (ROUTEZ)"""
    jetstream: Evidence[JetStream] = NOT_ASKED
    """limits, usage and streams that the server reports (JSZ)"""
    meta_group: Evidence[MetaGroup] = NOT_ASKED
    """peers and leader of the meta group (RAFTZ)"""
    health: Evidence[Health] = NOT_ASKED
    """the server's health check (HEALTHZ)"""
    lost_clients: Evidence[tuple[LostClient, ...]] = NOT_ASKED
    """clients whose last connections the server ended (CONNZ)"""
    resolver_accounts: Evidence[frozenset[str]] = NOT_ASKED
    """public keys of the accounts that the server's resolver has"""

    running: Evidence[Running] = NOT_ASKED
    """whether the server is up, and how that is known"""
    server_name: Evidence[str] = NOT_ASKED
    """name of the server: as it runs, else as configured"""
    cluster_name: Evidence[str] = NOT_ASKED
    """name of the NATS cluster: as it runs, else as configured"""
    operator: Evidence[OperatorIdentity] = NOT_ASKED
    """operators that the server trusts"""
    system_account: Evidence[str] = NOT_ASKED
    """public key of the system account"""
    preload: Evidence[tuple[Preloaded, ...]] = NOT_ASKED
    """account JWTs in nats.config"""
    jetstream_enabled: Evidence[bool] = NOT_ASKED
    """whether JetStream is on"""
    configured_routes: Evidence[tuple[ConfiguredRoute, ...]] = NOT_ASKED
    """routes in nats.config, with the result of a connection to each"""
    accounts: Evidence[frozenset[str]] = NOT_ASKED
    """public keys of all accounts that the node has"""
    account_claims: Evidence[tuple[Account, ...]] = NOT_ASKED
    """the same accounts with their JWTs"""
    streams: Evidence[tuple[HeldStream, ...]] = NOT_ASKED
    """streams that the node's server reports, or that are on its disk"""
    listeners: Evidence[Listeners] = NOT_ASKED
    """addresses and ports that clients and load balancers use"""
    log: Evidence[tuple[Log, ...]] = NOT_ASKED
    """events in the logs of the server"""
    version: Evidence[str] = NOT_ASKED
    """version of nats-server"""
    route_tls: Evidence[bool] = NOT_ASKED
    """whether routes use TLS"""
    certificates: Evidence[tuple[PortCertificate, ...]] = NOT_ASKED
    """certificates of the ports"""

    store: Evidence[Store] = NOT_ASKED
    """the directory that JetStream stores its data in"""
    disk_waits: Evidence[DiskWaits] = NOT_ASKED
    """threads of the server that wait for a disk; only of servers on the doctor's own machine"""
    cpu_throttling: Evidence[CpuThrottling] = NOT_ASKED
    """how often the CPU limit of the server stopped it"""
    memory_use: Evidence[MemoryUse] = NOT_ASKED
    """how much of its memory limit the server uses"""
    pod: Evidence[Pod] = NOT_ASKED
    """the pod that the node runs in; absent where it runs in none"""
    ui: Evidence[Ui] = NOT_ASKED
    """responses of the Symphony web interface"""
    instance: Evidence[Instance] = NOT_ASKED
    """the unit or process that runs the node on its host; absent for a copy of its directory"""
    ping: Evidence[Ping] = NOT_ASKED
    """name, version and clock of the server, as it reports them to an ordinary account (STATZ)"""
    stored_copies: Evidence[StoredCopies] = NOT_ASKED
    """the messages on the disk, verified against their checksums and the other replicas"""

    def configured(self, *keys: str) -> Evidence[NatsConfig]:
        """Return nats.config, or ``Missing`` if one of the settings, such as ``jetstream.max_mem``, is unknown."""
        config = self.nats_config
        if not isinstance(config, Seen):
            return config
        return config.value.lacking(*keys) or config

    @property
    def host_directory(self) -> str | None:
        """Return the path of the node's directory on its own host; ``None`` if its files were not read."""
        if self.directory is None:
            return None
        if "://" not in self.directory:
            _bundle, _, path = self.directory.rpartition(BUNDLE_SEPARATOR)
            return path
        scheme, _, place = self.directory.partition("://")
        # the path follows the host, or the namespace and the name of a pod
        parts_before_path = 2 if scheme.endswith("k8s") else 1
        *_, path = place.split("/", parts_before_path)
        return f"/{path}"

    @property
    def working_directory(self) -> str | None:
        """Return the base directory of relative paths in nats.config; ``None`` if it is unknown.

        It follows from the full path of the store if ``store_dir`` is relative. Otherwise it is the working
        directory of the node's unit or process, unless that is the root directory.
        """
        base_of_store = _base_of_relative_store(self)
        if base_of_store is not None:
            return base_of_store
        instance_directory = self.instance.value.working_directory if isinstance(self.instance, Seen) else ""
        return instance_directory if instance_directory not in {"", "/"} else None

    @property
    def peer_name(self) -> str:
        """Return the node's server name, which its peers use; the node's name if the server name is unknown."""
        return self.server_name.value if isinstance(self.server_name, Seen) else self.name

    def shares_machine_with(self, other: Node) -> bool:
        """Tell whether both nodes run on the doctor's machine.

        Their directories must be local. Their client ports must differ, because two servers of one host cannot share
        a port.
        """
        for node in (self, other):
            if not node.directory or "://" in node.directory:
                return False
        if isinstance(self.nats_config, Missing) or isinstance(other.nats_config, Missing):
            return False
        client = self.nats_config.value.client
        other_client = other.nats_config.value.client
        return client is not None and other_client is not None and client.port != other_client.port

    @property
    def is_up(self) -> bool:
        """Tell whether the node's server is known to be running."""
        return isinstance(self.running, Seen) and self.running.value.up

    @property
    def is_down(self) -> bool:
        """Tell whether the node's server is known to be down. False if its state is unknown."""
        return isinstance(self.running, Seen) and not self.running.value.up

    @property
    def has_process(self) -> bool:
        """Tell whether the host of the node shows a process of its server."""
        return isinstance(self.instance, Seen) and self.instance.value.is_running is True

    @property
    def loading(self) -> tuple[str, ...]:
        """Return the streams, by account and name, that the node's server is still loading after its start."""
        return self.running.value.loading if isinstance(self.running, Seen) else ()


def _base_of_relative_store(node: Node) -> str | None:
    """Return the directory against which a node's relative ``store_dir`` was resolved; ``None`` if it is unknown.

    With the store_dir ``data``, the store /opt/symphony/data/jetstream shows the directory /opt/symphony.
    """
    jetstream = node.nats_config.value.jetstream if isinstance(node.nats_config, Seen) else None
    store_dir = posixpath.normpath(jetstream.store_dir.value) if jetstream and jetstream.store_dir else ""
    store_path = node.store.value.path if isinstance(node.store, Seen) else ""
    relative_part = f"/{store_dir}/jetstream"
    if store_path.startswith("/") and store_path.endswith(relative_part):
        return store_path.removesuffix(relative_part)
    return None


class Cluster(Struct, frozen=True, metaclass=Version1Arguments):
    """The snapshot of a cluster at ``observed_at`` (Unix seconds).

    ``streams``, ``accounts`` and ``symphony_account`` are derived from the nodes' evidence. Streams are sorted by
    account and name, accounts by key. ``symphony_account`` owns the system buckets; it is ``None`` if unknown.
    """

    observed_at: float
    name: str
    nodes: tuple[Node, ...]
    streams: tuple[Stream, ...] = ()
    accounts: tuple[Account, ...] = ()
    symphony_account: str | None = None

    load_balancers: Evidence[tuple[LoadBalancer, ...]] = NOT_ASKED
    cluster_info: Evidence[ClusterInfo] = NOT_ASKED
    credentials: Evidence[tuple[Located[Token], ...]] = NOT_ASKED
    """the claims of the credentials files that were given, each with its path"""

    earlier: Evidence[Cluster] = ONE_SAMPLE
    """an earlier sample, with only the responses of the same servers some seconds before"""

    foreign_servers: tuple[ForeignServer, ...] = ()
    """servers of another cluster that nodes have routes to; they do not count as nodes"""

    unseen: tuple[str, ...] = ()
    """one sentence for each requested address that does not respond and belongs to no node"""

    access: tuple[UsedAccess, ...] = ()
    """how the state of the servers was obtained, the best means first"""

    listings: tuple[StreamListing, ...] = ()
    """streams that users of ordinary accounts have listed; they are in ``streams`` too"""

    extensions: Evidence[tuple[Extension, ...]] = NOT_ASKED
    """the services that the inventory expects, with their responses"""

    probe: Evidence[ProbeResults] = NOT_ASKED
    """what `probe` has tried; only that command runs the checks that need it"""

    client_paths: Evidence[tuple[ClientPath, ...]] = NOT_ASKED
    """connections as clients make them: to public addresses, WebSocket ports and advertised addresses"""

    backups: Evidence[Backups] = NO_BACKUPS
    """the backups in the directory that the inventory names"""

    refused_logins: tuple[RefusedLogin, ...] = ()
    """the doctor's own logins that servers refused, other than for invalid credentials that it was given"""

    start_faults: tuple[StartFault, ...] = ()
    """what the findings on this snapshot state about the next starts; the engine adds it for the gate"""

    def node(self, name: str) -> Node | None:
        """Return the node of that name; ``None`` if there is none."""
        return next((node for node in self.nodes if node.name == name), None)

    def stream(self, account: str, name: str) -> Stream | None:
        """Return the stream of that name in the account with that public key; ``None`` if there is none."""
        index = bisect_left(self.streams, (account, name), key=lambda stream: (stream.account, stream.name))
        if index == len(self.streams):
            return None
        stream = self.streams[index]
        return stream if (stream.account, stream.name) == (account, name) else None

    def account(self, key: str) -> Account | None:
        """Return the account with that public key; ``None`` if there is none."""
        index = bisect_left(self.accounts, key, key=lambda account: account.key)
        if index == len(self.accounts):
            return None
        account = self.accounts[index]
        return account if account.key == key else None

    @property
    def newest_backup(self) -> BackupSummary | None:
        """Return the newest complete backup of this cluster; ``None`` if none is known."""
        accounts = frozenset(node.system_account.value for node in self.nodes if isinstance(node.system_account, Seen))
        return self.backups.value.newest(accounts) if isinstance(self.backups, Seen) else None

    @property
    def size(self) -> int:
        """Return the number of nodes, up or not."""
        return len(self.nodes)

    @property
    def majority(self) -> int:
        """Return the majority of the nodes: ``size // 2 + 1``."""
        return self.size // 2 + 1


if {*Node.__struct_fields__} - {"name", "known_from", "client_url", "directory"} != {*Kind} - CLUSTER_KINDS:
    raise AssertionError("Kind and the evidence fields of Node must name the same things")
if not {kind.value for kind in CLUSTER_KINDS} <= {*Cluster.__struct_fields__}:
    raise AssertionError("CLUSTER_KINDS and the evidence fields of Cluster must name the same things")


def with_earlier(cluster: Cluster, before: Cluster) -> Cluster:
    """Return the cluster with an earlier sample."""
    return replace(
        cluster, earlier=Seen(replace(before, earlier=ONE_SAMPLE), "the server responses of an earlier sample")
    )
