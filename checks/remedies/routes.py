"""The edit that makes a route lead to its node again."""

from __future__ import annotations

import re

from symphony_doctor.api import Cluster, ConfiguredRoute, Missing, Node, Reason, Remedy, Seen, SettingChange
from symphony_doctor.internal_api import items_of, node_of, pod_name_of, separated_nodes, stateful_set_of

from ..common.route_targets import host_of, route_port, wrong_routes
from ..common.settings import setting_of
from .commands import edit, set_key


def correct_route(cluster: Cluster, route: ConfiguredRoute, nodes: tuple[str, ...]) -> Remedy | None:
    """Return the remedy for a broken ``route`` that ``nodes`` have in their nats.config.

    First find the one node that the route was meant to reach. If a different address of that node is known, it replaces
    the route. Otherwise, if the route names the right host, the port is corrected. Return ``None`` if the intended node
    or its right address is unknown.
    """
    possible_targets = _possible_targets(cluster, route, nodes)
    targets_on_host = [node for node in possible_targets if _names_host_of(cluster, route, node)]
    likely_targets = targets_on_host or possible_targets
    if len(likely_targets) != 1:
        return None
    target = likely_targets[0]
    better_address = _better_address(cluster, route, target)
    if better_address is not None:
        return _replace_route(nodes, route.address, better_address)
    if not targets_on_host:
        return None
    return _correct_port(cluster, route, nodes, target)


def _better_address(cluster: Cluster, route: ConfiguredRoute, target: Node) -> str | None:
    """Return an address of ``target`` that differs from the route: one that works, or else that of its pod."""
    right_addresses = _working_addresses(cluster, target) or _pod_address(cluster, target, route)
    return next((address for address in right_addresses if address != route.address), None)


def _possible_targets(cluster: Cluster, route: ConfiguredRoute, nodes: tuple[str, ...]) -> list[Node]:
    """Return the nodes that a route may be meant for: its known targets, else those that ``nodes`` have no route to."""
    if route.targets:
        return [node_of(cluster, name) for name in route.targets]
    names: set[str] = set()
    for node in nodes:
        _, unrouted_nodes = wrong_routes(cluster, node_of(cluster, node))
        names.update(unrouted_nodes)
    return [node_of(cluster, name) for name in names]


def _names_host_of(cluster: Cluster, route: ConfiguredRoute, node: Node) -> bool:
    """Tell whether the host of a route is a known host of a node, or a domain name that begins with the node's name."""
    host, _, _ = route.address.rpartition(":")
    return host_of(route.address) in _known_hosts(cluster, node) or host.startswith(f"{node.name}.")


def _correct_port(cluster: Cluster, route: ConfiguredRoute, nodes: tuple[str, ...], target: Node) -> Remedy | None:
    """Return the remedy for a route of ``nodes`` that has the host of ``target``, but not its port.

    Either side can be wrong. If nothing listens on the route's port, and all other nodes use that port, the target is
    the exception and gets that port too. Otherwise the route gets the target's port. Return ``None`` unless the ports
    are proven to mismatch.
    """
    host, _, port = route.address.rpartition(":")
    target_port = _running_or_written_port(target)
    # in a container or behind a NAT, the route may rightly use another port than the one that the node listens on
    if _may_have_forwarded_port(target) or not target.is_up:
        return None
    if target_port is None or str(target_port) == port:
        return None
    # With a node down, each of two nodes is the exception for the other. Only the one that has left may change
    separated = separated_nodes(cluster)
    is_route_of_separated_node = separated.issuperset(nodes)
    if is_route_of_separated_node and target.name in separated:
        return None
    is_exception = _has_probe_failed(route, Reason.REFUSED) and _ports_of_other_nodes(cluster, target) == {port}
    if is_exception and not is_route_of_separated_node:
        return _set_route_port(target, port)
    return _replace_route(nodes, route.address, f"{host}:{target_port}")


