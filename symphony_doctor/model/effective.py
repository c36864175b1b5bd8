"""The one comparison of a running server with its nats.config: the value of each setting, and where it comes from."""

from __future__ import annotations

import re
from collections.abc import Iterator
from enum import Enum, auto
from typing import Final

from msgspec import Struct

from symphony_doctor.model import timing
from symphony_doctor.model.certificate import Port
from symphony_doctor.model.cluster import Node
from symphony_doctor.model.configuration import NatsConfig
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.identity import Located, Token
from symphony_doctor.model.instance import Override
from symphony_doctor.model.server import Server
from symphony_doctor.model.sizes import format_size

SERVER_NAME: Final = "server_name"
CLUSTER_NAME: Final = "cluster.name"
ROUTE_TLS: Final = "cluster.tls"
ROUTES: Final = "cluster.routes"
OPERATOR: Final = "operator"
SYSTEM_ACCOUNT: Final = "system_account"
TLS: Final = "tls"
RESOLVER_DIR: Final = "resolver.dir"
JETSTREAM: Final = "jetstream.enabled"
STORE_DIR: Final = "jetstream.store_dir"
MAX_FILE: Final = "jetstream.max_file"
MAX_MEMORY: Final = "jetstream.max_mem"
DEFAULT_MAX_CONSUMERS: Final = "jetstream.limits.default_max_consumers"

MEMBERSHIP: Final = (SERVER_NAME, CLUSTER_NAME, ROUTE_TLS, OPERATOR, SYSTEM_ACCOUNT)
"""The settings that tie a server to its cluster."""

_COMPUTED: Final = frozenset({MAX_FILE, MAX_MEMORY, SERVER_NAME, CLUSTER_NAME})
_SIZES: Final = frozenset({MAX_FILE, MAX_MEMORY, "max_payload", "max_pending"})

_POSITIVE_NUMBER_OR_SECONDS: Final = r"[1-9][0-9]{0,18}|[0-9.]{0,9}[1-9][0-9.]{0,9}s"


class SettingOrigin(Enum):
    """The source of a running value. Each value completes the sentence "It comes from"."""

    FILE = "nats.config"
    FORMER_FILE = "nats.config as it was when the server loaded it"
    COMMAND_LINE = "the command line"
    ENVIRONMENT = "a variable of the environment"
    SYMPHONY = "Symphony, which sets it itself"
    START = "the command that starts the server"
    """that command is unknown; the server has started with this very file, and other nodes use theirs"""
    COMPUTED = "a default that the server computed at its start"
    VERSION_DEFAULT = "a default of this version"
    UNKNOWN = "an unknown source"


class FileState(Enum):
    """Whether a server runs with the present content of its nats.config."""

    LOADED = auto()
    """it reports the digest of the file"""
    CHANGED = auto()
    """it reports another digest, and the file was written after it loaded its configuration"""
    NEWER = auto()
    """the file was written after that, but no digest shows whether its content has changed"""
    UNKNOWN = auto()
    """another digest alone proves nothing: containers and wrappers may start a server with another file"""


class EffectiveSetting(Struct, frozen=True):
    """A setting of a running server. Values are spelled as in ``Setting.shown``, but texts have no quotation marks."""

    key: str
    value: str
    origin: SettingOrigin
    written: Located[str] | None = None
    """``None`` if nats.config does not set it, or was not read"""
    option: Override | None = None

    @property
    def differs(self) -> bool:
        """Tell whether nats.config has another value."""
        return self.written is not None and self.written.value != self.value

    @property
    def is_raised_in_file(self) -> bool:
        """Tell whether the setting is a number, and nats.config has a higher one."""
        if self.written is None or not (self.value.isdecimal() and self.written.value.isdecimal()):
            return False
        return int(self.written.value) > int(self.value)

    @property
    def shown(self) -> tuple[str, str]:
        """Return the running and the written value for a message. Sizes are rounded if they still differ then."""
        written = self.written.value if self.written else "no value"
        if self.key == ROUTES and self.written is not None:
            return _describe_routes(self.value, written), _describe_routes(written, self.value)
        if self.key not in _SIZES:
            return self.value or "(none)", written or "(none)"
        running_size, written_size = (
            format_size(int(size)) if size.isdecimal() else size for size in (self.value, written)
        )
        if self.differs and running_size == written_size:
            return self.value, written  # rounding would hide the difference
        return running_size, written_size


def _describe_routes(routes: str, other_routes: str) -> str:
    """Describe a list of routes in contrast to another list. Both have addresses that are separated by commas.

    If each list has addresses that the other lacks, name only the first of these, and count the rest. Otherwise return
    the whole list.
    """
    addresses = routes.split(", ")
    other_addresses = other_routes.split(", ")
    only_here = [address for address in addresses if address not in other_addresses]
    only_there = [address for address in other_addresses if address not in addresses]
    if not only_here or not only_there:
        return routes or "(none)"
    first, *rest = only_here
    return f"{first} and {len(rest)} more" if rest else first


