"""Decoding of VARZ, ROUTEZ, RAFTZ, HEALTHZ and CONNZ into values of the model. For JSZ, see ``jsz``.

Only the fields in use are declared, and others are ignored. A wrong type raises an error that names the JSON path.
"""

from collections.abc import Callable, Iterator
from datetime import datetime
from typing import Any, Generic, NamedTuple, TypeVar

import msgspec

from symphony_doctor.formats.nats.api_responses import ApiError, Time, Whole
from symphony_doctor.formats.nats.permissions import Permissions
from symphony_doctor.formats.patterns import lazy_pattern
from symphony_doctor.model.certificate import Port
from symphony_doctor.model.identity import Flaw, Token
from symphony_doctor.model.jetstream import (
    MetaGroup,
    MetaPeer,
)
from symphony_doctor.model.lookup import by_key
from symphony_doctor.model.server import Health, Listener, LostClient, RaftLog, Route, RouteConnection, Server

T = TypeVar("T")


_MAX_UINT64 = 2**64 - 1

_DURATION = lazy_pattern(r"(?:(\d{1,9})h)?(?:(\d{1,2})m(?!s))?(\d{1,3}(?:\.\d{1,9})?)(s|ms|µs|ns)")
_SECONDS = {"s": 1.0, "ms": 1e-3, "µs": 1e-6, "ns": 1e-9}


def clamp_counter(number: int) -> int:
    """Clamp a counter to the unsigned 64-bit range. A counter that underflowed on the server stays very large."""
    return number if 0 <= number <= _MAX_UINT64 else min(max(number, 0), _MAX_UINT64)


class Identified(msgspec.Struct):
    """The ``server`` part of an envelope."""

    name: str
    id: str


class Envelope(msgspec.Struct, Generic[T]):
    """``{"server": ..., "data": ...}`` or ``{"server": ..., "error": ...}`` (events.go)."""

    server: Identified
    data: T | None = None
    error: ApiError | None = None


class UserInfo(msgspec.Struct):
    """The response to ``$SYS.REQ.USER.INFO``: the user and the account of the connection."""

    user: str = ""
    account: str = ""
    permissions: Permissions | None = None


class _VarzCluster(msgspec.Struct):
    name: str = ""
    addr: str = ""
    cluster_port: Whole = 0
    urls: tuple[str, ...] = ()
    tls_required: bool = False
    tls_cert_not_after: Time | None = None
    pool_size: Whole | None = None


class _VarzRemoteGateway(msgspec.Struct):
    name: str = ""


class _VarzGateway(msgspec.Struct):
    name: str = ""
    gateways: tuple[_VarzRemoteGateway, ...] | None = ()


class _VarzWebSocket(msgspec.Struct):
    host: str = ""
    port: Whole = 0
    no_tls: bool = False
    tls_cert_not_after: Time | None = None


class _VarzSlowConsumers(msgspec.Struct):
    routes: Whole = 0


class _VarzJetStreamStats(msgspec.Struct):
    ha_assets: Whole = 0
    accounts: Whole = 0


class _VarzJetStreamLimits(msgspec.Struct):
    max_ha_assets: Whole = 0
    max_ack_pending: Whole = 0
    max_request_batch: Whole = 0
    default_max_consumers: Whole = 0


class _VarzJetStream(msgspec.Struct):
    config: dict[str, Any] | None = None
    stats: _VarzJetStreamStats | None = None
    limits: _VarzJetStreamLimits | None = None


class Varz(msgspec.Struct):
    """VARZ."""

    server_id: str
    server_name: str
    version: str
    start: Time
    now: Time
    config_load_time: Time
    host: str = ""
    port: Whole = 0
    cluster: _VarzCluster = msgspec.field(default_factory=_VarzCluster)
    gateway: _VarzGateway = msgspec.field(default_factory=_VarzGateway)
    jetstream: _VarzJetStream | None = None
    trusted_operators_jwt: tuple[str, ...] = ()
    trusted_operators_claim: tuple[dict[str, Any], ...] = ()
    system_account: str = ""
    config_digest: str = ""
    tags: tuple[str, ...] | None = ()
    connections: Whole = 0
    max_connections: Whole = 0
    max_subscriptions: Whole = 0
    max_payload: Whole = 0
    max_pending: Whole = 0
    max_control_line: Whole = 0
    ping_interval: Whole = 0
    ping_max: Whole = 0
    write_deadline: Whole = 0
    slow_consumers: Whole = 0
    slow_consumer_stats: _VarzSlowConsumers = msgspec.field(default_factory=_VarzSlowConsumers)
    tls_required: bool = False
    tls_cert_not_after: Time | None = None
    websocket: _VarzWebSocket = msgspec.field(default_factory=_VarzWebSocket)


