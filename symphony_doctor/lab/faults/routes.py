"""Faults of nodes and of the routes between them."""

from __future__ import annotations

import signal

from symphony_doctor.lab import control, layout, leadership, mirrors, sample_data, startup
from symphony_doctor.lab.errors import LabError
from symphony_doctor.lab.faults import common
from symphony_doctor.lab.faults.common import MadeFault
from symphony_doctor.lab.identity import create_identity
from symphony_doctor.lab.ports import HOST, Reservation
from symphony_doctor.lab.servers import LabServers
from symphony_doctor.lab.state import LabNodeState

# The server moves here, so that a relay can take its port: same port, still loopback.
_BEHIND_RELAY = "127.0.0.2"


async def cluster_name(lab: LabServers, name: str, *, value: str = "symphony-cluster-2") -> MadeFault:
    """Change cluster.name on one node."""
    common.edit_nats_config(lab, name, f"name: {layout.CLUSTER_NAME}\n", f"name: {value}\n")
    await lab.restart_node(name)
    await common.settle_without(lab, name)
    return MadeFault(f"cluster.name is {value} on {name}", nodes=(name,), key="cluster.name")


async def missing_route(lab: LabServers, name: str, *, peer: str | None = None) -> MadeFault:
    """Remove a configured route between two nodes; they still connect through the others."""
    other_node = common.another(lab, name, peer or common.others(lab, name)[-1])
    old_routes = [address for address in common.addresses(lab) if address.name != name]
    new_routes = [address for address in old_routes if address.name != other_node]
    await common.reconfigure(lab, name, layout.routes(old_routes), layout.routes(new_routes))
    return MadeFault(f"{name} has no route to {other_node}", nodes=(name, other_node), key="cluster.routes")


async def unknown_route(lab: LabServers, name: str) -> MadeFault:
    """Add a route to an address that is not a node."""
    with Reservation(1) as free:
        address = f"{HOST}:{free.ports[0]}"
    await common.reconfigure(lab, name, "  routes: [\n", f"  routes: [\n    nats-route://{address},\n")
    return MadeFault(f"{name} has a route to {address}, which is not a node", nodes=(name,), key=address)


async def route_password(lab: LabServers, name: str) -> MadeFault:
    """Set a password for routes that differs on one node."""
    for node in common.names(lab):
        secret = "autumn-2" if node == name else "spring"
        path = lab.node(node).directory / layout.NATS_CONFIG
        text = path.read_text().replace("nats-route://", f"nats-route://route:{secret}@")
        block = f"  authorization {{ user: route, password: {secret}, timeout: 3 }}\n"
        layout.write_private(path, text.replace("cluster {\n", "cluster {\n" + block))
    await common.stop_all(lab, common.names(lab))
    await common.start_all(lab, common.names(lab))
    await common.settle_without(lab, name)
    return MadeFault(f"{name} has a different password for routes", nodes=(name,), key="cluster.authorization")


async def foreign_cluster(lab: LabServers, name: str, *, host: str = HOST) -> MadeFault:
    """Add a route to another cluster, so that both clusters connect."""
    if lab.state.tls:
        raise LabError("this fault needs a lab without TLS, because the other cluster has no certificates")
    foreign_nodes = _start_other_cluster(lab, host)
    foreign_names = {node.name for node in foreign_nodes}
    address = f"{host}:{foreign_nodes[0].route_port}"
    await common.reconfigure(lab, name, "  routes: [\n", f"  routes: [\n    nats-route://{address},\n")

    async def complaint() -> str | None:
        answers = await control.ping(system, "ROUTEZ", expect=len(common.names(lab)))
        for server, answer in answers.items():
            peers = {route["remote_name"] for route in answer.get("routes", ())}
            if not foreign_names <= peers:
                return f"{server} has no routes to the other cluster"
        return None

    async with lab.system_client(name) as system:
        await control.until(complaint, within=30)
    return MadeFault(f"{name} has a route to another cluster", nodes=(name,), key=address)


def _start_other_cluster(lab: LabServers, host: str) -> tuple[layout.NodeAddress, ...]:
    """Start a cluster of two servers with an identity of its own, and return their addresses. It stops with the lab."""
    names = ("other1", "other2")
    with Reservation(4 * len(names)) as reservation:
        ports = iter(reservation.ports)
        nodes = tuple(
            layout.NodeAddress(name, next(ports), next(ports), next(ports), next(ports), host) for name in names
        )
    identity = create_identity()
    for node in nodes:
        directory = lab.root / "other-cluster" / node.name
        layout.write_node(directory, node, nodes, identity)
        lab.state.helpers.append(startup.start_server(lab.root, lab.state, LabNodeState(node), directory))
    lab.save()
    return nodes


