"""The hosts and service ports of each node.

A port comes from the running server, else from nats.config. Only symphony.config has the port of the UI. The hosts
are those that a node listens on or advertises, those in the other nodes' routes to it, and the one through which the
doctor reached its client port.
"""

from __future__ import annotations

from msgspec.structs import replace

from symphony_doctor.diagnosis.assemble.addresses import RouteMap
from symphony_doctor.diagnosis.assemble.missing_reasons import as_unknown
from symphony_doctor.formats.host_port import host_port
from symphony_doctor.model.certificate import Port
from symphony_doctor.model.cluster import Node
from symphony_doctor.model.evidence import Evidence, EvidenceState, Missing, Reason, Seen
from symphony_doctor.model.file_times import has_later_time_than_start
from symphony_doctor.model.listeners import ALL_INTERFACES, DEFAULT_UI_PORT, Listeners
from symphony_doctor.model.services import Ui


def listeners_of(node: Node, server_name: Evidence[str], routes: RouteMap) -> Evidence[Listeners]:
    """Return the hosts, names and ports at which a node can be reached, or ``Missing`` if no source has any."""
    sources = (node.nats_config, node.server, node.symphony_config)
    # the first source that was read only gives the result its place
    first_source = next((source for source in sources if isinstance(source, Seen)), None)
    if first_source is None and node.client_url is None:
        return _why_port_is_unknown(node)
    names = {node.name, server_name.value} if isinstance(server_name, Seen) else {node.name}
    listeners = Listeners(
        hosts=tuple(sorted(_hosts(node, routes) - ALL_INTERFACES)),
        labels=tuple(sorted(name.lower() for name in names)),
        ui=_ui_port(node),
        websocket=_websocket_port(node),
        client=_client_port(node),
    )
    where = first_source.where if first_source is not None else node.client_url
    return Seen(listeners, where or "")


def _hosts(node: Node, routes: RouteMap) -> set[str]:
    """Return, in lower case, every host that a node listens on or advertises, or through which it is reached."""
    valid_addresses = filter(None, map(host_port, _addresses_of(node, routes)))
    hosts = [*_listening_hosts(node), *(host for host, _ in valid_addresses)]
    return {host.lower() for host in hosts if host}


def _listening_hosts(node: Node) -> list[str | None]:
    """Return the hosts that a node listens on, according to its nats.config and to its running server."""
    hosts: list[str | None] = []
    if isinstance(node.nats_config, Seen):
        config = node.nats_config.value
        route_listener = config.cluster.listen if config.cluster is not None else None
        hosts += [listen.host for listen in (config.client, config.websocket, route_listener) if listen]
    if isinstance(node.server, Seen):
        hosts += [node.server.value.client_host, node.server.value.cluster_host]
    return hosts


def _addresses_of(node: Node, routes: RouteMap) -> list[str]:
    """Return the addresses that lead to a node: those in routes, the doctor's own, and the one that it advertises."""
    addresses = [address for address, name in routes.targets.items() if name == node.name]
    if node.client_url is not None:
        addresses.append(node.client_url)
    if isinstance(node.nats_config, Seen):
        cluster_block = node.nats_config.value.cluster
        if cluster_block is not None and cluster_block.advertise:
            addresses.append(cluster_block.advertise.value)
    return addresses


def ui_of_instance(node: Node, at_written_port: Evidence[Ui]) -> Evidence[Ui]:
    """Return what the port in symphony.config shows about the UI of a node's instance.

    A running Symphony keeps the file that it has started with. So a closed port in a newer file says nothing about it.
    """
    is_closed = isinstance(at_written_port, Seen) and at_written_port.value.refused
    if is_closed and has_later_time_than_start(node, "symphony.config"):
        return replace(Missing.of(Reason.REFUSED, at_written_port.where), state=EvidenceState.NOT_ASKED)
    return at_written_port


def _ui_port(node: Node) -> Evidence[int]:
    """Return the port of the UI from symphony.config, or the default if that file does not set one."""
    if isinstance(node.ui, Missing) and node.ui.reason is Reason.REFUSED:
        return node.ui
    config = node.symphony_config
    if isinstance(config, Missing):
        return as_unknown(config)
    if config.value.ui_port is not None:
        return Seen(config.value.ui_port, config.where)
    for setting in config.value.settings:
        if setting.path == ("network", "uiport"):
            return Missing.of(Reason.UNREADABLE, setting.where, "network.uiport is not a number")
    return Seen(DEFAULT_UI_PORT, config.where)


def _websocket_port(node: Node) -> Evidence[int]:
    """Return the WebSocket port from VARZ, or else from nats.config, or the reason why the node has none."""
    reported = node.server.value.listener(Port.WEBSOCKET) if isinstance(node.server, Seen) else None
    if reported is not None:
        return Seen(reported.number, "VARZ")
    if isinstance(node.nats_config, Seen):
        listen = node.nats_config.value.websocket
        if listen is not None:
            return Seen(listen.port, listen.where)
        # either the block could not be evaluated, which `lacking` reports, or the file has none
        return node.nats_config.value.lacking("websocket") or Missing.of(
            Reason.LACKS, node.nats_config.where, "websocket block", "nats.config"
        )
    if isinstance(node.server, Seen):
        return Missing.of(Reason.LACKS, "VARZ", "WebSocket port", "the server")
    return _why_port_is_unknown(node)


def _client_port(node: Node) -> Evidence[int]:
    """Return the client port from VARZ, else from nats.config, else from the address at which the doctor connected."""
    if isinstance(node.server, Seen) and node.server.value.client_port:
        return Seen(node.server.value.client_port, "VARZ")
    if isinstance(node.nats_config, Seen):
        listen = node.nats_config.value.client
        if listen is not None:
            return Seen(listen.port, listen.where)
    if node.client_url is not None and (address := host_port(node.client_url)):
        _, port = address
        if port is not None:
            return Seen(port, node.client_url)
    if isinstance(node.nats_config, Seen):
        # the file was read, so the port depends on a setting that could not be evaluated. This reason names it
        return node.nats_config.value.unresolved
    return _why_port_is_unknown(node)


def _why_port_is_unknown(node: Node) -> Missing:
    """Return why neither the server nor nats.config gives a port. A failed read of the file is the best reason."""
    files = node.nats_config
    if isinstance(files, Missing) and files.state is not EvidenceState.NOT_ASKED:
        return as_unknown(files)
    return node.server if isinstance(node.server, Missing) else Missing.of(Reason.UNKNOWN, detail="the port")
