"""The configuration of a future cluster: read each node's files, and compose new ones from the primary's."""

from __future__ import annotations

import json
import posixpath
import re
import socket
from collections.abc import Collection, Iterator, Mapping, Sequence
from itertools import chain
from operator import attrgetter
from pathlib import Path
from typing import Final
from urllib.parse import quote

from msgspec import Struct
from msgspec.structs import replace

from symphony_doctor.changes.derivation.adaptation import AdaptedNode, PeerTemplate, listen_host
from symphony_doctor.changes.derivation.nats_config import NodeNetwork, clustered_config, joining_config, name_variable
from symphony_doctor.changes.derivation.own_settings import (
    STORE_DIRS,
    OptionKind,
    settings_of_kind,
    source_of,
    sources_of,
)
from symphony_doctor.changes.derivation.route_hosts import route_hosts
from symphony_doctor.changes.nodes.shell import NodeShell
from symphony_doctor.common.errors import InputError, UsageError
from symphony_doctor.formats import json_places
from symphony_doctor.formats.json_edit import JsonEditError, replace_value
from symphony_doctor.formats.nats.addresses import DEFAULT_CLIENT_PORT, DEFAULT_ROUTE_PORT
from symphony_doctor.formats.nats.config import parse
from symphony_doctor.formats.nats.edit import EditError, format_config_string, source_at
from symphony_doctor.formats.nats.settings import nats_settings
from symphony_doctor.formats.position import NOT_JSON, FormatError
from symphony_doctor.formats.symphony_config import storage_location
from symphony_doctor.model.configuration import Listen, NatsConfig, RouteAddress
from symphony_doctor.model.identity import Flaw
from symphony_doctor.model.names import format_address
from symphony_doctor.safety.room import is_about_room
from symphony_doctor.sources.discovery.routes import read_nats_config
from symphony_doctor.sources.node_hosts import node_hosts
from symphony_doctor.sources.remote.host import SshHost
from symphony_doctor.sources.task_group import TaskGroup

NATS = "nats.config"
SYMPHONY = "symphony.config"
CLUSTER: Final = "symphony-cluster"
_UI: Final = ("network", "uiport")
_MAX_READ_SECONDS: Final = 30.0
_MAX_PORT: Final = 65535
_USABLE_AS_SERVER_NAME: Final = re.compile(r"(?!symphony)[A-Za-z][A-Za-z0-9-]*")
"""A host or directory name that can serve as a server name. Most directories are called symphony, so that cannot."""

_LOOPBACK: Final = re.compile(r"127\.|localhost$|::1$")
_BCRYPT: Final = re.compile(r"\$2[abxy]\$")

_SSH_CLIENT_FIELD: Final = 0
_SSH_SERVER_FIELD: Final = 2
"""``$SSH_CONNECTION`` has the address and the port of the client, and then those of the server."""


class NodeConfiguration(Struct, frozen=True):
    """The configuration files of a node and their parsed values; ``None`` for a file that does not exist."""

    shell: NodeShell
    nats: str | None
    symphony: bytes | None
    config: NatsConfig | None
    ui_port: int | None
    machine: str
    """the same for all nodes that share the ports of one machine"""
    address: str
    """the host by which other nodes reach this one; empty if all nodes are on one machine"""
    route_host: str = ""
    """the same host as the routes of the primary's cluster write it"""

    @property
    def hosts_in_routes(self) -> tuple[str, ...]:
        """Return the hosts that its routes name."""
        block = self.config.cluster if self.config else None
        return tuple(route.host for route in block.routes) if block else ()

    def is_in_cluster_of(self, primary: NodeConfiguration) -> bool:
        """Tell whether the node has routes, and the system account of the primary."""
        account = self.config.system_account if self.config else None
        account_of_primary = primary.config.system_account if primary.config else None
        if not account or not account_of_primary:
            return False
        return bool(self.hosts_in_routes) and account.value == account_of_primary.value

    @property
    def client(self) -> str:
        """Return the ``host:port`` at which a client on the doctor's machine reaches the node.

        For a container with a network of its own, that is the port which it publishes.
        """
        listen = self.config.client if self.config else None
        port = listen.port if listen else DEFAULT_CLIENT_PORT
        container = self.shell.place.container
        # a container has host names only if it is a Compose service with its own network
        if container is not None and _container_names(self.shell) and (published := container.published(port)):
            return format_address(*published)
        listening_host = listen.host if listen else None
        remote_host = self.shell.place.host
        host_of_directory = remote_host.host if remote_host else "127.0.0.1"
        return f"{_bracketed(listening_host or self.address or host_of_directory)}:{port}"

    @property
    def server_name(self) -> str | None:
        """Return the name in its nats.config."""
        return self.config.server_name.value if self.config and self.config.server_name else None

    @property
    def store(self) -> str:
        """Return the path of its store_dir."""
        block = self.config.jetstream if self.config else None
        return self.shell.data_path(block.store_dir.value if block and block.store_dir else self._usual("storage"))

    @property
    def accounts(self) -> str:
        """Return the path of its resolver directory."""
        block = self.config.resolver if self.config else None
        return self.shell.data_path(block.directory.value if block and block.directory else self._usual("accounts"))

    def _usual(self, name: str) -> str:
        """Return where the specification puts a directory that nats.config does not name: in the storage location."""
        location = storage_location(self.symphony) if self.config and self.symphony else ""
        return posixpath.join(location, name)