class _RoutezRoute(msgspec.Struct):
    remote_id: str
    remote_name: str = ""
    is_configured: bool = False
    account: str = ""
    rid: Whole = 0
    ip: str = ""
    start: Time | None = None
    rtt: str = ""
    pending_size: Whole = 0
    out_bytes: Whole = 0
    out_msgs: Whole = 0


class Routez(msgspec.Struct):
    """ROUTEZ, with one entry per connection."""

    routes: tuple[_RoutezRoute, ...] | None = ()
    now: Time | None = None


class _Problem(msgspec.Struct):
    error: str = ""


class Healthz(msgspec.Struct):
    """HEALTHZ with details."""

    status: str
    error: str = ""
    errors: tuple[_Problem, ...] | None = ()


class _Subscription(msgspec.Struct):
    subject: str = ""
    qgroup: str = ""
    msgs: Whole = 0


class ConnzEntry(msgspec.Struct):
    """One connection of CONNZ."""

    cid: Whole = 0
    kind: str = ""
    type: str = ""
    ip: str = ""
    lang: str = ""
    start: Time | None = None
    last_activity: Time | None = None
    name: str = ""
    reason: str = ""
    stop: Time | None = None
    jwt: str = ""
    account: str = ""
    subscriptions: Whole = 0
    subscriptions_list_detail: tuple[_Subscription, ...] | None = ()
    in_msgs: Whole = 0
    pending_bytes: Whole = 0
    out_bytes: Whole = 0

    @property
    def has_connect(self) -> bool:
        """Tell whether the client has sent a CONNECT. Every client library names its language there."""
        return bool(self.lang or self.name or self.jwt)

    @property
    def is_not_nats(self) -> bool:
        """Tell whether the client used another protocol. A server with authentication reports a failed login then."""
        return not self.has_connect and self.reason in {"Authentication Failure", "Protocol Violation", "Parse Error"}


class Connz(msgspec.Struct):
    """CONNZ."""

    connections: tuple[ConnzEntry, ...] | None = ()
    now: Time | None = None
    total: Whole = 0


class _RaftPeer(msgspec.Struct):
    name: str = ""


class _RaftWal(msgspec.Struct):
    messages: int = 0
    stored_bytes: int = msgspec.field(default=0, name="bytes")


class RaftGroupLog(msgspec.Struct):
    """The log of one group of RAFTZ."""

    wal: _RaftWal = msgspec.field(default_factory=_RaftWal)


class RaftGroup(msgspec.Struct):
    """One group of RAFTZ."""

    state: str
    size: Whole
    quorum_needed: Whole
    leader: str = ""
    peers: dict[str, _RaftPeer] | None = None
    committed: Whole = 0
    applied: Whole = 0


def server(varz: Varz, read_token: Callable[[str], Token | Flaw], asked_at: float, answered_at: float) -> Server:
    """Convert VARZ to a ``Server``. ``asked_at`` and ``answered_at`` are Unix seconds on the local clock."""
    operators = _trusted_operators(varz, read_token)
    jetstream = varz.jetstream or _VarzJetStream()
    jetstream_config = jetstream.config or {}
    return Server(
        server_id=varz.server_id,
        server_name=varz.server_name,
        version=varz.version,
        cluster_name=varz.cluster.name,
        cluster_host=varz.cluster.addr,
        cluster_port=varz.cluster.cluster_port,
        cluster_routes=varz.cluster.urls,
        client_host=varz.host,
        client_port=varz.port,
        jetstream=bool(jetstream_config),
        operators=operators,
        operator_keys=_operator_keys(varz, operators),
        system_account=varz.system_account or None,
        started_at=varz.start.timestamp(),
        config_loaded_at=varz.config_load_time.timestamp(),
        config_digest=varz.config_digest,
        slow_consumers=varz.slow_consumers,
        slow_routes=varz.slow_consumer_stats.routes,
        # the server read its clock between request and response, so the midpoint is the best estimate
        clock_offset=varz.now.timestamp() - (asked_at + answered_at) / 2,
        round_trip=answered_at - asked_at,
        listeners=tuple(_listeners(varz)),
        connections=varz.connections,
        max_connections=varz.max_connections,
        ha_assets=jetstream.stats.ha_assets if jetstream.stats else 0,
        max_ha_assets=jetstream.limits.max_ha_assets if jetstream.limits else 0,
        settings=tuple(_settings(varz)),
        tags=_lower_case_tags(varz),
        unique_tag=str(jetstream_config.get("unique_tag") or ""),
        route_pool_size=varz.cluster.pool_size,
        gateways=_gateways(varz.gateway),
        jetstream_limits=_jetstream_limits(varz.jetstream),
    )


