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

_LISTENING: Final = ("host", "port", "listen")


def with_reported_settings(node: Node) -> Node:
    """Set what nats.config takes from an unknown environment to what the server of the node runs with."""
    found = node.nats_config
    if not isinstance(found, Seen) or not found.value.unknown:
        return node
    config = found.value
    for unknown in config.unknown:
        changed = None if unknown.is_block else _from_server(node, config, unknown.path)
        if changed is not None:
            config, shown = changed
            config = replace(
                config,
                settings=(*config.settings, Setting(unknown.path, shown, unknown.where)),
                unknown=tuple(each for each in config.unknown if each != unknown),
            )
    return replace(node, nats_config=replace(found, value=config))


def _from_server(node: Node, config: NatsConfig, path: tuple[str, ...]) -> Change | None:
    if path[:1] == ("jetstream",) and isinstance(node.jetstream, Seen) and node.jetstream.value.enabled:
        return _limit(config, node.jetstream.value, path)
    if not isinstance(node.server, Seen):
        return None
    read = _listening if path and path[-1] in _LISTENING else _name
    return read(config, node.server.value, path)


def _name(config: NatsConfig, server: Server, path: tuple[str, ...]) -> Change | None:
    if path == ("server_name",):
        return replace(config, server_name=Located(server.server_name, "VARZ")), server.server_name
    if path == ("system_account",) and server.system_account:
        return replace(config, system_account=Located(server.system_account, "VARZ")), server.system_account
    if path == ("cluster", "name") and config.cluster is not None and server.cluster_name:
        named = replace(config.cluster, name=Located(server.cluster_name, "VARZ"))
        return replace(config, cluster=named), server.cluster_name
    return None


def _listening(config: NatsConfig, server: Server, path: tuple[str, ...]) -> Change | None:
    block = path[:-1]
    websocket = server.listener(Port.WEBSOCKET)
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
    return config, {"host": host, "port": str(port), "listen": f"{host}:{port}"}[path[-1]]


def _listen(host: str, port: int) -> Listen:
    return Listen(None if host in ALL_INTERFACES else host, port, "VARZ")


def _limit(config: NatsConfig, jetstream: JetStream, path: tuple[str, ...]) -> Change | None:
    block = config.jetstream
    if block is None or path not in {("jetstream", "max_mem"), ("jetstream", "max_file")}:
        return None
    if path[-1] == "max_mem":
        return replace(config, jetstream=replace(block, max_memory=jetstream.max_memory)), str(jetstream.max_memory)
    return replace(config, jetstream=replace(block, max_file=jetstream.max_storage)), str(jetstream.max_storage)
