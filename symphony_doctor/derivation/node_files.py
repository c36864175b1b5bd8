"""The configuration of a future cluster: read each node's files, and compose new ones from the primary's."""

from __future__ import annotations

import json
import re
import socket
from collections.abc import Collection, Iterator, Mapping, Sequence
from operator import attrgetter
from pathlib import Path
from typing import Final
from urllib.parse import quote

from msgspec import Struct
from msgspec.structs import replace

from symphony_doctor.derivation.adaptation import Destination, Origin, listen_host
from symphony_doctor.derivation.nats_config import NodeNetwork, clustered_config, joining_config, name_variable
from symphony_doctor.derivation.own_settings import STORE_DIRS, Kind, settings_of_kind, source_of, sources_of
from symphony_doctor.derivation.route_hosts import route_hosts
from symphony_doctor.errors import InputError, UsageError
from symphony_doctor.formats import json_places
from symphony_doctor.formats.json_edit import JsonEditError, replace_value
from symphony_doctor.formats.nats.addresses import DEFAULT_CLIENT_PORT, DEFAULT_ROUTE_PORT
from symphony_doctor.formats.nats.config import parse
from symphony_doctor.formats.nats.edit import EditError, source_at, spelled
from symphony_doctor.formats.nats.settings import nats_settings
from symphony_doctor.formats.position import NOT_JSON, FormatError
from symphony_doctor.model.configuration import NatsConfig, RouteAddress
from symphony_doctor.model.identity import Flaw
from symphony_doctor.model.names import format_address
from symphony_doctor.operations.shell import NodeShell
from symphony_doctor.safety.room import is_about_room
from symphony_doctor.sources.discovery.routes import read_nats_config
from symphony_doctor.sources.node_hosts import node_hosts
from symphony_doctor.sources.remote.host import SshHost
from symphony_doctor.sources.task_group import TaskGroup

NATS = "nats.config"
SYMPHONY = "symphony.config"
CLUSTER: Final = "symphony-cluster"
_UI: Final = ("network", "uiport")
_READ_SECONDS: Final = 30.0
_MAX_PORT: Final = 65535
_LABEL: Final = re.compile(r"(?!symphony)[A-Za-z][A-Za-z0-9-]*")
"""A host or directory name that can serve as a server name. Most directories are called symphony, so that cannot."""

_LOOPBACK: Final = re.compile(r"127\.|localhost$|::1$")
_BCRYPT: Final = re.compile(r"\$2[abxy]\$")


class NodeFiles(Struct, frozen=True):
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

    def is_in_cluster_of(self, primary: NodeFiles) -> bool:
        """Tell whether the node has routes, and the system account of the primary."""
        own, theirs = (files.config.system_account if files.config else None for files in (self, primary))
        return bool(self.hosts_in_routes and own and theirs and own.value == theirs.value)

    @property
    def client(self) -> str:
        """Return host and port by which clients on this machine connect."""
        listen = self.config.client if self.config else None
        port = listen.port if listen else DEFAULT_CLIENT_PORT
        container = self.shell.place.container
        if container is not None and _container_names(self.shell) and (published := container.published(port)):
            return format_address(*published)
        host = self.shell.place.host
        reached = (listen.host if listen else None) or self.address or (host.host if host else "127.0.0.1")
        return f"{_bracketed(reached)}:{port}"

    @property
    def server_name(self) -> str | None:
        """Return the name in its nats.config."""
        return self.config.server_name.value if self.config and self.config.server_name else None

    @property
    def store(self) -> str:
        """Return the path of its store_dir."""
        block = self.config.jetstream if self.config else None
        return self.shell.data_path(block.store_dir.value if block and block.store_dir else "storage")

    @property
    def accounts(self) -> str:
        """Return the path of its resolver directory."""
        block = self.config.resolver if self.config else None
        return self.shell.data_path(block.directory.value if block and block.directory else "accounts")