def effective_settings(node: Node) -> dict[str, EffectiveSetting]:
    """Return by key the settings that the server of a node reports, each with its origin and its value in nats.config.

    Without access to the server's state, only the names of the server and the cluster are known, from its greeting.
    """
    written_by_key = dict(written_values(node.nats_config.value)) if isinstance(node.nats_config, Seen) else {}
    settings = {}
    for key, value in reported_values(node):
        option = option_for(node, key)
        if option is not None and option.value != value:
            option = None  # the running value does not come from this option
        if key == "port" and option is None:
            continue  # VARZ has the advertised port, if there is one, so it cannot be compared with the file
        written = written_by_key.get(key)
        origin = SettingOrigin.COMMAND_LINE if option else _origin(node, key, value, written)
        settings[key] = EffectiveSetting(key, value, origin, written, option)
    return settings


def differing_settings(node: Node) -> list[EffectiveSetting]:
    """Return the settings in which a server differs from its nats.config."""
    # Symphony gives the routes the TLS of the client port, so the file alone does not decide on that
    return [setting for setting in effective_settings(node).values() if setting.differs and setting.key != ROUTE_TLS]


def pending_settings(node: Node) -> list[EffectiveSetting]:
    """Return the settings that a server still has from a former state of its nats.config."""
    return [setting for setting in differing_settings(node) if setting.origin is SettingOrigin.FORMER_FILE]


def file_state(node: Node) -> FileState:
    """Tell whether the server of a node runs with the present content of its nats.config, by digest and by time."""
    if not isinstance(node.nats_config, Seen) or not isinstance(node.server, Seen):
        return FileState.UNKNOWN
    config = node.nats_config.value
    server = node.server.value
    has_both_digests = bool(config.digest and server.config_digest)
    if has_both_digests and config.digest == server.config_digest:
        return FileState.LOADED
    is_older_than_load = (config.written_at or 0.0) <= server.config_loaded_at
    if is_older_than_load:
        return FileState.UNKNOWN
    return FileState.CHANGED if has_both_digests else FileState.NEWER


def _origin(node: Node, key: str, value: str, written: Located[str] | None) -> SettingOrigin:
    """Return where the running ``value`` of a setting comes from, given that no visible option sets it.

    ``written`` is the value in nats.config; ``None`` if the file does not set it.
    """
    config = node.configured(key)
    if not isinstance(config, Seen):
        return SettingOrigin.UNKNOWN
    if config.value.is_set_by_symphony(key):
        return SettingOrigin.SYMPHONY
    if key in config.value.keys_with_variables:
        return SettingOrigin.ENVIRONMENT
    if written is not None and written.value == value:
        return SettingOrigin.FILE
    if written is None:
        return _origin_of_unwritten_value(node, key)
    return _origin_of_differing_value(node)


def _origin_of_unwritten_value(node: Node, key: str) -> SettingOrigin:
    """Return where a running value comes from if nats.config does not set it: normally from a default.

    The server computes the defaults of its names and of its JetStream limits. All others are fixed for its version.
    """
    if file_state(node) is FileState.CHANGED:
        return SettingOrigin.UNKNOWN  # the file that the server has loaded may have set it
    return SettingOrigin.COMPUTED if key in _COMPUTED else SettingOrigin.VERSION_DEFAULT


def _origin_of_differing_value(node: Node) -> SettingOrigin:
    """Return where a running value comes from if nats.config sets another value.

    If the file has changed, or was written after the server loaded it, the value comes from the former file.
    """
    state = file_state(node)
    if state in {FileState.CHANGED, FileState.NEWER}:
        return SettingOrigin.FORMER_FILE
    # If the server has started with this very file, something has overridden the value at the start. A reload proves
    # nothing, because it can accept a file without applying all of it.
    has_started_with_file = state is FileState.LOADED and not was_reloaded(node)
    return SettingOrigin.START if has_started_with_file else SettingOrigin.UNKNOWN


def was_reloaded(node: Node) -> bool:
    """Tell whether a server reports that it has loaded its configuration again since its start."""
    if not isinstance(node.server, Seen):
        return False
    return node.server.value.config_loaded_at - node.server.value.started_at > timing.SAME_START


def reported_values(node: Node) -> Iterator[tuple[str, str]]:
    """Yield the key and the value of each setting that a server reports in VARZ or its greeting, and in JSZ."""
    if isinstance(node.server, Seen):
        yield from _server_values(node.server.value)
    elif isinstance(node.greeting, Seen):
        yield SERVER_NAME, node.greeting.value.server_name
        if node.greeting.value.cluster:
            yield CLUSTER_NAME, node.greeting.value.cluster
    if isinstance(node.jetstream, Seen) and node.jetstream.value.enabled:
        yield MAX_FILE, str(node.jetstream.value.max_storage)
        yield MAX_MEMORY, str(node.jetstream.value.max_memory)


