"""The nats.config that a node would get if it joined now: a peer's file with the node's own name and addresses."""

from __future__ import annotations

import posixpath
import re
from collections.abc import Sequence
from typing import Final

from msgspec import Struct

from symphony_doctor.changes.derivation.adaptation import ALL_INTERFACES, AdaptedNode, PeerTemplate, listen_host
from symphony_doctor.changes.derivation.nats_config import NodeNetwork, joining_config
from symphony_doctor.changes.derivation.own_settings import STORE_DIRS, with_sources
from symphony_doctor.formats.nats.addresses import route_address
from symphony_doctor.formats.nats.config import Array
from symphony_doctor.formats.nats.edit import format_config_string, texts, value_at
from symphony_doctor.formats.nats.salvage import parse_without_includes
from symphony_doctor.formats.nats.settings import nats_settings
from symphony_doctor.model.configuration import Listen, NatsConfig
from symphony_doctor.model.identity import Flaw
from symphony_doctor.model.names import format_address, is_address
from symphony_doctor.model.shared_host import documented_port
from symphony_doctor.model.steps import DeriveConfiguration
from symphony_doctor.safety.file_damage import NATS

_ROUTE_PREFIX: Final = re.compile(r"[\w-]+://(?:[^@/]*@)?")


class PeerFile(Struct, frozen=True):
    """The text of a peer's configuration file, and the directory that it is in."""

    text: str
    directory: str


def settings_of(text: str) -> NatsConfig:
    """Return the settings of a nats.config with their plain values, secrets included. JWTs are not decoded."""
    flaw = Flaw("", "")
    return nats_settings(
        parse_without_includes(text, NATS), NATS, lambda _: flaw, lambda _: flaw, lambda _, value, __: (value, False)
    )


def model_config(step: DeriveConfiguration, directory: str, peers: Sequence[PeerFile]) -> str:
    """Return the nats.config that the node of ``step`` would get if it joined anew. Raise ``EditError`` on failure.

    It is the file of the first peer, with the name, the addresses, the routes and the store of the node, and with paths
    in its ``directory``. ``step`` describes the node: its server name, its route ``address``, the ``routes`` to its
    peers, and its store.
    """
    source = peers[0]
    node_host, route_port = route_address(step.address) or ("", 0)
    # on a shared machine, only an IP address replaces the hosts in the peer's file
    if step.shares_machine and not is_address(node_host):
        node_host = ""  # the node then keeps the hosts of the peer
    network = _network_of(step, peers, node_host, route_port)
    # the rest is what `join` does: it rewrites the file of the origin, a peer, for the destination, this node
    peer_hosts = frozenset(map(_host_of, step.routes))
    origin = PeerTemplate(source.text, source.directory, [peer.text for peer in peers[1:]], peer_hosts)
    destination = AdaptedNode(
        step.server_name, directory, host=node_host, address=node_host, shares_machine=step.shares_machine
    )
    return _with_store(joining_config(origin, destination, network, NATS), step.store)


def _network_of(step: DeriveConfiguration, peers: Sequence[PeerFile], node_host: str, route_port: int) -> NodeNetwork:
    """Return the names, routes and ports for the node of ``step``, modelled on the nats.config of its first peer.

    On a shared machine, the node gets ports that no peer uses. The search for such a port begins at the one that the
    node last had.
    """
    peer_configs = [settings_of(peer.text) for peer in peers]
    taken_ports = _ports_of(peer_configs) | {route_port} if step.shares_machine else set()
    source_config = peer_configs[0]
    cluster_block = source_config.cluster
    source_route_host = cluster_block.listen.host if cluster_block and cluster_block.listen else None
    last_client_port, last_websocket_port = step.last_ports
    return NodeNetwork(
        server_name=step.server_name,
        cluster_name=cluster_block.name.value if cluster_block and cluster_block.name else "",
        route_listen=format_address(listen_host(source_route_host or ALL_INTERFACES, node_host), route_port),
        routes=tuple(_route_prefix(peers[0].text) + address for address in step.routes),
        client_port=_allocate_port(source_config.client, last_client_port, taken_ports),
        websocket_port=_allocate_port(source_config.websocket, last_websocket_port, taken_ports),
    )


def _host_of(address: str) -> str:
    host, _, _ = address.rpartition(":")
    return host.strip("[]")


def _ports_of(configs: Sequence[NatsConfig]) -> set[int]:
    ports: set[int] = set()
    for config in configs:
        listeners = (config.client, config.websocket, config.cluster.listen if config.cluster else None)
        ports.update(listen.port for listen in listeners if listen is not None)
    return ports


def _allocate_port(usual: Listen | None, former: int | None, taken: set[int]) -> int | None:
    """Return a port in place of a ``usual`` one that is ``taken``, and add it to those; ``None`` if it is not taken.

    The search begins at the node's ``former`` port, or else at the one that Symphony documents for a further node.
    """
    if usual is None or usual.port not in taken:
        return None
    port = former or documented_port(usual.port, taken) or usual.port
    while port in taken:
        port += 1
    taken.add(port)
    return port


def _route_prefix(text: str) -> str:
    """Return the scheme and the login with which the routes of a file begin."""
    routes = value_at(parse_without_includes(text, NATS), ("cluster", "routes"))
    urls = texts(routes) if isinstance(routes, Array) else ()
    found = _ROUTE_PREFIX.match(urls[0]) if urls else None
    return found[0] if found else "nats-route://"


def _with_store(text: str, store: str) -> str:
    block = settings_of(text).jetstream
    if not store or (block is not None and block.store_dir is not None and leads_to(block.store_dir.value, store)):
        return text
    return with_sources(text, NATS, STORE_DIRS, {STORE_DIRS[0]: format_config_string(store)})


def leads_to(store_dir: str, store: str) -> bool:
    """Tell whether a value of store_dir, which can be relative, can mean a known directory."""
    written = posixpath.normpath(store_dir)
    known = posixpath.normpath(store)
    if written.startswith("/") == known.startswith("/"):
        return written == known
    relative, absolute = sorted((written, known), key=posixpath.isabs)
    return relative == "." or absolute.endswith(f"/{relative}")
