"""The nats.config of a joining node: the primary's identity with the node's names, addresses and paths.

The primary's text is edited in place, so that comments and unknown settings survive.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from symphony_doctor.changes.derivation.adaptation import Adaptation, AdaptedNode, PeerTemplate
from symphony_doctor.changes.derivation.own_settings import (
    OptionKind,
    kind_of,
    settings_of_kind,
    sources_of,
    with_sources,
)
from symphony_doctor.formats.nats.edit import (
    EditError,
    Path,
    append_source,
    format_config_string,
    inline_variables,
    remove_key,
    set_source,
    set_value,
    source_at,
)
from symphony_doctor.formats.position import FormatError
from symphony_doctor.safety.preflight import NO_PLACEMENT_TAG

_SERVER_NAME: Final = ("server_name",)
_WEBSOCKET: Final = ("websocket",)
_CLUSTER: Final = ("cluster",)


class NodeNetwork(Struct, frozen=True):
    """Names and addresses that a node gets. ``None`` leaves a port as it is; ``routes`` are URLs to all others."""

    server_name: str
    cluster_name: str
    route_listen: str
    routes: tuple[str, ...]
    client_port: int | None = None
    websocket_port: int | None = None


def joining_config(peer: PeerTemplate, node: AdaptedNode, network: NodeNetwork, file: str) -> str:
    """Return a peer's nats.config, adapted to a node. Raises ``EditError`` or ``FormatError``."""
    peer = replace(peer, text=_inlined(peer.text, file), others=[_inlined(other, file) for other in peer.others])
    node = replace(node, own=_inlined(node.own, file))
    text = peer.text
    if name_variable(text, file) and not name_variable(node.own, file):
        # the unit of this node may not set the variable
        text = set_source(text, file, _SERVER_NAME, format_config_string(network.server_name))
    text = _with_own_settings(text, node.own, file)
    return Adaptation(peer, node, file).apply(clustered_config(text, network, file))


def _inlined(text: str, file: str) -> str:
    """Return a nats.config whose settings for its machine use none of the variables that the file defines."""

    def is_own(path: Path) -> bool:
        return path == _SERVER_NAME or path[0] == "websocket" or any(map(kind_of, (path, path[:1], path[:2])))

    return inline_variables(text, file, is_own)


def _with_own_settings(text: str, own: str, file: str) -> str:
    """Copy into a peer's nats.config ``text`` the name, ports, paths and limits that a node has in its ``own`` file.

    The peer's tags and metadata are dropped, because they describe the peer's machine.
    """
    own_cluster_block = source_at(own, file, _CLUSTER)
    if own_cluster_block is not None and source_at(text, file, _CLUSTER) is None:
        text = append_source(text, "cluster", own_cluster_block)
        # the route credentials are those of its former cluster
        text = remove_key(text, file, (*_CLUSTER, "authorization"))
    for setting in settings_of_kind(OptionKind.DESCRIPTION):
        text = with_sources(text, file, setting, {})  # without any source text, the setting is removed
    # all kinds of node-specific settings; a source is the text of a value as the node's file has it
    for setting in ((_SERVER_NAME,), (_WEBSOCKET,), *settings_of_kind(*OptionKind)):
        if sources := sources_of(own, file, setting):
            text = with_sources(text, file, setting, sources)
    return text


def name_variable(text: str, file: str) -> str:
    """Return the variable that is the server_name of a nats.config; empty if there is none, or if that is unclear."""
    try:
        source = source_at(text, file, ("server_name",)) or ""
    except (EditError, FormatError):
        return ""
    return source[1:] if source.startswith("$") else ""


def clustered_config(text: str, network: NodeNetwork, file: str) -> str:
    """Return a nats.config with the name, the ports and the cluster block of a member."""
    if not name_variable(text, file):
        text = set_value(text, file, ("server_name",), network.server_name)
    if network.client_port is not None:
        text = _with_port(text, file, (), network.client_port)
    if network.websocket_port is not None:
        text = _with_port(text, file, ("websocket",), network.websocket_port)
    block = source_at(text, file, ("cluster",))
    text = remove_key(text, file, ("cluster",)).rstrip("\n")
    return f"{text}\n\ncluster {_cluster_block(block, network, file)}\n"


def without_tag(text: str, file: str) -> str:
    """Return a nats.config without ``NO_PLACEMENT_TAG``."""
    tags = source_at(text, file, ("server_tags",))
    if tags is None or NO_PLACEMENT_TAG not in tags:
        return text
    inner = tags[1:-1].replace(format_config_string(NO_PLACEMENT_TAG), "").strip().strip(",").strip()
    return (
        set_source(text, file, ("server_tags",), f"[ {inner} ]") if inner else remove_key(text, file, ("server_tags",))
    )


def _cluster_block(block: str | None, network: NodeNetwork, file: str) -> str:
    """Return the text of a cluster block with the name, the listen address and the routes of ``network``.

    ``block`` is the text of the former block, if there is one. Its other settings, such as TLS, stay.
    """
    routes = _routes_list(network.routes)
    if block is None or block.strip("{} \t\r\n") == "":
        return (
            f"{{\n  name: {format_config_string(network.cluster_name)}\n"
            f"  listen: {format_config_string(network.route_listen)}\n"
            f"  routes: {routes}\n}}"
        )
    text = f"cluster {block}"  # as a whole file, so that it can be edited by key paths
    for key in ("host", "port"):  # `listen` replaces them
        text = remove_key(text, file, ("cluster", key))
    text = set_source(text, file, ("cluster", "routes"), routes)
    text = set_source(text, file, ("cluster", "listen"), format_config_string(network.route_listen))
    text = set_source(text, file, ("cluster", "name"), format_config_string(network.cluster_name))
    return source_at(text, file, ("cluster",)) or ""


def _routes_list(urls: Iterable[str]) -> str:
    lines = ",\n".join(f"    {format_config_string(url)}" for url in urls)
    return f"[\n{lines}\n  ]" if lines else "[]"


def _with_port(text: str, file: str, block: tuple[str, ...], port: int) -> str:
    listen = source_at(text, file, (*block, "listen"))
    if listen is None:
        return set_source(text, file, (*block, "port"), str(port))
    host, colon, _ = listen.strip("\"'").rpartition(":")
    return set_source(text, file, (*block, "listen"), format_config_string(f"{host}{colon}{port}"))
