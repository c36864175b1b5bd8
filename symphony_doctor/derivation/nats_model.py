"""The nats.config that a node would get if it joined now: a peer's file with the node's own name and addresses."""

from __future__ import annotations

import posixpath
import re
from collections.abc import Sequence
from typing import Final

from msgspec import Struct

from symphony_doctor.derivation.nats_config import NodeNetwork, joining_config, with_host
from symphony_doctor.formats.nats.addresses import route_address
from symphony_doctor.formats.nats.config import Array
from symphony_doctor.formats.nats.edit import remove_key, set_source, source_at, spelled, texts, value_at
from symphony_doctor.formats.nats.salvage import parsed
from symphony_doctor.formats.nats.settings import nats_settings
from symphony_doctor.model.configuration import Listen, NatsConfig
from symphony_doctor.model.identity import Flaw
from symphony_doctor.model.listeners import LOOPBACK_HOSTS
from symphony_doctor.model.names import format_address
from symphony_doctor.model.shared_host import documented_port
from symphony_doctor.model.steps import DeriveConfiguration
from symphony_doctor.safety.file_damage import NATS

STORE_DIR: Final = ("jetstream", "store_dir")
_ALL_INTERFACES: Final = "0.0.0.0"  # noqa: S104 - the server's default
_NAMED_AFTER_NODE: Final = (
    ("logfile",), ("pid_file",), ("client_advertise",), ("websocket", "advertise"), STORE_DIR, ("resolver", "dir"),
    ("tls", "cert_file"), ("tls", "key_file"), ("websocket", "tls", "cert_file"), ("websocket", "tls", "key_file"),
    ("cluster", "tls", "cert_file"), ("cluster", "tls", "key_file"),
)  # fmt: skip
"""Settings whose values can contain the name of their node."""
_ADVERTISED: Final = (("client_advertise",), ("websocket", "advertise"))
_ROUTE_PREFIX: Final = re.compile(r"[\w-]+://(?:[^@/]*@)?")


class PeerFile(Struct, frozen=True):
    """The text of a peer's configuration file, and the directory that it is in."""

    text: str
    directory: str


def settings_of(text: str) -> NatsConfig:
    """Return the settings of a nats.config with their plain values, secrets included. JWTs are not decoded."""
    flaw = Flaw("", "")
    return nats_settings(parsed(text, NATS), NATS, lambda _: flaw, lambda _: flaw, lambda _, value, __: (value, False))


def model_config(step: DeriveConfiguration, directory: str, peers: Sequence[PeerFile]) -> str:
    """Return the file of the first peer, adapted to the node in ``directory``. Raises ``EditError``."""
    source = peers[0]
    configs = [settings_of(peer.text) for peer in peers]
    own_host, route_port = route_address(step.address) or ("", 0)
    block = configs[0].cluster
    taken = _ports_of(configs) | {route_port} if step.shares_machine else set()
    last_client_port, last_websocket_port = step.last_ports
    network = NodeNetwork(
        server_name=step.server_name,
        cluster_name=block.name.value if block and block.name else "",
        route_listen=format_address(_host(block.listen if block else None, own_host), route_port),
        routes=tuple(_route_prefix(source.text) + address for address in step.routes),
        client_port=_free_port(configs[0].client, last_client_port, taken),
        websocket_port=_free_port(configs[0].websocket, last_websocket_port, taken),
    )
    moved = (source.directory, directory)
    text = joining_config(source.text, None, network, moved, NATS, shares_machine=step.shares_machine)
    for path, listen in (((), configs[0].client), (("websocket",), configs[0].websocket)):
        if listen is not None and listen.host and _host(listen, own_host) != listen.host:
            text = with_host(text, NATS, path, _host(listen, own_host))
    return _with_store(_with_own_name(text, configs, step.server_name), step.store)


def _host(usual: Listen | None, own_host: str) -> str:
    """Return the host to listen on. The address of another machine cannot be bound."""
    if usual is None or usual.host is None:
        return _ALL_INTERFACES
    if usual.host in LOOPBACK_HOSTS:
        return usual.host
    is_address = ":" in own_host or own_host.replace(".", "").isdecimal()
    return own_host if is_address else _ALL_INTERFACES


def _ports_of(configs: Sequence[NatsConfig]) -> set[int]:
    ports: set[int] = set()
    for config in configs:
        listeners = (config.client, config.websocket, config.cluster.listen if config.cluster else None)
        ports.update(listen.port for listen in listeners if listen is not None)
    return ports


def _free_port(usual: Listen | None, former: int | None, taken: set[int]) -> int | None:
    """Take the ``former`` port, or the next one that is not ``taken``; ``None`` if the usual one can stay."""
    if usual is None or usual.port not in taken:
        return None
    port = former or documented_port(usual.port, taken) or usual.port
    while port in taken:
        port += 1
    taken.add(port)
    return port


def _route_prefix(text: str) -> str:
    """Return the scheme and the login with which the routes of a file begin."""
    routes = value_at(parsed(text, NATS), ("cluster", "routes"))
    urls = texts(routes) if isinstance(routes, Array) else ()
    found = _ROUTE_PREFIX.match(urls[0]) if urls else None
    return found[0] if found else "nats-route://"


def _with_own_name(text: str, configs: Sequence[NatsConfig], name: str) -> str:
    """Replace the name of the first peer in paths and addresses, unless the other peers have the same value."""
    peer_name = configs[0].server_name.value if configs[0].server_name else ""
    word = re.compile(rf"(?<![A-Za-z0-9]){re.escape(peer_name)}(?![A-Za-z0-9])")
    for path in _NAMED_AFTER_NODE:
        source = source_at(text, NATS, path)
        values = {setting.shown for config in configs for setting in config.settings if setting.path == path}
        if source is None or (len(configs) > 1 and len(values) == 1):
            continue
        value = source.strip("\"'")
        if peer_name and word.search(value):
            text = set_source(text, NATS, path, spelled(word.sub(lambda _: name, value)))
        elif path in _ADVERTISED and len(values) > 1:
            # it would send clients to the peer
            text = remove_key(text, NATS, path)
    return text


def _with_store(text: str, store: str) -> str:
    block = settings_of(text).jetstream
    if not store or (block is not None and block.store_dir is not None and leads_to(block.store_dir.value, store)):
        return text
    return set_source(remove_key(text, NATS, ("store_dir",)), NATS, STORE_DIR, spelled(store))


def leads_to(store_dir: str, store: str) -> bool:
    """Tell whether a value of store_dir, which can be relative, can mean a known directory."""
    written = posixpath.normpath(store_dir)
    known = posixpath.normpath(store)
    if written.startswith("/") == known.startswith("/"):
        return written == known
    relative, absolute = sorted((written, known), key=posixpath.isabs)
    return relative == "." or absolute.endswith(f"/{relative}")