class PlannedNode(Struct, frozen=True):
    """A node in a join plan, with its files ``before`` and ``after`` the join."""

    before: NodeConfiguration
    network: NodeNetwork
    after: NodeConfiguration
    is_member: bool = False
    """the primary itself, or a server of its cluster: it keeps its identity and its store"""
    omitted: tuple[str, ...] = ()
    """the keys that it does not get from the primary, and for which it has no value of its own"""

    @property
    def name(self) -> str:
        """Return the server name."""
        return self.network.server_name

    @property
    def shell(self) -> NodeShell:
        """Return the shell on the node's host."""
        return self.before.shell

    @property
    def client(self) -> str:
        """Return host and port of its client port."""
        return self.after.client

    def shown(self) -> tuple[str, ...]:
        """Return the settings that the join chooses, one line each for display, without identities or passwords."""
        paths = [("server_name",), ("port",), ("websocket", "port"), *STORE_DIRS, ("resolver", "dir")]
        paths += chain.from_iterable(settings_of_kind(OptionKind.ADVERTISED))
        lines = []
        for path in paths:
            # the value as it is written in the planned nats.config
            value = source_of(self.after.nats or "", NATS, path)
            if value is not None:
                lines.append(f"{'.'.join(path)}: {value}")
        lines += [f"{key}: not set; the first node's value is only for its machine" for key in self.omitted]
        lines += [f"cluster.name: {self.network.cluster_name}", f"cluster.listen: {self.network.route_listen}"]
        routes = self.after.config.cluster.routes if self.after.config and self.after.config.cluster else ()
        lines += [f"route to {route.address}" for route in routes]
        return tuple(lines)

    def changes(self) -> Iterator[tuple[str, bytes]]:
        """Yield each file that changes, with its path and its new content."""
        if self.after.nats is not None and self.after.nats != self.before.nats:
            yield self.shell.path(NATS), self.after.nats.encode()
        if self.after.symphony is not None and self.after.symphony != self.before.symphony:
            yield self.shell.path(SYMPHONY), self.after.symphony


async def read_nodes(shells: Sequence[NodeShell], addresses: Mapping[str, str]) -> tuple[NodeConfiguration, ...]:
    """Read the configuration of all nodes, the primary first, and find the host by which routes reach each.

    ``addresses`` are the hosts that the user has specified, by node name. They outrank what the doctor finds.

    Each node gets two forms of that host: its ``address``, and the ``route_host`` as routes spell it. If all nodes
    share a machine, both are empty unless a host was specified.
    """
    # if one node cannot be read, the other reads end before the error is raised
    async with TaskGroup() as tasks:
        reads = [tasks.begin(number, _read_node(shell)) for number, shell in enumerate(shells)]
        await tasks.done()
    nodes = [read.result() for read in reads]
    # a container with a network of its own is reached by its container name, unless the user has specified a host
    specified_hosts = {**_hosts_of_containers(nodes), **addresses}
    is_one_machine = len({node.machine for node in nodes}) == 1
    if is_one_machine:
        hosts = [specified_hosts.get(shell.name, "") for shell in shells]
        hosts_for_routes = hosts
    else:
        hosts = await _reachable_hosts(shells, specified_hosts)
        # new routes are written like those that the primary's cluster has already
        existing_hosts = _hosts_in_existing_routes(nodes)
        hosts_for_routes = await route_hosts(shells, hosts, existing_hosts) if existing_hosts else hosts
    return tuple(
        replace(node, address=host, route_host=specified_hosts.get(node.shell.name, route_host))
        for node, host, route_host in zip(nodes, hosts, hosts_for_routes, strict=True)
    )


def _hosts_of_containers(nodes: Sequence[NodeConfiguration]) -> dict[str, str]:
    """Return the host name for routes of each node that is a container with a network of its own, by node name."""
    hosts_in_routes = set(chain.from_iterable(node.hosts_in_routes for node in nodes))
    hosts: dict[str, str] = {}
    for node in nodes:
        if names := _container_names(node.shell):
            hosts.setdefault(node.shell.name, _name_for_routes(names, hosts_in_routes))
    return hosts