class PlannedNode(Struct, frozen=True):
    """A node in a join plan, with its files ``before`` and ``after`` the join."""

    before: NodeFiles
    network: NodeNetwork
    after: NodeFiles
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
        text = self.after.nats or ""
        file = NATS
        keys = (("server_name",), ("port",), ("websocket", "port"), *STORE_DIRS, ("resolver", "dir"))
        advertised = (key for setting in settings_of_kind(Kind.ADVERTISED) for key in setting)
        found = [(".".join(key), source_of(text, file, key)) for key in (*keys, *advertised)]
        routes = self.after.config.cluster.routes if self.after.config and self.after.config.cluster else ()
        lines = [f"{key}: {source}" for key, source in found if source is not None]
        lines += [f"{key}: not set; the first node's value is only for its machine" for key in self.omitted]
        lines += [f"cluster.name: {self.network.cluster_name}", f"cluster.listen: {self.network.route_listen}"]
        return (*lines, *(f"route to {each.address}" for each in routes))

    def changes(self) -> Iterator[tuple[str, bytes]]:
        """Yield each file that changes, with its path and its new content."""
        if self.after.nats is not None and self.after.nats != self.before.nats:
            yield self.shell.path(NATS), self.after.nats.encode()
        if self.after.symphony is not None and self.after.symphony != self.before.symphony:
            yield self.shell.path(SYMPHONY), self.after.symphony


async def read_nodes(shells: Sequence[NodeShell], addresses: Mapping[str, str]) -> tuple[NodeFiles, ...]:
    """Read the configuration of all nodes. ``addresses`` are the hosts that the user specified, by node name."""
    # if one node cannot be read, the other reads end before the error is raised
    async with TaskGroup() as tasks:
        reading = [tasks.begin(number, _read(shell)) for number, shell in enumerate(shells)]
        await tasks.done()
    found = [each.result() for each in reading]
    routed = {host for node in found for host in node.hosts_in_routes}
    for shell in shells:
        if names := _container_names(shell):
            addresses = {shell.name: _name_for_routes(names, routed), **addresses}
    is_one_machine = len({each.machine for each in found}) == 1
    hosts = [addresses.get(each.name, "") for each in shells] if is_one_machine else await _hosts(shells, addresses)
    written = [host for node in found if node.is_in_cluster_of(found[0]) for host in node.hosts_in_routes]
    written = [host for host in dict.fromkeys(written) if not _LOOPBACK.match(host)]
    in_routes = await route_hosts(shells, hosts, written) if written and not is_one_machine else hosts
    return tuple(
        replace(node, address=host, route_host=addresses.get(node.shell.name, route_host))
        for node, host, route_host in zip(found, hosts, in_routes, strict=True)
    )


async def _read(shell: NodeShell) -> NodeFiles:
    nats = await shell.read(shell.path(NATS))
    symphony = await shell.read(shell.path(SYMPHONY))
    text = _decoded(nats, shell) if nats and nats.strip() else None
    name = await _name_from_environment(shell) if text and name_variable(text, NATS) else ""
    config = read_config(text, f"{shell.name}: {shell.path(NATS)}", name) if text else None
    return NodeFiles(shell, text, symphony, config, _ui_port(symphony, shell), await _machine(shell), "")


async def _name_from_environment(shell: NodeShell) -> str:
    """Return the server name as the variables of a node's process or unit resolve it; empty if it is unknown."""
    async with node_hosts((shell.place,), shell.environment) as hosts:
        config = await read_nats_config(shell.place, hosts.files(shell.place), hosts, _READ_SECONDS)
    return config.server_name.value if config and config.server_name else ""


async def _machine(shell: NodeShell) -> str:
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
    """Return the id of this machine, as ``_machine`` does; empty on systems other than Linux."""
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
    """Parse a nats.config that includes no other file. Raises ``InputError``.

    ``server_name`` is the value of the variable that names the server, if the file has one.
    """
    environment = {name_variable(text, file): spelled(server_name)} if server_name else {}

    def refuse(name: str) -> bytes:
        included = name.rpartition("/")[2]
        raise InputError(f"{file} includes {included}. Copy its content into the file first: join edits one file")

    try:
        parsed = parse(text.encode(), file, read_include=refuse, environment=environment)
    except FormatError as error:
        raise InputError(f"cannot read {error}") from None
    flaw = Flaw("", "")
    return nats_settings(
        parsed,
        file,
        lambda _: flaw,
        lambda _: flaw,
        lambda path, value, _: (value, False) if is_about_room(path) else ("", True),
    )


async def _hosts(shells: Sequence[NodeShell], addresses: Mapping[str, str]) -> list[str]:
    """Return each node's host for routes: the specified one, else an address from the SSH connections."""
    ends: dict[str, list[str]] = {}
    for shell in shells:
        if isinstance(shell.place.host, SshHost) and shell.host not in ends:
            # sudo drops the variable
            plain = replace(shell, place=replace(shell.place, host=replace(shell.place.host, sudo=False)))
            output = await plain.run('printf %s "$SSH_CONNECTION"', what="read its address")
            ends[shell.host] = output.decode("ascii", "replace").split()
    found = []
    for shell in shells:
        host = shell.place.host
        own = ends.get(shell.host, [])
        if shell.name in addresses:
            found.append(addresses[shell.name])
        elif host is not None:
            found.append(host.host if "." in host.host or ":" in host.host else (own[2] if len(own) > 2 else host.host))  # noqa: PLR2004
        else:
            found.append(next((each[0] for each in ends.values() if each), socket.getfqdn()))
    return found


