"""Adapts the values that name the machine of a peer, in a nats.config that was derived from that peer's."""

from __future__ import annotations

import posixpath
import re
from collections.abc import Sequence
from typing import Final

from msgspec import Struct

from symphony_doctor.changes.derivation.own_settings import (
    OptionKind,
    SettingPaths,
    kind_of,
    settings_of_kind,
    source_of,
    sources_of,
    with_sources,
)
from symphony_doctor.formats.nats.addresses import DEFAULT_CLIENT_PORT
from symphony_doctor.formats.nats.edit import EditError, Path, format_config_string, replace_strings, strings_in
from symphony_doctor.model.listeners import LOOPBACK_HOSTS
from symphony_doctor.model.names import format_address, is_address

ALL_INTERFACES: Final = "0.0.0.0"  # noqa: S104 - the server's default
_ON_EVERY_MACHINE: Final = LOOPBACK_HOSTS | {"", ALL_INTERFACES, "::"}
_RENUMBERED_BLOCKS: Final = ((), ("websocket",))
"""The listeners that get a free port on a shared machine."""


class PeerTemplate(Struct, frozen=True):
    """The nats.config of a peer and its directory. ``others`` are the files of further nodes of its cluster.

    ``hosts`` are the hosts in the routes, by which the nodes of that cluster are reached.
    """

    text: str
    directory: str
    others: Sequence[str] = ()
    hosts: frozenset[str] = frozenset()