def _hosts_in_existing_routes(nodes: Sequence[NodeConfiguration]) -> list[str]:
    """Return the hosts, except loopback, in the routes of the cluster that the first node belongs to."""
    hosts = chain.from_iterable(node.hosts_in_routes for node in nodes if node.is_in_cluster_of(nodes[0]))
    return [host for host in dict.fromkeys(hosts) if not _LOOPBACK.match(host)]


async def _read_node(shell: NodeShell) -> NodeConfiguration:
    """Read and parse both configuration files of a node. An empty nats.config counts as absent."""
    nats = await shell.read(shell.path(NATS))
    symphony = await shell.read(shell.path(SYMPHONY))
    text = _decoded(nats, shell) if nats and nats.strip() else None
    name = await _name_from_environment(shell) if text and name_variable(text, NATS) else ""
    config = read_config(text, f"{shell.name}: {shell.path(NATS)}", name) if text else None
    return NodeConfiguration(shell, text, symphony, config, _ui_port(symphony, shell), await _machine_id(shell), "")


async def _name_from_environment(shell: NodeShell) -> str:
    """Return the server name as the variables of a node's process or unit resolve it; empty if it is unknown."""
    async with node_hosts((shell.place,), shell.environment) as hosts:
        config = await read_nats_config(shell.place, hosts.files(shell.place), hosts, _MAX_READ_SECONDS)
    return config.server_name.value if config and config.server_name else ""


async def _machine_id(shell: NodeShell) -> str:
    """Return an id of the node's machine and network namespace. An SSH address is not one: it can be this machine."""
    if names := _container_names(shell):
        return " ".join(names)
    script = "cat /proc/sys/kernel/random/boot_id && readlink /proc/self/ns/net || hostname"
    return (await shell.run(script, what="identify the machine")).decode("utf-8", "replace")


def _container_names(shell: NodeShell) -> list[str]:
    """Return the host names of a Compose service with a network of its own. Its shell runs outside that network."""
    container = shell.place.container
    if container is None or not container.service or not container.own_network:
        return []
    return [container.service, *sorted(container.names)]


def _name_for_routes(names: Sequence[str], routed: Collection[str]) -> str:
    """Choose the name of a container that the routes have, else one in the same domain, else the first."""
    domains = {host.partition(".")[2] for host in routed}
    return min(names, key=lambda name: (name not in routed, name.partition(".")[2] not in domains))


def _this_machine() -> str:
    """Return the id of this machine, as ``_machine_id`` does; empty on systems other than Linux."""
    try:
        return f"{Path('/proc/sys/kernel/random/boot_id').read_text()}{Path('/proc/self/ns/net').readlink()}\n"
    except OSError:
        return ""


def _decoded(raw: bytes, shell: NodeShell) -> str:
    try:
        return raw.decode()
    except UnicodeDecodeError:
        raise InputError(f"{shell.name}: {shell.path(NATS)} is not a text file") from None


def read_config(text: str, file: str, server_name: str = "") -> NatsConfig:
    """Parse a nats.config for a join. Raise ``InputError`` if it is invalid, or includes another file.

    ``server_name`` is the value of the variable that names the server, if the file has one. JWTs and certificates are
    not read, and only the values of limits are kept for display.
    """
    environment = {name_variable(text, file): format_config_string(server_name)} if server_name else {}

    def refuse_include(name: str) -> bytes:
        _, _, included = name.rpartition("/")
        raise InputError(f"{file} includes {included}. Copy its content into the file first: join edits one file")

    def show_only_limits(path: tuple[str, ...], value: str, _rule: object) -> tuple[str, bool]:
        """Return the text to show for a setting, and whether its value is hidden."""
        return (value, False) if is_about_room(path) else ("", True)

    try:
        parsed = parse(text.encode(), file, read_include=refuse_include, environment=environment)
    except FormatError as error:
        raise InputError(f"cannot read {error}") from None
    # a placeholder result for the two callbacks that would read JWTs and certificates
    unread = Flaw("", "")
    return nats_settings(parsed, file, lambda _: unread, lambda _: unread, show_only_limits)