def plan_nodes(
    nodes: Sequence[NodeFiles],
    *,
    members: frozenset[str] = frozenset(),
    former: frozenset[str] = frozenset(),
    inherited: Sequence[str] = (),
) -> tuple[PlannedNode, ...]:
    """Compose the files of all nodes, the primary first. Raises ``InputError`` or ``UsageError``.

    ``members`` are the servers already in the primary's cluster; only their routes change. ``former`` are the names of
    lost members. A node gets one only if it is its configured name, or that of its host or directory. ``inherited``
    are the names to give to all nodes except the primary.
    """
    primary = nodes[0]
    if primary.nats is None or primary.config is None or primary.symphony is None:
        raise InputError(
            f"{primary.shell.name}: {primary.shell.directory} has no {NATS} and {SYMPHONY} with an identity. "
            "Set up the primary first, and put it first on the command line"
        )
    if not primary.config.operators or primary.config.system_account is None:
        raise InputError(f"{primary.shell.name}: {primary.config.path} has no operator and system_account")
    names = _inherited_names(nodes, inherited) if inherited else _names(nodes, members, former)
    ports = _Ports(nodes)
    networks = [_network(node, name, nodes, ports) for node, name in zip(nodes, names, strict=True)]
    login = _route_login(primary)
    scheme = "nats" if "nats://" in primary.nats and "nats-route://" not in primary.nats else "nats-route"
    urls = [
        f"{scheme}://{login}{_bracketed(_route_host(node, each, nodes))}:{each.route_listen.rpartition(':')[2]}"
        for node, each in zip(nodes, networks, strict=True)
    ]
    others = [node.nats for node, name in zip(nodes[1:], names[1:], strict=True) if node.nats and name in members]
    hosts = {primary.address, _route_host(primary, networks[0], nodes)} - {""}
    origin = Origin(primary.nats, primary.shell.directory, others, frozenset(hosts))
    planned = []
    for at, (node, network) in enumerate(zip(nodes, networks, strict=True)):
        routes = tuple(url for other, url in enumerate(urls) if other != at)
        is_member = at == 0 or network.server_name in members
        planned.append(_planned(node, primary, origin, replace(network, routes=routes), ports, is_member=is_member))
    return tuple(planned)


def _planned(
    node: NodeFiles, primary: NodeFiles, origin: Origin, network: NodeNetwork, ports: _Ports, *, is_member: bool
) -> PlannedNode:
    file = f"{node.shell.name}: {node.shell.path(NATS)}"
    omitted: tuple[str, ...] = ()
    try:
        if is_member and node.nats is not None:
            text = clustered_config(node.nats, network, file)
        else:
            is_elsewhere = node.machine != primary.machine
            host, address = (node.route_host, node.address) if is_elsewhere else ("", "")
            shares_machine = ports.are_shared(node)
            destination = Destination(
                network.server_name, node.shell.directory, host, address, shares_machine, node.nats or ""
            )
            text = joining_config(origin, destination, network, file)
            omitted = tuple(_omitted(origin.text, text, file))
    except (EditError, FormatError) as error:
        raise InputError(f"cannot change {file} safely: {error}. Nothing was changed") from None
    config = read_config(text, file, network.server_name)
    if is_member and node.nats is not None and node.config is not None and _is_same(node.config, config):
        text = node.nats
        config = node.config
    if len(config.cluster.routes if config.cluster else ()) != len(network.routes):
        raise InputError(f"{file}: cannot set the routes. Nothing was changed")
    port = ports.ui(node)
    symphony = node.symphony if is_member and node.symphony else _with_ui_port(primary.symphony or b"", port, file)
    after = replace(node, nats=text, symphony=symphony, config=config, ui_port=port)
    return PlannedNode(node, network, after, is_member, omitted)


def _omitted(primary: str, text: str, file: str) -> Iterator[str]:
    """Yield the keys of the primary that a new nats.config lacks, because they name the primary's machine."""
    for setting in settings_of_kind(Kind.ADVERTISED, Kind.DESCRIPTION, Kind.MONITORING):
        if not sources_of(text, file, setting):
            yield from map(".".join, sources_of(primary, file, setting))