def _trusted_operators(varz: Varz, read_token: Callable[[str], Token | Flaw]) -> tuple[Token, ...]:
    """Return the operator JWTs that a server trusts, without those that cannot be decoded."""
    decoded_jwts = map(read_token, varz.trusted_operators_jwt)
    return tuple(token for token in decoded_jwts if isinstance(token, Token))


def _lower_case_tags(varz: Varz) -> tuple[str, ...]:
    """Return the tags of a server in lower case."""
    return tuple(tag.lower() for tag in varz.tags or ())


def _operator_keys(varz: Varz, operators: tuple[Token, ...]) -> tuple[str, ...]:
    """Return the distinct keys of the trusted operators: from their decoded JWTs, then from the claims in VARZ."""
    claimed_keys = [claim.get("sub") for claim in varz.trusted_operators_claim]
    keys = [operator.subject for operator in operators] + [key for key in claimed_keys if isinstance(key, str)]
    return tuple(dict.fromkeys(keys))


def _jetstream_limits(jetstream: _VarzJetStream | None) -> tuple[tuple[str, int], ...]:
    limits = msgspec.structs.asdict(jetstream.limits) if jetstream and jetstream.limits else {}
    return tuple((name, limit) for name, limit in limits.items() if limit)


def _gateways(gateway: _VarzGateway) -> tuple[str, ...] | None:
    """Return the names of the other clusters that a server has gateways to; ``None`` if it has no gateway port."""
    names = {remote.name for remote in gateway.gateways or ()} - {gateway.name}
    return tuple(sorted(names)) if gateway.name else None


def _settings(varz: Varz) -> Iterator[tuple[str, str]]:
    """Yield the nats.config settings in VARZ, in the units of the config parser: bytes and seconds."""
    for key in ("max_connections", "max_subscriptions", "max_payload", "max_pending", "max_control_line", "ping_max"):
        yield key, str(getattr(varz, key))
    for key in ("ping_interval", "write_deadline"):
        yield key, f"{getattr(varz, key) / 1e9:g}s"


def _listeners(varz: Varz) -> Iterator[Listener]:
    """Yield the client, route and WebSocket ports that a server has open, with their TLS settings."""
    cluster = varz.cluster
    websocket = varz.websocket
    ports = (
        (Port.CLIENT, varz.host, varz.port, varz.tls_required, varz.tls_cert_not_after),
        (Port.ROUTE, cluster.addr, cluster.cluster_port, cluster.tls_required, cluster.tls_cert_not_after),
        (Port.WEBSOCKET, websocket.host, websocket.port, not websocket.no_tls, websocket.tls_cert_not_after),
    )
    for port, host, number, tls, not_after in ports:
        if number:
            yield Listener(port, host, number, tls, not_after.timestamp() if not_after else None)


def routes(routez: Routez) -> tuple[Route, ...]:
    """Return one route for each remote server in ROUTEZ, with all connections to that server.

    A server opens several connections to each peer: a shared pool, and one for each account that has a route of its
    own. NATS calls these accounts pinned.
    """
    by_remote = by_key(((entry.remote_name, entry.remote_id), entry) for entry in routez.routes or ())
    grouped_routes = []
    for (remote_name, remote_id), entries in sorted(by_remote.items()):
        pinned_accounts = {entry.account for entry in entries if entry.account}
        grouped_routes.append(
            Route(
                remote_name=remote_name,
                remote_id=remote_id,
                connections=len(entries),
                accounts=tuple(sorted(pinned_accounts)),
                configured=any(entry.is_configured for entry in entries),
                details=tuple(_route_connections(entries, routez.now)),
            )
        )
    return tuple(grouped_routes)


def _route_connections(entries: list[_RoutezRoute], now: datetime | None) -> Iterator[RouteConnection]:
    """Convert the connections of one route, in the order of their ids. Omit those whose age is unknown."""
    for entry in sorted(entries, key=lambda entry: entry.rid):
        if now is not None and entry.start is not None:
            yield RouteConnection(
                number=entry.rid,
                host=entry.ip,
                age=(now - entry.start).total_seconds(),
                round_trip=_parse_duration(entry.rtt),
                pending_bytes=entry.pending_size,
                sent_bytes=entry.out_bytes,
                sent_messages=entry.out_msgs,
            )