async def _reachable_hosts(shells: Sequence[NodeShell], specified_hosts: Mapping[str, str]) -> list[str]:
    """Return for each node a host by which the other nodes can reach it. One in ``specified_hosts`` comes first.

    A remote node keeps its SSH host if that is an IP address or a name with a domain. Otherwise it gets the server's
    end of the SSH connection. A node on this machine gets the client's end of any such connection, or else its name.
    """
    # by SSH host, the fields of $SSH_CONNECTION, which has the client's and the server's address
    connections = await _ssh_connections(shells)
    hosts = []
    for shell in shells:
        remote = shell.place.host
        if shell.name in specified_hosts:
            hosts.append(specified_hosts[shell.name])
        elif remote is None:
            client_addresses = (fields[_SSH_CLIENT_FIELD] for fields in connections.values() if fields)
            hosts.append(next(client_addresses, socket.getfqdn()))
        else:
            fields = connections.get(shell.host, [])
            is_short_name = "." not in remote.host and ":" not in remote.host
            has_server_address = len(fields) > _SSH_SERVER_FIELD
            hosts.append(fields[_SSH_SERVER_FIELD] if is_short_name and has_server_address else remote.host)
    return hosts


async def _ssh_connections(shells: Sequence[NodeShell]) -> dict[str, list[str]]:
    """Return the fields of ``$SSH_CONNECTION`` on each host that is reached through SSH."""
    connections: dict[str, list[str]] = {}
    for shell in shells:
        if isinstance(shell.place.host, SshHost) and shell.host not in connections:
            # sudo drops the variable
            without_sudo = replace(shell, place=replace(shell.place, host=replace(shell.place.host, sudo=False)))
            output = await without_sudo.run('printf %s "$SSH_CONNECTION"', what="read its address")
            connections[shell.host] = output.decode("ascii", "replace").split()
    return connections


def plan_nodes(
    nodes: Sequence[NodeConfiguration],
    *,
    members: frozenset[str] = frozenset(),
    former: frozenset[str] = frozenset(),
    inherited: Sequence[str] = (),
) -> tuple[PlannedNode, ...]:
    """Compose the files with which some nodes form one cluster. The first node is the primary, whose identity all get.

    ``members`` are the names of the servers already in the primary's cluster; only their routes change.

    ``inherited`` are server names that the nodes other than the primary must take over. Without them, each node gets
    a name chosen for it. ``former`` are the names of lost members, which that choice avoids, unless one is the
    node's configured name, or that of its host or directory.

    Raises ``InputError`` or ``UsageError`` if a file is unfit.
    """
    primary = nodes[0]
    primary_nats_config = _nats_config_with_identity(primary)
    names = _assign_given_names(nodes, inherited) if inherited else _choose_server_names(nodes, members, former)
    ports = _PortAllocator(nodes)
    networks = [_plan_network(node, name, nodes, ports) for node, name in zip(nodes, names, strict=True)]
    route_urls = _route_urls(nodes, networks)

    member_configs = _configs_of_members(nodes[1:], names[1:], members)
    hosts_of_primary = {primary.address, _route_host(primary, networks[0], nodes)} - {""}
    # the primary's nats.config as the template for the other nodes, with what is needed to adapt it to them
    origin = PeerTemplate(primary_nats_config, primary.shell.directory, member_configs, frozenset(hosts_of_primary))
    planned_nodes = []
    for index, (node, network) in enumerate(zip(nodes, networks, strict=True)):
        routes_to_others = (*route_urls[:index], *route_urls[index + 1 :])
        routed_network = replace(network, routes=routes_to_others)
        is_member = index == 0 or network.server_name in members
        planned_nodes.append(_plan_node(node, primary, origin, routed_network, ports, is_member=is_member))
    return tuple(planned_nodes)


def _nats_config_with_identity(primary: NodeConfiguration) -> str:
    """Return the text of the primary's nats.config. Raise ``InputError`` if the primary has no identity to pass on.

    The other nodes copy that identity: symphony.config, and the operator and the system account in nats.config.
    """
    if primary.nats is None or primary.config is None or primary.symphony is None:
        raise InputError(
            f"{primary.shell.name}: {primary.shell.directory} has no {NATS} and {SYMPHONY} with an identity. "
            "Set up the primary first, and put it first on the command line"
        )
    if not primary.config.operators or primary.config.system_account is None:
        raise InputError(f"{primary.shell.name}: {primary.config.path} has no operator and system_account")
    return primary.nats


def _configs_of_members(nodes: Sequence[NodeConfiguration], names: Sequence[str], members: frozenset[str]) -> list[str]:
    """Return the nats.config of each node whose server name, given in ``names``, is among ``members``.

    These files show which values are common to the whole cluster, and which are specific to one node.
    """
    return [node.nats for node, name in zip(nodes, names, strict=True) if node.nats and name in members]


def _route_urls(nodes: Sequence[NodeConfiguration], networks: Sequence[NodeNetwork]) -> list[str]:
    """Return the URL of the route to each node, with the scheme and the login that the primary's file uses."""
    primary = nodes[0]
    login = _route_login(primary)
    text = primary.nats or ""
    scheme = "nats" if "nats://" in text and "nats-route://" not in text else "nats-route"
    urls = []
    for node, network in zip(nodes, networks, strict=True):
        host = _bracketed(_route_host(node, network, nodes))
        _, _, port = network.route_listen.rpartition(":")
        urls.append(f"{scheme}://{login}{host}:{port}")
    return urls