class AdaptedNode(Struct, frozen=True):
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
    """Rewrites the hosts, ports and paths in a peer's nats.config for another node. Values that differ already stay."""

    def __init__(self, peer: PeerTemplate, node: AdaptedNode, file: str) -> None:
        """Prepare the adaptation of the ``peer``'s nats.config for ``node``. ``file`` names it in errors."""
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
        for setting in settings_of_kind(OptionKind.ADVERTISED):
            text = self._with_advertised(text, setting)
        return text

    def _without_shared_ports(self, text: str) -> str:
        """Remove the monitoring ports that would clash with the peer's on the same machine.

        Raise ``EditError`` for any other listener that would clash, such as MQTT: the server may need it.

        The peer is the node from whose nats.config the ``text`` was copied. A port clashes if it still has the peer's
        value.
        """
        for setting in settings_of_kind(OptionKind.MONITORING):
            if self._is_taken_from_peer(text, setting):
                # no values: this removes the setting
                text = with_sources(text, self._file, setting, {})
        for setting in settings_of_kind(OptionKind.LISTENER):
            # a setting is a group of key paths, such as mqtt.port and mqtt.listen
            first_path, *_ = setting
            block = first_path[:-1]
            # the client port and the WebSocket port get a free port later, so they cannot clash
            if block not in _RENUMBERED_BLOCKS and self._is_taken_from_peer(text, setting):
                raise EditError(f"{block[0]} listens on a port, which two nodes of one machine cannot share")
        return text

    def _is_taken_from_peer(self, text: str, setting: SettingPaths) -> bool:
        """Tell whether a setting has the peer's value, and has not worked on another machine before."""
        sources = sources_of(text, self._file, setting)
        if self._node.host and sources_of(self._node.own, self._file, setting):
            return False
        return bool(sources) and sources == sources_of(self._peer.text, self._file, setting)

    def _adapted_string(self, path: Path, value: str) -> str:
        """Return the node's value for a string of the file. Only the peer's listen addresses and paths change."""
        kind = kind_of(path)
        if kind in {OptionKind.LISTENER, OptionKind.MONITORING}:
            return self._adapted_listener(path, value, kind)
        is_path_of_peer = kind in {OptionKind.PATH, OptionKind.WRITTEN_FILE} and value in self._values_of_kind(kind)
        if not is_path_of_peer:
            return value
        has_path_on_own_machine = self._node.host and (path, value) in strings_in(self._node.own, self._file)
        return value if has_path_on_own_machine else self._adapted_path(path, value, kind)

    def _values_of_kind(self, kind: OptionKind | None) -> set[str]:
        return {value for path, value in self._peer_strings if kind_of(path) is kind}

    def _adapted_listener(self, path: Path, value: str, kind: OptionKind | None) -> str:
        """Replace a host on which the peer listens by one that the node can bind. The port stays."""
        host, port = (value, None) if path[-1] == "host" else _split(value)
        peer_hosts = {peer_host for peer_host, _ in map(_split, self._values_of_kind(kind))}
        if host not in peer_hosts:
            return value
        # the monitoring port has no login, so it must not open to further networks
        fallback_host = self._node.address if kind is OptionKind.MONITORING else ALL_INTERFACES
        node_host = listen_host(host, self._node.address, otherwise=fallback_host)
        if node_host == host:
            return value
        return node_host if port is None else format_address(node_host, port)

    def _adapted_path(self, path: Path, value: str, kind: OptionKind | None) -> str:
        """Return the node's counterpart of a file path ``value`` of the peer.

        The peer's directory becomes the node's, and so does its name, unless other nodes have the same path. A file
        that both servers would write on one machine moves into the node's directory.

        The peer is the node whose nats.config is copied. ``path`` is the key of the setting, and ``kind`` tells whether
        the server writes that file.
        """
        # another node of the cluster has the same value, so a node name in it is not specific to the peer
        is_common = self._is_common(path, value, self._peer.others)
        peer_directory = self._peer.directory
        if value == peer_directory or value.startswith(f"{peer_directory}/"):
            inner_path = value.removeprefix(peer_directory)
            return self._node.directory + (inner_path if is_common else self._with_node_name(inner_path))
        if is_common:
            return value
        renamed = self._with_node_name(value)
        is_same_file = renamed == value and self._node.shares_machine and posixpath.isabs(value)
        if is_same_file and kind is OptionKind.WRITTEN_FILE:
            return posixpath.join(self._node.directory, posixpath.basename(value))
        return renamed

    def _with_node_name(self, value: str) -> str:
        """Replace the peer's name in a path that its cluster does not have in common."""
        if self._peer.others or self._has_distinctive_name:
            return _replace_word(value, self._peer_name, self._node.name)
        return value

    def _with_advertised(self, text: str, setting: SettingPaths) -> str:
        """Replace the peer's address in an advertise setting by the node's, or remove it if that is unknown."""
        for path, value in strings_in(text, self._file):
            is_value_of_peer = path in setting and any((key, value) in self._peer_strings for key in setting)
            if not is_value_of_peer:
                continue
            address = self._adapted_advertised_address(text, path, value)
            if address != value:
                new_sources = {path: format_config_string(address)} if address else {}
                text = with_sources(text, self._file, setting, new_sources)
        return text

    def _adapted_advertised_address(self, text: str, path: Path, value: str) -> str:
        """Return the address that the node must advertise in place of the peer's ``value``; empty to advertise none.

        The peer is the node whose nats.config is copied. ``path`` is the key of the setting, such as cluster.advertise,
        and ``text`` is the node's new file. The address of a load balancer stays, and any other one is adapted.
        """
        block = path[:-1]
        host, port = _split(value)
        peer_host, peer_port = self._listen_address(self._peer.text, block)
        is_address_of_peer = host in {*self._peer.hosts, peer_host} and port in {None, peer_port}
        if not is_address_of_peer and self._is_load_balancer(path, value, host):
            return value
        # `own` is the node's present nats.config, if its settings are kept
        if self._node.own and not source_of(self._node.own, self._file, path):
            return ""  # the node's own file does without this setting
        node_host = self._node_host_like(host) if is_address_of_peer else self._renamed_host(path, host)
        if node_host is None:
            return ""
        if port == peer_port:
            # the peer advertises the port that it listens on, so the node does too
            _, port = self._listen_address(text, block)
        return node_host if port is None else format_address(node_host, port)

    def _is_load_balancer(self, path: Path, value: str, host: str) -> bool:
        """Tell whether the address ``value``, which the peer advertises under the key ``path``, is a load balancer's.

        It is if several nodes advertise it to clients. An address for routes never is, and neither is one whose
        ``host`` contains the distinctive name of the peer.
        """
        contains_peer_name = _replace_word(host, self._peer_name, self._node.name) != host
        if contains_peer_name and self._has_distinctive_name:
            return False
        is_for_routes = path[:-1] == ("cluster",)
        return not is_for_routes and self._is_advertised_by_several(path, value)

    def _node_host_like(self, peer_host: str) -> str:
        """Return the node's IP address if ``peer_host`` is one, or else its host name.

        If that value of the node is unknown, return ``peer_host``.
        """
        host_of_same_form = self._node.address if is_address(peer_host) else self._node.host
        return host_of_same_form or peer_host

    def _renamed_host(self, path: Path, host: str) -> str | None:
        """Replace the peer's name in a host by the node's: node1.example.com becomes node2.example.com.

        Return ``None`` if the host does not contain the peer's name, or if the new host is not known to be real.
        """
        renamed_host = _replace_word(host, self._peer_name, self._node.name)
        if renamed_host != host and self._is_real_name(renamed_host, path, host):
            return renamed_host
        return None

    def _is_advertised_by_several(self, path: Path, value: str) -> bool:
        """Tell whether a further node has the peer's value too. The node's own file counts unless it is a copy."""
        files = [*self._peer.others]
        if not self._is_clone and source_of(self._node.own, self._file, path):
            files.append(self._node.own)
        return self._is_common(path, value, files)

    def _is_real_name(self, name: str, path: Path, peer_host: str) -> bool:
        """Tell whether a host ``name`` that was made by renaming ``peer_host`` probably exists.

        It does if it begins like the node's known host, or if another node advertises the host that the same
        renaming gives for it.
        """
        if name.partition(".")[0] == self._node.host.partition(".")[0]:
            return True
        for other in self._peer.others:
            expected = _replace_word(peer_host, self._peer_name, self._name_in(other))
            if any(key == path and _split(value)[0] == expected for key, value in strings_in(other, self._file)):
                return expected != peer_host
        return False

    def _is_common(self, path: Path, value: str, files: Sequence[str]) -> bool:
        return any((path, value) in strings_in(other, self._file) for other in files)

    def _listen_address(self, text: str, block: Path) -> tuple[str, int | None]:
        """Return the host and the port on which a block listens."""
        listen, host, port = (self._unquoted_value(text, (*block, key)) for key in ("listen", "host", "port"))
        listened_host, listened_port = _split(listen if ":" in listen else f":{listen or port}")
        return listened_host or host, listened_port or (None if block else DEFAULT_CLIENT_PORT)

    def _name_in(self, text: str) -> str:
        return self._unquoted_value(text, ("server_name",))

    def _unquoted_value(self, text: str, path: Path) -> str:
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
