"""The names and addresses of a host, by which two names are recognized as one machine."""

from __future__ import annotations

import socket
from functools import partial
from typing import Final

from symphony_doctor.sources.deadline import Deadline, run_in_thread
from symphony_doctor.sources.nats.finder import timeout_for_guess

THIS_MACHINE: Final = "this machine"


async def names_and_addresses(host: str, seconds: float) -> set[str]:
    """Return a host's name and addresses. A name that does not resolve may be in the user's SSH configuration."""
    try:
        return {
            host.lower(),
            *await run_in_thread(partial(_addresses, host), Deadline.after(timeout_for_guess(seconds))),
        }
    except (OSError, UnicodeError):
        return {host.lower()}


def _addresses(host: str) -> set[str]:
    """Return the IP addresses of a host, and also ``THIS_MACHINE`` if one of them belongs to this machine."""
    addresses = set()
    for family, kind, _, _, socket_address in socket.getaddrinfo(host, 9, type=socket.SOCK_DGRAM):
        ip_address = str(socket_address[0])
        addresses.add(ip_address)
        # this sends nothing. Unlike bind, it is not misled by ip_nonlocal_bind, which hosts of load balancers set
        with socket.socket(family, kind) as probe:
            is_loopback = ip_address.startswith("127.")
            if is_loopback or (probe.connect_ex(socket_address) == 0 and probe.getsockname()[0] == ip_address):
                addresses.add(THIS_MACHINE)
    return addresses
