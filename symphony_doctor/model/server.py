"""Monitoring data that a running server reports."""

from __future__ import annotations

from msgspec import Struct

from symphony_doctor.model.certificate import Port
from symphony_doctor.model.closed_connections import ClientConnection
from symphony_doctor.model.identity import Share, Token


class Greeting(Struct, frozen=True):
    """INFO, the first line of a client port, before any authentication.

    With ``tls_first``, the port sends it only after the TLS handshake (``handshake_first``).
    """

    server_name: str
    server_id: str
    version: str
    cluster: str
    jetstream: bool
    auth_required: bool
    tls_required: bool
    connect_urls: tuple[str, ...]
    tls_first: bool = False
    delay: float = 0.0
    """from the accepted connection to the greeting, in steps of 0.25 s; 0 if unknown"""


class RouteGreeting(Struct, frozen=True):
    """INFO of a route port, which identifies the server at a route's address.

    With ``tls`` the names are empty, because the port reveals them only to a server that the cluster trusts.
    """

    server_name: str
    server_id: str
    cluster: str
    tls: bool = False
    connect_urls: tuple[str, ...] = ()
    """the client addresses of this server"""
    delay: float = 0.0


class Listener(Struct, frozen=True):
    """A port of a server, as the server reports it (VARZ).

    ``not_after`` is the expiry of its certificate in Unix seconds (servers from 2.11.12 and 2.12.4).
    """

    port: Port
    host: str
    number: int
    tls: bool
    not_after: float | None


class RaftLog(Struct, frozen=True):
    """The entries of a Raft group that no snapshot has replaced yet, on one server (RAFTZ)."""

    account: str
    group: str
    entries: int
    stored_bytes: int


class ClientLoad(Struct, frozen=True):
    """A connection with many subscriptions or a backlog, or one that was dropped as a slow consumer (CONNZ)."""

    name: str
    account: str
    host: str
    number: int
    subscriptions: int
    pending_bytes: int
    sent_bytes: int
    dropped_at: float
    """Unix seconds; 0 while it is open"""


class Server(Struct, frozen=True):
    """VARZ: identity, addresses and times of one server. Times are Unix seconds.

    ``clock_offset`` is the server's clock minus the doctor's, in seconds. Its error is at most half of ``round_trip``,
    the seconds between request and response. ``slow_consumers`` counts since the start; ``slow_routes`` is the part of
    it that was routes. ``max_connections`` is 0 without a limit. ``ha_assets`` are the replicated streams and consumers
    on the server; ``max_ha_assets`` is 0 without a limit. ``settings`` are the nats.config settings that VARZ contains,
    by key. ``account_connections`` are the clients of each account on this server; ``None`` if not reported.
    """

    server_id: str
    server_name: str
    version: str
    cluster_name: str
    cluster_host: str
    cluster_port: int
    cluster_routes: tuple[str, ...]
    client_host: str
    client_port: int
    jetstream: bool
    operators: tuple[Token, ...]
    operator_keys: tuple[str, ...]
    system_account: str | None
    started_at: float
    config_loaded_at: float
    config_digest: str
    slow_consumers: int
    slow_routes: int = 0
    clock_offset: float = 0.0
    round_trip: float = 0.0
    listeners: tuple[Listener, ...] = ()
    connections: int = 0
    max_connections: int = 0
    account_connections: tuple[tuple[str, int], ...] | None = None
    settings: tuple[tuple[str, str], ...] = ()
    ha_assets: int = 0
    max_ha_assets: int = 0
    tags: tuple[str, ...] | None = None
    """``server_tags`` in lower case; ``None`` in bundles of earlier releases"""
    unique_tag: str = ""
    route_pool_size: int | None = None
    """``cluster.pool_size`` in effect, negative without a pool; ``None`` if unknown"""
    gateways: tuple[str, ...] | None = None
    """the other clusters that its gateway port knows; ``None`` without a gateway port, or if unknown"""
    deleted_accounts: tuple[Token, ...] | None = None
    """JWTs of accounts that it has deleted since its start, of those that other servers have; ``None`` if unknown"""
    raft_logs: tuple[RaftLog, ...] | None = None
    """the largest logs in the accounts that have written the most; ``None`` if unknown"""
    recent_connections: tuple[ClientConnection, ...] | None = None
    """closed and open connections of the addresses that had failed or long ones; ``None`` if unknown"""
    client_loads: tuple[ClientLoad, ...] | None = None
    imports: tuple[tuple[str, tuple[Share, ...]], ...] = ()
    """the imports in effect, for a sample of the accounts (ACCOUNTZ)"""
    key_owners: tuple[tuple[str, bool | None], ...] = ()
    """for each temporary signing key in the resolvers, whether its doctor is connected here; ``None`` if unknown"""
    jetstream_limits: tuple[tuple[str, int], ...] = ()
    """the settings of ``jetstream.limits`` that are in effect, by name"""

    def listener(self, port: Port) -> Listener | None:
        """Return the listener of that port; ``None`` if the server has none."""
        return next((listener for listener in self.listeners if listener.port is port), None)