def _plan_node(
    node: NodeConfiguration,
    primary: NodeConfiguration,
    origin: PeerTemplate,
    network: NodeNetwork,
    ports: _PortAllocator,
    *,
    is_member: bool,
) -> PlannedNode:
    """Compose both files of one node. Raise ``InputError`` if its nats.config cannot be edited safely.

    A member keeps its files, and only gets the name, ports and routes of ``network``. Any other node gets the primary's
    files, adapted to its own machine.

    A member is a node that is in the primary's cluster already. ``origin`` has the primary's nats.config as the
    template.
    """
    file = f"{node.shell.name}: {node.shell.path(NATS)}"
    # the nats.config that the node keeps; None if it gets the primary's
    own_text = node.nats if is_member else None
    omitted: tuple[str, ...] = ()
    try:
        if own_text is not None:
            text = clustered_config(own_text, network, file)
        else:
            text = joining_config(origin, _destination(node, primary, network, ports), network, file)
            # the primary's settings that the node does not get, because their values fit only the primary's machine
            omitted = tuple(_omitted_keys(origin.text, text, file))
    except (EditError, FormatError) as error:
        raise InputError(f"cannot change {file} safely: {error}. Nothing was changed") from None
    config = read_config(text, file, network.server_name)
    if own_text is not None:
        text, config = _unedited_if_sufficient(node, text, config)
    if _count_routes(config) != len(network.routes):
        raise InputError(f"{file}: cannot set the routes. Nothing was changed")
    ui_port = ports.ui(node)
    symphony = _planned_symphony_config(node, primary, ui_port, file, is_member=is_member)
    after = replace(node, nats=text, symphony=symphony, config=config, ui_port=ui_port)
    return PlannedNode(node, network, after, is_member, omitted)


def _unedited_if_sufficient(
    member: NodeConfiguration, edited_text: str, edited_config: NatsConfig
) -> tuple[str, NatsConfig]:
    """Return the text and the parsed form of the nats.config that a member of the cluster should have.

    If its present file has the routes of the edited one already, the present file stays as it is, byte for byte.
    """
    if member.nats is not None and member.config is not None and _has_routes_already(member.config, edited_config):
        return member.nats, member.config
    return edited_text, edited_config


def _planned_symphony_config(
    node: NodeConfiguration, primary: NodeConfiguration, ui_port: int | None, file: str, *, is_member: bool
) -> bytes:
    """Return a node's symphony.config. A member keeps its own; any other node gets the primary's, with ``ui_port``."""
    if is_member and node.symphony:
        return node.symphony
    return _with_ui_port(primary.symphony or b"", ui_port, file)


def _count_routes(config: NatsConfig) -> int:
    return len(config.cluster.routes) if config.cluster else 0


def _destination(
    node: NodeConfiguration, primary: NodeConfiguration, network: NodeNetwork, ports: _PortAllocator
) -> AdaptedNode:
    """Describe a node that gets the primary's nats.config. On the primary's machine, it keeps the primary's hosts."""
    is_on_other_machine = node.machine != primary.machine
    return AdaptedNode(
        name=network.server_name,
        directory=node.shell.directory,
        host=node.route_host if is_on_other_machine else "",
        address=node.address if is_on_other_machine else "",
        shares_machine=ports.are_shared(node),
        own=node.nats or "",
    )


def _omitted_keys(primary: str, text: str, file: str) -> Iterator[str]:
    """Yield the keys of the primary that a new nats.config lacks, because they name the primary's machine."""
    for setting in settings_of_kind(OptionKind.ADVERTISED, OptionKind.DESCRIPTION, OptionKind.MONITORING):
        if not sources_of(text, file, setting):
            yield from map(".".join, sources_of(primary, file, setting))


def _has_routes_already(old: NatsConfig, new: NatsConfig) -> bool:
    """Tell whether a member's ``old`` file has its names, a route port and the ``new`` routes, so that it can stay."""
    if old.cluster is None or new.cluster is None:
        return False
    is_complete = old.server_name is not None and old.cluster.name is not None and old.cluster.listen is not None
    old_routes = {(route.host, route.port) for route in old.cluster.routes}
    new_routes = {(route.host, route.port) for route in new.cluster.routes}
    return is_complete and old_routes == new_routes