def _may_have_forwarded_port(node: Node) -> bool:
    """Tell whether peers may reach a node on another port than it listens on, through a container or a NAT."""
    return isinstance(node.pod, Seen) or setting_of(node, "cluster.advertise") is not None


def _has_probe_failed(route: ConfiguredRoute, reason: Reason) -> bool:
    """Tell whether the attempt to connect to a route's address failed for this reason."""
    return isinstance(route.probe, Missing) and route.probe.reason is reason


def _ports_of_other_nodes(cluster: Cluster, excluded: Node) -> set[str]:
    """Return the known route ports of all nodes except one."""
    ports = (_running_or_written_port(node) for node in cluster.nodes if node is not excluded)
    return {str(port) for port in ports if port}


def _set_route_port(node: Node, port: str) -> Remedy | None:
    """Return the remedy that makes a node listen for routes on ``port``; ``None`` if its nats.config was not read."""
    if not isinstance(node.nats_config, Seen):
        return None
    listen = setting_of(node, "cluster.listen")
    if listen:
        host, colon, _ = listen.shown.rpartition(":")
        key = "cluster.listen"
        value = f"{host}{colon}{port}"
    else:
        key = "cluster.port"
        value = port
    change = f"set {key} to {value}, the port in the routes of the other nodes"
    return set_key((node.name,), key, value, change)


def _replace_route(nodes: tuple[str, ...], old: str, new: str) -> Remedy:
    """Return the remedy that replaces an address in cluster.routes of some nodes."""
    setting = SettingChange("cluster.routes", "replace", new, old=old)
    return edit("nats.config", nodes, f"replace {old} with {new} in cluster.routes", setting=setting, is_choice=False)


def _working_addresses(cluster: Cluster, target: Node) -> list[str]:
    """Return the addresses in the routes of all nodes that lead to ``target`` and responded to the doctor's probe."""
    addresses = []
    for node in cluster.nodes:
        for route in items_of(node.configured_routes):
            responds = isinstance(route.probe, Seen)
            if responds and route.targets == (target.name,):
                addresses.append(route.address)
    return addresses


def _pod_address(cluster: Cluster, target: Node, route: ConfiguredRoute) -> list[str]:
    """Return a list with the route address that a StatefulSet gives the pod of ``target``.

    The list is empty if that address is unknown, or if ``route`` already has it in its long form.
    """
    stateful_set = stateful_set_of(cluster)
    pod = pod_name_of(cluster, target)
    port = _running_or_written_port(target)
    if stateful_set is None or not stateful_set.service_name or not pod or port is None:
        return []
    host = f"{pod}.{stateful_set.service_name}.{stateful_set.namespace}.svc"
    if _is_long_form_of(route, host, port):
        return []
    return [f"{host}:{port}"]


def _is_long_form_of(route: ConfiguredRoute, host: str, port: int) -> bool:
    """Tell whether a route is ``host`` and ``port`` with a working domain added, such as ``.cluster.local``."""
    if _has_probe_failed(route, Reason.UNRESOLVED):
        return False
    return route.address.startswith(f"{host}.") and route.address.endswith(f":{port}")


def _known_hosts(cluster: Cluster, node: Node) -> set[str]:
    """Return the hosts at which the doctor has reached a node: by a route, as a client or by SSH."""
    route_hosts = [host_of(address) for address in _working_addresses(cluster, node)]
    client_address = (node.client_url or "").rpartition("/")[2]
    ssh_hosts = re.findall(r"^ssh://(?:[^/]*@)?([^/:]+)", node.directory or "")
    return {*route_hosts, host_of(client_address), *ssh_hosts}


def _running_or_written_port(node: Node) -> int | None:
    """Return the route port of a node: that of its server, else that in its file."""
    running_port = route_port(node)
    if running_port:
        return running_port
    block = node.nats_config.value.cluster if isinstance(node.nats_config, Seen) else None
    return block.listen.port if block and block.listen else None
