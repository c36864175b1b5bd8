"""Setup of the tunnels from the names, loopback ports and certificates of the nodes behind SSH."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Final

from symphony_doctor.formats.certificates import complete_certificates
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.listeners import LOOPBACK_HOSTS
from symphony_doctor.sources.connecting import open_tunnels, remote_certificates
from symphony_doctor.sources.deadline import Deadline
from symphony_doctor.sources.discovery.container import AddressMap
from symphony_doctor.sources.files.file_system import FileSystem, UnreachedError
from symphony_doctor.sources.node.directory import NodeDirectory
from symphony_doctor.sources.node_addresses import client_addresses
from symphony_doctor.sources.node_hosts import NodeHosts
from symphony_doctor.sources.observation import NodeFiles
from symphony_doctor.sources.remote.host import SshHost
from symphony_doctor.sources.remote.tunnels import ReachedNode

_MAX_CERTIFICATE_BYTES: Final = 1024 * 1024


async def prepare_tunnels(
    nodes: Sequence[NodeDirectory], files: Sequence[NodeFiles], hosts: NodeHosts, seconds: float
) -> None:
    """Prepare this command's SSH tunnels to the nodes on other machines, and read those nodes' certificates.

    ``files`` is what was read of the nodes. If all nodes are on other machines (``is_outside``), most connections
    will need a tunnel. The tunnels then log in right away, while the certificates are read.
    """
    other_machines = _ssh_hosts_on_other_machines(nodes, hosts)
    if not other_machines:
        return
    tunnels = open_tunnels(hosts.environment, is_outside=len(other_machines) == len(nodes))
    if tunnels is None:
        return  # this command keeps no SSH connections open
    reached = _reached_nodes(other_machines, files, hosts)
    reached_places = {node.place for node in reached}
    # record the nodes that SSH has reached, and forget the others
    tunnels.update(reached, other_machines.keys() - reached_places, seconds)

    # a node needs the CA files of its peers too, because its own may be the damaged one
    readable_nodes = [node for node in nodes if node.place in reached_places]
    work = [read_certificates(readable_nodes, files, hosts, seconds)]
    if tunnels.is_outside:
        work.append(tunnels.start())
    await asyncio.gather(*work)


def _ssh_hosts_on_other_machines(nodes: Sequence[NodeDirectory], hosts: NodeHosts) -> dict[str, SshHost]:
    """Return the SSH host of each node that is on another machine, by the node's place. SSH to loopback is not."""
    addresses = hosts.addresses
    ssh_hosts = {node.place: node.host for node in nodes if isinstance(node.host, SshHost)}
    return {place: host for place, host in ssh_hosts.items() if addresses.get(place, host.host) not in LOOPBACK_HOSTS}


def _reached_nodes(ssh_hosts: Mapping[str, SshHost], files: Sequence[NodeFiles], hosts: NodeHosts) -> list[ReachedNode]:
    """Return the nodes whose SSH connection works, each with the names of its machine and its loopback ports."""
    addresses = hosts.addresses
    client_hosts = {client.directory: client.host for client in client_addresses(files, AddressMap(hosts=addresses))}
    files_by_place = {node_files.directory: node_files for node_files in files}
    reached = []
    for place, host in ssh_hosts.items():
        if place in addresses and hosts.is_connected(place):
            names = {host.host, addresses[place], client_hosts.get(place, host.host)}
            loopback_ports = _loopback_ports(files_by_place[place])
            reached.append(ReachedNode(place, host, frozenset(map(str.lower, names)), loopback_ports))
    return reached


async def read_certificates(
    nodes: Sequence[NodeDirectory], files: Sequence[NodeFiles], hosts: NodeHosts, seconds: float
) -> None:
    """Let this command trust the certificates of some nodes that are not on this machine."""
    files_by_place = {node_files.directory: node_files for node_files in files}

    async def read(node: NodeDirectory) -> None:
        deadline = Deadline.when_stalled(seconds)
        if content := await _certificates(files_by_place[node.place], hosts.files(node), deadline):
            remote_certificates()[node.place] = content

    await asyncio.gather(*map(read, nodes))


def _loopback_ports(node: NodeFiles) -> Mapping[int, str]:
    """Return the hosts of a node's client and monitoring ports, if only its own machine can reach them."""
    if not isinstance(node.nats_config, Seen):
        return {}
    config = node.nats_config.value
    hosts_by_port = {}
    for listener in (config.client, config.monitoring):
        if listener is not None and listener.host is not None and listener.host in LOOPBACK_HOSTS:
            hosts_by_port[listener.port] = listener.host
    return hosts_by_port


async def _certificates(node: NodeFiles, files: FileSystem, deadline: Deadline) -> bytes:
    """Return the certificate and the ``ca_file`` of a node's client port. The doctor trusts them, as on the node.

    The result is PEM text; empty if the port has no TLS, or the files cannot be read.
    """
    tls = node.nats_config.value.client_tls if isinstance(node.nats_config, Seen) else None
    if tls is None:
        return b""
    paths = [Path(path) for path in (tls.certificate, tls.authorities) if path]
    try:
        # `settle` runs the blocking reads, and fetches the files first if they are on another host
        contents = await files.settle(
            lambda: [files.read_file(path, _MAX_CERTIFICATE_BYTES) for path in paths], deadline
        )
    except (UnreachedError, TimeoutError):
        return b""
    # one block that is cut short would make the TLS library refuse the others
    return b"\n".join(complete_certificates(content.value) for content in contents if isinstance(content, Seen))
