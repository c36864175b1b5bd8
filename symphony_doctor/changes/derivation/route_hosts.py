"""Chooses the host by which routes name each node. A cluster that uses names gets names, and not IP addresses."""

from __future__ import annotations

import asyncio
import ipaddress
from collections.abc import Collection, Iterator, Mapping, Sequence
from typing import Final

from msgspec import Struct

from symphony_doctor.changes.nodes.shell import NodeShell
from symphony_doctor.sources.remote.host import is_host_name

_DESCRIBE: Final = 'echo "$(hostname)"; echo "$(hostname -f)"; echo "$(hostname -I)"'
_RESOLVE: Final = (
    'command -v getent >/dev/null || exit 0; for host; do echo "$host" $(getent ahosts "$host" | cut -d" " -f1); done'
)

Resolved = Mapping[str, frozenset[str]]
"""The addresses of host names, as one machine resolves them."""


class RouteMachine(Struct, frozen=True):
    """The names and the IP addresses of a node's machine."""

    names: tuple[str, ...]
    addresses: tuple[str, ...]


async def route_hosts(shells: Sequence[NodeShell], reached: Sequence[str], written: Sequence[str]) -> list[str]:
    """Return for each node the host that routes to it should name, in the style of the cluster's existing routes.

    ``written`` are the hosts in those routes. ``reached`` has each node's host as SSH shows it, which is the fallback.
    Every node resolves all candidate names, because a name must work on the machines that connect to it.
    """
    machines = await asyncio.gather(*map(_read_machine, shells, reached))
    candidate_names = {host for host in written if not _is_address(host)}
    for machine in machines:
        candidate_names.update(_names_like(machine, written))
    resolved_on_node = await asyncio.gather(*(resolve(shell, candidate_names) for shell in shells))
    hosts = []
    for index, machine in enumerate(machines):
        # a machine often resolves its own name to a loopback address, so only the others count
        resolved_on_others = [*resolved_on_node[:index], *resolved_on_node[index + 1 :]]
        hosts.append(choose_host(machine, written, resolved_on_others) or reached[index])
    return hosts


def choose_host(machine: RouteMachine, written: Sequence[str], views: Sequence[Resolved]) -> str:
    """Return the host by which routes should name a machine, or an empty string if none is known to work.

    ``written`` are the hosts in the existing routes. If one of them already means the machine, it stays. Otherwise, a
    cluster that uses only IP addresses gets the machine's address in the same network. A cluster that uses names gets
    a name in the style of the existing ones, which all other nodes must resolve to the machine.

    ``views`` has one entry for each other node: the addresses to which that node resolves each name.
    """
    for host in written:
        if _may_mean_machine(host, machine, views):
            return host
    if all(map(_is_address, written)):
        return min(machine.addresses, key=lambda address: _network_distance(address, written[0]), default="")
    for name in _names_like(machine, written):
        if all(_resolves_to(name, machine, resolved) for resolved in views):
            return name
    return ""


def _may_mean_machine(host: str, machine: RouteMachine, views: Sequence[Resolved]) -> bool:
    """Tell whether a host is an address or a name of the machine, or some other node resolves it to the machine."""
    is_own = host in machine.addresses or host in machine.names
    return is_own or any(_resolves_to(host, machine, resolved) for resolved in views)


def _resolves_to(host: str, machine: RouteMachine, resolved: Resolved) -> bool:
    """Tell whether one node, whose lookups are in ``resolved``, resolves a host to an address of the machine."""
    return not resolved.get(host, frozenset()).isdisjoint(machine.addresses)


def _network_distance(address: str, other: str) -> int:
    """Return a number that is smaller the more leading bits two IP addresses have in common."""
    # XOR clears the equal bits, so a longer common prefix leaves a smaller number
    return _as_number(address) ^ _as_number(other)


async def resolve(shell: NodeShell, hosts: Collection[str]) -> Resolved:
    """Return the addresses of some host names on a node. The result is empty if the node has no ``getent``."""
    output = await shell.run(_RESOLVE, *sorted(filter(is_host_name, hosts)), what="resolve host names")
    rows = map(str.split, output.decode("utf-8", "replace").splitlines())
    return {row[0]: frozenset(row[1:]) for row in rows if row}


async def _read_machine(shell: NodeShell, reached: str) -> RouteMachine:
    output = await shell.run(_DESCRIBE, what="read its names and addresses")
    words = [shell.place.host.host if shell.place.host else "", reached, *output.decode("utf-8", "replace").split()]
    hosts = list(dict.fromkeys(filter(None, words)))
    names = tuple(host for host in hosts if not _is_address(host))
    return RouteMachine(names, tuple(filter(_is_address, hosts)))


def _names_like(machine: RouteMachine, written: Sequence[str]) -> Iterator[str]:
    """Yield the possible names of a machine, first those in the domains of the ``written`` hosts."""
    for host in written:
        if not _is_address(host):
            _, dot, domain = host.partition(".")
            yield from (f"{name.partition('.')[0]}{dot}{domain}" for name in machine.names)
    yield from machine.names


def _as_number(address: str) -> int:
    return int(ipaddress.ip_address(address))


def _is_address(host: str) -> bool:
    try:
        ipaddress.ip_address(host)
    except ValueError:
        return False
    return True
