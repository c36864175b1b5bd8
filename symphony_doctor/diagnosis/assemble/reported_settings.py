"""Settings of nats.config that are unknown from the file and that the running server reports."""

from __future__ import annotations

from typing import Final, TypeAlias

from msgspec.structs import replace

from symphony_doctor.model.certificate import Port
from symphony_doctor.model.cluster import Node
from symphony_doctor.model.configuration import Listen, NatsConfig, Setting
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.identity import Located
from symphony_doctor.model.jetstream import JetStream
from symphony_doctor.model.listeners import ALL_INTERFACES
from symphony_doctor.model.server import Server

Change: TypeAlias = tuple[NatsConfig, str]
"""A configuration with one more setting, and the value of that as it is shown."""

_LISTENER_KEYS: Final = ("host", "port", "listen")


def with_reported_settings(node: Node) -> Node:
    """Fill in the settings of a node's nats.config that the doctor cannot resolve, from what its server reports.

    Such settings come from variables of an environment that the doctor cannot see. Those that the server does not
    report stay unknown.
    """
    evidence = node.nats_config
    if not isinstance(evidence, Seen) or not evidence.value.unknown:
        return node
    config = evidence.value
    for unresolved in evidence.value.unknown:
        # the change is the config with the server's value, and that value as text; None if the server reports none
        change = None if unresolved.is_block else _with_reported_value(node, config, unresolved.path)
        if change is not None:
            config, shown = change
            config = replace(
                config,
                settings=(*config.settings, Setting(unresolved.path, shown, unresolved.where)),
                unknown=tuple(other for other in config.unknown if other != unresolved),
            )
    return replace(node, nats_config=replace(evidence, value=config))


def _with_reported_value(node: Node, config: NatsConfig, path: tuple[str, ...]) -> Change | None:
    """Return ``config`` with the server's value for the setting at ``path``, or ``None`` if it reports none."""
    if path[:1] == ("jetstream",) and isinstance(node.jetstream, Seen) and node.jetstream.value.enabled:
        return _with_reported_limit(config, node.jetstream.value, path)
    if not isinstance(node.server, Seen):
        return None
    if path and path[-1] in _LISTENER_KEYS:
        return _with_reported_listener(config, node.server.value, path)
    return _with_reported_name(config, node.server.value, path)


def _with_reported_name(config: NatsConfig, server: Server, path: tuple[str, ...]) -> Change | None:
    """Take the server name, the system account or the cluster name from VARZ. Return ``None`` for other paths."""
    if path == ("server_name",):
        return replace(config, server_name=Located(server.server_name, "VARZ")), server.server_name
    if path == ("system_account",) and server.system_account:
        return replace(config, system_account=Located(server.system_account, "VARZ")), server.system_account
    if path == ("cluster", "name") and config.cluster is not None and server.cluster_name:
        named = replace(config.cluster, name=Located(server.cluster_name, "VARZ"))
        return replace(config, cluster=named), server.cluster_name
    return None


def _with_reported_listener(config: NatsConfig, server: Server, path: tuple[str, ...]) -> Change | None:
    """Take the client, route or WebSocket address from VARZ, for a ``path`` that ends in host, port or listen.

    Return the new configuration and the value of that key as text, or ``None`` if the server has no such port.
    """
    block = path[:-1]
    websocket = server.listener(Port.WEBSOCKET)
    # a key outside of any block is about the client port
    if block == () and server.client_port:
        host = server.client_host
        port = server.client_port
        config = replace(config, client=_listen(host, port))
    elif block == ("cluster",) and config.cluster is not None and server.cluster_port:
        host = server.cluster_host
        port = server.cluster_port
        config = replace(config, cluster=replace(config.cluster, listen=_listen(host, port)))
    elif block == ("websocket",) and websocket is not None:
        host = websocket.host
        port = websocket.number
        config = replace(config, websocket=_listen(host, port))
    else:
        return None
    text_by_key = {"host": host, "port": str(port), "listen": f"{host}:{port}"}
    return config, text_by_key[path[-1]]


def _listen(host: str, port: int) -> Listen:
    return Listen(None if host in ALL_INTERFACES else host, port, "VARZ")


def _with_reported_limit(config: NatsConfig, jetstream: JetStream, path: tuple[str, ...]) -> Change | None:
    """Take max_mem or max_file from JSZ. Return ``None`` for any other ``path``."""
    block = config.jetstream
    if block is None or path not in {("jetstream", "max_mem"), ("jetstream", "max_file")}:
        return None
    if path[-1] == "max_mem":
        return replace(config, jetstream=replace(block, max_memory=jetstream.max_memory)), str(jetstream.max_memory)
    return replace(config, jetstream=replace(block, max_file=jetstream.max_storage)), str(jetstream.max_storage)
