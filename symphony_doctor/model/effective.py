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
from symphony_doctor.model.sizes import size_words

SERVER_NAME: Final = "server_name"
CLUSTER_NAME: Final = "cluster.name"
ROUTE_TLS: Final = "cluster.tls"
ROUTES: Final = "cluster.routes"
OPERATOR: Final = "operator"
SYSTEM_ACCOUNT: Final = "system_account"
MAX_FILE: Final = "jetstream.max_file"
MAX_MEMORY: Final = "jetstream.max_mem"
DEFAULT_MAX_CONSUMERS: Final = "jetstream.limits.default_max_consumers"

MEMBERSHIP: Final = (SERVER_NAME, CLUSTER_NAME, ROUTE_TLS, OPERATOR, SYSTEM_ACCOUNT)
"""The settings that tie a server to its cluster."""

_COMPUTED: Final = frozenset({MAX_FILE, MAX_MEMORY, SERVER_NAME, CLUSTER_NAME})
_SIZES: Final = frozenset({MAX_FILE, MAX_MEMORY, "max_payload", "max_pending"})


class Origin(Enum):
    """The source of a running value. Each value completes the sentence "It comes from"."""

    FILE = "nats.config"
    FORMER_FILE = "nats.config as it was when the server loaded it"
    COMMAND_LINE = "the command line"
    ENVIRONMENT = "a variable of the environment"
    START = "the command line or the program that embeds the server"
    """the server has started with this very file, and no option for the setting is visible"""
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
    origin: Origin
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
            return _first_difference(self.value, written), _first_difference(written, self.value)
        if self.key not in _SIZES:
            return self.value or "(none)", written or "(none)"
        running, in_file = (size_words(int(size)) if size.isdecimal() else size for size in (self.value, written))
        return (self.value, written) if self.differs and running == in_file else (running, in_file)


def _first_difference(routes: str, other_routes: str) -> str:
    """Return the first address that only one list of routes has; the whole list if the other has all of them."""
    own = [address for address in routes.split(", ") if address not in other_routes.split(", ")]
    has_replaced_routes = not set(other_routes.split(", ")) <= set(routes.split(", "))
    if not own or not has_replaced_routes:
        return routes or "(none)"
    return f"{own[0]} and {len(own) - 1} more" if own[1:] else own[0]


def effective_settings(node: Node) -> dict[str, EffectiveSetting]:
    """Return by key the settings that the server of a node reports. Every client sees the names in its greeting."""
    written = dict(written_values(node.nats_config.value)) if isinstance(node.nats_config, Seen) else {}
    settings = {}
    for key, value in _running_values(node):
        option = option_for(node, key)
        if option is not None and option.value != value:
            option = None
        if key == "port" and option is None:
            continue  # VARZ has the advertised port, if there is one
        origin = Origin.COMMAND_LINE if option else _origin(node, key, value, written.get(key))
        settings[key] = EffectiveSetting(key, value, origin, written.get(key), option)
    return settings


def differing_settings(node: Node) -> list[EffectiveSetting]:
    """Return the settings in which a server differs from its nats.config."""
    # Symphony gives the routes the TLS of the client port, so the file alone does not decide on that
    return [setting for setting in effective_settings(node).values() if setting.differs and setting.key != ROUTE_TLS]


def pending_settings(node: Node) -> list[EffectiveSetting]:
    """Return the settings that a server still has from a former state of its nats.config."""
    return [setting for setting in differing_settings(node) if setting.origin is Origin.FORMER_FILE]


def file_state(node: Node) -> FileState:
    """Compare nats.config with the configuration that the server has loaded."""
    if not isinstance(node.nats_config, Seen) or not isinstance(node.server, Seen):
        return FileState.UNKNOWN
    config = node.nats_config.value
    server = node.server.value
    if config.digest and config.digest == server.config_digest:
        return FileState.LOADED
    if (config.written_at or 0.0) <= server.config_loaded_at:
        return FileState.UNKNOWN
    return FileState.CHANGED if config.digest and server.config_digest else FileState.NEWER


def _origin(node: Node, key: str, value: str, written: Located[str] | None) -> Origin:
    """Return the origin of a value that no visible option sets."""
    config = node.configured(key)
    if not isinstance(config, Seen):
        return Origin.UNKNOWN
    if key in config.value.keys_with_variables:
        return Origin.ENVIRONMENT
    if written is not None and written.value == value:
        return Origin.FILE
    state = file_state(node)
    if written is None:
        if state is FileState.CHANGED:
            return Origin.UNKNOWN  # the former file may have set it
        return Origin.COMPUTED if key in _COMPUTED else Origin.VERSION_DEFAULT
    if state in {FileState.CHANGED, FileState.NEWER}:
        return Origin.FORMER_FILE
    # a reload can accept a file without applying all of it
    return Origin.START if state is FileState.LOADED and not was_reloaded(node) else Origin.UNKNOWN


def was_reloaded(node: Node) -> bool:
    """Tell whether a server reports that it has loaded its configuration again since its start."""
    if not isinstance(node.server, Seen):
        return False
    return node.server.value.config_loaded_at - node.server.value.started_at > timing.SAME_START


def _running_values(node: Node) -> Iterator[tuple[str, str]]:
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
    """Yield the settings of a nats.config in the spelling of the running values. A later one replaces an earlier."""
    for setting in config.settings:
        # the server replaces 0, and most negative numbers, with its default
        if re.fullmatch(r"[1-9][0-9]{0,18}|[0-9.]{0,9}[1-9][0-9.]{0,9}s", setting.shown):
            yield setting.key, Located(setting.shown, setting.where)
    cluster = config.cluster
    ports = {"port": config.client, "cluster.port": cluster and cluster.listen, "websocket.port": config.websocket}
    for key, listen in ports.items():
        if listen and listen.port > 0:
            yield key, Located(str(listen.port), listen.where)
    if block := config.jetstream:
        for key, size in ((MAX_FILE, block.max_file), (MAX_MEMORY, block.max_memory)):
            if size is not None and size >= 0:
                yield key, Located(str(size), block.where)
    if cluster is not None and config.lacking(ROUTES) is None:
        yield ROUTES, Located(", ".join(sorted({route.address for route in cluster.routes})), cluster.where)
    yield from _written_membership(config)


def _written_membership(config: NatsConfig) -> Iterator[tuple[str, Located[str]]]:
    if config.server_name is not None:
        yield SERVER_NAME, config.server_name
    if config.cluster is not None:
        if config.cluster.name is not None:
            yield CLUSTER_NAME, config.cluster.name
        if config.lacking(ROUTE_TLS, "tls") is None:
            yield ROUTE_TLS, Located(_describe_tls(is_on=config.cluster.has_tls), config.cluster.where)
    operators = [operator.value.subject for operator in config.operators if isinstance(operator.value, Token)]
    if operators and len(operators) == len(config.operators):
        yield OPERATOR, Located(", ".join(sorted(operators)), config.operators[0].where)
    account = configured_system_account(config)
    if account is not None:
        where = config.system_account.where if config.system_account is not None else config.operators[0].where
        yield SYSTEM_ACCOUNT, Located(account, where)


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