async def duplicate_server_name(lab: LabServers, name: str, *, peer: str | None = None) -> MadeFault:
    """Give two nodes the same server_name."""
    other_node = common.another(lab, name, peer)
    common.edit_nats_config(lab, name, f"server_name: {name}\n", f"server_name: {other_node}\n")
    await lab.restart_node(name)
    return MadeFault(f"server_name is {other_node} on {name}", nodes=(name, other_node), key="server_name")


async def dead_node(lab: LabServers, name: str) -> MadeFault:
    """Kill one node."""
    await lab.stop_node(name, kill=True)
    await common.settle_without(lab, name)
    return MadeFault(f"{name} was killed", nodes=(name,))


async def hung_node(lab: LabServers, name: str) -> MadeFault:
    """Suspend one node's process, so that it accepts connections but does not respond."""
    process = lab.node_state(name).process
    if process is None or not process.send(signal.SIGSTOP):
        raise LabError(f"{name} is not running")
    await common.settle_without(lab, name)
    return MadeFault(f"{name} hangs", nodes=(name,))


async def quorum_lost(lab: LabServers, survivor: str) -> MadeFault:
    """Kill a majority of the nodes, but not the given one."""
    everyone = common.names(lab)
    majority = len(everyone) // 2 + 1
    killed = common.others(lab, survivor)[majority - 2 :]
    for name in killed:
        await lab.stop_node(name, kill=True)
    await sample_data.wait_leaderless(lab, survivor)
    return MadeFault(f"{', '.join(killed)} were killed", nodes=killed)


async def route_partition(lab: LabServers, name: str, *, peer: str | None = None) -> MadeFault:
    """Cut the connection between two nodes, but not to the others.

    Both servers move their route port to another loopback address. A relay takes the old address of each, and lets all
    nodes through except the other of the two.
    """
    if lab.state.tls:
        raise LabError("this fault needs a lab without TLS")
    other_end = common.another(lab, name, peer)
    ends = (name, other_end)
    # If a node that both ends reach leads everything, no leader changes when they lose each other.
    third_node = common.others(lab, *ends)[0]
    await leadership.move_leaders(lab, third_node)
    relay_arguments: list[str] = []
    for node, blocked_node in ((name, other_end), (other_end, name)):
        port = lab.node(node).route_port
        relay_address = f"{HOST}:{port}"
        server_address = f"{_BEHIND_RELAY}:{port}"
        relay_arguments += (relay_address, server_address, f"{HOST}:{lab.node(blocked_node).client_port}")
        lab.node_state(node).arguments = ("-cluster", f"nats://{server_address}", "-cluster_advertise", relay_address)
    lab.state.helpers.append(startup.start_helper(lab.root, lab.state, "relay", *relay_arguments))
    lab.save()
    for node in ends:
        await lab.restart_node(node)
        await sample_data.wait_current(lab, third_node)
    await wait_until_cut(lab, name, other_end)
    return MadeFault(f"{name} and {other_end} cannot connect to each other", nodes=ends)


async def wait_until_cut(lab: LabServers, first: str, second: str) -> None:
    """Wait until two nodes have routes to all others and none to each other, and the cluster has settled.

    Settled means that all nodes agree on their leaders, and that the mirrors have contact with their origins again.
    """
    other_nodes = common.others(lab, first, second)
    count = len(common.names(lab))

    async def complaint() -> str | None:
        answers = await control.ping(system, "ROUTEZ", expect=count)
        for node, cut_node in ((first, second), (second, first)):
            peers = {route["remote_name"] for route in answers.get(node, {}).get("routes", ())}
            if peers != set(common.others(lab, node, cut_node)):
                return f"{node} has routes to {sorted(peers)}"
        return None

    async with lab.system_client(other_nodes[0]) as system:
        await control.until(complaint, within=30)
    # queries should go through a node that still reaches both ends, so such a node is named first
    await sample_data.wait_settled(lab, (other_nodes[0], first, second, *other_nodes[1:]))
    # mirrors that have lost their origin would take up to 40 s to reconnect by themselves, so they are created again
    await mirrors.reconnect(lab, other_nodes[0])