def _server_values(server: Server) -> Iterator[tuple[str, str]]:
    """Yield the settings that a server reports in VARZ, each as its key in nats.config and its value as text."""
    yield SERVER_NAME, server.server_name
    yield CLUSTER_NAME, server.cluster_name
    yield OPERATOR, ", ".join(sorted(server.operator_keys))
    yield SYSTEM_ACCOUNT, server.system_account or ""
    yield "port", str(server.client_port)
    yield "cluster.port", str(server.cluster_port)
    if server.cluster_routes:
        yield ROUTES, ", ".join(sorted(set(server.cluster_routes)))
    if route_port := server.listener(Port.ROUTE):
        yield ROUTE_TLS, _describe_tls(is_on=route_port.tls)
    if websocket := server.listener(Port.WEBSOCKET):
        yield "websocket.port", str(websocket.number)
    if server.route_pool_size:
        yield "cluster.pool_size", str(server.route_pool_size)
    yield from server.settings
    for name, limit in server.jetstream_limits:
        yield f"jetstream.limits.{name}", str(limit)


def written_values(config: NatsConfig) -> Iterator[tuple[str, Located[str]]]:
    """Yield the settings of a nats.config that can be compared with a running server, spelled as it reports them.

    A key can come twice; the later value counts. Values that the server replaces with its default are omitted.
    """
    for setting in config.settings:
        # the server replaces 0, and most negative numbers, with its default
        if re.fullmatch(_POSITIVE_NUMBER_OR_SECONDS, setting.shown):
            yield setting.key, Located(setting.shown, setting.where)
    yield from _written_ports(config)
    yield from _written_jetstream_limits(config)
    # ``lacking`` is ``None`` if no unresolved variable or include can hide a route
    if config.cluster is not None and config.lacking(ROUTES) is None:
        addresses = sorted({route.address for route in config.cluster.routes})
        yield ROUTES, Located(", ".join(addresses), config.cluster.where)
    # the names of server and cluster, TLS on the routes, the operators and the system account
    yield from _written_membership(config)
    for setting in config.set_by_symphony:
        yield setting.key, Located(setting.shown, setting.where)


def _written_ports(config: NatsConfig) -> Iterator[tuple[str, Located[str]]]:
    """Yield the client, route and WebSocket ports that a nats.config sets to a positive number."""
    route_listen = config.cluster.listen if config.cluster else None
    listeners = {"port": config.client, "cluster.port": route_listen, "websocket.port": config.websocket}
    for key, listen in listeners.items():
        if listen and listen.port > 0:
            yield key, Located(str(listen.port), listen.where)


def _written_jetstream_limits(config: NatsConfig) -> Iterator[tuple[str, Located[str]]]:
    """Yield the disk and memory limits of JetStream in bytes, if a nats.config sets them and they are not negative."""
    if jetstream := config.jetstream:
        for key, size in ((MAX_FILE, jetstream.max_file), (MAX_MEMORY, jetstream.max_memory)):
            if size is not None and size >= 0:
                yield key, Located(str(size), jetstream.where)


def _written_membership(config: NatsConfig) -> Iterator[tuple[str, Located[str]]]:
    """Yield the settings of a nats.config that tie a server to its cluster, as far as they are set and known.

    These are the names of the server and the cluster, TLS on the routes, the operators and the system account.
    """
    if config.server_name is not None:
        yield SERVER_NAME, config.server_name
    if config.cluster is not None:
        if config.cluster.name is not None:
            yield CLUSTER_NAME, config.cluster.name
        is_tls_known = config.lacking(ROUTE_TLS, "tls") is None
        if is_tls_known:
            yield ROUTE_TLS, Located(_describe_tls(is_on=config.cluster.has_tls), config.cluster.where)
    yield from _written_identity(config)


def _written_identity(config: NatsConfig) -> Iterator[tuple[str, Located[str]]]:
    """Yield the keys of the operators in a nats.config if all their JWTs are valid, and its system account."""
    operator_keys = [operator.value.subject for operator in config.operators if isinstance(operator.value, Token)]
    are_all_jwts_valid = len(operator_keys) == len(config.operators)
    if operator_keys and are_all_jwts_valid:
        yield OPERATOR, Located(", ".join(sorted(operator_keys)), config.operators[0].where)
    system_account = configured_system_account(config)
    if system_account is not None:
        # without the setting, the account comes from the operator JWT
        source = config.system_account or config.operators[0]
        yield SYSTEM_ACCOUNT, Located(system_account, source.where)


def _describe_tls(*, is_on: bool) -> str:
    return "TLS" if is_on else "no TLS"


def configured_system_account(config: NatsConfig) -> str | None:
    """Return the system account that a server gets from its nats.config, or from the operator JWT in it.

    ``None`` if neither names one, or if the doctor could not resolve the setting, which overrides the JWT.
    """
    if config.system_account is not None:
        return config.system_account.value
    if config.lacking("system_account") is not None:
        return None
    for operator in config.operators:
        if isinstance(operator.value, Token) and operator.value.system_account:
            return operator.value.system_account
    return None


def option_for(node: Node, key: str) -> Override | None:
    """Return the option of a running server that sets a key. The last one counts."""
    overrides = node.instance.value.overrides if isinstance(node.instance, Seen) else ()
    return next((override for override in reversed(overrides) if override.key == key), None)