def _choose_server_names(
    nodes: Sequence[NodeConfiguration], members: frozenset[str], former: frozenset[str]
) -> list[str]:
    """Choose a unique server name for each node, in the order of the nodes.

    A node keeps the name in its nats.config, unless an earlier node has it or the node gives it up. Otherwise it gets
    the first candidate that no node has. ``members`` are the names in use in the cluster, and ``former`` are those of
    lost members.
    """
    configured_names = [node.server_name for node in nodes]
    lost_names = former - members
    chosen_names: list[str] = []
    for position, node in enumerate(nodes, start=1):
        configured = node.server_name
        if configured is not None and configured not in chosen_names and not _gives_up_name(node, lost_names):
            chosen_names.append(configured)
            continue
        taken_names = {*chosen_names, *members, *configured_names}
        candidates = _candidate_names(node, position, former)
        chosen_names.append(next(name for name in candidates if name not in taken_names))
    return chosen_names


def _gives_up_name(node: NodeConfiguration, lost_names: frozenset[str]) -> bool:
    """Tell whether a node's nats.config has the name of a lost member, and --node gives the node another name."""
    given_name = node.shell.place.name
    return node.server_name in lost_names and given_name is not None and given_name != node.server_name


def _candidate_names(node: NodeConfiguration, position: int, former: frozenset[str]) -> list[str]:
    """Return the server names that a node could get, best first.

    These are the name that --node gives it, the name of its host or directory, and nodeN, counted from its
    ``position``. The numbered names avoid the ``former`` names of lost members.
    """
    label = _host_or_directory_name(node)
    usable_label = label if _USABLE_AS_SERVER_NAME.fullmatch(label) else None
    numbered_names = (f"node{number}" for number in range(position, position + 99) if f"node{number}" not in former)
    return [name for name in (node.shell.place.name, usable_label, *numbered_names) if name]


def _host_or_directory_name(node: NodeConfiguration) -> str:
    """Return the name of a node's host without its domain, or that of its directory on this machine."""
    place = node.shell.place
    return place.host.host.partition(".")[0] if place.host else place.directory.name


def _assign_given_names(nodes: Sequence[NodeConfiguration], names: Sequence[str]) -> list[str]:
    """Return the server names of all nodes: the primary keeps its own, and each other node gets one of ``names``.

    A node preferably gets the name that it already has, if that is among ``names`` and still free. First all nodes
    are matched by the server_name in their nats.config, then by their name in --node, then by their host or
    directory. The nodes that are left get the remaining names in order.
    """
    free_names = list(names)
    name_by_index = {0: nodes[0].server_name or "node1"}
    for preferred_name_of in (attrgetter("server_name"), attrgetter("shell.place.name"), _host_or_directory_name):
        for index, node in enumerate(nodes):
            if index in name_by_index:
                continue
            name = preferred_name_of(node)
            if name is not None and name in free_names:
                free_names.remove(name)
                name_by_index[index] = name
    unnamed_indexes = [index for index in range(len(nodes)) if index not in name_by_index]
    name_by_index.update(zip(unnamed_indexes, free_names, strict=False))
    return [name_by_index[index] for index in range(len(nodes))]


class _PortAllocator:
    """The port allocation on each machine. If two nodes want the same port, the later one gets the next free port."""

    def __init__(self, nodes: Sequence[NodeConfiguration]) -> None:
        self._allocated: dict[str, set[int]] = {}
        self._machines = [node.machine for node in nodes]
        self._configured_ports_by_machine: dict[str, set[int]] = {}
        for node in nodes:
            self._configured_ports_by_machine.setdefault(node.machine, set()).update(_configured_ports(node))
        self._ui_ports: dict[str, int | None] = {}
        local_nodes = [node for node in nodes if node.shell.place.host is None and not _container_names(node.shell)]
        self._local_machines = {_this_machine(), *(node.machine for node in local_nodes)}

    def take(self, node: NodeConfiguration, preferred: int | None, usual: int) -> int:
        """Allocate the ``preferred`` port, or the next free one. Without a preference, search from ``usual``."""
        allocated = self._allocated.setdefault(node.machine, set())
        if preferred is not None and preferred not in allocated:
            port = preferred
        else:
            candidates = range(preferred or usual, _MAX_PORT)
            port = next(number for number in candidates if self._is_available(node.machine, number))
        allocated.add(port)
        return port

    def _is_available(self, machine: str, port: int) -> bool:
        """Tell whether no node on a machine has a port. On the doctor's own machine, nothing else may listen there."""
        if port in self._allocated[machine] or port in self._configured_ports_by_machine[machine]:
            return False
        return machine not in self._local_machines or _is_free(port)

    def are_shared(self, node: NodeConfiguration) -> bool:
        """Tell whether there are several nodes on the machine of a node."""
        return self._machines.count(node.machine) > 1

    def ui(self, node: NodeConfiguration) -> int | None:
        """Return the UI port of a node."""
        return self._ui_ports.get(node.shell.place.identity)

    def take_ui(self, node: NodeConfiguration, usual: int | None) -> None:
        """Allocate the UI port of a node. If the primary sets none, Symphony's default stays."""
        if usual is not None:
            self._ui_ports[node.shell.place.identity] = self.take(node, node.ui_port, usual)


