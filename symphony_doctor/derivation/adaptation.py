"""Adapts the values that name the machine of a peer, in a nats.config that was derived from that peer's."""

from __future__ import annotations

import posixpath
import re
from collections.abc import Sequence
from typing import Final

from msgspec import Struct

from symphony_doctor.derivation.own_settings import (
    Kind,
    Setting,
    kind_of,
    settings_of_kind,
    source_of,
    sources_of,
    with_sources,
)
from symphony_doctor.formats.nats.addresses import DEFAULT_CLIENT_PORT
from symphony_doctor.formats.nats.edit import EditError, Path, replace_strings, spelled, strings_in
from symphony_doctor.model.listeners import LOOPBACK_HOSTS
from symphony_doctor.model.names import format_address, is_address

ALL_INTERFACES: Final = "0.0.0.0"  # noqa: S104 - the server's default
_ON_EVERY_MACHINE: Final = LOOPBACK_HOSTS | {"", ALL_INTERFACES, "::"}
_RENUMBERED_BLOCKS: Final = ((), ("websocket",))
"""The listeners that get a free port on a shared machine."""


class Origin(Struct, frozen=True):
    """The nats.config of a peer and its directory. ``others`` are the files of further nodes of its cluster.

    ``hosts`` are the hosts in the routes, by which the nodes of that cluster are reached.
    """

    text: str
    directory: str
    others: Sequence[str] = ()
    hosts: frozenset[str] = frozenset()


class Destination(Struct, frozen=True):
    """The node that gets a file. ``own`` is its present nats.config, if its own settings are kept."""

    name: str
    directory: str
    host: str
    """the host by which routes reach it; empty if it has the addresses of the peer"""
    address: str
    """the same, or an IP address if only that is known to be its own"""
    shares_machine: bool = False
    """another node uses the ports of its machine"""
    own: str = ""


def listen_host(host: str, node_host: str, *, otherwise: str = ALL_INTERFACES) -> str:
    """Return the host that a node listens on in place of a peer's ``host``, which another machine cannot bind."""
    is_own_loopback = host.startswith("127.") and not node_host.startswith("127.")
    if not node_host or host in _ON_EVERY_MACHINE or is_own_loopback:
        return host
    # a machine often resolves its own name to a loopback address
    return node_host if is_address(node_host) else otherwise


