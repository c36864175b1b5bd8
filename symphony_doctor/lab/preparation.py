"""Preparation of a lab before its first start: directories, identities and addresses."""

from __future__ import annotations

import shutil
from collections.abc import Sequence
from pathlib import Path

from symphony_doctor.formats.nats.addresses import DEFAULT_CLIENT_PORT, DEFAULT_ROUTE_PORT
from symphony_doctor.lab import certificates, layout, startup
from symphony_doctor.lab.errors import LabError
from symphony_doctor.lab.identity import create_identity, credentials
from symphony_doctor.lab.layout import NodeAddress
from symphony_doctor.lab.ports import Reservation
from symphony_doctor.lab.state import CREDENTIALS, LabKeys, LabNodeState, LabState

_ROOM_FOR_JOIN = DEFAULT_ROUTE_PORT - DEFAULT_CLIENT_PORT + 100
"""`join` chooses route ports this far above the client port. Outside the lab's range, others can take them first."""


def prepare(root: Path) -> Path:
    """Create the directory of a lab, and return its real path. Raises ``LabError`` if it is not empty or unwritable."""
    try:
        if root.exists() and not (root.is_dir() and not any(root.iterdir())):
            raise LabError(f"{root} is not empty. A lab needs a new or empty directory")
        root.mkdir(mode=0o700, parents=True, exist_ok=True)
        return root.resolve()
    except OSError as error:
        raise LabError(f"{root}: {(error.strerror or 'cannot be written').lower()}") from None


def empty(root: Path) -> None:
    """Remove what a lab that did not start has left."""
    for entry in root.iterdir():
        if entry.is_dir():
            shutil.rmtree(entry)
        else:
            entry.unlink()


def write(
    root: Path, count: int, addresses: Sequence[NodeAddress], binary: str, *, detached: bool, tls: bool
) -> tuple[LabState, LabKeys]:
    """Create an identity, and write the credentials and each node's files. Return the state and the keys of the lab.

    The nodes are at the ``addresses``. Without any, ``count`` nodes get free ports on loopback.
    """
    identity = create_identity()
    keys = LabKeys(identity, [])
    (root / CREDENTIALS).mkdir(mode=0o700)
    (root / startup.RUN).mkdir(mode=0o700)
    keys.save(root)
    if tls:
        certificates.create_authority(root)
    for name, account in (("system", identity.system), ("symphony", identity.symphony)):
        layout.write_private(root / CREDENTIALS / f"{name}.creds", credentials(account, name))

    with _reserve_ports(count, has_addresses=bool(addresses)) as reservation:
        cluster = tuple(addresses) or _loopback_addresses(count, reservation.ports)
        for address in cluster:
            layout.write_node(root / address.name, address, cluster, identity, tls=tls)
            if tls:
                certificates.write_certificate(root, address.name, certificates.names_of(address))
    return LabState(binary, detached, [LabNodeState(address) for address in cluster], tls=tls), keys


def _reserve_ports(node_count: int, *, has_addresses: bool) -> Reservation:
    """Return a reservation of four ports for each node, or of none if the nodes already have addresses.

    A lab of one node can be joined by further nodes later, so it also needs room for more ports above its own.
    """
    port_count = 0 if has_addresses else 4 * node_count
    room_above = _ROOM_FOR_JOIN if node_count == 1 else 0
    return Reservation(port_count, room_above=room_above)


def _loopback_addresses(count: int, free_ports: Sequence[int]) -> tuple[NodeAddress, ...]:
    """Return the addresses of node1, node2 and so on. Each node gets the next four of the free ports."""
    ports = iter(free_ports)
    return tuple(
        NodeAddress(f"node{number}", next(ports), next(ports), next(ports), next(ports))
        for number in range(1, count + 1)
    )