def _configured_ports(node: NodeConfiguration) -> Iterator[int]:
    """Yield the client, WebSocket, route and UI ports that the present files of a node set."""
    if node.config:
        listeners = (node.config.client, node.config.websocket, _route_listener(node))
        yield from (listen.port for listen in listeners if listen is not None)
    if node.ui_port is not None:
        yield node.ui_port


def _client_listener(node: NodeConfiguration) -> Listen | None:
    return node.config.client if node.config else None


def _websocket_listener(node: NodeConfiguration) -> Listen | None:
    return node.config.websocket if node.config else None


def _route_listener(node: NodeConfiguration) -> Listen | None:
    return node.config.cluster.listen if node.config and node.config.cluster else None


def _port_of(listen: Listen | None) -> int | None:
    return listen.port if listen else None


def _is_free(port: int) -> bool:
    """Tell whether nothing listens on a port of this machine."""
    with socket.socket() as attempt:
        try:
            attempt.bind(("", port))
        except OSError:
            return False
    return True


def _plan_network(
    node: NodeConfiguration, name: str, nodes: Sequence[NodeConfiguration], ports: _PortAllocator
) -> NodeNetwork:
    """Allocate the ports of a node, and return its names and addresses, but no routes yet.

    A node keeps each port that it has, unless an earlier node on its machine has taken it. A port that it lacks is that
    of the primary, or the next free one. It gets a WebSocket port only if the primary has one.

    The primary is the first of ``nodes``, whose settings the others follow. ``ports.take(node, preferred, usual)``
    reserves and returns the first free port from the preferred one on, or without a preference from the usual one on.
    """
    primary = nodes[0]
    primary_client = _client_listener(primary)
    usual_client_port = primary_client.port if primary_client else DEFAULT_CLIENT_PORT
    present_client_port = _port_of(_client_listener(node))
    client_port = ports.take(node, present_client_port, usual_client_port)

    present_websocket_port = _port_of(_websocket_listener(node))
    primary_websocket = _websocket_listener(primary)
    websocket_port = ports.take(node, present_websocket_port, primary_websocket.port) if primary_websocket else None
    # the UI port is not part of the result; the allocator remembers it
    ports.take_ui(node, primary.ui_port)

    primary_route = _route_listener(primary)
    # the route port is 6222 for client port 4222, and at the same distance from other client ports
    default_route_port = usual_client_port + DEFAULT_ROUTE_PORT - DEFAULT_CLIENT_PORT
    usual_route_port = primary_route.port if primary_route else default_route_port
    present_route = _route_listener(node)
    # without a route listener, prefer the port that the routes of the other nodes already name
    preferred_route_port = present_route.port if present_route else _expected_port(node, nodes)
    route_port = ports.take(node, preferred_route_port, usual_route_port)
    return NodeNetwork(
        server_name=name,
        cluster_name=_cluster_name(nodes),
        route_listen=f"{_bracketed(_route_listen_host(node, nodes))}:{route_port}",
        routes=(),
        # None leaves a port in the file as it is
        client_port=None if client_port == present_client_port else client_port,
        websocket_port=None if websocket_port == present_websocket_port else websocket_port,
    )


def _route_listen_host(node: NodeConfiguration, nodes: Sequence[NodeConfiguration]) -> str:
    """Return the host on which a node will listen for routes: the one that it has, or else all interfaces.

    If all nodes share a machine, a node without a route port uses the host of its client port.
    """
    primary = nodes[0]
    is_one_machine = len({other.machine for other in nodes}) == 1
    listen = _route_listener(node)
    if listen is None and is_one_machine:
        listen = _client_listener(node) or _client_listener(primary)
    host = listen.host if listen and listen.host else "0.0.0.0"  # noqa: S104 - as nats-server does
    # a nats.config that was copied from the primary names the primary's host, which another machine cannot bind
    if _listens_for_routes_on(primary, host) and node.machine != primary.machine:
        return listen_host(host, node.address)
    return host


def _listens_for_routes_on(node: NodeConfiguration, host: str) -> bool:
    listen = _route_listener(node)
    return listen is not None and listen.host == host


def _cluster_name(nodes: Sequence[NodeConfiguration]) -> str:
    """Return the first cluster name that any node has, or else the default."""
    for node in nodes:
        if node.config and node.config.cluster and node.config.cluster.name:
            return node.config.cluster.name.value
    return CLUSTER