def _parse_duration(duration: str) -> float:
    """Return the seconds of a duration as Go prints it, such as ``1m2.5s``; 0 for any other text."""
    match = _DURATION.fullmatch(duration)
    if not match:
        return 0.0
    hours, minutes, number, unit = match.groups()
    return 3600 * int(hours or 0) + 60 * int(minutes or 0) + float(number) * _SECONDS[unit]


def raft_logs(raftz: dict[str, dict[str, RaftGroupLog]] | None) -> tuple[RaftLog, ...]:
    """Return the logs of all groups in RAFTZ."""
    logs = []
    for account, groups in (raftz or {}).items():
        for name, group in groups.items():
            logs.append(
                RaftLog(account, name, clamp_counter(group.wal.messages), clamp_counter(group.wal.stored_bytes))
            )
    return tuple(logs)


def was_checked(healthz: Healthz) -> bool:
    """Tell whether the server really ran its health check.

    The server allows 1 ms for checking its ports. On a busy machine, that time can pass before the check starts. The
    error then lists no port, and the server is healthy a moment later (``readyForConnections`` in nats-server).
    """
    return not any(
        message.startswith("failed to be ready for connections") and message.endswith(": ")
        for message in _error_messages(healthz)
    )


def health(healthz: Healthz) -> Health:
    """Return the status of HEALTHZ, with the errors that the server reported."""
    return Health(healthz.status == "ok", _error_messages(healthz))


def _error_messages(healthz: Healthz) -> tuple[str, ...]:
    messages = (healthz.error, *(problem.error for problem in healthz.errors or ()))
    return tuple(dict.fromkeys(message for message in messages if message))


LOSSES = frozenset(
    {
        "Authentication Failure",
        "Authentication Expired",
        "Credentials Revoked",
        "Missing Account",
        "Maximum Message Payload Exceeded",
        "Maximum Subscriptions Exceeded",
    }
)
"""Reasons for closed connections (monitor.go) that no other evidence contains."""


class _LostClientKey(NamedTuple):
    """The values by which closed connections are counted as one client."""

    reason: str
    program: str
    host: str
    user_key: str


def lost_clients(
    connz: Connz, read_token: Callable[[str], Token | Flaw], mask: Callable[[str], str], own_name: str
) -> tuple[LostClient, ...]:
    """Return the clients that a server rejected or disconnected, each with the count and the last time of that.

    The closed connections of one client are counted together if they have the same reason and IP address.
    """
    clients: dict[_LostClientKey, LostClient] = {}
    for entry in _lost_connections(connz, own_name):
        if entry.stop is None:
            continue
        user = _user_of(entry, read_token)
        if user:
            key = _LostClientKey(entry.reason, "", entry.ip, user.subject)
        else:
            # without a JWT, only the name identifies the client. It can be any text, so secrets in it are masked
            key = _LostClientKey(entry.reason, mask(entry.name), entry.ip, "")
        count = 1
        last_at = entry.stop.timestamp()
        if key in clients:
            count += clients[key].count
            last_at = max(clients[key].last_at, last_at)
        clients[key] = LostClient(entry.reason, key.program, entry.ip, user, count, last_at)
    return tuple(clients[key] for key in sorted(clients))


def _lost_connections(connz: Connz, own_name: str) -> list[ConnzEntry]:
    """Return the connections of NATS clients that the server closed for their login or for exceeding a limit.

    The doctor's own connections, whose names start with ``own_name``, and those of other protocols are left out.
    """
    return [
        entry
        for entry in connz.connections or ()
        if entry.reason in LOSSES and not entry.name.startswith(own_name) and not entry.is_not_nats
    ]


def _user_of(entry: ConnzEntry, read_token: Callable[[str], Token | Flaw]) -> Token | None:
    """Return the user JWT of a connection; ``None`` if it has none that can be decoded."""
    token = read_token(entry.jwt) if entry.jwt else None
    return token if isinstance(token, Token) else None


def meta_group(group: RaftGroup) -> MetaGroup:
    """Return RAFTZ's view of the meta group."""
    peers = tuple(MetaPeer(key, peer.name) for key, peer in sorted((group.peers or {}).items()))
    return MetaGroup(group.state, group.size, group.quorum_needed, group.leader, peers)