class Adaptation:
    """The step from a peer to a node. It changes only the values that are still those of the peer."""

    def __init__(self, peer: Origin, node: Destination, file: str) -> None:
        self._peer = peer
        self._node = node
        self._file = file
        self._peer_name = self._name_in(peer.text)
        self._peer_strings = strings_in(peer.text, file)
        # a name such as symphony is also in paths and addresses that all nodes have
        self._has_distinctive_name = any(character.isdigit() for character in self._peer_name)
        # a copy of the peer's whole file does not show what two nodes have in common
        self._is_clone = self._name_in(node.own) == self._peer_name

    def apply(self, text: str) -> str:
        """Return the adapted nats.config. Raises ``EditError`` if it has a port that the node cannot use."""
        if self._node.shares_machine:
            text = self._without_shared_ports(text)
        text = replace_strings(text, self._file, self._adapted_string)
        for setting in settings_of_kind(Kind.ADVERTISED):
            text = self._with_advertised(text, setting)
        return text

    def _without_shared_ports(self, text: str) -> str:
        for setting in settings_of_kind(Kind.MONITORING):
            if self._is_taken_from_peer(text, setting):
                text = with_sources(text, self._file, setting, {})
        for setting in settings_of_kind(Kind.LISTENER):
            block = setting[0][:-1]
            if block not in _RENUMBERED_BLOCKS and self._is_taken_from_peer(text, setting):
                raise EditError(f"{block[0]} listens on a port, which two nodes of one machine cannot share")
        return text

    def _is_taken_from_peer(self, text: str, setting: Setting) -> bool:
        """Tell whether a setting has the peer's value, and has not worked on another machine before."""
        sources = sources_of(text, self._file, setting)
        if self._node.host and sources_of(self._node.own, self._file, setting):
            return False
        return bool(sources) and sources == sources_of(self._peer.text, self._file, setting)

    def _adapted_string(self, path: Path, value: str) -> str:
        kind = kind_of(path)
        if kind in {Kind.LISTENER, Kind.MONITORING}:
            return self._adapted_listener(path, value, kind)
        if kind not in {Kind.PATH, Kind.WRITTEN_FILE} or value not in self._values_of_kind(kind):
            return value
        if self._node.host and (path, value) in strings_in(self._node.own, self._file):
            return value
        return self._adapted_path(path, value, kind)

    def _values_of_kind(self, kind: Kind | None) -> set[str]:
        return {value for path, value in self._peer_strings if kind_of(path) is kind}

    def _adapted_listener(self, path: Path, value: str, kind: Kind | None) -> str:
        host, port = (value, None) if path[-1] == "host" else _split(value)
        peer_hosts = {_split(written)[0] for written in self._values_of_kind(kind)}
        if host not in peer_hosts:
            return value
        # the monitoring port has no login, so it must not open to further networks
        otherwise = self._node.address if kind is Kind.MONITORING else ALL_INTERFACES
        own_host = listen_host(host, self._node.address, otherwise=otherwise)
        if own_host == host:
            return value
        return own_host if port is None else format_address(own_host, port)

    def _adapted_path(self, path: Path, value: str, kind: Kind | None) -> str:
        is_common = self._is_common(path, value, self._peer.others)
        directory = self._peer.directory
        if value == directory or value.startswith(f"{directory}/"):
            below = value.removeprefix(directory)
            return self._node.directory + (below if is_common else self._renamed(below))
        if is_common:
            return value
        renamed = self._renamed(value)
        if renamed == value and kind is Kind.WRITTEN_FILE and self._node.shares_machine and posixpath.isabs(value):
            return posixpath.join(self._node.directory, posixpath.basename(value))
        return renamed

    def _renamed(self, value: str) -> str:
        """Replace the peer's name in a path that its cluster does not have in common."""
        if self._peer.others or self._has_distinctive_name:
            return _replace_word(value, self._peer_name, self._node.name)
        return value

    def _with_advertised(self, text: str, setting: Setting) -> str:
        for path, value in strings_in(text, self._file):
            if path not in setting or not any((key, value) in self._peer_strings for key in setting):
                continue
            address = self._advertised(text, path, value)
            if address != value:
                text = with_sources(text, self._file, setting, {path: spelled(address)} if address else {})
        return text

    def _advertised(self, text: str, path: Path, value: str) -> str:
        """Return the address that the node advertises in place of the peer's; empty if that is unknown."""
        block = path[:-1]
        host, port = _split(value)
        peer_host, peer_port = self._listener(self._peer.text, block)
        is_peers_own = host in {*self._peer.hosts, peer_host} and port in {None, peer_port}
        renamed = _replace_word(host, self._peer_name, self._node.name)
        witnesses = [*self._peer.others]
        if not self._is_clone and source_of(self._node.own, self._file, path):
            witnesses.append(self._node.own)
        names_peer = is_peers_own or (renamed != host and self._has_distinctive_name)
        if not names_peer and block != ("cluster",) and self._is_common(path, value, witnesses):
            # the address of a load balancer
            return value
        if self._node.own and not source_of(self._node.own, self._file, path):
            return ""
        if is_peers_own:
            own_host = (self._node.address if is_address(host) else self._node.host) or host
        elif renamed != host and self._is_real_name(renamed, path, host):
            own_host = renamed
        else:
            return ""
        if port == peer_port:
            port = self._listener(text, block)[1]
        return own_host if port is None else format_address(own_host, port)

    def _is_real_name(self, name: str, path: Path, peer_host: str) -> bool:
        """Tell whether a host name that was made from the peer's is the node's, or follows a pattern of the cluster."""
        if name.partition(".")[0] == self._node.host.partition(".")[0]:
            return True
        for other in self._peer.others:
            expected = _replace_word(peer_host, self._peer_name, self._name_in(other))
            if any(key == path and _split(value)[0] == expected for key, value in strings_in(other, self._file)):
                return expected != peer_host
        return False

    def _is_common(self, path: Path, value: str, files: Sequence[str]) -> bool:
        return any((path, value) in strings_in(other, self._file) for other in files)

    def _listener(self, text: str, block: Path) -> tuple[str, int | None]:
        """Return the host and the port on which a block listens."""
        listen, host, port = (self._plain(text, (*block, key)) for key in ("listen", "host", "port"))
        listened_host, listened_port = _split(listen if ":" in listen else f":{listen or port}")
        return listened_host or host, listened_port or (None if block else DEFAULT_CLIENT_PORT)

    def _name_in(self, text: str) -> str:
        return self._plain(text, ("server_name",))

    def _plain(self, text: str, path: Path) -> str:
        return (source_of(text, self._file, path) or "").strip("\"'")


def _split(address: str) -> tuple[str, int | None]:
    """Split ``HOST[:PORT]``. An IPv6 address has a port only if it is in brackets."""
    match = re.fullmatch(r"(\[.*\]|[^:]*)(?::(-?\d{1,5})?)?", address)
    if match is None:
        return address, None
    return match[1].strip("[]"), int(match[2]) if match[2] else None


def _replace_word(text: str, word: str, replacement: str) -> str:
    if not word:
        return text
    return re.sub(rf"(?<![A-Za-z0-9]){re.escape(word)}(?![A-Za-z0-9])", lambda _: replacement, text)