def _expected_port(node: NodeConfiguration, nodes: Sequence[NodeConfiguration]) -> int | None:
    """Return the route port at which the other nodes expect a node, if all share a machine; else ``None``.

    That is the only port in their routes on which none of them listens.
    """
    if any(other.machine != node.machine for other in nodes):
        return None
    routed_ports: set[int] = set()
    listening_ports = set()
    for other in nodes:
        if other is not node and other.config and other.config.cluster:
            routed_ports.update(route.port for route in other.config.cluster.routes)
            if other.config.cluster.listen:
                listening_ports.add(other.config.cluster.listen.port)
    unserved_ports = routed_ports - listening_ports
    return unserved_ports.pop() if len(unserved_ports) == 1 else None


def _route_host(node: NodeConfiguration, network: NodeNetwork, nodes: Sequence[NodeConfiguration]) -> str:
    """Return the host that the routes to a node must name."""
    if node.address:
        # `route_host` is the same host, spelled as in the routes of the primary's cluster
        return node.route_host or node.address
    # a node has no address if all nodes share a machine
    return _route_host_on_shared_machine(node, network, nodes)


def _route_host_on_shared_machine(
    node: NodeConfiguration, network: NodeNetwork, nodes: Sequence[NodeConfiguration]
) -> str:
    """Return the host for the routes to a node that shares its machine with all other nodes.

    That is the host that the node advertises, else the one in the other nodes' present routes to its port, else the
    one that it listens on. A node that listens on all interfaces is reached at 127.0.0.1.
    """
    block = node.config.cluster if node.config else None
    if block and block.advertise:
        return _without_port(block.advertise.value) or block.advertise.value
    routes_to_node = chain.from_iterable(_routes_to(other, network) for other in nodes if other is not node)
    if hosts_in_routes := {route.host for route in routes_to_node}:
        return min(hosts_in_routes)
    listening_host = _without_port(network.route_listen)
    return "127.0.0.1" if listening_host == "0.0.0.0" else listening_host  # noqa: S104


def _without_port(address: str) -> str:
    host, _, _ = address.rpartition(":")
    return host.strip("[]")


def _routes_to(node: NodeConfiguration, network: NodeNetwork) -> list[RouteAddress]:
    port = int(network.route_listen.rpartition(":")[2])
    block = node.config.cluster if node.config else None
    return [route for route in block.routes if route.port == port] if block else []


def _bracketed(host: str) -> str:
    return f"[{host}]" if ":" in host and not host.startswith("[") else host


def _route_login(primary: NodeConfiguration) -> str:
    """Return the primary's route credentials as the ``user:password@`` part of a URL; empty if it requires none.

    Raise ``UsageError`` if the file does not have them in plain text, as with a bcrypt hash.
    """
    text = primary.nats or ""
    file = primary.shell.path(NATS)
    if source_at(text, file, ("cluster",)) is None or source_at(text, file, ("cluster", "authorization")) is None:
        return ""
    user = (source_at(text, file, ("cluster", "authorization", "user")) or "").strip("\"'")
    password = (source_at(text, file, ("cluster", "authorization", "password")) or "").strip("\"'")
    if not user or not password or _BCRYPT.match(password):
        raise UsageError(
            f"{primary.shell.name} requires a password for routes, but {file} does not contain it in plain text. Add "
            "the routes by hand, and run this command again"
        )
    return f"{quote(user)}:{quote(password)}@"


def _ui_port(raw: bytes | None, shell: NodeShell) -> int | None:
    """Return network.uiport of a symphony.config, or ``None`` without one. Raise ``InputError`` for invalid JSON."""
    if raw is None:
        return None
    try:
        value = json.loads(json_places.text_of(raw, shell.path(SYMPHONY))[0])
    except (FormatError, json.JSONDecodeError, *NOT_JSON):
        raise InputError(f"{shell.name}: {shell.path(SYMPHONY)} is not valid JSON") from None
    network = value.get("network") if isinstance(value, dict) else None
    port = network.get("uiport") if isinstance(network, dict) else None
    return port if isinstance(port, int) else None


def _with_ui_port(raw: bytes, port: int | None, file: str) -> bytes:
    if port is None:
        return raw
    try:
        return replace_value(raw, SYMPHONY, _UI, str(port))
    except (FormatError, JsonEditError) as error:
        raise InputError(f"{file}: cannot set network.uiport: {error}") from None


async def compose_files(shells: Sequence[NodeShell], members: int) -> list[dict[str, bytes]]:
    """Return the changed files of each node by path, if all get the identity of the first ``members`` nodes."""
    nodes = await read_nodes(shells, {})
    member_names = frozenset(node.server_name for node in nodes[:members] if node.server_name)
    return [dict(planned.changes()) for planned in plan_nodes(nodes, members=member_names)]
