"""The host by which routes name each node, in the way in which a cluster writes its routes: names stay names."""

from __future__ import annotations

import asyncio
import ipaddress
from collections.abc import Collection, Iterator, Mapping, Sequence
from typing import Final

from msgspec import Struct

from symphony_doctor.operations.shell import NodeShell
from symphony_doctor.sources.remote.host import is_host_name

_DESCRIBE: Final = 'echo "$(hostname)"; echo "$(hostname -f)"; echo "$(hostname -I)"'
_RESOLVE: Final = (
    'command -v getent >/dev/null || exit 0; for host; do echo "$host" $(getent ahosts "$host" | cut -d" " -f1); done'
)

Resolved = Mapping[str, frozenset[str]]
"""The addresses of host names, as one machine resolves them."""


class Machine(Struct, frozen=True):
    """The names and the IP addresses of a node's machine."""

    names: tuple[str, ...]
    addresses: tuple[str, ...]


async def route_hosts(shells: Sequence[NodeShell], reached: Sequence[str], written: Sequence[str]) -> list[str]:
    """Return a host for each node. ``reached`` are their hosts as SSH shows them, ``written`` those in the routes."""
    machines = await asyncio.gather(*map(_describe, shells, reached))
    names = {host for host in written if not _is_address(host)}
    for machine in machines:
        names.update(_names_like(machine, written))
    views = await asyncio.gather(*(resolve(shell, names) for shell in shells))
    hosts = []
    for index, machine in enumerate(machines):
        # a machine often resolves its own name to a loopback address
        other_views = [*views[:index], *views[index + 1 :]]
        hosts.append(choose_host(machine, written, other_views) or reached[index])
    return hosts


def choose_host(machine: Machine, written: Sequence[str], views: Sequence[Resolved]) -> str:
    """Return the ``written`` host of a machine, else one like them that all ``views`` resolve; empty without any."""

    def leads_there(host: str, view: Resolved) -> bool:
        return not view.get(host, frozenset()).isdisjoint(machine.addresses)

    for host in written:
        if host in machine.addresses or host in machine.names or any(leads_there(host, view) for view in views):
            return host
    if all(map(_is_address, written)):
        # the network of the other routes
        return min(machine.addresses, key=lambda address: _number(address) ^ _number(written[0]), default="")
    for name in _names_like(machine, written):
        if all(leads_there(name, view) for view in views):
            return name
    return ""


async def resolve(shell: NodeShell, hosts: Collection[str]) -> Resolved:
    """Return the addresses of some host names on a node. The result is empty if the node has no ``getent``."""
    output = await shell.run(_RESOLVE, *sorted(filter(is_host_name, hosts)), what="resolve host names")
    rows = map(str.split, output.decode("utf-8", "replace").splitlines())
    return {row[0]: frozenset(row[1:]) for row in rows if row}


async def _describe(shell: NodeShell, reached: str) -> Machine:
    output = await shell.run(_DESCRIBE, what="read its names and addresses")
    words = [shell.place.host.host if shell.place.host else "", reached, *output.decode("utf-8", "replace").split()]
    hosts = list(dict.fromkeys(filter(None, words)))
    names = tuple(host for host in hosts if not _is_address(host))
    return Machine(names, tuple(filter(_is_address, hosts)))


def _names_like(machine: Machine, written: Sequence[str]) -> Iterator[str]:
    """Yield the possible names of a machine, first those in the domains of the ``written`` hosts."""
    for host in written:
        if not _is_address(host):
            _, dot, domain = host.partition(".")
            yield from (f"{name.partition('.')[0]}{dot}{domain}" for name in machine.names)
    yield from machine.names


def _number(address: str) -> int:
    return int(ipaddress.ip_address(address))


def _is_address(host: str) -> bool:
    try:
        ipaddress.ip_address(host)
    except ValueError:
        return False
    return True