def _is_same(old: NatsConfig, new: NatsConfig) -> bool:
    """Tell whether a member already has all routes, so that its file can stay unchanged."""
    if old.cluster is None or new.cluster is None or old.server_name is None or old.cluster.name is None:
        return False
    routes = ({(each.host, each.port) for each in config.cluster.routes} for config in (old, new) if config.cluster)
    return len({frozenset(each) for each in routes}) == 1 and old.cluster.listen is not None


def _names(nodes: Sequence[NodeFiles], members: frozenset[str], former: frozenset[str]) -> list[str]:
    """Choose a server name for each node: its configured one, its --node name, its host or directory, or nodeN."""
    own = [node.server_name for node in nodes]
    taken: list[str] = []
    for at, (node, name) in enumerate(zip(nodes, own, strict=True)):
        place = node.shell.place
        is_renamed = name in former and name not in members and place.name not in {None, name}
        if name is not None and name not in taken and not is_renamed:
            taken.append(name)
            continue
        label = _label(node)
        free = (f"node{number}" for number in range(at + 1, at + 100) if f"node{number}" not in former)
        wanted = (place.name, label if _LABEL.fullmatch(label) else None, *free)
        unfit = {*taken, *members, *own}
        taken.append(next(each for each in wanted if each and each not in unfit))
    return taken


def _label(node: NodeFiles) -> str:
    """Return the name of a node's host without its domain, or that of its directory on this machine."""
    place = node.shell.place
    return place.host.host.partition(".")[0] if place.host else place.directory.name


def _inherited_names(nodes: Sequence[NodeFiles], names: Sequence[str]) -> list[str]:
    """Assign ``names`` to all nodes except the primary: by configured name, --node name or host, else in order."""
    left = list(names)
    found = {0: nodes[0].server_name or "node1"}
    for choose in (attrgetter("server_name"), attrgetter("shell.place.name"), _label, lambda _: next(iter(left), None)):
        for at, node in enumerate(nodes):
            if at not in found and (name := choose(node)) in left and name is not None:
                left.remove(name)
                found[at] = name
    return [found[at] for at in range(len(nodes))]


class _Ports:
    """The port allocation on each machine. If two nodes want the same port, the later one gets the next free port."""

    def __init__(self, nodes: Sequence[NodeFiles]) -> None:
        self._taken: dict[str, set[int]] = {}
        self._machines = [node.machine for node in nodes]
        self._wanted = {
            node.machine: {port for each in nodes if each.machine == node.machine for port in _ports(each)}
            for node in nodes
        }
        self._uis: dict[str, int | None] = {}
        local = [node for node in nodes if node.shell.place.host is None and not _container_names(node.shell)]
        self._here = {_this_machine(), *(node.machine for node in local)}

    def take(self, node: NodeFiles, own: int | None, usual: int) -> int:
        """Allocate the node's ``own`` port if possible, else the next free one after it or after ``usual``."""
        taken = self._taken.setdefault(node.machine, set())
        port = own if own is not None and own not in taken else None
        if port is None:
            port = next(
                each
                for each in range(own or usual, _MAX_PORT)
                if each not in taken
                and (each not in self._wanted[node.machine])
                and (node.machine not in self._here or _is_free(each))
            )
        taken.add(port)
        return port

    def are_shared(self, node: NodeFiles) -> bool:
        """Tell whether there are several nodes on the machine of a node."""
        return self._machines.count(node.machine) > 1

    def ui(self, node: NodeFiles) -> int | None:
        """Return the UI port of a node."""
        return self._uis.get(node.shell.place.identity)

    def take_ui(self, node: NodeFiles, usual: int | None) -> None:
        """Allocate the UI port of a node. If the primary sets none, Symphony's default stays."""
        if usual is not None:
            self._uis[node.shell.place.identity] = self.take(node, node.ui_port, usual)


def _ports(node: NodeFiles) -> Iterator[int]:
    config = node.config
    for each in (config.client, config.websocket, config.cluster.listen if config.cluster else None) if config else ():
        if each is not None:
            yield each.port
    if node.ui_port is not None:
        yield node.ui_port


def _is_free(port: int) -> bool:
    """Tell whether nothing listens on a port of this machine."""
    with socket.socket() as attempt:
        try:
            attempt.bind(("", port))
        except OSError:
            return False
    return True