class Ping(Struct, frozen=True):
    """The response of a server to a request that every account can send to all servers (STATZ).

    ``clock_offset`` and ``round_trip`` are as in ``Server``.
    """

    server_id: str
    server_name: str
    version: str
    cluster_name: str
    clock_offset: float
    round_trip: float


class LostClient(Struct, frozen=True):
    """A client whose connections a server closed for one ``reason``, as the server reports it (CONNZ).

    ``user`` has the claims of the client's JWT. Without a JWT it is ``None``, and ``program`` is the client's
    connection name. ``host`` is its address, ``count`` the number of these connections, and ``last_at`` the end of the
    last one in Unix seconds.
    """

    reason: str
    program: str
    host: str
    user: Token | None
    count: int
    last_at: float


class DiskWaits(Struct, frozen=True):
    """Disk stalls of a server: ``waiting`` of its ``threads`` have waited ``seconds`` for one read or write.

    ``percent`` is the share of the last minute in which at least one thread waited for a disk. It comes from
    io.pressure of the server's cgroup, and is 0 if Linux does not count it.
    """

    waiting: int
    threads: int
    seconds: float
    percent: float = 0.0


class CpuThrottling(Struct, frozen=True):
    """How often the CPU limit of a server stopped it: in ``throttled`` of all ``periods``, which take 0.1 s by default.

    Linux counts them since the limit was set, in cpu.stat of the cgroup; without a limit there are none.
    """

    periods: int
    throttled: int

    @property
    def percent(self) -> float:
        """Return the percentage of periods in which the server was throttled."""
        return 100 * self.throttled / self.periods if self.periods else 0.0


class MemoryUse(Struct, frozen=True):
    """The memory that a server uses and its memory limit, in bytes. The page cache does not count.

    Linux counts them for the cgroup that has the limit, with all its processes. Without a limit both are 0.
    """

    used: int
    limit: int

    @property
    def percent(self) -> float:
        """Return the percentage of the limit in use."""
        return 100 * self.used / self.limit if self.limit else 0.0


class RouteConnection(Struct, frozen=True):
    """One connection of a route. ``host`` is the address of its other end, and ``age`` is in seconds.

    ``round_trip`` is in seconds, 0 before the first ping; a server measures it every 30 seconds. ``pending_bytes`` wait
    in the server. ``sent_bytes`` and ``sent_messages`` count all payloads since the start, the pending ones included.
    """

    number: int
    host: str
    age: float
    round_trip: float = 0.0
    pending_bytes: int = 0
    sent_bytes: int = 0
    sent_messages: int = 0


class Route(Struct, frozen=True):
    """The connections of one server to one other (ROUTEZ), grouped by the remote's name.

    ``connections`` counts the pool and the routes of pinned accounts. ``accounts`` are those pinned accounts.
    """

    remote_name: str
    remote_id: str
    connections: int
    accounts: tuple[str, ...]
    configured: bool
    details: tuple[RouteConnection, ...] = ()
    """each of the connections; empty in bundles of earlier releases"""


class ForeignServer(Struct, frozen=True):
    """A server of another cluster that servers of this one have routes to.

    At ``client_address`` it rejected the credentials that this cluster accepts; ``why`` is that error. ``routed_by``
    are the nodes with a route to it.
    """

    name: str
    client_address: str
    why: str
    routed_by: tuple[str, ...]


class Health(Struct, frozen=True):
    """The result of HEALTHZ. ``problems`` are the server's error messages."""

    ok: bool
    problems: tuple[str, ...]


class Running(Struct, frozen=True):
    """State of a node's server, with a sentence on how it is known.

    ``hangs`` is true if its ports accept connections but do not respond. ``loading`` contains the streams, by account
    and name, that the server is still loading after its start. It opens its ports afterwards.
    """

    up: bool
    how: str
    hangs: bool = False
    loading: tuple[str, ...] = ()
