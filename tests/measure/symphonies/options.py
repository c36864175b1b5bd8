"""The fields of ``server.Options`` that a Symphony may set, by their keys in nats.config, with healthy values.

Not drawn are the options that contradict the documentation: other kinds of authentication or resolver, ports and routes
that ignore nats.config, TLS on the WebSocket port, and no log at all. Nor are those that need further systems
(gateways, syslog, OCSP, TPM, a proxy protocol), or that an operator would turn off (tracing, profiling).
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

from tests.hosts.lab import BALANCER, DOMAIN
from tests.hosts.symphonies.description import GIGABYTE, MEGABYTE, TLS_FILES, Symphony

FILE = "file"
PROGRAM = "program"
OVERRIDDEN = "overridden"
"""Who gives an option its value: nats.config; the program, where that has none; the program, although it has one."""

_ANYONE = {FILE: 3, PROGRAM: 4, OVERRIDDEN: 3}
_MOSTLY_FILE = {FILE: 8, PROGRAM: 1, OVERRIDDEN: 1}
"""for a key that the specification shows in nats.config"""
_ALWAYS_IN_FILE = {FILE: 8, OVERRIDDEN: 2}
_EVERY_ADDRESS = "0.0.0.0"  # noqa: S104 - in a network namespace of its own

Entries = dict[str, Any]


@dataclass(frozen=True)
class Option:
    """One key, or several that belong together."""

    values: tuple[Entries, ...]
    sources: dict[str, int]
    """the weight of each source"""
    chance: float | None
    """that anyone sets it; ``None`` for the chance that the seed draws for all minor options"""
    unused: tuple[Entries, ...] = ()
    """what nats.config can have, besides the values, if the program overrides it"""

    @property
    def name(self) -> str:
        return next(iter(self.values[0]))


def _option(
    key: str, *values: object, sources: dict[str, int] = _ANYONE, chance: float | None = None, unused: tuple = ()
) -> Option:
    return Option(tuple({key: value} for value in values), sources, chance, tuple({key: value} for value in unused))


_IDENTITY = {
    "operator": "{operator_jwt}",
    "system_account": "{system_key}",
    "resolver_preload.{symphony_key}": "{symphony_jwt}",
}
_LIMITS = tuple(
    {"jetstream.max_mem": memory * MEGABYTE, "jetstream.max_file": disk * GIGABYTE}
    for memory, disk in ((256, 1), (512, 2), (1024, 4))
)

_OF_EVERY_INSTALLATION = (
    Option((_IDENTITY,), _ALWAYS_IN_FILE, 1),
    _option("server_name", "{host}", "symphony-{host}", f"{{host}}.{DOMAIN}", sources=_MOSTLY_FILE, chance=1),
    _option("server_tags", ["symphony"], ["symphony", "host:{host}"]),
    _option("server_metadata", {"product": "symphony"}),
    # listeners
    _option("host", _EVERY_ADDRESS, "{address}", chance=0.7, unused=("localhost",)),
    _option("client_advertise", f"{{host}}.{DOMAIN}:{{port}}", "{address}:{port}", f"{BALANCER}:4222"),
    Option((TLS_FILES,), {FILE: 6, PROGRAM: 3, OVERRIDDEN: 1}, 0.3),
    _option("http", "127.0.0.1:8222", "0.0.0.0:8222", "127.0.0.1:18222", chance=0.3),
    _option("http_base_path", "/nats"),
    _option("leafnodes.port", 7422),
    _option("mqtt.port", 1883),
    _option("websocket.host", _EVERY_ADDRESS, "{address}"),
    _option("websocket.advertise", f"{BALANCER}:80"),
    _option("websocket.allowed_origins", [f"https://{BALANCER}"]),
    _option("websocket.compression", True, False),  # noqa: FBT003
    _option("websocket.handshake_timeout", "5s", "10s"),
    _option("websocket.jwt_cookie", "symphony_session"),
    # routes
    _option("cluster.name", "symphony-cluster", "production", sources=_MOSTLY_FILE, chance=1),
    _option("cluster.listen", "0.0.0.0:{route_port}", "{address}:{route_port}", sources=_ALWAYS_IN_FILE, chance=1),
    _option("cluster.routes", "{routes}", "{routes_by_address}", sources={FILE: 1}, chance=1),
    _option("cluster.advertise", f"{{host}}.{DOMAIN}:{{route_port}}", "{address}:{route_port}"),
    _option("cluster.no_advertise", True, False),  # noqa: FBT003
    _option("cluster.connect_retries", 30, 120),
    _option("cluster.pool_size", -1, 1, 5),
    _option("cluster.compression", "off", "s2_fast", "s2_auto"),
    _option("cluster.ping_interval", "10s", "20s"),
    # JetStream is on if anyone sets one of its keys
    Option(_LIMITS, {FILE: 6, PROGRAM: 2, OVERRIDDEN: 2}, 1),
    _option("jetstream.domain", "symphony", "hub"),
    _option("jetstream.key", "{salt}"),
    _option("jetstream.sync_interval", "always", "10s", "1m"),
    Option(({"jetstream.unique_tag": "host:", "server_tags": ["host:{host}"]},), _ANYONE, None),
    _option("jetstream.strict", True, False),  # noqa: FBT003
    _option("jetstream.max_outstanding_catchup", 32 * MEGABYTE, 128 * MEGABYTE),
    _option("jetstream.max_buffered_msgs", 20_000, 50_000),
    _option("jetstream.request_queue_limit", 20_000, 50_000),
    _option("jetstream.limits.max_ack_pending", 10_000, 50_000),
    _option("jetstream.limits.max_ha_assets", 2000, 5000),
    _option("jetstream.limits.max_request_batch", 1000, 5000),
    # resolver
    _option("resolver.interval", "2m", "1m", "30s", sources=_MOSTLY_FILE, chance=1),
    _option("resolver.timeout", "1.9s", "5s", sources=_MOSTLY_FILE, chance=1),
    _option("resolver.allow_delete", True, False, chance=0.5),  # noqa: FBT003
    _option("resolver.limit", 10_000, 100_000),
    # logs and other files
    _option("logfile", "/var/log/symphony/nats.log", "{data}/nats.log", chance=0.6),
    _option("logfile_size_limit", 10 * MEGABYTE, 100 * MEGABYTE),
    _option("logtime", True, False, chance=0.5),  # noqa: FBT003
    _option("logtime_utc", True, False),  # noqa: FBT003
    _option("debug", False, unused=(True,)),  # noqa: FBT003
    _option("pid_file", "/run/symphony/nats.pid", "{data}/nats.pid"),
    _option("ports_file_dir", "/run/symphony"),
    _option("connect_error_reports", 10, 60),
    # limits and deadlines
    _option("max_payload", MEGABYTE, 4 * MEGABYTE, 8 * MEGABYTE, chance=0.5),
    _option("max_pending", 64 * MEGABYTE, 128 * MEGABYTE),
    _option("max_connections", 1000, 10_000),
    _option("max_subscriptions", 10_000, 100_000),
    _option("max_control_line", 8192, 65536),
    _option("max_closed_clients", 1000, 20_000),
    _option("no_sublist_cache", True, False),  # noqa: FBT003
    _option("ping_interval", "20s", "1m"),
    _option("ping_max", 3, 5),
    _option("write_deadline", "5s", "30s"),
    _option("authorization.timeout", 5, 10),
    _option("lame_duck_duration", "30s", "1m"),
)


def options_of(symphony: Symphony) -> list[Option]:
    """Return the options with the values that work in the directories and on the ports of an installation."""
    directory = symphony.data if symphony.changes_directory else symphony.working_directory
    stores = ["{data}/storage"]
    resolvers = ["{data}/accounts"]
    if directory == symphony.data:
        stores.append("storage")
        resolvers.append("./accounts")
    # the server creates the resolver's directory while it parses the file, so even an unused one must be writable
    unused_resolvers = ("{data}/jwt", "{configuration}/accounts", *(["./accounts"] if directory != "/" else []))
    unused_stores = ("./storage", "{configuration}/storage", "/var/lib/nats", "/tmp/nats")  # noqa: S108
    options = [
        _option("jetstream.store_dir", *stores, chance=1, unused=unused_stores),
        _option("resolver.dir", *resolvers, chance=1, unused=unused_resolvers),
    ]
    if symphony.has_equal_ports:
        defaults = {FILE: 8, PROGRAM: 2}
        options.append(_option("port", 4222, sources=defaults, chance=1))
        options.append(Option(({"websocket.port": 9222, "websocket.no_tls": True},), defaults, 1))
    return [*options, *_OF_EVERY_INSTALLATION]