def _network(node: NodeFiles, name: str, nodes: Sequence[NodeFiles], ports: _Ports) -> NodeNetwork:
    primary = nodes[0]
    config = node.config
    first = primary.config
    usual = first.client.port if first and first.client else DEFAULT_CLIENT_PORT
    client = ports.take(node, config.client.port if config and config.client else None, usual)
    websocket = None
    if first and first.websocket:
        own = config.websocket.port if config and config.websocket else None
        websocket = ports.take(node, own, first.websocket.port)
    ports.take_ui(node, primary.ui_port)
    block = config.cluster if config else None
    listen = block.listen if block else None
    # the route port is 6222 for client port 4222, and at the same distance from other client ports
    base = usual + DEFAULT_ROUTE_PORT - DEFAULT_CLIENT_PORT
    if first and first.cluster and first.cluster.listen:
        base = first.cluster.listen.port
    port = ports.take(node, listen.port if listen else _expected_port(node, nodes), base)
    is_local = len({each.machine for each in nodes}) == 1
    client_listen = (config.client if config else None) or (first.client if first else None)
    own_host = client_listen.host if client_listen else None
    host = (listen.host if listen else (own_host if is_local else None)) or "0.0.0.0"  # noqa: S104 - as nats-server does
    primary_listen = first.cluster.listen if first and first.cluster else None
    if primary_listen is not None and host == primary_listen.host and node.machine != primary.machine:
        # its file is a copy of the primary's
        host = listen_host(host, node.address)
    blocks = (each.config.cluster if each.config else None for each in nodes)
    cluster_name = next((each.name.value for each in blocks if each and each.name), CLUSTER)
    return NodeNetwork(
        server_name=name,
        cluster_name=cluster_name,
        route_listen=f"{_bracketed(host)}:{port}",
        routes=(),
        client_port=None if config and config.client and config.client.port == client else client,
        websocket_port=None if config and config.websocket and config.websocket.port == websocket else websocket,
    )


def _expected_port(node: NodeFiles, nodes: Sequence[NodeFiles]) -> int | None:
    """Return the one port that the other nodes on this machine have a route to but do not listen on; else ``None``."""
    others = [each.config.cluster for each in nodes if each is not node and each.config and each.config.cluster]
    if any(each.machine != node.machine for each in nodes):
        return None
    taken = {each.listen.port for each in others if each.listen}
    free = {route.port for each in others for route in each.routes} - taken
    return free.pop() if len(free) == 1 else None


def _route_host(node: NodeFiles, network: NodeNetwork, nodes: Sequence[NodeFiles]) -> str:
    """Return the host by which the others reach a node."""
    block = node.config.cluster if node.config else None
    if node.address:
        return node.route_host or node.address
    if block and block.advertise:
        return block.advertise.value.rpartition(":")[0].strip("[]") or block.advertise.value
    known = {each.host for other in nodes if other is not node for each in _routes_to(other, network)}
    host = network.route_listen.rpartition(":")[0].strip("[]")
    return next(iter(sorted(known)), host if host != "0.0.0.0" else "127.0.0.1")  # noqa: S104


def _routes_to(node: NodeFiles, network: NodeNetwork) -> list[RouteAddress]:
    port = int(network.route_listen.rpartition(":")[2])
    block = node.config.cluster if node.config else None
    return [each for each in (block.routes if block else ()) if each.port == port]


def _bracketed(host: str) -> str:
    return f"[{host}]" if ":" in host and not host.startswith("[") else host


def _route_login(primary: NodeFiles) -> str:
    """Return the primary's route credentials as the ``user:password@`` part of a URL; empty without any."""
    text = primary.nats or ""
    file = primary.shell.path(NATS)
    if source_at(text, file, ("cluster",)) is None or source_at(text, file, ("cluster", "authorization")) is None:
        return ""
    parts = [source_at(text, file, ("cluster", "authorization", each)) for each in ("user", "password")]
    user, password = (each.strip("\"'") if each else "" for each in parts)
    if not user or not password or _BCRYPT.match(password):
        raise UsageError(
            f"{primary.shell.name} requires a password for routes, but {file} does not contain it in plain text. Add "
            "the routes by hand, and run this command again"
        )
    return f"{quote(user)}:{quote(password)}@"


def _ui_port(raw: bytes | None, shell: NodeShell) -> int | None:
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
    files = await read_nodes(shells, {})
    planned = plan_nodes(files, members=frozenset(each.server_name for each in files[:members] if each.server_name))
    return [dict(each.changes()) for each in planned]
